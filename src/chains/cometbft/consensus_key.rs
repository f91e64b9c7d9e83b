//! The consensus keys of nodes, whose type a group can choose.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use trialnet_chain::config::ValueKind;
use trialnet_chain::keys::{Purpose, ValidatorKey, ed25519, secp256k1};
use trialnet_model::Plan;

/// The configuration key that selects the type, and its values.
pub(crate) const KEY_TYPE: &str = "key_type";
pub(crate) const KEY_TYPES: ValueKind = ValueKind::OneOf(&[ED25519, SECP256K1]);

const ED25519: &str = "ed25519";
const SECP256K1: &str = "secp256k1";

/// Returns the type of the key that the node `owner` starts with.
fn type_of<'a>(plan: &'a Plan, owner: &str) -> &'a str {
    let own = plan
        .node_index(owner)
        .and_then(|index| plan.network.nodes[index].config.get(KEY_TYPE));
    own.or(plan.network.config.get(KEY_TYPE))
        .and_then(|name| name.as_str())
        .unwrap_or(ED25519)
}

/// Returns the type of a public key in Base64.
pub(crate) fn type_of_public(public: &str) -> &'static str {
    if BASE64.decode(public).is_ok_and(|bytes| bytes.len() == 33) {
        SECP256K1
    } else {
        ED25519
    }
}

/// Returns the key types that the genesis must allow.
pub(crate) fn allowed_types(plan: &Plan) -> BTreeSet<&str> {
    let used = plan.network.nodes.iter().map(|node| type_of(plan, &node.name));
    used.chain([ED25519]).collect()
}

/// Returns a public key in Base64 as CometBFT's files have it.
pub(crate) fn to_json(public: &str) -> serde_json::Value {
    let name = match type_of_public(public) {
        SECP256K1 => "tendermint/PubKeySecp256k1",
        _ => "tendermint/PubKeyEd25519",
    };
    json!({ "type": name, "value": public })
}

/// Returns CometBFT's address of a public key.
pub(crate) fn address_of(public: &[u8]) -> Vec<u8> {
    match public.len() {
        33 => ripemd::Ripemd160::digest(Sha256::digest(public)).to_vec(),
        _ => Sha256::digest(public)[..20].to_vec(),
    }
}

fn derive_secp256k1(plan: &Plan, owner: &str) -> Option<secp256k1::Key> {
    if type_of(plan, owner) != SECP256K1 {
        return None;
    }
    Some(secp256k1::Key::derive(plan.key_seed(), Purpose::Validator, owner))
}

/// Returns the public key that the node `owner` starts with.
pub(crate) fn public_key(plan: &Plan, owner: &str) -> ValidatorKey {
    let directory = plan.network.data.directories.get(owner);
    let ready_made = directory.and_then(|directory| BASE64.decode(directory.consensus_key.as_ref()?).ok());
    let point = if let Some(point) = ready_made {
        point
    } else if let Some(key) = derive_secp256k1(plan, owner) {
        key.compressed_point().to_vec()
    } else {
        return ed25519(plan.key_seed(), owner);
    };
    ValidatorKey {
        address: hex::encode_upper(address_of(&point)),
        public: BASE64.encode(point),
    }
}

/// Returns `priv_validator_key.json` for the key of `owner`; `None` for Ed25519, which the definition writes.
pub(crate) fn key_file(plan: &Plan, owner: &str) -> Option<String> {
    let private = hex::decode(derive_secp256k1(plan, owner)?.private()).ok()?;
    let ValidatorKey { public, address } = public_key(plan, owner);
    let file = json!({
        "address": address,
        "pub_key": to_json(&public),
        "priv_key": { "type": "tendermint/PrivKeySecp256k1", "value": BASE64.encode(private) },
    });
    Some(file.to_string())
}
