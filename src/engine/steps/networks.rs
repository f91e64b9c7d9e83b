//! Gives the steps and services of one network access to all networks of the scenario.

use std::sync::Arc;

use trialnet_chain::template::Variables;
use trialnet_model::spec::Addresses;
use trialnet_model::sync::lock;

use crate::network::Network;

impl Network {
    /// Returns the name, the state and the addresses of each network in `[networks]` whose nodes have been started. The
    /// addresses work on the host or, without `on_host`, in the nodes and services of any network.
    pub(super) fn all_networks(&self, on_host: bool) -> Vec<(String, Arc<Self>, Addresses)> {
        let with_addresses = |(name, network): (String, Arc<Self>)| {
            let mut addresses = network.addresses();
            if on_host {
                addresses = network.host_addresses();
            } else if let Some(domain) = network.ops.nodes.domain() {
                for node in addresses.nodes.values_mut() {
                    node.host = format!("{}.{domain}", node.host);
                }
            }
            (name, network, addresses)
        };
        self.coordinator.networks().into_iter().map(with_addresses).collect()
    }

    /// Returns `variables` with `networks`, and with the output of all networks' `run` steps as `steps`.
    pub(super) fn add_networks(&self, variables: Variables, on_host: bool) -> Variables {
        let (mut outputs, mut networks) = (lock(&self.step_outputs).clone(), Vec::new());
        for (name, network, addresses) in self.all_networks(on_host) {
            outputs.extend(lock(&network.step_outputs).clone());
            networks.push((name, network.variables_at(&addresses, None)));
        }
        variables
            .with("steps", &serde_json::json!(outputs))
            .with_networks(networks)
    }
}
