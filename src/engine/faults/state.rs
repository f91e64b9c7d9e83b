//! The set of active faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::fault::link::LinkId;
use trialnet_model::plan::service::ServiceStart;
use trialnet_model::{Disruption, Fault, Impact, Impairment, LinkSet, Ms, NodeName, Plan, Start, StepId};

use super::desired::{DesiredRunState, DesiredState};
use super::queue::{Queues, Resource, Ticket};
use crate::links::link_ids;

/// An active fault at one moment.
#[derive(Clone, Debug)]
pub struct FaultSnapshot {
    /// The fault as planned.
    pub fault: Arc<Fault>,
    /// The nodes that the fault still affects.
    pub targets: Vec<NodeName>,
    /// The time since the injection.
    pub age: Ms,
    /// The time until the fault expires; `None` if it has no duration, or is not verified yet.
    pub expires_in: Option<Ms>,
}

/// An active fault and the controller's bookkeeping for it.
#[derive(Clone, Debug)]
pub(super) struct ActiveFault {
    pub(super) fault: Arc<Fault>,
    pub(super) impact: Impact,
    pub(super) targets: Vec<NodeName>,
    /// The fault's effects on links (cut, delay, loss or rate limit), each with the links to which it applies.
    pub(super) impaired: Arc<[ImpairedLinks]>,
    /// Whether Kubernetes restarts the targets automatically.
    pub(super) auto_restarts: bool,
    /// Whether the targets stay down until the revert or a `start` step.
    pub(super) is_ended_by_start: bool,
    /// The targets that the fault killed or stopped, and that a `start` step has started again.
    pub(super) started: BTreeSet<NodeName>,
    /// The targets for which the fault ended because their pod or container was replaced.
    pub(super) dropped: BTreeSet<NodeName>,
    /// Whether a probe has verified the fault's effect.
    pub(super) verified: bool,
    /// Whether this fault has had no observable effect so far, because other faults, such as a kill of its targets,
    /// hide it.
    pub(super) masked: bool,
    /// The Unix time of the injection, in milliseconds, from which a clock drifts.
    pub(super) injected_ms: i64,
    /// Once the revert of a clock skew has begun: the offset that all nodes get instead, if the chain has adopted it.
    pub(super) adopted_offset_ms: Option<i64>,
    /// The height that the nodes that the fault started must reach before its revert, if they could not catch up then.
    pub(super) catch_up_goal: Option<u64>,
    pub(super) expires: Option<Instant>,
    /// Cancelled when the fault leaves the set of active faults.
    pub(super) ended: CancellationToken,
}

/// One effect of a fault on links (a cut, delay, loss or rate limit), and the links to which it applies.
#[derive(Debug)]
pub(super) struct ImpairedLinks {
    pub(super) set: LinkSet,
    pub(super) impairment: Impairment,
    links: Vec<LinkId>,
}

impl ActiveFault {
    pub(super) fn new(plan: &Plan, fault: Fault, targets: Vec<NodeName>) -> Self {
        let all = link_ids(plan, &plan.fault_links());
        let mut impaired = Vec::new();
        for disruption in fault.disruptions() {
            if let Disruption::Link(set, impairment) = disruption {
                let links = all.iter().filter(|link| set.contains(&targets, &link.from, &link.to));
                impaired.push(ImpairedLinks {
                    set: set.clone(),
                    impairment: *impairment,
                    links: links.cloned().collect(),
                });
            }
        }
        Self {
            impact: fault.impact(),
            auto_restarts: plan.auto_restarts(&fault),
            is_ended_by_start: plan.is_ended_by_start(&fault),
            fault: Arc::new(fault),
            targets,
            impaired: impaired.into(),
            started: BTreeSet::new(),
            dropped: BTreeSet::new(),
            verified: false,
            masked: false,
            catch_up_goal: None,
            injected_ms: crate::probe::unix_ms(),
            adopted_offset_ms: None,
            expires: None,
            ended: CancellationToken::new(),
        }
    }

    pub(super) fn to_snapshot(&self) -> FaultSnapshot {
        let mut targets = self.remaining_targets();
        targets.retain(|node| !self.started.contains(node));
        FaultSnapshot {
            fault: Arc::clone(&self.fault),
            targets,
            age: Ms(crate::probe::unix_ms().abs_diff(self.injected_ms)),
            expires_in: self
                .expires
                .map(|at| at.saturating_duration_since(Instant::now()).into()),
        }
    }

    pub(super) fn id(&self) -> &StepId {
        &self.fault.id
    }

    /// Returns the targets on which the fault is still active: those whose pod or container has not been replaced.
    pub(super) fn remaining_targets(&self) -> Vec<NodeName> {
        let remaining = self.targets.iter().filter(|node| !self.dropped.contains(*node));
        remaining.cloned().collect()
    }

    /// Returns whether the fault still applies between two nodes, which it does unless either node's pod or container
    /// has been replaced.
    pub(super) fn remains_between(&self, one: &str, other: &str) -> bool {
        !self.dropped.contains(one) && !self.dropped.contains(other)
    }

    /// Returns the links of `impaired`, except those with an end node whose pod or container has been replaced.
    pub(super) fn links_of<'a>(&'a self, impaired: &'a ImpairedLinks) -> impl Iterator<Item = &'a LinkId> {
        impaired
            .links
            .iter()
            .filter(|link| self.remains_between(&link.from, &link.to))
    }

    /// Returns the links on which the fault is still active and has an effect (such as a cut) that satisfies `matches`.
    pub(super) fn links(&self, matches: impl Fn(Impairment) -> bool) -> Vec<LinkId> {
        let matching = self.impaired.iter().filter(|impaired| matches(impaired.impairment));
        let links: BTreeSet<&LinkId> = matching.flat_map(|impaired| self.links_of(impaired)).collect();
        links.into_iter().cloned().collect()
    }

    /// Returns the nodes that a message lists when other faults hide this fault's effect: the targets, or none for a
    /// link fault.
    pub(super) fn masked_nodes(&self) -> Vec<NodeName> {
        if self.impact.acts_on_links() {
            Vec::new()
        } else {
            self.targets.clone()
        }
    }
}

pub(super) struct State {
    /// The plan, including the steps that were sent during the run.
    pub(super) plan: Arc<Plan>,
    /// The active faults, in injection order.
    pub(super) active: Vec<ActiveFault>,
    /// The faults that have expired or been healed, and whose revert is still in progress.
    pub(super) reverting: Vec<ActiveFault>,
    /// The nodes that have been started at least once, either at the start of the run or by a `start` step.
    pub(super) present: BTreeSet<NodeName>,
    /// The nodes that were paused when their `misbehave` fault ended. Their misbehavior is cleared when they resume.
    pub(super) still_misbehaving: BTreeSet<NodeName>,
    /// How far the clocks of all nodes are ahead without a fault, because the chain has adopted earlier skews.
    pub(super) clock_offset_ms: i64,
    pub(super) queues: Queues,
}

impl State {
    /// Returns the state of a new network, in which the nodes and services that start automatically are present.
    pub(super) fn new(plan: Arc<Plan>) -> Self {
        let nodes = plan.network.nodes.iter().filter(|node| node.start == Start::Auto);
        let mut present: BTreeSet<NodeName> = nodes.map(|node| node.name.clone()).collect();
        let services = plan
            .services
            .iter()
            .filter(|service| service.start != ServiceStart::Manual);
        present.extend(services.map(|service| service.name.clone()));
        Self {
            active: Vec::new(),
            plan,
            reverting: Vec::new(),
            present,
            still_misbehaving: BTreeSet::new(),
            clock_offset_ms: 0,
            queues: Queues::default(),
        }
    }

    /// Returns whether a step injects the fault with this ID, rather than a repetition or the chaos schedule.
    pub(super) fn is_of_step(&self, id: &StepId) -> bool {
        self.plan.faults().any(|(_, planned)| planned.id == *id)
    }

    pub(super) fn get(&self, id: &StepId) -> Option<&ActiveFault> {
        self.active.iter().find(|active| active.id() == id)
    }

    pub(super) fn get_mut(&mut self, id: &StepId) -> Option<&mut ActiveFault> {
        self.active.iter_mut().find(|active| active.id() == id)
    }

    /// Removes a fault from the active faults, which stops its expiry and recheck timers. `None` if it is not active.
    pub(super) fn remove(&mut self, id: &StepId) -> Option<ActiveFault> {
        let position = self.active.iter().position(|active| active.id() == id)?;
        self.active[position].ended.cancel();
        Some(self.active.remove(position))
    }

    pub(super) fn desired(&self) -> DesiredState {
        DesiredState::new(self, |_| true)
    }

    /// Queues a change to the fault's nodes and links, and returns the ticket with which the caller awaits its turn.
    pub(super) fn ticket(&mut self, fault: &ActiveFault) -> Ticket {
        let mut resources = Vec::new();
        let acts_on_nodes = fault.fault.disruptions().len() > fault.impaired.len();
        if acts_on_nodes {
            resources.extend(fault.targets.iter().cloned().map(Resource::Node));
        }
        if fault.impact.acts_on_links() {
            resources.push(Resource::Links);
        }
        self.queues.enter(resources)
    }

    /// Returns whether other faults hide the fault's entire effect, for example by keeping its targets down.
    pub(super) fn is_masked(&self, fault: &ActiveFault) -> bool {
        let others = DesiredState::new(self, |other| other.id() != fault.id());
        let has_live_links = !others.live_links(fault.links(|_| true)).is_empty();
        let least_stopped = fault.targets.iter().map(|node| others.node(node).run).min();
        fault.fault.disruptions().iter().map(Disruption::impact).all(|impact| {
            if impact.acts_on_links() {
                return !has_live_links;
            }
            // A replaced container and deleted data are visible whatever else holds the node down.
            if fault.auto_restarts || fault.fault.wipe {
                return false;
            }
            if impact.keeps_dead() {
                return least_stopped.is_none_or(|run| run >= DesiredRunState::Down);
            }
            impact.pauses() && least_stopped.is_none_or(|run| run >= DesiredRunState::Paused)
        })
    }

    /// Clears the `masked` flag of each fault whose effect is no longer hidden by other faults.
    pub(super) fn update_masking(&mut self) {
        for index in 0..self.active.len() {
            self.active[index].masked = self.active[index].masked && self.is_masked(&self.active[index]);
        }
    }
}
