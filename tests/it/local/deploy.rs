//! Creating and removing local networks, and running their jobs.

use super::*;

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_missing_binary_is_reported_before_any_node_starts() {
    let net = Net::with_nodes(1).await;
    let mut missing = component(Vec::new());
    missing.program = program_on_path("no-such-chain", "fetch it");
    let spec = |name: &str, component| NodeSpec {
        name: name.into(),
        components: vec![component],
        volumes: Vec::new(),
        started: true,
    };
    let specs = [
        spec("good", component(vec!["testnode".to_owned()])),
        spec("bad", missing),
    ];
    let error = net.local.apply(&specs).await.map(drop).unwrap_err();
    assert_eq!(error.code().as_str(), "infra/binary-not-found");
    assert!(
        error.to_string().contains("no-such-chain") && error.to_string().contains("fetch it"),
        "{error}"
    );
    assert!(net.local.state(&"good".into()).await.is_err());
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn jobs_run_to_completion_or_time_out() {
    let net = Net::with_nodes(1).await;
    let job = |script: &str, limit| Job {
        name: "make keys".to_owned(),
        program: program_on_path("sh", ""),
        commands: vec![vec!["sh".to_owned(), "-c".to_owned(), script.to_owned()]],
        files: Vec::new(),
        outputs: Vec::new(),
        env: BTreeMap::from([("WORD".to_owned(), "key".to_owned())]),
        user: None,
        timeout: limit,
        node: None,
        volumes: Vec::new(),
    };
    let output = net
        .local
        .run_job(&job("echo $WORD; echo noise >&2", Ms::secs(60)))
        .await
        .unwrap();
    assert_eq!(output.stdout, b"key\n");
    assert_eq!(output.stderr, b"noise\n");
    // A node's job can use the node's volumes before the node is created.
    let mut own = job("pwd | tee made", Ms::secs(60));
    own.outputs = vec!["m*".to_owned()];
    own.node = Some("later".into());
    own.volumes = vec!["home".to_owned()];
    let output = net.local.run_job(&own).await.unwrap();
    assert!(output.stdout.ends_with(b"/homes/later/home\n"), "{output:?}");
    assert_eq!(output.files["made"], output.stdout);
    let failed = net
        .local
        .run_job(&job("echo reason >&2; exit 3", Ms::secs(60)))
        .await
        .unwrap_err();
    assert_eq!(failed.code().as_str(), "infra/job-failed");
    assert!(
        failed
            .to_string()
            .contains("exit 3'` exited with code 3; its last lines: reason"),
        "{failed}"
    );
    let late = net.local.run_job(&job("sleep 600", Ms(50))).await.unwrap_err();
    assert_eq!(late.code().as_str(), "infra/job-timeout");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_supervisor_tears_down_on_sigterm() {
    let mut net = Net::with_nodes(2).await;
    let supervisor_pid = net.entry().supervisor.pid;
    // The local supervisor ignores the signals that a terminal sends to the whole process group.
    send_signal(supervisor_pid, Signal::SIGINT);
    send_signal(supervisor_pid, Signal::SIGHUP);
    net.local.renew_leases().await.unwrap();
    assert_eq!(net.run_state(0).await, ExecutionState::Running);
    send_signal(supervisor_pid, Signal::SIGTERM);
    net.wait_for_error("infra/supervisor-exited").await;
    assert_gone(&net.run, net.dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn concurrent_runs_share_no_address() {
    let config = || NetConfig {
        nodes: 2,
        links: vec![(0, 1)],
        ..NetConfig::default()
    };
    let (one, two) = tokio::join!(Net::up(config()), Net::up(config()));
    let all = |net: &Net| {
        let own = (0..2).map(|index| net.local.endpoint(&name(index).as_str().into(), "p2p").unwrap().address);
        own.chain(net.addresses.links.values().copied()).collect::<Vec<_>>()
    };
    assert!(all(&one).iter().all(|address| !all(&two).contains(address)));
    one.wait_for_link(0).await;
    two.wait_for_link(0).await;
    one.down().await;
    assert_eq!(two.run_state(0).await, ExecutionState::Running);
    two.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn teardown_is_safe_at_any_time_and_can_keep_homes() {
    let dir = tempfile::tempdir().unwrap();
    let (tx, _records) = mpsc::unbounded_channel();
    let mut options = LocalOptions::new(instrumented_exe(), dir.path().join("none"), run_id(dir.path()));
    options.state_dir = Some(dir.path().join("state"));
    let before = Local::new(options, tx);
    assert!(before.destroy(NO_GRACE).await.is_empty());
    assert_eq!(
        code_of(before.reserve(&[node_request(0)], &[]).await),
        "infra/supervisor-setup"
    );

    let net = Net::with_nodes(2).await;
    let address = net.local.endpoint(&"n-1".into(), "p2p").unwrap().address;
    wait_until("the node accepts connections", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    net.local.control(&"n-1".into(), ProcessOp::Pause).await.unwrap();
    let left = net
        .local
        .destroy(Teardown {
            grace: Ms::secs(60),
            keep_homes: true,
        })
        .await;
    assert!(left.is_empty(), "{left:?}");
    assert!(net.path("run/homes/n-0/data").exists());
    assert!(process_table::pids_of_run(&net.run).is_empty());
    assert!(
        net.log(1).ends_with("ended politely\n"),
        "the node must be resumed to exit gracefully: {}",
        net.log(1)
    );
    net.down().await;
}

/// Dropping the backend closes the local supervisor's connection, as a SIGKILL of trialnet does.
#[tokio::test]
#[ignore = "starts node processes"]
async fn a_dropped_backend_is_torn_down_by_its_supervisor() {
    let config = NetConfig {
        nodes: 2,
        args: BTreeMap::from([(0, vec!["--stubborn", "--escape"])]),
        ..NetConfig::default()
    };
    let net = Net::up(config).await;
    wait_until("the escaped child", async || {
        process_table::pids_of_run(&net.run).len() == 3
    })
    .await;
    net.local.control(&"n-1".into(), ProcessOp::Pause).await.unwrap();
    let (run, dir) = (net.run.clone(), net.dir.clone());
    drop(net);
    assert_gone(&run, dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes; slow"]
async fn a_hundred_nodes_with_a_thousand_links_start_and_tear_down() {
    let links = (0..100)
        .flat_map(|from| (1..=10).map(move |step| (from, (from + step * 7) % 100)))
        .collect();
    let start = Instant::now();
    let args = (0..100).map(|index| (index, vec!["--beat=500"])).collect();
    let config = NetConfig {
        nodes: 100,
        links,
        args,
        ..NetConfig::default()
    };
    let net = Net::up(config).await;
    println!("100 nodes and 1000 links up: {:?}", start.elapsed());
    wait_until("every link is up", async || {
        let observed = net.local.probe_links(&net.links, Ms::secs(5).into()).await.unwrap();
        observed.iter().all(|link| link.first_byte.is_some())
    })
    .await;
    println!("all links up: {:?}", start.elapsed());
    let all: Vec<usize> = (0..1000).collect();
    let start = Instant::now();
    net.cut(&all).await;
    println!("1000 links cut: {:?}", start.elapsed());
    let observed = net
        .local
        .probe_links(&net.links[..50], PROBE_TIMEOUT.into())
        .await
        .unwrap();
    assert!(observed.iter().all(|link| link.first_byte.is_none()));
    let start = Instant::now();
    net.down().await;
    println!("torn down: {:?}", start.elapsed());
}
