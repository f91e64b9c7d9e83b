//! `trialnet explore`: runs generated scenarios, and shrinks those that fail.

mod pods;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, ValueHint};
use trialnet_host::binary::find_program;
use trialnet_model::{BackendKind, Ms, Plan};
use trialnet_report::exit;
use trialnet_report::run_dir::{HOME, create_git_ignored};
use trialnet_report::table::table;
use trialnet_report::ui::Ui;
use trialnet_run::prerequisites;
use trialnet_search::explore::{CandidateRunner, Limits, Search, Store, hash_inputs};
use trialnet_search::generate::{Generator, MissingMechanism};

use super::context::Context;
use super::jobs::JobsArg;
use super::options::{Backend, ClusterArgs};
use super::scenarios::LoadArgs;
use super::session::parse_duration;
use crate::error::{CommandError, Result};
use crate::search::TrialRunner;

#[derive(Clone, Debug, Args)]
pub(crate) struct ExploreArgs {
    /// The scenario whose network, load and `[explore]` table all candidates start from. Its steps are ignored.
    #[arg(value_name = "BASE", value_hint = ValueHint::FilePath)]
    base: PathBuf,

    /// For how long to start new runs.
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    duration: Ms,

    /// Stop earlier, after this many further candidates.
    #[arg(long, value_name = "N")]
    candidates: Option<NonZeroUsize>,

    /// The directory of the results. An existing exploration is resumed [default: .trialnet/explore/SCENARIO].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,

    #[command(flatten)]
    jobs: JobsArg,

    /// Maximum number of runs to spend on shrinking one failure; 0 also skips the reruns that measure its rate.
    #[arg(long, value_name = "N", default_value = "40")]
    shrink_runs: usize,

    /// The seed of the first run, which each further candidate increments [default: random].
    #[arg(long, value_name = "N", conflicts_with = "pods")]
    seed: Option<u32>,

    /// Print the faults, actions, triggers and settings that candidates can use, and run nothing.
    #[arg(long, conflicts_with_all = ["duration", "candidates", "dir", "jobs", "shrink_runs", "seed", "image"])]
    #[arg(conflicts_with_all = ["context", "cluster", "provider", "kubeconfig", "namespace", "allow_remote"])]
    list: bool,

    /// Where the networks run.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t, conflicts_with = "pods")]
    backend: Backend,

    #[command(flatten)]
    load: LoadArgs,

    /// Explore in an Indexed Job of N pods, each of which runs its networks as processes with its own --jobs, and
    /// merge the results.
    #[arg(long, value_name = "N", help_heading = "Cluster")]
    pods: Option<NonZeroUsize>,

    /// The image of the pods, with `trialnet` and the chain's binaries on its PATH [default: built from those of this
    /// host, on a local cluster].
    #[arg(long, value_name = "IMAGE", requires = "pods", help_heading = "Cluster")]
    // Clap waives a required argument if that conflicts with a given one.
    #[arg(conflicts_with_all = ["seed", "backend"])]
    image: Option<String>,

    /// Run as a pod of --pods until this Unix time: print each result as JSON, and do not fail on a signature.
    #[arg(long, hide = true)]
    worker_until: Option<u32>,

    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: &ExploreArgs, context: Context<'_>) -> Result {
    let ui = context.ui;
    let generator = Arc::new(Box::pin(create_generator(args, context)).await?);
    if args.list {
        ui.out(&format_features(&generator));
        return Ok(exit::PASSED);
    }
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        None => {
            create_git_ignored(Path::new(HOME))?;
            Path::new(HOME).join("explore").join(&generator.base().plan().scenario)
        }
    };
    let store = Store::open(&dir, Arc::clone(&generator), ui.clone(), args.worker_until.is_some())?;
    let mut inputs = hash_inputs(&generator, |name| find_program(name, None).ok());
    // Of the binaries in an image, only the name of that image is known.
    if let Some(image) = &args.image {
        inputs.insert("--image".to_owned(), image.clone());
    }
    store.set_inputs(inputs)?;

    let mut codes = vec![exit::PASSED];
    if let Err(error) = explore(args, generator, &store, context).await {
        if store.results().candidates() == 0 {
            return Err(error);
        }
        // The results so far still get their summary.
        codes.push(error.print(ui));
    }
    if context.cancel.stop.is_cancelled() {
        codes.push(exit::INTERRUPTED);
    }
    if args.worker_until.is_none() {
        codes.extend(print_summary(&store, &dir, ui));
    }
    Ok(exit::worst(codes))
}

async fn create_generator(args: &ExploreArgs, context: Context<'_>) -> Result<Generator> {
    let backend = BackendKind::from(args.backend);
    let scenario = args.load.load_for_session(&args.base, backend, None, context.ui)?;
    let create = |missing| {
        Generator::new(&scenario, missing).map_err(|reason| {
            let message = format!("cannot explore {}: {reason}", args.base.display());
            CommandError::new(exit::SCENARIO_INVALID, message)
        })
    };
    // A mistake in the base is reported before anything is tried in a cluster.
    let complete = create(Vec::new())?;
    let missing = Box::pin(find_missing(args, scenario.plan.first(), context)).await?;
    if missing.is_empty() {
        Ok(complete)
    } else {
        create(missing)
    }
}

/// Tries the mechanisms of faults where the candidates will run, and returns those that do not work.
async fn find_missing(args: &ExploreArgs, plan: &Plan, context: Context<'_>) -> Result<Vec<MissingMechanism>> {
    if args.pods.is_some() {
        // Each pod tries the others.
        return Ok(vec![MissingMechanism {
            is_needed_by: prerequisites::DISK_FAULTS.is_needed_by,
            reason: "the pods of --pods cannot mount a FUSE file system".to_owned(),
        }]);
    }
    // The list names no cluster, and starts no pods.
    if args.list && args.backend.uses_cluster() {
        return Ok(Vec::new());
    }
    if args.backend.uses_cluster() {
        context.ui.err("trying which faults the cluster supports");
    }
    let options = context.run_options(None, args.cluster.flags());
    let trials = Box::pin(prerequisites::try_for(plan, &options, &|_| true)).await;
    if context.cancel.stop.is_cancelled() {
        return Err(CommandError::new(
            exit::INTERRUPTED,
            "interrupted before the first candidate",
        ));
    }
    let mut missing = Vec::new();
    for (prerequisite, result) in trials? {
        let Err(error) = result else { continue };
        if !args.list && args.worker_until.is_none() {
            context.ui.err(&format!("leaving out {}: {error}", prerequisite.name));
        }
        missing.push(MissingMechanism {
            is_needed_by: prerequisite.is_needed_by,
            reason: error.to_string(),
        });
    }
    Ok(missing)
}

fn format_features(generator: &Generator) -> String {
    let mut rows = Vec::new();
    for feature in generator.features() {
        let state = match &feature.unavailable {
            Some(reason) => format!("no: {reason}"),
            None => "yes".to_owned(),
        };
        rows.push([feature.kind.as_str().to_owned(), feature.name.clone(), state]);
    }
    table("", &rows)
}

/// Runs candidates on this host or in pods, until a limit is reached.
async fn explore(args: &ExploreArgs, generator: Arc<Generator>, store: &Store, context: Context<'_>) -> Result<()> {
    let limits = Limits {
        deadline: match args.worker_until {
            Some(seconds) => UNIX_EPOCH + Duration::from_secs(seconds.into()),
            None => SystemTime::now() + args.duration.duration(),
        },
        candidates: args.candidates.map_or(usize::MAX, NonZeroUsize::get),
        shrink_runs: args.shrink_runs,
    };
    let options = context.run_options(None, args.cluster.flags());
    if let Some(count) = args.pods {
        let exploring = pods::explore(
            &generator,
            &options,
            store,
            limits,
            args.jobs,
            count.get(),
            args.image.clone(),
        );
        return Box::pin(exploring).await;
    }
    let runner = CandidateRunner {
        generator,
        scenarios: Arc::new(TrialRunner::new(options, args.jobs.max())),
        stop: context.cancel.stop.clone(),
    };
    Ok(Box::pin(Search::new(&runner, store, limits, args.seed).run()).await?)
}

/// Prints the results in `dir`, and returns an exit code for each reason why the exploration has not passed.
fn print_summary(store: &Store, dir: &Path, ui: &Ui) -> Vec<u8> {
    let results = store.results();
    ui.out(&format!("\n{}", results.summary(dir)));
    let mut codes = Vec::new();
    if results.new_groups().next().is_some() {
        codes.push(exit::SCENARIO_FAILED);
    }
    for failure in results.outdated_failures() {
        ui.err(&format!("{} has not been checked again; resume to do so", failure.id));
        codes.push(exit::INCONCLUSIVE);
    }
    if results.judged() <= results.unjudged() {
        ui.err("too few candidates were judged for the exploration to pass");
        codes.push(exit::INCONCLUSIVE);
    }
    codes
}
