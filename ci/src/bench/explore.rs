//! The time in which `trialnet explore`, and `[chaos]` with `--until-fail`, find the bugs of `scenarios/known-bugs`.
//! Both get only the affected release and the project's base scenario. They run side by side, under the same host load.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, absolute};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::results::{Results, Target};
use super::trialnet;

/// The time limit of one release, for each repetition that other benchmarks would make.
const LIMIT_PER_REPEAT: Duration = Duration::from_secs(6 * 60);
/// The search ends early once `[chaos]` has had this many times as long as `explore` took for all bugs of a release.
const MAX_RATIO: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

struct Release {
    /// The name of the base in `scenarios/explore`.
    project: &'static str,
    /// The parameter of the base that selects the release.
    parameter: &'static str,
    bugs: &'static [Bug],
}

/// The issue number of a bug, and the text of a failure that identifies it.
type Bug = (u32, &'static str);

const RELEASES: &[Release] = &[
    Release {
        project: "geth",
        parameter: "version=1.12.0",
        bugs: &[(27522, "safety/height-regression")],
    },
    Release {
        project: "cometbft",
        parameter: "version=0.38.5",
        bugs: &[(3195, "pubkey is not Ed25519"), (3406, ", syncing, 0 peers")],
    },
    Release {
        project: "etcd",
        parameter: "binary=etcd-3.5.4",
        bugs: &[(14370, "safety/tx-lost")],
    },
    Release {
        project: "etcd",
        parameter: "binary=etcd-3.5.6",
        bugs: &[(15069, "max entry size limit exceeded")],
    },
];

pub(super) fn bench_time_to_find(repeats: usize, results: &mut Results) -> Result<(), String> {
    let mut counts = [0; 2];
    println!("{:<16} {:>10} {:>10}", "bug", "explore", "chaos");
    for release in RELEASES {
        let found = compare_searches(release, LIMIT_PER_REPEAT * repeats as u32).map_err(|error| error.to_string())?;
        counts = [counts[0] + found[0], counts[1] + found[1]];
    }
    let [explore, chaos] = counts.map(|count| count as f64);
    results.add(
        "known bugs found by explore, and by chaos",
        explore,
        Some(chaos),
        Target::AtLeast(5.0),
    );
    Ok(())
}

/// Prints a row for each bug of a release. Returns how many of them `explore` and `[chaos]` have found.
fn compare_searches(release: &Release, mut limit: Duration) -> io::Result<[usize; 2]> {
    let base = absolute(format!("scenarios/explore/{}.toml", release.project))?;
    let scenario = format!("extends = '{}'\n", base.display());
    let explore_args = ["explore", "--shrink-runs=0", "--dir=results"];
    let mut explore = Search::start(release, &scenario, &explore_args, read_candidates)?;
    let scenario = scenario + "chaos = { duration = '20s', every = '1s' }\n";
    let mut chaos = Search::start(release, &scenario, &["run", "--until-fail"], read_verdicts)?;
    while explore.started.elapsed() < limit {
        std::thread::sleep(POLL_INTERVAL);
        explore.poll(release.bugs)?;
        chaos.poll(release.bugs)?;
        if explore.found.len() == release.bugs.len() {
            limit = limit.min(explore.started.elapsed() * MAX_RATIO);
        }
    }
    for (number, _) in release.bugs {
        let [explore, chaos] = [&explore, &chaos].map(|search| match search.found.get(number) {
            Some(time) => format!("{} s", time.as_secs()),
            None => format!("> {} s", limit.as_secs()),
        });
        println!(
            "{:<16} {explore:>10} {chaos:>10}",
            format!("{} {number}", release.project)
        );
    }
    Ok([explore.found.len(), chaos.found.len()])
}

/// A trialnet process that looks for bugs. It is interrupted on drop.
struct Search {
    dir: TempDir,
    command: Command,
    child: Child,
    started: Instant,
    /// Returns the result of each finished run in `dir`, as JSON.
    read_runs: fn(&Path) -> Vec<String>,
    /// The time to the first failure of each bug, by issue number.
    found: BTreeMap<u32, Duration>,
}

impl Search {
    fn start(
        release: &Release,
        scenario: &str,
        args: &[&str],
        read_runs: fn(&Path) -> Vec<String>,
    ) -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        fs_err::write(dir.path().join("search.toml"), scenario)?;
        let mut command = Command::new(absolute(trialnet().get_program())?);
        command
            .args(args)
            .args(["search.toml", "--jobs=3", "--set", release.parameter]);
        command.current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self {
            dir,
            child: command.spawn()?,
            command,
            started: Instant::now(),
            read_runs,
            found: BTreeMap::new(),
        })
    }

    /// Notes the bugs that have been found, and starts the process again if a failure has ended it.
    fn poll(&mut self, bugs: &[Bug]) -> io::Result<()> {
        let exit = self.child.try_wait()?;
        let runs = (self.read_runs)(self.dir.path());
        for (number, text) in bugs {
            if runs.iter().any(|run| run.contains(text)) {
                self.found.entry(*number).or_insert_with(|| self.started.elapsed());
            }
        }
        if let Some(status) = exit {
            if runs.is_empty() {
                let message = format!("{:?} has no result ({status}); is the release on PATH?", self.command);
                return Err(io::Error::other(message));
            }
            self.child = self.command.spawn()?;
        }
        Ok(())
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            drop(Command::new("kill").arg(self.child.id().to_string()).status());
            drop(self.child.wait());
        }
    }
}

fn read_candidates(dir: &Path) -> Vec<String> {
    let entries = fs_err::read_to_string(dir.join("results/results.jsonl")).unwrap_or_default();
    entries.lines().map(str::to_owned).collect()
}

fn read_verdicts(dir: &Path) -> Vec<String> {
    let runs = fs_err::read_dir(dir.join(".trialnet/latest"))
        .into_iter()
        .flatten()
        .flatten();
    runs.filter_map(|run| fs_err::read_to_string(run.path().join("verdict.json")).ok())
        .collect()
}
