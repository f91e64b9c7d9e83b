//! Describes the state of the nodes for messages.

use std::collections::BTreeMap;

use trialnet_model::record::{Query, RpcFailure};
use trialnet_model::{NodeName, Start};

use crate::text::join_list;
use crate::view::nodes::polls::describe_cause;
use crate::view::nodes::{NodeId, NodeTrack, Nodes};
use crate::view::run::Run;

impl NodeTrack {
    /// Describes the node for a message: its name, and its height or why it does not respond.
    pub(crate) fn describe(&self) -> String {
        match (self.polls.last(), self.polls.rpc_failure()) {
            (_, Some(streak)) if streak.cause == RpcFailure::InvalidResponse => {
                format!("{} invalid response ({})", self.name, streak.detail)
            }
            (_, Some(streak)) => format!("{} unreachable ({})", self.name, describe_cause(streak.cause)),
            (Some(observed), None) => format!("{} {}", self.name, observed.height),
            (None, None) => format!("{} not observed", self.name),
        }
    }
}

impl Nodes {
    /// Lists the last height of each started node, for messages.
    pub(crate) fn describe_heights(&self) -> String {
        join_list(self.tracks.iter().filter(|node| node.started).map(NodeTrack::describe))
    }

    /// Returns `; invalid response from NODE: …` if `node_id` gave one to its last `query`, and otherwise nothing.
    pub(crate) fn describe_invalid_response(&self, node_id: NodeId, query: Query) -> String {
        let node = &self[node_id];
        let detail = node.answers.invalid_responses().get(&query);
        detail.map_or_default(|detail| format!("; invalid response from {}: {detail}", node.name))
    }

    /// Describes the auto-started nodes that have no valid status response; `None` if there are none. Nodes that fail
    /// in the same way are grouped, and invalid responses come first.
    pub(crate) fn startup_failures(&self, run: &Run) -> Option<String> {
        // The names of the nodes, by the detail of their failure.
        let mut invalid: BTreeMap<&str, Vec<NodeName>> = BTreeMap::new();
        let mut unreachable: BTreeMap<&str, Vec<NodeName>> = BTreeMap::new();
        for (node, planned) in self.tracks.iter().zip(&run.plan().network.nodes) {
            if planned.start != Start::Auto {
                continue;
            }
            let group = match node.polls.rpc_failure() {
                Some(streak) if streak.cause == RpcFailure::InvalidResponse => invalid.entry(&streak.detail),
                Some(streak) => unreachable.entry(&streak.detail),
                None if node.polls.last().is_none() => unreachable.entry("not observed"),
                None => continue,
            };
            group.or_default().push(node.name.clone());
        }
        let mut failures = Vec::new();
        for (detail, nodes) in invalid {
            failures.push(format!("invalid response from {}: {detail}", join_list(nodes)));
        }
        for (detail, nodes) in unreachable {
            failures.push(format!("no response from {} ({detail})", join_list(nodes)));
        }
        if failures.is_empty() {
            return None;
        }
        Some(failures.join("; "))
    }
}
