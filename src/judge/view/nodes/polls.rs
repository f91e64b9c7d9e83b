//! The results of a node's status polls.

use trialnet_model::Ms;
use trialnet_model::record::{RpcFailure, Sample};

use crate::view::run::Run;

/// The longest time between two polls of a node that counts as continuous observation. The observer records each node
/// at least once a second.
pub(crate) const MAX_GAP: Ms = Ms(3000);

/// What the status polls of one node have shown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Polls {
    /// The response to the most recently sent poll that succeeded.
    last: Option<Sample>,
    /// Whether `last` has a greater height than the response before it.
    has_risen: bool,
    /// The consecutive failed polls; `None` if the last poll succeeded.
    rpc_failure: Option<FailureStreak>,
    /// When the node was last polled, whether or not it responded.
    last_polled: Option<Ms>,
    /// When polling last resumed after a break of more than [`MAX_GAP`].
    gap: Option<Ms>,
    /// The start and end of the last break in polling that was long enough to hide a stall.
    long_gap: Option<(Ms, Ms)>,
    /// The highest height that the node ever reported.
    max_height: u64,
    /// When `max_height` last grew.
    grew: Ms,
    /// The highest finalized height that the node ever reported; `None` if the chain reports none.
    finalized: Option<u64>,
    /// When `finalized` last grew.
    finalized_grew: Ms,
}

/// Consecutive failed status requests to one node.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the failures began: the time of the first failed request, or of the latest failure that a fault explains.
    pub(crate) since: Ms,
    /// Like `since`, but including the directly preceding failures of other kinds.
    pub(crate) unanswered_since: Ms,
    /// When the first failure was recorded, by which time the node was certainly unavailable.
    pub(crate) first_seen: Ms,
    /// When the last failed request was sent.
    pub(crate) last: Ms,
    pub(crate) cause: RpcFailure,
    pub(crate) detail: String,
}

impl Polls {
    pub(crate) const fn last(&self) -> Option<&Sample> {
        self.last.as_ref()
    }

    pub(crate) const fn has_risen(&self) -> bool {
        self.has_risen
    }

    pub(crate) const fn rpc_failure(&self) -> Option<&FailureStreak> {
        self.rpc_failure.as_ref()
    }

    pub(crate) const fn last_polled(&self) -> Option<Ms> {
        self.last_polled
    }

    pub(crate) const fn gap(&self) -> Option<Ms> {
        self.gap
    }

    pub(crate) const fn long_gap(&self) -> Option<(Ms, Ms)> {
        self.long_gap
    }

    pub(crate) const fn max_height(&self) -> u64 {
        self.max_height
    }

    pub(crate) const fn grew(&self) -> Ms {
        self.grew
    }

    pub(crate) const fn finalized(&self) -> Option<u64> {
        self.finalized
    }

    pub(crate) const fn finalized_grew(&self) -> Ms {
        self.finalized_grew
    }

    /// Notes a poll that was sent at `sent`, and any break before it. Returns `false` if a later poll was answered
    /// first, so that the result of this one is obsolete.
    pub(super) fn on_poll(&mut self, run: &Run, sent: Ms) -> bool {
        if let Some(last_polled) = self.last_polled
            && let Some(ready) = run.ready()
        {
            // Nothing needs to be observed before the network is ready.
            let before = last_polled.max(ready);
            let gap = sent.since(before);
            if gap > MAX_GAP {
                self.gap = Some(sent);
            }
            if gap > MAX_GAP.max(run.plan().invariants.max_stall) {
                self.long_gap = Some((before, sent));
            }
        }
        self.mark_observed(sent);
        self.last.as_ref().is_none_or(|last| last.sent < sent)
    }

    pub(super) fn mark_observed(&mut self, at: Ms) {
        self.last_polled = self.last_polled.max(Some(at));
    }

    pub(super) fn on_sample(&mut self, sample: &Sample) {
        self.rpc_failure = None;
        self.has_risen = self.last.as_ref().is_some_and(|last| sample.height > last.height);
        self.last = Some(sample.clone());
        if sample.height > self.max_height {
            self.max_height = sample.height;
            self.grew = sample.sent;
        }
        if sample.finalized > self.finalized {
            self.finalized = sample.finalized;
            self.finalized_grew = sample.sent;
        }
    }

    /// Extends or starts the streak of failures. A failure that `is_expected` restarts the streak's timer.
    pub(super) fn on_failure(&mut self, run: &Run, sent: Ms, cause: RpcFailure, detail: &str, is_expected: bool) {
        let unanswered_since = self.rpc_failure.as_ref().map_or(sent, |streak| streak.unanswered_since);
        let streak = match &mut self.rpc_failure {
            Some(streak) if are_timed_together(streak.cause, cause) => streak,
            other => other.insert(FailureStreak {
                since: sent,
                unanswered_since,
                first_seen: run.now(),
                last: sent,
                cause,
                detail: String::new(),
            }),
        };
        streak.last = streak.last.max(sent);
        streak.cause = cause;
        detail.clone_into(&mut streak.detail);
        if is_expected {
            streak.since = sent;
            streak.unanswered_since = sent;
        }
    }
}

/// Whether two failures belong to one streak. All failures of the node do. Those of trialnet, such as a lost and a
/// slowly opening port-forward, are each timed separately.
fn are_timed_together(one: RpcFailure, other: RpcFailure) -> bool {
    one == other || (!one.is_infrastructure() && !other.is_infrastructure())
}

/// Returns a short phrase for the cause of an RPC failure, such as "connection refused".
pub(crate) const fn describe_cause(cause: RpcFailure) -> &'static str {
    match cause {
        RpcFailure::Refused => "connection refused",
        RpcFailure::Timeout => "request timed out",
        RpcFailure::Broken => "connection broken",
        RpcFailure::InvalidResponse => "invalid responses",
        RpcFailure::PortForward => "trialnet's port-forward is down",
        RpcFailure::Opening => "trialnet's port-forward is too slow",
        RpcFailure::NotSent => "trialnet cannot send its request",
    }
}
