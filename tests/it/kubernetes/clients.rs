//! The client's view: requests and loads through Services, and faults on one port.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use trialnet_model::verdict::Verdict;

use super::harness::{RUN_TIMEOUT, Run};
use super::node_agent::{fault_detail, wait_for_agent_removal};
use super::opt_in::cluster;
use crate::support::{assert_verdict, require_binary, with_hang_guards};

const ONE_DEVNODE: &str = "\n[network]\nchain = \"devnode\"\nvalidators = 1\n";

/// Returns a network with a validator, and two full nodes behind the Services `rpc` and `headless` of a chart.
fn chart_network() -> String {
    require_binary("helm");
    require_binary("cometbft-0.38.17");
    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/service-chart");
    format!(
        r#"
[network]
chain = "cometbft"
version = "0.38.17"
validators = 1

[network.groups.full]
role = "full"
count = 2
selector = "app=node"
deploy.chart = "{chart}"
deploy.values.image = "{{{{ version.image }}}}"
deploy.values.program = "{{{{ version.program }}}}"
deploy.values.files = "{{{{ group.nodes | map(attribute='files') | list }}}}"
"#
    )
}

/// Waits for a run that must end with `verdict` and leave nothing behind. Returns its first finding, if any.
async fn finish(run: &mut Run, verdict: Verdict) -> Value {
    run.wait_for_exit(RUN_TIMEOUT).await;
    assert_verdict(&run.verdict(), verdict, run.output());
    run.assert_cleaned_up().await;
    run.verdict()["findings"][0].clone()
}

async fn run_to(verdict: Verdict, scenario: &str) -> Value {
    finish(&mut Run::start(&cluster().await, &with_hang_guards(scenario)), verdict).await
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_service_answers_throughout_a_rollout_and_carries_a_load() {
    let steps = r#"
[load]
service = "rpc"
rate = 5

[[steps]]
expect.rpc = { service = "headless", request = "/status#/result/node_info/moniker", matches = "^full-", within = "1m" }
[[steps]]
expect.rpc = { service = "rpc", request = "/status#/result/node_info/moniker", equals = "full-0", within = "1m" }
[[steps]]
expect.rpc = { service = "rpc:26657", request = "/status#/result/node_info/moniker", equals = "full-1", within = "1m" }
[[steps]]
expect.rpc = { service = "rpc", request = "/status#/result/node_info/moniker", matches = "^full-", for = "2m" }
background = true
[[steps]]
patch = { values.note = "second", rollout.max_unavailable = 1 }
[[steps]]
expect.throughput = { at_least = 1, for = "10s" }
"#;
    run_to(Verdict::Passed, &(chart_network() + steps)).await;
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_service_without_endpoints_fails_although_the_nodes_answer() {
    let steps = r#"
[[steps]]
expect.rpc = { service = "rpc", request = "/status#/result/node_info/moniker", matches = "^full-", within = "1m" }
[[steps]]
expect.rpc = { service = "rpc", request = "/status#/result/node_info/moniker", matches = "^full-", for = "2m" }
background = true
[[steps]]
patch = { object = "service/rpc", fields.spec.selector.app = "none" }
"#;
    let finding = run_to(Verdict::ExpectationFailed, &(chart_network() + steps)).await;
    assert_eq!(finding["code"], "expect/rpc", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_misspelled_service_is_not_the_failure_of_the_chain() {
    let step = "[[steps]]\nexpect.rpc = { service = \"rcp\", request = \"/status#/result\", matches = \".\" }\n";
    let finding = run_to(Verdict::Infrastructure, &format!("{ONE_DEVNODE}{step}")).await;
    assert_eq!(finding["code"], "infra/object-missing", "{finding}");
    assert!(
        finding["observed"].as_str().unwrap().contains("validator-0"),
        "{finding}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_loss_of_the_client_pod_is_not_the_failure_of_the_chain() {
    let api = cluster().await;
    let step = r#"
[[steps]]
expect.rpc = { service = "validator-0", request = "/status#/result", matches = ".", for = "40s" }
"#;
    let mut run = Run::start(&api, &with_hang_guards(&format!("{ONE_DEVNODE}{step}")));
    run.wait_for_record("\"attempt\"").await;
    let namespace = run.namespaces().await[0].name_any();
    let none = json!({ "spec": { "replicas": 0 } });
    let scaled = api
        .merge::<StatefulSet>(Some(&namespace), "trialnet-client", &none)
        .await;
    scaled.unwrap();
    let finding = finish(&mut run, Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/port-forward", "{finding}");
}

#[tokio::test]
#[ignore = "needs a cluster and curl"]
async fn a_fault_on_a_port_reaches_clients_on_the_host_and_in_pods_but_not_the_observer() {
    require_binary("curl");
    let api = cluster().await;
    let through_service = r#"
[[steps]]
id = "cut-again"
isolate = { nodes = "validator-0", port = "rpc" }
[[steps]]
expect.rpc = { service = "validator-1", request = "/status#/result", matches = "." }
[[steps]]
expect.rpc = { nodes = "validator-0", request = "/status#/result", matches = "." }
[[steps]]
heal = "cut-again"
[[steps]]
expect.rpc = { service = "validator-0", request = "/status#/result", matches = "." }
[observe]
from = "cluster"
"#;
    let scenario = include_str!("../../../scenarios/devnode/one-port.toml").to_owned() + through_service;
    let mut run = Run::start(&api, &with_hang_guards(&scenario));
    finish(&mut run, Verdict::Passed).await;
    wait_for_agent_removal(&api).await;
    let evidence = fault_detail(&run, "cut", "verified");
    for place in ["on the host", "in the cluster"] {
        assert!(evidence.contains(&format!("{place} gets no response")), "{evidence}");
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_port_that_the_node_agent_leaves_open_is_reported() {
    let api = cluster().await;
    let steps = "[[steps]]\nisolate = { nodes = \"validator-0\", port = \"rpc\" }\n[[steps]]\nwait = \"5s\"\n";
    let mut run = Run::start_with_idle_agents(&api, &with_hang_guards(&format!("{ONE_DEVNODE}{steps}")));
    let finding = finish(&mut run, Verdict::Infrastructure).await;
    assert_eq!(finding["code"], "infra/fault-no-effect", "{finding}");
    wait_for_agent_removal(&api).await;
}
