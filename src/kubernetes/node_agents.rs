//! Deploys and controls the node agents ([`trialnet_agent::node_agent`]), which inject packet faults into pods. In
//! attached pods they also pause and kill processes and run probes. The first run that needs the agents creates them,
//! all runs share them, and the last one deletes them.
//!
//! The agents are a DaemonSet in their own namespace, with a Secret from which each run derives its token. Runs
//! register in annotations of that namespace. The last run deletes it with a resource version precondition, so a run
//! that has just registered keeps its agents. The agents run only on cluster nodes that host pods of registered runs
//! (`placement`).

mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret, Service};
use kube::api::{ApiResource, DeleteParams, Preconditions};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::node_agent::protocol::{
    AgentRequest, AgentResponse, CpuStressor, DelayRule, EgressLimit, LossRule, PORT, PROTOCOL, PodRules, Reply, Rules,
    token,
};
use trialnet_agent::registry::GcReport;
use trialnet_agent::tamper::Tamper;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::link::{LinkShape, PROBER, PacketShape};
use trialnet_model::record::{Record, RpcFailure, json_line};
use trialnet_model::sync::lock;
use trialnet_model::{AgentRequirements, Ms, NodeName, PullPolicy, Stress};

use super::api::{Api, Cause, Failure, Manifest};
use super::gc::ClusterRun;
use super::objects::{Image, MANAGED_BY, MANAGER, Object};
use super::port_forward::{self, Connection};
use super::teardown;
use super::watch::{self, NamespaceView, PodWatcher, State};

/// The namespace of the node agents.
pub const SYSTEM: &str = "trialnet-system";
/// The label, with the value `true`, on that namespace and its objects.
pub const AGENTS: &str = "trialnet.dev/agents";
/// The name of the DaemonSet and of the Secret.
pub const NAME: &str = "trialnet-agent";
/// The prefix of a run's registration annotation. The run ID follows; the value is the run's namespace.
pub const REGISTERED: &str = "run.trialnet.dev/";

/// The name of the Secret's entry, and of the mounted file.
const KEY: &str = "key";
const KEY_DIR: &str = "/trialnet/key";
/// An agent's CPU request, which sets its share on a busy cluster node. The agent reverts faults, so the chain's pods
/// must not starve it.
const AGENT_CPU: &str = "100m";
/// Timeout for a run to register, including any wait for earlier agents to be deleted.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one request to an agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a busy cluster to open a port-forward to an agent, when a caller waits for the result. Other agents'
/// leases are not renewed meanwhile.
const PORT_FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the registered runs, each with its namespace.
fn registered(system: &Namespace) -> BTreeMap<String, String> {
    let annotations = system.annotations().iter();
    annotations
        .filter_map(|(key, value)| Some((key.strip_prefix(REGISTERED)?.to_owned(), value.clone())))
        .collect()
}

fn is_ours(system: &Namespace) -> bool {
    let labels = system.labels();
    labels.get(MANAGED_BY).is_some_and(|value| value == MANAGER) && labels.contains_key(AGENTS)
}

fn labels() -> Value {
    json!({ MANAGED_BY: MANAGER, AGENTS: "true" })
}

fn manifest<K: kube::Resource<DynamicType = ()>>(mut value: Value) -> Manifest {
    value["apiVersion"] = K::api_version(&()).into();
    value["kind"] = K::kind(&()).into();
    Manifest {
        resource: ApiResource::erase::<K>(&()),
        value,
    }
}

/// Builds the agents' namespace. Each run adds its own annotation later.
fn namespace() -> Manifest {
    let mut labels = labels();
    for mode in ["enforce", "warn", "audit"] {
        labels[format!("pod-security.kubernetes.io/{mode}")] = "privileged".into();
    }
    manifest::<Namespace>(json!({ "metadata": { "name": SYSTEM, "labels": labels } }))
}

/// The inputs for building the node agents' DaemonSet.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The command prefix that runs trialnet in its own image.
    pub agent_command: Vec<String>,
    /// Trialnet's own image.
    pub image: Image,
    /// The image's pull secrets, in the agents' namespace.
    pub secrets: Vec<Object>,
}

/// Builds the DaemonSet, initially on no cluster node. It tolerates every taint, since [`placement`] names its cluster
/// nodes.
fn daemon_set(
    AgentConfig {
        agent_command: own,
        image,
        secrets,
    }: &AgentConfig,
) -> Manifest {
    let secrets: Vec<Value> = secrets.iter().map(|secret| json!({ "name": secret.name() })).collect();
    let arguments = ["agent", "--key", &format!("{KEY_DIR}/{KEY}"), "--address", "$(POD_IP)"];
    let command: Vec<&str> = own.iter().map(String::as_str).chain(arguments).collect();
    let pull = match image.pull {
        PullPolicy::Always => "Always",
        PullPolicy::IfNotPresent => "IfNotPresent",
        PullPolicy::Never => "Never",
    };
    let container = json!({
        "name": "agent",
        "image": image.name,
        "imagePullPolicy": pull,
        "command": command,
        "env": [{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
        "resources": { "requests": { "cpu": AGENT_CPU, "memory": "16Mi" } },
        // It enters the network namespaces of other pods' processes.
        "securityContext": { "privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true },
        "volumeMounts": [{ "name": "key", "mountPath": KEY_DIR, "readOnly": true }],
    });
    manifest::<DaemonSet>(json!({
        "metadata": { "name": NAME, "namespace": SYSTEM, "labels": labels() },
        "spec": {
            "selector": { "matchLabels": { AGENTS: "true" } },
            "updateStrategy": { "type": "OnDelete" },
            "template": {
                "metadata": { "labels": labels() },
                "spec": {
                    "affinity": placement::affinity(&BTreeSet::new()),
                    "hostPID": true,
                    "imagePullSecrets": secrets,
                    "automountServiceAccountToken": false,
                    "enableServiceLinks": false,
                    "terminationGracePeriodSeconds": 1,
                    "tolerations": [{ "operator": "Exists" }],
                    "containers": [container],
                    "volumes": [{ "name": "key", "secret": { "secretName": NAME, "defaultMode": 0o400 } }],
                },
            },
        },
    }))
}

/// Returns the objects that the first run creates for the agents, with a placeholder for the random key.
#[must_use]
pub fn objects(config: &AgentConfig) -> Vec<Manifest> {
    let secrets = config.secrets.iter().map(Manifest::from);
    [namespace(), secret("REDACTED")]
        .into_iter()
        .chain(secrets)
        .chain([daemon_set(config)])
        .collect()
}

/// Builds the Secret from which each run derives its token.
fn secret(key: &str) -> Manifest {
    manifest::<Secret>(json!({
        "metadata": { "name": NAME, "namespace": SYSTEM, "labels": labels() },
        "stringData": { KEY: key },
    }))
}

/// Registers a run, given by its ID and its existing namespace, and creates the agents if needed. Returns the agents'
/// key.
///
/// # Errors
/// `infra/agent-timeout` if the agents' namespace is not trialnet's or cannot be created in time; any API failure.
pub async fn register(api: &Api, run: (&str, &str), config: &AgentConfig) -> Result<Vec<u8>, InfraError> {
    let deadline = Instant::now() + REGISTER_TIMEOUT;
    loop {
        let observed = match Box::pin(try_register(api, run, config)).await {
            Ok(Ok(key)) => return Ok(key),
            Ok(Err(observed)) => observed,
            // The namespace was deleted concurrently.
            Err(failure) if matches!(failure.cause, Cause::NamespaceGone | Cause::Missing | Cause::Conflict) => {
                failure.to_string()
            }
            Err(failure) => return Err(failure.into_infra_error()),
        };
        if Instant::now() + RETRY_DELAY >= deadline {
            let expected = format!(
                "the node agent namespace {SYSTEM} is ready within {}",
                Ms::from(REGISTER_TIMEOUT)
            );
            return Err(infra_error("infra/agent-timeout", expected, observed));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Makes one attempt to register. Returns the key, or the reason to retry.
async fn try_register(
    api: &Api,
    (run, own_namespace): (&str, &str),
    config: &AgentConfig,
) -> Result<Result<Vec<u8>, String>, Failure> {
    let uid = match api.get::<Namespace>(None, SYSTEM).await? {
        None => {
            // Create rather than apply, since another run may create it first.
            api.create(&namespace()).await?;
            return Ok(Err("it was just created".to_owned()));
        }
        Some(system) if !is_ours(&system) => {
            return Ok(Err(
                "it exists without trialnet's labels, so trialnet did not create it".to_owned(),
            ));
        }
        Some(system) if system.metadata.deletion_timestamp.is_some() => {
            return Ok(Err("it is still terminating after earlier runs".to_owned()));
        }
        Some(system) => system.uid(),
    };
    let annotations = json!({ format!("{REGISTERED}{run}"): own_namespace });
    let patch = json!({ "metadata": { "uid": uid, "annotations": annotations } });
    api.merge::<Namespace>(None, SYSTEM, &patch).await?;
    // No run deletes the namespace from here on, but one may just have done so.
    match api.get::<Namespace>(None, SYSTEM).await? {
        Some(system) if system.metadata.deletion_timestamp.is_none() && registered(&system).contains_key(run) => {}
        _ => return Ok(Err("it was deleted concurrently".to_owned())),
    }
    let Some(known) = api.get::<Secret>(Some(SYSTEM), NAME).await? else {
        let key: [u8; 32] = rand::random();
        // If another run creates the Secret first, its key is used.
        api.create(&secret(&hex::encode(key))).await?;
        return Ok(Err("the key was just created".to_owned()));
    };
    let Some(key) = known.data.unwrap_or_default().remove(KEY) else {
        return Ok(Err(format!("the Secret {NAME} has no {KEY}")));
    };
    if api.get::<DaemonSet>(Some(SYSTEM), NAME).await?.is_none() {
        for secret in &config.secrets {
            api.apply_one(&secret.into()).await?;
        }
        // Applying it would reset the placement of a run that was faster.
        api.create(&daemon_set(config)).await?;
    }
    Ok(Ok(key.0))
}

/// Returns the registered runs, each with its namespace.
///
/// # Errors
/// Any API failure.
pub async fn registered_runs(api: &Api) -> Result<BTreeMap<String, String>, Failure> {
    let system = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours);
    Ok(system.as_ref().map(registered).unwrap_or_default())
}

/// Deregisters a run, if it is registered. The last run deletes the agents and waits up to `timeout` for their
/// namespace to disappear. Returns a message for each leftover.
pub async fn deregister(api: &Api, run: &str, timeout: Duration) -> Vec<String> {
    match Box::pin(try_deregister(api, run, timeout)).await {
        Ok(left) => left,
        Err(failure) => vec![format!("node agents in {SYSTEM}: {failure}")],
    }
}

async fn try_deregister(api: &Api, run: &str, timeout: Duration) -> Result<Vec<String>, Failure> {
    let Some(system) = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours) else {
        return Ok(Vec::new());
    };
    let key = format!("{REGISTERED}{run}");
    if system.annotations().contains_key(&key) {
        let patch = json!({ "metadata": { "annotations": { key: null } } });
        api.merge::<Namespace>(None, SYSTEM, &patch).await?;
        // `gc` may lack the permission. The next update by another run then removes the agents that this one needed.
        if let Err(failure) = Box::pin(placement::update(api, None)).await {
            tracing::debug!("the placement of the agents was not updated: {failure}");
        }
    }
    // An unregistered run may still have created the namespace. A run that is about to register finds it deleted and
    // creates a new one.
    remove_unused(api, timeout).await
}

/// Removes the agents if no run uses them.
async fn remove_unused(api: &Api, timeout: Duration) -> Result<Vec<String>, Failure> {
    loop {
        let Some(system) = api.get::<Namespace>(None, SYSTEM).await? else {
            return Ok(Vec::new());
        };
        let terminating = system.metadata.deletion_timestamp.is_some();
        if !is_ours(&system) || !terminating && !registered(&system).is_empty() {
            return Ok(Vec::new());
        }
        if !terminating {
            let params = DeleteParams {
                preconditions: Some(Preconditions {
                    uid: system.uid(),
                    resource_version: system.resource_version(),
                }),
                ..DeleteParams::background()
            };
            match api.delete::<Namespace>(None, SYSTEM, &params).await {
                // Another run has registered, or is also deleting it.
                Err(failure) if failure.cause == Cause::Conflict => continue,
                done => done?,
            };
        }
        let uid = system.uid().unwrap_or_default();
        return Ok(Box::pin(teardown::wait_until_deleted(api, SYSTEM, uid, timeout)).await);
    }
}

/// Returns a summary of the agents' namespace if it exists and no registered run has a namespace any more.
///
/// # Errors
/// Any API failure.
pub async fn find_unused(api: &Api) -> Result<Option<ClusterRun>, Failure> {
    let system = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours);
    let Some(system) = system.filter(|system| system.metadata.deletion_timestamp.is_none()) else {
        return Ok(None);
    };
    let all = api.list::<Namespace>(None, &format!("{MANAGED_BY}={MANAGER}")).await?;
    let runs = registered(&system);
    if all
        .iter()
        .any(|there| runs.values().any(|namespace| *namespace == there.name_any()))
    {
        return Ok(None);
    }
    let pods = api.list::<Pod>(Some(SYSTEM), "").await.unwrap_or_default();
    let phase = |pod: &Pod| pod.status.as_ref().and_then(|status| status.phase.clone());
    let created = system.creation_timestamp().map(|time| SystemTime::from(time.0));
    Ok(Some(ClusterRun {
        namespace: SYSTEM.to_owned(),
        run: runs.keys().next().cloned().unwrap_or_default(),
        scenario: "(unused node agents)".to_owned(),
        owner: String::new(),
        created,
        // Already expired, since no run needs it.
        expires: created,
        terminating: false,
        pods: pods.len(),
        running: pods
            .iter()
            .filter(|pod| phase(pod).as_deref() == Some("Running"))
            .count(),
    }))
}

/// Deregisters runs whose namespaces no longer exist. Reports what was done, or with `dry_run` what would be done.
pub async fn sweep(api: &Api, dry_run: bool, timeout: Duration) -> GcReport {
    let mut swept = GcReport::default();
    if let Err(failure) = Box::pin(try_sweep(api, dry_run, timeout, &mut swept)).await {
        swept.left.push(format!("could not check for node agents: {failure}"));
    }
    swept
}

async fn try_sweep(api: &Api, dry_run: bool, timeout: Duration, swept: &mut GcReport) -> Result<(), Failure> {
    let Some(system) = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours) else {
        return Ok(());
    };
    let all = api.list::<Namespace>(None, &format!("{MANAGED_BY}={MANAGER}")).await?;
    let there: BTreeSet<String> = all.iter().map(ResourceExt::name_any).collect();
    let all = registered(&system);
    let stale: Vec<&String> = (all.iter())
        .filter(|(_, namespace)| !there.contains(*namespace))
        .map(|(run, _)| run)
        .collect();
    if dry_run {
        let would = (stale.iter()).map(|run| format!("run {run}: would deregister it from the node agents"));
        swept.done.extend(would);
        if stale.len() == all.len() {
            (swept.done).push(format!("would remove the unused node agents (namespace {SYSTEM})"));
        }
        return Ok(());
    }
    for run in &stale {
        let left = try_deregister(api, run, timeout).await?;
        if left.is_empty() {
            swept
                .done
                .push(format!("run {run}: deregistered it from the node agents"));
        }
        swept.left.extend(left);
    }
    if all.is_empty() {
        let left = remove_unused(api, timeout).await?;
        if left.is_empty() {
            (swept.done).push(format!("removed the unused node agents (namespace {SYSTEM})"));
        }
        swept.left.extend(left);
    }
    Ok(())
}

/// A client for the node agents on the cluster nodes of one run's pods. Clones share state.
#[derive(Clone)]
pub struct NodeAgents {
    inner: Arc<Inner>,
    _following: Arc<AbortOnDropHandle<()>>,
}

struct Inner {
    client: Client,
    run: String,
    /// The key from which tokens are derived.
    key: Vec<u8>,
    /// Why the agents could not be placed on the run's cluster nodes.
    placement_error: Mutex<Option<String>>,
    lease: Ms,
    tamper: Option<Tamper>,
    records: mpsc::UnboundedSender<Record>,
    /// The run's own pods; `agents` has the agents' pods.
    pods: PodWatcher,
    agents: PodWatcher,
    services: Vec<ServiceAddress>,
    /// The faults that should be active.
    desired: Mutex<DesiredState>,
    applied: tokio::sync::Mutex<AppliedState>,
    /// When all rules on the agents were last renewed; `None` if there are none.
    renewed: Mutex<Option<Instant>>,
    /// Idle connections, by cluster node. Probes use these, so that slow probes do not delay commands.
    idle_connections: Mutex<BTreeMap<String, Vec<AgentConnection>>>,
}

/// A Service's pod selector and cluster IP. Replies to its clients have that IP as their source.
type ServiceAddress = (BTreeMap<String, String>, Ipv4Addr);

/// The faults that the agents should apply.
#[derive(Clone, Default)]
struct DesiredState {
    packets: Vec<PacketShape>,
    /// Links whose packets are delayed in both directions.
    delayed: Vec<LinkShape>,
    /// Paused nodes. A pause applies only to these containers, not to their replacements.
    paused: BTreeMap<NodeName, Target>,
    /// For each node, the IDs of the containers in which its stressors started, and the stressors by fault ID.
    stressors: BTreeMap<NodeName, (Vec<String>, BTreeMap<String, Stress>)>,
}

impl DesiredState {
    fn is_empty(&self) -> bool {
        self.packets.is_empty() && self.delayed.is_empty() && self.paused.is_empty() && self.stressors.is_empty()
    }
}

/// The location of a node's processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The cluster node.
    pub host: String,
    /// The pod's UID.
    pub pod: String,
    /// The name and ID, without the runtime prefix, of each running container.
    pub containers: Vec<(String, String)>,
}

impl Target {
    /// Returns the container IDs.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        self.containers.iter().map(|(_, id)| id.clone()).collect()
    }
}

/// The state that the agents have acknowledged.
struct AppliedState {
    /// Control connections to the agents, by cluster node.
    connections: BTreeMap<String, AgentConnection>,
    /// The incarnation of each cluster node's agent, and the time of its last acknowledgement.
    agents: BTreeMap<String, (u64, Instant)>,
    /// The active rules and cluster node of each pod, by UID.
    rules: BTreeMap<String, PlacedRules>,
}

impl AppliedState {
    /// Records the rules that a cluster node's agent has acknowledged for the next `lease`. Returns the pods whose
    /// earlier rules were interrupted.
    fn record_ack(
        &mut self,
        (host, incarnation): (&str, u64),
        lease: Duration,
        pods: Vec<PodRules>,
        absent: &[String],
    ) -> Vec<(String, Interruption)> {
        let now = Instant::now();
        let before = self.agents.insert(host.to_owned(), (incarnation, now));
        let restarted = before.is_some_and(|(before, _)| before != incarnation);
        let expired = before.is_some_and(|(_, held)| now.duration_since(held) > lease);
        let mut interrupted = Vec::new();
        for PodRules { pod, rules } in pods {
            let there = !absent.contains(&pod);
            let earlier = if rules.is_empty() || !there {
                self.rules.remove(&pod)
            } else {
                self.rules.insert(pod.clone(), (host.to_owned(), rules))
            };
            let Some((_, earlier)) = earlier.filter(|_| there) else {
                continue;
            };
            if restarted && earlier.ends_with_agent() {
                interrupted.push((pod, Interruption::AgentExited));
            } else if expired {
                interrupted.push((pod, Interruption::LeaseExpired));
            }
        }
        interrupted
    }
}

/// The reason why an agent's faults on a pod were temporarily inactive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interruption {
    /// The agent exited.
    AgentExited,
    /// The lease was not renewed in time.
    LeaseExpired,
}

/// A pod's cluster node and rules.
type PlacedRules = (String, Rules);

/// The deadlines of a request to an agent.
#[derive(Clone, Copy)]
struct Deadlines {
    deadline: Instant,
    /// The deadline that applies while a busy cluster is still opening the port-forward.
    opening: Instant,
}

impl Deadlines {
    fn after(timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        Self {
            deadline,
            opening: deadline,
        }
    }

    fn allowing_slow_connect(timeout: Duration) -> Self {
        let opening = Instant::now() + timeout.max(PORT_FORWARD_TIMEOUT);
        Self {
            opening,
            ..Self::after(timeout)
        }
    }
}

impl NodeAgents {
    /// Creates the client for a registered run. `key` is the agents' key. Interrupted faults are reported to `records`.
    ///
    /// # Errors
    /// If the run's Services cannot be listed.
    pub async fn new(
        api: &Api,
        (run, namespace): (&str, &str),
        key: &[u8],
        pods: PodWatcher,
        (lease, tamper): (Ms, Option<Tamper>),
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let services = Box::pin(api.list::<Service>(Some(namespace), ""))
            .await
            .map_err(Failure::into_infra_error)?;
        let services = services.iter().filter_map(|service| {
            let spec = service.spec.as_ref()?;
            let selector = spec.selector.clone().filter(|selector| !selector.is_empty())?;
            Some((selector, spec.cluster_ip.as_ref()?.parse().ok()?))
        });
        let inner = Arc::new(Inner {
            client: api.client().clone(),
            run: run.to_owned(),
            key: key.to_vec(),
            placement_error: Mutex::default(),
            lease,
            tamper,
            records,
            agents: PodWatcher::spawn(api, SYSTEM, None),
            pods,
            services: services.collect(),
            desired: Mutex::default(),
            applied: tokio::sync::Mutex::new(AppliedState {
                connections: BTreeMap::new(),
                agents: BTreeMap::new(),
                rules: BTreeMap::new(),
            }),
            renewed: Mutex::default(),
            idle_connections: Mutex::default(),
        });
        let (api, followed) = (api.clone(), Arc::clone(&inner));
        let following = tokio::spawn(Box::pin(async move {
            let placing = placement::follow(&api, &followed.run, followed.pods.clone(), &followed.placement_error);
            tokio::join!(Box::pin(placing), Box::pin(reapply_on_changes(Arc::clone(&followed))));
        }));
        Ok(Self {
            inner,
            _following: Arc::new(AbortOnDropHandle::new(following)),
        })
    }

    /// Remounts a directory in a node's containers as read-only or writable. Reverting succeeds if the pod does not
    /// exist.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error; a missing pod or mount, if `read_only` is set.
    pub async fn remount(&self, node: &str, path: &Path, read_only: bool, timeout: Duration) -> Result<(), InfraError> {
        let inner = &self.inner;
        let location = inner.pods.with_view(|view| {
            let pod = view.pod_of(node)?;
            Some((pod.uid.clone(), pod.host.clone()?))
        });
        let Some((pod, host)) = location else {
            return if read_only { Err(no_mount(node)) } else { Ok(()) };
        };
        let request = AgentRequest::Mount {
            pod,
            path: path.to_owned(),
            read_only,
            tamper: inner.tamper,
        };
        let mut state = inner.applied.lock().await;
        let connection = state.connections.remove(&host);
        let (connection, absent) = inner
            .send_command(&host, connection, &request, Deadlines::allowing_slow_connect(timeout))
            .await?;
        state.connections.insert(host, connection);
        if read_only && !absent.is_empty() {
            return Err(no_mount(node));
        }
        Ok(())
    }

    /// Waits until an agent responds on every cluster node of the run's pods, and checks that it supports the required
    /// faults. Uses at most half of the `start` timeout, so that this specific error is reported before the general
    /// startup timeout.
    ///
    /// # Errors
    /// `infra/agent-unsupported`; `infra/agent-timeout` with the state of the agent's pod; any error that keeps that
    /// pod from running.
    pub async fn wait_until_ready(&self, requirements: AgentRequirements, start: Ms) -> Result<(), InfraError> {
        let inner = &self.inner;
        let hosts: BTreeSet<String> =
            (inner.pods).with_view(|view| node_pods(view).filter_map(|pod| pod.host.clone()).collect());
        let commands = hosts.into_iter().map(|host| (host, Vec::new())).collect();
        let mut state = inner.applied.lock().await;
        tokio::select! {
            done = inner.send_rules(&mut state, commands, Deadlines::after(start.duration() / 2)) => done?,
            stuck = inner.wait_for_pod_error() => return Err(stuck),
        }
        for (host, connection) in &state.connections {
            let requirements = [
                (
                    requirements.packets,
                    "support for packet loss",
                    &connection.loss_unsupported,
                ),
                (
                    requirements.delays,
                    "support for packet delay",
                    &connection.delay_unsupported,
                ),
                (
                    requirements.rates,
                    "support for rate limits",
                    &connection.rate_unsupported,
                ),
                (
                    requirements.pauses,
                    "support for pausing pod processes",
                    &connection.pause_unsupported,
                ),
                (
                    requirements.stresses,
                    "support for CPU stress in pods",
                    &connection.stress_unsupported,
                ),
            ];
            for (needed, what, cannot) in requirements {
                if let Some(reason) = cannot.clone().filter(|_| needed) {
                    return Err(infra_error(
                        "infra/agent-unsupported",
                        format!("{what} on {host}"),
                        reason,
                    ));
                }
            }
        }
        Ok(())
    }

    /// Locates the processes of a node, or of one of its components.
    ///
    /// # Errors
    /// If there is no pod, or no matching container is running.
    pub fn target(&self, node: &str, component: Option<&str>) -> Result<Target, InfraError> {
        let found = self.inner.pods.with_view(|view| target(view, node, component));
        found.map_err(|observed| node_infra_error("infra/io", node, "a running container", observed))
    }

    /// Pauses or resumes a node's processes. Replacement containers are not paused.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`], or if there is no running container to pause.
    pub async fn set_paused(&self, node: &str, on: bool, timeout: Duration) -> Result<(), InfraError> {
        let target = if on { Some(self.target(node, None)?) } else { None };
        {
            let paused = &mut lock(&self.inner.desired).paused;
            match target {
                Some(target) => drop(paused.insert(node.to_owned(), target)),
                None => drop(paused.remove(node)),
            }
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Sets the CPU stressors in a node's containers, by fault ID. A stressor also applies to replacement containers,
    /// unless it is set to be dropped on restart.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`].
    pub async fn stress(
        &self,
        node: &str,
        all: &BTreeMap<String, Stress>,
        timeout: Duration,
    ) -> Result<(), InfraError> {
        let now = self.target(node, None).map(|target| target.ids()).unwrap_or_default();
        {
            let busy = &mut lock(&self.inner.desired).stressors;
            if all.is_empty() {
                busy.remove(node);
            } else {
                busy.insert(node.to_owned(), (now, all.clone()));
            }
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Kills all processes of the target's containers. The kubelet then restarts the containers.
    ///
    /// # Errors
    /// As [`NodeAgents::set_packet_rules`].
    pub async fn kill(&self, target: &Target, timeout: Duration) -> Result<(), InfraError> {
        let request = AgentRequest::Kill {
            pod: target.pod.clone(),
            containers: target.ids(),
            tamper: self.inner.tamper,
        };
        self.request(&target.host, &request, timeout).await.map(drop)
    }

    /// Sends a request to a cluster node's agent on a separate connection, concurrently with rule updates.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error.
    pub async fn request(&self, host: &str, request: &AgentRequest, timeout: Duration) -> Result<Reply, InfraError> {
        let inner = &self.inner;
        let connection = lock(&inner.idle_connections).get_mut(host).and_then(Vec::pop);
        let (connection, reply) = inner
            .request(host, connection, request, Deadlines::allowing_slow_connect(timeout))
            .await?;
        lock(&inner.idle_connections)
            .entry(host.to_owned())
            .or_default()
            .push(connection);
        Ok(reply)
    }

    /// Returns the source addresses of a node's packets, as its peers see them.
    ///
    /// # Errors
    /// `infra/agent-unsupported` if its pod has no IPv4 address of its own.
    pub fn addresses(&self, node: &str) -> Result<Vec<Ipv4Addr>, InfraError> {
        let inner = &self.inner;
        inner.pods.with_view(|view| addresses(view, &inner.services, node))
    }

    /// Replaces the packet rules: losses and rate limits from `shapes`, and delays from `slow`.
    ///
    /// # Errors
    /// `infra/agent-timeout` or an agent's error.
    pub async fn set_packet_rules(
        &self,
        shapes: &[PacketShape],
        slow: &[LinkShape],
        timeout: Duration,
    ) -> Result<(), InfraError> {
        {
            let desired = &mut lock(&self.inner.desired);
            desired.packets = shapes.to_vec();
            desired.delayed = slow.to_vec();
        }
        let mut state = self.inner.applied.lock().await;
        self.inner
            .apply(&mut state, Deadlines::allowing_slow_connect(timeout))
            .await
    }

    /// Renews the leases. Call this at intervals of `timeout`.
    ///
    /// # Errors
    /// If renewal has failed for so long that the rules in the kernel are about to expire.
    pub async fn renew(&self, timeout: Duration) -> Result<(), InfraError> {
        let inner = &self.inner;
        if lock(&inner.desired).is_empty() {
            return Ok(());
        }
        let renewed = *lock(&inner.renewed);
        let last = renewed.and_then(|renewed| final_renewal_deadline(renewed, inner.lease.duration(), timeout));
        let deadline = last.unwrap_or_else(|| Instant::now() + timeout);
        let renewing = async {
            let mut state = inner.applied.lock().await;
            let timeout = Deadlines {
                deadline,
                opening: deadline,
            };
            inner.apply(&mut state, timeout).await
        };
        let failed = match tokio::time::timeout_at(deadline + RETRY_DELAY, renewing).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failed)) => failed,
            Err(_) => infra_error(
                "infra/lease-lost",
                format!("the node agents' leases are renewed within {}", inner.lease),
                "a request to an agent took longer",
            ),
        };
        // An immediate failure is retried while there is time. A concurrent rule update also renews the leases.
        let next = Instant::now() + timeout;
        let late = renewed.is_some_and(|renewed| next >= renewed + inner.lease.duration() * 4 / 5);
        if last.is_some() && late && *lock(&inner.renewed) == renewed {
            return Err(failed);
        }
        tracing::debug!("could not renew the node agents' rules: {failed}");
        Ok(())
    }
}

/// Returns the deadline for this renewal if it is the last chance before the rules expire, because the next one, up to
/// twice `timeout` from now, could be too late. The failure must be reported before the chain is seen to make progress.
fn final_renewal_deadline(renewed: Instant, lease: Duration, timeout: Duration) -> Option<Instant> {
    let (now, due) = (Instant::now(), renewed + lease * 4 / 5);
    (now + timeout * 2 >= due).then(|| due.max(now + timeout / 2))
}

/// Reapplies the rules when a pod is replaced, so that its faults persist, and when an agent is replaced, so that its
/// rules are renewed promptly.
async fn reapply_on_changes(inner: Arc<Inner>) {
    let (mut pods, mut agents) = (inner.pods.clone(), inner.agents.clone());
    loop {
        let of_agents = tokio::select! {
            () = pods.changed() => false,
            () = agents.changed() => true,
        };
        if lock(&inner.desired).is_empty() {
            continue;
        }
        let stale = {
            let state = inner.applied.lock().await;
            let all_there = || {
                let runs = |host: &String| inner.agents.with_view(|view| agent(view, host).is_some());
                state.rules.values().all(|(host, _)| runs(host))
            };
            let other = |rules: BTreeMap<String, PlacedRules>| {
                rules.iter().any(|(pod, rules)| state.rules.get(pod) != Some(rules))
            };
            (of_agents && all_there()) || inner.rules().is_ok_and(other)
        };
        if !stale {
            continue;
        }
        let mut state = inner.applied.lock().await;
        if let Err(failed) = inner.apply(&mut state, Deadlines::after(REQUEST_TIMEOUT)).await {
            // The next renewal retries, and reports the error if necessary.
            tracing::debug!("could not send a new pod's rules to its agent yet: {failed}");
        }
    }
}

impl Inner {
    /// Sends the desired state to the agents.
    async fn apply(&self, state: &mut AppliedState, limit: Deadlines) -> Result<(), InfraError> {
        let mut rules = self.rules()?;
        // Pods that no longer have faults get empty rules once, if they still exist.
        let there: BTreeSet<String> = self
            .pods
            .with_view(|view| view.pods.values().map(|pod| pod.uid.clone()).collect());
        state.rules.retain(|pod, _| there.contains(pod));
        for (pod, (host, _)) in &state.rules {
            rules
                .entry(pod.clone())
                .or_insert_with(|| (host.clone(), Rules::default()));
        }
        let mut commands: BTreeMap<String, Vec<PodRules>> = BTreeMap::new();
        for (pod, (host, rules)) in rules {
            commands.entry(host).or_default().push(PodRules { pod, rules });
        }
        self.send_rules(state, commands, limit).await
    }

    /// Computes the desired rules of each pod, by UID.
    fn rules(&self) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
        let DesiredState {
            packets,
            delayed: slow,
            paused: halted,
            stressors: busy,
        } = lock(&self.desired).clone();
        self.pods.with_view(|view| {
            let mut rules = packet_rules(view, &self.services, &packets)?;
            add_delays(view, &self.services, &slow, &mut rules)?;
            for (node, target) in &halted {
                let same = view.pod_of(node).is_some_and(|pod| pod.uid == target.pod);
                if let Some(rules) = rules_of(&mut rules, view, node).filter(|_| same) {
                    rules.paused = target.ids();
                }
            }
            for (node, (began, all)) in &busy {
                // A node without running containers gets its stressors when it returns.
                let now = target(view, node, None).map(|target| target.ids()).unwrap_or_default();
                if let Some(rules) = rules_of(&mut rules, view, node) {
                    rules.stressors = now.iter().flat_map(|id| container_stressors(id, began, all)).collect();
                }
            }
            Ok(rules)
        })
    }

    /// Sends each cluster node's rules to its agent, concurrently.
    async fn send_rules(
        &self,
        state: &mut AppliedState,
        commands: BTreeMap<String, Vec<PodRules>>,
        limit: Deadlines,
    ) -> Result<(), InfraError> {
        let begun = Instant::now();
        let mut pending = Vec::new();
        for (host, pods) in commands {
            // A connection is put back only after its response is read. Otherwise the next request would receive that
            // response.
            let connection = state.connections.remove(&host);
            pending.push(async move {
                let request = AgentRequest::Apply {
                    lease: self.lease,
                    pods: pods.clone(),
                    tamper: self.tamper,
                };
                let done = self.send_command(&host, connection, &request, limit).await;
                (host, pods, done)
            });
        }
        let mut failed = None;
        for (host, pods, done) in join_all(pending).await {
            match done {
                Ok((connection, absent)) => {
                    let lease = self.lease.duration();
                    for (pod, interruption) in state.record_ack((&host, connection.incarnation), lease, pods, &absent) {
                        // The receiver is gone once the run is over.
                        drop(
                            self.records
                                .send(self.interruption_error(&host, &pod, interruption).into()),
                        );
                    }
                    state.connections.insert(host, connection);
                }
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => {
                *lock(&self.renewed) = (!state.rules.is_empty()).then_some(begun);
                Ok(())
            }
        }
    }

    /// Builds the error for a fault that was temporarily inactive. Observations from that gap must not be blamed on the
    /// chain.
    fn interruption_error(&self, host: &str, pod: &str, interruption: Interruption) -> InfraError {
        let named = |view: &NamespaceView| view.pods.values().find(|known| known.uid == pod)?.node.clone();
        let error = match interruption {
            Interruption::AgentExited => infra_error(
                "infra/agent-timeout",
                format!("the node agent on {host} keeps running while it pauses, delays or stresses a pod"),
                "it exited, which interrupted the fault until a new agent reapplied it",
            ),
            Interruption::LeaseExpired => infra_error(
                "infra/lease-lost",
                format!("the lease of the node agent on {host} is renewed within {}", self.lease),
                "the lease expired, which interrupted the pod's packet fault until it was reapplied",
            ),
        };
        InfraError {
            node: self.pods.with_view(named),
            ..error
        }
    }

    /// Sends a command to one agent. Returns the connection and the pods that the agent did not find.
    async fn send_command(
        &self,
        host: &str,
        connection: Option<AgentConnection>,
        request: &AgentRequest,
        limit: Deadlines,
    ) -> Result<(AgentConnection, Vec<String>), InfraError> {
        match self.request(host, connection, request, limit).await? {
            (connection, Reply::Applied { absent }) => Ok((connection, absent)),
            (_, other) => Err(unexpected_reply(host, &other)),
        }
    }

    /// Sends a request to one agent, retrying until the deadline.
    async fn request(
        &self,
        host: &str,
        mut connection: Option<AgentConnection>,
        request: &AgentRequest,
        Deadlines { deadline, opening }: Deadlines,
    ) -> Result<(AgentConnection, Reply), InfraError> {
        loop {
            let tried =
                tokio::time::timeout_at(opening, Box::pin(self.try_request(host, connection.take(), request))).await;
            let (opens, observed) = match tried {
                Ok(Ok((connection, Ok(reply)))) => return Ok((connection, reply)),
                Ok(Ok((_, Err(error)))) => return Err(error),
                // A retry would send the datagrams twice, and they would be counted twice.
                Ok(Err((RpcFailure::Broken, observed))) if matches!(request, AgentRequest::Send { .. }) => {
                    return Err(infra_error(
                        PROBER,
                        format!("the node agent on {host} sends the probe burst exactly once"),
                        observed,
                    ));
                }
                Ok(Err((cause, observed))) => (cause == RpcFailure::Opening, observed),
                Err(_) => (false, "the request timed out".to_owned()),
            };
            if Instant::now() + RETRY_DELAY >= if opens { opening } else { deadline } {
                let expected = format!("the node agent on {host} handles the request");
                let state = lock(&self.placement_error).clone();
                let state = state.unwrap_or_else(|| self.agents.with_view(|view| describe(view, host)));
                let observed = format!("{observed}; {state}");
                return Err(infra_error("infra/agent-timeout", expected, observed));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_request(
        &self,
        host: &str,
        connection: Option<AgentConnection>,
        request: &AgentRequest,
    ) -> Result<(AgentConnection, AgentResponse), (RpcFailure, String)> {
        let broken = |reason| (RpcFailure::Broken, reason);
        let mut connection = match connection {
            Some(connection) => connection,
            None => {
                let pod = self
                    .agents
                    .with_view(|view| agent(view, host).map(|pod| pod.name.clone()));
                let pod = pod.ok_or_else(|| broken("no agent is running".to_owned()))?;
                let (read, write) = port_forward::connect(self.client.clone(), SYSTEM, &pod, PORT)
                    .await
                    .map(tokio::io::split)?;
                let lines = BufReader::new(read).lines();
                AgentConnection {
                    lines,
                    write,
                    allowed: None,
                    loss_unsupported: None,
                    delay_unsupported: None,
                    rate_unsupported: None,
                    pause_unsupported: None,
                    stress_unsupported: None,
                    incarnation: 0,
                }
            }
        };
        let mut pods: BTreeSet<String> = self.pods.with_view(|view| {
            let on_host = node_pods(view).filter(|pod| pod.host.as_deref() == Some(host));
            on_host.map(|pod| pod.uid.clone()).collect()
        });
        // A pod may have been deleted since the request was built. The agent then reports it as absent.
        pods.extend(request.targets().0.into_iter().cloned());
        if connection.allowed.as_ref() != Some(&pods) {
            let hello = AgentRequest::Hello {
                protocol: PROTOCOL,
                run: self.run.clone(),
                token: token(&self.key, &self.run, &pods),
                pods: pods.clone(),
            };
            match connection.request(&hello).await.map_err(broken)? {
                Ok(Reply::Hello {
                    incarnation,
                    loss_unsupported: cannot,
                    delay_unsupported,
                    rate_limit_unsupported,
                    pause_unsupported,
                    stress_unsupported,
                    ..
                }) => {
                    connection.allowed = Some(pods);
                    connection.incarnation = incarnation;
                    connection.loss_unsupported = cannot;
                    connection.delay_unsupported = delay_unsupported;
                    connection.rate_unsupported = rate_limit_unsupported;
                    connection.pause_unsupported = pause_unsupported;
                    connection.stress_unsupported = stress_unsupported;
                }
                other => return Ok((connection, other)),
            }
        }
        let response = connection.request(request).await.map_err(broken)?;
        Ok((connection, response))
    }

    /// Waits for an error that keeps an agent's pod from running.
    async fn wait_for_pod_error(&self) -> InfraError {
        let mut agents = self.agents.clone();
        loop {
            let found = agents.with_view(|view| {
                let now = Instant::now();
                let pods = view.pods.values();
                let pod = pods.filter_map(|pod| view.diagnose_pod(pod, now)).next();
                pod.map(|found| found.error).or_else(|| pod_creation_error(view))
            });
            if let Some(error) = found {
                return error;
            }
            drop(tokio::time::timeout(Duration::from_millis(500), agents.changed()).await);
        }
    }
}

/// Returns the pods that are nodes of the run.
fn node_pods(view: &NamespaceView) -> impl Iterator<Item = &watch::Pod> {
    view.pods.values().filter(|pod| pod.node.is_some())
}

/// Builds the error for a response that does not match its request.
pub(super) fn unexpected_reply(host: &str, reply: &Reply) -> InfraError {
    let expected = format!("a matching response from the node agent on {host}");
    infra_error("infra/agent-failed", expected, format!("{reply:?}"))
}

fn no_mount(node: &str) -> InfraError {
    let expected = "a volume mounted in the pod's containers";
    node_infra_error(
        "infra/agent-failed",
        node,
        expected,
        "the node agent found no such mount",
    )
}

/// Computes the packet loss and rate limit rules of each pod, by UID, with its cluster node.
fn packet_rules(
    view: &NamespaceView,
    services: &[ServiceAddress],
    shapes: &[PacketShape],
) -> Result<BTreeMap<String, PlacedRules>, InfraError> {
    let mut rules: BTreeMap<String, PlacedRules> = BTreeMap::new();
    for PacketShape { from, to, loss, rate } in shapes {
        // The rules require both pods to have their own network namespace.
        let senders = addresses(view, services, from)?;
        let receivers = addresses(view, services, to)?;
        if *loss > 0.0
            && let Some(rules) = rules_of(&mut rules, view, to).filter(|_| !senders.is_empty())
        {
            match rules
                .losses
                .iter_mut()
                .find(|rule| rule.loss.to_bits() == loss.to_bits())
            {
                Some(rule) => rule.from.extend(senders),
                None => rules.losses.push(LossRule {
                    from: senders,
                    loss: *loss,
                }),
            }
        }
        if let Some(rate) = *rate
            && let Some(rules) = rules_of(&mut rules, view, from).filter(|_| !receivers.is_empty())
        {
            rules.rate_limits.push(EgressLimit { to: receivers, rate });
        }
    }
    Ok(rules)
}

/// Adds the rules for delayed links to `rules`.
fn add_delays(
    view: &NamespaceView,
    services: &[ServiceAddress],
    slow: &[LinkShape],
    rules: &mut BTreeMap<String, PlacedRules>,
) -> Result<(), InfraError> {
    for LinkShape {
        link, latency, jitter, ..
    } in slow
    {
        for (from, to) in [(&link.from, &link.to), (&link.to, &link.from)] {
            let from = addresses(view, services, from)?;
            if let Some(rules) = rules_of(rules, view, to).filter(|_| !from.is_empty()) {
                rules.delays.push(DelayRule {
                    from,
                    latency: *latency,
                    jitter: *jitter,
                });
            }
        }
    }
    Ok(())
}

/// Returns the stressors that apply to a container. `began` lists the containers in which they started.
fn container_stressors(container: &str, began: &[String], all: &BTreeMap<String, Stress>) -> Vec<CpuStressor> {
    let is_kept = |(_, stress): &(&String, &Stress)| !stress.drops || began.iter().any(|id| id == container);
    let busy = |(fault, stress): (&String, &Stress)| CpuStressor {
        container: container.to_owned(),
        fault: fault.clone(),
        cpu: stress.cpu,
    };
    all.iter().filter(is_kept).map(busy).collect()
}

/// Returns the rules of a node's pod, creating the entry if needed; `None` if the pod is not scheduled.
fn rules_of<'a>(
    rules: &'a mut BTreeMap<String, PlacedRules>,
    view: &NamespaceView,
    node: &str,
) -> Option<&'a mut Rules> {
    let pod = view.pod_of(node)?;
    let host = pod.host.clone()?;
    let (_, rules) = rules.entry(pod.uid.clone()).or_insert_with(|| (host, Rules::default()));
    Some(rules)
}

/// Locates the running containers of a node, or the container of one component.
fn target(view: &NamespaceView, node: &str, component: Option<&str>) -> Result<Target, String> {
    let pod = view.pod_of(node).ok_or("the node has no pod")?;
    let host = pod.host.clone().ok_or("its pod is not scheduled yet")?;
    let runs = |container: &&watch::Container| {
        let selected = component.is_none_or(|component| container.name == component);
        selected && !container.init && matches!(container.state, State::Running { .. })
    };
    let running = pod.containers.iter().filter(runs);
    let containers: Vec<_> = running
        .map(|container| {
            (
                container.name.clone(),
                watch::strip_runtime_prefix(&container.id).to_owned(),
            )
        })
        .collect();
    if containers.is_empty() {
        let all: Vec<_> = pod.containers.iter().map(|container| container.name.as_str()).collect();
        return Err(format!(
            "no matching container is running (the pod has {})",
            all.join(", ")
        ));
    }
    Ok(Target {
        host,
        pod: pod.uid.clone(),
        containers,
    })
}

/// Returns the source addresses of a node's packets: its pod IP, and the IPs of Services that select no other node.
fn addresses(view: &NamespaceView, services: &[ServiceAddress], node: &str) -> Result<Vec<Ipv4Addr>, InfraError> {
    let Some(pod) = view.pod_of(node) else {
        return Ok(Vec::new());
    };
    let cannot = |observed: String| {
        let expected = "pods with their own IPv4 addresses, which packet faults require";
        infra_error("infra/agent-unsupported", expected, observed)
    };
    if pod.host_network {
        return Err(cannot(format!(
            "{node} uses the host network, so its traffic cannot be distinguished from other traffic on its cluster \
             node"
        )));
    }
    let mut addresses = Vec::new();
    if let Some(ip) = &pod.ip {
        addresses.push(ip.parse().map_err(|_| cannot(format!("{node} has the address {ip}")))?);
    }
    let selects = |selector: &BTreeMap<String, String>, pod: &watch::Pod| {
        selector.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
    };
    for (selector, address) in services {
        let others = view.pods.values().filter(|other| other.node != pod.node);
        if selects(selector, pod) && !others.into_iter().any(|other| selects(selector, other)) {
            addresses.push(*address);
        }
    }
    Ok(addresses)
}

/// Returns the running agent pod on a cluster node.
fn agent<'a>(view: &'a NamespaceView, host: &str) -> Option<&'a watch::Pod> {
    let runs = |pod: &&watch::Pod| {
        let running = |container: &watch::Container| matches!(container.state, State::Running { .. });
        pod.host.as_deref() == Some(host) && !pod.deleting && pod.containers.iter().any(running)
    };
    view.pods.values().find(runs)
}

/// Describes the state of the agent pod on a cluster node.
fn describe(view: &NamespaceView, host: &str) -> String {
    let on = |pod: &&watch::Pod| pod.host.as_deref() == Some(host);
    match view.pods.values().find(on) {
        Some(pod) => {
            let states: Vec<String> = (pod.containers.iter())
                .map(|container| format!("{:?}, {} restarts", container.state, container.restarts))
                .collect();
            format!("its pod {} is {} ({})", pod.name, pod.phase, states.join("; "))
        }
        None => format!("{NAME} in {SYSTEM} has no pod on that cluster node"),
    }
}

/// Returns an error if the cluster rejects the DaemonSet's pods.
fn pod_creation_error(view: &NamespaceView) -> Option<InfraError> {
    let event = (view.events.iter()).find(|event| {
        event.kind == "DaemonSet" && event.warning && !event.predates_run && event.reason == "FailedCreate"
    })?;
    // This is transient right after the namespace is created.
    if event.message.contains("error looking up service account") {
        return None;
    }
    let expected = format!("privileged pods for {NAME} in {SYSTEM}");
    Some(infra_error("infra/agent-timeout", expected, event.message.clone()))
}

/// A control connection to a node agent.
struct AgentConnection {
    lines: Lines<BufReader<ReadHalf<Connection>>>,
    write: WriteHalf<Connection>,
    /// The UIDs of the pods that its last token allows; `None` before the first `Hello`.
    allowed: Option<BTreeSet<String>>,
    /// Identifies the agent process; changes when it restarts.
    incarnation: u64,
    /// The reason why packet loss is unsupported, if it is.
    loss_unsupported: Option<String>,
    /// The reason why packet delay is unsupported, if it is.
    delay_unsupported: Option<String>,
    /// The reason why rate limits are unsupported, if they are.
    rate_unsupported: Option<String>,
    /// The reason why pausing processes is unsupported, if it is.
    pause_unsupported: Option<String>,
    /// The reason why CPU stress is unsupported, if it is.
    stress_unsupported: Option<String>,
}

impl AgentConnection {
    /// Sends a request and reads the response. The outer error is a connection error.
    async fn request(&mut self, request: &AgentRequest) -> Result<AgentResponse, String> {
        let exchange = async {
            self.write.write_all(&json_line(request)?).await?;
            self.write.flush().await?;
            self.lines.next_line().await
        };
        // Some requests take time by design.
        let limit = REQUEST_TIMEOUT
            + match request {
                AgentRequest::ProbeConnections { timeout: limit, .. } => limit.duration(),
                AgentRequest::Send { burst, .. } => burst.spread.unwrap_or_default().duration(),
                _ => Duration::ZERO,
            };
        match tokio::time::timeout(limit, exchange).await {
            Ok(Ok(Some(text))) => {
                serde_json::from_str(&text).map_err(|error| format!("invalid response {text:?}: {error}"))
            }
            Ok(Ok(None)) => Err("the connection was closed".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no response within {}", Ms::from(limit))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::MutexGuard;

    use super::super::mock::{self, MockRequest, server, status};
    use super::*;

    /// A mock cluster that has only the agents' namespace.
    #[derive(Default)]
    struct Cluster {
        /// The agents' namespace, if it exists.
        system: Option<Value>,
        /// The resource version, incremented on each change.
        version: u64,
        secret: Option<Value>,
        set: bool,
        /// A run that registers between the read and the deletion.
        intruder: Option<&'static str>,
    }

    impl Cluster {
        fn respond(&mut self, request: &MockRequest) -> mock::MockResponse {
            let ok = |value: &Value| mock::MockResponse::Json(200, value.clone());
            let found = |object: &Option<Value>| match object {
                Some(object) => ok(object),
                None => status(404, "NotFound", ""),
            };
            match request.route().as_str() {
                "GET /api/v1/namespaces/trialnet-system" => found(&self.system),
                "POST /api/v1/namespaces" => {
                    assert!(self.system.is_none(), "the namespace already exists");
                    let existing = json!({ "metadata": { "name": SYSTEM, "uid": "u", "annotations": {}, "labels": labels(),
                        "resourceVersion": self.version.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z" } });
                    ok(self.system.insert(existing))
                }
                "PATCH /api/v1/namespaces/trialnet-system" => {
                    let Some(system) = &mut self.system else {
                        return status(404, "NotFound", "");
                    };
                    self.version += 1;
                    system["metadata"]["resourceVersion"] = self.version.to_string().into();
                    for (key, value) in request.body["metadata"]["annotations"]
                        .as_object()
                        .into_iter()
                        .flatten()
                    {
                        let annotations = system["metadata"]["annotations"].as_object_mut().unwrap();
                        match value {
                            Value::Null => drop(annotations.remove(key)),
                            value => drop(annotations.insert(key.clone(), value.clone())),
                        }
                    }
                    ok(system)
                }
                "DELETE /api/v1/namespaces/trialnet-system" => {
                    if let Some(run) = self.intruder.take() {
                        let system = self.system.as_mut().unwrap();
                        system["metadata"]["annotations"][format!("{REGISTERED}{run}")] = "trialnet-b".into();
                        self.version += 1;
                        system["metadata"]["resourceVersion"] = self.version.to_string().into();
                    }
                    let expected = request.body["preconditions"]["resourceVersion"].as_str();
                    if expected != Some(self.version.to_string().as_str()) {
                        return status(409, "Conflict", "the object has been modified");
                    }
                    self.system = None;
                    self.secret = None;
                    self.set = false;
                    mock::MockResponse::Json(200, json!({}))
                }
                "GET /api/v1/namespaces/trialnet-system/secrets/trialnet-agent" => found(&self.secret),
                "POST /api/v1/namespaces/trialnet-system/secrets" => {
                    let key = request.body["stringData"]["key"].as_str().unwrap();
                    assert_eq!(key.len(), 64);
                    let key = k8s_openapi::ByteString(key.as_bytes().to_vec());
                    let existing = json!({ "metadata": { "name": NAME }, "data": { "key": key } });
                    // Simulates another run creating it first, so the key must be read again.
                    self.secret = Some(existing);
                    status(409, "AlreadyExists", "secrets \"trialnet-agent\" already exists")
                }
                "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" if self.set => {
                    mock::MockResponse::Json(200, json!({ "metadata": { "name": NAME } }))
                }
                "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => status(404, "NotFound", ""),
                "PATCH /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => ok(&json!({})),
                "POST /apis/apps/v1/namespaces/trialnet-system/daemonsets" => {
                    assert!(!self.set, "the DaemonSet already exists");
                    self.set = true;
                    mock::MockResponse::Json(200, json!({}))
                }
                "GET /api/v1/namespaces/trialnet-system/pods" => {
                    let pod = |phase| json!({ "metadata": { "name": NAME }, "status": { "phase": phase } });
                    mock::MockResponse::Json(200, json!({ "items": [pod("Running"), pod("Pending")] }))
                }
                "GET /api/v1/namespaces" => {
                    mock::MockResponse::Json(200, json!({ "items": [{ "metadata": { "name": "trialnet-a" } }] }))
                }
                other => panic!("unexpected request: {other}"),
            }
        }
    }

    fn cluster(begin: Cluster) -> (Api, Arc<Mutex<Cluster>>) {
        let cluster = Arc::new(Mutex::new(begin));
        let answering = Arc::clone(&cluster);
        let (client, _) = server(move |request| answering.lock().unwrap().respond(request));
        (Api::new(client), cluster)
    }

    fn runs(cluster: &MutexGuard<'_, Cluster>) -> Vec<String> {
        let annotations = &cluster.system.as_ref().unwrap()["metadata"]["annotations"];
        annotations.as_object().unwrap().keys().cloned().collect()
    }

    fn agent_config() -> AgentConfig {
        AgentConfig {
            agent_command: vec!["/trialnet/bin/trialnet".to_owned()],
            image: Image {
                name: "trialnet:1".to_owned(),
                program: None,
                pull: PullPolicy::Never,
            },
            secrets: Vec::new(),
        }
    }

    async fn register_run(api: &Api, run: &str) -> Vec<u8> {
        register(api, (run, &format!("trialnet-{run}")), &agent_config())
            .await
            .unwrap()
    }

    #[test]
    fn stressors_apply_to_replacement_containers_unless_dropped() {
        let stress = |drops| Stress {
            cpu: 2,
            drops,
            ..Stress::default()
        };
        let all = BTreeMap::from([
            ("follows".to_owned(), stress(false)),
            ("drops".to_owned(), stress(true)),
        ]);
        let faults = |container: &str| -> Vec<String> {
            let busy = container_stressors(container, &["old".to_owned()], &all);
            assert!(busy.iter().all(|busy| busy.container == container && busy.cpu == 2));
            busy.into_iter().map(|busy| busy.fault).collect()
        };
        assert_eq!(faults("old"), ["drops", "follows"]);
        assert_eq!(faults("new"), ["follows"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_run_creates_the_agents_and_the_last_deletes_them() {
        let (api, cluster) = cluster(Cluster::default());
        let key = register_run(&api, "a").await;
        assert_eq!(register_run(&api, "b").await, key, "one key for all");
        assert_eq!(
            runs(&cluster.lock().unwrap()),
            ["run.trialnet.dev/a", "run.trialnet.dev/b"]
        );
        assert_eq!(deregister(&api, "never-there", REGISTER_TIMEOUT).await, [""; 0]);
        assert_eq!(deregister(&api, "a", REGISTER_TIMEOUT).await, [""; 0]);
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
        assert_eq!(deregister(&api, "b", REGISTER_TIMEOUT).await, [""; 0]);
        assert!(cluster.lock().unwrap().system.is_none());
        assert_eq!(deregister(&api, "b", REGISTER_TIMEOUT).await, [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_concurrent_registration_prevents_deletion() {
        let (api, cluster) = cluster(Cluster::default());
        register_run(&api, "a").await;
        cluster.lock().unwrap().intruder = Some("b");
        assert_eq!(deregister(&api, "a", REGISTER_TIMEOUT).await, [""; 0]);
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_terminating_or_foreign_namespace_is_not_joined() {
        for (labels, more) in [(labels(), "2026-01-01T00:00:00Z"), (json!({}), "")] {
            let mut system = json!({ "metadata": { "name": SYSTEM, "uid": "u", "labels": labels } });
            if !more.is_empty() {
                system["metadata"]["deletionTimestamp"] = more.into();
            }
            let (api, _) = cluster(Cluster {
                system: Some(system),
                ..Cluster::default()
            });
            let failed = register(&api, ("a", "trialnet-a"), &agent_config()).await.unwrap_err();
            assert_eq!(failed.code, "infra/agent-timeout", "{failed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn runs_without_a_namespace_are_deregistered() {
        let (api, cluster) = cluster(Cluster::default());
        register_run(&api, "a").await;
        register_run(&api, "lost").await;
        assert_eq!(find_unused(&api).await.unwrap(), None, "run a still has a namespace");
        let would = sweep(&api, true, REGISTER_TIMEOUT).await;
        assert_eq!(would.done, ["run lost: would deregister it from the node agents"]);
        assert_eq!(
            sweep(&api, false, REGISTER_TIMEOUT).await.done,
            ["run lost: deregistered it from the node agents"]
        );
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/a"]);
        let patch = json!({ "metadata": { "annotations": { "run.trialnet.dev/a": null } } });
        api.merge::<Namespace>(None, SYSTEM, &patch).await.unwrap();
        let left = find_unused(&api).await.unwrap().unwrap();
        assert_eq!((left.namespace.as_str(), left.pods, left.running), (SYSTEM, 2, 1));
        assert!(left.expired(SystemTime::now(), Duration::ZERO), "{left:?}");
        let would = sweep(&api, true, REGISTER_TIMEOUT).await;
        assert!(
            would.done[0].starts_with("would remove the unused node agents"),
            "{would:?}"
        );
        let done = sweep(&api, false, REGISTER_TIMEOUT).await;
        assert!(done.done[0].contains("removed the unused node agents"), "{done:?}");
        assert!(cluster.lock().unwrap().system.is_none());
        assert_eq!(sweep(&api, false, REGISTER_TIMEOUT).await, GcReport::default());
        assert_eq!(find_unused(&api).await.unwrap(), None);
    }

    fn view() -> NamespaceView {
        let pod = |node: &str, ip: Option<&str>, host: Option<&str>| watch::Pod {
            name: format!("{node}-0"),
            uid: format!("uid-{node}"),
            node: Some(node.to_owned()),
            host: host.map(str::to_owned),
            ip: ip.map(str::to_owned),
            labels: BTreeMap::from([
                ("name".to_owned(), node.to_owned()),
                ("app".to_owned(), "node".to_owned()),
            ]),
            ..watch::Pod::default()
        };
        let pods = [
            pod("a", Some("10.0.0.1"), Some("m1")),
            pod("b", Some("10.0.0.2"), Some("m2")),
            pod("c", None, None),
            pod("d", Some("fd00::1"), Some("m1")),
        ];
        NamespaceView {
            pods: pods.map(|pod| (pod.name.clone(), pod)).into(),
            ..NamespaceView::default()
        }
    }

    fn shape(from: &str, to: &str, loss: f64) -> PacketShape {
        PacketShape {
            from: from.to_owned(),
            to: to.to_owned(),
            loss,
            rate: None,
        }
    }

    #[test]
    fn a_sender_is_matched_by_its_pod_ip_and_service_ip() {
        let service = |key: &str, value: &str, last| {
            let selector = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            (selector, Ipv4Addr::new(10, 96, 0, last))
        };
        // The last Service selects all pods, so it identifies none.
        let services = [
            service("name", "a", 1),
            service("name", "c", 2),
            service("app", "node", 3),
        ];
        let expected = [
            shape("a", "b", 0.3),
            shape("c", "b", 0.3),
            shape("b", "a", 1.0),
            shape("a", "c", 0.3),
            PacketShape {
                rate: Some(1_000_000),
                ..shape("a", "b", 0.0)
            },
        ];
        let rules = packet_rules(&view(), &services, &expected).unwrap();
        let addresses = |all: &[&str]| all.iter().map(|one| one.parse().unwrap()).collect::<Vec<Ipv4Addr>>();
        let into_b = LossRule {
            from: addresses(&["10.0.0.1", "10.96.0.1", "10.96.0.2"]),
            loss: 0.3,
        };
        let into_a = LossRule {
            from: addresses(&["10.0.0.2"]),
            loss: 1.0,
        };
        let from_a = EgressLimit {
            to: addresses(&["10.0.0.2"]),
            rate: 1_000_000,
        };
        let of = |lost: LossRule, bounds: Vec<EgressLimit>| Rules {
            losses: vec![lost],
            rate_limits: bounds,
            ..Rules::default()
        };
        // An unscheduled pod has no rules.
        let expected = BTreeMap::from([
            ("uid-b".to_owned(), ("m2".to_owned(), of(into_b, Vec::new()))),
            ("uid-a".to_owned(), ("m1".to_owned(), of(into_a, vec![from_a]))),
        ]);
        assert_eq!(rules, expected);
    }

    #[test]
    fn ipv6_and_host_network_pods_are_rejected() {
        let failed = packet_rules(&view(), &[], &[shape("d", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code, "infra/agent-unsupported", "{failed}");
        let mut shared = view();
        shared.pods.get_mut("a-0").unwrap().host_network = true;
        let failed = packet_rules(&shared, &[], &[shape("b", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code, "infra/agent-unsupported", "{failed}");
    }

    #[test]
    fn only_running_containers_are_targeted() {
        let mut view = view();
        let container = |name: &str, init, state| watch::Container {
            name: name.to_owned(),
            init,
            image: String::new(),
            id: format!("containerd://{name}"),
            restarts: 0,
            ready: true,
            state,
            last: None,
            initial_restarts: 0,
        };
        let running = || State::Running { since: None };
        let waiting = State::Waiting {
            reason: String::new(),
            message: String::new(),
        };
        view.pods.get_mut("a-0").unwrap().containers = vec![
            container("init", true, running()),
            container("core", false, running()),
            container("side", false, waiting),
        ];
        let expected = Target {
            host: "m1".to_owned(),
            pod: "uid-a".to_owned(),
            containers: vec![("core".to_owned(), "core".to_owned())],
        };
        assert_eq!(target(&view, "a", None), Ok(expected.clone()));
        assert_eq!(target(&view, "a", Some("core")), Ok(expected));
        assert!(target(&view, "a", Some("side")).is_err());
        assert!(target(&view, "c", None).is_err());
        assert!(target(&view, "unknown", None).is_err());
    }

    #[test]
    fn the_agents_use_trialnets_own_image() {
        let Manifest { value, resource } = daemon_set(&agent_config());
        assert_eq!(resource.kind, "DaemonSet");
        let set: DaemonSet = serde_json::from_value(value).unwrap();
        let spec = set.spec.unwrap().template.spec.unwrap();
        assert_eq!((spec.host_pid, spec.host_network), (Some(true), None));
        let nowhere = serde_json::from_value(placement::affinity(&BTreeSet::new())).unwrap();
        assert_eq!(spec.affinity, Some(nowhere));
        let container = &spec.containers[0];
        assert_eq!(container.image.as_deref(), Some("trialnet:1"));
        let command: Vec<&str> = container.command.iter().flatten().map(String::as_str).collect();
        assert!(trialnet_agent::is_hidden_call(&command[1..]), "{command:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_final_renewal_is_due_before_the_lease_expires() {
        let (begun, lease, limit) = (Instant::now(), Duration::from_secs(10), Duration::from_secs(2));
        let after = |seconds: f64| begun + Duration::from_secs_f64(seconds);
        let mut tries = Vec::new();
        for _ in 0..4 {
            tries.push(final_renewal_deadline(begun, lease, limit));
            tokio::time::advance(Duration::from_millis(2500)).await;
        }
        // After the host was suspended, the rules may still be active in the kernel.
        assert_eq!(tries, [None, None, Some(after(8.0)), Some(after(8.5))]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_interruption_is_reported_once() {
        let mut state = AppliedState {
            connections: BTreeMap::new(),
            agents: BTreeMap::new(),
            rules: BTreeMap::new(),
        };
        let halted = Rules {
            paused: vec!["c".to_owned()],
            ..Rules::default()
        };
        let bound = Rules {
            rate_limits: vec![EgressLimit {
                to: Vec::new(),
                rate: 1,
            }],
            ..Rules::default()
        };
        let pods = |halted: &Rules| {
            [("a", halted), ("b", &bound)].map(|(pod, rules)| PodRules {
                pod: pod.to_owned(),
                rules: rules.clone(),
            })
        };
        let lease = Duration::from_secs(10);
        let mut note =
            |incarnation, rules: &Rules| state.record_ack(("host", incarnation), lease, pods(rules).to_vec(), &[]);
        let none = Rules::default();
        assert!(note(1, &halted).is_empty(), "the first time");
        assert!(note(1, &halted).is_empty(), "the same agent");
        let with_agent = [("a".to_owned(), Interruption::AgentExited)];
        assert_eq!(note(2, &halted), with_agent);
        assert!(note(2, &halted).is_empty());
        assert_eq!(note(3, &none), with_agent, "the fault ended before it was reverted");
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease).await;
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease + Duration::from_millis(1)).await;
        assert_eq!(
            note(4, &halted),
            [("b".to_owned(), Interruption::LeaseExpired)],
            "only pods that had rules before"
        );
    }
}
