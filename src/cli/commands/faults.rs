//! `trialnet faults`: lists the faults that a backend supports. If a cluster is reachable, the list also shows which
//! faults that cluster supports. The JSON and `trialnet explain` say how each is injected and verified.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use clap::Args;
use itertools::Itertools;
use serde::Serialize;
use trialnet_kubernetes::capabilities::ClusterCapabilities;
use trialnet_kubernetes::{capabilities, provider};
use trialnet_model::capability::{Need, NodeKind, need};
use trialnet_model::error::InfraError;
use trialnet_model::{
    BackendKind, Disruption, Fault, Impairment, KubeNodeAction, PacketAnomaly, ProcessAction, VolumeCondition,
};
use trialnet_report::ui::{Ui, paint};
use trialnet_scenario::{fault_text, reference};

use super::context::{format_definitions, format_paragraph};
use super::options::{Backend, ReadClusterArgs};
use crate::error::CommandError;
use crate::exit;

#[derive(Clone, Debug, Args)]
pub(crate) struct FaultsArgs {
    /// The backend whose faults to list. With `kubernetes` and a reachable cluster, also show which faults that cluster
    /// supports.
    #[arg(long, value_enum, value_name = "BACKEND", default_value_t)]
    backend: Backend,

    #[command(flatten)]
    cluster: ReadClusterArgs,

    /// Print a JSON array with one object per fault. Each object has the key `step`. A supported fault also has
    /// `mechanism`, `verification` and optionally `cluster`; an unsupported fault has the reason in `unsupported`.
    #[arg(long)]
    json: bool,
}

/// One entry of the `trialnet faults` listing: a fault, and how it is injected and verified.
struct FaultEntry {
    /// The text with which a scenario step selects the fault, such as `corrupt_files`.
    step: &'static str,
    /// The needs that the fault's targets must meet.
    needs: &'static [Need],
    /// The cluster feature that the fault requires.
    requires: ClusterFeature,
    /// The injection mechanism on the local and on the Kubernetes backend.
    mechanism: [&'static str; 2],
    /// How trialnet verifies that the fault took effect.
    verification: &'static str,
}

/// An optional cluster feature that a fault requires.
#[derive(Clone, Copy)]
enum ClusterFeature {
    Nothing,
    Agents,
    Drains,
    Outages,
    ApiOutages,
}

impl ClusterFeature {
    const fn required_by(disruption: &Disruption) -> Self {
        match disruption {
            Disruption::Link(
                _,
                Impairment::OneWayCut | Impairment::Loss { .. } | Impairment::Rate(_) | Impairment::Anomaly { .. },
            )
            | Disruption::DiskIo(_)
            | Disruption::DiscardWrites { .. }
            | Disruption::Dns(_)
            | Disruption::Volume(VolumeCondition::ReadOnly) => Self::Agents,
            Disruption::KubeNode(KubeNodeAction::Drain | KubeNodeAction::Cordon) => Self::Drains,
            Disruption::KubeNode(KubeNodeAction::Fail(_)) => Self::Outages,
            Disruption::Process(_)
            | Disruption::Link(_, Impairment::Cut | Impairment::Delay { .. })
            | Disruption::Stress { .. }
            | Disruption::Volume(VolumeCondition::Fill(_))
            | Disruption::Misbehave { .. }
            | Disruption::Twin { .. }
            | Disruption::Clock(_)
            | Disruption::Halt(_) => Self::Nothing,
        }
    }

    fn support_in(self, supported: &ClusterCapabilities) -> Option<&Result<String, InfraError>> {
        match self {
            Self::Nothing => None,
            Self::Agents => Some(&supported.agents),
            Self::Drains => Some(&supported.drains),
            Self::Outages => Some(&supported.outages),
            Self::ApiOutages => Some(&supported.api_outages),
        }
    }
}

/// How link faults are injected with TCP proxies, as `trialnet faults` prints it: `[local backend, Kubernetes]`.
const PROXIES: [&str; 2] = [
    "a TCP proxy on each link, run by the local supervisor (the process that owns the nodes)",
    "a TCP proxy on each link, run by the supervisor of the pod that opens the connection; needs no privileges",
];
const AGENTS: [&str; 2] = [
    "",
    "nf_tables rules in the pods' network namespaces, set by the node agent (a privileged DaemonSet), which tests \
     them before the run; the kernel removes rules that trialnet stops renewing",
];
const RATE_LIMIT: [&str; 2] = [PROXIES[0], AGENTS[1]];
const SUPERVISOR: [&str; 2] = [
    "the local supervisor (the process that owns the nodes) sends signals to the node",
    "the supervisor (PID 1 of each container) sends signals to the node",
];
const STRESSOR: [&str; 2] = [
    "",
    "the supervisor starts a process in each container that consumes CPU or memory within the container's limits; \
     that process exits with the supervisor",
];
const FILLER: [&str; 2] = [
    "",
    "the supervisor starts a process in each container that fills the memory-backed volume with an unlinked \
     file; the space is freed when that process exits",
];
const REMOUNT: [&str; 2] = [
    "",
    "the node agent (a privileged DaemonSet) remounts the stopped node's first volume read-only; if trialnet stops \
     renewing the fault, the supervisor terminates the container",
];
const DRAIN: [&str; 2] = [
    "",
    "the API server cordons the cluster node and evicts pods as the disruption budget allows; a process on \
     this host uncordons the node if trialnet stops renewing the fault",
];
const CORDON: [&str; 2] = [
    "",
    "the API server cordons the cluster node; a process on this host uncordons it if trialnet stops renewing the \
     fault",
];
const OUTAGE: [&str; 2] = [
    "",
    "docker kills or pauses the container of a kind cluster node; a process on this host restores it if \
     trialnet stops renewing the fault",
];
const QUEUE: [&str; 2] = [
    "",
    "the node agent (a privileged DaemonSet) delays or rewrites packets in a netfilter queue of the receiving pod, \
     until trialnet stops renewing the fault",
];
const FUSE: [&str; 2] = [
    "a FUSE file system over the node's home directory, in a mount namespace of the node; needs /dev/fuse",
    "a FUSE file system over the node's volume, served by the node agent (a privileged DaemonSet)",
];
const VDSO: [&str; 2] = ["the supervisor patches the vDSO of the node's processes; needs Linux on x86-64"; 2];
const REPEATED: [&str; 2] = ["the fault is injected again at fixed intervals after it first takes effect"; 2];

/// Returns all entries of the `trialnet faults` listing: one for the last [`Disruption`] of each example fault, then
/// [`OTHER_ENTRIES`].
fn catalog() -> Vec<FaultEntry> {
    static EXAMPLES: LazyLock<Vec<(String, Fault)>> = LazyLock::new(fault_text::examples);
    let faults = (EXAMPLES.iter())
        .flat_map(|(step, fault)| fault.disruptions.last().map(|disruption| entry_for(step, disruption)));
    faults.chain(OTHER_ENTRIES).collect()
}

/// Returns the `trialnet faults` entry for `disruption`, one of the basic actions that a fault consists of. `step` is
/// the fault's key in a scenario file.
#[warn(clippy::wildcard_enum_match_arm)]
fn entry_for(step: &'static str, disruption: &Disruption) -> FaultEntry {
    let (mechanism, verification) = match disruption {
        Disruption::Process(ProcessAction::Kill) => (SUPERVISOR, "the process is gone and RPC connections are refused"),
        Disruption::Process(ProcessAction::RemovePod(_)) => (
            ["", "the API server removes the pod; the StatefulSet creates a new one"],
            "the pod UID changes",
        ),
        Disruption::Process(ProcessAction::Pause) => (SUPERVISOR, "the process is stopped and RPC does not respond"),
        Disruption::Process(ProcessAction::Stop | ProcessAction::Restart | ProcessAction::Upgrade) => {
            (SUPERVISOR, "the process is gone, or a new one has replaced it")
        }
        Disruption::Link(_, Impairment::Cut) => (
            PROXIES,
            "new and open connections on cut links carry no data, while other links still do",
        ),
        Disruption::Link(_, Impairment::OneWayCut) => (
            AGENTS,
            "connections on cut links carry no data, and UDP datagrams are counted in each direction",
        ),
        Disruption::Link(_, Impairment::Delay { .. }) => (
            PROXIES,
            "the time to first byte on new connections is compared with that on connections that bypass the link",
        ),
        Disruption::Link(_, Impairment::Loss { .. }) => (
            AGENTS,
            "UDP datagrams are counted in each direction, with enough samples to tell the loss rate from no loss",
        ),
        Disruption::Link(_, Impairment::Rate(_)) => (
            RATE_LIMIT,
            "the throughput between nodes is measured while data is sent at several times the rate limit",
        ),
        Disruption::Stress { .. } => (
            STRESSOR,
            "a probe reads the thread states, CPU time and memory use of the process that causes the stress",
        ),
        Disruption::Volume(VolumeCondition::Fill(_)) => (FILLER, "a separate process reads the file system usage"),
        Disruption::Volume(VolumeCondition::ReadOnly) => (
            REMOUNT,
            "a separate process in the container checks the mount flags, and that creating a file fails",
        ),
        Disruption::KubeNode(KubeNodeAction::Drain) => (
            DRAIN,
            "the pod is replaced or gone; the cluster node is unschedulable and runs none of the network's pods",
        ),
        Disruption::KubeNode(KubeNodeAction::Cordon) => (
            CORDON,
            "the cluster node is unschedulable, and schedulable again after the revert",
        ),
        Disruption::KubeNode(KubeNodeAction::Fail(_)) => (
            OUTAGE,
            "docker reports the container as stopped or paused, and RPC does not respond",
        ),
        Disruption::Misbehave { .. } => (
            ["an RPC request tells the devnode to misbehave"; 2],
            "a crash or a hang is verified directly; other misbehavior is visible only as a finding",
        ),
        Disruption::Twin { .. } => (
            ["a second node starts with a copy of the validator's key files and data; its supervisor kills it if \
              trialnet stops renewing the fault"; 2],
            "the twin responds to RPC and catches up, and its key files have the same digests as the validator's",
        ),
        Disruption::Link(_, Impairment::Anomaly { anomaly, .. }) => (
            if *anomaly == PacketAnomaly::Duplicate {
                AGENTS
            } else {
                QUEUE
            },
            "the receiver of numbered UDP datagrams counts duplicates, late arrivals and checksum errors",
        ),
        Disruption::Dns(_) => (QUEUE, "a query from the pod gets the fault's answer"),
        Disruption::DiskIo(_) => (
            FUSE,
            "a separate process times reads, writes and syncs, and counts their errors",
        ),
        Disruption::DiscardWrites { .. } => (
            FUSE,
            "the process is gone, and of two test files only the synced one has its content",
        ),
        Disruption::Clock(_) => (VDSO, "the `Date` header of the node's RPC responses has the skew"),
        Disruption::Halt(_) => (
            ["a governance proposal"; 2],
            "the nodes halt at the height that the proposal sets",
        ),
    };
    FaultEntry {
        step,
        needs: disruption.needs(),
        requires: ClusterFeature::required_by(disruption),
        mechanism,
        verification,
    }
}

/// The `trialnet faults` entries for fault options, such as `wipe`, and for disruptive steps that are not faults.
const OTHER_ENTRIES: [FaultEntry; 6] = [
    FaultEntry {
        step: "every = \"6s\", times = 4: repeats most faults above, for example for a flapping link or a crash loop",
        needs: &[],
        requires: ClusterFeature::Nothing,
        mechanism: REPEATED,
        verification: "each repetition's effect and revert are verified separately",
    },
    FaultEntry {
        step: "corrupt_files",
        needs: &[],
        requires: ClusterFeature::Nothing,
        mechanism: [
            "the local supervisor modifies files in the home directory of a stopped node",
            "the supervisor modifies files in the pod's volume while the node is stopped",
        ],
        verification: "a separate process confirms that the file's digest changed; the change is never reverted",
    },
    FaultEntry {
        step: "wipe = true, with kill, stop or restart",
        needs: &[],
        requires: ClusterFeature::Nothing,
        mechanism: [
            "the local supervisor deletes the data in the home directory of a stopped node",
            "the supervisor deletes the stopped node's data from the pod's volume, or the data is deleted with the pod",
        ],
        verification: "the process is gone or replaced; the node may then report a lower height, and its data is \
                       never restored",
    },
    FaultEntry {
        step: "snapshot, restore",
        needs: &[],
        requires: ClusterFeature::Nothing,
        mechanism: [
            "the local supervisor copies a stopped node's data within its home directory",
            "the supervisor copies a stopped node's data within the pod's volume",
        ],
        verification: "the node's signing state file is back to its earlier content",
    },
    FaultEntry {
        step: "kill, method = \"evict\", or drain, with expect_blocked = true",
        needs: &[need::REMOVE_POD],
        requires: ClusterFeature::Nothing,
        mechanism: ["", "the API server enforces the disruption budget; no pod is evicted"],
        verification: "repeated eviction requests are rejected",
    },
    FaultEntry {
        step: "api_outage",
        needs: &[need::CLUSTER],
        requires: ClusterFeature::ApiOutages,
        mechanism: [
            "",
            "docker runs a shell on a kind control plane that pauses the API server and resumes it after the duration",
        ],
        verification: "the API server stops responding, then responds again",
    },
];

/// A backend's support for one fault.
#[derive(Debug, Serialize)]
struct FaultSupport {
    step: &'static str,
    #[serde(flatten)]
    support: Support,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Support {
    Supported {
        mechanism: &'static str,
        verification: &'static str,
        /// Details of the cluster feature that the fault needs; `None` if it needs none, or no cluster is reachable.
        #[serde(skip_serializing_if = "Option::is_none")]
        cluster: Option<String>,
    },
    Unsupported {
        unsupported: String,
    },
}

/// Implements `trialnet faults`: prints the available faults, as text or JSON.
pub(super) async fn run(args: &FaultsArgs, ui: &Ui) -> Result<u8, CommandError> {
    let (backend, flags) = (args.backend.into(), args.cluster.flags());
    let cluster = match args.backend {
        Backend::Kubernetes => Box::pin(capabilities::detect(&flags, provider::API_SERVER_TIMEOUT)).await?,
        Backend::Local => None,
    };
    let cluster = cluster.as_ref();
    ui.out(&if args.json {
        json(backend, cluster)
    } else {
        render(backend, cluster, ui.width())
    });
    Ok(exit::PASSED)
}

/// Returns whether and how the backend supports each fault. If `cluster` is given, a fault also counts as unsupported
/// if it needs a feature that the cluster lacks.
fn fault_support(backend: BackendKind, cluster: Option<&ClusterCapabilities>) -> impl Iterator<Item = FaultSupport> {
    catalog().into_iter().map(move |entry| {
        let unsupported = NodeKind::of_backend(backend).check(entry.needs).err();
        let details = cluster
            .and_then(|cluster| entry.requires.support_in(cluster))
            .map(|support| support.clone().map_err(|error| error.to_string()))
            .transpose();
        let support = match (unsupported, details) {
            (Some(unmet), _) => Support::Unsupported {
                unsupported: unmet.reason.to_owned(),
            },
            (None, Err(unsupported)) => Support::Unsupported { unsupported },
            (None, Ok(details)) => Support::Supported {
                mechanism: entry.mechanism[usize::from(backend == BackendKind::Kubernetes)],
                verification: entry.verification,
                cluster: details,
            },
        };
        FaultSupport {
            step: entry.step,
            support,
        }
    })
}

/// Renders the `trialnet faults` listing as JSON.
fn json(backend: BackendKind, cluster: Option<&ClusterCapabilities>) -> String {
    let supported: Vec<FaultSupport> = fault_support(backend, cluster).collect();
    serde_json::to_string_pretty(&supported).expect("the catalog contains only strings")
}

/// Renders the `trialnet faults` listing as colored text: each supported fault with a summary, and then the others,
/// grouped by the reason.
fn render(backend: BackendKind, cluster: Option<&ClusterCapabilities>, width: usize) -> String {
    let title = match (backend, cluster) {
        (BackendKind::Kubernetes, Some(cluster)) => format!("Faults in the cluster {}:", cluster.context),
        (BackendKind::Kubernetes, None) => "Faults in most Kubernetes clusters (none is reachable):".to_owned(),
        _ => "Faults on the local backend:".to_owned(),
    };
    // Each supported keyword with its summary and its first example.
    let mut supported: Vec<(&str, &str, &str)> = Vec::new();
    let mut unsupported: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for FaultSupport { step, support } in fault_support(backend, cluster) {
        let keyword = keyword_of(step);
        // Options such as `wipe` are documented with their faults.
        let Some(key) = reference::key(&format!("steps.{keyword}")) else {
            continue;
        };
        let first = supported.iter().find(|(other, ..)| *other == keyword);
        match (support, first) {
            (Support::Supported { .. }, Some(_)) => {}
            (Support::Supported { .. }, None) => supported.push((keyword, first_sentence(&key.description), step)),
            (Support::Unsupported { unsupported: reason }, first) => {
                let name = first.map_or(Some(keyword.to_owned()), |(.., first)| name_variant(first, step));
                unsupported.entry(reason).or_default().extend(name);
            }
        }
    }
    let rows = supported.iter().map(|(keyword, summary, _)| (keyword, summary));
    let mut sections = vec![format!(
        "{title}\n{}",
        format_definitions(&rows.sorted().collect_vec(), width)
    )];
    for (reason, names) in unsupported {
        let heading = format_paragraph(&format!("Not available, because {reason}:"), 0, width);
        let names = format_paragraph(&names.iter().unique().join(", "), 2, width);
        sections.push(format!("{}\n{names}", paint::warn(&heading)));
    }
    let hint = "`trialnet explain FAULT` shows a fault's keys, its mechanism and an example.";
    sections.push(format_paragraph(hint, 0, width));
    sections.join("\n\n")
}

fn keyword_of(step: &str) -> &str {
    step.split([' ', ',']).next().unwrap_or(step)
}

fn first_sentence(text: &str) -> &str {
    text.split(". ").next().unwrap_or(text).trim_end_matches('.')
}

/// Names the example `step` by the key that the fault's `first` example lacks, as in `kill (method = "delete")`.
fn name_variant(first: &str, step: &str) -> Option<String> {
    let keyword = keyword_of(step);
    let keys_of = |step: &str| step.parse::<toml::Table>().ok()?.get(keyword)?.as_table().cloned();
    let usual = keys_of(first)?;
    let (key, value) = keys_of(step)?.into_iter().find(|(key, _)| !usual.contains_key(key))?;
    Some(format!("{keyword} ({key} = {value})"))
}

/// Returns how the fault with this `keyword` is injected on each backend and verified, as headings with their texts.
/// Returns nothing for another keyword.
pub(super) fn describe_mechanism(keyword: &str) -> Vec<(&'static str, &'static str)> {
    let Some(entry) = catalog().into_iter().find(|entry| keyword_of(entry.step) == keyword) else {
        return Vec::new();
    };
    let [local, kubernetes] = entry
        .mechanism
        .map(|text| if text.is_empty() { "not available" } else { text });
    vec![
        ("local", local),
        ("kubernetes", kubernetes),
        ("verification", entry.verification),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_catalog_for_each_backend() {
        for (name, backend) in [("local", BackendKind::Local), ("kubernetes", BackendKind::Kubernetes)] {
            let (ui, captured) = Ui::memory();
            ui.out(&render(backend, None, 80));
            assert!(captured.out().lines().all(|line| line.chars().count() <= 80));
            insta::assert_snapshot!(name, captured.out());
        }
    }

    #[test]
    fn json_has_the_mechanism_or_the_reason_of_each_entry() {
        for backend in [BackendKind::Local, BackendKind::Kubernetes] {
            let (text, supported) = (render(backend, None, 200), json(backend, None));
            let supported: Vec<serde_json::Value> = serde_json::from_str(&supported).unwrap();
            assert_eq!(supported.len(), catalog().len());
            for entry in &supported {
                let field = |key: &str| entry[key].as_str();
                match (field("mechanism"), field("verification"), field("unsupported")) {
                    (Some(_), Some(_), None) => {}
                    (None, None, Some(reason)) => assert_eq!(text.matches(reason).count(), 1, "{entry}"),
                    _ => panic!("{entry}"),
                }
            }
        }
    }

    #[test]
    fn reachable_cluster_refines_support() {
        let few = Err(InfraError::new(
            trialnet_model::error::InfraCode::KubeNodesInsufficient,
            "too few cluster nodes",
        ));
        let cluster = ClusterCapabilities {
            context: "kind-small".to_owned(),
            agents: Ok("node agents can be created".to_owned()),
            drains: few.clone(),
            outages: few,
            api_outages: Ok("docker has the-plane".to_owned()),
        };
        let (ui, captured) = Ui::memory();
        ui.out(&render(BackendKind::Kubernetes, Some(&cluster), 80));
        let text = captured.out();
        assert!(text.contains("in the cluster kind-small"), "{text}");
        let supported = json(BackendKind::Kubernetes, Some(&cluster));
        let supported: Vec<serde_json::Value> = serde_json::from_str(&supported).unwrap();
        let of = |step: &str| {
            supported
                .iter()
                .find(|entry| entry["step"].as_str().unwrap().starts_with(step))
                .unwrap()
        };
        assert_eq!(of("packet_loss")["cluster"], "node agents can be created");
        assert_eq!(of("api_outage")["cluster"], "docker has the-plane");
        for fault in ["drain", "cordon", "node_failure"] {
            assert_eq!(of(fault)["unsupported"], "too few cluster nodes");
            assert!(of(fault)["mechanism"].is_null());
        }
        assert!(of("kill")["cluster"].is_null());
    }

    /// Step keys that are not faults.
    const NON_FAULT_KEYS: [&str; 23] = [
        "mine",
        "allow",
        "apply",
        "patch",
        "start",
        "scale",
        "upgrade",
        "rollback",
        "validators",
        "heal",
        "during",
        "wait",
        "load",
        "tx",
        "join",
        "expect",
        "id",
        "name",
        "when",
        "background",
        "continue",
        "run",
        "network",
    ];

    #[test]
    fn every_fault_of_the_language_is_listed() {
        let schema = trialnet_scenario::schema();
        let steps = schema["$defs"]["Step"]["properties"].as_object().unwrap();
        let is_fault = |key: &&String| !NON_FAULT_KEYS.contains(&key.as_str());
        for key in steps.keys().filter(is_fault) {
            let listed = catalog()
                .iter()
                .any(|entry| entry.step.split([',', ' ']).any(|part| part == key));
            assert!(listed, "{key}");
        }
    }

    #[test]
    fn supported_faults_have_a_mechanism() {
        for backend in [BackendKind::Local, BackendKind::Kubernetes] {
            for FaultEntry {
                step, needs, mechanism, ..
            } in catalog()
            {
                let unsupported = NodeKind::of_backend(backend).check(needs).is_err();
                let mechanism = mechanism[usize::from(backend == BackendKind::Kubernetes)];
                assert_eq!(unsupported, mechanism.is_empty(), "{step} on {backend:?}");
            }
        }
    }
}
