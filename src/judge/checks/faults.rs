//! `faults`: a probe confirms the effect and the revert of every fault.

use trialnet_model::FaultDuration;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{FaultState, Record};

use crate::check::{Check, CheckId};
use crate::checks::recovery::hung_at_start_draft;
use crate::findings::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligations, whole_network};
use crate::view::View;
use crate::view::faults::track::FaultTrack;

const UNCONFIRMED: &str = "the run ended without the result of the probe";

#[derive(Clone, Debug)]
pub(super) struct Faults;

impl Check for Faults {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Fault {
            id,
            state,
            targets,
            detail,
            ..
        } = record
        else {
            return;
        };
        let Some(tracked) = view.faults.find(id) else {
            return;
        };
        let fault = format!("{} \"{id}\"", tracked.fault().keyword());
        let mut node = tracked
            .targets()
            .first()
            .copied()
            .filter(|_| tracked.targets().len() == 1);
        let (code, expected) = match state {
            FaultState::Verified => {
                let evaluation = check_targets_run(view, tracked).map_or(Evaluation::Fine, Evaluation::from);
                return ledger.record(view, CheckId::FAULTS, None, evaluation);
            }
            FaultState::RevertVerified => return ledger.record(view, CheckId::FAULTS, None, Evaluation::Fine),
            FaultState::NoEffect => (
                FindingCode::Infra(InfraCode::FaultNoEffect),
                format!("a probe confirms the effect of {fault} until its revert"),
            ),
            FaultState::ExceededScope => {
                node = view.nodes.ids_of(targets).first().copied().or(node);
                (
                    FindingCode::Infra(InfraCode::FaultExceededScope),
                    format!("{fault} has only its declared effect"),
                )
            }
            FaultState::RevertFailed => {
                if let Some(node_id) = view
                    .nodes
                    .find_hung_at_start(tracked.targets(), tracked.planned().unwrap_or(view.run.now()))
                {
                    ledger.report(
                        view,
                        CheckId::RECOVERY,
                        hung_at_start_draft(view, node_id, tracked.restart_wait_began()),
                    );
                    return;
                }
                // A target that was restarted and then exited already has a finding.
                if tracked.targets().iter().any(|node_id| {
                    view.nodes.has_crashed(&view.run, *node_id) && view.nodes[*node_id].process().exit().is_some()
                }) {
                    return;
                }
                (
                    FindingCode::Infra(InfraCode::RevertFailed),
                    format!("a probe confirms the revert of {fault}"),
                )
            }
            _ => return,
        };
        if tracked
            .step()
            .is_some_and(|step| ledger.findings().has_for_step(code, step))
        {
            return;
        }
        let height = node.map_or(view.chain.quorum_height(), |node_id| {
            view.nodes[node_id].polls().max_height()
        });
        let draft = DraftFinding::new(code, view.run.now(), expected, detail).in_step(tracked.step());
        ledger.report(
            view,
            CheckId::FAULTS,
            draft.on_node(node).at_height((height > 0).then_some(height)),
        );
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let working = view.faults.iter().filter(|tracked| !tracked.has_failed());
        let missing: Vec<DraftFinding> = working
            .flat_map(|tracked| missing_probes(view, tracked))
            .chain(missing_chaos_evidence(view))
            .collect();
        let has_begun = |tracked: &FaultTrack| tracked.planned().is_some();
        if missing.is_empty() && !view.faults.iter().any(has_begun) {
            return Vec::new();
        }
        vec![Obligations::new(CheckId::FAULTS, whole_network(missing))]
    }
}

/// Returns a finding if a step's fault needs a running target, which the fault of an earlier step keeps down until its
/// duration has elapsed. A probe may then mistake the earlier fault's effect for that of the new one.
fn check_targets_run(view: &View, tracked: &FaultTrack) -> Option<DraftFinding> {
    let step = tracked.step()?;
    if !tracked.impact().needs_running_targets() || tracked.impact().upgrades() || tracked.repeat_of().is_some() {
        return None;
    }
    let mut certain = view.quorum.safety().set.iter().map(|fault| &view.faults[*fault]);
    certain.find_map(|other| {
        let is_timed = other.step()? < step && matches!(other.fault().duration, FaultDuration::For(_));
        // Pausing a paused node extends the pause.
        let keeps_down = other.impact().stops_running() && !(other.impact().pauses() && tracked.impact().pauses());
        if !is_timed || !keeps_down {
            return None;
        }
        let node = *tracked
            .targets()
            .iter()
            .find(|node_id| other.targets().contains(node_id))?;
        let expected = format!("\"{}\" acts on a running node", tracked.fault().id);
        let observed = format!("the node was still down because of \"{}\"", other.fault().id);
        let draft = DraftFinding::new(FindingCode::EvidenceFaultUnverified, view.run.now(), expected, observed);
        Some(draft.on_node(node).in_step(step))
    })
}

fn missing_probes(view: &View, tracked: &FaultTrack) -> Vec<DraftFinding> {
    let id = &tracked.fault().id;
    let mut missing = Vec::new();
    if let (Some(planned), None) = (tracked.planned(), tracked.verified())
        && tracked.fault().duration != FaultDuration::Immediate
    {
        let expected = format!("a probe confirms the effect of \"{id}\"");
        missing.push(DraftFinding::new(
            FindingCode::EvidenceFaultUnverified,
            planned,
            expected,
            UNCONFIRMED,
        ));
    }
    let has_step_ended = tracked.step().is_some_and(|step| view.steps[step].ended().is_some());
    if tracked.is_pending_repeat() && tracked.planned().is_none() && has_step_ended {
        let expected = format!("\"{id}\" starts at its scheduled time");
        missing.push(DraftFinding::new(
            FindingCode::EvidenceNotEvaluated,
            view.run.now(),
            expected,
            "the fault was never injected",
        ));
    }
    let ended = tracked
        .reverted()
        .or(tracked.verified().filter(|_| !tracked.may_persist()));
    if let (Some(reverted), None) = (ended, tracked.revert_verified()) {
        let expected = format!("a probe confirms the revert of \"{id}\"");
        missing.push(DraftFinding::new(
            FindingCode::EvidenceRevertUnverified,
            reverted,
            expected,
            UNCONFIRMED,
        ));
    }
    missing.into_iter().map(|draft| draft.in_step(tracked.step())).collect()
}

/// Returns a finding if the chaos schedule has faults but none was verified.
fn missing_chaos_evidence(view: &View) -> Option<DraftFinding> {
    let scheduled = || view.faults.iter().filter(|tracked| tracked.step().is_none());
    let all = scheduled().count();
    if all == 0 || scheduled().any(|tracked| tracked.verified().is_some()) {
        return None;
    }
    let skipped = scheduled().filter(|tracked| tracked.skipped().is_some()).count();
    let (expected, since) = (
        "at least one verified chaos fault",
        view.run.ready().unwrap_or(view.run.now()),
    );
    let observed = format!("none of the {all} scheduled faults was verified; {skipped} were skipped");
    let draft = DraftFinding::new(FindingCode::EvidenceNoFaultsInjected, since, expected, observed);
    Some(draft)
}
