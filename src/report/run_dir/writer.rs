//! Writes the directory of a run: the plan at its start, each record as it arrives, and the reports at its end.

use std::io::Error;
use std::path::{Path, PathBuf};

use fs_err as fs;
use sha2::{Digest, Sha256};
use trialnet_model::record::{Event, json_line};
use trialnet_model::verdict::Report;
use trialnet_model::{Plan, ScenarioPlan};

use super::record_writer::{RecordWriter, reserve_space};
use super::{create_empty, write_atomically};
use crate::layout::{JUNIT, LOGS, NETWORKS, PLAN, RECORDS, RunDirError, SCENARIO, SCENARIO_HASH, VERDICT};
use crate::logs::TimesWriter;
use crate::stored_run::StoredRun;
use crate::time::wall_time;
use crate::{junit, page};

/// The writer for the directory of a run in progress.
#[derive(Debug)]
pub struct RunDir {
    path: PathBuf,
    records: RecordWriter<fs::File>,
    /// The disk space that is freed for the end of the run.
    reserved_space: Option<fs::File>,
    /// Runs until the verdict is written. The directory of several networks has no logs of its own.
    log_times: Option<TimesWriter>,
}

impl RunDir {
    /// Creates the directory of one network, and writes the scenario and the plan.
    ///
    /// # Errors
    /// If the directory is not empty, or on an I/O error.
    pub fn create(path: &Path, plan: &Plan, scenario: &str) -> Result<Self, RunDirError> {
        let mut run_dir = Self::create_with(path, plan, scenario, LOGS)?;
        run_dir.log_times = Some(TimesWriter::start(path)?);
        Ok(run_dir)
    }

    /// Creates the directory of a run with `[networks]`, which will contain those of its networks.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn create_combined(path: &Path, plan: &ScenarioPlan, scenario: &str) -> Result<Self, RunDirError> {
        Self::create_with(path, &plan.document(), scenario, NETWORKS)
    }

    fn create_with(
        path: &Path,
        plan: &impl serde::Serialize,
        scenario: &str,
        subdirectory: &str,
    ) -> Result<Self, RunDirError> {
        create_empty(path)?;
        fs::create_dir_all(path.join(subdirectory))?;
        fs::write(path.join(SCENARIO), scenario)?;
        let hash = hex::encode(Sha256::digest(scenario));
        fs::write(path.join(SCENARIO_HASH), format!("{hash}  {SCENARIO}\n"))?;
        write_json(&path.join(PLAN), plan)?;
        let records = fs::OpenOptions::new()
            .append(true)
            .create_new(true)
            .open(path.join(RECORDS))?;
        // The lock tells other processes that the run is in progress. On a file system without locks, they keep
        // waiting.
        if let Err(error) = records.file().lock() {
            tracing::debug!("cannot lock {}: {error}", path.display());
        }
        Ok(Self {
            path: path.to_owned(),
            records: RecordWriter::new(records),
            // A run must start on a disk that has less space.
            reserved_space: reserve_space(path).ok(),
            log_times: None,
        })
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Appends a record to the records file or, at the end of the run, writes the verdict and the reports.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn event(&mut self, event: &Event) -> Result<(), RunDirError> {
        match event {
            Event::Record(record) => self.records.append(&json_line(record).map_err(Error::other)?)?,
            // These follow from the records; the report holds them.
            Event::Finding(_) | Event::Step(_) => {}
            Event::Done(report) => {
                self.log_times = None;
                self.reserved_space = None;
                self.records.write_backlog()?;
                self.write_reports(report)?;
            }
        }
        Ok(())
    }

    /// Writes the verdict and the reports that the run has if it is killed now. The end of the run replaces them.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn write_early_reports(&self) -> Result<(), RunDirError> {
        self.write_reports(&StoredRun::open(&self.path)?.judge()?)
    }

    fn write_reports(&self, report: &Report) -> Result<(), RunDirError> {
        write_json(&self.path.join(VERDICT), report)?;
        let plan = StoredRun::open(&self.path)?.plan;
        let xml = junit::xml(junit::suites(&plan, report), wall_time(report)).map_err(Error::other)?;
        write_atomically(&self.path.join(JUNIT), xml.as_bytes())?;
        // The HTML report is built from the verdict, the records and the logs.
        Ok(write_atomically(
            &self.path.join(page::FILE),
            page::page(&self.path)?.as_bytes(),
        )?)
    }
}

fn write_json(path: &Path, value: &impl serde::Serialize) -> std::io::Result<()> {
    write_atomically(path, (serde_json::to_string_pretty(value)? + "\n").as_bytes())
}
