//! Sends one transaction per block time to a chain that makes no empty blocks, so that its progress can be judged.

use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use trialnet_chain::load_tx;
use trialnet_chain::rpc::{Rpc, RpcError};
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::RpcFailure;

use crate::network::Network;

/// The result of sending a transaction.
type Sent = Result<(), RpcError>;

/// How long trialnet may be unable to send to any node before that is an infrastructure error.
const NOT_SENT_TIMEOUT: Ms = Ms::secs(10);

/// Starts sending the transactions, if the chain needs them. The receiver holds `Ok` once a node has accepted one,
/// and until then the last error.
pub(crate) fn start_block_txs(network: &Arc<Network>) -> watch::Receiver<Sent> {
    let (first, receiver) = watch::channel(Ok(()));
    if network
        .plan
        .network
        .definition
        .as_ref()
        .is_some_and(|chain| chain.blocks_need_txs)
    {
        let cause = RpcFailure::Timeout;
        let detail = "no response".to_owned();
        first.send_modify(|first| *first = Err(RpcError::Failed { cause, detail }));
        network.spawn(send_block_txs(Arc::clone(network), first));
    }
    receiver
}

async fn send_block_txs(network: Arc<Network>, first: watch::Sender<Sent>) {
    let mut tick = tokio::time::interval(network.plan.network.block_time.duration());
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut sending = JoinSet::new();
    let mut reached = Instant::now();
    let nodes: Arc<[_]> = network.rpc.values().cloned().map(Mutex::new).collect();
    for number in 0.. {
        tick.tick().await;
        // A node without a quorum may not respond, which must not delay the next transaction.
        sending.spawn(send_block_tx(Arc::clone(&network), number, Arc::clone(&nodes)));
        while let Some(Ok(sent)) = sending.try_join_next() {
            let Some(sent) = sent else { continue };
            if first.borrow().is_err() {
                first.send_modify(|first| first.clone_from(&sent));
            }
            match sent {
                Err(error) if first.borrow().is_ok() && error.to_failure().0.is_infrastructure() => {
                    if reached.elapsed() > NOT_SENT_TIMEOUT.duration() {
                        return network.engine.record(no_blocks(error));
                    }
                }
                _ => reached = Instant::now(),
            }
        }
    }
}

/// Offers a transaction to the nodes in turn until one accepts it. Each transaction starts at the next node.
/// Returns `None` if every node is still busy with an earlier one.
async fn send_block_tx(network: Arc<Network>, number: usize, nodes: Arc<[Mutex<Rpc>]>) -> Option<Sent> {
    let bytes = load_tx(network.plan.seed, "blocks", number as u64, 0);
    let mut errors = Vec::new();
    for offset in 0..nodes.len() {
        // One request per node keeps a halted network from being flooded with connections.
        let Ok(rpc) = nodes[(number + offset) % nodes.len()].try_lock() else {
            continue;
        };
        match rpc.send_tx(&bytes).await {
            Ok(_) => return Some(Ok(())),
            Err(error) => errors.push(error),
        }
    }
    // A node's own error is the most informative one.
    let rank = |error: &RpcError| {
        (
            error.to_failure().0.is_infrastructure(),
            matches!(error, RpcError::Failed { .. }),
        )
    };
    errors.into_iter().min_by_key(rank).map(Err)
}

/// Returns the error for a chain that makes no blocks because trialnet's transactions do not reach it.
pub(crate) fn no_blocks(cause: RpcError) -> InfraError {
    let message = "the chain has `empty_blocks = false`, but no node accepts the transactions of its `send_tx` query";
    InfraError::new(InfraCode::Rpc, message).caused_by(cause)
}
