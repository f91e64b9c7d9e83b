//! The set of active faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::link::LinkId;
use trialnet_model::service::ServiceStart;
use trialnet_model::{Disruption, Fault, Impact, Impairment, LinkSet, NodeName, Plan, Start};

use super::desired::{DesiredRunState, DesiredState};
use super::link_ids;
use super::queue::{Queues, Resource, Ticket};

/// A serializable copy of the fault controller's state: the active faults and the started nodes. A session stores it
/// between commands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSet {
    /// The active faults, in injection order.
    pub on: Vec<StoredFault>,
    /// The nodes that have been started at least once, either at the start of the run or by a `start` step.
    pub present: BTreeSet<NodeName>,
}

/// An active fault in the form that an interactive session stores between commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredFault {
    /// The injected fault. If it has a duration, it expires only while the command that injected it is still running.
    pub fault: Fault,
    /// The fault's resolved target nodes.
    pub targets: Vec<NodeName>,
    /// The targets that the fault killed or stopped, and that a `start` action has started again.
    pub started: BTreeSet<NodeName>,
}

impl FaultSet {
    /// Returns the state of a new network: no faults, and only the nodes and services that start automatically are
    /// present.
    #[must_use]
    pub fn initial(plan: &Plan) -> Self {
        let present = (plan.network.nodes.iter())
            .filter(|node| node.start == Start::Auto)
            .map(|node| node.name.clone());
        let services = plan
            .services
            .iter()
            .filter(|service| service.start != ServiceStart::Manual);
        let present = present.chain(services.map(|service| service.name.clone())).collect();
        Self {
            on: Vec::new(),
            present,
        }
    }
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
    /// The height that the fault's twins must reach before its revert, if they could not catch up when they started.
    pub(super) twin_goal: Option<u64>,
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
        let resolve = |disruption: &Disruption| {
            let Disruption::Link(set, impairment) = disruption else {
                return None;
            };
            let links = all.iter().filter(|link| set.contains(&targets, &link.from, &link.to));
            Some(ImpairedLinks {
                set: set.clone(),
                impairment: *impairment,
                links: links.cloned().collect(),
            })
        };
        let impaired = fault.disruptions().iter().filter_map(resolve).collect();
        Self {
            impact: fault.impact(),
            auto_restarts: plan.auto_restarts(&fault),
            fault: Arc::new(fault),
            targets,
            impaired,
            started: BTreeSet::new(),
            dropped: BTreeSet::new(),
            verified: false,
            masked: false,
            twin_goal: None,
            injected_ms: crate::probe::unix_ms(),
            expires: None,
            ended: CancellationToken::new(),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.fault.id
    }

    /// Returns the targets on which the fault is still active: those whose pod or container has not been replaced.
    pub(super) fn remaining_targets(&self) -> Vec<NodeName> {
        let remaining = self.targets.iter().filter(|node| !self.dropped.contains(*node));
        remaining.cloned().collect()
    }

    /// Returns whether the fault's targets stay down until trialnet, rather than Kubernetes, restarts them.
    pub(super) fn keeps_down(&self) -> bool {
        self.impact.keeps_dead && !self.auto_restarts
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
        if self.impact.on_links {
            Vec::new()
        } else {
            self.targets.clone()
        }
    }
}

pub(super) struct State {
    pub(super) plan: Arc<Plan>,
    /// The active faults, in injection order.
    pub(super) active: Vec<ActiveFault>,
    /// The faults that have expired or been healed, and whose revert is still in progress.
    pub(super) reverting: Vec<ActiveFault>,
    /// The nodes that have been started at least once, either at the start of the run or by a `start` step.
    pub(super) present: BTreeSet<NodeName>,
    /// The nodes that were paused when their `misbehave` fault ended. Their misbehavior is cleared when they resume.
    pub(super) still_misbehaving: BTreeSet<NodeName>,
    pub(super) queues: Queues,
}

impl State {
    pub(super) fn new(plan: Arc<Plan>, FaultSet { on, present }: FaultSet) -> Self {
        let resume = |stored: StoredFault| ActiveFault {
            started: stored.started,
            verified: true,
            ..ActiveFault::new(&plan, stored.fault, stored.targets)
        };
        Self {
            active: on.into_iter().map(resume).collect(),
            plan,
            reverting: Vec::new(),
            present,
            still_misbehaving: BTreeSet::new(),
            queues: Queues::default(),
        }
    }

    pub(super) fn to_fault_set(&self) -> FaultSet {
        let store = |active: &ActiveFault| StoredFault {
            fault: Fault::clone(&active.fault),
            targets: active.targets.clone(),
            started: active.started.clone(),
        };
        FaultSet {
            on: self.active.iter().map(store).collect(),
            present: self.present.clone(),
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<&ActiveFault> {
        self.active.iter().find(|active| active.id() == id)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut ActiveFault> {
        self.active.iter_mut().find(|active| active.id() == id)
    }

    /// Removes a fault from the active faults, which stops its expiry and recheck timers. `None` if it is not active.
    pub(super) fn remove(&mut self, id: &str) -> Option<ActiveFault> {
        let position = self.active.iter().position(|active| active.id() == id)?;
        self.active[position].ended.cancel();
        Some(self.active.remove(position))
    }

    pub(super) fn desired(&self) -> DesiredState {
        DesiredState::new(self, |_| true)
    }

    /// Queues a change to the fault's nodes and links, and returns the ticket with which the caller awaits its turn.
    pub(super) fn ticket(&mut self, fault: &ActiveFault) -> Ticket {
        let on_nodes = fault.fault.disruptions().len() > fault.impaired.len();
        let nodes = fault.targets.iter().filter(|_| on_nodes).cloned().map(Resource::Node);
        self.queues
            .enter(nodes.chain(fault.impact.on_links.then_some(Resource::Links)))
    }

    /// Returns whether other faults hide the fault's entire effect, for example by keeping its targets down.
    pub(super) fn is_masked(&self, fault: &ActiveFault) -> bool {
        let others = DesiredState::new(self, |other| other.id() != fault.id());
        let has_live_links = !others.live_links(fault.links(|_| true)).is_empty();
        let all_at_least = |run| fault.targets.iter().all(|node| others.node(node).run >= run);
        let is_masked = |impact: Impact| match impact {
            Impact { on_links: true, .. } => !has_live_links,
            _ if fault.auto_restarts || fault.fault.wipe => false,
            Impact { keeps_dead: true, .. } => all_at_least(DesiredRunState::Down),
            Impact { pauses, .. } => pauses && all_at_least(DesiredRunState::Paused),
        };
        fault.fault.disruptions().iter().map(Disruption::impact).all(is_masked)
    }

    /// Clears the `masked` flag of each fault whose effect is no longer hidden by other faults.
    pub(super) fn update_masking(&mut self) {
        for index in 0..self.active.len() {
            self.active[index].masked = self.active[index].masked && self.is_masked(&self.active[index]);
        }
    }
}
