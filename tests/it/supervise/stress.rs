//! Stressors that a supervisor runs alongside its node.

use trialnet_model::record::process::StressUsage;
use trialnet_model::{Fill, Stress};

use super::*;

const MIB: u64 = 1 << 20;

fn cpu_stress(threads: u32) -> Stress {
    Stress {
        cpu: threads,
        ..Stress::default()
    }
}

fn stress_request(stresses: &[(&str, Stress)]) -> SupervisorRequest {
    let named = stresses.iter().map(|(fault, stress)| ((*fault).into(), *stress));
    SupervisorRequest::Stress(named.collect())
}

async fn stressor_state(client: &mut Client, fault: &str) -> Option<StressUsage> {
    client.query(SupervisorRequest::MeasureStress(fault.into())).await
}

/// Returns the PIDs of the stressor processes.
fn stressor_pids(supervisor: &Supervisor) -> Vec<u32> {
    let mut all = process_table::descendants(supervisor.child.id());
    all.retain(|pid| {
        let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        cmdline.split(|byte| *byte == 0).any(|arg| arg == b"stress")
    });
    all
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn stressors_combine_and_are_independent_of_the_node_process() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &[]));
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    let full = Stress {
        memory: 64 * MIB,
        ..Stress::default()
    };
    client
        .request_ok(stress_request(&[("busy", cpu_stress(2)), ("full", full)]))
        .await;
    wait_until("two threads are runnable", async || {
        let state = stressor_state(&mut client, "busy").await;
        state.is_some_and(|state| state.busy == 2 && state.used > Ms(0))
    })
    .await;
    wait_until("64 MiB are allocated", async || {
        let state = stressor_state(&mut client, "full").await;
        state.is_some_and(|state| state.busy == 0 && state.memory >= 63 * MIB && state.memory < 96 * MIB)
    })
    .await;
    assert_eq!(stressor_state(&mut client, "nothing").await, None);

    // Stressors are not paused or killed with the node's process.
    client.request_ok(SupervisorRequest::Pause).await;
    client.wait_for_state(ExecutionState::Paused).await;
    assert_eq!(stressor_state(&mut client, "busy").await.unwrap().busy, 2);
    client.request_ok(SupervisorRequest::Resume).await;
    let before = stressor_pids(&supervisor);
    assert_eq!(before.len(), 2);
    client.request_ok(SupervisorRequest::Kill).await;
    client.request_ok(SupervisorRequest::Start).await;
    assert_eq!(stressor_pids(&supervisor), before);

    // A stressor that stays in the set is not restarted.
    client.request_ok(stress_request(&[("busy", cpu_stress(2))])).await;
    wait_until("the memory stressor has exited", async || {
        stressor_state(&mut client, "full").await.is_none()
    })
    .await;
    let left = stressor_pids(&supervisor);
    assert!(left.len() == 1 && before.contains(&left[0]), "{left:?} of {before:?}");
    client.request_ok(stress_request(&[])).await;
    wait_until("all stressors have exited", async || {
        stressor_state(&mut client, "busy").await.is_none()
    })
    .await;
    assert_eq!(stressor_pids(&supervisor), [0_u32; 0]);
    assert!(client.errors.is_empty(), "{:?}", client.errors);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn lease_expiry_kills_stressors() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = spec(dir.path(), &[]);
    spec.lease = Ms(500);
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    client.request_ok(stress_request(&[("busy", cpu_stress(1))])).await;
    wait_until("an error is reported", async || {
        client.state().await;
        !client.errors.is_empty()
    })
    .await;
    // The error was not acknowledged, so a new connection receives it again.
    let mut client = supervisor.connect(0).await;
    let error = client.next_error().await;
    assert_eq!(error.code(), InfraCode::LeaseLost);
    assert!(error.to_string().contains("killed 1 stressor"), "{error}");
    let mut client = supervisor.connect(0).await;
    wait_until("the stressor has exited", async || {
        stressor_state(&mut client, "busy").await.is_none()
    })
    .await;
    assert!(client.errors.is_empty(), "an acknowledged error was reported again");
    assert_eq!(stressor_pids(&supervisor), [0_u32; 0]);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_volume_larger_than_declared_is_not_filled() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &["home"]));
    let mut client = supervisor.connect(0).await;
    let fill = |size| Stress {
        fill: Some(Fill { percent: 1, size }),
        ..Stress::default()
    };
    // The volume may be a shared disk, so nothing is written and the fault is reported as failed.
    client.request_ok(stress_request(&[("full", fill(MIB))])).await;
    let error = client.next_error().await;
    assert_eq!(error.code(), InfraCode::StressEnded);
    assert_eq!(stressor_state(&mut client, "full").await, None);
    // The volume is within the declared size, and more than one percent of it is already used.
    client.request_ok(stress_request(&[("full", fill(u64::MAX / 2))])).await;
    wait_until("disk usage is measured", async || {
        stressor_state(&mut client, "full")
            .await
            .is_some_and(|state| state.full >= 1)
    })
    .await;
    client.request_ok(stress_request(&[])).await;
    wait_until("the stressor has exited", async || {
        stressor_state(&mut client, "full").await.is_none()
    })
    .await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn an_unexpected_stressor_exit_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &[]));
    let mut client = supervisor.connect(0).await;
    client.request_ok(stress_request(&[("busy", cpu_stress(1))])).await;
    let mut pids = Vec::new();
    wait_until("the stressor is running", async || {
        pids = stressor_pids(&supervisor);
        pids.len() == 1
    })
    .await;
    process_table::signal(pids[0], Signal::SIGKILL);
    let error = client.next_error().await;
    assert_eq!(error.code(), InfraCode::StressEnded);
    assert!(error.to_string().contains("busy"), "{error}");
    assert_eq!(stressor_state(&mut client, "busy").await, None);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn stress_does_not_outlive_its_supervisor() {
    let dir = tempfile::tempdir().unwrap();
    let mut supervisor = Supervisor::start(dir.path(), spec(dir.path(), &[]));
    let mut client = supervisor.connect(0).await;
    client.request_ok(stress_request(&[("busy", cpu_stress(1))])).await;
    let mut pids = Vec::new();
    wait_until("the stressor is running", async || {
        pids = stressor_pids(&supervisor);
        pids.len() == 1 && stressor_state(&mut client, "busy").await.is_some()
    })
    .await;
    supervisor.signal(Signal::SIGKILL);
    supervisor.wait_for_exit().await;
    wait_until("the stressor has exited", async || {
        process_table::process_status(pids[0]).is_none_or(|process| process.run == ExecutionState::Gone)
    })
    .await;
}
