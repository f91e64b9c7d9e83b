//! Stressors in node containers: they are restarted in a replacement pod, and an early exit is reported.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use nix::sys::signal::Signal;
use trialnet_kubernetes::api::Api;

use super::containers::{Process, processes_in};
use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::opt_in::cluster;

/// Bytes that a memory stressor allocates.
pub(super) const STRESS_BYTES: u64 = 16 << 20;

/// Returns the stressor processes in a namespace's pods that allocate [`STRESS_BYTES`] bytes.
pub(super) async fn memory_stressors(api: &Api, namespace: &str) -> Vec<Process> {
    let pods = api.list::<Pod>(Some(namespace), "").await.unwrap();
    let mut processes: Vec<Process> = pods.iter().flat_map(processes_in).collect();
    // The shim has the same arguments until it executes the stress process.
    processes
        .retain(|process| process.has_args(&["--memory", &STRESS_BYTES.to_string()]) && !process.has_args(&["shim"]));
    processes
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn stress_is_reapplied_to_a_replacement_pod() {
    let api = cluster().await;
    // The final probe, just before the heal, checks that the stressor is running.
    let steps = "[[steps]]\nid = \"busy\"\nstress = { nodes = [\"validator-0\"], cpu = 1 }\n\
         [[steps]]\nid = \"gone\"\nkill = { nodes = [\"validator-0\"], method = \"force-delete\" }\n\
         [[steps]]\nheal = [\"gone\"]\n\
         [[steps]]\nid = \"dead\"\nkill = { nodes = [\"validator-0\"], restart = \"kubelet\" }\n\
         [[steps]]\nheal = [\"dead\"]\n[[steps]]\nheal = [\"busy\"]\n\
         [[steps]]\nexpect.progress = { blocks = 3, within = \"60s\" }\n";
    let mut run = Run::start(&api, &four_devnodes(steps, "[timeouts]\nstart = \"3m\"\n"));
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(0), "{}", run.output());
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_early_stressor_exit_is_an_infrastructure_error() {
    let api = cluster().await;
    let steps = format!(
        "[[steps]]\nid = \"full\"\nstress = {{ nodes = [\"validator-0\"], memory = \"{STRESS_BYTES}\" }}\n\
         [[steps]]\nwait = \"5m\"\n"
    );
    let mut run = Run::start(&api, &four_devnodes(&steps, &stress_limits()));
    run.wait_for_record("\"verified\"").await;
    let stressors = memory_stressors(&api, &run.namespaces().await[0].name_any()).await;
    assert_eq!(stressors.len(), 1, "{stressors:?}");
    assert!(stressors[0].signal(Signal::SIGKILL));
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(96), "{}", run.output());
    let findings = run.verdict()["findings"].to_string();
    assert!(findings.contains("infra/stress-ended"), "{findings}");
    run.assert_cleaned_up().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_oom_kill_during_a_stress_names_the_limit_and_the_step() {
    let api = cluster().await;
    // On cgroup v2, the kernel also kills the node and its supervisor.
    let steps = "[[steps]]\nid = 'full'\nstress = { nodes = ['validator-0'], memory = '63Mi' }\n[[steps]]\nwait = '2m'";
    let scenario = four_devnodes(steps, &stress_limits().replace("256Mi", "64Mi"));
    let mut run = Run::start(&api, &scenario.replace("count = 4", "count = 1"));
    assert_eq!(run.wait_for_exit(RUN_TIMEOUT).await, Some(96), "{}", run.output());
    let finding = &run.verdict()["findings"][0];
    assert_eq!(finding["code"], "infra/out-of-memory", "{finding}");
    assert!(
        finding
            .to_string()
            .contains("`memory_limit` of 64Mi during stress `full`")
    );
    run.assert_cleaned_up().await;
}

/// Returns scenario settings with longer timeouts and a memory limit that the stressor fits into.
pub(super) fn stress_limits() -> String {
    "resources = { memory_limit = \"256Mi\" }\n[timeouts]\nstart = \"3m\"\nrun = \"15m\"\n".to_owned()
}
