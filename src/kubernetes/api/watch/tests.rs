use serde_json::json;

use super::*;
use crate::mock::{MockResponse, server};

/// Returns a pod as it appears in a list or watch response.
fn named(name: &str, version: &str) -> serde_json::Value {
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": "space", "uid": format!("u-{name}"),
        "resourceVersion": version }, "spec": { "containers": [] }, "status": { "phase": "Running" } })
}

#[tokio::test(start_paused = true)]
async fn a_closed_watch_resumes_and_an_expired_one_relists() {
    let list = |version: &str, pods: &[&str]| {
        let items: Vec<_> = pods.iter().map(|name| named(name, version)).collect();
        MockResponse::Json(
            200,
            json!({ "kind": "PodList", "apiVersion": "v1", "metadata": { "resourceVersion": version }, "items": items }),
        )
    };
    let change = |kind: &str, object: serde_json::Value| json!({ "type": kind, "object": object });
    let (mut lists, mut watches) = (0, 0);
    let (client, log) = server(move |request| {
        if request.route() != "GET /api/v1/namespaces/space/pods" {
            return MockResponse::Hangs;
        }
        if !request.path.contains("watch=") {
            lists += 1;
            // The pod that was deleted between the watches is missing from the second list.
            return if lists == 1 {
                list("10", &["a-0", "b-0"])
            } else {
                list("30", &["b-0", "c-0"])
            };
        }
        watches += 1;
        match watches {
            1 => MockResponse::Lines(vec![change("ADDED", named("d-0", "12"))]),
            2 => MockResponse::Lines(vec![change("DELETED", named("d-0", "14"))]),
            3 => MockResponse::Lines(vec![change(
                "ERROR",
                json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure",
                "code": 410, "reason": "Expired", "message": "too old resource version" }),
            )]),
            _ => MockResponse::Hangs,
        }
    });
    let pods = PodWatcher::spawn(&api::Api::new(client), "space", None);
    pods.wait_until(Duration::from_secs(60), |view| {
        let there: Vec<&str> = view.pods.keys().map(String::as_str).collect();
        if there == ["b-0", "c-0"] {
            Ok(())
        } else {
            Err(format!("{there:?}"))
        }
    })
    .await
    .unwrap();
    // Each watch resumed at the last resource version, until that expired.
    let request = log.lock().unwrap().clone();
    let of_pods = request.iter().filter(|request| request.path.contains("/pods?"));
    let versions = of_pods.map(|request| {
        let version = request
            .path
            .split("&resourceVersion=")
            .nth(1)
            .map(|rest| rest.split('&').next().unwrap().to_owned());
        if request.path.contains("watch=") {
            version.unwrap()
        } else {
            "list".to_owned()
        }
    });
    assert_eq!(
        versions.collect::<Vec<_>>()[..6],
        ["list", "10", "12", "14", "list", "30"]
    );
    assert!(pods.with_view(|view| view.synced && view.watch_error.is_none()));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_reports_the_last_observation() {
    let (sender, view) = watch::channel(NamespaceView::default());
    let pods = PodWatcher {
        view,
        sender: sender.clone(),
        _watching: Arc::new(AbortOnDropHandle::new(tokio::spawn(std::future::pending()))),
    };
    let two = |view: &NamespaceView| match view.pods.len() {
        2 => Ok("two"),
        some => Err(format!("{some} pods")),
    };
    let observed = pods.wait_until(Duration::from_secs(3), two).await;
    assert_eq!(observed.unwrap_err(), "0 pods (after 3s)");
    sender.send_modify(|view| view.watch_error = Some("refused".to_owned()));
    let observed = pods.wait_until(Duration::from_secs(3), two).await;
    assert_eq!(
        observed.unwrap_err(),
        "0 pods (after 3s; the watch is failing: refused)"
    );
    let task = tokio::spawn(async move { pods.wait_until(Duration::from_secs(3), two).await });
    for name in ["a", "b"] {
        sender.send_modify(|view| {
            view.pods.insert(name.to_owned(), Pod::default());
        });
    }
    assert_eq!(task.await.unwrap().unwrap(), "two");
}

#[test]
fn a_relist_drops_missing_pods() {
    let pod = |name: &str, uid: &str| -> v1::Pod {
        serde_json::from_value(json!({ "metadata": { "name": name, "uid": uid } })).unwrap()
    };
    let (mut view, mut listed) = (NamespaceView::default(), BTreeSet::new());
    let mut go = |view: &mut NamespaceView, change| pod_changed(view, change, &mut listed);
    go(&mut view, watcher::Event::Init);
    go(&mut view, watcher::Event::InitApply(pod("a", "1")));
    go(&mut view, watcher::Event::InitApply(pod("b", "1")));
    assert!(!view.synced);
    go(&mut view, watcher::Event::InitDone);
    assert!(view.synced);
    go(&mut view, watcher::Event::Apply(pod("b", "2")));
    go(&mut view, watcher::Event::Delete(pod("b", "1")));
    assert_eq!(view.pods["b"].uid, "2", "the deletion of its predecessor");
    go(&mut view, watcher::Event::Init);
    go(&mut view, watcher::Event::InitApply(pod("a", "1")));
    assert!(view.pods.contains_key("b"), "not before the list is complete");
    go(&mut view, watcher::Event::InitDone);
    assert_eq!(view.pods.keys().collect::<Vec<_>>(), ["a"]);
    go(&mut view, watcher::Event::Delete(pod("a", "1")));
    assert!(view.pods.is_empty());
}
