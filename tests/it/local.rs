//! The local backend with real processes, a guard and real signals; the nodes are `trialnet testnode`.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a test may panic, and measures")]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::mpsc;
use trialnet_agent::registry::RunEntry;
use trialnet_agent::{registry, table};
use trialnet_engine::backend::{Deployer, NodeOps, Teardown};
use trialnet_local::{Local, LocalOptions};
use trialnet_model::Ms;
use trialnet_model::error::Trouble;
use trialnet_model::link::{DATAGRAM_HEADERS, LinkId, LinkShape, PacketShape, Volley};
use trialnet_model::process::RunState;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::spec::{Addresses, Component, File, Job, NodeSpec, Place, Port, Program, Wanted, Write};
use trialnet_model::volume::Damage;

use crate::support::{LAUNCHER, exe};

/// Far more than anything here takes; a test that waits this long has failed.
const LIMIT: Duration = Duration::from_secs(60);
const PROBE: Ms = Ms(400);
const AT_ONCE: Teardown = Teardown {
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

/// What a test wants.
#[derive(Default)]
struct Wish {
    nodes: usize,
    /// Pairs of indices: who dials whom.
    links: Vec<(usize, usize)>,
    /// Further arguments of each node.
    args: BTreeMap<usize, Vec<&'static str>>,
    lease: Option<Ms>,
}

fn name(index: usize) -> String {
    format!("n-{index}")
}

fn run_id(dir: &Path) -> String {
    // The folder is unique, and so is the id made of it.
    let id: String = dir
        .to_str()
        .unwrap()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    id.trim_matches('-').to_owned()
}

fn wanted(index: usize) -> Wanted {
    Wanted {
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
    /// Brings a network up in `dir`, which also holds the registry of this test alone.
    async fn up(dir: &Path, wish: Wish) -> Self {
        Self::try_up(dir, wish).await.unwrap()
    }

    async fn try_up(dir: &Path, wish: Wish) -> Result<Self, Trouble> {
        let Wish {
            nodes,
            links,
            args,
            lease,
        } = wish;
        let mut options = LocalOptions::new(exe(), dir.join("run"), run_id(dir));
        options.state_dir = Some(dir.join("state"));
        // Nothing renews the lease in these tests, so by default it outlasts them.
        options.lease = lease.unwrap_or(Ms::secs(3600));
        let run = options.run_id.clone();
        let (tx, records) = mpsc::unbounded_channel();
        let local = Local::new(options, tx);
        let wanted: Vec<_> = (0..nodes).map(wanted).collect();
        let links: Vec<_> = links.into_iter().map(|(from, to)| link(from, to)).collect();
        let addresses = local.reserve(&wanted, &links).await?;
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
                    place: Place::default(),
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

    /// Waits for a record that `wanted` takes.
    async fn record<T>(&mut self, what: &str, mut wanted: impl FnMut(Record) -> Option<T>) -> T {
        let mut seen = Vec::new();
        let found = tokio::time::timeout(LIMIT, async {
            while let Some(record) = self.records.recv().await {
                seen.push(format!("{record:?}"));
                if let Some(found) = wanted(record) {
                    return found;
                }
            }
            panic!("{what}: no more records; seen: {seen:#?}")
        });
        found
            .await
            .unwrap_or_else(|_| panic!("{what}: no such record within {LIMIT:?}"))
    }

    async fn trouble(&mut self, code: &str) -> String {
        self.record(code, |record| match record {
            Record::Trouble { code: its, seen, .. } if its == code => Some(seen),
            _ => None,
        })
        .await
    }

    async fn passes(&self, index: usize) -> bool {
        let seen = self
            .local
            .probe_links(&self.links[index..=index], PROBE.into())
            .await
            .unwrap();
        seen[0].first_byte.is_some()
    }

    async fn wait_passes(&self, index: usize) {
        until("the link passes", async || self.passes(index).await).await;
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
        self.local.shape(&shapes).await.unwrap();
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
        let left = self.local.destroy(AT_ONCE).await;
        assert_eq!(left, [""; 0]);
        assert_gone(&self.run, &self.dir).await;
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !condition().await {
        assert!(Instant::now() < deadline, "{what}: not within {LIMIT:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until nothing of a run is left: no process, no home, no entry.
async fn assert_gone(run: &str, dir: &Path) {
    until(&format!("no process of {run}"), async || table::of_run(run).is_empty()).await;
    until("no node homes", async || !dir.join("run/homes").exists()).await;
    until("no entry", async || {
        registry::list_runs_in(&dir.join("state")).is_empty()
    })
    .await;
}

fn end(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn nodes_are_killed_stopped_paused_and_started() {
    let dir = tempfile::tempdir().unwrap();
    let mut net = Net::up(
        dir.path(),
        Wish {
            nodes: 2,
            ..Wish::default()
        },
    )
    .await;
    let ops = net.local.ops();
    assert_eq!(net.run_state(0).await, RunState::Running);
    assert_eq!(ops.start("n-0").await.unwrap_err().code, "infra/node-runs");

    ops.kill("n-0", None).await.unwrap();
    assert_eq!(net.run_state(0).await, RunState::Gone);
    assert_eq!(net.run_state(1).await, RunState::Running);
    let exited = net.record("the exit", |record| match record {
        Record::Node {
            node,
            event:
                NodeEvent::Exited {
                    signal,
                    asked,
                    generation,
                    ..
                },
        } => Some((node, signal, asked, generation)),
        _ => None,
    });
    assert_eq!(exited.await, ("n-0".to_owned(), Some(9), true, 1));
    ops.kill("n-0", None).await.unwrap();
    assert_eq!(ops.pause("n-0").await.unwrap_err().code, "infra/node-down");

    // The same address at once, and one generation more.
    ops.start("n-0").await.unwrap();
    assert_eq!(
        (net.run_state(0).await, net.generation(0).await),
        (RunState::Running, 2)
    );
    let address = ops.endpoint("n-0", "node", "p2p").unwrap().address;
    until("it answers again", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;

    ops.pause("n-0").await.unwrap();
    until("it is halted", async || net.run_state(0).await == RunState::Paused).await;
    ops.resume("n-0").await.unwrap();
    until("it goes on", async || net.run_state(0).await == RunState::Running).await;

    // A paused node is resumed to be stopped, so that it can end politely.
    ops.pause("n-0").await.unwrap();
    ops.stop("n-0", Ms(LIMIT.as_millis().try_into().unwrap()))
        .await
        .unwrap();
    assert_eq!(net.run_state(0).await, RunState::Gone);
    let log = net.log(0);
    assert!(
        log.contains("generation 1 ===") && log.contains("generation 2 ===\nended politely\n"),
        "{log}"
    );
    assert_eq!(ops.kill("nobody", None).await.unwrap_err().code, "infra/io");
    net.down().await;
}

/// The arguments of a test node that listens at a free port.
fn listening() -> Vec<String> {
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    vec![
        "testnode".to_owned(),
        "--listen".to_owned(),
        format!("127.0.0.1:{port}"),
    ]
}

/// One node of two components, with a volume and a file of each kind.
async fn two_components(net: &Net) {
    let file = |path: &str, write| File {
        volume: "data".to_owned(),
        path: path.into(),
        content: b"fresh".to_vec(),
        secret: false,
        write,
    };
    let mut app = component(listening());
    "app".clone_into(&mut app.name);
    app.files = vec![
        file("once", Write::Once),
        file("always", Write::Always),
        file("absent", Write::Absent),
    ];
    let mut core = component(listening());
    "core".clone_into(&mut core.name);
    let spec = NodeSpec {
        name: "two".to_owned(),
        place: Place::default(),
        components: vec![app, core],
        volumes: vec!["data".to_owned()],
        started: true,
    };
    net.local.apply(&[spec]).await.unwrap();
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn one_component_is_killed_and_started_and_the_other_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), Wish::default()).await;
    two_components(&net).await;
    let ops = net.local.ops();
    let states = async || {
        let components = net.local.state("two").await.unwrap().components;
        let state = |component: trialnet_model::process::ComponentState| (component.run, component.generation);
        components.into_iter().map(state).collect::<Vec<_>>()
    };
    let socket = dir.path().join("run/homes/two/data/absent");
    std::fs::write(&socket, "of the app that runs").unwrap();
    ops.kill("two", Some("core")).await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 1), (RunState::Gone, 1)]);
    ops.start("two").await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 1), (RunState::Running, 2)]);
    assert!(socket.exists(), "the files of a component that runs are left alone");
    ops.kill("two", Some("app")).await.unwrap();
    ops.kill("two", Some("app")).await.unwrap();
    assert_eq!(ops.wipe("two").await.unwrap_err().code, "infra/node-runs");
    ops.start("two").await.unwrap();
    assert_eq!(states().await, [(RunState::Running, 2), (RunState::Running, 2)]);
    assert!(
        !socket.exists(),
        "what a killed component left is removed before its next start"
    );
    assert_eq!(ops.start("two").await.unwrap_err().code, "infra/node-runs");
    assert_eq!(ops.kill("two", Some("none")).await.unwrap_err().code, "infra/io");
    ops.kill("two", None).await.unwrap();
    assert_eq!(states().await, [(RunState::Gone, 2), (RunState::Gone, 2)]);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_wipe_empties_the_volumes_of_a_node_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), Wish::default()).await;
    two_components(&net).await;
    let ops = net.local.ops();
    let data = dir.path().join("run/homes/two/data");
    std::fs::write(data.join("once"), "changed").unwrap();
    std::fs::write(data.join("blocks"), "many").unwrap();
    assert_eq!(ops.wipe("two").await.unwrap_err().code, "infra/node-runs");
    ops.kill("two", None).await.unwrap();
    ops.start("two").await.unwrap();
    assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "changed");
    ops.kill("two", None).await.unwrap();
    ops.wipe("two").await.unwrap();
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
    ops.start("two").await.unwrap();
    assert_eq!(std::fs::read_to_string(data.join("once")).unwrap(), "fresh");
    assert!(!data.join("blocks").exists());
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn bytes_of_a_node_that_is_down_are_damaged_by_the_guard_and_seen_here() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), Wish::default()).await;
    two_components(&net).await;
    let ops = net.local.ops();
    let path = dir.path().join("run/homes/two/data/blocks");
    std::fs::write(&path, "one two three").unwrap();
    let seen = async || ops.digests("two", "bl*").await.unwrap();
    let before = seen().await;
    assert_eq!(
        (before.len(), before[0].file.as_str(), before[0].size),
        (1, "blocks", 13)
    );
    let damages = [Damage {
        file: "blocks".to_owned(),
        sha256: before[0].sha256.clone(),
        offsets: vec![4],
    }];
    assert_eq!(ops.corrupt("two", &damages).await.unwrap_err().code, "infra/node-runs");
    ops.kill("two", None).await.unwrap();
    ops.corrupt("two", &damages).await.unwrap();
    ops.corrupt("two", &damages).await.unwrap();
    let mut damaged = b"one two three".to_vec();
    damaged[4] = !damaged[4];
    assert_eq!(std::fs::read(&path).unwrap(), damaged, "once, although asked twice");
    assert_ne!(seen().await[0].sha256, before[0].sha256);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_node_that_does_not_stop_is_killed_after_the_grace() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(0, vec!["--stubborn", "--escape"])]);
    let net = Net::up(
        dir.path(),
        Wish {
            nodes: 1,
            args,
            ..Wish::default()
        },
    )
    .await;
    until("the escaped child", async || table::of_run(&net.run).len() == 2).await;
    let address = net.local.endpoint("n-0", "node", "p2p").unwrap().address;
    until("it answers", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    let began = Instant::now();
    net.local.stop("n-0", Ms(150)).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(150));
    assert_eq!(net.run_state(0).await, RunState::Gone);
    // Also the child that left the process group and the session.
    until("no process", async || table::of_run(&net.run).is_empty()).await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn every_process_under_a_launcher_gets_the_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(dir.path(), Wish::default()).await;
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
        place: Place::default(),
        components: vec![launcher],
        volumes: Vec::new(),
        started: true,
    };
    net.local.apply(&[spec]).await.unwrap();
    let count = |text: &str| net.log(0).matches(text).count();
    until("the children", async || count("listening") == 2).await;
    net.local.stop("n-0", Ms::secs(30)).await.unwrap();
    assert_eq!(count("closed"), 2, "stop");

    net.local.start("n-0").await.unwrap();
    until("the children", async || count("listening") == 4).await;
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
async fn an_exit_that_nobody_asked_for_carries_the_last_words() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(0, vec!["--exit=7", "--spam=8388608"])]);
    let mut net = Net::up(
        dir.path(),
        Wish {
            nodes: 1,
            args,
            ..Wish::default()
        },
    )
    .await;
    let (code, asked, tail) = net
        .record("the exit", |record| match record {
            Record::Node {
                event: NodeEvent::Exited { code, asked, tail, .. },
                ..
            } => Some((code, asked, tail)),
            _ => None,
        })
        .await;
    assert_eq!((code, asked), (Some(7), false));
    assert_eq!((tail.len(), tail.last().map(String::as_str)), (20, Some("last words")));
    // All of eight megabytes is there, although nobody read them meanwhile.
    assert!(net.log(0).len() > 8 << 20);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_missing_program_is_named_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        Wish {
            nodes: 1,
            ..Wish::default()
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
        place: Place::default(),
        components: vec![component],
        volumes: Vec::new(),
        started: true,
    };
    let specs = [
        spec("good", component(vec!["testnode".to_owned()])),
        spec("bad", missing),
    ];
    let trouble = net.local.apply(&specs).await.unwrap_err();
    assert_eq!(trouble.code, "infra/program-missing");
    assert!(
        trouble.seen.contains("no-such-chain") && trouble.seen.contains("fetch it"),
        "{trouble}"
    );
    assert!(net.local.state("good").await.is_err());
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn jobs_run_to_their_end_or_their_limit() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        Wish {
            nodes: 1,
            ..Wish::default()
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
        limit,
        node: None,
        volumes: Vec::new(),
    };
    let output = net
        .local
        .run_job(&job("echo $WORD; echo noise >&2", Ms::secs(60)))
        .await
        .unwrap();
    assert_eq!(output.stdout, b"key\nnoise\n");
    // A job of a node finds the node's volumes, before the node is made.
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
    assert_eq!(failed.code, "infra/job-failed");
    assert!(failed.seen.contains("exit code 3: reason"), "{failed}");
    let late = net.local.run_job(&job("sleep 600", Ms(50))).await.unwrap_err();
    assert_eq!(late.code, "infra/job-timeout");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_killed_guard_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let args = BTreeMap::from([(1, vec!["--stubborn", "--escape"])]);
    let mut net = Net::up(
        dir.path(),
        Wish {
            nodes: 3,
            args,
            ..Wish::default()
        },
    )
    .await;
    until("the escaped child", async || table::of_run(&net.run).len() == 4).await;
    net.local.pause("n-2").await.unwrap();
    end(net.entry().guard.pid, Signal::SIGKILL);
    let seen = net.trouble("infra/guard-died").await;
    assert!(seen.contains("SIGKILL"), "{seen}");
    assert_gone(&net.run, dir.path()).await;
    assert_eq!(net.local.kill("n-0", None).await.unwrap_err().code, "infra/guard-died");
    assert_eq!(net.local.renew().await.unwrap_err().code, "infra/guard-died");
    assert_eq!(net.run_state(0).await, RunState::Gone);
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_guard_that_is_asked_to_end_by_a_signal_tears_down() {
    let dir = tempfile::tempdir().unwrap();
    let mut net = Net::up(
        dir.path(),
        Wish {
            nodes: 2,
            ..Wish::default()
        },
    )
    .await;
    let guard = net.entry().guard.pid;
    // What a terminal sends to everybody is not for the guard.
    end(guard, Signal::SIGINT);
    end(guard, Signal::SIGHUP);
    net.local.renew().await.unwrap();
    assert_eq!(net.run_state(0).await, RunState::Running);
    end(guard, Signal::SIGTERM);
    net.trouble("infra/guard-died").await;
    assert_gone(&net.run, dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_cut_holds_open_and_new_connections_and_is_taken_back() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        Wish {
            nodes: 3,
            links: vec![(0, 1), (1, 2)],
            ..Wish::default()
        },
    )
    .await;
    until("the nodes have heard each other", async || {
        let seen = net.local.probe_links(&net.links, PROBE.into()).await.unwrap();
        let heard = |open: &BTreeMap<u16, u64>| open.values().any(|&bytes| bytes > 0);
        seen.iter()
            .all(|link| link.first_byte.is_some() && link.open.as_ref().is_none_or(heard))
    })
    .await;
    net.cut(&[0]).await;
    let before = net.local.probe_links(&net.links, PROBE.into()).await.unwrap();
    let after = net.local.probe_links(&net.links, PROBE.into()).await.unwrap();
    assert_eq!((before[0].first_byte, after[0].first_byte), (None, None));
    net.wait_passes(1).await;
    if let (Some(cut_then), Some(cut_now)) = (&before[0].open, &after[0].open) {
        // The node's own connection, and not those of the probes.
        assert_eq!(cut_now.len(), 1);
        assert_eq!(cut_then, cut_now);
        let then = before[1].open.as_ref().unwrap();
        until("bytes move on the other link", async || {
            let now = net.local.probe_links(&net.links[1..], PROBE.into()).await.unwrap();
            let now = now[0].open.as_ref().unwrap();
            then.keys().eq(now.keys()) && then.values().lt(now.values())
        })
        .await;
    }
    net.local.shape(&[]).await.unwrap();
    net.wait_passes(0).await;
    let healed = net.local.probe_links(&net.links, PROBE.into()).await.unwrap();
    if let (Some(cut), Some(healed)) = (&after[0].open, &healed[0].open) {
        assert!(cut.keys().eq(healed.keys()), "the connection lived through the cut");
        until("its bytes move again", async || {
            net.local.probe_links(&net.links, PROBE.into()).await.unwrap()[0]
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
    assert_eq!(net.local.shape(&[unknown]).await.unwrap_err().code, "infra/io");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_delay_is_seen_by_the_probe() {
    let dir = tempfile::tempdir().unwrap();
    let net = Net::up(
        dir.path(),
        Wish {
            nodes: 2,
            links: vec![(0, 1)],
            ..Wish::default()
        },
    )
    .await;
    net.wait_passes(0).await;
    let slow = LinkShape {
        link: net.links[0].clone(),
        cut: false,
        latency: Ms(80),
        jitter: Ms(10),
        drops: false,
    };
    net.local.shape(&[slow]).await.unwrap();
    let seen = net.local.probe_links(&net.links, Ms::secs(60).into()).await.unwrap();
    assert!(
        seen[0].first_byte.unwrap() >= Ms(140),
        "a round trip of 2 × (80 ± 10) took {:?}",
        seen[0].first_byte
    );
    net.down().await;
}

/// Sends several times as much as may pass at this rate for half a second from one node to another; the bits a second that arrived, by the longest
/// and by the shortest time that it can have taken.
async fn passes(net: &Net, (from, to): (usize, usize), rate: u64) -> (u64, u64) {
    let volley = Volley {
        count: u32::try_from(4 * rate / 8 / 1000).unwrap(),
        size: 1000 - DATAGRAM_HEADERS,
        spread: Some(Ms(500)),
    };
    let seen = net
        .local
        .probe_packets(&[(name(from), name(to))], volley)
        .await
        .unwrap();
    let bits = u64::from(seen[0].received) * 8 * 1000 * 1000;
    (bits / seen[0].counted.0.max(1), bits / seen[0].took.0.max(1))
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn what_passes_from_node_to_node_is_bound_and_free_again() {
    const RATE: u64 = 8_000_000;
    let dir = tempfile::tempdir().unwrap();
    let wish = Wish {
        nodes: 3,
        links: vec![(0, 1), (1, 2)],
        ..Wish::default()
    };
    let net = Net::up(dir.path(), wish).await;
    net.wait_passes(0).await;
    net.wait_passes(1).await;
    // Never more than is asked, however busy the machine is; and when it lets the proxies work, not much less.
    let is_bound = async |pair| {
        until("about the rate passes", async || {
            let (least, most) = passes(&net, pair, RATE).await;
            assert!(least <= RATE * 11 / 10, "{least} bits a second passed, {RATE} asked");
            most >= RATE * 7 / 10
        })
        .await;
    };
    let is_free = async |pair| {
        let free = async || passes(&net, pair, RATE).await.0 > RATE * 3 / 2;
        until("more than the rate passes", free).await;
    };
    is_free((0, 1)).await;
    let bound = |from, to| PacketShape {
        from: name(from),
        to: name(to),
        loss: 0.0,
        rate: Some(RATE),
    };
    // Whoever dialled.
    net.local.filter(&[bound(0, 1), bound(2, 1)]).await.unwrap();
    for (pair, narrow) in [((0, 1), true), ((1, 0), false), ((2, 1), true), ((1, 2), false)] {
        if narrow {
            is_bound(pair).await
        } else {
            is_free(pair).await
        }
    }
    // A delay of the same link comes and goes.
    let slow = LinkShape {
        link: net.links[0].clone(),
        cut: false,
        latency: Ms(100),
        jitter: Ms(20),
        drops: false,
    };
    net.local.shape(&[slow]).await.unwrap();
    is_bound((0, 1)).await;
    let seen = net.local.probe_links(&net.links, Ms::secs(60).into()).await.unwrap();
    assert!(seen[0].first_byte.unwrap() >= Ms(160), "{seen:?}");
    net.local.shape(&[]).await.unwrap();
    is_bound((0, 1)).await;
    net.local.filter(&[]).await.unwrap();
    is_free((0, 1)).await;

    let lossy = PacketShape {
        loss: 0.5,
        ..bound(0, 1)
    };
    assert_eq!(net.local.filter(&[lossy]).await.unwrap_err().code, "infra/not-offered");
    assert_eq!(net.local.filter(&[bound(0, 2)]).await.unwrap_err().code, "infra/io");
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn runs_side_by_side_share_no_address() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let wish = || Wish {
        nodes: 2,
        links: vec![(0, 1)],
        ..Wish::default()
    };
    let (one, two) = tokio::join!(Net::up(one.path(), wish()), Net::up(two.path(), wish()));
    let all = |net: &Net| {
        let own = (0..2).map(|index| net.local.endpoint(&name(index), "node", "p2p").unwrap().address);
        own.chain(net.addresses.links.values().copied()).collect::<Vec<_>>()
    };
    assert!(all(&one).iter().all(|address| !all(&two).contains(address)));
    one.wait_passes(0).await;
    two.wait_passes(0).await;
    one.down().await;
    assert_eq!(two.run_state(0).await, RunState::Running);
    two.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn faults_revert_when_nobody_renews_the_lease() {
    let dir = tempfile::tempdir().unwrap();
    let wish = Wish {
        nodes: 3,
        links: vec![(0, 1)],
        lease: Some(Ms::secs(4)),
        ..Wish::default()
    };
    let mut net = Net::up(dir.path(), wish).await;
    net.wait_passes(0).await;
    net.local.kill("n-1", None).await.unwrap();
    net.local.start("n-1").await.unwrap();
    net.local.kill("n-2", None).await.unwrap();
    net.cut(&[0]).await;
    let mut renewed = Instant::now();
    net.local.pause("n-0").await.unwrap();
    until("it is halted", async || net.run_state(0).await == RunState::Paused).await;
    // Renewed for longer than the lease, they stay.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(5) {
        let renewing = Instant::now();
        net.local.renew().await.unwrap();
        let state = net.run_state(0).await;
        if renewed.elapsed() >= Duration::from_secs(4) {
            // A machine that gave this test no turn for as long as the lease: nothing was promised.
            break;
        }
        assert_eq!(state, RunState::Paused);
        renewed = renewing;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let seen = net.trouble("infra/lease-lost").await;
    assert!(
        seen.contains("1 links") && seen.contains("resumed: n-0; started again: n-2"),
        "{seen}"
    );
    until("it goes on", async || net.run_state(0).await == RunState::Running).await;
    net.wait_passes(0).await;
    until("it is up again", async || net.run_state(2).await == RunState::Running).await;
    net.down().await;
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn a_component_that_ended_beside_one_that_was_killed_starts_with_it_when_the_lease_is_over() {
    let dir = tempfile::tempdir().unwrap();
    let wish = Wish {
        lease: Some(Ms(1500)),
        ..Wish::default()
    };
    let mut net = Net::up(dir.path(), wish).await;
    two_components(&net).await;
    net.local.kill("two", Some("core")).await.unwrap();
    let app = net.local.state("two").await.unwrap().components[0].pid.unwrap();
    crate::killed::signal(u64::from(app), nix::sys::signal::Signal::SIGKILL);
    let seen = net.trouble("infra/lease-lost").await;
    assert!(seen.contains("started again: two"), "{seen}");
    until("both are up again", async || {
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
async fn teardown_is_safe_at_any_moment_and_keeps_homes_if_asked() {
    let dir = tempfile::tempdir().unwrap();
    let (tx, _records) = mpsc::unbounded_channel();
    let mut options = LocalOptions::new(exe(), dir.path().join("none"), run_id(dir.path()));
    options.state_dir = Some(dir.path().join("state"));
    let before = Local::new(options, tx);
    assert!(before.destroy(AT_ONCE).await.is_empty());
    assert_eq!(
        before.reserve(&[wanted(0)], &[]).await.unwrap_err().code,
        "infra/guard-setup"
    );

    let wish = Wish {
        nodes: 2,
        ..Wish::default()
    };
    let net = Net::up(dir.path(), wish).await;
    let address = net.local.endpoint("n-1", "node", "p2p").unwrap().address;
    until("it answers", async || {
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
    net.local.pause("n-1").await.unwrap();
    let left = net
        .local
        .destroy(Teardown {
            grace: Ms::secs(60),
            keep_homes: true,
        })
        .await;
    assert!(left.is_empty(), "{left:?}");
    assert!(dir.path().join("run/homes/n-0/data").exists());
    assert!(table::of_run(&net.run).is_empty());
    assert!(
        net.log(1).ends_with("ended politely\n"),
        "it was resumed to end: {}",
        net.log(1)
    );
    net.down().await;
}

/// The guard sees the same as after a SIGKILL of trialnet: its connection closes.
#[tokio::test]
#[ignore = "starts node processes"]
async fn a_dropped_backend_is_torn_down_by_its_guard() {
    let dir = tempfile::tempdir().unwrap();
    let wish = Wish {
        nodes: 2,
        args: BTreeMap::from([(0, vec!["--stubborn", "--escape"])]),
        ..Wish::default()
    };
    let net = Net::up(dir.path(), wish).await;
    until("the escaped child", async || table::of_run(&net.run).len() == 3).await;
    net.local.pause("n-1").await.unwrap();
    let run = net.run.clone();
    drop(net);
    assert_gone(&run, dir.path()).await;
}

#[tokio::test]
#[ignore = "starts node processes; slow"]
async fn a_hundred_nodes_with_a_thousand_links_come_and_go() {
    let dir = tempfile::tempdir().unwrap();
    let links = (0..100)
        .flat_map(|from| (1..=10).map(move |step| (from, (from + step * 7) % 100)))
        .collect();
    let began = Instant::now();
    let args = (0..100).map(|index| (index, vec!["--beat=500"])).collect();
    let wish = Wish {
        nodes: 100,
        links,
        args,
        ..Wish::default()
    };
    let net = Net::up(dir.path(), wish).await;
    println!("100 nodes and 1000 links up: {:?}", began.elapsed());
    until("every link passes", async || {
        let seen = net.local.probe_links(&net.links, Ms::secs(5).into()).await.unwrap();
        seen.iter().all(|link| link.first_byte.is_some())
    })
    .await;
    println!("every link passes: {:?}", began.elapsed());
    let all: Vec<usize> = (0..1000).collect();
    let began = Instant::now();
    net.cut(&all).await;
    println!("1000 links cut: {:?}", began.elapsed());
    let seen = net.local.probe_links(&net.links[..50], PROBE.into()).await.unwrap();
    assert!(seen.iter().all(|link| link.first_byte.is_none()));
    let began = Instant::now();
    net.down().await;
    println!("gone: {:?}", began.elapsed());
}
