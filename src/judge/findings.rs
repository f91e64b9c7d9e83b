//! The findings so far: one entry per cause, with a count of repetitions and the excuse that applies.

use trialnet_model::Ms;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::Record;
use trialnet_model::verdict::Class;

use crate::excuses::starvation::Starvation;
use crate::excuses::{Excuse, Excuses};
use crate::view::View;
use crate::view::faults::FaultId;
use crate::view::nodes::NodeId;

/// How an obligation was violated, which decides what can excuse the violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// A node reported a wrong value. No state of the host excuses that.
    WrongValue,
    /// A process or a request failed.
    Error,
    /// Something did not happen within `timeout` after the time `since`.
    MissedDeadline { since: Ms, timeout: Ms },
    /// The chain kept working, but too slowly from the time `since` on, for example for a load or for its votes.
    TooSlow { since: Ms },
}

/// A finding in the judge's internal form, with node IDs and absolute times. The report converts it to a `Finding`.
#[derive(Clone, Debug)]
pub(crate) struct DraftFinding {
    pub(crate) code: FindingCode,
    /// The class of the finding if it has no excuse.
    pub(crate) class: Class,
    pub(crate) symptom: Symptom,
    pub(crate) node: Option<NodeId>,
    pub(crate) height: Option<u64>,
    pub(crate) expected: String,
    pub(crate) observed: String,
    pub(crate) since: Ms,
    /// When the judge detected the problem, which may be later than its start (`since`).
    pub(crate) detected: Ms,
    pub(crate) step: Option<usize>,
    /// The faults that the finding assumes to have worked. If one did not, the finding is invalid.
    pub(crate) depends_on: Vec<FaultId>,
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

    /// Creates a draft that says that the `expected` evidence is missing now, and why.
    pub(crate) fn not_evaluated(view: &View, expected: impl Into<String>, observed: impl Into<String>) -> Self {
        Self::new(FindingCode::EvidenceNotEvaluated, view.run.now(), expected, observed)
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

    pub(crate) fn on_node(mut self, node: impl Into<Option<NodeId>>) -> Self {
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
    /// Whether a step's `fails_with` accounts for the finding, which then does not count.
    is_declared: bool,
}

impl FindingEntry {
    pub(crate) fn new(draft: DraftFinding, faults: Vec<String>) -> Self {
        Self {
            draft,
            excuse: None,
            faults,
            repeats: 0,
            last_height: None,
            is_declared: false,
        }
    }

    pub(crate) fn class(&self) -> Class {
        self.excuse.as_ref().map_or(self.draft.class, Excuse::class)
    }

    /// Appends the finding to `entries`, or counts it as a repetition of an earlier one. Returns its index.
    pub(crate) fn merge_into(self, entries: &mut Vec<Self>) -> usize {
        // The classes differ if only one of the two has an excuse, which must not hide the other.
        let earlier = entries
            .iter()
            .position(|other| other.draft.is_same(&self.draft) && other.class() == self.class() && !other.is_declared);
        let Some(index) = earlier else {
            entries.push(self);
            return entries.len() - 1;
        };
        let first = &mut entries[index];
        first.repeats += 1;
        first.last_height = self.draft.height.or(first.last_height);
        index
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
        if self.excuses.count() <= known {
            return;
        }
        for entry in &mut self.entries {
            // A finding that is already blamed on the infrastructure keeps its cause.
            if entry.class() != Class::Infrastructure
                && let Some(excuse) = self.excuses.find_listed(view, &entry.draft)
            {
                entry.excuse = Some(excuse);
            }
        }
    }

    /// Stores a finding, and returns its index and its excuse. Returns `None` if the finding only shows that trialnet
    /// has lost the nodes, which has its own finding and ends the run.
    pub(crate) fn add(&mut self, view: &View, mut draft: DraftFinding) -> Option<(usize, Option<Excuse>)> {
        let is_consequence = match draft.class {
            Class::Infrastructure => false,
            Class::LivenessFailed | Class::ExpectationFailed => view.run.infra_lost(),
            _ => view.run.deleted_externally(),
        };
        if is_consequence {
            return None;
        }
        draft.detected = view.run.now();
        let excuse = self.excuses.find(view, &draft);
        let mut entry = FindingEntry::new(draft, view.faults.active_ids());
        entry.excuse.clone_from(&excuse);
        Some((entry.merge_into(&mut self.entries), excuse))
    }

    /// Whether something other than trialnet has removed a pod.
    pub(crate) fn has_lost_pod(&self, view: &View) -> bool {
        view.run.deleted_externally()
            || self
                .drafts()
                .any(|draft| draft.code == FindingCode::Infra(InfraCode::Evicted))
    }

    /// Returns the findings that count.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &FindingEntry> {
        self.entries.iter().filter(|entry| !entry.is_declared)
    }

    /// Returns the finding with an index from [`Self::add`], unless it is declared.
    pub(crate) fn get(&self, index: usize) -> Option<&FindingEntry> {
        self.entries.get(index).filter(|entry| !entry.is_declared)
    }

    /// Marks the findings that `is_declared` accepts as declared. Returns the index and the node of each that was not
    /// declared before.
    pub(crate) fn declare(&mut self, is_declared: impl Fn(&DraftFinding) -> bool) -> Vec<(usize, Option<NodeId>)> {
        let mut declared = Vec::new();
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if !entry.is_declared && is_declared(&entry.draft) {
                entry.is_declared = true;
                declared.push((index, entry.draft.node));
            }
        }
        declared
    }

    pub(crate) const fn starvation(&self) -> &Starvation {
        &self.excuses.starvation
    }

    pub(crate) fn drafts(&self) -> impl Iterator<Item = &DraftFinding> {
        self.entries().map(|entry| &entry.draft)
    }

    /// Returns the findings that were added since the last call.
    pub(crate) fn take_new(&mut self) -> Vec<FindingEntry> {
        let new = &self.entries[self.announced..];
        self.announced = self.entries.len();
        new.iter().filter(|entry| !entry.is_declared).cloned().collect()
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

    /// Attributes to the step of `draft` an existing finding that has its code and node, but no step. Returns that
    /// finding's index.
    pub(crate) fn assign_to_step(&mut self, draft: &DraftFinding) -> Option<usize> {
        for (index, entry) in self.entries.iter_mut().enumerate() {
            let other = &mut entry.draft;
            if !entry.is_declared && other.code == draft.code && other.node == draft.node && other.step.is_none() {
                other.step = draft.step;
                return Some(index);
            }
        }
        None
    }

    /// Returns what was observed if the action of `step`, such as a load, did not have the required result.
    pub(crate) fn unmet_result_of(&self, step: usize) -> Option<&str> {
        let unmet = self.entries().find(|entry| {
            entry.draft.step == Some(step) && entry.draft.code.family() == "expect" && entry.excuse.is_none()
        })?;
        Some(&unmet.draft.observed)
    }
}
