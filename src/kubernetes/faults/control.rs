//! The control connection to a supervisor. It reconnects automatically, across container restarts and pod replacements.
//!
//! Requests made while disconnected wait until the connection is back or the caller gives up. All requests except
//! [`SupervisorRequest::Crash`] and [`SupervisorRequest::Exec`] are idempotent, so those in flight are resent after a
//! reconnect. The supervisor numbers its events, so each is delivered exactly once.
//!
//! On cgroup v2, an OOM kill ends every process of a container, including the supervisor. Only the kubelet can report
//! that, and it may do so long after the connection broke.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::supervise::protocol::{Event, Hello, SupervisorRequest};
use trialnet_agent::wire::{self, Client, Connection};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::link::LinkShape;
use trialnet_model::record::oom::OomKill;
use trialnet_model::record::{NodeEvent, Record, RpcFailure};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, StepId, Stress};
use trialnet_rpc::endpoint::ByteStream;
use trialnet_tasks as tasks;

use crate::limit::Limit;

/// Delay between attempts to connect to a supervisor.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// Timeout for the supervisor's handshake response.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the events of a new container are held back until the kubelet reports why the previous one exited.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The signal recorded for a process whose pod disappeared, since its real exit status is unknown.
const SIGKILL: i32 = 9;

/// A function that connects to the supervisor in a node's current pod. It returns the pod's UID and the stream, or the
/// kind of failure with a message.
pub(crate) type Connect =
    Arc<dyn Fn() -> BoxFuture<'static, Result<(String, Box<dyn ByteStream>), (RpcFailure, String)>> + Send + Sync>;

/// A hook that is awaited before a process exit is recorded, so that a pod deletion that caused the exit comes first.
///
/// The argument is the pod's UID if the container is shutting down without a request from trialnet; otherwise `None`.
pub(crate) type BeforeExit = Arc<dyn Fn(Option<String>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The last exit of a supervisor's container that the kubelet has reported.
#[derive(Clone, Debug)]
pub(crate) struct ContainerExit {
    /// The UID of the container's pod.
    pub pod: String,
    /// How many times the container has exited in that pod.
    pub count: u32,
    /// Whether the OOM killer caused the exit.
    pub oom_killed: bool,
}

/// A function that returns the container's last exit in the node's current pod, if there is one.
pub(crate) type LastExit = Arc<dyn Fn() -> Option<ContainerExit> + Send + Sync>;

/// The components of one node whose supervisors do not respond.
pub(crate) type Unresponsive = Arc<Mutex<BTreeSet<String>>>;

/// Identifies the supervisor, the PID 1 of a node's container, that a [`Control`] connects to.
#[derive(Clone)]
pub(crate) struct Peer {
    /// The node that the supervisor belongs to.
    pub node: NodeName,
    /// The name of the node component that the supervisor runs.
    pub component: String,
    /// The secret with which trialnet authenticates to the supervisor.
    pub token: String,
    /// A hook that runs before each exit of the node's process is recorded, to first record a pod deletion that caused
    /// it.
    pub before_exit: Option<BeforeExit>,
    /// Reads the kubelet's report on the supervisor's container.
    pub last_exit: LastExit,
    /// Returns whether Kubernetes shows the supervisor's container as running.
    pub is_running: Arc<dyn Fn() -> bool + Send + Sync>,
    /// How long a request may wait for a slow cluster.
    pub limit: Limit,
    /// The container's declared memory limit.
    pub memory_limit: Option<String>,
    /// Shared by all supervisors of the node.
    pub unresponsive: Unresponsive,
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.node, self.component)
    }
}

/// The state of the connection to a supervisor, and of the node process that it supervises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ControlStatus {
    /// Whether trialnet is currently connected to the supervisor.
    pub connected: bool,
    /// Whether trialnet has connected to the supervisor at least once.
    pub ever_connected: bool,
    /// The UID of the pod whose supervisor was connected last; empty before the first connection.
    pub pod: String,
    /// Why the connection to the supervisor is down; empty while it is up.
    pub reason: String,
    /// The PID, inside its container, of the node's most recently started process; `None` before the first start.
    pub pid: Option<u32>,
    /// How many times the node's process has been started, counting all pods that the node has had.
    pub generation: u32,
    /// Whether the node's process is running, according to the last start or exit that its supervisor reported.
    pub running: bool,
}

/// A connection to a supervisor (PID 1 of a node's container) that reconnects by itself until it is dropped.
#[derive(Debug)]
pub(crate) struct Control {
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

/// Reads the state of a [`Control`] without keeping its connection open.
#[derive(Debug)]
pub(crate) struct ConnectionWatch {
    node: NodeName,
    component: String,
    status: watch::Receiver<ControlStatus>,
}

impl ConnectionWatch {
    /// Names the supervisor and the last error if trialnet has never connected to it.
    pub(crate) fn describe_pending(&self) -> Option<String> {
        let Self { node, component, .. } = self;
        let status = self.status.borrow();
        if status.ever_connected {
            return None;
        }
        let reason = match status.reason.as_str() {
            "" => "the first attempt has not ended",
            reason => reason,
        };
        Some(format!(
            "{node}: cannot connect to the supervisor of {component}: {reason}"
        ))
    }
}

/// The state that a [`Control`] shares with the background task that keeps its connection open.
#[derive(Debug)]
struct Shared {
    peer: Peer,
    records: mpsc::UnboundedSender<Record>,
    client: Client<SupervisorRequest>,
    status: watch::Sender<ControlStatus>,
    /// Locked while `client` or `status` is, so neither may be used under this lock.
    requested: Mutex<Requested>,
}

/// The changes that steps have requested of a supervisor and its pod.
#[derive(Debug, Default)]
struct Requested {
    /// Whether a step is about to delete the supervisor's pod, so that the process exit is not a crash.
    deletion: bool,
    /// Whether a request to stop, kill or crash the process was sent since the process last started.
    exit: bool,
    /// The link faults last sent to the supervisor; `None` if none were ever sent.
    shapes: Option<Vec<LinkShape>>,
    /// The stressors last sent to the supervisor; `None` if none were ever sent.
    stress: Option<BTreeMap<StepId, Stress>>,
    /// The clock skew last sent to the supervisor; `None` if none was ever sent.
    clock: Option<ClockSkew>,
}

impl Requested {
    /// Returns the requests that restore the active faults after a reconnect.
    fn active_faults(&self) -> Vec<SupervisorRequest> {
        let shapes = self.shapes.clone().map(SupervisorRequest::Shape);
        let stress = self.stress.clone().map(SupervisorRequest::Stress);
        let clock = self.clock.map(SupervisorRequest::SkewClock);
        [shapes, stress, clock].into_iter().flatten().collect()
    }

    /// Forgets the link faults and stressors that are set to end when their container restarts.
    fn drop_container_faults(&mut self) {
        if let Some(shapes) = &mut self.shapes {
            shapes.retain(|shape| !shape.drops);
        }
        if let Some(desired) = &mut self.stress {
            desired.retain(|_, stress| !stress.drops);
        }
    }
}

impl Shared {
    fn record(&self, record: Record) {
        // The receiver is closed once the run is over.
        drop(self.records.send(record));
    }

    /// Notes whether this supervisor responds, and records if that changes whether all of the node's supervisors do.
    fn set_responds(&self, responds: bool) {
        let mut unresponsive = lock(&self.peer.unresponsive);
        let all_responded = unresponsive.is_empty();
        if responds {
            unresponsive.remove(&self.peer.component);
        } else {
            unresponsive.insert(self.peer.component.clone());
        }
        if unresponsive.is_empty() != all_responded {
            let node = self.peer.node.clone();
            self.record(Record::Supervisor { node, responds });
        }
    }

    /// Stores the link faults, stressors or clock skew that `request` sets, to resend them to future containers.
    fn remember(&self, request: &SupervisorRequest) {
        let mut requested = lock(&self.requested);
        match request {
            SupervisorRequest::Shape(shapes) => requested.shapes = Some(shapes.clone()),
            SupervisorRequest::Stress(desired) => requested.stress = Some(desired.clone()),
            SupervisorRequest::SkewClock(skew) => requested.clock = Some(*skew),
            _ => {}
        }
    }
}

impl Control {
    /// Starts connecting to a supervisor in the background. Starts and exits of the node's process are sent to
    /// `records`.
    pub(crate) fn open(peer: Peer, connect: Connect, records: mpsc::UnboundedSender<Record>) -> Self {
        let shared = Arc::new(Shared {
            peer,
            records,
            client: Client::default(),
            status: watch::Sender::default(),
            requested: Mutex::default(),
        });
        let follower = Follower {
            shared: Arc::clone(&shared),
            pod: PodState::default(),
            reported_errors: BTreeSet::new(),
        };
        let _task = AbortOnDropHandle::new(tasks::spawn(follower.run(connect)));
        Self { shared, _task }
    }

    /// Sends a request and waits up to `timeout` for the response, including the time to connect. While the
    /// container runs, waits up to [`Peer::limit`] longer, because the cluster may be slow to connect or to forward.
    pub(crate) async fn request<T: DeserializeOwned>(
        &self,
        request: SupervisorRequest,
        timeout: Duration,
    ) -> Result<T, InfraError> {
        self.send_and_wait(request, timeout, timeout + self.shared.peer.limit.duration())
            .await
    }

    /// Like [`Control::request`], but never extends `timeout`.
    pub(crate) async fn request_within<T: DeserializeOwned>(
        &self,
        request: SupervisorRequest,
        timeout: Duration,
    ) -> Result<T, InfraError> {
        self.send_and_wait(request, timeout, timeout).await
    }

    async fn send_and_wait<T: DeserializeOwned>(
        &self,
        request: SupervisorRequest,
        timeout: Duration,
        max_timeout: Duration,
    ) -> Result<T, InfraError> {
        let shared = &self.shared;
        if ends_process(&request) {
            lock(&shared.requested).exit = true;
        }
        let mut response = shared.client.send(request.clone());
        shared.remember(&request);
        let start = Instant::now();
        let mut limit = timeout;
        loop {
            match tokio::time::timeout_at(start + limit, &mut response).await {
                Ok(Ok(response)) => return wire::decode(response?),
                Err(_) if limit < max_timeout && (shared.peer.is_running)() => {
                    limit = (limit + RECONNECT_DELAY).min(max_timeout);
                }
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let Peer { node, component, .. } = &shared.peer;
        let status = self.status();
        // Other requests may be slow although the supervisor works.
        if status.connected && request == SupervisorRequest::Renew {
            shared.set_responds(false);
        }
        let reason = if status.connected {
            "the connection to the supervisor is open"
        } else {
            &status.reason
        };
        let waited = if limit == max_timeout && limit > timeout {
            shared.peer.limit
        } else {
            limit.into()
        };
        let message =
            format!("the supervisor of {component} did not handle {request:?}: no response within {waited}; {reason}");
        Err(InfraError::new(InfraCode::SupervisorTimeout, message).on_node(node))
    }

    /// Returns the current state of the connection and of the supervised process.
    pub(crate) fn status(&self) -> ControlStatus {
        self.shared.status.borrow().clone()
    }

    /// Returns a handle to the state of the connection, which keeps the last state after `self` is dropped.
    pub(crate) fn watch(&self) -> ConnectionWatch {
        ConnectionWatch {
            node: self.shared.peer.node.clone(),
            component: self.shared.peer.component.clone(),
            status: self.shared.status.subscribe(),
        }
    }

    /// Waits until the supervisor has connected once and, if `started` is set, has also started the node's process.
    pub(crate) async fn wait_until_up(&self, started: bool) {
        self.wait_until(move |status| status.ever_connected && (status.generation > 0 || !started))
            .await;
    }

    /// Waits until `holds` returns true for the state of the connection and the supervised process.
    pub(crate) async fn wait_until(&self, holds: impl FnMut(&ControlStatus) -> bool) {
        // This cannot fail, because `self` owns the sender.
        drop(self.shared.status.subscribe().wait_for(holds).await);
    }

    /// Returns the link faults last sent to the supervisor, which it applies to its component's outgoing links.
    pub(crate) fn shapes(&self) -> Vec<LinkShape> {
        lock(&self.shared.requested).shapes.clone().unwrap_or_default()
    }

    /// Sets whether a step is about to delete the supervisor's pod, so that the process exit is recorded as requested.
    pub(crate) fn expect_deletion(&self, is_expected: bool) {
        lock(&self.shared.requested).deletion = is_expected;
    }
}

/// The background task that keeps a supervisor connected across restarts, and records the events that it reports.
struct Follower {
    shared: Arc<Shared>,
    pod: PodState,
    /// The IDs of the supervisor's errors that were already recorded, so that a resent error is ignored.
    reported_errors: BTreeSet<u64>,
}

/// The state of the pod whose supervisor was connected last. A new pod gets a new state.
#[derive(Default)]
struct PodState {
    /// The pod's UID; empty before the first connection.
    uid: String,
    /// The container start count that the supervisor reported at the last connection; a new value means a restart.
    container: u32,
    /// How many exits of the container need no further report from the kubelet.
    explained_exits: u32,
    /// The stressors that ran when the connection last broke. They may be reverted before the kubelet reports an exit.
    last_stressors: BTreeMap<StepId, Stress>,
    /// The sequence number of the last event received from the supervisor.
    last_event: u64,
    /// How many times the node's process was started in earlier pods. The supervisor counts only starts in its own pod.
    earlier_starts: u32,
}

/// The reason why a connection to a supervisor has ended.
#[derive(Debug, thiserror::Error)]
enum Disconnect {
    #[error(transparent)]
    Broken(#[from] wire::Error),
    #[error(transparent)]
    Refused(#[from] InfraError),
    #[error("the pod was replaced while connecting")]
    Replaced,
}

impl Follower {
    async fn run(mut self, connect: Connect) {
        loop {
            let reason = match connect().await {
                Ok((pod, stream)) => {
                    self.switch_pod(pod).await;
                    let Err(reason) = self.serve(Connection::new(stream)).await;
                    reason.to_string()
                }
                Err((_, reason)) => reason,
            };
            if self.shared.status.borrow().connected {
                self.pod.last_stressors = lock(&self.shared.requested).stress.clone().unwrap_or_default();
                self.shared.set_responds(false);
            }
            self.shared.status.send_modify(|status| {
                status.connected = false;
                status.reason = reason;
            });
            // A crash request succeeds by breaking the connection, and a command must not run twice.
            self.shared
                .client
                .detach(|request| matches!(request, SupervisorRequest::Crash | SupervisorRequest::Exec { .. }));
            if let Some(exit) = (self.shared.peer.last_exit)()
                && exit.oom_killed
            {
                self.switch_pod(exit.pod.clone()).await;
                self.explain_exit(&exit);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns whether a step caused the container's exit number `count`. A step reaches only a connected container.
    fn is_exit_expected(&self, count: u32) -> bool {
        let requested = lock(&self.shared.requested);
        requested.deletion || requested.exit && count <= self.pod.container
    }

    /// Waits until the kubelet has reported `count` exits of the container, unless a step caused the last one.
    async fn wait_for_exit_report(&mut self, count: u32) {
        let deadline = Instant::now() + EXIT_REPORT_TIMEOUT;
        while self.pod.explained_exits < count && !self.is_exit_expected(count) && Instant::now() < deadline {
            match (self.shared.peer.last_exit)().filter(|exit| exit.pod == self.pod.uid && exit.count >= count) {
                Some(exit) => self.explain_exit(&exit),
                None => tokio::time::sleep(RECONNECT_DELAY).await,
            }
        }
        self.pod.explained_exits = self.pod.explained_exits.max(count);
    }

    /// Records an exit of the container if it is a new OOM kill. The next supervisor reports any other exit.
    fn explain_exit(&mut self, exit: &ContainerExit) {
        if exit.count <= self.pod.explained_exits {
            return;
        }
        self.pod.explained_exits = exit.count;
        if !exit.oom_killed {
            return;
        }
        let peer = &self.shared.peer;
        let kill = OomKill {
            component: &peer.component,
            limit: peer.memory_limit.as_deref(),
        };
        if let Some(error) = kill.infra_error(&self.pod.last_stressors) {
            self.shared.record(error.on_node(&peer.node).into());
        }
        if self.is_exit_expected(exit.count) {
            return;
        }
        let status = self.shared.status.borrow().clone();
        self.record_event(NodeEvent::Exited {
            component: peer.component.clone(),
            pid: status.pid.unwrap_or(0),
            generation: status.generation,
            code: None,
            signal: Some(SIGKILL),
            requested: false,
            tail: Vec::new(),
            cause: Some(kill.cause()),
        });
    }

    async fn before_exit(&self, by_supervisor: bool) {
        let shared = &self.shared;
        if let Some(before_exit) = &shared.peer.before_exit {
            let was_sent = lock(&shared.requested).exit;
            let is_requested = was_sent || shared.client.has_pending(ends_process);
            before_exit((by_supervisor && !is_requested).then(|| self.pod.uid.clone())).await;
        }
    }

    /// Notes that the connection now leads to the pod with this `uid`. If that is a new pod, records that the process
    /// in the old pod has exited.
    async fn switch_pod(&mut self, uid: String) {
        if self.pod.uid == uid {
            return;
        }
        self.before_exit(false).await;
        let old = self.shared.status.borrow().clone();
        let requested = std::mem::take(&mut lock(&self.shared.requested).deletion);
        if old.running {
            let mut tail = Vec::new();
            if !requested {
                tail.push("its pod was deleted and replaced".to_owned());
            }
            self.record_event(NodeEvent::Exited {
                component: self.shared.peer.component.clone(),
                pid: old.pid.unwrap_or(0),
                generation: old.generation,
                code: None,
                signal: Some(SIGKILL),
                requested,
                tail,
                cause: None,
            });
        }
        self.shared.status.send_modify(|status| status.pod.clone_from(&uid));
        self.pod = PodState {
            uid,
            earlier_starts: old.generation,
            ..PodState::default()
        };
    }

    /// Authenticates on a new connection to the supervisor, then relays requests and records events until it breaks.
    async fn serve(&mut self, mut connection: Connection) -> Result<!, Disconnect> {
        let shared = Arc::clone(&self.shared);
        let hello = SupervisorRequest::Hello {
            after: self.pod.last_event,
            token: shared.peer.token.clone(),
        };
        let Hello { last, container } = wire::decode(connection.call(&hello, HELLO_TIMEOUT).await??)?;
        if last < self.pod.last_event {
            // This is not the pod that was looked up: reconnect and start from its first event.
            self.pod.uid.clear();
            return Err(Disconnect::Replaced);
        }
        self.wait_for_exit_report(container.saturating_sub(1)).await;
        if self.pod.container != container {
            self.pod.container = container;
            lock(&shared.requested).drop_container_faults();
        }
        let faults = lock(&shared.requested).active_faults();
        for request in faults {
            connection.notify(&request);
        }
        shared.client.attach(&connection, |request| shared.remember(request));
        shared.status.send_modify(|status| {
            status.connected = true;
            status.ever_connected = true;
            status.reason.clear();
        });
        loop {
            // The node's state is known only once the events that were missed have been replayed.
            if self.pod.last_event >= last {
                shared.set_responds(true);
            }
            match shared.client.receive(&mut connection).await? {
                Some(Event::Node { number, event, .. }) if number > self.pod.last_event => {
                    self.handle_event(number, event).await;
                }
                Some(Event::Error { id, error }) => {
                    // The supervisor resends an error if the acknowledgment was lost.
                    if self.reported_errors.insert(id) {
                        shared.record(error.into());
                    }
                    connection.notify(&SupervisorRequest::Acknowledge(id));
                }
                Some(Event::Node { .. } | Event::Refused(_)) | None => {}
            }
        }
    }

    /// Records the supervisor's event with this sequence `number`, which has not been received before.
    async fn handle_event(&mut self, number: u64, mut event: NodeEvent) {
        if let NodeEvent::Exited { requested, .. } = event {
            self.before_exit(requested).await;
        }
        self.pod.last_event = number;
        if let NodeEvent::Started { generation, .. } | NodeEvent::Exited { generation, .. } = &mut event {
            *generation += self.pod.earlier_starts;
        }
        // A new supervisor reports, without a status, the exit that the kubelet may have reported first.
        let lacks_status = matches!(
            event,
            NodeEvent::Exited {
                code: None,
                signal: None,
                ..
            }
        );
        if !lacks_status || self.shared.status.borrow().running {
            self.record_event(event);
        }
    }

    /// Records a process start or exit. Updates [`ControlStatus`] only afterwards, so that tasks that wait for the new
    /// status cannot record anything before this event.
    fn record_event(&self, event: NodeEvent) {
        self.shared.record(Record::Node {
            node: self.shared.peer.node.clone(),
            event: event.clone(),
        });
        self.shared.status.send_modify(|status| match event {
            NodeEvent::Started { pid, generation, .. } => {
                lock(&self.shared.requested).exit = false;
                status.pid = Some(pid);
                status.generation = generation;
                status.running = true;
            }
            NodeEvent::Exited { .. } => status.running = false,
            NodeEvent::Wiped | NodeEvent::Damaged { .. } => {}
        });
    }
}

const fn ends_process(request: &SupervisorRequest) -> bool {
    matches!(
        request,
        SupervisorRequest::Kill | SupervisorRequest::Crash | SupervisorRequest::Stop(_)
    )
}
