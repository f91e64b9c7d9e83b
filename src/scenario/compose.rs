//! Builds the TOML document of each run from a scenario's base files, its parameters and its `[matrix]`.
//!
//! Values keep their spans, so diagnostics point into the file that has the problem.

pub(crate) mod bases;
pub(crate) mod merge;
mod outcome;
pub(crate) mod params;
mod substitute;
#[cfg(test)]
mod tests;

use toml::de::DeTable;

use self::params::Assignments;
use crate::diag::Problem;
use crate::raw::{self, Case};
use crate::source::Source;

/// Parses a scenario and its base files, and gives the parameters their values from `assignments` and the environment.
/// Returns `None` after an error.
pub(crate) fn read_document<'a>(
    name: &str,
    source: &'a Source,
    assignments: &Assignments,
    paths: bases::Paths,
    out: &mut Vec<Problem>,
) -> Option<DeTable<'a>> {
    let mut root = bases::read_scenario(name, source, paths, out)?;
    params::assign(&mut root, assignments, out);
    out.is_empty().then_some(root)
}

/// Inserts the parameters of one run into its document, and selects its outcome.
pub(crate) fn complete_case(case: &mut Case<'_>) -> Result<(), Vec<Problem>> {
    let mut problems = Vec::new();
    let values = params::read_values(&case.root, &mut problems);
    if problems.is_empty() {
        substitute::substitute(&mut case.root, &values, &mut problems);
        outcome::select(case, &values, &mut problems);
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Returns whether the scenario `text` depends on base files or has parameters.
pub(crate) fn is_composed(text: &str) -> bool {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    root.contains_key("extends") || root.contains_key("params")
}
