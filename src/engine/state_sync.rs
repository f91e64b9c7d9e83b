//! Nodes that begin with the application's state of a late height, which they take from the others and check against a block that trialnet has seen most of them give.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join, join_all};
use trialnet_chain::rpc::Rpc;
use trialnet_chain::{RPC, Trusted};
use trialnet_model::error::Trouble;
use trialnet_model::spec::NodeSpec;
use trialnet_model::{Node, NodeName, SyncBy};

use super::faults::Request;
use super::probe::until;
use super::steps::Network;

/// By how many others a node checks what it is offered; CometBFT takes no fewer than two.
const SERVERS: usize = 2;

impl Network {
    /// What those of these nodes are made of that begin with a state, when they start now.
    ///
    /// # Errors
    /// When the others do not agree on a block.
    pub(super) async fn synced(&self, starting: &[NodeName]) -> Result<Vec<NodeSpec>, Trouble> {
        let chain = self.adapter;
        let (Some(settings), Some(made)) = (chain.state_sync(), &self.made) else {
            return Ok(Vec::new());
        };
        // Who ran before has a state of its own. Where nobody keeps the nodes any more, the start says so.
        let present = (self.faults.ask(Request::Tell).await).map_or_else(|_| BTreeSet::new(), |held| held.present);
        let syncs = |node: &&mut Node| {
            node.sync == SyncBy::State && starting.contains(&node.name) && !present.contains(&node.name)
        };
        let mut plan = (*self.plan).clone();
        let mut joining: Vec<_> = plan.network.nodes.iter_mut().filter(syncs).collect();
        if joining.is_empty() {
            return Ok(Vec::new());
        }
        let others = || self.rpc.iter().filter(|(node, _)| present.contains(*node));
        let (height, hash, nodes) = until(self.plan.limits.start, || agreed(others().collect()))
            .await
            .map_err(|seen| Trouble {
                code: "infra/rpc".to_owned(),
                node: Some(joining[0].name.clone()),
                expected: "a block that most of the others have, for it to trust".to_owned(),
                seen,
            })?;
        let addresses = made.addresses();
        let server = |node: &NodeName| {
            let reserved = addresses.nodes.get(node)?;
            // In a cluster each node has a Service of its name.
            let host = match reserved.ip {
                ip if ip.is_unspecified() => node.clone(),
                ip => ip.to_string(),
            };
            Some(format!("{host}:{}", reserved.ports.get(RPC)?))
        };
        // One alone has to do for both.
        let trusted = Trusted {
            height,
            hash,
            servers: nodes.iter().filter_map(server).cycle().take(SERVERS).collect(),
        };
        for node in &mut joining {
            for (key, value) in settings(&trusted) {
                node.config.entry(key).or_insert(value);
            }
        }
        let names: Vec<NodeName> = joining.iter().map(|node| node.name.clone()).collect();
        let rendered = made.render(&plan, chain)?.nodes;
        let joining = rendered.into_iter().filter(|spec| names.contains(&spec.name));
        Ok(joining.map(|spec| NodeSpec { started: true, ..spec }).collect())
    }
}

/// The latest height that most nodes have, the hash that most of those give for its block, and who does.
async fn agreed(nodes: Vec<(&NodeName, &Rpc)>) -> Result<(u64, String, Vec<NodeName>), String> {
    let heights = join_all(nodes.iter().map(|(_, rpc)| rpc.status())).await;
    let mut heights: Vec<u64> = heights.into_iter().flatten().map(|status| status.height).collect();
    heights.sort_unstable();
    // Of an even number the lower one in the middle.
    let height = heights.len().checked_sub(1).map_or(0, |last| heights[last / 2]);
    if height == 0 {
        return Err("none has a block yet".to_owned());
    }
    let mut given: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
    let answers = nodes
        .iter()
        .map(|(node, rpc)| join(std::future::ready(*node), rpc.headers(height, height)));
    for (node, headers) in join_all(answers).await {
        if let Some(header) = headers.ok().and_then(|headers| headers.into_iter().next()) {
            given.entry(header.hash).or_default().push(node.clone());
        }
    }
    let all: usize = given.values().map(Vec::len).sum();
    let most = given.into_iter().max_by_key(|(_, nodes)| nodes.len());
    let most = most.filter(|(_, nodes)| 2 * nodes.len() > all);
    let (hash, nodes) = most.ok_or_else(|| format!("they give different blocks for height {height}, or none"))?;
    Ok((height, hash, nodes))
}
