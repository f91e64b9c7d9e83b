//! The final recovery: after the last step, all faults must be reverted and all nodes must catch up.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Invariant, Ms};

use crate::faults::recovery::RECOVERY_SAMPLES;
use crate::findings::DraftFinding;
use crate::{Judge, join_list};

/// The state of the final recovery: the phase after the last step, in which all nodes must catch up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settle {
    /// The height that every node must pass after the last step, and when the wait began; `None` during the steps.
    pub(crate) mark: Option<(u64, Ms)>,
    /// Whether `timeouts.settle`, the time that nodes get to catch up after the last step, has expired.
    pub(crate) judged: bool,
    /// The quorum height when the last step ended. Every block up to it needs hashes from two nodes.
    pub(crate) coverage_goal: Option<u64>,
}

impl Judge {
    /// Whether the network has recovered after the last step: all faults are reverted, all nodes have caught up, and
    /// the nodes' block hashes have been compared.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.unmet_recovery().is_empty()
    }

    /// Describes what is missing before the network counts as recovered after the last step; empty if nothing is.
    pub(crate) fn describe_unsettled(&self) -> String {
        join_list(self.unmet_recovery().into_iter().map(|(_, text)| text))
    }

    /// Whether `timeouts.settle` has expired, so that any unmet recovery condition is in the report.
    #[must_use]
    pub const fn is_settle_over(&self) -> bool {
        self.settle.judged
    }

    pub(crate) fn begin_settle(&mut self) {
        self.mark_ending(|_| true);
        // A fork among the blocks that were built during the steps shows only once they are finalized.
        let goal = match self.net.consensus.builds_without_quorum() {
            true => self.heights.quorum,
            false => self.limit_to_finalized(self.heights.quorum),
        };
        self.settle.coverage_goal.get_or_insert(goal);
        self.settle.mark = Some((self.heights.max, self.now));
        self.restart_settle();
    }

    /// Describes what the recovery after the last step still waits for, each item with the node concerned, if any.
    pub(crate) fn unmet_recovery(&self) -> Vec<(Option<usize>, String)> {
        let Some((mark, _)) = self.settle.mark else {
            return vec![(None, "the end of the last step".to_owned())];
        };
        let mut missing = Vec::new();
        let mut remaining = Vec::new();
        let faults = self.faults.iter().enumerate();
        for (at, tracked) in faults.filter(|(_, tracked)| tracked.is_declared()) {
            if tracked.may_persist() || tracked.has_failed() {
                remaining.push(at);
            } else {
                missing.push((None, format!("the revert of \"{}\"", tracked.fault.id)));
            }
        }
        let (required, quorum_side) = self.analyze_faults(&remaining);
        let is_held_down = |i: usize| remaining.iter().any(|at| self.faults[*at].applies_to(i));
        if required == ExpectedLiveness::MustProgress {
            for (i, node) in self.nodes.iter().enumerate() {
                // A node that started late must catch up now, although the quorum analysis does not count it yet.
                let counts = quorum_side[i] || node.join_by.is_some();
                let awaited = node.started && !node.has_infra_error && !self.has_crashed(i);
                if !awaited || !counts || is_held_down(i) {
                    continue;
                }
                if node.settled < RECOVERY_SAMPLES {
                    let text = format!("{} to pass height {mark} and catch up", node.describe());
                    missing.push((Some(i), text));
                } else if let Some((finalized, goal)) = node.finalized.zip(self.settle.coverage_goal) {
                    // Only finalized blocks are compared, so a node that stops finalizing could hide a fork.
                    if finalized < goal {
                        let text = format!("{} to finalize height {goal} (it is at {finalized})", node.name);
                        missing.push((Some(i), text));
                    } else if self.lacks_hash(i, self.final_height(goal)) {
                        missing.push((None, format!("the hash of block {goal} from {}", node.name)));
                    }
                }
            }
        }
        if let Some((count, first)) = self.uncompared_heights() {
            let text = format!("block hashes from two nodes for {count} heights, starting at {first}");
            missing.push((None, text));
        }
        missing
    }

    /// Whether node `i` stores the block at `height`, but has not reported its hash yet.
    fn lacks_hash(&self, i: usize, height: u64) -> bool {
        height > self.nodes[i].floor
            && !self.is_disabled(Invariant::Coverage)
            && self.agreement.blocks.hash_from(i, height).is_none()
    }

    /// Restarts the wait for the nodes to catch up after the last step. Called when a fault's revert is verified.
    pub(crate) fn restart_settle(&mut self) {
        if self.settle.mark.is_none() || self.settle.judged {
            return;
        }
        self.settle.mark = Some((self.heights.max, self.now));
        for node in &mut self.nodes {
            node.settled = 0;
        }
    }

    pub(crate) fn settle_due(&self) -> Option<Ms> {
        Some(self.settle.mark?.1 + self.plan.timeouts.settle)
    }

    /// Reports the nodes that have not recovered when `timeouts.settle` expires.
    pub(crate) fn check_settle_timeout(&mut self) {
        if self.settle.judged || self.settle_due().is_none_or(|due| self.now <= due) {
            return;
        }
        self.settle.judged = true;
        if self.run.interrupted || self.run.infra_lost {
            return;
        }
        let since = self.settle.mark.map_or(self.now, |(_, from)| from);
        let timeout = self.plan.timeouts.settle;
        for (i, text) in self.unmet_recovery() {
            let Some(i) = i else { continue };
            let expected = format!("recovery within {timeout} after the last step");
            let observed = format!("waiting for {text}; quorum height is {}", self.heights.quorum);
            let draft = DraftFinding::new("liveness/not-recovered", since, expected, observed);
            self.report_unless_starved(draft.on_node(i).at_height(self.nodes[i].height()), since, timeout);
        }
    }
}
