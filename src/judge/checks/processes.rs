//! `restarts`: a step or a fault accounts for every exit and restart of a process.

mod saved_state;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{NodeEvent, Record, Sample};
use trialnet_model::{Invariant, NodeName};

pub(super) use self::saved_state::is_caused_by_saved_state;
use self::saved_state::{has_failed_on_saved_state, has_new_settings};
use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::draft::{DraftFinding, Symptom};
use crate::excuses::execution::find_failed_execution;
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
            let evaluation = match view.exemptions().of_exit(node_id, None) {
                Some(exemption) => Evaluation::Exempt(exemption),
                None if !view.nodes[node_id].started() => Evaluation::Exempt(Exemption::LateStart),
                None => Evaluation::Fine,
            };
            ledger.record(view, RESTARTS, Some(node_id), evaluation);
        }
        // The processes are gone with the infrastructure, which has its own finding.
        if view.run.infra_lost() {
            return;
        }
        let Some((check, node_id, mut draft)) = find_violation(view, record) else {
            return;
        };
        if !view.nodes.is_service(node_id) {
            draft = draft.at_height(view.nodes[node_id].polls().max_height());
        }
        ledger.report(view, check, draft.on_node(node_id).with_symptom(Symptom::Error));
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

/// Returns the check, the node and the finding if `record` is an exit or a restart that nothing accounts for.
fn find_violation(view: &View, record: &Record) -> Option<(CheckId, NodeId, DraftFinding)> {
    if let Some(node) = find_failed_execution(view, record) {
        let code = FindingCode::Infra(InfraCode::ExitAtStart);
        let exit = view.nodes[node].process().exit().unwrap_or_default();
        let draft = DraftFinding::new(code, view.run.now(), "the host can execute the node's binary", exit);
        return Some((RESTARTS, node, draft));
    }
    match view.change {
        Some(Change::UnexpectedExit(_)) if is_expected_refusal(view, record) => None,
        Some(Change::UnexpectedExit(node)) if view.nodes[node].is_started_by_fault() => {
            Some((CheckId::FAULTS, node, fault_node_exit_draft(view, node)))
        }
        Some(Change::UnexpectedExit(node)) => Some((RESTARTS, node, exit_draft(view, node, record))),
        Some(Change::UnexpectedRestart(node, generation)) => {
            Some((RESTARTS, node, restart_draft(view, node, generation)))
        }
        Some(Change::UntargetedStop(node)) => {
            let code = FindingCode::Infra(InfraCode::FaultExceededScope);
            let expected = "faults affect only their targets";
            let observed = "the process was terminated, but no step targets this node";
            let draft = DraftFinding::new(code, view.run.now(), expected, observed);
            Some((CheckId::FAULTS, node, draft))
        }
        _ => None,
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
    let draft = DraftFinding::not_evaluated(view, expected, reason);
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
    let mut active = view.faults.current().filter(|tracked| tracked.is_declared());
    active
        .find(|tracked| tracked.fault().started_nodes().contains(node))?
        .fault()
        .expected_refusal()
}

/// Whether `record` is an exit with the error that a fault expects of its node.
fn is_expected_refusal(view: &View, record: &Record) -> bool {
    let Record::Node {
        node,
        event: NodeEvent::Exited { code, tail, cause, .. },
    } = record
    else {
        return false;
    };
    if *code == Some(0) {
        return false;
    }
    let Some(refusal) = find_expected_refusal(view, node) else {
        return false;
    };
    cause
        .as_ref()
        .or(tail.last())
        .is_some_and(|error| error.contains(refusal))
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
    let process = view.nodes[node].process();
    let exit = process.exit().unwrap_or_default();
    let is_past_startup = view.chain.is_past_startup(&view.run, &view.nodes);
    // An exit during startup usually means that the node was set up wrongly, for which the chain is not blamed.
    let code = if view.nodes.is_service(node) {
        FindingCode::Infra(InfraCode::ServiceExited)
    } else if is_past_startup || has_failed_on_saved_state(view, node, record) {
        FindingCode::LivenessExit
    } else {
        FindingCode::Infra(InfraCode::ExitAtStart)
    };
    let expected = if is_past_startup {
        "no unexpected exit"
    } else if process.exit_code() == Some(127) {
        // The dynamic loader exits with 127 if it cannot find a library.
        "no unexpected exit (nodes get a clean environment; set variables such as LD_LIBRARY_PATH in `env`)"
    } else if code == FindingCode::LivenessExit {
        "the node starts from the saved state"
    } else if code == FindingCode::Infra(InfraCode::ExitAtStart) && has_new_settings(view, node) {
        "no unexpected exit (the node's arguments or configuration have changed since its state was saved)"
    } else {
        "no unexpected exit"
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
    let is_required = service.is_some_and(|service| !service.required_by.is_empty());
    let normal_wait = view
        .quorum
        .stall_limit(&view.run)
        .min(MAX_GAP + view.run.plan().network.block_time);
    let is_cause = is_required && exit.since.since(last_block) <= normal_wait;
    let has_progressed = last_block > exit.since + view.run.plan().poll_interval();
    must_progress && !is_cause && !has_progressed
}
