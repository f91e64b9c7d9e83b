//! The keys of `[commands]`.

use super::table::tables;

tables! {
    /// Settings for the `run` steps on the host.
    Commands "`commands`" {
        /// The commands' working directory. Default: the directory of the scenario file.
        directory: String = required,
    }
}
