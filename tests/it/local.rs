//! The local backend with real processes, a local supervisor and real signals. The nodes are `trialnet testnode`.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests may panic and print measurements"
)]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc;
use trialnet_agent::registry::RunEntry;
use trialnet_agent::{process_table, registry};
use trialnet_engine::backend::{Deployer, LinkState, Links, Nodes, ProcessOp, Teardown};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::Ms;
use trialnet_model::error::InfraError;
use trialnet_model::link::{DATAGRAM_HEADERS, LinkId, LinkShape, PacketShape, ProbeBurst};
use trialnet_model::process::RunState;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::spec::{
    Addresses, Component, File, Job, NodeRequest, NodeSpec, Placement, Port, Program, WritePolicy,
};
use trialnet_model::volume::Damage;

use crate::support::{LAUNCHER, exe};

/// Hang guard, far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Ms = Ms(400);
const NO_GRACE: Teardown = Teardown {
    grace: Ms(0),
    keep_homes: false,
};

/// A network of test nodes.
struct Net {
    local: Local,
    records: mpsc::UnboundedReceiver<Record>,
    addresses: Addresses,
    links: Vec<LinkId>,
    run: String,
    dir: PathBuf,
}

/// The configuration of a test network.
#[derive(Default)]
struct NetConfig {
    nodes: usize,
    /// Links as (dialer, listener) node indices.
    links: Vec<(usize, usize)>,
    /// Extra arguments, by node index.
    args: BTreeMap<usize, Vec<&'static str>>,
    lease: Option<Ms>,
}

fn name(index: usize) -> String {
    format!("n-{index}")
}

fn run_id(dir: &Path) -> String {
    // The directory is unique, so the ID derived from it is too.
    let id: String = dir
        .to_str()
        .unwrap()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    id.trim_matches('-').to_owned()
}

fn node_request(index: usize) -> NodeRequest {
    NodeRequest {
        node: name(index),
        ports: vec![Port::new("p2p", 26_656)],
        volumes: vec!["data".to_owned()],
    }
}

fn link(from: usize, to: usize) -> LinkId {
    LinkId {
        from: name(from),
        to: name(to),
        port: "p2p".to_owned(),
    }
}

fn component(args: Vec<String>) -> Component {
    Component {
        name: "node".to_owned(),
        program: Program::Trialnet,
        version: "test".to_owned(),
        args,
        env: BTreeMap::new(),
        ports: vec!["p2p".to_owned()],
        files: Vec::new(),
        user: None,
        resources: trialnet_model::Resources::default(),
    }
}

impl Net {
    /// Starts a network in `dir`, which also holds this test's own registry.
    async fn up(dir: &Path, config: NetConfig) -> Self {
        Self::try_up(dir, config).await.unwrap()
    }

    async fn try_up(dir: &Path, config: NetConfig) -> Result<Self, InfraError> {
        let NetConfig {
            nodes,
            links,
            args,
            lease,
        } = config;
        let mut options = LocalOptions::new(exe(), dir.join("run"), run_id(dir));
        options.state_dir = Some(dir.join("state"));
        // Nothing renews the lease in these tests, so by default it outlasts them.
        options.lease = lease.unwrap_or(Ms::secs(3600));
        let run = options.run_id.clone();
        let (tx, records) = mpsc::unbounded_channel();
        let local = Local::new(options, tx);
        let requests: Vec<_> = (0..nodes).map(node_request).collect();
        let links: Vec<_> = links.into_iter().map(|(from, to)| link(from, to)).collect();
        let addresses = local.reserve(&requests, &links).await?;
        let specs: Vec<_> = (0..nodes)
            .map(|index| {
                let own = addresses.nodes[&name(index)].clone();
                let mut all = vec![
                    "testnode".to_owned(),
                    "--listen".to_owned(),
                    format!("{}:{}", own.ip, own.ports["p2p"]),
                ];
                let dials = addresses.links.iter().filter(|(link, _)| link.from == name(index));
                all.extend(dials.map(|(_, address)| format!("--dial={address}")));
                all.extend(args.get(&index).into_iter().flatten().map(|arg| (*arg).to_owned()));
                NodeSpec {
                    name: name(index),
                    placement: Placement::default(),
                    components: vec![component(all)],
                    volumes: vec!["data".to_owned()],
                    started: true,
                }
            })
            .collect();
        local.apply(&specs).await?;
        Ok(Self {
            local,
            records,
            addresses,
            links,
            run,
            dir: dir.to_path_buf(),
        })
    }

    async fn run_state(&self, index: usize) -> RunState {
        self.local.state(&name(index)).await.unwrap().components[0].run
    }

    async fn generation(&self, index: usize) -> u32 {
        self.local.state(&name(index)).await.unwrap().components[0].generation
    }

    /// Waits for the first record that the closure maps to `Some`.
    async fn wait_for_record<T>(&mut self, what: &str, mut select: impl FnMut(Record) -> Option<T>) -> T {
        let mut observed = Vec::new();
        let found = tokio::time::timeout(TIMEOUT, async {
            while let Some(record) = self.records.recv().await {
                observed.push(format!("{record:?}"));
                if let Some(found) = select(record) {
                    return found;
                }
            }
            panic!("{what}: the record channel closed; received: {observed:#?}")
        });
        found
            .await
            .unwrap_or_else(|_| panic!("{what}: no such record within {TIMEOUT:?}"))
    }

    async fn wait_for_error(&mut self, code: &str) -> String {
        self.wait_for_record(code, |record| match record {
            Record::InfraError {
                code: actual, observed, ..
            } if actual == code => Some(observed),
            _ => None,
        })
        .await
    }

    async fn is_link_up(&self, index: usize) -> bool {
        let observed = self
            .local
            .probe_links(&self.links[index..=index], PROBE_TIMEOUT.into())
            .await
            .unwrap();
        observed[0].first_byte.is_some()
    }

    async fn wait_for_link(&self, index: usize) {
        wait_until("the link is up", async || self.is_link_up(index).await).await;
    }

    async fn cut(&self, indices: &[usize]) {
        let shapes: Vec<_> = indices
            .iter()
            .map(|&index| LinkShape {
                link: self.links[index].clone(),
                cut: true,
                latency: Ms(0),
                jitter: Ms(0),
                drops: false,
            })
            .collect();
        self.set_links(&shapes, &[]).await.unwrap();
    }

    async fn set_links(&self, shapes: &[LinkShape], packets: &[PacketShape]) -> Result<(), InfraError> {
        let (shapes, packets) = (shapes.to_vec(), packets.to_vec());
        self.local.set_links(&LinkState { shapes, packets }).await
    }

    fn entry(&self) -> RunEntry {
        registry::list_runs_in(&self.dir.join("state"))
            .into_iter()
            .find(|entry| entry.run == self.run)
            .unwrap()
    }

    fn log(&self, index: usize) -> String {
        String::from_utf8_lossy(&std::fs::read(self.local.log(&name(index), "node")).unwrap()).into_owned()
    }

    async fn down(self) {
        let left = self.local.destroy(NO_GRACE).await;
        assert_eq!(left, [""; 0]);
        assert_gone(&self.run, &self.dir).await;
    }
}

async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "{what}: timed out after {TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the run has no processes, node homes or registry entry left.
async fn assert_gone(run: &str, dir: &Path) {
    wait_until(&format!("no process of {run}"), async || {
        process_table::pids_of_run(run).is_empty()
    })
    .await;
    wait_until("no node homes", async || !dir.join("run/homes").exists()).await;
    wait_until("no entry", async || {
        registry::list_runs_in(&dir.join("state")).is_empty()
    })
    .await;
}

fn send_signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn nodes_are_killed_stopped_paused_and_started() {
    let dir = tempfile::tempdir().unwrap();
    let mut net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 2,
            ..NetConfig::default()
        },
    )
    .await;
    let ops = net.local.ops();
    assert_eq!(net.run_state(0).await, RunState::Running);
    assert_eq!(
        ops.nodes
            .control("n-0", ProcessOp::Start)
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/node-running"
    );

    ops.nodes.control("n-0", ProcessOp::Kill(None)).await.unwrap();
    assert_eq!(net.run_state(0).await, RunState::Gone);
    assert_eq!(net.run_state(1).await, RunState::Running);
    let exited = net.wait_for_record("the exit", |record| match record {
        Record::Node {
            node,
            event:
                NodeEvent::Exited {
                    signal,
                    requested,
                    generation,
                    ..
                },
        } => Some((node, signal, requested, generation)),
        _ => None,
    });
    assert_eq!(exited.await, ("n-0".to_owned(), Some(9), true, 1));
    ops.nodes.control("n-0", ProcessOp::Kill(None)).await.unwrap();
    assert_eq!(
        ops.nodes
            .control("n-0", ProcessOp::Pause)
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/node-down"
    );

    // A restart reuses the address immediately and increments the generation.
    ops.nodes.control("n-0", ProcessOp::Start).await.unwrap();
    assert_eq!(
        (net.run_state(0).await, net.generation(0).await),
        (RunState::Running, 2)
    );
    let address = ops.nodes.endpoint("n-0", "p2p").unwrap().address;
    wait_until("the node accepts connections again", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;

    ops.nodes.control("n-0", ProcessOp::Pause).await.unwrap();
    wait_until("the node is paused", async || {
        net.run_state(0).await == RunState::Paused
    })
    .await;
    ops.nodes.control("n-0", ProcessOp::Resume).await.unwrap();
    wait_until("the node is running", async || {
        net.run_state(0).await == RunState::Running
    })
    .await;

    // `stop` resumes a paused node, so that it can exit gracefully.
    ops.nodes.control("n-0", ProcessOp::Pause).await.unwrap();
    ops.nodes
        .control("n-0", ProcessOp::Stop(Ms(TIMEOUT.as_millis().try_into().unwrap())))
        .await
        .unwrap();
    assert_eq!(net.run_state(0).await, RunState::Gone);
    let log = net.log(0);
    assert!(
        log.contains("generation 1 ===") && log.contains("generation 2 ===\nended politely\n"),
        "{log}"
    );
    assert_eq!(
        ops.nodes
            .control("unknown", ProcessOp::Kill(None))
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/io"
    );
    net.down().await;
}

/// Returns the arguments of a test node that listens on a free port.
fn listen_args() -> Vec<String> {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    vec![
        "testnode".to_owned(),
        "--listen".to_owned(),
        format!("127.0.0.1:{port}"),
    ]
}

/// Deploys a node with two components, a volume and one file for each write mode.
async fn deploy_two_components(net: &Net) {
    let file = |path: &str, write| File {
        volume: "data".to_owned(),
        path: path.into(),
        content: b"fresh".to_vec(),
        secret: false,
        write,
    };
    let mut app = component(listen_args());
    "app".clone_into(&mut app.name);
    app.files = vec![
        file("once", WritePolicy::Once),
        file("always", WritePolicy::Always),
        file("absent", WritePolicy::Absent),
    ];
    let mut core = component(listen_args());
    "core".clone_into(&mut core.name);
    let spec = NodeSpec {
        name: "two".to_owned(),
        placement: Placement::default(),
        components: vec![app, core],
        volumes: vec!["data".to_owned()],
        started: true,
    };
    net.local.apply(&[spec]).await.unwrap();
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn restarting_one_component_leaves_the_other_running() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), NetConfig::default()).await;
    deploy_two_components(&net).await;
    let ops = net.local.ops();
    let states = async || {
        let components = net.local.state("two").await.unwrap().components;
        let state = |component: trialnet_model::process::ComponentState| (component.run, component.generation);
        components.into_iter().map(state).collect::<Vec<_>>()
    };
    let socket = dir.path().join("run/homes/two/data/absent");
    std::fs::write(&socket, "of the app that runs").unwrap();
    ops.nodes.control("two", ProcessOp::Kill(Some("core"))).await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 1), (RunState::Gone, 1)]);
    ops.nodes.control("two", ProcessOp::Start).await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 1), (RunState::Running, 2)]);
    assert!(socket.exists(), "the files of a running component must not change");
    ops.nodes.control("two", ProcessOp::Kill(Some("app"))).await.unwrap();
    ops.nodes.control("two", ProcessOp::Kill(Some("app"))).await.unwrap();
    assert_eq!(
        ops.volumes().unwrap().wipe("two").await.unwrap_err().code().as_str(),
        "infra/node-running"
    );
    ops.nodes.control("two", ProcessOp::Start).await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 2), (RunState::Running, 2)]);
    assert!(
        !socket.exists(),
        "stale files of a killed component must be removed before it restarts"
    );
    assert_eq!(
        ops.nodes
            .control("two", ProcessOp::Start)
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/node-running"
    );
    assert_eq!(
        ops.nodes
            .control("two", ProcessOp::Kill(Some("none")))
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/io"
    );
    ops.nodes.control("two", ProcessOp::Kill(None)).await.unwrap();
    assert_eq!(states().await, [(RunState::Gone, 2), (RunState::Gone, 2)]);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_wipe_empties_the_volumes_of_a_node_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), NetConfig::default()).await;
    deploy_two_components(&net).await;
    let ops = net.local.ops();
    let data = dir.path().join("run/homes/two/data");
    std::fs::write(data.join("once"), "changed").unwrap();
    std::fs::write(data.join("blocks"), "many").unwrap();
    assert_eq!(
        ops.volumes().unwrap().wipe("two").await.unwrap_err().code().as_str(),
        "infra/node-running"
    );
    ops.nodes.control("two", ProcessOp::Kill(None)).await.unwrap();
    ops.nodes.control("two", ProcessOp::Start).await.unwrap();
    assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "changed");
    ops.nodes.control("two", ProcessOp::Kill(None)).await.unwrap();
    ops.volumes().unwrap().wipe("two").await.unwrap();
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
    ops.nodes.control("two", ProcessOp::Start).await.unwrap();
    assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "fresh");
    assert!(!data.join("blocks").exists());
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn corrupting_files_of_a_stopped_node_changes_their_digests() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), NetConfig::default()).await;
    deploy_two_components(&net).await;
    let ops = net.local.ops();
    let path = dir.path().join("run/homes/two/data/blocks");
    std::fs::write(&path, "one two three").unwrap();
    let digests = async || ops.volumes().unwrap().digests("two", "bl*").await.unwrap();
    let before = digests().await;
    assert_eq!(
        (before.len(), before[0].file.as_str(), before[0].size),
        (1, "blocks", 13)
    );
    let damages = [Damage {
        file: "blocks".to_owned(),
        sha256: before[0].sha256.clone(),
        offsets: vec![4],
    }];
    assert_eq!(
        ops.volumes()
            .unwrap()
            .corrupt("two", &damages)
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/node-running"
    );
    ops.nodes.control("two", ProcessOp::Kill(None)).await.unwrap();
    ops.volumes().unwrap().corrupt("two", &damages).await.unwrap();
    ops.volumes().unwrap().corrupt("two", &damages).await.unwrap();
    let mut damaged = b"one two three".to_vec();
    damaged[4] = !damaged[4];
    assert_eq!(std::fs::read(&path).unwrap(), damaged, "corruption must be idempotent");
    assert_ne!(digests().await[0].sha256, before[0].sha256);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_node_that_ignores_sigterm_is_killed_after_the_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(0, vec!["--stubborn", "--escape"])]);
    let net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 1,
            args,
            ..NetConfig::default()
        },
    )
    .await;
    wait_until("the escaped child", async || {
        process_table::pids_of_run(&net.run).len() == 2
    })
    .await;
    let address = net.local.endpoint("n-0", "p2p").unwrap().address;
    wait_until("the node accepts connections", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    let start = Instant::now();
    net.local.control("n-0", ProcessOp::Stop(Ms(150))).await.unwrap();
    assert!(start.elapsed() >= Duration::from_millis(150));
    assert_eq!(net.run_state(0).await, RunState::Gone);
    // This includes the child that left the process group and the session.
    wait_until("no process", async || process_table::pids_of_run(&net.run).is_empty()).await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn every_process_under_a_launcher_gets_the_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), NetConfig::default()).await;
    let launcher = Component {
        program: Program::Chain {
            binary: Some("sh".to_owned()),
            image: None,
            program: "sh".to_owned(),
            hint: String::new(),
            table: String::new(),
            unset_env: Vec::new(),
        },
        ..component(vec!["-c".to_owned(), LAUNCHER.to_owned()])
    };
    let spec = NodeSpec {
        name: name(0),
        placement: Placement::default(),
        components: vec![launcher],
        volumes: Vec::new(),
        started: true,
    };
    net.local.apply(&[spec]).await.unwrap();
    let count = |text: &str| net.log(0).matches(text).count();
    wait_until("the children", async || count("listening") == 2).await;
    net.local.control("n-0", ProcessOp::Stop(Ms::secs(30))).await.unwrap();
    assert_eq!(count("closed"), 2, "stop");

    net.local.control("n-0", ProcessOp::Start).await.unwrap();
    wait_until("the children", async || count("listening") == 4).await;
    let graceful = Teardown {
        grace: Ms::secs(30),
        keep_homes: false,
    };
    assert_eq!(net.local.destroy(graceful).await, [""; 0]);
    assert_eq!(count("closed"), 4, "teardown");
    assert_gone(&net.run, &net.dir).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn an_unexpected_exit_is_recorded_with_the_log_tail() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(0, vec!["--exit=7", "--spam=8388608"])]);
    let mut net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 1,
            args,
            ..NetConfig::default()
        },
    )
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
#[ignore = "starts node processes"]
async fn a_missing_binary_is_reported_before_any_node_starts() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 1,
            ..NetConfig::default()
        },
    )
    .await;
    let mut missing = component(Vec::new());
    missing.program = Program::Chain {
        binary: Some("no-such-chain".to_owned()),
        image: None,
        program: String::new(),
        hint: "fetch it".to_owned(),
        table: String::new(),
        unset_env: Vec::new(),
    };
    let spec = |name: &str, component| NodeSpec {
        name: name.to_owned(),
        placement: Placement::default(),
        components: vec![component],
        volumes: Vec::new(),
        started: true,
    };
    let specs = [
        spec("good", component(vec!["testnode".to_owned()])),
        spec("bad", missing),
    ];
    let error = net.local.apply(&specs).await.unwrap_err();
    assert_eq!(error.code().as_str(), "infra/binary-not-found");
    assert!(
        error.to_string().contains("no-such-chain") && error.to_string().contains("fetch it"),
        "{error}"
    );
    assert!(net.local.state("good").await.is_err());
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn jobs_run_to_completion_or_time_out() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 1,
            ..NetConfig::default()
        },
    )
    .await;
    let job = |script: &str, limit| Job {
        name: "make keys".to_owned(),
        program: Program::Chain {
            binary: Some("sh".to_owned()),
            image: None,
            program: String::new(),
            hint: String::new(),
            table: String::new(),
            unset_env: Vec::new(),
        },
        args: vec!["-c".to_owned(), script.to_owned()],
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
    assert_eq!(output.stdout, b"key\nnoise\n");
    // A node's job can use the node's volumes before the node is created.
    let mut own = job("pwd; ls", Ms::secs(60));
    own.node = Some("later".to_owned());
    own.volumes = vec!["home".to_owned()];
    let output = String::from_utf8(net.local.run_job(&own).await.unwrap().stdout).unwrap();
    assert!(output.ends_with("/homes/later\nhome\n"), "{output}");
    let failed = net
        .local
        .run_job(&job("echo reason >&2; exit 3", Ms::secs(60)))
        .await
        .unwrap_err();
    assert_eq!(failed.code().as_str(), "infra/job-failed");
    assert!(
        failed.to_string().contains("exit code 3; its last lines: reason"),
        "{failed}"
    );
    let late = net.local.run_job(&job("sleep 600", Ms(50))).await.unwrap_err();
    assert_eq!(late.code().as_str(), "infra/job-timeout");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_killed_supervisor_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(1, vec!["--stubborn", "--escape"])]);
    let mut net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 3,
            args,
            ..NetConfig::default()
        },
    )
    .await;
    wait_until("the escaped child", async || {
        process_table::pids_of_run(&net.run).len() == 4
    })
    .await;
    net.local.control("n-2", ProcessOp::Pause).await.unwrap();
    send_signal(net.entry().supervisor.pid, Signal::SIGKILL);
    let observed = net.wait_for_error("infra/supervisor-exited").await;
    assert!(observed.contains("SIGKILL"), "{observed}");
    assert_gone(&net.run, dir.path()).await;
    assert_eq!(
        net.local
            .control("n-0", ProcessOp::Kill(None))
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/supervisor-exited"
    );
    assert_eq!(
        net.local.renew_leases().await.unwrap_err().code().as_str(),
        "infra/supervisor-exited"
    );
    assert_eq!(net.run_state(0).await, RunState::Gone);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_supervisor_tears_down_on_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let mut net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 2,
            ..NetConfig::default()
        },
    )
    .await;
    let supervisor_pid = net.entry().supervisor.pid;
    // The local supervisor ignores the signals that a terminal sends to the whole process group.
    send_signal(supervisor_pid, Signal::SIGINT);
    send_signal(supervisor_pid, Signal::SIGHUP);
    net.local.renew_leases().await.unwrap();
    assert_eq!(net.run_state(0).await, RunState::Running);
    send_signal(supervisor_pid, Signal::SIGTERM);
    net.wait_for_error("infra/supervisor-exited").await;
    assert_gone(&net.run, dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_cut_blocks_open_and_new_connections_until_reverted() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 3,
            links: vec![(0, 1), (1, 2)],
            ..NetConfig::default()
        },
    )
    .await;
    wait_until("the nodes have exchanged bytes", async || {
        let observed = net.local.probe_links(&net.links, PROBE_TIMEOUT.into()).await.unwrap();
        let has_traffic = |open: &BTreeMap<u16, u64>| open.values().any(|&bytes| bytes > 0);
        observed
            .iter()
            .all(|link| link.first_byte.is_some() && link.open.as_ref().is_none_or(has_traffic))
    })
    .await;
    net.cut(&[0]).await;
    let before = net.local.probe_links(&net.links, PROBE_TIMEOUT.into()).await.unwrap();
    let after = net.local.probe_links(&net.links, PROBE_TIMEOUT.into()).await.unwrap();
    assert_eq!((before[0].first_byte, after[0].first_byte), (None, None));
    net.wait_for_link(1).await;
    if let (Some(cut_then), Some(cut_now)) = (&before[0].open, &after[0].open) {
        // Only the node's own connection counts, not those of the probes.
        assert_eq!(cut_now.len(), 1);
        assert_eq!(cut_then, cut_now);
        let then = before[1].open.as_ref().unwrap();
        wait_until("bytes move on the other link", async || {
            let now = net
                .local
                .probe_links(&net.links[1..], PROBE_TIMEOUT.into())
                .await
                .unwrap();
            let now = now[0].open.as_ref().unwrap();
            then.keys().eq(now.keys()) && then.values().lt(now.values())
        })
        .await;
    }
    net.set_links(&[], &[]).await.unwrap();
    net.wait_for_link(0).await;
    let healed = net.local.probe_links(&net.links, PROBE_TIMEOUT.into()).await.unwrap();
    if let (Some(cut), Some(healed)) = (&after[0].open, &healed[0].open) {
        assert!(cut.keys().eq(healed.keys()), "the connection must survive the cut");
        wait_until("traffic resumes on the healed link", async || {
            net.local.probe_links(&net.links, PROBE_TIMEOUT.into()).await.unwrap()[0]
                .open
                .as_ref()
                .unwrap()
                > cut
        })
        .await;
    }
    let unknown = LinkShape {
        link: link(2, 0),
        cut: true,
        latency: Ms(0),
        jitter: Ms(0),
        drops: false,
    };
    assert_eq!(
        net.set_links(&[unknown], &[]).await.unwrap_err().code().as_str(),
        "infra/io"
    );
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_probe_measures_a_delay() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        NetConfig {
            nodes: 2,
            links: vec![(0, 1)],
            ..NetConfig::default()
        },
    )
    .await;
    net.wait_for_link(0).await;
    let slow = LinkShape {
        link: net.links[0].clone(),
        cut: false,
        latency: Ms(80),
        jitter: Ms(10),
        drops: false,
    };
    net.set_links(&[slow], &[]).await.unwrap();
    let observed = net.local.probe_links(&net.links, Ms::secs(60).into()).await.unwrap();
    assert!(
        observed[0].first_byte.unwrap() >= Ms(140),
        "a round trip of 2 × (80 ± 10) took {:?}",
        observed[0].first_byte
    );
    net.down().await;
}

/// Sends several times more than `rate` allows from one node to another for half a second. Returns the lower and upper
/// bounds of the measured throughput, in bits per second.
async fn measure_throughput(net: &Net, (from, to): (usize, usize), rate: u64) -> (u64, u64) {
    let burst = ProbeBurst {
        count: u32::try_from(4 * rate / 8 / 1000).unwrap(),
        size: 1000 - DATAGRAM_HEADERS,
        spread: Some(Ms(500)),
    };
    let observed = net.local.probe_packets(&[(name(from), name(to))], burst).await.unwrap();
    let bits = u64::from(observed[0].received) * 8 * 1000 * 1000;
    (bits / observed[0].counted.0.max(1), bits / observed[0].took.0.max(1))
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn a_rate_limit_throttles_one_direction_until_reverted() {
    const RATE: u64 = 8_000_000;
    let dir = tempfile::tempdir().unwrap();
    let config = NetConfig {
        nodes: 3,
        links: vec![(0, 1), (1, 2)],
        ..NetConfig::default()
    };
    let net = Net::up(dir.path(), config).await;
    net.wait_for_link(0).await;
    net.wait_for_link(1).await;
    // Throughput never exceeds the limit, and is close to it whenever the proxies get enough CPU.
    let assert_throttled = async |pair| {
        wait_until("throughput is close to the limit", async || {
            let (min, max) = measure_throughput(&net, pair, RATE).await;
            assert!(min <= RATE * 11 / 10, "measured {min} bit/s with a limit of {RATE}");
            max >= RATE * 7 / 10
        })
        .await;
    };
    let assert_unthrottled = async |pair| {
        let free = async || measure_throughput(&net, pair, RATE).await.0 > RATE * 3 / 2;
        wait_until("throughput exceeds the limit", free).await;
    };
    assert_unthrottled((0, 1)).await;
    let rate_limit = |from, to| PacketShape {
        from: name(from),
        to: name(to),
        loss: 0.0,
        rate: Some(RATE),
    };
    // The limit applies regardless of which node dialed.
    let limits = [rate_limit(0, 1), rate_limit(2, 1)];
    net.set_links(&[], &limits).await.unwrap();
    for (pair, throttled) in [((0, 1), true), ((1, 0), false), ((2, 1), true), ((1, 2), false)] {
        if throttled {
            assert_throttled(pair).await
        } else {
            assert_unthrottled(pair).await
        }
    }
    // Adding and removing a delay on the same link does not affect the limit.
    let slow = LinkShape {
        link: net.links[0].clone(),
        cut: false,
        latency: Ms(100),
        jitter: Ms(20),
        drops: false,
    };
    net.set_links(&[slow], &limits).await.unwrap();
    assert_throttled((0, 1)).await;
    let observed = net.local.probe_links(&net.links, Ms::secs(60).into()).await.unwrap();
    assert!(observed[0].first_byte.unwrap() >= Ms(160), "{observed:?}");
    net.set_links(&[], &limits).await.unwrap();
    assert_throttled((0, 1)).await;
    net.set_links(&[], &[]).await.unwrap();
    assert_unthrottled((0, 1)).await;

    let lossy = PacketShape {
        loss: 0.5,
        ..rate_limit(0, 1)
    };
    assert_eq!(
        net.set_links(&[], &[lossy]).await.unwrap_err().code().as_str(),
        "infra/unsupported"
    );
    assert_eq!(
        net.set_links(&[], &[rate_limit(0, 2)])
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/io"
    );
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn concurrent_runs_share_no_address() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config = || NetConfig {
        nodes: 2,
        links: vec![(0, 1)],
        ..NetConfig::default()
    };
    let (one, two) = tokio::join!(Net::up(one.path(), config()), Net::up(two.path(), config()));
    let all = |net: &Net| {
        let own = (0..2).map(|index| net.local.endpoint(&name(index), "p2p").unwrap().address);
        own.chain(net.addresses.links.values().copied()).collect::<Vec<_>>()
    };
    assert!(all(&one).iter().all(|address| !all(&two).contains(address)));
    one.wait_for_link(0).await;
    two.wait_for_link(0).await;
    one.down().await;
    assert_eq!(two.run_state(0).await, RunState::Running);
    two.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn faults_revert_when_the_lease_expires() {
    let dir = tempfile::tempdir().unwrap();
    let config = NetConfig {
        nodes: 3,
        links: vec![(0, 1)],
        lease: Some(Ms::secs(4)),
        ..NetConfig::default()
    };
    let mut net = Net::up(dir.path(), config).await;
    net.wait_for_link(0).await;
    net.local.control("n-1", ProcessOp::Kill(None)).await.unwrap();
    net.local.control("n-1", ProcessOp::Start).await.unwrap();
    net.local.control("n-2", ProcessOp::Kill(None)).await.unwrap();
    net.cut(&[0]).await;
    let mut renewed = Instant::now();
    net.local.control("n-0", ProcessOp::Pause).await.unwrap();
    wait_until("the node is paused", async || {
        net.run_state(0).await == RunState::Paused
    })
    .await;
    // Faults stay active for longer than the lease while it is renewed.
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(5) {
        let renewing = Instant::now();
        net.local.renew_leases().await.unwrap();
        let state = net.run_state(0).await;
        if renewed.elapsed() >= Duration::from_secs(4) {
            // The host starved this test for a whole lease period, so the lease may have expired.
            break;
        }
        assert_eq!(state, RunState::Paused);
        renewed = renewing;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let observed = net.wait_for_error("infra/lease-lost").await;
    assert!(
        observed.contains("cleared 1 link") && observed.contains("resumed: n-0; restarted: n-2"),
        "{observed}"
    );
    wait_until("the paused node is running", async || {
        net.run_state(0).await == RunState::Running
    })
    .await;
    net.wait_for_link(0).await;
    wait_until("the killed node is running", async || {
        net.run_state(2).await == RunState::Running
    })
    .await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn lease_expiry_restarts_a_killed_component_and_its_exited_sibling() {
    let dir = tempfile::tempdir().unwrap();
    let config = NetConfig {
        lease: Some(Ms(1500)),
        ..NetConfig::default()
    };
    let mut net = Net::up(dir.path(), config).await;
    deploy_two_components(&net).await;
    net.local.control("two", ProcessOp::Kill(Some("core"))).await.unwrap();
    let app = net.local.state("two").await.unwrap().components[0].pid.unwrap();
    crate::killed::send_signal(u64::from(app), nix::sys::signal::Signal::SIGKILL);
    let observed = net.wait_for_error("infra/lease-lost").await;
    assert!(observed.contains("restarted: two"), "{observed}");
    wait_until("both are up again", async || {
        let components = net.local.state("two").await.unwrap().components;
        let up = |component: &trialnet_model::process::ComponentState| {
            (component.run, component.generation) == (RunState::Running, 2)
        };
        components.iter().all(up)
    })
    .await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn teardown_is_safe_at_any_time_and_can_keep_homes() {
    let dir = tempfile::tempdir().unwrap();
    let (tx, _records) = mpsc::unbounded_channel();
    let mut options = LocalOptions::new(exe(), dir.path().join("none"), run_id(dir.path()));
    options.state_dir = Some(dir.path().join("state"));
    let before = Local::new(options, tx);
    assert!(before.destroy(NO_GRACE).await.is_empty());
    assert_eq!(
        before
            .reserve(&[node_request(0)], &[])
            .await
            .unwrap_err()
            .code()
            .as_str(),
        "infra/supervisor-setup"
    );

    let config = NetConfig {
        nodes: 2,
        ..NetConfig::default()
    };
    let net = Net::up(dir.path(), config).await;
    let address = net.local.endpoint("n-1", "p2p").unwrap().address;
    wait_until("the node accepts connections", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    net.local.control("n-1", ProcessOp::Pause).await.unwrap();
    let left = net
        .local
        .destroy(Teardown {
            grace: Ms::secs(60),
            keep_homes: true,
        })
        .await;
    assert!(left.is_empty(), "{left:?}");
    assert!(dir.path().join("run/homes/n-0/data").exists());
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
    let dir = tempfile::tempdir().unwrap();
    let config = NetConfig {
        nodes: 2,
        args: BTreeMap::from([(0, vec!["--stubborn", "--escape"])]),
        ..NetConfig::default()
    };
    let net = Net::up(dir.path(), config).await;
    wait_until("the escaped child", async || {
        process_table::pids_of_run(&net.run).len() == 3
    })
    .await;
    net.local.control("n-1", ProcessOp::Pause).await.unwrap();
    let run = net.run.clone();
    drop(net);
    assert_gone(&run, dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes; slow"]
async fn a_hundred_nodes_with_a_thousand_links_start_and_tear_down() {
    let dir = tempfile::tempdir().unwrap();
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
    let net = Net::up(dir.path(), config).await;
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
