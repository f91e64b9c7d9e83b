//! Counts the commits of a load's transactions by reading every block.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use trialnet_chain::SENDERS;
use trialnet_model::StepId;
use trialnet_model::record::Record;
use trialnet_model::record::load::{BlockResults, Latencies};
use trialnet_model::sync::lock;
use trialnet_observer::history::read_block_txs;
use trialnet_rpc::{BlockTxs, Rpc};
use trialnet_tasks::join_all;

use crate::follow::blocks::{BlockFollower, NewBlocks, ReadError};
use crate::network::{Network, RPC_TIMEOUT};
use crate::tx_results::{POLL_INTERVAL, digest};

/// How long an accepted transaction is remembered, because nodes may drop it silently.
const MAX_AGE: Duration = Duration::from_secs(600);
/// The deepest reorganization, in blocks, after which the replacing blocks are read.
const MAX_REORG: usize = 128;
/// For how long the results of a block are requested again. A node stores a block before it executes it.
const RESULT_WAIT: Duration = Duration::from_secs(1);

/// A transaction in a block.
struct Included {
    digest: u64,
    /// `None` if the block's results could not be read.
    succeeded: Option<bool>,
}

/// The transactions of a load that nodes have accepted, but that have not been seen in a block.
pub(super) struct Uncommitted {
    /// When each transaction was due, by a digest of its hash; `None` if the chain cannot list a block's transactions.
    due: Mutex<Option<HashMap<u64, Instant>>>,
    /// One lock for each sender, held while it waits for a response.
    requests: Vec<tokio::sync::Mutex<()>>,
    is_closed: AtomicBool,
    /// Cancelled when a block first lists one of the transactions, or no block will.
    pub(super) first_inclusion: CancellationToken,
}

impl Uncommitted {
    /// Marks a sender's request as in flight, until the result is dropped.
    pub(super) async fn begin_request(&self, sender: u64) -> tokio::sync::MutexGuard<'_, ()> {
        self.requests[sender as usize].lock().await
    }

    pub(super) fn insert(&self, hash: &str, due: Instant) {
        if let Some(all) = lock(&self.due).as_mut() {
            // No block may ever be read, so old entries are also removed before the table grows.
            if all.len() == all.capacity() {
                all.retain(|_, other| due - *other < MAX_AGE);
                all.reserve(all.len());
            }
            all.insert(digest(hash), due);
        }
    }

    /// Notes that the load has ended.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        if self.is_drained() {
            self.first_inclusion.cancel();
        }
    }

    fn is_drained(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed) && lock(&self.due).iter().all(HashMap::is_empty)
    }

    /// Removes the transactions of a block that was `committed` at this time. Returns the latencies of those that have
    /// not failed, and counts the others in `results`.
    async fn remove(&self, txs: &[Included], committed: Instant, results: &mut BlockResults) -> Latencies {
        // A block may arrive before the response that names one of its transactions.
        if lock(&self.due)
            .iter()
            .any(|all| txs.iter().any(|tx| !all.contains_key(&tx.digest)))
        {
            let responses = join_all(self.requests.iter().map(async |request| drop(request.lock().await)));
            drop(timeout_at(committed + RPC_TIMEOUT.duration(), responses).await);
        }
        let mut all = lock(&self.due);
        let all = all.get_or_insert_default();
        let mut latencies = Vec::new();
        for tx in txs {
            match all.remove(&tx.digest) {
                None => results.unmatched += 1,
                Some(_) if tx.succeeded == Some(false) => results.failed += 1,
                Some(due) => {
                    results.is_unknown |= tx.succeeded.is_none();
                    latencies.push((committed - due).into());
                }
            }
        }
        latencies.into_iter().collect()
    }

    /// Returns how long the remaining transactions had waited when a block was `committed`.
    fn measure_waiting(&self, committed: Instant) -> Latencies {
        let mut all = lock(&self.due);
        let all = all.get_or_insert_default();
        all.retain(|_, due| committed - *due < MAX_AGE);
        let waiting = all.values().filter_map(|due| committed.checked_duration_since(*due));
        waiting.map(Into::into).collect()
    }
}

/// Starts recording, for each new block, the transactions that the load `id` adds to the returned set.
pub(super) async fn start_counting_commits(network: &Arc<Network>, id: &StepId) -> Arc<Uncommitted> {
    let uncommitted = Arc::new(Uncommitted {
        due: Some(HashMap::new()).into(),
        requests: (0..SENDERS).map(|_| tokio::sync::Mutex::default()).collect(),
        is_closed: false.into(),
        first_inclusion: CancellationToken::new(),
    });
    let reader = TxReader {
        // A full block takes long to read, and asking further nodes meanwhile would add to their load.
        follower: BlockFollower::start(network, RPC_TIMEOUT).await,
        hashes: BTreeMap::new(),
        had_results: true,
    };
    network.spawn(count_commits(
        Arc::clone(network),
        id.to_owned(),
        Arc::clone(&uncommitted),
        reader,
    ));
    uncommitted
}

async fn count_commits(network: Arc<Network>, id: StepId, uncommitted: Arc<Uncommitted>, mut reader: TxReader) {
    let mut results = BlockResults::default();
    'reading: while let Some(NewBlocks { heights, committed }) = reader.follower.next().await {
        for height in heights.clone() {
            if uncommitted.is_drained() {
                break 'reading;
            }
            let Some(txs) = reader.read_new_txs(height).await else {
                break 'reading;
            };
            let latencies = uncommitted.remove(&txs, committed, &mut results).await;
            let has_own_txs = latencies.count() + results.failed > 0;
            if has_own_txs || height == *heights.end() {
                network.engine.record(Record::LoadBlock {
                    id: id.clone(),
                    height,
                    age: committed.elapsed().into(),
                    latencies,
                    waiting: uncommitted.measure_waiting(committed),
                    results: std::mem::take(&mut results),
                });
            }
            if has_own_txs {
                uncommitted.first_inclusion.cancel();
            }
        }
    }
    uncommitted.first_inclusion.cancel();
    *lock(&uncommitted.due) = None;
}

/// Reads the transactions of successive blocks, with their results.
struct TxReader {
    follower: BlockFollower,
    /// The hashes of the blocks that were read last, by height.
    hashes: BTreeMap<u64, String>,
    /// Whether the last results could be read. Retrying on nodes that discard them would make the reader fall behind.
    had_results: bool,
}

impl TxReader {
    /// Returns the transactions of the block at `height`, and of its ancestors that have replaced blocks read earlier.
    /// Returns `None` if the chain cannot list them.
    async fn read_new_txs(&mut self, height: u64) -> Option<Vec<Included>> {
        let mut all = Vec::new();
        for height in (1..=height).rev() {
            let block = self.read_block(height).await?;
            let results = self.read_results(height, &block).await;
            let BlockTxs { hash, parent, txs } = block;
            all.extend(txs.iter().enumerate().map(|(index, tx)| Included {
                digest: digest(tx),
                succeeded: results.as_ref().map(|results| results[index]),
            }));
            self.hashes.insert(height, hash);
            if parent.is_empty() || self.hashes.get(&(height - 1)).is_none_or(|known| *known == parent) {
                break;
            }
        }
        if self.hashes.len() > MAX_REORG {
            self.hashes.pop_first();
        }
        Some(all)
    }

    /// Returns whether each transaction of a block succeeded; `None` if no node reports that.
    async fn read_results(&mut self, height: u64, block: &BlockTxs) -> Option<Vec<bool>> {
        if block.txs.is_empty() {
            return Some(Vec::new());
        }
        let retry_until = self.had_results.then(|| Instant::now() + RESULT_WAIT);
        let request = |rpc: Rpc| async move { rpc.tx_results(height, block).await };
        self.had_results = false;
        loop {
            match self.follower.read(height, request).await {
                Ok(results) if results.len() == block.txs.len() => {
                    self.had_results = true;
                    return Some(results);
                }
                Err(ReadError::Unavailable) if retry_until.is_some_and(|end| Instant::now() < end) => {
                    sleep(POLL_INTERVAL.duration()).await;
                }
                Ok(_) | Err(_) => return None,
            }
        }
    }

    async fn read_block(&mut self, height: u64) -> Option<BlockTxs> {
        let request = |rpc: Rpc| async move { read_block_txs(&rpc, height).await };
        loop {
            match self.follower.read(height, request).await {
                Ok(block) => return Some(block),
                Err(ReadError::Unsupported) => return None,
                Err(ReadError::Unavailable) => sleep(POLL_INTERVAL.duration()).await,
            }
        }
    }
}
