//! Writes the text that is stored with a run. It means the same as the compiled scenario, but does not depend on the
//! file's directory, its base files or the command line.

use std::path::Path;

use serde::Serialize as _;
use toml::de::{DeTable, DeValue};
use toml_edit::ser::ValueSerializer;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table};
use trialnet_chain::ChainSet;
use trialnet_model::Plan;

use crate::compose::edit::Edit;
use crate::compose::installed::InstalledVersion;
use crate::compose::{self, Paths, default_name};
use crate::paths::write_absolute_paths;
use crate::raw;
use crate::source::Source;
use crate::validate::network::cluster::find_cluster_file;

/// What loading adds to a scenario file.
#[derive(Default)]
pub(crate) struct Additions {
    /// The directory in which commands run.
    pub(crate) command_directory: Option<String>,
    /// The absolute path of the cluster file.
    pub(crate) cluster_file: Option<String>,
    /// Whether the scenario gets an empty `[prepare]`.
    pub(crate) has_prepare: bool,
    pub(crate) versions: Vec<InstalledVersion>,
}

impl Additions {
    /// Returns the additions as changes to the parsed scenario.
    pub(crate) fn to_edits(&self) -> Vec<Edit> {
        let mut edits = Vec::new();
        if let Some(directory) = &self.command_directory {
            edits.push(Edit::set(&["commands", "directory"], directory));
        }
        if let Some(file) = &self.cluster_file {
            edits.push(Edit::set(&["cluster", "file"], file));
        }
        if self.has_prepare {
            edits.push(Edit::set_empty_table(&["prepare"]));
        }
        for installed in &self.versions {
            edits.push(Edit::set(&installed.path(), &installed.version));
        }
        edits
    }

    /// Writes the additions into the `text` of a valid scenario. Only the versions need `toml_edit`, which rejects the
    /// integers that do not fit in 64 signed bits.
    fn write_into(&self, mut text: String) -> String {
        if let Some(directory) = &self.command_directory {
            append_table(&mut text, "commands", Table::from_iter([("directory", directory)]));
        }
        if let Some(file) = &self.cluster_file {
            let root = raw::parse_document(&text, &mut Vec::new()).unwrap_or_default();
            match find_cluster_file(&root) {
                Some(old) => text.replace_range(old.at, &toml::Value::from(file.as_str()).to_string()),
                None => append_table(&mut text, "cluster", Table::from_iter([("file", file)])),
            }
        }
        if self.has_prepare {
            append_table(&mut text, "prepare", Table::new());
        }
        if self.versions.is_empty() {
            return text;
        }
        let mut document: DocumentMut = text.parse().expect("only an editable text gets versions");
        for installed in &self.versions {
            let mut item = document.as_item_mut();
            for key in installed.path() {
                item = &mut item[key];
            }
            *item = toml_edit::value(&installed.version);
        }
        document.to_string()
    }
}

pub(super) fn append_table(text: &mut String, name: &str, table: Table) {
    let mut document = DocumentMut::new();
    document.insert(name, Item::Table(table));
    text.push('\n');
    text.push_str(&document.to_string());
}

/// Returns the stored text of the scenario in `source`, which was compiled from `root` with these `additions`. It keeps
/// the comments and the line numbers of a file that has neither base files nor parameters.
pub(crate) fn write(source: &Source, root: &DeTable<'_>, paths: Paths, additions: &Additions) -> String {
    let mut text = source.text().to_owned();
    if paths == Paths::Absolute {
        if is_composed(&text)
            && let Some(merged) = to_ordered_table(root)
        {
            return DocumentMut::from(merged).to_string();
        }
        text = write_absolute_paths(&text, "", &source.resolve(".", &(0..0)));
    }
    with_name(source.name(), &additions.write_into(text))
}

/// Returns whether the scenario `text` depends on base files, has parameters, or has paths that may have been moved.
fn is_composed(text: &str) -> bool {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    ["extends", "params", "origin"]
        .iter()
        .any(|key| root.contains_key(*key))
}

/// Returns the `text` of the scenario `file` with its default name written out, so that a copy keeps that name.
fn with_name(file: &str, text: &str) -> String {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    if root.contains_key("name") || root.contains_key("extends") {
        return text.to_owned();
    }
    let name = Table::from_iter([("name", default_name(Path::new(file)))]);
    insert_at_top(text, &name.to_string())
}

/// Returns the scenario `text` with further `lines` before its first key.
pub(super) fn insert_at_top(text: &str, lines: &str) -> String {
    // Editors look for the schema in the first line.
    let header = text
        .split_inclusive('\n')
        .next()
        .filter(|line| line.starts_with("#:schema"));
    let (header, rest) = text.split_at(header.map_or(0, str::len));
    format!("{header}{lines}{rest}")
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
                let value = raw::to_json(other).serialize(ValueSerializer::new());
                Item::Value(value.ok()?)
            }
        };
        table.insert(name, item);
    }
    Some(table)
}
