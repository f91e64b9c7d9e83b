//! The files of a run directory, and the errors in reading or writing them.
//!
//! | file | content |
//! |---|---|
//! | `scenario.toml`, `scenario.sha256` | the scenario's text, and its hash in `sha256sum --check` format |
//! | `replay.toml` | the scenario with the steps that were sent during the run |
//! | `plan.json` | the resolved plan at the start; sent steps are in the records |
//! | `records.jsonl` | one record per line, written unbuffered |
//! | `verdict.json`, `junit.xml`, `report.html` | written atomically at the end |
//! | `journal.jsonl` | unless the run is part of a suite: its identity and its result, for `--failed` |
//! | `logs/` | node output, as `<node>.<component>.log` |
//! | `log-times.tsv` | when each log reached which length, so that every line has a time |
//! | `diagnostics/` | if the chain failed: the responses to its diagnostic requests, as `<node>/<name>` |
//! | `networks/<name>/` | for a scenario with `[networks]`: each network's run directory, with its records and logs |

use std::path::{Path, PathBuf};
use trialnet_model::Plan;
use trialnet_model::stored::UnknownFormat;

/// The name of the file with the scenario's text in a run directory.
pub const SCENARIO: &str = "scenario.toml";
/// The name of the file with the SHA-256 hash of the scenario's text.
pub const SCENARIO_HASH: &str = "scenario.sha256";
/// The name of the scenario file that replays a session, or a run to which steps were sent.
pub const REPLAY: &str = "replay.toml";
/// The name of the file with the run's plan (the compiled scenario).
pub const PLAN: &str = "plan.json";
/// The name of the file with the run's records, one JSON object per line.
pub const RECORDS: &str = "records.jsonl";
/// The name of the file with the run's verdict and findings.
pub const VERDICT: &str = "verdict.json";
/// The name of the file with the run's JUnit report.
pub const JUNIT: &str = "junit.xml";
/// The index page in the directory of a suite, which also has its run directories.
pub const SUITE_INDEX: &str = "index.html";
/// The file with the runs of a `trialnet run` command, in the directory of its suite or of its single run.
pub const JOURNAL: &str = "journal.jsonl";
/// The file that lists the runs of a suite of format 3.
pub const SUITE_MANIFEST: &str = "suite.json";
/// The name of the subdirectory of a run directory that holds the nodes' logs.
pub const LOGS: &str = "logs";
/// The name of the subdirectory that holds the run directory of each network of a scenario with `[networks]`.
pub(crate) const NETWORKS: &str = "networks";

/// An error while writing or reading a run directory.
#[derive(Debug, thiserror::Error)]
pub enum RunDirError {
    /// The directory does not exist.
    #[error("no run directory at {}", .0.display())]
    Missing(PathBuf),
    /// The directory for a new run is not empty.
    #[error("{} is not empty", .0.display())]
    Exists(PathBuf),
    /// The directory has no `plan.json`.
    #[error("{} contains no {PLAN}", .0.display())]
    NoPlan(PathBuf),
    /// `plan.json`, `verdict.json`, `suite.json` or the first line of a journal is invalid.
    #[error("{} is invalid", .path.display())]
    BadPlan {
        /// The path of the rejected file.
        path: PathBuf,
        /// The JSON parse error.
        source: serde_json::Error,
    },
    /// The directory has no `records.jsonl`.
    #[error("{} contains no {RECORDS}", .0.display())]
    NoRecords(PathBuf),
    /// A line of `records.jsonl` or of a journal is not a valid record.
    #[error("line {line} of {} is not a valid record", .path.display())]
    BadRecord {
        /// The path of the rejected file.
        path: PathBuf,
        /// The line number, from 1.
        line: usize,
        /// The JSON parse error.
        source: serde_json::Error,
    },
    /// A file in the run directory was written by a later release of trialnet.
    #[error("cannot read {}: {found}", .path.display())]
    Format {
        /// The path of the rejected file.
        path: PathBuf,
        /// The format version that the file declares.
        found: UnknownFormat,
    },
    /// An I/O error; the source names the file.
    #[error("cannot access the run directory")]
    Io(#[from] std::io::Error),
}

impl RunDirError {
    /// Returns the stable error code, which `trialnet explain` describes.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Missing(_) => "run-dir/missing",
            Self::Exists(_) => "run-dir/exists",
            Self::NoPlan(_) => "run-dir/no-plan",
            Self::BadPlan { .. } => "run-dir/bad-plan",
            Self::NoRecords(_) => "run-dir/no-records",
            Self::BadRecord { .. } => "run-dir/bad-record",
            Self::Format { .. } => "run-dir/format",
            Self::Io(_) => "run-dir/io",
        }
    }

    /// Returns help text that explains the error and how to fix it.
    #[must_use]
    pub fn help(&self) -> &'static str {
        crate::explanations::explanation_of(self.code())
    }
}

/// Returns the run directory of `network`, given that of the whole run. They are the same for an unnamed network.
#[must_use]
pub fn network_path(run_dir: &Path, network: &Plan) -> PathBuf {
    match network.network_name() {
        Some(name) => run_dir.join(NETWORKS).join(name),
        None => run_dir.to_owned(),
    }
}

/// Returns whether `path`, which is one of the directories of a run, is that of `network`.
#[must_use]
pub fn is_network_path(path: &Path, network: &Plan) -> bool {
    path.ends_with(network_path(Path::new(""), network))
}
