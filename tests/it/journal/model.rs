//! Random sequences of runs, kills, shards, merges, renames, changed parameters and `--failed`, against a model.
//!
//! The model knows nothing of journals. Where a kill decides what has happened, it asks `trialnet judge` about the run
//! directories.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::Duration;

use fs_err as fs;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use super::scenario;
use crate::stopping::Project;
use crate::support;

const SCENARIOS: usize = 3;
const RELEASES: [&str; 2] = ["stable", "candidate"];

/// The number of a scenario, its parameter and its seed.
type Run = (usize, &'static str, u64);
/// The exit code of each run that a command has selected; `None` if it has no result.
type Results = BTreeMap<Run, Option<i32>>;
/// The runs that have not passed, each under the name that it had then, and whether each has a result.
type List = BTreeMap<(Run, String), bool>;

/// Returns the `list` after a command with these `results`. Only `--failed` follows a rename, for the failures that it
/// has `carried`.
fn apply(mut list: List, results: &Results, names: &[String], carried: &List) -> List {
    let is_selected = |run: &Run| results.keys().any(|other| (other.0, other.1) == (run.0, run.1));
    list.retain(|(run, name), has_result| *has_result || *name != names[run.0] || !is_selected(run));
    for (run, code) in results {
        let key = (*run, names[run.0].clone());
        let is_repeated = |other: &(Run, String)| other.0 == *run && carried.contains_key(other);
        if code.is_some() {
            list.retain(|other, _| *other != key && !is_repeated(other));
        }
        if *code != Some(0) && !list.keys().any(is_repeated) {
            list.entry(key).or_insert(code.is_some());
        }
    }
    list
}

/// Returns the exit code for these `results`. `is_complete` is false if the command owes more.
fn exit_code(results: &Results, is_complete: bool) -> i32 {
    if results.values().any(|code| *code == Some(100)) {
        return 100;
    }
    if is_complete && results.values().all(Option::is_some) {
        0
    } else {
        102
    }
}

struct World {
    project: Project,
    rng: ChaCha8Rng,
    /// The current name of each scenario, which begins with `s` and its number.
    names: Vec<String>,
    skipped: BTreeSet<usize>,
    /// The scenarios and releases that fail.
    broken: BTreeSet<(usize, &'static str)>,
    /// The failures of the project.
    list: List,
    /// The failures of each directory.
    lists: Vec<List>,
}

impl World {
    fn new(rng: ChaCha8Rng) -> Self {
        let mut world = Self {
            project: Project::new(),
            rng,
            names: (0..SCENARIOS).map(|number| format!("s{number}")).collect(),
            skipped: BTreeSet::new(),
            broken: [(0, "stable"), (0, "candidate"), (1, "candidate")].into(),
            list: List::new(),
            lists: Vec::new(),
        };
        fs::create_dir(world.project.path(".trialnet")).unwrap();
        world.edit_files();
        world
    }

    /// Renames, skips, fixes or breaks a scenario.
    fn edit_files(&mut self) {
        let number = self.rng.random_range(0..SCENARIOS);
        let defect = (number, self.pick_release());
        match self.rng.random_range(0..6) {
            0 | 1 => self.names[number].push('x'),
            2 if self.skipped.is_empty() => drop(self.skipped.insert(number)),
            2 => self.skipped.clear(),
            _ if self.broken.remove(&defect) => {}
            _ => drop(self.broken.insert(defect)),
        }
        drop(fs::remove_dir_all(self.project.path("tests")));
        fs::create_dir(self.project.path("tests")).unwrap();
        for (number, name) in self.names.iter().enumerate() {
            let reason = if self.skipped.contains(&number) { "known" } else { "" };
            let keys = format!("skip = '{reason}'\nparams.release = 'stable'");
            let condition = format!("test ! -e broken-{number}-{{{{ params.release }}}}");
            self.project
                .write(&format!("tests/{name}.toml"), &scenario(&keys, &condition));
        }
        for (number, release) in &self.broken {
            self.project.write(&format!("tests/broken-{number}-{release}"), "");
        }
    }

    fn pick_release(&mut self) -> &'static str {
        RELEASES.choose(&mut self.rng).unwrap()
    }

    fn command(&self, line: &str) -> std::process::Command {
        let mut command = support::trialnet(&self.project.path(""));
        command
            .env_remove(trialnet_host::env::SEED)
            .args(line.split_whitespace());
        command
    }

    #[track_caller]
    fn expect(&self, line: &str, code: i32) {
        println!("{line}");
        crate::stopping::capture(&mut self.command(line), code);
    }

    /// Runs `line` into the next directory, and kills it at a random time in a third of the cases. Returns the results
    /// of its `runs`, and whether it has ended. `list` has the failures that the command carries.
    fn run(&mut self, line: &str, runs: Vec<Run>, list: List, is_complete: bool) -> (Results, bool) {
        let dir = format!("out/{}", self.lists.len());
        let line = format!("run tests --retries 1 --dir {dir} {line}");
        let expected = |run: Run| (run, Some(100 * i32::from(self.broken.contains(&(run.0, run.1)))));
        let mut results: Results = runs.into_iter().map(expected).collect();
        let mut has_ended = true;
        if self.rng.random_ratio(1, 3) {
            let delay = Duration::from_millis(self.rng.random_range(0..1500));
            has_ended = self.kill(&line, &dir, delay);
            results = self.read_results(&dir, &results);
        } else {
            self.expect(&line, exit_code(&results, is_complete));
        }
        self.lists.push(apply(list.clone(), &results, &self.names, &list));
        for (run, has_result) in list.clone() {
            self.list.entry(run).or_insert(has_result);
        }
        self.list = apply(std::mem::take(&mut self.list), &results, &self.names, &list);
        (results, has_ended)
    }

    /// Kills a command `delay` after it has written its first reports. Returns whether it had ended by then.
    fn kill(&self, line: &str, dir: &str, delay: Duration) -> bool {
        println!("{line}, killed after {delay:?}");
        let mut command = self.command(line);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let has_files = || fs::read_dir(self.project.path(dir)).is_ok_and(|entries| entries.count() > 1);
        while !has_files() && child.try_wait().unwrap().is_none() {
            std::thread::sleep(Duration::from_millis(5));
        }
        std::thread::sleep(delay);
        child.kill().unwrap();
        child.wait().unwrap().code().is_some()
    }

    /// Returns those of the `expected` results that the run directories in `dir` prove.
    fn read_results(&self, dir: &str, expected: &Results) -> Results {
        let mut results: Results = expected.keys().map(|run| (*run, None)).collect();
        for entry in fs::read_dir(self.project.path(dir)).unwrap() {
            let path = entry.unwrap().path();
            let Ok(plan) = fs::read(path.join("plan.json")) else {
                continue;
            };
            let plan: Value = serde_json::from_slice(&plan).unwrap();
            let run = to_run(&plan["scenario"], &plan["params"], &plan["seed"]);
            let code = self.command("judge").arg(&path).output().unwrap().status.code();
            if code == Some(100) || code == Some(0) && path.join("verdict.json").exists() {
                assert_eq!(code, expected[&run], "{}", path.display());
                results.insert(run, code);
            }
        }
        results
    }

    /// Runs the scenarios whose position among those that are not skipped is in the `shard` of `count`.
    fn run_suite(&mut self, release: &'static str, shard: usize, count: usize) -> (Results, bool) {
        let seed = self.rng.random_range(1..4);
        let active = (0..SCENARIOS).filter(|number| !self.skipped.contains(number));
        let runs = active
            .skip(shard - 1)
            .step_by(count)
            .map(|number| (number, release, seed));
        let line = format!("--seed {seed} --set release={release} --shard {shard}/{count}");
        self.run(&line, runs.collect(), List::new(), true)
    }

    fn run_shards(&mut self) {
        let first = self.lists.len();
        let release = self.pick_release();
        let other = if self.rng.random_ratio(1, 4) {
            self.pick_release()
        } else {
            release
        };
        let (mut results, has_first_ended) = self.run_suite(release, 1, 2);
        let (second, has_second_ended) = self.run_suite(other, 2, 2);
        results.extend(second);
        let line = format!("merge out/{first} out/{} --dir out/{}", first + 1, first + 2);
        if release != other {
            return self.expect(&line, 2);
        }
        let code = exit_code(&results, has_first_ended && has_second_ended);
        // A shard may be killed between its last entry and its exit.
        let actual = self.command(&line).output().unwrap().status.code().unwrap();
        assert!(
            actual == code || actual == exit_code(&results, true),
            "{line}: {actual}, not {code}"
        );
        self.lists.push(apply(List::new(), &results, &self.names, &List::new()));
    }

    /// Repeats the failures of the project or of one directory, or those of one of their scenarios.
    fn repeat_failures(&mut self) {
        let dir = self.rng.random_range(0..2 * self.lists.len());
        let (mut line, list) = match self.lists.get(dir) {
            Some(list) => (format!("--failed=out/{dir}"), list.clone()),
            None => ("--failed".to_owned(), self.list.clone()),
        };
        let mut runs = Vec::from_iter(runs_of(&list));
        if let Some(only) = runs.choose(&mut self.rng).map(|run| run.0)
            && self.rng.random()
        {
            line = format!("{line} --only {}", self.names[only]);
            runs.retain(|run| run.0 == only);
        }
        if runs.is_empty() {
            return self.expect(&format!("run tests {line}"), 4);
        }
        let is_complete = runs.extract_if(.., |run| self.skipped.contains(&run.0)).count() == 0;
        self.run(&line, runs, list, is_complete);
    }

    /// Compares what `--failed` would repeat with the model, for the project and for the newest directory.
    fn check(&self) {
        let newest = format!("=out/{}", self.lists.len() - 1);
        for (place, list) in [("", &self.list), (newest.as_str(), &self.lists[self.lists.len() - 1])] {
            let line = format!("list tests --run-skipped --json --failed{place}");
            let document: Value = serde_json::from_slice(&self.command(&line).output().unwrap().stdout).unwrap();
            let runs = document["runs"].as_array().into_iter().flatten();
            let listed: BTreeSet<Run> = runs
                .map(|run| to_run(&run["name"], &run["params"], &run["seed"]))
                .collect();
            assert_eq!(listed, runs_of(list), "{line}: {document}");
        }
    }
}

fn runs_of(list: &List) -> BTreeSet<Run> {
    list.keys().map(|(run, _)| *run).collect()
}

/// A run that states no parameter has the default.
fn to_run(name: &Value, params: &Value, seed: &Value) -> Run {
    let release = RELEASES.into_iter().find(|release| params["release"] == *release);
    let number = name.as_str().unwrap()[1..2].parse().unwrap();
    (number, release.unwrap_or("stable"), seed.as_u64().unwrap())
}

#[test]
#[ignore = "starts node processes"]
fn no_sequence_of_commands_loses_a_failure() {
    let mut world = World::new(support::rng());
    world.run_suite("stable", 1, 1);
    for _ in 0..support::repetitions(12, 200) {
        world.check();
        world.edit_files();
        match world.rng.random_range(0..4) {
            0 => {
                let release = world.pick_release();
                world.run_suite(release, 1, 1);
            }
            1 => world.run_shards(),
            _ => world.repeat_failures(),
        }
    }
    world.check();
}
