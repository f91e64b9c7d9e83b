//! `expect/failure`: a step with `fails_with` fails in that way, and its failed nodes recover before the run ends.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Phase, Record, StepState};
use trialnet_model::verdict::Class;

use crate::check::{Check, CheckId};
use crate::checks::agreement::Agreement;
use crate::declared_failures::{DeclaredFailure, is_within};
use crate::expect::StepOutcome;
use crate::findings::{DraftFinding, FindingEntry, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::NodeId;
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
        let declaring = (view.run.plan().steps.iter()).filter(|step| step.fails_with.is_some());
        let ended = declaring.filter(|step| view.steps[step.index].ended().is_some());
        let obligation = |step: usize| match self.0.get(&step) {
            Some(_) => Obligation::Evaluated,
            None => Obligation::Unchecked(None),
        };
        ended
            .map(|step| Obligations::new(check_of(step.index), vec![(None, obligation(step.index))]))
            .collect()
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
        let declared = view.run.plan().steps.get(step).and_then(|step| step.fails_with);
        let Some((code, began)) = declared.and_then(|code| Some((code, view.steps[step].began()?))) else {
            return;
        };
        let is_in_step = |entry: &&FindingEntry| entry.draft.detected >= began && is_within(view, step, &entry.draft);
        let conflicts = agreement.facts.findings(view);
        let all = ledger.findings().entries().chain(&conflicts);
        let matching = all.filter(is_in_step).filter(|entry| entry.draft.code == code);
        let (found, excused): (Vec<_>, Vec<_>) = matching.partition(|entry| entry.class() < Class::Infrastructure);
        let is_excused = !excused.is_empty();
        let found: Vec<DraftFinding> = found.into_iter().map(|entry| entry.draft.clone()).collect();

        if let Some(first) = found.first() {
            let failure = DeclaredFailure::new(view, code, &found);
            if conflicts.iter().any(|entry| entry.draft.code == code) {
                agreement.await_repair(view, &failure);
            }
            ledger.declare(view, step, began, failure);
            if !has_finding(ledger, step) {
                ledger.record(view, check_of(step), None, Evaluation::Fine);
                let nodes = view.nodes.names(found.iter().flat_map(|draft| &draft.node));
                let place = if nodes.is_empty() {
                    "the network".to_owned()
                } else {
                    join_list(nodes)
                };
                let observed = format!("{code} on {place}, as declared: {}", first.observed);
                self.0.insert(step, StepOutcome::Met(observed));
            }
        } else if !is_excused && !has_finding(ledger, step) && view.steps[step].failed().is_none() {
            let observed = "the step ended without that finding";
            let named = view.run.plan().steps[step].action.named_nodes();
            let place = named.map_or_default(|nodes| format!(" on {}", join_list(nodes.into_iter().cloned())));
            let expected = format!("a failure with {code}{place}");
            let draft = DraftFinding::new(FindingCode::ExpectFailure, began, expected, observed);
            ledger.report(view, check_of(step), draft.in_step(step));
            self.0.insert(step, StepOutcome::Failed(observed.to_owned()));
        } else if is_excused {
            let observed = format!("{code} occurred, but the chain may not have caused it");
            self.0.insert(step, StepOutcome::Inconclusive(observed));
        }
    }
}

/// Whether `step` has a finding that is not declared.
fn has_finding(ledger: &Ledger, step: usize) -> bool {
    ledger.findings().entries().any(|entry| entry.draft.step == Some(step))
}

/// Returns a finding for each node that has not recovered from a declared failure, and has no finding yet. The check
/// `recovery` does not wait for a node that has crashed or that a failed upgrade has left down.
fn find_unrepaired(view: &View, ledger: &Ledger) -> Vec<DraftFinding> {
    let settling = view.recovery().settling().unwrap_or_default();
    let is_reported = |node: NodeId| ledger.findings().entries().any(|entry| entry.draft.node == Some(node));
    let mut drafts = Vec::new();
    for (step, failure) in ledger.declared_failures() {
        for &node in &failure.nodes {
            if failure.awaits_repair(view, node) && settling.get(&node) != Some(&Settling::Done) && !is_reported(node) {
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
