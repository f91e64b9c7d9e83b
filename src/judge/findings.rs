//! The findings so far: one entry per cause, with a count of repetitions and the excuse that applies.

use trialnet_model::StepId;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::Record;
use trialnet_model::verdict::Class;

use crate::draft::DraftFinding;
use crate::excuses::starvation::Starvation;
use crate::excuses::{Excuse, Excuses};
use crate::view::View;
use crate::view::nodes::NodeId;

/// A stored finding and its repetitions.
#[derive(Clone, Debug)]
pub(crate) struct FindingEntry {
    pub(crate) draft: DraftFinding,
    pub(crate) excuse: Option<Excuse>,
    /// The IDs of the faults that were active when the finding was first recorded.
    pub(crate) faults: Vec<StepId>,
    /// How many more times the same problem occurred after the first.
    pub(crate) repeats: u64,
    /// The block height at which the problem last recurred, if known.
    pub(crate) last_height: Option<u64>,
    /// Whether a step's `fails_with` accounts for the finding, which then does not count.
    is_declared: bool,
}

impl FindingEntry {
    pub(crate) fn new(draft: DraftFinding, faults: Vec<StepId>) -> Self {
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

    /// Returns the `conflicts` between nodes that are not stored here, each with its excuse.
    pub(crate) fn select_conflicts(&self, view: &View, mut conflicts: Vec<FindingEntry>) -> Vec<FindingEntry> {
        // A node that has changed a value also conflicts with the others.
        conflicts.retain(|entry| !self.has_same(&entry.draft));
        for entry in &mut conflicts {
            entry.excuse = self.excuses.find_listed(view, &entry.draft);
        }
        conflicts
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
