//! Ends each error with a valid example of the step or the table that has it, taken from the [`reference`].

use std::collections::BTreeMap;

use toml::de::{DeTable, DeValue};

use crate::diag::{Diagnostics, Example, Problem, Severity};
use crate::raw;
use crate::reference::{self, ANY_NAME, Key};

/// Returns `diagnostics` with their examples. `table` is the key of the table that has the keys of their own file:
/// "steps" for a single step, or `None` for a scenario.
pub(crate) fn add_examples(mut diagnostics: Diagnostics, table: Option<&str>) -> Diagnostics {
    let mut documents = BTreeMap::new();
    let mut examples = Vec::new();
    for problem in diagnostics.problems() {
        // A step that contradicts the quorum is well formed, and a problem of the whole file has no key.
        if problem.severity == Severity::Warning || problem.code.starts_with("quorum/") || problem.span.end == 0 {
            examples.push(None);
            continue;
        }
        let (name, text) = diagnostics.file_of(problem);
        let root = documents.entry(name);
        let root = root.or_insert_with(|| raw::parse_document(text, &mut Vec::new()).unwrap_or_default());
        let mut path: Vec<&str> = match problem.file {
            None => table.into_iter().collect(),
            Some(_) if root.contains_key("components") => reference::DEFINITION.split('.').collect(),
            Some(_) => Vec::new(),
        };
        if !find_in_table(root, problem.span.start, &mut path) {
            examples.push(None);
            continue;
        }
        let mut example = find_example(path, problem);
        if let Some(example) = &mut example
            && let Some(table) = table
        {
            example.text = example.text.trim_prefix(&*format!("[[{table}]]\n")).to_owned();
        }
        examples.push(example);
    }
    drop(documents);
    diagnostics.set_examples(examples);
    diagnostics
}

/// Appends the keys that lead to the byte offset `at` to `path`, and returns whether `table` has that offset.
fn find_in_table<'a>(table: &'a DeTable<'_>, at: usize, path: &mut Vec<&'a str>) -> bool {
    for (key, value) in table {
        path.push(key.get_ref());
        // The span of a table with a header or with dotted keys does not cover its entries.
        if key.span().contains(&at) || find_in_value(value.get_ref(), at, path) || value.span().contains(&at) {
            return true;
        }
        path.pop();
    }
    false
}

fn find_in_value<'a>(value: &'a DeValue<'_>, at: usize, path: &mut Vec<&'a str>) -> bool {
    match value {
        DeValue::Table(table) => find_in_table(table, at, path),
        DeValue::Array(list) => list
            .iter()
            .any(|element| find_in_value(element.get_ref(), at, path) || element.span().contains(&at)),
        _ => false,
    }
}

fn find_example(mut path: Vec<&str>, problem: &Problem) -> Option<Example> {
    if let Some(meant) = problem.meant_key {
        path.pop();
        path.extend(meant.split('.'));
    }
    if path.len() > 2 && path[0] == "networks" && path[2] != "versions" {
        path.splice(..2, ["network"]);
    }
    let key = find_key(&path)?;
    let owner = std::iter::successors(Some(key), |key| key.parent()).find(|key| key.own_example().is_some())?;
    let example = owner.own_example()?;
    // The other paragraphs are the network and the earlier steps that this one needs.
    let wanted: Vec<&str> = key.location().1.split('.').collect();
    let paragraphs: Vec<&str> = example.split("\n\n").collect();
    let text = paragraphs.into_iter().rev().max_by_key(|paragraph| {
        let table = toml::Value::Table(paragraph.parse().unwrap_or_default());
        count_keys(&table, &wanted)
    })?;
    Some(Example {
        key: owner.name().to_owned(),
        text: text.to_owned(),
    })
}

/// Returns the key of the longest part of `path` that the language has.
fn find_key(path: &[&str]) -> Option<&'static Key> {
    let mut found = None;
    let mut prefix = String::new();
    let mut parts = path.iter();
    while let Some(part) = parts.next()
        && let Some(key) = reference::key(&format!("{prefix}{part}"))
    {
        found = Some(key);
        let Some(table) = &key.table else { break };
        if table.path.ends_with(ANY_NAME) {
            parts.next();
        }
        prefix = format!("{}.", table.path);
    }
    found
}

/// Returns how many of the keys at the start of `path` lead into `value`.
fn count_keys(value: &toml::Value, path: &[&str]) -> usize {
    let deepest = match (value, path) {
        (toml::Value::Array(list), _) => list.iter().map(|element| count_keys(element, path)).max(),
        (toml::Value::Table(table), [first, rest @ ..]) => {
            let entries = table.iter().filter(|(key, _)| key == first || *first == ANY_NAME);
            entries.map(|(_, inner)| 1 + count_keys(inner, rest)).max()
        }
        _ => None,
    };
    deepest.unwrap_or(0)
}
