//! Makes the backend match a snapshot of the active faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use trialnet_model::error::Trouble;
use trialnet_model::process::{NodeState, RunState};
use trialnet_model::{FaultKind, Ms, NodeName, Plan};

use super::super::probe::{Force, Prober};
use super::{Active, Want, filters, is_locked, shapes, stresses, tell, want};

/// The faults that were active when a change was queued. Changes to a resource are applied in the order of their
/// snapshots, so the last one leaves it in the current state.
pub(super) struct DesiredState {
    pub(super) plan: Arc<Plan>,
    pub(super) prober: Prober,
    pub(super) force: Force,
    pub(super) on: Vec<Active>,
    pub(super) present: BTreeSet<NodeName>,
}

impl DesiredState {
    /// Applies the state that a fault of this kind shares with other faults: all links, or the stressors of `nodes`.
    pub(super) async fn apply_shared(&self, kind: &FaultKind, nodes: &[NodeName]) -> Result<(), Trouble> {
        if kind.is_of_links() {
            self.shape().await
        } else if kind.beside().is_some() {
            self.stress(nodes).await
        } else {
            Ok(())
        }
    }

    /// Ends a fault on one target of which a pod or container was replaced, including in the containers that remain.
    pub(super) async fn drop_target(&self, kind: &FaultKind, node: &NodeName) -> Result<(), Trouble> {
        let ops = &self.prober.ops;
        match kind {
            FaultKind::ReadOnly if !is_locked(&self.on, node) => ops.lock_volume(node, false).await,
            FaultKind::Pause if want(&self.on, &self.present, node) != Want::Paused => ops.resume(node).await,
            _ => self.apply_shared(kind, std::slice::from_ref(node)).await,
        }
    }

    /// Makes all links and packets what the set of faults says.
    async fn shape(&self) -> Result<(), Trouble> {
        self.prober.ops.shape(&shapes(&self.plan, &self.on)).await?;
        let filters = filters(&self.plan, &self.on);
        self.force.coming(filters.clone());
        self.prober.ops.filter(&filters).await?;
        self.force.arrived();
        Ok(())
    }

    /// Makes what is used beside the programs of nodes what the set of faults says.
    async fn stress(&self, nodes: &[NodeName]) -> Result<(), Trouble> {
        let set = nodes.iter().map(|node| async move {
            let all = stresses(&self.on, node);
            self.prober.ops.stress(node, &all).await
        });
        try_join_all(set).await.map(drop)
    }

    /// Makes the targets of a fault what the set of faults says.
    pub(super) async fn settle(&self, active: &Active) -> Result<(), Trouble> {
        match &active.fault.kind {
            FaultKind::Partition { .. }
            | FaultKind::Isolate
            | FaultKind::Delay { .. }
            | FaultKind::Loss { .. }
            | FaultKind::Bandwidth { .. } => self.shape().await,
            FaultKind::Stress(_) | FaultKind::Fill(_) => self.stress(&active.targets).await,
            FaultKind::ReadOnly => {
                let free = active.targets.iter().filter(|node| !is_locked(&self.on, node));
                let open = free.map(|node| self.prober.ops.lock_volume(node, false));
                try_join_all(open).await.map(drop)
            }
            _ if active.comes_back => Ok(()),
            FaultKind::Drain | FaultKind::Cordon | FaultKind::Machine(_) => {
                self.prober.ops.restore_machines(&active.fault.id).await
            }
            FaultKind::Kill | FaultKind::Stop | FaultKind::Remove(_) => {
                let up = |node: &&NodeName| {
                    let down = matches!(want(&self.on, &self.present, node), Want::Absent | Want::Down);
                    !active.started.contains(*node) && !down
                };
                try_join_all(active.targets.iter().filter(up).map(|node| self.raise(node)))
                    .await
                    .map(drop)
            }
            FaultKind::Pause => {
                let awake = |node: &&NodeName| want(&self.on, &self.present, node) == Want::Running;
                try_join_all(
                    active
                        .targets
                        .iter()
                        .filter(awake)
                        .map(|node| self.prober.ops.resume(node)),
                )
                .await
                .map(drop)
            }
            FaultKind::Misbehave { .. } => {
                let up = |node: &&NodeName| want(&self.on, &self.present, node) == Want::Running;
                // A node that hangs cannot be told, so a process of it that misbehaves no more is as good.
                try_join_all(active.targets.iter().filter(up).map(|node| self.tame(node)))
                    .await
                    .map(drop)
            }
            FaultKind::Restart | FaultKind::Upgrade | FaultKind::Halt(_) => Ok(()),
        }
    }

    /// Starts a node that is down, unless an earlier try has started it already. One that another fault halts is halted again.
    pub(super) async fn raise(&self, node: &str) -> Result<(), Trouble> {
        let there = |state: NodeState| {
            let mut components = state.components.iter();
            components.all(|component| component.run != RunState::Gone)
        };
        if !self.prober.ops.state(node).await.is_ok_and(there) {
            self.prober.ops.start(node).await?;
        }
        if want(&self.on, &self.present, node) == Want::Paused {
            self.prober.ops.pause(node).await?;
        }
        Ok(())
    }

    /// Makes a node behave: by telling it, or by a restart when it does not listen.
    pub(super) async fn tame(&self, node: &str) -> Result<(), Trouble> {
        if tell(&self.prober, node, None).await.is_ok() {
            return Ok(());
        }
        self.prober.ops.stop(node, Ms(500)).await?;
        self.prober.ops.start(node).await
    }
}
