//! `assertions`: no node or service reports a violated assertion, and at least one reports any.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::assertions::{FAILED, INVALID, OUTDATED_SDK, PATTERNS};
use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;

use crate::check::Check;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::{Proof, State};
use crate::view::View;

#[derive(Clone, Debug, Default)]
pub(super) struct Assertions {
    /// The nodes and services that have reported an assertion.
    reporters: BTreeSet<usize>,
    /// For each that has written something else, the last such line.
    invalid: BTreeMap<usize, String>,
}

impl Check for Assertions {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        let Record::Log {
            node, pattern, line, ..
        } = record
        else {
            return;
        };
        let Some(i) = view
            .nodes
            .index_of(node)
            .filter(|_| PATTERNS.contains(&pattern.as_str()))
        else {
            return;
        };
        self.reporters.insert(i);
        let text = line.split_once(pattern).map_or(line.as_str(), |(_, text)| text);
        if pattern == FAILED {
            let draft = DraftFinding::new(
                FindingCode::SafetyAssertion,
                view.run.now,
                "every assertion holds",
                text,
            );
            findings.add(view, draft.on_node(i));
        } else if pattern == INVALID {
            self.invalid.insert(i, format!("the assertions cannot be read: {text}"));
        } else if pattern == OUTDATED_SDK {
            let reason = "the Antithesis SDK for Go cannot write to a pipe; upgrade it to 0.8 or later";
            self.invalid.insert(i, reason.to_owned());
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        if !view.run.plan.invariants.assertions {
            return Vec::new();
        }
        let unchecked = |node: Option<usize>, observed: &str| {
            let expected = "the assertions of the nodes and services";
            State::unchecked(
                DraftFinding::new(FindingCode::EvidenceNotEvaluated, view.run.now, expected, observed).on_node(node),
            )
        };
        let obligations = match view.logs.reads.get(&None) {
            None => vec![(None, unchecked(None, "the logs were not read to their end"))],
            Some(_) if self.reporters.is_empty() => {
                vec![(
                    None,
                    unchecked(
                        None,
                        "no process wrote an evaluated assertion to ANTITHESIS_SDK_LOCAL_OUTPUT",
                    ),
                )]
            }
            Some(gaps) => {
                let state = |i: usize| match gaps.get(&view.nodes[i].name).or(self.invalid.get(&i)) {
                    Some(reason) => unchecked(Some(i), reason),
                    None if self.reporters.contains(&i) => State::Held,
                    None => State::waived("none were reported"),
                };
                (0..view.nodes.len()).map(|i| (Some(i), state(i))).collect()
            }
        };
        vec![Proof::new("assertions", &[FindingCode::SafetyAssertion], obligations)]
    }
}
