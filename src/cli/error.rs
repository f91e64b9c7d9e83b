//! The error type of all commands.

use std::error::Error;

use trialnet_control::api::ControlError;
use trialnet_model::error::{InfraError, with_causes};
use trialnet_report::exit;
use trialnet_report::layout::RunDirError;
use trialnet_report::ui::Ui;

/// The result of a command: its exit code, or an error that has not been printed yet.
pub(crate) type Result<T = u8> = std::result::Result<T, CommandError>;

/// The reason why a command failed, with its exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CommandError {
    pub(crate) exit_code: u8,
    /// The error text to print; empty if the command has already printed the reason.
    message: String,
    help: Option<String>,
    /// The code that `trialnet explain` describes.
    code: Option<String>,
}

impl CommandError {
    /// Creates an error that ends the command with `exit_code`, one of the constants in [`exit`].
    pub(crate) fn new(exit_code: u8, message: impl Into<String>) -> Self {
        Self {
            exit_code,
            message: message.into(),
            help: None,
            code: None,
        }
    }

    /// Creates an error for an invalid command line.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(exit::USAGE, message)
    }

    /// Creates an error whose reason is already printed, such as the diagnostics of a scenario.
    pub(crate) fn already_printed(exit_code: u8) -> Self {
        Self::new(exit_code, "")
    }

    /// Creates an error whose message is that of `error`, followed by its causes.
    pub(crate) fn wrap(exit_code: u8, error: &dyn Error) -> Self {
        Self::new(exit_code, with_causes(error))
    }

    /// Converts a run directory error that occurs during a run. It exits as an infrastructure error, or as a usage
    /// error if `--dir` names a directory that is not empty.
    pub(crate) fn during_run(error: RunDirError) -> Self {
        let exit_code = match error {
            RunDirError::Exists(_) => exit::USAGE,
            _ => exit::INFRASTRUCTURE,
        };
        Self {
            exit_code,
            ..error.into()
        }
    }

    /// Adds the advice on how to fix the error.
    pub(crate) fn with_help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    fn with_code(mut self, code: &str) -> Self {
        self.code = Some(code.to_owned());
        self
    }

    /// Prints the error and returns its exit code.
    pub(crate) fn print(&self, ui: &Ui) -> u8 {
        if !self.message.is_empty() {
            ui.coded_error(self.code.as_deref(), self, self.help.as_deref());
        }
        self.exit_code
    }
}

impl From<InfraError> for CommandError {
    fn from(error: InfraError) -> Self {
        ControlError::from(error).into()
    }
}

impl From<ControlError> for CommandError {
    fn from(error: ControlError) -> Self {
        Self::new(error.exit_code, error.message)
            .with_code(&error.code)
            .with_help(format!("run `trialnet explain {}` for details", error.code))
    }
}

impl From<RunDirError> for CommandError {
    fn from(error: RunDirError) -> Self {
        Self::wrap(exit::USAGE, &error)
            .with_code(error.code())
            .with_help(error.help())
    }
}

/// Turns an error that a user-supplied argument caused, such as an unreadable path, into a usage error (exit code 2).
pub(crate) trait UsageContext<T> {
    /// Converts the error to a usage error, with `help` as the advice on how to fix it.
    fn usage_error(self, help: &str) -> Result<T>;
}

impl<T, E: Error> UsageContext<T> for std::result::Result<T, E> {
    fn usage_error(self, help: &str) -> Result<T> {
        self.map_err(|error| CommandError::wrap(exit::USAGE, &error).with_help(help))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_run_directory_is_a_usage_error() {
        let used = tempfile::tempdir().unwrap();
        std::fs::write(used.path().join("evidence"), "").unwrap();
        let plan = trialnet_samples::run::plan();
        let error = trialnet_report::run_dir::RunDir::create(used.path(), &plan, "").unwrap_err();
        assert_eq!(CommandError::during_run(error).exit_code, exit::USAGE);
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        assert_eq!(CommandError::during_run(full.into()).exit_code, exit::INFRASTRUCTURE);
    }
}
