//! Corrupts a node's files by inverting bytes, and hashes the files to verify the corruption.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};
use trialnet_files::confined::ConfinedDir;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::volume::{Damage, Digest};

use super::snapshots::NOT_DATA;

/// Returns the size and SHA-256 of each file under `root` that matches `pattern`.
///
/// # Errors
/// `infra/home`, with the pattern and the OS error.
pub fn digests(root: &Path, pattern: &str) -> Result<Vec<Digest>, InfraError> {
    hash_matching_files(root, pattern).context(InfraCode::Home, format!("cannot read {pattern}"))
}

fn hash_matching_files(root: &Path, pattern: &str) -> io::Result<Vec<Digest>> {
    let root = ConfinedDir::create(root)?;
    let mut digests = Vec::new();
    for file in matching_files(&root, pattern)? {
        let (size, sha256) = digest(&root, &file)?;
        digests.push(Digest { file, size, sha256 });
    }
    Ok(digests)
}

/// Inverts the bytes that `damages` lists in files under `root`. Skips a file whose SHA-256 differs from the one that
/// its `Damage` expects, so that a repeated request does not invert the bytes back.
pub(crate) fn corrupt_files(root: &Path, damages: &[Damage]) -> Result<(), InfraError> {
    for damage in damages {
        flip_bytes(root, damage).context(InfraCode::Home, format!("cannot corrupt {}", damage.file))?;
    }
    Ok(())
}

fn flip_bytes(root: &Path, Damage { file, sha256, offsets }: &Damage) -> io::Result<()> {
    let root = ConfinedDir::create(root)?;
    if digest(&root, file)?.1 != *sha256 {
        return Ok(());
    }
    let file = root.edit_file(file)?;
    for offset in offsets {
        let mut byte = [0];
        file.read_exact_at(&mut byte, *offset)?;
        file.write_all_at(&[!byte[0]], *offset)?;
    }
    file.sync_all()
}

/// Returns the sorted relative paths of the regular files that match `pattern`. Skips symlinks and snapshots.
fn matching_files(root: &ConfinedDir, pattern: &str) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    collect_matches(root, "", pattern, &mut found)?;
    found.sort();
    Ok(found)
}

/// Appends the files that match `pattern` in the directory `prefix`, which is relative to `root` and ends with a slash.
fn collect_matches(root: &ConfinedDir, prefix: &str, pattern: &str, found: &mut Vec<String>) -> io::Result<()> {
    let entries = match root.list(prefix) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for (name, kind) in entries {
        let Ok(name) = name.into_string() else {
            continue;
        };
        match pattern.split_once('/') {
            _ if prefix.is_empty() && NOT_DATA.contains(&name.as_str()) => {}
            Some((first, rest)) if kind.is_dir() && matches_glob(first, &name) => {
                collect_matches(root, &format!("{prefix}{name}/"), rest, found)?;
            }
            None if kind.is_file() && matches_glob(pattern, &name) => found.push(format!("{prefix}{name}")),
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether `name` matches `pattern`, in which `*` matches any substring.
fn matches_glob(pattern: &str, name: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    name.strip_prefix(head).is_some_and(|name| {
        let ends = name.char_indices().map(|(at, _)| at).chain([name.len()]);
        ends.into_iter().any(|at| matches_glob(rest, &name[at..]))
    })
}

fn digest(root: &ConfinedDir, file: &str) -> io::Result<(u64, String)> {
    let mut sha256 = digest_io::IoWrapper(Sha256::new());
    let size = io::copy(&mut root.open_file(file)?, &mut sha256)?;
    Ok((size, hex::encode(sha256.0.finalize())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (file, content) in [
            ("data/a.ldb", "one"),
            ("data/b.ldb", "two"),
            ("data/b.log", "three"),
            ("top", ""),
        ] {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
        std::fs::create_dir(dir.path().join("data/c.ldb")).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("data/d.ldb")).unwrap();
        dir
    }

    #[test]
    fn pattern_matches_only_regular_files_under_the_root() {
        let dir = files();
        let named = |pattern: &str| matching_files(&ConfinedDir::open(dir.path()).unwrap(), pattern).unwrap();
        assert_eq!(named("data/*.ldb"), ["data/a.ldb", "data/b.ldb"]);
        assert_eq!(named("data/b.*"), ["data/b.ldb", "data/b.log"]);
        assert_eq!(named("*/*.l*g"), ["data/b.log"]);
        assert_eq!(named("*"), ["top"]);
        for nothing in [
            "",
            "/etc/passwd",
            "../*",
            "data/../top",
            "data",
            "none/*",
            "data//a.ldb",
            "data/a.ldb/x",
        ] {
            assert_eq!(named(nothing), [""; 0], "{nothing}");
        }
    }

    #[test]
    fn corruption_is_idempotent() {
        let dir = files();
        let current = || digests(dir.path(), "data/*.ldb").unwrap();
        let before = current();
        assert_eq!(before[0].size, 3);
        assert_eq!(
            before[0].sha256, "7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed",
            "must match sha256sum"
        );
        let damages = [Damage {
            file: "data/a.ldb".to_owned(),
            sha256: before[0].sha256.clone(),
            offsets: vec![0, 2],
        }];
        for _ in 0..2 {
            corrupt_files(dir.path(), &damages).unwrap();
            assert_eq!(
                std::fs::read(dir.path().join("data/a.ldb")).unwrap(),
                [!b'o', b'n', !b'e']
            );
        }
        assert_ne!(current()[0].sha256, before[0].sha256);
        assert_eq!(current()[1], before[1]);
        let elsewhere = [Damage {
            file: "data/d.ldb".to_owned(),
            ..damages[0].clone()
        }];
        let error = corrupt_files(dir.path(), &elsewhere).unwrap_err();
        assert_eq!(error.code(), InfraCode::Home);
    }
}
