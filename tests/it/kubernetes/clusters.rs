//! Networks that span clusters.
//!
//! By default, the second cluster is the test cluster again. Trialnet treats a named context and the default one as two
//! clusters, so the nodes still have separate namespaces, and connect through relays and NodePorts.

use std::fmt::Write as _;

use kube::ResourceExt as _;
use serde_json::Value;
use trialnet_host::env;
use trialnet_model::verdict::Verdict;

use super::harness::{RUN_TIMEOUT, Run};
use super::opt_in::{cluster, test_cluster, tool};
use crate::support::{assert_verdict, require_binary, with_hang_guards};

/// Two validators, each of which is needed for a quorum.
const DEVNODES: &str = r#"
[network]
chain = "devnode"
block_time = "500ms"
groups.east = { role = "validator" }
groups.west = { role = "validator", context = "SECOND" }
"#;

async fn start(tables: &str) -> Run {
    let second = env::var("TRIALNET_TEST_SECOND_CONTEXT").unwrap_or_else(|| test_cluster().context);
    let tables = tables.replace("SECOND", &second);
    let scenario = match tables.contains("[backend.kubernetes]") {
        true => tables.replace("[backend.kubernetes]", "[backend.kubernetes]\nnode_ports = 'all'"),
        false => format!("{tables}\n[backend.kubernetes]\nnode_ports = 'all'\n"),
    };
    let scenario = format!("format = 2\nname = \"NAME\"\n{scenario}");
    Run::start(&cluster().await, &scenario)
}

/// Waits for a run that must end with `verdict` and leave nothing behind. Returns its first finding, if any.
async fn finish(mut run: Run, verdict: Verdict) -> Value {
    run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_verdict(&run.verdict(), verdict, run.output());
    run.assert_cleaned_up().await;
    run.verdict()["findings"][0].clone()
}

async fn assert_passes(tables: &str) {
    finish(start(&with_hang_guards(tables)).await, Verdict::Passed).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_packet_fault_between_clusters_halts_the_chain() {
    let steps = r#"
[backend.kubernetes]
link_faults = "packets"
[[steps]]
id = "split"
partition = { sides = [["east-0"], ["west-0"]] }
[[steps]]
expect.halt = { of = "split", for = "2s" }
[[steps]]
heal = ["split"]
[[steps]]
expect.recovery = { of = "split", within = "2m" }
"#;
    assert_passes(&format!("{DEVNODES}{steps}")).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn the_faults_of_the_node_agent_reach_the_second_cluster() {
    require_binary("cometbft-0.38.17");
    let mut tables = r#"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
groups.east = { role = "validator", power = 10 }
groups.west = { role = "validator", power = 1, context = "SECOND" }
[observe]
from = "cluster"
"#
    .to_owned();
    for (fault, keys) in [
        ("packet_loss", "percent = 20,"),
        ("packet_corrupt", "percent = 10,"),
        ("packet_reorder", "percent = 10,"),
        ("bandwidth", "rate = '1mbit',"),
        ("dns", "answer = 'servfail',"),
        ("disk_delay", "latency = '50ms',"),
        ("power_loss", ""),
    ] {
        let id = fault.replace('_', "-");
        writeln!(
            tables,
            "[[steps]]\nid = '{id}'\n{fault} = {{ {keys} nodes = ['west-0'], for = '4s' }}"
        )
        .unwrap();
        writeln!(tables, "[[steps]]\nexpect.recovery = {{ of = '{id}', within = '2m' }}").unwrap();
    }
    assert_passes(&tables).await;
}

#[tokio::test]
#[ignore = "needs a cluster, helm and chain binaries"]
async fn a_service_uses_a_helm_release_of_another_network_in_another_cluster() {
    require_binary("helm");
    require_binary("cometbft-0.38.17");
    let tables = r#"
[networks.hub]
chain = "devnode"
block_time = "1s"
groups.validator = { role = "validator" }

[networks.zone]
chain = "cometbft"
version = "0.38.17"
groups.own = { role = "validator" }

[networks.zone.groups.chart]
role = "validator"
context = "SECOND"
selector = "app=chart"
deploy.chart = "CHART"
deploy.values.replicas = 1
deploy.values.image = "{{ version.image }}"
deploy.values.program = "{{ version.program }}"
deploy.values.files = "{{ group.nodes | map(attribute='files') | list }}"

[services.light]
network = "hub"
binary = "cometbft-0.38.17"
start = "manual"
ports = { rpc = 8888 }
args = """
{% set zone = networks.zone %}
{% set trusted = (steps.trusted.stdout | fromjson).result.signed_header.commit %}
light {{ zone.chain_id }} --home-dir {{ service.home }} --laddr tcp://{{ service.ip }}:{{ service.ports.rpc }}
--primary {{ zone.nodes['chart-0'].rpc }} --witnesses {{ zone.nodes['own-0'].rpc }}
--height {{ trusted.height }} --hash {{ trusted.block_id.hash }}
"""
ready = { request = "/health" }

[[steps]]
network = "zone"
expect.height = { at_least = 3, within = "2m" }
[[steps]]
id = "trusted"
run = { command = "curl --silent --fail {{ networks.zone.nodes[0].rpc }}/commit" }
[[steps]]
network = "hub"
start = { nodes = ["light"] }
[[steps]]
network = "hub"
expect.rpc = { nodes = ["light"], request = "/status", pointer = "/result/node_info/moniker", equals = "chart-0" }
[[steps]]
network = "zone"
id = "split"
partition = { sides = [["own-0"], ["chart-0"]] }
[[steps]]
network = "zone"
expect.halt = { of = "split", for = "3s" }
[[steps]]
network = "zone"
heal = ["split"]
[[steps]]
network = "zone"
expect.recovery = { of = "split", within = "2m" }
[[steps]]
network = "zone"
patch.values = { image = "{{ version.image }}", program = "{{ version.program }}" }
patch.rollout = { version = "0.38.26" }
[[steps]]
network = "zone"
expect.resource = { object = "statefulset/chart", pointer = "/status/updatedReplicas", equals = 1, within = "2m" }
[[steps]]
network = "zone"
expect.progress = { blocks = 2, within = "2m" }
"#;
    assert_passes(&tables.replace("CHART", concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios/helm/chart"))).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_lost_route_or_relay_is_not_blamed_on_the_chain() {
    for (object, code) in [
        ("service/trialnet-monitor", "infra/cluster-link"),
        ("pod/west-0-relay-0", "infra/pod-deleted"),
    ] {
        let mut run = start(&format!("{DEVNODES}[[steps]]\nwait = '2m'\n")).await;
        run.wait_for_record("began").await;
        let namespace = run.namespaces().await[0].name_any();
        let deleted = tool("kubectl")
            .args(["delete", "--namespace", &namespace, object])
            .status();
        assert!(deleted.unwrap().success());
        let finding = finish(run, Verdict::Infrastructure).await;
        assert_eq!(finding["code"], code, "{finding}");
    }
}
