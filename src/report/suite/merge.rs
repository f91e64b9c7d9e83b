//! Merges the directories of a suite's shards into one directory, which is like that of a suite that was not split.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;
use itertools::Itertools as _;

use super::identity::{RunIdentity, SelectedRun};
use super::journal::{Journal, JournalEntry, JournalHeader, OWN_DIR, SuiteEnd};
use super::{Shard, Suite};
use crate::layout::{PLAN, RunDirError};
use crate::run_dir::{RunDirAllocator, write_atomically};
use crate::{exit, page};

/// The directory in which a run keeps the nodes' data, which is not copied.
const HOMES: &str = "homes";

/// The reason why directories are not the shards of one suite.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The search has found no shard.
    #[error("found no directory of `trialnet run --shard`")]
    NoShard,
    /// This directory, which the user has named, is that of a single run.
    #[error("{} is a single run, and not a shard", .0.display())]
    SingleRun(PathBuf),
    /// Two directories have this shard.
    #[error("shard {} is in both {} and {}", .0, .1.display(), .2.display())]
    Duplicate(Shard, PathBuf, PathBuf),
    /// The shards in two directories have run different things. The text names the first difference.
    #[error("{} and {} are shards of different suites: they differ in {}", .0.display(), .1.display(), .2)]
    DifferentSuites(PathBuf, PathBuf, String),
    /// A directory cannot be read.
    #[error(transparent)]
    Read(#[from] RunDirError),
}

/// Shards of one suite: at least one, and each at most once.
#[derive(Debug)]
pub struct Shards {
    count: usize,
    by_number: BTreeMap<usize, Journal>,
    /// The directories of other runs and suites that the search has found.
    left_out: Vec<PathBuf>,
}

impl Shards {
    /// Reads the shards in and below `dirs`. A suite that is not split counts only if it is one of the `dirs`.
    ///
    /// # Errors
    /// If there is none, or if they do not belong together. A missing shard is not an error.
    pub fn find(dirs: &[PathBuf]) -> Result<Self, MergeError> {
        let mut found = Vec::new();
        let mut left_out = Vec::new();
        for dir in dirs {
            if dir.join(PLAN).exists() {
                return Err(MergeError::SingleRun(dir.clone()));
            }
            search(dir, true, &mut found, &mut left_out)?;
        }
        let (first, others) = found.split_first().ok_or(MergeError::NoShard)?;
        for other in others {
            if let Some(difference) = compare_selections(first, other) {
                return Err(MergeError::DifferentSuites(
                    first.dir.clone(),
                    other.dir.clone(),
                    difference,
                ));
            }
        }
        compare_checksums(&found)?;
        let mut shards = Self {
            count: shard_of(first).count,
            by_number: BTreeMap::new(),
            left_out,
        };
        for journal in found {
            let shard = shard_of(&journal);
            if let Some(other) = shards.by_number.remove(&shard.number) {
                return Err(MergeError::Duplicate(shard, other.dir, journal.dir));
            }
            shards.by_number.insert(shard.number, journal);
        }
        Ok(shards)
    }

    /// Copies the run directories into the empty directory `dir`, writes its journal, and returns the whole suite. The
    /// wall time is that of the slowest shard.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn merge(&self, dir: &Path) -> Result<Suite, RunDirError> {
        let first = self.by_number.values().next().expect("there is at least one shard");
        let header = JournalHeader {
            shard: None,
            ..first.header
        };
        let mut whole = Journal::with_header(dir, header);
        // Only its own shard knows the seed of a run.
        let own_selections: BTreeMap<_, _> = (self.by_number.iter())
            .map(|(number, part)| (*number, first_repetition(part)))
            .collect();
        let selected = first_repetition(first);
        for (position, run) in selected.iter().enumerate() {
            let own = own_selections.get(&run.shard).map_or(*run, |own| own[position]);
            whole.select(own.clone());
        }

        let mut dirs = RunDirAllocator::new(dir);
        let mut end = SuiteEnd::default();
        for number in 1..=self.count {
            let shard = Shard {
                number,
                count: self.count,
            };
            let part = self.by_number.get(&number);
            if let Some(part) = part {
                copy_entries(part, selected.len(), &mut whole, &mut dirs)?;
            }
            match part.map(Journal::end) {
                None => abandon_shard(&mut whole, shard, "is missing"),
                Some(None) => abandon_shard(&mut whole, shard, "did not finish"),
                Some(Some(part_end)) => {
                    end.exit_code = exit::worst([end.exit_code, part_end.exit_code]);
                    end.wall_time = end.wall_time.max(part_end.wall_time);
                }
            }
        }
        for dir in &self.left_out {
            whole.add_note(&format!(
                "the results in {} are no shard, and are left out",
                dir.display()
            ));
        }
        whole.finish(end)?;
        // The fold comes first, because a journal that is being written does not read the runs that were killed.
        let suite = whole.fold();
        whole.store_in(dir)?;
        Ok(suite)
    }
}

fn shard_of(journal: &Journal) -> Shard {
    journal.header.shard.unwrap_or(Shard::WHOLE)
}

/// Returns the runs that each shard has selected at its start.
fn first_repetition(journal: &Journal) -> Vec<&SelectedRun> {
    let runs = journal.histories().into_iter().map(|run| run.selected);
    runs.take_while(|run| run.repetition.is_none_or(|number| number == 1))
        .collect()
}

fn search(
    dir: &Path,
    is_given: bool,
    found: &mut Vec<Journal>,
    left_out: &mut Vec<PathBuf>,
) -> Result<(), RunDirError> {
    if !dir.is_dir() {
        return Err(RunDirError::Missing(dir.to_owned()));
    }
    if dir.join(PLAN).exists() {
        left_out.push(dir.to_owned());
        return Ok(());
    }
    if let Some(journal) = Journal::read(dir)? {
        if is_given || journal.header.shard.is_some() {
            found.push(journal);
        } else {
            left_out.push(dir.to_owned());
        }
        return Ok(());
    }
    let mut entries: Vec<_> = fs::read_dir(dir)?.try_collect()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        if entry.file_type()?.is_dir() {
            search(&entry.path(), false, found, left_out)?;
        }
    }
    Ok(())
}

/// Describes the first difference between what two shards were told to run.
fn compare_selections(one: &Journal, other: &Journal) -> Option<String> {
    if shard_of(one).count != shard_of(other).count {
        return Some("the number of shards".to_owned());
    }
    if one.header.repetitions != other.header.repetitions {
        return Some("the number of repetitions".to_owned());
    }
    let [runs, other_runs] = [one, other].map(first_repetition);
    if runs.len() != other_runs.len() {
        return Some(format!("the number of runs: {} and {}", runs.len(), other_runs.len()));
    }
    for (run, other) in runs.into_iter().zip(other_runs) {
        let name = &run.identity.name;
        if *name != other.identity.name {
            return Some(format!("their runs: {name} and {}", other.identity.name));
        }
        if run.skip.is_some() != other.skip.is_some() || run.shard != other.shard {
            return Some(format!("whether {name} is skipped"));
        }
        if let Some(difference) = compare_runs(&run.identity, &other.identity) {
            return Some(difference);
        }
    }
    None
}

/// Describes the first difference between two records of a run. The path of its file may depend on the CI runner.
fn compare_runs(one: &RunIdentity, other: &RunIdentity) -> Option<String> {
    // Format 3 has no identity for the runs of other shards.
    if one.hash.is_none() || other.hash.is_none() {
        return None;
    }
    for name in one.params.keys().chain(other.params.keys()) {
        let [value, other_value] = [one, other].map(|run| run.params.get(name).map_or("none", |param| &param.value));
        if value != other_value {
            return Some(format!(
                "the parameter `{name}` of {}: {value} and {other_value}",
                one.name
            ));
        }
    }
    if one.backend != other.backend {
        return Some("the backend".to_owned());
    }
    (one.hash != other.hash).then(|| format!("the scenario of {}", one.name))
}

/// Fails if two shards have used a binary, an image or a file of the same name, but with other content.
fn compare_checksums(shards: &[Journal]) -> Result<(), MergeError> {
    let mut seen = BTreeMap::new();
    for shard in shards {
        for (name, checksums) in shard.checksums() {
            let (dir, first) = seen.entry(name).or_insert_with(|| (&shard.dir, checksums.clone()));
            if *first != checksums {
                let both = first.iter().chain(&checksums).unique();
                let shown = both.map(|checksum| format!("{checksum:.12}")).join(" and ");
                let difference = format!("{name}: SHA-256 {shown}");
                return Err(MergeError::DifferentSuites(
                    dir.to_path_buf(),
                    shard.dir.clone(),
                    difference,
                ));
            }
        }
    }
    Ok(())
}

/// Appends the entries of the shard `part` to `whole`, which already has the first `shared` runs, and copies the run
/// directories.
fn copy_entries(
    part: &Journal,
    shared: usize,
    whole: &mut Journal,
    dirs: &mut RunDirAllocator,
) -> Result<(), RunDirError> {
    let mut numbers = Vec::new();
    for mut entry in part.entries.iter().cloned() {
        match &mut entry {
            JournalEntry::Selected(_) if numbers.len() < shared => numbers.push(numbers.len()),
            JournalEntry::Selected(run) => numbers.push(whole.select(run.clone())),
            JournalEntry::Started { run, dir, checksums } => {
                let source = part
                    .attempt_dir(dir)
                    .ok()
                    .filter(|source| dir != OWN_DIR && source.is_dir());
                let name = source.as_ref().map_or("missing", |_| dir.as_str());
                let copy = dirs.allocate(name);
                if let Some(source) = source {
                    copy_run_dir(&source, &copy)?;
                    add_missing_page(&copy)?;
                }
                let name = copy.file_name().unwrap_or_default().to_string_lossy();
                whole.start(numbers[*run], &name, checksums.clone());
            }
            JournalEntry::Ended { run, .. } | JournalEntry::Abandoned { run, .. } => {
                *run = numbers[*run];
                whole.append(entry);
            }
            JournalEntry::Carried(_) | JournalEntry::Missing(_) | JournalEntry::Note(_) => whole.append(entry),
            JournalEntry::End(_) => {}
        }
    }
    Ok(())
}

/// Gives the runs of a shard without an end the reason why they have no result.
fn abandon_shard(whole: &mut Journal, shard: Shard, problem: &str) {
    let part = match shard {
        Shard::WHOLE => "the suite".to_owned(),
        _ => format!("shard {shard}"),
    };
    let error = format!("{part} {problem}");
    let mut lost = Vec::new();
    for (number, run) in whole.histories().iter().enumerate() {
        if run.selected.shard == shard.number && whole.owes(run.selected) && whole.exit_code_of(run).is_none() {
            lost.push(number);
        }
    }
    if lost.is_empty() {
        whole.add_missing(part, &error);
    }
    for run in lost {
        whole.abandon(run, &error);
    }
}

/// Writes the HTML report of a run that was killed, if its records allow that.
fn add_missing_page(run_dir: &Path) -> io::Result<()> {
    let path = run_dir.join(page::FILE);
    if !path.exists()
        && let Ok(html) = page::page(run_dir)
    {
        write_atomically(&path, html.as_bytes())?;
    }
    Ok(())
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
