//! Tests that apply to all chains, and tests of the generic code in `trialnet-chain` that need a real chain.

mod definition;
mod overrides;
mod pinned_keys;
mod topology;
mod transactions;

use std::collections::BTreeSet;

use trialnet_chain::bft_invariants;
use trialnet_chain::{JobOutputs, chain_id, render_network};
use trialnet_samples::{addresses, plan, render};

use crate::chain_by_name;

#[test]
fn rendering_is_deterministic_and_depends_on_the_seed() {
    for chain in ["devnode", "cometbft", "ethereum-clique"] {
        let mut plan = plan(chain, 4, 1);
        let one = render(&plan).unwrap();
        assert_eq!(one, render(&plan).unwrap());
        assert_eq!(one.nodes.len(), 5);
        plan.seed += 1;
        assert_ne!(one, render(&plan).unwrap());
    }
}

#[test]
fn all_nodes_have_the_same_genesis() {
    for chain in ["devnode", "cometbft"] {
        let plan = plan(chain, 4, 1);
        let rendered = render(&plan).unwrap();
        let geneses: BTreeSet<&[u8]> = rendered
            .nodes
            .iter()
            .flat_map(|node| &node.components[0].files)
            .filter(|file| file.path.ends_with("genesis.json"))
            .map(|file| file.content.inline_bytes())
            .collect();
        assert_eq!(geneses.len(), 1);
    }
}

#[test]
fn keys_are_secret_files() {
    for chain in ["devnode", "cometbft"] {
        let plan = plan(chain, 1, 0);
        let rendered = render(&plan).unwrap();
        for file in &rendered.nodes[0].components[0].files {
            let key = file.path.to_str().unwrap().ends_with("key.json");
            assert_eq!(file.secret, key, "{}", file.path.display());
        }
    }
}

#[test]
fn error_names_the_missing_address() {
    for chain in ["devnode", "cometbft", "ethereum-clique"] {
        let plan = plan(chain, 2, 0);
        let mut short = addresses(&plan);
        short.nodes.remove("validator-0");
        let error = render_network(chain_by_name(chain), &plan, &short, &JobOutputs::new()).unwrap_err();
        assert_eq!(error.subject, "validator-0");
        let mut short = addresses(&plan);
        short.links.clear();
        let error = render_network(chain_by_name(chain), &plan, &short, &JobOutputs::new()).unwrap_err();
        assert!(error.reason.contains("peer.dial.p2p"), "{error}");
    }
}

#[test]
fn chain_id_includes_seed_and_fits_length_limit() {
    let mut plan = plan("cometbft", 1, 0);
    assert_eq!(chain_id(&plan), "a-test-c0ffee");
    plan.scenario = "ä long name/with everything: and more than enough of it".into();
    plan.seed = u64::MAX;
    assert!(chain_id(&plan).len() <= 50);
}

#[test]
fn tolerated_counts_less_than_a_third() {
    let of = |powers: &[u64]| {
        let mut plan = plan("devnode", powers.len(), 1);
        for (node, power) in plan.network.nodes.iter_mut().zip(powers) {
            node.power = *power;
        }
        // Each tolerated failure adds one round, which counts twice.
        let stall = |round_ms| bft_invariants(&plan.network, |_| round_ms).0.0;
        (stall(1) - stall(0)) / 2
    };
    assert_eq!(of(&[10, 10, 10]), 0);
    assert_eq!(of(&[10, 10, 10, 10]), 1);
    assert_eq!(of(&[1; 7]), 2);
    assert_eq!(of(&[1, 1, 1, 50]), 3);
    assert_eq!(of(&[]), 0);
}
