//! The client of a session: performs one action at a time with the engine's fault controller and probes, without a
//! judge.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use trialnet_chain::rpc::{ClientFactory, Rpc};
use trialnet_chain::{Chain, Rendered};
use trialnet_model::error::InfraError;
use trialnet_model::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, JobOutput, NodeAddresses};
use trialnet_model::{NodeName, Plan, Step};

use super::EngineHandle;
use super::faults::{FaultController, FaultSet, Request};
use super::probe::Prober;
use super::steps::{Network, RPC_TIMEOUT, StepFailure, http_client, rpc_endpoint};
use crate::backend::NodeOps;

/// The inputs that, together with the plan, reproduce a network's files byte for byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenderInputs {
    nodes: BTreeMap<NodeName, NodeAddresses>,
    links: Vec<(LinkId, SocketAddr)>,
    /// The output of each job, by name.
    outputs: BTreeMap<String, Vec<u8>>,
}

impl RenderInputs {
    pub(super) fn new(addresses: &Addresses, outputs: &BTreeMap<String, JobOutput>) -> Self {
        let links = addresses.links.iter();
        let outputs = outputs.iter();
        Self {
            nodes: addresses.nodes.clone(),
            links: links.map(|(link, address)| (link.clone(), *address)).collect(),
            outputs: outputs.map(|(name, job)| (name.clone(), job.stdout.clone())).collect(),
        }
    }

    /// Returns the reserved addresses.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        Addresses {
            nodes: self.nodes.clone(),
            links: self.links.iter().cloned().collect(),
        }
    }

    /// Renders the nodes as they were deployed.
    ///
    /// # Errors
    /// Rendering fails, for example because another version of trialnet created the plan.
    pub fn render(&self, plan: &Plan, adapter: &dyn Chain) -> Result<Rendered, InfraError> {
        let output = |stdout: &Vec<u8>| JobOutput { stdout: stdout.clone() };
        let outputs = self.outputs.iter().map(|(name, stdout)| (name.clone(), output(stdout)));
        let rendered = adapter.render(plan, &self.addresses(), &outputs.collect());
        rendered.map_err(|error| InfraError {
            code: "infra/render".to_owned(),
            node: None,
            expected: "the nodes' configuration is generated as at the start of the session".to_owned(),
            observed: error.to_string(),
        })
    }
}

/// A client that acts on a running network. Dropping it does not affect the network.
pub struct SessionClient {
    network: Network,
    addresses: BTreeMap<NodeName, SocketAddr>,
}

impl Drop for SessionClient {
    fn drop(&mut self) {
        self.network.over.cancel();
    }
}

impl SessionClient {
    /// Takes over a network from the previous fault controller. Records are sent to the channel as they occur.
    ///
    /// # Errors
    /// A node's RPC has no address.
    pub fn new(
        plan: Arc<Plan>,
        (inputs, rendered): (&RenderInputs, &Rendered),
        adapter: &'static dyn Chain,
        ops: NodeOps,
        fault_set: FaultSet,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        // There is no judge, and session actions never query one.
        let (messages, _) = mpsc::unbounded_channel();
        let engine = EngineHandle { records, messages };
        let client = http_client()?;
        let mut rpc = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for spec in &rendered.nodes {
            let endpoint = rpc_endpoint(&ops, spec)?;
            addresses.insert(spec.name.clone(), endpoint.address);
            let factory = ClientFactory::for_chain(adapter, plan.network.custom_dialect());
            rpc.insert(spec.name.clone(), client.node(endpoint, factory, RPC_TIMEOUT));
        }
        let prober = Prober {
            ops: ops.clone(),
            rpc: rpc.clone(),
            handshakes: rendered.handshakes.clone(),
        };
        let faults = FaultController::resume(Arc::clone(&plan), prober, engine.clone(), fault_set);
        let revisions = super::steps::revisions(&plan);
        let network = Network {
            logs: None,
            plan,
            adapter,
            engine,
            rpc,
            keys: std::sync::Mutex::new(rendered.keys.clone()),
            ops,
            faults,
            over: CancellationToken::new(),
            steps_done: CancellationToken::new(),
            loads: std::sync::Mutex::default(),
            current: AtomicUsize::new(0),
            series: std::sync::Mutex::default(),
            upgrade_specs: BTreeMap::new(),
            render_inputs: Some(inputs.clone()),
            revisions: std::sync::Mutex::new(revisions),
            previous_revisions: std::sync::Mutex::default(),
            unconfirmed: std::sync::Mutex::default(),
        };
        Ok(Self { network, addresses })
    }

    /// Performs the action of a step (a fault, `start`, `tx` or `evict`), and returns when its effect is verified.
    ///
    /// # Errors
    /// The action or its verification failed.
    pub async fn act(&self, step: &Step) -> Result<(), InfraError> {
        let error = |code: &str, expected: &str, observed: &str| InfraError {
            code: code.to_owned(),
            node: None,
            expected: expected.to_owned(),
            observed: observed.to_owned(),
        };
        match Box::pin(self.network.act(step)).await {
            Ok(()) => Ok(()),
            Err(StepFailure::Judged) => Err(error("infra/internal", "an action", "a query to the judge")),
            Err(StepFailure::Step {
                code,
                expected,
                observed,
                ..
            }) => Err(error(code, &format!("expected: {expected}; observed"), &observed)),
        }
    }

    /// Heals faults, last one first, and returns when the reverts are verified.
    ///
    /// # Errors
    /// A fault could not be healed.
    pub async fn heal(&self, mut ids: Vec<String>) -> Result<(), InfraError> {
        ids.reverse();
        let expected = format!("{} healed", ids.join(", "));
        let healed = self.network.faults.request(|reply| Request::Heal(ids, reply)).await;
        healed.and_then(|healed| healed).map_err(|observed| InfraError {
            code: "infra/revert-failed".to_owned(),
            node: None,
            expected,
            observed,
        })
    }

    /// Returns the active faults.
    ///
    /// # Errors
    /// The fault controller has stopped, which is a bug in trialnet.
    pub async fn fault_set(&self) -> Result<FaultSet, InfraError> {
        let fault_set = self.network.faults.request(Request::GetState).await;
        fault_set.map_err(|observed| InfraError {
            code: "infra/internal".to_owned(),
            node: None,
            expected: "the list of active faults".to_owned(),
            observed,
        })
    }

    /// Returns the RPC client of a node.
    #[must_use]
    pub fn rpc(&self, node: &str) -> Option<&Rpc> {
        self.network.rpc.get(node)
    }

    /// Returns the address at which this process reaches a node's RPC.
    #[must_use]
    pub fn address(&self, node: &str) -> Option<SocketAddr> {
        self.addresses.get(node).copied()
    }

    /// Returns the node operations.
    #[must_use]
    pub fn ops(&self) -> &NodeOps {
        &self.network.ops
    }
}
