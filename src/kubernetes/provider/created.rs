//! Creates and deletes the kind clusters of runs with `--create`.
//!
//! Such a cluster is named `trialnet-run-<time>-<random>`. kind clusters have no labels, so the name records the owner
//! and the creation time. Its kubeconfig is a file in the run registry, never the user's own. See [`is_abandoned`]
//! for the cleanup of a cluster whose trialnet process has died.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::config::Kubeconfig;
use tokio::time::Instant;
use trialnet_host::env;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Kubernetes, Provider};

use super::{Cluster, Flags};
use crate::command::{CommandError, Invocation};
use crate::container_engine;
use crate::kubeconfig::Context;
use crate::local_cluster::KIND_LABEL;

/// The name prefix of clusters that trialnet creates.
const PREFIX: &str = "trialnet-run-";
const CREATE_TIMEOUT: Duration = Duration::from_secs(360);
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long docker may keep creating a cluster's containers after the kind process that requested them was killed.
const SETTLE_TIME: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A cluster younger than this never counts as abandoned, since its run may not have created a namespace yet.
const MIN_ABANDONED_AGE: Duration = Duration::from_secs(600);

/// Chooses the name and settings of the kind cluster for `--create`, without creating it. That is the suite's
/// cluster, if it has one with the right node image.
pub(super) fn plan(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    if flags.provider.or(settings.provider).unwrap_or(Provider::Kind) != Provider::Kind {
        return Err(conflict_with("a different provider"));
    }
    if flags.context.is_some() || flags.cluster.is_some() {
        return Err(conflict_with("a context or cluster"));
    }
    let node_image = settings.node_image.clone().or_else(env::node_image);
    if let Some(cluster) = &flags.suite_cluster
        && cluster.node_image == node_image
    {
        return Ok(cluster.clone());
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let name = format!("{PREFIX}{:08x}-{:08x}", now.as_secs(), rand::random::<u32>());
    Ok(Cluster {
        provider: Provider::Kind,
        context: format!("kind-{name}"),
        kubeconfig: Some(kubeconfig_of(&name)?),
        server: String::new(),
        created: true,
        node_image,
        name,
    })
}

fn conflict_with(setting: &str) -> InfraError {
    let message = format!("--create makes trialnet create its own kind cluster, but {setting} is also set");
    InfraError::new(InfraCode::ClusterConfig, message).with_help("remove --create or that setting")
}

impl Cluster {
    /// Creates the kind cluster if `--create` was given, and waits until its control plane is ready. The kind process
    /// is tagged with the run ID `run`, so that the reaper can kill it if trialnet dies.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's output. [`delete_created`] removes a partially created cluster.
    pub async fn create(&self, run: &str) -> Result<(), InfraError> {
        if !self.created {
            return Ok(());
        }
        let name = &self.name;
        let kubeconfig = kubeconfig_of(name)?.display().to_string();
        let mut args = vec!["create", "cluster", "--name", name, "--kubeconfig", &kubeconfig];
        args.push("--wait=180s");
        args.extend(self.node_image.iter().flat_map(|image| ["--image", image]));
        let output = Invocation::new("kind", &args, CREATE_TIMEOUT).for_run(run).output();
        let created = output.await.map(drop);
        created.context(InfraCode::ClusterCreate, format!("cannot create the cluster {name}"))
    }
}

/// Creates the kind cluster `name` unless it exists, after calling `announce`. Trialnet never deletes it. Returns the
/// path of a kubeconfig for it, which leaves the user's own unchanged.
///
/// # Errors
/// `infra/cluster-create` with kind's output.
pub async fn ensure_kept(name: &str, settings: &Kubernetes, announce: impl FnOnce()) -> Result<PathBuf, InfraError> {
    let failure = format!("cannot use the kind cluster {name}");
    let path = kubeconfig_of(name)?;
    let kubeconfig = path.display().to_string();
    let listed = query_kind(&["get", "clusters"])
        .await
        .context(InfraCode::ClusterCreate, failure.clone())?;
    let image = settings.node_image.clone().or_else(env::node_image);
    let mut args = vec!["export", "kubeconfig"];
    if !listed.lines().any(|known| known == name) {
        announce();
        args = vec!["create", "cluster", "--wait=180s"];
        args.extend(image.iter().flat_map(|image| ["--image", image]));
    }
    args.extend(["--name", name, "--kubeconfig", &kubeconfig]);
    Invocation::new("kind", &args, CREATE_TIMEOUT)
        .output()
        .await
        .context(InfraCode::ClusterCreate, failure)?;
    Ok(path)
}

async fn query_kind(args: &[&str]) -> Result<String, CommandError> {
    Invocation::new("kind", args, QUERY_TIMEOUT).output().await
}

/// Lists the kind clusters created by `--create`, as (name, creation time). Empty if kind is not installed.
pub async fn list_created() -> Vec<(String, SystemTime)> {
    let listed = query_kind(&["get", "clusters"]).await.unwrap_or_default();
    listed
        .lines()
        .filter_map(|name| Some((name.to_owned(), created_at(name)?)))
        .collect()
}

/// Returns whether a kind cluster created by `--create` is no longer used.
///
/// The cluster must be over ten minutes old. In addition, `expired` must return true for all its namespaces that match
/// `selector` or, if they cannot be listed, none of its cluster nodes may be running.
pub async fn is_abandoned(
    name: &str,
    created: SystemTime,
    selector: &str,
    expired: impl Fn(&Namespace) -> bool,
) -> bool {
    let age = SystemTime::now().duration_since(created).unwrap_or_default();
    if age <= MIN_ABANDONED_AGE {
        return false;
    }
    let request = async {
        let text = query_kind(&["get", "kubeconfig", "--name", name]).await.ok()?;
        let kubeconfig = Kubeconfig::from_yaml(&text).ok()?;
        let context = Context::resolve(&kubeconfig, kubeconfig.current_context.as_ref()?).ok()?;
        let namespaces = kube::Api::<Namespace>::all(Box::pin(context.connect()).await.ok()?);
        namespaces.list(&ListParams::default().labels(selector)).await.ok()
    };
    if let Ok(Some(namespaces)) = tokio::time::timeout(QUERY_TIMEOUT, request).await {
        return namespaces.items.iter().all(expired);
    }
    // A timeout may only mean that the host is busy, so the cluster nodes must be known to have stopped.
    let options = ["--filter", &format!("label={KIND_LABEL}={name}")];
    let running = container_engine::list(container_engine::command(), &options).await;
    running.is_ok_and(|running| running.is_empty())
}

/// Deletes a cluster that trialnet created, and its kubeconfig.
///
/// # Errors
/// `infra/cluster-create` if kind fails, or if trialnet did not create the cluster, which is then left unchanged.
pub async fn delete_created(name: &str) -> Result<(), InfraError> {
    let message = format!("cannot delete the cluster {name}");
    if created_at(name).is_none() {
        return Err(InfraError::new(InfraCode::ClusterCreate, message).caused_by("it was not created by trialnet"));
    }
    let kubeconfig = kubeconfig_of(name)?;
    // kind writes the kubeconfig once all cluster nodes exist. Without it, docker may still be creating one.
    let mut settled = Instant::now();
    if !kubeconfig.exists() {
        settled += SETTLE_TIME;
    }
    let deleted = Box::pin(delete_until(name, &kubeconfig.to_string_lossy(), settled)).await;
    for path in [kubeconfig.with_extension("kubeconfig.lock"), kubeconfig] {
        fs_err::remove_file(path).ok();
    }
    deleted.context(InfraCode::ClusterCreate, message)
}

/// Deletes a kind cluster. Until the instant `settled`, deletes it again whenever docker creates another container for
/// it, which can happen after `kind create` was killed.
async fn delete_until(name: &str, kubeconfig: &str, settled: Instant) -> Result<(), CommandError> {
    // An explicit kubeconfig keeps kind from modifying the user's own.
    let args = ["delete", "cluster", "--name", name, "--kubeconfig", kubeconfig];
    Invocation::new("kind", &args, DELETE_TIMEOUT).output().await?;
    while Instant::now() < settled {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !query_kind(&["get", "nodes", "--name", name]).await?.trim().is_empty() {
            Invocation::new("kind", &args, DELETE_TIMEOUT).output().await?;
        }
    }
    Ok(())
}

/// Parses a cluster's creation time from its name; `None` if trialnet did not create it.
pub(super) fn created_at(name: &str) -> Option<SystemTime> {
    let (time, random) = name.strip_prefix(PREFIX)?.split_once('-')?;
    u32::from_str_radix(random, 16).ok()?;
    let seconds = u64::from_str_radix(time, 16).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

fn kubeconfig_of(name: &str) -> Result<PathBuf, InfraError> {
    let state = crate::state_dir().context(InfraCode::ClusterCreate, "cannot create the run registry")?;
    Ok(state.join(format!("{name}.kubeconfig")))
}
