//! Finds a write that has succeeded twice. Its value is the same after one execution and after two, and a node's index
//! names only one block, so only the blocks' lists show that.
//!
//! A second inclusion is harmless if the node reports that it has failed, or if the protocol leaves replays to the
//! application.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::record::workload::WorkloadEvent;
use trialnet_observer::history::read_block_txs;
use trialnet_rpc::{RefusalKind, Rpc, RpcError};

use super::client::Client;
use crate::network::Network;
use crate::tx_results::digest;

/// The most writes whose results are read, of those that the blocks list more than once.
const MAX_EXAMINED: usize = 100;

/// A write, and the final blocks that list it.
struct Inclusions<'a> {
    hash: &'a str,
    /// A height occurs twice if its block lists the write twice.
    heights: Vec<u64>,
}

/// Searches the final blocks at `heights` for a write of `clients` that has succeeded twice.
pub(super) async fn find_repeated_write(
    network: &Network,
    nodes: &[NodeName],
    clients: &[Client],
    heights: RangeInclusive<u64>,
) -> Option<WorkloadEvent> {
    if nodes.iter().any(|node| network.rpc[node].allows_replays()) {
        return None;
    }
    let mut writes = BTreeMap::new();
    for hash in clients.iter().flat_map(|client| &client.accepted_writes) {
        let heights = Vec::new();
        writes.insert(digest(hash), Inclusions { hash, heights });
    }
    list_inclusions(network, nodes, heights, &mut writes).await;
    let repeated: Vec<_> = writes.into_values().filter(|write| write.heights.len() > 1).collect();
    for write in repeated.iter().take(MAX_EXAMINED) {
        for node in nodes {
            let Ok(successes) = list_successes(&network.rpc[node], write).await else {
                continue;
            };
            let [first, second, ..] = successes[..] else { break };
            return Some(WorkloadEvent::Repeated {
                node: node.clone(),
                hash: write.hash.to_owned(),
                heights: (first, second),
            });
        }
    }
    None
}

/// Adds to `writes`, which are by the digest of their hash, the blocks that list them. Reads the newest blocks first,
/// for up to `timeouts.settle`, and continues with the next node where one has pruned its blocks.
async fn list_inclusions(
    network: &Network,
    nodes: &[NodeName],
    heights: RangeInclusive<u64>,
    writes: &mut BTreeMap<u64, Inclusions<'_>>,
) {
    let deadline = Instant::now() + network.plan.timeouts.settle.duration();
    let mut unread = heights.rev().peekable();
    for node in nodes {
        while let Some(&height) = unread.peek()
            && Instant::now() < deadline
            && let Ok(block) = read_block_txs(&network.rpc[node], height).await
        {
            for hash in &block.txs {
                if let Some(write) = writes.get_mut(&digest(hash)) {
                    write.heights.push(height);
                }
            }
            unread.next();
        }
    }
}

/// Returns the height of each inclusion of `write` that has succeeded according to one node, in ascending order.
async fn list_successes(rpc: &Rpc, write: &Inclusions<'_>) -> Result<Vec<u64>, RpcError> {
    let mut successes = Vec::new();
    for height in BTreeSet::from_iter(write.heights.iter().copied()) {
        let block = rpc.block_txs(height).await?;
        let results = match rpc.tx_results(height, &block).await {
            // The lookup then has the only result. An inclusion before the one that it names may have failed.
            Err(error) if error.kind() == Some(RefusalKind::Unsupported) => {
                let found = rpc.tx(write.hash).await?;
                vec![found.is_some_and(|tx| tx.code == 0 && tx.height <= height); block.txs.len()]
            }
            results => results?,
        };
        for (hash, has_succeeded) in block.txs.iter().zip(results) {
            if has_succeeded && digest(hash) == digest(write.hash) {
                successes.push(height);
            }
        }
    }
    Ok(successes)
}
