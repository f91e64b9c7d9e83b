//! Reads the files that `files` and `inputs` copy from the host.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use trialnet_model::format_size;

use crate::template::TemplateError;

/// The most bytes that one path may hold. They are kept in memory, so that they can be restored after a wipe.
const MAX_SIZE: u64 = 64 << 20;
/// The most nested directories. It also ends a cycle of symbolic links.
const MAX_DEPTH: usize = 32;

/// Lists the file at `path` under its name, or the files in that directory under their relative paths. Follows links.
///
/// # Errors
/// If the path cannot be read, holds no file, or holds more than 64 MiB.
pub fn list_files(path: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let (mut files, mut size) = (BTreeMap::new(), 0);
    let mut pending = vec![(path.to_owned(), 0)];
    while let Some((next, depth)) = pending.pop() {
        let unreadable = |error| io::Error::other(format!("cannot read {}: {error}", next.display()));
        let metadata = std::fs::metadata(&next).map_err(unreadable)?;
        if metadata.is_file() {
            size += metadata.len();
            let name = next.iter().skip(next.iter().count() - depth.max(1));
            files.insert(name.collect::<PathBuf>().display().to_string(), next);
        } else if depth == MAX_DEPTH {
            return Err(io::Error::other(format!("{} is nested too deeply", next.display())));
        } else if metadata.is_dir() {
            for entry in fs_err::read_dir(&next)? {
                pending.push((entry?.path(), depth + 1));
            }
        }
    }
    let problem = match size {
        _ if files.is_empty() => "has no files".to_owned(),
        ..=MAX_SIZE => return Ok(files),
        _ => format!(
            "has {}; only a group's `data` copies more than 64 MiB",
            format_size(size)
        ),
    };
    Err(io::Error::other(format!("{} {problem}", path.display())))
}

/// Returns the contents of the [files](list_files) at `path`.
pub(super) fn read_files(path: &Path) -> Result<BTreeMap<String, Vec<u8>>, TemplateError> {
    let files = list_files(path).map_err(|error| to_template_error(&error))?;
    (files.into_iter())
        .map(|(name, path)| Ok((name, read_file(&path)?)))
        .collect()
}

pub(super) fn read_file(path: &Path) -> Result<Vec<u8>, TemplateError> {
    fs_err::read(path).map_err(|error| to_template_error(&error))
}

fn to_template_error(error: &io::Error) -> TemplateError {
    TemplateError {
        message: error.to_string(),
        line: String::new(),
        unknown: None,
    }
}
