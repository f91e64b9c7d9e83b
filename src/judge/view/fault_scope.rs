//! Expectations that start while a fault is active.
//!
//! If the scenario chooses when the fault ends, the expectation must be met before then. Otherwise a chain that does
//! not tolerate the fault could pass by recovering after the revert. The scenario cannot choose how long a restart or
//! the replacement of a pod takes, so an expectation counts across those, unless its step names the pod's fault in
//! `during`.

use std::collections::BTreeMap;

use trialnet_model::quorum::NetworkModel;
use trialnet_model::{Action, Condition, FaultDuration, Step, StepId, Window};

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
    ids: Vec<StepId>,
    /// Whether the expectation counts blocks, which add up over the repetitions of a fault.
    accumulates: bool,
    /// The quorum height at the last update of `blocks`, so that no block is counted twice.
    cursor: u64,
    /// The number of blocks committed while all of the faults were active.
    blocks: u64,
}

impl FaultScope {
    pub(crate) fn ids(&self) -> &[StepId] {
        &self.ids
    }

    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Adds the blocks since the last update, if all of the faults are active.
    fn count_blocks(&mut self, run: &Run, chain: &Chain, faults: &Faults) {
        let height = chain.quorum_height();
        if height <= self.cursor {
            return;
        }
        let active: Option<Vec<&FaultTrack>> = self.ids.iter().map(|id| faults.active_repetition(run, id)).collect();
        let Some(repetitions) = active else {
            self.cursor = height;
            return;
        };
        // Growth that `expect.halt` would tolerate may have been in flight. It counts once more blocks follow.
        if repetitions
            .iter()
            .any(|tracked| height <= in_flight_limit(chain.net(), tracked))
        {
            return;
        }
        // A block from before the start of any of the faults does not count.
        let bases = repetitions.iter().filter_map(|tracked| Some(tracked.commits()?.base));
        let base = bases.fold(self.cursor, u64::max);
        self.blocks = self.blocks.saturating_add(height.saturating_sub(base));
        self.cursor = height;
    }
}

/// The faults that a step injects or counts across, and how much of it fell inside them.
#[derive(Clone, Debug)]
pub(crate) struct Overlap {
    /// The IDs of the faults.
    ids: Vec<StepId>,
    /// The quorum height at the last update of `blocks`.
    cursor: u64,
    /// The number of blocks committed while any of the faults kept its targets down.
    blocks: u64,
}

impl Overlap {
    pub(crate) fn ids(&self) -> &[StepId] {
        &self.ids
    }

    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Adds the blocks since the last update, if any of the faults keeps its targets down.
    fn count_blocks(&mut self, run: &Run, chain: &Chain, faults: &Faults) {
        let height = chain.quorum_height();
        let mut repetitions = self.ids.iter().flat_map(|id| faults.repetitions(id));
        let is_down = repetitions.any(|tracked| match tracked.verified() {
            // These faults are verified only once their targets are replaced or back.
            None => tracked.is_declared(),
            Some(_) => tracked.auto_restarts() && tracked.is_active(run.now()),
        });
        if is_down {
            self.blocks = self.blocks.saturating_add(height.saturating_sub(self.cursor));
        }
        self.cursor = self.cursor.max(height);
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
            Action::Expect(expect) if expect.condition.traits().is_restored_by_revert => {
                (expect.window, expect.nodes.as_deref())
            }
            Action::Run(command) => (command.window, None),
            Action::Resource(check) => (check.window, None),
            // Most of such an outage falls inside the fault's own step, which waits for the replacement.
            Action::Fault(fault) if faults.repetitions(&fault.id).any(is_open_ended) => {
                self.begin_overlap(chain, step, vec![fault.id.clone()]);
                return;
            }
            _ => return,
        };
        if !matches!(window, Window::Within(_)) {
            return;
        }
        // Only the blocks of the whole chain are counted per repetition.
        let accumulates = named.is_none()
            && matches!(action, Action::Expect(expect) if matches!(expect.condition, Condition::Progress { .. }));
        let named = nodes.ids_of(named.unwrap_or_default());

        let mut overlapping = Vec::new();
        let mut ids = Vec::new();
        for tracked in faults.current_or_repeated() {
            let id = &tracked.fault().id;
            // Chaos faults and upgrade batches overlap a step by chance. A repetition counts for its first injection.
            let is_own_step = tracked.step().is_some() && tracked.repeat_of().is_none() && !tracked.impact().upgrades();
            if !is_own_step || during.as_ref() == Some(id) {
                continue;
            }
            let is_active = tracked.verified().is_some() && !faults.has_ended(run, id, accumulates);
            if is_open_ended(tracked) {
                if is_active || tracked.is_declared() {
                    overlapping.push(id.clone());
                }
            } else if is_active && !takes_out_any(faults, quorum, tracked, &named) {
                ids.push(id.clone());
            }
        }
        self.begin_overlap(chain, step, overlapping);

        // The fault of `during` counts even if it has ended already. Losing that race must not turn into a pass.
        ids.extend(during.clone());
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

    fn begin_overlap(&mut self, chain: &Chain, step: usize, ids: Vec<StepId>) {
        if !ids.is_empty() {
            let cursor = chain.quorum_height();
            self.overlaps.insert(step, Overlap { ids, cursor, blocks: 0 });
        }
    }

    /// Updates the number of blocks committed during the faults of each pending expectation.
    pub(super) fn count_blocks(&mut self, run: &Run, chain: &Chain, faults: &Faults, steps: &Steps) {
        for step in steps.running() {
            if let Some(overlap) = self.overlaps.get_mut(&step) {
                overlap.count_blocks(run, chain, faults);
            }
            if let Some(scope) = self.by_step.get_mut(&step) {
                scope.count_blocks(run, chain, faults);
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
    pub(crate) fn find_ended_fault(&self, run: &Run, faults: &Faults, step: usize) -> Option<&StepId> {
        let scope = self.get(step)?;
        scope.ids.iter().find(|id| faults.has_ended(run, id, scope.accumulates))
    }
}

/// Whether a fault has taken out one of the nodes that an expectation has `named`. The expectation then waits for that
/// node to return, so it need not be met during the fault.
fn takes_out_any(faults: &Faults, quorum: &Quorum, tracked: &FaultTrack, named: &[NodeId]) -> bool {
    !tracked.impact().only_degrades()
        && named
            .iter()
            .any(|node| tracked.targets().contains(node) && faults.is_taken_out(quorum, *node))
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
