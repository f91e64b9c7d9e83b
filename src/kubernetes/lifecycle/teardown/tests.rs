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
    let message = "namespaces \"n\" is forbidden: User \"x\" cannot delete resource \"namespaces\" in API group \"\"";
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
            "PersistentVolume {name} of a claim in n: it was not provisioned for this claim, so trialnet keeps it"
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

#[tokio::test(start_paused = true)]
async fn the_deletion_is_left_to_the_cluster_only_if_it_will_finish() {
    let spec = json!({ "persistentVolumeReclaimPolicy": "Retain", "claimRef": { "namespace": "n" } });
    let retained = || {
        (
            "GET /api/v1/persistentvolumes",
            MockResponse::Json(200, json!({ "items": [{ "spec": spec }] })),
        )
    };
    for (mut world, will_finish, deletions) in [
        (full(), true, 2),
        (
            MockNamespace {
                labels: json!({}),
                ..full()
            },
            false,
            0,
        ),
        (
            MockNamespace {
                overrides: vec![retained(), retained()],
                ..full()
            },
            false,
            2,
        ),
    ] {
        let (client, requests) = server(move |request| world.respond(request));
        assert_eq!(begin(&Api::new(client), "n").await.unwrap(), will_finish);
        assert_eq!(
            requests
                .lock()
                .unwrap()
                .iter()
                .filter(|request| request.method == "DELETE")
                .count(),
            deletions
        );
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_shared_namespace_only_the_lease_is_deleted() {
    let (client, requests) = server(|request| match request.route().as_str() {
        "GET /api/v1/persistentvolumes" => retained_volumes(&[("pvc-1", "n", true, "1")]),
        _ => MockResponse::Json(200, json!({ "items": [] })),
    });
    let left = remove_from_shared(&Api::new(client), &RunScope::shared("n", "r"), DEFAULT_TIMEOUT).await;
    assert_eq!(left, [""; 0]);
    let mut writes = requests.lock().unwrap().clone();
    writes.retain(|request| request.method != "GET");
    let [write] = &writes[..] else { panic!("{writes:?}") };
    assert_eq!(
        write.route(),
        "DELETE /apis/batch/v1/namespaces/n/jobs/tn-r-trialnet-lease"
    );
    assert_eq!(write.body["propagationPolicy"], "Background");
}
