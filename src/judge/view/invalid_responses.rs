//! Keeps the nodes' invalid RPC responses, so that a finding about missing data can quote them.

use std::collections::BTreeMap;

use trialnet_model::Start;
use trialnet_model::record::{Query, Record, RpcFailure};

use crate::join_list;
use crate::view::View;
use crate::view::nodes::NodeTrack;

impl NodeTrack {
    /// Remembers an invalid response until the node gives a valid one to the same query.
    pub(crate) fn track_invalid_responses(&mut self, record: &Record) {
        match record {
            Record::InvalidResponse { query, detail, .. } => self.invalid_responses.insert(*query, detail.clone()),
            Record::Headers { .. } => self.invalid_responses.remove(&Query::Headers),
            Record::AppState { .. } => self.invalid_responses.remove(&Query::AppState),
            Record::Peers { .. } => self.invalid_responses.remove(&Query::Peers),
            Record::Validators { .. } => self.invalid_responses.remove(&Query::Validators),
            _ => None,
        };
    }
}

impl View {
    /// Describes the auto-started nodes that have no valid status response; `None` if there are none. Nodes that fail
    /// in the same way are grouped, and invalid responses come first.
    #[must_use]
    pub fn startup_failures(&self) -> Option<String> {
        let mut groups: BTreeMap<(bool, &str), Vec<String>> = BTreeMap::new();
        for (node, planned) in self.nodes.iter().zip(&self.plan.network.nodes) {
            let failure = match &node.rpc_failure {
                _ if planned.start != Start::Auto => continue,
                Some(streak) => (streak.cause != RpcFailure::InvalidResponse, streak.detail.as_str()),
                None if node.last.is_none() => (true, "not observed"),
                None => continue,
            };
            groups.entry(failure).or_default().push(node.name.clone());
        }
        let describe = |((unreachable, detail), nodes)| match unreachable {
            true => format!("no response from {} ({detail})", join_list(nodes)),
            false => format!("invalid response from {}: {detail}", join_list(nodes)),
        };
        let failures: Vec<String> = groups.into_iter().map(describe).collect();
        (!failures.is_empty()).then(|| failures.join("; "))
    }

    /// Returns `; invalid response from NODE: …` if node `i` gave one to its last `query`, and otherwise nothing.
    pub(crate) fn describe_invalid_response(&self, i: usize, query: Query) -> String {
        let node = &self.nodes[i];
        let detail = node.invalid_responses.get(&query);
        detail.map_or_else(String::new, |detail| {
            format!("; invalid response from {}: {detail}", node.name)
        })
    }
}
