//! A deployed network: controls its processes and pods, and reports nodes that cannot run.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backon::Retryable as _;
use itertools::Itertools as _;
use tokio::time::Instant;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_backend::{BoxFuture, NodeOps, Nodes, Pods, ProcessOp, unknown_component};
use trialnet_model::definition::spec::{Component, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::plan::service::Service;
use trialnet_model::record::Record;
use trialnet_model::record::process::{ContainerIdentity, NodeState, ProcessUsage, Replacement};
use trialnet_model::sync::lock;
use trialnet_model::{BLOCKED_DRAIN_TIME, LinkFaults, Ms, NodeName, ObserveFrom, Removal};
use trialnet_rpc::endpoint::Endpoint;
use trialnet_tasks::{join_all, try_join_all};

use super::cluster_faults::ClusterDisruptor;
use super::replace::Deployment;
use super::supervisor::Supervisor;
use super::upload::{self, Uploader};
use super::volumes::ReadOnlyMounts;
use crate::faults::RENEW_TIMEOUT;
use crate::faults::agents::LazyAgents;
use crate::lifecycle::teardown;
use crate::objects::{observer, tunnel_port};
use crate::run::{Environment, RunPods};

/// A supervisor's response time above which RPC polls are assumed to be delayed too; see [`Record::PollDelay`].
const SLOW_RENEWAL: Duration = Duration::from_millis(200);
/// How long a measurement of the processes waits for a supervisor. It is short, because the other nodes wait too.
const PROCESSES_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a measurement of the data waits for a supervisor, which may have to list many files.
const DATA_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying a pod eviction that the PodDisruptionBudget refused.
const EVICT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A network that trialnet has deployed: its nodes, and the connections to the supervisors in their containers.
pub(super) struct Network {
    pub(super) pods: Arc<RunPods>,
    nodes: BTreeMap<NodeName, Node>,
    pub(super) link_faults: LinkFaults,
    /// The client of the node agents (a privileged DaemonSet).
    pub(super) agents: LazyAgents,
    /// The nodes in other clusters, by the IP address of the Service that selects their relay.
    pub(super) relays: BTreeMap<IpAddr, NodeName>,
    pub(super) observe: ObserveFrom,
    /// Whether the in-cluster observer runs in this cluster.
    pub(super) has_observer: bool,
    /// The settings with which the network was deployed; `None` until its objects exist.
    pub(super) deployment: Option<Arc<Deployment>>,
    /// When requests to renew the supervisors' fault leases began to time out; `None` if the latest ones were answered.
    renewal_pending_since: Mutex<Option<Instant>>,
}

/// A chain node that trialnet has deployed as a StatefulSet.
pub(super) struct Node {
    pub(super) spec: NodeSpec,
    /// The supervisor (PID 1) of each of the node's containers, in component order; never empty.
    pub(super) supervisors: Vec<Supervisor>,
    /// How many times an upgrade has replaced the node's pod.
    pub(super) replacements: AtomicU32,
    /// The containers that a step has terminated and the kubelet has not restarted yet; `None` if there are none.
    terminated: Mutex<Option<Vec<ContainerIdentity>>>,
    /// The task that uploads large files to each new pod of the node; `None` if the node has no such files.
    pub(super) uploader: Mutex<Option<Uploader>>,
}

impl Node {
    /// Returns the first component's supervisor, for requests about the volumes or network that all components share.
    pub(super) fn first(&self) -> &Supervisor {
        &self.supervisors[0]
    }

    /// Sends a request to the supervisor of each of the node's containers, and waits for all responses.
    pub(super) async fn request_all(&self, request: SupervisorRequest) -> Result<(), InfraError> {
        let requests = self.supervisors.iter().map(|one| one.request::<()>(request.clone()));
        // A component that was killed at its stop limits must not end the wait for the others.
        let errors = join_all(requests).await.into_iter().filter_map(Result::err);
        errors
            .min_by_key(|error| error.code() == InfraCode::StopTimeout)
            .map_or(Ok(()), Err)
    }

    /// Calls [`Supervisor::set`] for each of the node's containers, to set state such as stressors.
    pub(super) async fn set_all(&self, request: SupervisorRequest) -> Result<(), InfraError> {
        let requests = self.supervisors.iter().map(|one| one.set(request.clone()));
        try_join_all(requests).await.map(drop)
    }

    /// Starts the components that are down. Fails if all of them are already running.
    pub(super) async fn start(&self) -> Result<(), InfraError> {
        let starts = self
            .supervisors
            .iter()
            .map(|one| one.request::<()>(SupervisorRequest::Start));
        let (started, errors): (Vec<()>, Vec<InfraError>) = join_all(starts).await.into_iter().partition_result();
        for error in errors {
            if started.is_empty() || error.code() != InfraCode::NodeRunning {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Sends a stop, kill or crash `request` to the supervisor of `component`, or of every component if that is `None`.
    ///
    /// First notifies the other components' supervisors, because their processes may exit as a result.
    async fn terminate(&self, component: Option<&str>, request: SupervisorRequest) -> Result<(), InfraError> {
        let Some(component) = component else {
            return self.request_all(request).await;
        };
        let target = self.supervisor(component)?;
        let others = self.supervisors.iter().filter(|one| one.component.name != component);
        let warnings = others.map(|one| one.set(SupervisorRequest::SiblingDown));
        try_join_all(warnings).await?;
        target.request(request).await
    }

    /// Returns the supervisor of a component.
    pub(super) fn supervisor(&self, component: &str) -> Result<&Supervisor, InfraError> {
        let found = self.supervisors.iter().find(|one| one.component.name == component);
        found.ok_or_else(|| unknown_component(&self.spec.name, component))
    }

    pub(super) fn component_names(&self) -> Vec<String> {
        self.spec.components.iter().map(|one| one.name.clone()).collect()
    }

    /// Notes that a step terminates the node's containers, so that their downtime is not reported as an error.
    pub(super) fn expect_restart(&self) {
        let containers = self.supervisors.iter().filter_map(Supervisor::container);
        *lock(&self.terminated) = Some(containers.map(|(identity, _)| identity).collect());
    }

    /// Withdraws `expect_restart`, so that errors of the node's pod are reported again.
    pub(super) fn cancel_restart(&self) {
        *lock(&self.terminated) = None;
    }

    /// Returns whether a step has terminated containers that are not running again yet.
    fn is_restarting(&self) -> bool {
        let mut terminated = lock(&self.terminated);
        terminated.take_if(|before| {
            let now = self.supervisors.iter().map(Supervisor::container).collect_vec();
            let is_running = now.iter().all(|container| matches!(container, Some((_, true))));
            is_running && now.iter().flatten().any(|(identity, _)| !before.contains(identity))
        });
        terminated.is_some()
    }

    /// Awaits `remove`, which deletes the node's pod, and marks the resulting process exits as requested.
    pub(super) async fn expect_deletion(
        &self,
        remove: impl Future<Output = Result<(), InfraError>>,
    ) -> Result<(), InfraError> {
        self.expect_restart();
        self.set_deletion_expected(true);
        remove.await.inspect_err(|_| self.set_deletion_expected(false))
    }

    fn set_deletion_expected(&self, is_expected: bool) {
        for supervisor in &self.supervisors {
            supervisor.control.expect_deletion(is_expected);
        }
    }

    /// Returns the identity of a supervisor's container if it is running and connected, and no step is restarting it.
    fn steady_container(&self, supervisor: &Supervisor) -> Option<ContainerIdentity> {
        let (identity, is_running) = supervisor.container()?;
        (is_running && supervisor.control.status().connected && !self.is_restarting()).then_some(identity)
    }

    /// Adds up the usage of the node's running components; `None` if none runs, or a supervisor does not respond.
    async fn measure_processes(&self) -> Option<ProcessUsage> {
        let supervisors = self.supervisors.iter();
        let requests = supervisors.map(|one| one.measure(SupervisorRequest::MeasureProcesses, PROCESSES_TIMEOUT));
        let responses: Option<Vec<Option<ProcessUsage>>> = join_all(requests.collect_vec()).await.into_iter().collect();
        responses?.into_iter().flatten().reduce(std::ops::Add::add)
    }

    /// Tells one supervisor to keep its faults active for another lease period, and records if its node is starved.
    ///
    /// Returns the time at which the request finished, to measure latency. Returns `None` if the container was down or
    /// restarting, because the latency is meaningless then.
    async fn renew(&self, supervisor: &Supervisor, pods: &RunPods) -> Option<Instant> {
        let control = &supervisor.control;
        if !control.status().connected {
            return None;
        }
        let before = self.steady_container(supervisor);
        if let Ok(Some(wait)) = control.request_within(SupervisorRequest::Renew, RENEW_TIMEOUT).await {
            let node = self.spec.name.clone();
            pods.record(Record::CpuWait {
                node,
                component: supervisor.component.name.clone(),
                wait,
            });
        }
        let is_same = supervisor.container() == Some((before?, true));
        if !is_same || !control.status().connected || self.is_restarting() {
            return None;
        }
        Some(Instant::now())
    }
}

impl Network {
    /// Opens the connections to the nodes' supervisors. Their pods need not exist yet.
    pub(super) fn connect(pods: Arc<RunPods>, specs: &[NodeSpec], token: &str, link_faults: LinkFaults) -> Self {
        let mut nodes = BTreeMap::new();
        for spec in specs {
            let node = Node {
                spec: spec.clone(),
                supervisors: Supervisor::open_all(&pods, spec, token),
                replacements: AtomicU32::new(0),
                terminated: Mutex::default(),
                uploader: Mutex::default(),
            };
            nodes.insert(spec.name.clone(), node);
        }
        Self {
            nodes,
            pods,
            link_faults,
            agents: LazyAgents::default(),
            relays: BTreeMap::new(),
            observe: ObserveFrom::Host,
            has_observer: false,
            deployment: None,
            renewal_pending_since: Mutex::default(),
        }
    }

    /// Starts sending the large files to the pods, whose containers wait for them.
    pub(super) fn start_uploads(&self) {
        for node in self.nodes.values() {
            *lock(&node.uploader) = upload::spawn(&self.pods, &node.spec);
        }
    }

    /// Waits until the Service of the genesis server, if the network has one, leads to its pod.
    pub(super) async fn wait_for_genesis_server(&self, env: &Environment) -> Result<(), InfraError> {
        /// The time that kube-proxy may take to add an endpoint, which no object reports.
        const ROUTING_DELAY: Ms = Ms::secs(2);
        let Some(server) = self.nodes.get(Service::GENESIS_SERVER) else {
            return Ok(());
        };
        let none = BTreeSet::new();
        tokio::select! {
            () = server.first().control.wait_until_up(true) => {}
            (_, error) = self.wait_for_pod_error(env, &none) => return Err(error),
        }
        tokio::time::sleep(ROUTING_DELAY.duration()).await;
        Ok(())
    }

    /// Waits until all supervisors and node agents respond. Then starts the task that reports pods that cannot run.
    pub(super) async fn start(self, env: &Arc<Environment>) -> Result<NodeOps, InfraError> {
        let network = Arc::new(self);
        let ready = async {
            network.mount_disks(env).await?;
            for node in network.nodes.values() {
                for supervisor in &node.supervisors {
                    supervisor.control.wait_until_up(node.spec.started).await;
                }
            }
            if let Some(deployment) = &network.deployment {
                Box::pin(network.wait_until_reachable(env, &deployment.links)).await?;
            }
            let Some(agents) = network.agents.get() else {
                return Ok(());
            };
            let options = &env.options;
            agents.wait_until_ready(options.agent_requirements, options.start).await
        };
        let none = BTreeSet::new();
        tokio::select! {
            ready = Box::pin(ready) => ready?,
            (_, error) = network.wait_for_pod_error(env, &none) => return Err(error),
        }
        let watched = Arc::clone(&network);
        let env = Arc::clone(env);
        network.pods.spawn(async move {
            let api = env.api.in_background();
            // The objects are dumped now, in case the final dump is not possible.
            let dump = watched.pods.dump(&api);
            // If trialnet is killed, no process is left to change a `Retain` policy.
            let reclaim = teardown::reclaim_volumes(&api, &env.scope);
            tokio::join!(dump, reclaim, watched.report_pod_errors(&env));
        });
        Ok(network.ops())
    }

    pub(super) fn ops(self: Arc<Self>) -> NodeOps {
        let env = self.deployment.as_ref().map(|deployment| Arc::clone(&deployment.env));
        NodeOps {
            volumes: Some(self.clone()),
            mounts: Some(Arc::new(ReadOnlyMounts::new(self.clone()))),
            stressors: Some(self.clone()),
            disks: Some(self.clone()),
            clocks: Some(self.clone()),
            dns: Some(Arc::new(self.agents.clone())),
            pods: Some(self.clone()),
            cluster: env.map(|env| Arc::new(ClusterDisruptor::new(self.clone(), env)) as _),
            ..NodeOps::new(self)
        }
    }

    pub(super) fn node(&self, name: &str) -> Result<&Node, InfraError> {
        self.nodes
            .get(name)
            .ok_or_else(|| InfraError::new(InfraCode::Io, format!("the network has no node {name}")).on_node(name))
    }

    pub(super) fn supervisors(&self) -> Vec<&Supervisor> {
        self.nodes.values().flat_map(|node| &node.supervisors).collect()
    }

    /// Returns the error that keeps a node's pod from running, if there is one.
    pub(super) async fn pod_error(&self, env: &Environment, node: &NodeName) -> Option<InfraError> {
        let watcher = &self.pods.watcher;
        let error = watcher.with_view(|view| view.diagnose_node(node, Instant::now()))?;
        Some(env.explain(watcher.pod_of(node), error).await)
    }

    /// Waits until the pod of a node or of the observer cannot run, and returns that node's or the observer's name with
    /// the error. Ignores the names in `known`, and nodes that a step is restarting.
    async fn wait_for_pod_error(&self, env: &Environment, known: &BTreeSet<NodeName>) -> (NodeName, InfraError) {
        let mut watcher = self.pods.watcher.clone();
        loop {
            let undisturbed = self.nodes.iter().filter(|(_, node)| !node.is_restarting());
            let mut names = undisturbed.map(|(name, _)| name.clone()).collect_vec();
            if self.has_observer {
                names.push(observer::NAME.into());
            }
            names.retain(|name| !known.contains(name));
            for name in names {
                if let Some(error) = self.pod_error(env, &name).await {
                    return (name, error);
                }
            }
            watcher.tick().await;
        }
    }

    /// Records an infrastructure error for each node whose pod cannot run, once per node. Never returns.
    async fn report_pod_errors(&self, env: &Environment) {
        let mut reported = BTreeSet::new();
        loop {
            let (node, error) = self.wait_for_pod_error(env, &reported).await;
            reported.insert(node);
            self.pods.record(error);
        }
    }

    async fn remove(&self, name: &NodeName, how: Removal) -> Result<(), InfraError> {
        let node = self.node(name)?;
        let pod = self.pods.require_pod(name)?;
        let removed = node.expect_deletion(self.pods.remove(&pod, how)).await;
        removed.inspect_err(|_| node.cancel_restart())
    }

    /// Evicts a node's pod. Retries for up to `timeout` while the PodDisruptionBudget refuses the eviction.
    pub(super) async fn evict(&self, node: &NodeName, timeout: Ms) -> Result<(), InfraError> {
        let deadline = Instant::now() + timeout.duration();
        (|| self.remove(node, Removal::Evict))
            .retry(std::iter::repeat(EVICT_RETRY_DELAY))
            .when(|error| error.code() == InfraCode::EvictionRefused && Instant::now() + EVICT_RETRY_DELAY <= deadline)
            .await
    }

    /// Tells all supervisors to keep their faults active, and records a [`Record::PollDelay`] if they respond slowly.
    ///
    /// These requests use port-forwards, as RPC polls do, and a supervisor is nearly idle but shares its CPU with the
    /// node. A late response therefore means a slow port-forward or a CPU-starved container, so RPC failures during the
    /// delay are not blamed on the node.
    async fn renew_supervisors(&self) {
        let sent_at = Instant::now();
        let mut renewals = Vec::new();
        for node in self.nodes.values() {
            for supervisor in &node.supervisors {
                renewals.push(node.renew(supervisor, &self.pods));
            }
        }
        let last = join_all(renewals).await.into_iter().flatten().max().unwrap_or(sent_at);
        let mut pending_since = lock(&self.renewal_pending_since);
        let since = match *pending_since {
            // A slow response continues the delay of the requests that timed out.
            Some(since) if last - sent_at > SLOW_RENEWAL => since,
            _ => sent_at,
        };
        *pending_since = (last - sent_at >= RENEW_TIMEOUT).then_some(since);
        // An in-cluster observer does not poll over this path.
        if last - since > SLOW_RENEWAL && self.observe == ObserveFrom::Host {
            self.pods.record(Record::PollDelay {
                by: Ms::from(last - since),
                interval: Ms::from(RENEW_TIMEOUT),
            });
        }
    }
}

impl Nodes for Network {
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let node = self.node(node)?;
            match op {
                ProcessOp::Start => node.start().await,
                ProcessOp::StartLeased => node.request_all(SupervisorRequest::StartLeased).await,
                ProcessOp::Replace(spec, component) => self.replace(node, spec, component).await,
                ProcessOp::Stop(limits, component) => node.terminate(component, SupervisorRequest::Stop(limits)).await,
                ProcessOp::Kill(component) => node.terminate(component, SupervisorRequest::Kill).await,
                ProcessOp::Crash(component) => {
                    node.expect_restart();
                    node.terminate(component, SupervisorRequest::Crash).await
                }
                ProcessOp::Pause => node.request_all(SupervisorRequest::Pause).await,
                ProcessOp::Resume => node.request_all(SupervisorRequest::Resume).await,
            }
        })
    }

    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move {
            let components = try_join_all(self.node(node)?.supervisors.iter().map(Supervisor::state)).await?;
            Ok(NodeState { components })
        })
    }

    fn executables<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<BTreeSet<String>, InfraError>> {
        Box::pin(async move {
            let mut checksums = BTreeSet::new();
            for supervisor in &self.node(node)?.supervisors {
                let own: Vec<String> = supervisor.request(SupervisorRequest::Executables).await?;
                checksums.extend(own);
            }
            let originals = trialnet_tasks::spawn_blocking(|| crate::image::checksums::of_originals(checksums)).await;
            originals.map_err(|error| InfraError::new(InfraCode::Internal, error.to_string()))
        })
    }

    fn endpoint(&self, node: &NodeName, port: &str) -> Result<Endpoint, InfraError> {
        // The supervisor in the port's own container runs whenever the port can be open.
        let components = self.nodes.get(node).map_or(&[][..], |node| &node.spec.components);
        let owner = components
            .iter()
            .position(|Component { ports, .. }| ports.iter().any(|own| own == port));
        self.pods.endpoint(node, port, owner.map(tunnel_port))
    }

    fn domain(&self) -> Option<String> {
        Some(format!("{}.svc", self.pods.scope.namespace))
    }

    fn log(&self, node: &NodeName, component: &str) -> PathBuf {
        self.pods.log(node, component)
    }

    fn sync_logs<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.pods.sync_logs(node).await })
    }

    fn exec<'a>(
        &'a self,
        node: &'a NodeName,
        component: &'a str,
        exec: &'a Exec,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move {
            let supervisor = self.node(node)?.supervisor(component)?;
            // A container has only the secret parameters of its own process.
            let mut exec = exec.clone();
            for value in exec.env.values_mut() {
                *value = trialnet_secrets::insert_variables(value);
            }
            supervisor.exec(&exec).await.map_err(|error| error.on_node(node))
        })
    }

    fn exec_on_host<'a>(
        &'a self,
        exec: &'a Exec,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { self.pods.exec_on_host(exec, directory).await })
    }

    fn measure_processes(&self) -> BoxFuture<'_, BTreeMap<NodeName, ProcessUsage>> {
        Box::pin(async move {
            let measurements = self.nodes.values().map(Node::measure_processes).collect_vec();
            let named = self.nodes.keys().zip(join_all(measurements).await);
            named.filter_map(|(name, usage)| Some((name.clone(), usage?))).collect()
        })
    }

    fn measure_data(&self) -> BoxFuture<'_, BTreeMap<NodeName, u64>> {
        Box::pin(async move {
            let supervisors = self.nodes.values().map(Node::first);
            let measurements = supervisors.map(|one| one.measure(SupervisorRequest::MeasureData, DATA_TIMEOUT));
            let named = self.nodes.keys().zip(join_all(measurements.collect_vec()).await);
            named.filter_map(|(name, size)| Some((name.clone(), size?))).collect()
        })
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            if let Some(agents) = self.agents.get() {
                agents.request_renewal();
            }
            let renew_reaper = async {
                if let Some(deployment) = &self.deployment {
                    deployment.env.reaper.renew_lease(RENEW_TIMEOUT).await;
                }
            };
            tokio::join!(renew_reaper, self.renew_supervisors());
            Ok(())
        })
    }
}

impl Pods for Network {
    fn remove_pod<'a>(&'a self, node: &'a NodeName, removal: Removal) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            match removal {
                Removal::Evict => self.evict(node, BLOCKED_DRAIN_TIME).await,
                removal => self.remove(node, removal).await,
            }
        })
    }

    fn wait_for_replacement<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Replacement, InfraError>> {
        Box::pin(async move {
            let containers = self.node(node)?.component_names();
            Ok(self.pods.wait_for_replacement(node, &containers).await)
        })
    }
}
