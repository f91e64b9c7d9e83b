//! Connects services to networks: each gets an account there, and a gateway on which link faults act.

use trialnet_model::NodeName;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::{Component, Port};
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::service::{Readiness, Service};

use crate::raw::{self, At};
use crate::validate::phase_results::{CheckedNetwork, NetworkSummary};
use crate::validate::reporter::Reporter;

/// The arguments of a gateway to the network `NETWORK`; see `trialnet_agent::net::gateway`.
const ARGS: &str = "gateway {% for name, port in service.ports | items %} {{ service.ip }}:{{ port }}=\
    {% for node in networks['NETWORK'].nodes %}{{ node.host }}:{{ node.ports[name] }},{% endfor %}{% endfor %}";

/// Gives each service that connects to this network an account with the default balance, unless it has one.
pub(super) fn fund_clients(net: &mut CheckedNetwork) {
    let Some(capabilities) = net.chain.map(|chain| chain.capabilities()) else {
        return;
    };
    for (service, networks) in &net.networks.clients {
        if capabilities.accounts.is_some() {
            net.plan.network.overrides.accounts.entry(service.clone()).or_default();
        }
        let others = net
            .networks
            .all
            .iter()
            .filter(|other| other.name != net.networks.own && networks.contains(&other.name));
        let with_ibc = others.filter(|other| other.has_ibc && capabilities.ibc.is_some());
        net.plan
            .network
            .connected
            .extend(with_ibc.map(|other| other.name.clone()));
    }
}

/// Validates the `connects` of the plan's service number `index`, and appends its gateways to the services.
pub(super) fn add_gateways(net: &mut CheckedNetwork, index: usize, raw: &At<raw::Service>, out: &mut Reporter<'_>) {
    for name in raw.connects.iter().flat_map(|names| &names.value) {
        let Some(network) = net.networks.all.iter().find(|network| network.name == name.value) else {
            let help = "name a network that the scenario declares as `[networks.NAME]`";
            out.report(
                code::NETWORKS,
                &name.at,
                format!("unknown network `{name}`"),
                "not found",
                help,
            );
            continue;
        };
        let gateway = net.plan.services[index].gateway_to(name);
        if net.plan.target_names().any(|known| *known == gateway) {
            let message = format!("the gateway's name `{gateway}` is already in use");
            out.report(
                code::SERVICE,
                &name.at,
                message,
                "needs a gateway",
                "list each network once, or rename the service",
            );
            continue;
        }
        net.plan.services[index].connects.push(name.value.clone());
        net.plan.services.push(describe_gateway(gateway, network));
    }
}

fn describe_gateway(name: NodeName, network: &NetworkSummary) -> Service {
    let ports = network.client_ports.iter().map(|port| {
        (
            port.name.to_string(),
            Port {
                number: port.number,
                ..Port::default()
            },
        )
    });
    Service {
        name,
        component: Component {
            name: Service::COMPONENT.to_owned(),
            version: "gateway".to_owned(),
            args: CommandLine::Text(ARGS.replace("NETWORK", &network.name)),
            ports: ports.collect(),
            ..Component::default()
        },
        ready: Some(Readiness::Log("listening".to_owned())),
        is_gateway: true,
        ..Service::default()
    }
}
