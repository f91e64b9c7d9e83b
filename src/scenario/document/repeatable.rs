//! Makes the copy of a scenario in a run directory repeat its run, also from a checkout at another path.

use std::path::Path;

use toml_edit::Table;
use trialnet_files::find_project_root;

use super::standalone::{append_table, insert_at_top};
use crate::raw;

/// Returns the `text` of a scenario that was loaded from `file`, with an `[origin]` unless it has one.
#[must_use]
pub fn with_origin(text: &str, file: &Path) -> String {
    let mut text = text.to_owned();
    let root = raw::parse_document(&text, &mut Vec::new()).unwrap_or_default();
    if root.contains_key("origin") || !file.is_file() {
        return text;
    }
    let (Ok(file), Ok(current)) = (std::path::absolute(file), std::env::current_dir()) else {
        return text;
    };
    // This compares the paths as text, like `move_paths`, so a file that is reached through `..` is in the project too.
    let mut project = find_project_root(&current);
    if !file.starts_with(project) || project.parent().is_none() {
        project = find_project_root(file.parent().unwrap_or(&file));
    }
    // Every path is below the root directory, also those of the system's programs.
    if project.parent().is_some()
        && let (Some(directory), Some(file)) = (project.to_str(), file.trim_prefix(project).to_str())
    {
        append_table(
            &mut text,
            "origin",
            Table::from_iter([("directory", directory), ("file", file)]),
        );
    }
    text
}

/// Returns the `text` of a loaded scenario with this `seed`. A seed that TOML's signed integers cannot hold is left out.
#[must_use]
pub fn with_seed(text: &str, seed: u64) -> String {
    if i64::try_from(seed).is_err() {
        return text.to_owned();
    }
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    let Some(old) = root.get("seed") else {
        return insert_at_top(text, &format!("seed = {seed}\n"));
    };
    let mut text = text.to_owned();
    text.replace_range(old.span(), &seed.to_string());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_added_or_replaced() {
        assert_eq!(
            with_seed("#:schema a\n[network]\n", 7),
            "#:schema a\nseed = 7\n[network]\n"
        );
        assert_eq!(with_seed("seed = 1 # why\n", 70), "seed = 70 # why\n");
    }
}
