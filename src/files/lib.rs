//! Access to a user's files and to those that a node or an archive could have changed, and progress reports for large
//! ones.

pub mod archive;
pub mod confined;
pub mod progress;
pub mod template_text;
pub mod text;

use std::path::Path;

/// Returns the root of the project that `directory` belongs to: that of its Git repository, or else itself.
#[must_use]
pub fn find_project_root(directory: &Path) -> &Path {
    let repository = directory.ancestors().find(|ancestor| ancestor.join(".git").exists());
    repository.unwrap_or(directory)
}
