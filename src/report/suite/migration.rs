//! Builds the journal of a directory that has none: a suite of format 3, or a run directory by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::UNIX_EPOCH;

use itertools::Itertools as _;
use serde::Deserialize;
use trialnet_model::ScenarioPlan;
use trialnet_model::record::reading::text_of;

use super::Shard;
use super::identity::{Checksums, RunIdentity, RunParameter, SelectedRun};
use super::journal::{Journal, JournalEntry, JournalHeader, NotRun, OWN_DIR, SuiteEnd};
use crate::layout::{RunDirError, SUITE_MANIFEST};
use crate::stored_run::{StoredRun, parse_document, read_json};

/// `suite.json` of format 3. Its results were written only at the end of the suite.
#[derive(Deserialize)]
struct Manifest3 {
    shard: Option<Shard>,
    selected: Vec<Selected3>,
    end: Option<SuiteEnd>,
    results: Vec<Result3>,
    not_run: Vec<NotRun>,
}

#[derive(Deserialize)]
struct Selected3 {
    name: String,
    file: String,
    shard: usize,
    /// That of the first repetition.
    seed: Option<u64>,
    skip: Option<String>,
}

#[derive(Deserialize)]
struct Result3 {
    /// The run's label.
    name: String,
    file: String,
    retried: Vec<String>,
    last: String,
}

/// Reads the `suite.json` in `dir` as a journal; `None` if there is none.
pub(super) fn read_manifest(dir: &Path) -> Result<Option<Journal>, RunDirError> {
    let Some(manifest) = read_json(&dir.join(SUITE_MANIFEST), parse_document::<Manifest3>)? else {
        return Ok(None);
    };
    let mut runs = list_selected(&manifest);
    let mut results = manifest.results;
    if manifest.end.is_none() {
        results = find_results(dir, &runs)?;
    }
    let mut attempts = BTreeMap::new();
    for result in results {
        if let Some(run) = assign_result(dir, &result, &mut runs, &attempts) {
            attempts.insert(run, result);
        }
    }

    let mut journal = Journal::with_header(dir, header(&dir.join(SUITE_MANIFEST), manifest.shard));
    let mut unstarted = BTreeMap::new();
    for (number, run) in runs.into_iter().enumerate() {
        if !attempts.contains_key(&number) && journal.owes(&run) {
            unstarted.insert(run.label(), number);
        }
        journal.select(run);
    }
    for (run, result) in attempts {
        for name in result.retried.iter().chain([&result.last]) {
            journal.start(run, name, Checksums::new());
        }
    }
    for NotRun { name, error } in manifest.not_run {
        match (unstarted.remove(name.trim_suffix(" #1")), error) {
            (Some(run), Some(error)) => journal.abandon(run, &error),
            (Some(_), None) => {}
            (None, error) => journal.append(JournalEntry::Missing(NotRun { name, error })),
        }
    }
    if let Some(end) = manifest.end {
        journal.append(JournalEntry::End(end));
    }
    Ok(Some(journal))
}

/// Returns a journal with the run in `dir`.
pub(super) fn read_run_dir(dir: &Path) -> Result<Journal, RunDirError> {
    let mut identity = RunIdentity::default();
    complete_identity(&mut identity, &StoredRun::open(dir)?.plan);
    let mut journal = Journal::with_header(dir, header(dir, None));
    let run = journal.select(SelectedRun {
        identity,
        ..SelectedRun::default()
    });
    journal.start(run, OWN_DIR, Checksums::new());
    Ok(journal)
}

fn header(path: &Path, shard: Option<Shard>) -> JournalHeader {
    let modified = path.metadata().and_then(|metadata| metadata.modified());
    let since_epoch = modified.unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH);
    JournalHeader {
        began: u64::try_from(since_epoch.unwrap_or_default().as_micros()).unwrap_or(u64::MAX),
        shard,
        repetitions: None,
    }
}

fn list_selected(manifest: &Manifest3) -> Vec<SelectedRun> {
    let distinct = manifest.selected.iter().unique_by(|run| (&run.name, &run.file));
    let files = distinct.counts_by(|run| &run.name);
    let mut runs = Vec::new();
    for run in &manifest.selected {
        let identity = RunIdentity {
            name: run.name.clone(),
            file: run.file.clone(),
            has_namesake: files[&run.name] > 1,
            seed: run.seed,
            ..RunIdentity::default()
        };
        runs.push(SelectedRun {
            identity,
            shard: run.shard,
            skip: run.skip.clone(),
            ..SelectedRun::default()
        });
    }
    runs
}

/// Returns a result for each run directory of a suite that was killed. An attempt counts as a run of its own.
fn find_results(dir: &Path, selected: &[SelectedRun]) -> Result<Vec<Result3>, RunDirError> {
    let mut names = BTreeSet::new();
    for entry in fs_err::read_dir(dir)? {
        names.extend(entry?.file_name().into_string());
    }
    let mut results = Vec::new();
    for name in names {
        let Ok(StoredRun { plan, .. }) = StoredRun::open(&dir.join(&name)) else {
            continue;
        };
        let namesakes = selected
            .iter()
            .map(|run| &run.identity)
            .filter(|run| run.name == plan.name());
        if let Some(run) = namesakes.min_by_key(|run| (run.seed != Some(plan.seed()), run.seed.is_none())) {
            results.push(Result3 {
                name: run.label(),
                file: run.file.clone(),
                retried: Vec::new(),
                last: name,
            });
        }
    }
    Ok(results)
}

/// Returns the number of the run that `result` belongs to. A further repetition is added to `runs`.
fn assign_result(
    dir: &Path,
    result: &Result3,
    runs: &mut Vec<SelectedRun>,
    assigned: &BTreeMap<usize, Result3>,
) -> Option<usize> {
    let plan = StoredRun::open(&dir.join(&result.last)).ok().map(|run| run.plan);
    // A label is the name, and then the file and the repetition if they are needed.
    let name = result.name.split(' ').next()?;
    let repetition = result
        .name
        .rsplit_once(" #")
        .and_then(|(_, number)| number.parse().ok());
    let mut first = None;
    let mut free = None;
    for (number, SelectedRun { identity, .. }) in runs.iter().enumerate() {
        if identity.name == name && identity.file == result.file {
            let has_seed = plan.as_ref().is_none_or(|plan| identity.seed == Some(plan.seed()));
            first = first.or(Some(number));
            if has_seed && !assigned.contains_key(&number) && repetition.is_none_or(|repetition| repetition == 1) {
                free = free.or(Some(number));
            }
        }
    }
    let number = match free {
        Some(number) => number,
        None => {
            runs.push(runs[first?].clone());
            runs.len() - 1
        }
    };
    // Only a further repetition has a number above 1, even if the suite was killed before it stated that number.
    runs[number].repetition = repetition.or(free.is_none().then_some(2));
    if let Some(plan) = &plan {
        complete_identity(&mut runs[number].identity, plan);
    }
    Some(number)
}

/// Adds what the `plan` of a run tells about its identity.
fn complete_identity(identity: &mut RunIdentity, plan: &ScenarioPlan) {
    plan.name().clone_into(&mut identity.name);
    identity.seed = Some(plan.seed());
    identity.backend = Some(plan.backend());
    for (name, value) in &plan.first().params {
        if plan.first().matrix.contains_key(&format!("params.{name}")) {
            continue;
        }
        let value = text_of(value);
        // A plan does not tell where a value came from, and has made each path absolute on the host of its run.
        if !Path::new(&value).is_absolute() || Path::new(&value).exists() {
            identity
                .params
                .insert(name.clone(), RunParameter { value, is_given: true });
        }
    }
}
