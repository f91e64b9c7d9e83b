//! Durations and timestamps, and their text.
//!
//! | Format | For | 250 ms | 1,050 ms | 90 s |
//! |---|---|---|---|---|
//! | [`Ms`]'s `Display` | a setting in a message | `250ms` | `1.0s` | `1m 30s` |
//! | [`format_duration`] | a measurement in a message | `250ms` | `1s` | `1m 30s` |
//! | [`format_seconds`] | the times in reports and tables | `0.2s` | `1.0s` | `90.0s` |
//! | [`format_short`] | the same, if they are often below a second | `250 ms` | `1.0s` | `90.0s` |
//! | [`format_exact`] | scenario files | `250ms` | `1050ms` | `90s` |

use std::fmt;
use std::time::Duration;

use humantime::DurationError;
use serde::{Deserialize, Serialize};

/// Parses a duration such as `1m30s`.
///
/// # Errors
/// If [`humantime::parse_duration`] rejects `text`. Very long texts and numbers are rejected as an overflow beforehand,
/// because that function panics on a total of exactly 2^64 seconds.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let mut terms = text.split(char::is_alphabetic);
    if text.len() > 100 || terms.any(|number| number.bytes().filter(u8::is_ascii_digit).count() > 10) {
        return Err(DurationError::NumberOverflow);
    }
    humantime::parse_duration(text)
}

/// A duration or a timestamp in whole milliseconds. Timestamps count from the start of the run unless stated otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ms(pub u64);

impl Ms {
    /// Converts to a `std` duration.
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Creates a value from whole seconds.
    #[must_use]
    pub const fn secs(secs: u64) -> Self {
        Self(secs * 1000)
    }

    /// Returns the time from `earlier` to `self`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add for Ms {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl std::ops::Mul<u64> for Ms {
    type Output = Self;
    fn mul(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }
}

impl From<Duration> for Ms {
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Ms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1000) || self.0 < 1000 {
            return write!(f, "{}", humantime::format_duration(self.duration()));
        }
        f.write_str(&format_seconds(*self))
    }
}

/// Formats a measured duration for a message. A second or more is rounded down to tenths of a second.
#[must_use]
pub fn format_duration(time: Ms) -> String {
    if time.0 < 1000 {
        return time.to_string();
    }
    Ms(time.0 / 100 * 100).to_string()
}

/// Formats a duration as seconds, rounded down to one decimal: `12.3s`.
#[must_use]
pub fn format_seconds(time: Ms) -> String {
    let tenths = time.0 / 100;
    format!("{}.{}s", tenths / 10, tenths % 10)
}

/// Formats a duration like [`format_seconds`], but as `212 ms` below one second.
#[must_use]
pub fn format_short(time: Ms) -> String {
    if time.0 < 1000 {
        return format!("{} ms", time.0);
    }
    format_seconds(time)
}

/// Formats a duration without rounding, in the syntax that [`parse`] reads.
#[must_use]
pub fn format_exact(time: Ms) -> String {
    if time.0.is_multiple_of(1000) {
        return format!("{}s", time.0 / 1000);
    }
    format!("{}ms", time.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_has_its_own_precision() {
        let times = [250, 999, 1_050, 1_299, 90_000].map(Ms);
        assert_eq!(
            times.map(|time| time.to_string()),
            ["250ms", "999ms", "1.0s", "1.2s", "1m 30s"]
        );
        assert_eq!(times.map(format_duration), ["250ms", "999ms", "1s", "1.2s", "1m 30s"]);
        assert_eq!(times.map(format_seconds), ["0.2s", "0.9s", "1.0s", "1.2s", "90.0s"]);
        assert_eq!(times.map(format_short), ["250 ms", "999 ms", "1.0s", "1.2s", "90.0s"]);
        assert_eq!(times.map(format_exact), ["250ms", "999ms", "1050ms", "1299ms", "90s"]);
    }
}
