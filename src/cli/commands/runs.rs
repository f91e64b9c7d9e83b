//! Loads the runs of the scenario files on the command line, filtered by `--only`.

use std::path::{Path, PathBuf};

use trialnet_model::BackendKind;
use trialnet_report::describe::count;
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::LoadedScenario;

use super::LoadArgs;
use super::files::expand;
use super::validate::DIAGNOSTIC_STYLE;
use crate::exit;
use crate::run::load_all;

/// Maximum number of run names in a message.
const MAX_NAMES: usize = 20;

/// A run and its scenario file.
pub(super) type FileRun = (PathBuf, LoadedScenario);

/// Returns the scenario files under `paths`. On error, or if there are none, prints the reason and returns the exit
/// code.
pub(super) fn files(paths: &[PathBuf], ui: &Ui) -> Result<Vec<PathBuf>, u8> {
    match expand(paths) {
        Ok(files) if files.is_empty() => {
            ui.err("no scenario found");
            Err(exit::NOTHING_SELECTED)
        }
        Ok(files) => Ok(files),
        Err(error) => {
            ui.error(&error, Some("pass scenario files, or directories that contain them"));
            Err(exit::USAGE)
        }
    }
}

/// Loads the runs of one file and prints its diagnostics. Returns `None` if the file must not run.
pub(super) fn load_file(
    file: &Path,
    backend: BackendKind,
    seed: Option<u64>,
    deny_warnings: bool,
    ui: &Ui,
) -> Option<Vec<LoadedScenario>> {
    let runs = load_all(file, backend, seed);
    let runs = runs
        .inspect_err(|errors| ui.err(&errors.render(DIAGNOSTIC_STYLE)))
        .ok()?;
    if let Some(run) = runs.first().filter(|run| !run.warnings.is_empty()) {
        ui.err(&run.warnings.render(DIAGNOSTIC_STYLE));
        if deny_warnings {
            ui.err(&format!(
                "{} warnings are treated as errors (--deny-warnings); nothing was started",
                paint::bad("error:")
            ));
            return None;
        }
    }
    Some(runs)
}

/// Loads the selected runs. If any file is invalid, prints the diagnostics of all files and returns the exit code.
pub(super) fn load(
    paths: &[PathBuf],
    backend: BackendKind,
    seed: Option<u64>,
    args: &LoadArgs,
    ui: &Ui,
) -> Result<Vec<FileRun>, u8> {
    let mut runs = Vec::new();
    let mut invalid = false;
    for file in files(paths, ui)? {
        match load_file(&file, backend, seed, args.deny_warnings, ui) {
            Some(loaded) => runs.extend(loaded.into_iter().map(|loaded| (file.clone(), loaded))),
            None => invalid = true,
        }
    }
    if invalid {
        return Err(exit::SCENARIO_INVALID);
    }
    match &args.only {
        Some(name) => select_runs(runs, name, ui),
        None => Ok(runs),
    }
}

/// Loads exactly one run, for commands that work on a single network.
pub(super) fn load_one(
    file: &PathBuf,
    backend: BackendKind,
    seed: Option<u64>,
    args: &LoadArgs,
    ui: &Ui,
) -> Result<LoadedScenario, u8> {
    let mut runs = load(std::slice::from_ref(file), backend, seed, args, ui)?;
    match (runs.pop(), runs.is_empty()) {
        (Some((_, loaded)), true) => Ok(loaded),
        (last, _) => {
            runs.extend(last);
            ui.err(&format!(
                "{} {} has {}, but this command needs exactly one\n{} choose one with --only: {}",
                paint::bad("error:"),
                file.display(),
                count(runs.len(), "run"),
                paint::good(" help:"),
                list_names(&runs)
            ));
            Err(exit::USAGE)
        }
    }
}

/// Selects the runs with this name or, if there are none, those whose names contain it.
fn select_runs(mut runs: Vec<FileRun>, name: &str, ui: &Ui) -> Result<Vec<FileRun>, u8> {
    let available = list_names(&runs);
    let exactly = runs.iter().any(|(_, loaded)| loaded.plan.scenario == name);
    runs.retain(|(_, loaded)| {
        let run = &loaded.plan.scenario;
        if exactly { run == name } else { run.contains(name) }
    });
    if runs.is_empty() {
        ui.err(&format!(
            "{} no run matches {name}\n{} available runs: {available}",
            paint::bad("error:"),
            paint::good(" help:")
        ));
        return Err(exit::NOTHING_SELECTED);
    }
    Ok(runs)
}

fn list_names(runs: &[FileRun]) -> String {
    let names: Vec<&str> = runs.iter().map(|(_, loaded)| loaded.plan.scenario.as_str()).collect();
    let more = names.len().saturating_sub(MAX_NAMES);
    let shown = names[..names.len() - more].join(", ");
    match more {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "format = 2\nname = \"sized\"\n[network]\nchain = \"devnode\"\ngroups.v.role = \"validator\"\n\
        [matrix]\n\"groups.v.count\" = [1, 10]\n[[steps]]\nwait = \"1s\"\n";

    fn names_of(only: Option<&str>) -> (Result<Vec<String>, u8>, String) {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("sized.toml");
        std::fs::write(&file, FILE).unwrap();
        let (ui, captured) = Ui::memory();
        let only = LoadArgs {
            deny_warnings: false,
            only: only.map(str::to_owned),
        };
        let runs = load(&[file], BackendKind::Local, Some(1), &only, &ui);
        let names = runs.map(|runs| runs.into_iter().map(|(_, loaded)| loaded.plan.scenario).collect());
        (names, captured.err())
    }

    #[test]
    fn only_matches_name_or_substring() {
        let all = vec!["sized-v-1".to_owned(), "sized-v-10".to_owned()];
        assert_eq!(names_of(None).0, Ok(all.clone()));
        assert_eq!(names_of(Some("v-1")).0, Ok(all.clone()));
        assert_eq!(names_of(Some("sized-v-1")).0, Ok(all[..1].to_vec()));
        let (none, stderr) = names_of(Some("v-4"));
        assert_eq!(none, Err(exit::NOTHING_SELECTED));
        assert_eq!(
            stderr,
            "error: no run matches v-4\n help: available runs: sized-v-1, sized-v-10\n"
        );
    }

    #[test]
    fn missing_path_is_a_usage_error() {
        let (ui, captured) = Ui::memory();
        let paths = [PathBuf::from("no/such.toml")];
        let none = load(&paths, BackendKind::Local, None, &LoadArgs::default(), &ui);
        assert_eq!(none.map(|_| ()), Err(exit::USAGE));
        assert!(captured.err().contains("no such file or directory: no/such.toml"));
    }
}
