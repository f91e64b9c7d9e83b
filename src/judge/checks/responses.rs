//! `rpc`: every node is polled throughout the run, is on the same chain, and responds unless a fault prevents that.

use std::collections::BTreeMap;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::record::{Record, RpcFailure, Sample};
use trialnet_model::{Ms, PORT_FORWARD_TIMEOUT};

use crate::check::Check;
use crate::findings::{DraftFinding, FailureTimer, Findings};
use crate::obligations::{Proof, State, Subject, each_node};
use crate::text::format_duration;
use crate::view::View;
use crate::view::nodes::{MAX_GAP, describe_cause};

/// How long a node that no fault targets may fail RPC requests before it is reported. It exceeds the timeout of one
/// request (two seconds).
pub(super) const RPC_FAILURE_TIMEOUT: Ms = Ms(3000);

/// How long a broken port-forward may stay down before the judge reports it. The limit is longer than the time needed
/// to detect an unreachable API server, so that `infra/cluster-unreachable` is reported first.
const FORWARD_LOST_TIMEOUT: Ms = Ms(15_000);

/// How long the judge waits for the kubelet to report why both a node and its supervisor have stopped answering.
const SUPERVISOR_TIMEOUT: Ms = Ms::secs(60);

#[derive(Clone, Debug, Default)]
pub(super) struct Responses {
    timers: BTreeMap<usize, FailureTimer>,
    /// By node: when the last request for a header or an application state that it has answered was sent.
    last_read: BTreeMap<usize, Ms>,
    /// The first chain ID that any node reported.
    chain_id: Option<String>,
}

impl Check for Responses {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        if let Record::Headers { sent, .. } | Record::AppState { sent, .. } = record
            && let Some(i) = view.nodes.observed_node(record)
        {
            let last_read = self.last_read.entry(i).or_default();
            *last_read = (*last_read).max(*sent);
        }
        let (Record::Sample(Sample { sent, .. }) | Record::RpcFailure { sent, .. }) = record else {
            return;
        };
        let Some(i) = view.nodes.observed_node(record) else {
            return;
        };
        if let Some((from, to)) = view.nodes[i].long_gap.filter(|(_, to)| to == sent) {
            let mut draft = gap_draft(view, i, from, to);
            let late = findings.starvation().longest_poll_delay(from);
            draft
                .observed
                .extend(late.map(|by| format!("; polls were up to {} late", format_duration(by))));
            findings.add(view, draft);
        }
        match record {
            Record::Sample(sample) => self.check_chain_id(view, i, &sample.chain, findings),
            _ => self.check_failures(view, i, findings),
        }
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let codes = &[
            FindingCode::LivenessHang,
            FindingCode::LivenessUnreachable,
            FindingCode::LivenessInvalidResponse,
            FindingCode::Infra(InfraCode::PortForward),
            FindingCode::Infra(InfraCode::OtherChain),
        ];
        vec![Proof::new("rpc", codes, polled_throughout(view))]
    }
}

impl Responses {
    fn check_chain_id(&mut self, view: &View, i: usize, chain: &str, findings: &mut Findings) {
        if chain.is_empty() {
            return;
        }
        let known = self.chain_id.get_or_insert_with(|| chain.to_owned());
        if known != chain {
            let expected = format!("chain ID {known}, as on the other nodes");
            let draft = DraftFinding::new(
                FindingCode::Infra(InfraCode::OtherChain),
                view.run.now,
                expected,
                format!("chain ID {chain}"),
            );
            findings.add(view, draft.on_node(i));
        }
    }

    /// Reports node `i` if its status polls have been failing for too long.
    fn check_failures(&mut self, view: &View, i: usize, findings: &mut Findings) {
        let node = &view.nodes[i];
        let (Some(streak), Some(ready)) = (&node.rpc_failure, view.run.ready) else {
            return;
        };
        let (code, timeout) = match streak.cause {
            RpcFailure::PortForward => (FindingCode::Infra(InfraCode::PortForward), FORWARD_LOST_TIMEOUT),
            RpcFailure::NotSent => (FindingCode::Infra(InfraCode::Rpc), FORWARD_LOST_TIMEOUT),
            _ if node.is_unsupervised() => (FindingCode::Infra(InfraCode::AgentTimeout), SUPERVISOR_TIMEOUT),
            // The port-forward ends in the supervisor, so a silent supervisor explains this too.
            RpcFailure::Opening => (FindingCode::Infra(InfraCode::PortForward), PORT_FORWARD_TIMEOUT),
            RpcFailure::Timeout => (FindingCode::LivenessHang, RPC_FAILURE_TIMEOUT),
            RpcFailure::Refused | RpcFailure::Broken | RpcFailure::InvalidResponse => {
                (FindingCode::LivenessUnreachable, RPC_FAILURE_TIMEOUT)
            }
        };
        let timer = self.timers.entry(i).or_default();
        // If slow port-forwards alternate with the node's own timeouts, neither kind lasts long enough by itself.
        let began = match streak.cause {
            RpcFailure::Opening => streak.unanswered_since,
            // A poll may wait behind trialnet's other requests, or for a sync that trialnet holds.
            RpcFailure::Timeout => {
                let last_read = self.last_read.get(&i).copied().unwrap_or_default();
                streak.since.max(last_read).max(node.held_sync.end)
            }
            _ => streak.since,
        };
        let Some(since) = timer.start(began.max(ready)) else {
            return;
        };
        let duration = streak.last.since(since);
        if duration <= timeout {
            return;
        }
        let process = match node.alive {
            _ if node.is_unsupervised() => ", and its supervisor does not answer",
            Some(true) => " while its process is running",
            Some(false) => ", and its process has exited",
            None => "",
        };
        let detail = match streak.detail.as_str() {
            "" => String::new(),
            detail => format!(" ({detail})"),
        };
        let observed = format!(
            "{} for {}{process}{detail}",
            describe_cause(streak.cause),
            format_duration(duration)
        );
        let expected = match node.is_disconnected() {
            true => "a connection from trialnet to the node",
            false => "an RPC response",
        };
        let expected = format!("{expected} at least every {timeout}, as no fault targets this node");
        let draft = DraftFinding::new(code, since, expected, observed).after_timeout(timeout);
        timer.report(view, findings, draft.on_node(i).at_height(node.max_height));
    }
}

/// Returns the obligations of a check that reads the status polls. It holds on a node that has responded, and was
/// polled without a break that could hide a violation.
pub(crate) fn polled_throughout(view: &View) -> Vec<(Subject, State)> {
    let Some(ready) = view.run.ready else {
        return vec![(None, State::Unchecked(None))];
    };
    if view.nodes.iter().all(|node| node.last.is_none()) {
        let draft = DraftFinding::new(
            FindingCode::EvidenceNoSamples,
            ready,
            "responses to the status polls",
            "no node responded to any poll",
        );
        return vec![(None, State::unchecked(draft))];
    }
    let end = view.run.closed.unwrap_or(view.run.now);
    each_node(view, |i| {
        let node = &view.nodes[i];
        let left_down = view.faults.why_left_down(&view.nodes, i);
        let last_polled = node.last_polled.unwrap_or(ready);
        let is_abandoned =
            left_down.is_none() && end.since(last_polled) > MAX_GAP.max(view.run.plan.invariants.max_stall);
        match (&node.last, left_down, node.long_gap) {
            (None, Some(reason), _) => State::Waived(reason),
            (None, None, _) => {
                let expected = "a response from each started node that no fault targets";
                State::unchecked(
                    DraftFinding::new(
                        FindingCode::EvidenceUnreachable,
                        ready,
                        expected,
                        "the node never responded",
                    )
                    .on_node(i),
                )
            }
            (_, _, Some((from, to))) => State::unchecked(gap_draft(view, i, from, to)),
            _ if is_abandoned => State::unchecked(gap_draft(view, i, last_polled, end)),
            _ => State::Held,
        }
    })
}

fn gap_draft(view: &View, i: usize, from: Ms, to: Ms) -> DraftFinding {
    let expected = format!("an observation at least every {MAX_GAP}");
    let observed = format!("no observation for {}", format_duration(to.since(from)));
    let draft = DraftFinding::new(FindingCode::EvidenceGap, from, expected, observed);
    draft.on_node(i).at_height(view.nodes[i].max_height)
}
