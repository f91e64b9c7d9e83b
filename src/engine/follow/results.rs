//! Records the results that nodes report for final transactions, so that the judge can compare them.

use std::collections::BTreeMap;

use trialnet_model::record::Record;
use trialnet_model::record::tx::TxResult;
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, StepId};
use trialnet_rpc::{BlockTxs, Committed, Rpc};

use crate::network::Network;
use crate::tx_results::{digest, is_final};
use crate::tx_tracker::Commit;

/// How many commits of each kind a node is asked for: the newest, evenly spaced older ones, and failed ones.
const SAMPLE_SIZE: usize = 10;

pub(super) fn to_result(hash: &str, tx: &Committed) -> TxResult {
    TxResult {
        hash: hash.to_owned(),
        height: tx.height,
        code: tx.code,
    }
}

/// Records the final result that `node` has reported for a transaction of the load `id`, and keeps it for the audit.
pub(crate) fn record_load_commit(network: &Network, node: &NodeName, id: &StepId, hash: &str, tx: &Committed) {
    let commit = Commit {
        id: id.to_owned(),
        result: to_result(hash, tx),
    };
    record_results(network, node, vec![commit.clone()]);
    network.txs.add_load_commit(node, commit);
}

/// Records `commits` as the results that `node` has reported.
pub(super) fn record_results(network: &Network, node: &NodeName, commits: Vec<Commit>) {
    let mut by_step: BTreeMap<StepId, Vec<TxResult>> = BTreeMap::new();
    for commit in commits {
        by_step.entry(commit.id).or_default().push(commit.result);
    }
    for (id, results) in by_step {
        let node = node.clone();
        network.engine.record(Record::TxResults { id, node, results });
    }
}

/// Asks `node` for a sample of the loads' commits, whichever node has reported them, and records its results.
/// Returns those that it does not find.
pub(crate) async fn record_sampled_results(network: &Network, node: &NodeName) -> Vec<Commit> {
    let rpc = &network.rpc[node];
    let (mut found, mut unfound) = (Vec::new(), Vec::new());
    for Commit { id, result } in select_sample(&network.txs.all_load_commits()) {
        let tx = match rpc.tx(&result.hash).await {
            Ok(Some(tx)) if is_final(network, &tx) => tx,
            // Each further lookup would wait for its timeout too.
            Err(error) if !error.is_answer() => break,
            Ok(None) => {
                unfound.push(Commit { id, result });
                continue;
            }
            _ => continue,
        };
        if tx.height == result.height || !is_harmless_repeat(rpc, &result.hash, result.height, &tx).await {
            let result = to_result(&result.hash, &tx);
            found.push(Commit { id, result });
        }
    }
    record_results(network, node, found);
    if let Some(Commit { result, .. }) = unfound.last()
        && has_run_since(network, node, result.height).await
        && is_listed(rpc, &result.hash, result.height).await
    {
        lock(&network.txs.expiring_nodes).insert(node.clone());
    }
    unfound
}

/// Whether the process of `node` has run since before the block at `height`.
pub(super) async fn has_run_since(network: &Network, node: &NodeName, height: u64) -> bool {
    let (node, engine) = (node.clone(), &network.engine);
    engine
        .query(move |judge| judge.view().has_run_since(&node, height))
        .await
}

/// Whether `tx` is a harmless second inclusion of the transaction `hash`, which the block at `height` still lists. A
/// node's index names only one of the blocks.
pub(super) async fn is_harmless_repeat(rpc: &Rpc, hash: &str, height: u64, tx: &Committed) -> bool {
    (tx.code != 0 || rpc.allows_replays()) && is_listed(rpc, hash, height).await
}

/// Whether the node's block at `height` lists the transaction `hash`.
pub(super) async fn is_listed(rpc: &Rpc, hash: &str, height: u64) -> bool {
    let block = rpc.block_txs(height).await;
    block.is_ok_and(|block| lists(&block, hash))
}

pub(super) fn lists(block: &BlockTxs, hash: &str) -> bool {
    block.txs.iter().any(|listed| digest(listed) == digest(hash))
}

/// Selects from `commits`, which are in order of height, those that every node is asked for.
fn select_sample(commits: &[Commit]) -> Vec<Commit> {
    let (older, newest) = commits.split_at(commits.len().saturating_sub(SAMPLE_SIZE));
    let spacing = older.len().div_ceil(SAMPLE_SIZE).max(1);
    let mut sample: Vec<Commit> = older.iter().step_by(spacing).chain(newest).cloned().collect();
    for failed in older.iter().filter(|commit| commit.result.code != 0).take(SAMPLE_SIZE) {
        if !sample.contains(failed) {
            sample.push(failed.clone());
        }
    }
    sample
}
