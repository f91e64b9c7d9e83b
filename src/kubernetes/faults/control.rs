//! The control connection to a supervisor. It reconnects automatically, across container restarts and pod replacements.
//!
//! Requests made while disconnected wait until the connection is back or the caller gives up. All requests except
//! [`SupervisorRequest::Crash`] are idempotent, so those in flight are resent after a reconnect. The supervisor numbers
//! its events, so each is delivered exactly once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use trialnet_agent::supervise::protocol::{Call, PROTOCOL, Reply, SupervisorMessage, SupervisorRequest};
use trialnet_chain::endpoint::ByteStream;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::link::LinkShape;
use trialnet_model::record::{NodeEvent, Record, RpcFailure, json_line};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Stress};

/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a request waits for a busy cluster to re-establish the connection.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the supervisor's handshake response.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The ID of requests whose response is ignored.
const NO_REPLY_ID: u64 = 1;
/// The signal reported for a process whose pod disappeared. The real exit status is unknown, and the kubelet's last
/// resort is SIGKILL.
const SIGKILL: i32 = 9;

/// Connects to the supervisor in the current pod. Returns the pod's UID and the connection, or the same errors as
/// [`crate::api::port_forward::connect`].
pub type Connect =
    Arc<dyn Fn() -> BoxFuture<'static, Result<(String, Box<dyn ByteStream>), (RpcFailure, String)>> + Send + Sync>;

/// Awaited before an exit that trialnet did not request is recorded, so that its cause can be recorded first. The
/// argument is the UID of the pod if the supervisor terminated the process, as it does when its container is stopped.
pub type BeforeExit = Arc<dyn Fn(Option<String>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The supervisor at the other end of a control connection.
#[derive(Clone)]
pub struct Peer {
    /// The node.
    pub node: NodeName,
    /// Its component.
    pub component: String,
    /// The secret that its supervisor requires.
    pub token: String,
    /// See [`BeforeExit`].
    pub before_exit: Option<BeforeExit>,
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.node, self.component)
    }
}

/// The state of the connection and the supervised process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ControlStatus {
    /// Whether the connection is up.
    pub connected: bool,
    /// Whether the connection has ever been up.
    pub ever_connected: bool,
    /// The UID of the most recently connected pod.
    pub pod: String,
    /// The reason why the connection is down, if it is.
    pub reason: String,
    /// Whether the connection is down but expected to come up: the pod exists, and the cluster is busy.
    pub connecting: bool,
    /// The PID of the most recently started process.
    pub pid: Option<u32>,
    /// The process generation, counted across all of the node's pods.
    pub generation: u32,
    /// Whether the process is running, according to the supervisor's last event.
    pub running: bool,
}

/// A control connection to a supervisor. Dropping it closes the connection.
#[derive(Debug)]
pub struct Control {
    peer: Peer,
    calls: mpsc::UnboundedSender<Pending>,
    view: watch::Receiver<ControlStatus>,
    shared: Arc<Shared>,
    task: AbortHandle,
}

/// State that is derived from past requests and shared with the connection task.
#[derive(Debug, Default)]
struct Shared {
    /// Whether a step is about to delete the pod.
    deletion_expected: AtomicBool,
    /// A request that ends the process was sent since its last start.
    exit_requested: AtomicBool,
    /// The desired link state, once set. A new pod starts without link faults; a new container inherits those of its
    /// predecessor.
    shapes: Mutex<Option<Vec<LinkShape>>>,
    /// The desired stressors, once set. A new container starts without any.
    stress: Mutex<Option<BTreeMap<String, Stress>>>,
}

impl Shared {
    /// Stores desired state from a request, so that it can be replayed to future containers.
    fn remember(&self, request: &SupervisorRequest) {
        if let SupervisorRequest::Shape(shapes) = request {
            *lock(&self.shapes) = Some(shapes.clone());
        }
        if let SupervisorRequest::Stress(desired) = request {
            *lock(&self.stress) = Some(desired.clone());
        }
    }

    /// Drops the faults that were limited to the previous container.
    fn drop_container_faults(&self) {
        if let Some(shapes) = lock(&self.shapes).as_mut() {
            shapes.retain(|shape| !shape.drops);
        }
        if let Some(desired) = lock(&self.stress).as_mut() {
            desired.retain(|_, stress| !stress.drops);
        }
    }
}

#[derive(Debug)]
struct Pending {
    request: SupervisorRequest,
    reply: oneshot::Sender<Result<Reply, InfraError>>,
}

impl Control {
    /// Opens the connection. Process events are sent to `records`.
    #[must_use]
    pub fn open(peer: Peer, connect: Connect, records: mpsc::UnboundedSender<Record>) -> Self {
        let (calls, inbox) = mpsc::unbounded_channel();
        let (status_sender, view) = watch::channel(ControlStatus::default());
        let shared = Arc::new(Shared::default());
        let connection = Connection {
            peer: peer.clone(),
            view: status_sender,
            shared: Arc::clone(&shared),
            records,
            inbox,
            pending: BTreeMap::new(),
            next: NO_REPLY_ID + 1,
            pod: String::new(),
            container: 0,
            last_event: 0,
            offset: 0,
            reported_errors: BTreeSet::new(),
        };
        let task = tokio::spawn(Box::pin(connection.run(connect))).abort_handle();
        Self {
            peer,
            calls,
            view,
            shared,
            task,
        }
    }

    /// Sends a request and waits up to `timeout` for the response, including the time to connect. Waits longer while a
    /// busy cluster is still establishing the connection.
    ///
    /// # Errors
    /// The supervisor's error, or `infra/supervisor-timeout`.
    pub async fn request(&self, request: SupervisorRequest, timeout: Duration) -> Result<Reply, InfraError> {
        self.send_and_wait(request, timeout, timeout.max(RECONNECT_TIMEOUT))
            .await
    }

    /// Sends a request and waits at most `timeout`, even if the cluster is busy.
    ///
    /// # Errors
    /// See [`Control::request`].
    pub async fn request_within(&self, request: SupervisorRequest, timeout: Duration) -> Result<Reply, InfraError> {
        self.send_and_wait(request, timeout, timeout).await
    }

    async fn send_and_wait(
        &self,
        request: SupervisorRequest,
        timeout: Duration,
        max_timeout: Duration,
    ) -> Result<Reply, InfraError> {
        let description = format!("{request:?}");
        self.shared.remember(&request);
        if ends_process(&request) {
            self.shared.exit_requested.store(true, Ordering::Relaxed);
        }
        let (reply, mut response) = oneshot::channel();
        if self.calls.send(Pending { request, reply }).is_err() {
            return Err(self.no_response_error(&description, "the run is over"));
        }
        let started = Instant::now();
        let mut waits = timeout;
        let outcome = loop {
            match tokio::time::timeout_at(started + waits, &mut response).await {
                Err(_) if waits < max_timeout && self.view.borrow().connecting => {
                    waits = (waits + RECONNECT_DELAY).min(max_timeout)
                }
                outcome => break outcome,
            }
        };
        match outcome {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.no_response_error(&description, "the run is over")),
            Err(_) => {
                let view = self.view.borrow().clone();
                let reason = if view.connected {
                    "the connection is up"
                } else {
                    view.reason.as_str()
                };
                Err(self.no_response_error(
                    &description,
                    &format!("no response within {}; {reason}", trialnet_model::Ms::from(waits)),
                ))
            }
        }
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> ControlStatus {
        self.view.borrow().clone()
    }

    /// Waits for the first connection and, if `started`, for the first start of the process.
    pub async fn wait_until_up(&self, started: bool) {
        self.wait_until(move |view| view.ever_connected && (view.generation > 0 || !started))
            .await;
    }

    /// Waits until the status satisfies `holds`.
    pub async fn wait_until(&self, mut holds: impl FnMut(&ControlStatus) -> bool) {
        let mut view = self.view.clone();
        if view.wait_for(|view| holds(view)).await.is_err() {
            // The run is over, so this future is about to be dropped.
            futures::future::pending::<()>().await;
        }
    }

    /// Returns the faults requested for the component's outgoing links.
    #[must_use]
    pub fn shapes(&self) -> Vec<LinkShape> {
        lock(&self.shared.shapes).clone().unwrap_or_default()
    }

    /// Returns whether any of the component's outgoing links has a fault.
    #[must_use]
    pub fn has_link_faults(&self) -> bool {
        lock(&self.shared.shapes)
            .as_ref()
            .is_some_and(|shapes| !shapes.is_empty())
    }

    /// Notes that a step deletes the current pod, so that the exit of its process counts as requested.
    pub fn expect_deletion(&self) {
        self.shared.deletion_expected.store(true, Ordering::Relaxed);
    }

    /// Cancels the expected deletion, after the request to delete the pod failed.
    pub fn clear_expected_deletion(&self) {
        self.shared.deletion_expected.store(false, Ordering::Relaxed);
    }

    fn no_response_error(&self, description: &str, observed: &str) -> InfraError {
        let Peer { node, component, .. } = &self.peer;
        node_infra_error(
            "infra/supervisor-timeout",
            node,
            format!("the supervisor of {component} handles the request {description}"),
            observed,
        )
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Connection {
    peer: Peer,
    view: watch::Sender<ControlStatus>,
    shared: Arc<Shared>,
    records: mpsc::UnboundedSender<Record>,
    inbox: mpsc::UnboundedReceiver<Pending>,
    /// Requests that are in flight, by ID.
    pending: BTreeMap<u64, Pending>,
    next: u64,
    /// The UID of the most recently connected pod.
    pod: String,
    /// The number of the most recently connected container in that pod.
    container: u32,
    /// The number of the last event received from that pod.
    last_event: u64,
    /// The number of process generations in earlier pods.
    offset: u32,
    /// The IDs of errors that were already recorded.
    reported_errors: BTreeSet<u64>,
}

impl Connection {
    async fn run(mut self, connect: Connect) {
        loop {
            let (cause, reason) = match connect().await {
                Ok((pod, bytes)) => {
                    if self.pod != pod {
                        self.before_exit(false).await;
                    }
                    self.switch_pod(pod);
                    (RpcFailure::Opening, self.serve(bytes).await)
                }
                Err(failed) => failed,
            };
            self.view.send_modify(|view| {
                view.connected = false;
                view.reason = reason;
                view.connecting = cause == RpcFailure::Opening;
            });
            // A crash request succeeds by breaking the connection.
            let crashed: Vec<u64> = (self.pending.iter())
                .filter(|(_, pending)| pending.request == SupervisorRequest::Crash)
                .map(|(id, _)| *id)
                .collect();
            for id in crashed {
                self.complete(id, Ok(Reply::Done));
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    async fn before_exit(&self, by_supervisor: bool) {
        if let Some(before_exit) = &self.peer.before_exit {
            let is_requested = self.shared.exit_requested.load(Ordering::Relaxed)
                || self.pending.values().any(|pending| ends_process(&pending.request));
            let is_unexplained = by_supervisor && !is_requested;
            before_exit(is_unexplained.then(|| self.pod.clone())).await;
        }
    }

    /// Switches to `pod`. If it is a new pod, records the exit of the process in the old one.
    fn switch_pod(&mut self, pod: String) {
        if self.pod == pod {
            return;
        }
        let ControlStatus {
            running: runs,
            pid,
            generation,
            ..
        } = self.view.borrow().clone();
        let requested = self.shared.deletion_expected.swap(false, Ordering::Relaxed);
        if runs {
            let tail = if requested {
                Vec::new()
            } else {
                vec!["its pod was deleted and replaced".to_owned()]
            };
            self.record_event(NodeEvent::Exited {
                component: self.peer.component.clone(),
                pid: pid.unwrap_or(0),
                generation,
                code: None,
                signal: Some(SIGKILL),
                requested,
                tail,
                cause: None,
            });
        }
        self.view.send_modify(|view| {
            view.running = false;
            view.pod.clone_from(&pod);
        });
        self.pod = pod;
        self.container = 0;
        self.last_event = 0;
        self.offset = generation;
    }

    /// Serves one connection until it closes, and returns the reason.
    async fn serve(&mut self, bytes: Box<dyn ByteStream>) -> String {
        let (read, mut write) = tokio::io::split(bytes);
        let mut lines = BufReader::new(read).lines();
        // Complete the handshake before sending any other request.
        let (after, token) = (self.last_event, self.peer.token.clone());
        if let Err(error) = write_line(&mut write, 0, &SupervisorRequest::Hello { after, token }).await {
            return error;
        }
        let hello = async {
            loop {
                match lines.next_line().await {
                    Ok(Some(line)) => match serde_json::from_str::<SupervisorMessage>(&line) {
                        Ok(SupervisorMessage::Response { id: 0, result }) => {
                            return result.map_err(|error| error.to_string());
                        }
                        Ok(_) => {}
                        Err(error) => return Err(format!("the supervisor sent an invalid message: {error}")),
                    },
                    Ok(None) => return Err("the connection was closed".to_owned()),
                    Err(error) => return Err(error.to_string()),
                }
            }
        };
        match tokio::time::timeout(HELLO_TIMEOUT, hello).await {
            Ok(Ok(Reply::Hello {
                protocol,
                last,
                container,
                ..
            })) => {
                if protocol != PROTOCOL {
                    return format!(
                        "the supervisor uses protocol version {protocol}, but this trialnet uses {PROTOCOL}"
                    );
                }
                if last < self.last_event {
                    // This is not the pod that was looked up: reconnect and start from its first event.
                    self.pod.clear();
                    return "the pod was replaced while connecting".to_owned();
                }
                if std::mem::replace(&mut self.container, container) != container {
                    self.shared.drop_container_faults();
                }
            }
            Ok(Ok(other)) => return format!("unexpected handshake response: {other:?}"),
            Ok(Err(reason)) => return reason,
            Err(_) => return format!("no handshake response within {HELLO_TIMEOUT:?}"),
        }
        self.view.send_modify(|view| {
            view.connected = true;
            view.ever_connected = true;
            view.reason.clear();
            view.connecting = false;
        });
        let shapes = lock(&self.shared.shapes).clone().map(SupervisorRequest::Shape);
        let stress = lock(&self.shared.stress).clone().map(SupervisorRequest::Stress);
        for standing in [shapes, stress].into_iter().flatten() {
            if let Err(error) = write_line(&mut write, NO_REPLY_ID, &standing).await {
                return error;
            }
        }
        // Abandoned requests must not overwrite newer state.
        self.pending.retain(|_, pending| !pending.reply.is_closed());
        for (id, pending) in &self.pending {
            self.shared.remember(&pending.request);
            if let Err(error) = write_line(&mut write, *id, &pending.request).await {
                return error;
            }
        }
        loop {
            tokio::select! {
                line = lines.next_line() => match line {
                    Ok(Some(line)) => match serde_json::from_str::<SupervisorMessage>(&line) {
                        Ok(message) => {
                            if let Some(error_id) = self.handle_message(message).await
                                && let Err(error) = write_line(&mut write, NO_REPLY_ID, &SupervisorRequest::Acknowledge(error_id)).await
                            {
                                return error;
                            }
                        }
                        Err(error) => return format!("the supervisor sent an invalid message: {error}"),
                    },
                    Ok(None) => return "the connection was closed".to_owned(),
                    Err(error) => return error.to_string(),
                },
                pending = self.inbox.recv() => match pending {
                    // Skip requests whose caller has given up.
                    Some(pending) if pending.reply.is_closed() => {}
                    Some(pending) => {
                        let id = self.next;
                        self.next += 1;
                        self.shared.remember(&pending.request);
                        let written = write_line(&mut write, id, &pending.request).await;
                        self.pending.insert(id, pending);
                        if let Err(error) = written {
                            return error;
                        }
                    }
                    None => futures::future::pending().await,
                },
            }
        }
    }

    /// Handles a message from the supervisor. Returns the ID of an error that must be acknowledged.
    async fn handle_message(&mut self, message: SupervisorMessage) -> Option<u64> {
        match message {
            SupervisorMessage::Response { id, result } => self.complete(id, result),
            SupervisorMessage::Event { number, .. } if number <= self.last_event => {}
            SupervisorMessage::Event { number, event } => {
                if let NodeEvent::Exited { requested, .. } = event {
                    self.before_exit(requested).await;
                }
                self.last_event = number;
                let event = self.with_total_generation(event);
                // Record the event before updating the status, so that its consequences are recorded after it.
                self.record_event(event.clone());
                self.update_status(&event);
            }
            SupervisorMessage::InfraError { id, error } => {
                // The supervisor resends an error if the acknowledgment was lost.
                if id == 0 || self.reported_errors.insert(id) {
                    self.record(error.into());
                }
                return (id != 0).then_some(id);
            }
        }
        None
    }

    fn complete(&mut self, id: u64, result: Result<Reply, InfraError>) {
        if let Some(pending) = self.pending.remove(&id) {
            // The caller may have given up.
            drop(pending.reply.send(result));
        }
    }

    /// Returns the event with its generation counted across all pods.
    fn with_total_generation(&self, mut event: NodeEvent) -> NodeEvent {
        match &mut event {
            NodeEvent::Started { generation, .. } | NodeEvent::Exited { generation, .. } => *generation += self.offset,
            NodeEvent::Wiped | NodeEvent::Damaged { .. } => {}
        }
        event
    }

    fn update_status(&self, event: &NodeEvent) {
        self.view.send_modify(|view| match event {
            NodeEvent::Started { pid, generation, .. } => {
                self.shared.exit_requested.store(false, Ordering::Relaxed);
                view.pid = Some(*pid);
                view.generation = *generation;
                view.running = true;
            }
            NodeEvent::Exited { .. } => view.running = false,
            NodeEvent::Wiped | NodeEvent::Damaged { .. } => {}
        });
    }

    fn record_event(&self, event: NodeEvent) {
        self.record(Record::Node {
            node: self.peer.node.clone(),
            event,
        });
    }

    fn record(&self, record: Record) {
        // The receiver is closed once the run is over.
        drop(self.records.send(record));
    }
}

const fn ends_process(request: &SupervisorRequest) -> bool {
    matches!(
        request,
        SupervisorRequest::Kill | SupervisorRequest::Crash | SupervisorRequest::Stop(_)
    )
}

async fn write_line(write: &mut (impl AsyncWrite + Unpin), id: u64, request: &SupervisorRequest) -> Result<(), String> {
    let call = Call {
        id,
        request: request.clone(),
    };
    let line = json_line(&call).map_err(|error| error.to_string())?;
    write.write_all(&line).await.map_err(|error| error.to_string())?;
    write.flush().await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A connector that returns the connections that the test supplies, in order.
    struct FakeConnector {
        connect: Connect,
        sender: mpsc::UnboundedSender<(String, DuplexStream)>,
    }

    fn fake_connector() -> FakeConnector {
        let (sender, given) = mpsc::unbounded_channel::<(String, DuplexStream)>();
        let given = Arc::new(tokio::sync::Mutex::new(given));
        let connect: Connect = Arc::new(move || {
            let given = Arc::clone(&given);
            Box::pin(async move {
                let none = || (RpcFailure::Refused, "no more connections".to_owned());
                let (pod, stream) = given.lock().await.recv().await.ok_or_else(none)?;
                Ok((pod, Box::new(stream) as Box<dyn ByteStream>))
            })
        });
        FakeConnector { connect, sender }
    }

    /// The supervisor's side of a connection.
    struct FakeSupervisor {
        lines: tokio::io::Lines<BufReader<tokio::io::ReadHalf<DuplexStream>>>,
        write: tokio::io::WriteHalf<DuplexStream>,
    }

    impl FakeSupervisor {
        fn open(connector: &FakeConnector, pod: &str) -> Self {
            let (near, supervisor) = tokio::io::duplex(1 << 16);
            connector.sender.send((pod.to_owned(), near)).unwrap();
            let (read, write) = tokio::io::split(supervisor);
            Self {
                lines: BufReader::new(read).lines(),
                write,
            }
        }

        async fn call(&mut self) -> Call {
            serde_json::from_str(&self.lines.next_line().await.unwrap().unwrap()).unwrap()
        }

        async fn send(&mut self, message: SupervisorMessage) {
            let mut line = serde_json::to_vec(&message).unwrap();
            line.push(b'\n');
            self.write.write_all(&line).await.unwrap();
        }

        async fn hello(&mut self, last: u64) -> u64 {
            let Call {
                id,
                request: SupervisorRequest::Hello { after, .. },
            } = self.call().await
            else {
                panic!("the first request must be the handshake");
            };
            let reply = Reply::Hello {
                protocol: PROTOCOL,
                node: "n-0".into(),
                component: "core".into(),
                last,
                container: 1,
            };
            self.send(SupervisorMessage::Response { id, result: Ok(reply) }).await;
            after
        }

        async fn started(&mut self, number: u64, generation: u32) {
            let event = NodeEvent::Started {
                component: "core".into(),
                pid: 7,
                generation,
                version: "1".into(),
            };
            self.send(SupervisorMessage::Event { number, event }).await;
        }
    }

    fn peer() -> Peer {
        Peer {
            node: "n-0".into(),
            component: "core".into(),
            token: "secret".into(),
            before_exit: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_cause_of_an_unrequested_termination_is_recorded_before_the_exit() {
        let connector = fake_connector();
        let (records, mut received) = mpsc::unbounded_channel();
        let causes = records.clone();
        let before_exit: BeforeExit = Arc::new(move |terminated| {
            let causes = causes.clone();
            Box::pin(async move {
                if terminated.as_deref() == Some("pod-a") {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    causes.send(Record::Tick).unwrap();
                }
            })
        });
        let peer = Peer {
            before_exit: Some(before_exit),
            ..peer()
        };
        let _control = Control::open(peer, Arc::clone(&connector.connect), records);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        let exited = NodeEvent::Exited {
            component: "core".into(),
            pid: 7,
            generation: 1,
            code: Some(0),
            signal: None,
            requested: true,
            tail: Vec::new(),
            cause: None,
        };
        supervisor
            .send(SupervisorMessage::Event {
                number: 1,
                event: exited.clone(),
            })
            .await;
        assert_eq!(received.recv().await, Some(Record::Tick));
        assert_eq!(event(&mut received).await, exited);
    }

    fn open_control(connector: &FakeConnector) -> (Control, mpsc::UnboundedReceiver<Record>) {
        let (records, received) = mpsc::unbounded_channel();
        let peer = peer();
        (Control::open(peer, Arc::clone(&connector.connect), records), received)
    }

    async fn event(received: &mut mpsc::UnboundedReceiver<Record>) -> NodeEvent {
        match received.recv().await {
            Some(Record::Node { event, .. }) => event,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reconnect_resends_requests_and_deduplicates_events() {
        let connector = fake_connector();
        let (control, mut received) = open_control(&connector);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        assert_eq!(supervisor.hello(0).await, 0);
        supervisor.started(1, 1).await;
        assert!(matches!(
            event(&mut received).await,
            NodeEvent::Started { generation: 1, .. }
        ));
        let control = Arc::new(control);
        let pending = tokio::spawn({
            let control = Arc::clone(&control);
            async move { control.request(SupervisorRequest::Pause, TIMEOUT).await }
        });
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Pause);
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        assert_eq!(supervisor.hello(1).await, 1);
        let again = supervisor.call().await;
        assert_eq!(again.request, SupervisorRequest::Pause);
        supervisor.started(1, 1).await;
        supervisor.started(2, 2).await;
        supervisor
            .send(SupervisorMessage::Response {
                id: again.id,
                result: Ok(Reply::Done),
            })
            .await;
        assert_eq!(pending.await.unwrap().unwrap(), Reply::Done);
        assert!(matches!(
            event(&mut received).await,
            NodeEvent::Started { generation: 2, .. }
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn error_is_recorded_once_and_acknowledged_each_time() {
        let connector = fake_connector();
        let (_control, mut received) = open_control(&connector);
        let error_message = |id| SupervisorMessage::InfraError {
            id,
            error: node_infra_error("infra/lease-lost", "n-0", "a renewal", "none came"),
        };
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        supervisor.send(error_message(7)).await;
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(7));
        // The acknowledgment is lost with the connection.
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        supervisor.send(error_message(7)).await;
        supervisor.send(error_message(9)).await;
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(7));
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Acknowledge(9));
        for _ in 0..2 {
            assert!(matches!(received.recv().await, Some(Record::InfraError { .. })));
        }
        assert!(received.try_recv().is_err(), "an error was recorded twice");
    }

    #[tokio::test(start_paused = true)]
    async fn new_pod_records_exit_and_continues_generations() {
        let connector = fake_connector();
        let (control, mut received) = open_control(&connector);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(1).await;
        supervisor.started(1, 3).await;
        assert!(matches!(
            event(&mut received).await,
            NodeEvent::Started { generation: 3, .. }
        ));
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-b");
        assert_eq!(supervisor.hello(1).await, 0);
        let NodeEvent::Exited {
            generation: 3,
            requested: false,
            tail,
            ..
        } = event(&mut received).await
        else {
            panic!("expected an unrequested exit");
        };
        assert!(tail[0].contains("pod"), "{tail:?}");
        supervisor.started(1, 1).await;
        assert!(matches!(
            event(&mut received).await,
            NodeEvent::Started { generation: 4, .. }
        ));
        assert_eq!(control.status().pod, "pod-b");
        control.expect_deletion();
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-c");
        supervisor.hello(0).await;
        assert!(matches!(
            event(&mut received).await,
            NodeEvent::Exited { requested: true, .. }
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn crash_completes_on_disconnect_and_is_not_resent() {
        let connector = fake_connector();
        let (control, _events) = open_control(&connector);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        let control = Arc::new(control);
        let pending = tokio::spawn({
            let control = Arc::clone(&control);
            async move { control.request(SupervisorRequest::Crash, TIMEOUT).await }
        });
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Crash);
        drop(supervisor);
        assert_eq!(pending.await.unwrap().unwrap(), Reply::Done);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        let pending = tokio::spawn(async move { control.request(SupervisorRequest::Start, TIMEOUT).await });
        let next = supervisor.call().await;
        assert_eq!(next.request, SupervisorRequest::Start);
        supervisor
            .send(SupervisorMessage::Response {
                id: next.id,
                result: Ok(Reply::Done),
            })
            .await;
        pending.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn link_state_is_replayed_first_even_when_empty() {
        let connector = fake_connector();
        let (control, _events) = open_control(&connector);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        // No link state has been set, so none is sent: the supervisor may already have one.
        tokio::select! {
            call = supervisor.call() => assert_eq!(call.request, SupervisorRequest::Renew),
            early = control.request(SupervisorRequest::Renew, TIMEOUT) => panic!("{early:?}"),
        }
        // A heal that times out while the container is down still takes effect later.
        drop(supervisor);
        let heal = control
            .request_within(SupervisorRequest::Shape(Vec::new()), Duration::from_millis(1))
            .await;
        assert_eq!(heal.unwrap_err().code, "infra/supervisor-timeout");
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Shape(Vec::new()));
        assert!(!control.has_link_faults());
    }

    #[tokio::test(start_paused = true)]
    async fn container_scoped_faults_are_not_replayed_to_new_container() {
        let connector = fake_connector();
        let (control, _events) = open_control(&connector);
        let shape = |drops| LinkShape {
            link: trialnet_model::link::LinkId {
                from: "n-0".into(),
                to: if drops { "n-1" } else { "n-2" }.into(),
                port: "p2p".into(),
            },
            cut: true,
            latency: trialnet_model::Ms(0),
            jitter: trialnet_model::Ms(0),
            drops,
        };
        let both = vec![shape(true), shape(false)];
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        let control = Arc::new(control);
        let pending = tokio::spawn({
            let (control, both) = (Arc::clone(&control), both.clone());
            async move { control.request(SupervisorRequest::Shape(both), TIMEOUT).await }
        });
        let call = supervisor.call().await;
        assert_eq!(call.request, SupervisorRequest::Shape(both.clone()));
        supervisor
            .send(SupervisorMessage::Response {
                id: call.id,
                result: Ok(Reply::Done),
            })
            .await;
        pending.await.unwrap().unwrap();
        drop(supervisor);
        // Reconnect to the same container.
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        assert_eq!(supervisor.call().await.request, SupervisorRequest::Shape(both));
        drop(supervisor);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-b");
        supervisor.hello(0).await;
        assert_eq!(
            supervisor.call().await.request,
            SupervisorRequest::Shape(vec![shape(false)])
        );
        drop(control);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_error_includes_disconnect_reason() {
        let attempts = Arc::new(Mutex::new(0));
        let counter = Arc::clone(&attempts);
        let connect: Connect = Arc::new(move || {
            *counter.lock().unwrap() += 1;
            Box::pin(async { Err((RpcFailure::Refused, "no such pod".to_owned())) })
        });
        let (records, _events) = mpsc::unbounded_channel();
        let peer = peer();
        let control = Control::open(peer, connect, records);
        control.wait_until(|view| !view.reason.is_empty()).await;
        let error = control
            .request(SupervisorRequest::Renew, Duration::from_millis(250))
            .await
            .unwrap_err();
        assert_eq!(error.code, "infra/supervisor-timeout");
        assert!(error.observed.contains("no such pod"), "{error}");
        assert!(*attempts.lock().unwrap() > 1, "the connection is retried");
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_busy_cluster_to_connect() {
        let connector = fake_connector();
        let busy = Arc::new(AtomicBool::new(true));
        let (still, open) = (Arc::clone(&busy), Arc::clone(&connector.connect));
        let connect: Connect = Arc::new(move || {
            if still.load(Ordering::Relaxed) {
                return Box::pin(async { Err((RpcFailure::Opening, "not yet".to_owned())) });
            }
            open()
        });
        let (records, _events) = mpsc::unbounded_channel();
        let peer = peer();
        let control = Arc::new(Control::open(peer, connect, records));
        control.wait_until(|view| view.connecting).await;
        let soon = Duration::from_secs(2);
        assert!(control.request_within(SupervisorRequest::Renew, soon).await.is_err());
        let late = control.request(SupervisorRequest::Renew, soon).await.unwrap_err();
        assert!(late.observed.contains("no response within 30s; not yet"), "{late}");
        let pending = tokio::spawn({
            let control = Arc::clone(&control);
            async move { control.request(SupervisorRequest::Pause, soon).await }
        });
        tokio::time::sleep(soon * 3).await;
        busy.store(false, Ordering::Relaxed);
        let mut supervisor = FakeSupervisor::open(&connector, "pod-a");
        supervisor.hello(0).await;
        let call = supervisor.call().await;
        assert_eq!(call.request, SupervisorRequest::Pause);
        let result = Ok(Reply::Done);
        supervisor
            .send(SupervisorMessage::Response { id: call.id, result })
            .await;
        pending.await.unwrap().unwrap();
    }
}
