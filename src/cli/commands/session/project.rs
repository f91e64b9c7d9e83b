//! Selects the run for a command that changes it. Without a name, that is never the run of another project.

use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use trialnet_control::RunHandle;
use trialnet_control::api::ControlError;
use trialnet_model::env;
use trialnet_model::error::InfraCode;

/// Connects to the run with this `name`. Without one, connects to the run that `TRIALNET_CONTROL` names, or else to the
/// only one of the current project.
///
/// # Errors
/// `infra/run-not-found`, which lists the runs of other projects, or `infra/run-ambiguous`.
pub(super) async fn find_run(name: Option<&str>) -> Result<RunHandle, ControlError> {
    if name.is_some() || env::var(env::CONTROL).is_some() {
        return RunHandle::find(name).await;
    }
    let runs = RunHandle::list().await?;
    if runs.is_empty() {
        return RunHandle::find(None).await;
    }
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for run in runs {
        let directory = find_start_directory(&run).await;
        if is_current(&directory) {
            own.push(run);
        } else {
            others.push(format!("{} in {}", describe(&run), directory.display()));
        }
    }
    match own.len() {
        1 => Ok(own.remove(0)),
        0 => {
            let others = others.join(", ");
            let message = format!("no network of this project is running; to use another, name it: {others}");
            Err(ControlError::new(InfraCode::RunNotFound, message))
        }
        _ => {
            let message = format!(
                "several runs match; name one of {}",
                own.iter().map(describe).join(", ")
            );
            Err(ControlError::new(InfraCode::RunAmbiguous, message))
        }
    }
}

fn describe(run: &RunHandle) -> String {
    format!("{} (run {})", run.info().scenario, run.info().run)
}

/// Returns the directory in which a run was started, or its run directory if it does not tell.
async fn find_start_directory(run: &RunHandle) -> PathBuf {
    let directory = run.status().await.ok().and_then(|status| status.directory);
    directory.unwrap_or_else(|| run.info().run_dir.clone())
}

/// Returns whether `directory` belongs to the project of the current directory.
pub(super) fn is_current(directory: &Path) -> bool {
    find_root(directory) == find_root(&std::env::current_dir().unwrap_or_default())
}

/// Returns the root of the project that `directory` belongs to: that of its Git repository, or else itself.
fn find_root(directory: &Path) -> &Path {
    let repository = directory.ancestors().find(|ancestor| ancestor.join(".git").exists());
    repository.unwrap_or(directory)
}
