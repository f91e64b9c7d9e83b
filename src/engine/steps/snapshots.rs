//! Saves and restores snapshots of the data of nodes that are down.

use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::volume::SnapshotOp;
use trialnet_model::record::NodeEvent;
use trialnet_model::{NodeName, Snapshot};
use trialnet_tasks::try_join_all;

use super::failure::StepFailure;
use crate::network::Network;

/// Runs a snapshot step: saves a copy of each listed node's data or, with `restore`, restores that copy.
pub(super) async fn snapshot(network: &Network, step: &Snapshot) -> Result<(), StepFailure> {
    let Snapshot { id, nodes, restore, .. } = step;
    for node in nodes {
        let copied = if *restore {
            restore_snapshot(network, node, id, !step.resets_signing_state).await
        } else {
            save_snapshot(network, node, id).await
        };
        let expected = format!("the snapshot {id} of the data of {node} is saved or restored");
        copied.map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
    }
    Ok(())
}

/// Saves a snapshot of a node's data, replacing any older one of the same name.
pub(super) async fn save_snapshot(network: &Network, node: &NodeName, name: &str) -> Result<(), InfraError> {
    let name = name.to_owned();
    network.ops.volumes()?.copy(node, &SnapshotOp::Save { name }).await
}

/// Restores a snapshot of a node's data. With `keep_signing_state`, verifies that the signing state is unchanged.
pub(super) async fn restore_snapshot(
    network: &Network,
    node: &NodeName,
    name: &str,
    keep_signing_state: bool,
) -> Result<(), InfraError> {
    let volumes = network.ops.volumes()?;
    let name = name.to_owned();
    let files = if keep_signing_state {
        let definition = network.chain.definition(&network.plan.network);
        definition.signing_state.unwrap_or_default()
    } else {
        Vec::new()
    };
    // A path is either a file or a directory.
    let patterns: Vec<String> = files
        .iter()
        .flat_map(|path| [path.clone(), format!("{path}/*")])
        .collect();
    let read_digests = || try_join_all(patterns.iter().map(|pattern| volumes.digests(node, pattern)));
    let signed = files.clone();
    let before = read_digests().await?.concat();
    volumes.copy(node, &SnapshotOp::Restore { name, signed }).await?;
    if !before.is_empty() && before != read_digests().await?.concat() {
        let message = format!(
            "restoring the snapshot changed the signing state in {}",
            files.join(", ")
        );
        return Err(InfraError::new(InfraCode::FaultFailed, message));
    }
    network.engine.record_node(node, NodeEvent::Wiped);
    Ok(())
}
