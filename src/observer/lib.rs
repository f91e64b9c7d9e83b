//! The observer: polls each node independently and writes the responses as records. It does not interpret them and
//! shares no state with the engine.
//!
//! Each node has three tasks, each with at most one request in flight: for its status, its blocks, and its peers and
//! validators. A node that hangs therefore does not delay the polls of other nodes. A changed status is recorded
//! immediately, and an unchanged one once per second.
//!
//! The observer runs either in trialnet's process or in a pod ([`pod`]), whose records [`mod@stream`] fetches.

pub mod clock;
mod details;
mod frequent_error;
mod hash_history;
mod head;
pub mod history;
mod latest_header;
pub mod logs;
mod membership;
pub mod pod;
mod secondary;
mod spool;
pub mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use trialnet_model::record::{Query, Record, RpcFailure, Sample};
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::endpoint::Endpoint;
use trialnet_rpc::{Client, ClientFactory, Rpc, RpcError, Status};
use trialnet_tasks as tasks;

pub use self::frequent_error::find_frequent_error;
use self::secondary::SecondaryQuery;
use crate::clock::Clock;

/// The interval at which a node's status is recorded again although it has not changed.
const HEARTBEAT: Ms = Ms::secs(1);

/// The nodes that the observer polls, and how it polls them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    /// The nodes to poll. A node that has not started yet is recorded as unreachable.
    #[serde(skip)]
    pub targets: Vec<Target>,
    /// The status polling interval.
    pub interval: Ms,
    /// The RPC timeout, after which a node counts as unreachable.
    pub timeout: Ms,
    /// The node names by validator address (upper-case hex).
    pub validators: BTreeMap<String, NodeName>,
    /// How many of the newest blocks are not final yet. The observer skips their headers and application states.
    #[serde(default)]
    pub depth: u64,
    /// Whether to record each node's newest blocks as [`Record::Branch`], even if it reports no finalized height.
    #[serde(default)]
    pub records_branches: bool,
    /// The height of the chain's first block. If `None`, the observer searches each node's last 1,000 heights for it.
    pub initial_height: Option<u64>,
    /// The queries that an expectation tests. Their results are recorded even if they have not changed.
    #[serde(default)]
    pub tested: BTreeSet<Query>,
}

/// The largest number of nodes for which the observer polls faster at startup, to detect readiness sooner.
const EAGER_MAX_NODES: u64 = 20;
/// The status polling interval at startup, until a node has its first block.
const EAGER_INTERVAL: Ms = Ms(20);
/// How long after the observer starts it may poll at [`EAGER_INTERVAL`] instead of the normal interval.
const EAGER_FOR: Duration = Duration::from_secs(5);

/// A node that the observer polls, and how to reach its RPC port.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name of the node to poll, which identifies it in the records.
    pub node: NodeName,
    /// The node's RPC endpoint, which stays the same across restarts.
    pub endpoint: Endpoint,
    /// Creates the RPC client for the node.
    pub client: ClientFactory,
}

/// Spawns a task that polls the nodes and sends records to `out`, until `cancel` fires or `out` is closed. A full
/// channel slows the polling down; no records are dropped. Requires a tokio runtime.
pub fn observe(config: Config, clock: Clock, out: mpsc::Sender<Record>, cancel: CancellationToken) -> JoinHandle<()> {
    tasks::spawn(async move {
        let output = Output { out, clock };
        cancel.run_until_cancelled(observe_all(config, output)).await;
    })
}

/// Polls only the peers and the validator sets of the nodes, beside an observer, until `out` is closed.
pub async fn poll_membership(mut config: Config, clock: Clock, out: mpsc::Sender<Record>) {
    let output = Output { out, clock };
    let client = Client::default();
    let targets = std::mem::take(&mut config.targets);
    let config = Arc::new(config);
    let always_reachable = watch::Sender::new(NodeView {
        reachable: true,
        ..NodeView::default()
    });
    let mut tasks = JoinSet::new();
    for target in targets {
        let rpc = client.node(target.endpoint, target.client, config.timeout);
        let recorder = QueryRecorder {
            node: target.node,
            output: output.clone(),
            failing: BTreeSet::new(),
        };
        let membership = membership::Membership::new(recorder, rpc, config.clone());
        tasks.spawn(membership.run(always_reachable.subscribe(), Duration::ZERO, Duration::ZERO));
    }
    tasks.join_next().await;
}

/// The channel to which the observer sends its records, and the clock that timestamps them.
#[derive(Clone)]
struct Output {
    out: mpsc::Sender<Record>,
    clock: Clock,
}

/// The polls of different nodes are staggered by multiples of this time.
const OFFSET_STEP: Ms = Ms(20);

/// The error that ends a polling task when the record channel has been closed.
struct Closed;

impl Output {
    async fn write(&self, record: Record) -> Result<(), Closed> {
        self.out.send(record).await.map_err(|_| Closed)
    }

    fn now(&self) -> Ms {
        self.clock.now()
    }
}

/// Records the results of the queries to one node.
#[derive(Clone)]
struct QueryRecorder {
    node: NodeName,
    output: Output,
    /// The queries for which an invalid response has been recorded. No more are recorded until the query succeeds.
    failing: BTreeSet<Query>,
}

impl QueryRecorder {
    /// Returns the value in `response`, or `None` if the query failed. Records an invalid response, but only the first
    /// one since `query` last succeeded.
    async fn check<T>(&mut self, query: Query, response: Result<T, RpcError>) -> Result<Option<T>, Closed> {
        let error = match response {
            Ok(value) => {
                self.failing.remove(&query);
                return Ok(Some(value));
            }
            Err(error) => error,
        };
        let (cause, detail) = error.to_failure();
        if cause == RpcFailure::InvalidResponse && !self.failing.contains(&query) {
            self.failing.insert(query);
            let node = self.node.clone();
            let record = Record::InvalidResponse { node, query, detail };
            self.output.write(record).await?;
        }
        Ok(None)
    }
}

/// The latest status of a node, passed from the task that polls it to the task that fetches headers and states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct NodeView {
    /// The finalized height if the node reports one, and otherwise its latest height.
    height: u64,
    /// The latest height if the node reports a finalized height too.
    head: Option<u64>,
    /// The lowest height that the node stores.
    earliest: u64,
    /// Whether the node answered the latest status request.
    reachable: bool,
    /// Incremented when the node may have restarted: it was unreachable, or its height decreased.
    epoch: u32,
}

/// Runs the tasks of all nodes until the output is closed. Dropping the future aborts them.
async fn observe_all(mut config: Config, output: Output) {
    let client = Client::default();
    let targets = std::mem::take(&mut config.targets);
    let interval = config.interval;
    let config = Arc::new(config);
    let mut tasks = JoinSet::new();
    let max_delay = Arc::new(AtomicU64::new(0));
    let count = targets.len() as u64;
    // With many nodes, fetch headers less often and in larger batches.
    let pause = Duration::from_millis((5 * count).clamp(100, 5_000));
    let eager = if count <= EAGER_MAX_NODES {
        EAGER_INTERVAL.min(interval)
    } else {
        interval
    };
    tasks.spawn(record_poll_delays(max_delay.clone(), interval, output.clone()));
    for (target, index) in targets.into_iter().zip(0_u64..) {
        let (sender, receiver) = watch::channel(NodeView::default());
        // Stagger the polls, in groups, so that this process wakes up less often.
        let offset = Ms(interval.0 * index / count / OFFSET_STEP.0 * OFFSET_STEP.0).duration();
        let rpc = client
            .node(target.endpoint, target.client, config.timeout)
            .for_polling();
        let recorder = QueryRecorder {
            node: target.node.clone(),
            output: output.clone(),
            failing: BTreeSet::new(),
        };
        let membership = membership::Membership::new(recorder.clone(), rpc.clone(), config.clone());
        tasks.spawn(membership.run(receiver.clone(), pause, offset));
        let details = details::Details::new(recorder, rpc.clone(), config.clone(), count);
        tasks.spawn(details.latest_header().run(receiver.clone(), pause));
        tasks.spawn(details.run(receiver, pause, offset));
        let poller = Poller {
            node: target.node,
            rpc,
            interval,
            eager,
            output: output.clone(),
            max_delay: max_delay.clone(),
            view: sender,
            written: None,
            version: SecondaryQuery::new("version", |rpc| rpc.version()),
            syncing: SecondaryQuery::new("syncing", |rpc| rpc.is_syncing()),
            is_syncing: true,
        };
        tasks.spawn(poller.run(offset));
    }
    output.out.closed().await;
}

/// Polls the status of one node.
struct Poller {
    node: NodeName,
    rpc: Rpc,
    interval: Ms,
    /// The shorter polling interval that is used until the node has its first block.
    eager: Ms,
    output: Output,
    max_delay: Arc<AtomicU64>,
    view: watch::Sender<NodeView>,
    /// The last poll result that was recorded, and the time at which its request was sent.
    written: Option<(PollResult, Ms)>,
    version: SecondaryQuery<String>,
    syncing: SecondaryQuery<bool>,
    /// The last answer to the `syncing` query. A process counts as syncing until it has given one.
    is_syncing: bool,
}

/// The result of a status poll, without timestamps or error text, so that equal results compare equal.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PollResult {
    Status(Status),
    Failure(RpcFailure),
}

impl Poller {
    async fn run(mut self, offset: Duration) -> Result<(), Closed> {
        let began = Instant::now();
        let mut due = began + offset.min(self.eager.duration());
        let mut has_block = false;
        loop {
            sleep_until(due).await;
            let max_delay = Ms::from(Instant::now().saturating_duration_since(due));
            self.max_delay.fetch_max(max_delay.0, Ordering::Relaxed);
            let sent = self.output.now();
            let mut response = self.rpc.status().await;
            // While kube-proxy adds a pod to a Service, a connection to the Service's address can reach another server,
            // such as a transparent proxy. So no connection that was opened while the node was unreachable is reused.
            if response.is_err() || !self.view.borrow().reachable {
                self.rpc.connection().discard_connections();
            }
            has_block |= response.as_ref().is_ok_and(|status| status.height > 0);
            let epoch = self.view.borrow().epoch;
            self.publish(&response);
            if let Ok(status) = &mut response {
                let may_have_restarted = self.view.borrow().epoch != epoch;
                self.complete_status(status, may_have_restarted).await?;
            }
            self.write(sent, response).await?;
            let pause = if has_block || began.elapsed() > EAGER_FOR {
                self.interval
            } else {
                self.eager
            };
            // A slow response delays the next request; missed polls are not made up.
            due = (due + pause.duration()).max(Instant::now());
        }
    }

    /// Adds the parts of a status that have their own queries, as far as they are known.
    async fn complete_status(&mut self, status: &mut Status, may_have_restarted: bool) -> Result<(), Closed> {
        if may_have_restarted {
            self.version.reset();
            self.syncing.reset();
            self.is_syncing = true;
        }
        let (version, syncing) = tokio::join!(self.version.poll(&self.rpc), self.syncing.poll(&self.rpc));
        if let Some(version) = version {
            status.version = version;
        }
        if !self.syncing.is_unanswered() {
            self.is_syncing = syncing.unwrap_or(status.catching_up);
        }
        status.catching_up = self.is_syncing;
        // Before its first block, a node may still be starting.
        if status.height == 0 {
            return Ok(());
        }
        let failures = [
            self.version.take_failure(&self.node),
            self.syncing.take_failure(&self.node),
        ];
        for failure in failures.into_iter().flatten() {
            self.output.write(failure).await?;
        }
        Ok(())
    }

    async fn write(&mut self, sent: Ms, response: Result<Status, RpcError>) -> Result<(), Closed> {
        let took = self.output.now().since(sent);
        let (outcome, detail) = match response {
            Ok(status) => (PollResult::Status(status), String::new()),
            Err(error) => {
                let (cause, detail) = error.to_failure();
                (PollResult::Failure(cause), detail)
            }
        };
        if let Some((last, at)) = &self.written
            && *last == outcome
            && !self.is_heartbeat_due(sent.since(*at))
        {
            return Ok(());
        }
        self.written = Some((outcome.clone(), sent));
        let node = self.node.clone();
        let record = match outcome {
            PollResult::Status(status) => Record::Sample(Sample {
                node,
                sent,
                took,
                height: status.height,
                finalized: status.finalized,
                hash: status.hash,
                catching_up: status.catching_up,
                version: status.version,
                chain: status.chain,
            }),
            PollResult::Failure(cause) => Record::RpcFailure {
                node,
                sent,
                cause,
                detail,
            },
        };
        self.output.write(record).await
    }

    /// Returns whether an unchanged status is recorded again, `elapsed` after its last record.
    fn is_heartbeat_due(&self, elapsed: Ms) -> bool {
        // Allow half an interval, so that heartbeats do not slip to the next poll.
        elapsed.0 + self.interval.0 / 2 >= HEARTBEAT.0
    }

    /// Passes a status response to the task that fetches the node's headers, states, peers and validators.
    fn publish(&self, response: &Result<Status, RpcError>) {
        self.view.send_if_modified(|view| {
            let before = *view;
            match response {
                Ok(status) => {
                    let height = status.finalized.unwrap_or(status.height);
                    if !before.reachable || height < before.height {
                        view.epoch = view.epoch.wrapping_add(1);
                    }
                    view.height = height;
                    view.head = status.finalized.map(|_| status.height);
                    view.earliest = status.earliest;
                    view.reachable = true;
                }
                Err(_) => view.reachable = false,
            }
            *view != before
        });
    }
}

/// Once per second, records the longest delay of a status poll if it exceeds a tenth of the polling `interval`.
///
/// The polling tasks store their longest delay in `worst`, in milliseconds. A late wake-up of this task also counts as
/// a delay, because the host can stall while every polling task is waiting for a response.
async fn record_poll_delays(worst: Arc<AtomicU64>, interval: Ms, output: Output) -> Result<(), Closed> {
    let mut due = Instant::now();
    loop {
        due = due.max(Instant::now()) + Duration::from_secs(1);
        sleep_until(due).await;
        let by = Ms(worst.swap(0, Ordering::Relaxed)).max(Ms::from(due.elapsed()));
        if by.0 * 10 > interval.0 {
            output.write(Record::PollDelay { by, interval }).await?;
        }
    }
}

#[cfg(test)]
mod tests;
