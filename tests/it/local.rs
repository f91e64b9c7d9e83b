//! The local backend with real processes, a local supervisor and real signals. The nodes are `trialnet testnode`.

mod commands;
mod deploy;

mod processes;
mod rate_limits;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::sync::mpsc;
use trialnet_backend::{Deployer, LinkState, Links, Nodes, ProcessOp, Teardown};
use trialnet_host::process_table;
use trialnet_host::registry;
use trialnet_host::registry::RunEntry;
use trialnet_local::{Local, LocalOptions};
use trialnet_model::StopLimits;
use trialnet_model::definition::spec::{
    Addresses, Component, File, Job, NodeRequest, NodeSpec, Port, Program, WritePolicy,
};
use trialnet_model::error::InfraError;
use trialnet_model::fault::link::{DATAGRAM_HEADERS, LinkId, LinkShape, PacketShape, ProbeBurst};
use trialnet_model::fault::volume::Damage;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::{Ms, NodeName};

use crate::support::{LAUNCHER, instrumented_exe};
use crate::wait::wait_until;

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
    /// Has the run directory and this test's own registry.
    dir: Arc<TempDir>,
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

fn name(index: usize) -> NodeName {
    format!("n-{index}").into()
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
        has_secret: false,
        resources: trialnet_model::Resources::default(),
    }
}

impl Net {
    /// Starts a network of `nodes` without links.
    async fn with_nodes(nodes: usize) -> Self {
        Self::up(NetConfig {
            nodes,
            ..NetConfig::default()
        })
        .await
    }

    async fn up(config: NetConfig) -> Self {
        let temporary = Arc::new(tempfile::tempdir().unwrap());
        let dir = temporary.path();
        let NetConfig {
            nodes,
            links,
            args,
            lease,
        } = config;
        let mut options = LocalOptions::new(instrumented_exe(), dir.join("run"), run_id(dir));
        options.state_dir = Some(dir.join("state"));
        // Nothing renews the lease in these tests, so by default it outlasts them.
        options.lease = lease.unwrap_or(Ms::secs(3600));
        let run = options.run_id.clone();
        let (tx, records) = mpsc::unbounded_channel();
        let local = Local::new(options, tx);
        let requests: Vec<_> = (0..nodes).map(node_request).collect();
        let links: Vec<_> = links.into_iter().map(|(from, to)| link(from, to)).collect();
        let addresses = local.reserve(&requests, &links).await.unwrap();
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
                    components: vec![component(all)],
                    volumes: vec!["data".to_owned()],
                    started: true,
                }
            })
            .collect();
        local.apply(&specs).await.unwrap();
        Self {
            local,
            records,
            addresses,
            links,
            run,
            dir: temporary,
        }
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    async fn run_state(&self, index: usize) -> ExecutionState {
        self.local.state(&name(index).as_str().into()).await.unwrap().components[0].run
    }

    async fn generation(&self, index: usize) -> u32 {
        self.local.state(&name(index).as_str().into()).await.unwrap().components[0].generation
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
            Record::InfraError(error) if error.code().as_str() == code => Some(error.to_string()),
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
        registry::list_runs_in(&self.path("state"))
            .into_iter()
            .find(|entry| entry.run == self.run)
            .unwrap()
    }

    fn log(&self, index: usize) -> String {
        String::from_utf8_lossy(&std::fs::read(self.local.log(&name(index).as_str().into(), "node")).unwrap())
            .into_owned()
    }

    async fn down(self) {
        let left = self.local.destroy(NO_GRACE).await;
        assert_eq!(left, [""; 0]);
        assert_gone(&self.run, self.dir.path()).await;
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

/// Returns the code of the error that an operation has ended with.
#[track_caller]
fn code_of<T>(result: Result<T, InfraError>) -> &'static str {
    result.map(drop).unwrap_err().code().as_str()
}

fn program_on_path(binary: &str, hint: &str) -> Program {
    Program::Chain {
        binary: Some(binary.to_owned()),
        download: None,
        image: None,
        program: binary.to_owned(),
        guesses: None,
        hint: hint.to_owned(),
        table: String::new(),
        unset_env: Vec::new(),
    }
}

fn send_signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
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
async fn deploy_two_components(net: &Net) -> NodeSpec {
    let file = |path: &str, write| File {
        volume: "data".to_owned(),
        path: path.into(),
        content: "fresh".into(),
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
        name: "two".into(),
        components: vec![app, core],
        volumes: vec!["data".to_owned()],
        started: true,
    };
    net.local.apply(std::slice::from_ref(&spec)).await.unwrap();
    spec
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_node_starts_in_its_first_volume() {
    let net = Net::with_nodes(0).await;
    deploy_two_components(&net).await;
    let pid = net.local.state(&"two".into()).await.unwrap().components[0].pid.unwrap();
    let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).unwrap();
    assert!(directory.ends_with("homes/two/data"), "{directory:?}");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn corrupting_files_of_a_stopped_node_changes_their_digests() {
    let net = Net::with_nodes(0).await;
    deploy_two_components(&net).await;
    let ops = net.local.ops();
    let path = net.path("run/homes/two/data/blocks");
    std::fs::write(&path, "one two three").unwrap();
    let digests = async || ops.volumes().unwrap().digests(&"two".into(), "bl*").await.unwrap();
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
        code_of(ops.volumes().unwrap().corrupt(&"two".into(), &damages).await),
        "infra/node-running"
    );
    ops.nodes.control(&"two".into(), ProcessOp::Kill(None)).await.unwrap();
    ops.volumes().unwrap().corrupt(&"two".into(), &damages).await.unwrap();
    ops.volumes().unwrap().corrupt(&"two".into(), &damages).await.unwrap();
    let mut damaged = b"one two three".to_vec();
    damaged[4] = !damaged[4];
    assert_eq!(std::fs::read(&path).unwrap(), damaged, "corruption must be idempotent");
    assert_ne!(digests().await[0].sha256, before[0].sha256);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_launcher_does_not_hide_the_exit_code_after_sigterm() {
    let mut net = Net::with_nodes(0).await;
    let script = LAUNCHER
        .replace("; exit", "; exit $CODE")
        .replace("setsid", "CODE=66 setsid");
    net.local
        .apply(&[shell_node(&format!("export CODE=0; trap : TERM; {script}"))])
        .await
        .unwrap();
    wait_until("the children", async || net.log(0).matches("listening").count() == 2).await;
    net.local
        .control(&"n-0".into(), ProcessOp::Stop(StopLimits::fixed(Ms::secs(30)), None))
        .await
        .unwrap();
    let exited = net.wait_for_record("the exit", |record| match record {
        Record::Node {
            event: NodeEvent::Exited { code, mut tail, .. },
            ..
        } => Some((code, tail.pop())),
        _ => None,
    });
    assert_eq!(exited.await, (Some(66), Some("closed".to_owned())));
    let teardown = Teardown {
        grace: Ms(0),
        keep_homes: false,
    };
    assert_eq!(net.local.destroy(teardown).await, [""; 0]);
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn only_a_node_that_writes_or_computes_outlasts_the_idle_limit() {
    let limits = StopLimits {
        idle: Ms::secs(2),
        total: Ms::secs(60),
    };
    for (work, is_progress) in [
        ("date >> db; sleep 0.1", true),
        (":", true),
        ("echo still here; sleep 0.5", false),
    ] {
        let net = Net::with_nodes(0).await;
        let flush = format!("SECONDS=0; while [ $SECONDS -lt 6 ]; do {work}; done; exit");
        let script = format!("exec bash -c 'trap \"$0\" TERM; echo listening; sleep 600 & wait' '{flush}'");
        let node = NodeSpec {
            volumes: vec!["data".to_owned()],
            ..shell_node(&script)
        };
        net.local.apply(&[node]).await.unwrap();
        wait_until("the trap", async || net.log(0).contains("listening")).await;
        let stopped = net.local.control(&"n-0".into(), ProcessOp::Stop(limits, None)).await;
        let expected = if is_progress { Ok(()) } else { Err("infra/stop-timeout") };
        assert_eq!(stopped.map_err(|error| error.code().as_str()), expected, "{work}");
        net.down().await;
    }
}

/// Returns a node that runs a shell script.
fn shell_node(script: &str) -> NodeSpec {
    let launcher = Component {
        program: program_on_path("sh", ""),
        ..component(vec!["-c".to_owned(), script.to_owned()])
    };
    NodeSpec {
        name: name(0),
        components: vec![launcher],
        volumes: Vec::new(),
        started: true,
    }
}

/// The child has an empty environment, so only the signal to its process group reaches it.
#[tokio::test]
#[ignore = "starts node processes"]
async fn teardown_shortens_the_grace_period_of_a_child_whose_launcher_has_exited() {
    let net = Net::with_nodes(0).await;
    let script = r#"env -i sh -c 'trap "" TERM; echo "child $$"; exec sleep 600' & wait"#;
    net.local.apply(&[shell_node(script)]).await.unwrap();
    let child = || -> Option<u32> { net.log(0).split_once("child ")?.1.trim().parse().ok() };
    wait_until("the child", async || child().is_some()).await;
    let child = child().unwrap();
    let launcher = process_table::group_of(child).unwrap();
    let is_alive = |pid| process_table::process_status(pid).is_some_and(|status| status.run != ExecutionState::Gone);
    let stop = ProcessOp::Stop(StopLimits::fixed(Ms::secs(300)), None);
    let node = name(0);
    tokio::select! {
        stopped = net.local.control(&node, stop) => panic!("{stopped:?}"),
        () = wait_until("the launcher exits", async || !is_alive(launcher)) => {}
    }
    let brief = Teardown {
        grace: Ms(100),
        keep_homes: false,
    };
    assert_eq!(net.local.destroy(brief).await, [""; 0]);
    wait_until("the child is killed", async || !is_alive(child)).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn the_probe_measures_a_delay() {
    let net = Net::up(NetConfig {
        nodes: 2,
        links: vec![(0, 1)],
        ..NetConfig::default()
    })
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

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn faults_revert_when_the_lease_expires() {
    let config = NetConfig {
        nodes: 3,
        links: vec![(0, 1)],
        lease: Some(Ms::secs(4)),
        ..NetConfig::default()
    };
    let mut net = Net::up(config).await;
    net.wait_for_link(0).await;
    net.local.control(&"n-1".into(), ProcessOp::Kill(None)).await.unwrap();
    net.local.control(&"n-1".into(), ProcessOp::Start).await.unwrap();
    net.local.control(&"n-2".into(), ProcessOp::Kill(None)).await.unwrap();
    net.cut(&[0]).await;
    let mut renewed = Instant::now();
    net.local.control(&"n-0".into(), ProcessOp::Pause).await.unwrap();
    wait_until("the node is paused", async || {
        net.run_state(0).await == ExecutionState::Paused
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
        assert_eq!(state, ExecutionState::Paused);
        renewed = renewing;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let observed = net.wait_for_error("infra/lease-lost").await;
    assert!(
        observed.contains("cleared 1 link") && observed.contains("resumed: n-0; restarted: n-2"),
        "{observed}"
    );
    wait_until("the paused node is running", async || {
        net.run_state(0).await == ExecutionState::Running
    })
    .await;
    net.wait_for_link(0).await;
    wait_until("the killed node is running", async || {
        net.run_state(2).await == ExecutionState::Running
    })
    .await;
    net.down().await;
}

mod gate {
    use super::*;

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn nodes_are_killed_stopped_paused_and_started() {
        let mut net = Net::with_nodes(2).await;
        let ops = net.local.ops();
        assert_eq!(net.run_state(0).await, ExecutionState::Running);
        assert_eq!(
            code_of(ops.nodes.control(&"n-0".into(), ProcessOp::Start).await),
            "infra/node-running"
        );

        ops.nodes.control(&"n-0".into(), ProcessOp::Kill(None)).await.unwrap();
        assert_eq!(net.run_state(0).await, ExecutionState::Gone);
        assert_eq!(net.run_state(1).await, ExecutionState::Running);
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
        assert_eq!(exited.await, ("n-0".into(), Some(9), true, 1));
        ops.nodes.control(&"n-0".into(), ProcessOp::Kill(None)).await.unwrap();
        assert_eq!(
            code_of(ops.nodes.control(&"n-0".into(), ProcessOp::Pause).await),
            "infra/node-down"
        );

        // A restart reuses the address immediately and increments the generation.
        ops.nodes.control(&"n-0".into(), ProcessOp::Start).await.unwrap();
        assert_eq!(
            (net.run_state(0).await, net.generation(0).await),
            (ExecutionState::Running, 2)
        );
        let address = ops.nodes.endpoint(&"n-0".into(), "p2p").unwrap().address;
        wait_until("the node accepts connections again", async || {
            tokio::net::TcpStream::connect(address).await.is_ok()
        })
        .await;

        ops.nodes.control(&"n-0".into(), ProcessOp::Pause).await.unwrap();
        wait_until("the node is paused", async || {
            net.run_state(0).await == ExecutionState::Paused
        })
        .await;
        ops.nodes.control(&"n-0".into(), ProcessOp::Resume).await.unwrap();
        wait_until("the node is running", async || {
            net.run_state(0).await == ExecutionState::Running
        })
        .await;

        // `stop` resumes a paused node, so that it can exit gracefully.
        ops.nodes.control(&"n-0".into(), ProcessOp::Pause).await.unwrap();
        ops.nodes
            .control(
                &"n-0".into(),
                ProcessOp::Stop(StopLimits::fixed(Ms(TIMEOUT.as_millis().try_into().unwrap())), None),
            )
            .await
            .unwrap();
        assert_eq!(net.run_state(0).await, ExecutionState::Gone);
        let log = net.log(0);
        assert!(
            log.contains("generation 1 ===") && log.contains("generation 2 ===\nended politely\n"),
            "{log}"
        );
        assert_eq!(
            code_of(ops.nodes.control(&"unknown".into(), ProcessOp::Kill(None)).await),
            "infra/io"
        );
        net.down().await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_node_that_ignores_sigterm_is_killed_after_the_grace_period() {
        let args = BTreeMap::from([(0, vec!["--stubborn", "--escape"])]);
        let net = Net::up(NetConfig {
            nodes: 1,
            args,
            ..NetConfig::default()
        })
        .await;
        wait_until("the escaped child", async || {
            process_table::pids_of_run(&net.run).len() == 2
        })
        .await;
        let address = net.local.endpoint(&"n-0".into(), "p2p").unwrap().address;
        wait_until("the node accepts connections", async || {
            tokio::net::TcpStream::connect(address).await.is_ok()
        })
        .await;
        let start = Instant::now();
        let stopped = net
            .local
            .control(&"n-0".into(), ProcessOp::Stop(StopLimits::fixed(Ms(150)), None))
            .await;
        assert_eq!(stopped.unwrap_err().code().as_str(), "infra/stop-timeout");
        assert!(start.elapsed() >= Duration::from_millis(150));
        assert_eq!(net.run_state(0).await, ExecutionState::Gone);
        // This includes the child that left the process group and the session.
        wait_until("no process", async || process_table::pids_of_run(&net.run).is_empty()).await;
        net.down().await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn every_process_under_a_launcher_gets_the_grace_period() {
        let net = Net::with_nodes(0).await;
        net.local.apply(&[shell_node(LAUNCHER)]).await.unwrap();
        let count = |text: &str| net.log(0).matches(text).count();
        wait_until("the children", async || count("listening") == 2).await;
        net.local
            .control(&"n-0".into(), ProcessOp::Stop(StopLimits::fixed(Ms::secs(30)), None))
            .await
            .unwrap();
        assert_eq!(count("closed"), 2, "stop");

        net.local.control(&"n-0".into(), ProcessOp::Start).await.unwrap();
        wait_until("the children", async || count("listening") == 4).await;
        let graceful = Teardown {
            grace: Ms::secs(30),
            keep_homes: false,
        };
        assert_eq!(net.local.destroy(graceful).await, [""; 0]);
        assert_eq!(count("closed"), 4, "teardown");
        assert_gone(&net.run, net.dir.path()).await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_cut_blocks_open_and_new_connections_until_reverted() {
        let net = Net::up(NetConfig {
            nodes: 3,
            links: vec![(0, 1), (1, 2)],
            ..NetConfig::default()
        })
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
        assert_eq!(code_of(net.set_links(&[unknown], &[]).await), "infra/io");
        net.down().await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_wipe_empties_the_volumes_of_a_node_that_is_down() {
        let net = Net::with_nodes(0).await;
        deploy_two_components(&net).await;
        let ops = net.local.ops();
        let data = net.path("run/homes/two/data");
        std::fs::write(data.join("once"), "changed").unwrap();
        std::fs::write(data.join("blocks"), "many").unwrap();
        assert_eq!(
            code_of(ops.volumes().unwrap().wipe(&"two".into(), &[]).await),
            "infra/node-running"
        );
        ops.nodes.control(&"two".into(), ProcessOp::Kill(None)).await.unwrap();
        ops.nodes.control(&"two".into(), ProcessOp::Start).await.unwrap();
        assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "changed");
        ops.nodes.control(&"two".into(), ProcessOp::Kill(None)).await.unwrap();
        ops.volumes().unwrap().wipe(&"two".into(), &[]).await.unwrap();
        assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
        ops.nodes.control(&"two".into(), ProcessOp::Start).await.unwrap();
        assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "fresh");
        assert!(!data.join("blocks").exists());
        net.down().await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_killed_supervisor_leaves_nothing() {
        let args = BTreeMap::from([(1, vec!["--stubborn", "--escape"])]);
        let mut net = Net::up(NetConfig {
            nodes: 3,
            args,
            ..NetConfig::default()
        })
        .await;
        wait_until("the escaped child", async || {
            process_table::pids_of_run(&net.run).len() == 4
        })
        .await;
        net.local.control(&"n-2".into(), ProcessOp::Pause).await.unwrap();
        send_signal(net.entry().supervisor.pid, Signal::SIGKILL);
        let observed = net.wait_for_error("infra/supervisor-exited").await;
        assert!(observed.contains("SIGKILL"), "{observed}");
        assert_gone(&net.run, net.dir.path()).await;
        assert_eq!(
            code_of(net.local.control(&"n-0".into(), ProcessOp::Kill(None)).await),
            "infra/supervisor-exited"
        );
        assert_eq!(code_of(net.local.renew_leases().await), "infra/supervisor-exited");
        assert_eq!(net.run_state(0).await, ExecutionState::Gone);
        net.down().await;
    }
}
