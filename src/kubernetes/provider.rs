//! Chooses the cluster of a run, checks that it is local, and connects to it.

mod created;
mod requests;

use std::fmt::Display;
use std::path::{Path, PathBuf};

pub use created::{delete_created, ensure_kept, is_abandoned, list_created};
use kube::Client;
use kube::config::Kubeconfig;
pub use requests::{API_SERVER_TIMEOUT, server_version, supported_version};
pub(crate) use requests::{is_absent, wait_until_absent, with_retries};
use sha2::{Digest as _, Sha256};
use trialnet_host::registry::ClusterLocation;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Kubernetes, Provider};
use trialnet_tasks as tasks;

pub use crate::kubeconfig::IN_CLUSTER;
use crate::kubeconfig::{self, Context};
use crate::local_cluster::{self, LocalCluster, NotLocal};
use crate::recent::Recent;

/// The cluster options from the command line. They override the scenario's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Flags {
    /// The kubeconfig context from `--context`; `None` leaves the choice to the other options or the current context.
    pub context: Option<String>,
    /// The name of the local cluster or minikube profile.
    pub cluster: Option<String>,
    /// The type of cluster, such as kind, from `--provider`; `None` leaves it to the scenario or detection.
    pub provider: Option<Provider>,
    /// The file from `--kubeconfig`; `None` uses the files in `KUBECONFIG`, or else `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// The existing namespace from `--namespace`; `None` leaves the choice to the scenario.
    pub namespace: Option<String>,
    /// Whether `--allow-remote` was given, which lets `--context` name a cluster that is not on this host.
    pub allow_remote: bool,
    /// Whether to create a kind cluster for this run.
    pub create: bool,
    /// The cluster that has been created for the run's suite. A run with another node image creates its own.
    #[doc(hidden)]
    pub suite_cluster: Option<Cluster>,
    /// Whether the teardown returns once the pods are deleted, without waiting for the namespace to disappear.
    pub background_deletion: bool,
}

impl Flags {
    /// Returns the existing namespace that a run with these `settings` shares; `None` if it creates its own.
    #[must_use]
    pub fn shared_namespace<'a>(&'a self, settings: &'a Kubernetes) -> Option<&'a str> {
        // A new cluster has no namespace to share.
        if self.create {
            return None;
        }
        self.namespace.as_deref().or(settings.namespace.as_deref())
    }

    /// Returns whether `cluster` is the one that has been created for the run's suite.
    pub(crate) fn has_created(&self, cluster: &Cluster) -> bool {
        self.suite_cluster.as_ref() == Some(cluster)
    }
}

/// The Kubernetes cluster chosen for a run: its provider and name, and how to connect to it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Cluster {
    /// The type of cluster, such as kind, which determines how images are loaded into it.
    pub provider: Provider,
    /// The name of the cluster's context in the kubeconfig.
    pub context: String,
    /// The name of the local cluster or minikube profile, or else the cluster's name in the kubeconfig.
    pub name: String,
    /// The API server's URL, followed by its proxy if any, for display; empty for a cluster that is not created yet.
    pub server: String,
    /// The file from `--kubeconfig`; `None` uses `KUBECONFIG` or `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// Whether trialnet creates this cluster for the run (`--create`), and deletes it afterwards.
    pub created: bool,
    /// The container image of the cluster nodes, for `kind create cluster --image`; `None` uses kind's default.
    pub node_image: Option<String>,
}

/// Chooses the cluster of a run, without sending credentials to it. A cluster to be created gets its name here, so that
/// the reaper can own it before [`Cluster::create`] creates it.
///
/// Blocks while it verifies that the cluster is local; in a runtime, use [`choose_async`].
///
/// # Errors
/// `infra/cluster-config` if the context does not exist or the options conflict; `infra/cluster-remote` if the cluster
/// is not local and was not selected with both `--context` and `--allow-remote`.
pub fn choose(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    choose_with(settings, flags, local_cluster::verify)
}

/// Runs [`choose`] on the blocking thread pool. Runs that start at about the same time share one verification.
///
/// # Errors
/// As [`choose`].
pub async fn choose_async(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    static CHOSEN: Recent<Selection, Cluster> = Recent::new();
    if flags.create {
        return created::plan(settings, flags);
    }
    let selection = Selection::new(settings, flags);
    let settings = settings.clone();
    let flags = flags.clone();
    let query = async move {
        let chosen = tasks::spawn_blocking(move || choose(&settings, &flags)).await;
        chosen.context(InfraCode::Internal, "cannot choose a cluster")?
    };
    Box::pin(CHOSEN.get_or_query(selection, query)).await
}

/// The inputs on which the choice of an existing cluster depends.
#[derive(PartialEq)]
struct Selection {
    flags: Flags,
    provider: Option<Provider>,
    cluster: Option<String>,
    context: Option<String>,
    /// The digest of each kubeconfig file, which changes with the current context and with a cluster's address.
    kubeconfigs: Vec<Vec<u8>>,
}

impl Selection {
    fn new(settings: &Kubernetes, flags: &Flags) -> Self {
        let files = kubeconfig::files(flags.kubeconfig.as_deref());
        let contents = files.iter().map(|path| std::fs::read(path).unwrap_or_default());
        Self {
            flags: flags.clone(),
            provider: settings.provider,
            cluster: settings.cluster.clone(),
            context: settings.context.clone(),
            kubeconfigs: contents.map(|content| Sha256::digest(content).to_vec()).collect(),
        }
    }
}

/// The function that checks whether a context's cluster is local: [`local_cluster::verify`], or a test double.
type Verify = fn(&Context) -> Result<LocalCluster, NotLocal>;

fn choose_with(settings: &Kubernetes, flags: &Flags, verify: Verify) -> Result<Cluster, InfraError> {
    if flags.create {
        return created::plan(settings, flags);
    }
    let files = kubeconfig::files(flags.kubeconfig.as_deref());
    let kubeconfig = kubeconfig::load(&files)?;
    let provider = flags.provider.or(settings.provider);
    // A cluster or context on the command line overrides both settings in the scenario.
    let (cluster, named) = if flags.cluster.is_some() || flags.context.is_some() {
        (flags.cluster.as_ref(), flags.context.clone())
    } else {
        (settings.cluster.as_ref(), settings.context.clone())
    };
    let context = named.or_else(|| context_of_cluster(&kubeconfig, provider, cluster.map(String::as_str)));
    let Some(context) = context.or_else(|| kubeconfig.current_context.clone()) else {
        let contexts = kubeconfig::list_contexts(&kubeconfig);
        let help = format!("select one with --context{contexts}, or let trialnet create a kind cluster with --create");
        return Err(InfraError::new(InfraCode::ClusterConfig, "the kubeconfig has no current context").with_help(help));
    };
    let resolved = Context::resolve(&kubeconfig, &context)?;
    let server = resolved.server.to_string().trim_end_matches('/').to_owned();
    let local = match verify(&resolved) {
        Ok(local) => Some(local),
        // A pod's service account cannot lead to an unintended cluster.
        Err(_) if files.is_empty() => None,
        Err(_) if flags.allow_remote && flags.context.is_some() => None,
        Err(reason) => {
            let message =
                format!("the context {context} is not a cluster on this host: its server is {server}, and {reason}");
            let help = format!("to use it anyway, pass `--context {context} --allow-remote`");
            return Err(InfraError::new(InfraCode::ClusterRemote, message).with_help(help));
        }
    };
    let provider = provider
        .or(local.as_ref().map(|local| local.provider))
        .unwrap_or_else(|| guess_provider(&context, &resolved));
    let verified = local.filter(|local| local.provider == provider).map(|local| local.name);
    let name = verified.or_else(|| cluster.cloned()).unwrap_or_else(|| match provider {
        Provider::Kind => context.trim_prefix("kind-").to_owned(),
        Provider::K3d => context.trim_prefix("k3d-").to_owned(),
        Provider::Minikube => context.clone(),
        Provider::DockerDesktop | Provider::RancherDesktop => provider.as_str().to_owned(),
        Provider::Existing => resolved.cluster_name.clone(),
    });
    if let Some(wanted) = &flags.cluster
        && (*wanted != name || provider == Provider::Existing)
    {
        let message = format!("--cluster {wanted} does not name the cluster of the context {context}");
        let help = "--cluster selects a cluster of kind, k3d or minikube; select any other with --context alone";
        return Err(InfraError::new(InfraCode::ClusterConfig, message).with_help(help));
    }
    Ok(Cluster {
        provider,
        context,
        name,
        server: match &resolved.proxy {
            Some(proxy) => format!("{server} through the proxy {proxy}"),
            None => server,
        },
        kubeconfig: flags.kubeconfig.clone(),
        created: false,
        node_image: None,
    })
}

/// Guesses whether a context belongs to kind, minikube or another cluster, to decide how images are loaded.
fn guess_provider(name: &str, context: &Context) -> Provider {
    if name.starts_with("kind-") {
        Provider::Kind
    } else if name == "minikube" || context.has_minikube_extension() {
        Provider::Minikube
    } else {
        Provider::Existing
    }
}

/// Returns the context that a `provider` and the `name` of a local cluster select; `None` if they select none.
fn context_of_cluster(kubeconfig: &Kubeconfig, provider: Option<Provider>, name: Option<&str>) -> Option<String> {
    match provider {
        Some(Provider::Minikube) => Some(name?.to_owned()),
        Some(Provider::Kind) => Some(format!("kind-{}", name?)),
        Some(Provider::K3d) => Some(format!("k3d-{}", name?)),
        // The application has one cluster, and its context has the application's name.
        Some(desktop @ (Provider::DockerDesktop | Provider::RancherDesktop)) => Some(desktop.as_str().to_owned()),
        Some(Provider::Existing) => None,
        None => Some(guess_context(kubeconfig, name?)),
    }
}

/// Returns the context of the local cluster `name` whose type is not given: that of a kind cluster, a minikube profile
/// or a k3d cluster, whichever the kubeconfig has first. It is kind's if there is none.
fn guess_context(kubeconfig: &Kubeconfig, name: &str) -> String {
    let of_kind = format!("kind-{name}");
    let of_k3d = format!("k3d-{name}");
    if Context::resolve(kubeconfig, &of_kind).is_ok() {
        of_kind
    } else if let Ok(context) = Context::resolve(kubeconfig, name)
        && guess_provider(name, &context) == Provider::Minikube
    {
        name.to_owned()
    } else if Context::resolve(kubeconfig, &of_k3d).is_ok() {
        of_k3d
    } else {
        of_kind
    }
}

/// Returns why the cluster of a run in the run registry is not known to be on this host.
///
/// Modifying such a cluster needs `--allow-remote`. Returns `None` if the cluster is local, or its context no longer
/// exists. Blocks while it runs the programs of local clusters.
pub(super) fn remote_reason(cluster: &ClusterLocation) -> Option<String> {
    let reason = local_cluster::verify(&resolve_registered(cluster).ok()?).err()?;
    Some(reason.to_string())
}

fn resolve_registered(cluster: &ClusterLocation) -> Result<Context, InfraError> {
    let files = match cluster.kubeconfig_files.as_slice() {
        [] => kubeconfig::files(cluster.kubeconfig.as_deref()),
        files => files.to_vec(),
    };
    Context::resolve(&kubeconfig::load(&files)?, &cluster.context)
}

impl Cluster {
    /// Returns a client for the cluster without contacting it; see [`server_version`].
    ///
    /// # Errors
    /// `infra/cluster-config` if the kubeconfig cannot be used.
    pub async fn client(&self) -> Result<Client, InfraError> {
        connect(self.kubeconfig.as_deref(), &self.context).await
    }
}

/// Returns a client for a context. It has no timeouts, and repeats only a GET request that gets no response.
///
/// # Errors
/// `infra/cluster-config` if the kubeconfig cannot be used.
pub async fn connect(kubeconfig: Option<&Path>, context: &str) -> Result<Client, InfraError> {
    let config = kubeconfig::load(&kubeconfig::files(kubeconfig))?;
    Box::pin(Context::resolve(&config, context)?.connect()).await
}

/// Returns a client for the cluster of a registered run, from the kubeconfig files that the run used.
pub(super) async fn connect_registered(cluster: &ClusterLocation) -> Result<Client, InfraError> {
    Box::pin(resolve_registered(cluster)?.connect()).await
}

impl Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.provider {
            Provider::Kind => "kind cluster",
            Provider::Minikube => "minikube profile",
            Provider::K3d => "k3d cluster",
            Provider::DockerDesktop | Provider::RancherDesktop | Provider::Existing => "cluster",
        };
        write!(f, "{kind} {} (context {})", self.name, self.context)
    }
}

#[cfg(test)]
mod tests;
