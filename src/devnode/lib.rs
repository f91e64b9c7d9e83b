//! The devnode: trialnet's built-in BFT chain, with one process per node (`trialnet devnode`).
//!
//! It runs real consensus over real sockets, needs nothing installed and misbehaves on demand, so that every verdict
//! can be tested both passing and failing in seconds. Consensus is Malachite's Tendermint core. Networking, timers,
//! sync, storage and RPC are implemented here:
//!
//! - `types`, `context`: the chain's data types, and their binding to the consensus core
//! - `codec`, `encoding`: the messages between nodes and the records on disk
//! - `app`: transactions, validator changes, the application hash, the mempool
//! - `ledger`: the block file and the write-ahead log
//! - `net`: links between nodes
//! - `node`, `event`: the task that owns all state and drives consensus, and its inputs
//! - `rpc`: the server of the CometBFT-compatible RPC
//! - `misbehave`: the misbehaviors that can be enabled
//!
//! A node's home directory holds `config.json` ([`Config`]), `key.json` ([`KeyFile`]), `genesis.json` ([`Genesis`],
//! identical on all nodes) and `data/`, which the node creates.

mod app;
mod codec;
mod context;
mod encoding;
mod event;
mod ledger;
mod misbehave;
mod net;
mod node;
mod rpc;
mod types;

use std::collections::HashSet;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use arc_malachitebft_signing_ed25519::PrivateKey;
use encoding::Base64;
pub use encoding::PublicKeyText;
pub use net::PeerConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use trialnet_model::fault::misbehave::Spec;
use types::{Hash, Validator, ValidatorSet, address_of, sha256};

/// The exit code of a node with the [crash](trialnet_model::fault::misbehave::Misbehaviour::Crash) misbehavior.
const CRASH_EXIT_CODE: u8 = 13;

/// How long a node waits for another process to release its data directory.
const DATA_LOCK_TIMEOUT: Duration = Duration::from_secs(120);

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
            if !(1..=types::MAX_POWER).contains(&power) {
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

/// The reason that a devnode exited, other than a signal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read or written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The node cannot start: a file in its home directory is invalid, or its data directory or a port is in use.
    #[error("{0}")]
    Startup(String),
    /// The consensus state machine is inconsistent, for example because the write-ahead log is corrupt.
    #[error("consensus stopped at height {height}: {problem}")]
    Consensus {
        /// The height that was being decided.
        height: u64,
        /// The description of the inconsistency.
        problem: String,
    },
    /// A misbehavior made the node crash.
    #[error("crashed at height {height} (misbehavior)")]
    Crash {
        /// The height that was committed last.
        height: u64,
    },
}

impl Error {
    /// Returns the exit code for the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Crash { .. } => CRASH_EXIT_CODE,
            _ => 1,
        }
    }
}

/// The validated contents of a node's home directory.
struct Home {
    data: PathBuf,
    config: Config,
    key: PrivateKey,
    genesis: Genesis,
    genesis_hash: Hash,
    validators: ValidatorSet,
}

impl Home {
    fn read(DevnodeArgs { home, misbehave }: &DevnodeArgs) -> Result<Self, Error> {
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

async fn run(args: &DevnodeArgs) -> Result<(), Error> {
    let mut stop = node::StopSignals::new()?;
    let home = Home::read(args)?;
    let ready = async {
        tokio::time::sleep(home.config.start_delay).await;
        lock_data_dir(&home.data).await
    };
    // The lock is held until the node exits.
    let _lock = tokio::select! {
        () = stop.wait() => return Ok(()),
        lock = ready => lock?,
    };
    Box::pin(node::run(home, stop)).await
}

/// Waits for an exclusive lock on the data directory, which is held until the returned file is dropped.
///
/// Two nodes on the same data would sign with the same key. A force-deleted pod can fork a chain this way, because its
/// replacement may start before it has exited.
async fn lock_data_dir(data: &Path) -> Result<File, Error> {
    let directory = fs_err::File::open(data)?.into_file();
    let mut tries = tokio::time::interval(Duration::from_millis(20));
    let deadline = Instant::now() + DATA_LOCK_TIMEOUT;
    let mut warned = false;
    loop {
        tries.tick().await;
        match directory.try_lock() {
            Ok(()) => return Ok(directory),
            Err(TryLockError::Error(error)) => return Err(error.into()),
            Err(TryLockError::WouldBlock) if Instant::now() > deadline => {
                let (data, seconds) = (data.display(), DATA_LOCK_TIMEOUT.as_secs());
                return Err(Error::Startup(format!(
                    "{data} is still used by another node after {seconds} s"
                )));
            }
            Err(TryLockError::WouldBlock) if !warned => {
                tracing::warn!(data = %data.display(), "the data directory is locked by another node; waiting for it \
                                                        to exit");
                warned = true;
            }
            Err(TryLockError::WouldBlock) => {}
        }
    }
}

/// Runs `trialnet devnode` until SIGTERM or SIGINT, or until the node reaches its `halt_height`. Logs to stderr.
///
/// # Errors
/// If the home directory or a port cannot be used, if consensus or the disk fails, or if a misbehavior makes the node
/// crash. [`Error::exit_code`] gives the exit code.
pub fn main(args: DevnodeArgs) -> Result<(), Error> {
    // The consensus core logs only its errors.
    let filter = Targets::new()
        .with_default(LevelFilter::ERROR)
        .with_target("trialnet", LevelFilter::INFO);
    let log = tracing_subscriber::fmt().with_target(false).with_writer(io::stderr);
    // Fails only if a subscriber is already set, which then receives the messages.
    let _already_set = log.finish().with(filter).try_init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(run(&args));
    result.inspect_err(|error| tracing::error!(%error, "stopped"))
}

fn default_block_time() -> Duration {
    Duration::from_millis(200)
}

fn default_version() -> String {
    env!("CARGO_PKG_VERSION").to_owned()
}

#[cfg(test)]
mod tests {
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
