//! The probe of injected link delays. It tells them apart from the slowness of a busy host.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::fault::link::{LinkEvidence, LinkId};
use trialnet_model::record::evidence::Evidence;

use super::links::{MAX_LINKS, endpoints_by_count};
use super::{Attempts, ProbeFailure, Probed, Prober, SampleSize, median, sample_evenly};

/// How much injected delay a probe should observe in total; this determines its number of attempts. A busy host can
/// stall a link proxy during one attempt, but not for this long across several.
const DELAY_SAMPLE_TIME: Ms = Ms(500);
/// The minimum and maximum number of probe attempts that must observe an injected delay for it to count as verified.
const DELAY_ATTEMPTS: (usize, usize) = (3, 5);
/// The factor by which a busy host alone can make a connection through a link proxy slower than a direct connection.
/// The proxy adds two more waits for the CPU.
pub(super) const BASELINE_FACTOR: u64 = 4;
/// The shortest injected link delay that a probe can distinguish from normal latency.
pub(crate) const MIN_MEASURABLE_DELAY: Ms = Ms(10);
/// A delayed connection counts as too slow if it takes longer than 1.5 times the expected time plus this margin.
const DELAY_SLACK: Ms = Ms(50);
/// The score at which a link that never meets its bound is too slow. An attempt adds 1 if its baseline was fast, and
/// otherwise subtracts 1.
///
/// If a busy host spares a baseline with probability q, it spares a connection through the proxy with q³. For any q,
/// independent attempts then reach a score of n with a probability below 0.6ⁿ, which is 3 in a million.
const CONCLUSIVE_SCORE: i32 = 25;
/// How many attempts may follow the timeout, for a link's score to reach either 0 or [`CONCLUSIVE_SCORE`].
const MAX_EXTRA_ATTEMPTS: u32 = 100;

/// A delayed link, with the bounds of its delay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DelayedLink {
    pub(crate) link: LinkId,
    /// The shortest time to first byte that shows the delay.
    pub(crate) min: Ms,
    /// The longest one-way delay.
    pub(crate) max: Ms,
    /// Whether another fault drops or alters the link's packets. Retransmissions may then exceed `max`.
    pub(crate) may_retransmit: bool,
}

impl Prober {
    /// Verifies that new connections are delayed as requested on the links in `delays`, and are fast on the `spared`
    /// links.
    ///
    /// A busy host also slows connections. A slow connection therefore counts only if a direct one, which bypasses the
    /// link, was fast. A link counts as slower than requested only if it is too slow in every attempt. With
    /// [`SampleSize::Quick`], the probe fails only on connections that are too fast.
    pub(crate) async fn verify_delay(
        &self,
        delays: &[DelayedLink],
        spared: &[LinkId],
        samples: SampleSize,
        timeout: Ms,
    ) -> Probed {
        let (delays, spared) = (sample_evenly(delays, MAX_LINKS), sample_evenly(spared, MAX_LINKS));
        let mut tracker = DelayTracker::new(delays, spared, |link| link.find_handshake(&self.handshakes).is_some());
        let Some((shortest, longest, round_trip)) = tracker.range() else {
            return Ok(Vec::new());
        };
        let quick = samples == SampleSize::Quick;
        let enough = if quick { 1 } else { delay_attempts(longest) };
        // A second round trip, in case the node needs a handshake first.
        let byte_timeout = Ms(2 * round_trip.0) + Ms::secs(1);
        let mut attempts = Attempts::new(timeout + Ms(round_trip.0 * enough as u64));
        let mut extra_attempts = 0;
        loop {
            let measured = self
                .probe_links(&tracker.links_to_probe(enough), byte_timeout, true)
                .await;
            let measured = measured.map_err(ProbeFailure::from);
            let Err(failure) = measured.and_then(|now| tracker.add_attempt(&now, enough)) else {
                break;
            };
            let too_slow = !failure.collateral.is_empty();
            // A busy host can make connections slower, but never faster.
            if quick && (failure.mismatches == 0 || too_slow) {
                break;
            }
            if too_slow && failure.mismatches > 0 {
                return Err(failure);
            }
            match attempts.retry(failure).await {
                Ok(()) => {}
                Err(failure) if failure.mismatches > 0 || tracker.slow < enough => return Err(failure),
                // A link seems too slow, but few attempts fit into the timeout if its delay is long.
                Err(_) if extra_attempts < MAX_EXTRA_ATTEMPTS => extra_attempts += 1,
                Err(failure) => return Err(failure),
            }
        }
        Ok(vec![Evidence::Delay {
            median: median(&mut tracker.times),
            connections: tracker.times.len(),
            attempts: tracker.slow,
            requested: (shortest, round_trip),
        }])
    }
}

/// Returns how often a new connection crosses a link until its first byte: a round trip, plus one more trip if the node
/// needs a handshake.
pub(crate) const fn count_trips(needs_handshake: bool) -> u64 {
    if needs_handshake { 3 } else { 2 }
}

/// Returns whether `time` is too long to blame on a busy host, because bypassing the link was much faster.
pub(super) fn baseline_beats(LinkEvidence { baseline, .. }: &LinkEvidence, time: Ms) -> bool {
    baseline.is_some_and(|baseline| baseline.0 * BASELINE_FACTOR < time.0)
}

/// Returns how many probe attempts must observe the injected delays, given the longest injected delay.
fn delay_attempts(longest: Ms) -> usize {
    let attempts = usize::try_from(DELAY_SAMPLE_TIME.0 / longest.0.max(1)).unwrap_or(DELAY_ATTEMPTS.1);
    attempts.clamp(DELAY_ATTEMPTS.0, DELAY_ATTEMPTS.1)
}

/// Takes pairs of a link's measurement and its minimum injected delay, and returns the first-byte times that show the
/// delay and that a busy host cannot explain.
///
/// # Errors
/// A connection was faster than its link's minimum delay.
fn conclusive_delays<'a>(now: impl Iterator<Item = (&'a LinkEvidence, Ms)>) -> Result<Vec<Ms>, ProbeFailure> {
    let now: Vec<_> = now.collect();
    let stands_out = stands_out_from_host(&now);
    let mut times = Vec::new();
    for (evidence, least) in now {
        let link = &evidence.link;
        let conclusive = stands_out || least < MIN_MEASURABLE_DELAY || baseline_beats(evidence, least);
        match evidence.first_byte {
            Some(time) if time < least => {
                return Err(ProbeFailure::mismatch(format!(
                    "a byte from {} to {} took {time}, less than the requested delay of {least}",
                    link.to, link.from
                )));
            }
            Some(time) if conclusive => times.push(time),
            Some(_) | None => {}
        }
    }
    Ok(times)
}

/// Returns whether the typical connection took its link's minimum delay longer than a busy host can explain. A
/// connection crosses its link several times, so this shows a delay on a host that is too slow to show one crossing.
/// It compares medians, because such a host stalls single connections for much longer.
fn stands_out_from_host(now: &[(&LinkEvidence, Ms)]) -> bool {
    let mut beyond_delay = Vec::new();
    let mut baselines = Vec::new();
    for (evidence, least) in now {
        let (Some(time), Some(baseline)) = (evidence.first_byte, evidence.baseline) else {
            return false;
        };
        beyond_delay.push(time.since(*least));
        baselines.push(baseline);
    }
    median(&mut baselines) * BASELINE_FACTOR < median(&mut beyond_delay)
}

/// The accumulated latency measurements of a delay probe.
#[derive(Default)]
struct DelayTracker {
    delays: Vec<DelayedLink>,
    /// The longest acceptable time to first byte, by link. A link without an injected delay must be faster than the
    /// shortest delay injected on any other link.
    bounds: BTreeMap<LinkId, Ms>,
    /// The links that have met their entry in `bounds` at least once, and the lossy ones, which need not.
    accepted: BTreeSet<LinkId>,
    /// For each link that has always been slower than its entry in `bounds`: its score (see [`CONCLUSIVE_SCORE`]), and
    /// a description of the latest attempt.
    late: BTreeMap<LinkId, (i32, String)>,
    /// The number of attempts that confirmed the delay: a link was slow while a connection that bypassed it was fast.
    slow: usize,
    times: Vec<Ms>,
    /// The number of consecutive attempts in which a connection was faster than its link's delay allows.
    too_fast: u32,
}

impl DelayTracker {
    fn new(delays: Vec<DelayedLink>, spared: Vec<LinkId>, speaks_second: impl Fn(&LinkId) -> bool) -> Self {
        let least = delays.iter().map(|delay| delay.min).min().unwrap_or_default();
        let mut bounds = BTreeMap::new();
        for link in spared {
            bounds.insert(link, least.max(Ms(2 * MIN_MEASURABLE_DELAY.0)));
        }
        for delay in &delays {
            let trips = count_trips(speaks_second(&delay.link));
            bounds.insert(delay.link.clone(), Ms(delay.max.0 * trips * 3 / 2) + DELAY_SLACK);
        }
        let lossy = delays.iter().filter(|delay| delay.may_retransmit);
        Self {
            bounds,
            accepted: lossy.map(|delay| delay.link.clone()).collect(),
            delays,
            ..Self::default()
        }
    }

    /// Returns three values over all delayed links: the lowest minimum delay, the highest minimum delay, and twice the
    /// highest maximum delay (the longest round trip). `None` if no link is delayed.
    fn range(&self) -> Option<(Ms, Ms, Ms)> {
        let lowest = self.delays.iter().map(|delay| delay.min).min()?;
        let highest = self.delays.iter().map(|delay| delay.min).max()?;
        let most = self.delays.iter().map(|delay| delay.max).max()?;
        Some((lowest, highest, Ms(most.0 * 2)))
    }

    /// Returns the links to probe next: those that never met their latency bound, and the delayed ones until `enough`
    /// attempts have confirmed the delays. Probing more would add load, which keeps a link slow on a busy host.
    fn links_to_probe(&self, enough: usize) -> Vec<LinkId> {
        let mut links = Vec::new();
        for link in self.bounds.keys() {
            let is_unconfirmed = self.slow < enough && self.delays.iter().any(|delay| delay.link == *link);
            if is_unconfirmed || !self.accepted.contains(link) {
                links.push(link.clone());
            }
        }
        links
    }

    fn highest_score(&self) -> i32 {
        self.late.values().map(|(score, _)| *score).max().unwrap_or(0)
    }

    /// Adds the measurements of one probe attempt. `enough` is the number of attempts that must confirm the delays.
    ///
    /// # Errors
    /// Too few attempts have confirmed the delays so far, or a link is faster or slower than requested.
    fn add_attempt(&mut self, now: &[LinkEvidence], enough: usize) -> Result<(), ProbeFailure> {
        for evidence @ LinkEvidence { link, first_byte, .. } in now {
            let Some(&bound) = self.bounds.get(link) else { continue };
            if first_byte.is_some_and(|time| time <= bound) {
                self.accepted.insert(link.clone());
                self.late.remove(link);
            } else if !self.accepted.contains(link) {
                let time = first_byte.map_or_else(|| "never arrived".to_owned(), |time| format!("took {time}"));
                let text = format!(
                    "a byte from {} to {} {time}, but should take at most {bound} with the requested delays",
                    link.to, link.from
                );
                let (score, latest) = self.late.entry(link.clone()).or_default();
                *score += if baseline_beats(evidence, bound) { 1 } else { -1 };
                *latest = text;
            }
        }
        let delayed = now.iter().filter_map(|evidence| {
            let delay = self.delays.iter().find(|delay| delay.link == evidence.link)?;
            Some((evidence, delay.min))
        });
        let times = match conclusive_delays(delayed) {
            Ok(times) => times,
            Err(mut failure) => {
                // A byte that was too fast refutes the earlier attempts.
                self.slow = 0;
                self.times.clear();
                self.too_fast += 1;
                failure.mismatches = self.too_fast;
                return Err(failure);
            }
        };
        self.too_fast = 0;
        self.slow += usize::from(!times.is_empty());
        self.times.extend(times);
        if self.slow < enough {
            return Err(ProbeFailure::inconclusive(format!(
                "the host is too busy to measure the delay: only {} of the {enough} required attempts could \
                 distinguish it from normal latency",
                self.slow
            )));
        }
        let late: Vec<_> = self.late.iter().filter(|(_, (score, _))| *score > 0).collect();
        let Some((_, (_, observed))) = late.first() else {
            return Ok(());
        };
        Err(ProbeFailure {
            observed: observed.clone(),
            mismatches: u32::from(self.highest_score() >= CONCLUSIVE_SCORE),
            collateral: endpoints_by_count(late.iter().map(|(link, _)| *link)),
        })
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::record::FaultState;

    use super::super::links::tests::link_evidence;
    use super::*;

    #[test]
    fn a_short_delay_needs_more_attempts() {
        let attempts = [0, 40, 100, 300, 1000, 60_000].map(|longest| delay_attempts(Ms(longest)));
        assert_eq!(attempts, [5, 5, 5, 3, 3, 3]);
    }

    #[test]
    fn a_busy_host_is_not_a_delay() {
        let result = |all: &[LinkEvidence]| conclusive_delays(all.iter().map(|one| (one, Ms(40))));
        assert_eq!(
            result(&[link_evidence(41, 1), link_evidence(90, 9)]),
            Ok(vec![Ms(41), Ms(90)])
        );
        // A slow baseline makes the sample inconclusive.
        assert_eq!(
            result(&[link_evidence(41, 10), link_evidence(300, 250)]),
            Ok(Vec::new())
        );
        let unknown = LinkEvidence {
            baseline: None,
            ..link_evidence(41, 0)
        };
        assert_eq!(result(&[unknown]), Ok(Vec::new()));
        // A sample that is too fast disproves the delay, however busy the host is.
        assert_eq!(
            result(&[link_evidence(90, 1), link_evidence(39, 200)])
                .unwrap_err()
                .observed,
            "a byte from b to a took 39ms, less than the requested delay of 40ms"
        );
    }

    #[test]
    fn the_whole_handshake_shows_a_delay_on_a_busy_host() {
        let count = |all: [(u64, u64); 3]| {
            let all = all.map(|(time, baseline)| link_evidence(time, baseline));
            conclusive_delays(all.iter().map(|one| (one, Ms(80)))).unwrap().len()
        };
        // Three crossings of 100 ms, and no baseline below a quarter of one.
        assert_eq!(count([(360, 30), (390, 45), (420, 200)]), 3);
        // Without a delay, the same host stalls one connection.
        assert_eq!(count([(90, 30), (135, 45), (900, 25)]), 0);
    }

    fn link(from: &str, to: &str) -> LinkId {
        LinkId {
            from: from.into(),
            to: to.into(),
            port: "p2p".to_owned(),
        }
    }

    /// Feeds attempts for one link with a 100 ms delay each way and one without, and returns the last result.
    fn track_attempts(attempts: &[(u64, u64, u64)]) -> Result<(), ProbeFailure> {
        let delay = DelayedLink {
            link: link("a", "b"),
            min: Ms(100),
            max: Ms(100),
            may_retransmit: false,
        };
        let mut tracker = DelayTracker::new(vec![delay], vec![link("b", "c")], |_| false);
        let mut last = Err(ProbeFailure::inconclusive(""));
        for &(slow, spared, baseline) in attempts {
            let of = |link: LinkId, time| LinkEvidence {
                link,
                ..link_evidence(time, baseline)
            };
            last = tracker.add_attempt(&[of(link("a", "b"), slow), of(link("b", "c"), spared)], 3);
        }
        last
    }

    #[test]
    fn only_slow_links_are_probed_once_the_delay_is_confirmed() {
        let (delayed, spared) = (link("a", "b"), link("b", "c"));
        let delay = DelayedLink {
            link: delayed.clone(),
            min: Ms(100),
            max: Ms(100),
            may_retransmit: false,
        };
        let mut tracker = DelayTracker::new(vec![delay], vec![spared.clone()], |_| false);
        let attempt = [delayed, spared.clone()].map(|link| LinkEvidence {
            link,
            ..link_evidence(205, 1)
        });
        for _ in 0..3 {
            assert_eq!(tracker.links_to_probe(3).len(), 2);
            tracker.add_attempt(&attempt, 3).unwrap_err();
        }
        assert_eq!(tracker.links_to_probe(3), [spared]);
    }

    #[test]
    fn a_lossy_link_may_be_slower_than_its_delay_but_not_faster() {
        let delay = DelayedLink {
            link: link("a", "b"),
            min: Ms(100),
            max: Ms(100),
            may_retransmit: true,
        };
        let mut tracker = DelayTracker::new(vec![delay], Vec::new(), |_| false);
        let mut add_attempt = |time| {
            let evidence = LinkEvidence {
                link: link("a", "b"),
                ..link_evidence(time, 1)
            };
            tracker.add_attempt(&[evidence], 1)
        };
        assert_eq!(add_attempt(1200), Ok(()));
        assert_eq!(add_attempt(80).unwrap_err().mismatches, 1);
    }

    #[test]
    fn a_delay_must_match_the_request() {
        assert_eq!(track_attempts(&[(205, 1, 1); 3]), Ok(()));
        assert_eq!(
            track_attempts(&[(205, 1, 1); 2]).unwrap_err().mismatches,
            0,
            "not enough yet"
        );
        let weak = track_attempts(&[(205, 1, 1), (205, 1, 1), (80, 1, 1), (80, 1, 1)]).unwrap_err();
        assert_eq!((weak.mismatches, weak.state()), (2, Some(FaultState::NoEffect)));
        // Every attempt shows twice the delay, or a delay on an unaffected link.
        for attempts in [[(410, 1, 1); 25], [(205, 205, 1); 25]] {
            assert_eq!(track_attempts(&attempts[..24]).unwrap_err().state(), None);
            let strong = track_attempts(&attempts).unwrap_err();
            assert_eq!(strong.state(), Some(FaultState::ExceededScope), "{strong:?}");
            assert!(
                strong.collateral.contains(&"b".to_owned().as_str().into()),
                "{strong:?}"
            );
            // One attempt within bounds is enough to pass.
            let once = [&attempts[..], &[(205, 1, 1)]].concat();
            assert_eq!(track_attempts(&once), Ok(()));
        }
        // A busy host spares some baselines.
        let busy = [(410, 1, 1), (900, 900, 500)].repeat(50);
        assert_eq!(track_attempts(&busy), Ok(()));
        // If the baseline is slow too, the host is the cause.
        assert_eq!(
            track_attempts(&[(205, 1, 1), (205, 1, 1), (205, 1, 1), (900, 900, 500)]),
            Ok(())
        );
    }
}
