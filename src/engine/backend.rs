//! The seams to where nodes run: a [`Deployer`] makes and removes them, [`NodeOps`] acts on them.
//!
//! Making nodes and acting on nodes are apart, because nodes may also be found (made by somebody else). A backend never
//! knows what chain it runs. What a backend can do is data ([`Capabilities`]), so that a plan is refused before anything starts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::future::BoxFuture;
use trialnet_chain::endpoint::{Dial, Endpoint};
use trialnet_model::error::Trouble;
use trialnet_model::link::{LinkEvidence, LinkId, LinkLook, LinkShape, PacketEvidence, PacketShape, Volley};
use trialnet_model::process::{NodeState, StressEvidence};
use trialnet_model::spec::{Addresses, Capabilities, Job, JobOutput, NodeSpec, Wanted};
use trialnet_model::traffic::Traffic;
use trialnet_model::volume::{Copying, Damage, Digest, VolumeEvidence};
use trialnet_model::{Ms, NodeName, Outage, Removal, Stress};

/// Makes nodes and removes them.
pub trait Deployer: Send + Sync {
    /// What this backend can do, and why it cannot do the rest.
    fn capabilities(&self) -> &Capabilities;

    /// Sees that there is a place for the nodes, and makes it where that was asked for (a cluster), which takes its own time. Called once, before all else.
    fn place(&self) -> BoxFuture<'_, Result<(), Trouble>> {
        Box::pin(async { Ok(()) })
    }

    /// Reserves addresses, ports and mount paths for all nodes, before any file is rendered. Called once.
    fn reserve<'a>(&'a self, wanted: &'a [Wanted], links: &'a [LinkId]) -> BoxFuture<'a, Result<Addresses, Trouble>>;

    /// Runs a job to its end.
    fn run_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<JobOutput, Trouble>>;

    /// Is told what nodes may be replaced by later ([`NodeOps::replace`]), and sees that their programs can be had. Called at most once, after the jobs
    /// and before `apply`.
    ///
    /// # Errors
    /// A program that is missing.
    fn provide<'a>(&'a self, later: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), Trouble>> {
        let none = later.is_empty();
        Box::pin(async move { if none { Ok(()) } else { Err(no_replacement("a node")) } })
    }

    /// Makes the nodes: writes their files, and starts those with `started = true`, in parallel. Returns when each has been
    /// started, not when it answers. Nothing that started is left behind after an error and `destroy`.
    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Has an observer made beside the nodes by the next `apply`; gives the way to it, which leads somewhere once it runs. It goes with the
    /// nodes. Called at most once, after `reserve`.
    ///
    /// # Errors
    /// `infra/not-offered` where nothing can run beside the nodes; a target that was not reserved.
    fn with_observer(&self, observer: &Observer) -> Result<Dial, Trouble> {
        Err(Trouble {
            code: "infra/not-offered".to_owned(),
            node: None,
            expected: format!("an observer of {} nodes beside them", observer.targets.len()),
            seen: format!("nothing can run there on the {} backend", self.capabilities().backend),
        })
    }

    /// What the nodes that are being made still wait for, in words; empty where that is not known.
    fn waits_for(&self) -> String {
        String::new()
    }

    /// Measures the resources that the run depends on, and returns one that is exhausted (see
    /// [`trialnet_model::exhaustion`]). Called every second from the start of the run until its teardown.
    fn exhausted_resource(&self) -> BoxFuture<'_, Option<Trouble>> {
        Box::pin(async { None })
    }

    /// Acts on the nodes that were applied.
    fn ops(&self) -> std::sync::Arc<dyn NodeOps>;

    /// Reverts every fault, ends every process and removes what was made, node homes included unless `keep_homes`. Idempotent; safe at any moment, also before
    /// `apply`. The result lists what is left, in words.
    fn destroy(&self, how: Teardown) -> BoxFuture<'_, Vec<String>>;
}

/// Acts on nodes. Every method returns when the injector is done; whether it had an effect is for the probes to say.
pub trait NodeOps: Send + Sync {
    /// Ends all processes of the node, or those of one component, at once (SIGKILL) and holds them down.
    fn kill<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>>;

    /// The same, and leaves what follows to the platform: the kubelet starts the containers again, a process of this machine stays dead.
    fn crash<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Removes the node's pod; the platform makes a new one. An error where nodes are no pods.
    fn remove<'a>(&'a self, node: &'a str, how: Removal) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Strikes the machines of the cluster on which these nodes are. What is done is remembered by the fault's id, also after an error. An error
    /// where there are no machines, or where another node of the network would be struck too.
    fn strike_machines<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        how: MachineStrike,
    ) -> BoxFuture<'a, Result<(), Trouble>> {
        let _: (&str, &[NodeName], MachineStrike) = (fault, nodes, how);
        Box::pin(async { Err(no_machines()) })
    }

    /// What others than the nodes say of the machines that were struck for a fault: the evidence that they are, or an error. Of those that were only
    /// cordoned and given back since: that they take pods again.
    fn struck_machines<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        let _: &str = fault;
        Box::pin(async { Err(no_machines()) })
    }

    /// Takes back what was done to machines for a fault. Idempotent.
    fn restore_machines<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        let _: &str = fault;
        Box::pin(async { Ok(()) })
    }

    /// Has the API server of the cluster answer nobody for so long; returns when it answers again. An error where there is none.
    fn api_outage(&self, time: Ms) -> BoxFuture<'_, Result<(), Trouble>> {
        let _: Ms = time;
        Box::pin(async { Err(no_machines()) })
    }

    /// Empties the volumes of a node that is down; files that are written once are written again at its next start. Whoever asks records
    /// the loss.
    fn wipe<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Turns over all bits of bytes in files of a node that is down, where a file is still what it was: asked twice, it is done once.
    fn corrupt<'a>(&'a self, node: &'a str, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), Trouble>> {
        let asked = damages.len();
        Box::pin(async move { Err(no_files(node, &format!("{asked} files damaged"))) })
    }

    /// Copies the data in the first volume of a node that is down, or puts a copy in their place. Whoever asks records that heights may go back.
    fn copy<'a>(&'a self, node: &'a str, copying: &'a Copying) -> BoxFuture<'a, Result<(), Trouble>> {
        let _: &Copying = copying;
        Box::pin(async move { Err(no_files(node, "a copy of its data")) })
    }

    /// What stands in a small file of a node, by its path below the node's first volume.
    fn read<'a>(&'a self, node: &'a str, file: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        Box::pin(async move { Err(no_files(node, file)) })
    }

    /// The files of a node that a pattern names, below its first volume: read by another than who damages them. In the order of their paths.
    fn digests<'a>(&'a self, node: &'a str, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, Trouble>> {
        Box::pin(async move { Err(no_files(node, pattern)) })
    }

    /// Asks all processes of the node to end (SIGTERM), ends them after `grace`, and holds them down. A paused node is resumed first.
    fn stop<'a>(&'a self, node: &'a str, grace: Ms) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Starts those components of the node that are down. Starting a node of which all run is an error.
    fn start<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Makes a node that is down another one of the same name, on the same volumes and with the same components, and starts it. What it becomes was
    /// told to [`Deployer::provide`]. Files that are written once stay as they are.
    fn replace<'a>(&'a self, spec: &'a NodeSpec) -> BoxFuture<'a, Result<(), Trouble>> {
        Box::pin(async move { Err(no_replacement(&spec.name)) })
    }

    /// Halts all processes of the node (SIGSTOP).
    fn pause<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Lets them go on (SIGCONT).
    fn resume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Sets the state of every link: those in `shapes` as they say, all others clear. Idempotent.
    fn shape<'a>(&'a self, shapes: &'a [LinkShape]) -> BoxFuture<'a, Result<(), Trouble>>;

    /// Sets what becomes of the packets from one node to another, whoever dialled: those in `shapes` as they say, all others pass. Idempotent.
    /// An error where packets cannot be lost, unless none have to be.
    fn filter<'a>(&'a self, shapes: &'a [PacketShape]) -> BoxFuture<'a, Result<(), Trouble>> {
        let none = shapes.is_empty();
        Box::pin(async move { if none { Ok(()) } else { Err(no_packets()) } })
    }

    /// What can be seen of the packets from one node to another from outside the injector: datagrams are sent from the first of each pair
    /// to the second, and counted there. In the order of the pairs. Where links lead through proxies, it is a stream of as many bytes that is sent over
    /// them.
    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        volley: Volley,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, Trouble>> {
        let _: (&[(NodeName, NodeName)], Volley) = (pairs, volley);
        Box::pin(async { Err(no_packets()) })
    }

    /// Sets what is used beside each program of the node, by the ids of the faults that want it: what is not in `all` ends. Idempotent. An error where
    /// nothing can run there, unless nothing has to.
    fn stress<'a>(&'a self, node: &'a str, all: &'a BTreeMap<String, Stress>) -> BoxFuture<'a, Result<(), Trouble>> {
        let none = all.is_empty();
        Box::pin(async move { if none { Ok(()) } else { Err(no_stress(node)) } })
    }

    /// What the operating system (not the injector) says of what a fault uses beside each program of the node, in the spec's order.
    fn stressed<'a>(&'a self, node: &'a str, fault: &'a str) -> BoxFuture<'a, Result<Vec<StressEvidence>, Trouble>> {
        let _: &str = fault;
        Box::pin(async move { Err(no_stress(node)) })
    }

    /// What the operating system (not the injector) says of the node's processes.
    fn state<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<NodeState, Trouble>>;

    /// Ends all processes of a node, lets nobody write to its first volume, and starts them again; or (not `on`) lets everybody write again, and starts
    /// nothing. Idempotent.
    fn lock_volume<'a>(&'a self, node: &'a str, on: bool) -> BoxFuture<'a, Result<(), Trouble>> {
        Box::pin(async move {
            if on {
                Err(no_files(node, "a volume that nobody can write to"))
            } else {
                Ok(())
            }
        })
    }

    /// What the operating system (not the injector) says of a node's first volume, as each of its components sees it, in the spec's order.
    fn volume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, Trouble>> {
        Box::pin(async move { Err(no_files(node, "a look at its volume")) })
    }

    /// Waits until the pod or a container of the node is another one than now, or gone; what was seen, in words. Never where there are none.
    fn another<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        let _: &str = node;
        Box::pin(std::future::pending())
    }

    /// What can be seen of these links from outside the injector: a new connection is tried over each, and the bytes that open connections
    /// have carried so far are read from the operating system.
    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        look: LinkLook,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, Trouble>>;

    /// Reads from the operating system which routes the processes of these nodes use to reach each other. `None` if it does
    /// not list sockets, or if the backend has no link proxies.
    fn traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, Trouble>> {
        let _: &[NodeName] = nodes;
        Box::pin(async { Ok(None) })
    }

    /// A TCP address on this machine at which a port of a node answers; a tunnel where the node is elsewhere.
    fn endpoint(&self, node: &str, component: &str, port: &str) -> Result<Endpoint, Trouble>;

    /// The file into which the output of a component is written, all generations, in the run folder.
    fn log(&self, node: &str, component: &str) -> PathBuf;

    /// Resolves when the node's [log files](Self::log) hold everything that it has written so far. The error is the
    /// reason why lines may be missing.
    fn sync_logs<'a>(&'a self, _node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Keeps the leases of all faults alive; called every two seconds. When calls stop for the lease's time (ten seconds), whoever
    /// carries the faults out reverts them by itself.
    fn renew(&self) -> BoxFuture<'_, Result<(), Trouble>>;
}

/// The codes with which [`NodeOps::struck_machines`] reports that a cluster node is not in the state that the fault requires.
/// Any other error means that its state could not be read.
pub const MACHINE_MISMATCH: [&str; 2] = ["infra/machine-held", "infra/machine-none"];

/// What is done to machines of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineStrike {
    /// They take no more pods, and the pods of the nodes are evicted from them, each asked for again for so long while the disruption budget
    /// refuses.
    Drain(Ms),
    /// They take no more pods, and who is there stays.
    Cordon,
    /// They fail.
    Fail(Outage),
}

/// The answer of a backend that does not reach the nodes' files.
fn no_files(node: &str, expected: &str) -> Trouble {
    Trouble {
        code: "infra/not-offered".to_owned(),
        node: Some(node.to_owned()),
        expected: expected.to_owned(),
        seen: "this backend does not reach the files of its nodes".to_owned(),
    }
}

/// An observer that runs beside the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observer {
    /// Whom it asks: nodes, and the name of the port of each.
    pub targets: Vec<(NodeName, String)>,
    /// How it asks; what that means is between it and whoever reads its records.
    pub settings: serde_json::Value,
}

/// The error of a backend that does not support packet-level faults.
#[must_use]
pub fn no_packets() -> Trouble {
    Trouble {
        code: "infra/not-offered".to_owned(),
        node: None,
        expected: "a backend that can make packets be lost".to_owned(),
        seen: "this one cannot".to_owned(),
    }
}

fn no_replacement(node: &str) -> Trouble {
    Trouble {
        code: "infra/not-offered".to_owned(),
        node: None,
        expected: format!("{node} replaced by another version"),
        seen: "this backend does not replace its nodes".to_owned(),
    }
}

fn no_stress(node: &str) -> Trouble {
    Trouble {
        code: "infra/not-offered".to_owned(),
        node: Some(node.to_owned()),
        expected: "a backend where something can run beside a program, under its limits".to_owned(),
        seen: "this one has no such place".to_owned(),
    }
}

fn no_machines() -> Trouble {
    Trouble {
        code: "infra/not-offered".to_owned(),
        node: None,
        expected: "a backend with machines that can be struck".to_owned(),
        seen: "this one has none".to_owned(),
    }
}

/// How to tear down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Teardown {
    /// How long processes have between SIGTERM and SIGKILL; zero: SIGKILL at once.
    pub grace: Ms,
    /// Leave the node homes for a look.
    pub keep_homes: bool,
}
