//! Expectations that start while a fault is active.
//!
//! If the scenario chooses when the fault ends, the expectation must be met before then. Otherwise a chain that does
//! not tolerate the fault could pass by recovering after the revert. The scenario cannot choose how long a restart or
//! the replacement of a pod takes, so an expectation counts across those, unless its step names the pod's fault in
//! `during`.

use std::collections::BTreeMap;

use trialnet_model::quorum::NetworkModel;
use trialnet_model::{Action, Condition, FaultDuration, Step, Window};

use crate::effects::in_flight_blocks;
use crate::view::chain::Chain;
use crate::view::faults::Faults;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::quorum::Quorum;
use crate::view::run::Run;
use crate::view::steps::Steps;

/// The faults that an expectation started under, and the blocks committed while all of them were active.
#[derive(Clone, Debug)]
pub(crate) struct FaultScope {
    /// The IDs of the faults that must stay active. For a repeated fault, any active repetition counts.
    ids: Vec<String>,
    /// Whether the expectation counts blocks, which add up over the repetitions of a fault.
    accumulates: bool,
    /// The quorum height at the last update of `blocks`, so that no block is counted twice.
    cursor: u64,
    /// The number of blocks committed while all of the faults were active.
    blocks: u64,
}

impl FaultScope {
    pub(crate) fn ids(&self) -> &[String] {
        &self.ids
    }

    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }
}

/// The faults that a step injects or counts across, and how much of it fell inside them.
#[derive(Clone, Debug)]
pub(crate) struct Overlap {
    /// The IDs of the faults.
    ids: Vec<String>,
    /// The quorum height at the last update of `blocks`.
    cursor: u64,
    /// The number of blocks committed while any of the faults kept its targets down.
    blocks: u64,
}

impl Overlap {
    pub(crate) fn ids(&self) -> &[String] {
        &self.ids
    }

    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }
}

/// The scope of each expectation that began during a fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultScopes {
    by_step: BTreeMap<usize, FaultScope>,
    overlaps: BTreeMap<usize, Overlap>,
}

impl FaultScopes {
    /// For the expectation of a step that starts now, records the faults that must stay active until it is met.
    pub(super) fn begin(
        &mut self,
        run: &Run,
        nodes: &Nodes,
        quorum: &Quorum,
        chain: &Chain,
        faults: &Faults,
        step: usize,
    ) {
        let Step { action, during, .. } = &run.plan().steps[step];
        let (window, named) = match action {
            Action::Expect(expect) if expect.condition.is_restored_by_revert() => {
                (expect.window, expect.nodes.as_deref())
            }
            Action::Run(command) => (command.window, None),
            Action::Resource(check) => (check.window, None),
            // Most of such an outage falls inside the fault's own step, which waits for the replacement.
            Action::Fault(fault) if faults.repetitions(&fault.id).any(is_open_ended) => {
                return self.begin_overlap(chain, step, vec![fault.id.clone()]);
            }
            _ => return,
        };
        if !matches!(window, Window::Within(_)) {
            return;
        }
        // Only the blocks of the whole chain are counted per repetition.
        let accumulates = named.is_none()
            && matches!(action, Action::Expect(expect) if matches!(expect.condition, Condition::Progress { .. }));
        // An expectation that names a node which the fault has taken out is waiting for that node to return.
        let named = nodes.ids_of(named.unwrap_or_default());
        let awaits_target = |tracked: &FaultTrack| {
            let is_taken_out = |node: &NodeId| tracked.targets().contains(node) && faults.is_taken_out(quorum, *node);
            !tracked.impact().only_degrades() && named.iter().any(is_taken_out)
        };
        // Chaos faults and upgrade batches overlap a step by chance.
        let from_steps = faults.iter().filter(|tracked| {
            let is_demanded = during.as_ref() == Some(&tracked.fault().id);
            tracked.step().is_some() && tracked.repeat_of().is_none() && !tracked.impact().upgrades() && !is_demanded
        });
        let (open_ended, chosen): (Vec<_>, Vec<_>) = from_steps.partition(|tracked| is_open_ended(tracked));
        let is_active = |tracked: &FaultTrack| !faults.has_ended(run, &tracked.fault().id, accumulates);

        let overlapping = open_ended
            .iter()
            .filter(|tracked| tracked.is_declared() || tracked.verified().is_some() && is_active(tracked));
        self.begin_overlap(
            chain,
            step,
            overlapping.map(|tracked| tracked.fault().id.clone()).collect(),
        );

        // The fault of `during` counts even if it has ended already. Losing that race must not turn into a pass.
        let ids: Vec<String> = chosen
            .iter()
            .filter(|tracked| tracked.verified().is_some() && !awaits_target(tracked) && is_active(tracked))
            .map(|tracked| tracked.fault().id.clone())
            .chain(during.clone())
            .collect();
        if ids.is_empty() {
            return;
        }
        let scope = FaultScope {
            ids,
            accumulates,
            cursor: chain.quorum_height(),
            blocks: 0,
        };
        self.by_step.insert(step, scope);
    }

    fn begin_overlap(&mut self, chain: &Chain, step: usize, ids: Vec<String>) {
        if !ids.is_empty() {
            let cursor = chain.quorum_height();
            self.overlaps.insert(step, Overlap { ids, cursor, blocks: 0 });
        }
    }

    /// Updates the number of blocks committed during the faults of each pending expectation.
    pub(super) fn count_blocks(&mut self, run: &Run, chain: &Chain, faults: &Faults, steps: &Steps) {
        let q = chain.quorum_height();
        // These faults are verified only once their targets are replaced or back.
        let is_down = |tracked: &FaultTrack| match tracked.verified() {
            None => tracked.is_declared(),
            Some(_) => tracked.auto_restarts() && tracked.is_active(run.now()),
        };
        for (_, overlap) in self.overlaps.iter_mut().filter(|(step, _)| steps[**step].is_running()) {
            if overlap.ids.iter().flat_map(|id| faults.repetitions(id)).any(is_down) {
                overlap.blocks = overlap.blocks.saturating_add(q.saturating_sub(overlap.cursor));
            }
            overlap.cursor = overlap.cursor.max(q);
        }
        for step in 0..steps.len() {
            if !steps[step].is_running() {
                continue;
            }
            let Some(scope) = self.get(step).filter(|scope| q > scope.cursor) else {
                continue;
            };
            let active: Option<Vec<&FaultTrack>> =
                scope.ids.iter().map(|id| faults.active_repetition(run, id)).collect();
            let new_blocks = match active {
                None => 0,
                // Growth that `expect.halt` would tolerate may have been in flight. It counts once more blocks follow.
                Some(repetitions)
                    if repetitions
                        .iter()
                        .any(|tracked| q <= in_flight_limit(chain.net(), tracked)) =>
                {
                    continue;
                }
                Some(repetitions) => {
                    let bases = repetitions.iter().filter_map(|tracked| Some(tracked.commits()?.base));
                    q.saturating_sub(bases.fold(scope.cursor, u64::max))
                }
            };
            if let Some(scope) = self.by_step.get_mut(&step) {
                scope.blocks = scope.blocks.saturating_add(new_blocks);
                scope.cursor = q;
            }
        }
    }

    /// Returns the scope of the step with this index; `None` if its expectation is not bound to any fault.
    pub(crate) fn get(&self, step: usize) -> Option<&FaultScope> {
        self.by_step.get(&step)
    }

    /// Returns the faults that the expectation of this step counts across; `None` if there are none.
    pub(crate) fn overlap(&self, step: usize) -> Option<&Overlap> {
        self.overlaps.get(&step)
    }

    /// Whether every fault that was active when the `expect` step started is still active. `true` if none was.
    pub(crate) fn is_in_scope(&self, run: &Run, faults: &Faults, step: usize) -> bool {
        let mut ids = self.get(step).into_iter().flat_map(|scope| &scope.ids);
        ids.all(|id| faults.active_repetition(run, id).is_some())
    }

    /// Returns the ID of a fault that has ended, although the expectation of `step` had to be met during it.
    pub(crate) fn find_ended_fault(&self, run: &Run, faults: &Faults, step: usize) -> Option<&str> {
        let scope = self.get(step)?;
        let ended = scope.ids.iter().find(|id| faults.has_ended(run, id, scope.accumulates));
        ended.map(String::as_str)
    }
}

/// Whether the scenario cannot choose when a fault ends.
fn is_open_ended(tracked: &FaultTrack) -> bool {
    tracked.auto_restarts() || tracked.fault().duration == FaultDuration::Immediate
}

/// Returns the highest height that the chain may reach if this fault halts it, allowing for blocks already in
/// progress.
fn in_flight_limit(net: &NetworkModel, tracked: &FaultTrack) -> u64 {
    let base = tracked.halt_baseline().map_or(0, |baseline| baseline.base);
    base.saturating_add(in_flight_blocks(net))
}
