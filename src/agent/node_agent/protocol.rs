//! The requests that trialnet sends to the node agent. The agent serves one request at a time on each connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::DiskFault;
use trialnet_model::fault::dns::DnsFault;
use trialnet_model::fault::port::PortShape;
use trialnet_model::{Ms, PacketAnomaly, StepId};

use super::token::Token;
use crate::net::udp_probe::UdpProbe;

/// The node agent's port. It serves on its pod's 127.0.0.1, which a port-forward can reach but other pods cannot, and
/// refuses connections to the pod IP.
pub const PORT: u16 = 20_900;
/// The kubelet's directory with one subdirectory for each pod, `NAMESPACE_NAME_UID`. The agent's container has it at
/// the same path.
pub const POD_LOGS: &str = "/var/log/pods";
/// The parent directory of a node's volumes in its containers. The node agent changes no mount outside it.
pub const VOLUMES: &str = "/trialnet/data";

/// A request to the node agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentRequest {
    /// Authenticates the client. Must be sent first, again when the run's pods change, and again before the token
    /// expires. Returns [`AgentInfo`].
    Hello {
        /// The token that authorizes the run to act on its pods.
        token: Token,
    },
    /// Applies each pod's rules (packet loss, delay, rate limits, pauses and CPU stress) until `lease` has passed.
    /// Returns the UIDs of the pods that were skipped because they have no running process.
    Apply {
        /// The time after which the rules expire and paused processes resume.
        lease: Ms,
        /// The run's pods on this cluster node, each with its complete rules.
        pods: Vec<PodRules>,
    },
    /// Sends SIGKILL to all processes in the containers.
    Kill {
        /// The UID of the pod that the containers belong to.
        pod: String,
        /// The IDs of the containers, without a runtime prefix such as `containerd://`.
        containers: Vec<String>,
    },
    /// Inspects containers. Returns, for each in order, the PID of its oldest process and its `ExecutionState`, or
    /// `None` if it has no process.
    Processes {
        /// The UID of the pod that the containers belong to.
        pod: String,
        /// The IDs of the containers to inspect.
        containers: Vec<String>,
    },
    /// Measures a fault's CPU stressor in each container. Returns a `StressUsage` for each, or `None` if it has exited.
    MeasureStress {
        /// The IDs of the containers whose CPU stressors are measured.
        containers: Vec<String>,
        /// The ID of the fault that started the stressors.
        fault: StepId,
    },
    /// Listens for, sends or counts the UDP datagrams that measure packet loss to or from a pod.
    Udp {
        /// The UID of the pod in whose network namespace the probe runs.
        pod: String,
        /// The operation to perform: listen, send datagrams, or read the counts.
        probe: UdpProbe,
    },
    /// Reads the byte counters of a pod's connections, then connects from the pod to each address. Returns a
    /// [`ConnectionReport`].
    ProbeConnections {
        /// The UID of the pod to probe from.
        pod: String,
        /// The addresses to connect to from the pod.
        to: Vec<SocketAddr>,
        /// How long to wait for each connection to be established.
        timeout: Ms,
    },
    /// Looks up a name in the first search domain of a pod, from that pod. Returns a `DnsResult`.
    Resolve {
        /// The UID of the pod to query from.
        pod: String,
        /// The name, without the search domain.
        name: String,
    },
    /// Sends a command to the file system of a pod's [`DiskRule`].
    ControlDisk {
        /// The UID of the pod.
        pod: String,
        /// The command.
        command: DiskCommand,
    },
    /// Returns the [`DiskActivity`](trialnet_model::fault::disk::DiskActivity) of a pod.
    ReadDiskActivity {
        /// The UID of the pod.
        pod: String,
    },
    /// Remounts a volume read-only or read-write in a pod's containers; the change lasts until they exit.
    ///
    /// Returns a list of skipped pods, which holds the pod's UID if no container has this mount and is otherwise empty.
    /// Fails if a file on the volume is open for writing. Only a volume that this agent has made read-only can be made
    /// writable.
    Mount {
        /// The UID of the pod whose volume is remounted.
        pod: String,
        /// The mount point inside the containers.
        path: PathBuf,
        /// `true` remounts the volume read-only, and `false` read-write.
        read_only: bool,
    },
}

impl AgentRequest {
    /// The UIDs of the pods and the IDs of the containers that this request acts on or inspects.
    #[must_use]
    pub fn targets(&self) -> (Vec<&String>, Vec<&String>) {
        match self {
            Self::Hello { .. } => (Vec::new(), Vec::new()),
            Self::Apply { pods, .. } => {
                let containers = pods.iter().flat_map(|PodRules { rules, .. }| {
                    let stressed = rules.stressors.iter().map(|stressor| &stressor.container);
                    rules.paused.iter().chain(stressed)
                });
                (pods.iter().map(|rules| &rules.pod).collect(), containers.collect())
            }
            Self::Kill { pod, containers } | Self::Processes { pod, containers } => {
                (vec![pod], containers.iter().collect())
            }
            Self::MeasureStress { containers, .. } => (Vec::new(), containers.iter().collect()),
            Self::Udp { pod, .. }
            | Self::ProbeConnections { pod, .. }
            | Self::Mount { pod, .. }
            | Self::Resolve { pod, .. }
            | Self::ReadDiskActivity { pod }
            | Self::ControlDisk { pod, .. } => (vec![pod], Vec::new()),
        }
    }
}

/// A pod and all rules that the node agent must apply to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodRules {
    /// The UID of the pod that the rules apply to.
    pub pod: String,
    /// All packet and process rules of the pod. They replace its earlier rules.
    pub rules: Rules,
}

/// The faults to apply to a pod: packet loss, delay, rate limits, pauses and CPU stress. The default has no effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    /// Loss rules for incoming packets, applied in order.
    pub losses: Vec<LossRule>,
    /// Delay rules for incoming packets that were not dropped.
    pub delays: Vec<DelayRule>,
    /// Rate limits for outgoing packets.
    pub rate_limits: Vec<EgressLimit>,
    /// Rules that duplicate outgoing packets, and corrupt or reorder incoming ones.
    pub anomalies: Vec<AnomalyRule>,
    /// The faults on the pod's TCP ports.
    pub ports: Vec<PortRule>,
    /// The fault that replaces incoming DNS responses.
    pub dns: Option<DnsFault>,
    /// The FUSE file system to mount in the pod's containers. A mount lasts as long as its container.
    pub disk: Option<DiskRule>,
    /// The IDs of the containers to keep paused. A restarted container has a new ID, and is not paused.
    pub paused: Vec<String>,
    /// The CPU stressors to run in the pod's containers.
    pub stressors: Vec<CpuStressor>,
}

impl Rules {
    /// Returns whether a rule ends when the node agent exits. The kernel keeps the others until they expire.
    #[must_use]
    pub fn ends_with_agent(&self) -> bool {
        self.needs_queue() || self.disk.is_some() || !self.paused.is_empty() || !self.stressors.is_empty()
    }

    /// Returns whether any packets must pass through the node agent.
    #[must_use]
    pub fn needs_queue(&self) -> bool {
        self.dns.is_some() || !self.queued_senders().is_empty() || self.ports.iter().any(|rule| !rule.shape.cut)
    }

    /// Returns the addresses whose packets the node agent delays, corrupts or reorders.
    #[must_use]
    pub fn queued_senders(&self) -> BTreeSet<Ipv4Addr> {
        let incoming = self
            .anomalies
            .iter()
            .filter(|rule| rule.anomaly != PacketAnomaly::Duplicate);
        let delayed = self.delays.iter().flat_map(|rule| &rule.from);
        incoming.flat_map(|rule| &rule.peer).chain(delayed).copied().collect()
    }

    /// Returns whether no rule applies to packets.
    #[must_use]
    pub const fn has_no_packet_rules(&self) -> bool {
        self.losses.is_empty()
            && self.delays.is_empty()
            && self.rate_limits.is_empty()
            && self.anomalies.is_empty()
            && self.ports.is_empty()
            && self.dns.is_none()
    }

    /// Returns whether there are no rules at all.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.has_no_packet_rules() && self.disk.is_none() && self.paused.is_empty() && self.stressors.is_empty()
    }
}

/// A rule that duplicates the packets that a pod sends to one node, or corrupts or reorders those that it receives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AnomalyRule {
    /// What happens to an affected packet.
    pub anomaly: PacketAnomaly,
    /// The IP addresses of the other node.
    pub peer: Vec<Ipv4Addr>,
    /// The probability for each packet, from 0 to 1.
    pub share: f64,
}

/// A rule that drops or delays the TCP packets to and from one port at a pod's IP address. Loopback is not affected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRule {
    /// The pod's IP address.
    pub ip: Ipv4Addr,
    /// The port's number.
    pub port: u16,
    /// What happens to the packets.
    pub shape: PortShape,
    /// The client that the rule spares.
    pub except: Option<Ipv4Addr>,
}

/// A FUSE file system over a volume of a pod, and its faults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRule {
    /// The volume's mount point inside the containers.
    pub path: PathBuf,
    /// The active delays and errors.
    pub faults: Vec<DiskFault>,
}

/// An established connection of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenConnection {
    /// The connection's port in the pod.
    pub port: u16,
    /// The address of the connection's other end.
    pub peer: SocketAddr,
    /// How many bytes the pod has received on this connection so far.
    pub received: u64,
}

/// A CPU stressor: busy-looping threads that run in a container and count against the container's CPU limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuStressor {
    /// The ID of the container to run the threads in.
    pub container: String,
    /// The ID of the fault that the stressor belongs to.
    pub fault: StepId,
    /// The number of busy-looping threads.
    pub cpu: u32,
}

/// A rule that drops packets that a pod receives from one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LossRule {
    /// The IP addresses of the node whose packets are dropped.
    pub from: Vec<Ipv4Addr>,
    /// The probability of dropping each packet, from 0 to 1.
    pub loss: f64,
}

/// A rule that delays the packets that a pod receives from one node, without reordering them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DelayRule {
    /// The IP addresses of the node whose packets are delayed.
    pub from: Vec<Ipv4Addr>,
    /// The mean delay that is added to each packet.
    pub latency: Ms,
    /// The maximum random deviation from `latency`, in either direction.
    pub jitter: Ms,
}

/// A rule that limits the rate at which a pod sends to one node. Excess packets are queued until the queue is full.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EgressLimit {
    /// The IP addresses of the node that receives the limited traffic.
    pub to: Vec<Ipv4Addr>,
    /// The rate in bits per second, including IP headers.
    pub rate: u64,
}

/// The reply to [`AgentRequest::Hello`]: which node agent process answered, and which faults it cannot inject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// A random value that the node agent chooses at startup, so that clients can detect its restart.
    pub incarnation: u64,
    /// The features that failed the node agent's test at startup on this cluster node, each with the reason.
    pub unsupported: BTreeMap<Feature, String>,
}

/// A kind of fault that the node agent can inject only if the cluster node's kernel supports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    /// Dropping packets.
    Loss,
    /// Delaying and rewriting packets.
    Delay,
    /// Duplicating packets.
    Duplicate,
    /// Mounting a FUSE file system.
    Disk,
    /// Limiting the rate of packets.
    RateLimit,
    /// Pausing a pod's processes.
    Pause,
    /// Stressing a container's CPUs.
    Stress,
}

/// The results of connection probes from a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionReport {
    /// The connect time to each destination, in request order; `None` on failure or timeout.
    pub connect_times: Vec<Option<Ms>>,
    /// The time to connect to the pod's own loopback address; `None` on failure. No fault affects this connection, so a
    /// long time means that the cluster node is busy.
    pub loopback: Option<Ms>,
    /// The pod's established connections; `None` if the kernel does not list them.
    pub open: Option<Vec<OpenConnection>>,
}
