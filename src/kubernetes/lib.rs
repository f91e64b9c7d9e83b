//! The Kubernetes backend: runs nodes as pods, in one namespace per run.
//!
//! [`objects`] builds the manifests without a cluster, and [`api`] applies them in parallel. A supervisor
//! ([`trialnet_agent::supervise`]) is PID 1 of each container; [`control`] is the connection to it. Pod status and
//! startup failures come from the API server ([`watch`]), not from the fault injector. A reaper process ([`reaper`])
//! deletes the namespace on request, or when trialnet dies.

pub mod api;
pub mod attach;
mod command;
pub mod credentials;
mod faults;
pub mod image;
mod kubeconfig;
mod lifecycle;
mod local_cluster;
mod managed;
pub mod objects;
pub mod provider;

#[cfg(test)]
mod mock;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use backon::Retryable as _;
use futures::TryFutureExt;
use futures::future::{join_all, try_join_all};
pub use kube::Client;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::registry::ClusterLocation;
use trialnet_agent::supervise::protocol::{ProcessState, SocketReport, SupervisorRequest, token_digest};
use trialnet_agent::udp_probe::UdpProbe;
use trialnet_chain::endpoint::{ByteStream, Dialer, Endpoint};
use trialnet_engine::backend::{
    ClusterFaults, Deployer, KubeNodeDisruption, LinkState, Links, Mounts, NodeOps, Nodes, Observer, ObserverHost,
    Pods, ProcessOp, Stressors, Teardown, Volumes, async_trait, unsupported,
};
use trialnet_model::error::{InfraCode, InfraError, infra_error, node_infra_error};
use trialnet_model::link::{
    LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketEvidence, PacketShape, ProbeBurst,
};
use trialnet_model::process::{
    ComponentState, ContainerIdentity, KubeNodeEvidence, KubeNodeState, NodeState, Replacement, RunState,
    StressEvidence,
};
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::spec::{Addresses, Capabilities, Component, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::sync::lock;
use trialnet_model::traffic::{Socket, Traffic, direct_routes};
use trialnet_model::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::{
    AgentRequirements, BLOCKED_DRAIN_TIME, LinkFaults, Ms, NodeName, Outage, Persistence, Provider, Removal, Stress,
    env,
};

use self::api::deletions::Deletions;
use self::api::logs::Logs;
use self::api::port_forward::PortForward;
use self::api::watch::{PodWatcher, State};
use self::api::{Api, Cause};
pub use self::api::{access, inspect, logs, port_forward, storage, watch};
use self::attach::claim;
use self::attach::claim::Claim;
use self::credentials::Credentials;
use self::faults::agents::NodeAgents;
use self::faults::control::{BeforeExit, Connect, Control, Peer};
use self::faults::packet_links::{AgentProbe, PacketRules};
use self::faults::udp_probe::UdpProber;
use self::faults::{api_outage, udp_probe};
pub use self::faults::{capabilities, control};
use self::lifecycle::kube_nodes::lease::LeaseHolder;
use self::lifecycle::reaper::Reaper;
pub use self::lifecycle::{gc, kube_nodes, node_agents, reaper, teardown};
use self::managed::job;
use self::managed::replace::Replacements;
pub use self::managed::session;
use self::objects::{Image, images};
use self::provider::{Cluster, Flags};

/// The file in the log directory that receives the reaper's stderr.
const REAPER_LOG: &str = "trialnet.guard.log";
/// Timeout for a quick supervisor request, including the time to connect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a supervisor request that only reads state.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a container that is not running.
const CONTAINER_DOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a lease renewal.
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Renewals slower than this are recorded.
const SLOW_RENEWAL: Duration = Duration::from_millis(200);
/// Delay before making a volume read-only again, after its container was replaced or an attempt failed.
const RELOCK_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying an eviction that the disruption budget refused.
const EVICT_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long the API server must be unresponsive to count as lost.
const API_LOST_AFTER: Duration = Duration::from_secs(8);
/// Timeout for collecting the final log lines, and for the object dump.
const FINAL_LOGS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the capabilities of this backend.
#[must_use]
pub fn capabilities() -> &'static Capabilities {
    static CAPABILITIES: LazyLock<Capabilities> = LazyLock::new(|| Capabilities {
        backend: "kubernetes",
        // The node agents cover the faults that a proxy cannot inject.
        unsupported: BTreeMap::new(),
    });
    &CAPABILITIES
}

/// The images of components, by node and component.
type Images = BTreeMap<(NodeName, String), Image>;

/// Per-run options of the backend.
#[derive(Clone, Debug)]
pub struct KubernetesOptions {
    /// The trialnet binary. It runs the hidden subcommands and is copied into the pods.
    pub exe: PathBuf,
    /// The run directory, which holds logs, events and dumps.
    pub run_dir: PathBuf,
    /// The id of the run.
    pub run_id: String,
    /// The scenario's name.
    pub scenario: String,
    /// The backend's settings from the scenario file.
    pub settings: trialnet_model::Kubernetes,
    /// The backend's command-line flags.
    pub flags: Flags,
    /// Whether volumes outlive pods.
    pub persistence: Persistence,
    /// How long faults stay active without a renewal.
    pub lease: Ms,
    /// Timeout for starting the network, or a replaced node.
    pub start: Ms,
    /// The voting nodes, for the disruption budget.
    pub voting: Vec<NodeName>,
    /// How many voting nodes must stay available; `None`: no disruption budget.
    pub min_available: Option<u32>,
    /// The features that require node agents.
    pub agent_requirements: AgentRequirements,
    /// The nodes whose cluster nodes are fault targets. Each gets a dedicated cluster node.
    pub dedicated: BTreeSet<NodeName>,
    /// Whether the plan fails cluster nodes or the API server, which requires a kind cluster.
    pub outages: bool,
}

/// The Kubernetes backend. Clones share the same state.
#[derive(Clone)]
pub struct Kubernetes {
    shared: Arc<Shared>,
}

struct Shared {
    options: KubernetesOptions,
    /// Whether the run attaches to existing pods and uses this backend only for the node agents.
    agents_only: bool,
    namespace: String,
    records: mpsc::UnboundedSender<Record>,
    cluster_handle: OnceCell<ClusterHandle>,
    /// The reaper, started before anything is created. Unset for a detached session.
    reaper: OnceLock<Reaper>,
    reserved: OnceLock<(Addresses, Vec<LinkId>)>,
    network: OnceLock<Network>,
    /// Detects external deletions, with its task. A session that is reattached has none.
    deletions: OnceLock<(Arc<Deletions>, AbortOnDropHandle<()>)>,
    /// The secret that the supervisors require. The pods contain only its digest.
    control_token: String,
    /// The in-cluster observer, if there is one.
    observer: OnceLock<Observer>,
    /// The specs that may replace nodes later in the run.
    replacement_specs: OnceLock<Vec<NodeSpec>>,
    /// The replacement specs with their images and object options, once those are known.
    replacements: OnceLock<Replacements>,
    /// How often each node has been replaced.
    replaced: Mutex<BTreeMap<NodeName, u32>>,
    /// The node agents, if the plan needs them.
    packets: OnceLock<NodeAgents>,
    /// The packet rules that the node agents enforce.
    rules: PacketRules,
    /// Port-forwards, by node and port name.
    port_forwards: Mutex<BTreeMap<(NodeName, String), PortForward>>,
    /// Nodes whose containers a step terminated, with their previous container identities, until the kubelet restarts
    /// them.
    expected_restarts: Mutex<BTreeMap<NodeName, Vec<ContainerIdentity>>>,
    /// The targeted cluster nodes, by fault ID.
    kube_node_faults: Mutex<BTreeMap<String, KubeNodeFault>>,
    /// The lease holder for cluster node faults, started with the first such fault.
    lease_holder: OnceCell<LeaseHolder>,
    /// Since when a connected supervisor has left renewals unanswered.
    renewal_pending_since: Mutex<Option<Instant>>,
    /// Nodes with read-only volumes, each with the task that keeps the volume read-only across container restarts.
    locked: Mutex<BTreeMap<NodeName, AbortOnDropHandle<()>>>,
    watch_task: Mutex<Option<AbortOnDropHandle<()>>>,
    /// The task that dumps the objects after startup, in case the final dump is not possible.
    dump_task: Mutex<Option<AbortOnDropHandle<()>>>,
    jobs: job::Jobs,
    torn_down: std::sync::atomic::AtomicBool,
}

/// The selected cluster and the clients for it.
struct ClusterHandle {
    cluster: Cluster,
    client: kube::Client,
    api: Api,
    /// Image pull credentials for the pods.
    credentials: Credentials,
    /// The cluster node to which the storage class restricts all pods.
    pin: Option<storage::Pin>,
}

impl ClusterHandle {
    /// Returns the error that keeps a node's pod from running, if there is one.
    async fn pod_error(&self, pods: &PodWatcher, node: &NodeName) -> Option<InfraError> {
        let error = pods.diagnose_nodes(&self.client, [node]).await?;
        let pod = pods.get(&objects::pod_name(node));
        Some(self.add_entry_point(pod, error).await)
    }

    /// Adds the image's entry point to the error if a container of `pod` found no binary to run.
    async fn add_entry_point(&self, pod: Option<watch::Pod>, error: InfraError) -> InfraError {
        if let Some(pod) = pod
            && let Some(host) = &pod.host
            && let Some(container) = pod.containers.iter().find(|one| one.missing_binary().is_some())
        {
            return image::add_entry_point(&self.cluster, host, &container.image, error).await;
        }
        error
    }
}

/// A fault that was injected into cluster nodes.
#[derive(Clone)]
struct KubeNodeFault {
    action: KubeNodeDisruption,
    kube_nodes: BTreeSet<String>,
    nodes: Vec<NodeName>,
    /// Whether the fault was a plain cordon that has been reverted.
    restored: bool,
}

/// The deployed network.
struct Network {
    pods: PodWatcher,
    logs: tokio::sync::Mutex<Option<Logs>>,
    nodes: BTreeMap<NodeName, Node>,
}

/// A deployed node.
struct Node {
    spec: NodeSpec,
    /// Control connections, in the order of the spec's components.
    controls: Vec<Control>,
}

impl Kubernetes {
    /// Creates a backend for one run. Unsolicited node events are sent to `records`. Nothing is created before
    /// [`Deployer::reserve`].
    #[must_use]
    pub fn new(options: KubernetesOptions, records: mpsc::UnboundedSender<Record>) -> Self {
        let namespace = objects::namespace_name(&options.scenario, &options.run_id);
        Self {
            shared: Arc::new(Shared {
                options,
                agents_only: false,
                namespace,
                records,
                cluster_handle: OnceCell::new(),
                reaper: OnceLock::new(),
                reserved: OnceLock::new(),
                network: OnceLock::new(),
                deletions: OnceLock::new(),
                control_token: hex::encode(rand::random::<[u8; 32]>()),
                observer: OnceLock::new(),
                replacement_specs: OnceLock::new(),
                replacements: OnceLock::new(),
                replaced: Mutex::default(),
                packets: OnceLock::new(),
                rules: PacketRules::default(),
                port_forwards: Mutex::default(),
                expected_restarts: Mutex::default(),
                kube_node_faults: Mutex::default(),
                lease_holder: OnceCell::new(),
                renewal_pending_since: Mutex::default(),
                locked: Mutex::default(),
                watch_task: Mutex::default(),
                dump_task: Mutex::default(),
                jobs: job::Jobs::default(),
                torn_down: std::sync::atomic::AtomicBool::new(false),
            }),
        }
    }

    /// Creates a backend for a run on attached pods. It supports only [`Kubernetes::connect_agents_for`].
    fn agents_only(options: KubernetesOptions, records: mpsc::UnboundedSender<Record>) -> Self {
        let mut network = Self::new(options, records);
        if let Some(shared) = Arc::get_mut(&mut network.shared) {
            shared.agents_only = true;
        }
        network
    }

    /// Connects to the node agents on behalf of the attached `pods` in `namespace`.
    ///
    /// The run still gets an empty namespace of its own. It tells the agents that the run is alive, lets the reaper
    /// deregister the run, and records which pods the run targets, so that no other run targets them.
    async fn connect_agents_for(
        &self,
        claim: &Claim,
        namespace: &str,
        pods: PodWatcher,
    ) -> Result<NodeAgents, InfraError> {
        let handle = self.cluster_handle().await?;
        let (options, _) = self.shared.object_options(handle, &[], Vec::new()).await?;
        let mut objects = objects::namespace(&options);
        objects.retain_mut(|object| match object {
            objects::Object::Namespace(own) => {
                own.annotations_mut()
                    .insert(claim::CLAIM_ANNOTATION.to_owned(), claim.to_json());
                true
            }
            _ => false,
        });
        handle.api.apply(&objects).await?;
        let own: Vec<watch::Pod> = pods.with_view(|view| view.run_pods().cloned().collect());
        let agents = self.shared.join_agents(handle, (namespace, pods), &options).await?;
        claim::ensure_exclusive(&handle.api, &options.run, claim, &own).await?;
        Ok(agents)
    }

    /// Returns the run's namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.shared.namespace
    }

    /// Returns the cluster. The first call selects it, starts the reaper, and checks connectivity and RBAC permissions.
    async fn cluster_handle(&self) -> Result<&ClusterHandle, InfraError> {
        self.shared
            .cluster_handle
            .get_or_try_init(|| Box::pin(self.shared.connect_cluster()))
            .await
    }

    async fn do_apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        let handle = self.cluster_handle().await?;
        let shared = &self.shared;
        let none = (Addresses::default(), Vec::new());
        let (addresses, links) = shared.reserved.get().unwrap_or(&none);
        let provided = shared.replacement_specs.get().cloned().unwrap_or_default();
        let (mut options, nodes) = shared.object_options(handle, specs, provided).await?;
        let dedicated = shared.options.dedicated.len();
        if dedicated > 0 {
            options.reserved_kube_nodes =
                kube_nodes::reserve_kube_nodes(&handle.api, dedicated, specs.len() > dedicated).await?;
        }
        let later = Replacements {
            options: options.clone(),
            nodes,
        };
        // A network is applied only once.
        drop(shared.replacements.set(later));
        let mut objects = objects::network(specs, addresses, links, &options)?;
        if let Some(observer) = shared.observer.get() {
            objects.extend(objects::observer::objects(observer, addresses, &options)?);
        }
        let pods = PodWatcher::spawn(&handle.api, &shared.namespace, None);
        shared.watch_deletions(handle, &pods);
        let logs = Logs::spawn(
            handle.client.clone(),
            &shared.namespace,
            pods.clone(),
            &shared.options.run_dir,
        )
        .map_err(|error| infra_error("infra/run-directory", "log files can be created", error.to_string()))?;
        let nodes = specs.iter().map(|spec| {
            let controls = (spec.components.iter().enumerate())
                .map(|(index, component)| shared.open_control(handle, &pods, spec, index, &component.name))
                .collect();
            let spec = spec.clone();
            (spec.name.clone(), Node { spec, controls })
        });
        let network = Network {
            nodes: nodes.collect(),
            logs: tokio::sync::Mutex::new(Some(logs)),
            pods,
        };
        if shared.network.set(network).is_err() {
            return Err(infra_error(
                "infra/io",
                "the network is applied only once",
                "it was already applied",
            ));
        }
        handle.api.apply(&objects).await?;
        let network = shared.network()?;
        if shared.options.agent_requirements.any() {
            let pods = (shared.namespace.as_str(), network.pods.clone());
            let agents = Box::pin(shared.join_agents(handle, pods, &options)).await?;
            // A network is applied only once.
            drop(shared.packets.set(agents));
        }
        let mut up = Vec::new();
        for node in network.nodes.values() {
            for control in &node.controls {
                up.push(control.wait_until_up(node.spec.started));
            }
        }
        let all_up = async {
            join_all(up).await;
            match shared.packets.get() {
                Some(packets) => {
                    packets
                        .wait_until_ready(shared.options.agent_requirements, shared.options.start)
                        .await
                }
                None => Ok(()),
            }
        };
        let none = BTreeSet::new();
        tokio::select! {
            up = Box::pin(all_up) => up?,
            (_, stuck) = self.wait_for_pod_error(network, handle, &none) => return Err(stuck),
            lost = provider::wait_until_unreachable(&handle.client, API_LOST_AFTER) => return Err(lost),
        }
        let (me, runtime) = (self.clone(), tokio::runtime::Handle::current());
        *lock(&shared.watch_task) = Some(AbortOnDropHandle::new(
            runtime.spawn(Box::pin(async move { me.watch().await })),
        ));
        let (client, namespace) = (handle.client.clone(), shared.namespace.clone());
        let run_dir = shared.options.run_dir.clone();
        let dump = runtime.spawn(Box::pin(async move {
            drop(logs::dump(&client, &namespace, &run_dir).await);
        }));
        *lock(&shared.dump_task) = Some(AbortOnDropHandle::new(dump));
        Ok(())
    }

    /// Waits until a node cannot run for a reason that no step caused. Nodes in `known` are skipped.
    async fn wait_for_pod_error(
        &self,
        network: &Network,
        handle: &ClusterHandle,
        known: &BTreeSet<NodeName>,
    ) -> (NodeName, InfraError) {
        let mut pods = network.pods.clone();
        loop {
            self.shared.clear_completed_restarts(network);
            let observer = self.shared.observer.get().map(|_| objects::observer::NAME.to_owned());
            let nodes: Vec<&NodeName> = {
                let disturbed = lock(&self.shared.expected_restarts);
                let undisturbed = |node: &&NodeName| !disturbed.contains_key(*node);
                let nodes = network.nodes.keys().filter(undisturbed).chain(&observer);
                nodes.filter(|node| !known.contains(*node)).collect()
            };
            for node in nodes {
                if let Some(error) = handle.pod_error(&pods, node).await {
                    return (node.clone(), error);
                }
            }
            // Some conditions are errors only after they have lasted for a while.
            drop(tokio::time::timeout(Duration::from_millis(500), pods.changed()).await);
        }
    }

    /// Reports each node that cannot run, once. Also reports a lost API server, unless an in-cluster observer is
    /// running.
    async fn watch(&self) {
        let (Some(network), Some(handle)) = (self.shared.network.get(), self.shared.cluster_handle.get()) else {
            return;
        };
        let mut reported = BTreeSet::new();
        let mut needed = self.shared.observer.get().is_none();
        loop {
            let error = tokio::select! {
                (node, error) = self.wait_for_pod_error(network, handle, &reported) => {
                    reported.insert(node);
                    error
                }
                lost = provider::wait_until_unreachable(&handle.client, API_LOST_AFTER), if needed => {
                    needed = false;
                    lost
                }
            };
            self.shared.record(error.into());
        }
    }

    /// Sends a request to all supervisors of a node, or to that of one component.
    async fn send_command(
        &self,
        node: &str,
        component: Option<&str>,
        request: SupervisorRequest,
        timeout: Duration,
    ) -> Result<(), InfraError> {
        let mut requests = Vec::new();
        for control in self.shared.node(node)?.select_controls(component)? {
            requests.push(control.request::<()>(request.clone(), timeout));
        }
        try_join_all(requests).await.map(drop)
    }

    /// Terminates one or all components of a node. The other components are notified first, because they may exit as a
    /// result.
    async fn terminate(
        &self,
        node: &str,
        component: Option<&str>,
        request: SupervisorRequest,
    ) -> Result<(), InfraError> {
        if let Some(target) = component {
            let found = self.shared.node(node)?;
            let mut requests = Vec::new();
            for (other, control) in found.spec.components.iter().zip(&found.controls) {
                if other.name != target {
                    requests.push(self.send_or_defer(node, other, control, SupervisorRequest::SiblingDown));
                }
            }
            try_join_all(requests).await?;
        }
        self.send_command(node, component, request, REQUEST_TIMEOUT).await
    }

    /// Sends a request to the supervisor of a node's first component. All components see the node's volumes.
    async fn request_first<T: DeserializeOwned>(
        &self,
        node: &str,
        request: SupervisorRequest,
    ) -> Result<T, InfraError> {
        let found = self.shared.node(node)?;
        let Some(control) = found.select_controls(None)?.into_iter().next() else {
            return Err(node_infra_error(
                "infra/io",
                node,
                "at least one component",
                "the node has none",
            ));
        };
        control.request(request, REQUEST_TIMEOUT).await
    }

    /// Starts the components that are down. Fails if all of them are already running.
    async fn do_start(&self, node: &str) -> Result<(), InfraError> {
        let mut requests = Vec::new();
        for control in self.shared.node(node)?.select_controls(None)? {
            requests.push(control.request::<()>(SupervisorRequest::Start, REQUEST_TIMEOUT));
        }
        let done = join_all(requests).await;
        let started = done.iter().any(Result::is_ok);
        let failed = |error: &InfraError| !(started && error.code == "infra/node-running");
        done.into_iter()
            .filter_map(Result::err)
            .find(failed)
            .map_or(Ok(()), Err)
    }

    async fn do_state(&self, name: &str) -> Result<NodeState, InfraError> {
        let node = self.shared.node(name)?;
        let mut queries = Vec::new();
        for (component, control) in node.spec.components.iter().zip(&node.controls) {
            queries.push(self.component_state(name, &component.name, control));
        }
        let components = try_join_all(queries).await?;
        Ok(NodeState { components })
    }

    async fn component_state(
        &self,
        node: &str,
        component: &str,
        control: &Control,
    ) -> Result<ComponentState, InfraError> {
        let view = control.status();
        let mut state = ComponentState {
            name: component.to_owned(),
            pid: view.pid,
            generation: view.generation,
            run: RunState::Gone,
            container: self.shared.incarnation(node, component).map(|(identity, _)| identity),
        };
        if !self.shared.container_runs(node, component) {
            return Ok(state);
        }
        match control.request(SupervisorRequest::State, QUERY_TIMEOUT).await {
            // A force-deleted pod may still respond while its replacement exists but has not connected yet.
            Ok(_) if (state.container.as_ref()).is_some_and(|identity| identity.pod_uid != control.status().pod) => {
                Ok(state)
            }
            Ok(ProcessState { pid, run, .. }) => {
                state.pid = pid;
                state.run = run;
                Ok(state)
            }
            // The container exited in the meantime.
            Err(_) if !self.shared.container_runs(node, component) => Ok(state),
            Err(error) => Err(error),
        }
    }

    async fn probe_from_component(
        &self,

        control: &Control,
        links: Vec<LinkId>,
        probe: LinkProbeOptions,
    ) -> Result<Vec<LinkEvidence>, InfraError> {
        let timeout = probe.timeout.duration() + REQUEST_TIMEOUT;
        control
            .request(SupervisorRequest::Probe { links, options: probe }, timeout)
            .await
    }

    async fn do_traffic(&self, nodes: &[NodeName]) -> Result<Option<Traffic>, InfraError> {
        let mut requests = Vec::new();
        for name in nodes {
            let node = self.shared.node(name)?;
            for (component, control) in node.spec.components.iter().zip(&node.controls) {
                if self.shared.container_runs(name, &component.name) {
                    requests.push(
                        control
                            .request::<Option<SocketReport>>(SupervisorRequest::Sockets, REQUEST_TIMEOUT)
                            .map_ok(move |reply| (name, reply)),
                    );
                }
            }
        }
        let mut proxied = BTreeSet::new();
        let mut sockets: BTreeMap<NodeName, Vec<Socket>> = BTreeMap::new();
        for (name, reply) in try_join_all(requests).await? {
            match reply {
                Some(report) => {
                    proxied.extend(report.proxied);
                    sockets.entry(name.clone()).or_default().extend(report.external);
                }
                None => return Ok(None),
            }
        }
        let bypasses = direct_routes(&sockets);
        Ok(Some(Traffic { proxied, bypasses }))
    }

    fn has_packet_links(&self) -> bool {
        self.shared.options.settings.link_faults == LinkFaults::Packets
    }

    async fn do_shape(&self, shapes: &[LinkShape]) -> Result<(), InfraError> {
        if self.has_packet_links() {
            self.shared.rules.set_shapes(shapes);
            return self.apply_packet_rules().await;
        }
        let network = self.shared.network()?;
        // In a reattached session, the current link state is unknown.
        let reattached = self.shared.reaper.get().is_none();
        let mut requests = Vec::new();
        for (name, node) in &network.nodes {
            for (component, control) in node.spec.components.iter().zip(&node.controls) {
                let own: Vec<LinkShape> = (shapes.iter())
                    .filter(|shape| shape.link.from == *name && component.ports.contains(&shape.link.port))
                    .cloned()
                    .collect();
                if !own.is_empty() || control.has_link_faults() || reattached {
                    requests.push(self.send_or_defer(name, component, control, SupervisorRequest::Shape(own)));
                }
            }
        }
        try_join_all(requests).await.map(drop)
    }

    async fn do_stress(&self, name: &str, all: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        let node = self.shared.node(name)?;
        let mut requests = Vec::new();
        for (component, control) in node.spec.components.iter().zip(&node.controls) {
            requests.push(self.send_or_defer(name, component, control, SupervisorRequest::Stress(all.clone())));
        }
        try_join_all(requests).await.map(drop)
    }

    /// Sends a request that sets persistent state. A container that is down receives it when it reconnects.
    async fn send_or_defer(
        &self,
        node: &str,
        component: &Component,
        control: &Control,
        request: SupervisorRequest,
    ) -> Result<(), InfraError> {
        let runs = self.shared.container_runs(node, &component.name);
        let done = if runs {
            control.request::<()>(request, REQUEST_TIMEOUT).await
        } else {
            control.request_within(request, CONTAINER_DOWN_TIMEOUT).await
        };
        match done {
            // The container may have exited in the meantime.
            Err(error) if self.shared.container_runs(node, &component.name) && runs => Err(error),
            _ => Ok(()),
        }
    }

    async fn do_lock_volume(&self, name: &str, on: bool) -> Result<(), InfraError> {
        // Stop the task that would make the volume read-only again.
        drop(lock(&self.shared.locked).remove(name));
        self.set_lock(name, on).await?;
        if on {
            let (me, node) = (self.clone(), name.to_owned());
            let relock = tokio::spawn(Box::pin(async move { me.keep_locked(&node).await }));
            lock(&self.shared.locked).insert(name.to_owned(), AbortOnDropHandle::new(relock));
        }
        Ok(())
    }

    /// Makes the volume read-only again whenever the node's containers are replaced.
    async fn keep_locked(&self, name: &str) {
        loop {
            match self.do_wait_for_replacement(name).await {
                Ok(observed) => tracing::debug!("{observed}: making its volume read-only again"),
                Err(_) => return,
            }
            // If the fault ends with the container, give the engine time to revert it first.
            tokio::time::sleep(RELOCK_DELAY).await;
            while let Err(error) = self.set_lock(name, true).await {
                tracing::debug!("the volume is not read-only yet: {error}");
                tokio::time::sleep(RELOCK_DELAY).await;
            }
        }
    }

    async fn set_lock(&self, name: &str, on: bool) -> Result<(), InfraError> {
        let node = self.shared.node(name)?;
        let (Some(agents), Some(volume)) = (self.shared.packets.get(), node.spec.volumes.first()) else {
            let observed = "no node agents are running, or the node has no volume";
            let failed = node_infra_error("infra/unsupported", name, "a read-only volume", observed);
            return if on { Err(failed) } else { Ok(()) };
        };
        let path = objects::pod::volume_path(volume);
        if on {
            // Killing the processes closes all files that are open for writing.
            self.send_command(name, None, SupervisorRequest::Kill, REQUEST_TIMEOUT)
                .await?;
            self.send_command(name, None, SupervisorRequest::MarkReadOnly(true), REQUEST_TIMEOUT)
                .await?;
            agents.remount(name, &path, true, REQUEST_TIMEOUT).await?;
            return self.do_start(name).await;
        }
        agents.remount(name, &path, false, REQUEST_TIMEOUT).await?;
        let mut requests = Vec::new();
        for (component, control) in node.spec.components.iter().zip(&node.controls) {
            requests.push(self.send_or_defer(name, component, control, SupervisorRequest::MarkReadOnly(false)));
        }
        try_join_all(requests).await.map(drop)
    }

    async fn do_probe_volume(&self, name: &str) -> Result<Vec<VolumeEvidence>, InfraError> {
        let node = self.shared.node(name)?;
        let mut requests = Vec::new();
        for (component, control) in node.spec.components.iter().zip(&node.controls) {
            requests.push(async move {
                let observed = control.request(SupervisorRequest::Volume, QUERY_TIMEOUT).await?;
                Ok(VolumeEvidence {
                    component: component.name.clone(),
                    observed,
                })
            });
        }
        try_join_all(requests).await
    }

    async fn do_wait_for_replacement(&self, name: &str) -> Result<Replacement, InfraError> {
        let (network, node) = (self.shared.network()?, self.shared.node(name)?);
        let before = self.shared.incarnations(node);
        let mut pods = network.pods.clone();
        loop {
            let now = self.shared.incarnations(node);
            if let Some(observed) = before
                .iter()
                .zip(&now)
                .find_map(|(before, now)| replacement(before.as_ref(), now.as_ref()))
            {
                return Ok(observed);
            }
            pods.changed().await;
        }
    }

    async fn do_probe_stress(&self, name: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        let node = self.shared.node(name)?;
        let mut requests = Vec::new();
        for (component, control) in node.spec.components.iter().zip(&node.controls) {
            requests.push(async move {
                let observed = control
                    .request(SupervisorRequest::MeasureStress(fault.to_owned()), QUERY_TIMEOUT)
                    .await?;
                Ok(StressEvidence {
                    component: component.name.clone(),
                    observed,
                })
            });
        }
        try_join_all(requests).await
    }

    async fn do_probe(&self, links: &[LinkId], probe: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        let network = self.shared.network()?;
        if self.has_packet_links() {
            let agents = self.shared.packets.get().ok_or_else(|| unsupported("drop packets"))?;
            let pods = &network.pods;
            return AgentProbe { agents, pods }.links(links, &probe).await;
        }
        // The same link may be requested more than once.
        let mut by_link: BTreeMap<LinkId, Vec<LinkEvidence>> = BTreeMap::new();
        let mut probes = Vec::new();
        for (name, node) in &network.nodes {
            for (component, control) in node.spec.components.iter().zip(&node.controls) {
                let own: Vec<LinkId> = (links.iter())
                    .filter(|link| link.from == *name && component.ports.contains(&link.port))
                    .cloned()
                    .collect();
                if !own.is_empty() {
                    probes.push(self.probe_from_component(control, own, probe.clone()));
                }
            }
        }
        for evidence in try_join_all(probes).await?.into_iter().flatten() {
            by_link.entry(evidence.link.clone()).or_default().push(evidence);
        }
        let missing = |link: &LinkId| {
            let LinkId { from, to, port } = link;
            infra_error(
                "infra/io",
                "a link that is in the plan",
                format!("{from} -> {to} ({port}) was not reserved"),
            )
        };
        links
            .iter()
            .map(|link| by_link.get_mut(link).and_then(Vec::pop).ok_or_else(|| missing(link)))
            .collect()
    }

    async fn do_filter(&self, shapes: &[PacketShape]) -> Result<(), InfraError> {
        self.shared.rules.set_filters(shapes);
        self.apply_packet_rules().await
    }

    async fn apply_packet_rules(&self) -> Result<(), InfraError> {
        let (filters, delays) = self.shared.rules.merged();
        match self.shared.packets.get() {
            Some(packets) => packets.set_packet_rules(&filters, &delays, REQUEST_TIMEOUT).await,
            None if filters.is_empty() && delays.is_empty() => Ok(()),
            None => Err(unsupported("drop packets")),
        }
    }

    async fn do_remove(&self, name: &str, how: Removal) -> Result<(), InfraError> {
        let handle = self.cluster_handle().await?;
        let node = self.shared.node(name)?;
        let pod = objects::pod_name(name);
        let Some(found) = self.shared.network()?.pods.get(&pod) else {
            return Err(node_infra_error(
                "infra/io",
                name,
                "a pod to remove",
                format!("pod {pod} does not currently exist"),
            ));
        };
        self.shared.expect_restart(name);
        for control in &node.controls {
            control.expect_deletion();
        }
        let remove = Box::pin(handle.api.remove_pod(&self.shared.namespace, (&pod, &found.uid), how));
        let done = match self.shared.deletions() {
            Some(deletions) => deletions.expect_while(&found.uid, remove).await,
            None => remove.await,
        };
        if done.is_err() {
            for control in &node.controls {
                control.clear_expected_deletion();
            }
            lock(&self.shared.expected_restarts).remove(name);
        }
        done.map_err(api::Failure::into_infra_error)
    }

    async fn inject_kube_node_fault(
        &self,
        fault: &str,
        nodes: &[NodeName],
        how: KubeNodeDisruption,
    ) -> Result<(), InfraError> {
        let handle = self.cluster_handle().await?;
        let shared = &self.shared;
        let network = shared.network()?;
        let known: BTreeSet<&NodeName> = network.nodes.keys().collect();
        let kube_nodes = network
            .pods
            .with_view(|view| kube_nodes::target_kube_nodes(view, nodes, &known))?;
        let KubernetesOptions { exe, lease, .. } = &shared.options;
        let spawn = || {
            LeaseHolder::spawn(
                exe,
                (&handle.cluster, &shared.namespace),
                *lease,
                shared.records.clone(),
            )
        };
        shared.lease_holder.get_or_try_init(spawn).await?.renew().await;
        // Record the fault before injecting it, because a response may be lost.
        let entry = KubeNodeFault {
            action: how,
            kube_nodes: kube_nodes.clone(),
            nodes: nodes.to_vec(),
            restored: false,
        };
        lock(&shared.kube_node_faults).insert(fault.to_owned(), entry);
        match how {
            KubeNodeDisruption::Drain(_) | KubeNodeDisruption::Cordon => {
                for kube_node in &kube_nodes {
                    kube_nodes::cordon(&handle.api, kube_node, &shared.namespace).await?;
                }
                match how {
                    KubeNodeDisruption::Drain(timeout) => self.evict_all(nodes, timeout).await,
                    _ => Ok(()),
                }
            }
            KubeNodeDisruption::Fail(outage) => {
                for node in nodes {
                    shared.expect_restart(node);
                    // The cluster evicts the pods of a cluster node that stays unreachable.
                    if let Some(deletions) = shared.deletions() {
                        deletions.expect_current(node);
                    }
                }
                let (api, namespace) = (&handle.api, &shared.namespace);
                let failing = kube_nodes.iter().map(|kube_node| {
                    let cluster = handle.cluster.name.as_str();
                    kube_nodes::inject_outage(api, kube_node, (namespace, cluster), outage)
                });
                try_join_all(failing).await.map(drop)
            }
        }
    }

    /// Evicts the nodes' pods one at a time.
    async fn evict_all(&self, nodes: &[NodeName], timeout: Ms) -> Result<(), InfraError> {
        for node in nodes {
            let deadline = Instant::now() + timeout.duration();
            // While another pod is restarting, the budget may refuse an eviction that it allows a moment later.
            (|| self.do_remove(node, Removal::Evict))
                .retry(std::iter::repeat(EVICT_RETRY_DELAY).take_while(|delay| Instant::now() + *delay <= deadline))
                .when(|error| error.code == Cause::EvictionRefused.code())
                .await?;
        }
        Ok(())
    }

    async fn verify_kube_node_fault(&self, fault: &str) -> Result<Vec<KubeNodeEvidence>, InfraError> {
        let handle = self.cluster_handle().await?;
        let network = self.shared.network()?;
        let entry = lock(&self.shared.kube_node_faults).get(fault).cloned();
        let Some(KubeNodeFault {
            action: how,
            kube_nodes,
            restored,
            ..
        }) = entry
        else {
            let observed = "the fault targeted no cluster node";
            return Err(infra_error(
                "infra/kube-node-missing",
                format!("the cluster nodes of fault {fault}"),
                observed,
            ));
        };
        let known: BTreeSet<&NodeName> = network.nodes.keys().collect();
        let mut observed = Vec::new();
        for kube_node in &kube_nodes {
            let evidence = |state| KubeNodeEvidence {
                name: kube_node.clone(),
                state,
            };
            if let KubeNodeDisruption::Fail(outage) = how {
                observed.push(evidence(
                    kube_nodes::verify_outage(kube_node, &handle.cluster.name, outage).await?,
                ));
                continue;
            }
            if restored {
                kube_nodes::verify_schedulable(&handle.api, kube_node).await?;
                observed.push(evidence(KubeNodeState::Schedulable));
                continue;
            }
            kube_nodes::verify_cordoned(&handle.api, kube_node, &self.shared.namespace).await?;
            if how == KubeNodeDisruption::Cordon {
                observed.push(evidence(KubeNodeState::Cordoned));
                continue;
            }
            if let Some(node) =
                (network.pods).with_view(|view| kube_nodes::nodes_on(view, kube_node, &known).next().cloned())
            {
                return Err(node_infra_error(
                    "infra/kube-node-state",
                    &node,
                    format!("no pod of the network on {kube_node} while it is drained"),
                    "the node's pod is still there",
                ));
            }
            observed.push(evidence(KubeNodeState::Drained));
        }
        Ok(observed)
    }

    async fn revert_kube_node_fault(&self, fault: &str) -> Result<(), InfraError> {
        let entry = lock(&self.shared.kube_node_faults).get(fault).cloned();
        let Some(KubeNodeFault {
            action: how,
            kube_nodes,
            nodes,
            ..
        }) = entry
        else {
            return Ok(());
        };
        let handle = self.cluster_handle().await?;
        let (api, namespace) = (&handle.api, self.shared.namespace.as_str());
        let restoring = kube_nodes
            .iter()
            .map(|kube_node| kube_nodes::restore(api, kube_node, namespace));
        try_join_all(restoring).await?;
        match lock(&self.shared.kube_node_faults).entry(fault.to_owned()) {
            // Keep the entry: a probe will check that the cluster nodes are schedulable again.
            Entry::Occupied(mut entry) if how == KubeNodeDisruption::Cordon => entry.get_mut().restored = true,
            Entry::Occupied(entry) => drop(entry.remove()),
            Entry::Vacant(_) => {}
        }
        if how == KubeNodeDisruption::Fail(Outage::Pause) {
            // A pause does not restart the containers.
            lock(&self.shared.expected_restarts).retain(|node, _| !nodes.contains(node));
        }
        Ok(())
    }

    async fn do_destroy(&self, how: Teardown) -> Vec<String> {
        let shared = &self.shared;
        shared.torn_down.store(true, std::sync::atomic::Ordering::Relaxed);
        drop(lock(&shared.watch_task).take());
        drop(lock(&shared.dump_task).take());
        if let Some(deletions) = shared.deletions() {
            deletions.stop();
        }
        lock(&shared.locked).clear();
        if let Some(holder) = shared.lease_holder.get() {
            holder.begin_teardown();
        }
        let handle = shared.cluster_handle.get();
        // A repeated teardown request (no grace period) skips the dump.
        if let (Some(handle), Some(_), true) = (handle, shared.network.get(), how.grace > Ms(0)) {
            let dump = logs::dump(&handle.client, &shared.namespace, &shared.options.run_dir);
            drop(tokio::time::timeout(FINAL_LOGS_TIMEOUT, dump).await);
        }
        if let Some(network) = shared.network.get()
            && let Some(logs) = &*network.logs.lock().await
        {
            logs.begin_teardown();
        }
        let left = match (shared.reaper.get(), handle) {
            (Some(reaper), Some(_)) => reaper.teardown(teardown::DEFAULT_TIMEOUT).await,
            // Without a cluster handle, only the cluster itself can have been created.
            (Some(reaper), None) if reaper.creates_cluster() => reaper.teardown(teardown::DEFAULT_TIMEOUT).await,
            (Some(reaper), None) => {
                if let Err(error) = reaper.dismiss().await {
                    tracing::debug!("{error}");
                }
                Vec::new()
            }
            (None, Some(handle)) => {
                Box::pin(teardown::remove(
                    &handle.api,
                    &shared.namespace,
                    teardown::DEFAULT_TIMEOUT,
                ))
                .await
            }
            (None, None) => return Vec::new(),
        };
        if let Some(holder) = shared.lease_holder.get() {
            holder.kill().await;
        }
        if let Some(network) = shared.network.get()
            && let Some(logs) = network.logs.lock().await.take()
        {
            for missing in logs.finish(FINAL_LOGS_TIMEOUT).await {
                tracing::debug!("{missing}");
            }
        }
        lock(&shared.port_forwards).clear();
        left
    }
}

impl UdpProber for Kubernetes {
    async fn request<T: DeserializeOwned + Send>(&self, node: &str, probe: UdpProbe) -> Result<T, InfraError> {
        self.request_first(node, SupervisorRequest::Udp(probe)).await
    }

    fn pod_ip(&self, node: &str) -> Option<String> {
        self.shared
            .network()
            .ok()?
            .pods
            .with_view(|view| view.pod_of(node)?.ip.clone())
    }
}

impl Shared {
    async fn connect_cluster(&self) -> Result<ClusterHandle, InfraError> {
        let KubernetesOptions {
            exe, settings, flags, ..
        } = &self.options;
        if self.torn_down.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(infra_error(
                "infra/supervisor-setup",
                "a run that is in progress",
                "the run was already torn down",
            ));
        }
        let cluster = provider::choose_async(settings, flags).await?;
        if self.options.outages {
            kube_nodes::check_outage_supported(&cluster)?;
        }
        if cluster.provider == Provider::Existing || cluster.created {
            // Every pod needs the agent, so check for it before creating anything.
            image::Agent::choose(settings, &image::Platform::assume(cluster.provider), exe)?;
        }
        if let Err(error) = std::fs::create_dir_all(self.logs()) {
            return Err(infra_error(
                "infra/run-directory",
                "the log directory can be created",
                error.to_string(),
            ));
        }
        // Start the reaper before creating anything that it must delete, including the cluster.
        let log = self.logs().join(REAPER_LOG);
        let reaper = Reaper::spawn(exe, &log, self.reaper_setup(&cluster)?, self.records.clone()).await?;
        // This function succeeds only once.
        drop(self.reaper.set(reaper));
        if cluster.created {
            cluster.create(&self.options.run_id).await?;
        }
        let client = cluster.client().await?;
        provider::server_version(&client, provider::API_SERVER_TIMEOUT).await?;
        if self.agents_only {
            access::require_attach_agents(&client).await?;
        } else {
            access::require(&client, &self.namespace).await?;
        }
        if self.options.agent_requirements.any() {
            access::require_node_agents(&client).await?;
        }
        if !self.options.dedicated.is_empty() || self.options.outages {
            access::require_kube_nodes(&client).await?;
        }
        let api = Api::new(client.clone()).in_context(&cluster.context);
        let credentials = Box::pin(credentials::read(&api, &settings.pull_secrets)).await?;
        let pin = Box::pin(self.find_pin(&api)).await?;
        Ok(ClusterHandle {
            cluster,
            client,
            api,
            credentials,
            pin,
        })
    }

    /// Returns the cluster node to which the storage class restricts the pods. Fails if the steps need more than one
    /// cluster node.
    async fn find_pin(&self, api: &Api) -> Result<Option<storage::Pin>, InfraError> {
        if self.agents_only {
            return Ok(None);
        }
        let class = self.options.settings.storage_class.as_deref();
        match storage::Pin::find(api, self.options.persistence, class).await? {
            Some(pin) if !self.options.dedicated.is_empty() => Err(pin.conflict()),
            pin => Ok(pin),
        }
    }

    /// Registers the run with the node agents for the given pods, deploying the agents if necessary.
    async fn join_agents(
        &self,
        handle: &ClusterHandle,
        (namespace, pods): (&str, PodWatcher),
        options: &objects::Options,
    ) -> Result<NodeAgents, InfraError> {
        let run = (options.run.as_str(), self.namespace.as_str());
        let deployment = node_agents::AgentConfig {
            agent_command: options.agent_command.clone(),
            image: options.own_image.clone(),
            secrets: objects::pull_secret_copies(options, node_agents::SYSTEM),
        };
        let key = node_agents::register(&handle.api, run, &deployment).await?;
        NodeAgents::new(
            &handle.api,
            (run.0, namespace),
            &key,
            pods,
            options.lease,
            self.records.clone(),
        )
        .await
    }

    fn reaper_setup(&self, cluster: &Cluster) -> Result<reaper::Setup, InfraError> {
        let failed = |error: std::io::Error| {
            infra_error(
                "infra/supervisor-setup",
                "a directory for the run registry",
                error.to_string(),
            )
        };
        Ok(reaper::Setup {
            run: self.options.run_id.clone(),
            scenario: self.options.scenario.clone(),
            owner: std::process::id(),
            run_dir: self.options.run_dir.clone(),
            state_dir: state_dir().map_err(failed)?,
            cluster: ClusterLocation {
                kubeconfig: cluster.kubeconfig.clone(),
                kubeconfig_files: kubeconfig::files(cluster.kubeconfig.as_deref()),
                context: cluster.context.clone(),
                namespace: self.namespace.clone(),
                created: cluster.created.then(|| cluster.name.clone()),
            },
            expiry: expiry()?,
            renewal: Ms(expiry()?.0 / 4).min(reaper::RENEWAL),
        })
    }

    /// Builds and loads the missing images. Returns the options for the objects, and the images of each spec in
    /// `later`.
    async fn object_options(
        &self,
        handle: &ClusterHandle,
        specs: &[NodeSpec],
        later: Vec<NodeSpec>,
    ) -> Result<(objects::Options, Vec<(NodeSpec, Images)>), InfraError> {
        let KubernetesOptions {
            exe,
            run_id,
            scenario,
            settings,
            persistence,
            lease,
            voting,
            min_available,
            dedicated: alone,
            ..
        } = &self.options;
        let mut groups = vec![specs.to_vec()];
        groups.extend(later.iter().map(|spec| vec![spec.clone()]));
        let prepare = images::Images::prepare((&handle.cluster, &handle.client), settings, exe, groups);
        let (built, mut images) = Box::pin(prepare).await?;
        let options = objects::Options {
            run: run_id.clone(),
            scenario: scenario.clone(),
            owner: Some(owner()),
            namespace: self.namespace.clone(),
            settings: settings.clone(),
            persistence: *persistence,
            lease: *lease,
            agent_command: vec![trialnet_agent::binary::AGENT_PATH.to_owned()],
            arch: built.required_arch(),
            own_image: built.agent,
            images: images.remove(0),
            credentials: handle.credentials.clone(),
            voting: voting.clone(),
            min_available: *min_available,
            dedicated: alone.clone(),
            reserved_kube_nodes: Vec::new(),
            pinned_to: handle.pin.as_ref().map(|pin| pin.hostname.clone()),
            shapes: Vec::new(),
            token_digest: token_digest(&self.control_token),
            expires: Some(reaper::expires_in(expiry()?)),
        };
        Ok((options, later.into_iter().zip(images).collect()))
    }

    fn watch_deletions(&self, handle: &ClusterHandle, pods: &PodWatcher) {
        self.deletions.get_or_init(|| {
            let deletions = Arc::new(Deletions::new(handle.api.clone(), pods.clone(), self.records.clone()));
            let watched = Arc::clone(&deletions);
            let task = tokio::spawn(Box::pin(async move { watched.watch().await }));
            (deletions, AbortOnDropHandle::new(task))
        });
    }

    fn deletions(&self) -> Option<&Arc<Deletions>> {
        self.deletions.get().map(|(deletions, _)| deletions)
    }

    /// Opens the control connection to a component's supervisor.
    fn open_control(
        &self,
        handle: &ClusterHandle,
        pods: &PodWatcher,
        spec: &NodeSpec,
        index: usize,
        component: &str,
    ) -> Control {
        let (client, pods, namespace) = (handle.client.clone(), pods.clone(), self.namespace.clone());
        let (pod, port) = (objects::pod_name(&spec.name), objects::control_port(index));
        let name = component.to_owned();
        let connect: Connect = Arc::new(move || {
            let (client, pods, namespace) = (client.clone(), pods.clone(), namespace.clone());
            let (pod, name) = (pod.clone(), name.clone());
            Box::pin(async move {
                let uid = pods
                    .wait_until(Duration::from_secs(1), |view| match view.pods.get(&pod) {
                        None => Err(format!("pod {pod} does not exist")),
                        Some(found) => match container(found, &name).map(|container| &container.state) {
                            Some(State::Running { .. }) => Ok(found.uid.clone()),
                            other => Err(format!("container {name} of pod {pod} is not running: {other:?}")),
                        },
                    })
                    .await
                    .map_err(|reason| (RpcFailure::Refused, reason))?;
                let bytes = port_forward::connect(client, &namespace, &pod, port).await?;
                // A port-forward addresses the pod by name, not by UID.
                if pods.get(&pod).is_none_or(|found| found.uid != uid) {
                    return Err((RpcFailure::Opening, format!("pod {pod} was replaced while connecting")));
                }
                Ok((uid, Box::new(bytes) as Box<dyn ByteStream>))
            })
        });
        let before_exit = self.deletions().cloned().map(|deletions| -> BeforeExit {
            let node = spec.name.clone();
            Arc::new(move |terminated| {
                let (deletions, node) = (Arc::clone(&deletions), node.clone());
                Box::pin(async move {
                    match terminated {
                        Some(uid) => deletions.await_cause(&node, &uid).await,
                        None => deletions.check().await,
                    }
                })
            })
        });
        let peer = Peer {
            node: spec.name.clone(),
            component: component.to_owned(),
            token: self.control_token.clone(),
            before_exit,
        };
        Control::open(peer, connect, self.records.clone())
    }

    fn network(&self) -> Result<&Network, InfraError> {
        self.network
            .get()
            .ok_or_else(|| infra_error("infra/io", "a deployed network", "no network has been deployed yet"))
    }

    fn node(&self, name: &str) -> Result<&Node, InfraError> {
        self.network()?
            .nodes
            .get(name)
            .ok_or_else(|| node_infra_error("infra/io", name, "a deployed node", "no node has this name"))
    }

    /// Returns the identity of a component's container, and whether it is running.
    fn incarnation(&self, node: &str, component: &str) -> Option<(ContainerIdentity, bool)> {
        let pods = &self.network.get()?.pods;
        pods.with_view(|view| {
            let pod = view.pod_of(node)?;
            let container = container(pod, component)?;
            let identity = ContainerIdentity {
                pod_uid: pod.uid.clone(),
                container_id: container.id.clone(),
                restarts: container.restarts,
            };
            Some((identity, matches!(container.state, State::Running { .. })))
        })
    }

    fn container_runs(&self, node: &str, component: &str) -> bool {
        self.incarnation(node, component).is_some_and(|(_, runs)| runs)
    }

    fn incarnations(&self, node: &Node) -> Vec<Option<(ContainerIdentity, bool)>> {
        (node.spec.components.iter())
            .map(|component| self.incarnation(&node.spec.name, &component.name))
            .collect()
    }

    /// Notes that a step terminates this node's containers, so that their downtime is not reported as an error.
    fn expect_restart(&self, name: &str) {
        if let Ok(node) = self.node(name) {
            let containers = self
                .incarnations(node)
                .into_iter()
                .flatten()
                .map(|(identity, _)| identity)
                .collect();
            lock(&self.expected_restarts).insert(name.to_owned(), containers);
        }
    }

    /// Clears the expected restart of each node whose containers are all running again after a replacement.
    fn clear_completed_restarts(&self, network: &Network) {
        lock(&self.expected_restarts).retain(|name, before| {
            let Some(node) = network.nodes.get(name) else {
                return false;
            };
            let now = self.incarnations(node);
            let runs = now.iter().all(|identity| matches!(identity, Some((_, true))));
            let changed = now.iter().flatten().any(|(identity, _)| !before.contains(identity));
            !(runs && changed)
        });
    }

    /// Renews the supervisors' leases. A supervisor that is not reached reverts its faults and reports that.
    ///
    /// A renewal takes the same path as a poll, to a nearly idle process that shares its CPU with the node. A late
    /// response therefore means a slow path or a starved container, and RPC failures during that time are not the
    /// node's fault.
    async fn renew_supervisors(&self) {
        let Some(network) = self.network.get() else { return };
        let sent_at = Instant::now();
        let mut renewals = Vec::new();
        for (name, node) in &network.nodes {
            for (component, control) in node.spec.components.iter().zip(&node.controls) {
                if control.status().connected {
                    renewals.push(self.renew_supervisor(name, &component.name, control));
                }
            }
        }
        let last = join_all(renewals).await.into_iter().flatten().max();
        let last = last.unwrap_or(sent_at);
        let mut pending_since = lock(&self.renewal_pending_since);
        let since = pending_since
            .filter(|_| last - sent_at > SLOW_RENEWAL)
            .unwrap_or(sent_at);
        *pending_since = (last - sent_at >= RENEW_TIMEOUT).then_some(since);
        // An in-cluster observer does not poll over this path.
        if last - since > SLOW_RENEWAL && self.observer.get().is_none() {
            self.record(Record::PollDelay {
                by: Ms::from(last - since),
                interval: Ms::from(RENEW_TIMEOUT),
            });
        }
    }

    /// Renews one lease and returns when the wait ended. Returns `None` if the container is gone or expected to
    /// restart.
    async fn renew_supervisor(&self, node: &str, component: &str, control: &Control) -> Option<Instant> {
        let restart_expected = || lock(&self.expected_restarts).contains_key(node);
        let before = self
            .incarnation(node, component)
            .filter(|(_, runs)| *runs && !restart_expected());
        drop(
            control
                .request_within::<()>(SupervisorRequest::Renew, RENEW_TIMEOUT)
                .await,
        );
        let unchanged = before.is_some() && before == self.incarnation(node, component);
        (unchanged && control.status().connected && !restart_expected()).then(Instant::now)
    }

    fn record(&self, record: Record) {
        // The receiver is closed once the run is over.
        drop(self.records.send(record));
    }

    fn logs(&self) -> PathBuf {
        self.options.run_dir.join("logs")
    }

    fn port_forward(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        let mut tunnels = lock(&self.port_forwards);
        let key = (node.to_owned(), port.to_owned());
        if let Some(forward) = tunnels.get(&key) {
            return Ok(forward.endpoint());
        }
        let unknown = || {
            node_infra_error(
                "infra/io",
                node,
                "a reserved port",
                format!("{node} has no port {port}"),
            )
        };
        let handle = self.cluster_handle.get().ok_or_else(unknown)?;
        let (addresses, _) = self.reserved.get().ok_or_else(unknown)?;
        let number = addresses
            .nodes
            .get(node)
            .and_then(|node| node.ports.get(port))
            .ok_or_else(unknown)?;
        let forward = port_forward::open(
            handle.client.clone(),
            &self.namespace,
            &objects::pod_name(node),
            *number,
        )?;
        let endpoint = forward.endpoint();
        tunnels.insert(key, forward);
        Ok(endpoint)
    }
}

impl Node {
    /// Returns the control connections of all components, or of the named one.
    fn select_controls(&self, component: Option<&str>) -> Result<Vec<&Control>, InfraError> {
        let components = self.spec.components.iter().zip(&self.controls);
        let found: Vec<&Control> = components
            .filter(|(known, _)| component.is_none_or(|component| known.name == component))
            .map(|(_, control)| control)
            .collect();
        if found.is_empty() {
            let observed = format!(
                "the node has {}",
                self.spec
                    .components
                    .iter()
                    .map(|c| c.name.as_str())
                    .collect::<Vec<_>>()
                    .join(", ")
            );
            let expected = format!("a component {}", component.unwrap_or("of any name"));
            return Err(node_infra_error("infra/io", &self.spec.name, expected, observed));
        }
        Ok(found)
    }
}

/// Returns the namespace's time to live.
fn expiry() -> Result<Ms, InfraError> {
    match env::expiry() {
        Ok(configured) => Ok(configured.unwrap_or(reaper::EXPIRY)),
        Err(error) => Err(infra_error(
            "infra/supervisor-setup",
            "a valid namespace expiry",
            error.to_string(),
        )),
    }
}

#[async_trait]
impl Deployer for Kubernetes {
    async fn prepare_environment(&self) -> Result<(), InfraError> {
        self.cluster_handle().await.map(drop)
    }

    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let addresses = objects::addresses(requests, links)?;
        // Detect cluster problems before rendering anything.
        self.cluster_handle().await?;
        drop(self.shared.reserved.set((addresses.clone(), links.to_vec())));
        Ok(addresses)
    }

    async fn run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        self.do_run_job(job).await
    }

    async fn prepare_replacements(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        // Their images are built and loaded together with the others.
        drop(self.shared.replacement_specs.set(specs.to_vec()));
        Ok(())
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        self.do_apply(specs).await
    }

    fn pending_reason(&self) -> String {
        match self.shared.network.get() {
            Some(network) => network.pods.with_view(watch::describe_pending),
            None => "images are still being built and loaded".to_owned(),
        }
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        let evicted =
            (self.shared.network.get()).and_then(|network| network.pods.with_view(watch::NamespaceView::eviction));
        let directories = vec![self.shared.options.run_dir.clone()];
        trialnet_agent::host::check(directories, None).await.or(evicted)
    }

    fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            volumes: Some(this.clone()),
            mounts: Some(this.clone()),
            stressors: Some(this.clone()),
            pods: Some(this.clone()),
            cluster: Some(this.clone()),
            observer: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        self.do_destroy(teardown).await
    }
}

impl ObserverHost for Kubernetes {
    fn add_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        // Validate the observer before creating any of its objects.
        let none = (Addresses::default(), Vec::new());
        let (addresses, _) = self.shared.reserved.get().unwrap_or(&none);
        objects::observer::file(observer, addresses)?;
        drop(self.shared.observer.set(observer.clone()));
        let shared = Arc::downgrade(&self.shared);
        Ok(Arc::new(move || {
            let handle = shared.upgrade().and_then(|shared| {
                let client = shared.cluster_handle.get()?.client.clone();
                Some((client, shared.namespace.clone()))
            });
            Box::pin(async move {
                let (client, namespace) = handle.ok_or("not connected to a cluster yet")?;
                let pod = objects::pod_name(objects::observer::NAME);
                let opened = port_forward::connect(client, &namespace, &pod, objects::observer::PORT).await;
                opened
                    .map(|bytes| Box::new(bytes) as Box<dyn ByteStream>)
                    .map_err(|(_, reason)| reason.into())
            })
        }))
    }
}

#[async_trait]
impl Nodes for Kubernetes {
    async fn control(&self, node: &str, op: ProcessOp<'_>) -> Result<(), InfraError> {
        match op {
            ProcessOp::Start => self.do_start(node).await,
            ProcessOp::Replace(spec) => self.do_replace(spec).await,
            ProcessOp::Stop(grace) => {
                let timeout = grace.duration() + REQUEST_TIMEOUT;
                self.send_command(node, None, SupervisorRequest::Stop(grace), timeout)
                    .await
            }
            ProcessOp::Kill(component) => self.terminate(node, component, SupervisorRequest::Kill).await,
            ProcessOp::Crash(component) => {
                self.shared.expect_restart(node);
                self.terminate(node, component, SupervisorRequest::Crash).await
            }
            ProcessOp::Pause => {
                self.send_command(node, None, SupervisorRequest::Pause, REQUEST_TIMEOUT)
                    .await
            }
            ProcessOp::Resume => {
                self.send_command(node, None, SupervisorRequest::Resume, REQUEST_TIMEOUT)
                    .await
            }
        }
    }

    async fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        self.do_state(node).await
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        self.shared.port_forward(node, port)
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        self.shared.logs().join(format!("{node}.{component}.log"))
    }

    async fn sync_logs(&self, node: &str) -> Result<(), InfraError> {
        let syncing = self
            .shared
            .network()?
            .logs
            .lock()
            .await
            .as_ref()
            .map(|logs| logs.sync(node));
        let syncing = syncing.ok_or_else(|| InfraError::new(InfraCode::Io, "the logs are not being streamed"))?;
        syncing.await.map_err(|reason| InfraError::new(InfraCode::Io, reason))
    }

    async fn renew_leases(&self) -> Result<(), InfraError> {
        let agents = async {
            match self.shared.packets.get() {
                Some(packets) => packets.renew(RENEW_TIMEOUT).await,
                None => Ok(()),
            }
        };
        if let Some(holder) = self.shared.lease_holder.get() {
            holder.renew().await;
        }
        tokio::join!(agents, self.shared.renew_supervisors()).0
    }
}

#[async_trait]
impl Links for Kubernetes {
    async fn set_links(&self, state: &LinkState) -> Result<(), InfraError> {
        // Apply both even if one fails: an unreachable supervisor must not keep packet rules in force.
        let shaped = self.do_shape(&state.shapes).await;
        shaped.and(self.do_filter(&state.packets).await)
    }

    async fn probe_links(&self, links: &[LinkId], options: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        self.do_probe(links, options).await
    }

    async fn probe_packets(
        &self,
        pairs: &[(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> Result<Vec<PacketEvidence>, InfraError> {
        udp_probe::probe(self, pairs, burst).await
    }

    async fn probe_traffic(&self, nodes: &[NodeName]) -> Result<Option<Traffic>, InfraError> {
        self.do_traffic(nodes).await
    }
}

#[async_trait]
impl Volumes for Kubernetes {
    async fn wipe(&self, node: &str) -> Result<(), InfraError> {
        self.send_command(node, None, SupervisorRequest::Wipe, REQUEST_TIMEOUT)
            .await
    }

    async fn corrupt(&self, node: &str, damages: &[Damage]) -> Result<(), InfraError> {
        self.request_first(node, SupervisorRequest::Corrupt(damages.to_vec()))
            .await
    }

    async fn copy(&self, node: &str, op: &SnapshotOp) -> Result<(), InfraError> {
        self.request_first(node, SupervisorRequest::Copy(op.clone())).await
    }

    async fn read(&self, node: &str, file: &str) -> Result<String, InfraError> {
        self.request_first(node, SupervisorRequest::Read(file.to_owned())).await
    }

    async fn digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        self.request_first(node, SupervisorRequest::Digests(pattern.to_owned()))
            .await
    }
}

#[async_trait]
impl Mounts for Kubernetes {
    async fn set_read_only(&self, node: &str, read_only: bool) -> Result<(), InfraError> {
        self.do_lock_volume(node, read_only).await
    }

    async fn probe_volume(&self, node: &str) -> Result<Vec<VolumeEvidence>, InfraError> {
        self.do_probe_volume(node).await
    }
}

#[async_trait]
impl Stressors for Kubernetes {
    async fn set_stressors(&self, node: &str, stressors: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        self.do_stress(node, stressors).await
    }

    async fn probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        self.do_probe_stress(node, fault).await
    }
}

#[async_trait]
impl Pods for Kubernetes {
    async fn remove_pod(&self, node: &str, removal: Removal) -> Result<(), InfraError> {
        match removal {
            // The budget may briefly refuse an eviction that it normally allows.
            Removal::Evict => self.evict_all(&[node.to_owned()], BLOCKED_DRAIN_TIME).await,
            removal => self.do_remove(node, removal).await,
        }
    }

    async fn wait_for_replacement(&self, node: &str) -> Result<Replacement, InfraError> {
        self.do_wait_for_replacement(node).await
    }
}

#[async_trait]
impl ClusterFaults for Kubernetes {
    async fn disrupt_kube_nodes(
        &self,
        fault: &str,
        nodes: &[NodeName],
        disruption: KubeNodeDisruption,
    ) -> Result<(), InfraError> {
        self.inject_kube_node_fault(fault, nodes, disruption).await
    }

    async fn probe_kube_nodes(&self, fault: &str) -> Result<Vec<KubeNodeEvidence>, InfraError> {
        self.verify_kube_node_fault(fault).await
    }

    async fn restore_kube_nodes(&self, fault: &str) -> Result<(), InfraError> {
        self.revert_kube_node_fault(fault).await
    }

    async fn pause_api_server(&self, duration: Ms) -> Result<(), InfraError> {
        let handle = self.cluster_handle().await?;
        let run = (self.shared.namespace.as_str(), handle.cluster.name.as_str());
        api_outage::pause_api_server(&handle.api, &handle.client, run, duration).await
    }
}

/// Returns how a container changed, or `None` if it did not. The flags tell whether it is running.
fn replacement(
    before: Option<&(ContainerIdentity, bool)>,
    now: Option<&(ContainerIdentity, bool)>,
) -> Option<Replacement> {
    let uid = |identity: &ContainerIdentity| identity.pod_uid.clone();
    Some(match (before, now) {
        (Some((before, _)), None) => Replacement::PodDeleted { old: uid(before) },
        (Some((before, _)), Some((now, _))) if before.pod_uid != now.pod_uid => Replacement::PodReplaced {
            old: uid(before),
            new: uid(now),
        },
        (Some((before, _)), Some((now, _))) if before.container_id != now.container_id => {
            Replacement::ContainerRestarted { restarts: now.restarts }
        }
        (Some((_, true)), Some((_, false))) => Replacement::ContainerExited,
        (None, Some((now, true))) => Replacement::PodCreated { new: uid(now) },
        _ => return None,
    })
}

fn container<'a>(pod: &'a watch::Pod, name: &str) -> Option<&'a watch::Container> {
    pod.containers
        .iter()
        .find(|container| !container.init && container.name == name)
}

/// Returns the run's owner as `user@host pid`, for people who inspect the cluster.
fn owner() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    let user = user.map_or_else(|| "unknown".to_owned(), |user| user.name);
    let host = std::fs::read_to_string("/etc/hostname").unwrap_or_default();
    format!("{user}@{} {}", host.trim(), std::process::id())
}

/// Returns the state directory. Unit tests get a temporary one instead of the user's.
fn state_dir() -> std::io::Result<PathBuf> {
    #[cfg(test)]
    {
        let directory = trialnet_testutil::state_dir();
        std::fs::create_dir_all(&directory).map(|()| directory)
    }
    #[cfg(not(test))]
    trialnet_agent::registry::state_dir()
}
