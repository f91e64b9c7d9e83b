//! The keys with which a scenario adds to the network that its chain generates.

use trialnet_model::plan::command::CommandLine;

use super::definition::FileContent;
use super::table::tables;
use super::value::{Config, Named};

tables! {
    /// Additions to the process of a node that serves RPC requests.
    ProcessSettings "the process settings" {
        /// Templates of environment variables, for the nodes and their setup jobs. A value that starts with `./` or
        /// `../` is a path relative to the scenario file. Precedence: group, then version, then network.
        env: Named<String>,
        /// Template of arguments to append to the nodes' command line: one string that is split like a shell's input,
        /// or a list. The network's come first, then the version's, then the group's.
        args: CommandLine,
        /// Templates of files by their path in the node's home. Written at every start, in place of a generated file of
        /// the same path.
        files: Named<FileContent>,
    }

    /// Changes to the genesis.
    Genesis "`genesis`" {
        /// Path of a JSON genesis to start from, such as an export or the response of a node's `/genesis`. The
        /// scenario's validators get all voting power. With Clique, it supplies the chain ID, accounts, gas limit, fork
        /// heights and epoch. With a chain definition, it is a template that replaces the definition's `genesis` file.
        from: String,
        /// Values by their dotted path in the genesis, for example { initial_height = 1000 }. A number in a path is a
        /// list index. Strings are templates that can use `accounts`. A field that the genesis lacks is an error.
        set: Config,
        /// Like `set`, for fields that the genesis does not have yet.
        add: Config,
    }
}
