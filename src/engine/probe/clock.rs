//! Reads a node's clock from the `Date` header of its RPC responses.
//!
//! The header has whole seconds, but a response just before or after the turn of a second bounds the clock to within
//! the round-trip time. The probe therefore samples until a response tells two skews apart.

use std::time::{Duration, UNIX_EPOCH};

use tokio::time::{Instant, sleep};
use trialnet_model::NodeName;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::clock::{ClockSkew, format_offset};
use trialnet_model::record::evidence::Evidence;
use trialnet_model::sync::lock;
use trialnet_rpc::RpcError;

use super::{ProbeFailure, Probed, Prober, VERIFY_TIMEOUT, poll_until};

/// How long one attempt samples the date. It includes the turn of a second.
const SAMPLE_TIME: Duration = Duration::from_millis(1200);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The allowance for rounding and for the drift between two hosts, in milliseconds.
const TOLERANCE_MS: i64 = 20;

/// The least and the greatest number of milliseconds by which a node's clock may be ahead.
pub(crate) type OffsetRange = (i64, i64);

/// Returns the host's Unix time in milliseconds.
pub(crate) fn unix_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

/// A node's `date`, and the host's times before and after the request, all as Unix times in milliseconds.
#[derive(Clone, Copy)]
struct DateSample {
    sent: i64,
    date: i64,
    received: i64,
}

impl DateSample {
    /// Returns the offset of the node's clock that `skew` does not explain.
    const fn residual(self, skew: ClockSkew) -> OffsetRange {
        let (earliest, latest) = (self.sent + skew.at(self.sent), self.received + skew.at(self.received));
        (self.date - latest, self.date + 1000 - earliest)
    }

    /// Returns whether the date is earlier, or later, than a clock with this `skew` and `baseline` can report.
    const fn deviation(self, skew: ClockSkew, baseline: OffsetRange) -> (bool, bool) {
        let (least, most) = self.residual(skew);
        (most + TOLERANCE_MS < baseline.0, least - TOLERANCE_MS > baseline.1)
    }

    /// Returns evidence if the date shows that the clock has moved from the `previous` skew to the `expected` one.
    fn confirm(
        self,
        node: &NodeName,
        expected: ClockSkew,
        previous: ClockSkew,
        baseline: OffsetRange,
    ) -> Option<Evidence> {
        let (is_early, is_late) = self.deviation(expected, baseline);
        let (went_back, went_forward) = self.deviation(previous, baseline);
        // Some servers, such as hyper, keep sending their cached date until the clock passes it again.
        (!is_early && (went_back || went_forward && !is_late)).then(|| Evidence::Clock {
            node: node.to_owned(),
            measured_ms: (!is_late).then_some(self.date - self.received / 1000 * 1000),
            requested_ms: expected.at(self.received),
        })
    }
}

impl Prober {
    /// Measures how far a node's clock is from the host's, as it may be in a remote cluster.
    pub(crate) async fn calibrate_clock(&self, node: &NodeName) -> Result<(), InfraError> {
        let (end, mut range) = (Instant::now() + SAMPLE_TIME, (i64::MIN, i64::MAX));
        while Instant::now() < end {
            let sample = poll_until(VERIFY_TIMEOUT, || self.sample_date(node)).await;
            let sample = sample.context(
                InfraCode::Unsupported,
                format!("`clock_skew` cannot read the clock of {node}"),
            );
            let help = "the node's port `rpc` must serve plain HTTP with a `Date` header";
            let (least, most) = sample
                .map_err(|error| error.with_help(help))?
                .residual(ClockSkew::default());
            range = (range.0.max(least), range.1.min(most));
            sleep(SAMPLE_INTERVAL).await;
        }
        // The bounds cross if the server updates its date late.
        let range = (range.0.min(range.1), range.0.max(range.1));
        lock(&self.clock_baselines).insert(node.to_owned(), range);
        Ok(())
    }

    /// Checks that a node's clock has the `expected` skew instead of the `previous` one.
    pub(crate) async fn check_clock(&self, node: &NodeName, expected: ClockSkew, previous: ClockSkew) -> Probed {
        let baseline = lock(&self.clock_baselines).get(node).copied().unwrap_or_default();
        let (end, mut first_date) = (Instant::now() + SAMPLE_TIME, None);
        loop {
            let sample = self.sample_date(node).await;
            let sample = sample
                .map_err(|error| ProbeFailure::inconclusive(format!("cannot read the clock of {node}: {error}")))?;
            if let Some(evidence) = sample.confirm(node, expected, previous, baseline) {
                return Ok(vec![evidence]);
            }
            let is_frozen = *first_date.get_or_insert(sample.date) == sample.date;
            if Instant::now() >= end {
                let (least, most) = sample.residual(ClockSkew::default());
                let [least, most, requested] = [least, most, expected.at(sample.received)].map(format_offset);
                let observed = format!("the HTTP date of {node} is off by {least} to {most} ({requested} requested)");
                return Err(match sample.deviation(expected, baseline) {
                    (false, false) => {
                        ProbeFailure::inconclusive(format!("{observed}; the skew is too small to measure"))
                    }
                    (_, true) if is_frozen => ProbeFailure::inconclusive(format!(
                        "{observed}; the server repeats a date that it cached before its clock went back"
                    )),
                    _ => ProbeFailure::mismatch(observed),
                });
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn sample_date(&self, node: &NodeName) -> Result<DateSample, RpcError> {
        let sent = unix_ms();
        let date = self.rpc[node].connection().server_date().await?;
        let date = date.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        Ok(DateSample {
            sent,
            date,
            received: unix_ms(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `date`, read at the host's time 100.9 s, confirms a change between two offsets.
    fn confirms(date: i64, previous: i64, expected: i64, baseline: OffsetRange) -> bool {
        let skew = |offset_ms| ClockSkew {
            offset_ms,
            drift_ppm: 0,
        };
        let sample = DateSample {
            sent: 100_900,
            date,
            received: 100_905,
        };
        sample
            .confirm(&"a".into(), skew(expected), skew(previous), baseline)
            .is_some()
    }

    #[test]
    fn only_a_date_that_tells_the_skews_apart_is_evidence() {
        assert!(confirms(160_000, 0, 60_000, (0, 0)));
        assert!(!confirms(100_000, 0, 60_000, (0, 0)), "no effect");
        assert!(!confirms(130_000, 0, 60_000, (0, 0)), "too small");
        assert!(!confirms(190_000, 0, 60_000, (0, 0)), "too large");
        assert!(!confirms(160_000, 0, 60_000, (59_990, 60_010)), "already ahead");
        assert!(confirms(101_000, 0, 200, (0, 0)));
        assert!(!confirms(100_000, 0, -200, (0, 0)), "both skews give this date");
    }

    #[test]
    fn a_cached_date_shows_that_the_clock_went_back() {
        assert!(!confirms(160_000, 60_000, 0, (0, 0)));
        assert!(confirms(159_000, 60_000, 0, (0, 0)));
    }
}
