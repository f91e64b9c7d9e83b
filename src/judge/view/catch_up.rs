//! The wait for nodes to catch up with the chain, after a revert or after the last step.

use std::collections::BTreeMap;

use trialnet_model::Ms;

use crate::view::nodes::NodeId;

/// The number of consecutive polls in which a node must be caught up.
const REQUIRED_POLLS: u32 = 3;

/// The nodes' progress in catching up.
#[derive(Clone, Debug)]
pub(crate) struct CatchUp {
    /// The height that the nodes must exceed.
    mark: u64,
    /// When the wait began.
    since: Ms,
    /// The number of consecutive polls in which each node was caught up.
    polls: BTreeMap<NodeId, u32>,
}

impl CatchUp {
    pub(super) const fn new(mark: u64, since: Ms) -> Self {
        Self {
            mark,
            since,
            polls: BTreeMap::new(),
        }
    }

    pub(crate) const fn mark(&self) -> u64 {
        self.mark
    }

    pub(crate) const fn since(&self) -> Ms {
        self.since
    }

    pub(super) fn count_poll(&mut self, node: NodeId, is_caught_up: bool) {
        let polls = self.polls.entry(node).or_default();
        *polls = if is_caught_up { *polls + 1 } else { 0 };
    }

    pub(super) fn has_caught_up(&self, node: NodeId) -> bool {
        self.polls.get(&node) >= Some(&REQUIRED_POLLS)
    }
}
