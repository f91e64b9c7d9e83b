//! Expectations that start while a fault is active.
//!
//! Such an expectation must be met before the fault ends. Otherwise a chain that does not tolerate the fault could pass
//! by recovering after the revert.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::Sample;
use trialnet_model::verdict::Class;
use trialnet_model::{Condition, Expect, ExpectScope, FaultDuration, Invariant, Ms, Window, quorum};

use crate::effects::in_flight_blocks;
use crate::expect::conditions::describe_condition;
use crate::expect::metrics::Comparison;
use crate::faults::FaultTrack;
use crate::findings::DraftFinding;
use crate::{Judge, format_duration, join_list};

/// The growth of the quorum height while one fault was active.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commits {
    /// When counting starts: one poll interval after the fault was verified. Blocks seen earlier may predate the fault.
    from: Ms,
    /// The height from which blocks are counted: the highest height that any node reported before counting started.
    base: u64,
    /// The highest quorum height that was observed while the fault was active.
    last: u64,
    /// When the quorum height last grew while the fault was active. Initially the time when the fault was verified.
    grew: Ms,
}

impl Commits {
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

impl Judge {
    /// For an expectation that starts now, returns the faults that must stay active until it is met; `None` if there
    /// are no such faults.
    pub(crate) fn fault_scope(&self, expect: &Expect) -> Option<FaultScope> {
        // The other conditions do not become true merely because a fault ends.
        let restored_by_revert = match Comparison::of(&expect.condition) {
            Some(comparison) => comparison.metric.restored_by_revert,
            None => matches!(
                expect.condition,
                Condition::Progress { .. } | Condition::Finality(_) | Condition::Tx { .. } | Condition::Value(..)
            ),
        };
        if !restored_by_revert || !matches!(expect.window, Window::Within(_)) {
            return None;
        }
        // An expectation that names a node which the fault has taken out is waiting for that node to return.
        let named: Vec<usize> = match expect.scope() {
            ExpectScope::Nodes(names) => self.node_indices(names),
            ExpectScope::Network | ExpectScope::Unaffected => Vec::new(),
        };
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
                tracked.auto_restarts && tracked.is_declared() || !self.has_ended(&tracked.fault.id, &expect.condition)
            })
            .map(|tracked| tracked.fault.id.clone())
            .collect();
        (!faults.is_empty()).then_some(FaultScope {
            faults,
            cursor: self.heights.quorum,
            blocks: 0,
        })
    }

    /// Returns the currently active injection of the fault `id`, which may be a repetition; `None` if none is active.
    fn active_repetition(&self, id: &str) -> Option<&FaultTrack> {
        self.repetitions(id).find(|tracked| tracked.is_active(self.now))
    }

    /// Whether the fault `id` has ended, so that `condition` can no longer be met while the fault is active. For an
    /// `expect.progress`, a repeated fault has not ended while further repetitions are scheduled.
    fn has_ended(&self, id: &str, condition: &Condition) -> bool {
        let repeats = || self.repetitions(id).any(FaultTrack::is_pending_repeat);
        self.active_repetition(id).is_none() && !(matches!(condition, Condition::Progress { .. }) && repeats())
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
        for at in 0..self.open.len() {
            let step = self.open[at];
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

    /// Decides an expectation that had to be met during a fault, if that fault has ended. The expectation fails if the
    /// chain stalled, and is inconclusive otherwise. Returns whether the expectation was decided.
    pub(crate) fn decide_if_fault_ended(&mut self, step: usize, expect: &Expect) -> bool {
        let mut faults = self.steps[step].scope.iter().flat_map(|scope| &scope.faults);
        let Some(id) = faults.find(|id| self.has_ended(id, &expect.condition)).cloned() else {
            return false;
        };
        // The infrastructure error that ended the fault also ends the run, and is the cause to report.
        if self.findings.drafts().any(|draft| draft.class == Class::Infrastructure) {
            return false;
        }
        let when = format!("while \"{id}\" is active");
        let needs_blocks = matches!(
            expect.condition,
            Condition::Progress { .. } | Condition::Height(_) | Condition::Tx { .. }
        );
        if needs_blocks && self.stalled_under(&id) {
            self.mark_failed(step, expect, None, &when);
            return true;
        }
        let observed = format!(
            "\"{id}\" ended before the expectation was met; {}",
            self.describe(expect, step)
        );
        let help = "keep the fault active until a `heal` step, or wait for its `expect.recovery` first";
        let expected = format!("{} {when}; {help}", describe_condition(expect));
        let draft = DraftFinding::new("evidence/fault-ended", self.now, expected, observed);
        self.mark_inconclusive(step, draft);
        true
    }

    /// Whether the chain stalled for longer than `max_stall` during the fault `id`, although it had a quorum.
    fn stalled_under(&self, id: &str) -> bool {
        let limit = self.stall_limit();
        let stalled = |tracked: &FaultTrack| {
            let from = tracked.commits?.grew.max(self.liveness_view.live_since?);
            let active_until = tracked.active_until().unwrap_or(self.now);
            let until = self.stall_confirmed_until()?.min(active_until);
            Some(until.since(from) > limit && self.describe_starvation(from, limit).is_none())
        };
        let mut repetitions = self.repetitions(id);
        !self.is_disabled(Invariant::MaxStall) && repetitions.any(|tracked| stalled(tracked) == Some(true))
    }

    /// Whether the chain has grown by `blocks` since the step began, but not provably while the step's faults were
    /// active.
    pub(crate) fn has_unattributed_progress(&self, step: usize, blocks: u64) -> bool {
        let track = &self.steps[step];
        let stalled = |scope: &FaultScope| scope.faults.iter().any(|id| self.stalled_under(id));
        track.scope.as_ref().is_some_and(|scope| !stalled(scope))
            && self.heights.quorum >= track.start_height.saturating_add(blocks)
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
