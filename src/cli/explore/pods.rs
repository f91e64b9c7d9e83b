//! Explores in the pods of an Indexed Job, and merges the results that they print.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::UNIX_EPOCH;

use trialnet_kubernetes::workers::{WorkerJob, WorkerSpec};
use trialnet_model::Plan;
use trialnet_model::definition::spec::Program;
use trialnet_model::plan::explore::Entry;
use trialnet_report::summary::format_leftovers;

use super::runner::Runner;
use super::search::Limits;
use super::store::Store;
use crate::backend::kubernetes_options;
use crate::error::{CommandError, Result, UsageContext as _};

/// The path of the base scenario in a pod.
const BASE: &str = "/trialnet/base.toml";

/// Runs `count` pods until a limit is reached. Each draws its own seeds, so the replacement of a lost pod repeats no
/// candidate.
pub(crate) async fn explore(
    runner: &Runner,
    store: &Store,
    limits: Limits,
    count: usize,
    image: Option<String>,
) -> Result<()> {
    if store.results().outdated_failures().next().is_some() {
        let error = CommandError::usage("--pods cannot run the failures of earlier binaries or files again");
        return Err(error.with_help("resume once without --pods, or choose another directory with --dir"));
    }
    let base = runner.generator.base();
    let mut files = BTreeMap::from([(BASE.into(), base.text())]);
    for path in base.included_files() {
        // A path such as `a/../b` needs the directory `a`.
        for dir in path
            .ancestors()
            .filter(|ancestor| ancestor.ends_with(".."))
            .filter_map(Path::parent)
        {
            files.insert(dir.join(".keep"), String::new());
        }
        files.insert(
            path.clone(),
            fs_err::read_to_string(path).usage_error("check the files of the base")?,
        );
    }
    let until = limits.deadline.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let Limits { jobs, shrink_runs, .. } = limits;
    let args =
        format!("explore {BASE} --dir /tmp/explore --jobs {jobs} --shrink-runs {shrink_runs} --worker-until {until}");
    let plans: Vec<_> = runner.generator.plans_of_all_versions().into_iter().collect();
    if image.is_none() {
        let Some(downloaded) = crate::run::download_binaries(&plans, &runner.options.cancel).await else {
            return Ok(());
        };
        downloaded?;
    }
    let spec = WorkerSpec {
        count,
        args: args.split(' ').map(str::to_owned).collect(),
        files,
        programs: plans.iter().flat_map(list_programs).collect(),
        image,
    };
    let run_id = crate::run::run_id();
    let mut job = WorkerJob::new(kubernetes_options(
        base.plan(),
        &run_id,
        &store.scratch_dir(),
        &runner.options,
    ));
    let merged = runner
        .options
        .cancel
        .stop
        .run_until_cancelled(Box::pin(merge_results(&mut job, &spec, store, limits)))
        .await;
    if let Some(leftovers) = format_leftovers(&job.remove().await) {
        return Err(CommandError::new(trialnet_report::exit::INFRASTRUCTURE, leftovers));
    }
    merged.unwrap_or(Ok(()))
}

async fn merge_results(job: &mut WorkerJob, spec: &WorkerSpec, store: &Store, limits: Limits) -> Result<()> {
    let goal = (store.results().candidates() + spec.count).saturating_add(limits.candidates);
    let namespace = job.start(spec, limits.deadline).await?;
    store.print_progress(&format!(
        "created a Job of {} in the namespace {namespace}",
        trialnet_model::count(spec.count, "pod")
    ));
    while let Some(output) = job.read_output().await? {
        for entry in output
            .lines()
            .filter_map(|line| serde_json::from_str::<Entry>(line).ok())
        {
            store.add(&entry)?;
        }
        if store.results().candidates() >= goal {
            break;
        }
    }
    Ok(())
}

/// Returns the programs of the versions and services of a plan.
pub(super) fn list_programs(plan: &Plan) -> Vec<Program> {
    let versions = trialnet_chains::chain_by_name(&plan.network.chain).plan_programs(plan);
    let named = versions.into_iter().flat_map(|(_, programs)| programs).flatten();
    named.map(|(_, program)| program).collect()
}
