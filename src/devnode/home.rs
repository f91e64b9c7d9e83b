//! A devnode's command line, and the files in its home directory.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use arc_malachitebft_signing_ed25519::PrivateKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use trialnet_model::fault::misbehave::Spec;

use crate::encoding::{Base64, PublicKeyText};
use crate::error::Error;
use crate::net::PeerConfig;
use crate::types::{Hash, MAX_POWER, Validator, ValidatorSet, address_of, sha256};

/// The command line of `trialnet devnode`.
#[derive(Clone, Debug, clap::Args)]
pub struct DevnodeArgs {
    /// The node's home directory, with config.json, key.json and genesis.json
    #[arg(long, value_name = "DIR")]
    pub home: PathBuf,
    /// Enable a misbehavior, for example silent, height-regression=3@20 or crash@15; `trialnet explain` lists all
    #[arg(long, value_name = "SPEC")]
    pub misbehave: Vec<Spec>,
}

/// A devnode's settings, as stored in `config.json` in its home directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The node's name, reported as its moniker.
    pub name: String,
    /// The chain ID, which must match the genesis.
    pub chain_id: String,
    /// The P2P listen address and port.
    pub p2p_listen: String,
    /// The RPC listen address and port.
    pub rpc_listen: String,
    /// The peers to dial. Only one side of a pair needs to dial; if both do, one link is kept.
    #[serde(default)]
    pub peers: Vec<PeerConfig>,
    /// The target interval between blocks.
    #[serde(default = "default_block_time", with = "humantime_serde")]
    pub block_time: Duration,
    /// How long to wait for a proposal in round 0. Each further round adds half of this. Default: twice the block time
    /// plus 200 ms, at least 400 ms.
    #[serde(default, with = "humantime_serde")]
    pub timeout_propose: Option<Duration>,
    /// How long to wait for more prevotes once two thirds have arrived but disagree. Default: the block time, at least
    /// 200 ms.
    #[serde(default, with = "humantime_serde")]
    pub timeout_prevote: Option<Duration>,
    /// How long to wait for more precommits once two thirds have arrived but disagree. Default: the block time, at
    /// least 200 ms.
    #[serde(default, with = "humantime_serde")]
    pub timeout_precommit: Option<Duration>,
    /// The version that the node reports.
    #[serde(default = "default_version")]
    pub version: String,
    /// The misbehaviors to enable at startup.
    #[serde(default)]
    pub misbehave: Vec<Spec>,
    /// How long the process waits after starting before it opens its data directory and its ports.
    #[serde(default, with = "humantime_serde")]
    pub start_delay: Duration,
    /// The height at which the node stops participating in consensus. It briefly serves blocks to its peers and then
    /// exits.
    pub halt_height: Option<u64>,
    /// Whether the node syncs each block and consensus input to disk, so that it survives a power loss.
    #[serde(default)]
    pub fsync: bool,
}

/// `key.json`: the node's key, which signs both its votes and its handshakes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyFile {
    /// The 32 bytes of an ed25519 private key, as base64.
    private_key: Base64<[u8; 32]>,
}

impl KeyFile {
    /// Creates a key from 32 random bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self {
            private_key: Base64(seed),
        }
    }

    /// Derives the public key from the private key.
    pub fn public_key(&self) -> PublicKeyText {
        PublicKeyText(PrivateKey::from(self.private_key.0).public_key())
    }
}

/// `genesis.json`: the chain's initial state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Genesis {
    /// The chain ID, which must match the one in each node's `config.json`.
    pub chain_id: String,
    /// The chain's start time in RFC 3339. No block has an earlier time.
    #[serde(with = "humantime_serde")]
    pub genesis_time: SystemTime,
    /// The validators of the first blocks; at least one.
    pub validators: Vec<GenesisValidator>,
}

/// A validator in the genesis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GenesisValidator {
    /// The validator's name, which RPC responses show next to the validator's address.
    pub name: String,
    /// The public key that verifies the validator's votes.
    pub public_key: PublicKeyText,
    /// The voting power, from 1 to 2^40.
    pub power: u64,
}

impl Genesis {
    fn validators(&self) -> Result<ValidatorSet, Error> {
        let invalid = |problem: String| Err(Error::Startup(format!("genesis.json: {problem}")));
        let mut seen = HashSet::new();
        for validator in &self.validators {
            let (name, power) = (&validator.name, validator.power);
            if !(1..=MAX_POWER).contains(&power) {
                return invalid(format!("the power of {name} is {power}; it must be from 1 to 2^40"));
            }
            if !seen.insert(address_of(&validator.public_key.0)) {
                return invalid(format!("{name} has the key of another validator"));
            }
        }
        if seen.is_empty() {
            return invalid("no validator is listed; at least one is required".into());
        }
        let validator = |v: &GenesisValidator| Validator::new(&v.name, v.public_key.0, v.power);
        Ok(ValidatorSet::new(self.validators.iter().map(validator).collect()))
    }
}

/// The validated contents of a node's home directory.
pub(crate) struct Home {
    pub(crate) data: PathBuf,
    pub(crate) config: Config,
    pub(crate) key: PrivateKey,
    pub(crate) genesis: Genesis,
    pub(crate) genesis_hash: Hash,
    pub(crate) validators: ValidatorSet,
}

impl Home {
    pub(crate) fn read(DevnodeArgs { home, misbehave }: &DevnodeArgs) -> Result<Self, Error> {
        let (mut config, _): (Config, _) = read_json(&home.join("config.json"))?;
        config.misbehave.extend(misbehave.iter().cloned());
        let (key, _): (KeyFile, _) = read_json(&home.join("key.json"))?;
        let (genesis, bytes): (Genesis, _) = read_json(&home.join("genesis.json"))?;
        if config.chain_id != genesis.chain_id {
            return Err(Error::Startup(format!(
                "config.json has the chain ID '{}', but genesis.json has '{}'",
                config.chain_id, genesis.chain_id
            )));
        }
        if config.block_time.is_zero() {
            return Err(Error::Startup(
                "config.json: `block_time` must be greater than zero".into(),
            ));
        }
        let data = home.join("data");
        fs_err::create_dir_all(&data)?;
        Ok(Self {
            data,
            config,
            key: key.private_key.0.into(),
            validators: genesis.validators()?,
            genesis,
            genesis_hash: sha256(&bytes),
        })
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<(T, Vec<u8>), Error> {
    let bytes = fs_err::read(path)?;
    let invalid = |error| Error::Startup(format!("{}: {error}", path.display()));
    let value = serde_json::from_slice(&bytes).map_err(invalid)?;
    Ok((value, bytes))
}

fn default_block_time() -> Duration {
    Duration::from_millis(200)
}

fn default_version() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn default_config() -> Config {
        let required = r#"{"name":"a","chain_id":"c","p2p_listen":"127.0.0.1:1","rpc_listen":"127.0.0.1:2"}"#;
        serde_json::from_str(required).unwrap()
    }

    fn genesis(powers: &[(u8, u64)]) -> Genesis {
        let validator = |(seed, power): &(u8, u64)| GenesisValidator {
            name: format!("v{seed}"),
            public_key: KeyFile::from_seed([*seed; 32]).public_key(),
            power: *power,
        };
        Genesis {
            chain_id: "c".into(),
            genesis_time: SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000),
            validators: powers.iter().map(validator).collect(),
        }
    }

    #[test]
    fn files_round_trip() {
        let mut config = default_config();
        config.timeout_propose = Some(Duration::from_millis(1500));
        config.misbehave = vec!["crash@3".parse().unwrap()];
        let text = serde_json::to_string(&config).unwrap();
        assert!(text.contains("\"200ms\"") && text.contains("\"1s 500ms\""), "{text}");
        assert_eq!(serde_json::from_str::<Config>(&text).unwrap(), config);
        let genesis = genesis(&[(1, 10), (2, 10)]);
        let text = serde_json::to_string(&genesis).unwrap();
        assert!(text.contains("2001-09-09T01:46:40Z"), "{text}");
        assert_eq!(serde_json::from_str::<Genesis>(&text).unwrap(), genesis);
    }

    #[test]
    fn invalid_files_give_specific_errors() {
        let dir = tempfile::tempdir().unwrap();
        let options = DevnodeArgs {
            home: dir.path().to_owned(),
            misbehave: Vec::new(),
        };
        let write = |name: &str, text: &str| fs_err::write(dir.path().join(name), text).unwrap();
        let problem = || Home::read(&options).err().unwrap().to_string();
        assert!(problem().contains("config.json"));
        let config = default_config();
        let text = serde_json::to_string(&config).unwrap();
        write("config.json", &text.replacen('{', "{\"colour\":1,", 1));
        assert!(problem().contains("unknown field `colour`"));
        write("config.json", &text);
        write("key.json", "{\"private_key\":\"AAAA\"}");
        write("genesis.json", &serde_json::to_string(&genesis(&[(1, 0)])).unwrap());
        assert!(problem().contains("32 bytes"));
        let key = serde_json::to_string(&KeyFile::from_seed([1; 32])).unwrap();
        write("key.json", &key);
        assert!(problem().contains("the power of v1 is 0"));
        write(
            "genesis.json",
            &serde_json::to_string(&genesis(&[(1, 1), (1, 1)])).unwrap(),
        );
        assert!(problem().contains("key of another"));
        write("genesis.json", &serde_json::to_string(&genesis(&[])).unwrap());
        assert!(problem().contains("no validator"));
        let mut other = genesis(&[(1, 1)]);
        other.chain_id = "d".into();
        write("genesis.json", &serde_json::to_string(&other).unwrap());
        assert!(problem().contains("'c'") && problem().contains("'d'"));
        write("genesis.json", &serde_json::to_string(&genesis(&[(1, 1)])).unwrap());
        assert!(Home::read(&options).is_ok());
    }
}
