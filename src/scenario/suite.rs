//! Finds the base files that a suite does not run by themselves.
//!
//! A valid base is a test of its own only if it has steps or a chaos schedule.
//!
//! An invalid base is only incomplete if a scenario that extends it inherits every part that has an error, because the
//! validation of that scenario then decides about those parts. An error in a part that it replaces would go unnoticed.

use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};
use trialnet_chain::ChainSet;
use trialnet_files::text::{self, MAX_TOML};
use trialnet_model::BackendKind;
use trialnet_model::codes::scenario as code;

use crate::compile::build_plan;
use crate::compose::bases::{extend_services, read_lineage, read_scenario};
use crate::diag::Span;
use crate::source::Source;
use crate::{Diagnostics, Options, Severity, load_all_text, raw};

/// Returns the canonical paths of the files that the scenario in `file` and its services extend, and that are not
/// tests: those that test nothing, and those without a `name` that the scenario completes.
#[must_use]
pub fn find_bases(file: &Path, chains: &'static ChainSet) -> Vec<PathBuf> {
    let name = file.display().to_string();
    let source = Source::new(&name, &text::read(file, MAX_TOML).unwrap_or_default());
    let Some(root) = read_scenario(&source, &mut Vec::new()) else {
        return Vec::new();
    };
    let lineage = read_lineage(&source, &mut Vec::new()).unwrap_or_default();

    let known_files = source.included_paths().len();
    let mut bases = Vec::new();
    if extend_services(&mut root.clone(), &source, chains).is_ok() {
        bases = source.included_paths().split_off(known_files);
    }
    let extension = Extension {
        source: &source,
        root,
        chains,
    };
    let mut has_steps = false;
    for (name, text) in lineage.iter().skip(1).rev() {
        let keys = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
        // A base inherits the steps of its own bases.
        has_steps |= keys.contains_key("steps");
        let is_base = match extension.check_base(name, text) {
            Base::Valid { has_chaos } => !has_steps && !has_chaos,
            Base::Incomplete => !keys.contains_key("name"),
            Base::Invalid => false,
        };
        if is_base {
            bases.push(name.into());
        }
    }
    bases.iter().filter_map(|base| base.canonicalize().ok()).collect()
}

/// The result of validating a base file by itself.
enum Base {
    /// It is valid on at least one backend.
    Valid {
        has_chaos: bool,
    },
    /// It is invalid on every backend, but on one of them only incomplete.
    Incomplete,
    Invalid,
}

/// A scenario that is merged with its base files.
struct Extension<'a> {
    source: &'a Source,
    root: DeTable<'a>,
    chains: &'static ChainSet,
}

impl Extension<'_> {
    fn check_base(&self, name: &str, text: &str) -> Base {
        let mut is_incomplete = false;
        for backend in BackendKind::selectable() {
            let options = Options {
                seed: Some(0),
                backend,
                chains: self.chains,
            };
            match load_all_text(name, text, &options) {
                Ok(runs) => {
                    let mut networks = runs.iter().flat_map(|run| run.plan.networks());
                    let has_chaos = networks.any(|plan| plan.chaos.is_some());
                    return Base::Valid { has_chaos };
                }
                Err(diagnostics) => is_incomplete |= self.inherits_all(&diagnostics, &options),
            }
        }
        if is_incomplete { Base::Incomplete } else { Base::Invalid }
    }

    /// Returns whether the scenario has each part of a base that has an error.
    fn inherits_all(&self, diagnostics: &Diagnostics, options: &Options) -> bool {
        let mut errors = diagnostics
            .problems()
            .iter()
            .filter(|problem| problem.severity == Severity::Error);
        errors.all(|error| {
            let file = diagnostics.file_of(error).0;
            let lacks_table = error.code == code::MISSING_KEY && error.span.is_empty();
            lacks_table || self.has_span(&self.root, file, &error.span) || self.includes(file, options)
        })
    }

    /// Returns whether `table` has a key or a value that overlaps `span` of `file`.
    fn has_span(&self, table: &DeTable<'_>, file: &str, span: &Span) -> bool {
        table.iter().any(|(key, value)| {
            let is_in_value = match value.get_ref() {
                DeValue::Table(inner) => self.has_span(inner, file, span),
                // The span of a list of tables is only that of its first header.
                DeValue::Array(list) if !list.is_empty() => list.iter().any(|element| match element.get_ref() {
                    DeValue::Table(inner) if self.has_span(inner, file, span) => true,
                    _ => self.overlaps(&element.span(), file, span),
                }),
                _ => self.overlaps(&value.span(), file, span),
            };
            is_in_value || self.overlaps(&key.span(), file, span)
        })
    }

    fn overlaps(&self, own: &Span, file: &str, span: &Span) -> bool {
        let source = self.source.file_at(own);
        source.name() == file && own.start < source.start + span.end && source.start + span.start < own.end
    }

    /// Returns whether the scenario includes `file` as a whole, such as a chain definition or a template.
    fn includes(&self, file: &str, options: &Options) -> bool {
        let name = self.source.name();
        let source = Source::new(name, self.source.text());
        let root = read_scenario(&source, &mut Vec::new()).unwrap_or_default();
        let bases = source.included_paths().len();
        for case in raw::cases(root, None, &mut Vec::new()) {
            drop(build_plan(case, &source, 0, options));
        }
        source.included_paths()[bases..]
            .iter()
            .any(|path| path == Path::new(file))
    }
}
