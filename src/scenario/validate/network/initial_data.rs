//! Validates `data`: the saved state or the directories that nodes start from, and the archive to save.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde_json::{Value, json};
use trialnet_chain::keys::mnemonic;
use trialnet_chain::variables::placeholder_addresses;
use trialnet_chain::{Chain, chain_id, count_spare_senders, render_network};
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::data::SavedHashes;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Capability, Network, Node, NodeName, Persistence, Plan};
use trialnet_secrets::saved::restore_plan;
use trialnet_state::{MANIFEST, Manifest, find_rendered_genesis, identify_accounts, visit_saved_files};

use super::empty_blocks::waits_for_txs;
use super::{conversion, ready_made};
use crate::diag::Span;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::component::resolve_path;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The number of accounts that the genesis of a saved state funds for the steps of later runs. Each `load` uses 64.
const SAVED_SENDERS: usize = 400;

const SAVE_AGAIN: &str =
    "save the state again; trialnet accepts only files, directories and links inside a node's home";

/// Adds the `data` of the network and of its groups to the plan, with the settings that a saved state fixes.
pub(super) fn apply_data(net: &mut CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) {
    let (Some(network), Some(chain), true) = (&raw.network, net.chain, net.nodes_known) else {
        return;
    };
    ready_made::apply_directories(&mut net.plan, chain, network, out);
    // A saved state has been converted already.
    if network.data.as_ref().is_none_or(|data| data.from.is_none()) {
        conversion::apply_conversion(net, network, out);
    }
    let plan = &mut net.plan;
    let Some(data) = network
        .data
        .as_ref()
        .filter(|data| has_own_volumes(plan, &data.key, out))
    else {
        return;
    };
    if let Some(save) = &data.save {
        let path = to_absolute(save, out);
        // The archive would replace a pipe or a device, and cannot replace a directory.
        if path.metadata().is_ok_and(|existing| !existing.is_file()) {
            let message = format!("{} is not a regular file", path.display());
            let help = "name the archive to write, such as \"./state.tar\"";
            out.report(code::DATA, &save.at, message, "this path", help);
        }
        plan.network.data.save = Some(path);
        plan.network.preparation.senders = plan.network.preparation.senders.max(SAVED_SENDERS);
    }
    let Some(from) = &data.from else { return };
    let mut path = to_absolute(from, out);
    // `--keep always` prints the path of the homes, which are in the run directory.
    if path.ends_with("homes") && path.join(MANIFEST).is_file() {
        path.pop();
    }
    let (message, help) = match Manifest::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            (format!("cannot use the saved state: {error}"), SAVE_AGAIN)
        }
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            (format!("cannot use the saved state: {error}"), "upgrade trialnet")
        }
        Err(error) => (
            format!("cannot read the saved state: {error}"),
            "first run only the file that has this path as its `data.save`, or keep a run with `--keep always`; for \
             the data of another tool, use a group's `data`",
        ),
        Ok(mut manifest) => {
            manifest.plan = restore_plan(manifest.plan);
            match find_mismatch(plan, &manifest, chain) {
                Some(difference) => (
                    difference,
                    "use the settings of the run that saved the state, or save it again",
                ),
                None => {
                    // A session may be changing these files. The engine checks them if it copies them.
                    let is_state_dir = manifest.plan.network.data.state_dir.is_some();
                    inherit(plan, manifest, path, chain);
                    if is_state_dir {
                        return;
                    }
                    let Err(error) = visit_saved_files(plan, chain, |_, _| Ok(())) else {
                        return;
                    };
                    (format!("cannot use the saved state: {error}"), SAVE_AGAIN)
                }
            }
        }
    };
    out.report(code::DATA, &from.at, message, "this state", help);
}

fn to_absolute(path: &At<String>, out: &Reporter<'_>) -> PathBuf {
    std::path::absolute(resolve_path(path, out)).unwrap_or_default()
}

/// Returns whether trialnet can reach the files of all nodes, and otherwise reports the `data` at `span`.
pub(super) fn has_own_volumes(plan: &Plan, span: &Span, out: &mut Reporter<'_>) -> bool {
    let (message, help) = if plan
        .target_names()
        .any(|name| !plan.node_has(name, Capability::Supervisor))
    {
        (
            "`data` needs trialnet's supervisor, which your own pods do not have",
            "remove `data`",
        )
    } else if plan.network.persistence == Persistence::Ephemeral {
        (
            "`data` needs volumes that outlive a node's process",
            "remove `persistence`",
        )
    } else {
        return true;
    };
    out.report(code::DATA, span, message, "no access to the nodes' files", help);
    false
}

/// Formats the validators after the steps of `plan`, such as `validator-0=10, validator-1=10`.
fn describe_validators(plan: &Plan) -> String {
    let mut powers: BTreeMap<&NodeName, u64> = plan.network.nodes.iter().map(|node| (&node.name, node.power)).collect();
    powers.extend(plan.power_changes().map(|(_, node, power)| (node, power)));
    let voting = powers.iter().filter(|(_, power)| **power > 0);
    voting
        .map(|(node, power)| format!("{node}={power}"))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Describes the first reason why `plan`, which has no steps yet, cannot continue the `saved` network.
fn find_mismatch(plan: &Plan, saved: &Manifest, chain: &dyn Chain) -> Option<String> {
    find_difference(plan, &saved.plan, chain)
        .or_else(|| find_other_mnemonic(&saved.plan.network, &saved.accounts))
        .or_else(|| find_changed_genesis_input(plan, &saved.plan.network, chain))
        .or_else(|| find_downgrade(plan, saved))
}

/// Describes an account of the `old` network whose secret mnemonic no longer gives its saved address in `accounts`. The
/// plans cannot tell, because they only name the variable.
fn find_other_mnemonic(old: &Network, accounts: &BTreeMap<String, String>) -> Option<String> {
    let current = identify_accounts(old);
    let (name, _) = accounts
        .iter()
        .find(|(name, saved)| current.get(*name) != Some(saved))?;
    Some(format!("the account `{name}` has another mnemonic in the saved state"))
}

/// Describes a setting that differs from that of the `old` network, and from which a custom chain renders its genesis.
fn find_changed_genesis_input(plan: &Plan, old: &Network, chain: &dyn Chain) -> Option<String> {
    let own = plan.network.definition.as_ref()?;
    let path = own.genesis.as_ref()?;
    let old_vars = &old.definition.as_ref()?.vars;
    // The saved plan itself is not rendered, because only the scenario may name a file of this host.
    let mut reverted = Vec::new();
    if own.vars != *old_vars {
        let mut copy = plan.clone();
        copy.network.definition.as_mut()?.vars.clone_from(old_vars);
        reverted.push(("`vars`", copy));
    }
    if plan.network.block_time != old.block_time {
        let mut copy = plan.clone();
        copy.network.block_time = old.block_time;
        reverted.push(("`block_time`", copy));
    }
    if plan.network.config != old.config {
        let mut copy = plan.clone();
        copy.network.config.clone_from(&old.config);
        reverted.push(("`config`", copy));
    }
    let (setting, _) = reverted.into_iter().find(|(_, copy)| {
        let both = render_genesis(plan, chain).zip(render_genesis(copy, chain));
        both.is_some_and(|(new, old)| new != old)
    })?;
    Some(format!(
        "{setting} has changed since the network was set up, and would give another `{path}`"
    ))
}

/// Renders the genesis template of a custom chain with stand-ins for the addresses and for the outputs of jobs.
fn render_genesis(plan: &Plan, chain: &dyn Chain) -> Option<String> {
    let addresses = placeholder_addresses(chain, plan);
    let rendered = render_network(chain, plan, &addresses, &chain.placeholder_outputs(plan)).ok()?;
    find_rendered_genesis(plan, &rendered.nodes).map(str::to_owned)
}

/// Describes a node that `plan` would start with the version that it had before an upgrade in the saved run.
fn find_downgrade(plan: &Plan, saved: &Manifest) -> Option<String> {
    plan.network.nodes.iter().find_map(|Node { name, version, .. }| {
        let initial = &saved.plan.network.nodes[saved.plan.node_index(name)?].version;
        let last = saved
            .versions
            .get(name)
            .filter(|last| version == initial && version != *last)?;
        Some(format!(
            "{name} was upgraded to {last}, but would start with {version}; write `version = \"{last}\"`"
        ))
    })
}

/// Names a part of a chain definition that shapes the nodes' data, and that differs from that of the `old` network.
fn find_changed_setup(own: &Network, old: &Network) -> Option<String> {
    let (own, old) = own.definition.as_ref().zip(old.definition.as_ref())?;
    for job in &own.jobs {
        if !old.jobs.iter().any(|old| old.name == job.name && old.run == job.run) {
            return Some(format!("the job `{}`", job.name));
        }
    }
    let genesis = own.genesis.as_ref()?;
    (own.files.get(genesis) != old.files.get(genesis)).then(|| format!("the file `{genesis}`"))
}

/// Describes the first setting of `plan`, which has no steps yet, that contradicts the state that `saved` has left.
fn find_difference(plan: &Plan, saved: &Plan, chain: &dyn Chain) -> Option<String> {
    let own = &plan.network;
    let old = &saved.network;
    if saved.upgrades().any(|(_, upgrade)| upgrade.keys.is_some()) {
        return Some("the run that saved the state has moved a validator's key".to_owned());
    }
    // Templates insert the ID into commands and configuration files, so it must not come unseen from an archive.
    let id = chain_id(saved);
    let is_plain = id
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "._-".contains(char));
    if own.overrides.chain_id.is_none() && !is_plain {
        return Some(format!(
            "the saved chain ID {id:?} has special characters, and `chain_id` does not state it"
        ));
    }
    if own.overrides.genesis_file.is_some() && own.overrides.genesis_file != old.overrides.genesis_file {
        return Some("the saved state was not made from this genesis file".to_owned());
    }
    let [own_digest, old_digest] =
        [own, old].map(|network| network.data.genesis.as_ref().map(|genesis| &genesis.digest));
    if own_digest != old_digest {
        return Some("the genesis in the groups' `data` is not that of the saved state".to_owned());
    }
    if let Some(part) = find_changed_setup(own, old) {
        return Some(format!(
            "{part} of the chain's definition has changed since the network was set up"
        ));
    }
    let mut new_directories = own
        .data
        .directories
        .keys()
        .filter(|name| !old.data.directories.contains_key(*name));
    if old.data.state_dir.is_some()
        && let Some(name) = new_directories.find(|name| saved.node_index(name).is_some())
    {
        return Some(format!(
            "the `data` of its group would replace the data that {name} has"
        ));
    }
    let generates_accounts = chain.capabilities().messages.is_some() && own.data.genesis.is_none();
    if generates_accounts && !old.blocks_need_txs() && waits_for_txs(chain, plan) {
        return Some("the genesis has no accounts for the transactions that replace empty blocks".to_owned());
    }
    // Only the scenario may name a file of this host.
    if old.overrides.genesis_source.is_some() && own.overrides.genesis_source.is_none() {
        return Some(
            "the saved state does not contain its large genesis file, so `genesis.from` must name it".to_owned(),
        );
    }
    find_account_difference(own, old).or_else(|| find_genesis_difference(plan, saved, chain))
}

/// Describes the first value that the genesis of `plan` would have, and that of `saved` does not.
fn find_genesis_difference(plan: &Plan, saved: &Plan, chain: &dyn Chain) -> Option<String> {
    let own = &plan.network;
    let old = &saved.network;
    let mut settings = vec![
        (
            "the chain".to_owned(),
            own.chain_name().to_owned(),
            Some(old.chain_name().to_owned()),
        ),
        (
            "the validator set".to_owned(),
            describe_validators(plan),
            Some(describe_validators(saved)),
        ),
    ];
    if let Some(id) = &own.overrides.chain_id {
        settings.push(("the chain ID".to_owned(), id.clone(), Some(chain_id(saved))));
    }
    for node in &own.nodes {
        if let Some(index) = saved.node_index(&node.name) {
            settings.push((
                format!("the `config` of {}", node.name),
                json!(in_genesis(&node.config, chain)).to_string(),
                Some(json!(in_genesis(&old.nodes[index].config, chain)).to_string()),
            ));
        }
    }
    for (name, balance) in &own.overrides.accounts {
        settings.push((
            format!("the account `{name}`"),
            balance.clone(),
            old.overrides.accounts.get(name).cloned(),
        ));
    }
    let old_values = genesis_values(old, chain);
    for (key, value) in genesis_values(own, chain) {
        settings.push((
            format!("`{key}`"),
            value.to_string(),
            old_values.get(&key).map(ToString::to_string),
        ));
    }
    match settings.into_iter().find(|(_, own, old)| Some(own) != old.as_ref())? {
        (name, own, Some(old)) => Some(format!("{name} is {own} here, but {old} in the saved state")),
        (name, _, None) => Some(format!("the saved state does not have {name}")),
    }
}

/// Returns the part of `config` that the chain writes into its genesis.
fn in_genesis(config: &BTreeMap<String, Value>, chain: &dyn Chain) -> BTreeMap<String, Value> {
    let mut values = config.clone();
    values.retain(|key, _| chain.configuration().is_in_genesis(key));
    values
}

/// Returns all values that the scenario sets in the genesis of `network`, by key.
fn genesis_values(network: &Network, chain: &dyn Chain) -> BTreeMap<String, Value> {
    let mut values = in_genesis(&network.config, chain);
    values.extend(network.overrides.config_templates.clone());
    values.extend(network.overrides.genesis_fields.clone());
    values
}

/// Describes an account whose key is not that of the saved network `old`, or is no longer known.
fn find_account_difference(own: &Network, old: &Network) -> Option<String> {
    for (name, source) in &own.overrides.account_sources {
        // The message must not show the words.
        if old.overrides.account_sources.get(name) != Some(source) {
            return Some(format!(
                "the account `{name}` has another mnemonic or address in the saved state"
            ));
        }
    }
    for (name, source) in &old.overrides.account_sources {
        if let AccountSource::Mnemonic(text) = source
            && let Err(reason) = mnemonic::reveal(text)
        {
            return Some(format!("the account `{name}` needs its secret mnemonic, but {reason}"));
        }
    }
    None
}

/// Makes `plan` continue the chain of a saved state.
fn inherit(plan: &mut Plan, manifest: Manifest, path: PathBuf, chain: &dyn Chain) {
    let Manifest {
        plan: mut saved,
        mut heights,
        hashes,
        digest,
        ..
    } = manifest;
    heights.retain(|name, _| {
        // A directory that the saved run did not start from replaces the node's saved data.
        let has_new_directory =
            plan.network.data.directories.contains_key(name) && !saved.network.data.directories.contains_key(name);
        plan.target_names().any(|known| known == name) && !has_new_directory
    });
    let network = &mut plan.network;
    let old = saved.network.clone();
    network.config.extend(in_genesis(&old.config, chain));
    let mut config_templates = old.overrides.config_templates;
    config_templates.retain(|key, _| chain.configuration().is_in_genesis(key));
    let own = std::mem::take(&mut network.overrides);
    network.overrides = trialnet_model::plan::overrides::Overrides {
        chain_id: Some(chain_id(&saved)),
        genesis_source: own.genesis_source,
        network: own.network,
        versions: own.versions,
        groups: own.groups,
        config_templates,
        ..old.overrides
    };
    network.keys = old.keys;
    // The run that saved the state has compared the earlier blocks, so only the saved hashes are audited.
    network.initial_height = None;
    network.preparation.senders = old
        .preparation
        .senders
        .saturating_sub(count_spare_senders(chain, &saved));
    network.data.from = Some(path);
    network.data.manifest_digest = Some(digest);
    network.data.earlier_runs = old.data.earlier_runs.saturating_add(1);
    if network.nodes.iter().any(|node| heights.contains_key(&node.name)) {
        network.data.hashes = hashes;
    }
    network.data.heights = heights;
    // The manifest's hashes include these.
    saved.network.data.hashes = SavedHashes::default();
    plan.saved_from = Some(Box::new(saved));
}

/// Checks that a ready-made genesis, or that of a saved state, has the accounts that the steps need.
pub(crate) fn check_steps(net: &CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) {
    let plan = &net.plan;
    let groups = raw.network.iter().flat_map(|network| &network.groups);
    if let Some(at) = groups
        .flat_map(|groups| &groups.0)
        .find_map(|(_, group)| group.data.key_span())
    {
        ready_made::check_steps(net, at, out);
    }
    if let Some(network) = &raw.network {
        conversion::check_steps(net, network, out);
    }
    let at = raw.network.as_ref().and_then(|network| network.data.key_span());
    let (Some(chain), Some(at), Some(_)) = (net.chain, at, plan.saved_plan()) else {
        return;
    };
    let funded = plan.network.preparation.senders;
    let needed = count_spare_senders(chain, plan);
    if needed > funded {
        let message = format!("the steps need {needed} funded accounts, but the saved state has {funded} left");
        let help = "raise `senders` under `[prepare]` in the scenario that saves the state";
        out.report(code::DATA, at, message, "too few accounts", help);
    }
    let mut promoted = plan.power_changes().map(|(_, node, _)| node);
    if chain.capabilities().messages.is_some()
        && let Some(node) = promoted.find(|node| plan.genesis_plan().node_index(node).is_none())
    {
        let message =
            format!("`{node}` cannot become a validator, because the saved state has no account for its stake");
        out.report(
            code::DATA,
            at,
            message,
            "no operator account",
            "add the node to the scenario that saves the state",
        );
    }
}

#[cfg(test)]
mod tests;
