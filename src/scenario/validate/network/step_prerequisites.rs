//! Adds to the network what its steps will need, such as a twin or a metrics port, before any node starts.
//!
//! | Function | Called | Adds |
//! |---|---|---|
//! | [`prepare_config_keys`] | before the network's templates | the `config` keys of upgrades, which may add ports |
//! | [`prepare_for_sent_steps`] | when the nodes are known | the resources that `[prepare]` lists |
//! | [`prepare_fault_nodes`] | when the links are known | twins and their links |
//! | [`prepare_for_step`] | before each step | built-in versions, the EVM, and metrics for `expect.metric` |
//! | [`prepare_for_upgrades`] | after the last step | halt heights, and the metrics port of an upgrade |
//!
//! The validation of a step cannot change the network, because it has only a shared reference to it.

use std::collections::BTreeSet;

use trialnet_chain::ChainInfo;
use trialnet_model::capability::{Need, need};
use trialnet_model::plan::sent::Preparation;
use trialnet_model::{Action, Capability, Node};
use trialnet_rpc::EVM;
use trialnet_rpc::prometheus::METRICS;

use super::twins::{add_twins, chaos_twin_validators, link_twins, require_key_files, twin_candidates};
use super::versions::add_version;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::needs::require_of_nodes;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::expect::ExpectTable;
use crate::validate::steps::network_choice::is_own_step;
use crate::validate::steps::objects::{ApplyTable, PatchTable};
use crate::validate::steps::select::{Selectable, select_in_network};
use crate::validate::steps::tx::TxTable;
use crate::validate::steps::upgrade::UpgradeTable;

/// The maximum of `prepare.senders`.
const MAX_SENDERS: u64 = 10_000;

/// Notes the configuration keys that upgrades set. Must be called before any template is checked, because a key may
/// add a port.
pub(super) fn prepare_config_keys(net: &mut CheckedNetwork, raw: &raw::Scenario) {
    let steps = raw.steps.iter().flat_map(|steps| steps.iter());
    net.plan.network.upgrade_config_keys = steps
        .filter(|step| is_own_step(net, step))
        .filter_map(|step| step.action.get::<UpgradeTable>("upgrade")?.config.as_ref())
        .flat_map(|config| &config.value.0)
        .map(|(key, _)| key.value.clone())
        .collect();
}

/// Applies `[prepare]`. [`prepare_fault_nodes`] then links its twins.
pub(super) fn prepare_for_sent_steps(net: &mut CheckedNetwork, keys: &raw::Prepare, out: &mut Reporter<'_>) {
    if !net.nodes_known {
        return;
    }
    let select = |selectors: &Option<At<raw::Selectors>>, needs: &[Need], out: &mut Reporter<'_>| {
        let selected = selectors
            .as_ref()
            .and_then(|selectors| select_capable_nodes(net, selectors, needs, out));
        selected.unwrap_or_default()
    };
    if let Some(twins) = &keys.twins {
        require_key_files(net, &twins.key, out);
    }
    let twins = select(&keys.twins, &[need::TWIN], out);
    let senders = out.number_in_range(&keys.senders, "senders", 0, MAX_SENDERS);
    net.plan.network.preparation = Preparation {
        expects_sent_steps: true,
        disks: net
            .names(&select(&keys.disks, &[need::FUSE, need::MOUNT], out))
            .into_iter()
            .collect(),
        ports: net
            .names(&select(&keys.ports, &[need::LOOPBACK, need::CLIENT_POD], out))
            .into_iter()
            .collect(),
        kube_nodes: net
            .names(&select(&keys.cluster_nodes, &[need::CLUSTER_NODE], out))
            .into_iter()
            .collect(),
        validators: net
            .names(&select(&keys.validators, &[need::KEYS], out))
            .into_iter()
            .collect(),
        senders: senders.and_then(|count| count.try_into().ok()).unwrap_or(0),
    };
    add_twins(net, &twins);
    if keys.metrics.value() == Some(true) {
        enable_metrics(net, None);
    }
}

/// Resolves selectors that may name only nodes that meet `needs`.
fn select_capable_nodes(
    net: &CheckedNetwork,
    selectors: &At<raw::Selectors>,
    needs: &[Need],
    out: &mut Reporter<'_>,
) -> Option<BTreeSet<usize>> {
    let nodes = select_in_network(net, selectors, Selectable::NODES, out)?;
    let feature = format!("`{}`", out.text(&selectors.key));
    require_of_nodes(net, &net.names(&nodes), needs, &feature, &selectors.at, out)?;
    Some(nodes)
}

/// Adds the nodes that the scenario's faults start. Their addresses and links must exist before the first step.
pub(super) fn prepare_fault_nodes(net: &mut CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) {
    if !net.nodes_known || !net.plan.network_has(Capability::Supervisor) {
        return;
    }
    let steps = raw.steps.iter().flat_map(|steps| steps.iter());
    let steps = steps.filter(|step| is_own_step(net, step)).map(|step| &step.fault.0);
    let schedule = raw
        .chaos
        .iter()
        .flat_map(|chaos| &chaos.schedule)
        .flat_map(|entries| entries.iter());
    let faults: Vec<_> = steps.chain(schedule.map(|entry| &entry.fault.0)).flatten().collect();
    let mut twin_peers = Vec::new();
    for fault in faults {
        let Some(request) = fault.table.double_signers() else {
            continue;
        };
        let validators = twin_candidates(net, fault.shared.nodes.as_ref(), out);
        add_twins(net, &validators);
        if let Some(peers) = request.peers {
            twin_peers.extend(net.names(&validators).iter().map(|name| (Node::twin_name(name), peers)));
        }
    }
    if let Some(chaos) = &raw.chaos {
        let validators = chaos_twin_validators(net, chaos, out);
        add_twins(net, &validators);
    }
    link_twins(net, twin_peers, out);
}

/// Adds the built-in version that `step` moves nodes to. If the step needs the chain's metrics or its EVM, turns them
/// on unless the scenario configures them.
pub(crate) fn prepare_for_step(net: &mut CheckedNetwork, step: &raw::Step) {
    if !is_own_step(net, step) {
        return;
    }
    let action = &step.action;
    if let Some(version) = action
        .get::<UpgradeTable>("upgrade")
        .and_then(|upgrade| upgrade.to.as_ref())
    {
        add_version(net, version);
    }
    let applied = action.get::<ApplyTable>("apply").map(|apply| &apply.effect);
    if let Some(effect) = applied.or(action.get::<PatchTable>("patch").map(|patch| &patch.effect))
        && let Some(rollout) = &effect.rollout
        && let Some(version) = &rollout.version
    {
        add_version(net, version);
    }
    if action.get::<TxTable>("tx").is_some_and(|tx| tx.code.is_some()) {
        enable(net, |info| info.evm_key);
    }
    if let Some(expect) = action.get::<ExpectTable>("expect")
        && let Some(parsed) = &expect.expectation.0
    {
        parsed.table.prepare(net);
    }
    if step.when.as_ref().is_some_and(|when| when.metric.is_some()) {
        enable_metrics(net, None);
    }
}

/// Turns on the chain's metrics, unless a step reads them from another `port`.
pub(crate) fn enable_metrics(net: &mut CheckedNetwork, port: Option<&At<String>>) {
    if port.is_none_or(|port| port.value == METRICS) {
        enable(net, |info| info.metrics_key);
    }
}

/// Turns on the server behind the `port` to which a step sends a request, if the chain has it off by default.
pub(crate) fn enable_port(net: &mut CheckedNetwork, port: Option<&At<String>>) {
    if port.is_some_and(|port| port.value == EVM) {
        enable(net, |info| info.evm_key);
    }
}

/// Sets the chain's configuration key that `key_of` returns to true, unless the scenario sets it.
fn enable(net: &mut CheckedNetwork, key_of: fn(&ChainInfo) -> Option<&str>) {
    if let Some(key) = net.chain.and_then(|chain| key_of(chain.info())) {
        net.plan.network.config.entry(key.to_owned()).or_insert(true.into());
    }
}

/// Configures each node to halt for its first "at-height" upgrade, which in turn configures the next halt. Makes the
/// backend reserve the metrics port if an upgrade turns the metrics on.
pub(crate) fn prepare_for_upgrades(net: &mut CheckedNetwork) {
    let Some(chain) = net.chain else { return };
    let network = &mut net.plan.network;
    for step in &net.plan.steps {
        let Action::Upgrade(upgrade) = &step.action else {
            continue;
        };
        if let Some(key) = chain.info().halt_key
            && let Some(height) = upgrade.halt
        {
            for node in &mut network.nodes {
                if upgrade.nodes().any(|name| *name == node.name) {
                    node.config.entry(key.to_owned()).or_insert(height.into());
                }
            }
        }
        if let Some(key) = chain.info().metrics_key
            && upgrade.settings.config.contains_key(key)
        {
            network.config.entry(key.to_owned()).or_insert(false.into());
        }
    }
}
