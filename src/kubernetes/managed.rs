//! The backend for networks that trialnet deploys.
//!
//! A supervisor ([`trialnet_agent::supervise`]) is PID 1 of each container and injects most faults. Pod status and
//! startup failures come from the API server, not from the injector.

mod cluster_faults;
mod job;
mod links;
mod network;
mod replace;
pub mod session;
mod supervisor;
mod upload;
mod volumes;

use std::sync::{Arc, Mutex};

use tokio::sync::mpsc;
use trialnet_chain::endpoint::{ByteStream, Dialer};
use trialnet_engine::backend::{Deployer, NodeOps, Observer, Teardown, async_trait};
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec, SCRATCH};
use trialnet_model::sync::lock;

use self::job::Jobs;
use self::network::Network;
use self::replace::Deployment;
use crate::api::access::Need;
use crate::api::port_forward;
use crate::api::watch::{NamespaceView, PodWatcher};
use crate::lifecycle::kube_nodes::reserve_kube_nodes;
use crate::objects::{self, observer};
use crate::run::{Environment, KubernetesOptions, Run};

/// The backend that deploys a network as StatefulSets in a new namespace. Clones share their state.
#[derive(Clone)]
pub struct Kubernetes(Arc<Inner>);

struct Inner {
    run: Run,
    jobs: Jobs,
    blueprint: Mutex<Blueprint>,
}

/// The description of the network, collected from the engine's calls that precede [`Deployer::apply`].
#[derive(Clone, Default)]
struct Blueprint {
    addresses: Addresses,
    links: Vec<LinkId>,
    observer: Option<Observer>,
    /// The node specs that upgrades may switch to later in the run.
    replacements: Vec<NodeSpec>,
    /// Whether a node has files that trialnet uploads to its pod.
    has_uploads: bool,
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
        }))
    }

    /// Returns the name of the run's namespace, which may not exist yet.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.0.run.namespace
    }

    async fn environment(&self) -> Result<&Arc<Environment>, InfraError> {
        self.0.run.environment(Need::Run(self.namespace())).await
    }
}

#[async_trait]
impl Deployer for Kubernetes {
    async fn prepare_environment(&self) -> Result<(), InfraError> {
        self.environment().await.map(drop)
    }

    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let mut addresses = objects::addresses(requests, links)?;
        // The reaper, which is part of the environment, creates and removes the parent directory.
        let scratch = self.environment().await?.options.run_dir.join("homes").join(SCRATCH);
        fs_err::create_dir(&scratch).context(InfraCode::RunDirectory, "cannot create a directory for large files")?;
        addresses.scratch = Some(scratch);
        let mut blueprint = lock(&self.0.blueprint);
        (blueprint.addresses, blueprint.links) = (addresses.clone(), links.to_vec());
        Ok(addresses)
    }

    async fn run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        self.0.jobs.run(self.environment().await?, job).await
    }

    async fn prepare_replacements(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        // Their images are built and loaded together with the others.
        lock(&self.0.blueprint).replacements = specs.to_vec();
        Ok(())
    }

    fn add_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        let mut blueprint = lock(&self.0.blueprint);
        // Validate the observer before creating any of its objects.
        observer::file(observer, &blueprint.addresses)?;
        blueprint.observer = Some(observer.clone());
        let inner = Arc::downgrade(&self.0);
        Ok(Arc::new(move || {
            let target = (inner.upgrade())
                .and_then(|inner| Some((inner.run.pods()?.api.client().clone(), inner.run.namespace.clone())));
            Box::pin(async move {
                let (client, namespace) = target.ok_or("the network is not deployed")?;
                let pod = objects::pod_name(observer::NAME);
                let opened = port_forward::connect(client, &namespace, &pod, observer::PORT).await;
                Ok(Box::new(opened.map_err(|(_, reason)| reason)?) as Box<dyn ByteStream>)
            })
        }))
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<NodeOps, InfraError> {
        let env = self.environment().await?;
        lock(&self.0.blueprint).has_uploads = specs.iter().any(|spec| !objects::select_uploads(spec).is_empty());
        let Blueprint {
            addresses,
            links,
            observer,
            replacements,
            ..
        } = lock(&self.0.blueprint).clone();
        let (mut options, later_images) = env.object_options(specs, &replacements).await?;
        let dedicated = options.dedicated.len();
        if dedicated > 0 {
            options.reserved_kube_nodes = reserve_kube_nodes(&env.api, dedicated, specs.len() > dedicated).await?;
        }
        let mut objects = objects::network(specs, &addresses, &links, &options)?;
        if let Some(observer) = &observer {
            objects.extend(observer::objects(observer, &addresses, &options)?);
        }
        let watcher = PodWatcher::spawn(&env.api, &env.namespace, None);
        let pods = self.0.run.track(&env.api, watcher, addresses)?;
        let mut network = Network::connect(pods, specs, &env.control_token, options.settings.link_faults);
        env.api.apply(&objects).await?;
        if env.options.agent_requirements.any() {
            network.agents = Some(env.join_agents(&network.pods, &options).await?);
        }
        network.has_observer = observer.is_some();
        network.deployment = Some(Deployment {
            env: Arc::clone(env),
            options,
            links,
            replacements: replacements.into_iter().zip(later_images).collect(),
        });
        network.start(env).await
    }

    fn pending_reason(&self) -> String {
        match self.0.run.pods() {
            Some(pods) => pods.watcher.with_view(NamespaceView::describe_pending),
            None => "images are still being built and loaded".to_owned(),
        }
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        self.0.run.exhausted_resource().await
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        let run = &self.0.run;
        run.stop();
        let Some(pods) = run.pods() else {
            return run.remove().await;
        };
        // A repeated teardown request (no grace period) skips the dump.
        pods.begin_teardown(teardown.grace > Ms(0)).await;
        let left = run.remove().await;
        pods.close().await;
        left
    }
}
