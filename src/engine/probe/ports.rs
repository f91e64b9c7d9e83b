//! Probes a fault on a port by connecting to it as its clients do.

use trialnet_model::fault::port::{PortSample, PortShape};
use trialnet_model::record::evidence::Evidence;
use trialnet_model::{Ms, NodeName};

use super::{MIN_MEASURABLE_DELAY, ProbeFailure, Probed, Prober};

/// How long a port must be silent, beyond the delay of other faults, to count as cut.
const CUT_SILENCE: Ms = Ms(500);
/// How much longer than its delay a port that is not cut may take to respond.
const RESPONSE_SLACK: Ms = Ms::secs(2);
/// The error of a measured time, which is in whole milliseconds.
const ROUNDING: Ms = Ms(1);

/// The state in which the clients of a port must find it.
#[derive(Debug)]
pub(crate) struct PortCheck {
    pub(crate) port: String,
    /// The effect of all active faults on the port.
    pub(crate) expected: PortShape,
    /// The effect of the fault whose revert is verified, if any.
    pub(crate) reverted: Option<PortShape>,
}

impl PortCheck {
    /// Returns how long a probe waits for a response.
    fn timeout(&self) -> Ms {
        self.expected.max_round_trip() + if self.expected.cut { CUT_SILENCE } else { RESPONSE_SLACK }
    }

    /// Returns what was expected instead of `sample`; `None` if it is as expected.
    fn find_mismatch(&self, sample: PortSample) -> Option<String> {
        let least = self.expected.min_round_trip();
        let removed = self.reverted.map(PortShape::min_round_trip);
        let removed = removed.filter(|removed| *removed >= MIN_MEASURABLE_DELAY);
        let limit = removed.map(|removed| self.expected.max_round_trip() + removed);
        match sample.round_trip {
            None if self.expected.cut => None,
            Some(_) if self.expected.cut => Some("none".to_owned()),
            None => Some(format!("one within {}", self.timeout())),
            Some(time) if time + ROUNDING < least => Some(format!("at least {least}")),
            Some(time) => limit
                .filter(|limit| time >= *limit)
                .map(|limit| format!("less than {limit}")),
        }
    }
}

impl Prober {
    /// Checks a port of `node` from every place in which its clients can run.
    pub(crate) async fn check_port(&self, node: &NodeName, check: &PortCheck) -> Probed {
        let port = &check.port;
        let samples = self.ops.clients()?.probe_port(node, port, check.timeout()).await?;
        let mut evidence = Vec::new();
        for sample in samples {
            let (node, port) = (node.to_owned(), port.clone());
            let observed = Evidence::Port { node, port, sample };
            if let Some(expected) = check.find_mismatch(sample) {
                return Err(ProbeFailure::mismatch(format!("{observed}, expected {expected}")));
            }
            evidence.push(observed);
        }
        Ok(evidence)
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::fault::port::ClientPlace;

    use super::*;

    #[test]
    fn a_sample_must_show_the_effect_or_its_absence() {
        let delay = |latency| PortShape {
            latency: Ms(latency),
            ..PortShape::default()
        };
        let open = PortShape::default();
        for (expected, reverted, round_trip, is_match) in [
            (PortShape::CUT, None, None, true),
            (PortShape::CUT, None, Some(400), false),
            (delay(100), None, Some(200), true),
            (delay(100), None, Some(100), false),
            (delay(100), None, None, false),
            (open, Some(PortShape::CUT), Some(900), true),
            (open, Some(PortShape::CUT), None, false),
            (open, Some(delay(100)), Some(3), true),
            (open, Some(delay(100)), Some(200), false),
            (delay(50), Some(delay(100)), Some(110), true),
            (delay(50), Some(delay(100)), Some(300), false),
        ] {
            let port = "rpc".to_owned();
            let check = PortCheck {
                port,
                expected,
                reverted,
            };
            let sample = PortSample {
                from: ClientPlace::Host,
                round_trip: round_trip.map(Ms),
            };
            assert_eq!(check.find_mismatch(sample).is_none(), is_match, "{check:?}: {sample}");
        }
    }
}
