//! Sample plans and addresses for tests.
#![allow(clippy::unwrap_used, reason = "only tests use this module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use indexmap::IndexMap;
use trialnet_model::{
    Action, BackendKind, Invariants, Ms, Network, Node, Persistence, Plan, Role, Start, Step, Timeouts, Tx,
};

use trialnet_model::definition::spec::{Addresses, NodeAddresses};
use trialnet_model::fault::link::LinkId;

use crate::{ChainError, HOME, P2P, RPC, Rendered, chain_by_name, render_network};

/// Replaces the plan's steps with one step per transaction.
pub fn set_tx_steps(plan: &mut Plan, all: &[Tx]) {
    plan.steps = (all.iter().enumerate())
        .map(|(index, tx)| Step {
            id: Some(tx.id.clone()),
            ..Step::new(index, Action::Tx(tx.clone()))
        })
        .collect();
}

/// Builds a plan with a validator group and a full node group, the chain's topology and no steps.
#[must_use]
pub fn plan(chain: &str, validators: usize, full: usize) -> Plan {
    let definition = chain_by_name(chain);
    let version = definition.info().default_version.to_owned();
    let groups = [
        ("validator", Role::Validator, validators, 10),
        ("full", Role::Full, full, 0),
    ];
    let node = |group: &str, role, index: usize, power| Node {
        name: format!("{group}-{index}"),
        group: group.into(),
        role,
        power,
        version: version.clone(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: trialnet_model::SyncMode::Blocks,
    };
    let nodes: Vec<Node> = groups
        .iter()
        .flat_map(|(group, role, count, power)| (0..*count).map(move |index| node(group, *role, index, *power)))
        .collect();
    let links = definition.topology(&nodes);
    Plan {
        explore: trialnet_model::plan::explore::SearchSpace::default(),
        format: trialnet_model::FORMAT,
        scenario: "a-test".into(),
        description: None,
        seed: 0x00c0_ffee,
        key_secret: None,
        backend: BackendKind::Local,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: chain.to_owned(),
            consensus: definition.info().consensus,
            jails: false,
            definition: None,
            block_time: definition.info().default_block_time,
            initial_height: Some(1),
            persistence: Persistence::Volume,
            config: BTreeMap::new(),
            nodes,
            links,
            version: version.clone(),
            overrides: trialnet_model::plan::overrides::Overrides::default(),
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            ..Network::default()
        },
        versions: IndexMap::from([(version.clone(), definition.version(&version).unwrap_or_default())]),
        timeouts: Timeouts {
            start: Ms::secs(60),
            run: Ms::secs(600),
            settle: Ms::secs(30),
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(10),
            max_lag: 5,
            max_finality_stall: None,
            disabled: BTreeSet::new(),
            continue_on_failure: false,
        },
        steps: Vec::new(),
        outcome: None,
        sent_steps: 0,
        repeats: Vec::new(),
        services: Vec::new(),
        quorum: Vec::new(),
        matrix: indexmap::IndexMap::new(),
        params: indexmap::IndexMap::new(),
        saved_from: None,
        network_name: None,
        chaos: None,
    }
}

/// Renders a plan with [`addresses`] and placeholders for the outputs of its jobs.
///
/// # Errors
/// As [`render_network`].
pub fn render(plan: &Plan) -> Result<Rendered, ChainError> {
    let chain = chain_by_name(&plan.network.chain);
    render_network(chain, plan, &addresses(plan), &chain.placeholder_outputs(plan))
}

/// Returns addresses like those that the local backend reserves, without proxies.
#[must_use]
pub fn addresses(plan: &Plan) -> Addresses {
    let ip = |index: usize| IpAddr::V4(Ipv4Addr::new(127, 99, 0, u8::try_from(index + 1).unwrap()));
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
