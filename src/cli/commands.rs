//! The command line. Each submodule defines one command's arguments and the function that runs the command.

mod backend_flags;
mod catalog;
mod chain;
mod context;
mod doctor;
mod exec;
mod explain;
mod explore;
mod failed;
mod faults;
pub mod files;
mod gc;
mod help;
mod image;
mod jobs;
mod judge;
mod list;
mod logs;
mod merge;
mod name_filter;
mod options;
pub mod plan;
mod ps;
mod rbac;
mod reference;
pub mod render;
mod report;
mod run;
pub(crate) mod scenarios;
mod selection;
mod session;
mod shrink;
mod status;
mod validate;
mod watch;

use std::path::Path;

use clap::{Parser, Subcommand};
use trialnet_engine::Cancel;
use trialnet_host::env;
use trialnet_report::exit;
use trialnet_report::ui::{Color, Ui};

pub(crate) use self::backend_flags::parse;
use self::context::Context;

/// Trialnet: a declarative test-network harness for blockchains.
///
/// From one scenario file, trialnet starts a network, injects faults, observes every node, and reports with evidence
/// whether the chain met its height, liveness and safety requirements. It then removes everything it created.
#[derive(Clone, Debug, Parser)]
#[command(name = "trialnet", version, help_template = help::template())]
#[command(after_long_help = format!("{}\n\n{}", exit::help(), env::help()))]
#[command(
    max_term_width = 80,
    propagate_version = true,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    /// When to use color.
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value_t)]
    pub(crate) color: Color,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Runs a command, prints its error if it fails, and returns one of the exit codes in [`trialnet_report::exit`].
pub(crate) async fn run(cli: Cli, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    let context = Context { ui, exe, cancel };
    let result = match &cli.command {
        Command::Run(args) => Box::pin(run::run(args, context)).await,
        Command::Validate(args) => validate::run(args, ui),
        Command::Plan(args) => plan::run(args, ui),
        Command::Render(args) => Box::pin(render::run(args, context)).await,
        Command::Chain(command) => Box::pin(chain::run(command, context)).await,
        Command::List(args) => list::run(args, ui),
        Command::Faults(args) => Box::pin(faults::run(args, ui)).await,
        Command::Up(args) => Box::pin(session::up(args, context)).await,
        Command::Status(args) => Box::pin(status::run(args, context)).await,
        Command::Logs(args) => Box::pin(logs::run(args, context)).await,
        Command::Inject(args) => Box::pin(session::inject(args, context)).await,
        Command::Heal(args) => Box::pin(session::heal(args, context)).await,
        Command::Down(args) => Box::pin(session::down(args, context)).await,
        Command::Exec(args) => Box::pin(exec::run(args, ui)).await,
        Command::Env(args) => Box::pin(status::print_env(args, ui)).await,
        Command::Ps(args) => Box::pin(ps::run(args, ui)).await,
        Command::Schema(args) => reference::schema(args, ui),
        Command::Explain(args) => explain::run(args, ui),
        Command::Judge(args) => judge::run(args, ui),
        Command::Report(args) => Box::pin(report::run(args, context)).await,
        Command::Merge(args) => merge::run(args, ui),
        Command::Explore(args) => Box::pin(explore::run(args, context)).await,
        Command::Shrink(args) => Box::pin(shrink::run(args, context)).await,
        Command::Doctor(args) => Box::pin(doctor::run(args, context)).await,
        Command::Rbac(args) => rbac::run(args, ui),
        Command::Image(args) => image::run(args, ui, exe),
        Command::Gc(args) => Box::pin(gc::run(args, ui)).await,
        Command::Man(args) => reference::write_man_pages(args),
        Command::Init(args) => reference::init(args, ui),
        Command::Completions(args) => reference::completions(args, ui),
    };
    result.unwrap_or_else(|error| error.print(ui))
}

/// A subcommand of `trialnet`, with its arguments.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Run scenarios and report a verdict with evidence for each.
    Run(run::RunArgs),
    /// Check scenario files without starting anything.
    Validate(validate::ValidateArgs),
    /// Show a scenario's nodes, steps, fault targets and quorum analysis.
    Plan(plan::PlanArgs),
    /// Print a scenario's Kubernetes objects as YAML; needs no cluster.
    ///
    /// To have the API server validate them without creating anything, run `trialnet render FILE --namespace NAME |
    /// kubectl apply --dry-run=server -f -`. The namespace must already exist, because a dry run does not create it.
    Render(render::RenderArgs),
    /// Work with chain definitions.
    #[command(subcommand)]
    Chain(chain::ChainCommand),
    /// List the scenarios that `run` would select.
    List(list::ListArgs),
    /// List the faults that a backend supports.
    Faults(faults::FaultsArgs),
    /// Start a scenario's network and leave it running.
    Up(session::UpArgs),
    /// Show the nodes and active faults of a running network.
    Status(status::StatusArgs),
    /// Print the logs of the nodes of a run.
    Logs(logs::LogsArgs),
    /// Run a command in a node of a running network.
    Exec(exec::ExecArgs),
    /// Print the addresses and accounts of a running network as shell variables.
    Env(status::StatusArgs),
    /// Run a fault or any other step in a running network.
    Inject(session::InjectArgs),
    /// Revert faults in a running network, and verify the revert.
    Heal(session::HealArgs),
    /// End a run, remove its network and print the verdict.
    Down(session::DownArgs),
    /// List active and left-over runs on this host and in the cluster.
    Ps(ps::PsArgs),
    /// Print the JSON schema of scenario files, chain definitions or the control API.
    Schema(reference::SchemaArgs),
    /// Explain a step, a scenario key, or an error or finding code.
    Explain(explain::ExplainArgs),
    /// Recompute a run's verdict from its run directory.
    Judge(judge::JudgeArgs),
    /// Write or serve the HTML report of a run, or compare several runs.
    Report(report::ReportArgs),
    /// Merge the results of a suite's shards into one report.
    ///
    /// The exit code is that of the whole suite, and at best 102 if a shard is missing or did not finish. Shards that
    /// ran different scenarios, parameters or binaries are refused.
    Merge(merge::MergeArgs),
    /// Search for bugs with generated configurations and faults.
    ///
    /// Each failure is shrunk to a small scenario.
    Explore(explore::ExploreArgs),
    /// Reduce a failed chaos run to a small scenario that still fails.
    Shrink(shrink::ShrinkArgs),
    /// Check that this host or a cluster meets the requirements for runs.
    Doctor(doctor::DoctorArgs),
    /// Print the RBAC roles for Kubernetes runs, as YAML.
    ///
    /// With --namespace, the role is confined to that namespace. Otherwise a ValidatingAdmissionPolicy confines it to
    /// the namespaces of runs; without that policy, it amounts to cluster-admin. A comment in the output says what the
    /// roles allow.
    Rbac(rbac::RbacArgs),
    /// Build a container image of trialnet or another binary, and write it as an archive.
    Image(image::ImageArgs),
    /// Remove what crashed or expired runs left on this host or a cluster.
    Gc(gc::GcArgs),
    /// Write a commented starter scenario.
    Init(reference::InitArgs),
    /// Print a completion script for a shell.
    Completions(reference::CompletionsArgs),
    /// Write the manual pages to a directory.
    Man(reference::ManArgs),
}

impl Command {
    /// Returns the message to print on the first termination signal; `None` if a signal simply ends the command.
    pub(crate) const fn interrupt_message(&self) -> Option<&'static str> {
        match self {
            Self::Down(_) => Some("removing the network without the final checks"),
            Self::Logs(_) | Self::Render(_) | Self::Report(report::ReportArgs { serve: Some(_), .. }) => {
                Some("exiting")
            }
            Self::Run(_)
            | Self::Chain(_)
            | Self::Up(_)
            | Self::Explore(_)
            | Self::Shrink(_)
            | Self::Ps(_)
            | Self::Doctor(_)
            | Self::Gc(_) => Some("reverting faults and cleaning up; interrupt again to kill the nodes"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn allow_remote_requires_context() {
        assert!(Cli::try_parse_from(["trialnet", "gc", "--context", "far", "--allow-remote"]).is_ok());
        assert!(Cli::try_parse_from(["trialnet", "gc", "--allow-remote"]).is_err());
    }

    #[test]
    fn invalid_arguments_exit_with_usage_code() {
        for line in [
            &["trialnet", "run"][..],
            &["trialnet", "run", "a", "--jobs", "0"],
            &["trialnet", "fly"],
            &["trialnet"],
        ] {
            let error = Cli::try_parse_from(line).unwrap_err();
            assert_eq!(error.exit_code(), i32::from(exit::USAGE), "{line:?}");
        }
    }

    #[test]
    fn help_lists_exit_codes_and_variables() {
        insta::assert_snapshot!(Cli::command().render_long_help());
    }
}
