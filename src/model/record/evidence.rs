//! What the probes observed when they verified a fault or its revert.

use std::collections::BTreeSet;
use std::fmt;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::fault::clock::format_offset;
use crate::fault::disk::{DiskOperation, DiskSample};
use crate::fault::dns::DnsResult;
use crate::fault::port::PortSample;
use crate::record::RpcFailure;
use crate::record::process::{ExecutionState, KubeNodeEvidence, Replacement, StressUsage};
use crate::{Ms, NodeName, Stress, count, format_rate, format_size};

/// One observation of a probe. In `records.jsonl`, the key `kind` names the variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the comment of each variant explains its fields")]
pub enum Evidence {
    /// The processes of a node's `components` are in `state`. `pids` is empty for pods that trialnet did not create.
    /// `rpc` is the result of a status request; it is `None` if only one component was probed.
    Processes {
        node: NodeName,
        components: Vec<String>,
        pids: BTreeSet<u32>,
        state: ExecutionState,
        rpc: Option<RpcState>,
    },
    /// An RPC request to the node failed.
    Unreachable {
        node: NodeName,
        cause: RpcFailure,
        detail: String,
    },
    /// The node's pod or container was replaced.
    Replaced { node: NodeName, replacement: Replacement },
    /// The node's application process died, and `component` was still running `after` that long, so trialnet killed it.
    Killed {
        node: NodeName,
        component: String,
        after: Ms,
    },
    /// The state of a cluster node.
    KubeNode(KubeNodeEvidence),
    /// The measured usage of a stressor (the process that uses up CPU, memory or disk space for a fault).
    Stress {
        node: NodeName,
        component: String,
        requested: Stress,
        usage: StressUsage,
    },
    /// A probe tried to create a file in the node's volume. `write_error` is `None` if it succeeded.
    Volume {
        node: NodeName,
        component: String,
        write_error: Option<String>,
    },
    /// A devnode accepted a misbehavior, and the chain has reached the misbehavior's start height.
    Misbehaving {
        node: NodeName,
        behavior: String,
        height: u64,
    },
    /// The twin `node` responds at `height`, and its `key_files` have the same digests as those of its validator.
    Twin {
        node: NodeName,
        height: u64,
        key_files: usize,
    },
    /// The `Date` of the node's RPC responses, which has whole seconds, is `measured_ms` ahead of the host's clock.
    /// `None` if the date stands still, as a cached date does after the clock has gone back.
    Clock {
        node: NodeName,
        measured_ms: Option<i64>,
        requested_ms: i64,
    },
    /// A probe repeated an `operation` on a file in the node's home.
    DiskIo {
        node: NodeName,
        operation: DiskOperation,
        sample: DiskSample,
    },
    /// Of two files that a probe wrote to the node's home, only the synced one has kept its content.
    DiscardedWrites { node: NodeName },
    /// A probe looked up `name` from the node's pod.
    Dns {
        node: NodeName,
        name: String,
        result: DnsResult,
    },
    /// A probe connected to the node's `port` as a client.
    Port {
        node: NodeName,
        port: String,
        sample: PortSample,
    },
    /// Of `packets` datagrams that a probe sent, `affected` had the `anomaly`.
    Anomaly {
        anomaly: crate::PacketAnomaly,
        packets: u32,
        affected: u32,
    },
    /// `nodes` nodes have halted at the `height` of an upgrade plan, and still respond to RPC.
    Halted { nodes: usize, height: u64 },
    /// The node's process was started again, and exited because it is at the upgrade height `height`.
    HaltedAtStart { node: NodeName, height: u64 },
    /// The node's process runs, but does not respond yet. Other faults separate it from a quorum.
    AwaitsQuorum { node: NodeName },
    /// No data passed over the cut links for `duration`. The probe tried a new connection on each link, and watched the
    /// nodes' existing connections; `links` and `open_connections` are their numbers.
    Cut {
        links: usize,
        open_connections: usize,
        duration: Ms,
    },
    /// The probed links are open: a new connection carried data on each. `links` is their number.
    Open { links: usize },
    /// Links that the fault does not target still carry data. `links` is their number.
    Spared { links: usize },
    /// The probe could not tell whether `links` links carry traffic; `reason` says why.
    Unchecked { links: usize, reason: String },
    /// The delay measured on delayed links: `median` is the time to the first byte, over `connections` connections.
    ///
    /// `requested` is the (min, max) time that the fault's settings allow, and `attempts` is the number of probe
    /// attempts that observed the delay.
    Delay {
        median: Ms,
        connections: usize,
        attempts: usize,
        requested: (Ms, Ms),
    },
    /// The mean packet loss, measured by sending `packets` datagrams in each of `directions` link directions.
    /// `requested_permille` is the (min, max) loss that the faults request.
    Loss {
        packets: u32,
        directions: usize,
        lost_permille: u32,
        requested_permille: (u32, u32),
    },
    /// The `median` throughput over `directions` link directions under a rate `limit`, both in bits per second.
    Throttled { median: u64, directions: usize, limit: u64 },
    /// The `median` throughput over `directions` link directions after a rate `limit` was lifted, in bits per second.
    Unthrottled { median: u64, directions: usize, limit: u64 },
    /// The fault's effect cannot be observed, because other faults keep `nodes` down or paused. For a link fault,
    /// `nodes` is empty, and each link has a node that is down or paused.
    Masked { nodes: Vec<NodeName> },
}

/// The result of a status request over a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RpcState {
    /// The node responded.
    Responds,
    /// The connection was refused.
    Closed,
    /// There was no response for this long.
    Silent(Ms),
}

/// Describes a list of observations in one line.
#[must_use]
pub fn describe(evidence: &[Evidence]) -> String {
    evidence.iter().join("; ")
}

impl fmt::Display for Evidence {
    #[expect(clippy::too_many_lines, reason = "one arm for each variant")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Processes {
                node,
                components,
                pids,
                state,
                rpc,
            } => {
                let names = components.join(", ");
                let processes = if pids.is_empty() {
                    names.clone()
                } else {
                    format!("pid {}", pids.iter().join(", "))
                };
                match rpc {
                    None => write!(f, "{names} of {node} ({processes}) {state}"),
                    Some(RpcState::Responds) => write!(f, "{processes} {state}, RPC responds"),
                    Some(RpcState::Closed) => write!(f, "{processes} {state}, RPC port closed"),
                    Some(RpcState::Silent(time)) => write!(f, "{processes} {state}, no RPC response for {time}"),
                }
            }
            Self::Unreachable { node, detail, .. } => write!(f, "{node} is unreachable: {detail}"),
            Self::Replaced { node, replacement } => write!(f, "{node}: {replacement}"),
            Self::Killed { node, component, after } => {
                write!(
                    f,
                    "{component} of {node} did not exit with its application (after {after}), and was killed"
                )
            }
            Self::KubeNode(evidence) => evidence.fmt(f),
            Self::Stress {
                node,
                component,
                requested,
                usage,
            } => {
                write!(f, "{} in {component} of {node}", describe_usage(*requested, *usage))
            }
            Self::Volume {
                node,
                component,
                write_error,
            } => match write_error {
                Some(error) => write!(
                    f,
                    "read-only mount in {component} of {node}, cannot create a file ({error})"
                ),
                None => write!(f, "a file can be created in {component} of {node}"),
            },
            Self::Misbehaving { node, behavior, height } => {
                write!(
                    f,
                    "{node} accepted the request to misbehave ({behavior}) at height {height}"
                )
            }
            Self::Twin {
                node,
                height,
                key_files,
            } => {
                write!(
                    f,
                    "{node} is at height {height}, with {}",
                    count(*key_files, "identical key file")
                )
            }
            Self::Clock {
                node,
                measured_ms,
                requested_ms,
            } => match measured_ms {
                Some(measured) => {
                    let (measured, requested) = (format_offset(*measured), format_offset(*requested_ms));
                    write!(
                        f,
                        "the HTTP date of {node} is off by {measured} in whole seconds ({requested} requested)"
                    )
                }
                None => write!(
                    f,
                    "the cached HTTP date of {node} stands still, so its clock has gone back"
                ),
            },
            Self::DiskIo {
                node,
                operation,
                sample,
            } => {
                let DiskSample {
                    attempts,
                    failures,
                    fastest,
                    ..
                } = sample;
                let name = operation.as_str();
                match failures {
                    0 => write!(f, "{attempts} {name}s on {node} succeeded, the fastest took {fastest}"),
                    _ => write!(f, "{failures} of {attempts} {name}s on {node} failed"),
                }
            }
            Self::DiscardedWrites { node } => write!(f, "{node} kept a synced write and lost an unsynced one"),
            Self::Port { node, port, sample } => write!(f, "at port {port} of {node}, {sample}"),
            Self::Dns { node, name, result } => write!(f, "{node} gets {result} for {name}"),
            Self::Anomaly {
                anomaly,
                packets,
                affected,
            } => write!(f, "{affected} of {packets} packets were {}", anomaly.as_str()),
            Self::HaltedAtStart { node, height } => write!(f, "{node} started and exited at upgrade height {height}"),
            Self::AwaitsQuorum { node } => write!(f, "{node} runs, and need not respond while it has no quorum"),
            Self::Halted { nodes, height } => {
                write!(f, "{nodes} nodes have halted at height {height} and still respond")
            }
            Self::Cut {
                links,
                open_connections: open,
                duration,
            } => {
                let connections = format!("{links} new and {open} open connections");
                write!(f, "no bytes arrived on {connections} within {duration}")
            }
            Self::Open { links: 0 } => {
                f.write_str("no new connection tested: each link of the fault has another fault or a node that is down")
            }
            Self::Open { links } => write!(f, "bytes received on {}", count(*links, "new connection")),
            Self::Spared { links: 1 } => f.write_str("1 other link carries bytes"),
            Self::Spared { links } => write!(f, "{links} other links carry bytes"),
            Self::Unchecked { links, reason } => write!(f, "{} could not be checked: {reason}", count(*links, "link")),
            Self::Delay {
                median,
                connections,
                attempts,
                requested: (min, max),
            } => write!(
                f,
                "first byte after {median} (median of {connections} connections in {attempts} attempts; {min} to {max} \
                 requested)"
            ),
            Self::Loss {
                packets,
                directions,
                lost_permille,
                requested_permille,
            } => write!(
                f,
                "of {packets} packets per direction, {} lost in {} ({} requested)",
                format_permille((*lost_permille, *lost_permille)),
                count(*directions, "link direction"),
                format_permille(*requested_permille)
            ),
            Self::Throttled {
                median,
                directions,
                limit,
            }
            | Self::Unthrottled {
                median,
                directions,
                limit,
            } => {
                let when = if matches!(self, Self::Throttled { .. }) {
                    "requested"
                } else {
                    "was the limit"
                };
                let (median, limit) = (format_rate(*median), format_rate(*limit));
                write!(
                    f,
                    "throughput {median} (median of {}; {limit} {when})",
                    count(*directions, "link direction")
                )
            }
            Self::Masked { nodes } => write!(f, "no effect yet: {}", describe_masking(nodes)),
        }
    }
}

/// Describes why other faults hide a fault's effect. `nodes` is the field of [`Evidence::Masked`].
#[must_use]
pub fn describe_masking(nodes: &[NodeName]) -> String {
    match nodes {
        [] => "none of its links had both ends up".to_owned(),
        _ => format!("other faults kept {} down or paused", nodes.join(", ")),
    }
}

/// Formats a range in permille as a percentage: `30.0 %` or `30.0 to 50.0 %`.
#[must_use]
pub fn format_permille((min, max): (u32, u32)) -> String {
    let percent = |permille: u32| format!("{}.{}", permille / 10, permille % 10);
    if min < max {
        format!("{} to {} %", percent(min), percent(max))
    } else {
        format!("{} %", percent(max))
    }
}

/// Describes a stressor's measured usage of CPU, memory and disk, omitting resources that the fault does not request.
fn describe_usage(requested: Stress, usage: StressUsage) -> String {
    let tenths = usage.used.0.saturating_mul(10) / usage.took.0.max(1);
    let threads = count(usage.busy, "thread");
    let cpu = (requested.cpu > 0).then(|| format!("{threads} used {}.{} CPUs", tenths / 10, tenths % 10));
    let memory = (requested.memory > 0).then(|| format!("{} allocated", format_size(usage.memory)));
    let fill = requested.fill.map(|_| format!("the volume is {} % full", usage.full));
    [cpu, memory, fill].into_iter().flatten().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;

    #[test]
    fn evidence_is_stored_as_data_and_is_optional() {
        let old = r#"{"fault":{"id":"cut","state":"verified","targets":[],"detail":"text"}}"#;
        let record: Record = serde_json::from_str(old).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), old);
        let json =
            r#"{"kind":"loss","packets":1000,"directions":1,"lost_permille":298,"requested_permille":[300,500]}"#;
        let loss: Evidence = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&loss).unwrap(), json);
        assert_eq!(
            describe(&[loss, Evidence::Open { links: 1 }]),
            "of 1000 packets per direction, 29.8 % lost in 1 link direction (30.0 to 50.0 % requested); bytes \
             received on 1 new connection"
        );
    }

    #[test]
    fn a_probe_of_no_links_does_not_claim_to_have_received_bytes() {
        assert!(describe(&[Evidence::Open { links: 0 }]).starts_with("no new connection tested"));
    }
}
