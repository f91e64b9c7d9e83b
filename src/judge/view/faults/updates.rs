//! Follows each fault through its states. Only [`View::apply`](crate::view::View::apply) makes these updates.

use std::collections::BTreeSet;

use trialnet_model::plan::topology::disconnected_nodes;
use trialnet_model::record::{FaultState, Sample};
use trialnet_model::{Action, Condition, Expect, Ms, NodeName, Plan, Step, StepId, Window};

use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::faults::track::{FaultBlocks, FaultTrack};
use crate::view::faults::{FaultId, Faults};
use crate::view::nodes::{NodeId, Nodes, to_node_ids};
use crate::view::run::Run;

impl Faults {
    pub(in crate::view) fn new(plan: &Plan) -> Self {
        let mut faults = Self::default();
        for step in &plan.steps {
            faults.add_step(plan, step);
        }
        if let Some(chaos) = &plan.chaos {
            for scheduled in &chaos.schedule {
                let mut tracked = FaultTrack::new(plan, None, &scheduled.fault);
                tracked.recovery_timeout = chaos.recovery;
                faults.push(tracked);
            }
        }
        faults
    }

    /// Starts tracking the faults of the next step of `plan`: its own and their repetitions, or its upgrade batches.
    pub(in crate::view) fn add_step(&mut self, plan: &Plan, step: &Step) {
        let index = Some(step.index);
        match &step.action {
            Action::Fault(fault) => {
                let first = self.push(FaultTrack::new(plan, index, fault));
                for repeat in plan.repeats_of(step.index) {
                    self.repeated.insert(first);
                    let mut tracked = FaultTrack::new(plan, index, &repeat.fault);
                    tracked.repeat_of = Some(fault.id.clone());
                    self.push(tracked);
                }
            }
            Action::Upgrade(upgrade) => {
                for batch in &upgrade.batches {
                    self.push(FaultTrack::new(plan, index, &batch.forward));
                    self.push(FaultTrack::new(plan, index, &batch.rollback));
                }
            }
            // The first such step sets the timeout, for all repetitions.
            Action::Expect(Expect {
                condition: Condition::Recovery { of },
                window: Window::Within(timeout),
                ..
            }) if self.with_recovery_step.insert(of.clone()) => {
                for fault in self.by_id.get(of).into_iter().flatten() {
                    self.tracks[fault.0].recovery_timeout = *timeout;
                }
            }
            _ => {}
        }
    }

    fn push(&mut self, mut tracked: FaultTrack) -> FaultId {
        let fault = FaultId(self.tracks.len());
        tracked.id = fault;
        for id in std::iter::once(&tracked.fault.id).chain(&tracked.repeat_of) {
            self.by_id.entry(id.clone()).or_default().push(fault);
        }
        if let Some(step) = tracked.step {
            self.by_step.entry(step).or_default().push(fault);
        }
        self.tracks.push(tracked);
        fault
    }

    /// Brings the sets of current and invalid faults up to date after a change to the state of `fault`.
    fn reindex(&mut self, fault: FaultId) {
        let tracked = &self.tracks[fault.0];
        if tracked.is_current() {
            self.current.insert(fault);
        } else {
            self.current.remove(&fault);
        }
        if tracked.no_effect.is_some() || tracked.revert_failed.is_some() {
            self.invalid.insert(fault);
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
                tracked.released.clear();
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
        self.reindex(fault);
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
        for fault in &self.current {
            let tracked = &mut self.tracks[fault.0];
            let before = tracked.is_declared() && tracked.planned.is_some_and(|planned| planned <= began);
            if before && run.plan().is_ended_by_start(&tracked.fault) {
                let restarted = tracked.targets.iter().filter(|node| indices.contains(node));
                tracked.released.extend(restarted);
            }
        }
    }

    /// Records that a node's process has started. This ends each fault that waits for Kubernetes to restart the node.
    pub(in crate::view) fn record_restart(&mut self, run: &Run, node: NodeId) {
        for fault in &self.current {
            let tracked = &mut self.tracks[fault.0];
            if tracked.is_declared() && tracked.targets.contains(&node) {
                tracked.restarted.entry(node).or_insert(run.now());
            }
        }
    }

    /// Records that the revert begins now, for each active fault that `selects` accepts.
    pub(in crate::view) fn mark_ending(&mut self, run: &Run, selects: impl Fn(&FaultTrack) -> bool) {
        let now = run.now();
        for fault in &self.current {
            let tracked = &mut self.tracks[fault.0];
            if tracked.is_declared() && selects(tracked) {
                tracked.ending = tracked.ending.or(Some(now));
            }
        }
    }

    /// Marks the upgrade batches with these fault IDs as begun, because their nodes have halted at the upgrade height.
    pub(in crate::view) fn mark_started(&mut self, run: &Run, ids: &[StepId]) {
        for id in ids {
            let Some(fault) = self.id_of(id) else { continue };
            self.tracks[fault.0].released.clear();
            self.begin_early(run, fault);
        }
    }

    /// Marks the next upgrade batch of `node` as begun for that node alone, because it has halted until its upgrade.
    pub(in crate::view) fn begin_next_upgrade(&mut self, run: &Run, node: NodeId) {
        let batches = run.plan().upgrades().flat_map(|(_, upgrade)| &upgrade.batches);
        let mut tracks = batches.filter_map(|batch| self.find(&batch.forward.id));
        let Some(next) = tracks.find(|tracked| tracked.targets.contains(&node) && tracked.reverted.is_none()) else {
            return;
        };
        let fault = next.id;
        let tracked = &mut self.tracks[fault.0];
        if tracked.planned.is_none() {
            tracked.released = tracked.targets.iter().copied().collect();
        }
        tracked.released.remove(&node);
        self.begin_early(run, fault);
    }

    fn begin_early(&mut self, run: &Run, batch: FaultId) {
        let tracked = &mut self.tracks[batch.0];
        tracked.halted_early |= tracked.planned.is_none();
        tracked.planned = tracked.planned.or(Some(run.now()));
        self.reindex(batch);
    }

    /// Marks the step's upgrade or rollback batches that contain `node` as failed.
    pub(in crate::view) fn fail_batches(&mut self, run: &Run, step: usize, node: NodeId, rollback: bool) {
        for fault in self.batches_of(run, step, node, rollback) {
            self.tracks[fault.0].failed = Some(run.now());
        }
    }

    /// Records the height of `node` in the baseline of each fault that is certainly active.
    pub(in crate::view) fn observe_halts(&mut self, run: &Run, node: NodeId, sample: &Sample, slack: u64) {
        for fault in &self.current {
            let tracked = &mut self.tracks[fault.0];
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
        for fault in &self.current {
            let tracked = &mut self.tracks[fault.0];
            if !tracked.is_active(now) {
                continue;
            }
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
        for fault in (0..self.tracks.len()).map(FaultId) {
            let tracked = &mut self.tracks[fault.0];
            let is_repaired = tracked.failed.is_some() && tracked.targets.iter().all(|node| targets.contains(node));
            if tracked.id == batch || is_repaired {
                tracked.gated = tracked.gated.or(now);
                tracked.failed = None;
                tracked.reverted = tracked.reverted.or(now);
                tracked.revert_verified = tracked.revert_verified.or(now);
                tracked.recovered = tracked.recovered.or(now);
                self.reindex(fault);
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
        self.reindex(fault);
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
        let active = self.current_where(|tracked| {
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
