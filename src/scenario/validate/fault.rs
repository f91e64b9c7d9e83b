//! The validation that is common to all faults: backend support, targets, duration, data loss and `on_restart`. The
//! checks depend only on a fault's basic actions ([`Disruption`]s), not on its keyword.

#![warn(clippy::wildcard_enum_match_arm)]

use trialnet_model::codes::scenario as code;
use trialnet_model::effects::linked_nodes;
use trialnet_model::{
    Action, Disruption, Fault, FaultDuration, Impact, Impairment, Keys, KubeNodeAction, LinkSet, NodeName, OnRestart,
    Outage, Persistence, ProcessAction, Targets, VolumeCondition,
};

use super::{Checker, StepContext};
use crate::diag::Span;
use crate::fault_type::{FaultStep, Lowered, ParsedFault};
use crate::raw::{At, OptionalKey as _, Selectors};
use crate::select::Nodes;

impl Checker<'_> {
    /// Validates a fault step and returns its action. Later steps are validated with the fault active.
    pub(super) fn fault(&mut self, ctx: &StepContext, parsed: &ParsedFault) -> Option<Action> {
        let known_problems = self.problems.len();
        let step = &FaultStep {
            kind: parsed.kind,
            ctx,
            shared: &parsed.shared,
        };
        let duration = match &step.shared.r#for {
            Some(time) => self.positive_duration(time).map(FaultDuration::For),
            None if step.kind.transient => Some(FaultDuration::Immediate),
            None => Some(FaultDuration::UntilHealed),
        };
        let mut lowered = self.with_twins(true, |check| parsed.table.lower(check, step))?;
        let duration = lowered.duration.or(duration);
        self.require_support(step, &lowered, duration)?;
        let targets = lowered
            .targets
            .take()
            .or_else(|| self.default_targets(step, &lowered))?;
        let mut fault = Fault {
            description: lowered.description,
            component: lowered.component,
            settings: parsed.settings.clone(),
            on_restart: step.shared.on_restart.value().unwrap_or_default(),
            ..Fault::new(&ctx.id, step.kind.keyword, lowered.disruptions, targets, duration?)
        };
        self.require_links(step, &fault)?;
        self.check_on_restart(step, &fault);
        let impact = fault.impact();
        if impact.on_kube_nodes {
            self.check_kube_nodes(step, &fault);
        }
        if step.shared.expect_blocked.value() == Some(true) && impact.removes_pods {
            return self
                .blocked_eviction(step, &fault)
                .filter(|_| self.problems.len() == known_problems);
        }
        if impact.removes_pods && !impact.on_kube_nodes {
            self.require_schedulable(ctx, fault.targets.nodes());
        }
        if impact.one_shot || impact.removes_pods {
            (fault.wipe, fault.keep) = self.check_data_loss(step, &fault)?;
        }
        parsed.table.check(self, step, &fault);
        let interval = self.check_repetition(step, &fault)?;
        (self.problems.len() == known_problems).then(|| self.plan_fault(fault, interval))
    }

    /// Checks that the backend supports the fault's [`Disruption`]s, and that attached pods do if the network uses
    /// them.
    fn require_support(
        &mut self,
        step: &FaultStep<'_>,
        lowered: &Lowered,
        duration: Option<FaultDuration>,
    ) -> Option<()> {
        let (shown, at) = match &lowered.selected_by {
            Some(setting) => (
                format!("{} = {}", self.text(&setting.key), self.text(&setting.at)),
                &setting.at,
            ),
            None => (step.ctx.action.to_owned(), step.span()),
        };
        for disruption in &lowered.disruptions {
            let impact = disruption.impact();
            if impact.on_kube_nodes {
                let message = "cannot target the cluster nodes of attached pods: they may host other workloads";
                let help = "evict the pods (`kill` with `method = \"evict\"`), or let trialnet create the nodes";
                self.forbid_attached(step.span(), message, help)?;
            } else if needs_supervisor(disruption) {
                self.require_supervisor(&format!("`{}`", step.ctx.action), step.span())?;
            } else if impact.keeps_dead && duration != Some(FaultDuration::UntilKubeletRestart) {
                self.require_supervisor("keeping a killed process down", step.span())?;
            }
            if let Some(capability) = disruption.capability() {
                self.require_capability(capability, &shown, at)?;
            }
        }
        Some(())
    }

    /// Returns a fault's targets: the nodes at both ends of its links if it lists links, or else those that `nodes` and
    /// `pick` select.
    fn default_targets(&mut self, step: &FaultStep<'_>, lowered: &Lowered) -> Option<Targets> {
        let mut ends: Option<Nodes> = None;
        for disruption in &lowered.disruptions {
            if let Disruption::Link(links @ (LinkSet::Between(_) | LinkSet::Pairs(_)), _) = disruption {
                ends.get_or_insert_default().extend(linked_nodes(&self.plan, links));
            }
        }
        if let Some(ends) = ends {
            return Some(Targets::Nodes(self.names(&ends)));
        }
        let impact = Impact::of(&lowered.disruptions);
        let on_services = step.shared.pick.is_none()
            && lowered.component.is_none()
            && lowered.disruptions.iter().all(applies_to_services);

        let resolve = |check: &mut Self| check.with_services(on_services, |check| check.resolve_targets(step, impact));
        let targets = self.with_twins(impact.on_links, resolve)?;
        match lowered.disruptions.iter().find_map(leader_restriction) {
            Some((code, reason)) => self.forbid_leader(step, &targets, code, reason).map(|()| targets),
            None => Some(targets),
        }
    }

    /// Rejects `pick = "leader"`, which is resolved only at run time.
    fn forbid_leader(
        &mut self,
        step: &FaultStep<'_>,
        targets: &Targets,
        code: &'static str,
        reason: &str,
    ) -> Option<()> {
        let (Targets::Leader { .. }, Some(pick)) = (targets, &step.shared.pick) else {
            return Some(());
        };
        let message = format!("`{}` cannot target the leader: {reason}", step.ctx.action);
        let help = "pick a number of nodes, or list them in `nodes`";
        self.reject(code, &pick.at, message, "not known until run time", help)
    }

    /// Selects a link fault's links from `nodes` and `pick`, or from `between`, and passes them to `lower` to build the
    /// fault. `lower` is `None` if the fault's other keys are invalid; the selection is still validated.
    pub(crate) fn impair_links(
        &mut self,
        step: &FaultStep<'_>,
        lower: Option<impl FnOnce(LinkSet) -> Lowered>,
    ) -> Option<Lowered> {
        let Some(between) = &step.shared.between else {
            let targets = self.resolve_targets(step, Impact::default())?;
            let reason = "the affected links must be known before the run";
            self.forbid_leader(step, &targets, code::PICK, reason)?;
            let links = self.plan.links_of(&self.plan.node_indices(targets.nodes()));
            return Some(Lowered {
                targets: Some(targets),
                ..lower?(LinkSet::Pairs(links))
            });
        };
        if step.shared.nodes.is_some() || step.shared.pick.is_some() {
            let message = "`between` cannot be combined with `nodes` or `pick`";
            let help = "remove either `between`, or `nodes` and `pick`";
            return self.reject(code::NO_EFFECT, &between.key, message, "conflicting key", help);
        }
        let sets = self.select_between(between)?;
        let mut links = self.plan.links_of(&(0..self.plan.network.nodes.len()).collect());
        links.retain(|(a, b)| sets.contains(&[], a, b));
        Some(lower?(LinkSet::Pairs(links)))
    }

    /// Resolves a `between` key, which has two lists of node selectors, to the links from one list to the other.
    pub(crate) fn select_between(&mut self, between: &At<Vec<At<Selectors>>>) -> Option<LinkSet> {
        let [first, second] = between.as_slice() else {
            let key = self.text(&between.key);
            let message = format!("expected two lists of nodes in `{key}`, found {}", between.len());
            let help = format!("write `{key} = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]]`");
            return self.reject(code::WRONG_TYPE, &between.at, message, "expected two lists", help);
        };
        let [first, second] = [first, second].map(|set| {
            // For an empty list, `select` would advise omitting the key.
            if set.is_empty() {
                let message = format!("an empty list in `{}` selects no nodes", self.text(&between.key));
                let help = "put at least one node in each list";
                return self.reject(code::EMPTY_SELECTION, &set.at, message, "empty selection", help);
            }
            self.select(set)
        });
        Some(LinkSet::Between(vec![self.names(&first?), self.names(&second?)]))
    }

    /// Rejects a link fault, such as `delay`, whose selected nodes have no links for it to affect.
    fn require_links(&mut self, step: &FaultStep<'_>, fault: &Fault) -> Option<()> {
        let plan = &self.plan;
        let is_empty = |(links, _): &(&LinkSet, Impairment)| match links {
            LinkSet::OfTargets => plan.network.links.is_empty(),
            LinkSet::Between(_) | LinkSet::Pairs(_) => linked_nodes(plan, links).is_empty(),
        };
        // Without a chain, the topology is unknown.
        let Some((links, impairment)) = fault.link_impairments().find(is_empty).filter(|_| self.chain.is_some()) else {
            return Some(());
        };
        let message = match impairment {
            Impairment::Cut | Impairment::OneWayCut => "there are no links to cut",
            Impairment::Delay { .. } => "there are no links to delay",
            Impairment::Loss { .. } => "there are no links to drop packets on",
            Impairment::Rate(_) => "there are no links to throttle",
            Impairment::Anomaly { .. } => "there are no links to change packets on",
        };
        let help = match links {
            LinkSet::OfTargets => "these nodes have no peers; use `pause` or `kill` instead",
            LinkSet::Between(_) | LinkSet::Pairs(_) => "select nodes that are peers; `trialnet plan` lists the links",
        };
        let at = step.shared.between.as_ref().map_or(step.span(), |between| &between.at);
        self.reject(code::EMPTY_SELECTION, at, message, "no matching links", help)
    }

    fn check_on_restart(&mut self, step: &FaultStep<'_>, fault: &Fault) {
        let Some(setting) = &step.shared.on_restart else { return };
        let keyword = step.ctx.action;
        let label = format!("not supported for `{keyword}`");
        let read_only = Disruption::Volume(VolumeCondition::ReadOnly);
        if setting.value == OnRestart::Drop {
            self.require_capability("on-restart", "on_restart = \"drop\"", &setting.at);
        } else if fault.impact().pauses {
            let message = format!("`{keyword}` cannot be reapplied to a replacement container");
            let help = "remove `on_restart`, or set it to \"drop\"; to keep a node down, use `kill`";
            self.report(code::ON_RESTART, &setting.at, message, &label, help);
        } else if fault.disruptions.contains(&read_only) {
            let message =
                format!("`{keyword}` cannot be reapplied: a new container mounts the volume as writable again");
            let help = "remove `on_restart`, or set it to \"drop\"";
            self.report(code::ON_RESTART, &setting.at, message, &label, help);
        }
    }

    /// Checks that a fault on cluster nodes is compatible with `keys`, `persistence` and the other active faults.
    fn check_kube_nodes(&mut self, step: &FaultStep<'_>, fault: &Fault) {
        if self.plan.network.keys == Keys::InPlace {
            let message = "with `keys = \"in-place\"`, this fault cannot work: the volumes are bound before \
                           trialnet can place each target on its own cluster node";
            let help = "use `keys = \"random\"`, or target the pods instead (`kill` with `method`)";
            self.report_kube_nodes(step.span(), message, help);
        }
        // Reverting one fault on a cluster node would also revert the others.
        if let Some(id) = self.active_fault_on(fault.targets.nodes(), |other| other.impact().on_kube_nodes) {
            let message = format!("fault `{id}` is already active on the target's cluster node");
            self.report_kube_nodes(step.span(), &message, "heal that fault first, or target other nodes");
        }
        let powers_off = fault
            .disruptions
            .contains(&Disruption::KubeNode(KubeNodeAction::Fail(Outage::Stop)));
        if powers_off && self.plan.network.persistence == Persistence::Memory {
            let message = "stopping a cluster node erases memory-backed volumes, including a validator's signing state";
            let help = "use `persistence = \"volume\"`, or `method = \"pause\"`";
            self.report_kube_nodes(step.span(), message, help);
        }
    }

    /// Checks that replacement pods for these nodes can be scheduled. A volume may bind a pod to a cordoned cluster
    /// node.
    pub(super) fn require_schedulable(&mut self, ctx: &StepContext, nodes: &[NodeName]) -> Option<()> {
        let cordon = Disruption::KubeNode(KubeNodeAction::Cordon);
        let Some(id) = self.active_fault_on(nodes, |fault| fault.disruptions.contains(&cordon)) else {
            return Some(());
        };
        let message = format!("the replacement pod may be unschedulable: `{id}` has cordoned its cluster node");
        self.report_kube_nodes(&ctx.key, &message, "heal that fault first");
        None
    }

    /// Returns the ID of an active fault that targets one of these nodes and matches the predicate.
    pub(crate) fn active_fault_on(&self, nodes: &[NodeName], matches: impl Fn(&Fault) -> bool) -> Option<String> {
        let applies = |fault: &&Fault| matches(fault) && nodes.iter().any(|node| fault.targets.nodes().contains(node));
        let mut active = self.timeline.active_faults().map(|tracked| &tracked.fault);
        active.find(applies).map(|fault| fault.id.clone())
    }

    fn report_kube_nodes(&mut self, at: &Span, message: &str, help: &str) {
        self.report(code::KUBE_NODES, at, message, "cluster node conflict", help);
    }

    /// Returns the action for a step with `expect_blocked = true`. Such a step only attempts the evictions and removes
    /// no pod, so it is not planned as a fault.
    fn blocked_eviction(&mut self, step: &FaultStep<'_>, fault: &Fault) -> Option<Action> {
        let drain = fault.impact().on_kube_nodes;
        let code = if drain { code::KUBE_NODES } else { code::KILL };
        let reason = "`expect_blocked` needs nodes that are known before the run";
        self.forbid_leader(step, &fault.targets, code, reason)?;
        for (key, at) in step.shared.present.among(&["for", "wipe", "every", "times"]) {
            let message = format!(
                "`{key}` has no effect on a blocked {}",
                if drain { "drain" } else { "eviction" }
            );
            let help = format!("remove either `{key}` or `expect_blocked`");
            self.report(code, at, message, "no effect", help);
        }
        let nodes = fault.targets.nodes().to_vec();
        Some(Action::Evict { nodes, drain })
    }

    /// Returns whether the fault deletes its targets' data, and the paths that it keeps. Rejects a data loss without
    /// `wipe`, or an unsafe `wipe`.
    fn check_data_loss(&mut self, step: &FaultStep<'_>, fault: &Fault) -> Option<(bool, Vec<String>)> {
        let network = &self.plan.network;
        let wipe = step.shared.wipe.as_ref().filter(|wipe| wipe.value);
        let mut validators: Nodes = self.plan.node_indices(fault.targets.nodes());
        validators.retain(|node| self.powers[*node] > 0);
        let voting = self.list(&validators);
        let allowed = step.shared.unsafe_double_sign.value() == Some(true);
        let removed = fault.impact().removes_pods;
        let kubelet_restarts = !removed && fault.duration == FaultDuration::UntilKubeletRestart;
        let ephemeral = network.persistence.is_lost(removed);
        let can_keep = wipe.is_some() && !allowed && !ephemeral;
        let keep = self.signing_state().filter(|_| can_keep).unwrap_or_default();
        let (message, help) = match wipe {
            _ if kubelet_restarts && (ephemeral || wipe.is_some()) => (
                "cannot wipe data with `restart = \"kubelet\"`: trialnet does not control the restart".to_owned(),
                "keep the node down (`down = \"5s\"`), delete the pod (`method = \"delete\"`), or use `persistence = \
                 \"volume\"` without `wipe`",
            ),
            _ if fault.component.is_some() && (ephemeral || wipe.is_some()) => (
                "cannot wipe data when killing one component: the node's other components still use it".to_owned(),
                "kill the whole node, or use `persistence = \"volume\"` without `wipe`",
            ),
            None if ephemeral => (
                format!(
                    "`{}` deletes the nodes' data with `persistence = \"{}\"`, but `wipe` is not set",
                    step.ctx.action,
                    network.persistence.as_str()
                ),
                "add `wipe = true`, or use `persistence = \"volume\"`",
            ),
            Some(_) if removed && !ephemeral => (
                "removing a pod cannot wipe its data, because the volume outlives the pod".to_owned(),
                "remove `wipe`, kill the process with `wipe = true`, or use `persistence = \"ephemeral\"`",
            ),
            Some(_) if network.keys == Keys::InPlace && !validators.is_empty() => (
                format!("`wipe` would delete the only copy of a validator key: {voting}"),
                "exclude validators, or use `keys = \"random\"`",
            ),
            Some(_) if !validators.is_empty() && !allowed && keep.is_empty() => (
                format!("a wiped validator loses its signing state and may double-sign: {voting}"),
                "target only non-validators, or add `unsafe_double_sign = true` to test this deliberately",
            ),
            None if allowed => (
                "`unsafe_double_sign` has no effect without `wipe`".to_owned(),
                "remove `unsafe_double_sign`, or add `wipe = true`",
            ),
            Some(_) | None => return Some((wipe.is_some(), keep)),
        };
        if self.step_has_parse_error {
            return None;
        }
        let at = wipe.map_or(step.span(), |wipe| &wipe.key);
        self.reject(code::WIPE, at, message, "affects the nodes' data", help)
    }
}

/// Returns whether a disruption needs the supervisor, trialnet's parent process of a node, which attached pods lack.
pub(super) const fn needs_supervisor(disruption: &Disruption) -> bool {
    match disruption {
        Disruption::Process(ProcessAction::Stop | ProcessAction::Restart | ProcessAction::Upgrade)
        | Disruption::Volume(_)
        | Disruption::Misbehave { .. }
        | Disruption::DiskIo(_)
        | Disruption::DiscardWrites
        | Disruption::Clock(_)
        | Disruption::Twin { .. }
        | Disruption::Halt(_) => true,
        Disruption::Process(ProcessAction::Kill | ProcessAction::Pause | ProcessAction::RemovePod(_))
        | Disruption::Link(..)
        | Disruption::Stress { .. }
        | Disruption::Dns(_)
        | Disruption::KubeNode(_) => false,
    }
}

/// Returns whether a disruption can target a service, which has processes and a volume, but no links and no chain.
const fn applies_to_services(disruption: &Disruption) -> bool {
    matches!(
        disruption,
        Disruption::Process(_)
            | Disruption::Stress { .. }
            | Disruption::Volume(_)
            | Disruption::DiskIo(_)
            | Disruption::DiscardWrites
            | Disruption::Dns(_)
    )
}

/// Returns the error code and the reason if `disruption` does not support `pick = "leader"`.
const fn leader_restriction(disruption: &Disruption) -> Option<(&'static str, &'static str)> {
    let reason = "its targets must be known before the run";
    match disruption {
        Disruption::Stress { .. } => Some((code::STRESS, reason)),
        Disruption::Twin { .. } => Some((code::TWIN, reason)),
        Disruption::Volume(VolumeCondition::Fill(_)) => Some((code::DISK_FILL, reason)),
        Disruption::Volume(VolumeCondition::ReadOnly) => Some((code::DISK_READ_ONLY, reason)),
        Disruption::KubeNode(_) => Some((code::KUBE_NODES, "each target gets its own cluster node before the run")),
        Disruption::Process(_)
        | Disruption::Link(..)
        | Disruption::Misbehave { .. }
        | Disruption::DiskIo(_)
        | Disruption::DiscardWrites
        | Disruption::Clock(_)
        | Disruption::Dns(_)
        | Disruption::Halt(_) => None,
    }
}
