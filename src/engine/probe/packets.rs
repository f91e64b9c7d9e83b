//! Probes of packet loss and rate limits.

use std::collections::BTreeMap;
use std::sync::Mutex;

use itertools::Itertools as _;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{
    DATAGRAM_HEADERS, PacketEvidence, PacketShape, ProbeBurst, TYPICAL_MTU, rate_burst, rate_queue,
};
use trialnet_model::record::evidence::{Evidence, format_permille};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, PacketAnomaly, format_rate};

use super::{Attempts, ProbeFailure, Probed, Prober, SampleSize, median, poll_probe, sample_evenly};

/// The minimum and maximum number of datagrams that a packet loss probe sends per pair of nodes.
const DATAGRAMS: (u32, u32) = (1000, 4000);
/// The number of datagrams per pair of nodes that a packet loss probe sends when it rechecks an active fault.
const QUICK_DATAGRAMS: u32 = 200;
/// The maximum number of sender-receiver pairs to probe for packet loss.
const MAX_LOSS_PAIRS: usize = 24;
/// The time over which a packet loss probe spreads its datagrams when it retries because counting a fast burst failed.
const SLOW_BURST_TIME: Ms = Ms(2000);
/// The maximum number of node pairs to probe for a rate limit. It is low because this probe sends much more data.
const MAX_RATE_PAIRS: usize = 4;
/// How long the probe of a rate limit sends datagrams. It sends [`FLOOD_FACTOR`] times as much as the limit allows.
const FLOOD_TIME: Ms = Ms(1000);
const FLOOD_FACTOR: u64 = 6;

impl Prober {
    /// Verifies that each link direction in `flows` loses the requested share of packets. If another fault changes the
    /// loss during the probe, any value between the old and the new one is accepted.
    pub(crate) async fn verify_loss(&self, flows: &[PacketShape], samples: SampleSize, timeout: Ms) -> Probed {
        let count = match samples {
            SampleSize::Full => flows.iter().map(|flow| datagram_count(flow.loss)).max().unwrap_or(0),
            SampleSize::Quick => QUICK_DATAGRAMS,
        };
        let max = MAX_LOSS_PAIRS / 2;
        let mut chosen = sample_flows(flows, max, |flow| {
            let is_measurable = samples == SampleSize::Full || flow.loss > tolerance(flow.loss, count);
            flow.rate.is_none() && flow.loss > 0.0 && is_measurable
        });
        chosen.extend(sample_flows(flows, max, is_unimpaired));
        if chosen.is_empty() {
            return Ok(Vec::new());
        }
        let mut attempts = Attempts::new(timeout);
        let mut spread = None;
        loop {
            let results = self.send_burst(&chosen, ProbeBurst { count, size: 0, spread }).await;
            if results.as_ref().is_err_and(|error| error.code() == InfraCode::Prober) {
                spread = Some(SLOW_BURST_TIME);
            }
            match results
                .map_err(ProbeFailure::from)
                .and_then(|results| check_loss(count, &results))
            {
                Ok(evidence) => return Ok(evidence),
                Err(failure) => attempts.retry(failure).await?,
            }
        }
    }

    /// Verifies that the throughput in each rate-limited direction is between an eighth of the limit and the limit. The
    /// lower bound is loose because the chain's own traffic shares the bandwidth.
    pub(crate) async fn verify_rate_limit(&self, flows: &[PacketShape], timeout: Ms) -> Probed {
        let chosen = sample_flows(flows, MAX_RATE_PAIRS, |flow| flow.rate.is_some());
        let Some(limit) = chosen.iter().filter_map(|flow| flow.rate).max() else {
            return Ok(Vec::new());
        };
        let burst = flood(limit);
        poll_probe(timeout, || async {
            let mut rates = Vec::new();
            for (range, evidence) in &self.send_burst(&chosen, burst).await? {
                rates.push(check_rate(evidence, burst, range)?);
            }
            Ok(vec![Evidence::Throttled {
                median: median(&mut rates),
                directions: rates.len(),
                limit,
            }])
        })
        .await
    }

    /// Verifies that the throughput exceeds a former rate `limit` (bits per second) in fault-free link directions.
    pub(crate) async fn verify_unthrottled(&self, flows: &[PacketShape], limit: u64, timeout: Ms) -> Probed {
        let chosen = sample_flows(flows, MAX_RATE_PAIRS, is_unimpaired);
        if chosen.is_empty() {
            return Ok(Vec::new());
        }
        let burst = flood(limit);
        poll_probe(timeout, || async {
            let mut rates = Vec::new();
            for (range, evidence) in &self.send_burst(&chosen, burst).await? {
                // Another fault may have added a rate limit or packet loss meanwhile.
                if range.rate.0.is_none() && range.loss.1 <= 0.0 {
                    rates.push(check_rate_exceeds(limit, evidence, burst)?);
                }
            }
            Ok(vec![Evidence::Unthrottled {
                median: median(&mut rates),
                directions: rates.len(),
                limit,
            }])
        })
        .await
    }

    /// Verifies that the requested share of packets has the `anomaly`, in some of the link directions in `flows`.
    pub(crate) async fn verify_anomaly(
        &self,
        flows: &[PacketShape],
        anomaly: PacketAnomaly,
        samples: SampleSize,
        timeout: Ms,
    ) -> Probed {
        // One sender for each receiver, whose kernel counts corrupted packets without their source.
        let open = flows.iter().filter(|flow| flow.loss < 1.0).unique_by(|flow| &flow.to);
        let chosen = sample_evenly(&open.cloned().collect_vec(), MAX_RATE_PAIRS);
        let Some(mut count) = chosen.iter().map(|flow| datagram_count(flow.share(anomaly))).max() else {
            return Ok(Vec::new());
        };
        if samples == SampleSize::Quick {
            count /= 2;
        }
        poll_probe(timeout, || async {
            let burst = ProbeBurst {
                count,
                size: 0,
                spread: None,
            };
            let mut packets = 0;
            let mut affected = 0;
            let results = if anomaly == PacketAnomaly::Corrupt {
                let _exclusive = self.burst_lock.write().await;
                self.send_burst_with_lock_held(&chosen, burst).await?
            } else {
                self.send_burst(&chosen, burst).await?
            };
            for (flow, (_, evidence)) in chosen.iter().zip(results) {
                affected += check_anomaly(anomaly, flow.share(anomaly), &evidence)?;
                packets += evidence.sent;
            }
            Ok(vec![Evidence::Anomaly {
                anomaly,
                packets,
                affected,
            }])
        })
        .await
    }

    /// Sends a burst of datagrams for each sender and receiver in `flows`. Returns each result with the range of packet
    /// loss and rate limits that was configured during the burst.
    async fn send_burst(
        &self,
        flows: &[PacketShape],
        burst: ProbeBurst,
    ) -> Result<Vec<(FlowRange, PacketEvidence)>, InfraError> {
        let _shared = self.burst_lock.read().await;
        self.send_burst_with_lock_held(flows, burst).await
    }

    async fn send_burst_with_lock_held(
        &self,
        flows: &[PacketShape],
        burst: ProbeBurst,
    ) -> Result<Vec<(FlowRange, PacketEvidence)>, InfraError> {
        let pairs: Vec<_> = flows.iter().map(|flow| (flow.from.clone(), flow.to.clone())).collect();
        let mut rules = self.rules.candidates();
        let results = self.ops.links.probe_packets(&pairs, burst).await?;
        rules.extend(self.rules.candidates());
        Ok(flows.iter().map(|flow| flow_range(&rules, flow)).zip(results).collect())
    }
}

fn is_unimpaired(flow: &PacketShape) -> bool {
    flow.rate.is_none() && flow.loss <= 0.0 && flow.anomalies.is_empty()
}

/// Returns an evenly spaced sample of at most `max` of the link directions in `flows` that satisfy `keep`.
fn sample_flows(flows: &[PacketShape], max: usize, keep: impl Fn(&PacketShape) -> bool) -> Vec<PacketShape> {
    let matching: Vec<PacketShape> = flows.iter().filter(|flow| keep(flow)).cloned().collect();
    sample_evenly(&matching, max)
}

/// The packet loss and rate limit rules that may apply: during an update, both the old and the new ones.
#[derive(Debug, Default)]
pub(crate) struct ActiveRules(Mutex<Vec<Vec<PacketShape>>>);

impl ActiveRules {
    /// Adds the packet rules that the backend is about to apply. Until `commit_update`, the old rules may also apply.
    pub(crate) fn begin_update(&self, shapes: Vec<PacketShape>) {
        lock(&self.0).push(shapes);
    }

    /// Forgets all but the newest packet rules, once the backend has applied them.
    pub(crate) fn commit_update(&self) {
        let mut all = lock(&self.0);
        let before = all.len().saturating_sub(1);
        all.drain(..before);
    }

    /// Returns the current set of packet rules, and any newer set that the backend is still applying.
    fn candidates(&self) -> Vec<Vec<PacketShape>> {
        lock(&self.0).clone()
    }
}

/// The range (minimum, maximum) of the packet loss and of the rate limit that may have applied from one node to another
/// during a probe. A rate of `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct FlowRange {
    loss: (f64, f64),
    rate: (Option<u64>, Option<u64>),
}

impl FlowRange {
    /// Returns the smallest range that includes both ranges.
    fn union(self, other: Self) -> Self {
        Self {
            loss: (self.loss.0.min(other.loss.0), self.loss.1.max(other.loss.1)),
            // Unlimited ranks above any limit.
            rate: (
                std::cmp::min_by_key(self.rate.0, other.rate.0, |rate| rate.unwrap_or(u64::MAX)),
                std::cmp::max_by_key(self.rate.1, other.rate.1, |rate| rate.unwrap_or(u64::MAX)),
            ),
        }
    }
}

fn flow_range<'a>(
    states: impl IntoIterator<Item = &'a Vec<PacketShape>>,
    PacketShape { from, to, .. }: &PacketShape,
) -> FlowRange {
    let ranges = states.into_iter().map(|shapes| {
        let shape = shapes.iter().find(|shape| shape.from == *from && shape.to == *to);
        let loss = shape.map_or(0.0, PacketShape::effective_loss);
        let rate = shape.and_then(|shape| shape.rate);
        FlowRange {
            loss: (loss, loss),
            rate: (rate, rate),
        }
    });
    ranges.reduce(FlowRange::union).unwrap_or_default()
}

/// Returns how far the measured packet loss may differ from the requested `loss` when `count` packets are sent.
///
/// The result is 4.5 standard deviations, √(p(1−p)/n), which chance exceeds once in 150,000 attempts, plus one packet
/// for loss that the fault did not cause.
fn tolerance(loss: f64, count: u32) -> f64 {
    let count = f64::from(count);
    4.5 * (loss * (1.0 - loss) / count).sqrt() + 1.0 / count
}

/// Returns how many datagrams a probe must send to distinguish the packet loss `loss` (0 to 1) from no loss. With 40 /
/// `loss` datagrams, the tolerance is at most 0.74 times `loss`.
fn datagram_count(loss: f64) -> u32 {
    let needed = (DATAGRAMS.0..=DATAGRAMS.1).find(|count| f64::from(*count) * loss >= 40.0);
    if loss > 0.0 {
        needed.unwrap_or(DATAGRAMS.1)
    } else {
        DATAGRAMS.0
    }
}

/// Checks the measured packet loss in each direction against the requested loss. Returns the mean measured loss for
/// each distinct requested value.
fn check_loss(packets: u32, results: &[(FlowRange, PacketEvidence)]) -> Probed {
    let mut by_request = BTreeMap::<_, Vec<f64>>::new();
    // Drops by a rate limit cannot be distinguished from packet loss.
    for (range, evidence) in results.iter().filter(|(range, _)| range.rate.0.is_none()) {
        let PacketEvidence { from, to, sent, .. } = evidence;
        let share = 1.0 - f64::from(evidence.received) / f64::from((*sent).max(1));
        let (least, most) = range.loss;
        let requested = (permille(least), permille(most));
        let below = tolerance(least, *sent);
        let above = tolerance(most, *sent);
        if share < least - below || share > most + above {
            return Err(ProbeFailure::mismatch(format!(
                "{:.1} % of {sent} packets from {from} to {to} were lost, but {} (± {:.1}) was requested",
                share * 100.0,
                format_permille(requested),
                below.max(above) * 100.0,
            )));
        }
        by_request.entry(requested).or_default().push(share);
    }
    let mut evidence = Vec::new();
    for (requested_permille, shares) in by_request {
        evidence.push(Evidence::Loss {
            packets,
            directions: shares.len(),
            lost_permille: permille(shares.iter().sum::<f64>() / shares.len() as f64),
            requested_permille,
        });
    }
    Ok(evidence)
}

/// Checks that between a third and twice the `requested` share of packets had the `anomaly`, and returns their number.
///
/// The bounds are loose because faults interact: a duplicate or an overtaken packet is noticed only if two packets
/// arrive, and each copy of a packet can be corrupted. A healthy network also reorders a few packets.
fn check_anomaly(anomaly: PacketAnomaly, requested: f64, evidence: &PacketEvidence) -> Result<u32, ProbeFailure> {
    let PacketEvidence { from, to, sent, .. } = evidence;
    let affected = evidence.anomalies.get(&anomaly).copied().unwrap_or(0);
    let total = f64::from((*sent).max(1));
    let received_share = f64::from(evidence.received) / total;
    let affected_share = f64::from(affected) / total;
    let allowed = requested * received_share.powi(2) / 3.0..=2.0 * requested + 0.003;
    if allowed.contains(&affected_share) && (affected > 0 || requested <= 0.0) {
        return Ok(affected);
    }
    let anomaly = anomaly.as_str();
    let percent = requested * 100.0;
    Err(ProbeFailure::mismatch(format!(
        "{affected} of {sent} packets from {from} to {to} were {anomaly}, but {percent:.1} % was requested"
    )))
}

fn permille(share: f64) -> u32 {
    (share * 1000.0).round() as u32
}

/// Returns the burst with which to probe a limit of `rate` bits per second: several times more data than the limit lets
/// through, in datagrams that are small enough not to be fragmented.
fn flood(rate: u64) -> ProbeBurst {
    let size = if rate < 1_000_000 { 300 } else { 1200 };
    let passes = rate_burst(rate) + rate_queue(rate) * TYPICAL_MTU + rate / 8 * FLOOD_TIME.0 / 1000;
    let count = FLOOD_FACTOR * passes / u64::from(size + DATAGRAM_HEADERS);
    ProbeBurst {
        count: u32::try_from(count).unwrap_or(u32::MAX),
        size,
        spread: Some(FLOOD_TIME),
    }
}

/// Returns the bytes sent, the bytes received, and the bytes that `limit` allows during the measurement.
fn volumes(evidence: &PacketEvidence, burst: ProbeBurst, limit: u64) -> (u64, u64, u64) {
    let datagram_size = u64::from(burst.size + DATAGRAM_HEADERS);
    (
        u64::from(evidence.sent) * datagram_size,
        u64::from(evidence.received) * datagram_size,
        rate_burst(limit) + limit / 8 * evidence.counted.0 / 1000,
    )
}

/// Checks the throughput from one node to another against its rate limit, and returns it in bits per second.
///
/// # Errors
/// The throughput exceeds the limit or is below an eighth of it, or too few bytes were sent to tell.
fn check_rate(evidence: &PacketEvidence, burst: ProbeBurst, range: &FlowRange) -> Result<u64, ProbeFailure> {
    let PacketEvidence { from, to, counted, .. } = evidence;
    let (sent, received, allowed) = volumes(evidence, burst, range.rate.1.unwrap_or(0));
    let arrived = format!("{received} of {sent} bytes from {from} to {to} arrived within {counted}");
    if let Some(limit) = range.rate.1 {
        if sent * 2 < allowed * 3 {
            return Err(ProbeFailure::inconclusive(format!(
                "only {sent} bytes were sent from {from} to {to} in {counted}, and the limit allows {allowed}: the \
                 host is too busy"
            )));
        }
        if received * 10 > allowed * 11 {
            return Err(ProbeFailure::mismatch(format!(
                "{arrived}, but a limit of {} allows only {allowed}",
                format_rate(limit)
            )));
        }
    }
    let took = evidence.took.0;
    let least = range.rate.0.map_or(sent, |rate| sent.min(rate / 8 * took / 1000));
    // With packet loss as well, there is no lower bound.
    if range.loss.1 == 0.0 && received * 8 < least {
        return Err(ProbeFailure::mismatch(format!(
            "{arrived}, but at least {} bytes should have arrived",
            least / 8
        )));
    }
    Ok(received * 8 * 1000 / took.max(1))
}

/// Checks that the throughput from one node to another exceeds a former rate `limit`, and returns it in bit/s.
///
/// # Errors
/// The throughput is still within the limit, or too few bytes were sent to tell.
fn check_rate_exceeds(limit: u64, evidence: &PacketEvidence, burst: ProbeBurst) -> Result<u64, ProbeFailure> {
    let PacketEvidence { from, to, counted, .. } = evidence;
    let (sent, received, allowed) = volumes(evidence, burst, limit);
    if received * 10 > allowed * 11 {
        return Ok(received * 8 * 1000 / counted.0.max(1));
    }
    let observed = format!(
        "{received} of {sent} bytes from {from} to {to} arrived within {counted}, no more than the {allowed} allowed \
         at {}",
        format_rate(limit)
    );
    Err(if sent * 2 < allowed * 3 {
        ProbeFailure::inconclusive(format!("{observed}: the host is too busy"))
    } else {
        ProbeFailure::mismatch(observed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirms_reordering(requested: f64, affected: u32, sent: u32) -> bool {
        let evidence = PacketEvidence {
            from: "a".into(),
            to: "b".into(),
            sent,
            received: sent,
            anomalies: [(PacketAnomaly::Reorder, affected)].into(),
            took: Ms(800),
            counted: Ms(800),
        };
        check_anomaly(PacketAnomaly::Reorder, requested, &evidence).is_ok()
    }

    /// Returns the probability that the number of affected packets, which has a binomial distribution, is rejected.
    fn rejection_probability(share: f64, sent: u32, is_accepted: impl Fn(u32) -> bool) -> f64 {
        let mut log_probability = f64::from(sent) * (1.0 - share).ln();
        let mut sum = 0.0;
        for affected in 0..=sent {
            if !is_accepted(affected) {
                sum += log_probability.exp();
            }
            log_probability += (f64::from(sent - affected) / f64::from(affected + 1) * share / (1.0 - share)).ln();
        }
        sum
    }

    #[test]
    fn false_alarms_are_as_rare_as_the_book_states() {
        // A recheck fails after two attempts.
        let is_rare = |probability: f64, pairs: usize| (probability * pairs as f64).powi(2) < 1e-5;
        for share in [0.01, 0.02, 0.04, 0.11, 0.25, 0.5, 0.9] {
            for sent in [QUICK_DATAGRAMS, datagram_count(share)] {
                let is_close = |lost| (f64::from(lost) / f64::from(sent) - share).abs() <= tolerance(share, sent);
                assert!(
                    is_rare(rejection_probability(share, sent, is_close), MAX_LOSS_PAIRS / 2),
                    "{share}"
                );
            }
            let sent = datagram_count(share) / 2;
            let probability = rejection_probability(share, sent, |count| confirms_reordering(share, count, sent));
            assert!(is_rare(probability, MAX_RATE_PAIRS), "{share}");
        }
    }

    #[test]
    fn an_anomaly_must_be_observed_at_about_its_share() {
        let is_confirmed = |requested, affected| confirms_reordering(requested, affected, 1000);
        assert!(is_confirmed(0.1, 90) && is_confirmed(0.0, 1));
        assert!(!is_confirmed(0.1, 0) && !is_confirmed(0.1, 300) && !is_confirmed(0.0, 10));
    }

    #[test]
    fn old_and_new_rules_are_allowed_during_an_update() {
        let shape = |loss| PacketShape {
            from: "a".into(),
            to: "b".into(),
            loss,
            rate: None,
            anomalies: [].into(),
        };
        let pair = |from: &str, to: &str| PacketShape {
            from: from.into(),
            to: to.into(),
            loss: 0.3,
            rate: None,
            anomalies: [].into(),
        };
        let range = |states: &[Vec<PacketShape>], pair: &PacketShape| flow_range(states, pair).loss;
        let rules = ActiveRules::default();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.0, 0.0));
        rules.begin_update(vec![shape(0.3)]);
        rules.commit_update();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.3, 0.3));
        let before = rules.candidates();
        rules.begin_update(vec![shape(0.5)]);
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.3, 0.5));
        rules.commit_update();
        assert_eq!(range(&rules.candidates(), &pair("a", "b")), (0.5, 0.5));
        rules.begin_update(Vec::new());
        rules.commit_update();
        assert_eq!(
            range(&[before.clone(), rules.candidates()].concat(), &pair("a", "b")),
            (0.0, 0.3)
        );
        assert_eq!(range(&before, &pair("b", "a")), (0.0, 0.0));
    }

    #[test]
    fn a_rate_limit_is_distinguished_from_none_and_from_a_busy_host() {
        let rate = 1_000_000;
        let burst = flood(rate);
        let whole = u64::from(burst.size + DATAGRAM_HEADERS);
        let observed = |received: u64, counted: u64| PacketEvidence {
            from: "a".into(),
            to: "b".into(),
            sent: burst.count,
            received: u32::try_from(received / whole).unwrap(),
            took: FLOOD_TIME,
            counted: Ms(counted),
            anomalies: [].into(),
        };
        let range = FlowRange {
            rate: (Some(rate), Some(rate)),
            ..FlowRange::default()
        };
        let result = |received, counted| check_rate(&observed(received, counted), burst, &range);
        let good = result(125_000, 1100).unwrap();
        assert!((980_000..=1_000_000).contains(&good), "{good}");
        let more = result(u64::from(burst.count) * whole, 1100).unwrap_err();
        assert!(
            more.observed.contains("a limit of 1mbit allows only") && more.mismatches == 1,
            "{more:?}"
        );
        assert!(result(10_000, 1100).unwrap_err().observed.contains("should have"));
        let busy = result(125_000, 8000).unwrap_err();
        assert!(busy.observed.contains("too busy") && busy.mismatches == 0, "{busy:?}");
        // If the limit may have ended meanwhile, there is no upper bound.
        let ending = FlowRange {
            rate: (Some(rate), None),
            ..range
        };
        check_rate(&observed(300_000, 1100), burst, &ending).unwrap();
        let lossy = FlowRange {
            loss: (0.0, 0.9),
            ..range
        };
        check_rate(&observed(10_000, 1100), burst, &lossy).unwrap();
    }

    #[test]
    fn a_flood_exceeds_the_rate_and_the_queue() {
        for rate in [100_000, 999_000, 1_000_000, 100_000_000] {
            let ProbeBurst { count, size, .. } = flood(rate);
            let sent = u64::from(count) * u64::from(size + DATAGRAM_HEADERS);
            assert!(sent > 2 * (rate / 8 + rate_queue(rate) * TYPICAL_MTU), "{rate}: {sent}");
            assert!(count > 200, "{rate}: {count}");
        }
    }

    #[test]
    fn the_datagram_count_distinguishes_every_loss_from_none() {
        for percent in 1..=90 {
            let loss = f64::from(percent) / 100.0;
            let count = datagram_count(loss);
            assert!((1000..=4000).contains(&count), "{percent}: {count}");
            assert!(
                loss > tolerance(loss, count),
                "{percent} % of {count} is within the tolerance of no loss"
            );
            assert!(
                tolerance(0.0, count) < loss - tolerance(loss, count),
                "{percent}: no loss could pass for this loss"
            );
        }
        assert_eq!((datagram_count(0.0), datagram_count(1.0)), (1000, 1000));
        assert!(tolerance(1.0, 1000) < 0.002);
    }
}
