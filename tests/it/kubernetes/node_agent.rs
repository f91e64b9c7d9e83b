//! Packet faults between pods. The node agents are deployed when a plan needs them, keep a fault only while its lease
//! is renewed, reject other clients, and are removed with their run.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use kube::api::LogParams;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use trialnet_agent::node_agent::token::Claims;
use trialnet_agent::wire::VERSION;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::node_agents::AGENTS;
use trialnet_kubernetes::objects::pod_name;
use trialnet_kubernetes::port_forward;

use super::cluster::wait_until;
use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::cluster;
use super::team::Bystander;
use crate::killed::send_signal;
use crate::support::{is_full_suite, require_binary};

/// How long a fault may outlast the processes that renew its lease of ten seconds. The full suite allows five seconds
/// more. Otherwise the limit only has to stay below the two minutes after which the namespace expires.
pub(super) fn lease_expiry_timeout() -> Duration {
    Duration::from_secs(if is_full_suite() { 15 } else { 60 })
}

/// The port that node agents listen on.
const PORT: u16 = 20_900;

/// A step that drops packets in one direction between two pairs of validators.
pub(super) const ONE_WAY_PARTITION: &str = r#"
[[steps]]
id = "deaf"
partition = { sides = [["validator-0", "validator-1"], ["validator-2", "validator-3"]], direction = "one-way" }
"#;

/// Returns a scenario that keeps [`ONE_WAY_PARTITION`] active for five minutes.
fn long_partition() -> String {
    let steps = format!("{ONE_WAY_PARTITION}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"5m\" }}\n");
    four_devnodes(&steps, "[timeouts]\nstart = \"3m\"\nrun = \"15m\"\n")
}

/// Waits until no run has node agents of its own.
pub(super) async fn wait_for_agent_removal(api: &Api) {
    wait_until("the node agents are removed", async || {
        let namespaces = api.list::<Namespace>(None, AGENTS).await.unwrap();
        namespaces.is_empty() && agent_pods(api).await.is_empty()
    })
    .await;
}

pub(super) async fn agent_pods(api: &Api) -> Vec<Pod> {
    api.list::<Pod>(None, AGENTS).await.unwrap()
}

/// Returns the detail of the first record of a fault in this state.
pub(super) fn fault_detail(run: &Run, fault: &str, state: &str) -> String {
    let records = run.records();
    let found = records.lines().find_map(|line| {
        let record: Value = serde_json::from_str(line).ok()?;
        let record = record["record"]["fault"].clone();
        (record["id"] == fault && record["state"] == state).then(|| record["detail"].as_str().unwrap().to_owned())
    });
    found.unwrap_or_else(|| panic!("{fault} never reached state {state}:\n{}", run.output()))
}

/// Queries a node's RPC through the test's own port-forward. Returns `None` on an error or a timeout.
pub(super) async fn query_rpc(api: &Api, namespace: &str, node: &str, path: &str) -> Option<Value> {
    let forward = port_forward::open(api.client().clone(), namespace, &pod_name(node), 26657).unwrap();
    let address = forward.endpoint().address;
    let client = trialnet_rpc::Client::default();
    let connection = client.connect(address.into(), trialnet_model::Ms::secs(3));
    connection.get_json(path).await.ok()
}

/// Returns the height of a devnode.
pub(super) async fn height(api: &Api, namespace: &str, node: &str) -> Option<u64> {
    let status = query_rpc(api, namespace, node, "status").await?;
    status["result"]["sync_info"]["latest_block_height"]
        .as_str()?
        .parse()
        .ok()
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn cometbft_halts_under_a_one_way_partition() {
    let api = cluster().await;
    require_binary("cometbft-0.38.17");
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/network/kubernetes-one-way.toml");
    let text = std::fs::read_to_string(path).unwrap();
    let text = text.replace("name = \"packets-one-way\"", "name = \"NAME\"");
    let mut run = Run::start(&api, &format!("{text}\n[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
    let partition = fault_detail(&run, "deaf", "verified");
    assert!(
        partition.contains("100.0 % lost in 4 link directions (100.0 % requested)"),
        "{partition}"
    );
    assert!(
        partition.contains("0.0 % lost in 8 link directions (0.0 % requested)"),
        "{partition}"
    );
    // Established connections are cut too.
    assert!(
        partition.contains("new and") && !partition.contains("and 0 open"),
        "{partition}"
    );
    println!("{partition}\n{}", fault_detail(&run, "deaf", "revert-verified"));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn bandwidth_limits_apply_only_to_the_targeted_links() {
    let api = cluster().await;
    let steps = "[[steps]]\nid = \"slow\"\nbandwidth = { rate = \"10mbit\", between = [[\"validator-0\"], \
                 [\"validator-1\"]] }\n[[steps]]\nid = \"slower\"\nbandwidth = { rate = \"400kbit\", nodes = \
                 [\"validator-1\"] }\n[[steps]]\nheal = [\"slower\"]\n[[steps]]\nexpect.progress = { blocks = 3, \
                 within = \"40s\" }\n";
    let mut run = Run::start(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    let (slow, slower) = (
        fault_detail(&run, "slow", "verified"),
        fault_detail(&run, "slower", "verified"),
    );
    assert!(slow.contains("of 2 link directions; 10mbit requested"), "{slow}");
    assert!(slow.contains("0.0 % lost in 10 link directions"), "{slow}");
    assert!(slower.contains("400kbit requested"), "{slower}");
    println!("{slow}\n{slower}\n{}", fault_detail(&run, "slower", "revert-verified"));
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn packet_loss_applies_to_a_replacement_pod() {
    let api = cluster().await;
    // The final probe before the heal checks the loss rate in every direction, including those of the new pod.
    let steps = "[[steps]]\nid = \"rain\"\npacket_loss = { percent = 40 }\n\
         [[steps]]\nid = \"gone\"\nkill = { nodes = [\"validator-0\"], method = \"force-delete\" }\n\
         [[steps]]\nheal = [\"gone\"]\n[[steps]]\nheal = [\"rain\"]\n\
         [[steps]]\nexpect.progress = { blocks = 3, within = \"60s\" }\n";
    let mut run = Run::start(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(0), "{}", run.output());
    assert!(fault_detail(&run, "rain", "revert-verified").contains("0.0 % lost in 12 link directions"));
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_agent_that_injects_nothing_is_detected() {
    let api = cluster().await;
    let loss = "[[steps]]\nid = \"rain\"\npacket_loss = { percent = 30 }\n[[steps]]\nwait = \"1s\"\n";
    let partition = format!("{ONE_WAY_PARTITION}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"5s\" }}\n");
    let bandwidth = "[[steps]]\nid = \"narrow\"\nbandwidth = { rate = \"1mbit\" }\n[[steps]]\nwait = \"1s\"\n";
    for steps in [partition.as_str(), loss, bandwidth] {
        let mut run = Run::start_with_idle_agents(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
        let code = run.wait_for_exit(RUN_TIMEOUT).await;
        assert_eq!(code, Some(96), "{}", run.output());
        let finding = &run.verdict()["findings"][0];
        assert_eq!(finding["code"], "infra/fault-no-effect", "{finding}");
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
    }
}

async fn log(api: &Api, pod: &Pod) -> String {
    let pods: kube::Api<Pod> = kube::Api::namespaced(api.client().clone(), &pod.namespace().unwrap());
    let params = LogParams {
        limit_bytes: Some(1 << 20),
        ..LogParams::default()
    };
    pods.logs(&pod.name_any(), &params).await.unwrap_or_default()
}

/// Sends requests to a node agent through a port-forward, and returns the result of the last one that it answers.
pub(super) async fn send_to_agent(api: &Api, pod: &Pod, requests: &[Value]) -> Value {
    let (namespace, name, mut connection) = (pod.namespace().unwrap(), pod.name_any(), None);
    wait_until("the port-forward to the node agent is open", async || {
        connection = port_forward::connect(api.client().clone(), &namespace, &name, PORT)
            .await
            .ok();
        connection.is_some()
    })
    .await;
    let (mut stream, mut result) = (BufReader::new(connection.unwrap()), Value::Null);
    for request in requests {
        let call = json!({ "version": VERSION, "id": 0, "request": request });
        stream.write_all(format!("{call}\n").as_bytes()).await.unwrap();
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        result = serde_json::from_str::<Value>(&line).unwrap()["Response"]["result"].take();
        if !result["Err"].is_null() {
            break;
        }
    }
    result
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn agents_reject_unauthorized_clients() {
    let api = cluster().await;
    let text = long_partition();
    let mut run = Run::start(&api, &text);
    run.wait_for_record("\"verified\"").await;
    let agent = agent_pods(&api).await.remove(0);

    // Connect to the node agent's address from a pod in another namespace.
    let address = format!("{}:{PORT}", agent.status.clone().unwrap().pod_ip.unwrap());
    let stranger = Bystander::start(&["--dial", &address]).await;
    let refused = format!("refused {}:", stranger.ip);
    wait_until("the refusal is logged", async || {
        log(&api, &agent).await.contains(&refused)
    })
    .await;
    drop(stranger);

    // Connect as a client that may port-forward but does not know the key.
    let namespace = run.namespaces().await[0].name_any();
    let token = Claims::new("cafe", &namespace, [].into(), std::time::SystemTime::now()).sign(b"another key");
    let apply = json!({ "Apply": { "lease": 60_000, "pods": [] } });
    for request in [apply, json!({ "Hello": { "token": token } }), json!("hello")] {
        let result = send_to_agent(&api, &agent, &[request]).await;
        assert_eq!(result["Err"]["code"], "infra/agent-refused", "{result}");
    }
    let log = log(&api, &agent).await;
    assert!(log.contains("the token of run \"cafe\" is not signed"), "{log}");

    // The run is unaffected.
    assert!(run.child.try_wait().unwrap().is_none(), "{}", run.output());
    send_signal(u64::from(run.child.id()), Signal::SIGINT);
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(3), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn concurrent_runs_have_agents_of_their_own() {
    let api = cluster().await;
    let text = long_partition();
    let mut runs = [Run::start(&api, &text), Run::start(&api, &text)];
    for run in &mut runs {
        run.wait_for_record("\"verified\"").await;
    }
    let owners = async || {
        let pods = agent_pods(&api).await;
        std::collections::BTreeSet::from_iter(pods.iter().map(|pod| pod.labels()[AGENTS].clone())).len()
    };
    assert_eq!(owners().await, 2);
    for (run, remaining) in runs.iter_mut().zip([1, 0]) {
        assert!(run.child.try_wait().unwrap().is_none(), "{}", run.output());
        send_signal(u64::from(run.child.id()), Signal::SIGINT);
        assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(3), "{}", run.output());
        wait_until("the run's agents are gone", async || owners().await == remaining).await;
        run.assert_cleaned_up().await;
    }
    wait_for_agent_removal(&api).await;
}
