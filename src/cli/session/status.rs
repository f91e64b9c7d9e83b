//! The status of a session's nodes and faults.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::timeout;
use trialnet_engine::SessionClient;
use trialnet_model::error::InfraError;
use trialnet_model::process::RunState;
use trialnet_model::{BackendKind, Ms, NodeName};
use trialnet_report::describe::{describe_fault, format_seconds, table_with_header};

use super::Session;
use super::state::unix_now;

/// Timeout for the RPC requests to a node.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a fault may stay active beyond its duration before `trialnet status` reports it as overdue.
const REVERT_GRACE: Ms = Ms::secs(5);

#[derive(Serialize)]
pub(crate) struct Status {
    scenario: String,
    run: String,
    backend: BackendKind,
    /// The run directory or, in a cluster, the namespace.
    location: String,
    /// When the session expires, as Unix time in milliseconds.
    until: u64,
    /// The status of each node and then of each service, in plan order.
    nodes: Vec<NodeStatus>,
    /// The active faults, in injection order.
    faults: Vec<FaultStatus>,
}

#[derive(Default, Serialize)]
struct NodeStatus {
    name: NodeName,
    /// `running`, `paused`, `down`, `not started` or `unknown`. One stopped or paused process makes the whole node
    /// `down` or `paused`.
    state: &'static str,
    /// The PID of the node's first process; `None` if that process is not running or its PID is unknown.
    pid: Option<u32>,
    /// The UID of the node's pod; `None` for a local node, or if unknown.
    pod: Option<String>,
    /// The block height that the node reports over RPC; `None` if it did not respond.
    height: Option<u64>,
    /// The number of peers that the node reports over RPC; `None` if it did not respond.
    peers: Option<u64>,
    /// The software version that the node reports over RPC; `None` if it did not respond.
    version: Option<String>,
    /// The URL at which this host reaches the node's RPC. For a pod, the URL is a port-forward that ends with this
    /// command.
    rpc: Option<String>,
    /// Why the node's state or RPC status could not be read; `None` if there was no error.
    reason: Option<String>,
}

#[derive(Serialize)]
struct FaultStatus {
    id: String,
    description: String,
    /// The nodes that the fault still affects.
    targets: Vec<NodeName>,
    /// Time since injection, in milliseconds.
    since: Ms,
    /// The time until `trialnet inject` reverts the fault; `None` if the fault has no duration.
    ends_in: Option<Ms>,
    /// Whether the fault is still active after its duration, for example because `trialnet inject` was killed. Only
    /// `trialnet heal` then reverts the fault.
    overdue: bool,
}

impl Session {
    /// Returns the state of the session's nodes and active faults. Fails if the network is unreachable.
    pub(crate) async fn status(&self, exe: &Path) -> Result<Status, InfraError> {
        let state = self.load_state().await?;
        let (records, _receiver) = tokio::sync::mpsc::unbounded_channel();
        let client = Box::pin(self.attach(exe, &state, records)).await?;
        let nodes = state.plan.target_names();
        let nodes = nodes.map(|node| query_node(&client, node, state.present.contains(node)));
        let nodes = futures::future::join_all(nodes).await;
        let now = unix_now();
        let faults = state.faults.iter().map(|fault| FaultStatus {
            id: fault.id().to_owned(),
            description: describe_fault(&fault.stored.fault),
            targets: fault.remaining_targets(),
            since: Ms(now.saturating_sub(fault.since)),
            ends_in: fault.ends.map(|ends| Ms(ends.saturating_sub(now))),
            overdue: fault.ends.is_some_and(|ends| ends + REVERT_GRACE.0 < now),
        });
        Ok(Status {
            scenario: self.scenario().to_owned(),
            run: self.run().to_owned(),
            backend: state.plan.backend,
            location: self.location(),
            until: state.until,
            nodes,
            faults: faults.collect(),
        })
    }
}

async fn query_node(client: &SessionClient, name: &str, was_started: bool) -> NodeStatus {
    let mut status = NodeStatus {
        name: name.to_owned(),
        state: "unknown",
        rpc: client.address(name).map(|address| format!("http://{address}")),
        ..NodeStatus::default()
    };
    match client.ops().nodes.state(name).await {
        Ok(node) => {
            let any = |run| node.components.iter().any(|component| component.run == run);
            status.state = match () {
                () if !was_started => "not started",
                () if any(RunState::Gone) => "down",
                () if any(RunState::Paused) => "paused",
                () => "running",
            };
            if let Some(first) = node.components.first() {
                status.pid = first.pid.filter(|_| first.run != RunState::Gone);
                status.pod = first.container.as_ref().map(|container| container.pod_uid.clone());
            }
        }
        Err(error) => status.reason = Some(error.to_string()),
    }
    let Some(rpc) = client.rpc(name).filter(|_| status.state == "running") else {
        return status;
    };
    let (version, reported, peers) = tokio::join!(
        timeout(RPC_TIMEOUT, rpc.read_version()),
        timeout(RPC_TIMEOUT, rpc.status()),
        timeout(RPC_TIMEOUT, rpc.peers())
    );
    match reported {
        Ok(Ok(reported)) => status.height = Some(reported.height),
        Ok(Err(error)) => status.reason = Some(error.to_string()),
        Err(_) => status.reason = Some(format!("no RPC response within {RPC_TIMEOUT:?}")),
    }
    status.version = version.ok().and_then(Result::ok);
    status.peers = peers.ok().and_then(Result::ok).map(|peers| peers.count);
    status
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.nodes.iter().map(|node| {
            let pod = node.pod.as_ref().map(|uid| uid.chars().take(8).collect());
            let cells = [
                Some(node.name.clone()),
                Some(node.state.to_owned()),
                pod.or(node.pid.map(|pid| pid.to_string())),
                node.height.map(|height| height.to_string()),
                node.peers.map(|peers| peers.to_string()),
                node.version.clone(),
                node.rpc.clone(),
            ];
            cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
        });
        let table = table_with_header(
            "",
            ["NODE", "STATE", "PROCESS", "HEIGHT", "PEERS", "VERSION", "RPC"],
            rows,
        );
        write!(f, "{} (run {}), {}\n{table}", self.scenario, self.run, self.location)?;
        for node in &self.nodes {
            if let Some(reason) = &node.reason {
                write!(f, "\n  {}: {reason}", node.name)?;
            }
        }
        if self.faults.is_empty() {
            f.write_str("\nno active faults")?;
        }
        for fault in &self.faults {
            let since = format_seconds(fault.since.0);
            write!(f, "\nfault {}: {}, active for {since}", fault.id, fault.description)?;
            match fault.ends_in {
                _ if fault.overdue => f.write_str("; overdue, revert it with `trialnet heal`")?,
                Some(time) => write!(f, ", ends in {}", format_seconds(time.0))?,
                None => {}
            }
        }
        Ok(())
    }
}
