//! Sends reads and simulations to one node while it executes blocks.
//!
//! A read can corrupt a cache only if it meets the commit that changes its key, and reads that are spread over all
//! queries hardly ever do. `QuerySelector` therefore builds queries from the events of each block, and watches whose
//! answers change. Several connections repeat two of these without pause, preferably ones with deleted values.
//!
//! All requests use the gRPC port, because CometBFT's `abci_query` waits for the execution of a block.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use prost::Message as _;
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use tokio::time::sleep;
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;
use trialnet_model::sync::lock;

use super::RETRY_DELAY;
use super::actors::Actor;
use super::facts::Fact;
use super::load::lacks_reflection;
use super::schema::{self, Schema, path_of};
use super::search::Search;
use crate::InputTarget;
use crate::builtin::cosmos::accounts::operator;
use crate::builtin::cosmos::proto;
use crate::builtin::cosmos::query::is_unknown_method;
use crate::random::SeededRng;
use crate::rpc::grpc::EncodedGrpc;
use crate::rpc::{CometClient, Rpc, RpcError};

const GRPC_PORT: &str = "grpc";
const SIMULATE: &str = "/cosmos.tx.v1beta1.Service/Simulate";
/// The number of connections that repeat queries. One more repeats a simulation.
const QUERY_CONNECTIONS: usize = 3;
/// The number of queries on which the reads concentrate.
const SUBJECTS: usize = 2;
/// For how many blocks they do.
const FOCUS_BLOCKS: u64 = 12;
/// How many new queries the selector tries in each block, and how many it watches at most.
const NEW_QUERIES: usize = 25;
const MAX_WATCHED: usize = 80;
/// For how many blocks the selector watches a query whose answer has never changed.
const PATIENCE: u64 = 7;
/// The interval at which the selector looks for a new block.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An encoded gRPC request.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Read {
    path: String,
    request: Vec<u8>,
}

/// A query whose answers the selector compares.
struct Watched {
    method: MethodDescriptor,
    read: Arc<Read>,
    /// The method and its arguments, for the report.
    description: String,
    last_answer: Value,
    blocks: u64,
    changes: u64,
    /// How often an answer has had fewer values than the one before.
    deletions: u64,
}

/// The requests that the connections repeat, and the number of their responses.
#[derive(Default)]
struct Focus {
    queries: Mutex<Vec<Arc<Read>>>,
    simulation: Mutex<Vec<Arc<Read>>>,
    responses: AtomicU64,
}

struct QuerySelector<'a> {
    target: InputTarget<'a>,
    focus: &'a Focus,
    search: Search,
    watched: Vec<Watched>,
    /// The descriptions of the queries in the focus, and the height until which they stay there.
    subjects: (Vec<String>, u64),
}

/// See [`InputGenerator::send_reads`](crate::InputGenerator::send_reads).
pub(super) async fn send_reads(target: InputTarget<'_>) -> Result<Infallible, RpcError> {
    let (focus, (_, rpc)) = (Focus::default(), &target.nodes[0]);
    let lists = [&focus.queries; QUERY_CONNECTIONS]
        .into_iter()
        .chain([&focus.simulation]);
    let connections = try_join_all(lists.map(|reads| repeat(rpc, reads, &focus.responses)));
    let (never, _) = tokio::try_join!(select_queries(target, &focus), connections)?;
    Ok(never)
}

/// Sends the `reads` in turn over a connection of its own.
async fn repeat(rpc: &Rpc, reads: &Mutex<Vec<Arc<Read>>>, responses: &AtomicU64) -> Result<Infallible, RpcError> {
    let grpc = EncodedGrpc::new(&rpc.connection(), GRPC_PORT)?;
    loop {
        let current = lock(reads).clone();
        let mut is_answered = false;
        for read in current {
            is_answered = matches!(
                grpc.call(&read.path, &read.request).await,
                Ok(_) | Err(RpcError::Refused { .. })
            );
            responses.fetch_add(is_answered.into(), Ordering::Relaxed);
        }
        if !is_answered {
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn select_queries(target: InputTarget<'_>, focus: &Focus) -> Result<Infallible, RpcError> {
    let (plan, (name, rpc)) = (target.plan, &target.nodes[0]);
    let mut selector: Option<QuerySelector<'_>> = None;
    loop {
        match Schema::read(rpc, selector.as_ref().map(|selector| &selector.search.schema)).await {
            Ok(schema) => {
                let selector = selector.get_or_insert_with(|| {
                    let (rng, actor) = (SeededRng::new(plan.seed, name), Actor::new(plan, &operator(name)));
                    QuerySelector {
                        search: Search::new(Arc::clone(&schema), rng, vec![actor], plan),
                        watched: Vec::new(),
                        subjects: (Vec::new(), 0),
                        target,
                        focus,
                    }
                });
                selector.search.schema = schema;
                let Err(_lost) = selector.follow(rpc).await;
            }
            Err(error) if is_unknown_method(&error) => return Err(lacks_reflection()),
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

impl QuerySelector<'_> {
    /// Updates the focus after each block, until the node fails to respond.
    async fn follow(&mut self, rpc: &Rpc) -> Result<Infallible, RpcError> {
        let client = CometClient::new(rpc.connection());
        let grpc = EncodedGrpc::new(&rpc.connection(), GRPC_PORT)?;
        loop {
            let height = rpc.status().await?.height;
            if height <= self.search.height {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            self.search.height = height;
            let events = read_events(&client, height - 1).await;
            self.watch(&grpc).await?;
            self.add_queries(&grpc, &events).await?;
            self.replace_simulation(&client).await?;
            if height >= self.subjects.1 {
                self.move_focus(height);
            }
            let event = InputEvent::Reads {
                count: self.focus.responses.swap(0, Ordering::Relaxed),
                subjects: self.subjects.0.clone(),
            };
            let node = self.target.nodes[0].0.clone();
            (self.target.record)(Record::Input { node, event });
        }
    }

    /// Asks each watched query again, and drops those that are unlikely to change.
    async fn watch(&mut self, grpc: &EncodedGrpc) -> Result<(), RpcError> {
        for watched in &mut self.watched {
            let answer = ask(grpc, &watched.method, &watched.read).await?;
            watched.blocks += 1;
            watched.changes += u64::from(answer != watched.last_answer);
            watched.deletions += u64::from(count_values(&answer) < count_values(&watched.last_answer));
            watched.last_answer = answer;
        }
        self.watched
            .retain(|watched| watched.changes > 0 || watched.blocks < PATIENCE);
        Ok(())
    }

    /// Builds queries from the `events`, and watches those that have an answer.
    async fn add_queries(&mut self, grpc: &EncodedGrpc, events: &[Fact]) -> Result<(), RpcError> {
        let schema = Arc::clone(&self.search.schema);
        for _ in 0..NEW_QUERIES {
            let Some(method) = self.search.rng.choose(&schema.queries) else {
                break;
            };
            let fact = self.search.rng.choose(events).cloned().unwrap_or_default();
            let arguments = self.search.builder(&fact).build(&method.input());
            let Ok(request) = schema::encode(method.input(), &arguments) else {
                continue;
            };
            let path = path_of(method);
            let read = Arc::new(Read { path, request });
            if self.watched.iter().any(|watched| watched.read == read) {
                continue;
            }
            let answer = ask(grpc, method, &read).await?;
            self.focus.responses.fetch_add(1, Ordering::Relaxed);
            let module = schema::module_of(&method.input());
            self.search
                .facts
                .add_response(&mut self.search.rng, &module, &arguments, &answer);
            if count_values(&answer) > 0 {
                self.watched.push(Watched {
                    description: format!("{module} {}{}", method.name(), describe_arguments(&arguments)),
                    method: method.clone(),
                    read,
                    last_answer: answer,
                    blocks: 0,
                    changes: 0,
                    deletions: 0,
                });
            }
        }
        // A new query must have the time to show a change.
        let rank = |watched: &Watched| {
            if watched.blocks < PATIENCE {
                u64::MAX
            } else {
                watched.weight()
            }
        };
        self.watched.sort_by_key(|watched| std::cmp::Reverse(rank(watched)));
        self.watched.truncate(MAX_WATCHED);
        Ok(())
    }

    /// Searches for a message, and has it simulated from now on if it is valid.
    async fn replace_simulation(&mut self, client: &CometClient) -> Result<(), RpcError> {
        let attempt = self
            .search
            .try_message(client)
            .await?
            .filter(|attempt| attempt.result.is_ok());
        self.search.take_new_errors();
        if let Some(message) = attempt.and_then(|attempt| self.search.schema.encode_any(&attempt.message).ok()) {
            let tx = self.search.actors[0].build_unsigned(vec![message]);
            let (path, request) = (SIMULATE.to_owned(), proto::SimulateRequest { tx }.encode_to_vec());
            *lock(&self.focus.simulation) = vec![Arc::new(Read { path, request })];
        }
        Ok(())
    }

    fn move_focus(&mut self, height: u64) {
        let weights: Vec<_> = self.watched.iter().map(|watched| (watched, watched.weight())).collect();
        let mut chosen: Vec<&Watched> = (0..SUBJECTS)
            .filter_map(|_| self.search.rng.weighted(&weights))
            .collect();
        chosen.dedup_by(|one, other| one.read == other.read);
        *lock(&self.focus.queries) = chosen.iter().map(|watched| Arc::clone(&watched.read)).collect();
        // Until a query has changed, any other is only a stand-in.
        let blocks = if chosen.iter().any(|watched| watched.changes > 0) {
            FOCUS_BLOCKS
        } else {
            1
        };
        self.subjects = (
            chosen.iter().map(|watched| watched.description.clone()).collect(),
            height + blocks,
        );
    }
}

impl Watched {
    /// Returns how promising the query is, by the share of the blocks in which its answer has changed or shrunk.
    fn weight(&self) -> u64 {
        1 + (50 * self.changes + 2000 * self.deletions) / self.blocks.max(PATIENCE)
    }
}

/// Returns the answer to a query; `null` for an error, which may mean that its subject does not exist.
async fn ask(grpc: &EncodedGrpc, method: &MethodDescriptor, read: &Read) -> Result<Value, RpcError> {
    match grpc.call(&read.path, &read.request).await {
        Ok(response) => Ok(schema::decode(method.output(), &response)),
        Err(error) if error.to_failure().0 == trialnet_model::record::RpcFailure::InvalidResponse => Ok(Value::Null),
        Err(error) => Err(error),
    }
}

/// Returns one fact for each event of the block at `height`; none if the node does not keep them.
async fn read_events(client: &CometClient, height: u64) -> Vec<Fact> {
    let results = client.block_results(height).await.unwrap_or_default();
    let txs = results["txs_results"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|tx| &tx["events"]);
    // CometBFT 0.38 has merged the other two into the first.
    let own = ["finalize_block_events", "begin_block_events", "end_block_events"].map(|key| &results[key]);
    let events = txs.chain(own).filter_map(Value::as_array).flatten();
    let to_fact = |event| {
        let mut fact = Fact::default();
        fact.add_event(event);
        fact
    };
    events.map(to_fact).collect()
}

/// Counts the values in an answer. The SDK answers with zero for an amount that it does not store.
fn count_values(answer: &Value) -> usize {
    match answer {
        Value::Object(fields) => fields.values().map(count_values).sum(),
        Value::Array(list) => list.iter().map(count_values).sum(),
        Value::Null => 0,
        other => usize::from(*other != "0"),
    }
}

/// Formats the arguments of a query as `(a, b)`.
fn describe_arguments(arguments: &Value) -> String {
    let values = arguments.as_object().into_iter().flat_map(|fields| fields.values());
    let texts: Vec<String> = values.map(trialnet_model::record::reading::text_of).collect();
    format!("({})", trialnet_model::abbreviate(&texts.join(", ")))
}
