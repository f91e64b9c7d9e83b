//! Reads the home directories that `cometbft testnet` and the Cosmos SDK's `testnet init-files` write.
//!
//! Validation stores the public facts in the plan. The private keys are read only when a node's files are rendered.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use trialnet_chain::{ChainError, ReadyMadeHome};
use trialnet_files::text;
use trialnet_model::plan::data::{DataDirectory, ReadyMadeGenesis};
use trialnet_model::{Ms, Plan};

use super::config::{
    CONFIG_FILE, CONSENSUS_OVERHEAD_MS, EMPTY_BLOCKS, EMPTY_BLOCKS_INTERVAL, METRICS_KEY, flatten, parse_duration,
};
use super::consensus_key::address_of;

/// The size in bytes of the largest genesis in a home directory. It is kept in memory.
const MAX_GENESIS: u64 = 4 << 30;

const GENESIS: &str = "config/genesis.json";
const NODE_KEY: &str = "config/node_key.json";
const CONSENSUS_KEY: &str = "config/priv_validator_key.json";
/// The Cosmos SDK's default stake for one unit of voting power.
const TOKENS_PER_POWER: u128 = 1_000_000;

/// The fields of a genesis that name its validators. The application's state may be large, and is skipped.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Genesis<'a> {
    chain_id: String,
    validators: Value,
    /// Holds `validators` since Cosmos SDK 0.50.
    consensus: Value,
    /// The state of an application, which need not be an object.
    #[serde(borrow)]
    app_state: Option<&'a RawValue>,
}

/// The part of a Cosmos SDK application's state that creates validators.
#[derive(Deserialize)]
struct CosmosState {
    genutil: Value,
}

/// See [`Configuration::read_home`](trialnet_chain::Configuration::read_home).
pub(crate) fn read_home(home: &Path) -> Result<ReadyMadeHome, String> {
    let node_key = read_key(home, NODE_KEY, "/priv_key/value")?;
    let mut config = read_config(home)?;
    let timeouts = config.extract_if(.., |key, _| {
        key.starts_with("consensus.timeout_") && super::config::is_known(key)
    });
    let timeouts: BTreeMap<_, _> = timeouts.collect();
    let pause = timeouts.get("consensus.timeout_commit").and_then(Value::as_str);
    config.retain(|key, value| {
        [EMPTY_BLOCKS, EMPTY_BLOCKS_INTERVAL].contains(&key.as_str()) || (key == METRICS_KEY && *value == true)
    });
    let peer_id = match node_key {
        Some(private) => Some(peer_id_of(&private).ok_or_else(|| describe_invalid_key(home, NODE_KEY))?),
        None => None,
    };
    let consensus_key = read_key(home, CONSENSUS_KEY, "/pub_key/value")?;
    let genesis = match read_text(home, GENESIS)? {
        Some(text) => Some(parse_genesis(&home.join(GENESIS), &text)?),
        None => None,
    };
    Ok(ReadyMadeHome {
        peer_id,
        consensus_key: consensus_key.map(|key| BASE64.encode(key)),
        genesis,
        timing: pause
            .and_then(parse_duration)
            .map(|pause| (pause + Ms(CONSENSUS_OVERHEAD_MS), timeouts.clone())),
        config,
    })
}

/// Returns the key at the JSON `pointer` of a file in `home`; `None` if there is no such file.
fn read_key(home: &Path, file: &str, pointer: &str) -> Result<Option<Vec<u8>>, String> {
    let Some(text) = read_text(home, file)? else {
        return Ok(None);
    };
    if let Ok(document) = serde_json::from_str::<Value>(&text)
        && let Some(Value::String(encoded)) = document.pointer(pointer)
        && let Ok(key) = BASE64.decode(encoded)
    {
        return Ok(Some(key));
    }
    Err(describe_invalid_key(home, file))
}

fn describe_invalid_key(home: &Path, file: &str) -> String {
    format!("{} has no valid key", home.join(file).display())
}

fn peer_id_of(private_key: &[u8]) -> Option<String> {
    // An Ed25519 private key ends with the public key.
    let public_key = private_key.get(32..64)?;
    Some(hex::encode(address_of(public_key)))
}

/// Returns the voting power of each validator that a genesis lists or creates, by its public key.
fn read_powers(genesis: &Genesis<'_>) -> BTreeMap<String, u64> {
    let mut powers = BTreeMap::new();
    for list in [&genesis.validators, &genesis.consensus["validators"]] {
        for validator in list.as_array().into_iter().flatten() {
            if let Some(key) = validator["pub_key"]["value"].as_str()
                && let Some(power) = parse_power(&validator["power"], 1)
            {
                powers.insert(key.to_owned(), power);
            }
        }
    }
    if let Some(state) = genesis.app_state
        && let Ok(CosmosState { genutil }) = serde_json::from_str(state.get())
    {
        for tx in genutil["gen_txs"].as_array().into_iter().flatten() {
            let message = &tx["body"]["messages"][0];
            if let Some(key) = message["pubkey"]["key"].as_str()
                && let Some(power) = parse_power(&message["value"]["amount"], TOKENS_PER_POWER)
            {
                powers.insert(key.to_owned(), power);
            }
        }
    }
    powers
}

/// Converts a decimal string to voting power, of which one unit is `per_power`.
fn parse_power(amount: &Value, per_power: u128) -> Option<u64> {
    let amount: u128 = amount.as_str()?.parse().ok()?;
    u64::try_from(amount / per_power).ok()
}

fn parse_genesis(path: &Path, text: &str) -> Result<ReadyMadeGenesis, String> {
    let genesis: Genesis<'_> =
        serde_json::from_str(text).map_err(|error| format!("{} is not a genesis: {error}", path.display()))?;
    if genesis.chain_id.is_empty() {
        return Err(format!("{} is not a genesis: it has no `chain_id`", path.display()));
    }
    let powers = read_powers(&genesis);
    Ok(ReadyMadeGenesis {
        path: path.to_owned(),
        digest: hex::encode(Sha256::digest(text)),
        chain_id: genesis.chain_id,
        powers,
    })
}

/// Returns the text of a file in `home`; `None` if there is no such file.
fn read_text(home: &Path, file: &str) -> Result<Option<String>, String> {
    let path = home.join(file);
    match text::read(&path, if file == GENESIS { MAX_GENESIS } else { text::MAX_TOML }) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// Returns the values of `config.toml` by dotted key.
fn read_config(home: &Path) -> Result<BTreeMap<String, Value>, String> {
    let parsed = toml::from_str(&read_text(home, CONFIG_FILE)?.unwrap_or_default());
    parsed
        .map(flatten)
        .map_err(|error| format!("{} is invalid: {error}", home.join(CONFIG_FILE).display()))
}

/// The files that the nodes of a plan take from their own directories.
pub(crate) struct ReadyMadeFiles<'a>(pub(crate) &'a Plan);

impl ReadyMadeFiles<'_> {
    /// Returns the directory that becomes the home of `node`, if it has one.
    fn home(&self, node: &str) -> Option<&DataDirectory> {
        let directory = self.0.network.data.directories.get(node);
        directory.filter(|directory| directory.to.is_empty())
    }

    /// Returns the text of a file in the directory of `node`; `None` if it has no such file.
    pub(crate) fn read(&self, node: &str, file: &str) -> Result<Option<String>, ChainError> {
        let Some(home) = self.home(node) else { return Ok(None) };
        read_text(&home.from, file).map_err(|reason| ChainError::new(node, reason))
    }

    /// Returns the text of the genesis; `None` if trialnet generates it.
    pub(crate) fn genesis(&self) -> Result<Option<String>, ChainError> {
        let Some(ReadyMadeGenesis { path, .. }) = &self.0.network.data.genesis else {
            return Ok(None);
        };
        let text = text::read(path, MAX_GENESIS).map(Some);
        text.map_err(|error| ChainError::new("the genesis", format!("cannot read {}: {error}", path.display())))
    }

    /// Returns `node_key.json` of `node`; `None` if trialnet generates it.
    pub(super) fn node_key(&self, node: &str) -> Result<Option<String>, ChainError> {
        let has_key = self.home(node).is_some_and(|home| home.peer_id.is_some());
        if has_key { self.read(node, NODE_KEY) } else { Ok(None) }
    }

    /// Returns `priv_validator_key.json` of `node`; `None` if trialnet generates it.
    pub(super) fn consensus_key(&self, node: &str) -> Result<Option<String>, ChainError> {
        let has_key = self.home(node).is_some_and(|home| home.consensus_key.is_some());
        if has_key {
            self.read(node, CONSENSUS_KEY)
        } else {
            Ok(None)
        }
    }
}
