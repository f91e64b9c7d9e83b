//! Sessions on Kubernetes: networks that keep running after the command exits, without a reaper.
//!
//! The session state (including the seed of all keys) is stored in a Secret in the namespace, so that it can be used
//! from any terminal or host. The namespace has the session label and the expiry.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::AsyncBufRead;
use futures::future::join_all;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::ResourceExt;
use kube::api::LogParams;
use serde_json::json;
use tokio::sync::mpsc;
use trialnet_engine::backend::NodeOps;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, NodeSpec};
use trialnet_model::sync::lock;
use trialnet_model::{LinkFaults, Ms, Persistence};

use super::Kubernetes;
use super::network::Network;
use crate::api::deletions::namespace_deleted;
use crate::api::watch::PodWatcher;
use crate::api::{Api, Cause, Manifest, is_terminating};
use crate::lifecycle::{gc, teardown};
use crate::objects::{self, EXPIRES, MANAGED_BY, MANAGER, RUN, SCENARIO, SESSION_SECRET, expires_in};
use crate::provider::{self, Flags};
use crate::run::{RunPods, owner};

/// The label, with the value `true`, on the namespace of a session (`trialnet up`) and on its state Secret.
pub const SESSION_LABEL: &str = "trialnet.dev/session";
/// The key of the session state in the session's Secret ([`SESSION_SECRET`]).
const STATE_KEY: &str = "session.json";
/// The key, in the session's Secret, of the token that authenticates trialnet to the supervisors.
const TOKEN_KEY: &str = "control-token";
/// The annotation on a session's Secret that names the command holding the session's lock, and when the lock expires.
const LOCK_ANNOTATION: &str = "trialnet.dev/lock";
/// How long the lock on a session stays valid if the command that holds it dies.
const LOCK_TTL: Ms = Ms(300_000);
/// Timeout for connecting to the supervisors of a running network, or to a log stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to the namespace of a session, a network that keeps running after `trialnet up`.
#[derive(Clone)]
pub struct SessionNamespace {
    api: Api,
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context of the session's cluster.
    pub context: String,
    /// The name of the namespace that holds the session's pods and state.
    pub namespace: String,
    /// The ID of the `trialnet up` run that started the session.
    pub run: String,
    /// The name of the scenario that the session was started from.
    pub scenario: String,
}

impl std::fmt::Debug for SessionNamespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} in {}", self.namespace, self.context)
    }
}

/// Proof of holding the lock from [`SessionNamespace::try_lock`], which allows modifying a session's network.
#[derive(Debug)]
pub struct SessionLock(String);

/// Lists the session namespaces. Returns none if no cluster was specified and the default one does not respond within
/// `timeout`.
///
/// # Errors
/// If a specified cluster does not respond, or the namespaces cannot be listed.
pub async fn list_sessions(flags: &Flags, timeout: Duration) -> Result<Vec<SessionNamespace>, InfraError> {
    let Some(api) = gc::connect(flags, timeout).await? else {
        return Ok(Vec::new());
    };
    let selector = format!("{MANAGED_BY}={MANAGER},{SESSION_LABEL}=true");
    let mut namespaces = api.list::<Namespace>(None, &selector).await?;
    namespaces.retain(|namespace| !is_terminating(namespace));
    let session = |namespace: &Namespace| {
        let label = |name| namespace.labels().get(name).cloned().unwrap_or_default();
        SessionNamespace {
            api: api.clone(),
            kubeconfig: flags.kubeconfig.clone(),
            context: api.context().unwrap_or_default().to_owned(),
            namespace: namespace.name_any(),
            run: label(RUN),
            scenario: label(SCENARIO),
        }
    };
    Ok(namespaces.iter().map(session).collect())
}

/// Wraps `text` so that it is serialized in base64, as the values in a Secret's `data` must be.
fn encode(text: &str) -> ByteString {
    ByteString(text.into())
}

impl SessionNamespace {
    /// Returns the command-line flags that select this session's cluster, for commands suggested to the user. If
    /// `change` is set, includes `--allow-remote` where modifying the cluster requires it.
    #[must_use]
    pub fn cluster_flags(&self, change: bool) -> String {
        provider::cluster_args(self.kubeconfig.as_deref(), &self.context, change)
    }

    async fn secret(&self) -> Result<Secret, InfraError> {
        let secret = self.api.get(Some(&self.namespace), SESSION_SECRET).await?;
        secret.ok_or_else(|| self.state_error("does not exist"))
    }

    fn state_error(&self, predicate: &str) -> InfraError {
        let message = format!(
            "the Secret {SESSION_SECRET} in the namespace {} {predicate}",
            self.namespace
        );
        InfraError::new(InfraCode::SessionState, message)
    }

    /// Returns the last saved session state.
    ///
    /// # Errors
    /// If the Secret or its key is missing.
    pub async fn load(&self) -> Result<String, InfraError> {
        self.read_key(STATE_KEY).await
    }

    async fn read_key(&self, key: &str) -> Result<String, InfraError> {
        let mut data = self.secret().await?.data.unwrap_or_default();
        let ByteString(state) = data
            .remove(key)
            .ok_or_else(|| self.state_error(&format!("has no key {key}")))?;
        String::from_utf8(state).map_err(|error| self.state_error(&format!("has an invalid key {key}: {error}")))
    }

    /// Saves the serialized session `state` in the session's Secret, where later commands read it.
    ///
    /// # Errors
    /// If the API call fails.
    pub async fn save(&self, state: &str) -> Result<(), InfraError> {
        self.patch_secret(&json!({ "data": { STATE_KEY: encode(state) } }))
            .await
    }

    async fn patch_secret(&self, patch: &serde_json::Value) -> Result<(), InfraError> {
        let patched = self.api.merge::<Secret>(Some(&self.namespace), SESSION_SECRET, patch);
        (patched.await?.then_some(())).ok_or_else(|| self.state_error("does not exist"))
    }

    /// Acquires the lock that lets only one command at a time modify the session's network. Does not wait for it.
    ///
    /// # Errors
    /// `infra/session-busy`, which names the current holder; any API failure.
    pub async fn try_lock(&self) -> Result<SessionLock, InfraError> {
        let busy = |message: &str| Err(InfraError::new(InfraCode::SessionBusy, message));
        let secret = self.secret().await?;
        if let Some(annotation) = secret.annotations().get(LOCK_ANNOTATION)
            && let Some((holder, until)) = annotation.rsplit_once(' ')
            && humantime::parse_rfc3339(until).is_ok_and(|until| until > SystemTime::now())
        {
            return busy(&format!("locked by {holder}"));
        }
        let annotation = format!("{} {}", owner(), expires_in(LOCK_TTL));
        let version = secret.resource_version();
        let patch =
            json!({ "metadata": { "resourceVersion": version, "annotations": { LOCK_ANNOTATION: annotation } } });
        let api = self.api.with_timeout(Duration::from_secs(2));
        match api.merge::<Secret>(Some(&self.namespace), SESSION_SECRET, &patch).await {
            Ok(true) => Ok(SessionLock(annotation)),
            Ok(false) => Err(self.state_error("does not exist")),
            Err(failure) if failure.cause == Cause::Conflict => busy("another client locked the session first"),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Releases the lock from [`Self::try_lock`], so that other commands can modify the session's network.
    pub async fn release(&self, lock: SessionLock) {
        let is_ours = |secret: Secret| secret.annotations().get(LOCK_ANNOTATION) == Some(&lock.0);
        let patch = json!({ "metadata": { "annotations": { LOCK_ANNOTATION: null } } });
        if self.secret().await.is_ok_and(is_ours)
            && let Err(error) = self.patch_secret(&patch).await
        {
            tracing::warn!("{error}; the lock expires in {LOCK_TTL}");
        }
    }

    /// Deletes the session's namespace and its contents. Returns a description of each resource that remains.
    pub async fn remove(&self, timeout: Duration) -> Vec<String> {
        teardown::remove(&self.api, &self.namespace, timeout).await
    }

    /// Streams a container's log, starting with its last `tail` lines. With `follow`, the stream stays open.
    ///
    /// # Errors
    /// If the API call fails or times out.
    pub async fn log(
        &self,
        node: &str,
        container: &str,
        follow: bool,
        tail: Option<usize>,
    ) -> Result<impl AsyncBufRead + Unpin + Send + use<>, InfraError> {
        let pods: kube::Api<Pod> = kube::Api::namespaced(self.api.client().clone(), &self.namespace);
        let params = LogParams {
            container: Some(container.to_owned()),
            follow,
            tail_lines: tail.map(|lines| i64::try_from(lines).unwrap_or(i64::MAX)),
            ..LogParams::default()
        };
        let pod = objects::pod_name(node);
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(pods.log_stream(&pod, &params))).await;
        let failed = format!("cannot read the log of {container} in {pod}");
        let stream = stream.context(InfraCode::SessionLog, &failed)?;
        Ok(Box::pin(stream.context(InfraCode::SessionLog, failed)?))
    }

    /// Connects to the nodes of the running session, and returns the interfaces that control them. Their process starts
    /// and exits, including earlier ones, go to `records`. Dropping the result leaves the network running.
    ///
    /// # Errors
    /// If the session's Secret cannot be read.
    pub async fn reattach(
        &self,
        specs: &[NodeSpec],
        addresses: Addresses,
        link_faults: LinkFaults,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<NodeOps, InfraError> {
        let watcher = PodWatcher::spawn(&self.api, &self.namespace, None);
        let pods = RunPods::new(&self.api, watcher, addresses, records);
        // No run is being judged, so an external deletion is not an error.
        pods.deletions.stop();
        let network = Network::connect(pods.into(), specs, &self.read_key(TOKEN_KEY).await?, link_faults);
        let connected = join_all((network.supervisors().into_iter()).map(|one| one.control.wait_until_up(false)));
        // A supervisor that is unreachable (its pod is being recreated) fails on its first request instead.
        drop(tokio::time::timeout(CONNECT_TIMEOUT, connected).await);
        Ok(Arc::new(network).ops())
    }
}

impl Kubernetes {
    /// Turns the run into a session, which outlives this process. Stops the reaper that would delete the namespace,
    /// sets the namespace to expire after `time`, and saves `state` in the session's Secret.
    ///
    /// # Errors
    /// If nothing has been applied yet, or an API call fails. The reaper then keeps running, unless it was already
    /// dismissed; in that case the namespace expires two minutes later.
    pub async fn detach(&self, state: &str, time: Ms) -> Result<SessionNamespace, InfraError> {
        let env = self.environment().await?;
        let (options, namespace) = (&env.options, &env.namespace);
        if lock(&self.0.blueprint).has_uploads && options.persistence != Persistence::Volume {
            let message = "a replaced pod would lose the node's large files, and a session cannot upload them again";
            let error = InfraError::new(InfraCode::Unsupported, message);
            return Err(error.with_help("set `persistence = \"volume\"` in [network]"));
        }
        let labels =
            json!({ MANAGED_BY: MANAGER, RUN: options.run_id, SCENARIO: options.scenario, SESSION_LABEL: "true" });
        let secret = Manifest::new::<Secret>(json!({
            "metadata": { "name": SESSION_SECRET, "namespace": namespace, "labels": labels },
            "data": { STATE_KEY: encode(state), TOKEN_KEY: encode(&env.control_token) },
        }));
        env.api.apply_one(&secret).await?;
        env.reaper.dismiss().await?;
        // Set the expiry only now, because a running reaper would overwrite it.
        let patch = json!({ "metadata": {
            "labels": { SESSION_LABEL: "true" },
            "annotations": { EXPIRES: expires_in(time) },
        } });
        if !env.api.merge::<Namespace>(None, namespace, &patch).await? {
            return Err(namespace_deleted(namespace));
        }
        Ok(SessionNamespace {
            api: env.api.clone(),
            kubeconfig: env.cluster.kubeconfig.clone(),
            context: env.cluster.context.clone(),
            namespace: namespace.clone(),
            run: options.run_id.clone(),
            scenario: options.scenario.clone(),
        })
    }
}
