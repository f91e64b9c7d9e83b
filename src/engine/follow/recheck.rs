//! Asks a node again for the transactions that it has reported as committed, and decides whether it has lost those that
//! it no longer finds, or only their index entries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures::future::OptionFuture;
use tokio::time::{Instant, sleep};
use trialnet_judge::Judge;
use trialnet_model::record::tx::TxResult;
use trialnet_model::record::{Query, Record};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, StepId};
use trialnet_observer::history::{find_pruning_boundary, serves};
use trialnet_rpc::{RefusalKind, Rpc};
use trialnet_tasks::join_all;

use super::results::{
    has_run_since, is_harmless_repeat, is_listed, lists, record_results, record_sampled_results, to_result,
};
use crate::network::Network;
use crate::probe::poll_until;
use crate::tx_results::{LOOKUP_TIMEOUT, read_final_height};
use crate::tx_tracker::Commit;

/// Looks up every commit that `node` has reported and a sample of the others, unless the node has exited. Records the
/// results of each step.
pub(crate) async fn recheck_commits(network: &Network, node: &NodeName) {
    let name = node.clone();
    if network.engine.query(move |judge| judge.view().has_exited(&name)).await {
        return;
    }
    // The sample comes first, because it may show that the node's index expires.
    let mut unfound = Vec::new();
    if network.permanent_clients().any(|(name, _)| name == node) {
        unfound = record_sampled_results(network, node).await;
    }
    let mut rechecks = look_up_commits(network, node).await;
    let own_commits = network.txs.commits_of(node);
    for commit in unfound {
        if !own_commits.contains(&commit) && is_omitted(network, node, &commit.result).await {
            let lost = (commit.result.hash, commit.result.height);
            rechecks.entry(commit.id).or_default().lost.push(lost);
        }
    }
    for (id, recheck) in rechecks {
        network.engine.record(Record::CommitsRechecked {
            id,
            node: node.clone(),
            confirmed: recheck.confirmed,
            lost: recheck.lost.into_iter().rev().collect(),
            pruned: recheck.pruned,
            unanswered: recheck.unanswered,
        });
    }
}

/// Whether the final block of `node` lacks a transaction that the same block lists on another node. Only the node that
/// has reported a commit must find it in its index.
async fn is_omitted(network: &Network, node: &NodeName, TxResult { hash, height, .. }: &TxResult) -> bool {
    let rpc = &network.rpc[node];
    if !read_final_height(network, rpc)
        .await
        .is_ok_and(|reached| reached >= *height)
    {
        return false;
    }
    let Ok(own) = rpc.block_txs(*height).await else {
        return false;
    };
    if lists(&own, hash) {
        return false;
    }
    for other in network.engine.query(|judge| judge.view().following_nodes()).await {
        let block = network.rpc[&other].block_txs(*height).await;
        if block.is_ok_and(|block| block.hash == own.hash && lists(&block, hash)) {
            return true;
        }
    }
    false
}

/// The results of looking up the transactions of one step again on one node.
#[derive(Default)]
struct Recheck {
    confirmed: u64,
    /// The hash and the former height of each lost transaction.
    lost: Vec<(String, u64)>,
    pruned: u64,
    unanswered: u64,
}

/// Asks `node` again for its commits. Returns the results by step ID.
async fn look_up_commits(network: &Network, node: &NodeName) -> BTreeMap<StepId, Recheck> {
    let rpc = &network.rpc[node];
    let mut commits = network.txs.commits_of(node);
    // Newest first, so that an index that expires meanwhile still lacks only the oldest transactions.
    commits.sort_by_key(|commit| Reverse(commit.result.height));
    let mut results: BTreeMap<StepId, Recheck> = BTreeMap::new();
    let mut missing = Vec::new();
    let mut oldest_indexed = u64::MAX;
    let mut is_answering = true;
    let mut confirmed = Vec::new();
    for Commit {
        id,
        result: TxResult { hash, height, .. },
    } in commits
    {
        let result = results.entry(id.clone()).or_default();
        let lookup = is_answering.then(|| poll_until(LOOKUP_TIMEOUT, || rpc.tx(&hash)));
        match OptionFuture::from(lookup).await {
            Some(Ok(Some(tx))) if tx.height == height => {
                result.confirmed += 1;
                oldest_indexed = height;
                let result = to_result(&hash, &tx);
                confirmed.push(Commit { id, result });
            }
            Some(Ok(Some(tx))) if is_harmless_repeat(rpc, &hash, height, &tx).await => result.confirmed += 1,
            // The chain has executed it twice, which the judge sees as a changed result.
            Some(Ok(Some(tx))) if is_listed(rpc, &hash, height).await => {
                let result = to_result(&hash, &tx);
                confirmed.push(Commit { id, result });
            }
            Some(Ok(Some(_))) => result.lost.push((hash, height)),
            Some(Ok(None)) => missing.push((id, hash, height)),
            // Any other error may come from a node that rebuilds its index, or has been told to keep none.
            Some(Err(timed_out)) if timed_out.last.kind() == Some(RefusalKind::Corrupt) => {
                result.lost.push((hash, height));
                is_answering = false;
            }
            Some(Err(_)) | None => {
                result.unanswered += 1;
                is_answering = false;
            }
        }
    }
    record_results(network, node, confirmed);
    let mut missing_txs = MissingTxs::new(network, node);
    missing_txs.oldest_indexed = oldest_indexed;
    for (id, hash, height) in missing {
        let result = results.entry(id).or_default();
        match missing_txs.is_lost(&hash, height).await {
            Some(true) => result.lost.push((hash, height)),
            Some(false) => result.pruned += 1,
            None => result.unanswered += 1,
        }
    }
    results
}

/// Examines the transactions that one node has reported as committed and no longer finds.
pub(super) struct MissingTxs<'a> {
    network: &'a Network,
    node: &'a NodeName,
    rpc: &'a Rpc,
    /// The height of the oldest transaction that the node is known to find.
    oldest_indexed: u64,
    /// Whether the node's current process is known to have found the transaction.
    pub(super) has_kept_running: bool,
    /// The height below which the node has been shown to have pruned its blocks.
    pruned_below: u64,
    /// The time by which the index entries of the other nodes must have expired too.
    deadline: Instant,
}

impl<'a> MissingTxs<'a> {
    pub(super) fn new(network: &'a Network, node: &'a NodeName) -> Self {
        Self {
            network,
            node,
            rpc: &network.rpc[node],
            oldest_indexed: u64::MAX,
            has_kept_running: false,
            pruned_below: 0,
            deadline: Instant::now() + (LOOKUP_TIMEOUT + network.plan.network.block_time * 2).duration(),
        }
    }

    /// Returns whether the node has lost the transaction `hash` of the block at `height`; `None` if that is unknown.
    pub(super) async fn is_lost(&mut self, hash: &str, height: u64) -> Option<bool> {
        if height >= self.pruned_below {
            // The search begins at the first block, so that a hole at `height` does not count as pruning.
            let first = self.network.plan.network.initial_height.unwrap_or(1);
            self.pruned_below = find_pruning_boundary(self.rpc, Query::Headers, first)
                .await
                .unwrap_or(0);
        }
        if height < self.pruned_below {
            return Some(false);
        }
        if !self.is_missing_from_final_chain(hash, height).await {
            return None;
        }
        match self.rpc.block_txs(height).await {
            Ok(block) if !lists(&block, hash) => Some(true),
            Ok(_) => self.is_index_entry_lost(hash, height).await,
            Err(error) if error.kind() == Some(RefusalKind::Unsupported) => {
                let has_expired = self.has_expired(hash, height).await?;
                if has_expired {
                    self.network.txs.expired_index.fetch_max(height, Ordering::Relaxed);
                }
                Some(!has_expired)
            }
            Err(error) => error.lacks_data().then_some(true),
        }
    }

    /// A node's finalized height may go back after a crash, so the node first has to finalize `height` again.
    async fn is_missing_from_final_chain(&self, hash: &str, height: u64) -> bool {
        let network = &self.network.plan.network;
        if !network.reports_finalized() && !network.may_lose_blocks() {
            return true;
        }
        let final_height = read_final_height(self.network, self.rpc).await;
        final_height.is_ok_and(|reached| reached >= height) && self.rpc.tx(hash).await == Ok(None)
    }

    /// Returns whether the node has lost the index entry of a transaction that its block still lists. `None` if all
    /// entries are gone since a restart: the node may have a retention of its own, which has ended meanwhile.
    async fn is_index_entry_lost(&self, hash: &str, height: u64) -> Option<bool> {
        let Self { network, node, .. } = *self;
        let is_hole = self.oldest_indexed < height;
        if !is_hole {
            if self.has_kept_running || has_run_since(network, node, height).await {
                lock(&network.txs.expiring_nodes).insert(node.clone());
            }
            let is_expiring = lock(&network.txs.expiring_nodes).contains(node);
            let name = node.clone();
            let oldest = self.oldest_indexed;
            let has_kept_entries = network
                .engine
                .query(move |judge| judge.view().has_started_after(&name, oldest))
                .await;
            if is_expiring || has_kept_entries || self.has_expired(hash, height).await? {
                return Some(false);
            }
        }
        // A node may rebuild its index after a start.
        loop {
            match self.rpc.tx(hash).await {
                Ok(None) if Instant::now() > self.deadline => return is_hole.then_some(true),
                Ok(None) => sleep(network.plan.poll_interval().duration()).await,
                Ok(Some(_)) => return Some(false),
                Err(_) => return None,
            }
        }
    }

    /// Returns whether an index entry has expired on the whole network.
    ///
    /// Entries expire oldest first, on all nodes alike, and without a restart. The block remains, and `hash-change`
    /// checks that it is the same one.
    async fn has_expired(&self, hash: &str, height: u64) -> Option<bool> {
        if self.oldest_indexed < height || !serves(self.rpc, Query::Headers, height).await? {
            return Some(false);
        }
        if height <= self.network.txs.expired_index.load(Ordering::Relaxed) {
            return Some(true);
        }
        let node = self.node.clone();
        let engine = &self.network.engine;
        let own_height = engine.query(move |judge| judge.view().height(&node)).await;
        loop {
            let is_overdue = Instant::now() > self.deadline;
            let witnesses = engine.query(move |judge| list_witnesses(judge, height)).await;
            let lookups = witnesses.iter().map(|witness| self.network.rpc[&witness.node].tx(hash));
            let lookups = join_all(lookups).await;
            let mut is_indexed = false;
            let mut has_expired = self.has_kept_running;
            let mut is_unknown = false;
            for (witness, lookup) in witnesses.iter().zip(lookups) {
                match lookup {
                    // The entry of a node that stays behind is not old enough to expire.
                    Ok(Some(_)) => is_indexed |= !is_overdue || witness.height >= own_height,
                    Ok(None) => has_expired |= witness.has_kept_running,
                    Err(_) => is_unknown = true,
                }
            }
            if !is_indexed {
                return if is_unknown { None } else { Some(has_expired) };
            }
            if is_overdue {
                return Some(false);
            }
            sleep(self.network.plan.poll_interval().duration()).await;
        }
    }
}

/// A running node that has reached the block of a transaction.
struct Witness {
    node: NodeName,
    height: Option<u64>,
    /// Whether the node's process has run since before that block.
    has_kept_running: bool,
}

fn list_witnesses(judge: &Judge, height: u64) -> Vec<Witness> {
    let view = judge.view();
    let witnesses = view.following_nodes().into_iter().map(|node| Witness {
        height: view.height(&node),
        has_kept_running: view.has_run_since(&node, height),
        node,
    });
    witnesses.filter(|witness| witness.height >= Some(height)).collect()
}
