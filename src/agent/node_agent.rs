//! The node agent: a privileged process on each cluster node where a run needs it. It drops and delays packets into a
//! pod and rate-limits packets out of it, which a stream-level link proxy cannot do. Attached pods have no supervisor,
//! so there it also pauses (`pause`) and kills processes, stresses CPUs (`stressors`), and runs probes (`probes`).
//!
//! The agent persists nothing: the client repeatedly sends all rules for the run's pods on this cluster node, and the
//! kernel expires rules that are not renewed (see `nft`). No fault remains if the agent, trialnet, or both exit.
//! Read-only remounts (`mounts`) are covered by the lease of the container's supervisor.
//!
//! Clients connect through a port-forward to a loopback port, with a token that names the run's pods. Connections to
//! the pod IP are refused and logged.

#[cfg(target_os = "linux")]
mod delays;
#[cfg(target_os = "linux")]
mod mounts;
#[cfg(target_os = "linux")]
mod netlink;
#[cfg(target_os = "linux")]
mod nft;
#[cfg(target_os = "linux")]
mod pause;
#[cfg(target_os = "linux")]
mod pods;
#[cfg(target_os = "linux")]
mod probes;
pub mod protocol;
#[cfg(target_os = "linux")]
mod stressors;
#[cfg(target_os = "linux")]
mod tc;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of the hidden subcommand `agent`.
#[derive(Clone, Debug, clap::Args)]
pub struct AgentArgs {
    /// The file with the key shared by this cluster's node agents
    #[arg(long)]
    pub key: PathBuf,
    /// The IP address of the agent's pod
    #[arg(long)]
    pub address: IpAddr,
}

/// Runs the node agent until SIGTERM.
#[must_use]
pub fn run(args: &AgentArgs) -> ExitCode {
    #[cfg(target_os = "linux")]
    return server::run(args);
    #[cfg(not(target_os = "linux"))]
    {
        let _: &AgentArgs = args;
        ExitCode::FAILURE
    }
}

/// Runs `cpu` busy threads in a container on this cluster node, and returns when they exit.
pub(super) fn stress_container(container: &str, cpu: u32) -> ExitCode {
    #[cfg(target_os = "linux")]
    return stressors::run_in_container(container, cpu).unwrap_or_else(|error| {
        // Standard error is the node agent's log.
        drop(std::io::Write::write_fmt(
            &mut std::io::stderr(),
            format_args!("trialnet agent: cannot stress CPUs in container {container}: {error}\n"),
        ));
        ExitCode::FAILURE
    });
    #[cfg(not(target_os = "linux"))]
    {
        let _: (&str, u32) = (container, cpu);
        ExitCode::FAILURE
    }
}

#[cfg(target_os = "linux")]
mod server {
    use std::collections::BTreeSet;
    use std::io::{self, Write};
    use std::net::SocketAddr;
    use std::path::PathBuf;
    use std::process::ExitCode;
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use futures::StreamExt;
    use nix::errno::Errno;
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use sha2::{Digest, Sha256};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::runtime::Builder;
    use tokio::signal::unix::{SignalKind, signal};
    use tokio_util::codec::{FramedRead, LinesCodec};
    use trialnet_model::Ms;
    use trialnet_model::error::infra_error;
    use trialnet_model::record::json_line;

    use super::delays::{self, Delays};
    use super::pause::{self, Pauses};
    use super::probes::{self, PodProbes};
    use super::protocol::{AgentRequest, AgentResponse, PORT, PROTOCOL, PodRules, Reply, token};
    use super::stressors::{self, Stressors};
    use super::{AgentArgs, mounts, nft, pods, tc};
    use crate::tamper::Tamper;

    /// How long a new connection may take to authenticate.
    const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
    /// How long to drain a refused connection before closing it, and the maximum number of bytes to drain.
    const LINGER: Duration = Duration::from_millis(200);
    const LINGER_BYTES: u64 = 64 << 10;
    /// The maximum length of the first, unauthenticated line, in bytes.
    const MAX_FIRST_LINE: u64 = 32 << 10;
    /// The maximum length of later lines, in bytes.
    const MAX_REQUEST: usize = 16 << 20;
    /// How long to wait for processes to exit after SIGKILL.
    const KILL_TIMEOUT: Duration = Duration::from_secs(3);
    /// The interval between checks for expired stressor leases.
    const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

    pub(super) fn run(args: &AgentArgs) -> ExitCode {
        let runtime = Builder::new_current_thread().enable_all().build();
        match runtime.and_then(|runtime| runtime.block_on(Box::pin(serve(args)))) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                log(&error);
                ExitCode::FAILURE
            }
        }
    }

    /// Writes a line to the container's log.
    fn log(what: impl std::fmt::Display) {
        // There is nowhere to report a failure to log.
        drop(writeln!(io::stderr(), "trialnet agent: {what}"));
    }

    async fn serve(args: &AgentArgs) -> io::Result<()> {
        let mut term = signal(SignalKind::terminate())?;
        let key = fs_err::read(&args.key)?;
        let support = tokio::task::spawn_blocking(FeatureSupport::probe).await?;
        let agent = Arc::new(Agent {
            incarnation: rand::random(),
            support,
            ..Agent::default()
        });
        let support = &agent.support;
        let inner = TcpListener::bind(("127.0.0.1", PORT)).await?;
        let outer = TcpListener::bind((args.address, PORT)).await?;
        log(format_args!(
            "listening on 127.0.0.1:{PORT}; {}",
            support
                .loss_error
                .as_deref()
                .or(support.rate_limit_error.as_deref())
                .unwrap_or("packet loss and rate limits are supported")
        ));
        let mut expire = tokio::time::interval(EXPIRY_INTERVAL);
        loop {
            tokio::select! {
                accepted = inner.accept() => if let Ok((stream, peer)) = accepted {
                    let (key, agent) = (key.clone(), Arc::clone(&agent));
                    tokio::spawn(async move { serve_connection(stream, peer, &key, &agent).await });
                },
                accepted = outer.accept() => if let Ok((stream, peer)) = accepted {
                    let reason = "the connection came from another pod or host; the node agent accepts only \
                                  port-forwards";
                    tokio::spawn(refuse(stream, peer, reason.to_owned()));
                },
                _ = expire.tick() => agent.stressors.expire(),
                _ = term.recv() => return Ok(()),
            }
        }
    }

    /// State shared by all connections.
    #[derive(Default)]
    struct Agent {
        incarnation: u64,
        support: FeatureSupport,
        delays: Delays,
        pauses: Pauses,
        probes: PodProbes,
        stressors: Stressors,
    }

    /// The results of the startup probes: for each feature, the reason why this cluster node does not support it, or
    /// `None` if it does.
    #[derive(Clone, Debug, Default)]
    struct FeatureSupport {
        loss_error: Option<String>,
        delay_error: Option<String>,
        rate_limit_error: Option<String>,
        pause_error: Option<String>,
        stress_error: Option<String>,
    }

    impl FeatureSupport {
        fn probe() -> Self {
            let failed = |what: &str, act: fn() -> io::Result<()>| {
                let error = pods::in_new_netns(act).err()?;
                Some(format!("{what} in a network namespace: {error}"))
            };
            Self {
                loss_error: failed("nf_tables", nft::probe),
                delay_error: failed("NFQUEUE", delays::probe)
                    .or_else(|| failed("nf_tables rules for NFQUEUE", nft::probe_queue)),
                rate_limit_error: failed("nf_tables packet classification", nft::probe_classes)
                    .or_else(|| failed("the HTB qdisc", tc::probe)),
                pause_error: pause::probe()
                    .err()
                    .map(|error| format!("ptrace of another process: {error}")),
                stress_error: stressors::probe()
                    .err()
                    .map(|error| format!("moving a process into a cgroup: {error}")),
            }
        }
    }

    /// Logs the refusal, sends it to the peer, and closes the connection.
    async fn refuse(mut stream: TcpStream, peer: SocketAddr, reason: String) {
        log(format_args!("refused {peer}: {reason}"));
        let refusal = Err(infra_error(
            "infra/agent-refused",
            "a valid token for a run in this cluster",
            reason,
        ));
        drop(write_response(&mut stream, &refusal).await);
        drop(stream.shutdown().await);
        // Closing a socket with unread data sends a reset, which could discard the response.
        let rest = async { tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await };
        drop(tokio::time::timeout(LINGER, rest).await);
    }

    async fn write_response(to: &mut (impl AsyncWriteExt + Unpin), response: &AgentResponse) -> io::Result<()> {
        to.write_all(&json_line(response)?).await
    }

    async fn serve_connection(mut stream: TcpStream, peer: SocketAddr, key: &[u8], agent: &Arc<Agent>) {
        let greeting = tokio::time::timeout(AUTH_TIMEOUT, read_hello(&mut stream, key)).await;
        match greeting.unwrap_or_else(|_| Err("the client did not authenticate in time".to_owned())) {
            Ok(allowed) => {
                // A failure means that the client has disconnected.
                drop(serve_requests(stream, key, allowed, agent).await);
            }
            Err(reason) => refuse(stream, peer, reason).await,
        }
    }

    /// Reads and authenticates the first line. Reads byte by byte, so that no later request is consumed.
    async fn read_hello(stream: &mut TcpStream, key: &[u8]) -> Result<BTreeSet<String>, String> {
        let mut line = Vec::new();
        loop {
            match stream.read_u8().await {
                Ok(b'\n') => break,
                Ok(byte) if (line.len() as u64) < MAX_FIRST_LINE => line.push(byte),
                Ok(_) => return Err("the first line is too long".to_owned()),
                Err(error) => return Err(format!("cannot read the first line: {error}")),
            }
        }
        authenticate(serde_json::from_slice(&line).ok(), key)
    }

    /// Checks a greeting; returns the UIDs of the pods that its token allows.
    fn authenticate(greeting: Option<AgentRequest>, key: &[u8]) -> Result<BTreeSet<String>, String> {
        match greeting {
            Some(AgentRequest::Hello { protocol, .. }) if protocol != PROTOCOL => Err(format!(
                "the client uses protocol version {protocol}, the node agent {PROTOCOL}; wait until the other runs \
                 that use this agent have finished"
            )),
            // Compare digests, so that timing does not leak the token.
            Some(AgentRequest::Hello {
                run,
                pods,
                token: shown,
                ..
            }) => {
                if Sha256::digest(&shown) == Sha256::digest(token(key, &run, &pods)) {
                    Ok(pods)
                } else {
                    Err(format!("the token is not valid for run {run:?} and these pods"))
                }
            }
            _ => Err("the first request is not a hello with a run and a token".to_owned()),
        }
    }

    /// Checks that a request concerns only the `allowed` pods and their containers.
    async fn authorize(request: &AgentRequest, allowed: &BTreeSet<String>) -> Result<(), String> {
        let (uids, containers) = request.targets();
        if let Some(uid) = uids.iter().find(|uid| !allowed.contains(**uid)) {
            return Err(format!("the token does not allow pod {uid:?}"));
        }
        if containers.is_empty() {
            return Ok(());
        }
        let (allowed, containers) = (allowed.clone(), Vec::from_iter(containers.into_iter().cloned()));
        let foreign = tokio::task::spawn_blocking(move || pods::find_foreign_container(&allowed, &containers));
        match foreign.await.map_err(io::Error::other).flatten() {
            Ok(None) => Ok(()),
            Ok(Some(id)) => Err(format!("the token does not allow container {id:?}")),
            Err(error) => Err(format!("cannot check the request's containers: {error}")),
        }
    }

    async fn serve_requests(
        stream: TcpStream,
        key: &[u8],
        mut allowed: BTreeSet<String>,
        agent: &Arc<Agent>,
    ) -> io::Result<()> {
        drop(stream.set_nodelay(true));
        let (reader, mut writer) = stream.into_split();
        let FeatureSupport {
            loss_error: loss_unsupported,
            delay_error: delay_unsupported,
            rate_limit_error: rate_limit_unsupported,
            pause_error: pause_unsupported,
            stress_error: stress_unsupported,
        } = agent.support.clone();
        let hello = Ok(Reply::Hello {
            protocol: PROTOCOL,
            incarnation: agent.incarnation,
            loss_unsupported,
            delay_unsupported,
            rate_limit_unsupported,
            pause_unsupported,
            stress_unsupported,
        });
        write_response(&mut writer, &hello).await?;
        let refused = |reason: String| {
            log(format_args!("refused a request: {reason}"));
            Err(infra_error(
                "infra/agent-refused",
                "a request about the pods of the run",
                reason,
            ))
        };
        let mut lines = FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_REQUEST));
        while let Some(line) = lines.next().await {
            let response = match serde_json::from_str(&line.map_err(io::Error::other)?) {
                Ok(greeting @ AgentRequest::Hello { .. }) => {
                    authenticate(Some(greeting), key).map_or_else(refused, |pods| {
                        allowed = pods;
                        hello.clone()
                    })
                }
                Ok(request) => match authorize(&request, &allowed).await {
                    Ok(()) => handle_request(agent, request).await,
                    Err(reason) => refused(reason),
                },
                Err(error) => refused(error.to_string()),
            };
            write_response(&mut writer, &response).await?;
        }
        Ok(())
    }

    async fn handle_request(agent: &Arc<Agent>, request: AgentRequest) -> AgentResponse {
        let to_response = |outcome: io::Result<Reply>| {
            outcome.map_err(|error| {
                infra_error(
                    "infra/agent-failed",
                    "a successful probe from inside a pod",
                    error.to_string(),
                )
            })
        };
        match request {
            AgentRequest::Hello { .. } => Err(infra_error("infra/agent-refused", "a command", "a second hello")),
            AgentRequest::Apply { lease, pods, tamper } => apply_rules(agent, lease, pods, tamper).await,
            AgentRequest::Mount {
                pod,
                path,
                read_only,
                tamper,
            } => remount((pod, path), read_only, tamper).await,
            AgentRequest::Kill {
                pod,
                containers,
                tamper,
            } => handle_kill(pod, containers, tamper).await,
            AgentRequest::Processes { containers, .. } => {
                let result = tokio::task::spawn_blocking(move || probes::processes(&containers)).await;
                to_response(result.map_err(io::Error::other).flatten().map(Reply::Processes))
            }
            AgentRequest::MeasureStress { containers, fault } => to_response(
                agent
                    .stressors
                    .measure(&containers, &fault)
                    .await
                    .map(Reply::StressUsage),
            ),
            AgentRequest::Listen { pod } => to_response(agent.probes.listen(pod).await),
            AgentRequest::ReadCounts { pod, port } => to_response(agent.probes.take_counts(pod, port).await),
            AgentRequest::Send { pod, to, sender, burst } => to_response(probes::send(pod, &to, sender, burst).await),
            AgentRequest::ProbeConnections { pod, to, timeout } => {
                to_response(probes::probe_connections(pod, to, timeout).await)
            }
        }
    }

    async fn apply_rules(
        agent: &Arc<Agent>,
        lease: Ms,
        mut pods: Vec<PodRules>,
        tamper: Option<Tamper>,
    ) -> AgentResponse {
        match tamper {
            Some(Tamper::CutNothing) => return Ok(Reply::Applied { absent: Vec::new() }),
            Some(Tamper::PauseNothing) => pods.iter_mut().for_each(|pod| pod.rules.paused.clear()),
            _ => {}
        }
        // Start stressors on this thread, because a process is killed when its spawning thread exits.
        for PodRules { pod, rules } in &pods {
            if let Err(error) = agent.stressors.set(pod, &rules.stressors, lease.duration()) {
                let expected = "a CPU stressor to start in the container";
                return Err(infra_error("infra/agent-failed", expected, error.to_string()));
            }
        }
        let agent = Arc::clone(agent);
        let result = tokio::task::spawn_blocking(move || set_pod_rules(&agent, lease, pods)).await;
        result
            .map_err(io::Error::other)
            .flatten()
            .map(|absent| Reply::Applied { absent })
            .map_err(|error| {
                log(format_args!("cannot apply rules: {error}"));
                let expected = "packet and process rules to be applied to the pods";
                infra_error("infra/agent-failed", expected, error.to_string())
            })
    }

    async fn handle_kill(pod: String, containers: Vec<String>, tamper: Option<Tamper>) -> AgentResponse {
        if tamper == Some(Tamper::KillNothing) {
            return Ok(Reply::Applied { absent: Vec::new() });
        }
        let expected = format!("no process of pod {pod} left in {}", containers.join(", "));
        let done = tokio::task::spawn_blocking(move || kill_containers(&containers));
        match done.await.map_err(io::Error::other).flatten() {
            Ok(found_any) => Ok(Reply::Applied {
                absent: if found_any { Vec::new() } else { vec![pod] },
            }),
            Err(error) => Err(infra_error("infra/agent-failed", expected, error.to_string())),
        }
    }

    /// Kills all processes in the containers, including any that start meanwhile. Returns whether there were any.
    fn kill_containers(containers: &[String]) -> io::Result<bool> {
        let begun = Instant::now();
        let mut found_any = false;
        loop {
            let mut left = Vec::new();
            for container in containers {
                let alive = |pid: &u32| {
                    crate::process_table::ProcessId::from_pid(*pid).is_some_and(|process| process.is_alive())
                };
                left.extend(pods::container_pids(container)?.into_iter().filter(alive));
            }
            if left.is_empty() {
                return Ok(found_any);
            }
            if begun.elapsed() > KILL_TIMEOUT {
                return Err(io::Error::other(format!(
                    "processes {left:?} still exist {KILL_TIMEOUT:?} after SIGKILL"
                )));
            }
            found_any = true;
            for pid in left {
                match kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL) {
                    Ok(()) | Err(Errno::ESRCH) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    async fn remount((pod, path): (String, PathBuf), read_only: bool, tamper: Option<Tamper>) -> AgentResponse {
        if tamper == Some(Tamper::CutNothing) {
            return Ok(Reply::Applied { absent: Vec::new() });
        }
        let expected = format!("{} in pod {pod} to be remounted", path.display());
        let done = tokio::task::spawn_blocking(move || {
            let found_any = mounts::set_read_only(&pod, &path, read_only)?;
            Ok(if found_any { Vec::new() } else { vec![pod] })
        });
        (done.await.map_err(io::Error::other).flatten())
            .map(|absent| Reply::Applied { absent })
            .map_err(|error: io::Error| {
                log(format_args!("{expected}: {error}"));
                infra_error("infra/agent-failed", expected, error.to_string())
            })
    }

    /// Applies the rules and returns the pods that were not found.
    fn set_pod_rules(
        Agent {
            delays, pauses: halts, ..
        }: &Agent,
        lease: Ms,
        pods: Vec<PodRules>,
    ) -> io::Result<Vec<String>> {
        let uids: Vec<&str> = pods.iter().map(|pod| pod.pod.as_str()).collect();
        let found = pods::processes(&uids)?;
        let mut absent = Vec::new();
        for PodRules { pod, rules } in &pods {
            let pids = found.get(pod.as_str()).map(Vec::as_slice).unwrap_or_default();
            let (packets, delays, uid) = (rules.clone(), delays.clone(), pod.clone());
            let act = move || {
                let rates: Vec<u64> = packets.rate_limits.iter().map(|bound| bound.rate).collect();
                // Create the classes before packets are assigned to them, and delete them afterwards.
                if !rates.is_empty() {
                    tc::set(&rates)?;
                }
                delays.set(&uid, &packets, lease)?;
                if rates.is_empty() { tc::set(&[]) } else { Ok(()) }
            };
            let passes = match pods::in_netns_of_pids(pod, pids, act) {
                // A host-network pod never has packet rules, so there is nothing to clear.
                Err(error) if rules.has_no_packet_rules() && error.kind() == io::ErrorKind::Unsupported => Some(()),
                done => done?,
            };
            halts.set(pod, &rules.paused, lease.duration())?;
            if passes.is_none() {
                absent.push(pod.clone());
            }
        }
        Ok(absent)
    }

    #[cfg(test)]
    mod tests {
        use serde_json::{Value, json};
        use trialnet_testutil::freeze_clock;

        use super::*;

        /// Sends these lines on a new connection and returns the last response.
        async fn last_response(first: &str) -> AgentResponse {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (server, peer) = listener.accept().await.unwrap();
            client.write_all(first.as_bytes()).await.unwrap();
            client.shutdown().await.unwrap();
            serve_connection(server, peer, b"key", &Arc::new(Agent::default())).await;
            let mut text = String::new();
            client.read_to_string(&mut text).await.unwrap();
            serde_json::from_str(text.lines().last().unwrap()).unwrap()
        }

        /// Builds a hello for run `cafe` that claims pod `mine`, with the token of `run` for `pod`.
        fn hello(protocol: u32, run: &str, pod: &str) -> String {
            let request = AgentRequest::Hello {
                protocol,
                run: "cafe".to_owned(),
                pods: ["mine".to_owned()].into(),
                token: token(b"key", run, &[pod.to_owned()].into()),
            };
            serde_json::to_string(&request).unwrap() + "\n"
        }

        #[tokio::test(start_paused = true)]
        async fn a_token_works_only_on_its_pods() {
            let _frozen = freeze_clock();
            let greeting = hello(PROTOCOL, "cafe", "mine");
            let send = async |request: Value| last_response(&format!("{greeting}{request}\n")).await;
            let own = send(json!({ "Kill": { "pod": "mine", "containers": [] } })).await;
            assert!(matches!(own, Ok(Reply::Applied { .. })), "{own:?}");
            for request in [
                json!({ "Kill": { "pod": "other", "containers": [] } }),
                json!({ "Processes": { "pod": "mine", "containers": ["not-an-id"] } }),
                json!({ "Listen": { "pod": "other" } }),
                json!({ "Mount": { "pod": "other", "path": "/data", "read_only": true } }),
                json!({ "Apply": { "lease": 1, "pods": [{ "pod": "other", "rules": { "losses": [], "rate_limits": [] } }] } }),
            ] {
                let error = send(request).await.unwrap_err();
                assert!(error.observed.starts_with("the token does not allow"), "{error}");
            }
        }

        #[tokio::test(start_paused = true)]
        async fn connections_without_a_valid_token_are_refused() {
            let _frozen = freeze_clock();
            let good = last_response(&hello(PROTOCOL, "cafe", "mine")).await;
            assert!(matches!(good, Ok(Reply::Hello { .. })), "{good:?}");
            let command = "{\"Apply\":{\"lease\":1,\"pods\":[]}}\n".to_owned();
            let other = hello(PROTOCOL, "beef", "mine");
            let stolen = hello(PROTOCOL, "cafe", "other");
            let later = hello(PROTOCOL + 1, "cafe", "mine");
            for bad in [
                command,
                other,
                stolen,
                later,
                String::new(),
                "\n".to_owned(),
                "x".repeat(33 << 10),
            ] {
                let error = last_response(&bad).await.unwrap_err();
                assert_eq!(error.code, "infra/agent-refused", "{bad}");
            }
        }
    }
}
