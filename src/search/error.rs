//! The reasons why a search ends early.

use std::io;
use std::path::PathBuf;

use tokio::task::JoinError;
use trialnet_report::layout::RunDirError;

pub(crate) type Result<T> = std::result::Result<T, SearchError>;

/// The reason why an exploration or the shrinking of a run has ended early.
#[derive(Debug, thiserror::Error)]
pub enum SearchError {
    /// The directory that the user has named does not suit the search.
    #[error("{message}")]
    Unsuitable {
        /// What is wrong with it.
        message: String,
        /// What to do instead.
        help: &'static str,
    },
    /// The run to shrink cannot be read.
    #[error(transparent)]
    ReadRun(RunDirError),
    /// The directory of a trial cannot be created.
    #[error(transparent)]
    CreateRun(RunDirError),
    /// The results cannot be written.
    #[error(transparent)]
    Store(io::Error),
    /// A candidate that was valid no longer is.
    #[error("the candidate {seed} is invalid: {reason}")]
    InvalidCandidate {
        /// The seed of the candidate.
        seed: u64,
        /// The first error of its validation.
        reason: String,
    },
    /// The base scenario fails by itself.
    #[error("the base does not pass without faults: {message}")]
    BaseFails {
        /// The first finding, as text.
        message: String,
        /// Whether the chain has failed. Otherwise the run was inconclusive, or had an infrastructure error.
        blames_chain: bool,
        /// The directory of the run.
        run_dir: PathBuf,
    },
    /// The teardown of a trial could not remove these resources.
    #[error("{0}")]
    Leftovers(String),
    /// The failure to shrink has not occurred again.
    #[error("{runs} runs of the full schedule did not reproduce {code}")]
    NotReproduced {
        /// The number of attempts.
        runs: usize,
        /// The code of the finding.
        code: String,
    },
    /// No scenario can express the smallest schedule, for this reason.
    #[error("the smallest schedule cannot be written as a scenario: {0}")]
    Unwritable(String),
    /// A signal has ended the shrinking of a run.
    #[error("the search was interrupted")]
    Interrupted,
    /// A task has panicked.
    #[error(transparent)]
    Panic(#[from] JoinError),
}

impl SearchError {
    pub(crate) fn unsuitable(message: impl Into<String>, help: &'static str) -> Self {
        Self::Unsuitable {
            message: message.into(),
            help,
        }
    }

    /// Returns the advice on how to fix the error, if there is any.
    #[must_use]
    pub fn help(&self) -> Option<String> {
        let help = match self {
            Self::Unsuitable { help, .. } => help,
            Self::ReadRun(error) | Self::CreateRun(error) => return Some(error.help().to_owned()),
            Self::InvalidCandidate { .. } => "if a file of the base has changed, restore it and resume",
            Self::BaseFails { run_dir, .. } => {
                return Some(format!("see the report and the logs in {}", run_dir.display()));
            }
            Self::NotReproduced { .. } => "the failure is flaky: raise --repeat, or lower --jobs on a busy host",
            Self::Unwritable(_) => "the full schedule is in plan.json in the run directory",
            Self::Interrupted => "run the command again; nothing was written",
            Self::Store(_) | Self::Leftovers(_) | Self::Panic(_) => return None,
        };
        Some(help.to_owned())
    }
}
