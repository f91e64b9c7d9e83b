//! Deletes a run's namespace, and force-deletes its pods and claims, which is faster than waiting for Kubernetes.
//!
//! The namespace is deleted first, so that neither an in-flight request nor a StatefulSet can create anything in it.
//! The namespace controller first processes it 5 s later (`namespaceDeletionGracePeriod` in the Kubernetes source), and
//! retries several seconds later if it finds terminating pods or claims in use. So pods and claims are force-deleted
//! within those 5 s. This takes 5.5 s in total, with the pods gone after 0.2 s. Emptying the namespace first takes 7 s,
//! and deleting only the namespace takes longer than the pods' grace period.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{
    ConfigMap, Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Service,
};
use kube::ResourceExt;
use kube::api::DeleteParams;
use serde_json::json;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_tasks::join_all;

use crate::api::{Api, CONCURRENCY, Cause, Failure, Kind, access, is_terminating, only_if};
use crate::objects::node_agents::AGENTS;
use crate::objects::{LEASE, MANAGED_BY, MANAGER, RUN, RunScope};

/// The default timeout for deleting a namespace.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for deleting a namespace's PersistentVolumes, as a multiple of the timeout for deleting the namespace. A
/// busy provisioner can take over a minute.
pub const VOLUME_TIMEOUT_FACTOR: u32 = 2;
/// How long the teardown waits for a namespace that does not exist yet, since a request in flight may still create it.
const LINGER: Duration = Duration::from_secs(2);
/// The first and the longest delay between checks whether a deleted namespace or its volumes are gone.
const POLL_DELAYS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
/// While a namespace is terminating, the delete requests for its pods and PersistentVolumeClaims are repeated after
/// this many polls.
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
    Box::pin(Removal::new(api, namespace, None).finish(timeout)).await
}

/// Removes a run from a shared namespace: deletes its lease, and waits up to `timeout` for the garbage collector to
/// delete the objects that the lease owns. Then waits for the volumes. Returns a message for each leftover.
pub(super) async fn remove_from_shared(api: &Api, scope: &RunScope, timeout: Duration) -> Vec<String> {
    let deadline = Instant::now() + timeout;
    reclaim_volumes(api, scope).await;
    for pause in poll_delays() {
        let poll = async {
            delete_lease(api, scope).await?;
            list_remaining(api, scope).await
        };
        let is_late = Instant::now() >= deadline;
        match Box::pin(poll).await {
            Ok(left) if left.is_empty() => break,
            Ok(left) if is_late => return left,
            Err(failure) if is_late || !failure.cause.is_transient() => return vec![failure.to_string()],
            _ => tokio::time::sleep(pause).await,
        }
    }
    remove_volumes(api, scope, timeout * VOLUME_TIMEOUT_FACTOR).await
}

/// Deletes a run's lease, if it exists. Kubernetes then deletes the objects that it owns.
pub(super) async fn delete_lease(api: &Api, scope: &RunScope) -> Result<(), Failure> {
    // By default, the deletion of a Job orphans its dependents.
    let params = DeleteParams::background();
    api.delete::<Job>(Some(&scope.namespace), &scope.name(LEASE), &params)
        .await
        .map(drop)
}

/// Marks a trialnet namespace as deleted and force-deletes its pods. Returns whether Kubernetes will remove the rest by
/// itself, including the volumes; [`remove`] makes that faster.
pub(super) async fn begin(api: &Api, namespace: &str) -> Result<bool, Failure> {
    let Some(found) = api.get::<Namespace>(None, namespace).await?.filter(is_ours) else {
        return Ok(false);
    };
    delete_namespace(api, &found, &only_if(found.uid(), None)).await?;
    let scope = &RunScope::whole(namespace);
    reclaim_volumes(api, scope).await;
    let (pods, volumes) = tokio::join!(api.list::<Pod>(Some(namespace), ""), volumes(api, scope));
    // The API server deletes a collection one by one, and the kubelet's work on the first pods delays the others.
    let at_once = &DeleteParams::default().grace_period(0);
    stream::iter(pods?)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENCY, |pod: Pod| async move {
            api.delete::<Pod>(Some(namespace), &pod.name_any(), at_once).await?;
            Ok::<_, Failure>(())
        })
        .await?;
    Ok(volumes.iter().flatten().all(is_deleted_with_claim))
}

/// Like [`remove`], but deletes nothing and returns `None` if the namespace has changed since the snapshot `read`.
pub(super) async fn remove_if_unchanged(api: &Api, read: &Namespace, timeout: Duration) -> Option<Vec<String>> {
    let namespace = read.name_any();
    if !is_terminating(read) {
        let params = only_if(read.uid(), read.resource_version());
        match delete_namespace(api, read, &params).await {
            Err(failure) if failure.cause == Cause::Conflict => return None,
            Err(failure) => return Some(vec![failure.to_string()]),
            Ok(()) => {}
        }
    }
    Some(Box::pin(Removal::new(api, &namespace, read.uid()).finish(timeout)).await)
}

/// Deletes a namespace. The credentials may lack the run role in it: if another user has created it, or if its run was
/// killed at once.
async fn delete_namespace(api: &Api, namespace: &Namespace, params: &DeleteParams) -> Result<(), Failure> {
    let name = namespace.name_any();
    match api.delete::<Namespace>(None, &name, params).await {
        Err(failure) if failure.cause == Cause::Forbidden => {
            let labels = json!(namespace.labels());
            if Box::pin(access::bind_run_role(api, &name, &labels)).await != Ok(true) {
                return Err(failure);
            }
            api.delete::<Namespace>(None, &name, params).await.map(drop)
        }
        deleted => deleted.map(drop),
    }
}

/// Returns whether trialnet created this namespace.
pub(super) fn is_ours(namespace: &Namespace) -> bool {
    let labels = namespace.labels();
    let ours = labels.get(MANAGED_BY).is_some_and(|value| value == MANAGER);
    ours && (labels.contains_key(RUN) || labels.contains_key(AGENTS))
}

/// The state of a namespace that is being deleted.
enum PollResult {
    Gone,
    /// The namespace was not created by trialnet, so it must not be deleted.
    NotOurs,
    /// The namespace still exists, or may yet be created by a late request.
    Pending,
}

/// The state of deleting one namespace and waiting for it to disappear.
struct Removal<'a> {
    api: &'a Api,
    namespace: &'a str,
    begun: Instant,
    /// The UID of the namespace being deleted; `None` until it has been read once.
    uid: Option<String>,
    polls: u32,
    /// The namespace's status conditions and finalizers that block its deletion, as messages.
    reasons: BTreeSet<String>,
    /// The last API call that failed during the deletion, to explain a timeout.
    last_failure: Option<Failure>,
}

impl<'a> Removal<'a> {
    fn new(api: &'a Api, namespace: &'a str, uid: Option<String>) -> Self {
        Self {
            api,
            namespace,
            begun: Instant::now(),
            uid,
            polls: 0,
            reasons: BTreeSet::new(),
            last_failure: None,
        }
    }

    /// Polls until the namespace and its volumes are gone. Returns a message for each leftover.
    async fn finish(mut self, timeout: Duration) -> Vec<String> {
        let Self { api, namespace, .. } = self;
        let deadline = Instant::now() + timeout;
        for pause in poll_delays() {
            match tokio::time::timeout_at(deadline, self.poll()).await {
                Ok(Ok(PollResult::Gone)) => {
                    return remove_volumes(api, &RunScope::whole(namespace), timeout * VOLUME_TIMEOUT_FACTOR).await;
                }
                Ok(Ok(PollResult::NotOurs)) => {
                    return vec![format!(
                        "namespace {namespace} was not deleted: it does not have trialnet's labels"
                    )];
                }
                Ok(Ok(PollResult::Pending)) => {}
                Ok(Err(failure)) => {
                    if !self.last_failure.insert(failure).cause.is_transient() {
                        break;
                    }
                }
                Err(_) => break,
            }
            if Instant::now() + pause >= deadline {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        self.leftovers(timeout).await
    }

    /// Reads the namespace once, and sends the delete requests for the namespace and its contents if they are due.
    async fn poll(&mut self) -> Result<PollResult, Failure> {
        let Some(found) = self.api.get::<Namespace>(None, self.namespace).await? else {
            let gone = self.uid.is_some() || self.begun.elapsed() >= LINGER;
            return Ok(if gone { PollResult::Gone } else { PollResult::Pending });
        };
        if !is_ours(&found) {
            return Ok(PollResult::NotOurs);
        }
        let uid = found.uid().unwrap_or_default();
        if self.uid.as_ref().is_some_and(|known| *known != uid) {
            // Ours is gone; this is a new namespace with the same name.
            return Ok(PollResult::Gone);
        }
        self.uid = Some(uid);
        if !is_terminating(&found) {
            let params = only_if(self.uid.clone(), None);
            // After a conflict, it is already terminating or has another UID. The next poll shows which.
            if let Err(failure) = delete_namespace(self.api, &found, &params).await
                && failure.cause != Cause::Conflict
            {
                return Err(failure);
            }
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

    /// Force-deletes the namespace's pods and deletes its PersistentVolumeClaims, to speed up the namespace's deletion.
    async fn delete_contents(&mut self) {
        let Self { api, namespace, .. } = *self;
        let at_once = DeleteParams::default().grace_period(0);
        let scope = &RunScope::whole(namespace);
        let background = DeleteParams::background();
        let (pods, claims, ()) = tokio::join!(
            api.delete_all::<Pod>(namespace, &at_once),
            api.delete_all::<PersistentVolumeClaim>(namespace, &background),
            // Done while the namespace exists, so that an interrupted teardown never leaves retained volumes without
            // their namespace.
            reclaim_volumes(api, scope),
        );
        for failure in [pods, claims].into_iter().filter_map(Result::err) {
            // The namespace is still deleted, only more slowly.
            tracing::debug!("removing {namespace}: {failure}");
            self.last_failure = Some(failure);
        }
    }

    /// Describes the namespace that was not deleted within `timeout`, and each object that remains in it.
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
        let reason = match self.last_failure {
            _ if !self.reasons.is_empty() => self.reasons.into_iter().collect::<Vec<_>>().join(" "),
            Some(failure) => failure.to_string(),
            None => "the cluster reports no reason".to_owned(),
        };
        let timeout = Ms::from(timeout);
        let own = format!("namespace {namespace} still exists after {timeout}: {reason}; run `{show}` for details");
        let api = api.with_timeout(FINAL_LIST_TIMEOUT);
        let objects = list_remaining(&api, &RunScope::whole(namespace)).await;
        [vec![own], objects.unwrap_or_default()].concat()
    }
}

/// Returns the growing delays between checks whether a deleted namespace or volume is gone. The sequence is endless.
fn poll_delays() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(POLL_DELAYS.0), |pause| Some((*pause * 3 / 2).min(POLL_DELAYS.1)))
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

/// Describes the run's main objects that still exist.
async fn list_remaining(api: &Api, scope: &RunScope) -> Result<Vec<String>, Failure> {
    let (sets, pods, claims, services, files) = Box::pin(async {
        tokio::try_join!(
            remaining::<StatefulSet>(api, scope),
            remaining::<Pod>(api, scope),
            remaining::<PersistentVolumeClaim>(api, scope),
            remaining::<Service>(api, scope),
            remaining::<ConfigMap>(api, scope),
        )
    })
    .await?;
    Ok([sets, pods, claims, services, files].concat())
}

/// Describes the run's objects of one kind.
async fn remaining<K: Kind>(api: &Api, scope: &RunScope) -> Result<Vec<String>, Failure> {
    let namespace = &scope.namespace;
    let kind = K::kind(&());
    let mut left = Vec::new();
    for object in api.list::<K>(Some(namespace), &scope.selector()).await? {
        let name = object.name_any();
        left.push(match object.finalizers().join(", ").as_str() {
            "" => format!("{kind} {name} in {namespace}"),
            finalizers => format!("{kind} {name}, blocked by the finalizer {finalizers}, in {namespace}"),
        });
    }
    Ok(left)
}

/// Waits until the PersistentVolumes of a removed run are gone. Returns a description of each one that remains.
async fn remove_volumes(api: &Api, scope: &RunScope, timeout: Duration) -> Vec<String> {
    let namespace = &scope.namespace;
    let deadline = Instant::now() + timeout;
    let wait = async {
        for pause in poll_delays() {
            let left = match volumes(api, scope).await {
                Ok(volumes) => volumes,
                // Volumes are cluster-scoped. Without permission to list them, rely on the storage class.
                Err(failure) if !failure.cause.is_transient() => break,
                Err(failure) => {
                    return vec![format!(
                        "could not list the volumes of {namespace}: {}",
                        failure.message
                    )];
                }
            };
            let kept = join_all(left.iter().map(|volume| reclaim_volume(api, volume))).await;
            if Instant::now() + pause >= deadline || kept.iter().all(Option::is_some) {
                let left = left.iter().zip(kept);
                return left
                    .map(|(volume, kept)| describe_volume(volume, namespace, kept))
                    .collect();
            }
            tokio::time::sleep(pause).await;
        }
        Vec::new()
    };
    tokio::time::timeout_at(deadline, Box::pin(wait))
        .await
        .unwrap_or_else(|_| {
            let timeout = Ms::from(timeout);
            vec![format!(
                "could not confirm that the volumes of {namespace} were deleted within {timeout}"
            )]
        })
}

/// Lists the PersistentVolumes that are or were bound to a claim of the run.
async fn volumes(api: &Api, scope: &RunScope) -> Result<Vec<PersistentVolume>, Failure> {
    let mut all = api.list::<PersistentVolume>(None, "").await?;
    all.retain(|volume| {
        let Some(claim) = claim_of(volume) else { return false };
        let namespace = claim.namespace.as_deref().unwrap_or_default();
        scope.contains(namespace, claim.name.as_deref().unwrap_or_default())
    });
    Ok(all)
}

/// Sets the reclaim policy `Delete` on the PersistentVolumes of a run. [`remove_volumes`] reports failures.
pub(crate) async fn reclaim_volumes(api: &Api, scope: &RunScope) {
    let all = volumes(api, scope).await.unwrap_or_default();
    join_all(all.iter().map(|volume| reclaim_volume(api, volume))).await;
}

/// Sets the reclaim policy `Delete` on a dynamically provisioned PersistentVolume. Returns `Some(reason)` if the
/// PersistentVolume will not be deleted.
async fn reclaim_volume(api: &Api, volume: &PersistentVolume) -> Option<String> {
    if is_deleted_with_claim(volume) {
        return None;
    }
    let name = volume.name_any();
    // Provisioners name a volume after its claim's UID. A pre-existing volume may hold unrelated data.
    let claim = claim_of(volume).and_then(|claim| claim.uid.as_deref());
    let provisioned = claim.is_some_and(|claim| name.contains(claim));
    if !provisioned || !volume.annotations().contains_key(PROVISIONED) {
        return Some("it was not provisioned for this claim, so trialnet keeps it".to_owned());
    }
    let patch = json!({ "metadata": { "uid": volume.uid() }, "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
    let failure = api.merge::<PersistentVolume>(None, &name, &patch).await.err()?;
    if failure.cause.is_transient() {
        return None;
    }
    let manual = json!({ "spec": patch["spec"] });
    let command = api.kubectl(None, &format!("patch persistentvolume {name} -p '{manual}'"));
    let reason = format!(
        "its reclaim policy is Retain and could not be changed: {}",
        failure.message
    );
    Some(format!(
        "{reason}; to have Kubernetes delete the volume, run `{command}`"
    ))
}

fn is_deleted_with_claim(volume: &PersistentVolume) -> bool {
    volume
        .spec
        .iter()
        .all(|spec| spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete"))
}

fn claim_of(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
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
mod tests;
