//! Faults on the files, mounts and resources of a deployed node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::supervise::protocol::SupervisorRequest;
use trialnet_engine::backend::{Clocks, Disks, Mounts, Pods, Stressors, Volumes, async_trait, unsupported};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskFault, DiskOperation, DiskSample};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::record::process::StressEvidence;
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, Stress};

use super::network::Network;
use crate::faults::agents::NodeAgents;
use crate::objects::pod::volume_path;
use crate::run::Environment;

/// Delay before making a volume read-only again, after its container was replaced or an attempt failed.
const REMOUNT_DELAY: Duration = Duration::from_secs(1);

/// All containers of a pod mount the same volumes, so one supervisor handles each request.
#[async_trait]
impl Volumes for Network {
    async fn wipe(&self, node: &str, keep: &[String]) -> Result<(), InfraError> {
        let request = SupervisorRequest::Wipe(keep.to_vec());
        self.node(node)?.first().request(request).await
    }

    async fn corrupt(&self, node: &str, damages: &[Damage]) -> Result<(), InfraError> {
        let request = SupervisorRequest::Corrupt(damages.to_vec());
        self.node(node)?.first().request(request).await
    }

    async fn copy(&self, node: &str, op: &SnapshotOp) -> Result<(), InfraError> {
        let request = SupervisorRequest::Copy(op.clone());
        self.node(node)?.first().request(request).await
    }

    async fn read(&self, node: &str, file: &str) -> Result<String, InfraError> {
        let request = SupervisorRequest::Read(file.to_owned());
        self.node(node)?.first().request(request).await
    }

    async fn digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        let request = SupervisorRequest::Digests(pattern.to_owned());
        self.node(node)?.first().request(request).await
    }
}

#[async_trait]
impl Stressors for Network {
    async fn set_stressors(&self, node: &str, stressors: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        let request = SupervisorRequest::Stress(stressors.clone());
        self.node(node)?.set_all(request).await
    }

    async fn probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        try_join_all(self.node(node)?.supervisors.iter().map(|one| async move {
            let observed = one.request(SupervisorRequest::MeasureStress(fault.to_owned())).await?;
            let component = one.component.name.clone();
            Ok(StressEvidence { component, observed })
        }))
        .await
    }
}

#[async_trait]
impl Clocks for Network {
    async fn set_clock(&self, node: &str, skew: ClockSkew) -> Result<(), InfraError> {
        self.node(node)?.set_all(SupervisorRequest::SkewClock(skew)).await
    }
}

#[async_trait]
impl Disks for Network {
    async fn set_disk_faults(&self, node: &str, faults: &[DiskFault]) -> Result<(), InfraError> {
        let home = volume_path(trialnet_chain::HOME);
        self.disk_agents()?.set_disk(node, home, faults).await
    }

    async fn control_disk(&self, node: &str, command: DiskCommand) -> Result<(), InfraError> {
        self.disk_agents()?.control_disk(node, command).await
    }

    async fn disk_activity(&self, node: &str) -> Result<DiskActivity, InfraError> {
        self.disk_agents()?.disk_activity(node).await
    }

    async fn probe_disk(&self, node: &str, operation: DiskOperation) -> Result<DiskSample, InfraError> {
        self.node(node)?
            .first()
            .request(SupervisorRequest::MeasureDisk(operation))
            .await
    }

    async fn write_markers(&self, node: &str) -> Result<(), InfraError> {
        self.node(node)?.first().request(SupervisorRequest::WriteMarkers).await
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

#[async_trait]
impl Mounts for ReadOnlyMounts {
    async fn set_read_only(&self, node: &str, read_only: bool) -> Result<(), InfraError> {
        lock(&self.remounting).remove(node);
        self.network.remount(node, read_only).await?;
        if read_only {
            let task = (self.network.pods).spawn(Arc::clone(&self.network).keep_read_only(node.to_owned()));
            lock(&self.remounting).insert(node.to_owned(), AbortOnDropHandle::new(task));
        }
        Ok(())
    }

    async fn probe_volume(&self, node: &str) -> Result<Vec<VolumeEvidence>, InfraError> {
        try_join_all(self.network.node(node)?.supervisors.iter().map(|one| async move {
            let observed = one.request(SupervisorRequest::Volume).await?;
            let component = one.component.name.clone();
            Ok(VolumeEvidence { component, observed })
        }))
        .await
    }
}

impl Network {
    /// Has the node agents mount their FUSE file system in the pods that wait for it. Each lease renewal does the same
    /// for containers that start later.
    pub(super) async fn mount_disks(&self, env: &Environment) -> Result<(), InfraError> {
        let (options, mut watcher) = (&env.options, self.pods.watcher.clone());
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

    async fn remount(&self, name: &str, read_only: bool) -> Result<(), InfraError> {
        let node = self.node(name)?;
        let (Some(agents), Some(volume)) = (self.agents.get(), node.spec.volumes.first()) else {
            let message = "cannot make the volume read-only: no node agents are running, or the node has no volume";
            let error = InfraError::new(InfraCode::Unsupported, message).on_node(name);
            return if read_only { Err(error) } else { Ok(()) };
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
