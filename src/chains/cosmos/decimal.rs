//! The SDK's decimals, which have 18 digits after the point, as multiples of 10^-18.

use serde_json::Value;

/// The number of digits after the point.
pub(super) const DIGITS: usize = 18;
/// The decimal 1.
pub(super) const ONE: u128 = 1_000_000_000_000_000_000;

/// Parses a non-negative decimal such as `0.025`.
pub(super) fn parse(text: &str) -> Option<u128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !text.contains(|char: char| char.is_ascii_digit()) || text.starts_with('+') || fraction.len() > 18 {
        return None;
    }
    format!("{whole}{fraction:0<18}").parse().ok()
}

/// Reads a decimal from a string or a number.
pub(super) fn from_json(value: &Value) -> Option<u128> {
    parse(value.to_string().trim_matches('"'))
}

/// Formats a decimal as the SDK does in JSON, with all 18 digits.
pub(super) fn format(value: u128) -> String {
    format!("{}.{:018}", value / ONE, value % ONE)
}
