//! The keys of a `run` step.

use trialnet_model::Ms;
use trialnet_model::plan::command::CommandLine;

use super::expect::WindowKeys;
use super::table::tables;
use super::value::Named;

tables! {
    /// Runs a command on the host or inside a node, and expects it to exit with `exit_code`. With `within`, `for` or
    /// `never`, the command is repeated every half second.
    Run "`run`" {
        /// Template of the program and its arguments, as a list or a string. No shell runs it.
        command: CommandLine,
        /// Instead of `command`: the name of one of the `operations` in the chain's definition, which runs in `node`.
        operation: String,
        /// If true, the step succeeds whatever the result is. Default: false.
        optional: bool,
        /// The node in whose home directory and environment the command runs. Default: the command runs on the host.
        node: String,
        /// The component of `node` whose container, binary and environment the command uses. Default: the first.
        component: String,
        /// Templates of additional environment variables.
        env: Named<String>,
        /// Time after which one execution of the command is killed. Default: 1m.
        timeout: Ms,
        /// The expected exit code. Default: 0.
        exit_code: u64,
        /// If true, the command changes the data of `node`, which must be down. The node may then start at a lower
        /// height, as after `restore`.
        changes_data: bool,
        ..window: WindowKeys,
    }

    /// Settings for the `run` steps on the host.
    Commands "`commands`" {
        /// The commands' working directory. Default: the directory of the scenario file.
        directory: String = required,
    }
}
