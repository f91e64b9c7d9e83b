//! The local backend: runs nodes as plain processes on the host, without root.
//!
//! The local supervisor ([`trialnet_agent::supervise::local`]) owns the processes. Trialnet's own process checks
//! process states and probes links, so that faults are verified independently of the component that injects them.
//!
//! Cleanup does not depend on any one process. If trialnet dies, the supervisor's standard input closes, and it removes
//! the run. If the supervisor dies, the kernel kills the nodes. If both die, only files remain, which `trialnet gc`
//! finds through the registry of runs.
//!
//! A link proxy sees a byte stream, so it cannot drop packets. Validation rejects packet loss and one-way cuts on this
//! backend instead of approximating them.

mod address;
mod clients;
mod deploy;
#[cfg(target_os = "linux")]
mod disks;
mod exposure;
mod home;
mod host_support;
mod mechanism;
mod ops;
mod probe;
mod throughput;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::sync::{OnceCell, mpsc};
use tokio::task::JoinSet;
use trialnet_agent::data;
use trialnet_agent::net::proxy::PortProxies;
use trialnet_agent::process::cpu_wait::CpuWaitMeter;
use trialnet_agent::process::usage::UsageMeter;
use trialnet_agent::supervise::local::protocol::{LocalRequest, SUBCOMMAND, Setup};
use trialnet_agent::supervise::protocol::Event;
use trialnet_agent::wire::Helper;
use trialnet_host::process_table::{self, ProcessId};
use trialnet_host::registry;
use trialnet_host::resources::{self, OomKills};
use trialnet_model::definition::spec::{Addresses, NodeSpec};
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::record::process::ProcessUsage;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName, StopLimits};
use trialnet_tasks as tasks;

pub use self::host_support::{try_clock_skew, try_disk_faults};
pub use self::mechanism::describe_mechanism;

/// The local supervisor's name in messages.
const SUPERVISOR: &str = "local supervisor";
/// The file in the log directory that receives the local supervisor's standard error.
const SUPERVISOR_LOG: &str = "trialnet.supervisor.log";
/// Timeout for requests that the local supervisor handles immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for slow requests to the local supervisor, such as starting all nodes or rewriting a volume.
const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The local backend's settings for a run.
#[derive(Clone, Debug)]
pub struct LocalOptions {
    /// The executable that implements the subcommands `supervise-local` and `shim`, and
    /// [`trialnet_model::definition::spec::Program::Trialnet`].
    pub exe: PathBuf,
    /// The run directory, which contains the node homes and logs.
    pub run_dir: PathBuf,
    /// The run ID, unique on this host: letters, digits, `-`, `_` and `.`.
    pub run_id: String,
    /// The scenario's name, which `trialnet ps` shows.
    pub scenario: String,
    /// How long faults stay active after trialnet stops renewing their lease.
    pub lease: Ms,
    /// The directory of this host's run registry; `None` uses [`registry::state_dir`].
    pub state_dir: Option<PathBuf>,
    /// The nodes whose disks get faults; see [`trialnet_model::Plan::fuse_nodes`].
    pub fuse_nodes: BTreeSet<NodeName>,
    /// The nodes whose ports may get a fault; see [`trialnet_model::Plan::port_fault_nodes`].
    pub port_fault_nodes: BTreeSet<NodeName>,
    /// The home directories that outlast the run, by node or service. All others are in the run directory.
    pub lasting_homes: BTreeMap<NodeName, PathBuf>,
    /// Selects the loopback range to try first, for nodes whose data may contain their addresses. Equal values select
    /// the same range.
    pub address_seed: Option<u64>,
    /// The limits for stopping the nodes after trialnet has been killed. The default of one second suits only data that
    /// is deleted afterwards.
    pub orphan_limits: StopLimits,
    /// Whether the homes in the run directory stay however the run ends.
    pub keeps_homes: bool,
    /// The file in which the supervisor lists the nodes that it has killed; see [`Setup::kill_list`].
    pub kill_list: Option<PathBuf>,
    /// The components that listen on all addresses although the scenario has not asked for that.
    pub unconfined_components: Vec<String>,
}

impl LocalOptions {
    /// Creates options with a fault lease of ten seconds and the default directory for the run registry.
    #[must_use]
    pub fn new(exe: PathBuf, run_dir: PathBuf, run_id: String) -> Self {
        Self {
            exe,
            run_dir,
            run_id,
            scenario: String::new(),
            lease: Ms::secs(10),
            state_dir: None,
            fuse_nodes: BTreeSet::new(),
            port_fault_nodes: BTreeSet::new(),
            lasting_homes: BTreeMap::new(),
            address_seed: None,
            orphan_limits: StopLimits::fixed(Ms::secs(1)),
            keeps_homes: false,
            kill_list: None,
            unconfined_components: Vec::new(),
        }
    }

    /// Returns the registry directory, creating it if needed.
    fn open_state_dir(&self) -> Result<PathBuf, InfraError> {
        let dir = match &self.state_dir {
            Some(dir) => registry::prepare(dir).map(|()| dir.clone()),
            None => registry::state_dir(),
        };
        dir.context(InfraCode::SupervisorSetup, "cannot open the run registry")
    }

    fn homes(&self) -> PathBuf {
        self.run_dir.join("homes")
    }

    /// Returns the home directory of a node, a service or a job.
    fn home(&self, name: &str) -> PathBuf {
        match self.lasting_homes.get(name) {
            Some(home) => home.clone(),
            None => self.homes().join(name),
        }
    }

    fn logs(&self) -> PathBuf {
        self.run_dir.join("logs")
    }
}

/// The backend that runs nodes as processes on this host. Clones share state.
///
/// The first request starts the local supervisor, the process that owns the nodes. It removes the network when the last
/// clone is dropped or trialnet dies.
#[derive(Clone)]
pub struct Local {
    shared: Arc<Shared>,
}

struct Shared {
    options: LocalOptions,
    records: mpsc::UnboundedSender<Record>,
    supervisor: OnceCell<Helper<LocalRequest>>,
    /// The addresses of the nodes and link proxies, and the host's unrelated connections, which traffic checks ignore.
    network: OnceLock<(Addresses, traffic::Baseline)>,
    port_proxies: PortProxies,
    /// The tasks that pass UDP on at the addresses of `port_proxies`.
    udp_relays: Mutex<JoinSet<std::io::Result<()>>>,
    nodes: Mutex<BTreeMap<NodeName, TrackedNode>>,
    /// Whether the nodes' home directories may be written; `false` from teardown on. Writers hold the lock, so that
    /// teardown cannot remove a directory during a write.
    homes_open: Mutex<bool>,
    oom_kills: Mutex<OomKills>,
    cpu_wait: Mutex<CpuWaitMeter>,
    usage: Mutex<UsageMeter>,
    #[cfg(target_os = "linux")]
    disk_servers: Mutex<BTreeMap<NodeName, Arc<disks::DiskServer>>>,
}

/// A node's spec and processes, which trialnet tracks independently of the local supervisor.
struct TrackedNode {
    spec: NodeSpec,
    /// The start count and the latest process of each component that has started, by component name.
    processes: BTreeMap<String, (u32, ProcessId)>,
}

impl TrackedNode {
    /// Returns the components that the kernel reports as alive, with their PIDs.
    fn live_processes(&self) -> impl Iterator<Item = (&String, u32)> {
        let live = self.processes.iter().filter(|(_, (_, process))| process.is_alive());
        live.map(|(component, (_, process))| (component, process.pid))
    }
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
                network: OnceLock::new(),
                port_proxies: PortProxies::default(),
                udp_relays: Mutex::default(),
                nodes: Mutex::default(),
                homes_open: Mutex::new(true),
                oom_kills: Mutex::default(),
                cpu_wait: Mutex::default(),
                usage: Mutex::default(),
                #[cfg(target_os = "linux")]
                disk_servers: Mutex::default(),
            }),
        }
    }

    /// Sends a request to the local supervisor, which is started on first use.
    async fn request<T: DeserializeOwned>(&self, request: LocalRequest, timeout: Duration) -> Result<T, InfraError> {
        let supervisor = self
            .shared
            .supervisor
            .get_or_try_init(|| Box::pin(self.start_supervisor()))
            .await?;
        supervisor.request(request, timeout).await
    }

    /// Sends the local supervisor a quick request that returns no data.
    async fn command(&self, request: LocalRequest) -> Result<(), InfraError> {
        self.request(request, REQUEST_TIMEOUT).await
    }

    async fn start_supervisor(&self) -> Result<Helper<LocalRequest>, InfraError> {
        const CODE: InfraCode = InfraCode::SupervisorSetup;
        let options = &self.shared.options;
        check_run_id(&options.run_id)?;
        if !*lock(&self.shared.homes_open) {
            return Err(InfraError::new(CODE, "the run was already torn down"));
        }
        let state_dir = options.open_state_dir()?;
        let log =
            std::fs::create_dir_all(options.logs()).and_then(|()| File::create(options.logs().join(SUPERVISOR_LOG)));
        let log = log.context(CODE, format!("cannot write to {}", options.logs().display()))?;
        // Leftovers of earlier runs may still hold addresses.
        let dir = state_dir.clone();
        blocking(move || registry::gc_in(&dir, false)).await?;
        let shared = Arc::downgrade(&self.shared);
        let mut command = Command::new(&options.exe);
        command.arg(SUBCOMMAND).stderr(log);
        let failure = format!("cannot run {} as the local supervisor", options.exe.display());
        let supervisor = Helper::spawn(SUPERVISOR, &mut command, self.event_handler(), move |error| {
            if let Some(shared) = shared.upgrade() {
                shared.on_supervisor_exit(error);
            }
        })
        .context(CODE, failure)?;
        let setup = LocalRequest::Setup(Setup {
            run: options.run_id.clone(),
            scenario: options.scenario.clone(),
            owner: std::process::id(),
            exe: options.exe.clone(),
            run_dir: options.run_dir.clone(),
            state_dir,
            lease: options.lease,
            orphan_limits: options.orphan_limits,
            keeps_homes: options.keeps_homes,
            kill_list: options.kill_list.clone(),
        });
        supervisor.request::<()>(setup, REQUEST_TIMEOUT).await?;
        Ok(supervisor)
    }

    /// Returns the callback for the local supervisor's events. It holds only a weak reference to the backend.
    fn event_handler(&self) -> impl FnMut(Result<Event, InfraError>) + Send + 'static {
        let shared = Arc::downgrade(&self.shared);
        move |event| match (shared.upgrade(), event) {
            (Some(shared), Ok(Event::Node { node, event, .. })) => shared.on_node_event(&node, event),
            (Some(shared), Ok(Event::Error { error, .. }) | Err(error)) => shared.record(error.into()),
            (Some(shared), Ok(Event::Refused(text))) => shared.record(Record::Warning(text)),
            (None, _) => {}
        }
    }

    /// Returns the addresses of the run's nodes and link proxies; empty until they have been reserved.
    fn addresses(&self) -> &Addresses {
        static NONE: OnceLock<Addresses> = OnceLock::new();
        let reserved = self.shared.network.get().map(|(addresses, _)| addresses);
        reserved.unwrap_or_else(|| NONE.get_or_init(Addresses::default))
    }

    fn with_node<T>(&self, node: &NodeName, read: impl FnOnce(&TrackedNode) -> T) -> Result<T, InfraError> {
        match lock(&self.shared.nodes).get(node) {
            Some(tracked) => Ok(read(tracked)),
            None => Err(InfraError::new(InfraCode::Io, "the network has no node with this name").on_node(node)),
        }
    }

    /// Adds or replaces the specs of the tracked nodes. A node that is already tracked keeps its recorded processes.
    fn track(&self, specs: &[NodeSpec]) {
        let mut nodes = lock(&self.shared.nodes);
        for spec in specs.iter().cloned() {
            let processes = nodes.remove(&spec.name).map(|node| node.processes).unwrap_or_default();
            nodes.insert(spec.name.clone(), TrackedNode { spec, processes });
        }
    }
}

impl Shared {
    /// Returns the node and the component of each process group that a component has had last.
    fn process_groups(&self) -> BTreeMap<u32, (NodeName, String)> {
        let mut groups = BTreeMap::new();
        for (name, tracked) in lock(&self.nodes).iter() {
            for (component, (_, process)) in &tracked.processes {
                // The main process of a component leads its process group.
                groups.insert(process.pid, (name.clone(), component.clone()));
            }
        }
        groups
    }

    /// Measures the processes of each node. Blocks while it reads the process table.
    fn measure_processes(&self) -> BTreeMap<NodeName, ProcessUsage> {
        let groups = self.process_groups();
        let mut nodes = BTreeMap::new();
        for (group, usage) in lock(&self.usage).measure(&groups.keys().copied().collect::<Vec<_>>()) {
            let node = nodes.entry(groups[&group].0.clone());
            node.and_modify(|sum| *sum = *sum + usage).or_insert(usage);
        }
        nodes
    }

    /// Measures the volumes of each node. Blocks while it reads their directories.
    fn measure_data(&self) -> BTreeMap<NodeName, u64> {
        // Collect the paths first, so that the lock is not held while the directories are read.
        let mut volumes = Vec::new();
        for (name, tracked) in lock(&self.nodes).iter() {
            let home = self.options.home(name);
            let paths: Vec<_> = tracked.spec.volumes.iter().map(|volume| home.join(volume)).collect();
            volumes.push((name.clone(), paths));
        }
        volumes
            .into_iter()
            .filter_map(|(name, paths)| Some((name, data::measure_size(&paths).ok()?)))
            .collect()
    }

    /// Records each node that has been starved of CPU since the last call. Blocks while it reads the process table.
    fn record_cpu_waits(&self) {
        let Ok(mut meter) = self.cpu_wait.try_lock() else {
            return;
        };
        #[cfg_attr(not(target_os = "linux"), expect(unused_mut, reason = "only Linux has disk servers"))]
        let mut nodes = self.process_groups();
        // A node that waits for its disk server is not ready to run, so only the server shows the lack of CPU time.
        #[cfg(target_os = "linux")]
        for (name, server) in lock(&self.disk_servers).iter() {
            nodes.insert(server.pid(), (name.clone(), "disk server".to_owned()));
        }
        for (group, wait) in meter.find_starved(&nodes.keys().copied().collect::<Vec<_>>()) {
            let (node, component) = nodes[&group].clone();
            self.record(Record::CpuWait { node, component, wait });
        }
    }

    fn on_node_event(&self, node: &NodeName, event: NodeEvent) {
        // Any exit status counts: a launcher script hides that its child was killed.
        if matches!(event, NodeEvent::Exited { requested: false, .. }) && lock(&self.oom_kills).poll() {
            self.record(resources::oom_killed(Some(node)).into());
        }
        // Record the event before updating the state, so that it precedes any record that follows from it.
        self.record(Record::Node {
            node: node.to_owned(),
            event: event.clone(),
        });
        if let NodeEvent::Started {
            component,
            pid,
            generation,
            ..
        } = event
        {
            self.track_process(node, component, generation, ProcessId::of_child(pid));
        }
    }

    fn track_process(&self, node: &NodeName, component: String, generation: u32, process: ProcessId) {
        if let Some(node) = lock(&self.nodes).get_mut(node) {
            node.processes.insert(component, (generation, process));
        }
    }

    fn record(&self, record: Record) {
        // The receiver is gone once the run is over.
        drop(self.records.send(record));
    }

    /// Records that the local supervisor has exited unexpectedly, and removes the run's processes and directories.
    fn on_supervisor_exit(&self, error: InfraError) {
        *lock(&self.homes_open) = false;
        // Report before any slow work, so that the unreachable nodes are not blamed on the chain.
        if lock(&self.oom_kills).poll() {
            self.record(resources::oom_killed(None).into());
        }
        self.record(error.into());
        for left in self.sweep(false) {
            // Teardown retries and reports the failure.
            tracing::debug!("{left}");
        }
    }

    /// Kills the run's remaining processes, and removes its registry entry and, unless `keep_homes` is set, the nodes'
    /// home directories. Returns a description of each process or directory that remains. Blocks.
    fn sweep(&self, keep_homes: bool) -> Vec<String> {
        let options = &self.options;
        // Kill the known processes first, since the process table may not show which run a process belongs to.
        for (_, pid) in lock(&self.nodes).values().flat_map(TrackedNode::live_processes) {
            process_table::signal_group(pid, Signal::SIGKILL);
        }
        // The local supervisor logs only panics, so the file is usually empty.
        let log = options.logs().join(SUPERVISOR_LOG);
        if log.metadata().is_ok_and(|file| file.len() == 0) {
            drop(std::fs::remove_file(log));
        }
        let state_dir = options.open_state_dir().ok();
        let homes = (!keep_homes && !options.keeps_homes).then(|| options.homes());
        registry::clean_up(state_dir.as_deref(), &options.run_id, homes.as_deref())
    }
}

/// Validates a run ID, which is used in a file name and an environment variable.
fn check_run_id(id: &str) -> Result<(), InfraError> {
    let has_valid_characters = id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if id.is_empty() || id.starts_with('.') || !has_valid_characters {
        let error = InfraError::new(InfraCode::SupervisorSetup, format!("invalid run ID {id:?}"));
        return Err(error.with_help("use letters, digits, -, _ and ."));
    }
    Ok(())
}

/// Runs file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, InfraError> {
    let result = tasks::spawn_blocking(work).await;
    result.context(InfraCode::Internal, "a file I/O task failed")
}
