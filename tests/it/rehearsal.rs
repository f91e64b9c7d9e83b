//! Rehearsals with real devnodes: a bug that only two particular crashes within a second show is found and shrunk to those two, and the same
//! rehearsals of a healthy network pass.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rand::RngExt as _;
use serde_json::Value;
use trialnet_model::{BackendKind, Plan, Timed};

use crate::support::{self, is_full_suite, repetitions, rng};

/// The validators whose crashes within a second stop every other one for good.
const PAIR: [usize; 2] = [1, 4];
/// In the full suite, a rehearsal has so many seeds to find it.
const SEEDS: u64 = 100;
/// So many rehearsals run at the same time.
const AT_ONCE: usize = 4;

/// Seven validators, of which two may be gone.
fn scenario(bug: bool) -> String {
    let (config, stall) = if bug {
        let config = format!("[network.config]\nmisbehave = \"deadlock={}+{}\"\n", PAIR[0], PAIR[1]);
        (config, "[invariants]\nmax_stall = \"4s\"\n")
    } else {
        Default::default()
    };
    format!(
        "format = 1\nname = \"rehearsed\"\n[network]\nchain = \"devnode\"\nblock_time = \"200ms\"\n{config}\
         [network.groups.validator]\nrole = \"validator\"\ncount = 7\n\
         [limits]\nsettle = \"15s\"\n{stall}\
         [chaos]\nduration = \"10s\"\nevery = \"600ms\"\nfor = [\"500ms\", \"1s\"]\nkinds = {{ kill = 4, pause = 1 }}\nmargin = \"2s\"\n\
         [[steps]]\nexpect.height = {{ at_least = 2, within = \"30s\" }}\n"
    )
}

fn place(bug: bool) -> tempfile::TempDir {
    let place = tempfile::tempdir().unwrap();
    fs::write(place.path().join("rehearsed.toml"), scenario(bug)).unwrap();
    place
}

/// A command without `TRIALNET_SEED`, which would override the seed in a shrunk scenario.
fn trialnet(place: &Path, arguments: &[&str]) -> Command {
    let mut command = support::trialnet(place);
    command.args(arguments).env_remove(trialnet_model::env::SEED);
    command
}

/// A rehearsal under way.
struct Running {
    seed: u64,
    folder: PathBuf,
    output: std::thread::JoinHandle<Output>,
}

fn rehearse(place: &Path, seed: u64) -> Running {
    let folder = place.join(format!("run-{seed}"));
    let mut command = trialnet(
        place,
        &["run", "rehearsed.toml", "--seed", &seed.to_string(), "--run-dir"],
    );
    command.arg(&folder);
    Running {
        seed,
        folder,
        output: std::thread::spawn(move || command.output().unwrap()),
    }
}

/// Rehearses with seeds, some at a time, until one fails with this as its first finding (`None`: with any); that run's seed and folder.
fn first_failure(place: &Path, seeds: impl IntoIterator<Item = u64>, code: Option<&str>) -> Option<(u64, PathBuf)> {
    let mut seeds = seeds.into_iter();
    let mut running: VecDeque<Running> = VecDeque::new();
    let mut found = None;
    loop {
        while found.is_none()
            && running.len() < AT_ONCE
            && let Some(seed) = seeds.next()
        {
            running.push_back(rehearse(place, seed));
        }
        let Some(Running { seed, folder, output }) = running.pop_front() else {
            return found;
        };
        let output = output.join().unwrap();
        match output.status.code() {
            Some(0) => {}
            Some(100) => {
                let first = verdict(&folder)["findings"][0]["code"].clone();
                if found.is_none() && code.is_none_or(|code| first == code) {
                    found = Some((seed, folder));
                } else {
                    println!("seed {seed}: {first}");
                }
            }
            // A machine that gives trialnet no time proves nothing either way.
            Some(102) => println!("seed {seed}: inconclusive"),
            other => panic!("seed {seed}: {other:?}\n{}", String::from_utf8_lossy(&output.stderr)),
        }
    }
}

fn plan(seed: u64) -> Plan {
    let place = place(true);
    trialnet_cli::run::load(&place.path().join("rehearsed.toml"), BackendKind::Local, Some(seed))
        .unwrap()
        .plan
}

/// Whether the schedule of a seed begins with the kills of both of the pair within a second, so that also on a busy machine nothing that
/// came before leaves one of them out.
fn begins_with_the_pair(seed: u64) -> bool {
    let schedule = plan(seed).chaos.unwrap().schedule;
    let first = |place: usize| {
        let name = format!("validator-{place}");
        let strikes = |timed: &&Timed| timed.fault.targets.nodes().contains(&name);
        let timed = schedule.iter().find(strikes)?;
        (timed.fault.kind.word() == "kill" && timed.at.0 <= 1_000).then_some(timed.at.0)
    };
    matches!(PAIR.map(first), [Some(one), Some(other)] if one.abs_diff(other) <= 700)
}

fn verdict(folder: &Path) -> Value {
    serde_json::from_slice(&fs::read(folder.join("verdict.json")).unwrap()).unwrap()
}

/// All seeds in the full suite; otherwise a tenth of them, from the first whose schedule begins with both kills.
fn seeds() -> std::ops::Range<u64> {
    if is_full_suite() {
        return 0..SEEDS;
    }
    let first = (0..SEEDS)
        .find(|seed| begins_with_the_pair(*seed))
        .expect("a seed of a hundred");
    first..first + SEEDS / 10
}

#[test]
#[ignore = "starts node processes; depends on the wall clock; slow"]
fn a_planted_bug_is_found_and_shrunk_to_its_two_crashes() {
    let place = place(true);
    let (seed, folder) =
        first_failure(place.path(), seeds(), Some("liveness/stall")).expect("a rehearsal that finds the bug");
    let found = verdict(&folder);
    assert_eq!(found["verdict"], "liveness-failed", "seed {seed}: {found}");

    let file = "smallest.toml";
    let arguments = [
        "shrink",
        folder.to_str().unwrap(),
        "-o",
        file,
        "--code",
        "liveness/stall",
    ];
    let output = trialnet(place.path(), &arguments).output().unwrap();
    let said = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert_eq!(output.status.code(), Some(0), "{said}");
    let text = fs::read_to_string(place.path().join(file)).unwrap();
    let smallest = trialnet_cli::run::load(&place.path().join(file), BackendKind::Local, None)
        .unwrap()
        .plan;
    assert!(smallest.chaos.is_none(), "an ordinary scenario:\n{text}");
    let mut struck: Vec<String> = smallest
        .faults()
        .inspect(|(_, fault)| assert_eq!(fault.kind.word(), "kill", "{text}"))
        .flat_map(|(_, fault)| fault.targets.nodes().to_vec())
        .collect();
    struck.sort_unstable();
    assert_eq!(struck, PAIR.map(|place| format!("validator-{place}")), "{text}");
    let left = fs::read_dir(place.path().join(".trialnet")).map_or(0, Iterator::count);
    assert_eq!(left, 0, "run folders are left");

    // What was written fails as the test runner is told that it does, unless a busy machine takes more than the second between the crashes.
    let fails = |again: u32| {
        let folder = format!("again-{again}");
        let output = trialnet(place.path(), &["run", file, "--run-dir", &folder]).output();
        output.unwrap().status.code() == Some(100)
    };
    assert!((0..5).any(fails), "{text}");
    assert_eq!(smallest.outcome.unwrap().code.as_deref(), Some("liveness/stall"));
}

#[test]
#[ignore = "starts node processes; depends on the wall clock; slow"]
fn rehearsals_of_a_healthy_network_pass() {
    let place = place(false);
    let first = u64::from(rng().random::<u16>());
    let seeds = first..first + repetitions(2, 20);
    assert_eq!(first_failure(place.path(), seeds.clone(), None), None);
    for seed in seeds {
        let done = verdict(&place.path().join(format!("run-{seed}")));
        let faults = done["faults"].as_array().unwrap();
        let struck = faults.iter().filter(|fault| fault["verified_ms"].is_i64()).count();
        assert!(struck >= 2, "seed {seed}: {struck} of {} struck", faults.len());
        // Each that was left out says why.
        let silent = faults
            .iter()
            .any(|fault| fault["planned_ms"].is_null() && fault["skipped"].is_null());
        assert!(!silent, "seed {seed}: {faults:#?}");
    }
}

#[test]
fn what_did_not_fail_is_not_shrunk() {
    let place = tempfile::tempdir().unwrap();
    let output = trialnet(place.path(), &["shrink", "no-such-folder"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("no run folder"));
}
