//! Expands command-line paths into scenario files.

use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use fs_err as fs;
use itertools::Itertools;

/// Returns the given files and every `*.toml` under the given directories, sorted by path within each directory and
/// without duplicates. Hidden directories, caches (marked by `CACHEDIR.TAG`, like Cargo's `target`) and symlinked
/// directories are skipped, like chain definitions and cluster files, unless given explicitly. A base file
/// that is not meant to run is skipped if another of the files extends it.
///
/// # Errors
/// If a path does not exist or cannot be read.
pub fn expand(paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            collect_toml_files(path, &mut files)?;
        } else if fs::exists(path)? {
            files.push(path.clone());
        } else {
            let message = format!("no such file or directory: {}", path.display());
            return Err(Error::new(ErrorKind::NotFound, message));
        }
    }
    // A pipe can be read only once.
    let regular = files.iter().filter(|file| file.is_file());
    let bases = regular
        .flat_map(|file| trialnet_scenario::incomplete_bases(file))
        .collect_vec();
    files.retain(|file| !file.canonicalize().is_ok_and(|real| bases.contains(&real)));
    Ok(files.into_iter().unique().collect())
}

fn collect_toml_files(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let mut entries: Vec<_> = fs::read_dir(dir)?.try_collect()?;
    entries.retain(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = if dir == Path::new(".") {
            entry.file_name().into()
        } else {
            entry.path()
        };
        if entry.file_type()?.is_dir() && !path.join("CACHEDIR.TAG").exists() {
            collect_toml_files(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "toml") && path.is_file() {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let is_scenario =
                !trialnet_scenario::is_definition(&path, &text) && !trialnet_scenario::is_cluster_file(&text);
            files.extend(is_scenario.then_some(path));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree() -> tempfile::TempDir {
        let temp = tempfile::tempdir().unwrap();
        for file in [
            "b.toml",
            "a.toml",
            "sub/c.toml",
            "sub/readme.md",
            ".git/d.toml",
            "target/e.toml",
            "target/CACHEDIR.TAG",
        ] {
            let path = temp.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        temp
    }

    fn expanded(temp: &tempfile::TempDir, paths: &[&str]) -> Vec<String> {
        let paths: Vec<PathBuf> = paths.iter().map(|path| temp.path().join(path)).collect();
        let files = expand(&paths).unwrap();
        files
            .iter()
            .map(|file| file.strip_prefix(temp.path()).unwrap().display().to_string())
            .collect()
    }

    #[test]
    fn directories_expand_recursively() {
        let temp = tree();
        assert_eq!(expanded(&temp, &[""]), ["a.toml", "b.toml", "sub/c.toml"]);
        assert_eq!(
            expanded(&temp, &["target"]),
            ["target/e.toml"],
            "an explicitly given directory is searched"
        );
    }

    #[test]
    fn files_keep_order_without_duplicates() {
        let temp = tree();
        assert_eq!(
            expanded(&temp, &["sub/readme.md", "b.toml", "", "b.toml"]),
            ["sub/readme.md", "b.toml", "a.toml", "sub/c.toml"]
        );
    }

    #[test]
    fn a_base_is_skipped_only_if_it_cannot_run() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(
            temp.path().join("child.toml"),
            "extends = 'base.toml'\nnetwork.validators = 4",
        )
        .unwrap();
        for (nodes, expected) in [
            ("", &["child.toml"][..]),
            ("validators = 1", &["base.toml", "child.toml"]),
        ] {
            fs::write(
                temp.path().join("base.toml"),
                format!("[network]\nchain = 'devnode'\n{nodes}"),
            )
            .unwrap();
            assert_eq!(expanded(&temp, &[""]), expected);
        }
    }

    #[test]
    fn error_names_missing_path() {
        let error = expand(&[PathBuf::from("no/such.toml")]).unwrap_err();
        assert_eq!(error.to_string(), "no such file or directory: no/such.toml");
    }
}
