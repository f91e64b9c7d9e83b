//! Edits the text of a scenario, for sessions, `explore`, `shrink` and the choice of installed versions.
//!
//! An edit keeps the comments and the order of the keys, which is also the order of networks and groups. The text of a
//! loaded scenario has no base files and no relative paths (see `standalone`), so the result is valid in any
//! directory.

pub(crate) mod standalone;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

pub use toml_edit::TomlError as ParseError;
use toml_edit::{DocumentMut, InlineTable, Item, Table};
use trialnet_chain::ChainSet;
use trialnet_model::Plan;
use trialnet_model::verdict::Class;

/// The line with which each step begins.
pub(crate) const STEP_HEADER: &str = "[[steps]]\n";

/// The text of a scenario that is being edited. A `path` lists the TOML keys that lead from the top level to a value.
#[derive(Clone, Debug, Default)]
pub struct Document {
    tables: DocumentMut,
    /// A seed that is too large for `tables`, whose integers are signed.
    large_seed: Option<u64>,
    /// The keys of each step that has been added, as TOML.
    added_steps: Vec<String>,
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
        lines.collect::<String>().parse()
    }

    /// Returns the value at `path`. Any part of the path may also be written as one quoted key, such as `"a.b"`.
    #[must_use]
    pub fn get(&self, path: &[&str]) -> Option<toml::Value> {
        let item = find(self.tables.as_item(), &path.join("."))?;
        let value = item.clone().into_value().ok()?;
        value.decorated("", "").to_string().parse().ok()
    }

    /// Sets the value at `path`, and creates the tables that lead to it. Each table in a list gets its own line.
    pub fn set(&mut self, path: &[&str], value: impl Into<toml::Value>) {
        let text = match value.into() {
            toml::Value::Array(list) if list.iter().any(toml::Value::is_table) => {
                let lines: Vec<_> = list.iter().map(toml::Value::to_string).collect();
                format!("[\n    {},\n]", lines.join(",\n    "))
            }
            value => value.to_string(),
        };
        self.insert(path, text.parse().expect("the text is a TOML value"));
    }

    /// Like [`Self::set`], but keeps an existing value.
    pub fn set_default(&mut self, path: &[&str], value: impl Into<toml::Value>) {
        if self.get(path).is_none() {
            self.set(path, value);
        }
    }

    /// Sets the table at `path` to the keys in `text`, whose headers are relative to that table.
    ///
    /// # Errors
    /// If `text` is not TOML.
    pub fn set_table(&mut self, path: &[&str], text: &str) -> Result<(), ParseError> {
        let mut table = text.parse::<DocumentMut>()?.into_table();
        clear_positions(&mut table);
        table.set_implicit(false);
        self.insert(path, table.into());
        Ok(())
    }

    /// Removes the value at `path`, if there is one.
    pub fn remove(&mut self, path: &[&str]) {
        let Some((last, parents)) = path.split_last() else {
            return;
        };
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
        self.large_seed = i64::try_from(seed).is_err().then_some(seed);
        match i64::try_from(seed) {
            Ok(seed) => self.set(&["seed"], seed),
            Err(_) => self.remove(&["seed"]),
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
        let steps = self.tables.remove("steps").unwrap_or_default();
        steps.into_array_of_tables().unwrap_or_default().into_iter().collect()
    }

    /// Adds a step to the end of the text. `keys` is TOML without table headers, and is written as it is.
    pub fn push_step(&mut self, keys: &str) {
        self.added_steps.push(keys.to_owned());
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
            }
            table = &mut table[key];
        }
        table
    }

    fn insert(&mut self, path: &[&str], item: Item) {
        let (last, parents) = path.split_last().expect("a path has a key");
        insert_key(self.create_table(parents), last, item);
    }
}

impl FromStr for Document {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Ok(Self {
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
            write!(f, "\n{STEP_HEADER}{keys}\n")?;
        }
        Ok(())
    }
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

/// Makes the tables of another document follow the table into which they are inserted.
fn clear_positions(table: &mut Table) {
    table.set_position(None);
    for (_, item) in table.iter_mut() {
        match item {
            Item::Table(inner) => clear_positions(inner),
            Item::ArrayOfTables(list) => list.iter_mut().for_each(clear_positions),
            Item::None | Item::Value(_) => {}
        }
    }
}
