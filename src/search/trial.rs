//! Runs one scenario of a search, by whichever means the caller provides.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use trialnet_model::ScenarioPlan;
use trialnet_model::record::Event;
use trialnet_model::verdict::Report;
use trialnet_report::layout::RunDirError;
use trialnet_scenario::LoadedScenario;
use trialnet_tasks as tasks;

use crate::error::{Result, SearchError};

/// A way to run scenarios, such as on a backend.
pub trait ScenarioRunner: Send + Sync {
    /// Waits until there is room for a run of `plan`; with `is_alone`, until no other run is in progress.
    fn admit<'a>(&'a self, plan: &'a ScenarioPlan, is_alone: bool) -> BoxFuture<'a, Box<dyn Admission>>;
}

/// The permission to start one run. Dropping it gives up the room.
pub trait Admission: Send {
    /// Runs a trial from its deployment to its teardown. Each event is first stored, and then passed to `watch` with
    /// the directory of its network.
    ///
    /// # Errors
    /// If the run directory cannot be created. All other failures are in the report.
    fn run<'a>(
        self: Box<Self>,
        trial: Trial,
        watch: &'a mut (dyn FnMut(&Path, &Event) + Send),
    ) -> BoxFuture<'a, std::result::Result<TrialOutcome, RunDirError>>;
}

/// One run of a search.
#[derive(Clone)]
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
    /// Whether other runs may be why this one has no result about the chain.
    pub was_starved: bool,
}

/// Runs an admitted trial in its own task, and again alone if other runs have starved it. `observe` folds the events
/// of each network's directory into a `State`.
///
/// # Errors
/// If the run directory cannot be created, or the run panics.
pub(crate) async fn run_trial<State: Default + Send + 'static>(
    runner: &Arc<dyn ScenarioRunner>,
    mut admission: Box<dyn Admission>,
    mut trial: Trial,
    mut observe: impl FnMut(&mut State, &Path, &Event) + Send + 'static,
) -> Result<(TrialOutcome, State)> {
    forbid_saving(&mut trial.scenario.plan);
    let runner = Arc::clone(runner);
    let running = tasks::spawn(async move {
        loop {
            let mut state = State::default();
            let mut watch = |dir: &Path, event: &Event| observe(&mut state, dir, event);
            let outcome = admission.run(trial.clone(), &mut watch).await?;
            if !outcome.was_starved || !outcome.leftovers.is_empty() {
                return Ok((outcome, state));
            }
            let alone = trial.stop.run_until_cancelled(runner.admit(&trial.scenario.plan, true));
            match alone.await {
                Some(alone) if fs_err::remove_dir_all(&trial.run_dir).is_ok() => admission = alone,
                _ => return Ok((outcome, state)),
            }
        }
    });
    running.await?.map_err(SearchError::CreateRun)
}

/// Waits until there is room for a trial of `scenario`; `None` if `stop` is cancelled first.
pub(crate) async fn admit_trial(
    runner: &Arc<dyn ScenarioRunner>,
    scenario: &LoadedScenario,
    stop: &CancellationToken,
) -> Option<Box<dyn Admission>> {
    let mut plan = scenario.plan.clone();
    forbid_saving(&mut plan);
    stop.run_until_cancelled(runner.admit(&plan, false)).await
}

/// A trial must not overwrite the user's archive.
fn forbid_saving(plan: &mut ScenarioPlan) {
    for network in plan.networks_mut() {
        network.network.data.save = None;
    }
}

/// Returns a new path below `parent` for the directory of a trial.
pub(crate) fn new_run_dir(parent: &Path) -> PathBuf {
    parent.join(format!("{:08x}", rand::random::<u32>()))
}
