//! A started network: the state that its steps share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;
use trialnet_chain::clock::Clock;
use trialnet_chain::observe::Target;
use trialnet_chain::rpc::{Client, ClientFactory, Connection, Rpc};
use trialnet_chain::template::{NetworkVariables, Variables};
use trialnet_chain::{Chain, ExternalKeys, RPC};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Ms, NodeName, Plan, Start};

use crate::access;
use crate::backend::NodeOps;
use crate::coordinator::Coordinator;
use crate::dispatcher::EngineHandle;
use crate::faults::FaultController;
use crate::logs::Logs;
use crate::prepare::{Prepared, RenderInputs};
use crate::probe::{ActiveRules, Prober, ServiceProbe};
use crate::steps::{LoadTracker, Revisions, Series};

/// The timeout of the engine's own RPC requests.
pub(crate) const RPC_TIMEOUT: Ms = Ms::secs(5);

/// A started network. Clones share all state except the plan, which is longer for each sent step.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) plan: Arc<Plan>,
    pub(crate) chain: &'static dyn Chain,
    pub(crate) engine: EngineHandle,
    /// The connection to the other networks of the scenario.
    pub(crate) coordinator: Coordinator,
    pub(crate) ops: NodeOps,
    pub(crate) prepared: Arc<Prepared>,
    /// The RPC endpoint of each node, for the observer to poll.
    pub(crate) targets: Vec<Target>,
    pub(crate) rpc: BTreeMap<NodeName, Rpc>,
    pub(crate) faults: Arc<FaultController>,
    pub(crate) logs: Arc<Logs>,
    /// Additional environment variables for the commands that run on the host.
    pub(crate) host_env: BTreeMap<String, String>,
    /// Cancelled when the network is about to be removed.
    pub(crate) over: CancellationToken,
    /// Cancelled when the chaos schedule and the steps have finished. It ends a load that lasts for the whole run.
    pub(crate) steps_done: CancellationToken,
    /// The index of the current step.
    pub(crate) current_step: Arc<AtomicUsize>,
    /// The consensus keys that are not derived from the run's seed: those that setup jobs created or a step swapped.
    pub(crate) keys: Arc<Mutex<ExternalKeys>>,
    /// The commit-polling state of each transaction load that has started.
    pub(crate) loads: Arc<Mutex<Vec<LoadTracker>>>,
    /// The repeated faults, by the ID of the first occurrence.
    pub(crate) series: Arc<Mutex<BTreeMap<String, Series>>>,
    /// The output of each `run` step that has an ID, by that ID: the template variable `steps`.
    pub(crate) step_outputs: Arc<Mutex<BTreeMap<String, serde_json::Value>>>,
    pub(crate) revisions: Arc<Mutex<Revisions>>,
    /// The voting power that a `tx` step has requested for each node, until the validator set is seen to contain it.
    pub(crate) pending_powers: Arc<Mutex<BTreeMap<NodeName, u64>>>,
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
        let http = Client::new().context(InfraCode::Rpc, "cannot create an HTTP client")?;
        let factory = ClientFactory::for_chain(chain, plan.network.queries().cloned());
        let (mut rpc, mut targets) = (BTreeMap::new(), Vec::new());
        let inputs = prepared.inputs.as_ref();
        let plan = inputs.map_or_else(|| Arc::clone(&plan), |inputs| inputs.complete_plan(&plan).into());
        let addresses = inputs.map(RenderInputs::addresses).unwrap_or_default();
        let outputs = inputs.map(|inputs| inputs.outputs.clone()).unwrap_or_default();
        let variables = (plan.network.queries()).map(|_| NetworkVariables::new(&plan, &addresses, &outputs));
        for (index, node) in plan.network.nodes.iter().map(|node| node.name.clone()).enumerate() {
            let of_node = variables.as_ref().map(|variables| variables.of_node(index));
            let base = ops.nodes.endpoint(&node, RPC)?;
            let endpoint = access::endpoint(&ops.nodes, &node, base, of_node.unwrap_or_default());
            let client = factory.clone();
            rpc.insert(node.clone(), http.node(endpoint.clone(), client.clone(), RPC_TIMEOUT));
            targets.push(Target { node, endpoint, client });
        }
        let services = plan.services.iter().map(|service| {
            // A service may have no port, and each request names its own.
            let base = SocketAddr::from(([127, 0, 0, 1], 0)).into();
            let endpoint = access::endpoint(&ops.nodes, &service.name, base, Variables::default());
            let probe = ServiceProbe {
                ready: service.ready.clone(),
                connection: http.connect(endpoint, RPC_TIMEOUT),
                variables: (NetworkVariables::new(&plan, &addresses, &outputs).shared).with_service(&service.name),
            };
            (service.name.clone(), probe)
        });
        let prober = Prober {
            services: services.collect(),
            ops: ops.clone(),
            rpc: rpc.clone(),
            handshakes: prepared.rendered.handshakes.clone(),
            rules: ActiveRules::default(),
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
            keys: Arc::new(Mutex::new(prepared.rendered.keys.clone())),
            step_outputs: Arc::default(),
            revisions: Arc::default(),
            plan,
            chain,
            engine,
            ops,
            prepared: Arc::new(prepared),
            targets,
            rpc,
            logs: Arc::new(logs),
            host_env: BTreeMap::new(),
            coordinator: Coordinator::default(),
            over,
            steps_done: CancellationToken::new(),
            current_step: Arc::default(),
            loads: Arc::default(),
            series: Arc::default(),
            pending_powers: Arc::default(),
        })
    }

    /// Returns this network with a plan that has more steps.
    pub(crate) fn with_plan(&self, plan: Plan) -> Self {
        Self {
            plan: Arc::new(plan),
            ..self.clone()
        }
    }

    /// Returns the first node that starts with the network.
    pub(crate) fn first_node(&self) -> &str {
        let first = self.plan.network.nodes.iter().find(|node| node.start == Start::Auto);
        first.map_or("", |node| &node.name)
    }

    /// Returns the RPC clients of all nodes except twins, whose data and presence change with the faults.
    pub(crate) fn clients_without_twins(&self) -> impl Iterator<Item = (&NodeName, &Rpc)> {
        let nodes = self.plan.network.nodes.iter().filter(|node| !node.is_twin());
        nodes.filter_map(|node| self.rpc.get_key_value(&node.name))
    }

    /// Returns the transport for requests to the node or service with this name.
    pub(crate) fn connection(&self, name: &str) -> Connection {
        let service = self.faults.prober.services.get(name);
        service.map_or_else(|| self.rpc[name].connection(), |service| service.connection.clone())
    }

    /// Runs a task in the background until it ends or the network is removed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.over.clone().run_until_cancelled_owned(task));
    }
}
