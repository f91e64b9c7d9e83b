//! The load that a large network puts on the API server.

use std::time::Duration;

use itertools::Itertools as _;
use serde_json::{Value, json};
use trialnet_model::LinkFaults;

use super::*;
use crate::api::Api;
use crate::api::logs::Logs;
use crate::api::watch::PodWatcher;
use crate::mock::{self, MockRequest, MockResponse};
use crate::objects::tests::{large_network, options};
use crate::run::RunPods;

fn classify(request: &MockRequest) -> &'static str {
    let kinds = ["watch=true", "/portforward", "/log?"];
    let kind = kinds.into_iter().find(|kind| request.path.contains(kind));
    kind.unwrap_or(if request.method == "GET" { "read" } else { "write" })
}

fn running_pod(spec: &NodeSpec) -> Value {
    let status = json!({ "name": "core", "containerID": "1", "state": { "running": {} } });
    json!({
        "metadata": { "name": objects::pod_name(&spec.name), "uid": spec.name, "labels": { objects::NODE: spec.name } },
        "spec": { "containers": [{ "name": "core" }] },
        "status": { "phase": "Running", "containerStatuses": [status] },
    })
}

#[tokio::test(start_paused = true)]
async fn requests_and_their_size_are_linear_in_a_thousand_nodes() {
    trialnet_host::resources::raise_file_limit();
    let (specs, addresses) = large_network(1000);
    let options = options(&specs);
    let running: Value = specs.iter().map(running_pod).collect();
    let list =
        |items: &Value| MockResponse::Json(200, json!({ "metadata": { "resourceVersion": "1" }, "items": items }));
    let (client, requests) = mock::server(move |request| match classify(request) {
        "write" => MockResponse::Json(200, json!({})),
        "read" if request.route().ends_with("/pods") => list(&running),
        "read" => list(&json!([])),
        _ => MockResponse::Hangs,
    });
    let (api, dir) = (Api::new(client.clone()), tempfile::tempdir().unwrap());
    api.apply(&objects::network(&specs, &addresses, &[], &options).unwrap())
        .await
        .unwrap();
    let watcher = PodWatcher::spawn(&api, &options.scope.namespace, None);
    let _logs = Logs::spawn(client, &options.scope.namespace, watcher.clone(), dir.path()).unwrap();
    let pods = RunPods::new(&api, watcher, addresses, mpsc::unbounded_channel().0);
    let _network = Network::connect(pods.into(), &specs, "token", LinkFaults::default());
    tokio::time::sleep(Duration::from_secs(2)).await;

    let requests = lock(&requests);
    let expected = [
        ("write", 3002),
        ("read", 2),
        ("watch=true", 2),
        ("/portforward", 1000),
        ("/log?", 1000),
    ];
    assert_eq!(requests.iter().counts_by(classify), expected.into());
    // A copy of the genesis for each node would take 100 MB.
    let bytes: usize = requests.iter().map(|request| request.body.to_string().len()).sum();
    assert!(bytes < 10_000_000, "{bytes}");
}
