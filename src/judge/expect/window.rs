//! The one set of rules for time windows, fault scope and freshness.
//!
//! | window | met | failed |
//! |---|---|---|
//! | none | all subjects hold once all are observed | one does not |
//! | `within` | all hold before the deadline, and before a fault ends | one does not at the deadline |
//! | `for` | all hold, and are observed without a gap up to the end | one does not at any time |
//! | `never` | none holds, and all are observed without a gap past the last step | one holds at any time |
//!
//! Anything else leaves the expectation unchecked. An observation from before the step, or a stale one, counts as none.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::{Dependency, FindingCode};
use trialnet_model::record::{Record, Sample};
use trialnet_model::verdict::Class;
use trialnet_model::{Invariant, Ms, StepId, Window};

use crate::condition_state::ConditionState;
use crate::draft::{DraftFinding, Symptom};
use crate::expect::rule::{Decision, Rule};
use crate::findings::Findings;
use crate::ledger::Subject;
use crate::view::View;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::polls::MAX_GAP;

/// How long an expectation without a time window waits for a complete observation.
const NOW_TIMEOUT: Ms = Ms(5000);

/// The subject that stands for the network as a whole.
const NETWORK: Subject = None;

/// The test of one reading.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    /// When the reading was requested.
    pub(crate) sent: Ms,
    pub(crate) received: Ms,
    pub(crate) truth: ConditionState,
}

impl Observation {
    pub(super) fn of_sample(sample: &Sample, holds: bool) -> Self {
        Self {
            sent: sample.sent,
            received: sample.sent + sample.took,
            truth: holds.into(),
        }
    }
}

/// Why a subject has no fresh observation.
pub(crate) enum Missing {
    /// The node is down, or the command has not ended. Either misses a deadline.
    OwnFailure,
    /// Trialnet could not take the reading. Holds the decision, which names the cause.
    Explained(Decision),
    Unexplained,
}

/// The readings of one expectation.
pub(crate) trait Source: std::fmt::Debug + Clone + Send + Sync {
    /// Stores the readings in a record that the view does not hold.
    fn observe(&mut self, view: &View, record: &Record);

    /// Returns the nodes on which the condition is tested now.
    fn subjects(&self, view: &View) -> Vec<Subject>;

    /// Tests the latest reading of `subject`; `None` if there is none from this step, or the last request has failed.
    fn read(&self, view: &View, subject: Subject) -> Option<Observation>;

    /// Says why `subject` has no reading.
    fn explain_missing(&self, view: &View, subject: Subject) -> Missing;

    /// Returns the finding code of a failure, and a description of the condition.
    fn define(&self) -> (FindingCode, String);

    /// Describes the latest readings.
    fn describe(&self, view: &View) -> String;

    /// Returns how long one reading may take.
    fn timeout(&self) -> Ms {
        MAX_GAP
    }

    /// Whether the source is a history, like a log, so that one complete reading covers all the time before it.
    fn is_history(&self) -> bool {
        false
    }

    /// Whether a fault accounts for missing readings of `subject` now.
    fn may_pause(&self, _view: &View, _subject: Subject) -> bool {
        false
    }

    /// Decides a `for` window that was observed without a gap or a violation. `when` is the window as text. A source
    /// may test a statistic of the whole period here.
    fn conclude(&mut self, _view: &View, _when: String) -> Decision {
        Decision::Met
    }

    /// Returns the failure to report if `subject` has violated the condition. A source may know better than the window
    /// who is to blame, or that its last reading proves nothing.
    fn fail(&self, _view: &View, subject: Subject, when: String, symptom: Symptom) -> Decision {
        Decision::Failed {
            node: subject,
            when,
            symptom,
        }
    }
}

/// The current truth of the condition for each subject; `None` without a fresh observation.
type Observations = Vec<(Subject, Option<Observation>)>;

#[derive(Clone, Debug)]
pub(super) struct Evaluator<S> {
    source: S,
    step: usize,
    began: Ms,
    window: Window,
    /// For `for` and `never`: the time up to which each subject has been observed, or did not have to be.
    covered: BTreeMap<Subject, Ms>,
    /// The subjects that have had a testable value.
    tested: BTreeSet<Subject>,
    /// The result for the first gap in the observations. A later violation takes precedence.
    gap: Option<Decision>,
}

impl<S: Source> Rule for Evaluator<S> {
    fn evaluate(&mut self, view: &View, record: &Record, findings: &Findings) -> Option<Decision> {
        self.source.observe(view, record);
        let all = self.read_all(view);
        match self.window {
            Window::Now => self.evaluate_now(view, &all),
            Window::Within(timeout) => self.evaluate_within(view, &all, timeout, findings),
            Window::For(time) => self.evaluate_for(view, &all, time),
            Window::Never => self.evaluate_never(view, &all),
        }
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let timeout = self.source.timeout();
        match self.window {
            Window::Now => vec![self.began + timeout.max(NOW_TIMEOUT)],
            Window::Within(time) => vec![self.began + time],
            Window::For(time) => vec![self.began + time, self.began + time + timeout],
            Window::Never => Vec::from_iter(view.run.settling().map(|end| end + timeout)),
        }
    }

    fn define(&self) -> (FindingCode, String) {
        self.source.define()
    }

    fn describe(&self, view: &View) -> String {
        self.source.describe(view)
    }

    fn subjects(&self, view: &View) -> Vec<Subject> {
        self.source.subjects(view)
    }

    fn awaits_final_reading(&self, view: &View) -> bool {
        // A log is read to its end during the teardown.
        if self.source.is_history() {
            return false;
        }
        view.run
            .settling()
            .is_some_and(|end| self.awaits_reading(view, &self.read_all(view), end))
    }
}

impl<S: Source> Evaluator<S> {
    pub(super) fn new(source: S, step: usize, began: Ms, window: Window) -> Self {
        Self {
            source,
            step,
            began,
            window,
            covered: BTreeMap::new(),
            tested: BTreeSet::new(),
            gap: None,
        }
    }

    fn read_all(&self, view: &View) -> Observations {
        let mut all = Vec::new();
        for subject in self.source.subjects(view) {
            let latest = self.source.read(view, subject);
            let fresh = latest.filter(|latest| view.run.now().since(latest.received) <= self.source.timeout());
            all.push((subject, fresh));
        }
        all
    }

    fn evaluate_now(&self, view: &View, all: &Observations) -> Option<Decision> {
        // With no subject to check, the network as a whole lacks its observation.
        let missing = if all.is_empty() {
            Some(NETWORK)
        } else {
            find_subject(all, None)
        };
        let timeout = self.source.timeout().max(NOW_TIMEOUT);
        if missing.is_some() && view.run.now() <= self.began + timeout {
            return None;
        }
        Some(match (find_violator(all), missing) {
            (Some(subject), _) => self.source.fail(view, subject, "now".to_owned(), Symptom::WrongValue),
            (None, Some(subject)) => self.unobserved(view, subject, &format!("within {timeout}")),
            (None, None) => Decision::Met,
        })
    }

    fn evaluate_within(&self, view: &View, all: &Observations, timeout: Ms, findings: &Findings) -> Option<Decision> {
        let deadline = self.began + timeout;
        let late = find_late(all, deadline);
        if !all.is_empty() && late.is_none() && view.scopes.is_in_scope(&view.run, &view.faults, self.step) {
            return Some(Decision::Met);
        }
        if let Some(subject) = find_subject(all, Some(ConditionState::Impossible)) {
            return Some(
                self.source
                    .fail(view, subject, format!("within {timeout}"), Symptom::WrongValue),
            );
        }
        // An infrastructure error ends the faults, and is then the cause to report.
        if let Some(id) = view.scopes.find_ended_fault(&view.run, &view.faults, self.step)
            && findings.drafts().all(|draft| draft.class != Class::Infrastructure)
        {
            return Some(self.decide_after_fault(view, id));
        }
        // A line that was written in time may be read after the deadline.
        let is_being_read = self.source.is_history() && !view.logs.reads().contains_key(&Some(self.step));
        if view.run.now() <= deadline || is_being_read {
            return None;
        }
        Some(self.decide_after_deadline(view, all, timeout))
    }

    /// Decides a `within` window whose `timeout` has expired.
    fn decide_after_deadline(&self, view: &View, all: &Observations, timeout: Ms) -> Decision {
        let when = format!("within {timeout}");
        let symptom = Symptom::MissedDeadline {
            since: self.began,
            timeout,
        };
        for (subject, observation) in all {
            let has_failed = match observation {
                Some(observation) => observation.truth != ConditionState::Holds,
                None => matches!(self.source.explain_missing(view, *subject), Missing::OwnFailure),
            };
            if has_failed {
                return self.source.fail(view, *subject, when, symptom);
            }
        }
        let is_complete = find_subject(all, None).is_none();
        match find_late(all, self.began + timeout) {
            // The condition holds everywhere, but on this subject only after the deadline.
            Some(subject) if is_complete => self.source.fail(view, subject, when, symptom),
            Some(subject) => self.unobserved(view, subject, "before the deadline"),
            None if all.is_empty() => self.unobserved(view, NETWORK, "before the deadline"),
            None => met_after_fault(&when),
        }
    }

    fn evaluate_for(&mut self, view: &View, all: &Observations, time: Ms) -> Option<Decision> {
        if let Some(subject) = find_violator(all) {
            return Some(
                self.source
                    .fail(view, subject, format!("for {time}"), Symptom::WrongValue),
            );
        }
        self.track_gaps(view, all);
        let end = self.began + time;
        if view.run.now() < end || self.awaits_reading(view, all, end) {
            return None;
        }
        Some(match self.decide_by_coverage(view, all, end) {
            Decision::Met => self.source.conclude(view, format!("for {time}")),
            unobserved => unobserved,
        })
    }

    fn evaluate_never(&mut self, view: &View, all: &Observations) -> Option<Decision> {
        if let Some(subject) = find_subject(all, Some(ConditionState::Holds)) {
            return Some(
                self.source
                    .fail(view, subject, "never occurs".to_owned(), Symptom::WrongValue),
            );
        }
        self.track_gaps(view, all);
        // A log is complete only once its node has shut down.
        let is_over = if self.source.is_history() {
            view.run.ended().is_some()
        } else {
            view.run.closed().is_some()
        };
        if !is_over {
            return None;
        }
        Some(self.decide_by_coverage(view, all, view.run.settling().unwrap_or(self.began)))
    }

    /// Decides an expectation that had to be met during the fault `id`, which has ended. The expectation fails if the
    /// chain stalled, and is unchecked otherwise.
    fn decide_after_fault(&self, view: &View, id: &StepId) -> Decision {
        let (code, condition) = self.source.define();
        let when = format!("while \"{id}\" is active");
        if code.dependency() == Dependency::Blocks
            && let Some(since) = find_stall_in_scope(view, self.step)
        {
            let symptom = Symptom::MissedDeadline {
                since,
                timeout: view.quorum.stall_limit(&view.run),
            };
            return Decision::Failed {
                node: None,
                when,
                symptom,
            };
        }
        let observed = format!(
            "\"{id}\" ended before the expectation was met; {}",
            self.source.describe(view)
        );
        let help = if view.faults.repetitions(id).any(|tracked| tracked.auto_restarts()) {
            "Kubernetes decides when this fault ends, so expect less, or remove `during`"
        } else {
            "keep the fault active until a `heal` step, or wait for its `expect.recovery` first"
        };
        let expected = format!("{condition} {when}; {help}");
        Decision::Other(Box::new(DraftFinding::new(
            FindingCode::EvidenceFaultEnded,
            view.run.now(),
            expected,
            observed,
        )))
    }

    /// Extends the time up to which each subject has been observed, and stores the result for the first gap.
    fn track_gaps(&mut self, view: &View, all: &Observations) {
        // A node that returns from a fault starts anew.
        let before = std::mem::take(&mut self.covered);
        for (subject, observation) in all {
            let mut covered = before.get(subject).copied().unwrap_or(view.run.now());
            if self.source.is_history() || self.source.may_pause(view, *subject) {
                covered = view.run.now();
            }
            let testable = observation.filter(|observation| observation.truth != ConditionState::NoValue);
            let has_gap = match testable {
                Some(observation) => observation.sent.since(covered) > MAX_GAP,
                None => view.run.now().since(covered) > self.source.timeout(),
            };
            if has_gap && self.gap.is_none() {
                self.gap = Some(self.unobserved(view, *subject, "continuously"));
            }
            if let Some(observation) = testable {
                self.tested.insert(*subject);
                covered = covered.max(observation.received);
            }
            self.covered.insert(*subject, covered);
        }
    }

    /// Returns a subject that has no testable reading from the time `end` or later, although it must have one.
    fn find_unfinished(&self, view: &View, all: &Observations, end: Ms) -> Option<Subject> {
        for (subject, observation) in all {
            let has_final_reading =
                observation.is_some_and(|last| last.truth != ConditionState::NoValue && last.sent >= end);
            if has_final_reading {
                continue;
            }
            // A fault accounts for the last reading of a subject, but not for all of them.
            let is_paused = self.tested.contains(subject) && self.source.may_pause(view, *subject);
            if !is_paused {
                return Some(*subject);
            }
        }
        // A window in which nothing was tested proves nothing.
        if self.tested.is_empty() {
            return Some(NETWORK);
        }
        None
    }

    fn awaits_reading(&self, view: &View, all: &Observations, end: Ms) -> bool {
        view.run.now() <= end + self.source.timeout() && self.find_unfinished(view, all, end).is_some()
    }

    /// Decides a `for` or `never` that no reading has violated.
    fn decide_by_coverage(&self, view: &View, all: &Observations, end: Ms) -> Decision {
        match (&self.gap, self.find_unfinished(view, all, end)) {
            (Some(gap), _) => gap.clone(),
            (None, Some(subject)) => self.unobserved(view, subject, "at the end of the period"),
            (None, None) => Decision::Met,
        }
    }

    fn unobserved(&self, view: &View, subject: Subject, when: &str) -> Decision {
        if let Missing::Explained(decision) = self.source.explain_missing(view, subject) {
            return decision;
        }
        let name = subject.map_or("the value", |node| view.nodes[node].name());
        Decision::Unobserved(subject, format!("{name} was not observed {when}"))
    }
}

/// Returns the result for a condition that became true, but not provably while its faults were active.
pub(super) fn met_after_fault(when: &str) -> Decision {
    Decision::Unobserved(
        None,
        format!("the condition was met {when}, but possibly only after a fault had ended"),
    )
}

/// Returns the first subject on which the condition was not observed to hold by the `deadline`.
fn find_late(all: &Observations, deadline: Ms) -> Option<Subject> {
    for (subject, observation) in all {
        let is_in_time = observation.is_some_and(|last| last.truth == ConditionState::Holds && last.sent <= deadline);
        if !is_in_time {
            return Some(*subject);
        }
    }
    None
}

/// Returns the first subject whose observation has this `truth`; for `None`, the first without an observation.
fn find_subject(all: &Observations, truth: Option<ConditionState>) -> Option<Subject> {
    let found = all
        .iter()
        .find(|(_, observation)| observation.map(|observation| observation.truth) == truth);
    found.map(|(subject, _)| *subject)
}

/// Returns a subject on which the condition was observed not to hold, preferring the clearest evidence.
fn find_violator(all: &Observations) -> Option<Subject> {
    [
        ConditionState::Impossible,
        ConditionState::Fails,
        ConditionState::NoValue,
    ]
    .into_iter()
    .find_map(|truth| find_subject(all, Some(truth)))
}

/// Returns when the chain began to stall for longer than `max_stall` during a fault of the expectation of `step`,
/// although it had a quorum.
pub(super) fn find_stall_in_scope(view: &View, step: usize) -> Option<Ms> {
    if view.run.is_disabled(Invariant::MaxStall) {
        return None;
    }
    let scope = view.scopes.get(step)?;
    let mut faults = scope.ids().iter().flat_map(|id| view.faults.repetitions(id));
    faults.find_map(|tracked| find_stall_during(view, tracked))
}

/// Returns the start of a stall that exceeded its limit while the fault was active and the chain had a quorum.
fn find_stall_during(view: &View, tracked: &FaultTrack) -> Option<Ms> {
    let from = tracked.commits()?.grew.max(view.quorum.liveness().live_since?);
    let active_until = tracked.active_until().unwrap_or(view.run.now());
    let until = view.stall_confirmed_until()?.min(active_until);
    if until.since(from) <= view.quorum.stall_limit(&view.run) {
        return None;
    }
    Some(from)
}
