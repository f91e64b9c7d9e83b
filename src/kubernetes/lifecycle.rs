//! Creates and removes what a run holds in a cluster: its namespace, the node agents and faults on cluster nodes.

mod cleanup;
pub mod gc;
pub mod kube_nodes;
pub mod node_agents;
pub mod reaper;
pub mod teardown;

use trialnet_agent::registry::GcReport;

/// Returns the report of one cleanup: what it failed to remove (`left`), or the message `done` if that is empty.
fn report(done: String, left: Vec<String>) -> GcReport {
    let done = left.is_empty().then_some(done).into_iter().collect();
    GcReport { done, left }
}
