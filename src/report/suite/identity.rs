//! What a journal records about each selected run, so that it can be recognized and repeated.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_files::find_project_root;
use trialnet_model::BackendKind;

use crate::run_dir::{portable_path, relative_path};
use crate::text::prefixed;

/// The SHA-256 checksum of each binary, image and included file of a run, by its name or path.
pub type Checksums = BTreeMap<String, String>;

/// Everything that selects one run of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunIdentity {
    /// The scenario's name, with the run's `[matrix]` values.
    pub name: String,
    /// The scenario file, as the command line has led to it; empty if it is unknown.
    pub file: String,
    /// The current directory of the command, at which `file` and the given paths start; empty if it is unknown.
    pub directory: String,
    /// Whether another of the command's files has a run with this name.
    pub has_namesake: bool,
    /// Whether another of the command's runs has the same content and parameters.
    pub has_twin: bool,
    /// The SHA-256 checksum of the composed scenario, without its name and its parameters; `None` if it is unknown.
    pub hash: Option<String>,
    /// The parameters by name, without the secret ones and those of the `[matrix]`.
    pub params: BTreeMap<String, RunParameter>,
    /// `None` if it is unknown.
    pub backend: Option<BackendKind>,
    /// `None` if the run is skipped, or in another shard.
    pub seed: Option<u64>,
}

/// The value of a parameter in one run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunParameter {
    /// The text that `--set` takes. A given path below the current directory is relative, and a credential is masked.
    pub value: String,
    /// Whether the value comes from `--set` or the environment, and not from the scenario.
    pub is_given: bool,
}

/// The parts of a [`RunIdentity`] that two runs share if they are the same. A fix may change the scenario or a binary,
/// so neither is a part.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RunKey {
    file: PathBuf,
    name: String,
    params: Vec<(String, String)>,
    backend: Option<&'static str>,
    pub(super) seed: Option<u64>,
}

impl RunIdentity {
    pub(super) fn key(&self) -> RunKey {
        let file = relative_path(Path::new(&self.file));
        let params = self.params.iter();
        RunKey {
            file: file.components().filter(|part| *part != Component::CurDir).collect(),
            name: self.name.clone(),
            params: params
                .map(|(name, param)| (name.clone(), param.value.clone()))
                .collect(),
            backend: self.backend.map(BackendKind::as_str),
            seed: self.seed,
        }
    }

    /// Makes the relative paths start at the `current` directory, if the run was started elsewhere in its project. In
    /// another checkout, they stay as they are.
    pub fn move_to(&mut self, current: &Path) {
        let old = PathBuf::from(&self.directory);
        let is_in_project =
            old.is_absolute() && (current.starts_with(&old) || find_project_root(&old) == find_project_root(current));
        if old == current || !is_in_project {
            return;
        }
        let resolve = |path: &str| old.join(path).components().collect::<PathBuf>().display().to_string();
        self.file = resolve(&self.file);
        for param in self.params.values_mut() {
            if param.is_given && param.value.starts_with("./") {
                param.value = portable_path(&resolve(&param.value));
            }
        }
        self.directory = current.display().to_string();
    }

    /// Returns the name, with the file if that is needed to tell runs apart.
    #[must_use]
    pub fn label(&self) -> String {
        format!(
            "{}{}",
            self.name,
            prefixed(" in ", self.has_namesake.then_some(&self.file))
        )
    }
}

/// A run that the command line has selected, for this shard or for another one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SelectedRun {
    /// What the run is.
    pub identity: RunIdentity,
    /// The number of the shard that has the run; 1 in a suite that is not split.
    pub shard: usize,
    /// From 1; `None` if the suite runs each scenario once.
    pub repetition: Option<usize>,
    /// Whether the label has the seed, because `--failed` repeats the scenario with several.
    #[serde(default)]
    pub shows_seed: bool,
    /// Why the run is skipped; `None` if it is not.
    pub skip: Option<String>,
    /// The earlier failures that this run stands for, although its name, its file or a default may have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeats: Vec<RunIdentity>,
}

impl SelectedRun {
    /// Returns the name under which reports show the run, such as `kill in a/kill.toml #2`.
    #[must_use]
    pub fn label(&self) -> String {
        let seed = prefixed(" with seed ", self.identity.seed.filter(|_| self.shows_seed));
        format!("{}{seed}{}", self.identity.label(), prefixed(" #", self.repetition))
    }
}
