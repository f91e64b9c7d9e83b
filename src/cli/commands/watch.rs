//! `trialnet watch` and `trialnet run --serve`: serve the live report of a run.

use std::path::{Path, PathBuf};

use trialnet_engine::Cancel;
use trialnet_report::run_dir::RunDirError;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{live, page, run_dir};

use super::WatchArgs;
use super::run::relative_path;
use crate::exit;

/// Serves a run's live report until the run ends or the command is interrupted. Prints the verdict, but does not use it
/// as the exit code.
pub async fn run(args: &WatchArgs, ui: &Ui, cancel: &Cancel) -> u8 {
    match ended_message(&args.run_dir) {
        Ok(None) => {}
        Ok(Some(message)) => {
            ui.err(&message);
            return exit::PASSED;
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            return exit::USAGE;
        }
    }
    let live = match live::serve(&args.run_dir, args.port).await {
        Ok(live) => live,
        Err(error) => {
            ui.error(&error, Some(error.help()));
            return exit::USAGE;
        }
    };
    ui.out(&live.url);
    let finished = live.finished();
    let Some(finished) = cancel.stop.run_until_cancelled(finished).await else {
        return exit::PASSED;
    };
    match finished.and_then(|()| ended_message(&args.run_dir)) {
        Ok(message) => {
            ui.err(&message.unwrap_or_default());
            exit::PASSED
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            exit::INFRASTRUCTURE
        }
    }
}

/// Returns the message for a run that has ended; `None` if it is still in progress.
fn ended_message(path: &Path) -> Result<Option<String>, RunDirError> {
    let (_, records) = run_dir::read(path)?;
    // Check the lock first: the verdict may appear between the two checks, but never after the lock is released.
    let written = records.is_being_written();
    Ok(match run_dir::verdict(path)? {
        Some(report) => Some(format!(
            "the run has finished: {}; report: {}",
            report.verdict,
            path.join(page::FILE).display()
        )),
        None if written => None,
        None => Some(format!(
            "the run ended without a verdict; `trialnet report {}` writes its report",
            path.display()
        )),
    })
}

/// Serves the live report of a run in this process and prints its URL. Returns once the run has ended and all clients
/// are notified. An error is printed and does not affect the run.
pub(super) async fn serve_live_report(run_dir: PathBuf, port: u16, ui: Ui) {
    let served = match live::serve(&run_dir, port).await {
        Ok(live) => {
            ui.err(&format!("{} {}", paint::bold("live report:"), live.url));
            live.finished().await.map_err(Into::into)
        }
        Err(error) => Err(error),
    };
    if let Err(error) = served {
        ui.err(&format!(
            "{} cannot serve the live report of {}: {error}",
            paint::warn("note:"),
            relative_path(&run_dir).display()
        ));
    }
}
