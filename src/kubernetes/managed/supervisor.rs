//! The handle to a supervisor: the PID 1 of a component's container, which starts its process and injects faults.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use trialnet_agent::runner;
use trialnet_agent::supervise::protocol::{ProcessState, SupervisorRequest};
use trialnet_model::NodeName;
use trialnet_model::definition::spec::{Component, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::RpcFailure;
use trialnet_model::record::process::{ComponentState, ContainerIdentity, ExecutionState};
use trialnet_rpc::endpoint::ByteStream;

use crate::api::port_forward;
use crate::api::watch::PodWatcher;
use crate::faults::REQUEST_TIMEOUT;
use crate::faults::control::{BeforeExit, Connect, ContainerExit, Control, LastExit, Peer, Unresponsive};
use crate::objects;
use crate::run::RunPods;

/// Timeout for a request to a supervisor that only reads state.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a request waits for a supervisor whose container is not running.
const CONTAINER_DOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one attempt to connect to a supervisor waits for the supervisor's container to start.
const CONTAINER_START_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to a supervisor, the PID 1 of a component's container: the connection to it and the container's status.
pub(super) struct Supervisor {
    pub(super) node: NodeName,
    pub(super) component: Component,
    pub(super) control: Control,
    watcher: PodWatcher,
}

impl Supervisor {
    /// Starts connecting to the supervisors of all of a node's containers.
    pub(super) fn open_all(pods: &RunPods, spec: &NodeSpec, token: &str) -> Vec<Self> {
        let unresponsive = Unresponsive::default();
        (0..spec.components.len())
            .map(|index| Self::open(pods, spec, index, token, Arc::clone(&unresponsive)))
            .collect()
    }

    /// Starts connecting to the supervisor (PID 1) of the container that runs `spec.components[index]`.
    fn open(pods: &RunPods, spec: &NodeSpec, index: usize, token: &str, unresponsive: Unresponsive) -> Self {
        let node = spec.name.clone();
        let component = spec.components[index].clone();
        let peer = Peer {
            node: node.clone(),
            component: component.name.clone(),
            token: token.to_owned(),
            before_exit: Some(record_deletions_first(pods, &node)),
            last_exit: exit_reader(pods, &node, &component.name),
            is_running: running_reader(pods, &node, &component.name),
            limit: pods.api.limit(),
            memory_limit: component.resources.memory_limit.clone(),
            unresponsive,
        };
        let connect = connector(pods, &node, &component.name, objects::control_port(index));
        Self {
            control: Control::open(peer, connect, pods.records.clone()),
            watcher: pods.watcher.clone(),
            node,
            component,
        }
    }

    /// Returns the identity of the supervisor's container, and whether it is running; `None` if the node has no pod.
    pub(super) fn container(&self) -> Option<(ContainerIdentity, bool)> {
        self.watcher
            .with_view(|view| view.pod_of(&self.node)?.identity(&self.component.name))
    }

    pub(super) fn is_running(&self) -> bool {
        self.container().is_some_and(|(_, is_running)| is_running)
    }

    /// Returns whether `link` starts at this supervisor's component, so that this supervisor runs the link's proxy.
    pub(super) fn dials(&self, link: &LinkId) -> bool {
        link.from == self.node && self.component.ports.contains(&link.port)
    }

    /// Sends a request to the supervisor, and waits for the response as long as that kind of request may take.
    pub(super) async fn request<T: DeserializeOwned>(&self, request: SupervisorRequest) -> Result<T, InfraError> {
        let timeout = match &request {
            SupervisorRequest::State | SupervisorRequest::Volume | SupervisorRequest::MeasureStress(_) => QUERY_TIMEOUT,
            SupervisorRequest::Stop(limits) => limits.total.duration() + REQUEST_TIMEOUT,
            SupervisorRequest::Copy(op) => op.extra_time() + REQUEST_TIMEOUT,
            SupervisorRequest::Probe { options, .. } => options.timeout.duration() + REQUEST_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        self.control.request(request, timeout).await
    }

    /// Sends a request for a measurement; `None` if the supervisor is not connected, or has no result in time.
    pub(super) async fn measure<T: DeserializeOwned>(
        &self,
        request: SupervisorRequest,
        timeout: Duration,
    ) -> Option<T> {
        if !self.control.status().connected || !self.is_running() {
            return None;
        }
        self.control.request_within(request, timeout).await.ok()
    }

    /// Runs a command in the supervisor's container.
    pub(super) async fn exec(&self, exec: &Exec) -> Result<ExecOutput, InfraError> {
        let timeout = exec.timeout.duration() + runner::SLACK + REQUEST_TIMEOUT;
        let request = SupervisorRequest::Exec {
            exec: exec.clone(),
            aliases: self.component.program.aliases(),
        };
        // A request that is in flight when the connection breaks gets an empty reply.
        let output: Option<ExecOutput> = self.control.request(request, timeout).await?;
        let lost = "the connection to the node's container broke while a command was running";
        output.ok_or_else(|| InfraError::new(InfraCode::CommandLost, lost))
    }

    /// Sends a request that sets state in the supervisor, such as link faults. Succeeds even if the container is down,
    /// because link faults and stressors are resent to the next container.
    pub(super) async fn set(&self, request: SupervisorRequest) -> Result<(), InfraError> {
        if !self.is_running() {
            drop(self.control.request_within::<()>(request, CONTAINER_DOWN_TIMEOUT).await);
            return Ok(());
        }
        match self.request::<()>(request).await {
            // The container may have exited in the meantime.
            Err(error) if self.is_running() => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the state of the component's process from its supervisor; [`ExecutionState::Gone`] if the container is
    /// down.
    pub(super) async fn state(&self) -> Result<ComponentState, InfraError> {
        let status = self.control.status();
        let mut state = ComponentState {
            name: self.component.name.clone(),
            pid: status.pid,
            generation: status.generation,
            run: ExecutionState::Gone,
            container: self.container().map(|(identity, _)| identity),
        };
        if !self.is_running() {
            return Ok(state);
        }
        match self.request(SupervisorRequest::State).await {
            // A force-deleted pod may still respond while its replacement exists but has not connected yet.
            Ok(_) if self.is_connected_to_other_pod(&state) => {}
            Ok(ProcessState { pid, run, .. }) => {
                state.pid = pid;
                state.run = run;
            }
            // The container exited in the meantime.
            Err(_) if !self.is_running() => {}
            Err(error) => return Err(error),
        }
        Ok(state)
    }

    /// Returns whether the connection leads to another pod than the one that `state` describes.
    fn is_connected_to_other_pod(&self, state: &ComponentState) -> bool {
        let container = state.container.as_ref();
        container.is_some_and(|own| own.pod_uid != self.control.status().pod)
    }
}

/// Returns a function that waits for a node's `container` to run, and then port-forwards to its supervisor's `port`.
fn connector(pods: &RunPods, node: &NodeName, container: &str, port: u16) -> Connect {
    let target = Arc::new(SupervisorPort {
        client: pods.api.client().clone(),
        watcher: pods.watcher.clone(),
        namespace: pods.scope.namespace.clone(),
        pod: pods.scope.pod_name(node),
        container: container.to_owned(),
        port,
    });
    Arc::new(move || Box::pin(Arc::clone(&target).connect()))
}

/// The port on which the supervisor of one container listens.
struct SupervisorPort {
    client: kube::Client,
    watcher: PodWatcher,
    namespace: String,
    pod: String,
    container: String,
    port: u16,
}

impl SupervisorPort {
    /// Returns the UID of the pod, and a connection to its supervisor.
    async fn connect(self: Arc<Self>) -> Result<(String, Box<dyn ByteStream>), (RpcFailure, String)> {
        let Self {
            watcher,
            pod,
            container: name,
            ..
        } = &*self;
        let running = watcher.wait_until(CONTAINER_START_TIMEOUT, |view| {
            let found = view.pods.get(pod).ok_or_else(|| format!("pod {pod} does not exist"))?;
            match found.container(name) {
                Some(container) if container.is_running() => Ok(found.uid.clone()),
                Some(container) => Err(format!("container {name} of pod {pod} {}", container.state)),
                None => Err(format!("pod {pod} has no container {name}")),
            }
        });
        let uid = running.await.map_err(|late| (RpcFailure::Refused, late))?;
        let bytes = port_forward::connect(self.client.clone(), &self.namespace, pod, self.port).await?;
        // A port-forward addresses the pod by name, not by UID.
        if watcher.get(pod).is_none_or(|found| found.uid != uid) {
            return Err((RpcFailure::Opening, format!("pod {pod} was replaced while connecting")));
        }
        Ok((uid, Box::new(bytes)))
    }
}

/// Returns a function that reads from the status of its pod whether a node's `container` is running.
fn running_reader(pods: &RunPods, node: &NodeName, container: &str) -> Arc<dyn Fn() -> bool + Send + Sync> {
    let watcher = pods.watcher.clone();
    let node = node.to_owned();
    let name = container.to_owned();
    Arc::new(move || {
        let identity = watcher.with_view(|view| view.pod_of(&node)?.identity(&name));
        identity.is_some_and(|(_, is_running)| is_running)
    })
}

/// Returns a function that reads the last exit of a node's `container` from the status of its pod.
fn exit_reader(pods: &RunPods, node: &NodeName, container: &str) -> LastExit {
    let watcher = pods.watcher.clone();
    let node = node.to_owned();
    let name = container.to_owned();
    Arc::new(move || {
        watcher.with_view(|view| {
            let pod = view.pod_of(&node)?;
            let container = pod.container(&name)?;
            let awaits_restart = !container.is_running() && container.last_termination().is_some();
            let count = container.restarts + u32::from(awaits_restart);
            (count > 0).then(|| ContainerExit {
                pod: pod.uid.clone(),
                count,
                oom_killed: pod.oom_kill(container).is_some(),
            })
        })
    })
}

/// Returns a hook that runs before a node's process exit is recorded. If the node's pod was deleted externally, the
/// hook records that deletion first.
fn record_deletions_first(pods: &RunPods, node: &NodeName) -> BeforeExit {
    let deletions = Arc::clone(&pods.deletions);
    let node = node.to_owned();
    Arc::new(move |terminated| {
        let deletions = Arc::clone(&deletions);
        let node = node.clone();
        Box::pin(async move {
            match terminated {
                Some(uid) => deletions.await_cause(&node, &uid).await,
                None => deletions.check().await,
            }
        })
    })
}
