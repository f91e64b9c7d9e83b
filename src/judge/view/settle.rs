//! The final recovery: after the last step, all faults must be reverted, all nodes must catch up, and the blocks of
//! the steps must become final.

use trialnet_model::Ms;

use crate::view::chain::Chain;
use crate::view::nodes::Nodes;
use crate::view::run::Run;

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
    /// The node must be on the branch of the other nodes, above this height.
    Converging(u64),
    /// The validator must sign a block above this height.
    Signing(u64),
    /// The block at this height must become final on the node.
    Finalizing(u64),
    Done,
}

impl Settle {
    pub(super) fn begin(&mut self, run: &Run, nodes: &mut Nodes, chain: &Chain) {
        self.goal.get_or_insert(chain.heights.quorum);
        self.mark = Some((chain.heights.max, run.now));
        self.restart(run, nodes, chain);
    }

    /// Restarts the wait for the nodes to catch up after the last step. Called when a fault's revert is verified.
    pub(super) fn restart(&mut self, run: &Run, nodes: &mut Nodes, chain: &Chain) {
        if self.mark.is_none() || run.auditing.is_some() {
            return;
        }
        self.mark = Some((chain.heights.max, run.now));
        for node in nodes.iter_mut() {
            node.settled = 0;
        }
    }
}
