//! Whatever happens to trialnet, nothing is left in the cluster: SIGKILL at random moments, of its guard too, and the polite signals.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, SystemTime};

use kube::ResourceExt;
use nix::sys::signal::Signal;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use trialnet_kubernetes::objects::EXPIRES;

use super::agent::leaves_the_agents;
use super::opt_in::cluster;
use super::runs::{GONE, LIMIT, Others, Run, STRUCK, four, gc};
use crate::killed::{end_both, signal};
use crate::support::{repetitions, rng};

/// Longer than a run usually takes until all its faults are on.
const LATEST_MOMENT: u64 = 15_000;
/// As long as a teardown takes at least.
const TEARDOWN: u64 = 500;
/// After so many seconds without its guard a namespace is nobody's.
const EXPIRY: &str = "4";

/// Each trial takes up to a minute.
fn trials() -> u64 {
    repetitions(2, 20)
}

/// Every other run has volumes; the others have agents that lose packets.
fn scenario(trial: u64) -> String {
    let text = four(STRUCK, "");
    match trial.is_multiple_of(2) {
        true => text,
        false => text
            .replace("[network]\n", "[network]\npersistence = \"ephemeral\"\n")
            .replace(
                "kill = { nodes = [\"validator-3\"] }",
                "pause = { nodes = [\"validator-3\"] }",
            )
            .replace("delay = {", "loss = {")
            .replace("latency = \"20ms\"", "percent = 20"),
    }
}

/// Waits for a random moment, but not longer than until every fault is on; or, in every other trial, for one while the run takes its faults and its
/// network away.
async fn random_moment(run: &mut Run, trial: u64, rng: &mut ChaCha8Rng) {
    let ends = trial % 2 == 1;
    if ends {
        run.says("\"ready\"").await;
        signal(u64::from(run.child.id()), Signal::SIGTERM);
        run.says("\"tearing-down\"").await;
    }
    let latest = if ends { TEARDOWN } else { LATEST_MOMENT };
    let moment = Duration::from_millis(rng.random_range(0..latest));
    let from = if ends { " of its teardown" } else { "" };
    println!("{} is struck after {moment:?}{from}", run.name);
    tokio::time::sleep(moment).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sigkill_of_trialnet_at_random_moments_leaves_nothing() {
    let api = cluster().await;
    let mut rng = rng();
    let others = Others::make(&api).await;
    for trial in 0..trials() {
        let mut run = Run::start(&api, &scenario(trial));
        random_moment(&mut run, trial, &mut rng).await;
        signal(u64::from(run.child.id()), Signal::SIGKILL);
        let status = run.child.wait().unwrap();
        assert_eq!(
            status.signal(),
            Some(9),
            "it was not running any more: {status}\n{}",
            run.words()
        );
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
        run.can_be_judged();
    }
    others.are_as_before().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sigkill_of_the_guard_is_infrastructure_and_trialnet_takes_its_faults_back() {
    let api = cluster().await;
    let mut rng = rng();
    for trial in 0..trials() {
        let mut run = Run::start(&api, &scenario(trial));
        run.says("\"injected\"").await;
        let moment = Duration::from_millis(rng.random_range(0..5000));
        tokio::time::sleep(moment).await;
        let guard = run.entry().unwrap()["guard"]["pid"].as_u64().unwrap();
        signal(guard, Signal::SIGKILL);
        println!("{}: the guard was killed {moment:?} after the first fault", run.name);
        assert_eq!(run.ended(GONE).await, Some(96), "{}", run.words());
        let verdict = run.verdict();
        assert!(
            verdict["findings"].to_string().contains("infra/guard-died"),
            "{verdict}"
        );
        for fault in verdict["faults"].as_array().unwrap() {
            let was_on = fault["injected_ms"].is_i64();
            assert!(!was_on || fault["reverted_ms"].is_i64(), "{fault}");
        }
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
        run.can_be_judged();
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn after_sigkill_of_trialnet_and_its_guard_gc_removes_everything_once_it_expires() {
    let api = cluster().await;
    let mut rng = rng();
    let others = Others::make(&api).await;
    for trial in 0..repetitions(1, 20) {
        let mut run = Run::start_with(&api, &scenario(trial), |command, _| {
            command.env("TRIALNET_EXPIRY", EXPIRY);
        });
        let begun = std::time::Instant::now();
        while run.namespaces().await.is_empty() {
            assert!(begun.elapsed() < LIMIT, "no namespace:\n{}", run.words());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        random_moment(&mut run, 0, &mut rng).await;
        let entry = run.entry().unwrap();
        let guard = entry["guard"]["pid"].as_u64().unwrap();
        end_both(u64::from(run.child.id()), guard);
        run.child.wait().unwrap();
        // A machine that knows nothing of the run, as when its own is lost.
        let elsewhere = tempfile::tempdir().unwrap();
        let [namespace] = &run.namespaces().await[..] else {
            panic!("the namespace is gone without a guard")
        };
        let name = namespace.name_any();
        let expires = humantime::parse_rfc3339(&namespace.annotations()[EXPIRES]).unwrap();
        let ahead = expires.duration_since(SystemTime::now()).unwrap_or_default();
        let words = gc(elsewhere.path(), &["--dry-run"]);
        // It may have taken its time.
        if SystemTime::now() < expires {
            assert!(!words.contains(&name), "{words}");
        }
        assert!(ahead < Duration::from_secs(6), "{ahead:?}");
        let left = expires.duration_since(SystemTime::now()).unwrap_or_default();
        tokio::time::sleep(left + Duration::from_millis(100)).await;
        let words = gc(elsewhere.path(), &[]);
        assert!(words.contains(&format!("removed the namespace {name}")), "{words}");
        // Its own machine forgets it too; what is there is only an entry.
        run.sweep();
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
        run.can_be_judged();
    }
    others.are_as_before().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn polite_signals_interrupt_with_a_complete_run_folder() {
    let api = cluster().await;
    let mut rng = rng();
    for polite in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let mut run = Run::start(&api, &scenario(0));
        run.says("\"ready\"").await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..6000))).await;
        signal(u64::from(run.child.id()), polite);
        let code = run.ended(GONE).await;
        assert_eq!(code, Some(3), "{polite}:\n{}", run.words());
        let verdict = run.verdict();
        assert_eq!(verdict["verdict"], "interrupted", "{}", run.words());
        for fault in verdict["faults"].as_array().unwrap() {
            let was_on = fault["injected_ms"].is_i64();
            assert!(!was_on || fault["reverted_ms"].is_i64(), "{polite}: {fault}");
        }
        let files = [
            "scenario.toml",
            "plan.json",
            "junit.xml",
            "logs/validator-0.devnode.log",
        ];
        for file in files {
            assert!(run.folder().join(file).is_file(), "{polite}: {file} is missing");
        }
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn polite_signals_at_any_moment_leave_nothing() {
    let api = cluster().await;
    let mut rng = rng();
    let others = Others::make(&api).await;
    let polite = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];
    for (trial, polite) in (0..trials()).zip(polite.into_iter().cycle()) {
        let mut run = Run::start(&api, &scenario(trial));
        // Before its first record it has made nothing, and may not listen for signals yet.
        run.says("\"record\"").await;
        random_moment(&mut run, 0, &mut rng).await;
        signal(u64::from(run.child.id()), polite);
        let code = run.ended(GONE).await;
        assert_eq!(code, Some(3), "{polite}:\n{}", run.words());
        if !run.records().is_empty() {
            assert_eq!(run.verdict()["verdict"], "interrupted", "{}", run.words());
        }
        run.leaves_nothing().await;
        leaves_the_agents(&api, &run).await;
    }
    others.are_as_before().await;
}
