//! Polls the headers, application states, peers and validators of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use trialnet_model::record::{Query, Record, RpcFailure};
use trialnet_model::{Ms, NodeName};

use super::hash_history::HashHistory;
use super::head::HeadBranch;
use super::{Closed, Config, NodeView, Output};
use crate::rpc::{MAX_HEADERS, Peers, Rpc, RpcError};

/// The polling interval for peers, validators and application states.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// After this many polls of the peers, the latest headers and some older ones are fetched again to detect changes.
const REREAD_ROUNDS: u32 = 5;
/// The number of headers that are fetched again at a time, to detect changed blocks.
const REREAD_COUNT: u64 = MAX_HEADERS;
/// The maximum number of requests for new headers before the node's other queries get their turn.
const MAX_HEADER_REQUESTS: usize = 25;
/// The number of attempts to read the application state at a height before that height is skipped.
const STATE_ATTEMPTS: u32 = 3;
/// The polling interval for the latest application hash, on nodes that cannot return the hash for a given height.
const INFO_INTERVAL: Duration = Duration::from_millis(500);
/// How many blocks from before the run are read if the chain's initial height is unknown.
const HISTORY: u64 = 1000;

pub(super) struct Details {
    node: NodeName,
    rpc: Rpc,
    config: Arc<Config>,
    /// The height from which on the node's headers are fetched; `None` until [`Self::find_first`] has determined it.
    first: Option<u64>,
    /// The queries for which an invalid response has been recorded. No more are recorded until the query succeeds.
    failing: BTreeSet<Query>,
    output: Output,
    epoch: u32,
    /// The lowest height whose header has not been read.
    next: u64,
    /// The highest block whose evidence has been recorded.
    evidence_read: u64,
    hashes: HashHistory,
    branch: HeadBranch,
    /// The next older heights (first, last) whose headers will be fetched again to detect changed blocks, if any.
    older: Option<(u64, u64)>,
    last_reread: Instant,
    /// The height up to which the node's application hashes have been fetched or skipped.
    state: u64,
    refusals: u32,
    /// For a node that reports only its latest application hash, the height of the last such report (0 before the
    /// first). `None` while application hashes are requested by height.
    latest_state_height: Option<u64>,
    latest_state_due: Instant,
    last_peers: Option<Peers>,
    last_powers: Option<BTreeMap<String, u64>>,
}

impl Details {
    pub(super) fn new(node: NodeName, rpc: Rpc, config: Arc<Config>, output: Output) -> Self {
        Self {
            node,
            rpc,
            first: config.initial_height,
            config,
            failing: BTreeSet::new(),
            output,
            epoch: 0,
            next: 1,
            evidence_read: 0,
            hashes: HashHistory::default(),
            branch: HeadBranch::default(),
            older: None,
            last_reread: Instant::now(),
            state: 0,
            refusals: 0,
            latest_state_height: None,
            latest_state_due: Instant::now(),
            last_peers: None,
            last_powers: None,
        }
    }

    /// Fetches the node's details, such as headers and peers, whenever its status changes and at least once per second.
    /// `pause` is the minimum time between two rounds of queries. `offset` delays the start of the once-per-second
    /// timer.
    pub(super) async fn run(
        mut self,
        mut view: watch::Receiver<NodeView>,
        pause: Duration,
        offset: Duration,
    ) -> Result<(), Closed> {
        let mut slow = Instant::now() + offset;
        loop {
            tokio::select! {
                changed = view.changed() => changed.map_err(|_| Closed)?,
                () = sleep_until(slow) => {}
            }
            let now = *view.borrow_and_update();
            let slow_due = Instant::now() >= slow;
            if slow_due {
                slow = Instant::now() + SLOW_INTERVAL;
            }
            if now.reachable {
                self.poll(now, slow_due, pause.max(SLOW_INTERVAL) * REREAD_ROUNDS)
                    .await?;
            }
            sleep(pause).await;
        }
    }

    async fn poll(&mut self, mut view: NodeView, slow_due: bool, reread_interval: Duration) -> Result<(), Closed> {
        if let Some(head) = view.head
            && let Some((height, depth)) = self.branch.follow(&self.rpc, view.height, head).await
        {
            let node = self.node.clone();
            self.output.write(Record::Reorg { node, height, depth }).await?;
        }
        view.height = view.height.saturating_sub(self.config.depth);
        if view.epoch != self.epoch {
            self.epoch = view.epoch;
            self.reset(view.height);
        } else if self.last_reread.elapsed() >= reread_interval {
            self.rewind(view.height);
            self.older = self.hashes.next_reread_range(self.next, REREAD_COUNT);
        }
        // Failed queries are retried in the next round.
        if self.first.is_none() && view.height > 0 {
            self.first = self.find_first(view).await?;
        }
        view.earliest = view.earliest.max(self.first.unwrap_or(view.height));
        // A finalized height grows by many blocks at once, and the run may end as soon as their headers are compared.
        if view.head.is_some() {
            self.poll_states(view).await?;
        }
        if self.first.is_some() {
            self.poll_headers(view).await?;
        }
        self.poll_latest_state(view).await?;
        if slow_due {
            self.poll_states(view).await?;
            self.poll_peers().await?;
            self.poll_validators().await?;
        }
        Ok(())
    }

    /// Returns the height of the node's oldest header within the last [`HISTORY`] heights, or `None` if the node does
    /// not respond or lacks its latest header.
    ///
    /// Uses binary search, because most RPC protocols do not report where a node's history starts.
    async fn find_first(&mut self, view: NodeView) -> Result<Option<u64>, Closed> {
        let mut high = view.height;
        let mut low = high.saturating_sub(HISTORY).max(view.earliest).max(1);
        let response = self.rpc.headers(high, high).await;
        let latest = self.check(Query::Headers, response).await?;
        if latest.is_none_or(|headers| headers.is_empty()) {
            return Ok(None);
        }
        while low < high {
            let middle = low.midpoint(high);
            match self.rpc.headers(middle, middle).await {
                Ok(headers) if !headers.is_empty() => high = middle,
                Err(error) if error.to_failure().0 != RpcFailure::InvalidResponse => return Ok(None),
                Ok(_) | Err(_) => low = middle + 1,
            }
        }
        Ok(Some(high))
    }

    /// Returns the value in `response`, or `None` if the query failed. Records an invalid response, but only the first
    /// one since `query` last succeeded.
    async fn check<T>(&mut self, query: Query, response: Result<T, RpcError>) -> Result<Option<T>, Closed> {
        match response.as_ref().err().map(RpcError::to_failure) {
            None => drop(self.failing.remove(&query)),
            Some((RpcFailure::InvalidResponse, detail)) if self.failing.insert(query) => {
                let node = self.node.clone();
                let record = Record::InvalidResponse { node, query, detail };
                self.output.write(record).await?;
            }
            Some(_) => {}
        }
        Ok(response.ok())
    }

    /// After a possible restart of the node, now at `height`, makes the next polls fetch its recent headers and
    /// application states again, because its data may have changed.
    fn reset(&mut self, height: u64) {
        self.rewind(height);
        self.hashes.forget_above(height);
        self.state = self.state.min(height.saturating_sub(1));
        self.refusals = 0;
        self.latest_state_height = None;
    }

    fn rewind(&mut self, height: u64) {
        let recent = height.saturating_add(1).saturating_sub(REREAD_COUNT);
        self.next = self.next.min(recent).max(1);
        self.last_reread = Instant::now();
    }

    async fn poll_headers(&mut self, view: NodeView) -> Result<(), Closed> {
        for _ in 0..MAX_HEADER_REQUESTS {
            let from = self.next.max(view.earliest);
            if from > view.height {
                break;
            }
            let to = view.height.min(from.saturating_add(MAX_HEADERS - 1));
            let Some(last) = self.fetch_headers(from, to).await? else {
                return Ok(());
            };
            self.next = last.saturating_add(1);
        }
        if let Some((from, to)) = self.older.take() {
            let from = from.max(view.earliest);
            if from <= to && self.fetch_headers(from, to).await?.is_none() {
                self.older = Some((from, to));
            }
        }
        Ok(())
    }

    /// Fetches the headers `from..=to` and records the new or changed ones. Returns the last height received, if any.
    async fn fetch_headers(&mut self, from: u64, to: u64) -> Result<Option<u64>, Closed> {
        let sent = self.output.now();
        let response = self.rpc.headers(from, to).await;
        let Some(mut headers) = self.check(Query::Headers, response).await? else {
            return Ok(None);
        };
        let last = headers.last().map(|header| header.height);
        // Before the headers are marked as read, so that a failed request is retried with them.
        for header in headers.iter().filter(|header| header.has_evidence) {
            if header.height > self.evidence_read && !self.fetch_double_signs(header.height).await? {
                return Ok(None);
            }
        }
        headers.retain(|header| self.hashes.is_new(header.height, &header.hash));
        if !headers.is_empty() {
            let node = self.node.clone();
            self.output.write(Record::Headers { node, sent, headers }).await?;
        }
        Ok(last)
    }

    /// Fetches and records the evidence in the block at `height`. Returns whether the node sent it.
    async fn fetch_double_signs(&mut self, height: u64) -> Result<bool, Closed> {
        let response = self.rpc.double_signs(height).await;
        let Some(found) = self.check(Query::Headers, response).await? else {
            return Ok(false);
        };
        for signed in found {
            let name = self.config.validators.get(&signed.address).cloned();
            let record = Record::DoubleSign {
                node: self.node.clone(),
                height,
                validator: name.unwrap_or(signed.address),
                signed_height: signed.height,
            };
            self.output.write(record).await?;
        }
        self.evidence_read = height;
        Ok(true)
    }

    /// Fetches and records the node's application hash at up to two of the heights added since the last call.
    ///
    /// The chosen heights are multiples of a power of two, which is larger when there are more new blocks. A node that
    /// is catching up is thus sampled at heights at which other nodes were sampled too, so their hashes can be
    /// compared.
    async fn poll_states(&mut self, view: NodeView) -> Result<(), Closed> {
        if self.latest_state_height.is_some() {
            return Ok(());
        }
        let done = self.state.max(view.earliest.saturating_sub(1));
        let stride = stride(view.height.saturating_sub(done));
        let mut next = (done / stride * stride).checked_add(stride);
        while let Some(height) = next.filter(|height| *height <= view.height) {
            let sent = self.output.now();
            let response = self.rpc.app_state(height).await;
            if self.refusals + 1 == STATE_ATTEMPTS || !matches!(response, Err(RpcError::Refused { .. })) {
                self.check(Query::AppState, response.clone()).await?;
            }
            match response {
                Ok(Some(hash)) => {
                    self.refusals = 0;
                    self.write_state(sent, height, hash).await?;
                }
                Ok(None) => {
                    self.latest_state_height = Some(0);
                    return Ok(());
                }
                // A block is stored before it is executed, so its results are briefly missing.
                Err(RpcError::Refused { .. }) if self.refusals + 1 < STATE_ATTEMPTS => {
                    self.refusals += 1;
                    self.state = height - 1;
                    return Ok(());
                }
                Err(RpcError::Refused { .. }) => self.refusals = 0,
                Err(RpcError::Failed { .. }) => {
                    self.state = height - 1;
                    return Ok(());
                }
            }
            next = height.checked_add(stride);
        }
        self.state = self.state.max(view.height);
        Ok(())
    }

    /// Fetches and records the node's latest application hash, if the node cannot return the hash for a given height.
    async fn poll_latest_state(&mut self, view: NodeView) -> Result<(), Closed> {
        let Some(last) = self.latest_state_height else {
            return Ok(());
        };
        if Instant::now() < self.latest_state_due || last == view.height {
            return Ok(());
        }
        self.latest_state_due = Instant::now() + INFO_INTERVAL;
        let sent = self.output.now();
        if let Ok(Some(info)) = self.rpc.latest_app_state().await {
            self.latest_state_height = Some(info.height);
            if info.height != last && info.height > 0 {
                self.write_state(sent, info.height, info.app_hash).await?;
            }
        }
        Ok(())
    }

    async fn write_state(&self, sent: Ms, height: u64, hash: String) -> Result<(), Closed> {
        let node = self.node.clone();
        let record = Record::AppState {
            node,
            sent,
            height,
            hash,
        };
        self.output.write(record).await
    }

    async fn poll_peers(&mut self) -> Result<(), Closed> {
        let sent = self.output.now();
        let response = self.rpc.peers().await;
        let Some(peers) = self.check(Query::Peers, response).await? else {
            return Ok(());
        };
        if self.last_peers.as_ref() == Some(&peers) {
            return Ok(());
        }
        self.last_peers = Some(peers.clone());
        let Peers { count, names } = peers;
        let node = self.node.clone();
        let record = Record::Peers {
            node,
            sent,
            count,
            names,
        };
        self.output.write(record).await
    }

    async fn poll_validators(&mut self) -> Result<(), Closed> {
        let sent = self.output.now();
        let response = self.rpc.validators(None).await;
        let Some(set) = self.check(Query::Validators, response).await? else {
            return Ok(());
        };
        let named = set.validators.into_iter().map(|validator| {
            let name = self.config.validators.get(&validator.address).cloned();
            (name.unwrap_or(validator.key), validator.power)
        });
        let powers: BTreeMap<String, u64> = named.collect();
        if self.last_powers.as_ref() == Some(&powers) {
            return Ok(());
        }
        self.last_powers = Some(powers.clone());
        let node = self.node.clone();
        let height = set.height;
        self.output
            .write(Record::Validators {
                node,
                sent,
                height,
                powers,
            })
            .await
    }
}

/// Returns the distance between sampled heights when there are `heights` new blocks: the smallest power of two that has
/// at most two multiples among them.
fn stride(heights: u64) -> u64 {
    heights.clamp(1, 1 << 32).div_ceil(2).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strides_leave_at_most_two_requests() {
        for heights in 1..2_000_u64 {
            let stride = stride(heights);
            assert!(stride.is_power_of_two());
            for from in 0..50 {
                let requests = (from + heights) / stride - from / stride;
                assert!(requests <= 2, "{requests} of {heights} from {from}");
            }
        }
        assert_eq!(stride(1), 1);
        assert_eq!(stride(2), 1);
        assert_eq!(stride(5), 4);
        assert_eq!(stride(u64::MAX), 1 << 31);
    }
}
