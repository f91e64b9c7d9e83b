//! Gives a network without a `version` the version of its chain that is installed on this host.
//!
//! Validation never looks at the host. The version is written into the scenario's text, like its absolute paths, so
//! sessions, repetitions and the copy in the run directory keep it.

use trialnet_agent::binary::{find_binary, find_program, read_version};
use trialnet_chain::Chain;
use trialnet_chains::chain_by_name;
use trialnet_model::{Capability, Plan};
use trialnet_scenario::document::{Document, network_path};
use trialnet_scenario::{Diagnostics, LoadedScenario, Options, load_all_text};

/// Returns the default version of `chain` if its binary is on PATH, or else the built-in version that one of its
/// [`programs`](trialnet_chain::ChainInfo::programs) on PATH reports.
pub(crate) fn find_installed_version(chain: &dyn Chain) -> Option<String> {
    let info = chain.info();
    let binary_of = |version: &str| chain.version(version)?.binary;
    if find_program(&binary_of(info.default_version)?, None).is_ok() {
        return Some(info.default_version.to_owned());
    }
    info.programs.iter().find_map(|program| {
        let number = read_version(&find_binary(program)?).ok()?;
        let binary = format!("{program}-{number}");
        let mut names = [number, binary.clone()].into_iter();
        names.find(|name| binary_of(name).as_ref() == Some(&binary))
    })
}

/// Validates the `runs` of the scenario `name` again, if a network that wants no particular version can only run
/// another one than its chain's default.
pub(crate) fn use_installed_versions(
    name: &str,
    runs: Vec<LoadedScenario>,
    options: &Options,
) -> Result<Vec<LoadedScenario>, Diagnostics> {
    let Some(text) = pin_installed_versions(&runs) else {
        return Ok(runs);
    };
    let mut pinned = load_all_text(name, &text, options)?;
    // Diagnostics and steps refer to the file as it was written.
    for (run, written) in pinned.iter_mut().zip(runs) {
        run.keep_lines_of(&written);
        if run.warnings.problems().len() == written.warnings.problems().len() {
            run.warnings = written.warnings;
        }
    }
    Ok(pinned)
}

/// Returns the text of `runs` with the installed versions; `None` if no network changes its version.
fn pin_installed_versions(runs: &[LoadedScenario]) -> Option<String> {
    let first = runs.first()?;
    let mut document: Document = first.text.parse().ok()?;
    let values = toml::Value::Table(first.text.parse().ok()?);
    let mut is_changed = false;
    for (index, plan) in first.plan.networks().iter().enumerate() {
        // The runs of a matrix share the text, so the version must suit all of them.
        let mut plans = runs.iter().map(|run| run.plan.networks().get(index));
        let is_open = |other: &Plan| other.network.chain == plan.network.chain && runs_only_default_version(other);
        if !plans.all(|other| other.is_some_and(is_open)) || contains_string(&values, &plan.network.version) {
            continue;
        }
        let path = network_path(plan, &["version"]);
        if document.get(&path).is_none()
            && let Some(version) = find_installed_version(chain_by_name(&plan.network.chain))
            && version != plan.network.version
        {
            document.set(&path, version);
            is_changed = true;
        }
    }
    is_changed.then(|| document.to_string())
}

/// Returns whether a network starts its chain's built-in default version, and no other. An upgrade must not start from
/// whichever version is installed, which might be its target.
fn runs_only_default_version(plan: &Plan) -> bool {
    let network = &plan.network;
    let chain = chain_by_name(&network.chain);
    let default = chain.info().default_version;
    network.is_plain_adapter()
        && plan.network_has(Capability::StartedByRun)
        && plan.explore.upgrades.is_empty()
        && plan.versions.len() == 1
        && plan.versions.get(default) == chain.version(default).as_ref()
}

fn contains_string(value: &toml::Value, text: &str) -> bool {
    match value {
        toml::Value::Table(table) => table.values().any(|value| contains_string(value, text)),
        toml::Value::Array(values) => values.iter().any(|value| contains_string(value, text)),
        other => other.as_str() == Some(text),
    }
}
