//! Combines the faults into a [`LivenessView`] (all that may be in effect) and a [`SafetyView`] (all that certainly
//! are).

use std::collections::BTreeSet;

use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness};
use trialnet_model::{Capability, Ms, Targets, quorum};

use crate::declared_quorum::{find_declared_halt, find_declared_quorum};
use crate::effects::{Side, block_time_under_delay, effects_of, grant_quorum, sides};
use crate::view::chain::Chain;
use crate::view::faults::track::FaultTrack;
use crate::view::faults::{FaultId, Faults};
use crate::view::membership::Memberships;
use crate::view::nodes::{NodeId, NodeTrack, Nodes, to_indices, to_node_ids};
use crate::view::quorum::{LivenessView, Quorum, SafetyView};
use crate::view::run::Run;

/// Applies the quorum rule to the current nodes and a set of faults.
pub(crate) struct QuorumCalculator<'a> {
    pub(super) run: &'a Run,
    pub(super) nodes: &'a Nodes,
    pub(super) chain: &'a Chain,
    pub(super) faults: &'a Faults,
    pub(super) memberships: &'a Memberships,
}

impl QuorumCalculator<'_> {
    /// Returns the quorum that follows `previous`. `disconnected` are the nodes that cannot follow the chain.
    pub(super) fn compute_quorum(&self, previous: &Quorum, disconnected: BTreeSet<NodeId>) -> Quorum {
        let now = self.run.now();
        let possible = self.faults.ids_where(|tracked| tracked.may_be_in_effect(now));
        let certain = self.faults.ids_where(|tracked| tracked.is_certain(now));
        Quorum::new(
            self.liveness_view(previous.liveness(), possible, disconnected),
            // Nodes that are still catching up may already vote.
            self.safety_view(previous.safety(), certain, &self.nodes.not_started()),
        )
    }

    /// Returns the view that follows `previous` if the faults in `set` may be in effect.
    fn liveness_view(
        &self,
        previous: &LivenessView,
        set: Vec<FaultId>,
        disconnected: BTreeSet<NodeId>,
    ) -> LivenessView {
        let now = self.run.now();
        let absent = self.nodes.absent();
        let (while_recovering, without_quorum) = self.analyze(&set);
        // A reverted fault lets its targets lag for a while, but no longer lets the chain halt.
        let active: Vec<_> = set
            .iter()
            .copied()
            .filter(|fault| self.faults[*fault].is_declared())
            .collect();
        let offline = self.nodes.ids_where(|node| self.nodes[node].may_be_offline());
        let (mut required, _) = self.analyze_without(&active, &offline);
        let finalizes = required == ExpectedLiveness::MustProgress;
        let mut allowance = block_time_under_delay(self.faults.max_link_delay(self.run));
        let mut recovery_needs_finality = false;
        if self.chain.net().consensus.builds_without_quorum() {
            let max_stall = self.run.plan().invariants.max_stall;
            if let Some(limit) = quorum::time_at_reduced_pace(
                self.chain.net(),
                &self.faults.effects(self.run, &set, &absent),
                max_stall,
            ) {
                required = ExpectedLiveness::MustProgress;
                allowance = allowance + limit.since(max_stall);
            }
            let mut remaining = set.clone();
            remaining.retain(|fault| self.faults[*fault].revert_verified().is_none());
            recovery_needs_finality = self.analyze(&remaining).0 == ExpectedLiveness::MustProgress;
        }
        let overruled_by = self.find_declared_halt(&active);
        let overruling = overruled_by.map(|step| &self.run.plan().steps[step]);
        if overruling.is_some_and(|step| step.expected_halt().or(step.stalling_fault()).is_some()) {
            required = ExpectedLiveness::Undetermined;
        }
        let same = set == previous.set && absent == previous.absent;
        let live_since = (required == ExpectedLiveness::MustProgress).then(|| previous.live_since.unwrap_or(now));
        LivenessView {
            since: if same { previous.since } else { now },
            live_since,
            finalizing_since: finalizes.then(|| previous.finalizing_since.unwrap_or(now)),
            recovery_needs_finality,
            set,
            absent,
            needs_recovering_nodes: while_recovering != ExpectedLiveness::MustProgress,
            without_quorum,
            disconnected,
            delay_allowance: allowance,
            overruled_by,
        }
    }

    /// Returns the view that follows `previous` if the faults in `set` are certainly active and the nodes `absent` have
    /// not started. Its grace period starts again only if an input has changed.
    fn safety_view(&self, previous: &SafetyView, set: Vec<FaultId>, absent: &[NodeId]) -> SafetyView {
        let ids: Vec<&str> = set.iter().map(|fault| self.faults[*fault].first_id()).collect();
        let overruled_by = find_declared_quorum(self.run.plan(), &ids);
        if set == previous.set
            && absent == previous.absent
            && self.chain.net().powers == previous.powers
            && overruled_by == previous.overruled_by
        {
            return previous.clone();
        }
        let effects = self.faults.effects(self.run, &set, absent);
        let mut sides = sides(self.chain.net(), &effects);
        let declared_quorums = match overruled_by {
            Some(_) => grant_quorum(self.chain.net(), &mut sides),
            None => Vec::new(),
        };
        let minority = members(&sides, false);
        let stopped = set.iter().flat_map(|fault| self.faults[*fault].stopped_nodes());
        SafetyView {
            stopped: stopped.collect(),
            halt_baseline: (!set.is_empty()).then(|| self.faults.current_halt_baseline(self.run, self.chain)),
            halted: !sides.iter().any(|side| side.has_quorum),
            set,
            absent: absent.to_vec(),
            powers: self.chain.net().powers.clone(),
            minority,
            overruled_by,
            declared_quorums,
        }
    }

    /// Returns whether the chain must make progress if only the faults in `set` are active, and the nodes that are
    /// then not connected to a quorum.
    fn analyze(&self, set: &[FaultId]) -> (ExpectedLiveness, BTreeSet<NodeId>) {
        self.analyze_without(set, &self.nodes.absent())
    }

    /// Like [`Self::analyze`], for a network that lacks exactly the nodes `absent`.
    pub(super) fn analyze_without(&self, set: &[FaultId], absent: &[NodeId]) -> (ExpectedLiveness, BTreeSet<NodeId>) {
        let mut effects = self.faults.effects(self.run, set, absent);
        let is_overruled = self.find_declared_halt(set).is_some();
        if effects.is_empty() && !is_overruled {
            let seeds = self.run.plan().network.discovery.seed_nodes();
            return (ExpectedLiveness::MustProgress, to_node_ids(seeds));
        }
        let liveness = |effects: &[Effect]| quorum::evaluate(self.chain.net(), effects).liveness;
        let mut required = liveness(&effects);
        effects.push(Effect::Down(self.nodes.weakly_connected(self.run)));
        if required == ExpectedLiveness::MustProgress
            && (is_overruled || self.may_lack_links() || liveness(&effects) != required)
        {
            required = ExpectedLiveness::Undetermined;
        }
        let connected = members(&sides(self.chain.net(), &effects), true);
        let others = self.nodes.ids_where(|node| !connected.contains(&node));
        (required, others.into_iter().collect())
    }

    /// Returns whether `node` is a Raft member that has not responded since its start, and that faults may separate
    /// from a quorum. Such a member may wait for a leader before it serves clients, as etcd does.
    pub(super) fn awaits_quorum(&self, node: NodeId) -> bool {
        if !matches!(self.chain.net().consensus, ConsensusModel::Raft)
            || self.nodes.find_hung_at_start(&[node], Ms(0)).is_none()
        {
            return false;
        }
        // A restart or a revert that is in progress ends only when this node responds, so it cannot be the cause.
        let remains = |tracked: &FaultTrack| {
            let is_restart = tracked.impact().terminates_processes() && !tracked.impact().stops_running();
            tracked.is_declared() && !is_restart && tracked.ending().or(tracked.reverted()).is_none()
        };
        let (liveness, without_quorum) =
            self.analyze_without(&self.faults.ids_where(remains), &self.nodes.not_started());
        liveness != ExpectedLiveness::MustProgress || without_quorum.contains(&node)
    }

    /// Returns the index of a step that declares the quorum lost under the faults in `set` and the current validators.
    fn find_declared_halt(&self, set: &[FaultId]) -> Option<usize> {
        find_declared_halt(self.run.plan(), |id| match self.faults.id_of(id) {
            Some(_) => set.iter().any(|fault| self.faults[*fault].matches_id(id)),
            None => self
                .memberships
                .halt_baseline_of(self.run, self.faults, id)
                .is_some_and(|(_, until)| until.is_none()),
        })
    }

    /// Whether an attached pod has never had as many peers as the quorum analysis assumes. Such a network may split
    /// under a fault that the analysis considers harmless.
    fn may_lack_links(&self) -> bool {
        let lacks_links = |node: &NodeTrack| {
            let index = node.id().index();
            let is_started = |index: usize| self.nodes[NodeId::from_index(index)].started();
            let links = self
                .chain
                .net()
                .links
                .iter()
                .filter(|(a, b)| *a == index || *b == index);
            let peers = links.filter(|(a, b)| is_started(*a) && is_started(*b));
            node.answers().max_peers() < Some(peers.count() as u64)
        };
        let mut started = self.nodes.chain_nodes().iter().filter(|node| node.started());
        started.any(|node| !self.run.plan().node_has(node.name(), Capability::KnownSpec) && lacks_links(node))
    }

    /// Returns why the chaos fault `id` must not be injected now; `None` if injecting it is safe.
    ///
    /// The fault must not share a node with another fault, exceed `max_targets`, or risk a halt. A reverted fault
    /// counts as active until its targets have caught up or its recovery timeout has expired.
    pub(crate) fn budget_conflict(&self, id: &str) -> Option<String> {
        let chaos = self.run.plan().chaos.as_ref()?;
        let tracked = &self.faults[self.faults.id_of(id)?];
        let targets: BTreeSet<NodeId> = to_node_ids(self.run.plan().affected_nodes(tracked.fault()));
        let mut affected = targets.clone();
        let in_effect = self.faults.ids_where(|other| other.may_be_in_effect(self.run.now()));
        // A generated schedule leaves the targets of each of its own faults time to catch up.
        let takes_budget = |other: &&FaultTrack| {
            let only_slows_links = other.impact().acts_on_links() && other.impact().only_degrades();
            !only_slows_links || other.step().is_none() && chaos.margin > Ms(0)
        };
        for other in in_effect.iter().map(|fault| &self.faults[*fault]).filter(takes_budget) {
            let theirs = self.affected_by(other);
            if let Some(node) = targets.intersection(&theirs).next() {
                let name = self.nodes[*node].name();
                let kind = other.fault().keyword();
                let other_id = &other.fault().id;
                return Some(if other.is_declared() {
                    format!("{kind} {other_id} is still active on {name}")
                } else {
                    format!("{name} has not caught up after {kind} {other_id}")
                });
            }
            affected.extend(theirs);
        }
        if let Some(max_targets) = chaos.max_targets.filter(|max_targets| affected.len() > *max_targets) {
            return Some(format!(
                "{} nodes would be targeted at once, more than the limit of {max_targets}",
                affected.len()
            ));
        }
        if chaos.allow_halt {
            return None;
        }
        let mut effects = self.faults.effects(self.run, &in_effect, &self.nodes.absent());
        effects.extend(effects_of(
            self.run.plan(),
            tracked.fault(),
            &to_indices::<Vec<_>>(tracked.targets().iter()),
        ));
        let analysis = quorum::evaluate_budget(self.chain.net(), &effects);
        let may_halt = !effects.is_empty() && analysis.liveness != ExpectedLiveness::MustProgress;
        may_halt.then(|| format!("the chain could halt: {}", analysis.explanation))
    }

    /// Returns the nodes that a fault affects. A node that a `start` step has restarted is omitted once
    /// it has caught up.
    fn affected_by(&self, tracked: &FaultTrack) -> BTreeSet<NodeId> {
        let mut affected: BTreeSet<NodeId> = match &tracked.fault().targets {
            Targets::Nodes(_) => to_node_ids(self.run.plan().affected_nodes(tracked.fault())),
            Targets::Leader { .. } => tracked.targets().iter().copied().collect(),
        };
        affected.retain(|node| !tracked.released().contains(node) || self.nodes[*node].join_by().is_some());
        affected
    }
}

/// Returns the nodes of the `sides` that have a quorum, or of those that have none.
fn members(sides: &[Side], with_quorum: bool) -> BTreeSet<NodeId> {
    let sides = sides.iter().filter(|side| side.has_quorum == with_quorum);
    to_node_ids(sides.flat_map(|side| side.nodes.iter().copied()))
}
