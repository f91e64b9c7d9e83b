use std::sync::{Arc, Mutex};

use serde_json::Value;
use trialnet_host::registry::GcReport;
use trialnet_model::Ms;

use super::*;
use crate::lifecycle::kube_nodes::REQUEST_TIMEOUT;
use crate::lifecycle::kube_nodes::{release, reserve_kube_nodes, restore, sweep};
use crate::lifecycle::reaper::hold_lease;
use crate::mock::{MockResponse, server, status};

/// Mocks a cluster with one node that can be read and patched.
fn mock_cluster(labels: Value, unschedulable: bool) -> (Api, Arc<Mutex<Value>>) {
    let node = json!({ "metadata": { "name": "m", "resourceVersion": "7", "labels": labels },
        "spec": { "unschedulable": unschedulable } });
    let state = Arc::new(Mutex::new(node));
    let shared = state.clone();
    let (client, _) = server(move |request| {
        let mut node = shared.lock().unwrap();
        match request.route().as_str() {
            "GET /api/v1/nodes/m" => MockResponse::Json(200, node.clone()),
            "GET /api/v1/nodes" => {
                // The selector is one of the two fault labels, or absent.
                let label = request
                    .path
                    .split_once("labelSelector=trialnet.dev%2F")
                    .map(|(_, label)| format!("trialnet.dev/{label}"));
                let has =
                    label.is_none_or(|label| node["metadata"]["labels"][label.split('&').next().unwrap()].is_string());
                let items: Vec<Value> = has.then(|| node.clone()).into_iter().collect();
                MockResponse::Json(200, json!({ "items": items }))
            }
            "PATCH /api/v1/nodes/m" => {
                let patch = &request.body;
                let version = &patch["metadata"]["resourceVersion"];
                if !version.is_null() && *version != node["metadata"]["resourceVersion"] {
                    return status(409, "Conflict", "");
                }
                if patch.get("spec").is_some() {
                    node["spec"]["unschedulable"] = patch["spec"]["unschedulable"].clone();
                }
                for (label, value) in patch["metadata"]["labels"].as_object().unwrap() {
                    let labels = node["metadata"]["labels"].as_object_mut().unwrap();
                    match value.is_null() {
                        true => drop(labels.remove(label)),
                        false => drop(labels.insert(label.clone(), value.clone())),
                    }
                }
                MockResponse::Json(200, node.clone())
            }
            "GET /api/v1/namespaces/alive" => MockResponse::Json(200, json!({ "metadata": { "name": "alive" } })),
            "GET /api/v1/namespaces/gone" => status(404, "NotFound", ""),
            other => panic!("unexpected request: {other}"),
        }
    });
    (Api::new(client), state)
}

fn is_uncordoned(state: &Mutex<Value>) -> bool {
    state.lock().unwrap()["spec"]["unschedulable"] != true
}

#[tokio::test(start_paused = true)]
async fn a_cluster_node_is_cordoned_and_restored() {
    let (api, state) = mock_cluster(json!({}), false);
    mark(&api, "m", "mine", CORDONED).await.unwrap();
    assert!(!is_uncordoned(&state));
    verify_cordoned(&api, "m", "mine").await.unwrap();
    mark(&api, "m", "mine", CORDONED).await.unwrap();
    // Another run can neither cordon nor restore it.
    assert_eq!(
        mark(&api, "m", "other", CORDONED).await.unwrap_err().code(),
        InfraCode::KubeNodeState
    );
    restore(&api, "m", "other").await.unwrap();
    assert!(!is_uncordoned(&state));
    assert_eq!(release(&api, "mine", REQUEST_TIMEOUT).await, [""; 0]);
    assert!(is_uncordoned(&state));
    verify_schedulable(&api, "m").await.unwrap();
    let observed = verify_cordoned(&api, "m", "mine").await.unwrap_err();
    assert!(
        observed.to_string().contains("uncordoned outside this run"),
        "{observed}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_external_cordon_is_left_unchanged() {
    let (api, state) = mock_cluster(json!({}), true);
    let refused = mark(&api, "m", "mine", CORDONED).await.unwrap_err();
    assert_eq!(refused.code(), InfraCode::KubeNodeState);
    assert_eq!(release(&api, "mine", REQUEST_TIMEOUT).await, [""; 0]);
    assert_eq!(sweep(&api, &[], false).await, GcReport::default());
    assert!(!is_uncordoned(&state));
    assert_eq!(
        verify_schedulable(&api, "m").await.unwrap_err().code(),
        InfraCode::KubeNodeState
    );
}

#[tokio::test(start_paused = true)]
async fn sweep_restores_cluster_nodes_of_deleted_runs() {
    let (api, state) = mock_cluster(json!({ CORDONED: "alive" }), true);
    assert_eq!(sweep(&api, &[], false).await, GcReport::default());
    assert!(!is_uncordoned(&state));
    let swept = sweep(&api, &["alive".to_owned()], true).await;
    assert_eq!(
        swept.done,
        ["would restore cluster node m, cordoned or stopped by alive"]
    );
    let (api, state) = mock_cluster(json!({ CORDONED: "gone" }), true);
    let swept = sweep(&api, &[], false).await;
    assert_eq!(swept.done, ["restored cluster node m, cordoned or stopped by gone"]);
    assert!(is_uncordoned(&state));
}

#[tokio::test(start_paused = true)]
async fn a_cordon_lasts_only_while_its_lease_is_renewed() {
    let (api, state) = mock_cluster(json!({ CORDONED: "mine" }), true);
    let (renewals, receiver) = futures::channel::mpsc::unbounded();
    let lost = Mutex::new(Vec::new());
    let holder = hold_lease(&api, "mine", Ms::secs(10), receiver, |error| {
        assert!(
            !is_uncordoned(&state),
            "the expiry is reported before the cluster node is restored"
        );
        lost.lock().unwrap().push(error.code());
    });
    let trialnet = async {
        let renew_and_wait = async |seconds| {
            renewals.unbounded_send(()).unwrap();
            tokio::time::sleep(Duration::from_secs(seconds)).await;
        };
        renew_and_wait(9).await;
        renew_and_wait(9).await;
        assert!(!is_uncordoned(&state));
        renew_and_wait(12).await;
        assert!(is_uncordoned(&state));
        // An expiry is not reported if no fault is active.
        renew_and_wait(12).await;
        mark(&api, "m", "mine", CORDONED).await.unwrap();
        drop(renewals);
    };
    tokio::join!(holder, trialnet);
    assert!(is_uncordoned(&state), "restored after trialnet exited");
    assert_eq!(*lost.lock().unwrap(), [InfraCode::LeaseLost]);
}

#[tokio::test(start_paused = true)]
async fn reserving_requires_enough_schedulable_nodes() {
    let (api, _) = mock_cluster(json!({}), false);
    assert_eq!(reserve_kube_nodes(&api, 1, false, &[]).await.unwrap(), ["m"]);
    let few = reserve_kube_nodes(&api, 1, true, &[]).await.unwrap_err();
    assert_eq!(few.code(), InfraCode::KubeNodesInsufficient);
    assert!(few.to_string().ends_with("1 of 1 are schedulable: m"), "{few}");
    let (api, _) = mock_cluster(json!({}), true);
    let none = reserve_kube_nodes(&api, 1, false, &[]).await.unwrap_err();
    assert!(none.to_string().ends_with("0 of 1 are schedulable: "), "{none}");
}

#[tokio::test(start_paused = true)]
async fn sweep_reports_a_failed_listing_unless_it_is_forbidden() {
    for (code, leftovers) in [(403, 0), (503, 1)] {
        let (client, _) = server(move |_| status(code, "", "user cannot list resource nodes"));
        assert_eq!(
            sweep(&Api::new(client), &[], false).await.left.len(),
            leftovers,
            "{code}"
        );
    }
}
