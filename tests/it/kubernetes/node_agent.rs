//! Packet faults between pods. The node agents are deployed when a plan needs them, keep a fault only while its lease
//! is renewed, reject other clients, and are removed with the last run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, LogParams};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use trialnet_agent::node_agent::token::Claims;
use trialnet_agent::wire::VERSION;
use trialnet_kubernetes::api::{Api, Manifest};
use trialnet_kubernetes::node_agents::{AGENTS, NAME, REGISTERED, SYSTEM};
use trialnet_kubernetes::objects::pod_name;
use trialnet_kubernetes::port_forward;

use super::cluster::wait_until;
use super::harness::{CLEANUP_TIMEOUT, RUN_TIMEOUT, Run, four_devnodes, gc};
use super::opt_in::cluster;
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

/// Returns the namespaces of the runs registered with the node agents, by run ID, or `None` if the agents' namespace
/// does not exist.
async fn registered_runs(api: &Api) -> Option<BTreeMap<String, String>> {
    let system = api.get::<Namespace>(None, SYSTEM).await.unwrap()?;
    let runs = system.annotations().iter();
    let runs = runs.filter_map(|(key, value)| Some((key.strip_prefix(REGISTERED)?.to_owned(), value.clone())));
    Some(runs.collect())
}

async fn is_registered(api: &Api, run: &Run) -> bool {
    let prefix = run.prefix();
    let users = registered_runs(api).await.unwrap_or_default();
    users.values().any(|namespace| namespace.starts_with(&prefix))
}

/// Waits until the run is deregistered from the node agents, and they are removed unless other runs use them.
pub(super) async fn wait_for_deregistration(api: &Api, run: &Run) {
    let started = Instant::now();
    loop {
        let others = registered_runs(api).await;
        let prefix = run.prefix();
        let deregistered = others
            .as_ref()
            .is_none_or(|users| !users.is_empty() && !users.values().any(|namespace| namespace.starts_with(&prefix)));
        if deregistered {
            return;
        }
        assert!(
            started.elapsed() < CLEANUP_TIMEOUT,
            "after {CLEANUP_TIMEOUT:?} of {}: {others:?}",
            run.name
        );
        tokio::time::sleep(super::harness::POLL_INTERVAL).await;
    }
}

pub(super) async fn agent_pods(api: &Api) -> Vec<Pod> {
    api.list::<Pod>(Some(SYSTEM), &format!("{AGENTS}=true")).await.unwrap()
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
    let client = trialnet_chain::rpc::Client::default();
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
    wait_for_deregistration(&api, &run).await;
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
    wait_for_deregistration(&api, &run).await;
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
    wait_for_deregistration(&api, &run).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_agent_that_injects_nothing_is_detected() {
    let api = cluster().await;
    let loss = "[[steps]]\nid = \"rain\"\npacket_loss = { percent = 30 }\n[[steps]]\nwait = \"1s\"\n";
    let partition = format!("{ONE_WAY_PARTITION}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"5s\" }}\n");
    let bandwidth = "[[steps]]\nid = \"narrow\"\nbandwidth = { rate = \"1mbit\" }\n[[steps]]\nwait = \"1s\"\n";
    for steps in [partition.as_str(), loss, bandwidth] {
        let mut run = Run::start_with(
            &api,
            &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"),
            |command, _| {
                command.env(trialnet_agent::test_support::tamper::VARIABLE, "cut-nothing");
            },
        );
        let code = run.wait_for_exit(RUN_TIMEOUT).await;
        assert_eq!(code, Some(96), "{}", run.output());
        let finding = &run.verdict()["findings"][0];
        assert_eq!(finding["code"], "infra/fault-no-effect", "{finding}");
        run.assert_cleaned_up().await;
        wait_for_deregistration(&api, &run).await;
    }
}

/// A pod in an unrelated namespace that repeatedly dials an address.
struct ForeignPod<'a> {
    api: &'a Api,
    name: String,
}

impl<'a> ForeignPod<'a> {
    async fn start(api: &'a Api, address: &str) -> Self {
        let name = format!("wt-stranger-{:08x}", rand::random::<u32>());
        let foreign_pod = Self { api, name };
        // Reuse the node agents' image and command; the image is already on the cluster nodes.
        let set = api.get::<DaemonSet>(Some(SYSTEM), NAME).await.unwrap().unwrap();
        let container = set.spec.unwrap().template.spec.unwrap().containers.remove(0);
        let mut command = container.command.unwrap();
        command.truncate(command.iter().position(|arg| arg == "agent").unwrap());
        command.extend(["testnode", "--dial", address].map(str::to_owned));
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": foreign_pod.name } });
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "stranger", "namespace": foreign_pod.name },
            "spec": { "terminationGracePeriodSeconds": 0, "containers": [{ "name": "stranger", "image": container.image,
                "imagePullPolicy": "Never", "command": command }] } });
        let manifest = |value: Value, resource| Manifest { resource, value };
        let objects = [
            manifest(namespace, kube::api::ApiResource::erase::<Namespace>(&())),
            manifest(pod, kube::api::ApiResource::erase::<Pod>(&())),
        ];
        api.apply(&objects).await.unwrap();
        foreign_pod
    }

    async fn address(&self) -> String {
        let mut address = None;
        wait_until("the foreign pod has an IP address", async || {
            let pod = self
                .api
                .get::<Pod>(Some(&self.name), "stranger")
                .await
                .unwrap()
                .unwrap();
            address = pod.status.and_then(|status| status.pod_ip);
            address.is_some()
        })
        .await;
        address.unwrap()
    }

    async fn delete(self) {
        let background = DeleteParams::background();
        self.api
            .delete::<Namespace>(None, &self.name, &background)
            .await
            .unwrap();
    }
}

async fn log(api: &Api, pod: &str) -> String {
    let pods: kube::Api<Pod> = kube::Api::namespaced(api.client().clone(), SYSTEM);
    let params = LogParams {
        limit_bytes: Some(1 << 20),
        ..LogParams::default()
    };
    pods.logs(pod, &params).await.unwrap_or_default()
}

/// Sends text to a node agent through a port-forward and returns the response.
async fn send_to_agent(api: &Api, pod: &str, request: &str) -> Value {
    let mut connection = None;
    wait_until("the port-forward to the node agent is open", async || {
        connection = port_forward::connect(api.client().clone(), SYSTEM, pod, PORT)
            .await
            .ok();
        connection.is_some()
    })
    .await;
    let mut stream = connection.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await.unwrap();
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"))
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn agents_reject_unauthorized_clients() {
    let api = cluster().await;
    let text = long_partition();
    let mut run = Run::start(&api, &text);
    run.wait_for_record("\"verified\"").await;
    let agent = agent_pods(&api).await.remove(0);
    let name = agent.name_any();
    let status = agent.status.unwrap();

    // Connect to the node agent's address from a pod in another namespace.
    let foreign_pod = ForeignPod::start(&api, &format!("{}:{PORT}", status.pod_ip.unwrap())).await;
    let address = foreign_pod.address().await;
    let refused = format!("refused {address}:");
    wait_until("the refusal is logged", async || {
        log(&api, &name).await.contains(&refused)
    })
    .await;
    foreign_pod.delete().await;

    // Connect as a client that may port-forward but does not know the key.
    let call = |request: Value| json!({ "version": VERSION, "id": 0, "request": request }).to_string();
    let token = Claims::new("cafe", [].into(), std::time::SystemTime::now()).sign(b"another key");
    let hello = call(json!({ "Hello": { "token": token } }));
    let hold = call(json!({ "Apply": { "lease": 60_000, "pods": [] } }));
    for request in [hold.as_str(), &hello, "hello"] {
        let response = send_to_agent(&api, &name, &format!("{request}\n{hold}\n")).await;
        assert_eq!(
            response["Response"]["result"]["Err"]["code"], "infra/agent-refused",
            "{response}"
        );
    }
    let log = log(&api, &name).await;
    assert!(log.contains("the token is not valid for run \"cafe\""), "{log}");

    // The run is unaffected.
    assert!(run.child.try_wait().unwrap().is_none(), "{}", run.output());
    send_signal(u64::from(run.child.id()), Signal::SIGINT);
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(3), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_deregistration(&api, &run).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn concurrent_runs_share_the_agents_and_the_last_one_removes_them() {
    let api = cluster().await;
    let text = long_partition();
    let mut runs = [Run::start(&api, &text), Run::start(&api, &text)];
    for run in &mut runs {
        run.wait_for_record("\"verified\"").await;
    }
    let uid = async || api.get::<Namespace>(None, SYSTEM).await.unwrap().unwrap().uid();
    let before = uid().await;
    let [first, second] = &mut runs;
    assert!(is_registered(&api, first).await && is_registered(&api, second).await);
    send_signal(u64::from(first.child.id()), Signal::SIGINT);
    assert_eq!(first.wait_for_exit(RUN_TIMEOUT).await, Some(3), "{}", first.output());
    assert!(!is_registered(&api, first).await && is_registered(&api, second).await);
    // Simulate a run that died with its reaper and whose namespace was deleted externally.
    let lost = format!("{:08x}", rand::random::<u32>());
    let patch = json!({ "metadata": { "annotations": { format!("{REGISTERED}{lost}"): "trialnet-lost" } } });
    assert_eq!(api.merge::<Namespace>(None, SYSTEM, &patch).await, Ok(true));
    let elsewhere = tempfile::tempdir().unwrap();
    let done = gc(elsewhere.path(), &[]);
    assert!(
        done.contains(&format!("run {lost}: deregistered it from the node agents")),
        "{done}"
    );
    assert_eq!(uid().await, before, "the second run still needs the node agents");
    send_signal(u64::from(second.child.id()), Signal::SIGTERM);
    assert_eq!(second.wait_for_exit(RUN_TIMEOUT).await, Some(3), "{}", second.output());
    for run in &runs {
        run.assert_cleaned_up().await;
        wait_for_deregistration(&api, run).await;
    }
}
