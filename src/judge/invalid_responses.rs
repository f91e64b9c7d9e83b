//! Keeps the nodes' invalid RPC responses, so that a finding about missing data can quote them.

use std::collections::BTreeMap;

use trialnet_model::Start;
use trialnet_model::record::{Query, Record, RpcFailure};

use crate::expect::metrics::{Comparison, Source};
use crate::findings::DraftFinding;
use crate::nodes::NodeTrack;
use crate::{Judge, join_list};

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

impl Judge {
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

    /// Returns `; invalid response from NODE: …` if an invalid RPC response is why the finding lacks data, otherwise
    /// `None`.
    pub(crate) fn invalid_response_for(&self, draft: &DraftFinding) -> Option<String> {
        let source = || Some(Comparison::of(&self.expectation(draft.step?)?.condition)?.metric.source);
        let query = match (&*draft.code, source()) {
            ("evidence/coverage", _) => Query::Headers,
            ("evidence/app-state", _) => Query::AppState,
            (_, Some(Source::Query(query))) => query,
            _ => return None,
        };
        let concerned = |i: &usize| draft.node.is_none_or(|node| node == *i);
        (0..self.nodes.len()).filter(concerned).find_map(|i| {
            let detail = self.nodes[i].invalid_responses.get(&query)?;
            Some(format!("; invalid response from {}: {detail}", self.nodes[i].name))
        })
    }
}
