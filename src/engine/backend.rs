//! The backend traits: a [`Deployer`] creates and removes nodes, and [`NodeOps`] acts on them.
//!
//! The traits are separate because trialnet can also attach to nodes that it did not create. A backend never knows
//! which chain it runs. It declares its [`Capabilities`] as data, so that an unsupported plan is rejected before
//! anything starts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::future::BoxFuture;
use trialnet_chain::endpoint::{Dialer, Endpoint};
use trialnet_model::error::InfraError;
use trialnet_model::link::{
    LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketEvidence, PacketShape, ProbeBurst,
};
use trialnet_model::process::{NodeState, StressEvidence};
use trialnet_model::spec::{Addresses, Capabilities, Job, JobOutput, NodeRequest, NodeSpec};
use trialnet_model::traffic::Traffic;
use trialnet_model::volume::{Damage, Digest, SnapshotOp, VolumeEvidence};
use trialnet_model::{Ms, NodeName, Outage, Removal, Stress};

/// Creates and removes nodes.
pub trait Deployer: Send + Sync {
    /// Returns the features that this backend does not support, with the reasons.
    fn capabilities(&self) -> &Capabilities;

    /// Checks that the environment for the nodes exists, and creates it if requested (a cluster), which can take long.
    /// Called once, before any other method.
    fn prepare_environment(&self) -> BoxFuture<'_, Result<(), InfraError>> {
        Box::pin(async { Ok(()) })
    }

    /// Reserves addresses, ports and mount paths for all nodes, before any file is rendered. Called once.
    fn reserve<'a>(
        &'a self,
        requests: &'a [NodeRequest],
        links: &'a [LinkId],
    ) -> BoxFuture<'a, Result<Addresses, InfraError>>;

    /// Runs a job to completion.
    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, InfraError>>;

    /// Checks that the binaries are available for the specs that [`NodeOps::replace`] may receive later. Called at most
    /// once, after the jobs and before `apply`.
    ///
    /// # Errors
    /// A binary is missing.
    fn prepare_replacements<'a>(&'a self, later: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>> {
        let none = later.is_empty();
        Box::pin(async move {
            if none {
                Ok(())
            } else {
                Err(replacement_unsupported("a node"))
            }
        })
    }

    /// Creates the nodes: writes their files and, in parallel, starts those with `started = true`. Does not wait for
    /// them to respond. After an error, `destroy` removes everything that was started.
    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Makes the next `apply` deploy an observer next to the nodes, and returns a dialer that works once the observer
    /// runs. The observer is removed with the nodes. Called at most once, after `reserve`.
    ///
    /// # Errors
    /// `infra/unsupported` if the backend cannot run an observer; a target was not reserved.
    fn with_observer(&self, observer: &Observer) -> Result<Dialer, InfraError> {
        Err(InfraError {
            code: "infra/unsupported".to_owned(),
            node: None,
            expected: format!("an in-cluster observer for {} nodes", observer.targets.len()),
            observed: format!("the {} backend cannot run one", self.capabilities().backend),
        })
    }

    /// Describes why nodes are still pending; empty if unknown.
    fn pending_reason(&self) -> String {
        String::new()
    }

    /// Measures the resources that the run depends on, and returns one that is exhausted (see
    /// [`trialnet_model::exhaustion`]). Called every second from the start of the run until its teardown.
    fn exhausted_resource(&self) -> BoxFuture<'_, Option<InfraError>> {
        Box::pin(async { None })
    }

    /// Returns the operations on the deployed nodes.
    fn ops(&self) -> std::sync::Arc<dyn NodeOps>;

    /// Reverts every fault, terminates every process and removes everything that was created, including node homes
    /// unless `keep_homes` is set. Idempotent and safe at any time, even before `apply`. Returns a description of each
    /// leftover.
    fn destroy(&self, method: Teardown) -> BoxFuture<'_, Vec<String>>;
}

/// Operations on nodes. A method returns when the injector is done; the probes verify the effect.
pub trait NodeOps: Send + Sync {
    /// Kills all processes of the node, or of one component, with SIGKILL and prevents their restart.
    fn kill<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Kills like [`Self::kill`], but does not prevent a restart: the kubelet restarts the containers, while a local
    /// process stays dead.
    fn crash<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Removes the node's pod, which Kubernetes then recreates. Fails if nodes are not pods.
    fn remove_pod<'a>(&'a self, node: &'a str, method: Removal) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Disrupts the cluster nodes that host these nodes. Changes are tracked by fault ID, even after an error. Fails if
    /// the backend has no cluster nodes, or if another node of the network would be affected.
    fn disrupt_kube_nodes<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        method: KubeNodeDisruption,
    ) -> BoxFuture<'a, Result<(), InfraError>> {
        let _: (&str, &[NodeName], KubeNodeDisruption) = (fault, nodes, method);
        Box::pin(async { Err(kube_nodes_unsupported()) })
    }

    /// Returns evidence, independent of the nodes, that a fault's cluster nodes are disrupted, or else an error. After
    /// a cordon has been reverted, the evidence is that they are schedulable again.
    fn probe_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        let _: &str = fault;
        Box::pin(async { Err(kube_nodes_unsupported()) })
    }

    /// Reverts a fault's changes to cluster nodes. Idempotent.
    fn restore_kube_nodes<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), InfraError>> {
        let _: &str = fault;
        Box::pin(async { Ok(()) })
    }

    /// Makes the API server unavailable for `time`, and returns when it responds again. Fails if the backend has no API
    /// server.
    fn api_outage(&self, time: Ms) -> BoxFuture<'_, Result<(), InfraError>> {
        let _: Ms = time;
        Box::pin(async { Err(kube_nodes_unsupported()) })
    }

    /// Empties the volumes of a node that is down; write-once files are rewritten at its next start. The caller records
    /// the data loss.
    fn wipe<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Inverts bytes in files of a node that is down. Idempotent: a file whose digest has changed is skipped.
    fn corrupt<'a>(&'a self, node: &'a str, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), InfraError>> {
        let count = damages.len();
        Box::pin(async move { Err(files_unsupported(node, &format!("{count} corrupted files"))) })
    }

    /// Saves or restores a snapshot of the first volume of a node that is down. The caller records that heights may
    /// regress.
    fn copy<'a>(&'a self, node: &'a str, operation: &'a SnapshotOp) -> BoxFuture<'a, Result<(), InfraError>> {
        let _: &SnapshotOp = operation;
        Box::pin(async move { Err(files_unsupported(node, "a snapshot of its data")) })
    }

    /// Reads a small file by its path relative to the node's first volume.
    fn read<'a>(&'a self, node: &'a str, file: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        Box::pin(async move { Err(files_unsupported(node, file)) })
    }

    /// Returns the digests of the files in the node's first volume that match a pattern, sorted by path. They are read
    /// independently of the injector.
    fn digests<'a>(&'a self, node: &'a str, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, InfraError>> {
        Box::pin(async move { Err(files_unsupported(node, pattern)) })
    }

    /// Sends SIGTERM to all processes of the node, kills them after `grace`, and prevents their restart. A paused node
    /// is resumed first.
    fn stop<'a>(&'a self, node: &'a str, grace: Ms) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Starts the node's components that are down. Fails if all are running.
    fn start<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Starts a node that is down with a new spec that has the same name, volumes and components. The spec must have
    /// been passed to [`Deployer::prepare_replacements`]. Write-once files are kept.
    fn replace<'a>(&'a self, spec: &'a NodeSpec) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { Err(replacement_unsupported(&spec.name)) })
    }

    /// Pauses all processes of the node (SIGSTOP).
    fn pause<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Resumes all processes of the node (SIGCONT).
    fn resume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Applies `shapes` to their links and clears all other links. Idempotent.
    fn shape<'a>(&'a self, shapes: &'a [LinkShape]) -> BoxFuture<'a, Result<(), InfraError>>;

    /// Applies the packet rules in `shapes`, regardless of which node dialed, and clears all others. Idempotent. Fails
    /// if `shapes` is not empty and the backend cannot filter packets.
    fn filter<'a>(&'a self, shapes: &'a [PacketShape]) -> BoxFuture<'a, Result<(), InfraError>> {
        let none = shapes.is_empty();
        Box::pin(async move { if none { Ok(()) } else { Err(packets_unsupported()) } })
    }

    /// Sends datagrams from the first node of each pair to the second and counts them there, independently of the
    /// injector. Results are in the order of `pairs`. Proxied links carry a TCP stream of the same size instead.
    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, InfraError>> {
        let _: (&[(NodeName, NodeName)], ProbeBurst) = (pairs, burst);
        Box::pin(async { Err(packets_unsupported()) })
    }

    /// Sets the stressors in each of the node's containers, keyed by fault ID. Stressors not listed are stopped.
    /// Idempotent. Fails if `all` is not empty and the backend cannot run stressors.
    fn stress<'a>(&'a self, node: &'a str, all: &'a BTreeMap<String, Stress>) -> BoxFuture<'a, Result<(), InfraError>> {
        let none = all.is_empty();
        Box::pin(async move { if none { Ok(()) } else { Err(stress_unsupported(node)) } })
    }

    /// Measures a fault's stressor in each component, in spec order. The source is the operating system, not the
    /// injector.
    fn probe_stress<'a>(
        &'a self,
        node: &'a str,
        fault: &'a str,
    ) -> BoxFuture<'a, Result<Vec<StressEvidence>, InfraError>> {
        let _: &str = fault;
        Box::pin(async move { Err(stress_unsupported(node)) })
    }

    /// Reads the state of the node's processes from the operating system, not from the injector.
    fn state<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<NodeState, InfraError>>;

    /// If `on`, terminates the node's processes, makes its first volume read-only and restarts them. Otherwise makes
    /// the volume writable and starts nothing. Idempotent.
    fn lock_volume<'a>(&'a self, node: &'a str, on: bool) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            if on {
                Err(files_unsupported(node, "a read-only volume"))
            } else {
                Ok(())
            }
        })
    }

    /// Checks whether the node's first volume is writable in each component, in spec order. The source is the operating
    /// system, not the injector.
    fn probe_volume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, InfraError>> {
        Box::pin(async move {
            Err(files_unsupported(
                node,
                "a backend that can inspect the node's data volume",
            ))
        })
    }

    /// Resolves with a description of the change when the node's pod UID or a container ID changes, or the pod is
    /// deleted. Never resolves on the local backend.
    fn wait_for_replacement<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<String, InfraError>> {
        let _: &str = node;
        Box::pin(std::future::pending())
    }

    /// Probes links independently of the injector: tries a new connection over each, and reads the byte counters of its
    /// open connections from the operating system.
    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        probe: LinkProbeOptions,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, InfraError>>;

    /// Reads from the operating system which routes the processes of these nodes use to reach each other. `None` if it
    /// does not list sockets, or if the backend has no link proxies.
    fn traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, InfraError>> {
        let _: &[NodeName] = nodes;
        Box::pin(async { Ok(None) })
    }

    /// Returns a TCP address on the host that reaches a port of a node, through a port-forward if the node is remote.
    fn endpoint(&self, node: &str, component: &str, port: &str) -> Result<Endpoint, InfraError>;

    /// Returns the path of a component's log file in the run directory. It covers all generations.
    fn log(&self, node: &str, component: &str) -> PathBuf;

    /// Resolves when the node's [log files](Self::log) hold everything that it has written so far. The error is the
    /// reason why lines may be missing.
    fn sync_logs<'a>(&'a self, _node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Renews the leases of all faults. Called every two seconds; if a lease (ten seconds) expires, the injector
    /// reverts the faults.
    fn renew(&self) -> BoxFuture<'_, Result<(), InfraError>>;
}

/// The codes with which [`NodeOps::probe_kube_nodes`] reports that a cluster node is not in the state that the fault
/// requires. Any other error means that its state could not be read.
pub const KUBE_NODE_MISMATCH: [&str; 2] = ["infra/kube-node-state", "infra/kube-node-missing"];

/// A disruption of cluster nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeNodeDisruption {
    /// Cordon them and evict the nodes' pods. An eviction that the disruption budget blocks is retried for this long.
    Drain(Ms),
    /// Mark them unschedulable; running pods stay.
    Cordon,
    /// Stop or pause them.
    Fail(Outage),
}

/// Returns the error of a backend that cannot access the nodes' files.
fn files_unsupported(node: &str, expected: &str) -> InfraError {
    InfraError {
        code: "infra/unsupported".to_owned(),
        node: Some(node.to_owned()),
        expected: expected.to_owned(),
        observed: "this backend cannot access the files of its nodes".to_owned(),
    }
}

/// An observer that runs in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observer {
    /// The nodes to poll, each with its port name.
    pub targets: Vec<(NodeName, String)>,
    /// Polling settings; opaque to the backend.
    pub settings: serde_json::Value,
}

/// The error of a backend that does not support packet-level faults.
#[must_use]
pub fn packets_unsupported() -> InfraError {
    InfraError {
        code: "infra/unsupported".to_owned(),
        node: None,
        expected: "a backend that can drop packets".to_owned(),
        observed: "this backend cannot".to_owned(),
    }
}

fn replacement_unsupported(node: &str) -> InfraError {
    InfraError {
        code: "infra/unsupported".to_owned(),
        node: None,
        expected: format!("{node} replaced by another version"),
        observed: "this backend cannot replace nodes".to_owned(),
    }
}

fn stress_unsupported(node: &str) -> InfraError {
    InfraError {
        code: "infra/unsupported".to_owned(),
        node: Some(node.to_owned()),
        expected: "a backend that can run stressors within a node's resource limits".to_owned(),
        observed: "this backend cannot".to_owned(),
    }
}

fn kube_nodes_unsupported() -> InfraError {
    InfraError {
        code: "infra/unsupported".to_owned(),
        node: None,
        expected: "a backend with cluster nodes that can be disrupted".to_owned(),
        observed: "this backend has none".to_owned(),
    }
}

/// Teardown options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Teardown {
    /// The time between SIGTERM and SIGKILL; zero sends SIGKILL immediately.
    pub grace: Ms,
    /// Whether to keep the node homes for inspection.
    pub keep_homes: bool,
}
