//! API server calls, with timeouts and retries that depend on the cause of the failure.
//!
//! The client must have kube's own retries disabled (`Config::default_retry = false`): they would silently repeat a
//! permanent failure for minutes. This module retries only transient failures, with exponential backoff and an overall
//! timeout.

pub mod access;
pub(crate) mod deletions;
pub mod inspect;
pub mod logs;
pub mod port_forward;
pub mod storage;
pub mod watch;

use std::fmt;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use futures::stream::{self, TryStreamExt};
use http::{Request, StatusCode};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::client::Body;
use kube::core::{ApiResource, DynamicObject, Request as Path, Status};
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;
use trialnet_model::error::InfraError;
use trialnet_model::{Ms, NodeName, Removal};

use crate::objects::{self, MANAGER, Object};
use crate::provider::error_chain;

/// How many objects are applied concurrently; each uses one connection (HTTP/1.1).
const CONCURRENCY: usize = 20;
/// Timeout for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a call including its retries, so that an unreachable API server is reported within 15 s.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(12);
/// The delay before the first retry; it doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest delay, unless the server requests a longer one.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// A serialized object of any kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Manifest {
    /// The object's kind and API path.
    pub resource: ApiResource,
    /// The object itself, with `apiVersion`, `kind` and `metadata`.
    pub value: Value,
}

impl From<&Object> for Manifest {
    fn from(object: &Object) -> Self {
        Self {
            resource: object.resource(),
            value: object.value(),
        }
    }
}

impl Manifest {
    /// Returns the object as a YAML document, including the `---`.
    ///
    /// # Errors
    /// If serialization fails, which is a bug.
    pub fn yaml(&self) -> Result<String, InfraError> {
        objects::yaml(&self.value)
    }

    /// Returns the object's name, or an empty string, which the server rejects.
    #[must_use]
    pub fn name(&self) -> &str {
        self.value["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// Returns the object's namespace; `None` if it is cluster-scoped.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.value["metadata"]["namespace"].as_str()
    }

    /// Returns the node that the object belongs to.
    fn node(&self) -> Option<&str> {
        self.value["metadata"]["labels"][objects::NODE].as_str()
    }

    /// Returns the apply phase: namespaces, then the dependencies and limits of pods, then workloads. A pod created
    /// before its ConfigMap waits for the kubelet's next retry, and one created before the quota is not counted by it.
    fn phase(&self) -> u8 {
        match self.resource.kind.as_str() {
            "Namespace" => 0,
            "StatefulSet" | "Pod" | "Job" | "Deployment" | "DaemonSet" => 2,
            _ => 1,
        }
    }
}

/// A client for one cluster's API server. Clones share the connection.
#[derive(Clone)]
pub struct Api {
    client: Client,
    context: Option<String>,
    total_timeout: Duration,
}

impl Api {
    /// Wraps `client`, which must have its own retries disabled.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client,
            context: None,
            total_timeout: TOTAL_TIMEOUT,
        }
    }

    /// Sets the kubeconfig context that is shown in suggested kubectl commands.
    #[must_use]
    pub fn in_context(self, context: impl Into<String>) -> Self {
        Self {
            context: Some(context.into()),
            ..self
        }
    }

    /// Returns a copy with a different timeout for a call including its retries.
    #[must_use]
    pub fn with_timeout(&self, total_timeout: Duration) -> Self {
        Self {
            total_timeout,
            ..self.clone()
        }
    }

    /// Returns the underlying client, for streams. The caller must set timeouts.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the kubeconfig context, if one was set.
    #[must_use]
    pub fn context(&self) -> Option<&str> {
        self.context.as_deref()
    }

    /// Returns a kubectl command line for this cluster, for use in messages.
    #[must_use]
    pub fn kubectl(&self, namespace: Option<&str>, rest: &str) -> String {
        kubectl(self.context(), namespace, rest)
    }

    /// Creates or updates objects with forced server-side apply, as [`MANAGER`]. Applies namespaces, then the
    /// dependencies of pods, then workloads, up to 20 at a time.
    ///
    /// # Errors
    /// The first failure, which stops the operation.
    pub async fn apply(&self, objects: &[Object]) -> Result<(), InfraError> {
        let manifests: Vec<_> = objects.iter().map(Manifest::from).collect();
        self.apply_manifests(&manifests).await
    }

    /// Applies objects of any kind; see [`Api::apply`].
    ///
    /// # Errors
    /// The first failure, which stops the operation.
    pub async fn apply_manifests(&self, objects: &[Manifest]) -> Result<(), InfraError> {
        for phase in 0..=2 {
            let mut pending = Vec::new();
            for object in objects.iter().filter(|object| object.phase() == phase) {
                pending.push(Ok(Box::pin(async move {
                    if phase == 0 {
                        self.claim_namespace(object).await
                    } else {
                        self.apply_one(object).await
                    }
                })));
            }
            stream::iter(pending)
                .try_buffer_unordered(CONCURRENCY)
                .try_collect::<()>()
                .await
                .map_err(Failure::into_infra_error)?;
        }
        Ok(())
    }

    /// Applies one object; see [`Api::apply`].
    ///
    /// # Errors
    /// If the call fails.
    pub async fn apply_one(&self, object: &Manifest) -> Result<(), Failure> {
        let operation = Operation::for_manifest(Verb::Apply, object);
        let path = Path::new(DynamicObject::url_path(&object.resource, object.namespace()));
        let params = PatchParams::apply(MANAGER).force();
        let request = path.patch(object.name(), &params, &Patch::Apply(&object.value));
        self.call(&operation, request).await.map(drop)
    }

    /// Creates a namespace, or updates it if it belongs to the same run. Never takes over any other namespace.
    async fn claim_namespace(&self, object: &Manifest) -> Result<(), Failure> {
        let conflict = match self.create(object).await {
            // An attempt whose response was lost may have created it.
            Err(failure) if failure.cause == Cause::Conflict => failure,
            done => return done,
        };
        let Some(existing) = self.get::<Namespace>(None, object.name()).await? else {
            return Err(conflict);
        };
        let expected = &object.value["metadata"]["labels"];
        let same = |label: &str| existing.labels().get(label).map(String::as_str) == expected[label].as_str();
        if [objects::MANAGED_BY, objects::RUN].into_iter().all(same) {
            return self.apply_one(object).await;
        }
        let operation = Operation::for_manifest(Verb::Create, object);
        let message = "a namespace with this name exists and does not belong to this run; it was not modified";
        Err(self.failure(&operation, Cause::Conflict, message, 1))
    }

    /// Creates an object.
    ///
    /// # Errors
    /// If the call fails; [`Cause::Conflict`] if the object already exists.
    pub async fn create(&self, object: &Manifest) -> Result<(), Failure> {
        let operation = Operation::for_manifest(Verb::Create, object);
        let path = Path::new(DynamicObject::url_path(&object.resource, object.namespace()));
        let request = path.create(&PostParams::default(), object.value.to_string().into_bytes());
        self.call(&operation, request).await.map(drop)
    }

    /// Gets an object; `None` if it does not exist. `namespace` is `None` for cluster-scoped objects.
    ///
    /// # Errors
    /// If the call fails for any other reason.
    pub async fn get<K: Kind>(&self, namespace: Option<&str>, name: &str) -> Result<Option<K>, Failure> {
        let operation = Operation::for_kind::<K>(Verb::Get, namespace, Some(name));
        let request = path_of::<K>(namespace).get(name, &GetParams::default());
        match self.call(&operation, request).await {
            Ok(value) => self.decode(&operation, value).map(Some),
            Err(failure) if failure.cause == Cause::Missing => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Lists the objects in a namespace (`None`: the whole cluster) that match a label selector. An empty selector
    /// matches all.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn list<K: Kind>(&self, namespace: Option<&str>, labels: &str) -> Result<Vec<K>, Failure> {
        let operation = Operation::for_kind::<K>(Verb::List, namespace, None);
        let mut value = self
            .call(&operation, path_of::<K>(namespace).list(&select(labels)))
            .await?;
        self.decode(&operation, value["items"].take())
    }

    /// Deletes an object and returns whether it existed.
    ///
    /// # Errors
    /// If the call fails; [`Cause::Conflict`] if a precondition does not hold.
    pub async fn delete<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        params: &DeleteParams,
    ) -> Result<bool, Failure> {
        let operation = Operation::for_kind::<K>(Verb::Delete, namespace, Some(name));
        let request = path_of::<K>(namespace).delete(name, params);
        existed(self.call(&operation, request).await)
    }

    /// Deletes all objects of a kind in a namespace that match a label selector. An empty selector matches all.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn delete_all<K: Kind>(
        &self,
        namespace: &str,
        labels: &str,
        params: &DeleteParams,
    ) -> Result<(), Failure> {
        let operation = Operation::for_kind::<K>(Verb::DeleteAll, Some(namespace), None);
        let request = path_of::<K>(Some(namespace)).delete_collection(params, &select(labels));
        self.call(&operation, request).await.map(drop)
    }

    /// Applies a JSON merge patch and returns whether the object exists. Never creates it.
    ///
    /// # Errors
    /// If the call fails; [`Cause::Conflict`] if the patch has a `resourceVersion` or `uid` that no longer matches.
    pub async fn merge<K: Kind>(&self, namespace: Option<&str>, name: &str, patch: &Value) -> Result<bool, Failure> {
        // Retrying cannot fix a stale precondition.
        let conditional = ["resourceVersion", "uid"]
            .iter()
            .any(|key| !patch["metadata"][key].is_null());
        let verb = if conditional {
            Verb::ConditionalMerge
        } else {
            Verb::Merge
        };
        let operation = Operation::for_kind::<K>(verb, namespace, Some(name));
        let params = PatchParams {
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };
        let request = path_of::<K>(namespace).patch(name, &params, &Patch::Merge(patch));
        existed(self.call(&operation, request).await)
    }

    /// Deletes or evicts the pod with this UID, so that a delayed request cannot hit a new pod of the same name. The
    /// grace period defaults to the pod's own.
    ///
    /// # Errors
    /// See [`Api::evict`] and [`Api::delete`].
    pub async fn remove_pod(&self, namespace: &str, (pod, uid): (&str, &str), how: Removal) -> Result<(), Failure> {
        let grace = match how {
            Removal::Evict => return self.evict(namespace, pod, Some(uid), None).await,
            Removal::Delete { grace } => {
                grace.map(|grace| u32::try_from(grace.0.div_ceil(1000)).unwrap_or(u32::MAX).max(1))
            }
            Removal::Force => Some(0),
        };
        let params = DeleteParams {
            grace_period_seconds: grace,
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                ..Preconditions::default()
            }),
            ..DeleteParams::default()
        };
        self.delete::<k8s_openapi::api::core::v1::Pod>(Some(namespace), pod, &params)
            .await
            .map(drop)
    }

    /// Evicts a pod. With `uid`, only the pod with that UID is evicted.
    ///
    /// # Errors
    /// If the call fails: [`Cause::EvictionRefused`] (not retried) if a disruption budget forbids it,
    /// [`Cause::Missing`] if the pod does not exist.
    pub async fn evict(&self, namespace: &str, pod: &str, uid: Option<&str>, grace: Option<Ms>) -> Result<(), Failure> {
        use k8s_openapi::api::core::v1::Pod;
        let operation = Operation::for_kind::<Pod>(Verb::Evict, Some(namespace), Some(pod));
        let mut options = json!({});
        if let Some(uid) = uid {
            options["preconditions"] = json!({ "uid": uid });
        }
        if let Some(grace) = grace {
            options["gracePeriodSeconds"] = json!(grace.0.div_ceil(1000));
        }
        // Built manually because kube 5.0 sends `delete_options`, a field that the server does not know.
        let body = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod, "namespace": namespace },
            "deleteOptions": options,
        });
        let request = path_of::<Pod>(Some(namespace)).create_subresource(
            "eviction",
            pod,
            &PostParams::default(),
            body.to_string().into_bytes(),
        );
        self.call(&operation, request).await.map(drop)
    }

    fn decode<T: DeserializeOwned>(&self, operation: &Operation<'_>, value: Value) -> Result<T, Failure> {
        serde_json::from_value(value).map_err(|error| {
            self.failure(
                operation,
                Cause::Busy,
                &format!("could not decode the response: {error}"),
                1,
            )
        })
    }

    /// Retries a request until it succeeds, fails permanently, or the overall timeout expires.
    async fn call(
        &self,
        operation: &Operation<'_>,
        request: Result<Request<Vec<u8>>, kube::core::request::Error>,
    ) -> Result<Value, Failure> {
        let request = request.map_err(|error| self.failure(operation, Cause::Invalid, &error.to_string(), 1))?;
        let deadline = Instant::now() + self.total_timeout;
        let backoff = ExponentialBuilder::new()
            .with_min_delay(INITIAL_BACKOFF)
            .with_max_delay(MAX_BACKOFF)
            .without_max_times();
        let attempt = || {
            let left = deadline.saturating_duration_since(Instant::now());
            Box::pin(self.attempt(operation.verb, request.clone(), left.min(ATTEMPT_TIMEOUT)))
        };
        let mut attempts = 1;
        let result = attempt
            .retry(backoff)
            .adjust(|error, delay| {
                let delay = delay?.max(error.retry_after?);
                (Instant::now() + delay < deadline).then_some(delay)
            })
            .notify(|error, delay| {
                attempts += 1;
                tracing::debug!("{operation}: {}; retrying in {delay:?}", error.message);
            })
            .await;
        result.map_err(|error| self.failure(operation, error.cause, &error.message, attempts))
    }

    /// Sends one attempt. Reads the status, headers and body directly, because an overloaded server does not always
    /// return a `Status`.
    async fn attempt(&self, verb: Verb, request: Request<Vec<u8>>, timeout: Duration) -> Result<Value, AttemptError> {
        let exchange = async {
            let response = self.client.send(request.map(Body::from)).await?;
            let status = response.status();
            let wait = retry_after(response.headers());
            let bytes = response.into_body().collect_bytes().await?;
            Ok((status, wait, bytes))
        };
        let (status, wait, body) = match tokio::time::timeout(timeout, exchange).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(AttemptError::from_connection(&error)),
            Err(_) => {
                return Err(AttemptError {
                    cause: Cause::Unreachable,
                    message: format!("no response within {}", Ms::from(timeout)),
                    retry_after: Some(Duration::ZERO),
                });
            }
        };
        if !status.is_success() {
            return Err(AttemptError::from_response(verb, status, wait, &body));
        }
        serde_json::from_slice(&body).map_err(|error| AttemptError {
            cause: Cause::Busy,
            message: format!("the response is not JSON: {error}"),
            retry_after: Some(Duration::ZERO),
        })
    }

    fn failure(&self, operation: &Operation<'_>, cause: Cause, message: &str, attempts: u32) -> Failure {
        let message = match attempts {
            1 => message.to_owned(),
            _ => format!("{message} (tried {attempts} times)"),
        };
        Failure {
            cause,
            node: operation.node.map(str::to_owned),
            expected: operation.to_string(),
            message,
            diagnostic_command: self.diagnostic_command(operation, cause),
        }
    }

    /// Returns a kubectl command that shows more about the failure.
    fn diagnostic_command(&self, operation: &Operation<'_>, cause: Cause) -> String {
        let Operation {
            plural,
            namespace,
            name,
            ..
        } = *operation;
        match cause {
            Cause::Forbidden => self.kubectl(
                namespace,
                &format!("auth can-i {} {plural}", operation.verb.permission()),
            ),
            Cause::Quota => self.kubectl(namespace, "describe resourcequota"),
            Cause::Unreachable => self.kubectl(None, "cluster-info"),
            Cause::Busy => self.kubectl(None, "get --raw '/readyz?verbose'"),
            Cause::NamespaceGone => {
                self.kubectl(None, &format!("get namespace {} -o yaml", namespace.unwrap_or(plural)))
            }
            Cause::EvictionRefused => self.kubectl(namespace, "get poddisruptionbudget"),
            Cause::Invalid | Cause::Refused | Cause::Conflict | Cause::Missing => {
                let name = name.map(|name| format!(" {name}")).unwrap_or_default();
                self.kubectl(namespace, &format!("get {plural}{name} -o yaml"))
            }
        }
    }
}

/// A deserializable k8s-openapi object type.
pub trait Kind: Resource<DynamicType = ()> + DeserializeOwned {}

impl<K: Resource<DynamicType = ()> + DeserializeOwned> Kind for K {}

fn path_of<K: Kind>(namespace: Option<&str>) -> Path {
    Path::new(K::url_path(&(), namespace))
}

fn select(labels: &str) -> ListParams {
    ListParams {
        label_selector: (!labels.is_empty()).then(|| labels.to_owned()),
        ..ListParams::default()
    }
}

/// Converts a result into whether the object existed.
fn existed(result: Result<Value, Failure>) -> Result<bool, Failure> {
    match result {
        Ok(_) => Ok(true),
        Err(failure) if failure.cause == Cause::Missing => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// The operation that a call performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Apply,
    Create,
    Get,
    List,
    Delete,
    DeleteAll,
    Merge,
    /// A merge patch with a `resourceVersion` or `uid` precondition.
    ConditionalMerge,
    Evict,
}

impl Verb {
    /// Returns the RBAC verb.
    const fn permission(self) -> &'static str {
        match self {
            Self::Apply | Self::Merge | Self::ConditionalMerge => "patch",
            Self::Create => "create",
            Self::Get => "get",
            Self::List => "list",
            Self::Delete => "delete",
            Self::DeleteAll => "deletecollection",
            Self::Evict => "create --subresource=eviction",
        }
    }
}

/// The verb and target of a call. Displays as the expected outcome.
struct Operation<'a> {
    verb: Verb,
    kind: &'a str,
    plural: &'a str,
    namespace: Option<&'a str>,
    name: Option<&'a str>,
    node: Option<&'a str>,
}

impl<'a> Operation<'a> {
    fn for_manifest(verb: Verb, object: &'a Manifest) -> Self {
        Self {
            verb,
            kind: &object.resource.kind,
            plural: &object.resource.plural,
            namespace: object.namespace(),
            name: Some(object.name()),
            node: object.node(),
        }
    }

    fn for_kind<K: Kind>(verb: Verb, namespace: Option<&'a str>, name: Option<&'a str>) -> Self {
        let fixed = |text| match text {
            std::borrow::Cow::Borrowed(text) => text,
            // Statically typed resources always have static names.
            std::borrow::Cow::Owned(_) => "objects",
        };
        Self {
            verb,
            kind: fixed(K::kind(&())),
            plural: fixed(K::plural(&())),
            namespace,
            name,
            node: None,
        }
    }
}

impl fmt::Display for Operation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => write!(f, "{} {name}", self.kind)?,
            None => write!(f, "{}", self.plural)?,
        }
        if let Some(namespace) = self.namespace {
            write!(f, " in {namespace}")?;
        }
        f.write_str(match self.verb {
            Verb::Apply => " applied",
            Verb::Create => " created",
            Verb::Get => " read",
            Verb::List => " listed",
            Verb::Delete | Verb::DeleteAll => " deleted",
            Verb::Merge | Verb::ConditionalMerge => " patched",
            Verb::Evict => " evicted",
        })
    }
}

/// Why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// RBAC denied the call, or the credentials were rejected.
    Forbidden,
    /// A ResourceQuota rejected the object.
    Quota,
    /// Another admission rule rejected the object.
    Refused,
    /// The namespace is being deleted.
    NamespaceGone,
    /// The object is invalid.
    Invalid,
    /// The object or its kind does not exist.
    Missing,
    /// The object was modified concurrently, or a precondition does not hold.
    Conflict,
    /// A disruption budget forbids the eviction.
    EvictionRefused,
    /// The server is reachable but cannot serve the request.
    Busy,
    /// The server does not respond.
    Unreachable,
}

impl Cause {
    /// Returns the stable finding code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Forbidden => "infra/cluster-forbidden",
            Self::Quota => "infra/quota",
            Self::Refused => "infra/object-refused",
            Self::NamespaceGone => "infra/namespace-gone",
            Self::Invalid => "infra/object-invalid",
            Self::Missing => "infra/object-missing",
            Self::Conflict => "infra/object-conflict",
            Self::EvictionRefused => "infra/eviction-refused",
            Self::Busy => "infra/cluster-busy",
            Self::Unreachable => "infra/cluster-unreachable",
        }
    }

    /// Returns whether the same call may succeed later.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        matches!(self, Self::Busy | Self::Unreachable | Self::Conflict)
    }
}

/// A failed API call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{expected}: {message}")]
pub struct Failure {
    /// The cause of the failure.
    pub cause: Cause,
    /// The node that the object belongs to.
    pub node: Option<NodeName>,
    /// The expected outcome.
    pub expected: String,
    /// The error message from the server or the connection.
    pub message: String,
    /// A kubectl command that shows more.
    pub diagnostic_command: String,
}

impl Failure {
    /// Converts the failure into an infrastructure error.
    #[must_use]
    pub fn into_infra_error(self) -> InfraError {
        let Self {
            cause,
            node,
            expected,
            message,
            diagnostic_command: command,
        } = self;
        InfraError {
            code: cause.code().to_owned(),
            node,
            expected,
            observed: format!("{message}; for details, run `{command}`"),
        }
    }
}

/// One failed attempt.
struct AttemptError {
    cause: Cause,
    message: String,
    /// The minimum delay before a retry; `None`: do not retry.
    retry_after: Option<Duration>,
}

impl AttemptError {
    fn from_connection(error: &kube::Error) -> Self {
        let message = error_chain(error);
        match error {
            // A credential plugin failed or returned no credentials.
            kube::Error::Auth(_) => Self {
                cause: Cause::Forbidden,
                message,
                retry_after: None,
            },
            _ => Self {
                cause: Cause::Unreachable,
                message,
                retry_after: Some(Duration::ZERO),
            },
        }
    }

    /// Classifies a response by status and message, as returned by Kubernetes 1.33 to 1.37.
    fn from_response(verb: Verb, status: StatusCode, wait: Option<Duration>, body: &[u8]) -> Self {
        let parsed: Status = serde_json::from_slice(body).unwrap_or_default();
        let message = match parsed.message.as_str() {
            "" => String::from_utf8_lossy(body).trim().to_owned(),
            message => message.to_owned(),
        };
        let has = |needle: &str| message.contains(needle);
        let details = parsed.details.as_ref();
        let has_cause = |reason: &str| details.is_some_and(|details| details.causes.iter().any(|c| c.reason == reason));
        let requested_delay = wait.or_else(|| {
            let seconds = details.map_or(0, |details| details.retry_after_seconds);
            (seconds > 0).then(|| Duration::from_secs(seconds.into()))
        });
        let transient = Some(requested_delay.unwrap_or_default());
        let writes = matches!(verb, Verb::Apply | Verb::Merge);
        let (cause, retry_after) = match status.as_u16() {
            401 => (Cause::Forbidden, None),
            // Right after a namespace is created, its quota status and service account may not exist yet.
            403 if has("status unknown for quota") => (Cause::Quota, transient),
            403 if has("error looking up service account") => (Cause::Refused, transient),
            403 if has("exceeded quota") || has("failed quota") => (Cause::Quota, None),
            403 if has_cause("NamespaceTerminating") || has("because it is being terminated") => {
                (Cause::NamespaceGone, None)
            }
            403 if message.is_empty() || (has(" cannot ") && has(" resource ")) => (Cause::Forbidden, None),
            403 => (Cause::Refused, None),
            404 => (Cause::Missing, None),
            409 => (Cause::Conflict, writes.then_some(Duration::ZERO)),
            429 if verb == Verb::Evict && has_cause("DisruptionBudget") => (Cause::EvictionRefused, None),
            429 => (Cause::Busy, transient),
            500 if has("not declared in schema") => (Cause::Invalid, None),
            500..=599 => (Cause::Busy, transient),
            _ => (Cause::Invalid, None),
        };
        Self {
            cause,
            message: format!("{} {message}", status.as_u16()).trim_end().to_owned(),
            retry_after,
        }
    }
}

/// Parses `Retry-After` in seconds (RFC 9110, 10.2.3). API servers do not use the date form.
fn retry_after(headers: &http::HeaderMap) -> Option<Duration> {
    let seconds = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds))
}

/// Returns a kubectl command line, for use in messages.
pub(crate) fn kubectl(context: Option<&str>, namespace: Option<&str>, rest: &str) -> String {
    let context = context.iter().map(|context| format!(" --context {context}"));
    let namespace = namespace.iter().map(|namespace| format!(" -n {namespace}"));
    let flags: String = context.chain(namespace).collect();
    format!("kubectl{flags} {rest}")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    fn manifest(kind: &str, name: &str) -> Manifest {
        let (group, version, plural) = match kind {
            "StatefulSet" => ("apps", "v1", "statefulsets".to_owned()),
            _ => ("", "v1", format!("{}s", kind.to_lowercase())),
        };
        let mut metadata = json!({ "name": name, "labels": { objects::NODE: name } });
        if kind != "Namespace" {
            metadata["namespace"] = json!("trialnet-s-1");
        }
        let api_version = if group.is_empty() {
            version.to_owned()
        } else {
            format!("{group}/{version}")
        };
        Manifest {
            resource: ApiResource {
                group: group.to_owned(),
                version: version.to_owned(),
                api_version: api_version.clone(),
                kind: kind.to_owned(),
                plural,
            },
            value: json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata }),
        }
    }

    fn ok() -> MockResponse {
        MockResponse::Json(200, json!({}))
    }

    #[tokio::test(start_paused = true)]
    async fn objects_are_applied_in_three_phases() {
        let (client, requests) = server(|_| ok());
        let objects = [
            manifest("StatefulSet", "a"),
            manifest("Secret", "a"),
            manifest("Namespace", "trialnet-s-1"),
            manifest("Service", "a"),
        ];
        Api::new(client).apply_manifests(&objects).await.unwrap();
        let requests = requests.lock().unwrap().clone();
        let mut paths: Vec<_> = requests.iter().map(|request| request.path.as_str()).collect();
        paths[1..3].sort_unstable();
        let query = "?&force=true&fieldManager=trialnet";
        assert_eq!(requests[0].route(), "POST /api/v1/namespaces");
        assert_eq!(
            paths[1..],
            [
                "/api/v1/namespaces/trialnet-s-1/secrets/a",
                "/api/v1/namespaces/trialnet-s-1/services/a",
                "/apis/apps/v1/namespaces/trialnet-s-1/statefulsets/a",
            ]
            .map(|path| format!("{path}{query}"))
        );
        assert!(requests[1..].iter().all(|request| request.method == "PATCH"));
        assert_eq!(requests[3].body["kind"], "StatefulSet");
    }

    #[tokio::test(start_paused = true)]
    async fn foreign_namespace_is_never_taken_over() {
        for (labels, ours) in [
            (json!({ objects::MANAGED_BY: "trialnet", objects::RUN: "r" }), true),
            (json!({}), false),
        ] {
            let existing = json!({ "metadata": { "name": "trialnet-s-1", "labels": labels } });
            let (client, requests) = server(move |request| match request.method.as_str() {
                "POST" => status(409, "AlreadyExists", "namespaces \"trialnet-s-1\" already exists"),
                "GET" => MockResponse::Json(200, existing.clone()),
                _ => ok(),
            });
            let mut expected = manifest("Namespace", "trialnet-s-1");
            expected.value["metadata"]["labels"] = json!({ objects::MANAGED_BY: "trialnet", objects::RUN: "r" });
            let done = Api::new(client).apply_manifests(&[expected]).await;
            assert_eq!(done.is_ok(), ours, "{done:?}");
            let changed = requests.lock().unwrap().iter().any(|request| request.method == "PATCH");
            assert_eq!(changed, ours);
        }
    }

    /// Applies one StatefulSet to a server that returns `failures` and then succeeds. Returns the result, the number of
    /// attempts and the elapsed time.
    async fn apply_with_failures(mut failures: Vec<MockResponse>) -> (Result<(), InfraError>, usize, Duration) {
        failures.reverse();
        let (client, requests) = server(move |_| failures.pop().unwrap_or_else(ok));
        let started = Instant::now();
        let api = Api::new(client).in_context("kind-x");
        let result = api.apply_manifests(&[manifest("StatefulSet", "a")]).await;
        let attempts = requests.lock().unwrap().len();
        (result, attempts, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn transient_failures_are_retried() {
        for failure in [
            status(409, "Conflict", "the object has been modified"),
            status(500, "InternalError", "etcdserver: leader changed"),
            status(503, "ServiceUnavailable", ""),
            status(504, "Timeout", "request timed out"),
            status(
                403,
                "Forbidden",
                "statefulsets \"a\" is forbidden: status unknown for quota: q, resources: pods",
            ),
            MockResponse::ConnectionError("connection refused"),
        ] {
            let (result, attempts, took) = apply_with_failures(vec![failure]).await;
            assert_eq!((result, attempts), (Ok(()), 2));
            assert_eq!(took, INITIAL_BACKOFF);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retry_after_is_respected() {
        let (result, attempts, took) = apply_with_failures(vec![MockResponse::RetryAfter(
            429,
            "Too many requests, please try again later.",
            3,
        )])
        .await;
        assert_eq!((result, attempts, took), (Ok(()), 2, Duration::from_secs(3)));
        // An hour exceeds the overall timeout.
        let (result, attempts, took) =
            apply_with_failures(vec![MockResponse::RetryAfter(429, "Too many requests.", 3600)]).await;
        let error = result.unwrap_err();
        assert_eq!(
            (error.code.as_str(), attempts, took),
            ("infra/cluster-busy", 1, Duration::ZERO)
        );
        assert!(error.observed.starts_with("429 Too many requests.;"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_failures_are_not_retried() {
        let rbac = "statefulsets.apps \"a\" is forbidden: User \"ci\" cannot patch resource \"statefulsets\" in API \
                    group \"apps\" in the namespace \"n\"";
        let quota = "statefulsets.apps \"a\" is forbidden: exceeded quota: run, requested: count/statefulsets.apps=1, \
                     used: 1, limited: 1";
        for (failure, code) in [
            (status(403, "Forbidden", rbac), "infra/cluster-forbidden"),
            (status(401, "Unauthorized", "Unauthorized"), "infra/cluster-forbidden"),
            (status(403, "Forbidden", quota), "infra/quota"),
            (
                status(403, "Forbidden", "admission webhook \"policy\" denied the request: no"),
                "infra/object-refused",
            ),
            (
                status(
                    403,
                    "Forbidden",
                    "unable to create new content in namespace n because it is being terminated",
                ),
                "infra/namespace-gone",
            ),
            (
                status(404, "NotFound", "namespaces \"n\" not found"),
                "infra/object-missing",
            ),
            (
                status(422, "Invalid", "spec: Forbidden: updates"),
                "infra/object-invalid",
            ),
            (status(400, "BadRequest", "no"), "infra/object-invalid"),
            (
                status(
                    500,
                    "",
                    "failed to create typed patch object: .spec.foo: field not declared in schema",
                ),
                "infra/object-invalid",
            ),
        ] {
            let (result, attempts, _) = apply_with_failures(vec![failure]).await;
            let error = result.unwrap_err();
            assert_eq!((error.code.as_str(), attempts), (code, 1));
            assert_eq!(error.expected, "StatefulSet a in trialnet-s-1 applied");
            assert_eq!(error.node.as_deref(), Some("a"));
            assert!(error.observed.contains("`kubectl --context kind-x"), "{error}");
            assert!(trialnet_model::codes::find(code).is_some(), "{code}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_server_times_out() {
        let (client, requests) = server(|_| MockResponse::Hangs);
        let started = Instant::now();
        let failure = Api::new(client).get::<Namespace>(None, "n").await.unwrap_err();
        assert_eq!(failure.cause, Cause::Unreachable);
        assert!(failure.message.starts_with("no response within "), "{failure}");
        assert_eq!(requests.lock().unwrap().len(), 2);
        assert!(started.elapsed() <= TOTAL_TIMEOUT, "{:?}", started.elapsed());

        let (client, requests) = server(|_| MockResponse::ConnectionError("connection refused"));
        let started = Instant::now();
        let failure = Api::new(client).list::<Pod>(Some("n"), "").await.unwrap_err();
        assert_eq!(failure.cause, Cause::Unreachable);
        assert!(failure.message.contains("connection refused"), "{failure}");
        assert!(started.elapsed() <= TOTAL_TIMEOUT, "{:?}", started.elapsed());
        let attempts = requests.lock().unwrap().len();
        assert!((5..12).contains(&attempts), "{attempts}");
    }

    #[tokio::test(start_paused = true)]
    async fn not_found_is_not_an_error() {
        let (client, requests) = server(|_| status(404, "NotFound", "not found"));
        let api = Api::new(client);
        assert_eq!(api.get::<Namespace>(None, "n").await, Ok(None));
        assert_eq!(
            api.delete::<Pod>(Some("n"), "p", &DeleteParams::default()).await,
            Ok(false)
        );
        assert_eq!(api.merge::<Namespace>(None, "n", &json!({})).await, Ok(false));
        let lines: Vec<_> = requests
            .lock()
            .unwrap()
            .iter()
            .map(crate::mock::MockRequest::route)
            .collect();
        assert_eq!(
            lines,
            [
                "GET /api/v1/namespaces/n",
                "DELETE /api/v1/namespaces/n/pods/p",
                "PATCH /api/v1/namespaces/n"
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn refused_eviction_is_distinguished_from_busy_server() {
        let budget = json!({
            "kind": "Status", "code": 429, "reason": "TooManyRequests",
            "message": "Cannot evict pod as it would violate the pod's disruption budget.",
            "details": { "causes": [{ "reason": "DisruptionBudget", "message": "needs 3 healthy pods and has 3 currently" }] },
        });
        let mut responses = vec![MockResponse::Json(201, json!({})), MockResponse::Json(429, budget)];
        let (client, requests) = server(move |_| responses.pop().unwrap());
        let api = Api::new(client);
        let refused = api.evict("n", "p-0", Some("u"), Some(Ms(1500))).await.unwrap_err();
        assert_eq!(refused.cause, Cause::EvictionRefused);
        assert_eq!(api.evict("n", "p-0", Some("u"), Some(Ms(1500))).await, Ok(()));
        let requests = requests.lock().unwrap();
        assert_eq!(requests[0].route(), "POST /api/v1/namespaces/n/pods/p-0/eviction");
        let options = &requests[0].body["deleteOptions"];
        assert_eq!(
            options,
            &json!({ "preconditions": { "uid": "u" }, "gracePeriodSeconds": 2 })
        );
    }
}
