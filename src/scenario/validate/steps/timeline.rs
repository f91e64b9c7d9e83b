//! Tracks the state of the nodes from one step to the next. It is the only state that a step's validation changes.

use std::collections::BTreeMap;

use trialnet_model::fault::timeline::{FaultTimeline, Lifetime, Point};
use trialnet_model::plan::service::ServiceStart;
use trialnet_model::plan::topology::disconnected_nodes;
use trialnet_model::quorum::Effect;
use trialnet_model::quorum::effects::{cut_off_nodes, effects_of, net_of};
use trialnet_model::{Fault, FaultDuration, Ms, NodeName, Plan, Repeat, Start, Step, StepId, Targets};

use crate::diag::list;
use crate::validate::phase_results::{CheckedNetwork, Nodes};

/// What validation knows about the network before a step: its started nodes, its faults and the elapsed time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// The nodes that have been started at least once.
    pub(crate) started: Nodes,
    /// The target indices of the services that have been started at least once.
    pub(crate) services: Nodes,
    /// A lower bound on the time from when the network is ready until the current step.
    pub(crate) elapsed: Ms,
    /// The lifetimes of the faults of all steps validated so far.
    lifetimes: FaultTimeline,
    /// The faults that no step has certainly ended, in step order.
    faults: Vec<TrackedFault>,
    /// The later injections of the faults that repeat.
    pub(super) repeats: Vec<Repeat>,
    /// The voting power of each node, by node index.
    pub(crate) powers: Vec<u64>,
    /// The jailed validators, by node index, each with its voting power before jailing.
    pub(super) jailed: BTreeMap<usize, u64>,
    /// The version that each node runs, by node index.
    pub(crate) versions: Vec<String>,
}

/// A fault that no step has certainly ended, with the state that validation tracks for it.
#[derive(Clone, Debug)]
pub(crate) struct TrackedFault {
    pub(crate) fault: Fault,
    /// The index of the step that injects the fault.
    step: usize,
    /// The targets for which no step has ended the fault.
    pub(crate) targets: Nodes,
    /// Nodes that this fault makes unhealthy. Later steps that omit `nodes` do not select them.
    impaired: Nodes,
    /// The value of [`Timeline::elapsed`] from which the fault has expired; `None` if only a step can end it.
    expires: Option<Ms>,
}

impl TrackedFault {
    /// Returns whether the fault keeps its targets down until another step ends it.
    fn keeps_down(&self) -> bool {
        let impact = self.fault.impact();
        self.expires.is_none()
            && (impact.keeps_dead() || impact.pauses() || impact.terminates_processes() && impact.blocks_writes())
            && matches!(self.fault.targets, Targets::Nodes(_))
    }

    /// Removes the targets for which the fault has ended by `point`. Returns whether any remain.
    fn advance(&mut self, plan: &Plan, lifetime: &Lifetime, point: Point) -> bool {
        if lifetime.first_end() > point {
            return true;
        }
        let targets = self.fault.targets.nodes().iter();
        let ended: Nodes = plan.target_indices(targets.filter(|target| lifetime.on_target(target).ends <= point));
        self.targets.retain(|node| !ended.contains(node));
        self.impaired.retain(|node| !ended.contains(node));
        lifetime.may_be_active(point)
    }
}

impl Timeline {
    /// Returns the state before the first step.
    pub(crate) fn new(net: &CheckedNetwork) -> Self {
        let nodes = &net.plan.network.nodes;
        let services = net.plan.services.iter().enumerate();
        Self {
            started: net.nodes_where(|node| node.start == Start::Auto),
            services: services
                .filter(|(_, service)| service.start != ServiceStart::Manual)
                .map(|(index, _)| nodes.len() + index)
                .collect(),
            powers: nodes.iter().map(|node| node.power).collect(),
            versions: nodes.iter().map(|node| node.version.clone()).collect(),
            ..Self::default()
        }
    }

    /// Ends the faults that `step` ends. `plan` has the earlier steps.
    pub(super) fn add_step(&mut self, plan: &Plan, step: &Step) {
        self.lifetimes.add_step(plan, step);
        self.faults.retain_mut(|tracked| {
            let lifetime = self.lifetimes.of_step(tracked.step);
            lifetime.is_some_and(|lifetime| tracked.advance(plan, lifetime, Point::after(step.index)))
        });
    }

    /// Returns the fault of the step with this index, even if it has ended.
    pub(super) fn fault_of_step(&self, step: usize) -> Option<&Fault> {
        Some(&self.lifetimes.of_step(step)?.fault)
    }

    /// Returns the faults that no step has certainly ended, even if they have expired.
    pub(crate) fn unhealed_faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().map(|tracked| &tracked.fault)
    }

    /// Returns the faults that may be active: no step has ended them, and they need not have expired.
    pub(crate) fn active_faults(&self) -> impl Iterator<Item = &TrackedFault> {
        self.faults
            .iter()
            .filter(|tracked| tracked.expires.is_none_or(|expires| self.elapsed < expires))
    }

    /// Returns the started nodes, except those that a fault may be making unhealthy at this step.
    pub(super) fn healthy_nodes(&self) -> Nodes {
        let impaired = self.active_faults().flat_map(|tracked| &tracked.impaired);
        &self.started - &impaired.copied().collect()
    }

    /// Returns the started nodes and services, except those that a `kill` or `stop` may still be keeping down.
    pub(super) fn running_nodes(&self, plan: &Plan) -> Nodes {
        let dead = self
            .active_faults()
            .filter(|tracked| plan.is_ended_by_start(&tracked.fault));
        &(&self.started | &self.services) - &dead.flat_map(|tracked| &tracked.targets).copied().collect()
    }

    /// Returns whether a fault without a duration makes the node unhealthy, and no step has healed that fault yet.
    pub(super) fn is_impaired_until_healed(&self, node: usize) -> bool {
        self.faults
            .iter()
            .any(|tracked| tracked.fault.duration == FaultDuration::UntilHealed && tracked.impaired.contains(&node))
    }

    /// Returns the fault that definitely keeps a node down, or paused if `or_paused` is set.
    pub(super) fn fault_keeping_down(&self, node: usize, or_paused: bool) -> Option<&TrackedFault> {
        self.faults
            .iter()
            .filter(|tracked| or_paused || !tracked.fault.impact().pauses())
            .find(|tracked| tracked.keeps_down() && tracked.targets.contains(&node))
    }

    /// Returns the ID of an active fault that targets one of these nodes and matches the predicate.
    pub(crate) fn active_fault_on(&self, nodes: &[NodeName], matches: impl Fn(&Fault) -> bool) -> Option<StepId> {
        self.active_faults()
            .map(|tracked| &tracked.fault)
            .find(|fault| matches(fault) && nodes.iter().any(|node| fault.targets.nodes().contains(node)))
            .map(|fault| fault.id.clone())
    }

    pub(crate) fn list_active_faults(&self) -> String {
        let active = self.active_faults();
        let ids: Vec<String> = active.map(|tracked| format!("`{}`", tracked.fault.id)).collect();
        if ids.is_empty() { "none".into() } else { list(&ids, 6) }
    }

    /// Returns whether a fault that starts `node` may be active.
    pub(crate) fn may_run_in_fault(&self, node: &NodeName) -> bool {
        self.active_faults()
            .any(|tracked| tracked.fault.started_nodes().contains(node))
    }

    /// Returns the effects on the quorum of possibly active faults and of nodes that have not been started.
    pub(crate) fn quorum_effects(&self, net: &CheckedNetwork) -> Vec<Effect> {
        let mut effects = Vec::new();
        for tracked in self.active_faults() {
            let targets: Vec<usize> = tracked.targets.iter().copied().collect();
            effects.extend(effects_of(&net.plan, &tracked.fault, &targets));
        }
        let missing = &net.all_nodes() - &self.started;
        if !missing.is_empty() {
            effects.push(Effect::Down(missing));
        }
        effects
    }

    /// Records that the step with this index injects `fault`. `repeat_span` is the longest time from its first
    /// injection to its last, or zero if it does not repeat.
    pub(super) fn track_fault(&mut self, net: &CheckedNetwork, step: usize, fault: &Fault, repeat_span: Ms) {
        let (targets, impact): (Nodes, _) = (net.plan.target_indices(fault.targets.nodes()), fault.impact());
        let mut impaired = match cut_off_nodes(&net.plan, fault, &self.powers) {
            _ if impact.only_degrades() || impact.restarts() => Nodes::new(),
            Some(cut_off) => &targets & &cut_off,
            None => net
                .plan
                .nodes_down_with(&targets.clone().into_iter().collect::<Vec<_>>()),
        };
        if !impact.restarts() {
            // A node also falls behind if the fault takes away its last route to the quorum.
            let mut model = net_of(&net.plan, net.plan.network.consensus);
            model.powers.clone_from(&self.powers);
            let mut effects = self.quorum_effects(net);
            let before = disconnected_nodes(&model, &effects);
            effects.extend(effects_of(
                &net.plan,
                fault,
                &targets.clone().into_iter().collect::<Vec<_>>(),
            ));
            impaired.extend(&disconnected_nodes(&model, &effects) - &before);
        }
        let last_injection = self.elapsed + repeat_span;
        let expires = match fault.duration {
            FaultDuration::For(time) => Some(last_injection + time),
            FaultDuration::UntilKubeletRestart if net.plan.auto_restarts(fault) => {
                Some(last_injection + net.plan.timeouts.start)
            }
            FaultDuration::UntilKubeletRestart | FaultDuration::UntilHealed => None,
            FaultDuration::Immediate => Some(Ms(0)),
        };
        self.faults.push(TrackedFault {
            fault: fault.clone(),
            step,
            targets,
            impaired,
            expires,
        });
    }

    /// Records that the nodes and services with these target indices have been started.
    pub(crate) fn mark_started(&mut self, net: &CheckedNetwork, targets: &Nodes) {
        let mut nodes = targets.clone();
        let services = nodes.split_off(&net.plan.network.nodes.len());
        self.services.extend(services);
        self.started.extend(nodes);
    }
}
