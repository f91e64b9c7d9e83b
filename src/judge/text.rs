//! Formats values for messages.

use trialnet_model::Ms;

/// Formats a duration for a message. A duration of a second or more is rounded down to tenths of a second.
pub(crate) fn format_duration(time: Ms) -> String {
    if time.0 < 1000 {
        time.to_string()
    } else {
        Ms(time.0 / 100 * 100).to_string()
    }
}

/// Joins items with commas, shortening a long list to its first items and a count.
pub(crate) fn join_list(items: impl IntoIterator<Item = String>) -> String {
    trialnet_model::list(&items.into_iter().collect::<Vec<_>>(), 8)
}
