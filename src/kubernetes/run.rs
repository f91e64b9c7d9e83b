//! The state that the backends for deployed and for attached pods share: a run's cluster, namespace and pods.

mod created_cluster;
mod isolation;
mod pods;
mod user_objects;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tokio::sync::{OnceCell, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::wire::token::token_digest;
use trialnet_model::definition::spec::{Addresses, NodeSpec};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::Milestone;
use trialnet_model::record::Record;
use trialnet_model::{AgentRequirements, Isolation, Ms, NodeName, Persistence, Provider};

pub use self::created_cluster::CreatedCluster;
pub(crate) use self::pods::RunPods;
pub(crate) use self::user_objects::UserObjects;
pub use self::user_objects::{Owner as PostRenderArgs, post_render};
use crate::api::access::{self, Activity, Feature};
use crate::api::storage::{self, Storage};
use crate::api::watch::{NamespaceView, Pod, PodError, PodWatcher};
use crate::api::{Api, logs};
use crate::credentials::{self, Credentials};
use crate::faults::agents::{LazyAgents, NodeAgents};
use crate::lifecycle::kube_nodes::KubeNodeDemand;
use crate::lifecycle::node_agents::{Agents, Source};
use crate::lifecycle::reaper::{self, Reaper};
use crate::lifecycle::{kube_nodes, lease, node_agents, teardown};
use crate::limit::Limit;
use crate::objects::RunScope;
use crate::objects::images::{ComponentImages, Images};
use crate::provider::{self, Cluster, Flags};
use crate::waits::Waits;
use crate::{image, objects};

/// The settings of the Kubernetes backend for one run, taken from the plan and the command line.
#[derive(Clone, Debug)]
pub struct KubernetesOptions {
    /// The trialnet binary. It runs the hidden subcommands and is copied into the pods.
    pub exe: PathBuf,
    /// Whether `exe` registers chains besides the built-in ones, which `trialnet-agent` then lacks.
    pub has_own_chains: bool,
    /// The run directory, which receives container logs, Kubernetes events and copies of the namespace's objects.
    pub run_dir: PathBuf,
    /// The run ID, which becomes part of the namespace's name.
    pub run_id: String,
    /// The run IDs of all networks of the scenario, in order.
    pub related_runs: Vec<String>,
    /// The name of the scenario, which becomes part of the namespace's name.
    pub scenario: String,
    /// The backend's settings from the scenario file.
    pub settings: trialnet_model::Kubernetes,
    /// The command-line flags that select the cluster, such as `--context`.
    pub flags: Flags,
    /// The cluster of `--create`, which all networks of the run share. Unused without that flag.
    pub created_cluster: CreatedCluster,
    /// Where nodes keep their data, which decides whether it survives the deletion of a pod.
    pub persistence: Persistence,
    /// Whether the data may have to outlast a pod, as `needs_claims` decides from the plan.
    pub needs_claims: bool,
    /// The fault lease: faults are reverted automatically if trialnet does not renew them for this long.
    pub fault_lease: Ms,
    /// Timeout for the network to start, and for each later wait for the cluster (`timeouts.start`).
    pub start: Ms,
    /// The nodes with voting power, whose pods the PodDisruptionBudget covers.
    pub voting: Vec<NodeName>,
    /// The PodDisruptionBudget's `minAvailable`, counted in voting nodes; `None` creates no PodDisruptionBudget.
    pub min_available: Option<u32>,
    /// The features of the plan that need permissions of their own.
    pub features: BTreeSet<Feature>,
    /// The kinds of fault in the plan that need the node agents.
    pub agent_requirements: AgentRequirements,
    /// The chain nodes that each need a cluster node to themselves, because a fault will disrupt that cluster node.
    pub dedicated: BTreeSet<NodeName>,
    /// The demand of all of the scenario's networks for dedicated nodes of this cluster.
    pub kube_node_demand: KubeNodeDemand,
    /// The nodes whose disks get faults; see [`trialnet_model::Plan::fuse_nodes`].
    pub fuse_nodes: BTreeSet<NodeName>,
    /// Whether the plan stops or pauses cluster nodes or the API server, which requires a kind cluster.
    pub outages: bool,
}

impl KubernetesOptions {
    /// Returns the limit of each wait for the cluster.
    pub(crate) const fn limit(&self) -> Limit {
        Limit::Start(self.start.duration())
    }

    /// Returns the run's client for these node agents, which acts on `pods`.
    pub(crate) async fn agent_client(&self, agents: Agents, pods: &RunPods) -> Result<NodeAgents, InfraError> {
        let run = (self.run_id.as_str(), self.fault_lease);
        NodeAgents::new(&pods.api, agents, run, pods.watcher.clone(), pods.records.clone()).await
    }
}

/// The resources that a run has set up so far. Each is stored as soon as it exists, so that a teardown can always find
/// it.
pub(crate) struct Run {
    pub(crate) options: KubernetesOptions,
    /// See [`objects::Options::own_namespace`].
    pub(crate) own_namespace: String,
    pub(crate) scope: RunScope,
    pub(crate) records: mpsc::UnboundedSender<Record>,
    /// Cancelled when the teardown begins or the run is dropped, to end all of the run's background tasks.
    stopping: CancellationToken,
    reaper: OnceLock<Arc<Reaper>>,
    environment: OnceCell<Arc<Environment>>,
    pods: OnceLock<Arc<RunPods>>,
    pub(crate) agents: LazyAgents,
    pub(crate) waits: Waits,
    /// The task that records the `waits`, from the choice of the cluster on.
    recording_waits: OnceLock<AbortOnDropHandle<()>>,
}

/// A cluster that is ready for a run: its API server responds, the RBAC check has passed, and the process that will
/// delete the run's namespace (the reaper) is running.
pub(crate) struct Environment {
    pub(crate) options: KubernetesOptions,
    /// See [`objects::Options::own_namespace`].
    pub(crate) own_namespace: String,
    pub(crate) scope: RunScope,
    /// The options with which the run's lease was created, including its UID.
    lease: OnceCell<objects::Options>,
    /// Whether the run creates pods that a NetworkPolicy isolates.
    has_policy: bool,
    /// Set once the cluster is known to enforce that policy.
    isolation: OnceCell<()>,
    pub(crate) cluster: Cluster,
    pub(crate) api: Api,
    pub(crate) reaper: Arc<Reaper>,
    /// The secret with which trialnet authenticates to the supervisors. The pods contain only its digest.
    pub(crate) control_token: String,
    pub(crate) user_objects: UserObjects,
    /// Image pull credentials for the pods.
    credentials: Credentials,
    pub(crate) storage: Storage,
}

impl Run {
    pub(crate) fn new(options: KubernetesOptions, records: mpsc::UnboundedSender<Record>) -> Self {
        if options.flags.create {
            options.created_cluster.add_user(&options.run_id);
        }
        let own_namespace = objects::namespace_name(&options.scenario, &options.run_id);
        Self {
            scope: RunScope::of_run(
                &options.run_id,
                &own_namespace,
                options.flags.shared_namespace(&options.settings),
            ),
            own_namespace,
            options,
            records,
            stopping: CancellationToken::new(),
            reaper: OnceLock::new(),
            environment: OnceCell::new(),
            pods: OnceLock::new(),
            agents: LazyAgents::default(),
            waits: Waits::default(),
            recording_waits: OnceLock::new(),
        }
    }

    /// Chooses the cluster, which is the first thing that a run does.
    pub(crate) async fn choose_cluster(&self) -> Result<Cluster, InfraError> {
        Limit::extend_commands(self.options.start);
        self.recording_waits.get_or_init(|| {
            let recording = self.waits.clone().record(self.records.clone());
            AbortOnDropHandle::new(trialnet_tasks::spawn(recording))
        });
        let _wait = self.waits.begin("checking that the cluster is on this host");
        provider::choose_async(&self.options.settings, &self.options.flags).await
    }

    /// Connects to the API server of the run's `cluster`.
    pub(crate) async fn connect(&self, cluster: &Cluster) -> Result<Api, InfraError> {
        Api::connect(cluster, self.options.limit(), self.waits.clone()).await
    }

    /// Returns the run's cluster, ready for use. The first call selects the cluster, starts the reaper process, and
    /// checks the RBAC permissions for `activity` and for the plan's faults.
    pub(crate) async fn environment(&self, activity: Activity<'_>) -> Result<&Arc<Environment>, InfraError> {
        self.environment
            .get_or_try_init(|| Box::pin(self.prepare(activity)))
            .await
    }

    async fn prepare(&self, activity: Activity<'_>) -> Result<Arc<Environment>, InfraError> {
        let options = self.options.clone();
        let settings = &options.settings;
        self.check_in_progress()?;
        self.scope.check_settings(settings)?;
        let (cluster, reaper) = Box::pin(self.acquire_cluster()).await?;
        let api = self.connect(&cluster).await?;
        let has_kube_node_faults = !options.dedicated.is_empty() || options.outages;
        // One review replaces about fifty. Another cluster may have an authorizer that denies single requests.
        let is_admin = cluster.provider != Provider::Existing && access::is_cluster_admin(&api).await?;
        if !is_admin {
            for activity in activity.with_kube_nodes(has_kube_node_faults, &self.own_namespace) {
                access::require(&api, activity, &options.features).await?;
            }
        }
        let credentials = credentials::read(&api, &settings.pull_secrets).await?;
        let mut storage = Storage::default();
        let creates_pods = matches!(activity, Activity::Run(_) | Activity::SharedNamespace(_));
        // A run on attached pods gets here only once it has chosen its node agents.
        if creates_pods {
            if options.agent_requirements.any() {
                node_agents::choose(&api, &options.run_id, self.scope.shared_namespace()).await?;
            }
            if options.features.contains(&Feature::Volumes) {
                storage = storage::check(&api, settings.storage_class.as_deref()).await?;
            }
        }
        if let Some(pin) = &storage.pin
            && options.kube_node_demand.total > 0
        {
            return Err(pin.conflict());
        }
        self.record_milestone(Milestone::ClusterConnected);
        let provider = cluster.provider;
        drop(self.records.send(Record::Cluster { provider }));
        Ok(Arc::new(Environment {
            has_policy: creates_pods && settings.isolation != Isolation::None,
            isolation: OnceCell::new(),
            options,
            own_namespace: self.own_namespace.clone(),
            scope: self.scope.clone(),
            lease: OnceCell::new(),
            cluster,
            user_objects: UserObjects::new(&api, self.scope.clone()),
            api,
            reaper,
            control_token: hex::encode(rand::random::<[u8; 32]>()),
            credentials,
            storage,
        }))
    }

    /// Selects or creates the cluster, and starts the reaper.
    async fn acquire_cluster(&self) -> Result<(Cluster, Arc<Reaper>), InfraError> {
        let options = &self.options;
        let mut cluster = self.choose_cluster().await?;
        let _wait = cluster.created.then(|| self.waits.begin("creating the kind cluster"));
        let mut attempt = None;
        if cluster.created && !options.flags.has_created(&cluster) {
            attempt = options.created_cluster.claim();
            if attempt.is_none() {
                cluster = options.created_cluster.wait_until_ready().await?;
            }
        }
        let is_guest = cluster.created && attempt.is_none();
        if options.outages {
            kube_nodes::check_outage_supported(&cluster)?;
        }
        if cluster.provider == Provider::Existing || cluster.created {
            // Every pod needs the agent, so check for it before creating anything.
            image::Agent::choose(
                &options.settings,
                &image::Platform::assume(cluster.provider),
                &options.exe,
                options.has_own_chains,
            )?;
        }
        // Start the reaper before creating anything that it must delete, including the cluster.
        let reaper = self.start_reaper(&cluster, is_guest).await?;
        if attempt.is_some() {
            options
                .created_cluster
                .create(&cluster, &reaper, &options.run_id)
                .await?;
        }
        Ok((cluster, reaper))
    }

    pub(crate) fn record_milestone(&self, milestone: Milestone) {
        drop(self.records.send(Record::Milestone(milestone)));
    }

    /// Fails once the teardown has begun, after which nothing may be created.
    pub(crate) fn check_in_progress(&self) -> Result<(), InfraError> {
        if self.stopping.is_cancelled() {
            return Err(InfraError::new(InfraCode::TornDown, "the run was already torn down"));
        }
        Ok(())
    }

    async fn start_reaper(&self, cluster: &Cluster, is_guest: bool) -> Result<Arc<Reaper>, InfraError> {
        let KubernetesOptions { exe, run_dir, .. } = &self.options;
        let logs = run_dir.join("logs");
        fs_err::create_dir_all(&logs).context(InfraCode::RunDirectory, "cannot create the log directory")?;
        let mut setup = reaper::Setup::new(&self.options.run_id, &self.options.scenario, run_dir, cluster)?;
        setup.cluster.shared_namespace = self.scope.shared_namespace().map(str::to_owned);
        setup.cluster.is_guest = is_guest;
        setup.limit = self.options.limit();
        setup.background_deletion = self.options.flags.background_deletion;
        let reaper = Reaper::spawn(exe, &logs.join(reaper::LOG), setup, self.records.clone()).await?;
        Ok(Arc::clone(self.reaper.get_or_init(|| reaper.into())))
    }

    /// Starts saving the logs of the watched pods, and reporting pod deletions that no step requested, until teardown.
    pub(crate) fn track(
        &self,
        api: &Api,
        watcher: PodWatcher,
        addresses: Addresses,
    ) -> Result<Arc<RunPods>, InfraError> {
        let mut pods = RunPods::new(api, watcher, addresses, self.records.clone());
        pods.host = (self.options.exe.clone(), self.options.run_id.clone());
        let pods = Arc::new(pods.tracked(&self.options.run_dir, self.stopping.clone())?);
        if self.pods.set(Arc::clone(&pods)).is_err() {
            return Err(InfraError::new(InfraCode::Internal, "the network was already deployed"));
        }
        Ok(pods)
    }

    /// Returns the run's pods; `None` until [`Self::track`] has been called.
    pub(crate) fn pods(&self) -> Option<&RunPods> {
        self.pods.get().map(Arc::as_ref)
    }

    /// Returns an error if the host has run out of a resource, or a kubelet has evicted one of the run's pods.
    pub(crate) async fn exhausted_resource(&self) -> Option<InfraError> {
        let evicted = self
            .pods()
            .and_then(|pods| pods.watcher.with_view(|view| view.eviction()));
        let directories = vec![self.options.run_dir.clone()];
        trialnet_host::resources::check(directories, None).await.or(evicted)
    }

    /// Ends the run's background tasks, so that pod exits and deletions during teardown are not reported.
    pub(crate) fn stop(&self) {
        self.stopping.cancel();
        if let Some(pods) = self.pods() {
            pods.deletions.stop();
        }
    }

    /// Removes everything that the run has created in the cluster. Returns a description of each leftover.
    pub(crate) async fn remove(&self) -> Vec<String> {
        let options = &self.options;
        if options.flags.create {
            return options
                .created_cluster
                .release(&options.run_id, self.reaper.get())
                .await;
        }
        let Some(reaper) = self.reaper.get() else {
            return Vec::new();
        };
        // Without an environment, nothing can have been created.
        if self.environment.initialized() {
            return reaper
                .teardown(self.options.start.duration().max(teardown::DEFAULT_TIMEOUT))
                .await;
        }
        if let Err(error) = reaper.dismiss().await {
            tracing::debug!("{error}");
        }
        Vec::new()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Environment {
    /// Whether the nodes keep their data in an `emptyDir`, although it must survive their processes. Only a local
    /// cluster is known to have the disk space for that, and to leave the pods alone.
    pub(crate) fn omits_claims(&self) -> bool {
        let is_own_cluster = self.cluster.provider != Provider::Existing && !self.scope.is_shared();
        self.options.persistence == Persistence::Volume && !self.options.needs_claims && is_own_cluster
    }

    /// Builds and loads the images for the node `specs`, and for the `later` specs that upgrades will switch to. The
    /// first call meanwhile creates the run's lease and namespace, and then verifies the isolation on a shared cluster.
    ///
    /// Returns the settings for building the Kubernetes objects of `specs`, and the images of each spec in `later`.
    pub(crate) async fn object_options(
        &self,
        specs: &[NodeSpec],
        later: &[NodeSpec],
    ) -> Result<(objects::Options, Vec<ComponentImages>), InfraError> {
        let loading = (self.cluster.provider != Provider::Existing).then(|| {
            self.api
                .waits()
                .begin("building the images and loading them into the cluster")
        });
        let own = self.options.clone();
        let mut groups = vec![specs.to_vec()];
        groups.extend(later.iter().map(|spec| vec![spec.clone()]));
        let build = Images::build(
            (&self.cluster, self.api.client()),
            &own.settings,
            &own.exe,
            own.has_own_chains,
            groups,
        );
        let (built, mut images) = Box::pin(build).await?;
        let mut options = objects::Options {
            run: own.run_id,
            scenario: own.scenario,
            owner: Some(owner()),
            related_runs: own.related_runs,
            scope: self.scope.clone(),
            lease_uid: None,
            settings: own.settings,
            persistence: if self.omits_claims() {
                Persistence::Ephemeral
            } else {
                own.persistence
            },
            fault_lease: own.fault_lease,
            arch: built.required_arch(),
            own_image: built.agent.clone(),
            images: images[0].clone(),
            credentials: self.credentials.clone(),
            voting: own.voting,
            min_available: own.min_available,
            dedicated: own.dedicated,
            fuse_nodes: own.fuse_nodes,
            reveals_secrets: true,
            reserved_kube_nodes: objects::ReservedKubeNodes::default(),
            relay_pods: 0,
            pinned_to: self.storage.pin.as_ref().map(|pin| pin.hostname.clone()),
            shapes: Vec::new(),
            token_digest: token_digest(&self.control_token),
            expires: None,
        };
        let lease = self
            .lease
            .get_or_try_init(|| Box::pin(self.create_lease(options.clone())));
        let load = async {
            let _loading = loading;
            built.load(&self.cluster, &images).await
        };
        let (loaded, lease) = tokio::join!(Box::pin(load), lease);
        loaded?;
        options.lease_uid.clone_from(&lease?.lease_uid);
        // A local cluster has no other team's workloads, and minikube's default network ignores policies.
        if self.cluster.provider == Provider::Existing && self.has_policy {
            self.isolation
                .get_or_try_init(|| Box::pin(isolation::verify(self, &options)))
                .await?;
        }
        Ok((options, images.split_off(1)))
    }

    async fn create_lease(&self, mut options: objects::Options) -> Result<objects::Options, InfraError> {
        if let Some(gap) = lease::create(&self.api, &mut options, lease::expiry()?).await? {
            gap.log();
        }
        Ok(options)
    }

    fn lease_options(&self) -> &objects::Options {
        self.lease.get().expect("`object_options` has succeeded")
    }

    /// Creates the empty namespace of a run in a shared namespace, which owns its node agents and identifies it in the
    /// labels of cluster nodes. Any other run has its namespace already.
    pub(crate) async fn ensure_own_namespace(&self) -> Result<(), InfraError> {
        if !self.scope.is_shared() {
            return Ok(());
        }
        let options = objects::Options {
            expires: Some(objects::expires_in(lease::expiry()?)),
            ..self.lease_options().clone()
        };
        lease::create_namespace(&self.api, &options).await?;
        if let Some(gap) = lease::bind_namespace(&self.api, &options).await? {
            gap.log();
        }
        Ok(())
    }

    /// Starts watching the run's pods that match `selector`; all of them if it is `None`.
    pub(crate) fn watch_pods(&self, selector: Option<&str>) -> PodWatcher {
        let view = NamespaceView {
            may_scale_up: self.cluster.provider == Provider::Existing,
            ..NamespaceView::of(self.scope.clone())
        };
        PodWatcher::spawn_from(&self.api, view, selector)
    }

    /// Deploys the run's own node agents in `namespace`, for the pods of the namespace `served`.
    pub(crate) async fn deploy_agents(&self, namespace: &str, served: &str) -> Result<Agents, InfraError> {
        let (options, _) = self.object_options(&[], &[]).await?;
        Box::pin(self.ensure_own_namespace()).await?;
        Box::pin(node_agents::deploy(&self.api, &options, namespace, served)).await
    }

    /// Finds or deploys the node agents, and returns a client for the `pods` that the run has deployed.
    pub(crate) async fn connect_to_agents(&self, pods: &RunPods) -> Result<NodeAgents, InfraError> {
        let chosen = node_agents::choose(&self.api, &self.options.run_id, self.scope.shared_namespace());
        let agents = match Box::pin(chosen).await? {
            Source::Installed(agents) => agents,
            Source::Own(namespace) => Box::pin(self.deploy_agents(&namespace, &self.scope.namespace)).await?,
        };
        self.options.agent_client(agents, pods).await
    }

    /// Converts a [`PodError`] into an [`InfraError`], adding the crash cause from the log or the image's entry point.
    pub(crate) async fn explain(&self, pod: Option<Pod>, error: PodError) -> InfraError {
        let error = Box::pin(logs::explain(self.api.client(), &self.scope.namespace, error)).await;
        if let Some(pod) = pod
            && let Some(host) = &pod.host
            && let Some(container) = pod.containers.iter().find(|one| one.missing_binary().is_some())
        {
            return image::add_entry_point(&self.cluster, host, &container.image, error).await;
        }
        error
    }
}

/// Names the kubeconfig `context` in an error, unless it is unknown or the error names it already.
pub(crate) fn in_context(error: InfraError, context: Option<&str>) -> InfraError {
    match context.map(|context| format!("context {context}")) {
        Some(prefix) if !error.message().contains(&prefix) => error.prefixed(&prefix),
        _ => error,
    }
}

/// Returns the run's owner as `user@host pid`, for people who inspect the cluster.
pub(crate) fn owner() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    let user = user.map_or_else(|| "unknown".to_owned(), |user| user.name);
    let host = std::fs::read_to_string("/etc/hostname").unwrap_or_default();
    format!("{user}@{} {}", host.trim(), std::process::id())
}
