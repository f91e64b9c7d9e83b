//! Validates a group's `data`, and makes the plan describe the keys and the genesis in those directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;
use trialnet_chain::{Chain, ReadyMadeHome};
use trialnet_files::archive::Selection;
use trialnet_files::text;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::data::{DataDirectory, ReadyMadeGenesis};
use trialnet_model::{Action, Condition, Expect, Keys, Network, Plan, Role, Step, count};
use trialnet_template::Variables;

use super::initial_data::has_own_volumes;
use crate::diag::Span;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::component::{check_home_path, to_absolute_template};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Adds the directories of all groups to the plan.
pub(super) fn apply_directories(plan: &mut Plan, chain: &dyn Chain, keys: &raw::Network, out: &mut Reporter<'_>) {
    let known_errors = out.error_count();
    let own_config = plan.network.config.clone();
    let mut genesis_span = None;
    for (name, group) in keys.groups.iter().flat_map(|groups| &groups.0) {
        let Some(data) = &group.data else { continue };
        if !has_own_volumes(plan, &data.key, out) {
            continue;
        }
        let Some(from) = &data.0.from else { continue };
        if let Some(to) = &data.0.to {
            check_home_path(to, out);
        }
        let network = &mut plan.network;
        network.initial_height = None;
        for (path, nodes) in render_paths(network, name, from, out) {
            let to = data.0.to.value().unwrap_or_default();
            let Some(mut home) = read_directory(chain, &path, &to, &from.at, out) else {
                break;
            };
            if let Err(message) = check_signing_state(chain, network, &path, &to) {
                let help = "save the file as UTF-8 without a byte order mark, or delete it to sign from height 0";
                out.report(code::DATA, &from.at, message, "this directory", help);
                break;
            }
            // The keys and the genesis are those of another network.
            if data.0.convert.is_some() {
                home = ReadyMadeHome::default();
            }
            // Nodes cannot share an identity.
            if nodes.len() > 1 || network.keys == Keys::InPlace {
                home.peer_id = None;
                home.consensus_key = None;
            }
            if let Some((time, timeouts)) = home.timing.take()
                && keys.block_time.is_none()
            {
                network.block_time = time;
                home.config.extend(timeouts);
            }
            home.config.retain(|key, _| !own_config.contains_key(key));
            if let Some(genesis) = home.genesis.take()
                && network.overrides.genesis_file.is_none()
            {
                add_genesis(network, genesis, &from.at, out);
                genesis_span.get_or_insert(&from.at);
            }
            add_home(network, &nodes, (path, to), home);
        }
    }
    if let Some(span) = genesis_span
        && out.error_count() == known_errors
    {
        reject_genesis_keys(&plan.network, chain, keys, out);
        adopt_validators(&mut plan.network, keys, span, out);
    }
}

/// Returns the directories of a group, each with the indices of the nodes that get it.
fn render_paths(
    network: &Network,
    group: &str,
    from: &At<String>,
    out: &mut Reporter<'_>,
) -> BTreeMap<PathBuf, Vec<usize>> {
    let template = to_absolute_template(from, out);
    let mut paths: BTreeMap<PathBuf, Vec<usize>> = BTreeMap::new();
    for (index, node) in network.nodes.iter().enumerate().filter(|(_, node)| node.group == group) {
        let variables = Variables::default().with("node", &json!({ "index": index, "name": node.name }));
        let Some(path) = check_template(&from.at, variables.render(&template), out) else {
            break;
        };
        paths.entry(path.into()).or_default().push(index);
    }
    paths
}

/// Checks that the directory at `path` can be copied to `to`, and reads it if it becomes a node's home.
fn read_directory(
    chain: &dyn Chain,
    path: &Path,
    to: &str,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<ReadyMadeHome> {
    if !path.is_dir() {
        let message = format!("{} is not a directory", path.display());
        let help = "each node needs its directory, and `node.index` counts all nodes from 0; unpack an archive first";
        return out.reject(code::DATA, span, message, "not found", help);
    }
    if let Err(error) = Selection::of_directory(path) {
        let help = "the directory must be readable, and its links must stay inside it; `cp -rL` copies their targets";
        let message = format!("cannot copy the directory: {error}");
        return out.reject(code::DATA, span, message, "this directory", help);
    }
    if !to.is_empty() {
        return Some(ReadyMadeHome::default());
    }
    let help = "repair the file, or delete it to let trialnet generate it";
    match chain.configuration().read_home(path) {
        Ok(home)
            if home.genesis.is_none()
                && let Some(inner) = find_nested_home(chain, path) =>
        {
            let message = format!("the node's home is {}, one level below this directory", inner.display());
            out.reject(
                code::DATA,
                span,
                message,
                "no genesis",
                "add that directory's name to the path",
            )
        }
        Ok(home) => Some(home),
        Err(message) => out.reject(code::DATA, span, message, "this directory", help),
    }
}

/// Checks the JSON files with the signing state in the directory at `path`, which is copied to `to`. Users reset them by
/// hand, and a node gets them byte for byte.
fn check_signing_state(chain: &dyn Chain, network: &Network, path: &Path, to: &str) -> Result<(), String> {
    for file in chain.definition(network).signing_state.unwrap_or_default() {
        let Ok(relative) = Path::new(&file).strip_prefix(to) else {
            continue;
        };
        let file = path.join(relative);
        if file.extension() != Some("json".as_ref()) {
            continue;
        }
        let Ok(content) = text::open(&file).and_then(|file| text::read_bytes(file, text::MAX_TOML)) else {
            continue;
        };
        if content.starts_with("\u{FEFF}".as_bytes()) {
            return Err(format!("{} begins with a byte order mark", file.display()));
        }
        if let Err(error) = serde_json::from_slice::<serde_json::Value>(&content) {
            return Err(format!("{} is not valid JSON: {error}", file.display()));
        }
    }
    Ok(())
}

/// Returns a subdirectory of `path` that has a genesis, as the Cosmos SDK's `node0/simd`.
fn find_nested_home(chain: &dyn Chain, path: &Path) -> Option<PathBuf> {
    let mut entries = std::fs::read_dir(path).ok()?.flatten().map(|entry| entry.path());
    entries.find(|entry| {
        chain
            .configuration()
            .read_home(entry)
            .is_ok_and(|home| home.genesis.is_some())
    })
}

fn add_home(network: &mut Network, nodes: &[usize], (from, to): (PathBuf, String), home: ReadyMadeHome) {
    let directory = DataDirectory {
        from,
        to,
        peer_id: home.peer_id,
        consensus_key: home.consensus_key,
    };
    for index in nodes {
        let node = &mut network.nodes[*index];
        network.data.directories.insert(node.name.clone(), directory.clone());
        for (key, value) in &home.config {
            node.config.entry(key.clone()).or_insert_with(|| value.clone());
            network.config.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

fn add_genesis(network: &mut Network, genesis: ReadyMadeGenesis, span: &Span, out: &mut Reporter<'_>) {
    let first = network.data.genesis.get_or_insert_with(|| genesis.clone());
    if first.digest != genesis.digest {
        let message = format!("{} differs from {}", genesis.path.display(), first.path.display());
        out.report(
            code::DATA,
            span,
            message,
            "another genesis",
            "give all nodes the same genesis",
        );
    }
    network.overrides.chain_id.get_or_insert(genesis.chain_id);
}

/// Reports the keys that would change the ready-made genesis.
fn reject_genesis_keys(network: &Network, chain: &dyn Chain, keys: &raw::Network, out: &mut Reporter<'_>) {
    let genesis = network.data.genesis.as_ref();
    let other_id = keys
        .chain_id
        .as_ref()
        .filter(|id| genesis.is_some_and(|genesis| genesis.chain_id != id.value));
    let config = keys
        .config
        .iter()
        .flat_map(|config| &config.value.0)
        .map(|(key, _)| key);
    let in_genesis = config.filter(|key| chain.configuration().is_in_genesis(key));
    let spans = [
        keys.accounts.key_span(),
        keys.genesis.key_span(),
        other_id.map(|id| &id.key),
    ];
    for span in spans.into_iter().flatten().chain(in_genesis.map(|key| &key.at)) {
        let message = "the nodes use the genesis in their `data` unchanged";
        out.report(
            code::NO_EFFECT,
            span,
            message,
            "no effect",
            "change that file, and remove this key",
        );
    }
}

/// Gives each validator the voting power that the ready-made genesis has for its key.
fn adopt_validators(network: &mut Network, keys: &raw::Network, span: &Span, out: &mut Reporter<'_>) {
    let Some(genesis) = &network.data.genesis else { return };
    let mut unused = genesis.powers.clone();
    // The application may choose the validators when the chain starts.
    if unused.is_empty() {
        return;
    }
    let total = unused.len();
    for node in &mut network.nodes {
        let mut groups = keys.groups.iter().flat_map(|groups| &groups.0);
        let sets_power = groups.any(|(name, group)| name.value == node.group && group.power.is_some());
        let key = network
            .data
            .directories
            .get(&node.name)
            .and_then(|home| home.consensus_key.as_ref());
        let (message, help) = match (node.role, key.and_then(|key| unused.remove(key))) {
            (Role::Validator, Some(power)) if sets_power && node.power != power => (
                format!(
                    "{} has the power {} here, but {power} in the genesis",
                    node.name, node.power
                ),
                "remove `power`",
            ),
            (Role::Validator, Some(power)) => {
                node.power = power;
                continue;
            }
            (Role::Validator, None) => (
                format!("the genesis in `data` has no validator with the key of {}", node.name),
                "give each validator its own directory, as in \"./net/node{{ node.index }}\", and any other node \
                 `role = \"full\"`",
            ),
            (_, Some(_)) => (
                format!("{} has the key of a validator in the genesis", node.name),
                "give its group `role = \"validator\"`",
            ),
            (_, None) => continue,
        };
        out.report(code::DATA, span, message, "these directories", help);
        return;
    }
    if !unused.is_empty() {
        let listed = count(total, "validator");
        let known = total - unused.len();
        let message = format!("the genesis in `data` has {listed}, but the scenario has {known}");
        let help = format!("write `validators = {total}`; a validator that should not run needs `start = \"manual\"`");
        out.report(code::DATA, span, message, "these directories", help);
    }
}

/// Returns whether the chain's transactions need accounts, which a ready-made genesis does not fund.
pub(super) fn lacks_funded_accounts(net: &CheckedNetwork) -> bool {
    net.plan.network.data.genesis.is_some() && net.chain.is_some_and(|chain| chain.capabilities().accounts.is_some())
}

/// Reports the first step for which trialnet would need an account of its own in a ready-made genesis.
pub(super) fn check_steps(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) {
    if !lacks_funded_accounts(net) {
        return;
    }
    let plan = &net.plan;
    let subject = if let Some(step) = plan.steps.iter().find(|step| needs_account(step)) {
        format!("step {}", step.index + 1)
    } else if !plan.network.overrides.accounts.is_empty() {
        "`accounts` or a service".to_owned()
    } else {
        return;
    };
    let message = format!("{subject} needs one of trialnet's accounts, which the genesis in `data` does not fund");
    let help = "send transactions with `run` and the keyring in a node's home, or let trialnet add its accounts and \
                validators to that genesis with `genesis.from` instead of `data`";
    out.report(code::DATA, span, message, "has its own genesis", help);
}

/// Returns whether `step` uses one of trialnet's accounts.
fn needs_account(step: &Step) -> bool {
    match &step.action {
        Action::Tx(_) | Action::Load(_) | Action::Membership(_) => true,
        Action::Expect(Expect { condition, .. }) => matches!(condition, Condition::Evidence { .. }),
        _ => step.proposer().is_some(),
    }
}

#[cfg(test)]
mod tests;
