//! Nodes with several components or processes, and exits that were not requested.

use super::*;

#[tokio::test]
#[ignore = "starts node processes"]
async fn restarting_one_component_leaves_the_other_running() {
    let net = Net::with_nodes(0).await;
    deploy_two_components(&net).await;
    let ops = net.local.ops();
    let states = async || {
        let components = net.local.state(&"two".into()).await.unwrap().components;
        let state = |component: trialnet_model::record::process::ComponentState| (component.run, component.generation);
        components.into_iter().map(state).collect::<Vec<_>>()
    };
    let socket = net.path("run/homes/two/data/absent");
    std::fs::write(&socket, "of the app that runs").unwrap();
    ops.nodes
        .control(&"two".into(), ProcessOp::Kill(Some("core")))
        .await
        .unwrap();
    assert_eq!(
        states().await,
        [(ExecutionState::Running, 1), (ExecutionState::Gone, 1)]
    );
    ops.nodes.control(&"two".into(), ProcessOp::Start).await.unwrap();
    assert_eq!(
        states().await,
        [(ExecutionState::Running, 1), (ExecutionState::Running, 2)]
    );
    assert!(socket.exists(), "the files of a running component must not change");
    ops.nodes
        .control(&"two".into(), ProcessOp::Kill(Some("app")))
        .await
        .unwrap();
    ops.nodes
        .control(&"two".into(), ProcessOp::Kill(Some("app")))
        .await
        .unwrap();
    assert_eq!(
        code_of(ops.volumes().unwrap().wipe(&"two".into(), &[]).await),
        "infra/node-running"
    );
    ops.nodes.control(&"two".into(), ProcessOp::Start).await.unwrap();
    assert_eq!(
        states().await,
        [(ExecutionState::Running, 2), (ExecutionState::Running, 2)]
    );
    assert!(
        !socket.exists(),
        "stale files of a killed component must be removed before it restarts"
    );
    assert_eq!(
        code_of(ops.nodes.control(&"two".into(), ProcessOp::Start).await),
        "infra/node-running"
    );
    assert_eq!(
        code_of(ops.nodes.control(&"two".into(), ProcessOp::Kill(Some("none"))).await),
        "infra/io"
    );
    ops.nodes.control(&"two".into(), ProcessOp::Kill(None)).await.unwrap();
    assert_eq!(states().await, [(ExecutionState::Gone, 2), (ExecutionState::Gone, 2)]);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn replacing_one_component_leaves_the_other_running() {
    let net = Net::with_nodes(0).await;
    let mut spec = deploy_two_components(&net).await;
    let states = async || {
        let components = net.local.state(&"two".into()).await.unwrap().components;
        components
            .iter()
            .map(|one| (one.run, one.generation))
            .collect::<Vec<_>>()
    };
    let socket = net.path("run/homes/two/data/absent");
    std::fs::write(&socket, "of the app that runs").unwrap();
    let stop = ProcessOp::Stop(StopLimits::fixed(Ms::secs(30)), Some("core"));
    net.local.control(&"two".into(), stop).await.unwrap();
    assert_eq!(
        states().await,
        [(ExecutionState::Running, 1), (ExecutionState::Gone, 1)]
    );
    "2".clone_into(&mut spec.components[1].version);
    let replace = ProcessOp::Replace(&spec, Some("core"));
    net.local.control(&"two".into(), replace).await.unwrap();
    assert_eq!(
        states().await,
        [(ExecutionState::Running, 1), (ExecutionState::Running, 2)]
    );
    assert!(socket.exists(), "the files of a running component must not change");
    let log = std::fs::read_to_string(net.local.log(&"two".into(), "core")).unwrap();
    assert!(log.contains("core 2, generation 2"), "{log}");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn an_unexpected_exit_is_recorded_with_the_log_tail() {
    let args = BTreeMap::from([(0, vec!["--exit=7", "--spam=8388608"])]);
    let mut net = Net::up(NetConfig {
        nodes: 1,
        args,
        ..NetConfig::default()
    })
    .await;
    let (code, requested, tail) = net
        .wait_for_record("the exit", |record| match record {
            Record::Node {
                event: NodeEvent::Exited {
                    code, requested, tail, ..
                },
                ..
            } => Some((code, requested, tail)),
            _ => None,
        })
        .await;
    assert_eq!((code, requested), (Some(7), false));
    assert_eq!((tail.len(), tail.last().map(String::as_str)), (20, Some("last words")));
    // All 8 MiB are in the log, although nothing read it during the run.
    assert!(net.log(0).len() > 8 << 20);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn lease_expiry_restarts_a_killed_component_and_its_exited_sibling() {
    let config = NetConfig {
        lease: Some(Ms(1500)),
        ..NetConfig::default()
    };
    let mut net = Net::up(config).await;
    deploy_two_components(&net).await;
    net.local
        .control(&"two".into(), ProcessOp::Kill(Some("core")))
        .await
        .unwrap();
    let app = net.local.state(&"two".into()).await.unwrap().components[0].pid.unwrap();
    crate::killed::send_signal(u64::from(app), nix::sys::signal::Signal::SIGKILL);
    let observed = net.wait_for_error("infra/lease-lost").await;
    assert!(observed.contains("restarted: two"), "{observed}");
    wait_until("both are up again", async || {
        let components = net.local.state(&"two".into()).await.unwrap().components;
        let up = |component: &trialnet_model::record::process::ComponentState| {
            (component.run, component.generation) == (ExecutionState::Running, 2)
        };
        components.iter().all(up)
    })
    .await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_child_that_left_the_process_group_is_paused_with_its_node_and_killed_after_a_crash() {
    let config = NetConfig {
        nodes: 1,
        args: BTreeMap::from([(0, vec!["--escape"])]),
        ..NetConfig::default()
    };
    let mut net = Net::up(config).await;
    let run = net.run.clone();
    let pids = || process_table::pids_of_run(&run);
    let leads_group = |pid: &u32| process_table::group_of(*pid) == Some(*pid);
    wait_until("the escaped child", async || {
        pids().into_iter().filter(leads_group).count() == 2
    })
    .await;
    for (op, expected) in [
        (ProcessOp::Pause, ExecutionState::Paused),
        (ProcessOp::Resume, ExecutionState::Running),
    ] {
        net.local.control(&"n-0".into(), op).await.unwrap();
        let has_state = |pid| process_table::process_status(pid).unwrap().run == expected;
        wait_until(&format!("both processes are {expected:?}"), async || {
            pids().into_iter().all(has_state)
        })
        .await;
    }
    send_signal(
        net.local.state(&"n-0".into()).await.unwrap().components[0].pid.unwrap(),
        Signal::SIGKILL,
    );
    let requested = net.wait_for_record("the exit", |record| match record {
        Record::Node {
            event: NodeEvent::Exited { requested, .. },
            ..
        } => Some(requested),
        _ => None,
    });
    assert_eq!((requested.await, pids()), (false, Vec::new()));
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn a_node_whose_grace_period_outlasts_the_lease_is_restarted_later() {
    let config = NetConfig {
        nodes: 1,
        args: BTreeMap::from([(0, vec!["--stubborn"])]),
        lease: Some(Ms(500)),
        ..NetConfig::default()
    };
    let net = Net::up(config).await;
    let address = net.local.endpoint(&"n-0".into(), "p2p").unwrap().address;
    wait_until("the node ignores SIGTERM", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    let stopped = net
        .local
        .control(&"n-0".into(), ProcessOp::Stop(StopLimits::fixed(Ms::secs(2)), None))
        .await;
    assert_eq!(stopped.unwrap_err().code().as_str(), "infra/stop-timeout");
    wait_until("the node is restarted", async || net.generation(0).await == 2).await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_twin_is_killed_and_a_clock_is_reset_when_the_lease_expires() {
    let config = NetConfig {
        nodes: 2,
        lease: Some(Ms::secs(3)),
        ..NetConfig::default()
    };
    let mut net = Net::up(config).await;
    let skew = trialnet_model::fault::clock::ClockSkew {
        offset_ms: 60_000,
        drift_ppm: 0,
    };
    net.local
        .ops()
        .clocks()
        .unwrap()
        .set_clock(&"n-0".into(), skew)
        .await
        .unwrap();
    net.local.control(&"n-1".into(), ProcessOp::Kill(None)).await.unwrap();
    net.local.control(&"n-1".into(), ProcessOp::StartLeased).await.unwrap();

    let observed = net.wait_for_error("infra/lease-lost").await;
    assert!(observed.ends_with("; killed: n-1; reset the clock: n-0"), "{observed}");
    wait_until("the twin is gone", async || {
        net.run_state(1).await == ExecutionState::Gone
    })
    .await;
    assert_eq!(net.run_state(0).await, ExecutionState::Running);
}
