//! The findings so far: one entry per cause, with a count of repetitions and the excuse that applies.

use trialnet_model::Ms;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::Record;
use trialnet_model::verdict::Class;

use crate::excuses::starvation::Starvation;
use crate::excuses::{Excuse, Excuses};
use crate::obligations::{State, violations_of};
use crate::view::View;

/// How an obligation was violated, which decides what can excuse the violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// A node reported a wrong value. No state of the host excuses that.
    WrongValue,
    /// A process or a request failed.
    Error,
    /// Something did not happen within `timeout` after the time `since`.
    MissedDeadline { since: Ms, timeout: Ms },
    /// A load was served too slowly from the time `since` on, although blocks may have kept their pace.
    SlowLoad { since: Ms },
}

/// A finding in the judge's internal form, with node indices and absolute times. The report converts it to a `Finding`.
#[derive(Clone, Debug)]
pub(crate) struct DraftFinding {
    pub(crate) code: FindingCode,
    /// The class of the finding if it has no excuse.
    pub(crate) class: Class,
    pub(crate) symptom: Symptom,
    pub(crate) node: Option<usize>,
    pub(crate) height: Option<u64>,
    pub(crate) expected: String,
    pub(crate) observed: String,
    pub(crate) since: Ms,
    /// When the judge detected the problem, which may be later than its start (`since`).
    pub(crate) detected: Ms,
    pub(crate) step: Option<usize>,
    /// The indices of the faults that the finding assumes to have worked. If one did not, the finding is invalid.
    pub(crate) depends_on: Vec<usize>,
}

impl DraftFinding {
    /// Creates a draft about the whole network, for a problem that began at `since`. The code determines the class.
    pub(crate) fn new(code: FindingCode, since: Ms, expected: impl Into<String>, observed: impl Into<String>) -> Self {
        Self {
            code,
            class: code.class(),
            symptom: Symptom::WrongValue,
            node: None,
            height: None,
            expected: expected.into(),
            observed: observed.into(),
            since,
            detected: since,
            step: None,
            depends_on: Vec::new(),
        }
    }

    pub(crate) fn with_symptom(self, symptom: Symptom) -> Self {
        Self { symptom, ..self }
    }

    /// Marks the finding as a deadline that expired `timeout` after its start.
    pub(crate) fn after_timeout(self, timeout: Ms) -> Self {
        let since = self.since;
        self.with_symptom(Symptom::MissedDeadline { since, timeout })
    }

    /// Sets the finding's class explicitly instead of deriving it from the code.
    pub(crate) fn with_class(self, class: Class) -> Self {
        Self { class, ..self }
    }

    pub(crate) fn on_node(mut self, node: impl Into<Option<usize>>) -> Self {
        self.node = node.into();
        self
    }

    pub(crate) fn at_height(mut self, height: impl Into<Option<u64>>) -> Self {
        self.height = height.into();
        self
    }

    pub(crate) fn in_step(mut self, step: impl Into<Option<usize>>) -> Self {
        self.step = step.into();
        self
    }

    /// Whether two findings count as repetitions of one problem.
    fn is_same(&self, other: &Self) -> bool {
        self.code == other.code && self.node == other.node && self.step == other.step
    }
}

/// A stored finding and its repetitions.
#[derive(Clone, Debug)]
pub(crate) struct FindingEntry {
    pub(crate) draft: DraftFinding,
    pub(crate) excuse: Option<Excuse>,
    /// The IDs of the faults that were active when the finding was first recorded.
    pub(crate) faults: Vec<String>,
    /// How many more times the same problem occurred after the first.
    pub(crate) repeats: u64,
    /// The block height at which the problem last recurred, if known.
    pub(crate) last_height: Option<u64>,
}

impl FindingEntry {
    pub(crate) fn new(draft: DraftFinding, faults: Vec<String>) -> Self {
        Self {
            draft,
            excuse: None,
            faults,
            repeats: 0,
            last_height: None,
        }
    }

    pub(crate) fn class(&self) -> Class {
        self.excuse.as_ref().map_or(self.draft.class, Excuse::class)
    }

    /// Returns the state in which the finding leaves its obligation.
    pub(crate) fn state(&self) -> State {
        match self.class() < Class::Infrastructure {
            true => State::Failed(self.draft.code),
            false => State::unchecked(self.draft.clone()),
        }
    }

    /// Appends the finding to `entries`, or counts it as a repetition of an earlier one.
    pub(crate) fn merge_into(self, entries: &mut Vec<Self>) {
        let is_same = |other: &&mut Self| other.draft.is_same(&self.draft) && other.class() == self.class();
        match entries.iter_mut().find(is_same) {
            Some(first) => {
                first.repeats += 1;
                first.last_height = self.draft.height.or(first.last_height);
            }
            None => entries.push(self),
        }
    }
}

/// The findings of a run in order of detection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    entries: Vec<FindingEntry>,
    /// How many of `entries` [`Self::take_new`] has returned.
    announced: usize,
    excuses: Excuses,
}

impl Findings {
    /// Collects the excuses that `record` shows, and applies them to the earlier findings that they cover.
    pub(crate) fn observe(&mut self, view: &View, record: &Record) {
        let known = self.excuses.count();
        self.excuses.observe(view, record);
        if self.excuses.count() > known {
            for entry in self
                .entries
                .iter_mut()
                .filter(|entry| entry.class() != Class::Infrastructure)
            {
                entry.excuse = self.excuses.find_listed(view, &entry.draft).or(entry.excuse.take());
            }
        }
    }

    /// Stores a finding with its excuse, unless its invariant is disabled. Returns the excuse.
    pub(crate) fn add(&mut self, view: &View, mut draft: DraftFinding) -> Option<Excuse> {
        let mut disabled = view.run.plan.invariants.disabled.iter();
        // A fatal error that has prevented the first block is a failure to start, which no scenario can allow.
        let prevents_start = draft.code == FindingCode::LivenessFatalError && view.run.ready.is_none();
        let is_disabled = draft.step.is_none()
            && !prevents_start
            && disabled.any(|invariant| violations_of(*invariant).contains(&draft.code));
        if is_disabled || self.follows_from_lost_control(view, &draft) {
            return None;
        }
        draft.detected = view.run.now;
        let excuse = self.excuses.find(view, &draft);
        let mut entry = FindingEntry::new(draft, view.faults.active_ids());
        entry.excuse.clone_from(&excuse);
        entry.merge_into(&mut self.entries);
        excuse
    }

    /// Whether a finding only shows that pods were removed externally or that the supervisor is gone, which has its own
    /// finding and ends the run.
    fn follows_from_lost_control(&self, view: &View, draft: &DraftFinding) -> bool {
        match draft.code {
            FindingCode::Infra(
                InfraCode::FaultExceededScope
                | InfraCode::FaultNoEffect
                | InfraCode::RevertFailed
                | InfraCode::ExitAtStart,
            ) => {
                view.run.deleted_externally
                    || self
                        .drafts()
                        .any(|other| other.code == FindingCode::Infra(InfraCode::Evicted))
            }
            FindingCode::Infra(_) => false,
            _ if matches!(draft.class, Class::LivenessFailed | Class::ExpectationFailed) => view.run.infra_lost,
            _ => view.run.deleted_externally,
        }
    }

    pub(crate) fn entries(&self) -> &[FindingEntry] {
        &self.entries
    }

    pub(crate) const fn starvation(&self) -> &Starvation {
        &self.excuses.starvation
    }

    pub(crate) fn drafts(&self) -> impl Iterator<Item = &DraftFinding> {
        self.entries.iter().map(|entry| &entry.draft)
    }

    /// Returns the findings that were added since the last call.
    pub(crate) fn take_new(&mut self) -> Vec<FindingEntry> {
        let announced = std::mem::replace(&mut self.announced, self.entries.len());
        self.entries[announced..].to_vec()
    }

    /// Whether there is a finding with the code, node and step of `draft`.
    pub(crate) fn has_same(&self, draft: &DraftFinding) -> bool {
        self.drafts().any(|other| other.is_same(draft))
    }

    /// Whether this step has a finding with this code, whichever node it names.
    pub(crate) fn has_for_step(&self, code: FindingCode, step: usize) -> bool {
        self.drafts()
            .any(|draft| draft.code == code && draft.step == Some(step))
    }

    /// Attributes to `step` an existing finding that has this `code` and `node` but no step. Returns `false` if there
    /// is no such finding.
    pub(crate) fn assign_to_step(&mut self, code: FindingCode, node: Option<usize>, step: usize) -> bool {
        let mut drafts = self.entries.iter_mut().map(|entry| &mut entry.draft);
        let found = drafts.find(|draft| draft.code == code && draft.node == node && draft.step.is_none());
        found.map(|draft| draft.step = Some(step)).is_some()
    }

    /// Whether a finding reports that node `i` does not respond or has exited.
    pub(crate) fn reports_down(&self, view: &View, i: usize) -> bool {
        let is_down = |draft: &DraftFinding| {
            draft.node == Some(i)
                && matches!(
                    draft.code,
                    FindingCode::LivenessHang
                        | FindingCode::LivenessUnreachable
                        | FindingCode::Infra(InfraCode::PortForward)
                )
        };
        view.nodes.has_crashed(&view.run, i) || view.nodes[i].rpc_failure.is_some() && self.drafts().any(is_down)
    }

    /// Returns what was observed if the action of `step`, such as a load, did not have the required result.
    pub(crate) fn unmet_result_of(&self, step: usize) -> Option<&str> {
        let is_unmet = |entry: &&FindingEntry| {
            entry.draft.step == Some(step) && entry.draft.code.family() == "expect" && entry.excuse.is_none()
        };
        self.entries
            .iter()
            .find(is_unmet)
            .map(|entry| entry.draft.observed.as_str())
    }
}

/// The timer of a failure that lasts, such as a stall. It reports each episode once. If the finding is excused, the
/// timer starts again, so that a failure that outlasts its excuse is still reported.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailureTimer {
    /// When the last finding was reported, and whether it was excused.
    reported: Option<(Ms, bool)>,
}

impl FailureTimer {
    /// Returns the start of the timeout of an episode that began at `began`; `None` if the episode has its finding.
    pub(crate) fn start(&self, began: Ms) -> Option<Ms> {
        match self.reported {
            Some((at, is_excused)) if at > began => is_excused.then_some(at),
            _ => Some(began),
        }
    }

    pub(crate) fn report(&mut self, view: &View, findings: &mut Findings, draft: DraftFinding) {
        self.reported = Some((view.run.now, findings.add(view, draft).is_some()));
    }
}
