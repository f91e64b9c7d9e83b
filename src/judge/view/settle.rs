//! The final recovery: after the last step, all faults must be reverted, all nodes must catch up, and the blocks of
//! the steps must become final.

use trialnet_model::Ms;
use trialnet_model::quorum::ExpectedLiveness;

use crate::view::View;
use crate::view::faults::FaultTrack;
use crate::view::faults::recovery::RECOVERY_SAMPLES;
use crate::view::nodes::NodeTrack;

/// The state of the final recovery.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settle {
    /// The height that every node must pass after the last step, and when the wait began; `None` during the steps.
    pub(crate) mark: Option<(u64, Ms)>,
    /// The quorum height when the last step ended. Every block up to it must be compared.
    pub(crate) goal: Option<u64>,
}

/// How far a node is in the final recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settling {
    /// The node cannot be expected to follow the chain.
    Exempt,
    /// The node must pass this height, and catch up.
    CatchingUp(u64),
    /// The validator must sign a block above this height.
    Signing(u64),
    /// The block at this height must become final on the node.
    Finalizing(u64),
    Done,
}

impl View {
    /// Whether the network has recovered after the last step, and the blocks of the steps are final.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_reverting = |tracked: &FaultTrack| tracked.is_declared() && !tracked.outlasts_run();
        let is_over = |state: &Settling| matches!(state, Settling::Exempt | Settling::Done);
        !self.faults.iter().any(is_reverting) && self.settling().is_some_and(|nodes| nodes.iter().all(is_over))
    }

    pub(super) fn begin_settle(&mut self) {
        self.mark_ending(|_| true);
        self.settle.goal.get_or_insert(self.heights.quorum);
        self.settle.mark = Some((self.heights.max, self.now));
        self.restart_settle();
    }

    /// Returns the progress of each node; `None` before the last step has ended.
    pub(crate) fn settling(&self) -> Option<Vec<Settling>> {
        let (mark, _) = self.settle.mark?;
        let goal = self.settle.goal?;
        let remaining = Vec::from_iter((0..self.faults.len()).filter(|at| self.faults[*at].outlasts_run()));
        let (required, quorum_side) =
            self.analyze_faults_without(&remaining, &self.nodes_where(|i| self.awaits_start(i)));
        let progress = |(i, node): (usize, &NodeTrack)| {
            let is_held_down = remaining.iter().any(|at| self.faults[*at].applies_to(i));
            let is_up = node.started && !node.has_infra_error && !self.has_crashed(i) && !is_held_down;
            if required != ExpectedLiveness::MustProgress || !is_up || !quorum_side[i] {
                Settling::Exempt
            } else if node.settled < RECOVERY_SAMPLES {
                Settling::CatchingUp(mark)
            } else if let Some(height) = self.awaited_signature(i) {
                Settling::Signing(height)
            } else if self.final_height_of(i) < goal {
                Settling::Finalizing(goal)
            } else {
                Settling::Done
            }
        };
        Some(self.chain_nodes().iter().enumerate().map(progress).collect())
    }

    /// Describes what the final recovery still needs from node `i`; `None` if it needs nothing.
    pub(crate) fn describe_settling(&self, i: usize, state: Settling) -> Option<String> {
        let node = &self.nodes[i];
        match state {
            Settling::Exempt | Settling::Done => None,
            Settling::CatchingUp(mark) => Some(format!("{} to pass height {mark} and catch up", node.describe())),
            Settling::Signing(mark) => Some(format!("{} to sign a block above height {mark}", node.name)),
            Settling::Finalizing(goal) => Some(format!(
                "{} to finalize height {goal} (it is at {})",
                node.name,
                self.final_height_of(i)
            )),
        }
    }

    /// Returns why the scenario does not run node `i` at its end; `None` if it does.
    pub(crate) fn why_left_down(&self, i: usize) -> Option<String> {
        if !self.nodes[i].started {
            return Some("no step has started it".to_owned());
        }
        let holds_down = |tracked: &&FaultTrack| {
            let is_down = tracked.impact.explains_rpc_failure || self.nodes[i].alive == Some(false);
            tracked.outlasts_run() && tracked.applies_to(i) && is_down
        };
        let tracked = self.faults.iter().find(holds_down)?;
        Some(format!("left down by `{}`", tracked.fault.id))
    }

    /// Restarts the wait for the nodes to catch up after the last step. Called when a fault's revert is verified.
    pub(crate) fn restart_settle(&mut self) {
        if self.settle.mark.is_none() || self.run.auditing.is_some() {
            return;
        }
        self.settle.mark = Some((self.heights.max, self.now));
        for node in &mut self.nodes {
            node.settled = 0;
        }
    }
}
