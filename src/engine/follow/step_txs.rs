//! Polls every node for the transaction of a `tx` step.

use std::sync::Arc;

use tokio::time::Instant;
use trialnet_model::definition::query::Queries;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{Record, RpcFailure, TxEvent};
use trialnet_model::{Ms, NodeName, StepId};
use trialnet_rpc::{Committed, RefusalKind, Rpc, RpcError};

use super::debts::accepted_now;
use super::recheck::MissingTxs;
use super::results::is_harmless_repeat;
use crate::network::Network;
use crate::results::describe_tx;
use crate::tx_results::{LOOKUP_TIMEOUT, POLL_INTERVAL, commits_on_send, is_final, record_tx_failure};

/// The interval for checking that a node still reports a committed transaction, which it could lose in a crash, and
/// for asking whether it has finalized one.
const RECHECK_INTERVAL: Ms = Ms::secs(2);

/// Returns whether an error shows that a query is wrong, as opposed to a node being down or lacking the data.
fn is_unusable(error: &RpcError) -> bool {
    match error {
        RpcError::Failed { cause, .. } => matches!(cause, RpcFailure::NotSent | RpcFailure::InvalidResponse),
        RpcError::Refused { kind, .. } => *kind == RefusalKind::Unsupported,
        RpcError::NotFinal(_) => false,
    }
}

/// Records an event of the transaction of the step `id`.
pub(crate) fn record_tx(network: &Network, id: &StepId, event: TxEvent) {
    network.txs.update(id, &event);
    let id = id.to_owned();
    network.engine.record(Record::Tx { id, event });
}

/// Records that `node` has accepted the transaction of the step `id`, and starts polling every node for its commit.
pub(crate) async fn start_tracking(network: &Arc<Network>, id: &StepId, node: NodeName, hash: &str) {
    if network.plan.network.queries().is_none_or(Queries::can_find_tx) && !commits_on_send(network) {
        network
            .txs
            .add_uncommitted(id, accepted_now(network, &node, hash).await);
    }
    let accepted = TxEvent::Accepted {
        node,
        hash: hash.to_owned(),
    };
    record_tx(network, id, accepted);
    // One task per node, so that a node that does not respond delays no other.
    for (node, rpc) in network.permanent_clients() {
        let (id, hash) = (id.to_owned(), hash.to_owned());
        network.spawn(track_tx(Arc::clone(network), id, hash, node.clone(), rpc.clone()));
    }
}

/// Polls a node until it reports the transaction as final, and then keeps checking that the node has not lost it.
async fn track_tx(network: Arc<Network>, id: StepId, hash: String, node: NodeName, rpc: Rpc) {
    let queries = network.plan.network.queries();
    let has_own_lookup = queries.is_some_and(|queries| queries.tx.is_some());
    // An earlier run of the chain may have committed the same bytes.
    let is_continued = network.plan.saved_plan().is_some();
    let ready_height = network.engine.query(|judge| judge.view().ready_height()).await;
    let mut committed = None;
    // When the process that last found the transaction was started.
    let mut found_by = None;
    let mut unusable_since = None;
    let mut is_failing = false;
    loop {
        let node = node.clone();
        if network.plan.network.consensus.can_diverge()
            && network.engine.query(|judge| judge.view().may_be_separated()).await
        {
            if committed.is_none() {
                is_failing = true;
                let error = Some("no block is final while the network may be split; heal it first".to_owned());
                record_lookup(&network, &id, &node, error);
            }
            network
                .engine
                .wait_for_condition(|judge| !judge.view().may_be_separated())
                .await;
        }
        let process = process_started(&network, &node).await;
        let found = match rpc.tx(&hash).await {
            Ok(Some(tx)) if is_continued && tx.height <= ready_height => Ok(None),
            found => found,
        };
        if matches!(found, Ok(Some(_))) {
            found_by = process;
        }
        // The lookup of a chain definition can be wrong, and must not make the transaction look uncommitted.
        if has_own_lookup
            && let Err(error) = &found
            && is_unusable(error)
        {
            if unusable_since.get_or_insert_with(Instant::now).elapsed() > LOOKUP_TIMEOUT.duration() {
                let failure = InfraError::new(InfraCode::Rpc, format!("cannot look up the transaction {id}: {error}"));
                let help = "correct `tx` in the definition's `[queries]`";
                return network.engine.record(failure.on_node(node).with_help(help));
            }
        } else {
            unusable_since = None;
        }
        // A lookup that fails does not show that the transaction is uncommitted.
        let error = match &found {
            Ok(_) | Err(RpcError::NotFinal(_)) => None,
            Err(error) => Some(error.to_string()),
        };
        if error.is_some() != is_failing {
            is_failing = error.is_some();
            record_lookup(&network, &id, &node, error);
        }
        match found {
            Ok(Some(tx @ Committed { height, code, .. }))
                if is_final(&network, &tx) && is_new_result(&rpc, &hash, committed, &tx).await =>
            {
                committed = Some((height, code));
                let tx = record_result(&network, &id, &hash, &rpc, tx).await;
                record_tx_failure(&network, &id, &tx);
                record_tx(&network, &id, TxEvent::Committed { node, height, code });
            }
            // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
            Ok(None) if let Some((height, _)) = committed => {
                let mut missing = MissingTxs::new(&network, &node);
                missing.has_kept_running = found_by == process_started(&network, &node).await;
                match missing.is_lost(&hash, height).await {
                    Some(true) => {
                        committed = None;
                        record_tx(&network, &id, TxEvent::Lost { node });
                    }
                    // The node will not find it again. The closing audit examines it once more.
                    Some(false) => return,
                    None => {}
                }
            }
            _ => {}
        }
        let is_imminent = committed.is_none() && !network.plan.network.reports_finalized();
        let wait = if is_imminent { POLL_INTERVAL } else { RECHECK_INTERVAL };
        tokio::time::sleep(wait.duration()).await;
    }
}

/// Records that the lookups on a node have begun to fail with `error` or, with `None`, work again.
fn record_lookup(network: &Network, id: &StepId, node: &NodeName, error: Option<String>) {
    let node = node.clone();
    record_tx(network, id, TxEvent::Lookup { node, error });
}

/// Returns when the node's current process was started.
async fn process_started(network: &Network, node: &NodeName) -> Option<Ms> {
    let node = node.clone();
    network
        .engine
        .query(move |judge| judge.view().process_started(&node))
        .await
}

/// Records the result of the step `id`, unless another node has reported all of it. Returns `tx` with the reason for
/// its failure, which an Ethereum receipt lacks.
async fn record_result(network: &Network, id: &StepId, hash: &str, rpc: &Rpc, mut tx: Committed) -> Committed {
    let known = network.results.get(id).filter(|known| known.get("gas_used").is_some());
    let result = match known {
        Some(known) => known,
        None => {
            let result = describe_tx(hash, &tx, rpc.tx_details(hash).await.ok());
            if let Some((step, _)) = network.plan.find_tx(id) {
                network.record_result(step.index, id, result.clone());
            }
            result
        }
    };
    if let Some(error) = result["error"]
        .as_str()
        .filter(|error| tx.log.is_empty() && !error.starts_with("code "))
    {
        tx.log = trialnet_model::abbreviate(error);
    }
    tx
}

/// Whether `tx` is not the height and the code that the node has `reported` before, nor a second inclusion.
async fn is_new_result(rpc: &Rpc, hash: &str, reported: Option<(u64, u64)>, tx: &Committed) -> bool {
    match reported {
        None => true,
        Some((height, code)) if height == tx.height => code != tx.code,
        Some((height, _)) => !is_harmless_repeat(rpc, hash, height, tx).await,
    }
}

/// Asks a node again whether it has committed the transaction `id` after each restart of the node, and records the
/// commit if so. Never resolves.
pub(crate) async fn refresh_tx(network: &Network, id: &StepId, node: &NodeName, rpc: &Rpc) -> ! {
    loop {
        let tx = (id.to_owned(), node.clone());
        if let Some(hash) = network
            .engine
            .query(move |judge| judge.view().stale_tx(&tx.0, &tx.1))
            .await
            && let Ok(Some(tx @ Committed { height, code, .. })) = rpc.tx(&hash).await
            && is_final(network, &tx)
        {
            let node = node.clone();
            record_tx(network, id, TxEvent::Committed { node, height, code });
        }
        tokio::time::sleep(POLL_INTERVAL.duration()).await;
    }
}
