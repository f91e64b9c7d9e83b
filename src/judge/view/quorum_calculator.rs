//! Combines the faults into a [`LivenessView`] (all that may be in effect) and a [`SafetyView`] (all that certainly
//! are).

use std::collections::BTreeSet;

use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness};
use trialnet_model::{Capability, Ms, quorum};

use crate::effects::{Side, block_time_under_delay, grant_quorum, sides};
use crate::view::chain::Chain;
use crate::view::declared_quorum::{find_declared_halt, find_declared_quorum};
use crate::view::faults::{FaultId, Faults};
use crate::view::membership::Memberships;
use crate::view::nodes::{NodeId, Nodes, peers_of, to_node_ids};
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
        let possible = self.faults.current_where(|tracked| tracked.may_be_in_effect(now));
        let certain = self.faults.current_where(|tracked| tracked.is_certain(now));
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
        let mut active = set.clone();
        active.retain(|fault| self.faults[*fault].is_declared());
        let offline = self.nodes.ids_where(|node| self.nodes[node].may_be_offline());
        let (required, _) = self.analyze_without(&active, &offline);
        let must_finalize = required == ExpectedLiveness::MustProgress;

        let mut must_progress = must_finalize;
        let mut delay_allowance = block_time_under_delay(self.faults.max_link_delay(self.run));
        let mut recovery_needs_finality = false;
        if self.chain.net().consensus.builds_without_quorum() {
            // Such a chain only slows down, because the slots of the missing validators stay empty.
            let max_stall = self.run.plan().invariants.max_stall;
            let effects = self.faults.effects(self.run, &set, &absent);
            if let Some(limit) = quorum::time_at_reduced_pace(self.chain.net(), &effects, max_stall) {
                must_progress = true;
                delay_allowance = delay_allowance + limit.since(max_stall);
            }
            let mut unreverted = set.clone();
            unreverted.retain(|fault| self.faults[*fault].revert_verified().is_none());
            let (after_reverts, _) = self.analyze(&unreverted);
            recovery_needs_finality = after_reverts == ExpectedLiveness::MustProgress;
        }

        // A step that expects no new blocks overrules even the reduced pace.
        let overruled_by = self.find_declared_halt(&active);
        if let Some(step) = overruled_by.map(|step| &self.run.plan().steps[step])
            && (step.expected_halt().is_some() || step.stalling_fault().is_some())
        {
            must_progress = false;
        }

        let is_unchanged = set == previous.set && absent == previous.absent;
        LivenessView {
            since: if is_unchanged { previous.since } else { now },
            live_since: holds_since(must_progress, previous.live_since, now),
            finalizing_since: holds_since(must_finalize, previous.finalizing_since, now),
            recovery_needs_finality,
            set,
            absent,
            needs_recovering_nodes: while_recovering != ExpectedLiveness::MustProgress,
            without_quorum,
            disconnected,
            delay_allowance,
            overruled_by,
        }
    }

    /// Returns the view that follows `previous` if the faults in `set` are certainly active and the nodes `absent` have
    /// not started. Its grace period starts again only if an input has changed.
    fn safety_view(&self, previous: &SafetyView, set: Vec<FaultId>, absent: &[NodeId]) -> SafetyView {
        let ids: Vec<&str> = set.iter().map(|fault| self.faults[*fault].first_id()).collect();
        let overruled_by = find_declared_quorum(self.run, &ids);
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
        let mut halt_baseline = None;
        if !set.is_empty() {
            halt_baseline = Some(self.faults.current_halt_baseline(self.run, self.chain));
        }
        SafetyView {
            stopped: stopped.collect(),
            halt_baseline,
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
        let mut required = quorum::evaluate(self.chain.net(), &effects).liveness;
        // Progress is required only if it does not depend on links that may not exist.
        effects.push(Effect::Down(self.nodes.weakly_connected(self.run)));
        if required == ExpectedLiveness::MustProgress
            && (is_overruled
                || self.may_lack_links()
                || quorum::evaluate(self.chain.net(), &effects).liveness != required)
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
        let remaining = self.faults.current_where(|tracked| {
            let is_restart = tracked.impact().terminates_processes() && !tracked.impact().stops_running();
            tracked.is_declared() && !is_restart && tracked.ending().or(tracked.reverted()).is_none()
        });
        let (liveness, without_quorum) = self.analyze_without(&remaining, &self.nodes.not_started());
        liveness != ExpectedLiveness::MustProgress || without_quorum.contains(&node)
    }

    /// Returns the index of a step that declares the quorum lost under the faults in `set` and the current validators.
    fn find_declared_halt(&self, set: &[FaultId]) -> Option<usize> {
        find_declared_halt(self.run, |id| {
            if self.faults.id_of(id).is_some() {
                return set.iter().any(|fault| self.faults[*fault].matches_id(id));
            }
            // Any other ID is that of a validator set change, which counts until a step may have restored the quorum.
            let change = self.memberships.halt_baseline_of(self.run, self.faults, id);
            change.is_some_and(|(_, until)| until.is_none())
        })
    }

    /// Whether an attached pod has never had as many peers as the quorum analysis assumes. Such a network may split
    /// under a fault that the analysis considers harmless.
    fn may_lack_links(&self) -> bool {
        let mut started = self.nodes.chain_nodes().iter().filter(|node| node.started());
        started.any(|node| {
            !self.run.plan().node_has(node.name(), Capability::KnownSpec)
                && node.answers().max_peers() < Some(self.count_started_peers(node.id()))
        })
    }

    /// Returns how many of the nodes that the quorum analysis links to `node` have been started.
    fn count_started_peers(&self, node: NodeId) -> u64 {
        let peers = peers_of(&self.chain.net().links, node);
        peers.filter(|peer| self.nodes[*peer].started()).count() as u64
    }
}

/// Returns since when a condition has held without a break, given its `previous` start; `None` unless it `holds` now.
fn holds_since(holds: bool, previous: Option<Ms>, now: Ms) -> Option<Ms> {
    if !holds {
        return None;
    }
    Some(previous.unwrap_or(now))
}

/// Returns the nodes of the `sides` that have a quorum, or of those that have none.
fn members(sides: &[Side], with_quorum: bool) -> BTreeSet<NodeId> {
    let sides = sides.iter().filter(|side| side.has_quorum == with_quorum);
    to_node_ids(sides.flat_map(|side| side.nodes.iter().copied()))
}
