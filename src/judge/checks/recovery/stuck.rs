//! Reports a node that is stuck for `timeouts.settle` during the steps. The final recovery would miss it if a later
//! step repairs it.

use std::collections::BTreeMap;

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;

use crate::check::CheckId;
use crate::draft::DraftFinding;
use crate::ledger::Ledger;
use crate::view::View;
use crate::view::nodes::NodeId;

/// Since when each node has been stuck in every poll.
#[derive(Clone, Debug, Default)]
pub(super) struct StuckNodes(BTreeMap<NodeId, Ms>);

impl StuckNodes {
    /// Evaluates the poll that the latest record has added, if any.
    pub(super) fn observe(&mut self, view: &View, ledger: &mut Ledger) {
        let Some((node, sample)) = view.new_sample() else {
            return;
        };
        let recovery = view.recovery();
        let (Some(reason), Some(free_since)) = (recovery.describe_stuck(node), recovery.unhindered_since(node)) else {
            self.0.remove(&node);
            return;
        };
        let mut began = free_since.max(*self.0.entry(node).or_insert(sample.sent));
        // After a declared failure, later steps must have time to repair the node.
        for failure in ledger.declared_failures().values() {
            if failure.awaits_repair(view, node) {
                return;
            }
            if failure.nodes.contains(&node) {
                began = began.max(failure.ended);
            }
        }
        let Some(since) = ledger.timeout_start(CheckId::RECOVERY, Some(node), began) else {
            return;
        };
        let timeout = view.run.plan().timeouts.settle;
        if sample.sent.since(since) <= timeout {
            return;
        }
        let expected = format!("the node recovers within {timeout}, as no active fault hinders it");
        let observed = format!("{reason}; quorum height is {}", view.chain.quorum_height());
        let draft = DraftFinding::new(FindingCode::LivenessNotRecovered, since, expected, observed);
        let draft = draft.on_node(node).at_height(sample.height).after_timeout(timeout);
        ledger.report(view, CheckId::RECOVERY, draft);
    }
}
