//! Applies the result of a status poll.

use trialnet_model::Ms;
use trialnet_model::record::{RpcFailure, Sample};

use crate::effects::in_flight_blocks;
use crate::view::View;
use crate::view::assumptions::find_excess_outage;
use crate::view::change::Change;
use crate::view::nodes::NodeId;

/// How far a node has caught up, according to one poll.
struct PollProgress {
    height: u64,
    /// Whether the node is at most `max_lag` blocks behind the quorum.
    is_near: bool,
    /// Whether the chain need not make blocks, and no node is further along this node's branch.
    is_at_idle_tip: bool,
}

impl PollProgress {
    /// Whether the node has caught up, if it had to exceed the height `mark`.
    const fn has_passed(&self, mark: u64) -> bool {
        self.is_at_idle_tip || (self.height > mark && self.is_near)
    }
}

impl View {
    /// Records a successful status poll of `node`: first for the node, then for the chain, whose heights the faults
    /// and the steps read.
    pub(super) fn on_sample(&mut self, node: NodeId, sample: &Sample) {
        if !self.nodes.on_poll(&self.run, node, sample.sent) {
            return;
        }
        self.change = Some(Change::Sampled(node));
        self.nodes.on_sample(node, sample);
        self.update_floor(node, sample);
        self.branches.on_sample(&self.run, node, sample);

        self.chain.on_sample(&self.run, &self.nodes, &self.quorum, node, sample);
        self.attribute_plan_halts();

        let slack = in_flight_blocks(self.chain.net());
        self.faults.observe_halts(&self.run, node, sample, slack);
        self.memberships.observe_halts(node, sample, slack);
        self.quorum.raise_halt_baseline(sample);
        self.faults.count_blocks(&self.run, &self.chain, sample);
        self.scopes
            .count_blocks(&self.run, &self.chain, &self.faults, &self.steps);
        self.track_recovery(node, sample);
    }

    /// Updates the height below which `node` must not fall.
    fn update_floor(&mut self, node: NodeId, sample: &Sample) {
        if sample.height < self.nodes[node].data().floor()
            && let Some(kept) = self.faults.regression_floor(&self.run, node)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            let data = self.nodes.data_mut(node);
            data.lower_floor(sample.sent, kept);
            data.withdraw(kept.saturating_add(1)..=self.chain.highest_possible_height(&self.run));
        }
        // A node disconnects its new blocks before it connects those of another branch, but keeps the older ones.
        if self.exemptions().of_separation().is_none() {
            self.nodes.data_mut(node).raise_floor(sample);
        }
    }

    /// Uses a status poll of `node` to track whether the node has caught up. A node must catch up after a late start,
    /// after a fault is reverted, and after the last step.
    fn track_recovery(&mut self, node: NodeId, sample: &Sample) {
        if self.chain.has_joined(&self.run, sample.height) {
            self.nodes.end_joining(node);
        }
        let progress = PollProgress {
            height: sample.height,
            is_near: self.chain.quorum_height().saturating_sub(sample.height) <= self.run.plan().invariants.max_lag,
            is_at_idle_tip: self.recovery().may_idle() && self.branches.is_at_tip(&self.nodes, node),
        };
        self.settle
            .count_poll(&self.run, node, sample.sent, |mark| progress.has_passed(mark));
        for fault in self
            .faults
            .current_where(|tracked| tracked.awaited_catch_up().is_some())
        {
            let Some(catch_up) = self.faults[fault].catch_up() else {
                continue;
            };
            // A poll from before the revert says nothing about the recovery.
            if sample.sent < catch_up.since() {
                continue;
            }
            let mark = catch_up.mark();
            // Votes from before the revert can still finalize older blocks.
            let finalizes = !self.quorum.liveness().recovery_needs_finality || sample.finalized > Some(mark);
            self.faults
                .count_poll(fault, node, finalizes && progress.has_passed(mark));
            // While other faults hold all of its nodes down, the recovery from this fault is not proven.
            if self.recovery().unrecovered_nodes(fault).is_empty() && !self.recovery().must_recover(fault).is_empty() {
                self.faults.mark_recovered(fault, sample.sent);
            }
        }
    }

    pub(super) fn on_rpc_failure(&mut self, node: NodeId, sent: Ms, cause: RpcFailure, detail: &str) {
        // The time in which a node cannot join does not count against it.
        if self.calculator().awaits_quorum(node) {
            self.nodes.begin_joining(&self.run, node);
        }
        let is_expected = self.exemptions().of_rpc(node).is_some() || self.run.infra_lost();
        if !self.nodes.on_poll(&self.run, node, sent) {
            return;
        }
        self.nodes
            .on_rpc_failure(&self.run, node, sent, cause, detail, is_expected);
        if let Some(outage) = find_excess_outage(&self.run, &self.nodes, &self.faults) {
            // The chain is not to blame if it loses its quorum now.
            self.faults.lift_max_unavailable(outage.step);
            self.change = Some(Change::ExcessOutage(outage));
        }
    }
}
