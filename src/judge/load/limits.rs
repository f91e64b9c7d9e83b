//! Finds what has kept the committed rate of a load below the offered one.

use trialnet_model::Ms;
use trialnet_model::record::load::Limit;

use crate::excuses::starvation::Starvation;
use crate::load::LoadView;
use crate::view::series::seconds;

/// The share of a period's transactions that may be missing without any limit being reported.
const TOLERANCE: f64 = 0.1;
/// The share of its time from which the sending task counts as saturated. HTTP takes about as long in other tasks.
const SATURATED: f64 = 0.4;
/// One transaction at each edge of a period may belong to its neighbor.
pub(super) const EDGE_TRANSACTIONS: f64 = 2.0;

/// The transactions that one cause has kept from succeeding.
pub(super) struct Loss {
    transactions: f64,
    pub(super) cause: Limit,
}

impl LoadView<'_> {
    /// Whether the nodes accepted nearly all of the offered load between two times.
    pub(crate) fn is_accepted(&self, from: Ms, to: Ms) -> bool {
        let offered = self.count_due(from, to);
        is_tolerable(offered - self.increase(from, to, |counts| counts.accepted), offered)
    }

    /// Returns what kept the committed rate below the offered one between two times; `None` if nothing did.
    pub(crate) fn find_limit(&self, starvation: &Starvation, from: Ms, to: Ms) -> Option<Limit> {
        let loss = self.find_largest_loss(starvation, from, to);
        if is_tolerable(loss.transactions, self.count_due(from, to)) {
            return None;
        }
        Some(loss.cause)
    }

    /// Returns the cause that kept the most transactions from succeeding between two times.
    pub(super) fn find_largest_loss(&self, starvation: &Starvation, from: Ms, to: Ms) -> Loss {
        let time = to.since(from);
        let accepted = self.increase(from, to, |counts| counts.accepted);
        let refused = self.increase(from, to, |counts| counts.refused);
        let undelivered = self.increase(from, to, |counts| counts.undelivered);

        // The rest of the offered transactions was not sent or not answered in time.
        let delayed = self.count_due(from, to) - accepted - refused - undelivered;
        let is_saturated = self.increase(from, to, |counts| counts.busy.0) > SATURATED * time.0 as f64;
        let cause_of_delay = if is_saturated {
            Limit::Trialnet
        } else {
            Limit::SlowResponses
        };

        let (commits, aligned_time) = self.aligned_commits(from, to);
        let included = commits.included() as f64;
        let failed = commits.estimate().map_or(0.0, |succeeded| included - succeeded);
        let mut backlog = 0.0;
        if self.has_read_blocks(to) {
            // Even a chain that keeps up has one block's worth of transactions waiting.
            let in_one_block = accepted / seconds(time) * seconds(self.view.run.plan().network.block_time);
            backlog = accepted - in_one_block - included / aligned_time * seconds(time);
        }

        let losses = [
            (undelivered, Limit::Trialnet),
            (delayed, cause_of_delay),
            (refused, Limit::Rejections),
            (failed, Limit::Failures),
            (backlog, Limit::Blocks),
        ];
        let (transactions, mut cause) = losses
            .into_iter()
            .max_by(|(one, _), (other, _)| one.total_cmp(other))
            .expect("there are several causes");
        // A node that waits for a CPU is slow through no fault of its own.
        if matches!(cause, Limit::SlowResponses | Limit::Blocks) && starvation.has_excessive_waits(from, to) {
            cause = Limit::HostCpu;
        }
        Loss { transactions, cause }
    }
}

/// Whether `lost` of the `offered` transactions are few.
pub(super) fn is_tolerable(lost: f64, offered: f64) -> bool {
    lost <= (TOLERANCE * offered).max(EDGE_TRANSACTIONS)
}
