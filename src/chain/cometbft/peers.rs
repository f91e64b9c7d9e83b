//! The keys of CometBFT's `config.toml` that tell a node how to find its peers.
//!
//! With peer exchange, a node passes on the addresses that it dials and those that its inbound peers report. Both are
//! therefore advertised addresses, which lead any node to the proxy of its own link, or nowhere if it has no such link.

use std::collections::BTreeMap;

use toml::Value;
use trialnet_model::Node;

use super::PEX;
use crate::keys::{Key, Purpose};
use crate::render::NodeContext;
use crate::{ChainError, P2P};

/// Adds the keys about peers to a node's `settings`, which already include the scenario's `p2p.pex`.
pub(super) fn configure(context: &NodeContext<'_>, settings: &mut BTreeMap<&str, Value>) -> Result<(), ChainError> {
    let NodeContext { plan, index, .. } = *context;
    let discovery = &plan.network.discovery;
    let seed_nodes = discovery.seed_nodes();
    let is_seed = seed_nodes.contains(&index);
    let needs_pex = is_seed || discovery.seeds.iter().any(|(node, _)| *node == index);
    let pex = *settings.entry(PEX).or_insert(needs_pex.into()) == Value::Boolean(true);
    if needs_pex && !pex {
        return Err(context.config_error("`seeds` requires peer exchange; remove `\"p2p.pex\" = false`"));
    }

    let advertised = |node: &Node| context.addresses.nodes.get(&node.name)?.advertised.get(P2P).copied();
    let (mut persistent, mut seeds) = (Vec::new(), Vec::new());
    for &(peer, link) in &context.peers {
        let address = if pex { advertised(peer) } else { Some(link) };
        let address = address.ok_or_else(|| context.config_error("peer exchange requires Linux or Kubernetes"))?;
        let entry = format!("{}@{address}", Key::derive(plan.seed, Purpose::Node, &peer.name).id());
        let to = plan.node_index(&peer.name).unwrap_or(index);
        // A seed node disconnects the nodes that dial it, so only the seed node keeps their connection open.
        if discovery.seeds.contains(&(index, to)) {
            seeds.push(entry);
        } else if !seed_nodes.contains(&to) && (is_seed || !discovery.links.contains(&(index, to))) {
            persistent.push(entry);
        }
    }
    settings.insert("p2p.persistent_peers", persistent.join(",").into());
    settings.insert("p2p.seeds", seeds.join(",").into());
    settings.insert("p2p.seed_mode", is_seed.into());
    if let Some(address) = advertised(context.node) {
        settings.insert("p2p.external_address", address.to_string().into());
    }
    Ok(())
}
