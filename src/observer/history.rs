//! Reads a node's past blocks and application states, and recognizes the heights that it has pruned or that have no
//! block.
//!
//! Every chain has its own words for data that a node lacks, so the search goes by the set of heights that the node
//! serves. The judge decides whether the absent ones were pruned or lost.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::record::{AuditRequest, Header, PrunedAnswer, Query, Record};
use trialnet_rpc::{BatchSize, BlockTxs, MAX_HEADERS, RefusalKind, Rpc, RpcError};

use crate::clock::Clock;

/// After this many requests in a row without an answer, the audit leaves a node's remaining heights to its next round.
const MAX_FAILURES: u32 = 3;
/// The most absent heights in a row that are requested one by one.
const MAX_ABSENT: usize = 64;
/// How many neighboring heights a search tries one by one, because any of them may have no block.
const NEIGHBORS: usize = 8;
/// At how many evenly spaced heights a node must confirm that it has pruned a range.
const PRUNING_SAMPLES: u64 = 16;

/// Returns whether a node has the header or the application state at `height`; `None` if it does not answer.
pub async fn serves(rpc: &Rpc, query: Query, height: u64) -> Option<bool> {
    match request(rpc, query, height).await {
        Ok(is_served) => Some(is_served),
        Err(error) if error.lacks_data() => Some(false),
        Err(_) => None,
    }
}

/// Requests the header or the application state at `height`, and returns whether the response has it.
async fn request(rpc: &Rpc, query: Query, height: u64) -> Result<bool, RpcError> {
    match query {
        Query::AppState => rpc.app_state(height).await.map(|hash| hash.is_some()),
        _ => rpc.headers(height, height).await.map(|headers| !headers.is_empty()),
    }
}

/// Returns how a node answers for the heights below `boundary`, which it does not serve.
async fn read_pruned_answer(rpc: &Rpc, query: Query, boundary: u64) -> PrunedAnswer {
    if rpc.status().await.is_ok_and(|status| status.earliest >= boundary) {
        return PrunedAnswer::Declared;
    }
    let Err(error) = request(rpc, query, boundary - 1).await else {
        return PrunedAnswer::NotFound;
    };
    match error.kind() {
        Some(RefusalKind::Pruned) => PrunedAnswer::Declared,
        // Some servers call a height invalid if they no longer have it.
        Some(RefusalKind::Absent | RefusalKind::InvalidRequest) => PrunedAnswer::NotFound,
        _ => PrunedAnswer::Error(error.to_string()),
    }
}

/// Returns the highest of the last few `heights` that a node serves. The last blocks may not be executed yet.
async fn find_latest_served(rpc: &Rpc, query: Query, heights: RangeInclusive<u64>) -> Option<u64> {
    for height in heights.rev().take(NEIGHBORS) {
        if serves(rpc, query, height).await? {
            return Some(height);
        }
    }
    None
}

/// Returns the first of `heights` if a node serves it, and otherwise a served one that follows an absent one. That is
/// the lowest served one, unless the node lacks more than one range. `None` if none is found, or a request fails.
pub(crate) async fn find_next_served(rpc: &Rpc, query: Query, heights: RangeInclusive<u64>) -> Option<u64> {
    for height in heights.clone().take(NEIGHBORS) {
        if serves(rpc, query, height).await? {
            return Some(height);
        }
    }
    let mut low = heights.start().checked_add(NEIGHBORS as u64)?;
    let mut high = find_latest_served(rpc, query, low..=*heights.end()).await?;
    while low < high {
        let middle = low.midpoint(high);
        match serves(rpc, query, middle).await? {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    Some(high)
}

/// Returns the lowest height above `first` for which a node serves `query`, if the node has pruned `first`.
///
/// Pruning removes the oldest heights. A node that lacks its latest heights too, or only some heights in between, or
/// that does not answer, has not been shown to prune, and the result is `None`.
pub async fn find_pruning_boundary(rpc: &Rpc, query: Query, first: u64) -> Option<u64> {
    let mut highest = rpc.status().await.ok()?.height;
    'search: loop {
        let boundary = find_next_served(rpc, query, first..=highest).await?;
        if boundary <= first {
            return None;
        }
        // The search may have ended at a later gap, or at a request that fails only at times.
        let spacing = (boundary - first).div_ceil(PRUNING_SAMPLES);
        let spaced = (0..PRUNING_SAMPLES).map(|sample| first + sample * spacing % (boundary - first));
        for height in (first..boundary).rev().take(NEIGHBORS).chain(spaced) {
            if serves(rpc, query, height).await? {
                highest = height;
                continue 'search;
            }
        }
        // A node that has begun to reject all requests would seem to have pruned everything.
        let latest = rpc.status().await.ok()?.height;
        find_latest_served(rpc, query, boundary..=latest).await?;
        return Some(boundary);
    }
}

/// Returns the header at the first of `heights` for which a node has one.
async fn find_header(rpc: &Rpc, heights: impl Iterator<Item = u64>) -> Option<Header> {
    for height in heights.take(MAX_ABSENT) {
        match rpc.headers(height, height).await.map(|mut headers| headers.pop()) {
            Ok(Some(header)) => return Some(header),
            Err(error) if !error.lacks_data() => return None,
            _ => {}
        }
    }
    None
}

/// Returns whether a node's blocks above and below `height` are child and parent; `None` if it lacks one of them.
async fn is_skipped(rpc: &Rpc, height: u64) -> Option<bool> {
    let latest = rpc.status().await.ok()?.height;
    let above = find_header(rpc, height.checked_add(1)?..=latest).await?;
    let below = find_header(rpc, (1..height).rev()).await?;
    Some(above.parent == below.hash)
}

/// Lists the transactions at `height`. The list is empty if the parent links prove that the height has no block.
///
/// # Errors
/// See [`RpcError`].
pub async fn read_block_txs(rpc: &Rpc, height: u64) -> Result<BlockTxs, RpcError> {
    match rpc.block_txs(height).await {
        Err(error) if error.lacks_data() && is_skipped(rpc, height).await == Some(true) => Ok(BlockTxs::default()),
        response => response,
    }
}

/// Returns a record of each double sign that the block with this header proves. `validators` holds the node names by
/// validator address.
pub(crate) async fn read_double_signs(
    rpc: &Rpc,
    node: &NodeName,
    header: &Header,
    validators: &BTreeMap<String, NodeName>,
) -> Result<Vec<Record>, RpcError> {
    let found = rpc.double_signs(header.height).await?;
    let records = found.into_iter().map(|signed| Record::DoubleSign {
        node: node.to_owned(),
        height: header.height,
        validator: validators.get(&signed.address).map_or(signed.address, String::from),
        signed_height: signed.height,
    });
    Ok(records.collect())
}

/// Reads the data that the judge needs from one node.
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
    /// Reads and records the requested heights, one batch at a time. Also records the oldest heights if the node lacks
    /// them, any other blocks that it lacks, and the first error for one of those.
    pub async fn read(&self, request: &AuditRequest) {
        let node = &request.node;
        let query = request.query;
        let mut remaining = request.heights.as_slice();
        let mut batch = BatchSize::up_to(MAX_HEADERS as usize);
        let mut failures = 0;
        let mut absences = 0;
        let mut may_be_pruned = true;
        let mut first_error = None;
        let mut absent = Vec::new();
        while let Some(&height) = remaining.first()
            && failures < MAX_FAILURES
            && absences < MAX_ABSENT
        {
            let began = Instant::now();
            let heights = batch.select(remaining);
            let result = match query {
                Query::AppState => self.read_state(node, height).await,
                _ => self.read_headers(node, heights).await,
            };
            let mut done = height;
            match result {
                Ok(last) => {
                    failures = 0;
                    absences = 0;
                    done = last.max(height);
                    batch.adapt(began.elapsed());
                }
                // Any of the heights may have caused the error.
                Err(_) if query == Query::Headers && heights.len() > 1 => {
                    batch = BatchSize::up_to(MAX_HEADERS as usize);
                    continue;
                }
                Err(error) if error.lacks_data() => {
                    absences += 1;
                    // Pruning removes only the oldest heights, so one search for its boundary is enough.
                    if std::mem::take(&mut may_be_pruned)
                        && let Some(below) = self.record_pruning(request).await
                        && below > height
                    {
                        done = below - 1;
                    } else {
                        absent.push(height);
                        first_error.get_or_insert(error);
                    }
                }
                Err(error) => {
                    failures += 1;
                    first_error.get_or_insert(error);
                }
            }
            remaining = &remaining[remaining.partition_point(|next| *next <= done)..];
        }
        let Some(error) = first_error else { return };
        if query == Query::Headers && !absent.is_empty() {
            (self.record)(Record::BlocksAbsent {
                node: node.clone(),
                heights: absent,
                detail: error.to_string(),
            });
        }
        (self.record)(Record::InvalidResponse {
            node: node.clone(),
            query,
            detail: error.to_string(),
        });
    }

    /// If the node has pruned the oldest heights, records and returns the lowest one that it serves.
    async fn record_pruning(&self, request: &AuditRequest) -> Option<u64> {
        let query = request.query;
        let below = find_pruning_boundary(self.rpc, query, request.first).await?;
        let answer = read_pruned_answer(self.rpc, query, below).await;
        (self.record)(Record::Pruned {
            node: request.node.clone(),
            query,
            below,
            answer,
        });
        Some(below)
    }

    /// Reads the headers of the consecutive heights at the start of `heights`. Returns the last height that was read.
    async fn read_headers(&self, node: &NodeName, heights: &[u64]) -> Result<u64, RpcError> {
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
            for record in records {
                (self.record)(record);
            }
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
    async fn read_state(&self, node: &NodeName, height: u64) -> Result<u64, RpcError> {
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
        let recent = latest.height.saturating_sub(1).max(height);
        if self.rpc.app_state(recent).await?.is_some() {
            return Err(RpcError::no_block(height));
        }
        (self.record)(Record::Pruned {
            node: node.clone(),
            query: Query::AppState,
            below: latest.height,
            answer: PrunedAnswer::Declared,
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
