//! Supervisors as ordinary processes, with real binaries, signals and links. In a pod, a supervisor is PID 1 of its
//! container; the last test runs one as PID 1 of a PID namespace, which needs root.

mod job;
mod lease;
mod setup;
mod stress;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use trialnet_agent::net::proxy::SpecLink;
use trialnet_agent::supervise::protocol::{Event, Hello, ProcessState, Spec, SpecFile, SupervisorRequest};
use trialnet_agent::wire::token::token_digest;
use trialnet_agent::wire::{self, Call, Message, Response, VERSION};
use trialnet_agent::{INSTALL, SUPERVISE};
use trialnet_host::process_table;
use trialnet_model::Ms;
use trialnet_model::StopLimits;
use trialnet_model::definition::spec::WritePolicy;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkShape};
use trialnet_model::fault::volume::{Damage, Digest};
use trialnet_model::record::NodeEvent;
use trialnet_model::record::process::ExecutionState;

use crate::support::{self, exe, isolate};
use crate::wait::wait_until;

/// Hang guard, far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

const TOKEN: &str = "token-of-the-test";

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Returns a spec that runs a test node with these arguments and keeps all files under `dir`.
fn spec(dir: &Path, args: &[&str]) -> Spec {
    let run: String = dir.to_str().unwrap().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    Spec {
        needs_fuse: false,
        peer_names: Vec::new(),
        memory_limit: None,
        protocol: VERSION,
        run,
        node: "n-0".into(),
        component: "node".to_owned(),
        version: "test".to_owned(),
        agent_command: vec![support::instrumented_exe().display().to_string()],
        program: None,
        search: None,
        args: ["testnode"].iter().chain(args).map(|arg| (*arg).to_owned()).collect(),
        env: BTreeMap::new(),
        unset_env: Vec::new(),
        table: "`[versions.test]`".to_owned(),
        home: dir.join("home"),
        volumes: vec![dir.join("volume")],
        files: Vec::new(),
        links: Vec::new(),
        control: free_port(),
        tunnel: free_port(),
        token_digest: token_digest(TOKEN),
        state: dir.join("state"),
        started: true,
        // Nothing renews the lease in most tests, so it outlasts them.
        lease: Ms::secs(3600),
        shapes: Vec::new(),
    }
}

/// Returns a spec that runs a shell script instead of the test node.
fn shell_spec(dir: &Path, script: &str) -> Spec {
    Spec {
        program: Some("sh".into()),
        args: vec!["-c".to_owned(), script.to_owned()],
        ..spec(dir, &[])
    }
}

/// A running supervisor.
struct Supervisor {
    child: Child,
    spec: Spec,
    log: PathBuf,
}

impl Supervisor {
    /// Starts a supervisor as a container start would. Its output is appended to the log.
    fn start(dir: &Path, spec: Spec) -> Self {
        Self::start_with(support::trialnet(dir), dir, spec)
    }

    fn start_with(mut command: Command, dir: &Path, spec: Spec) -> Self {
        let file = dir.join("spec.json");
        fs::write(&file, serde_json::to_vec(&spec).unwrap()).unwrap();
        fs::create_dir_all(&spec.volumes[0]).unwrap();
        let log = dir.join("log");
        let out = File::options().create(true).append(true).open(&log).unwrap();
        let child = command
            .args(SUPERVISE)
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(
                File::options()
                    .create(true)
                    .append(true)
                    .open(dir.join("errors"))
                    .unwrap(),
            )
            .spawn()
            .unwrap();
        Self { child, spec, log }
    }

    /// Opens a control connection and completes the handshake.
    async fn connect(&self, after: u64) -> Client {
        let stream = wait_until("the control port accepts connections", async || {
            TcpStream::connect(("127.0.0.1", self.spec.control)).await.ok()
        })
        .await;
        let (reader, writer) = stream.into_split();
        let mut client = Client {
            lines: BufReader::new(reader).lines(),
            writer,
            next: 0,
            events: VecDeque::new(),
            errors: VecDeque::new(),
            last_event: 0,
        };
        let token = TOKEN.to_owned();
        let hello: Hello = client.query(SupervisorRequest::Hello { after, token }).await;
        client.last_event = hello.last;
        client
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    async fn wait_for_exit(&mut self) -> ExitStatus {
        wait_until("the supervisor exits", async || self.child.try_wait().unwrap()).await
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();
    }

    fn process_count(&self) -> usize {
        process_table::pids_of_run(&self.spec.run).len()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        assert!(
            process_table::kill_run(&self.spec.run, TIMEOUT).is_empty() || std::thread::panicking(),
            "processes remain"
        );
    }
}

/// A connection to a supervisor.
struct Client {
    lines: Lines<BufReader<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
    next: u64,
    events: VecDeque<(u64, NodeEvent)>,
    errors: VecDeque<(u64, InfraError)>,
    /// The number of the latest event at the time of the handshake.
    last_event: u64,
}

impl Client {
    async fn send(&mut self, request: SupervisorRequest) -> u64 {
        self.next += 1;
        let call = Call {
            version: VERSION,
            id: self.next,
            request,
        };
        let line = serde_json::to_string(&call).unwrap() + "\n";
        self.writer.write_all(line.as_bytes()).await.unwrap();
        self.next
    }

    async fn receive(&mut self) -> Option<Message<Event>> {
        let line = tokio::time::timeout(TIMEOUT, self.lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("no message within {TIMEOUT:?}"));
        line.ok().flatten().map(|line| serde_json::from_str(&line).unwrap())
    }

    async fn response(&mut self, id: u64) -> Response {
        loop {
            match self.receive().await.expect("a response before the connection closes") {
                Message::Response {
                    id: response_id,
                    result,
                } if response_id == id => return result,
                Message::Response { id, .. } => panic!("unexpected response to request {id}"),
                Message::Event(Event::Node { number, event, .. }) => self.events.push_back((number, event)),
                Message::Event(Event::Error { id, error }) => self.errors.push_back((id, error)),
                Message::Event(Event::Refused(text)) => panic!("{text}"),
            }
        }
    }

    async fn request(&mut self, request: SupervisorRequest) -> Response {
        let id = self.send(request).await;
        self.response(id).await
    }

    async fn query<T: DeserializeOwned>(&mut self, request: SupervisorRequest) -> T {
        wire::decode(self.request(request).await.unwrap()).unwrap()
    }

    async fn request_ok(&mut self, request: SupervisorRequest) {
        self.query(request).await
    }

    async fn digests(&mut self, pattern: &str) -> Vec<Digest> {
        self.query(SupervisorRequest::Digests(pattern.to_owned())).await
    }

    async fn error_code(&mut self, request: SupervisorRequest) -> &'static str {
        self.request(request).await.unwrap_err().code().as_str()
    }

    async fn next_event(&mut self) -> (u64, NodeEvent) {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            match self.receive().await.expect("an event before the connection closes") {
                Message::Event(Event::Node { number, event, .. }) => self.events.push_back((number, event)),
                other => panic!("{other:?}"),
            }
        }
    }

    async fn next_error(&mut self) -> InfraError {
        loop {
            if let Some((id, error)) = self.errors.pop_front() {
                self.request_ok(SupervisorRequest::Acknowledge(id)).await;
                return error;
            }
            match self.receive().await.expect("an error before the connection closes") {
                Message::Event(Event::Error { id, error }) => self.errors.push_back((id, error)),
                Message::Event(Event::Refused(text)) => panic!("{text}"),
                Message::Event(Event::Node { number, event, .. }) => self.events.push_back((number, event)),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Reads the next event, which must be a start. Returns its number, the generation and the PID.
    async fn expect_started(&mut self) -> (u64, u32, u32) {
        match self.next_event().await {
            (number, NodeEvent::Started { generation, pid, .. }) => (number, generation, pid),
            other => panic!("{other:?}"),
        }
    }

    /// Reads the next event, which must be an exit.
    async fn expect_exited(&mut self) -> Exit {
        match self.next_event().await {
            (
                number,
                NodeEvent::Exited {
                    generation,
                    code,
                    signal,
                    requested,
                    tail,
                    ..
                },
            ) => Exit {
                number,
                generation,
                status: (code, signal),
                requested,
                tail,
            },
            other => panic!("{other:?}"),
        }
    }

    async fn state(&mut self) -> (Option<u32>, u32, ExecutionState) {
        let ProcessState { pid, generation, run } = self.query(SupervisorRequest::State).await;
        (pid, generation, run)
    }

    async fn wait_for_state(&mut self, expected: ExecutionState) {
        wait_until(&format!("the state is {expected:?}"), async || {
            self.state().await.2 == expected
        })
        .await;
    }

    async fn probe_link(&mut self, link: &LinkId, timeout: Ms) -> LinkEvidence {
        let (links, options) = (vec![link.clone()], timeout.into());
        let mut all: Vec<LinkEvidence> = self.query(SupervisorRequest::Probe { links, options }).await;
        all.remove(0)
    }
}

struct Exit {
    number: u64,
    generation: u32,
    status: (Option<i32>, Option<i32>),
    requested: bool,
    tail: Vec<String>,
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn signals_reach_children_that_left_the_process_group() {
    let dir = tempfile::tempdir().unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let args = ["--listen", &address.to_string(), "--stubborn", "--escape"];
    let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &args));
    let mut client = supervisor.connect(0).await;
    wait_until("the escaped child", async || supervisor.process_count() == 2).await;
    wait_until("the node listens", async || TcpStream::connect(address).await.is_ok()).await;
    let start = Instant::now();
    let stop = SupervisorRequest::Stop(StopLimits::fixed(Ms(150)));
    assert_eq!(client.error_code(stop).await, "infra/stop-timeout");
    assert!(start.elapsed() >= Duration::from_millis(150));
    // This includes the child that left the process group and the session. The prober is not counted.
    assert_eq!(supervisor.process_count(), 0);
    assert_eq!(client.state().await.2, ExecutionState::Gone);

    client.request_ok(SupervisorRequest::Start).await;
    // A child paused between fork and exec would block its parent in a wait that does not show as paused.
    wait_until("the node listens again", async || {
        TcpStream::connect(address).await.is_ok()
    })
    .await;
    assert_eq!(supervisor.process_count(), 2);
    client.request_ok(SupervisorRequest::Pause).await;
    wait_until("all processes are paused", async || {
        let all = process_table::pids_of_run(&supervisor.spec.run);
        all.iter()
            .all(|&pid| process_table::process_status(pid).unwrap().run == ExecutionState::Paused)
    })
    .await;
    client.request_ok(SupervisorRequest::Kill).await;
    assert_eq!(supervisor.process_count(), 0);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn every_process_under_a_launcher_gets_the_grace_period() {
    let dir = tempfile::tempdir().unwrap();
    let mut supervisor = Supervisor::start(dir.path(), shell_spec(dir.path(), support::LAUNCHER));
    let mut client = supervisor.connect(0).await;
    let count = |supervisor: &Supervisor, text: &str| supervisor.log().matches(text).count();
    wait_until("the children", async || count(&supervisor, "listening") == 2).await;
    client
        .request_ok(SupervisorRequest::Stop(StopLimits::fixed(Ms::secs(30))))
        .await;
    wait_until("a clean stop", async || count(&supervisor, "closed") == 2).await;

    client.request_ok(SupervisorRequest::Start).await;
    wait_until("the children", async || count(&supervisor, "listening") == 4).await;
    supervisor.signal(Signal::SIGTERM);
    supervisor.wait_for_exit().await;
    assert_eq!(count(&supervisor, "closed"), 4);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn orphans_are_reaped() {
    let dir = tempfile::tempdir().unwrap();
    let script = "for n in 1 2 3 4 5; do sh -c 'sleep 0.05 & exit' & done; wait; sleep 1000";
    let supervisor = Supervisor::start(dir.path(), shell_spec(dir.path(), script));
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    // No zombie remains, and the live processes are counted.
    let children = || {
        let stat = |pid: u32| fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let all = fs::read_dir("/proc").unwrap().flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .filter(|&pid| {
                let stat = stat(pid);
                let parent = stat
                    .rsplit(") ")
                    .next()
                    .and_then(|rest| rest.split(' ').nth(1).map(str::to_owned));
                parent == Some(supervisor.child.id().to_string())
            })
            .count()
    };
    wait_until("the shell is the only child", async || {
        children() == 1 && supervisor.process_count() == 2
    })
    .await;
    assert_eq!(client.state().await.2, ExecutionState::Running);
    client.request_ok(SupervisorRequest::Kill).await;
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn an_exit_is_replayed_with_its_log_tail_and_causes_no_restart() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &["--exit=7", "--spam=8388608"]));
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    let exit = client.expect_exited().await;
    assert_eq!((exit.status, exit.requested), ((Some(7), None), false));
    assert_eq!((exit.tail.len(), exit.tail[19].as_str()), (20, "last words"));
    assert!(supervisor.log().len() > 8 << 20);
    assert_eq!(client.state().await, (client.state().await.0, 1, ExecutionState::Gone));

    // A new client gets the past events too, except those that it has already received.
    let mut late = supervisor.connect(0).await;
    assert_eq!((late.last_event, late.expect_started().await.0), (2, 1));
    assert_eq!(late.expect_exited().await.tail, exit.tail);
    let mut informed = supervisor.connect(2).await;
    informed.request_ok(SupervisorRequest::Start).await;
    assert_eq!(informed.expect_started().await.1, 2);
    assert_eq!(client.expect_started().await.0, 3);
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn pod_termination_stops_the_process_gracefully() {
    let dir = tempfile::tempdir().unwrap();
    let script = "trap 'echo bye; exit 3' TERM; echo up; while true; do sleep 0.02; done";
    let mut supervisor = Supervisor::start(dir.path(), shell_spec(dir.path(), script));
    let mut client = supervisor.connect(0).await;
    client.expect_started().await;
    wait_until("the script has started", async || supervisor.log().ends_with("up\n")).await;
    supervisor.signal(Signal::SIGTERM);
    let exit = client.expect_exited().await;
    assert_eq!((exit.status, exit.requested), ((Some(3), None), true));
    assert_eq!(supervisor.wait_for_exit().await.code(), Some(3));
    assert!(supervisor.log().ends_with("bye\n"));
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn a_process_without_autostart_waits_for_a_start_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = spec(dir.path(), &[]);
    spec.started = false;
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    assert_eq!(client.state().await, (None, 0, ExecutionState::Gone));
    client.request_ok(SupervisorRequest::Start).await;
    assert_eq!(client.expect_started().await.1, 1);
}

fn shape(link: &LinkId, cut: bool, latency: Ms) -> LinkShape {
    LinkShape {
        link: link.clone(),
        cut,
        latency,
        jitter: Ms(0),
        drops: false,
    }
}

/// Returns a link to `port` and the spec of a test node that dials it.
fn linked_spec(dir: &Path, port: u16) -> (LinkId, Spec) {
    let listen = SocketAddr::from(([127, 77, 0, 1], free_port()));
    let link = LinkId {
        from: "n-0".into(),
        to: "n-1".into(),
        port: "p2p".to_owned(),
    };
    let mut spec = spec(dir, &["--dial", &listen.to_string()]);
    spec.links = vec![SpecLink {
        link: link.clone(),
        listen,
        host: "localhost".to_owned(),
        port,
    }];
    (link, spec)
}

#[tokio::test]
#[ignore = "starts node processes; depends on the wall clock"]
async fn the_prober_observes_cuts_and_delays() {
    let (source_dir, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let port = free_port();
    let (link, spec) = linked_spec(source_dir.path(), port);
    let supervisor = Supervisor::start(source_dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    // The target node has not started, so the link carries no bytes and the dialer waits.
    assert_eq!(client.probe_link(&link, Ms(200)).await.first_byte, None);
    let mut target = self::spec(target_dir.path(), &["--listen", &format!("127.0.0.1:{port}")]);
    target.node = "n-1".into();
    let _target = Supervisor::start(target_dir.path(), target);
    wait_until("bytes over a new connection", async || {
        client.probe_link(&link, Ms(200)).await.first_byte.is_some()
    })
    .await;
    let open = wait_until("an open connection of the node", async || {
        let open = client
            .probe_link(&link, Ms(200))
            .await
            .open
            .expect("socket statistics from the kernel");
        // The prober's own connections close with each probe.
        (open.len() == 1).then_some(open)
    })
    .await;
    let port = *open.keys().next().unwrap();
    wait_until("traffic on the connection", async || {
        client.probe_link(&link, Ms(200)).await.open.unwrap()[&port] > open[&port]
    })
    .await;

    client
        .request_ok(SupervisorRequest::Shape(vec![shape(&link, true, Ms(0))]))
        .await;
    let one = client.probe_link(&link, Ms(300)).await;
    let two = client.probe_link(&link, Ms(300)).await;
    assert_eq!((one.first_byte, two.first_byte), (None, None));
    assert_eq!(one.open.unwrap()[&port], two.open.unwrap()[&port]);

    client
        .request_ok(SupervisorRequest::Shape(vec![shape(&link, false, Ms(100))]))
        .await;
    let late = client.probe_link(&link, Ms::secs(20)).await.first_byte.unwrap();
    assert!(late >= Ms(200), "{late}");
    client.request_ok(SupervisorRequest::Shape(Vec::new())).await;
    wait_until("no delay", async || {
        client
            .probe_link(&link, Ms::secs(20))
            .await
            .first_byte
            .is_some_and(|byte| byte < Ms(150))
    })
    .await;
    let other = LinkId {
        to: "n-7".into(),
        ..link.clone()
    };
    assert_eq!(
        client
            .error_code(SupervisorRequest::Shape(vec![shape(&other, true, Ms(0))]))
            .await,
        "infra/io"
    );
    let request = SupervisorRequest::Probe {
        links: vec![other],
        options: Ms(10).into(),
    };
    assert_eq!(client.error_code(request).await, "infra/io");
}

#[tokio::test]
#[ignore = "starts node processes"]
async fn requests_are_served_during_a_slow_probe() {
    let dir = tempfile::tempdir().unwrap();
    let (link, spec) = linked_spec(dir.path(), free_port());
    let supervisor = Supervisor::start(dir.path(), spec);
    let mut client = supervisor.connect(0).await;
    let request = SupervisorRequest::Probe {
        links: vec![link],
        options: Ms::secs(3600).into(),
    };
    client.send(request).await;
    let mut other = supervisor.connect(0).await;
    assert_eq!(other.state().await.2, ExecutionState::Running);
    other.request_ok(SupervisorRequest::Kill).await;
    // The prober is not one of the node's processes, so it survives the kill.
    assert_eq!(other.state().await.2, ExecutionState::Gone);
}

mod gate {
    use super::*;

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_process_is_started_killed_paused_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let mut supervisor = Supervisor::start(dir.path(), spec(dir.path(), &["--listen", &address.to_string()]));
        let mut client = supervisor.connect(0).await;
        let (number, generation, pid) = client.expect_started().await;
        assert_eq!((number, generation), (1, 1));
        assert_eq!(client.state().await, (Some(pid), 1, ExecutionState::Running));
        assert_eq!(client.error_code(SupervisorRequest::Start).await, "infra/node-running");
        assert_eq!(
            client.error_code(SupervisorRequest::Wipe(Vec::new())).await,
            "infra/node-running"
        );
        let is_reachable = async || TcpStream::connect(address).await.is_ok();
        wait_until("the node listens", is_reachable).await;

        client.request_ok(SupervisorRequest::Pause).await;
        client.wait_for_state(ExecutionState::Paused).await;
        client.request_ok(SupervisorRequest::Resume).await;
        client.wait_for_state(ExecutionState::Running).await;

        client.request_ok(SupervisorRequest::Kill).await;
        let exit = client.expect_exited().await;
        assert_eq!((exit.number, exit.status, exit.requested), (2, (None, Some(9)), true));
        assert_eq!(
            (client.state().await, supervisor.process_count()),
            ((Some(pid), 1, ExecutionState::Gone), 0)
        );
        assert!(!is_reachable().await);
        client.request_ok(SupervisorRequest::Kill).await;
        for request in [SupervisorRequest::Pause, SupervisorRequest::Resume] {
            assert_eq!(client.error_code(request).await, "infra/node-down");
        }

        // `Stop` resumes a paused process, so that it can exit gracefully.
        client.request_ok(SupervisorRequest::Start).await;
        assert_eq!(client.expect_started().await.1, 2);
        wait_until("the node listens again", is_reachable).await;
        client.request_ok(SupervisorRequest::Pause).await;
        client.wait_for_state(ExecutionState::Paused).await;
        client
            .request_ok(SupervisorRequest::Stop(StopLimits::fixed(Ms::secs(60))))
            .await;
        let exit = client.expect_exited().await;
        assert_eq!(
            (exit.generation, exit.status, exit.requested),
            (2, (Some(0), None), true)
        );
        wait_until("the shutdown message is in the log", async || {
        supervisor.log()
            == "=== trialnet: node test, generation 1 ===\n=== trialnet: node test, generation 2 ===\nended politely\n"
    })
    .await;

        // With its process stopped, the supervisor exits immediately.
        supervisor.signal(Signal::SIGTERM);
        assert_eq!(supervisor.wait_for_exit().await.code(), Some(0));
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_crash_exits_the_supervisor_and_the_next_one_restores_its_state() {
        let dir = tempfile::tempdir().unwrap();
        let mut supervisor =
            Supervisor::start(dir.path(), shell_spec(dir.path(), "printf unfinished; exec sleep 1000"));
        let mut client = supervisor.connect(0).await;
        client.expect_started().await;
        wait_until("the script's output", async || supervisor.log().ends_with("unfinished")).await;
        client.request_ok(SupervisorRequest::Crash).await;
        let exit = client.expect_exited().await;
        assert_eq!((exit.number, exit.status, exit.requested), (2, (None, Some(9)), true));
        assert!(client.receive().await.is_none(), "the connection is still open");
        assert_eq!(supervisor.wait_for_exit().await.code(), Some(137));

        // The kubelet restarts the container, and the process starts with the next generation.
        let spec = supervisor.spec.clone();
        let mut supervisor = Supervisor::start(dir.path(), spec.clone());
        let mut client = supervisor.connect(2).await;
        let (number, generation, pid) = client.expect_started().await;
        assert_eq!((number, generation), (3, 2));

        // The container is killed: the exit was not requested, and its status is unknown.
        supervisor.signal(Signal::SIGKILL);
        assert_eq!(supervisor.wait_for_exit().await.signal(), Some(9));
        wait_until("the process has exited", async || supervisor.process_count() == 0).await;
        let mut supervisor = Supervisor::start(dir.path(), spec.clone());
        let mut client = supervisor.connect(3).await;
        let exit = client.expect_exited().await;
        assert_eq!(
            (exit.number, exit.generation, exit.status, exit.requested),
            (4, 2, (None, None), false)
        );
        let (number, generation, next) = client.expect_started().await;
        assert_eq!((number, generation), (5, 3));
        assert_ne!(pid, next);

        // A killed process stays down in the next container, even if this container also crashes.
        client.request_ok(SupervisorRequest::Kill).await;
        client.request_ok(SupervisorRequest::Crash).await;
        assert_eq!(supervisor.wait_for_exit().await.code(), Some(137));
        let supervisor = Supervisor::start(dir.path(), spec);
        let mut client = supervisor.connect(6).await;
        assert_eq!((client.last_event, client.state().await.1), (6, 3));
        assert_eq!(
            (client.state().await.2, supervisor.process_count()),
            (ExecutionState::Gone, 0)
        );
        client.request_ok(SupervisorRequest::Start).await;
        assert_eq!(client.expect_started().await.1, 4);
        wait_until("all generations are in the log", async || {
            supervisor
                .log()
                .contains("generation 1 ===\nunfinished=== trialnet: node test, generation 2 ===\n")
                && supervisor.log().ends_with("unfinished")
        })
        .await;
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn the_control_port_requires_the_token_and_limits_line_length() {
        let dir = tempfile::tempdir().unwrap();
        let supervisor = Supervisor::start(dir.path(), spec(dir.path(), &[]));
        let mut client = supervisor.connect(0).await;
        client.expect_started().await;
        let call = |request| serde_json::json!({ "version": VERSION, "id": 0, "request": request });
        let hello = |token: &str| call(serde_json::json!({ "Hello": { "after": 0, "token": token } }));
        let kill = format!("{}\n", call("Kill".into()));
        for request in [
            kill.clone(),
            format!("{}\n{kill}", hello("")),
            // The node can read the digest in the spec.
            format!("{}\n{kill}", hello(&supervisor.spec.token_digest)),
            format!("what\n{kill}"),
            "x".repeat(64 << 10),
        ] {
            let mut stream = TcpStream::connect(("127.0.0.1", supervisor.spec.control))
                .await
                .unwrap();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut lines = BufReader::new(stream).lines();
            let mut next = async || {
                tokio::time::timeout(TIMEOUT, lines.next_line())
                    .await
                    .unwrap()
                    .unwrap_or_default()
            };
            let line = next().await.unwrap();
            assert!(line.contains("infra/supervisor-refused"), "{line}");
            assert_eq!(next().await, None);
        }
        assert_eq!(client.state().await.2, ExecutionState::Running);
    }

    #[tokio::test]
    #[ignore = "starts node processes"]
    async fn a_cut_survives_a_container_restart_but_not_lease_expiry() {
        let (source_dir, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let port = free_port();
        let mut target = self::spec(target_dir.path(), &["--listen", &format!("127.0.0.1:{port}")]);
        target.node = "n-1".into();
        let _target = Supervisor::start(target_dir.path(), target);
        let (link, spec) = linked_spec(source_dir.path(), port);
        let mut supervisor = Supervisor::start(source_dir.path(), spec.clone());
        let mut client = supervisor.connect(0).await;
        wait_until("bytes over a new connection", async || {
            client.probe_link(&link, Ms(200)).await.first_byte.is_some()
        })
        .await;
        let cut = vec![shape(&link, true, Ms(0))];
        client.request_ok(SupervisorRequest::Shape(cut.clone())).await;

        // The container dies, and the next one gets no request to cut the link.
        supervisor.signal(Signal::SIGKILL);
        supervisor.wait_for_exit().await;
        let mut supervisor = Supervisor::start(source_dir.path(), spec.clone());
        let mut client = supervisor.connect(0).await;
        assert_eq!(client.probe_link(&link, Ms(500)).await.first_byte, None);

        // A healed cut is not restored.
        client.request_ok(SupervisorRequest::Shape(Vec::new())).await;
        supervisor.signal(Signal::SIGKILL);
        supervisor.wait_for_exit().await;
        let mut supervisor = Supervisor::start(source_dir.path(), spec.clone());
        let mut client = supervisor.connect(0).await;
        wait_until("bytes after the heal", async || {
            client.probe_link(&link, Ms(200)).await.first_byte.is_some()
        })
        .await;

        // A restored cut is reverted when the next container's lease expires.
        client.request_ok(SupervisorRequest::Shape(cut)).await;
        supervisor.signal(Signal::SIGKILL);
        supervisor.wait_for_exit().await;
        let brief = Spec { lease: Ms(300), ..spec };
        let supervisor = Supervisor::start(source_dir.path(), brief);
        let mut client = supervisor.connect(0).await;
        assert_eq!(client.next_error().await.code(), InfraCode::LeaseLost);
        wait_until("bytes after the lease", async || {
            client.probe_link(&link, Ms(200)).await.first_byte.is_some()
        })
        .await;
    }
}
