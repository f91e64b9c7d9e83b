//! Classifies a transaction's result: whether it is final or lost, and whether trialnet or the chain caused a failure.

use std::borrow::Cow;

use trialnet_chain::rpc::RpcError;
use trialnet_chain::rpc::{Committed, Rpc};
use trialnet_model::Plan;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{Record, TxEvent};
use trialnet_model::{Ms, effects};

use crate::network::Network;

/// The interval for asking a node whether it has committed a transaction.
pub(super) const POLL_INTERVAL: Ms = Ms(100);
/// How long the responses to a chain definition's transaction lookup may be unusable before the run fails.
pub(crate) const LOOKUP_TIMEOUT: Ms = Ms::secs(3);

/// Returns whether a transaction's block has enough confirmations that it can no longer be replaced.
pub(super) fn is_final(network: &Network, tx: &Committed) -> bool {
    tx.confirmations >= effects::finality_depth(&network.plan)
}

/// Returns whether a node that no longer finds the transaction `hash` of the block at `height` has lost it. A
/// node's finalized height may go back after a crash, so the node first has to finalize that height again.
pub(crate) async fn is_lost(network: &Network, rpc: &Rpc, hash: &str, height: u64) -> bool {
    if !network.plan.network.reports_finalized() && !network.plan.network.may_lose_blocks() {
        return true;
    }
    let depth = effects::finality_depth(&network.plan);
    let final_height = rpc
        .status()
        .await
        .map(|status| status.finalized.unwrap_or(status.height.saturating_sub(depth)));
    final_height.is_ok_and(|reached| reached >= height) && rpc.tx(hash).await == Ok(None)
}

/// Returns whether a node's reason for rejecting a transaction, or the log of its failure in a block, shows that
/// trialnet built the transaction wrongly.
pub(super) fn is_malformed(network: &Network, log: &str) -> bool {
    (network.chain.capabilities().transactions).is_some_and(|transactions| transactions.is_malformed(log))
}

/// Returns `log` after the chain's advice on it, if any. A summary may cut a long log short.
pub(super) fn with_advice(network: &Network, log: &str) -> String {
    let advice = network
        .chain
        .capabilities()
        .transactions
        .and_then(|transactions| transactions.advise_on(log));
    advice.map_or_else(|| log.to_owned(), |advice| format!("{advice}: {log}"))
}

/// Returns the network's plan with the fees that the node behind `rpc` requires now.
pub(super) async fn with_current_fees<'a>(network: &'a Network, rpc: &'a Rpc) -> Result<Cow<'a, Plan>, RpcError> {
    match network.chain.capabilities().transactions {
        Some(transactions) => transactions.with_current_fees(&network.plan, rpc).await,
        None => Ok(Cow::Borrowed(&network.plan)),
    }
}

/// Records an infrastructure error if `log` shows that trialnet built a transaction of the step `id` wrongly.
pub(super) fn report_if_malformed(network: &Network, id: &str, log: &str) {
    if is_malformed(network, log) {
        let message = format!(
            "trialnet built an invalid transaction for {id}: {}",
            with_advice(network, log)
        );
        network.engine.record(InfraError::new(InfraCode::InvalidTx, message));
    }
}

/// Records why a transaction of the step `id` failed in its block, if it did.
pub(super) fn record_tx_failure(network: &Network, id: &str, tx: &Committed) {
    if tx.code == 0 {
        return;
    }
    report_if_malformed(network, id, &tx.log);
    if !is_malformed(network, &tx.log) {
        let id = id.to_owned();
        let reason = tx.describe_failure();
        let event = TxEvent::Failed { reason };
        network.engine.record(Record::Tx { id, event });
    }
}

/// Resolves when a node reports that the transaction `hash` has failed in a block.
pub(super) async fn wait_for_failure(rpc: &Rpc, hash: &str) -> Committed {
    loop {
        match rpc.tx(hash).await {
            Ok(Some(tx)) if tx.code != 0 => return tx,
            Ok(Some(_)) => std::future::pending().await,
            _ => tokio::time::sleep(POLL_INTERVAL.duration()).await,
        }
    }
}
