//! Validates `publish`: the fixed addresses on the host.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::{NodeName, PublishedPort};

use crate::raw::{At, Config};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Returns the valid entries of `publish`.
pub(super) fn validate_publish(net: &CheckedNetwork, table: &Config, out: &mut Reporter<'_>) -> Vec<PublishedPort> {
    let mut published: Vec<PublishedPort> = Vec::new();
    for (key, value) in &table.0 {
        let (Some((node, port)), Some(address)) = (find_target(net, key, out), parse_address(value, out)) else {
            continue;
        };
        if let Some(other) = published.iter().find(|other| other.address == address) {
            let message = format!("{address} already leads to the port `{}` of {}", other.port, other.node);
            out.report(
                code::OUT_OF_RANGE,
                &value.at,
                message,
                "used twice",
                "choose another number",
            );
        }
        published.push(PublishedPort {
            address,
            node: node.into(),
            port,
        });
    }
    published
}

/// Returns the node or service, and the port, that a key of the form `[NODE.]PORT` names.
fn find_target(net: &CheckedNetwork, key: &At<String>, out: &mut Reporter<'_>) -> Option<(String, String)> {
    let plan = &net.plan;
    if !net.nodes_known {
        return None;
    }
    let chain = net.chain?;
    let (node, port) = key.split_once('.').unwrap_or((&plan.network.nodes.first()?.name, key));
    let names: Vec<&str> = plan.target_names().map(NodeName::as_str).collect();
    let node = out.find_name(
        code::UNKNOWN_VALUE,
        "node",
        &key.with(node.to_owned()),
        names.iter().copied(),
    )?;
    let ports: Vec<String> = match plan.service(&node) {
        Some(service) => service.component.ports.keys().cloned().collect(),
        None => chain
            .layout(&plan.network)
            .ports
            .into_iter()
            .map(|port| port.name.into_owned())
            .collect(),
    };
    let ports = ports.iter().map(String::as_str);
    let port = out.find_name(code::UNKNOWN_VALUE, "port", &key.with(port.to_owned()), ports)?;
    if plan.service(&node).is_none() && plan.network.peer_port_names().contains(&port.as_str()) {
        let message = format!("`{port}` is a peer port, and a connection from the host would bypass the link faults");
        return out.reject(
            code::UNSUPPORTED,
            &key.at,
            message,
            "peer port",
            "publish a port for clients, such as `rpc`",
        );
    }
    Some((node, port))
}

fn parse_address(value: &At<Value>, out: &mut Reporter<'_>) -> Option<SocketAddr> {
    let text = value.as_str().map_or_else(|| value.value.to_string(), str::to_owned);
    let address = match text.trim_prefix("localhost:").parse::<u16>() {
        Ok(port) => Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
        Err(_) => text.parse(),
    };
    if let Ok(address) = address
        && address.ip().is_loopback()
        && address.port() > 0
    {
        return Some(address);
    }
    let message = format!("`{text}` is not a port number or a loopback address");
    let help = "write 26657 or \"127.0.0.1:26657\"; trialnet opens no port to other hosts";
    out.reject(code::OUT_OF_RANGE, &value.at, message, "invalid address", help)
}
