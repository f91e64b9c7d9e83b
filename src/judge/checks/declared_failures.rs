//! `expect/failure`: a step with `fails_with` fails in that way, and its failed nodes recover before the run ends.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Phase, Record, StepState};
use trialnet_model::verdict::Class;

use crate::check::{Check, CheckId};
use crate::checks::agreement::Agreement;
use crate::declared_failures::{DeclaredFailure, is_within};
use crate::draft::{DraftFinding, Symptom};
use crate::expect::StepOutcome;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::text::join_list;
use crate::view::View;
use crate::view::settle::Settling;

/// The outcomes of the steps with `fails_with`, by step index. A step that has failed in another way has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declarations(BTreeMap<usize, StepOutcome>);

const fn check_of(step: usize) -> CheckId {
    CheckId::Expectation(step, FindingCode::ExpectFailure.as_str())
}

impl Check for Declarations {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        if *record == Record::Phase(Phase::Auditing) {
            for draft in find_unrepaired(view, ledger) {
                ledger.report(view, CheckId::RECOVERY, draft);
            }
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let mut all = Vec::new();
        for step in &view.run.plan().steps {
            let track = &view.steps[step.index];
            if step.fails_with.is_none() || track.ended().is_none() || track.refusal().is_some() {
                continue;
            }
            // A step without an outcome has failed in another way, which has its own finding.
            let obligation = if self.0.contains_key(&step.index) {
                Obligation::Evaluated
            } else {
                Obligation::Unchecked(None)
            };
            all.push(Obligations::new(check_of(step.index), vec![(None, obligation)]));
        }
        all
    }
}

impl Declarations {
    pub(crate) fn outcome(&self, step: usize) -> Option<StepOutcome> {
        self.0.get(&step).cloned()
    }

    /// If `record` ends a step with `fails_with`, decides that step. Call this after the checks have seen the record.
    pub(crate) fn decide(&mut self, view: &View, record: &Record, ledger: &mut Ledger, agreement: &mut Agreement) {
        let Record::Step {
            step,
            state: StepState::Ended | StepState::Failed { .. },
        } = *record
        else {
            return;
        };
        let Some(code) = view.run.plan().steps.get(step).and_then(|step| step.fails_with) else {
            return;
        };
        let Some(began) = view.steps[step].began() else {
            return;
        };
        // Conflicts between nodes are not stored in the ledger.
        let conflicts = agreement.facts.findings(view);
        let mut found = Vec::new();
        let mut is_excused = false;
        for entry in ledger.findings().entries().chain(&conflicts) {
            if entry.draft.code != code || entry.draft.detected < began || !is_within(view, step, &entry.draft) {
                continue;
            }
            if entry.class() < Class::Infrastructure {
                found.push(entry.draft.clone());
            } else {
                is_excused = true;
            }
        }

        if let Some(first) = found.first() {
            let failure = DeclaredFailure::new(view, code, &found);
            if conflicts.iter().any(|entry| entry.draft.code == code) {
                agreement.await_repair(view, &failure);
            }
            ledger.declare(view, step, began, failure);
            // Any finding of the step that is left after the declaration is a second, undeclared failure.
            if !has_finding(ledger, step) {
                ledger.record(view, check_of(step), None, Evaluation::Fine);
                let observed = format!(
                    "{code} on {}, as declared: {}",
                    describe_place(view, &found),
                    first.observed
                );
                self.0.insert(step, StepOutcome::Met(observed));
            }
        } else if is_excused {
            let observed = format!("{code} occurred, but the chain may not have caused it");
            self.0.insert(step, StepOutcome::Inconclusive(observed));
        } else if !has_finding(ledger, step) && view.steps[step].failed().is_none() {
            let observed = "the step ended without that finding";
            let named = view.run.plan().steps[step].action.named_nodes();
            let place = named.map_or_default(|nodes| format!(" on {}", join_list(nodes.into_iter().cloned())));
            let expected = format!("a failure with {code}{place}");
            let draft = DraftFinding::new(FindingCode::ExpectFailure, began, expected, observed);
            ledger.report(view, check_of(step), draft.in_step(step));
            self.0.insert(step, StepOutcome::Failed(observed.to_owned()));
        }
    }
}

/// Lists the nodes that `findings` name, or else the network.
fn describe_place(view: &View, findings: &[DraftFinding]) -> String {
    let nodes = view.nodes.names(findings.iter().flat_map(|draft| &draft.node));
    if nodes.is_empty() {
        return "the network".to_owned();
    }
    join_list(nodes)
}

/// Whether `step` has a finding that is not declared.
fn has_finding(ledger: &Ledger, step: usize) -> bool {
    ledger.findings().entries().any(|entry| entry.draft.step == Some(step))
}

/// Returns a finding for each node that has not recovered from a declared failure, and has no finding yet. The check
/// `recovery` does not wait for a node that has crashed or that a failed upgrade has left down.
fn find_unrepaired(view: &View, ledger: &Ledger) -> Vec<DraftFinding> {
    let settling = view.recovery().settling().unwrap_or_default();
    let mut drafts = Vec::new();
    for (step, failure) in ledger.declared_failures() {
        for &node in &failure.nodes {
            let is_repaired = !failure.awaits_repair(view, node) || settling.get(&node) == Some(&Settling::Done);
            let is_reported = ledger.findings().drafts().any(|draft| draft.node == Some(node));
            if !is_repaired && !is_reported {
                let expected = format!(
                    "later steps repair the node after {} in step {}",
                    failure.code,
                    step + 1
                );
                let observed = format!("it has committed no block since; {}", view.nodes[node].describe());
                let draft = DraftFinding::new(FindingCode::LivenessNotRecovered, failure.ended, expected, observed);
                drafts.push(draft.on_node(node).with_symptom(Symptom::Error));
            }
        }
    }
    drafts
}
