//! What trialnet and the agent of a cluster's machine say to each other: one JSON value on each line, each question answered before the next.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use trialnet_model::Ms;
use trialnet_model::error::Trouble;
use trialnet_model::link::Volley;
use trialnet_model::process::{RunState, Stressed};

use crate::tamper::Tamper;

/// The version of what is said.
pub const PROTOCOL: u32 = 7;
/// Where an agent listens: at 127.0.0.1 of its pod, which a port-forward reaches and no other pod. At the pod's own address it only says no.
pub const PORT: u16 = 20_900;

/// Trialnet asks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Ask {
    /// The first question on each connection, repeated when the run has other pods. Answered with [`Reply::Hello`].
    Hello {
        /// [`PROTOCOL`].
        protocol: u32,
        /// The run.
        run: String,
        /// The UIDs of the run's pods on this cluster node. Requests about any other pod or container are refused.
        #[serde(default)]
        pods: BTreeSet<String>,
        /// The [`token`] for this run and these pods.
        token: String,
    },
    /// Sets what becomes of packets and processes of these pods, for as long as the lease. Answered with [`Reply::Held`].
    Hold {
        /// After that the kernel forgets the rules, and processes go on.
        lease: Ms,
        /// The pods of the run on this machine, each with all its rules.
        pods: Vec<PodRules>,
        /// For tests: how the agent is wrong.
        #[serde(default)]
        tamper: Option<Tamper>,
    },
    /// Ends all processes of containers at once (SIGKILL). Answered with [`Reply::Held`].
    Kill {
        /// The pod's uid.
        pod: String,
        /// The containers' ids, without the runtime's name.
        containers: Vec<String>,
        /// For tests: how the agent is wrong.
        #[serde(default)]
        tamper: Option<Tamper>,
    },
    /// What the kernel says of the processes of a pod. Answered with [`Reply::Processes`].
    Processes {
        /// The pod's uid.
        pod: String,
        /// The ids of its containers.
        containers: Vec<String>,
    },
    /// What the kernel says of what is kept busy for a fault. Answered with [`Reply::Stressed`].
    Stressed {
        /// The ids of containers.
        containers: Vec<String>,
        /// The fault.
        fault: String,
    },
    /// Counts the datagrams that come to a new port of a pod, and lets anybody connect to another, both for a short while. Answered with
    /// [`Reply::Listens`].
    Listen {
        /// The pod's uid.
        pod: String,
    },
    /// Sends datagrams from a pod. Answered with [`Reply::Sent`] when all have left.
    Send {
        /// The pod's uid.
        pod: String,
        /// Where to.
        to: Vec<SocketAddr>,
        /// Who sends.
        sender: u16,
        /// How many to each, and how.
        volley: Volley,
    },
    /// What came to a port that counts. Answered with [`Reply::Heard`].
    Heard {
        /// The pod's uid.
        pod: String,
        /// The port.
        port: u16,
    },
    /// Connects from a pod to ports, and before that reads what its open connections have received. Answered with [`Reply::Reached`].
    Reach {
        /// The pod's uid.
        pod: String,
        /// Where to.
        to: Vec<SocketAddr>,
        /// How long a connection may take.
        limit: Ms,
    },
    /// Makes a folder of this pod's containers that is mounted by itself read-only in them, or not. No process there may have a file below it open for
    /// writing. It has no lease of its own: a container that ends takes its mounts with it. Answered with [`Reply::Held`].
    Mount {
        /// The pod's uid.
        pod: String,
        /// Where it is mounted, as the containers see it.
        path: PathBuf,
        /// Whether nobody can write to it.
        read_only: bool,
        /// For tests: how the agent is wrong.
        #[serde(default)]
        tamper: Option<Tamper>,
    },
}

impl Ask {
    /// The UIDs of the pods and the IDs of the containers that this request acts on or inspects.
    #[must_use]
    pub fn targets(&self) -> (Vec<&String>, Vec<&String>) {
        match self {
            Self::Hello { .. } => (Vec::new(), Vec::new()),
            Self::Hold { pods, .. } => {
                let containers = pods.iter().flat_map(|PodRules { rules, .. }| {
                    (rules.halted.iter()).chain(rules.busy.iter().map(|busy| &busy.container))
                });
                (pods.iter().map(|rules| &rules.pod).collect(), containers.collect())
            }
            Self::Kill { pod, containers, .. } | Self::Processes { pod, containers } => {
                (vec![pod], containers.iter().collect())
            }
            Self::Stressed { containers, .. } => (Vec::new(), containers.iter().collect()),
            Self::Listen { pod }
            | Self::Send { pod, .. }
            | Self::Heard { pod, .. }
            | Self::Reach { pod, .. }
            | Self::Mount { pod, .. } => (vec![pod], Vec::new()),
        }
    }
}

/// What becomes of the packets of a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodRules {
    /// The pod's uid.
    pub pod: String,
    /// All of them.
    pub rules: Rules,
}

/// What becomes of packets into a pod and out of it, and of its processes; nothing: all pass, and go on.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rules {
    /// Of packets into it; tried in this order on each.
    pub lost: Vec<Rule>,
    /// Of those into it that are not lost.
    #[serde(default)]
    pub slowed: Vec<Slow>,
    /// Of packets out of it.
    pub bounds: Vec<Bound>,
    /// The ids of its containers whose processes are halted. Those of a container that takes the place of one of them are not.
    #[serde(default)]
    pub halted: Vec<String>,
    /// What wants a processor in its containers.
    #[serde(default)]
    pub busy: Vec<Busy>,
}

impl Rules {
    /// Whether some of it ends with the agent: the kernel keeps only what becomes of packets that are lost or bound.
    #[must_use]
    pub const fn ends_with_agent(&self) -> bool {
        !self.slowed.is_empty() || !self.halted.is_empty() || !self.busy.is_empty()
    }

    /// Whether all packets pass.
    #[must_use]
    pub const fn all_pass(&self) -> bool {
        self.lost.is_empty() && self.slowed.is_empty() && self.bounds.is_empty()
    }

    /// Whether the pod is left alone.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.all_pass() && self.halted.is_empty() && self.busy.is_empty()
    }
}

/// A connection that is open in a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Open {
    /// The port at the pod's end.
    pub port: u16,
    /// The other end.
    pub peer: SocketAddr,
    /// How many bytes the pod has received so far.
    pub received: u64,
}

/// Threads that want a processor all the time, in a container and under its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busy {
    /// The container's id.
    pub container: String,
    /// The fault for which it is.
    pub fault: String,
    /// How many threads.
    pub cpu: u32,
}

/// Packets from these addresses are lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// All addresses under which the sender is seen.
    pub from: Vec<Ipv4Addr>,
    /// How probably each packet is lost, from 0 to 1.
    pub loss: f64,
}

/// Packets from these addresses wait before they are let in, in their order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Slow {
    /// All addresses under which the sender is seen.
    pub from: Vec<Ipv4Addr>,
    /// How long.
    pub latency: Ms,
    /// Uniform in ± around that.
    pub jitter: Ms,
}

/// Packets to these addresses leave no faster than this, all together: they queue for a while, and what finds the queue full is lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bound {
    /// All addresses of a receiver.
    pub to: Vec<Ipv4Addr>,
    /// Bits a second, IP headers included.
    pub rate: u64,
}

/// The agent answers.
pub type Answer = Result<Reply, Trouble>;

/// What an agent says.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// Who is there.
    Hello {
        /// [`PROTOCOL`].
        protocol: u32,
        /// Drawn when the agent starts: another one has another.
        #[serde(default)]
        incarnation: u64,
        /// Why packets cannot be lost on this machine, as found by trying.
        cannot: Option<String>,
        /// Why packets cannot be delayed on this machine, as found by trying.
        undelayed: Option<String>,
        /// Why rates cannot be bound on this machine, as found by trying.
        unbound: Option<String>,
        /// Why processes cannot be halted on this machine, as found by trying.
        unhalted: Option<String>,
        /// Why processors cannot be kept busy in containers of this machine, as found by trying.
        unstressed: Option<String>,
    },
    /// The rules are in force.
    Held {
        /// Pods of which no process was found: there is nothing yet, or nothing left, that could receive a packet.
        absent: Vec<String>,
    },
    /// In the order of the question: the first process of each container, and what all of it do. `None`: there is none.
    Processes(Vec<Option<(u32, RunState)>>),
    /// In the order of the question; `None`: there is no such process.
    Stressed(Vec<Option<Stressed>>),
    /// Where a pod listens.
    Listens {
        /// Datagrams are counted there.
        datagrams: u16,
        /// Anybody may connect there.
        connections: u16,
    },
    /// All datagrams have left.
    Sent {
        /// How long that took.
        took: Ms,
    },
    /// What came to a port.
    Heard {
        /// How many datagrams, by sender.
        counts: BTreeMap<u16, u32>,
        /// How many more came than could be counted.
        overrun: u64,
    },
    /// What can be seen from a pod.
    Reached {
        /// In the order of the question: the time until the answer to the first packet was there; `None`: not within the limit.
        answers: Vec<Option<Ms>>,
        /// The same of a connection from the pod to itself: how slow the machine is.
        itself: Option<Ms>,
        /// The open connections of the pod; `None` where the kernel does not tell.
        open: Option<Vec<Open>>,
    },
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
    fn tokens_are_of_one_key_one_run_and_its_pods() {
        let (one, two) = (["p".to_owned()].into(), ["p".to_owned(), "q".to_owned()].into());
        let own = token(b"key", "a", &one);
        assert_eq!(own, token(b"key", "a", &one));
        assert_ne!(own, token(b"key", "b", &one));
        assert_ne!(own, token(b"other", "a", &one));
        assert_ne!(own, token(b"key", "a", &two));
    }
}
