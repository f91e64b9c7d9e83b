//! Sends reads and simulations to one node while it executes blocks.
//!
//! A read can corrupt a cache only if it meets the commit that changes its key, and reads that are spread over all
//! queries hardly ever do. `QuerySelector` therefore builds queries from the events of each block, and watches whose
//! answers change. When a list loses an element, it also tries every query of that module on the element. Several
//! connections repeat one of the queries without pause, preferably one with deleted values and a small answer, or else
//! a simulation. The selector meanwhile rests, so that the node spends its time on that request.
//!
//! All requests use the gRPC port, because CometBFT's `abci_query` waits for the execution of a block.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use tokio::time::sleep;
use trialnet_chain::InputTarget;
use trialnet_model::random::SeededRng;
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;
use trialnet_model::sync::lock;
use trialnet_rpc::grpc::EncodedGrpc;
use trialnet_rpc::{CometClient, Rpc, RpcError};
use trialnet_tasks::try_join_all;

use super::RETRY_DELAY;
use super::actors::Actor;
use super::facts::Fact;
use super::search::{Attempt, Search, name_of};
use crate::cosmos::accounts::operator;
use crate::cosmos::proto;
use crate::cosmos::schema::{self, Schema, path_of};

const GRPC_PORT: &str = "grpc";
const SIMULATE: &str = "/cosmos.tx.v1beta1.Service/Simulate";
/// The number of connections that repeat a request.
const CONNECTIONS: usize = 4;
/// For how many blocks the selector rests after it has chosen a request.
const REST_BLOCKS: u64 = 12;
/// One in this many chosen requests is a simulation.
const SIMULATION_ODDS: u64 = 4;
/// How many new queries the selector tries in each block, and how many it watches at most.
const NEW_QUERIES: usize = 25;
const MAX_WATCHED: usize = 80;
/// For how many blocks the selector watches before it chooses, and watches a query whose answer has never changed.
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
    /// The most values that an answer has had, which is at least 1.
    size: u64,
}

/// The request that the connections repeat, and the number of its responses.
#[derive(Default)]
struct Focus {
    read: Mutex<Option<Arc<Read>>>,
    responses: AtomicU64,
}

struct QuerySelector<'a> {
    target: InputTarget<'a>,
    focus: &'a Focus,
    search: Search,
    watched: Vec<Watched>,
    /// The latest simulation that has succeeded, with its description.
    simulation: Option<(Arc<Read>, String)>,
    /// The description of the request in the focus.
    subject: String,
    /// The height until which the selector rests.
    rests_until: u64,
}

/// See [`InputGenerator::send_reads`](trialnet_chain::InputGenerator::send_reads).
pub(super) async fn send_reads(target: InputTarget<'_>) -> Result<!, RpcError> {
    let focus = Focus::default();
    let (_, rpc) = &target.nodes[0];
    let connections = try_join_all((0..CONNECTIONS).map(|_| repeat(rpc, &focus)));
    let (never, _) = tokio::try_join!(select_queries(target, &focus), connections)?;
    Ok(never)
}

/// Repeats the request in the `focus` over a connection of its own.
async fn repeat(rpc: &Rpc, focus: &Focus) -> Result<!, RpcError> {
    let grpc = EncodedGrpc::new(&rpc.connection(), GRPC_PORT)?;
    loop {
        let current = lock(&focus.read).clone();
        if let Some(read) = current
            && let Ok(_) | Err(RpcError::Refused { .. }) = grpc.call(&read.path, &read.request).await
        {
            focus.responses.fetch_add(1, Ordering::Relaxed);
        } else {
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn select_queries(target: InputTarget<'_>, focus: &Focus) -> Result<!, RpcError> {
    let plan = target.plan;
    let (name, rpc) = &target.nodes[0];
    let mut selector: Option<QuerySelector<'_>> = None;
    loop {
        let known = selector.as_ref().map(|selector| &selector.search.schema);
        if let Some(schema) = Schema::try_read(rpc, known).await? {
            let selector = selector.get_or_insert_with(|| {
                let rng = SeededRng::new(plan.seed, name);
                let actor = Actor::new(plan, &operator(name));
                QuerySelector {
                    search: Search::new(Arc::clone(&schema), rng, vec![actor], plan),
                    watched: Vec::new(),
                    simulation: None,
                    subject: String::new(),
                    rests_until: 0,
                    target,
                    focus,
                }
            });
            selector.search.schema = schema;
            let Err(_lost) = selector.follow(rpc).await;
        }
        sleep(RETRY_DELAY).await;
    }
}

impl QuerySelector<'_> {
    /// Updates the focus after each block, until the node fails to respond.
    async fn follow(&mut self, rpc: &Rpc) -> Result<!, RpcError> {
        let client = CometClient::new(rpc.connection());
        let grpc = EncodedGrpc::new(&rpc.connection(), GRPC_PORT)?;
        loop {
            let height = rpc.status().await?.height;
            if height <= self.search.height {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            self.search.height = height;
            if height > self.rests_until {
                let events = read_events(&client, height - 1).await;
                let deleted = self.watch(&grpc).await?;
                self.add_queries(&grpc, &events, &deleted).await?;
                self.replace_simulation(&client).await?;
            }
            if height >= self.rests_until + PATIENCE || self.subject.is_empty() {
                self.move_focus(height);
            }
            let event = InputEvent::Reads {
                count: self.focus.responses.swap(0, Ordering::Relaxed),
                subjects: vec![self.subject.clone()],
            };
            let node = self.target.nodes[0].0.clone();
            (self.target.record)(Record::Input { node, event });
        }
    }

    /// Asks each watched query again, and drops those that are unlikely to change. Returns the elements that the
    /// answers have lost, each with its module.
    async fn watch(&mut self, grpc: &EncodedGrpc) -> Result<Vec<(String, Fact)>, RpcError> {
        let mut deleted = Vec::new();
        for watched in &mut self.watched {
            let answer = ask(grpc, &watched.method, &watched.read).await?;
            let size = count_values(&answer);
            watched.blocks += 1;
            watched.changes += u64::from(answer != watched.last_answer);
            watched.size = watched.size.max(size);
            if size < count_values(&watched.last_answer) {
                watched.deletions += 1;
                let module = schema::module_of(&watched.method.input());
                let lost = list_lost_elements(&watched.last_answer, &answer);
                deleted.extend(lost.into_iter().map(|fact| (module.clone(), fact)));
            }
            watched.last_answer = answer;
        }
        self.watched
            .retain(|watched| watched.changes > 0 || watched.blocks < PATIENCE);
        Ok(deleted)
    }

    /// Tries the queries of its module on one of the `deleted` elements, and random queries on the `events`.
    async fn add_queries(
        &mut self,
        grpc: &EncodedGrpc,
        events: &[Fact],
        deleted: &[(String, Fact)],
    ) -> Result<(), RpcError> {
        let schema = Arc::clone(&self.search.schema);
        if let Some((module, fact)) = self.search.rng.choose(deleted) {
            for method in &schema.queries {
                if schema::module_of(&method.input()) == *module {
                    self.try_query(grpc, method, fact).await?;
                }
            }
        }
        for _ in 0..NEW_QUERIES {
            let fact = self.search.rng.choose(events).cloned().unwrap_or_default();
            if let Some(method) = self.search.rng.choose(&schema.queries) {
                self.try_query(grpc, method, &fact).await?;
            }
        }
        self.watched.sort_by_key(|watched| std::cmp::Reverse(watched.rank()));
        self.watched.truncate(MAX_WATCHED);
        Ok(())
    }

    /// Builds a request for `method` from `fact`, and watches it if it has an answer.
    async fn try_query(&mut self, grpc: &EncodedGrpc, method: &MethodDescriptor, fact: &Fact) -> Result<(), RpcError> {
        let arguments = self.search.builder(fact).build(&method.input());
        let Ok(request) = schema::encode(method.input(), &arguments) else {
            return Ok(());
        };
        let path = path_of(method);
        let read = Arc::new(Read { path, request });
        if self.watched.iter().any(|watched| watched.read == read) {
            return Ok(());
        }
        let answer = ask(grpc, method, &read).await?;
        self.focus.responses.fetch_add(1, Ordering::Relaxed);
        let module = schema::module_of(&method.input());
        self.search
            .facts
            .add_response(&mut self.search.rng, &module, &arguments, &answer);
        let size = count_values(&answer);
        if size > 0 {
            self.watched.push(Watched {
                description: format!("{module} {}{}", method.name(), describe_arguments(&arguments)),
                method: method.clone(),
                read,
                last_answer: answer,
                blocks: 0,
                changes: 0,
                deletions: 0,
                size,
            });
        }
        Ok(())
    }

    /// Searches for a message, and keeps its simulation if it is valid.
    async fn replace_simulation(&mut self, client: &CometClient) -> Result<(), RpcError> {
        let attempt = self.search.try_message(client).await?;
        // The selector reports no errors, so they must not pile up.
        self.search.take_new_errors();
        if let Some(Attempt { message, result, .. }) = attempt
            && result.is_ok()
            && let Ok(encoded) = self.search.schema.encode_any(&message)
        {
            let tx = self.search.actors[0].build_unsigned(vec![encoded]);
            let path = SIMULATE.to_owned();
            let request = proto::SimulateRequest { tx }.encode_to_vec();
            let description = format!("a simulation of {}", name_of(&message));
            self.simulation = Some((Arc::new(Read { path, request }), description));
        }
        Ok(())
    }

    /// Chooses the request to repeat. Rests unless it is only a stand-in, until an answer has changed.
    fn move_focus(&mut self, height: u64) {
        let weights: Vec<_> = self.watched.iter().map(|watched| (watched, watched.weight())).collect();
        let Some(query) = self.search.rng.weighted(&weights) else {
            return;
        };
        let (read, subject) = if let Some(simulation) = &self.simulation
            && self.search.rng.one_in(SIMULATION_ODDS)
        {
            simulation.clone()
        } else {
            (Arc::clone(&query.read), query.description.clone())
        };
        *lock(&self.focus.read) = Some(read);
        self.subject = subject;
        self.rests_until = height + if query.changes > 0 { REST_BLOCKS } else { 0 };
    }
}

impl Watched {
    /// Returns the priority with which the query stays watched.
    fn rank(&self) -> u64 {
        // A new query must have the time to show a change.
        if self.blocks < PATIENCE {
            u64::MAX
        } else {
            self.weight()
        }
    }

    /// Returns how promising the query is, by the share of the blocks in which its answer has changed or shrunk. A
    /// small answer without pages counts more, because the node then spends more of its time on the key that changes.
    fn weight(&self) -> u64 {
        let has_pages = self.method.input().get_field_by_name("pagination").is_some();
        let cost = self.size * if has_pages { 4 } else { 1 };
        1 + (200 * self.changes + 16_000 * self.deletions) / (self.blocks.max(PATIENCE) * cost)
    }
}

/// Returns the answer to a query; `null` for an error, which may mean that its subject does not exist.
async fn ask(grpc: &EncodedGrpc, method: &MethodDescriptor, read: &Read) -> Result<Value, RpcError> {
    match grpc.call(&read.path, &read.request).await {
        Ok(response) => {
            let mut answer = schema::decode(method.output(), &response);
            // Many answers state the current height, which is no change of their subject.
            if let Some(fields) = answer.as_object_mut() {
                fields.retain(|name, _| !name.ends_with("height"));
            }
            Ok(answer)
        }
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
    let mut facts = Vec::new();
    for event in events {
        let mut fact = Fact::default();
        fact.add_event(event);
        facts.push(fact);
    }
    facts
}

/// Counts the values in an answer. The SDK answers with zero for an amount that it does not store.
fn count_values(answer: &Value) -> u64 {
    match answer {
        Value::Object(fields) => fields.values().map(count_values).sum(),
        Value::Array(list) => list.iter().map(count_values).sum(),
        Value::Null => 0,
        other => u64::from(*other != "0"),
    }
}

/// Returns a fact for each element of a list in the answer `before` that the answer `after` lacks. An element is known
/// by its longest value, which is usually an address or an ID.
pub(super) fn list_lost_elements(before: &Value, after: &Value) -> Vec<Fact> {
    let remaining = after.to_string();
    let lists = before.as_object().into_iter().flatten();
    let mut lost = Vec::new();
    for (name, list) in lists {
        for element in list.as_array().into_iter().flatten() {
            let mut fact = Fact::default();
            fact.add(name, element);
            if fact.longest_value().is_some_and(|value| !remaining.contains(value)) {
                lost.push(fact);
            }
        }
    }
    lost
}

/// Formats the arguments of a query as `(a, b)`.
fn describe_arguments(arguments: &Value) -> String {
    let values = arguments.as_object().into_iter().flat_map(|fields| fields.values());
    let texts: Vec<String> = values.map(trialnet_model::record::reading::text_of).collect();
    format!("({})", trialnet_model::abbreviate(&texts.join(", ")))
}
