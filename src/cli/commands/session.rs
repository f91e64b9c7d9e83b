//! `trialnet up`, `inject`, `heal` and `down`: start a session, and control any run through its API.

mod running;
mod state;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueHint};
use futures::StreamExt as _;
use trialnet_control::RunHandle;
use trialnet_control::api::{ControlError, FinishResult, RunEvent, Status, StepRequest, StepSource};
use trialnet_host::env;
use trialnet_host::process_table::ProcessId;
use trialnet_model::Ms;
use trialnet_model::error::BoxError;
use trialnet_model::record::Event;
use trialnet_report::exit;
use trialnet_report::node_names::format_node_names;
use trialnet_report::run_dir::{relative_path, short_path};
use trialnet_report::terminal::{Terminal, Verbosity};
use trialnet_report::text::keyword;
use trialnet_report::ui::{Ui, paint};
use trialnet_run::detached::{Detached, Detachment};
use trialnet_run::{Mode, detached};
use trialnet_scenario::script::{PreparedNodes, PreparedResource, to_session};
use trialnet_secrets as secrets;
use trialnet_state::StateDir;

use super::context::{Context, print_json};
use super::options::{Backend, ClusterArgs};
use super::run::{link_latest_at_start, print_leftovers};
use super::scenarios::{LoadArgs, reject_scenario};
use super::status::render_with_commands;
use crate::error::{CommandError, Result};

/// How long an event that precedes a response may arrive after it.
const EVENT_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Args)]
pub(crate) struct UpArgs {
    /// The scenario file; only its network is used, not its steps.
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,

    #[command(flatten)]
    load: LoadArgs,

    /// Where the network runs.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    /// Seed for all random choices [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The run directory, which must be new or empty [default: under .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,

    /// Keep the nodes' data in this directory, and continue the network that it already has. Delete the directory to
    /// start a new network.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    state: Option<PathBuf>,

    /// End the running session of this scenario first, so that the nodes start on the current binary and scenario.
    /// They keep their data only with --state.
    #[arg(long)]
    restart: bool,

    /// How long the session lasts. It then ends as with `trialnet down` [default: 24h].
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    lifetime: Option<Ms>,

    /// Remove the network when the process with this ID exits, such as a test runner that is killed.
    #[arg(long, value_name = "PID", value_parser = parse_process)]
    owner: Option<ProcessId>,

    /// Prepare nodes for steps that cannot be set up after their start: `twins`, `disks`, `ports`, `cluster_nodes`
    /// or `validators`. NODES are selectors separated by commas [default: all that qualify]. The network is always
    /// prepared for the file's steps.
    #[arg(long, value_name = "RESOURCE[=NODES]", value_parser = parse_prepared)]
    prepare: Vec<PreparedNodes>,

    /// Print the response of the control API as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) fn parse_duration(text: &str) -> std::result::Result<Ms, BoxError> {
    match trialnet_model::duration::parse(text)? {
        time if time >= Duration::from_secs(1) => Ok(time.into()),
        _ => Err("must be at least 1s".into()),
    }
}

fn parse_process(text: &str) -> std::result::Result<ProcessId, BoxError> {
    ProcessId::from_pid(text.parse()?).ok_or_else(|| "there is no such process".into())
}

fn parse_prepared(text: &str) -> std::result::Result<PreparedNodes, BoxError> {
    let (name, nodes) = text.split_once('=').unzip();
    let resource = serde_json::from_value(name.unwrap_or(text).into())?;
    let default = if resource == PreparedResource::Twins {
        "role:validator"
    } else {
        "all"
    };
    Ok(PreparedNodes {
        resource,
        selectors: nodes.unwrap_or(default).split(',').map(str::to_owned).collect(),
    })
}

#[derive(Clone, Debug, Args)]
pub(crate) struct InjectArgs {
    /// `[NAME] STEP`: STEP is one step in scenario syntax, such as `kill = { nodes = ["validator-0"] }`. NAME is a
    /// scenario name or run ID [default: the only network of this project].
    #[arg(value_name = "[NAME] STEP", required = true, num_args = 1..=2)]
    args: Vec<String>,

    /// The step's ID, for `heal` and later steps [default for a fault: its kind and a number].
    #[arg(long)]
    id: Option<String>,

    /// The step's network, if the scenario has several.
    #[arg(long, value_name = "NAME")]
    network: Option<String>,

    /// Print the response of the control API as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct HealArgs {
    /// `[NAME] [ID]...`: each ID names a fault to heal. NAME is a scenario name or run ID [default: the only network
    /// of this project].
    #[arg(value_name = "[NAME] [ID]")]
    args: Vec<String>,

    /// Heal all active faults.
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DownArgs {
    /// Scenario name or run ID [default: the only network that was started in this directory or Git repository].
    name: Option<String>,

    /// End all runs that `up` or `run --hold` has started, in any directory.
    #[arg(long, conflicts_with = "name")]
    all: bool,

    /// Do not wait for running steps, the recovery of the nodes or the closing audit. The run cannot pass then.
    #[arg(long)]
    now: bool,

    /// Print the response of the control API as JSON.
    #[arg(long)]
    json: bool,
}

/// Connects to the run that the arguments `[NAME] VALUE` select, and returns it with the value.
pub(super) async fn find_with_value(args: &[String]) -> Result<(RunHandle, &str)> {
    let (value, name) = args.split_last().expect("clap requires one argument");
    Ok((RunHandle::find_own(name.first().map(String::as_str)).await?, value))
}

/// Starts a detached run without steps, and returns when its network is ready.
pub(super) async fn up(args: &UpArgs, context: Context<'_>) -> Result {
    let ui = context.ui;
    if args.restart && args.state.is_none() && (args.dir.is_some() || args.owner.is_some()) {
        let error = CommandError::usage("--restart has no session to end: --dir and --owner start another network");
        return Err(error.with_help("end the running one with `trialnet down`, and remove --restart"));
    }
    let mut loaded = args
        .load
        .load_for_session(&args.file, args.backend.into(), args.seed, ui)?;
    loaded.text = trialnet_scenario::with_origin(&loaded.text, &args.file);
    let validation = trialnet_run::validation_options(loaded.plan.backend(), Some(loaded.plan.seed()));
    let mut session = to_session(&loaded, &args.prepare, &validation).map_err(|errors| reject_scenario(&errors, ui))?;
    if loaded
        .plan
        .networks()
        .iter()
        .any(|plan| !plan.steps.is_empty() || plan.chaos.is_some())
    {
        ui.err("`up` starts only the network; `trialnet run` also runs the file's steps, load and chaos");
    }
    if let Some((run, status)) = running::find(args, &session).await? {
        if !args.restart && running::is_unchanged(&status, &session, args) {
            if args.lifetime.is_some() {
                let error =
                    CommandError::usage("this network is already running, and --for cannot change its lifetime");
                return Err(error.with_help("add --restart to start it again, or remove --for"));
            }
            ui.err("this network is already running; add --restart to start it again");
            print_started(&status, args.json, ui);
            return Ok(exit::PASSED);
        }
        if args.restart && args.state.is_none() {
            Box::pin(end_for_restart(&run, context)).await?;
        }
    }
    if let Some(root) = &args.state {
        let path = state::locate(root, session.plan.first())?;
        // The lock does not show a session whose directory was deleted.
        let mut runs = RunHandle::list().await?.into_iter();
        if let Some(run) = runs.find(|run| run.info().state_dirs.contains(&path)) {
            if !args.restart {
                return Err(state::reject_directory(&path, &StateDir::busy()));
            }
            state::check_fit(&session, root, ui)?;
            Box::pin(end_for_restart(&run, context)).await?;
        }
        let applying = Box::pin(state::apply(&session, root, ui));
        let Some(applied) = context.cancel.stop.run_until_cancelled(applying).await else {
            return Ok(exit::INTERRUPTED);
        };
        session = applied?;
    }
    let options = context.run_options(args.dir.clone(), args.cluster.flags());
    let detachment = Detachment {
        mode: Mode::Session,
        lifetime: args.lifetime.unwrap_or(detached::DEFAULT_LIFETIME),
        owner: args.owner,
    };
    let mut terminal = Terminal::new(ui, &secrets::mask_plan(&session.plan), &args.file, Verbosity::default());
    let mut note_event = link_latest_at_start(&session.plan);
    let show = |run_dir: &Path, event: &Event| {
        note_event(run_dir);
        terminal.event(run_dir, event);
    };
    let detached = Box::pin(detached::start(session, options, detachment, show)).await?;
    if let Detached::Held(_, outcome) | Detached::Ended(outcome) = &detached {
        print_leftovers(&outcome.leftovers, ui);
        terminal.print_summary(&outcome.report, &outcome.run_dir);
    }
    // This clears the status lines.
    drop(terminal);
    match detached {
        Detached::Ready(run) | Detached::Held(run, _) => {
            print_started(&run.status().await?, args.json, ui);
            Ok(exit::PASSED)
        }
        Detached::Ended(outcome) => Ok(exit::for_report(&outcome.report)),
    }
}

fn print_started(status: &Status, is_json: bool, ui: &Ui) {
    match is_json {
        false => ui.out(&render_with_commands(status)),
        true => print_json(ui, status),
    }
}

/// Ends a session that the next one replaces. Its verdict does not matter.
async fn end_for_restart(run: &RunHandle, context: Context<'_>) -> Result<()> {
    let result = finish_run(run, false, context).await?;
    if result.exit_code != exit::PASSED {
        context.ui.err(&shorten_paths(&result));
    }
    print_leftovers(&result.leftovers, context.ui);
    state::report_saved(&run.info().state_dirs, &run.info().run_dir, context.ui)
}

/// Sends one step to a run, and returns the exit code of its result.
pub(super) async fn inject(args: &InjectArgs, Context { ui, .. }: Context<'_>) -> Result {
    let (run, step) = find_with_value(&args.args).await?;
    let step = match &args.network {
        Some(network) => format!("network = {}\n{step}", toml::Value::from(network.as_str())),
        None => step.to_owned(),
    };
    let request = StepRequest {
        step: StepSource::Toml(step),
        id: args.id.clone(),
    };
    let result = show_progress(&run, ui, run.send(&request), |result| result.last_event).await?;
    for warning in &result.warnings {
        ui.err(&format!("{} {warning}", paint::warn("warning:")));
    }
    match args.json {
        false => {
            let line = format!(
                "{} {}: {}",
                result.id.as_deref().unwrap_or("step"),
                keyword(&result.state),
                result.observed
            );
            ui.out(line.trim_end_matches(": "));
        }
        true => print_json(ui, &result),
    }
    Ok(result.exit_code)
}

/// Reverts the named faults of a run, or all of them.
pub(super) async fn heal(args: &HealArgs, Context { ui, .. }: Context<'_>) -> Result {
    let runs = RunHandle::list().await?;
    // The first argument is a run if it matches one, and otherwise a fault ID.
    let (name, ids) = match args.args.split_first() {
        Some((name, ids)) if args.all || runs.iter().any(|run| run.has_name(name)) => (Some(name.as_str()), ids),
        _ => (None, args.args.as_slice()),
    };
    let run = RunHandle::find_own(name).await?;
    if ids.is_empty() != args.all {
        let error = CommandError::usage("pass the IDs of the faults to heal, or --all");
        return Err(error.with_help("`trialnet status` lists the active faults"));
    }
    let result = show_progress(&run, ui, run.heal(ids), |result| result.last_event).await?;
    match result.healed.as_slice() {
        [] => ui.out("no active faults"),
        healed => ui.out(&format!("healed {}", format_node_names(healed))),
    }
    Ok(exit::PASSED)
}

/// Ends runs, prints their verdicts, and returns the worst exit code.
pub(super) async fn down(args: &DownArgs, context: Context<'_>) -> Result {
    let runs = match args.all {
        true => RunHandle::list()
            .await?
            .into_iter()
            .filter(|run| run.info().detached)
            .collect(),
        false => vec![RunHandle::find_own(args.name.as_deref()).await?],
    };
    let mut exit_code = exit::PASSED;
    for run in &runs {
        let ended = Box::pin(end_run(run, args, context)).await;
        exit_code = exit::worst([exit_code, ended.unwrap_or_else(|error| error.print(context.ui))]);
    }
    Ok(exit_code)
}

async fn end_run(run: &RunHandle, args: &DownArgs, context: Context<'_>) -> Result {
    let (ui, result) = (context.ui, finish_run(run, args.now, context).await?);
    match args.json {
        false => ui.out(&shorten_paths(&result)),
        true => print_json(ui, &result),
    }
    print_leftovers(&result.leftovers, ui);
    let saved = state::report_saved(&run.info().state_dirs, &run.info().run_dir, ui);
    Ok(exit::worst([
        result.exit_code,
        saved.map_or_else(|error| error.print(ui), |()| exit::PASSED),
    ]))
}

/// Returns the summary of a run, with the shortest path of its directory that is valid in the current one.
fn shorten_paths(result: &FinishResult) -> String {
    let short = short_path(&relative_path(&result.run_dir));
    if short.as_os_str().is_empty() {
        return result.summary.clone();
    }
    // The separator tells the directory from others whose names begin alike.
    let (long, short) = (result.run_dir.join(""), short.join(""));
    result
        .summary
        .replace(&*long.to_string_lossy(), &short.to_string_lossy())
}

/// Ends a run, at once if `now` is set or the user interrupts the wait, and shows its progress.
async fn finish_run(run: &RunHandle, now: bool, Context { ui, cancel, .. }: Context<'_>) -> Result<FinishResult> {
    let finish = async {
        if !now && let Some(finished) = cancel.stop.run_until_cancelled(run.finish()).await {
            return finished;
        }
        run.interrupt().await
    };
    show_progress(run, ui, finish, |_| u64::MAX).await
}

/// Makes a request, and prints the run's progress lines up to the event that `last_event` reads from the response.
async fn show_progress<T>(
    run: &RunHandle,
    ui: &Ui,
    request: impl Future<Output = std::result::Result<T, ControlError>>,
    last_event: fn(&T) -> u64,
) -> Result<T> {
    let print = |event: RunEvent| {
        let prefix = event.network.map(|name| format!("{name}: ")).unwrap_or_default();
        if let Some(message) = event.message {
            ui.err(&format!("{prefix}{message}"));
        }
        event.sequence
    };
    let mut events = run.events().await?.fuse();
    let mut request = Box::pin(request);
    let mut printed = 0;
    let response = loop {
        tokio::select! {
            response = &mut request => break response,
            Some(Ok(event)) = events.next() => printed = print(event),
        }
    };
    let response = match response {
        Err(error) if error.is_invalid_step() => {
            ui.err(&error.message);
            return Err(CommandError::already_printed(error.exit_code));
        }
        response => response?,
    };
    while printed < last_event(&response)
        && let Ok(Some(Ok(event))) = tokio::time::timeout(EVENT_DELAY, events.next()).await
    {
        printed = print(event);
    }
    Ok(response)
}
