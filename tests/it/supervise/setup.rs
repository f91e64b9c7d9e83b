//! How a supervisor is installed, and how it sets up its process's binary, files and environment.

use super::*;

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_missing_binary_exits_the_container_and_names_the_key_to_set() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = spec(dir.path(), &[]);
    spec.program = Some("no-such-chain".into());
    let mut supervisor = Supervisor::start(dir.path(), spec);
    let status = wait_until("the supervisor exits", async || supervisor.child.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(127));
    let errors = fs::read_to_string(dir.path().join("errors")).unwrap();
    assert!(errors.contains("`no-such-chain`"), "{errors}");
    assert!(errors.contains("set `program` in `[versions.test]`"), "{errors}");
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_node_inherits_the_images_environment_except_for_overriding_variables() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = shell_spec(dir.path(), "echo \"$CMTHOME,$CMT_MONIKER,$JAVA_HOME\"");
    spec.unset_env = vec!["CMT".into()];
    spec.env.insert("CMT_MONIKER".into(), "scenario".into());
    let mut container = support::trialnet(dir.path());
    container.envs([
        ("CMTHOME", "/cometbft"),
        ("CMT_MONIKER", "image"),
        ("JAVA_HOME", "/jre"),
    ]);
    let supervisor = Supervisor::start_with(container, dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    assert_eq!(client.expect_exited().await.tail, [",scenario,/jre"]);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn files_and_environment_match_the_spec() {
    let dir = tempfile::tempdir().unwrap();
    let (mounted, volume) = (dir.path().join("mounted"), dir.path().join("volume"));
    fs::write(&mounted, "one").unwrap();
    let script = "cat config/a config/b; echo; echo $TRIALNET_RUN $TRIALNET_NODE $A; pwd; echo $HOME; exec sleep 1000";
    let mut spec = shell_spec(dir.path(), script);
    spec.home = volume.join("home");
    spec.env = BTreeMap::from([("A".to_owned(), "b".to_owned())]);
    let file = |name: &str, secret, write| SpecFile {
        from: mounted.clone(),
        to: volume.join("home/config").join(name),
        secret,
        write,
        link: false,
    };
    spec.files = vec![
        file("a", true, WritePolicy::Once),
        file("b", false, WritePolicy::Always),
    ];
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    let home = volume.join("home");
    let expected_output = |files: &str| {
        let (run, home) = (&supervisor.spec.run, home.display());
        format!("{files}\n{run} n-0 b\n{home}\n{home}\n")
    };
    wait_until("the script's output", async || {
        supervisor.log().ends_with(&expected_output("oneone"))
    })
    .await;
    let mode = |name: &str| {
        fs::metadata(home.join("config").join(name))
            .unwrap()
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!((mode("a"), mode("b")), (0o600, 0o644));

    fs::write(&mounted, "two").unwrap();
    client.request_ok(SupervisorRequest::Kill).await;
    client.request_ok(SupervisorRequest::Start).await;
    wait_until("the `Write::Always` file is rewritten", async || {
        supervisor.log().ends_with(&expected_output("onetwo"))
    })
    .await;
    // Files are corrupted only while the process is down, and a process other than the supervisor reads them.
    let pattern = "home/config/*";
    let before = client.digests(pattern).await;
    let damage = |at: usize| Damage {
        file: before[at].file.clone(),
        sha256: before[at].sha256.clone(),
        offsets: vec![1],
    };
    assert_eq!([&before[0].file, &before[1].file], ["home/config/a", "home/config/b"]);
    assert_eq!(
        client.error_code(SupervisorRequest::Corrupt(vec![damage(0)])).await,
        "infra/node-running"
    );
    client.request_ok(SupervisorRequest::Kill).await;
    client.request_ok(SupervisorRequest::Corrupt(vec![damage(0)])).await;
    assert_eq!(fs::read(home.join("config/a")).unwrap(), [b'o', !b'n', b'e']);
    let after = client.digests(pattern).await;
    assert!(
        after[0].sha256 != before[0].sha256 && after[1] == before[1],
        "{after:?}"
    );

    client.request_ok(SupervisorRequest::Wipe(Vec::new())).await;
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 0);
    client.request_ok(SupervisorRequest::Start).await;
    wait_until("both files are rewritten", async || {
        supervisor.log().ends_with(&expected_output("twotwo"))
    })
    .await;

    // If a file cannot be written, the error names it and nothing starts.
    client.request_ok(SupervisorRequest::Kill).await;
    fs::remove_file(&mounted).unwrap();
    let error = client.request(SupervisorRequest::Start).await.unwrap_err();
    assert!(
        error.code() == InfraCode::Home && error.to_string().contains("mounted"),
        "{error}"
    );
    assert_eq!(client.state().await.2, ExecutionState::Gone);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_failed_first_start_is_reported_to_a_later_client() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = spec(dir.path(), &[]);
    spec.files = vec![SpecFile {
        from: dir.path().join("none"),
        to: dir.path().join("home/file"),
        secret: false,
        write: WritePolicy::Always,
        link: false,
    }];
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    let error = client.next_error().await;
    assert_eq!((error.code().as_str(), error.node()), ("infra/home", Some("n-0")));
    assert_eq!(client.state().await.2, ExecutionState::Gone);
}

#[test]
fn install_copies_the_binary_and_its_libraries() {
    let dir = tempfile::tempdir().unwrap();
    let (bin, to) = (dir.path().join("bin"), dir.path().join("install"));
    fs::create_dir_all(bin.join("lib")).unwrap();
    // A copy written by this process could still be open in a child that another test has forked (ETXTBSY).
    let copied = Command::new("cp").arg(exe()).arg(bin.join("trialnet")).status();
    assert!(copied.unwrap().success());
    fs::write(bin.join("lib/libc.so.6"), "").unwrap();
    let status = isolate(&mut Command::new(bin.join("trialnet")), dir.path())
        .arg(INSTALL)
        .arg(&to)
        .status()
        .unwrap();
    assert!(status.success());
    assert!(to.join("lib/libc.so.6").exists());
    let runs = isolate(&mut Command::new(to.join("trialnet")), dir.path())
        .arg("--version")
        .output()
        .unwrap();
    assert!(runs.status.success());
}

#[test]
fn an_unusable_spec_is_logged_as_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let run = |text: &str| {
        let file = dir.path().join("spec.json");
        fs::write(&file, text).unwrap();
        let output = support::trialnet(dir.path())
            .args(SUPERVISE)
            .arg(&file)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(125));
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(run("{}").contains("missing field"));
    let mut other = spec(dir.path(), &[]);
    other.protocol = VERSION + 1;
    assert!(run(&serde_json::to_string(&other).unwrap()).contains(&format!("version {VERSION}")));
    // The error names a port that is in use.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut spec = spec(dir.path(), &[]);
    spec.control = taken.local_addr().unwrap().port();
    let stderr = run(&serde_json::to_string(&spec).unwrap());
    assert!(stderr.contains(&format!("127.0.0.1:{}", spec.control)), "{stderr}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_supervisor_works_as_pid_1_of_a_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let unshare = || {
        let mut command = Command::new(support::require_binary("unshare"));
        command.args(["--pid", "--fork", "--mount-proc", "--kill-child", "--"]);
        command
    };
    let allowed = unshare().arg("true").output().unwrap();
    assert!(
        allowed.status.success(),
        "this test needs root to create a PID namespace: {allowed:?}"
    );
    let mut command = unshare();
    isolate(&mut command, dir.path()).arg(exe());
    let script = "sleep 1000 & setsid sleep 1000 & echo $$ $PPID; trap 'exit 4' TERM; while true; do sleep 0.02; done";
    let mut supervisor = Supervisor::start_with(command, dir.path(), shell_spec(dir.path(), script));
    let mut client = supervisor.connect(0).await;
    let (_, _, pid) = client.expect_started().await;
    wait_until("the script's output", async || {
        supervisor.log().ends_with(&format!("\n{pid} 1\n"))
    })
    .await;
    assert_eq!(client.state().await, (Some(pid), 1, ExecutionState::Running));
    client.request_ok(SupervisorRequest::Kill).await;
    assert_eq!(
        (client.state().await.2, supervisor.process_count()),
        (ExecutionState::Gone, 0)
    );
    client.request_ok(SupervisorRequest::Start).await;
    wait_until("the script has started", async || {
        supervisor.log().ends_with(" 1\n") && supervisor.process_count() >= 3
    })
    .await;

    // Send SIGTERM to PID 1 itself, which is a descendant of `unshare`.
    let first = process_table::descendants(supervisor.child.id())
        .into_iter()
        .find(|pid| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status
                .lines()
                .any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
        })
        .unwrap();
    process_table::signal(first, Signal::SIGTERM);
    assert_eq!(supervisor.wait_for_exit().await.code(), Some(4));
    assert_eq!(supervisor.process_count(), 0);
}
