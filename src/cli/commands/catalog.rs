//! The runs in the files that `run` and `list` are given. A file is validated only if one of its runs is to start.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use trialnet_model::BackendKind;
use trialnet_report::exit;
use trialnet_report::run_dir::portable_path;
use trialnet_report::suite::{Failure, RunIdentity, RunParameter};
use trialnet_report::ui::Ui;
use trialnet_scenario::{Assignments, Inputs, LoadedScenario, RunOutline, load_file_text, outline, read_source};
use trialnet_secrets as secrets;

use super::scenarios::{FileRun, LoadArgs, find_files};
use crate::error::{CommandError, Result};

pub(super) struct Catalog<'a> {
    pub(super) args: &'a LoadArgs,
    /// The files and directories on the command line.
    pub(super) paths: &'a [PathBuf],
    /// The value of `--seed`.
    pub(super) seed: Option<u64>,
    /// The backend that the command line selects, if it does.
    pub(super) backend: Option<BackendKind>,
    pub(super) files: Vec<ScenarioFile>,
    /// How many of the files have a run of each name.
    name_counts: BTreeMap<String, usize>,
    /// How many runs have each [`content_of`].
    content_counts: BTreeMap<Vec<String>, usize>,
}

pub(super) struct ScenarioFile {
    pub(super) path: PathBuf,
    /// The canonical path; `None` for a pipe.
    pub(super) real_path: Option<PathBuf>,
    /// The content, which a pipe gives only once; `None` if the file is unreadable.
    pub(super) text: Option<String>,
    /// Empty if a mistake hides the runs.
    pub(super) runs: Vec<RunOutline>,
}

/// A run that can be selected.
pub(super) struct Candidate<'a> {
    pub(super) file: &'a ScenarioFile,
    pub(super) run: RunOutline,
    /// The seed that replaces the file's.
    pub(super) seed: Option<u64>,
    pub(super) backend: BackendKind,
    pub(super) assignments: Assignments,
    /// The failures that a pass of this run ends.
    pub(super) repeats: Vec<Failure>,
    /// How the run differs from its command line, or from the failure for which it was selected.
    pub(super) notes: Vec<String>,
}

impl<'a> Catalog<'a> {
    /// Reads the scenario files under `paths`.
    pub(super) fn read(
        paths: &'a [PathBuf],
        args: &'a LoadArgs,
        seed: Option<u64>,
        backend: Option<BackendKind>,
        ui: &Ui,
    ) -> Result<Self> {
        let mut files = Vec::new();
        let mut name_counts = BTreeMap::new();
        let mut content_counts = BTreeMap::new();
        for path in find_files(paths, ui)? {
            let mut file = ScenarioFile {
                text: read_source(&path).ok(),
                real_path: path.canonicalize().ok(),
                path,
                runs: Vec::new(),
            };
            file.runs = file.outline(&args.params.assignments(), seed);
            for run in &file.runs {
                *name_counts.entry(run.name.clone()).or_default() += 1;
                *content_counts.entry(content_of(run)).or_default() += 1;
            }
            files.push(file);
        }
        Ok(Self {
            args,
            paths,
            seed,
            backend,
            files,
            name_counts,
            content_counts,
        })
    }

    /// Fails if the runs of a file are unknown, because they might be selected, and prints its problems. Also
    /// rejects a `--set` that no file has a parameter for.
    pub(super) fn require_complete(&self, ui: &Ui) -> Result<()> {
        if self.files.iter().all(|file| !file.runs.is_empty()) {
            let runs = self.files.iter().flat_map(|file| &file.runs);
            return self.args.check_assigned_names(runs.flat_map(|run| &run.params));
        }
        let options = trialnet_run::validation_options(self.backend.unwrap_or_default(), self.seed);
        for file in self.files.iter().filter(|file| file.runs.is_empty()) {
            self.load_file(file, &self.args.inputs(), &options, ui);
        }
        Err(CommandError::already_printed(exit::SCENARIO_INVALID))
    }

    pub(super) fn all_runs(&self) -> Vec<Candidate<'_>> {
        let mut all = Vec::new();
        for file in &self.files {
            for run in file.runs.iter().cloned() {
                all.push(Candidate {
                    file,
                    run,
                    seed: self.seed,
                    backend: self.backend.unwrap_or_default(),
                    assignments: self.args.params.assignments(),
                    repeats: Vec::new(),
                    notes: Vec::new(),
                });
            }
        }
        all
    }

    /// Returns what the journal records about a run. The seed is known only once the run has been loaded.
    pub(super) fn identify(&self, Candidate { file, run, backend, .. }: &Candidate<'_>) -> RunIdentity {
        let mut params = BTreeMap::new();
        for (name, param) in &run.values {
            let value = secrets::current().mask_str(&portable_path(&param.text)).into_owned();
            let is_given = param.is_given;
            params.insert(name.clone(), RunParameter { value, is_given });
        }
        RunIdentity {
            name: run.name.clone(),
            file: file.path.to_string_lossy().into_owned(),
            directory: std::env::current_dir().unwrap_or_default().display().to_string(),
            has_namesake: self.name_counts.get(&run.name).is_some_and(|files| *files > 1),
            has_twin: self.content_counts.get(&content_of(run)).is_some_and(|runs| *runs > 1),
            hash: Some(run.hash.clone()),
            params,
            backend: Some(*backend),
            seed: None,
        }
    }

    /// Validates the files of `runs`, and returns those runs in the same order. Prints the diagnostics of all files
    /// before it fails because of an invalid one.
    pub(super) fn load(&self, runs: &[&Candidate<'_>], ui: &Ui) -> Result<Vec<FileRun>> {
        let mut files = BTreeMap::<(&Path, Option<u64>, &str, &Assignments), _>::new();
        let mut loaded = Vec::new();
        for run in runs {
            let of_file = match files.entry((&run.file.path, run.seed, run.backend.as_str(), &run.assignments)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let inputs = Inputs {
                        assignments: run.assignments.clone(),
                        ..self.args.inputs()
                    };
                    let options = trialnet_run::validation_options(run.backend, run.seed);
                    entry.insert(self.load_file(run.file, &inputs, &options, ui))
                }
            };
            if let Some(scenario) = of_file.get(run.run.position) {
                loaded.push((run.file.path.clone(), scenario.clone()));
            }
        }
        if loaded.len() < runs.len() {
            return Err(CommandError::already_printed(exit::SCENARIO_INVALID));
        }
        Ok(loaded)
    }

    /// Validates a file and prints its problems. Returns its runs, or none if it is invalid.
    fn load_file(
        &self,
        file: &ScenarioFile,
        inputs: &Inputs,
        options: &trialnet_scenario::Options,
        ui: &Ui,
    ) -> Vec<LoadedScenario> {
        let runs = match &file.text {
            Some(text) => load_file_text(&file.path, text, inputs, options),
            None => trialnet_scenario::load_file_with(&file.path, inputs, options),
        };
        self.args.report_diagnostics(runs, ui).unwrap_or_else(|error| {
            error.print(ui);
            Vec::new()
        })
    }
}

/// Returns the hash of a run and the values of its parameters.
fn content_of(run: &RunOutline) -> Vec<String> {
    let values = run.values.iter().map(|(name, value)| format!("{name}={}", value.text));
    [run.hash.clone()].into_iter().chain(values).collect()
}

impl ScenarioFile {
    pub(super) fn outline(&self, assignments: &Assignments, seed: Option<u64>) -> Vec<RunOutline> {
        let text = self.text.as_deref().unwrap_or_default();
        outline(&self.path, text, assignments, seed).unwrap_or_default()
    }
}
