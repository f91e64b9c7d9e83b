//! The backend traits: a [`Deployer`] creates and removes nodes, and the traits in [`NodeOps`] act on them.
//!
//! Every backend implements [`Deployer`], [`Nodes`] and [`Links`]; the other traits are optional. Validation rejects a
//! plan that needs more than the [capabilities](trialnet_model::capability) of its nodes. A backend never knows which
//! chain it runs.
//!
//! A method that injects a fault does not check its effect. The `probe_*` methods, [`Nodes::state`] and
//! [`Volumes::digests`] do, through the operating system or the cluster rather than the code that injected the fault.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use futures::future::BoxFuture;
use trialnet_model::definition::spec::{Addresses, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskFault, DiskOperation, DiskSample};
use trialnet_model::fault::dns::{DnsFault, DnsResult};
use trialnet_model::fault::link::{
    LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketEvidence, PacketShape, ProbeBurst,
};
use trialnet_model::fault::port::{PortSample, PortShapes};
use trialnet_model::fault::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::kubernetes::objects::{Change, ComponentImage};
use trialnet_model::plan::clients::KubeService;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::process::{KubeNodeEvidence, NodeState, ProcessUsage, Replacement, StressEvidence};
use trialnet_model::record::traffic::Traffic;
use trialnet_model::{Ms, NodeName, Outage, Plan, Removal, StepId, StopLimits, Stress};
use trialnet_rpc::endpoint::{Dialer, Endpoint, NodeAccess};

/// Creates and removes nodes. The engine calls the methods in the order in which they are listed. Only `reserve`,
/// `run_job`, `apply` and `destroy` are required.
pub trait Deployer: Send + Sync {
    /// Checks that the environment for the nodes, such as a Kubernetes cluster, exists. Creates it if requested, which
    /// can take minutes.
    fn prepare_environment(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Returns the run directory; `None` for a backend that writes no files, such as a simulated one.
    fn run_dir(&self) -> Option<&Path> {
        None
    }

    /// Returns whether the homes of the nodes are those in the plan's state directory. Otherwise the engine copies them
    /// from and to that directory.
    fn runs_in_state_dir(&self) -> bool {
        false
    }

    /// Reserves addresses, ports and mount paths for all nodes, before their configuration is generated. Called once.
    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>>;

    /// Runs a chain's setup job to completion, and returns its output. Several jobs may run at once.
    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>>;

    /// Checks in advance that the binaries exist for the specs that nodes may get later through [`ProcessOp::Replace`].
    /// Called again after `apply` for each upgrade that is sent during the run.
    fn prepare_replacements<'a>(&'a self, _specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Returns the Kubernetes namespace of a deployed `group`, by default that of the primary cluster; `None` if the
    /// backend cannot create the user's objects.
    fn namespace_of(&self, _group: Option<&str>) -> Option<&dyn Namespace> {
        None
    }

    /// Makes `apply` also deploy an observer (RPC poller) next to the nodes, and returns a way to connect to it once it
    /// runs. The observer is removed with the nodes. Called at most once.
    fn add_observer(&self, _observer: &Observer) -> Result<Dialer, InfraError> {
        Err(unsupported("run an in-cluster observer"))
    }

    /// Creates the nodes, and returns the operations on them. Writes their files and, in parallel, starts those with
    /// `started = true`, without waiting for them to respond. After an error, `destroy` removes what was started.
    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<NodeOps, InfraError>>;

    /// Arranges that the nodes with these `specs` are saved in `state_dir` if trialnet dies. Nodes that run in that
    /// directory need nothing.
    fn protect_state<'a>(
        &'a self,
        _plan: &'a Plan,
        _specs: &'a [NodeSpec],
        _state_dir: &'a Path,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Prepares for the last step of `plan`, which was sent during the run, and checks that the backend can inject its
    /// faults. `apply` has done so for the steps of the `initial` plan.
    fn prepare_sent_step<'a>(&'a self, _initial: &'a Plan, _plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Describes why setup jobs or nodes are still pending, for the message of a start timeout; empty if unknown.
    fn pending_reason(&self) -> String {
        String::new()
    }

    /// Checks the resources that the run depends on, and returns an error if one is exhausted (see
    /// [`trialnet_model::record::exhaustion`]). Called every second from the start of the run until its teardown.
    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async move { None })
    }

    /// Checks that the infrastructure still connects the nodes, apart from the faults. Called once, before the verdict.
    /// If the chain `has_failed`, also checks that there was no short outage just before.
    fn check_connections(&self, _has_failed: bool) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Reverts every fault, terminates every process and removes everything that was created, including node homes
    /// unless `keep_homes` is set. Idempotent and safe at any time, even before `apply`. Returns a description of each
    /// leftover.
    fn destroy(&self, teardown: Teardown) -> BoxFuture<'_, Vec<String>>;
}

/// Prepares a Kubernetes namespace for the user's own objects, before [`Deployer::apply`] or for a step.
pub trait Namespace: Send + Sync {
    /// Returns the name of the namespace.
    fn name(&self) -> &str;

    /// Builds the images that these specs need, for use in the user's own objects. Returns the image of each component
    /// of each spec, by component name.
    fn prepare_images<'a>(
        &'a self,
        specs: &'a [NodeSpec],
    ) -> BoxFuture<'a, Result<Vec<BTreeMap<String, ComponentImage>>, InfraError>>;

    /// Checks that the cluster knows the kinds of a rendered change's objects, and that they belong in the namespace.
    fn check_objects<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Makes [`Deployer::apply`] perform a rendered change that creates the objects of a deployed group.
    fn add_objects(&self, change: Change);
}

/// The options of [`Deployer::destroy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Teardown {
    /// The time between SIGTERM and SIGKILL; zero sends SIGKILL immediately.
    pub grace: Ms,
    /// Whether to keep the nodes' home directories for inspection.
    pub keep_homes: bool,
}

/// The operations that a backend supports on its nodes.
#[derive(Clone)]
pub struct NodeOps {
    /// Controls and reaches the nodes' processes.
    pub nodes: Arc<dyn Nodes>,
    /// Cuts and degrades links.
    pub links: Arc<dyn Links>,
    /// Reaches the nodes as their clients do, and injects faults into ports.
    pub clients: Option<Arc<dyn Clients>>,
    /// Reads and changes the nodes' files.
    pub volumes: Option<Arc<dyn Volumes>>,
    /// Makes volumes read-only.
    pub mounts: Option<Arc<dyn Mounts>>,
    /// Runs stressors within a node's resource limits.
    pub stressors: Option<Arc<dyn Stressors>>,
    /// Injects faults into the nodes' disk I/O.
    pub disks: Option<Arc<dyn Disks>>,
    /// Skews the nodes' clocks.
    pub clocks: Option<Arc<dyn Clocks>>,
    /// Replaces the responses to the nodes' DNS queries.
    pub dns: Option<Arc<dyn Dns>>,
    /// Removes and watches pods.
    pub pods: Option<Arc<dyn Pods>>,
    /// Disrupts cluster nodes and the API server.
    pub cluster: Option<Arc<dyn ClusterFaults>>,
    /// Reads and changes the Kubernetes objects in the nodes' namespace.
    pub objects: Option<Arc<dyn Objects>>,
}

impl NodeOps {
    /// Returns the operations of a backend that implements only `Nodes` and `Links`.
    pub fn new(backend: Arc<impl Nodes + Links + 'static>) -> Self {
        Self {
            nodes: backend.clone(),
            links: backend,
            clients: None,
            volumes: None,
            mounts: None,
            stressors: None,
            disks: None,
            clocks: None,
            dns: None,
            pods: None,
            cluster: None,
            objects: None,
        }
    }

    /// Returns the backend's [`Clients`] implementation, or an `infra/unsupported` error if it has none.
    pub fn clients(&self) -> Result<&dyn Clients, InfraError> {
        self.clients
            .as_deref()
            .ok_or_else(|| unsupported("act as a client of its nodes"))
    }

    /// Returns the backend's [`Volumes`] implementation, or an `infra/unsupported` error if it has none.
    pub fn volumes(&self) -> Result<&dyn Volumes, InfraError> {
        (self.volumes.as_deref()).ok_or_else(|| unsupported("access the files of its nodes"))
    }

    /// Returns the backend's [`Mounts`] implementation, or an `infra/unsupported` error if it has none.
    pub fn mounts(&self) -> Result<&dyn Mounts, InfraError> {
        (self.mounts.as_deref()).ok_or_else(|| unsupported("make a volume read-only"))
    }

    /// Returns the backend's [`Stressors`] implementation, or an `infra/unsupported` error if it has none.
    pub fn stressors(&self) -> Result<&dyn Stressors, InfraError> {
        self.stressors.as_deref().ok_or_else(|| unsupported("run stressors"))
    }

    /// Returns the backend's [`Disks`] implementation, or an `infra/unsupported` error if it has none.
    pub fn disks(&self) -> Result<&dyn Disks, InfraError> {
        self.disks.as_deref().ok_or_else(|| unsupported("inject disk faults"))
    }

    /// Returns the backend's [`Clocks`] implementation, or an `infra/unsupported` error if it has none.
    pub fn clocks(&self) -> Result<&dyn Clocks, InfraError> {
        self.clocks.as_deref().ok_or_else(|| unsupported("skew clocks"))
    }

    /// Returns the backend's [`Dns`] implementation, or an `infra/unsupported` error if it has none.
    pub fn dns(&self) -> Result<&dyn Dns, InfraError> {
        self.dns.as_deref().ok_or_else(|| unsupported("inject DNS faults"))
    }

    /// Returns the backend's [`Pods`] implementation, or an `infra/unsupported` error if it has none.
    pub fn pods(&self) -> Result<&dyn Pods, InfraError> {
        self.pods.as_deref().ok_or_else(|| unsupported("remove pods"))
    }

    /// Returns the backend's [`ClusterFaults`] implementation, or an `infra/unsupported` error if it has none.
    pub fn cluster(&self) -> Result<&dyn ClusterFaults, InfraError> {
        self.cluster.as_deref().ok_or_else(|| unsupported("disrupt a cluster"))
    }

    /// Returns the [`Objects`] in the namespace of a deployed `group`, by default in that of the primary cluster, or an
    /// `infra/unsupported` error if the backend has none.
    pub fn objects(&self, group: Option<&str>) -> Result<&dyn Objects, InfraError> {
        let objects = self
            .objects
            .as_deref()
            .ok_or_else(|| unsupported("access Kubernetes objects"))?;
        Ok(group.and_then(|group| objects.of_group(group)).unwrap_or(objects))
    }
}

/// Returns the error for an action that the backend cannot perform, such as "drop packets".
#[must_use]
pub fn unsupported(action: &str) -> InfraError {
    InfraError::new(InfraCode::Unsupported, format!("this backend cannot {action}"))
}

/// Returns the error for a component that a node does not have.
#[must_use]
pub fn unknown_component(node: &NodeName, component: &str) -> InfraError {
    InfraError::new(InfraCode::Io, format!("the node has no component {component}")).on_node(node)
}

/// Controls and reaches the processes of the nodes.
pub trait Nodes: Send + Sync {
    /// Changes the state of a node's processes.
    fn control<'a>(&'a self, node: &'a NodeName, op: ProcessOp<'a>) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Reads the state of a node's processes.
    fn state<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<NodeState, InfraError>>;

    /// Returns a TCP address on the host that reaches a port of a node, through a port-forward if the node is remote.
    fn endpoint(&self, node: &NodeName, port: &str) -> Result<Endpoint, InfraError>;

    /// Returns the DNS domain with which the nodes' host names resolve in other networks; `None` if they need none.
    fn domain(&self) -> Option<String> {
        None
    }

    /// Returns the path of a component's log file in the run directory. It covers all restarts of the component.
    fn log(&self, node: &NodeName, component: &str) -> PathBuf;

    /// Resolves when the node's [log files](Self::log) contain all the output that the node has written so far. An
    /// error explains why lines may be missing.
    fn sync_logs<'a>(&'a self, _node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Ok(()) })
    }

    /// Runs a command in the home directory and environment of a node's component, and waits for it to end. The command
    /// is killed at its timeout and with the network. An error means that it could not be run.
    fn exec<'a>(
        &'a self,
        _node: &'a NodeName,
        _component: &'a str,
        _exec: &'a Exec,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { Err(unsupported("run commands inside its nodes")) })
    }

    /// Runs a command on the host, in `directory` and with trialnet's environment, and waits for it to end. The command
    /// is killed at its timeout, when the future is dropped, and when trialnet dies.
    fn exec_on_host<'a>(
        &'a self,
        _exec: &'a Exec,
        _directory: &'a Path,
    ) -> BoxFuture<'a, Result<ExecOutput, InfraError>> {
        Box::pin(async move { Err(unsupported("run commands on the host")) })
    }

    /// Returns the SHA-256 checksums of the programs that a node's processes execute; empty if they are unknown.
    fn executables<'a>(&'a self, _node: &'a NodeName) -> BoxFuture<'a, Result<BTreeSet<String>, InfraError>> {
        Box::pin(async move { Ok(BTreeSet::new()) })
    }

    /// Measures the running processes of all nodes and services. Omits those that are down or cannot be measured.
    fn measure_processes(&self) -> BoxFuture<'_, BTreeMap<NodeName, ProcessUsage>> {
        Box::pin(async move { BTreeMap::new() })
    }

    /// Returns the disk space of the files in each node's volumes, in bytes. Omits the nodes that cannot be measured.
    fn measure_data(&self) -> BoxFuture<'_, BTreeMap<NodeName, u64>> {
        Box::pin(async move { BTreeMap::new() })
    }

    /// Renews the leases that keep all faults in effect. The engine calls it every two seconds. If trialnet dies, the
    /// leases expire after ten seconds, and the faults are reverted. A backend may finish a slow renewal in the
    /// background; it then writes a failure to the records instead of returning it.
    fn renew_leases(&self) -> BoxFuture<'_, Result<(), InfraError>>;
}

/// A change to the processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessOp<'a> {
    /// Starts the components that are down. Fails if all are running.
    Start,
    /// Starts a node that is part of a fault, so that it is killed when the lease expires.
    StartLeased,
    /// Starts a stopped node, or its one stopped component, with a new spec. The node's write-once files, such as its
    /// signing state, are kept.
    ///
    /// The spec must have the same name, volumes and components as the old one, and must have been passed to
    /// [`Deployer::prepare_replacements`]. If a component is named, the node's files must be the same too.
    Replace(&'a NodeSpec, Option<&'a str>),
    /// Sends SIGTERM to all components, or the named one, then SIGKILL at these limits, and prevents a restart. A
    /// paused node is resumed first. After a SIGKILL, fails with `infra/stop-timeout` once the processes are gone.
    Stop(StopLimits, Option<&'a str>),
    /// Kills all components, or the named one, with SIGKILL and prevents their restart.
    Kill(Option<&'a str>),
    /// Kills all components, or the named one, as if they had crashed. On Kubernetes the kubelet then restarts the
    /// containers; a local process stays dead.
    Crash(Option<&'a str>),
    /// Pauses the node's processes with SIGSTOP.
    Pause,
    /// Resumes the node's paused processes with SIGCONT.
    Resume,
}

/// Cuts and degrades the links between nodes.
pub trait Links: Send + Sync {
    /// Sets the cuts, delays, packet loss and rate limits of all links to `state`, replacing earlier ones. Idempotent.
    fn set_links<'a>(&'a self, state: &'a LinkState) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Tries a new connection over each link, and reads the byte counters of its open connections.
    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        options: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>>;

    /// Sends a burst of datagrams from the first node of each pair to the second, and returns how many arrived for each
    /// pair. A backend with TCP link proxies sends the same number of bytes over TCP instead.
    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>>;

    /// Inspects the sockets of these nodes to see whether their peer traffic uses the link proxies or bypasses them.
    /// `None` if the operating system does not list sockets, or the backend has no link proxies.
    fn probe_traffic<'a>(&'a self, _nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        Box::pin(async move { Ok(None) })
    }
}

/// The desired state of all links.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinkState {
    /// The desired state of each link that is cut or delayed.
    pub shapes: Vec<LinkShape>,
    /// The packet loss and rate limit for each sender and receiver, regardless of which node opened the connection.
    pub packets: Vec<PacketShape>,
}

/// Reaches the nodes as their clients do, and injects faults into the ports of the [`Plan::port_fault_nodes`]. Such a
/// fault affects neither the links nor [`Nodes::endpoint`].
pub trait Clients: Send + Sync {
    /// Returns the address at which clients on the host reach a named port of one of those nodes.
    fn host_address(&self, node: &NodeName, port: &str) -> Result<SocketAddr, InfraError>;

    /// Sets the faults of all ports, replacing earlier ones. Idempotent.
    fn set_port_faults<'a>(&'a self, shapes: &'a PortShapes) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Connects to a port once from each place in which clients run, and waits up to `timeout` for a response.
    fn probe_port<'a>(
        &'a self,
        node: &'a NodeName,
        port: &'a str,
        timeout: Ms,
    ) -> BoxFuture<'a, Result<Vec<PortSample>, InfraError>>;

    /// Starts the pod of [`Plan::needs_client_pod`] unless it runs, and waits up to `timeouts.start` until it works.
    fn start_client_pod<'a>(&'a self, _plan: &'a Plan) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Err(unsupported("run a client pod")) })
    }

    /// Returns the endpoints that lead from the client pod through a Kubernetes Service to the nodes' named ports.
    ///
    /// # Errors
    /// If the Service does not exist, or may lead to pods that are not the run's.
    fn connect_to_service<'a>(
        &'a self,
        _service: &'a KubeService,
    ) -> BoxFuture<'a, Result<Arc<dyn NodeAccess>, InfraError>> {
        Box::pin(async move { Err(unsupported("send requests through a Kubernetes Service")) })
    }
}

/// Reads and changes the files of a node. Paths are relative to the node's first volume. Files can be changed only
/// while the node is down.
pub trait Volumes: Send + Sync {
    /// Empties the node's volumes, except for the files and directories in `keep`. Missing files that are normally
    /// written only at the first start, such as the initial signing state, are written again at the node's next start.
    fn wipe<'a>(&'a self, node: &'a NodeName, keep: &'a [String]) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Corrupts files by inverting bytes. Idempotent: a file is skipped if its digest differs from the original digest,
    /// which its [`Damage`] holds.
    fn corrupt<'a>(&'a self, node: &'a NodeName, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Performs `op` on the node's first volume: saves a snapshot, restores one, or writes a small file.
    fn copy<'a>(&'a self, node: &'a NodeName, op: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Returns the content of a small text file in the node's first volume.
    fn read<'a>(&'a self, node: &'a NodeName, file: &'a str) -> BoxFuture<'a, Result<String, InfraError>>;

    /// Returns the digests of the files that match a pattern, sorted by path.
    fn digests<'a>(&'a self, node: &'a NodeName, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>>;
}

/// Makes the first volume of a node read-only.
pub trait Mounts: Send + Sync {
    /// If `read_only`, stops the node's processes, makes its volume read-only, and restarts the processes. Otherwise
    /// only makes the volume writable. Idempotent.
    fn set_read_only<'a>(&'a self, node: &'a NodeName, read_only: bool) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Checks whether each component (container) of the node can write to the volume. Results follow the order of the
    /// components in the node's spec.
    fn probe_volume<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, InfraError>>;
}

/// Runs processes that consume a node's CPU, memory or disk space.
pub trait Stressors: Send + Sync {
    /// Sets the stressors in each of the node's containers, by fault ID, and stops all others. Idempotent.
    fn set_stressors<'a>(
        &'a self,
        node: &'a NodeName,
        stressors: &'a BTreeMap<StepId, Stress>,
    ) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Measures the resource usage of a fault's stressor in each component (container) of the node. Results follow the
    /// order of the components in the node's spec.
    fn probe_stress<'a>(
        &'a self,
        node: &'a NodeName,
        fault: &'a StepId,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>>;
}

/// Injects faults into the first volume of the [`Plan::fuse_nodes`](trialnet_model::Plan::fuse_nodes).
pub trait Disks: Send + Sync {
    /// Sets the delays and errors of a node's volume, replacing earlier ones. Idempotent.
    fn set_disk_faults<'a>(
        &'a self,
        node: &'a NodeName,
        faults: &'a [DiskFault],
    ) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Keeps or discards the writes that a node has not synced, or holds one of its syncs.
    fn control_disk<'a>(&'a self, node: &'a NodeName, command: DiskCommand) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Returns how the node's own processes have used the volume.
    fn disk_activity<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<DiskActivity, InfraError>>;

    /// Repeats an operation on a test file in the volume, through the same mount as the node.
    fn probe_disk<'a>(
        &'a self,
        node: &'a NodeName,
        operation: DiskOperation,
    ) -> BoxFuture<'a, Result<DiskSample, InfraError>>;

    /// Writes the two marker files of [`trialnet_model::fault::disk`], through the same mount as the node.
    fn write_markers<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<(), InfraError>>;
}

/// Skews the wall clocks of nodes.
pub trait Clocks: Send + Sync {
    /// Sets the skew of all current and future processes of a node. Idempotent.
    ///
    /// # Errors
    /// [`InfraCode::Unsupported`] if a running process cannot be skewed, even if `skew` is zero.
    fn set_clock<'a>(&'a self, node: &'a NodeName, skew: ClockSkew) -> BoxFuture<'a, Result<(), InfraError>>;
}

/// Replaces the responses to the DNS queries of nodes.
pub trait Dns: Send + Sync {
    /// Sets the DNS fault of a node, or removes it. Idempotent.
    fn set_dns_fault<'a>(
        &'a self,
        node: &'a NodeName,
        fault: Option<&'a DnsFault>,
    ) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Looks up `name` in the first search domain of the node's pod, from that pod.
    fn probe_dns<'a>(&'a self, node: &'a NodeName, name: &'a str) -> BoxFuture<'a, Result<DnsResult, InfraError>>;
}

/// Removes and watches the pods of nodes.
pub trait Pods: Send + Sync {
    /// Removes the node's pod, which Kubernetes then recreates.
    fn remove_pod<'a>(&'a self, node: &'a NodeName, removal: Removal) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Resolves when the node's pod UID or a container ID changes, or the pod is deleted.
    fn wait_for_replacement<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, Result<Replacement, InfraError>>;
}

/// Reads and changes the Kubernetes objects in the nodes' namespace.
pub trait Objects: Send + Sync {
    /// Returns the objects in the namespace of a deployed group; `None` if they are these.
    fn of_group(&self, _group: &str) -> Option<&dyn Objects> {
        None
    }

    /// Reads the object `KIND/NAME`; `None` if it does not exist.
    fn read<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Result<Option<serde_json::Value>, InfraError>>;

    /// Makes a rendered change, without waiting for controllers to act on it.
    fn change<'a>(&'a self, _change: &'a Change) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Err(unsupported("change Kubernetes objects")) })
    }

    /// Sets whether a controller is expected to create, replace or remove the pods of these nodes of a deployed group.
    fn set_replacing(&self, _nodes: &[NodeName], _is_replacing: bool) {}
}

/// Disrupts the cluster that hosts the nodes.
pub trait ClusterFaults: Send + Sync {
    /// Disrupts the cluster nodes that host `nodes`. Fails if that would affect another node of the test network.
    /// Changes are remembered under the ID `fault`, so they can be reverted even after an error.
    fn disrupt_kube_nodes<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        disruption: KubeNodeDisruption,
    ) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Checks that the cluster nodes that a fault targets are disrupted or, after a cordon is reverted, schedulable
    /// again.
    ///
    /// # Errors
    /// [`InfraCode::KubeNodeState`] or [`InfraCode::KubeNodeMissing`] if a cluster node is not in the expected state.
    /// Any other code means that the state could not be read.
    fn probe_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<Vec<KubeNodeEvidence>, InfraError>>;

    /// Reverts a fault's changes to cluster nodes. Idempotent.
    fn restore_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Makes the API server unavailable for `duration`, and returns when it responds again.
    fn pause_api_server(&self, duration: Ms) -> BoxFuture<'_, Result<(), InfraError>>;
}

/// A way to disrupt Kubernetes cluster nodes: drain, cordon or fail them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeNodeDisruption {
    /// Cordons the cluster nodes and evicts the targets' pods, retrying blocked evictions for this long.
    Drain(Ms),
    /// Marks the cluster nodes unschedulable; running pods stay.
    Cordon,
    /// Stops or pauses the cluster nodes.
    Fail(Outage),
}

/// The configuration of an observer (the poller of the nodes' RPC) that runs in the cluster instead of on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observer {
    /// The nodes to poll, each with the name of its RPC port.
    pub targets: Vec<(NodeName, String)>,
    /// The observer's polling settings, which the backend passes on without reading them.
    pub settings: serde_json::Value,
}
