//! Sample plans and a sample run, for the tests of other crates.

mod rendering;
pub mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use trialnet_chain::Chain;
use trialnet_chains::{BUILTIN, chain_by_name};
use trialnet_model::sync::lock;
use trialnet_model::{
    BackendKind, Invariants, Keys, Ms, Network, Node, Persistence, Plan, Resources, Role, STORED_FORMAT, Start,
    SyncMode, Timeouts,
};
use trialnet_scenario::{Options, load_all_text};

pub use self::rendering::{addresses, render, set_tx_steps};

/// Returns a network without nodes that has the definition and the default settings of `chain`.
///
/// # Panics
/// If the chain's definition file is invalid.
#[must_use]
pub fn empty_network(chain: &'static dyn Chain) -> Network {
    // Property tests build many plans.
    static NETWORKS: Mutex<BTreeMap<&str, Network>> = Mutex::new(BTreeMap::new());
    let name = chain.info().name;
    lock(&NETWORKS)
        .entry(name)
        .or_insert_with(|| read_defaults(chain))
        .clone()
}

/// Validates the smallest scenario for a chain, because only validation reads definition files.
fn read_defaults(chain: &'static dyn Chain) -> Network {
    let info = chain.info();
    let name = info.name;
    if info.definition_file.is_none() {
        return Network {
            chain: name.to_owned(),
            version: info.default_version.to_owned(),
            block_time: Ms::secs(1),
            initial_height: Some(1),
            ..Network::default()
        };
    }
    let mut chains = BUILTIN.clone();
    if chains.get(name).is_none() {
        chains.add(chain);
    }
    let text = format!("format = 2\n[network]\nchain = \"{name}\"\nvalidators = 1\n[[steps]]\nwait = \"1s\"");
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: Box::leak(Box::new(chains)),
    };
    let mut runs = load_all_text("sample", &text, &options).unwrap_or_else(|problems| panic!("{problems}"));
    let network = runs.remove(0).plan.into_first().network;
    Network {
        chain: network.chain,
        version: network.version,
        config: network.config,
        block_time: network.block_time,
        initial_height: network.initial_height,
        consensus: network.consensus,
        quorum: network.quorum,
        jails: network.jails,
        exit_hints: network.exit_hints,
        peer_ports: network.peer_ports,
        definition: network.definition,
        adapter_definition: network.adapter_definition,
        ..Network::default()
    }
}

/// Builds a plan with a validator group and a full node group, the chain's topology and no steps.
#[must_use]
pub fn plan(chain: &str, validators: usize, full: usize) -> Plan {
    let chain = chain_by_name(chain);
    let version = chain.info().default_version.to_owned();
    let groups = [
        ("validator", Role::Validator, validators, 10),
        ("full", Role::Full, full, 0),
    ];
    let node = |group: &str, role, index: usize, power| Node {
        name: format!("{group}-{index}").into(),
        group: group.into(),
        role,
        power,
        version: version.clone(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: SyncMode::Blocks,
    };
    let nodes: Vec<Node> = groups
        .iter()
        .flat_map(|(group, role, count, power)| (0..*count).map(move |index| node(group, *role, index, *power)))
        .collect();
    Plan {
        format: STORED_FORMAT,
        scenario: "a-test".into(),
        seed: 0x00c0_ffee,
        backend: BackendKind::Local,
        network: Network {
            persistence: Persistence::Volume,
            links: chain.topology(&nodes),
            nodes,
            keys: Keys::Seed,
            ..empty_network(chain)
        },
        versions: [(version.clone(), chain.version(&version).unwrap_or_default())].into(),
        timeouts: Timeouts {
            start: Ms::secs(60),
            run: Ms::secs(600),
            settle: Ms::secs(30),
            stop: None,
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(10),
            max_lag: 5,
            max_finality_stall: None,
            disabled: BTreeSet::new(),
            continue_on_failure: false,
        },
        ..Plan::default()
    }
}
