//! Parses a command line so that a flag for a cluster selects the Kubernetes backend, and is never ignored.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches as _};
use trialnet_model::BackendKind;

use super::Cli;
use super::options::Backend;

/// The IDs of the arguments that mean something only on a cluster.
const CLUSTER_FLAGS: [&str; 9] = [
    "allow_remote",
    "cluster",
    "cluster_file",
    "context",
    "create",
    "kubeconfig",
    "namespace",
    "provider",
    "wait",
];
const BACKEND: &str = "backend";

/// Parses `args`, which begin with the program's name.
///
/// # Errors
/// As clap does, and if a flag for a cluster is given with a backend that has none.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let mut root = Cli::command();
    let mut matches = root.try_get_matches_from_mut(args)?;
    let (command, own) = find_subcommand(&mut root, &matches);
    if let Some(flag) = find_cluster_flag(command, own) {
        if !is_given(own, BACKEND) {
            matches = default_to_cluster(Cli::command()).try_get_matches_from(args)?;
        } else if let Some(backend) = own
            .get_one::<Backend>(BACKEND)
            .filter(|backend| !backend.uses_cluster())
        {
            let name = BackendKind::from(*backend).as_str();
            let message = format!("--{flag} has no effect with `--backend {name}`; remove one of the two");
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
    }
    Cli::from_arg_matches(&matches)
}

fn find_subcommand<'c, 'm>(command: &'c mut Command, matches: &'m ArgMatches) -> (&'c mut Command, &'m ArgMatches) {
    let Some((name, inner)) = matches.subcommand() else {
        return (command, matches);
    };
    let subcommand = command.find_subcommand_mut(name).expect("clap has matched it");
    find_subcommand(subcommand, inner)
}

/// Returns the name of a given flag for a cluster, if the command has a choice of backends.
fn find_cluster_flag(command: &Command, matches: &ArgMatches) -> Option<String> {
    let mut flag = None;
    for argument in command.get_arguments() {
        let id = argument.get_id().as_str();
        // The pods of `explore --pods` are in a cluster, and their networks are processes.
        if id == "pods" && is_given(matches, id) {
            return None;
        }
        if CLUSTER_FLAGS.contains(&id) && is_given(matches, id) {
            flag = flag.or(argument.get_long());
        }
    }
    flag.filter(|_| has_backend(command)).map(str::to_owned)
}

fn has_backend(command: &Command) -> bool {
    command.get_arguments().any(|argument| argument.get_id() == BACKEND)
}

/// A variable such as `TRIALNET_CLUSTER_FILE` stays set for other commands, so it selects nothing.
fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}

fn default_to_cluster(mut command: Command) -> Command {
    if has_backend(&command) {
        command = command.mut_arg(BACKEND, |backend| {
            backend.default_value(BackendKind::Kubernetes.as_str())
        });
    }
    command.mut_subcommands(default_to_cluster)
}
