//! Validates `[services]`, and decides which steps may select a service.

use serde_json::json;
use trialnet_chain::NodeLayout;
use trialnet_chain::definition::service::service_layout;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::service::{Readiness, Service, ServiceStart};
use trialnet_model::{Action, RpcData};
use trialnet_template::{PLACEHOLDER, Variables};

use super::kubernetes::validate_resources;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::chain::query::{RequestScope, find_port, validate_request};
use crate::validate::component::{check_component, check_file, file_sources, require_executable, validate_component};
use crate::validate::needs::require_of_network;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::CheckedSteps;
use crate::validate::steps::network_choice::resolve_network;
use crate::validate::steps::select::{Selectable, select_in_network};
use crate::validate::template::check_template;

/// The entries of `[services]`, each with its name.
type Services = [(At<String>, At<raw::Service>)];

/// Returns the entries of a scenario's `[services]`.
pub(crate) fn service_tables(raw: &raw::Scenario) -> &Services {
    raw.services.as_ref().map_or(&[], |services| &services.0)
}

/// Validates the services, except for the keys that depend on the nodes or on the steps.
pub(super) fn validate_services(services: &Services, out: &mut Reporter<'_>) -> Vec<Service> {
    let mut declared = Vec::new();
    for (name, raw) in services {
        out.check_name("service name", name, 30);
        let component = validate_component(&name.with(Service::COMPONENT.to_owned()), &raw.component, out);
        let subject = format!("service `{name}`");
        require_executable(code::SERVICE, &component.executable, &subject, &name.at, out);
        for (_, port) in raw.component.ports.iter().flat_map(|ports| &ports.0) {
            if let Some((key, at)) = port.value.0.present.other_than(&["number"]) {
                let message = format!("`{key}` does not apply to a service, which has no peers");
                out.report(code::SERVICE, at, message, "no effect", "write only the port number");
            }
        }
        let service = Service {
            name: name.as_str().into(),
            component,
            files: file_sources(raw.files.as_ref(), out),
            start: raw.start.value().unwrap_or_default(),
            resources: validate_resources(raw.resources.as_ref(), out),
            setup: raw.setup.value(),
            ..Service::default()
        };
        declared.push(service);
    }
    declared
}

/// Checks the services against the network, and resolves their `required_by`.
pub(super) fn connect_services(net: &mut CheckedNetwork, services: &Services, out: &mut Reporter<'_>) {
    for (index, (name, raw)) in services.iter().enumerate() {
        resolve_network(net, raw.network.as_ref(), out);
        require_of_network(net, need::STABLE_ADDRESSES, "a service", &name.at, out);
        let namesakes = net.nodes_where(|node| node.name == name.value || node.group == name.value);
        // The objects that connect clusters have these suffixes.
        let relayed = name.strip_suffix("-relay").or_else(|| name.strip_suffix("-peers"));
        let is_relay = !net.plan.kubernetes.contexts.is_empty()
            && net.plan.target_names().any(|other| Some(other.as_str()) == relayed);
        // `all` is a selector, `job` begins the names of the jobs' logs, and the others are pods.
        if is_relay
            || !namesakes.is_empty()
            || [
                "all",
                "job",
                "trialnet-observer",
                "trialnet-monitor",
                Service::GENESIS_SERVER,
            ]
            .contains(&name.as_str())
        {
            let message = format!("the name `{name}` is already in use");
            let help = "rename the service";
            out.report(code::SERVICE, &name.at, message, "a node, a group or reserved", help);
        }
        super::gateways::add_gateways(net, index, raw, out);
        let Some(selectors) = &raw.required_by else { continue };
        let nodes = select_in_network(net, selectors, Selectable::NODES, out).unwrap_or_default();
        net.plan.services[index].required_by = net.names(&nodes);
    }
}

/// Checks the templates of the plan's service number `index` with the variables that exist when it starts. Returns its
/// readiness check, if it has a valid one. If the run `expects_sent_steps`, one of those may start the service.
pub(crate) fn validate_service_start(
    steps: &CheckedSteps<'_>,
    index: usize,
    raw: &At<raw::Service>,
    expects_sent_steps: bool,
    out: &mut Reporter<'_>,
) -> Option<Readiness> {
    let net = &steps.net;
    let service = net.plan.services[index].clone();
    let mut planned = net.plan.steps.iter();
    let start = planned.find(|step| matches!(&step.action, Action::Start { nodes } if nodes.contains(&service.name)));
    let after_named_steps = steps.ids.last().map_or(0, |step| step.index + 1);
    // A manual service that no step starts is still of use in a session.
    let position = match service.start {
        ServiceStart::Manual => start.map_or(after_named_steps, |step| step.index),
        ServiceStart::Auto | ServiceStart::WithNodes => 0,
    };
    let ctx = steps.context(position, "start", &raw.key);
    // The readiness check is repeated after each restart, so it has only the variables that never change.
    let fixed = net.placeholder_variables(None)?.with_service(&service.name);
    let check_templates = |variables: Variables, out: &mut Reporter<'_>| {
        let mut variables = variables.with_service(&service.name);
        if service.start != ServiceStart::WithNodes && net.plan.network.exposes(RpcData::Blocks) {
            variables = variables.with("latest", &json!({ "height": 1, "hash": PLACEHOLDER }));
        }
        check_component(&raw.component, &variables, out);
        for (path, content) in raw.files.iter().flat_map(|files| &files.0) {
            let variables = match service.connects.first() {
                _ if !path.contains("{{") => variables.clone(),
                Some(network) => variables.clone().with("network", &json!(network)),
                None => continue,
            };
            check_file(content, &variables, out);
            check_template(&path.at, variables.render(path), out);
        }
        if let Some(setup) = &raw.setup {
            check_template(&setup.at, variables.render_commands(setup), out);
        }
    };
    match service.start {
        ServiceStart::WithNodes => check_templates(net.placeholder_variables(None)?, out),
        // The templates may use the output of a step that has not been sent yet.
        ServiceStart::Manual if expects_sent_steps && start.is_none() => {}
        ServiceStart::Auto | ServiceStart::Manual => {
            check_templates(ctx.step_variables(None)?, out);
            ctx.require_reachable_networks(None, &raw.key, check_templates, out)?;
        }
    }
    validate_readiness(net, raw.ready.as_ref()?, &service, &fixed, out)
}

fn validate_readiness(
    net: &CheckedNetwork,
    raw: &At<raw::Ready>,
    service: &Service,
    variables: &Variables,
    out: &mut Reporter<'_>,
) -> Option<Readiness> {
    let has_pointer = raw
        .request
        .request
        .iter()
        .chain(&raw.request.grpc)
        .any(|text| text.contains('#'));
    let layout = service_layout(service);
    match (&raw.log, &raw.request.transport.port) {
        (Some(text), _) if raw.present.other_than(&["log"]).is_none() && !text.trim().is_empty() => {
            Some(Readiness::Log(text.value.clone()))
        }
        (_, Some(port)) if raw.present.other_than(&["port"]).is_none() => {
            find_port(port, &layout, out).map(Readiness::Port)
        }
        (None, _) if !has_pointer => {
            let request = validate_request(net, &raw.request, &raw.key, RequestScope::new(variables, &layout), out)?;
            Some(Readiness::Request(Box::new(request)))
        }
        _ => {
            let message = "`ready` takes either the text of a log line, a port, or a request without a pointer";
            let help = "write `{ log = \"listening\" }`, `{ port = \"api\" }` or `{ request = \"/health\" }`";
            out.reject(code::SERVICE, &raw.key, message, "invalid readiness check", help)
        }
    }
}

/// Returns the ports and components that each of the selected nodes and services has.
pub(crate) fn common_layout(net: &CheckedNetwork, selectors: Option<&At<raw::Selectors>>) -> Option<NodeLayout> {
    let of_nodes = net.chain?.layout(&net.plan.network);
    let mut layouts = selectors
        .into_iter()
        .flat_map(|selectors| selectors.iter())
        .map(|name| net.plan.service(name).map_or_else(|| of_nodes.clone(), service_layout));
    let Some(mut common) = layouts.next() else {
        return Some(of_nodes);
    };
    for other in layouts {
        common
            .ports
            .retain(|port| other.ports.iter().any(|known| known.name == port.name));
        common.components.retain(|name| other.components.contains(name));
    }
    Some(common)
}
