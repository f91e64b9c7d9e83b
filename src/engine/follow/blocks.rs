//! Announces new blocks, and reads them from any node that has them.

use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::{RefusalKind, Rpc, RpcError};

use crate::network::Network;

/// After how many failed requests a read gives up, so that data which no node keeps costs little in a large network.
const MAX_FAILURES: usize = 4;

/// Follows the blocks that a quorum of the nodes has.
pub(crate) struct BlockFollower {
    network: Arc<Network>,
    new_blocks: mpsc::UnboundedReceiver<NewBlocks>,
    /// The nodes in the order in which they are asked: first the one that responded last, and last those that failed.
    nodes: Vec<NodeName>,
    /// How long a node has to respond before the next node is asked as well.
    hedge_delay: Ms,
}

/// The blocks by which the chain has grown at once.
pub(crate) struct NewBlocks {
    pub(crate) heights: RangeInclusive<u64>,
    /// When a quorum first had the blocks. Slow reads of earlier blocks do not delay this time.
    pub(crate) committed: Instant,
}

/// The reason why [`BlockFollower::read`] has no result.
pub(crate) enum ReadError {
    /// The nodes do not implement the request.
    Unsupported,
    /// No node has responded with the data. A later attempt may succeed.
    Unavailable,
}

impl BlockFollower {
    /// Starts following the blocks after the current one.
    pub(crate) async fn start(network: &Arc<Network>, hedge_delay: Ms) -> Self {
        let (sender, new_blocks) = mpsc::unbounded_channel();
        let mut queue = HeightQueue {
            last: network.quorum_height().await,
            sender,
        };
        network.spawn(network.engine.wait_for_condition(move |judge| {
            queue.extend_to(judge.view().quorum_height());
            queue.sender.is_closed()
        }));
        Self {
            network: Arc::clone(network),
            new_blocks,
            nodes: network.permanent_clients().map(|(node, _)| node.clone()).collect(),
            hedge_delay,
        }
    }

    /// Waits for the next blocks, which are announced once and in order. Returns `None` when the run is over.
    pub(crate) async fn next(&mut self) -> Option<NewBlocks> {
        self.new_blocks.recv().await
    }

    /// Sends `request` to one node after another that has reached `height`, and returns the first successful response.
    pub(crate) async fn read<T, F>(&mut self, height: u64, request: impl Fn(Rpc) -> F) -> Result<T, ReadError>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        let mut nodes = self.nodes.clone();
        let at_height = self.network.engine.query(move |judge| {
            nodes.retain(|node| judge.view().height(node) >= Some(height));
            nodes
        });
        let mut unasked = at_height.await.into_iter();
        let mut pending = FuturesUnordered::new();
        let mut failures = 0;
        while failures < MAX_FAILURES {
            if let Some(node) = unasked.next() {
                let response = request(self.network.rpc[&node].clone());
                pending.push(async { (node, response.await) });
            }
            let Ok(finished) = timeout(self.hedge_delay.duration(), pending.next()).await else {
                continue;
            };
            let (node, response) = finished.ok_or(ReadError::Unavailable)?;
            self.nodes.retain(|other| *other != node);
            let error = match response {
                Ok(value) => {
                    self.nodes.insert(0, node);
                    return Ok(value);
                }
                Err(error) => error,
            };
            tracing::debug!("cannot read block {height} from {node}: {error}");
            self.nodes.push(node);
            if error.kind() == Some(RefusalKind::Unsupported) {
                return Err(ReadError::Unsupported);
            }
            failures += 1;
        }
        Err(ReadError::Unavailable)
    }
}

/// Queues the heights that have not been announced yet.
struct HeightQueue {
    last: u64,
    sender: mpsc::UnboundedSender<NewBlocks>,
}

impl HeightQueue {
    /// Adds the new heights up to `height` as one entry, because the nodes may report any height.
    fn extend_to(&mut self, height: u64) {
        if self.last >= height {
            return;
        }
        let blocks = NewBlocks {
            heights: self.last + 1..=height,
            committed: Instant::now(),
        };
        if self.sender.send(blocks).is_ok() {
            self.last = height;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_in_height_takes_one_entry() {
        let (sender, mut heights) = mpsc::unbounded_channel();
        let mut queue = HeightQueue { last: 4, sender };
        for height in [4, 100_000, 5, 100_000] {
            queue.extend_to(height);
        }
        assert_eq!(heights.try_recv().unwrap().heights, 5..=100_000);
        assert!(heights.is_empty());
    }
}
