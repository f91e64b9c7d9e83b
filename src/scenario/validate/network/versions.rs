//! Validates versions, and the chain-specific configuration that depends on them.

use std::collections::BTreeMap;

use trialnet_chain::ChainSet;
use trialnet_chain::{Chain, PathError};
use trialnet_model::codes::scenario as code;
use trialnet_model::{Capability, Version};

use crate::diag::{did_you_mean, list, nearest};
use crate::raw::{self, At, Config, Named, OptionalKey as _};
use crate::validate::component::validate_executable;
use crate::validate::needs::check_configuration_keys;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

type Settings = BTreeMap<String, serde_json::Value>;

/// Validates `[versions]`, and returns each definition with its name.
pub(super) fn validate_versions(
    net: &CheckedNetwork,
    versions: &At<Named<raw::Version>>,
    out: &mut Reporter<'_>,
) -> Vec<(String, Version)> {
    let mut declared = Vec::new();
    for (name, version) in &versions.0 {
        if name.trim().is_empty() || name.len() > 60 || name.contains(char::is_whitespace) {
            let message = format!("invalid version name \"{name}\"");
            let help = "use 1 to 60 characters without whitespace, for example `[versions.\"0.38.26\"]`";
            out.report(code::BAD_NAME, &name.at, message, "invalid name", help);
        }
        check_configuration_keys(net, &version.present, out);
        out.require_non_empty(&[&version.reported_version]);
        let own = validate_executable(&version.executable, out);
        let known = match net.plan.versions.get(&name.value) {
            Some(of_definition) if net.plan.network.adapter_definition.is_some() => of_definition.clone(),
            _ => net.chain.and_then(|chain| chain.version(name)).unwrap_or_default(),
        };
        // A key with a parse error must not also be reported as missing.
        let text = |key: &str, value: Option<String>| value.or_else(|| version.present.has(key).then(String::new));
        let has_binary = own.binary.is_some();
        let has_image = own.image.is_some();
        let components = version.components.iter().flat_map(|components| &components.value.0);
        let components = components.map(|(name, keys)| (name.value.clone(), validate_executable(keys, out)));
        let known_binary = known.binary.as_deref().and_then(|binary| binary.rsplit('/').next());
        let mut merged = Version {
            replaced_binary: own.replaced_binary.or(known_binary.map(str::to_owned)),
            components: known.components.into_iter().chain(components).collect(),
            binary: text("binary", own.binary.or(known.binary)),
            download: if has_binary { own.download } else { known.download },
            image: text("image", own.image.or(known.image)),
            program: text("program", own.program.or(known.program)),
            user: own.user,
            reported_version: text(
                "reported_version",
                version.reported_version.value().or(known.reported_version),
            ),
        };
        // The file overrides the chain's defaults. Where images run, a version is either an image or a binary: the
        // file's image takes precedence over any binary, and the file's binary over the chain's default image.
        let runs_images = out.options.backend.properties().runs_images;
        if runs_images && has_image {
            merged.binary = None;
            merged.download = None;
        } else {
            merged.replaced_binary = None;
        }
        if runs_images && has_binary {
            merged.image = None;
        }
        declared.push((name.value.clone(), merged));
    }
    declared
}

pub(super) fn add_default_version(net: &mut CheckedNetwork) {
    let name = net.plan.network.version.clone();
    if let Some(chain) = net.chain
        && !net.plan.versions.contains_key(&name)
    {
        let version = chain.version(&name).unwrap_or_default();
        net.plan.versions.insert(name, version);
    }
}

/// Adds the chain's built-in version `name` to the plan, unless the scenario defines that version or it cannot run.
pub(super) fn add_version(net: &mut CheckedNetwork, name: &str) {
    if let Some(chain) = net.chain
        && chain.configuration().check_version(name).is_ok()
        && let Some(version) = chain.version(name)
    {
        net.plan.versions.entry(name.to_owned()).or_insert(version);
    }
}

/// Checks that a version that nodes will run is in the plan, and that the backend can run it.
pub(crate) fn check_version(net: &CheckedNetwork, name: &At<String>, out: &mut Reporter<'_>) {
    let Some(chain) = net.chain else { return };
    let declared = net.plan.versions.get(&name.value);
    let reported = declared.and_then(|version| version.reported_version.as_ref());
    if let Err(help) = chain.configuration().check_version(reported.unwrap_or(&name.value)) {
        let message = format!("version \"{name}\" cannot run the chain `{}`", chain.info().name);
        out.report(code::UNKNOWN_VERSION, &name.at, message, "unsupported version", help);
        return;
    }
    let Some(Version { binary, image, .. }) = declared else {
        let mut known: Vec<&str> = net.plan.versions.keys().map(String::as_str).collect();
        let near = nearest(name, &known).map(|near| format!("did you mean `{near}`? "));
        known.extend(chain.info().versions);
        let help = format!(
            "{}known versions: {}; or define it in [versions.\"{name}\"] with `binary = \"…\"`",
            near.unwrap_or_default(),
            list(&known, 24)
        );
        let help = suggest_variant(net, out.options.chains, |chain| chain.version(name).is_some(), help);
        let message = format!("unknown {} version \"{name}\"", net.plan.network.chain_name());
        out.report(code::UNKNOWN_VERSION, &name.at, message, "unknown version", help);
        return;
    };
    if !chain.info().needs_binary || binary.is_some() {
        return;
    }
    let backend = out.options.backend.properties();
    if !backend.runs_images {
        let message = format!("version \"{name}\" has no binary");
        let help = match image {
            Some(_) => crate::validate::component::IMAGE_ONLY_HELP.to_owned(),
            None => format!("add `binary = \"…\"` to [versions.\"{name}\"], with a name on PATH or a path"),
        };
        let label = &format!("the {} backend requires a binary", backend.title);
        out.report(code::UNKNOWN_VERSION, &name.at, message, label, help);
    } else if image.is_none() && net.plan.network_has(Capability::StartedByRun) {
        let message = format!("version \"{name}\" has no image or binary");
        let help =
            format!("add `image = \"…\"` to [versions.\"{name}\"], or `binary = \"…\"` to build an image from it");
        let label = &format!("the {} backend requires an image", backend.title);
        out.report(code::UNKNOWN_VERSION, &name.at, message, label, help);
    }
}

/// Extends the `help` for a rejected value, if a variant of the scenario's chain `accepts` it. The name of a variant
/// has a suffix, like `ethereum-clique`.
fn suggest_variant(
    net: &CheckedNetwork,
    chains: &ChainSet,
    accepts: impl Fn(&dyn Chain) -> bool,
    help: String,
) -> String {
    let prefix = format!("{}-", net.plan.network.chain_name());
    match chains
        .chains()
        .find(|chain| chain.info().name.starts_with(&prefix) && accepts(*chain))
    {
        Some(chain) => format!("this is valid with `chain = \"{}\"`; {help}", chain.info().name),
        None => help,
    }
}

/// Validates the `config` of a group or an upgrade. Rejects genesis keys, which must be the same on all nodes.
pub(crate) fn validate_config_overrides(
    net: &CheckedNetwork,
    config: Option<&At<Config>>,
    version: &str,
    out: &mut Reporter<'_>,
) -> Settings {
    for (key, _) in config.into_iter().flat_map(|config| &config.value.0) {
        if net.chain.is_some_and(|chain| chain.configuration().is_shared(key)) {
            let message = format!("`{key}` is part of the genesis, so it cannot be set per node");
            let help = "set it in `[network.config]`; nodes read it only before their first block, so an upgrade \
                        cannot change it";
            out.report(code::CONFIG, &key.at, message, "no effect here", help);
        }
    }
    require_config_defaults(net, config, out);
    check_config(net.chain, config, version, out)
}

/// Reports the keys of a `config` table that conflict with a node's other settings. `nodes` has one element per
/// node: the settings with which that node overrides the network's configuration.
pub(crate) fn check_combined_config(
    net: &CheckedNetwork,
    config: Option<&At<Config>>,
    nodes: &[Settings],
    out: &mut Reporter<'_>,
) {
    let (Some(chain), Some(config)) = (net.chain, config) else {
        return;
    };
    let configuration = chain.configuration();
    if let Some(error) = nodes
        .iter()
        .find_map(|own| configuration.check_combined_config(&net.plan.network, own).err())
    {
        out.report(code::CONFIG, &config.key, error.message, "conflicting settings", "")
            .help = error.help;
    }
    let distinct = nodes.chunk_by(PartialEq::eq).map(|equal| &equal[0]);
    let errors: Vec<PathError> = distinct
        .flat_map(|own| configuration.check_paths(&net.plan, own))
        .collect();
    for (key, _) in &config.value.0 {
        if let Some(error) = errors.iter().find(|error| error.key == key.value) {
            let message = format!("config key `{key}` cannot be set");
            out.report(code::CONFIG, &key.at, message, "this key", error.reason.clone());
        }
    }
}

/// Validates chain-specific configuration against a version.
pub(crate) fn check_config(
    chain: Option<&dyn Chain>,
    config: Option<&At<Config>>,
    version: &str,
    out: &mut Reporter<'_>,
) -> Settings {
    let mut keys = Settings::new();
    for (key, value) in config.into_iter().flat_map(|config| &config.value.0) {
        if keys.insert(key.value.clone(), value.value.clone()).is_some() {
            let message = format!("`{key}` is set twice");
            let help = "a quoted \"a.b\" and a nested a.b are the same key";
            out.report(code::CONFIG, &key.at, message, "duplicate key", help);
        }
        let Some(chain) = chain else { continue };
        if let Err(error) = chain.configuration().check_config(version, key, value) {
            let (at, label) = if error.key {
                (&key.at, "this key")
            } else {
                (&value.at, "this value")
            };
            out.report(code::CONFIG, at, error.message, label, "").help = error.help;
        }
    }
    keys
}

/// Reports the keys of a scenario's `config` table for which the definition has no default.
pub(super) fn require_config_defaults(net: &CheckedNetwork, config: Option<&At<Config>>, out: &mut Reporter<'_>) {
    for (key, value) in config.into_iter().flat_map(|config| &config.value.0) {
        let network = &net.plan.network;
        if network.definition.is_some() && !network.config.contains_key(&key.value) {
            let message = format!("the chain definition's `config` has no key `{key}`");
            let help = did_you_mean(key, network.config.keys().map(String::as_str));
            let help = suggest_variant(
                net,
                out.options.chains,
                |chain| chain.configuration().check_config("", key, value).is_ok(),
                help,
            );
            out.report(code::CONFIG, &key.at, message, "unknown key", help);
        }
    }
}
