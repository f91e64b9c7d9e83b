//! Expectations that start under a fault.
//!
//! Once a fault is reverted, even a chain that tolerates no fault grows again, catches up and reconnects. So an expectation that
//! starts while a fault is active has to be met before that fault ends.

use trialnet_model::quorum::Forecast;
use trialnet_model::record::Sample;
use trialnet_model::verdict::Class;
use trialnet_model::{Asked, Expect, Invariant, Lasts, Ms, What, Window, quorum};

use super::effects::slack;
use super::faults::Life;
use super::notes::Draft;
use super::{Answer, Judge, short};

/// The growth of the quorum's height Q while one fault was active.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commits {
    /// One poll interval after the fault was verified. A poll sent until then may return a block from before the fault.
    from: Ms,
    /// The highest height that any poll sent until `from` returned.
    base: u64,
    /// The last value of Q while the fault was active.
    last: u64,
    /// When Q last grew while the fault was active; before that, when the fault was verified.
    grew: Ms,
}

impl Commits {
    pub(super) fn new(base: u64, verified: Ms, poll_interval: Ms) -> Self {
        Self {
            from: verified + poll_interval,
            base,
            last: base,
            grew: verified,
        }
    }

    /// The number of blocks committed.
    pub(super) const fn blocks(&self) -> u64 {
        self.last.saturating_sub(self.base)
    }
}

/// The faults that an expectation started under, and the blocks committed while all of them were active.
#[derive(Clone, Debug)]
pub(super) struct FaultScope {
    /// Step IDs. The ID of a repeated fault stands for whichever repetition is active.
    faults: Vec<String>,
    /// Heights up to this one are already counted or discarded.
    cursor: u64,
    /// Blocks that show progress under the faults.
    pub(super) blocks: u64,
}

impl Life {
    /// When the fault stopped being certainly active: its revert began, or Kubernetes restarted one of its targets.
    fn active_until(&self) -> Option<Ms> {
        self.certain_until().into_iter().chain(self.restarted).min()
    }

    fn is_active(&self, now: Ms) -> bool {
        self.verified.is_some() && self.active_until().is_none_or(|until| now < until)
    }
}

impl Judge {
    /// Returns the scope of an expectation that starts now, or `None` if no fault limits it.
    pub(super) fn fault_scope(&self, expect: &Expect) -> Option<FaultScope> {
        // The other conditions do not become true merely because a fault ends.
        let restored_by_revert = matches!(
            expect.what,
            What::Progress { .. } | What::Height(_) | What::Tx { .. } | What::Lag(_) | What::Peers(_)
        );
        if !restored_by_revert || !matches!(expect.window, Window::Within(_)) {
            return None;
        }
        // An expectation that names a node which the fault has taken out is waiting for that node to return.
        let named: Vec<usize> = match expect.asks() {
            Asked::Nodes(names) => names.iter().filter_map(|name| self.index(name)).collect(),
            Asked::Network | Asked::Free => Vec::new(),
        };
        let awaits_target = |life: &Life| {
            !life.fault.kind.only_slows() && named.iter().any(|i| life.targets.contains(i) && self.taken_away(*i))
        };
        // Chaos faults and upgrade batches overlap a step by chance, and a restart is over when its step ends.
        let from_steps = self.faults.iter().filter(|life| {
            life.step.is_some() && life.again.is_none() && life.fault.lasts != Lasts::Itself && !life.is_moving()
        });
        let faults: Vec<String> = from_steps
            .filter(|life| life.verified.is_some() && !awaits_target(life))
            // Kubernetes may restart a target before the step starts. Losing that race must not turn into a pass.
            .filter(|life| life.comes_back && life.declared() || !self.has_ended(&life.fault.id, &expect.what))
            .map(|life| life.fault.id.clone())
            .collect();
        (!faults.is_empty()).then_some(FaultScope {
            faults,
            cursor: self.heights.q,
            blocks: 0,
        })
    }

    /// Returns the repetition of a fault that is active now.
    fn active_repetition(&self, id: &str) -> Option<&Life> {
        self.faults
            .iter()
            .find(|life| life.is_of(id) && life.is_active(self.now))
    }

    /// Whether it is too late to meet `condition` under a fault.
    ///
    /// Progress adds up over repetitions, because each block is attributed when it is seen. Any other condition could
    /// become true between two repetitions and still hold in the next one, so it gets only one repetition.
    fn has_ended(&self, id: &str, condition: &What) -> bool {
        let repeats = || self.faults.iter().any(|life| life.is_of(id) && life.comes_again());
        self.active_repetition(id).is_none() && !(matches!(condition, What::Progress { .. }) && repeats())
    }

    /// Whether all faults that the step started under are active; true for a step without any.
    pub(super) fn is_in_scope(&self, step: usize) -> bool {
        let mut faults = self.steps[step].scope.iter().flat_map(|scope| &scope.faults);
        faults.all(|id| self.active_repetition(id).is_some())
    }

    /// Attributes the blocks that a sample shows to the active faults, and to the expectations that started under them.
    pub(super) fn count_blocks_under_faults(&mut self, sample: &Sample) {
        let (now, q) = (self.now, self.heights.q);
        for life in &mut self.faults {
            let is_active = life.is_active(now);
            let Some(commits) = life.commits.as_mut().filter(|_| is_active) else {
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
            let active: Option<Vec<&Life>> = scope.faults.iter().map(|id| self.active_repetition(id)).collect();
            let new_blocks = match active {
                None => 0,
                // Growth that `expect.halt` would tolerate may have been in flight. It counts once more blocks follow.
                Some(lives) if lives.iter().any(|life| q <= self.in_flight_limit(life)) => continue,
                Some(lives) => {
                    let bases = lives.iter().filter_map(|life| life.commits).map(|commits| commits.base);
                    q.saturating_sub(bases.fold(scope.cursor, u64::max))
                }
            };
            if let Some(scope) = &mut self.steps[step].scope {
                scope.blocks = scope.blocks.saturating_add(new_blocks);
                scope.cursor = q;
            }
        }
    }

    /// The highest height that a chain may reach although this fault has halted it.
    fn in_flight_limit(&self, life: &Life) -> u64 {
        let base = life.cut.as_ref().map_or(0, |cut| cut.base);
        base.saturating_add(slack(&self.net))
    }

    /// Decides an unmet expectation if one of the faults that it started under has ended. Returns whether it did.
    pub(super) fn decide_if_fault_ended(&mut self, step: usize, expect: &Expect) -> bool {
        let mut faults = self.steps[step].scope.iter().flat_map(|scope| &scope.faults);
        let Some(id) = faults.find(|id| self.has_ended(id, &expect.what)).cloned() else {
            return false;
        };
        // The infrastructure error that ended the fault also ends the run, and is the cause to report.
        if self
            .notes
            .list
            .iter()
            .any(|note| note.draft.class == Class::Infrastructure)
        {
            return false;
        }
        let when = format!("while \"{id}\" is active");
        let needs_blocks = matches!(expect.what, What::Progress { .. } | What::Height(_) | What::Tx { .. });
        if needs_blocks && self.stalled_under(&id) {
            self.fail(step, expect, None, &when);
            return true;
        }
        let seen = format!("\"{id}\" ended first; {}", self.describe(expect, step));
        self.find(Draft {
            expected: format!(
                "{} {when}; hold the fault until a `heal` step, or wait for its `expect.recovery` first",
                super::expect::what_words(&expect.what)
            ),
            seen: seen.clone(),
            step: Some(step),
            ..Draft::new("evidence/fault-ended", Class::Inconclusive, self.now)
        });
        self.decide(step, Answer::Inconclusive(seen));
        true
    }

    /// Whether the chain had to grow under a fault, and was observed not to for longer than `max_stall`.
    fn stalled_under(&self, id: &str) -> bool {
        let limit = self.stall_limit();
        let stalled = |life: &Life| {
            let from = life.commits?.grew.max(self.view.goes_on?);
            let until = self.seen_still()?.min(life.active_until().unwrap_or(self.now));
            Some(until.since(from) > limit && self.starved(from, limit).is_none())
        };
        let mut repetitions = self.faults.iter().filter(|life| life.is_of(id));
        !self.off(Invariant::MaxStall) && repetitions.any(|life| stalled(life) == Some(true))
    }

    /// Whether a progress expectation lacks only blocks that were committed but cannot be attributed to its faults.
    pub(super) fn has_unattributed_progress(&self, step: usize, blocks: u64) -> bool {
        let track = &self.steps[step];
        let stalled = |scope: &FaultScope| scope.faults.iter().any(|id| self.stalled_under(id));
        track.scope.as_ref().is_some_and(|scope| !stalled(scope)) && self.heights.q >= track.q.saturating_add(blocks)
    }

    /// Describes the progress under a step's faults, for example `5 blocks were committed during "victim"`.
    pub(super) fn describe_scoped_progress(&self, scope: &FaultScope) -> String {
        let names = super::list(scope.faults.iter().map(|id| format!("\"{id}\"")));
        match scope.blocks {
            0 => {}
            1 => return format!("1 block was committed during {names}"),
            blocks => return format!("{blocks} blocks were committed during {names}"),
        }
        // Of each fault, the last repetition that was injected.
        let latest = |id: &String| (self.faults.iter()).rposition(|life| life.is_of(id) && life.verified.is_some());
        let set: Vec<usize> = scope.faults.iter().filter_map(latest).collect();
        let lives = || set.iter().map(|at| &self.faults[*at]);
        let from = lives().filter_map(|life| life.verified).max().unwrap_or(self.now);
        let until = lives().filter_map(Life::active_until).fold(self.now, Ms::min);
        let mut text = format!("no block was committed during {names} ({})", short(until.since(from)));
        if lives().all(|life| life.commits.is_some_and(|commits| commits.blocks() > 0)) {
            text += ", apart from blocks before this step or in flight";
        }
        let reckoned = quorum::reckon(&self.net, &self.effects(&set, &self.absent()));
        if reckoned.forecast == Forecast::MustGoOn {
            text = format!("{text}, although a quorum was online: {}", reckoned.why);
        }
        text
    }
}
