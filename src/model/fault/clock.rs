//! The skew of a node's wall clock.

use serde::{Deserialize, Serialize};

use crate::Ms;

/// How long a probe may take to measure a skew. A slow drift needs most of it to become measurable.
pub const SKEW_VERIFY_TIMEOUT: Ms = Ms::secs(30);

/// How far a clock is ahead of the true time, as a linear function of the time since an origin. In a fault, the origin
/// is the injection; in a backend, it is the Unix epoch. The default is a correct clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockSkew {
    /// The skew at the origin, in milliseconds; negative if the clock is behind.
    pub offset_ms: i64,
    /// How much faster the clock runs, in parts per million; negative if it is slower.
    pub drift_ppm: i64,
}

impl ClockSkew {
    /// Returns the skew in milliseconds at `time_ms` after the origin.
    #[must_use]
    pub const fn at(self, time_ms: i64) -> i64 {
        self.offset_ms + (self.drift_ppm as i128 * time_ms as i128 / 1_000_000) as i64
    }

    /// Adds the skew of a fault that was injected at the Unix time `injected_ms` to a skew with the epoch as origin.
    #[must_use]
    pub const fn with_fault(self, fault: Self, injected_ms: i64) -> Self {
        Self {
            offset_ms: self.offset_ms + fault.at(-injected_ms),
            drift_ppm: self.drift_ppm + fault.drift_ppm,
        }
    }
}

/// Formats a clock's offset in milliseconds with its sign, such as `+1m` or `-500ms`.
#[must_use]
pub fn format_offset(offset_ms: i64) -> String {
    format!(
        "{}{}",
        if offset_ms < 0 { '-' } else { '+' },
        Ms(offset_ms.unsigned_abs())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_skews_add_up_and_each_drifts_from_its_injection() {
        let (now, skew) = (1_800_000_000_000, |offset_ms, drift_ppm| ClockSkew {
            offset_ms,
            drift_ppm,
        });
        let first = ClockSkew::default().with_fault(skew(-500, 100_000), now);
        assert_eq!([first.at(now), first.at(now + 10_000)], [-500, 500]);
        let both = first.with_fault(skew(2000, -300_000), now + 10_000);
        assert_eq!([both.at(now + 10_000), both.at(now + 20_000)], [2500, 500]);
    }
}
