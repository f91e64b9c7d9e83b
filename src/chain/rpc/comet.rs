//! CometBFT's RPC dialect (0.37, 0.38, 1.0), which the devnode also implements.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::de::{DeserializeOwned, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use trialnet_model::record::Header;

use super::{
    AppState, Committed, Connection, Leader, MAX_NUMBER, MAX_STATUS, Misbehavior, NodeClient, Peers, RpcError, Status,
    Validator, ValidatorSet, normalize_hex, parse, truncate,
};
use crate::RpcFuture;

/// The page size for `/validators`, and the maximum number of pages to read.
const PAGE: usize = 100;
const MAX_PAGES: usize = 100;

/// A client for CometBFT's RPC.
#[derive(Clone, Debug)]
pub struct CometClient {
    connection: Connection,
    reports_app_version: bool,
}

impl CometClient {
    /// Creates a client.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        Self {
            connection,
            reports_app_version: false,
        }
    }

    /// Makes the status report the application's version instead of CometBFT's, as Cosmos SDK chains need.
    #[must_use]
    pub fn with_app_version(self) -> Self {
        Self {
            reports_app_version: true,
            ..self
        }
    }

    /// Returns the application's height and hash.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn abci_info(&self) -> Result<AppState, RpcError> {
        let InfoResult { response } = get(&self.connection, "abci_info", &[]).await?;
        Ok(AppState {
            height: response.last_block_height,
            app_hash: bytes_as_hex(response.last_block_app_hash)?,
        })
    }

    /// Sends an ABCI query against the state after the block at `height`, or the latest state for `None`.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn query(&self, path: &str, data: &[u8], height: Option<u64>) -> Result<Vec<u8>, RpcError> {
        let mut params = vec![
            ("path", format!("\"{path}\"")),
            ("data", format!("0x{}", hex::encode(data))),
        ];
        params.extend(height.map(|height| ("height", height.to_string())));
        let QueryResult { response } = get(&self.connection, "abci_query", &params).await?;
        if response.code != 0 {
            return Err(RpcError::Refused {
                code: i64::try_from(response.code).unwrap_or(i64::MAX),
                message: truncate(response.log),
            });
        }
        if let Some(height) = height.filter(|height| *height != response.height) {
            return Err(RpcError::invalid_response(format!(
                "requested the state at height {height}, but received height {}",
                response.height
            )));
        }
        let value = BASE64.decode(&response.value);
        value.map_err(|error| {
            RpcError::invalid_response(format!("`{}` is not valid base64: {error}", truncate(response.value)))
        })
    }
}

impl NodeClient for CometClient {
    fn status(&self) -> RpcFuture<'_, Status> {
        if self.reports_app_version {
            Box::pin(status_with_app_version(&self.connection))
        } else {
            Box::pin(status(&self.connection))
        }
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(headers(&self.connection, from, to))
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(app_state(&self.connection, height))
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(peers(&self.connection))
    }

    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(validators(&self.connection, height))
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(leader(&self.connection))
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        Box::pin(send_tx(&self.connection, bytes))
    }

    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        Box::pin(tx(&self.connection, hash))
    }

    fn latest_app_state(&self) -> RpcFuture<'_, Option<AppState>> {
        Box::pin(async { self.abci_info().await.map(Some) })
    }

    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        Some(self)
    }
}

/// Only devnodes have these endpoints.
impl Misbehavior for CometClient {
    fn misbehave<'a>(&'a self, spec: &'a str) -> RpcFuture<'a, ()> {
        Box::pin(misbehave(&self.connection, spec))
    }

    fn behave(&self) -> RpcFuture<'_, ()> {
        Box::pin(behave(&self.connection))
    }
}

/// Returns the node's status.
async fn status(rpc: &Connection) -> Result<Status, RpcError> {
    let StatusResult {
        node_info,
        sync_info: sync,
    } = rpc
        .exchange(rpc.client.get(rpc.status.clone()), MAX_STATUS, parse)
        .await?;
    Ok(Status {
        height: sync.latest_block_height,
        hash: normalize_hex(sync.latest_block_hash)?,
        earliest: sync.earliest_block_height,
        catching_up: sync.catching_up,
        version: truncate(node_info.version),
        chain: truncate(node_info.network),
        moniker: truncate(node_info.moniker),
    })
}

/// Returns the node's status with the application's version, for Cosmos SDK chains.
async fn status_with_app_version(rpc: &Connection) -> Result<Status, RpcError> {
    let info = get(rpc, "abci_info", &[]);
    let (status, InfoResult { response }) = tokio::try_join!(status(rpc), info)?;
    Ok(Status {
        version: truncate(response.version),
        ..status
    })
}

/// Returns the headers from `from` to `to` that the node has, in ascending order. Only the highest [`MAX_HEADERS`] are
/// returned.
async fn headers(rpc: &Connection, from: u64, to: u64) -> Result<Vec<Header>, RpcError> {
    let heights = [("minHeight", from.to_string()), ("maxHeight", to.to_string())];
    let result: BlockchainResult = get(rpc, "blockchain", &heights).await?;
    let mut headers = Vec::with_capacity(result.block_metas.len());
    for BlockMeta { block_id, header } in result.block_metas {
        if !(from..=to).contains(&header.height) {
            return Err(RpcError::invalid_response(format!(
                "requested headers {from} to {to}, but received header {}",
                header.height
            )));
        }
        headers.push(Header {
            height: header.height,
            hash: normalize_hex(block_id.hash)?,
            parent: normalize_hex(header.last_block_id.hash)?,
            time: truncate(header.time),
        });
    }
    headers.sort_by_key(|header| header.height);
    Ok(headers)
}

/// Returns the application hash after the block at `height`, in upper-case hex. Returns `None` for versions whose
/// `/block_results` lacks it (before CometBFT 0.38), where only [`CometClient::abci_info`] is available.
async fn app_state(rpc: &Connection, height: u64) -> Result<Option<String>, RpcError> {
    let result: BlockResults = get(rpc, "block_results", &[("height", height.to_string())]).await?;
    if result.height != height {
        return Err(RpcError::invalid_response(format!(
            "requested the results of height {height}, but received those of height {}",
            result.height
        )));
    }
    result.app_hash.map(bytes_as_hex).transpose()
}

/// Returns the node's peers.
async fn peers(rpc: &Connection) -> Result<Peers, RpcError> {
    let result: NetInfo = get(rpc, "net_info", &[]).await?;
    let mut names: Vec<String> = result
        .peers
        .into_iter()
        .map(|peer| truncate(peer.node_info.moniker))
        .collect();
    names.sort();
    Ok(Peers {
        count: result.n_peers,
        names,
    })
}

/// Returns the validator set at a height, or the latest one for `None`.
async fn validators(rpc: &Connection, height: Option<u64>) -> Result<ValidatorSet, RpcError> {
    let mut set = ValidatorSet {
        height: height.unwrap_or(0),
        validators: Vec::new(),
    };
    let mut at = height;
    for page in 1..=MAX_PAGES {
        let mut query = vec![("page", page.to_string()), ("per_page", PAGE.to_string())];
        query.extend(at.map(|height| ("height", height.to_string())));
        let result: ValidatorsResult = get(rpc, "validators", &query).await?;
        // Pin the height, so that later pages belong to the same set.
        at = Some(result.block_height);
        set.height = result.block_height;
        let last = result.validators.len() < PAGE;
        for validator in result.validators {
            set.validators.push(Validator {
                address: normalize_hex(validator.address)?,
                key: truncate(validator.pub_key.value),
                power: validator.voting_power,
            });
        }
        if last || set.validators.len() as u64 >= result.total {
            break;
        }
    }
    Ok(set)
}

/// Returns the proposer of the node's current round.
async fn leader(rpc: &Connection) -> Result<Leader, RpcError> {
    let ConsensusState { round_state } = get(rpc, "consensus_state", &[]).await?;
    let mut numbers = round_state.at.splitn(3, '/').map(str::parse);
    let (Some(Ok(height)), Some(Ok(round))) = (numbers.next(), numbers.next()) else {
        return Err(RpcError::invalid_response(format!(
            "expected height/round/step, got `{}`",
            truncate(round_state.at)
        )));
    };
    Ok(Leader {
        height,
        round,
        address: normalize_hex(round_state.proposer.address)?,
    })
}

/// Submits a transaction and returns its hash (upper-case hex) once `CheckTx` has accepted it.
///
/// # Errors
/// [`RpcError::Refused`] if `CheckTx` rejects it.
async fn send_tx(rpc: &Connection, bytes: &[u8]) -> Result<String, RpcError> {
    let body = serde_json::json!({
        "jsonrpc": "2.0",
        "id": 1,
        "method": "broadcast_tx_sync",
        "params": { "tx": BASE64.encode(bytes) },
    });
    let request = rpc.client.post(rpc.base.clone()).json(&body);
    let Broadcast { code, log, hash } = rpc.send_json_rpc(request).await?;
    if code == 0 {
        return normalize_hex(hash);
    }
    Err(RpcError::Refused {
        code: i64::try_from(code).unwrap_or(i64::MAX),
        message: if log.is_empty() {
            "no reason given".into()
        } else {
            truncate(log)
        },
    })
}

/// Looks up a committed transaction by its hash. Returns `None` if the node does not know it.
async fn tx(rpc: &Connection, hash: &str) -> Result<Option<Committed>, RpcError> {
    match get(rpc, "tx", &[("hash", format!("0x{hash}"))]).await {
        Ok(TxResult { height, tx_result }) => Ok(Some(Committed {
            height,
            code: tx_result.code,
            confirmations: 0,
        })),
        Err(RpcError::Refused { message, .. }) if message.contains("not found") => Ok(None),
        Err(error) => Err(error),
    }
}

/// Enables a misbehavior on a devnode.
async fn misbehave(rpc: &Connection, spec: &str) -> Result<(), RpcError> {
    get(rpc, "misbehave", &[("spec", format!("\"{spec}\""))])
        .await
        .map(|_: serde::de::IgnoredAny| ())
}

/// Clears all misbehaviors on a devnode.
async fn behave(rpc: &Connection) -> Result<(), RpcError> {
    get(rpc, "behave", &[]).await.map(|_: serde::de::IgnoredAny| ())
}

async fn get<T: DeserializeOwned>(rpc: &Connection, path: &str, query: &[(&str, String)]) -> Result<T, RpcError> {
    let mut url = rpc.base.clone();
    url.set_path(path);
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    rpc.send_json_rpc(rpc.client.get(url)).await
}

/// Converts CometBFT's base64 bytes to upper-case hex. A SHA-256 hash or an address that is already hex is also
/// accepted; read as base64, it would have a length that no hash has.
fn bytes_as_hex(text: String) -> Result<String, RpcError> {
    if matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return normalize_hex(text);
    }
    BASE64
        .decode(&text)
        .map(hex::encode_upper)
        .map_err(|error| RpcError::invalid_response(format!("`{}` is not valid base64: {error}", truncate(text))))
}

#[derive(Deserialize)]
struct StatusResult {
    node_info: NodeInfo,
    sync_info: SyncInfo,
}

#[derive(Deserialize)]
struct NodeInfo {
    #[serde(default)]
    network: String,
    #[serde(default)]
    version: String,
    #[serde(default)]
    moniker: String,
}

#[derive(Deserialize)]
struct SyncInfo {
    latest_block_hash: String,
    #[serde(deserialize_with = "number")]
    latest_block_height: u64,
    #[serde(default, deserialize_with = "number")]
    earliest_block_height: u64,
    catching_up: bool,
}

#[derive(Deserialize)]
struct BlockchainResult {
    #[serde(deserialize_with = "nullable")]
    block_metas: Vec<BlockMeta>,
}

#[derive(Deserialize)]
struct BlockMeta {
    block_id: BlockId,
    header: BlockHeader,
}

#[derive(Deserialize)]
struct BlockId {
    hash: String,
}

#[derive(Deserialize)]
struct BlockHeader {
    #[serde(deserialize_with = "number")]
    height: u64,
    time: String,
    last_block_id: BlockId,
}

#[derive(Deserialize)]
struct BlockResults {
    #[serde(deserialize_with = "number")]
    height: u64,
    app_hash: Option<String>,
}

#[derive(Deserialize)]
struct InfoResult {
    response: InfoResponse,
}

/// The `abci_info` response. Go omits zero values, so height and hash are absent before the first block.
#[derive(Deserialize)]
struct InfoResponse {
    #[serde(default)]
    version: String,
    #[serde(default, deserialize_with = "number")]
    last_block_height: u64,
    #[serde(default, deserialize_with = "nullable")]
    last_block_app_hash: String,
}

#[derive(Deserialize)]
struct QueryResult {
    response: QueryResponse,
}

#[derive(Deserialize)]
struct QueryResponse {
    #[serde(default, deserialize_with = "number")]
    code: u64,
    #[serde(default)]
    log: String,
    #[serde(default, deserialize_with = "number")]
    height: u64,
    #[serde(default, deserialize_with = "nullable")]
    value: String,
}

#[derive(Deserialize)]
struct NetInfo {
    #[serde(deserialize_with = "number")]
    n_peers: u64,
    #[serde(default, deserialize_with = "nullable")]
    peers: Vec<Peer>,
}

#[derive(Deserialize)]
struct Peer {
    node_info: NodeInfo,
}

#[derive(Deserialize)]
struct ValidatorsResult {
    #[serde(deserialize_with = "number")]
    block_height: u64,
    #[serde(deserialize_with = "nullable")]
    validators: Vec<ValidatorInfo>,
    #[serde(deserialize_with = "number")]
    total: u64,
}

#[derive(Deserialize)]
struct ValidatorInfo {
    address: String,
    pub_key: PubKey,
    #[serde(deserialize_with = "number")]
    voting_power: u64,
}

#[derive(Deserialize)]
struct PubKey {
    value: String,
}

#[derive(Deserialize)]
struct ConsensusState {
    round_state: RoundState,
}

#[derive(Deserialize)]
struct RoundState {
    #[serde(rename = "height/round/step")]
    at: String,
    proposer: Proposer,
}

#[derive(Deserialize)]
struct Proposer {
    address: String,
}

#[derive(Deserialize)]
struct Broadcast {
    #[serde(deserialize_with = "number")]
    code: u64,
    #[serde(default)]
    log: String,
    hash: String,
}

#[derive(Deserialize)]
struct TxResult {
    #[serde(deserialize_with = "number")]
    height: u64,
    tx_result: ExecResult,
}

#[derive(Deserialize)]
struct ExecResult {
    #[serde(default, deserialize_with = "number")]
    code: u64,
}

/// Deserializes a number that may be a string, which is how Go encodes 64-bit integers.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    struct Number;
    impl Visitor<'_> for Number {
        type Value = u64;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a number from 0 to 2^63, or a string that contains one")
        }

        fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<u64, E> {
            if value <= MAX_NUMBER {
                Ok(value)
            } else {
                Err(E::invalid_value(Unexpected::Unsigned(value), &self))
            }
        }

        fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<u64, E> {
            u64::try_from(value).map_err(|_| E::invalid_value(Unexpected::Signed(value), &self))
        }

        fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<u64, E> {
            let number = value.parse().ok().filter(|number| *number <= MAX_NUMBER);
            number.ok_or_else(|| E::invalid_value(Unexpected::Str(&truncate(value.to_owned())), &self))
        }
    }
    deserializer.deserialize_any(Number)
}

/// Deserializes `null`, which Go writes for empty lists, as the default value.
fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests;
