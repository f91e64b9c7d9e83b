//! Changes a parsed scenario before it is validated. All other values keep their spans, so diagnostics still quote the
//! file as it was written.

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};
use toml_edit::{InlineTable, Table, Value};

use super::listing::Listing;
use crate::source::Source;

/// A change to a scenario. A path lists the TOML keys that lead from the top level to a value, and is never empty.
#[derive(Clone, Debug)]
pub(crate) enum Edit {
    /// Sets a value, and creates the tables that lead to it. A new key becomes the last one of its table.
    Set(Vec<String>, Value),
    /// Removes a value, if there is one.
    Remove(Vec<String>),
    /// Makes a key the last one of its table.
    MoveToEnd(Vec<String>),
}

impl Edit {
    pub(crate) fn set(path: &[&str], value: impl Into<Value>) -> Self {
        Self::Set(to_owned_path(path), value.into())
    }

    pub(crate) fn set_empty_table(path: &[&str]) -> Self {
        Self::set(path, InlineTable::new())
    }
}

pub(crate) fn to_owned_path(path: &[&str]) -> Vec<String> {
    path.iter().map(|key| (*key).to_owned()).collect()
}

/// Applies the `edits` in order, and then appends the `steps`. Diagnostics show the new values as the file `name`.
pub(crate) fn apply(root: &mut DeTable<'_>, edits: &[Edit], steps: &[Table], source: &Source, name: &str) {
    let mut listing = Listing::after(source);
    for edit in edits {
        match edit {
            Edit::Set(path, value) => set(root, path, value, &mut listing),
            Edit::Remove(path) => {
                if let Some((table, key)) = find_parent(root, path) {
                    table.remove(key);
                }
            }
            Edit::MoveToEnd(path) => {
                if let Some((table, key)) = find_parent(root, path)
                    && let Some(value) = table.remove(key)
                {
                    listing.add_text("[");
                    table.insert(listing.add_key(key), value);
                    listing.add_text("]\n");
                }
            }
        }
    }
    append_steps(root, steps, &mut listing);
    listing.include_in(source, name);
}

fn set(table: &mut DeTable<'_>, path: &[String], value: &Value, listing: &mut Listing) {
    let (name, rest) = path.split_first().expect("a path has a key");
    // If the table has this key already, it keeps the old one, and thereby its position.
    let key = listing.add_key(name);
    if rest.is_empty() {
        listing.add_text(" = ");
        table.insert(key, listing.add_value(value));
        listing.add_text("\n");
        return;
    }
    listing.add_text(".");
    if !table.get(name.as_str()).is_some_and(|inner| inner.get_ref().is_table()) {
        let empty = Spanned::new(key.span(), DeValue::Table(DeTable::new()));
        table.insert(key, empty);
    }
    if let Some(DeValue::Table(inner)) = table.get_mut(name.as_str()).map(Spanned::get_mut) {
        set(inner, rest, value, listing);
    }
}

/// Returns the table that has the last key of `path`, and that key.
fn find_parent<'t, 'i, 'p>(root: &'t mut DeTable<'i>, path: &'p [String]) -> Option<(&'t mut DeTable<'i>, &'p str)> {
    let (last, parents) = path.split_last()?;
    let mut table = root;
    for key in parents {
        let DeValue::Table(inner) = table.get_mut(key.as_str())?.get_mut() else {
            return None;
        };
        table = inner;
    }
    Some((table, last))
}

fn append_steps(root: &mut DeTable<'_>, steps: &[Table], listing: &mut Listing) {
    if steps.is_empty() {
        return;
    }
    listing.add_text("[[");
    let key = listing.add_key("steps");
    listing.add_text("]]\n");
    let empty = Spanned::new(key.span(), DeValue::Array(DeArray::new()));
    let DeValue::Array(list) = root.entry(key).or_insert(empty).get_mut() else {
        // The parser reports the wrong type.
        return;
    };
    for step in steps {
        let keys = listing.add_table(step);
        list.push(Spanned::new(keys.span(), DeValue::Table(keys.into_inner())));
    }
}
