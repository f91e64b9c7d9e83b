//! Writes the events of a run to its directory, and reports a failure to do so.

use std::path::PathBuf;

use tokio::sync::mpsc;
use trialnet_host::resources;
use trialnet_model::error::{InfraCode, InfraError, with_causes};
use trialnet_model::record::exhaustion::is_exhaustion;
use trialnet_model::record::{Event, Record};
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_report::layout::RunDirError;
use trialnet_report::run_dir::RunDir;

/// Stores events in the run directory and tracks write errors.
pub(crate) struct EventStore {
    run_dir: RunDir,
    /// The absolute path of the run directory.
    pub(crate) path: PathBuf,
    /// The first error in writing to the run directory; `None` if all writes succeeded.
    write_error: Option<RunDirError>,
    /// The error to report if a write failed because the disk is full. Only the first failed write is considered.
    disk_full: Option<InfraError>,
    /// The channel that carries records to the engine. It is used to tell the engine that the disk is full.
    pub(crate) records: mpsc::UnboundedSender<Record>,
}

impl EventStore {
    pub(crate) fn new(run_dir: RunDir, records: mpsc::UnboundedSender<Record>) -> Self {
        Self {
            path: std::path::absolute(run_dir.path()).unwrap_or_else(|_| run_dir.path().to_owned()),
            run_dir,
            write_error: None,
            disk_full: None,
            records,
        }
    }

    /// Writes an event to the run directory and returns it. If any write has failed, the report in [`Event::Done`] gets
    /// a finding about that failure.
    pub(crate) fn store(&mut self, event: Event) -> Event {
        // Include an earlier write error in the stored report, in case that can still be written.
        let event = match event {
            Event::Done(report) => Event::Done(self.with_write_error(report)),
            event => event,
        };
        let Err(error) = self.run_dir.event(&event) else {
            return event;
        };
        let first = self.write_error.is_none();
        if first && let RunDirError::Io(error) = &error {
            // The disk may have space again by the time the backend measures it.
            self.disk_full = resources::check_write_error(self.run_dir.path(), error);
            if let Some(infra) = self.disk_full.clone() {
                drop(self.records.send(infra.into()));
            }
        }
        self.write_error.get_or_insert(error);
        match event {
            Event::Done(report) if first => Event::Done(self.with_write_error(report)),
            event => event,
        }
    }

    /// Writes the reports of a run that has not ended. The end of the run writes them again, and reports an error.
    pub(crate) fn write_early_reports(&self) {
        if let Err(error) = self.run_dir.write_early_reports() {
            tracing::debug!("cannot write the early reports: {}", with_causes(&error));
        }
    }

    /// Adds an infrastructure finding to `report` if a write to the run directory failed, because `trialnet judge`
    /// cannot recompute the verdict from incomplete files. If the report's verdict is more severe, it stays unchanged.
    pub(crate) fn with_write_error(&self, mut report: Report) -> Report {
        let Some(error) = &self.write_error else { return report };
        // The judge has not heard of a disk that filled up only during teardown.
        let is_reported = report.findings.iter().any(|finding| is_exhaustion(finding.code));
        let (code, observed) = match &self.disk_full {
            Some(full) if !is_reported => (full.code(), full.to_string()),
            _ => (InfraCode::RunDirectory, with_causes(error)),
        };
        let finding = Finding {
            code: code.into(),
            class: Class::Infrastructure,
            network: None,
            node: None,
            height: None,
            expected: String::new(),
            observed,
            since_ms: 0,
            faults: Vec::new(),
            step: None,
            diagnosis: Vec::new(),
            excuse: None,
        };
        report.verdict = report.verdict.min(finding.class);
        let position = report.findings.partition_point(|other| other.class <= finding.class);
        report.findings.insert(position, finding);
        report
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Verdict;
    use trialnet_samples::run as sample;

    use super::*;

    #[test]
    fn write_error_does_not_mask_a_violation() {
        for (writable, verdict, expected) in [
            (true, Verdict::Passed, Verdict::Passed),
            (false, Verdict::Passed, Verdict::Infrastructure),
            (false, Verdict::SafetyViolated, Verdict::SafetyViolated),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let path = temp.path().join("run");
            let mut evidence = EventStore::new(
                RunDir::create(&path, &sample::plan(), "").unwrap(),
                mpsc::unbounded_channel().0,
            );
            for record in sample::records() {
                evidence.store(Event::Record(record));
            }
            if !writable {
                // Block the temporary file with a directory.
                std::fs::create_dir(path.join("verdict.json.new")).unwrap();
            }
            let mut report = sample::violated();
            report.verdict = verdict;
            if verdict == Verdict::Passed {
                report.findings.clear();
            }
            let emitted = evidence.store(Event::Done(report.clone()));
            let judged = evidence.with_write_error(report);
            let Event::Done(emitted) = emitted else {
                panic!("{emitted:?}")
            };
            assert_eq!((emitted.verdict, judged.verdict), (expected, expected));
            let unwritten = |report: &Report| {
                report
                    .findings
                    .iter()
                    .filter(|one| one.code == "infra/run-directory")
                    .count()
            };
            let expected_count = usize::from(!writable);
            assert_eq!(
                (unwritten(&emitted), unwritten(&judged)),
                (expected_count, expected_count),
                "{emitted:#?}"
            );
        }
    }
}
