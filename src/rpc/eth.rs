//! The client for Ethereum's JSON-RPC, as execution clients serve it. Related calls are sent in one batch.
//!
//! Hashes and addresses are in upper-case hex without `0x`, as everywhere else in trialnet.

use std::time::{Duration, UNIX_EPOCH};

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use trialnet_model::record::Header;
use trialnet_model::series::BuiltinSeries;

use crate::json::{MAX_NUMBER, check_height, normalize_hex, parse_responses, parse_result, quote, request, truncate};
use crate::{
    BatchFuture, BlockTxs, Committed, Connection, Leader, MAX_HEADERS, NodeClient, Participants, Peers, Protocol,
    RefusalKind, RpcError, RpcFuture, Status, TxDetails, Validator, ValidatorSet,
};

/// The maximum number of calls per batch, which keeps responses small.
const BATCH: usize = 100;

/// A client for Ethereum's JSON-RPC with geth's `admin` and `clique` namespaces.
#[derive(Clone, Debug)]
pub struct EthClient {
    connection: Connection,
    is_clique: bool,
}

impl EthClient {
    /// Creates a client that sends Ethereum JSON-RPC requests over `connection`.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        Self {
            connection,
            is_clique: false,
        }
    }

    /// Makes the client [show](NodeClient::shows) the sealer of each block as its proposer.
    pub fn with_clique(self) -> Self {
        Self {
            is_clique: true,
            ..self
        }
    }

    /// Returns the next nonce of an account (40 hex digits), counting pending transactions.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn nonce(&self, account: &str) -> Result<u64, RpcError> {
        let params = json!([format!("0x{account}"), "pending"]);
        Ok(self.call::<Quantity>("eth_getTransactionCount", params).await?.0)
    }

    /// Sends one JSON-RPC call whose result is a quantity, such as `eth_gasPrice`.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn quantity(&self, method: &str, params: Value) -> Result<u128, RpcError> {
        Ok(self.call::<Amount>(method, params).await?.0)
    }

    /// Returns the reason for which the transaction `hash` has failed. A receipt has none, so this repeats the call on
    /// the state before its block.
    async fn explain_failure(&self, hash: &str, height: u64) -> Result<String, RpcError> {
        let tx: Value = self
            .call("eth_getTransactionByHash", json!([format!("0x{hash}")]))
            .await?;
        let call = json!({
            "from": tx["from"], "to": tx["to"], "gas": tx["gas"], "value": tx["value"], "data": tx["input"],
        });
        match self
            .call::<Value>("eth_call", json!([call, hex(height.saturating_sub(1))]))
            .await
        {
            Err(error) if error.kind().is_none() => Err(error),
            result => {
                let answer = result.as_ref().err().and_then(RpcError::own_answer);
                Ok(answer.unwrap_or("execution reverted").to_owned())
            }
        }
    }

    /// Returns the total balance of these accounts (40 hex digits each) after the block at `height`.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn total_balance(&self, accounts: &[String], height: u64) -> Result<u128, RpcError> {
        let mut sum = 0_u128;
        for chunk in accounts.chunks(BATCH) {
            let calls = chunk.iter().map(|account| get_balance(account, height)).collect();
            for Amount(balance) in self.batch::<Vec<_>>(calls).await? {
                sum = sum.checked_add(balance).ok_or_else(overflow_error)?;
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
        let mut sum = 0_u128;
        // Use small batches, because each block lists all of its transactions.
        for first in (1..=height).step_by(MAX_HEADERS as usize) {
            let chunk = (first..=height).take(MAX_HEADERS as usize);
            let blocks: Vec<Option<Fees>> = self.batch(chunk.map(get_block).collect()).await?;
            for (height, block) in (first..).zip(blocks) {
                let block = block.ok_or_else(|| RpcError::no_block(height))?;
                check_height("block", height, block.number.0)?;
                let base_fee = block.base_fee_per_gas.map_or(0, |fee| fee.0);
                let burned = block.gas_used.0.checked_mul(base_fee).ok_or_else(overflow_error)?;
                sum = sum.checked_add(burned).ok_or_else(overflow_error)?;
            }
        }
        Ok(sum)
    }

    /// Returns the fee in wei that the committed transaction with this `hash` has paid, according to its receipt.
    pub async fn paid_fee(&self, hash: &str) -> Result<u128, RpcError> {
        let (method, params) = get_receipt(hash);
        let receipt: Option<PaidGas> = self.call(method, params).await?;
        let gas = receipt.ok_or_else(|| RpcError::absent(format!("the node has no receipt for 0x{hash}")))?;
        gas.gas_used
            .0
            .checked_mul(gas.effective_gas_price.0)
            .ok_or_else(overflow_error)
    }

    /// Returns the receipts of a block from a client without `eth_getBlockReceipts`, such as geth before 1.13.
    async fn read_each_receipt(&self, block: &BlockTxs) -> Result<Vec<Receipt>, RpcError> {
        let mut receipts: Vec<Receipt> = Vec::new();
        for chunk in block.txs.chunks(BATCH) {
            let calls = chunk.iter().map(|hash| get_receipt(hash)).collect();
            receipts.extend(self.batch::<Vec<_>>(calls).await?);
        }
        if receipts.iter().any(|receipt| receipt.block_hash.0 != block.hash) {
            return Err(RpcError::invalid_response("a receipt belongs to another block"));
        }
        Ok(receipts)
    }

    /// Sends one JSON-RPC call and decodes its result.
    pub async fn call<T: DeserializeOwned>(&self, method: &str, params: Value) -> Result<T, RpcError> {
        let received = self.connection.post_json(&request(0, method, &params)).await?;
        decode_result(&received.decode(parse_result)?)
    }

    /// Sends several calls at once. `T` is a tuple or a vector of their results, in call order.
    async fn batch<T: DeserializeOwned>(&self, calls: Vec<(&str, Value)>) -> Result<T, RpcError> {
        let numbered = calls.iter().enumerate();
        let body: Value = numbered.map(|(id, call)| request(id, call.0, &call.1)).collect();
        let received = self.connection.post_json(&body).await?;
        decode_result(&received.decode(|body| parse_batch(body, calls.len()))?)
    }

    /// Returns the latest height and the addresses of the Clique sealers at that height.
    async fn latest_signers(&self) -> Result<(Quantity, Vec<Hash>), RpcError> {
        let signers = ("clique_getSigners", json!(["latest"]));
        self.batch(vec![("eth_blockNumber", json!([])), signers]).await
    }
}

impl NodeClient for EthClient {
    fn protocol(&self) -> Option<Protocol> {
        let is_clique = self.is_clique;
        Some(Protocol::Ethereum { is_clique })
    }

    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(async {
            let calls = vec![
                ("eth_getBlockByNumber", json!(["latest", false])),
                get_block(0),
                ("eth_syncing", json!([])),
                ("eth_chainId", json!([])),
                ("web3_clientVersion", json!([])),
            ];
            let (latest, genesis, syncing, chain, client): (Block, Block, Value, Quantity, String) =
                self.batch(calls).await?;
            let (moniker, version) = name_and_version(&client);
            let height = latest.number.0;
            Ok(Status {
                finalized: None,
                height,
                hash: if height == 0 { String::new() } else { latest.hash.0 },
                earliest: height.min(1),
                catching_up: syncing != Value::Bool(false),
                version,
                // Two networks may share a chain ID, but not a genesis hash.
                chain: format!("{}-{}", chain.0, genesis.hash.0.to_lowercase()),
                moniker,
            })
        })
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(async move {
            let heights = from.max(to.saturating_sub(MAX_HEADERS - 1))..=to;
            let blocks: Vec<Option<Block>> = self.batch(heights.clone().map(get_block).collect()).await?;
            let mut headers = Vec::new();
            for (height, block) in heights.zip(blocks) {
                // The result is `null` for a block that the node does not have.
                if let Some(block) = block {
                    headers.push(block.header(height)?);
                }
            }
            Ok(headers)
        })
    }

    /// Returns the state root of the block at `height`, which is Ethereum's application hash.
    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(async move {
            let (method, params) = get_block(height);
            let block: Option<Block> = self.call(method, params).await?;
            let block = block.ok_or_else(|| RpcError::no_block(height))?;
            check_height("block", height, block.number.0)?;
            Ok(Some(block.state_root.0))
        })
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(async {
            let peers: Vec<PeerInfo> = match self.call("admin_peers", json!([])).await {
                Ok(peers) => peers,
                // Many clients do not expose `admin_peers`.
                Err(RpcError::Refused { .. }) => {
                    let Quantity(count) = self.call("net_peerCount", json!([])).await?;
                    return Ok(Peers {
                        count,
                        names: Vec::new(),
                    });
                }
                Err(error) => return Err(error),
            };
            let count = peers.len() as u64;
            let mut names: Vec<String> = peers.iter().map(|peer| name_and_version(&peer.name).0).collect();
            names.sort();
            Ok(Peers { count, names })
        })
    }

    /// Returns the sealers, each with power 1.
    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(async move {
            let (Quantity(height), signers) = match height {
                Some(height) => (
                    Quantity(height),
                    self.call("clique_getSigners", json!([hex(height)])).await?,
                ),
                None => self.latest_signers().await?,
            };
            let mut validators = Vec::new();
            for Hash(address) in signers {
                validators.push(Validator {
                    key: address.clone(),
                    address,
                    power: 1,
                });
            }
            Ok(ValidatorSet { height, validators })
        })
    }

    fn shows(&self, series: BuiltinSeries) -> bool {
        series == BuiltinSeries::Proposed && self.is_clique
    }

    fn participants(&self, height: u64) -> RpcFuture<'_, Participants> {
        Box::pin(async move {
            let Hash(sealer) = self.call("clique_getSigner", json!([hex(height)])).await?;
            Ok(Participants {
                proposer: Some(sealer),
                ..Participants::default()
            })
        })
    }

    /// Returns the in-turn sealer of the next block. Sealers take turns in address order, but another may seal the
    /// block out of turn.
    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(async {
            let (Quantity(height), mut signers) = self.latest_signers().await?;
            signers.sort_by(|one, other| one.0.cmp(&other.0));
            let turn = usize::try_from(height + 1).unwrap_or(0) % signers.len().max(1);
            let signer = signers.into_iter().nth(turn);
            let Hash(address) = signer.ok_or_else(|| RpcError::invalid_response("the node reports no sealers"))?;
            Ok(Leader {
                height: height + 1,
                round: 0,
                address,
            })
        })
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        Box::pin(async { self.send_txs(&[bytes.to_vec()]).await.remove(0) })
    }

    fn send_txs<'a>(&'a self, txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
        let params = txs
            .iter()
            .map(|tx| json!([format!("0x{}", ::hex::encode(tx))]))
            .collect();
        Box::pin(async {
            let results = self
                .connection
                .call_each::<Hash>("eth_sendRawTransaction", params)
                .await;
            results.into_iter().map(|result| Ok(result?.0)).collect()
        })
    }

    fn block_txs(&self, height: u64) -> RpcFuture<'_, BlockTxs> {
        Box::pin(async move {
            let (method, params) = get_block(height);
            let block: Option<BlockContent> = self.call(method, params).await?;
            let block = block.ok_or_else(|| RpcError::no_block(height))?;
            Ok(BlockTxs {
                hash: block.hash.0,
                parent: block.parent_hash.0,
                txs: block.transactions.into_iter().map(|hash| hash.0).collect(),
            })
        })
    }

    fn tx_results<'a>(&'a self, _height: u64, block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        Box::pin(async move {
            // By hash, because another block may have replaced this one.
            let params = json!([format!("0x{}", block.hash)]);
            let call = self
                .connection
                .build_call(&request(0, "eth_getBlockReceipts", &params))?;
            let receipts: Vec<Receipt> = match self.connection.stream_result(call).await {
                Err(error) if error.kind() == Some(RefusalKind::Unsupported) => self.read_each_receipt(block).await?,
                result => result?,
            };
            Ok(receipts.iter().map(|receipt| receipt.status.0 == 1).collect())
        })
    }

    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        Box::pin(async move {
            let calls = vec![get_receipt(hash), ("eth_blockNumber", json!([]))];
            let (Some(receipt), Quantity(tip)) = self.batch::<(Option<Receipt>, _)>(calls).await? else {
                return Ok(None);
            };
            let height = receipt.block_number.0;
            if height == 0 {
                return Ok(None);
            }
            // geth 1.13 was observed to return a receipt from a block that it had replaced eight seconds earlier.
            let canonical_hash = self.headers(height, height).await?.pop().map(|header| header.hash);
            if canonical_hash != Some(receipt.block_hash.0) {
                return Ok(None);
            }
            Ok(Some(Committed {
                height,
                // A receipt's status is 1 on success.
                code: u64::from(receipt.status.0 != 1),
                confirmations: tip.saturating_sub(height),
                log: String::new(),
            }))
        })
    }

    fn tx_details<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, TxDetails> {
        Box::pin(async move {
            let (method, params) = get_receipt(hash);
            let effects: Option<Effects> = self.call(method, params).await?;
            let effects = effects.ok_or_else(|| RpcError::absent(format!("the node has no receipt for 0x{hash}")))?;
            let mut details = TxDetails {
                gas_used: effects.gas_used.0,
                events: effects.logs.unwrap_or_default().into(),
                contract: effects.contract_address.unwrap_or_default(),
                error: String::new(),
            };
            if effects.status.0 != 1 {
                details.error = self.explain_failure(hash, effects.block_number.0).await?;
            }
            Ok(details)
        })
    }
}

/// The parts of a receipt that become [`TxDetails`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Effects {
    block_number: Quantity,
    status: Quantity,
    gas_used: Quantity,
    contract_address: Option<String>,
    logs: Option<Vec<Value>>,
}

/// Returns the JSON-RPC method and parameters that get the block at `height`, without transaction bodies.
fn get_block(height: u64) -> (&'static str, Value) {
    ("eth_getBlockByNumber", json!([hex(height), false]))
}

/// Returns the JSON-RPC method and parameters that get the balance of `account` after the block at `height`.
fn get_balance(account: &str, height: u64) -> (&'static str, Value) {
    ("eth_getBalance", json!([format!("0x{account}"), hex(height)]))
}

/// Returns the JSON-RPC method and parameters that get the receipt of the transaction with this `hash`.
fn get_receipt(hash: &str) -> (&'static str, Value) {
    ("eth_getTransactionReceipt", json!([format!("0x{hash}")]))
}

fn overflow_error() -> RpcError {
    RpcError::invalid_response("the sum of the reported balances or fees overflows 128 bits")
}

/// Parses the response to a batch of `count` calls, and returns the array of their results.
fn parse_batch(body: &[u8], count: usize) -> Result<Value, RpcError> {
    parse_responses::<Value>(body, count)?.into_iter().collect()
}

fn decode_result<T: DeserializeOwned>(result: &Value) -> Result<T, RpcError> {
    T::deserialize(result).map_err(|error| {
        let result = quote(result.to_string().as_bytes());
        let error = truncate(error.to_string());
        RpcError::invalid_response(format!("cannot decode the result {result}: {error}"))
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Block {
    number: Quantity,
    hash: Hash,
    parent_hash: Hash,
    state_root: Hash,
    timestamp: Quantity,
}

impl Block {
    fn header(self, height: u64) -> Result<Header, RpcError> {
        check_height("block", height, self.number.0)?;
        let time = match self.timestamp.0 {
            // RFC 3339 cannot represent times after the year 9999.
            seconds @ 253_402_300_800.. => hex(seconds),
            seconds => humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds)).to_string(),
        };
        Ok(Header {
            height,
            hash: self.hash.0,
            parent: self.parent_hash.0,
            time,
            has_evidence: false,
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BlockContent {
    hash: Hash,
    parent_hash: Hash,
    transactions: Vec<Hash>,
}

/// The fields of an Ethereum block from which its burned fees are computed.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fees {
    number: Quantity,
    gas_used: Amount,
    base_fee_per_gas: Option<Amount>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PaidGas {
    gas_used: Amount,
    effective_gas_price: Amount,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Receipt {
    block_number: Quantity,
    block_hash: Hash,
    status: Quantity,
}

#[derive(Deserialize)]
struct PeerInfo {
    #[serde(default)]
    name: String,
}

/// A hex number in Ethereum's JSON-RPC, such as a height, of at most [`MAX_NUMBER`].
#[derive(Deserialize)]
struct Quantity(#[serde(deserialize_with = "quantity")] u64);

/// An Ethereum quantity of wei, which may need more than 64 bits.
#[derive(Deserialize)]
struct Amount(#[serde(deserialize_with = "amount")] u128);

/// A hash or address from Ethereum's JSON-RPC, which must start with `0x`. It is stored in upper case without `0x`.
#[derive(Deserialize)]
struct Hash(#[serde(deserialize_with = "hash")] String);

fn quantity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let amount = amount(deserializer)?;
    let number = u64::try_from(amount).ok().filter(|number| *number <= MAX_NUMBER);
    number.ok_or_else(|| D::Error::custom(format!("the number {amount:#x} is too large")))
}

fn amount<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
    let text = String::deserialize(deserializer)?;
    // `from_str_radix` would accept a sign.
    let digits = text.strip_prefix("0x").filter(|digits| !digits.starts_with('+'));
    let number = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    number.ok_or_else(|| D::Error::custom(RpcError::invalid_value(text, "a hex number")))
}

fn hash<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let text = String::deserialize(deserializer)?;
    let digits = text.strip_prefix("0x").filter(|digits| !digits.is_empty());
    let hash = digits.and_then(|digits| normalize_hex(digits.to_owned()).ok());
    hash.ok_or_else(|| D::Error::custom(RpcError::invalid_value(text, "a hash")))
}

/// Splits a geth client string into (node name, version). For example,
/// `Geth/validator-0/v1.13.15-stable/linux-amd64/go1.21` gives `validator-0` and `1.13.15`.
fn name_and_version(client: &str) -> (String, String) {
    let parts: Vec<&str> = client.split('/').collect();
    let (name, version) = match parts[..] {
        [_, name, version, _, _] => (name, version),
        [_, version, _, _] => (client, version),
        _ => (client, client),
    };
    let number = version.trim_prefix('v');
    let number = number.split_once('-').map_or(number, |(number, _)| number);
    (truncate(name.to_owned()), truncate(number.to_owned()))
}

fn hex(number: u64) -> String {
    format!("{number:#x}")
}

#[cfg(test)]
mod tests;
