//! The full suite: everything that is too slow or too dependent on timing for the gate.
//!
//! It takes hours, and its parts need different clusters. So each result is stored at once, and a later invocation on
//! the same revision runs only the tests that have none. The table in the book collects the parts from several hosts.

mod parts;
mod results;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::Command;

pub(crate) use self::parts::validate_filtersets;
use self::parts::{EXECUTED_PAGES, PARTS, Part};
use self::results::{Attempt, Outcome, SuiteResults};
use crate::command::{read_output, target_dir};
use crate::nextest::TestResult;

/// The page of the book whose last section, from [`HEADING`], has the results.
const PAGE: &str = "docs/tested.md";
const HEADING: &str = "## The full suite";
const INTRODUCTION: &str = "\
`cargo xtask full --write` writes the latest result of each part here. The minutes are the sum over the tests, some of
which run concurrently. `benchmarks` passes unless a time or a rate misses its target by a factor of four;
[Sizing](sizing.md#performance-targets) has the measurements.";

/// Runs the parts that the arguments select, and prints a table of their results.
pub(crate) fn run(arguments: &[&str]) -> Result<(), String> {
    let parts = select_parts(arguments)?;
    let mut suite = Suite::open()?;
    println!("TRIALNET_SEED={}", suite.results.seed);
    for part in &parts {
        println!("\n=== {}: {}", part.name, part.description);
        if let Err(error) = suite.run_part(part, arguments.contains(&"--retry")) {
            println!("cannot run {}: {error}", part.name);
        }
    }
    println!(
        "\n{}",
        suite.results.format_table(parts.iter().map(|part| part.name), "")
    );
    if arguments.contains(&"--write") {
        suite.write_page().map_err(|error| error.to_string())?;
    }
    if parts
        .iter()
        .all(|part| suite.results.outcome_of(part.name) == Outcome::Passed)
    {
        return Ok(());
    }
    Err(format!(
        "not every part has passed; {} has the output of each failure",
        suite.path.display()
    ))
}

/// Returns the names and descriptions of the parts, for help and error messages.
pub(crate) fn list_parts() -> String {
    let rows = PARTS
        .iter()
        .map(|part| format!("\n  {:<22} {}", part.name, part.description));
    format!("Parts of the full suite:{}", rows.collect::<String>())
}

fn select_parts(arguments: &[&str]) -> Result<Vec<&'static Part>, String> {
    let (mut parts, mut changes) = (Vec::new(), None);
    for argument in arguments {
        if let Some(part) = PARTS.iter().find(|part| part.name == *argument) {
            parts.push(part);
        } else if let Some(revision) = argument.strip_prefix("--since=") {
            changes = Some(list_changed_files(revision)?);
        } else if !["--retry", "--write"].contains(argument) {
            return Err(format!(
                "the full suite has no part or option `{argument}`\n{}",
                list_parts()
            ));
        }
    }
    if parts.is_empty() {
        parts.extend(PARTS);
    }
    if let Some(changes) = changes {
        parts.retain(|part| changes.iter().any(|path| part.is_affected_by(path)));
    }
    Ok(parts)
}

/// The suite on the revision in the working tree.
struct Suite {
    /// The file of the results.
    path: PathBuf,
    results: SuiteResults,
}

impl Suite {
    fn open() -> Result<Self, String> {
        let revision = identify_revision()?;
        let mut path = target_dir().join(format!("full/{revision}.json"));
        // Repeating the printed seed continues the same results, so that it cannot turn a failure into a pass.
        if let Ok(seed) = std::env::var("TRIALNET_SEED")
            && SuiteResults::read(&path).ok().is_none_or(|stored| stored.seed != seed)
        {
            path.set_file_name(format!("{revision}-seed-{seed}.json"));
        }
        let results = SuiteResults::update(&path, &revision, |_| {}).map_err(|error| error.to_string())?;
        Ok(Self { path, results })
    }

    fn update_results(&mut self, change: impl FnOnce(&mut SuiteResults)) -> Result<(), String> {
        let updated = SuiteResults::update(&self.path, &self.results.revision, change);
        self.results = updated.map_err(|error| error.to_string())?;
        Ok(())
    }

    /// Runs the tests of a part that have no result, and with `retry` also those that have failed.
    fn run_part(&mut self, part: &Part, retry: bool) -> Result<(), String> {
        self.check_revision()?;
        if !self.results.parts.contains_key(part.name) {
            part.check_prerequisite()?;
            let names = part.list_tests(&self.results.seed)?;
            let tests = names.into_iter().map(|name| (name, Vec::new())).collect();
            self.update_results(|results| {
                results.parts.entry(part.name.to_owned()).or_insert(tests);
            })?;
        }
        let is_due = |outcome| outcome == Outcome::NotRun || retry && outcome == Outcome::Failed;
        let tests = self.results.parts[part.name]
            .iter()
            .filter(|(_, attempts)| is_due(Outcome::of(attempts)));
        let names: Vec<String> = tests.map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            return Ok(());
        }
        part.check_prerequisite()?;
        let seed = self.results.seed.clone();
        part.run_tests(&names, &seed, |result| {
            let has_failed = result.failure.is_some();
            self.record(part, result)?;
            // If the test has broken the cluster, the remaining ones get no result.
            if has_failed { part.check_prerequisite() } else { Ok(()) }
        })?;
        let tests = self.results.parts[part.name].iter();
        for (name, _) in tests.filter(|(_, attempts)| attempts.is_empty()) {
            println!("not run, because a binary is missing: {name}");
        }
        Ok(())
    }

    fn check_revision(&self) -> Result<(), String> {
        let (current, tested) = (identify_revision()?, &self.results.revision);
        (current == *tested)
            .then_some(())
            .ok_or_else(|| format!("the working tree has changed from {tested} to {current}; see `git status`"))
    }

    fn record(&mut self, part: &Part, TestResult { name, seconds, failure }: TestResult) -> Result<(), String> {
        self.check_revision()?;
        self.update_results(|results| {
            let tests = results.parts.entry(part.name.to_owned()).or_default();
            tests.entry(name).or_default().push(Attempt { seconds, failure });
        })
    }

    fn write_page(&self) -> std::io::Result<()> {
        let page = fs_err::read_to_string(PAGE)?;
        let (kept, previous) = page.split_once(HEADING).unwrap_or((&page, ""));
        let table = self.results.format_table(PARTS.iter().map(|part| part.name), previous);
        fs_err::write(
            PAGE,
            format!("{}\n\n{HEADING}\n\n{INTRODUCTION}\n\n{table}", kept.trim_end()),
        )
    }
}

/// Returns the last commit that can affect a part, abbreviated, followed by a hash of the uncommitted changes that
/// can. Committing the table therefore does not invalidate its results.
fn identify_revision() -> Result<String, String> {
    let last_change = |paths: &[&str]| read_git(&[&["log", "-1", "--format=%H", "--"], paths].concat());
    let candidates = [last_change(&[".", ":!*.md"])?, last_change(&EXECUTED_PAGES)?];
    let latest = ["log", "-1", "--topo-order", "--format=%h", "--abbrev=10"];
    let commit = read_git(&[&latest[..], &candidates.each_ref().map(|hash| hash.trim())].concat())?;
    let commit = commit.trim().to_owned();
    let mut changes = list_changed_files("HEAD")?;
    changes.retain(|path| PARTS.iter().any(|part| part.is_affected_by(path)));
    if changes.is_empty() {
        return Ok(commit);
    }
    let mut hasher = DefaultHasher::new();
    for path in changes {
        (std::fs::read(&path).ok(), path).hash(&mut hasher);
    }
    Ok(format!("{commit}-dirty-{:x}", hasher.finish()))
}

/// Returns the files of the working tree that have changed since it branched from `revision`, including new ones.
fn list_changed_files(revision: &str) -> Result<Vec<String>, String> {
    let tracked = read_git(&["diff", "--name-only", "--no-renames", "--merge-base", revision])?;
    let untracked = read_git(&["ls-files", "--others", "--exclude-standard"])?;
    Ok(tracked.lines().chain(untracked.lines()).map(str::to_owned).collect())
}

fn read_git(arguments: &[&str]) -> Result<String, String> {
    read_output(Command::new("git").args(arguments))
}
