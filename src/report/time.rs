//! The times of a report, which count in milliseconds from when the network became ready.

use trialnet_model::Ms;
use trialnet_model::duration::format_seconds;
use trialnet_model::verdict::Report;

/// Returns the duration of a run from its start to the end of its teardown.
#[must_use]
pub fn wall_time(report: &Report) -> Ms {
    // The networks of a scenario run side by side, and only their reports have timings.
    let of_networks = report.networks.values().map(wall_time);
    let own = report.timings.values().copied().fold(0, u64::saturating_add);
    of_networks.fold(Ms(own), Ms::max)
}

/// Formats milliseconds relative to when the network became ready: `12.3s after ready`, `0.4s before ready`.
#[must_use]
pub fn from_ready(ms: i64) -> String {
    let side = if ms < 0 { "before" } else { "after" };
    format!("{} {side} ready", format_seconds(Ms(ms.unsigned_abs())))
}

/// Returns the milliseconds between two instants; `None` unless both are known.
#[must_use]
pub fn elapsed(from: Option<i64>, to: Option<i64>) -> Option<u64> {
    Some(to?.saturating_sub(from?).max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_count_from_ready() {
        assert_eq!(from_ready(12_399), "12.3s after ready");
        assert_eq!(from_ready(-400), "0.4s before ready");
        assert_eq!(elapsed(Some(100), Some(5_250)), Some(5_150));
        assert_eq!(elapsed(None, Some(1)), None);
    }
}
