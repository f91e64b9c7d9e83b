//! Describes all networks of a scenario to templates and commands, as template and environment variables.

use std::collections::BTreeMap;
use std::sync::Arc;

use trialnet_chain::chain_id;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::plan::command::{ExecOutput, Place, Run};
use trialnet_model::record::RpcFailure;
use trialnet_model::{NodeName, StepId};
use trialnet_template::Variables;

use crate::coordinator::{Coordinator, PublishedNetwork};
use crate::network::Network;
use crate::outputs::StepOutputs;

/// Provides the variables of one network's steps and services.
pub(crate) struct Environment {
    /// The connection to the other networks of the scenario.
    coordinator: Coordinator,
    /// Additional environment variables for the commands that run on the host.
    host_env: BTreeMap<String, String>,
    outputs: Arc<StepOutputs>,
}

impl Environment {
    pub(crate) fn new(coordinator: Coordinator, host_env: BTreeMap<String, String>) -> Self {
        Self {
            coordinator,
            host_env,
            outputs: Arc::default(),
        }
    }

    /// Makes the started network and the output of its steps available to the other networks.
    pub(crate) fn publish(&self, network: &Arc<Network>) {
        self.coordinator.publish(network, &self.outputs);
    }

    /// Returns the network with this name, while its nodes exist.
    pub(crate) fn find_network(&self, name: &str) -> Option<Arc<Network>> {
        let found = self.coordinator.networks().into_iter().find(|other| other.name == name);
        found.map(|other| other.network)
    }

    /// Makes the output of the `run` step `id` available to later templates.
    pub(crate) fn save_output(&self, id: &StepId, output: &ExecOutput) {
        self.outputs.insert(id, output);
    }

    /// Returns the network's template variables, with the addresses that nodes use, and the results of finished
    /// steps as `steps`.
    pub(crate) fn variables(&self, network: &Network) -> Variables {
        self.add_networks(network, network.variables_at(&network.addresses(), None), false)
    }

    /// Returns [`Self::variables`] for each of these nodes and services. Those of a node include `node`.
    pub(crate) fn variables_of_each(&self, network: &Network, names: &[NodeName]) -> Vec<Variables> {
        let shared = self.variables(network);
        names.iter().map(|name| shared.clone().with_node(name)).collect()
    }

    /// Returns `variables` with `networks`, and with the results of all networks' steps as `steps`.
    pub(crate) fn add_networks(&self, own: &Network, variables: Variables, on_host: bool) -> Variables {
        let mut outputs = self.outputs.to_map();
        let mut results = own.results.named();
        let mut networks = Vec::new();
        for published in self.coordinator.networks() {
            outputs.extend(published.outputs.to_map());
            results.extend(published.network.results.named());
            let addresses = external_addresses(&published.network, on_host);
            networks.push((published.name, published.network.variables_at(&addresses, None)));
        }
        variables
            .with_step_outputs(&outputs)
            .with_step_results(&results)
            .with_networks(networks)
    }

    /// Returns the environment variables that describe all networks to a command on the host or in a node.
    pub(crate) fn command_env(&self, network: &Network, on_host: bool, rpc_node: &str) -> BTreeMap<String, String> {
        let mut env = BTreeMap::new();
        if on_host {
            env.clone_from(&self.host_env);
            export_network(network, &mut env, "", (&network.host_addresses(), true), rpc_node);
        } else {
            export_network(network, &mut env, "", (&network.addresses(), false), rpc_node);
        }
        for PublishedNetwork { name, network, .. } in self.coordinator.networks() {
            let addresses = external_addresses(&network, on_host);
            export_network(
                &network,
                &mut env,
                &format!("{name}-"),
                (&addresses, on_host),
                network.first_node(),
            );
        }
        env
    }

    /// Returns the error of a port-forward that is down, if the command of `run` may have needed it.
    pub(crate) fn find_needed_port_forward(&self, network: &Network, run: &Run) -> Option<String> {
        if !matches!(run.place, Place::Host { .. }) {
            return None;
        }
        let published = self.coordinator.networks();
        let others = published.iter().map(|other| &*other.network);
        std::iter::once(network).chain(others).find_map(find_lost_port_forward)
    }
}

/// Returns the addresses of a network that work on the host or, without `on_host`, in the nodes and services of any
/// network.
fn external_addresses(network: &Network, on_host: bool) -> Addresses {
    if on_host {
        return network.host_addresses();
    }
    let mut addresses = network.addresses();
    if let Some(domain) = network.ops.nodes.domain() {
        for node in addresses.nodes.values_mut() {
            node.host = format!("{}.{domain}", node.host);
        }
    }
    addresses
}

/// Adds a network's environment variables to `env`, with `prefix` after `TRIALNET_`. `RPC` is that of `rpc_node`. On
/// the host, a published port has its fixed address.
fn export_network(
    network: &Network,
    env: &mut BTreeMap<String, String>,
    prefix: &str,
    (addresses, on_host): (&Addresses, bool),
    rpc_node: &str,
) {
    let published = if on_host {
        &network.plan.network.published[..]
    } else {
        &[]
    };
    env.insert(variable_name(prefix, "chain-id"), chain_id(&network.plan));
    let accounts = trialnet_chain::describe_accounts(network.chain, &network.plan);
    for account in accounts.as_array().into_iter().flatten() {
        let name = account["name"].as_str().unwrap_or_default();
        for field in ["address", "private_key", "mnemonic"] {
            if let Some(value) = account[field].as_str()
                && !value.is_empty()
            {
                env.insert(
                    variable_name(prefix, &format!("account-{name}-{field}")),
                    value.to_owned(),
                );
            }
        }
    }
    let peer_ports = network.plan.network.peer_port_names();
    for (name, node) in &addresses.nodes {
        for (port, number) in &node.ports {
            if peer_ports.contains(&port.as_str()) {
                continue;
            }
            let fixed = published
                .iter()
                .find(|fixed| fixed.node == *name && fixed.port == *port);
            let url = match fixed {
                Some(fixed) => format!("http://{}", fixed.address),
                None => format!("http://{}:{number}", node.host),
            };
            if name == rpc_node {
                env.insert(variable_name(prefix, port), url.clone());
            }
            env.insert(variable_name(prefix, &format!("{port}-{name}")), url);
        }
    }
}

fn variable_name(prefix: &str, name: &str) -> String {
    format!("TRIALNET_{prefix}{name}").to_uppercase().replace('-', "_")
}

/// Returns the error of a port-forward to any port of a network, if one is down.
fn find_lost_port_forward(network: &Network) -> Option<String> {
    for (name, node) in &network.host_addresses().nodes {
        for port in node.ports.keys() {
            if let Ok(endpoint) = network.ops.nodes.endpoint(name, port)
                && let Some(forward) = endpoint.port_forward
                && let Some((RpcFailure::PortForward | RpcFailure::Opening, error)) = forward.last_failure()
            {
                return Some(error);
            }
        }
    }
    None
}
