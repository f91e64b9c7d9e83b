//! The findings so far: one entry per cause, with a count of repetitions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trialnet_model::Ms;
use trialnet_model::verdict::Class;

/// A finding before node names and relative times are filled in.
#[derive(Clone, Debug)]
pub(super) struct DraftFinding {
    pub(super) code: Cow<'static, str>,
    pub(super) class: Class,
    pub(super) node: Option<usize>,
    pub(super) height: Option<u64>,
    pub(super) expected: String,
    pub(super) observed: String,
    pub(super) since: Ms,
    /// When the judge detected it.
    pub(super) detected: Ms,
    pub(super) step: Option<usize>,
    /// The faults whose effect this finding assumes. If one of them turns out to be ineffective, the finding proves
    /// nothing.
    pub(super) depends_on: Vec<usize>,
}

impl DraftFinding {
    /// Creates a draft about the whole network; the caller sets the other fields.
    pub(super) fn new(code: impl Into<Cow<'static, str>>, class: Class, since: Ms) -> Self {
        Self {
            code: code.into(),
            class,
            node: None,
            height: None,
            expected: String::new(),
            observed: String::new(),
            since,
            detected: since,
            step: None,
            depends_on: Vec::new(),
        }
    }
}

/// A stored finding and its repetitions.
#[derive(Clone, Debug)]
pub(super) struct FindingEntry {
    pub(super) draft: DraftFinding,
    /// The faults that were active.
    pub(super) faults: Vec<String>,
    /// The number of repetitions.
    pub(super) repeats: u64,
    /// The height of the last repetition.
    pub(super) last_height: Option<u64>,
}

type Key = (String, Option<usize>, Option<usize>);

/// All findings, in order of detection.
#[derive(Clone, Debug, Default)]
pub(super) struct FindingLog {
    pub(super) entries: Vec<FindingEntry>,
    keys: BTreeMap<Key, usize>,
}

impl FindingLog {
    /// Counts a repetition if this code was already recorded for this node and step. Returns whether it was.
    pub(super) fn count_repeat(
        &mut self,
        code: &str,
        node: Option<usize>,
        step: Option<usize>,
        height: Option<u64>,
    ) -> bool {
        let Some(&at) = self.keys.get(&(code.to_owned(), node, step)) else {
            return false;
        };
        let entry = &mut self.entries[at];
        entry.repeats += 1;
        entry.last_height = height.or(entry.last_height);
        true
    }

    /// Counts a repetition of the last finding with this code, whichever node it names.
    pub(super) fn repeat_last(&mut self, code: &str, height: u64) {
        if let Some(entry) = self.entries.iter_mut().rev().find(|entry| entry.draft.code == code) {
            entry.repeats += 1;
            entry.last_height = Some(height);
        }
    }

    /// Stores a draft, or counts it if it is a repetition.
    pub(super) fn add(&mut self, draft: DraftFinding, faults: Vec<String>) {
        if self.count_repeat(&draft.code, draft.node, draft.step, draft.height) {
            return;
        }
        let key = (draft.code.clone().into_owned(), draft.node, draft.step);
        self.keys.insert(key, self.entries.len());
        self.entries.push(FindingEntry {
            draft,
            faults,
            repeats: 0,
            last_height: None,
        });
    }

    /// Whether this step has a finding with this code, whichever node it names.
    pub(super) fn has_for_step(&self, code: &str, step: usize) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.draft.code == code && entry.draft.step == Some(step))
    }

    /// Assigns a matching finding that has no step to `step`. Returns `false` if there is none.
    pub(super) fn assign_to_step(&mut self, code: &str, node: Option<usize>, step: usize) -> bool {
        let found = self
            .entries
            .iter_mut()
            .find(|entry| entry.draft.code == code && entry.draft.node == node && entry.draft.step.is_none());
        match found {
            Some(entry) => {
                entry.draft.step = Some(step);
                true
            }
            None => false,
        }
    }
}
