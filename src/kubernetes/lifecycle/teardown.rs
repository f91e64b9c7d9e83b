//! Deletes a run's namespace in the fastest order.
//!
//! The namespace is deleted first, so that neither an in-flight request nor a StatefulSet can create anything in it.
//! The namespace controller first processes it 5 s later (`namespaceDeletionGracePeriod` in the Kubernetes source), and
//! retries several seconds later if it finds terminating pods or claims in use. So pods and claims are force-deleted
//! within those 5 s. This takes 5.5 s in total, with the pods gone after 0.2 s. Emptying the namespace first takes 7 s,
//! and deleting only the namespace takes longer than the pods' grace period.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};
use serde_json::json;
use tokio::time::Instant;
use trialnet_model::Ms;

use crate::api::{Api, Cause, Failure, Kind};
use crate::lifecycle::node_agents::AGENTS;
use crate::objects::{MANAGED_BY, MANAGER, RUN};

/// The default timeout for deleting a namespace.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The additional timeout for volumes, as a multiple of the namespace's. An idle provisioner deletes them at once, but
/// it takes over a minute when ten runs on two CPUs end together.
pub const VOLUME_TIMEOUT_FACTOR: u32 = 2;
/// How long a namespace that was never observed must stay absent. The last request of a killed trialnet may still be in
/// flight.
const LINGER: Duration = Duration::from_secs(2);
/// The initial and maximum delay between polls.
const POLL_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
/// The number of polls after which the remaining contents are deleted again.
const POLLS_PER_RETRY: u32 = 10;
/// The annotation on a dynamically provisioned volume.
const PROVISIONED: &str = "pv.kubernetes.io/provisioned-by";
/// Timeout for listing the remaining objects after the deletion has timed out.
const FINAL_LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Deletes a trialnet namespace and its contents, and waits until it and the volumes of its claims are gone.
///
/// Idempotent, and safe on a partially created or deleted namespace. A namespace without trialnet's labels is left
/// unchanged. Waits `timeout` for the namespace and [`VOLUME_TIMEOUT_FACTOR`] times as long again for the volumes.
/// Returns a message for each leftover, with the cluster's reason.
pub async fn remove(api: &Api, namespace: &str, timeout: Duration) -> Vec<String> {
    let left = Box::pin(Removal::new(api, namespace).finish(timeout)).await;
    if !left.is_empty() {
        return left;
    }
    let timeout = timeout * VOLUME_TIMEOUT_FACTOR;
    let deadline = Instant::now() + timeout;
    match tokio::time::timeout_at(deadline, Box::pin(wait_for_volume_deletion(api, namespace, deadline))).await {
        Ok(volumes) => volumes,
        Err(_) => vec![format!(
            "could not confirm that the volumes of {namespace} were deleted within {}",
            Ms::from(timeout)
        )],
    }
}

/// Like [`remove`], but returns `None` without deleting if the namespace has changed since it was read.
pub async fn remove_if_unchanged(api: &Api, read: &Namespace, timeout: Duration) -> Option<Vec<String>> {
    let namespace = read.name_any();
    if read.metadata.deletion_timestamp.is_none() {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: read.uid(),
                resource_version: read.resource_version(),
            }),
            ..DeleteParams::background()
        };
        match api.delete::<Namespace>(None, &namespace, &params).await {
            Err(failure) if failure.cause == Cause::Conflict => return None,
            Err(failure) => return Some(vec![format!("namespace {namespace}: {failure}")]),
            Ok(_) => {}
        }
    }
    Some(remove(api, &namespace, timeout).await)
}

/// Force-deletes the contents of a terminating trialnet namespace and waits until it is gone. Ignores a namespace with
/// the same name but another UID. Returns a message for each leftover after `timeout`.
pub async fn wait_until_deleted(api: &Api, namespace: &str, uid: String, timeout: Duration) -> Vec<String> {
    let mut removal = Removal::new(api, namespace);
    removal.uid = Some(uid);
    Box::pin(removal.finish(timeout)).await
}

/// Returns whether trialnet created this namespace.
#[must_use]
pub fn is_ours(namespace: &Namespace) -> bool {
    let labels = namespace.labels();
    let ours = labels.get(MANAGED_BY).is_some_and(|value| value == MANAGER);
    ours && (labels.contains_key(RUN) || labels.contains_key(AGENTS))
}

/// The result of one poll of the namespace.
enum PollResult {
    /// The namespace does not exist.
    Gone,
    /// The namespace was not created by trialnet.
    NotOurs(String),
    /// The deletion is still in progress.
    Pending,
}

/// A namespace deletion in progress.
struct Removal<'a> {
    api: &'a Api,
    namespace: &'a str,
    begun: Instant,
    /// The namespace's UID, once observed.
    uid: Option<String>,
    polls: u32,
    /// The cluster's reasons why the namespace still exists.
    reasons: BTreeSet<String>,
    /// The last API failure.
    last_failure: Option<Failure>,
}

impl<'a> Removal<'a> {
    fn new(api: &'a Api, namespace: &'a str) -> Self {
        Self {
            api,
            namespace,
            begun: Instant::now(),
            uid: None,
            polls: 0,
            reasons: BTreeSet::new(),
            last_failure: None,
        }
    }

    /// Polls until the namespace is gone. Returns a message for each leftover after `timeout`.
    async fn finish(mut self, timeout: Duration) -> Vec<String> {
        let deadline = Instant::now() + timeout;
        let mut pause = POLL_DELAYS.0;
        loop {
            match tokio::time::timeout_at(deadline, Box::pin(self.poll())).await {
                Ok(Ok(PollResult::Gone)) => return Vec::new(),
                Ok(Ok(PollResult::NotOurs(message))) => return vec![message],
                Ok(Ok(PollResult::Pending)) => {}
                Ok(Err(failure)) => {
                    let permanent = !failure.cause.is_transient();
                    self.last_failure = Some(failure);
                    if permanent {
                        return self.leftovers(timeout).await;
                    }
                }
                Err(_) => return self.leftovers(timeout).await,
            }
            if Instant::now() + pause >= deadline {
                return self.leftovers(timeout).await;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 3 / 2).min(POLL_DELAYS.1);
        }
    }

    /// Checks whether the namespace still exists, and advances its deletion.
    async fn poll(&mut self) -> Result<PollResult, Failure> {
        let Some(found) = self.api.get::<Namespace>(None, self.namespace).await? else {
            let gone = self.uid.is_some() || self.begun.elapsed() >= LINGER;
            return Ok(if gone { PollResult::Gone } else { PollResult::Pending });
        };
        if !is_ours(&found) {
            return Ok(PollResult::NotOurs(format!(
                "namespace {} was not deleted: it does not have trialnet's labels",
                self.namespace
            )));
        }
        let uid = found.uid().unwrap_or_default();
        if self.uid.as_ref().is_some_and(|known| *known != uid) {
            // Ours is gone; this is a new namespace with the same name.
            return Ok(PollResult::Gone);
        }
        self.uid = Some(uid);
        if found.metadata.deletion_timestamp.is_none() {
            self.delete_namespace().await?;
            self.delete_contents().await;
            self.polls = 1;
            return Ok(PollResult::Pending);
        }
        self.reasons = blocking_reasons(&found);
        if self.polls.is_multiple_of(POLLS_PER_RETRY) {
            // An earlier deletion may have left the pods their grace period.
            self.delete_contents().await;
        }
        self.polls += 1;
        Ok(PollResult::Pending)
    }

    /// Force-deletes the pods and deletes the claims, whose volumes follow once no pod uses them. The namespace
    /// controller handles the rest.
    async fn delete_contents(&mut self) {
        let Self { api, namespace, .. } = *self;
        let at_once = DeleteParams::default().grace_period(0);
        let background = DeleteParams::background();
        let (pods, claims, ()) = tokio::join!(
            api.delete_all::<Pod>(namespace, "", &at_once),
            api.delete_all::<PersistentVolumeClaim>(namespace, "", &background),
            // Done while the namespace exists, so that an interrupted teardown never leaves retained volumes without
            // their namespace.
            reclaim_volumes(api, namespace),
        );
        for failure in [pods, claims].into_iter().filter_map(Result::err) {
            // The namespace is still deleted, only more slowly.
            tracing::debug!("removing {namespace}: {failure}");
            self.last_failure = Some(failure);
        }
    }

    async fn delete_namespace(&mut self) -> Result<(), Failure> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: self.uid.clone(),
                resource_version: None,
            }),
            ..DeleteParams::background()
        };
        match self.api.delete::<Namespace>(None, self.namespace, &params).await {
            // It is already terminating, or has another UID. The next poll shows which.
            Err(failure) if failure.cause == Cause::Conflict => Ok(()),
            other => other.map(drop),
        }
    }

    /// Returns a message for each leftover.
    async fn leftovers(self, timeout: Duration) -> Vec<String> {
        let Self { api, namespace, .. } = self;
        if self.uid.is_none() {
            let reason = self
                .last_failure
                .map_or_else(|| "no response".to_owned(), |failure| failure.message);
            return vec![format!(
                "could not read namespace {namespace} within {}: {reason}",
                Ms::from(timeout)
            )];
        }
        let show = api.kubectl(None, &format!("get namespace {namespace} -o yaml"));
        let mut reason: Vec<String> = self.reasons.into_iter().collect();
        if reason.is_empty() {
            reason.extend(self.last_failure.map(|failure| failure.to_string()));
        }
        if reason.is_empty() {
            reason.push("the cluster reports no reason".to_owned());
        }
        let mut left = vec![format!(
            "namespace {namespace} still exists after {}: {}; run `{show}` for details",
            Ms::from(timeout),
            reason.join(" ")
        )];
        left.extend(Box::pin(contents(api, namespace)).await);
        left
    }
}

/// Lists the objects that remain in a namespace. Returns nothing if that times out.
async fn contents(api: &Api, namespace: &str) -> Vec<String> {
    let api = api.with_timeout(FINAL_LIST_TIMEOUT);
    let listed = async {
        tokio::join!(
            metadata::<StatefulSet>(&api, namespace),
            metadata::<Pod>(&api, namespace),
            metadata::<PersistentVolumeClaim>(&api, namespace),
        )
    };
    let Ok((sets, pods, claims)) = tokio::time::timeout(FINAL_LIST_TIMEOUT, listed).await else {
        return Vec::new();
    };
    let kinds = [("StatefulSet", sets), ("Pod", pods), ("PersistentVolumeClaim", claims)];
    let each = |(kind, found): (&'static str, Vec<ObjectMeta>)| {
        found
            .into_iter()
            .map(move |metadata| format!("{} in {namespace}", describe(kind, &metadata)))
    };
    kinds.into_iter().flat_map(each).collect()
}

/// Returns the conditions and finalizers that block a namespace's deletion.
fn blocking_reasons(namespace: &Namespace) -> BTreeSet<String> {
    let conditions = namespace
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let messages = conditions
        .filter(|condition| condition.status == "True")
        .map(|condition| condition.message.clone().unwrap_or_else(|| condition.type_.clone()));
    let finalizers = namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten());
    let held = finalizers
        .filter(|finalizer| *finalizer != "kubernetes")
        .map(|finalizer| format!("The namespace has the finalizer {finalizer}."));
    messages.chain(held).collect()
}

/// Lists the metadata of all objects of a kind; empty if they cannot be listed.
async fn metadata<K: Kind>(api: &Api, namespace: &str) -> Vec<ObjectMeta> {
    let objects = api.list::<K>(Some(namespace), "").await.unwrap_or_default();
    objects
        .into_iter()
        .map(|mut object| std::mem::take(object.meta_mut()))
        .collect()
}

fn describe(kind: &str, metadata: &ObjectMeta) -> String {
    let name = metadata.name.as_deref().unwrap_or_default();
    let finalizers = metadata.finalizers.as_deref().unwrap_or_default();
    if finalizers.is_empty() {
        format!("{kind} {name}")
    } else {
        format!("{kind} {name}, blocked by the finalizer {},", finalizers.join(", "))
    }
}

/// Waits until the volumes of the namespace's claims are gone, and returns a message for each leftover. Dynamically
/// provisioned volumes get the reclaim policy `Delete`, since deleting only the PersistentVolume would orphan its
/// storage.
async fn wait_for_volume_deletion(api: &Api, namespace: &str, deadline: Instant) -> Vec<String> {
    let mut pause = POLL_DELAYS.0;
    loop {
        let left = match volumes(api, namespace).await {
            Ok(volumes) => volumes,
            // Volumes are cluster-scoped. Without permission to list them, rely on the storage class.
            Err(failure) if !failure.cause.is_transient() => return Vec::new(),
            Err(failure) => {
                return vec![format!(
                    "could not list the volumes of {namespace}: {}",
                    failure.message
                )];
            }
        };
        let kept = join_all(left.iter().map(|volume| reclaim_volume(api, volume))).await;
        let late = Instant::now() + pause >= deadline;
        if late || kept.iter().all(Option::is_some) {
            let each = left.iter().zip(kept);
            return each
                .map(|(volume, kept)| describe_volume(volume, namespace, kept))
                .collect();
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 3 / 2).min(POLL_DELAYS.1);
    }
}

/// Lists the volumes of a namespace's claims, including deleted claims.
async fn volumes(api: &Api, namespace: &str) -> Result<Vec<PersistentVolume>, Failure> {
    let mut all = api.list::<PersistentVolume>(None, "").await?;
    all.retain(|volume| is_claimed_in(volume, namespace));
    Ok(all)
}

/// Applies [`reclaim_volume`] to all volumes of a namespace. Failures are reported after the namespace is gone.
async fn reclaim_volumes(api: &Api, namespace: &str) {
    let all = volumes(api, namespace).await.unwrap_or_default();
    join_all(all.iter().map(|volume| reclaim_volume(api, volume))).await;
}

/// Sets the reclaim policy `Delete` on a volume that was provisioned for its claim. Returns the reason if the volume
/// will be retained.
async fn reclaim_volume(api: &Api, volume: &PersistentVolume) -> Option<String> {
    let spec = volume.spec.as_ref()?;
    if spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete") {
        return None;
    }
    let name = volume.name_any();
    // Provisioners name a volume after its claim's UID. A pre-existing volume may hold unrelated data.
    let claim = spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref());
    let provisioned = claim.is_some_and(|claim| name.contains(claim));
    if !provisioned || !volume.annotations().contains_key(PROVISIONED) {
        return Some("it was not provisioned for this claim, so it is retained".to_owned());
    }
    let patch = json!({ "metadata": { "uid": volume.uid() }, "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
    match api.merge::<PersistentVolume>(None, &name, &patch).await {
        Err(failure) if !failure.cause.is_transient() && failure.cause != Cause::Conflict => Some(format!(
            "its reclaim policy is Retain and could not be changed: {}; delete it with `{}`",
            failure.message,
            api.kubectl(
                None,
                &format!(
                    r#"patch persistentvolume {name} -p '{{"spec":{{"persistentVolumeReclaimPolicy":"Delete"}}}}'"#
                )
            )
        )),
        _ => None,
    }
}

fn is_claimed_in(volume: &PersistentVolume, namespace: &str) -> bool {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim.is_some_and(|claim| claim.namespace.as_deref() == Some(namespace))
}

fn describe_volume(volume: &PersistentVolume, namespace: &str, kept: Option<String>) -> String {
    let name = volume.name_any();
    let status = volume.status.as_ref();
    let why = kept.unwrap_or_else(|| {
        let reason = status.and_then(|status| status.message.clone().or_else(|| status.phase.clone()));
        format!("its provisioner has not deleted it yet: {}", reason.unwrap_or_default())
    });
    format!("PersistentVolume {name} of a claim in {namespace}: {why}")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use serde_json::Value;

    use super::*;
    use crate::mock::{MockRequest, MockResponse, server, status};

    /// A mock namespace whose contents disappear when they are deleted.
    #[derive(Default)]
    struct MockNamespace {
        namespace: bool,
        labels: Value,
        terminating: bool,
        pods: Vec<Value>,
        sets: Vec<Value>,
        conditions: Value,
        /// One-time responses that take precedence, by method and path.
        overrides: Vec<(&'static str, MockResponse)>,
    }

    fn ours() -> Value {
        json!({ MANAGED_BY: MANAGER, RUN: "r" })
    }

    fn full() -> MockNamespace {
        MockNamespace {
            namespace: true,
            labels: ours(),
            pods: vec![json!({ "metadata": { "name": "a-0" } })],
            sets: vec![json!({ "metadata": { "name": "a" } })],
            ..MockNamespace::default()
        }
    }

    impl MockNamespace {
        fn respond(&mut self, request: &MockRequest) -> MockResponse {
            let line = request.route();
            if let Some(at) = self.overrides.iter().position(|(which, _)| *which == line) {
                return self.overrides.remove(at).1;
            }
            let list = |items: &[Value]| MockResponse::Json(200, json!({ "items": items }));
            let gone = || status(404, "NotFound", "namespaces \"n\" not found");
            match line.as_str() {
                "GET /api/v1/namespaces/n" if !self.namespace => gone(),
                "GET /api/v1/namespaces/n" => {
                    if self.terminating && self.pods.is_empty() {
                        self.namespace = false;
                    }
                    let deleted = self.terminating.then_some("2026-11-21T00:00:00Z");
                    MockResponse::Json(
                        200,
                        json!({
                            "metadata": { "name": "n", "uid": "u", "labels": self.labels, "deletionTimestamp": deleted },
                            "status": { "conditions": self.conditions },
                        }),
                    )
                }
                "DELETE /api/v1/namespaces/n" => {
                    self.terminating = true;
                    MockResponse::Json(200, json!({}))
                }
                "GET /api/v1/namespaces/n/pods" => list(&self.pods),
                "GET /apis/apps/v1/namespaces/n/statefulsets" => list(&self.sets),
                "DELETE /api/v1/namespaces/n/pods" => {
                    self.pods.retain(|pod| pod["metadata"]["finalizers"].is_array());
                    MockResponse::Json(200, json!({}))
                }
                _ => list(&[]),
            }
        }
    }

    /// Removes the mock namespace `n`. Returns the leftovers, the requests and the elapsed time.
    async fn removed_from(world: MockNamespace) -> (Vec<String>, Vec<MockRequest>, Duration) {
        let world = Arc::new(Mutex::new(world));
        let (client, requests) = server(move |request| world.lock().unwrap().respond(request));
        let begun = Instant::now();
        let left = remove(&Api::new(client), "n", DEFAULT_TIMEOUT).await;
        let requests = requests.lock().unwrap().clone();
        (left, requests, begun.elapsed())
    }

    fn deletions(requests: &[MockRequest]) -> Vec<String> {
        requests
            .iter()
            .filter(|request| request.method == "DELETE")
            .map(MockRequest::route)
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_namespace_is_deleted_before_its_contents() {
        let (left, requests, took) = removed_from(full()).await;
        assert_eq!(left, [""; 0]);
        let mut deleted = deletions(&requests);
        deleted[1..].sort_unstable();
        assert_eq!(
            deleted,
            [
                "DELETE /api/v1/namespaces/n",
                "DELETE /api/v1/namespaces/n/persistentvolumeclaims",
                "DELETE /api/v1/namespaces/n/pods",
            ]
        );
        assert!(took < Duration::from_millis(500), "{took:?}");
        let body = |line: &str| {
            requests
                .iter()
                .find(|request| request.route() == line)
                .unwrap()
                .body
                .clone()
        };
        assert_eq!(body("DELETE /api/v1/namespaces/n/pods")["gracePeriodSeconds"], 0);
        assert_eq!(body(&deleted[0])["preconditions"]["uid"], "u");
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_namespace_is_polled_briefly() {
        let (left, requests, took) = removed_from(MockNamespace::default()).await;
        assert_eq!((left, deletions(&requests)), (Vec::new(), Vec::new()));
        assert!(took >= LINGER && took < LINGER * 2, "{took:?}");
        // The last request of a killed trialnet arrives late.
        let late = MockNamespace {
            overrides: vec![("GET /api/v1/namespaces/n", status(404, "NotFound", ""))],
            ..full()
        };
        let (left, requests, _) = removed_from(late).await;
        assert_eq!((left.len(), deletions(&requests).len()), (0, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_foreign_namespace_is_not_deleted() {
        for labels in [
            json!({}),
            json!({ MANAGED_BY: MANAGER }),
            json!({ MANAGED_BY: "x", RUN: "r" }),
        ] {
            let (left, requests, _) = removed_from(MockNamespace { labels, ..full() }).await;
            assert!(left[0].contains("was not deleted"), "{left:?}");
            assert_eq!(deletions(&requests), [""; 0]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transient_failures_do_not_abort_the_deletion() {
        let instead = vec![
            (
                "GET /api/v1/namespaces/n",
                MockResponse::ConnectionError("connection reset"),
            ),
            (
                "DELETE /api/v1/namespaces/n/pods",
                status(403, "Forbidden", "User \"x\" cannot deletecollection resource \"pods\""),
            ),
            (
                "DELETE /api/v1/namespaces/n",
                status(409, "Conflict", "the system is ensuring all content is removed"),
            ),
            (
                "DELETE /api/v1/namespaces/n",
                MockResponse::RetryAfter(429, "Too many requests.", 1),
            ),
            (
                "GET /api/v1/persistentvolumes",
                status(
                    403,
                    "Forbidden",
                    "User \"x\" cannot list resource \"persistentvolumes\"",
                ),
            ),
        ];
        let (left, requests, took) = removed_from(MockNamespace {
            overrides: instead,
            ..full()
        })
        .await;
        assert_eq!(left, [""; 0]);
        assert!(deletions(&requests).len() > 4, "{requests:?}");
        assert!(took < Duration::from_secs(20), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_delete_permission_is_reported_immediately() {
        let message =
            "namespaces \"n\" is forbidden: User \"x\" cannot delete resource \"namespaces\" in API group \"\"";
        let instead = vec![("DELETE /api/v1/namespaces/n", status(403, "Forbidden", message))];
        let (left, _, took) = removed_from(MockNamespace {
            overrides: instead,
            ..full()
        })
        .await;
        assert!(left[0].contains("cannot delete resource"), "{left:?}");
        assert!(took < Duration::from_secs(1), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_finalizer_is_named() {
        let world = MockNamespace {
            pods: vec![json!({ "metadata": { "name": "a-0", "finalizers": ["example.com/stuck"] } })],
            conditions: json!([
                { "type": "NamespaceFinalizersRemaining", "status": "True", "message": "Some content in the namespace has finalizers remaining: example.com/stuck in 1 resource instances" },
                { "type": "NamespaceDeletionDiscoveryFailure", "status": "False", "message": "All resources successfully discovered" },
            ]),
            ..full()
        };
        let (left, _, took) = removed_from(world).await;
        assert!(
            took >= DEFAULT_TIMEOUT - POLL_DELAYS.1 && took < DEFAULT_TIMEOUT + Duration::from_secs(3),
            "{took:?}"
        );
        assert!(left[0].contains("finalizers remaining: example.com/stuck"), "{left:?}");
        assert!(!left[0].contains("successfully"), "{left:?}");
        assert_eq!(
            left[1..],
            [
                "StatefulSet a in n",
                "Pod a-0, blocked by the finalizer example.com/stuck, in n"
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_server_is_retried_until_the_timeout() {
        let (client, _) = server(|_| MockResponse::ConnectionError("connection refused"));
        let begun = Instant::now();
        let left = remove(&Api::new(client), "n", DEFAULT_TIMEOUT).await;
        assert!(
            left[0].contains("could not read namespace") && left[0].contains("connection refused"),
            "{left:?}"
        );
        assert!(
            begun.elapsed() >= DEFAULT_TIMEOUT - Duration::from_secs(3) && begun.elapsed() <= DEFAULT_TIMEOUT,
            "{:?}",
            begun.elapsed()
        );
    }

    /// Returns a list of `Retain` volumes, each given as (name, namespace, has the provisioner annotation, claim UID).
    fn retained_volumes(volumes: &[(&str, &str, bool, &str)]) -> MockResponse {
        let volume = |&(name, namespace, provisioned, claim): &(&str, &str, bool, &str)| {
            let annotations = if provisioned {
                json!({ PROVISIONED: "example.com/disks" })
            } else {
                json!({})
            };
            json!({ "metadata": { "name": name, "uid": name, "annotations": annotations },
                "spec": { "persistentVolumeReclaimPolicy": "Retain", "claimRef": { "namespace": namespace, "uid": claim } } })
        };
        MockResponse::Json(200, json!({ "items": volumes.iter().map(volume).collect::<Vec<_>>() }))
    }

    #[tokio::test(start_paused = true)]
    async fn provisioned_volumes_are_deleted_despite_a_retain_policy() {
        let volumes = [
            ("pvc-1", "n", true, "1"),
            ("by-hand", "n", false, "2"),
            ("used-again", "n", true, "3"),
            ("pvc-4", "other", true, "4"),
        ];
        let instead = vec![
            ("GET /api/v1/persistentvolumes", retained_volumes(&volumes)),
            ("GET /api/v1/persistentvolumes", retained_volumes(&volumes[1..])),
        ];
        let (left, requests, _) = removed_from(MockNamespace {
            overrides: instead,
            ..full()
        })
        .await;
        let patched: Vec<_> = requests.iter().filter(|request| request.method == "PATCH").collect();
        assert_eq!(patched.len(), 1, "{patched:?}");
        assert_eq!(patched[0].route(), "PATCH /api/v1/persistentvolumes/pvc-1");
        assert_eq!(
            patched[0].body,
            json!({ "metadata": { "uid": "pvc-1" }, "spec": { "persistentVolumeReclaimPolicy": "Delete" } })
        );
        assert_eq!(
            left,
            ["by-hand", "used-again"].map(|name| format!(
                "PersistentVolume {name} of a claim in n: it was not provisioned for this claim, so it is retained"
            ))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn retained_volumes_are_reported_if_patching_is_forbidden() {
        let message = "User \"x\" cannot patch resource \"persistentvolumes\"";
        let refused = || {
            [
                (
                    "GET /api/v1/persistentvolumes",
                    retained_volumes(&[("pvc-1", "n", true, "1")]),
                ),
                (
                    "PATCH /api/v1/persistentvolumes/pvc-1",
                    status(403, "Forbidden", message),
                ),
            ]
        };
        let instead = refused().into_iter().chain(refused()).collect();
        let (left, _, took) = removed_from(MockNamespace {
            overrides: instead,
            ..full()
        })
        .await;
        assert_eq!(left.len(), 1);
        assert!(
            left[0].starts_with("PersistentVolume pvc-1 of a claim in n: its reclaim policy is Retain")
                && left[0].contains("cannot patch")
                && left[0].contains("patch persistentvolume pvc-1 -p"),
            "{left:?}"
        );
        assert!(took < Duration::from_secs(5), "{took:?}");
    }
}
