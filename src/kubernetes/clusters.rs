//! The backend for a network whose groups are in several clusters.
//!
//! Each cluster has a [`Kubernetes`] backend of its own, with its own namespace and reaper. Every cluster sees the
//! whole network: a relay pod represents each node of another cluster, and forwards to its NodePorts. A connection
//! between clusters passes one relay, in the cluster of the node that dials, and link faults act on that first segment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use itertools::Itertools as _;
use tokio::sync::mpsc;
use trialnet_backend::{BoxFuture, Deployer, Namespace, NodeOps, Observer, Teardown};
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::kubernetes::placement::Placement;
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{Action, GroupName, NodeName, NodePorts, Plan, ScenarioPlan};
use trialnet_rpc::endpoint::Dialer;
use trialnet_tasks::{join_all, try_join_all};

use crate::attach::Attached;
use crate::lifecycle::kube_nodes::KubeNodeDemand;
use crate::managed::{Kubernetes, PortsByNode};
use crate::router::Router;
use crate::run::{KubernetesOptions, in_context};

/// Creates the backend for one `network` of a `scenario`, without starting anything. It sends its records to `records`.
#[must_use]
pub fn create_deployer(
    scenario: &ScenarioPlan,
    network: &Plan,
    mut options: KubernetesOptions,
    records: mpsc::UnboundedSender<Record>,
) -> Arc<dyn Deployer> {
    if let Some(attach) = &network.network.attach {
        return Arc::new(Attached::new(options, attach.clone(), records));
    }
    for (network, run) in scenario.networks().iter().zip(options.related_runs.clone()) {
        let further = 1..Placement { scenario, network }.contexts().len();
        options
            .related_runs
            .extend(further.map(|index| member_run_id(&run, index)));
    }
    let placement = Placement { scenario, network };
    match placement.contexts()[..] {
        [context] => Arc::new(Kubernetes::new(options_in(context, placement, options), records)),
        _ => Arc::new(Clusters::new(placement, &options, &records)),
    }
}

/// Returns the run ID of a network's part in the cluster with this index, which is not the first.
fn member_run_id(run: &str, index: usize) -> String {
    format!("{run}-{}", index + 1)
}

/// Narrows a network's `options` to its part in one cluster.
fn options_in(context: Option<&str>, placement: Placement<'_>, mut options: KubernetesOptions) -> KubernetesOptions {
    if let Some(context) = context {
        options.flags.context = Some(context.to_owned());
        options.flags.cluster = None;
        options.flags.create = false;
    }
    let is_here = |node: &NodeName| placement.context_of(node) == context;
    options
        .settings
        .deployed
        .retain(|group| group.nodes.iter().all(is_here));
    options.dedicated.retain(is_here);
    let pauses_api_servers = placement
        .network
        .steps
        .iter()
        .any(|step| matches!(step.action, Action::ApiOutage(_)));
    options.outages &= pauses_api_servers || !options.dedicated.is_empty();
    options.fuse_nodes.retain(is_here);
    options.kube_node_demand = kube_node_demand(placement, context);
    options
}

/// Returns the scenario's demand for dedicated cluster nodes in a context, as the network of `own` sees it.
fn kube_node_demand(own: Placement<'_>, context: Option<&str>) -> KubeNodeDemand {
    let mut demand = KubeNodeDemand::default();
    for network in own.scenario.networks() {
        let placement = Placement { network, ..own };
        if !placement.contexts().contains(&context) {
            continue;
        }
        let mut targets = network.dedicated_nodes();
        targets.retain(|node| placement.context_of(node) == context);
        if network.network_name() == own.network.network_name() {
            demand.own = demand.total..demand.total + targets.len();
        }
        demand.total += targets.len();
        demand.has_other_pods |= network.target_names().count() > targets.len() || placement.contexts().len() > 1;
    }
    demand
}

/// The backend that deploys each node in the cluster that its group names.
struct Clusters {
    /// The first also runs the services, the observer, and the setup jobs that belong to no node.
    members: Vec<Member>,
    /// The index in `members` of each node's cluster.
    indices: BTreeMap<NodeName, usize>,
    /// The index in `members` of each deployed group's cluster.
    groups: BTreeMap<GroupName, usize>,
    /// Whether other clusters need more than the peer ports that they dial.
    exposes_all_ports: bool,
    /// The ports that other clusters must reach.
    exposed_ports: Mutex<PortsByNode>,
}

struct Member {
    /// The kubeconfig context; `None` for the cluster that the command line or `[backend.kubernetes]` selects.
    context: Option<String>,
    backend: Kubernetes,
    /// For each cluster but the first, its directory inside the run directory.
    directory: Option<std::path::PathBuf>,
}

impl Clusters {
    fn new(placement: Placement<'_>, options: &KubernetesOptions, records: &mpsc::UnboundedSender<Record>) -> Self {
        let contexts = placement.contexts();
        let mut members = Vec::new();
        let mut indices = BTreeMap::new();
        let mut groups = BTreeMap::new();
        for (index, &context) in contexts.iter().enumerate() {
            for node in placement.network.target_names() {
                if placement.context_of(node) == context {
                    indices.insert(node.clone(), index);
                }
            }
            for group in &options.settings.deployed {
                if let Some(node) = group.nodes.first()
                    && placement.context_of(node) == context
                {
                    groups.insert(group.name.clone(), index);
                }
            }
            let mut options = options_in(context, placement, options.clone());
            let directory = (index > 0).then(|| options.run_dir.join(format!("cluster-{}", index + 1)));
            if let Some(directory) = &directory {
                options.run_id = member_run_id(&options.run_id, index);
                options.run_dir.clone_from(directory);
            }
            members.push(Member {
                context: context.map(str::to_owned),
                backend: Kubernetes::new(options, records.clone()),
                directory,
            });
        }
        Self {
            members,
            indices,
            groups,
            exposes_all_ports: placement.required_node_ports() == NodePorts::All,
            exposed_ports: Mutex::default(),
        }
    }

    fn index_of(&self, node: &NodeName) -> usize {
        self.indices.get(node).copied().unwrap_or(0)
    }

    /// Returns the specs of the nodes in the cluster with this index.
    fn specs_in(&self, index: usize, specs: &[NodeSpec]) -> Vec<NodeSpec> {
        let own = specs.iter().filter(|spec| self.index_of(&spec.name) == index);
        own.cloned().collect()
    }

    /// Runs `operation` on all clusters at once. An error names the context of its cluster.
    async fn on_each<'a, T: Send, Done>(
        &'a self,
        operation: impl Fn(usize, &'a Kubernetes) -> Done,
    ) -> Result<Vec<T>, InfraError>
    where
        Done: Future<Output = Result<T, InfraError>> + Send,
    {
        let mut pending = Vec::new();
        for (index, Member { context, backend, .. }) in self.members.iter().enumerate() {
            let done = operation(index, backend);
            pending.push(async move { done.await.map_err(|error| in_context(error, context.as_deref())) });
        }
        try_join_all(pending).await
    }
}

/// Creates a cluster's `directory`. Each cluster has its own objects and events, but the logs of all nodes are in one
/// directory.
fn create_cluster_directory(directory: &Path) -> std::io::Result<()> {
    fs_err::create_dir_all(directory.with_file_name("logs"))?;
    fs_err::create_dir(directory)?;
    fs_err::os::unix::fs::symlink("../logs", directory.join("logs"))
}

impl Deployer for Clusters {
    fn run_dir(&self) -> Option<&Path> {
        self.members.first()?.backend.run_dir()
    }

    fn prepare_environment(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            for directory in self.members.iter().filter_map(|member| member.directory.as_ref()) {
                create_cluster_directory(directory)
                    .context(InfraCode::RunDirectory, "cannot create a cluster's directory")?;
            }
            self.on_each(|_, cluster| cluster.prepare_environment()).await.map(drop)
        })
    }

    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            let reserved = self.on_each(|_, cluster| cluster.reserve(requests, links)).await?;
            // Nodes without link proxies use the IP addresses of Services, which differ between the clusters.
            let mut addresses = reserved[0].clone();
            for (link, address) in &mut addresses.links {
                *address = reserved[self.index_of(&link.from)].links[link];
            }
            let crossing = links
                .iter()
                .filter(|link| self.index_of(&link.from) != self.index_of(&link.to));
            let dialed: BTreeSet<_> = crossing.map(|link| (&link.to, &link.port)).collect();
            for (name, node) in &mut addresses.nodes {
                node.clone_from(&reserved[self.index_of(name)].nodes[name]);
                let mut ports = node.ports.clone();
                ports.retain(|port, _| self.exposes_all_ports || dialed.contains(&(name, port)));
                lock(&self.exposed_ports).insert(name.clone(), ports);
            }
            Ok(addresses)
        })
    }

    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move {
            let member = &self.members[job.node.as_ref().map_or(0, |node| self.index_of(node))];
            let output = member.backend.run_job(job).await;
            output.map_err(|error| in_context(error, member.context.as_deref()))
        })
    }

    fn prepare_replacements<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            for (index, member) in self.members.iter().enumerate() {
                member
                    .backend
                    .prepare_replacements(&self.specs_in(index, specs))
                    .await?;
            }
            Ok(())
        })
    }

    fn namespace_of(&self, group: Option<&str>) -> Option<&dyn Namespace> {
        let index = group.and_then(|group| self.groups.get(group));
        Some(&self.members[index.copied().unwrap_or(0)].backend)
    }

    fn add_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        self.members[0].backend.add_observer(observer)
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move {
            let exposed = self.on_each(|index, cluster| {
                let mut ports = lock(&self.exposed_ports).clone();
                ports.retain(|node, _| self.index_of(node) == index);
                async move { cluster.expose(&ports).await }
            });
            let exposed = exposed.await?;
            let backends = self.on_each(|index, cluster| {
                let mut remote = exposed.clone();
                remote.remove(index);
                cluster.set_remote_clusters(remote);
                let own = self.specs_in(index, specs);
                async move { cluster.apply(&own).await }
            });
            Ok(Router::combine(
                backends.await?,
                self.indices.clone(),
                self.groups.clone(),
            ))
        })
    }

    fn prepare_sent_step<'a>(&'a self, initial: &'a Plan, plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let prepared = self.on_each(|_, cluster| cluster.prepare_sent_step(initial, plan));
            prepared.await.map(drop)
        })
    }

    fn pending_reason(&self) -> String {
        let mut reasons = Vec::new();
        for Member { context, backend, .. } in &self.members {
            let context = context.as_deref().unwrap_or("the default cluster");
            reasons.push(format!("in {context}, {}", backend.pending_reason()));
        }
        reasons.join("; ")
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move {
            let checked =
                self.on_each(|_, cluster| async move { cluster.exhausted_resource().await.map_or(Ok(()), Err) });
            checked.await.err()
        })
    }

    fn check_connections(&self, has_failed: bool) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            self.on_each(|_, cluster| cluster.check_connections(has_failed))
                .await
                .map(drop)
        })
    }

    fn destroy(&self, teardown: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let removals = self.members.iter().map(|member| member.backend.destroy(teardown));
            let results = join_all(removals.collect_vec()).await;
            let mut left = Vec::new();
            for (member, resources) in self.members.iter().zip(results) {
                let prefix = member
                    .context
                    .as_ref()
                    .map_or_default(|context| format!("context {context}: "));
                left.extend(resources.iter().map(|resource| format!("{prefix}{resource}")));
            }
            left
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a network with one node in each of `contexts`. Cluster node faults target the first.
    fn network(name: &str, contexts: &[&str]) -> Plan {
        let mut plan = trialnet_samples::plan("devnode", contexts.len(), 0);
        plan.network_name = Some(name.to_owned());
        for (node, context) in plan.network.nodes.iter().zip(contexts) {
            plan.kubernetes
                .contexts
                .insert(node.name.clone(), (*context).to_owned());
        }
        plan.network
            .preparation
            .kube_nodes
            .insert(plan.network.nodes[0].name.clone());
        plan
    }

    fn placement(scenario: &ScenarioPlan, index: usize) -> Placement<'_> {
        Placement {
            scenario,
            network: &scenario.networks()[index],
        }
    }

    #[test]
    fn a_service_reaches_all_ports_of_every_network_from_the_primary_cluster() {
        let mut scenario = ScenarioPlan::combine(vec![network("hub", &["east"]), network("zone", &["west"])]).unwrap();
        assert_eq!(placement(&scenario, 1).required_node_ports(), NodePorts::None);
        assert_eq!(placement(&scenario, 1).contexts(), [Some("west")]);
        scenario.networks_mut()[1]
            .services
            .push(trialnet_model::plan::service::Service {
                name: "relayer".into(),
                ..Default::default()
            });
        assert_eq!(placement(&scenario, 1).required_node_ports(), NodePorts::All);
        assert_eq!(placement(&scenario, 0).contexts(), [Some("east")]);
        assert_eq!(placement(&scenario, 1).contexts(), [Some("east"), Some("west")]);
        assert_eq!(placement(&scenario, 1).context_of("relayer"), Some("east"));
    }

    #[test]
    fn networks_never_share_a_reserved_cluster_node() {
        let networks = vec![
            network("hub", &["east"]),
            network("far", &["west"]),
            network("zone", &["east", "west"]),
        ];
        let scenario = ScenarioPlan::combine(networks).unwrap();
        let reserved = ["a", "b", "c"].map(str::to_owned);
        for (index, own) in [&["a", "c"][..], &[], &["b"]].into_iter().enumerate() {
            let demand = kube_node_demand(placement(&scenario, index), Some("east"));
            assert_eq!((demand.total, demand.has_other_pods), (2, true));
            assert_eq!(demand.divide(reserved.to_vec()).own, own);
        }
    }
}
