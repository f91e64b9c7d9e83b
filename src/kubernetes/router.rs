//! Combines the operations of several backends, each of which has some of a network's nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::future::{join_all, try_join_all};
use itertools::Itertools as _;
use trialnet_agent::net::proxy::unknown_link;
use trialnet_chain::rpc::endpoint::Endpoint;
use trialnet_engine::backend::{
    Clocks, ClusterFaults, Disks, Dns, KubeNodeDisruption, LinkState, Links, Mounts, NodeOps, Nodes, Objects, Pods,
    ProcessOp, Stressors, Volumes, async_trait,
};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::{DiskActivity, DiskCommand, DiskFault, DiskOperation, DiskSample};
use trialnet_model::fault::dns::{DnsFault, DnsResult};
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, ProbeBurst};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::kubernetes::objects::Change;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::process::{KubeNodeEvidence, NodeState, ProcessUsage, Replacement, StressEvidence};
use trialnet_model::record::traffic::Traffic;
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName, Removal, Stress};

/// Passes each operation on a node to the backend that has the node.
pub(crate) struct Router {
    /// The first backend also performs the operations that concern no node.
    backends: Vec<NodeOps>,
    /// The index of each node's backend; 0 for a node that is not listed.
    indices: BTreeMap<NodeName, usize>,
    /// The index of the backend that has each deployed group's objects.
    groups: BTreeMap<String, usize>,
    /// The indices of the backends whose cluster nodes each fault has disrupted, by fault ID.
    kube_node_faults: Mutex<BTreeMap<String, Vec<usize>>>,
}

impl Router {
    /// Returns the operations on the nodes of all `backends`, which must not be empty. A link belongs to the backend of
    /// the node that dials it.
    pub(crate) fn combine(
        backends: Vec<NodeOps>,
        indices: BTreeMap<NodeName, usize>,
        groups: BTreeMap<String, usize>,
    ) -> NodeOps {
        let this = Arc::new(Self {
            backends,
            indices,
            groups,
            kube_node_faults: Mutex::default(),
        });
        NodeOps {
            nodes: this.clone(),
            links: this.clone(),
            volumes: Some(this.clone()),
            mounts: Some(this.clone()),
            stressors: Some(this.clone()),
            disks: Some(this.clone()),
            clocks: Some(this.clone()),
            dns: Some(this.clone()),
            pods: Some(this.clone()),
            cluster: Some(this.clone()),
            objects: Some(this),
        }
    }

    /// Returns the clusters in which a fault has disrupted cluster nodes. An unknown fault is left to the first one.
    fn clusters_of(&self, fault: &str) -> Result<Vec<&dyn ClusterFaults>, InfraError> {
        let indices = lock(&self.kube_node_faults)
            .get(fault)
            .cloned()
            .unwrap_or_else(|| vec![0]);
        indices
            .into_iter()
            .map(|index| self.backends[index].cluster())
            .collect()
    }

    fn index_of(&self, node: &str) -> usize {
        self.indices.get(node).copied().unwrap_or(0)
    }

    fn of(&self, node: &str) -> &NodeOps {
        &self.backends[self.index_of(node)]
    }
}

#[async_trait]
impl Nodes for Router {
    async fn control(&self, node: &str, op: ProcessOp<'_>) -> Result<(), InfraError> {
        self.of(node).nodes.control(node, op).await
    }

    async fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        self.of(node).nodes.state(node).await
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        self.of(node).nodes.endpoint(node, port)
    }

    fn domain(&self) -> Option<String> {
        self.backends[0].nodes.domain()
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        self.of(node).nodes.log(node, component)
    }

    async fn sync_logs(&self, node: &str) -> Result<(), InfraError> {
        self.of(node).nodes.sync_logs(node).await
    }

    async fn exec(&self, node: &str, component: &str, exec: &Exec) -> Result<ExecOutput, InfraError> {
        self.of(node).nodes.exec(node, component, exec).await
    }

    async fn exec_on_host(&self, exec: &Exec, directory: &Path) -> Result<ExecOutput, InfraError> {
        self.backends[0].nodes.exec_on_host(exec, directory).await
    }

    async fn measure_processes(&self) -> BTreeMap<NodeName, ProcessUsage> {
        let measurements = self.backends.iter().map(|backend| backend.nodes.measure_processes());
        join_all(measurements.collect_vec())
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn measure_data(&self) -> BTreeMap<NodeName, u64> {
        let measurements = self.backends.iter().map(|backend| backend.nodes.measure_data());
        join_all(measurements.collect_vec())
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    async fn renew_leases(&self) -> Result<(), InfraError> {
        let renewals = self.backends.iter().map(|backend| backend.nodes.renew_leases());
        join_all(renewals.collect_vec()).await.into_iter().collect()
    }
}

#[async_trait]
impl Links for Router {
    async fn set_links(&self, state: &LinkState) -> Result<(), InfraError> {
        // Update every backend even if one fails, so that the others do not keep a fault.
        let updates = self.backends.iter().map(|backend| backend.links.set_links(state));
        join_all(updates.collect_vec()).await.into_iter().collect()
    }

    async fn probe_links(&self, links: &[LinkId], options: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        let by_backend = links
            .iter()
            .cloned()
            .into_group_map_by(|link| self.index_of(&link.from));
        let probes =
            (by_backend.iter()).map(|(index, own)| self.backends[*index].links.probe_links(own, options.clone()));
        let evidence = try_join_all(probes.collect_vec()).await?.into_iter().flatten();
        order_evidence(links, evidence)
    }

    async fn probe_packets(
        &self,
        pairs: &[(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> Result<Vec<PacketEvidence>, InfraError> {
        let by_backend = pairs.iter().cloned().into_group_map_by(|(from, _)| self.index_of(from));
        let probes = by_backend
            .iter()
            .map(|(index, own)| self.backends[*index].links.probe_packets(own, burst));
        let evidence = try_join_all(probes.collect_vec()).await?.concat();
        let find = |(from, to): &(NodeName, NodeName)| {
            let found = evidence.iter().find(|probed| probed.from == *from && probed.to == *to);
            found
                .cloned()
                .ok_or_else(|| InfraError::new(InfraCode::Internal, format!("{from} sent no probe to {to}")))
        };
        pairs.iter().map(find).collect()
    }

    async fn probe_traffic(&self, nodes: &[NodeName]) -> Result<Option<Traffic>, InfraError> {
        let probes = self.backends.iter().map(|backend| backend.links.probe_traffic(nodes));
        let mut all = Traffic::default();
        for traffic in try_join_all(probes.collect_vec()).await? {
            let Some(traffic) = traffic else { return Ok(None) };
            all.proxied.extend(traffic.proxied);
            all.bypasses.extend(traffic.bypasses);
        }
        Ok(Some(all))
    }
}

/// Returns the `evidence` for each of `links`, in their order. A link may be listed more than once.
pub(crate) fn order_evidence(
    links: &[LinkId],
    evidence: impl Iterator<Item = LinkEvidence>,
) -> Result<Vec<LinkEvidence>, InfraError> {
    let mut by_link = evidence.into_group_map_by(|evidence| evidence.link.clone());
    let take = |link: &LinkId| {
        let evidence = by_link.get_mut(link).and_then(Vec::pop);
        evidence.ok_or_else(|| unknown_link(link))
    };
    links.iter().map(take).collect()
}

#[async_trait]
impl Volumes for Router {
    async fn wipe(&self, node: &str, keep: &[String]) -> Result<(), InfraError> {
        self.of(node).volumes()?.wipe(node, keep).await
    }

    async fn corrupt(&self, node: &str, damages: &[Damage]) -> Result<(), InfraError> {
        self.of(node).volumes()?.corrupt(node, damages).await
    }

    async fn copy(&self, node: &str, op: &SnapshotOp) -> Result<(), InfraError> {
        self.of(node).volumes()?.copy(node, op).await
    }

    async fn read(&self, node: &str, file: &str) -> Result<String, InfraError> {
        self.of(node).volumes()?.read(node, file).await
    }

    async fn digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        self.of(node).volumes()?.digests(node, pattern).await
    }
}

#[async_trait]
impl Stressors for Router {
    async fn set_stressors(&self, node: &str, stressors: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        self.of(node).stressors()?.set_stressors(node, stressors).await
    }

    async fn probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        self.of(node).stressors()?.probe_stress(node, fault).await
    }
}

#[async_trait]
impl Pods for Router {
    async fn remove_pod(&self, node: &str, removal: Removal) -> Result<(), InfraError> {
        self.of(node).pods()?.remove_pod(node, removal).await
    }

    async fn wait_for_replacement(&self, node: &str) -> Result<Replacement, InfraError> {
        self.of(node).pods()?.wait_for_replacement(node).await
    }
}

#[async_trait]
impl Clocks for Router {
    async fn set_clock(&self, node: &str, skew: ClockSkew) -> Result<(), InfraError> {
        self.of(node).clocks()?.set_clock(node, skew).await
    }
}

#[async_trait]
impl Mounts for Router {
    async fn set_read_only(&self, node: &str, read_only: bool) -> Result<(), InfraError> {
        self.of(node).mounts()?.set_read_only(node, read_only).await
    }

    async fn probe_volume(&self, node: &str) -> Result<Vec<VolumeEvidence>, InfraError> {
        self.of(node).mounts()?.probe_volume(node).await
    }
}

#[async_trait]
impl Disks for Router {
    async fn set_disk_faults(&self, node: &str, faults: &[DiskFault]) -> Result<(), InfraError> {
        self.of(node).disks()?.set_disk_faults(node, faults).await
    }

    async fn control_disk(&self, node: &str, command: DiskCommand) -> Result<(), InfraError> {
        self.of(node).disks()?.control_disk(node, command).await
    }

    async fn disk_activity(&self, node: &str) -> Result<DiskActivity, InfraError> {
        self.of(node).disks()?.disk_activity(node).await
    }

    async fn probe_disk(&self, node: &str, operation: DiskOperation) -> Result<DiskSample, InfraError> {
        self.of(node).disks()?.probe_disk(node, operation).await
    }

    async fn write_markers(&self, node: &str) -> Result<(), InfraError> {
        self.of(node).disks()?.write_markers(node).await
    }
}

#[async_trait]
impl Dns for Router {
    async fn set_dns_fault(&self, node: &str, fault: Option<&DnsFault>) -> Result<(), InfraError> {
        self.of(node).dns()?.set_dns_fault(node, fault).await
    }

    async fn probe_dns(&self, node: &str, name: &str) -> Result<DnsResult, InfraError> {
        self.of(node).dns()?.probe_dns(node, name).await
    }
}

#[async_trait]
impl ClusterFaults for Router {
    async fn disrupt_kube_nodes(
        &self,
        fault: &str,
        nodes: &[NodeName],
        disruption: KubeNodeDisruption,
    ) -> Result<(), InfraError> {
        let by_backend = nodes.iter().cloned().into_group_map_by(|node| self.index_of(node));
        lock(&self.kube_node_faults).insert(fault.to_owned(), by_backend.keys().copied().sorted().collect());
        let mut injections = Vec::new();
        for (index, own) in &by_backend {
            injections.push(
                self.backends[*index]
                    .cluster()?
                    .disrupt_kube_nodes(fault, own, disruption),
            );
        }
        // A cancelled injection could take effect after its revert.
        join_all(injections).await.into_iter().collect()
    }

    async fn probe_kube_nodes(&self, fault: &str) -> Result<Vec<KubeNodeEvidence>, InfraError> {
        let probes = self
            .clusters_of(fault)?
            .into_iter()
            .map(|cluster| cluster.probe_kube_nodes(fault));
        Ok(try_join_all(probes.collect_vec()).await?.concat())
    }

    async fn restore_kube_nodes(&self, fault: &str) -> Result<(), InfraError> {
        let reverts = self
            .clusters_of(fault)?
            .into_iter()
            .map(|cluster| cluster.restore_kube_nodes(fault));
        join_all(reverts.collect_vec()).await.into_iter().collect()
    }

    async fn pause_api_server(&self, duration: Ms) -> Result<(), InfraError> {
        let clusters = self.backends.iter().filter_map(|backend| backend.cluster.as_ref());
        let pauses = clusters.map(|cluster| cluster.pause_api_server(duration));
        join_all(pauses.collect_vec()).await.into_iter().collect()
    }
}

#[async_trait]
impl Objects for Router {
    fn of_group(&self, group: &str) -> Option<&dyn Objects> {
        self.backends[*self.groups.get(group)?].objects.as_deref()
    }

    async fn read(&self, object: &str) -> Result<Option<serde_json::Value>, InfraError> {
        self.backends[0].objects(None)?.read(object).await
    }

    async fn change(&self, change: &Change) -> Result<(), InfraError> {
        self.backends[0].objects(None)?.change(change).await
    }

    fn set_replacing(&self, nodes: &[NodeName], is_replacing: bool) {
        for (index, own) in nodes.iter().cloned().into_group_map_by(|node| self.index_of(node)) {
            if let Some(objects) = &self.backends[index].objects {
                objects.set_replacing(&own, is_replacing);
            }
        }
    }
}
