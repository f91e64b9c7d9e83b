//! Probes active faults again, so that the chain is not blamed when a fault stops working or affects non-target nodes.
//!
//! Each fault is checked every ten seconds, shortly before it expires, and when it is healed. If the run has findings,
//! all faults are checked again before teardown. A failure is ignored if the probe was inconclusive, failed only once,
//! or ran during an injection or a revert.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::time::{Instant, sleep_until};
use trialnet_model::sync::lock;
use trialnet_model::{FaultDuration, Ms, StepId};
use trialnet_tasks::join_all;

use super::checks::{Occasion, ProbeCheck, ProbeChecks};
use super::routes::RouteCheck;
use super::state::ActiveFault;
use super::{FaultController, Outcome};
use crate::probe::VERIFY_TIMEOUT;

/// The interval between rechecks of a fault.
const RECHECK_INTERVAL: Ms = Ms::secs(10);
/// How long before its expiry a fault is probed for the last time. This leaves time for [`FINAL_CHECK_TIMEOUT`] and two
/// link probes.
const FINAL_CHECK_LEAD: Ms = Ms(2000);
const FINAL_CHECK_TIMEOUT: Ms = Ms(1200);
/// The timeout for rechecking all faults before teardown.
const RECHECK_ALL_TIMEOUT: Ms = Ms::secs(3);
/// How long a recheck is postponed while another injection or revert is in progress.
const POSTPONE_DELAY: Ms = Ms::secs(1);
/// The number of consecutive failed probe attempts after which a fault's effect counts as gone.
const MIN_FAILURES: u32 = 2;

/// Returns when to recheck a fault next, given a check at `now` and the fault's expiry time `ends`. Returns `None` if
/// no further check is due before the expiry.
fn next_check_time(now: Instant, ends: Option<Instant>) -> Option<Instant> {
    let regular = now + RECHECK_INTERVAL.duration();
    let Some(ends) = ends else { return Some(regular) };
    let last = ends
        .checked_sub(FINAL_CHECK_LEAD.duration())
        .filter(|last| *last > now)?;
    Some(regular.min(last))
}

impl FaultController {
    /// Marks a fault as verified, and starts the timers for its expiry and its periodic rechecks.
    pub(super) fn start_timers(self: &Arc<Self>, id: &StepId) {
        let now = Instant::now();
        let timers = self.update(|state| {
            let fault = state.get_mut(id)?;
            fault.verified = true;
            if let FaultDuration::For(duration) = fault.fault.duration {
                fault.expires = Some(now + duration.duration());
            }
            Some((fault.expires, fault.ended.clone()))
        });
        let Some((expires, ended)) = timers else { return };
        let id = id.to_owned();
        self.detach(|this| async move {
            ended.run_until_cancelled(this.run_timers(id, now, expires)).await;
            Ok(())
        });
    }

    /// Rechecks a fault until it expires, and then reverts it.
    async fn run_timers(self: Arc<Self>, id: StepId, verified: Instant, expires: Option<Instant>) {
        let mut next = next_check_time(verified, expires);
        while let Some(due) = next {
            sleep_until(due).await;
            let now = Instant::now();
            if self.changes.stable_count().is_none() {
                if expires.is_some_and(|expires| expires <= now + (POSTPONE_DELAY + FINAL_CHECK_TIMEOUT).duration()) {
                    // No time is left for another check.
                    break;
                }
                next = Some(now + POSTPONE_DELAY.duration());
                continue;
            }
            let is_last = expires.is_some_and(|expires| expires <= now + FINAL_CHECK_LEAD.duration());
            let (occasion, timeout) = if is_last {
                (Occasion::Final, FINAL_CHECK_TIMEOUT)
            } else {
                (Occasion::Periodic, VERIFY_TIMEOUT)
            };
            drop(self.recheck(|other| other == id, occasion, timeout));
            next = next_check_time(now, expires);
        }
        if let Some(expires) = expires {
            sleep_until(expires).await;
            drop(self.revert(&[id]));
        }
    }

    /// Probes all active faults again. Called before teardown if the run has findings.
    pub(crate) fn recheck_all(self: &Arc<Self>) -> Outcome {
        self.recheck(|_| true, Occasion::Finding, RECHECK_ALL_TIMEOUT)
    }

    /// Probes each active, already verified fault again if `selected` returns `true` for its ID.
    pub(super) fn recheck(
        self: &Arc<Self>,
        selected: impl Fn(&str) -> bool,
        occasion: Occasion,
        timeout: Ms,
    ) -> Outcome {
        let state = lock(&self.state);
        let changes = self.changes.stable_count();
        let mut rechecks = Vec::new();
        for fault in state
            .active
            .iter()
            .filter(|fault| fault.verified && selected(fault.id()))
        {
            let routes = RouteCheck::new(&state, fault);
            let checks = ProbeChecks::of_effect(&state, fault, occasion);
            rechecks.push(Arc::clone(self).recheck_fault(fault.clone(), routes, checks, changes, timeout));
        }
        self.spawn(|_| join_all(rechecks).map(|_| Ok(())))
    }

    /// Probes an active fault, and records a failure if it has stopped working or affects non-target nodes.
    ///
    /// `changes` is the value of [`Changes::stable_count`] when `checks` were derived. If it is `None` or has changed
    /// since, the checks may be outdated, and their result is ignored.
    async fn recheck_fault(
        self: Arc<Self>,
        fault: ActiveFault,
        routes: Option<RouteCheck>,
        checks: Vec<ProbeCheck>,
        changes: Option<u64>,
        timeout: Ms,
    ) {
        // A bypass is evidence whatever else is changing.
        if let Some(routes) = routes
            && let Err(failure) = routes.recheck(&self.prober).await
        {
            return self.record_mismatch(fault.id(), &fault.targets, &failure);
        }
        if changes.is_none() {
            return;
        }
        let Err(mut failure) = self.verify(&checks, Some(timeout)).await else {
            return;
        };
        // An observation after the fault's expiry says nothing about the time before.
        let expired = fault.expires.is_some_and(|expires| Instant::now() >= expires);
        if expired || self.changes.stable_count() != changes || failure.mismatches < MIN_FAILURES {
            return tracing::debug!("recheck of {} was inconclusive: {failure}", fault.id());
        }
        if failure.collateral.is_empty() {
            failure.observed = format!("the fault's effect vanished while it was active: {failure}");
        }
        self.record_mismatch(fault.id(), &fault.targets, &failure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::changes::Changes;

    #[tokio::test(start_paused = true)]
    async fn rechecks_are_periodic_and_precede_expiry() {
        let now = Instant::now();
        let after = |secs: u64| now + Ms::secs(secs).duration();
        assert_eq!(next_check_time(now, None), Some(after(10)));
        assert_eq!(next_check_time(now, Some(after(60))), Some(after(10)));
        assert_eq!(
            next_check_time(now, Some(after(8))),
            Some(after(6)),
            "shortly before expiry"
        );
        assert_eq!(
            next_check_time(after(6), Some(after(8))),
            None,
            "the final check is done"
        );
        assert_eq!(
            next_check_time(now, Some(after(1))),
            None,
            "the effect was just verified"
        );
    }

    #[tokio::test]
    async fn changes_are_tracked_until_dropped() {
        let changes = Changes::default();
        assert_eq!(changes.stable_count(), Some(0));
        let (one, other) = (changes.begin(), changes.begin());
        drop(one);
        assert_eq!(changes.stable_count(), None);
        let waiting = tokio::spawn({
            let changes = changes.clone();
            async move { changes.wait_until_idle().await }
        });
        drop(other);
        waiting.await.unwrap();
        assert_eq!(changes.stable_count(), Some(2));
    }
}
