//! Decides whether a node that responds is stuck, and whether a fault accounts for that.

use trialnet_model::{Invariant, Ms};

use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;
use crate::view::recovery::RecoveryStatus;

impl RecoveryStatus<'_> {
    /// Describes how `node` is stuck: it says so although it follows the chain or, after a fault, it stays on another
    /// branch or takes no blocks. `None` if it is not, or if `max-lag` reports it.
    pub(crate) fn describe_stuck(&self, node: NodeId) -> Option<String> {
        let checks_lag = !self.run.is_disabled(Invariant::MaxLag) && !self.run.plan().network.consensus.can_diverge();
        if checks_lag && !self.follows_quorum(node) {
            return None;
        }
        if self.keeps_up(node)
            && let Some(unreadiness) = self.describe_unreadiness(node)
        {
            return Some(unreadiness);
        }
        // The nodes may need a `mine` step to converge.
        if self.may_idle() {
            return None;
        }
        let mut faults = self.faults.current();
        faults.find_map(|tracked| self.describe_stuck_after(tracked, node))
    }

    /// Whether `node` follows the quorum, and has not stopped within `max_lag` of it.
    fn keeps_up(&self, node: NodeId) -> bool {
        let earlier = self.run.now().since(Ms(self.run.plan().timeouts.settle.0 / 2));
        self.follows_quorum(node) && self.nodes[node].height() >= Some(self.chain.quorum_height_at(earlier))
    }

    fn describe_stuck_after(&self, tracked: &FaultTrack, node: NodeId) -> Option<String> {
        let mark = tracked.awaited_catch_up()?.mark();
        if !self.must_recover(tracked.id()).contains(&node) {
            return None;
        }
        if let Some(divergence) = self.describe_divergence(node, mark) {
            return Some(divergence);
        }
        if self.follows_quorum(node)
            && let Some(unreadiness) = self.describe_unreadiness(node)
        {
            return Some(unreadiness);
        }
        let track = &self.nodes[node];
        // A node that syncs gains blocks, and a chain that makes none has its own finding.
        let is_left_behind = track.height()? <= mark && mark < self.chain.quorum_height();
        if !is_left_behind || track.is_seed() || track.polls().has_risen() {
            return None;
        }
        Some(format!(
            "{} has not passed height {mark} since \"{}\" ended",
            track.describe(),
            tracked.fault().id
        ))
    }

    /// Returns since when nothing has kept `node` from recovering. `None` while something does, or while its recovery
    /// has another deadline: that of an `expect.recovery`, or of the chaos schedule.
    pub(crate) fn unhindered_since(&self, node: NodeId) -> Option<Ms> {
        let track = &self.nodes[node];
        let liveness = self.quorum.liveness();
        if track.is_started_by_fault() || track.join_by().is_some() || liveness.disconnected.contains(&node) {
            return None;
        }
        let has_quorum_since = liveness.finalizing_since?;
        let mut since = track
            .process()
            .started_at()
            .max(self.run.ready()?)
            .max(has_quorum_since);
        for tracked in self.faults.current().filter(|tracked| may_hinder(tracked, node)) {
            if tracked.is_declared() || tracked.step().is_none() || self.faults.has_recovery_step(tracked) {
                return None;
            }
            since = since.max(tracked.recovery_start());
        }
        Some(since)
    }
}

/// Whether the fault `tracked` can keep `node` from following the chain while it is active.
fn may_hinder(tracked: &FaultTrack, node: NodeId) -> bool {
    let impact = tracked.impact();
    let is_target = tracked.targets().contains(&node) && !tracked.released().contains(&node);
    let is_involved = is_target || impact.partitions() || tracked.dependents().contains(&node);
    is_involved && (impact.may_stop_following() || impact.max_delay() > Ms(0))
}
