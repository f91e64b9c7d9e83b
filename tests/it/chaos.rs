//! Chaos runs with real devnodes: a bug that needs two specific crashes within a second is found and shrunk to those
//! crashes, and the same chaos runs pass on a healthy network.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rand::RngExt as _;
use serde_json::Value;
use trialnet_model::{BackendKind, NodeName, Plan, ScheduledFault};

use crate::support::{self, is_full_suite, repetitions, rng};

/// The validators that deadlock all others if both crash within a second.
const PAIR: [usize; 2] = [1, 4];
/// Number of seeds that the full suite tries in order to find the bug.
const SEEDS: u64 = 100;
/// Number of concurrent chaos runs.
const CONCURRENCY: usize = 4;

/// Returns a scenario with seven validators, which tolerates two failures.
fn scenario(bug: bool) -> String {
    let (config, stall) = if bug {
        let config = format!("[network.config]\nmisbehave = \"deadlock={}+{}\"\n", PAIR[0], PAIR[1]);
        (config, "[invariants]\nmax_stall = \"4s\"\n")
    } else {
        Default::default()
    };
    format!(
        "format = 2\nname = \"chaos\"\n[network]\nchain = \"devnode\"\nblock_time = \"200ms\"\n\
         {config}[network.groups.validator]\nrole = \"validator\"\ncount = 7\n[timeouts]\nsettle = \"15s\"\n\
         {stall}[chaos]\nduration = \"10s\"\nevery = \"600ms\"\nfor = [\"500ms\", \"1s\"]\nkinds = {{ kill = 4, pause \
         = 1 }}\nmargin = \"2s\"\n[[steps]]\nexpect.height = {{ at_least = 2, within = \"30s\" }}\n"
    )
}

fn scenario_dir(bug: bool) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("chaos.toml"), scenario(bug)).unwrap();
    dir
}

/// A command without `TRIALNET_SEED`, which would override the seed in a shrunk scenario.
fn trialnet(dir: &Path, arguments: &[&str]) -> Command {
    let mut command = support::trialnet(dir);
    command.args(arguments).env_remove(trialnet_host::env::SEED);
    command
}

/// A chaos run in progress.
struct ChaosRun {
    seed: u64,
    run_dir: PathBuf,
    output: std::thread::JoinHandle<Output>,
}

fn start_chaos_run(dir: &Path, seed: u64) -> ChaosRun {
    let run_path = dir.join(format!("run-{seed}"));
    let mut command = trialnet(dir, &["run", "chaos.toml", "--seed", &seed.to_string(), "--dir"]);
    command.arg(&run_path);
    ChaosRun {
        seed,
        run_dir: run_path,
        output: std::thread::spawn(move || command.output().unwrap()),
    }
}

/// Runs the seeds concurrently until a run fails with `code` as its first finding (`None`: any code). Returns that
/// run's seed and directory.
fn first_failure(dir: &Path, seeds: impl IntoIterator<Item = u64>, code: Option<&str>) -> Option<(u64, PathBuf)> {
    let mut seeds = seeds.into_iter();
    let mut running: VecDeque<ChaosRun> = VecDeque::new();
    let mut found = None;
    loop {
        while found.is_none()
            && running.len() < CONCURRENCY
            && let Some(seed) = seeds.next()
        {
            running.push_back(start_chaos_run(dir, seed));
        }
        let Some(ChaosRun {
            seed,
            run_dir: run_path,
            output,
        }) = running.pop_front()
        else {
            return found;
        };
        let output = output.join().unwrap();
        match output.status.code() {
            Some(0) => {}
            Some(100) => {
                let first = verdict(&run_path)["findings"][0]["code"].clone();
                if found.is_none() && code.is_none_or(|code| first == code) {
                    found = Some((seed, run_path));
                } else {
                    println!("seed {seed}: {first}");
                }
            }
            // A run that was starved of CPU proves nothing.
            Some(102) => println!("seed {seed}: inconclusive"),
            other => panic!("seed {seed}: {other:?}\n{}", String::from_utf8_lossy(&output.stderr)),
        }
    }
}

fn plan(seed: u64) -> Plan {
    let dir = scenario_dir(true);
    trialnet_run::load(&dir.path().join("chaos.toml"), BackendKind::Local, Some(seed))
        .unwrap()
        .plan
        .into_first()
}

/// Returns whether the seed's schedule starts by killing both nodes of [`PAIR`] within a second, so that no earlier
/// fault can make a busy host skip one of the kills.
fn begins_with_the_pair(seed: u64) -> bool {
    let schedule = plan(seed).chaos.unwrap().schedule;
    let first = |index: usize| {
        let name = format!("validator-{index}");
        let targets_node = |timed: &&ScheduledFault| timed.fault.targets.nodes().contains(&name.as_str().into());
        let timed = schedule.iter().find(targets_node)?;
        (timed.fault.keyword == "kill" && timed.at.0 <= 1_000).then_some(timed.at.0)
    };
    matches!(PAIR.map(first), [Some(one), Some(other)] if one.abs_diff(other) <= 700)
}

fn verdict(run_path: &Path) -> Value {
    serde_json::from_slice(&fs::read(run_path.join("verdict.json")).unwrap()).unwrap()
}

/// Returns all seeds in the full suite; otherwise a tenth of them, from the first whose schedule starts with both
/// kills.
fn seeds() -> std::ops::Range<u64> {
    if is_full_suite() {
        return 0..SEEDS;
    }
    let first = (0..SEEDS)
        .find(|seed| begins_with_the_pair(*seed))
        .expect("a seed whose schedule starts with both kills");
    first..first + SEEDS / 10
}

#[test]
#[ignore = "starts node processes; depends on the wall clock; slow"]
fn a_planted_bug_is_found_and_shrunk_to_its_two_crashes() {
    let dir = scenario_dir(true);
    let (seed, run_path) =
        first_failure(dir.path(), seeds(), Some("liveness/stall")).expect("a chaos run that finds the bug");
    let found = verdict(&run_path);
    assert_eq!(found["verdict"], "liveness-failed", "seed {seed}: {found}");

    let file = "smallest.toml";
    let arguments = [
        "shrink",
        run_path.to_str().unwrap(),
        "-o",
        file,
        "--code",
        "liveness/stall",
    ];
    let output = trialnet(dir.path(), &arguments).output().unwrap();
    let printed = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(output.status.code(), Some(0), "{printed}");
    let text = fs::read_to_string(dir.path().join(file)).unwrap();
    let smallest = trialnet_run::load(&dir.path().join(file), BackendKind::Local, None)
        .unwrap()
        .plan
        .into_first();
    assert!(
        smallest.chaos.is_none(),
        "the shrunk scenario must have no chaos schedule:\n{text}"
    );
    let mut targets: Vec<NodeName> = smallest
        .faults()
        .inspect(|(_, fault)| assert_eq!(fault.keyword, "kill", "{text}"))
        .flat_map(|(_, fault)| fault.targets.nodes().to_vec())
        .collect();
    targets.sort_unstable();
    assert_eq!(targets, PAIR.map(|index| format!("validator-{index}")), "{text}");
    let left = fs::read_dir(dir.path().join(".trialnet")).map_or(0, Iterator::count);
    assert_eq!(left, 0, "shrinking left run directories behind");

    // The shrunk scenario fails with its declared outcome, unless a busy host puts more than a second between the
    // crashes.
    let fails = |again: u32| {
        let run_path = format!("again-{again}");
        let output = trialnet(dir.path(), &["run", file, "--dir", &run_path]).output();
        String::from_utf8_lossy(&output.unwrap().stdout).contains("FAILED AS EXPECTED")
    };
    assert!((0..5).any(fails), "{text}");
    assert_eq!(smallest.outcome.unwrap().code.as_deref(), Some("liveness/stall"));
}

#[test]
#[ignore = "starts node processes; depends on the wall clock; slow"]
fn chaos_runs_of_a_healthy_network_pass() {
    let dir = scenario_dir(false);
    let first = u64::from(rng().random::<u16>());
    let seeds = first..first + repetitions(2, 20);
    assert_eq!(first_failure(dir.path(), seeds.clone(), None), None);
    for seed in seeds {
        let done = verdict(&dir.path().join(format!("run-{seed}")));
        let faults = done["faults"].as_array().unwrap();
        let verified = faults.iter().filter(|fault| fault["verified_ms"].is_i64()).count();
        assert!(
            verified >= 2,
            "seed {seed}: only {verified} of {} faults were verified",
            faults.len()
        );
        // Every skipped fault has a reason.
        let unexplained = faults
            .iter()
            .any(|fault| fault["planned_ms"].is_null() && fault["skipped"].is_null());
        assert!(!unexplained, "seed {seed}: {faults:#?}");
    }
}

#[test]
fn shrink_rejects_a_missing_run_directory() {
    let dir = tempfile::tempdir().unwrap();
    let output = trialnet(dir.path(), &["shrink", "no-such-directory"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no run directory"));
}
