//! `steps`: the network becomes ready, and every step completes as the scenario assumes. Also reports the failures that
//! the engine and the backend have recorded.

mod assumptions;
mod failures;
mod volumes;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Record, StepState};
use trialnet_model::verdict::Class;

use self::assumptions::{mismatch_draft, outage_draft};
use self::failures::{find_failure_of_first_block, step_failure, upgrade_failure};
use self::volumes::PodsWithoutVolume;
use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::expect::step_text::unfinished_step_draft;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, whole_network};
use crate::view::View;
use crate::view::change::Change;
use crate::view::steps::has_expectation;

#[derive(Clone, Debug, Default)]
pub(super) struct Steps {
    without_volume: PodsWithoutVolume,
}

impl Check for Steps {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let is_open = view.run.closed().is_none();
        match &view.change {
            Some(Change::ExcessOutage(outage)) => {
                ledger.report(view, CheckId::STEPS, outage_draft(view, outage));
            }
            Some(Change::PowerMismatch(mismatch)) => ledger.report_on_run(view, mismatch_draft(view, mismatch)),
            _ => {}
        }
        if is_open && let Some(draft) = self.without_volume.observe(view, record) {
            ledger.report_on_run(view, draft);
        }
        match record {
            // After an interruption, pending requests fail because the network is being torn down.
            Record::InfraError(error) if !view.run.tolerates(error.code()) && !view.run.interrupted() => {
                if let Some(cause) = find_failure_of_first_block(view, error.code()) {
                    ledger.report_on_run(view, cause);
                }
                let draft = DraftFinding::new(error.code().into(), view.run.now(), "", error.to_string());
                ledger.report_on_run(
                    view,
                    draft.on_node(error.node().and_then(|name| view.nodes.id_of(name))),
                );
            }
            Record::Interrupted { signal } if is_open => {
                let observed = format!("interrupted by {signal}");
                let draft = DraftFinding::new(
                    FindingCode::RunInterrupted,
                    view.run.now(),
                    "the run completes",
                    observed,
                );
                ledger.report_on_run(view, draft);
            }
            Record::Ready
            | Record::Step {
                state: StepState::Ended,
                ..
            } => ledger.record(view, CheckId::STEPS, None, Evaluation::Fine),
            Record::Step { step, state } => {
                if let Some((check, draft)) = step_failure(view, *step, state, ledger) {
                    ledger.report(view, check, draft);
                }
            }
            Record::Upgrade {
                id,
                node,
                rollback,
                state,
                ..
            } if is_open && let Some(draft) = upgrade_failure(view, id, node, *rollback, state) => {
                ledger.report_on_run(view, draft);
            }
            _ => {}
        }
    }

    fn judges_teardown(&self) -> bool {
        true
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let mut missing = Vec::new();
        if view.run.ready().is_none() {
            let awaited = view.waiting_for_ready().unwrap_or("all nodes to catch up".into());
            missing.push(DraftFinding::new(
                FindingCode::EvidenceNotReady,
                view.run.now(),
                "the network becomes ready",
                format!("waiting for {awaited}"),
            ));
        }
        for (step, track) in view.run.plan().steps.iter().zip(view.steps.iter()) {
            // An expectation that has begun has obligations of its own.
            let has_own_obligations = has_expectation(step) && track.began().is_some();
            if track.ended().is_none() && step.remote().is_none() && !has_own_obligations {
                missing.push(unfinished_step_draft(view, step));
            }
        }

        // After a failed step, the steps that never ran are no missing evidence.
        let steps = view.run.plan().steps.iter().zip(view.steps.iter());
        let mut undeclared = steps.filter(|(step, _)| step.fails_with.is_none());
        let obligations = match undeclared.find_map(|(_, track)| track.failure_code()) {
            Some(code) if code.class() < Class::Infrastructure => vec![(None, Obligation::Failed(code))],
            Some(_) => vec![(None, Obligation::Unchecked(None))],
            None => whole_network(missing),
        };
        vec![Obligations::new(CheckId::STEPS, obligations)]
    }
}
