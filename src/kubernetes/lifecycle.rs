//! Creates and removes what a run holds in a cluster: its namespace, the node agents and marked cluster nodes.

mod cleanup;
pub mod gc;
pub mod kube_nodes;
pub mod node_agents;
pub mod reaper;
pub mod teardown;

use trialnet_agent::registry::GcReport;

/// Returns the report of one cleanup: its leftovers, or `done` if there are none.
fn report(done: String, left: Vec<String>) -> GcReport {
    let done = left.is_empty().then_some(done).into_iter().collect();
    GcReport { done, left }
}
