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
mod error;
mod event;
mod home;
mod ledger;
mod misbehave;
mod net;
mod node;
mod rpc;
mod types;

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

pub use self::encoding::PublicKeyText;
pub use self::error::Error;
use self::home::Home;
pub use self::home::{Config, DevnodeArgs, Genesis, GenesisValidator, KeyFile};
pub use self::net::PeerConfig;

/// How long a node waits for another process to release its data directory.
const DATA_LOCK_TIMEOUT: Duration = Duration::from_secs(120);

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
