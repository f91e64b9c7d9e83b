//! Selects a run by its project: the Git repository, or else the directory, in which it was started.

use std::path::{Path, PathBuf};

use trialnet_files::find_project_root;
use trialnet_model::error::InfraCode;

use crate::api::ControlError;
use crate::client::{NOTHING_RUNS, RunHandle, describe, describe_runs};

/// Connects to the only run of the current project.
///
/// # Errors
/// `infra/run-not-found`, which lists the runs of other projects, or `infra/run-ambiguous`.
pub(crate) async fn find_only_run() -> Result<RunHandle, ControlError> {
    let runs = RunHandle::list().await?;
    if runs.is_empty() {
        return Err(ControlError::new(InfraCode::RunNotFound, NOTHING_RUNS));
    }
    let (mut own, mut others) = (Vec::new(), Vec::new());
    for run in runs {
        let directory = find_start_directory(&run).await;
        if is_in_current_project(&directory) {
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
            let message = format!("several runs match; name one of {}", describe_runs(&own));
            Err(ControlError::new(InfraCode::RunAmbiguous, message))
        }
    }
}

/// Returns the directory in which a run was started, or its run directory if it does not tell.
async fn find_start_directory(run: &RunHandle) -> PathBuf {
    let directory = run.status().await.ok().and_then(|status| status.directory);
    directory.unwrap_or_else(|| run.info().run_dir.clone())
}

/// Returns whether `directory` belongs to the project of the current directory.
#[must_use]
pub fn is_in_current_project(directory: &Path) -> bool {
    find_project_root(directory) == find_project_root(&std::env::current_dir().unwrap_or_default())
}
