//! The final recovery: after the last step, all faults must be reverted, all nodes must catch up, and the blocks of
//! the steps must become final.

use trialnet_model::Ms;

use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::nodes::NodeId;
use crate::view::run::Run;

/// The state of the final recovery.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settle {
    /// `None` during the steps.
    catch_up: Option<CatchUp>,
    /// The quorum height when the last step ended. Every block up to it must be compared.
    goal: Option<u64>,
}

/// How far a node is in the final recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settling {
    /// The node cannot be expected to follow the chain.
    Exempt,
    /// The node must pass this height, and catch up.
    CatchingUp(u64),
    /// The node must be on the branch of the other nodes, above this height.
    Converging(u64),
    /// The validator must sign a block above this height.
    Signing(u64),
    /// The block at this height must become final on the node.
    Finalizing(u64),
    /// The node has the blocks, but must stop syncing or find a peer.
    Rejoining,
    Done,
}

impl Settle {
    pub(crate) const fn catch_up(&self) -> Option<&CatchUp> {
        self.catch_up.as_ref()
    }

    pub(crate) const fn goal(&self) -> Option<u64> {
        self.goal
    }

    pub(super) fn begin(&mut self, run: &Run, chain: &Chain) {
        self.goal.get_or_insert(chain.quorum_height());
        self.restart(run, chain);
    }

    /// Restarts the wait for the nodes to catch up after the last step. Called when a fault's revert is verified.
    pub(super) fn restart(&mut self, run: &Run, chain: &Chain) {
        if self.goal.is_some() && run.auditing().is_none() {
            self.catch_up = Some(CatchUp::new(chain.max_height(), run.now()));
        }
    }

    /// Counts a poll of `node`. `has_passed` says whether the node has caught up beyond a given height.
    pub(super) fn count_poll(&mut self, run: &Run, node: NodeId, sent: Ms, has_passed: impl Fn(u64) -> bool) {
        // The result of the recovery is fixed once the audit begins.
        if run.auditing().is_some() {
            return;
        }
        if let Some(catch_up) = &mut self.catch_up {
            let is_caught_up = sent >= catch_up.since() && has_passed(catch_up.mark());
            catch_up.count_poll(node, is_caught_up);
        }
    }
}
