//! The [`NodeClient`] trait and its built-in implementations: CometBFT's RPC (also used by the devnode), Ethereum's
//! JSON-RPC and Beacon API, and queries that a scenario defines.
//!
//! A malformed or hostile response causes at most an [`RpcError`]: body sizes are limited, redirects are not followed,
//! and every request has a timeout.

mod batch;
mod beacon;
mod comet;
mod connection;
pub mod endpoint;
mod error;
mod eth;
pub mod grpc;
mod json;
pub mod prometheus;
mod protocol;
mod query;
mod refusal;
mod request;
mod stream;
mod subscription;
mod tls;
mod unknown_path;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

pub use batch::BatchSize;
pub use comet::CometClient;
pub use connection::{Client, Connection, unix_http_client};
pub use error::{MAX_BODY, METHOD_NOT_FOUND, RpcError};
pub use eth::EthClient;
pub use grpc::select_descriptors;
pub use protocol::{CometOptions, Protocol};
pub use query::QueryClient;
pub use refusal::RefusalKind;
pub use request::{RESPONSE, RenderedRequest};
pub use subscription::{COMET_EVENTS, Event, Events, comet_equalities};
pub use tls::is_dns_name;
use trialnet_model::Ms;
use trialnet_model::record::Header;
use trialnet_model::series::BuiltinSeries;

/// The name of the node's port that serves Ethereum's Beacon API.
pub const BEACON: &str = "beacon";
/// The name of the port on which a CometBFT application serves Ethereum's JSON-RPC.
pub const EVM: &str = "evm";
/// The maximum number of block headers that one [`NodeClient::headers`] request returns.
pub const MAX_HEADERS: u64 = 20;
/// The most transactions in one [`NodeClient::send_txs`] request: CometBFT's default `max_request_batch_size`.
pub const MAX_BATCH: usize = 10;

/// The future result of an RPC call to a node.
pub type RpcFuture<'a, T> = futures::future::BoxFuture<'a, Result<T, RpcError>>;

/// The requests that trialnet sends to a node of any chain. Hashes and addresses are in upper-case hex.
///
/// Every request must end within the timeout of the client's [`Connection`].
pub trait NodeClient: Send + Sync {
    /// Returns the node's latest height, and its sync state and version unless they need requests of their own.
    fn status(&self) -> RpcFuture<'_, Status>;

    /// Returns the request for the node's version; `None` if [`Self::status`] has the version.
    fn version(&self) -> Option<RpcFuture<'_, String>> {
        None
    }

    /// Returns the request for whether the node is catching up; `None` if [`Self::status`] has that.
    fn is_syncing(&self) -> Option<RpcFuture<'_, bool>> {
        None
    }

    /// Returns the block headers that the node has for the heights `from..=to`, in ascending order. If the range is
    /// longer than [`MAX_HEADERS`], its lowest heights are omitted.
    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>>;

    /// Returns the application hash after the block at `height`, or `None` if the node does not keep it per height
    /// (CometBFT before 0.38).
    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>>;

    /// Returns the application's latest height and hash, if the node reports them. The observer polls this only if
    /// [`Self::app_state`] returns `None`.
    fn latest_app_state(&self) -> RpcFuture<'_, Option<AppState>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the double signs that the block at `height` proves. The observer requests this only if the block's
    /// header has [`Header::has_evidence`].
    fn double_signs(&self, _height: u64) -> RpcFuture<'_, Vec<DoubleSign>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns whether the protocol may execute the same bytes twice, because it leaves replays to the application.
    fn allows_replays(&self) -> bool {
        false
    }

    /// Returns whether the client provides one of the series that only some chains have:
    ///
    /// - `proposed`, if [`Self::participants`] has the proposer;
    /// - `signed`, if it has the signers, and regularly lists every validator that takes part in consensus;
    /// - `round`, if [`Self::leader`] has the node's consensus round.
    fn shows(&self, _series: BuiltinSeries) -> bool {
        false
    }

    /// Returns the validators that proposed and signed the block at `height`. The engine requests this only from a node
    /// that has the next block.
    fn participants(&self, _height: u64) -> RpcFuture<'_, Participants> {
        Box::pin(async { Err(RpcError::unsupported("participants")) })
    }

    /// Returns the node's peers.
    fn peers(&self) -> RpcFuture<'_, Peers>;

    /// Returns the validator set at a height, or the latest one for `None`.
    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet>;

    /// Returns the proposer of the node's current round.
    fn leader(&self) -> RpcFuture<'_, Leader>;

    /// Submits a transaction and returns its hash once the node's mempool check has accepted it. Fails with
    /// [`RpcError::Refused`] if the check rejects it.
    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String>;

    /// Submits transactions in order, in one request if the protocol has batches. Returns the result of each.
    fn send_txs<'a>(&'a self, txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
        send_one_by_one(self, txs)
    }

    /// Lists the transactions in the block at `height`. Without this, a load's throughput is unknown.
    fn block_txs(&self, _height: u64) -> RpcFuture<'_, BlockTxs> {
        Box::pin(async { Err(RpcError::unsupported("block_txs")) })
    }

    /// Returns whether each transaction of a block succeeded, in the block's order. Without this, the results of a load
    /// are estimated from a sample.
    fn tx_results<'a>(&'a self, _height: u64, _block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        Box::pin(async { Err(RpcError::unsupported("tx_results")) })
    }

    /// Submits a chain definition's request to give the validator `id` this voting power, of which 0 removes it.
    /// Returns and fails like [`Self::send_tx`].
    fn set_validator<'a>(&'a self, _id: &'a str, _power: u64) -> RpcFuture<'a, String> {
        Box::pin(async { Err(RpcError::unsupported("set_validator")) })
    }

    /// Looks up a committed transaction by its hash. Returns `None` if the node has it in no block.
    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>>;

    /// Returns what the node knows about the execution of a committed transaction, beyond [`Self::tx`].
    fn tx_details<'a>(&'a self, _hash: &'a str) -> RpcFuture<'a, TxDetails> {
        Box::pin(async { Ok(TxDetails::default()) })
    }

    /// Reads a key from the node's own copy of a key-value store. The value is empty if the key does not exist.
    fn read_key<'a>(&'a self, _key: &'a str) -> RpcFuture<'a, String> {
        Box::pin(async { Err(RpcError::unsupported("read_key")) })
    }

    /// Returns the interface that makes the node misbehave, or `None` if the RPC protocol has no such requests.
    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        None
    }

    /// Returns the description from which another process can create this client. `None` for a client that is not part
    /// of trialnet.
    fn protocol(&self) -> Option<Protocol> {
        None
    }
}

/// The future results of submitting several transactions: for each, its hash or why it was not accepted.
pub type BatchFuture<'a> = futures::future::BoxFuture<'a, Vec<Result<String, RpcError>>>;

/// Submits each transaction in its own request. If the node does not respond to one, the rest fail with that error.
fn send_one_by_one<'a>(client: &'a (impl NodeClient + ?Sized), txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
    Box::pin(async move {
        let mut results = Vec::new();
        while let Some(tx) = txs.get(results.len()) {
            match client.send_tx(tx).await {
                failed @ Err(RpcError::Failed { .. }) => results.resize(txs.len(), failed),
                result => results.push(result),
            }
        }
        results
    })
}

/// The transactions in a block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockTxs {
    /// The block's hash. It and `parent` may be empty if blocks are never replaced.
    pub hash: String,
    /// The parent block's hash.
    pub parent: String,
    /// The transactions' hashes, as [`NodeClient::send_tx`] returns them.
    pub txs: Vec<String>,
}

/// Requests that turn a node's Byzantine behavior on and off.
pub trait Misbehavior: Send + Sync {
    /// Makes the node misbehave as `spec` describes, for example `silent` or `crash@15`.
    fn misbehave<'a>(&'a self, spec: &'a str) -> RpcFuture<'a, ()>;

    /// Makes the node behave correctly again.
    fn behave(&self) -> RpcFuture<'_, ()>;
}

/// A function that creates the [`NodeClient`] for a connection.
#[derive(Clone)]
pub struct ClientFactory(Arc<dyn Fn(Connection) -> Box<dyn NodeClient> + Send + Sync>);

impl ClientFactory {
    /// Wraps a function that creates a client for a connection.
    pub fn new(create: impl Fn(Connection) -> Box<dyn NodeClient> + Send + Sync + 'static) -> Self {
        Self(Arc::new(create))
    }

    /// Returns [`NodeClient::shows`] of the clients, without a request to any node.
    #[must_use]
    pub fn shows(&self, series: BuiltinSeries) -> bool {
        self.unconnected().shows(series)
    }

    /// Returns [`NodeClient::protocol`] of the clients.
    #[must_use]
    pub fn protocol(&self) -> Option<Protocol> {
        self.unconnected().protocol()
    }

    fn unconnected(&self) -> Rpc {
        let unused = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        Client::default().node(unused, self.clone(), Ms(0))
    }
}

impl fmt::Debug for ClientFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientFactory")
    }
}

/// A shared handle to the [`NodeClient`] of one node.
#[derive(Clone)]
pub struct Rpc {
    client: Arc<dyn NodeClient>,
    connection: Connection,
    factory: ClientFactory,
}

/// The status that a node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The latest height; 0 before the first block.
    pub height: u64,
    /// The highest finalized height; `None` if the chain does not report one.
    pub finalized: Option<u64>,
    /// The hash of the latest block, in upper-case hex; empty before the first block.
    pub hash: String,
    /// The lowest height that the node still has; 0 before the first block.
    pub earliest: u64,
    /// Whether the node reports that it is catching up. If the chain has a `syncing` query, only
    /// [`Rpc::read_sync_status`] sets this.
    pub catching_up: bool,
    /// The version that the node reports; empty if it is unknown.
    pub version: String,
    /// The ID of the chain that the node is on.
    pub chain: String,
    /// The name that the node reports for itself; empty if its RPC has none.
    pub moniker: String,
}

/// A validator's conflicting votes, as evidence in a block shows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DoubleSign {
    /// The validator's address in upper-case hex.
    pub address: String,
    /// The height of the conflicting votes.
    pub height: u64,
}

/// The validators that took part in a block, by their addresses in upper-case hex.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participants {
    /// The validator that proposed the block, if the chain shows it.
    pub proposer: Option<String>,
    /// The consensus round in which the block was committed, if the chain has rounds.
    pub round: Option<u64>,
    /// The validators that signed the block.
    pub signers: Vec<String>,
}

/// The peers that a node is currently connected to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers {
    /// The number of peers.
    pub count: u64,
    /// The names of the peers, sorted.
    pub names: Vec<String>,
}

/// The validators of a chain at one height, as a node reports them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatorSet {
    /// The height that the set belongs to.
    pub height: u64,
    /// The validators, in the order that the node returns them.
    pub validators: Vec<Validator>,
}

/// A member of the validator set that a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validator {
    /// The address in upper-case hex.
    pub address: String,
    /// The public key in base64, or the address on chains that identify validators only by address.
    pub key: String,
    /// The validator's voting power.
    pub power: u64,
}

/// The validator that proposes the block in the current consensus round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The height that is being decided.
    pub height: u64,
    /// The consensus round within the height, starting at 0.
    pub round: u64,
    /// The proposer's address, upper-case hex.
    pub address: String,
}

/// The latest state of a node's application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppState {
    /// The last height that the application executed, or 0 before the first block.
    pub height: u64,
    /// The application hash after the block at `height`, in upper-case hex.
    pub app_hash: String,
}

/// The result of a transaction that is included in a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The height of the block that contains the transaction.
    pub height: u64,
    /// The application's result code; 0 is success.
    pub code: u64,
    /// The number of blocks built on the transaction's block. Always 0 on a chain with instant finality, like CometBFT.
    pub confirmations: u64,
    /// The application's explanation of a failure; empty if it gives none.
    pub log: String,
}

/// The effects of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxDetails {
    /// The gas that the transaction used; 0 on a chain without gas.
    pub gas_used: u64,
    /// On CometBFT, a table of attributes for each type of event. On Ethereum, the list of the receipt's logs.
    pub events: serde_json::Value,
    /// The address of the Ethereum contract that the transaction has deployed, with `0x`; otherwise empty.
    pub contract: String,
    /// The whole reason why the transaction has failed; otherwise empty.
    pub error: String,
}

impl Committed {
    /// Describes a failed execution, such as "at height 7 with code 5: insufficient funds".
    #[must_use]
    pub fn describe_failure(&self) -> String {
        let separator = if self.log.is_empty() { "" } else { ": " };
        format!(
            "at height {} with code {}{separator}{}",
            self.height, self.code, self.log
        )
    }
}

impl Rpc {
    fn new(connection: Connection, factory: ClientFactory) -> Self {
        Self {
            client: (factory.0)(connection.clone()).into(),
            connection,
            factory,
        }
    }

    /// Returns a client that opens a new connection for each request, with the given timeout. This avoids reusing a
    /// connection that the node has closed, which a port-forward reports only a second later.
    #[must_use]
    pub fn with_fresh_connections(&self, timeout: Ms) -> Self {
        Self::new(self.connection.unpooled(timeout), self.factory.clone())
    }

    /// Returns a client with the same connections whose requests soon fail if the port-forward is stalled, so that a
    /// series of polls has no gap.
    pub fn for_polling(&self) -> Self {
        Self::new(self.connection.clone().for_polling(), self.factory.clone())
    }

    /// Returns the version that the node reports now.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn read_version(&self) -> Result<String, RpcError> {
        match self.version() {
            Some(request) => request.await,
            None => Ok(self.status().await?.version),
        }
    }

    /// Returns the node's status, whose `catching_up` is valid even if the chain needs a separate request for it.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn read_sync_status(&self) -> Result<Status, RpcError> {
        let mut status = self.status().await?;
        status.catching_up = self.is_catching_up(&status).await?;
        Ok(status)
    }

    /// Returns whether the node that has just reported `status` is catching up. Some chains need a request for that.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn is_catching_up(&self, status: &Status) -> Result<bool, RpcError> {
        match self.is_syncing() {
            Some(request) => request.await,
            None => Ok(status.catching_up),
        }
    }

    /// Returns the HTTP connection to the node, so that a chain can send requests that `NodeClient` does not offer.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }
}

impl Deref for Rpc {
    type Target = dyn NodeClient;

    fn deref(&self) -> &Self::Target {
        &*self.client
    }
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rpc").field(&self.connection.address()).finish()
    }
}
