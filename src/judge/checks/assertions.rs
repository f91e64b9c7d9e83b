//! `assertions`: no node or service reports a violated assertion, and at least one reports any.

use std::collections::{BTreeMap, BTreeSet};
use trialnet_model::verdict::MandatoryCheck;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::assertions::{FAILED, INVALID, OUTDATED_SDK, PATTERNS};

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger, Subject};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::nodes::NodeId;

const ASSERTIONS: CheckId = CheckId::Mandatory(MandatoryCheck::Assertions);

#[derive(Clone, Debug, Default)]
pub(super) struct Assertions {
    /// The nodes and services that have reported an assertion.
    reporters: BTreeSet<NodeId>,
    /// For each that has written something else, the last such line.
    invalid: BTreeMap<NodeId, String>,
}

impl Check for Assertions {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Log {
            node, pattern, line, ..
        } = record
        else {
            return;
        };
        if !PATTERNS.contains(&pattern.as_str()) {
            return;
        }
        let Some(node_id) = view.nodes.id_of(node) else {
            return;
        };
        self.reporters.insert(node_id);
        let text = line.split_once(pattern).map_or(line.as_str(), |(_, text)| text);
        if pattern == FAILED {
            let draft = DraftFinding::new(
                FindingCode::SafetyAssertion,
                view.run.now(),
                "every assertion holds",
                text,
            );
            ledger.report(view, ASSERTIONS, draft.on_node(node_id));
        } else if pattern == INVALID {
            self.invalid
                .insert(node_id, format!("the assertions cannot be read: {text}"));
        } else if pattern == OUTDATED_SDK {
            let reason = "the Antithesis SDK for Go cannot write to a pipe; upgrade it to 0.8 or later";
            self.invalid.insert(node_id, reason.to_owned());
        } else {
            ledger.record(view, ASSERTIONS, Some(node_id), Evaluation::Fine);
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        if !view.run.plan().invariants.assertions {
            return Vec::new();
        }
        vec![Obligations::new(ASSERTIONS, self.list_obligations(view))]
    }
}

impl Assertions {
    fn list_obligations(&self, view: &View) -> Vec<(Subject, Obligation)> {
        // The read without a step is the last one, at the end of the run.
        let Some(gaps) = view.logs.reads().get(&None) else {
            return vec![(None, unchecked(view, None, "the logs were not read to their end"))];
        };
        if self.reporters.is_empty() {
            let reason = "no process wrote an evaluated assertion to ANTITHESIS_SDK_LOCAL_OUTPUT";
            return vec![(None, unchecked(view, None, reason))];
        }
        let mut list = Vec::new();
        for node in view.nodes.iter() {
            // A failed assertion may be in the part of the log that could not be read.
            let obligation = match gaps.get(node.name()).or(self.invalid.get(&node.id())) {
                Some(reason) => unchecked(view, Some(node.id()), reason),
                None if self.reporters.contains(&node.id()) => Obligation::Evaluated,
                None => Obligation::waived("none were reported"),
            };
            list.push((Some(node.id()), obligation));
        }
        list
    }
}

fn unchecked(view: &View, node: Option<NodeId>, reason: &str) -> Obligation {
    let draft = DraftFinding::not_evaluated(view, "the assertions of the nodes and services", reason);
    Obligation::unchecked(draft.on_node(node))
}
