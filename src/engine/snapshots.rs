//! Saves and restores snapshots of the data of nodes that are down.

use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::verdict::Class;
use trialnet_model::volume::{Digest, SnapshotOp};
use trialnet_model::{NodeName, Snapshot};

use super::EngineHandle;
use super::steps::{Network, StepFailure};
use crate::backend::NodeOps;

impl Network {
    /// Saves or restores the step's snapshots.
    pub(super) async fn snapshot(&self, snapshot: &Snapshot) -> Result<(), StepFailure> {
        let signed = self.adapter.info().signing_state_files.unwrap_or_default();
        for node in &snapshot.nodes {
            let done = if snapshot.restore {
                restore((&self.ops, &self.engine), node, &snapshot.id, signed).await
            } else {
                save(&self.ops, node, &snapshot.id).await
            };
            done.map_err(|observed| StepFailure::Step {
                code: "infra/fault-failed",
                class: Class::Infrastructure,
                expected: format!("{node} is down, and its data is copied"),
                observed,
            })?;
        }
        Ok(())
    }
}

/// Saves a snapshot of a node that is down, replacing any older one of the same name.
pub(super) async fn save(ops: &NodeOps, node: &str, name: &str) -> Result<(), String> {
    let operation = SnapshotOp::Save { name: name.to_owned() };
    let done = async { ops.volumes()?.copy(node, &operation).await }.await;
    done.map_err(|error| error.to_string())
}

/// Restores a snapshot, and verifies independently that the signing state in the `signed` files is unchanged.
pub(super) async fn restore(
    (ops, engine): (&NodeOps, &EngineHandle),
    node: &NodeName,
    name: &str,
    signed: &[&str],
) -> Result<(), String> {
    let before = read_digests(ops, node, signed).await?;
    let operation = SnapshotOp::Restore {
        name: name.to_owned(),
        signed: signed.iter().map(|file| (*file).to_owned()).collect(),
    };
    let done = async { ops.volumes()?.copy(node, &operation).await }.await;
    done.map_err(|error| error.to_string())?;
    let after = read_digests(ops, node, signed).await?;
    if !before.is_empty() && before != after {
        return Err(format!("the restore changed {}", signed.join(", ")));
    }
    engine.record(Record::Node {
        node: node.clone(),
        event: NodeEvent::Wiped,
    });
    Ok(())
}

async fn read_digests(ops: &NodeOps, node: &str, files: &[&str]) -> Result<Vec<Digest>, String> {
    let mut all = Vec::new();
    for file in files {
        let found = async { ops.volumes()?.digests(node, file).await }.await;
        all.extend(found.map_err(|error| error.to_string())?);
    }
    Ok(all)
}
