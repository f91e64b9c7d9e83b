//! Chooses the cluster of a run, checks that it is local, and creates and deletes kind clusters.
//!
//! A cluster that trialnet creates (`--create`) is named `trialnet-run-<when>-<random>`. kind clusters have no labels,
//! so the name records the owner and the creation time. Its kubeconfig is a file in the registry directory, never the
//! user's own. See [`is_abandoned`] for the cleanup of a cluster whose trialnet process has died.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use backon::Retryable as _;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::version::Info;
use kube::Client;
use kube::api::ListParams;
use kube::config::Kubeconfig;
use tokio::time::Instant;
use trialnet_agent::registry::ClusterLocation;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::{Kubernetes, Ms, Provider, env};

use super::command::Invocation;
use super::kubeconfig::{self, Context};
use super::local_cluster::{self, LocalCluster};

/// The name prefix of clusters that trialnet creates.
pub const CREATED_PREFIX: &str = "trialnet-run-";
/// Timeout for the API server to respond at the start of a run.
pub const API_SERVER_TIMEOUT: Duration = Duration::from_secs(8);

/// kind's `--wait` timeout for the control plane.
const CREATE_WAIT: &str = "180s";
const CREATE_TIMEOUT: Duration = Duration::from_secs(360);
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after kind was killed docker may still create containers that kind requested. This can be slow on a busy
/// host.
const SETTLE_TIME: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a request to a busy API server.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A younger cluster is never abandoned, since its run may not have created a namespace yet.
const MIN_ABANDONED_AGE: Duration = Duration::from_secs(600);

/// The error code for an API server that does not respond.
const UNREACHABLE: &str = "infra/cluster-unreachable";
/// The error code for missing or invalid cluster settings.
pub(super) const CONFIG: &str = "infra/cluster-config";
/// The error code for a failure to create or delete a cluster.
const CREATE: &str = "infra/cluster-create";

/// The cluster options from the command line. They override the scenario's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The kubeconfig context.
    pub context: Option<String>,
    /// The name of the kind cluster or minikube profile.
    pub cluster: Option<String>,
    /// The cluster provider.
    pub provider: Option<Provider>,
    /// The kubeconfig; `None`: the files in `KUBECONFIG`, or else `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// Whether `context` may refer to a remote cluster.
    pub allow_remote: bool,
    /// Whether to create a kind cluster for this run.
    pub create: bool,
}

/// The cluster of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The provider, which determines how images are loaded.
    pub provider: Provider,
    /// Its context in the kubeconfig.
    pub context: String,
    /// The name of the kind cluster or minikube profile, or else the cluster's name in the kubeconfig.
    pub name: String,
    /// The address of its API server and its proxy, for display; empty for a cluster that is not created yet.
    pub server: String,
    /// The kubeconfig, if one was given; `None`: the default files.
    pub kubeconfig: Option<PathBuf>,
    /// Whether trialnet creates it, and therefore deletes it.
    pub created: bool,
    /// The kind node image to create it with; `None`: kind's default.
    pub node_image: Option<String>,
}

/// Chooses the cluster of a run, without sending a request to it. A cluster to be created gets its name here, so that
/// the reaper can own it before [`Cluster::create`] creates it.
///
/// Blocks while the container engine or minikube verifies the cluster; in a runtime, use [`choose_async`].
///
/// # Errors
/// `infra/cluster-config` if the context does not exist or the options conflict; `infra/cluster-remote` if the cluster
/// is not local and was not selected with both `--context` and `--allow-remote`.
pub fn choose(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    choose_with(settings, flags, local_cluster::verify)
}

/// Runs [`choose`] on the blocking thread pool.
///
/// # Errors
/// As [`choose`].
pub async fn choose_async(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    let (settings, flags) = (settings.clone(), flags.clone());
    let chosen = tokio::task::spawn_blocking(move || choose(&settings, &flags)).await;
    chosen.unwrap_or_else(|error| Err(infra_error("internal/task", "a cluster is chosen", error.to_string())))
}

/// [`local_cluster::verify`], or its replacement in a test.
type Verify = fn(&Context) -> Result<LocalCluster, String>;

fn choose_with(settings: &Kubernetes, flags: &Flags, verify: Verify) -> Result<Cluster, InfraError> {
    if flags.create {
        return plan_new_cluster(settings, flags);
    }
    let kubeconfig = kubeconfig::load(&kubeconfig::files(flags.kubeconfig.as_deref()))?;
    let provider = flags.provider.or(settings.provider);
    // A cluster or context on the command line overrides both settings in the scenario.
    let (cluster, named) = if flags.cluster.is_some() || flags.context.is_some() {
        (flags.cluster.as_ref(), flags.context.clone())
    } else {
        (settings.cluster.as_ref(), settings.context.clone())
    };
    let of_cluster = || {
        Some(match provider {
            Some(Provider::Minikube) => cluster?.clone(),
            Some(Provider::Existing) => return None,
            None if is_profile(&kubeconfig, cluster?) => cluster?.clone(),
            Some(Provider::Kind) | None => format!("kind-{}", cluster?),
        })
    };
    let current = || kubeconfig.current_context.clone();
    let context = named.or_else(of_cluster).or_else(current).ok_or_else(|| {
        infra_error(
            CONFIG,
            "the kubeconfig has a current context",
            format!(
                "it has none; select one with --context{}, or let trialnet create a kind cluster with --create",
                kubeconfig::list_contexts(&kubeconfig)
            ),
        )
    })?;
    let resolved = Context::resolve(&kubeconfig, &context)?;
    let server = resolved.server.to_string().trim_end_matches('/').to_owned();
    let local = match verify(&resolved) {
        Ok(local) => Some(local),
        Err(_) if flags.allow_remote && flags.context.is_some() => None,
        Err(reason) => {
            return Err(infra_error(
                "infra/cluster-remote",
                format!("the context {context} is a kind cluster or minikube profile on this host"),
                format!(
                    "its server is {server}, and {reason}; to use it anyway, pass `--context {context} --allow-remote`"
                ),
            ));
        }
    };
    let provider = provider
        .or(local.as_ref().map(|local| local.provider))
        .unwrap_or_else(|| guess_provider(&context, &resolved));
    let verified = local.filter(|local| local.provider == provider).map(|local| local.name);
    let name = verified.or_else(|| cluster.cloned()).unwrap_or_else(|| match provider {
        Provider::Kind => context.strip_prefix("kind-").unwrap_or(&context).to_owned(),
        Provider::Minikube => context.clone(),
        Provider::Existing => resolved.cluster_name.clone(),
    });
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

/// Guesses the provider from the kubeconfig. This decides how images are loaded, never whether the cluster is local.
fn guess_provider(name: &str, context: &Context) -> Provider {
    if name.starts_with("kind-") {
        Provider::Kind
    } else if name == "minikube" || context.has_minikube_extension() {
        Provider::Minikube
    } else {
        Provider::Existing
    }
}

/// Returns whether `name` is a minikube profile and not also a kind cluster.
fn is_profile(kubeconfig: &Kubeconfig, name: &str) -> bool {
    Context::resolve(kubeconfig, &format!("kind-{name}")).is_err()
        && Context::resolve(kubeconfig, name).is_ok_and(|context| guess_provider(name, &context) == Provider::Minikube)
}

/// Returns why the cluster of a registered run may be changed only with `--allow-remote`; blocks like [`choose`].
/// `None` if it is verified to be local, or if its context no longer resolves, in which case [`connect_registered`]
/// fails.
pub(super) fn remote_reason(cluster: &ClusterLocation) -> Option<String> {
    local_cluster::verify(&resolve_registered(cluster).ok()?).err()
}

fn resolve_registered(cluster: &ClusterLocation) -> Result<Context, InfraError> {
    let files = match cluster.kubeconfig_files.as_slice() {
        [] => kubeconfig::files(cluster.kubeconfig.as_deref()),
        files => files.to_vec(),
    };
    Context::resolve(&kubeconfig::load(&files)?, &cluster.context)
}

/// Returns the flags that a command needs to select this cluster from any directory, and, with `change`, to modify it.
/// Empty for the default cluster.
#[must_use]
pub fn cluster_args(kubeconfig: Option<&Path>, context: &str, change: bool) -> String {
    cluster_args_with(kubeconfig, context, change, local_cluster::verify)
}

fn cluster_args_with(kubeconfig: Option<&Path>, context: &str, change: bool, verify: Verify) -> String {
    let flags = Flags {
        kubeconfig: kubeconfig.map(Path::to_owned),
        ..Flags::default()
    };
    let mut args = Vec::new();
    if let Some(path) = kubeconfig {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        args.push(format!(" --kubeconfig '{}'", path.display()));
    }
    let is_default =
        choose_with(&Kubernetes::default(), &flags, verify).is_ok_and(|cluster| cluster.context == context);
    if !is_default {
        args.push(format!(" --context {context}"));
        let named = Flags {
            context: Some(context.to_owned()),
            ..flags
        };
        if change && choose_with(&Kubernetes::default(), &named, verify).is_err() {
            args.push(" --allow-remote".to_owned());
        }
    }
    args.concat()
}

fn plan_new_cluster(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, InfraError> {
    let expected = "with --create, trialnet creates its own kind cluster";
    let provider = flags.provider.or(settings.provider).unwrap_or(Provider::Kind);
    if provider != Provider::Kind {
        return Err(infra_error(
            CONFIG,
            expected,
            "a different provider is also set; remove one of the two",
        ));
    }
    if flags.context.is_some() || flags.cluster.is_some() {
        return Err(infra_error(
            CONFIG,
            expected,
            "a context or cluster is also set; remove one of the two",
        ));
    }
    let state = crate::state_dir().map_err(|error| infra_error(CONFIG, expected, error.to_string()))?;
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let name = format!("{CREATED_PREFIX}{:08x}-{:08x}", since.as_secs(), rand::random::<u32>());
    Ok(Cluster {
        provider,
        context: format!("kind-{name}"),
        kubeconfig: Some(kubeconfig_of(&state, &name)),
        server: String::new(),
        created: true,
        node_image: settings.node_image.clone().or_else(env::node_image),
        name,
    })
}

impl Cluster {
    /// Creates the cluster if trialnet owns it, and waits until its control plane is ready. kind runs as a process of
    /// the run `run`, so that the reaper kills it if trialnet dies.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's output. [`Cluster::delete`] removes a partially created cluster.
    pub async fn create(&self, run: &str) -> Result<(), InfraError> {
        if !self.created {
            return Ok(());
        }
        let kubeconfig = self.kubeconfig.clone().unwrap_or_default();
        let kubeconfig = kubeconfig.to_string_lossy();
        let mut args = vec![
            "create",
            "cluster",
            "--name",
            &self.name,
            "--kubeconfig",
            &kubeconfig,
            "--wait",
            CREATE_WAIT,
        ];
        if let Some(image) = &self.node_image {
            args.extend(["--image", image]);
        }
        Invocation::new(CREATE, "kind", &args, CREATE_TIMEOUT)
            .for_run(run)
            .output()
            .await
            .map(|_| ())
    }

    /// Deletes the cluster if trialnet owns it, even if it is only partially created. Idempotent.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's output.
    pub async fn delete(&self) -> Result<(), InfraError> {
        if self.created {
            delete_created(&self.name).await
        } else {
            Ok(())
        }
    }

    /// Returns a client for the cluster without contacting it; see [`server_version`].
    ///
    /// # Errors
    /// `infra/cluster-config` if the kubeconfig cannot be used.
    pub async fn client(&self) -> Result<Client, InfraError> {
        connect(self.kubeconfig.as_deref(), &self.context).await
    }
}

/// Returns a client for a context. The client has no retries or timeouts of its own, and never falls back to the
/// in-cluster configuration.
///
/// # Errors
/// `infra/cluster-config` if the kubeconfig cannot be used.
pub async fn connect(kubeconfig: Option<&Path>, context: &str) -> Result<Client, InfraError> {
    let config = kubeconfig::load(&kubeconfig::files(kubeconfig))?;
    Box::pin(Context::resolve(&config, context)?.connect()).await
}

/// [`connect`] for the cluster of a registered run, with the kubeconfig files that the run used.
pub(super) async fn connect_registered(cluster: &ClusterLocation) -> Result<Client, InfraError> {
    Box::pin(resolve_registered(cluster)?.connect()).await
}

/// Checks that the API server responds, and returns its version. Retries while it is busy.
///
/// # Errors
/// `infra/cluster-unreachable` with the cause.
pub async fn server_version(client: &Client, timeout: Duration) -> Result<Info, InfraError> {
    let response = with_retries(timeout, || client.apiserver_version()).await;
    response.map_err(|reason| {
        let observed = reason.to_string();
        infra_error(
            UNREACHABLE,
            "the cluster's API server responds",
            format!("{observed}; is the cluster running? Run `trialnet doctor --backend kubernetes` for details"),
        )
    })
}

/// Resolves when the API server has not responded for `threshold` and has also failed several consecutive probes, so
/// that a suspended host does not count as an outage.
pub async fn wait_until_unreachable(client: &Client, threshold: Duration) -> InfraError {
    let (mut answered, mut unanswered) = (Instant::now(), 0);
    let mut observed = String::new();
    while answered.elapsed() < threshold || unanswered < 3 {
        match server_version(client, threshold / 4).await {
            Ok(_) => (answered, unanswered) = (Instant::now(), 0),
            Err(error) => {
                observed = error.observed;
                unanswered += 1;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    infra_error(
        UNREACHABLE,
        "the API server responds throughout the run",
        format!(
            "the API server has not responded for {}: {observed}",
            Ms::from(threshold)
        ),
    )
}

/// The reason why a request to the API server failed.
#[derive(Debug)]
pub(super) enum RequestError {
    /// A permanent error from the server or the connection.
    Error(Box<kube::Error>),
    /// The timeout elapsed; includes the last transient error, if any.
    TimedOut(Duration, Option<String>),
}

impl Display for RequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Error(error) => f.write_str(&error_chain(error.as_ref())),
            Self::TimedOut(limit, last) => {
                write!(f, "no response within {}", Ms::from(*limit))?;
                last.iter().try_for_each(|last| write!(f, ", last error: {last}"))
            }
        }
    }
}

/// Sends a request, retrying for up to `timeout` while the API server is busy or the connection breaks. Refused
/// connections and rejected requests are not retried.
pub(super) async fn with_retries<T, F>(timeout: Duration, request: impl FnMut() -> F) -> Result<T, RequestError>
where
    F: Future<Output = kube::Result<T>>,
{
    let mut last = None;
    let retrying = request
        .retry(std::iter::repeat(RETRY_DELAY))
        .when(is_transient)
        .notify(|error, _| last = Some(error_chain(error)));
    match tokio::time::timeout(timeout, retrying).await {
        Ok(response) => response.map_err(|error| RequestError::Error(Box::new(error))),
        Err(_) => Err(RequestError::TimedOut(timeout, last)),
    }
}

fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        kube::Error::Auth(_) => false,
        other => !error_chain(other).to_ascii_lowercase().contains("connection refused"),
    }
}

/// Formats an error and its chain of sources, without repetitions.
#[must_use]
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut messages: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = error.to_string();
        // Some errors include their source in their own message; remove that copy.
        if let Some(last) = messages
            .last_mut()
            .filter(|last| last.len() > text.len() && last.contains(&text))
        {
            let cut = last.replace(&text, "");
            cut.trim_end_matches([' ', ':', '(', ')']).clone_into(last);
        }
        if !text.is_empty() && messages.last() != Some(&text) {
            messages.push(text);
        }
        next = error.source();
    }
    messages.retain(|text| !text.is_empty());
    messages.join(": ")
}

/// Lists the kind clusters that trialnet created, with their creation times. Empty if kind is not installed.
pub async fn list_created() -> Vec<(String, SystemTime)> {
    let listed = Invocation::new(CREATE, "kind", &["get", "clusters"], QUERY_TIMEOUT)
        .output()
        .await;
    let listed = listed.unwrap_or_default();
    listed
        .lines()
        .filter_map(|name| Some((name.to_owned(), created_at(name)?)))
        .collect()
}

/// Returns whether a cluster that trialnet created is no longer used: it is older than ten minutes, and has either no
/// unexpired run namespace or no running cluster node. `selector` selects trialnet's namespaces by label; `expired`
/// checks a namespace's annotations.
pub async fn is_abandoned(
    name: &str,
    created: SystemTime,
    selector: &str,
    expired: impl Fn(&Namespace) -> bool,
) -> bool {
    let age = SystemTime::now().duration_since(created).unwrap_or_default();
    age > MIN_ABANDONED_AGE && !in_use(name, selector, expired).await
}

async fn in_use(name: &str, selector: &str, expired: impl Fn(&Namespace) -> bool) -> bool {
    let args = ["get", "kubeconfig", "--name", name];
    let request = async {
        let text = Invocation::new(CREATE, "kind", &args, QUERY_TIMEOUT)
            .output()
            .await
            .ok()?;
        let kubeconfig = Kubeconfig::from_yaml(&text).ok()?;
        let context = Context::resolve(&kubeconfig, kubeconfig.current_context.as_ref()?).ok()?;
        let namespaces = kube::Api::<Namespace>::all(Box::pin(context.connect()).await.ok()?);
        namespaces.list(&ListParams::default().labels(selector)).await.ok()
    };
    match tokio::time::timeout(QUERY_TIMEOUT, request).await.ok().flatten() {
        Some(namespaces) => namespaces.items.iter().any(|namespace| !expired(namespace)),
        // A timeout may only mean that the host is busy.
        None => has_running_nodes(name).await,
    }
}

/// Returns whether any node of a kind cluster is running; `true` if that cannot be determined.
async fn has_running_nodes(name: &str) -> bool {
    let label = format!("label=io.x-k8s.kind.cluster={name}");
    let docker = env::kind_provider();
    let listed = Invocation::new(CREATE, &docker, &["ps", "--quiet", "--filter", &label], QUERY_TIMEOUT);
    listed.output().await.map_or(true, |running| !running.trim().is_empty())
}

/// Deletes a cluster that trialnet created, and its kubeconfig.
///
/// # Errors
/// `infra/cluster-create` if kind fails, or if trialnet did not create the cluster, which is then left unchanged.
pub async fn delete_created(name: &str) -> Result<(), InfraError> {
    let expected = format!("cluster {name} can be deleted");
    if created_at(name).is_none() {
        return Err(infra_error(CREATE, expected, "it was not created by trialnet"));
    }
    let state = crate::state_dir().map_err(|error| infra_error(CREATE, expected, error.to_string()))?;
    let kubeconfig = kubeconfig_of(&state, name);
    // kind writes the kubeconfig once all cluster nodes exist. Without it, docker may still be creating one.
    let settles = if kubeconfig.exists() {
        Duration::ZERO
    } else {
        SETTLE_TIME
    };
    let deleted = Box::pin(delete_until(name, &kubeconfig, Instant::now() + settles)).await;
    for path in [kubeconfig.clone(), kubeconfig.with_extension("kubeconfig.lock")] {
        fs_err::remove_file(path).ok();
    }
    deleted
}

/// Deletes a cluster, and again whenever one of its nodes appears before `settled`.
async fn delete_until(name: &str, kubeconfig: &Path, settled: Instant) -> Result<(), InfraError> {
    // An explicit kubeconfig keeps kind from modifying the user's own.
    let shown = kubeconfig.to_string_lossy();
    let delete = ["delete", "cluster", "--name", name, "--kubeconfig", &shown];
    loop {
        Invocation::new(CREATE, "kind", &delete, DELETE_TIMEOUT)
            .output()
            .await?;
        loop {
            if Instant::now() >= settled {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let kube_nodes = Invocation::new(CREATE, "kind", &["get", "nodes", "--name", name], QUERY_TIMEOUT);
            if !kube_nodes.output().await?.trim().is_empty() {
                break;
            }
        }
    }
}

/// Parses a cluster's creation time from its name; `None` if trialnet did not create it.
fn created_at(name: &str) -> Option<SystemTime> {
    let (when, random) = name.strip_prefix(CREATED_PREFIX)?.split_once('-')?;
    u32::from_str_radix(random, 16).ok()?;
    let seconds = u64::from_str_radix(when, 16).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

fn kubeconfig_of(state: &Path, name: &str) -> PathBuf {
    state.join(format!("{name}.kubeconfig"))
}

impl Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.provider {
            Provider::Kind => "kind cluster",
            Provider::Minikube => "minikube profile",
            Provider::Existing => "cluster",
        };
        write!(f, "{kind} {} (context {})", self.name, self.context)
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{reserve_port, step_clock};

    use super::*;

    /// Writes a kubeconfig with these contexts and servers; the first is the current one.
    fn kubeconfig(dir: &Path, contexts: &[(&str, &str)]) -> PathBuf {
        let clusters: Vec<_> = contexts
            .iter()
            .map(|(name, server)| {
                let extensions = match name.strip_prefix("profile-") {
                    Some(_) => serde_json::json!([{ "name": "cluster_info", "extension": { "provider": "minikube.sigs.k8s.io" } }]),
                    None => serde_json::json!([]),
                };
                serde_json::json!({ "name": format!("of-{name}"), "cluster": { "server": server, "extensions": extensions } })
            })
            .collect();
        let named: Vec<_> = contexts
            .iter()
            .map(|(name, _)| serde_json::json!({ "name": name, "context": { "cluster": format!("of-{name}"), "user": "me" } }))
            .collect();
        let text = serde_json::json!({
            "apiVersion": "v1", "kind": "Config", "clusters": clusters, "contexts": named, "users": [],
            "current-context": contexts.first().map_or("", |(name, _)| *name),
        });
        let path = dir.join("config");
        std::fs::write(&path, text.to_string()).unwrap();
        path
    }

    #[test]
    fn cluster_args_include_only_non_default_flags() {
        let dir = tempfile::tempdir().unwrap();
        let file = kubeconfig(dir.path(), ALL);
        let named = format!(" --kubeconfig '{}'", file.display());
        let args = |context: &str, change: bool| cluster_args_with(Some(&file), context, change, verify);
        assert_eq!(args(ALL[0].0, true), named, "the current one");
        for (context, allowed) in [("minikube", ""), ("forwarded", " --allow-remote")] {
            let elsewhere = format!("{named} --context {context}");
            assert_eq!(args(context, false), elsewhere);
            assert_eq!(args(context, true), format!("{elsewhere}{allowed}"));
        }
    }

    /// Mocks the clusters that run on the host.
    fn verify(context: &Context) -> Result<LocalCluster, String> {
        let (provider, name) = match context.server.authority().unwrap().as_str() {
            "127.0.0.1:40001" => (Provider::Kind, "work"),
            "192.168.49.2:8443" => (Provider::Minikube, "minikube"),
            "192.168.58.2:8443" => (Provider::Minikube, "profile-two"),
            _ => return Err("it is unknown".to_owned()),
        };
        let name = name.to_owned();
        Ok(LocalCluster { provider, name })
    }

    const ALL: &[(&str, &str)] = &[
        ("kind-work", "https://127.0.0.1:40001"),
        ("minikube", "https://192.168.49.2:8443"),
        ("profile-two", "https://192.168.58.2:8443"),
        ("forwarded", "https://localhost:6443"),
        ("company", "https://10.1.2.3:6443"),
        ("kind-elsewhere", "https://k8s.example.com:6443"),
        ("kind-tunnel", "https://[::1]:6443"),
        ("renamed", "https://127.0.0.1:40001"),
    ];

    fn chosen(settings: Kubernetes, flags: Flags) -> Result<Cluster, InfraError> {
        let dir = tempfile::tempdir().unwrap();
        let kubeconfig = Some(kubeconfig(dir.path(), ALL));
        choose_with(&settings, &Flags { kubeconfig, ..flags }, verify)
    }

    fn context(name: &str) -> Flags {
        Flags {
            context: Some(name.into()),
            ..Flags::default()
        }
    }

    #[test]
    fn local_clusters_are_recognised() {
        for (name, provider, cluster) in [
            ("kind-work", Provider::Kind, "work"),
            ("minikube", Provider::Minikube, "minikube"),
            ("profile-two", Provider::Minikube, "profile-two"),
            ("renamed", Provider::Kind, "work"),
        ] {
            let observed = chosen(Kubernetes::default(), context(name)).unwrap();
            assert_eq!(
                (observed.provider, observed.name.as_str(), observed.created),
                (provider, cluster, false),
                "{name}"
            );
        }
        let current = chosen(Kubernetes::default(), Flags::default()).unwrap();
        assert_eq!(current.context, "kind-work");
        assert_eq!(current.to_string(), "kind cluster work (context kind-work)");
    }

    #[test]
    fn a_remote_cluster_requires_command_line_flags() {
        for name in ["company", "kind-elsewhere", "forwarded", "kind-tunnel"] {
            let refused = [
                (Kubernetes::default(), context(name)),
                (
                    Kubernetes {
                        context: Some(name.into()),
                        ..Kubernetes::default()
                    },
                    Flags {
                        allow_remote: true,
                        ..Flags::default()
                    },
                ),
                // Setting the provider to kind does not make it local.
                (
                    Kubernetes::default(),
                    Flags {
                        provider: Some(Provider::Kind),
                        ..context(name)
                    },
                ),
            ];
            for (settings, flags) in refused {
                let error = chosen(settings, flags).unwrap_err();
                assert_eq!(error.code, "infra/cluster-remote");
                assert!(
                    error.observed.contains("--allow-remote") && error.observed.contains("https://"),
                    "{error}"
                );
            }
            let flags = Flags {
                allow_remote: true,
                ..context(name)
            };
            assert_eq!(chosen(Kubernetes::default(), flags).unwrap().context, name);
        }
    }

    #[test]
    fn the_command_line_overrides_the_scenario() {
        let file = Kubernetes {
            context: Some("minikube".into()),
            provider: Some(Provider::Minikube),
            ..Kubernetes::default()
        };
        assert_eq!(chosen(file.clone(), Flags::default()).unwrap().context, "minikube");
        let flags = Flags {
            provider: Some(Provider::Existing),
            ..context("renamed")
        };
        let observed = chosen(file, flags).unwrap();
        assert_eq!(
            (observed.context.as_str(), observed.provider),
            ("renamed", Provider::Existing)
        );
        let by_cluster = Flags {
            cluster: Some("work".into()),
            ..Flags::default()
        };
        let both = Kubernetes {
            context: Some("minikube".into()),
            ..Kubernetes::default()
        };
        assert_eq!(
            chosen(Kubernetes::default(), by_cluster.clone()).unwrap().context,
            "kind-work"
        );
        assert_eq!(chosen(both, by_cluster).unwrap().context, "kind-work");
        let by_profile = Flags {
            cluster: Some("profile-two".into()),
            ..Flags::default()
        };
        assert_eq!(
            chosen(Kubernetes::default(), by_profile).unwrap().provider,
            Provider::Minikube
        );
    }

    #[test]
    fn configuration_errors_include_the_remedy() {
        let error = chosen(Kubernetes::default(), context("gone")).unwrap_err();
        assert_eq!(error.code, "infra/cluster-config");
        assert!(error.observed.contains("kind-work, minikube"), "{error}");
        let dir = tempfile::tempdir().unwrap();
        let of = |kubeconfig: PathBuf| {
            let flags = Flags {
                kubeconfig: Some(kubeconfig),
                ..Flags::default()
            };
            choose(&Kubernetes::default(), &flags).unwrap_err()
        };
        let none = of(dir.path().join("none"));
        assert!(
            none.observed.contains("--create") && none.observed.contains("No such file"),
            "{none}"
        );
        let empty = of(kubeconfig(dir.path(), &[]));
        assert!(empty.observed.contains("--context"), "{empty}");
        let text = dir.path().join("text");
        std::fs::write(&text, "contexts: 7").unwrap();
        assert_eq!(of(text).code, "infra/cluster-config");
    }

    #[test]
    fn a_new_cluster_has_a_unique_name_with_its_creation_time() {
        let flags = Flags {
            create: true,
            ..Flags::default()
        };
        let settings = Kubernetes {
            node_image: Some("node:1".into()),
            ..Kubernetes::default()
        };
        let before = SystemTime::now();
        let created = choose(&settings, &flags).unwrap();
        assert!(
            created.created && created.provider == Provider::Kind && created.node_image.as_deref() == Some("node:1")
        );
        assert_eq!(created.context, format!("kind-{}", created.name));
        // kind's longest container name must be a valid hostname.
        assert!(
            created.name.len() + "-external-load-balancer".len() <= 63,
            "{}",
            created.name
        );
        // The name has the time in whole seconds.
        let meanwhile = before - Duration::from_secs(1)..=SystemTime::now();
        assert!(
            meanwhile.contains(&created_at(&created.name).unwrap()),
            "{}",
            created.name
        );
        assert_ne!(choose(&settings, &flags).unwrap().name, created.name);
        for flags in [
            context("kind-work"),
            Flags {
                provider: Some(Provider::Minikube),
                ..Flags::default()
            },
        ] {
            let error = choose(&settings, &Flags { create: true, ..flags }).unwrap_err();
            assert_eq!(error.code, "infra/cluster-config");
        }
    }

    #[tokio::test]
    async fn foreign_clusters_are_never_deleted() {
        for name in [
            "work",
            "trialnet",
            "trialnet-run-",
            "trialnet-run-mine",
            "trialnet-run-12345678",
            "trialnet-run-zz-00000000",
        ] {
            assert_eq!(created_at(name), None, "{name}");
            assert!(
                delete_created(name).await.unwrap_err().observed.contains("not created"),
                "{name}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_api_server_is_reported_within_seconds() {
        step_clock();
        let dir = tempfile::tempdir().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let silent = listener.local_addr().unwrap();
        let (_reserved, closed) = reserve_port();
        for (address, limit, message) in [
            (closed, Duration::from_secs(5), "onnection refused"),
            (silent, Duration::from_millis(300), "no response within"),
        ] {
            let path = kubeconfig(dir.path(), &[("here", &format!("http://{address}"))]);
            let client = connect(Some(&path), "here").await.unwrap();
            let error = server_version(&client, limit).await.unwrap_err();
            assert_eq!(error.code, "infra/cluster-unreachable");
            assert!(error.observed.contains(message), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transient_errors_do_not_mean_an_unreachable_api_server() {
        use super::super::mock::{MockResponse, server, status};
        let version = serde_json::json!({ "major": "1", "minor": "34", "gitVersion": "v1.34.4", "gitCommit": "", "gitTreeState": "",
            "buildDate": "", "goVersion": "", "compiler": "", "platform": "" });
        let mut bad = vec![
            status(503, "ServiceUnavailable", "busy"),
            MockResponse::ConnectionError("connection reset"),
        ];
        let good = version.clone();
        let (client, _) = server(move |_| bad.pop().unwrap_or_else(|| MockResponse::Json(200, good.clone())));
        assert_eq!(server_version(&client, API_SERVER_TIMEOUT).await.unwrap().minor, "34");
        let (client, requests) = server(|_| status(403, "Forbidden", "no"));
        assert!(server_version(&client, API_SERVER_TIMEOUT).await.is_err());
        assert_eq!(requests.lock().unwrap().len(), 1, "a rejected request is not retried");
        let (client, _) = server(|_| MockResponse::Hangs);
        let begun = Instant::now();
        let gone = wait_until_unreachable(&client, Duration::from_secs(8)).await;
        assert_eq!(gone.code, "infra/cluster-unreachable", "{gone}");
        assert!(begun.elapsed() < Duration::from_secs(11), "{:?}", begun.elapsed());
        // An occasional response keeps it from counting as unreachable.
        let mut count = 0;
        let (client, _) = server(move |_| {
            count += 1;
            if count % 3 == 0 {
                MockResponse::Json(200, version.clone())
            } else {
                MockResponse::Hangs
            }
        });
        assert!(
            tokio::time::timeout(
                Duration::from_secs(60),
                wait_until_unreachable(&client, Duration::from_secs(8))
            )
            .await
            .is_err()
        );
    }

    #[test]
    fn error_chains_have_no_repetitions() {
        #[derive(Debug, thiserror::Error)]
        #[error("outer: {0}")]
        struct Repeats(#[source] std::io::Error);
        #[derive(Debug, thiserror::Error)]
        #[error("plain")]
        struct Plain(#[source] std::io::Error);

        let cause = || std::io::Error::other("the disk is full");
        assert_eq!(error_chain(&Repeats(cause())), "outer: the disk is full");
        assert_eq!(error_chain(&Plain(cause())), "plain: the disk is full");
        assert_eq!(error_chain(&cause()), "the disk is full");
    }
}
