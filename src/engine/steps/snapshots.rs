//! Saves and restores snapshots of the data of nodes that are down.

use futures::future::try_join_all;
use trialnet_model::Snapshot;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::volume::SnapshotOp;

use super::StepFailure;
use crate::backend::NodeOps;
use crate::dispatcher::EngineHandle;
use crate::network::Network;

impl Network {
    /// Saves or restores the step's snapshots.
    pub(super) async fn snapshot(&self, Snapshot { id, nodes, restore, .. }: &Snapshot) -> Result<(), StepFailure> {
        let signed = self.chain.info().signing_state_files.unwrap_or_default();
        for node in nodes {
            let copied = save_or_restore(&self.ops, &self.engine, node, id, restore.then_some(signed)).await;
            let expected = format!("the snapshot {id} of the stopped {node} is saved or restored");
            copied.map_err(|error| StepFailure::infra(InfraCode::FaultFailed, expected, error))?;
        }
        Ok(())
    }
}

/// Saves a snapshot, replacing any older one of the same name. If `restore` is set, restores it instead, and verifies
/// independently that these signing state files are unchanged.
pub(super) async fn save_or_restore(
    ops: &NodeOps,
    engine: &EngineHandle,
    node: &str,
    name: &str,
    restore: Option<&[&str]>,
) -> Result<(), InfraError> {
    let (volumes, name) = (ops.volumes()?, name.to_owned());
    let Some(files) = restore else {
        return volumes.copy(node, &SnapshotOp::Save { name }).await;
    };
    let signed: Vec<String> = files.iter().map(ToString::to_string).collect();
    let read_digests = || try_join_all(signed.iter().map(|file| volumes.digests(node, file)));
    let before = read_digests().await?.concat();
    volumes
        .copy(
            node,
            &SnapshotOp::Restore {
                name,
                signed: signed.clone(),
            },
        )
        .await?;
    if !before.is_empty() && before != read_digests().await?.concat() {
        return Err(InfraError::new(
            InfraCode::FaultFailed,
            format!(
                "restoring the snapshot changed the signing state in {}",
                signed.join(", ")
            ),
        ));
    }
    engine.record(Record::Node {
        node: node.to_owned(),
        event: NodeEvent::Wiped,
    });
    Ok(())
}
