//! What a supervisor reverts when its lease expires.

use super::*;

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn lease_expiry_reverts_every_fault() {
    let dir = tempfile::tempdir().unwrap();
    let (link, mut spec) = linked_spec(dir.path(), free_port());
    spec.lease = Ms(500);
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    let cut = vec![shape(&link, true, Ms(0))];
    client.request_ok(SupervisorRequest::Shape(cut.clone())).await;
    let mut renewed = Instant::now();
    client.request_ok(SupervisorRequest::Pause).await;
    // Renew the lease for longer than its duration.
    let start = Instant::now();
    while start.elapsed() < Duration::from_millis(1000) {
        let renewing = Instant::now();
        let _cpu_wait: Option<trialnet_model::record::CpuWait> = client.query(SupervisorRequest::Renew).await;
        let state = client.state().await.2;
        if renewed.elapsed() >= Duration::from_millis(500) {
            // The host starved this test for a whole lease period, so the lease may have expired.
            break;
        }
        assert_eq!(state, ExecutionState::Paused);
        assert!(client.errors.is_empty());
        renewed = renewing;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let error = client.next_error().await;
    assert_eq!(error.code(), InfraCode::LeaseLost);
    assert!(
        error.to_string().contains("cleared 1 link") && error.to_string().contains("resumed"),
        "{error}"
    );
    client.wait_for_state(ExecutionState::Running).await;
    client.request_ok(SupervisorRequest::Kill).await;

    // With no client connected, the error is reported to the next one.
    client.request_ok(SupervisorRequest::Shape(cut)).await;
    drop(client);
    tokio::time::sleep(Duration::from_millis(700)).await;
    let mut client = supervisor.connect(0).await;
    let error = client.next_error().await;
    assert_eq!(error.code(), InfraCode::LeaseLost);
    assert!(
        error.to_string().contains("cleared 1 link") && error.to_string().contains("restarted: n-0"),
        "{error}"
    );
    client.wait_for_state(ExecutionState::Running).await;
}

/// An exit while another component of the node is held down counts as an effect of that fault, and is reverted with it.
#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn lease_expiry_restarts_a_process_that_exited_with_its_sibling() {
    for sibling_down in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (_, mut spec) = linked_spec(dir.path(), free_port());
        spec.lease = Ms::secs(3);
        let supervisor = Supervisor::start(dir.path(), spec);
        let mut client = supervisor.connect(0).await;
        client.wait_for_state(ExecutionState::Running).await;
        client
            .request_ok(if sibling_down {
                SupervisorRequest::SiblingDown
            } else {
                SupervisorRequest::Pause
            })
            .await;
        if !sibling_down {
            client.request_ok(SupervisorRequest::Resume).await;
        }
        let pid = client.state().await.0.unwrap();
        crate::killed::send_signal(u64::from(pid), nix::sys::signal::Signal::SIGKILL);
        client.wait_for_state(ExecutionState::Gone).await;
        if sibling_down {
            let error = client.next_error().await;
            assert!(error.to_string().contains("restarted: n-0"), "{error}");
            client.wait_for_state(ExecutionState::Running).await;
            assert_eq!(client.state().await.1, 2);
        } else {
            // Longer than the lease.
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(client.state().await.2, ExecutionState::Gone);
        }
    }
}
