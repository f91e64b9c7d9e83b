//! Requests that nodes failed, kept so that a finding can quote the response.

use std::collections::BTreeMap;

use trialnet_model::record::{Query, Record, RpcFailure};
use trialnet_model::{Condition, Start};

use super::findings::DraftFinding;
use super::{Judge, join_list};

impl Judge {
    /// Remembers an invalid response until the node gives a valid one to the same query.
    pub(super) fn track_invalid_responses(&mut self, record: &Record) {
        let (node, query, detail) = match record {
            Record::InvalidResponse { node, query, detail } => (node, *query, Some(detail)),
            Record::Headers { node, .. } => (node, Query::Headers, None),
            Record::AppState { node, .. } => (node, Query::AppState, None),
            Record::Peers { node, .. } => (node, Query::Peers, None),
            Record::Validators { node, .. } => (node, Query::Validators, None),
            _ => return,
        };
        let Some(i) = self.node_index(node) else { return };
        match detail {
            Some(detail) => self.invalid_responses.insert((i, query), detail.clone()),
            None => self.invalid_responses.remove(&(i, query)),
        };
    }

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

    /// Returns the invalid response that left a finding without the data it needed, as a suffix for its text.
    pub(super) fn invalid_response_for(&self, draft: &DraftFinding) -> Option<String> {
        let expected = draft
            .step
            .and_then(|step| self.expectation(step))
            .map(|expect| &expect.condition);
        let query = match (&*draft.code, expected) {
            ("evidence/coverage", _) => Query::Headers,
            ("evidence/app-state", _) => Query::AppState,
            (_, Some(Condition::Peers(_))) => Query::Peers,
            (_, Some(Condition::Validators { .. })) => Query::Validators,
            _ => return None,
        };
        let concerned = |i: &usize| draft.node.is_none_or(|node| node == *i);
        (0..self.nodes.len()).filter(concerned).find_map(|i| {
            let detail = self.invalid_responses.get(&(i, query))?;
            Some(format!("; invalid response from {}: {detail}", self.nodes[i].name))
        })
    }
}
