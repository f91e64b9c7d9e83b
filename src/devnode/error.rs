//! The reasons for which a devnode exits.

use std::io;

/// The exit code of a node with the [crash](trialnet_model::fault::misbehave::Misbehaviour::Crash) misbehavior.
const CRASH_EXIT_CODE: u8 = 13;

/// The reason that a devnode exited, other than a signal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read or written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The node cannot start: a file in its home directory is invalid, or its data directory or a port is in use.
    #[error("{0}")]
    Startup(String),
    /// The consensus state machine is inconsistent, for example because the write-ahead log is corrupt.
    #[error("consensus stopped at height {height}: {problem}")]
    Consensus {
        /// The height that was being decided.
        height: u64,
        /// The description of the inconsistency.
        problem: String,
    },
    /// A misbehavior made the node crash.
    #[error("crashed at height {height} (misbehavior)")]
    Crash {
        /// The height that was committed last.
        height: u64,
    },
}

impl Error {
    /// Returns the exit code for the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Crash { .. } => CRASH_EXIT_CODE,
            _ => 1,
        }
    }
}
