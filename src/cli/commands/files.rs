//! Expands command-line paths into scenario files.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};

use fs_err as fs;
use itertools::Itertools;
use trialnet_files::text::{self, MAX_TOML};
use trialnet_report::layout;
use trialnet_report::layout::{JOURNAL, SUITE_INDEX, SUITE_MANIFEST};

/// The files that command-line paths stand for.
#[derive(Debug, Default)]
pub struct Selection {
    /// The files to run, sorted by path within each directory and without duplicates. Some may be invalid.
    pub files: Vec<PathBuf>,
    /// The TOML files, directories and links that are not run, each with the reason, such as "a chain definition".
    pub skipped: Vec<(PathBuf, &'static str)>,
    /// The canonical paths of the directories that have been searched.
    searched: BTreeSet<PathBuf>,
}

/// The directories that trialnet writes, which contain copies of scenarios or the nodes' TOML files: the files by which
/// each is recognized, and its description.
const OUTPUT_DIRS: [(&[&str], &str); 5] = [
    (&[layout::PLAN, layout::RECORDS], "a run directory"),
    (&[JOURNAL, SUITE_INDEX], "the results of a suite"),
    (&[SUITE_MANIFEST, SUITE_INDEX], "the results of a suite"),
    (&["results.jsonl", "base.toml"], "an exploration"),
    (&["homes/state.json"], "a state directory"),
];

/// Selects the given files and every `*.toml` under the given directories, following links. Hidden entries and caches
/// (marked by `CACHEDIR.TAG`, like Cargo's `target`) are not searched. Chain definitions, cluster files and the
/// directories that trialnet has written are skipped unless given explicitly. A file that is only the base of another
/// of the files is always skipped.
///
/// # Errors
/// If a path does not exist, or a directory cannot be read.
pub fn select(paths: &[PathBuf]) -> Result<Selection> {
    let mut selection = Selection::default();
    for path in paths {
        if path.is_dir() {
            selection.search(path)?;
        } else if fs::exists(path)? {
            selection.files.push(path.clone());
        } else {
            let message = format!("no such file or directory: {}", path.display());
            return Err(Error::new(ErrorKind::NotFound, message));
        }
    }
    let files = std::mem::take(&mut selection.files);
    // A pipe can be read only once.
    let regular = files.iter().filter(|file| file.is_file());
    let bases: BTreeSet<PathBuf> = regular
        .flat_map(|file| trialnet_scenario::find_bases(file, trialnet_chains::Registry::current()))
        .collect();
    for file in files.into_iter().unique() {
        if file.canonicalize().is_ok_and(|real| bases.contains(&real)) {
            selection.skipped.push((file, "a base of another file"));
        } else {
            selection.files.push(file);
        }
    }
    Ok(selection)
}

impl Selection {
    fn search(&mut self, dir: &Path) -> Result<()> {
        let real_dir = fs::canonicalize(dir)?;
        if !self.searched.insert(real_dir.clone()) {
            return Ok(());
        }
        let mut entries: Vec<_> = fs::read_dir(dir)?.try_collect()?;
        entries.retain(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = if dir == Path::new(".") {
                entry.file_name().into()
            } else {
                entry.path()
            };
            let is_toml = path
                .extension()
                .is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
            match fs::canonicalize(&path) {
                Ok(real) if real_dir.starts_with(&real) => self.skipped.push((path, "a link to a directory above it")),
                Ok(real) if real.join("CACHEDIR.TAG").exists() => {}
                Ok(real) if real.is_dir() => match describe_output_dir(&real) {
                    Some(description) => self.skipped.push((path, description)),
                    None => self.search(&path)?,
                },
                _ if is_toml => self.add_file(path)?,
                Ok(_) => {}
                Err(_) if entry.file_type()?.is_symlink() => self.skipped.push((path, "a broken link")),
                // Another process has removed it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: PathBuf) -> Result<()> {
        if path.exists() && !path.is_file() {
            return Err(Error::other(format!("{} is not a regular file", path.display())));
        }
        // An unreadable file counts as a scenario, whose validation reports it.
        let text = text::read(&path, MAX_TOML).unwrap_or_default();
        if trialnet_scenario::is_definition(&path, &text) {
            self.skipped.push((path, "a chain definition"));
        } else if trialnet_scenario::is_cluster_file(&text) {
            self.skipped.push((path, "a cluster file"));
        } else {
            self.files.push(path);
        }
        Ok(())
    }
}

/// Returns the description of a directory that trialnet has written; `None` for any other.
fn describe_output_dir(dir: &Path) -> Option<&'static str> {
    let mut kinds = OUTPUT_DIRS.into_iter();
    let (_, description) = kinds.find(|(files, _)| files.iter().all(|file| dir.join(file).is_file()))?;
    Some(description)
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
        let files = select(&paths).unwrap().files;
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
    fn a_base_is_skipped_unless_it_is_a_test() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(
            temp.path().join("child.toml"),
            "extends = 'base.toml'\nnetwork.validators = 4",
        )
        .unwrap();
        for (nodes, expected) in [
            ("", &["child.toml"][..]),
            ("validators = 1", &["child.toml"]),
            ("validators = 1\n[[steps]]\nwait = '1s'", &["base.toml", "child.toml"]),
            ("validators = 4\n[chaos]\nduration = '1m'", &["base.toml", "child.toml"]),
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
    fn a_directory_that_trialnet_has_written_is_searched_only_if_it_is_given() {
        for (markers, _) in OUTPUT_DIRS {
            let temp = tree();
            fs::create_dir(temp.path().join("sub/homes")).unwrap();
            for marker in markers {
                fs::write(temp.path().join("sub").join(marker), "").unwrap();
            }
            assert_eq!(expanded(&temp, &[""]), ["a.toml", "b.toml"]);
            assert!(expanded(&temp, &["sub"]).contains(&"sub/c.toml".to_owned()));
        }
    }

    #[test]
    fn error_names_missing_path() {
        let error = select(&[PathBuf::from("no/such.toml")]).unwrap_err();
        assert_eq!(error.to_string(), "no such file or directory: no/such.toml");
    }
}
