//! Has the nodes' volumes provisioned before their pods exist, where the scheduler has no choice of cluster node.
//!
//! A claim of a local storage class gets its volume only after the scheduler has placed its pod, and the scheduler then
//! looks for the volume once a second (`BindPodVolumes` in the Kubernetes source). Trialnet skips both waits: it
//! creates the claims that the StatefulSets would, with the annotation that the scheduler would set. If that does not
//! work, the StatefulSets and the scheduler do as usual, and report the cause.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::core::ApiResource;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::api::{Api, CONCURRENCY, Failure};
use crate::objects::{Manifest, RunScope, patch, pod_name};

/// The annotation that tells a provisioner on which cluster node to create a claim's volume.
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The shortest interval between two listings of the claims, which trialnet has no permission to watch.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the pods are held back. After that, they show what their volumes are waiting for.
const BIND_TIMEOUT: Duration = Duration::from_secs(15);

/// Builds the claims of the StatefulSets among `workloads`, for volumes on the cluster node `host`. Skips a claim that
/// a patch has given another storage `class`, or a selector for existing volumes.
pub(super) fn build(workloads: &[Manifest], class: Option<&str>, host: &str) -> Vec<Manifest> {
    let mut claims = Vec::new();
    for set in workloads {
        let spec = &set.value["spec"];
        for template in spec["volumeClaimTemplates"].as_array().into_iter().flatten() {
            if template["spec"]["storageClassName"].as_str() != class || !template["spec"]["selector"].is_null() {
                continue;
            }
            let volume = template["metadata"]["name"].as_str().unwrap_or_default();
            let metadata = json!({
                "name": format!("{volume}-{}", pod_name(set.name())),
                "namespace": set.namespace(),
                "labels": spec["selector"]["matchLabels"],
                "annotations": { SELECTED_NODE: host },
            });
            let mut value: Value = template.clone();
            patch::merge(&mut value["metadata"], &metadata);
            let resource = ApiResource::erase::<PersistentVolumeClaim>(&());
            claims.push(Manifest { resource, value });
        }
    }
    claims
}

/// Creates the `claims` that no setup job has created, and waits for their volumes. Returns whether there are claims,
/// and all are bound.
pub(super) async fn provision(api: &Api, scope: &RunScope, claims: &[Manifest]) -> bool {
    if claims.is_empty() {
        return false;
    }
    if let Err(failure) = create_missing(api, scope, claims).await {
        tracing::debug!("{failure}");
        return false;
    }
    tokio::time::timeout(BIND_TIMEOUT, wait_until_bound(api, scope))
        .await
        .is_ok()
}

async fn create_missing(api: &Api, scope: &RunScope, claims: &[Manifest]) -> Result<(), Failure> {
    // A quota would count the attempt to create an existing claim.
    let existing: BTreeSet<String> = list(api, scope).await?.iter().map(|claim| claim.name_any()).collect();
    let mut creations = Vec::new();
    for claim in claims.iter().filter(|claim| !existing.contains(claim.name())) {
        creations.push(async move { api.create(claim).await.map(drop) });
    }
    stream::iter(creations)
        .buffer_unordered(CONCURRENCY)
        .try_collect()
        .await
}

/// Waits until all claims of the run are bound.
pub(super) async fn wait_until_bound(api: &Api, scope: &RunScope) {
    let begun = Instant::now();
    while !list(api, scope).await.is_ok_and(|claims| claims.iter().all(is_bound)) {
        sleep(POLL_INTERVAL.max(begun.elapsed() / 20)).await;
    }
}

async fn list(api: &Api, scope: &RunScope) -> Result<Vec<PersistentVolumeClaim>, Failure> {
    api.list(Some(&scope.namespace), &scope.selector()).await
}

fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    fn claims() -> Vec<Manifest> {
        let templates = json!([
            { "metadata": { "name": "home", "labels": { "run": "1" } } },
            { "metadata": { "name": "keys" } },
            { "metadata": { "name": "fast" }, "spec": { "storageClassName": "ssd" } },
        ]);
        let set = Manifest {
            resource: ApiResource::erase::<StatefulSet>(&()),
            value: json!({
                "metadata": { "name": "a", "namespace": "run" },
                "spec": { "selector": { "matchLabels": { "node": "a" } }, "volumeClaimTemplates": templates },
            }),
        };
        build(&[set], None, "worker")
    }

    #[test]
    fn a_claim_has_the_name_and_labels_that_its_stateful_set_would_give_it() {
        let claims = claims();
        let expected = json!({
            "name": "home-a-0",
            "namespace": "run",
            "labels": { "run": "1", "node": "a" },
            "annotations": { SELECTED_NODE: "worker" },
        });
        assert_eq!(claims[0].value["metadata"], expected);
        assert_eq!(claims.len(), 2, "another class may have another provisioner");
    }

    /// Provisions [`claims`] in a cluster that has the first one in this `phase`. Returns the result and the names of
    /// the claims that it was asked to create.
    async fn provision_with(phase: &'static str, is_allowed: bool) -> (bool, Vec<Value>) {
        let existing = json!({ "metadata": { "name": "home-a-0" }, "status": { "phase": phase } });
        let (client, requests) = server(move |request| match request.method.as_str() {
            "GET" => MockResponse::Json(200, json!({ "items": [existing] })),
            _ if is_allowed => MockResponse::Json(201, json!({})),
            _ => status(403, "Forbidden", "exceeded quota"),
        });
        let is_bound = provision(&Api::new(client), &RunScope::whole("run"), &claims()).await;
        let requests = requests.lock().unwrap();
        let created = requests.iter().filter(|request| request.method == "POST");
        let names = created.map(|request| request.body["metadata"]["name"].clone());
        (is_bound, names.collect())
    }

    #[tokio::test(start_paused = true)]
    async fn only_missing_claims_are_created_and_a_failure_is_left_to_kubernetes() {
        assert_eq!(provision_with("Bound", true).await, (true, vec![json!("keys-a-0")]));
        assert!(!provision_with("Pending", true).await.0);
        assert!(!provision_with("Bound", false).await.0);
    }
}
