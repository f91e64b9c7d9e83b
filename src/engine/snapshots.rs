//! Copies of nodes' data, made and put back while the nodes are held down.

use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::verdict::Class;
use trialnet_model::volume::{Copying, Digest};
use trialnet_model::{NodeName, Snapshot};

use super::Desk;
use super::steps::{Failure, Network};
use crate::backend::NodeOps;

impl Network {
    /// Makes copies, or puts them back.
    pub(super) async fn snapshot(&self, snapshot: &Snapshot) -> Result<(), Failure> {
        let signed = self.adapter.signed().unwrap_or_default();
        for node in &snapshot.nodes {
            let done = if snapshot.restore {
                put_back((&*self.ops, &self.desk), node, &snapshot.id, signed).await
            } else {
                keep(&*self.ops, node, &snapshot.id).await
            };
            done.map_err(|seen| Failure::Step {
                code: "infra/fault-failed",
                class: Class::Infrastructure,
                expected: format!("{node} is down, and its data are copied"),
                seen,
            })?;
        }
        Ok(())
    }
}

/// Copies the data of a node that is down; an older copy of this name goes.
pub(super) async fn keep(ops: &dyn NodeOps, node: &str, name: &str) -> Result<(), String> {
    let copying = Copying::Keep { name: name.to_owned() };
    let done = ops.copy(node, &copying).await;
    done.map_err(|trouble| trouble.to_string())
}

/// Puts a copy back. Another than who does it sees that the node has not forgotten what it has signed, which stands in these files.
pub(super) async fn put_back(
    (ops, desk): (&dyn NodeOps, &Desk),
    node: &NodeName,
    name: &str,
    signed: &[&str],
) -> Result<(), String> {
    let before = remembered(ops, node, signed).await?;
    let copying = Copying::PutBack {
        name: name.to_owned(),
        signed: signed.iter().map(|file| (*file).to_owned()).collect(),
    };
    let done = ops.copy(node, &copying).await;
    done.map_err(|trouble| trouble.to_string())?;
    let after = remembered(ops, node, signed).await?;
    if !before.is_empty() && before != after {
        return Err(format!("{} is not what it was before", signed.join(", ")));
    }
    desk.record(Record::Node {
        node: node.clone(),
        event: NodeEvent::Wiped,
    });
    Ok(())
}

async fn remembered(ops: &dyn NodeOps, node: &str, files: &[&str]) -> Result<Vec<Digest>, String> {
    let mut all = Vec::new();
    for file in files {
        let found = ops.digests(node, file).await;
        all.extend(found.map_err(|trouble| trouble.to_string())?);
    }
    Ok(all)
}
