//! The backend for a network whose groups are in several clusters.
//!
//! Each cluster has a [`Kubernetes`] backend of its own, with its own namespace and reaper. A peer port that another
//! cluster dials gets a NodePort Service, and the dialing pod's link proxy connects to that. So link faults work across
//! clusters as they do within one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;

use futures::future::{join_all, try_join_all};
use itertools::Itertools as _;
use tokio::sync::mpsc;
use trialnet_engine::backend::{Deployer, NodeOps, Teardown, async_trait};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::sync::lock;
use trialnet_model::{AgentRequirements, NodeName};

use crate::managed::Kubernetes;
use crate::router::Router;
use crate::run::{KubernetesOptions, in_context};

/// The backend that deploys each node in the cluster that its group names.
pub struct Clusters {
    members: Vec<Member>,
    /// The index in `members` of each node's cluster.
    indices: BTreeMap<NodeName, usize>,
    /// The links between nodes in different clusters.
    crossing: Mutex<Vec<LinkId>>,
}

struct Member {
    /// The kubeconfig context; `None` for the cluster that the command line or `[backend.kubernetes]` selects.
    context: Option<String>,
    backend: Kubernetes,
    /// For each cluster but the first, its directory inside the run directory.
    directory: Option<std::path::PathBuf>,
}

impl Clusters {
    /// Creates a backend for `nodes`, which the settings in `options` assign to contexts. The first node's cluster also
    /// runs the setup jobs.
    #[must_use]
    pub fn new(options: &KubernetesOptions, nodes: &[NodeName], records: &mpsc::UnboundedSender<Record>) -> Self {
        let context_of = |node: &NodeName| options.settings.contexts.get(node).cloned();
        let contexts: Vec<Option<String>> = nodes.iter().map(context_of).unique().collect();
        let index_of = |node: &NodeName| contexts.iter().position(|context| *context == context_of(node));
        let member = |(index, context): (usize, &Option<String>)| {
            let mut options = options.clone();
            if context.is_some() {
                let flags = &mut options.flags;
                (flags.context, flags.cluster, flags.create) = (context.clone(), None, false);
            }
            let directory = (index > 0).then(|| options.run_dir.join(format!("cluster-{}", index + 1)));
            if let Some(directory) = &directory {
                options.run_id = format!("{}-{}", options.run_id, index + 1);
                options.run_dir.clone_from(directory);
            }
            Member {
                context: context.clone(),
                backend: Kubernetes::new(options, records.clone()),
                directory,
            }
        };
        Self {
            members: contexts.iter().enumerate().map(member).collect(),
            indices: (nodes.iter().filter_map(|node| Some((node.clone(), index_of(node)?)))).collect(),
            crossing: Mutex::default(),
        }
    }

    fn index_of(&self, node: &str) -> usize {
        self.indices.get(node).copied().unwrap_or(0)
    }

    /// Returns the specs of the nodes in the cluster with this index.
    fn specs_in(&self, index: usize, specs: &[NodeSpec]) -> Vec<NodeSpec> {
        let own = specs.iter().filter(|spec| self.index_of(&spec.name) == index);
        own.cloned().collect()
    }

    /// Runs `operation` on all clusters at once. An error names the context of its cluster.
    async fn on_each<'a, T, Done>(
        &'a self,
        operation: impl Fn(usize, &'a Kubernetes) -> Done,
    ) -> Result<Vec<T>, InfraError>
    where
        Done: Future<Output = Result<T, InfraError>>,
    {
        let mut pending = Vec::new();
        for (index, Member { context, backend, .. }) in self.members.iter().enumerate() {
            let done = operation(index, backend);
            pending.push(async move { done.await.map_err(|error| in_context(error, context.as_deref())) });
        }
        try_join_all(pending).await
    }
}

#[async_trait]
impl Deployer for Clusters {
    fn run_dir(&self) -> Option<&Path> {
        self.members.first()?.backend.run_dir()
    }

    async fn prepare_environment(&self) -> Result<(), InfraError> {
        for directory in self.members.iter().filter_map(|member| member.directory.as_ref()) {
            // Each cluster has its own objects and events, but the logs of all nodes are in one directory.
            let created = fs_err::create_dir_all(directory.with_file_name("logs"))
                .and_then(|()| fs_err::create_dir(directory))
                .and_then(|()| fs_err::os::unix::fs::symlink("../logs", directory.join("logs")));
            created.context(InfraCode::RunDirectory, "cannot create a cluster's directory")?;
        }
        self.on_each(|_, cluster| cluster.prepare_environment()).await.map(drop)
    }

    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let crosses = |link: &&LinkId| self.index_of(&link.from) != self.index_of(&link.to);
        *lock(&self.crossing) = links.iter().filter(crosses).cloned().collect();
        // The addresses inside the pods do not depend on the cluster.
        let mut reserved = self.on_each(|_, cluster| cluster.reserve(requests, links)).await?;
        Ok(reserved.swap_remove(0))
    }

    async fn run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        let member = &self.members[job.node.as_ref().map_or(0, |node| self.index_of(node))];
        let output = member.backend.run_job(job).await;
        output.map_err(|error| in_context(error, member.context.as_deref()))
    }

    async fn prepare_replacements(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        for (index, member) in self.members.iter().enumerate() {
            member
                .backend
                .prepare_replacements(&self.specs_in(index, specs))
                .await?;
        }
        Ok(())
    }

    fn namespace(&self) -> &str {
        self.members[0].backend.namespace()
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<NodeOps, InfraError> {
        let crossing = lock(&self.crossing).clone();
        let exposed = self.on_each(|index, cluster| {
            let mut ports: BTreeMap<NodeName, BTreeSet<String>> = BTreeMap::new();
            for link in crossing.iter().filter(|link| self.index_of(&link.to) == index) {
                ports.entry(link.to.clone()).or_default().insert(link.port.clone());
            }
            cluster.expose(ports)
        });
        let exposed = exposed.await?;
        let backends = self.on_each(|index, cluster| {
            let remote = exposed.iter().enumerate().filter(|(other, _)| *other != index);
            remote.for_each(|(_, nodes)| cluster.add_remote_nodes(nodes));
            let own = self.specs_in(index, specs);
            async move { cluster.apply(&own).await }
        });
        Ok(Router::combine(backends.await?, self.indices.clone()))
    }

    async fn prepare_agents(&self, requirements: AgentRequirements) -> Result<(), InfraError> {
        self.on_each(|_, cluster| cluster.prepare_agents(requirements))
            .await
            .map(drop)
    }

    fn pending_reason(&self) -> String {
        let describe = |Member { context, backend, .. }: &Member| {
            let context = context.as_deref().unwrap_or("the default cluster");
            format!("in {context}, {}", backend.pending_reason())
        };
        self.members.iter().map(describe).join("; ")
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        let checked = self.on_each(|_, cluster| async move { cluster.exhausted_resource().await.map_or(Ok(()), Err) });
        checked.await.err()
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        let removals = self.members.iter().map(|member| member.backend.destroy(teardown));
        let left = join_all(removals.collect_vec()).await.into_iter().zip(&self.members);
        let describe = |(left, member): (Vec<String>, &Member)| {
            let prefix = (member.context.as_ref()).map_or_else(String::new, |context| format!("context {context}: "));
            Vec::from_iter(left.iter().map(|resource| format!("{prefix}{resource}")))
        };
        left.flat_map(describe).collect()
    }
}
