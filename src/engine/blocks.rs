//! Sends the requests without which a chain makes no blocks: requests to mine, or transactions for as long as the judge
//! needs blocks.

use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use trialnet_chain::SENDERS;
use trialnet_judge::Judge;
use trialnet_model::Ms;
use trialnet_model::error::Context as _;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{Header, Record, RpcFailure};
use trialnet_model::{Capability, Load, NodeName, Plan, Start};
use trialnet_rpc::{Rpc, RpcError};
use trialnet_tasks::join_all;

use crate::network::Network;

/// The result of sending a request.
type Sent = Result<(), RpcError>;

/// How long trialnet may be unable to send to any node before that is an infrastructure error.
const NOT_SENT_TIMEOUT: Ms = Ms::secs(10);
/// After this many rejected transactions and no accepted one, trialnet's transactions do not suit the application.
const MAX_REJECTIONS: u32 = 3;

/// Mines a block if only steps make blocks and the chain has none: the network is ready only when it has a block.
/// `height` is the height that the `init` requests have reached, which the observer may not have seen yet.
pub(crate) async fn mine_first_block(network: &Network, height: u64) -> Result<(), InfraError> {
    let definition = network.plan.network.definition.as_ref();
    if height > 0 || !definition.is_some_and(|chain| chain.on_demand && chain.queries.mine.is_some()) {
        return Ok(());
    }
    let first = network.first_node().to_owned();
    if network.engine.wait_for(move |judge| judge.view().height(&first)).await > 0 {
        return Ok(());
    }
    let mined = mine_block(network, network.first_node()).await;
    mined.context(InfraCode::Rpc, "cannot mine the first block")
}

/// Returns whether the nodes start without data.
fn is_new_chain(plan: &Plan) -> bool {
    let data = &plan.network.data;
    plan.network_has(Capability::StartedByRun) && data.from.is_none() && data.directories.is_empty()
}

/// Checks that the nodes of a chain whose slots begin at `genesis_time` were up in time.
///
/// # Errors
/// `infra/start-timeout` if a whole epoch has no block. Lodestar cannot sync across one, so the chain would be blamed
/// for a node that does not recover.
pub(crate) async fn check_first_block_time(network: &Network) -> Result<(), InfraError> {
    let plan = &network.plan;
    let delay = plan
        .network
        .stored_definition()
        .map_or(Ms(0), |chain| chain.genesis_delay);
    if delay == Ms(0) || !is_new_chain(plan) {
        return Ok(());
    }
    let Some(epoch) = plan.network.epoch() else {
        return Ok(());
    };
    let Some(rpc) = network.rpc.get(network.first_node()) else {
        return Ok(());
    };
    let headers = rpc.headers(1, 1).await.unwrap_or_default();
    let Some(time) = headers.first().and_then(Header::unix_time) else {
        return Ok(());
    };
    check_lateness(time.since(Ms::secs(network.addresses().time) + delay), epoch, delay)
}

fn check_lateness(lateness: Ms, epoch: Ms, delay: Ms) -> Result<(), InfraError> {
    // The first epoch has the genesis block.
    if lateness < epoch * 2 {
        return Ok(());
    }
    let message = format!("the nodes started too slowly: the first block came {lateness} after the genesis time");
    let needed = delay + lateness + epoch;
    let help = format!(
        "run fewer nodes, or extend the chain's definition with `genesis_delay = \"{}s\"`",
        needed.0 / 1000
    );
    Err(InfraError::new(InfraCode::StartTimeout, message).with_help(help))
}

/// Waits until the nodes have executed a block that is newer than their start. The judge reports a chain that stalls.
pub(crate) async fn warm_up(network: &Network) {
    // Nodes that start without data have executed every block that they report.
    let first = if is_new_chain(&network.plan) {
        0
    } else {
        network.quorum_height().await
    };
    let nodes = network
        .plan
        .network
        .nodes
        .iter()
        .filter(|node| node.start == Start::Auto);
    let waits = nodes.map(async |node| {
        let rpc = &network.rpc[&node.name];
        while !rpc
            .latest_app_state()
            .await
            .is_ok_and(|state| state.is_none_or(|state| state.height > first))
        {
            tokio::time::sleep(network.plan.poll_interval().duration() / 4).await;
        }
    });
    let _late = tokio::time::timeout(network.plan.invariants.max_stall.duration(), join_all(waits)).await;
}

/// Makes `node` mine blocks, and waits until the observer has them, so that the depth of a later reorg is exact.
pub(crate) async fn mine_blocks(network: &Network, node: &NodeName, blocks: u64) -> Sent {
    for _ in 0..blocks {
        mine_block(network, node).await?;
    }
    let height = network.rpc[node].status().await?.height;
    let node = node.to_owned();
    network
        .engine
        .wait_until(network.plan.timeouts.settle, move |judge| {
            judge.view().knows_branch(&node, height)
        })
        .await;
    Ok(())
}

async fn mine_block(network: &Network, node: &NodeName) -> Sent {
    let query = network.plan.network.queries().and_then(|queries| queries.mine.as_ref());
    let request = &query.ok_or_else(|| RpcError::unsupported("mine"))?.request;
    let connection = network.connection(node);
    Box::pin(connection.send(request, &connection.node_variables()))
        .await
        .map(drop)
}

/// Starts sending the requests, if the chain needs them. The receiver holds `Ok` once a node has accepted one or if the
/// first block needs none, and until then the last error.
pub(crate) fn start_block_requests(network: &Arc<Network>) -> watch::Receiver<Sent> {
    let definition = network.plan.network.stored_definition();
    let Some(definition) = definition.filter(|chain| chain.needs_block_requests()) else {
        return watch::channel(Ok(())).1;
    };
    let initial = if network.chain.info().makes_first_block {
        Ok(())
    } else {
        Err(RpcError::Failed {
            cause: RpcFailure::Timeout,
            detail: "no response".to_owned(),
        })
    };
    let (first, receiver) = watch::channel(initial);
    network.spawn(send_block_requests(
        Arc::clone(network),
        definition.blocks_need_txs,
        first,
    ));
    receiver
}

/// Returns the validators in rounds, each in a random order. A validator's turn is lost while it is down, like its
/// share of the hash rate, but none waits for more than two rounds.
fn choose_miners(plan: &Plan) -> impl Iterator<Item = NodeName> + use<> {
    let validators = plan.network.nodes.iter().filter(|node| node.power > 0);
    let mut miners: Vec<_> = validators.map(|node| node.name.clone()).collect();
    let mut random = ChaCha8Rng::seed_from_u64(plan.seed);
    let rounds = std::iter::from_fn(move || {
        miners.sort_by_cached_key(|_| random.next_u64());
        (!miners.is_empty()).then(|| miners.clone())
    });
    rounds.flatten()
}

async fn send_block_requests(network: Arc<Network>, needs_txs: bool, first: watch::Sender<Sent>) {
    let mut tick = tokio::time::interval(network.plan.network.block_time.duration());
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut sending = JoinSet::new();
    let mut reached = Instant::now();
    let nodes: Arc<[_]> = network.rpc.values().cloned().map(Mutex::new).collect();
    let mut miners = choose_miners(&network.plan);
    // The number of transactions that the nodes have rejected, for as long as they have accepted none.
    let mut rejections = Some(0);
    let mut warn_at = Some(Instant::now() + NOT_SENT_TIMEOUT.duration());
    for number in 0.. {
        tick.tick().await;
        if needs_txs {
            let is_starting = first.borrow().is_err();
            let has_first_block = network.chain.info().makes_first_block;
            let needs_block = move |judge: &Judge| judge.view().needs_block_requests(has_first_block);
            if is_starting || network.engine.query(needs_block).await {
                // A node without a quorum may not respond, which must not delay the next transaction.
                sending.spawn(send_block_tx(Arc::clone(&network), number, Arc::clone(&nodes)));
            } else {
                reached = Instant::now();
            }
        } else if let Some(miner) = miners.next() {
            let network = Arc::clone(&network);
            sending.spawn(async move { Some(mine_block(&network, &miner).await) });
        }
        while let Some(Ok(sent)) = sending.try_join_next() {
            let Some(sent) = sent else { continue };
            if first.borrow().is_err() {
                first.send_modify(|first| first.clone_from(&sent));
            }
            let has_started = first.borrow().is_ok();
            if !has_started
                && let Err(error) = &sent
                && warn_at.take_if(|at| *at < Instant::now()).is_some()
            {
                let text = format!("no node has accepted trialnet's request for a block yet: {error}");
                network.engine.record(Record::Warning(text));
            }
            rejections = match &sent {
                Ok(()) => None,
                Err(RpcError::Refused { .. }) if has_started => rejections.map(|count| count + 1),
                Err(_) => rejections,
            };
            match sent {
                Err(error) if rejections >= Some(MAX_REJECTIONS) => return network.engine.record(no_blocks(error)),
                Err(error) if has_started && error.to_failure().0.is_infrastructure() => {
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
    let transactions = network.chain.capabilities().transactions?;
    let load = Load::for_blocks();
    let mut errors = Vec::new();
    for offset in 0..nodes.len() {
        let index = (number + offset) % nodes.len();
        // One request per node keeps a halted network from being flooded with connections.
        let Ok(rpc) = nodes[index].try_lock() else {
            continue;
        };
        // Each node has its own sender, whose next nonce it therefore knows.
        let numbers = [number as u64 * SENDERS + index as u64 % SENDERS];
        match transactions
            .send_load(&network.plan, &load, &rpc, &numbers)
            .await
            .pop()?
        {
            Ok(_) => return Some(Ok(())),
            Err(error) => errors.push(error),
        }
    }
    // A node's own error is the most informative one.
    let best = errors.into_iter().min_by_key(|error| {
        let is_infrastructure = error.to_failure().0.is_infrastructure();
        (is_infrastructure, matches!(error, RpcError::Failed { .. }))
    });
    best.map(Err)
}

/// Returns the error for a chain that makes no blocks because trialnet's requests do not reach it.
pub(crate) fn no_blocks(cause: RpcError) -> InfraError {
    let message = "the chain makes blocks only on request, but no node accepts the transactions or `mine` requests";
    InfraError::new(InfraCode::Rpc, message).caused_by(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_epoch_after_the_genesis_is_the_hosts_failure() {
        let check = |seconds| check_lateness(Ms::secs(seconds), Ms::secs(16), Ms::secs(120));
        assert!(check(30).is_ok());
        assert_eq!(check(32).unwrap_err().code(), InfraCode::StartTimeout);
    }
}
