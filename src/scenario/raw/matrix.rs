//! Expands `[matrix]` into one run per combination of values.
//!
//! Each combination is inserted into the TOML tables before they are parsed, and its values keep their spans in the
//! matrix. Every run is therefore validated like a separate file, and diagnostics point at the matrix entry.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use indexmap::IndexMap;
use serde_json::json;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;

use super::groups::VALIDATOR_COUNT;
use super::read::{Input, Read};
use super::table::Definitions;
use super::value::to_json;
use crate::diag::{Problem, did_you_mean};

/// Maximum number of runs that a `[matrix]` may expand to.
const MAX_RUNS: usize = 256;
/// Maximum number of keys in a `[matrix]`, and of the parts of each.
const MAX_KEYS: usize = 64;
/// The length at which the suffix of a run's name is cut. The name becomes part of file names, which have 255 bytes.
const MAX_SUFFIX: usize = 120;

/// One run of a scenario file: one combination of the `[matrix]` values, or the whole file if it has no matrix.
#[derive(Clone, Debug)]
pub(crate) struct Case<'i> {
    /// Suffix for the scenario's name, for example `0-38-17-validator-4`. Empty without a matrix.
    pub(crate) suffix: String,
    /// The matrix values of this run, by dotted key.
    pub(crate) values: IndexMap<String, serde_json::Value>,
    /// The matrix values of all runs, by dotted key.
    pub(crate) choices: IndexMap<String, Vec<serde_json::Value>>,
    /// The scenario's TOML document, with this run's matrix values inserted and `[matrix]` removed.
    pub(crate) root: DeTable<'i>,
}

/// One entry of `[matrix]`: a dotted key, and the values that the runs use for it.
struct Axis<'i> {
    key: String,
    at: Range<usize>,
    values: Vec<Spanned<DeValue<'i>>>,
}

/// Expands a scenario document into one run per `[matrix]` combination. If `seed` is given, it replaces the matrix's
/// seeds. An invalid matrix is reported and ignored, so the rest of the file is still checked.
pub(crate) fn cases<'i>(mut root: DeTable<'i>, seed: Option<u64>, out: &mut Vec<Problem>) -> Vec<Case<'i>> {
    let matrix = root.remove_entry("matrix");
    let mut cases = vec![Case {
        suffix: String::new(),
        values: IndexMap::new(),
        choices: IndexMap::new(),
        root,
    }];
    let Some((key, value)) = matrix else {
        return cases;
    };
    let mut axes = Vec::new();
    let before = out.len();
    let entries = Input::entry(&key, &value).dotted_entries("`matrix`", out);
    for (key, entry) in entries.into_iter().flatten() {
        let values = match entry.value {
            DeValue::Array(values) => values.iter().cloned().collect(),
            single => vec![Spanned::new(entry.at, single.clone())],
        };
        let at = entry.key;
        axes.push(Axis { key, at, values });
    }
    check(&cases[0].root, &key.span(), &axes, out);
    if out.len() > before {
        return cases;
    }
    axes.retain(|axis| axis.key != "seed" || seed.is_none());
    for axis in &axes {
        cases = cases
            .iter()
            .flat_map(|case| axis.values.iter().map(|value| case.with_value(axis, value)))
            .collect();
    }
    // Different values can produce the same suffix, so number the duplicates.
    let mut names = BTreeSet::new();
    for case in &mut cases {
        case.suffix = format!("{:.MAX_SUFFIX$}", case.suffix).trim_end_matches('-').to_owned();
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
    fn with_value(&self, axis: &Axis<'i>, value: &Spanned<DeValue<'i>>) -> Self {
        let mut case = self.clone();
        let part = name_part(&axis.key, &to_json(value.get_ref()).to_string());
        let dash = if self.suffix.is_empty() { "" } else { "-" };
        case.suffix = format!("{}{dash}{part}", self.suffix);
        case.values.insert(axis.key.clone(), to_json(value.get_ref()));
        let choices = axis.values.iter().map(|value| to_json(value.get_ref()));
        case.choices.insert(axis.key.clone(), choices.collect());
        let table = ["networks", "network"]
            .into_iter()
            .find(|key| case.root.contains_key(*key));
        if axis.key == "seed" {
            insert_dotted(&mut case.root, "seed", &axis.at, value);
        } else if axis.key.starts_with("params.") {
            insert_dotted(&mut case.root, &format!("{}.default", axis.key), &axis.at, value);
        } else if let Some(DeValue::Table(network)) = table.and_then(|key| case.root.get_mut(key)).map(Spanned::get_mut)
        {
            let key = match axis.key.split_once('.') {
                None if axis.key == "validators" => VALIDATOR_COUNT.to_owned(),
                Some((name, "validators")) if table == Some("networks") => format!("{name}.{VALIDATOR_COUNT}"),
                _ => axis.key.clone(),
            };
            insert_dotted(network, &key, &axis.at, value);
        }
        case
    }
}

/// Validates the structure of `[matrix]`. Whether its keys and values are valid in a scenario is checked later, when
/// each run is parsed.
fn check(root: &DeTable<'_>, key: &Range<usize>, axes: &[Axis<'_>], out: &mut Vec<Problem>) {
    let example = "for example `version = [\"0.38.17\", \"0.38.26\"]`, `validators = [4, 7]`, `seed = [1, 2, 3]`";
    if axes.is_empty() && out.is_empty() {
        report(key, "this matrix has no values".into(), example, out);
    }
    // The search for duplicates below is quadratic.
    if axes.len() > MAX_KEYS {
        let message = format!("the matrix has {} keys, but the maximum is {MAX_KEYS}", axes.len());
        return report(key, message, "move the keys that have one value out of the matrix", out);
    }
    let runs = axes
        .iter()
        .map(|axis| axis.values.len().max(1))
        .fold(1, usize::saturating_mul);
    if runs > MAX_RUNS {
        let help = "remove some values, or split the matrix across several files";
        let message = format!("the matrix expands to {runs} runs, but the maximum is {MAX_RUNS}");
        return report(key, message, help, out);
    }
    let groups = root
        .get("network")
        .and_then(|network| network.get_ref().as_table()?.get("groups")?.get_ref().as_table());
    for (index, axis) in axes.iter().enumerate() {
        let Axis { key, at, values } = axis;
        // Tables are inserted and dropped recursively.
        if key.split('.').count() > MAX_KEYS {
            let message = format!("a matrix key may have at most {MAX_KEYS} dot-separated parts");
            report(at, message, example, out);
        }
        if values.is_empty() {
            let help = "add at least one value, or remove the key";
            report(at, format!("matrix key `{key}` has no values"), help, out);
        }
        if axes[..index].iter().any(|other| other.key == *key) {
            let help = "a quoted \"a.b\" and a nested a.b are the same key";
            report(at, format!("duplicate matrix key `{key}`"), help, out);
        }
        let json_values: Vec<serde_json::Value> = values.iter().map(|value| to_json(value.get_ref())).collect();
        if let Some(duplicate) = (1..json_values.len()).find(|at| json_values[..*at].contains(&json_values[*at])) {
            let help = "to run the same combination several times, use `trialnet run --repeat N`";
            let message = format!("duplicate matrix value {}", json_values[duplicate]);
            report(&values[duplicate].span(), message, help, out);
        }
        if let Some(name) = key.strip_prefix("params.")
            && root
                .get("params")
                .and_then(|params| params.get_ref().get(name))
                .is_none()
        {
            report(
                at,
                format!("unknown parameter `{name}`"),
                "declare it in `[params]`",
                out,
            );
        }
        let group = key.strip_prefix("groups.").and_then(|rest| rest.split('.').next());
        if let (Some(group), Some(groups)) = (group, groups)
            && !groups.contains_key(group)
        {
            let help = did_you_mean(group, groups.keys().map(|key| key.get_ref().as_ref()));
            report(at, format!("unknown group `{group}`"), &help, out);
        }
    }
}

fn report(at: &Range<usize>, message: String, help: &str, out: &mut Vec<Problem>) {
    let problem = Problem::new(code::MATRIX, at, message).label("in this matrix");
    out.push(problem.help(help));
}

/// Inserts a value at a dotted key, replacing any existing value.
pub(super) fn insert_dotted<'i>(table: &mut DeTable<'i>, key: &str, span: &Range<usize>, value: &Spanned<DeValue<'i>>) {
    let spanned = |key: &str| Spanned::new(span.clone(), Cow::Owned(key.to_owned()));
    match key.split_once('.') {
        Some((first, rest)) if !table.contains_key(key) => {
            if !table.contains_key(first) {
                let inner = DeValue::Table(DeTable::new());
                table.insert(spanned(first), Spanned::new(span.clone(), inner));
            }
            if let Some(DeValue::Table(inner)) = table.get_mut(first).map(Spanned::get_mut) {
                insert_dotted(inner, rest, span, value);
            }
        }
        _ => {
            // Remove first, because `insert` would keep the old key's span.
            table.remove(key);
            table.insert(spanned(key), value.clone());
        }
    }
}

/// Returns the name of the run of `scenario` whose [`Case`] has this `suffix`.
pub(crate) fn run_name(scenario: &str, suffix: &str) -> String {
    if suffix.is_empty() {
        return scenario.to_owned();
    }
    format!("{scenario}-{suffix}")
}

/// Returns the part of a run's name that stands for one `[matrix]` value, such as `validator-4` or `seed-2`.
fn name_part(key: &str, value: &str) -> String {
    let short = ["groups.", "config.", "params."]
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
        Some((_, file)) if matches!(key.rsplit('.').next(), Some("binary" | "chain" | "from")) => file,
        Some((_, file)) if key.starts_with("params.") => file,
        _ => value,
    };
    let mut part = String::new();
    for letter in format!("{short}-{value}").chars() {
        if letter.is_ascii_alphanumeric() {
            part.push(letter.to_ascii_lowercase());
        } else if !part.is_empty() && !part.ends_with('-') {
            part.push('-');
        }
    }
    part.trim_end_matches('-').to_owned()
}

/// Placeholder for `matrix` in the schema. The matrix itself is removed before the document is parsed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matrix;

impl Read for Matrix {
    fn read(_: &Input<'_, '_>, _: &mut Vec<Problem>) -> Option<Self> {
        Some(Self)
    }

    fn schema(_: &mut Definitions) -> serde_json::Value {
        let list = |kind: &str| json!({ "type": "array", "items": { "type": kind }, "minItems": 1 });
        json!({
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
        let root = raw::parse_document(text, &mut problems).unwrap();
        let cases = cases(root, seed, &mut problems);
        assert_eq!(problems, []);
        let run = |case: Case<'_>| (case.suffix, to_json(&DeValue::Table(case.root)));
        cases.into_iter().map(run).collect()
    }

    #[test]
    fn expands_every_combination() {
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
    fn explicit_seed_replaces_matrix_seeds() {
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
