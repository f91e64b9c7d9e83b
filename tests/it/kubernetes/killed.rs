//! No signal leaves anything in the cluster: SIGKILL of trialnet or its reaper at random times, SIGINT, SIGTERM and
//! SIGHUP.

mod cancelled_job;

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use trialnet_kubernetes::api::Api;

use super::harness::{ACTIVE_FAULT_STEPS, CLEANUP_TIMEOUT, ForeignObjects, Run, four_devnodes};
use super::node_agent::wait_for_agent_removal;
use super::opt_in::cluster;
use crate::killed::{kill_both, send_signal};
use crate::support::{repetitions, rng};

/// The maximum delay before a signal, in milliseconds. A run usually injects all its faults sooner.
const MAX_DELAY_MS: u64 = 15_000;
/// The duration of a fast teardown, in milliseconds.
const TEARDOWN_MS: u64 = 500;
/// Seconds without renewal by the reaper after which a run's lease expires.
const EXPIRY: &str = "20";

/// Each trial takes up to a minute.
fn trials() -> u64 {
    repetitions(2, 20)
}

/// Returns the scenario of a trial. Even trials use persistent volumes; odd trials use node agents for packet loss.
fn scenario(trial: u64) -> String {
    let text = four_devnodes(ACTIVE_FAULT_STEPS, "");
    match trial.is_multiple_of(2) {
        true => text,
        false => text
            .replace("[network]\n", "[network]\npersistence = \"ephemeral\"\n")
            .replace(
                "kill = { nodes = [\"validator-3\"] }",
                "pause = { nodes = [\"validator-3\"] }",
            )
            .replace("delay = {", "packet_loss = {")
            .replace("latency = \"20ms\"", "percent = 20"),
    }
}

/// Asserts that each injected fault has a revert record. A kill has none, because teardown does not restart a node.
fn assert_faults_reverted(verdict: &serde_json::Value) {
    for fault in verdict["faults"].as_array().unwrap() {
        let needs_revert = fault["injected_ms"].is_i64() && fault["kind"] != "kill";
        assert!(!needs_revert || fault["reverted_ms"].is_i64(), "{fault}");
    }
}

/// Sleeps for a random time of up to [`MAX_DELAY_MS`]. In odd trials, sends SIGTERM instead and sleeps until a random
/// point in the teardown.
async fn wait_random_delay(run: &mut Run, trial: u64, rng: &mut ChaCha8Rng) {
    let in_teardown = trial % 2 == 1;
    if in_teardown {
        run.wait_for_record("\"ready\"").await;
        send_signal(u64::from(run.child.id()), Signal::SIGTERM);
        run.wait_for_record("\"tearing-down\"").await;
    }
    let latest = if in_teardown { TEARDOWN_MS } else { MAX_DELAY_MS };
    let delay = Duration::from_millis(rng.random_range(0..latest));
    let from = if in_teardown { " of its teardown" } else { "" };
    println!("{} is signaled after {delay:?}{from}", run.name);
    tokio::time::sleep(delay).await;
}

/// Starts the run of a trial, and sends SIGKILL to trialnet after [`wait_random_delay`].
async fn start_and_kill(api: &Api, trial: u64, mut rng: ChaCha8Rng) -> Run {
    let mut run = Run::start(api, &scenario(trial));
    wait_random_delay(&mut run, trial, &mut rng).await;
    send_signal(u64::from(run.child.id()), Signal::SIGKILL);
    run
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sigkill_of_trialnet_at_random_moments_leaves_nothing() {
    let api = cluster().await;
    let mut rng = rng();
    let others = ForeignObjects::create(&api).await;
    let mut kills = 0;
    while kills < repetitions(2, 200) {
        // An even and an odd trial run at once; see `scenario` and `wait_random_delay`. Only the odd one uses the node
        // agents, so they must still be removed each time.
        let pair = [0, 1].map(|trial| start_and_kill(&api, trial, ChaCha8Rng::from_rng(&mut rng)));
        for mut run in futures::future::join_all(pair).await {
            let status = run.child.wait().unwrap();
            if status.signal() == Some(9) {
                kills += 1;
            } else {
                // The teardown after SIGTERM can finish before the SIGKILL.
                assert_eq!(status.code(), Some(3), "{}", run.output());
            }
            run.assert_cleaned_up().await;
            wait_for_agent_removal(&api).await;
            run.assert_judged_not_passed();
        }
    }
    others.assert_unchanged().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sigkill_of_the_reaper_is_an_infra_error_and_faults_are_reverted() {
    let api = cluster().await;
    let mut rng = rng();
    for trial in 0..trials() {
        let mut run = Run::start(&api, &scenario(trial));
        run.wait_for_record("\"injected\"").await;
        let delay = Duration::from_millis(rng.random_range(0..5000));
        tokio::time::sleep(delay).await;
        let reaper = run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap();
        send_signal(reaper, Signal::SIGKILL);
        println!("{}: the reaper was killed {delay:?} after the first fault", run.name);
        assert_eq!(run.wait_for_exit(CLEANUP_TIMEOUT).await, Some(96), "{}", run.output());
        let verdict = run.verdict();
        assert!(
            verdict["findings"].to_string().contains("infra/supervisor-exited"),
            "{verdict}"
        );
        assert_faults_reverted(&verdict);
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
        run.assert_judged_not_passed();
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn the_cluster_removes_a_run_whose_processes_were_all_killed() {
    let api = cluster().await;
    let others = ForeignObjects::create(&api).await;
    let start = |trial, args: &[&str]| {
        Run::start_with(&api, &scenario(trial), |command, _| {
            command.args(args).env("TRIALNET_EXPIRY", EXPIRY);
        })
    };
    let mut runs = [start(0, &["--namespace", "default"]), start(1, &[])];
    for run in &mut runs {
        run.wait_for_record("\"verified\"").await;
        let reaper = run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap();
        kill_both(u64::from(run.child.id()), reaper);
        run.child.wait().unwrap();
        // The host is lost, with its registry.
        std::fs::remove_dir_all(run.dir.path().join("state")).unwrap();
    }
    for run in &runs {
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
        run.assert_judged_not_passed();
    }
    others.assert_unchanged().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn termination_signals_interrupt_with_a_complete_run_directory() {
    let api = cluster().await;
    let mut rng = rng();
    for termination in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let mut run = Run::start(&api, &scenario(0));
        run.wait_for_record("\"ready\"").await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..6000))).await;
        send_signal(u64::from(run.child.id()), termination);
        let code = run.wait_for_exit(CLEANUP_TIMEOUT).await;
        assert_eq!(code, Some(3), "{termination}:\n{}", run.output());
        let verdict = run.verdict();
        assert_eq!(verdict["verdict"], "interrupted", "{}", run.output());
        assert_faults_reverted(&verdict);
        let files = [
            "scenario.toml",
            "plan.json",
            "junit.xml",
            "logs/validator-0.devnode.log",
        ];
        for file in files {
            assert!(run.run_dir().join(file).is_file(), "{termination}: {file} is missing");
        }
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn termination_signals_at_any_time_leave_nothing() {
    let api = cluster().await;
    let mut rng = rng();
    let others = ForeignObjects::create(&api).await;
    let termination = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];
    for (trial, termination) in (0..trials()).zip(termination.into_iter().cycle()) {
        let mut run = Run::start(&api, &scenario(trial));
        // Before its first record, trialnet has created nothing and may not handle signals yet.
        run.wait_for_record("\"record\"").await;
        wait_random_delay(&mut run, 0, &mut rng).await;
        send_signal(u64::from(run.child.id()), termination);
        let code = run.wait_for_exit(CLEANUP_TIMEOUT).await;
        assert_eq!(code, Some(3), "{termination}:\n{}", run.output());
        if !run.records().is_empty() {
            assert_eq!(run.verdict()["verdict"], "interrupted", "{}", run.output());
        }
        run.assert_cleaned_up().await;
        wait_for_agent_removal(&api).await;
    }
    others.assert_unchanged().await;
}
