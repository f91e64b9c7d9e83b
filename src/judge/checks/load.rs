//! `load`: each load sends its transactions, and the chain accepts and commits some of them.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::load::Limit;
use trialnet_model::record::{Phase, Record, StepState};
use trialnet_model::verdict::{Class, MandatoryCheck};
use trialnet_model::{Action, Load, Ms, Step};

use crate::check::{Check, CheckId};
use crate::draft::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger, Subject};
use crate::load::LoadView;
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::load::LoadOutcome;

const LOAD: CheckId = CheckId::Mandatory(MandatoryCheck::Load);
/// How many blocks may follow the last one that was read for a load whose backlog lasts.
const LAST_BLOCKS: u64 = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Loads {
    /// The state of each load's commits at the end of the run.
    results: Vec<(Subject, Obligation)>,
}

impl Check for Loads {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::Step {
                step,
                state: StepState::Ended,
            } => {
                if let Some(draft) = check_sending(view, *step) {
                    ledger.report(view, LOAD, draft);
                }
            }
            // A run that has failed gives its last transactions no time to be committed.
            Record::Phase(Phase::TearingDown) if has_completed_steps(view, ledger) => {
                for step in &view.run.plan().steps {
                    self.check_commits(view, step, ledger);
                }
            }
            _ => {}
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let has_load = view
            .run
            .plan()
            .steps
            .iter()
            .any(|step| matches!(&step.action, Action::Load(load) if load.is_measured()));
        if !has_load {
            return Vec::new();
        }
        vec![Obligations::new(LOAD, self.results.clone())]
    }
}

impl Loads {
    fn check_commits(&mut self, view: &View, step: &Step, ledger: &mut Ledger) {
        let Action::Load(Load { id, .. }) = &step.action else {
            return;
        };
        let Some(load) = LoadView::find(view, id) else { return };
        let failure = view.txs.by_id().get(id).and_then(|tx| tx.failure());
        let outcome = load.check_commits(failure.is_some());
        let draft = match (outcome, find_backlog(view, step)) {
            (LoadOutcome::Missed(_), Some(other)) => Some(backlog_draft(view, step.index, other)),
            _ => outcome_draft(view, step.index, outcome).or_else(|| check_ramp(view, step, &load, ledger)),
        };
        let state = match draft {
            Some(mut draft) => {
                if let Some(failure) = failure {
                    draft.observed = format!("{}; {failure}", draft.observed);
                }
                ledger.report(view, LOAD, draft.clone());
                Obligation::unchecked(draft)
            }
            None if outcome == LoadOutcome::Waived => Obligation::waived("the chain has no query that shows commits"),
            None if let Some(reason) = describe_disturbed_ramp(&load, ledger) => Obligation::Waived(reason),
            None => {
                ledger.record(view, LOAD, None, Evaluation::Fine);
                Obligation::Evaluated
            }
        };
        self.results.push((None, state));
    }
}

/// Returns the ID of another load than that of `own` whose transactions are in the last blocks of the run. The run has
/// waited for commits since all loads ended, so the chain is still working off that load's backlog.
fn find_backlog<'a>(view: &'a View, own: &Step) -> Option<&'a str> {
    for step in view.run.plan().steps.iter().filter(|step| step.index != own.index) {
        if let Action::Load(load) = &step.action
            && let Some(last) = view.steps[step.index]
                .load()
                .commits_by_height(load)
                .by_height
                .keys()
                .next_back()
            && last.saturating_add(LAST_BLOCKS) >= view.chain.quorum_height()
        {
            return Some(&load.id);
        }
    }
    None
}

fn backlog_draft(view: &View, step: usize, other: &str) -> DraftFinding {
    let expected = "the chain gets to the load's transactions before the run ends";
    let observed =
        format!("they were still behind the backlog of \"{other}\"; raise `timeouts.settle`, or wait for that");
    let since = view.steps.began(&view.run, step);
    DraftFinding::new(FindingCode::EvidenceNotEvaluated, since, expected, observed).in_step(step)
}

/// Whether the run has come to the end of its steps without a failure or an interruption.
fn has_completed_steps(view: &View, ledger: &Ledger) -> bool {
    view.run.settling().is_some()
        && !view.run.interrupted()
        && ledger
            .findings()
            .entries()
            .all(|entry| entry.class() >= Class::Inconclusive)
}

/// Names the fault that has kept a ramp from finding its limit, if any.
fn describe_disturbed_ramp(load: &LoadView<'_>, ledger: &Ledger) -> Option<String> {
    let ramp = load.ramp(ledger.findings().starvation())?;
    if ramp.limit != Some(Limit::Fault) {
        return None;
    }
    let fault = load.find_disturbance(Ms(0), load.end())?.fault();
    Some(format!(
        "{} `{}` disturbed the ramp, so its limit is unknown",
        fault.keyword(),
        fault.id
    ))
}

/// Returns the finding for a ramp that has no result: the chain did not sustain its first rate, or a stage is unknown.
fn check_ramp(view: &View, step: &Step, load: &LoadView<'_>, ledger: &Ledger) -> Option<DraftFinding> {
    let Action::Load(planned) = &step.action else {
        return None;
    };
    let ramp = load.ramp(ledger.findings().starvation())?;
    let since = view.steps.began(&view.run, step.index);
    let observed = format!("{ramp}; {}", view.steps[step.index].load().describe());
    let expected = format!(
        "the chain sustains the first rate of the ramp, {} tx/s",
        planned.ramp.first()?
    );
    let is_complete = load.ramp_stages(ledger.findings().starvation()).len() == planned.ramp.len();
    let draft = match (ramp.sustained, ramp.limit) {
        // The obligation is waived instead.
        (_, Some(Limit::Fault)) => return None,
        // A sustained rate is a result if the ramp has found its limit, or has no more stages.
        (Some(_), Some(_)) => return None,
        (Some(_), None) if is_complete => return None,
        (_, None) => {
            let expected = "the commits of each stage of the ramp";
            DraftFinding::new(FindingCode::EvidenceNotEvaluated, since, expected, observed)
        }
        (None, Some(Limit::Trialnet)) => DraftFinding::new(FindingCode::EvidenceLoadShort, since, expected, observed),
        (None, Some(_)) => DraftFinding::new(FindingCode::ExpectLoad, since, expected, observed)
            .with_symptom(Symptom::TooSlow { since }),
    };
    Some(draft.in_step(step.index))
}

/// Returns the finding for a finished load if none of its transactions was accepted, or too few were sent.
fn check_sending(view: &View, step: usize) -> Option<DraftFinding> {
    let Action::Load(load) = &view.run.plan().steps.get(step)?.action else {
        return None;
    };
    let track = &view.steps[step];
    if track.began().is_none() || view.run.infra_lost() {
        return None;
    }
    let (_, counts) = track.load().counts().last()?;
    let sent = counts.sent.saturating_sub(counts.undelivered);
    outcome_draft(view, step, track.load().check_acceptance()).or_else(|| check_load_rate(view, step, load, sent))
}

fn outcome_draft(view: &View, step: usize, outcome: LoadOutcome) -> Option<DraftFinding> {
    let since = view.steps.began(&view.run, step);
    let observed = view.steps[step].load().describe();
    let draft = match outcome {
        LoadOutcome::Held | LoadOutcome::Waived => return None,
        LoadOutcome::Failed(expected) => DraftFinding::new(FindingCode::ExpectLoad, since, expected, observed),
        LoadOutcome::Missed(expected) => DraftFinding::new(FindingCode::ExpectLoad, since, expected, observed)
            .with_symptom(Symptom::TooSlow { since }),
        LoadOutcome::Unknown(expected) => DraftFinding::new(
            FindingCode::EvidenceNotEvaluated,
            since,
            format!("responses that show whether {expected}"),
            observed,
        ),
    };
    Some(draft.in_step(step))
}

/// Reports a load that sent less than half of its transactions, which happens if the nodes or the host are too
/// slow.
fn check_load_rate(view: &View, step: usize, load: &Load, sent: u64) -> Option<DraftFinding> {
    // Each stage of a ramp names its own limit.
    if !load.ramp.is_empty() {
        return None;
    }
    let began = view.steps.began(&view.run, step);
    let lasted = measure_duration(view, step, load);
    let requested = load.rate * lasted.0 as f64 / 1000.0;
    // A fault that blocks a node's RPC also holds up the requests to it.
    let mut nodes = load.nodes.iter().filter_map(|name| view.nodes.id_of(name));
    let blocked = nodes.any(|node| view.faults.was_rpc_blocked(node, began));
    // Behind a Service, so does a fault on any other node, or on a port.
    let blocked = blocked || load.service.is_some() && view.faults.were_clients_held_up(began);
    if blocked || sent as f64 >= requested / 2.0 {
        return None;
    }
    let rate = load.rate;
    let expected = format!("about {requested:.0} transactions are sent: {rate} per second for {lasted}");
    let observed = view.steps[step].load().describe();
    Some(DraftFinding::new(FindingCode::EvidenceLoadShort, began, expected, observed).in_step(step))
}

/// Returns for how long the `load` of `step` was meant to send.
fn measure_duration(view: &View, step: usize, load: &Load) -> Ms {
    let began = view.steps.began(&view.run, step);
    // A load without a duration lasts until all other steps and faults have ended. After that it only waits for
    // responses.
    let others = view.steps.iter().enumerate().filter(|(other, _)| *other != step);
    let faults = view.faults.iter().filter_map(|tracked| tracked.revert_verified());
    let last_end = others.filter_map(|(_, track)| track.ended()).chain(faults).max();
    let planned = load.duration.unwrap_or(last_end.unwrap_or(view.run.now()).since(began));
    // The end of the run also ends a load that was sent to it.
    if view.run.plan().is_sent(step) {
        return planned.min(view.run.now().since(began));
    }
    planned
}
