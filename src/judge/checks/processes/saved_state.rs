//! Decides whether a node that does not start from a saved state has failed on its data or on its settings.
//!
//! The run that saved the state has shown that its settings work. With the same ones, the data is the cause. With
//! others, the node has most likely rejected them, unless it crashes without naming any.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use trialnet_logs::crash::is_crash_line;
use trialnet_model::Network;
use trialnet_model::record::{NodeEvent, Record};

use crate::view::View;
use crate::view::nodes::NodeId;

/// Errors, in lower case, that no data can cause. A new release can reject a flag that has worked before.
const UNRELATED_ERRORS: [&str; 13] = [
    "address already in use",
    "flag provided but not defined",
    "invalid option",
    "no such option",
    "unexpected argument",
    "unknown command",
    "unknown flag",
    "unknown option",
    "unknown shorthand flag",
    "unmatched argument",
    "unrecognized argument",
    "unrecognized option",
    "unrecognized subcommand",
];
/// A shorter word of a setting may occur in any message.
const MIN_WORD_LENGTH: usize = 3;

/// Whether the exit in `record`, during startup, is a failure of `node` on its saved data.
pub(super) fn has_failed_on_saved_state(view: &View, node: NodeId, record: &Record) -> bool {
    let Record::Node {
        event:
            NodeEvent::Exited {
                code,
                signal,
                tail,
                cause,
                ..
            },
        ..
    } = record
    else {
        return false;
    };
    // A shell or the dynamic loader exits with these codes before the node's program runs.
    if matches!(code, Some(126 | 127)) {
        return false;
    }
    let is_crash = signal.is_some() || cause.iter().chain(tail).any(|line| is_crash_line(line));
    let error = view.nodes[node].process().exit().unwrap_or_default();
    is_caused_by_saved_state(view, node, error, is_crash)
}

/// Whether `node` starts from a saved state, and its settings do not account for this `error` during startup.
pub(in crate::checks) fn is_caused_by_saved_state(view: &View, node: NodeId, error: &str, is_crash: bool) -> bool {
    let lower_case = error.to_lowercase();
    if !has_saved_data(view, node) || UNRELATED_ERRORS.iter().any(|text| lower_case.contains(text)) {
        return false;
    }
    match find_new_words(view, node) {
        Some(new_words) => is_crash && new_words.is_disjoint(&split_words(error)),
        None => true,
    }
}

/// Whether `node` starts from a saved state with other settings than those of the run that saved it.
pub(super) fn has_new_settings(view: &View, node: NodeId) -> bool {
    has_saved_data(view, node) && find_new_words(view, node).is_some()
}

fn has_saved_data(view: &View, node: NodeId) -> bool {
    let heights = &view.run.plan().network.data.heights;
    heights.contains_key(view.nodes[node].name())
}

/// Returns the words that the settings of `node` have gained since its state was saved; `None` if they are unchanged.
fn find_new_words(view: &View, node: NodeId) -> Option<BTreeSet<String>> {
    let plan = view.run.plan();
    let own = Settings::of(&plan.network, view.nodes[node].name())?;
    let mut saved = Settings::of(&plan.saved_plan()?.network, view.nodes[node].name())?;
    // A saved plan also has the keys that the chain has detected. A key that is gone has its default.
    saved.config.retain(|key, _| own.config.contains_key(key));
    if own == saved {
        return None;
    }
    Some(&own.words() - &saved.words())
}

/// The settings with which a node starts, apart from its binary.
#[derive(PartialEq)]
struct Settings {
    config: BTreeMap<String, Value>,
    /// The templates of the arguments, the environment and the files.
    templates: Vec<Value>,
}

impl Settings {
    fn of(network: &Network, name: &str) -> Option<Self> {
        let node = network.nodes.iter().find(|node| node.name == name)?;
        let mut config = network.config.clone();
        config.extend(node.config.clone());
        let mut templates = Vec::new();
        for settings in network.overrides.settings_of(node) {
            // A version may have a table without any settings.
            if *settings != Default::default() {
                templates.push(json!([settings.args, settings.env, settings.files]));
            }
        }
        if let Some(definition) = network.stored_definition() {
            templates.push(json!([definition.files, definition.vars]));
            for component in &definition.components {
                templates.push(json!([component.args, component.env]));
            }
        }
        Some(Self { config, templates })
    }

    fn words(&self) -> BTreeSet<String> {
        let mut words = BTreeSet::new();
        for (key, value) in &self.config {
            // The name of a key's table, such as `consensus`, occurs in unrelated errors.
            words.extend(split_words(key.rsplit('.').next().unwrap_or(key)));
            add_words(value, &mut words);
        }
        for template in &self.templates {
            add_words(template, &mut words);
        }
        words
    }
}

fn add_words(value: &Value, words: &mut BTreeSet<String>) {
    match value {
        Value::String(text) => words.extend(split_words(text)),
        Value::Number(number) => words.extend(split_words(&number.to_string())),
        Value::Array(items) => items.iter().for_each(|item| add_words(item, words)),
        Value::Object(fields) => {
            for (name, field) in fields {
                words.extend(split_words(name));
                add_words(field, words);
            }
        }
        Value::Null | Value::Bool(_) => {}
    }
}

fn split_words(text: &str) -> BTreeSet<String> {
    text.split(|char: char| !char.is_alphanumeric() && !"_-".contains(char))
        .map(|word| word.trim_matches('-'))
        .filter(|word| word.len() >= MIN_WORD_LENGTH)
        .map(str::to_owned)
        .collect()
}
