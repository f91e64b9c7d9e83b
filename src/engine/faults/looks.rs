//! Looks at faults that are on: that an effect has vanished, or has grown, is found before what follows from it is held against the chain.
//!
//! Each fault is looked at every ten seconds, shortly before its time is over, and when it is healed; and all of them once more before a network is
//! removed in which something was found. What could not be looked at, what was seen only once, and what was seen while anything else changed says
//! nothing.

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use trialnet_model::{Lasts, Ms};

use super::super::probe::{Miss, Samples};
use super::{Active, Keeper, Look, Reply, VERIFY, missed, recheck};

/// How often a fault is looked at.
const EVERY: Ms = Ms::secs(10);
/// How long before its end a timed fault is looked at for the last time, and how long such a look may go on when it does not see the effect: each takes
/// two probes of a link besides.
const LAST: Ms = Ms(2000);
const LAST_LIMIT: Ms = Ms(1200);
/// How long the same may take of all faults before a network is removed.
const ALL_LIMIT: Ms = Ms::secs(3);
/// How soon it is looked again where something else was changing.
const SOON: Ms = Ms::secs(1);
/// In so many looks in a row it has to be seen that the effect is not there.
const IN_A_ROW: u32 = 2;

/// What nodes and links suffer changes: counted, so that whoever looks at a fault that stays knows whether anything else happened meanwhile. Copies count
/// the same.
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
    /// Something changes until what is returned is dropped.
    pub(super) fn begin(&self) -> Change {
        self.0.send_modify(|count| count.begun += 1);
        Change(self.clone())
    }

    /// How many have begun.
    pub(super) fn begun(&self) -> u64 {
        self.0.borrow().begun
    }

    /// How many there were; `None` while one is under way.
    fn still(&self) -> Option<u64> {
        let count = *self.0.borrow();
        (count.begun == count.ended).then_some(count.begun)
    }

    /// Waits until nothing changes.
    pub(crate) async fn quiet(&self) {
        // The sender is here, so the only end is that it comes true.
        drop(self.0.subscribe().wait_for(|count| count.begun == count.ended).await);
    }
}

/// Something that is changing.
#[derive(Debug)]
pub(super) struct Change(Changes);

impl Drop for Change {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.ended += 1);
    }
}

/// When a fault is looked at next, after a moment at which its effect was there; of a timed one never between its last look and its end.
pub(super) fn next_look(now: Instant, ends: Option<Instant>) -> Option<Instant> {
    let regular = now + EVERY.duration();
    let Some(ends) = ends else { return Some(regular) };
    let last = ends.checked_sub(LAST.duration()).filter(|last| *last > now)?;
    Some(regular.min(last))
}

impl Keeper {
    /// Looks at the faults whose time for that has come.
    pub(super) fn look_again(&mut self, now: Instant) {
        let still = self.changes.still().is_some();
        let mut due = Vec::new();
        for active in &mut self.on {
            if active.look.is_none_or(|look| look > now) {
                continue;
            }
            if still {
                active.look = next_look(now, active.ends);
                due.push(active.clone());
            } else {
                let soon = now + SOON.duration();
                active.look =
                    Some(soon).filter(|soon| active.ends.is_none_or(|ends| *soon + LAST_LIMIT.duration() < ends));
            }
        }
        for active in due {
            let Some(look) = self.later_look(&active) else { continue };
            let looking = if active.ends.is_some_and(|ends| ends <= now + LAST.duration()) {
                self.look_at(active, look.of_its_own(), LAST_LIMIT)
            } else if matches!(look, Look::Bound { .. }) {
                // It takes a flood of packets, which disturbs the chain.
                continue;
            } else {
                self.look_at(active, look, VERIFY)
            };
            self.jobs.spawn(looking);
        }
    }

    /// Looks at all faults that are on, and replies when that is done.
    pub(super) fn look_at_all(&mut self, reply: Reply) {
        let on = self.on.iter().cloned();
        let looks: Vec<_> = on
            .filter_map(|active| Some((self.later_look(&active)?, active)))
            .collect();
        let looking: Vec<_> = (looks.into_iter())
            .map(|(look, active)| self.look_at(active, look, ALL_LIMIT))
            .collect();
        self.jobs.spawn(async move {
            join_all(looking).await;
            drop(reply.send(Ok(())));
        });
    }

    /// Looks at a fault that was verified, and records it if its effect has vanished or grown.
    pub(super) fn look_at(&self, active: Active, look: Look, limit: Ms) -> impl Future<Output = ()> + Send + use<> {
        let (desk, prober, changes) = (self.desk.clone(), self.prober.clone(), self.changes.clone());
        let routes = self.route_check(&active);
        async move {
            let before = changes.still();
            // A bypass is evidence whatever else is changing.
            if let Err(miss) = recheck(routes.as_ref(), &prober).await {
                return missed(&desk, &active, &miss);
            }
            let Some(before) = before else { return };
            let Err(miss) = look.verify(&prober, Some(limit)).await else {
                return;
            };
            // What is seen after its end says nothing of the time before it.
            let ended = active.ends.is_some_and(|ends| Instant::now() >= ends);
            if ended || changes.still() != Some(before) || miss.looks < IN_A_ROW {
                tracing::debug!("a look at {} says nothing: {}", active.fault.id, miss.seen);
                return;
            }
            let seen = if miss.besides.is_empty() {
                format!("its effect vanished before its end: {}", miss.seen)
            } else {
                miss.seen
            };
            missed(&desk, &active, &Miss { seen, ..miss });
        }
    }

    /// What a look at a fault that was verified looks for; `None` where nothing can be told for certain at a glance.
    pub(super) fn later_look(&self, active: &Active) -> Option<Look> {
        if !active.verified {
            return None;
        }
        Some(match self.look_for(active) {
            Look::Gone(nodes, component) if active.fault.lasts != Lasts::Platform => {
                let held = nodes.into_iter().filter(|node| !active.started.contains(node));
                Look::Gone(held.collect(), component)
            }
            look @ (Look::Paused(_)
            | Look::Machines(..)
            | Look::Stressed { .. }
            | Look::Locked(_)
            | Look::Cut { .. }) => look,
            Look::Slow { links, .. } => Look::Slow {
                links,
                spared: Vec::new(),
                samples: Samples::Glance,
            },
            Look::Packets { .. } => {
                let (pairs, force) = (self.expected(active, false), self.force.clone());
                Look::Lost(pairs, force)
            }
            Look::Bound { bound, force, .. } => Look::Bound {
                bound,
                all: Vec::new(),
                open: Vec::new(),
                force,
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_fault_is_looked_at_in_time() {
        let now = Instant::now();
        let after = |secs: u64| now + Ms::secs(secs).duration();
        assert_eq!(next_look(now, None), Some(after(10)));
        assert_eq!(next_look(now, Some(after(60))), Some(after(10)));
        assert_eq!(next_look(now, Some(after(8))), Some(after(6)), "shortly before its end");
        assert_eq!(next_look(after(6), Some(after(8))), None, "that was the last");
        assert_eq!(next_look(now, Some(after(1))), None, "its effect has just been seen");
    }

    #[tokio::test]
    async fn changes_are_known_while_they_go_on_and_after() {
        let changes = Changes::default();
        assert_eq!(changes.still(), Some(0));
        let (one, other) = (changes.begin(), changes.begin());
        drop(one);
        assert_eq!(changes.still(), None);
        let waiting = tokio::spawn({
            let changes = changes.clone();
            async move { changes.quiet().await }
        });
        drop(other);
        waiting.await.unwrap();
        assert_eq!(changes.still(), Some(2));
    }
}
