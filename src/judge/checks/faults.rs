//! `faults`: a probe confirms the effect and the revert of every fault.

use trialnet_model::FaultDuration;
use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{FaultState, Record};

use crate::check::{Check, CheckId};
use crate::checks::recovery::hung_at_start_draft;
use crate::draft::DraftFinding;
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
        // The finding names a node only if it is clear which.
        let mut node = match tracked.targets()[..] {
            [only] => Some(only),
            _ => None,
        };
        let (code, expected) = match state {
            FaultState::Verified => {
                let evaluation = check_targets_run(view, tracked).map_or(Evaluation::Fine, Evaluation::from);
                ledger.record(view, CheckId::FAULTS, None, evaluation);
                return;
            }
            FaultState::RevertVerified => {
                ledger.record(view, CheckId::FAULTS, None, Evaluation::Fine);
                return;
            }
            FaultState::NoEffect => (
                FindingCode::Infra(InfraCode::FaultNoEffect),
                format!("a probe confirms the effect of {fault} until its revert"),
            ),
            FaultState::ExceededScope => {
                // In this state, the record's targets are the nodes that the fault has affected by mistake.
                node = view.nodes.ids_of(targets).first().copied().or(node);
                (
                    FindingCode::Infra(InfraCode::FaultExceededScope),
                    format!("{fault} has only its declared effect"),
                )
            }
            FaultState::RevertFailed => {
                // A node that runs but does not respond is a failure of the chain, not of the revert.
                let planned = tracked.planned().unwrap_or(view.run.now());
                if let Some(hung) = view.nodes.find_hung_at_start(tracked.targets(), planned) {
                    let draft = hung_at_start_draft(view, hung, tracked.restart_wait_began());
                    ledger.report(view, CheckId::RECOVERY, draft);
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
        // The failure of the fault's step may have been recorded first.
        if let Some(step) = tracked.step()
            && ledger.findings().has_for_step(code, step)
        {
            return;
        }
        let height = match node {
            Some(node) => view.nodes[node].polls().max_height(),
            None => view.chain.quorum_height(),
        };
        let mut draft = DraftFinding::new(code, view.run.now(), expected, detail).in_step(tracked.step());
        if height > 0 {
            draft = draft.at_height(height);
        }
        ledger.report(view, CheckId::FAULTS, draft.on_node(node));
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let working = view.faults.iter().filter(|tracked| !tracked.has_failed());
        let missing: Vec<DraftFinding> = working
            .flat_map(|tracked| missing_probes(view, tracked))
            .chain(missing_chaos_evidence(view))
            .collect();
        let has_faults = view.faults.iter().any(|tracked| tracked.planned().is_some());
        if missing.is_empty() && !has_faults {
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
    // The faults that are certainly in effect.
    for fault in &view.quorum.safety().set {
        let other = &view.faults[*fault];
        let is_earlier = other.step().is_some_and(|other_step| other_step < step);
        let is_timed = matches!(other.fault().duration, FaultDuration::For(_));
        // Pausing a paused node extends the pause.
        let keeps_down = other.impact().stops_running() && !(other.impact().pauses() && tracked.impact().pauses());
        if !is_earlier || !is_timed || !keeps_down {
            continue;
        }
        if let Some(&node) = tracked.targets().iter().find(|node| other.targets().contains(node)) {
            let expected = format!("\"{}\" acts on a running node", tracked.fault().id);
            let observed = format!("the node was still down because of \"{}\"", other.fault().id);
            let draft = DraftFinding::new(FindingCode::EvidenceFaultUnverified, view.run.now(), expected, observed);
            return Some(draft.on_node(node).in_step(step));
        }
    }
    None
}

fn missing_probes(view: &View, tracked: &FaultTrack) -> Vec<DraftFinding> {
    let id = &tracked.fault().id;
    let mut missing = Vec::new();
    if let Some(planned) = tracked.planned()
        && tracked.verified().is_none()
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
        missing.push(DraftFinding::not_evaluated(
            view,
            expected,
            "the fault was never injected",
        ));
    }
    let ended = match tracked.reverted() {
        // A fault that must not outlast the run owes a revert from the moment that it is verified.
        None if !tracked.may_persist() => tracked.verified(),
        reverted => reverted,
    };
    if let Some(reverted) = ended
        && tracked.revert_verified().is_none()
    {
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
    // The faults of the schedule are those without a step.
    let scheduled: Vec<_> = view.faults.iter().filter(|tracked| tracked.step().is_none()).collect();
    if scheduled.is_empty() || scheduled.iter().any(|tracked| tracked.verified().is_some()) {
        return None;
    }
    let all = scheduled.len();
    let skipped = scheduled.iter().filter(|tracked| tracked.skipped().is_some()).count();
    let since = view.run.ready().unwrap_or(view.run.now());
    let expected = "at least one verified chaos fault";
    let observed = format!("none of the {all} scheduled faults was verified; {skipped} were skipped");
    let draft = DraftFinding::new(FindingCode::EvidenceNoFaultsInjected, since, expected, observed);
    Some(draft)
}
