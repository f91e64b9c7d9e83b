//! The findings so far: one entry per cause, with a count of repetitions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trialnet_model::Ms;
use trialnet_model::verdict::Class;

/// A finding in the judge's internal form, with node indices and absolute times. The report converts it to a `Finding`.
#[derive(Clone, Debug)]
pub(crate) struct DraftFinding {
    pub(crate) code: Cow<'static, str>,
    pub(crate) class: Class,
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
    pub(crate) fn new(
        code: impl Into<Cow<'static, str>>,
        since: Ms,
        expected: impl Into<String>,
        observed: impl Into<String>,
    ) -> Self {
        let code = code.into();
        let class = match code.split_once('/') {
            Some(("safety", _)) => Class::SafetyViolated,
            Some(("liveness", _) | ("expect", "progress" | "recovery")) => Class::LivenessFailed,
            Some(("expect" | "upgrade", _)) => Class::ExpectationFailed,
            Some(("evidence", _)) => Class::Inconclusive,
            Some(("run", _)) => Class::Interrupted,
            _ => Class::Infrastructure,
        };
        Self {
            code,
            class,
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
}

/// A stored finding and its repetitions.
#[derive(Clone, Debug)]
pub(crate) struct FindingEntry {
    pub(crate) draft: DraftFinding,
    /// The IDs of the faults that were active when the finding was first recorded.
    pub(crate) faults: Vec<String>,
    /// How many more times the same problem occurred after the first.
    pub(crate) repeats: u64,
    /// The block height at which the problem last recurred, if known.
    pub(crate) last_height: Option<u64>,
}

/// The (code, node index, step index) of a finding. Findings with equal values count as repetitions of one problem.
type Cause = (Cow<'static, str>, Option<usize>, Option<usize>);

/// The findings of a run in order of detection, with repetitions merged into one entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct FindingLog {
    pub(crate) entries: Vec<FindingEntry>,
    /// The index in `entries` for each distinct combination of code, node and step.
    keys: BTreeMap<Cause, usize>,
    /// How many of `entries` have already been returned by [`Judge::feed`](crate::Judge::feed) as new findings.
    pub(crate) announced: usize,
}

impl FindingEntry {
    pub(crate) fn new(draft: DraftFinding, faults: Vec<String>) -> Self {
        Self {
            draft,
            faults,
            repeats: 0,
            last_height: None,
        }
    }

    fn repeat(&mut self, height: Option<u64>) {
        self.repeats += 1;
        self.last_height = height.or(self.last_height);
    }
}

impl FindingLog {
    pub(crate) fn drafts(&self) -> impl Iterator<Item = &DraftFinding> {
        self.entries.iter().map(|entry| &entry.draft)
    }

    /// Adds one to the repetition count of the most recent finding with this code, on any node.
    pub(crate) fn repeat_last(&mut self, code: &str, height: u64) {
        if let Some(entry) = self.entries.iter_mut().rev().find(|entry| entry.draft.code == code) {
            entry.repeat(Some(height));
        }
    }

    /// Stores a draft, or counts a repetition if its code was already recorded for its node and step.
    pub(crate) fn add(&mut self, draft: DraftFinding, faults: Vec<String>) {
        let key = (draft.code.clone(), draft.node, draft.step);
        let at = *self.keys.entry(key).or_insert(self.entries.len());
        match self.entries.get_mut(at) {
            Some(entry) => entry.repeat(draft.height),
            None => self.entries.push(FindingEntry::new(draft, faults)),
        }
    }

    /// Whether this step has a finding with this code, whichever node it names.
    pub(crate) fn has_for_step(&self, code: &str, step: usize) -> bool {
        self.drafts()
            .any(|draft| draft.code == code && draft.step == Some(step))
    }

    /// Attributes to `step` an existing finding that has this `code` and `node` but no step. Returns `false` if there
    /// is no such finding.
    pub(crate) fn assign_to_step(&mut self, code: &str, node: Option<usize>, step: usize) -> bool {
        let mut drafts = self.entries.iter_mut().map(|entry| &mut entry.draft);
        let found = drafts.find(|draft| draft.code == code && draft.node == node && draft.step.is_none());
        found.map(|draft| draft.step = Some(step)).is_some()
    }
}
