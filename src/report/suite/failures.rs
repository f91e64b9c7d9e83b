//! Folds journals into the list of runs that have not succeeded, which `--failed` repeats.
//!
//! A failure leaves the list only when the same run passes. A run that never got a result says nothing about its seed,
//! so it also leaves when a later command selects it with another one.

use std::collections::{BTreeSet, HashSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use fs_err as fs;
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use super::identity::{Checksums, RunIdentity, RunKey};
use super::journal::{Journal, JournalEntry};
use super::migration;
use crate::exit;
use crate::layout::RunDirError;
use crate::run_dir::{LATEST, RUNS};

/// A run that has not succeeded, because it has failed or has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What the run is.
    pub run: RunIdentity,
    /// The absolute path of the directory whose journal has the run.
    pub dir: PathBuf,
    /// Whether the run has ended by itself.
    pub has_result: bool,
    /// The checksums of its last attempt.
    pub checksums: Checksums,
}

/// The failures so far, in the order in which they first occurred.
#[derive(Default)]
struct Failures(IndexMap<RunKey, Failure>);

/// Returns the failures in the directory of a suite or of a single run, with those that it has carried.
///
/// # Errors
/// If `dir` is neither, or cannot be read.
pub fn read_failures(dir: &Path) -> Result<Vec<Failure>, RunDirError> {
    let journal = match Journal::read(dir)? {
        Some(journal) => journal,
        None => migration::read_run_dir(dir)?,
    };
    let mut failures = Failures::default();
    failures.apply(&journal, |_| true);
    Ok(failures.0.into_values().collect())
}

/// Returns the failures of all commands whose directories are in [`RUNS`] below `base`; `None` if it has none. Deleting
/// a directory forgets its failures.
///
/// # Errors
/// If a journal cannot be read.
pub fn read_project_failures(base: &Path) -> Result<Option<Vec<Failure>>, RunDirError> {
    let mut dirs = BTreeSet::new();
    match fs::read_dir(base.join(RUNS)) {
        // A link leads to the `--dir` of a command, which may be gone, or have been used again.
        Ok(entries) => dirs.extend(entries.flatten().filter_map(|entry| entry.path().canonicalize().ok())),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    let mut journals = Vec::new();
    for dir in dirs.iter().filter(|dir| dir.is_dir()) {
        journals.extend(Journal::read(dir)?);
    }
    if journals.is_empty() {
        let latest = base.join(LATEST);
        return latest.exists().then(|| read_failures(&latest)).transpose();
    }
    journals.sort_by_key(|journal| journal.header.began);
    let mut failures = Failures::default();
    for journal in &journals {
        failures.apply(journal, |carried| carried.dir.exists());
    }
    Ok(Some(failures.0.into_values().collect()))
}

impl Failures {
    /// Applies the next journal. `keeps` says which of the failures that it has carried still count.
    fn apply(&mut self, journal: &Journal, keeps: fn(&Failure) -> bool) {
        for entry in &journal.entries {
            if let JournalEntry::Carried(failure) = entry
                && keeps(failure)
            {
                self.0.entry(failure.run.key()).or_insert_with(|| failure.clone());
            }
        }
        let mut runs = Vec::new();
        for run in journal.histories() {
            if journal.owes(run.selected) {
                let exit_code = journal.exit_code_of(&run).filter(|code| *code != exit::INTERRUPTED);
                runs.push((run, exit_code));
            }
        }

        // Removals come first, so that a pass does not hide a failure of another repetition with the same seed.
        let mut selected = HashSet::new();
        let mut settled = HashSet::new();
        for (run, exit_code) in &runs {
            selected.insert(without_seed(run.selected.identity.key()));
            if exit_code.is_some() {
                settled.insert(run.selected.identity.key());
                settled.extend(run.selected.repeats.iter().map(RunIdentity::key));
            }
        }
        self.0.retain(|key, failure| {
            !settled.contains(key) && (failure.has_result || !selected.contains(&without_seed(key.clone())))
        });

        let dir = journal.dir.canonicalize().unwrap_or_else(|_| journal.dir.clone());
        for (run, exit_code) in runs {
            let is_listed = run.selected.repeats.iter().any(|run| self.0.contains_key(&run.key()));
            if exit_code == Some(exit::PASSED) || exit_code.is_none() && is_listed {
                continue;
            }
            let failure = Failure {
                run: run.selected.identity.clone(),
                dir: dir.clone(),
                has_result: exit_code.is_some(),
                checksums: run
                    .attempts
                    .last()
                    .map(|last| last.checksums.clone())
                    .unwrap_or_default(),
            };
            let key = failure.run.key();
            if failure.has_result || !self.0.contains_key(&key) {
                self.0.insert(key, failure);
            }
        }
    }
}

const fn without_seed(mut key: RunKey) -> RunKey {
    key.seed = None;
    key
}
