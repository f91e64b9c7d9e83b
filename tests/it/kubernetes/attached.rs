//! Attaching to an existing network: trialnet discovers it, injects faults, judges it, and leaves it unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use serde_json::Value;
use trialnet_host::env;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image;
use trialnet_model::verdict::Verdict;

use super::cluster::wait_until;
use super::opt_in::{cluster, test_cluster, trialnet};
use super::team::{InstalledAgents, kubectl, write_kubeconfig};
use crate::support::{self, assert_verdict, require_binary, with_hang_guards};

const BINARY: &str = "cometbft-0.38.17";
/// The resource kinds that the manifest contains.
const KINDS: &str = "statefulsets,deployments,services,configmaps,secrets,persistentvolumeclaims,resourcequotas,limitranges,poddisruptionbudgets";

/// A network applied with kubectl in its own namespace, which is deleted on drop.
pub(super) struct ExternalNetwork {
    api: Api,
    pub(super) namespace: String,
}

impl ExternalNetwork {
    pub(super) async fn up(api: &Api) -> Self {
        let built = image::from_binary(&require_binary(BINARY), None, "").unwrap();
        image::load(&test_cluster(), std::slice::from_ref(&built))
            .await
            .unwrap();
        let applied = Self {
            api: api.clone(),
            namespace: format!("found-{:08x}", rand::random::<u32>()),
        };
        kubectl(&["create", "namespace", &applied.namespace], "");
        let manifest = fs::read_to_string(fixture("cometbft.yaml")).unwrap();
        kubectl(
            &["-n", &applied.namespace, "apply", "-f", "-"],
            &manifest.replace("COMETBFT", &built.tag),
        );
        wait_until("five pods are running", async || {
            applied.pods().await.len() == 5 && applied.all_pods_running().await
        })
        .await;
        applied
    }

    /// Writes a kubeconfig for a service account that has only the permissions from `trialnet rbac --attach`, called
    /// with the extra arguments `more`.
    pub(super) fn credentials(&self, dir: &Path, more: &[&str]) -> PathBuf {
        let space = self.namespace.as_str();
        let account = format!("{space}/tester");
        let role = ["rbac", "--attach", space, "--service-account", &account];
        let role = support::trialnet(dir).args(role).args(more).output().unwrap().stdout;
        kubectl(&["-n", space, "create", "serviceaccount", "tester"], "");
        kubectl(&["apply", "-f", "-"], &String::from_utf8(role).unwrap());
        write_kubeconfig(dir, space, "tester")
    }

    async fn all_pods_running(&self) -> bool {
        let pods = self.api.list::<Pod>(Some(&self.namespace), "").await.unwrap();
        pods.iter().all(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            phase == Some("Running") && pod.metadata.deletion_timestamp.is_none()
        })
    }

    /// Returns the pod UIDs by pod name.
    async fn pods(&self) -> BTreeMap<String, String> {
        let pods = self.api.list::<Pod>(Some(&self.namespace), "").await.unwrap();
        pods.into_iter()
            .map(|pod| (pod.name_any(), pod.uid().unwrap()))
            .collect()
    }

    /// Returns the network's objects with their field managers, and without their status.
    fn objects(&self) -> Vec<Value> {
        let list = kubectl(
            &[
                "-n",
                &self.namespace,
                "get",
                KINDS,
                "-o",
                "json",
                "--show-managed-fields",
            ],
            "",
        );
        let space = kubectl(
            &[
                "get",
                "namespace",
                &self.namespace,
                "-o",
                "json",
                "--show-managed-fields",
            ],
            "",
        );
        let list: Value = serde_json::from_str(&list).unwrap();
        let mut objects = list["items"].as_array().unwrap().clone();
        objects.push(serde_json::from_str(&space).unwrap());
        for object in &mut objects {
            object.as_object_mut().unwrap().remove("status");
            let metadata = object["metadata"].as_object_mut().unwrap();
            let fields = metadata.remove("managedFields").unwrap_or_default();
            let stated = fields.as_array().into_iter().flatten();
            let stated = stated.filter(|one| one["subresource"] != "status").cloned();
            // Status updates also change the `resourceVersion` of a StatefulSet or Deployment.
            if metadata.contains_key("generation") {
                metadata.remove("resourceVersion");
            }
            metadata.insert(
                "managers".to_owned(),
                stated.map(|one| one["manager"].clone()).collect(),
            );
        }
        objects
    }
}

impl Drop for ExternalNetwork {
    fn drop(&mut self) {
        kubectl(&["delete", "namespace", &self.namespace, "--wait=false"], "");
    }
}

pub(super) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fixtures/attached")
        .join(name)
}

pub(super) fn command(dir: &Path, scenario: &str, kubeconfig: &Path) -> Command {
    let file = dir.join("attach.toml");
    fs::write(&file, scenario).unwrap();
    let mut command = trialnet(dir);
    command
        .args(["run", "--verbose", "--wait", "--backend", "kubernetes"])
        .arg(&file)
        .arg("--dir")
        .arg(dir.join("run"))
        .env("KUBECONFIG", kubeconfig);
    command
}

fn run(dir: &Path, scenario: &str, kubeconfig: &Path) -> (Option<i32>, String) {
    finish(&mut command(dir, scenario, kubeconfig))
}

/// Runs a command to completion. Returns its exit code and output.
fn finish(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text)
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_network_policy_that_blocks_the_link_probes_is_reported_before_the_first_step() {
    let network = ExternalNetwork::up(&cluster().await).await;
    let policy = serde_json::json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": "only-peers" },
        "spec": { "podSelector": {}, "ingress": [{ "ports": [{ "port": 26656 }] }] },
    });
    kubectl(&["-n", &network.namespace, "apply", "-f", "-"], &policy.to_string());
    let dir = tempfile::tempdir().unwrap();
    let scenario = fs::read_to_string(fixture("faults.toml")).unwrap();
    let scenario = with_hang_guards(&scenario.replace("NAMESPACE", &network.namespace));
    fs::write(dir.path().join("attach.toml"), scenario).unwrap();
    let arguments = "run attach.toml --backend kubernetes --wait --dir run".split(' ');
    let (code, text) = finish(trialnet(dir.path()).args(arguments));
    assert_eq!(code, Some(96), "{text}");
    assert!(
        text.contains("infra/attach-pods") && text.contains("NetworkPolicy"),
        "{text}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn an_external_rollout_is_reported_as_a_deleted_pod() {
    let (verdict, _) = run_during_rollout("").await;
    let finding = &verdict["findings"][0];
    assert_eq!(verdict["verdict"], "infrastructure", "{verdict:#}");
    assert!(
        finding["code"] == "infra/pod-deleted" && finding["node"] == "full-0",
        "{verdict:#}"
    );
}

/// Runs a scenario with these `invariants` while the full node is rolled out; returns the verdict and the records.
async fn run_during_rollout(invariants: &str) -> (Value, String) {
    let api = cluster().await;
    let network = ExternalNetwork::up(&api).await;
    let dir = tempfile::tempdir().unwrap();
    let text = fs::read_to_string(fixture("attach.toml")).unwrap();
    let head = text.split("[[steps]]").next().unwrap().to_owned() + invariants;
    let steps = "[[steps]]\nexpect.progress = { blocks = 60, within = \"120s\" }\n";
    let scenario = (head + steps).replace("NAMESPACE", &network.namespace);
    let file = dir.path().join("attach.toml");
    fs::write(&file, scenario).unwrap();
    let mut child = trialnet(dir.path())
        .args(["run", "--backend", "kubernetes"])
        .arg(&file)
        .arg("--dir")
        .arg(dir.path().join("run"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let records = || fs::read_to_string(dir.path().join("run/records.jsonl")).unwrap_or_default();
    wait_until("the run is ready", async || records().contains("\"ready\"")).await;
    kubectl(
        &["-n", &network.namespace, "rollout", "restart", "deployment/watcher"],
        "",
    );
    wait_until("the run ends", async || child.try_wait().unwrap().is_some()).await;
    let verdict = fs::read_to_string(dir.path().join("run/verdict.json")).unwrap();
    (serde_json::from_str(&verdict).unwrap(), records())
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_node_follows_its_new_pod_after_an_allowed_rollout() {
    let (verdict, records) = run_during_rollout("[invariants]\ndisabled = [\"restarts\"]\n").await;
    assert!(!verdict.to_string().contains("infra/pod-deleted"), "{verdict:#}");
    // The second generation of the node is the new revision's pod, and it is the one that is observed.
    let (_, after) = records
        .split_once("\"generation\":2")
        .expect("a second generation of one node");
    let started = records[..records.len() - after.len()].lines().last().unwrap();
    assert!(
        started.contains("full-0") && started.contains("\"started\""),
        "{started}"
    );
    let observed = |line: &&str| line.contains("{\"sample\":{\"node\":\"full-0\"");
    assert!(after.lines().any(|line| observed(&line)), "the new pod is not polled");
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn faults_on_an_attached_network_are_leased_and_exclusive() {
    let api = cluster().await;
    let network = ExternalNetwork::up(&api).await;
    let keys = tempfile::tempdir().unwrap();
    let _agents = InstalledAgents::install(&[&network.namespace]).await;
    let credentials = network.credentials(keys.path(), &["--node-agent"]);
    let (objects, pods) = (network.objects(), network.pods().await);
    let dir = tempfile::tempdir().unwrap();
    let scenario = fs::read_to_string(fixture("faults.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);
    let (code, text) = run(dir.path(), &scenario, &credentials);
    println!("{text}");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(
        network.objects(),
        objects,
        "no object may be created, changed or deleted"
    );
    assert_eq!(network.pods().await, pods, "no pod may be replaced");
    let dir = tempfile::tempdir().unwrap();
    let chaos = fs::read_to_string(fixture("chaos.toml")).unwrap();
    let (code, text) = run(
        dir.path(),
        &chaos.replace("NAMESPACE", &network.namespace),
        &credentials,
    );
    println!("{text}");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(network.pods().await, pods, "only processes may be killed");

    // A paused node must resume after trialnet is killed.
    let head = scenario.split("[[steps]]").next().unwrap();
    let steps = "[[steps]]\npause = { nodes = [\"full\"] }\n[[steps]]\nwait = \"9m\"\n";
    let dir = tempfile::tempdir().unwrap();
    let mut command = command(dir.path(), &(head.to_owned() + steps), &credentials);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let records = || fs::read_to_string(dir.path().join("run/records.jsonl")).unwrap_or_default();
    wait_until("the pause is verified", async || records().contains("\"verified\"")).await;

    // Meanwhile, no other run may target these pods.
    let other = tempfile::tempdir().unwrap();
    let (code, text) = run(other.path(), &scenario, &credentials);
    assert_eq!(code, Some(96), "{text}");
    // The error names the first pod that a node agent cannot lock, and the agents lock their pods in no fixed order.
    let is_named = |pod: &String| text.contains(&format!("{pod} is targeted by another run"));
    assert!(
        text.contains("infra/attach-pods") && pods.keys().any(is_named),
        "{text}"
    );

    let is_logging = || {
        let log = [
            "-n",
            &network.namespace,
            "logs",
            "deployment/watcher",
            "-c",
            "tm",
            "--since=2s",
        ];
        !kubectl(&log, "").is_empty()
    };
    wait_until("the node stops logging", async || !is_logging()).await;
    child.kill().unwrap();
    child.wait().unwrap();
    wait_until("the node resumes logging", async || is_logging()).await;
    assert_eq!(network.objects(), objects);
    assert_eq!(network.pods().await, pods);
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_wrong_node_count_or_namespace_fails_without_changes() {
    let api = cluster().await;
    let network = ExternalNetwork::up(&api).await;
    let keys = tempfile::tempdir().unwrap();
    let credentials = network.credentials(keys.path(), &[]);
    let run = |dir: &Path, scenario: &str| run(dir, scenario, &credentials);
    let (objects, pods) = (network.objects(), network.pods().await);
    let scenario = fs::read_to_string(fixture("attach.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);

    let dir = tempfile::tempdir().unwrap();
    let (code, text) = run(dir.path(), &scenario.replace("count = 1", "count = 2"));
    assert_eq!(code, Some(96), "{text}");
    assert!(text.contains("infra/attach-pods") && text.contains("tm-3"), "{text}");
    let dir = tempfile::tempdir().unwrap();
    let (code, text) = run(dir.path(), &scenario.replace(&network.namespace, "no-such-namespace"));
    assert_eq!(code, Some(96), "{text}");
    assert!(text.contains("no-such-namespace"), "{text}");
    assert_eq!(network.objects(), objects);
    assert_eq!(network.pods().await, pods);
    let namespace = api.get::<Namespace>(None, &network.namespace).await.unwrap().unwrap();
    assert!(namespace.metadata.deletion_timestamp.is_none());
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn full_nodes_are_attached_without_their_validators() {
    let network = ExternalNetwork::up(&cluster().await).await;
    let dir = tempfile::tempdir().unwrap();
    let credentials = network.credentials(dir.path(), &[]);
    let scenario = r#"
format = 2
name = "full-nodes"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
attach = { namespace = "NAMESPACE", selector = "role=full" }
groups.full = { role = "full", count = 1 }
[[steps]]
expect.progress = { blocks = 3, within = "2m" }
[[steps]]
id = "deleted"
kill = { nodes = ["full-0"], method = "delete" }
[[steps]]
expect.recovery = { of = "deleted", within = "2m" }
"#;
    let scenario = with_hang_guards(&scenario.replace("NAMESPACE", &network.namespace));
    let (code, text) = run(dir.path(), &scenario, &credentials);
    assert_eq!(code, Some(0), "{text}");
}

mod gate {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster and chain binaries"]
    async fn an_attached_network_is_judged_and_left_unchanged() {
        let api = cluster().await;
        let network = ExternalNetwork::up(&api).await;
        let keys = tempfile::tempdir().unwrap();
        let credentials = network.credentials(keys.path(), &[]);
        let (objects, pods) = (network.objects(), network.pods().await);
        let dir = tempfile::tempdir().unwrap();
        let scenario = fs::read_to_string(fixture("attach.toml")).unwrap();
        let scenario = with_hang_guards(&scenario.replace("NAMESPACE", &network.namespace));

        let mut command = command(dir.path(), &scenario, &credentials);
        let (code, text) = finish(command.env(env::LEASE, "60"));
        let verdict = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{text}"));
        assert_verdict(&serde_json::from_slice(&verdict).unwrap(), Verdict::Passed, &text);
        assert_eq!(code, Some(0), "{text}");
        for log in ["validator-2.tm.log", "full-0.tm.log"] {
            let log = fs::read_to_string(dir.path().join("run/logs").join(log)).unwrap();
            assert!(log.contains("height"), "expected the chain's own log: {log}");
        }

        wait_until("all pods are running again", async || network.all_pods_running().await).await;
        assert_eq!(
            network.objects(),
            objects,
            "no object may be created, changed or deleted"
        );
        let mut targeted: Vec<&str> = vec!["tm-2"];
        let now = network.pods().await;
        let gone: Vec<&String> = pods.keys().filter(|name| !now.contains_key(*name)).collect();
        assert_eq!((now.len(), gone.len()), (5, 1), "{now:?}");
        assert!(gone[0].starts_with("watcher-"), "{gone:?}");
        targeted.push(gone[0]);
        for (name, uid) in &pods {
            assert_eq!(
                now.get(name) != Some(uid),
                targeted.contains(&name.as_str()),
                "{name}: {now:?}"
            );
        }
        let labelled = network.api.list::<Pod>(Some(&network.namespace), "").await.unwrap();
        for pod in labelled {
            assert!(
                !format!("{:?}", pod.metadata).contains("trialnet"),
                "{:?}",
                pod.metadata
            );
        }
    }
}
