//! The agents of a cluster, which make packets be lost on their way into a pod ([`trialnet_agent::packets`]), as runs see them: made by the
//! first run that needs them, shared, and removed with the last. In pods that somebody else made they also halt and end processes, and look.
//!
//! They are a DaemonSet in a namespace of their own, with a Secret from which each run derives its token. Which runs use them stands in
//! annotations of that namespace. Whoever takes the last one off deletes it as it was then, by its resource version: a run that has come
//! meanwhile is not robbed of its agents. They run only on the cluster nodes that host pods of these runs (`placement`).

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
use trialnet_agent::packets::protocol::{
    Answer, Ask, Bound, Busy, PORT, PROTOCOL, PodRules, Reply, Rule, Rules, Slow, token,
};
use trialnet_agent::registry::Swept;
use trialnet_agent::tamper::Tamper;
use trialnet_model::error::{Trouble, node_trouble, trouble};
use trialnet_model::link::{LinkShape, PROBER, PacketShape};
use trialnet_model::record::{Record, Silence, json_line};
use trialnet_model::sync::lock;
use trialnet_model::{Duties, Ms, NodeName, PullPolicy, Stress};

use super::api::{Api, Cause, Failure, Manifest};
use super::gc::Found;
use super::objects::{Image, MANAGED_BY, MANAGER, Object};
use super::teardown;
use super::tunnel::{self, Connection};
use super::watch::{self, Pods, State, View};

/// The namespace of the agents.
pub const SYSTEM: &str = "trialnet-system";
/// The label, with the value `true`, of that namespace and of what is in it.
pub const AGENTS: &str = "trialnet.dev/agents";
/// The name of the DaemonSet and of the Secret.
pub const NAME: &str = "trialnet-agent";
/// What the annotation of a run begins with; its id follows, the value is its namespace.
pub const REGISTERED: &str = "run.trialnet.dev/";

/// The key of the Secret, and where its pod has it.
const KEY: &str = "key";
const KEY_FOLDER: &str = "/trialnet/key";
/// What an agent asks for of a processor, which is its share while the machine is busy: it heals faults, and must not wait for the chains' pods.
const AGENT_CPU: &str = "100m";
/// How long a run may take to enter itself, also when the agents are just being removed.
const JOIN: Duration = Duration::from_secs(60);
/// How long an agent may take to answer a question.
const PROMPT: Duration = Duration::from_secs(5);
/// How long a busy cluster may take to open the way to one while somebody waits for what it is to do. Others are not renewed meanwhile.
const PATIENCE: Duration = Duration::from_secs(20);
/// Between two tries.
const AGAIN: Duration = Duration::from_millis(100);

/// Who is registered: runs, each with its namespace.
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

/// The namespace, without the runs: those are annotations that the runs set by themselves.
fn namespace() -> Manifest {
    let mut labels = labels();
    for mode in ["enforce", "warn", "audit"] {
        labels[format!("pod-security.kubernetes.io/{mode}")] = "privileged".into();
    }
    manifest::<Namespace>(json!({ "metadata": { "name": SYSTEM, "labels": labels } }))
}

/// What agents are made of.
#[derive(Clone, Debug)]
pub struct Making {
    /// The command that runs trialnet in its own image, up to its arguments.
    pub own: Vec<String>,
    /// That image.
    pub image: Image,
    /// Secrets with registry credentials for it, in the agents' namespace.
    pub secrets: Vec<Object>,
}

/// The agents, on no cluster node yet. They tolerate every taint, since [`placement`] names their cluster nodes.
fn daemon_set(Making { own, image, secrets }: &Making) -> Manifest {
    let secrets: Vec<Value> = secrets.iter().map(|secret| json!({ "name": secret.name() })).collect();
    let arguments = [
        "agent",
        "--key",
        &format!("{KEY_FOLDER}/{KEY}"),
        "--address",
        "$(POD_IP)",
    ];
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
        "volumeMounts": [{ "name": "key", "mountPath": KEY_FOLDER, "readOnly": true }],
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

/// The objects of the agents as the first run that needs them makes them, but for the key, which is drawn then.
#[must_use]
pub fn objects(making: &Making) -> Vec<Manifest> {
    let secrets = making.secrets.iter().map(Manifest::from);
    [namespace(), secret("REDACTED")]
        .into_iter()
        .chain(secrets)
        .chain([daemon_set(making)])
        .collect()
}

/// What each run derives its token from.
fn secret(key: &str) -> Manifest {
    manifest::<Secret>(json!({
        "metadata": { "name": NAME, "namespace": SYSTEM, "labels": labels() },
        "stringData": { KEY: key },
    }))
}

/// Enters a run (its id and its namespace, which is there), and makes the agents if nobody has yet. Returns the key of this cluster's agents.
///
/// # Errors
/// `infra/agent-silent` when the namespace is somebody else's or does not come to be; what the API server refuses.
pub async fn join(api: &Api, run: (&str, &str), making: &Making) -> Result<Vec<u8>, Trouble> {
    let deadline = Instant::now() + JOIN;
    loop {
        let seen = match Box::pin(try_join(api, run, making)).await {
            Ok(Ok(key)) => return Ok(key),
            Ok(Err(seen)) => seen,
            // The namespace went away in between.
            Err(failure) if matches!(failure.cause, Cause::NamespaceGone | Cause::Missing | Cause::Conflict) => {
                failure.to_string()
            }
            Err(failure) => return Err(failure.trouble()),
        };
        if Instant::now() + AGAIN >= deadline {
            let expected = format!("the namespace {SYSTEM} for agents within {}", Ms::from(JOIN));
            return Err(trouble("infra/agent-silent", expected, seen));
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// One try: the key, or why there is none yet.
async fn try_join(
    api: &Api,
    (run, own_namespace): (&str, &str),
    making: &Making,
) -> Result<Result<Vec<u8>, String>, Failure> {
    let uid = match api.get::<Namespace>(None, SYSTEM).await? {
        None => {
            // Made, never applied: somebody else may be faster.
            api.create(&namespace()).await?;
            return Ok(Err("it was just made".to_owned()));
        }
        Some(system) if !is_ours(&system) => {
            return Ok(Err(
                "there is one that trialnet did not make; it has not its labels".to_owned()
            ));
        }
        Some(system) if system.metadata.deletion_timestamp.is_some() => {
            return Ok(Err("the one of former runs is still being removed".to_owned()));
        }
        Some(system) => system.uid(),
    };
    let annotations = json!({ format!("{REGISTERED}{run}"): own_namespace });
    let patch = json!({ "metadata": { "uid": uid, "annotations": annotations } });
    api.merge::<Namespace>(None, SYSTEM, &patch).await?;
    // From here on nobody deletes it; unless somebody just did.
    match api.get::<Namespace>(None, SYSTEM).await? {
        Some(system) if system.metadata.deletion_timestamp.is_none() && registered(&system).contains_key(run) => {}
        _ => return Ok(Err("it was removed at the same moment".to_owned())),
    }
    let Some(known) = api.get::<Secret>(Some(SYSTEM), NAME).await? else {
        let key: [u8; 32] = rand::random();
        // Another run may be faster, and then its key counts.
        api.create(&secret(&hex::encode(key))).await?;
        return Ok(Err("the key was just made".to_owned()));
    };
    let Some(key) = known.data.unwrap_or_default().remove(KEY) else {
        return Ok(Err(format!("the Secret {NAME} has no {KEY}")));
    };
    if api.get::<DaemonSet>(Some(SYSTEM), NAME).await?.is_none() {
        for secret in &making.secrets {
            api.apply_one(&secret.into()).await?;
        }
        // Applying it would reset the placement of a run that was faster.
        api.create(&daemon_set(making)).await?;
    }
    Ok(Ok(key.0))
}

/// The runs that are entered, each with its own namespace.
///
/// # Errors
/// When the cluster does not tell.
pub async fn runs(api: &Api) -> Result<BTreeMap<String, String>, Failure> {
    let system = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours);
    Ok(system.as_ref().map(registered).unwrap_or_default())
}

/// Takes a run off, if it is on. With the last one the agents go, and the namespace's end is awaited within `limit`; what is left is returned
/// in words.
pub async fn leave(api: &Api, run: &str, limit: Duration) -> Vec<String> {
    match Box::pin(try_leave(api, run, limit)).await {
        Ok(left) => left,
        Err(failure) => vec![format!("the agents in {SYSTEM}: {failure}")],
    }
}

async fn try_leave(api: &Api, run: &str, limit: Duration) -> Result<Vec<String>, Failure> {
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
    // Also where it had not come so far: it may have made the namespace. Who is just about to enter finds it gone, and makes another.
    remove_unused(api, limit).await
}

/// Removes the agents if no run uses them.
async fn remove_unused(api: &Api, limit: Duration) -> Result<Vec<String>, Failure> {
    loop {
        let Some(system) = api.get::<Namespace>(None, SYSTEM).await? else {
            return Ok(Vec::new());
        };
        let ending = system.metadata.deletion_timestamp.is_some();
        if !is_ours(&system) || !ending && !registered(&system).is_empty() {
            return Ok(Vec::new());
        }
        if !ending {
            let params = DeleteParams {
                preconditions: Some(Preconditions {
                    uid: system.uid(),
                    resource_version: system.resource_version(),
                }),
                ..DeleteParams::background()
            };
            match api.delete::<Namespace>(None, SYSTEM, &params).await {
                // Somebody has come, or somebody else deletes it.
                Err(failure) if failure.cause == Cause::Conflict => continue,
                done => done?,
            };
        }
        let uid = system.uid().unwrap_or_default();
        return Ok(Box::pin(teardown::see_off(api, SYSTEM, uid, limit)).await);
    }
}

/// The agents, if they are there and none of the runs that are entered has a namespace any more.
///
/// # Errors
/// When the cluster does not tell.
pub async fn idle(api: &Api) -> Result<Option<Found>, Failure> {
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
    let made = system.creation_timestamp().map(|time| SystemTime::from(time.0));
    Ok(Some(Found {
        namespace: SYSTEM.to_owned(),
        run: runs.keys().next().cloned().unwrap_or_default(),
        scenario: "(agents of no run)".to_owned(),
        owner: String::new(),
        made,
        // It has not been needed at least since now.
        expires: made,
        ending: false,
        pods: pods.len(),
        running: pods
            .iter()
            .filter(|pod| phase(pod).as_deref() == Some("Running"))
            .count(),
    }))
}

/// Takes off the runs whose namespaces are gone. Returns what was (or with `dry_run` would be) done, in words.
pub async fn sweep(api: &Api, dry_run: bool, limit: Duration) -> Swept {
    let mut swept = Swept::default();
    if let Err(failure) = Box::pin(try_sweep(api, dry_run, limit, &mut swept)).await {
        swept.left.push(format!("could not look for agents: {failure}"));
    }
    swept
}

async fn try_sweep(api: &Api, dry_run: bool, limit: Duration, swept: &mut Swept) -> Result<(), Failure> {
    let Some(system) = api.get::<Namespace>(None, SYSTEM).await?.filter(is_ours) else {
        return Ok(());
    };
    let all = api.list::<Namespace>(None, &format!("{MANAGED_BY}={MANAGER}")).await?;
    let there: BTreeSet<String> = all.iter().map(ResourceExt::name_any).collect();
    let all = registered(&system);
    let over: Vec<&String> = (all.iter())
        .filter(|(_, namespace)| !there.contains(*namespace))
        .map(|(run, _)| run)
        .collect();
    if dry_run {
        let would = (over.iter()).map(|run| format!("run {run}: would take it off the agents"));
        swept.done.extend(would);
        if over.len() == all.len() {
            (swept.done).push(format!("would remove the agents that no run uses (namespace {SYSTEM})"));
        }
        return Ok(());
    }
    for run in &over {
        let left = try_leave(api, run, limit).await?;
        if left.is_empty() {
            swept.done.push(format!("run {run}: took it off the agents"));
        }
        swept.left.extend(left);
    }
    if all.is_empty() {
        let left = remove_unused(api, limit).await?;
        if left.is_empty() {
            (swept.done).push(format!("removed the agents that no run uses (namespace {SYSTEM})"));
        }
        swept.left.extend(left);
    }
    Ok(())
}

/// The agents on the machines of one run's pods. A copy is the same.
#[derive(Clone)]
pub struct Packets {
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
    /// The run's own pods, and the agents'.
    pods: Pods,
    agents: Pods,
    services: Vec<Alias>,
    /// What has to be so.
    wanted: Mutex<Wanted>,
    told: tokio::sync::Mutex<Told>,
    /// When all that the agents hold was renewed last; `None`: they hold nothing.
    renewed: Mutex<Option<Instant>>,
    /// Lines over which nobody asks at the moment, by machine: looks take their time, and orders do not wait for them.
    spare: Mutex<BTreeMap<String, Vec<Line>>>,
}

/// A Service: which pods it stands for, by their labels, and its address. Replies to those who dial it come from there.
type Alias = (BTreeMap<String, String>, Ipv4Addr);

/// What the agents have to do.
#[derive(Clone, Default)]
struct Wanted {
    packets: Vec<PacketShape>,
    /// Pairs of nodes between which packets wait, both ways.
    slow: Vec<LinkShape>,
    /// Nodes whose processes are halted, as long as they are in these containers.
    halted: BTreeMap<NodeName, Target>,
    /// What is used in the containers of nodes, by fault; with the ids of those in which it began.
    busy: BTreeMap<NodeName, (Vec<String>, BTreeMap<String, Stress>)>,
}

impl Wanted {
    fn is_empty(&self) -> bool {
        self.packets.is_empty() && self.slow.is_empty() && self.halted.is_empty() && self.busy.is_empty()
    }
}

/// Where the processes of a node are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The machine.
    pub host: String,
    /// The pod's uid.
    pub pod: String,
    /// Its containers that run: their names, and their ids without the runtime's name.
    pub containers: Vec<(String, String)>,
}

impl Target {
    /// The ids of its containers.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        self.containers.iter().map(|(_, id)| id.clone()).collect()
    }
}

/// What the agents know.
struct Told {
    /// Lines to agents that are up, by machine.
    lines: BTreeMap<String, Line>,
    /// Which incarnation of an agent was told so, by machine, and when it had answered.
    agents: BTreeMap<String, (u64, Instant)>,
    /// What holds for pods, by uid, with the machine.
    rules: BTreeMap<String, Place>,
}

impl Told {
    /// Takes in what the agent of a machine holds from now on, for as long as a `lease`. The pods for which something had ended meanwhile are returned.
    fn note(
        &mut self,
        (host, incarnation): (&str, u64),
        lease: Duration,
        pods: Vec<PodRules>,
        absent: &[String],
    ) -> Vec<(String, Ended)> {
        let now = Instant::now();
        let before = self.agents.insert(host.to_owned(), (incarnation, now));
        let another = before.is_some_and(|(before, _)| before != incarnation);
        let late = before.is_some_and(|(_, held)| now.duration_since(held) > lease);
        let mut ended = Vec::new();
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
            if another && earlier.ends_with_agent() {
                ended.push((pod, Ended::Agent));
            } else if late {
                ended.push((pod, Ended::Lease));
            }
        }
        ended
    }
}

/// Why what an agent did to a pod was not done for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// It ended with the agent.
    Agent,
    /// Nobody had renewed it within a lease.
    Lease,
}

/// A pod's machine, and what becomes of its packets.
type Place = (String, Rules);

/// How long an order may take.
#[derive(Clone, Copy)]
struct Limit {
    deadline: Instant,
    /// The same where a busy cluster has not opened the way yet.
    opening: Instant,
}

impl Limit {
    fn of(limit: Duration) -> Self {
        let deadline = Instant::now() + limit;
        Self {
            deadline,
            opening: deadline,
        }
    }

    fn patient(limit: Duration) -> Self {
        let opening = Instant::now() + limit.max(PATIENCE);
        Self {
            opening,
            ..Self::of(limit)
        }
    }
}

impl Packets {
    /// The agents for a run that has joined. `key` is theirs. That something they did has ended with one of them goes to `records`.
    ///
    /// # Errors
    /// When the run's Services cannot be listed.
    pub async fn of(
        api: &Api,
        (run, namespace): (&str, &str),
        key: &[u8],
        pods: Pods,
        (lease, tamper): (Ms, Option<Tamper>),
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, Trouble> {
        let services = Box::pin(api.list::<Service>(Some(namespace), ""))
            .await
            .map_err(Failure::trouble)?;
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
            agents: Pods::spawn(api, SYSTEM, None),
            pods,
            services: services.collect(),
            wanted: Mutex::default(),
            told: tokio::sync::Mutex::new(Told {
                lines: BTreeMap::new(),
                agents: BTreeMap::new(),
                rules: BTreeMap::new(),
            }),
            renewed: Mutex::default(),
            spare: Mutex::default(),
        });
        let (api, followed) = (api.clone(), Arc::clone(&inner));
        let following = tokio::spawn(Box::pin(async move {
            let placing = placement::follow(&api, &followed.run, followed.pods.clone(), &followed.placement_error);
            tokio::join!(Box::pin(placing), Box::pin(follow(Arc::clone(&followed))));
        }));
        Ok(Self {
            inner,
            _following: Arc::new(AbortOnDropHandle::new(following)),
        })
    }

    /// Makes a folder that is mounted in a node's containers read-only there, or not. A pod that is not there has nothing to be taken back.
    ///
    /// # Errors
    /// `infra/agent-silent` and those of the agents; that there is no such pod, if it is to be read-only.
    pub async fn mount(&self, node: &str, path: &Path, read_only: bool, limit: Duration) -> Result<(), Trouble> {
        let inner = &self.inner;
        let place = inner.pods.look(|view| {
            let pod = view.pod_of(node)?;
            Some((pod.uid.clone(), pod.host.clone()?))
        });
        let Some((pod, host)) = place else {
            return if read_only { Err(no_mount(node)) } else { Ok(()) };
        };
        let ask = Ask::Mount {
            pod,
            path: path.to_owned(),
            read_only,
            tamper: inner.tamper,
        };
        let mut told = inner.told.lock().await;
        let line = told.lines.remove(&host);
        let (line, absent) = inner.order(&host, line, &ask, Limit::patient(limit)).await?;
        told.lines.insert(host, line);
        if read_only && !absent.is_empty() {
            return Err(no_mount(node));
        }
        Ok(())
    }

    /// Waits until an agent answers on every machine where the run has a pod, and can do what it is for. That may take half of the time in which the network has to
    /// `start`: who waits for the whole of it could only say that it is over.
    ///
    /// # Errors
    /// `infra/agent-cannot`, `infra/agent-silent` with what the cluster says of it, and what keeps a pod from running.
    pub async fn ready(&self, duties: Duties, start: Ms) -> Result<(), Trouble> {
        let inner = &self.inner;
        let hosts: BTreeSet<String> =
            (inner.pods).look(|view| node_pods(view).filter_map(|pod| pod.host.clone()).collect());
        let orders = hosts.into_iter().map(|host| (host, Vec::new())).collect();
        let mut told = inner.told.lock().await;
        tokio::select! {
            done = inner.give(&mut told, orders, Limit::of(start.duration() / 2)) => done?,
            stuck = inner.stuck() => return Err(stuck),
        }
        for (host, line) in &told.lines {
            let duties = [
                (duties.packets, "packets can be lost", &line.cannot),
                (duties.delays, "packets can be delayed", &line.undelayed),
                (duties.rates, "rates of packets can be bound", &line.unbound),
                (duties.halts, "processes of pods can be halted", &line.unhalted),
                (duties.stresses, "processors can be kept busy in pods", &line.unstressed),
            ];
            for (needed, what, cannot) in duties {
                if let Some(why) = cannot.clone().filter(|_| needed) {
                    return Err(trouble("infra/agent-cannot", format!("{what} on {host}"), why));
                }
            }
        }
        Ok(())
    }

    /// Where the processes of a node are, or those of one of its components.
    ///
    /// # Errors
    /// That there is no pod, or that no such container of it runs.
    pub fn target(&self, node: &str, component: Option<&str>) -> Result<Target, Trouble> {
        let found = self.inner.pods.look(|view| target(view, node, component));
        found.map_err(|seen| node_trouble("infra/io", node, "a container that runs", seen))
    }

    /// Halts the processes of a node, or lets them go on. Those of containers that take the places of theirs are not halted.
    ///
    /// # Errors
    /// As [`Packets::filter`]; that there is nothing to halt.
    pub async fn halt(&self, node: &str, on: bool, limit: Duration) -> Result<(), Trouble> {
        let target = if on { Some(self.target(node, None)?) } else { None };
        {
            let halted = &mut lock(&self.inner.wanted).halted;
            match target {
                Some(target) => drop(halted.insert(node.to_owned(), target)),
                None => drop(halted.remove(node)),
            }
        }
        let mut told = self.inner.told.lock().await;
        self.inner.hold(&mut told, Limit::patient(limit)).await
    }

    /// Has processors kept busy in the containers of a node, by fault, also in those that take the places of its own, unless that drops it.
    ///
    /// # Errors
    /// As [`Packets::filter`].
    pub async fn stress(&self, node: &str, all: &BTreeMap<String, Stress>, limit: Duration) -> Result<(), Trouble> {
        let now = self.target(node, None).map(|target| target.ids()).unwrap_or_default();
        {
            let busy = &mut lock(&self.inner.wanted).busy;
            if all.is_empty() {
                busy.remove(node);
            } else {
                busy.insert(node.to_owned(), (now, all.clone()));
            }
        }
        let mut told = self.inner.told.lock().await;
        self.inner.hold(&mut told, Limit::patient(limit)).await
    }

    /// Ends all processes of containers at once; it is for the platform to start them again.
    ///
    /// # Errors
    /// As [`Packets::filter`].
    pub async fn kill(&self, target: &Target, limit: Duration) -> Result<(), Trouble> {
        let ask = Ask::Kill {
            pod: target.pod.clone(),
            containers: target.ids(),
            tamper: self.inner.tamper,
        };
        self.ask(&target.host, &ask, limit).await.map(drop)
    }

    /// Asks the agent on a machine for a look, beside whatever it is told meanwhile.
    ///
    /// # Errors
    /// `infra/agent-silent` and those of the agents.
    pub async fn ask(&self, host: &str, ask: &Ask, limit: Duration) -> Result<Reply, Trouble> {
        let inner = &self.inner;
        let line = lock(&inner.spare).get_mut(host).and_then(Vec::pop);
        let (line, reply) = inner.ask(host, line, ask, Limit::patient(limit)).await?;
        lock(&inner.spare).entry(host.to_owned()).or_default().push(line);
        Ok(reply)
    }

    /// Under which addresses others see a node.
    ///
    /// # Errors
    /// `infra/agent-cannot` where it has none of its own.
    pub fn addresses(&self, node: &str) -> Result<Vec<Ipv4Addr>, Trouble> {
        let inner = &self.inner;
        inner.pods.look(|view| addresses(view, &inner.services, node))
    }

    /// Makes what becomes of packets what these say; over the `slow` links they wait as well.
    ///
    /// # Errors
    /// `infra/agent-silent` and those of the agents.
    pub async fn filter(&self, shapes: &[PacketShape], slow: &[LinkShape], limit: Duration) -> Result<(), Trouble> {
        {
            let wanted = &mut lock(&self.inner.wanted);
            wanted.packets = shapes.to_vec();
            wanted.slow = slow.to_vec();
        }
        let mut told = self.inner.told.lock().await;
        self.inner.hold(&mut told, Limit::patient(limit)).await
    }

    /// Renews the leases; called every `limit`.
    ///
    /// # Errors
    /// When that has not been possible for so long that the kernel is about to end what it holds.
    pub async fn renew(&self, limit: Duration) -> Result<(), Trouble> {
        let inner = &self.inner;
        if lock(&inner.wanted).is_empty() {
            return Ok(());
        }
        let renewed = *lock(&inner.renewed);
        let last = renewed.and_then(|renewed| last_try(renewed, inner.lease.duration(), limit));
        let deadline = last.unwrap_or_else(|| Instant::now() + limit);
        let renewing = async {
            let mut told = inner.told.lock().await;
            let limit = Limit {
                deadline,
                opening: deadline,
            };
            inner.hold(&mut told, limit).await
        };
        let failed = match tokio::time::timeout_at(deadline + AGAIN, renewing).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failed)) => failed,
            Err(_) => trouble(
                "infra/lease-lost",
                format!("agents are told within {} to go on", inner.lease),
                "an order to one of them takes longer",
            ),
        };
        // What failed at once is tried again while there is time; and who tells them something now renews as well.
        let next = Instant::now() + limit;
        let late = renewed.is_some_and(|renewed| next >= renewed + inner.lease.duration() * 4 / 5);
        if last.is_some() && late && *lock(&inner.renewed) == renewed {
            return Err(failed);
        }
        tracing::debug!("rules of agents were not renewed: {failed}");
        Ok(())
    }
}

/// Until when a renewal is tried that is the last before the kernel ends what agents hold, if the next, after twice this `limit`, could come too late:
/// whoever sees the chain go on then has to have heard of it.
fn last_try(renewed: Instant, lease: Duration, limit: Duration) -> Option<Instant> {
    let (now, due) = (Instant::now(), renewed + lease * 4 / 5);
    (now + limit * 2 >= due).then(|| due.max(now + limit / 2))
}

/// Tells the agents whenever a pod is another one than before, so that a fault goes on over a pod's end, and whenever an agent is, so that what it
/// has to hold is renewed as soon as it is there.
async fn follow(inner: Arc<Inner>) {
    let (mut pods, mut agents) = (inner.pods.clone(), inner.agents.clone());
    loop {
        let of_agents = tokio::select! {
            () = pods.changed() => false,
            () = agents.changed() => true,
        };
        if lock(&inner.wanted).is_empty() {
            continue;
        }
        let stale = {
            let told = inner.told.lock().await;
            let all_there = || {
                let runs = |host: &String| inner.agents.look(|view| agent(view, host).is_some());
                told.rules.values().all(|(host, _)| runs(host))
            };
            let other =
                |rules: BTreeMap<String, Place>| rules.iter().any(|(pod, rules)| told.rules.get(pod) != Some(rules));
            (of_agents && all_there()) || inner.rules().is_ok_and(other)
        };
        if !stale {
            continue;
        }
        let mut told = inner.told.lock().await;
        if let Err(failed) = inner.hold(&mut told, Limit::of(PROMPT)).await {
            // The next renewal tries again, and tells if it has to.
            tracing::debug!("a new pod is not known to its agent yet: {failed}");
        }
    }
}

impl Inner {
    /// Has the agents do what is wanted now.
    async fn hold(&self, told: &mut Told, limit: Limit) -> Result<(), Trouble> {
        let mut rules = self.rules()?;
        // Pods that are left alone from now on are told so once, as long as they are there.
        let there: BTreeSet<String> = self
            .pods
            .look(|view| view.pods.values().map(|pod| pod.uid.clone()).collect());
        told.rules.retain(|pod, _| there.contains(pod));
        for (pod, (host, _)) in &told.rules {
            rules
                .entry(pod.clone())
                .or_insert_with(|| (host.clone(), Rules::default()));
        }
        let mut orders: BTreeMap<String, Vec<PodRules>> = BTreeMap::new();
        for (pod, (host, rules)) in rules {
            orders.entry(host).or_default().push(PodRules { pod, rules });
        }
        self.give(told, orders, limit).await
    }

    /// What has to become of the packets into each pod, by its uid.
    fn rules(&self) -> Result<BTreeMap<String, Place>, Trouble> {
        let Wanted {
            packets,
            slow,
            halted,
            busy,
        } = lock(&self.wanted).clone();
        self.pods.look(|view| {
            let mut rules = rules(view, &self.services, &packets)?;
            delays(view, &self.services, &slow, &mut rules)?;
            for (node, target) in &halted {
                let same = view.pod_of(node).is_some_and(|pod| pod.uid == target.pod);
                if let Some(rules) = rules_of(&mut rules, view, node).filter(|_| same) {
                    rules.halted = target.ids();
                }
            }
            for (node, (began, all)) in &busy {
                // Who is away is told when it is there.
                let now = target(view, node, None).map(|target| target.ids()).unwrap_or_default();
                if let Some(rules) = rules_of(&mut rules, view, node) {
                    rules.busy = now.iter().flat_map(|id| threads(id, began, all)).collect();
                }
            }
            Ok(rules)
        })
    }

    /// Gives each machine its orders, all at once.
    async fn give(
        &self,
        told: &mut Told,
        orders: BTreeMap<String, Vec<PodRules>>,
        limit: Limit,
    ) -> Result<(), Trouble> {
        let begun = Instant::now();
        let mut given = Vec::new();
        for (host, pods) in orders {
            // A line is back only with its answer read: else the next one would get that.
            let line = told.lines.remove(&host);
            given.push(async move {
                let ask = Ask::Hold {
                    lease: self.lease,
                    pods: pods.clone(),
                    tamper: self.tamper,
                };
                let done = self.order(&host, line, &ask, limit).await;
                (host, pods, done)
            });
        }
        let mut failed = None;
        for (host, pods, done) in join_all(given).await {
            match done {
                Ok((line, absent)) => {
                    let lease = self.lease.duration();
                    for (pod, ended) in told.note((&host, line.incarnation), lease, pods, &absent) {
                        // Nobody hears it once the run is over.
                        drop(self.records.send(self.interrupted(&host, &pod, ended).into()));
                    }
                    told.lines.insert(host, line);
                }
                Err(trouble) => failed = Some(trouble),
            }
        }
        match failed {
            Some(trouble) => Err(trouble),
            None => {
                *lock(&self.renewed) = (!told.rules.is_empty()).then_some(begun);
                Ok(())
            }
        }
    }

    /// That what an agent did to a pod was over for a while before it was begun again: what was seen in between is not the chain's doing.
    fn interrupted(&self, host: &str, pod: &str, ended: Ended) -> Trouble {
        let named = |view: &View| view.pods.values().find(|known| known.uid == pod)?.node.clone();
        let trouble = match ended {
            Ended::Agent => trouble(
                "infra/agent-silent",
                format!("the agent on {host} runs as long as it halts, delays or stresses a pod"),
                "it has ended, and with it what it did; another one has begun that again",
            ),
            Ended::Lease => trouble(
                "infra/lease-lost",
                format!("the agent on {host} is told within {} to go on", self.lease),
                "it was not, so that what became of the pod's packets had ended; it has begun again",
            ),
        };
        Trouble {
            node: self.pods.look(named),
            ..trouble
        }
    }

    /// Gives one machine its order; the pods that are not there.
    async fn order(
        &self,
        host: &str,
        line: Option<Line>,
        ask: &Ask,
        limit: Limit,
    ) -> Result<(Line, Vec<String>), Trouble> {
        match self.ask(host, line, ask, limit).await? {
            (line, Reply::Held { absent }) => Ok((line, absent)),
            (_, other) => Err(odd(host, &other)),
        }
    }

    /// Asks the agent of one machine, again and again until the deadline.
    async fn ask(
        &self,
        host: &str,
        mut line: Option<Line>,
        ask: &Ask,
        Limit { deadline, opening }: Limit,
    ) -> Result<(Line, Reply), Trouble> {
        loop {
            let tried = tokio::time::timeout_at(opening, Box::pin(self.try_ask(host, line.take(), ask))).await;
            let (opens, seen) = match tried {
                Ok(Ok((line, Ok(reply)))) => return Ok((line, reply)),
                Ok(Ok((_, Err(trouble)))) => return Err(trouble),
                // What was sent twice would be counted twice.
                Ok(Err((Silence::Broken, seen))) if matches!(ask, Ask::Send { .. }) => {
                    return Err(trouble(
                        PROBER,
                        format!("the agent on {host} sends datagrams once"),
                        seen,
                    ));
                }
                Ok(Err((cause, seen))) => (cause == Silence::Opening, seen),
                Err(_) => (false, "it does not answer".to_owned()),
            };
            if Instant::now() + AGAIN >= if opens { opening } else { deadline } {
                let expected = format!("the agent on {host} does what it is asked");
                let state = lock(&self.placement_error).clone();
                let state = state.unwrap_or_else(|| self.agents.look(|view| describe(view, host)));
                let seen = format!("{seen}; {state}");
                return Err(trouble("infra/agent-silent", expected, seen));
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn try_ask(&self, host: &str, line: Option<Line>, ask: &Ask) -> Result<(Line, Answer), (Silence, String)> {
        let broken = |why| (Silence::Broken, why);
        let mut line = match line {
            Some(line) => line,
            None => {
                let pod = self.agents.look(|view| agent(view, host).map(|pod| pod.name.clone()));
                let pod = pod.ok_or_else(|| broken("there is none that runs".to_owned()))?;
                let (read, write) = tunnel::connect(self.client.clone(), SYSTEM, &pod, PORT)
                    .await
                    .map(tokio::io::split)?;
                let lines = BufReader::new(read).lines();
                Line {
                    lines,
                    write,
                    allowed: None,
                    cannot: None,
                    undelayed: None,
                    unbound: None,
                    unhalted: None,
                    unstressed: None,
                    incarnation: 0,
                }
            }
        };
        let mut pods: BTreeSet<String> = self.pods.look(|view| {
            let on_host = node_pods(view).filter(|pod| pod.host.as_deref() == Some(host));
            on_host.map(|pod| pod.uid.clone()).collect()
        });
        // A pod may have been deleted since the request was built. The agent then reports it as absent.
        pods.extend(ask.targets().0.into_iter().cloned());
        if line.allowed.as_ref() != Some(&pods) {
            let hello = Ask::Hello {
                protocol: PROTOCOL,
                run: self.run.clone(),
                token: token(&self.key, &self.run, &pods),
                pods: pods.clone(),
            };
            match line.ask(&hello).await.map_err(broken)? {
                Ok(Reply::Hello {
                    incarnation,
                    cannot,
                    undelayed,
                    unbound,
                    unhalted,
                    unstressed,
                    ..
                }) => {
                    line.allowed = Some(pods);
                    line.incarnation = incarnation;
                    line.cannot = cannot;
                    line.undelayed = undelayed;
                    line.unbound = unbound;
                    line.unhalted = unhalted;
                    line.unstressed = unstressed;
                }
                other => return Ok((line, other)),
            }
        }
        let answer = line.ask(ask).await.map_err(broken)?;
        Ok((line, answer))
    }

    /// Waits for something that keeps an agent from running.
    async fn stuck(&self) -> Trouble {
        let mut agents = self.agents.clone();
        loop {
            let found = agents.look(|view| {
                let now = Instant::now();
                let pods = view.pods.values();
                let pod = pods.filter_map(|pod| view.verdict(pod, now)).next();
                pod.map(|found| found.trouble).or_else(|| refused(view))
            });
            if let Some(trouble) = found {
                return trouble;
            }
            drop(tokio::time::timeout(Duration::from_millis(500), agents.changed()).await);
        }
    }
}

/// The pods that are nodes of the run.
fn node_pods(view: &View) -> impl Iterator<Item = &watch::Pod> {
    view.pods.values().filter(|pod| pod.node.is_some())
}

/// An answer to another question.
pub(super) fn odd(host: &str, reply: &Reply) -> Trouble {
    let expected = format!("the agent on {host} answers what it is asked");
    trouble("infra/agent-failed", expected, format!("{reply:?}"))
}

fn no_mount(node: &str) -> Trouble {
    let expected = "a volume in the containers of its pod";
    node_trouble(
        "infra/agent-failed",
        node,
        expected,
        "the agent of its machine finds none",
    )
}

/// What has to become of the packets into each pod, by its uid; with its machine.
fn rules(view: &View, services: &[Alias], wanted: &[PacketShape]) -> Result<BTreeMap<String, Place>, Trouble> {
    let mut rules: BTreeMap<String, Place> = BTreeMap::new();
    for PacketShape { from, to, loss, rate } in wanted {
        // Both have to have a network of their own: the rules are for that.
        let senders = addresses(view, services, from)?;
        let receivers = addresses(view, services, to)?;
        if *loss > 0.0
            && let Some(rules) = rules_of(&mut rules, view, to).filter(|_| !senders.is_empty())
        {
            match rules.lost.iter_mut().find(|rule| rule.loss.to_bits() == loss.to_bits()) {
                Some(rule) => rule.from.extend(senders),
                None => rules.lost.push(Rule {
                    from: senders,
                    loss: *loss,
                }),
            }
        }
        if let Some(rate) = *rate
            && let Some(rules) = rules_of(&mut rules, view, from).filter(|_| !receivers.is_empty())
        {
            rules.bounds.push(Bound { to: receivers, rate });
        }
    }
    Ok(rules)
}

/// The same of packets that wait, which are added.
fn delays(
    view: &View,
    services: &[Alias],
    slow: &[LinkShape],
    rules: &mut BTreeMap<String, Place>,
) -> Result<(), Trouble> {
    for LinkShape {
        link, latency, jitter, ..
    } in slow
    {
        for (from, to) in [(&link.from, &link.to), (&link.to, &link.from)] {
            let from = addresses(view, services, from)?;
            if let Some(rules) = rules_of(rules, view, to).filter(|_| !from.is_empty()) {
                rules.slowed.push(Slow {
                    from,
                    latency: *latency,
                    jitter: *jitter,
                });
            }
        }
    }
    Ok(())
}

/// What is used in a container, of which it is known in which ones each fault began.
fn threads(container: &str, began: &[String], all: &BTreeMap<String, Stress>) -> Vec<Busy> {
    let stays = |(_, stress): &(&String, &Stress)| !stress.drops || began.iter().any(|id| id == container);
    let busy = |(fault, stress): (&String, &Stress)| Busy {
        container: container.to_owned(),
        fault: fault.clone(),
        cpu: stress.cpu,
    };
    all.iter().filter(stays).map(busy).collect()
}

/// The rules of a node's pod, if it is on a machine.
fn rules_of<'a>(rules: &'a mut BTreeMap<String, Place>, view: &View, node: &str) -> Option<&'a mut Rules> {
    let pod = view.pod_of(node)?;
    let host = pod.host.clone()?;
    let (_, rules) = rules.entry(pod.uid.clone()).or_insert_with(|| (host, Rules::default()));
    Some(rules)
}

/// The containers of a node that run, or one of them.
fn target(view: &View, node: &str, component: Option<&str>) -> Result<Target, String> {
    let pod = view.pod_of(node).ok_or("there is no pod at the moment")?;
    let host = pod.host.clone().ok_or("its pod is on no machine yet")?;
    let runs = |container: &&watch::Container| {
        let meant = component.is_none_or(|component| container.name == component);
        meant && !container.init && matches!(container.state, State::Running { .. })
    };
    let running = pod.containers.iter().filter(runs);
    let containers: Vec<_> = running
        .map(|container| (container.name.clone(), watch::bare(&container.id).to_owned()))
        .collect();
    if containers.is_empty() {
        let all: Vec<_> = pod.containers.iter().map(|container| container.name.as_str()).collect();
        return Err(format!("of {} none that is meant runs", all.join(", ")));
    }
    Ok(Target {
        host,
        pod: pod.uid.clone(),
        containers,
    })
}

/// Under which addresses others see a node: that of its pod, and those of Services that stand for no other node.
fn addresses(view: &View, services: &[Alias], node: &str) -> Result<Vec<Ipv4Addr>, Trouble> {
    let Some(pod) = view.pod_of(node) else {
        return Ok(Vec::new());
    };
    let cannot = |seen: String| {
        let expected = "pods with IPv4 addresses of their own, where packets are to be lost or bound";
        trouble("infra/agent-cannot", expected, seen)
    };
    if pod.host_network {
        return Err(cannot(format!(
            "{node} has the network of its machine, and is not told from others there"
        )));
    }
    let mut addresses = Vec::new();
    if let Some(ip) = &pod.ip {
        addresses.push(ip.parse().map_err(|_| cannot(format!("{node} is at {ip}")))?);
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

/// The agent's pod on a machine, if it runs.
fn agent<'a>(view: &'a View, host: &str) -> Option<&'a watch::Pod> {
    let runs = |pod: &&watch::Pod| {
        let running = |container: &watch::Container| matches!(container.state, State::Running { .. });
        pod.host.as_deref() == Some(host) && !pod.deleting && pod.containers.iter().any(running)
    };
    view.pods.values().find(runs)
}

/// What the cluster says of the agent on a machine.
fn describe(view: &View, host: &str) -> String {
    let on = |pod: &&watch::Pod| pod.host.as_deref() == Some(host);
    match view.pods.values().find(on) {
        Some(pod) => {
            let states: Vec<String> = (pod.containers.iter())
                .map(|container| format!("{:?}, {} restarts", container.state, container.restarts))
                .collect();
            format!("its pod {} is {} ({})", pod.name, pod.phase, states.join("; "))
        }
        None => format!("{NAME} in {SYSTEM} has no pod there"),
    }
}

/// That the cluster does not let the DaemonSet make its pods.
fn refused(view: &View) -> Option<Trouble> {
    let event = (view.events.iter())
        .find(|event| event.kind == "DaemonSet" && event.warning && !event.past && event.reason == "FailedCreate")?;
    // Right after the namespace was made this passes by itself.
    if event.message.contains("error looking up service account") {
        return None;
    }
    let expected = format!("privileged pods for {NAME} in {SYSTEM}");
    Some(trouble("infra/agent-silent", expected, event.message.clone()))
}

/// A connection to an agent that knows who we are.
struct Line {
    lines: Lines<BufReader<ReadHalf<Connection>>>,
    write: WriteHalf<Connection>,
    /// The UIDs of the pods that its last token allows; `None` before the first greeting.
    allowed: Option<BTreeSet<String>>,
    /// Which agent it is.
    incarnation: u64,
    /// Why packets cannot be lost there.
    cannot: Option<String>,
    /// Why packets cannot be delayed there.
    undelayed: Option<String>,
    /// Why rates cannot be bound there.
    unbound: Option<String>,
    /// Why processes cannot be halted there.
    unhalted: Option<String>,
    /// Why processors cannot be kept busy there.
    unstressed: Option<String>,
}

impl Line {
    /// Asks; the outer error is the line's.
    async fn ask(&mut self, ask: &Ask) -> Result<Answer, String> {
        let exchange = async {
            self.write.write_all(&json_line(ask)?).await?;
            self.write.flush().await?;
            self.lines.next_line().await
        };
        // Some take their time by themselves.
        let limit = PROMPT
            + match ask {
                Ask::Reach { limit, .. } => limit.duration(),
                Ask::Send { volley, .. } => volley.spread.unwrap_or_default().duration(),
                _ => Duration::ZERO,
            };
        match tokio::time::timeout(limit, exchange).await {
            Ok(Ok(Some(line))) => serde_json::from_str(&line).map_err(|error| format!("it said {line:?}: {error}")),
            Ok(Ok(None)) => Err("the connection ended".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no answer within {}", Ms::from(limit))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::MutexGuard;

    use super::super::mock::{self, Asked, server, status};
    use super::*;

    /// The system namespace of a cluster that knows no more.
    #[derive(Default)]
    struct Cluster {
        /// `None`: there is none.
        system: Option<Value>,
        /// Goes up with each change.
        version: u64,
        secret: Option<Value>,
        set: bool,
        /// Somebody who comes between a look and a deletion.
        intruder: Option<&'static str>,
    }

    impl Cluster {
        fn answer(&mut self, asked: &Asked) -> mock::Answer {
            let ok = |value: &Value| mock::Answer::Json(200, value.clone());
            let found = |object: &Option<Value>| match object {
                Some(object) => ok(object),
                None => status(404, "NotFound", ""),
            };
            match asked.line().as_str() {
                "GET /api/v1/namespaces/trialnet-system" => found(&self.system),
                "POST /api/v1/namespaces" => {
                    assert!(self.system.is_none(), "made although it is there");
                    let made = json!({ "metadata": { "name": SYSTEM, "uid": "u", "annotations": {}, "labels": labels(),
                        "resourceVersion": self.version.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z" } });
                    ok(self.system.insert(made))
                }
                "PATCH /api/v1/namespaces/trialnet-system" => {
                    let Some(system) = &mut self.system else {
                        return status(404, "NotFound", "");
                    };
                    self.version += 1;
                    system["metadata"]["resourceVersion"] = self.version.to_string().into();
                    for (key, value) in asked.body["metadata"]["annotations"].as_object().into_iter().flatten() {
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
                    let wanted = asked.body["preconditions"]["resourceVersion"].as_str();
                    if wanted != Some(self.version.to_string().as_str()) {
                        return status(409, "Conflict", "the object has been modified");
                    }
                    self.system = None;
                    self.secret = None;
                    self.set = false;
                    mock::Answer::Json(200, json!({}))
                }
                "GET /api/v1/namespaces/trialnet-system/secrets/trialnet-agent" => found(&self.secret),
                "POST /api/v1/namespaces/trialnet-system/secrets" => {
                    let key = asked.body["stringData"]["key"].as_str().unwrap();
                    assert_eq!(key.len(), 64);
                    let key = k8s_openapi::ByteString(key.as_bytes().to_vec());
                    let made = json!({ "metadata": { "name": NAME }, "data": { "key": key } });
                    // Somebody else was faster; the answer must be read again.
                    self.secret = Some(made);
                    status(409, "AlreadyExists", "secrets \"trialnet-agent\" already exists")
                }
                "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" if self.set => {
                    mock::Answer::Json(200, json!({ "metadata": { "name": NAME } }))
                }
                "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => status(404, "NotFound", ""),
                "PATCH /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => ok(&json!({})),
                "POST /apis/apps/v1/namespaces/trialnet-system/daemonsets" => {
                    assert!(!self.set, "created although it is there");
                    self.set = true;
                    mock::Answer::Json(200, json!({}))
                }
                "GET /api/v1/namespaces/trialnet-system/pods" => {
                    let pod = |phase| json!({ "metadata": { "name": NAME }, "status": { "phase": phase } });
                    mock::Answer::Json(200, json!({ "items": [pod("Running"), pod("Pending")] }))
                }
                "GET /api/v1/namespaces" => {
                    mock::Answer::Json(200, json!({ "items": [{ "metadata": { "name": "trialnet-a" } }] }))
                }
                other => panic!("asked for {other}"),
            }
        }
    }

    fn cluster(begin: Cluster) -> (Api, Arc<Mutex<Cluster>>) {
        let cluster = Arc::new(Mutex::new(begin));
        let answering = Arc::clone(&cluster);
        let (client, _) = server(move |asked| answering.lock().unwrap().answer(asked));
        (Api::new(client), cluster)
    }

    fn runs(cluster: &MutexGuard<'_, Cluster>) -> Vec<String> {
        let annotations = &cluster.system.as_ref().unwrap()["metadata"]["annotations"];
        annotations.as_object().unwrap().keys().cloned().collect()
    }

    fn making() -> Making {
        Making {
            own: vec!["/trialnet/bin/trialnet".to_owned()],
            image: Image {
                name: "trialnet:1".to_owned(),
                program: None,
                pull: PullPolicy::Never,
            },
            secrets: Vec::new(),
        }
    }

    async fn joined(api: &Api, run: &str) -> Vec<u8> {
        join(api, (run, &format!("trialnet-{run}")), &making()).await.unwrap()
    }

    #[test]
    fn a_container_that_takes_anothers_place_is_kept_busy_unless_the_fault_drops_it() {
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
            let busy = threads(container, &["old".to_owned()], &all);
            assert!(busy.iter().all(|busy| busy.container == container && busy.cpu == 2));
            busy.into_iter().map(|busy| busy.fault).collect()
        };
        assert_eq!(faults("old"), ["drops", "follows"]);
        assert_eq!(faults("new"), ["follows"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_makes_the_agents_and_the_last_removes_them() {
        let (api, cluster) = cluster(Cluster::default());
        let key = joined(&api, "a").await;
        assert_eq!(joined(&api, "b").await, key, "one key for all");
        assert_eq!(
            runs(&cluster.lock().unwrap()),
            ["run.trialnet.dev/a", "run.trialnet.dev/b"]
        );
        assert_eq!(leave(&api, "never-there", JOIN).await, [""; 0]);
        assert_eq!(leave(&api, "a", JOIN).await, [""; 0]);
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
        assert_eq!(leave(&api, "b", JOIN).await, [""; 0]);
        assert!(cluster.lock().unwrap().system.is_none());
        assert_eq!(leave(&api, "b", JOIN).await, [""; 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_that_comes_between_keeps_the_agents() {
        let (api, cluster) = cluster(Cluster::default());
        joined(&api, "a").await;
        cluster.lock().unwrap().intruder = Some("b");
        assert_eq!(leave(&api, "a", JOIN).await, [""; 0]);
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_joins_what_goes_or_is_not_ours() {
        for (labels, more) in [(labels(), "2026-01-01T00:00:00Z"), (json!({}), "")] {
            let mut system = json!({ "metadata": { "name": SYSTEM, "uid": "u", "labels": labels } });
            if !more.is_empty() {
                system["metadata"]["deletionTimestamp"] = more.into();
            }
            let (api, _) = cluster(Cluster {
                system: Some(system),
                ..Cluster::default()
            });
            let failed = join(&api, ("a", "trialnet-a"), &making()).await.unwrap_err();
            assert_eq!(failed.code, "infra/agent-silent", "{failed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn runs_without_a_namespace_are_taken_off() {
        let (api, cluster) = cluster(Cluster::default());
        joined(&api, "a").await;
        joined(&api, "lost").await;
        assert_eq!(idle(&api).await.unwrap(), None, "run a is there");
        let would = sweep(&api, true, JOIN).await;
        assert_eq!(would.done, ["run lost: would take it off the agents"]);
        assert_eq!(
            sweep(&api, false, JOIN).await.done,
            ["run lost: took it off the agents"]
        );
        assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/a"]);
        let patch = json!({ "metadata": { "annotations": { "run.trialnet.dev/a": null } } });
        api.merge::<Namespace>(None, SYSTEM, &patch).await.unwrap();
        let left = idle(&api).await.unwrap().unwrap();
        assert_eq!((left.namespace.as_str(), left.pods, left.running), (SYSTEM, 2, 1));
        assert!(left.expired(SystemTime::now(), Duration::ZERO), "{left:?}");
        let would = sweep(&api, true, JOIN).await;
        assert!(would.done[0].starts_with("would remove the agents"), "{would:?}");
        let done = sweep(&api, false, JOIN).await;
        assert!(done.done[0].contains("removed the agents"), "{done:?}");
        assert!(cluster.lock().unwrap().system.is_none());
        assert_eq!(sweep(&api, false, JOIN).await, Swept::default());
        assert_eq!(idle(&api).await.unwrap(), None);
    }

    fn view() -> View {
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
        View {
            pods: pods.map(|pod| (pod.name.clone(), pod)).into(),
            ..View::default()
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
    fn a_sender_is_known_by_its_pod_and_by_its_service() {
        let service = |key: &str, value: &str, last| {
            let selector = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            (selector, Ipv4Addr::new(10, 96, 0, last))
        };
        // The last stands for all of them, and nobody can be told by it.
        let services = [
            service("name", "a", 1),
            service("name", "c", 2),
            service("app", "node", 3),
        ];
        let wanted = [
            shape("a", "b", 0.3),
            shape("c", "b", 0.3),
            shape("b", "a", 1.0),
            shape("a", "c", 0.3),
            PacketShape {
                rate: Some(1_000_000),
                ..shape("a", "b", 0.0)
            },
        ];
        let rules = rules(&view(), &services, &wanted).unwrap();
        let addresses = |all: &[&str]| all.iter().map(|one| one.parse().unwrap()).collect::<Vec<Ipv4Addr>>();
        let into_b = Rule {
            from: addresses(&["10.0.0.1", "10.96.0.1", "10.96.0.2"]),
            loss: 0.3,
        };
        let into_a = Rule {
            from: addresses(&["10.0.0.2"]),
            loss: 1.0,
        };
        let from_a = Bound {
            to: addresses(&["10.0.0.2"]),
            rate: 1_000_000,
        };
        let of = |lost: Rule, bounds: Vec<Bound>| Rules {
            lost: vec![lost],
            bounds,
            ..Rules::default()
        };
        // A pod that is on no machine yet has no rules.
        let expected = BTreeMap::from([
            ("uid-b".to_owned(), ("m2".to_owned(), of(into_b, Vec::new()))),
            ("uid-a".to_owned(), ("m1".to_owned(), of(into_a, vec![from_a]))),
        ]);
        assert_eq!(rules, expected);
    }

    #[test]
    fn what_cannot_be_told_from_others_is_said() {
        let failed = rules(&view(), &[], &[shape("d", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code, "infra/agent-cannot", "{failed}");
        let mut shared = view();
        shared.pods.get_mut("a-0").unwrap().host_network = true;
        let failed = rules(&shared, &[], &[shape("b", "a", 0.5)]).unwrap_err();
        assert_eq!(failed.code, "infra/agent-cannot", "{failed}");
    }

    #[test]
    fn only_containers_that_run_are_struck() {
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
            before: 0,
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
        let wanted = Target {
            host: "m1".to_owned(),
            pod: "uid-a".to_owned(),
            containers: vec![("core".to_owned(), "core".to_owned())],
        };
        assert_eq!(target(&view, "a", None), Ok(wanted.clone()));
        assert_eq!(target(&view, "a", Some("core")), Ok(wanted));
        assert!(target(&view, "a", Some("side")).is_err());
        assert!(target(&view, "c", None).is_err());
        assert!(target(&view, "nobody", None).is_err());
    }

    #[test]
    fn the_agents_are_made_of_trialnets_own_image() {
        let Manifest { value, resource } = daemon_set(&making());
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
    async fn that_a_lease_runs_out_is_said_before_it_has() {
        let (begun, lease, limit) = (Instant::now(), Duration::from_secs(10), Duration::from_secs(2));
        let after = |seconds: f64| begun + Duration::from_secs_f64(seconds);
        let mut tries = Vec::new();
        for _ in 0..4 {
            tries.push(last_try(begun, lease, limit));
            tokio::time::advance(Duration::from_millis(2500)).await;
        }
        // After a pause of the machine the kernel may still hold it.
        assert_eq!(tries, [None, None, Some(after(8.0)), Some(after(8.5))]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_ends_with_an_agent_is_told_once() {
        let mut told = Told {
            lines: BTreeMap::new(),
            agents: BTreeMap::new(),
            rules: BTreeMap::new(),
        };
        let halted = Rules {
            halted: vec!["c".to_owned()],
            ..Rules::default()
        };
        let bound = Rules {
            bounds: vec![Bound {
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
        let mut note = |incarnation, rules: &Rules| told.note(("host", incarnation), lease, pods(rules).to_vec(), &[]);
        let none = Rules::default();
        assert!(note(1, &halted).is_empty(), "the first time");
        assert!(note(1, &halted).is_empty(), "the same agent");
        let with_agent = [("a".to_owned(), Ended::Agent)];
        assert_eq!(note(2, &halted), with_agent);
        assert!(note(2, &halted).is_empty());
        assert_eq!(note(3, &none), with_agent, "it was to end now, and not before");
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease).await;
        assert!(note(4, &none).is_empty());
        tokio::time::advance(lease + Duration::from_millis(1)).await;
        assert_eq!(
            note(4, &halted),
            [("b".to_owned(), Ended::Lease)],
            "only what was held before"
        );
    }
}
