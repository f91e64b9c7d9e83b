//! Merges the directories of a suite's shards into one directory, which is like that of a suite that was not split.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;
use itertools::Itertools as _;

use super::{NotRun, SelectedRun, Shard, Suite, SuiteEnd};
use crate::exit;
use crate::layout::{PLAN, RunDirError};
use crate::run_dir::RunDirAllocator;

/// The directory in which a run keeps the nodes' data, which is not copied.
const HOMES: &str = "homes";

/// The reason why directories are not the shards of one suite.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The search has found no shard.
    #[error("found no directory of `trialnet run --shard`")]
    NoShard,
    /// Two directories have this shard.
    #[error("shard {} is in both {} and {}", .0, .1.display(), .2.display())]
    Duplicate(Shard, PathBuf, PathBuf),
    /// The suites in two directories have different runs, or different numbers of shards.
    #[error("{} and {} are shards of different suites", .0.display(), .1.display())]
    DifferentSuites(PathBuf, PathBuf),
    /// A directory cannot be read.
    #[error(transparent)]
    Read(#[from] RunDirError),
}

/// Shards of one suite: at least one, and each at most once.
#[derive(Debug)]
pub struct Shards {
    count: usize,
    selected: Vec<SelectedRun>,
    by_number: BTreeMap<usize, Suite>,
}

impl Shards {
    /// Reads the shards in and below `dirs`.
    ///
    /// # Errors
    /// If there is none, or if they do not belong together. A missing shard is not an error.
    pub fn find(dirs: &[PathBuf]) -> Result<Self, MergeError> {
        let mut found = Vec::new();
        for dir in dirs {
            search(dir, &mut found)?;
        }
        let (shard, first) = found.first().ok_or(MergeError::NoShard)?;
        let first_dir = first.dir.clone();
        let mut shards = Self {
            count: shard.count,
            selected: first.selected.clone(),
            by_number: BTreeMap::new(),
        };
        for (shard, suite) in found {
            let has_same_runs = suite
                .selected
                .iter()
                .map(identity)
                .eq(shards.selected.iter().map(identity));
            if shard.count != shards.count || !has_same_runs {
                return Err(MergeError::DifferentSuites(first_dir, suite.dir));
            }
            if let Some(other) = shards.by_number.remove(&shard.number) {
                return Err(MergeError::Duplicate(shard, other.dir, suite.dir));
            }
            shards.by_number.insert(shard.number, suite);
        }
        Ok(shards)
    }

    /// Copies the run directories into the empty directory `dir`, and returns the whole suite. The runs of a shard that
    /// is missing or unfinished have no result. The wall time is that of the slowest shard.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn merge(mut self, dir: &Path) -> io::Result<Suite> {
        let mut whole = Suite {
            dir: dir.to_owned(),
            selected: self.selected,
            ..Suite::default()
        };
        let mut end = SuiteEnd::default();
        for number in 1..=self.count {
            let shard = Shard {
                number,
                count: self.count,
            };
            let Some(part) = self.by_number.remove(&number) else {
                whole.add_lost_shard(shard, "is missing");
                continue;
            };
            // Only its own shard knows the seed of a run.
            for (run, own) in whole.selected.iter_mut().zip(part.selected) {
                if own.shard == number {
                    *run = own;
                }
            }
            let Some(part_end) = part.end else {
                whole.add_lost_shard(shard, "did not finish");
                continue;
            };
            end.exit_code = exit::worst([end.exit_code, part_end.exit_code]);
            end.wall_time = end.wall_time.max(part_end.wall_time);
            whole.results.extend(part.results);
            whole.not_run.extend(part.not_run);
        }
        if !whole.not_run.is_empty() {
            end.exit_code = exit::worst([end.exit_code, exit::INCONCLUSIVE]);
        }
        whole.qualify_names();
        whole.finish(end);
        whole.copy_attempts()?;
        Ok(whole)
    }
}

/// Returns what all shards must agree on. The path of a file may depend on the CI runner.
fn identity(run: &SelectedRun) -> (&str, usize, bool) {
    (&run.name, run.shard, run.skip.is_some())
}

fn search(dir: &Path, found: &mut Vec<(Shard, Suite)>) -> Result<(), RunDirError> {
    if !dir.is_dir() {
        return Err(RunDirError::Missing(dir.to_owned()));
    }
    if let Some(suite) = Suite::read(dir)? {
        found.extend(suite.shard.map(|shard| (shard, suite)));
        return Ok(());
    }
    if dir.join(PLAN).exists() {
        return Ok(());
    }
    let mut entries: Vec<_> = fs::read_dir(dir)?.try_collect()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        if entry.file_type()?.is_dir() {
            search(&entry.path(), found)?;
        }
    }
    Ok(())
}

impl Suite {
    /// Adds the runs of a shard without results to those that were not run.
    fn add_lost_shard(&mut self, shard: Shard, problem: &str) {
        let runs = self.selected.iter();
        let lost = runs.filter(|run| run.shard == shard.number && run.skip.is_none());
        let mut names = lost.map(|run| run.name.clone()).collect_vec();
        if names.is_empty() {
            names.push(format!("shard {shard}"));
        }
        for name in names {
            let error = Some(format!("shard {shard} {problem}"));
            self.not_run.push(NotRun { name, error });
        }
    }

    /// Adds its file to the name of each run whose namesake was in another shard.
    fn qualify_names(&mut self) {
        let runs = self.selected.iter().unique_by(|run| (&run.name, &run.file));
        let files = runs.counts_by(|run| &run.name);
        for result in &mut self.results {
            let name = &result.last.report.scenario;
            let qualified = format!("{name} in {}", result.file.display());
            if files.get(name).is_some_and(|files| *files > 1) && !result.name.starts_with(&qualified) {
                result.name = result.name.replacen(name, &qualified, 1);
            }
        }
    }

    fn copy_attempts(&mut self) -> io::Result<()> {
        let mut dirs = RunDirAllocator::new(&self.dir);
        for result in &mut self.results {
            for attempt in result.retried.iter_mut().chain([&mut result.last]) {
                let copy = dirs.allocate(&attempt.dir_name());
                copy_run_dir(&attempt.dir, &copy)?;
                attempt.dir = copy;
            }
        }
        Ok(())
    }
}

/// Copies the regular files of a run directory, without the nodes' data.
fn copy_run_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        let kind = entry.file_type()?;
        let is_node_data = entry.file_name() == HOMES && from.join(PLAN).is_file();
        if kind.is_dir() && !is_node_data {
            copy_run_dir(&entry.path(), &copy)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;
    use trialnet_model::record::Event;
    use trialnet_samples::run as sample;

    use super::*;
    use crate::layout::VERDICT;
    use crate::run_dir::RunDir;
    use crate::suite::read_failed_runs;

    /// Writes one of two shards, each of which passes a run named `kill-one`, to `parent/NUMBER`.
    fn write_shard(parent: &Path, number: usize) -> Suite {
        let dir = parent.join(number.to_string());
        let mut result = crate::suite::tests::result(sample::passed());
        result.file = format!("{number}.toml").into();
        result.last.dir = dir.join("kill-one");
        let mut run_dir = RunDir::create(&result.last.dir, &sample::plan(), "").unwrap();
        run_dir.event(&Event::Done(sample::passed())).unwrap();
        let selected = [1, 2].map(|shard| SelectedRun {
            name: "kill-one".to_owned(),
            file: format!("{shard}.toml"),
            shard,
            seed: if shard == number {
                Some(result.last.report.seed)
            } else {
                None
            },
            skip: None,
        });
        let mut suite = Suite {
            dir,
            shard: Some(Shard { number, count: 2 }),
            selected: selected.into(),
            results: vec![result],
            ..Suite::default()
        };
        suite.finish(SuiteEnd {
            exit_code: exit::PASSED,
            wall_time: Ms::secs(20) * number as u64,
        });
        suite.write_manifest().unwrap();
        suite
    }

    /// Merges two shards, after `damage` has changed the second.
    fn merge(damage: fn(Suite)) -> (tempfile::TempDir, Result<Suite, MergeError>) {
        let temp = tempfile::tempdir().unwrap();
        write_shard(temp.path(), 1);
        damage(write_shard(temp.path(), 2));
        let whole = temp.path().join("whole");
        fs::create_dir(&whole).unwrap();
        let merged = Shards::find(&[temp.path().to_owned()]).map(|shards| shards.merge(&whole).unwrap());
        (temp, merged)
    }

    #[test]
    fn all_shards_give_one_suite_that_can_be_read_again() {
        let (_temp, merged) = merge(drop);
        let merged = merged.unwrap();
        merged.write_reports().unwrap();
        let suite = Suite::read(&merged.dir).unwrap().unwrap();
        let names = suite.results.iter().map(|result| &result.name).collect_vec();
        assert_eq!(names, ["kill-one in 1.toml", "kill-one in 2.toml"]);
        assert_eq!(
            (suite.exit_code(), suite.rounded_wall_time()),
            (exit::PASSED, Ms::secs(40))
        );
        assert!(suite.dir.join("kill-one-2/report.html").is_file());
        assert_eq!(read_failed_runs(&suite.dir).unwrap(), []);
    }

    #[test]
    fn a_run_without_a_result_prevents_a_pass_and_counts_as_failed() {
        let damages: [fn(Suite); 3] = [
            |shard| fs::remove_dir_all(shard.dir).unwrap(),
            |shard| fs::remove_file(shard.results[0].last.dir.join(VERDICT)).unwrap(),
            |shard| Suite { end: None, ..shard }.write_manifest().unwrap(),
        ];
        for damage in damages {
            let (_temp, merged) = merge(damage);
            let suite = merged.unwrap();
            suite.write_reports().unwrap();
            assert_eq!(
                (suite.exit_code(), suite.headline().0),
                (exit::INCONCLUSIVE, "NOT PASSED")
            );
            assert_eq!(suite.junit().unwrap().matches("<error ").count(), 1);
            let [failed] = read_failed_runs(&suite.dir).unwrap().try_into().unwrap();
            assert_eq!(failed.file, Some("2.toml".into()));
        }
    }

    #[test]
    fn shards_that_do_not_belong_together_are_rejected() {
        let (_temp, twice) = merge(|shard| drop(write_shard(&shard.dir.with_file_name("again"), 1)));
        assert!(matches!(twice, Err(MergeError::Duplicate(..))), "{twice:?}");
        let changes: [fn(&mut Suite); 2] = [
            |shard| shard.selected.truncate(1),
            |shard| shard.shard = Some(Shard { number: 2, count: 3 }),
        ];
        for change in changes {
            let temp = tempfile::tempdir().unwrap();
            write_shard(temp.path(), 1);
            let mut second = write_shard(temp.path(), 2);
            change(&mut second);
            second.write_manifest().unwrap();
            let found = Shards::find(&[temp.path().to_owned()]);
            assert!(matches!(found, Err(MergeError::DifferentSuites(..))), "{found:?}");
        }
    }
}
