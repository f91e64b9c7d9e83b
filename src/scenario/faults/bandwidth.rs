//! The `bandwidth` fault.

use serde_json::{Value, json};
use toml::de::DeValue;

use super::prelude::*;
use crate::diag::Problem;
use crate::raw::{Definitions, Input, Read};
use crate::validate::steps::fault::impair_links;

tables! {
    /// Limits the bandwidth of all links of some nodes, or of the links between two sets of nodes. Excess traffic is
    /// queued, and packets are dropped when the queue is full.
    Bandwidth "`bandwidth`" {
        /// Rate limit per link and direction, from "100kbit" to "100mbit".
        rate: Rate = required,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "between", "for", "every", "times", "on_restart"],
    examples: &[r#"rate = "1mbit", nodes = "validator-0", for = "5s""#],
    in_schedules: false,
    ..FaultType::new::<Bandwidth>()
});

impl FaultTable for Bandwidth {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        let limit = |Rate(rate)| {
            let description = format!("limit bandwidth to {} on {{links}} each way", format_rate(rate));
            move |links| Lowered::new(Disruption::Link(links, Impairment::Rate(rate)), description)
        };
        impair_links(step, self.rate.value().map(limit), out)
    }
}

/// A rate in bits per second, written as an integer with a `tc` unit. One kbit is 1000 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

impl Read for Rate {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::String(text) = from.value else {
            let help = "a rate is a string with a unit, such as \"500kbit\" or \"10mbit\"";
            return from.wrong_type("a rate", help, out);
        };
        let rate = parse_rate(text.trim()).filter(|rate| MIN_RATE <= *rate && *rate <= MAX_RATE);
        if rate.is_none() {
            let message = format!(
                "`{}` must be a rate between \"100kbit\" and \"100mbit\", found \"{text}\"",
                from.name
            );
            let help = "use kbit (1000 bits per second) or mbit (1000000), for example \"500kbit\"; to block all \
                        traffic, use `partition` or `isolate`";
            out.push(
                Problem::new(code::OUT_OF_RANGE, &from.at, message)
                    .label("invalid rate")
                    .help(help),
            );
        }
        rate.map(Self)
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "string", "pattern": "^\\s*[0-9]+\\s*(kbit|mbit)\\s*$", "examples": ["500kbit", "10mbit"] })
    }
}

/// The lowest rate limit that trialnet can verify, in bits per second. At lower rates, the rate limiter's initial burst
/// would distort the throughput that trialnet measures.
const MIN_RATE: u64 = 100_000;

/// The highest rate limit that trialnet can verify. A small host cannot send test traffic any faster.
const MAX_RATE: u64 = 100_000_000;

fn parse_rate(text: &str) -> Option<u64> {
    let (number, unit) = match text.strip_suffix("kbit") {
        Some(number) => (number, 1000),
        None => (text.strip_suffix("mbit")?, 1_000_000),
    };
    number.trim_end().parse::<u64>().ok()?.checked_mul(unit)
}
