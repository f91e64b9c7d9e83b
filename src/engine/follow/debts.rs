//! Follows the accepted transactions that are not committed at the end of the steps. The judge decides how long the
//! chain has for each, and whether it is to blame for those that remain.

use std::sync::Arc;

use tokio::time::sleep;
use trialnet_judge::Debt;
use trialnet_model::record::Record;
use trialnet_model::record::load::FINALITY_BLOCKS;
use trialnet_model::record::tx::UncommittedTx;
use trialnet_model::{Load, NodeName, StepId};
use trialnet_observer::history::read_block_txs;
use trialnet_rpc::{Committed, Rpc, RpcError};

use super::load_txs::LoadSample;
use super::results::{lists, record_load_commit};
use crate::network::Network;
use crate::tx_results::{POLL_INTERVAL, is_final, read_final_height};

/// How many nodes must lack a transaction, if the network has as many. One node's index may be incomplete.
const WITNESSES: usize = 3;
/// How many blocks after its acceptance are searched for the transaction of a `tx` step that no lookup finds.
const SEARCHED_BLOCKS: u64 = 200;
/// How many transactions follow an overload. A chain that drops a quarter of its transactions at any rate commits all
/// of these in one run of 18.
const AFTER_OVERLOAD: usize = 10;

/// Returns the debt for the transaction `hash`, which `node` has just accepted.
pub(crate) async fn accepted_now(network: &Network, node: &NodeName, hash: &str) -> UncommittedTx {
    UncommittedTx {
        hash: hash.to_owned(),
        node: node.clone(),
        accepted: network.clock.now(),
        height: network.quorum_height().await,
        error: None,
    }
}

/// Whether the chain still has time for a tracked transaction.
async fn has_open_debt(network: &Network) -> bool {
    let uncommitted = network.txs.uncommitted();
    let is_any_open = network.engine.query(move |judge| {
        uncommitted
            .iter()
            .any(|(id, txs)| txs.iter().rev().any(|tx| judge.debt(id, tx) == Debt::Open))
    });
    is_any_open.await
}

/// Waits until each tracked transaction is final, overdue or not owed.
pub(crate) async fn wait_for_commits(network: &Network) {
    let plan = &network.plan;
    let limit = plan.timeouts.settle + plan.network.block_time * FINALITY_BLOCKS;
    let decided = async {
        while has_open_debt(network).await {
            sleep(POLL_INTERVAL.duration()).await;
        }
    };
    let _late = tokio::time::timeout(limit.duration(), decided).await;
}

/// Returns how many transactions `load` sends after its end, because overload or a fault may explain its losses. They
/// go to its nodes in turn.
pub(crate) async fn count_follow_ups(network: &Network, load: &Load, sample: &LoadSample) -> usize {
    let id = load.id.clone();
    let txs = network.txs.uncommitted().remove(&id).unwrap_or_default();
    let debts: Vec<_> = network
        .engine
        .query(move |judge| txs.into_iter().map(|tx| (judge.debt(&id, &tx), tx)).collect())
        .await;
    let mut needed = 0;
    for (debt, tx) in debts {
        match debt {
            // The run fails anyway.
            Debt::Overdue => return 0,
            Debt::Overload => needed = needed.max(AFTER_OVERLOAD),
            Debt::Fault if !sample.has_commit_after(&tx.node, tx.accepted) => needed = needed.max(load.nodes.len()),
            _ => {}
        }
    }
    needed
}

/// Tracks a transaction that the load `id` has sent after its end, and that `node` has accepted. It counts as a debt,
/// but not toward the load's measurements.
pub(crate) async fn track_extra_tx(network: &Arc<Network>, id: &StepId, node: &NodeName, hash: &str) {
    let tx = accepted_now(network, node, hash).await;
    network.txs.add_uncommitted(id, tx.clone());
    let id = id.to_owned();
    let shared = Arc::clone(network);
    network.spawn(async move {
        loop {
            if let Ok(Some(found)) = shared.rpc[&tx.node].tx(&tx.hash).await
                && is_final(&shared, &found)
            {
                return record_load_commit(&shared, &tx.node, &id, &tx.hash, &found);
            }
            sleep(shared.plan.poll_interval().duration()).await;
        }
    });
}

/// Looks for each uncommitted transaction once more, and records those that are still missing.
pub(crate) async fn record_uncommitted(network: &Network) {
    let mut witnesses = network.engine.query(|judge| judge.view().following_nodes()).await;
    for (id, txs) in network.txs.uncommitted() {
        let mut missing = Vec::new();
        let is_load = !network.txs.is_step_tx(&id);
        for mut tx in txs {
            match look_up(network, &mut witnesses, &tx.hash).await {
                Ok(Some(found)) if is_load => record_late_result(network, &id, &tx, &found),
                Ok(Some(_)) => {}
                _ if !is_load && is_in_a_block(network, &witnesses, &tx).await => {}
                absence => {
                    tx.error = absence.err();
                    missing.push(tx);
                }
            }
        }
        if !missing.is_empty() {
            network.engine.record(Record::Uncommitted { id, txs: missing });
        }
    }
}

/// Records the commit of a load's transaction whose tracking had ended. It shows that the chain had a backlog.
fn record_late_result(network: &Network, id: &StepId, debt: &UncommittedTx, tx: &Committed) {
    network.engine.record(Record::LoadTxResult {
        id: id.to_owned(),
        height: tx.height,
        accepted_height: debt.height,
        succeeded: tx.code == 0,
    });
}

/// Asks the first few `witnesses` for the final result of a transaction. Removes those that do not respond.
///
/// # Errors
/// The last error, if no node has answered.
async fn look_up(network: &Network, witnesses: &mut Vec<NodeName>, hash: &str) -> Result<Option<Committed>, String> {
    let mut result = Err("no node responds".to_owned());
    for node in witnesses.clone().iter().take(WITNESSES) {
        match network.rpc[node].tx(hash).await {
            Ok(Some(tx)) if is_final(network, &tx) => return Ok(Some(tx)),
            Ok(_) | Err(RpcError::NotFinal(_)) => result = Ok(None),
            Err(error) => {
                if !error.is_answer() {
                    witnesses.retain(|other| other != node);
                }
                result = result.map_err(|_| format!("{node}: {error}"));
            }
        }
    }
    result
}

/// Whether a final block lists `tx`. The nodes may have no transaction index, or one that has expired.
async fn is_in_a_block(network: &Network, witnesses: &[NodeName], tx: &UncommittedTx) -> bool {
    let Some(node) = witnesses.first() else {
        return false;
    };
    search_blocks(network, &network.rpc[node], tx).await.unwrap_or(false)
}

async fn search_blocks(network: &Network, rpc: &Rpc, tx: &UncommittedTx) -> Result<bool, RpcError> {
    let last = read_final_height(network, rpc).await?;
    for height in tx.height.max(1)..=last.min(tx.height.saturating_add(SEARCHED_BLOCKS)) {
        let block = read_block_txs(rpc, height).await?;
        if lists(&block, &tx.hash) {
            return Ok(true);
        }
    }
    Ok(false)
}
