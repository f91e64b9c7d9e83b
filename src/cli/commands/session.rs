//! The session commands: `trialnet up`, `status`, `inject`, `heal` and `down`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum, ValueHint};
use trialnet_model::error::{BoxError, InfraCode};
use trialnet_model::{Ms, env};
use trialnet_report::describe::format_node_names;
use trialnet_report::terminal::Terminal;

use super::Context;
use super::load::LoadArgs;
use super::options::{Backend, ClusterArgs, ReadClusterArgs, WriteClusterArgs};
use super::run::print_leftovers;
use crate::error::{CommandError, Result};
use crate::exit;
use crate::session::{self, Session, Sessions, UpOutcome};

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

    /// Seed for all random choices, including the nodes' keys [default: the file's seed, else random].
    #[arg(long, value_name = "N", env = env::SEED)]
    seed: Option<u64>,

    /// The run directory, which must be new or empty [default: under .trialnet/runs].
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    run_dir: Option<PathBuf>,

    /// How long to keep the network. When this time is up, a local network stops by itself; a network in a cluster runs
    /// until the next `trialnet gc` removes it.
    #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = parse_lifetime)]
    lifetime: Ms,

    #[command(flatten)]
    cluster: ClusterArgs,
}

fn parse_lifetime(text: &str) -> std::result::Result<Ms, BoxError> {
    match trialnet_model::duration::parse(text)? {
        time if time >= Duration::from_secs(1) => Ok(time.into()),
        _ => Err("must be at least 1s".into()),
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Scenario name or run ID [default: the only running network].
    name: Option<String>,

    /// Output format.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    output: Output,

    #[command(flatten)]
    cluster: ReadClusterArgs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// Machine-readable JSON.
    Json,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct InjectArgs {
    /// `[NAME] STEP`: STEP is one step in scenario syntax, such as `kill = { nodes = ["validator-0"] }`. NAME is a
    /// scenario name or run ID, needed only if several networks are running.
    #[arg(value_name = "[NAME] STEP", required = true, num_args = 1..=2)]
    args: Vec<String>,

    /// The fault's ID, for use with `heal` [default: the fault kind and a number].
    #[arg(long)]
    id: Option<String>,

    #[command(flatten)]
    cluster: WriteClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct HealArgs {
    /// `[NAME] [ID]...`: each ID names a fault to heal. NAME is a scenario name or run ID, needed only if several
    /// networks are running.
    #[arg(value_name = "[NAME] [ID]")]
    args: Vec<String>,

    /// Heal all active faults.
    #[arg(long)]
    all: bool,

    #[command(flatten)]
    cluster: WriteClusterArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DownArgs {
    /// Scenario name or run ID [default: the only running network].
    name: Option<String>,

    /// Remove all running networks.
    #[arg(long, conflicts_with = "name")]
    all: bool,

    #[command(flatten)]
    cluster: WriteClusterArgs,
}

/// Starts a network and leaves it running.
pub(super) async fn up(args: &UpArgs, context: Context<'_>) -> Result {
    let ui = context.ui;
    let loaded = args.load.load_one(&args.file, args.backend.into(), args.seed, ui)?;
    let options = context.run_options(args.run_dir.clone(), args.cluster.flags());
    let terminal = Terminal::new(ui, &loaded.plan, &args.file, false);
    match Box::pin(session::up(loaded, options, args.lifetime, terminal)).await? {
        UpOutcome::Running(session) => {
            match Box::pin(session.status(context.exe)).await {
                Ok(status) => ui.out(&status.to_string()),
                Err(error) => ui.out(&error.to_string()),
            }
            ui.out(&example_commands(&session));
            Ok(exit::PASSED)
        }
        UpOutcome::Failed(finished) => {
            print_leftovers(&finished.leftovers, ui);
            // A network that never became ready must not exit with success.
            Ok(match exit::for_report(&finished.report) {
                exit::PASSED => exit::INFRASTRUCTURE,
                exit_code => exit_code,
            })
        }
    }
}

/// Returns example commands for working with the session.
fn example_commands(session: &Session) -> String {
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

/// Prints the status of a session.
pub(super) async fn status(args: &StatusArgs, Context { ui, exe, .. }: Context<'_>) -> Result {
    let sessions = Sessions::list(&args.cluster.flags()).await?;
    let status = Box::pin(sessions.find(args.name.as_deref())?.status(exe)).await?;
    match args.output {
        Output::Text => ui.out(&status.to_string()),
        Output::Json => super::print_json(ui, &status),
    }
    Ok(exit::PASSED)
}

/// Runs one scenario step in a session. If it is a fault with a duration, waits that long and then reverts it.
pub(super) async fn inject(args: &InjectArgs, context: Context<'_>) -> Result {
    let Context { ui, cancel, .. } = context;
    let sessions = Sessions::list(&args.cluster.flags()).await?;
    let (session, step) = sessions.find_with_value(&args.args)?;
    let Some(fault) = session.inject(context, step, args.id.as_deref()).await? else {
        return Ok(exit::PASSED);
    };
    let id = &fault.id;
    let Some(duration) = fault.duration else {
        ui.out(&format!("{id} is active until `trialnet heal {} {id}`", session.run()));
        return Ok(exit::PASSED);
    };
    ui.err(&format!("{id} is active for {duration}; press Ctrl-C to revert it now"));
    let expired = cancel
        .stop
        .run_until_cancelled(tokio::time::sleep(duration.duration()))
        .await;
    match session.heal(context, std::slice::from_ref(id)).await {
        Err(error) if error.code() == InfraCode::SessionFault => ui.err(&format!("{id} was already healed")),
        Err(error) => return Err(error.into()),
        Ok(_) if expired.is_none() => {
            ui.err(&format!("interrupted: {id} was reverted early"));
            return Ok(exit::INTERRUPTED);
        }
        Ok(_) => {}
    }
    Ok(exit::PASSED)
}

/// Implements `trialnet heal`: reverts the named faults of a session, or all of them.
pub(super) async fn heal(args: &HealArgs, context: Context<'_>) -> Result {
    let sessions = Sessions::list(&args.cluster.flags()).await?;
    // The first argument is a session if it matches one, and otherwise a fault ID.
    let (session, ids) = match args.args.split_first() {
        Some((name, ids)) if !sessions.matching(name).is_empty() => (sessions.find(Some(name))?, ids),
        _ => (sessions.find(None)?, args.args.as_slice()),
    };
    if ids.is_empty() != args.all {
        let error = CommandError::usage("pass the IDs of the faults to heal, or --all");
        return Err(error.with_help("`trialnet status` lists the active faults"));
    }
    match session.heal(context, ids).await?.as_slice() {
        [] => context.ui.out("no active faults"),
        healed => context.ui.out(&format!("healed {}", format_node_names(healed))),
    }
    Ok(exit::PASSED)
}

/// Removes sessions, and reports resources that could not be removed.
pub(super) async fn down(args: &DownArgs, Context { ui, exe, .. }: Context<'_>) -> Result {
    let sessions = Sessions::list(&args.cluster.flags()).await?;
    let selected = match args.all {
        true => sessions.0.as_slice(),
        false => std::slice::from_ref(sessions.find(args.name.as_deref())?),
    };
    let mut exit_code = exit::PASSED;
    for session in selected {
        match Box::pin(session.down(exe)).await {
            Ok(leftovers) if leftovers.is_empty() => {
                ui.out(&format!("removed {} (run {})", session.scenario(), session.run()));
            }
            Ok(leftovers) => {
                print_leftovers(&leftovers, ui);
                exit_code = exit::INFRASTRUCTURE;
            }
            Err(error) => exit_code = CommandError::from(error).print(ui),
        }
    }
    Ok(exit_code)
}
