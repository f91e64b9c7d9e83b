//! Renders sample plans without a backend.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use trialnet_chain::{ChainError, HOME, P2P, RPC, Rendered, render_network};
use trialnet_chains::chain_by_name;
use trialnet_model::definition::spec::{Addresses, NodeAddresses};
use trialnet_model::fault::link::LinkId;
use trialnet_model::{Action, Plan, Step, Tx};

/// Renders a plan with [`addresses`] and placeholders for the outputs of its jobs.
pub fn render(plan: &Plan) -> Result<Rendered, ChainError> {
    let chain = chain_by_name(&plan.network.chain);
    render_network(chain, plan, &addresses(plan), &chain.placeholder_outputs(plan))
}

/// Returns addresses like those that the local backend reserves, without proxies.
pub fn addresses(plan: &Plan) -> Addresses {
    let ip = |index: usize| {
        IpAddr::V4(Ipv4Addr::new(
            127,
            99,
            0,
            u8::try_from(index + 1).expect("a sample has few nodes"),
        ))
    };
    let nodes = &plan.network.nodes;
    let reserved = nodes.iter().enumerate().map(|(index, node)| {
        let of = NodeAddresses {
            ip: ip(index),
            host: ip(index).to_string(),
            ports: BTreeMap::from([(P2P.to_owned(), 26656), (RPC.to_owned(), 26657)]),
            advertised: BTreeMap::from([(P2P.to_owned(), SocketAddr::from(([127, 77, 0, 1], 36656)))]),
            volumes: BTreeMap::from([(HOME.to_owned(), format!("homes/{}/home", node.name).into())]),
        };
        (node.name.clone(), of)
    });
    let links = plan.network.links.iter().map(|(from, to)| {
        let link = LinkId {
            from: nodes[*from].name.clone(),
            to: nodes[*to].name.clone(),
            port: P2P.into(),
        };
        (link, SocketAddr::new(ip(*to), 26656))
    });
    Addresses {
        nodes: reserved.collect(),
        links: links.collect(),
        time: 1_800_000_000,
        scratch: None,
    }
}

/// Replaces the plan's steps with one step per transaction.
pub fn set_tx_steps(plan: &mut Plan, all: &[Tx]) {
    plan.steps = (all.iter().enumerate())
        .map(|(index, tx)| Step {
            id: Some(tx.id.clone()),
            ..Step::new(index, Action::Tx(tx.clone()))
        })
        .collect();
}
