//! The runs that a command line names: those of its scenario files, or the few that `--only` lets through.

use std::path::PathBuf;

use trialnet_model::BackendKind;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::words::count;
use trialnet_scenario::Loaded;

use super::OnlyArgs;
use super::files::expand;
use super::validate::LOOK;
use crate::exit;
use crate::run::load_all;

/// At most so many names are listed.
const NAMES: usize = 20;

/// A run, and the file that it is of.
pub(super) type Named = (PathBuf, Loaded);

/// The scenario files that these paths name, at least one. Otherwise the exit code; why was said.
pub(super) fn files(paths: &[PathBuf], ui: &Ui) -> Result<Vec<PathBuf>, u8> {
    match expand(paths) {
        Ok(files) if files.is_empty() => {
            ui.err("no scenario found");
            Err(exit::NOTHING_SELECTED)
        }
        Ok(files) => Ok(files),
        Err(error) => {
            ui.error(&error, Some("name scenario files, or folders that hold them"));
            Err(exit::USAGE)
        }
    }
}

/// The runs of all these files, if every file is sound. Otherwise the exit code; what is wrong was said of each.
pub(super) fn load(
    paths: &[PathBuf],
    backend: BackendKind,
    seed: Option<u64>,
    only: &OnlyArgs,
    ui: &Ui,
) -> Result<Vec<Named>, u8> {
    let mut runs = Vec::new();
    let mut invalid = false;
    for file in files(paths, ui)? {
        match load_all(&file, backend, seed) {
            Ok(loaded) => runs.extend(loaded.into_iter().map(|loaded| (file.clone(), loaded))),
            Err(diagnostics) => {
                invalid = true;
                ui.err(&diagnostics.render(LOOK));
            }
        }
    }
    if invalid {
        return Err(exit::SCENARIO_INVALID);
    }
    match &only.only {
        Some(name) => chosen(runs, name, ui),
        None => Ok(runs),
    }
}

/// The only run of a file, for commands that bring up one network.
pub(super) fn load_one(
    file: &PathBuf,
    backend: BackendKind,
    seed: Option<u64>,
    only: &OnlyArgs,
    ui: &Ui,
) -> Result<Loaded, u8> {
    let mut runs = load(std::slice::from_ref(file), backend, seed, only, ui)?;
    match (runs.pop(), runs.is_empty()) {
        (Some((_, loaded)), true) => Ok(loaded),
        (last, _) => {
            runs.extend(last);
            ui.err(&format!(
                "{} {} has {}, and one is wanted here\n{} choose one with --only: {}",
                paint::bad("error:"),
                file.display(),
                count(runs.len(), "run"),
                paint::good(" help:"),
                names(&runs)
            ));
            Err(exit::USAGE)
        }
    }
}

/// The runs with this name; where there is none, those whose names contain it.
fn chosen(mut runs: Vec<Named>, name: &str, ui: &Ui) -> Result<Vec<Named>, u8> {
    let there = names(&runs);
    let exactly = runs.iter().any(|(_, loaded)| loaded.plan.scenario == name);
    runs.retain(|(_, loaded)| {
        let run = &loaded.plan.scenario;
        if exactly { run == name } else { run.contains(name) }
    });
    if runs.is_empty() {
        ui.err(&format!(
            "{} no run is called {name}\n{} there are: {there}",
            paint::bad("error:"),
            paint::good(" help:")
        ));
        return Err(exit::NOTHING_SELECTED);
    }
    Ok(runs)
}

fn names(runs: &[Named]) -> String {
    let names: Vec<&str> = runs.iter().map(|(_, loaded)| loaded.plan.scenario.as_str()).collect();
    let more = names.len().saturating_sub(NAMES);
    let shown = names[..names.len() - more].join(", ");
    match more {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "format = 1\nname = \"sized\"\n[network]\nchain = \"devnode\"\ngroups.v.role = \"validator\"\n\
        [matrix]\n\"groups.v.count\" = [1, 10]\n[[steps]]\nwait = \"1s\"\n";

    fn names_of(only: Option<&str>) -> (Result<Vec<String>, u8>, String) {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("sized.toml");
        std::fs::write(&file, FILE).unwrap();
        let (ui, captured) = Ui::memory();
        let only = OnlyArgs {
            only: only.map(str::to_owned),
        };
        let runs = load(&[file], BackendKind::Local, Some(1), &only, &ui);
        let names = runs.map(|runs| runs.into_iter().map(|(_, loaded)| loaded.plan.scenario).collect());
        (names, captured.err())
    }

    #[test]
    fn a_run_is_chosen_by_its_name_or_a_part_of_it() {
        let all = vec!["sized-v-1".to_owned(), "sized-v-10".to_owned()];
        assert_eq!(names_of(None).0, Ok(all.clone()));
        assert_eq!(names_of(Some("v-1")).0, Ok(all.clone()));
        assert_eq!(names_of(Some("sized-v-1")).0, Ok(all[..1].to_vec()));
        let (none, words) = names_of(Some("v-4"));
        assert_eq!(none, Err(exit::NOTHING_SELECTED));
        assert_eq!(
            words,
            "error: no run is called v-4\n help: there are: sized-v-1, sized-v-10\n"
        );
    }

    #[test]
    fn a_path_that_is_not_there_is_a_bad_command_line() {
        let (ui, captured) = Ui::memory();
        let paths = [PathBuf::from("no/such.toml")];
        let none = load(&paths, BackendKind::Local, None, &OnlyArgs::default(), &ui);
        assert_eq!(none.map(|_| ()), Err(exit::USAGE));
        assert!(captured.err().contains("there is no file or folder no/such.toml"));
    }
}
