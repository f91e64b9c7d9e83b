//! The `bandwidth` fault.

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_model::series::Unit;

use super::prelude::*;
use crate::diag::Problem;
use crate::raw::{Definitions, Input, Read};
use crate::validate::steps::fault::impair_links;

tables! {
    /// Limits the bandwidth of all links of some nodes, or of the links between two sets of nodes. Excess traffic is
    /// queued, and packets are dropped when the queue is full.
    Bandwidth "`bandwidth`" = "rate" {
        /// Rate limit per link and direction, from "100kbit" to "100mbit". Other spellings are "1.5 Mbit/s" and
        /// "10Mbps" for bits, and "2MB/s" for bytes.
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

/// A rate in bits per second, written as a number with a unit. One kbit is 1000 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate(pub(crate) u64);

impl Read for Rate {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let DeValue::String(text) = from.value else {
            let help = "a rate is a string with a unit, such as \"500kbit\" or \"10mbit\"";
            return from.wrong_type("a rate", help, out);
        };
        let Some(rate) = parse_rate(text) else {
            let help = "write a number and a unit, such as \"500kbit\", \"1.5 Mbit/s\", \"10Mbps\" or \"2MB/s\"";
            let problem = Problem::new(code::UNKNOWN_VALUE, &from.at, format!("\"{text}\" is not a rate"));
            out.push(problem.label("unknown spelling").help(help));
            return None;
        };
        if !(MIN_RATE..=MAX_RATE).contains(&rate) {
            let message = format!(
                "`{}` must be a rate between \"100kbit\" and \"100mbit\", found \"{text}\"",
                from.name
            );
            let help = "trialnet cannot verify other rates; to block all traffic, use `partition` or `isolate`";
            out.push(
                Problem::new(code::OUT_OF_RANGE, &from.at, message)
                    .label("invalid rate")
                    .help(help),
            );
            return None;
        }
        Some(Self(rate))
    }

    fn schema(_: &mut Definitions) -> Value {
        json!({ "type": "string", "pattern": "^\\s*[0-9.]+\\s*[a-zA-Z0-9/ ]+\\s*$", "examples": ["500kbit", "10mbit"] })
    }
}

/// The lowest rate limit that trialnet can verify, in bits per second. At lower rates, the rate limiter's initial burst
/// would distort the throughput that trialnet measures.
const MIN_RATE: u64 = 100_000;

/// The highest rate limit that trialnet can verify. A small host cannot send test traffic any faster.
const MAX_RATE: u64 = 100_000_000;

/// Returns the bits per second of a rate such as `1.5 Mbit/s`. Letter case matters only in `B` for bytes.
fn parse_rate(text: &str) -> Option<u64> {
    let text = text.replace(" /", "/").replace("/ ", "/");
    // Any size per time is a rate too, such as `1Mi/s` or `60MB/min`.
    parse_with_bit_or_byte(&text).or_else(|| Some((Unit::Bytes.parse_slope(&text)? * 8.0).round() as u64))
}

fn parse_with_bit_or_byte(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let number: f64 = number.trim().parse().ok()?;
    let (prefix, unit) = unit.trim_end().split_at(unit.find(['b', 'B'])?);
    let scale = match prefix.to_lowercase().as_str() {
        "" => 1.0,
        "k" => 1e3,
        "m" => 1e6,
        "g" => 1e9,
        "ki" => 1024.0,
        "mi" => 1024.0 * 1024.0,
        "gi" => 1024.0 * 1024.0 * 1024.0,
        _ => return None,
    };
    let bits = match unit {
        "b/s" | "bps" => 1.0,
        "B/s" | "Bps" => 8.0,
        _ if ["bit", "bits", "bit/s", "bits/s"].contains(&unit.to_lowercase().as_str()) => 1.0,
        _ => return None,
    };
    Some((number * scale * bits).round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_many_spellings() {
        for text in [
            "1600kbit",
            "1.6mbit",
            " 1.6 Mbit ",
            "1.6MBit/s",
            "1.6Mbps",
            "1.6 Mb/s",
            "200kB/s",
            "200 kB / s",
            "200k/s",
            "12MB/min",
            "0.0016gbit",
        ] {
            assert_eq!(parse_rate(text), Some(1_600_000), "{text}");
        }
        assert_eq!(parse_rate("1MiB/s"), Some(8 << 20));
        for text in [
            "", "1000000", "1M", "1MB", "1MBPS", "1,5mbit", "mbit", "1 éb/s", "1mbit/h",
        ] {
            assert_eq!(parse_rate(text), None, "{text}");
        }
    }
}
