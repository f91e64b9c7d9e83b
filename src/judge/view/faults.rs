//! Tracks all faults of the run, and answers which of them affect a node.

pub(crate) mod track;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::quorum::Effect;
use trialnet_model::{Action, Ms, NodeName, StepId};

use crate::effects::effects_of;
use crate::view::chain::Chain;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, Nodes, to_indices};
use crate::view::quorum::{HaltBaseline, Quorum};
use crate::view::run::Run;

/// Identifies one injection of a fault. The repetitions of a fault, and the batches of an upgrade, have their own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FaultId(usize);

/// Every fault of the plan. Only its `updates` change a [`FaultTrack`].
///
/// A long run has many faults, of which few matter at a time. Code that runs for each record reads [`Self::current`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    tracks: Vec<FaultTrack>,
    /// The faults that each ID [matches](FaultTrack::matches_id).
    by_id: BTreeMap<StepId, Vec<FaultId>>,
    /// The faults of each step.
    by_step: BTreeMap<usize, Vec<FaultId>>,
    /// The faults that are [current](FaultTrack::is_current).
    current: BTreeSet<FaultId>,
    /// The first injections of the faults that repeat.
    repeated: BTreeSet<FaultId>,
    /// The faults that have had no effect, or that could not be reverted.
    invalid: BTreeSet<FaultId>,
    /// The IDs whose recovery timeout an `expect.recovery` has set.
    with_recovery_step: BTreeSet<StepId>,
}

impl Index<FaultId> for Faults {
    type Output = FaultTrack;

    fn index(&self, fault: FaultId) -> &FaultTrack {
        &self.tracks[fault.0]
    }
}

impl Faults {
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, FaultTrack> {
        self.tracks.iter()
    }

    /// Returns the faults that have begun, and whose targets have not recovered.
    pub(crate) fn current(&self) -> impl DoubleEndedIterator<Item = &FaultTrack> {
        self.current.iter().map(|fault| &self[*fault])
    }

    /// Returns the current faults, and the first injections of those that repeat.
    pub(super) fn current_or_repeated(&self) -> impl Iterator<Item = &FaultTrack> {
        self.current.union(&self.repeated).map(|fault| &self[*fault])
    }

    /// Returns the faults that have had no effect, or that could not be reverted.
    pub(crate) fn invalid(&self) -> impl Iterator<Item = FaultId> {
        self.invalid.iter().copied()
    }

    /// Returns the fault of the step with this index and its repetitions, or the step's upgrade batches.
    pub(crate) fn of_step(&self, step: usize) -> impl Iterator<Item = &FaultTrack> {
        self.by_step.get(&step).into_iter().flatten().map(|fault| &self[*fault])
    }

    /// Returns the fault that the plan and the records call `id`.
    pub(crate) fn find(&self, id: &StepId) -> Option<&FaultTrack> {
        self.repetitions(id).find(|tracked| tracked.fault.id == *id)
    }

    pub(crate) fn id_of(&self, id: &StepId) -> Option<FaultId> {
        self.find(id).map(FaultTrack::id)
    }

    /// Returns those of the [current](Self::current) faults that `filter` accepts.
    pub(crate) fn current_where(&self, filter: impl Fn(&FaultTrack) -> bool) -> Vec<FaultId> {
        let selected = self.current().filter(|tracked| filter(tracked));
        selected.map(FaultTrack::id).collect()
    }

    /// Returns every injection of the fault `id`: the first one and all repetitions.
    pub(crate) fn repetitions(&self, id: &StepId) -> impl DoubleEndedIterator<Item = &FaultTrack> {
        self.by_id.get(id).into_iter().flatten().map(|fault| &self[*fault])
    }

    /// Returns every injection of the fault `id`, including repetitions, unless it was skipped.
    pub(crate) fn series(&self, id: &StepId) -> Vec<FaultId> {
        let injections = self.repetitions(id).filter(|tracked| tracked.skipped.is_none());
        injections.map(FaultTrack::id).collect()
    }

    /// Returns the step's upgrade batches that contain `node`, or its rollback batches if `rollback` is set. The judge
    /// tracks each batch of nodes as a fault.
    pub(super) fn batches_of(&self, run: &Run, step: usize, node: NodeId, rollback: bool) -> Vec<FaultId> {
        let mut found = Vec::new();
        for (_, upgrade) in run.plan().upgrades().filter(|(of, _)| of.index == step) {
            for batch in &upgrade.batches {
                let fault = if rollback { &batch.rollback } else { &batch.forward };
                if let Some(tracked) = self.find(&fault.id)
                    && tracked.targets.contains(&node)
                {
                    found.push(tracked.id);
                }
            }
        }
        found
    }

    /// Returns the currently active injection of the fault `id`, which may be a repetition; `None` if none is active.
    pub(super) fn active_repetition(&self, run: &Run, id: &StepId) -> Option<&FaultTrack> {
        self.current()
            .find(|tracked| tracked.matches_id(id) && tracked.is_active(run.now()))
    }

    /// Whether the fault `id` has ended. For an expectation that `accumulates`, a repeated fault has not ended while
    /// further repetitions are scheduled.
    pub(super) fn has_ended(&self, run: &Run, id: &StepId, accumulates: bool) -> bool {
        if accumulates && self.repetitions(id).any(FaultTrack::is_pending_repeat) {
            return false;
        }
        self.active_repetition(run, id).is_none()
    }

    /// Whether an `expect.recovery` step judges the recovery from the fault `tracked`.
    pub(super) fn has_recovery_step(&self, tracked: &FaultTrack) -> bool {
        self.with_recovery_step.contains(tracked.first_id())
    }

    /// Returns the IDs of the active faults.
    pub(crate) fn active_ids(&self) -> Vec<StepId> {
        let active = self.current().filter(|tracked| tracked.is_declared());
        active.map(|tracked| tracked.fault.id.clone()).collect()
    }

    /// Whether a fault is finished: its revert was verified, it failed, or it was skipped.
    pub(crate) fn is_over(&self, id: &StepId) -> bool {
        let mut tracks = self.repetitions(id).filter(|tracked| tracked.fault.id == *id);
        tracks.all(|tracked| tracked.revert_verified.is_some() || tracked.has_failed() || tracked.skipped.is_some())
    }

    /// Whether no chaos fault is active.
    pub(crate) fn is_chaos_idle(&self) -> bool {
        let mut scheduled = self.current().filter(|tracked| tracked.step.is_none());
        !scheduled.any(|tracked| tracked.is_declared() && !tracked.has_failed())
    }

    /// Returns the input for the quorum analysis if the faults in `set` are active and the nodes `absent` are down.
    pub(crate) fn effects(&self, run: &Run, set: &[FaultId], absent: &[NodeId]) -> Vec<Effect> {
        let mut effects = Vec::new();
        for fault in set {
            let tracked = &self[*fault];
            let targets: Vec<usize> =
                to_indices(tracked.targets.iter().filter(|node| !tracked.released.contains(node)));
            effects.extend(effects_of(run.plan(), &tracked.fault, &targets));
        }
        if !absent.is_empty() {
            effects.push(Effect::Down(to_indices(absent)));
        }
        effects
    }

    /// Returns the baseline for checking that a fault that takes effect now halts the chain. Blocks in progress may
    /// still be committed for one block time plus a round trip over the link with the longest injected delay.
    pub(super) fn current_halt_baseline(&self, run: &Run, chain: &Chain) -> HaltBaseline {
        let delay = self.max_link_delay(run);
        HaltBaseline {
            from: run.now() + run.plan().network.block_time + delay + delay,
            base: chain.max_height(),
            growth: None,
        }
    }

    pub(super) fn max_link_delay(&self, run: &Run) -> Ms {
        let in_effect = self.current().filter(|tracked| tracked.may_be_in_effect(run.now()));
        run.plan().network.max_latency() + in_effect.map(|tracked| tracked.impact.max_delay()).fold(Ms(0), Ms::max)
    }

    /// Whether an active fault applies to `node`, or the node has no route to the quorum. A partition applies only to
    /// the nodes that it cuts off from the quorum.
    pub(crate) fn is_under_fault(&self, quorum: &Quorum, node: NodeId) -> bool {
        self.is_targeted_now(quorum, node, |_| true)
    }

    /// Whether an active fault disables `node`, for example by killing or isolating it, as opposed to slowing it
    /// down.
    pub(crate) fn is_taken_out(&self, quorum: &Quorum, node: NodeId) -> bool {
        self.is_targeted_now(quorum, node, |tracked| !tracked.impact.only_degrades())
    }

    fn is_targeted_now(&self, quorum: &Quorum, node: NodeId, counts: impl Fn(&FaultTrack) -> bool) -> bool {
        let on_quorum_side = quorum.is_connected(node);
        if !on_quorum_side && quorum.liveness().disconnected.contains(&node) {
            return true;
        }
        self.current().any(|tracked| {
            let spares_node = tracked.impact.partitions() && on_quorum_side;
            counts(tracked) && tracked.is_declared() && tracked.applies_to(node) && !spares_node
        })
    }

    /// Whether an active fault deletes the data of `node`.
    pub(super) fn wipes(&self, node: NodeId) -> bool {
        let mut tracks = self.current();
        tracks.any(|tracked| tracked.fault.wipe && tracked.is_declared() && tracked.applies_to(node))
    }

    /// Whether a fault other than an upgrade keeps `node` stopped or paused.
    pub(super) fn is_held_down(&self, node: NodeId) -> bool {
        self.current()
            .any(|tracked| !tracked.impact.upgrades() && tracked.holds_down(node))
    }

    /// Returns the first of the nodes `among` that has exited, and that no fault other than an upgrade keeps down.
    pub(super) fn find_exited(&self, nodes: &Nodes, among: &[NodeId]) -> Option<NodeName> {
        let exited = among
            .iter()
            .find(|node| nodes[**node].process().has_exited() && !self.is_held_down(**node))?;
        Some(nodes[*exited].name().clone())
    }

    /// Whether no fault keeps any of `names` stopped or paused. Failed faults and failed upgrade batches are ignored.
    pub(crate) fn are_free(&self, nodes: &Nodes, names: &[NodeName]) -> bool {
        let ids = nodes.ids_of(names);
        for tracked in self.current() {
            // A batch whose nodes have halted by themselves holds them only once its step stops them.
            let awaits_step = tracked.halted_early && tracked.injected.is_none();
            if tracked.has_failed() || awaits_step {
                continue;
            }
            if ids.iter().any(|node| tracked.holds_down(*node)) {
                return false;
            }
        }
        true
    }

    /// Returns why the scenario does not run `node` at its end; `None` if it does.
    pub(crate) fn why_left_down(&self, nodes: &Nodes, node: NodeId) -> Option<String> {
        if !nodes[node].started() {
            return Some("no step has started it".to_owned());
        }
        let tracked = self.current().find(|tracked| {
            let is_down = tracked.impact.explains_rpc_failure() || nodes[node].process().has_exited();
            tracked.outlasts_run() && tracked.applies_to(node) && is_down
        })?;
        Some(format!("left down by `{}`", tracked.fault.id))
    }

    /// Returns the lowest height to which a fault may reset `node`: 0 if the fault deletes the node's data, or the
    /// height before the fault if the fault blocks disk writes. `None` if no fault may lower the node's height.
    pub(super) fn regression_floor(&self, run: &Run, node: NodeId) -> Option<u64> {
        self.current()
            .filter_map(|tracked| tracked.regression_floor(node, run.now()))
            .min()
    }

    /// Whether a fault has prevented the node from responding at any time since `since`.
    pub(crate) fn was_rpc_blocked(&self, node: NodeId, since: Ms) -> bool {
        self.tracks.iter().any(|tracked| {
            let overlaps = tracked.planned.is_some() && tracked.revert_verified.is_none_or(|at| at >= since);
            overlaps && tracked.impact.explains_rpc_failure() && tracked.targets.contains(&node)
        })
    }

    /// Whether a fault may have held up the clients of any node at some time after `since`.
    pub(crate) fn were_clients_held_up(&self, since: Ms) -> bool {
        self.tracks.iter().any(|tracked| {
            let overlaps = tracked.planned.is_some() && tracked.revert_verified.is_none_or(|at| at >= since);
            overlaps && (tracked.impact.explains_rpc_failure() || tracked.impact.acts_on_clients())
        })
    }

    /// Whether a verified fault has kept all of the node's processes stopped or paused since `since`.
    pub(crate) fn is_stopped_since(&self, quorum: &Quorum, node: NodeId, since: Ms) -> bool {
        quorum.safety().set.iter().any(|fault| {
            let tracked = &self[*fault];
            let throughout = tracked.verified.is_some_and(|verified| verified <= since);
            throughout && tracked.stopped_nodes().any(|stopped| stopped == node)
        })
    }

    /// Whether the failure of `step` with this `code` needs no finding, because an existing finding about the step's
    /// fault or about one of the fault's targets reports the cause.
    pub(crate) fn explains_step_failure(&self, run: &Run, nodes: &Nodes, code: FindingCode, step: usize) -> bool {
        let action = &run.plan().steps[step].action;
        match code {
            FindingCode::Infra(InfraCode::FaultFailed) => self.of_step(step).any(|tracked| {
                let has_infra_error = tracked.targets.iter().any(|node| nodes[*node].has_infra_error());
                tracked.no_effect.is_some() || tracked.failed.is_some() || has_infra_error
            }),
            FindingCode::Infra(InfraCode::RevertFailed) if matches!(action, Action::Heal { .. }) => {
                let mut healed = self
                    .tracks
                    .iter()
                    .filter(|tracked| tracked.is_ended_by(action, run.plan()));
                healed.any(|tracked| tracked.revert_failed.is_some() || tracked.failed.is_some())
            }
            _ => false,
        }
    }
}
