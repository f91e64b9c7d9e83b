//! A network that somebody else made: found, struck, judged, and left as it was.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use serde_json::Value;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image;
use trialnet_model::env;
use trialnet_model::verdict::Verdict;

use super::cluster::until;
use super::opt_in::{cluster, test_cluster, tool, trialnet};
use crate::support::{self, assert_verdict, require_binary, with_hang_guards};

const PROGRAM: &str = "cometbft-0.38.17";
/// What the manifest is made of.
const KINDS: &str = "statefulsets,deployments,services,configmaps,secrets,persistentvolumeclaims,resourcequotas,limitranges,poddisruptionbudgets";

/// A network that was applied with kubectl in a namespace of its own, removed when the test ends.
pub(super) struct Applied {
    api: Api,
    pub(super) namespace: String,
}

impl Applied {
    pub(super) async fn up(api: &Api) -> Self {
        let made = image::of_program(&require_binary(PROGRAM)).unwrap();
        image::load(&test_cluster(), std::slice::from_ref(&made)).await.unwrap();
        let applied = Self {
            api: api.clone(),
            namespace: format!("found-{:08x}", rand::random::<u32>()),
        };
        applied.kubectl(&["create", "namespace", &applied.namespace], "");
        let manifest = fs::read_to_string(fixture("cometbft.yaml")).unwrap();
        applied.kubectl(
            &["-n", &applied.namespace, "apply", "-f", "-"],
            &manifest.replace("COMETBFT", &made.tag),
        );
        until("five pods run", async || {
            applied.pods().await.len() == 5 && applied.run().await
        })
        .await;
        applied
    }

    fn kubectl(&self, args: &[&str], input: &str) -> String {
        use std::io::Write as _;
        let mut kubectl = tool("kubectl")
            .args(["--context", self.api.context().unwrap()])
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        kubectl.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = kubectl.wait_with_output().unwrap();
        assert!(output.status.success(), "kubectl {args:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// A kubeconfig of a service account that may do what `trialnet rbac --attach` prints (with `more`), and nothing else.
    pub(super) fn credentials(&self, place: &Path, more: &[&str]) -> PathBuf {
        let space = self.namespace.as_str();
        let account = format!("{space}/rehearsal");
        let role = ["rbac", "--attach", space, "--service-account", &account];
        let role = support::trialnet(place).args(role).args(more).output().unwrap().stdout;
        self.kubectl(&["-n", space, "create", "serviceaccount", "rehearsal"], "");
        self.kubectl(&["apply", "-f", "-"], &String::from_utf8(role).unwrap());
        let token = self.kubectl(&["-n", space, "create", "token", "rehearsal"], "");
        let config = self.kubectl(&["config", "view", "--raw", "--flatten", "--minify", "-o", "json"], "");
        let mut config: Value = serde_json::from_str(&config).unwrap();
        config["users"][0]["user"] = serde_json::json!({ "token": token.trim() });
        let path = place.join("kubeconfig");
        fs::write(&path, config.to_string()).unwrap();
        path
    }

    async fn run(&self) -> bool {
        let pods = self.api.list::<Pod>(Some(&self.namespace), "").await.unwrap();
        pods.iter().all(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            phase == Some("Running") && pod.metadata.deletion_timestamp.is_none()
        })
    }

    /// The uids of its pods by name.
    async fn pods(&self) -> BTreeMap<String, String> {
        let pods = self.api.list::<Pod>(Some(&self.namespace), "").await.unwrap();
        pods.into_iter()
            .map(|pod| (pod.name_any(), pod.uid().unwrap()))
            .collect()
    }

    /// All that somebody said of it, and who did; what the cluster notes of its state is left out.
    fn objects(&self) -> Vec<Value> {
        let list = self.kubectl(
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
        let space = self.kubectl(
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
            // Of a StatefulSet or Deployment the version counts changes of the status too.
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

impl Drop for Applied {
    fn drop(&mut self) {
        self.kubectl(&["delete", "namespace", &self.namespace, "--wait=false"], "");
    }
}

pub(super) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/found").join(name)
}

pub(super) fn command(place: &Path, scenario: &str, kubeconfig: &Path) -> Command {
    let file = place.join("attach.toml");
    fs::write(&file, scenario).unwrap();
    let mut command = trialnet(place);
    command
        .args(["run", "--backend", "kubernetes"])
        .arg(&file)
        .arg("--run-dir")
        .arg(place.join("run"))
        .env("KUBECONFIG", kubeconfig);
    command
}

fn run(place: &Path, scenario: &str, kubeconfig: &Path) -> (Option<i32>, String) {
    finish(&mut command(place, scenario, kubeconfig))
}

/// Runs a command to its end. Returns its exit code and output.
fn finish(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text)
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
    let network = Applied::up(&api).await;
    let place = tempfile::tempdir().unwrap();
    let text = fs::read_to_string(fixture("attach.toml")).unwrap();
    let head = text.split("[[steps]]").next().unwrap().to_owned() + invariants;
    let steps = "[[steps]]\nexpect.progress = { blocks = 60, within = \"120s\" }\n";
    let scenario = (head + steps).replace("NAMESPACE", &network.namespace);
    let file = place.path().join("attach.toml");
    fs::write(&file, scenario).unwrap();
    let mut child = trialnet(place.path())
        .args(["run", "--backend", "kubernetes"])
        .arg(&file)
        .arg("--run-dir")
        .arg(place.path().join("run"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let records = || fs::read_to_string(place.path().join("run/records.jsonl")).unwrap_or_default();
    until("the run is ready", async || records().contains("\"ready\"")).await;
    network.kubectl(
        &["-n", &network.namespace, "rollout", "restart", "deployment/watcher"],
        "",
    );
    until("the run ends", async || child.try_wait().unwrap().is_some()).await;
    let verdict = fs::read_to_string(place.path().join("run/verdict.json")).unwrap();
    (serde_json::from_str(&verdict).unwrap(), records())
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn an_accepted_rollout_makes_the_new_pod_the_node() {
    let (verdict, records) = run_during_rollout("[invariants]\noff = [\"restarts\"]\n").await;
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
    assert!(after.lines().any(|line| observed(&line)), "nobody asks the new pod");
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_network_of_somebody_else_is_struck_under_leases() {
    let api = cluster().await;
    let network = Applied::up(&api).await;
    let keys = tempfile::tempdir().unwrap();
    let credentials = network.credentials(keys.path(), &["--packets"]);
    let (objects, pods) = (network.objects(), network.pods().await);
    let place = tempfile::tempdir().unwrap();
    let scenario = fs::read_to_string(fixture("struck.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);
    let (code, text) = run(place.path(), &scenario, &credentials);
    println!("{text}");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(network.objects(), objects, "nothing was made, changed or removed");
    assert_eq!(network.pods().await, pods, "no pod was replaced");
    let place = tempfile::tempdir().unwrap();
    let rehearsed = fs::read_to_string(fixture("rehearsed.toml")).unwrap();
    let (code, text) = run(
        place.path(),
        &rehearsed.replace("NAMESPACE", &network.namespace),
        &credentials,
    );
    println!("{text}");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(network.pods().await, pods, "only processes were killed");

    let own = async || {
        let all = api
            .list::<Namespace>(None, "app.kubernetes.io/managed-by=trialnet")
            .await
            .unwrap();
        all.iter()
            .any(|namespace| namespace.name_any().starts_with("trialnet-struck-"))
    };
    assert!(!own().await, "the run's own namespace is gone");

    // Whoever halts it is gone without a word: it goes on all the same.
    let head = scenario.split("[[steps]]").next().unwrap();
    let steps = "[[steps]]\npause = { nodes = [\"full\"] }\n[[steps]]\nwait = \"9m\"\n";
    let place = tempfile::tempdir().unwrap();
    let mut command = command(place.path(), &(head.to_owned() + steps), &credentials);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let records = || fs::read_to_string(place.path().join("run/records.jsonl")).unwrap_or_default();
    until("it is halted", async || records().contains("\"verified\"")).await;

    // Nobody else strikes these pods meanwhile.
    let other = tempfile::tempdir().unwrap();
    let (code, text) = run(other.path(), &scenario, &credentials);
    assert_eq!(code, Some(96), "{text}");
    assert!(
        text.contains("infra/found-pods") && text.contains("tm-0 is struck by run"),
        "{text}"
    );

    let speaks = || {
        let log = [
            "-n",
            &network.namespace,
            "logs",
            "deployment/watcher",
            "-c",
            "tm",
            "--since=2s",
        ];
        !network.kubectl(&log, "").is_empty()
    };
    until("it is silent", async || !speaks()).await;
    child.kill().unwrap();
    child.wait().unwrap();
    until("it goes on", async || speaks()).await;
    until("the guard has removed what the run had", async || !own().await).await;
    assert_eq!(network.objects(), objects);
    assert_eq!(network.pods().await, pods);
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_network_of_somebody_else_is_judged_and_left_as_it_was() {
    let api = cluster().await;
    let network = Applied::up(&api).await;
    let keys = tempfile::tempdir().unwrap();
    let credentials = network.credentials(keys.path(), &[]);
    let (objects, pods) = (network.objects(), network.pods().await);
    let place = tempfile::tempdir().unwrap();
    let scenario = fs::read_to_string(fixture("attach.toml")).unwrap();
    let scenario = with_hang_guards(&scenario.replace("NAMESPACE", &network.namespace));

    let mut command = command(place.path(), &scenario, &credentials);
    let (code, text) = finish(command.env(env::LEASE, "60"));
    let verdict = fs::read(place.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{text}"));
    assert_verdict(&serde_json::from_slice(&verdict).unwrap(), Verdict::Passed, &text);
    assert_eq!(code, Some(0), "{text}");
    for log in ["validator-2.tm.log", "full-0.tm.log"] {
        let log = fs::read_to_string(place.path().join("run/logs").join(log)).unwrap();
        assert!(log.contains("height"), "the log of the chain itself: {log}");
    }

    until("all pods run again", async || network.run().await).await;
    assert_eq!(network.objects(), objects, "nothing was made, changed or removed");
    let mut struck: Vec<&str> = vec!["tm-2"];
    let now = network.pods().await;
    let gone: Vec<&String> = pods.keys().filter(|name| !now.contains_key(*name)).collect();
    assert_eq!((now.len(), gone.len()), (5, 1), "{now:?}");
    assert!(gone[0].starts_with("watcher-"), "{gone:?}");
    struck.push(gone[0]);
    for (name, uid) in &pods {
        assert_eq!(
            now.get(name) != Some(uid),
            struck.contains(&name.as_str()),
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

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn attaching_with_a_wrong_node_count_or_namespace_fails_and_changes_nothing() {
    let api = cluster().await;
    let network = Applied::up(&api).await;
    let keys = tempfile::tempdir().unwrap();
    let credentials = network.credentials(keys.path(), &[]);
    let run = |place: &Path, scenario: &str| run(place, scenario, &credentials);
    let (objects, pods) = (network.objects(), network.pods().await);
    let scenario = fs::read_to_string(fixture("attach.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);

    let place = tempfile::tempdir().unwrap();
    let (code, text) = run(place.path(), &scenario.replace("count = 1", "count = 2"));
    assert_eq!(code, Some(96), "{text}");
    assert!(text.contains("infra/found-pods") && text.contains("tm-3"), "{text}");
    let place = tempfile::tempdir().unwrap();
    let (code, text) = run(place.path(), &scenario.replace(&network.namespace, "no-such-namespace"));
    assert_eq!(code, Some(96), "{text}");
    assert!(text.contains("no-such-namespace"), "{text}");
    assert_eq!(network.objects(), objects);
    assert_eq!(network.pods().await, pods);
    let namespace = api.get::<Namespace>(None, &network.namespace).await.unwrap().unwrap();
    assert!(namespace.metadata.deletion_timestamp.is_none());
}
