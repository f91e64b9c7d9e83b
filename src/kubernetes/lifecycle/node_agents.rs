//! Deploys the node agents ([`trialnet_agent::node_agent`]), which inject packet faults into pods. In
//! attached pods they also pause and kill processes and run probes. The first run that needs the agents creates them,
//! all runs share them, and the last one deletes them.
//!
//! The agents are a DaemonSet in their own namespace, with a Secret from which each run derives its token. Runs
//! register in annotations of that namespace. The last run deletes it with a resource version precondition, so a run
//! that has just registered keeps its agents. The agents run only on cluster nodes that host pods of registered runs
//! (`placement`).

pub(crate) mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::ResourceExt;
use kube::api::{ApiResource, DeleteParams, Preconditions};
use serde_json::{Value, json};
use tokio::time::Instant;
use trialnet_agent::registry::GcReport;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::{Ms, PullPolicy};

use super::gc::ClusterRun;
use super::teardown;
use crate::api::{Api, Cause, Failure, Manifest};
use crate::objects::{Image, MANAGED_BY, MANAGER, Object};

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

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex, MutexGuard};

    use super::*;
    use crate::mock::{self, MockRequest, server, status};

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
        assert_eq!(command[1..3], ["agent", "--key"]);
    }
}
