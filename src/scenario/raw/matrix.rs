//! `[matrix]`: one file, several runs, one for each combination of values.
//!
//! The values of a combination are put into the tables of the file before these are read, each with its place in the matrix. So every run is checked
//! like a file of its own, and what is wrong with a value is said where it stands.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use indexmap::IndexMap;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;

use super::read::{From, Read};
use super::value::json;
use crate::diag::{Problem, did_you_mean};

/// The most runs of a file.
const MOST: usize = 256;

/// One run of a file.
#[derive(Clone, Debug)]
pub(crate) struct Case<'i> {
    /// What it is called after the scenario's name, for example `0-38-17-validator-4`; empty without a matrix.
    pub(crate) suffix: String,
    /// Its values, by their dotted keys.
    pub(crate) values: IndexMap<String, serde_json::Value>,
    /// The file with these values in it, and without the matrix.
    pub(crate) root: DeTable<'i>,
}

/// A key, and the values that it takes.
struct Axis<'i> {
    key: String,
    at: Range<usize>,
    values: Vec<Spanned<DeValue<'i>>>,
}

/// The runs of a file. A seed that is given from outside takes the place of all those in the matrix. Where something is wrong with the matrix the file
/// counts as one without it, so that all else is checked.
pub(crate) fn cases<'i>(
    mut root: DeTable<'i>,
    source: &str,
    seed: Option<u64>,
    out: &mut Vec<Problem>,
) -> Vec<Case<'i>> {
    let matrix = root.remove_entry("matrix");
    let whole = |root| Case {
        suffix: String::new(),
        values: IndexMap::new(),
        root,
    };
    let Some((key, value)) = matrix else {
        return vec![whole(root)];
    };
    let mut axes = Vec::new();
    let before = out.len();
    collect("", &From::entry(&key, &value), &mut axes, out);
    check(&root, &key.span(), &axes, out);
    if out.len() > before {
        return vec![whole(root)];
    }
    axes.retain(|axis| axis.key != "seed" || seed.is_none());
    let mut cases = vec![whole(root)];
    for axis in &axes {
        let with = |case: &Case<'i>| -> Vec<Case<'i>> {
            let values = axis.values.iter();
            values.map(|value| case.with(axis, value, source)).collect()
        };
        cases = cases.iter().flat_map(with).collect();
    }
    // Values that differ only in what a name cannot have.
    let mut names = BTreeSet::new();
    for case in &mut cases {
        let name = case.suffix.clone();
        let mut number = 2;
        while !names.insert(case.suffix.clone()) {
            case.suffix = format!("{name}-{number}");
            number += 1;
        }
    }
    cases
}

impl<'i> Case<'i> {
    fn with(&self, axis: &Axis<'i>, value: &Spanned<DeValue<'i>>, source: &str) -> Self {
        let mut case = self.clone();
        let word = word(&axis.key, source.get(value.span()).unwrap_or_default());
        let dash = if self.suffix.is_empty() { "" } else { "-" };
        case.suffix = format!("{}{dash}{word}", self.suffix);
        case.values.insert(axis.key.clone(), json(value.get_ref()));
        if axis.key == "seed" {
            put(&mut case.root, "seed", &axis.at, value);
        } else if let Some(DeValue::Table(network)) = case.root.get_mut("network").map(Spanned::get_mut) {
            put(network, &axis.key, &axis.at, value);
        }
        case
    }
}

/// The lists of a matrix, by their dotted keys, whether quoted or nested in the file.
fn collect<'i>(prefix: &str, from: &From<'_, 'i>, axes: &mut Vec<Axis<'i>>, out: &mut Vec<Problem>) {
    for (key, value) in from.table("`matrix`", out).into_iter().flatten() {
        let entry = From::entry(key, value);
        let name = format!("{prefix}{}", key.get_ref());
        match value.get_ref() {
            DeValue::Table(_) => collect(&format!("{name}."), &entry, axes, out),
            DeValue::Array(values) => axes.push(Axis {
                key: name,
                at: key.span(),
                values: values.iter().cloned().collect(),
            }),
            _ => entry.wrong_type("a list", "a list of the values, one for each run", out),
        }
    }
}

/// What is wrong with a matrix as such; a key or value that the language does not have is found when the runs are read.
fn check(root: &DeTable<'_>, key: &Range<usize>, axes: &[Axis<'_>], out: &mut Vec<Problem>) {
    let odd = |at: &Range<usize>, message: String, help: String| {
        Problem::new(code::MATRIX, at, message)
            .label("in this matrix")
            .help(help)
    };
    let example =
        "for example `version = [\"0.38.17\", \"0.38.26\"]`, `\"groups.validator.count\" = [4, 7]`, `seed = [1, 2, 3]`";
    if axes.is_empty() && out.is_empty() {
        out.push(odd(key, "this matrix has no values".into(), example.into()));
    }
    let groups = inner(root, "network").and_then(|network| inner(network, "groups"));
    for (index, axis) in axes.iter().enumerate() {
        let Axis { key, at, values } = axis;
        if values.is_empty() {
            let help = "give it a value for each run, or leave it out";
            out.push(odd(
                at,
                format!("`{key}` has no values, so there would be no run"),
                help.into(),
            ));
        }
        if axes[..index].iter().any(|other| other.key == *key) {
            let help = "a quoted \"a.b\" and a nested a.b are the same key";
            out.push(odd(at, format!("`{key}` stands twice"), help.into()));
        }
        let seen: Vec<serde_json::Value> = values.iter().map(|value| json(value.get_ref())).collect();
        if let Some(again) = (1..seen.len()).find(|at| seen[..*at].contains(&seen[*at])) {
            let help = "`trialnet run --repeat N` runs the same several times";
            out.push(odd(
                &values[again].span(),
                format!("{} stands twice", seen[again]),
                help.into(),
            ));
        }
        let group = key.strip_prefix("groups.").and_then(|rest| rest.split('.').next());
        if let (Some(group), Some(groups)) = (group, groups)
            && !groups.contains_key(group)
        {
            let help = did_you_mean(group, groups.keys().map(|key| key.get_ref().as_ref()));
            out.push(odd(at, format!("the network has no group `{group}`"), help));
        }
    }
    let runs = axes.iter().map(|axis| axis.values.len()).fold(1, usize::saturating_mul);
    if runs > MOST {
        let help = "leave some values out, or write several files";
        out.push(odd(key, format!("{runs} runs are more than {MOST}"), help.into()));
    }
}

fn inner<'a, 'i>(table: &'a DeTable<'i>, key: &str) -> Option<&'a DeTable<'i>> {
    match table.get(key)?.get_ref() {
        DeValue::Table(inner) => Some(inner),
        _ => None,
    }
}

/// Puts a value where a dotted key leads, from a table on; what stands there goes.
fn put<'i>(table: &mut DeTable<'i>, key: &str, at: &Range<usize>, value: &Spanned<DeValue<'i>>) {
    let spanned = |key: &str| Spanned::new(at.clone(), Cow::Owned(key.to_owned()));
    match key.split_once('.') {
        Some((first, rest)) if !table.contains_key(key) => {
            if !table.contains_key(first) {
                let inner = DeValue::Table(DeTable::new());
                table.insert(spanned(first), Spanned::new(at.clone(), inner));
            }
            if let Some(DeValue::Table(inner)) = table.get_mut(first).map(Spanned::get_mut) {
                put(inner, rest, at, value);
            }
        }
        _ => {
            // The key would keep its old place.
            table.remove(key);
            table.insert(spanned(key), value.clone());
        }
    }
}

/// What a value adds to the name of its run: `0-38-17`, `validator-4`, `seed-2`.
fn word(key: &str, value: &str) -> String {
    let short = ["groups.", "config."]
        .iter()
        .find_map(|before| key.strip_prefix(before));
    let short = short.unwrap_or(key);
    let short = [".count", ".version"]
        .iter()
        .find_map(|after| short.strip_suffix(after))
        .unwrap_or(short);
    let short = if short == "version" { "" } else { short };
    // The name of a run must not depend on the directory from which a path was resolved.
    let value = match value.rsplit_once('/') {
        Some((_, file)) if key.rsplit('.').next() == Some("binary") => file,
        _ => value,
    };
    let mut word = String::new();
    for letter in format!("{short}-{value}").chars() {
        if letter.is_ascii_alphanumeric() {
            word.push(letter.to_ascii_lowercase());
        } else if !word.is_empty() && !word.ends_with('-') {
            word.push('-');
        }
    }
    word.trim_end_matches('-').to_owned()
}

/// The place of the matrix in the language; what it says is taken out before the rest is read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matrix;

impl Read for Matrix {
    fn read(_: &From<'_, '_>, _: &mut Vec<Problem>) -> Option<Self> {
        Some(Self)
    }
}

impl JsonSchema for Matrix {
    fn schema_name() -> Cow<'static, str> {
        "Matrix".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let list = |kind: &str| json_schema!({ "type": "array", "items": { "type": kind }, "minItems": 1 });
        json_schema!({
            "description": "Lists of values by the dotted names of keys of `network`, and `seed`.",
            "type": "object",
            "properties": { "version": list("string"), "seed": list("integer") },
            "additionalProperties": { "anyOf": [{ "type": "array", "minItems": 1 }, { "type": "object" }] }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw;

    fn runs(text: &str, seed: Option<u64>) -> Vec<(String, serde_json::Value)> {
        let mut problems = Vec::new();
        let root = raw::document(text, &mut problems).unwrap();
        let cases = cases(root, text, seed, &mut problems);
        assert_eq!(problems, []);
        let run = |case: Case<'_>| (case.suffix, json(&DeValue::Table(case.root)));
        cases.into_iter().map(run).collect()
    }

    #[test]
    fn each_combination_is_the_file_with_its_values() {
        let text = "seed = 9\n[network]\nversion = \"a\"\nconfig = { \"x.y\" = 1 }\ngroups.v.count = 4\n\
                    [matrix]\nversion = [\"1.0\", \"2.0\"]\ngroups.v.count = [1, 7]\n\"config.x.y\" = [2]\n";
        let found = runs(text, None);
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            names,
            ["1-0-v-1-x-y-2", "1-0-v-7-x-y-2", "2-0-v-1-x-y-2", "2-0-v-7-x-y-2"]
        );
        let third = serde_json::json!({
            "seed": 9,
            "network": { "version": "2.0", "config": { "x.y": 2 }, "groups": { "v": { "count": 1 } } },
        });
        assert_eq!(found[2].1, third);
    }

    #[test]
    fn a_given_seed_is_the_only_one() {
        let text = "[network]\n[matrix]\nseed = [1, 2]\nversion = [\"a.b\", \"a-b\"]\n";
        let names = |seed| -> Vec<String> { runs(text, seed).into_iter().map(|(name, _)| name).collect() };
        assert_eq!(
            names(None),
            ["seed-1-a-b", "seed-1-a-b-2", "seed-2-a-b", "seed-2-a-b-2"]
        );
        assert_eq!(names(Some(5)), ["a-b", "a-b-2"]);
    }

    #[test]
    fn without_a_matrix_there_is_one_run() {
        assert_eq!(
            runs("name = \"x\"\n", None),
            [(String::new(), serde_json::json!({ "name": "x" }))]
        );
    }
}
