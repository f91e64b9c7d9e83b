//! Creates and removes a run's cluster resources: its namespace, the node agents, and cordons of cluster nodes.

mod cleanup;
pub mod dry_run;
pub mod gc;
pub mod kube_nodes;
pub(crate) mod lease;
pub mod node_agents;
pub mod reaper;
pub(crate) mod rescue;
pub mod teardown;

use trialnet_host::registry::GcReport;

/// Builds a `trialnet gc` report: the resources that remain (`left`), or the success message `done` if none do.
fn report(done: String, left: Vec<String>) -> GcReport {
    let done = if left.is_empty() { vec![done] } else { Vec::new() };
    GcReport { done, left }
}
