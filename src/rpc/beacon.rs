//! The client for a proof-of-stake Ethereum node: an execution client and a beacon node.
//!
//! It uses only the standard JSON-RPC and Beacon API, so it works with any pair of clients. Heights, hashes and
//! transactions are those of the execution client, because an empty slot has no block. The execution client also
//! reports the finalized block, which the default `finalized` query reads.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use trialnet_model::record::Header;

use crate::json::{number, truncate};
use crate::{
    BEACON, BatchFuture, BlockTxs, Committed, Connection, EthClient, Leader, NodeClient, Peers, RpcError, RpcFuture,
    Status, Validator, ValidatorSet,
};

const GWEI_PER_ETHER: u64 = 1_000_000_000;

/// A client that reads a node's execution client at the port `rpc`, and its beacon node at the port [`BEACON`].
pub(crate) struct BeaconClient {
    connection: Connection,
    execution: EthClient,
}

impl BeaconClient {
    pub(crate) fn new(connection: Connection) -> Self {
        let execution = EthClient::new(connection.clone());
        Self { connection, execution }
    }

    /// Returns the `data` of the Beacon API's response for a path below `/eth/v1`.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RpcError> {
        let beacon = self.connection.to_port(BEACON, None)?;
        match beacon.get_json::<Response<T>>(&format!("/eth/v1/{path}")).await {
            Ok(response) => Ok(response.data),
            Err(error) => {
                let (cause, detail) = error.to_failure();
                Err(RpcError::failed(cause, format!("beacon node: {detail}")))
            }
        }
    }
}

impl NodeClient for BeaconClient {
    /// Fails unless both the execution client and the beacon node respond. Either one keeps serving its last block
    /// while the other is down.
    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(async {
            let (execution, sync, beacon) = tokio::join!(
                self.execution.status(),
                self.get::<SyncState>("node/syncing"),
                self.get::<NodeVersion>("node/version"),
            );
            let execution = execution?;
            let sync = sync?;
            let version = match beacon {
                Ok(beacon) => format!(
                    "execution {}, beacon {}",
                    find_version_number(&execution.version),
                    find_version_number(&beacon.version)
                ),
                Err(_) => String::new(),
            };
            Ok(Status {
                // `eth_syncing` is not used, because geth also reports its transaction indexing there.
                catching_up: sync.is_syncing || sync.is_optimistic || sync.el_offline,
                version,
                ..execution
            })
        })
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        self.execution.headers(from, to)
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        self.execution.app_state(height)
    }

    /// Counts the beacon node's peers, which carry the blocks and the votes.
    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(async {
            let count = number(&self.get::<PeerCount>("node/peer_count").await?.connected)?;
            let names = Vec::new();
            Ok(Peers { count, names })
        })
    }

    /// Returns the active validators by index, each with its effective balance in ether as its power.
    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(async move {
            if height.is_some() {
                return Err(RpcError::unsupported("validators at a height"));
            }
            let height = self.execution.status().await?.height;
            let entries: Vec<ValidatorEntry> = self.get("beacon/states/head/validators").await?;
            let mut validators = Vec::new();
            for entry in entries {
                if !entry.status.starts_with("active") {
                    continue;
                }
                validators.push(Validator {
                    address: number(&entry.index)?.to_string(),
                    key: truncate(entry.validator.pubkey),
                    power: number(&entry.validator.effective_balance)? / GWEI_PER_ETHER,
                });
            }
            Ok(ValidatorSet { height, validators })
        })
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(async { Err(RpcError::unsupported("leader")) })
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        self.execution.send_tx(bytes)
    }

    fn send_txs<'a>(&'a self, txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
        self.execution.send_txs(txs)
    }

    fn block_txs(&self, height: u64) -> RpcFuture<'_, BlockTxs> {
        self.execution.block_txs(height)
    }

    fn tx_results<'a>(&'a self, height: u64, block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        self.execution.tx_results(height, block)
    }

    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        self.execution.tx(hash)
    }
}

#[derive(Deserialize)]
struct Response<T> {
    data: T,
}

#[derive(Deserialize)]
struct SyncState {
    is_syncing: bool,
    /// Whether the execution client has not verified the head yet.
    #[serde(default)]
    is_optimistic: bool,
    /// Whether the beacon node cannot reach its execution client.
    #[serde(default)]
    el_offline: bool,
}

#[derive(Deserialize)]
struct NodeVersion {
    version: String,
}

#[derive(Deserialize)]
struct PeerCount {
    connected: Value,
}

#[derive(Deserialize)]
struct ValidatorEntry {
    index: Value,
    status: String,
    validator: ValidatorRecord,
}

#[derive(Deserialize)]
struct ValidatorRecord {
    pubkey: String,
    /// In gwei.
    effective_balance: Value,
}

/// Returns the version number in a client string, such as `4.5.0` in `Lighthouse/v4.5.0-441fc16/x86_64-linux`, or the
/// whole string if it has none.
fn find_version_number(client: &str) -> String {
    let mut numbers = client.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let found = numbers.find(|number| number.trim_matches('.').contains('.'));
    truncate(found.unwrap_or(client).to_owned())
}

#[cfg(test)]
mod tests;
