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

use trialnet_model::capability::{Need, need};
use trialnet_model::plan::sent::Preparation;
use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Action, Capability, Node};
use trialnet_rpc::EVM;
use trialnet_rpc::prometheus::METRICS;

use super::twins::{add_twins, chaos_twin_validators, link_twins, require_key_files, twin_candidates};
use super::versions::add_version;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::needs::require_of_nodes;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::network_choice::is_own_step;
use crate::validate::steps::select::{Selectable, select_in_network};

/// The maximum of `prepare.senders`.
const MAX_SENDERS: u64 = 10_000;

/// Notes the configuration keys that upgrades set. Must be called before any template is checked, because a key may
/// add a port.
pub(super) fn prepare_config_keys(net: &mut CheckedNetwork, raw: &raw::Scenario) {
    let steps = raw.steps.iter().flat_map(|steps| steps.iter());
    net.plan.network.upgrade_config_keys = steps
        .filter(|step| is_own_step(net, step))
        .filter_map(|step| step.upgrade.as_ref()?.config.as_ref())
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
    if keys.metrics.value() == Some(true)
        && let Some(key) = net.chain.and_then(|chain| chain.info().metrics_key)
    {
        net.plan.network.config.entry(key.to_owned()).or_insert(true.into());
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
    if let Some(upgrade) = &step.upgrade
        && let Some(version) = &upgrade.to
    {
        add_version(net, version);
    }
    let request = step.expect.as_ref().and_then(|expect| expect.rpc.as_ref());
    let port = request.and_then(|rpc| rpc.query.request.transport.port.as_ref());
    let reads_evm = port.is_some_and(|port| port.value == EVM);
    if (reads_evm || step.tx.as_ref().is_some_and(|tx| tx.code.is_some()))
        && let Some(key) = net.chain.and_then(|chain| chain.info().evm_key)
    {
        net.plan.network.config.entry(key.to_owned()).or_insert(true.into());
    }
    let applied = step.apply.iter().map(|apply| &apply.effect);
    let patched = step.patch.iter().map(|patch| &patch.effect);
    for effect in applied.chain(patched) {
        if let Some(rollout) = &effect.rollout
            && let Some(version) = &rollout.version
        {
            add_version(net, version);
        }
    }
    let expected_metric = step.expect.as_deref().and_then(|expect| {
        let series = expect.series.as_deref();
        let series = series.filter(|series| {
            series
                .name
                .as_ref()
                .is_some_and(|name| BuiltinSeries::named(name).is_none())
        });
        series
            .map(|series| &series.metric)
            .or(expect.metric.as_ref().map(|metric| &metric.metric))
    });
    let reads_metrics = expected_metric
        .is_some_and(|metric| metric.port.as_ref().is_none_or(|port| port.value == METRICS))
        || step.when.as_ref().is_some_and(|when| when.metric.is_some());
    if reads_metrics && let Some(key) = net.chain.and_then(|chain| chain.info().metrics_key) {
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
