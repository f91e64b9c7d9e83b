//! `trialnet run`: runs scenarios sequentially or concurrently, once or repeatedly.

use std::collections::VecDeque;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum, ValueHint};
use tokio::task::{JoinSet, spawn_blocking};
use trialnet_model::env;
use trialnet_model::record::Event;
use trialnet_model::verdict::Verdict;
use trialnet_report::compare::RunMetrics;
use trialnet_report::describe::count;
use trialnet_report::markdown;
use trialnet_report::repeated;
use trialnet_report::run_dir::{RunDirAllocator, relative_path};
use trialnet_report::summary::{format_leftovers, summarize_runs};
use trialnet_report::terminal::Terminal;
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::{Diagnostics, LoadedScenario};

use super::context::Context;
use super::load::{FileRun, LoadArgs, print_diagnostics};
use super::options::{Backend, ClusterArgs};
use super::shard::Shard;
use super::status::render_with_commands;
use super::watch;
use crate::detached::{self, DEFAULT_LIFETIME, Detached, Detachment};
use crate::error::UsageContext as _;
use crate::error::{CommandError, Result};
use crate::exit;
use crate::run::{self, Mode, RunOptions, RunOutcome};

#[derive(Clone, Debug, Args)]
pub(crate) struct RunArgs {
    /// Scenario files, or directories to search recursively for *.toml.
    #[arg(required = true, value_name = "FILES", value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,

    #[command(flatten)]
    load: LoadArgs,

    /// Split the runs into N parts, and run part I. Give every part the same files.
    #[arg(long, value_name = "I/N")]
    shard: Option<Shard>,

    /// Number of scenarios to run concurrently.
    #[arg(long, short, value_name = "N", default_value = "1")]
    jobs: NonZeroUsize,

    /// Run each scenario N times, then report the pass rate and the spread of timings. Each repetition gets a new
    /// random seed, unless --seed or the file sets one.
    #[arg(long, value_name = "N")]
    repeat: Option<NonZeroUsize>,

    /// Repeat the scenarios until one does not pass; with --repeat, at most N times.
    #[arg(long)]
    until_fail: bool,

    /// Where the networks run.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Seed for all random choices; the same seed selects the same targets. Overrides the file's seed and all seeds of
    /// a `[matrix]` [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The run directory, which must be new or empty; with several runs, their parent directory [default: under
    /// .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    run_dir: Option<PathBuf>,

    /// When to keep node data in the run directory after the run (local backend only). Logs are always kept. To keep a
    /// whole network, on any backend, use --hold.
    #[arg(long, value_enum, value_name = "WHEN", default_value_t)]
    keep: Keep,

    /// When to leave the network running after the verdict, with its faults, for `status`, `logs` and `exec`. It is
    /// removed by `trialnet down`, or after 24 hours.
    #[arg(long, value_enum, value_name = "WHEN", default_value_t)]
    hold: Hold,

    /// Do not start further scenarios once a scenario has not passed.
    #[arg(long)]
    fail_fast: bool,

    /// Serve a live report on localhost and print its URL; without PORT, use any free port.
    #[arg(long, value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    serve: Option<u16>,

    /// Append a Markdown table of the verdicts to this file, such as the summary of a CI job.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    markdown: Option<PathBuf>,
    /// Print how long each stage of the run took, such as loading images and starting containers.
    #[arg(long)]
    timings: bool,
    /// Exit only when the namespace and its volumes are gone, instead of when its pods are deleted.
    #[arg(long, help_heading = "Cluster")]
    wait: bool,
    /// Create a kind cluster for this run, and delete it afterwards. With --cluster, create that cluster only if it is
    /// missing, and keep it for later runs.
    #[arg(long, conflicts_with_all = ["context", "allow_remote", "namespace"], help_heading = "Cluster")]
    create: bool,

    #[command(flatten)]
    cluster: ClusterArgs,
}

/// When to keep node data after a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Keep {
    /// Always delete the data.
    #[default]
    Never,
    /// Keep the data unless the run passed or was interrupted.
    OnFailure,
    /// Always keep the data.
    Always,
}

/// When to leave the network of a run up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Hold {
    /// Always remove the network.
    #[default]
    Never,
    /// Leave the network up after a failure of the chain or an infrastructure error.
    OnFailure,
}

/// Runs scenarios and returns the worst exit code.
pub(super) async fn run(args: &RunArgs, context: Context<'_>) -> Result {
    let Context { ui, cancel, .. } = context;
    let mut options = run_options(args, context)?;
    // Validate all files first, so that a typo in the last one is reported before the first one runs.
    let mut runs = args.load.load(&args.files, args.backend.into(), args.seed, ui)?;
    if let Some(shard) = args.shard {
        let total = count(runs.len(), "run");
        runs = shard.select(runs);
        ui.err(&format!("this shard has {} of {total}", runs.len()));
    }
    Box::pin(ensure_named_cluster(args, &mut options, &runs, context)).await?;
    append_markdown(args, markdown::HEADER)?;
    let default_times = if args.until_fail { usize::MAX } else { 1 };
    let mut times = args.repeat.map_or(default_times, NonZeroUsize::get);
    let is_repeated = times > 1;
    let prefix_lines = runs.len() > 1 || (is_repeated && args.jobs.get() > 1);
    let mut run_dirs = (args.run_dir.as_ref()).map(|dir| RunDirAllocator::new(dir, runs.len() > 1 || is_repeated));
    let mut waiting = VecDeque::from(runs.clone());
    let (mut repetition, mut worst) = (1, exit::PASSED);
    let (mut running, mut reports, mut metrics) = (JoinSet::new(), Vec::new(), Vec::new());
    loop {
        let stop = cancel.stop.is_cancelled() || ((args.fail_fast || args.until_fail) && worst != exit::PASSED);
        while running.len() < args.jobs.get() && !stop {
            if waiting.is_empty() && repetition < times {
                repetition += 1;
                match runs.iter().map(|run| reload(run, args)).collect() {
                    Ok(reloaded) => waiting = reloaded,
                    Err(diagnostics) => {
                        print_diagnostics(&diagnostics, ui);
                        (worst, times) = (exit::worst([worst, exit::SCENARIO_INVALID]), repetition);
                    }
                }
            }
            let Some((file, loaded)) = waiting.pop_front() else {
                break;
            };
            let mut shown_plan = loaded.plan.clone();
            for network in shown_plan.networks_mut() {
                network.kubernetes.namespace = options.cluster.shared_namespace(&network.kubernetes).map(str::to_owned);
            }
            if is_repeated {
                shown_plan.rename(&format!("{} #{repetition}", loaded.plan.name()));
            }
            let mut terminal = Terminal::new(ui, &shown_plan, &file, prefix_lines);
            if args.timings {
                terminal.show_timings();
            }
            let run_dir = run_dirs.as_mut().map(|dirs| dirs.allocate(loaded.plan.name()));
            let options = RunOptions {
                run_dir,
                ..options.clone()
            };
            running.spawn(Box::pin(run_one(
                loaded,
                options,
                terminal,
                args.hold,
                args.serve,
                ui.clone(),
            )));
        }
        let exit_code = match running.join_next().await {
            None => break,
            Some(Err(_panic)) => exit::INTERNAL_ERROR,
            Some(Ok(Err(error))) => error.print(ui),
            Some(Ok(Ok(outcome))) => {
                if let Err(error) = append_markdown(args, &markdown::row(&outcome.report)) {
                    error.print(ui);
                }
                let (exit_code, run_dir) = (exit::for_report(&outcome.report), relative_path(&outcome.run_dir));
                match is_repeated {
                    // Reading the records must not delay the concurrent runs.
                    true => metrics.extend(spawn_blocking(move || RunMetrics::read(&run_dir)).await),
                    false => reports.push((run_dir, outcome.report)),
                }
                exit_code
            }
        };
        worst = exit::worst([worst, exit_code]);
    }
    if !waiting.is_empty() {
        ui.err(&format!("{} not started", count(waiting.len(), "scenario")));
    }
    if cancel.stop.is_cancelled() && (!waiting.is_empty() || repetition < times) {
        worst = exit::worst([worst, exit::INTERRUPTED]);
    }
    if is_repeated {
        let metrics: Vec<_> = metrics.into_iter().flatten().flatten().collect();
        ui.out(&format!("\n{}", repeated::summary(&metrics)));
    } else if reports.len() > 1 {
        ui.out(&format!("\n{}", summarize_runs(&reports)));
    }
    Ok(worst)
}

/// With `--create --cluster NAME`, creates that kind cluster unless it exists, and makes `options` use it.
async fn ensure_named_cluster(
    args: &RunArgs,
    options: &mut RunOptions,
    runs: &[FileRun],
    context: Context<'_>,
) -> Result<()> {
    let flags = &mut options.cluster;
    let (Backend::Kubernetes, true, Some(name), Some((_, run))) =
        (args.backend, flags.create, &flags.cluster, runs.first())
    else {
        return Ok(());
    };
    let announce = || {
        context.ui.err(&format!(
            "creating the kind cluster {name}; `kind delete cluster --name {name}` removes it"
        ))
    };
    let created = trialnet_kubernetes::provider::ensure_kept(name, &run.plan.first().kubernetes, announce).await;
    flags.kubeconfig = Some(created.map_err(CommandError::from)?);
    flags.create = false;
    Ok(())
}

/// Appends text to the file that `--markdown` names, if any.
fn append_markdown(args: &RunArgs, text: &str) -> Result<()> {
    let Some(path) = &args.markdown else { return Ok(()) };
    let file = fs_err::OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .usage_error("choose a writable file for --markdown")
}

/// Returns the options that all runs of this `trialnet run` command share. Fails if `--keep` is used with Kubernetes.
fn run_options(args: &RunArgs, context: Context<'_>) -> Result<RunOptions> {
    if args.backend == Backend::Kubernetes && args.keep != Keep::Never {
        let message = "--keep works only on the local backend: in a cluster, node data is deleted with the namespace";
        let help = "use `--hold on-failure` to keep a network for inspection";
        return Err(CommandError::usage(message).with_help(help));
    }
    let mut options = context.run_options(None, args.cluster.flags());
    options.cluster.create = args.create;
    options.cluster.background_deletion = !args.wait;
    options.keep = match args.keep {
        Keep::Never => trialnet_engine::Keep::Never,
        Keep::OnFailure => trialnet_engine::Keep::OnFailure,
        Keep::Always => trialnet_engine::Keep::Always,
    };
    Ok(options)
}

/// Parses a run's scenario text again for the next repetition, which gets a new seed unless one is set.
fn reload((file, loaded): &FileRun, args: &RunArgs) -> std::result::Result<FileRun, Diagnostics> {
    let options = run::options(args.backend.into(), args.seed);
    let runs = trialnet_scenario::load_all_text(&file.display().to_string(), &loaded.text, &options)?;
    let same = runs.into_iter().find(|run| run.plan.name() == loaded.plan.name());
    Ok((file.clone(), same.unwrap_or_else(|| loaded.clone())))
}

/// Runs a scenario and shows its progress in the terminal and, with a `port`, as a live report.
async fn run_one(
    loaded: LoadedScenario,
    options: RunOptions,
    mut terminal: Terminal,
    hold: Hold,
    port: Option<u16>,
    ui: Ui,
) -> Result<RunOutcome> {
    let mut server = None;
    let keeps_data = options.keep != trialnet_engine::Keep::Never;
    // The events of several networks come with the paths `RUN_DIR/networks/NAME`.
    let depth = if loaded.plan.is_combined() { 2 } else { 0 };
    let show = |run_dir: &Path, event: &Event| {
        if let Some((port, run_dir)) = port.zip(run_dir.ancestors().nth(depth)) {
            server.get_or_insert_with(|| tokio::spawn(watch::serve_live_report(run_dir.to_owned(), port, ui.clone())));
        }
        terminal.event(run_dir, event);
    };
    let archives = Vec::from_iter(
        loaded
            .plan
            .networks()
            .iter()
            .filter_map(|plan| plan.network.data.save.clone()),
    );
    let outcome = match hold {
        Hold::Never => Box::pin(run::run(loaded, options, show))
            .await
            .map_err(CommandError::during_run),
        Hold::OnFailure => Box::pin(run_and_hold(loaded, options, show, &ui)).await,
    };
    if let Some(server) = server
        && let Err(panic) = server.await
    {
        tracing::warn!("the live report task failed: {panic}");
    }
    let outcome = outcome?;
    let homes = relative_path(&outcome.run_dir.join("homes"));
    if keeps_data && homes.is_dir() {
        ui.err(&format!("the nodes' data is kept in {}", homes.display()));
    }
    for archive in archives {
        let result = if outcome.report.verdict == Verdict::Passed {
            "saved"
        } else {
            "did not save"
        };
        ui.err(&format!(
            "{result} the network's state to {}",
            relative_path(&archive).display()
        ));
    }
    print_leftovers(&outcome.leftovers, &ui);
    Ok(outcome)
}

/// Runs a scenario in a detached process. If it fails, prints how to reach its network.
async fn run_and_hold(
    loaded: LoadedScenario,
    options: RunOptions,
    show: impl FnMut(&Path, &Event),
    ui: &Ui,
) -> Result<RunOutcome> {
    let detachment = Detachment {
        mode: Mode::HoldOnFailure,
        lifetime: DEFAULT_LIFETIME,
        owner: None,
    };
    match Box::pin(detached::start(loaded, options, detachment, show)).await? {
        Detached::Held(run, outcome) => {
            match run.status().await {
                Ok(status) => ui.out(&format!("\n{}", render_with_commands(&status))),
                Err(error) => ui.error(&error, None),
            }
            Ok(*outcome)
        }
        Detached::Ended(outcome) => Ok(*outcome),
        Detached::Ready(_) => unreachable!("only a session reports that it is ready"),
    }
}

/// Prints the resources that teardown could not remove, if there are any.
pub(super) fn print_leftovers(leftovers: &[String], ui: &Ui) {
    if let Some(text) = format_leftovers(leftovers) {
        ui.err(&paint::bad(&text));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use trialnet_report::ui::Color;

    use super::*;
    use crate::commands::{Cli, Command};

    #[test]
    fn parses_run_arguments() {
        let line = "trialnet run a.toml scenarios -j 4 --keep on-failure --seed 7 --fail-fast --color never";
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        assert_eq!(cli.color, Color::Never);
        let Command::Run(args) = cli.command else {
            panic!("not run")
        };
        assert_eq!(args.files, ["a.toml", "scenarios"].map(PathBuf::from));
        assert_eq!((args.jobs.get(), args.seed, args.keep), (4, Some(7), Keep::OnFailure));
        assert!(args.fail_fast && args.run_dir.is_none());
    }
}
