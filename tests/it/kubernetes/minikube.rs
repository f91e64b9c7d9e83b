//! A real minikube with several nodes and its default storage class. `cargo xtask full minikube` runs these.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use serde_json::json;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image;
use trialnet_model::Provider;
use trialnet_model::verdict::Verdict;

use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::{cluster, test_cluster, tool, trialnet};
use super::upstream_images::{self, Image};
use crate::support::{assert_verdict, require_binary, with_hang_guards};

/// Returns a client for the cluster and the name of a non-primary cluster node.
async fn minikube() -> (Api, String) {
    assert_eq!(test_cluster().provider, Provider::Minikube, "this test needs minikube");
    let api = cluster().await;
    let workers = api.list::<Node>(None, "minikube.k8s.io/primary=false").await.unwrap();
    let worker = workers.first().expect("this test needs a minikube with several nodes");
    (api, worker.name_any())
}

async fn run(api: &Api, scenario: &str, expected: Verdict) -> Run {
    let mut run = Run::start(api, &with_hang_guards(scenario));
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), expected, run.output());
    run.assert_cleaned_up().await;
    run
}

/// Returns the exit code and output of `trialnet doctor` for a scenario, with line breaks and indentation removed.
fn doctor(scenario: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("scenario.toml"), scenario.replace("NAME", "doctor")).unwrap();
    let args = ["doctor", "--backend", "kubernetes", "scenario.toml"];
    let output = trialnet(dir.path()).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let words: Vec<&str> = text.split_whitespace().collect();
    (output.status.code(), words.join(" "))
}

/// The run also checks that no node's height decreases, so the replacement pod must have found its volume.
#[tokio::test]
#[ignore = "needs minikube with several nodes"]
async fn volumes_are_writable_and_outlive_their_pod() {
    let (api, _) = minikube().await;
    let steps = r#"
[[steps]]
id = "deleted"
kill = { nodes = ["validator-1"], method = "delete", grace = "1s" }
[[steps]]
expect.recovery = { of = "deleted", within = "2m" }
"#;
    let scenario = four_devnodes(steps, "");
    let (code, output) = doctor(&scenario);
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("k8s.io/minikube-hostpath"), "{output}");
    assert!(output.contains("rules out `drain` and `cordon`"), "{output}");
    run(&api, &scenario, Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs minikube with several nodes"]
async fn pods_without_volumes_run_on_all_nodes() {
    let (api, _) = minikube().await;
    let scenario = four_devnodes("", "").replace("[network]\n", "[network]\npersistence = \"ephemeral\"\n");
    let run = run(&api, &scenario, Verdict::Passed).await;
    let pod = std::fs::read_to_string(run.run_dir().join("objects/pod.validator-0-0.yaml")).unwrap();
    assert!(!pod.contains("nodeSelector"), "{pod}");
}

#[tokio::test]
#[ignore = "needs minikube with several nodes"]
async fn a_drain_is_rejected_before_anything_starts() {
    let (api, _) = minikube().await;
    let scenario = four_devnodes("[[steps]]\ndrain = { nodes = [\"validator-1\"] }\n", "");
    let (code, output) = doctor(&scenario);
    assert_eq!(code, Some(96), "{output}");
    assert!(output.contains("FAILED multi-node volumes"), "{output}");
    let run = run(&api, &scenario, Verdict::Infrastructure).await;
    let records = run.records();
    assert!(records.contains("k8s.io/minikube-hostpath"), "{records}");
    assert!(!run.run_dir().join("events.jsonl").exists(), "objects were applied");
}

#[tokio::test]
#[ignore = "needs minikube with several nodes"]
async fn an_image_that_one_node_lacks_is_loaded_again() {
    let (_, worker) = minikube().await;
    let cluster = test_cluster();
    let images = [image::from_binary(&require_binary("true"), None, "").unwrap()];
    let crictl = |verb: &str| {
        let mut command = tool("minikube");
        command.args(["ssh", "--profile", &cluster.name, "--node", &worker, "--"]);
        command.args(["sudo", "crictl", verb, &images[0].tag]).output().unwrap()
    };
    image::load(&cluster, &images).await.unwrap();
    assert!(crictl("rmi").status.success());
    assert!(!crictl("inspecti").status.success());
    image::load(&cluster, &images).await.unwrap();
    assert!(crictl("inspecti").status.success());
}

#[tokio::test]
#[ignore = "needs minikube with several nodes"]
async fn a_missing_binary_is_reported_with_the_entry_point() {
    minikube().await;
    let image = Image {
        binary: ("true", "bin/mychaind"),
        private: &[],
        config: json!({ "Entrypoint": ["start.sh"] }),
    };
    let records = upstream_images::run("chain = \"cosmos-sdk\"", &image.load(), "", Verdict::Infrastructure).await;
    assert!(records.contains("is `start.sh`"), "{records}");
}
