//! Node agents that are killed or whose pods are deleted.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;
use nix::sys::signal::Signal;
use rand::RngExt;
use trialnet_kubernetes::api::Api;

use super::attached::{self, ExternalNetwork};
use super::cluster::wait_until;
use super::containers::{Process, processes_in};
use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::node_agent::{ONE_WAY_PARTITION, agent_pods, fault_detail, height, wait_for_agent_removal};
use super::opt_in::cluster;
use super::team::InstalledAgents;
use crate::support::{repetitions, rng};

/// Kills the agent process in each agent pod of the test cluster; the kubelet restarts their containers. Returns the
/// killed processes.
pub(super) async fn kill_agents(api: &Api) -> Vec<Process> {
    let mut processes: Vec<Process> = agent_pods(api).await.iter().flat_map(processes_in).collect();
    processes.retain(|process| process.has_args(&["node-agent", "--keys"]) && process.signal(Signal::SIGKILL));
    processes
}

async fn delete_agent_pods(api: &Api) {
    let at_once = DeleteParams::default().grace_period(0);
    for pod in agent_pods(api).await {
        let namespace = pod.namespace();
        api.delete::<Pod>(namespace.as_deref(), &pod.name_any(), &at_once)
            .await
            .unwrap();
    }
}

/// The kubelet restarts a container immediately the first time, but later backs off for longer than a lease. By then
/// the fault has expired in the kernel, which the run must report.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn killing_agents_at_random_times_never_causes_a_false_pass() {
    let api = cluster().await;
    let steps = format!(
        "{ONE_WAY_PARTITION}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"25s\" }}\n[[steps]]\nheal = [\"deaf\"]\n\
         [[steps]]\nexpect.recovery = {{ of = \"deaf\", within = \"60s\" }}\n"
    );
    let mut rng = rng();
    // Each trial takes a minute.
    for trial in 0..repetitions(2, 10) {
        let mut run = Run::start(&api, &four_devnodes(&steps, "[timeouts]\nstart = \"3m\"\n"));
        run.wait_for_record("\"verified\"").await;
        let namespace = run.namespaces().await[0].name_any();
        let mut tip = None;
        wait_until("a node responds", async || {
            tip = height(&api, &namespace, "validator-2").await;
            tip.is_some()
        })
        .await;
        for _ in 0..=trial % 2 {
            let delay = Duration::from_millis(rng.random_range(0..4000));
            tokio::time::sleep(delay).await;
            let mut killed = Vec::new();
            wait_until("an agent is killed or the run exits", async || {
                killed = kill_agents(&api).await;
                !killed.is_empty() || run.child.try_wait().unwrap().is_some()
            })
            .await;
            println!("{}: killed {} agents after {delay:?}", run.name, killed.len());
        }
        // Track the height until the fourth step reverts the fault.
        let mut last = tip;
        while run.child.try_wait().unwrap().is_none() {
            let now = height(&api, &namespace, "validator-2").await;
            if run.records().contains("{\"step\":3,\"state\":\"began\"}") {
                break;
            }
            last = now.max(last);
            tokio::time::sleep(super::harness::POLL_INTERVAL).await;
        }
        let code = run.wait_for_exit(RUN_TIMEOUT).await;
        println!("{}: exit code {code:?}; height {tip:?}, then {last:?}", run.name);
        match code {
            // A block that was in flight when the cut began may still have been committed.
            Some(0) => assert!(
                last <= tip.map(|tip| tip + 1),
                "the run passed although the chain made progress"
            ),
            Some(96) => {
                let findings = run.verdict()["findings"].to_string();
                assert!(
                    findings.contains("infra/lease-lost") || findings.contains("infra/agent-"),
                    "{findings}"
                );
            }
            _ => panic!("{}", run.output()),
        }
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_fault_stays_active_when_agent_pods_are_replaced() {
    let api = cluster().await;
    // The halt outlasts a lease, so it passes only if the lease is renewed through the new agents.
    let steps = format!(
        "{ONE_WAY_PARTITION}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"40s\" }}\n[[steps]]\nheal = [\"deaf\"]\n\
         [[steps]]\nexpect.recovery = {{ of = \"deaf\", within = \"60s\" }}\n"
    );
    let mut run = Run::start_with(
        &api,
        &four_devnodes(&steps, "[timeouts]\nstart = \"3m\"\n"),
        |command, _| {
            // On a busy host, starting a pod takes longer than the default lease.
            command.env("TRIALNET_LEASE", "30");
        },
    );
    run.wait_for_record("\"verified\"").await;
    let before: Vec<_> = agent_pods(&api).await.iter().filter_map(ResourceExt::uid).collect();
    assert!(!before.is_empty());
    delete_agent_pods(&api).await;
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(0), "{}", run.output());
    assert!(fault_detail(&run, "deaf", "revert-verified").contains("0.0 % lost"));
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn a_pause_interrupted_by_agent_exit_is_an_infrastructure_error() {
    let api = cluster().await;
    let network = ExternalNetwork::up(&api).await;
    let (keys, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let _agents = InstalledAgents::install(&[&network.namespace]).await;
    let credentials = network.credentials(keys.path(), &["--node-agent"]);
    let scenario = std::fs::read_to_string(attached::fixture("faults.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);
    let head = scenario.split("[[steps]]").next().unwrap();
    let steps = "[[steps]]\npause = { nodes = [\"full\"] }\n[[steps]]\nwait = \"9m\"\n";
    // With a long lease, only the agent's exit can reveal that the processes resumed.
    let mut command = attached::command(dir.path(), &(head.to_owned() + steps), &credentials);
    let mut run = KillOnDrop(command.env("TRIALNET_LEASE", "60").spawn().unwrap());
    let records = || std::fs::read_to_string(dir.path().join("run/records.jsonl")).unwrap_or_default();
    wait_until("the pause is verified", async || records().contains("\"verified\"")).await;
    delete_agent_pods(&api).await;
    wait_until("the run exits", async || run.0.try_wait().unwrap().is_some()).await;
    assert_eq!(run.0.wait().unwrap().code(), Some(96));
    assert!(
        records().contains("interrupted the fault until a new agent reapplied it"),
        "{}",
        records()
    );
}

/// A trialnet process that is killed on drop. Its reaper then cleans up.
struct KillOnDrop(std::process::Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
