//! Loads a scenario from a file or a text. It is parsed, completed with the [`Inputs`] and compiled once, and then its
//! text is written for the copy that a run stores.

#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use toml::de::DeTable;
use toml_edit::DocumentMut;
use trialnet_files::text::normalize;
use trialnet_model::codes::scenario as code;

use crate::compile::{LoadedScenario, compile};
use crate::compose::installed::{FindVersion, choose_versions};
use crate::compose::params::Assignments;
use crate::compose::{self, Paths, edit};
use crate::diag::{Diagnostics, Problem};
use crate::document::standalone::{self, Additions};
use crate::error_example::add_examples;
use crate::is_definition;
use crate::options::Options;
use crate::paths::find_command_directory;
use crate::source::{Source, read_source};
use crate::validate::network::cluster::find_cluster_file;

/// The file name under which diagnostics show the values that come from the [`Inputs`].
const INPUTS_NAME: &str = "the command line";

/// What the command line and the host add to a scenario. It becomes part of the stored text, so sessions, repetitions
/// and shrunk scenarios keep it.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The values of parameters. Names that the scenario does not declare are ignored.
    pub assignments: Assignments,
    /// The file with the Kubernetes settings, in place of the scenario's `cluster.file`.
    pub cluster_file: Option<PathBuf>,
    /// Finds the version for a network that wants no particular one; `None` for the default version of its chain.
    pub find_version: Option<FindVersion>,
    /// Whether further steps will come from elsewhere, so that the scenario's own need not start all of its nodes.
    pub has_more_steps: bool,
}

/// Reads and validates a scenario file that has a single run.
///
/// # Errors
/// All problems in the file. A `[matrix]` with several runs is also an error; use [`load_all`] for such files.
pub fn load(path: &Path, options: &Options) -> Result<LoadedScenario, Diagnostics> {
    single_run(&path.display().to_string(), load_all(path, options)?)
}

/// Reads and validates a scenario file. Returns its single run, or one run per `[matrix]` combination. Relative paths
/// in the file resolve from its directory.
///
/// # Errors
/// All problems in all runs.
pub fn load_all(path: &Path, options: &Options) -> Result<Vec<LoadedScenario>, Diagnostics> {
    load_file_with(path, &Inputs::default(), options)
}

/// Like [`load_all`], with further `inputs`.
///
/// # Errors
/// All problems in all runs, and in the cluster file.
pub fn load_file_with(path: &Path, inputs: &Inputs, options: &Options) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let name = path.display().to_string();
    let text = read_source(path).map_err(|reason| reject_file(&name, &reason))?;
    load_file_text(path, &text, inputs, options)
}

/// Like [`load_file_with`], for a file whose `text` has been read with [`read_source`].
///
/// # Errors
/// All problems in all runs, and in the cluster file.
pub fn load_file_text(
    path: &Path,
    text: &str,
    inputs: &Inputs,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let source = Source::new(&path.display().to_string(), text);
    load_source(&source, Paths::Absolute, inputs, options)
}

/// Validates the text of a scenario. Returns its single run, or one run per `[matrix]` combination. `name` is the file
/// name shown in diagnostics; if it is the path of a file, included files are found from its directory.
///
/// # Errors
/// All problems in all runs.
pub fn load_all_text(name: &str, text: &str, options: &Options) -> Result<Vec<LoadedScenario>, Diagnostics> {
    load_text_with(name, text, &Inputs::default(), options)
}

/// Like [`load_all_text`], with further `inputs`.
///
/// # Errors
/// All problems in all runs, and in the cluster file.
pub fn load_text_with(
    name: &str,
    text: &str,
    inputs: &Inputs,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    load_source(&Source::new(name, &normalize(text)), Paths::AsWritten, inputs, options)
}

/// Returns the only one of the `runs` of the scenario `name`.
///
/// # Errors
/// If its `[matrix]` has several.
pub fn single_run(name: &str, mut runs: Vec<LoadedScenario>) -> Result<LoadedScenario, Diagnostics> {
    if runs.len() == 1 {
        return Ok(runs.remove(0));
    }
    let message = format!(
        "`[matrix]` expands to {} runs, but this command requires exactly one",
        runs.len()
    );
    let problem = Problem::new(code::MATRIX, &(0..0), message).label("several runs");
    let text = runs.last().map_or("", |run| run.text.as_str());
    Err(Diagnostics::new(name, text, vec![problem.help("remove `[matrix]`")]))
}

fn load_source(
    source: &Source,
    paths: Paths,
    inputs: &Inputs,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    if let Some(problem) = explain_other_content(source) {
        return Err(source.diagnose(vec![problem]));
    }
    let mut problems = Vec::new();
    let Some(mut root) = compose::read_document(source, &inputs.assignments, paths, &mut problems) else {
        return Err(source.diagnose(problems));
    };
    let additions = find_additions(&root, source, paths, inputs, options);
    edit::apply(&mut root, &additions.to_edits(), &[], source, INPUTS_NAME);
    let compiled = compile(root.clone(), source, options).map_err(|errors| add_examples(errors, None))?;
    Ok(compiled.into_runs(&standalone::write(source, &root, paths, &additions)))
}

fn find_additions(root: &DeTable<'_>, source: &Source, paths: Paths, inputs: &Inputs, options: &Options) -> Additions {
    let mut additions = Additions {
        has_prepare: inputs.has_more_steps && !root.contains_key("prepare"),
        ..Additions::default()
    };
    if paths == Paths::Absolute
        && let Some(directory) = find_command_directory(root, source)
    {
        additions.command_directory = directory.into_os_string().into_string().ok();
    }
    // An invalid `[cluster]` stays, so that validation reports it.
    if let Some(file) = &inputs.cluster_file
        && (!root.contains_key("cluster") || find_cluster_file(root).is_some())
    {
        let file = std::path::absolute(file).unwrap_or_else(|_| file.clone());
        additions.cluster_file = Some(file.display().to_string());
    }
    // The stored text must have the version too, so it must be one that `toml_edit` can edit.
    if let Some(find) = inputs.find_version
        && source.text().parse::<DocumentMut>().is_ok()
    {
        additions.versions = choose_versions(root, options, find);
    }
    additions
}

fn reject_file(name: &str, reason: &io::Error) -> Diagnostics {
    let help = match reason.kind() {
        ErrorKind::InvalidData => "convert it in your editor, or with `iconv -f ENCODING -t UTF-8`",
        ErrorKind::FileTooLarge => "move long texts into files of their own, and name those with `from`",
        _ => "check the path, or create a scenario with `trialnet init FILE`",
    };
    let problem = Problem::new(code::UNREADABLE, &(0..0), format!("cannot read the file: {reason}"));
    Diagnostics::new(name, "", vec![problem.label("unreadable").help(help)])
}

/// Returns the problem of a file that is empty or a chain definition.
fn explain_other_content(source: &Source) -> Option<Problem> {
    if source.text().trim().is_empty() {
        let problem = Problem::new(code::MISSING_KEY, &(0..0), "the file is empty");
        let help = "create a scenario with `trialnet init FILE`";
        return Some(problem.label("empty file").help(help));
    }
    let name = source.name();
    if is_definition(Path::new(name), source.text()) {
        let message = "this file is a chain definition, not a scenario";
        let problem = Problem::new(code::DEFINITION, &(0..0), message);
        let help = format!("test it with `trialnet chain check {name}`, or name it in a scenario's `network.chain`");
        return Some(problem.label("chain definition").help(help));
    }
    None
}
