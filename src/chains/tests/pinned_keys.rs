//! Pins everything that is derived from a key seed. A saved state continues only with the keys that it was made with,
//! and users publish the addresses of `keys = "seed"`, so no update of a library may change `pinned_keys.txt`.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use trialnet_chain::definition::rlpx;
use trialnet_chain::keys::{Key, Purpose, secp256k1};
use trialnet_chain::variables::NetworkVariables;
use trialnet_model::random::SeededRng;
use trialnet_model::{KeySecret, KeySeed};
use trialnet_samples as sample;
use trialnet_template::bech32::bech32_address;

use crate::chain_by_name;

/// Template expressions, in which `key` is a private key from the seed.
const EXPRESSIONS: [&str; 17] = [
    "private_seed",
    "node.keys.libp2p.id",
    "key | digest('sha256') | hex",
    "key | digest('keccak256') | hex",
    "key | digest('ripemd160') | hex",
    "key | digest('sm3') | hex",
    "key | public_key('ed25519') | hex",
    "key | public_key('sm2') | hex",
    "key | public_key('bls12-381') | hex",
    "'text' | sign('ed25519', key) | hex",
    "'text' | sign('sm2', key) | hex",
    "'another text' | sign('sm2', key) | hex",
    "(key | self_signed).certificate | digest('sha256') | hex",
    "(key | self_signed).private_key | digest('sha256') | hex",
    "tls.ca | digest('sha256') | hex",
    "tls.certificate | digest('sha256') | hex",
    "tls.private_key | digest('sha256') | hex",
];

#[test]
fn keys_addresses_and_signatures_never_change() {
    let mut lines = list_keys("public", KeySeed::Public(7));
    lines.extend(list_keys("secret", KeySeed::Secret(KeySecret([7; 32]))));
    lines.extend(list_template_values());
    lines.push(format!("random: {}", hex::encode(SeededRng::new(7, "name").bytes(32))));

    let pinned: Vec<&str> = include_str!("pinned_keys.txt").lines().collect();
    for (line, pinned) in lines.iter().zip(&pinned) {
        assert_eq!(line, pinned);
    }
    assert_eq!(lines.len(), pinned.len());
}

/// Returns a line for each key, address and signature that the built-in chains derive from `seed`.
fn list_keys(label: &str, seed: KeySeed) -> Vec<String> {
    let validator = Key::derive(seed, Purpose::Validator, "validator-0");
    let account = secp256k1::Key::derive(seed, Purpose::Account, "alice");
    let cosmos_address = bech32_address(&account.compressed_point(), "cosmos").unwrap();
    let keystore = crate::ethereum_clique::keystore::keystore_file(&account, false).to_string();
    let auth = rlpx::auth(seed, "validator-0");
    let mut lines = vec![
        format!("{label} ed25519 key: {}", validator.private_base64()),
        format!("{label} validator address: {}", validator.validator().address),
        format!(
            "{label} node ID: {}",
            Key::derive(seed, Purpose::Node, "validator-0").id()
        ),
        format!("{label} secp256k1 key: {}", account.private()),
        format!("{label} Ethereum address: {}", account.address()),
        format!("{label} Cosmos address: {cosmos_address}"),
        format!(
            "{label} hash of the keystore file: {}",
            hex::encode(Sha256::digest(keystore))
        ),
        format!(
            "{label} hash of the RLPx message: {}",
            hex::encode(Sha256::digest(auth))
        ),
    ];
    // Several, because half of all signatures need their `s` normalized.
    for byte in 0..5 {
        let (r, s, is_odd) = account.sign(&[byte; 32]);
        lines.push(format!(
            "{label} signature {byte}: {} {} {is_odd}",
            hex::encode(r),
            hex::encode(s)
        ));
    }
    lines
}

/// Returns a line for each of the [`EXPRESSIONS`].
fn list_template_values() -> Vec<String> {
    let mut plan = sample::plan("devnode", 2, 0);
    plan.seed = 7;
    let addresses = sample::addresses(&plan);
    let variables = NetworkVariables::new(chain_by_name("devnode"), &plan, &addresses, &BTreeMap::new()).of_node(0);
    let mut lines = Vec::new();
    for expression in EXPRESSIONS {
        // The leading zeros keep the key within the range of each curve.
        let template = [
            "{% set key = ('00' ~ private_seed[2:]) | fromhex %}{{ ",
            expression,
            " }}",
        ]
        .concat();
        lines.push(format!("{expression}: {}", variables.render(&template).unwrap()));
    }
    lines
}
