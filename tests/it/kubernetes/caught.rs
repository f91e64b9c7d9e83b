//! Failures of nodes whose detection depends on the Kubernetes backend: crashes, hangs and deleted pods.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;
use nix::sys::signal::Signal;
use trialnet_kubernetes::objects::pod_name;

use super::cluster::until;
use super::containers::{component_in, pod_of, supervisor_in};
use super::opt_in::cluster;
use super::runs::{LIMIT, Run, four};
use crate::killed::signal;

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_node_that_dies_by_itself() {
    let api = cluster().await;
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/caught/dies-by-itself.toml");
    // When the network is ready differs from cluster to cluster, so it is ended then and not at a height.
    let scenario = std::fs::read_to_string(path)
        .unwrap()
        .replace("name = \"dies-by-itself\"", "name = \"NAME\"")
        .replace("misbehave = \"crash@40\"", "")
        .replace("at_least = 50", "at_least = 100");
    let mut run = Run::start(&api, &scenario);
    run.says("\"ready\"").await;
    let pod = pod_of(&api, &run.namespaces().await[0].name_any(), "liar-0").await;
    assert!(component_in(&pod, "devnode").signal(Signal::SIGKILL));
    let code = run.ended(LIMIT).await;
    let finding = run.verdict()["findings"][0].clone();
    assert_eq!(code, Some(100), "{}", run.words());
    assert_eq!(finding["class"], "liveness-failed", "{finding}");
    assert_eq!(finding["code"], "liveness/exit", "{finding}");
    assert_eq!(finding["node"], "liar-0", "{finding}");
    // Its last words came out of the pod.
    let log = std::fs::read_to_string(run.folder().join("logs/liar-0.devnode.log")).unwrap();
    assert!(!log.trim().is_empty());
    run.leaves_nothing().await;
}

/// Halted from outside, a node looks like one that hangs; together with its supervisor, like one whose container gets no processor.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_node_that_hangs_is_told_from_a_container_that_is_starved() {
    let api = cluster().await;
    for (starved, code, exit) in [(false, "liveness/hang", 100), (true, "evidence/starved", 3)] {
        let mut run = Run::start(&api, &four("[[steps]]\nwait = \"5m\"\n", ""));
        run.says("\"ready\"").await;
        let pod = pod_of(&api, &run.namespaces().await[0].name_any(), "validator-3").await;
        let node = component_in(&pod, "devnode");
        if starved {
            assert!(supervisor_in(&pod).signal(Signal::SIGSTOP));
        }
        assert!(node.signal(Signal::SIGSTOP));
        until(code, async || {
            run.words().contains(code) || run.words().contains("liveness/")
        })
        .await;
        signal(u64::from(run.child.id()), Signal::SIGINT);
        assert_eq!(run.ended(LIMIT).await, Some(exit), "{}", run.words());
        assert!(run.verdict()["findings"].to_string().contains(code), "{}", run.words());
        run.leaves_nothing().await;
    }
}

/// Somebody removes the pod of a node that is halted: its next one is not, so the fault is over before its time.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_fault_that_somebody_undoes_with_its_pod() {
    let api = cluster().await;
    let steps = "[[steps]]\nid = \"frozen\"\npause = { nodes = [\"validator-3\"] }\n\
                 [[steps]]\nwait = \"5m\"\n[[steps]]\nheal = [\"frozen\"]\n";
    let mut run = Run::start(&api, &four(steps, ""));
    run.says("\"verified\"").await;
    let namespace = run.namespaces().await[0].name_any();
    let at_once = DeleteParams::default().grace_period(0);
    api.delete::<Pod>(Some(&namespace), &pod_name("validator-3"), &at_once)
        .await
        .unwrap();
    assert_eq!(run.ended(LIMIT).await, Some(96), "{}", run.words());
    let finding = &run.verdict()["findings"][0];
    assert_eq!(finding["code"], "infra/pod-deleted", "{finding}");
    assert_eq!(finding["node"], "validator-3", "{finding}");
    assert_eq!(finding["faults"], serde_json::json!(["frozen"]), "{finding}");
    run.leaves_nothing().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_external_deletion_or_eviction_is_reported_as_that() {
    let api = cluster().await;
    let cut = "[[steps]]\nisolate = { nodes = [\"validator-0\"] }\n";
    let observer = "[observe]\nfrom = \"cluster\"\n";
    for (code, fault, more) in [
        ("infra/pod-deleted", "", ""),
        ("infra/pod-evicted", "", ""),
        ("infra/namespace-gone", "", observer),
        ("infra/namespace-gone", cut, ""),
    ] {
        let mut run = Run::start(&api, &four(&format!("{fault}[[steps]]\nwait = \"5m\"\n"), more));
        run.says(if fault.is_empty() {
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
                let evict = async || api.evict(&namespace, &pod, None, None).await.is_ok();
                super::cluster::until("the eviction is accepted", evict).await;
            }
            _ => {
                let deleted = api.delete::<k8s_openapi::api::core::v1::Namespace>(None, &namespace, &params);
                deleted.await.unwrap();
            }
        }
        assert_eq!(run.ended(LIMIT).await, Some(96), "{}", run.words());
        let findings = &run.verdict()["findings"];
        assert_eq!(findings[0]["code"], code, "{findings}");
        assert!(findings[0].to_string().contains(" externally"), "{findings}");
        let text = findings.to_string();
        assert!(
            !text.contains("infra/fault-") && !text.contains("liveness/"),
            "{findings}"
        );
        run.leaves_nothing().await;
    }
}
