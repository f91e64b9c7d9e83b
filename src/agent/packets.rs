//! The agent: on each machine of a cluster where a run needs it, it makes packets on their way into a pod be lost or wait, and leave it no faster
//! than they may. A proxy of a link sees a stream and cannot do that to packets; the kernel of the pod's machine can. In pods that somebody else made there is
//! no supervisor either: there it also halts processes (`halts`), ends them, keeps processors busy
//! (`stresses`), and looks (`looks`).
//!
//! It keeps nothing: whoever asks says all rules of a run's pods on this machine, again and again, and the kernel ends what is not renewed
//! (see `nft`). So neither its end, nor trialnet's, nor that of both leaves a fault on. Mounts of containers that it makes read-only (`mounts`) the supervisors
//! in them hold under their leases. It is reached through a port-forward to a loopback
//! port of its pod, with a token that names the pods of the run; at the pod's own address it refuses whoever comes, and writes down who it was.

#[cfg(target_os = "linux")]
mod delays;
#[cfg(target_os = "linux")]
mod halts;
#[cfg(target_os = "linux")]
mod looks;
#[cfg(target_os = "linux")]
mod mounts;
#[cfg(target_os = "linux")]
mod netlink;
#[cfg(target_os = "linux")]
mod nft;
#[cfg(target_os = "linux")]
mod pods;
pub mod protocol;
#[cfg(target_os = "linux")]
mod stresses;
#[cfg(target_os = "linux")]
mod tc;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of the hidden subcommand `agent`.
#[derive(Clone, Debug, clap::Args)]
pub struct AgentArgs {
    /// The file with the key of this cluster's agents
    #[arg(long)]
    pub key: PathBuf,
    /// The pod's own address
    #[arg(long)]
    pub address: IpAddr,
}

/// Runs as the agent, until SIGTERM.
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

/// Has so many threads want a processor in a container of this machine; returns when they have ended.
pub(super) fn stress_within(container: &str, cpu: u32) -> ExitCode {
    #[cfg(target_os = "linux")]
    return stresses::within(container, cpu).unwrap_or_else(|error| {
        // The agent's own log has it then.
        drop(std::io::Write::write_fmt(
            &mut std::io::stderr(),
            format_args!("trialnet agent: processors in {container}: {error}\n"),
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
    use trialnet_model::error::trouble;
    use trialnet_model::record::json_line;

    use super::delays::{self, Delays};
    use super::halts::{self, Halts};
    use super::looks::{self, Looks};
    use super::protocol::{Answer, Ask, PORT, PROTOCOL, PodRules, Reply, token};
    use super::stresses::{self, Stresses};
    use super::{AgentArgs, mounts, nft, pods, tc};
    use crate::tamper::Tamper;

    /// How long a connection may take to say who it is.
    const GREETING: Duration = Duration::from_secs(5);
    /// How long, and for how many bytes, the end of a connection that was refused is waited for.
    const LINGER: Duration = Duration::from_millis(200);
    const LAST_WORDS: u64 = 64 << 10;
    /// The longest first line of one that has not said who it is yet, in bytes.
    const FIRST_LINE: u64 = 32 << 10;
    /// The longest line after that, in bytes.
    const MAX_REQUEST: usize = 16 << 20;
    /// How long processes may take to be gone after SIGKILL.
    const END: Duration = Duration::from_secs(3);
    /// How often it is looked whether somebody still renews what uses processors.
    const EXPIRE: Duration = Duration::from_millis(100);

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
        // Nothing can be done about a log that cannot be written.
        drop(writeln!(io::stderr(), "trialnet agent: {what}"));
    }

    async fn serve(args: &AgentArgs) -> io::Result<()> {
        let mut term = signal(SignalKind::terminate())?;
        let key = fs_err::read(&args.key)?;
        let able = tokio::task::spawn_blocking(Able::probe).await?;
        let agent = Arc::new(Agent {
            incarnation: rand::random(),
            able,
            ..Agent::default()
        });
        let able = &agent.able;
        let inner = TcpListener::bind(("127.0.0.1", PORT)).await?;
        let outer = TcpListener::bind((args.address, PORT)).await?;
        log(format_args!(
            "at 127.0.0.1:{PORT}; {}",
            able.cannot
                .as_deref()
                .or(able.unbound.as_deref())
                .unwrap_or("packets can be lost and bound here")
        ));
        let mut expire = tokio::time::interval(EXPIRE);
        loop {
            tokio::select! {
                accepted = inner.accept() => if let Ok((stream, peer)) = accepted {
                    let (key, agent) = (key.clone(), Arc::clone(&agent));
                    tokio::spawn(async move { converse(stream, peer, &key, &agent).await });
                },
                accepted = outer.accept() => if let Ok((stream, peer)) = accepted {
                    let why = "it came from another pod or machine; the agent is reached through a port-forward only";
                    tokio::spawn(refuse(stream, peer, why.to_owned()));
                },
                _ = expire.tick() => agent.stresses.expire(),
                _ = term.recv() => return Ok(()),
            }
        }
    }

    /// What all who ask have in common.
    #[derive(Default)]
    struct Agent {
        incarnation: u64,
        able: Able,
        delays: Delays,
        halts: Halts,
        looks: Looks,
        stresses: Stresses,
    }

    /// Why this machine cannot do what an agent is for; found by trying.
    #[derive(Clone, Debug, Default)]
    struct Able {
        cannot: Option<String>,
        undelayed: Option<String>,
        unbound: Option<String>,
        unhalted: Option<String>,
        unstressed: Option<String>,
    }

    impl Able {
        fn probe() -> Self {
            let failed = |what: &str, act: fn() -> io::Result<()>| {
                let error = pods::apart(act).err()?;
                Some(format!("{what} in a network namespace: {error}"))
            };
            Self {
                cannot: failed("nf_tables", nft::probe),
                undelayed: failed("a queue of netfilter", delays::probe)
                    .or_else(|| failed("rules of nf_tables that lead to it", nft::probe_queue)),
                unbound: failed("classes of nf_tables", nft::probe_classes)
                    .or_else(|| failed("the queueing discipline HTB", tc::probe)),
                unhalted: halts::probe()
                    .err()
                    .map(|error| format!("ptrace of another process: {error}")),
                unstressed: stresses::probe()
                    .err()
                    .map(|error| format!("moving a process into a control group: {error}")),
            }
        }
    }

    /// Says no, and writes down to whom.
    async fn refuse(mut stream: TcpStream, peer: SocketAddr, why: String) {
        log(format_args!("refused {peer}: {why}"));
        let no = Err(trouble(
            "infra/agent-refused",
            "a run of this cluster, with its token",
            why,
        ));
        drop(say(&mut stream, &no).await);
        drop(stream.shutdown().await);
        // A connection that is closed with words of the other end unread takes ours with it.
        let rest = async { tokio::io::copy(&mut stream.take(LAST_WORDS), &mut tokio::io::sink()).await };
        drop(tokio::time::timeout(LINGER, rest).await);
    }

    async fn say(to: &mut (impl AsyncWriteExt + Unpin), answer: &Answer) -> io::Result<()> {
        to.write_all(&json_line(answer)?).await
    }

    async fn converse(mut stream: TcpStream, peer: SocketAddr, key: &[u8], agent: &Arc<Agent>) {
        let greeting = tokio::time::timeout(GREETING, greeting(&mut stream, key)).await;
        match greeting.unwrap_or_else(|_| Err("it did not say who it is".to_owned())) {
            Ok(allowed) => {
                // The other end is gone if this fails, which is its own business.
                drop(answer_all(stream, key, allowed, agent).await);
            }
            Err(why) => refuse(stream, peer, why).await,
        }
    }

    /// The first line of a connection, byte by byte: what follows it is read by somebody else.
    async fn greeting(stream: &mut TcpStream, key: &[u8]) -> Result<BTreeSet<String>, String> {
        let mut line = Vec::new();
        loop {
            match stream.read_u8().await {
                Ok(b'\n') => break,
                Ok(byte) if (line.len() as u64) < FIRST_LINE => line.push(byte),
                Ok(_) => return Err("its first line is too long".to_owned()),
                Err(error) => return Err(format!("it said nothing: {error}")),
            }
        }
        authenticate(serde_json::from_slice(&line).ok(), key)
    }

    /// Checks a greeting; returns the UIDs of the pods that its token allows.
    fn authenticate(greeting: Option<Ask>, key: &[u8]) -> Result<BTreeSet<String>, String> {
        match greeting {
            Some(Ask::Hello { protocol, .. }) if protocol != PROTOCOL => Err(format!(
                "it speaks version {protocol}, this agent version {PROTOCOL}; wait until the runs that share it are over"
            )),
            // The digests are compared, so that the time that it takes says nothing of the token.
            Some(Ask::Hello {
                run,
                pods,
                token: shown,
                ..
            }) => {
                if Sha256::digest(&shown) == Sha256::digest(token(key, &run, &pods)) {
                    Ok(pods)
                } else {
                    Err(format!("its token is not that of run {run:?} and these pods"))
                }
            }
            _ => Err("it did not begin with a run and its token".to_owned()),
        }
    }

    /// Checks that a request concerns only the `allowed` pods and their containers.
    async fn authorize(ask: &Ask, allowed: &BTreeSet<String>) -> Result<(), String> {
        let (uids, containers) = ask.targets();
        if let Some(uid) = uids.iter().find(|uid| !allowed.contains(**uid)) {
            return Err(format!("its token does not allow the pod {uid:?}"));
        }
        if containers.is_empty() {
            return Ok(());
        }
        let (allowed, containers) = (allowed.clone(), Vec::from_iter(containers.into_iter().cloned()));
        let foreign = tokio::task::spawn_blocking(move || pods::find_foreign_container(&allowed, &containers));
        match foreign.await.map_err(io::Error::other).flatten() {
            Ok(None) => Ok(()),
            Ok(Some(id)) => Err(format!("its token does not allow the container {id:?}")),
            Err(error) => Err(format!("its containers could not be checked: {error}")),
        }
    }

    async fn answer_all(
        stream: TcpStream,
        key: &[u8],
        mut allowed: BTreeSet<String>,
        agent: &Arc<Agent>,
    ) -> io::Result<()> {
        drop(stream.set_nodelay(true));
        let (reader, mut writer) = stream.into_split();
        let Able {
            cannot,
            undelayed,
            unbound,
            unhalted,
            unstressed,
        } = agent.able.clone();
        let hello = Ok(Reply::Hello {
            protocol: PROTOCOL,
            incarnation: agent.incarnation,
            cannot,
            undelayed,
            unbound,
            unhalted,
            unstressed,
        });
        say(&mut writer, &hello).await?;
        let refused = |why: String| {
            log(format_args!("refused a request: {why}"));
            Err(trouble(
                "infra/agent-refused",
                "a request about the pods of the run",
                why,
            ))
        };
        let mut lines = FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_REQUEST));
        while let Some(line) = lines.next().await {
            let answer = match serde_json::from_str(&line.map_err(io::Error::other)?) {
                Ok(greeting @ Ask::Hello { .. }) => authenticate(Some(greeting), key).map_or_else(refused, |pods| {
                    allowed = pods;
                    hello.clone()
                }),
                Ok(ask) => match authorize(&ask, &allowed).await {
                    Ok(()) => answer(agent, ask).await,
                    Err(why) => refused(why),
                },
                Err(error) => refused(error.to_string()),
            };
            say(&mut writer, &answer).await?;
        }
        Ok(())
    }

    async fn answer(agent: &Arc<Agent>, ask: Ask) -> Answer {
        let seen = |seen: io::Result<Reply>| {
            seen.map_err(|error| trouble("infra/agent-failed", "a look from within a pod", error.to_string()))
        };
        match ask {
            Ask::Hello { .. } => Err(trouble("infra/agent-refused", "an order", "another greeting")),
            Ask::Hold { lease, pods, tamper } => hold(agent, lease, pods, tamper).await,
            Ask::Mount {
                pod,
                path,
                read_only,
                tamper,
            } => remount((pod, path), read_only, tamper).await,
            Ask::Kill {
                pod,
                containers,
                tamper,
            } => end_all(pod, containers, tamper).await,
            Ask::Processes { containers, .. } => {
                let look = tokio::task::spawn_blocking(move || looks::processes(&containers)).await;
                seen(look.map_err(io::Error::other).flatten().map(Reply::Processes))
            }
            Ask::Stressed { containers, fault } => {
                seen(agent.stresses.look(&containers, &fault).await.map(Reply::Stressed))
            }
            Ask::Listen { pod } => seen(agent.looks.listen(pod).await),
            Ask::Heard { pod, port } => seen(agent.looks.heard(pod, port).await),
            Ask::Send {
                pod,
                to,
                sender,
                volley,
            } => seen(looks::send(pod, &to, sender, volley).await),
            Ask::Reach { pod, to, limit } => seen(looks::reach(pod, to, limit).await),
        }
    }

    async fn hold(agent: &Arc<Agent>, lease: Ms, mut pods: Vec<PodRules>, tamper: Option<Tamper>) -> Answer {
        match tamper {
            Some(Tamper::CutNothing) => return Ok(Reply::Held { absent: Vec::new() }),
            Some(Tamper::PauseNothing) => pods.iter_mut().for_each(|pod| pod.rules.halted.clear()),
            _ => {}
        }
        // Here, since the kernel ends a process with the thread that has started it.
        for PodRules { pod, rules } in &pods {
            if let Err(error) = agent.stresses.set(pod, &rules.busy, lease.duration()) {
                let expected = "threads that want a processor in a container";
                return Err(trouble("infra/agent-failed", expected, error.to_string()));
            }
        }
        let agent = Arc::clone(agent);
        let held = tokio::task::spawn_blocking(move || set(&agent, lease, pods)).await;
        held.map_err(io::Error::other)
            .flatten()
            .map(|absent| Reply::Held { absent })
            .map_err(|error| {
                log(format_args!("rules were not taken: {error}"));
                let expected = "what becomes of packets and processes of pods";
                trouble("infra/agent-failed", expected, error.to_string())
            })
    }

    async fn end_all(pod: String, containers: Vec<String>, tamper: Option<Tamper>) -> Answer {
        if tamper == Some(Tamper::KillNothing) {
            return Ok(Reply::Held { absent: Vec::new() });
        }
        let expected = format!("no process of pod {pod} in {}", containers.join(", "));
        let done = tokio::task::spawn_blocking(move || end(&containers));
        match done.await.map_err(io::Error::other).flatten() {
            Ok(there) => Ok(Reply::Held {
                absent: if there { Vec::new() } else { vec![pod] },
            }),
            Err(error) => Err(trouble("infra/agent-failed", expected, error.to_string())),
        }
    }

    /// Ends all processes of containers, also those that come meanwhile; whether there was one.
    fn end(containers: &[String]) -> io::Result<bool> {
        let begun = Instant::now();
        let mut there = false;
        loop {
            let mut left = Vec::new();
            for container in containers {
                let alive = |pid: &u32| crate::table::Proc::now(*pid).is_some_and(|process| process.alive());
                left.extend(pods::of_container(container)?.into_iter().filter(alive));
            }
            if left.is_empty() {
                return Ok(there);
            }
            if begun.elapsed() > END {
                return Err(io::Error::other(format!(
                    "{left:?} are still there {END:?} after SIGKILL"
                )));
            }
            there = true;
            for pid in left {
                match kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL) {
                    Ok(()) | Err(Errno::ESRCH) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    async fn remount((pod, path): (String, PathBuf), read_only: bool, tamper: Option<Tamper>) -> Answer {
        if tamper == Some(Tamper::CutNothing) {
            return Ok(Reply::Held { absent: Vec::new() });
        }
        let expected = format!("{} of pod {pod} remounted", path.display());
        let done = tokio::task::spawn_blocking(move || {
            let there = mounts::set(&pod, &path, read_only)?;
            Ok(if there { Vec::new() } else { vec![pod] })
        });
        (done.await.map_err(io::Error::other).flatten())
            .map(|absent| Reply::Held { absent })
            .map_err(|error: io::Error| {
                log(format_args!("{expected}: {error}"));
                trouble("infra/agent-failed", expected, error.to_string())
            })
    }

    /// Sets the rules; returns the pods that are not there.
    fn set(Agent { delays, halts, .. }: &Agent, lease: Ms, pods: Vec<PodRules>) -> io::Result<Vec<String>> {
        let uids: Vec<&str> = pods.iter().map(|pod| pod.pod.as_str()).collect();
        let found = pods::processes(&uids)?;
        let mut absent = Vec::new();
        for PodRules { pod, rules } in &pods {
            let pids = found.get(pod.as_str()).map(Vec::as_slice).unwrap_or_default();
            let (packets, delays, uid) = (rules.clone(), delays.clone(), pod.clone());
            let act = move || {
                let rates: Vec<u64> = packets.bounds.iter().map(|bound| bound.rate).collect();
                // The classes are there before a packet is in one, and until none is.
                if !rates.is_empty() {
                    tc::set(&rates)?;
                }
                delays.set(&uid, &packets, lease)?;
                if rates.is_empty() { tc::set(&[]) } else { Ok(()) }
            };
            let passes = match pods::inside(pod, pids, act) {
                // There is no rule to set, and there was none.
                Err(error) if rules.all_pass() && error.kind() == io::ErrorKind::Unsupported => Some(()),
                done => done?,
            };
            halts.set(pod, &rules.halted, lease.duration())?;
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

        /// The last answer on a connection that sends these lines.
        async fn told(first: &str) -> Answer {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (server, peer) = listener.accept().await.unwrap();
            client.write_all(first.as_bytes()).await.unwrap();
            client.shutdown().await.unwrap();
            converse(server, peer, b"key", &Arc::new(Agent::default())).await;
            let mut text = String::new();
            client.read_to_string(&mut text).await.unwrap();
            serde_json::from_str(text.lines().last().unwrap()).unwrap()
        }

        /// A greeting of the run `cafe` that claims the pod `mine`, with the token of `run` for `pod`.
        fn hello(protocol: u32, run: &str, pod: &str) -> String {
            let ask = Ask::Hello {
                protocol,
                run: "cafe".to_owned(),
                pods: ["mine".to_owned()].into(),
                token: token(b"key", run, &[pod.to_owned()].into()),
            };
            serde_json::to_string(&ask).unwrap() + "\n"
        }

        #[tokio::test(start_paused = true)]
        async fn a_token_works_only_on_its_pods() {
            let _frozen = freeze_clock();
            let greeting = hello(PROTOCOL, "cafe", "mine");
            let ask = async |request: Value| told(&format!("{greeting}{request}\n")).await;
            let own = ask(json!({ "Kill": { "pod": "mine", "containers": [] } })).await;
            assert!(matches!(own, Ok(Reply::Held { .. })), "{own:?}");
            for request in [
                json!({ "Kill": { "pod": "other", "containers": [] } }),
                json!({ "Processes": { "pod": "mine", "containers": ["not-an-id"] } }),
                json!({ "Listen": { "pod": "other" } }),
                json!({ "Mount": { "pod": "other", "path": "/data", "read_only": true } }),
                json!({ "Hold": { "lease": 1, "pods": [{ "pod": "other", "rules": { "lost": [], "bounds": [] } }] } }),
            ] {
                let error = ask(request).await.unwrap_err();
                assert!(error.seen.starts_with("its token does not allow"), "{error}");
            }
        }

        #[tokio::test(start_paused = true)]
        async fn only_a_run_with_its_token_is_heard() {
            let _frozen = freeze_clock();
            let good = told(&hello(PROTOCOL, "cafe", "mine")).await;
            assert!(matches!(good, Ok(Reply::Hello { .. })), "{good:?}");
            let order = "{\"Hold\":{\"lease\":1,\"pods\":[]}}\n".to_owned();
            let other = hello(PROTOCOL, "beef", "mine");
            let stolen = hello(PROTOCOL, "cafe", "other");
            let later = hello(PROTOCOL + 1, "cafe", "mine");
            for bad in [
                order,
                other,
                stolen,
                later,
                String::new(),
                "\n".to_owned(),
                "x".repeat(33 << 10),
            ] {
                let told = told(&bad).await.unwrap_err();
                assert_eq!(told.code, "infra/agent-refused", "{bad}");
            }
        }
    }
}
