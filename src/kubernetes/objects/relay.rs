//! Builds the pods that connect a cluster to a network's other clusters: a relay for each remote node, and a monitor.
//!
//! A relay has the label and the Service of its node. Peers, services and the node agents therefore treat it as that
//! node's pod.
//!
//! One gateway for a whole cluster would not work: packet rules match IP addresses, and masquerading hides a pod's
//! address from other clusters.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use trialnet_model::{NodeName, containers};

use super::{Manifest, NODE, Options, meta, pod};

/// The label, with the value `true`, on the pods of the relays and of the monitor.
pub(crate) const RELAY: &str = "trialnet.dev/relay";
/// The name of the monitor's StatefulSet.
pub(crate) const MONITOR: &str = "trialnet-monitor";
/// The label that selects the monitor's pod.
const MONITOR_LABEL: &str = "trialnet.dev/monitor";

/// The NodePort addresses at which other clusters reach a cluster's part of a network.
#[derive(Clone, Debug)]
pub(crate) struct ExposedCluster {
    /// The kubeconfig context.
    pub(crate) context: String,
    pub(crate) monitor: SocketAddr,
    /// For each node and service, the address of each exposed port number.
    pub(crate) nodes: BTreeMap<NodeName, BTreeMap<u16, SocketAddr>>,
}

/// Builds the StatefulSets of the monitor and of the relays that lead to the `remote` clusters, if there are any.
pub(crate) fn stateful_sets(remote: &[ExposedCluster], options: &Options) -> Vec<Manifest> {
    if remote.is_empty() {
        return Vec::new();
    }
    let mut command = pod::agent_command(&["monitor-clusters"]);
    command.extend(remote.iter().map(|cluster| cluster.monitor.to_string()));
    let mut sets = vec![stateful_set(MONITOR, (MONITOR_LABEL, "true"), &command, options)];
    for (node, routes) in remote.iter().flat_map(|cluster| &cluster.nodes) {
        let mut command = pod::agent_command(&["relay"]);
        command.extend(routes.iter().map(|(port, address)| format!("{port}={address}")));
        sets.push(stateful_set(&relay_name(node), (NODE, node), &command, options));
    }
    sets
}

/// Returns the name of the StatefulSet of a node's relay.
pub(crate) fn relay_name(node: &NodeName) -> String {
    format!("{node}-relay")
}

fn stateful_set(name: &str, (label, value): (&str, &str), command: &[String], options: &Options) -> Manifest {
    let container = pod::restricted_container(
        &options.own_image,
        None,
        json!({ "name": containers::AGENT, "command": command }),
    );
    let pod = pod::restricted_pod(options, &[container], &[]);
    let selector = json!({ label: value, RELAY: "true" });
    options.build::<StatefulSet>(pod::stateful_set(&meta(name, options), selector, &pod, options))
}

/// Builds the NodePort Service at which the other clusters reach the monitor.
pub(crate) fn monitor_service(options: &Options) -> Manifest {
    options.build::<Service>(json!({
        "metadata": meta(MONITOR, options),
        "spec": {
            "type": "NodePort",
            "publishNotReadyAddresses": true,
            "selector": options.select_pods(json!({ MONITOR_LABEL: "true" })),
            "ports": [{ "port": trialnet_agent::net::monitor::PORT, "protocol": "TCP" }],
        },
    }))
}
