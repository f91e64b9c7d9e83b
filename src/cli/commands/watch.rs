//! `trialnet report --serve` and `trialnet run --serve`: serve the live report of a run.

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use trialnet_control::RunHandle;
use trialnet_report::layout::RunDirError;
use trialnet_report::run_dir::relative_path;
use trialnet_report::stored_run::{RunProgress, StoredRun};
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{exit, live, page};

use super::context::Context;
use crate::error::{CommandError, Result};

/// Serves a run's live report until the run ends or the command is interrupted. Prints the verdict, but does not use it
/// as the exit code.
pub(super) async fn serve_until_end(run_dir: &Path, port: u16, Context { ui, cancel, .. }: Context<'_>) -> Result {
    let mut message = ended_message(run_dir)?;
    if message.is_none() {
        let server = live::serve(run_dir, port, heal).await;
        let server = server.map_err(|error| CommandError::wrap(exit::USAGE, &error).with_help(error.help()))?;
        ui.out(&server.url);
        if let Some(finished) = cancel.stop.run_until_cancelled(server.finished()).await {
            message = (finished.and_then(|()| ended_message(run_dir))).map_err(CommandError::during_run)?;
        }
    }
    if let Some(message) = message {
        ui.err(&message);
    }
    Ok(exit::PASSED)
}

/// Returns the message for a run that has ended; `None` if it is still in progress.
fn ended_message(path: &Path) -> std::result::Result<Option<String>, RunDirError> {
    let run = StoredRun::open(path)?;
    if run.progress() == RunProgress::Live {
        return Ok(None);
    }
    let page = path.join(page::FILE);
    let (path, page) = (path.display(), page.display());
    Ok(Some(match run.stored_report()? {
        Some(report) => format!("the run has finished: {}; report: {page}", report.verdict),
        None => format!("the run ended without a verdict; `trialnet report {path}` writes its report"),
    }))
}

/// Serves the live report of a run in this process and prints its URL. Returns once the run has ended and all clients
/// are notified. An error is printed and does not affect the run.
pub(super) async fn serve_live_report(run_dir: PathBuf, port: u16, ui: Ui) {
    let served = async {
        let server = live::serve(&run_dir, port, heal).await?;
        ui.err(&format!("{} {}", paint::bold("live report:"), server.url));
        server.finished().await.map_err(live::LiveError::from)
    };
    if let Err(error) = served.await {
        let (note, run_dir) = (paint::warn("note:"), relative_path(&run_dir));
        ui.err(&format!(
            "{note} cannot serve the live report of {}: {error}",
            run_dir.display()
        ));
    }
}

/// Heals a fault for the button on the live report.
fn heal(run: String, fault: String) -> BoxFuture<'static, std::result::Result<(), String>> {
    Box::pin(async move {
        let run = RunHandle::find(Some(&run)).await.map_err(|error| error.message)?;
        run.heal(&[fault]).await.map(drop).map_err(|error| error.message)
    })
}
