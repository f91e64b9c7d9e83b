//! Process setup: the internal subcommands with which trialnet re-executes itself, signal handling and the runtime.
//!
//! Trialnet starts its helper processes, such as the supervisor that owns the local nodes, by running its own
//! executable again. A binary that embeds trialnet must therefore call [`run_subcommand`] before anything else, as
//! [`crate::libtest_main`] does.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use serde_json::json;
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use trialnet_chain::client_factory;
use trialnet_chains::Registry;
use trialnet_engine::Cancel;
use trialnet_host::env;
use trialnet_kubernetes::reaper::ReaperArgs;
use trialnet_model::definition::query::Queries;
use trialnet_report::exit;
use trialnet_report::ui::{Color, Ui};
use trialnet_rpc::ClientFactory;

use crate::error::CommandError;

/// The default for `TRIALNET_LOG`. It silences the kube client, which logs expected failures such as a 404 as errors.
const DEFAULT_LOG: &str = "warn,kube_client=off";

/// The hidden subcommands with which trialnet starts its helper processes from its own executable.
///
/// A test binary must not mistake a test name filter for one of these subcommands, so each one needs a required
/// argument or a hyphen in its name.
#[derive(Debug, Parser)]
#[command(name = "trialnet", disable_help_subcommand = true)]
enum Internal {
    SuperviseLocal,
    RunDetached,
    Reaper(ReaperArgs),
    PostRender(trialnet_kubernetes::PostRenderArgs),
    #[command(flatten)]
    Pod(trialnet_agent::command::Command),
}

/// Runs an internal subcommand if this process was started as one, and returns the code to exit with.
#[must_use]
pub fn run_subcommand() -> Option<ExitCode> {
    Some(match parse_internal(&trialnet_agent::command::args())? {
        Ok(Internal::SuperviseLocal) => trialnet_agent::supervise::local::run(),
        Ok(Internal::RunDetached) => {
            let ui = Ui::new(Color::Never);
            run_main(&ui, Some("ending the run"), async |exe, cancel| {
                trialnet_run::detached::serve(exe, cancel).await
            })
            .into()
        }
        Ok(Internal::Reaper(args)) => trialnet_kubernetes::reaper::run(&args),
        Ok(Internal::PostRender(args)) => trialnet_kubernetes::post_render(&args),
        Ok(Internal::Pod(command)) => command.run(find_client),
        Err(error) => {
            Ui::new(Color::Never).err(&error.to_string());
            exit::USAGE.into()
        }
    })
}

fn find_client(chain: &str, queries: Option<Queries>) -> Option<ClientFactory> {
    Some(client_factory(Registry::current().get(chain)?, queries))
}

/// Parses `args` as one of the hidden subcommands that start helper processes; `None` if `args` is meant for the CLI or
/// a test harness. Returns a parse error only if `args` starts with such a subcommand and one of its flags.
fn parse_internal(args: &[OsString]) -> Option<Result<Internal, clap::Error>> {
    let parsed = Internal::try_parse_from(args);
    if parsed.is_ok() {
        return Some(parsed);
    }
    let flag = args.get(2)?.to_str()?.strip_prefix("--")?;
    let command = Internal::command();
    let mut own_arguments = command.find_subcommand(&args[1])?.get_arguments();
    own_arguments.any(|own| own.get_long() == Some(flag)).then_some(parsed)
}

/// Parses a command line, and runs its command with signal handling.
pub(crate) fn run_cli(args: &[OsString]) -> ExitCode {
    let parsed = crate::commands::parse(args);
    let ui = Ui::new(parsed.as_ref().map_or(Color::Auto, |cli| cli.color));
    let code = match parsed {
        Ok(cli) => run_main(&ui, cli.command.interrupt_message(), async |exe, cancel| {
            Box::pin(crate::commands::run(cli, &ui, exe, cancel)).await
        }),
        Err(error) if error.use_stderr() => {
            ui.usage_error(&error.render().ansi().to_string());
            exit::USAGE
        }
        Err(help) => {
            ui.out(&help.render().ansi().to_string());
            return check_output(&ui, exit::PASSED).into();
        }
    };
    let options = args.iter().take_while(|arg| *arg != "--");
    if options.clone().any(|arg| arg == "--json") && !ui.has_printed_json() {
        print_json_without_result(&ui, code, options.clone().any(|arg| arg == "run" || arg == "merge"));
    }
    check_output(&ui, code).into()
}

/// Prints the document of a command that has no result, so that a script can always parse the output of `--json`.
fn print_json_without_result(ui: &Ui, exit_code: u8, is_run: bool) {
    let mut document = json!({ "exit_code": exit_code, "errors": ui.printed_errors() });
    if is_run {
        document["runs"] = json!([]);
        document["not_run"] = json!([]);
        document["skipped"] = json!([]);
    }
    ui.json(&format!("{document:#}"));
}

/// Returns the exit code of a command that has ended with `code`, which is not a success if its output was lost.
fn check_output(ui: &Ui, code: u8) -> u8 {
    let Some(error) = ui.output_error() else { return code };
    let message = format!("cannot write to standard output: {error}");
    CommandError::new(exit::worst([code, exit::INFRASTRUCTURE]), message)
        .with_help("free disk space, or redirect the output to another file")
        .print(ui)
}

/// Runs `main` with the path of this binary. With a `message`, a termination signal prints it and cancels `main`.
fn run_main(ui: &Ui, message: Option<&str>, main: impl AsyncFnOnce(&std::path::Path, &Cancel) -> u8) -> u8 {
    init_logging(ui, &env::log_filter().unwrap_or_else(|| DEFAULT_LOG.to_owned()));
    let (exe, runtime) = match std::env::current_exe().and_then(|exe| Ok((exe, runtime()?))) {
        Ok(both) => both,
        Err(error) => {
            ui.error(&error, None);
            return exit::INTERNAL_ERROR;
        }
    };
    let cancel = Cancel::default();
    let _progress = ui.show_progress();
    let code = runtime.block_on(async {
        let Some(message) = message else {
            return Box::pin(main(&exe, &cancel)).await;
        };
        // Install the handlers before starting any work that needs cleanup.
        let streams = install_signal_handlers();
        tokio::select! {
            code = Box::pin(main(&exe, &cancel)) => code,
            // Only the third signal gets here. The local supervisors and reapers continue the cleanup.
            code = handle_signals(streams, ui, &cancel, message) => code,
        }
    });
    runtime.shutdown_background();
    code
}

/// Initializes logging to stderr with a filter such as `warn,trialnet=debug`. An invalid filter falls back to `warn`.
fn init_logging(ui: &Ui, filter: &str) {
    let targets = filter
        .parse()
        .unwrap_or_else(|_| Targets::new().with_default(tracing::Level::WARN));
    let ui = ui.clone();
    let lines = tracing_subscriber::fmt::layer().with_writer(move || LogLine(ui.clone()));
    tracing_subscriber::registry().with(lines.with_filter(targets)).init();
}

/// Prints an entry of trialnet's own log, which the subscriber passes in one write.
struct LogLine(Ui);

impl std::io::Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.err(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Builds the async runtime for runs.
///
/// # Errors
/// If threads cannot be created.
pub(crate) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    // A probe of a large network opens hundreds of connections at once.
    trialnet_host::resources::raise_file_limit();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
}

/// Installs handlers for SIGINT, SIGTERM and SIGHUP, so that they no longer terminate the process. Returns the name of
/// each signal with a listener for it.
fn install_signal_handlers() -> Vec<(&'static str, Signals)> {
    let kinds = [
        ("SIGINT", SignalKind::interrupt()),
        ("SIGTERM", SignalKind::terminate()),
        ("SIGHUP", SignalKind::hangup()),
    ];
    let mut streams = Vec::new();
    for (name, kind) in kinds {
        match signal(kind) {
            Ok(stream) => streams.push((name, stream)),
            Err(error) => tracing::warn!("could not install a handler for {name}: {error}"),
        }
    }
    streams
}

/// Handles termination signals. The first signal prints `message` and starts a clean teardown, and the second kills the
/// nodes. The third makes this function return an exit code, with which the caller exits immediately.
async fn handle_signals(mut streams: Vec<(&'static str, Signals)>, ui: &Ui, cancel: &Cancel, message: &str) -> u8 {
    for count in 1.. {
        let received = streams.iter_mut().map(|(name, stream)| {
            Box::pin(async move {
                stream.recv().await;
                *name
            })
        });
        let (name, _, _) = futures::future::select_all(received).await;
        match count {
            1 => {
                ui.err(&format!("{name}: {message}"));
                cancel.stop(name);
            }
            2 => {
                ui.err(&format!(
                    "{name} again: killing all nodes; another signal exits immediately"
                ));
                cancel.kill.cancel();
            }
            _ => break,
        }
    }
    ui.err(&forced_exit_message());
    exit::INTERRUPTED
}

/// Returns the message for an immediate exit on the third signal. It lists the resources that may be left behind.
fn forced_exit_message() -> String {
    let me = std::process::id();
    let ours = (trialnet_host::registry::list_runs().into_iter()).filter(|entry| entry.owner.pid == me);
    let runs = ours.map(|entry| {
        let resources = match &entry.cluster {
            Some(cluster) => match &cluster.created {
                Some(name) => format!("the kind cluster {name}"),
                None => format!("the namespace {} in {}", cluster.namespace, cluster.context),
            },
            None => format!("its processes and {}", entry.homes.display()),
        };
        let (run, scenario, pid) = (entry.run, entry.scenario, entry.supervisor.pid);
        format!("\n  run {run} of {scenario}: cleanup process {pid} is still removing {resources}")
    });
    let runs: String = runs.collect();
    format!("exiting immediately; `trialnet ps` shows any leftovers, and `trialnet gc` removes them{runs}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the line parses; `None` if it is not an internal subcommand.
    fn parse(line: &str) -> Option<bool> {
        let args: Vec<OsString> = ["trialnet"]
            .into_iter()
            .chain(line.split_whitespace())
            .map(Into::into)
            .collect();
        parse_internal(&args).map(|parsed| parsed.is_ok())
    }

    #[test]
    fn test_filters_and_commands_are_not_internal_subcommands() {
        for line in [
            "",
            "--help",
            "run a.toml",
            "stress",
            "devnode --nocapture",
            "shim agent",
            "supervise --help",
        ] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn internal_subcommands_report_their_own_usage_errors() {
        assert_eq!(parse("devnode --home a"), Some(true));
        assert_eq!(parse("devnode --home a --misbehave unknown"), Some(false));
        assert_eq!(parse("stress --cpu 1"), Some(false));
    }
}
