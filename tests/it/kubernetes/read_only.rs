//! Read-only volumes: a node agent that does not inject the fault, and cleanup after SIGKILL of trialnet and its
//! reaper.

use std::time::Instant;

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use kube::api::DeleteParams;

use super::cluster::wait_until;
use super::harness::{RUN_TIMEOUT, Run, four_devnodes};
use super::node_agent::{lease_expiry_timeout, wait_for_agent_removal};
use super::opt_in::cluster;
use crate::killed::kill_both;

const READ_ONLY_STEP: &str = "[[steps]]\nid = \"locked\"\ndisk_read_only = { nodes = [\"validator-3\"] }\n";

/// Returns the read-only and total mount counts of the node's first volume, over all processes of the pod with this
/// UID. A kind cluster's processes are visible in the host's `/proc`.
fn count_mounts(pod: &str) -> (usize, usize) {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    let of_pod = all.filter(|entry| {
        let groups = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        groups.contains(pod) || groups.contains(&pod.replace('-', "_"))
    });
    let (mut read_only, mut total) = (0, 0);
    for entry in of_pod {
        let mounts = std::fs::read_to_string(entry.path().join("mountinfo")).unwrap_or_default();
        for line in mounts.lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            if fields.get(4).is_some_and(|at| at.ends_with("/data/home")) {
                total += 1;
                read_only += usize::from(fields[5].split(',').any(|option| option == "ro"));
            }
        }
    }
    (read_only, total)
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_read_only_fault_without_effect_is_detected() {
    let api = cluster().await;
    let text = four_devnodes(
        &format!("{READ_ONLY_STEP}[[steps]]\nwait = \"1s\"\n"),
        "[timeouts]\nstart = \"3m\"\n",
    );
    let mut run = Run::start_with_idle_agents(&api, &text);
    let code = run.wait_for_exit(RUN_TIMEOUT).await;
    assert_eq!(code, Some(96), "{}", run.output());
    let finding = &run.verdict()["findings"][0];
    assert_eq!(finding["code"], "infra/fault-no-effect", "{finding}");
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn volume_is_writable_again_after_sigkill_of_trialnet_and_reaper() {
    let api = cluster().await;
    let text = four_devnodes(
        &format!("{READ_ONLY_STEP}[[steps]]\nwait = \"5m\"\n"),
        "[timeouts]\nstart = \"3m\"\n",
    );
    let mut run = Run::start(&api, &text);
    run.wait_for_record("\"verified\"").await;
    let namespace = run.namespaces().await[0].name_any();
    let pods = api.list::<Pod>(Some(&namespace), "").await.unwrap();
    let pod = pods
        .iter()
        .find(|pod| pod.name_any().starts_with("validator-3"))
        .unwrap();
    let pod = pod.uid().unwrap();
    let (read_only, total) = count_mounts(&pod);
    assert!(total > 0 && read_only == total, "{read_only} of {total}");
    let reaper = run.registry_entry().unwrap()["supervisor"]["pid"].as_u64().unwrap();
    kill_both(u64::from(run.child.id()), reaper);
    let start = Instant::now();
    run.child.wait().unwrap();
    let mut elapsed = start.elapsed();
    wait_until("no mount is read-only", async || {
        elapsed = start.elapsed();
        let (read_only, _) = count_mounts(&pod);
        read_only == 0
    })
    .await;
    println!("the fault expired {elapsed:?} after SIGKILL");
    assert!(elapsed < lease_expiry_timeout(), "{elapsed:?}");
    // The lease does not limit how long the kubelet takes to restart the container.
    wait_until("the volume is writable", async || {
        let (read_only, total) = count_mounts(&pod);
        total > 0 && read_only == 0
    })
    .await;
    // With the reaper dead, the namespace would remain until it expires.
    let background = DeleteParams::background();
    api.delete::<Namespace>(None, &namespace, &background).await.unwrap();
    run.run_gc();
    run.assert_cleaned_up().await;
    wait_for_agent_removal(&api).await;
}
