//! Selects the `outcome` whose `when` applies to a run.

use std::mem::discriminant;

use indexmap::IndexMap;
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;

use super::params::Values;
use crate::diag::{Problem, did_you_mean};
use crate::raw::{self, Case, Input};

/// What a `when` is compared with, by dotted key.
struct RunValues<'a> {
    values: IndexMap<String, Value>,
    /// The values of each matrix key in all runs.
    choices: &'a IndexMap<String, Vec<Value>>,
}

/// Reduces the outcomes of the scenario, and those of each network, to the first that applies.
pub(super) fn select(case: &mut Case<'_>, params: &Values, out: &mut Vec<Problem>) {
    let mut values = case.values.clone();
    values.extend(
        params
            .public
            .iter()
            .map(|(name, value)| (format!("params.{name}"), value.clone())),
    );
    let run = RunValues {
        values,
        choices: &case.choices,
    };
    select_in(&mut case.root, &run, out);
    if let Some(DeValue::Table(networks)) = case.root.get_mut("networks").map(Spanned::get_mut) {
        for (_, network) in networks.iter_mut() {
            if let DeValue::Table(network) = network.get_mut() {
                select_in(network, &run, out);
            }
        }
    }
}

fn select_in(table: &mut DeTable<'_>, run: &RunValues<'_>, out: &mut Vec<Problem>) {
    let Some((key, outcome)) = table.remove_entry("outcome") else {
        return;
    };
    let mut candidates = match outcome.get_ref() {
        DeValue::Array(list) => list.to_vec(),
        _ => vec![outcome],
    };
    candidates.retain_mut(|candidate| match candidate.get_mut() {
        DeValue::Table(keys) => keys
            .remove_entry("when")
            .is_none_or(|(key, when)| applies(&Input::entry(&key, &when), run, out)),
        // The parser reports the wrong type.
        _ => true,
    });
    table.extend(candidates.into_iter().next().map(|first| (key, first)));
}

fn applies(when: &Input<'_, '_>, run: &RunValues<'_>, out: &mut Vec<Problem>) -> bool {
    let RunValues { values, choices } = run;
    let mut applies = true;
    for (key, entry) in when.dotted_entries("`when`", out).unwrap_or_default() {
        // `--seed` removes the seeds from the matrix.
        if !values.contains_key(&key) && key != "seed" {
            let problem = Problem::new(
                code::MATRIX,
                &entry.key,
                format!("`{key}` is neither a key of `[matrix]` nor a parameter"),
            );
            out.push(
                problem
                    .label("unknown key")
                    .help(did_you_mean(&key, values.keys().map(String::as_str))),
            );
        }
        let wanted = raw::to_json(entry.value);
        // A parameter may get any value of its type from `--set`.
        let help = match (choices.get(&key), values.get(&key)) {
            (Some(choices), _) if !choices.contains(&wanted) => {
                Some(format!("use one of {}", Value::from(choices.clone())))
            }
            (None, Some(value)) if discriminant(value) != discriminant(&wanted) => {
                Some(format!("use a value of the parameter's type, such as {value}"))
            }
            _ => None,
        };
        if let Some(help) = help {
            let problem = Problem::new(code::MATRIX, &entry.key, format!("`{key}` is never {wanted}"));
            out.push(problem.label("this outcome never applies").help(help));
        }
        applies &= values.get(&key) == Some(&wanted);
    }
    applies
}
