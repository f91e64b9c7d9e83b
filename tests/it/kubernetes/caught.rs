//! A chain that goes wrong is caught in pods as it is in processes: the same class, code, node and height.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::DeleteParams;
use nix::sys::signal::Signal;
use serde_json::Value;
use trialnet::backend::kubernetes::objects::pod_name;

use super::cluster::{cluster, until};
use super::components::{end_from_outside, process_of};
use super::runs::{LIMIT, Run, four};
use crate::killed::signal;

/// Runs a shipped file of `scenarios/caught`; the exit code, and the first finding.
async fn caught(file: &str) -> Option<(Run, Option<i32>, Value)> {
    let mut run = start(file, |text| text.replace("start = \"30s\"", "start = \"1m\"")).await?;
    let code = run.ended(LIMIT).await;
    let finding = run.verdict()["findings"][0].clone();
    run.leaves_nothing().await;
    Some((run, code, finding))
}

async fn start(file: &str, change: impl FnOnce(String) -> String) -> Option<Run> {
    let api = cluster().await?;
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("scenarios/caught/{file}.toml"));
    let text = std::fs::read_to_string(path).unwrap();
    let text = text.replace(&format!("name = \"{file}\""), "name = \"NAME\"");
    Some(Run::start(&api, &change(text)))
}

#[tokio::test]
async fn a_node_that_serves_another_hash() {
    let Some((run, code, finding)) = caught("another-hash").await else {
        return;
    };
    assert_eq!(code, Some(100), "{}", run.words());
    assert_eq!(finding["class"], "safety-violated", "{finding}");
    assert_eq!(finding["code"], "safety/fork", "{finding}");
    assert_eq!(
        (&finding["node"], &finding["height"]),
        (&"liar-0".into(), &8.into()),
        "{finding}"
    );
}

#[tokio::test]
async fn a_node_with_another_application_state() {
    let Some((run, code, finding)) = caught("another-app-state").await else {
        return;
    };
    assert_eq!(code, Some(100), "{}", run.words());
    assert_eq!(finding["code"], "safety/app-state", "{finding}");
    assert_eq!(finding["node"], "liar-0", "{finding}");
}

#[tokio::test]
async fn a_node_that_dies_by_itself() {
    // When the network is ready differs from cluster to cluster, so it is ended then and not at a height.
    let lives = |text: String| {
        text.replace("misbehave = \"crash@40\"", "")
            .replace("at_least = 50", "at_least = 100")
    };
    let Some(mut run) = start("dies-by-itself", lives).await else {
        return;
    };
    run.says("\"ready\"").await;
    let id = run.entry().unwrap()["run"].as_str().unwrap().to_owned();
    end_from_outside(&id, "liar-0", "devnode");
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
async fn a_node_that_hangs_is_told_from_a_container_that_is_starved() {
    let Some(api) = cluster().await else { return };
    for (starved, code, exit) in [(false, "liveness/hang", 100), (true, "evidence/starved", 3)] {
        let mut run = Run::start(&api, &four("[[steps]]\nwait = \"5m\"\n", ""));
        run.says("\"ready\"").await;
        let node = process_of(run.entry().unwrap()["run"].as_str().unwrap(), "validator-3", "devnode");
        let status = std::fs::read_to_string(format!("/proc/{node}/status")).unwrap();
        let parent = status
            .lines()
            .find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok());
        let halted: Vec<u64> = parent.filter(|_| starved).into_iter().chain([node]).collect();
        halted.iter().for_each(|pid| signal(*pid, Signal::SIGSTOP));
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
async fn a_fault_that_somebody_undoes_with_its_pod() {
    let Some(api) = cluster().await else { return };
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
    assert_eq!(finding["class"], "infrastructure", "{finding}");
    assert_eq!(finding["node"], "validator-3", "{finding}");
    assert_eq!(finding["faults"], serde_json::json!(["frozen"]), "{finding}");
    run.leaves_nothing().await;
}

#[tokio::test]
async fn a_node_that_does_not_bear_damaged_files() {
    let Some((run, code, finding)) = caught("corrupt-blocks").await else {
        return;
    };
    assert_eq!(code, Some(100), "{}", run.words());
    assert_eq!(finding["code"], "liveness/exit", "{finding}");
    assert_eq!(finding["node"], "validator-0", "{finding}");
    // The heal has not waited to its limit for an answer.
    assert!(run.records().contains("and has ended by itself"), "{}", run.words());
    // The prober in the pod saw the file before and after.
    let damaged = |line: &&str| line.contains("\"damaged\"") && line.contains("data/blocks.jsonl");
    assert_eq!(run.records().lines().filter(damaged).count(), 1, "{}", run.words());
}
