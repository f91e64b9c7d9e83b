//! `rpc`: every node is polled throughout the run, is on the same chain, and gives valid responses unless a fault
//! prevents that.

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::duration::format_duration;
use trialnet_model::record::{Record, RpcFailure, Sample};
use trialnet_model::{Ms, PORT_FORWARD_TIMEOUT};

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger, Subject};
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::nodes::polls::{MAX_GAP, describe_cause};
use crate::view::nodes::{NodeId, NodeTrack};

/// How long a node that no fault targets may fail RPC requests before it is reported. It exceeds the timeout of one
/// request (two seconds).
const RPC_FAILURE_TIMEOUT: Ms = Ms(3000);

/// How long trialnet may be unable to send a poll, for example for lack of file descriptors.
const NOT_SENT_TIMEOUT: Ms = Ms(15_000);

/// The least time for which the judge waits for the kubelet to report why a node and its supervisor are silent.
const SUPERVISOR_TIMEOUT: Ms = Ms::secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    /// The first chain ID that any node reported.
    chain_id: Option<String>,
    /// Since when each node has reported a validator set without voting power.
    zero_power_since: BTreeMap<NodeId, Ms>,
}

impl Check for Responses {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let (node, sent) = match record {
            Record::Sample(Sample { node, sent, .. })
            | Record::RpcFailure { node, sent, .. }
            | Record::Validators { node, sent, .. } => (node, *sent),
            _ => return,
        };
        let Some(node_id) = view.nodes.id_of(node) else { return };
        let evaluation = match record {
            Record::Sample(sample) => self.evaluate_response(view, node_id, sample, ledger),
            Record::RpcFailure { .. } => evaluate_failure(view, node_id, ledger),
            _ => {
                self.track_zero_power(view, node_id, sent);
                return;
            }
        };
        // A gap is reported once, at the poll that ends it.
        if let Some((from, to)) = view.nodes[node_id].polls().long_gap()
            && to == sent
        {
            let mut draft = gap_draft(view, node_id, from, to);
            if let Some(delay) = ledger.findings().starvation().longest_poll_delay(from) {
                draft.observed = format!("{}; polls were up to {} late", draft.observed, format_duration(delay));
            }
            ledger.report_on_run(view, draft);
        }
        ledger.record(view, CheckId::RPC, Some(node_id), evaluation);
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        vec![Obligations::continuous(CheckId::RPC, each_polled_node(view))]
    }
}

impl Responses {
    fn track_zero_power(&mut self, view: &View, node: NodeId, sent: Ms) {
        if view.nodes[node].answers().zero_power() {
            self.zero_power_since.entry(node).or_insert(sent);
        } else {
            self.zero_power_since.remove(&node);
        }
    }

    fn evaluate_response(&mut self, view: &View, node: NodeId, sample: &Sample, ledger: &Ledger) -> Evaluation {
        if let Some(draft) = self.find_other_chain(view, &sample.chain) {
            return draft.on_node(node).into();
        }
        let exemption = view.exemptions().of_rpc(node);
        if let Some(since) = self.zero_power_since.get_mut(&node) {
            // The timeout runs only while the node must give valid responses.
            if exemption.is_some() || view.run.ready().is_none() {
                *since = sample.sent;
            }
            let Some(since) = ledger.timeout_start(CheckId::RPC, Some(node), *since) else {
                return Evaluation::StillViolated;
            };
            if sample.sent.since(since) > RPC_FAILURE_TIMEOUT {
                return zero_power_draft(view, node, since, sample.sent).into();
            }
        }
        exemption.map_or(Evaluation::Fine, Evaluation::Exempt)
    }

    fn find_other_chain(&mut self, view: &View, chain: &str) -> Option<DraftFinding> {
        if chain.is_empty() {
            return None;
        }
        let known = self.chain_id.get_or_insert_with(|| chain.to_owned());
        if known == chain {
            return None;
        }
        let code = FindingCode::Infra(InfraCode::OtherChain);
        let expected = format!("chain ID {known}, as on the other nodes");
        Some(DraftFinding::new(
            code,
            view.run.now(),
            expected,
            format!("chain ID {chain}"),
        ))
    }
}

fn zero_power_draft(view: &View, node: NodeId, since: Ms, until: Ms) -> DraftFinding {
    let expected = "a validator set with voting power, as no active fault prevents it";
    let observed = format!(
        "the node reported a validator set without any voting power for {}",
        format_duration(until.since(since))
    );
    let draft = DraftFinding::new(FindingCode::LivenessInvalidResponse, since, expected, observed);
    draft.on_node(node).at_height(view.nodes[node].polls().max_height())
}

/// Evaluates a failed status poll of `node_id`. Polls may fail for a short time.
fn evaluate_failure(view: &View, node_id: NodeId, ledger: &Ledger) -> Evaluation {
    if let Some(exemption) = view.exemptions().of_rpc(node_id) {
        return Evaluation::Exempt(exemption);
    }
    let node = &view.nodes[node_id];
    let Some(streak) = node.polls().rpc_failure() else {
        return Evaluation::Fine;
    };
    // Until the network is ready, `timeouts.start` applies instead.
    let Some(ready) = view.run.ready() else {
        return Evaluation::Fine;
    };
    // Trialnet's connection gets as long to recover as a node does.
    let settle = view.run.plan().timeouts.settle;
    let reconnection = PORT_FORWARD_TIMEOUT.max(settle);
    let (code, mut timeout) = match streak.cause {
        RpcFailure::PortForward => (FindingCode::Infra(InfraCode::PortForward), reconnection),
        RpcFailure::NotSent => (FindingCode::Infra(InfraCode::Rpc), NOT_SENT_TIMEOUT),
        RpcFailure::Opening if node.process().is_unsupervised() && is_every_node_disconnected(view) => (
            FindingCode::Infra(InfraCode::PortForward),
            SUPERVISOR_TIMEOUT.max(settle),
        ),
        _ if node.process().is_unsupervised() => (
            FindingCode::Infra(InfraCode::AgentTimeout),
            SUPERVISOR_TIMEOUT.max(settle),
        ),
        // The port-forward ends in the supervisor, so a silent supervisor explains this too.
        RpcFailure::Opening => (FindingCode::Infra(InfraCode::PortForward), reconnection),
        RpcFailure::Timeout => (FindingCode::LivenessHang, RPC_FAILURE_TIMEOUT),
        RpcFailure::Refused | RpcFailure::Broken | RpcFailure::InvalidResponse => {
            (FindingCode::LivenessUnreachable, RPC_FAILURE_TIMEOUT)
        }
    };
    // An election may take as long as the chain may go without a block.
    if view.exemptions().may_lack_leader(node_id) && view.exemptions().may_cause_election() {
        timeout = timeout.max(view.quorum.stall_limit(&view.run));
    }
    // If slow port-forwards alternate with the node's own timeouts, neither kind lasts long enough by itself.
    let began = match streak.cause {
        RpcFailure::Opening => streak.unanswered_since,
        // A poll may wait behind trialnet's other requests, or for a sync that trialnet holds.
        RpcFailure::Timeout => (streak.since)
            .max(node.answers().last_read())
            .max(node.process().held_sync().end),
        _ => streak.since,
    };
    let Some(since) = ledger.timeout_start(CheckId::RPC, Some(node_id), began.max(ready)) else {
        return Evaluation::StillViolated;
    };
    let duration = streak.last.since(since);
    if duration <= timeout {
        return Evaluation::Fine;
    }
    let process = match node.process().alive() {
        _ if node.process().is_unsupervised() => ", and its supervisor does not answer",
        Some(true) => " while its process is running",
        Some(false) => ", and its process has exited",
        None => "",
    };
    let detail = match streak.detail.as_str() {
        "" => String::new(),
        detail => format!(" ({detail})"),
    };
    let mut observed = format!(
        "{} for {}{process}{detail}",
        describe_cause(streak.cause),
        format_duration(duration)
    );
    if code == FindingCode::Infra(InfraCode::PortForward) && is_every_node_disconnected(view) {
        observed.push_str("; no other node can be reached either, so check the connection to the API server");
    }
    let expected = if node.is_disconnected() {
        "a connection from trialnet to the node"
    } else {
        "an RPC response"
    };
    let key = match code {
        FindingCode::Infra(InfraCode::PortForward | InfraCode::AgentTimeout) => " (`timeouts.settle` raises this)",
        _ => "",
    };
    let expected = format!("{expected} at least every {timeout}{key}, as no active fault prevents it");
    let draft = DraftFinding::new(code, since, expected, observed).after_timeout(timeout);
    draft.on_node(node_id).at_height(node.polls().max_height()).into()
}

/// Returns whether several nodes are running and none can be reached. Their common path is then the likely cause.
fn is_every_node_disconnected(view: &View) -> bool {
    let running = || view.nodes.iter().filter(|node| node.process().alive() == Some(true));
    running().count() > 1 && running().all(NodeTrack::is_disconnected)
}

/// Returns the obligations of a check that reads the status polls. The evaluations decide on a node that has responded,
/// and was polled without a break that could hide a violation.
pub(crate) fn each_polled_node(view: &View) -> Vec<(Subject, Obligation)> {
    let Some(ready) = view.run.ready() else {
        return vec![(None, Obligation::Unchecked(None))];
    };
    if view.nodes.iter().all(|node| node.polls().last().is_none()) {
        let draft = DraftFinding::new(
            FindingCode::EvidenceNoSamples,
            ready,
            "responses to the status polls",
            "no node responded to any poll",
        );
        return vec![(None, Obligation::unchecked(draft))];
    }
    each_node(view, |node| polled_node_obligation(view, node, ready))
}

/// Returns the obligation of one node in a network that became `ready` at that time.
fn polled_node_obligation(view: &View, node_id: NodeId, ready: Ms) -> Obligation {
    let polls = view.nodes[node_id].polls();
    let left_down = view.faults.why_left_down(&view.nodes, node_id);
    if polls.last().is_none() {
        if let Some(reason) = left_down {
            return Obligation::Waived(reason);
        }
        let expected = "a response from each started node that no fault targets";
        let draft = DraftFinding::new(
            FindingCode::EvidenceUnreachable,
            ready,
            expected,
            "the node never responded",
        );
        return Obligation::unchecked(draft.on_node(node_id));
    }
    if let Some((from, to)) = polls.long_gap() {
        return Obligation::unchecked(gap_draft(view, node_id, from, to));
    }
    // No poll ends a gap that lasts until the end of the run.
    let end = view.run.closed().unwrap_or(view.run.now());
    let last_polled = polls.last_polled().unwrap_or(ready);
    if left_down.is_none() && end.since(last_polled) > MAX_GAP.max(view.run.plan().invariants.max_stall) {
        return Obligation::unchecked(gap_draft(view, node_id, last_polled, end));
    }
    Obligation::Evaluated
}

fn gap_draft(view: &View, node: NodeId, from: Ms, to: Ms) -> DraftFinding {
    let expected = format!("an observation at least every {MAX_GAP}");
    let observed = format!("no observation for {}", format_duration(to.since(from)));
    let draft = DraftFinding::new(FindingCode::EvidenceGap, from, expected, observed);
    draft.on_node(node).at_height(view.nodes[node].polls().max_height())
}
