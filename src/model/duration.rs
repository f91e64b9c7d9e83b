//! Parses durations from scenarios and the command line.

use std::time::Duration;

use humantime::DurationError;

/// Parses a duration such as `1m30s`.
///
/// # Errors
/// As [`humantime::parse_duration`]. That function panics if the terms add up to exactly 2^64 seconds, so a text that
/// is long enough to get there is an overflow error.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let mut terms = text.split(char::is_alphabetic);
    if text.len() > 100 || terms.any(|number| number.bytes().filter(u8::is_ascii_digit).count() > 10) {
        return Err(DurationError::NumberOverflow);
    }
    humantime::parse_duration(text)
}
