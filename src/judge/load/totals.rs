//! Decides which share of all transactions of a load that has ended was committed.

use trialnet_model::Ms;
use trialnet_model::record::load::{Latencies, LoadCounts};

use crate::load::LoadView;
use crate::load::goals::Undecided;

impl LoadView<'_> {
    fn totals(&self) -> LoadCounts {
        self.step.load().totals().cloned().unwrap_or_default()
    }

    /// Returns the number of transactions that have reached a node, or may have.
    fn count_delivered(&self) -> u64 {
        let totals = self.totals();
        totals.sent.saturating_sub(totals.undelivered)
    }

    /// Whether trialnet has delivered about as many transactions as the load was to send.
    pub(crate) fn is_delivered(&self) -> bool {
        self.is_about_all(self.count_delivered())
    }

    /// Whether the nodes have accepted about as many transactions as the load was to send, even if after its end.
    pub(crate) fn is_wholly_accepted(&self) -> bool {
        self.is_about_all(self.totals().accepted)
    }

    fn is_about_all(&self, count: u64) -> bool {
        let due = self.count_due(self.start, self.end());
        super::limits::is_tolerable(due - count as f64, due)
    }

    /// Whether a node has refused a transaction, or one has failed in its block.
    pub(crate) fn has_rejections(&self) -> bool {
        self.totals().refused > 0 || self.step.load().blocks.iter().any(|block| block.results.failed > 0)
    }

    /// Returns whether `percent` of the transactions succeeded in the blocks up to the `deadline`. With a latency
    /// `limit`, those are the accepted ones, and each must meet the limit. Without one, they are all delivered ones.
    pub(crate) fn check_share(&self, percent: f64, limit: Option<Ms>, deadline: Ms) -> Result<bool, Undecided> {
        let totals = self.totals();
        let commits = self.commits(Ms(0), deadline);
        // A transaction is recognized by the hash in the node's response.
        let (all, unanswered) = match limit {
            Some(_) => (totals.accepted, 0),
            None => (self.count_delivered(), totals.unanswered()),
        };
        if all == 0 {
            return Err(Undecided::NoTransactions);
        }
        let is_enough = |count: u64| count as f64 * 100.0 >= all as f64 * percent;
        let count = |latencies: Latencies| limit.map_or(latencies.count(), |most| latencies.count_up_to(most));
        if is_enough(count(commits.proven())) {
            return Ok(true);
        }
        let possible = count(commits.possible());
        let waiting = totals.accepted.saturating_sub(commits.included());
        if !is_enough(possible + waiting + unanswered) {
            return Ok(false);
        }
        if waiting > 0 && (self.view.run.now() <= deadline || !self.has_read_blocks(deadline)) {
            return Err(Undecided::UnreadBlocks);
        }
        match (is_enough(possible), is_enough(possible + unanswered)) {
            (true, _) => Err(Undecided::of(&commits)),
            (false, true) => Err(Undecided::Timeouts),
            (false, false) => Ok(false),
        }
    }

    /// Describes what has become of the transactions, with this `percentile` of their latencies.
    pub(crate) fn describe_totals(&self, percentile: Option<u64>) -> String {
        let totals = self.totals();
        let commits = self.commits(Ms(0), self.view.run.now());
        let latencies = commits.possible();
        let percentile = percentile.and_then(|percent| Some((percent, latencies.percentile(percent)?)));
        let latency =
            percentile.map_or_default(|(percent, latency)| format!(" with a p{percent} latency of {latency}"));
        let mut parts = vec![format!(
            "{} of {} committed{latency}",
            latencies.count(),
            self.count_delivered()
        )];
        for (count, fate) in [
            (totals.refused, "refused"),
            (totals.unanswered(), "not answered"),
            (commits.failed, "failed in their blocks"),
            (totals.accepted.saturating_sub(commits.included()), "pending"),
        ] {
            if count > 0 {
                parts.push(format!("{count} {fate}"));
            }
        }
        parts.extend(self.last_error(Ms(0)).map(|error| format!("last error: {error}")));
        parts.join("; ")
    }
}
