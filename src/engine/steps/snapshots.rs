//! Saves and restores snapshots of the data of nodes that are down.

use futures::future::try_join_all;
use trialnet_model::Snapshot;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::NodeEvent;
use trialnet_model::volume::SnapshotOp;

use super::StepFailure;
use crate::network::Network;

impl Network {
    /// Runs a snapshot step: saves a copy of each listed node's data or, with `restore`, restores that copy.
    pub(super) async fn snapshot(&self, Snapshot { id, nodes, restore, .. }: &Snapshot) -> Result<(), StepFailure> {
        for node in nodes {
            let copied = self.save_or_restore(node, id, *restore).await;
            let expected = format!("the snapshot {id} of the data of {node} is saved or restored");
            copied.map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
        }
        Ok(())
    }

    /// Saves a snapshot, replacing any older one of the same name. With `restore`, restores it instead, and verifies
    /// that the node's signing state files are unchanged.
    pub(super) async fn save_or_restore(&self, node: &str, name: &str, restore: bool) -> Result<(), InfraError> {
        let (volumes, name) = (self.ops.volumes()?, name.to_owned());
        if !restore {
            return volumes.copy(node, &SnapshotOp::Save { name }).await;
        }
        let files = self.chain.info().signing_state_files.unwrap_or_default();
        let signed: Vec<String> = files.iter().map(ToString::to_string).collect();
        let read_digests = || try_join_all(files.iter().map(|file| volumes.digests(node, file)));
        let before = read_digests().await?.concat();
        volumes.copy(node, &SnapshotOp::Restore { name, signed }).await?;
        if !before.is_empty() && before != read_digests().await?.concat() {
            let message = format!(
                "restoring the snapshot changed the signing state in {}",
                files.join(", ")
            );
            return Err(InfraError::new(InfraCode::FaultFailed, message));
        }
        self.engine.record_node(node, NodeEvent::Wiped);
        Ok(())
    }
}
