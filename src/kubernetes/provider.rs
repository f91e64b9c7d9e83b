//! Clusters: which one a run uses, whether it is local, and making one.
//!
//! A cluster that trialnet makes (`--create`) is called `trialnet-run-<when>-<random>`: a kind cluster carries no labels of its own, so its name says whose it
//! is and when it was made. Its kubeconfig is a file of the registry folder, never the user's own. See [`is_abandoned`] for what becomes of one whose trialnet is gone.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::version::Info;
use kube::Client;
use kube::api::ListParams;
use kube::config::Kubeconfig;
use tokio::time::Instant;
use trialnet_agent::registry::InCluster;
use trialnet_model::error::{Trouble, trouble};
use trialnet_model::{Kubernetes, Ms, Provider, env};

use super::command::Call;
use super::kubeconfig::{self, Context};
use super::local_cluster::{self, LocalCluster};

/// What the names of clusters begin with that trialnet has made.
pub const CREATED_PREFIX: &str = "trialnet-run-";
/// How long an API server has to answer when a run begins.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(8);

/// kind's own limit for the control plane, as its command line wants it, and the whole of it.
const CREATE_WAIT: &str = "180s";
const CREATE_LIMIT: Duration = Duration::from_secs(360);
const DELETE_LIMIT: Duration = Duration::from_secs(60);
const ASK_LIMIT: Duration = Duration::from_secs(10);
/// How long after kind was ended docker may still make what kind had asked for, which on a busy machine takes its time; and between two looks whether it did.
const SETTLES: Duration = Duration::from_secs(25);
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Between two questions to an API server that is busy.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// A cluster that is younger may be one whose namespace does not exist yet.
const YOUNG: Duration = Duration::from_secs(600);

/// The API server does not answer.
const UNREACHABLE: &str = "infra/cluster-unreachable";
/// No or bad settings of clusters.
pub(super) const CONFIG: &str = "infra/cluster-config";
/// Making or removing a cluster.
const CREATE: &str = "infra/cluster-create";

/// What the command line says of the cluster. It goes before what the file says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The context of the kubeconfig.
    pub context: Option<String>,
    /// The name of the kind cluster or minikube profile.
    pub cluster: Option<String>,
    /// What kind of cluster it is.
    pub provider: Option<Provider>,
    /// The kubeconfig; `None`: those that `KUBECONFIG` names, else `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// Whether the context that is named here may be that of a cluster elsewhere.
    pub allow_remote: bool,
    /// Make a kind cluster for this run.
    pub create: bool,
}

/// The cluster of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// How images get into it.
    pub provider: Provider,
    /// Its context in the kubeconfig.
    pub context: String,
    /// The name of the kind cluster or minikube profile; of any other cluster, what the kubeconfig calls it.
    pub name: String,
    /// The address of its API server and its proxy, for display; empty for a cluster that is yet to be made.
    pub server: String,
    /// The kubeconfig that was named; `None`: the usual ones.
    pub kubeconfig: Option<PathBuf>,
    /// Whether trialnet makes it, and therefore removes it.
    pub created: bool,
    /// The node image for making it; `None`: kind's own choice.
    pub node_image: Option<String>,
}

/// Chooses the cluster of a run, without a request to it. A cluster that is to be made for the run has its name
/// afterwards, so that a guard can own it before [`Cluster::make`] makes it.
///
/// It blocks while the container engine or minikube verifies the cluster; in a runtime, use [`choose_async`].
///
/// # Errors
/// `infra/cluster-config` when there is no such context, or what was asked contradicts itself; `infra/cluster-remote` when the cluster is not local and
/// was not named by `--context` together with `--allow-remote`.
pub fn choose(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, Trouble> {
    choose_with(settings, flags, local_cluster::verify)
}

/// [`choose`] on the blocking thread pool.
///
/// # Errors
/// As [`choose`].
pub async fn choose_async(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, Trouble> {
    let (settings, flags) = (settings.clone(), flags.clone());
    let chosen = tokio::task::spawn_blocking(move || choose(&settings, &flags)).await;
    chosen.unwrap_or_else(|error| Err(trouble("internal/task", "a cluster is chosen", error.to_string())))
}

/// [`local_cluster::verify`], or its replacement in a test.
type Verify = fn(&Context) -> Result<LocalCluster, String>;

fn choose_with(settings: &Kubernetes, flags: &Flags, verify: Verify) -> Result<Cluster, Trouble> {
    if flags.create {
        return to_be_made(settings, flags);
    }
    let kubeconfig = kubeconfig::load(&kubeconfig::files(flags.kubeconfig.as_deref()))?;
    let provider = flags.provider.or(settings.provider);
    // Whoever names one on the command line means that one, whatever the file says of the other.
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
        trouble(
            CONFIG,
            "the kubeconfig has a current context",
            format!(
                "it has none; name one with --context{}, or let trialnet make a kind cluster with --create",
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
            return Err(trouble(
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

/// The provider that the kubeconfig suggests. It decides how images are loaded, never whether the cluster is local.
fn guess_provider(name: &str, context: &Context) -> Provider {
    if name.starts_with("kind-") {
        Provider::Kind
    } else if name == "minikube" || context.has_minikube_extension() {
        Provider::Minikube
    } else {
        Provider::Existing
    }
}

/// Whether this is the name of a profile of minikube, and of no cluster of kind.
fn is_profile(kubeconfig: &Kubeconfig, name: &str) -> bool {
    Context::resolve(kubeconfig, &format!("kind-{name}")).is_err()
        && Context::resolve(kubeconfig, name).is_ok_and(|context| guess_provider(name, &context) == Provider::Minikube)
}

/// Why the cluster of a registered run may be changed only with `--allow-remote`; blocks like [`choose`]. `None` if it
/// is verified to be local, or if its context no longer resolves, in which case [`connect_registered`] fails.
pub(super) fn why_remote(cluster: &InCluster) -> Option<String> {
    local_cluster::verify(&resolve_registered(cluster).ok()?).err()
}

fn resolve_registered(cluster: &InCluster) -> Result<Context, Trouble> {
    let files = match cluster.kubeconfig_files.as_slice() {
        [] => kubeconfig::files(cluster.kubeconfig.as_deref()),
        files => files.to_vec(),
    };
    Context::resolve(&kubeconfig::load(&files)?, &cluster.context)
}

/// What has to be added to a command so that it finds this cluster, from whatever folder, or may `change` something there; nothing for the one that it finds by
/// itself.
#[must_use]
pub fn way(kubeconfig: Option<&Path>, context: &str, change: bool) -> String {
    way_with(kubeconfig, context, change, local_cluster::verify)
}

fn way_with(kubeconfig: Option<&Path>, context: &str, change: bool, verify: Verify) -> String {
    let flags = Flags {
        kubeconfig: kubeconfig.map(Path::to_owned),
        ..Flags::default()
    };
    let mut way = Vec::new();
    if let Some(path) = kubeconfig {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        way.push(format!(" --kubeconfig '{}'", path.display()));
    }
    let usual = choose_with(&Kubernetes::default(), &flags, verify).is_ok_and(|cluster| cluster.context == context);
    if !usual {
        way.push(format!(" --context {context}"));
        let named = Flags {
            context: Some(context.to_owned()),
            ..flags
        };
        if change && choose_with(&Kubernetes::default(), &named, verify).is_err() {
            way.push(" --allow-remote".to_owned());
        }
    }
    way.concat()
}

fn to_be_made(settings: &Kubernetes, flags: &Flags) -> Result<Cluster, Trouble> {
    let expected = "with --create trialnet makes a kind cluster of its own";
    let provider = flags.provider.or(settings.provider).unwrap_or(Provider::Kind);
    if provider != Provider::Kind {
        return Err(trouble(
            CONFIG,
            expected,
            "another provider is asked for; leave out one of both",
        ));
    }
    if flags.context.is_some() || flags.cluster.is_some() {
        return Err(trouble(
            CONFIG,
            expected,
            "a context or cluster is named as well; leave out one of both",
        ));
    }
    let state = crate::state_dir().map_err(|error| trouble(CONFIG, expected, error.to_string()))?;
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
    /// Makes the cluster, if it is one that trialnet makes; returns when its control plane is ready. kind is a process of the run `run`, so that
    /// the guard ends it when trialnet is gone.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's words. What was made of it is for [`Cluster::delete`] to remove.
    pub async fn make(&self, run: &str) -> Result<(), Trouble> {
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
        Call::new(CREATE, "kind", &args, CREATE_LIMIT)
            .of_run(run)
            .output()
            .await
            .map(|_| ())
    }

    /// Removes the cluster, if it is one that trialnet makes. Idempotent; also of one that is half made.
    ///
    /// # Errors
    /// `infra/cluster-create` with kind's words.
    pub async fn delete(&self) -> Result<(), Trouble> {
        if self.created {
            delete_created(&self.name).await
        } else {
            Ok(())
        }
    }

    /// A client for it. Nothing is asked of the server yet: see [`answers`].
    ///
    /// # Errors
    /// `infra/cluster-config` when the kubeconfig cannot be used.
    pub async fn client(&self) -> Result<Client, Trouble> {
        connect(self.kubeconfig.as_deref(), &self.context).await
    }
}

/// A client for a context. It tries nothing again by itself, waits for no answer longer than its caller does, and never takes a cluster
/// that it runs inside of.
///
/// # Errors
/// `infra/cluster-config` when the kubeconfig cannot be used.
pub async fn connect(kubeconfig: Option<&Path>, context: &str) -> Result<Client, Trouble> {
    let config = kubeconfig::load(&kubeconfig::files(kubeconfig))?;
    Box::pin(Context::resolve(&config, context)?.connect()).await
}

/// [`connect`] for the cluster of a registered run, with the kubeconfig files that the run used.
pub(super) async fn connect_registered(cluster: &InCluster) -> Result<Client, Trouble> {
    Box::pin(resolve_registered(cluster)?.connect()).await
}

/// Whether the API server answers, and what it is. One that is busy is asked again.
///
/// # Errors
/// `infra/cluster-unreachable` with the cause.
pub async fn answers(client: &Client, limit: Duration) -> Result<Info, Trouble> {
    let answer = patiently(limit, || client.apiserver_version()).await;
    answer.map_err(|why| {
        let seen = why.to_string();
        trouble(
            UNREACHABLE,
            "the API server of the cluster answers",
            format!("{seen}; does the cluster run? `trialnet doctor --backend kubernetes` looks closer"),
        )
    })
}

/// Ends when the API server has not answered for so long, nor the last few questions: time in which this machine stood still is none of its.
pub async fn lost(client: &Client, away: Duration) -> Trouble {
    let (mut answered, mut unanswered) = (Instant::now(), 0);
    let mut seen = String::new();
    while answered.elapsed() < away || unanswered < 3 {
        match answers(client, away / 4).await {
            Ok(_) => (answered, unanswered) = (Instant::now(), 0),
            Err(trouble) => {
                seen = trouble.seen;
                unanswered += 1;
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    trouble(
        UNREACHABLE,
        "an API server that answers as long as the run",
        format!("the API server has not answered for {}: {seen}", Ms::from(away)),
    )
}

/// Why the API server gave nothing.
#[derive(Debug)]
pub(super) enum Unanswered {
    /// What it, or the connection, said.
    Error(Box<kube::Error>),
    /// Nothing, or nothing that lasts, within the limit; with the last of it.
    Late(Duration, Option<String>),
}

impl Display for Unanswered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Error(error) => f.write_str(&causes(error.as_ref())),
            Self::Late(limit, last) => {
                write!(f, "no answer within {}", Ms::from(*limit))?;
                last.iter().try_for_each(|last| write!(f, ", the last time: {last}"))
            }
        }
    }
}

/// Asks the API server within `limit`, again while it is busy or the connection breaks. That nobody listens, and what it refuses, is an answer.
pub(super) async fn patiently<T, F>(limit: Duration, mut ask: impl FnMut() -> F) -> Result<T, Unanswered>
where
    F: Future<Output = kube::Result<T>>,
{
    let deadline = Instant::now() + limit;
    let mut last = None;
    loop {
        match tokio::time::timeout_at(deadline, ask()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) if may_pass(&error) => last = Some(causes(&error)),
            Ok(Err(error)) => return Err(Unanswered::Error(Box::new(error))),
            Err(_) => return Err(Unanswered::Late(limit, last)),
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

fn may_pass(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        kube::Error::Auth(_) => false,
        other => !causes(other).to_ascii_lowercase().contains("connection refused"),
    }
}

/// What an error says with all its causes, nothing twice.
#[must_use]
pub fn causes(error: &dyn std::error::Error) -> String {
    let mut words: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = error.to_string();
        // Some errors repeat their cause in their own words; the cause alone is enough then.
        if let Some(last) = words
            .last_mut()
            .filter(|last| last.len() > text.len() && last.contains(&text))
        {
            let cut = last.replace(&text, "");
            cut.trim_end_matches([' ', ':', '(', ')']).clone_into(last);
        }
        if !text.is_empty() && words.last() != Some(&text) {
            words.push(text);
        }
        next = error.source();
    }
    words.retain(|text| !text.is_empty());
    words.join(": ")
}

/// The clusters of kind that trialnet has made, with the moment of each; none where kind is not there.
pub async fn created() -> Vec<(String, SystemTime)> {
    let listed = Call::new(CREATE, "kind", &["get", "clusters"], ASK_LIMIT)
        .output()
        .await;
    let listed = listed.unwrap_or_default();
    listed
        .lines()
        .filter_map(|name| Some((name.to_owned(), made_at(name)?)))
        .collect()
}

/// Whether nobody uses a cluster any more that trialnet has made: it is older than ten minutes, and holds no namespace of a run that has not expired, or none of
/// its machines runs. `selector` selects namespaces of ours by label; `expired` says whether one is over, from its annotations.
pub async fn is_abandoned(name: &str, made: SystemTime, selector: &str, expired: impl Fn(&Namespace) -> bool) -> bool {
    let age = SystemTime::now().duration_since(made).unwrap_or_default();
    age > YOUNG && !in_use(name, selector, expired).await
}

async fn in_use(name: &str, selector: &str, expired: impl Fn(&Namespace) -> bool) -> bool {
    let args = ["get", "kubeconfig", "--name", name];
    let asked = async {
        let text = Call::new(CREATE, "kind", &args, ASK_LIMIT).output().await.ok()?;
        let kubeconfig = Kubeconfig::from_yaml(&text).ok()?;
        let context = Context::resolve(&kubeconfig, kubeconfig.current_context.as_ref()?).ok()?;
        let namespaces = kube::Api::<Namespace>::all(Box::pin(context.connect()).await.ok()?);
        namespaces.list(&ListParams::default().labels(selector)).await.ok()
    };
    match tokio::time::timeout(ASK_LIMIT, asked).await.ok().flatten() {
        Some(namespaces) => namespaces.items.iter().any(|namespace| !expired(namespace)),
        // No answer may be no more than a busy machine.
        None => runs(name).await,
    }
}

/// Whether any machine of a kind cluster runs, or nobody says.
async fn runs(name: &str) -> bool {
    let label = format!("label=io.x-k8s.kind.cluster={name}");
    let docker = env::kind_provider();
    let listed = Call::new(CREATE, &docker, &["ps", "--quiet", "--filter", &label], ASK_LIMIT);
    listed.output().await.map_or(true, |running| !running.trim().is_empty())
}

/// Removes a cluster that trialnet has made, by its name, and its kubeconfig.
///
/// # Errors
/// `infra/cluster-create` with kind's words; for any other cluster it does nothing but say so.
pub async fn delete_created(name: &str) -> Result<(), Trouble> {
    let expected = format!("the cluster {name} can be removed");
    if made_at(name).is_none() {
        return Err(trouble(CREATE, expected, "trialnet has not made it"));
    }
    let state = crate::state_dir().map_err(|error| trouble(CREATE, expected, error.to_string()))?;
    let kubeconfig = kubeconfig_of(&state, name);
    // kind writes it when all machines are there. Without it one may still come: docker goes on with what it was asked to do.
    let settles = if kubeconfig.exists() { Duration::ZERO } else { SETTLES };
    let deleted = Box::pin(delete_until(name, &kubeconfig, Instant::now() + settles)).await;
    for path in [kubeconfig.clone(), kubeconfig.with_extension("kubeconfig.lock")] {
        fs_err::remove_file(path).ok();
    }
    deleted
}

/// Removes a cluster, and what of it appears until then.
async fn delete_until(name: &str, kubeconfig: &Path, settled: Instant) -> Result<(), Trouble> {
    // Named, so that kind leaves the user's own kubeconfig alone.
    let shown = kubeconfig.to_string_lossy();
    let delete = ["delete", "cluster", "--name", name, "--kubeconfig", &shown];
    loop {
        Call::new(CREATE, "kind", &delete, DELETE_LIMIT).output().await?;
        loop {
            if Instant::now() >= settled {
                return Ok(());
            }
            tokio::time::sleep(LOOK_EVERY).await;
            let machines = Call::new(CREATE, "kind", &["get", "nodes", "--name", name], ASK_LIMIT);
            if !machines.output().await?.trim().is_empty() {
                break;
            }
        }
    }
}

/// When a cluster was made, from its name; `None`: not by trialnet.
fn made_at(name: &str) -> Option<SystemTime> {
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

    /// A kubeconfig with these contexts and servers; the first is the current one.
    fn kubeconfig(folder: &Path, contexts: &[(&str, &str)]) -> PathBuf {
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
        let path = folder.join("config");
        std::fs::write(&path, text.to_string()).unwrap();
        path
    }

    #[test]
    fn a_command_is_told_what_it_does_not_find_by_itself() {
        let folder = tempfile::tempdir().unwrap();
        let file = kubeconfig(folder.path(), ALL);
        let named = format!(" --kubeconfig '{}'", file.display());
        let way = |context: &str, change: bool| way_with(Some(&file), context, change, verify);
        assert_eq!(way(ALL[0].0, true), named, "the current one");
        for (context, allowed) in [("minikube", ""), ("forwarded", " --allow-remote")] {
            let elsewhere = format!("{named} --context {context}");
            assert_eq!(way(context, false), elsewhere);
            assert_eq!(way(context, true), format!("{elsewhere}{allowed}"));
        }
    }

    /// The clusters that run on the host of these tests.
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

    fn chosen(settings: Kubernetes, flags: Flags) -> Result<Cluster, Trouble> {
        let folder = tempfile::tempdir().unwrap();
        let kubeconfig = Some(kubeconfig(folder.path(), ALL));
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
            let seen = chosen(Kubernetes::default(), context(name)).unwrap();
            assert_eq!(
                (seen.provider, seen.name.as_str(), seen.created),
                (provider, cluster, false),
                "{name}"
            );
        }
        let current = chosen(Kubernetes::default(), Flags::default()).unwrap();
        assert_eq!(current.context, "kind-work");
        assert_eq!(current.to_string(), "kind cluster work (context kind-work)");
    }

    #[test]
    fn a_cluster_elsewhere_is_taken_only_when_the_command_line_names_it() {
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
                // That somebody calls it kind's does not make it local.
                (
                    Kubernetes::default(),
                    Flags {
                        provider: Some(Provider::Kind),
                        ..context(name)
                    },
                ),
            ];
            for (settings, flags) in refused {
                let trouble = chosen(settings, flags).unwrap_err();
                assert_eq!(trouble.code, "infra/cluster-remote");
                assert!(
                    trouble.seen.contains("--allow-remote") && trouble.seen.contains("https://"),
                    "{trouble}"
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
    fn the_command_line_goes_before_the_file() {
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
        let seen = chosen(file, flags).unwrap();
        assert_eq!((seen.context.as_str(), seen.provider), ("renamed", Provider::Existing));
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
    fn what_is_missing_is_told_with_the_way_out() {
        let trouble = chosen(Kubernetes::default(), context("gone")).unwrap_err();
        assert_eq!(trouble.code, "infra/cluster-config");
        assert!(trouble.seen.contains("kind-work, minikube"), "{trouble}");
        let folder = tempfile::tempdir().unwrap();
        let of = |kubeconfig: PathBuf| {
            let flags = Flags {
                kubeconfig: Some(kubeconfig),
                ..Flags::default()
            };
            choose(&Kubernetes::default(), &flags).unwrap_err()
        };
        let none = of(folder.path().join("none"));
        assert!(
            none.seen.contains("--create") && none.seen.contains("No such file"),
            "{none}"
        );
        let empty = of(kubeconfig(folder.path(), &[]));
        assert!(empty.seen.contains("--context"), "{empty}");
        let text = folder.path().join("text");
        std::fs::write(&text, "contexts: 7").unwrap();
        assert_eq!(of(text).code, "infra/cluster-config");
    }

    #[test]
    fn a_cluster_to_be_made_has_a_name_that_says_so() {
        let flags = Flags {
            create: true,
            ..Flags::default()
        };
        let settings = Kubernetes {
            node_image: Some("node:1".into()),
            ..Kubernetes::default()
        };
        let before = SystemTime::now();
        let made = choose(&settings, &flags).unwrap();
        assert!(made.created && made.provider == Provider::Kind && made.node_image.as_deref() == Some("node:1"));
        assert_eq!(made.context, format!("kind-{}", made.name));
        // The longest container name of kind is a host name.
        assert!(made.name.len() + "-external-load-balancer".len() <= 63, "{}", made.name);
        // The name has the time in whole seconds.
        let meanwhile = before - Duration::from_secs(1)..=SystemTime::now();
        assert!(meanwhile.contains(&made_at(&made.name).unwrap()), "{}", made.name);
        assert_ne!(choose(&settings, &flags).unwrap().name, made.name);
        for flags in [
            context("kind-work"),
            Flags {
                provider: Some(Provider::Minikube),
                ..Flags::default()
            },
        ] {
            let trouble = choose(&settings, &Flags { create: true, ..flags }).unwrap_err();
            assert_eq!(trouble.code, "infra/cluster-config");
        }
    }

    #[tokio::test]
    async fn clusters_of_others_are_never_removed() {
        for name in [
            "work",
            "trialnet",
            "trialnet-run-",
            "trialnet-run-mine",
            "trialnet-run-12345678",
            "trialnet-run-zz-00000000",
        ] {
            assert_eq!(made_at(name), None, "{name}");
            assert!(
                delete_created(name).await.unwrap_err().seen.contains("not made"),
                "{name}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_api_server_that_is_not_there_is_told_within_seconds() {
        step_clock();
        let folder = tempfile::tempdir().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let silent = listener.local_addr().unwrap();
        let (_reserved, closed) = reserve_port();
        for (address, limit, words) in [
            (closed, Duration::from_secs(5), "onnection refused"),
            (silent, Duration::from_millis(300), "no answer within"),
        ] {
            let path = kubeconfig(folder.path(), &[("here", &format!("http://{address}"))]);
            let client = connect(Some(&path), "here").await.unwrap();
            let trouble = answers(&client, limit).await.unwrap_err();
            assert_eq!(trouble.code, "infra/cluster-unreachable");
            assert!(trouble.seen.contains(words), "{trouble}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_bad_answer_is_not_a_lost_api_server() {
        use super::super::mock::{Answer, server, status};
        let version = serde_json::json!({ "major": "1", "minor": "34", "gitVersion": "v1.34.4", "gitCommit": "", "gitTreeState": "",
            "buildDate": "", "goVersion": "", "compiler": "", "platform": "" });
        let mut bad = vec![
            status(503, "ServiceUnavailable", "busy"),
            Answer::Broken("connection reset"),
        ];
        let good = version.clone();
        let (client, _) = server(move |_| bad.pop().unwrap_or_else(|| Answer::Json(200, good.clone())));
        assert_eq!(answers(&client, ANSWER_LIMIT).await.unwrap().minor, "34");
        let (client, seen) = server(|_| status(403, "Forbidden", "no"));
        assert!(answers(&client, ANSWER_LIMIT).await.is_err());
        assert_eq!(seen.lock().unwrap().len(), 1, "a refusal is an answer");
        let (client, _) = server(|_| Answer::Hangs);
        let begun = Instant::now();
        let gone = lost(&client, Duration::from_secs(8)).await;
        assert_eq!(gone.code, "infra/cluster-unreachable", "{gone}");
        assert!(begun.elapsed() < Duration::from_secs(11), "{:?}", begun.elapsed());
        // One answer in between, and it is not lost.
        let mut asked = 0;
        let (client, _) = server(move |_| {
            asked += 1;
            if asked % 3 == 0 {
                Answer::Json(200, version.clone())
            } else {
                Answer::Hangs
            }
        });
        assert!(
            tokio::time::timeout(Duration::from_secs(60), lost(&client, Duration::from_secs(8)))
                .await
                .is_err()
        );
    }

    #[test]
    fn causes_are_told_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("outer: {0}")]
        struct Repeats(#[source] std::io::Error);
        #[derive(Debug, thiserror::Error)]
        #[error("plain")]
        struct Plain(#[source] std::io::Error);

        let cause = || std::io::Error::other("the disk is full");
        assert_eq!(causes(&Repeats(cause())), "outer: the disk is full");
        assert_eq!(causes(&Plain(cause())), "plain: the disk is full");
        assert_eq!(causes(&cause()), "the disk is full");
    }
}
