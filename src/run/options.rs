//! The options and the result of a run.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider::Flags;
use trialnet_model::verdict::Report;

/// Options for running a scenario.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunOptions {
    /// The run directory, which must be new or empty. `None`: a new one under `.trialnet/runs` in the current
    /// directory.
    pub run_dir: Option<PathBuf>,
    /// When to keep the nodes' home directories.
    pub keep: Keep,
    /// The binary from which trialnet starts its helper processes; usually the current executable. It must call
    /// `run_subcommand`.
    pub exe: PathBuf,
    /// The options that select the cluster. Only the Kubernetes backend uses them.
    pub cluster: Flags,
    /// The handle with which the caller can interrupt the run.
    #[serde(skip)]
    pub cancel: Cancel,
}

impl RunOptions {
    /// Returns the default options, in which [`exe`](Self::exe) is the path of the current executable.
    ///
    /// # Errors
    /// If the path of the running binary cannot be determined.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            run_dir: None,
            keep: Keep::default(),
            exe: std::env::current_exe()?,
            cluster: Flags::default(),
            cancel: Cancel::default(),
        })
    }
}

/// The result of a finished run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunOutcome {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
    /// The directory with the run's plan, records, logs and reports.
    pub run_dir: PathBuf,
}

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// After the steps of its scenario.
    Foreground,
    /// After the steps of its scenario or, if it fails, on request.
    HoldOnFailure,
    /// On request.
    Session,
}

/// Returns a random run ID of eight hexadecimal digits.
pub fn run_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}
