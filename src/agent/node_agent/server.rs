//! The node agent's server: authenticates clients and executes their requests (Linux).

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use trialnet_host::process_table::ProcessId;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_tasks as tasks;

use super::access::{Access, Granted};
use super::delays::{self, Delays};
use super::pause::{self, Pauses};
use super::protocol::{AgentInfo, AgentRequest, Feature, POD_LOGS, PORT, PodRules, Rules};
use super::stressors::{self, Stressors};
use super::token::Claims;
use super::{AgentArgs, mounts, nft, probes, tc};
use crate::net::udp_probe::ProbeListeners;
use crate::process::pods;
use crate::wire::{Connection, Response, encode};

/// How long to wait for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the node agent looks for CPU stressors whose lease has expired, to kill them.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// An authenticated connection.
struct Client {
    claims: Claims,
    /// Those pods of the claims that the agent has found on its cluster node, in the namespace of the client's key.
    pods: Granted,
}

impl Client {
    const fn new(claims: Claims) -> Self {
        Self {
            claims,
            pods: Granted::new(),
        }
    }
}

#[tokio::main(flavor = "current_thread")]
pub(super) async fn run(args: &AgentArgs, port: u16) -> ExitCode {
    if let Err(error) = Box::pin(serve(args, port)).await {
        log(&error);
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Writes a line to the container's log.
pub(super) fn log(message: impl std::fmt::Display) {
    // There is nowhere to report a failure to log.
    drop(writeln!(io::stderr(), "trialnet agent: {message}"));
}

async fn serve(args: &AgentArgs, port: u16) -> io::Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let agent = Arc::new(Agent {
        access: Access::new(&args.keys, POD_LOGS.as_ref()),
        info: AgentInfo {
            incarnation: rand::random(),
            unsupported: tasks::spawn_blocking(find_unsupported).await?,
        },
        ..Agent::default()
    });
    let loopback = TcpListener::bind(("127.0.0.1", port)).await?;
    let external = TcpListener::bind((args.address, PORT)).await?;
    let unsupported = &agent.info.unsupported;
    log(format_args!(
        "listening on 127.0.0.1:{port}; features that this kernel does not support: {unsupported:?}"
    ));
    let mut expire = tokio::time::interval(EXPIRY_INTERVAL);
    loop {
        tokio::select! {
            accepted = loopback.accept() => if let Ok((stream, peer)) = accepted {
                drop(stream.set_nodelay(true));
                tasks::spawn(Arc::clone(&agent).serve_client(Connection::new(stream), peer));
            },
            accepted = external.accept() => if let Ok((stream, peer)) = accepted {
                let reason = "the connection came from another pod or host; the node agent accepts only port-forwards";
                log(format_args!("refused {peer}: {reason}"));
                tasks::spawn(Connection::new(stream).refuse(refusal(reason)));
            },
            _ = expire.tick() => agent.stressors.expire(),
            _ = term.recv() => return Ok(()),
        }
    }
}

/// Tests which features this cluster node's kernel supports. Returns the unsupported ones, each with the reason.
fn find_unsupported() -> BTreeMap<Feature, String> {
    let delay = try_in_netns("NFQUEUE", delays::probe)
        .or_else(|| try_in_netns("nf_tables rules for NFQUEUE", nft::probe_queue));
    let classes = try_in_netns("nf_tables packet classification", nft::probe_classes);
    let rate_limit = classes.or_else(|| try_in_netns("the HTB qdisc", tc::probe));
    let stress = describe_failure("moving a process into a cgroup", stressors::probe());
    let loss = try_in_netns("nf_tables", nft::probe);
    let duplicate = try_in_netns("the nf_tables `dup` statement", nft::probe_duplicate);
    let disk = describe_failure("FUSE", crate::data::disk::open_device().map(drop));
    let pause = describe_failure("ptrace of another process", pause::probe());
    let reasons = [
        (Feature::Loss, loss),
        (Feature::Delay, delay),
        (Feature::Duplicate, duplicate),
        (Feature::Disk, disk),
        (Feature::RateLimit, rate_limit),
        (Feature::Pause, pause),
        (Feature::Stress, stress),
    ];
    reasons
        .into_iter()
        .filter_map(|(feature, reason)| Some((feature, reason?)))
        .collect()
}

/// Runs the `probe` of a kernel `mechanism` in a new network namespace. Returns the reason if it fails.
fn try_in_netns(mechanism: &str, probe: fn() -> io::Result<()>) -> Option<String> {
    describe_failure(
        &format!("{mechanism} in a network namespace"),
        pods::in_new_netns(probe),
    )
}

fn describe_failure(mechanism: &str, result: io::Result<()>) -> Option<String> {
    result.err().map(|error| format!("{mechanism}: {error}"))
}

fn refusal(reason: impl Into<String>) -> InfraError {
    InfraError::new(InfraCode::AgentRefused, reason)
}

#[derive(Default)]
struct Agent {
    access: Access,
    info: AgentInfo,
    delays: Delays,
    disks: mounts::Disks,
    read_only: mounts::ReadOnlyVolumes,
    pauses: Pauses,
    listeners: ProbeListeners,
    stressors: Stressors,
}

impl Agent {
    /// Serves a client's requests, one at a time.
    async fn serve_client(self: Arc<Self>, mut connection: Connection, peer: SocketAddr) {
        let hello = connection.authenticate(InfraCode::AgentRefused, |hello| self.authenticate(hello));
        match hello.await {
            Ok((claims, responder)) => {
                let mut client = Client::new(claims);
                responder.respond(Ok(&self.info));
                while let Some((request, responder)) = connection.next_request().await {
                    let response = self.handle(request, &mut client).await;
                    if let Err(error) = &response {
                        log(format_args!("a request of {peer} failed: {error}"));
                    }
                    responder.respond(response);
                }
            }
            Err(error) => log(format_args!("refused {peer}: {error}")),
        }
        connection.close().await;
    }

    /// Checks the token of a `Hello` request, and returns its claims.
    fn authenticate(&self, hello: AgentRequest) -> Result<Claims, InfraError> {
        let AgentRequest::Hello { token } = hello else {
            return Err(refusal("the client did not send a token in its first request"));
        };
        token.verify(|namespace| self.access.read_key(namespace), SystemTime::now())
    }

    async fn handle(self: &Arc<Self>, request: AgentRequest, client: &mut Client) -> Response {
        const PROBE: &str = "cannot probe from inside a pod";
        // An idle connection may outlive its token, and can then only present a new one.
        if !matches!(request, AgentRequest::Hello { .. }) {
            client.claims.check_expiry(SystemTime::now())?;
            self.access.grant(&client.claims, &mut client.pods).await?;
            authorize(&request, client).await?;
        }
        match request {
            hello @ AgentRequest::Hello { .. } => {
                client.claims = self.authenticate(hello)?;
                encode(&self.info)
            }
            AgentRequest::Apply { lease, pods } => {
                let (pods, unknown): (Vec<_>, Vec<_>) =
                    pods.into_iter().partition(|rules| client.pods.contains_key(&rules.pod));
                // Start stressors on this thread, because a process is killed when its spawning thread exits.
                for PodRules { pod, rules } in &pods {
                    let started = self.stressors.set(pod, &rules.stressors, lease.duration());
                    started.context(InfraCode::AgentFailed, "cannot start a CPU stressor in the container")?;
                }
                let agent = Arc::clone(self);
                let absent = blocking(move || agent.apply_rules(lease, &pods)).await;
                let absent =
                    absent.map(|absent| [absent, unknown.into_iter().map(|rules| rules.pod).collect()].concat());
                reply(absent, "cannot apply the packet and process rules to the pods")
            }
            AgentRequest::Mount { pod, .. } if !client.pods.contains_key(&pod) => encode([pod]),
            AgentRequest::Mount { pod, path, read_only } => {
                let agent = Arc::clone(self);
                let failure = format!("cannot remount {} in pod {pod}", path.display());
                let absent = blocking(move || {
                    let is_mounted = agent.read_only.set(&pod, &path, read_only)?;
                    Ok(if is_mounted { Vec::new() } else { vec![pod] })
                });
                reply(absent.await, failure)
            }
            AgentRequest::ControlDisk { pod, command } => {
                let agent = Arc::clone(self);
                reply(
                    blocking(move || agent.disks.get(&pod)?.control_disk(command)).await,
                    "cannot control the disk",
                )
            }
            AgentRequest::ReadDiskActivity { pod } => {
                let agent = Arc::clone(self);
                reply(blocking(move || Ok(agent.disks.get(&pod)?.activity())).await, PROBE)
            }
            AgentRequest::Resolve { pod, name } => {
                reply(blocking(move || super::dns::resolve(&pod, &name)).await, PROBE)
            }
            AgentRequest::Kill { pod, containers } => {
                let failure = format!("cannot kill the containers {} of pod {pod}", containers.join(", "));
                reply(blocking(move || kill_containers(&containers)).await, failure)
            }
            AgentRequest::Processes { containers, .. } => {
                reply(blocking(move || probes::processes(&containers)).await, PROBE)
            }
            AgentRequest::MeasureStress { containers, fault } => {
                reply(self.stressors.measure(&containers, &fault).await, PROBE)
            }
            AgentRequest::Udp { pod, probe } => reply(self.listeners.run(probe, Some(pod)).await, PROBE),
            AgentRequest::ProbeConnections { pod, to, timeout } => {
                reply(probes::probe_connections(pod, to, timeout).await, PROBE)
            }
        }
    }

    /// Applies each pod's packet and pause rules. Returns the UIDs of the pods that were skipped because they have no
    /// process. Blocks.
    fn apply_rules(&self, lease: Ms, pods: &[PodRules]) -> io::Result<Vec<String>> {
        let uids: Vec<&str> = pods.iter().map(|pod| pod.pod.as_str()).collect();
        let found = pods::processes(&uids)?;
        let mut absent = Vec::new();
        for PodRules { pod, rules } in pods {
            let pids = found.get(pod.as_str()).map(Vec::as_slice).unwrap_or_default();
            let own_rules = rules.clone();
            let delays = self.delays.clone();
            let uid = pod.clone();
            match pods::in_netns_of_pids(pod, pids, move || set_packet_rules(&delays, &uid, &own_rules, lease)) {
                Ok(Some(())) => {}
                Ok(None) => absent.push(pod.clone()),
                // A host-network pod never has packet rules, so there is nothing to clear.
                Err(error) if rules.has_no_packet_rules() && error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => return Err(error),
            }
            self.pauses.set(pod, &rules.paused, lease.duration())?;
            if let Some(rule) = &rules.disk {
                self.disks.set(pod, pids, rule, lease)?;
            }
        }
        Ok(absent)
    }
}

/// Sets a pod's packet rules and rate limits. The calling thread must be in the pod's network namespace.
fn set_packet_rules(delays: &Delays, pod: &str, rules: &Rules, lease: Ms) -> io::Result<()> {
    let rates: Vec<u64> = rules.rate_limits.iter().map(|limit| limit.rate).collect();
    // Create the classes before packets are assigned to them, and delete them afterwards.
    if !rates.is_empty() {
        tc::set(&rates)?;
    }
    delays.set(pod, rules, lease)?;
    if rates.is_empty() { tc::set(&[]) } else { Ok(()) }
}

/// Checks that a request concerns only the client's pods and their containers.
async fn authorize(request: &AgentRequest, client: &Client) -> Result<(), InfraError> {
    let (uids, containers) = request.targets();
    if let Some(uid) = uids.iter().find(|uid| !client.claims.pods.contains(**uid)) {
        return Err(refusal(format!("the token does not allow pod {uid:?}")));
    }
    // The namespace of a pod that is gone or has not started is unknown. These requests skip such a pod, or act only on
    // their containers.
    let tolerates_unknown_pods = matches!(
        request,
        AgentRequest::Apply { .. }
            | AgentRequest::Mount { .. }
            | AgentRequest::Kill { .. }
            | AgentRequest::Processes { .. }
    );
    if let Some(uid) = uids
        .iter()
        .find(|uid| !client.pods.contains_key(**uid) && !tolerates_unknown_pods)
    {
        let message = format!("pod {uid} has no process on this cluster node");
        return Err(InfraError::new(InfraCode::AgentFailed, message));
    }
    if containers.is_empty() {
        return Ok(());
    }
    let allowed = client.pods.keys().cloned().collect();
    let containers: Vec<_> = containers.into_iter().cloned().collect();
    let foreign = blocking(move || pods::find_foreign_container(&allowed, &containers)).await;
    match foreign.context(InfraCode::AgentRefused, "cannot check the request's containers")? {
        None => Ok(()),
        Some(id) => Err(refusal(format!("the token does not allow container {id:?}"))),
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tasks::spawn_blocking(work).await?
}

fn reply(result: io::Result<impl serde::Serialize>, failure: impl Into<String>) -> Response {
    encode(result.context(InfraCode::AgentFailed, failure)?)
}

/// Kills all processes in the containers, including any that start meanwhile. Blocks.
fn kill_containers(containers: &[String]) -> io::Result<()> {
    let start = Instant::now();
    loop {
        let mut left = Vec::new();
        for container in containers {
            left.extend(pods::container_pids(container)?);
        }
        left.retain(|pid| ProcessId::from_pid(*pid).is_some_and(ProcessId::is_alive));
        if left.is_empty() {
            return Ok(());
        }
        if start.elapsed() > KILL_TIMEOUT {
            let message = format!("processes {left:?} still exist {KILL_TIMEOUT:?} after SIGKILL");
            return Err(io::Error::other(message));
        }
        for pid in left {
            match kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL) {
                Ok(()) | Err(Errno::ESRCH) => {}
                Err(error) => return Err(error.into()),
            }
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use trialnet_testutil::freeze_clock;

    use super::*;
    use crate::node_agent::access::tests::cluster_node;
    use crate::node_agent::protocol;
    use crate::wire::{Message, VERSION};

    /// Sends these lines on a new connection and returns the last response.
    async fn last_response(lines: &str) -> Response {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        client.write_all(lines.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let (_root, access) = cluster_node();
        let agent = Arc::new(Agent {
            access,
            ..Agent::default()
        });
        agent
            .serve_client(Connection::new(server), ([127, 0, 0, 1], 1).into())
            .await;
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        match serde_json::from_str(text.lines().last().unwrap()).unwrap() {
            Message::Response { result, .. } => result,
            Message::Event(()) => panic!("the node agent has no events"),
        }
    }

    fn line(version: u32, request: &Value) -> String {
        format!("{}\n", json!({ "version": version, "id": 1, "request": request }))
    }

    /// Builds a hello for run `cafe` that claims pod `mine`, with the token of `run` for `pod`.
    fn hello(version: u32, run: &str, pod: &str) -> String {
        let mut token = json!(Claims::new(run, "team", [pod.to_owned()].into(), SystemTime::now()).sign(b"key"));
        token["claims"]["run"] = json!("cafe");
        token["claims"]["pods"] = json!(["mine"]);
        line(version, &json!({ "Hello": { "token": token } }))
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_connection_must_replace_its_expired_token() {
        let _frozen = freeze_clock();
        let (_root, access) = cluster_node();
        let agent = Arc::new(Agent {
            access,
            ..Agent::default()
        });
        let issue = |time| Claims::new("cafe", "team", ["mine".to_owned()].into(), time);
        let kill: AgentRequest =
            serde_json::from_value(json!({ "Kill": { "pod": "mine", "containers": [] } })).unwrap();
        let mut client = Client::new(issue(SystemTime::UNIX_EPOCH));
        let error = agent.handle(kill.clone(), &mut client).await.unwrap_err();
        assert!(error.to_string().starts_with("the token has expired"), "{error}");

        let token = issue(SystemTime::now()).sign(b"key");
        agent.handle(AgentRequest::Hello { token }, &mut client).await.unwrap();
        agent.handle(kill, &mut client).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_works_only_on_its_pods() {
        let _frozen = freeze_clock();
        let send = async |request| last_response(&(hello(VERSION, "cafe", "mine") + &line(VERSION, &request))).await;
        send(json!({ "Kill": { "pod": "mine", "containers": [] } }))
            .await
            .unwrap();
        let rules = json!([{ "pod": "other", "rules": protocol::Rules::default() }]);
        for request in [
            json!({ "Kill": { "pod": "other", "containers": [] } }),
            json!({ "Processes": { "pod": "mine", "containers": ["not-an-id"] } }),
            json!({ "Udp": { "pod": "other", "probe": "Listen" } }),
            json!({ "Mount": { "pod": "other", "path": "/data", "read_only": true } }),
            json!({ "Apply": { "lease": 1, "pods": rules } }),
        ] {
            let error = send(request).await.unwrap_err();
            assert!(error.to_string().starts_with("the token does not allow"), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_cannot_sign_for_a_pod_of_another_namespace() {
        let _frozen = freeze_clock();
        let send = async |pod: &str, request| {
            let token = Claims::new("cafe", "team", [pod.to_owned()].into(), SystemTime::now()).sign(b"key");
            last_response(&(line(VERSION, &json!({ "Hello": { "token": token } })) + &line(VERSION, &request))).await
        };
        let apply =
            |pod| json!({ "Apply": { "lease": 1, "pods": [{ "pod": pod, "rules": protocol::Rules::default() }] } });
        let error = send("theirs", apply("theirs")).await.unwrap_err();
        assert_eq!(error.message(), "the key of \"team\" does not allow pod \"theirs\"");
        // The empty UID is a part of the name of every pod's cgroup.
        assert_eq!(send("", apply("")).await.unwrap(), json!([""]));
        let probe = json!({ "Udp": { "pod": "", "probe": "Listen" } });
        assert_eq!(send("", probe).await.unwrap_err().code(), InfraCode::AgentFailed);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_without_a_valid_token_are_refused() {
        let _frozen = freeze_clock();
        last_response(&hello(VERSION, "cafe", "mine")).await.unwrap();
        for bad in [
            line(VERSION, &json!({ "Apply": { "lease": 1, "pods": [] } })),
            hello(VERSION, "beef", "mine"),
            hello(VERSION, "cafe", "other"),
            hello(VERSION + 1, "cafe", "mine"),
            String::new(),
            "\n".to_owned(),
            "x".repeat(33 << 10),
        ] {
            let error = last_response(&bad).await.unwrap_err();
            assert_eq!(error.code(), InfraCode::AgentRefused, "{bad}");
        }
    }
}
