//! Attach mode: existing pods are the nodes of a run. Trialnet watches them, connects to them and injects faults, but
//! never modifies their objects.
//!
//! Nothing is created, labeled or annotated, so nothing has to be restored. When a fault deletes a pod, its controller
//! recreates it under the same name (a StatefulSet) or a new one (a Deployment); [`PodBindings`] tracks each node from
//! pod to pod. The pods have no supervisor. Instead, the node agents ([`crate::lifecycle::node_agents`]) cut links and pause or
//! kill processes, under leases that the kernel enforces, and run probes from inside the pods.

pub mod claim;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use k8s_openapi::api::core::v1;
use tokio::sync::{OnceCell, mpsc};
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::node_agent::protocol::AgentRequest;
use trialnet_chain::endpoint::Endpoint;
use trialnet_engine::backend::{
    Deployer, LinkState, Links, NodeOps, Nodes, Pods, ProcessOp, Stressors, Teardown, async_trait,
};
use trialnet_model::error::{InfraCode, InfraError, infra_error, node_infra_error};
use trialnet_model::labels::Selector;
use trialnet_model::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst};
use trialnet_model::process::{ComponentState, ContainerIdentity, NodeState, Replacement, RunState, StressEvidence};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::spec::{Addresses, Job, JobOutput, NodeAddresses, NodeRequest, NodeSpec};
use trialnet_model::{Attach, AttachGroup, Ms, NodeName, Persistence, Removal, Stress, labels};

use crate::api::access;
use crate::api::deletions::Deletions;
use crate::api::logs::{self, Logs};
use crate::api::port_forward::{self, PortForward};
use crate::api::watch::{self, Container, CrashedContainer, NamespaceView, PodWatcher, State, Terminated};
use crate::api::{Api, Cause, Failure};
use crate::attach::claim::Claim;
use crate::faults::agents::NodeAgents;
use crate::faults::packet_links::{AgentProbe, PacketRules};
use crate::faults::udp_probe::{self};
use crate::{
    API_LOST_AFTER, FINAL_LOGS_TIMEOUT, Kubernetes, KubernetesOptions, RENEW_TIMEOUT, REQUEST_TIMEOUT, lock, provider,
};

/// Timeout for the initial pod listing.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// How often pods are checked. Some conditions are errors only after they have lasted for a while.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The mapping from nodes to pods. A node keeps its binding while its pods are replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodBindings(Vec<PodBinding>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct PodBinding {
    node: NodeName,
    /// Selects the pods that may be bound to the node.
    selector: Selector,
    pod: String,
    uid: String,
    owner: Option<String>,
    workload: Option<String>,
    /// The container names, which are known even while the node has no pod.
    containers: Vec<String>,
    /// The UIDs of the node's previous pods.
    previous_uids: BTreeSet<String>,
    /// The IDs of containers that exited before the run attached. `restarts` has the restart counts at that time, by
    /// container name.
    exited_before_attach: BTreeSet<String>,
    restarts: BTreeMap<String, u32>,
    /// The UID of the node's pod when the run attached.
    initial_uid: String,
}

impl PodBindings {
    /// Binds nodes to pods in natural order of the pod names. Replacement pods must match `selector`.
    #[must_use]
    pub fn new(nodes: &[NodeName], selector: &Selector, mut pods: Vec<watch::Pod>) -> Self {
        pods.sort_by(|one, other| natural_cmp(&one.name, &other.name));
        let bindings = nodes.iter().zip(pods).map(|(node, pod)| {
            let mut binding = PodBinding {
                node: node.clone(),
                selector: selector.clone(),
                pod: String::new(),
                uid: String::new(),
                owner: None,
                workload: None,
                containers: Vec::new(),
                previous_uids: BTreeSet::new(),
                exited_before_attach: (pod.containers.iter())
                    .filter_map(|container| Some(container.last.as_ref()?.id.clone()))
                    .collect(),
                restarts: (pod.containers.iter())
                    .map(|container| (container.name.clone(), container.restarts))
                    .collect(),
                initial_uid: pod.uid.clone(),
            };
            binding.bind(&pod);
            binding
        });
        Self(bindings.collect())
    }

    /// Returns the UID of a node's most recent pod.
    #[must_use]
    pub fn uid(&self, node: &str) -> Option<&str> {
        self.binding(node).map(|binding| binding.uid.as_str())
    }

    /// Rebinds nodes whose pods are terminating or gone. Prefers a pod with the same name, then the same owner, then
    /// the same workload (a rollout gives a Deployment a new ReplicaSet), then one of an unknown workload.
    pub fn rebind(&mut self, pods: &BTreeMap<String, watch::Pod>) {
        let is_bound = |bindings: &[PodBinding], pod: &watch::Pod| {
            let knows = |binding: &PodBinding| binding.uid == pod.uid || binding.previous_uids.contains(&pod.uid);
            bindings.iter().any(knows)
        };
        for index in 0..self.0.len() {
            let binding = &self.0[index];
            if pods.values().any(|pod| pod.uid == binding.uid && is_live(pod)) {
                continue;
            }
            let is_candidate =
                |pod: &&watch::Pod| is_live(pod) && binding.selector.matches(&pod.labels) && !is_bound(&self.0, pod);
            let mut free: Vec<&watch::Pod> = pods.values().filter(is_candidate).collect();
            free.sort_by(|one, other| natural_cmp(&one.name, &other.name));
            let same_name = free.iter().find(|pod| pod.name == binding.pod);
            let same_owner = || {
                free.iter()
                    .find(|pod| pod.owner.is_some() && pod.owner == binding.owner)
            };
            let same_workload = || {
                free.iter()
                    .find(|pod| pod.workload.is_some() && pod.workload == binding.workload)
            };
            // An extra pod of a known workload either replaces one of that workload's pods or is surplus.
            let known = |pod: &watch::Pod| {
                let has_same_owner = |binding: &PodBinding| {
                    (binding.owner.is_some() && binding.owner == pod.owner)
                        || (binding.workload.is_some() && binding.workload == pod.workload)
                };
                self.0.iter().any(has_same_owner)
            };
            let unknown_workload = || free.iter().find(|pod| !known(pod));
            if let Some(pod) = same_name
                .or_else(same_owner)
                .or_else(same_workload)
                .or_else(unknown_workload)
            {
                self.0[index].bind(pod);
            }
        }
    }

    /// Sets each pod's node. Also clears exits of running containers that happened before the run attached.
    pub fn assign_nodes(&self, pods: &mut BTreeMap<String, watch::Pod>) {
        for pod in pods.values_mut() {
            let binding =
                (self.0.iter()).find(|binding| binding.uid == pod.uid || binding.previous_uids.contains(&pod.uid));
            pod.node = binding.map(|binding| binding.node.clone());
            let predates_attach =
                |ended: &Terminated| binding.is_some_and(|binding| binding.exited_before_attach.contains(&ended.id));
            let first = binding.filter(|binding| binding.initial_uid == pod.uid);
            for container in &mut pod.containers {
                let before = first.and_then(|binding| binding.restarts.get(&container.name));
                container.initial_restarts = before.copied().unwrap_or_default();
                if matches!(container.state, State::Running { .. }) {
                    container.last = container.last.take().filter(|ended| !predates_attach(ended));
                }
            }
        }
    }

    fn binding(&self, node: &str) -> Option<&PodBinding> {
        self.0.iter().find(|binding| binding.node == node)
    }
}

impl PodBinding {
    fn bind(&mut self, pod: &watch::Pod) {
        if !self.uid.is_empty() {
            self.previous_uids.insert(std::mem::take(&mut self.uid));
        }
        self.pod.clone_from(&pod.name);
        self.uid.clone_from(&pod.uid);
        self.owner.clone_from(&pod.owner);
        self.workload.clone_from(&pod.workload);
        self.containers = main_containers(pod).map(|container| container.name.clone()).collect();
    }
}

/// Returns whether a pod is neither terminating nor terminated. Controllers leave terminated pods in place.
fn is_live(pod: &watch::Pod) -> bool {
    !pod.deleting && !matches!(pod.phase.as_str(), "Succeeded" | "Failed")
}

/// Returns a pod's containers, excluding init containers.
fn main_containers(pod: &watch::Pod) -> impl Iterator<Item = &Container> {
    pod.containers.iter().filter(|container| !container.init)
}

/// Compares names in natural order: `node-2` before `node-10`.
fn natural_cmp(one: &str, other: &str) -> Ordering {
    let key = |text: &str| {
        let mut parts: Vec<(bool, u128, String)> = Vec::new();
        for char in text.chars() {
            let digit = char.is_ascii_digit();
            match parts.last_mut() {
                Some((is_digit, _, part)) if *is_digit == digit => part.push(char),
                _ => parts.push((digit, 0, char.to_string())),
            }
        }
        for (_, number, part) in parts.iter_mut().filter(|(digit, ..)| *digit) {
            *number = part.parse().unwrap_or(u128::MAX);
        }
        parts
    };
    key(one).cmp(&key(other)).then_with(|| one.cmp(other))
}

/// The backend for attached pods. Clones share the same state.
#[derive(Clone)]
pub struct Attached {
    shared: Arc<Shared>,
}

struct Shared {
    options: KubernetesOptions,
    attach: Attach,
    records: mpsc::UnboundedSender<Record>,
    cluster_handle: OnceCell<ClusterHandle>,
    reserved: OnceLock<(PodBindings, Addresses)>,
    links: OnceLock<Vec<LinkId>>,
    network: OnceLock<Network>,
    /// Port-forwards, by node and port name.
    port_forwards: Mutex<BTreeMap<(NodeName, String), PortForward>>,
    /// The UIDs of pods that a step deleted, and the IDs of containers that a step killed.
    expected_exits: Mutex<BTreeSet<String>>,
    /// The backend that registers this run with the node agents, if the plan needs them.
    agent_backend: Option<Kubernetes>,
    agents: OnceLock<NodeAgents>,
    rules: PacketRules,
    /// Nodes that a step has paused at any time.
    paused: Mutex<BTreeSet<NodeName>>,
    watch_task: Mutex<Option<AbortOnDropHandle<()>>>,
    torn_down: std::sync::atomic::AtomicBool,
}

struct ClusterHandle {
    client: kube::Client,
    api: Api,
}

struct Network {
    pods: PodWatcher,
    deletions: Deletions,
    logs: tokio::sync::Mutex<Option<Logs>>,
    versions: BTreeMap<NodeName, String>,
    /// The observed containers, by node and container name.
    containers: Mutex<BTreeMap<(NodeName, String), TrackedContainer>>,
}

/// The last observed state of a container.
#[derive(Clone, Debug, Default)]
struct TrackedContainer {
    pod: String,
    uid: String,
    id: String,
    generation: u32,
    running: bool,
    /// Whether its start was recorded. Until then it is not shown as running, so that no consequence is recorded before
    /// the start.
    reported: bool,
}

impl Attached {
    /// Creates a backend for one run on the pods that `attach` selects. Unsolicited pod events are sent to `records`.
    /// Pods are not listed before [`Deployer::reserve`].
    #[must_use]
    pub fn new(options: KubernetesOptions, attach: Attach, records: mpsc::UnboundedSender<Record>) -> Self {
        let needed = options.agent_requirements.any();
        let agent_backend = needed.then(|| Kubernetes::agents_only(options.clone(), records.clone()));
        Self {
            shared: Arc::new(Shared {
                options,
                attach,
                records,
                cluster_handle: OnceCell::new(),
                reserved: OnceLock::new(),
                links: OnceLock::new(),
                network: OnceLock::new(),
                port_forwards: Mutex::default(),
                expected_exits: Mutex::default(),
                agent_backend,
                agents: OnceLock::new(),
                rules: PacketRules::default(),
                paused: Mutex::default(),
                watch_task: Mutex::default(),
                torn_down: std::sync::atomic::AtomicBool::new(false),
            }),
        }
    }

    async fn do_reserve(&self, requests: &[NodeRequest]) -> Result<Addresses, InfraError> {
        let shared = &self.shared;
        let handle = shared.cluster_handle().await?;
        let Attach {
            namespace, selector, ..
        } = &shared.attach;
        let pods = handle.api.list::<v1::Pod>(Some(namespace), selector).await;
        let pods = pods.map_err(Failure::into_infra_error)?.into_iter();
        let pods: Vec<_> = pods.map(|pod| watch::convert_pod(pod, None)).filter(is_live).collect();
        let nodes: Vec<_> = requests.iter().map(|requests| requests.node.clone()).collect();
        let bindings = bind_pods(&handle.api, &shared.attach, &nodes, &pods)?;
        let addresses = requests.iter().map(|requests| {
            let ports = requests.ports.iter().map(|port| (port.name.to_string(), port.number));
            let of = NodeAddresses {
                ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                ports: ports.collect(),
                volumes: BTreeMap::new(),
            };
            (requests.node.clone(), of)
        });
        let addresses = Addresses {
            nodes: addresses.collect(),
            links: BTreeMap::new(),
        };
        drop(shared.reserved.set((bindings, addresses.clone())));
        Ok(addresses)
    }

    async fn do_apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        let shared = &self.shared;
        let handle = shared.cluster_handle().await?;
        let Some((bindings, _)) = shared.reserved.get() else {
            return Err(infra_error(
                "infra/io",
                "the pods have been discovered",
                "they have not been listed yet",
            ));
        };
        let Attach {
            namespace, selector, ..
        } = &shared.attach;
        let pods = PodWatcher::spawn_attached(&handle.api, namespace, selector, bindings.clone());
        let logs = Logs::spawn(handle.client.clone(), namespace, pods.clone(), &shared.options.run_dir)
            .map_err(|error| infra_error("infra/run-directory", "log files can be created", error.to_string()))?;
        let read = |view: &NamespaceView| {
            if view.synced {
                Ok(())
            } else {
                Err("the pod watch has not synced yet".to_owned())
            }
        };
        let synced = pods.wait_until(SYNC_TIMEOUT, read).await;
        synced.map_err(|observed| {
            infra_error(
                "infra/cluster-unreachable",
                format!("the pods of {namespace}"),
                observed,
            )
        })?;
        let network = Network {
            deletions: Deletions::new(handle.api.clone(), pods.clone(), shared.records.clone()),
            pods,
            logs: tokio::sync::Mutex::new(Some(logs)),
            versions: specs
                .iter()
                .filter_map(|spec| Some((spec.name.clone(), spec.components.first()?.version.clone())))
                .collect(),
            containers: Mutex::default(),
        };
        if shared.network.set(network).is_err() {
            return Err(infra_error(
                "infra/io",
                "the network is attached only once",
                "it was already attached",
            ));
        }
        if let Some(agent_backend) = &shared.agent_backend {
            let pods = shared.network()?.pods.clone();
            let agents =
                Box::pin(agent_backend.connect_agents_for(&Claim::of(&shared.attach), namespace, pods)).await?;
            agents
                .wait_until_ready(shared.options.agent_requirements, shared.options.start)
                .await?;
            // A network is applied only once.
            drop(shared.agents.set(agents));
            if shared.options.agent_requirements.packets {
                self.check_connectivity().await?;
            }
        }
        let (me, runtime) = (Arc::clone(shared), tokio::runtime::Handle::current());
        *lock(&shared.watch_task) = Some(AbortOnDropHandle::new(
            runtime.spawn(Box::pin(async move { me.watch().await })),
        ));
        Ok(())
    }

    /// Checks that pods can reach each other on arbitrary ports, which link probes use. Otherwise every cut would
    /// appear to be permanent.
    async fn check_connectivity(&self) -> Result<(), InfraError> {
        let links: Vec<LinkId> = self.shared.links.get().into_iter().flatten().take(8).cloned().collect();
        // Pods that are not running are reported elsewhere, and a slow pod does not imply a blocked port.
        let Ok(observed) = self.do_probe(&links, &Ms::secs(3).into()).await else {
            return Ok(());
        };
        if observed.is_empty() || observed.iter().any(|link| link.first_byte.is_some()) {
            return Ok(());
        }
        Err(infra_error(
            "infra/attach-pods",
            "pods that can reach each other on any port, as link probes require",
            format!(
                "no two pods in {} could connect to each other: a NetworkPolicy may allow only the chain's ports; \
                 allow all traffic between the pods, or remove the link faults",
                self.shared.attach.namespace
            ),
        ))
    }

    async fn do_remove(&self, node: &str, how: Removal) -> Result<(), InfraError> {
        let shared = &self.shared;
        let handle = shared.cluster_handle().await?;
        let network = shared.network()?;
        let Some(current) = network.pods.with_view(|view| view.pod_of(node).cloned()) else {
            return Err(node_infra_error(
                "infra/io",
                node,
                "a pod to remove",
                "the node currently has no pod",
            ));
        };
        check_removable(node, &current, shared.options.persistence)?;
        let (pod, uid) = (current.name, current.uid);
        lock(&shared.expected_exits).insert(uid.clone());
        let remove = Box::pin(handle.api.remove_pod(&shared.attach.namespace, (&pod, &uid), how));
        let done = network.deletions.expect_while(&uid, remove).await;
        if done.is_err() {
            lock(&shared.expected_exits).remove(&uid);
        }
        done.map_err(Failure::into_infra_error)
    }

    /// Kills a node's processes; the kubelet restarts them.
    async fn do_crash(&self, node: &str, component: Option<&str>) -> Result<(), InfraError> {
        let shared = &self.shared;
        let agents = shared.agents(Some(node), "killing a process in")?;
        let resumes = |view: &NamespaceView| view.pod_of(node).is_none_or(|pod| pod.restarts_with_data);
        if !shared.network()?.pods.with_view(resumes) {
            return Err(node_infra_error(
                "infra/attach-pods",
                node,
                "a pod whose processes can be killed",
                "its containers are not restarted (`restartPolicy: Never`), or have no volume and would lose their \
                 data"
                    .to_owned(),
            ));
        }
        let target = agents.target(node, component)?;
        let ids = target.ids();
        // The pod watch may see the exit before the response arrives.
        lock(&shared.expected_exits).extend(ids.iter().cloned());
        let done = agents.kill(&target, REQUEST_TIMEOUT).await;
        if done.is_err() {
            lock(&shared.expected_exits).retain(|id| !ids.contains(id));
        }
        done
    }

    async fn set_paused(&self, node: &str, on: bool) -> Result<(), InfraError> {
        let shared = &self.shared;
        let agents = shared.agents(Some(node), "pausing a process in")?;
        lock(&shared.paused).insert(node.to_owned());
        agents.set_paused(node, on, REQUEST_TIMEOUT).await
    }

    async fn do_stress(&self, node: &str, all: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        match self.shared.agents.get() {
            Some(agents) => agents.stress(node, all, REQUEST_TIMEOUT).await,
            None if all.is_empty() => Ok(()),
            None => Err(self.shared.unsupported(Some(node), "CPU stress in")),
        }
    }

    async fn do_probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        let agents = self.shared.agents(Some(node), "CPU stress in")?;
        let target = agents.target(node, None)?;
        let request = AgentRequest::MeasureStress {
            containers: target.ids(),
            fault: fault.to_owned(),
        };
        let observed: Vec<_> = agents.request(&target.host, &request, REQUEST_TIMEOUT).await?;
        let each = target.containers.into_iter().zip(observed);
        Ok(each
            .map(|((component, _), observed)| StressEvidence { component, observed })
            .collect())
    }

    /// Sends the merged link and packet rules to the node agents.
    async fn apply_packet_rules(&self) -> Result<(), InfraError> {
        let (shapes, slow) = self.shared.rules.merged();
        match self.shared.agents.get() {
            Some(agents) => agents.set_packet_rules(&shapes, &slow, REQUEST_TIMEOUT).await,
            None if shapes.is_empty() && slow.is_empty() => Ok(()),
            None => Err(self.shared.unsupported(None, "cutting links between")),
        }
    }

    async fn do_state(&self, node: &str) -> Result<NodeState, InfraError> {
        let mut state = self.shared.state(node)?;
        // The pod status is sufficient for processes that were never paused.
        let was_paused = lock(&self.shared.paused).contains(node);
        let Some(agents) = self.shared.agents.get().filter(|_| was_paused) else {
            return Ok(state);
        };
        let Ok(target) = agents.target(node, None) else {
            return Ok(state);
        };
        let request = AgentRequest::Processes {
            pod: target.pod.clone(),
            containers: target.ids(),
        };
        let observed: Vec<Option<(u32, RunState)>> = agents.request(&target.host, &request, REQUEST_TIMEOUT).await?;
        for ((name, _), observed) in target.containers.iter().zip(observed) {
            let known = (state.components.iter_mut()).find(|known| known.name == *name && known.run != RunState::Gone);
            if let Some(known) = known {
                known.pid = observed.map(|(pid, _)| pid);
                known.run = observed.map_or(RunState::Gone, |(_, run)| run);
            }
        }
        Ok(state)
    }

    async fn do_wait_for_replacement(&self, node: &str) -> Result<Replacement, InfraError> {
        let mut pods = self.shared.network()?.pods.clone();
        let before = pods.with_view(|view| incarnations(view, node));
        loop {
            let now = pods.with_view(|view| incarnations(view, node));
            let mut both = before.iter().zip(&now);
            if let Some(observed) = both.find_map(|(before, now)| crate::replacement(before.as_ref(), now.as_ref())) {
                return Ok(observed);
            }
            pods.changed().await;
        }
    }

    /// Returns a prober that runs inside the pods. An error names `node`, if given.
    fn probe(&self, node: Option<&str>) -> Result<AgentProbe<'_>, InfraError> {
        Ok(AgentProbe {
            agents: self.shared.agents(node, "probing links between")?,
            pods: &self.shared.network()?.pods,
        })
    }

    async fn do_probe(&self, links: &[LinkId], options: &LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        self.probe(None)?.links(links, options).await
    }

    /// Stops the watch and the log streams, and deregisters the run from the node agents. The pods are not modified.
    async fn detach(&self, how: Teardown) -> Vec<String> {
        let shared = &self.shared;
        shared.torn_down.store(true, std::sync::atomic::Ordering::Relaxed);
        drop(lock(&shared.watch_task).take());
        if let Some(network) = shared.network.get()
            && let Some(logs) = network.logs.lock().await.take()
        {
            for missing in logs.finish(FINAL_LOGS_TIMEOUT).await {
                tracing::debug!("{missing}");
            }
        }
        lock(&shared.port_forwards).clear();
        match &shared.agent_backend {
            Some(agent_backend) => Box::pin(agent_backend.do_destroy(how)).await,
            None => Vec::new(),
        }
    }
}

impl Shared {
    async fn cluster_handle(&self) -> Result<&ClusterHandle, InfraError> {
        self.cluster_handle
            .get_or_try_init(|| Box::pin(self.connect_cluster()))
            .await
    }

    async fn connect_cluster(&self) -> Result<ClusterHandle, InfraError> {
        let KubernetesOptions { settings, flags, .. } = &self.options;
        if self.torn_down.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(infra_error(
                "infra/io",
                "a run that is in progress",
                "the run was already torn down",
            ));
        }
        if flags.create {
            return Err(infra_error(
                "infra/cluster-config",
                "the cluster that runs the pods of `attach`",
                "`--create` creates an empty cluster; remove the flag",
            ));
        }
        let cluster = provider::choose_async(settings, flags).await?;
        let client = cluster.client().await?;
        provider::server_version(&client, provider::API_SERVER_TIMEOUT).await?;
        let namespace = &self.attach.namespace;
        access::require_attach(&client, namespace).await?;
        let api = Api::new(client.clone()).in_context(&cluster.context);
        match api.get::<v1::Namespace>(None, namespace).await {
            Ok(Some(_)) => {}
            Ok(None) => {
                return Err(infra_error(
                    "infra/object-missing",
                    format!("the namespace {namespace}, named in `attach`"),
                    format!(
                        "it does not exist in context {}; `{}` lists the namespaces",
                        cluster.context,
                        api.kubectl(None, "get namespaces")
                    ),
                ));
            }
            // Permission to read the pods does not imply permission to read the namespace.
            Err(failure) if failure.cause == Cause::Forbidden => {}
            Err(failure) => return Err(failure.into_infra_error()),
        }
        Ok(ClusterHandle { client, api })
    }

    fn network(&self) -> Result<&Network, InfraError> {
        let none = || infra_error("infra/io", "an attached network", "no network has been attached yet");
        self.network.get().ok_or_else(none)
    }

    /// Records container starts and exits, and reports each pod error once.
    async fn watch(&self) {
        let (Some(network), Some(handle)) = (self.network.get(), self.cluster_handle.get()) else {
            return;
        };
        let mut pods = network.pods.clone();
        let mut reported = BTreeSet::new();
        let mut lost = Some(Box::pin(provider::wait_until_unreachable(
            &handle.client,
            API_LOST_AFTER,
        )));
        loop {
            let mut events = Vec::new();
            let to_check: Vec<NodeName> = pods.with_view(|view| {
                let mut known = lock(&network.containers);
                let mut to_check = Vec::new();
                for (node, version) in &network.versions {
                    let is_expected = |known: &TrackedContainer| {
                        let ended = lock(&self.expected_exits);
                        ended.contains(&known.uid) || ended.contains(watch::strip_runtime_prefix(&known.id))
                    };
                    collect_changes(view, node, version, &mut known, &is_expected, &mut events);
                    // A pod that a step deleted may take a while to come back.
                    let runs = view.pod_of(node).is_some_and(|pod| pod.is_running());
                    let targeted = (known.iter()).any(|((name, _), known)| name == node && is_expected(known));
                    if runs || !targeted {
                        to_check.push(node.clone());
                    }
                }
                to_check
            });
            network.deletions.check().await;
            for change in events {
                self.record_change(handle, change).await;
            }
            lock(&network.containers)
                .values_mut()
                .for_each(|known| known.reported = true);
            if let Some(error) = pods.diagnose_nodes(&handle.client, &to_check).await
                && reported.insert((error.code.clone(), error.node.clone()))
            {
                self.record(error.into());
            }
            let changed = tokio::time::timeout(CHECK_INTERVAL, pods.changed());
            match &mut lost {
                None => drop(changed.await),
                Some(waiting) => tokio::select! {
                    _ = changed => {}
                    error = waiting => {
                        self.record(error.into());
                        lost = None;
                    }
                },
            }
        }
    }

    /// Returns the node agents, or an error that `what` is unsupported without them.
    fn agents(&self, node: Option<&str>, operation: &str) -> Result<&NodeAgents, InfraError> {
        self.agents.get().ok_or_else(|| self.unsupported(node, operation))
    }

    /// Records a change. For an unexpected exit, adds the last log lines if they are still available.
    async fn record_change(&self, handle: &ClusterHandle, change: Change) {
        let Change {
            node,
            mut event,
            crashed,
        } = change;
        if let (
            NodeEvent::Exited {
                tail, cause, signal, ..
            },
            Some(crashed),
        ) = (&mut event, crashed)
        {
            let log = logs::exit_log(&handle.client, &self.attach.namespace, &crashed).await;
            (*tail, *cause) = (log.tail(), log.cause_of_exit(*signal));
        }
        self.record(Record::Node { node, event });
    }

    fn record(&self, record: Record) {
        // The receiver is closed once the run is over.
        drop(self.records.send(record));
    }

    fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        let network = self.network()?;
        let known = lock(&network.containers);
        let components = network.pods.with_view(|view| {
            let pod = view.pod_of(node);
            let names = view
                .seats
                .as_ref()
                .and_then(|bindings| bindings.binding(node))
                .map(|binding| &binding.containers);
            let component = |name: &String| {
                let container = pod.and_then(|pod| pod.container(name));
                let runs = container.filter(|container| matches!(container.state, State::Running { .. }));
                let known = known.get(&(node.to_owned(), name.clone()));
                let is_reported =
                    |container: &Container| known.is_some_and(|known| known.reported && known.id == container.id);
                let runs = runs.is_some_and(is_reported);
                ComponentState {
                    name: name.clone(),
                    pid: None,
                    generation: known.map_or(0, |known| known.generation),
                    run: if runs { RunState::Running } else { RunState::Gone },
                    container: pod.zip(container).map(|(pod, container)| ContainerIdentity {
                        pod_uid: pod.uid.clone(),
                        container_id: container.id.clone(),
                        restarts: container.restarts,
                    }),
                }
            };
            names.map(|names| names.iter().map(component).collect::<Vec<_>>())
        });
        match components {
            Some(components) => Ok(NodeState { components }),
            None => Err(node_infra_error(
                "infra/io",
                node,
                "an attached node",
                "no node has this name",
            )),
        }
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        let mut tunnels = lock(&self.port_forwards);
        let key = (node.to_owned(), port.to_owned());
        if let Some(forward) = tunnels.get(&key) {
            return Ok(forward.endpoint());
        }
        let known = self
            .reserved
            .get()
            .and_then(|(_, addresses)| addresses.nodes.get(node)?.ports.get(port));
        let (Some(number), Some(handle), Some(network)) = (known, self.cluster_handle.get(), self.network.get()) else {
            let observed = format!("{node} has no port {port}");
            return Err(node_infra_error("infra/io", node, "a reserved port", observed));
        };
        let (pods, name) = (network.pods.clone(), node.to_owned());
        let pod = move || {
            let binding = |view: &NamespaceView| {
                view.seats
                    .as_ref()
                    .and_then(|bindings| bindings.binding(&name))
                    .map(|binding| binding.pod.clone())
            };
            pods.with_view(binding).unwrap_or_default()
        };
        let forward = port_forward::open_dynamic(handle.client.clone(), &self.attach.namespace, node, *number, pod)?;
        let endpoint = forward.endpoint();
        tunnels.insert(key, forward);
        Ok(endpoint)
    }

    /// Returns the error for an operation that attached pods do not support.
    fn unsupported(&self, node: Option<&str>, operation: &str) -> InfraError {
        InfraError {
            node: node.map(str::to_owned),
            ..infra_error(
                "infra/unsupported",
                format!("support for {operation} the attached pods in {}", self.attach.namespace),
                "this requires a supervisor in the pod, which attached pods do not have; use another fault, or let \
                 trialnet deploy the nodes",
            )
        }
    }
}

/// Checks that a node's pod is recreated after deletion, and keeps its data unless the scenario declares that it is
/// lost.
fn check_removable(node: &str, pod: &watch::Pod, persistence: Persistence) -> Result<(), InfraError> {
    let refused = |observed: String| {
        Err(node_infra_error(
            "infra/attach-pods",
            node,
            "a pod that can be removed",
            observed,
        ))
    };
    if pod.owner.is_none() {
        return refused(format!(
            "{} would not be recreated: no controller owns it; kill its process instead, with `restart = \"kubelet\"`",
            pod.name
        ));
    }
    if !pod.has_persistent_volume && !persistence.is_lost(true) {
        return refused(format!(
            "the data of {} would be lost: it has no persistent volume; if that is intended, set `persistence = \
             \"memory\"` on the network and `wipe = true` on the step",
            pod.name
        ));
    }
    Ok(())
}

/// Returns the identity of each of a node's containers and whether it is running; `None` if it does not exist.
fn incarnations(view: &NamespaceView, node: &str) -> Vec<Option<(ContainerIdentity, bool)>> {
    let names = view
        .seats
        .as_ref()
        .and_then(|bindings| bindings.binding(node))
        .map(|binding| binding.containers.as_slice());
    let pod = view.pod_of(node);
    let incarnation = |name: &String| {
        let (pod, container) = (pod?, pod?.container(name)?);
        let identity = ContainerIdentity {
            pod_uid: pod.uid.clone(),
            container_id: container.id.clone(),
            restarts: container.restarts,
        };
        Some((identity, matches!(container.state, State::Running { .. })))
    };
    names.unwrap_or_default().iter().map(incarnation).collect()
}

/// An event on a node.
struct Change {
    node: NodeName,
    event: NodeEvent,
    /// The container whose last log lines explain the exit.
    crashed: Option<CrashedContainer>,
}

/// Appends a node's container starts and exits to `changes`, and updates `known`. `expected` returns whether a step
/// terminated a container.
fn collect_changes(
    view: &NamespaceView,
    node: &NodeName,
    version: &str,
    known: &mut BTreeMap<(NodeName, String), TrackedContainer>,
    expected: &dyn Fn(&TrackedContainer) -> bool,
    changes: &mut Vec<Change>,
) {
    let Some(binding) = view.seats.as_ref().and_then(|bindings| bindings.binding(node)) else {
        return;
    };
    let pod = view.pod_of(node);
    for name in &binding.containers {
        let known = known.entry((node.clone(), name.clone())).or_default();
        let now = pod.and_then(|pod| pod.container(name).map(|container| (pod, container)));
        let runs = now.is_some_and(|(_, container)| matches!(container.state, State::Running { .. }));
        let id = now.map(|(_, container)| container.id.clone()).unwrap_or_default();
        if known.running && !(runs && id == known.id) {
            let ended = now.and_then(|(_, container)| termination_of(container, &known.id));
            let expected = expected(known);
            let crashed = now
                .filter(|(pod, _)| pod.uid == known.uid && !expected)
                .map(|_| CrashedContainer {
                    pod: known.pod.clone(),
                    container: name.clone(),
                    restarted: runs,
                });
            changes.push(Change {
                node: node.clone(),
                event: NodeEvent::Exited {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    code: ended.map(|ended| ended.code),
                    signal: ended.and_then(|ended| ended.signal),
                    requested: expected,
                    tail: Vec::new(),
                    cause: None,
                },
                crashed,
            });
            known.running = false;
        }
        if runs && id != known.id {
            let (pod, _) = now.expect("the container is running");
            *known = TrackedContainer {
                pod: pod.name.clone(),
                uid: pod.uid.clone(),
                id,
                generation: known.generation + 1,
                running: true,
                reported: false,
            };
            changes.push(Change {
                node: node.clone(),
                event: NodeEvent::Started {
                    component: name.clone(),
                    pid: 0,
                    generation: known.generation,
                    version: version.to_owned(),
                },
                crashed: None,
            });
        }
    }
}

/// Returns how the container with this ID terminated, if the pod status still has it.
fn termination_of<'a>(container: &'a Container, id: &str) -> Option<&'a Terminated> {
    let now = match &container.state {
        State::Terminated(ended) => Some(ended),
        State::Running { .. } | State::Waiting { .. } => None,
    };
    now.or(container.last.as_ref()).filter(|ended| ended.id == id)
}

/// Binds the pods to the nodes of each group.
fn bind_pods(api: &Api, attach: &Attach, nodes: &[NodeName], pods: &[watch::Pod]) -> Result<PodBindings, InfraError> {
    let all = [AttachGroup {
        selector: String::new(),
        nodes: nodes.to_vec(),
    }];
    let parts = if attach.parts.is_empty() {
        &all
    } else {
        attach.parts.as_slice()
    };
    let mut bindings = Vec::new();
    let mut taken: BTreeMap<&str, &str> = BTreeMap::new();
    for AttachGroup { selector, nodes } in parts {
        // The selector was validated when the scenario was loaded.
        let parsed =
            labels::parse(selector).map_err(|wrong| infra_error("infra/attach-pods", "a label selector", wrong))?;
        let own: Vec<&watch::Pod> = pods.iter().filter(|pod| parsed.matches(&pod.labels)).collect();
        for pod in &own {
            if let Some(other) = taken.insert(&pod.name, selector) {
                let expected = format!("each pod in {} belongs to one group", attach.namespace);
                let observed = format!(
                    "{} is selected by {other} and by {selector}; make the selectors narrower",
                    pod.name
                );
                return Err(infra_error("infra/attach-pods", expected, observed));
            }
        }
        let own: Vec<watch::Pod> = own.into_iter().cloned().collect();
        if own.len() != nodes.len() {
            return Err(count_mismatch(api, attach, selector, nodes.len(), own));
        }
        bindings.extend(PodBindings::new(nodes, &parsed, own).0);
    }
    Ok(PodBindings(bindings))
}

/// Returns the error for a pod count that differs from the node count.
fn count_mismatch(
    api: &Api,
    attach: &Attach,
    selector: &str,
    requests: usize,
    mut pods: Vec<watch::Pod>,
) -> InfraError {
    let namespace = &attach.namespace;
    let selectors = [attach.selector.as_str(), selector];
    let selector = selectors
        .into_iter()
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join(",");
    pods.sort_by(|one, other| natural_cmp(&one.name, &other.name));
    let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).take(20).collect();
    let more = if pods.len() > names.len() { ", …" } else { "" };
    let found = match pods.len() {
        0 => "none".to_owned(),
        count => format!("{count}: {}{more}", names.join(", ")),
    };
    let command = api.kubectl(Some(namespace), &format!("get pods --selector '{selector}'"));
    infra_error(
        "infra/attach-pods",
        format!("{requests} pods in {namespace} matching {selector}, one per node of the scenario"),
        format!("{found}; change `count` or the selector; `{command}` lists the pods"),
    )
}

#[async_trait]
impl Deployer for Attached {
    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        // This is called only once.
        drop(self.shared.links.set(links.to_vec()));
        self.do_reserve(requests).await
    }

    async fn run_job(&self, _job: &Job) -> Result<JobOutput, InfraError> {
        Err(self.shared.unsupported(None, "running a job for"))
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        self.do_apply(specs).await
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        let evicted = (self.shared.network.get()).and_then(|network| network.pods.with_view(NamespaceView::eviction));
        let directories = vec![self.shared.options.run_dir.clone()];
        trialnet_agent::host::check(directories, None).await.or(evicted)
    }

    fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            stressors: Some(this.clone()),
            pods: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        self.detach(teardown).await
    }
}

#[async_trait]
impl Nodes for Attached {
    async fn control(&self, node: &str, op: ProcessOp<'_>) -> Result<(), InfraError> {
        let unsupported = |operation| Err(self.shared.unsupported(Some(node), operation));
        match op {
            ProcessOp::Start | ProcessOp::Replace(_) => unsupported("starting a process in"),
            ProcessOp::Stop(_) => unsupported("stopping a process in"),
            ProcessOp::Kill(_) => unsupported("keeping a process down in"),
            ProcessOp::Crash(component) => self.do_crash(node, component).await,
            ProcessOp::Pause => self.set_paused(node, true).await,
            ProcessOp::Resume => self.set_paused(node, false).await,
        }
    }

    async fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        self.do_state(node).await
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        self.shared.endpoint(node, port)
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        let first = |view: &NamespaceView| view.seats.as_ref()?.binding(node)?.containers.first().cloned();
        let container = self
            .shared
            .network
            .get()
            .and_then(|network| network.pods.with_view(first));
        let container = container.unwrap_or_else(|| component.to_owned());
        let logs = self.shared.options.run_dir.join("logs");
        logs.join(format!("{node}.{container}.log"))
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
        match self.shared.agents.get() {
            Some(agents) => agents.renew(RENEW_TIMEOUT).await,
            None => Ok(()),
        }
    }
}

#[async_trait]
impl Links for Attached {
    async fn set_links(&self, state: &LinkState) -> Result<(), InfraError> {
        self.shared.rules.set_shapes(&state.shapes);
        self.shared.rules.set_filters(&state.packets);
        self.apply_packet_rules().await
    }

    async fn probe_links(&self, links: &[LinkId], options: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        if links.is_empty() {
            return Ok(Vec::new());
        }
        self.do_probe(links, &options).await
    }

    async fn probe_packets(
        &self,
        pairs: &[(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> Result<Vec<PacketEvidence>, InfraError> {
        udp_probe::probe(&self.probe(None)?, pairs, burst).await
    }
}

#[async_trait]
impl Stressors for Attached {
    async fn set_stressors(&self, node: &str, stressors: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        self.do_stress(node, stressors).await
    }

    async fn probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        self.do_probe_stress(node, fault).await
    }
}

#[async_trait]
impl Pods for Attached {
    async fn remove_pod(&self, node: &str, removal: Removal) -> Result<(), InfraError> {
        self.do_remove(node, removal).await
    }

    async fn wait_for_replacement(&self, node: &str) -> Result<Replacement, InfraError> {
        self.do_wait_for_replacement(node).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, uid: &str, owner: &str) -> watch::Pod {
        watch::Pod {
            name: name.to_owned(),
            uid: uid.to_owned(),
            owner: Some(owner.to_owned()),
            phase: "Running".to_owned(),
            ..watch::Pod::default()
        }
    }

    fn view(pods: Vec<watch::Pod>) -> BTreeMap<String, watch::Pod> {
        pods.into_iter().map(|pod| (pod.name.clone(), pod)).collect()
    }

    fn nodes(count: usize) -> Vec<NodeName> {
        (0..count).map(|index| format!("validator-{index}")).collect()
    }

    fn bound_uids(bindings: &PodBindings) -> Vec<(&str, &str)> {
        bindings
            .0
            .iter()
            .map(|binding| (binding.node.as_str(), binding.uid.as_str()))
            .collect()
    }

    #[test]
    fn pods_are_bound_in_natural_order() {
        let pods = vec![pod("tm-10", "k", "s"), pod("tm-2", "b", "s"), pod("tm-01", "a", "s")];
        let bindings = PodBindings::new(&nodes(3), &Selector::default(), pods);
        assert_eq!(
            bound_uids(&bindings),
            [("validator-0", "a"), ("validator-1", "b"), ("validator-2", "k")]
        );
    }

    #[test]
    fn node_is_rebound_to_pod_with_same_name() {
        let mut bindings = PodBindings::new(
            &nodes(2),
            &Selector::default(),
            vec![pod("tm-0", "a", "s"), pod("tm-1", "b", "s")],
        );
        let mut pods = view(vec![pod("tm-0", "a", "s"), pod("tm-1", "b2", "s")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "b2")]);
        assert_eq!(pods["tm-1"].node.as_deref(), Some("validator-1"));
    }

    #[test]
    fn node_is_rebound_to_pod_with_same_owner() {
        let mut bindings = PodBindings::new(
            &nodes(2),
            &Selector::default(),
            vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")],
        );
        let mut going = pod("y-bbb", "b", "two");
        going.deleting = true;
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going.clone(), pod("x-new", "z", "one")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(
            bound_uids(&bindings)[1],
            ("validator-1", "b"),
            "another owner's pod is not a replacement"
        );
        assert_eq!(pods["x-new"].node, None);
        let mut pods = view(vec![pod("x-aaa", "a", "one"), going, pod("y-ccc", "c", "two")]);
        bindings.rebind(&pods);
        bindings.assign_nodes(&mut pods);
        assert_eq!(bound_uids(&bindings)[1], ("validator-1", "c"));
        assert_eq!(
            pods["y-bbb"].node.as_deref(),
            Some("validator-1"),
            "its log still belongs to the node"
        );
        // A previous pod is never mistaken for a new one.
        bindings.rebind(&view(vec![pod("x-aaa", "a", "one"), pod("y-bbb", "b", "two")]));
        assert_eq!(bound_uids(&bindings)[1], ("validator-1", "c"));
    }

    #[test]
    fn rollout_rebinds_nodes_to_new_revision() {
        let owned_pod = |name: &str, uid: &str, owner: &str, workload: &str| watch::Pod {
            workload: Some(workload.to_owned()),
            ..pod(name, uid, owner)
        };
        let (x, y) = ("Deployment/x", "Deployment/y");
        let old = [owned_pod("x-1-a", "a", "x1", x), owned_pod("y-1-b", "b", "y1", y)];
        let mut bindings = PodBindings::new(&nodes(2), &Selector::default(), old.to_vec());
        // The new pods exist before the old ones are deleted.
        let new = [owned_pod("x-2-c", "c", "x2", x), owned_pod("y-2-d", "d", "y2", y)];
        bindings.rebind(&view([old.clone(), new.clone()].concat()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "b")]);
        // The second old pod is deleted first.
        bindings.rebind(&view([&old[..1], &new[..]].concat()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "a"), ("validator-1", "d")]);
        bindings.rebind(&view(new.to_vec()));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c"), ("validator-1", "d")]);
        // A different workload takes over from y.
        let other = owned_pod("z-0", "e", "z", "StatefulSet/z");
        bindings.rebind(&view(vec![new[0].clone(), other]));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c"), ("validator-1", "e")]);
    }

    #[test]
    fn exits_before_attaching_are_ignored() {
        let ended = |id: &str| Terminated {
            id: id.to_owned(),
            reason: "OOMKilled".to_owned(),
            ..Terminated::default()
        };
        let with = |last: &str| watch::Pod {
            containers: vec![Container {
                name: "node".to_owned(),
                init: false,
                image: String::new(),
                id: "now".to_owned(),
                restarts: 1,
                ready: true,
                state: State::Running { since: None },
                last: Some(ended(last)),
                initial_restarts: 0,
            }],
            ..pod("tm-0", "a", "s")
        };
        let bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![with("old")]);
        for (last, forgotten) in [("old", true), ("new", false)] {
            let mut pods = view(vec![with(last)]);
            bindings.assign_nodes(&mut pods);
            assert_eq!(pods["tm-0"].containers[0].last.is_none(), forgotten, "{last}");
        }
    }

    #[test]
    fn pod_without_controller_or_volume_is_not_removed() {
        let owned_pod = watch::Pod {
            has_persistent_volume: true,
            ..pod("tm-0", "a", "s")
        };
        let refused = |pod: &watch::Pod, persistence| {
            check_removable("v-0", pod, persistence)
                .err()
                .map(|error| error.observed)
        };
        assert_eq!(refused(&owned_pod, Persistence::Volume), None);
        let unowned = watch::Pod {
            owner: None,
            ..owned_pod.clone()
        };
        assert!(
            refused(&unowned, Persistence::Volume)
                .unwrap()
                .contains("no controller owns it")
        );
        let ephemeral = watch::Pod {
            has_persistent_volume: false,
            ..owned_pod
        };
        assert!(
            refused(&ephemeral, Persistence::Volume)
                .unwrap()
                .contains("would be lost")
        );
        assert_eq!(refused(&ephemeral, Persistence::Memory), None);
    }

    #[tokio::test]
    async fn each_group_binds_its_own_pods() {
        let labelled = |name: &str, role: &str| watch::Pod {
            labels: BTreeMap::from([("role".to_owned(), role.to_owned())]),
            ..pod(name, name, role)
        };
        let part = |selector: &str, nodes: &[&str]| AttachGroup {
            selector: selector.to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
        };
        let attach = |parts| Attach {
            namespace: "chain".to_owned(),
            selector: String::new(),
            rpc_port: None,
            parts,
        };
        let (client, _) = crate::mock::server(|request| panic!("unexpected request for {}", request.path));
        let api = Api::new(client);
        let pods = [labelled("a", "full"), labelled("b", "validator"), labelled("c", "none")];
        let bind = |parts| bind_pods(&api, &attach(parts), &[], &pods);
        let mut good = bind(vec![part("role=validator", &["v-0"]), part("role=full", &["f-0"])]).unwrap();
        assert_eq!(bound_uids(&good), [("v-0", "b"), ("f-0", "a")]);
        // A pod of another group never replaces a deleted pod.
        good.rebind(&view(vec![labelled("a", "full"), labelled("d", "full")]));
        assert_eq!(bound_uids(&good), [("v-0", "b"), ("f-0", "a")]);
        let few = bind(vec![part("role=validator", &["v-0", "v-1"])]).unwrap_err();
        assert!(
            few.expected.contains("2 pods") && few.observed.contains("1: b"),
            "{few}"
        );
        let twice = bind(vec![
            part("role=full", &["f-0"]),
            part("role!=none,role!=validator", &["x-0"]),
        ]);
        assert!(
            twice.unwrap_err().observed.contains("a is selected by"),
            "one pod, two nodes"
        );
    }

    #[test]
    fn evicted_pod_loses_its_binding() {
        let mut bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![pod("y-bbb", "b", "two")]);
        let mut evicted = pod("y-bbb", "b", "two");
        evicted.phase = "Failed".to_owned();
        bindings.rebind(&view(vec![evicted, pod("y-ccc", "c", "two")]));
        assert_eq!(bound_uids(&bindings), [("validator-0", "c")]);
    }

    #[test]
    fn container_events_are_reported_once() {
        let container = |id: &str, state: State, last| Container {
            name: "node".into(),
            init: false,
            image: String::new(),
            id: id.into(),
            restarts: 0,
            ready: true,
            state,
            last,
            initial_restarts: 0,
        };
        let running = || State::Running { since: None };
        let with = |uid: &str, container: Container| {
            let mut pod = pod("tm-0", uid, "s");
            pod.containers = vec![container];
            pod
        };
        let first = with("a", container("c1", running(), None));
        let bindings = PodBindings::new(&nodes(1), &Selector::default(), vec![first.clone()]);
        let mut known = BTreeMap::new();
        let mut observe = |pods: Vec<watch::Pod>, ended: &str| {
            let mut reported = Vec::new();
            let mut view = NamespaceView {
                pods: view(pods),
                seats: Some(bindings.clone()),
                ..NamespaceView::default()
            };
            let NamespaceView {
                pods, seats: bindings, ..
            } = &mut view;
            let bindings = bindings.as_mut().unwrap();
            bindings.rebind(pods);
            bindings.assign_nodes(pods);
            let node = nodes(1).remove(0);
            let asked = |known: &TrackedContainer| known.uid == ended || known.id == ended;
            collect_changes(&view, &node, "1", &mut known, &asked, &mut reported);
            reported
                .into_iter()
                .map(|change| match change.event {
                    NodeEvent::Started { generation, .. } => format!("started {generation}"),
                    NodeEvent::Exited {
                        requested: asked, code, ..
                    } => format!("exited {asked} {code:?}"),
                    NodeEvent::Wiped | NodeEvent::Damaged { .. } => "lost".to_owned(),
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(observe(vec![first.clone()], ""), ["started 1"]);
        assert_eq!(observe(vec![first], ""), [""; 0]);
        let last = Terminated {
            id: "c1".into(),
            code: 2,
            ..Terminated::default()
        };
        let again = with("a", container("c2", running(), Some(last)));
        assert_eq!(observe(vec![again], ""), ["exited false Some(2)", "started 2"]);
        assert_eq!(observe(vec![], "a"), ["exited true None"]);
        assert_eq!(
            observe(vec![with("b", container("c3", running(), None))], "a"),
            ["started 3"]
        );
        let again = container("c4", running(), None);
        assert_eq!(
            observe(vec![with("b", again)], "c3"),
            ["exited true None", "started 4"],
            "a step terminated only the container"
        );
    }
}
