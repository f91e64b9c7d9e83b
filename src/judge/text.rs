//! Formats values for messages.

/// Joins items with commas, shortening a long list to its first items and a count.
pub(crate) fn join_list(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    trialnet_model::list(&items.into_iter().collect::<Vec<_>>(), 8)
}
