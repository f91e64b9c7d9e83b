//! Loads scenarios with the chains of this process and the binaries of this host.

use std::path::{Path, PathBuf};

use trialnet_engine::Cancel;
use trialnet_model::error::InfraError;
use trialnet_model::{BackendKind, Plan};
use trialnet_scenario::document::Document;
use trialnet_scenario::{Diagnostics, Inputs, LoadedScenario};
use trialnet_state::Manifest;

use crate::installed::find_installed_version;

/// Loads and validates a scenario file with a single run. Picks a random seed if neither the file nor `seed` sets one.
/// A network that wants no particular version gets the one that is installed.
///
/// # Errors
/// All problems in the file. A `[matrix]` with several runs is an error; use [`load_all`] for such files.
pub fn load(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<LoadedScenario, Diagnostics> {
    trialnet_scenario::single_run(&file.display().to_string(), load_all(file, backend, seed)?)
}

/// Loads and validates a scenario file, and returns its run or each run of its `[matrix]`.
///
/// # Errors
/// All problems in any of the runs.
pub fn load_all(file: &Path, backend: BackendKind, seed: Option<u64>) -> Result<Vec<LoadedScenario>, Diagnostics> {
    trialnet_scenario::load_file_with(file, &host_inputs(None), &validation_options(backend, seed))
}

/// Returns `loaded` for the saved states as they are now. Call it when a run has waited for others, because one of them
/// may have replaced an archive since the validation.
///
/// If the scenario does not fit the new state, it stays unchanged, and its run ends with `infra/saved-state`.
#[must_use]
pub fn reload_saved_states(loaded: LoadedScenario) -> LoadedScenario {
    if !loaded.plan.networks().iter().any(has_replaced_state) {
        return loaded;
    }
    let options = validation_options(loaded.plan.backend(), Some(loaded.plan.seed()));
    let document = Document::of_run(&loaded.text, loaded.plan.first(), loaded.chains).ok();
    let Some(mut plan) = document.and_then(|document| document.to_plan("the scenario", &options).ok()) else {
        return loaded;
    };
    plan.rename(loaded.plan.name());
    for network in plan.networks_mut() {
        network.matrix.clone_from(&loaded.plan.first().matrix);
    }
    let mut reloaded = LoadedScenario { plan, ..loaded.clone() };
    reloaded.keep_lines_of(&loaded);
    reloaded
}

fn has_replaced_state(plan: &Plan) -> bool {
    let current = plan.network.data.from.as_deref().map(Manifest::read);
    matches!(current, Some(Ok(manifest)) if manifest.check_unchanged(plan).is_err())
}

/// Returns the inputs that give a scenario a cluster file, if there is one, and the versions that are installed.
pub fn host_inputs(cluster_file: Option<PathBuf>) -> Inputs {
    Inputs {
        cluster_file,
        find_version: Some(find_installed_version),
        ..Inputs::default()
    }
}

/// Returns the options for validating scenarios against a backend.
pub fn validation_options(backend: BackendKind, seed: Option<u64>) -> trialnet_scenario::Options {
    trialnet_scenario::Options {
        seed,
        backend,
        chains: trialnet_chains::Registry::current(),
    }
}

/// Downloads the binaries that `plans` run, for a command that needs them before any run has started. Returns `None` if
/// the command is interrupted.
pub async fn download_binaries(plans: &[Plan], cancel: &Cancel) -> Option<Result<(), InfraError>> {
    let downloads = async {
        for plan in plans {
            let chain = trialnet_chains::chain_by_name(&plan.network.chain);
            Box::pin(trialnet_engine::download::download_binaries(plan, chain)).await?;
        }
        Ok(())
    };
    cancel.stop.run_until_cancelled(downloads).await
}
