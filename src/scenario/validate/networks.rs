//! Validates a scenario with several networks. Each network gets its own plan, in which the steps of the other networks
//! are [`Action::Remote`].

use toml::de::DeTable;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Attach, Plan, ScenarioPlan};

use super::chain::validate_chain;
use super::network::validate_network;
use super::phase_results::{CheckedNetwork, NetworkSummary, Networks};
use super::reporter::Reporter;
use super::{CheckedScenario, analyze_quorum, check_scenario, new_reporter};
use crate::diag::{Problem, Span, label_problems, merge_problems};
use crate::options::Options;
use crate::raw::{self, OptionalKey as _};
use crate::source::Source;

/// The maximum length of a network's name, which becomes part of its chain ID.
const MAX_NAME: usize = 20;

/// Validates a document with `[networks]`. Returns the plans of all networks, and the warnings.
///
/// # Errors
/// The problems of all networks.
pub(crate) fn validate_networks(
    root: DeTable<'_>,
    source: &Source,
    options: &Options,
    random_seed: u64,
) -> Result<(ScenarioPlan, Vec<Problem>), Vec<Problem>> {
    let mut problems = Vec::new();
    let mut parsed = Vec::new();
    let documents = raw::split_networks(root, &mut problems);
    let names: Vec<String> = documents.iter().map(|(name, _)| name.value.clone()).collect();
    let mut connecting = Vec::new();
    for (name, document) in documents {
        let mut found = Vec::new();
        let mut raw = raw::read::<raw::Scenario>(document, &mut found).unwrap_or_default();
        if let Some(services) = &mut raw.services {
            connecting = services
                .0
                .iter()
                .map(|(name, keys)| (name.value.clone(), raw::values(keys.connects.as_ref())))
                .collect::<Vec<_>>();
            // The first network also gets the services whose `network` is unknown, and reports them.
            services.value.0.retain(|(_, service)| {
                let named = service.network.value().filter(|network| names.contains(network));
                *named.as_ref().unwrap_or(&names[0]) == name.value
            });
        }
        let seed = options.seed.or(raw.seed.value()).unwrap_or(random_seed);
        parsed.push((name, raw, found, seed));
    }
    // Templates can refer to the nodes of any network, so a first pass determines the nodes.
    let mut all = Vec::new();
    for (name, raw, _, seed) in &parsed {
        let mut unreported = Reporter::new(source, options);
        let chain = raw
            .network
            .as_ref()
            .and_then(|network| validate_chain(network, &mut unreported));
        let networks = Networks {
            clients: clients_of(name, &connecting),
            ..Networks::default()
        };
        let net = validate_network(raw, chain.as_ref(), networks, *seed, &mut unreported);
        all.push(summarize(name, &net));
    }
    let mut results = Vec::new();
    for (name, raw, found, seed) in &parsed {
        let networks = Networks {
            own: name.value.clone(),
            all: all.clone(),
            clients: clients_of(name, &connecting),
        };
        let mut out = new_reporter(raw, source, found.clone(), options);
        let checked = check_scenario(raw, networks, *seed, &mut out);
        out.check_name("network name", name, MAX_NAME);
        check_shared_cluster(&checked, name, &all, &mut out);
        if let Some(at) = raw.network.as_ref().and_then(|network| network.attach.key_span()) {
            check_distinct_pods(&checked.plan, name, &all, at, &mut out);
        }
        results.push((checked, out));
    }
    let mut networks = Vec::<Plan>::new();
    let mut merged = Vec::new();
    for ((checked, out), name) in results.into_iter().zip(&names) {
        let (plan, found) = match analyze_quorum(checked, out) {
            Ok((plan, warnings)) => (Some(plan), warnings),
            Err(problems) => (None, problems),
        };
        networks.extend(plan.map(|plan| Plan {
            network_name: Some(name.clone()),
            ..plan
        }));
        merge_problems(&mut merged, &format!("network `{name}`"), found);
    }
    problems.extend(label_problems(merged, all.len()));
    match ScenarioPlan::combine(networks) {
        Some(plan) if plan.networks().len() == all.len() => Ok((plan, problems)),
        _ => Err(problems),
    }
}

/// Returns the `services` that connect to `network`. Each is a name, with the networks in its `connects`.
fn clients_of(network: &String, services: &[(String, Vec<String>)]) -> Vec<(String, Vec<String>)> {
    services
        .iter()
        .filter(|(_, networks)| networks.contains(network))
        .cloned()
        .collect()
}

fn summarize(name: &str, net: &CheckedNetwork) -> NetworkSummary {
    let plan = &net.plan;
    let unplaced = plan
        .target_names()
        .filter(|node| plan.node_kind(node).check(&[need::CLUSTER_NODE]).is_err());
    let mut client_ports = net
        .chain
        .map(|chain| chain.layout(&plan.network).ports)
        .unwrap_or_default();
    client_ports.retain(|port| !plan.network.peer_port_names().contains(&&*port.name));
    NetworkSummary {
        client_ports,
        has_ibc: plan.uses_generated_files() && net.chain.is_some_and(|chain| chain.capabilities().ibc.is_some()),
        accounts: plan.network.overrides.accounts.keys().cloned().collect(),
        name: name.to_owned(),
        variables: net.placeholder_variables(None),
        first_context: plan.first_context().map(str::to_owned),
        node_kind: plan.default_node_kind(),
        attach: plan.network.attach.clone(),
        unplaced_contexts: unplaced
            .map(|node| plan.kubernetes.contexts.get(node).cloned())
            .collect(),
    }
}

/// Rejects the steps of the network `own` that could also disrupt another network, whose judge would blame its chain.
fn check_shared_cluster(checked: &CheckedScenario, own: &str, all: &[NetworkSummary], out: &mut Reporter<'_>) {
    for (step, at) in checked.plan.steps.iter().zip(&checked.spans) {
        let mut others = all.iter().filter(|network| network.name != own);
        let (needs, targets) = step.action.needs();
        let message = if matches!(step.action, Action::ApiOutage(_))
            && let Some(NetworkSummary { name, .. }) = others.next()
        {
            format!("trialnet needs the API server for the faults and transactions of the network `{name}`")
        } else if needs.contains(&need::CLUSTER_NODE)
            && let Some(NetworkSummary { name, .. }) = others.find(|other| {
                targets
                    .iter()
                    .any(|node| may_share_cluster(other, checked.plan.kubernetes.context_of(node)))
            })
        {
            format!("the cluster node may also host pods of the network `{name}`, which your own objects schedule")
        } else {
            continue;
        };
        let help = "move the step to a scenario without that network";
        out.report(code::NETWORKS, at, message, "would disrupt another network", help);
    }
}

/// Returns whether pods that the user's objects schedule for `network` may run in the cluster with this `context`.
fn may_share_cluster(network: &NetworkSummary, context: Option<&str>) -> bool {
    // The default cluster may be any of the named ones.
    let Some(context) = context else {
        return !network.unplaced_contexts.is_empty();
    };
    network
        .unplaced_contexts
        .iter()
        .any(|other| other.as_deref().is_none_or(|other| other == context))
}

/// Rejects the `attach` of the network `own` if an earlier network has the same selectors.
fn check_distinct_pods(plan: &Plan, own: &str, all: &[NetworkSummary], span: &Span, out: &mut Reporter<'_>) {
    let mut earlier = all.iter().take_while(|network| network.name != own);
    if let Some(attach) = &plan.network.attach
        && let Some(other) = earlier.find(|other| {
            other
                .attach
                .as_ref()
                .is_some_and(|other| selects_same_pods(attach, other))
        })
    {
        let message = format!(
            "the network `{}` has the same pods, and its faults would count as failures",
            other.name
        );
        out.report(
            code::NETWORKS,
            span,
            message,
            "selects the same pods",
            "change the namespace or the selector",
        );
    }
}

fn selects_same_pods(one: &Attach, other: &Attach) -> bool {
    let own_groups = one.parts.iter().map(|group| &group.selector);
    let other_groups = other.parts.iter().map(|group| &group.selector);
    one.namespace == other.namespace && one.selector == other.selector && own_groups.eq(other_groups)
}
