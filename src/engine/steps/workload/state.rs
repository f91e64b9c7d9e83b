//! Finds the nodes that have answered reads of their state, and can no longer read it.

use std::collections::BTreeSet;
use std::time::Duration;

use trialnet_chain::sender;
use trialnet_chain::workload::Workload;
use trialnet_model::NodeName;
use trialnet_model::record::workload::{Operation, WorkloadEvent};
use trialnet_rpc::{RefusalKind, RpcError};
use trialnet_tasks::join_all;

use super::client::Shared;
use crate::probe::poll_until;

/// The interval at which the nodes that have not served their state yet are asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first operation of a load. A node can read the state that it concerns even before it is sent.
pub(super) const FIRST_OPERATION: Operation = Operation {
    client: 0,
    number: 0,
    amount: 0,
};

/// Records each node when it first answers a read of its state. Never resolves.
pub(super) async fn record_serving_nodes(shared: &Shared) -> ! {
    let mut unserved: BTreeSet<&NodeName> = shared.network.rpc.keys().collect();
    while !unserved.is_empty() {
        let running = shared
            .network
            .engine
            .query(|judge| judge.view().following_nodes())
            .await;
        let nodes: Vec<NodeName> = running.into_iter().filter(|node| unserved.contains(node)).collect();
        let reads = nodes.iter().map(|node| record_if_serving(shared, node));
        for (node, is_serving) in nodes.iter().zip(join_all(reads).await) {
            if is_serving {
                unserved.remove(node);
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    std::future::pending().await
}

async fn record_if_serving(shared: &Shared, node: &NodeName) -> bool {
    let is_serving = read_state(shared, node, FIRST_OPERATION).await.is_ok();
    if is_serving {
        shared.observe(WorkloadEvent::Served(node.clone()));
    }
    is_serving
}

/// Reads the state that `operation` concerns until `node` answers, for up to `timeouts.settle`: a node may load its
/// state long after its start. Returns the event for a node that still answers with an error about its data.
pub(super) async fn find_unreadable(shared: &Shared, node: &NodeName, operation: Operation) -> Option<WorkloadEvent> {
    let read = || async {
        match read_state(shared, node, operation).await {
            Err(error) if is_about_data(&error) => Err(error),
            _ => Ok(()),
        }
    };
    let timed_out = poll_until(shared.network.plan.timeouts.settle, read).await.err()?;
    Some(WorkloadEvent::Unreadable(node.clone(), timed_out.last.to_string()))
}

/// Returns whether a node has accepted a read, and has failed to carry it out.
fn is_about_data(error: &RpcError) -> bool {
    use RefusalKind::{Absent, Corrupt, Other, Pruned};
    matches!(error.kind(), Some(Absent | Pruned | Corrupt | Other))
}

/// Reads the key of a write, or the balances of a transfer's client, from the current state of `node`.
async fn read_state(shared: &Shared, node: &NodeName, operation: Operation) -> Result<(), RpcError> {
    let Shared { network, load, .. } = shared;
    let rpc = &network.rpc[node];
    match shared.workload {
        Workload::Writes => rpc.read_key(&shared.key_and_value(operation).0).await.map(drop),
        Workload::Transfers(bank) => {
            // The latest block may not be executed yet.
            let height = rpc.status().await?.height.saturating_sub(1).max(1);
            let sender = sender(load, operation.client);
            bank.read_balances(&network.plan, &sender, rpc, height).await.map(drop)
        }
    }
}
