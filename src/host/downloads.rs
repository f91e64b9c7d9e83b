//! The user's cache of downloaded binaries.

use std::path::PathBuf;

use trialnet_model::plan::binary::Download;

use crate::env;

/// Returns the directory that holds `download` once it is complete; `None` if the user has no cache directory.
#[must_use]
pub fn cache_entry(download: &Download) -> Option<PathBuf> {
    Some(download.cache_entry_in(&env::cache_home()?))
}

/// Returns whether `download` is in the cache.
#[must_use]
pub fn is_cached(download: &Download) -> bool {
    cache_entry(download).is_some_and(|entry| entry.is_dir())
}
