//! A cluster of several machines: they are drained, fail and are given back, and what passes between them is cut and lost as on one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use trialnet_agent::{HOLD_MACHINES, table};
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::machines::{CORDONED, OFF, room};
use trialnet_kubernetes::objects::{NODE, pod_name};
use trialnet_model::record::{FaultState, Phase, Record};

use super::agent::{leaves_the_agents, outlasts};
use super::cluster::until;
use super::opt_in::{cluster, tool};
use super::runs::{GONE, LIMIT, Run, four};
use crate::killed::{end_both, signal};
use crate::regions;
use crate::support::require_binary;

/// One for each of two nodes that are drained, and one for the others.
const NEEDED: usize = 3;

/// The test cluster, which must have [`NEEDED`] schedulable nodes.
async fn machines() -> Api {
    let api = cluster().await;
    if let Err(trouble) = room(&api, NEEDED - 1, true).await {
        panic!("this test needs a cluster with three workers: {trouble}");
    }
    api
}

/// The `hold-machines` process that a run has started.
fn holder(run: &Run) -> u64 {
    let is_holder = |pid: &u32| {
        let args = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        args.split(|byte| *byte == 0)
            .any(|arg| arg == HOLD_MACHINES[0].as_bytes())
    };
    let found = table::descendants(run.child.id()).into_iter().find(is_holder);
    u64::from(found.unwrap_or_else(|| panic!("the run has no holder:\n{}", run.words())))
}

/// The machine on which a node of a run is.
async fn host(api: &Api, run: &Run, node: &str) -> Option<String> {
    let [namespace] = &run.namespaces().await[..] else {
        return None;
    };
    let pod = api
        .get::<Pod>(Some(&namespace.name_any()), &pod_name(node))
        .await
        .unwrap()?;
    pod.spec?.node_name
}

/// The machines on which the nodes of a run are.
async fn hosts(api: &Api, run: &Run) -> BTreeSet<String> {
    let [namespace] = &run.namespaces().await[..] else {
        panic!("no namespace:\n{}", run.words())
    };
    let pods = api.list::<Pod>(Some(&namespace.name_any()), NODE).await.unwrap();
    pods.into_iter().filter_map(|pod| pod.spec?.node_name).collect()
}

async fn takes_pods(api: &Api, machine: &str) -> bool {
    let node = api.get::<Node>(None, machine).await.unwrap().unwrap();
    node.spec.is_none_or(|spec| spec.unschedulable != Some(true))
}

/// No machine is cordoned, or says that a run has done it.
async fn all_are_given_back(api: &Api) {
    let begun = Instant::now();
    loop {
        let held = |node: &Node| {
            let cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
            cordoned || [CORDONED, OFF].iter().any(|label| node.labels().contains_key(*label))
        };
        let machines = api.list::<Node>(None, "").await.unwrap();
        let held: Vec<String> = machines.iter().filter(|node| held(node)).map(Node::name_any).collect();
        if held.is_empty() {
            return;
        }
        assert!(begun.elapsed() < GONE, "still cordoned: {held:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A shipped scenario under a name of its own.
fn shipped(path: &str) -> String {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios").join(path)).unwrap();
    // The first is the scenario's own; steps have names too.
    let own = text.lines().find(|line| line.starts_with("name = ")).unwrap();
    let text = text.replacen(own, "name = \"NAME\"", 1);
    if text.contains("[limits]") {
        return text;
    }
    format!("{text}\n[limits]\nstart = \"3m\"\n")
}

/// Every detail that a fault's state came with.
fn details(run: &Run, fault: &str, state: &str) -> Vec<String> {
    let records = run.records();
    let details = records.lines().filter_map(|line| {
        let record: Value = serde_json::from_str(line).ok()?;
        let record = record["record"]["fault"].clone();
        (record["id"] == fault && record["state"] == state).then(|| record["detail"].as_str().unwrap().to_owned())
    });
    details.collect()
}

/// A validator's machine, for as long as a test needs.
const DRAINED: &str = "[[steps]]\nid = \"away\"\ndrain = { nodes = [\"validator-1\"] }\n";

fn drained_for_long() -> String {
    let steps = format!("{DRAINED}[[steps]]\nwait = \"5m\"\n");
    four(&steps, "[limits]\nstart = \"3m\"\nrun = \"15m\"\n")
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_goes_on_while_a_machine_is_drained_and_a_second_drain_is_refused() {
    let api = machines().await;
    require_binary("cometbft-0.38.17");
    let mut run = Run::start(&api, &shipped("machines/kubernetes-drain.toml"));
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(0), "{}", run.words());
    for fault in ["first", "second"] {
        let [verified] = &details(&run, fault, "verified")[..] else {
            panic!("{fault} was not verified:\n{}", run.words())
        };
        assert!(
            verified.contains("takes no pods and has none of the network"),
            "{verified}"
        );
        println!("{fault}: {verified}; {:?}", details(&run, fault, "revert-verified"));
    }
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drain_beyond_the_quorum_is_refused() {
    let api = machines().await;
    // The forecast leaves it be: nothing is expected while both may be away.
    let steps = "[[steps]]\ndrain = { nodes = [\"validator-1\", \"validator-2\"] }\n";
    let mut run = Run::start(&api, &four(steps, "[limits]\nstart = \"3m\"\n"));
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(96), "{}", run.words());
    assert!(run.words().contains("infra/eviction-refused"), "{}", run.words());
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
    // That it is refused cannot be expected of one that is let go.
    let steps = "[[steps]]\ndrain = { nodes = [\"validator-1\"], refused = true }\n";
    let mut run = Run::start(&api, &four(steps, "[limits]\nstart = \"3m\"\n"));
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(100), "{}", run.words());
    assert!(run.words().contains("expect/not-refused"), "{}", run.words());
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drained_node_without_a_volume_moves_to_a_free_machine() {
    let api = machines().await;
    let scenario = "format = 1\nname = \"NAME\"\n[network]\nchain = \"devnode\"\npersistence = \"ephemeral\"\n\
        [network.groups.validator]\nrole = \"validator\"\ncount = 1\n\
        [network.groups.full]\nrole = \"full\"\ncount = 1\n[limits]\nstart = \"3m\"\n\
        [[steps]]\nexpect.height = { at_least = 2, within = \"60s\" }\n\
        [[steps]]\nid = \"away\"\ndrain = { nodes = [\"full-0\"], wipe = true }\n\
        [[steps]]\nwait = \"15s\"\n[[steps]]\nheal = [\"away\"]\n\
        [[steps]]\nexpect.recovery = { of = \"away\", within = \"60s\" }\n";
    let mut run = Run::start(&api, scenario);
    run.says("\"ready\"").await;
    let before = host(&api, &run, "full-0").await.unwrap();
    run.says("takes no pods and has none of the network").await;
    until("it is on another machine", async || {
        host(&api, &run, "full-0").await.is_some_and(|host| host != before)
    })
    .await;
    assert!(!takes_pods(&api, &before).await);
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(0), "{}", run.words());
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn a_drain_that_somebody_undoes_is_infrastructure() {
    let api = machines().await;
    let steps = format!("{DRAINED}[[steps]]\nwait = \"5s\"\n[[steps]]\nheal = [\"away\"]\n");
    let mut run = Run::start(&api, &four(&steps, "[limits]\nstart = \"3m\"\n"));
    run.says("\"ready\"").await;
    let machine = host(&api, &run, "validator-1").await.unwrap();
    run.says("takes no pods and has none of the network").await;
    let patch = json!({ "spec": { "unschedulable": null } });
    api.merge::<Node>(None, &machine, &patch).await.unwrap();
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(96), "{}", run.words());
    assert!(run.words().contains("vanished before its end"), "{}", run.words());
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

/// One node needs only one machine, which any cluster has.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_machine_is_cordoned_while_its_node_stays_and_is_given_back() {
    let api = cluster().await;
    let alone = |steps: &str| four(steps, "[limits]\nstart = \"3m\"\n").replace("count = 4", "count = 1");
    let closed = "[[steps]]\nid = \"closed\"\ncordon = { nodes = [\"validator-0\"] }\n\
         [[steps]]\nexpect.progress = { blocks = 3, within = \"40s\" }\n";
    let mut run = Run::start(&api, &alone(&format!("{closed}[[steps]]\nheal = [\"closed\"]\n")));
    let code = run.ended(LIMIT).await;
    assert_eq!(code, Some(0), "{}", run.words());
    for (state, seen) in [("verified", "takes no pods"), ("revert-verified", "takes pods again")] {
        let details = details(&run, "closed", state);
        assert!(details.iter().any(|detail| detail.ends_with(seen)), "{details:?}");
        println!("{details:?}");
    }
    run.leaves_nothing().await;
    all_are_given_back(&api).await;

    // A trialnet that is silent is as one that is gone, and hears of it when it is back.
    let mut run = Run::start(&api, &alone(&format!("{closed}[[steps]]\nwait = \"5m\"\n")));
    run.says("\"verified\"").await;
    let machine = host(&api, &run, "validator-0").await.unwrap();
    assert!(!takes_pods(&api, &machine).await);
    signal(u64::from(run.child.id()), Signal::SIGSTOP);
    within_a_lease(async || takes_pods(&api, &machine).await).await;
    signal(u64::from(run.child.id()), Signal::SIGCONT);
    assert_eq!(run.ended(LIMIT).await, Some(96), "{}", run.words());
    assert!(run.records().contains("machines are given back"), "{}", run.words());
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

/// Waits until a machine is given back, which may take no longer than any other fault outlasts its trialnet.
async fn within_a_lease(back: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    until("the machine is given back", back).await;
    let took = begun.elapsed();
    println!("the machine was given back after {took:?}");
    assert!(took < outlasts(), "{took:?}");
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn after_sigkill_of_trialnet_and_its_guard_a_drained_machine_is_given_back() {
    let api = machines().await;
    for holder_too in [false, true] {
        let mut run = Run::start(&api, &drained_for_long());
        run.says("\"ready\"").await;
        let machine = host(&api, &run, "validator-1").await.unwrap();
        run.says("takes no pods and has none of the network").await;
        if holder_too {
            // As when the whole machine is lost: then it takes `gc`.
            signal(u64::from(run.child.id()), Signal::SIGSTOP);
            signal(holder(&run), Signal::SIGKILL);
        }
        end_both(
            u64::from(run.child.id()),
            run.entry().unwrap()["guard"]["pid"].as_u64().unwrap(),
        );
        run.child.wait().unwrap();
        if holder_too {
            assert!(!takes_pods(&api, &machine).await);
        } else {
            within_a_lease(async || takes_pods(&api, &machine).await).await;
        }
        run.sweep();
        all_are_given_back(&api).await;
        run.leaves_nothing().await;
    }
}

/// A shipped scenario passes on nodes that are on several machines.
async fn passes_on_several_machines(api: &Api, path: &str) -> Run {
    let mut run = Run::start(api, &shipped(path));
    run.says("\"ready\"").await;
    let hosts = hosts(api, &run).await;
    assert!(hosts.len() > 1, "all on {hosts:?}");
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(0), "{}", run.words());
    run.leaves_nothing().await;
    run
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_is_partitioned_over_several_machines() {
    let api = machines().await;
    require_binary("cometbft-0.38.17");
    passes_on_several_machines(&api, "cometbft/partition-2-2.toml").await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_is_slower_over_links_of_400_ms() {
    let api = machines().await;
    require_binary("cometbft-0.38.17");
    let scenario = "format = 1\nname = \"NAME\"\n[limits]\nstart = \"3m\"\n\
        [network]\nchain = \"cometbft\"\nversion = \"0.38.17\"\nblock_time = \"500ms\"\n\
        [network.groups.validator]\nrole = \"validator\"\ncount = 4\n\
        [[steps]]\nexpect.progress = { blocks = 10, within = \"90s\" }\n\
        [[steps]]\ndelay = { nodes = [\"all\"], latency = \"400ms\" }\n\
        [[steps]]\nexpect.progress = { blocks = 8, within = \"2m\" }\n";
    let mut run = Run::start(&api, scenario);
    let code = run.ended(LIMIT * 2).await;
    assert_eq!(code, Some(0), "{}", run.words());
    let records = regions::records(&run.folder());
    let at = |wanted: &dyn Fn(&Record) -> bool| records.iter().find(|stamped| wanted(&stamped.record)).unwrap().at;
    let fault = |wanted: FaultState| at(&|record| matches!(record, Record::Fault { state, .. } if *state == wanted));
    let before = regions::interval(
        &records,
        at(&|record| *record == Record::Ready),
        fault(FaultState::Planned),
    );
    let end = at(&|record| *record == Record::Phase(Phase::Settling));
    let under = regions::interval(&records, fault(FaultState::Verified), end);
    println!("a block every {before:.0} ms, every {under:.0} ms over links of 400 ms");
    // A proposal and two rounds of votes pass such a link one after the other, however busy the machine is. One that is always so
    // slow shows it before; of what the links add a third has to be seen, since it may have been busier then.
    let slower = under > 1200.0 && under > before + 400.0;
    assert!(slower, "{under:.0} ms after {before:.0} ms");
    run.leaves_nothing().await;
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn packets_are_lost_between_machines() {
    let api = machines().await;
    require_binary("cometbft-0.38.17");
    for path in ["packets/kubernetes-one-way.toml", "packets/kubernetes-rain.toml"] {
        let run = passes_on_several_machines(&api, path).await;
        leaves_the_agents(&api, &run).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with three workers and chain binaries"]
async fn cometbft_goes_on_while_machines_are_off() {
    let api = machines().await;
    require_binary("cometbft-0.38.17");
    let mut run = Run::start(&api, &shipped("machines/kubernetes-outage.toml"));
    let code = run.ended(LIMIT * 4).await;
    assert_eq!(code, Some(0), "{}", run.words());
    for (fault, state) in [("off", "exited"), ("stuck", "paused")] {
        let verified = details(&run, fault, "verified").concat();
        assert!(
            verified.contains(&format!("is {state}")) && verified.contains("is silent"),
            "{verified}"
        );
        println!("{fault}: {verified}; {:?}", details(&run, fault, "revert-verified"));
    }
    run.leaves_nothing().await;
    all_are_given_back(&api).await;
}

/// The state of a machine's container.
fn state(machine: &str) -> String {
    let output = tool("docker")
        .args(["inspect", "--format", "{{.State.Status}}", machine])
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[tokio::test]
#[ignore = "needs a cluster with three workers"]
async fn sigkill_of_trialnet_switches_a_machine_on_again() {
    let api = machines().await;
    let steps =
        "[[steps]]\nid = \"off\"\nmachine = { how = \"stop\", nodes = [\"validator-1\"] }\n[[steps]]\nwait = \"5m\"\n";
    for guard_too in [false, true] {
        let limits = "[limits]\nstart = \"3m\"\nrun = \"15m\"\n";
        let mut run = Run::start(&api, &four(steps, limits));
        run.says("\"ready\"").await;
        let machine = host(&api, &run, "validator-1").await.unwrap();
        run.says("is exited").await;
        assert_eq!(state(&machine), "exited");
        let child = u64::from(run.child.id());
        if guard_too {
            end_both(child, run.entry().unwrap()["guard"]["pid"].as_u64().unwrap());
        } else {
            signal(child, Signal::SIGKILL);
        }
        run.child.wait().unwrap();
        within_a_lease(async || state(&machine) == "running").await;
        all_are_given_back(&api).await;
        let ready = |node: &Node| {
            let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            conditions
                .into_iter()
                .any(|one| one.type_ == "Ready" && one.status == "True")
        };
        until("all machines are ready", async || {
            let machines = api.list::<Node>(None, "").await.unwrap();
            machines.iter().all(ready)
        })
        .await;
        if guard_too {
            run.sweep();
        }
        run.leaves_nothing().await;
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
        let pods = super::agent::agents(&api).await.into_iter();
        pods.filter_map(|pod| Some((pod.spec?.node_name?, pod.metadata.uid?)))
            .collect()
    };
    let steps = "[[steps]]\nid = \"rain\"\nloss = { percent = 10 }\n[[steps]]\nwait = \"10s\"\n\
         [[steps]]\nid = \"gone\"\n\
         kill = { nodes = [\"validator-0\"], how = \"delete\", wipe = true, unsafe_double_sign = true }\n\
         [[steps]]\nheal = [\"gone\"]\n[[steps]]\nheal = [\"rain\"]\n";
    let scenario = four(steps, "[limits]\nstart = \"3m\"\n");
    let scenario = scenario.replace("[network]\n", "[network]\npersistence = \"ephemeral\"\n");
    workers.schedule_only_on(0);
    let mut run = Run::start(&api, &scenario);
    run.says("\"verified\"").await;
    let before = agents().await;
    assert!(before.keys().eq(&workers.0[..1]), "{before:?}");
    workers.schedule_only_on(1);
    until("an agent follows the pod", async || agents().await.len() > 1).await;
    let after = agents().await;
    assert!(after.keys().eq(&workers.0[..2]), "{after:?}");
    assert_eq!(
        after[&workers.0[0]], before[&workers.0[0]],
        "the first agent was restarted"
    );
    // The last probe before the revert measures the loss at the new pod too.
    assert_eq!(run.ended(LIMIT).await, Some(0), "{}", run.words());
    run.leaves_nothing().await;
    leaves_the_agents(&api, &run).await;
}
