//! The time in which `trialnet explore`, and `[chaos]` with `--until-fail`, find the bugs of `scenarios/known-bugs`.
//! Both get only the affected release and the project's base scenario.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::results::{Results, Target};
use super::trialnet;
use crate::command::run;

/// The time limit of one search, for each repetition that other benchmarks would make.
const LIMIT_PER_REPEAT: Duration = Duration::from_secs(6 * 60);
const JOBS: &str = "--jobs=4";

/// The name of a bug, the parameter that selects its release, and the texts of a failure that identify it.
const BUGS: &[(&str, &str, &[&str])] = &[
    ("cometbft-3195", "version=0.38.5", &["pubkey is not Ed25519"]),
    (
        "cometbft-3406",
        "version=0.38.5",
        &["liveness/stall", ", syncing, 0 peers"],
    ),
    ("etcd-14370", "binary=etcd-3.5.4", &["safety/tx-lost"]),
    ("etcd-15069", "binary=etcd-3.5.6", &["max entry size limit exceeded"]),
    ("geth-27522", "version=1.12.0", &["safety/height-regression"]),
];

pub(super) fn bench_time_to_find(repeats: usize, results: &mut Results) -> Result<(), String> {
    let limit = LIMIT_PER_REPEAT * repeats as u32;
    let mut found = [0.0; 2];
    println!("{:<16} {:>10} {:>10}", "bug", "explore", "chaos");
    for &(bug, parameter, texts) in BUGS {
        let project = bug.split('-').next().unwrap_or_default();
        let base =
            std::path::absolute(format!("scenarios/explore/{project}.toml")).map_err(|error| error.to_string())?;
        let search = Search {
            base: &base,
            parameter,
            texts,
            limit,
        };
        let times = [search.explore()?, search.run_chaos()?];
        let [explore, chaos] =
            times.map(|time| time.map_or("not found".to_owned(), |time| format!("{} s", time.as_secs())));
        println!("{bug:<16} {explore:>10} {chaos:>10}");
        for (count, time) in found.iter_mut().zip(times) {
            *count += f64::from(time.is_some());
        }
    }
    results.add("known bugs found by explore", found[0], None, Target::AtLeast(5.0));
    results.add("known bugs found by chaos", found[1], None, Target::None);
    Ok(())
}

struct Search<'a> {
    base: &'a Path,
    parameter: &'a str,
    texts: &'a [&'a str],
    limit: Duration,
}

impl Search<'_> {
    fn explore(&self) -> Result<Option<Duration>, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let mut command = trialnet();
        command
            .args(["explore", "--shrink-runs=0", "--dir"])
            .args([dir.path(), self.base]);
        self.run_until(&mut command, || {
            let entries = fs::read_to_string(dir.path().join("results.jsonl")).unwrap_or_default();
            entries.lines().any(|entry| self.shows_bug(entry))
        })
    }

    fn run_chaos(&self) -> Result<Option<Duration>, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let text = format!(
            "extends = '{}'\nchaos = {{ duration = '20s', every = '1s' }}",
            self.base.display()
        );
        fs::write(dir.path().join("chaos.toml"), text).map_err(|error| error.to_string())?;
        let mut command =
            Command::new(std::path::absolute(trialnet().get_program()).map_err(|error| error.to_string())?);
        command.args(["run", "chaos.toml", "--until-fail"]).current_dir(&dir);
        self.run_until(&mut command, || {
            let mut runs = fs::read_dir(dir.path().join(".trialnet/runs"))
                .into_iter()
                .flatten()
                .flatten();
            runs.any(|run| {
                fs::read_to_string(run.path().join("verdict.json")).is_ok_and(|report| self.shows_bug(&report))
            })
        })
    }

    fn shows_bug(&self, failure: &str) -> bool {
        self.texts.iter().all(|text| failure.contains(text))
    }

    /// Runs `command`, again after each other failure, and returns the time until the bug `is_found`.
    fn run_until(&self, command: &mut Command, is_found: impl Fn() -> bool) -> Result<Option<Duration>, String> {
        command
            .args([JOBS, "--set", self.parameter])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let start = Instant::now();
        let mut child = command.spawn().map_err(|error| error.to_string())?;
        while !is_found() && start.elapsed() < self.limit {
            if let Some(status) = child.try_wait().map_err(|error| error.to_string())? {
                if start.elapsed() < Duration::from_secs(5) {
                    return Err(format!(
                        "{command:?} failed at once ({status}); is the release on PATH?"
                    ));
                }
                child = command.spawn().map_err(|error| error.to_string())?;
            }
            std::thread::sleep(Duration::from_secs(2));
        }
        let time = is_found().then(|| start.elapsed());
        interrupt(child).map(|()| time)
    }
}

fn interrupt(mut child: Child) -> Result<(), String> {
    run(Command::new("kill").arg(child.id().to_string()))?;
    child.wait().map(drop).map_err(|error| error.to_string())
}
