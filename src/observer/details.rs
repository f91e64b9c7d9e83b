//! Polls the headers and application states of one node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use trialnet_model::Ms;
use trialnet_model::record::{Header, Query, Record, RpcFailure};
use trialnet_rpc::{MAX_HEADERS, Rpc, RpcError};

use crate::hash_history::HashHistory;
use crate::head::HeadBranch;
use crate::history::{find_next_served, read_double_signs};
use crate::latest_header::LatestHeader;
use crate::{Closed, Config, NodeView, QueryRecorder};

/// The polling interval for application states.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// After this many polls of the states, the latest headers and some older ones are fetched again to detect changes.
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
/// How many application states are read per second from all nodes together. The closing audit reads the others.
const STATE_BUDGET: u64 = 100;
/// The same limit for one node, so that its headers do not wait for long.
const MAX_STATES_PER_NODE: u64 = 25;
/// The fewest states that a poll may read from one node.
const MIN_STATES_PER_NODE: u64 = 2;

pub(crate) struct Details {
    recorder: QueryRecorder,
    /// The most application states that are read in one poll.
    state_budget: u64,
    /// The time between two polls of the states.
    state_interval: Duration,
    states_due: Instant,
    /// When a search for the header after an absent one last found none.
    failed_search: Option<Instant>,
    rpc: Rpc,
    config: Arc<Config>,
    /// The height from which on the node's headers are fetched; `None` until [`Self::find_first`] has determined it.
    first: Option<u64>,
    epoch: u32,
    /// The lowest height whose header has not been read.
    next: u64,
    /// The highest block whose evidence has been recorded.
    evidence_read: u64,
    hashes: HashHistory,
    /// See [`LatestHeader::has_read`].
    has_read: Arc<AtomicBool>,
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
}

impl Details {
    pub(crate) fn new(recorder: QueryRecorder, rpc: Rpc, config: Arc<Config>, nodes: u64) -> Self {
        Self {
            recorder,
            state_budget: (STATE_BUDGET / nodes).clamp(MIN_STATES_PER_NODE, MAX_STATES_PER_NODE),
            // A large network stays within the budget by polling less often.
            state_interval: Duration::from_secs(MIN_STATES_PER_NODE * nodes / STATE_BUDGET),
            states_due: Instant::now(),
            failed_search: None,
            rpc,
            first: config.initial_height,
            config,
            epoch: 0,
            next: 1,
            evidence_read: 0,
            hashes: HashHistory::default(),
            has_read: Arc::default(),
            branch: HeadBranch::default(),
            older: None,
            last_reread: Instant::now(),
            state: 0,
            refusals: 0,
            latest_state_height: None,
            latest_state_due: Instant::now(),
        }
    }

    /// Returns the task that reads the node's latest header while this one is behind.
    pub(crate) fn latest_header(&self) -> LatestHeader {
        LatestHeader {
            recorder: self.recorder.clone(),
            rpc: self.rpc.clone(),
            depth: self.config.depth,
            has_read: Arc::clone(&self.has_read),
        }
    }

    /// Fetches the node's headers and states whenever its status changes and at least once per second.
    /// `pause` is the minimum time between two rounds of queries. `offset` delays the start of the once-per-second
    /// timer.
    pub(crate) async fn run(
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
        self.follow_head(view).await?;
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
        if slow_due && Instant::now() >= self.states_due {
            // The timer of the polls must not be just too early for the next one.
            self.states_due = Instant::now() + self.state_interval.saturating_sub(SLOW_INTERVAL);
            self.poll_states(view).await?;
        }
        Ok(())
    }

    /// Records the node's reorganizations and its current branch, unless the chain has instant finality.
    async fn follow_head(&mut self, view: NodeView) -> Result<(), Closed> {
        let (finalized, head) = match view.head {
            head if self.config.records_branches => (0, head.unwrap_or(view.height)),
            Some(head) => (view.height, head),
            None => return Ok(()),
        };
        let QueryRecorder { node, output, .. } = &self.recorder;
        for _ in 0..MAX_HEADER_REQUESTS {
            if let Some((height, depth)) = self.branch.follow(&self.rpc, finalized, head).await {
                // The replaced blocks may have been read as final ones.
                self.next = self.next.min(height);
                self.state = self.state.min(height - 1);
                self.hashes.forget_above(height - 1);
                output
                    .write(Record::Reorg {
                        node: node.clone(),
                        height,
                        depth,
                    })
                    .await?;
            }
            let Some((height, hashes)) = self.branch.take_update() else {
                break;
            };
            output
                .write(Record::Branch {
                    node: node.clone(),
                    height,
                    hashes,
                })
                .await?;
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
        let latest = self.recorder.check(Query::Headers, response).await?;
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
                if self.skip_absent(from, view).await {
                    continue;
                }
                return Ok(());
            };
            self.next = last.saturating_add(1);
        }
        if let Some((from, to)) = self.older.take() {
            let from = from.max(view.earliest);
            if from <= to && self.fetch_headers(from, to).await?.is_none() && !self.skip_absent(from, view).await {
                self.older = Some((from, to));
            }
        }
        Ok(())
    }

    /// If the node lacks the header at `height` but has later ones, continues with those. Returns whether it does. The
    /// judge and the closing audit decide whether the height was pruned, skipped or lost.
    async fn skip_absent(&mut self, height: u64, view: NodeView) -> bool {
        if height >= view.height || self.failed_search.is_some_and(|at| at.elapsed() < SLOW_INTERVAL) {
            return false;
        }
        match find_next_served(&self.rpc, Query::Headers, height..=view.height).await {
            Some(next) if next > height => {
                self.failed_search = None;
                self.next = self.next.max(next);
                true
            }
            _ => {
                self.failed_search = Some(Instant::now());
                false
            }
        }
    }

    /// Fetches the headers `from..=to` and records the new or changed ones. Returns the last height received, if any.
    async fn fetch_headers(&mut self, from: u64, to: u64) -> Result<Option<u64>, Closed> {
        let sent = self.recorder.output.now();
        let response = self.rpc.headers(from, to).await;
        let Some(mut headers) = self.recorder.check(Query::Headers, response).await? else {
            return Ok(None);
        };
        let last = headers.last().map(|header| header.height);
        // Before the headers are marked as read, so that a failed request is retried with them.
        for header in headers.iter().filter(|header| header.has_evidence) {
            if header.height > self.evidence_read && !self.fetch_double_signs(header).await? {
                return Ok(None);
            }
        }
        headers.retain(|header| self.hashes.is_new(header.height, &header.hash));
        if !headers.is_empty() {
            self.has_read.store(true, Ordering::Relaxed);
            let node = self.recorder.node.clone();
            self.recorder
                .output
                .write(Record::Headers { node, sent, headers })
                .await?;
        }
        Ok(last)
    }

    /// Fetches and records the evidence in the block with this header. Returns whether the node sent it.
    async fn fetch_double_signs(&mut self, header: &Header) -> Result<bool, Closed> {
        let response = read_double_signs(&self.rpc, &self.recorder.node, header, &self.config.validators).await;
        let Some(records) = self.recorder.check(Query::Headers, response).await? else {
            return Ok(false);
        };
        for record in records {
            self.recorder.output.write(record).await?;
        }
        self.evidence_read = header.height;
        Ok(true)
    }

    /// Fetches and records the node's application hash at the heights added since the last call, up to the budget.
    ///
    /// The chosen heights are multiples of a power of two, which is larger when there are more new blocks. A node that
    /// is catching up is thus sampled at heights at which other nodes were sampled too, so their hashes can be
    /// compared.
    async fn poll_states(&mut self, view: NodeView) -> Result<(), Closed> {
        if self.latest_state_height.is_some() {
            return Ok(());
        }
        let done = self.state.max(view.earliest.saturating_sub(1));
        let stride = stride(view.height.saturating_sub(done), self.state_budget);
        let mut next = (done / stride * stride).checked_add(stride);
        while let Some(height) = next
            && height <= view.height
        {
            let sent = self.recorder.output.now();
            let response = self.rpc.app_state(height).await;
            // A refusal is recorded only once the height has used up its attempts.
            if self.refusals + 1 == STATE_ATTEMPTS || !matches!(response, Err(RpcError::Refused { .. })) {
                self.recorder.check(Query::AppState, response.clone()).await?;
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
                Err(RpcError::Refused { .. })
                    if self.refusals + 1 < STATE_ATTEMPTS && view.height - height < 2 * stride =>
                {
                    self.refusals += 1;
                    self.state = height - 1;
                    return Ok(());
                }
                Err(RpcError::Refused { .. }) => self.refusals = 0,
                Err(RpcError::Failed { .. } | RpcError::NotFinal(_)) => {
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
        let sent = self.recorder.output.now();
        if let Ok(Some(info)) = self.rpc.latest_app_state().await {
            self.latest_state_height = Some(info.height);
            if info.height != last && info.height > 0 {
                self.write_state(sent, info.height, info.app_hash).await?;
            }
        }
        Ok(())
    }

    async fn write_state(&self, sent: Ms, height: u64, hash: String) -> Result<(), Closed> {
        let node = self.recorder.node.clone();
        let record = Record::AppState {
            node,
            sent,
            height,
            hash,
        };
        self.recorder.output.write(record).await
    }
}

/// Returns the distance between sampled heights when there are `heights` new blocks: the smallest power of two that has
/// at most `budget` multiples among them.
fn stride(heights: u64, budget: u64) -> u64 {
    heights.clamp(1, 1 << 32).div_ceil(budget).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strides_leave_at_most_two_requests() {
        for heights in 1..2_000_u64 {
            let stride = stride(heights, 2);
            assert!(stride.is_power_of_two());
            for from in 0..50 {
                let requests = (from + heights) / stride - from / stride;
                assert!(requests <= 2, "{requests} of {heights} from {from}");
            }
        }
        assert_eq!(stride(1, 2), 1);
        assert_eq!(stride(2, 2), 1);
        assert_eq!(stride(5, 2), 4);
        assert_eq!(stride(u64::MAX, 2), 1 << 31);
    }
}
