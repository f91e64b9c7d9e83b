//! The keys of `[explore]`.

use super::read::At;
use super::table::tables;
use super::value::{Config, Named};

tables! {
    /// The search space of `trialnet explore`. A scenario's table adds to that of its chain definition.
    Explore "`explore`" {
        /// Values to try, as lists for dotted keys of `network` or for `load.KEY`, for example
        /// { "config.mempool.recheck" = [false] }. A `version` or a key of `config` is also tried on a single node.
        vary: Config,
        /// Features that no candidate may use, such as "power_loss". `trialnet explore --list` prints their names.
        exclude: Vec<At<String>>,
        /// Whether nodes relay blocks and votes, and can follow the chain without voting. Only then do candidates have
        /// sparse topologies and full nodes. Default: false.
        gossip: bool,
        /// Regular expressions for log lines at which a fault is worth injecting.
        log_triggers: Vec<At<String>>,
        /// Versions to which nodes can be upgraded one at a time, and from which they can be rolled back.
        upgrades: Vec<At<String>>,
        /// The version to which a governance plan upgrades all nodes, by the name of the plan.
        plans: Named<String>,
        /// IDs of known signatures. They are reported, but not shrunk, and do not fail the exploration.
        known: Vec<At<String>>,
    }
}
