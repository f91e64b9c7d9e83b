//! Builds the TOML document of each run from a scenario's base files, its parameters and its `[matrix]`.
//!
//! Values keep their spans, so diagnostics point into the file that has the problem.

pub(crate) mod bases;
pub(crate) mod edit;
pub(crate) mod installed;
pub(crate) mod listing;
pub(crate) mod merge;
mod origin;
mod outcome;
pub(crate) mod params;
pub(crate) mod substitute;
#[cfg(test)]
mod tests;

use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_chain::ChainSet;

use self::origin::relocate;
use self::params::Assignments;
use crate::diag::Problem;
use crate::names::{MAX_SCENARIO_NAME, suggest_name};
use crate::paths::make_paths_absolute;
use crate::raw::{self, Case};
use crate::source::Source;

/// How the relative paths in a scenario and its base files are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Paths {
    AsWritten,
    /// Each starts at the directory of the file that contains it.
    Absolute,
}

/// Parses the first file of `source` and its base files, and gives the parameters their values from `assignments` and
/// the environment. Returns `None` after an error.
pub(crate) fn read_document<'a>(
    source: &'a Source,
    assignments: &Assignments,
    paths: Paths,
    out: &mut Vec<Problem>,
) -> Option<DeTable<'a>> {
    let mut root = bases::read_scenario(source, out)?;
    if !root.contains_key("name") {
        let default = DeValue::String(default_name(Path::new(source.name())).into());
        root.insert(Spanned::new(0..0, "name".into()), Spanned::new(0..0, default));
    }
    // This comes first, because `assign` loses the spans that tell which file has set a parameter's default.
    if paths == Paths::Absolute {
        relocate(&mut root, source, &std::env::current_dir().unwrap_or_default());
        make_paths_absolute(&mut root, source);
    }
    params::assign(&mut root, assignments, out);
    if !out.is_empty() {
        return None;
    }
    // An assigned list may have further paths.
    if paths == Paths::Absolute {
        make_paths_absolute(&mut root, source);
    }
    Some(root)
}

/// Returns the name of a scenario that sets none: that of its file, without the characters that a name cannot have.
#[must_use]
pub fn default_name(file: &Path) -> String {
    let name = suggest_name(
        &file.file_stem().unwrap_or_default().to_string_lossy(),
        MAX_SCENARIO_NAME,
    );
    if name.is_empty() { "scenario".to_owned() } else { name }
}

/// Inserts the parameters, the default roles, the networks' own versions and the differing groups of one run into its
/// document, and selects its outcome.
pub(crate) fn complete_case(case: &mut Case<'_>, chains: &ChainSet) -> Result<(), Vec<Problem>> {
    raw::add_default_roles(&mut case.root);
    let mut problems = Vec::new();
    let values = params::read_values(&case.root, &mut problems);
    if problems.is_empty() {
        substitute::substitute(&mut case.root, &values, &mut problems);
        raw::inherit_settings(&mut case.root);
        raw::expand_programs(&mut case.root);
        outcome::select(case, &values, &mut problems);
        raw::add_differing_groups(&mut case.root, chains, &mut problems);
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}
