//! Stress in the containers of nodes: it follows a node to its next pod, and its early exit is reported.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use nix::sys::signal::Signal;
use trialnet_kubernetes::api::Api;

use super::containers::{Process, processes_in};
use super::opt_in::cluster;
use super::runs::{LIMIT, Run, four};

/// How many bytes a memory stress holds.
pub(super) const HELD: u64 = 16 << 20;

/// The stress processes in the pods of a namespace that hold [`HELD`] bytes.
pub(super) async fn holding(api: &Api, namespace: &str) -> Vec<Process> {
    let pods = api.list::<Pod>(Some(namespace), "").await.unwrap();
    let mut processes: Vec<Process> = pods.iter().flat_map(processes_in).collect();
    // The shim has the same arguments until it executes the stress process.
    processes.retain(|process| process.has_args(&["--memory", &HELD.to_string()]) && !process.has_args(&["shim"]));
    processes
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_pod_that_takes_anothers_place_is_stressed_the_same() {
    let api = cluster().await;
    // The last look, at the heal, sees whether it is there.
    let steps = "[[steps]]\nid = \"busy\"\nstress = { nodes = [\"validator-0\"], cpu = 1 }\n\
         [[steps]]\nid = \"gone\"\nkill = { nodes = [\"validator-0\"], how = \"force-delete\" }\n\
         [[steps]]\nheal = [\"gone\"]\n\
         [[steps]]\nid = \"dead\"\nkill = { nodes = [\"validator-0\"], down = \"platform\" }\n\
         [[steps]]\nheal = [\"dead\"]\n[[steps]]\nheal = [\"busy\"]\n\
         [[steps]]\nexpect.progress = { blocks = 3, within = \"60s\" }\n";
    let mut run = Run::start(&api, &four(steps, "[limits]\nstart = \"3m\"\n"));
    let code = run.ended(LIMIT).await;
    assert_eq!(code, Some(0), "{}", run.words());
    run.leaves_nothing().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn what_ends_before_its_time_is_caught() {
    let api = cluster().await;
    let steps = format!(
        "[[steps]]\nid = \"full\"\nstress = {{ nodes = [\"validator-0\"], memory = \"{HELD}\" }}\n\
         [[steps]]\nwait = \"5m\"\n"
    );
    let mut run = Run::start(&api, &four(&steps, &limited()));
    run.says("\"verified\"").await;
    let held = holding(&api, &run.namespaces().await[0].name_any()).await;
    assert_eq!(held.len(), 1, "{held:?}");
    assert!(held[0].signal(Signal::SIGKILL));
    let code = run.ended(LIMIT).await;
    assert_eq!(code, Some(96), "{}", run.words());
    let findings = run.verdict()["findings"].to_string();
    assert!(findings.contains("infra/stress-ended"), "{findings}");
    run.leaves_nothing().await;
}

/// Limits under which it fits.
pub(super) fn limited() -> String {
    "resources = { memory_limit = \"256Mi\" }\n[limits]\nstart = \"3m\"\nrun = \"15m\"\n".to_owned()
}
