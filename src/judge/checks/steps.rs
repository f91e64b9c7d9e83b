//! `steps`: the network becomes ready, and every step completes as the scenario assumes. Also reports the failures that
//! the engine and the backend have recorded.

use trialnet_model::codes::{Dependency, FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::record::{Record, RpcFailure, StepState, UpgradeState};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Ms, Snapshot, Step};

use crate::check::{Check, CheckId};
use crate::checks::processes::is_caused_by_saved_state;
use crate::checks::recovery::hung_at_start_draft;
use crate::expect::conditions::describe_condition;
use crate::explain::fatal_error_draft;
use crate::findings::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, whole_network};
use crate::text::join_list;
use crate::view::View;
use crate::view::assumptions::{ExcessOutage, MIN_OVERLAP, PowerMismatch};
use crate::view::change::Change;
use crate::view::steps::has_expectation;

#[derive(Clone, Debug)]
pub(super) struct Steps;

impl Check for Steps {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let is_open = view.run.closed().is_none();
        match &view.change {
            Some(Change::ExcessOutage(outage)) => drop(ledger.report(view, CheckId::STEPS, outage_draft(view, outage))),
            Some(Change::PowerMismatch(mismatch)) => ledger.report_on_run(view, mismatch_draft(view, mismatch)),
            _ => {}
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
            let is_accounted_for =
                track.ended().is_some() || step.remote().is_some() || has_expectation(step) && track.began().is_some();
            if !is_accounted_for {
                missing.push(unfinished_step_draft(view, step));
            }
        }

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

fn outage_draft(view: &View, outage: &ExcessOutage) -> DraftFinding {
    let ExcessOutage {
        limit, nodes, since, ..
    } = outage;
    let expected = format!("at most {limit} of the rollout's nodes are unavailable at the same time");
    let observed = format!(
        "{} did not respond for {}",
        join_list(view.nodes.names(nodes)),
        format_duration(outage.until.since(*since))
    );
    let draft = DraftFinding::new(FindingCode::ExpectMaxUnavailable, *since, expected, observed).in_step(outage.step);
    // On an overloaded host, the polls of a healthy node time out too.
    let streaks = nodes.iter().filter_map(|node| view.nodes[*node].polls().rpc_failure());
    if streaks.filter(|streak| streak.cause != RpcFailure::Timeout).count() <= *limit {
        return draft.after_timeout(MIN_OVERLAP);
    }
    draft
}

/// Returns the finding for voting powers under which the scenario's quorum analysis is not valid.
fn mismatch_draft(view: &View, mismatch: &PowerMismatch) -> DraftFinding {
    let (code, expected, observed) = match mismatch {
        PowerMismatch::Jailed(nodes) => {
            let mut observed = format!(
                "the chain removed the voting power of {}",
                join_list(view.nodes.names(nodes))
            );
            if mismatch
                .node()
                .is_some_and(|node| view.exemptions().of_double_sign(node).is_some())
            {
                observed.push_str("; if it double-signed, declare that with `expect.evidence`");
            }
            let expected = "validators keep their power unless a step changes it";
            (InfraCode::Jailed, expected.to_owned(), observed)
        }
        PowerMismatch::OtherValidators(number) => {
            let observed = format!(
                "the validator set in the nodes' `data` ({}) has none of the scenario's keys; convert the data with \
                 `data.convert`, or start from an export with `genesis.from` alone",
                trialnet_model::count(*number, "validator")
            );
            (InfraCode::SavedState, String::new(), observed)
        }
        PowerMismatch::Attached { declared, observed, .. } => {
            let list = |powers: &[u64]| join_list(powers.iter().map(u64::to_string));
            let expected = format!("validators with the scenario's voting powers: {}", list(declared));
            (
                InfraCode::AttachPowers,
                expected,
                format!("voting powers {}", list(observed)),
            )
        }
    };
    DraftFinding::new(code.into(), view.run.now(), expected, observed).on_node(mismatch.node())
}

/// Returns the fatal error that has caused a start timeout, if all nodes respond. They have then accepted their
/// configuration and genesis, so the error is a failure of the chain, as it would be at any later height. So is the
/// fatal error that a saved state has caused.
fn find_failure_of_first_block(view: &View, code: InfraCode) -> Option<DraftFinding> {
    let all_respond = view.list_unresponsive_initial_nodes().is_empty();
    let is_of_chain = |draft: &DraftFinding| {
        all_respond || (draft.node).is_some_and(|node| is_caused_by_saved_state(view, node, &draft.observed, true))
    };
    let mut draft =
        fatal_error_draft(view, None).filter(|draft| code == InfraCode::StartTimeout && is_of_chain(draft))?;
    let timeout = view.run.plan().timeouts.start;
    draft.expected = format!("blocks within timeouts.start = {timeout}, and {}", draft.expected);
    Some(draft)
}

/// Returns the finding for a step that has not begun or not ended.
pub(crate) fn unfinished_step_draft(view: &View, step: &Step) -> DraftFinding {
    let expected = format!("step {} ({}) completes", step.index + 1, step_title(step));
    let (since, observed) = match view.steps[step.index].began() {
        Some(at) => (at, "the step did not finish"),
        None => (view.run.now(), "the step never started"),
    };
    DraftFinding::new(FindingCode::EvidenceNotEvaluated, since, expected, observed).in_step(step.index)
}

/// Returns the finding for a failed step and the check that it belongs to, unless another finding reports its cause.
fn step_failure(view: &View, step: usize, state: &StepState, ledger: &Ledger) -> Option<(CheckId, DraftFinding)> {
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
    if ledger.findings().has_for_step(*code, step)
        || view.faults.explains_step_failure(&view.run, &view.nodes, *code, step)
    {
        return None;
    }
    match (&view.run.plan().steps[step].action, code) {
        (Action::Tx(tx), FindingCode::Infra(InfraCode::Rpc))
            if view
                .nodes
                .id_of(&tx.node)
                .is_some_and(|node| ledger.reports_down(view, node)) =>
        {
            return None;
        }
        (Action::Start { nodes }, FindingCode::Infra(InfraCode::StartFailed)) => {
            if let Some(node) = view
                .nodes
                .find_hung_at_start(&view.nodes.ids_of(nodes), view.steps.began(&view.run, step))
            {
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

fn upgrade_failure(view: &View, id: &str, node: &str, rollback: bool, state: &UpgradeState) -> Option<DraftFinding> {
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
    let observed = match node.process().exit().filter(|_| node.process().alive() == Some(false)) {
        Some(exit) => format!("{observed}: {exit}"),
        None => observed.clone(),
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

pub(crate) fn step_title(step: &Step) -> String {
    if let Some(title) = step.id.as_ref().or(step.name.as_ref()) {
        return title.clone();
    }
    let list = |names: &[String]| join_list(names.iter().cloned());
    match &step.action {
        _ if let Some(change) = &step.change => change.change.to_string(),
        Action::Resource(check) => format!("expect {check}"),
        Action::Fault(fault) => fault.keyword().to_owned(),
        Action::Start { nodes } => format!("start {}", list(nodes)),
        Action::Heal { faults } => format!("heal {}", list(faults)),
        Action::Remote(remote) => format!("{} in {}", remote.keyword, remote.network),
        Action::Wait(time) => format!("wait {time}"),
        Action::Load(load) => format!("load of {}", load.describe_rate()),
        Action::Run(run) => format!("run {}", run.command),
        Action::Tx(tx) => format!("transaction to {}", tx.node),
        Action::Evict { nodes, drain } => {
            let name = if *drain { "drain" } else { "eviction" };
            format!("{name} of {} is blocked", nodes.join(", "))
        }
        Action::CorruptFiles(corrupt) => format!("corrupt {} of {}", corrupt.file, list(&corrupt.nodes)),
        Action::Snapshot(Snapshot { id, nodes, restore, .. }) => {
            let name = if *restore { "restore snapshot" } else { "snapshot" };
            format!("{name} {id} of {}", list(nodes))
        }
        Action::Mine { node, .. } => format!("mine on {node}"),
        Action::ApiOutage(time) => format!("API server outage for {time}"),
        Action::Upgrade(upgrade) => match &upgrade.keys {
            Some(KeyMove { from, to, .. }) => format!("move the key of {from} to {to}"),
            None => format!("upgrade to {}", upgrade.to),
        },
        Action::Membership(membership) => {
            let changes = membership.changes.iter();
            let changes = changes.map(|change| format!("{}={}", change.validator, change.power));
            format!("validators {}", join_list(changes))
        }
        Action::Join { id, .. } => format!("join {id}"),
        Action::Expect(expect) => format!("expect {}", describe_condition(expect)),
    }
}
