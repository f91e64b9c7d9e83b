//! Sends generated transactions, or replays recorded ones, and reads their results from the blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message as _;
use serde_json::Value;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use trialnet_chain::{InputTarget, sender};
use trialnet_model::plan::inputs::{GeneratedTx, Generation};
use trialnet_model::random::SeededRng;
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;
use trialnet_model::{Load, NodeName};
use trialnet_rpc::{CometClient, Rpc, RpcError};

use super::RETRY_DELAY;
use super::actors::{Actor, Symbols};
use super::facts::Fact;
use super::search::{Attempt, Search, name_of, shorten_error};
use crate::cosmos::accounts::denom;
use crate::cosmos::fee::{GasPrices, with_market_price};
use crate::cosmos::schema::Schema;
use crate::cosmos::{expected_sequence, proto};

/// The number of accounts. With few of them, a message often names the right one by chance.
const ACTORS: u64 = 6;
/// How many message types are tried for each transaction that is due. Most searches end without a valid message.
const SEARCHES: usize = 3;
/// The gas limit of a transaction whose simulation has failed.
const FALLBACK_GAS: u64 = 400_000;
/// The gas for paying the fee and checking the signature, which a simulation omits.
const EXTRA_GAS: u64 = 60_000;
/// The price that is paid voluntarily on a chain without fees, in the staking token.
const VOLUNTARY_PRICE: &str = "0.001";
/// For how many blocks in a row transactions pay, or do not pay, a voluntary fee.
const FEE_PHASE_BLOCKS: u64 = 2;
/// After how many blocks a transaction counts as dropped.
const PENDING_BLOCKS: u64 = 10;
/// The most transactions that wait for a block, as during a halt.
const MAX_PENDING: usize = 100;

/// A transaction that a node has accepted.
struct Pending {
    messages: Vec<Value>,
    fact: Fact,
    height: u64,
}

struct Sender<'a> {
    target: InputTarget<'a>,
    load: &'a Load,
    search: Search,
    symbols: Symbols,
    /// The transactions that are still to be replayed; `None` if they are generated.
    replay: Option<&'a [GeneratedTx]>,
    /// Whether a transaction could not be encoded for the node's version.
    has_skipped: bool,
    /// By hash.
    pending: BTreeMap<String, Pending>,
    /// The highest block whose results have been read.
    read_height: u64,
    prices: GasPrices,
    last_failed: Option<Attempt>,
    /// The errors of the recovered panics that have been reported.
    panicked: BTreeSet<String>,
}

/// The node that gets the transactions now.
struct Recipient<'a> {
    name: &'a NodeName,
    rpc: &'a Rpc,
    client: CometClient,
}

/// See [`InputGenerator::send_transactions`](trialnet_chain::InputGenerator::send_transactions).
pub(super) async fn send_transactions(target: InputTarget<'_>, load: &Load) -> Result<!, RpcError> {
    let mut sender: Option<Sender<'_>> = None;
    for (name, rpc) in target.nodes.iter().cycle() {
        // A node that has failed to respond may return with another version.
        let known = sender.as_ref().map(|sender| &sender.search.schema);
        if let Some(schema) = Schema::try_read(rpc, known).await? {
            let sender = sender.get_or_insert_with(|| Sender::new(target, load, &schema));
            sender.search.schema = schema;
            let client = CometClient::new(rpc.connection());
            drop(sender.send_to(&Recipient { name, rpc, client }).await);
        }
        sleep(RETRY_DELAY).await;
    }
    Err(RpcError::invalid_response("the load has no node"))
}

impl<'a> Sender<'a> {
    fn new(target: InputTarget<'a>, load: &'a Load, schema: &std::sync::Arc<Schema>) -> Self {
        let plan = target.plan;
        let actors: Vec<Actor> = (0..ACTORS).map(|slot| Actor::new(plan, &sender(load, slot))).collect();
        Self {
            symbols: Symbols::new(plan, &actors),
            search: Search::new(schema.clone(), SeededRng::new(plan.seed, &load.id), actors, plan),
            replay: match &load.generation {
                Some(Generation::Replay(txs)) => Some(txs),
                _ => None,
            },
            has_skipped: false,
            pending: BTreeMap::new(),
            read_height: 0,
            prices: GasPrices::of(plan),
            last_failed: None,
            panicked: BTreeSet::new(),
            target,
            load,
        }
    }

    /// Sends transactions to `node` until it fails to respond, or gets no further blocks.
    async fn send_to(&mut self, node: &Recipient<'_>) -> Result<(), RpcError> {
        let schema = std::sync::Arc::clone(&self.search.schema);
        if self.replay.is_none() {
            let names = schema.messages.iter().map(|kind| kind.full_name().to_owned());
            self.record(node, InputEvent::Kinds(names.collect()));
            // The queries without arguments list what exists, such as the validators.
            for (index, method) in schema.queries.iter().enumerate() {
                if method.input().fields().len() <= 2 {
                    self.search.query(&node.client, index).await?;
                }
            }
        }
        let mut ticks = interval(Duration::from_secs_f64(1.0 / self.load.rate));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let patience = (self.target.plan.network.block_time * PENDING_BLOCKS).duration();
        let mut last_height = self.search.height;
        let mut last_block_at = Instant::now();
        while last_block_at.elapsed() < patience {
            ticks.tick().await;
            self.read_blocks(node).await?;
            if self.search.height != last_height {
                last_height = self.search.height;
                last_block_at = Instant::now();
            }
            match self.replay {
                Some([]) if self.pending.is_empty() && !self.has_skipped => {
                    self.record(node, InputEvent::Replayed(self.load.id.clone()));
                    return std::future::pending().await;
                }
                Some(txs) => self.replay_due(node, txs).await?,
                None if self.pending.len() < MAX_PENDING => self.generate(node).await?,
                None => {}
            }
        }
        Ok(())
    }

    async fn replay_due(&mut self, node: &Recipient<'_>, txs: &'a [GeneratedTx]) -> Result<(), RpcError> {
        for (index, tx) in txs.iter().enumerate() {
            if tx.height > self.search.height {
                break;
            }
            let resolved = GeneratedTx {
                from: tx.from % self.search.actors.len(),
                messages: tx
                    .messages
                    .iter()
                    .map(|message| self.symbols.resolve(message, SystemTime::now()))
                    .collect(),
                ..tx.clone()
            };
            self.send(node, resolved, Fact::default()).await?;
            self.replay = Some(&txs[index + 1..]);
        }
        Ok(())
    }

    /// Searches for a valid message, and sends it, or a variant of it that is meant to fail.
    async fn generate(&mut self, node: &Recipient<'_>) -> Result<(), RpcError> {
        let queries = self.search.schema.queries.len() as u64;
        if queries > 0 {
            let index = self.search.rng.below(queries) as usize;
            self.search.query(&node.client, index).await?;
        }
        let mut attempt = self.search.try_message(&node.client).await?;
        for _ in 1..SEARCHES {
            let Some(failed) = attempt.take_if(|attempt| attempt.result.is_err()) else {
                break;
            };
            self.last_failed = Some(failed);
            attempt = self.search.try_message(&node.client).await?;
        }
        let attempt = match attempt {
            Some(valid) if valid.result.is_ok() && self.search.rng.one_in(4) => {
                let boundary = self.search.try_boundary(&node.client, &valid).await?;
                self.send_attempt(node, valid).await?;
                Some(boundary)
            }
            Some(failed) if failed.result.is_err() => {
                if self.search.rng.one_in(10) {
                    Some(failed)
                } else {
                    None
                }
            }
            other => other,
        };
        for (kind, error) in self.search.take_new_errors() {
            self.record_result(node, kind, Some(error));
        }
        match attempt {
            Some(attempt) => self.send_attempt(node, attempt).await,
            None => Ok(()),
        }
    }

    async fn send_attempt(&mut self, node: &Recipient<'_>, attempt: Attempt) -> Result<(), RpcError> {
        let Attempt {
            message,
            from,
            result,
            fact,
        } = attempt;
        let height = self.search.height;
        let mut tx = GeneratedTx {
            height,
            from,
            gas: result.as_ref().map_or(FALLBACK_GAS, |used| used * 3 / 2 + EXTRA_GAS),
            fee: (height / FEE_PHASE_BLOCKS).is_multiple_of(2),
            messages: vec![message],
        };
        // Both variants fail after the message has begun to change the state, which must then be reverted everywhere.
        match (result, self.search.rng.below(12), self.last_failed.clone()) {
            (Ok(used), 0, _) => tx.gas = used * self.search.rng.between(60, 105) / 100,
            (Ok(_), 1, Some(Attempt { mut message, .. })) => {
                self.search.builder(&fact).assign_signer(&mut message, Some(from));
                tx.messages.push(message);
                tx.gas += FALLBACK_GAS;
            }
            _ => {}
        }
        self.send(node, tx, fact).await
    }

    /// Signs and sends `tx`, whose addresses are those of this run.
    async fn send(&mut self, node: &Recipient<'_>, tx: GeneratedTx, fact: Fact) -> Result<(), RpcError> {
        let encoded = tx.messages.iter().map(|message| self.search.schema.encode_any(message));
        let kind = tx.messages.last().map(name_of).unwrap_or_default();
        let encoded = match encoded.collect::<Result<Vec<_>, _>>() {
            Ok(encoded) => encoded,
            Err(error) => {
                self.has_skipped = true;
                self.record_result(node, kind, Some(format!("trialnet cannot encode it: {error}")));
                return Ok(());
            }
        };
        let voluntary = GasPrices::parse(&format!("{VOLUNTARY_PRICE}{}", denom(self.target.plan)));
        let pays_voluntarily = tx.fee && self.prices == GasPrices::default();
        let prices = match voluntary {
            Some(voluntary) if pays_voluntarily => voluntary,
            _ => self.prices.clone(),
        };
        let actor = &mut self.search.actors[tx.from];
        let mut sent = node
            .rpc
            .send_tx(&actor.sign(encoded.clone(), tx.gas, prices.clone()))
            .await;
        if let Some(sequence) = sent.as_ref().err().and_then(expected_sequence) {
            actor.sequence = sequence;
            sent = node.rpc.send_tx(&actor.sign(encoded, tx.gas, prices)).await;
        }
        let hash = match sent {
            Ok(hash) => hash,
            Err(RpcError::Refused { message, .. }) => {
                self.record_result(node, kind, Some(shorten_error(&message)));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        actor.sequence += 1;
        let recorded = GeneratedTx {
            messages: tx
                .messages
                .iter()
                .map(|message| self.symbols.symbolize(message, SystemTime::now()))
                .collect(),
            ..tx
        };
        let pending = Pending {
            messages: tx.messages,
            height: self.search.height,
            fact,
        };
        self.pending.insert(hash.clone(), pending);
        self.record(node, InputEvent::Sent { hash, tx: recorded });
        Ok(())
    }

    /// Reads the results of the pending transactions from the blocks that `node` has executed since the last call.
    async fn read_blocks(&mut self, node: &Recipient<'_>) -> Result<(), RpcError> {
        let height = node.rpc.status().await?.height;
        if height > self.search.height {
            self.prices = GasPrices::of(&*with_market_price(self.target.plan, node.rpc).await?);
        }
        self.search.height = height;
        let oldest = self.pending.values().map(|pending| pending.height).min();
        self.read_height = self.read_height.max(oldest.unwrap_or(height));
        while self.read_height < height && !self.pending.is_empty() {
            let next = self.read_height + 1;
            match node.client.block_results(next).await {
                Ok(results) => {
                    let hashes = node.rpc.block_txs(next).await?.txs;
                    for (hash, result) in hashes
                        .iter()
                        .zip(results["txs_results"].as_array().into_iter().flatten())
                    {
                        self.on_committed(node, hash, next, result);
                    }
                }
                // The node stores a block before it executes it.
                Err(RpcError::Refused { .. }) if next == height => break,
                Err(RpcError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
            self.read_height = next;
            self.pending.retain(|_, pending| pending.height + PENDING_BLOCKS > next);
        }
        Ok(())
    }

    /// Records the `result` that the block at `height` has for a transaction, and learns from a success.
    fn on_committed(&mut self, node: &Recipient<'_>, hash: &str, height: u64, result: &Value) {
        let Some(Pending {
            messages,
            fact: earlier,
            ..
        }) = self.pending.remove(hash)
        else {
            return;
        };
        if result["code"].as_u64().is_some_and(|code| code != 0) {
            let kind = messages.last().map(name_of).unwrap_or_default();
            let error = shorten_error(result["log"].as_str().unwrap_or_default());
            return self.record_result(node, kind, Some(trialnet_model::abbreviate(&error)));
        }
        let data = BASE64
            .decode(result["data"].as_str().unwrap_or_default())
            .unwrap_or_default();
        let responses = proto::TxMsgData::decode(&*data).unwrap_or_default().msg_responses;
        for (index, message) in messages.iter().enumerate() {
            let mut fact = Fact::default();
            if let Some(response) = responses.get(index) {
                fact.add("", &self.search.schema.decode_any(response));
            }
            fact.add("", message);
            fact.add("height", &height.into());
            // These two describe the transaction, and not its effects.
            let events = result["events"].as_array().into_iter().flatten();
            for event in events.filter(|event| event["type"] != "tx" && event["type"] != "message") {
                fact.add_event(event);
            }
            fact.inherit(&earlier);
            self.search.on_success(message, fact);
            self.record_result(node, name_of(message), None);
        }
    }

    fn record_result(&mut self, node: &Recipient<'_>, kind: String, error: Option<String>) {
        if let Some(panic) = &error
            && panic.starts_with("recovered: ")
            && self.panicked.insert(panic.clone())
        {
            (self.target.record)(Record::Warning(format!(
                "{} panicked on {kind}, and {panic}",
                node.name
            )));
        }
        self.record(node, InputEvent::Result { kind, error });
    }

    fn record(&self, node: &Recipient<'_>, event: InputEvent) {
        let node = node.name.clone();
        (self.target.record)(Record::Input { node, event });
    }
}
