//! Ethereum's JSON-RPC, as implemented by geth with Clique. Related calls are sent in one batch.
//!
//! Hashes and addresses are in upper-case hex without `0x`, as everywhere else in trialnet.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use trialnet_model::record::Header;

use super::{
    Committed, Connection, Leader, MAX_BODY, MAX_HEADERS, MAX_NUMBER, NodeClient, NodeError, Peers, RpcError, Status,
    Validator, ValidatorSet, from_json, normalize_hex, quote, truncate,
};
use crate::RpcFuture;

/// A client for Ethereum's JSON-RPC with geth's `admin` and `clique` namespaces.
#[derive(Clone, Debug)]
pub struct EthClient {
    connection: Connection,
}

impl EthClient {
    /// Creates a client.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        Self { connection }
    }

    /// Returns the next nonce of an account (40 hex digits), counting pending transactions.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn nonce(&self, account: &str) -> Result<u64, RpcError> {
        let account = format!("0x{account}");
        let count: String = call(&self.connection, "eth_getTransactionCount", json!([account, "pending"])).await?;
        quantity(&count)
    }

    /// Returns the node's chain configuration, in the format of an Ethereum genesis `config`.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn chain_config(&self) -> Result<Value, RpcError> {
        let mut info: Value = call(&self.connection, "admin_nodeInfo", json!([])).await?;
        let config = info.pointer_mut("/protocols/eth/config").map(Value::take);
        config
            .filter(Value::is_object)
            .ok_or_else(|| RpcError::invalid_response("`admin_nodeInfo` has no chain configuration"))
    }

    /// Returns the total balance of these accounts (40 hex digits each) after the block at `height`.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn total_balance(&self, accounts: &[String], height: u64) -> Result<u128, RpcError> {
        let mut sum = 0;
        for chunk in accounts.chunks(BATCH) {
            let call = |account: &String| ("eth_getBalance", json!([format!("0x{account}"), hex(height)]));
            for response in send_batch(&self.connection, chunk.iter().map(call).collect()).await? {
                sum = add(sum, amount(&decode_result::<String>(response?)?)?)?;
            }
        }
        Ok(sum)
    }

    /// Returns the fees burned up to `height`. Each unit of gas burns its block's base fee (EIP-1559), which does not
    /// exist before London.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn burned_fees(&self, height: u64) -> Result<u128, RpcError> {
        let mut sum = 0;
        // Use small batches, because each block lists all of its transactions.
        for first in (1..=height).step_by(MAX_HEADERS as usize) {
            let chunk: Vec<u64> = (first..=height).take(MAX_HEADERS as usize).collect();
            let call = |height: &u64| ("eth_getBlockByNumber", json!([hex(*height), false]));
            let responses = send_batch(&self.connection, chunk.iter().map(call).collect()).await?;
            for (height, response) in chunk.iter().zip(responses) {
                let block: Option<Fees> = decode_result(response?)?;
                let Fees {
                    number,
                    gas_used,
                    base_fee_per_gas,
                } = block.ok_or_else(|| no_block(*height))?;
                check_height(&number, *height)?;
                let fee = base_fee_per_gas.map_or(Ok(0), |fee| amount(&fee))?;
                let burnt = amount(&gas_used)?.checked_mul(fee);
                sum = add(sum, burnt.ok_or_else(overflow_error)?)?;
            }
        }
        Ok(sum)
    }

    /// Adds a standing Clique proposal. Each block that the sealer seals carries one of its proposals, as long as the
    /// vote would change something.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn propose(&self, account: &str, authorize: bool) -> Result<(), RpcError> {
        let _null: Value = call(
            &self.connection,
            "clique_propose",
            json!([format!("0x{account}"), authorize]),
        )
        .await?;
        Ok(())
    }

    /// Withdraws a Clique proposal. Does nothing if there is none for the account.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn discard(&self, account: &str) -> Result<(), RpcError> {
        let _null: Value = call(&self.connection, "clique_discard", json!([format!("0x{account}")])).await?;
        Ok(())
    }
}

impl NodeClient for EthClient {
    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(status(&self.connection))
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(headers(&self.connection, from, to))
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(async move { app_state(&self.connection, height).await.map(Some) })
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
}

async fn status(rpc: &Connection) -> Result<Status, RpcError> {
    let calls = [
        ("eth_getBlockByNumber", json!(["latest", false])),
        ("eth_getBlockByNumber", json!(["0x0", false])),
        ("eth_syncing", json!([])),
        ("eth_chainId", json!([])),
        ("web3_clientVersion", json!([])),
    ];
    let [latest, genesis, syncing, chain, client] = batch(rpc, calls).await?;
    let (latest, genesis): (Block, Block) = (decode_result(latest?)?, decode_result(genesis?)?);
    let (height, hash) = (quantity(&latest.number)?, parse_hash(latest.hash)?);
    let client: String = decode_result(client?)?;
    let (moniker, version) = name_and_version(&client);
    let chain = quantity(&decode_result::<String>(chain?)?)?;
    // Two networks may share a chain ID, but not a genesis hash.
    let genesis: String = parse_hash(genesis.hash)?.chars().take(8).collect();
    Ok(Status {
        height,
        hash: if height == 0 { String::new() } else { hash },
        earliest: height.min(1),
        catching_up: syncing? != Value::Bool(false),
        version,
        chain: format!("{chain}-{}", genesis.to_lowercase()),
        moniker,
    })
}

async fn headers(rpc: &Connection, from: u64, to: u64) -> Result<Vec<Header>, RpcError> {
    let from = from.max(to.saturating_sub(MAX_HEADERS - 1));
    let call = |height| ("eth_getBlockByNumber", json!([hex(height), false]));
    let responses = send_batch(rpc, (from..=to).map(call).collect()).await?;
    let mut headers = Vec::with_capacity(responses.len());
    for (height, response) in (from..=to).zip(responses) {
        let block: Option<Block> = decode_result(response?)?;
        if let Some(block) = block {
            headers.push(block.header(height)?);
        }
    }
    Ok(headers)
}

/// Returns the state root after the block at `height`.
async fn app_state(rpc: &Connection, height: u64) -> Result<String, RpcError> {
    let block: Option<Block> = call(rpc, "eth_getBlockByNumber", json!([hex(height), false])).await?;
    let block = block.ok_or_else(|| no_block(height))?;
    check_height(&block.number, height)?;
    parse_hash(block.state_root)
}

fn no_block(height: u64) -> RpcError {
    RpcError::Refused {
        code: 0,
        message: format!("it has no block {height}"),
    }
}

async fn peers(rpc: &Connection) -> Result<Peers, RpcError> {
    let peers: Vec<PeerInfo> = match call(rpc, "admin_peers", json!([])).await {
        // Many clients do not expose `admin_peers`.
        Err(RpcError::Refused { .. }) => {
            let count: String = call(rpc, "net_peerCount", json!([])).await?;
            return Ok(Peers {
                count: quantity(&count)?,
                names: Vec::new(),
            });
        }
        peers => peers?,
    };
    let mut names: Vec<String> = peers.iter().map(|peer| name_and_version(&peer.name).0).collect();
    names.sort();
    Ok(Peers {
        count: names.len() as u64,
        names,
    })
}

/// Returns the sealers, each with power 1.
async fn validators(rpc: &Connection, height: Option<u64>) -> Result<ValidatorSet, RpcError> {
    let (height, signers) = match height {
        Some(height) => (height, call(rpc, "clique_getSigners", json!([hex(height)])).await?),
        None => latest_signers(rpc).await?,
    };
    let validator = |address: String| {
        let address = parse_hash(address)?;
        Ok::<_, RpcError>(Validator {
            key: address.clone(),
            address,
            power: 1,
        })
    };
    Ok(ValidatorSet {
        height,
        validators: signers.into_iter().map(validator).collect::<Result<_, _>>()?,
    })
}

/// Returns the in-turn sealer of the next block. Sealers take turns in address order, but another may seal the block
/// out of turn.
async fn leader(rpc: &Connection) -> Result<Leader, RpcError> {
    let (height, signers) = latest_signers(rpc).await?;
    let mut signers = signers.into_iter().map(parse_hash).collect::<Result<Vec<_>, _>>()?;
    signers.sort();
    let next = height.saturating_add(1);
    let turn = usize::try_from(next).unwrap_or(0) % signers.len().max(1);
    let address = signers.into_iter().nth(turn);
    Ok(Leader {
        height: next,
        round: 0,
        address: address.ok_or_else(|| RpcError::invalid_response("the node reports no sealers"))?,
    })
}

async fn send_tx(rpc: &Connection, bytes: &[u8]) -> Result<String, RpcError> {
    let raw = format!("0x{}", ::hex::encode(bytes));
    parse_hash(call(rpc, "eth_sendRawTransaction", json!([raw])).await?)
}

async fn tx(rpc: &Connection, hash: &str) -> Result<Option<Committed>, RpcError> {
    let calls = [
        ("eth_getTransactionReceipt", json!([format!("0x{hash}")])),
        ("eth_blockNumber", json!([])),
    ];
    let [receipt, tip] = batch(rpc, calls).await?;
    let receipt: Option<Receipt> = decode_result(receipt?)?;
    let tip = quantity(&decode_result::<String>(tip?)?)?;
    let Some(receipt) = receipt else { return Ok(None) };
    let height = quantity(&receipt.block_number)?;
    // geth 1.13 was observed to return a receipt from a block that it had replaced eight seconds earlier.
    let canonical_hash = headers(rpc, height, height).await?.pop().map(|header| header.hash);
    if canonical_hash != Some(parse_hash(receipt.block_hash)?) {
        return Ok(None);
    }
    Ok(Some(Committed {
        height,
        // A receipt's status is 1 on success.
        code: u64::from(quantity(&receipt.status)? != 1),
        confirmations: tip.saturating_sub(height),
    }))
}

/// The maximum number of calls per batch, which keeps responses small.
const BATCH: usize = 100;

fn add(one: u128, other: u128) -> Result<u128, RpcError> {
    one.checked_add(other).ok_or_else(overflow_error)
}

fn overflow_error() -> RpcError {
    RpcError::invalid_response("amounts whose total overflows 128 bits")
}

async fn latest_signers(rpc: &Connection) -> Result<(u64, Vec<String>), RpcError> {
    let calls = [("eth_blockNumber", json!([])), ("clique_getSigners", json!(["latest"]))];
    let [height, signers] = batch(rpc, calls).await?;
    Ok((quantity(&decode_result::<String>(height?)?)?, decode_result(signers?)?))
}

async fn call<T: DeserializeOwned>(rpc: &Connection, method: &str, params: Value) -> Result<T, RpcError> {
    let decode = |body: &[u8]| from_json::<JsonRpcResponse>(body)?.into_result();
    decode_result(
        rpc.exchange(post(rpc, &request(0, method, params)), MAX_BODY, decode)
            .await?,
    )
}

/// The results of a batch, in call order.
type BatchResults<const N: usize> = [Result<Value, RpcError>; N];

async fn batch<const N: usize>(rpc: &Connection, calls: [(&str, Value); N]) -> Result<BatchResults<N>, RpcError> {
    let responses = send_batch(rpc, calls.into()).await?;
    responses
        .try_into()
        .map_err(|_| RpcError::invalid_response("a batch response of the wrong length"))
}

async fn send_batch(rpc: &Connection, calls: Vec<(&str, Value)>) -> Result<Vec<Result<Value, RpcError>>, RpcError> {
    let count = calls.len();
    let numbered = calls.into_iter().enumerate();
    let requests: Vec<Value> = numbered
        .map(|(id, (method, params))| request(id, method, params))
        .collect();
    let request = post(rpc, &Value::Array(requests));
    rpc.exchange(request, MAX_BODY, |body| decode_batch(body, count)).await
}

fn decode_batch(body: &[u8], count: usize) -> Result<Vec<Result<Value, RpcError>>, RpcError> {
    // A node that rejects the batch responds with a single error.
    if body.trim_ascii_start().starts_with(b"{") {
        return match from_json::<JsonRpcResponse>(body)?.into_result() {
            Err(error) => Err(error),
            Ok(_) => Err(RpcError::invalid_response("a single response to a batch request")),
        };
    }
    let responses: Vec<JsonRpcResponse> = from_json(body)?;
    let mut by_id: BTreeMap<usize, JsonRpcResponse> = responses
        .into_iter()
        .filter_map(|response| Some((response.id?, response)))
        .collect();
    let missing = |id| RpcError::invalid_response(format!("no response to request {id} in a batch of {count}"));
    (0..count)
        .map(|id| Ok(by_id.remove(&id).ok_or_else(|| missing(id))?.into_result()))
        .collect()
}

fn request(id: usize, method: &str, params: Value) -> Value {
    json!({ "jsonrpc": "2.0", "id": id, "method": method, "params": params })
}

fn post(rpc: &Connection, body: &Value) -> reqwest::RequestBuilder {
    rpc.client.post(rpc.base.clone()).json(body)
}

/// A JSON-RPC response. A `null` result means that the requested item does not exist.
#[derive(Deserialize)]
struct JsonRpcResponse {
    id: Option<usize>,
    #[serde(default)]
    result: Value,
    error: Option<NodeError>,
}

impl JsonRpcResponse {
    fn into_result(self) -> Result<Value, RpcError> {
        self.error.map_or(Ok(self.result), |error| Err(error.into()))
    }
}

/// Deserializes the result of a method.
fn decode_result<T: DeserializeOwned>(value: Value) -> Result<T, RpcError> {
    T::deserialize(&value).map_err(|error| {
        RpcError::invalid_response(format!(
            "the result {}: {}",
            quote(value.to_string().as_bytes()),
            truncate(error.to_string())
        ))
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Block {
    number: String,
    hash: String,
    parent_hash: String,
    state_root: String,
    timestamp: String,
}

/// The fee fields of a block.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fees {
    number: String,
    gas_used: String,
    base_fee_per_gas: Option<String>,
}

fn check_height(number: &str, height: u64) -> Result<(), RpcError> {
    let number = quantity(number)?;
    if number == height {
        return Ok(());
    }
    let message = format!("requested block {height}, but received block {number}");
    Err(RpcError::invalid_response(message))
}

impl Block {
    fn header(self, height: u64) -> Result<Header, RpcError> {
        check_height(&self.number, height)?;
        let seconds = quantity(&self.timestamp)?;
        let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
        // RFC 3339 cannot represent times after the year 9999.
        let time = time.filter(|_| seconds < 253_402_300_800);
        Ok(Header {
            height,
            hash: parse_hash(self.hash)?,
            parent: parse_hash(self.parent_hash)?,
            time: time.map_or(self.timestamp, |time| {
                humantime::format_rfc3339_seconds(time).to_string()
            }),
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Receipt {
    block_number: String,
    block_hash: String,
    status: String,
}

#[derive(Deserialize)]
struct PeerInfo {
    #[serde(default)]
    name: String,
}

/// Parses a client version. `Geth/validator-0/v1.13.15-stable/linux-amd64/go1.21` gives the name `validator-0` and the
/// version `1.13.15`. Without a node name the string has four parts.
fn name_and_version(client: &str) -> (String, String) {
    let parts: Vec<&str> = client.split('/').collect();
    let (name, version) = match parts[..] {
        [_, name, version, _, _] => (name, version),
        [_, version, _, _] => (client, version),
        _ => (client, client),
    };
    let number = version.strip_prefix('v').unwrap_or(version);
    let number = number.split_once('-').map_or(number, |(number, _)| number);
    (truncate(name.to_owned()), truncate(number.to_owned()))
}

/// Parses an Ethereum quantity: `0x` followed by hex digits.
fn quantity(text: &str) -> Result<u64, RpcError> {
    let number = amount(text)?;
    let number = u64::try_from(number).ok().filter(|number| *number <= MAX_NUMBER);
    number.ok_or_else(|| invalid_number(text))
}

/// Parses a quantity of wei, which may need more than 64 bits.
fn amount(text: &str) -> Result<u128, RpcError> {
    let digits = text.strip_prefix("0x").filter(|digits| !digits.starts_with('+'));
    let number = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    number.ok_or_else(|| invalid_number(text))
}

fn invalid_number(text: &str) -> RpcError {
    RpcError::invalid_response(format!("`{}` is not a hex number", truncate(text.to_owned())))
}

fn hex(number: u64) -> String {
    format!("{number:#x}")
}

/// Strips the required `0x` from a hash or address and converts it to upper case.
fn parse_hash(text: String) -> Result<String, RpcError> {
    match text.strip_prefix("0x") {
        Some(digits) if !digits.is_empty() => normalize_hex(digits.to_owned()),
        _ => Err(RpcError::invalid_response(format!(
            "`{}` is not a hash",
            truncate(text)
        ))),
    }
}

#[cfg(test)]
mod tests;
