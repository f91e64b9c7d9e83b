//! Expectations that start while a fault is active.
//!
//! Such an expectation must be met before the fault ends. Otherwise a chain that does not tolerate the fault could pass
//! by recovering after the revert.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::Sample;
use trialnet_model::{Action, Condition, FaultDuration, Invariant, Ms, Window, quorum};

use crate::effects::in_flight_blocks;
use crate::view::View;
use crate::view::faults::FaultTrack;
use crate::{format_duration, join_list};

/// The growth of the quorum height while one fault was active.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultBlocks {
    /// When counting starts: one poll interval after the fault was verified. Blocks seen earlier may predate the fault.
    from: Ms,
    /// The height from which blocks are counted: the highest height that any node reported before counting started.
    base: u64,
    /// The highest quorum height that was observed while the fault was active.
    last: u64,
    /// When the quorum height last grew while the fault was active. Initially the time when the fault was verified.
    grew: Ms,
}

impl FaultBlocks {
    pub(crate) fn new(base: u64, verified: Ms, poll_interval: Ms) -> Self {
        Self {
            from: verified + poll_interval,
            base,
            last: base,
            grew: verified,
        }
    }

    /// Returns the number of blocks committed while the fault was active.
    pub(crate) const fn blocks(&self) -> u64 {
        self.last.saturating_sub(self.base)
    }
}

/// The faults that an expectation started under, and the blocks committed while all of them were active.
#[derive(Clone, Debug)]
pub(crate) struct FaultScope {
    /// The IDs of the faults that must stay active. For a repeated fault, any active repetition counts.
    faults: Vec<String>,
    /// Whether the expectation counts blocks, which add up over the repetitions of a fault.
    accumulates: bool,
    /// The quorum height at the last update of `blocks`, so that no block is counted twice.
    cursor: u64,
    /// The number of blocks committed while all of the faults were active.
    pub(crate) blocks: u64,
}

impl FaultTrack {
    /// Returns the earliest time at which the fault may have ended, also counting a target's restart by Kubernetes.
    fn active_until(&self) -> Option<Ms> {
        self.certain_until().into_iter().chain(self.restarted).min()
    }

    fn is_active(&self, now: Ms) -> bool {
        self.verified.is_some() && self.active_until().is_none_or(|until| now < until)
    }
}

impl View {
    /// For an expectation that starts now, returns the faults that must stay active until it is met; `None` if there
    /// are no such faults.
    pub(crate) fn fault_scope(&self, action: &Action) -> Option<FaultScope> {
        let (window, named) = match action {
            Action::Expect(expect) if is_restored_by_revert(&expect.condition) => {
                (expect.window, expect.nodes.as_deref())
            }
            Action::Run(run) => (run.window, None),
            Action::Resource(check) => (check.window, None),
            _ => return None,
        };
        if !matches!(window, Window::Within(_)) {
            return None;
        }
        // Only the blocks of the whole chain are counted per repetition.
        let accumulates = named.is_none()
            && matches!(action, Action::Expect(expect) if matches!(expect.condition, Condition::Progress { .. }));
        // An expectation that names a node which the fault has taken out is waiting for that node to return.
        let named = self.node_indices(named.unwrap_or_default());
        let awaits_target = |tracked: &FaultTrack| {
            let is_taken_out = |i: &usize| tracked.targets.contains(i) && self.is_taken_out(*i);
            !tracked.impact.only_degrades() && named.iter().any(is_taken_out)
        };
        // Chaos faults and upgrade batches overlap a step by chance, and a restart is over when its step ends.
        let from_steps = self.faults.iter().filter(|tracked| {
            tracked.step.is_some()
                && tracked.repeat_of.is_none()
                && tracked.fault.duration != FaultDuration::Immediate
                && !tracked.is_upgrading()
        });
        let faults: Vec<String> = from_steps
            .filter(|tracked| tracked.verified.is_some() && !awaits_target(tracked))
            // Kubernetes may restart a target before the step starts. Losing that race must not turn into a pass.
            .filter(|tracked| {
                tracked.auto_restarts && tracked.is_declared() || !self.has_ended(&tracked.fault.id, accumulates)
            })
            .map(|tracked| tracked.fault.id.clone())
            .collect();
        (!faults.is_empty()).then_some(FaultScope {
            faults,
            accumulates,
            cursor: self.heights.quorum,
            blocks: 0,
        })
    }

    /// Returns the currently active injection of the fault `id`, which may be a repetition; `None` if none is active.
    fn active_repetition(&self, id: &str) -> Option<&FaultTrack> {
        self.repetitions(id).find(|tracked| tracked.is_active(self.now))
    }

    /// Whether the fault `id` has ended. For an expectation that `accumulates`, a repeated fault has not ended while
    /// further repetitions are scheduled.
    fn has_ended(&self, id: &str, accumulates: bool) -> bool {
        let repeats = || self.repetitions(id).any(FaultTrack::is_pending_repeat);
        self.active_repetition(id).is_none() && !(accumulates && repeats())
    }

    /// Whether every fault that was active when the `expect` step started is still active. `true` if none was.
    pub(crate) fn is_in_scope(&self, step: usize) -> bool {
        let mut faults = self.steps[step].scope.iter().flat_map(|scope| &scope.faults);
        faults.all(|id| self.active_repetition(id).is_some())
    }

    /// Updates the number of blocks committed during each active fault, and during the faults of each pending
    /// expectation.
    pub(crate) fn count_blocks_under_faults(&mut self, sample: &Sample) {
        let (now, q) = (self.now, self.heights.quorum);
        for tracked in &mut self.faults {
            let is_active = tracked.is_active(now);
            let Some(commits) = tracked.commits.as_mut().filter(|_| is_active) else {
                continue;
            };
            if sample.sent <= commits.from {
                commits.base = commits.base.max(sample.height);
            }
            if q > commits.last {
                commits.last = q;
                commits.grew = now;
            }
        }
        for step in 0..self.steps.len() {
            if !self.steps[step].is_running() {
                continue;
            }
            let Some(scope) = self.steps[step].scope.as_ref().filter(|scope| q > scope.cursor) else {
                continue;
            };
            let active: Option<Vec<&FaultTrack>> = scope.faults.iter().map(|id| self.active_repetition(id)).collect();
            let new_blocks = match active {
                None => 0,
                // Growth that `expect.halt` would tolerate may have been in flight. It counts once more blocks follow.
                Some(repetitions) if repetitions.iter().any(|tracked| q <= self.in_flight_limit(tracked)) => continue,
                Some(repetitions) => {
                    let bases = repetitions.iter().filter_map(|tracked| Some(tracked.commits?.base));
                    q.saturating_sub(bases.fold(scope.cursor, u64::max))
                }
            };
            if let Some(scope) = &mut self.steps[step].scope {
                scope.blocks = scope.blocks.saturating_add(new_blocks);
                scope.cursor = q;
            }
        }
    }

    /// Returns the highest height that the chain may reach if this fault halts it, allowing for blocks already in
    /// progress.
    fn in_flight_limit(&self, tracked: &FaultTrack) -> u64 {
        let base = tracked.cut.as_ref().map_or(0, |cut| cut.base);
        base.saturating_add(in_flight_blocks(&self.net))
    }

    /// Returns the ID of a fault that has ended, although the expectation of `step` had to be met during it.
    pub(crate) fn find_ended_fault(&self, step: usize) -> Option<&str> {
        let scope = self.steps[step].scope.as_ref()?;
        let ended = scope.faults.iter().find(|id| self.has_ended(id, scope.accumulates));
        ended.map(String::as_str)
    }

    /// Returns when the chain began to stall for longer than `max_stall` during a fault of the expectation of `step`,
    /// although it had a quorum.
    pub(crate) fn find_stall_in_scope(&self, step: usize) -> Option<Ms> {
        let stall_start = |tracked: &FaultTrack| {
            let from = tracked.commits?.grew.max(self.liveness_view.live_since?);
            let active_until = tracked.active_until().unwrap_or(self.now);
            let until = self.stall_confirmed_until()?.min(active_until);
            (until.since(from) > self.stall_limit()).then_some(from)
        };
        let scope = self.steps[step]
            .scope
            .as_ref()
            .filter(|_| !self.is_disabled(Invariant::MaxStall))?;
        scope
            .faults
            .iter()
            .flat_map(|id| self.repetitions(id))
            .find_map(stall_start)
    }

    /// Describes the progress under a step's faults, for example `5 blocks were committed during "victim"`.
    pub(crate) fn describe_scoped_progress(&self, scope: &FaultScope) -> String {
        let names = join_list(scope.faults.iter().map(|id| format!("\"{id}\"")));
        match scope.blocks {
            0 => {}
            1 => return format!("1 block was committed during {names}"),
            blocks => return format!("{blocks} blocks were committed during {names}"),
        }
        // Of each fault, the last repetition that was injected.
        let latest = |id: &String| {
            (self.faults.iter()).rposition(|tracked| tracked.matches_id(id) && tracked.verified.is_some())
        };
        let set: Vec<usize> = scope.faults.iter().filter_map(latest).collect();
        let repetitions = || set.iter().map(|at| &self.faults[*at]);
        let from = repetitions().filter_map(|tracked| tracked.verified).max();
        let until = repetitions()
            .filter_map(FaultTrack::active_until)
            .fold(self.now, Ms::min);
        let duration = format_duration(until.since(from.unwrap_or(self.now)));
        let mut text = format!("no block was committed during {names} ({duration})");
        if repetitions().all(|tracked| tracked.commits.is_some_and(|commits| commits.blocks() > 0)) {
            text += ", except blocks that preceded this step or were already in progress";
        }
        let analysis = quorum::evaluate(&self.net, &self.effects(&set, &self.absent()));
        if analysis.liveness == ExpectedLiveness::MustProgress {
            text = format!("{text}, although a quorum was online: {}", analysis.explanation);
        }
        text
    }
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
