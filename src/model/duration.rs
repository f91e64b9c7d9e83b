//! Durations and timestamps.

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
        let tenths = self.0 / 100;
        write!(f, "{}.{}s", tenths / 10, tenths % 10)
    }
}
