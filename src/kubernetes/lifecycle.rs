//! Creates and removes what a run holds in a cluster: its namespace, the node agents and marked cluster nodes.

pub mod gc;
pub mod kube_nodes;
pub mod node_agents;
pub mod reaper;
pub mod teardown;
