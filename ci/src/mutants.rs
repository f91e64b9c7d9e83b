//! Mutation testing of the code that decides verdicts.
//!
//! cargo-mutants lists the mutants. It would also compile each of them separately, which takes most of a day on two
//! CPUs. This task compiles all of them into one build, in which an environment variable selects the active one, and
//! runs only the tests that reach it. The technique is known as *mutant schemata* (Untch, Offutt and Harrold, 1993).

mod build;
mod instrument;
mod list;
mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::Write as _;
use std::path::Path;

use fs_err as fs;
use rayon::prelude::*;
use serde::{Deserialize, Serialize};

use self::list::Mutant;
use self::suite::Suite;
use crate::command;

/// The mutants that no test detects, each with the reason.
const SURVIVORS: &str = "ci/surviving-mutants.toml";

/// The tests that caught this many preceding mutants of a file are tried first.
const NEIGHBORS: usize = 20;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Outcome {
    /// The mutant does not compile.
    Unviable,
    /// Holds the name of a test that failed; `None` if the tests crashed or exceeded a resource limit.
    Caught(Option<String>),
    Survived,
    /// No test executes the mutated code.
    Unreached,
}

impl Outcome {
    const fn is_missed(&self) -> bool {
        matches!(self, Self::Survived | Self::Unreached)
    }
}

/// The content of [`SURVIVORS`].
#[derive(Deserialize)]
struct Survivors {
    #[serde(default)]
    group: Vec<SurvivorGroup>,
}

#[derive(Deserialize)]
struct SurvivorGroup {
    reason: String,
    mutants: Vec<String>,
}

/// Tests the mutants whose names contain one of the `arguments`, or all of them, and returns a summary. With
/// `--resume`, skips those that have a reason or that an earlier run has caught.
///
/// # Errors
/// If a mutant survives without a reason, if a reason is obsolete, or if the tests fail without any mutant.
pub(crate) fn run(arguments: &[&str]) -> std::result::Result<String, String> {
    command::require_subcommand("mutants")?;
    let (flags, filters): (Vec<&str>, Vec<&str>) = arguments.iter().partition(|argument| **argument == "--resume");
    test_selected(&filters, !flags.is_empty()).map_err(|error| error.to_string())
}

fn test_selected(filters: &[&str], resume: bool) -> Result<String> {
    let dir = std::path::absolute(command::target_dir())?.join("mutants");
    fs::create_dir_all(&dir)?;
    let is_selected = |name: &String| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let mut accepted = read_accepted()?;
    accepted.retain(is_selected);
    let mut mutants = list::list_mutants()?;
    let packages: BTreeSet<_> = mutants.iter().map(|mutant| mutant.package.clone()).collect();
    mutants.retain(|mutant| is_selected(&mutant.name));
    if mutants.is_empty() {
        return Err("no mutant matches the filter".into());
    }

    let journal = dir.join("outcomes.jsonl");
    let previous = read_outcomes(&journal);
    let is_settled = |name| {
        previous
            .get(name)
            .is_some_and(|last| !last.is_missed() || accepted.contains(name))
    };
    let pending: Vec<_> = mutants
        .iter()
        .filter(|mutant| !(resume && is_settled(&mutant.name)))
        .collect();
    if !pending.is_empty() {
        let build = build::build_tests(&dir, &packages, &pending)?;
        test_mutants(&build, &pending, &previous, &journal)?;
    }
    summarize(&mutants, &read_outcomes(&journal), accepted)
}

/// Appends the outcome of each mutant to `journal` as soon as it is known.
fn test_mutants(
    build: &build::Build,
    mutants: &[&Mutant],
    previous: &BTreeMap<String, Outcome>,
    journal: &Path,
) -> Result<()> {
    let suite = Suite::measure(&build.binaries)?;
    println!(
        "testing {} mutants; outcomes are appended to {}",
        mutants.len(),
        journal.display()
    );
    let journal = fs::OpenOptions::new().create(true).append(true).open(journal)?;
    let files = mutants.chunk_by(|a, b| a.file == b.file);
    files.par_bridge().try_for_each(|of_file| {
        let mut failed_tests = Vec::new();
        for mutant in of_file {
            let likely = match previous.get(&mutant.name) {
                Some(Outcome::Caught(Some(test))) => vec![test],
                _ => failed_tests.iter().rev().take(NEIGHBORS).collect(),
            };
            let outcome = match build.unviable.contains(&mutant.id) {
                true => Outcome::Unviable,
                false => suite.test_mutant(mutant.id, &likely)?,
            };
            let line = serde_json::to_string(&(&mutant.name, &outcome))? + "\n";
            (&journal).write_all(line.as_bytes())?;
            if let Outcome::Caught(test) = outcome {
                failed_tests.extend(test);
            }
        }
        Ok(())
    })
}

/// Returns the names of the mutants that may survive.
fn read_accepted() -> Result<BTreeSet<String>> {
    let survivors: Survivors =
        toml::from_str(&fs::read_to_string(SURVIVORS)?).map_err(|error| format!("{SURVIVORS}: {error}"))?;
    let explained = survivors.group.into_iter().filter(|group| !group.reason.is_empty());
    Ok(explained.flat_map(|group| group.mutants).collect())
}

/// Returns the latest outcome of each mutant, by name.
fn read_outcomes(journal: &Path) -> BTreeMap<String, Outcome> {
    let text = fs::read_to_string(journal).unwrap_or_default();
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// Prints the survivors without a reason and the obsolete reasons. Returns the totals, as an error if it printed any.
fn summarize(
    mutants: &[Mutant],
    outcomes: &BTreeMap<String, Outcome>,
    mut accepted: BTreeSet<String>,
) -> Result<String> {
    let (mut caught, mut unviable, mut explained, mut missed) = (0, 0, 0, 0);
    for mutant in mutants {
        match &outcomes[&mutant.name] {
            Outcome::Caught(_) => caught += 1,
            Outcome::Unviable => unviable += 1,
            _ if accepted.remove(&mutant.name) => explained += 1,
            outcome => {
                missed += 1;
                let start = mutant.span.start;
                println!("{outcome:?} at {}:{} {:?}", start.line, start.column, mutant.name);
            }
        }
    }
    for name in &accepted {
        println!("Obsolete in {SURVIVORS}: {name:?}");
    }
    let totals = format!("{caught} caught, {unviable} unviable, {explained} survive with a reason, {missed} without");
    if missed > 0 || !accepted.is_empty() {
        return Err(format!("{totals}; add tests, or update {SURVIVORS}").into());
    }
    Ok(totals)
}
