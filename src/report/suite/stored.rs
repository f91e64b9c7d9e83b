//! `suite.json`: what the run directories of a suite cannot tell, such as the runs that never started.
//!
//! It has no verdicts; those are read from the run directories. It is written when the suite starts, so that a suite
//! that was killed is known to be unfinished, and again at its end.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_model::Ms;
use trialnet_model::error::with_causes;
use trialnet_model::stored::Versioned;
use trialnet_model::verdict::Verdict;

use super::{Attempt, RunResult, Shard, Suite};
use crate::layout::SUITE_MANIFEST;
use crate::layout::{RunDirError, VERDICT};
use crate::outcome::effective_verdict;
use crate::run_dir::write_atomically;
use crate::stored_run::{StoredRun, parse_document, read_json, read_report};

/// The content of `suite.json`.
#[derive(Serialize, Deserialize)]
struct SuiteManifest {
    shard: Option<Shard>,
    selected: Vec<SelectedRun>,
    end: Option<SuiteEnd>,
    results: Vec<StoredResult>,
    not_run: Vec<NotRun>,
}

/// A run that the command line has selected, for this shard or for another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SelectedRun {
    /// The scenario's name, with the run's `[matrix]` values.
    pub name: String,
    /// The scenario file.
    pub file: String,
    /// The number of the shard that has the run; 1 in a suite that is not split.
    pub shard: usize,
    /// The seed of the first repetition; `None` if the run is skipped, or in another shard.
    pub seed: Option<u64>,
    /// Why the run is skipped; `None` if it is not.
    pub skip: Option<String>,
}

/// How a suite has ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SuiteEnd {
    /// One of the codes in [`crate::exit`].
    pub exit_code: u8,
    /// The time from the start of the first run to the end of the last teardown.
    pub wall_time: Ms,
}

/// A [`RunResult`], with each attempt as the name of its run directory.
#[derive(Serialize, Deserialize)]
struct StoredResult {
    name: String,
    file: String,
    retried: Vec<String>,
    last: String,
}

/// A run without a report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NotRun {
    /// The run's name, as in [`RunResult::name`].
    pub name: String,
    /// The error that prevented a report; `None` if the suite ended before the run's turn.
    pub error: Option<String>,
}

/// A run that has not succeeded, because it has failed or has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedRun {
    /// See [`SelectedRun::name`].
    pub name: String,
    /// The scenario file; `None` for a single run, whose directory does not name it.
    pub file: Option<PathBuf>,
    /// The run's seed; `None` if its shard is missing.
    pub seed: Option<u64>,
}

impl Suite {
    /// Writes `suite.json`.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn write_manifest(&self) -> io::Result<()> {
        let manifest = SuiteManifest {
            shard: self.shard,
            selected: self.selected.clone(),
            end: self.end,
            results: self.results.iter().map(StoredResult::new).collect(),
            not_run: self.not_run.clone(),
        };
        let json = serde_json::to_string_pretty(&Versioned::new(&manifest))? + "\n";
        write_atomically(&self.dir.join(SUITE_MANIFEST), json.as_bytes())
    }

    /// Reads the directory of a suite; `None` if it has no `suite.json`. A run whose directory cannot be read has no
    /// result.
    ///
    /// # Errors
    /// If `suite.json` cannot be read.
    pub fn read(dir: &Path) -> Result<Option<Self>, RunDirError> {
        let Some(manifest) = read_json(&dir.join(SUITE_MANIFEST), parse_document::<SuiteManifest>)? else {
            return Ok(None);
        };
        let mut suite = Self {
            dir: dir.to_owned(),
            shard: manifest.shard,
            selected: manifest.selected,
            results: Vec::new(),
            not_run: manifest.not_run,
            end: manifest.end,
        };
        for stored in manifest.results {
            match stored.read(dir) {
                Ok(result) => suite.results.push(result),
                Err(error) => suite.not_run.push(NotRun {
                    name: stored.name,
                    error: Some(with_causes(&error)),
                }),
            }
        }
        Ok(Some(suite))
    }

    fn failed_runs(&self) -> Vec<FailedRun> {
        let mut failed = Vec::new();
        let mut ended = BTreeSet::new();
        for result in &self.results {
            let report = &result.last.report;
            ended.insert((result.file.as_path(), report.scenario.as_str(), Some(report.seed)));
            if !result.status().is_success() {
                failed.push(FailedRun {
                    name: report.scenario.clone(),
                    file: Some(result.file.clone()),
                    seed: Some(report.seed),
                });
            }
        }
        for run in self.own_runs() {
            if run.skip.is_none() && !ended.contains(&(Path::new(&run.file), run.name.as_str(), run.seed)) {
                failed.push(FailedRun {
                    name: run.name.clone(),
                    file: Some(PathBuf::from(&run.file)),
                    seed: run.seed,
                });
            }
        }
        failed
    }
}

/// Returns the runs that have not succeeded in the directory of a suite or of a single run.
///
/// # Errors
/// If `dir` is neither, or cannot be read.
pub fn read_failed_runs(dir: &Path) -> Result<Vec<FailedRun>, RunDirError> {
    if let Some(suite) = Suite::read(dir)? {
        return Ok(suite.failed_runs());
    }
    let run = StoredRun::open(dir)?;
    if let Some(report) = run.stored_report()?
        && effective_verdict(&run.plan, &report) == Verdict::Passed
    {
        return Ok(Vec::new());
    }
    Ok(vec![FailedRun {
        name: run.plan.name().to_owned(),
        file: None,
        seed: Some(run.plan.seed()),
    }])
}

impl StoredResult {
    fn new(result: &RunResult) -> Self {
        Self {
            name: result.name.clone(),
            file: result.file.to_string_lossy().into_owned(),
            retried: result.retried.iter().map(Attempt::dir_name).collect(),
            last: result.last.dir_name(),
        }
    }

    fn read(&self, suite_dir: &Path) -> Result<RunResult, RunDirError> {
        let last = read_attempt(suite_dir, &self.last)?;
        let retried = self.retried.iter().map(|name| read_attempt(suite_dir, name));
        Ok(RunResult {
            name: self.name.clone(),
            file: PathBuf::from(&self.file),
            plan: StoredRun::open(&last.dir)?.plan,
            retried: retried.collect::<Result<_, _>>()?,
            last,
        })
    }
}

fn read_attempt(suite_dir: &Path, name: &str) -> Result<Attempt, RunDirError> {
    let dir = suite_dir.join(name);
    // `merge` copies this directory, so it must be one of the suite's own.
    if Path::new(name).file_name() != Some(name.as_ref()) || dir.is_symlink() || !dir.is_dir() {
        return Err(RunDirError::Missing(dir));
    }
    let Some(report) = read_report(&dir)? else {
        return Err(io::Error::other(format!("{} contains no {VERDICT}", dir.display())).into());
    };
    Ok(Attempt { dir, report })
}
