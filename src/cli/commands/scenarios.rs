//! Loads the scenario files named on the command line, and selects among their runs with `--only`.

use std::path::{Path, PathBuf};

use clap::Args;
use itertools::Itertools;
use trialnet_model::{BackendKind, ScenarioPlan, count, list};
use trialnet_report::exit;
use trialnet_report::ui::Ui;
use trialnet_report::ui::annotation::Annotation;
use trialnet_scenario::{Diagnostics, Inputs, LoadedScenario, RenderStyle, Severity, load_file_with, load_text_with};

use super::files::select;
use super::name_filter::{MAX_NAMES, OnlyArg};
use super::options::{ClusterFileArg, ParamArgs};
use crate::error::{CommandError, Result, UsageContext};

/// The path of a scenario file, and one validated run of it. A file with a `[matrix]` has several runs.
pub(super) type FileRun = (PathBuf, LoadedScenario);

#[derive(Clone, Debug, Default, Args)]
pub(super) struct LoadArgs {
    /// Treat warnings in the scenario files as errors.
    #[arg(long)]
    deny_warnings: bool,

    #[command(flatten)]
    cluster_file: ClusterFileArg,

    #[command(flatten)]
    pub(super) params: ParamArgs,

    #[command(flatten)]
    pub(super) only: OnlyArg,
}

impl LoadArgs {
    /// Returns the arguments that select all runs.
    pub(super) fn all_runs(deny_warnings: bool, cluster_file: &ClusterFileArg, params: &ParamArgs) -> Self {
        Self {
            only: OnlyArg::default(),
            deny_warnings,
            cluster_file: cluster_file.clone(),
            params: params.clone(),
        }
    }

    /// Loads all runs of one file and prints its diagnostics.
    pub(super) fn load_file(
        &self,
        file: &Path,
        backend: BackendKind,
        seed: Option<u64>,
        ui: &Ui,
    ) -> Result<Vec<LoadedScenario>> {
        let runs = load_file_with(file, &self.inputs(), &trialnet_run::validation_options(backend, seed));
        self.report_diagnostics(runs, ui)
    }

    /// Prints the diagnostics of a file, and returns its runs unless they must not start.
    pub(super) fn report_diagnostics(
        &self,
        runs: std::result::Result<Vec<LoadedScenario>, Diagnostics>,
        ui: &Ui,
    ) -> Result<Vec<LoadedScenario>> {
        let runs = runs.map_err(|errors| reject_scenario(&errors, ui))?;
        if let Some(run) = runs.first().filter(|run| !run.warnings.is_empty()) {
            print_diagnostics(&run.warnings, ui);
            if self.deny_warnings {
                let message = "warnings are treated as errors (--deny-warnings); nothing was started";
                return Err(CommandError::new(exit::SCENARIO_INVALID, message));
            }
        }
        Ok(runs)
    }

    /// Returns a network of one devnode on Kubernetes with the settings of the cluster file, for a command that has no
    /// scenario.
    pub(super) fn load_example(&self, ui: &Ui) -> Result<ScenarioPlan> {
        let text = "name = 'example'\nnetwork = { chain = 'devnode', validators = 1 }";
        let options = trialnet_run::validation_options(BackendKind::Kubernetes, None);
        match load_text_with("the example scenario", text, &self.inputs(), &options) {
            Ok(mut runs) => Ok(runs.remove(0).plan),
            Err(errors) => Err(reject_scenario(&errors, ui)),
        }
    }

    /// Returns what the arguments and this host add to each scenario.
    pub(super) fn inputs(&self) -> Inputs {
        Inputs {
            assignments: self.params.assignments(),
            ..trialnet_run::host_inputs(self.cluster_file.path.clone())
        }
    }

    /// Loads the selected runs. Prints the diagnostics of all files before it fails because of an invalid one.
    pub(super) fn load(
        &self,
        paths: &[PathBuf],
        backend: BackendKind,
        seed: Option<u64>,
        ui: &Ui,
    ) -> Result<Vec<FileRun>> {
        let (mut runs, mut invalid) = (Vec::new(), false);
        for file in find_files(paths, ui)? {
            match self.load_file(&file, backend, seed, ui) {
                Ok(loaded) => runs.extend(loaded.into_iter().map(|loaded| (file.clone(), loaded))),
                Err(error) => {
                    error.print(ui);
                    invalid = true;
                }
            }
        }
        if invalid {
            return Err(CommandError::already_printed(exit::SCENARIO_INVALID));
        }
        self.check_assignments(runs.iter().map(|(_, run)| run))?;
        select_runs(runs, &self.only)
    }

    /// Rejects a `--set` whose parameter none of the runs has.
    pub(super) fn check_assignments<'a>(&self, runs: impl IntoIterator<Item = &'a LoadedScenario>) -> Result<()> {
        self.check_assigned_names(runs.into_iter().flat_map(|run| run.plan.first().params.keys()))
    }

    /// Rejects a `--set` whose parameter is none of the `known` ones.
    pub(super) fn check_assigned_names<'a>(&self, known: impl Iterator<Item = &'a String>) -> Result<()> {
        let known = known.unique().collect_vec();
        let Some(name) = self
            .params
            .assignments()
            .into_keys()
            .find(|name| !known.contains(&name))
        else {
            return Ok(());
        };
        let error = CommandError::usage(format!("no scenario has the parameter `{name}`"));
        Err(error.with_help(match known.is_empty() {
            true => "declare it in `[params]`".to_owned(),
            false => format!("known parameters: {}", list(&known, MAX_NAMES)),
        }))
    }

    /// Loads exactly one run.
    pub(super) fn load_one(
        &self,
        file: &Path,
        backend: BackendKind,
        seed: Option<u64>,
        ui: &Ui,
    ) -> Result<LoadedScenario> {
        let runs = self.load(&[file.to_owned()], backend, seed, ui)?;
        require_one(runs, file)
    }

    /// Loads exactly one run for a session. Its steps do not run, so they may be missing, and their warnings are not
    /// shown.
    pub(super) fn load_for_session(
        &self,
        file: &Path,
        backend: BackendKind,
        seed: Option<u64>,
        ui: &Ui,
    ) -> Result<LoadedScenario> {
        if self.deny_warnings {
            self.load_file(file, backend, seed, ui)?;
        }
        let inputs = Inputs {
            has_more_steps: true,
            ..self.inputs()
        };
        let runs = load_file_with(file, &inputs, &trialnet_run::validation_options(backend, seed));
        let runs = runs.map_err(|errors| reject_scenario(&errors, ui))?;
        self.check_assignments(&runs)?;
        let runs = runs.into_iter().map(|run| (file.to_owned(), run)).collect();
        require_one(select_runs(runs, &self.only)?, file)
    }
}

fn require_one(mut runs: Vec<FileRun>, file: &Path) -> Result<LoadedScenario> {
    if runs.len() == 1 {
        return Ok(runs.remove(0).1);
    }
    let number = count(runs.len(), "run");
    let error = CommandError::usage(format!(
        "{} has {number}, but this command needs exactly one",
        file.display()
    ));
    Err(error.with_help(format!("choose one with --only: {}", list(&names_of(&runs), MAX_NAMES))))
}

/// Prints the errors of a scenario, and returns the error that ends the command.
pub(super) fn reject_scenario(errors: &Diagnostics, ui: &Ui) -> CommandError {
    print_diagnostics(errors, ui);
    CommandError::already_printed(exit::SCENARIO_INVALID)
}

/// Returns the scenario files under `paths`, and names the files that it skips. Fails if there are no scenarios.
pub(super) fn find_files(paths: &[PathBuf], ui: &Ui) -> Result<Vec<PathBuf>> {
    let selection = select(paths).usage_error("pass scenario files, or directories that contain them")?;
    for (path, reason) in &selection.skipped {
        ui.err(&format!("{}: skipped ({reason})", path.display()));
    }
    if selection.files.is_empty() {
        return Err(no_scenario_found());
    }
    Ok(selection.files)
}

pub(super) fn no_scenario_found() -> CommandError {
    CommandError::new(exit::NOTHING_SELECTED, "no scenario found")
}

/// Prints diagnostics in color. [`Ui`] strips the colors when they are disabled.
pub(crate) fn print_diagnostics(diagnostics: &Diagnostics, ui: &Ui) {
    let style = RenderStyle {
        color: true,
        width: ui.width(),
        ..RenderStyle::PLAIN
    };
    for problem in diagnostics.problems() {
        ui.annotate(&Annotation {
            is_error: problem.severity == Severity::Error,
            file: diagnostics.file_of(problem).0.to_owned(),
            line: diagnostics.line_column(problem).0,
            title: problem.code.to_owned(),
            message: [&problem.message].into_iter().chain(&problem.help).join("\n"),
        });
    }
    ui.err(&diagnostics.render(style));
}

fn select_runs(mut runs: Vec<FileRun>, only: &OnlyArg) -> Result<Vec<FileRun>> {
    let filter = only.to_filter(&names_of(&runs))?;
    runs.retain(|(_, run)| filter.matches(run.plan.name()));
    Ok(runs)
}

fn names_of(runs: &[FileRun]) -> Vec<&str> {
    runs.iter().map(|(_, run)| run.plan.name()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "format = 2\nname = \"sized\"\n[network]\nchain = \"devnode\"\ngroups.v.role = \"validator\"\n\
        [matrix]\n\"groups.v.count\" = [1, 10]\n[[steps]]\nwait = \"1s\"\n";

    fn selected_names(only: Option<&str>) -> (std::result::Result<Vec<String>, u8>, String) {
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("sized.toml");
        std::fs::write(&file, FILE).unwrap();
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let only = LoadArgs {
            cluster_file: ClusterFileArg::default(),
            params: ParamArgs::default(),
            deny_warnings: false,
            only: OnlyArg {
                only: Vec::from_iter(only.map(str::to_owned)),
            },
        };
        let runs = only
            .load(&[file], BackendKind::Local, Some(1), &ui)
            .map_err(|error| error.print(&ui));
        let names = runs.map(|runs| {
            runs.into_iter()
                .map(|(_, loaded)| loaded.plan.name().to_owned())
                .collect()
        });
        (names, captured.err())
    }

    #[test]
    fn only_matches_name_or_substring() {
        let all = vec!["sized-v-1".to_owned(), "sized-v-10".to_owned()];
        assert_eq!(selected_names(None).0, Ok(all.clone()));
        assert_eq!(selected_names(Some("v-1")).0, Ok(all.clone()));
        assert_eq!(selected_names(Some("sized-v-1")).0, Ok(all[..1].to_vec()));
        let (none, stderr) = selected_names(Some("v-4"));
        assert_eq!(none, Err(exit::NOTHING_SELECTED));
        assert_eq!(
            stderr,
            "error: no run matches v-4\n help: available runs: sized-v-1, sized-v-10\n"
        );
    }

    #[test]
    fn missing_path_is_a_usage_error() {
        let (ui, captured) = trialnet_testutil::capture(Ui::with_streams);
        let paths = [PathBuf::from("no/such.toml")];
        let none = LoadArgs::default().load(&paths, BackendKind::Local, None, &ui);
        assert_eq!(none.unwrap_err().print(&ui), exit::USAGE);
        assert!(captured.err().contains("no such file or directory: no/such.toml"));
    }
}
