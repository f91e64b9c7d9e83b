//! Answers the requests that only need the started nodes: their state, addresses and accounts, and commands in them.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use trialnet_chain::{ChainSet, RPC, chain_id, describe_accounts};
use trialnet_engine::{Inspector, NodeSnapshot};
use trialnet_model::error::InfraCode;
use trialnet_model::plan::command::Exit;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::{Ms, Plan};
use trialnet_report::describe::describe_fault;

use crate::api::{Account, ControlError, Endpoints, ExecRequest, ExecResult, FaultStatus, NodeState, NodeStatus};

const DEFAULT_EXEC_TIMEOUT: Ms = Ms::secs(60);
const MAX_EXEC_TIMEOUT: Ms = Ms::secs(24 * 60 * 60);

/// Returns the name by which the API refers to a node, account or fault of the network of `plan`.
pub(crate) fn qualify(plan: &Plan, name: &str) -> String {
    match plan.network_name() {
        Some(network) => format!("{network}/{name}"),
        None => name.to_owned(),
    }
}

/// The networks of a run whose nodes exist.
pub(crate) struct Networks(pub(super) Vec<Inspector>);

impl Networks {
    pub(crate) fn chain_id(&self) -> Option<String> {
        self.0.first().map(|network| chain_id(network.plan()))
    }

    pub(crate) fn env(&self) -> BTreeMap<String, String> {
        self.0.first().map(Inspector::env).unwrap_or_default()
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        let mut endpoints = Endpoints::new();
        for network in &self.0 {
            for (node, ports) in network.endpoints() {
                endpoints.insert(qualify(network.plan(), &node), ports);
            }
        }
        endpoints
    }

    pub(crate) fn accounts(&self, chains: &ChainSet) -> Vec<Account> {
        let mut all = Vec::new();
        for plan in self.0.iter().map(Inspector::plan) {
            let accounts: Vec<Account> =
                serde_json::from_value(describe_accounts(chains.by_name(&plan.network.chain), plan))
                    .expect("the template variable has the same fields");
            all.extend(accounts.into_iter().map(|account| Account {
                name: qualify(plan, &account.name),
                ..account
            }));
        }
        all
    }

    /// Lists the active faults. Those of a network that `is_held` no longer expire.
    pub(crate) fn faults(&self, is_held: bool) -> Vec<FaultStatus> {
        let mut all = Vec::new();
        for network in &self.0 {
            for active in network.faults() {
                let expires_in = if is_held { None } else { active.expires_in };
                all.push(FaultStatus {
                    id: qualify(network.plan(), &active.fault.id),
                    description: describe_fault(&active.fault),
                    targets: active
                        .targets
                        .iter()
                        .map(|node| qualify(network.plan(), node))
                        .collect(),
                    age_ms: active.age.0,
                    ends_in_ms: expires_in.map(|time| time.0),
                });
            }
        }
        all
    }

    pub(crate) async fn read_nodes(&self) -> Vec<NodeStatus> {
        let mut all = Vec::new();
        for network in &self.0 {
            let mut endpoints = network.endpoints();
            for node in network.read_nodes().await {
                let endpoints = endpoints.remove(&node.name).unwrap_or_default();
                let first = node
                    .processes
                    .as_ref()
                    .and_then(|processes| processes.components.first());
                all.push(NodeStatus {
                    name: qualify(network.plan(), &node.name),
                    state: summarize_processes(&node),
                    pid: first
                        .filter(|first| first.run != ExecutionState::Gone)
                        .and_then(|first| first.pid),
                    pod: first.and_then(|first| Some(first.container.as_ref()?.pod_uid.clone())),
                    height: node.height,
                    peers: node.peers,
                    rpc: endpoints.get(RPC).map(|address| format!("http://{address}")),
                    endpoints,
                    logs: network.log_files(&node.name),
                    version: node.version,
                    reason: node.error,
                });
            }
        }
        all
    }

    pub(crate) async fn exec(&self, request: ExecRequest) -> Result<ExecResult, ControlError> {
        if request.command.is_empty() {
            return Err(ControlError::new(InfraCode::InvalidRequest, "`command` is empty"));
        }
        let (node, component) = match request.node.split_once('.') {
            Some((node, component)) => (node, Some(component)),
            None => (request.node.as_str(), None),
        };
        let (network, node) = self.find_node(node)?;
        let timeout = request
            .timeout_ms
            .map_or(DEFAULT_EXEC_TIMEOUT, Ms)
            .min(MAX_EXEC_TIMEOUT);
        let output = network.exec(&node.into(), component, request.command, timeout).await?;
        Ok(ExecResult {
            exit_code: match output.exit {
                Exit::Code(code) => Some(code),
                Exit::Signal | Exit::TimedOut => None,
            },
            description: output.exit.describe(timeout),
            stdout: output.stdout,
            stderr: output.stderr,
        })
    }

    /// Returns the network of the node that the API calls `name`, and the node's name within it.
    fn find_node(&self, name: &str) -> Result<(&Inspector, &str), ControlError> {
        let mut known = Vec::new();
        for network in &self.0 {
            for node in network.plan().target_names() {
                let qualified = qualify(network.plan(), node);
                if qualified == name {
                    return Ok((network, node));
                }
                known.push(qualified);
            }
        }
        let message = format!("unknown node {name}; the run has the nodes {}", known.iter().join(", "));
        Err(ControlError::new(InfraCode::InvalidRequest, message))
    }
}

fn summarize_processes(node: &NodeSnapshot) -> NodeState {
    let Some(processes) = &node.processes else {
        return NodeState::Unknown;
    };
    let components = &processes.components;
    let has_gone = components.iter().any(|component| component.run == ExecutionState::Gone);
    let has_paused = components
        .iter()
        .any(|component| component.run == ExecutionState::Paused);
    match (has_gone, has_paused) {
        (true, _) if !node.was_started => NodeState::NotStarted,
        (true, _) => NodeState::Down,
        (false, true) => NodeState::Paused,
        (false, false) => NodeState::Running,
    }
}
