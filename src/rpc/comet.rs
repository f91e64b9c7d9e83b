//! CometBFT's RPC protocol (0.37 and later), which the devnode also implements.

mod events;
mod evm;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use trialnet_model::record::Header;
use trialnet_model::series::BuiltinSeries;

use crate::json::{Number, Response, check_count, check_height, from_json, normalize_hex, request, truncate};
use crate::{
    AppState, BatchFuture, BlockTxs, CometOptions, Committed, Connection, DoubleSign, Leader, MAX_BODY, Misbehavior,
    NodeClient, Participants, Peers, Protocol, RpcError, RpcFuture, Status, TxDetails, Validator, ValidatorSet,
};

/// The maximum size of a `/status` response in bytes. It is below [`MAX_BODY`] because status is polled very often.
const MAX_STATUS: usize = 256 * 1024;
/// The number of validators requested per page of `/validators`.
const PAGE: usize = 100;
const MAX_PAGES: usize = 100;
/// CometBFT's limit on the size of a validator set.
const MAX_VALIDATORS: u64 = 10_000;
/// The length in bytes above which an application hash, which may be any data, is replaced by its SHA-256.
const MAX_APP_HASH: usize = 128;

/// The `evidence_hash` of a block without evidence: the SHA-256 of no bytes.
const NO_EVIDENCE: &str = "E3B0C44298FC1C149AFBF4C8996FB92427AE41E4649B934CA495991B7852B855";

/// The `block_id_flag` of a vote for the block, as opposed to an absent vote (1) or a vote for nil (3).
const VOTED_FOR_BLOCK: u64 = 2;

/// A client for CometBFT's RPC.
#[derive(Clone, Debug)]
pub struct CometClient {
    connection: Connection,
    options: CometOptions,
}

impl CometClient {
    /// Creates a client that sends CometBFT requests over `connection`.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        let options = CometOptions {
            reports_app_version: false,
            shows_signers: true,
        };
        Self { connection, options }
    }

    pub(crate) fn with_options(connection: Connection, options: CometOptions) -> Self {
        Self { connection, options }
    }

    /// Makes the client report the application's version instead of CometBFT's, as Cosmos SDK chains need.
    #[must_use]
    pub fn with_app_version(mut self) -> Self {
        self.options.reports_app_version = true;
        self
    }

    /// Makes the client not [show](NodeClient::shows) the signers, for a chain whose commits have only a quorum.
    #[must_use]
    pub fn without_signers(mut self) -> Self {
        self.options.shows_signers = false;
        self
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
        if let Some(height) = height {
            params.push(("height", height.to_string()));
        }
        let Abci::<Query> { response } = self.get("abci_query", &params).await?;
        if response.code.0 != 0 {
            return Err(RpcError::refused(response.code.0, response.log));
        }
        if let Some(height) = height {
            check_height("the state at height", height, response.height.0)?;
        }
        decode_base64(&response.value)
    }

    /// Has a Cosmos SDK application execute a transaction without committing it, and returns the gas that it used.
    pub async fn simulate(&self, tx: &[u8]) -> Result<u64, RpcError> {
        // A transaction can be too long for a URL.
        let body = request(
            1,
            "abci_query",
            &json!({ "path": "/app/simulate", "data": hex::encode(tx) }),
        );
        let Abci::<Query> { response } = self.connection.post_json(&body).await?.decode(parse)?;
        if response.code.0 != 0 {
            return Err(RpcError::refused(response.code.0, response.log));
        }
        let result: serde_json::Value = from_json(&decode_base64(&response.value)?)?;
        let used = result["gas_info"]["gas_used"].as_str().and_then(|gas| gas.parse().ok());
        used.ok_or_else(|| RpcError::invalid_response("the simulation's result has no `gas_used`"))
    }

    /// Returns the `/block_results` of the block at `height` as they are.
    pub async fn block_results(&self, height: u64) -> Result<serde_json::Value, RpcError> {
        self.get("block_results", &[("height", height.to_string())]).await
    }

    /// Returns the data that the application returned for the committed transaction with this `hash`.
    pub async fn tx_data(&self, hash: &str) -> Result<Vec<u8>, RpcError> {
        let TxResult { tx_result, .. } = self.stream("tx", ("hash", format!("0x{hash}"))).await?;
        decode_base64(&tx_result.data.unwrap_or_default())
    }

    async fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, String)]) -> Result<T, RpcError> {
        let max_bytes = if path == "status" { MAX_STATUS } else { MAX_BODY };
        let (.., received) = self.connection.fetch(self.build_get(path, query)?, max_bytes).await?;
        received.decode(parse)
    }

    /// Like [`Self::get`], for a response that grows with a block, and of which `T` keeps little.
    async fn stream<T>(&self, path: &str, query: (&str, String)) -> Result<T, RpcError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        self.connection.stream_result(self.build_get(path, &[query])?).await
    }

    fn build_get(&self, path: &str, query: &[(&str, String)]) -> Result<reqwest::RequestBuilder, RpcError> {
        let mut url = self.connection.base.clone();
        url.set_path(path);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        Ok(self.connection.http()?.get(url))
    }
}

impl NodeClient for CometClient {
    fn protocol(&self) -> Option<Protocol> {
        Some(Protocol::Comet(self.options))
    }

    fn status(&self) -> RpcFuture<'_, Status> {
        Box::pin(async {
            let StatusResult { node_info, sync_info } = self.get("status", &[]).await?;
            Ok(Status {
                finalized: None,
                height: sync_info.latest_block_height.0,
                hash: normalize_hex(sync_info.latest_block_hash)?,
                earliest: sync_info.earliest_block_height.0,
                catching_up: sync_info.catching_up,
                version: match self.options.reports_app_version {
                    true => String::new(),
                    false => truncate(node_info.version),
                },
                chain: truncate(node_info.network),
                moniker: truncate(node_info.moniker),
            })
        })
    }

    fn version(&self) -> Option<RpcFuture<'_, String>> {
        if !self.options.reports_app_version {
            return None;
        }
        Some(Box::pin(async {
            let Abci::<Info> { response } = self.get("abci_info", &[]).await?;
            Ok(truncate(response.version))
        }))
    }

    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>> {
        Box::pin(async move {
            let heights = [("minHeight", from.to_string()), ("maxHeight", to.to_string())];
            let result: BlockchainResult = self.get("blockchain", &heights).await?;
            check_count("headers", super::MAX_HEADERS, result.block_metas.len())?;
            let mut headers = Vec::with_capacity(result.block_metas.len());
            for BlockMeta { block_id, header } in result.block_metas {
                let height = header.height.0;
                if !(from..=to).contains(&height) {
                    let detail = format!("requested headers {from} to {to}, but received header {height}");
                    return Err(RpcError::invalid_response(detail));
                }
                headers.push(Header {
                    height,
                    hash: normalize_hex(block_id.hash)?,
                    parent: normalize_hex(header.last_block_id.hash)?,
                    time: truncate(header.time),
                    has_evidence: !["", NO_EVIDENCE].contains(&header.evidence_hash.as_str()),
                });
            }
            headers.sort_by_key(|header| header.height);
            Ok(headers)
        })
    }

    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>> {
        Box::pin(async move {
            let result: BlockResults = match self.stream("block_results", ("height", height.to_string())).await {
                // With `discard_abci_responses`, the node has only its latest state.
                Err(RpcError::Refused { message, .. }) if message.contains("not persisting") => return Ok(None),
                result => result?,
            };
            check_height("the results of block", height, result.height.0)?;
            result.app_hash.map(bytes_as_hex).transpose()
        })
    }

    fn double_signs(&self, height: u64) -> RpcFuture<'_, Vec<DoubleSign>> {
        Box::pin(async move {
            let BlockResult { block } = self.stream("block", ("height", height.to_string())).await?;
            let mut found = Vec::new();
            for TypedEvidence { value } in block.evidence.evidence {
                // Evidence of an attack on a light client lists validators, and that of a duplicate vote has a vote.
                for attacker in value.byzantine_validators {
                    found.push(DoubleSign {
                        address: normalize_hex(attacker.address)?,
                        height: value.common_height.0,
                    });
                }
                if let Some(vote) = value.vote_a {
                    found.push(DoubleSign {
                        address: normalize_hex(vote.validator_address)?,
                        height: vote.height.0,
                    });
                }
            }
            check_count("double signs", MAX_VALIDATORS, found.len())?;
            Ok(found)
        })
    }

    fn allows_replays(&self) -> bool {
        true
    }

    fn shows(&self, series: BuiltinSeries) -> bool {
        series != BuiltinSeries::Signed || self.options.shows_signers
    }

    fn participants(&self, height: u64) -> RpcFuture<'_, Participants> {
        Box::pin(async move {
            let result: CommitResult = self.get("commit", &[("height", height.to_string())]).await?;
            let SignedHeader { header, commit } = result.signed_header;
            check_height("the commit of block", height, commit.height.0)?;
            // Until the next block exists, a node returns only the votes that it had seen when it committed.
            if !result.canonical {
                return Err(RpcError::no_block(height.saturating_add(1)));
            }
            let proposer = header.proposer_address.map(normalize_hex).transpose()?;
            let mut signers = Vec::new();
            for vote in commit.signatures {
                if vote.block_id_flag.0 == VOTED_FOR_BLOCK {
                    signers.push(normalize_hex(vote.validator_address)?);
                }
            }
            Ok(Participants {
                proposer,
                round: commit.round.map(|round| round.0),
                signers,
            })
        })
    }

    fn peers(&self) -> RpcFuture<'_, Peers> {
        Box::pin(async {
            let NetInfo {
                n_peers: Number(count),
                peers,
            } = self.get("net_info", &[]).await?;
            let mut names: Vec<_> = peers.into_iter().map(|peer| truncate(peer.node_info.moniker)).collect();
            names.sort();
            Ok(Peers { count, names })
        })
    }

    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet> {
        Box::pin(async move {
            let mut at = height;
            let mut validators = Vec::new();
            for page in 1..=MAX_PAGES {
                let mut query = vec![("page", page.to_string()), ("per_page", PAGE.to_string())];
                if let Some(height) = at {
                    query.push(("height", height.to_string()));
                }
                let result: ValidatorsResult = self.get("validators", &query).await?;
                check_count("validators", MAX_VALIDATORS, validators.len() + result.validators.len())?;
                // Pin the height, so that later pages belong to the same set.
                at = Some(result.block_height.0);
                let last = result.validators.len() < PAGE;
                for validator in result.validators {
                    validators.push(Validator {
                        address: normalize_hex(validator.address)?,
                        key: truncate(validator.pub_key.value),
                        power: validator.voting_power.0,
                    });
                }
                if last || validators.len() as u64 >= result.total.0 {
                    break;
                }
            }
            let height = at.unwrap_or_default();
            Ok(ValidatorSet { height, validators })
        })
    }

    fn leader(&self) -> RpcFuture<'_, Leader> {
        Box::pin(async {
            let ConsensusState { round_state } = self.get("consensus_state", &[]).await?;
            let mut numbers = round_state.at.splitn(3, '/').map(str::parse);
            let (Some(Ok(height)), Some(Ok(round))) = (numbers.next(), numbers.next()) else {
                return Err(RpcError::invalid_value(&round_state.at, "height/round/step"));
            };
            let address = normalize_hex(round_state.proposer.address)?;
            Ok(Leader { height, round, address })
        })
    }

    fn read_key<'a>(&'a self, key: &'a str) -> RpcFuture<'a, String> {
        Box::pin(async { Ok(String::from_utf8_lossy(&self.query("", key.as_bytes(), None).await?).into_owned()) })
    }

    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String> {
        Box::pin(async { self.send_txs(&[bytes.to_vec()]).await.remove(0) })
    }

    fn send_txs<'a>(&'a self, txs: &'a [Vec<u8>]) -> BatchFuture<'a> {
        if let Some(evm) = txs.first().and_then(|tx| self.evm_for_tx(tx)) {
            return Box::pin(evm::send_txs(evm, txs));
        }
        let params = txs.iter().map(|tx| json!({ "tx": BASE64.encode(tx) })).collect();
        Box::pin(async move {
            let results = self
                .connection
                .call_each::<Broadcast>("broadcast_tx_sync", params)
                .await;
            results.into_iter().map(|result| result?.into_hash()).collect()
        })
    }

    fn block_txs(&self, height: u64) -> RpcFuture<'_, BlockTxs> {
        Box::pin(async move {
            let BlockResult { block } = self.stream("block", ("height", height.to_string())).await?;
            let mut txs: Vec<String> = block.data.txs.into_iter().map(|tx| tx.0).collect();
            if !txs.is_empty() && self.evm().is_some() {
                for (hash, result) in txs.iter_mut().zip(self.read_evm_results(height).await?) {
                    *hash = result.hash.unwrap_or_else(|| hash.clone());
                }
            }
            Ok(BlockTxs {
                txs,
                ..BlockTxs::default()
            })
        })
    }

    fn tx_results<'a>(&'a self, height: u64, _block: &'a BlockTxs) -> RpcFuture<'a, Vec<bool>> {
        Box::pin(async move {
            if self.evm().is_some() {
                let results = self.read_evm_results(height).await?;
                return Ok(results.iter().map(|result| result.has_succeeded).collect());
            }
            let result: TxsResults = self.stream("block_results", ("height", height.to_string())).await?;
            check_height("the results of block", height, result.height.0)?;
            Ok(result.txs_results.iter().map(|result| result.code.0 == 0).collect())
        })
    }

    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>> {
        Box::pin(async move {
            if let Some((evm, hash)) = self.evm_for_hash(hash) {
                return evm.tx(hash).await;
            }
            match self.stream("tx", ("hash", format!("0x{hash}"))).await {
                Ok(TxResult { height: Number(0), .. }) => Ok(None),
                Ok(TxResult { height, tx_result }) => Ok(Some(Committed {
                    height: height.0,
                    code: tx_result.code.0,
                    confirmations: 0,
                    log: truncate(tx_result.log),
                })),
                Err(error) if error.is_not_found() => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn tx_details<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, TxDetails> {
        Box::pin(async move {
            if let Some((evm, hash)) = self.evm_for_hash(hash) {
                return evm.tx_details(hash).await;
            }
            let found: events::FoundTx = self.stream("tx", ("hash", format!("0x{hash}"))).await?;
            Ok(found.tx_result.into_details())
        })
    }

    fn latest_app_state(&self) -> RpcFuture<'_, Option<AppState>> {
        Box::pin(async {
            let Abci::<Info> { response } = self.get("abci_info", &[]).await?;
            Ok(Some(AppState {
                height: response.last_block_height.0,
                app_hash: bytes_as_hex(response.last_block_app_hash)?,
            }))
        })
    }

    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        Some(self)
    }
}

/// Uses `/misbehave` and `/behave`, which only devnodes serve.
impl Misbehavior for CometClient {
    fn misbehave<'a>(&'a self, spec: &'a str) -> RpcFuture<'a, ()> {
        let query = [("spec", format!("\"{spec}\""))];
        Box::pin(async move { self.get::<IgnoredAny>("misbehave", &query).await.map(drop) })
    }

    fn behave(&self) -> RpcFuture<'_, ()> {
        Box::pin(async { self.get::<IgnoredAny>("behave", &[]).await.map(drop) })
    }
}

/// Converts a base64 hash from CometBFT to upper-case hex. A text of 40 or 64 hex digits is treated as hex instead,
/// because as base64 it would decode to 30 or 48 bytes, which is not the length of a hash.
fn bytes_as_hex(text: String) -> Result<String, RpcError> {
    if matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return normalize_hex(text);
    }
    let bytes = decode_base64(&text)?;
    if bytes.len() > MAX_APP_HASH {
        return Ok(hex::encode_upper(Sha256::digest(bytes)));
    }
    Ok(hex::encode_upper(bytes))
}

fn decode_base64(text: &str) -> Result<Vec<u8>, RpcError> {
    let bytes = BASE64.decode(text);
    bytes.map_err(|_| RpcError::invalid_value(text, "valid base64"))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    from_json::<Response<T>>(body)?.require_result()
}

#[derive(Deserialize)]
struct StatusResult {
    node_info: NodeInfo,
    sync_info: SyncInfo,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NodeInfo {
    network: String,
    version: String,
    moniker: String,
}

#[derive(Deserialize)]
struct SyncInfo {
    latest_block_hash: String,
    latest_block_height: Number,
    #[serde(default)]
    earliest_block_height: Number,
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
    height: Number,
    time: String,
    last_block_id: BlockId,
    #[serde(default)]
    evidence_hash: String,
}

#[derive(Deserialize)]
struct BlockResult {
    block: Block,
}

#[derive(Deserialize)]
struct Block {
    #[serde(default)]
    data: BlockData,
    evidence: EvidenceList,
}

#[derive(Default, Deserialize)]
struct BlockData {
    #[serde(deserialize_with = "nullable")]
    txs: Vec<TxHash>,
}

/// The hash of a transaction that a response has in base64.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct TxHash(String);

impl TryFrom<String> for TxHash {
    type Error = RpcError;

    fn try_from(tx: String) -> Result<Self, RpcError> {
        Ok(Self(hex::encode_upper(Sha256::digest(decode_base64(&tx)?))))
    }
}

#[derive(Deserialize)]
struct EvidenceList {
    #[serde(deserialize_with = "nullable")]
    evidence: Vec<TypedEvidence>,
}

#[derive(Deserialize)]
struct TypedEvidence {
    value: Evidence,
}

/// The fields of both `DuplicateVoteEvidence` and `LightClientAttackEvidence`. The aliases are the names before 1.0.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Evidence {
    vote_a: Option<Vote>,
    #[serde(alias = "CommonHeight")]
    common_height: Number,
    #[serde(alias = "ByzantineValidators", deserialize_with = "nullable")]
    byzantine_validators: Vec<ValidatorInfo>,
}

#[derive(Deserialize)]
struct Vote {
    height: Number,
    validator_address: String,
}

#[derive(Deserialize)]
struct CommitResult {
    signed_header: SignedHeader,
    canonical: bool,
}

#[derive(Deserialize)]
struct SignedHeader {
    #[serde(default)]
    header: ProposedHeader,
    commit: Commit,
}

#[derive(Default, Deserialize)]
struct ProposedHeader {
    proposer_address: Option<String>,
}

#[derive(Deserialize)]
struct Commit {
    height: Number,
    round: Option<Number>,
    #[serde(deserialize_with = "nullable")]
    signatures: Vec<CommitSignature>,
}

#[derive(Deserialize)]
struct CommitSignature {
    block_id_flag: Number,
    #[serde(default, deserialize_with = "nullable")]
    validator_address: String,
}

#[derive(Deserialize)]
struct BlockResults {
    height: Number,
    app_hash: Option<String>,
}

#[derive(Deserialize)]
struct TxsResults {
    height: Number,
    #[serde(deserialize_with = "nullable")]
    txs_results: Vec<ResultCode>,
}

#[derive(Deserialize)]
struct ResultCode {
    #[serde(default)]
    code: Number,
}

/// The JSON wrapper around the application's response in `/abci_info` and `/abci_query`.
#[derive(Deserialize)]
struct Abci<T> {
    response: T,
}

/// The `abci_info` response. Go omits zero values, so height and hash are absent before the first block.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Info {
    version: String,
    last_block_height: Number,
    #[serde(deserialize_with = "nullable")]
    last_block_app_hash: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Query {
    code: Number,
    log: String,
    height: Number,
    #[serde(deserialize_with = "nullable")]
    value: String,
}

#[derive(Deserialize)]
struct NetInfo {
    n_peers: Number,
    #[serde(default, deserialize_with = "nullable")]
    peers: Vec<Peer>,
}

#[derive(Deserialize)]
struct Peer {
    node_info: NodeInfo,
}

#[derive(Deserialize)]
struct ValidatorsResult {
    block_height: Number,
    #[serde(deserialize_with = "nullable")]
    validators: Vec<ValidatorInfo>,
    total: Number,
}

#[derive(Deserialize)]
struct ValidatorInfo {
    address: String,
    pub_key: PubKey,
    voting_power: Number,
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
    code: Number,
    #[serde(default)]
    log: String,
    hash: String,
}

impl Broadcast {
    /// Returns the transaction's hash, or the reason why the node has rejected it.
    fn into_hash(self) -> Result<String, RpcError> {
        match self.code.0 {
            0 => normalize_hex(self.hash),
            code if self.log.is_empty() => Err(RpcError::described(
                code.cast_signed(),
                "no reason given".into(),
                self.log,
            )),
            code => Err(RpcError::refused(code, self.log)),
        }
    }
}

#[derive(Deserialize)]
struct TxResult {
    height: Number,
    tx_result: ExecResult,
}

#[derive(Deserialize)]
struct ExecResult {
    data: Option<String>,
    #[serde(default)]
    log: String,
    #[serde(default)]
    code: Number,
}

/// Deserializes `null`, which Go writes for empty lists, as the default value.
fn nullable<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests;
