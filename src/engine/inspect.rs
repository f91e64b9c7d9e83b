//! Reads the current state of a network from its nodes. Needs no judge, so it also works while a network is held.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools as _;
use tokio::time::timeout;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::process::{ExecutionState, NodeState};
use trialnet_model::{Ms, NodeName, Plan};
use trialnet_tasks::join_all;

use crate::environment::Environment;
use crate::faults::FaultSnapshot;
use crate::network::Network;

/// How long a node or its supervisor may take to report its state.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Read access to a network whose nodes have started.
#[derive(Clone)]
pub struct Inspector {
    pub(crate) network: Arc<Network>,
    pub(crate) environment: Arc<Environment>,
}

/// The state of a node or a service at one moment. A value is `None` if it could not be read.
#[derive(Clone, Debug, Default)]
pub struct NodeSnapshot {
    /// The name of the node or service.
    pub name: NodeName,
    /// Whether the node has been started at least once.
    pub was_started: bool,
    /// The state of the node's processes.
    pub processes: Option<NodeState>,
    /// The block height that the node reports.
    pub height: Option<u64>,
    /// The number of peers that the node reports.
    pub peers: Option<u64>,
    /// The software version that the node reports.
    pub version: Option<String>,
    /// Why the state of the processes, or the height of a running node, could not be read.
    pub error: Option<String>,
}

impl Inspector {
    /// Returns the plan with which the network has started, including the settings that its chain has detected.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.network.plan
    }

    /// Returns the active faults, in injection order.
    #[must_use]
    pub fn faults(&self) -> Vec<FaultSnapshot> {
        self.network.faults.list_active()
    }

    /// Returns the environment variables that a `run` step on the host gets. They cover all networks of the scenario.
    #[must_use]
    pub fn env(&self) -> BTreeMap<String, String> {
        self.environment
            .command_env(&self.network, true, self.network.first_node())
    }

    /// Returns the addresses at which the host reaches each node and service, by port name. A published port has its
    /// fixed address.
    #[must_use]
    pub fn endpoints(&self) -> BTreeMap<NodeName, BTreeMap<String, SocketAddr>> {
        let mut endpoints = BTreeMap::new();
        for (name, node) in self.network.host_addresses().nodes {
            let ports = node.ports.into_iter();
            let addresses = ports.map(|(port, number)| (port, SocketAddr::new(node.ip, number)));
            endpoints.insert(name, addresses.collect::<BTreeMap<_, _>>());
        }
        for published in &self.network.plan.network.published {
            let ports = endpoints.entry(published.node.clone()).or_default();
            ports.insert(published.port.clone(), published.address);
        }
        endpoints
    }

    /// Returns the log file of each component of a node or service.
    #[must_use]
    pub fn log_files(&self, node: &NodeName) -> BTreeMap<String, PathBuf> {
        let nodes = &self.network.ops.nodes;
        self.components(node)
            .map(|component| (component.clone(), nodes.log(node, component)))
            .collect()
    }

    /// Reads the state of each node, and then of each service.
    pub async fn read_nodes(&self) -> Vec<NodeSnapshot> {
        let started = self.network.faults.started_nodes();
        let mut reads = Vec::new();
        for name in self.network.plan.target_names() {
            reads.push(self.read_node(name, started.contains(name)));
        }
        join_all(reads).await
    }

    /// Runs a command in a component of a node, by default in the first, with the environment of a `run` step.
    ///
    /// # Errors
    /// The node has no such component, or the command cannot be started.
    pub async fn exec(
        &self,
        node: &NodeName,
        component: Option<&str>,
        args: Vec<String>,
        timeout: Ms,
    ) -> Result<ExecOutput, InfraError> {
        let selected = self
            .components(node)
            .find(|name| component.is_none_or(|component| component == *name));
        let Some(component) = selected else {
            let known = self.components(node).join(", ");
            let message = format!("{node} has no such component; its components are {known}");
            return Err(InfraError::new(InfraCode::InvalidRequest, message));
        };
        let exec = Exec {
            args,
            env: self.environment.command_env(&self.network, false, node),
            files: BTreeMap::new(),
            timeout,
        };
        self.network.exec(node, component, &exec).await
    }

    fn components(&self, node: &NodeName) -> impl Iterator<Item = &String> {
        let spec = self
            .network
            .prepared
            .rendered
            .nodes
            .iter()
            .find(|spec| spec.name == *node);
        spec.into_iter()
            .flat_map(|spec| &spec.components)
            .map(|component| &component.name)
    }

    async fn read_node(&self, name: &NodeName, was_started: bool) -> NodeSnapshot {
        let mut snapshot = NodeSnapshot {
            name: name.to_owned(),
            was_started,
            ..NodeSnapshot::default()
        };
        match read_in_time(self.network.ops.nodes.state(name)).await {
            Ok(processes) => snapshot.processes = Some(processes),
            Err(error) => snapshot.error = Some(error),
        }
        let may_respond = snapshot.processes.as_ref().is_none_or(|processes| {
            let mut components = processes.components.iter();
            components.all(|component| component.run == ExecutionState::Running)
        });
        if !may_respond {
            return snapshot;
        }
        let Some(rpc) = self.network.rpc.get(name) else {
            return snapshot;
        };
        let (status, version, peers) = tokio::join!(
            read_in_time(rpc.status()),
            read_in_time(rpc.read_version()),
            read_in_time(rpc.peers())
        );
        match status {
            Ok(status) => snapshot.height = Some(status.height),
            Err(error) => snapshot.error = Some(error),
        }
        snapshot.version = version.ok();
        snapshot.peers = peers.ok().map(|peers| peers.count);
        snapshot
    }
}

/// Returns the response to a request, or the text of its error or timeout.
async fn read_in_time<T>(request: impl Future<Output = Result<T, impl ToString>>) -> Result<T, String> {
    match timeout(READ_TIMEOUT, request).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {READ_TIMEOUT:?}")),
    }
}
