//! Explores in the pods of an Indexed Job, and merges the results that they print.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use trialnet_kubernetes::workers::{WorkerJob, WorkerSpec};
use trialnet_report::summary::format_leftovers;
use trialnet_run::RunOptions;
use trialnet_run::backend::kubernetes_options;
use trialnet_search::explore::{Limits, Store, list_programs};
use trialnet_search::generate::{Base, Generator};

use crate::commands::jobs::JobsArg;
use crate::error::{CommandError, Result, UsageContext as _};

/// The path of the base scenario in a pod.
const BASE: &str = "/trialnet/base.toml";

/// Runs `count` pods until a limit is reached. Each draws its own seeds, so the replacement of a lost pod repeats no
/// candidate.
pub(super) async fn explore(
    generator: &Generator,
    options: &RunOptions,
    store: &Store,
    limits: Limits,
    jobs: JobsArg,
    count: usize,
    image: Option<String>,
) -> Result<()> {
    if store.results().outdated_failures().next().is_some() {
        let error = CommandError::usage("--pods cannot run the failures of earlier binaries or files again");
        return Err(error.with_help("resume once without --pods, or choose another directory with --dir"));
    }
    let base = generator.base();
    let files = read_files(base)?;
    let until = limits.deadline.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let shrink_runs = limits.shrink_runs;
    let args = format!("explore {BASE} --dir /tmp/explore {jobs} --shrink-runs {shrink_runs} --worker-until {until}");
    let plans = generator.plans_of_all_versions();
    if image.is_none() {
        let Some(downloaded) = trialnet_run::download_binaries(&plans, &options.cancel).await else {
            return Ok(());
        };
        downloaded?;
    }
    let spec = WorkerSpec {
        count,
        args: args.split(' ').map(str::to_owned).collect(),
        files,
        programs: plans.iter().flat_map(|plan| list_programs(generator, plan)).collect(),
        image,
    };
    let run_id = trialnet_run::run_id();
    let mut job = WorkerJob::new(kubernetes_options(base.plan(), &run_id, &store.scratch_dir(), options));
    let merging = Box::pin(merge_results(&mut job, &spec, store, limits));
    let merged = options.cancel.stop.run_until_cancelled(merging).await;
    if let Some(leftovers) = format_leftovers(&job.remove().await) {
        return Err(CommandError::new(trialnet_report::exit::INFRASTRUCTURE, leftovers));
    }
    merged.unwrap_or(Ok(()))
}

/// Returns the text of the base and of the files that it includes, by their paths in a pod.
fn read_files(base: &Base) -> Result<BTreeMap<PathBuf, String>> {
    let mut files = BTreeMap::from([(BASE.into(), base.text())]);
    for path in base.included_files() {
        // A path such as `a/../b` needs the directory `a`.
        for ancestor in path.ancestors() {
            if ancestor.ends_with("..")
                && let Some(dir) = ancestor.parent()
            {
                files.insert(dir.join(".keep"), String::new());
            }
        }
        let text = fs_err::read_to_string(&path).usage_error("check the files of the base")?;
        files.insert(path, text);
    }
    Ok(files)
}

async fn merge_results(job: &mut WorkerJob, spec: &WorkerSpec, store: &Store, limits: Limits) -> Result<()> {
    let goal = (store.results().candidates() + spec.count).saturating_add(limits.candidates);
    let namespace = job.start(spec, limits.deadline).await?;
    store.print_progress(&format!(
        "created a Job of {} in the namespace {namespace}",
        trialnet_model::count(spec.count, "pod")
    ));
    while let Some(output) = job.read_output().await? {
        store.merge(&output)?;
        if store.results().candidates() >= goal {
            break;
        }
    }
    Ok(())
}
