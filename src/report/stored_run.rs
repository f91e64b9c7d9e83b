//! Reads a run directory. The run may be finished, incomplete or still in progress.

use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::path::{Path, PathBuf};

use fs_err as fs;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use trialnet_judge::Judge;
use trialnet_model::record::TimedRecord;
use trialnet_model::stored::{self, Format, ReadError};
use trialnet_model::verdict::Report;
use trialnet_model::{Plan, ScenarioPlan, json};

use crate::layout::{PLAN, RECORDS, RunDirError, SCENARIO, VERDICT, network_path};

/// Maximum length of a record, in bytes.
const MAX_LINE_BYTES: usize = 16 * 1024 * 1024;

/// Whether a run is in progress, finished or incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunProgress {
    /// The run is still in progress.
    Live,
    /// The run has finished and written its verdict.
    Finished,
    /// The run's process exited without writing a verdict.
    Incomplete,
}

/// An open run directory, with a read position in its records.
#[derive(Debug)]
pub struct StoredRun {
    /// The path of the run directory.
    pub path: PathBuf,
    /// The run's plan. For the directory of one network, it has only that network.
    pub plan: ScenarioPlan,
    records: BufReader<fs::File>,
    /// The bytes read so far of a record line that the run has not finished writing.
    line: Vec<u8>,
    lines_read: usize,
    /// The format that the first record states.
    format: Format,
    /// The second record of a line that had two.
    next: Option<TimedRecord>,
}

impl StoredRun {
    /// Opens a run directory and reads its plan.
    ///
    /// # Errors
    /// If `path` is not a run directory, or has an unsupported format.
    pub fn open(path: &Path) -> Result<Self, RunDirError> {
        if !path.is_dir() {
            return Err(RunDirError::Missing(path.to_owned()));
        }
        let plan = read_plan(path)?;
        let records = fs::File::open(path.join(RECORDS)).map_err(|error| match error.kind() {
            ErrorKind::NotFound => RunDirError::NoRecords(path.to_owned()),
            _ => error.into(),
        })?;
        Ok(Self {
            path: path.to_owned(),
            plan,
            records: BufReader::with_capacity(256 * 1024, records),
            line: Vec::new(),
            lines_read: 0,
            format: Format::CURRENT,
            next: None,
        })
    }

    /// Reads the text of the scenario.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn scenario_text(&self) -> Result<String, RunDirError> {
        Ok(fs::read_to_string(self.path.join(SCENARIO))?)
    }

    /// Reads the report that the run wrote at its end; `None` if it has not written one.
    ///
    /// # Errors
    /// If the file exists but cannot be read.
    pub fn stored_report(&self) -> Result<Option<Report>, RunDirError> {
        read_report(&self.path)
    }

    /// Opens the run directory of each of [`ScenarioPlan::networks`], at its first record.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_networks(&self) -> Result<Vec<Self>, RunDirError> {
        if !self.plan.is_combined() {
            return Ok(vec![Self::open(&self.path)?]);
        }
        let open = |network| Self::open(&network_path(&self.path, network));
        self.plan.networks().iter().map(open).collect()
    }

    /// Recomputes the report from only the plan and the records.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn judge(&self) -> Result<Report, RunDirError> {
        let mut reports = Vec::new();
        for mut network in self.open_networks()? {
            let mut judge = Judge::new(network.plan.first());
            network.read_all(|record| judge.feed(&record))?;
            reports.push(judge.report());
        }
        Ok(Report::combine(&self.plan, reports))
    }

    /// Returns whether the run is in progress, finished or incomplete. Only a run in progress still writes files.
    #[must_use]
    pub fn progress(&self) -> RunProgress {
        // Check the run's lock first: the verdict may appear between the two checks, but never after the lock is gone.
        let file = self.records.get_ref().file();
        let is_locked = file.try_lock_shared().is_err();
        // If unlocking fails, closing the file releases the lock.
        drop(file.unlock());
        match (self.path.join(VERDICT).exists(), is_locked) {
            (true, _) => RunProgress::Finished,
            (false, true) => RunProgress::Live,
            (false, false) => RunProgress::Incomplete,
        }
    }

    /// Passes all remaining records to `consume`. Ignores an incomplete last line, which remains if trialnet was
    /// killed.
    ///
    /// # Errors
    /// If a complete line is not a valid record.
    pub fn read_all<T>(&mut self, mut consume: impl FnMut(TimedRecord) -> T) -> Result<(), RunDirError> {
        while let Some(record) = self.read_next()? {
            consume(record);
        }
        // A record that lacks only its newline is complete.
        self.read_format()?;
        if let Ok(last) = self.format.parse_record(&std::mem::take(&mut self.line)) {
            consume(last);
        }
        Ok(())
    }

    /// Returns the next record of a run that may still be writing; `None` if there is none yet.
    pub(crate) fn read_next(&mut self) -> Result<Option<TimedRecord>, RunDirError> {
        if let Some(record) = self.next.take() {
            return Ok(Some(record));
        }
        let room = (MAX_LINE_BYTES - self.line.len()) as u64;
        (&mut self.records).take(room).read_until(b'\n', &mut self.line)?;
        let parsed = match (self.line.ends_with(b"\n"), self.line.len()) {
            (true, _) => {
                self.read_format()?;
                self.parse_line()
            }
            (false, MAX_LINE_BYTES) => Err(serde_json::Error::custom("line too long")),
            (false, _) => return Ok(None),
        };
        self.lines_read += 1;
        let record = parsed.map_err(|source| RunDirError::BadRecord {
            path: self.path.join(RECORDS),
            line: self.lines_read,
            source,
        })?;
        self.line.clear();
        Ok(Some(record))
    }

    /// Reads the format of the records if the current line is the first.
    fn read_format(&mut self) -> Result<(), RunDirError> {
        if self.lines_read > 0 {
            return Ok(());
        }
        let stated = Format::of_records(&self.line).map_err(|found| RunDirError::Format {
            path: self.path.join(RECORDS),
            found,
        })?;
        self.format = stated.unwrap_or(Format::CURRENT);
        Ok(())
    }

    fn parse_line(&mut self) -> serde_json::Result<TimedRecord> {
        let parsed = self.format.parse_record(&self.line);
        if parsed.is_err()
            && let Some([first, second]) = self.format.recover_records(&self.line)
        {
            self.next = Some(second);
            return Ok(first);
        }
        parsed
    }
}

/// Reads only the `verdict.json` of a run directory; `None` if it has none. That is enough for the scenario's name, its
/// seed and its [wall time](crate::time::wall_time).
///
/// # Errors
/// If the file exists but cannot be read.
pub fn read_report(run_dir: &Path) -> Result<Option<Report>, RunDirError> {
    read_json(&run_dir.join(VERDICT), stored::parse_report)
}

/// Reads the `plan.json` of a run directory; see [`ScenarioPlan::document`].
fn read_plan(run_dir: &Path) -> Result<ScenarioPlan, RunDirError> {
    #[derive(Deserialize)]
    struct Combined {
        networks: Option<Vec<Plan>>,
    }

    let path = run_dir.join(PLAN);
    let missing = || RunDirError::NoPlan(run_dir.to_owned());
    let invalid = |reason: &str| RunDirError::BadPlan {
        path: path.clone(),
        source: serde_json::Error::custom(reason),
    };
    let plan = match read_json(&path, parse_document::<Combined>)?
        .ok_or_else(missing)?
        .networks
    {
        Some(networks) => {
            ScenarioPlan::combine(networks).ok_or_else(|| invalid("`networks` must list named networks"))?
        }
        None => ScenarioPlan::from(read_json(&path, parse_document::<Plan>)?.ok_or_else(missing)?),
    };
    for network in plan.networks() {
        // The judge uses a step's index as its position.
        if let Some((position, step)) = network.steps.iter().enumerate().find(|(at, step)| step.index != *at) {
            return Err(invalid(&format!(
                "the step at position {position} has index {}",
                step.index
            )));
        }
    }
    Ok(plan)
}

/// Parses a document that needs no migration, such as one that consists of plans, which migrate themselves.
pub(crate) fn parse_document<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ReadError> {
    Format::of_document(bytes)?;
    Ok(json::parse(bytes)?)
}

/// Reads a JSON file; `None` if it does not exist.
pub(crate) fn read_json<T>(path: &Path, parse: fn(&[u8]) -> Result<T, ReadError>) -> Result<Option<T>, RunDirError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let path = path.to_owned();
    match parse(&bytes) {
        Ok(value) => Ok(Some(value)),
        Err(ReadError::Format(found)) => Err(RunDirError::Format { path, found }),
        Err(ReadError::Invalid(source)) => Err(RunDirError::BadPlan { path, source }),
    }
}
