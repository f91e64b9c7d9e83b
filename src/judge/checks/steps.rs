//! `steps`: the network becomes ready, and every step completes. Also reports the
//! failures that the engine and the backend have recorded.

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{Record, StepState, UpgradeState};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Ms, Step};

use crate::checks::Check;
use crate::checks::recovery::hung_at_start_draft;
use crate::expect::has_expectation;
use crate::findings::{DraftFinding, Findings, Symptom};
use crate::obligations::{Proof, State, held_unless};
use crate::report::step_title;
use crate::view::View;

#[derive(Clone, Debug)]
pub(super) struct Steps;

impl Check for Steps {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        let is_open = view.run.closed.is_none();
        let draft = match record {
            // After an interruption, pending requests fail because the network is being torn down.
            Record::InfraError(error) if !view.tolerates(error.code()) && !view.run.interrupted => {
                let draft = DraftFinding::new(error.code().into(), view.now, "", error.to_string());
                Some(draft.on_node(error.node().and_then(|name| view.node_index(name))))
            }
            Record::Interrupted { signal } if is_open => Some(DraftFinding::new(
                FindingCode::RunInterrupted,
                view.now,
                "the run completes",
                format!("interrupted by {signal}"),
            )),
            Record::Step { step, state } => step_failure(view, *step, state, findings),
            Record::Upgrade {
                id,
                node,
                rollback,
                state,
                ..
            } if is_open => upgrade_failure(view, id, node, *rollback, state),
            _ => None,
        };
        if let Some(draft) = draft {
            findings.add(view, draft);
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let mut missing = Vec::new();
        if view.run.ready.is_none() {
            let awaited = view.waiting_for_ready().unwrap_or("all nodes to catch up".into());
            missing.push(DraftFinding::new(
                FindingCode::EvidenceNotReady,
                view.now,
                "the network becomes ready",
                format!("waiting for {awaited}"),
            ));
        }
        for (step, track) in view.plan.steps.iter().zip(&view.steps) {
            // An expectation that has begun has obligations of its own.
            let is_accounted_for =
                track.ended.is_some() || step.remote().is_some() || has_expectation(step) && track.began.is_some();
            if !is_accounted_for {
                missing.push(unfinished_step_draft(view, step));
            }
        }

        let mut obligations = held_unless(missing);
        if let Some(code) = view.steps.iter().find_map(|track| track.failure_code) {
            let is_of_chain = code.class() < Class::Infrastructure;
            obligations = vec![(
                None,
                if is_of_chain {
                    State::Failed(code)
                } else {
                    State::Unchecked(None)
                },
            )];
        }
        vec![Proof::new("steps", &[FindingCode::ExpectMaxUnavailable], obligations)]
    }
}

/// Returns the finding for a step that has not begun or not ended.
pub(crate) fn unfinished_step_draft(view: &View, step: &Step) -> DraftFinding {
    let expected = format!("step {} ({}) completes", step.index + 1, step_title(step));
    let (since, observed) = match view.steps[step.index].began {
        Some(at) => (at, "the step did not finish"),
        None => (view.now, "the step never started"),
    };
    DraftFinding::new(FindingCode::EvidenceNotEvaluated, since, expected, observed).in_step(step.index)
}

/// Returns the finding for a failed step, unless another finding reports its cause.
fn step_failure(view: &View, step: usize, state: &StepState, findings: &Findings) -> Option<DraftFinding> {
    let StepState::Failed {
        code,
        class,
        expected,
        observed,
    } = state
    else {
        return None;
    };
    let track = view.steps.get(step)?;
    if findings.has_for_step(*code, step) || view.is_explained_by_fault(*code, step) {
        return None;
    }
    match (&view.plan.steps[step].action, code) {
        (Action::Tx(tx), FindingCode::Infra(InfraCode::Rpc))
            if view
                .node_index(&tx.node)
                .is_some_and(|i| findings.reports_down(view, i)) =>
        {
            return None;
        }
        (Action::Start { nodes }, FindingCode::Infra(InfraCode::StartFailed)) => {
            if let Some(i) = view.find_hung_at_start(&view.node_indices(nodes), view.began(step)) {
                return Some(hung_at_start_draft(view, i));
            }
        }
        _ => {}
    }
    let symptom = symptom_of(view, *code, track.began.or(track.waiting).unwrap_or(view.now));
    let draft = DraftFinding::new(*code, view.began(step), expected, observed);
    Some(draft.with_class(*class).with_symptom(symptom).in_step(step))
}

fn upgrade_failure(view: &View, id: &str, node: &str, rollback: bool, state: &UpgradeState) -> Option<DraftFinding> {
    let UpgradeState::Failed {
        code,
        expected,
        observed,
    } = state
    else {
        return None;
    };
    let i = view.node_index(node)?;
    let (step, begun) = view.upgrade_begun(id, i, rollback)?;
    let node = &view.nodes[i];
    let observed = match node.exit.as_ref().filter(|_| node.alive == Some(false)) {
        Some(exit) => format!("{observed}: {exit}"),
        None => observed.clone(),
    };
    let draft = DraftFinding::new(*code, begun, expected, observed).with_symptom(symptom_of(view, *code, begun));
    Some(draft.on_node(i).at_height(node.height()).in_step(step))
}

/// Returns how an action that began at `since` has failed, given the code that the engine has recorded.
fn symptom_of(view: &View, code: FindingCode, since: Ms) -> Symptom {
    match code {
        FindingCode::RunWhen
        | FindingCode::RunJoin
        | FindingCode::RunTimeout
        | FindingCode::UpgradeGate
        | FindingCode::UpgradeUnreachable
        | FindingCode::MembershipNotInForce => Symptom::MissedDeadline {
            since,
            timeout: view.now.since(since),
        },
        FindingCode::UpgradeVersion | FindingCode::UpgradeGenesis | FindingCode::ExpectNotBlocked => {
            Symptom::WrongValue
        }
        _ => Symptom::Error,
    }
}
