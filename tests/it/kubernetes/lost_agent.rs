//! An agent whose pod goes, or that is killed.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;
use nix::sys::signal::Signal;
use rand::RngExt;
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::packets::{AGENTS, SYSTEM};

use super::agent::{DEAF, agents, detail, height, leaves_the_agents};
use super::attached::{self, Applied};
use super::cluster::until;
use super::containers::{Process, processes_in};
use super::opt_in::cluster;
use super::runs::{LIMIT, Run, four};
use crate::support::{repetitions, rng};

/// Kills the agent process in each agent pod of the test cluster; the kubelet restarts their containers. Returns the
/// killed processes.
pub(super) async fn end_agents(api: &Api) -> Vec<Process> {
    let mut processes: Vec<Process> = agents(api).await.iter().flat_map(processes_in).collect();
    processes.retain(|process| process.has_args(&["agent", "--key"]) && process.signal(Signal::SIGKILL));
    processes
}

/// The kubelet starts a container again at once the first time, and later only after more than a lease: so the kernel has ended the fault by then, and
/// that has to be said.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn agents_that_are_killed_at_random_moments_make_no_run_pass_falsely() {
    let api = cluster().await;
    let steps = format!(
        "{DEAF}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"25s\" }}\n[[steps]]\nheal = [\"deaf\"]\n\
         [[steps]]\nexpect.recovery = {{ of = \"deaf\", within = \"60s\" }}\n"
    );
    let mut rng = rng();
    // Each trial takes a minute.
    for trial in 0..repetitions(2, 10) {
        let mut run = Run::start(&api, &four(&steps, "[limits]\nstart = \"3m\"\n"));
        run.says("\"verified\"").await;
        let namespace = run.namespaces().await[0].name_any();
        let mut tip = None;
        until("a node answers", async || {
            tip = height(&api, &namespace, "validator-2").await;
            tip.is_some()
        })
        .await;
        for _ in 0..=trial % 2 {
            let moment = Duration::from_millis(rng.random_range(0..4000));
            tokio::time::sleep(moment).await;
            let mut killed = Vec::new();
            until("there are agents, or the run has ended", async || {
                killed = end_agents(&api).await;
                !killed.is_empty() || run.child.try_wait().unwrap().is_some()
            })
            .await;
            println!("{}: killed {} agents after {moment:?}", run.name, killed.len());
        }
        // How far the chain is when the fault is about to end; the fourth step takes it back.
        let mut last = tip;
        while run.child.try_wait().unwrap().is_none() {
            let now = height(&api, &namespace, "validator-2").await;
            if run.records().contains("{\"step\":3,\"state\":\"began\"}") {
                break;
            }
            last = now.max(last);
            tokio::time::sleep(super::runs::POLL).await;
        }
        let code = run.ended(LIMIT).await;
        println!("{}: exit code {code:?}; height {tip:?}, then {last:?}", run.name);
        match code {
            // What was under way when the cut came may have arrived.
            Some(0) => assert!(last <= tip.map(|tip| tip + 1), "the chain moved, and it passed"),
            Some(96) => {
                let findings = run.verdict()["findings"].to_string();
                assert!(
                    findings.contains("infra/lease-lost") || findings.contains("infra/agent-"),
                    "{findings}"
                );
            }
            _ => panic!("{}", run.words()),
        }
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_agent_that_dies_comes_back_and_the_fault_stays_on() {
    let api = cluster().await;
    // Longer than a lease: somebody has renewed it.
    let steps = format!(
        "{DEAF}[[steps]]\nexpect.halt = {{ of = \"deaf\", for = \"40s\" }}\n[[steps]]\nheal = [\"deaf\"]\n\
         [[steps]]\nexpect.recovery = {{ of = \"deaf\", within = \"60s\" }}\n"
    );
    let mut run = Run::start_with(&api, &four(&steps, "[limits]\nstart = \"3m\"\n"), |command, _| {
        // On a busy machine a pod takes longer to come than a lease lasts otherwise.
        command.env("TRIALNET_LEASE", "30");
    });
    run.says("\"verified\"").await;
    let before: Vec<_> = agents(&api).await.iter().filter_map(ResourceExt::uid).collect();
    assert!(!before.is_empty());
    let at_once = DeleteParams::default().grace_period(0);
    api.delete_all::<Pod>(SYSTEM, &format!("{AGENTS}=true"), &at_once)
        .await
        .unwrap();
    let code = run.ended(LIMIT).await;
    assert_eq!(code, Some(0), "{}", run.words());
    assert!(detail(&run, "deaf", "revert-verified").contains("0.0 % lost"));
    run.leaves_nothing().await;
    leaves_the_agents(&api, &run).await;
}

#[tokio::test]
#[ignore = "needs a cluster and chain binaries"]
async fn what_ends_with_its_agent_is_infrastructure() {
    let api = cluster().await;
    let network = Applied::up(&api).await;
    let (keys, place) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let credentials = network.credentials(keys.path(), &["--packets"]);
    let scenario = std::fs::read_to_string(attached::fixture("struck.toml")).unwrap();
    let scenario = scenario.replace("NAMESPACE", &network.namespace);
    let head = scenario.split("[[steps]]").next().unwrap();
    let steps = "[[steps]]\npause = { nodes = [\"full\"] }\n[[steps]]\nwait = \"9m\"\n";
    // Within a lease nobody else would say that the processes went on.
    let mut command = attached::command(place.path(), &(head.to_owned() + steps), &credentials);
    let mut run = Running(command.env("TRIALNET_LEASE", "60").spawn().unwrap());
    let records = || std::fs::read_to_string(place.path().join("run/records.jsonl")).unwrap_or_default();
    until("it is halted", async || records().contains("\"verified\"")).await;
    let at_once = DeleteParams::default().grace_period(0);
    api.delete_all::<Pod>(SYSTEM, &format!("{AGENTS}=true"), &at_once)
        .await
        .unwrap();
    until("the run is over", async || run.0.try_wait().unwrap().is_some()).await;
    assert_eq!(run.0.wait().unwrap().code(), Some(96));
    assert!(records().contains("another one has begun that again"), "{}", records());
}

/// A trialnet that ends with its test at the latest; its guard removes the rest.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
