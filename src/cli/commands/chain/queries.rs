//! Derives from a run's records which queries of a chain definition work.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::definition::query::Queries;
use trialnet_model::record::{NodeEvent, Phase, Query, Record, RpcFailure, Sample, TimedRecord};
use trialnet_model::{Ms, Plan, RpcData, count};

use super::Outcome;

/// How long the nodes may have no height before the check shows why. A node that is starting may take much longer.
const HINT_DELAY: Ms = Ms::secs(8);

const NO_VALUE: &str = "no node returned a value: the response was `null`, or the request failed";

/// Collects the responses to each query, and decides when it is pointless to continue the run.
pub(super) struct QueryWatcher<'a> {
    plan: &'a Plan,
    /// How long after the last process start, and any `genesis_delay`, the height must have grown.
    limit: Ms,
    last_start: Option<Ms>,
    /// Whether a node has given an invalid response to the status queries.
    has_invalid_status: bool,
    /// Whether [`Self::take_hint`] has returned its text.
    has_hinted: bool,
    /// The last failure of the status queries. An invalid response takes precedence over a connection error.
    status_error: Option<String>,
    /// The lowest height that a node has reported.
    lowest: u64,
    /// The sample with the greatest height.
    highest: Option<Sample>,
    /// Whether a node has gained a block, and has reported that it is not catching up.
    has_synced: bool,
    /// The block hashes by height.
    hashes: BTreeMap<u64, String>,
    /// The latest result of each query. Once a query has worked, its failures are ignored.
    results: BTreeMap<Query, Outcome>,
    /// The last version that a node reported.
    version: Option<String>,
    /// The last failure of the `version` and `syncing` queries, by name and node.
    secondary_errors: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether the run got far enough for a missing response to mean that its query does not work.
    is_conclusive: bool,
}

impl<'a> QueryWatcher<'a> {
    pub(super) const fn new(plan: &'a Plan, limit: Ms) -> Self {
        Self {
            plan,
            limit,
            last_start: None,
            has_invalid_status: false,
            has_hinted: false,
            status_error: None,
            lowest: u64::MAX,
            highest: None,
            has_synced: false,
            hashes: BTreeMap::new(),
            results: BTreeMap::new(),
            version: None,
            secondary_errors: BTreeMap::new(),
            is_conclusive: false,
        }
    }

    /// Processes a record, and returns whether the run should stop because a query does not work.
    pub(super) fn should_stop_after(&mut self, TimedRecord { at, record }: &TimedRecord) -> bool {
        self.collect(*at, record);
        let exceeds = |since: Option<Ms>, limit| since.is_some_and(|since| at.since(since) > limit);
        let definition = self.plan.network.definition.as_ref();
        // The height may fail for as long as `init` runs.
        let has_init = definition.is_some_and(|chain| !chain.queries.init.is_empty());
        let setup = if has_init { self.plan.timeouts.start } else { Ms(0) };
        let delay = setup + definition.map_or(Ms(0), |chain| chain.genesis_delay);
        let is_stuck = !self.has_grown() && exceeds(self.last_start, self.limit + delay);
        let has_ended = *record == Record::Phase(Phase::Settling);
        self.is_conclusive |= is_stuck || has_ended;
        // A query without any result may still get one, once the blocks are final and the audit reads them.
        let fails = |(_, outcome): &(&str, Outcome)| matches!(outcome, Outcome::Fails(text) if text != NO_VALUE);
        is_stuck || (has_ended && self.rows().iter().any(fails))
    }

    /// Returns, once, why no node has reported a height by the time `now`, so that the user need not wait for the end.
    pub(super) fn take_hint(&mut self, now: Ms) -> Option<String> {
        let is_due = self.highest.is_none() && self.last_start.is_some_and(|start| now.since(start) > HINT_DELAY);
        let error = self.status_error.clone().filter(|_| is_due && !self.has_hinted)?;
        self.has_hinted = true;
        Some(error)
    }

    fn has_grown(&self) -> bool {
        self.highest.as_ref().is_some_and(|sample| sample.height > self.lowest)
    }

    fn collect(&mut self, at: Ms, record: &Record) {
        let mut works = |query, text| drop(self.results.insert(query, Outcome::Works(text)));
        match record {
            Record::Node {
                event: NodeEvent::Started { .. },
                ..
            } => self.last_start = Some(at),
            Record::Sample(sample) => {
                if !sample.version.is_empty() {
                    self.version = Some(sample.version.clone());
                }
                self.has_synced |= !sample.catching_up && sample.height > self.lowest;
                self.lowest = self.lowest.min(sample.height);
                if self.highest.as_ref().is_none_or(|old| old.height <= sample.height) {
                    self.highest = Some(sample.clone());
                }
            }
            Record::RpcFailure {
                node, cause, detail, ..
            } => {
                let is_invalid = *cause == RpcFailure::InvalidResponse;
                self.has_invalid_status |= is_invalid;
                if is_invalid || !self.has_invalid_status {
                    self.status_error = Some(format!("{node}: {detail}"));
                }
            }
            Record::SecondaryQueryFailed { node, query, detail } if !self.is_conclusive => {
                (self.secondary_errors.entry(query.clone()).or_default()).insert(node.to_string(), detail.clone());
            }
            Record::InvalidResponse { node, query, detail } => {
                (self.results.entry(*query)).or_insert_with(|| Outcome::Fails(format!("{node}: {detail}")));
            }
            Record::Headers { headers, .. } => {
                for header in headers {
                    works(Query::Headers, format!("{} at height {}", header.hash, header.height));
                    self.hashes.insert(header.height, header.hash.clone());
                }
            }
            Record::AppState { height, hash, .. } => works(Query::AppState, format!("{hash} at height {height}")),
            Record::Peers { count: peers, .. } => works(Query::Peers, count(peers, "peer")),
            Record::Validators { powers, .. } => works(Query::Validators, count(powers.len(), "validator")),
            _ => {}
        }
    }

    /// Returns the name and the result of each query. Empty if the run failed before the queries could be judged.
    pub(super) fn rows(&self) -> Vec<(&'static str, Outcome)> {
        if !self.is_conclusive {
            return Vec::new();
        }
        let Some(sample) = &self.highest else {
            let error = self.status_error.as_deref().unwrap_or("no node responded");
            return vec![("height", Outcome::Fails(error.to_owned()))];
        };
        if !self.has_grown() {
            let (height, limit) = (sample.height, self.limit);
            let text = format!("the height stayed at {height} for {limit}; --within waits longer");
            return vec![("height", Outcome::Fails(text))];
        }
        let Queries { finalized, syncing, .. } = self.plan.network.queries().cloned().unwrap_or_default();
        let finalized = finalized.is_some().then(|| match sample.finalized {
            Some(height @ 1..) => Outcome::Works(height.to_string()),
            _ => Outcome::Skipped(format!("no block was final at height {}", sample.height)),
        });
        let syncing = syncing.is_some().then(|| match self.has_synced {
            false => Outcome::Fails("every node reports all the time that it is catching up".into()),
            true => Outcome::Works("false".into()),
        });
        // A wrong query fails on every node.
        let failure = |query: &str| {
            let errors = (self.secondary_errors.get(query)).filter(|all| all.len() >= self.plan.network.nodes.len())?;
            let (node, detail) = errors.first_key_value()?;
            Some(Outcome::Fails(format!("{node}: {detail}")))
        };
        let syncing = failure("syncing").or(syncing);
        let version = self.version.clone().map(Outcome::Works).or_else(|| failure("version"));
        let rows = [
            (
                "height",
                Some(Outcome::Works(format!(
                    "grew from {} to {}",
                    self.lowest, sample.height
                ))),
            ),
            ("finalized", finalized),
            ("syncing", syncing),
            ("version", version),
            ("block", self.result(Query::Headers, RpcData::Blocks)),
            ("state", self.result(Query::AppState, RpcData::States)),
            ("peers", self.result(Query::Peers, RpcData::Peers)),
            ("validators", self.result(Query::Validators, RpcData::Validators)),
        ];
        let undefined = || Outcome::Skipped("the definition has no such query".into());
        (rows.map(|(name, outcome)| (name, outcome.unwrap_or_else(undefined)))).into()
    }

    /// Returns the result of `query`, which provides `data`; `None` if the definition does not have it.
    fn result(&self, query: Query, data: RpcData) -> Option<Outcome> {
        let distinct: BTreeSet<&String> = self.hashes.values().collect();
        if query == Query::Headers && self.hashes.len() > 1 && distinct.len() == 1 {
            let text = "every height has the same hash, so a fork would go unnoticed; the request must use \
                        `{{ height }}`, and `hash` must point to the block's hash";
            return Some(Outcome::Fails(text.into()));
        }
        let silent = || Outcome::Fails(NO_VALUE.into());
        (self.plan.network.exposes(data)).then(|| self.results.get(&query).cloned().unwrap_or_else(silent))
    }
}

#[cfg(test)]
mod tests;
