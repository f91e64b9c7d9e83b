//! Rewrites a scenario so that a copy of its text means the same as its file.

use std::path::Path;

use toml::de::{DeTable, DeValue};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table};
use trialnet_chain::ChainSet;
use trialnet_model::Plan;

use crate::compose::bases::Paths;
use crate::compose::params::Assignments;
use crate::compose::{self, default_name};
use crate::source::Source;
use crate::{paths, raw};

/// Returns a text that means the same as the scenario in the file `name`, but does not depend on its directory, its
/// base files or the command line. Returns `None` if `text` already is such a text, or is invalid.
pub(crate) fn to_standalone_text(name: &str, text: &str, assignments: &Assignments) -> Option<String> {
    let source = Source::new(name, text);
    if !is_composed(text) {
        return paths::resolve(text, &source.resolve(".", &(0..0)));
    }
    let root = compose::read_document(name, &source, assignments, Paths::Absolute, &mut Vec::new())?;
    let merged = DocumentMut::from(to_ordered_table(&root)?).to_string();
    // Commands run in the directory of the file that has the steps.
    let steps = root.get("steps").map_or(0..0, toml::Spanned::span);
    Some(paths::resolve(&merged, &source.resolve(".", &steps)).unwrap_or(merged))
}

/// Returns whether the scenario `text` depends on base files or has parameters.
fn is_composed(text: &str) -> bool {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    root.contains_key("extends") || root.contains_key("params")
}

/// Returns the `text` of the scenario `file` with its default name written out, so that a copy keeps that name.
pub(crate) fn with_name(file: &str, text: &str) -> String {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    if root.contains_key("name") || root.contains_key("extends") {
        return text.to_owned();
    }
    // Editors look for the schema in the first line.
    let header = text
        .split_inclusive('\n')
        .next()
        .filter(|line| line.starts_with("#:schema"));
    let (header, rest) = text.split_at(header.map_or(0, str::len));
    format!("{header}name = \"{}\"\n{rest}", default_name(Path::new(file)))
}

/// Returns the text of a standalone scenario file, without comments, for the `[matrix]` combination that `run` was
/// built from. Its groups are in their long form. Returns `None` if `text` already is such a text, or has no such
/// combination.
#[must_use]
pub fn text_of_run(text: &str, run: &Plan, chains: &ChainSet) -> Option<String> {
    let mut problems = Vec::new();
    let mut root = raw::parse_document(text, &mut problems)?;
    let has_short_groups = raw::expand_validators(&mut root) || raw::add_default_roles(&mut root.clone());
    if !(has_short_groups || root.contains_key("matrix") || root.contains_key("params")) {
        return None;
    }
    let seed = (!run.matrix.contains_key("seed")).then_some(run.seed);
    let cases = raw::cases(root, seed, &mut problems);
    let mut case = cases.into_iter().find(|case| case.values == run.matrix)?;
    compose::complete_case(&mut case, chains).ok()?;
    Some(DocumentMut::from(to_ordered_table(&case.root)?).to_string())
}

/// Converts a parsed table for writing. The keys stay in file order, which matters for networks and groups.
fn to_ordered_table(parsed: &DeTable<'_>) -> Option<Table> {
    let mut entries: Vec<_> = parsed.iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut table = Table::new();
    table.set_implicit(!entries.is_empty());
    for (key, value) in entries {
        let name: &str = key.get_ref();
        let item = match value.get_ref() {
            DeValue::Table(inner) => Item::Table(to_ordered_table(inner)?),
            DeValue::Array(list) if !list.is_empty() && list.iter().all(|one| one.get_ref().is_table()) => {
                let mut tables = ArrayOfTables::new();
                for element in list.iter() {
                    tables.push(to_ordered_table(element.get_ref().as_table()?)?);
                }
                Item::ArrayOfTables(tables)
            }
            other => {
                let text = toml::Value::try_from(raw::to_json(other)).ok()?.to_string();
                text.parse::<Item>().ok()?
            }
        };
        table.insert(name, item);
    }
    Some(table)
}
