//! The paths that clients take to the nodes, as opposed to the direct path of trialnet's own requests.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use trialnet_backend::NodeOps;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::clients::KubeService;
use trialnet_model::{NodeName, Plan};
use trialnet_rpc::endpoint::{Endpoint, NodeAccess};
use trialnet_template::Variables;

use crate::network::Network;

/// Finds the addresses at which commands and other programs on the host reach the nodes and services.
#[derive(Clone)]
pub(crate) struct HostClients {
    ops: NodeOps,
    /// See [`Plan::port_fault_nodes`].
    proxied: BTreeSet<NodeName>,
}

impl HostClients {
    pub(crate) fn new(plan: &Plan, ops: &NodeOps) -> Self {
        Self {
            ops: ops.clone(),
            proxied: plan.port_fault_nodes(),
        }
    }

    /// Returns the address of a named port. A fault on that port affects the connections to it.
    pub(crate) fn address(&self, node: &NodeName, port: &str) -> Result<SocketAddr, InfraError> {
        if self.proxied.contains(node) {
            return self.ops.clients()?.host_address(node, port);
        }
        Ok(self.ops.nodes.endpoint(node, port)?.address)
    }
}

/// Starts the client pod if `plan` needs it and it does not run yet, within `timeouts.start`.
pub(crate) async fn prepare(plan: &Plan, ops: &NodeOps) -> Result<(), InfraError> {
    if plan.needs_client_pod() {
        ops.clients()?.start_client_pod(plan).await?;
    }
    Ok(())
}

/// Returns the endpoint of the port with this name behind `service`. Its requests can also use the other ports.
///
/// # Errors
/// If the Service does not exist, or lacks the port.
pub(crate) async fn connect(network: &Network, service: &KubeService, port: &str) -> Result<Endpoint, InfraError> {
    let ports = network.ops.clients()?.connect_to_service(service).await?;
    let base = ports.endpoint(port);
    let base = base.map_err(|message| InfraError::new(InfraCode::ObjectMissing, message))?;
    let variables = network.rpc[network.first_node()].connection().node_variables();
    Ok(Endpoint {
        node: Some(Arc::new(ServiceAccess { ports, variables })),
        ..base
    })
}

/// The ports of a Service, with the template variables for the queries of a chain definition.
struct ServiceAccess {
    ports: Arc<dyn NodeAccess>,
    variables: Variables,
}

impl NodeAccess for ServiceAccess {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        self.ports.endpoint(port)
    }

    fn variables(&self) -> Variables {
        self.variables.clone()
    }
}
