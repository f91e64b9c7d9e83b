//! Sample plans for the tests of other crates.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_chain::{Chain, chain_by_name};
use trialnet_model::{
    BackendKind, Invariants, Keys, Ms, Network, Node, Persistence, Plan, Resources, Role, STORED_FORMAT, Start,
    SyncMode, Timeouts,
};

use crate::options::Options;
use crate::raw::{self, At};
use crate::source::Source;
use crate::validate::chain::{chain_defaults, validate_chain};
use crate::validate::reporter::Reporter;

/// Returns a network without nodes that has the definition and the default settings of `chain`. The definition lacks
/// its queries and diagnostics, which depend on the nodes.
///
/// # Panics
/// If the chain's definition file is invalid.
#[must_use]
pub fn empty_network(chain: &'static dyn Chain) -> Network {
    let source = Source::new("sample", "");
    let options = Options {
        seed: None,
        backend: BackendKind::Local,
    };
    let keys = raw::Network {
        chain: Some(At::new(&(0..0), raw::Chain::Adapter(chain))),
        ..raw::Network::default()
    };
    let mut out = Reporter::new(&source, &options);
    let checked = validate_chain(&keys, &mut out);
    assert!(!out.has_errors(), "{:?}", out.into_problems());
    checked.map_or_else(|| chain_defaults(chain), |checked| checked.defaults)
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
        name: format!("{group}-{index}"),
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
