//! The scenario language: compiles a scenario file to a `ScenarioPlan` and reports every problem with its location.
//!
//! There are three stages: `raw` parses tables and values with their spans, `validate` checks their semantics, and
//! `quorum_analysis` checks the steps against the quorum. The first two continue after a problem, so that all problems
//! are reported at once; the quorum analysis requires valid timeouts, network and steps.

pub mod document;
pub mod fault_catalog;
pub mod fault_text;
pub mod quorum_analysis;
pub mod reference;
pub mod script;
pub mod step;

mod chaos;
mod compile;
mod compose;
mod diag;
mod editor_schema;
mod error_example;
mod expectation_type;
mod extension;
mod fault_type;
mod load;
mod names;
mod options;
mod outline;
mod paths;
mod raw;
mod source;
mod step_type;
mod suite;
mod validate;

use std::path::Path;

pub use compile::LoadedScenario;
pub use compose::default_name;
pub use compose::installed::FindVersion;
pub use compose::params::Assignments;
pub use diag::{Diagnostics, Example, Problem, RenderStyle, Severity, did_you_mean};
pub use document::repeatable::{with_origin, with_seed};
pub use document::standalone::text_of_run;
pub use editor_schema::editor_schema;
pub use fault_type::FaultType;
pub use load::{Inputs, load, load_all, load_all_text, load_file_text, load_file_with, load_text_with, single_run};
pub use options::Options;
pub use outline::{ParamValue, RunOutline, outline};
pub use paths::is_explicitly_relative;
pub use source::read_source;
pub use suite::find_bases;
use trialnet_chain::ChainSet;

use crate::raw::Table as _;
use crate::source::Source;

/// Returns whether `text` is a cluster file rather than a scenario: it has only keys of `[backend.kubernetes]`.
#[must_use]
pub fn is_cluster_file(text: &str) -> bool {
    let known = raw::keys_of::<raw::Kubernetes>();
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    !root.is_empty() && root.keys().all(|key| known.contains(&key.get_ref().as_ref()))
}

/// Returns whether `text`, the content of `file`, is a chain definition rather than a scenario.
#[must_use]
pub fn is_definition(file: &Path, text: &str) -> bool {
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    let name = file.display().to_string();
    let bases = compose::bases::read_lineage(&Source::new(&name, text), &mut Vec::new()).unwrap_or_default();
    // A definition has its own `format`, whereas a scenario can inherit it.
    (root.contains_key("components") || root.contains_key("extends") && root.contains_key("format"))
        && !has_scenario_keys(text)
        && !bases.iter().any(|(_, text)| has_scenario_keys(text))
}

/// Returns whether a file has a top-level key that only a scenario can have.
fn has_scenario_keys(text: &str) -> bool {
    let shared = raw::keys_of::<raw::Definition>();
    let root = raw::parse_document(text, &mut Vec::new()).unwrap_or_default();
    raw::keys_of::<raw::Scenario>()
        .iter()
        .any(|key| root.contains_key(*key) && !shared.contains(key))
}

/// Returns the JSON Schema of a scenario after its base files and its parameters have been applied.
#[must_use]
pub fn schema(chains: &ChainSet) -> serde_json::Value {
    let mut schema = schema_without_chains();
    let mut names = Vec::new();
    for (name, description) in raw::Chain::list_names(chains) {
        names.push(serde_json::json!({ "const": name, "description": description }));
    }
    for table in [raw::Network::NAME, raw::NamedNetwork::NAME] {
        if let Some(choices) = schema["$defs"][table]["properties"]["chain"]["anyOf"].as_array_mut() {
            choices.splice(..0, names.iter().cloned());
        }
    }
    schema
}

fn schema_without_chains() -> serde_json::Value {
    let mut schema = schema_of::<raw::Scenario>("Trialnet scenario");
    if let Some(required) = schema["required"].as_array_mut() {
        required.retain(|key| key != "network");
    }
    schema["oneOf"] = serde_json::json!([{ "required": ["network"] }, { "required": ["networks"] }]);
    schema
}

/// Returns the JSON Schema that editors use to validate chain definitions.
#[must_use]
pub fn definition_schema() -> serde_json::Value {
    schema_of::<raw::Definition>("Trialnet chain definition")
}

fn schema_of<T: raw::Read + raw::Table>(title: &str) -> serde_json::Value {
    let mut definitions = raw::Definitions::new();
    T::schema(&mut definitions);
    let mut schema = definitions.remove(T::NAME).unwrap_or_default();
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = title.into();
    schema["$defs"] = definitions.into();
    schema
}
