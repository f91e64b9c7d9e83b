//! The client for a chain definition: its queries, and its built-in client for the data that has no query.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use trialnet_model::definition::query::{
    BlockQuery, BuiltinClient, Queries, Query, SendTxQuery, TxQuery, ValidatorsQuery,
};
use trialnet_model::record::{Header, RpcFailure};
use trialnet_model::series::BuiltinSeries;
use trialnet_tasks::join_all;
use trialnet_template::Variables;

use crate::beacon::BeaconClient;
use crate::json::{MAX_HASH, QUOTED_BYTES, number, quote, truncate};
use crate::refusal::decode_body;
use crate::{
    AppState, BatchFuture, BatchSize, BlockTxs, ClientFactory, CometClient, Committed, Connection, EthClient, Leader,
    MAX_HEADERS, NodeClient, Participants, Peers, Protocol, RefusalKind, RpcError, RpcFuture, Status, Validator,
    ValidatorSet, send_one_by_one,
};

/// The most blocks that are requested concurrently.
const CONCURRENT_REQUESTS: usize = 4;

/// A client that reads a node as a chain definition's [`Queries`] describe.
pub struct QueryClient {
    connection: Connection,
    queries: Queries,
    builtin: Option<Box<dyn NodeClient>>,
    /// The template variables of the node.
    variables: Variables,
}

impl From<Protocol> for ClientFactory {
    fn from(protocol: Protocol) -> Self {
        Self::new(move |connection| -> Box<dyn NodeClient> {
            match &protocol {
                Protocol::Comet(options) => Box::new(CometClient::with_options(connection, *options)),
                Protocol::Ethereum { is_clique: true } => Box::new(EthClient::new(connection).with_clique()),
                Protocol::Ethereum { is_clique: false } => Box::new(EthClient::new(connection)),
                Protocol::Queries(queries) => Box::new(QueryClient::new(connection, (**queries).clone())),
            }
        })
    }
}

impl From<Queries> for ClientFactory {
    fn from(queries: Queries) -> Self {
        Protocol::Queries(Box::new(queries)).into()
    }
}

impl From<BuiltinClient> for ClientFactory {
    fn from(client: BuiltinClient) -> Self {
        Queries::from(client).into()
    }
}

impl QueryClient {
    /// Creates a client that sends `queries` over `connection`.
    #[must_use]
    pub fn new(connection: Connection, queries: Queries) -> Self {
        let builtin = queries.client.map(|client| -> Box<dyn NodeClient> {
            match client {
                BuiltinClient::Cometbft => Box::new(CometClient::new(connection.clone())),
                BuiltinClient::Ethereum => {
                    Box::new(EthClient::new(connection.clone().with_client_path(Some(&queries))))
                }
                BuiltinClient::EthereumPos => Box::new(BeaconClient::new(connection.clone())),
            }
        });
        Self {
            variables: connection.node_variables(),
            connection,
            queries,
            builtin,
        }
    }

    /// Returns the built-in client, for the request with this name.
    fn builtin(&self, request: &str) -> Result<&dyn NodeClient, RpcError> {
        self.builtin.as_deref().ok_or_else(|| RpcError::unsupported(request))
    }

    /// Sends `query`, if there is one, and applies `decode` to the queried value.
    async fn query<T>(
        &self,
        query: Option<&Query>,
        decode: impl FnOnce(&Value) -> Result<T, RpcError>,
    ) -> Result<Option<T>, RpcError> {
        let Some(query) = query else { return Ok(None) };
        self.connection
            .send_with(&query.request, &self.variables, |response| {
                decode(find(response, &query.pointer)?).map(Some)
            })
            .await
    }

    /// Sends `query` with one more template variable. Returns `None` if the response or the queried value is `null`.
    async fn look_up<T>(
        &self,
        query: &Query,
        (name, value): (&str, Value),
        decode: impl FnOnce(&Value) -> Result<T, RpcError>,
    ) -> Result<Option<T>, RpcError> {
        let variables = self.variables.clone().with(name, &value);
        self.connection
            .send_with(&query.request, &variables, |response| {
                if response.is_null() || response.pointer(&query.pointer).is_some_and(Value::is_null) {
                    return Ok(None);
                }
                decode(find(response, &query.pointer)?).map(Some)
            })
            .await
    }

    /// Sends the `block` query. Returns `None` if the node has no block at `height`.
    async fn query_header(&self, block: &BlockQuery, height: u64) -> Result<Option<Header>, RpcError> {
        let variable = ("height", height.into());
        self.look_up(&block.query, variable, |found| parse_header(block, height, found))
            .await
    }

    /// Sends the `height` query, if there is one. A failed command does not tell whether the node is down, which the
    /// probes of faults need to know, so the RPC port is then checked.
    async fn query_height(&self) -> Result<Option<u64>, RpcError> {
        let query = self.queries.height.as_ref();
        let height = self.query(query, number).await;
        if query.is_some_and(|query| query.request.is_command())
            && matches!(height, Err(RpcError::Refused { .. }))
            && let Err(closed) = self.connection.get_json::<Value>("/").await
            && closed.to_failure().0 == RpcFailure::Refused
        {
            return Err(closed);
        }
        height
    }

    /// Sends the `finalized` query, if there is one, to a node whose latest height is `height`.
    async fn query_finalized(&self, height: u64) -> Result<Option<u64>, RpcError> {
        let Some(query) = &self.queries.finalized else {
            return Ok(None);
        };
        match self.look_up(query, ("height", height.into()), number).await {
            // Ethereum's execution clients return an error until the first block is finalized.
            Err(error) if error.kind() == Some(RefusalKind::Absent) => Ok(Some(0)),
            found => Ok(Some(found?.unwrap_or_default().min(height))),
        }
    }

    /// Submits a transaction that is built from one more template variable, and returns its hash.
    async fn submit(&self, send: &SendTxQuery, (name, value): (&str, Value)) -> Result<String, RpcError> {
        let variables = self.variables.clone().with(name, &value);
        self.connection
            .verifying_paths()
            .send_with(&send.query.request, &variables, |response| {
                check_code(response, send.code.as_deref())?;
                text(find(response, &send.query.pointer)?)
            })
            .await
    }

    /// Returns the result of the transaction with the hash `id`, whether or not its block is final.
    async fn look_up_tx(&self, id: &str) -> Result<Option<Committed>, RpcError> {
        match &self.queries.tx {
            Some(tx) => self.find_tx(tx, id).await,
            None => self.builtin("tx")?.tx(&normalize_hash(id)).await,
        }
    }

    /// Queries the transaction with the hash `id`.
    async fn find_tx(&self, tx: &TxQuery, id: &str) -> Result<Option<Committed>, RpcError> {
        let response = self.look_up(&tx.query, ("hash", id.into()), |found| parse_height_and_code(tx, found));
        let found = match response.await {
            Err(error) if error.is_not_found() => None,
            Err(RpcError::Refused { answer, .. }) if tx.not_found.iter().any(|text| answer.contains(text)) => None,
            found => found?.flatten(),
        };
        let Some((height, code)) = found else { return Ok(None) };
        Ok(Some(Committed {
            height,
            code,
            confirmations: self.status().await?.height.saturating_sub(height),
            log: String::new(),
        }))
    }
}

impl NodeClient for QueryClient {
    fn protocol(&self) -> Option<Protocol> {
        Some(Protocol::Queries(Box::new(self.queries.clone())))
    }

    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(async {
            let queries = &self.queries;
            let mut status = Status::default();
            let overridden = queries.height.is_some() && queries.version.is_some() && queries.syncing.is_some();
            if !overridden && let Some(builtin) = &self.builtin {
                status = builtin.status().await?;
            }
            if let Some(height) = self.query_height().await? {
                status.height = height;
                status.earliest = height.min(1);
                status.hash.clear();
            }
            // These two queries are sent separately, by `version` and `is_syncing`.
            if queries.version.is_some() {
                status.version.clear();
            }
            if queries.syncing.is_some() {
                status.catching_up = false;
            }
            status.finalized = self.query_finalized(status.height).await?;
            if queries.block.is_some() {
                // The built-in client's hash need not be the one that the block query returns.
                status.hash.clear();
            }
            Ok(status)
        })
    }

    fn version(&self) -> Option<RpcFuture<'_, String>> {
        let query = self.queries.version.as_ref()?;
        Some(Box::pin(async {
            Ok(truncate(self.query(Some(query), text).await?.unwrap_or_default()))
        }))
    }

    fn is_syncing(&self) -> Option<RpcFuture<'_, bool>> {
        let query = self.queries.syncing.as_ref()?;
        Some(Box::pin(async move {
            let is_syncing = self.query(Some(query), |value| Ok(means_syncing(value))).await?;
            Ok(is_syncing.unwrap_or_default())
        }))
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(async move {
            let block = match (&self.queries.block, &self.builtin) {
                (Some(block), _) => block,
                (None, Some(builtin)) => return builtin.headers(from, to).await,
                (None, None) => return Ok(Vec::new()),
            };
            let from = from.max(to.saturating_sub(MAX_HEADERS - 1));
            let heights: Vec<_> = (from..=to).collect();
            let mut size = BatchSize::up_to(CONCURRENT_REQUESTS);
            let mut headers = Vec::new();
            while headers.len() < heights.len() {
                let began = Instant::now();
                let batch = size.select(&heights[headers.len()..]);
                let requests = batch.iter().copied().map(|height| self.query_header(block, height));
                for response in join_all(requests).await {
                    match response {
                        Ok(Some(header)) => headers.push(header),
                        Err(error) if headers.is_empty() => return Err(error),
                        // Headers after a gap are requested again later.
                        Ok(None) | Err(_) => return Ok(headers),
                    }
                }
                size.adapt(began.elapsed());
            }
            Ok(headers)
        })
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(async move {
            let block = self.queries.block.as_ref();
            let state = block.and_then(|block| Some((&block.query, block.state.as_ref()?)));
            match (state, &self.builtin) {
                (Some((query, state)), _) => {
                    let response = self.look_up(query, ("height", height.into()), |found| parse_state(found, state));
                    let Some(hash) = response.await?.flatten() else {
                        let message = format!("the state of block {height} is not available");
                        return Err(RpcError::absent(message));
                    };
                    Ok(Some(hash))
                }
                (None, Some(builtin)) => builtin.app_state(height).await,
                (None, None) => Ok(None),
            }
        })
    }

    fn latest_app_state(&self) -> RpcFuture<'_, Option<AppState>> {
        match &self.builtin {
            Some(builtin) => builtin.latest_app_state(),
            None => Box::pin(async { Ok(None) }),
        }
    }

    fn double_signs(&self, height: u64) -> RpcFuture<'_, Vec<super::DoubleSign>> {
        match &self.builtin {
            Some(builtin) => builtin.double_signs(height),
            None => Box::pin(async { Ok(Vec::new()) }),
        }
    }

    fn allows_replays(&self) -> bool {
        self.builtin.as_ref().is_some_and(|builtin| builtin.allows_replays())
    }

    fn shows(&self, series: BuiltinSeries) -> bool {
        let by_builtin = self.builtin.as_ref().is_some_and(|builtin| builtin.shows(series));
        // The IDs of a `validators` query need not be the built-in client's addresses.
        let has_builtin_ids = self.queries.validators.is_none();
        match series {
            BuiltinSeries::Signed | BuiltinSeries::Proposed if self.queries.signers.is_some() => {
                series == BuiltinSeries::Signed
            }
            BuiltinSeries::Signed | BuiltinSeries::Proposed => by_builtin && has_builtin_ids,
            _ => by_builtin,
        }
    }

    fn participants(&self, height: u64) -> RpcFuture<'_, Participants> {
        Box::pin(async move {
            let Some(list) = &self.queries.signers else {
                return self.builtin("participants")?.participants(height).await;
            };
            let response = self.look_up(&list.query, ("height", height.into()), |found| {
                parse_validators(list, found)
            });
            let signers = response.await?.ok_or_else(|| RpcError::no_block(height))?;
            Ok(Participants {
                signers: signers.into_iter().map(|signer| signer.address).collect(),
                ..Participants::default()
            })
        })
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(async move {
            let names = Vec::new();
            match self.query(self.queries.peers.as_ref(), parse_count).await? {
                Some(count) => Ok(Peers { count, names }),
                None => self.builtin("peers")?.peers().await,
            }
        })
    }

    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(async move {
            let list = match &self.queries.validators {
                // The query has no variable for a height, so it returns only the latest set.
                Some(list) if height.is_none() => list,
                _ => return self.builtin("validators")?.validators(height).await,
            };
            let height = self.status().await?.height;
            let response = self.query(Some(&list.query), |found| parse_validators(list, found));
            let validators = response.await?.unwrap_or_default();
            Ok(ValidatorSet { height, validators })
        })
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(async { self.builtin("leader")?.leader().await })
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        Box::pin(async move {
            let Some(send) = &self.queries.send_tx else {
                return self.builtin("send_tx")?.send_tx(bytes).await;
            };
            let sent = self.connection.client.transactions.fetch_add(1, Ordering::Relaxed);
            let tx = SendTxQuery::describe_tx(&String::from_utf8_lossy(bytes), sent);
            self.submit(send, ("tx", tx)).await
        })
    }

    fn read_key<'a>(&'a self, key: &'a str) -> RpcFuture<'a, String> {
        Box::pin(async move {
            let Some(query) = &self.queries.read_key else {
                return Err(RpcError::unsupported("read_key"));
            };
            match self.look_up(query, ("key", key.into()), parse_string).await {
                Err(error) if error.is_not_found() => Ok(String::new()),
                found => Ok(found?.unwrap_or_default()),
            }
        })
    }

    fn send_txs<'a>(&'a self, txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
        match &self.builtin {
            Some(builtin) if self.queries.send_tx.is_none() => builtin.send_txs(txs),
            _ => send_one_by_one(self, txs),
        }
    }

    fn block_txs(&self, height: u64) -> RpcFuture<'_, BlockTxs> {
        Box::pin(async move {
            let Some(block @ BlockQuery { txs: Some(txs), .. }) = &self.queries.block else {
                return self.builtin("block_txs")?.block_txs(height).await;
            };
            let response = self.look_up(&block.query, ("height", height.into()), |found| {
                let Header { hash, parent, .. } = parse_header(block, height, found)?;
                let txs = match found.pointer(txs) {
                    Some(Value::Array(list)) => list.iter().map(text).collect::<Result<_, _>>()?,
                    // An empty list may be omitted.
                    _ => Vec::new(),
                };
                Ok(BlockTxs { hash, parent, txs })
            });
            response.await?.ok_or_else(|| RpcError::no_block(height))
        })
    }

    fn tx_results<'a>(&'a self, height: u64, block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        Box::pin(async move {
            let has_own_list = self.queries.block.as_ref().is_some_and(|block| block.txs.is_some());
            let has_own_code = self.queries.tx.as_ref().is_some_and(|tx| tx.code.is_some());
            match &self.builtin {
                Some(builtin) if !has_own_list && !has_own_code => builtin.tx_results(height, block).await,
                // Without result codes, every transaction in a block has succeeded.
                None if !has_own_code => Ok(vec![true; block.txs.len()]),
                _ => Err(RpcError::unsupported("tx_results")),
            }
        })
    }

    fn set_validator<'a>(&'a self, id: &'a str, power: u64) -> RpcFuture<'a, String> {
        Box::pin(async move {
            let send = self.queries.set_validator.as_ref();
            let send = send.ok_or_else(|| RpcError::unsupported("set_validator"))?;
            let validator = json!({ "id": id, "power": power });
            self.submit(send, ("validator", validator)).await
        })
    }

    fn tx_details<'a>(&'a self, id: &'a str) -> RpcFuture<'a, crate::TxDetails> {
        Box::pin(async move {
            match &self.builtin {
                Some(builtin) if self.queries.tx.is_none() => builtin.tx_details(&normalize_hash(id)).await,
                _ => Ok(crate::TxDetails::default()),
            }
        })
    }

    fn tx<'a>(&'a self, id: &'a str) -> RpcFuture<'a, Option<Committed>> {
        Box::pin(async move {
            let Some(tx) = self.look_up_tx(id).await? else {
                return Ok(None);
            };
            let Some(finalized) = self.query_finalized(tx.height + tx.confirmations).await? else {
                return Ok(Some(tx));
            };
            if finalized < tx.height {
                return Err(RpcError::NotFinal(tx.height));
            }
            // The first answer may name a block that was replaced before its height became final.
            match self.look_up_tx(id).await? {
                Some(tx) if finalized < tx.height => Err(RpcError::NotFinal(tx.height)),
                found => Ok(found),
            }
        })
    }
}

fn parse_header(block: &BlockQuery, height: u64, found: &Value) -> Result<Header, RpcError> {
    let parent = block.parent.as_ref().map(|parent| find(found, parent)).transpose()?;
    // The first block may have an empty parent.
    let parent = parent.filter(|parent| !parent.is_null() && parent.as_str() != Some(""));
    Ok(Header {
        height,
        hash: hash(find(found, &block.hash)?)?,
        parent: parent.map(hash).transpose()?.unwrap_or_default(),
        time: String::new(),
        has_evidence: false,
    })
}

/// Returns the state hash at the JSON pointer `at` of a block, if the block has one.
fn parse_state(block: &Value, at: &str) -> Result<Option<String>, RpcError> {
    let state = find(block, at)?;
    // A node that prunes only its states returns old blocks without them.
    if state.is_null() {
        return Ok(None);
    }
    hash(state).map(Some)
}

/// Returns the height and the result code of a transaction; `None` if it is in no block.
fn parse_height_and_code(query: &TxQuery, found: &Value) -> Result<Option<(u64, u64)>, RpcError> {
    let height = find(found, &query.height)?;
    if height.is_null() {
        return Ok(None);
    }
    let height = number(height)?;
    // Some chains report a pending transaction at height 0.
    if height == 0 {
        return Ok(None);
    }
    let code = match &query.code {
        Some(code) => number(find(found, code)?)?,
        None => 0,
    };
    Ok(Some((height, code)))
}

fn parse_validators(query: &ValidatorsQuery, found: &Value) -> Result<Vec<Validator>, RpcError> {
    let Some(list) = found.as_array() else {
        return Err(RpcError::invalid_value(found, "a list"));
    };
    let mut validators = Vec::new();
    for entry in list {
        let id = text(find(entry, &query.id)?)?;
        let power = match &query.power {
            Some(power) => number(find(entry, power)?)?,
            None => 1,
        };
        validators.push(Validator {
            address: id.to_uppercase(),
            key: id,
            power,
        });
    }
    Ok(validators)
}

/// Parses a number, or counts the entries of a list or a table.
fn parse_count(value: &Value) -> Result<u64, RpcError> {
    match value {
        Value::Array(list) => Ok(list.len() as u64),
        Value::Object(table) => Ok(table.len() as u64),
        one => number(one),
    }
}

/// Like [`text`], but rejects a number.
fn parse_string(value: &Value) -> Result<String, RpcError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        _ => Err(RpcError::invalid_value(value, "a string")),
    }
}

fn means_syncing(value: &Value) -> bool {
    // Some chains return their sync progress instead of `true`.
    !matches!(value, Value::Null | Value::Bool(false))
}

/// Fails unless the number that the JSON `pointer` locates in `response`, if there is a pointer, is 0.
pub(crate) fn check_code(response: &Value, pointer: Option<&str>) -> Result<(), RpcError> {
    let Some(pointer) = pointer else {
        return Ok(());
    };
    match number(find(response, pointer)?)? {
        0 => Ok(()),
        code => {
            let body = response.to_string().into_bytes();
            Err(RpcError::described(
                code.cast_signed(),
                quote(&body),
                decode_body(&body),
            ))
        }
    }
}

fn find<'a>(response: &'a Value, at: &str) -> Result<&'a Value, RpcError> {
    if let Some(value) = response.pointer(at) {
        return Ok(value);
    }
    let detail = format!("the response has no value at the JSON pointer `{at}`");
    // A long response is quoted only in part, so list the keys of the deepest table that the pointer reaches.
    let deepest = at.rmatch_indices('/').find_map(|(end, _)| response.pointer(&at[..end]));
    if let Some(Value::Object(table)) = deepest
        && response.to_string().len() > QUOTED_BYTES
    {
        let keys: Vec<_> = table.keys().map(String::as_str).collect();
        let keys = truncate(keys.join(", "));
        return Err(RpcError::invalid_response(format!("{detail} (keys there: {keys})")));
    }
    Err(RpcError::invalid_response(detail))
}

fn text(value: &Value) -> Result<String, RpcError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(RpcError::invalid_value(value, "a string")),
    }
}

/// Parses a block or state hash. One that is too long to store and show is replaced by its start and its digest.
fn hash(value: &Value) -> Result<String, RpcError> {
    let text = text(value)?;
    if text.is_empty() {
        return Err(RpcError::invalid_response("the response has an empty hash"));
    }
    let hash = normalize_hash(&text);
    match hash.len() {
        ..=MAX_HASH => Ok(hash),
        _ => Ok(format!("{hash:.16}…(SHA-256 {})", hex::encode(Sha256::digest(&hash)))),
    }
}

/// Converts hex to upper case without `0x`, so that different spellings do not look like a fork.
fn normalize_hash(text: &str) -> String {
    let digits = text.trim_prefix("0x");
    match digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => digits.to_ascii_uppercase(),
        false => text.to_owned(),
    }
}

#[cfg(test)]
mod tests;
