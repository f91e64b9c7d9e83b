//! Combines the operations of several backends, each of which has some of a network's nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use itertools::Itertools as _;
use trialnet_agent::net::proxy::unknown_link;
use trialnet_backend::{
    BoxFuture, Clocks, ClusterFaults, Disks, Dns, KubeNodeDisruption, LinkState, Links, Mounts, NodeOps, Nodes,
    Objects, Pods, ProcessOp, Stressors, Volumes,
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
use trialnet_model::{GroupName, Ms, NodeName, Removal, StepId, Stress};
use trialnet_rpc::endpoint::Endpoint;
use trialnet_tasks::{join_all, try_join_all};

/// Passes each operation on a node to the backend that has the node.
pub(crate) struct Router {
    /// The first backend also performs the operations that concern no node.
    backends: Vec<NodeOps>,
    /// The index of each node's backend; 0 for a node that is not listed.
    indices: BTreeMap<NodeName, usize>,
    /// The index of the backend that has each deployed group's objects.
    groups: BTreeMap<GroupName, usize>,
    /// The indices of the backends whose cluster nodes each fault has disrupted, by fault ID.
    kube_node_faults: Mutex<BTreeMap<String, Vec<usize>>>,
}

impl Router {
    /// Returns the operations on the nodes of all `backends`, which must not be empty. A link belongs to the backend of
    /// the node that dials it.
    pub(crate) fn combine(
        backends: Vec<NodeOps>,
        indices: BTreeMap<NodeName, usize>,
        groups: BTreeMap<GroupName, usize>,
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
            // Validation rejects clients for a network in several clusters.
            clients: None,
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

    fn index_of(&self, node: &NodeName) -> usize {
        self.indices.get(node).copied().unwrap_or(0)
    }

    fn of(&self, node: &NodeName) -> &NodeOps {
        &self.backends[self.index_of(node)]
    }
}

impl Nodes for Router {
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).nodes.control(node, op).await })
    }

    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>> {
        Box::pin(async move { self.of(node).nodes.state(node).await })
    }

    fn executables<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<BTreeSet<String>, InfraError>> {
        self.of(node).nodes.executables(node)
    }

    fn endpoint(&self, node: &NodeName, port: &str) -> Result<Endpoint, InfraError> {
        self.of(node).nodes.endpoint(node, port)
    }

    fn domain(&self) -> Option<String> {
        self.backends[0].nodes.domain()
    }

    fn log(&self, node: &NodeName, component: &str) -> PathBuf {
        self.of(node).nodes.log(node, component)
    }

    fn sync_logs<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).nodes.sync_logs(node).await })
    }

    fn exec<'a>(
        &'a self,
        node: &'a NodeName,
        component: &'a str,
        exec: &'a Exec,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { self.of(node).nodes.exec(node, component, exec).await })
    }

    fn exec_on_host<'a>(
        &'a self,
        exec: &'a Exec,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { self.backends[0].nodes.exec_on_host(exec, directory).await })
    }

    fn measure_processes(&self) -> BoxFuture<'_, BTreeMap<NodeName, ProcessUsage>> {
        Box::pin(async move {
            let measurements = self.backends.iter().map(|backend| backend.nodes.measure_processes());
            join_all(measurements.collect_vec())
                .await
                .into_iter()
                .flatten()
                .collect()
        })
    }

    fn measure_data(&self) -> BoxFuture<'_, BTreeMap<NodeName, u64>> {
        Box::pin(async move {
            let measurements = self.backends.iter().map(|backend| backend.nodes.measure_data());
            join_all(measurements.collect_vec())
                .await
                .into_iter()
                .flatten()
                .collect()
        })
    }

    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            let renewals = self.backends.iter().map(|backend| backend.nodes.renew_leases());
            join_all(renewals.collect_vec()).await.into_iter().collect()
        })
    }
}

impl Links for Router {
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            // Update every backend even if one fails, so that the others do not keep a fault.
            let updates = self.backends.iter().map(|backend| backend.links.set_links(state));
            join_all(updates.collect_vec()).await.into_iter().collect()
        })
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>> {
        Box::pin(async move {
            let by_backend = links
                .iter()
                .cloned()
                .into_group_map_by(|link| self.index_of(&link.from));
            let probes = by_backend
                .iter()
                .map(|(index, own)| self.backends[*index].links.probe_links(own, options.clone()));
            let evidence = try_join_all(probes.collect_vec()).await?.into_iter().flatten();
            order_evidence(links, evidence)
        })
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        Box::pin(async move {
            let by_backend = pairs.iter().cloned().into_group_map_by(|(from, _)| self.index_of(from));
            let probes = by_backend
                .iter()
                .map(|(index, own)| self.backends[*index].links.probe_packets(own, burst));
            let evidence = try_join_all(probes.collect_vec()).await?.concat();
            let mut ordered = Vec::new();
            for (from, to) in pairs {
                let Some(found) = evidence.iter().find(|probed| probed.from == *from && probed.to == *to) else {
                    let message = format!("{from} sent no probe to {to}");
                    return Err(InfraError::new(InfraCode::Internal, message));
                };
                ordered.push(found.clone());
            }
            Ok(ordered)
        })
    }

    fn probe_traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        Box::pin(async move {
            let probes = self.backends.iter().map(|backend| backend.links.probe_traffic(nodes));
            let mut all = Traffic::default();
            for traffic in try_join_all(probes.collect_vec()).await? {
                let Some(traffic) = traffic else { return Ok(None) };
                all.proxied.extend(traffic.proxied);
                all.bypasses.extend(traffic.bypasses);
            }
            Ok(Some(all))
        })
    }
}

/// Returns the `evidence` for each of `links`, in their order. A link may be listed more than once.
pub(crate) fn order_evidence(
    links: &[LinkId],
    evidence: impl Iterator<Item = LinkEvidence>,
) -> Result<Vec<LinkEvidence>, InfraError> {
    let mut by_link = evidence.into_group_map_by(|evidence| evidence.link.clone());
    let mut ordered = Vec::new();
    for link in links {
        let evidence = by_link.get_mut(link).and_then(Vec::pop);
        ordered.push(evidence.ok_or_else(|| unknown_link(link))?);
    }
    Ok(ordered)
}

impl Volumes for Router {
    fn wipe<'a>(&'a self, node: &'a NodeName, keep: &'a [String]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).volumes()?.wipe(node, keep).await })
    }

    fn corrupt<'a>(&'a self, node: &'a NodeName, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).volumes()?.corrupt(node, damages).await })
    }

    fn copy<'a>(&'a self, node: &'a NodeName, op: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).volumes()?.copy(node, op).await })
    }

    fn read<'a>(&'a self, node: &'a NodeName, file: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        Box::pin(async move { self.of(node).volumes()?.read(node, file).await })
    }

    fn digests<'a>(&'a self, node: &'a NodeName, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>> {
        Box::pin(async move { self.of(node).volumes()?.digests(node, pattern).await })
    }
}

impl Stressors for Router {
    fn set_stressors<'a>(
        &'a self,
        node: &'a NodeName,
        stressors: &'a BTreeMap<StepId, Stress>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).stressors()?.set_stressors(node, stressors).await })
    }

    fn probe_stress<'a>(
        &'a self,
        node: &'a NodeName,
        fault: &'a StepId,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>> {
        Box::pin(async move { self.of(node).stressors()?.probe_stress(node, fault).await })
    }
}

impl Pods for Router {
    fn remove_pod<'a>(&'a self, node: &'a NodeName, removal: Removal) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).pods()?.remove_pod(node, removal).await })
    }

    fn wait_for_replacement<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Replacement, InfraError>> {
        Box::pin(async move { self.of(node).pods()?.wait_for_replacement(node).await })
    }
}

impl Clocks for Router {
    fn set_clock<'a>(&'a self, node: &'a NodeName, skew: ClockSkew) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).clocks()?.set_clock(node, skew).await })
    }
}

impl Mounts for Router {
    fn set_read_only<'a>(&'a self, node: &'a NodeName, read_only: bool) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).mounts()?.set_read_only(node, read_only).await })
    }

    fn probe_volume<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, InfraError>> {
        Box::pin(async move { self.of(node).mounts()?.probe_volume(node).await })
    }
}

impl Disks for Router {
    fn set_disk_faults<'a>(
        &'a self,
        node: &'a NodeName,
        faults: &'a [DiskFault],
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).disks()?.set_disk_faults(node, faults).await })
    }

    fn control_disk<'a>(&'a self, node: &'a NodeName, command: DiskCommand) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).disks()?.control_disk(node, command).await })
    }

    fn disk_activity<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<DiskActivity, InfraError>> {
        Box::pin(async move { self.of(node).disks()?.disk_activity(node).await })
    }

    fn probe_disk<'a>(
        &'a self,
        node: &'a NodeName,
        operation: DiskOperation,
    ) -> BoxFuture<'a, Result<DiskSample, InfraError>> {
        Box::pin(async move { self.of(node).disks()?.probe_disk(node, operation).await })
    }

    fn write_markers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).disks()?.write_markers(node).await })
    }
}

impl Dns for Router {
    fn set_dns_fault<'a>(
        &'a self,
        node: &'a NodeName,
        fault: Option<&'a DnsFault>,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.of(node).dns()?.set_dns_fault(node, fault).await })
    }

    fn probe_dns<'a>(&'a self, node: &'a NodeName, name: &'a str) -> BoxFuture<'a, Result<DnsResult, InfraError>> {
        Box::pin(async move { self.of(node).dns()?.probe_dns(node, name).await })
    }
}

impl ClusterFaults for Router {
    fn disrupt_kube_nodes<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        disruption: KubeNodeDisruption,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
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
        })
    }

    fn probe_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<Vec<KubeNodeEvidence>, InfraError>> {
        Box::pin(async move {
            let probes = self
                .clusters_of(fault)?
                .into_iter()
                .map(|cluster| cluster.probe_kube_nodes(fault));
            Ok(try_join_all(probes.collect_vec()).await?.concat())
        })
    }

    fn restore_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let reverts = self
                .clusters_of(fault)?
                .into_iter()
                .map(|cluster| cluster.restore_kube_nodes(fault));
            join_all(reverts.collect_vec()).await.into_iter().collect()
        })
    }

    fn pause_api_server(&self, duration: Ms) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            let clusters = self.backends.iter().filter_map(|backend| backend.cluster.as_ref());
            let pauses = clusters.map(|cluster| cluster.pause_api_server(duration));
            join_all(pauses.collect_vec()).await.into_iter().collect()
        })
    }
}

impl Objects for Router {
    fn of_group(&self, group: &str) -> Option<&dyn Objects> {
        self.backends[*self.groups.get(group)?].objects.as_deref()
    }

    fn read<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Result<Option<serde_json::Value>, InfraError>> {
        Box::pin(async move { self.backends[0].objects(None)?.read(object).await })
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.backends[0].objects(None)?.change(change).await })
    }

    fn set_replacing(&self, nodes: &[NodeName], is_replacing: bool) {
        for (index, own) in nodes.iter().cloned().into_group_map_by(|node| self.index_of(node)) {
            if let Some(objects) = &self.backends[index].objects {
                objects.set_replacing(&own, is_replacing);
            }
        }
    }
}
