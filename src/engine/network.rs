//! A started network: its plan, and the means to reach its nodes and its judge.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;
use trialnet_backend::NodeOps;
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{Chain, RPC};
use trialnet_judge::StepOutcome;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::InfraError;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::{Record, StepState};
use trialnet_model::{Ms, NodeName, Plan, Start, StepId};
use trialnet_observer::Target;
use trialnet_observer::clock::Clock;
use trialnet_rpc::{Client, Connection, Rpc};
use trialnet_tasks as tasks;
use trialnet_template::Variables;

use crate::access;
use crate::clients::HostClients;
use crate::dispatcher::EngineHandle;
use crate::faults::FaultController;
use crate::logs::{Logs, record_assertions};
use crate::prepare::{Prepared, RenderInputs};
use crate::probe::{ActiveRules, Prober, ServiceProbe};
use crate::results::StepResults;
use crate::tx_tracker::TxTracker;

/// The timeout of the engine's own RPC requests.
pub(crate) const RPC_TIMEOUT: Ms = Ms::secs(5);

/// A handle to a started network. It never changes: the state of the steps is in the components of the step runner.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) plan: Arc<Plan>,
    pub(crate) chain: &'static dyn Chain,
    pub(crate) engine: EngineHandle,
    pub(crate) ops: NodeOps,
    pub(crate) prepared: Arc<Prepared>,
    /// The RPC endpoint of each node, for the observer to poll.
    pub(crate) targets: Vec<Target>,
    pub(crate) rpc: BTreeMap<NodeName, Rpc>,
    /// The state that all RPC clients of the network share.
    pub(crate) http: Client,
    pub(crate) faults: Arc<FaultController>,
    pub(crate) logs: Arc<Logs>,
    pub(crate) txs: Arc<TxTracker>,
    pub(crate) results: Arc<StepResults>,
    pub(crate) clock: Clock,
    /// Cancelled when the network is about to be removed.
    pub(crate) over: CancellationToken,
}

impl Network {
    /// Creates the network's RPC clients and its fault controller, and starts searching its logs.
    pub(crate) fn new(
        plan: Arc<Plan>,
        chain: &'static dyn Chain,
        engine: EngineHandle,
        ops: NodeOps,
        prepared: Prepared,
        clock: Clock,
        over: CancellationToken,
    ) -> Result<Self, InfraError> {
        let http = Client::default();
        let factory = trialnet_chain::client_factory(chain, plan.network.queries().cloned());
        let (mut rpc, mut targets) = (BTreeMap::new(), Vec::new());
        let inputs = prepared.inputs.as_ref();
        let plan = inputs.map_or_else(|| Arc::clone(&plan), |inputs| inputs.complete_plan(&plan).into());
        let addresses = inputs.map(RenderInputs::addresses).unwrap_or_default();
        let outputs = inputs.map(|inputs| inputs.outputs.clone()).unwrap_or_default();
        let queries = plan.network.queries();
        let variables = queries.map(|_| NetworkVariables::new(chain, &plan, &addresses, &outputs));
        for (index, node) in plan.network.nodes.iter().map(|node| node.name.clone()).enumerate() {
            let of_node = variables.as_ref().map(|variables| variables.of_node(index));
            let base = ops.nodes.endpoint(&node, RPC)?;
            let endpoint = access::endpoint(&ops.nodes, &engine, &node, base, of_node.unwrap_or_default());
            let client = factory.clone();
            rpc.insert(node.clone(), http.node(endpoint.clone(), client.clone(), RPC_TIMEOUT));
            targets.push(Target { node, endpoint, client });
        }
        let services = plan.services.iter().map(|service| {
            // A service may have no port, and each request names its own.
            let base = SocketAddr::from(([127, 0, 0, 1], 0)).into();
            let endpoint = access::endpoint(&ops.nodes, &engine, &service.name, base, Variables::default());
            let probe = ServiceProbe {
                ready: service.ready.clone(),
                secrets: trialnet_secrets::current(),
                connection: http.connect(endpoint, RPC_TIMEOUT),
                variables: (NetworkVariables::new(chain, &plan, &addresses, &outputs).shared)
                    .with_service(&service.name),
            };
            (service.name.clone(), probe)
        });
        let prober = Prober {
            services: services.collect(),
            ops: ops.clone(),
            rpc: rpc.clone(),
            reads_rpc_port: plan.network.queries().is_none_or(|queries| queries.reads_rpc_port()),
            handshakes: prepared.rendered.handshakes.clone(),
            rules: ActiveRules::default(),
            burst_lock: tokio::sync::RwLock::default(),
            clock_baselines: Mutex::default(),
        };
        let key_files = chain.definition(&plan.network).key_files;
        let logs = Logs::start(
            &plan,
            chain,
            &prepared.rendered.nodes,
            Arc::clone(&ops.nodes),
            engine.clone(),
            clock,
        );
        Ok(Self {
            faults: FaultController::new(Arc::clone(&plan), engine.clone(), prober, key_files, over.clone()),
            plan,
            chain,
            engine,
            ops,
            prepared: Arc::new(prepared),
            targets,
            rpc,
            http,
            logs: Arc::new(logs),
            txs: Arc::default(),
            results: Arc::default(),
            clock,
            over,
        })
    }

    /// Runs a command in a component of a node or service, and records its assertions.
    pub(crate) async fn exec(&self, node: &NodeName, component: &str, exec: &Exec) -> Result<ExecOutput, InfraError> {
        let output = self.ops.nodes.exec(node, component, exec).await?;
        record_assertions(&self.engine, node, component, &output);
        Ok(output)
    }

    /// Returns this network with a plan that has more steps.
    pub(crate) fn with_plan(&self, plan: Plan) -> Self {
        Self {
            plan: Arc::new(plan),
            ..self.clone()
        }
    }

    /// Returns the first node that starts with the network.
    pub(crate) fn first_node(&self) -> &NodeName {
        let nodes = &self.plan.network.nodes;
        let first = nodes.iter().find(|node| node.start == Start::Auto);
        &first.unwrap_or(&nodes[0]).name
    }

    /// Returns the RPC clients of the nodes whose data and presence do not depend on a fault.
    pub(crate) fn permanent_clients(&self) -> impl Iterator<Item = (&NodeName, &Rpc)> {
        let nodes = self.plan.network.permanent_nodes();
        nodes.filter_map(|node| self.rpc.get_key_value(&node.name))
    }

    /// Returns the transport for requests to the node or service with this name.
    pub(crate) fn connection(&self, name: &str) -> Connection {
        let service = self.faults.prober.services.get(name);
        service.map_or_else(|| self.rpc[name].connection(), |service| service.connection.clone())
    }

    /// Runs a task in the background until it ends or the network is removed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn(self.over.clone().run_until_cancelled_owned(task));
    }

    /// Returns the addresses at which nodes reach each other. Attached pods have only those that the host reaches.
    pub(crate) fn addresses(&self) -> Addresses {
        match &self.prepared.inputs {
            Some(inputs) => inputs.addresses(),
            None => self.host_addresses(),
        }
    }

    /// Waits until a quorum of validators is above `height`. Returns `false` on timeout.
    pub(crate) async fn grows_above(&self, height: u64, timeout: Ms) -> bool {
        self.engine
            .wait_until(timeout, move |judge| judge.view().quorum_height() > height)
            .await
    }

    /// Returns the addresses at which clients on the host reach the nodes, which may be port-forwards or proxies.
    pub(crate) fn host_addresses(&self) -> Addresses {
        let reserved = self.prepared.inputs.as_ref().map(RenderInputs::addresses);
        let mut addresses = reserved.unwrap_or_else(|| placeholder_addresses(self.chain, &self.plan));
        let clients = HostClients::new(&self.plan, &self.ops);
        for (name, node) in &mut addresses.nodes {
            node.ports.retain(|port, number| {
                let address = clients.address(name, port);
                let found = address.map(|at| (node.ip, node.host, *number) = (at.ip(), at.ip().to_string(), at.port()));
                found.is_ok()
            });
        }
        addresses
    }

    /// Returns the variables for these `addresses`, and those of the node with the index `node`, if any. They lack
    /// `steps` and `networks`.
    pub(crate) fn variables_at(&self, addresses: &Addresses, node: Option<usize>) -> Variables {
        let outputs = self.prepared.inputs.as_ref().map(|inputs| &inputs.outputs);
        let network = NetworkVariables::new(self.chain, &self.plan, addresses, outputs.unwrap_or(&BTreeMap::new()));
        node.map_or_else(|| network.shared.clone(), |node| network.of_node(node))
    }

    pub(crate) async fn quorum_height(&self) -> u64 {
        self.engine.query(|judge| judge.view().quorum_height()).await
    }

    pub(crate) fn record_step(&self, step: usize, state: StepState) {
        match state {
            StepState::Began if self.plan.steps[step].is_expectation() => self.logs.mark_expectation(step),
            StepState::Began => self.logs.mark_action(),
            _ => {}
        }
        self.engine.record(Record::Step { step, state });
    }

    /// Records the result of the step with this index and ID, and makes it available to later templates.
    pub(crate) fn record_result(&self, step: usize, id: &StepId, result: serde_json::Value) {
        self.results.insert(id, result.clone());
        self.engine.record(Record::StepResult { step, result });
    }

    /// Waits until the judge has decided the result of a step. Returns `false` if the step has failed.
    pub(crate) async fn wait_for_judgment(&self, step: usize) -> bool {
        let judged = self.engine.wait_for(move |judge| match judge.step_outcome(step) {
            StepOutcome::Pending(_) => None,
            StepOutcome::Met(_) | StepOutcome::Inconclusive(_) => Some(true),
            StepOutcome::Failed(_) => Some(false),
        });
        judged.await
    }
}
