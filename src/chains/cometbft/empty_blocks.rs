//! Reads a node's settings for empty blocks as the binary does: a flag overrides an environment variable, which
//! overrides `config.toml`.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_chain::definition::render_files;
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{Chain, EmptyBlocks, operator_file};
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_model::{Ms, Node, Plan};
use trialnet_template::Variables;

use super::config::{CONFIG_FILE, EMPTY_BLOCKS, EMPTY_BLOCKS_INTERVAL, parse_duration};

const KEYS: [&str; 2] = [EMPTY_BLOCKS, EMPTY_BLOCKS_INTERVAL];

/// The values of [`KEYS`] that one source sets.
type Values = BTreeMap<&'static str, Value>;

/// Returns when each node proposes an empty block. `is_prefix` accepts the text that precedes a key in the name of an
/// environment variable that the binary reads.
pub(crate) fn of_nodes(chain: &dyn Chain, plan: &Plan, is_prefix: fn(&str) -> bool) -> Vec<EmptyBlocks> {
    let network = &plan.network;
    let main = network.stored_definition().and_then(|chain| chain.components.first());
    let of_definition = main.map_or_default(|main| ProcessSettings {
        env: main.env.clone(),
        args: main.args.clone(),
        files: BTreeMap::new(),
    });
    let mut layers = Vec::new();
    for node in &network.nodes {
        let all = std::iter::once(&of_definition).chain(network.overrides.settings_of(node));
        layers.push(all.filter(|settings| may_set_keys(settings)).collect::<Vec<_>>());
    }
    // The variables of a large network take long to compute.
    if layers.iter().all(Vec::is_empty) {
        return network
            .nodes
            .iter()
            .map(|node| decide(&read_config(plan, node)))
            .collect();
    }
    let addresses = placeholder_addresses(chain, plan);
    let described = NetworkVariables::new(chain, plan, &addresses, &chain.placeholder_outputs(plan));
    let mut results = Vec::new();
    for (index, (node, layers)) in network.nodes.iter().zip(layers).enumerate() {
        let variables = described.of_running_node(index);
        let file = layers.iter().rev().find_map(|layer| read_file(layer, &variables));
        let is_replaced = file.is_some() && operator_file(plan, node, CONFIG_FILE).is_none();
        let mut values = file.unwrap_or_default();
        if !is_replaced {
            values.extend(read_config(plan, node));
        }
        values.extend(layers.iter().flat_map(|layer| read_env(layer, &variables, is_prefix)));
        values.extend(layers.iter().flat_map(|layer| read_flags(layer, &variables)));
        results.push(decide(&values));
    }
    results
}

fn may_set_keys(settings: &ProcessSettings) -> bool {
    let args = settings.args.to_string();
    settings.files.contains_key(CONFIG_FILE)
        || settings
            .env
            .keys()
            .any(|name| name.contains(&variable_suffix(EMPTY_BLOCKS)))
        || args.contains(EMPTY_BLOCKS)
}

/// An interval applies whatever `create_empty_blocks` is.
fn decide(values: &Values) -> EmptyBlocks {
    let interval = match values.get(EMPTY_BLOCKS_INTERVAL) {
        Some(Value::String(text)) => parse_duration(text),
        Some(nanoseconds) => nanoseconds.as_u64().map(|number| Ms(number.div_ceil(1_000_000))),
        None => None,
    };
    let is_disabled = match values.get(EMPTY_BLOCKS) {
        // The texts that Go's `strconv.ParseBool` reads as false.
        Some(Value::String(text)) => ["0", "f", "F", "false", "False", "FALSE"].contains(&text.as_str()),
        value => value.is_some_and(|value| *value == false || *value == 0),
    };
    match interval {
        Some(interval) if interval > Ms(0) => EmptyBlocks::After(interval),
        _ if is_disabled => EmptyBlocks::Never,
        _ => EmptyBlocks::ALWAYS,
    }
}

/// Returns the values in the generated `config.toml`, which include those of the node's own home.
fn read_config(plan: &Plan, node: &Node) -> Values {
    let mut values = Values::new();
    for key in KEYS {
        if let Some(value) = node.config.get(key).or(plan.network.config.get(key)) {
            values.insert(key, value.clone());
        }
    }
    values
}

/// Returns the values in the scenario's own `config.toml`; `None` if `settings` have no valid one.
fn read_file(settings: &ProcessSettings, variables: &Variables) -> Option<Values> {
    let source = BTreeMap::from([(CONFIG_FILE.to_owned(), settings.files.get(CONFIG_FILE)?.clone())]);
    let file = render_files(&source, variables).ok()?.pop()?;
    let root: Value = toml::from_slice(file.content.inline_bytes()).ok()?;
    let mut values = Values::new();
    for key in KEYS {
        if let Some(value) = root.pointer(&format!("/{}", key.replace('.', "/"))) {
            values.insert(key, value.clone());
        }
    }
    Some(values)
}

fn read_env(settings: &ProcessSettings, variables: &Variables, is_prefix: fn(&str) -> bool) -> Values {
    let mut values = Values::new();
    for (name, template) in &settings.env {
        for key in KEYS {
            if name.strip_suffix(&variable_suffix(key)).is_some_and(is_prefix)
                && let Ok(text) = variables.render(template)
                && !text.is_empty()
            {
                values.insert(key, text.into());
            }
        }
    }
    values
}

fn variable_suffix(key: &str) -> String {
    key.replace('.', "_").to_uppercase()
}

/// The last flag wins. A boolean flag takes a value only after `=`.
fn read_flags(settings: &ProcessSettings, variables: &Variables) -> Values {
    let args = variables.render_args(&settings.args).unwrap_or_default();
    let mut args = args.iter().map(String::as_str).take_while(|arg| *arg != "--");
    let mut values = Values::new();
    while let Some(arg) = args.next() {
        let Some(flag) = arg.strip_prefix("--") else { continue };
        match flag.split_once('=') {
            Some((EMPTY_BLOCKS, value)) => values.insert(EMPTY_BLOCKS, value.into()),
            Some((EMPTY_BLOCKS_INTERVAL, value)) => values.insert(EMPTY_BLOCKS_INTERVAL, value.into()),
            None if flag == EMPTY_BLOCKS => values.insert(EMPTY_BLOCKS, true.into()),
            None if flag == EMPTY_BLOCKS_INTERVAL => values.insert(EMPTY_BLOCKS_INTERVAL, args.next().into()),
            _ => None,
        };
    }
    values
}
