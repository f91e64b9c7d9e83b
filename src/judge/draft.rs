//! A finding as a check states it, before any excuse applies.

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::verdict::Class;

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
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.code == other.code && self.node == other.node && self.step == other.step
    }
}
