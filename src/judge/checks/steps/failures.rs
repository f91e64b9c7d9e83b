//! The findings for the failures that the engine has recorded: of the network's start, of a step, or of an upgrade.

use trialnet_model::codes::{Dependency, FindingCode, InfraCode};
use trialnet_model::record::{StepState, UpgradeState};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Ms, StepId};

use crate::check::CheckId;
use crate::checks::processes::is_caused_by_saved_state;
use crate::checks::recovery::hung_at_start_draft;
use crate::draft::{DraftFinding, Symptom};
use crate::explain::fatal_error_draft;
use crate::ledger::Ledger;
use crate::view::View;

/// Returns the fatal error that has caused a start timeout, if all nodes respond. They have then accepted their
/// configuration and genesis, so the error is a failure of the chain, as it would be at any later height. So is the
/// fatal error that a saved state has caused.
pub(super) fn find_failure_of_first_block(view: &View, code: InfraCode) -> Option<DraftFinding> {
    if code != InfraCode::StartTimeout {
        return None;
    }
    let mut draft = fatal_error_draft(view, None)?;
    let all_respond = view.list_unresponsive_initial_nodes().is_empty();
    let is_of_saved_state = draft
        .node
        .is_some_and(|node| is_caused_by_saved_state(view, node, &draft.observed, true));
    if !all_respond && !is_of_saved_state {
        return None;
    }
    let timeout = view.run.plan().timeouts.start;
    draft.expected = format!("blocks within timeouts.start = {timeout}, and {}", draft.expected);
    Some(draft)
}

/// Returns the finding for a failed step and the check that it belongs to, unless another finding reports its cause.
pub(super) fn step_failure(
    view: &View,
    step: usize,
    state: &StepState,
    ledger: &Ledger,
) -> Option<(CheckId, DraftFinding)> {
    let StepState::Failed {
        code,
        class,
        expected,
        observed,
        timeout,
    } = state
    else {
        return None;
    };
    let track = view.steps.get(step)?;
    if track.refusal().is_some()
        || ledger.findings().has_for_step(*code, step)
        || view.faults.explains_step_failure(&view.run, &view.nodes, *code, step)
    {
        return None;
    }
    match (&view.run.plan().steps[step].action, code) {
        (Action::Tx(tx), FindingCode::Infra(InfraCode::Rpc)) => {
            // The request has failed because its node is down, which has its own finding.
            if view
                .nodes
                .id_of(&tx.node)
                .is_some_and(|node| ledger.reports_down(view, node))
            {
                return None;
            }
        }
        (Action::Start { nodes }, FindingCode::Infra(InfraCode::StartFailed)) => {
            // A node that runs but does not respond is a failure of the chain, not of the backend.
            let began = view.steps.began(&view.run, step);
            if let Some(node) = view.nodes.find_hung_at_start(&view.nodes.ids_of(nodes), began) {
                return Some((CheckId::RECOVERY, hung_at_start_draft(view, node, None)));
            }
        }
        _ => {}
    }
    // `timeouts.run` begins before the step.
    let elapsed = view
        .run
        .now()
        .since(track.began().or(track.waiting()).unwrap_or(view.run.now()));
    let symptom = symptom_of(view, *code, timeout.map(|timeout| timeout.min(elapsed)));
    let draft = DraftFinding::new(*code, view.steps.began(&view.run, step), expected, observed);
    let check = match view.run.plan().steps[step].action {
        Action::Fault(_) | Action::Heal { .. } if *class == Class::Infrastructure => CheckId::FAULTS,
        _ => CheckId::STEPS,
    };
    Some((check, draft.with_class(*class).with_symptom(symptom).in_step(step)))
}

pub(super) fn upgrade_failure(
    view: &View,
    id: &StepId,
    node: &str,
    rollback: bool,
    state: &UpgradeState,
) -> Option<DraftFinding> {
    let UpgradeState::Failed {
        code,
        expected,
        observed,
        timeout,
    } = state
    else {
        return None;
    };
    let node_id = view.nodes.id_of(node)?;
    let (step, begun) = view.upgrades.begun(&view.run, id, node_id, rollback)?;
    let node = &view.nodes[node_id];
    let observed = match node.process().exit() {
        Some(exit) if node.process().alive() == Some(false) => format!("{observed}: {exit}"),
        _ => observed.clone(),
    };
    let symptom = symptom_of(view, *code, *timeout);
    let draft = DraftFinding::new(*code, begun, expected, observed).with_symptom(symptom);
    Some(draft.on_node(node_id).at_height(node.height()).in_step(step))
}

/// Returns how an action has failed, given its code and the timeout that has just expired, if any.
fn symptom_of(view: &View, code: FindingCode, timeout: Option<Ms>) -> Symptom {
    match timeout {
        Some(timeout) => Symptom::MissedDeadline {
            since: view.run.now().since(timeout),
            timeout,
        },
        None if code.dependency() == Dependency::Nothing => Symptom::WrongValue,
        None => Symptom::Error,
    }
}
