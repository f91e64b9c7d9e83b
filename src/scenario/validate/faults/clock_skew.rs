//! The `clock_skew` fault.

use trialnet_model::fault::clock::{ClockSkew, format_offset};

use super::prelude::*;

/// The range of an offset's magnitude: from what a probe can measure, to ten years.
const OFFSETS: std::ops::RangeInclusive<Ms> = Ms(200)..=Ms::secs(10 * 365 * 86_400);

tables! {
    /// Sets the wall clock of nodes ahead or back, or makes it drift. The revert steps the clock to the true time or,
    /// if the chain's time may have followed it far ahead, sets all other clocks ahead too.
    /// Requires Linux on x86-64.
    Skew "`clock_skew`" = "offset" {
        /// How far the clock is ahead, such as "1m", or behind, such as "-1m". At least 200ms.
        offset: String,
        /// How much faster the clock runs, in percent: from 1 to 50, or from -1 to -50 for a slow clock.
        drift: f64,
    }
}

inventory::submit!(FaultType {
    shared_keys: &["nodes", "pick", "for", "every", "times"],
    examples: &[r#"offset = "10s", nodes = "validator-0", for = "10s""#],
    variants: &[r#"offset = "-2s""#, r#"offset = "8s""#, r#"offset = "-8s""#],
    ..FaultType::new::<Skew>()
});

impl FaultTable for Skew {
    fn lower(&self, step: &FaultStep<'_>, out: &mut Reporter<'_>) -> Option<Lowered> {
        if !step.has("offset") && !step.has("drift") {
            let message = "`clock_skew` requires `offset` or `drift`";
            let help = "write `offset = \"1m\"`";
            return out.reject(code::MISSING_KEY, step.span(), message, "no skew", help);
        }
        if step.net.serves_rpc_over_tls() {
            let message = "`clock_skew` cannot be verified on this chain: its port `rpc` uses TLS";
            let help = "the probe reads a node's clock over plain HTTP; name such a port `rpc`, or remove this step";
            return out.reject_on_chain(step.span(), message, help);
        }
        let mut skew = ClockSkew::default();
        let mut parts = Vec::new();
        if let Some(offset) = &self.offset {
            let Some(offset_ms) = parse_offset(offset) else {
                let message = format!("`offset` must be a duration between 200ms and ten years, found \"{offset}\"");
                let help = "write \"1m\" for a clock that is ahead, or \"-1m\" for one that is behind";
                return out.reject(code::OUT_OF_RANGE, &offset.at, message, "invalid offset", help);
            };
            skew.offset_ms = offset_ms;
            parts.push(format_offset(skew.offset_ms));
        }
        if let Some(drift) = &self.drift {
            if !(1.0..=50.0).contains(&drift.abs()) {
                let message = format!("`drift` must be between 1 and 50, or between -1 and -50, found {drift}");
                let help = "a slower drift cannot be measured; use `offset` for its result";
                return out.reject(code::OUT_OF_RANGE, &drift.at, message, "out of range", help);
            }
            skew.drift_ppm = (drift.value * 10_000.0).round() as i64;
            parts.push(format!("a drift of {:+} %", drift.value));
        }
        let description = format!("skew the clock of {{targets}} by {}", parts.join(" and "));
        Some(Lowered::new(Disruption::Clock(skew), description))
    }
}

/// Parses a duration with an optional sign into milliseconds.
fn parse_offset(text: &str) -> Option<i64> {
    let magnitude = Ms::from(duration::parse(text.trim_prefix(['+', '-'])).ok()?);
    let sign = if text.starts_with('-') { -1 } else { 1 };
    OFFSETS.contains(&magnitude).then(|| sign * magnitude.0.cast_signed())
}
