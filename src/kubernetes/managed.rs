//! The backend for networks that trialnet deploys.
//!
//! A supervisor ([`trialnet_agent::supervise`]) is PID 1 of each container and injects most faults. Pod status and
//! startup failures come from the API server, not from the injector.

mod claims;
mod clients;
mod cluster_faults;
mod groups;
mod job;
mod links;
mod milestones;
mod network;
mod reachability;
mod relays;
mod replace;
mod supervisor;
#[cfg(test)]
mod tests;
mod upload;
mod volumes;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use futures::FutureExt as _;
use tokio::sync::{OnceCell, mpsc};
use trialnet_backend::{BoxFuture, Deployer, Namespace, NodeOps, Observer, Teardown};
use trialnet_host::binary::AGENT_PATH;
use trialnet_model::definition::spec::{Addresses, Component, Job, JobOutput, NodeRequest, NodeSpec, SCRATCH};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::kubernetes::objects::{Change, ComponentImage};
use trialnet_model::record::Milestone;
use trialnet_model::record::Record;
use trialnet_model::sync::lock;
use trialnet_model::{Isolation, Ms, Plan};
use trialnet_rpc::endpoint::{ByteStream, Dialer};

use self::clients::ClusterClients;
use self::job::Jobs;
use self::network::Network;
pub(crate) use self::relays::PortsByNode;
use self::replace::Deployment;
use crate::api::access::{self, Activity};
use crate::api::port_forward;
use crate::api::watch::NamespaceView;
use crate::attach::AttachedNetwork;
use crate::faults::control::ConnectionWatch;
use crate::lifecycle::kube_nodes::check_outage_supported;
use crate::lifecycle::rescue::{Rescue, RescuedPod};
use crate::objects::relay::{self, ExposedCluster};
use crate::objects::{self, Image, Manifest, ReservedKubeNodes, network_policy, observer};
use crate::persistence::replaces_pods;
use crate::run::{Environment, KubernetesOptions, Run, RunPods};

/// The backend that deploys a network as StatefulSets. Clones share their state.
#[derive(Clone)]
pub struct Kubernetes(Arc<Inner>);

struct Inner {
    run: Run,
    jobs: Jobs,
    blueprint: Mutex<Blueprint>,
    reserved_kube_nodes: OnceCell<ReservedKubeNodes>,
    /// Set once [`Deployer::apply`] has created the objects.
    deployment: OnceLock<Arc<Deployment>>,
    /// The connections to the supervisors, for the message of a start timeout, which cancels [`Deployer::apply`].
    connections: Mutex<Vec<ConnectionWatch>>,
}

/// The description of the network, collected from the engine's calls that precede [`Deployer::apply`].
#[derive(Clone, Default)]
struct Blueprint {
    addresses: Addresses,
    links: Vec<LinkId>,
    observer: Option<Observer>,
    /// The node specs that upgrades may switch to later in the run.
    replacements: Vec<NodeSpec>,
    /// The rendered changes that create the objects of the deployed groups.
    changes: Vec<Change>,
    /// The network's other clusters.
    remote: Vec<ExposedCluster>,
}

impl Kubernetes {
    /// Creates a backend for one run. Node events, such as process starts and exits, are sent to `records`. Nothing is
    /// created before [`Deployer::prepare_environment`].
    #[must_use]
    pub fn new(options: KubernetesOptions, records: mpsc::UnboundedSender<Record>) -> Self {
        Self(Arc::new(Inner {
            run: Run::new(options, records),
            jobs: Jobs::default(),
            blueprint: Mutex::default(),
            reserved_kube_nodes: OnceCell::new(),
            deployment: OnceLock::new(),
            connections: Mutex::default(),
        }))
    }

    /// Returns the name of the nodes' namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.0.run.scope.namespace
    }

    async fn environment(&self) -> Result<&Arc<Environment>, InfraError> {
        let activity = if self.0.run.scope.is_shared() {
            Activity::SharedNamespace(self.namespace())
        } else {
            Activity::Run(self.namespace())
        };
        self.0.run.environment(activity).await
    }

    async fn reserved_kube_nodes(&self, env: &Environment) -> Result<&ReservedKubeNodes, InfraError> {
        let demand = &env.options.kube_node_demand;
        let patches = &env.options.settings.patches;
        self.0
            .reserved_kube_nodes
            .get_or_try_init(|| demand.reserve(&env.api, patches))
            .await
    }

    /// Creates the `objects` of the nodes with these `specs`, and starts recording the progress of their pods.
    async fn create_objects(
        &self,
        env: &Environment,
        pods: &Arc<RunPods>,
        specs: &[NodeSpec],
        objects: Vec<Manifest>,
    ) -> Result<(), InfraError> {
        let (workloads, others): (Vec<_>, Vec<_>) = objects.into_iter().partition(Manifest::is_workload);
        let claims = match &env.storage.only_host {
            Some(host) => claims::build(&workloads, env.options.settings.storage_class.as_deref(), host),
            None => Vec::new(),
        };
        let provision = claims::provision(&env.api, &env.scope, &claims).map(Ok);
        let (has_volumes, ()) = tokio::try_join!(provision, env.api.apply(&others))?;
        if has_volumes {
            self.0.run.record_milestone(Milestone::VolumesBound);
        }
        env.api.apply(&workloads).await?;
        self.0.run.record_milestone(Milestone::ObjectsApplied);
        let nodes = specs.iter().map(|spec| spec.name.clone()).collect();
        pods.spawn(milestones::record(Arc::clone(pods), nodes, has_volumes));
        Ok(())
    }

    /// Makes these ports reachable from other clusters, and returns their addresses.
    pub(crate) async fn expose(&self, ports: &PortsByNode) -> Result<ExposedCluster, InfraError> {
        let env = self.environment().await?;
        relays::expose(env, ports, &self.reserved_kube_nodes(env).await?.all).await
    }

    /// Makes [`Deployer::apply`] create relays for the nodes of the network's other clusters.
    pub(crate) fn set_remote_clusters(&self, remote: Vec<ExposedCluster>) {
        lock(&self.0.blueprint).remote = remote;
    }
}

impl Deployer for Kubernetes {
    fn run_dir(&self) -> Option<&Path> {
        Some(&self.0.run.options.run_dir)
    }

    fn prepare_environment(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move { self.environment().await.map(drop) })
    }

    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>> {
        Box::pin(async move {
            let mut addresses = objects::addresses(requests, links, &self.0.run.scope)?;
            // The reaper, which is part of the environment, creates and removes the parent directory.
            let env = self.environment().await?;
            let scratch = env.options.run_dir.join("homes").join(SCRATCH);
            fs_err::create_dir(&scratch)
                .context(InfraCode::RunDirectory, "cannot create a directory for large files")?;
            addresses.scratch = Some(scratch);
            if !env.options.settings.deployed.is_empty() {
                groups::reserve_services(env, &mut addresses).await?;
            }
            let mut blueprint = lock(&self.0.blueprint);
            blueprint.addresses = addresses.clone();
            blueprint.links = links.to_vec();
            Ok(addresses)
        })
    }

    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>> {
        Box::pin(async move {
            let output = self.0.jobs.run(self.environment().await?, job).await;
            // A job for a sent step is no part of the start.
            if self.0.deployment.get().is_none() {
                self.0.run.record_milestone(Milestone::JobFinished);
            }
            output
        })
    }

    fn prepare_replacements<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if let Some(deployment) = self.0.deployment.get() {
                let (_, images) = deployment.env.object_options(&[], specs).await?;
                lock(&deployment.replacements).extend(specs.iter().cloned().zip(images));
            } else {
                // Their images are built and loaded together with the others.
                lock(&self.0.blueprint).replacements = specs.to_vec();
            }
            Ok(())
        })
    }

    fn namespace_of(&self, _group: Option<&str>) -> Option<&dyn Namespace> {
        Some(self)
    }

    fn add_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        let mut blueprint = lock(&self.0.blueprint);
        // Validate the observer before creating any of its objects.
        observer::file(observer, &blueprint.addresses)?;
        blueprint.observer = Some(observer.clone());
        let inner = Arc::downgrade(&self.0);
        Ok(Arc::new(move || {
            let target = inner
                .upgrade()
                .and_then(|inner| Some((inner.run.pods()?.api.client().clone(), inner.run.scope.clone())));
            Box::pin(async move {
                let (client, scope) = target.ok_or("the network is not deployed")?;
                let pod = scope.pod_name(observer::NAME);
                let opened = port_forward::connect(client, &scope.namespace, &pod, observer::PORT).await;
                Ok(Box::new(opened.map_err(|(_, reason)| reason)?) as Box<dyn ByteStream>)
            })
        }))
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>> {
        Box::pin(async move {
            let env = self.environment().await?;
            let settings = &env.options.settings;
            let (deployed, specs): (Vec<_>, Vec<_>) =
                specs.iter().cloned().partition(|spec| settings.is_deployed(&spec.name));
            let specs = &specs[..];
            let Blueprint {
                addresses,
                links,
                observer,
                replacements,
                changes,
                remote,
            } = lock(&self.0.blueprint).clone();
            let (mut options, later_images) = env.object_options(specs, &replacements).await?;
            self.0.run.record_milestone(Milestone::ImagesLoaded);
            options.reserved_kube_nodes = self.reserved_kube_nodes(env).await?.clone();
            let relay_sets = relay::stateful_sets(&remote, &options);
            options.relay_pods = relay_sets.len();
            let mut objects = objects::setup::prerequisites(&options);
            objects.extend(objects::network(specs, &addresses, &links, &options)?);
            objects.extend(relay_sets);
            objects.extend(network_policy::reach_clusters(&remote, &options));
            if settings.isolation == Isolation::Ingress {
                let existing = env.api.list(Some(&env.scope.namespace), "").await?;
                objects.extend(network_policy::complement(&existing, &options));
            }
            if let Some(observer) = &observer {
                objects.extend(observer::objects(observer, &addresses, &options)?);
            }
            let watcher = env.watch_pods(None);
            for group in &settings.deployed {
                watcher.add_group(groups::to_pod_group(group)?);
            }
            let pods = self.0.run.track(&env.api, watcher, addresses)?;
            let mut network = Network::connect(Arc::clone(&pods), specs, &env.control_token, settings.link_faults);
            *lock(&self.0.connections) = network.supervisors().iter().map(|one| one.control.watch()).collect();
            network.relays = Box::pin(relays::create_services(&pods, &remote, &options)).await?;
            // The run's pods always fit the computed limits, so only a scenario's own limits are worth waiting for.
            if !settings.quota.is_empty() {
                env.api.enforce_quota(&objects::quota(specs, &options)?).await?;
            }
            Box::pin(self.create_objects(env, &pods, specs, objects)).await?;
            network.start_uploads();
            if !deployed.is_empty() {
                Box::pin(network.wait_for_genesis_server(env)).await?;
                Box::pin(groups::create(env, &pods, &changes)).await?;
            }
            Box::pin(relays::connect(env, &pods, &remote)).await?;
            network.agents = self.0.run.agents.clone();
            if env.options.agent_requirements.any() {
                network.agents.get_or_connect(env.connect_to_agents(&pods)).await?;
            }
            let attached = AttachedNetwork::new(
                Arc::clone(&pods),
                network.agents.clone(),
                &deployed,
                env.options.persistence,
            );
            let attached = (!deployed.is_empty()).then(|| Arc::new(attached));
            network.has_observer = observer.is_some();
            network.observe = settings.observe;
            let deployment = Deployment {
                env: Arc::clone(env),
                options,
                links,
                replacements: Mutex::new(replacements.into_iter().zip(later_images).collect()),
            };
            let deployment = Arc::clone(self.0.deployment.get_or_init(|| Arc::new(deployment)));
            network.deployment = Some(Arc::clone(&deployment));
            let ops = network.start(env).await?;
            self.0.run.record_milestone(Milestone::ContainersStarted);
            let mut ops = groups::add_to(ops, env, attached);
            let clients = ClusterClients::new(deployment, pods, Arc::clone(&ops.nodes), self.0.run.agents.clone());
            ops.clients = Some(Arc::new(clients));
            Ok(ops)
        })
    }

    fn protect_state<'a>(
        &'a self,
        plan: &'a Plan,
        specs: &'a [NodeSpec],
        state_dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let env = self.environment().await?;
            let lasting = specs
                .iter()
                .filter(|spec| plan.lasting_names().any(|name| *name == spec.name));
            let pods = lasting.map(|spec| RescuedPod {
                node: spec.name.clone(),
                name: env.scope.pod_name(&spec.name),
                components: spec.components.len(),
                is_service: plan.service(&spec.name).is_some(),
            });
            let rescue = Rescue {
                state_dir: state_dir.to_owned(),
                namespace: env.scope.namespace.clone(),
                token: env.control_token.clone(),
                limits: plan.timeouts.stop_limits(),
                pods: pods.collect(),
            };
            env.reaper.arrange_rescue(rescue).await
        })
    }

    fn prepare_sent_step<'a>(&'a self, initial: &'a Plan, plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let run = &self.0.run;
            let env = self.environment().await?;
            if env.omits_claims() && replaces_pods(plan) {
                let message = "the step would replace a pod, and the nodes of this run keep their data in their pods";
                let help = "start the network with `trialnet up`, or add an empty `[prepare]` to the scenario";
                return Err(InfraError::new(InfraCode::Unsupported, message).with_help(help));
            }
            let requirements = plan.agent_requirements();
            if requirements != initial.agent_requirements() {
                let pods = run.pods().expect("`apply` has succeeded");
                let agents = run.agents.get_or_connect(env.connect_to_agents(pods)).await?;
                agents.wait_until_ready(requirements, env.options.start).await?;
            }
            if plan.has_cluster_outage() && !initial.has_cluster_outage() {
                check_outage_supported(&env.cluster)?;
                access::require(&env.api, Activity::KubeNodes, &env.options.features).await?;
            }
            Ok(())
        })
    }

    fn pending_reason(&self) -> String {
        let wait = self.0.run.waits.describe().map(|wait| format!("trialnet is {wait}"));
        let Some(pods) = self.0.run.pods() else {
            let reasons = self.0.jobs.describe_pending().into_iter().chain(wait);
            return reasons.collect::<Vec<_>>().join("; ");
        };
        if let Some(wait) = wait {
            return wait;
        }
        if let Some(pending) = pods.watcher.with_view(NamespaceView::describe_pending) {
            return pending;
        }
        let connections = lock(&self.0.connections);
        let pending: Vec<_> = connections
            .iter()
            .filter_map(ConnectionWatch::describe_pending)
            .collect();
        if pending.is_empty() {
            return "all containers are running, but a node's process or a node agent has not started".to_owned();
        }
        pending.join(", ")
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move { self.0.run.exhausted_resource().await })
    }

    fn check_connections(&self, has_failed: bool) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move {
            let Some((deployment, pods)) = self.0.deployment.get().zip(self.0.run.pods()) else {
                return Ok(());
            };
            let remote = lock(&self.0.blueprint).remote.clone();
            relays::check_connection(&deployment.env, pods, &remote, has_failed).await
        })
    }

    fn destroy(&self, teardown: Teardown) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let run = &self.0.run;
            run.stop();
            let Some(pods) = run.pods() else {
                return run.remove().await;
            };
            // A repeated teardown request (no grace period) skips the dump.
            pods.begin_teardown(teardown.grace > Ms(0)).await;
            let (left, ()) = tokio::join!(run.remove(), pods.close());
            left
        })
    }
}

impl Namespace for Kubernetes {
    fn name(&self) -> &str {
        self.namespace()
    }

    fn prepare_images<'a>(
        &'a self,
        specs: &'a [NodeSpec],
    ) -> BoxFuture<'a, Result<Vec<BTreeMap<String, ComponentImage>>, InfraError>> {
        Box::pin(async move {
            let (options, images) = self.environment().await?.object_options(&[], specs).await?;
            let mut prepared = Vec::new();
            for (spec, images) in specs.iter().zip(images) {
                let mut by_component = BTreeMap::new();
                for Component { name: component, .. } in &spec.components {
                    let own = images.get(&(spec.name.clone(), component.clone()));
                    let Image { name, program, .. } = own.unwrap_or(&options.own_image).clone();
                    let program = program.unwrap_or_else(|| AGENT_PATH.to_owned());
                    by_component.insert(component.clone(), ComponentImage { image: name, program });
                }
                prepared.push(by_component);
            }
            Ok(prepared)
        })
    }

    fn check_objects<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            let env = self.environment().await?;
            env.user_objects.pin(env, change).await?;
            env.user_objects.check(env, change).await
        })
    }

    fn add_objects(&self, change: Change) {
        lock(&self.0.blueprint).changes.push(change);
    }
}
