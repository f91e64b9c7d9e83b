use k8s_openapi::api::core::v1::Namespace;
use kube::core::ApiResource;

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
    Api::new(client).apply(&objects).await.unwrap();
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
        let done = Api::new(client).apply(&[expected]).await;
        assert_eq!(done.is_ok(), ours, "{done:?}");
        let changed = requests.lock().unwrap().iter().any(|request| request.method == "PATCH");
        assert_eq!(changed, ours);
    }
}

#[tokio::test(start_paused = true)]
async fn a_quota_is_enforced_only_when_its_status_has_limits() {
    let quota = manifest("ResourceQuota", "plan");
    let controller_delay = Duration::from_secs(3);
    let started = Instant::now();
    let (client, _) = server(move |_| {
        let hard = (started.elapsed() >= controller_delay).then(|| json!({ "pods": "2" }));
        MockResponse::Json(200, json!({ "status": { "hard": hard } }))
    });
    Api::new(client).enforce_quota(&quota).await.unwrap();
    assert_eq!(started.elapsed(), controller_delay);

    let (without_controller, _) = server(|_| ok());
    let failure = Api::new(without_controller).enforce_quota(&quota).await.unwrap_err();
    assert_eq!(failure.cause, Cause::Busy);
}

/// Applies one StatefulSet to a server that returns `failures` and then succeeds. Returns the result, the number of
/// attempts and the elapsed time.
async fn apply_with_failures(mut failures: Vec<MockResponse>) -> (Result<(), InfraError>, usize, Duration) {
    failures.reverse();
    let (client, requests) = server(move |_| failures.pop().unwrap_or_else(ok));
    let started = Instant::now();
    let api = Api::new(client).in_context("kind-x");
    let result = api.apply(&[manifest("StatefulSet", "a")]).await;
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
        assert_eq!((result.is_ok(), attempts), (true, 2));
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
    assert_eq!((result.is_ok(), attempts, took), (true, 2, Duration::from_secs(3)));
    // An hour exceeds the overall timeout.
    let (result, attempts, took) =
        apply_with_failures(vec![MockResponse::RetryAfter(429, "Too many requests.", 3600)]).await;
    let error = result.unwrap_err();
    assert_eq!(
        (error.code().as_str(), attempts, took),
        ("infra/cluster-busy", 1, Duration::ZERO)
    );
    assert!(error.to_string().contains(": 429 Too many requests.;"), "{error}");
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
        (
            status(422, "Invalid", "ValidatingAdmissionPolicy 'a' denied request: no"),
            "infra/object-refused",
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
        assert_eq!((error.code().as_str(), attempts), (code, 1));
        assert!(
            error
                .to_string()
                .starts_with("cannot apply StatefulSet a in trialnet-s-1: ")
        );
        assert_eq!(error.node(), Some("a"));
        let is_rejected = ["infra/object-refused", "infra/object-invalid"].contains(&code);
        let help = if is_rejected {
            "`patches`"
        } else {
            "`kubectl --context kind-x"
        };
        assert!(error.to_string().contains(help), "{error}");
        assert!(trialnet_model::codes::find(code).is_some(), "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_at_the_limit_and_names_its_key() {
    let limit = Limit::Start(Duration::from_mins(5));
    for (is_silent, expected) in [
        (
            true,
            "no response within 1m 20s (retried until timeouts.start = 5m had passed)",
        ),
        (
            false,
            "connection refused (retried until timeouts.start = 5m had passed)",
        ),
    ] {
        let (client, _) = server(move |_| match is_silent {
            true => MockResponse::Hangs,
            false => MockResponse::ConnectionError("connection refused"),
        });
        let (api, started) = (Api::new(client).with_timeout(limit), Instant::now());
        let failure = api.get::<Namespace>(None, "n").await.unwrap_err();
        assert_eq!(
            (failure.cause, started.elapsed()),
            (Cause::Unreachable, limit.duration())
        );
        assert!(failure.message.ends_with(expected), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_removed_although_the_response_is_lost() {
    for how in [Removal::Evict, Removal::Force] {
        for is_lost in [true, false] {
            let mut lost = is_lost.then_some(MockResponse::ConnectionError("connection reset"));
            let (client, _) = server(move |_| lost.take().unwrap_or_else(|| status(409, "Conflict", "another UID")));
            let pod = watch::Pod {
                name: "a-0".to_owned(),
                namespace: "n".to_owned(),
                ..watch::Pod::default()
            };
            assert_eq!(Api::new(client).remove_pod(&pod, how).await.is_ok(), is_lost, "{how:?}");
        }
    }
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
    let refused = api.evict("n", "p-0", "u").await.unwrap_err();
    assert_eq!(refused.cause, Cause::EvictionRefused);
    assert_eq!(api.evict("n", "p-0", "u").await, Ok(()));
    let requests = requests.lock().unwrap();
    assert_eq!(requests[0].route(), "POST /api/v1/namespaces/n/pods/p-0/eviction");
    let options = &requests[0].body["deleteOptions"];
    assert_eq!(options, &json!({ "preconditions": { "uid": "u" } }));
}

#[test]
fn a_cluster_node_accepts_a_pod_that_tolerates_its_taints() {
    let taint = json!({ "key": "pool", "value": "chain", "effect": "NoSchedule" });
    let node = serde_json::from_value(json!({ "spec": { "taints": [taint] } })).unwrap();
    for (spec, expected) in [
        (json!({}), false),
        (json!({ "tolerations": [taint] }), true),
        (json!({ "tolerations": [{ "operator": "Exists" }] }), true),
        (json!({ "tolerations": [{ "key": "pool", "value": "web" }] }), false),
        (
            json!({ "tolerations": [taint], "nodeSelector": { "zone": "a" } }),
            false,
        ),
    ] {
        assert_eq!(accepts_pod(&node, &spec), expected, "{spec}");
    }
}
