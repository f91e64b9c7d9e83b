//! Finds the session that an earlier `trialnet up` of the same scenario has started.

use trialnet_control::api::{Stage, Status};
use trialnet_control::{RunHandle, is_in_current_project};
use trialnet_host::registry;
use trialnet_kubernetes::provider;
use trialnet_report::stored_run::StoredRun;
use trialnet_scenario::LoadedScenario;
use trialnet_scenario::document::{Document, network_path};
use trialnet_secrets as secrets;

use super::{UpArgs, state};
use crate::error::Result;

/// Returns the run of the current project that has the name, the backend, the cluster and the state directory of
/// `session`. `--owner` and `--dir` ask for a network of one's own, as each test of a suite needs.
pub(super) async fn find(args: &UpArgs, session: &LoadedScenario) -> Result<Option<(RunHandle, Status)>> {
    if args.owner.is_some() || args.dir.is_some() {
        return Ok(None);
    }
    let state_dir = args
        .state
        .as_ref()
        .map(|root| state::locate(root, session.plan.first()));
    let state_dir = state_dir.transpose()?;
    for run in RunHandle::list().await? {
        let info = run.info();
        let is_alike = info.scenario == session.plan.name() && info.backend == session.plan.backend();
        if info.detached
            && is_alike
            && info.state_dirs.first() == state_dir.as_ref()
            && let Ok(status) = run.status().await
            && (state_dir.is_some() || status.directory.as_deref().is_some_and(is_in_current_project))
            && is_in_selected_cluster(args, session, &info.run).await?
        {
            return Ok(Some((run, status)));
        }
    }
    Ok(None)
}

/// Returns whether `run` is in the cluster and the namespace that the flags select, if there are any.
async fn is_in_selected_cluster(args: &UpArgs, session: &LoadedScenario, run: &str) -> Result<bool> {
    if !args.cluster.is_given() {
        return Ok(true);
    }
    let (flags, settings) = (args.cluster.flags(), &session.plan.first().kubernetes);
    let selected = provider::choose_async(settings, &flags).await?;
    let entry = registry::list_runs().into_iter().find(|entry| entry.run == run);
    Ok(entry.and_then(|entry| entry.cluster).is_some_and(|used| {
        used.context == selected.context
            && used.kubeconfig == selected.kubeconfig
            && used.shared_namespace.as_deref() == flags.shared_namespace(settings)
    }))
}

/// Returns whether a run still accepts steps, and was started from the same scenario and parameters as `session`.
pub(super) fn is_unchanged(status: &Status, session: &LoadedScenario, args: &UpArgs) -> bool {
    let Ok(stored) = StoredRun::open(&status.info.run_dir) else {
        return false;
    };
    let settings = |text: &str| {
        let mut document: Document = text.parse().ok()?;
        document.set_seed(0);
        document.remove(&["origin"]);
        for plan in session.plan.networks().iter().filter(|_| args.state.is_some()) {
            document.remove(&network_path(plan, &["data"]));
        }
        document.to_string().parse::<toml::Table>().ok()
    };
    let running = stored.scenario_text().ok().and_then(|text| settings(&text));
    secrets::keep_names(&session.plan);
    status.state == Stage::Running
        && args.seed.is_none_or(|seed| seed == stored.plan.seed())
        && running.is_some_and(|running| Some(running) == settings(&secrets::current().mask_toml(&session.text)))
}
