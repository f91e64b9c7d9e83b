//! Reads a node's past blocks and application states, and recognizes the heights that the node has pruned.

use std::collections::BTreeMap;

use trialnet_model::NodeName;

use trialnet_model::record::{AuditRequest, Header, Query, Record};

use crate::clock::Clock;
use crate::rpc::{MAX_HEADERS, METHOD_NOT_FOUND, Rpc, RpcError};

/// Parts of the error messages with which nodes say that they do not have some data, in lower case.
const ABSENCE_MESSAGES: [&str; 10] = [
    "prun",
    "not found",
    "could not find",
    "unknown block",
    "no block",
    "lowest height",
    "compacted",
    "is not available",
    "missing trie node",
    "can't be greater than max height",
];
/// The HTTP statuses with which nodes say the same.
const ABSENCE_STATUSES: [i64; 2] = [404, 410];
/// After this many failed requests in a row, the audit leaves a node's remaining heights to its next round.
const MAX_FAILURES: u32 = 3;

/// Whether a node says that it does not have the requested data, as opposed to failing.
pub(crate) fn is_absence(error: &RpcError) -> bool {
    let RpcError::Refused { code, message } = error else {
        return false;
    };
    let message = message.to_lowercase();
    ABSENCE_STATUSES.contains(code)
        || *code != METHOD_NOT_FOUND && ABSENCE_MESSAGES.iter().any(|text| message.contains(text))
}

/// Returns whether a node has the header or the application state at `height`; `None` if the request fails.
async fn serves(rpc: &Rpc, query: Query, height: u64) -> Option<bool> {
    let response = match query {
        Query::AppState => rpc.app_state(height).await.map(|hash| hash.is_some()),
        _ => rpc.headers(height, height).await.map(|headers| !headers.is_empty()),
    };
    response.map_or_else(|error| is_absence(&error).then_some(false), Some)
}

/// Returns the lowest height above `first` for which a node serves `query`, if the node has pruned `first`.
///
/// Pruning removes the oldest heights. A node that lacks its latest height too, or only some heights in between, or
/// whose requests fail, has not been shown to prune, and the result is `None`.
pub async fn find_pruning_boundary(rpc: &Rpc, query: Query, first: u64) -> Option<u64> {
    let status = rpc.status().await.ok()?;
    if serves(rpc, query, first).await? {
        return None;
    }
    // The last block may not have been executed yet.
    let mut high = status.height.saturating_sub(u64::from(query == Query::AppState));
    if high <= first || !serves(rpc, query, high).await? {
        return None;
    }
    let mut low = first + 1;
    while low < high {
        let middle = low.midpoint(high);
        match serves(rpc, query, middle).await? {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    // A node that returns nothing only at times would mislead the search.
    for pruned in [first, first.midpoint(high - 1), high - 1] {
        if serves(rpc, query, pruned).await? {
            return None;
        }
    }
    Some(high)
}

/// Returns a record of each double sign that the block with this header proves. `validators` holds the node names by
/// validator address.
pub(crate) async fn read_double_signs(
    rpc: &Rpc,
    node: &str,
    header: &Header,
    validators: &BTreeMap<String, NodeName>,
) -> Result<Vec<Record>, RpcError> {
    let found = rpc.double_signs(header.height).await?;
    let records = found.into_iter().map(|signed| Record::DoubleSign {
        node: node.to_owned(),
        height: header.height,
        validator: validators.get(&signed.address).cloned().unwrap_or(signed.address),
        signed_height: signed.height,
    });
    Ok(records.collect())
}

/// Reads the data that the closing audit needs from one node.
pub struct Auditor<'a> {
    /// The node's client.
    pub rpc: &'a Rpc,
    /// The node names by validator address, in upper-case hex.
    pub validators: &'a BTreeMap<String, NodeName>,
    /// The clock of the run.
    pub clock: Clock,
    /// Receives each record as soon as its data has been read.
    pub record: &'a (dyn Fn(Record) + Send + Sync),
}

impl Auditor<'_> {
    /// Reads and records the requested heights, and the reason for those that cannot be read.
    pub async fn read(&self, request: &AuditRequest) {
        let AuditRequest {
            node, query, heights, ..
        } = request;
        let mut remaining = heights.as_slice();
        let mut failures = 0;
        while let Some(&height) = remaining.first()
            && failures < MAX_FAILURES
        {
            let result = match query {
                Query::AppState => self.read_state(node, height).await,
                _ => self.read_headers(node, remaining).await,
            };
            failures = if result.is_ok() { 0 } else { failures + 1 };
            let done = match result {
                Ok(done) => done,
                Err(error) => self.record_failure(request, height, &error).await,
            };
            remaining = &remaining[remaining.partition_point(|next| *next <= done.max(height))..];
        }
    }

    /// Records why `height` could not be read. Returns the last height to skip.
    async fn record_failure(&self, request: &AuditRequest, height: u64, error: &RpcError) -> u64 {
        let node = request.node.clone();
        let query = request.query;
        if is_absence(error)
            && let Some(below) = find_pruning_boundary(self.rpc, query, request.first).await
            && below > height
        {
            (self.record)(Record::Pruned { node, query, below });
            return below - 1;
        }
        (self.record)(Record::InvalidResponse {
            node,
            query,
            detail: error.to_string(),
        });
        height
    }

    /// Reads the headers of the consecutive heights at the start of `heights`. Returns the last height that was read.
    async fn read_headers(&self, node: &str, heights: &[u64]) -> Result<u64, RpcError> {
        let from = heights[0];
        let consecutive = heights
            .iter()
            .zip(0..MAX_HEADERS)
            .take_while(|(height, offset)| **height - from == *offset);
        let to = consecutive.last().map_or(from, |(height, _)| *height);
        let sent = self.clock.now();
        let headers = self.rpc.headers(from, to).await?;
        if headers.first().is_none_or(|header| header.height != from) {
            return Err(RpcError::no_block(from));
        }
        for header in headers.iter().filter(|header| header.has_evidence) {
            let records = read_double_signs(self.rpc, node, header, self.validators).await?;
            records.into_iter().for_each(self.record);
        }
        let last = headers.last().map_or(from, |header| header.height);
        (self.record)(Record::Headers {
            node: node.to_owned(),
            sent,
            headers,
        });
        Ok(last)
    }

    /// Reads the application state at `height`, or the latest one if the node keeps no other. Returns its height.
    async fn read_state(&self, node: &str, height: u64) -> Result<u64, RpcError> {
        let sent = self.clock.now();
        let node = node.to_owned();
        if let Some(hash) = self.rpc.app_state(height).await? {
            (self.record)(Record::AppState {
                node,
                sent,
                height,
                hash,
            });
            return Ok(height);
        }
        let latest = self.rpc.latest_app_state().await?;
        let latest = latest.ok_or_else(|| RpcError::invalid_response("the node returned no application state"))?;
        // A node that has a recent state by height lacks only this one, or its oldest ones.
        if self
            .rpc
            .app_state(latest.height.saturating_sub(1).max(height))
            .await?
            .is_some()
        {
            return Err(RpcError::no_block(height));
        }
        (self.record)(Record::Pruned {
            node: node.clone(),
            query: Query::AppState,
            below: latest.height,
        });
        (self.record)(Record::AppState {
            node,
            sent,
            height: latest.height,
            hash: latest.app_hash,
        });
        Ok(latest.height)
    }
}
