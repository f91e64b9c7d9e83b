//! Reads the files that `files` and `inputs` copy from the host.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use trialnet_files::text;
use trialnet_model::format_size;
use trialnet_secrets as secrets;
use trialnet_template::TemplateError;

/// The most bytes that one path may hold. They are kept in memory, so that they can be restored after a wipe.
pub const MAX_SIZE: u64 = 64 << 20;
/// The most files and directories in one path. Links can make a small tree list the same ones over and over.
const MAX_ENTRIES: usize = 100_000;
/// The most nested directories. It also ends a cycle of symbolic links.
const MAX_DEPTH: usize = 32;

/// Lists the file at `path` under its name, or the files in that directory under their relative paths. Follows links.
///
/// # Errors
/// If the path cannot be read, holds no file, or exceeds a limit.
pub fn list_files(path: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    let mut size = 0;
    let mut entries = 0;
    let mut pending = vec![(path.to_owned(), 0)];
    while let Some((next, depth)) = pending.pop() {
        let metadata = std::fs::metadata(&next)
            .map_err(|error| io::Error::other(format!("cannot read {}: {error}", next.display())))?;
        if metadata.is_file() {
            size += metadata.len();
            // The last `depth` parts are relative to `path`. If `path` itself is the file, its name remains.
            let name = next.iter().skip(next.iter().count() - depth.max(1));
            files.insert(name.collect::<PathBuf>().display().to_string(), next);
        } else if depth == MAX_DEPTH {
            let message = format!("{} is nested in more than {MAX_DEPTH} directories", next.display());
            return Err(io::Error::other(message));
        } else if entries > MAX_ENTRIES {
            let message = format!("{} has more than {MAX_ENTRIES} files and directories", path.display());
            return Err(io::Error::other(message));
        } else if metadata.is_dir() {
            for entry in fs_err::read_dir(&next)? {
                pending.push((entry?.path(), depth + 1));
                entries += 1;
            }
        }
    }
    if files.is_empty() {
        return Err(io::Error::other(format!("{} has no files", path.display())));
    }
    if size > MAX_SIZE {
        let size = format_size(size);
        let message = format!(
            "{} has {size}; only a group's `data` copies more than 64 MiB",
            path.display()
        );
        return Err(io::Error::other(message));
    }
    Ok(files)
}

/// Returns the contents of the [files](list_files) at `path`.
pub(super) fn read_files(path: &Path) -> Result<BTreeMap<String, Vec<u8>>, TemplateError> {
    let files = list_files(path).map_err(TemplateError::new)?;
    files
        .into_iter()
        .map(|(name, path)| Ok((name, read_file(&path)?)))
        .collect()
}

pub(super) fn read_file(path: &Path) -> Result<Vec<u8>, TemplateError> {
    let read = text::open(path).and_then(|file| text::read_bytes(file, MAX_SIZE));
    let content = read.map_err(|error| TemplateError::new(format!("cannot read {}: {error}", path.display())))?;
    secrets::add_file(path, &content);
    Ok(content)
}
