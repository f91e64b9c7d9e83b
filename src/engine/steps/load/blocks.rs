//! Counts the commits of a load's transactions by reading every block.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};
use trialnet_chain::SENDERS;
use trialnet_chain::rpc::{BlockTxs, METHOD_NOT_FOUND, Rpc, RpcError};
use trialnet_judge::Judge;
use trialnet_model::load::Latencies;
use trialnet_model::record::Record;
use trialnet_model::sync::lock;

use crate::network::{Network, RPC_TIMEOUT};
use crate::steps::txs::POLL_INTERVAL;

/// How long an accepted transaction is remembered, because nodes may drop it silently.
const MAX_AGE: Duration = Duration::from_secs(600);
/// The deepest reorganization, in blocks, after which the replacing blocks are read.
const MAX_REORG: usize = 128;

/// The transactions of a load that nodes have accepted, but that have not been seen in a block.
pub(super) struct Uncommitted {
    /// When each transaction was due, by a digest of its hash; `None` if the chain cannot list a block's transactions.
    due: Mutex<Option<HashMap<u64, Instant>>>,
    /// One lock for each sender, held while it waits for a response.
    requests: Vec<tokio::sync::Mutex<()>>,
    is_closed: AtomicBool,
}

impl Uncommitted {
    /// Marks a sender's request as in flight, until the result is dropped.
    pub(super) async fn begin_request(&self, sender: u64) -> tokio::sync::MutexGuard<'_, ()> {
        self.requests[sender as usize].lock().await
    }

    pub(super) fn insert(&self, hash: &str, due: Instant) {
        if let Some(all) = lock(&self.due).as_mut() {
            all.insert(digest(hash), due);
        }
    }

    /// Notes that the load has ended.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn is_drained(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed) && lock(&self.due).iter().all(HashMap::is_empty)
    }

    /// Removes the transactions with these hashes, which were `committed` at this time. Returns their latencies,
    /// and how long the remaining ones had waited by then.
    async fn remove(&self, hashes: &[String], committed: Instant) -> (Latencies, Latencies) {
        // A block may arrive before the response that names one of its transactions.
        let digests = Vec::from_iter(hashes.iter().map(|hash| digest(hash)));
        if lock(&self.due)
            .iter()
            .any(|all| digests.iter().any(|digest| !all.contains_key(digest)))
        {
            let responses = join_all(self.requests.iter().map(async |request| drop(request.lock().await)));
            drop(timeout_at(committed + RPC_TIMEOUT.duration(), responses).await);
        }
        let mut all = lock(&self.due);
        let all = all.get_or_insert_default();
        let due = digests.iter().filter_map(|digest| all.remove(digest));
        let latencies = due.map(|due| (committed - due).into()).collect();
        all.retain(|_, due| committed - *due < MAX_AGE);
        let waiting = all.values().filter_map(|due| committed.checked_duration_since(*due));
        (latencies, waiting.map(Into::into).collect())
    }
}

/// Shortens a transaction hash, regardless of its case and prefix.
fn digest(hash: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(hash.trim_start_matches("0x").to_ascii_uppercase())
}

impl Network {
    /// Starts recording, for each new block, the transactions that the load `id` adds to the returned set.
    pub(super) async fn start_counting_commits(self: &Arc<Self>, id: &str) -> Arc<Uncommitted> {
        let uncommitted = Arc::new(Uncommitted {
            due: Some(HashMap::new()).into(),
            requests: (0..SENDERS).map(|_| tokio::sync::Mutex::default()).collect(),
            is_closed: false.into(),
        });
        // The times are taken apart from the reading, so that a slow request does not add to the latencies.
        let (commits, heights) = mpsc::unbounded_channel();
        let mut last = self.quorum_height().await;
        self.spawn(self.engine.wait_for(move |judge: &Judge| {
            while last < judge.quorum_height() {
                last += 1;
                if commits.send((last, Instant::now())).is_err() {
                    return Some(());
                }
            }
            None
        }));
        self.spawn(Arc::clone(self).count_commits(id.to_owned(), Arc::clone(&uncommitted), heights));
        uncommitted
    }

    async fn count_commits(
        self: Arc<Self>,
        id: String,
        uncommitted: Arc<Uncommitted>,
        mut heights: mpsc::UnboundedReceiver<(u64, Instant)>,
    ) {
        let nodes = self.clients_without_twins().map(|(_, rpc)| rpc.clone()).collect();
        let mut reader = BlockReader {
            nodes,
            hashes: BTreeMap::new(),
        };
        while let Some((height, committed)) = heights.recv().await
            && !uncommitted.is_drained()
        {
            let Some(txs) = reader.read_new_txs(height).await else {
                break;
            };
            let (latencies, waiting) = uncommitted.remove(&txs, committed).await;
            let (id, age) = (id.clone(), committed.elapsed().into());
            self.engine.record(Record::LoadBlock {
                id,
                height,
                age,
                latencies,
                waiting,
            });
        }
        *lock(&uncommitted.due) = None;
    }
}

/// Reads the transactions of successive blocks from any node that has them.
struct BlockReader {
    /// The nodes, starting with the one that responded last.
    nodes: Vec<Rpc>,
    /// The hashes of the blocks that were read last, by height.
    hashes: BTreeMap<u64, String>,
}

impl BlockReader {
    /// Returns the transactions of the block at `height`, and of its ancestors that have replaced blocks read earlier.
    /// Returns `None` if the chain cannot list them.
    async fn read_new_txs(&mut self, height: u64) -> Option<Vec<String>> {
        let mut all = Vec::new();
        for height in (1..=height).rev() {
            let BlockTxs { hash, parent, txs } = self.read_block(height).await?;
            all.extend(txs);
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

    async fn read_block(&mut self, height: u64) -> Option<BlockTxs> {
        loop {
            match self.nodes.first()?.block_txs(height).await {
                Ok(block) => return Some(block),
                Err(RpcError::Refused {
                    code: METHOD_NOT_FOUND, ..
                }) => return None,
                Err(error) => tracing::debug!("cannot read the transactions of block {height}: {error}"),
            }
            self.nodes.rotate_left(1);
            sleep(POLL_INTERVAL.duration()).await;
        }
    }
}
