//! `journal.jsonl`: everything that a `trialnet run` command has selected, started and concluded, one entry per line.
//!
//! Each entry is appended as soon as it is known, so the file is valid whenever the command is killed. The summary, the
//! JUnit file, `merge` and `--failed` are folds over it, which take each verdict from its run directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use fs_err as fs;
use serde::{Deserialize, Serialize};
use trialnet_model::record::json_line;
use trialnet_model::stored::{ReadError, Versioned};
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, ScenarioPlan};
use trialnet_secrets as secrets;

use super::failures::Failure;
use super::identity::{Checksums, SelectedRun};
use super::{Attempt, RunResult, Shard, migration};
use crate::layout::{JOURNAL, RunDirError};
use crate::run_dir::{RecordWriter, write_atomically};
use crate::stored_run::{parse_document, read_json};

/// The name of the run directory in the journal of a single run, which is inside that directory.
pub const OWN_DIR: &str = ".";

/// The first line of a journal.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct JournalHeader {
    /// The start of the command, in microseconds since the Unix epoch.
    pub(super) began: u64,
    /// The part of the selected runs that the command has; `None` for all.
    pub(super) shard: Option<Shard>,
    /// How often each scenario runs at most; `None` if that is unknown.
    pub(super) repetitions: Option<usize>,
}

/// A further line of a journal. A `run` is the position of a [`Self::Selected`] among the others of its kind.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum JournalEntry {
    Selected(SelectedRun),
    /// A failure that `--failed` has found, whether or not this command repeats it.
    Carried(Failure),
    Started {
        run: usize,
        /// The name of the attempt's run directory, or [`OWN_DIR`].
        dir: String,
        checksums: Checksums,
    },
    /// The latest attempt of the run has a verdict.
    Ended {
        run: usize,
        exit_code: u8,
        was_starved: bool,
    },
    /// The run gets no further attempt, because of the `error`.
    Abandoned {
        run: usize,
        error: String,
    },
    /// A run that the command owes, but could not select.
    Missing(NotRun),
    /// A difference from the failure that a run repeats, such as a changed binary.
    Note(String),
    End(SuiteEnd),
}

/// How a suite has ended.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct SuiteEnd {
    /// One of the codes in [`crate::exit`].
    pub exit_code: u8,
    /// The time from the start of the first run to the end of the last teardown.
    pub wall_time: Ms,
}

/// A run without a report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NotRun {
    /// The run's name, as in [`SelectedRun::label`].
    pub name: String,
    /// The error that prevented a report; `None` if the suite ended before the run's turn.
    pub error: Option<String>,
}

/// The journal of one command, which is being written or has been read.
#[derive(Debug)]
pub struct Journal {
    /// The directory of the suite, or of the single run.
    pub(super) dir: PathBuf,
    pub(super) header: JournalHeader,
    pub(super) entries: Vec<JournalEntry>,
    /// The results of this process by the name of their run directory, which a full disk may have kept out of it.
    pub(super) results: BTreeMap<String, (ScenarioPlan, Report)>,
    run_count: usize,
    /// `None` until the journal is [stored](Self::store_in).
    writer: Option<RecordWriter<fs::File>>,
}

impl Journal {
    /// Starts a journal in memory. `repetitions` is how often each scenario runs at most.
    #[must_use]
    pub fn new(shard: Option<Shard>, repetitions: usize) -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let header = JournalHeader {
            began: u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX),
            shard,
            repetitions: Some(repetitions),
        };
        Self::with_header(Path::new(""), header)
    }

    pub(super) fn with_header(dir: &Path, header: JournalHeader) -> Self {
        Self {
            dir: dir.to_owned(),
            header,
            entries: Vec::new(),
            results: BTreeMap::new(),
            run_count: 0,
            writer: None,
        }
    }

    /// Reads the journal in `dir`; `None` if it has none. An incomplete last line, which a kill leaves, is ignored.
    ///
    /// # Errors
    /// If the file cannot be read, has a later format, or has an invalid line.
    pub fn read(dir: &Path) -> Result<Option<Self>, RunDirError> {
        let path = dir.join(JOURNAL);
        let Some((header, bytes)) = read_json(&path, parse_header)? else {
            return migration::read_manifest(dir);
        };
        let mut journal = Self::with_header(dir, header);
        for (line, number) in bytes.split_inclusive(|byte| *byte == b'\n').zip(1..).skip(1) {
            match journal.parse_entry(line) {
                Ok(entry) => journal.append(entry),
                Err(_) if !line.ends_with(b"\n") => {}
                Err(source) => {
                    return Err(RunDirError::BadRecord {
                        path,
                        line: number,
                        source,
                    });
                }
            }
        }
        Ok(Some(journal))
    }

    fn parse_entry(&self, line: &[u8]) -> serde_json::Result<JournalEntry> {
        use JournalEntry::{Abandoned, Ended, Started};
        let entry = serde_json::from_slice(line)?;
        if let Started { run, .. } | Ended { run, .. } | Abandoned { run, .. } = entry
            && run >= self.run_count
        {
            return Err(serde::de::Error::custom(format!("run {run} has not been selected")));
        }
        Ok(entry)
    }

    /// Writes the entries so far to the directory `dir`, and from now on each further one.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn store_in(&mut self, dir: &Path) -> io::Result<()> {
        dir.clone_into(&mut self.dir);
        let mut bytes = json_line(&Versioned::new(&self.header))?;
        for entry in &self.entries {
            bytes.extend(json_line(entry)?);
        }
        // Atomically, so that no journal lacks a part of its selection.
        let path = dir.join(JOURNAL);
        write_atomically(&path, &bytes)?;
        self.writer = Some(RecordWriter::new(fs::OpenOptions::new().append(true).open(path)?));
        Ok(())
    }

    /// Returns the directory that has the journal.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the number of selected runs, of all shards.
    #[must_use]
    pub const fn run_count(&self) -> usize {
        self.run_count
    }

    pub(super) const fn is_being_written(&self) -> bool {
        self.writer.is_some()
    }

    pub(super) fn append(&mut self, entry: JournalEntry) {
        if let Some(writer) = &mut self.writer
            && let Ok(line) = json_line(&entry)
        {
            // The writer keeps the line for its next call, and `finish` reports an error that lasts.
            drop(writer.append(&line));
        }
        self.run_count += usize::from(matches!(entry, JournalEntry::Selected(_)));
        self.entries.push(entry);
    }

    /// Adds a run, and returns the number by which later entries refer to it.
    pub fn select(&mut self, mut run: SelectedRun) -> usize {
        run.skip = run.skip.as_deref().map(mask);
        self.append(JournalEntry::Selected(run));
        self.run_count - 1
    }

    /// Adds an earlier failure, which stays until the same run passes.
    pub fn carry(&mut self, failure: Failure) {
        self.append(JournalEntry::Carried(failure));
    }

    /// Records an attempt at `run` before its start. `dir` is the name of its run directory, or [`OWN_DIR`].
    pub fn start(&mut self, run: usize, dir: &str, checksums: Checksums) {
        let dir = dir.to_owned();
        self.append(JournalEntry::Started { run, dir, checksums });
    }

    /// Records the result of the attempt at `run` in `dir`.
    pub fn conclude(&mut self, run: usize, dir: &str, RunResult { plan, last, .. }: &RunResult) {
        let Attempt {
            report, was_starved, ..
        } = last;
        self.results.insert(dir.to_owned(), (plan.clone(), report.clone()));
        self.append(JournalEntry::Ended {
            run,
            exit_code: crate::exit::for_outcome(plan, report),
            was_starved: *was_starved,
        });
    }

    /// Records that `run` gets no further attempt, because of `error`.
    pub fn abandon(&mut self, run: usize, error: &str) {
        let error = mask(error);
        self.append(JournalEntry::Abandoned { run, error });
    }

    /// Records a run that the command owes, but cannot select because of `error`.
    pub fn add_missing(&mut self, name: String, error: &str) {
        let error = Some(mask(error));
        self.append(JournalEntry::Missing(NotRun { name, error }));
    }

    /// Adds a sentence that the reports show beside the totals.
    pub fn add_note(&mut self, note: &str) {
        self.append(JournalEntry::Note(mask(note)));
    }

    /// Records the end of the command.
    ///
    /// # Errors
    /// If an entry could not be written.
    pub fn finish(&mut self, end: SuiteEnd) -> io::Result<()> {
        self.append(JournalEntry::End(end));
        self.writer.as_mut().map_or(Ok(()), RecordWriter::write_backlog)
    }
}

fn mask(text: &str) -> String {
    secrets::current().mask_str(text).into_owned()
}

/// Returns the header of a journal, and all of its bytes.
fn parse_header(bytes: &[u8]) -> Result<(JournalHeader, Vec<u8>), ReadError> {
    let first_line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok((parse_document(first_line)?, bytes.to_vec()))
}
