//! Groups that the user's own objects deploy, and the steps that change and check objects.

mod charts;

use serde_json::Value;
use trialnet_model::verdict::Verdict;

use super::harness::{RUN_TIMEOUT, Run};
use super::opt_in::cluster;
use crate::support::{assert_verdict, require_binary, with_hang_guards, without_outcome};

/// Returns the shipped scenario whose Helm chart deploys four validators, up to its first step.
fn helm_network() -> String {
    for binary in ["helm", "cometbft-0.38.17", "cometbft-0.38.26"] {
        require_binary(binary);
    }
    let shipped = include_str!("../../../scenarios/helm/upgrade.toml");
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/helm/chart");
    let network = shipped.split("[[steps]]").next().unwrap();
    network.replace("./chart", chart).replace("helm-upgrade", "NAME")
}

/// Runs a scenario that must end with `verdict` and leave nothing behind. Returns its first finding, if any.
async fn run_to(verdict: Verdict, scenario: &str) -> Value {
    let mut run = Run::start(&cluster().await, scenario);
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), verdict, run.output());
    run.assert_cleaned_up().await;
    run.verdict()["findings"][0].clone()
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_wrong_field_fails_its_step() {
    let steps = r#"
[[steps]]
expect.resource = { object = "statefulset/validator", pointer = "/spec/replicas", equals = 5 }
"#;
    let finding = run_to(Verdict::ExpectationFailed, &with_hang_guards(&(helm_network() + steps))).await;
    assert_eq!(finding["code"], "expect/resource", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_rollout_that_does_not_happen_fails_its_step() {
    let steps = r#"
[[steps]]
patch = { values.unused = true, rollout.max_unavailable = 1, within = "5s" }
"#;
    let finding = run_to(Verdict::ExpectationFailed, &(helm_network() + steps)).await;
    assert_eq!(finding["code"], "expect/rollout", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_rollout_that_no_step_declares_is_reported() {
    let steps = r#"
[[steps]]
patch = { object = "statefulset/validator", fields.spec.template.metadata.labels.changed = "yes" }
[[steps]]
wait = "1m"
[[steps]]
expect.progress = { blocks = 1, within = "2m" }
"#;
    let finding = run_to(Verdict::Infrastructure, &with_hang_guards(&(helm_network() + steps))).await;
    assert_eq!(finding["code"], "infra/pod-deleted", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_missing_crd_is_reported_before_the_start() {
    let rest = r#"manifests = ['''
apiVersion: example.org/v1
kind: Widget
metadata: { name: one }
''']
[[steps]]
expect.progress = { blocks = 1, within = "2m" }
"#;
    let finding = run_to(Verdict::Infrastructure, &(helm_network() + rest)).await;
    assert!(finding["observed"].as_str().unwrap().contains("Widget"), "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_release_changes_a_field_that_a_step_has_patched() {
    let steps = r#"
[[steps]]
patch = { object = "statefulset/validator", fields.spec.minReadySeconds = 7 }
[[steps]]
patch.values.minReadySeconds = 9
[[steps]]
expect.resource = { object = "statefulset/validator", pointer = "/spec/minReadySeconds", equals = 9, within = "2m" }
"#;
    run_to(Verdict::Passed, &with_hang_guards(&(helm_network() + steps))).await;
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn the_genesis_is_served_at_its_url() {
    let rest = r#"manifests = ['''
apiVersion: v1
kind: ConfigMap
metadata: { name: source }
data: { url: "{{ genesis_url }}" }
''']
[[steps]]
expect.resource = { object = "configmap/source", pointer = "/data/url", equals = "http://trialnet-genesis:8080/genesis.json" }
[[steps]]
expect.rpc = { nodes = "trialnet-genesis", port = "http", request = "/genesis.json#/validators/0/name", equals = "validator-0" }
"#;
    run_to(Verdict::Passed, &with_hang_guards(&(helm_network() + rest))).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_node_that_dials_by_name_keeps_the_address_of_a_deleted_pod() {
    require_binary("cometbft-0.38.17");
    let shipped = include_str!("../../../scenarios/expected-failures/kubernetes-stale-peer-address.toml");
    let scenario = without_outcome(shipped).replace("kubernetes-stale-peer-address", "NAME");
    let finding = run_to(Verdict::LivenessFailed, &scenario).await;
    assert_eq!(finding["code"], "expect/recovery", "{finding}");
}

mod gate {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster, helm and chain binaries"]
    async fn a_helm_release_is_upgraded_and_survives_a_pod_deletion() {
        let steps = r#"
[[steps]]
patch.values = { image = "{{ version.image }}", program = "{{ version.program }}" }
patch.rollout = { version = "0.38.26" }
[[steps]]
expect.resource = { object = "statefulset/validator", pointer = "/status/updatedReplicas", equals = 2, within = "2m" }
[[steps]]
id = "deleted"
kill = { nodes = ["validator-1"], method = "delete" }
[[steps]]
expect.recovery = { of = "deleted", within = "2m" }
"#;
        // Two pods are replaced in half the time of four. The first has a quorum alone.
        let network = helm_network().replace("count = 4", "count = 2\npower = [10, 1]");
        let network = network + "values.replicas = 2\nvalues.minReadySeconds = 0\n";
        run_to(Verdict::Passed, &with_hang_guards(&(network + steps))).await;
    }
}
