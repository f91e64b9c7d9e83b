//! Gives RPC clients access to all ports of a node, and lets them run commands in it.

use std::sync::Arc;

use futures::future::BoxFuture;
use trialnet_backend::Nodes;
use trialnet_model::NodeName;
use trialnet_model::error::with_causes;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_rpc::endpoint::{Endpoint, NodeAccess};
use trialnet_template::Variables;

use crate::dispatcher::EngineHandle;
use crate::logs::record_assertions;

/// Extends the endpoint `base`, so that a connection to it can send requests to any port of a node or service, and run
/// commands in it. `variables` are the template variables for the queries of a chain definition.
pub(crate) fn endpoint(
    nodes: &Arc<dyn Nodes>,
    engine: &EngineHandle,
    node: &NodeName,
    base: Endpoint,
    variables: Variables,
) -> Endpoint {
    let access = BackendAccess {
        nodes: Arc::clone(nodes),
        engine: engine.clone(),
        node: node.to_owned(),
        variables,
    };
    Endpoint {
        node: Some(Arc::new(access)),
        ..base
    }
}

struct BackendAccess {
    nodes: Arc<dyn Nodes>,
    engine: EngineHandle,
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
            let output = output.map_err(|error| with_causes(&error))?;
            record_assertions(&self.engine, &self.node, component, &output);
            Ok(output)
        })
    }

    fn variables(&self) -> Variables {
        self.variables.clone()
    }
}
