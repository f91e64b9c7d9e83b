//! `trialnet shrink`: reduces the faults of a failed chaos run to the smallest schedule that still fails.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, ValueHint};
use trialnet_model::{Capability, Ms, count};
use trialnet_report::exit;
use trialnet_report::run_dir::HOME;
use trialnet_report::ui::{Ui, paint};
use trialnet_search::shrink::{Budget, FailedRun, ShrinkOptions, ShrinkResult, shrink};

use super::context::Context;
use super::jobs::JobsArg;
use super::options::ClusterArgs;
use super::plan::schedule_table;
use super::session::parse_duration;
use crate::error::{CommandError, Result, UsageContext};
use crate::search::TrialRunner;

const OUTPUT_HELP: &str = "choose another file with -o";

#[derive(Clone, Debug, Args)]
pub(crate) struct ShrinkArgs {
    /// The run directory of a failed chaos run (a run of a scenario with `[chaos]`).
    #[arg(value_name = "RUN_DIR", value_hint = ValueHint::DirPath)]
    run_dir: PathBuf,

    /// The file to write; must not exist [default: SCENARIO-smallest.toml].
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    output: Option<PathBuf>,

    /// The finding code to reproduce [default: that of the most severe finding].
    #[arg(long, value_name = "CODE")]
    code: Option<String>,

    /// For how long to try smaller schedules. The smallest one so far is then confirmed and written.
    #[arg(long = "for", value_name = "DURATION", default_value = "30m", value_parser = parse_duration)]
    duration: Ms,

    /// Maximum total number of runs to spend on the search.
    #[arg(long, value_name = "N", default_value = "200")]
    tries: NonZeroUsize,

    /// Number of times to run a reduced fault schedule before concluding that it does not fail.
    #[arg(long, value_name = "N", default_value = "2")]
    repeat: NonZeroUsize,

    #[command(flatten)]
    jobs: JobsArg,

    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Reduces the faults of a failed chaos run and writes them as a scenario. The exit code is 0 only if that scenario
/// reproduced the failure.
pub(super) async fn run(args: &ShrinkArgs, context: Context<'_>) -> Result {
    let ui = context.ui;
    let failure = FailedRun::read(
        &args.run_dir,
        args.code.as_deref(),
        trialnet_chains::Registry::current(),
    )?;
    if args.cluster.is_given() && !failure.plan.backend.has(Capability::Pod) {
        let error = CommandError::usage(format!("{} did not run on a cluster", args.run_dir.display()));
        return Err(error.with_help("a run is shrunk on its own backend, so remove the flags for a cluster"));
    }
    let output = match &args.output {
        Some(output) => output.clone(),
        None => format!("{}-smallest.toml", failure.plan.scenario).into(),
    };
    if output.exists() {
        return Err(CommandError::usage(format!("{} already exists", output.display())).with_help(OUTPUT_HELP));
    }
    let budget = Budget {
        runs: args.tries.get(),
        repeat: args.repeat.get(),
    };
    let run_options = context.run_options(None, args.cluster.flags());
    let options = ShrinkOptions {
        budget,
        time_limit: args.duration.duration(),
        dir: Path::new(HOME).join(format!("shrink-{}", trialnet_run::run_id())),
        runner: Arc::new(TrialRunner::new(run_options, args.jobs.max())),
        stop: context.cancel.stop.clone(),
    };
    ui.err(&format!(
        "shrinking the chaos schedule ({}) of {}, which failed with {}",
        count(failure.schedule.len(), "fault"),
        failure.plan.title(),
        failure.code
    ));
    let smallest = Box::pin(shrink(&failure, &options, ui)).await;
    if options.dir.exists()
        && let Err(error) = fs_err::remove_dir_all(&options.dir)
    {
        ui.err(&format!("{} {error}", paint::warn("left behind:")));
    }
    let smallest = smallest?;
    trialnet_secrets::write_masked(&output, &smallest.text).usage_error(OUTPUT_HELP)?;
    Ok(print_result(&failure, &smallest, &output, ui))
}

/// Describes the scenario in the file `output`, and returns the exit code.
fn print_result(failure: &FailedRun, smallest: &ShrinkResult, output: &Path, ui: &Ui) -> u8 {
    let code = &failure.code;
    ui.out(&format!(
        "kept {} of {}, after {}:",
        count(smallest.schedule.len(), "fault"),
        failure.schedule.len(),
        count(smallest.runs, "run")
    ));
    ui.out(&schedule_table(&smallest.schedule));
    if smallest.removed_nodes > 0 {
        ui.out(&format!("removed {}", count(smallest.removed_nodes, "node")));
    }
    if smallest.is_timed_out {
        ui.out("the time ran out, so a smaller schedule may still fail; raise --for to search on");
    }
    let form = if smallest.steps_only {
        "as ordinary steps"
    } else {
        "as a chaos schedule"
    };
    ui.out(&format!("written to {} {form}", output.display()));
    if smallest.confirmed {
        ui.out(&format!("confirmed: the new scenario fails with {code}"));
        ui.out("its `outcome` expects that failure; remove the key to make it a regression test");
        return exit::PASSED;
    }
    let note = paint::warn("note:");
    ui.err(&format!(
        "{note} the written scenario did not reproduce {code}: the failure is flaky, or --tries was too low"
    ));
    exit::INCONCLUSIVE
}
