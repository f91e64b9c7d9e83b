//! Expectations that start while a fault is active.
//!
//! Such an expectation must be met before the fault ends. Otherwise a chain that does not tolerate the fault could pass
//! by recovering after the revert.

use std::collections::BTreeMap;

use trialnet_model::quorum::NetworkModel;
use trialnet_model::{Action, Condition, FaultDuration, Window};

use crate::effects::in_flight_blocks;
use crate::view::chain::Chain;
use crate::view::faults::Faults;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::Nodes;
use crate::view::quorum::Quorum;
use crate::view::run::Run;
use crate::view::steps::Steps;

/// The faults that an expectation started under, and the blocks committed while all of them were active.
#[derive(Clone, Debug)]
pub(crate) struct FaultScope {
    /// The IDs of the faults that must stay active. For a repeated fault, any active repetition counts.
    pub(crate) ids: Vec<String>,
    /// Whether the expectation counts blocks, which add up over the repetitions of a fault.
    accumulates: bool,
    /// The quorum height at the last update of `blocks`, so that no block is counted twice.
    cursor: u64,
    /// The number of blocks committed while all of the faults were active.
    pub(crate) blocks: u64,
}

/// The scope of each expectation that began during a fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultScopes {
    by_step: BTreeMap<usize, FaultScope>,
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
        let action = &run.plan.steps[step].action;
        let (window, named) = match action {
            Action::Expect(expect) if is_restored_by_revert(&expect.condition) => {
                (expect.window, expect.nodes.as_deref())
            }
            Action::Run(command) => (command.window, None),
            Action::Resource(check) => (check.window, None),
            _ => return,
        };
        if !matches!(window, Window::Within(_)) {
            return;
        }
        // Only the blocks of the whole chain are counted per repetition.
        let accumulates = named.is_none()
            && matches!(action, Action::Expect(expect) if matches!(expect.condition, Condition::Progress { .. }));
        // An expectation that names a node which the fault has taken out is waiting for that node to return.
        let named = nodes.indices_of(named.unwrap_or_default());
        let awaits_target = |tracked: &FaultTrack| {
            let is_taken_out = |i: &usize| tracked.targets.contains(i) && faults.is_taken_out(quorum, *i);
            !tracked.impact.only_degrades() && named.iter().any(is_taken_out)
        };
        // Chaos faults and upgrade batches overlap a step by chance, and a restart is over when its step ends.
        let from_steps = faults.iter().filter(|tracked| {
            tracked.step.is_some()
                && tracked.repeat_of.is_none()
                && tracked.fault.duration != FaultDuration::Immediate
                && !tracked.is_upgrading()
        });
        let ids: Vec<String> = from_steps
            .filter(|tracked| tracked.verified.is_some() && !awaits_target(tracked))
            // Kubernetes may restart a target before the step starts. Losing that race must not turn into a pass.
            .filter(|tracked| {
                tracked.auto_restarts && tracked.is_declared() || !faults.has_ended(run, &tracked.fault.id, accumulates)
            })
            .map(|tracked| tracked.fault.id.clone())
            .collect();
        if ids.is_empty() {
            return;
        }
        let scope = FaultScope {
            ids,
            accumulates,
            cursor: chain.heights.quorum,
            blocks: 0,
        };
        self.by_step.insert(step, scope);
    }

    /// Updates the number of blocks committed during the faults of each pending expectation.
    pub(super) fn count_blocks(&mut self, run: &Run, chain: &Chain, faults: &Faults, steps: &Steps) {
        let q = chain.heights.quorum;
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
                        .any(|tracked| q <= in_flight_limit(&chain.net, tracked)) =>
                {
                    continue;
                }
                Some(repetitions) => {
                    let bases = repetitions.iter().filter_map(|tracked| Some(tracked.commits?.base));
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

/// Returns the highest height that the chain may reach if this fault halts it, allowing for blocks already in
/// progress.
fn in_flight_limit(net: &NetworkModel, tracked: &FaultTrack) -> u64 {
    let base = tracked.cut.as_ref().map_or(0, |cut| cut.base);
    base.saturating_add(in_flight_blocks(net))
}

/// Whether a condition can become true merely because a fault ends.
const fn is_restored_by_revert(condition: &Condition) -> bool {
    matches!(
        condition,
        Condition::Height(_)
            | Condition::Progress { .. }
            | Condition::Finality(_)
            | Condition::Lag(_)
            | Condition::Peers(_)
            | Condition::Tx { .. }
            | Condition::Value(..)
    )
}
