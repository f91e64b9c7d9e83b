//! The runs in the files that `run` and `list` are given. A file is validated only if one of its runs is to start.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use trialnet_model::BackendKind;
use trialnet_report::exit;
use trialnet_report::suite::FailedRun;
use trialnet_report::ui::Ui;
use trialnet_scenario::{LoadedScenario, RunOutline, load_file_text, outline, read_source};

use super::scenarios::{FileRun, LoadArgs, find_files};
use crate::error::{CommandError, Result};

pub(super) struct Catalog<'a> {
    pub(super) args: &'a LoadArgs,
    /// The value of `--seed`.
    seed: Option<u64>,
    pub(super) files: Vec<ScenarioFile>,
}

pub(super) struct ScenarioFile {
    pub(super) path: PathBuf,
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
}

impl<'a> Catalog<'a> {
    /// Reads the scenario files under `paths`.
    pub(super) fn read(paths: &[PathBuf], args: &'a LoadArgs, seed: Option<u64>, ui: &Ui) -> Result<Self> {
        let mut files = Vec::new();
        for path in find_files(paths, ui)? {
            let mut file = ScenarioFile {
                text: read_source(&path).ok(),
                path,
                runs: Vec::new(),
            };
            file.runs = file.outline(args, seed);
            files.push(file);
        }
        Ok(Self { args, seed, files })
    }

    /// Fails if the runs of a file are unknown, because they might be selected, and prints its problems. Also
    /// rejects a `--set` that no file has a parameter for.
    pub(super) fn require_complete(&self, backend: BackendKind, ui: &Ui) -> Result<()> {
        if self.files.iter().all(|file| !file.runs.is_empty()) {
            let runs = self.files.iter().flat_map(|file| &file.runs);
            return self.args.check_assigned_names(runs.flat_map(|run| &run.params));
        }
        for file in self.files.iter().filter(|file| file.runs.is_empty()) {
            self.load_file(file, backend, self.seed, ui);
        }
        Err(CommandError::already_printed(exit::SCENARIO_INVALID))
    }

    pub(super) fn all_runs(&self) -> Vec<Candidate<'_>> {
        let mut all = Vec::new();
        for file in &self.files {
            for run in file.runs.iter().cloned() {
                let seed = self.seed;
                all.push(Candidate { file, run, seed });
            }
        }
        all
    }

    /// Returns the runs that repeat `failed`, with its seed unless `--seed` is given. There are several only if their
    /// files have the same `name`, and `failed` names no file that exists.
    pub(super) fn find(&self, failed: &FailedRun) -> Vec<Candidate<'_>> {
        let real_path = failed.file.as_ref().and_then(|path| path.canonicalize().ok());
        let mut found = Vec::new();
        for file in &self.files {
            if !file.runs.iter().any(|run| failed.name.starts_with(&run.scenario))
                || real_path.is_some() && file.path.canonicalize().ok() != real_path
            {
                continue;
            }
            // A seed of a `[matrix]` is part of the run's name, and another seed would remove that part.
            for seed in [self.seed.or(failed.seed), None] {
                let mut runs = file.outline(self.args, seed).into_iter();
                if let Some(run) = runs.find(|run| run.name == failed.name) {
                    found.push(Candidate { file, run, seed });
                    break;
                }
            }
        }
        found
    }

    /// Validates the files of `runs`, and returns those runs in the same order. Prints the diagnostics of all files
    /// before it fails because of an invalid one.
    pub(super) fn load(&self, runs: &[&Candidate<'_>], backend: BackendKind, ui: &Ui) -> Result<Vec<FileRun>> {
        let mut files = BTreeMap::<(&Path, Option<u64>), _>::new();
        let mut loaded = Vec::new();
        for Candidate { file, run, seed } in runs {
            let of_file = match files.entry((&file.path, *seed)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.load_file(file, backend, *seed, ui)),
            };
            if let Some(scenario) = of_file.get(run.position) {
                loaded.push((file.path.clone(), scenario.clone()));
            }
        }
        if loaded.len() < runs.len() {
            return Err(CommandError::already_printed(exit::SCENARIO_INVALID));
        }
        Ok(loaded)
    }

    /// Validates a file and prints its problems. Returns its runs, or none if it is invalid.
    fn load_file(&self, file: &ScenarioFile, backend: BackendKind, seed: Option<u64>, ui: &Ui) -> Vec<LoadedScenario> {
        let options = trialnet_run::validation_options(backend, seed);
        let runs = match &file.text {
            Some(text) => {
                let runs = load_file_text(&file.path, text, &self.args.inputs(), &options);
                self.args.report_diagnostics(runs, ui)
            }
            None => self.args.load_file(&file.path, backend, seed, ui),
        };
        runs.unwrap_or_else(|error| {
            error.print(ui);
            Vec::new()
        })
    }
}

impl ScenarioFile {
    fn outline(&self, args: &LoadArgs, seed: Option<u64>) -> Vec<RunOutline> {
        let text = self.text.as_deref().unwrap_or_default();
        outline(&self.path, text, &args.params.assignments(), seed).unwrap_or_default()
    }
}
