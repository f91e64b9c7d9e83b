//! The requests to the node agent, which serves one at a time on each connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use trialnet_model::Ms;

use crate::udp_probe::UdpProbe;

/// The node agent's port. It serves on its pod's 127.0.0.1, which a port-forward can reach but other pods cannot, and
/// refuses connections to the pod IP.
pub const PORT: u16 = 20_900;

/// A request to the node agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentRequest {
    /// Authenticates the client. Must be sent first, and again when the run's pods change. Returns [`AgentInfo`].
    Hello {
        /// The run ID.
        run: String,
        /// The UIDs of the run's pods on this cluster node. Requests about any other pod or container are refused.
        pods: BTreeSet<String>,
        /// The [`token`] that authorizes `run` to act on `pods`.
        token: String,
    },
    /// Applies packet and process rules to pods for the duration of the lease. Returns the UIDs of the pods without
    /// processes, which have not started or have exited.
    Apply {
        /// The time after which the rules expire and paused processes resume.
        lease: Ms,
        /// The run's pods on this cluster node, each with its complete rules.
        pods: Vec<PodRules>,
    },
    /// Sends SIGKILL to all processes in the containers.
    Kill {
        /// The pod UID.
        pod: String,
        /// The container IDs, without the runtime prefix.
        containers: Vec<String>,
    },
    /// Returns the oldest PID and the `RunState` of each container, in request order; `None` if it has no process.
    Processes {
        /// The pod UID.
        pod: String,
        /// The IDs of the containers to inspect.
        containers: Vec<String>,
    },
    /// Returns the `StressUsage` of a fault's stressor in each container, in request order; `None` if it has exited.
    MeasureStress {
        /// The IDs of the containers whose CPU stressors are measured.
        containers: Vec<String>,
        /// The ID of the fault that started the stressors.
        fault: String,
    },
    /// Performs a step of a UDP probe in a pod.
    Udp {
        /// The pod UID.
        pod: String,
        /// The operation to perform: listen, send datagrams, or read the counts.
        probe: UdpProbe,
    },
    /// Reads the byte counters of a pod's connections, then connects from the pod to each address. Returns a
    /// [`ConnectionReport`].
    ProbeConnections {
        /// The pod UID.
        pod: String,
        /// The addresses to connect to from the pod.
        to: Vec<SocketAddr>,
        /// How long to wait for each connection to be established.
        timeout: Ms,
    },
    /// Remounts a volume read-only or read-write in a pod's containers. Fails if a file on it is open for writing. Has
    /// no lease of its own: the mount disappears with the container. Returns the pod's UID in a list if
    /// it has no such mount, and otherwise an empty list.
    Mount {
        /// The pod UID.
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
                    (rules.paused.iter()).chain(rules.stressors.iter().map(|stressor| &stressor.container))
                });
                (pods.iter().map(|rules| &rules.pod).collect(), containers.collect())
            }
            Self::Kill { pod, containers } | Self::Processes { pod, containers } => {
                (vec![pod], containers.iter().collect())
            }
            Self::MeasureStress { containers, .. } => (Vec::new(), containers.iter().collect()),
            Self::Udp { pod, .. } | Self::ProbeConnections { pod, .. } | Self::Mount { pod, .. } => {
                (vec![pod], Vec::new())
            }
        }
    }
}

/// The rules for one pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodRules {
    /// The pod UID.
    pub pod: String,
    /// All packet and process rules of the pod. They replace its earlier rules.
    pub rules: Rules,
}

/// The packet and process rules of a pod. The default has no effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    /// Loss rules for incoming packets, applied in order.
    pub losses: Vec<LossRule>,
    /// Delay rules for incoming packets that were not dropped.
    pub delays: Vec<DelayRule>,
    /// Rate limits for outgoing packets.
    pub rate_limits: Vec<EgressLimit>,
    /// The IDs of the paused containers. A replacement container is not paused.
    pub paused: Vec<String>,
    /// The CPU stressors to run in the pod's containers.
    pub stressors: Vec<CpuStressor>,
}

impl Rules {
    /// Returns whether any rule ends when the node agent exits. Only loss and rate limits live entirely in the kernel.
    #[must_use]
    pub const fn ends_with_agent(&self) -> bool {
        !self.delays.is_empty() || !self.paused.is_empty() || !self.stressors.is_empty()
    }

    /// Returns whether there are no packet rules.
    #[must_use]
    pub const fn has_no_packet_rules(&self) -> bool {
        self.losses.is_empty() && self.delays.is_empty() && self.rate_limits.is_empty()
    }

    /// Returns whether there are no rules at all.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.has_no_packet_rules() && self.paused.is_empty() && self.stressors.is_empty()
    }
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

/// A CPU stressor: busy threads in a container, subject to its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuStressor {
    /// The ID of the container to run the threads in.
    pub container: String,
    /// The ID of the fault that the stressor belongs to.
    pub fault: String,
    /// The number of busy-looping threads.
    pub cpu: u32,
}

/// Drops packets from a sender.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LossRule {
    /// All source addresses of the sender.
    pub from: Vec<Ipv4Addr>,
    /// The probability of dropping each packet, from 0 to 1.
    pub loss: f64,
}

/// Delays packets from a sender, preserving their order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DelayRule {
    /// All source addresses of the sender.
    pub from: Vec<Ipv4Addr>,
    /// The mean delay.
    pub latency: Ms,
    /// The maximum deviation from the latency, uniformly distributed.
    pub jitter: Ms,
}

/// Limits the combined rate of packets to a receiver. Excess packets are queued, and dropped when the queue is full.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EgressLimit {
    /// All addresses of the receiver.
    pub to: Vec<Ipv4Addr>,
    /// The rate in bits per second, including IP headers.
    pub rate: u64,
}

/// The node agent's identity and capabilities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInfo {
    /// A random value that the node agent chooses at startup, so that clients can detect its restart.
    pub incarnation: u64,
    /// The features whose startup probe has failed on this cluster node, each with the reason.
    pub unsupported: BTreeMap<Feature, String>,
}

/// An ability of the node agent that depends on the cluster node's kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Feature {
    /// Dropping packets.
    Loss,
    /// Delaying packets.
    Delay,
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
    /// The time to connect over the pod's loopback, which shows how busy the cluster node is; `None` on failure.
    pub loopback: Option<Ms>,
    /// The pod's established connections; `None` if the kernel does not list them.
    pub open: Option<Vec<OpenConnection>>,
}

/// The token that authorizes `run` to act on the pods with these UIDs, derived from the key of the cluster's agents.
#[must_use]
pub fn token(key: &[u8], run: &str, pods: &BTreeSet<String>) -> String {
    // JSON keeps the fields apart, and the second hash prevents length extension.
    let scope = serde_json::json!([run, pods]).to_string();
    let inner = Sha256::new().chain_update(key).chain_update(scope).finalize();
    hex::encode(Sha256::new().chain_update(key).chain_update(inner).finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_depends_on_key_run_and_pods() {
        let (one, two) = (["p".to_owned()].into(), ["p".to_owned(), "q".to_owned()].into());
        let own = token(b"key", "a", &one);
        assert_eq!(own, token(b"key", "a", &one));
        assert_ne!(own, token(b"key", "b", &one));
        assert_ne!(own, token(b"other", "a", &one));
        assert_ne!(own, token(b"key", "a", &two));
    }
}
