//! State sync: configures nodes that start later to fetch a recent application state from their peers. They verify the
//! state against a block on which most running nodes agree.

use std::collections::BTreeMap;

use trialnet_chain::{RPC, TrustOptions};
use trialnet_model::definition::spec::NodeSpec;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{NodeName, SyncMode};
use trialnet_rpc::Rpc;
use trialnet_tasks::join_all;

use crate::network::Network;
use crate::probe::poll_until;

/// The number of RPC servers against which a node verifies its state sync; CometBFT requires at least two.
const SERVERS: usize = 2;

/// The reason why there is no block yet that state sync can use as its trusted block.
#[derive(Debug, thiserror::Error)]
pub(super) enum TrustError {
    #[error("no node has a block yet")]
    NoBlock,
    #[error("no majority of the nodes reports the same block at height {0}")]
    NoMajority(u64),
}

/// Returns the specs of those `starting` nodes that use state sync, with a currently trusted block.
///
/// # Errors
/// The other nodes do not agree on a block.
pub(super) async fn state_sync_specs(network: &Network, starting: &[NodeName]) -> Result<Vec<NodeSpec>, InfraError> {
    let chain = network.chain;
    let (Some(settings), Some(inputs)) = (chain.capabilities().state_sync, &network.prepared.inputs) else {
        return Ok(Vec::new());
    };
    // A node that has run before keeps its own state.
    let present = network.faults.started_nodes();
    let mut plan = (*network.plan).clone();
    let mut joining = Vec::new();
    for node in &mut plan.network.nodes {
        if node.sync == SyncMode::State && starting.contains(&node.name) && !present.contains(&node.name) {
            joining.push(node);
        }
    }
    if joining.is_empty() {
        return Ok(Vec::new());
    }
    let others: Vec<_> = network.rpc.iter().filter(|(node, _)| present.contains(*node)).collect();
    let (height, hash, nodes) = poll_until(network.plan.timeouts.start, || majority_block(others.clone()))
        .await
        .context(InfraCode::Rpc, "cannot find a trusted block for state sync")
        .map_err(|error| error.on_node(&joining[0].name))?;
    let addresses = inputs.addresses();
    let servers = nodes.iter().filter_map(|node| {
        let reserved = addresses.nodes.get(node)?;
        Some(format!("{}:{}", reserved.host, reserved.ports.get(RPC)?))
    });
    // If only one server is available, it is listed twice.
    let trusted = TrustOptions {
        height,
        hash,
        servers: servers.cycle().take(SERVERS).collect(),
    };
    for node in &mut joining {
        for (key, value) in settings(&trusted) {
            node.config.entry(key).or_insert(value);
        }
    }
    let names: Vec<NodeName> = joining.iter().map(|node| node.name.clone()).collect();
    let rendered = inputs.render(&plan, chain)?.nodes;
    let joining = rendered.into_iter().filter(|spec| names.contains(&spec.name));
    Ok(joining.map(|spec| NodeSpec { started: true, ..spec }).collect())
}

/// Returns the latest height that a majority of the responding nodes has reached, the block hash that most of them
/// report for it, and the nodes that report this hash.
pub(super) async fn majority_block(nodes: Vec<(&NodeName, &Rpc)>) -> Result<(u64, String, Vec<NodeName>), TrustError> {
    let heights = join_all(nodes.iter().map(|(_, rpc)| rpc.status())).await;
    let mut heights: Vec<u64> = heights.into_iter().flatten().map(|status| status.height).collect();
    heights.sort_unstable();
    // The lower median.
    let height = heights.len().checked_sub(1).map_or(0, |last| heights[last / 2]);
    if height == 0 {
        return Err(TrustError::NoBlock);
    }
    let mut by_hash: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
    let responses = join_all(nodes.iter().map(|(_, rpc)| rpc.headers(height, height))).await;
    for (&(node, _), headers) in nodes.iter().zip(responses) {
        if let Some(header) = headers.ok().and_then(|headers| headers.into_iter().next()) {
            by_hash.entry(header.hash).or_default().push(node.clone());
        }
    }
    let all: usize = by_hash.values().map(Vec::len).sum();
    let majority = by_hash.into_iter().find(|(_, nodes)| 2 * nodes.len() > all);
    let (hash, nodes) = majority.ok_or(TrustError::NoMajority(height))?;
    Ok((height, hash, nodes))
}
