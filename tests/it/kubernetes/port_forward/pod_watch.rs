//! The pod watch: diagnosing pods that do not start, and recovering from a broken watch.

use super::*;
use crate::kubernetes::cluster::{manifest, wait_for_quota_rejection};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn pod_startup_failures_are_diagnosed_quickly() {
    with_namespace("errors", json!({}), |namespace| async move {
        let one = |more: Value| json!({ "containers": [more] });
        let never = |image: &str| one(json!({ "image": image }));
        let cases = [
            ("absent", "true", never("localhost/trialnet-test/none:1"), "infra/image", "ErrImageNeverPull"),
            // The kubelet's health port stands in for a registry without the image.
            ("pulled", "true", one(json!({ "image": "127.0.0.1:10248/none:1", "imagePullPolicy": "Always" })), "infra/image", "not found"),
            ("named", "true", never("No Image"), "infra/image", "InvalidImageName"),
            ("crash", "echo the last words; exit 7", json!({}), "infra/crash-loop", "the last words"),
            ("program", "true", one(json!({ "command": ["/none"] })), "infra/container", "/none"),
            ("config", "true", one(json!({ "env": [{ "name": "A", "valueFrom": { "secretKeyRef": { "name": "gone", "key": "a" } } }] })), "infra/container", "gone"),
            ("room", "true", one(json!({ "resources": { "requests": { "cpu": "4000" } } })), "infra/unschedulable", "Insufficient cpu"),
            ("nowhere", "true", json!({ "nodeSelector": { "none": "none" } }), "infra/unschedulable", "affinity"),
            ("mount", "true", json!({ "volumes": [{ "name": "state", "secret": { "secretName": "gone" }, "emptyDir": null }] }), "infra/volume", "gone"),
        ];
        let pods = PodWatcher::spawn(&api::Api::new(namespace.client.clone()), &namespace.name, Some("trialnet.dev/node"));
        for (name, script, more, ..) in &cases {
            namespace.create_stateful_set(name, script, more.clone()).await;
        }
        // A healthy pod, which must not be reported. Once it runs, even a busy cluster has had time to process the
        // other pods.
        namespace.create_stateful_set("well", "exec sleep 1000", json!({})).await;
        pods.wait_until(WAIT_TIMEOUT, |view| {
            let pod = view.pod_of(&"well".into()).ok_or("no pod")?;
            if pod.is_running() { Ok(()) } else { Err(format!("{pod:?}")) }
        })
        .await
        .unwrap();
        let start = Instant::now();
        for (name, _, _, code, fragment) in &cases {
            let node = (*name).to_owned();
            let error = wait_until(name, || async {
                diagnose(&pods, &namespace.client, &node).await.ok_or_else(|| format!("{:?}", pods.get(&format!("{node}-0"))))
            })
            .await;
            println!("{name}: {} after {:?}: {error}", error.code().as_str(), start.elapsed());
            assert_eq!(error.code().as_str(), *code, "{error}");
            assert_eq!(error.node(), Some(*name));
            assert!(error.to_string().contains(fragment), "{name}: {error}");
            assert!(error.to_string().contains(&format!("kubectl -n {} describe", namespace.name)), "{error}");
        }
        assert!(start.elapsed() < DETECTION_TIMEOUT, "{:?}", start.elapsed());
        assert!(diagnose(&pods, &namespace.client, "well").await.is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn a_pod_rejected_at_admission_is_reported_with_the_reason() {
    let restricted = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    with_namespace("refused", restricted, |namespace| async move {
        let pods = PodWatcher::spawn(&api::Api::new(namespace.client.clone()), &namespace.name, None);
        let wait_for_error = |node: &'static str| {
            let (pods, client) = (pods.clone(), namespace.client.clone());
            async move {
                // Start timing at the controller's warning event, because trialnet cannot influence when the controller
                // tries.
                let has_warning = |view: &NamespaceView| view.events.iter().any(|event| event.name == node && event.warning);
                pods.wait_until(WAIT_TIMEOUT, |view| has_warning(view).ok_or_else(|| "no event".to_owned()))
                    .await
                    .unwrap();
                let start = Instant::now();
                let node = node.to_owned();
                let infra_failure = wait_until("an infrastructure error", || async {
                    diagnose(&pods, &client, &node).await.ok_or_else(|| "none".to_owned())
                })
                .await;
                println!("{node}: {} after {:?}: {infra_failure}", infra_failure.code().as_str(), start.elapsed());
                assert!(start.elapsed() < DETECTION_TIMEOUT, "{:?}", start.elapsed());
                infra_failure
            }
        };
        namespace.create_stateful_set("insecure", "true", json!({})).await;
        assert_eq!(wait_for_error("insecure").await.code().as_str(), "infra/pod-refused");
        namespace
            .create::<ResourceQuota>(json!({ "metadata": { "name": "small" }, "spec": { "hard": { "pods": "0" } } }))
            .await;
        let secure = json!({
            "securityContext": { "runAsNonRoot": true, "runAsUser": 1000, "seccompProfile": { "type": "RuntimeDefault" } },
            "containers": [{ "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } } }],
        });
        let pod = manifest::<Pod>(json!({ "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": "big", "namespace": namespace.name }, "spec": spec("true", secure.clone()) }));
        wait_for_quota_rejection(&api::Api::new(namespace.client.clone()), &pod).await;
        namespace.create_stateful_set("big", "true", secure).await;
        let infra_failure = wait_for_error("big").await;
        assert_eq!(infra_failure.code().as_str(), "infra/quota");
        assert!(infra_failure.to_string().contains("small"), "{infra_failure}");
    })
    .await;
}

/// Returns the error that keeps a node from running, as a run would report it.
async fn diagnose(pods: &PodWatcher, client: &Client, node: &str) -> Option<trialnet_model::error::InfraError> {
    let now = tokio::time::Instant::now();
    let (namespace, error) =
        pods.with_view(|view| (view.scope.namespace.clone(), view.diagnose_node(&node.into(), now)));
    Some(logs::explain(client, &namespace, error?).await)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster"]
async fn the_pod_view_recovers_from_a_broken_watch() {
    with_namespace("watch", json!({}), |namespace| async move {
        let (client, relay) = namespace.client_via_relay().await;
        let pods = PodWatcher::spawn(&api::Api::new(client), &namespace.name, None);
        namespace.create_pod("one", "exec sleep 1000", json!({})).await;
        let runs = |name: &'static str| {
            let pods = pods.clone();
            async move {
                let running = pods.wait_until(WAIT_TIMEOUT, |view| {
                    let pod = view.pods.get(name).filter(|pod| pod.is_running());
                    pod.map(|pod| pod.uid.clone()).ok_or_else(|| format!("{:?}", view.pods))
                });
                running.await.unwrap()
            }
        };
        runs("one").await;
        relay.set(Mode::Cut);
        let broken = pods.wait_until(WAIT_TIMEOUT, |view| {
            view.watch_error
                .clone()
                .ok_or_else(|| "the watch is healthy".to_owned())
        });
        broken.await.unwrap();
        let short = pods.wait_until(Duration::from_millis(10), |_| Err::<(), _>("nothing".to_owned()));
        let message = short.await.unwrap_err().to_string();
        assert!(message.contains("the watch is failing"), "{message}");
        // Changes made during the outage are visible afterwards.
        namespace.delete_pod("one", 0).await;
        namespace.create_pod("two", "exec sleep 1000", json!({})).await;
        relay.set(Mode::Open);
        runs("two").await;
        assert_eq!(pods.get("one"), None);
        let works = pods.wait_until(WAIT_TIMEOUT, |view| view.watch_error.clone().map_or(Ok(()), Err));
        works.await.unwrap();
        // A pod that is labeled later is recognized as a node.
        let label = json!({ "metadata": { "labels": { "trialnet.dev/node": "b" } } });
        let patch = Patch::Merge(&label);
        namespace
            .api::<Pod>()
            .patch("two", &PatchParams::default(), &patch)
            .await
            .unwrap();
        let named = pods.wait_until(WAIT_TIMEOUT, |view| {
            view.pod_of(&"b".into())
                .map(drop)
                .ok_or_else(|| format!("{:?}", view.pods))
        });
        named.await.unwrap();
    })
    .await;
}
