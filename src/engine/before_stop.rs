//! Reads a node's evidence before a step destroys it: a restart may repair a diverged state, and a wipe erases it.

use std::collections::BTreeMap;

use tokio::time::{sleep, timeout};
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName, Step};
use trialnet_observer::history::Auditor;
use trialnet_tasks::join_all;

use crate::follow::results::record_sampled_results;
use crate::network::Network;
use crate::prepare::validators;
use crate::tx_results::read_final_height;

/// The longest time by which the reading delays a step. The closing audit reads what is left.
const READ_TIMEOUT: Ms = Ms::secs(3);
/// How much longer a step waits for a node that lacks a block. The judge needs five seconds to confirm the loss.
const LOSS_TIMEOUT: Ms = Ms::secs(7);
const LOSS_INTERVAL: Ms = Ms(500);

/// Reads the blocks, states and transaction results of the `nodes` that `step` is about to stop, up to their heads. A
/// step with a `when` condition keeps its moment instead.
pub(crate) async fn read_before_stop(network: &Network, step: &Step, nodes: &[NodeName]) {
    if step.when.is_some() {
        return;
    }
    let validators = validators(&network.plan, network.chain, &network.prepared.rendered.keys);
    join_all(nodes.iter().map(|node| examine_node(network, node, &validators))).await;
}

async fn examine_node(network: &Network, node: &NodeName, validators: &BTreeMap<String, NodeName>) {
    let _late = timeout(READ_TIMEOUT.duration(), read_node(network, node, validators)).await;
    let confirm_loss = async {
        loop {
            let name = node.clone();
            if !network.engine.query(move |judge| judge.lacks_blocks(&name)).await {
                break;
            }
            sleep(LOSS_INTERVAL.duration()).await;
            read_node(network, node, validators).await;
        }
    };
    let _late = timeout(LOSS_TIMEOUT.duration(), confirm_loss).await;
}

async fn read_node(network: &Network, node: &NodeName, validators: &BTreeMap<String, NodeName>) {
    // A service has no blocks.
    let Some(rpc) = network.rpc.get(node) else { return };
    let name = node.clone();
    if !network.engine.query(move |judge| judge.view().can_be_read(&name)).await {
        return;
    }
    let Ok(head) = read_final_height(network, rpc).await else {
        return;
    };
    let name = node.clone();
    let requests = network
        .engine
        .query(move |judge| judge.requests_before_stop(&name, head));
    let auditor = Auditor {
        rpc,
        validators,
        clock: network.clock,
        // The head may not be executed yet, which is no invalid response.
        record: &|record| {
            if !matches!(record, Record::InvalidResponse { .. }) {
                network.engine.record(record);
            }
        },
    };
    for request in requests.await {
        auditor.read(&request).await;
    }
    record_sampled_results(network, node).await;
}
