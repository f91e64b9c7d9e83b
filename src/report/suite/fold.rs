//! Folds a journal into the results of its suite.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use trialnet_model::ScenarioPlan;
use trialnet_model::error::with_causes;
use trialnet_model::verdict::Report;

use super::identity::{Checksums, SelectedRun};
use super::journal::{Journal, JournalEntry, NotRun, OWN_DIR, SuiteEnd};
use super::{Attempt, RunResult, Status, Suite};
use crate::exit;
use crate::layout::{RunDirError, VERDICT};
use crate::run_dir::relative_path;
use crate::stored_run::StoredRun;

/// Why a run of a suite without an end has no result.
const UNFINISHED: &str = "the suite has not finished";

/// The entries of a journal about one run.
pub(super) struct RunHistory<'a> {
    pub(super) selected: &'a SelectedRun,
    pub(super) attempts: Vec<AttemptHistory<'a>>,
    /// The error for which the run was abandoned.
    error: Option<&'a str>,
}

/// The entries of a journal about one attempt.
pub(super) struct AttemptHistory<'a> {
    pub(super) dir: &'a str,
    pub(super) checksums: &'a Checksums,
    /// `None` if the attempt has not ended.
    exit_code: Option<u8>,
    was_starved: bool,
}

impl Journal {
    /// Returns the history of each selected run, of all shards.
    pub(super) fn histories(&self) -> Vec<RunHistory<'_>> {
        let mut runs = Vec::new();
        for entry in &self.entries {
            match entry {
                JournalEntry::Selected(selected) => runs.push(RunHistory {
                    selected,
                    attempts: Vec::new(),
                    error: None,
                }),
                JournalEntry::Started { run, dir, checksums } => runs[*run].attempts.push(AttemptHistory {
                    dir,
                    checksums,
                    exit_code: None,
                    was_starved: false,
                }),
                JournalEntry::Ended {
                    run,
                    exit_code,
                    was_starved,
                } => {
                    if let Some(attempt) = runs[*run].attempts.last_mut() {
                        attempt.exit_code = Some(*exit_code);
                        attempt.was_starved = *was_starved;
                    }
                }
                JournalEntry::Abandoned { run, error } => runs[*run].error = Some(error),
                JournalEntry::Carried(_) | JournalEntry::Missing(_) | JournalEntry::Note(_) | JournalEntry::End(_) => {}
            }
        }
        runs
    }

    /// Returns the checksums that each binary, image and file has had in any attempt.
    pub(super) fn checksums(&self) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for attempt in self.histories().into_iter().flat_map(|run| run.attempts) {
            for (name, checksum) in attempt.checksums {
                all.entry(name.as_str()).or_default().insert(checksum.as_str());
            }
        }
        all
    }

    /// Returns whether the command owes a result for `run`.
    pub(super) fn owes(&self, run: &SelectedRun) -> bool {
        run.skip.is_none() && self.header.shard.is_none_or(|shard| shard.number == run.shard)
    }

    /// Returns `None` if the command was killed, or is still running.
    pub(super) fn end(&self) -> Option<SuiteEnd> {
        match self.entries.last() {
            Some(JournalEntry::End(end)) => Some(*end),
            _ => None,
        }
    }

    /// Returns the results so far, in the order of the selection. The repetitions of a run follow each other.
    #[must_use]
    pub fn fold(&self) -> Suite {
        let end = self.end();
        let mut suite = Suite {
            dir: self.dir.clone(),
            shard: self.header.shard,
            wall_time: end.unwrap_or_default().wall_time,
            exit_code: end.map_or(exit::INCONCLUSIVE, |end| end.exit_code),
            ..Suite::default()
        };
        for run in self.sorted_histories() {
            suite.selected.push(run.selected.clone());
            if self.owes(run.selected) {
                self.add_run(&run, &mut suite);
            }
        }
        let mut seen = BTreeSet::new();
        for entry in &self.entries {
            match entry {
                JournalEntry::Missing(run) => suite.not_run.push(run.clone()),
                JournalEntry::Note(note) if seen.insert(note) => suite.notes.push(note.clone()),
                _ => {}
            }
        }
        for (name, _) in self
            .checksums()
            .into_iter()
            .filter(|(_, checksums)| checksums.len() > 1)
        {
            suite
                .notes
                .push(format!("{name} has changed between the runs of this suite"));
        }
        match end {
            None if suite.not_run.is_empty() => suite.explain_early_end(UNFINISHED),
            Some(end) if end.exit_code != exit::PASSED && suite.looks_successful() => {
                suite.explain_early_end(&format!("the suite has ended early, with exit code {}", end.exit_code));
            }
            _ => {}
        }
        if !suite.not_run.is_empty() {
            suite.count_exit_code(exit::INCONCLUSIVE);
        }
        // One shard may have nothing to run, but a suite whose runs are all skipped has not passed.
        if suite.selected.iter().all(|run| run.skip.is_some()) {
            suite.count_exit_code(exit::NOTHING_SELECTED);
        }
        suite
    }

    fn sorted_histories(&self) -> Vec<RunHistory<'_>> {
        let mut runs = self.histories();
        let mut positions = BTreeMap::new();
        for (position, run) in runs.iter().enumerate() {
            let identity = &run.selected.identity;
            positions.entry((&identity.file, &identity.name)).or_insert(position);
        }
        runs.sort_by_key(|run| positions[&(&run.selected.identity.file, &run.selected.identity.name)]);
        runs
    }

    fn add_run(&self, run: &RunHistory<'_>, suite: &mut Suite) {
        // This counts even if the run directory has been lost since.
        if let Some(exit_code) = self.exit_code_of(run) {
            suite.count_exit_code(exit_code);
        }
        let error = match self.read_result(run) {
            Ok(Some(result)) => return suite.results.push(result),
            Ok(None) => self.explain_lack_of_result(run).map(str::to_owned),
            Err(error) => Some(with_causes(&error)),
        };
        let name = run.selected.label();
        suite.not_run.push(NotRun { name, error });
    }

    /// Returns `None` if the suite has ended before the turn of `run`.
    fn explain_lack_of_result<'a>(&self, run: &RunHistory<'a>) -> Option<&'a str> {
        if run.error.is_some() {
            run.error
        } else if self.end().is_none() {
            Some(UNFINISHED)
        } else if run.attempts.is_empty() {
            None
        } else {
            Some("its run directory has no verdict")
        }
    }

    /// Returns the exit code of the last attempt at `run`; `None` if that has no result.
    pub(super) fn exit_code_of(&self, run: &RunHistory<'_>) -> Option<u8> {
        let last = run.attempts.last()?;
        if last.exit_code.is_some() {
            return last.exit_code;
        }
        let (plan, attempt) = self.read_attempt(last).ok()??;
        Some(exit::for_outcome(&plan, &attempt.report))
    }

    fn read_result(&self, run: &RunHistory<'_>) -> Result<Option<RunResult>, RunDirError> {
        let Some((last, earlier)) = run.attempts.split_last() else {
            return Ok(None);
        };
        let Some((plan, last)) = self.read_attempt(last)? else {
            return Ok(None);
        };
        let mut retried = Vec::new();
        for attempt in earlier {
            retried.extend(self.read_attempt(attempt)?.map(|(_, attempt)| attempt));
        }
        Ok(Some(RunResult {
            name: run.selected.label(),
            file: PathBuf::from(&run.selected.identity.file),
            plan,
            retried,
            last,
        }))
    }

    /// Returns the result of an attempt. One that was killed has a result if it had written its verdict, or if its
    /// records already prove a failure of the chain.
    fn read_attempt(&self, attempt: &AttemptHistory<'_>) -> Result<Option<(ScenarioPlan, Attempt)>, RunDirError> {
        let dir = self.attempt_dir(attempt.dir)?;
        let (plan, report) = match self.results.get(attempt.dir) {
            Some(result) => result.clone(),
            // An attempt of this process has a verdict before its end only if it is interrupted.
            None if attempt.exit_code.is_none() && self.is_being_written() && !dir.join(VERDICT).exists() => {
                return Ok(None);
            }
            None if attempt.exit_code.is_none() => match read_killed_run(&dir) {
                Some(result) => result,
                None => return Ok(None),
            },
            None => {
                let run = StoredRun::open(&dir)?;
                let Some(report) = run.stored_report()? else {
                    return Err(io::Error::other(format!("{} contains no {VERDICT}", dir.display())).into());
                };
                (run.plan, report)
            }
        };
        let attempt = Attempt {
            dir: relative_path(&dir),
            report,
            was_starved: attempt.was_starved,
        };
        Ok(Some((plan, attempt)))
    }

    /// Returns the path of the run directory with this name. `merge` copies it, so it must be one of the suite's own.
    pub(super) fn attempt_dir(&self, name: &str) -> Result<PathBuf, RunDirError> {
        if name == OWN_DIR {
            return Ok(self.dir.clone());
        }
        let dir = self.dir.join(name);
        if Path::new(name).file_name() != Some(name.as_ref()) || dir.is_symlink() {
            return Err(RunDirError::Missing(dir));
        }
        Ok(dir)
    }
}

/// Returns the result of a run whose end is not in the journal, if it has one.
fn read_killed_run(dir: &Path) -> Option<(ScenarioPlan, Report)> {
    let run = StoredRun::open(dir).ok()?;
    if let Ok(Some(report)) = run.stored_report() {
        return Some((run.plan, report));
    }
    let report = run.judge().ok()?;
    (exit::for_outcome(&run.plan, &report) == exit::SCENARIO_FAILED).then_some((run.plan, report))
}

impl Suite {
    /// Returns whether the JUnit file would have neither a failure nor an error.
    fn looks_successful(&self) -> bool {
        let mut statuses = self.results.iter().map(RunResult::status);
        statuses.all(Status::is_success) && self.not_run.iter().all(|run| run.error.is_none())
    }

    /// Gives the runs that had no turn this `error`. If there are none, later repetitions may have been lost.
    fn explain_early_end(&mut self, error: &str) {
        if self.not_run.is_empty() {
            let name = "any further runs".to_owned();
            self.not_run.push(NotRun { name, error: None });
        }
        for run in &mut self.not_run {
            run.error = Some(error.to_owned());
        }
    }

    fn count_exit_code(&mut self, exit_code: u8) {
        self.exit_code = exit::worst([self.exit_code, exit_code]);
    }
}
