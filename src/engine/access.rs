//! Gives RPC clients access to all ports of a node, and lets them run commands in it.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use trialnet_chain::endpoint::{Endpoint, NodeAccess};
use trialnet_chain::template::Variables;
use trialnet_model::NodeName;
use trialnet_model::command::{Exec, ExecOutput};
use trialnet_model::error::{InfraError, with_causes};

use crate::backend::Nodes;

/// Returns the endpoint of a node's port. A connection to it can also send requests to the node's other ports, and run
/// commands in the node. `variables` are the template variables for the queries of a chain definition.
pub(crate) fn endpoint(
    nodes: &Arc<dyn Nodes>,
    node: &str,
    port: &str,
    variables: Variables,
) -> Result<Endpoint, InfraError> {
    let access = BackendAccess {
        nodes: Arc::clone(nodes),
        node: node.to_owned(),
        variables,
    };
    Ok(Endpoint {
        node: Some(Arc::new(access)),
        ..nodes.endpoint(node, port)?
    })
}

/// Returns an endpoint without an address of its own, through which requests reach any port of a service.
pub(crate) fn service_endpoint(nodes: &Arc<dyn Nodes>, service: &str) -> Endpoint {
    let access = BackendAccess {
        nodes: Arc::clone(nodes),
        node: service.to_owned(),
        variables: Variables::default(),
    };
    Endpoint {
        node: Some(Arc::new(access)),
        ..SocketAddr::from(([127, 0, 0, 1], 0)).into()
    }
}

struct BackendAccess {
    nodes: Arc<dyn Nodes>,
    node: NodeName,
    variables: Variables,
}

impl NodeAccess for BackendAccess {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        self.nodes
            .endpoint(&self.node, port)
            .map_err(|error| with_causes(&error))
    }

    fn exec<'a>(&'a self, component: &'a str, exec: &'a Exec) -> BoxFuture<'a, Result<ExecOutput, String>> {
        Box::pin(async move {
            let output = self.nodes.exec(&self.node, component, exec).await;
            output.map_err(|error| with_causes(&error))
        })
    }

    fn variables(&self) -> Variables {
        self.variables.clone()
    }
}
