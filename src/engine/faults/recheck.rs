//! Rechecks active faults, so that an effect that vanished or spread is detected before the chain is blamed for the
//! consequences.
//!
//! Each fault is checked every ten seconds, shortly before it expires, and when it is healed. If the run has findings,
//! all faults are checked again before teardown. A failure is ignored if the probe was inconclusive, failed only once,
//! or overlapped another change.

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use trialnet_model::{FaultDuration, Ms};

use super::super::probe::{ProbeFailure, SampleSize};
use super::{ActiveFault, EffectCheck, FaultController, Reply, VERIFY_TIMEOUT, recheck, record_mismatch};

/// The interval between rechecks of a fault.
const RECHECK_INTERVAL: Ms = Ms::secs(10);
/// How long before expiry a timed fault gets its final check, and that check's timeout. The check needs two link probes
/// in addition.
const FINAL_CHECK_LEAD: Ms = Ms(2000);
const FINAL_CHECK_TIMEOUT: Ms = Ms(1200);
/// The timeout for rechecking all faults before teardown.
const RECHECK_ALL_TIMEOUT: Ms = Ms::secs(3);
/// The delay of a recheck that is postponed by another change.
const POSTPONE_DELAY: Ms = Ms::secs(1);
/// The number of consecutive failed attempts that show that the effect is gone.
const MIN_FAILURES: u32 = 2;

/// Counts changes to nodes and links, so that a recheck can tell whether one overlapped it. Clones share the counters.
#[derive(Clone, Debug)]
pub(crate) struct Changes(watch::Sender<Count>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    begun: u64,
    ended: u64,
}

impl Default for Changes {
    fn default() -> Self {
        Self(watch::Sender::new(Count::default()))
    }
}

impl Changes {
    /// Registers a change, which lasts until the returned guard is dropped.
    pub(super) fn begin(&self) -> Change {
        self.0.send_modify(|count| count.begun += 1);
        Change(self.clone())
    }

    /// Returns the number of changes that have begun.
    pub(super) fn begun(&self) -> u64 {
        self.0.borrow().begun
    }

    /// Returns the number of changes so far; `None` while one is in progress.
    fn stable_count(&self) -> Option<u64> {
        let count = *self.0.borrow();
        (count.begun == count.ended).then_some(count.begun)
    }

    /// Waits until no change is in progress.
    pub(crate) async fn wait_until_idle(&self) {
        // `self` holds the sender, so the wait cannot fail.
        drop(self.0.subscribe().wait_for(|count| count.begun == count.ended).await);
    }
}

/// Marks an injection or a revert as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct Change(Changes);

impl Drop for Change {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.ended += 1);
    }
}

/// Returns the time of the next recheck after one at `now`; `None` after the final check of a timed fault.
pub(super) fn next_check_time(now: Instant, ends: Option<Instant>) -> Option<Instant> {
    let regular = now + RECHECK_INTERVAL.duration();
    let Some(ends) = ends else { return Some(regular) };
    let last = ends
        .checked_sub(FINAL_CHECK_LEAD.duration())
        .filter(|last| *last > now)?;
    Some(regular.min(last))
}

impl FaultController {
    /// Starts the rechecks that are due.
    pub(super) fn recheck_due(&mut self, now: Instant) {
        let still = self.changes.stable_count().is_some();
        let mut due = Vec::new();
        for active in &mut self.active {
            if active.next_check.is_none_or(|check| check > now) {
                continue;
            }
            if still {
                active.next_check = next_check_time(now, active.ends);
                due.push(active.clone());
            } else {
                let soon = now + POSTPONE_DELAY.duration();
                active.next_check = Some(soon).filter(|soon| {
                    active
                        .ends
                        .is_none_or(|ends| *soon + FINAL_CHECK_TIMEOUT.duration() < ends)
                });
            }
        }
        for active in due {
            let Some(check) = self.periodic_check(&active) else {
                continue;
            };
            let checking = if active
                .ends
                .is_some_and(|ends| ends <= now + FINAL_CHECK_LEAD.duration())
            {
                self.recheck_fault(active, check.targets_only(), FINAL_CHECK_TIMEOUT)
            } else if matches!(check, EffectCheck::RateLimited { .. }) {
                // This check needs a packet flood, which disturbs the chain.
                continue;
            } else {
                self.recheck_fault(active, check, VERIFY_TIMEOUT)
            };
            self.jobs.spawn(checking);
        }
    }

    /// Rechecks all active faults, and replies when done.
    pub(super) fn recheck_all(&mut self, reply: Reply) {
        let on = self.active.iter().cloned();
        let checks: Vec<_> = on
            .filter_map(|active| Some((self.periodic_check(&active)?, active)))
            .collect();
        let checking: Vec<_> = (checks.into_iter())
            .map(|(check, active)| self.recheck_fault(active, check, RECHECK_ALL_TIMEOUT))
            .collect();
        self.jobs.spawn(async move {
            join_all(checking).await;
            drop(reply.send(Ok(())));
        });
    }

    /// Rechecks a verified fault, and records it if its effect has vanished or spread.
    pub(super) fn recheck_fault(
        &self,
        active: ActiveFault,
        check: EffectCheck,
        timeout: Ms,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (engine, prober, changes) = (self.engine.clone(), self.prober.clone(), self.changes.clone());
        let routes = self.route_check(&active);
        async move {
            let before = changes.stable_count();
            // A bypass is evidence whatever else is changing.
            if let Err(failure) = recheck(routes.as_ref(), &prober).await {
                return record_mismatch(&engine, &active, &failure);
            }
            let Some(before) = before else { return };
            let Err(failure) = check.verify(&prober, Some(timeout)).await else {
                return;
            };
            // An observation after the fault's expiry says nothing about the time before.
            let ended = active.ends.is_some_and(|ends| Instant::now() >= ends);
            if ended || changes.stable_count() != Some(before) || failure.mismatches < MIN_FAILURES {
                tracing::debug!("recheck of {} was inconclusive: {}", active.fault.id, failure.observed);
                return;
            }
            let observed = if failure.collateral.is_empty() {
                format!("its effect vanished while it was active: {}", failure.observed)
            } else {
                failure.observed
            };
            record_mismatch(&engine, &active, &ProbeFailure { observed, ..failure });
        }
    }

    /// Returns the recheck of a verified fault; `None` if no quick check is conclusive.
    pub(super) fn periodic_check(&self, active: &ActiveFault) -> Option<EffectCheck> {
        if !active.verified {
            return None;
        }
        Some(match self.effect_check(active) {
            EffectCheck::Gone(nodes, component) if active.fault.duration != FaultDuration::UntilKubeletRestart => {
                let held = nodes.into_iter().filter(|node| !active.started.contains(node));
                EffectCheck::Gone(held.collect(), component)
            }
            check @ (EffectCheck::Paused(_)
            | EffectCheck::KubeNodes(..)
            | EffectCheck::Stressed { .. }
            | EffectCheck::ReadOnly(_)
            | EffectCheck::Cut { .. }) => check,
            EffectCheck::Slow { links, .. } => EffectCheck::Slow {
                links,
                spared: Vec::new(),
                samples: SampleSize::Quick,
            },
            EffectCheck::Packets { .. } => {
                let (pairs, rules) = (self.expected_pairs(active, false), self.rules.clone());
                EffectCheck::QuickLoss(pairs, rules)
            }
            EffectCheck::RateLimited {
                limited: bound, rules, ..
            } => EffectCheck::RateLimited {
                limited: bound,
                all: Vec::new(),
                open: Vec::new(),
                rules,
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
