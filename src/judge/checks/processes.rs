//! `restarts`: a step or a fault accounts for every exit and restart of a process.

mod saved_state;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{NodeEvent, Record, Sample};
use trialnet_model::{Invariant, NodeName};

pub(super) use self::saved_state::is_caused_by_saved_state;
use self::saved_state::{has_failed_on_saved_state, has_new_settings};
use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::excuses::execution::find_failed_execution;
use crate::findings::{DraftFinding, Symptom};
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::change::Change;
use crate::view::exemptions::Exemption;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;

const RESTARTS: CheckId = CheckId::Invariant(Invariant::Restarts);

#[derive(Clone, Debug)]
pub(super) struct Restarts;

impl Check for Restarts {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        // Process events arrive as long as the node is polled, so each poll shows that there was no unreported exit.
        if let Record::Sample(Sample { node, .. }) | Record::RpcFailure { node, .. } = record
            && let Some(node_id) = view.nodes.id_of(node)
        {
            let is_absent = !view.nodes[node_id].started();
            let exemption = view
                .exemptions()
                .of_exit(node_id, None)
                .or(is_absent.then_some(Exemption::LateStart));
            ledger.record(
                view,
                RESTARTS,
                Some(node_id),
                exemption.map_or(Evaluation::Fine, Evaluation::Exempt),
            );
        }
        let (check, node_id, draft) = match view.change {
            _ if view.run.infra_lost() => return,
            _ if let Some(node_id) = find_failed_execution(view, record) => {
                let code = FindingCode::Infra(InfraCode::ExitAtStart);
                let exit = view.nodes[node_id].process().exit().unwrap_or_default();
                let draft = DraftFinding::new(code, view.run.now(), "the host can execute the node's binary", exit);
                (RESTARTS, node_id, draft)
            }
            Some(Change::UnexpectedExit(_)) if is_expected_refusal(view, record) => return,
            Some(Change::UnexpectedExit(node_id)) if view.nodes[node_id].is_started_by_fault() => {
                (CheckId::FAULTS, node_id, fault_node_exit_draft(view, node_id))
            }
            Some(Change::UnexpectedExit(node_id)) => (RESTARTS, node_id, exit_draft(view, node_id, record)),
            Some(Change::UnexpectedRestart(node_id, generation)) => {
                (RESTARTS, node_id, restart_draft(view, node_id, generation))
            }
            Some(Change::UntargetedStop(node_id)) => {
                let code = FindingCode::Infra(InfraCode::FaultExceededScope);
                let expected = "faults affect only their targets";
                let observed = "the process was terminated, but no step targets this node";
                (
                    CheckId::FAULTS,
                    node_id,
                    DraftFinding::new(code, view.run.now(), expected, observed),
                )
            }
            _ => return,
        };
        let height = (!view.nodes.is_service(node_id)).then_some(view.nodes[node_id].polls().max_height());
        ledger.report(
            view,
            check,
            draft.on_node(node_id).at_height(height).with_symptom(Symptom::Error),
        );
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let mut obligations = each_polled_node(view);
        for (subject, obligation) in &mut obligations {
            if matches!(obligation, Obligation::Evaluated)
                && let Some(node) = *subject
                && let Some(reason) = find_log_gap(view, node)
            {
                *obligation = incomplete_log_obligation(view, node, reason);
            }
        }
        vec![Obligations::continuous(RESTARTS, obligations)]
    }
}

/// Returns why the log of `node` may hide a fatal error, if it may.
fn find_log_gap(view: &View, node: NodeId) -> Option<&String> {
    let definition = view.run.plan().network.definition.as_ref();
    if definition.is_some_and(|definition| definition.fatal_log_patterns.is_empty())
        || view.nodes[node].is_started_by_fault()
    {
        return None;
    }
    view.logs.reads().get(&None)?.get(view.nodes[node].name())
}

fn incomplete_log_obligation(view: &View, node: NodeId, reason: &str) -> Obligation {
    // A run that ends early hardly waits for its logs.
    if view.run.auditing().is_none() {
        return Obligation::Unchecked(None);
    }
    let expected = "a complete log, to rule out a fatal error";
    let draft = DraftFinding::new(FindingCode::EvidenceNotEvaluated, view.run.now(), expected, reason);
    Obligation::unchecked(draft.on_node(node))
}

fn restart_draft(view: &View, node: NodeId, generation: u32) -> DraftFinding {
    let code = if view.nodes.is_service(node) {
        FindingCode::Infra(InfraCode::ServiceExited)
    } else {
        FindingCode::LivenessRestart
    };
    let observed = format!("a process of the node was restarted ({generation} starts in total)");
    DraftFinding::new(code, view.run.now(), "no unexpected restart", observed)
}

/// Returns the error with which a fault expects the node with this name to exit now, if any.
fn find_expected_refusal<'a>(view: &'a View, node: &NodeName) -> Option<&'a str> {
    let mut active = view.faults.iter().filter(|tracked| tracked.is_declared());
    active
        .find(|tracked| tracked.fault().started_nodes().contains(node))?
        .fault()
        .expected_refusal()
}

fn is_expected_refusal(view: &View, record: &Record) -> bool {
    let Record::Node {
        node,
        event: NodeEvent::Exited { code, tail, cause, .. },
    } = record
    else {
        return false;
    };
    let error = cause.as_ref().or(tail.last()).filter(|_| *code != Some(0));
    error
        .zip(find_expected_refusal(view, node))
        .is_some_and(|(error, text)| error.contains(text))
}

fn fault_node_exit_draft(view: &View, node: NodeId) -> DraftFinding {
    let (code, expected) = match find_expected_refusal(view, view.nodes[node].name()) {
        Some(text) => (FindingCode::ExpectTwinExit, format!("the twin exits with \"{text}\"")),
        None => (
            FindingCode::Infra(InfraCode::FaultNoEffect),
            "the twin runs until its fault is reverted".to_owned(),
        ),
    };
    DraftFinding::new(
        code,
        view.run.now(),
        expected,
        view.nodes[node].process().exit().unwrap_or_default(),
    )
}

fn exit_draft(view: &View, node: NodeId, record: &Record) -> DraftFinding {
    let exit = view.nodes[node].process().exit().unwrap_or_default();
    let code = match view.chain.is_past_startup(&view.run, &view.nodes) {
        _ if view.nodes.is_service(node) => FindingCode::Infra(InfraCode::ServiceExited),
        true => FindingCode::LivenessExit,
        false if has_failed_on_saved_state(view, node, record) => FindingCode::LivenessExit,
        false => FindingCode::Infra(InfraCode::ExitAtStart),
    };
    // The dynamic loader exits with 127 if it cannot find a library.
    let expected = match view.nodes[node].process().exit_code() {
        Some(127) if !view.chain.is_past_startup(&view.run, &view.nodes) => {
            "no unexpected exit (nodes get a clean environment; set variables such as LD_LIBRARY_PATH in `env`)"
        }
        _ if code == FindingCode::LivenessExit && !view.chain.is_past_startup(&view.run, &view.nodes) => {
            "the node starts from the saved state"
        }
        _ if code == FindingCode::Infra(InfraCode::ExitAtStart) && has_new_settings(view, node) => {
            "no unexpected exit (the node's arguments or configuration have changed since its state was saved)"
        }
        _ => "no unexpected exit",
    };
    let mut hints = view.run.plan().network.exit_hints.iter();
    let expected = match hints.find(|(text, _)| exit.contains(text.as_str())) {
        Some((_, hint)) => format!("{expected} ({hint})"),
        None => expected.to_owned(),
    };
    DraftFinding::new(code, view.run.now(), expected, exit)
}

/// Whether a halt of the chain may have caused the `exit` of a service. The run then continues until the chain has
/// either committed a block or missed a deadline.
pub(crate) fn may_follow_from_halt(view: &View, exit: &DraftFinding) -> bool {
    let must_progress = view.run.ready().is_some() && view.quorum.liveness().live_since.is_some();
    let service = exit.node.and_then(|node| view.run.plan().service_at(node.index()));
    let last_block = view.chain.quorum_grew();
    // The exit of a signer causes a halt, unless the halt came first.
    let is_cause = service.is_some_and(|service| !service.required_by.is_empty())
        && exit.since.since(last_block)
            <= view
                .quorum
                .stall_limit(&view.run)
                .min(MAX_GAP + view.run.plan().network.block_time);
    must_progress && !is_cause && last_block <= exit.since + view.run.plan().poll_interval()
}
