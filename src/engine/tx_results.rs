//! Classifies a transaction's result: whether it is final, and whether trialnet or the chain caused a failure.

use std::borrow::Cow;

use tokio::time::Instant;
use trialnet_model::Plan;
use trialnet_model::definition::query::Queries;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::quorum::effects;
use trialnet_model::record::{Record, RpcFailure, TxEvent};
use trialnet_model::{Ms, StepId};
use trialnet_rpc::{Committed, Rpc, RpcError};

use crate::network::{Network, RPC_TIMEOUT};

/// The interval for asking a node whether it has committed a transaction.
pub(crate) const POLL_INTERVAL: Ms = Ms(100);
/// How long the responses to a chain definition's transaction lookup may be unusable before the run fails.
pub(crate) const LOOKUP_TIMEOUT: Ms = Ms::secs(3);

/// Returns whether a transaction's block has enough confirmations that it can no longer be replaced.
pub(crate) fn is_final(network: &Network, tx: &Committed) -> bool {
    tx.confirmations >= effects::finality_depth(&network.plan)
}

/// Shortens a transaction hash, regardless of its case and prefix.
pub(crate) fn digest(hash: &str) -> u64 {
    trialnet_model::hash64(hash.trim_start_matches("0x").to_ascii_uppercase())
}

/// Returns the height of a node's latest final block.
pub(crate) async fn read_final_height(network: &Network, rpc: &Rpc) -> Result<u64, RpcError> {
    let depth = effects::finality_depth(&network.plan);
    let status = rpc.status().await?;
    Ok(status.finalized.unwrap_or(status.height.saturating_sub(depth)))
}

/// Returns whether a node responds to a transaction only after its commit.
pub(crate) fn commits_on_send(network: &Network) -> bool {
    network.plan.network.queries().is_some_and(Queries::commits_on_send)
}

/// Returns whether a node's error proves that it has not accepted a transaction. A node that waits for the commit also
/// returns an error when that wait times out.
pub(crate) fn is_rejection(network: &Network, error: &RpcError) -> bool {
    matches!(error, RpcError::Refused { .. }) && !commits_on_send(network)
}

/// Returns whether a node's reason for rejecting a transaction, or the log of its failure in a block, shows that
/// trialnet built the transaction wrongly.
pub(crate) fn is_malformed(network: &Network, log: &str) -> bool {
    let transactions = network.chain.capabilities().transactions;
    transactions.is_some_and(|transactions| transactions.is_malformed(log))
}

/// Returns whether a node has rejected a transaction for a part that trialnet has chosen, and not for its content.
pub(crate) fn rejects_fee_or_signature(network: &Network, log: &str) -> bool {
    let transactions = network.chain.capabilities().transactions;
    transactions.is_some_and(|transactions| transactions.rejects_fee_or_signature(&network.plan, log))
}

/// Returns whether `log`, a node's reason for the failure of a transaction, meets a step's text `fails`.
pub(crate) fn meets_fails(network: &Network, log: &str, fails: &str) -> bool {
    log.contains(fails) && !rejects_fee_or_signature(network, log)
}

/// Returns `log` after the chain's advice on it, if any. A summary may cut a long log short.
pub(crate) fn with_advice(network: &Network, log: &str) -> String {
    let advice = network
        .chain
        .capabilities()
        .transactions
        .and_then(|transactions| transactions.advise_on(log));
    advice.map_or_else(|| log.to_owned(), |advice| format!("{advice}: {log}"))
}

/// Returns the network's plan with the fees that the node behind `rpc` requires now.
pub(crate) async fn with_current_fees<'a>(network: &'a Network, rpc: &'a Rpc) -> Result<Cow<'a, Plan>, RpcError> {
    match network.chain.capabilities().transactions {
        Some(transactions) => transactions.with_current_fees(&network.plan, rpc).await,
        None => Ok(Cow::Borrowed(&network.plan)),
    }
}

/// Records an infrastructure error if `log` shows that trialnet built a transaction of the step `id` wrongly.
pub(crate) fn report_if_malformed(network: &Network, id: &StepId, log: &str) {
    if is_malformed(network, log) {
        let message = format!(
            "trialnet built an invalid transaction for {id}: {}",
            with_advice(network, log)
        );
        network.engine.record(InfraError::new(InfraCode::InvalidTx, message));
    }
}

/// Records why a transaction of the step `id` failed in its block, if it did.
pub(crate) fn record_tx_failure(network: &Network, id: &StepId, tx: &Committed) {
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

/// The reason why an attempt to send a transaction has returned no hash.
pub(crate) enum SendError<E> {
    /// The transaction could not be built, so nothing was sent.
    Build(E),
    /// The request to the node has failed.
    Rpc(RpcError),
    /// The request has timed out, although the node responded to another one meanwhile.
    Hung(RpcError),
}

/// Sends a transaction and returns its hash. If that takes long, also requests the node's height, to tell a node that
/// blocks transactions from one that trialnet cannot reach.
pub(crate) async fn send_and_detect_hang<E>(
    network: &Network,
    rpc: &Rpc,
    bytes: &[u8],
) -> Result<String, SendError<E>> {
    let is_detectable = network.plan.network.queries().is_none_or(Queries::can_detect_hung_send);
    let mut sent = std::pin::pin!(rpc.send_tx(bytes));
    let status = async {
        tokio::time::sleep(RPC_TIMEOUT.duration() / 2).await;
        rpc.status().await
    };
    tokio::select! {
        biased;
        result = &mut sent => result.map_err(SendError::Rpc),
        Ok(_) = status, if is_detectable => sent.await.map_err(|error| match error.to_failure() {
            (RpcFailure::Timeout, _) => SendError::Hung(error),
            _ => SendError::Rpc(error),
        }),
    }
}

/// Returns the validator's transaction `bytes` with another sequence number, if a node's `error` demands one.
pub(crate) fn correct_sequence(network: &Network, bytes: &[u8], error: &RpcError) -> Option<Vec<u8>> {
    let transactions = network.chain.capabilities().transactions?;
    transactions.correct_sequence(&network.plan, bytes, error)
}

/// Calls `send`, which builds and sends a transaction, and returns the transaction's hash. While that fails on a node
/// that is catching up, calls it again, for up to `timeouts.settle`: CometBFT closes its mempool until it has left
/// block sync, and the accounts and validators that such a node reports are outdated.
///
/// # Errors
/// The last error of `send`.
pub(crate) async fn send_when_synced<E, F>(
    network: &Network,
    rpc: &Rpc,
    send: impl Fn() -> F,
) -> Result<String, SendError<E>>
where
    F: Future<Output = Result<String, SendError<E>>>,
{
    let deadline = Instant::now() + network.plan.timeouts.settle.duration();
    loop {
        let is_syncing = rpc.read_sync_status().await.ok().map(|status| status.catching_up);
        let result = send().await;
        let may_be_syncing = match &result {
            // A node without a status may have started between the two requests.
            Err(SendError::Rpc(error)) => is_rejection(network, error) && is_syncing != Some(false),
            Err(SendError::Build(_)) => is_syncing == Some(true),
            _ => false,
        };
        if !may_be_syncing || Instant::now() >= deadline {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL.duration()).await;
    }
}

/// Resolves when a node reports that the transaction `hash` has failed in a block.
pub(crate) async fn wait_for_failure(rpc: &Rpc, hash: &str) -> Committed {
    loop {
        match rpc.tx(hash).await {
            Ok(Some(tx)) if tx.code != 0 => return tx,
            Ok(Some(_)) => std::future::pending().await,
            _ => tokio::time::sleep(POLL_INTERVAL.duration()).await,
        }
    }
}
