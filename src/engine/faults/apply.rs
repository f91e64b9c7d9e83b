//! Makes the backend match a snapshot of the active faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use trialnet_model::error::InfraError;
use trialnet_model::process::{NodeState, RunState};
use trialnet_model::{FaultKind, Ms, NodeName, Plan};

use super::super::probe::{ActiveRules, Prober};
use super::{
    ActiveFault, DesiredRunState, desired_run_state, filters, is_read_only, set_misbehavior, shapes, stressors,
};
use crate::backend::{LinkState, ProcessOp};

/// The faults that were active when a change was queued. Changes to a resource are applied in the order of their
/// snapshots, so the last one leaves it in the current state.
pub(super) struct DesiredState {
    pub(super) plan: Arc<Plan>,
    pub(super) prober: Prober,
    pub(super) rules: ActiveRules,
    pub(super) active: Vec<ActiveFault>,
    pub(super) present: BTreeSet<NodeName>,
}

impl DesiredState {
    /// Applies the state that a fault of this kind shares with other faults: all links, or the stressors of `nodes`.
    pub(super) async fn apply_shared(&self, kind: &FaultKind, nodes: &[NodeName]) -> Result<(), InfraError> {
        if kind.is_link_fault() {
            self.shape().await
        } else if kind.stressor().is_some() {
            self.stress(nodes).await
        } else {
            Ok(())
        }
    }

    /// Ends a fault on one target of which a pod or container was replaced, including in the containers that remain.
    pub(super) async fn drop_target(&self, kind: &FaultKind, node: &NodeName) -> Result<(), InfraError> {
        let ops = &self.prober.ops;
        match kind {
            FaultKind::DiskReadOnly if !is_read_only(&self.active, node) => {
                async { ops.mounts()?.set_read_only(node, false).await }.await
            }
            FaultKind::Pause if desired_run_state(&self.active, &self.present, node) != DesiredRunState::Paused => {
                ops.nodes.control(node, ProcessOp::Resume).await
            }
            _ => self.apply_shared(kind, std::slice::from_ref(node)).await,
        }
    }

    /// Applies the link shapes and packet rules of the active faults.
    async fn shape(&self) -> Result<(), InfraError> {
        let state = LinkState {
            shapes: shapes(&self.plan, &self.active),
            packets: filters(&self.plan, &self.active),
        };
        self.rules.begin_update(state.packets.clone());
        self.prober.ops.links.set_links(&state).await?;
        self.rules.commit_update();
        Ok(())
    }

    /// Applies the stressors of the active faults to `nodes`.
    async fn stress(&self, nodes: &[NodeName]) -> Result<(), InfraError> {
        let set = nodes.iter().map(|node| async move {
            let all = stressors(&self.active, node);
            async { self.prober.ops.stressors()?.set_stressors(node, &all).await }.await
        });
        try_join_all(set).await.map(drop)
    }

    /// Brings the targets of an ended fault into the state that the remaining faults require.
    pub(super) async fn reconcile(&self, active: &ActiveFault) -> Result<(), InfraError> {
        match &active.fault.kind {
            FaultKind::Partition { .. }
            | FaultKind::Isolate
            | FaultKind::Delay { .. }
            | FaultKind::PacketLoss { .. }
            | FaultKind::Bandwidth { .. } => self.shape().await,
            FaultKind::Stress(_) | FaultKind::DiskFill(_) => self.stress(&active.targets).await,
            FaultKind::DiskReadOnly => {
                let free = active.targets.iter().filter(|node| !is_read_only(&self.active, node));
                let open = free.map(|node| async { self.prober.ops.mounts()?.set_read_only(node, false).await });
                try_join_all(open).await.map(drop)
            }
            _ if active.auto_restarts => Ok(()),
            FaultKind::Drain | FaultKind::Cordon | FaultKind::NodeFailure(_) => {
                async { self.prober.ops.cluster()?.restore_kube_nodes(&active.fault.id).await }.await
            }
            FaultKind::Kill | FaultKind::Stop | FaultKind::Remove(_) => {
                let up = |node: &&NodeName| {
                    let down = matches!(
                        desired_run_state(&self.active, &self.present, node),
                        DesiredRunState::Absent | DesiredRunState::Down
                    );
                    !active.started.contains(*node) && !down
                };
                try_join_all(active.targets.iter().filter(up).map(|node| self.ensure_started(node)))
                    .await
                    .map(drop)
            }
            FaultKind::Pause => {
                let awake =
                    |node: &&NodeName| desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running;
                try_join_all(
                    active
                        .targets
                        .iter()
                        .filter(awake)
                        .map(|node| self.prober.ops.nodes.control(node, ProcessOp::Resume)),
                )
                .await
                .map(drop)
            }
            FaultKind::Misbehave { .. } => {
                let up =
                    |node: &&NodeName| desired_run_state(&self.active, &self.present, node) == DesiredRunState::Running;
                // A hung node cannot receive the command, so it is restarted instead.
                try_join_all(
                    active
                        .targets
                        .iter()
                        .filter(up)
                        .map(|node| self.clear_misbehavior(node)),
                )
                .await
                .map(drop)
            }
            FaultKind::Restart | FaultKind::Upgrade | FaultKind::Halt(_) => Ok(()),
        }
    }

    /// Starts a node unless an earlier attempt already has, and pauses it if another fault requires that.
    pub(super) async fn ensure_started(&self, node: &str) -> Result<(), InfraError> {
        let there = |state: NodeState| {
            let mut components = state.components.iter();
            components.all(|component| component.run != RunState::Gone)
        };
        if !self.prober.ops.nodes.state(node).await.is_ok_and(there) {
            self.prober.ops.nodes.control(node, ProcessOp::Start).await?;
        }
        if desired_run_state(&self.active, &self.present, node) == DesiredRunState::Paused {
            self.prober.ops.nodes.control(node, ProcessOp::Pause).await?;
        }
        Ok(())
    }

    /// Clears a node's misbehavior over RPC, or by a restart if that fails.
    pub(super) async fn clear_misbehavior(&self, node: &str) -> Result<(), InfraError> {
        if set_misbehavior(&self.prober, node, None).await.is_ok() {
            return Ok(());
        }
        self.prober.ops.nodes.control(node, ProcessOp::Stop(Ms(500))).await?;
        self.prober.ops.nodes.control(node, ProcessOp::Start).await
    }
}
