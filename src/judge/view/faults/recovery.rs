//! Tracks whether the targets of a reverted fault have caught up.

use trialnet_model::FaultDuration;
use trialnet_model::record::Sample;

use crate::join_list;
use crate::view::View;
use crate::view::faults::FaultTrack;

/// The number of consecutive polls in which a node must be caught up to count as recovered.
pub(crate) const RECOVERY_SAMPLES: u32 = 3;

impl View {
    /// Uses a status poll of node `i` to track whether the node has caught up. A node must catch up after a late start,
    /// after a fault is reverted, and after the last step.
    pub(crate) fn track_recovery(&mut self, i: usize, sample: &Sample) {
        let (height, sent) = (sample.height, sample.sent);
        let (q, lag) = (self.heights.quorum, self.plan.invariants.max_lag);
        if self.nodes[i].join_by.is_some() && self.has_joined(height) {
            self.nodes[i].join_by = None;
            self.views_stale = true;
        }
        if let Some((mark, from)) = self.settle.mark
            && self.run.auditing.is_none()
        {
            let caught_up = sent >= from && height > mark && q.saturating_sub(height) <= lag;
            let node = &mut self.nodes[i];
            node.settled = if caught_up { node.settled + 1 } else { 0 };
        }
        for at in 0..self.faults.len() {
            let tracked = &mut self.faults[at];
            let since = tracked.revert_verified.filter(|since| sent >= *since);
            let (Some(since), None, Some((mark, counts))) = (since, tracked.recovered, &mut tracked.recovery) else {
                continue;
            };
            let count = counts.entry(i).or_insert(0);
            // Votes from before the revert can still finalize older blocks.
            let finalizes = !self.liveness_view.recovery_needs_finality || sample.finalized > Some(*mark);
            if finalizes && height > *mark && q.saturating_sub(height) <= lag {
                *count += 1;
            } else if *count < RECOVERY_SAMPLES {
                *count = 0;
            }
            if self.unrecovered_nodes(at).is_empty() && !self.must_recover(at).is_empty() {
                self.faults[at].recovered = Some(sent.max(since));
                self.views_stale = true;
            }
        }
    }

    /// Returns a message suffix about the signatures and the finality that the recovery from the fault at index `at`
    /// needs; empty if it needs none.
    pub(crate) fn describe_awaited_votes(&self, at: usize) -> String {
        let Some((height, _)) = self.faults[at].recovery else {
            return String::new();
        };
        let mut silent = self.unrecovered_nodes(at);
        silent.retain(|i| self.awaited_signature(*i).is_some());
        if !silent.is_empty() {
            let names = join_list(self.plan.node_names(&silent));
            format!("; {names} caught up, but signed no block above {height}")
        } else if self.liveness_view.recovery_needs_finality {
            let now = self.finality.height.unwrap_or(0);
            format!("; the nodes must also finalize a block above {height}, and the chain has finalized {now}")
        } else {
            String::new()
        }
    }

    /// Returns the nodes that must recover from a fault: its targets and dependents, or all nodes for a partition.
    /// Nodes that another fault holds down or disconnects are excluded.
    fn must_recover(&self, at: usize) -> Vec<usize> {
        let tracked = &self.faults[at];
        // A batch still waits for nodes that are only slowed down.
        let batch = tracked.impact.upgrades;
        let takes_out =
            |FaultTrack { impact, .. }: &FaultTrack| impact.cuts_links || impact.explains_exit || impact.pauses;
        let is_held_down = |node: &usize| {
            // A failed batch holds no node down: its nodes are rolling back or are left as they are. Neither does a
            // fault that only slows nodes down.
            let counts = |tracked: &FaultTrack| {
                tracked.failed.is_none() && !tracked.impact.only_degrades() && (!batch || takes_out(tracked))
            };
            let holds = |tracked: &FaultTrack| tracked.is_declared() && counts(tracked) && tracked.applies_to(*node);
            let by = |(other, tracked): (usize, &FaultTrack)| other != at && holds(tracked);
            let is_cut_off = tracked.revert_verified.is_some() && self.liveness_view.disconnected.contains(node);
            // A fault on a seed node ends only when that node has recovered.
            let is_awaited = !tracked.impact.partitions && self.plan.network.discovery.seed_nodes().contains(node);
            is_cut_off && !is_awaited || self.faults.iter().enumerate().any(by)
        };
        if tracked.impact.partitions {
            return self.nodes_where(|i| self.nodes[i].started && !is_held_down(&i));
        }
        let affected = tracked.targets.iter().chain(&tracked.dependents);
        let awaited: Vec<usize> = affected.copied().filter(|i| !self.plan.is_twin(*i)).collect();
        // A twin need not recover, so a fault on twins alone ends with the progress of the other nodes.
        match awaited.is_empty() && !tracked.targets.is_empty() {
            true => self.nodes_where(|i| self.nodes[i].started && !is_held_down(&i)),
            false => awaited.into_iter().filter(|i| !is_held_down(i)).collect(),
        }
    }

    /// Returns the nodes that have not recovered from a fault yet.
    pub(crate) fn unrecovered_nodes(&self, at: usize) -> Vec<usize> {
        let mut nodes = self.must_recover(at);
        if let Some((mark, counts)) = &self.faults[at].recovery {
            // The probe that verified the revert has seen the services pass their readiness checks.
            nodes.retain(|node| !self.is_service(*node));
            nodes.retain(|node| counts.get(node) < Some(&RECOVERY_SAMPLES) || self.lacks_signature(*node, *mark));
        }
        nodes
    }

    /// Whether the fault is being reverted or will be without further steps: when it expires, when Kubernetes restarts
    /// the target, or by a step that is running. If so, a wait for the result of the revert will end.
    pub(crate) fn is_revert_expected(&self, tracked: &FaultTrack) -> bool {
        let is_automatic = match tracked.fault.duration {
            FaultDuration::For(_) => tracked.verified.is_some(),
            FaultDuration::UntilKubeletRestart => tracked.verified.is_some() && tracked.auto_restarts,
            // The fault controller runs a chaos restart from start to finish.
            FaultDuration::Immediate => tracked.step.is_none_or(|step| self.steps[step].is_running()),
            FaultDuration::UntilHealed => false,
        };
        let being_ended = || {
            self.running_actions()
                .any(|action| tracked.is_ended_by(action, &self.plan))
        };
        tracked.reverted.is_some() || self.settle.mark.is_some() || is_automatic || being_ended()
    }
}
