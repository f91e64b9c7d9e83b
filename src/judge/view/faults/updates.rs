//! Follows each fault through its states. Only [`View::apply`](crate::view::View::apply) makes these updates.

use std::collections::BTreeSet;

use trialnet_model::plan::topology::disconnected_nodes;
use trialnet_model::record::{FaultState, Sample};
use trialnet_model::{Ms, NodeName, Plan};

use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::faults::track::{FaultBlocks, FaultTrack};
use crate::view::faults::{FaultId, Faults};
use crate::view::nodes::{NodeId, Nodes, to_node_ids};
use crate::view::run::Run;

impl Faults {
    pub(in crate::view) fn new(plan: &Plan) -> Self {
        let mut faults = Self::default();
        for planned in FaultTrack::all(plan) {
            faults.push(planned);
        }
        faults
    }

    fn push(&mut self, mut tracked: FaultTrack) {
        tracked.id = FaultId(self.tracks.len());
        self.tracks.push(tracked);
    }

    /// Starts tracking the faults that have been added to the plan.
    pub(in crate::view) fn add_planned(&mut self, run: &Run) {
        for planned in FaultTrack::all(run.plan()) {
            match self.id_of(&planned.fault.id) {
                // The new step may be the `expect.recovery` of an earlier fault.
                Some(fault) => self.tracks[fault.0].recovery_timeout = planned.recovery_timeout,
                None => self.push(planned),
            }
        }
    }

    /// Updates the targets of `fault` from the nodes that a record of this `state` names.
    pub(in crate::view) fn update_targets(&mut self, run: &Run, fault: FaultId, state: FaultState, named: &[NodeId]) {
        let tracked = &mut self.tracks[fault.0];
        match state {
            FaultState::Dropped => {
                for node in named {
                    tracked.dropped_targets.insert(*node, run.now());
                }
            }
            // The record names the other nodes that the fault has affected.
            FaultState::ExceededScope => {}
            // The nodes of an upgrade batch may restart in several groups, each of which has its own records.
            _ if named.is_empty() || tracked.impact.upgrades() => {}
            _ => tracked.targets = named.into(),
        }
    }

    /// Records that `fault` has reached a new state, such as injected or reverted.
    pub(in crate::view) fn on_state(
        &mut self,
        run: &Run,
        nodes: &Nodes,
        chain: &Chain,
        fault: FaultId,
        state: FaultState,
        detail: &str,
    ) {
        let now = run.now();
        let max_height = chain.max_height();
        let baseline = self.current_halt_baseline(run, chain);
        let tracked = &mut self.tracks[fault.0];
        // Any other state implies that the fault was planned.
        if !matches!(state, FaultState::AlreadyEnded | FaultState::Skipped) {
            tracked.planned = tracked.planned.or(Some(now));
        }
        // A state may be recorded again, as after a repeated probe. Its first time counts.
        match state {
            FaultState::Planned => {
                if tracked.impact.blocks_writes() {
                    let floors = tracked.targets.iter().map(|node| (*node, nodes[*node].data().floor()));
                    tracked.persisted_heights = floors.collect();
                }
            }
            FaultState::Injected => tracked.injected = tracked.injected.or(Some(now)),
            FaultState::Verified => {
                tracked.verified = tracked.verified.or(Some(now));
                let commits = FaultBlocks::new(max_height, now, run.plan().poll_interval());
                tracked.commits.get_or_insert(commits);
                tracked.halt_baseline = Some(baseline);
            }
            FaultState::ManualHeal => {
                tracked.ending = tracked.ending.or(Some(now));
                tracked.manual_heal = tracked.manual_heal.or(Some(now));
            }
            FaultState::Reverted => tracked.reverted = tracked.reverted.or(Some(now)),
            FaultState::RevertVerified => {
                tracked.reverted = tracked.reverted.or(Some(now));
                tracked.revert_verified = tracked.revert_verified.or(Some(now));
                tracked.catch_up = tracked.revert_verified.map(|since| CatchUp::new(max_height, since));
            }
            // Probe results during the teardown are meaningless.
            FaultState::NoEffect | FaultState::ExceededScope | FaultState::RevertFailed if run.closed().is_some() => {}
            FaultState::RevertFailed => self.on_revert_failed(run, nodes, fault),
            // An extra effect may have caused the chain's failure, so it invalidates results as a missing effect does.
            FaultState::NoEffect | FaultState::ExceededScope => {
                tracked.no_effect = tracked.no_effect.or(Some(now));
                tracked.exceeded_scope |= state == FaultState::ExceededScope;
            }
            FaultState::AlreadyEnded => {}
            FaultState::Dropped => {
                tracked.dropped = tracked.dropped.or(Some(now));
            }
            FaultState::Skipped => tracked.skipped = Some(detail.to_owned()),
        }
    }

    /// Records that no probe has confirmed a revert. If a target was started and does not come up, the revert has
    /// worked.
    fn on_revert_failed(&mut self, run: &Run, nodes: &Nodes, fault: FaultId) {
        let tracked = &mut self.tracks[fault.0];
        let planned = tracked.planned.unwrap_or(run.now());
        if nodes.find_hung_at_start(&tracked.targets, planned).is_some() {
            tracked.failed.get_or_insert(run.now());
        } else {
            tracked.revert_failed.get_or_insert(run.now());
        }
    }

    /// Records that a `start` step, begun at `began`, has restarted `names`. Earlier faults no longer apply to them.
    pub(in crate::view) fn release_nodes(&mut self, run: &Run, nodes: &Nodes, names: &[NodeName], began: Ms) {
        let indices = nodes.ids_of(names);
        for tracked in &mut self.tracks {
            let before = tracked.is_declared() && tracked.planned.is_some_and(|planned| planned <= began);
            if before && run.plan().is_ended_by_start(&tracked.fault) {
                let restarted = tracked.targets.iter().filter(|node| indices.contains(node));
                tracked.released.extend(restarted);
            }
        }
    }

    /// Records that a node's process has started. This ends each fault that waits for Kubernetes to restart the node.
    pub(in crate::view) fn record_restart(&mut self, run: &Run, node: NodeId) {
        for tracked in &mut self.tracks {
            if tracked.is_declared() && tracked.targets.contains(&node) {
                tracked.restarted.entry(node).or_insert(run.now());
            }
        }
    }

    /// Records that the revert begins now, for each active fault that `selects` accepts.
    pub(in crate::view) fn mark_ending(&mut self, run: &Run, selects: impl Fn(&FaultTrack) -> bool) {
        let now = run.now();
        for tracked in &mut self.tracks {
            if tracked.is_declared() && selects(tracked) {
                tracked.ending = tracked.ending.or(Some(now));
            }
        }
    }

    /// Marks the upgrade batches with these fault IDs as begun, because their nodes have halted at the upgrade height.
    pub(in crate::view) fn mark_started(&mut self, run: &Run, ids: &[String]) {
        for tracked in self.tracks.iter_mut().filter(|tracked| ids.contains(&tracked.fault.id)) {
            tracked.halted_early |= tracked.planned.is_none();
            tracked.planned = tracked.planned.or(Some(run.now()));
        }
    }

    /// Marks the step's upgrade or rollback batches that contain `node` as failed.
    pub(in crate::view) fn fail_batches(&mut self, run: &Run, step: usize, node: NodeId, rollback: bool) {
        for fault in self.batches_of(run, step, node, rollback) {
            self.tracks[fault.0].failed = Some(run.now());
        }
    }

    /// Records the height of `node` in the baseline of each fault that is certainly active.
    pub(in crate::view) fn observe_halts(&mut self, run: &Run, node: NodeId, sample: &Sample, slack: u64) {
        for tracked in &mut self.tracks {
            if tracked.certain_until().is_none_or(|until| run.now() < until)
                && let Some(baseline) = &mut tracked.halt_baseline
            {
                baseline.observe(node, sample, slack);
            }
        }
    }

    /// Updates the number of blocks committed during each active fault.
    pub(in crate::view) fn count_blocks(&mut self, run: &Run, chain: &Chain, sample: &Sample) {
        let now = run.now();
        for tracked in self.tracks.iter_mut().filter(|tracked| tracked.is_active(now)) {
            let Some(commits) = &mut tracked.commits else {
                continue;
            };
            if sample.sent <= commits.from {
                commits.base = commits.base.max(sample.height);
            }
            if chain.quorum_height() > commits.last {
                commits.last = chain.quorum_height();
                commits.grew = now;
            }
        }
    }

    /// Marks an upgrade batch as finished, together with any failed batch of the same nodes.
    pub(in crate::view) fn mark_gated(&mut self, run: &Run, batch: FaultId) {
        let now = Some(run.now());
        let targets = self[batch].targets.clone();
        for tracked in &mut self.tracks {
            let is_repaired = tracked.failed.is_some() && tracked.targets.iter().all(|node| targets.contains(node));
            if tracked.id == batch || is_repaired {
                tracked.gated = tracked.gated.or(now);
                tracked.failed = None;
                tracked.reverted = tracked.reverted.or(now);
                tracked.revert_verified = tracked.revert_verified.or(now);
                tracked.recovered = tracked.recovered.or(now);
            }
        }
    }

    /// Counts a poll of `node` toward the recovery from `fault`. A node that has caught up once stays so.
    pub(in crate::view) fn count_poll(&mut self, fault: FaultId, node: NodeId, is_caught_up: bool) {
        if let Some(catch_up) = &mut self.tracks[fault.0].catch_up
            && !catch_up.has_caught_up(node)
        {
            catch_up.count_poll(node, is_caught_up);
        }
    }

    pub(in crate::view) fn mark_recovered(&mut self, fault: FaultId, at: Ms) {
        self.tracks[fault.0].recovered = Some(at);
    }

    /// Stops assuming that the rollout of this step keeps to its `max_unavailable`.
    pub(in crate::view) fn lift_max_unavailable(&mut self, step: Option<usize>) {
        for tracked in self.tracks.iter_mut().filter(|tracked| tracked.step == step) {
            tracked.fault.max_unavailable = None;
        }
    }

    /// Returns the seed nodes and the nodes that the active faults disconnect from the quorum. Adds each of the latter
    /// to the [dependents](FaultTrack::dependents) of the faults without which it would be connected.
    pub(in crate::view) fn track_disconnected(&mut self, run: &Run, nodes: &Nodes, chain: &Chain) -> BTreeSet<NodeId> {
        let seeds: BTreeSet<NodeId> = to_node_ids(run.plan().network.discovery.seed_nodes());
        let active = self.ids_where(|tracked| {
            tracked.is_declared() && tracked.revert_verified.is_none() && tracked.dropped.is_none()
        });
        let disconnected = self.disconnected_by(run, nodes, chain, &active);
        if disconnected.is_empty() {
            return seeds;
        }
        for &fault in &active {
            // All nodes must recover from a partition, so it needs no dependents.
            if self[fault].impact.partitions() {
                continue;
            }
            let others: Vec<FaultId> = active.iter().copied().filter(|other| *other != fault).collect();
            let disconnected_anyway = self.disconnected_by(run, nodes, chain, &others);
            let tracked = &mut self.tracks[fault.0];
            for node in disconnected.difference(&disconnected_anyway) {
                if !tracked.targets.contains(node) {
                    tracked.dependents.insert(*node);
                }
            }
        }
        &disconnected | &seeds
    }

    /// Returns the nodes that have no route to the quorum if only the faults in `set` are active.
    fn disconnected_by(&self, run: &Run, nodes: &Nodes, chain: &Chain, set: &[FaultId]) -> BTreeSet<NodeId> {
        let effects = self.effects(run, set, &nodes.not_started());
        to_node_ids(disconnected_nodes(chain.net(), &effects))
    }
}
