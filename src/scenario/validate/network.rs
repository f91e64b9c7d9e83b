//! Validates the network: groups, voting power, versions and configuration.

pub(crate) mod cluster;
mod conversion;
pub(crate) mod deploy;
pub(crate) mod empty_blocks;
mod gateways;
pub(crate) mod initial_data;
pub(crate) mod kubernetes;
pub(crate) mod manifests;
pub(crate) mod overrides;
mod patches;
mod publish;
mod ready_made;
pub(crate) mod services;
pub(crate) mod shared_keys;
pub(crate) mod step_prerequisites;
mod topology;
pub(crate) mod twins;
pub(crate) mod versions;

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{App, BackendKind, Capability, Keys, Network, Node, Plan, Role, STORED_FORMAT, Start, SyncMode};
use trialnet_template::Templates;

use self::deploy::add_deployed_groups;
use self::kubernetes::{
    check_attached_ports, validate_attach, validate_group_contexts, validate_group_selectors, validate_kubernetes,
    validate_resources,
};
use self::overrides::{apply_genesis_settings, apply_process_overrides};
use self::services::{connect_services, service_tables, validate_services};
use self::shared_keys::validate_shared_keys;
use self::step_prerequisites::{prepare_config_keys, prepare_fault_nodes, prepare_for_sent_steps};
use self::topology::apply_topology;
use self::versions::{
    add_default_version, add_version, check_combined_config, check_config, check_version, require_config_defaults,
    validate_config_overrides, validate_versions,
};
use super::chain::programs::check_templates;
use super::chain::requests::{check_definition, check_validator_id};
use super::chain::{CheckedChain, validate_block_time};
use super::component::{require_executable, validate_executable};
use super::needs::{check_configuration_keys, require_of_network};
use super::phase_results::{CheckedNetwork, Networks};
use super::reporter::Reporter;
use super::values::{DEFAULT_POWER, MAX_POWER};
use crate::diag::{Problem, Span};
use crate::names::MAX_SCENARIO_NAME;
use crate::raw::{self, At, Config, Named, OptionalKey as _, Power};

/// The number of loopback addresses that a pod has for its link proxies, one for each node.
const MAX_NODES: u64 = 64_000;

/// The network phase: validates the nodes, links, versions and services. `chain` is `None` if it is unknown.
pub(super) fn validate_network(
    raw: &raw::Scenario,
    chain: Option<&CheckedChain>,
    networks: Networks,
    seed: u64,
    out: &mut Reporter<'_>,
) -> CheckedNetwork {
    let mut net = CheckedNetwork {
        plan: empty_plan(raw, chain, seed, out),
        chain: chain.map(|chain| chain.adapter),
        networks,
        definition_keys: chain.map(|chain| chain.keys.clone()),
        ..CheckedNetwork::default()
    };
    let known_errors = out.error_count();
    let versions = raw.versions.as_ref();
    // The network's templates can refer to the services, and to the ports that upgrades add.
    net.plan.services = validate_services(service_tables(raw), out);
    prepare_config_keys(&mut net, raw);
    if let Some(network) = &raw.network {
        apply_network_keys(&mut net, network, versions, out);
        if let Some(chain) = chain
            && net.nodes_known
        {
            add_links_and_queries(&mut net, chain, network, out);
            check_templates(&net, network, versions, out);
        }
    }
    if let Some(prepare) = &raw.prepare {
        prepare_for_sent_steps(&mut net, prepare, out);
    }
    self::gateways::fund_clients(&mut net);
    self::initial_data::apply_data(&mut net, raw, out);
    if net.nodes_known
        && let Some(network) = &raw.network
        && let Some(key) = &network.differing
    {
        net.plan.network.differences = super::differing::validate_differences(&net, raw, key, out).unwrap_or_default();
    }
    prepare_fault_nodes(&mut net, raw, out);
    connect_services(&mut net, service_tables(raw), out);
    self::deploy::add_genesis_server(&mut net.plan);
    net.can_analyze = chain.is_some_and(|chain| chain.is_valid) && out.error_count() == known_errors;
    if let Some(network) = &raw.network {
        apply_process_overrides(&mut net, network, versions, out);
    }
    if let Some(table) = raw.network.as_ref().and_then(|network| network.publish.as_ref()) {
        net.plan.network.published = self::publish::validate_publish(&net, table, out);
    }
    self::empty_blocks::apply_empty_blocks(&mut net);
    net.plan.network.commits_evidence = net.reads_evidence();
    net
}

/// Returns a plan without nodes that has the scenario's name, its backend and the defaults of its chain.
fn empty_plan(raw: &raw::Scenario, chain: Option<&CheckedChain>, seed: u64, out: &mut Reporter<'_>) -> Plan {
    if let Some(name) = &raw.name {
        out.check_name("scenario name", name, MAX_SCENARIO_NAME);
    }
    for tag in raw.tags.iter().flat_map(|tags| &tags.value) {
        out.check_name("tag", tag, MAX_SCENARIO_NAME);
    }
    let mut plan = Plan {
        format: STORED_FORMAT,
        scenario: raw.name.value().unwrap_or_default(),
        description: raw.description.value(),
        skip: crate::outline::skip_reason(raw.skip.as_ref()),
        seed,
        backend: out.options.backend,
        kubernetes: validate_kubernetes(raw, out),
        ..Plan::default()
    };
    let params = crate::compose::params::Values::of(raw.params.as_ref());
    plan.params = params.public;
    plan.kubernetes.secret_variables = params.secret.into_values().collect();
    let Some(chain) = chain else {
        // The steps are still validated, and some of their checks look the chain up by name.
        plan.network.chain = "devnode".to_owned();
        return plan;
    };
    plan.network = chain.defaults.clone();
    plan.versions.extend(chain.versions.clone());
    if let Some(definition) = &plan.network.definition {
        let known = chain.adapter.version(definition.version());
        let own = plan.versions.entry(definition.version().to_owned()).or_default();
        own.reported_version = known.and_then(|known| known.reported_version);
    }
    plan
}

/// Adds the settings, versions and groups of `[network]` to the plan.
fn apply_network_keys(
    net: &mut CheckedNetwork,
    network: &At<raw::Network>,
    versions: Option<&At<Named<raw::Version>>>,
    out: &mut Reporter<'_>,
) {
    let attach = &network.attach;
    let config = network.config.as_ref();
    net.plan.network.attach = attach.as_ref().and_then(|attach| validate_attach(attach, out));
    // Keys such as an address prefix describe the chain, and do not configure its nodes.
    let described = net.chain.map(|chain| chain.info().detected_keys).unwrap_or_default();
    let mut keys = config.iter().flat_map(|config| &config.value.0);
    let configures = keys.any(|(key, _)| !described.contains(&key.as_str()));
    let mut present = network.present.clone();
    present.0.retain(|(key, _)| configures || key != "config");
    check_configuration_keys(net, &present, out);
    if let Some(time) = validate_block_time(net.chain, network.block_time.as_ref(), out) {
        net.plan.network.block_time = time;
    }
    net.plan.network.persistence = network.persistence.value().unwrap_or_default();
    if let Some(versions) = versions {
        let declared = validate_versions(net, versions, out);
        net.plan.versions.extend(declared);
    }
    match &network.version {
        Some(version) => {
            net.plan.network.version.clone_from(version);
            add_version(net, version);
            check_version(net, version, out);
        }
        None => add_default_version(net),
    }
    let version = net.plan.network.version.clone();
    require_config_defaults(net, config, out);
    let settings = check_config(net.chain, config, &version, out);
    if let Some(definition) = &mut net.plan.network.definition {
        // A value that the scenario sets is deliberate, and the plan does not tell it from the definition's default.
        for key in settings.keys() {
            definition.explore.vary.remove(&format!("config.{key}"));
        }
    }
    net.plan.network.config.extend(settings);
    check_attached_ports(net, attach.as_ref(), out);
    apply_genesis_settings(net, network, out);
    net.plan.network.initial_height = match net.chain {
        Some(chain) if attach.is_none() => chain.configuration().initial_height(&net.plan.network),
        _ => None,
    };
    net.configs.extend(config.map(|config| (None, config.clone())));
    check_combined_config(net, config, &[[].into()], out);
    net.plan.network.app = network.app.as_ref().and_then(|app| validate_app(net, app, out));
    if let Some(key_source) = &network.keys {
        net.plan.network.keys = validate_key_source(net, key_source, out).unwrap_or_default();
    }
    check_node_keys(network, out);
    if let Some(groups) = &network.groups {
        net.nodes_known = true;
        add_groups(net, groups, config, out);
        let parts = validate_group_selectors(net, attach.as_ref(), groups, out);
        if let Some(attach) = &mut net.plan.network.attach {
            attach.parts = parts;
        }
        net.plan.kubernetes.contexts = validate_group_contexts(net, groups, out);
        net.plan.network.signs_for = validate_shared_keys(net, groups, out);
    }
}

/// Reports a network without nodes, and a short form that has not been expanded because its long form is set too.
fn check_node_keys(network: &At<raw::Network>, out: &mut Reporter<'_>) {
    let short_forms = [
        ("binary", &network.binary),
        ("image", &network.image),
        ("program", &network.program),
    ];
    for (key, value) in short_forms {
        if let Some(at) = value.key_span() {
            let message = format!("the network's version already has its `{key}` in `[versions]`");
            out.report(
                code::NO_EFFECT,
                at,
                message,
                "conflicting key",
                format!("remove `{key}`"),
            );
        }
    }
    if let Some(at) = network.validators.key_span() {
        let message = "`validators` and `groups.validator.count` both set the number of validators";
        out.report(code::NO_EFFECT, at, message, "conflicting key", "remove one of them");
    } else if !network.present.has_any(&["validators", "groups"]) {
        let message = "the network has no nodes";
        out.report(
            code::NO_NODES,
            &network.key,
            message,
            "no nodes",
            "add `validators = 4`",
        );
    }
}

/// Adds the links between the nodes, and then the queries of the chain's definition, whose templates can refer to them.
fn add_links_and_queries(
    net: &mut CheckedNetwork,
    chain: &CheckedChain,
    network: &raw::Network,
    out: &mut Reporter<'_>,
) {
    let nodes = &net.plan.network.nodes;
    net.plan.network.links = if !net.plan.network_has(Capability::GeneratedFiles) {
        // The topology of attached pods is unknown, so assume a full mesh.
        let all = 0..nodes.len();
        all.flat_map(|a| (a + 1..nodes.len()).map(move |b| (a, b))).collect()
    } else if net.plan.network.peer_ports.is_empty() && !net.plan.network.is_plain_adapter() {
        Vec::new()
    } else {
        chain.adapter.topology(nodes)
    };
    if let Some(groups) = &network.groups {
        apply_topology(net, chain.adapter, groups, out);
    }

    if let Some(at) = network.chain.key_span()
        && !net.plan.network.nodes.is_empty()
        && let Some(definition) = check_definition(net, &chain.keys, at, out)
    {
        if net.plan.network.adapter_definition.is_some() {
            net.plan.network.adapter_definition = Some(Box::new(definition));
        } else {
            net.plan.network.definition = Some(definition);
            check_validator_id(net, &chain.keys, out);
        }
    }
}

/// Validates `[network.app]`, the ABCI application that runs next to each node.
fn validate_app(net: &CheckedNetwork, app: &At<raw::App>, out: &mut Reporter<'_>) -> Option<App> {
    if net.chain.is_some_and(|chain| !chain.info().supports_external_app) {
        let chains = out.chains_with(|chain| chain.info().supports_external_app);
        let message = format!("`app` is only supported on {}", chains.titles());
        let help = format!("use `{}`, or remove `app`", chains.first_as_key());
        return out.reject(code::APP, &app.key, message, "in this application", help);
    }
    let executable = validate_executable(&app.executable, out);
    // A key with a parse error must not also be reported as missing.
    if !out.has_parse_errors() {
        require_executable(code::APP, &executable, "the application", &app.key, out);
        let uses_socket = net
            .chain
            .is_some_and(|chain| chain.configuration().app_uses_socket(&net.plan.network));
        if uses_socket && !Templates::of_json(serde_json::json!(app.args.value())).read("socket") {
            let message = "the application's `args` do not include its socket path";
            let help = out.key_hint(net.chain, "app.args");
            out.report(code::APP, &app.key, message, "in this application", help);
        }
    }
    Some(App {
        executable,
        args: app.args.value().unwrap_or_default(),
        env: Named::to_map(app.env.as_ref()),
    })
}

/// Validates `keys`, which sets how validator keys are generated.
fn validate_key_source(net: &CheckedNetwork, keys: &At<Keys>, out: &mut Reporter<'_>) -> Option<Keys> {
    if keys.value == Keys::InPlace && net.chain.is_some_and(|chain| !chain.info().can_generate_keys) {
        let chains = out.chains_with(|chain| chain.info().can_generate_keys);
        let message = format!("`keys = \"in-place\"` is only supported on {}", chains.titles());
        let help = format!("use `{}`, or remove `keys`", chains.first_as_key());
        return out.reject_on_chain(&keys.at, message, &help);
    }
    if keys.value == Keys::InPlace && net.plan.network.persistence.is_lost(true) {
        let kept = net.plan.network.persistence.as_str();
        let message = format!("`keys = \"in-place\"` requires persistent volumes, but `persistence` is \"{kept}\"");
        let label = "the keys would be lost when the job that generates them exits";
        let help = "use `persistence = \"volume\"`, or remove `keys` to let trialnet generate the keys";
        out.report(code::KEYS_LOST, &keys.at, message, label, help);
    }
    Some(keys.value)
}

fn add_groups(
    net: &mut CheckedNetwork,
    groups: &At<Named<raw::Group>>,
    shared: Option<&At<Config>>,
    out: &mut Reporter<'_>,
) {
    for (name, group) in &groups.0 {
        if let Some(version) = &group.version {
            add_version(net, version);
        }
        let Some(nodes) = validate_group(net, name, group, shared, out) else {
            // Without a node count, node names cannot be checked.
            net.nodes_known = false;
            continue;
        };
        net.plan.network.nodes.extend(nodes);
        // The error follows below, and further groups would only fill the memory.
        if net.plan.network.nodes.len() as u64 > MAX_NODES {
            break;
        }
        if let Some(config) = &group.config {
            net.configs.push((Some(name.value.clone()), config.clone()));
        }
    }
    add_deployed_groups(net, groups, out);
    let nodes = &net.plan.network.nodes;
    let total = nodes.len() as u64;
    let at = &groups.key;
    let backend = net.plan.backend.properties();
    if groups.0.is_empty() {
        let help = "add `validators = 4` to `[network]`";
        out.report(code::NO_NODES, at, "the network has no node groups", "no groups", help);
    } else if let Some(max) = backend.max_nodes.filter(|max| total > *max) {
        let message = format!("the {} backend runs at most {max} nodes, found {total}", backend.title);
        let help = format!("use `--backend {}`", BackendKind::MOST_CAPABLE.as_str());
        out.report(code::OUT_OF_RANGE, at, message, "too many nodes", help);
        net.nodes_known = false;
    } else if total > MAX_NODES {
        net.nodes_known = false;
        let message = format!("a network can have at most {MAX_NODES} nodes, found {total}");
        out.push(Problem::new(code::OUT_OF_RANGE, at, message).label("too many nodes"));
    } else if net.nodes_known && net.plan.network.has_external_validators() {
        follow_external_validators(net, at, out);
    } else if net.nodes_known && nodes.iter().all(|node| node.power == 0) {
        let message = "no node has voting power, so there is no quorum";
        let help = "set `role = \"validator\"` on at least one group";
        out.report(code::POWER, at, message, "no validators", help);
    } else if net.nodes_known && nodes.iter().all(|node| node.start == Start::Manual) {
        let label = "every group has `start = \"manual\"`";
        let help = "remove `start` from the groups that form the initial network";
        out.report(code::NO_NODES, at, "no node starts with the network", label, help);
    } else if net.nodes_known && net.plan.network_has(Capability::StartedByRun) {
        check_min_validators(&net.plan.network, at, out);
    }
}

/// Reports a network that starts with fewer validators than its chain's definition requires.
fn check_min_validators(network: &Network, span: &Span, out: &mut Reporter<'_>) {
    let least = network.stored_definition().map_or(0, |chain| chain.min_validators);
    let validators = network.nodes.iter().filter(|node| node.role == Role::Validator);
    let count = validators.filter(|node| node.start == Start::Auto).count() as u64;
    if count < least {
        let name = network.chain_name();
        let message = format!("`{name}` must start with at least {least} validators, found {count}");
        let help = format!("write `validators = {least}`; the chain's definition has `min_validators = {least}`");
        out.report(code::NO_NODES, span, message, "too few validators", help);
    }
}

/// Sets the consensus model of attached full nodes. Faults on them cannot halt the chain, so any one of them is
/// enough to observe its progress.
fn follow_external_validators(net: &mut CheckedNetwork, span: &Span, out: &mut Reporter<'_>) {
    let consensus = &mut net.plan.network.consensus;
    if matches!(consensus, ConsensusModel::Clique | ConsensusModel::Gasper { .. }) {
        let message = "on this chain, trialnet can judge finality only if it observes the validators";
        let help = "attach the validators too, in a group with `role = \"validator\"`";
        out.report(code::POWER, span, message, "no validators", help);
    } else {
        let depth = consensus.finality_depth(0);
        net.plan.network.quorum = None;
        *consensus = ConsensusModel::LongestChain { depth };
    }
}

/// Returns the nodes of a group; `None` if their number is invalid.
fn validate_group(
    net: &CheckedNetwork,
    name: &At<String>,
    group: &At<raw::Group>,
    shared: Option<&At<Config>>,
    out: &mut Reporter<'_>,
) -> Option<Vec<Node>> {
    let start = &group.start;
    let config = &group.config;
    if let Some(start) = start.as_ref().filter(|start| start.value == Start::Manual) {
        require_of_network(net, need::START, "`start`", &start.at, out);
    }
    check_configuration_keys(net, &group.present, out);
    let sync = group.sync.as_ref().map_or(SyncMode::Blocks, |sync| {
        check_sync(net, sync, start.value().unwrap_or(Start::Auto), out);
        sync.value
    });
    let resources = validate_resources(group.resources.as_ref(), out);
    if name.value == "all" {
        let message = "a group cannot be named `all`, because that selector matches every node";
        let help = "name the group after its role, for example `validator` or `full`";
        out.report(code::BAD_NAME, &name.at, message, "reserved name", help);
    } else {
        out.check_name("group name", name, 20);
    }
    let count = match &group.count {
        Some(count) => out.number_in_range(count, "count", 1, MAX_NODES)?,
        None if group.present.has("count") => return None,
        None => 1,
    };
    let role = group.role.value().unwrap_or(Role::Validator);
    let powers = validate_group_powers(net, group.power.as_ref(), role, count, out);
    let version = match &group.version {
        Some(version) => {
            check_version(net, version, out);
            version.value.clone()
        }
        None => net.plan.network.version.clone(),
    };
    if version != net.plan.network.version {
        // The network's config also applies to this version. Identical problems are deduplicated later.
        check_config(net.chain, shared, &version, out);
    }
    let place = config.as_ref();
    let config = validate_config_overrides(net, config.as_ref(), &version, out);
    check_combined_config(net, place, std::slice::from_ref(&config), out);
    let start = match start.value() {
        Some(start) if net.plan.network_has(Capability::StartedByRun) => start,
        _ => Start::Auto,
    };
    let mut nodes = Vec::new();
    for (index, power) in (0..count).zip(powers) {
        nodes.push(Node {
            name: format!("{name}-{index}").into(),
            group: name.as_str().into(),
            role,
            power,
            version: version.clone(),
            config: config.clone(),
            start,
            resources: resources.clone(),
            signs_as: None,
            twin_of: None,
            sync,
        });
    }
    Some(nodes)
}

/// Checks a group's `sync = "state"`: the chain must support state sync, and the nodes must start after the
/// network.
fn check_sync(net: &CheckedNetwork, sync: &At<SyncMode>, start: Start, out: &mut Reporter<'_>) {
    if sync.value != SyncMode::State {
        return;
    }
    if net.chain.is_some_and(|chain| chain.capabilities().state_sync.is_none()) {
        let chains = out.chains_with(|chain| chain.capabilities().state_sync.is_some());
        let help = format!("remove `sync`; state sync is available on {} chains", chains.titles());
        out.reject_on_chain::<()>(&sync.at, "this chain does not support state sync", &help);
    } else if start == Start::Auto {
        let message = "nodes that start with the network cannot use state sync";
        let help = "add `start = \"manual\"` and a `start` step, or remove `sync`";
        out.report(code::NO_EFFECT, &sync.at, message, "no state to sync from yet", help);
    }
}

/// Returns the voting power of each node in a group. The result has `count` entries even if `power` is invalid.
fn validate_group_powers(
    net: &CheckedNetwork,
    power: Option<&At<Power>>,
    role: Role,
    count: u64,
    out: &mut Reporter<'_>,
) -> Vec<u64> {
    let nodes = usize::try_from(count).expect("a count within its range fits");
    if role != Role::Validator {
        if let Some(power) = power {
            let message = "only validators have voting power";
            let help = "remove `power`, or set `role = \"validator\"`";
            out.report(code::POWER, &power.key, message, "these nodes are not validators", help);
        }
        return vec![0; nodes];
    }
    let equal_weights = net.plan.network.has_equal_votes();
    let Some(power) = power else {
        return vec![if equal_weights { 1 } else { DEFAULT_POWER }; nodes];
    };
    let given = match &power.value {
        Power::Uniform(value) => vec![power.with(*value); nodes],
        Power::PerNode(list) => list.clone(),
    };
    if equal_weights && given.iter().any(|value| value.value != 1) {
        let name = net.plan.network.chain_name();
        let message = format!("every validator has voting power 1 on {name}");
        let label = "weighted voting is not supported";
        out.report(code::POWER, &power.at, message, label, "remove `power`");
        return vec![1; nodes];
    }
    // A single number is checked only once.
    for value in given.chunk_by(|a, b| a.at == b.at).map(|same| &same[0]) {
        check_power(net, value.value, &value.at, out);
    }
    if given.len() != nodes {
        let message = format!("expected {nodes} values in `power`, found {}", given.len());
        let help = format!("list {nodes} values, or use a single number for all nodes");
        out.report(code::POWER, &power.at, message, "expected one value per node", help);
    }
    let mut powers: Vec<u64> = given.iter().map(|value| value.value).collect();
    powers.resize(nodes, DEFAULT_POWER);
    powers
}

fn check_power(net: &CheckedNetwork, value: u64, span: &Span, out: &mut Reporter<'_>) {
    let max = net.chain.and_then(|chain| chain.info().max_power).unwrap_or(MAX_POWER);
    if (1..=max).contains(&value) {
        return;
    }
    let message = format!("voting power must be between 1 and {max}, found {value}");
    let help = "use `role = \"full\"` for a node that does not vote, or `start = \"manual\"` for a validator that \
                starts later";
    out.report(code::POWER, span, message, "out of range", help);
}
