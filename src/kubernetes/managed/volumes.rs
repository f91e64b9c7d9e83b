//! Faults on the files, mounts and resources of a deployed node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_backend::{BoxFuture, Clocks, Disks, Mounts, Pods, Stressors, Volumes, unsupported};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskFault, DiskOperation, DiskSample};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::record::process::StressEvidence;
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, StepId, Stress};
use trialnet_tasks::try_join_all;

use super::network::Network;
use crate::faults::agents::NodeAgents;
use crate::objects::pod::volume_path;
use crate::run::Environment;

/// Delay before making a volume read-only again, after its container was replaced or an attempt failed.
const REMOUNT_DELAY: Duration = Duration::from_secs(1);

/// All containers of a pod mount the same volumes, so one supervisor handles each request.
impl Volumes for Network {
    fn wipe<'a>(&'a self, node: &'a NodeName, keep: &'a [String]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Wipe(keep.to_vec());
            self.node(node)?.first().request(request).await
        })
    }

    fn corrupt<'a>(&'a self, node: &'a NodeName, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Corrupt(damages.to_vec());
            self.node(node)?.first().request(request).await
        })
    }

    fn copy<'a>(&'a self, node: &'a NodeName, op: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Copy(op.clone());
            self.node(node)?.first().request(request).await
        })
    }

    fn read<'a>(&'a self, node: &'a NodeName, file: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Read(file.to_owned());
            self.node(node)?.first().request(request).await
        })
    }

    fn digests<'a>(&'a self, node: &'a NodeName, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Digests(pattern.to_owned());
            self.node(node)?.first().request(request).await
        })
    }
}

impl Stressors for Network {
    fn set_stressors<'a>(
        &'a self,
        node: &'a NodeName,
        stressors: &'a BTreeMap<StepId, Stress>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let request = SupervisorRequest::Stress(stressors.clone());
            self.node(node)?.set_all(request).await
        })
    }

    fn probe_stress<'a>(
        &'a self,
        node: &'a NodeName,
        fault: &'a StepId,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>> {
        Box::pin(async move {
            try_join_all(self.node(node)?.supervisors.iter().map(|one| async move {
                let observed = one.request(SupervisorRequest::MeasureStress(fault.to_owned())).await?;
                let component = one.component.name.clone();
                Ok(StressEvidence { component, observed })
            }))
            .await
        })
    }
}

impl Clocks for Network {
    fn set_clock<'a>(&'a self, node: &'a NodeName, skew: ClockSkew) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.node(node)?.set_all(SupervisorRequest::SkewClock(skew)).await })
    }
}

impl Disks for Network {
    fn set_disk_faults<'a>(
        &'a self,
        node: &'a NodeName,
        faults: &'a [DiskFault],
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let home = volume_path(trialnet_chain::HOME);
            self.disk_agents()?.set_disk(node, home, faults).await
        })
    }

    fn control_disk<'a>(&'a self, node: &'a NodeName, command: DiskCommand) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.disk_agents()?.control_disk(node, command).await })
    }

    fn disk_activity<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<DiskActivity, InfraError>> {
        Box::pin(async move { self.disk_agents()?.disk_activity(node).await })
    }

    fn probe_disk<'a>(
        &'a self,
        node: &'a NodeName,
        operation: DiskOperation,
    ) -> BoxFuture<'a, Result<DiskSample, InfraError>> {
        Box::pin(async move {
            self.node(node)?
                .first()
                .request(SupervisorRequest::MeasureDisk(operation))
                .await
        })
    }

    fn write_markers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.node(node)?.first().request(SupervisorRequest::WriteMarkers).await })
    }
}

/// Injects `disk_read_only` faults, and remounts the volume read-only again after each container restart.
pub(super) struct ReadOnlyMounts {
    network: Arc<Network>,
    /// For each node with a read-only volume, the task that remounts it in new containers.
    remounting: Mutex<BTreeMap<NodeName, AbortOnDropHandle<Option<()>>>>,
}

impl ReadOnlyMounts {
    pub(super) fn new(network: Arc<Network>) -> Self {
        let remounting = Mutex::default();
        Self { network, remounting }
    }
}

impl Mounts for ReadOnlyMounts {
    fn set_read_only<'a>(&'a self, node: &'a NodeName, read_only: bool) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            lock(&self.remounting).remove(node);
            self.network.remount(node, read_only).await?;
            if read_only {
                let remounts = Arc::clone(&self.network).keep_read_only(node.to_owned());
                let task = self.network.pods.spawn(remounts);
                lock(&self.remounting).insert(node.to_owned(), AbortOnDropHandle::new(task));
            }
            Ok(())
        })
    }

    fn probe_volume<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, InfraError>> {
        Box::pin(async move {
            try_join_all(self.network.node(node)?.supervisors.iter().map(|one| async move {
                let observed = one.request(SupervisorRequest::Volume).await?;
                let component = one.component.name.clone();
                Ok(VolumeEvidence { component, observed })
            }))
            .await
        })
    }
}

impl Network {
    /// Has the node agents mount their FUSE file system in the pods that wait for it. Each lease renewal does the same
    /// for containers that start later.
    pub(super) async fn mount_disks(&self, env: &Environment) -> Result<(), InfraError> {
        let options = &env.options;
        let mut watcher = self.pods.watcher.clone();
        if options.fuse_nodes.is_empty() {
            return Ok(());
        }
        while !self.supervisors().iter().all(|supervisor| supervisor.is_running()) {
            watcher.tick().await;
        }
        self.disk_agents()?
            .wait_until_ready(options.agent_requirements, options.start)
            .await?;
        for node in &options.fuse_nodes {
            self.set_disk_faults(node, &[]).await?;
        }
        Ok(())
    }

    fn disk_agents(&self) -> Result<&NodeAgents, InfraError> {
        self.agents
            .get()
            .ok_or_else(|| unsupported("inject disk faults without the node agents"))
    }

    /// Makes the volume read-only again whenever the node's containers are replaced.
    async fn keep_read_only(self: Arc<Self>, node: NodeName) {
        while let Ok(change) = self.wait_for_replacement(&node).await {
            tracing::debug!("{node}: {change}; making its volume read-only again");
            // If the fault ends with the container, give the engine time to revert it first.
            tokio::time::sleep(REMOUNT_DELAY).await;
            while let Err(error) = self.remount(&node, true).await {
                tracing::debug!("cannot make the volume of {node} read-only yet: {error}");
                tokio::time::sleep(REMOUNT_DELAY).await;
            }
        }
    }

    async fn remount(&self, name: &NodeName, read_only: bool) -> Result<(), InfraError> {
        let node = self.node(name)?;
        let (Some(agents), Some(volume)) = (self.agents.get(), node.spec.volumes.first()) else {
            if !read_only {
                return Ok(());
            }
            let message = "cannot make the volume read-only: no node agents are running, or the node has no volume";
            return Err(InfraError::new(InfraCode::Unsupported, message).on_node(name));
        };
        if !read_only {
            agents.remount(name, &volume_path(volume), false).await?;
            return node.set_all(SupervisorRequest::MarkReadOnly(false)).await;
        }
        // Killing the processes closes all files that are open for writing.
        for request in [SupervisorRequest::Kill, SupervisorRequest::MarkReadOnly(true)] {
            node.request_all(request).await?;
        }
        agents.remount(name, &volume_path(volume), true).await?;
        node.start().await
    }
}
