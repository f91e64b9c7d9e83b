//! Validates a scenario's additions to its network: chain ID, genesis, and `env`, `args` and `files`.

pub(crate) mod accounts;

use std::collections::BTreeSet;

use trialnet_chain::network::{NETWORK_ID, check_network_id};
use trialnet_chain::{Chain, GenesisProblem, check_genesis_changes, describe_accounts, import_genesis_template};
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_model::{Capability, Node};
use trialnet_secrets::referenced_variables;
use trialnet_template::{Templates, Variables};

use super::versions::{check_combined_config, check_config};
use crate::raw::{self, At, Config, Named, OptionalKey as _};
use crate::validate::component::{check_env, check_files, copies_files, file_sources, resolve_path};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Validates `chain_id`, `accounts` and `genesis`. Must be called after the network's `config` is in the plan.
pub(super) fn apply_genesis_settings(net: &mut CheckedNetwork, network: &raw::Network, out: &mut Reporter<'_>) {
    let Some(chain) = net.chain else { return };
    if let Some(id) = &network.chain_id {
        let checked = if uses_variable(net, NETWORK_ID) {
            check_network_id(id)
        } else {
            require_variable(net, "chain_id", id, out);
            chain.configuration().check_chain_id(id)
        };
        if let Err(help) = checked {
            let message = format!("invalid chain ID \"{id}\"");
            out.report(code::BAD_NAME, &id.at, message, "invalid on this chain", help);
        }
        net.plan.network.overrides.chain_id = Some(id.value.clone());
    }
    accounts::apply_accounts(net, network.accounts.as_ref(), out);
    let Some(genesis) = &network.genesis else { return };
    let is_generic = chain.definition(&net.plan.network).genesis.is_some();
    if net.plan.network.definition.is_some() && !is_generic {
        let help = "add `genesis = \"PATH\"` to the chain definition, with the file's path in a node's home";
        out.reject_on_chain::<()>(&genesis.key, "the chain definition names no genesis file", help);
        return;
    }
    let added = genesis.add.iter().flat_map(|add| &add.value.0);
    net.plan.network.overrides.added_genesis_fields = added.map(|(path, _)| path.value.clone()).collect();
    let mut config = None;
    if let Some(fields) = merge_genesis_fields(genesis, out) {
        config = apply_genesis_fields(net, chain, &fields, is_generic, out);
    }
    if let Some(from) = &genesis.from {
        import_genesis(net, chain, from, is_generic, out);
    }
    check_combined_config(net, config.as_ref(), &[[].into()], out);
}

/// Returns whether the scenario has a chain definition, and a template of it reads the variable `name`.
fn uses_variable(net: &CheckedNetwork, name: &str) -> bool {
    let Some(definition) = &net.plan.network.definition else {
        return false;
    };
    Templates::of_definition(definition).read(name)
}

/// Rejects a key that a chain definition would ignore, because no template of it reads the variable `name`.
fn require_variable<T>(net: &CheckedNetwork, name: &str, key: &At<T>, out: &mut Reporter<'_>) {
    if net.plan.network.definition.is_some() && !uses_variable(net, name) {
        let message = format!("no template of the chain definition uses `{name}`");
        let help = "use the variable in the definition, or remove this key";
        out.report(code::NO_EFFECT, &key.key, message, "no effect", help);
    }
}

/// Returns the entries of `genesis.set` and `genesis.add` in one table; `None` if neither is given.
fn merge_genesis_fields(genesis: &raw::Genesis, out: &mut Reporter<'_>) -> Option<At<Config>> {
    let mut fields = Vec::new();
    let mut paths = BTreeSet::new();
    for (path, value) in genesis.set.iter().chain(&genesis.add).flat_map(|table| &table.value.0) {
        if paths.insert(&path.value) {
            fields.push((path.clone(), value.clone()));
        } else {
            let message = format!("the genesis field `{path}` is set twice");
            out.report(
                code::GENESIS,
                &path.at,
                message,
                "set twice",
                "keep only one of the two entries",
            );
        }
    }
    Some(genesis.set.as_ref().or(genesis.add.as_ref())?.with(Config(fields)))
}

/// Adds the fields of the genesis to the plan. Unless `is_generic`, they become the chain's configuration keys, which
/// are then returned.
fn apply_genesis_fields(
    net: &mut CheckedNetwork,
    chain: &dyn Chain,
    set: &At<Config>,
    is_generic: bool,
    out: &mut Reporter<'_>,
) -> Option<At<Config>> {
    let variables = Variables::default().with("accounts", &describe_accounts(chain, &net.plan));
    let mut keys = Vec::new();
    for (path, value) in &set.value.0 {
        let Some(rendered) = check_template(&value.at, variables.render_json(value), out) else {
            continue;
        };
        let key = chain.configuration().genesis_key(path);
        if is_generic {
            let fields = &mut net.plan.network.overrides.genesis_fields;
            fields.insert(path.value.clone(), value.value.clone());
        } else if net.plan.network.config.contains_key(&key) {
            let message = format!("`config` also sets this field, as `{key}`");
            out.report(code::GENESIS, &path.at, message, "set twice", "remove one of them");
        } else {
            if rendered != value.value {
                let templates = &mut net.plan.network.overrides.config_templates;
                templates.insert(key.clone(), value.value.clone());
            }
            keys.push((path.with(key), value.with(rendered)));
        }
    }
    let config = set.with(Config(keys));
    let version = net.plan.network.version.clone();
    let settings = check_config(net.chain, Some(&config), &version, out);
    net.plan.network.config.extend(settings);
    (!is_generic).then_some(config)
}

/// Reads `genesis.from` into the plan. If `is_generic`, the file is a template.
fn import_genesis(
    net: &mut CheckedNetwork,
    chain: &dyn Chain,
    from: &At<String>,
    is_generic: bool,
    out: &mut Reporter<'_>,
) {
    let path = resolve_path(from, out);
    let network = &mut net.plan.network;
    let imported = if is_generic {
        import_genesis_template(&path, network)
    } else {
        chain.configuration().import_genesis(&path, network)
    };
    if let Err(reason) = imported {
        network.overrides.genesis_file = None;
        network.overrides.genesis_source = None;
        report_genesis_file(from, &reason, out);
    }
}

fn report_genesis_file(from: &At<String>, reason: &str, out: &mut Reporter<'_>) {
    let shown = out.source.shown(&resolve_path(from, out));
    let message = format!("cannot use the genesis {}: {reason}", shown.display());
    let help = "`trialnet explain scenario/genesis` describes the files that each chain accepts";
    out.report(code::GENESIS, &from.at, message, "this file", help);
}

/// Validates `env`, `args` and `files` of the network, its versions and its groups. Must be called after
/// everything that templates can refer to is in the plan.
pub(super) fn apply_process_overrides(
    net: &mut CheckedNetwork,
    network: &raw::Network,
    versions: Option<&At<Named<raw::Version>>>,
    out: &mut Reporter<'_>,
) {
    net.plan.network.overrides.network = validate_process_settings(net, &network.process, |_| true, out);
    for (name, version) in versions.into_iter().flat_map(|versions| &versions.0) {
        // An upgrade can move any node to the version.
        let settings = validate_process_settings(net, &version.process, |_| true, out);
        if settings != ProcessSettings::default() {
            net.plan.network.overrides.versions.insert(name.value.clone(), settings);
        }
    }
    for (name, group) in network.groups.iter().flat_map(|groups| &groups.0) {
        let settings = validate_process_settings(net, &group.process, |node| node.group == name.value, out);
        if settings != ProcessSettings::default() {
            net.plan.network.overrides.groups.insert(name.as_str().into(), settings);
        }
    }
    if let Some(genesis) = &network.genesis {
        check_defined_genesis(net, genesis, out);
    }
}

/// Checks the scenario's changes to a genesis that the chain's definition names, on the first node.
fn check_defined_genesis(net: &CheckedNetwork, genesis: &raw::Genesis, out: &mut Reporter<'_>) -> Option<()> {
    let (chain, node) = (net.chain?, net.plan.network.nodes.first()?);
    chain.definition(&net.plan.network).genesis?;
    // Without its file, the fields would be compared with another genesis.
    if genesis.from.is_some() && net.plan.network.overrides.genesis_file.is_none() {
        return None;
    }
    let mut tables = genesis.set.iter().chain(&genesis.add);
    match check_genesis_changes(chain, &net.plan, node, &net.placeholder_variables(Some(0))?).err()? {
        GenesisProblem::File(reason) => report_genesis_file(genesis.from.as_ref()?, &reason, out),
        GenesisProblem::Template(error) => check_template(&genesis.from.as_ref()?.at, Err(error), out)?,
        GenesisProblem::NotJson(reason) => {
            let message = format!("cannot change the fields of this chain's genesis: {reason}");
            let help = "replace the whole file with `genesis.from`";
            out.report(
                code::GENESIS,
                &tables.next()?.key,
                message,
                "needs a JSON genesis",
                help,
            );
        }
        GenesisProblem::Field(error) => {
            let (path, _) = tables
                .flat_map(|table| &table.value.0)
                .find(|(path, _)| path.value == error.key)?;
            let message = format!("the genesis field `{path}` cannot be set");
            out.report(code::GENESIS, &path.at, message, "this field", error.reason);
        }
    }
    Some(())
}

/// Validates the settings of the nodes that `applies` selects.
fn validate_process_settings(
    net: &CheckedNetwork,
    keys: &raw::ProcessSettings,
    applies: impl Fn(&Node) -> bool,
    out: &mut Reporter<'_>,
) -> ProcessSettings {
    if keys.present.0.is_empty() {
        return ProcessSettings::default();
    }
    for (name, value) in keys.env.iter().flat_map(|env| &env.0) {
        let mut nodes = net.plan.network.nodes.iter();
        if referenced_variables(value).next().is_some()
            && nodes.any(|node| applies(node) && !net.plan.node_has(&node.name, Capability::KnownSpec))
        {
            let message = "a secret cannot be passed to pods that your own manifests create";
            let help = "refer to a Secret in the manifests, and set this variable only on the other groups";
            out.report(code::PARAMETER, &value.at, message, "would be in the pod spec", help);
        }
        if name.is_empty() || name.contains(['=', '\0']) {
            let message = format!("invalid environment variable name \"{name}\"");
            out.report(code::BAD_NAME, &name.at, message, "invalid name", "remove the `=`");
        }
    }
    let checked = if copies_files(keys.files.as_ref(), out) {
        net.variables_where(applies)
    } else {
        net.node_variables(applies)
    };
    for variables in checked {
        check_env(keys.env.as_ref(), &variables, out);
        check_files(keys.files.as_ref(), &variables, out);
        if let Some(args) = &keys.args {
            check_template(&args.at, variables.render_args(args), out);
        }
    }
    ProcessSettings {
        env: Named::to_map(keys.env.as_ref()),
        args: keys.args.value().unwrap_or_default(),
        files: file_sources(keys.files.as_ref(), out),
    }
}
