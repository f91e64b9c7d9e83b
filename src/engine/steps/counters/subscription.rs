//! Follows a subscription to a node as a client would, which subscribes again after it has lost its connection.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use trialnet_model::record::RpcFailure;
use trialnet_model::record::reading::Reading;
use trialnet_model::series::Subscription;
use trialnet_rpc::RpcError;

use super::Counting;
use crate::steps::readings::POLL_INTERVAL;

/// How long after a node has reported a block its event may arrive.
const GRACE: Duration = Duration::from_secs(3);

/// Records the number of events or, if `counts_missed`, that of the blocks without one.
pub(super) async fn follow(counting: &Counting<'_>, call: &Subscription, counts_missed: bool) -> ! {
    let mut follower = Follower {
        counting,
        counts_missed,
        count: 0,
        lost: None,
        blockless_since: Some(Instant::now()),
    };
    loop {
        let Err(error) = follower.follow_connection(call).await;
        let (cause, detail) = error.to_failure();
        counting.record(Reading::Failed(cause, detail.clone()), Instant::now());
        follower.lost = Some(detail);
        sleep(POLL_INTERVAL.duration()).await;
    }
}

struct Follower<'a> {
    counting: &'a Counting<'a>,
    counts_missed: bool,
    count: u64,
    /// Why the last subscription has ended, until the next one has delivered or missed an event.
    lost: Option<String>,
    /// When the step began, until the first block has had its event or has missed it.
    blockless_since: Option<Instant>,
}

impl Follower<'_> {
    /// Subscribes, and records the count until the subscription or the node fails.
    async fn follow_connection(&mut self, call: &Subscription) -> Result<std::convert::Infallible, RpcError> {
        let Counting { network, node, .. } = *self.counting;
        let mut events = network.connection(node).subscribe(call).await?;
        let mut owed = OwedBlocks::default();
        loop {
            // This also shows that the node and the path to it work, which a silent socket does not.
            let status = network.rpc[node].status().await?;
            owed.add_tip(status.height, status.catching_up, Instant::now());
            let until = Instant::now() + POLL_INTERVAL.duration();
            while let Ok(event) = timeout_at(until, events.next()).await {
                let height = event?.height;
                (self.lost, self.blockless_since) = (None, None);
                match height {
                    _ if !self.counts_missed => self.count += 1,
                    Some(height) => owed.add_event(height),
                    None => return Err(without_height()),
                }
                // A stream that is always ready never times out.
                if Instant::now() >= until {
                    break;
                }
            }
            if self.counts_missed
                && let missed @ 1.. = owed.take_missed(Instant::now())
            {
                self.count += missed;
                (self.lost, self.blockless_since) = (None, None);
            }
            self.counting.record(self.reading(), Instant::now());
        }
    }

    /// Returns the count, or why it proves nothing.
    fn reading(&self) -> Reading {
        let first_block = (self.counting.network.plan.network.block_time * 2).duration() + Duration::from_secs(1);
        let is_blockless = self.blockless_since.is_some_and(|since| since.elapsed() > first_block);
        match &self.lost {
            // A node that ends each subscription before its first event would never miss a block.
            Some(reason) if self.counts_missed => Reading::Failed(RpcFailure::Broken, reason.clone()),
            // Nor would a node without blocks.
            None if self.counts_missed && is_blockless => {
                Reading::Failed(RpcFailure::Broken, "no block has had an event yet".to_owned())
            }
            _ => Reading::Value(self.count.into()),
        }
    }
}

fn without_height() -> RpcError {
    RpcError::Failed {
        cause: RpcFailure::InvalidResponse,
        detail: "`every_block` needs events that have the height of their block".to_owned(),
    }
}

/// The blocks for which one subscription must deliver an event.
#[derive(Default)]
struct OwedBlocks {
    /// The height up to which the blocks are counted, or were committed too early; `None` before the first tip.
    settled: Option<u64>,
    /// The heights that the node has reported since, each with the time of the report.
    tips: VecDeque<(Instant, u64)>,
    /// The heights of the events above `settled`.
    delivered: BTreeSet<u64>,
}

impl OwedBlocks {
    fn add_tip(&mut self, height: u64, is_catching_up: bool, now: Instant) {
        // A node that syncs may skip blocks.
        if self.settled.is_none() || is_catching_up {
            self.settled = Some(height);
            self.tips.clear();
        }
        self.tips.push_back((now, height));
    }

    fn add_event(&mut self, height: u64) {
        self.delivered.insert(height);
    }

    /// Returns the number of blocks whose events have become overdue since the last call.
    fn take_missed(&mut self, now: Instant) -> u64 {
        let Some(settled) = self.settled else { return 0 };
        let mut due = settled;
        while let Some((_, height)) = self.tips.pop_front_if(|(at, _)| *at + GRACE <= now) {
            due = due.max(height);
        }
        let later = self.delivered.split_off(&due.saturating_add(1));
        let delivered = std::mem::replace(&mut self.delivered, later);
        self.settled = Some(due);
        due - settled - delivered.iter().filter(|height| **height > settled).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the missed blocks of a node that reports the heights 10 to 20, one per second, and delivers `events`.
    fn count_missed(events: impl IntoIterator<Item = u64>, syncs_until: u64) -> u64 {
        let (start, mut owed, mut missed) = (Instant::now(), OwedBlocks::default(), 0);
        let events: BTreeSet<u64> = events.into_iter().collect();
        for height in 10..=20 {
            let now = start + Duration::from_secs(height);
            owed.add_tip(height, height <= syncs_until, now);
            // Each event is a block late.
            if events.contains(&(height - 1)) {
                owed.add_event(height - 1);
            }
            missed += owed.take_missed(now);
        }
        missed
    }

    #[test]
    fn a_block_is_missed_if_its_event_is_overdue() {
        assert_eq!(count_missed(9..=20, 0), 0);
        assert_eq!(count_missed(11..=17, 0), 0);
        assert_eq!(count_missed((11..=20).filter(|height| *height != 13), 0), 1);
        assert_eq!(count_missed(11..=14, 0), 3);
        assert_eq!(count_missed([], 0), 7);
    }

    #[test]
    fn a_node_that_syncs_owes_no_events() {
        assert_eq!(count_missed(16..=20, 15), 0);
        assert_eq!(count_missed(17..=20, 15), 1);
    }
}
