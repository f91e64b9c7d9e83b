//! `trialnet run`: runs scenarios sequentially or concurrently, once or repeatedly.

use std::collections::VecDeque;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, ValueEnum, ValueHint};
use futures::FutureExt as _;
use serde_json::json;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::Instant;
use trialnet_model::plan::secrets;
use trialnet_model::record::Event;
use trialnet_model::verdict::Verdict;
use trialnet_model::{ScenarioPlan, count, env};
use trialnet_report::compare::RunMetrics;
use trialnet_report::run_dir::{self, RunDirAllocator, relative_path};
use trialnet_report::suite::{Attempt, NotRun, RunResult, Suite};
use trialnet_report::summary::{Layout, format_leftovers};
use trialnet_report::terminal::{Terminal, Verbosity};
use trialnet_report::text::prefixed;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{exit, markdown, repeated};
use trialnet_run::detached::{DEFAULT_LIFETIME, Detached, Detachment};
use trialnet_run::{Mode, RunOptions, RunOutcome, detached};
use trialnet_scenario::{Diagnostics, LoadedScenario};
use trialnet_tasks as tasks;

use super::context::{Context, print_json};
use super::options::{Backend, ClusterArgs, CreateArg};
use super::scenarios::{FileRun, LoadArgs, print_diagnostics};
use super::shard::Shard;
use super::status::render_with_commands;
use super::watch;
use crate::error::UsageContext as _;
use crate::error::{CommandError, Result};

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

    /// Run a scenario again, up to N times, after an infrastructure error or an inconclusive result (exit codes 96 and
    /// 102). A run that then succeeds is reported as flaky. A failure of the chain is never retried.
    #[arg(long, value_name = "N", default_value = "0", conflicts_with = "hold")]
    retries: usize,

    /// Where the networks run.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Seed for all random choices; the same seed selects the same targets. Overrides the file's seed and all seeds of
    /// a `[matrix]` [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The run directory, which must be new or empty. With several runs or --retries, the directory that gets their
    /// directories, index.html and junit.xml [default: under .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,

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

    /// Print every event, every check and the time of each stage, instead of one line per step.
    #[arg(long, short)]
    verbose: bool,

    /// Print the results as JSON to stdout, and everything else to stderr.
    #[arg(long)]
    json: bool,

    /// Exit only when the namespace and its volumes are gone, instead of when its pods are deleted.
    #[arg(long, help_heading = "Cluster")]
    wait: bool,

    #[command(flatten)]
    create: CreateArg,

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
    let json_ui = context.ui;
    let ui = &if args.json {
        json_ui.without_stdout()
    } else {
        json_ui.clone()
    };
    let context = Context { ui, ..context };
    let mut options = run_options(args, context)?;
    // Validate all files first, so that a typo in the last one is reported before the first one runs.
    let mut runs = args.load.load(&args.files, args.backend.into(), args.seed, ui)?;
    // The layout of the directory must not depend on how many runs a shard gets, or on whether a run is retried.
    let is_suite = runs.len() > 1 || args.repetitions() > 1 || args.retries > 0 || args.shard.is_some();
    if let Some(shard) = args.shard {
        let total = count(runs.len(), "run");
        runs = shard.select(runs);
        ui.err(&format!("this shard has {} of {total}", runs.len()));
    }
    if let Some((_, run)) = runs.first() {
        options.cluster = Box::pin(args.create.apply(options.cluster, run.plan.first(), context.ui)).await?;
    }
    append_markdown(args, markdown::HEADER)?;
    let (exit_code, results, not_run) = match runs.first() {
        _ if is_suite => {
            let (exit_code, suite) = Box::pin(run_suite(args, &runs, &options, ui)).await?;
            (exit_code, suite.results, suite.not_run)
        }
        Some(only) => {
            options.run_dir.clone_from(&args.dir);
            let queued = QueuedRun::new(only.clone(), &runs, None);
            let result = Box::pin(run_once(queued, options, args.clone(), false, ui.clone())).await?;
            publish_result(args, &result, ui);
            (
                exit::for_outcome(&result.plan, &result.last.report),
                vec![result],
                Vec::new(),
            )
        }
        None => (exit::PASSED, Vec::new(), Vec::new()),
    };
    if args.json {
        let runs: Vec<_> = results.iter().map(RunResult::to_json).collect();
        print_json(
            json_ui,
            &json!({ "exit_code": exit_code, "runs": runs, "not_run": not_run }),
        );
    }
    Ok(exit_code)
}

impl RunArgs {
    /// Returns how often each scenario runs at most; `usize::MAX` for no limit.
    fn repetitions(&self) -> usize {
        let default = if self.until_fail { usize::MAX } else { 1 };
        self.repeat.map_or(default, NonZeroUsize::get)
    }
}

/// A run that waits for its next attempt.
#[derive(Clone)]
struct QueuedRun {
    /// See [`RunResult::name`].
    name: String,
    file: PathBuf,
    loaded: LoadedScenario,
    retried: Vec<Attempt>,
}

impl QueuedRun {
    /// Queues one of the runs `all`.
    fn new((file, loaded): FileRun, all: &[FileRun], repetition: Option<usize>) -> Self {
        let name = loaded.plan.name();
        let is_ambiguous = (all.iter()).any(|(other, run)| run.plan.name() == name && *other != file);
        let place = prefixed(" in ", is_ambiguous.then(|| file.display()));
        Self {
            name: format!("{name}{place}{}", prefixed(" #", repetition)),
            file,
            loaded,
            retried: Vec::new(),
        }
    }
}

/// Runs `runs` with their repetitions and retries, and prints a line for each. Returns the worst exit code.
async fn run_suite(args: &RunArgs, runs: &[FileRun], options: &RunOptions, ui: &Ui) -> Result<(u8, Suite)> {
    let (started, mut times) = (Instant::now(), args.repetitions());
    let mut suite = create_suite(args)?;
    let mut run_dirs = RunDirAllocator::new(&suite.dir);
    let total = runs.len().checked_mul(times).filter(|_| times < usize::MAX);
    let number = (times > 1).then_some(1);
    let mut waiting: VecDeque<_> = runs
        .iter()
        .map(|run| QueuedRun::new(run.clone(), runs, number))
        .collect();
    let (mut repetition, mut worst, mut running) = (1, exit::PASSED, JoinSet::new());
    let is_cancelled = || options.cancel.stop.is_cancelled();
    loop {
        let stop = is_cancelled() || ((args.fail_fast || args.until_fail) && worst != exit::PASSED);
        while running.len() < args.jobs.get() {
            if waiting.is_empty() && repetition < times && !stop {
                repetition += 1;
                let reloaded = runs
                    .iter()
                    .map(|run| Ok(QueuedRun::new(reload(run, args)?, runs, Some(repetition))));
                match reloaded.collect() {
                    Ok(reloaded) => waiting = reloaded,
                    Err(diagnostics) => {
                        print_diagnostics(&diagnostics, ui);
                        let (name, error) = (format!("repetition {repetition}"), Some(diagnostics.summary()));
                        suite.not_run.push(NotRun { name, error });
                        (worst, times) = (exit::worst([worst, exit::SCENARIO_INVALID]), repetition);
                    }
                }
            }
            // A run that has been promised a retry gets it.
            let Some(queued) = waiting.pop_front_if(|queued| !stop || !queued.retried.is_empty()) else {
                break;
            };
            let run_dir = Some(run_dirs.allocate(queued.loaded.plan.name()));
            let options = RunOptions {
                run_dir,
                ..options.clone()
            };
            let attempt = Box::pin(run_once(queued.clone(), options, args.clone(), true, ui.clone()));
            let panicked = |_| Err(CommandError::new(exit::INTERNAL_ERROR, "the run has panicked"));
            running.spawn(async move {
                (
                    AssertUnwindSafe(attempt).catch_unwind().await.unwrap_or_else(panicked),
                    queued,
                )
            });
        }
        let exit_code = match running.join_next().await {
            None => break,
            Some(Err(_panic)) => exit::INTERNAL_ERROR,
            Some(Ok((Err(error), queued))) => {
                let (name, message) = (queued.name, Some(error.to_string()));
                suite.not_run.push(NotRun { name, error: message });
                error.print(ui)
            }
            Some(Ok((Ok(result), mut queued))) => {
                let (exit_code, position) = (
                    exit::for_outcome(&result.plan, &result.last.report),
                    format_position(&suite, total),
                );
                if exit::is_retryable(exit_code) && result.retried.len() < args.retries && !is_cancelled() {
                    ui.out(&result.format_retry_line(&position, ui.width()));
                    queued.retried.push(result.last);
                    waiting.push_front(queued);
                    continue;
                }
                ui.out(&result.format_line(&position, ui.width()));
                publish_result(args, &result, ui);
                suite.results.push(result);
                exit_code
            }
        };
        worst = exit::worst([worst, exit_code]);
    }
    if is_cancelled() && (!waiting.is_empty() || repetition < times) {
        worst = exit::worst([worst, exit::INTERRUPTED]);
    }
    suite.not_run.extend(
        waiting
            .into_iter()
            .map(|QueuedRun { name, .. }| NotRun { name, error: None }),
    );
    if let Err(error) = suite.write_reports() {
        worst = exit::worst([worst, CommandError::during_run(error.into()).print(ui)]);
    }
    print_suite(args, &suite, ui).await;
    ui.out(&format!("\n{}", suite.format_totals(started.elapsed(), ui.width())));
    Ok((worst, suite))
}

/// Creates the directory of a suite, and makes it the latest.
fn create_suite(args: &RunArgs) -> Result<Suite> {
    let default = || run_dir::default_path(Path::new(""), "suite", SystemTime::now(), &trialnet_run::run_id());
    let dir = args
        .dir
        .clone()
        .map_or_else(default, Ok)
        .map_err(CommandError::during_run)?;
    run_dir::create_empty(&dir).map_err(CommandError::during_run)?;
    link_latest(&dir);
    Ok(Suite {
        dir,
        results: Vec::new(),
        not_run: Vec::new(),
    })
}

/// Formats the counter of the next result, such as ` 3/12`. `total` is `None` if the runs repeat until one fails.
fn format_position(suite: &Suite, total: Option<usize>) -> String {
    let number = suite.results.len() + suite.not_run.len() + 1;
    match total.map(|total| total.to_string()) {
        Some(total) => format!("{number:>width$}/{total}", width = total.len()),
        None => number.to_string(),
    }
}

/// Prints the failures of a suite in full and, for repeated runs, their statistics.
async fn print_suite(args: &RunArgs, suite: &Suite, ui: &Ui) {
    let layout = if args.verbose {
        Layout::full(ui)
    } else {
        Layout::brief(ui)
    };
    for failure in suite.format_failures(layout) {
        ui.out(&format!("\n{failure}"));
    }
    if args.repetitions() > 1 {
        let dirs: Vec<_> = suite.results.iter().map(|result| result.last.dir.clone()).collect();
        let read_all = move || dirs.iter().flat_map(|dir| RunMetrics::read(dir)).flatten().collect();
        let metrics: Vec<_> = spawn_blocking(read_all).await.unwrap_or_default();
        ui.out(&format!("\n{}", repeated::summary(&metrics)));
    }
}

/// Makes `dir` the latest run. The link is a convenience, so an error does not affect the run.
fn link_latest(dir: &Path) {
    if let Err(error) = run_dir::link_latest(Path::new(""), dir) {
        tracing::warn!("cannot update {}: {error}", run_dir::LATEST);
    }
}

/// Returns a function that is given the directory of each event of a run of `plan`. At the first event, it calls
/// `on_start` with the directory of the whole run.
fn at_first_event<F: FnOnce(&Path)>(plan: &ScenarioPlan, on_start: F) -> impl FnMut(&Path) + use<F> {
    // The events of several networks come with the paths `RUN_DIR/networks/NAME`.
    let depth = if plan.is_combined() { 2 } else { 0 };
    let mut on_start = Some(on_start);
    move |event_dir| {
        if let Some((on_start, run_dir)) = on_start.take().zip(event_dir.ancestors().nth(depth)) {
            on_start(run_dir);
        }
    }
}

/// Returns a function that is given the directory of each event of a run of `plan`, and makes that run the latest.
pub(super) fn link_latest_at_start(plan: &ScenarioPlan) -> impl FnMut(&Path) + use<> {
    at_first_event(plan, link_latest)
}

/// Adds a result to the Markdown table, and to the annotations of a CI job.
fn publish_result(args: &RunArgs, result: &RunResult, ui: &Ui) {
    if let Some(annotation) = result.to_annotation() {
        ui.annotate(&annotation);
    }
    if let Err(error) = append_markdown(args, &markdown::row(result)) {
        error.print(ui);
    }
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
    if args.backend.uses_cluster() && args.keep != Keep::Never {
        let message = "--keep works only on the local backend: in a cluster, node data is deleted with the namespace";
        let help = "use `--hold on-failure` to keep a network for inspection";
        return Err(CommandError::usage(message).with_help(help));
    }
    let mut options = context.run_options(None, args.cluster.flags());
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
    let options = trialnet_run::validation_options(args.backend.into(), args.seed);
    let runs = trialnet_scenario::load_all_text(&file.display().to_string(), &loaded.text, &options)?;
    let same = runs.into_iter().find(|run| run.plan.name() == loaded.plan.name());
    let mut reloaded = same.unwrap_or_else(|| loaded.clone());
    reloaded.keep_lines_of(loaded);
    Ok((file.clone(), reloaded))
}

/// Makes one attempt at a run, and shows its progress in the terminal and, with `--serve`, as a live report.
async fn run_once(
    queued: QueuedRun,
    options: RunOptions,
    args: RunArgs,
    is_in_suite: bool,
    ui: Ui,
) -> Result<RunResult> {
    let QueuedRun {
        name,
        file,
        loaded,
        retried,
    } = queued;
    let mut shown_plan = secrets::mask_plan(&loaded.plan);
    for network in shown_plan.networks_mut() {
        network.kubernetes.namespace = options.cluster.shared_namespace(&network.kubernetes).map(str::to_owned);
    }
    shown_plan.rename(&name);
    let is_verbose = args.verbose;
    let mut terminal = Terminal::new(
        &ui,
        &shown_plan,
        &file,
        Verbosity {
            is_verbose,
            is_in_suite,
        },
    );
    let mut server = None;
    let keeps_data = options.keep != trialnet_engine::Keep::Never;
    let mut note_event = at_first_event(&loaded.plan, |run_dir| {
        if !is_in_suite {
            link_latest(run_dir);
        }
        let serve = |port| tasks::spawn(watch::serve_live_report(run_dir.to_owned(), port, ui.clone()));
        server = args.serve.map(serve);
    });
    let show = |run_dir: &Path, event: &Event| {
        note_event(run_dir);
        terminal.event(run_dir, event);
    };
    let archives: Vec<_> = loaded
        .plan
        .networks()
        .iter()
        .filter_map(|plan| plan.network.data.save.clone())
        .collect();
    let outcome = match args.hold {
        Hold::Never => Box::pin(trialnet_run::run(loaded, options, show))
            .await
            .map_err(CommandError::during_run),
        Hold::OnFailure => Box::pin(run_and_hold(loaded, options, show, &ui)).await,
    };
    drop(note_event);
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
    let RunOutcome { report, run_dir, .. } = outcome;
    if !is_in_suite {
        terminal.print_summary(&report, &run_dir);
    }
    let dir = relative_path(&run_dir);
    Ok(RunResult {
        name,
        file,
        plan: terminal.final_plan(&report),
        retried,
        last: Attempt { dir, report },
    })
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
        assert!(args.fail_fast && args.dir.is_none());
    }
}
