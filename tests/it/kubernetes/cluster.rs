//! Objects, namespaces and reapers on a real cluster: creation, deletion, and that foreign objects are never touched.

use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim, Pod, ResourceQuota, Secret,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{ApiResource, DeleteParams};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use trialnet_host::env;
use trialnet_host::registry;
use trialnet_host::registry::ClusterLocation;
use trialnet_kubernetes::api::{Api, Cause, Manifest};
use trialnet_kubernetes::objects::{EXPIRES, MANAGED_BY, MANAGER, OWNER, RUN, SCENARIO, expires_in};
use trialnet_kubernetes::provider::Flags;
use trialnet_kubernetes::reaper::{Reaper, Setup};
use trialnet_kubernetes::{gc, provider, teardown};
use trialnet_model::Ms;
use trialnet_model::record::Record;

use super::opt_in::{self, cluster, tool};
use crate::support::{self, exe, is_full_suite};
use crate::wait::wait_within;

/// A generous timeout for a busy host; the waits normally take a few seconds.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) fn manifest<K: kube::Resource<DynamicType = ()>>(value: Value) -> Manifest {
    Manifest {
        resource: ApiResource::erase::<K>(&()),
        value,
    }
}

/// The namespace of a simulated run. It is deleted on drop, even if the test fails.
struct RunNamespace {
    api: Api,
    run: String,
    name: String,
}

impl RunNamespace {
    /// Picks a unique name, without creating the namespace.
    fn new(api: &Api, purpose: &str) -> Self {
        let run = format!("{:08x}", rand::random::<u32>());
        Self {
            api: api.clone(),
            name: format!("wt-cluster-{purpose}-{run}"),
            run,
        }
    }

    fn namespace(&self, expires: &str) -> Manifest {
        manifest::<Namespace>(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": {
            "name": self.name,
            "labels": {
                MANAGED_BY: MANAGER, RUN: self.run, SCENARIO: "cluster-test",
                "pod-security.kubernetes.io/enforce": "restricted",
            },
            "annotations": { OWNER: "test@here 1", EXPIRES: expires },
        } }))
    }

    async fn create(&self, expires: &str) {
        self.api.apply(&[self.namespace(expires)]).await.unwrap();
    }

    async fn exists(&self) -> bool {
        self.api.get::<Namespace>(None, &self.name).await.unwrap().is_some()
    }

    async fn expires(&self) -> String {
        let namespace = self.api.get::<Namespace>(None, &self.name).await.unwrap().unwrap();
        namespace.annotations()[EXPIRES].clone()
    }

    /// Waits until the namespace is deleted.
    async fn wait_for_deletion(&self) {
        wait_until("the namespace is deleted", async || !self.exists().await).await;
    }
}

impl Drop for RunNamespace {
    fn drop(&mut self) {
        let (api, name) = (self.api.context().unwrap().to_owned(), self.name.clone());
        // Use a separate runtime, because the test's runtime may be shutting down.
        let removal = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                let client = provider::connect(None, &api).await.unwrap();
                let api = Api::new(client);
                if api.get::<Namespace>(None, &name).await.unwrap().is_some() {
                    drop(api.delete::<Namespace>(None, &name, &DeleteParams::background()).await);
                }
            });
        });
        drop(removal.join());
    }
}

/// Polls until the condition holds. Panics after the [`TIMEOUT`] of a cluster.
pub(super) async fn wait_until(what: &str, condition: impl AsyncFnMut() -> bool) {
    wait_within(TIMEOUT, what, condition).await;
}

/// Waits until a quota rejects a dry run of creating `object`. A quota's status does not show that it is enforced,
/// because admission reads it from a cache.
pub(super) async fn wait_for_quota_rejection(api: &Api, object: &Manifest) {
    wait_until("the quota is enforced", async || {
        let admitted = api.dry_run(object).await;
        admitted.is_err_and(|failure| failure.cause == Cause::Quota)
    })
    .await;
}

/// Returns manifests for four pods that ignore SIGTERM, as PID 1 does by default. With `claims`, each has a
/// PersistentVolumeClaim.
fn network(ns: &RunNamespace, claims: bool) -> Vec<Manifest> {
    let labels = json!({ MANAGED_BY: MANAGER, RUN: ns.run });
    let mut set = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": { "name": "v", "namespace": ns.name, "labels": labels },
        "spec": {
            "replicas": 4, "serviceName": "v", "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": { "app": "v" } },
            "template": {
                "metadata": { "labels": { "app": "v", MANAGED_BY: MANAGER, RUN: ns.run } },
                "spec": {
                    "terminationGracePeriodSeconds": 2, "automountServiceAccountToken": false,
                    "securityContext": { "runAsNonRoot": true, "runAsUser": 1000, "fsGroup": 1000, "seccompProfile": { "type": "RuntimeDefault" } },
                    "containers": [{
                        "name": "pause", "image": "registry.k8s.io/pause:3.10.1", "imagePullPolicy": "Never",
                        "resources": { "requests": { "cpu": "10m", "memory": "8Mi" } },
                        "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                    }],
                },
            },
        } });
    if claims {
        set["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "home" }, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } } }]);
        set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
            json!([{ "name": "home", "mountPath": "/data/home" }]);
    }
    vec![
        manifest::<k8s_openapi::api::apps::v1::StatefulSet>(set),
        manifest::<ConfigMap>(json!({ "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": "v", "namespace": ns.name, "labels": labels }, "data": { "f0": "x" } })),
        ns.namespace(&expires_in(Ms::secs(600))),
    ]
}

async fn count_running_pods(ns: &RunNamespace) -> usize {
    let pods = ns.api.list::<Pod>(Some(&ns.name), "").await.unwrap();
    let phase = |pod: &&Pod| pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
    pods.iter().filter(phase).count()
}

async fn count_volumes(ns: &RunNamespace) -> usize {
    let volumes = ns.api.list::<PersistentVolume>(None, "").await.unwrap();
    let ours = |volume: &&PersistentVolume| {
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
        claim.and_then(|claim| claim.namespace.as_ref()) == Some(&ns.name)
    };
    volumes.iter().filter(ours).count()
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_network_is_created_and_deleted_with_its_volumes() {
    let api = cluster().await;
    for claims in [false, true] {
        let ns = RunNamespace::new(&api, "network");
        let started = Instant::now();
        api.apply(&network(&ns, claims)).await.unwrap();
        // Apply again, as a retry after a lost response would.
        api.apply(&network(&ns, claims)).await.unwrap();
        let applied = started.elapsed();
        wait_until("four pods are running", async || count_running_pods(&ns).await == 4).await;
        let up = started.elapsed();
        assert_eq!(count_volumes(&ns).await, if claims { 4 } else { 0 });
        let started = Instant::now();
        let left = teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await;
        let took = started.elapsed();
        println!("claims: {claims}: applied twice in {applied:?}, four pods run after {up:?}, removed in {took:?}");
        assert_eq!(left, [""; 0]);
        assert!(!ns.exists().await);
        assert_eq!(count_volumes(&ns).await, 0);
        let claimed = api.list::<PersistentVolumeClaim>(Some(&ns.name), "").await.unwrap();
        assert!(claimed.is_empty());
        // Deleting a namespace that no longer exists is not an error.
        assert_eq!(
            teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await,
            [""; 0]
        );
    }
}

/// A storage class with the cluster's provisioner and the `Retain` reclaim policy. It is deleted on drop.
struct RetainingClass(RunNamespace);

impl RetainingClass {
    async fn create(api: &Api) -> Self {
        let classes = api.list::<StorageClass>(None, "").await.unwrap();
        let class = Self(RunNamespace::new(api, "keeping"));
        let provisioner = &classes.first().expect("the cluster has a storage class").provisioner;
        let object = json!({ "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": class.0.name },
            "provisioner": provisioner, "reclaimPolicy": "Retain", "volumeBindingMode": "WaitForFirstConsumer" });
        api.apply(&[manifest::<StorageClass>(object)]).await.unwrap();
        class
    }
}

impl Drop for RetainingClass {
    fn drop(&mut self) {
        let context = self.0.api.context().unwrap();
        let delete = ["--context", context, "delete", "storageclass", &self.0.name];
        drop(tool("kubectl").args(delete).output());
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn teardown_deletes_volumes_despite_a_retain_policy() {
    let api = cluster().await;
    let class = RetainingClass::create(&api).await;
    let ns = RunNamespace::new(&api, "kept");
    let mut objects = network(&ns, true);
    objects[0].value["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] = class.0.name.as_str().into();
    api.apply(&objects).await.unwrap();
    wait_until("four pods are running", async || count_running_pods(&ns).await == 4).await;
    assert_eq!(count_volumes(&ns).await, 4);
    assert_eq!(
        teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await,
        [""; 0]
    );
    assert_eq!(count_volumes(&ns).await, 0);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn api_server_rejections_map_to_distinct_error_codes() {
    let api = cluster().await;
    let ns = RunNamespace::new(&api, "refused");
    let config = |name: &str, extra: (&str, Value)| {
        let mut value =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "namespace": ns.name } });
        value[extra.0] = extra.1;
        manifest::<ConfigMap>(value)
    };
    let code = async |object: Manifest| {
        let error = api.apply(&[object]).await.unwrap_err();
        println!("{} {error}", error.code());
        error.code().as_str()
    };
    assert_eq!(
        code(config("early", ("data", json!({ "a": "b" })))).await,
        "infra/object-missing"
    );
    ns.create(&expires_in(Ms::secs(600))).await;
    assert_eq!(
        code(config("wrong", ("dada", json!({ "a": "b" })))).await,
        "infra/object-invalid"
    );
    assert_eq!(
        code(config("Wrong_Name", ("data", json!({})))).await,
        "infra/object-invalid"
    );
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "root", "namespace": ns.name },
        "spec": { "containers": [{ "name": "a", "image": "a" }] } });
    assert_eq!(code(manifest::<Pod>(pod)).await, "infra/object-refused");
    let quota = manifest::<ResourceQuota>(json!({ "apiVersion": "v1", "kind": "ResourceQuota",
        "metadata": { "name": "small", "namespace": ns.name }, "spec": { "hard": { "count/secrets": "0" } } }));
    api.apply(&[quota]).await.unwrap();
    let secret = manifest::<Secret>(json!({ "apiVersion": "v1", "kind": "Secret",
        "metadata": { "name": "key", "namespace": ns.name } }));
    wait_for_quota_rejection(&api, &secret).await;
    assert_eq!(code(secret).await, "infra/quota");
    drop(
        api.delete::<Namespace>(None, &ns.name, &DeleteParams::background())
            .await,
    );
    let late = code(config("late", ("data", json!({})))).await;
    assert!(
        ["infra/namespace-gone", "infra/object-missing"].contains(&late),
        "{late}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_stuck_finalizer_is_reported() {
    let api = cluster().await;
    let ns = RunNamespace::new(&api, "stuck");
    ns.create(&expires_in(Ms::secs(600))).await;
    let held = |finalizers: Value| {
        manifest::<ConfigMap>(json!({ "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": "held", "namespace": ns.name, "finalizers": finalizers } }))
    };
    api.apply(&[held(json!(["example.com/stuck"]))]).await.unwrap();
    let mut left = Vec::new();
    // The namespace controller reports the reason after 5 s, or later under load.
    wait_until("the finalizer is reported", async || {
        left = teardown::remove(&api, &ns.name, Duration::from_secs(8)).await;
        left[0].contains("example.com/stuck")
    })
    .await;
    println!("{left:?}");
    assert!(ns.exists().await);
    let free = json!({ "metadata": { "finalizers": null } });
    assert_eq!(api.merge::<ConfigMap>(Some(&ns.name), "held", &free).await, Ok(true));
    assert_eq!(
        teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await,
        [""; 0]
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn foreign_namespaces_are_never_deleted() {
    let api = cluster().await;
    let ns = RunNamespace::new(&api, "other");
    // The namespace has a matching name and an expiry, but no `managed-by` label.
    let mut namespace = ns.namespace("2020-01-01T00:00:00Z");
    namespace.value["metadata"]["labels"] = json!({ RUN: ns.run });
    api.apply(&[namespace]).await.unwrap();
    let left = teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await;
    assert!(left[0].contains("was not deleted"), "{left:?}");
    let state = tempfile::tempdir().unwrap();
    let output = trialnet(&state, &["gc"]);
    assert!(!text(&output).contains(&ns.name), "{}", text(&output));
    assert!(ns.exists().await);
    let namespace = api.get::<Namespace>(None, &ns.name).await.unwrap().unwrap();
    assert!(namespace.metadata.deletion_timestamp.is_none());
}

fn trialnet(state: &tempfile::TempDir, args: &[&str]) -> Output {
    let mut command = opt_in::trialnet(state.path());
    command.args(args).env(env::STATE_DIR, state.path());
    command.output().unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn ps_lists_expired_namespaces_and_gc_removes_them() {
    let api = cluster().await;
    let state = tempfile::tempdir().unwrap();
    let (expired, alive) = (RunNamespace::new(&api, "over"), RunNamespace::new(&api, "alive"));
    expired.create("2020-01-01T00:00:00Z").await;
    alive.create(&expires_in(Ms::secs(600))).await;

    let shown = trialnet(&state, &["ps", "--check"]);
    assert_eq!(shown.status.code(), Some(96));
    let shown = text(&shown);
    let line = |name: &str| {
        shown
            .lines()
            .find(|line| line.starts_with(name))
            .unwrap_or_else(|| panic!("no {name} in\n{shown}"))
    };
    println!("{shown}");
    assert!(line(&expired.name).contains("LEFT OVER") && line(&expired.name).contains("test@here 1"));
    assert!(line(&alive.name).contains(" up ") && line(&alive.name).ends_with("0/0"));

    let dry = text(&trialnet(&state, &["gc", "--dry-run"]));
    assert!(
        dry.contains(&format!("would remove the namespace {}", expired.name)),
        "{dry}"
    );
    assert!(expired.exists().await);
    // The namespace expired less than 100 years ago.
    let old = text(&trialnet(&state, &["gc", "--older-than", "100years"]));
    assert!(!old.contains(&expired.name), "{old}");
    let done = text(&trialnet(&state, &["gc"]));
    assert!(
        done.contains(&format!("removed the namespace {}", expired.name)),
        "{done}"
    );
    assert!(!expired.exists().await);
    assert!(alive.exists().await);
    assert!(!done.contains(&alive.name), "{done}");
    // Active namespaces do not fail the check, but other tests may briefly leave expired ones.
    let shown = trialnet(&state, &["ps", "--check"]);
    let (code, shown) = (shown.status.code(), text(&shown));
    assert!(shown.contains(&alive.name), "{shown}");
    assert_eq!(code == Some(96), shown.contains("LEFT OVER"), "{code:?}: {shown}");
}

/// Checks that `ps` ignores a current context whose API server at `address` is unreachable, and that `gc --context`
/// fails for it. Returns how long `ps` took.
fn check_unreachable_cluster(address: &str) -> Duration {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "kind-x",
        "clusters": [{ "name": "x", "cluster": { "server": format!("https://{address}") } }],
        "contexts": [{ "name": "kind-x", "context": { "cluster": "x", "user": "x" } }],
        "users": [{ "name": "x", "user": {} }],
    });
    std::fs::write(&kubeconfig, config.to_string()).unwrap();
    let run = |args: &[&str]| {
        let mut command = support::trialnet(dir.path());
        // With `kind` on PATH, `gc` would remove the user's abandoned clusters.
        command
            .args(args)
            .env("KUBECONFIG", &kubeconfig)
            .env("PATH", dir.path());
        command.output().unwrap()
    };
    let started = Instant::now();
    let output = run(&["ps", "--check"]);
    let took = started.elapsed();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(text(&output).trim(), "no active or left-over runs");
    let output = run(&["gc", "--context", "kind-x"]);
    // Neither the name of the context nor the loopback address proves that the cluster is local.
    assert!(
        text(&output).contains("--context kind-x --allow-remote"),
        "{}",
        text(&output)
    );
    let output = run(&["gc", "--context", "kind-x", "--allow-remote"]);
    assert_eq!(output.status.code(), Some(96), "{}", text(&output));
    assert!(text(&output).contains("API server"), "{}", text(&output));
    took
}

#[test]
fn a_cluster_that_refuses_connections_is_ignored_unless_it_is_named() {
    check_unreachable_cluster("127.0.0.1:1");
}

#[test]
#[ignore = "depends on the wall clock"]
fn an_unresponsive_cluster_is_ignored_unless_it_is_named() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let took = check_unreachable_cluster(&listener.local_addr().unwrap().to_string());
    assert!(!is_full_suite() || took < Duration::from_secs(20), "{took:?}");
}

/// Returns the reaper's setup for a run in this namespace.
fn setup(ns: &RunNamespace, state: &tempfile::TempDir, owner: u32) -> Setup {
    registry::prepare(state.path()).unwrap();
    Setup {
        run: ns.run.clone(),
        scenario: "cluster-test".to_owned(),
        owner,
        run_dir: state.path().join("run"),
        state_dir: state.path().to_path_buf(),
        cluster: ClusterLocation {
            kubeconfig: None,
            kubeconfig_files: Vec::new(),
            context: ns.api.context().unwrap().to_owned(),
            namespace: ns.name.clone(),
            created: None,
            is_guest: false,
            shared_namespace: None,
        },
        expiry: Ms::secs(600),
        renewal: Ms::secs(1),
        background_deletion: false,
        limit: trialnet_kubernetes::Limit::DEFAULT,
    }
}

async fn spawn_reaper(ns: &RunNamespace, state: &tempfile::TempDir) -> (Reaper, mpsc::UnboundedReceiver<Record>) {
    let (records, reported) = mpsc::unbounded_channel();
    let setup = setup(ns, state, std::process::id());
    let log = state.path().join("reaper.log");
    (Reaper::spawn(&exe(), &log, setup, records).await.unwrap(), reported)
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_reaper_renews_its_namespace_and_deletes_it_on_request() {
    let api = cluster().await;
    let (ns, state) = (RunNamespace::new(&api, "asked"), tempfile::tempdir().unwrap());
    let (reaper, mut reported) = spawn_reaper(&ns, &state).await;
    assert_eq!(registry::list_runs_in(state.path()).len(), 1);
    let soon = expires_in(Ms::secs(60));
    ns.create(&soon).await;
    wait_until("the expiry is extended", async || ns.expires().await > soon).await;
    assert_eq!(reaper.teardown(teardown::DEFAULT_TIMEOUT).await, [""; 0]);
    assert!(!ns.exists().await);
    assert!(registry::list_runs_in(state.path()).is_empty());
    assert!(reported.try_recv().is_err());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_dead_reaper_is_reported_and_trialnet_deletes_the_namespace() {
    let api = cluster().await;
    let (ns, state) = (RunNamespace::new(&api, "died"), tempfile::tempdir().unwrap());
    let (reaper, mut reported) = spawn_reaper(&ns, &state).await;
    ns.create(&expires_in(Ms::secs(600))).await;
    kill(reaper.pid());
    let Some(Record::InfraError(error)) = reported.recv().await else {
        panic!("nothing reported")
    };
    assert_eq!(error.code().as_str(), "infra/supervisor-exited");
    assert_eq!(reaper.teardown(teardown::DEFAULT_TIMEOUT).await, [""; 0]);
    assert!(!ns.exists().await);
    assert!(registry::list_runs_in(state.path()).is_empty());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_reaper_reports_external_deletion_of_its_namespace() {
    let api = cluster().await;
    let (ns, state) = (RunNamespace::new(&api, "robbed"), tempfile::tempdir().unwrap());
    let (reaper, mut reported) = spawn_reaper(&ns, &state).await;
    let soon = expires_in(Ms::secs(60));
    ns.create(&soon).await;
    wait_until("the expiry is extended", async || ns.expires().await > soon).await;
    assert_eq!(
        teardown::remove(&api, &ns.name, teardown::DEFAULT_TIMEOUT).await,
        [""; 0]
    );
    let Some(Record::InfraError(error)) = reported.recv().await else {
        panic!("nothing reported")
    };
    assert_eq!(error.code().as_str(), "infra/namespace-gone");
    drop(reaper);
    wait_until("the reaper deregisters the run", async || {
        registry::list_runs_in(state.path()).is_empty()
    })
    .await;
}

fn kill(pid: u32) {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
}

/// A reaper and a fake trialnet parent, which sends the setup and then sleeps until it is killed.
struct ReaperWithParent {
    parent: Child,
    reaper: Child,
}

impl ReaperWithParent {
    fn start(ns: &RunNamespace, state: &tempfile::TempDir) -> Self {
        let request_file = state.path().join("request.json");
        let script = format!("read -r _; cat {}; exec sleep 600", request_file.display());
        let mut parent = Command::new("sh")
            .args(["-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let request = json!({ "Setup": setup(ns, state, parent.id()) });
        let request = json!({ "version": trialnet_agent::wire::VERSION, "id": 1, "request": request });
        std::fs::write(&request_file, format!("{request}\n")).unwrap();
        let reaper = opt_in::trialnet(state.path())
            .args(["reaper", "--run", &ns.run])
            .stdin(parent.stdout.take().unwrap())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        std::io::Write::write_all(&mut parent.stdin.take().unwrap(), b"\n").unwrap();
        Self { parent, reaper }
    }
}

impl Drop for ReaperWithParent {
    fn drop(&mut self) {
        for child in [&mut self.parent, &mut self.reaper] {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_reaper_tears_down_on_sigterm_and_ignores_terminal_signals() {
    let api = cluster().await;
    let (ns, state) = (RunNamespace::new(&api, "term"), tempfile::tempdir().unwrap());
    let mut processes = ReaperWithParent::start(&ns, &state);
    let soon = expires_in(Ms::secs(60));
    ns.create(&soon).await;
    wait_until("the expiry is extended", async || ns.expires().await > soon).await;
    let pid = nix::unistd::Pid::from_raw(i32::try_from(processes.reaper.id()).unwrap());
    use nix::sys::signal::{Signal, kill};
    for ignored in [Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT] {
        kill(pid, ignored).unwrap();
    }
    let now = ns.expires().await;
    wait_until("the expiry is extended again", async || ns.expires().await > now).await;
    kill(pid, Signal::SIGTERM).unwrap();
    ns.wait_for_deletion().await;
    assert!(processes.reaper.wait().unwrap().success());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn gc_removes_a_dead_run_of_this_host_before_it_expires() {
    let api = cluster().await;
    let (ns, state) = (RunNamespace::new(&api, "both"), tempfile::tempdir().unwrap());
    let mut processes = ReaperWithParent::start(&ns, &state);
    wait_until("the run is registered", async || {
        registry::list_runs_in(state.path()).len() == 1
    })
    .await;
    api.apply(&network(&ns, false)).await.unwrap();
    processes.reaper.kill().unwrap();
    processes.parent.kill().unwrap();
    processes.reaper.wait().unwrap();
    processes.parent.wait().unwrap();
    let dry = text(&trialnet(&state, &["gc", "--dry-run"]));
    assert!(
        dry.contains(&format!("would remove the namespace {}", ns.name)),
        "{dry}"
    );
    let sweep = async |older_than: Duration| {
        gc::sweep_registered(
            state.path(),
            &Flags::default(),
            older_than,
            false,
            teardown::DEFAULT_TIMEOUT,
        )
        .await
    };
    let done = sweep(Duration::from_secs(3600)).await;
    assert_eq!((done.done.len(), done.left.len()), (0, 0), "{done:?}");
    assert!(ns.exists().await, "the run is newer than `older_than`");
    let done = sweep(Duration::ZERO).await;
    assert_eq!((done.done.len(), done.left.len()), (1, 0), "{done:?}");
    assert!(!ns.exists().await, "{done:?}");
    assert!(registry::list_runs_in(state.path()).is_empty());
}
