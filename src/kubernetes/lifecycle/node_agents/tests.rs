use std::sync::{Arc, Mutex, MutexGuard};

use std::time::SystemTime;

use serde_json::Value;

use super::*;
use crate::lifecycle::gc::find_unused_agents as find_unused;
use crate::mock::{self, MockRequest, server, status};
use crate::objects::node_agents::labels;

/// A mock cluster that has only the agents' namespace.
#[derive(Default)]
struct Cluster {
    /// The agents' namespace, if it exists.
    system: Option<Value>,
    /// The resource version, incremented on each change.
    version: u64,
    secret: Option<Value>,
    set: bool,
    /// A run that registers between the read and the deletion.
    intruder: Option<&'static str>,
}

impl Cluster {
    fn respond(&mut self, request: &MockRequest) -> mock::MockResponse {
        let ok = |value: &Value| mock::MockResponse::Json(200, value.clone());
        let found = |object: &Option<Value>| match object {
            Some(object) => ok(object),
            None => status(404, "NotFound", ""),
        };
        match request.route().as_str() {
            "GET /api/v1/namespaces/trialnet-system" => found(&self.system),
            "POST /api/v1/namespaces" => {
                assert!(self.system.is_none(), "the namespace already exists");
                let existing = json!({ "metadata": { "name": SYSTEM, "uid": "u", "annotations": {}, "labels": labels(),
                    "resourceVersion": self.version.to_string(), "creationTimestamp": "2026-01-01T00:00:00Z" } });
                ok(self.system.insert(existing))
            }
            "PATCH /api/v1/namespaces/trialnet-system" => {
                let Some(system) = &mut self.system else {
                    return status(404, "NotFound", "");
                };
                self.version += 1;
                system["metadata"]["resourceVersion"] = self.version.to_string().into();
                for (key, value) in request.body["metadata"]["annotations"]
                    .as_object()
                    .into_iter()
                    .flatten()
                {
                    let annotations = system["metadata"]["annotations"].as_object_mut().unwrap();
                    match value {
                        Value::Null => drop(annotations.remove(key)),
                        value => drop(annotations.insert(key.clone(), value.clone())),
                    }
                }
                if let Some(owners) = request.body["metadata"].get("ownerReferences") {
                    system["metadata"]["ownerReferences"] = owners.clone();
                }
                ok(system)
            }
            "DELETE /api/v1/namespaces/trialnet-system" => {
                if let Some(run) = self.intruder.take() {
                    let system = self.system.as_mut().unwrap();
                    system["metadata"]["annotations"][format!("{REGISTERED}{run}")] = "trialnet-b".into();
                    self.version += 1;
                    system["metadata"]["resourceVersion"] = self.version.to_string().into();
                }
                let expected = request.body["preconditions"]["resourceVersion"].as_str();
                if expected != Some(self.version.to_string().as_str()) {
                    return status(409, "Conflict", "the object has been modified");
                }
                self.system = None;
                self.secret = None;
                self.set = false;
                mock::MockResponse::Json(200, json!({}))
            }
            "GET /api/v1/namespaces/trialnet-system/secrets/trialnet-agent" => found(&self.secret),
            "POST /api/v1/namespaces/trialnet-system/secrets" => {
                let key = request.body["stringData"]["key"].as_str().unwrap();
                assert_eq!(key.len(), 64);
                let key = k8s_openapi::ByteString(key.as_bytes().to_vec());
                let existing = json!({ "metadata": { "name": NAME }, "data": { "key": key } });
                // Simulates another run creating it first, so the key must be read again.
                self.secret = Some(existing);
                status(409, "AlreadyExists", "secrets \"trialnet-agent\" already exists")
            }
            "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" if self.set => {
                mock::MockResponse::Json(200, json!({ "metadata": { "name": NAME } }))
            }
            "GET /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => status(404, "NotFound", ""),
            "PATCH /apis/apps/v1/namespaces/trialnet-system/daemonsets/trialnet-agent" => ok(&json!({})),
            "POST /apis/apps/v1/namespaces/trialnet-system/daemonsets" => {
                assert!(!self.set, "the DaemonSet already exists");
                self.set = true;
                mock::MockResponse::Json(200, json!({}))
            }
            "GET /api/v1/namespaces/trialnet-system/pods" => {
                let pod = |phase| json!({ "metadata": { "namespace": SYSTEM }, "status": { "phase": phase } });
                mock::MockResponse::Json(200, json!({ "items": [pod("Running"), pod("Pending")] }))
            }
            "GET /api/v1/persistentvolumes" => ok(&json!({ "items": [] })),
            "GET /api/v1/namespaces" => mock::MockResponse::Json(
                200,
                json!({ "items": [{ "metadata": { "name": "trialnet-kill-one-a" } }] }),
            ),
            route if route.starts_with("GET /api/v1/namespaces/trialnet-kill-one-") => {
                ok(&json!({ "metadata": { "name": "own", "uid": route } }))
            }
            other => panic!("unexpected request: {other}"),
        }
    }
}

fn cluster(begin: Cluster) -> (Api, Arc<Mutex<Cluster>>) {
    let cluster = Arc::new(Mutex::new(begin));
    let answering = Arc::clone(&cluster);
    let (client, _) = server(move |request| answering.lock().unwrap().respond(request));
    (Api::new(client), cluster)
}

fn runs(cluster: &MutexGuard<'_, Cluster>) -> Vec<String> {
    let annotations = &cluster.system.as_ref().unwrap()["metadata"]["annotations"];
    annotations.as_object().unwrap().keys().cloned().collect()
}

fn options(run: &str) -> Options {
    let mut options = crate::objects::tests::options(&[]);
    options.run = run.to_owned();
    options.settings.pull_secrets.clear();
    options
}

async fn register_run(api: &Api, run: &str) -> Vec<u8> {
    register(api, &options(run)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_first_run_creates_the_agents_and_the_last_deletes_them() {
    let (api, cluster) = cluster(Cluster::default());
    let key = register_run(&api, "a").await;
    assert_eq!(register_run(&api, "b").await, key, "one key for all");
    assert_eq!(own_namespace(&api).await.unwrap().unwrap().owner_references().len(), 2);
    assert_eq!(
        runs(&cluster.lock().unwrap()),
        ["run.trialnet.dev/a", "run.trialnet.dev/b"]
    );
    assert_eq!(deregister(&api, "never-there", REGISTER_TIMEOUT).await, [""; 0]);
    assert_eq!(deregister(&api, "a", REGISTER_TIMEOUT).await, [""; 0]);
    assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
    assert_eq!(deregister(&api, "b", REGISTER_TIMEOUT).await, [""; 0]);
    assert!(cluster.lock().unwrap().system.is_none());
    assert_eq!(deregister(&api, "b", REGISTER_TIMEOUT).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_registration_prevents_deletion() {
    let (api, cluster) = cluster(Cluster::default());
    register_run(&api, "a").await;
    cluster.lock().unwrap().intruder = Some("b");
    assert_eq!(deregister(&api, "a", REGISTER_TIMEOUT).await, [""; 0]);
    assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/b"]);
}

#[tokio::test(start_paused = true)]
async fn a_terminating_or_foreign_namespace_is_not_joined() {
    for (labels, more) in [(labels(), "2026-01-01T00:00:00Z"), (json!({}), "")] {
        let mut system = json!({ "metadata": { "name": SYSTEM, "uid": "u", "labels": labels } });
        if !more.is_empty() {
            system["metadata"]["deletionTimestamp"] = more.into();
        }
        let (api, _) = cluster(Cluster {
            system: Some(system),
            ..Cluster::default()
        });
        let failed = register(&api, &options("a")).await.unwrap_err();
        assert_eq!(failed.code(), InfraCode::AgentTimeout, "{failed}");
    }
}

#[tokio::test(start_paused = true)]
async fn runs_without_a_namespace_are_deregistered() {
    let (api, cluster) = cluster(Cluster::default());
    register_run(&api, "a").await;
    register_run(&api, "lost").await;
    assert_eq!(find_unused(&api).await.unwrap(), None, "run a still has a namespace");
    let would = sweep(&api, true, REGISTER_TIMEOUT).await;
    assert_eq!(would.done, ["run lost: would deregister it from the node agents"]);
    assert_eq!(
        sweep(&api, false, REGISTER_TIMEOUT).await.done,
        ["run lost: deregistered it from the node agents"]
    );
    assert_eq!(runs(&cluster.lock().unwrap()), ["run.trialnet.dev/a"]);
    let patch = json!({ "metadata": { "annotations": { "run.trialnet.dev/a": null } } });
    api.merge::<Namespace>(None, SYSTEM, &patch).await.unwrap();
    let left = find_unused(&api).await.unwrap().unwrap();
    assert_eq!((left.namespace.as_str(), left.pods, left.running), (SYSTEM, 2, 1));
    assert!(
        left.expires.is_some_and(|expires| expires <= SystemTime::now()),
        "{left:?}"
    );
    let would = sweep(&api, true, REGISTER_TIMEOUT).await;
    assert!(
        would.done[0].starts_with("would remove the unused node agents"),
        "{would:?}"
    );
    let done = sweep(&api, false, REGISTER_TIMEOUT).await;
    assert!(done.done[0].contains("removed the unused node agents"), "{done:?}");
    assert!(cluster.lock().unwrap().system.is_none());
    assert_eq!(sweep(&api, false, REGISTER_TIMEOUT).await, GcReport::default());
    assert_eq!(find_unused(&api).await.unwrap(), None);
}
