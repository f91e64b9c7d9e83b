//! `trialnet run`: runs scenarios sequentially or concurrently, once or repeatedly.

mod attempt;
mod checksums;
mod cluster;
mod queue;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use clap::{Args, ValueEnum, ValueHint};
use itertools::Itertools as _;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use trialnet_host::env;
use trialnet_model::sync::lock;
use trialnet_model::{Capability, ScenarioPlan, count};
use trialnet_report::compare::RunMetrics;
use trialnet_report::run_dir;
use trialnet_report::suite::{Journal, OWN_DIR, RunResult, SelectedRun, Suite, SuiteEnd};
use trialnet_report::summary::{Layout, format_leftovers};
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{exit, markdown, repeated};
use trialnet_run::RunOptions;

use self::attempt::{QueuedRun, SharedJournal, run_once};
use super::catalog::Catalog;
use super::context::{Context, print_json};
use super::jobs::JobsArg;
use super::options::{Backend, ClusterArgs, CreateArg};
use super::scenarios::LoadArgs;
use super::selection::SelectArgs;
use crate::error::UsageContext as _;
use crate::error::{CommandError, Result};

#[derive(Clone, Debug, Args)]
pub(crate) struct RunArgs {
    /// Scenario files, or directories to search recursively for *.toml.
    #[arg(required = true, value_name = "FILES", value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,

    #[command(flatten)]
    load: LoadArgs,

    #[command(flatten)]
    select: SelectArgs,

    #[command(flatten)]
    jobs: JobsArg,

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

    /// Where the networks run [default: kubernetes with a flag for a cluster, else local].
    #[arg(long, value_enum, value_name = "BACKEND")]
    backend: Option<Backend>,

    /// Seed for all random choices; the same seed selects the same targets. Overrides the file's seed and all seeds of
    /// a `[matrix]` [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The run directory, which must be new or empty. With several runs, a skipped one, --retries, --shard or --failed,
    /// the directory that gets the run directories, index.html and junit.xml [default: under .trialnet/runs].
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

    #[command(flatten)]
    markdown: MarkdownArg,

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

#[derive(Clone, Debug, Args)]
pub(super) struct MarkdownArg {
    /// Append a Markdown table of the verdicts to this file, such as the summary of a CI job.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    markdown: Option<PathBuf>,
}

impl MarkdownArg {
    /// Appends text to the file, if one is named.
    pub(super) fn append(&self, text: &str) -> Result<()> {
        let Some(path) = &self.markdown else { return Ok(()) };
        let file = fs_err::OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .usage_error("choose a writable file for --markdown")
    }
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
    // Validate all selected files first, so that a typo in the last one is reported before the first one runs.
    let (runs, journal) = load_selected(args, ui)?;
    let mut options = run_options(args, &runs, context)?;
    if let Some(run) = runs.first() {
        options.cluster = Box::pin(args.create.apply(options.cluster, run.loaded.plan.first(), context.ui)).await?;
    }
    args.markdown.append(markdown::HEADER)?;
    // The layout of the directory must not depend on how many runs a shard gets, have failed or are retried.
    let is_suite = journal.run_count() > 1
        || args.repetitions() > 1
        || args.retries > 0
        || args.select.shard.is_some()
        || args.select.failed.is_some();
    let journal = Arc::new(Mutex::new(journal));
    let suite = if !is_suite && let [only] = runs.as_slice() {
        Box::pin(run_single(args, only.clone(), options, &journal, ui)).await?
    } else {
        Box::pin(run_suite(args, &runs, &options, &journal, ui)).await?
    };
    if args.json {
        print_json(json_ui, &suite.to_json(suite.exit_code));
    }
    Ok(suite.exit_code)
}

impl RunArgs {
    /// Returns how often each scenario runs at most; `usize::MAX` for no limit.
    fn repetitions(&self) -> usize {
        let default = if self.until_fail { usize::MAX } else { 1 };
        self.repeat.map_or(default, NonZeroUsize::get)
    }
}

/// Returns the validated runs that this command starts, and a journal with its selection.
fn load_selected(args: &RunArgs, ui: &Ui) -> Result<(Vec<QueuedRun>, Journal)> {
    let catalog = Catalog::read(&args.files, &args.load, args.seed, args.backend.map(Into::into), ui)?;
    catalog.require_complete(ui)?;
    let selection = args.select.select(&catalog)?;
    let mut own = Vec::new();
    for (candidate, shard) in &selection.runs {
        if args.select.is_own_shard(*shard) && candidate.run.skip.is_none() {
            own.push(candidate);
        }
    }
    let mut loaded = own.iter().zip(catalog.load(&own, ui)?).peekable();

    let seeds = own.iter().counts_by(|run| (&run.file.path, &run.run.name));
    let mut journal = Journal::new(args.select.shard, args.repetitions());
    let mut runs = Vec::new();
    for (candidate, shard) in &selection.runs {
        let mut selected = SelectedRun {
            identity: catalog.identify(candidate),
            shard: *shard,
            repetition: (args.repetitions() > 1).then_some(1),
            shows_seed: seeds.get(&(&candidate.file.path, &candidate.run.name)) > Some(&1),
            skip: candidate.run.skip.clone(),
            repeats: candidate.repeats.iter().map(|failure| failure.run.clone()).collect(),
        };
        let Some((_, (_, loaded))) = loaded.next_if(|(own, _)| std::ptr::eq(**own, candidate)) else {
            journal.select(selected);
            continue;
        };
        selected.identity.seed = Some(loaded.plan.seed());
        runs.push(QueuedRun {
            number: Some(journal.select(selected.clone())),
            selected,
            loaded,
            fixed_seed: candidate.seed,
            failed_checksums: candidate
                .repeats
                .iter()
                .map(|failure| failure.checksums.clone())
                .collect(),
            retried: Vec::new(),
        });
    }
    if let Some(shard) = args.select.shard {
        let own = selection
            .runs
            .iter()
            .filter(|(_, number)| *number == shard.number)
            .count();
        ui.err(&format!(
            "this shard has {own} of {}",
            count(selection.runs.len(), "run")
        ));
    }
    for failure in selection.failures {
        journal.carry(failure);
    }
    for (name, reason) in selection.missing {
        journal.add_missing(name, &reason);
    }
    for note in &selection.notes {
        journal.add_note(note);
    }
    Ok((runs, journal))
}

/// Runs one scenario in a directory of its own, and prints its summary.
async fn run_single(
    args: &RunArgs,
    mut queued: QueuedRun,
    mut options: RunOptions,
    journal: &SharedJournal,
    ui: &Ui,
) -> Result<Suite> {
    options.run_dir.clone_from(&args.dir);
    queued.record_start(journal, OWN_DIR, &options).await;
    let number = queued.number_in(journal);
    let result = Box::pin(run_once(queued, options, args.clone(), None, journal, ui.clone())).await?;
    publish_result(args, &result, ui);
    let mut journal = lock(journal);
    journal.conclude(number, OWN_DIR, &result);
    // The run has reported a disk that is full.
    drop(journal.finish(SuiteEnd::default()));
    let suite = journal.fold();
    end_markdown(args, &suite, ui);
    Ok(suite)
}

/// Runs `runs` as a suite, writes its reports and prints its summary.
async fn run_suite(
    args: &RunArgs,
    runs: &[QueuedRun],
    options: &RunOptions,
    journal: &SharedJournal,
    ui: &Ui,
) -> Result<Suite> {
    let started = Instant::now();
    let dir = create_suite_dir(args.dir.as_deref())?;
    let stored = lock(journal).store_in(&dir);
    let selection = lock(journal).fold();
    let stored = stored.and_then(|()| selection.write_reports());
    stored.map_err(|error| CommandError::during_run(error.into()))?;
    for line in selection.format_skipped(ui.width()) {
        ui.out(&line);
    }
    let mut exit_code = exit::PASSED;
    // Without runs, `--until-fail` would repeat nothing forever.
    if !runs.is_empty() {
        exit_code = tokio::select! {
            biased;
            exit_code = Box::pin(cluster::run_all(args, runs, options, journal, ui)) => exit_code,
            never = write_early_reports(options, journal) => never,
        };
    }
    let wall_time = started.elapsed().into();
    let finished = lock(journal).finish(SuiteEnd { exit_code, wall_time });
    let mut suite = lock(journal).fold();
    if let Err(error) = finished.and(suite.write_reports()) {
        suite.exit_code = exit::worst([suite.exit_code, CommandError::during_run(error.into()).print(ui)]);
    }
    end_markdown(args, &suite, ui);
    print_suite(args, &suite, ui).await;
    ui.out(&format!("\n{}", suite.format_totals(ui.width())));
    if suite.exit_code == exit::NOTHING_SELECTED {
        let error = CommandError::new(suite.exit_code, "every selected scenario is skipped");
        error.with_help("pass --run-skipped to run them anyway").print(ui);
    }
    Ok(suite)
}

/// Keeps the reports of an interrupted suite current, in case the process is killed during the teardown. Never returns.
async fn write_early_reports(options: &RunOptions, journal: &SharedJournal) -> u8 {
    options.cancel.stop.cancelled().await;
    let mut pause = trialnet_run::EARLY_REPORT_DELAY;
    loop {
        tokio::time::sleep(pause).await;
        let began = Instant::now();
        // The end of the suite writes them again, and reports an error.
        drop(lock(journal).fold().write_reports());
        pause = trialnet_run::EARLY_REPORT_DELAY.max(4 * began.elapsed());
    }
}

/// Creates the directory of a suite, at the `given` path or else in the default location, and makes it the latest.
pub(super) fn create_suite_dir(given: Option<&Path>) -> Result<PathBuf> {
    let dir = match given {
        Some(dir) => dir.to_owned(),
        None => run_dir::default_path(Path::new(""), "suite", SystemTime::now(), &trialnet_run::run_id())
            .map_err(CommandError::during_run)?,
    };
    run_dir::create_empty(&dir).map_err(CommandError::during_run)?;
    publish_dir(&dir);
    Ok(dir)
}

/// Prints the failures of a suite in full and, for repeated runs, their statistics.
async fn print_suite(args: &RunArgs, suite: &Suite, ui: &Ui) {
    let layout = if args.verbose {
        Layout::full(ui)
    } else {
        Layout::brief(ui)
    };
    for line in suite.format_not_run(ui.width()) {
        ui.out(&line);
    }
    for failure in suite.format_failures(layout) {
        ui.out(&format!("\n{failure}"));
    }
    if args.repetitions() > 1 {
        let namesakes = suite.selected.iter().filter(|run| run.identity.has_namesake);
        let qualified: BTreeSet<_> = namesakes.map(|run| PathBuf::from(&run.identity.file)).collect();
        let results = suite.results.iter();
        let runs = results
            .map(|run| (run.last.dir.clone(), run.file.clone()))
            .collect_vec();
        let metrics = spawn_blocking(move || read_metrics(&runs, &qualified))
            .await
            .unwrap_or_default();
        ui.out(&format!("\n{}", repeated::summary(&metrics)));
    }
}

/// Reads the metrics of `runs`, each a run directory and a scenario file. The names of those in the `qualified` files
/// get that file. Blocks.
fn read_metrics(runs: &[(PathBuf, PathBuf)], qualified: &BTreeSet<PathBuf>) -> Vec<RunMetrics> {
    let mut all = Vec::new();
    for (dir, file) in runs {
        for mut metrics in RunMetrics::read(dir).unwrap_or_default() {
            if qualified.contains(file) {
                metrics.qualify(file);
            }
            all.push(metrics);
        }
    }
    all
}

/// Makes `dir` the latest run, and lets `--failed` find its journal.
fn publish_dir(dir: &Path) {
    link_latest(dir);
    if let Err(error) = run_dir::register(Path::new(""), dir) {
        tracing::warn!("`--failed` will not know {}: {error}", dir.display());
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

fn end_markdown(args: &RunArgs, suite: &Suite, ui: &Ui) {
    if let Err(error) = args.markdown.append(&markdown::ending(suite)) {
        error.print(ui);
    }
}

/// Adds a result to the Markdown table, and to the annotations of a CI job.
fn publish_result(args: &RunArgs, result: &RunResult, ui: &Ui) {
    if let Some(annotation) = result.to_annotation() {
        ui.annotate(&annotation);
    }
    if let Err(error) = args.markdown.append(&markdown::row(result)) {
        error.print(ui);
    }
}

/// Returns the options that all runs of this `trialnet run` command share. Fails if `--keep` is used with Kubernetes.
fn run_options(args: &RunArgs, runs: &[QueuedRun], context: Context<'_>) -> Result<RunOptions> {
    let uses_cluster = runs.iter().any(|run| run.loaded.plan.backend().has(Capability::Pod));
    if uses_cluster && args.keep != Keep::Never {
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
        assert_eq!(
            (args.jobs.max(), args.seed, args.keep),
            (NonZeroUsize::new(4), Some(7), Keep::OnFailure)
        );
        assert!(args.fail_fast && args.dir.is_none());
    }
}
