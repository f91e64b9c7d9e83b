//! The local backend: runs nodes as plain processes on the host, without root.
//!
//! The local supervisor ([`trialnet_agent::local_supervisor`]) owns the processes. Trialnet's own process checks
//! process states and probes links, so that faults are verified independently of the component that injects them.

mod address;
mod client;
mod home;
mod probe;
mod session;
mod throughput;
mod traffic;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::{OnceCell, mpsc};
use trialnet_agent::host::OomKills;
use trialnet_agent::process_table::ProcessId;
use trialnet_agent::protocol::{ComponentDef, JobDef, LinkDef, LinkRateLimit, LocalRequest, NodeDef, Reply, Setup};
pub use trialnet_agent::registry::{RunEntry, RunLiveness, gc, list_runs};
use trialnet_agent::tamper::Tamper;
use trialnet_agent::{corrupt, host, process_table, registry, snapshots};
use trialnet_chain::endpoint::Endpoint;
use trialnet_engine::backend::{
    Deployer, LinkState, Links, NodeOps, Nodes, ProcessOp, Teardown, Volumes, async_trait, unsupported,
};
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::link::{LinkEvidence, LinkId, LinkProbeOptions, PacketEvidence, PacketShape, ProbeBurst};
use trialnet_model::process::{ComponentState, NodeState, RunState};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::spec::{Addresses, Capabilities, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::sync::lock;
use trialnet_model::traffic::Traffic;
use trialnet_model::volume::{Damage, Digest, SnapshotOp};
use trialnet_model::{Ms, NodeName};

use self::client::Client;

/// The file in the log directory that receives the local supervisor's standard error.
const SUPERVISOR_LOG: &str = "trialnet.guard.log";
/// Timeout for requests that the local supervisor handles immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for starting all nodes. Each takes milliseconds, but the host may be busy.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long teardown may exceed the grace period before the local supervisor is killed.
const TEARDOWN_SLACK: Duration = Duration::from_millis(1500);

/// Returns the capabilities of this backend.
#[must_use]
pub fn capabilities() -> &'static Capabilities {
    static CAPABILITIES: LazyLock<Capabilities> = LazyLock::new(|| Capabilities {
        backend: "local",
        unsupported: [
            (
                "loss",
                "local links go through TCP proxies, which can delay or block a stream but cannot drop packets; use \
                 `delay`, or the kubernetes backend",
            ),
            (
                "one-way",
                "local links go through TCP proxies, which cannot model a one-way cut, since it soon stalls the other \
                 direction too; cut both directions, or use the kubernetes backend",
            ),
            #[cfg(not(target_os = "linux"))]
            (
                "bandwidth",
                "measuring a link's throughput needs extra loopback addresses, which only Linux has by default; use \
                 `delay`, or the kubernetes backend",
            ),
            (
                "pods",
                "local nodes are processes, not pods that can be deleted or evicted; use `method = \"process\"`, or \
                 the kubernetes backend",
            ),
            (
                "kube-nodes",
                "there are no cluster nodes, only the host that trialnet itself runs on; use `stop` or `kill`, or the \
                 kubernetes backend",
            ),
            (
                "stress",
                "local nodes have no resource limits of their own, so a stressor would affect all nodes and trialnet; \
                 use `pause` or `delay`, or the kubernetes backend",
            ),
            (
                "fill",
                "`disk_fill` needs a size-limited volume, and local nodes share the host's file system; use the \
                 kubernetes backend",
            ),
            (
                "read-only",
                "local nodes share the host's file system, which only root could remount read-only, and not per node; \
                 use the kubernetes backend",
            ),
            (
                "on-restart",
                "local nodes have no pod or container that could be replaced, so link faults and pauses persist \
                 across restarts; remove `on_restart`, or use the kubernetes backend",
            ),
            (
                "attach",
                "there are no pods to attach to; remove `attach`, or use the kubernetes backend",
            ),
            (
                "packet-links",
                "packet rules need a network namespace for each node, and local nodes share the host's; remove \
                 link_faults, or use the kubernetes backend",
            ),
            (
                "observe-cluster",
                "there is no cluster for the observer to run in; use `from = \"host\"`, or the kubernetes backend",
            ),
        ]
        .into_iter()
        .collect(),
    });
    &CAPABILITIES
}

/// The local backend's settings for a run.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The executable that implements the hidden subcommands `guard` and `shim`, and
    /// [`trialnet_model::spec::Program::Trialnet`].
    pub exe: PathBuf,
    /// The run directory, which contains the node homes and logs.
    pub run_dir: PathBuf,
    /// The run ID, unique on this host: letters, digits, `-`, `_` and `.`.
    pub run_id: String,
    /// The scenario's name, for `ps`.
    pub scenario: String,
    /// How long faults stay active without a renewal.
    pub lease: Ms,
    /// The registry directory; `None` uses [`registry::state_dir`].
    pub state_dir: Option<PathBuf>,
    /// A deliberate malfunction of the local supervisor, for tests; `None` uses its environment.
    pub tamper: Option<Tamper>,
}

impl LocalOptions {
    /// Creates options with the default lease of ten seconds and the default registry.
    #[must_use]
    pub fn new(exe: PathBuf, run_dir: PathBuf, run_id: String) -> Self {
        Self {
            exe,
            run_dir,
            run_id,
            scenario: String::new(),
            lease: Ms::secs(10),
            state_dir: None,
            tamper: None,
        }
    }

    fn homes(&self) -> PathBuf {
        self.run_dir.join("homes")
    }

    fn logs(&self) -> PathBuf {
        self.run_dir.join("logs")
    }
}

/// The local backend. Clones share state.
///
/// Nothing is created before [`Deployer::reserve`]. The local supervisor tears the network down when the last clone is
/// dropped or trialnet dies.
#[derive(Clone)]
pub struct Local {
    shared: Arc<Shared>,
}

struct Shared {
    options: LocalOptions,
    records: mpsc::UnboundedSender<Record>,
    supervisor: OnceCell<Client>,
    addresses: OnceLock<Addresses>,
    baseline: OnceLock<traffic::Baseline>,
    nodes: Mutex<BTreeMap<String, TrackedNode>>,
    /// Whether node homes may be written. Locked during writes, so that nothing is written after their removal.
    homes_open: Mutex<bool>,
    oom_kills: Mutex<OomKills>,
}

/// Trialnet's own record of a node.
struct TrackedNode {
    spec: NodeSpec,
    components: BTreeMap<String, Generation>,
}

/// The latest process of a component.
#[derive(Clone, Copy)]
struct Generation {
    number: u32,
    pid: u32,
    /// `None` if the process exited before it could be inspected.
    process: Option<ProcessId>,
}

impl Local {
    /// Creates the backend for one run. Node events are sent to `records`.
    #[must_use]
    pub fn new(mut options: LocalOptions, records: mpsc::UnboundedSender<Record>) -> Self {
        // Processes start in their homes, where a relative path would resolve differently.
        for path in [&mut options.exe, &mut options.run_dir] {
            if let Ok(absolute) = std::path::absolute(&*path) {
                *path = absolute;
            }
        }
        Self {
            shared: Arc::new(Shared {
                options,
                records,
                supervisor: OnceCell::new(),
                addresses: OnceLock::new(),
                baseline: OnceLock::new(),
                nodes: Mutex::default(),
                homes_open: Mutex::new(true),
                oom_kills: Mutex::default(),
            }),
        }
    }

    /// Returns the client of the local supervisor, starting it on first use.
    async fn supervisor(&self) -> Result<&Client, InfraError> {
        self.shared
            .supervisor
            .get_or_try_init(|| Box::pin(self.start_supervisor()))
            .await
    }

    async fn start_supervisor(&self) -> Result<Client, InfraError> {
        let LocalOptions {
            exe,
            run_dir,
            run_id,
            scenario,
            lease,
            state_dir,
            tamper,
        } = &self.shared.options;
        let failed = |error: std::io::Error| {
            infra_error(
                "infra/supervisor-setup",
                "the local supervisor starts",
                error.to_string(),
            )
        };
        check_run_id(run_id)?;
        if !*lock(&self.shared.homes_open) {
            return Err(infra_error(
                "infra/supervisor-setup",
                "an active run",
                "it was already torn down",
            ));
        }
        let state_dir = match state_dir {
            Some(dir) => registry::prepare(dir).map(|()| dir.clone()),
            None => registry::state_dir(),
        }
        .map_err(failed)?;
        let logs = self.shared.options.logs();
        std::fs::create_dir_all(&logs).map_err(failed)?;
        // Leftovers of earlier runs may still hold addresses.
        let dir = state_dir.clone();
        drop(tokio::task::spawn_blocking(move || registry::gc_in(&dir, false)).await);
        let client = Client::spawn(exe, &logs.join(SUPERVISOR_LOG), Arc::downgrade(&self.shared)).map_err(failed)?;
        let setup = Setup {
            run: run_id.clone(),
            scenario: scenario.clone(),
            owner: std::process::id(),
            exe: exe.clone(),
            run_dir: run_dir.clone(),
            homes: self.shared.options.homes(),
            state_dir,
            lease: *lease,
            tamper: *tamper,
        };
        client.request(LocalRequest::Setup(setup), REQUEST_TIMEOUT).await?;
        Ok(client)
    }

    async fn do_reserve(&self, node_requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let supervisor = self.supervisor().await?;
        let homes = self.shared.options.homes();
        let addresses = address::choose(supervisor, &homes, node_requests, links).await?;
        let mut defs = Vec::with_capacity(links.len());
        for link in links {
            let listen = addresses.links[link];
            let target = address::port_address(&addresses, &link.to, &link.port)?;
            defs.push(LinkDef {
                link: link.clone(),
                listen,
                target,
                source: (addresses.nodes.get(&link.from)).and_then(|from| address::link_source(from.ip)),
                throughput_probe: address::meter(listen),
            });
        }
        let baseline = blocking(|| Ok(traffic::Baseline::read())).await?;
        drop(self.shared.baseline.set(baseline));
        supervisor.request(LocalRequest::Link(defs), REQUEST_TIMEOUT).await?;
        // Called once; a second call would find the first one's links still open and fail before this.
        drop(self.shared.addresses.set(addresses.clone()));
        Ok(addresses)
    }

    async fn do_apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        let supervisor = self.supervisor().await?;
        let binaries = home::resolve_binaries(specs, &self.shared.options.exe)?;
        let (shared, own) = (self.shared.clone(), specs.to_vec());
        blocking(move || own.iter().try_for_each(|spec| shared.write_home(spec))).await?;
        let defs = specs.iter().map(|spec| self.shared.define(spec, &binaries)).collect();
        supervisor.request(LocalRequest::Define(defs), REQUEST_TIMEOUT).await?;
        {
            let mut nodes = lock(&self.shared.nodes);
            for spec in specs {
                let components = nodes.remove(&spec.name).map(|view| view.components).unwrap_or_default();
                nodes.insert(
                    spec.name.clone(),
                    TrackedNode {
                        spec: spec.clone(),
                        components,
                    },
                );
            }
        }
        let started = specs
            .iter()
            .filter(|spec| spec.started)
            .map(|spec| spec.name.clone())
            .collect();
        supervisor.request(LocalRequest::Start(started), START_TIMEOUT).await?;
        Ok(())
    }

    async fn do_start(&self, node: &str) -> Result<(), InfraError> {
        let spec = self.shared.with_node(node, |view| {
            let mut spec = view.spec.clone();
            // Skip running components: rewriting their files would remove their sockets.
            let alive = |name: &str| {
                view.components
                    .get(name)
                    .and_then(|last| last.process)
                    .is_some_and(ProcessId::is_alive)
            };
            spec.components.retain(|component| !alive(&component.name));
            spec
        })?;
        let shared = self.shared.clone();
        blocking(move || shared.write_home(&spec)).await?;
        self.send_command(LocalRequest::Start(vec![node.to_owned()]), REQUEST_TIMEOUT)
            .await
    }

    async fn do_replace(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        let supervisor = self.supervisor().await?;
        let binaries = home::resolve_binaries(std::slice::from_ref(spec), &self.shared.options.exe)?;
        let (shared, own) = (self.shared.clone(), spec.clone());
        blocking(move || shared.write_home(&own)).await?;
        // The local supervisor rejects this for a running node.
        supervisor
            .request(
                LocalRequest::Define(vec![self.shared.define(spec, &binaries)]),
                REQUEST_TIMEOUT,
            )
            .await?;
        if let Some(view) = lock(&self.shared.nodes).get_mut(&spec.name) {
            view.spec = spec.clone();
        }
        self.send_command(LocalRequest::Start(vec![spec.name.clone()]), REQUEST_TIMEOUT)
            .await
    }

    async fn do_wipe(&self, node: &str) -> Result<(), InfraError> {
        let (spec, up) = self.shared.with_node(node, |view| {
            let alive = |generation: &Generation| generation.process.is_some_and(ProcessId::is_alive);
            (view.spec.clone(), view.components.values().any(alive))
        })?;
        if up {
            let expected = "the node is down before its data is removed";
            return Err(node_infra_error("infra/node-running", node, expected, "it is running"));
        }
        let shared = self.shared.clone();
        blocking(move || shared.empty_home(&spec)).await
    }

    /// Computes the digests in this process, independently of the local supervisor, which corrupts the files.
    async fn do_digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        let Some(root) = self.first_volume(node)? else {
            return Ok(Vec::new());
        };
        let (node, pattern) = (node.to_owned(), pattern.to_owned());
        blocking(move || corrupt::digests(&node, &root, &pattern)).await
    }

    async fn do_read(&self, node: &str, file: &str) -> Result<String, InfraError> {
        let root = self.first_volume(node)?.unwrap_or_default();
        let (node, file) = (node.to_owned(), file.to_owned());
        blocking(move || snapshots::read(&node, &root, &file)).await
    }

    fn first_volume(&self, node: &str) -> Result<Option<PathBuf>, InfraError> {
        let first = self.shared.with_node(node, |view| view.spec.volumes.first().cloned())?;
        Ok(first.map(|first| self.shared.options.homes().join(node).join(first)))
    }

    async fn do_run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        let Job {
            name,
            program: binary,
            args,
            env,
            user: _,
            timeout: limit,
            node,
            volumes,
        } = job;
        let supervisor = self.supervisor().await?;
        let LocalOptions { exe, run_id, .. } = &self.shared.options;
        let mut home = self.shared.options.homes();
        if let Some(node) = node {
            home.push(node);
            let (shared, home, node, volumes) = (self.shared.clone(), home.clone(), node.clone(), volumes.clone());
            blocking(move || shared.create_home(&home, &node, &volumes)).await?;
        }
        let stdout = self.shared.options.logs().join(format!("job.{}.out", file_name(name)));
        let stderr = stdout.with_extension("err");
        let def = JobDef {
            name: name.clone(),
            binary: home::resolve_binary(binary, exe)?,
            args: args.clone(),
            env: home::environment(run_id, node.as_deref(), &home, env),
            home,
            timeout: *limit,
            stdout: stdout.clone(),
            stderr: stderr.clone(),
        };
        let reply = supervisor
            .request(LocalRequest::Job(def), limit.duration() + REQUEST_TIMEOUT)
            .await?;
        let explanation = || home::explain_job_failure([&stderr, &stdout]);
        match reply {
            Reply::Job { timed_out: true, .. } => Err(infra_error(
                "infra/job-timeout",
                format!("job {name} completes within {limit}"),
                format!("it was still running{}", explanation()),
            )),
            Reply::Job { code: Some(0), .. } => {
                let printed = [stdout, stderr.clone()];
                let bytes = blocking(move || {
                    let read = printed.iter().map(std::fs::read).collect::<Result<Vec<_>, _>>();
                    read.map_err(|error| {
                        infra_error("infra/run-directory", "the job's output can be read", error.to_string())
                    })
                });
                Ok(JobOutput {
                    stdout: bytes.await?.concat(),
                })
            }
            Reply::Job { code, .. } => {
                let how = code.map_or_else(|| "killed by a signal".to_owned(), |code| format!("exit code {code}"));
                Err(infra_error(
                    "infra/job-failed",
                    format!("job {name} succeeds"),
                    format!("{how}{}", explanation()),
                ))
            }
            other => Err(client::unexpected_reply(&other)),
        }
    }

    /// Sends a command to the local supervisor and waits for its acknowledgement.
    async fn send_command(&self, request: LocalRequest, timeout: Duration) -> Result<(), InfraError> {
        self.supervisor().await?.request(request, timeout).await.map(drop)
    }

    async fn do_destroy(&self, Teardown { grace, keep_homes }: Teardown) -> Vec<String> {
        *lock(&self.shared.homes_open) = false;
        let Some(supervisor) = self.shared.supervisor.get() else {
            return Vec::new();
        };
        let mut left = supervisor
            .teardown(grace, keep_homes, grace.duration() + TEARDOWN_SLACK)
            .await
            .unwrap_or_default();
        // Sweep regardless of what the local supervisor reported.
        let shared = self.shared.clone();
        match tokio::task::spawn_blocking(move || shared.sweep(keep_homes)).await {
            Ok(found) => left.extend(
                found
                    .into_iter()
                    .filter(|found| !left.contains(found))
                    .collect::<Vec<_>>(),
            ),
            Err(error) => left.push(format!("could not check for leftovers: {error}")),
        }
        left
    }
}

impl Shared {
    /// Writes the files of a node.
    fn write_home(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        let open = lock(&self.homes_open);
        if !*open {
            return Err(node_infra_error(
                "infra/torn-down",
                &spec.name,
                "an active run",
                "it was already torn down",
            ));
        }
        home::write(&self.options.homes().join(&spec.name), spec)
    }

    /// Creates the home of a node that is not applied yet, for a job.
    fn create_home(&self, home: &Path, node: &str, volumes: &[String]) -> Result<(), InfraError> {
        let open = lock(&self.homes_open);
        if !*open {
            let expected = "an active run";
            return Err(node_infra_error(
                "infra/torn-down",
                node,
                expected,
                "it was already torn down",
            ));
        }
        home::create_volumes(home, node, volumes)
    }

    /// Empties the volumes of a node.
    fn empty_home(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        let _open = lock(&self.homes_open);
        home::empty_volumes(&self.options.homes().join(&spec.name), spec)
    }

    /// Builds a node's definition for the local supervisor. `binaries` must cover all of its components.
    fn define(&self, spec: &NodeSpec, binaries: &home::Binaries) -> NodeDef {
        let home = self.options.homes().join(&spec.name);
        let components = spec
            .components
            .iter()
            .map(|component| ComponentDef {
                name: component.name.clone(),
                version: component.version.clone(),
                binary: binaries.path(&component.program, &self.options.exe),
                args: component.args.clone(),
                env: home::environment(&self.options.run_id, Some(&spec.name), &home, &component.env),
                log: self.log(&spec.name, &component.name),
            })
            .collect();
        NodeDef {
            name: spec.name.clone(),
            data: spec.volumes.first().map(|volume| home.join(volume)),
            home,
            components,
        }
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        self.options.logs().join(format!("{node}.{component}.log"))
    }

    fn with_node<T>(&self, node: &str, read: impl FnOnce(&TrackedNode) -> T) -> Result<T, InfraError> {
        lock(&self.nodes)
            .get(node)
            .map(read)
            .ok_or_else(|| node_infra_error("infra/io", node, "a deployed node", "no node has this name"))
    }

    /// Handles a node event from the local supervisor.
    fn on_node_event(&self, node: String, event: NodeEvent) {
        // Any exit status counts: a launcher script hides that its child was killed.
        if matches!(event, NodeEvent::Exited { requested: false, .. }) && lock(&self.oom_kills).poll() {
            self.record(host::oom_killed(Some(&node)).into());
        }
        // Record the event before updating the state, so that it precedes any record that follows from it.
        self.record(Record::Node {
            node: node.clone(),
            event: event.clone(),
        });
        if let NodeEvent::Started {
            component,
            pid,
            generation,
            version: _,
        } = &event
            && let Some(view) = lock(&self.nodes).get_mut(&node)
        {
            let generation = Generation {
                number: *generation,
                pid: *pid,
                process: ProcessId::from_pid(*pid),
            };
            view.components.insert(component.clone(), generation);
        }
    }

    fn record(&self, record: Record) {
        // The receiver is gone once the run is over.
        drop(self.records.send(record));
    }

    /// Handles an unexpected exit of the local supervisor. The kernel has killed the nodes with it; this removes the
    /// leftovers.
    fn on_supervisor_exit(&self, observed: String) {
        *lock(&self.homes_open) = false;
        // Report before any slow work, so that the unreachable nodes are not blamed on the chain.
        let died = infra_error(
            "infra/supervisor-exited",
            "the local supervisor runs until the run ends",
            observed,
        );
        if lock(&self.oom_kills).poll() {
            self.record(host::oom_killed(None).into());
        }
        self.record(Record::from(died));
        for left in self.sweep(false) {
            // Teardown retries and reports the failure.
            tracing::debug!("{left}");
        }
    }

    /// Removes the run's leftovers. Returns a message for each one that could not be removed.
    fn sweep(&self, keep_homes: bool) -> Vec<String> {
        let LocalOptions { run_id, state_dir, .. } = &self.options;
        // Kill the known processes first, since the process table may not show which run a process belongs to.
        for view in lock(&self.nodes).values() {
            for process in view
                .components
                .values()
                .filter_map(|generation| generation.process)
                .filter(|process| process.is_alive())
            {
                process_table::signal_group(process.pid, nix::sys::signal::Signal::SIGKILL);
            }
        }
        let mut left: Vec<String> = process_table::kill_run(run_id, KILL_TIMEOUT)
            .into_iter()
            .map(|pid| format!("process {pid} did not exit"))
            .collect();
        let homes = self.options.homes();
        if !keep_homes && let Err(error) = registry::remove_homes(&homes, run_id) {
            left.push(format!("{} was not removed: {error}", homes.display()));
        }
        // The local supervisor logs only panics, so the file is usually empty.
        let supervisor_log = self.options.logs().join(SUPERVISOR_LOG);
        if supervisor_log.metadata().is_ok_and(|file| file.len() == 0) {
            drop(std::fs::remove_file(supervisor_log));
        }
        if left.is_empty()
            && let Some(dir) = state_dir.clone().or_else(|| registry::state_dir().ok())
        {
            registry::remove_entry(&dir, run_id);
        }
        left
    }
}

#[async_trait]
impl Deployer for Local {
    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        self.do_reserve(requests, links).await
    }

    async fn run_job(&self, job: &Job) -> Result<JobOutput, InfraError> {
        self.do_run_job(job).await
    }

    async fn prepare_replacements(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        home::resolve_binaries(specs, &self.shared.options.exe).map(drop)
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        self.do_apply(specs).await
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        let Shared {
            options, supervisor, ..
        } = &*self.shared;
        lock(&self.shared.oom_kills).poll();
        // Each of these may be a mount point or a symbolic link.
        let homes = options.homes();
        let mut directories = vec![options.run_dir.clone(), options.logs(), homes.clone()];
        directories.extend(lock(&self.shared.nodes).keys().map(|node| homes.join(node)));
        let supervisor = supervisor
            .get()
            .map(|supervisor| (supervisor.pid(), options.run_id.clone()));
        host::check(directories, supervisor).await
    }

    fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            volumes: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        self.do_destroy(teardown).await
    }
}

#[async_trait]
impl Nodes for Local {
    async fn control(&self, node: &str, op: ProcessOp<'_>) -> Result<(), InfraError> {
        let name = node.to_owned();
        let (request, timeout) = match op {
            ProcessOp::Start => return self.do_start(node).await,
            ProcessOp::Replace(spec) => return self.do_replace(spec).await,
            ProcessOp::Stop(grace) => (LocalRequest::Stop(name, grace), grace.duration() + REQUEST_TIMEOUT),
            // Only trialnet restarts local processes, so a crash is the same as a kill.
            ProcessOp::Kill(component) | ProcessOp::Crash(component) => {
                (LocalRequest::Kill(name, component.map(str::to_owned)), REQUEST_TIMEOUT)
            }
            ProcessOp::Pause => (LocalRequest::Pause(name), REQUEST_TIMEOUT),
            ProcessOp::Resume => (LocalRequest::Resume(name), REQUEST_TIMEOUT),
        };
        self.send_command(request, timeout).await
    }

    async fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        self.shared.with_node(node, |view| NodeState {
            components: view
                .spec
                .components
                .iter()
                .map(|component| {
                    let last = view.components.get(&component.name);
                    ComponentState {
                        name: component.name.clone(),
                        pid: last.map(|last| last.pid),
                        generation: last.map_or(0, |last| last.number),
                        run: last
                            .and_then(|last| last.process)
                            .map_or(RunState::Gone, ProcessId::state),
                        container: None,
                    }
                })
                .collect(),
        })
    }

    fn endpoint(&self, node: &str, port: &str) -> Result<Endpoint, InfraError> {
        let none = Addresses::default();
        address::port_address(self.shared.addresses.get().unwrap_or(&none), node, port).map(Endpoint::from)
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        self.shared.log(node, component)
    }

    async fn renew_leases(&self) -> Result<(), InfraError> {
        self.send_command(LocalRequest::Renew, REQUEST_TIMEOUT).await
    }
}

#[async_trait]
impl Links for Local {
    async fn set_links(&self, state: &LinkState) -> Result<(), InfraError> {
        // A proxy cannot drop packets, but it can limit the rate.
        if state.packets.iter().any(|shape| shape.loss > 0.0) {
            return Err(unsupported("drop packets"));
        }
        let rate_limit = |PacketShape { from, to, rate, .. }: &PacketShape| {
            let (from, to) = (from.clone(), to.clone());
            rate.map(|rate| LinkRateLimit { from, to, rate })
        };
        let limits = state.packets.iter().filter_map(rate_limit).collect();
        self.send_command(LocalRequest::Shape(state.shapes.clone()), REQUEST_TIMEOUT)
            .await?;
        self.send_command(LocalRequest::LimitRates(limits), REQUEST_TIMEOUT)
            .await
    }

    async fn probe_links(&self, links: &[LinkId], options: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        let none = Addresses::default();
        probe::links(self.shared.addresses.get().unwrap_or(&none), links, options).await
    }

    async fn probe_packets(
        &self,
        pairs: &[(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> Result<Vec<PacketEvidence>, InfraError> {
        let none = Addresses::default();
        throughput::measure_throughput(self.shared.addresses.get().unwrap_or(&none), pairs, burst).await
    }

    async fn probe_traffic(&self, nodes: &[NodeName]) -> Result<Option<Traffic>, InfraError> {
        let mut roots = BTreeMap::new();
        for (name, view) in lock(&self.shared.nodes).iter().filter(|(name, _)| nodes.contains(name)) {
            let processes = view.components.values().filter_map(|last| last.process);
            roots.extend(
                processes
                    .filter(|process| process.is_alive())
                    .map(|process| (process.pid, name.clone())),
            );
        }
        let addresses = self.shared.addresses.get().cloned().unwrap_or_default();
        let baseline = self.shared.baseline.get().cloned().unwrap_or_default();
        blocking(move || Ok(traffic::read(&addresses, &roots, &baseline))).await
    }
}

#[async_trait]
impl Volumes for Local {
    async fn wipe(&self, node: &str) -> Result<(), InfraError> {
        self.do_wipe(node).await
    }

    async fn corrupt(&self, node: &str, damages: &[Damage]) -> Result<(), InfraError> {
        self.send_command(
            LocalRequest::Corrupt(node.to_owned(), damages.to_vec()),
            REQUEST_TIMEOUT,
        )
        .await
    }

    async fn copy(&self, node: &str, op: &SnapshotOp) -> Result<(), InfraError> {
        self.send_command(LocalRequest::Copy(node.to_owned(), op.clone()), START_TIMEOUT)
            .await
    }

    async fn read(&self, node: &str, file: &str) -> Result<String, InfraError> {
        self.do_read(node, file).await
    }

    async fn digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        self.do_digests(node, pattern).await
    }
}

/// Validates a run ID, which is used in a file name and an environment variable.
fn check_run_id(id: &str) -> Result<(), InfraError> {
    let fine = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if id.is_empty() || id.starts_with('.') || !id.chars().all(fine) {
        return Err(infra_error(
            "infra/supervisor-setup",
            "a run id of letters, digits, -, _ and .",
            format!("{id:?}"),
        ));
    }
    Ok(())
}

/// Replaces characters that are unsafe in a file name.
fn file_name(name: &str) -> String {
    name.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || "-_".contains(c) {
                c
            } else {
                '_'
            }
        })
        .collect()
}

/// Runs file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, InfraError> + Send + 'static,
) -> Result<T, InfraError> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| {
        Err(infra_error(
            "internal/task",
            "the file I/O task completes",
            error.to_string(),
        ))
    })
}
