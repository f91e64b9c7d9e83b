//! Creates and deletes the kind cluster that the runs of a suite share with `--create`.

use trialnet_kubernetes::SuiteCluster;
use trialnet_model::Capability;
use trialnet_model::sync::lock;
use trialnet_report::ui::Ui;
use trialnet_run::RunOptions;

use super::attempt::{QueuedRun, SharedJournal};
use super::{Hold, RunArgs, print_leftovers, queue};
use crate::error::CommandError;

/// Calls [`queue::run_all`], with one cluster for all runs if they need one created. Returns the worst exit code.
pub(super) async fn run_all(
    args: &RunArgs,
    runs: &[QueuedRun],
    options: &RunOptions,
    journal: &SharedJournal,
    ui: &Ui,
) -> u8 {
    // A held network outlives the command, so it needs a cluster of its own.
    let shares_cluster = options.cluster.create && args.hold == Hold::Never;
    let first = runs.iter().find(|run| run.loaded.plan.backend().has(Capability::Pod));
    let (true, Some(first)) = (shares_cluster, first) else {
        return Box::pin(queue::run_all(args, runs, options, journal, ui)).await;
    };
    let settings = &first.loaded.plan.first().kubernetes;
    let dir = lock(journal).dir().to_owned();
    let id = trialnet_run::run_id();
    let cluster = match SuiteCluster::reserve(settings, &options.cluster, &options.exe, &dir, id).await {
        Ok(cluster) => cluster,
        Err(error) => return CommandError::from(error).print(ui),
    };
    ui.err("creating a kind cluster for the suite");
    let created = options
        .cancel
        .stop
        .run_until_cancelled(Box::pin(cluster.create()))
        .await;
    let exit_code = match created.transpose() {
        // After a signal there is no cluster, and the queue starts no run.
        Ok(created) => {
            let mut options = options.clone();
            options.cluster.suite_cluster = created;
            Box::pin(queue::run_all(args, runs, &options, journal, ui)).await
        }
        Err(error) => CommandError::from(error).print(ui),
    };
    print_leftovers(&cluster.delete().await, ui);
    exit_code
}
