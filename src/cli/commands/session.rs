//! The session commands: `trialnet up`, `status`, `logs`, `inject`, `heal` and `down`.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};
use futures::{AsyncBufReadExt, StreamExt};
use tokio::sync::mpsc;
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider::Flags;
use trialnet_model::env;
use trialnet_model::error::InfraError;
use trialnet_model::record::{Event, FaultState, Record, TxEvent};
use trialnet_report::describe::{format_node_names, format_seconds, table};
use trialnet_report::summary::format_leftovers;
use trialnet_report::terminal::Terminal;
use trialnet_report::ui::{Ui, paint};

use super::{Backend, ClusterArgs, LoadArgs, ReadClusterArgs, WriteClusterArgs, runs};
use crate::exit;
use crate::run::RunOptions;
use crate::session::{self, Session, SessionError, Status, UpError, UpOptions, UpOutcome};

/// Poll interval of `logs --follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for printing a command's remaining records.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// `trialnet up`.
#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    /// The scenario file; only its network is used, not its steps.
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// Options for loading the scenario.
    #[command(flatten)]
    pub load: LoadArgs,

    /// Where the network runs.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    pub backend: Backend,

    /// Seed for all random choices, including keys [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    pub seed: Option<u64>,

    /// The run directory, which must be new or empty [default: under .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub run_dir: Option<PathBuf>,

    /// Lifetime of the network. A local network then stops; one in a cluster expires and is removed by the next `gc`
    #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = parse_lifetime)]
    pub time: Duration,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    match trialnet_model::duration::parse(text) {
        Ok(time) if time >= Duration::from_secs(1) => Ok(time),
        Ok(_) => Err("must be at least 1s".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// `trialnet status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// Scenario name or run ID [default: the only running network].
    pub name: Option<String>,

    /// Output format.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: Output,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ReadClusterArgs,
}

/// An output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

/// `trialnet logs`.
#[derive(Clone, Debug, Args)]
pub struct LogsArgs {
    /// The network (if several are running), then a node or one of its components: `validator-0`, `validator-0.app`.
    #[arg(value_name = "[NAME] NODE[.COMPONENT]", required = true, num_args = 1..=2)]
    pub args: Vec<String>,

    /// Keep printing new lines until Ctrl-C.
    #[arg(long, short)]
    pub follow: bool,

    /// Print only the last N lines.
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: ReadClusterArgs,
}

/// `trialnet inject`.
#[derive(Clone, Debug, Args)]
pub struct InjectArgs {
    /// The network (if several are running), then one step in scenario syntax: `kill = { nodes = ["validator-0"] }`.
    #[arg(value_name = "[NAME] STEP", required = true, num_args = 1..=2)]
    pub args: Vec<String>,

    /// The fault's ID, for use with `heal` [default: the fault kind and a number].
    #[arg(long)]
    pub id: Option<String>,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: WriteClusterArgs,
}

/// `trialnet heal`.
#[derive(Clone, Debug, Args)]
pub struct HealArgs {
    /// The network (if several are running), then fault IDs.
    #[arg(value_name = "[NAME] [ID]")]
    pub args: Vec<String>,

    /// Heal all active faults.
    #[arg(long)]
    pub all: bool,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: WriteClusterArgs,
}

/// `trialnet down`.
#[derive(Clone, Debug, Args)]
pub struct DownArgs {
    /// Scenario name or run ID [default: the only running network].
    pub name: Option<String>,

    /// Remove all running networks.
    #[arg(long, conflicts_with = "name")]
    pub all: bool,

    /// Cluster selection.
    #[command(flatten)]
    pub cluster: WriteClusterArgs,
}

/// Starts a network and leaves it running.
pub async fn up(args: &UpArgs, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    let loaded = match runs::load_one(&args.file, args.backend.into(), args.seed, &args.load, ui) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    if let Err(reason) = session::check_supported(&loaded.plan) {
        ui.err(&format!("{} {reason}", paint::bad("error:")));
        return exit::USAGE;
    }
    let options = UpOptions {
        run: RunOptions {
            run_dir: args.run_dir.clone(),
            keep: Keep::Never,
            exe: exe.to_owned(),
            cluster: args.cluster.flags(),
            cancel: cancel.clone(),
        },
        lifetime: args.time.into(),
    };
    let shown = loaded.plan.clone();
    let mut terminal = None;
    let watch = |run_dir: &Path, event: &Event| {
        let terminal = terminal.get_or_insert_with(|| Terminal::new(ui, &shown, &args.file, false));
        // The records end here, but the network keeps running.
        if !matches!(event, Event::Record(stamped) if stamped.record == Record::End) {
            terminal.event(run_dir, event);
        }
    };
    let done = Box::pin(session::up(loaded, options, watch)).await;
    drop(terminal);
    match done {
        Ok(UpOutcome::Running(session, _)) => {
            let shown = match session::status(&session, exe).await {
                Ok(status) => render(&status),
                Err(error) => error.to_string(),
            };
            ui.out(&format!("{shown}\n{}", next_steps(&session)));
            exit::PASSED
        }
        Ok(UpOutcome::Failed(done)) => {
            if let Some(text) = format_leftovers(&done.leftovers) {
                ui.err(&paint::bad(&text));
            }
            // A network that never became ready must not exit with success.
            match exit::for_report(&done.report) {
                exit::PASSED => exit::INFRASTRUCTURE,
                code => code,
            }
        }
        Err(UpError::RunDir(error)) => {
            ui.error(&error, Some(error.help()));
            super::run::run_dir_exit_code(&error)
        }
        Err(UpError::Infra(error)) => report_error(ui, &error),
    }
}

/// Returns example commands for working with the session.
fn next_steps(session: &Session) -> String {
    let name = session.run();
    let (read_flags, write_flags) = match session {
        Session::Local(_) => Default::default(),
        Session::Cluster(session) => (session.cluster_flags(false), session.cluster_flags(true)),
    };
    [
        "the network runs until `trialnet down`; use these commands from any terminal:".to_owned(),
        format!("  trialnet status {name}{read_flags}"),
        format!("  trialnet inject {name} 'kill = {{ nodes = [\"validator-0\"] }}'{write_flags}"),
        format!("  trialnet heal {name} --all{write_flags}"),
        format!("  trialnet down {name}{write_flags}"),
    ]
    .join("\n")
}

fn report_error(ui: &Ui, error: &InfraError) -> u8 {
    let help = format!("run `trialnet explain {}` for details", error.code);
    ui.error(error, Some(&help));
    match error.code.as_str() {
        "infra/session-not-found" | "infra/session-ambiguous" | "infra/session-fault" => exit::USAGE,
        _ => exit::INFRASTRUCTURE,
    }
}

/// Prints the status of a session.
pub async fn status(args: &StatusArgs, ui: &Ui, exe: &Path) -> u8 {
    let lookup = async {
        let session = session::find(&load_sessions(&args.cluster).await?, args.name.as_deref())?;
        Box::pin(session::status(&session, exe)).await
    };
    match lookup.await {
        Err(error) => report_error(ui, &error),
        Ok(status) if args.output == Output::Text => {
            ui.out(&render(&status));
            exit::PASSED
        }
        Ok(status) => match serde_json::to_string_pretty(&status) {
            Ok(text) => {
                ui.out(&text);
                exit::PASSED
            }
            Err(error) => {
                ui.error(&error, None);
                exit::INTERNAL_ERROR
            }
        },
    }
}

fn render(status: &Status) -> String {
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let mut rows = vec![["NODE", "STATE", "PROCESS", "HEIGHT", "PEERS", "VERSION", "RPC"].map(str::to_owned)];
    for node in &status.nodes {
        let pod = |uid: &String| uid.get(..8).unwrap_or(uid).to_owned();
        rows.push([
            node.name.clone(),
            node.state.to_owned(),
            or_dash(node.pod.as_ref().map(pod).or(node.pid.map(|pid| pid.to_string()))),
            or_dash(node.height.map(|height| height.to_string())),
            or_dash(node.peers.map(|peers| peers.to_string())),
            or_dash(node.version.clone()),
            or_dash(node.rpc.clone()),
        ]);
    }
    let mut lines = vec![
        format!("{} (run {}), {}", status.scenario, status.run, status.location),
        table("", &rows),
    ];
    let reason = |node: &session::NodeStatus| node.reason.as_ref().map(|reason| format!("  {}: {reason}", node.name));
    lines.extend(status.nodes.iter().filter_map(reason));
    if status.faults.is_empty() {
        lines.push("no active faults".to_owned());
    }
    for fault in &status.faults {
        let end = match (fault.overdue, fault.ends_in) {
            (true, _) => "; overdue, revert it with `trialnet heal`".to_owned(),
            (false, Some(left)) => format!(", ends in {}", format_seconds(left.0)),
            (false, None) => String::new(),
        };
        let (id, what, since) = (&fault.id, &fault.description, format_seconds(fault.since.0));
        lines.push(format!("fault {id}: {what}, active for {since}{end}"));
    }
    lines.join("\n")
}

/// Lists the sessions on this host and in the cluster.
async fn load_sessions(cluster: impl Into<Flags>) -> Result<Vec<Session>, InfraError> {
    session::list_sessions(&cluster.into()).await
}

/// Selects the session and returns it with the remaining arguments. The first argument is the session name if at least
/// `least` arguments follow it; if `least` is 0, it must also match a session.
fn split_session_arg<'a>(
    all: &[Session],
    args: &'a [String],
    min_rest: usize,
) -> Result<(Session, &'a [String]), InfraError> {
    match args.split_first() {
        Some((first, rest)) if rest.len() >= min_rest && (min_rest > 0 || session::is_session_name(all, first)) => {
            session::find(all, Some(first)).map(|session| (session, rest))
        }
        _ => session::find(all, None).map(|session| (session, args)),
    }
}

/// Prints a node's logs.
pub async fn logs(args: &LogsArgs, ui: &Ui, cancel: &Cancel) -> u8 {
    let lookup = async {
        let (session, rest) = split_session_arg(&load_sessions(&args.cluster).await?, &args.args, 1)?;
        let target = rest.first().map(String::as_str).unwrap_or_default();
        let (node, component) = match target.split_once('.') {
            Some((node, component)) => (node, Some(component)),
            None => (target, None),
        };
        let components = session::components(&session, node, component).await?;
        Ok((session, node.to_owned(), components))
    };
    let (session, node, components) = match lookup.await {
        Ok(found) => found,
        Err(error) => return report_error(ui, &error),
    };
    let several = components.len() > 1;
    let prefixed = components.into_iter().map(|name| {
        let prefix = if several { format!("{name}: ") } else { String::new() };
        (prefix, name)
    });
    match session {
        Session::Local(entry) => {
            let path = |name: &str| entry.run_dir.join("logs").join(format!("{node}.{name}.log"));
            let files = prefixed.map(|(prefix, name)| (prefix, path(&name))).collect();
            print_log_files(args, ui, cancel, files).await
        }
        Session::Cluster(session) => {
            let printing = prefixed.map(|(prefix, name)| print_pod_log(args, ui, &session, &node, (prefix, name)));
            let printing = futures::future::join_all(printing);
            let codes = cancel.stop.run_until_cancelled(printing).await;
            exit::worst(codes.unwrap_or_else(|| vec![exit::PASSED]))
        }
    }
}

async fn print_pod_log(
    args: &LogsArgs,
    ui: &Ui,
    session: &trialnet_kubernetes::session::SessionNamespace,
    node: &str,
    (prefix, component): (String, String),
) -> u8 {
    let stream = match Box::pin(session.log(node, &component, args.follow, args.tail)).await {
        Ok(stream) => stream,
        Err(error) => return report_error(ui, &error),
    };
    let mut lines = stream.lines();
    while let Some(line) = lines.next().await {
        match line {
            Ok(line) => ui.out(&format!("{prefix}{line}")),
            Err(error) => {
                ui.error(&error, None);
                return exit::INFRASTRUCTURE;
            }
        }
    }
    exit::PASSED
}

async fn print_log_files(args: &LogsArgs, ui: &Ui, cancel: &Cancel, files: Vec<(String, PathBuf)>) -> u8 {
    let mut reading = Vec::new();
    for (prefix, path) in files {
        match open_log(&path, args.tail) {
            Ok(file) => reading.push((prefix, file, Vec::new())),
            Err(error) => {
                ui.err(&format!("{} {}: {error}", paint::bad("error:"), path.display()));
                return exit::INFRASTRUCTURE;
            }
        }
    }
    loop {
        for (prefix, file, rest) in &mut reading {
            if let Err(error) = print_new_lines(ui, prefix, file, rest, args.follow) {
                ui.error(&error, None);
                return exit::INFRASTRUCTURE;
            }
        }
        if !args.follow {
            return exit::PASSED;
        }
        tokio::select! {
            () = cancel.stop.cancelled() => return exit::PASSED,
            () = tokio::time::sleep(FOLLOW_INTERVAL) => {}
        }
    }
}

/// Opens a log file, positioned at the start of its last `tail` lines if given.
fn open_log(path: &Path, tail: Option<usize>) -> std::io::Result<std::fs::File> {
    let mut file = std::fs::File::open(path)?;
    if let Some(lines) = tail {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let body = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
        let ends = body.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n');
        let start = match lines.checked_sub(1) {
            None => bytes.len(),
            Some(before) => ends.map(|(at, _)| at + 1).nth(before).unwrap_or(0),
        };
        file.seek(SeekFrom::Start(u64::try_from(start).unwrap_or(u64::MAX)))?;
    }
    Ok(file)
}

/// Prints the new lines of `file`. With `follow`, an unterminated last line stays buffered in `rest`.
fn print_new_lines(
    ui: &Ui,
    prefix: &str,
    file: &mut std::fs::File,
    rest: &mut Vec<u8>,
    follow: bool,
) -> std::io::Result<()> {
    file.read_to_end(rest)?;
    let whole = match rest.iter().rposition(|byte| *byte == b'\n') {
        Some(end) if follow => end + 1,
        None if follow => 0,
        _ => rest.len(),
    };
    let new: Vec<u8> = rest.drain(..whole).collect();
    for line in String::from_utf8_lossy(&new).lines() {
        ui.out(&format!("{prefix}{line}"));
    }
    Ok(())
}

/// Runs one step. For a fault with a duration, waits for that time and then reverts it.
pub async fn inject(args: &InjectArgs, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    let (session, text) = match load_sessions(&args.cluster)
        .await
        .and_then(|all| split_session_arg(&all, &args.args, 1))
    {
        Ok((session, rest)) => (session, rest.first().cloned().unwrap_or_default()),
        Err(error) => return report_error(ui, &error),
    };
    let (sender, printer) = spawn_printer(ui);
    let done = Box::pin(session::inject(
        &session,
        exe,
        (&text, args.id.as_deref()),
        cancel,
        sender,
    ))
    .await;
    printer.finish().await;
    let injected = match done {
        Ok(injected) => injected,
        Err(SessionError::Invalid(diagnostics)) => {
            ui.err(&diagnostics.render(super::validate::DIAGNOSTIC_STYLE));
            return exit::USAGE;
        }
        Err(SessionError::Infra(error)) => return report_error(ui, &error),
        Err(error @ SessionError::Interrupted) => {
            ui.err(&error.to_string());
            return exit::INTERRUPTED;
        }
    };
    if injected.uncommitted {
        ui.err("the transaction was accepted, but not committed within 30s");
        return exit::SCENARIO_FAILED;
    }
    let (Some(id), Some(time)) = (&injected.active_fault, injected.duration) else {
        if let Some(id) = injected.active_fault {
            ui.out(&format!("{id} is active until `trialnet heal {} {id}`", session.run()));
        }
        return exit::PASSED;
    };
    ui.err(&format!("{id} is active for {time}; press Ctrl-C to revert it now"));
    let ended = cancel
        .stop
        .run_until_cancelled(tokio::time::sleep(time.duration()))
        .await;
    let reverted = revert_faults(&session, ui, exe, Some(std::slice::from_ref(id))).await;
    match (ended, reverted) {
        (_, Err(error)) if error.code == "infra/session-fault" => {
            ui.err(&format!("{id} was already healed"));
            exit::PASSED
        }
        (_, Err(error)) => report_error(ui, &error),
        (None, Ok(_)) => {
            ui.err(&format!("interrupted: {id} was reverted early"));
            exit::INTERRUPTED
        }
        (Some(()), Ok(_)) => exit::PASSED,
    }
}

/// Reverts faults.
pub async fn heal(args: &HealArgs, ui: &Ui, exe: &Path) -> u8 {
    let (session, ids) = match load_sessions(&args.cluster)
        .await
        .and_then(|all| split_session_arg(&all, &args.args, 0))
    {
        Ok(found) => found,
        Err(error) => return report_error(ui, &error),
    };
    if ids.is_empty() != args.all {
        ui.err(&format!(
            "{} pass the IDs of the faults to heal, or --all; `trialnet status` lists the active faults",
            paint::bad("error:")
        ));
        return exit::USAGE;
    }
    match revert_faults(&session, ui, exe, (!args.all).then_some(ids)).await {
        Ok(healed) if healed.is_empty() => {
            ui.out("no active faults");
            exit::PASSED
        }
        Ok(healed) => {
            ui.out(&format!("healed {}", format_node_names(&healed)));
            exit::PASSED
        }
        Err(error) => report_error(ui, &error),
    }
}

async fn revert_faults(
    session: &Session,
    ui: &Ui,
    exe: &Path,
    ids: Option<&[String]>,
) -> Result<Vec<String>, InfraError> {
    let (sender, printer) = spawn_printer(ui);
    let healed = Box::pin(session::heal(session, exe, ids, sender)).await;
    printer.finish().await;
    healed
}

/// Removes sessions, and reports resources that could not be removed.
pub async fn down(args: &DownArgs, ui: &Ui, exe: &Path) -> u8 {
    let all = match load_sessions(&args.cluster).await {
        Ok(all) => all,
        Err(error) => return report_error(ui, &error),
    };
    let sessions = match (args.all, session::find(&all, args.name.as_deref())) {
        (true, _) => all,
        (false, Ok(session)) => vec![session],
        (false, Err(error)) => return report_error(ui, &error),
    };
    let mut codes = vec![exit::PASSED];
    for session in &sessions {
        match Box::pin(session::down(session, exe)).await {
            Ok(left) => match format_leftovers(&left) {
                None => ui.out(&format!("removed {} (run {})", session.scenario(), session.run())),
                Some(text) => {
                    ui.err(&paint::bad(&text));
                    codes.push(exit::INFRASTRUCTURE);
                }
            },
            Err(error) => codes.push(report_error(ui, &error)),
        }
    }
    exit::worst(codes)
}

/// A task that prints fault and transaction records.
struct Printer(tokio::task::JoinHandle<()>);

impl Printer {
    /// Waits briefly for the remaining records to be printed.
    async fn finish(self) {
        drop(tokio::time::timeout(DRAIN_TIMEOUT, self.0).await);
    }
}

fn spawn_printer(ui: &Ui) -> (mpsc::UnboundedSender<Record>, Printer) {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let ui = ui.clone();
    let task = tokio::spawn(async move {
        while let Some(record) = receiver.recv().await {
            if let Some(line) = format_record(&record) {
                ui.out(&line);
            }
        }
    });
    (sender, Printer(task))
}

/// Formats a record for the session commands; `None` if it is not shown.
fn format_record(record: &Record) -> Option<String> {
    match record {
        Record::Fault {
            id,
            state,
            targets,
            detail,
        } => {
            let state = match state {
                FaultState::Planned
                | FaultState::ManualHeal
                | FaultState::AlreadyEnded
                | FaultState::Skipped
                | FaultState::Dropped => return None,
                FaultState::Injected => "injected",
                FaultState::Verified => "verified",
                FaultState::NoEffect => "NO EFFECT",
                FaultState::ExceededScope => "EXCEEDED SCOPE",
                FaultState::Reverted => "reverted",
                FaultState::RevertVerified => "revert verified",
                FaultState::RevertFailed => "REVERT FAILED",
            };
            let detail = if detail.is_empty() {
                format_node_names(targets)
            } else {
                detail.clone()
            };
            Some(format!("{id}: {state}: {detail}"))
        }
        Record::Tx { event, .. } => match event {
            TxEvent::Accepted { node, hash } => Some(format!("transaction {hash} accepted by {node}")),
            TxEvent::Committed { node, height, code } => Some(format!(
                "committed at height {height} with code {code}, reported by {node}"
            )),
            TxEvent::Refused { node, reason } => Some(format!("rejected by {node}: {reason}")),
            TxEvent::Lost { .. } => None,
        },
        Record::InfraError {
            code,
            expected,
            observed,
            ..
        } => Some(format!("{code}: {expected}: {observed}")),
        _ => None,
    }
}
