//! Probes of whether links deliver bytes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use itertools::Itertools as _;
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions};
use trialnet_model::record::evidence::Evidence;
use trialnet_model::{Ms, NodeName};

use super::delay::{BASELINE_FACTOR, MIN_MEASURABLE_DELAY, baseline_beats, count_trips};
use super::{Attempts, ProbeFailure, Probed, Prober, median, sample_evenly};

/// The timeout for the first byte of a new connection over a link.
const FIRST_BYTE_TIMEOUT: Ms = Ms(250);
/// The timeout for the first byte when a probe retries a link that should work, on an idle host.
const MIN_RETRY_BYTE_TIMEOUT: Ms = Ms::secs(1);
/// The limit up to which that timeout grows on a busy host.
const MAX_RETRY_BYTE_TIMEOUT: Ms = Ms::secs(5);
/// The maximum number of links that one probe tests. If there are more, it tests an evenly spaced sample.
pub(super) const MAX_LINKS: usize = 48;

impl Prober {
    /// Verifies that no bytes pass over these links, on new or open connections. `latency` is the longest injected
    /// latency of these links, which must not look like a cut.
    pub(crate) async fn verify_cut(&self, links: &[LinkId], latency: Ms, timeout: Ms) -> Probed {
        let byte_timeout = FIRST_BYTE_TIMEOUT + latency * count_trips(!self.handshakes.is_empty());
        let links = sample_evenly(links, MAX_LINKS);
        let (mut attempts, mut before) = (Attempts::new(timeout), None);
        // Bytes in flight at the time of the cut may still arrive, so retry until the timeout.
        loop {
            let attempt = async {
                let earlier = match before.take() {
                    Some(earlier) => earlier,
                    None => self.probe_links(&links, byte_timeout, false).await?,
                };
                let now = before.insert(self.probe_links(&links, byte_timeout, false).await?);
                check_no_traffic(&earlier, now)?;
                let open_connections = now.iter().flat_map(|link| &link.open).map(BTreeMap::len).sum();
                Ok(Evidence::Cut {
                    links: now.len(),
                    open_connections,
                    duration: byte_timeout,
                })
            };
            match attempt.await {
                Ok(evidence) => return Ok(vec![evidence]),
                Err(failure) => attempts.retry(failure).await?,
            }
        }
    }

    /// Verifies that the links that a fault must not cut still deliver bytes. If the probe is inconclusive, returns
    /// [`Evidence::Unchecked`] instead of an error. `latency` is the longest injected latency of these links.
    pub(crate) async fn verify_spared(&self, links: &[LinkId], latency: Ms, timeout: Ms) -> Probed {
        let unbounded: Vec<_> = links.iter().map(|link| (link.clone(), Ms(0))).collect();
        match self.count_open_links(&unbounded, latency, timeout).await {
            Ok((links, unchecked)) => Ok([Evidence::Spared { links }].into_iter().chain(unchecked).collect()),
            Err(failure) if failure.mismatches == 0 => Ok(vec![Evidence::Unchecked {
                links: links.len().min(MAX_LINKS),
                reason: failure.observed,
            }]),
            Err(failure) => Err(ProbeFailure {
                observed: format!("more links were cut than requested: {failure}"),
                ..failure
            }),
        }
    }

    /// Verifies that a new connection over each link delivers its first byte within the time limit paired with the
    /// link. `latency` is the longest injected latency of these links, in each direction, and extends the timeouts.
    ///
    /// Limits under [`MIN_MEASURABLE_DELAY`] are not enforced. A link is skipped if a connection that bypasses it fails
    /// too, because the link is then not the cause. The probe fails if all links are skipped.
    pub(crate) async fn verify_open(&self, links: &[(LinkId, Ms)], latency: Ms, timeout: Ms) -> Probed {
        let (links, unchecked) = self.count_open_links(links, latency, timeout).await?;
        Ok([Evidence::Open { links }].into_iter().chain(unchecked).collect())
    }

    /// Probes the links until each delivers a byte within its time limit. Returns the number of links that did, and
    /// [`Evidence::Unchecked`] if the result for some others stayed inconclusive.
    async fn count_open_links(
        &self,
        links: &[(LinkId, Ms)],
        latency: Ms,
        timeout: Ms,
    ) -> Result<(usize, Option<Evidence>), ProbeFailure> {
        let bounds: BTreeMap<LinkId, Ms> = sample_evenly(links, MAX_LINKS).into_iter().collect();
        let mut missing: Vec<LinkId> = bounds.keys().cloned().collect();
        // Two round trips, in case the node needs a handshake first.
        let transit = Ms(4 * latency.0);
        let mut attempts = Attempts::new(timeout + transit + transit);
        let mut byte_timeout = FIRST_BYTE_TIMEOUT;
        let mut has_reachable_target = false;
        let mut baselines = Baselines::default();
        let failure = loop {
            let failure = match self.probe_links(&missing, byte_timeout + transit, true).await {
                Ok(mut slow) => {
                    baselines.add_and_raise_to_median(&mut slow);
                    slow.retain(|evidence| is_slow(evidence.first_byte, bounds.get(&evidence.link).copied()));
                    missing = slow.iter().map(|evidence| evidence.link.clone()).collect();
                    has_reachable_target = slow
                        .iter()
                        .any(|evidence| evidence.first_byte.or(evidence.baseline).is_some());
                    let Some(failure) = explain_slow_links(&slow, byte_timeout) else {
                        return Ok((bounds.len(), None));
                    };
                    failure
                }
                Err(error) => error.into(),
            };
            byte_timeout = baselines.byte_timeout();
            if let Err(failure) = attempts.retry(failure).await {
                break failure;
            }
        };
        // A busy host gets more time, but a link that stays slow does not count as healed.
        if failure.mismatches > 0 || missing.len() == bounds.len() || has_reachable_target {
            return Err(failure);
        }
        let unchecked = Evidence::Unchecked {
            links: missing.len(),
            reason: failure.observed,
        };
        Ok((bounds.len() - missing.len(), Some(unchecked)))
    }

    /// Opens a test connection over each link, and measures its time to first byte. With `baseline`, also measures a
    /// direct connection that bypasses the link, for comparison.
    pub(super) async fn probe_links(
        &self,
        links: &[LinkId],
        timeout: Ms,
        baseline: bool,
    ) -> Result<Vec<LinkEvidence>, InfraError> {
        let known = links.iter().filter_map(|link| self.handshakes.get_key_value(&link.to));
        let handshakes = known.map(|(node, bytes)| (node.clone(), bytes.clone())).collect();
        let options = LinkProbeOptions {
            timeout,
            baseline,
            handshakes,
        };
        self.ops.links.probe_links(links, options).await
    }
}

/// The times to first byte of all direct connections of a probe, which show how busy the host is.
#[derive(Default)]
struct Baselines(Vec<Ms>);

impl Baselines {
    /// Adds the baselines of an attempt, and raises each to the median so far. Even on a busy host, some connections
    /// are fast by chance.
    fn add_and_raise_to_median(&mut self, attempt: &mut [LinkEvidence]) {
        self.0.extend(attempt.iter().filter_map(|evidence| evidence.baseline));
        let median = median(&mut self.0);
        for evidence in attempt {
            evidence.baseline = evidence.baseline.map(|own| own.max(median));
        }
    }

    /// Returns a timeout that tells a link proxy that is waiting for the CPU from a link that is cut.
    fn byte_timeout(&self) -> Ms {
        let slowest = self.0.iter().copied().max().unwrap_or_default();
        Ms(slowest.0 * (BASELINE_FACTOR + 1)).clamp(MIN_RETRY_BYTE_TIMEOUT, MAX_RETRY_BYTE_TIMEOUT)
    }
}

/// Converts the results for links that should work, but delivered their first byte late or not within `byte_timeout`,
/// into a probe failure. Returns `None` if `slow` is empty.
fn explain_slow_links(slow: &[LinkEvidence], byte_timeout: Ms) -> Option<ProbeFailure> {
    let impaired: Vec<_> = slow
        .iter()
        .filter(|evidence| is_caused_by_link(evidence, byte_timeout))
        .collect();
    if let Some(first) = impaired.first() {
        return Some(ProbeFailure {
            collateral: endpoints_by_count(impaired.iter().map(|evidence| &evidence.link)),
            ..ProbeFailure::mismatch(describe_slow_link(first))
        });
    }
    let first @ LinkEvidence { link, .. } = slow.first()?;
    Some(ProbeFailure::inconclusive(match first.first_byte.or(first.baseline) {
        Some(_) => describe_slow_link(first) + ", but a direct connection was slow too, so the host may be too busy",
        None => format!(
            "the TCP port `{}` of {} sends no data, even on a direct connection; if the node waits for the client to \
             send first, set the port's `handshake` to data that it responds to",
            link.port, link.to
        ),
    }))
}

fn describe_slow_link(LinkEvidence { link, first_byte, .. }: &LinkEvidence) -> String {
    match first_byte {
        None => format!("no bytes arrived from {} to {}", link.to, link.from),
        Some(time) => format!("latency is still {time} from {} to {}", link.to, link.from),
    }
}

/// Whether the first byte never arrived, or missed a `bound` that is high enough to measure.
fn is_slow(first_byte: Option<Ms>, bound: Option<Ms>) -> bool {
    let Some(time) = first_byte else { return true };
    bound.is_some_and(|bound| bound >= MIN_MEASURABLE_DELAY && time >= bound)
}

/// Returns whether the link itself made the first byte late or lost. If a direct connection (the baseline) was much
/// faster, neither the node nor a busy host is the cause.
fn is_caused_by_link(evidence: &LinkEvidence, byte_timeout: Ms) -> bool {
    baseline_beats(evidence, evidence.first_byte.unwrap_or(byte_timeout))
}

/// Returns the nodes at the ends of these links, starting with the node that has the most of the links.
pub(super) fn endpoints_by_count<'a>(links: impl Iterator<Item = &'a LinkId>) -> Vec<NodeName> {
    let counts = links.flat_map(|link| [&link.from, &link.to]).counts();
    let ends = counts
        .into_iter()
        .sorted_by_key(|&(name, count)| (Reverse(count), name));
    ends.map(|(name, _)| name.clone()).collect()
}

/// Checks that no bytes were transferred between two probes of the same links.
fn check_no_traffic(before: &[LinkEvidence], now: &[LinkEvidence]) -> Result<(), ProbeFailure> {
    for (before, now) in before.iter().zip(now) {
        let LinkId { from, to, .. } = &now.link;
        let observed = if let Some(time) = now.first_byte {
            format!("a new connection delivered a byte from {to} to {from} after {time}")
        } else if let Some(bytes) = bytes_received(&before.open, &now.open) {
            format!("{bytes} bytes moved from {to} to {from} on an open connection")
        } else if let Some(bytes) = bytes_received(&before.accepted, &now.accepted) {
            format!("{bytes} bytes moved from {from} to {to} on an open connection")
        } else {
            continue;
        };
        return Err(ProbeFailure::mismatch(observed));
    }
    Ok(())
}

/// Compares two readings of the received-byte counters of open connections, keyed by port. Returns the increase on the
/// first connection whose counter grew; `None` if no counter grew or a reading is missing.
fn bytes_received(before: &Option<BTreeMap<u16, u64>>, now: &Option<BTreeMap<u16, u64>>) -> Option<u64> {
    let before = before.as_ref()?;
    now.as_ref()?
        .iter()
        .map(|(port, bytes)| bytes.saturating_sub(before.get(port).copied().unwrap_or(0)))
        .find(|growth| *growth > 0)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn link_evidence(first_byte: u64, baseline: u64) -> LinkEvidence {
        LinkEvidence {
            link: LinkId {
                from: "a".into(),
                to: "b".into(),
                port: "p2p".to_owned(),
            },
            first_byte: Some(Ms(first_byte)),
            baseline: Some(Ms(baseline)),
            open: None,
            accepted: None,
        }
    }

    #[test]
    fn bytes_at_either_end_disprove_a_cut() {
        let attempt = |open: u64, accepted: u64| LinkEvidence {
            first_byte: None,
            open: Some(BTreeMap::from([(1, open)])),
            accepted: Some(BTreeMap::from([(2, accepted)])),
            ..link_evidence(0, 0)
        };
        let before = [attempt(5, 7)];
        assert_eq!(check_no_traffic(&before, &[attempt(5, 7)]), Ok(()));
        assert_eq!(
            check_no_traffic(&before, &[attempt(4, 7)]),
            Ok(()),
            "a new connection on the same port"
        );
        let result = |open, accepted| {
            check_no_traffic(&before, &[attempt(open, accepted)])
                .unwrap_err()
                .observed
        };
        assert_eq!(result(6, 7), "1 bytes moved from b to a on an open connection");
        assert_eq!(result(5, 10), "3 bytes moved from a to b on an open connection");
    }

    #[test]
    fn a_busy_host_is_not_a_remaining_delay() {
        assert!(is_caused_by_link(&link_evidence(90, 2), Ms(1000)));
        assert!(!is_caused_by_link(&link_evidence(90, 45), Ms(1000)));
    }

    #[test]
    fn a_timeout_blames_the_link_only_if_most_direct_connections_are_fast() {
        let explain = |baselines: [u64; 3]| {
            let mut attempt = baselines.map(|baseline| LinkEvidence {
                first_byte: None,
                ..link_evidence(0, baseline)
            });
            Baselines::default().add_and_raise_to_median(&mut attempt);
            explain_slow_links(&attempt, Ms(1000)).unwrap()
        };
        assert_eq!(explain([2, 3, 900]).mismatches, 1);
        let failure = explain([2, 600, 900]);
        assert_eq!(failure.mismatches, 0);
        assert!(failure.observed.ends_with("the host may be too busy"), "{failure}");
    }

    #[test]
    fn a_silent_port_is_named_with_the_handshake_key() {
        let silent = LinkEvidence {
            first_byte: None,
            baseline: None,
            ..link_evidence(0, 0)
        };
        let failure = explain_slow_links(&[silent], Ms(1000)).unwrap();
        assert_eq!(failure.state(), None);
        assert!(failure.observed.contains("port `p2p` of b") && failure.observed.contains("`handshake`"));
    }
}
