//! API server calls, with timeouts and retries that depend on the cause of the failure.
//!
//! The client must have kube's own retries disabled (`Config::default_retry = false`): they would silently repeat a
//! permanent failure for minutes. This module retries only transient failures, with exponential backoff, until the
//! client's [`Limit`].

pub mod access;
pub(crate) mod deletions;
pub(crate) mod dynamic;
mod failure;
pub mod inspect;
pub mod logs;
pub mod port_forward;
pub(crate) mod refusal;
pub mod storage;
pub mod watch;

use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use http::Request;
use k8s_openapi::api::core::v1::{Node, Pod, ResourceQuota, Taint};
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use kube::client::Body;
use kube::core::{ApiResource, DynamicObject, Request as Path};
use kube::{Client, Resource, ResourceExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;
use trialnet_model::error::InfraError;
use trialnet_model::{Ms, NodeName, Removal};

use self::failure::{AttemptError, Operation, Verb, retry_after};
pub use self::failure::{Cause, Failure};
use crate::limit::Limit;
use crate::objects::{self, MANAGER};
pub use crate::objects::{Kind, Manifest};
use crate::provider::{self, Cluster};
use crate::waits::Waits;

/// How many objects are applied or deleted concurrently; each uses one connection (HTTP/1.1).
pub(crate) const CONCURRENCY: usize = 20;
/// Timeout for the first attempt at a call. It doubles with each retry, so that a slow server gets the time to respond.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest timeout of an attempt. An API server gives up on a request after a minute (`--request-timeout`).
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(80);
/// The delay before the first retry of an API server call; it doubles with each retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest delay between retries of a call, unless the API server requests a longer one.
const MAX_BACKOFF: Duration = Duration::from_secs(2);
/// The interval between two reads of a new ResourceQuota's status.
const QUOTA_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A client for one cluster's API server. Clones share the connection.
#[derive(Clone)]
pub struct Api {
    client: Client,
    context: Option<String>,
    limit: Limit,
    waits: Waits,
}

impl Api {
    /// Wraps `client`, which must have its own retries disabled.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client,
            context: None,
            limit: Limit::DEFAULT,
            waits: Waits::default(),
        }
    }

    /// Connects to a cluster, and checks that its API server responds and has a supported version. Each call has this
    /// `limit`, and is among the `waits` while it is in progress.
    pub(crate) async fn connect(cluster: &Cluster, limit: Limit, waits: Waits) -> Result<Self, InfraError> {
        let client = Box::pin(cluster.client()).await?;
        let _wait = waits.begin_request("respond");
        Box::pin(provider::supported_version(&client, limit)).await?;
        let context = Some(cluster.context.clone());
        Ok(Self {
            client,
            context,
            limit,
            waits,
        })
    }

    /// Sets the kubeconfig context that is shown in suggested kubectl commands.
    #[must_use]
    pub fn in_context(self, context: impl Into<String>) -> Self {
        Self {
            context: Some(context.into()),
            ..self
        }
    }

    /// Returns a copy of this client in which each call, including its retries, has this `limit`.
    #[must_use]
    pub fn with_timeout(&self, limit: impl Into<Limit>) -> Self {
        Self {
            limit: limit.into(),
            ..self.clone()
        }
    }

    /// Returns a copy of this client for calls that the run does not wait for.
    pub(crate) fn in_background(&self) -> Self {
        Self {
            waits: Waits::default(),
            ..self.clone()
        }
    }

    /// Returns how long a call, or another wait for this cluster, may take.
    pub(crate) const fn limit(&self) -> Limit {
        self.limit
    }

    /// Returns the operations that the run is waiting for.
    pub(crate) const fn waits(&self) -> &Waits {
        &self.waits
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

    /// Creates or updates objects with forced server-side apply, using the field manager [`MANAGER`].
    ///
    /// Namespaces are applied first, then the objects that pods depend on, then workloads; up to 20 objects at a time.
    ///
    /// # Errors
    /// The first failure, which stops the operation.
    pub async fn apply(&self, objects: &[Manifest]) -> Result<(), InfraError> {
        for phase in 0..3 {
            let mut pending = Vec::new();
            for object in objects.iter().filter(|object| apply_phase(object) == phase) {
                pending.push(async move {
                    match object.kind() {
                        "Namespace" => self.claim(object).await.map(drop),
                        _ => self.apply_one(object).await.map(drop),
                    }
                });
            }
            let applied = stream::iter(pending).buffer_unordered(CONCURRENCY);
            applied.try_collect::<()>().await?;
        }
        Ok(())
    }

    /// Creates or updates one object with forced server-side apply, and returns the server's version of it.
    pub(crate) async fn apply_one(&self, object: &Manifest) -> Result<Value, Failure> {
        let body = self.send_apply(object, &PatchParams::apply(MANAGER).force()).await?;
        self.decode(&on_object(Verb::Apply, object), &body)
    }

    async fn send_apply(&self, object: &Manifest, params: &PatchParams) -> Result<Box<RawValue>, Failure> {
        let operation = on_object(Verb::Apply, object);
        let patch = Patch::Apply(&object.value);
        self.call(&operation, |path| path.patch(object.name(), params, &patch))
            .await
    }

    /// Applies a ResourceQuota that has limits, and waits until its controller has copied them into its status. Until
    /// then, admission ignores them. Fails with [`Cause::Busy`] after the client's limit.
    pub(crate) async fn enforce_quota(&self, quota: &Manifest) -> Result<(), Failure> {
        self.apply_one(quota).await?;
        let deadline = Instant::now() + self.limit.duration();
        while Instant::now() < deadline {
            let stored = self.get::<ResourceQuota>(quota.namespace(), quota.name()).await?;
            if stored.and_then(|stored| stored.status?.hard).is_some() {
                return Ok(());
            }
            tokio::time::sleep(QUOTA_POLL_INTERVAL).await;
        }
        let message = format!("the quota controller did not enforce the quota within {}", self.limit);
        Err(on_object(Verb::Apply, quota).failure(self.context(), Cause::Busy, message))
    }

    /// Has the API server validate and admit an object, without storing it.
    ///
    /// # Errors
    /// If the object would be rejected, or the call fails.
    pub async fn dry_run(&self, object: &Manifest) -> Result<(), Failure> {
        let params = PatchParams::apply(MANAGER).force().dry_run();
        self.send_apply(object, &params).await?;
        Ok(())
    }

    /// Creates an object. If it exists, updates it if its labels name the same run, and fails otherwise.
    pub(crate) async fn claim(&self, object: &Manifest) -> Result<Value, Failure> {
        let conflict = match self.create(object).await {
            // An attempt whose response was lost may have created it.
            Err(failure) if failure.cause == Cause::Conflict => failure,
            done => return done,
        };
        let operation = on_object(Verb::Get, object);
        let response = self.call(&operation, |path| path.get(object.name(), &GetParams::default()));
        let body = if_found(response.await)?.ok_or(conflict)?;
        let existing: Value = self.decode(&operation, &body)?;
        let labels = &existing["metadata"]["labels"];
        if labels[objects::MANAGED_BY].as_str() == object.label(objects::MANAGED_BY)
            && labels[objects::RUN].as_str() == object.label(objects::RUN)
        {
            return self.apply_one(object).await;
        }
        let message = "an object with this name exists and does not belong to this run; it was not modified";
        Err(on_object(Verb::Create, object).failure(self.context(), Cause::Conflict, message))
    }

    /// Creates an object and returns the server's version of it. Fails with [`Cause::Conflict`] if it already exists.
    pub(crate) async fn create(&self, object: &Manifest) -> Result<Value, Failure> {
        self.post(object, &PostParams::default()).await
    }

    async fn post(&self, object: &Manifest, params: &PostParams) -> Result<Value, Failure> {
        let operation = on_object(Verb::Create, object);
        let response = self.call(&operation, |path| {
            path.create(params, object.value.to_string().into_bytes())
        });
        self.decode(&operation, &response.await?)
    }

    /// Gets an object; `None` if it does not exist. `namespace` is `None` for cluster-scoped objects.
    ///
    /// # Errors
    /// If the call fails for any other reason.
    pub async fn get<K: Kind>(&self, namespace: Option<&str>, name: &str) -> Result<Option<K>, Failure> {
        let operation = on_kind::<K>(Verb::Get, namespace, name);
        let response = self
            .call(&operation, |path| path.get(name, &GetParams::default()))
            .await;
        if_found(response)?
            .map(|body| self.decode(&operation, &body))
            .transpose()
    }

    /// Like [`Self::get`], but also returns `None` if the credentials may not read the object.
    pub(crate) async fn get_if_allowed<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<K>, Failure> {
        Ok(if_allowed(self.get(namespace, name).await)?.flatten())
    }

    /// Lists the objects in a namespace (`None`: the whole cluster) that match a label selector. An empty selector
    /// matches all.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn list<K: Kind>(&self, namespace: Option<&str>, labels: &str) -> Result<Vec<K>, Failure> {
        let operation = on_kind::<K>(Verb::List, namespace, "");
        let body = self.call(&operation, |path| path.list(&select(labels))).await?;
        Ok(self.decode::<List<K>>(&operation, &body)?.items)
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
        let operation = on_kind::<K>(Verb::Delete, namespace, name);
        Ok(if_found(self.call(&operation, |path| path.delete(name, params)).await)?.is_some())
    }

    /// Deletes all objects of a kind in a namespace.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn delete_all<K: Kind>(&self, namespace: &str, params: &DeleteParams) -> Result<(), Failure> {
        let operation = on_kind::<K>(Verb::DeleteAll, Some(namespace), "");
        self.call(&operation, |path| path.delete_collection(params, &select("")))
            .await
            .map(drop)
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
        let params = PatchParams {
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };
        let operation = on_kind::<K>(verb, namespace, name);
        let response = self.call(&operation, |path| path.patch(name, &params, &Patch::Merge(patch)));
        Ok(if_found(response.await)?.is_some())
    }

    /// Deletes or evicts a pod. The request names the pod's UID, so it cannot affect a later pod of the same name.
    pub(crate) async fn remove_pod(&self, pod: &watch::Pod, how: Removal) -> Result<(), Failure> {
        let removed = match how {
            Removal::Evict => self.evict(&pod.namespace, &pod.name, &pod.uid).await,
            Removal::Delete { grace } => self.delete_pod(pod, grace.map(grace_seconds)).await,
            Removal::Force => self.delete_pod(pod, Some(0)).await,
        };
        match removed {
            // An attempt whose response was lost has removed the pod.
            Err(failure) if failure.was_retried && matches!(failure.cause, Cause::Conflict | Cause::Missing) => Ok(()),
            removed => removed,
        }
    }

    async fn delete_pod(&self, pod: &watch::Pod, grace_period_seconds: Option<u32>) -> Result<(), Failure> {
        let params = DeleteParams {
            grace_period_seconds,
            ..only_if(Some(pod.uid.clone()), None)
        };
        self.delete::<Pod>(Some(&pod.namespace), &pod.name, &params).await?;
        Ok(())
    }

    /// Evicts the pod with this name and UID.
    ///
    /// # Errors
    /// If the call fails: [`Cause::EvictionRefused`] (not retried) if a disruption budget forbids it,
    /// [`Cause::Missing`] if the pod does not exist.
    pub async fn evict(&self, namespace: &str, pod: &str, uid: &str) -> Result<(), Failure> {
        // Built manually because kube 5.0 sends `delete_options`, a field that the server does not know.
        let body = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": pod, "namespace": namespace },
            "deleteOptions": { "preconditions": { "uid": uid } },
        });
        let operation = on_kind::<Pod>(Verb::Evict, Some(namespace), pod);
        let response = self.call(&operation, |path| {
            path.create_subresource("eviction", pod, &PostParams::default(), body.to_string().into())
        });
        response.await.map(drop)
    }

    /// Parses the body of a response. It stays text until here, so that this shares the parsers of kube's watches.
    fn decode<T: DeserializeOwned>(&self, operation: &Operation<'_>, body: &RawValue) -> Result<T, Failure> {
        serde_json::from_str(body.get())
            .map_err(|error| operation.failure(self.context(), Cause::Busy, format!("invalid response: {error}")))
    }

    /// Builds a request from the operation's path, and passes it to [`Self::send_with_retries`].
    ///
    /// This function is not `async` and boxes its future, so that the compiler does not instantiate and analyze the
    /// retry loop again for each caller.
    fn call<'a>(
        &'a self,
        operation: &'a Operation<'_>,
        request: impl FnOnce(Path) -> Result<Request<Vec<u8>>, kube::core::request::Error>,
    ) -> BoxFuture<'a, Result<Box<RawValue>, Failure>> {
        let path = Path::new(DynamicObject::url_path(&operation.resource, operation.namespace));
        Box::pin(self.send_with_retries(operation, request(path)))
    }

    /// Sends a request, and retries it until it succeeds, fails permanently, or the client's limit expires.
    async fn send_with_retries(
        &self,
        operation: &Operation<'_>,
        request: Result<Request<Vec<u8>>, kube::core::request::Error>,
    ) -> Result<Box<RawValue>, Failure> {
        let request = request.map_err(|error| operation.failure(self.context(), Cause::Invalid, error.to_string()))?;
        let _wait = self.waits.begin_request(&operation.action());
        let backoff = ExponentialBuilder::new()
            .with_min_delay(INITIAL_BACKOFF)
            .with_max_delay(MAX_BACKOFF)
            .without_max_times();
        let mut last = None;
        let mut timeout = FIRST_ATTEMPT_TIMEOUT / 2;
        let attempt = || {
            timeout = MAX_ATTEMPT_TIMEOUT.min(timeout * 2);
            Box::pin(self.attempt(operation.verb, request.clone(), timeout))
        };
        let retrying = attempt
            .retry(backoff)
            .adjust(|error, delay| {
                // `None` ends the retries: the failure is permanent, or the server asks to wait beyond the limit.
                let requested = error.retry_after.filter(|wait| *wait < self.limit.duration())?;
                Some(delay?.max(requested))
            })
            .notify(|error, delay| {
                tracing::debug!("{operation}: {}; retrying in {delay:?}", error.message);
                last = Some((error.cause, error.message.clone()));
            });
        let result = tokio::time::timeout(self.limit.duration(), retrying).await;
        let limit = self.limit;
        let was_retried = last.is_some();
        let (cause, message) = match (result, last) {
            (Ok(Ok(body)), _) => return Ok(body),
            (Ok(Err(error)), _) => (error.cause, error.message),
            (Err(_), Some((cause, last))) => (cause, format!("{last} (retried until {limit} had passed)")),
            (Err(_), None) => (Cause::Unreachable, format!("no response within {limit}")),
        };
        let mut failed = operation.failure(self.context(), cause, message);
        failed.was_retried = was_retried;
        Err(failed)
    }

    /// Sends a request once. Decodes the HTTP response itself, because an overloaded server may return no `Status`.
    async fn attempt(
        &self,
        verb: Verb,
        request: Request<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Box<RawValue>, AttemptError> {
        let exchange = async {
            let response = self.client.send(request.map(Body::from)).await?;
            let status = response.status();
            let wait = retry_after(response.headers());
            let bytes = response.into_body().collect_bytes().await?;
            Ok((status, wait, bytes))
        };
        let Ok(response) = tokio::time::timeout(timeout, exchange).await else {
            let message = format!("no response within {}", Ms::from(timeout));
            return Err(AttemptError::transient(Cause::Unreachable, message));
        };
        let (status, wait, body) = response.map_err(|error| AttemptError::from_connection(&error))?;
        if !status.is_success() {
            return Err(AttemptError::from_response(verb, status, wait, &body));
        }
        serde_json::from_slice(&body)
            .map_err(|error| AttemptError::transient(Cause::Busy, format!("the response is not JSON: {error}")))
    }
}

/// The response to a request for a list of objects.
#[derive(Deserialize)]
struct List<K> {
    items: Vec<K>,
}

/// Returns the phase of [`Api::apply`] that an object belongs to. A pod that is created before its ConfigMap waits for
/// the kubelet's next retry, and one that is created before the quota is not counted by it.
fn apply_phase(object: &Manifest) -> u8 {
    match object.kind() {
        "Namespace" => 0,
        _ if object.is_workload() => 2,
        _ => 1,
    }
}

/// Rounds a grace period up to whole seconds. The result is at least 1, because 0 would force the deletion.
fn grace_seconds(grace: Ms) -> u32 {
    u32::try_from(grace.0.div_ceil(1000)).unwrap_or(u32::MAX).max(1)
}

fn on_object(verb: Verb, object: &Manifest) -> Operation<'_> {
    Operation {
        verb,
        resource: object.resource.clone(),
        namespace: object.namespace(),
        name: object.name(),
        node: object.label(objects::NODE),
    }
}

fn on_kind<'a, K: Kind>(verb: Verb, namespace: Option<&'a str>, name: &'a str) -> Operation<'a> {
    Operation {
        verb,
        resource: ApiResource::erase::<K>(&()),
        namespace,
        name,
        node: None,
    }
}

fn select(labels: &str) -> ListParams {
    ListParams {
        label_selector: (!labels.is_empty()).then(|| labels.to_owned()),
        ..ListParams::default()
    }
}

/// Converts a "not found" (HTTP 404) failure of an API call into `Ok(None)`.
fn if_found<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.cause == Cause::Missing => Ok(None),
        other => other.map(Some),
    }
}

/// Converts a failure of an API call for which the credentials lack the permission into `Ok(None)`.
fn if_allowed<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.cause == Cause::Forbidden => Ok(None),
        other => other.map(Some),
    }
}

/// Sets the chain node that `error` is about, unless `node` is `None`.
pub(crate) fn on_node(error: InfraError, node: Option<NodeName>) -> InfraError {
    match node {
        Some(node) => error.on_node(node),
        None => error,
    }
}

/// Returns delete options with preconditions: the object must still have this UID and resource version, where given.
pub(crate) fn only_if(uid: Option<String>, resource_version: Option<String>) -> DeleteParams {
    DeleteParams::background().preconditions(Preconditions { uid, resource_version })
}

/// Returns whether an object is being deleted.
pub(crate) fn is_terminating(object: &impl Resource) -> bool {
    object.meta().deletion_timestamp.is_some()
}

/// Returns whether a cluster node's `Ready` condition is true.
pub(crate) fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| &status.conditions).flatten();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Returns whether a cluster node accepts pods that have no tolerations.
pub(crate) fn is_schedulable(node: &Node) -> bool {
    accepts_pod(node, &Value::Null)
}

/// Returns whether a cluster node is neither cordoned nor tainted by Kubernetes itself, as it is when it is not ready.
pub(crate) fn is_in_service(node: &Node) -> bool {
    let Some(spec) = &node.spec else { return true };
    let mut taints = spec.taints.iter().flatten();
    spec.unschedulable != Some(true) && !taints.any(|taint| taint.key.starts_with("node.kubernetes.io/"))
}

/// Returns whether a cluster node is not cordoned, and matches the tolerations and the node selector in a pod's `spec`.
pub(crate) fn accepts_pod(node: &Node, spec: &Value) -> bool {
    for (key, value) in spec["nodeSelector"].as_object().into_iter().flatten() {
        if node.labels().get(key).is_none_or(|own| value != own) {
            return false;
        }
    }
    let Some(own) = &node.spec else { return true };
    own.unschedulable != Some(true) && own.taints.iter().flatten().all(|taint| is_tolerated(taint, spec))
}

/// Returns whether a pod with this `spec` may be scheduled in spite of a `taint`.
fn is_tolerated(taint: &Taint, spec: &Value) -> bool {
    let mut tolerations = spec["tolerations"].as_array().into_iter().flatten();
    taint.effect == "PreferNoSchedule" || tolerations.any(|toleration| tolerates(toleration, taint))
}

/// Follows `Toleration.ToleratesTaint` in `k8s.io/api/core/v1`.
fn tolerates(toleration: &Value, taint: &Taint) -> bool {
    let [effect, key, operator, value] =
        ["effect", "key", "operator", "value"].map(|name| toleration[name].as_str().unwrap_or_default());
    (effect.is_empty() || effect == taint.effect)
        && (key.is_empty() || key == taint.key)
        && (operator == "Exists" || value == taint.value.as_deref().unwrap_or_default())
}

/// Returns a cluster node's `kubernetes.io/hostname` label, or its name if it has no such label.
pub(crate) fn hostname(node: &Node) -> String {
    node.labels()
        .get(objects::HOSTNAME)
        .cloned()
        .unwrap_or_else(|| node.name_any())
}

/// Returns a kubectl command line, for use in messages.
pub(crate) fn kubectl(context: Option<&str>, namespace: Option<&str>, rest: &str) -> String {
    let mut words = vec!["kubectl"];
    if let Some(context) = context
        && context != provider::IN_CLUSTER
    {
        words.extend(["--context", context]);
    }
    if let Some(namespace) = namespace {
        words.extend(["-n", namespace]);
    }
    words.push(rest);
    words.join(" ")
}

#[cfg(test)]
mod tests;
