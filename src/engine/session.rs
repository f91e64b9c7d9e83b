//! The engine's client for an interactive session (`trialnet up`): performs and verifies actions, without a judge.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use trialnet_chain::rpc::Rpc;
use trialnet_chain::{Chain, Rendered};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::{Plan, Step};

use crate::backend::NodeOps;
use crate::dispatcher;
use crate::faults::FaultSet;
use crate::network::Network;
use crate::prepare::{Prepared, RenderInputs};

/// A client that acts on a running network. Dropping it does not affect the network.
pub struct SessionClient {
    network: Arc<Network>,
}

impl Drop for SessionClient {
    fn drop(&mut self) {
        self.network.over.cancel();
    }
}

impl SessionClient {
    /// Connects to a session's running network, whose active faults are `faults`. New records are sent to `records`.
    ///
    /// # Errors
    /// The backend has no address for a node's RPC port.
    pub fn new(
        plan: Arc<Plan>,
        (inputs, rendered): (&RenderInputs, &Rendered),
        chain: &'static dyn Chain,
        ops: NodeOps,
        faults: FaultSet,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        // There is no dispatcher, and session actions never wait for one.
        let (engine, _) = dispatcher::channel(records, mpsc::unbounded_channel().1);
        let prepared = Prepared {
            rendered: rendered.clone(),
            inputs: Some(inputs.clone()),
            ..Prepared::default()
        };
        let network = Network::new(plan, chain, engine, ops, prepared, faults, CancellationToken::new())?;
        Ok(Self {
            network: network.into(),
        })
    }

    /// Performs the action of a step (a fault, `start`, `tx` or `evict`), and returns when its effect is verified.
    ///
    /// # Errors
    /// The action or its verification failed.
    pub async fn act(&self, step: &Step) -> Result<(), InfraError> {
        Ok(Box::pin(self.network.act(step)).await?)
    }

    /// Heals the faults in reverse order of `ids`, and returns when the reverts are verified.
    ///
    /// # Errors
    /// A fault could not be healed.
    pub async fn heal(&self, mut ids: Vec<String>) -> Result<(), InfraError> {
        ids.reverse();
        let message = format!("cannot heal {}", ids.join(", "));
        let healed = self.network.faults.heal(ids).await;
        healed.context(InfraCode::RevertFailed, message)
    }

    /// Returns the active faults.
    #[must_use]
    pub fn fault_set(&self) -> FaultSet {
        self.network.faults.fault_set()
    }

    /// Returns the RPC client of a node.
    #[must_use]
    pub fn rpc(&self, node: &str) -> Option<&Rpc> {
        self.network.rpc.get(node)
    }

    /// Returns the address at which this process reaches a node's RPC; `None` if the node is unknown.
    #[must_use]
    pub fn address(&self, node: &str) -> Option<SocketAddr> {
        let target = self.network.targets.iter().find(|target| target.node == node)?;
        Some(target.endpoint.address)
    }

    /// Returns the backend's operations on the network's nodes.
    #[must_use]
    pub fn ops(&self) -> &NodeOps {
        &self.network.ops
    }
}
