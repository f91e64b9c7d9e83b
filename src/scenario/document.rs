//! Derives a scenario from a loaded one, for sessions, `explore` and `shrink`.
//!
//! A [`Document`] can be compiled without being written: its changes are applied to the parsed original. Its text keeps
//! the comments and the order of the keys, which is also the order of networks and groups. The text of a loaded
//! scenario has no base files and no relative paths (see `standalone`), so the result is valid in any directory.

pub(crate) mod repeatable;
pub(crate) mod standalone;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::IntoDeserializer as _;
use serde::{Deserialize as _, Serialize as _};
use toml::de::DeTable;
pub use toml_edit::TomlError as ParseError;
use toml_edit::ser::ValueSerializer;
use toml_edit::{DocumentMut, InlineTable, Item, Table, Value};
use trialnet_chain::ChainSet;
use trialnet_model::verdict::Class;
use trialnet_model::{Plan, ScenarioPlan};

use crate::compile::{Compiled, LoadedScenario, compile};
use crate::compose::edit::{self, Edit, to_owned_path};
use crate::compose::params::Assignments;
use crate::compose::{Paths, read_document};
use crate::diag::Diagnostics;
use crate::options::Options;
use crate::source::Source;
use crate::step::{ChaosSpec, StepSpec};

/// A scenario with one run that is being edited. A `path` lists the TOML keys that lead from the top level to a value.
#[derive(Clone, Debug, Default)]
pub struct Document {
    /// The text before the edits.
    original: Arc<str>,
    /// The edits so far, for compiling.
    edits: Vec<Edit>,
    /// The text after the edits, for reading and writing.
    tables: DocumentMut,
    /// A seed that is too large for `tables`, whose integers are signed.
    large_seed: Option<u64>,
    /// The steps that follow those of `tables`. None has a table with a header.
    added_steps: Vec<Table>,
}

impl Document {
    /// Returns the `text` of a loaded scenario, reduced to the run that `plan` belongs to. Its groups are in their long
    /// form, and it has no `[matrix]` or `[params]` that could override an edit.
    ///
    /// # Errors
    /// If `text` is not TOML, or has an integer that does not fit in 64 signed bits.
    pub fn of_run(text: &str, plan: &Plan, chains: &ChainSet) -> Result<Self, ParseError> {
        let text = standalone::text_of_run(text, plan, chains).unwrap_or_else(|| text.to_owned());
        // The relative path of the schema would be wrong in another file.
        let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("#:schema"));
        let mut document: Self = lines.collect::<String>().parse()?;
        // A derived scenario is meant to be run.
        if document.tables.contains_key("skip") {
            document.remove(&["skip"]);
        }
        Ok(document)
    }

    /// Validates the scenario and returns its plan. `name` is the file name shown in diagnostics.
    ///
    /// # Errors
    /// All problems in the scenario.
    pub fn to_plan(&self, name: &str, options: &Options) -> Result<ScenarioPlan, Diagnostics> {
        let source = self.source(name);
        let mut compiled = self.compile(self.read(&source)?, &source, options)?;
        Ok(compiled.plans.swap_remove(0))
    }

    /// Like [`Self::to_plan`], but also writes the text.
    ///
    /// # Errors
    /// All problems in the scenario.
    pub fn load(&self, name: &str, options: &Options) -> Result<LoadedScenario, Diagnostics> {
        let source = self.source(name);
        let compiled = self.compile(self.read(&source)?, &source, options)?;
        Ok(compiled.into_runs(&self.to_string()).swap_remove(0))
    }

    /// Returns the files that are read when the scenario is validated, such as its chain definition.
    #[must_use]
    pub fn included_files(&self, options: &Options) -> Vec<PathBuf> {
        let source = self.source("the scenario");
        if let Ok(root) = self.read(&source) {
            // An incomplete scenario includes its files too.
            drop(self.compile(root, &source, options));
        }
        source.included_paths()
    }

    /// Returns the original text as the file `name`.
    pub(crate) fn source(&self, name: &str) -> Source {
        Source::new(name, &self.original)
    }

    /// Parses `source`, which comes from [`Self::source`], and applies the edits.
    pub(crate) fn read<'a>(&self, source: &'a Source) -> Result<DeTable<'a>, Diagnostics> {
        let mut problems = Vec::new();
        let Some(mut root) = read_document(source, &Assignments::new(), Paths::AsWritten, &mut problems) else {
            return Err(source.diagnose(problems));
        };
        edit::apply(&mut root, &self.edits, &self.added_steps, source, source.name());
        Ok(root)
    }

    /// Validates `root`, which comes from [`Self::read`].
    pub(crate) fn compile<'a>(
        &self,
        root: DeTable<'a>,
        source: &'a Source,
        options: &Options,
    ) -> Result<Compiled, Diagnostics> {
        let mut options = *options;
        options.seed = options.seed.or(self.large_seed);
        compile(root, source, &options)
    }

    /// Returns the value at `path`. Any part of the path may also be written as one quoted key, such as `"a.b"`.
    #[must_use]
    pub fn get(&self, path: &[&str]) -> Option<toml::Value> {
        let item = find(self.tables.as_item(), &path.join("."))?;
        let value = item.clone().into_value().ok()?;
        toml::Value::deserialize(value.into_deserializer()).ok()
    }

    /// Sets the value at `path`, and creates the tables that lead to it. Each table in a list gets its own line.
    pub fn set(&mut self, path: &[&str], value: impl Into<toml::Value>) {
        let value = value.into().serialize(ValueSerializer::new());
        let mut value = value.expect("both libraries have the same kinds of value");
        if let Value::Array(list) = &mut value
            && list.iter().any(Value::is_inline_table)
        {
            for element in list.iter_mut() {
                element.decor_mut().set_prefix("\n    ");
            }
            list.set_trailing_comma(true);
            list.set_trailing("\n");
        }
        self.insert(path, Item::Value(value));
    }

    /// Like [`Self::set`], but keeps an existing value.
    pub fn set_default(&mut self, path: &[&str], value: impl Into<toml::Value>) {
        if self.get(path).is_none() {
            self.set(path, value);
        }
    }

    /// Sets the `[chaos]` that applies only to the network of `plan`.
    pub fn set_chaos(&mut self, plan: &Plan, chaos: &ChaosSpec) {
        self.insert(&own_path(plan, &["chaos"]), Item::Table(chaos.to_table()));
    }

    /// Removes the value at `path`, if there is one.
    pub fn remove(&mut self, path: &[&str]) {
        let Some((last, parents)) = path.split_last() else {
            return;
        };
        self.edits.push(Edit::Remove(to_owned_path(path)));
        let mut table = self.tables.as_item_mut().as_table_like_mut();
        for key in parents {
            table = table.and_then(|table| table.get_mut(key)?.as_table_like_mut());
        }
        if let Some(table) = table {
            table.remove(last);
        }
    }

    /// Sets the top-level `seed`.
    pub fn set_seed(&mut self, seed: u64) {
        if let Ok(seed) = i64::try_from(seed) {
            self.large_seed = None;
            self.set(&["seed"], seed);
        } else {
            self.large_seed = Some(seed);
            self.remove(&["seed"]);
        }
    }

    /// Makes the `outcome` of the network of `plan` expect a finding with this class and code, on any node.
    pub fn expect_finding(&mut self, plan: &Plan, class: Class, code: &str) {
        let node = trialnet_model::Outcome::ANY_NODE;
        let outcome = InlineTable::from_iter([("verdict", class.as_str()), ("code", code), ("node", node)]);
        self.insert(&own_path(plan, &["outcome"]), toml_edit::value(outcome));
    }

    /// Gives the network of `plan` its own copy of the top-level table `key`, unless it has such a table. An edit at
    /// [`own_path`] then leaves the other networks as they are.
    pub fn unshare(&mut self, plan: &Plan, key: &str) {
        let path = own_path(plan, &[key]);
        if self.get(&path).is_none()
            && let Some(Ok(shared)) = self.tables.get(key).cloned().map(Item::into_value)
        {
            self.insert(&path, shared.into());
        }
    }

    /// Removes the steps that the text had when it was parsed, and returns them.
    pub(crate) fn take_steps(&mut self) -> Vec<Table> {
        let steps = self.tables.get("steps").cloned().unwrap_or_default();
        self.remove(&["steps"]);
        steps.into_array_of_tables().unwrap_or_default().into_iter().collect()
    }

    /// Adds a step after all others.
    pub fn push_step(&mut self, step: &StepSpec) {
        self.push_step_keys(step.to_table());
    }

    /// Adds a step that a user has written. None of its tables may have a header.
    pub(crate) fn push_step_keys(&mut self, keys: Table) {
        self.added_steps.push(keys);
    }

    /// Creates the table at `path`, unless it exists.
    pub(crate) fn create_table(&mut self, path: &[&str]) -> &mut Item {
        let mut table = self.tables.as_item_mut();
        for (depth, key) in path.iter().enumerate() {
            if !table.get(key).is_some_and(Item::is_table_like) {
                let empty = match depth {
                    0 => last_table(),
                    _ => toml_edit::value(InlineTable::new()),
                };
                insert_key(table, key, empty);
                self.edits
                    .extend(edits_to_set(&path[..=depth], InlineTable::new().into(), table));
            }
            table = &mut table[key];
        }
        table
    }

    fn insert(&mut self, path: &[&str], item: Item) {
        let (last, parents) = path.split_last().expect("a path has a key");
        let value = item.clone().into_value().expect("the item is not empty");
        let parent = self.create_table(parents);
        insert_key(parent, last, item);
        let edits = edits_to_set(path, value, parent);
        self.edits.extend(edits);
    }
}

impl FromStr for Document {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Ok(Self {
            original: text.into(),
            tables: text.parse()?,
            ..Self::default()
        })
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(seed) = self.large_seed {
            writeln!(f, "seed = {seed}")?;
        }
        writeln!(f, "{}", self.tables.to_string().trim_end())?;
        for keys in &self.added_steps {
            f.write_str(&format_step(keys))?;
        }
        Ok(())
    }
}

/// Returns the text that appends a step with these `keys` to a scenario.
pub(crate) fn format_step(keys: &Table) -> String {
    format!("\n[[steps]]\n{}\n", keys.to_string().trim())
}

/// Returns the path of a key of `[network]`, such as `version`, for the network of `plan`.
#[must_use]
pub fn network_path<'a>(plan: &'a Plan, keys: &[&'a str]) -> Vec<&'a str> {
    match plan.network_name() {
        Some(name) => [&["networks", name], keys].concat(),
        None => [&["network"], keys].concat(),
    }
}

/// Returns the path at which a top-level key, such as `chaos`, applies only to the network of `plan`.
#[must_use]
pub fn own_path<'a>(plan: &'a Plan, keys: &[&'a str]) -> Vec<&'a str> {
    match plan.network_name() {
        Some(_) => network_path(plan, keys),
        None => keys.to_vec(),
    }
}

fn find<'a>(table: &'a Item, dotted_path: &str) -> Option<&'a Item> {
    let mut entries = table.as_table_like()?.iter();
    entries.find_map(|(key, item)| match dotted_path.strip_prefix(key)? {
        "" => Some(item),
        rest => find(item, rest.strip_prefix('.')?),
    })
}

/// Sets a key of `table`. A value that replaces another one keeps its comments.
fn insert_key(table: &mut Item, key: &str, item: Item) {
    let keys = table.as_table_like_mut().expect("the caller has created the table");
    match (keys.get_mut(key), item) {
        (Some(Item::Value(old)), Item::Value(mut new)) => {
            new.decor_mut().clone_from(old.decor());
            *old = new;
        }
        (_, item) => {
            keys.insert(key, item);
            // The space before the closing brace belongs to the value that was the last one.
            if let Some(inline) = table.as_inline_table_mut() {
                inline.fmt();
            }
        }
    }
}

/// Returns an empty table that is written after all parsed ones, so that the steps keep their line numbers.
fn last_table() -> Item {
    let mut table = Table::new();
    table.set_position(Some(isize::MAX));
    table.into()
}

/// Returns the edits that set the value at `path`, which is in the table `parent`.
fn edits_to_set(path: &[&str], value: Value, parent: &Item) -> Vec<Edit> {
    let (_, parents) = path.split_last().expect("a path has a key");
    let is_nested_table = value.is_inline_table() && !parents.is_empty();
    let mut edits = vec![Edit::set(path, value)];
    if !is_nested_table {
        return edits;
    }
    // In the text, an inline table precedes its siblings that have a header. The edits must give the same order,
    // because that of the groups is that of the nodes.
    for (key, sibling) in parent.as_table().into_iter().flatten() {
        if sibling.as_table().is_some_and(|table| !table.is_dotted()) {
            edits.push(Edit::MoveToEnd(to_owned_path(&[parents, &[key]].concat())));
        }
    }
    edits
}
