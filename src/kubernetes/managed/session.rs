//! Sessions on Kubernetes: networks that keep running after the command exits, without a reaper.
//!
//! The session state (including the seed of all keys) is stored in a Secret in the namespace, so that it can be used
//! from any terminal or host. The namespace has the session label and the expiry.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures::AsyncBufRead;
use futures::future::join_all;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::ResourceExt;
use kube::api::LogParams;
use kube::core::ApiResource;
use serde_json::json;
use tokio::sync::mpsc;
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::link::LinkId;
use trialnet_model::record::Record;
use trialnet_model::spec::{Addresses, NodeSpec};

use crate::api::watch::PodWatcher;
use crate::api::{Api, Cause, Failure, Manifest};
use crate::credentials::Credentials;
use crate::lifecycle::gc;
use crate::lifecycle::reaper;
use crate::lifecycle::teardown;
use crate::objects::{self, EXPIRES, MANAGED_BY, MANAGER, RUN, SCENARIO};
use crate::provider::{self, Flags};
use crate::{ClusterHandle, Kubernetes, KubernetesOptions, Network, Node, Shared};

/// The label on session namespaces and on their state Secret.
pub const SESSION_LABEL: &str = "trialnet.dev/session";
/// The name of the state Secret.
pub const STATE_SECRET: &str = "trialnet-session";
/// The Secret's key for the session state.
const STATE_KEY: &str = "session.json";
/// The Secret's key for the supervisors' token. No pod mounts this Secret.
const TOKEN_KEY: &str = "control-token";
/// The Secret's annotation with the holder and expiry of the session lock.
const LOCK_ANNOTATION: &str = "trialnet.dev/lock";
/// How long a lock stays valid if its holder dies.
const LOCK_TTL: Ms = Ms(300_000);
/// Timeout for connecting to the supervisors of a running network, or to a log stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The namespace of a session.
#[derive(Clone)]
pub struct SessionNamespace {
    api: Api,
    kubeconfig: Option<PathBuf>,
    /// The cluster's context.
    pub context: String,
    /// The namespace's name.
    pub namespace: String,
    /// The id of the run.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
}

impl std::fmt::Debug for SessionNamespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} in {}", self.namespace, self.context)
    }
}

/// The exclusive right to modify a session's network.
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
    let namespaces = Box::pin(api.list::<Namespace>(None, &selector))
        .await
        .map_err(Failure::into_infra_error)?;
    let living = namespaces
        .iter()
        .filter(|namespace| namespace.metadata.deletion_timestamp.is_none());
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
    Ok(living.map(session).collect())
}

/// Returns the Secret's `data` for a session state.
fn secret_data(state: &str) -> serde_json::Value {
    json!({ STATE_KEY: ByteString(state.as_bytes().to_vec()) })
}

impl SessionNamespace {
    /// Returns the flags that a command needs to select this cluster, or to `change` something in it. See
    /// [`provider::cluster_args`].
    #[must_use]
    pub fn cluster_flags(&self, change: bool) -> String {
        provider::cluster_args(self.kubeconfig.as_deref(), &self.context, change)
    }

    async fn secret(&self) -> Result<Secret, InfraError> {
        let secret = Box::pin(self.api.get::<Secret>(Some(&self.namespace), STATE_SECRET)).await;
        secret
            .map_err(Failure::into_infra_error)?
            .ok_or_else(|| self.state_error("it does not exist"))
    }

    fn state_error(&self, observed: &str) -> InfraError {
        let expected = format!("the Secret {STATE_SECRET} in the namespace {}", self.namespace);
        infra_error("infra/session-state", expected, observed)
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
            .ok_or_else(|| self.state_error(&format!("it has no key {key}")))?;
        String::from_utf8(state).map_err(|error| self.state_error(&format!("its key {key} is not UTF-8: {error}")))
    }

    /// Saves the session state.
    ///
    /// # Errors
    /// If the API call fails.
    pub async fn save(&self, state: &str) -> Result<(), InfraError> {
        self.patch_secret(&json!({ "data": secret_data(state) })).await
    }

    async fn patch_secret(&self, patch: &serde_json::Value) -> Result<(), InfraError> {
        let changed = Box::pin(self.api.merge::<Secret>(Some(&self.namespace), STATE_SECRET, patch)).await;
        match changed.map_err(Failure::into_infra_error)? {
            true => Ok(()),
            false => Err(self.state_error("it does not exist")),
        }
    }

    /// Acquires the session lock, without waiting.
    ///
    /// # Errors
    /// A message that names the current holder, or the API error.
    pub async fn try_lock(&self) -> Result<SessionLock, String> {
        let secret = self.secret().await.map_err(|error| error.to_string())?;
        if let Some(annotation) = secret.annotations().get(LOCK_ANNOTATION)
            && let Some((holder, until)) = annotation.rsplit_once(' ')
            && humantime::parse_rfc3339(until).is_ok_and(|until| until > SystemTime::now())
        {
            return Err(format!("locked by {holder}"));
        }
        let annotation = format!("{} {}", crate::owner(), reaper::expires_in(LOCK_TTL));
        let version = secret.resource_version();
        let patch =
            json!({ "metadata": { "resourceVersion": version, "annotations": { LOCK_ANNOTATION: annotation } } });
        let api = self.api.with_timeout(Duration::from_secs(2));
        match Box::pin(api.merge::<Secret>(Some(&self.namespace), STATE_SECRET, &patch)).await {
            Ok(true) => Ok(SessionLock(annotation)),
            Ok(false) => Err(self.state_error("it does not exist").to_string()),
            Err(failure) if failure.cause == Cause::Conflict => {
                Err("another client acquired the lock first".to_owned())
            }
            Err(failure) => Err(failure.into_infra_error().to_string()),
        }
    }

    /// Releases the session lock.
    pub async fn release(&self, lock: SessionLock) {
        let ours = self
            .secret()
            .await
            .is_ok_and(|secret| secret.annotations().get(LOCK_ANNOTATION) == Some(&lock.0));
        if ours
            && let Err(error) = self
                .patch_secret(&json!({ "metadata": { "annotations": { LOCK_ANNOTATION: null } } }))
                .await
        {
            tracing::warn!("{error}; the lock expires in {LOCK_TTL}");
        }
    }

    /// Deletes the namespace and its contents. Returns descriptions of any leftovers.
    pub async fn remove(&self, timeout: Duration) -> Vec<String> {
        Box::pin(teardown::remove(&self.api, &self.namespace, timeout)).await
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
        let failed = |observed: String| {
            infra_error(
                "infra/session-log",
                format!("the log of {container} in {pod}"),
                observed,
            )
        };
        match stream {
            Ok(Ok(stream)) => Ok(Box::pin(stream)),
            Ok(Err(error)) => Err(failed(error.to_string())),
            Err(_) => Err(failed(format!("no response within {}", Ms::from(CONNECT_TIMEOUT)))),
        }
    }
}

impl Kubernetes {
    /// Detaches from the network, which keeps running for `time`. Saves `state` for later commands.
    ///
    /// # Errors
    /// If nothing has been applied yet, or an API call fails. The reaper then keeps running, unless it was already
    /// dismissed; in that case the namespace expires two minutes later.
    pub async fn detach(&self, state: &str, time: Ms) -> Result<SessionNamespace, InfraError> {
        let handle = self.cluster_handle().await?;
        let Shared { options, namespace, .. } = &*self.shared;
        let mut secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {
                "name": STATE_SECRET,
                "namespace": namespace,
                "labels": { MANAGED_BY: MANAGER, RUN: options.run_id, SCENARIO: options.scenario, SESSION_LABEL: "true" },
            },
            "data": secret_data(state),
        });
        secret["data"][TOKEN_KEY] = json!(ByteString(self.shared.control_token.clone().into_bytes()));
        let secret = Manifest {
            resource: ApiResource::erase::<Secret>(&()),
            value: secret,
        };
        Box::pin(handle.api.apply_manifests(&[secret])).await?;
        if let Some(reaper) = self.shared.reaper.get() {
            reaper.dismiss().await?;
        }
        // Set the expiry only now, because a running reaper would overwrite it.
        let patch = json!({ "metadata": {
            "labels": { SESSION_LABEL: "true" },
            "annotations": { EXPIRES: reaper::expires_in(time) },
        } });
        let marked = Box::pin(handle.api.merge::<Namespace>(None, namespace, &patch)).await;
        if !marked.map_err(Failure::into_infra_error)? {
            return Err(crate::api::deletions::namespace_deleted(namespace));
        }
        Ok(SessionNamespace {
            api: handle.api.clone(),
            kubeconfig: handle.cluster.kubeconfig.clone(),
            context: handle.cluster.context.clone(),
            namespace: namespace.clone(),
            run: options.run_id.clone(),
            scenario: options.scenario.clone(),
        })
    }

    /// Reconnects to a session's network. Past and future node events are sent to `records`. Dropping the result leaves
    /// the network running.
    ///
    /// # Errors
    /// If the cluster does not respond.
    pub async fn reattach(
        session: &SessionNamespace,
        options: KubernetesOptions,
        specs: Vec<NodeSpec>,
        (addresses, links): (Addresses, Vec<LinkId>),
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let flags = Flags {
            context: Some(session.context.clone()),
            kubeconfig: session.kubeconfig.clone(),
            allow_remote: true,
            ..Flags::default()
        };
        let cluster = provider::choose_async(&options.settings, &flags).await?;
        let client = session.api.client().clone();
        let pods = PodWatcher::spawn(&session.api, &session.namespace, None);
        let handle = ClusterHandle {
            cluster,
            client,
            api: session.api.clone(),
            // A reattached session applies no objects.
            credentials: Credentials::new(),
            pin: None,
        };
        let token = session.read_key(TOKEN_KEY).await?;
        let mut me = Self::new(options, records);
        if let Some(shared) = std::sync::Arc::get_mut(&mut me.shared) {
            shared.control_token = token;
        }
        let shared = &me.shared;
        let nodes = specs.into_iter().map(|spec| {
            let controls = (spec.components.iter().enumerate())
                .map(|(index, component)| shared.open_control(&handle, &pods, &spec, index, &component.name))
                .collect();
            (spec.name.clone(), Node { spec, controls })
        });
        let network = Network {
            nodes: nodes.collect(),
            logs: tokio::sync::Mutex::new(None),
            pods,
        };
        // These cannot be set yet, because `me` was just created.
        drop(shared.cluster_handle.set(handle));
        drop(shared.reserved.set((addresses, links)));
        drop(shared.network.set(network));
        let network = shared.network()?;
        let connections = network.nodes.values().flat_map(|node| &node.controls);
        // A supervisor that is unreachable (its pod is being recreated) fails on its first request instead.
        drop(
            tokio::time::timeout(
                CONNECT_TIMEOUT,
                join_all(connections.map(|control| control.wait_until_up(false))),
            )
            .await,
        );
        Ok(me)
    }
}
