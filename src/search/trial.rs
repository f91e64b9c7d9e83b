//! Runs one scenario of a search, by whichever means the caller provides.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use trialnet_model::record::Event;
use trialnet_model::verdict::Report;
use trialnet_report::layout::RunDirError;
use trialnet_scenario::LoadedScenario;
use trialnet_tasks as tasks;

use crate::error::{Result, SearchError};

/// A way to run scenarios, such as on a backend.
pub trait ScenarioRunner: Send + Sync {
    /// Runs a trial from its deployment to its teardown. Each event is first stored, and then passed to `watch` with
    /// the directory of its network.
    ///
    /// # Errors
    /// If the run directory cannot be created. All other failures are in the report.
    fn run<'a>(
        &'a self,
        trial: Trial,
        watch: &'a mut (dyn FnMut(&Path, &Event) + Send),
    ) -> BoxFuture<'a, std::result::Result<TrialOutcome, RunDirError>>;
}

/// One run of a search.
pub struct Trial {
    /// The scenario to run.
    pub scenario: LoadedScenario,
    /// The directory for the records and logs. It does not exist yet.
    pub run_dir: PathBuf,
    /// Cancelling this reverts the faults and tears the network down.
    pub stop: CancellationToken,
}

/// The result of a [`Trial`].
pub struct TrialOutcome {
    /// The verdict and its evidence.
    pub report: Report,
    /// Descriptions of the resources that teardown could not remove.
    pub leftovers: Vec<String>,
}

/// Runs a trial in its own task. `observe` folds the events of each network's directory into a `State`.
///
/// # Errors
/// If the run directory cannot be created, or the run panics.
pub(crate) async fn run_trial<State: Default + Send + 'static>(
    runner: &Arc<dyn ScenarioRunner>,
    mut trial: Trial,
    mut observe: impl FnMut(&mut State, &Path, &Event) + Send + 'static,
) -> Result<(TrialOutcome, State)> {
    // A trial must not overwrite the user's archive.
    for plan in trial.scenario.plan.networks_mut() {
        plan.network.data.save = None;
    }
    let runner = Arc::clone(runner);
    let running = tasks::spawn(async move {
        let mut state = State::default();
        let outcome = runner
            .run(trial, &mut |dir, event| observe(&mut state, dir, event))
            .await;
        (outcome, state)
    });
    let (outcome, state) = running.await?;
    Ok((outcome.map_err(SearchError::CreateRun)?, state))
}

/// Returns a new path below `parent` for the directory of a trial.
pub(crate) fn new_run_dir(parent: &Path) -> PathBuf {
    parent.join(format!("{:08x}", rand::random::<u32>()))
}
