//! `trialnet watch`: the live page of a run, whosever process it is; and the same beside a run of this process.

use std::path::{Path, PathBuf};

use trialnet_engine::Cancel;
use trialnet_report::folder::FolderError;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{folder, live, page};

use super::WatchArgs;
use super::run::shorter;
use crate::exit;

/// Serves the page of a run until it is over, or until it is asked to end. Says the verdict then, but its own exit code is not that of the run.
pub async fn run(args: &WatchArgs, ui: &Ui, cancel: &Cancel) -> u8 {
    match over(&args.folder) {
        Ok(None) => {}
        Ok(Some(words)) => {
            ui.err(&words);
            return exit::PASSED;
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            return exit::USAGE;
        }
    }
    let live = match live::serve(&args.folder, args.port).await {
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
    match finished.and_then(|()| over(&args.folder)) {
        Ok(words) => {
            ui.err(&words.unwrap_or_default());
            exit::PASSED
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            exit::INFRASTRUCTURE
        }
    }
}

/// What there is to say of a run that is over; `None`: it goes on.
fn over(path: &Path) -> Result<Option<String>, FolderError> {
    let (_, records) = folder::read(path)?;
    // In this order: a verdict may come in between, but nobody writes without holding the records.
    let written = records.are_written();
    Ok(match folder::verdict(path)? {
        Some(report) => Some(format!(
            "the run is over: {}; its page is {}",
            report.verdict,
            path.join(page::FILE).display()
        )),
        None if written => None,
        None => Some(format!(
            "the run was cut off before its verdict; `trialnet report {}` makes its page",
            path.display()
        )),
    })
}

/// Serves the page beside a run of this process, and says where; returns when the run is over and everybody who looks knows it. That it cannot be served is said and
/// does not concern the run.
pub(super) async fn beside(folder: PathBuf, port: u16, ui: Ui) {
    let served = match live::serve(&folder, port).await {
        Ok(live) => {
            ui.err(&format!("{} {}", paint::bold("live page:"), live.url));
            live.finished().await.map_err(Into::into)
        }
        Err(error) => Err(error),
    };
    if let Err(error) = served {
        ui.err(&format!(
            "{} {} has no live page: {error}",
            paint::warn("note:"),
            shorter(&folder).display()
        ));
    }
}
