//! Where run directories are created, and the short paths by which the user reaches them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use fs_err as fs;

use crate::layout::RunDirError;

/// The default parent of run directories, relative to the current directory.
pub const HOME: &str = ".trialnet";
/// The directory with those of all runs and suites, or with links to them, relative to the current directory.
pub const RUNS: &str = ".trialnet/runs";
/// The symbolic link to the directory of the newest run or suite, relative to the current directory.
pub const LATEST: &str = ".trialnet/latest";

/// Returns the default run directory, `.trialnet/runs/<scenario>-<UTC time>-<short id>` under `base`. Creates
/// `.trialnet` with a `.gitignore`, so that runs are not committed by accident.
///
/// # Errors
/// On an I/O error.
pub fn default_path(base: &Path, scenario: &str, now: SystemTime, run: &str) -> Result<PathBuf, RunDirError> {
    fs::create_dir_all(base.join(RUNS))?;
    create_git_ignored(&base.join(HOME))?;
    let time = humantime::format_rfc3339_seconds(now)
        .to_string()
        .replace(['-', ':'], "");
    Ok(base.join(RUNS).join(format!("{scenario}-{time}-{run:.6}")))
}

/// Creates a directory with a `.gitignore` that ignores all of its contents.
///
/// # Errors
/// On an I/O error.
pub fn create_git_ignored(dir: &Path) -> Result<(), RunDirError> {
    fs::create_dir_all(dir)?;
    let ignore = dir.join(".gitignore");
    if !ignore.exists() {
        fs::write(ignore, "*\n")?;
    }
    Ok(())
}

/// Returns `path` relative to the current directory if it is inside it, otherwise unchanged.
#[must_use]
pub fn relative_path(path: &Path) -> PathBuf {
    let current = std::env::current_dir().unwrap_or_default();
    path.trim_prefix(&current).to_owned()
}

/// Returns a path below the current directory as `./PATH`, which means the same in any checkout, and other text as it
/// is.
#[must_use]
pub fn portable_path(text: &str) -> String {
    let relative = relative_path(Path::new(text));
    if relative == Path::new(text) {
        return text.to_owned();
    }
    format!("./{}", relative.display())
}

/// Points [`LATEST`] under `base` at `run_dir`. Does nothing if `base` has no [`HOME`], so that a run with a directory
/// of its own writes nowhere else.
///
/// # Errors
/// On an I/O error.
pub fn link_latest(base: &Path, run_dir: &Path) -> std::io::Result<()> {
    let Ok(home) = base.join(HOME).canonicalize() else {
        return Ok(());
    };
    let target = fs::canonicalize(run_dir)?;
    // A relative link survives a move of the project. Renaming replaces the old link atomically.
    let new = home.join(format!("latest.{:08x}", rand::random::<u32>()));
    fs::os::unix::fs::symlink(target.trim_prefix(&home), &new)?;
    fs::rename(&new, base.join(LATEST)).inspect_err(|_| drop(fs::remove_file(&new)))
}

/// Links to `run_dir` from [`RUNS`] under `base`, so that `--failed` finds its journal. Like [`link_latest`], does
/// nothing if `base` has no [`HOME`].
///
/// # Errors
/// On an I/O error.
pub fn register(base: &Path, run_dir: &Path) -> std::io::Result<()> {
    if !base.join(HOME).is_dir() {
        return Ok(());
    }
    fs::create_dir_all(base.join(RUNS))?;
    let runs = fs::canonicalize(base.join(RUNS))?;
    let target = fs::canonicalize(run_dir)?;
    if target.parent() == Some(&runs) {
        return Ok(());
    }
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    fs::os::unix::fs::symlink(&target, runs.join(format!("{name:.64}-{:08x}", rand::random::<u32>())))
}

/// Returns the shorter name that a directory in [`HOME`] has through [`LATEST`], or else `path`.
#[must_use]
pub fn short_path(path: &Path) -> PathBuf {
    let is_in_home = relative_path(path).starts_with(HOME) || path.starts_with(Path::new(".").join(HOME));
    if is_in_home
        && let Ok(real) = path.canonicalize()
        && let Ok(latest) = Path::new(LATEST).canonicalize()
        && let Ok(below) = real.strip_prefix(latest)
    {
        // `join` would add a trailing slash if nothing is below the link.
        return Path::new(LATEST).components().chain(below.components()).collect();
    }
    path.to_owned()
}

/// Chooses a distinct directory for each run of a suite.
#[derive(Clone, Debug)]
pub struct RunDirAllocator {
    base: PathBuf,
    allocated: BTreeSet<PathBuf>,
}

impl RunDirAllocator {
    /// Creates an allocator of subdirectories of `base`.
    #[must_use]
    pub fn new(base: &Path) -> Self {
        Self {
            base: base.to_owned(),
            allocated: BTreeSet::new(),
        }
    }

    /// Returns the next run's directory, named after its scenario, with a numeric suffix if the name is taken.
    pub fn allocate(&mut self, scenario: &str) -> PathBuf {
        let mut path = self.base.join(scenario);
        let mut number = 2;
        while !self.allocated.insert(path.clone()) {
            path = self.base.join(format!("{scenario}-{number}"));
            number += 1;
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_directories_have_readable_names() {
        let temp = tempfile::tempdir().unwrap();
        let then = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_795_000_000);
        let path = default_path(temp.path(), "kill-one", then, "0123456789").unwrap();
        assert_eq!(
            path.strip_prefix(temp.path()).unwrap(),
            Path::new(".trialnet/runs/kill-one-20261118T110640Z-012345")
        );
        assert_eq!(
            fs::read_to_string(temp.path().join(".trialnet/.gitignore")).unwrap(),
            "*\n"
        );
        let mut several = RunDirAllocator::new(Path::new("out"));
        let given = ["a", "b", "a", "a-2", "a"].map(|name| several.allocate(name));
        let names = ["out/a", "out/b", "out/a-2", "out/a-2-2", "out/a-3"];
        assert_eq!(given, names.map(PathBuf::from));
    }

    #[test]
    fn latest_follows_the_newest_run_only_in_a_project_with_default_runs() {
        let (base, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let latest = base.path().join(LATEST);
        link_latest(base.path(), elsewhere.path()).unwrap();
        assert!(!base.path().join(HOME).exists());
        let own = default_path(base.path(), "a", SystemTime::UNIX_EPOCH, "123456").unwrap();
        fs::create_dir(&own).unwrap();
        link_latest(base.path(), &own).unwrap();
        assert_eq!(
            fs::read_link(&latest).unwrap(),
            Path::new("runs/a-19700101T000000Z-123456")
        );
        link_latest(base.path(), elsewhere.path()).unwrap();
        assert_eq!(latest.canonicalize().unwrap(), elsewhere.path().canonicalize().unwrap());
    }
}
