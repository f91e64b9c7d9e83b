//! Failures of nodes whose detection depends on the Kubernetes backend: crashes, hangs and deleted pods.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;
use nix::sys::signal::Signal;
use trialnet_kubernetes::objects::pod_name;

use super::containers::{component_in, pod_of, supervisor_in};
use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::cluster;

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_unexpected_node_exit_is_a_liveness_failure() {
    let api = cluster().await;
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/scenarios/unexpected-exit.toml");
    // Startup time differs between clusters, so kill the node once the network is ready instead of at a fixed height.
    let scenario = crate::support::without_outcome(&std::fs::read_to_string(path).unwrap())
        .replace("misbehave = \"crash@40\"", "")
        .replace("at_least = 50", "at_least = 100");
    let mut run = Run::start(&api, &scenario);
    run.wait_for_record("\"ready\"").await;
    let pod = pod_of(&api, &run.namespaces().await[0].name_any(), "liar-0").await;
    assert!(component_in(&pod, "devnode").signal(Signal::SIGKILL));
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    let finding = run.verdict()["findings"][0].clone();
    assert_eq!(code, Some(100), "{}", run.output());
    assert_eq!(finding["class"], "liveness-failed", "{finding}");
    assert_eq!(finding["code"], "liveness/exit", "{finding}");
    assert_eq!(finding["node"], "liar-0", "{finding}");
    // The node's log was collected from the pod.
    let log = std::fs::read_to_string(run.run_dir().join("logs/liar-0.devnode.log")).unwrap();
    assert!(!log.trim().is_empty());
    run.assert_cleaned_up().await;
}

/// A paused node looks hung. If its supervisor is paused too, the state of the node is unknown.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_hung_node_is_distinguished_from_a_frozen_container() {
    let api = cluster().await;
    for (frozen, code, exit) in [(false, "liveness/hang", 100), (true, "infra/agent-timeout", 96)] {
        let mut run = Run::start(&api, &four_devnodes("[[steps]]\nwait = \"5m\"\n", ""));
        run.wait_for_record("\"ready\"").await;
        let pod = pod_of(&api, &run.namespaces().await[0].name_any(), "validator-3").await;
        let node = component_in(&pod, "devnode");
        if frozen {
            assert!(supervisor_in(&pod).signal(Signal::SIGSTOP));
        }
        assert!(node.signal(Signal::SIGSTOP));

        assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(exit), "{}", run.output());
        assert!(run.verdict()["findings"].to_string().contains(code), "{}", run.output());
        run.assert_cleaned_up().await;
    }
}

/// The replacement pod is not paused, so deleting the pod ends the fault early.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn external_deletion_of_a_paused_pod_is_an_infrastructure_error() {
    let api = cluster().await;
    let steps = "[[steps]]\nid = \"frozen\"\npause = { nodes = [\"validator-3\"] }\n\
                 [[steps]]\nwait = \"5m\"\n[[steps]]\nheal = [\"frozen\"]\n";
    let mut run = Run::start(&api, &four_devnodes(steps, ""));
    run.wait_for_record("\"verified\"").await;
    let namespace = run.namespaces().await[0].name_any();
    let at_once = DeleteParams::default().grace_period(0);
    api.delete::<Pod>(Some(&namespace), &pod_name("validator-3"), &at_once)
        .await
        .unwrap();
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
    let finding = &run.verdict()["findings"][0];
    assert_eq!(finding["code"], "infra/pod-deleted", "{finding}");
    assert_eq!(finding["node"], "validator-3", "{finding}");
    assert_eq!(finding["faults"], serde_json::json!(["frozen"]), "{finding}");
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn external_deletions_and_evictions_are_reported() {
    let api = cluster().await;
    let cut = "[[steps]]\nisolate = { nodes = [\"validator-0\"] }\n";
    let observer = "[observe]\nfrom = \"cluster\"\n";
    for (code, fault, more) in [
        ("infra/pod-deleted", "", ""),
        ("infra/pod-evicted", "", ""),
        ("infra/namespace-gone", "", observer),
        ("infra/namespace-gone", cut, ""),
    ] {
        let mut run = Run::start(
            &api,
            &four_devnodes(&format!("{fault}[[steps]]\nwait = \"5m\"\n"), more),
        );
        run.wait_for_record(if fault.is_empty() {
            "\"phase\":\"running\""
        } else {
            "\"verified\""
        })
        .await;
        let namespace = run.namespaces().await[0].name_any();
        let (pod, params) = (pod_name("validator-3"), DeleteParams::default());
        match code {
            "infra/pod-deleted" => drop(api.delete::<Pod>(Some(&namespace), &pod, &params).await.unwrap()),
            "infra/pod-evicted" => {
                // The disruption budget allows it once it has counted the pods.
                let uid = api
                    .get::<Pod>(Some(&namespace), &pod)
                    .await
                    .unwrap()
                    .unwrap()
                    .uid()
                    .unwrap();
                let evict = async || api.evict(&namespace, &pod, &uid).await.is_ok();
                super::cluster::wait_until("the eviction is accepted", evict).await;
            }
            _ => {
                let deleted = api.delete::<k8s_openapi::api::core::v1::Namespace>(None, &namespace, &params);
                deleted.await.unwrap();
            }
        }
        assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
        let findings = &run.verdict()["findings"];
        assert_eq!(findings[0]["code"], code, "{findings}");
        assert!(findings[0].to_string().contains(" externally"), "{findings}");
        let text = findings.to_string();
        assert!(
            !text.contains("infra/fault-") && !text.contains("liveness/"),
            "{findings}"
        );
        run.assert_cleaned_up().await;
    }
}
