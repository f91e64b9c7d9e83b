//! `--failed`: finds the run that repeats each earlier failure, with its seed, its parameters and its backend.

use std::path::{Path, PathBuf};

use trialnet_report::exit;
use trialnet_report::layout::{PLAN, RunDirError};
use trialnet_report::run_dir::{RUNS, portable_path};
use trialnet_report::suite::{Failure, RunIdentity, RunParameter, read_failures, read_project_failures};
use trialnet_scenario::{Assignments, RunOutline};
use trialnet_secrets as secrets;

use super::catalog::{Candidate, Catalog, ScenarioFile};
use crate::error::{CommandError, Result};

/// The earlier failures, and what the current files have for them.
#[derive(Default)]
pub(super) struct Failed<'a> {
    /// All failures, also those that the command leaves out.
    pub(super) failures: Vec<Failure>,
    /// The runs that repeat them.
    pub(super) runs: Vec<Candidate<'a>>,
    /// The failures that the command cannot repeat, each with the reason and the remedy.
    pub(super) missing: Vec<(RunIdentity, String)>,
    /// The failures in files that the command was not given.
    pub(super) elsewhere: Vec<RunIdentity>,
}

/// Reads the failures in `dir`, or else those of the project, and finds their runs. Fails if there are no failures.
pub(super) fn find<'a>(catalog: &'a Catalog<'_>, dir: Option<&Path>) -> Result<Failed<'a>> {
    if let Some(path) = catalog
        .paths
        .iter()
        .find(|path| dir.is_none() && has_only_results(catalog, path))
    {
        let error = CommandError::usage(format!("{} has no scenarios to repeat", path.display()));
        return Err(error.with_help(format!("to repeat its failures, write `--failed={}`", path.display())));
    }
    let mut failed = Failed {
        failures: read(dir)?,
        ..Failed::default()
    };
    for failure in &failed.failures {
        let identity = failure.run.clone();
        let found = find_runs(catalog, &identity);
        if found.is_empty() && is_elsewhere(catalog, Path::new(&identity.file), dir.is_none()) {
            failed.elsewhere.push(identity);
            continue;
        }
        if found.is_empty() {
            let reason = "failed earlier, but is in none of these files; restore it, or leave it out with --skip";
            failed.missing.push((identity, reason.to_owned()));
            continue;
        }
        for mut run in found {
            match compare(catalog, &mut run, failure) {
                Ok(()) => add_distinct(&mut failed.runs, run),
                Err(reason) => failed.missing.push((identity.clone(), reason)),
            }
        }
    }
    Ok(failed)
}

/// Returns whether `path` was probably meant as the value of `--failed`, which needs an equals sign.
fn has_only_results(catalog: &Catalog<'_>, path: &Path) -> bool {
    let has_scenario = path == Path::new(".") || catalog.files.iter().any(|file| file.path.starts_with(path));
    path.join(PLAN).is_file() || path.is_dir() && !has_scenario
}

fn read(dir: Option<&Path>) -> Result<Vec<Failure>> {
    let failures = match dir {
        Some(dir) if dir.exists() => Some(read_failures(dir).map_err(explain)?),
        Some(_) => None,
        None => read_project_failures(Path::new(""))?,
    };
    let place = dir.unwrap_or(Path::new(RUNS)).display();
    let Some(mut failures) = failures else {
        let error = CommandError::usage(format!("no earlier run at {place}"));
        return Err(error.with_help("write `--failed=DIR`, with the directory that `--dir` gave the earlier run"));
    };
    if failures.is_empty() {
        let message = format!("no run has failed in {place}");
        return Err(CommandError::new(exit::NOTHING_SELECTED, message));
    }
    let current = std::env::current_dir().unwrap_or_default();
    for failure in &mut failures {
        failure.run.move_to(&current);
    }
    Ok(failures)
}

fn explain(error: RunDirError) -> CommandError {
    let RunDirError::NoPlan(dir) = error else {
        return error.into();
    };
    let error = CommandError::usage(format!("{} is not the directory of a run or a suite", dir.display()));
    error.with_help("name the `--dir` of one command; for the shards of a suite, that of `trialnet merge`")
}

/// Returns whether the command line leaves out the `file` of a failure. A file that is gone counts only in the list of
/// the project, because the paths in another directory may be those of another host.
fn is_elsewhere(catalog: &Catalog<'_>, file: &Path, is_in_project: bool) -> bool {
    let absolute = std::path::absolute(file).unwrap_or_default();
    let Some(real) = absolute.ancestors().find_map(|path| path.canonicalize().ok()) else {
        return false;
    };
    let mut given = catalog.paths.iter().filter_map(|path| path.canonicalize().ok());
    !given.any(|path| real.starts_with(path)) && (is_in_project || file.exists())
}

/// Returns the runs that can be the `failed` one: those with its name and, unless one of these is unchanged, those with
/// its content. So a new scenario does not stand for one that has been renamed to make room for it.
fn find_runs<'a>(catalog: &'a Catalog<'_>, failed: &RunIdentity) -> Vec<Candidate<'a>> {
    let real_path = Path::new(&failed.file).canonicalize().ok();
    let mut found = Vec::new();
    let mut has_file = real_path.is_none();
    for file in &catalog.files {
        let may_have_name = match &real_path {
            Some(_) => file.real_path == real_path,
            // Another file that always had this name does not stand for one that is gone.
            None => !failed.has_namesake || is_same_path(&file.path, &failed.file),
        };
        has_file |= may_have_name;
        if may_have_name && file.runs.iter().any(|run| failed.name.starts_with(&run.scenario)) {
            found.extend(find_in_file(catalog, file, failed, |run| run.name == failed.name));
        }
    }
    if !has_file || failed.has_twin || found.iter().any(|named| Some(&named.run.hash) == failed.hash.as_ref()) {
        return found;
    }
    // Relative paths and commands mean something else in another directory.
    let directory = std::path::absolute(&failed.file).ok();
    let directory = directory.and_then(|file| file.parent()?.canonicalize().ok());
    for file in &catalog.files {
        let is_beside = directory.is_none() || directory.as_deref() == file.real_path.as_deref().and_then(Path::parent);
        if is_beside && file.runs.iter().any(|run| Some(&run.hash) == failed.hash.as_ref()) {
            found.extend(find_in_file(catalog, file, failed, |run| has_content(run, failed)));
        }
    }
    found
}

/// Returns whether `run` does what the `failed` one did. Two scenarios may differ only in the defaults of parameters.
fn has_content(run: &RunOutline, failed: &RunIdentity) -> bool {
    let mut defaults = failed.params.iter().filter(|(_, param)| !param.is_given);
    Some(&run.hash) == failed.hash.as_ref()
        && defaults.all(|(name, was)| {
            let now = run.values.get(name);
            now.is_some_and(|now| now.is_given || portable_path(&now.text) == was.value)
        })
}

/// Returns whether two paths can name one file of two checkouts.
fn is_same_path(path: &Path, recorded: &str) -> bool {
    let absolute = std::path::absolute(path).unwrap_or_default();
    absolute.ends_with(recorded) || Path::new(recorded).ends_with(path.trim_prefix("."))
}

fn find_in_file<'a>(
    catalog: &Catalog<'_>,
    file: &'a ScenarioFile,
    failed: &RunIdentity,
    is_wanted: impl Fn(&RunOutline) -> bool,
) -> Option<Candidate<'a>> {
    let mut assignments = recorded_assignments(file, failed);
    assignments.extend(catalog.args.params.assignments());
    // A seed of a `[matrix]` is part of the run's name, and another seed would remove that part.
    for seed in [catalog.seed.or(failed.seed), None] {
        if let Some(run) = file.outline(&assignments, seed).into_iter().find(&is_wanted) {
            return Some(Candidate {
                file,
                run,
                seed,
                backend: catalog.backend.or(failed.backend).unwrap_or_default(),
                assignments,
                repeats: Vec::new(),
                notes: Vec::new(),
            });
        }
    }
    None
}

/// Returns the values that give a run of `file` the parameters of the `failed` one. A default may have been corrected
/// since, so it is repeated only to override the environment.
fn recorded_assignments(file: &ScenarioFile, failed: &RunIdentity) -> Assignments {
    let mut assignments = Assignments::new();
    for (name, param) in &failed.params {
        let is_given_now = |run: &RunOutline| run.values.get(name).is_some_and(|value| value.is_given);
        if is_masked(param) {
            continue;
        }
        if param.is_given {
            assignments.insert(name.clone(), param.value.clone());
        } else if file.runs.iter().any(is_given_now) {
            assignments.insert(name.clone(), resolve_default(&param.value, &file.path));
        }
    }
    assignments
}

fn is_masked(param: &RunParameter) -> bool {
    secrets::referenced_variables(&param.value).next().is_some()
}

/// A relative path in a scenario starts at its `file`, but an assigned one at the current directory.
fn resolve_default(value: &str, file: &Path) -> String {
    if !trialnet_scenario::is_explicitly_relative(value) {
        return value.to_owned();
    }
    let path: PathBuf = Path::new(".").join(file.with_file_name(value));
    path.to_string_lossy().into_owned()
}

/// Notes how `run` differs from the `failure`, and makes it repeat that unless an option has made it another run.
///
/// # Errors
/// The reason why the run cannot have the failure's parameters.
fn compare(catalog: &Catalog<'_>, run: &mut Candidate<'_>, failure: &Failure) -> std::result::Result<(), String> {
    let old = &failure.run;
    let new = catalog.identify(run);
    let set = catalog.args.params.assignments();
    let mut overrides = Vec::new();
    for (name, was) in &old.params {
        let Some(now) = new.params.get(name) else {
            run.notes
                .push(format!("{} no longer has the parameter {name}={}", new.name, was.value));
            continue;
        };
        if is_masked(was) && !now.is_given && now.value != was.value {
            return Err(format!(
                "failed with a credential in `{name}`, which is not stored; give it again"
            ));
        }
        if set.contains_key(name) && now.value != was.value {
            overrides.push(format!("{name}={}", was.value));
        } else if !set.contains_key(name) && run.assignments.contains_key(name) {
            run.notes
                .push(format!("repeated with the recorded {name}={}", was.value));
        } else if now.value != was.value {
            run.notes
                .push(format!("`{name}` was {}, and is now {}", was.value, now.value));
        }
    }
    if let Some((was, now)) = old.seed.zip(run.seed)
        && was != now
    {
        overrides.push(format!("seed {was}"));
    }
    if let Some(was) = old.backend.filter(|was| *was != run.backend) {
        overrides.push(format!("--backend {}", was.as_str()));
    }
    if new.name != old.name {
        run.notes.push(format!("{} has been renamed to {}", old.name, new.name));
    } else if !old.file.is_empty() && !is_same_path(&run.file.path, &old.file) && !Path::new(&old.file).exists() {
        run.notes
            .push(format!("{} has moved from {} to {}", old.name, old.file, new.file));
    }
    if old.hash.is_some() && new.hash != old.hash {
        run.notes
            .push(format!("the scenario of {} has changed since it failed", new.name));
    }
    if overrides.is_empty() {
        run.repeats.push(failure.clone());
    } else if failure.has_result {
        let with = overrides.join(" and ");
        run.notes.push(format!(
            "{} failed with {with}; that failure stays in the list",
            old.name
        ));
    }
    Ok(())
}

/// Adds a run, unless an equal one is there already, as for several failures under one `--seed`.
fn add_distinct<'a>(runs: &mut Vec<Candidate<'a>>, run: Candidate<'a>) {
    let is_equal = |other: &&mut Candidate<'_>| {
        other.run.name == run.run.name
            && (other.seed, other.backend) == (run.seed, run.backend)
            && (&other.file.path, &other.run.values) == (&run.file.path, &run.run.values)
    };
    match runs.iter_mut().find(is_equal) {
        Some(equal) => {
            equal.repeats.extend(run.repeats);
            equal.notes.extend(run.notes);
        }
        None => runs.push(run),
    }
}
