//! Multi-node clusters: draining, failing and restoring cluster nodes, and network faults between them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Instant;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use trialnet_host::process_table;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::kube_nodes::{CORDONED, STOPPED_BY, reserve_kube_nodes};
use trialnet_kubernetes::objects::{NODE, pod_name};
use trialnet_model::record::{FaultState, Phase, Record};

use super::cluster::wait_until;
use super::harness::{CLEANUP_TIMEOUT, RUN_TIMEOUT, Run, four_devnodes};
use super::node_agent::{lease_expiry_timeout, wait_for_agent_removal};
use super::opt_in::{cluster, tool};
use crate::killed::{kill_both, send_signal};
use crate::regions;
use crate::support::{require_binary, with_hang_guards};
use crate::wait::{none_of, wait_within};

/// Required number of schedulable cluster nodes: one for each of two drained nodes, and one for the rest.
const REQUIRED_WORKERS: usize = 3;

/// Returns a client for the test cluster, which must have [`REQUIRED_WORKERS`] schedulable cluster nodes.
async fn multi_node_cluster() -> Api {
    let api = cluster().await;
    if let Err(error) = reserve_kube_nodes(&api, REQUIRED_WORKERS - 1, true, &[]).await {
        panic!("this test needs a cluster with three workers: {error}");
    }
    api
}

/// Returns the PID of the run's lease holder, its second reaper.
fn lease_holder_pid(run: &Run) -> u64 {
    let is_holder = |pid: &u32| {
        let args = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        args.split(|byte| *byte == 0).any(|arg| arg == b"--lease")
    };
    let found = process_table::descendants(run.child.id()).into_iter().find(is_holder);
    u64::from(found.unwrap_or_else(|| panic!("the run has no lease holder:\n{}", run.output())))
}

/// Returns the cluster node on which a node's pod is scheduled, if any.
async fn kube_node_of(api: &Api, run: &Run, node: &str) -> Option<String> {
    let [namespace] = &run.namespaces().await[..] else {
        return None;
    };
    let pod = api
        .get::<Pod>(Some(&namespace.name_any()), &pod_name(node))
        .await
        .unwrap()?;
    pod.spec?.node_name
}

/// Returns the cluster nodes on which the run's nodes are scheduled.
async fn used_kube_nodes(api: &Api, run: &Run) -> BTreeSet<String> {
    let [namespace] = &run.namespaces().await[..] else {
        panic!("no namespace:\n{}", run.output())
    };
    let pods = api.list::<Pod>(Some(&namespace.name_any()), NODE).await.unwrap();
    pods.into_iter().filter_map(|pod| pod.spec?.node_name).collect()
}

async fn is_schedulable(api: &Api, kube_node: &str) -> bool {
    let node = api.get::<Node>(None, kube_node).await.unwrap().unwrap();
    node.spec.is_none_or(|spec| spec.unschedulable != Some(true))
}

/// Waits until no cluster node is cordoned or carries a fault label of a run.
async fn wait_for_kube_nodes_restored(api: &Api) {
    wait_within(CLEANUP_TIMEOUT, "no cluster node is cordoned", async || {
        let held = |node: &Node| {
            let cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
            cordoned
                || [CORDONED, STOPPED_BY]
                    .iter()
                    .any(|label| node.labels().contains_key(*label))
        };
        let kube_nodes = api.list::<Node>(None, "").await.unwrap();
        let held: Vec<String> = kube_nodes
            .iter()
            .filter(|node| held(node))
            .map(Node::name_any)
            .collect();
        none_of(&held)
    })
    .await;
}

/// Returns a shipped scenario with a longer start timeout unless it has `[timeouts]`.
fn shipped_scenario(path: &str) -> String {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios").join(path)).unwrap();
    if text.contains("[timeouts]") {
        return text;
    }
    format!("{text}\n[timeouts]\nstart = \"3m\"\n")
}

/// Returns the `detail` of every record in which `fault` enters `state`.
fn fault_details(run: &Run, fault: &str, state: &str) -> Vec<String> {
    let records = run.records();
    let details = records.lines().filter_map(|line| {
        let record: Value = serde_json::from_str(line).ok()?;
        let record = record["record"]["fault"].clone();
        (record["id"] == fault && record["state"] == state).then(|| record["detail"].as_str().unwrap().to_owned())
    });
    details.collect()
}

/// A step that drains a validator's cluster node until it is healed.
const DRAIN_STEP: &str = "[[steps]]\nid = \"away\"\ndrain = { nodes = [\"validator-1\"] }\n";

fn long_drain_scenario() -> String {
    let steps = format!("{DRAIN_STEP}[[steps]]\nwait = \"5m\"\n");
    four_devnodes(&steps, "[timeouts]\nstart = \"3m\"\nrun = \"15m\"\n")
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_progresses_during_a_drain_and_a_second_drain_is_blocked() {
    let api = multi_node_cluster().await;
    require_binary("cometbft-0.38.17");
    let mut run = Run::start(&api, &shipped_scenario("cluster/kubernetes-drain.toml"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    for fault in ["first", "second"] {
        let [verified] = &fault_details(&run, fault, "verified")[..] else {
            panic!("{fault} was not verified:\n{}", run.output())
        };
        assert!(
            verified.contains("is cordoned and runs no pod of the network"),
            "{verified}"
        );
        println!(
            "{fault}: {verified}; {:?}",
            fault_details(&run, fault, "revert-verified")
        );
    }
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drain_that_would_break_the_quorum_is_blocked() {
    let api = multi_node_cluster().await;
    // The quorum analysis accepts this, because no expectation applies while both nodes may be down.
    let steps = "[[steps]]\ndrain = { nodes = [\"validator-1\", \"validator-2\"] }\n";
    let mut run = Run::start(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(96), "{}", run.output());
    assert!(run.output().contains("infra/eviction-refused"), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
    // Expecting a blocked eviction fails if the eviction is allowed.
    let steps = "[[steps]]\ndrain = { nodes = [\"validator-1\"], expect_blocked = true }\n";
    let mut run = Run::start(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(100), "{}", run.output());
    assert!(run.output().contains("expect/not-blocked"), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drained_node_without_a_volume_moves_to_a_free_kube_node() {
    let api = multi_node_cluster().await;
    let scenario = "format = 2\nname = \"NAME\"\n[network]\nchain = \"devnode\"\npersistence = \"ephemeral\"\n\
        [network.groups.validator]\nrole = \"validator\"\ncount = 1\n\
        [network.groups.full]\nrole = \"full\"\ncount = 1\n[timeouts]\nstart = \"3m\"\n\
        [[steps]]\nexpect.height = { at_least = 2, within = \"60s\" }\n\
        [[steps]]\nid = \"away\"\ndrain = { nodes = [\"full-0\"], wipe = true }\n\
        [[steps]]\nwait = \"15s\"\n[[steps]]\nheal = [\"away\"]\n\
        [[steps]]\nexpect.recovery = { of = \"away\", within = \"60s\" }\n";
    let mut run = Run::start(&api, scenario);
    run.wait_for_record("\"ready\"").await;
    let before = kube_node_of(&api, &run, "full-0").await.unwrap();
    run.wait_for_record("is cordoned and runs no pod of the network").await;
    wait_until("the pod is on another cluster node", async || {
        kube_node_of(&api, &run, "full-0")
            .await
            .is_some_and(|host| host != before)
    })
    .await;
    assert!(!is_schedulable(&api, &before).await);
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn an_external_uncordon_during_a_drain_is_an_infrastructure_error() {
    let api = multi_node_cluster().await;
    let steps = format!("{DRAIN_STEP}[[steps]]\nwait = \"5s\"\n[[steps]]\nheal = [\"away\"]\n");
    let mut run = Run::start(&api, &four_devnodes(&steps, "[timeouts]\nstart = \"3m\"\n"));
    run.wait_for_record("\"ready\"").await;
    let kube_node = kube_node_of(&api, &run, "validator-1").await.unwrap();
    run.wait_for_record("is cordoned and runs no pod of the network").await;
    let patch = json!({ "spec": { "unschedulable": null } });
    api.merge::<Node>(None, &kube_node, &patch).await.unwrap();
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(96), "{}", run.output());
    assert!(
        run.output().contains("vanished while it was active"),
        "{}",
        run.output()
    );
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

/// Uses a single validator, so it runs on any cluster.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_cordon_keeps_pods_running_and_reverts_on_heal_or_lease_expiry() {
    let api = cluster().await;
    let single_validator =
        |steps: &str| four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n").replace("count = 4", "count = 1");
    let cordon_steps = "[[steps]]\nid = \"closed\"\ncordon = { nodes = [\"validator-0\"] }\n\
         [[steps]]\nexpect.progress = { blocks = 3, within = \"40s\" }\n";
    let mut run = Run::start(
        &api,
        &single_validator(&format!("{cordon_steps}[[steps]]\nheal = [\"closed\"]\n")),
    );
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(0), "{}", run.output());
    for (state, suffix) in [("verified", "is cordoned"), ("revert-verified", "is schedulable again")] {
        let details = fault_details(&run, "closed", state);
        assert!(details.iter().any(|detail| detail.ends_with(suffix)), "{details:?}");
        println!("{details:?}");
    }
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;

    // The lease also expires if trialnet is only paused. Trialnet reports that when it resumes.
    let mut run = Run::start(
        &api,
        &single_validator(&format!("{cordon_steps}[[steps]]\nwait = \"5m\"\n")),
    );
    run.wait_for_record("\"verified\"").await;
    let kube_node = kube_node_of(&api, &run, "validator-0").await.unwrap();
    assert!(!is_schedulable(&api, &kube_node).await);
    send_signal(u64::from(run.child.id()), Signal::SIGSTOP);
    assert_restored_within_lease(async || is_schedulable(&api, &kube_node).await).await;
    send_signal(u64::from(run.child.id()), Signal::SIGCONT);
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
    assert!(
        run.records().contains("; restoring the cluster nodes"),
        "{}",
        run.output()
    );
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

/// Waits until a cluster node is restored, which must take no longer than any other fault may outlast trialnet.
async fn assert_restored_within_lease(is_restored: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    wait_until("the cluster node is restored", is_restored).await;
    let took = start.elapsed();
    println!("the cluster node was restored after {took:?}");
    assert!(took < lease_expiry_timeout(), "{took:?}");
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drain_is_reverted_after_sigkill_of_trialnet_and_reaper() {
    let api = multi_node_cluster().await;
    for kill_holder in [false, true] {
        let mut run = Run::start(&api, &long_drain_scenario());
        run.wait_for_record("\"ready\"").await;
        let kube_node = kube_node_of(&api, &run, "validator-1").await.unwrap();
        run.wait_for_record("is cordoned and runs no pod of the network").await;
        if kill_holder {
            // Simulates the loss of the whole host, after which only `gc` reverts the drain.
            send_signal(u64::from(run.child.id()), Signal::SIGSTOP);
            send_signal(lease_holder_pid(&run), Signal::SIGKILL);
        }
        kill_both(
            u64::from(run.child.id()),
            run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap(),
        );
        run.child.wait().unwrap();
        if kill_holder {
            assert!(!is_schedulable(&api, &kube_node).await);
        } else {
            assert_restored_within_lease(async || is_schedulable(&api, &kube_node).await).await;
        }
        run.run_gc();
        wait_for_kube_nodes_restored(&api).await;
        run.assert_cleaned_up().await;
    }
}

/// Runs a shipped scenario, which must pass with its nodes spread over several cluster nodes.
async fn assert_passes_multi_node(api: &Api, path: &str) -> Run {
    let mut run = Run::start(api, &shipped_scenario(path));
    run.wait_for_record("\"ready\"").await;
    let hosts = used_kube_nodes(api, &run).await;
    assert!(hosts.len() > 1, "all pods are on {hosts:?}");
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    run
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_is_partitioned_across_kube_nodes() {
    let api = multi_node_cluster().await;
    require_binary("cometbft-0.38.17");
    assert_passes_multi_node(&api, "cometbft/partition-2-2.toml").await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_is_slower_over_links_of_400_ms() {
    let api = multi_node_cluster().await;
    require_binary("cometbft-0.38.17");
    let scenario = "format = 2\nname = \"NAME\"\n[timeouts]\nstart = \"3m\"\n\
        [network]\nchain = \"cometbft\"\nversion = \"0.38.17\"\nblock_time = \"500ms\"\n\
        [network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
        [[steps]]\nexpect.progress = { blocks = 10, within = \"90s\" }\n\
        [[steps]]\ndelay = { nodes = [\"all\"], latency = \"400ms\" }\n\
        [[steps]]\nexpect.progress = { blocks = 8, within = \"2m\" }\n";
    let mut run = Run::start(&api, scenario);
    let code = run.wait_for_exit(RUN_TIMEOUT * 2).await;
    assert_eq!(code, Some(0), "{}", run.output());
    let records = regions::read_records(&run.run_dir());
    let at = |test: &dyn Fn(&Record) -> bool| records.iter().find(|stamped| test(&stamped.record)).unwrap().at;
    let fault = |target: FaultState| at(&|record| matches!(record, Record::Fault { state, .. } if *state == target));
    let before = regions::mean_block_interval(
        &records,
        at(&|record| *record == Record::Ready),
        fault(FaultState::Planned),
    );
    let end = at(&|record| *record == Record::Phase(Phase::Settling));
    let during = regions::mean_block_interval(&records, fault(FaultState::Verified), end);
    println!("a block every {before:.0} ms, every {during:.0} ms over links of 400 ms");
    // A proposal and two voting rounds cross the link in sequence, so a block takes at least 1200 ms. The comparison
    // with the baseline rules out a host that is always that slow. It requires only a third of the added latency,
    // because the host may have been busier during the baseline.
    let slower = during > 1200.0 && during > before + 400.0;
    assert!(
        slower,
        "block interval: {during:.0} ms during the fault, {before:.0} ms before"
    );
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn packet_loss_works_across_kube_nodes() {
    let api = multi_node_cluster().await;
    require_binary("cometbft-0.38.17");
    for path in ["network/kubernetes-one-way.toml", "network/kubernetes-packet-loss.toml"] {
        assert_passes_multi_node(&api, path).await;
        wait_for_agent_removal(&api).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_progresses_during_kube_node_failures() {
    let api = multi_node_cluster().await;
    require_binary("cometbft-0.38.17");
    let mut run = Run::start(&api, &shipped_scenario("cluster/kubernetes-node-failure.toml"));
    let code = run.wait_for_exit(RUN_TIMEOUT * 4).await;
    assert_eq!(code, Some(0), "{}", run.output());
    for (fault, state) in [("off", "has exited"), ("stuck", "is paused")] {
        let verified = fault_details(&run, fault, "verified").concat();
        assert!(
            verified.contains(state) && verified.contains("is unreachable"),
            "{verified}"
        );
        println!(
            "{fault}: {verified}; {:?}",
            fault_details(&run, fault, "revert-verified")
        );
    }
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}

/// Returns the Docker status of a cluster node's container.
fn container_status(kube_node: &str) -> String {
    let output = tool("docker")
        .args(["inspect", "--format", "{{.State.Status}}", kube_node])
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_stopped_kube_node_is_restarted_after_sigkill_of_trialnet() {
    let api = multi_node_cluster().await;
    let steps = "[[steps]]\nid = \"off\"\nnode_failure = { method = \"stop\", nodes = [\"validator-1\"] }\n[[steps]]\n\
                 wait = \"5m\"\n";
    for kill_reaper in [false, true] {
        let limits = "[timeouts]\nstart = \"3m\"\nrun = \"15m\"\n";
        let mut run = Run::start(&api, &four_devnodes(steps, limits));
        run.wait_for_record("\"ready\"").await;
        let kube_node = kube_node_of(&api, &run, "validator-1").await.unwrap();
        run.wait_for_record("has exited").await;
        assert_eq!(container_status(&kube_node), "exited");
        let child = u64::from(run.child.id());
        if kill_reaper {
            kill_both(
                child,
                run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap(),
            );
        } else {
            send_signal(child, Signal::SIGKILL);
        }
        run.child.wait().unwrap();
        assert_restored_within_lease(async || container_status(&kube_node) == "running").await;
        wait_for_kube_nodes_restored(&api).await;
        let ready = |node: &Node| {
            let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            conditions
                .into_iter()
                .any(|one| one.type_ == "Ready" && one.status == "True")
        };
        wait_until("all cluster nodes are ready", async || {
            let kube_nodes = api.list::<Node>(None, "").await.unwrap();
            kube_nodes.iter().all(ready)
        })
        .await;
        if kill_reaper {
            run.run_gc();
        }
        run.assert_cleaned_up().await;
    }
}

/// Leaves one worker schedulable, and uncordons all of them when dropped.
struct Workers(Vec<String>);

impl Workers {
    fn schedule_only_on(&self, index: usize) {
        for (at, worker) in self.0.iter().enumerate() {
            let verb = if at == index { "uncordon" } else { "cordon" };
            assert!(tool("kubectl").args([verb, worker]).output().unwrap().status.success());
        }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        drop(tool("kubectl").arg("uncordon").args(&self.0).output());
    }
}

#[tokio::test]
#[ignore = "needs a cluster with several workers"]
async fn agents_run_only_where_pods_are_and_follow_a_pod_that_moves() {
    let api = cluster().await;
    let workers = api.list::<Node>(None, "!node-role.kubernetes.io/control-plane").await;
    let workers = Workers(workers.unwrap().iter().map(ResourceExt::name_any).collect());
    assert!(workers.0.len() >= 2, "this test needs a cluster with several workers");
    let agents = async || -> BTreeMap<String, String> {
        let pods = super::node_agent::agent_pods(&api).await.into_iter();
        pods.filter_map(|pod| Some((pod.spec?.node_name?, pod.metadata.uid?)))
            .collect()
    };
    let steps = "[[steps]]\nid = \"rain\"\npacket_loss = { percent = 10 }\n[[steps]]\nwait = \"10s\"\n\
         [[steps]]\nid = \"gone\"\n\
         kill = { nodes = [\"validator-0\"], method = \"delete\", wipe = true, unsafe_double_sign = true }\n\
         [[steps]]\nheal = [\"gone\"]\n[[steps]]\nheal = [\"rain\"]\n";
    let scenario = four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n");
    let scenario = scenario.replace("[network]\n", "[network]\npersistence = \"ephemeral\"\n");
    workers.schedule_only_on(0);
    let mut run = Run::start(&api, &scenario);
    run.wait_for_record("\"verified\"").await;
    let before = agents().await;
    assert!(before.keys().eq(&workers.0[..1]), "{before:?}");
    workers.schedule_only_on(1);
    wait_until("an agent follows the pod", async || agents().await.len() > 1).await;
    let after = agents().await;
    assert!(after.keys().eq(&workers.0[..2]), "{after:?}");
    assert_eq!(
        after[&workers.0[0]], before[&workers.0[0]],
        "the first agent was restarted"
    );
    // The last probe before the revert measures the loss at the new pod too.
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_cluster_node_failure_spares_the_other_network() {
    let network = "chain = 'devnode'\nblock_time = '1s'\ngroups.v = { role = 'validator', power = [10, 1], count = 2 }";
    let steps = r#"
[[steps]]
network = "hub"
id = "frozen"
node_failure = { nodes = ["v-1"], method = "pause" }
[[steps]]
network = "zone"
expect.progress = { blocks = 3, within = "2m" }
[[steps]]
network = "zone"
drain = { nodes = ["v-1"], expect_blocked = true }
[[steps]]
network = "hub"
heal = ["frozen"]
[[steps]]
network = "hub"
expect.recovery = { of = "frozen", within = "2m" }
"#;
    let scenario = format!("format = 2\nname = 'NAME'\n[networks.hub]\n{network}\n[networks.zone]\n{network}{steps}");
    let api = multi_node_cluster().await;
    let mut run = Run::start(&api, &with_hang_guards(&scenario));
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
    wait_for_kube_nodes_restored(&api).await;
}
