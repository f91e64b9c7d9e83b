//! Helpers that start `trialnet run` on the cluster, check its cleanup, and create foreign objects that it must not
//! touch.

use std::assert_matches;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{ApiResource, DeleteParams, DynamicObject, ListParams};
use kube::discovery::{Discovery, Scope, verbs};
use serde_json::{Value, json};
use trialnet_kubernetes::api::{Api, Manifest};
use trialnet_kubernetes::objects::{MANAGED_BY, MANAGER, RUN, SCENARIO};
use trialnet_model::verdict::Verdict;

use super::opt_in::{tool, trialnet};
use crate::killed::find_processes;
use crate::support::{self, assert_verdict, is_full_suite};
use crate::wait::{none_of, wait_within};

/// Timeout for a run on a busy host.
pub(super) const RUN_TIMEOUT: Duration = Duration::from_secs(400);
/// Timeout for the cluster to return to its previous state.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(200);

/// Interval between polls of the API server, which shares its CPUs with the system under test.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Runs `trialnet gc` with the registry in `dir/state`, asserts success and returns the output.
pub(super) fn gc(dir: &Path, arguments: &[&str]) -> String {
    let output = trialnet(dir).arg("gc").args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    text
}

/// Returns how long a run's resources may outlive it. The full suite is stricter.
fn leftover_timeout() -> Duration {
    if is_full_suite() {
        Duration::from_secs(60)
    } else {
        CLEANUP_TIMEOUT
    }
}

/// Returns a scenario with four devnodes and these steps. `more` is extra TOML, placed after the validator group.
pub(super) fn four_devnodes(steps: &str, more: &str) -> String {
    // Blocks can be slow while other networks run concurrently.
    let invariants = if more.contains("[invariants]") {
        ""
    } else {
        "[invariants]\nmax_stall = \"30s\"\n"
    };
    format!(
        "format = 2\nname = \"NAME\"\n[network]\nchain = \"devnode\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = 4\n{more}\n{invariants}\
         [[steps]]\nexpect.height = {{ at_least = 2, within = \"60s\" }}\n{steps}"
    )
}

/// Steps that inject a kill and a delay, then keep both active.
pub(super) const ACTIVE_FAULT_STEPS: &str = r#"
[[steps]]
kill = { nodes = ["validator-3"] }
[[steps]]
delay = { nodes = ["all", "!validator-3"], latency = "20ms" }
[[steps]]
wait = "5m"
"#;

/// A `trialnet run --backend kubernetes` process with its own temporary directory and a unique scenario name.
pub(super) struct Run {
    pub(super) dir: tempfile::TempDir,
    pub(super) name: String,
    pub(super) child: Child,
    api: Api,
}

impl Run {
    /// Starts a verbose run of `scenario` under a unique name, which also replaces each `NAME` in it.
    pub(super) fn start(api: &Api, scenario: &str) -> Self {
        Self::start_with(api, scenario, |_, _| {})
    }

    /// Starts a run like [`Self::start`], after passing the command and the temporary directory to `configure`.
    pub(super) fn start_with(api: &Api, scenario: &str, configure: impl FnOnce(&mut Command, &Path)) -> Self {
        Self::start_named(api, "shown", scenario, configure)
    }

    /// Starts a run whose node agents report success, but inject nothing (`tests/instrumented/tamper.rs`).
    pub(super) fn start_with_idle_agents(api: &Api, scenario: &str) -> Self {
        Self::start_named(api, "cut-nothing", scenario, |_, _| {})
    }

    fn start_named(api: &Api, prefix: &str, scenario: &str, configure: impl FnOnce(&mut Command, &Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let name = format!("{prefix}-{:08x}", rand::random::<u32>());
        let file = dir.path().join("scenario.toml");
        let (keys, tables) = scenario.split_at(scenario.find("\n[").unwrap_or(0));
        let keys = keys.lines().filter(|line| !line.trim_start().starts_with("name = "));
        let keys = keys.collect::<Vec<_>>().join("\n");
        fs::write(&file, format!("name = \"NAME\"\n{keys}{tables}").replace("NAME", &name)).unwrap();
        let output = |name: &str| fs::File::create(dir.path().join(name)).unwrap();
        let mut command = trialnet(dir.path());
        command
            .args(["run", "--verbose", "--backend", "kubernetes"])
            .arg(&file)
            .arg("--dir")
            .arg(dir.path().join("run"))
            .stdout(output("out"))
            .stderr(output("err"));
        configure(&mut command, dir.path());
        let child = command.spawn().unwrap();
        let api = api.clone();
        Self { dir, name, child, api }
    }

    pub(super) fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    pub(super) fn records(&self) -> String {
        fs::read_to_string(self.run_dir().join("records.jsonl")).unwrap_or_default()
    }

    /// Returns the stderr and stdout so far.
    pub(super) fn output(&self) -> String {
        let read = |name: &str| fs::read_to_string(self.dir.path().join(name)).unwrap_or_default();
        read("err") + &read("out")
    }

    pub(super) fn verdict(&self) -> Value {
        let read = fs::read(self.run_dir().join("verdict.json"));
        serde_json::from_slice(&read.unwrap_or_else(|_| panic!("no verdict:\n{}", self.output()))).unwrap()
    }

    /// Returns the run's registry entry, if it exists.
    pub(super) fn registry_entry(&self) -> Option<Value> {
        let runs = fs::read_dir(self.dir.path().join("state/runs")).ok()?;
        let path = runs
            .flatten()
            .map(|file| file.path())
            .find(|path| path.extension().is_some_and(|extension| extension == "json"))?;
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    /// Removes the run's leftovers with `trialnet gc`, using the run's own registry.
    pub(super) fn run_gc(&self) {
        gc(self.dir.path(), &[]);
    }

    /// Returns the prefix of the run's names in the cluster.
    pub(super) fn prefix(&self) -> String {
        format!("trialnet-{}-", self.name)
    }

    /// Returns the run's namespaces in the test cluster.
    pub(super) async fn namespaces(&self) -> Vec<Namespace> {
        let all = self.api.list::<Namespace>(None, "").await.unwrap();
        all.into_iter()
            .filter(|namespace| namespace.name_any().starts_with(&self.prefix()))
            .collect()
    }

    /// Waits until the process exits and returns its exit code.
    pub(super) async fn wait_for_exit(&mut self, timeout: Duration) -> Option<i32> {
        let status = wait_within(timeout, "the run exits", async || {
            self.child.try_wait().unwrap().ok_or_else(|| self.output())
        });
        status.await.code()
    }

    /// Waits until the records contain `what`. Panics if the run exits or times out first.
    pub(super) async fn wait_for_record(&mut self, fragment: &str) {
        wait_within(RUN_TIMEOUT, &format!("the run records {fragment}"), async || {
            if self.records().contains(fragment) {
                return Ok(());
            }
            let exit_status = self.child.try_wait().unwrap();
            if exit_status.is_some() && self.run_dir().join("verdict.json").exists() {
                assert_verdict(&self.verdict(), Verdict::Passed, self.output());
            }
            assert!(
                exit_status.is_none(),
                "the run exited before recording {fragment}:\n{}",
                self.output()
            );
            Err(self.output())
        })
        .await;
    }

    /// Describes the run's remaining processes, namespaces, volumes and registry entry. Skips the checks that need many
    /// requests.
    async fn leftovers(&self) -> Vec<String> {
        let mut leftovers = find_processes(self.dir.path());
        for namespace in self.namespaces().await {
            let status = namespace.status.clone().unwrap_or_default();
            leftovers.push(format!("namespace {}: {status:?}", namespace.name_any()));
        }
        // These may be in a shared namespace.
        let own = format!("{SCENARIO}={}", self.name);
        let pods = self.api.list::<Pod>(None, &own).await.unwrap();
        leftovers.extend(pods.iter().map(|pod| format!("pod {}", pod.name_any())));
        let claims = self.api.list::<PersistentVolumeClaim>(None, &own).await.unwrap();
        leftovers.extend(claims.iter().map(|claim| format!("claim {}", claim.name_any())));
        let volumes = self.api.list::<PersistentVolume>(None, "").await.unwrap();
        leftovers.extend(volumes.iter().filter_map(|volume| {
            let claim = volume.spec.as_ref()?.claim_ref.as_ref()?.namespace.as_ref()?;
            claim
                .starts_with(&self.prefix())
                .then(|| format!("volume {} of {claim}", volume.name_any()))
        }));
        if let Some(entry) = self.registry_entry() {
            leftovers.push(format!("the registry still has {entry}"));
        }
        leftovers
    }

    /// Asserts that the run's namespace, claims, volumes, cluster-scoped objects, containers, processes and registry
    /// entry are removed within [`leftover_timeout`].
    pub(super) async fn assert_cleaned_up(&self) {
        let start = Instant::now();
        wait_within(
            leftover_timeout(),
            &format!("nothing is left of {}", self.name),
            async || {
                let mut leftovers = self.leftovers().await;
                if leftovers.is_empty() {
                    leftovers = self.running_containers().await;
                }
                none_of(&leftovers)
            },
        )
        .await;
        println!("{} was cleaned up after {:?}", self.name, start.elapsed());
        let objects = list_cluster_scoped(&self.api, |object| object.name_any().contains(&self.name)).await;
        assert_eq!(objects, [""; 0]);
    }

    /// Lists the running containers of the run's namespace by querying each cluster node's container runtime (kind
    /// only). Exited containers are ignored, because the kubelet collects them only once a minute.
    async fn running_containers(&self) -> Vec<String> {
        let filter = format!("labels.\"io.kubernetes.pod.namespace\"~=^{}", self.prefix());
        let mut found = Vec::new();
        for node in self.api.list::<Node>(None, "").await.unwrap() {
            let node = node.name_any();
            let ctr = |arguments: &[&str]| {
                let mut command = tool("docker");
                command.args(["exec", &node, "ctr", "-n", "k8s.io"]).args(arguments);
                let output = command.stdin(Stdio::null()).output().unwrap();
                let list = String::from_utf8_lossy(&output.stdout).into_owned();
                output.status.success().then_some(list)
            };
            let (Some(ours), Some(running)) = (ctr(&["containers", "ls", "-q", &filter]), ctr(&["tasks", "ls", "-q"]))
            else {
                continue;
            };
            let runs = |id: &&str| running.lines().any(|running| running == *id);
            found.extend(ours.lines().filter(runs).map(|id| format!("container {id} on {node}")));
        }
        found
    }

    /// Asserts that the run directory, if it has records, can be judged and does not pass.
    pub(super) fn assert_judged_not_passed(&self) {
        if self.records().is_empty() {
            return;
        }
        let judged = support::trialnet(self.dir.path())
            .arg("judge")
            .arg(self.run_dir())
            .output()
            .unwrap();
        let code = judged.status.code();
        let text = String::from_utf8_lossy(&judged.stdout).into_owned() + &String::from_utf8_lossy(&judged.stderr);
        assert_matches!(code, Some(3 | 96), "exit code {code:?}:\n{text}");
    }
}

impl Drop for Run {
    /// Kills trialnet, so that a failed test leaves nothing running. The reaper then cleans up.
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Returns the kind and name of every cluster-scoped object that matches the predicate.
async fn list_cluster_scoped(api: &Api, predicate: impl Fn(&DynamicObject) -> bool) -> Vec<String> {
    let client = api.client().clone();
    let discovery = Discovery::new(client.clone()).run().await.unwrap();
    let mut found = Vec::new();
    for (resource, capabilities) in discovery.groups().flat_map(|group| group.recommended_resources()) {
        if capabilities.scope != Scope::Cluster || !capabilities.supports_operation(verbs::LIST) {
            continue;
        }
        let kind = resource.kind.clone();
        let all = kube::Api::<DynamicObject>::all_with(client.clone(), &resource);
        // Some resources belong to aggregated API servers, which may be unavailable.
        let listed = all.list(&ListParams::default()).await.map(|list| list.items);
        let objects = listed.unwrap_or_default();
        found.extend(
            (objects.iter().filter(|object| predicate(object))).map(|object| format!("{kind} {}", object.name_any())),
        );
    }
    found
}

/// Objects that resemble a run's but do not belong to it. They are deleted on drop.
pub(super) struct ForeignObjects {
    api: Api,
    tag: String,
    before: String,
}

const FOREIGN_KINDS: [(&str, &str, &str); 6] = [
    ("", "Namespace", "namespaces"),
    ("", "ConfigMap", "configmaps"),
    ("", "Secret", "secrets"),
    ("", "PersistentVolumeClaim", "persistentvolumeclaims"),
    ("apps", "StatefulSet", "statefulsets"),
    ("scheduling.k8s.io", "PriorityClass", "priorityclasses"),
];

fn resource(group: &str, kind: &str, plural: &str) -> ApiResource {
    let api_version = if group.is_empty() {
        "v1".to_owned()
    } else {
        format!("{group}/v1")
    };
    ApiResource {
        group: group.to_owned(),
        version: "v1".to_owned(),
        api_version,
        kind: kind.to_owned(),
        plural: plural.to_owned(),
    }
}

impl ForeignObjects {
    /// Creates a cluster-scoped object and three namespaces named like a run's: one without labels, one with a run's
    /// labels but no expiry, and one labeled by another tool. Each namespace contains the objects of a node.
    pub(super) async fn create(api: &Api) -> Self {
        let tag = format!("{:08x}", rand::random::<u32>());
        let labels = [
            json!({}),
            json!({ MANAGED_BY: MANAGER, RUN: tag }),
            json!({ MANAGED_BY: "helm", RUN: tag }),
        ];
        let mut objects = vec![
            json!({ "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "value": 1,
            "metadata": { "name": format!("trialnet-{tag}"), "labels": { MANAGED_BY: "helm" } } }),
        ];
        for (number, labels) in labels.into_iter().enumerate() {
            let namespace = format!("trialnet-others-{tag}-{number}");
            objects.push(json!({ "apiVersion": "v1", "kind": "Namespace",
                "metadata": { "name": namespace, "labels": labels } }));
            let meta = json!({ "name": "validator-0", "namespace": namespace, "labels": { MANAGED_BY: MANAGER } });
            objects.push(json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": { "f0": "x" } }));
            objects.push(json!({ "apiVersion": "v1", "kind": "Secret", "metadata": meta }));
            objects.push(
                json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": meta, "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } } }),
            );
            objects.push(
                json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": meta, "spec": {
                "replicas": 0, "serviceName": "v", "selector": { "matchLabels": { "app": "v" } },
                "template": { "metadata": { "labels": { "app": "v" } },
                    "spec": { "containers": [{ "name": "v", "image": "registry.k8s.io/pause:3.10.1" }] } } } }),
            );
        }
        let manifests: Vec<Manifest> = objects
            .into_iter()
            .map(|value| {
                let kind = value["kind"].as_str().unwrap();
                let (group, kind, plural) = FOREIGN_KINDS.iter().find(|known| known.1 == kind).unwrap();
                let resource = resource(group, kind, plural);
                Manifest { resource, value }
            })
            .collect();
        let mut foreign = Self {
            api: api.clone(),
            tag,
            before: String::new(),
        };
        api.apply(&manifests).await.unwrap();
        foreign.before = foreign.snapshot().await;
        assert_eq!(foreign.before.lines().count(), 16, "{}", foreign.before);
        foreign
    }

    /// Returns one line per object, with its identity, metadata and content.
    async fn snapshot(&self) -> String {
        let mut text = String::new();
        for (group, kind, plural) in FOREIGN_KINDS {
            let all = kube::Api::<DynamicObject>::all_with(self.api.client().clone(), &resource(group, kind, plural));
            let mut objects = all.list(&ListParams::default()).await.unwrap().items;
            objects.retain(|object| {
                let at = object.namespace().unwrap_or_else(|| object.name_any());
                // Kubernetes adds this ConfigMap to every namespace shortly after creation.
                at.contains(&self.tag) && object.name_any() != "kube-root-ca.crt"
            });
            objects.sort_by_key(|object| (object.namespace(), object.name_any()));
            for object in objects {
                let meta = &object.metadata;
                let spec = &object.data["spec"];
                writeln!(
                    text,
                    "{kind} {:?} {} {:?} {:?} {:?} {:?} {spec} {}",
                    meta.namespace,
                    object.name_any(),
                    meta.uid,
                    meta.deletion_timestamp,
                    meta.labels,
                    meta.annotations,
                    object.data["data"]
                )
                .unwrap();
            }
        }
        text
    }

    pub(super) async fn assert_unchanged(&self) {
        assert_eq!(self.snapshot().await, self.before);
    }
}

impl Drop for ForeignObjects {
    fn drop(&mut self) {
        let context = self.api.context().unwrap().to_owned();
        let tag = self.tag.clone();
        // Use a separate runtime, because the test's runtime may be shutting down.
        let removal = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                let client = trialnet_kubernetes::provider::connect(None, &context).await.unwrap();
                let api = Api::new(client.clone());
                for number in 0..3 {
                    let namespace = format!("trialnet-others-{tag}-{number}");
                    drop(
                        api.delete::<Namespace>(None, &namespace, &DeleteParams::background())
                            .await,
                    );
                }
                let (group, kind, plural) = FOREIGN_KINDS[5];
                let classes = kube::Api::<DynamicObject>::all_with(client, &resource(group, kind, plural));
                drop(
                    classes
                        .delete(&format!("trialnet-{tag}"), &DeleteParams::background())
                        .await,
                );
            });
        });
        drop(removal.join());
    }
}
