//! Finds the networks that want no particular version of their chain, and can therefore run the installed one.

use serde_json::Value;
use toml::de::{DeTable, DeValue};
use trialnet_chain::{Chain, ChainSet};
use trialnet_template::remember_refusals;

use super::complete_case;
use crate::options::Options;
use crate::raw;

/// The JSON pointers to the keys with which a step changes the version of nodes.
const STEP_VERSIONS: [&str; 3] = ["/upgrade/to", "/apply/rollout/version", "/patch/rollout/version"];

/// Returns the built-in version of a chain that this host can run, if there is one.
pub type FindVersion = fn(&dyn Chain) -> Option<String>;

/// The version that a network runs in place of its chain's default.
pub(crate) struct InstalledVersion {
    /// The name of the network; `None` for `[network]`.
    network: Option<String>,
    pub(crate) version: String,
}

impl InstalledVersion {
    /// Returns the path of the network's `version`.
    pub(crate) fn path(&self) -> Vec<&str> {
        match &self.network {
            Some(name) => vec!["networks", name, "version"],
            None => vec!["network", "version"],
        }
    }
}

/// Returns the installed version of each network that wants no particular one, unless that is its chain's default.
pub(crate) fn choose_versions(root: &DeTable<'_>, options: &Options, find: FindVersion) -> Vec<InstalledVersion> {
    // Validation reports the problems.
    let mut runs = Vec::new();
    for mut case in raw::cases(root.clone(), options.seed, &mut Vec::new()) {
        if remember_refusals(|| complete_case(&mut case, options.chains)).is_err() {
            return Vec::new();
        }
        runs.push(raw::to_json(&DeValue::Table(case.root)));
    }
    let networks: Vec<Option<String>> = match root.get("networks").and_then(|all| all.get_ref().as_table()) {
        Some(all) => all.keys().map(|name| Some(name.get_ref().to_string())).collect(),
        None => vec![None],
    };
    let mut chosen = Vec::new();
    for network in networks {
        let Some(chain) = find_open_chain(&runs, network.as_deref(), options.chains) else {
            continue;
        };
        if let Some(version) = find(chain)
            && version != chain.info().default_version
        {
            chosen.push(InstalledVersion { network, version });
        }
    }
    chosen
}

/// Returns the built-in chain of a network, if any of its versions would do. The `runs` of a matrix share their text,
/// so that must hold for all of them.
fn find_open_chain(runs: &[Value], network: Option<&str>, chains: &ChainSet) -> Option<&'static dyn Chain> {
    let name = network_of(runs.first()?, network)["chain"].as_str()?;
    let chain = chains.get(name)?;
    let info = chain.info();
    // Such a chain has the version of its definition.
    if info.is_declarative {
        return None;
    }
    for run in runs {
        let is_same_chain = network_of(run, network)["chain"] == name;
        if !is_same_chain || wants_version(run, network) || contains_string(run, info.default_version) {
            return None;
        }
    }
    Some(chain)
}

fn network_of<'a>(run: &'a Value, network: Option<&str>) -> &'a Value {
    match network {
        Some(name) => &run["networks"][name],
        None => &run["network"],
    }
}

/// Returns whether a network has running pods, or names a version. An upgrade must not start from whichever version is
/// installed, which might be its target.
fn wants_version(run: &Value, network: Option<&str>) -> bool {
    let keys = network_of(run, network);
    if keys.get("version").is_some() || keys.get("attach").is_some() {
        return true;
    }
    // The `versions` of a network replace those of the scenario.
    let versions = keys.get("versions").unwrap_or(&run["versions"]);
    if !is_empty(versions) || !is_empty(&run["explore"]["upgrades"]) {
        return true;
    }
    let mut groups = keys["groups"].as_object().into_iter().flatten();
    if groups.any(|(_, group)| group.get("version").is_some()) {
        return true;
    }
    for step in run["steps"].as_array().into_iter().flatten() {
        let is_own = step["network"].as_str().is_none_or(|owner| Some(owner) == network);
        if is_own && STEP_VERSIONS.iter().any(|pointer| step.pointer(pointer).is_some()) {
            return true;
        }
    }
    false
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(list) => list.is_empty(),
        Value::Object(table) => table.is_empty(),
        _ => false,
    }
}

fn contains_string(value: &Value, text: &str) -> bool {
    match value {
        Value::Object(table) => table.values().any(|value| contains_string(value, text)),
        Value::Array(list) => list.iter().any(|value| contains_string(value, text)),
        other => other == text,
    }
}
