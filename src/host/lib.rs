//! The host on which trialnet or an agent runs: its programs, its processes and its resources, and the registry of the
//! runs on it.

pub mod binary;
pub mod downloads;
pub mod env;
pub mod files;
pub mod process_table;
pub mod registry;
pub mod resources;

/// The environment variable that holds the run ID in every process of a run. Used to find leftover processes.
pub const RUN_VARIABLE: &str = env::RUN;

/// The environment variable that names the node to which a process belongs.
pub const NODE_VARIABLE: &str = "TRIALNET_NODE";

/// The environment variable that names the local node in which a command runs. Unlike [`NODE_VARIABLE`], it does not
/// subject the process to the node's faults.
pub const COMMAND_VARIABLE: &str = "TRIALNET_COMMAND_IN";
