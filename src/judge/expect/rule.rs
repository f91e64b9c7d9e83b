//! The interface of the rules that decide expectations.

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;

use crate::draft::{DraftFinding, Symptom};
use crate::findings::Findings;
use crate::ledger::Subject;
use crate::view::View;
use crate::view::nodes::NodeId;

/// The result of an expectation, before any excuse is applied.
#[derive(Clone, Debug)]
pub(crate) enum Decision {
    Met,
    /// The expectation is violated. `when` is its window as text, such as "for 2s".
    Failed {
        node: Subject,
        when: String,
        symptom: Symptom,
    },
    /// Observations of this node are missing, for this reason.
    Unobserved(Subject, String),
    /// Trialnet cannot reach this node.
    Disconnected(NodeId),
    /// The expectation is not met, and the finding has another code.
    Other(Box<DraftFinding>),
}

/// The rule that decides an expectation.
pub(crate) trait Rule: std::fmt::Debug + dyn_clone::DynClone + Send + Sync {
    /// Processes a record, and returns the result once it is known.
    fn evaluate(&mut self, view: &View, record: &Record, findings: &Findings) -> Option<Decision>;

    /// Returns the times after which the result can be known without any new observation.
    fn deadlines(&self, view: &View) -> Vec<Ms>;

    /// Returns the finding code of a failure, and a description of the condition.
    fn define(&self) -> (FindingCode, String);

    /// Describes the latest observations.
    fn describe(&self, view: &View) -> String;

    /// Returns the nodes on which the expectation must hold now.
    fn subjects(&self, _view: &View) -> Vec<Subject> {
        vec![None]
    }

    /// Whether the teardown must wait for an observation.
    fn awaits_final_reading(&self, _view: &View) -> bool {
        false
    }
}

dyn_clone::clone_trait_object!(Rule);
