//! The plan: a validated scenario, and the queries on it that several crates share.

pub mod binary;
pub mod clients;
pub mod command;
pub mod data;
pub mod expect;
pub mod explore;
pub mod governance;
pub mod ibc;
pub mod inputs;
pub(crate) mod keys;
pub mod membership;
pub(crate) mod network;
pub mod networks;
pub mod overrides;
pub mod sent;
pub mod service;
pub(crate) mod step;
pub(crate) mod stop;
pub mod topology;
pub mod trigger;
pub mod upgrade;

use std::collections::BTreeSet;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use crate::capability::Capability;
use crate::{
    Action, AgentRequirements, BackendKind, Chaos, Disruption, Fault, FaultDuration, Impairment, Invariants,
    KubeNodeAction, Kubernetes, LinkFaults, Ms, Network, Node, NodeName, ProcessAction, Repeat, Step, StepId, Tx,
    TxBody, Version, VolumeCondition, verdict,
};

/// The version of the scenario language. Stored files have their own, [`STORED_FORMAT`](crate::STORED_FORMAT).
pub const FORMAT: u32 = 2;

/// The longest allowed `api_outage`. Trialnet gives up on the in-cluster observer after 60 s of silence, and the
/// kubelet restarts an API server that has failed its liveness probe for 80 s.
pub const MAX_API_OUTAGE: Ms = Ms::secs(45);

/// One network of a validated scenario, with its targets resolved, its defaults filled in, and the results of the
/// quorum analysis.
///
/// Deserializing a plan migrates it from any earlier format; see [`crate::stored`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Plan {
    /// The format version of the plan; always [`STORED_FORMAT`](crate::STORED_FORMAT).
    pub format: u32,
    /// The scenario's `name`.
    pub scenario: String,
    /// The network's key in `[networks]`; `None` in a scenario with `[network]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_name: Option<String>,
    /// A one-sentence description of the scenario.
    pub description: Option<String>,
    /// Why test runners do not run the scenario unless they are told to; `None` if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip: Option<String>,
    /// The seed of all random choices; the same seed gives the same targets. It is not secret.
    pub seed: u64,
    /// The secret behind [`Self::key_seed`], which is set when the run is launched; `None` before that, and in a plan
    /// that was read from a file. All networks of a run have the same one, unless they start from a saved state.
    #[serde(skip)]
    pub key_secret: Option<crate::KeySecret>,
    /// Where the network runs.
    pub backend: BackendKind,
    /// Settings of the Kubernetes backend; command-line options take precedence.
    #[serde(default)]
    pub kubernetes: Kubernetes,
    /// The network before the first step.
    pub network: Network,
    /// The plan of the run whose saved state the nodes start from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub saved_from: Option<Box<Self>>,
    /// The processes that run next to the network, in start order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<crate::plan::service::Service>,
    /// The versions that the plan uses, by name.
    pub versions: IndexMap<String, Version>,
    /// The timeouts for starting the network, running the steps and recovering.
    pub timeouts: Timeouts,
    /// The properties that are checked throughout the run.
    pub invariants: Invariants,
    /// The steps of the scenario file in execution order, followed by those that were sent during the run.
    pub steps: Vec<Step>,
    /// How many of `steps` were sent during the run.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sent_steps: usize,
    /// The second and later occurrences of repeated faults (`every`, `times`), ordered by step and start time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeats: Vec<Repeat>,
    /// The chaos schedule, which runs concurrently with the steps.
    #[serde(default)]
    pub chaos: Option<Chaos>,
    /// The outcome that is expected when the scenario runs as a test; `trialnet run` ignores it.
    pub outcome: Option<Outcome>,
    /// The scenario's own `[explore]` table, which only `trialnet explore` reads.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub explore: crate::plan::explore::SearchSpace,
    /// The quorum analysis of each step, for display.
    pub quorum: Vec<StepQuorum>,
    /// The values that the scenario's `[matrix]` gives this run, by key, such as `groups.validator.count`.
    #[serde(default, skip_serializing_if = "IndexMap::is_empty")]
    pub matrix: IndexMap<String, serde_json::Value>,
    /// The values of the scenario's parameters by name, without the secret ones.
    #[serde(default, skip_serializing_if = "IndexMap::is_empty")]
    pub params: IndexMap<String, serde_json::Value>,
}

/// The timeouts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// The time limit from the first process start until every node responds and a block exists.
    pub start: Ms,
    /// The time limit from when the network is ready to the end of the last step.
    pub run: Ms,
    /// The time limit for a started node to catch up, and for the network to recover after the last step.
    pub settle: Ms,
    /// The time between SIGTERM and SIGKILL; `None` for the defaults of [`Self::stop_limits`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Ms>,
}

/// The scenario's `outcome` table: the verdict and the finding that a test runner expects of the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The expected verdict.
    pub verdict: verdict::Verdict,
    /// The code of a finding that the run must produce, if any.
    pub code: Option<String>,
    /// The node that the expected finding must name, or [`Self::ANY_NODE`].
    pub node: Option<NodeName>,
    /// Text that the expected finding's `observed` field must contain, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_contains: Option<String>,
    /// The codes of the findings that the run may report on `node` besides the expected one; `None` allows any finding.
    /// If set, every step must also either succeed or have a finding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_codes: Option<Vec<String>>,
}

impl Outcome {
    /// The `node` that accepts a finding on every node, also on one that no step has acted on.
    pub const ANY_NODE: &str = "any";
}

/// The time that a pod's removal is expected to take at most, in addition to its grace period.
pub const REMOVAL_TIME: Ms = Ms::secs(15);
/// The least time for which trialnet keeps trying to open a port-forward on a busy cluster.
pub const PORT_FORWARD_TIMEOUT: Ms = Ms::secs(30);
/// How long a drain retries evictions that a PodDisruptionBudget blocks.
pub const DRAIN_TIMEOUT: Ms = Ms::secs(30);
/// How long a cluster node may take to stop or pause in a `node_failure` fault.
pub const OUTAGE_TIMEOUT: Ms = Ms::secs(15);

/// How long a drain with `expect_blocked` retries an eviction, which must be refused throughout.
pub const BLOCKED_DRAIN_TIME: Ms = Ms::secs(10);
/// The minimum gap between two occurrences of a repeated fault, which leaves time to verify the effect and the revert.
pub const REPEAT_MARGIN: Ms = Ms::secs(1);
/// How long the next occurrence of a repeated fault may wait for the previous one to end. If its targets must start
/// again, `timeouts.start` applies instead.
const MAX_REPEAT_DELAY: Ms = Ms::secs(5);
/// How long a fault with `pick = "leader"` may wait until one of its candidates is the proposer.
pub const LEADER_TIMEOUT: Ms = Ms::secs(30);

/// The result of the quorum analysis for one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepQuorum {
    /// The step's index.
    pub step: usize,
    /// Whether the chain must make progress, must halt, or is undetermined.
    pub liveness: crate::quorum::ExpectedLiveness,
    /// The calculation behind the result, for display.
    pub reason: String,
}

impl Plan {
    /// Returns the names of the environment variables that hold the scenario's secret parameters.
    #[must_use]
    pub const fn secret_variables(&self) -> &BTreeSet<String> {
        &self.kubernetes.secret_variables
    }

    /// Returns the position of the node `name` in `network.nodes`; `None` if there is no such node.
    #[must_use]
    pub fn node_index(&self, name: &str) -> Option<usize> {
        self.network.nodes.iter().position(|node| node.name == name)
    }

    /// Returns the indices of these nodes. Ignores unknown names.
    pub fn node_indices<'a, C: FromIterator<usize>>(&self, names: impl IntoIterator<Item = &'a NodeName>) -> C {
        names.into_iter().filter_map(|name| self.node_index(name)).collect()
    }

    /// Returns the names of the nodes, or services, with these target indices.
    pub fn node_names<'a>(&self, indices: impl IntoIterator<Item = &'a usize>) -> Vec<NodeName> {
        let name = |target: &usize| self.target_names().nth(*target).cloned();
        indices.into_iter().filter_map(name).collect()
    }

    /// Returns the index of each node that [double-signs](Node::double_signs_as), with the index of its validator.
    pub fn double_signers(&self) -> impl Iterator<Item = (usize, usize)> {
        let nodes = self.network.nodes.iter().enumerate();
        nodes.filter_map(|(index, node)| Some((index, self.node_index(node.double_signs_as()?)?)))
    }

    /// Returns whether this target index belongs to a node that [only a fault starts](Node::is_started_by_fault).
    #[must_use]
    pub fn is_started_by_fault(&self, index: usize) -> bool {
        self.network.nodes.get(index).is_some_and(Node::is_started_by_fault)
    }

    /// Returns the step with this index. During validation, the plan lacks the rejected steps.
    #[must_use]
    pub fn step_at(&self, index: usize) -> Option<&Step> {
        let position = self.steps.binary_search_by_key(&index, |step| step.index).ok()?;
        Some(&self.steps[position])
    }

    /// Returns the `tx` step with this ID, and its transaction.
    #[must_use]
    pub fn find_tx(&self, id: &str) -> Option<(&Step, &crate::Tx)> {
        self.steps.iter().find_map(|step| match &step.action {
            Action::Tx(tx) if tx.id == id => Some((step, tx)),
            _ => None,
        })
    }

    /// Returns the steps with a lower index than `index`.
    #[must_use]
    pub fn steps_before(&self, index: usize) -> &[Step] {
        &self.steps[..self.steps.partition_point(|step| step.index < index)]
    }

    /// Returns the step with this ID, if its index is lower than `index`.
    #[must_use]
    pub fn find_step_before(&self, index: usize, id: &str) -> Option<&Step> {
        // Most references are to a recent step.
        self.steps_before(index)
            .iter()
            .rfind(|step| step.id.as_deref() == Some(id))
    }

    /// Returns the later occurrences of the fault of the step with this index.
    #[must_use]
    pub fn repeats_of(&self, step: usize) -> &[Repeat] {
        let start = self.repeats.partition_point(|repeat| repeat.step < step);
        let end = self.repeats.partition_point(|repeat| repeat.step <= step);
        &self.repeats[start..end]
    }

    /// Returns the faults of the steps, in order.
    pub fn faults(&self) -> impl Iterator<Item = (&Step, &Fault)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Fault(fault) => Some((step, fault)),
            _ => None,
        })
    }

    /// Returns everything that the engine injects: the faults of the steps, their repetitions, the upgrade batches, the
    /// chaos schedule, then the latency of the network.
    pub fn every_fault(&self) -> impl Iterator<Item = &Fault> {
        let scheduled = self.chaos.iter().flat_map(|chaos| &chaos.schedule);
        let of_steps = self.faults().map(|(_, fault)| fault);
        let repeats = self.repeats.iter().map(|repeat| &repeat.fault);
        (of_steps.chain(repeats).chain(self.upgrade_faults()))
            .chain(scheduled.map(|timed| &timed.fault))
            .chain(&self.network.latency)
    }

    /// Returns the faults that represent the upgrade batches and their rollbacks.
    pub fn upgrade_faults(&self) -> impl Iterator<Item = &Fault> {
        let batches = self.upgrades().flat_map(|(_, upgrade)| &upgrade.batches);
        batches.flat_map(|batch| [&batch.forward, &batch.rollback])
    }

    /// Returns the upgrades in step order.
    pub fn upgrades(&self) -> impl Iterator<Item = (&Step, &upgrade::Upgrade)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Upgrade(upgrade) => Some((step, upgrade)),
            _ => None,
        })
    }

    /// Returns the governance upgrade proposals in step order, each with its step and that step's ID.
    pub fn proposals(&self) -> impl Iterator<Item = (&Step, &StepId, &upgrade::Proposal)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Upgrade(upgrade) => Some((step, &upgrade.id, upgrade.proposal.as_ref()?)),
            Action::Fault(fault) => Some((step, &fault.id, fault.proposal()?)),
            _ => None,
        })
    }

    /// Returns the version that `node` runs before the upgrade with the ID `upgrade`; `None` for an unknown node.
    #[must_use]
    pub fn version_before(&self, node: &str, upgrade: &str) -> Option<&str> {
        let earlier = self.upgrades().take_while(|(_, other)| other.id != upgrade);
        let moves = earlier.filter(|(_, other)| other.nodes().any(|name| name == node));
        let first = || self.network.nodes.iter().find(|other| other.name == node);
        match moves.last() {
            Some((_, last)) => Some(&last.to),
            None => Some(&first()?.version),
        }
    }

    /// Returns the transfers to other networks, each with the ID of its step.
    pub fn transfers(&self) -> impl Iterator<Item = (&StepId, &crate::plan::ibc::Transfer)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Tx(Tx {
                id,
                body: TxBody::Transfer(transfer),
                ..
            }) => Some((id, transfer)),
            _ => None,
        })
    }

    /// Returns the names of the networks against which this one's escrow is checked.
    #[must_use]
    pub fn counterparties(&self) -> BTreeSet<&String> {
        self.transfers()
            .map(|(_, transfer)| &transfer.network)
            .chain(&self.network.connected)
            .collect()
    }

    /// Returns the plan of the run whose saved state the nodes start from, if any.
    #[must_use]
    pub fn saved_plan(&self) -> Option<&Self> {
        self.saved_from.as_deref()
    }

    /// Returns the plan from which the chain's genesis was generated: this one, unless it starts from a saved state.
    #[must_use]
    pub fn genesis_plan(&self) -> &Self {
        self.saved_plan().map_or(self, Self::genesis_plan)
    }

    /// Returns the nodes and services whose data belongs to a saved state: the permanent nodes, and all
    /// services but trialnet's own.
    pub fn lasting_names(&self) -> impl Iterator<Item = &NodeName> {
        let nodes = self.network.permanent_nodes();
        let services = self.services.iter().filter(|service| !service.is_builtin());
        (nodes.map(|node| &node.name)).chain(services.map(|service| &service.name))
    }

    /// Returns the steps that change the validator set.
    pub fn memberships(&self) -> impl Iterator<Item = (&Step, &membership::Membership)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Membership(membership) => Some((step, membership)),
            _ => None,
        })
    }

    /// Returns the step that sends transactions for the whole run, if the scenario has one.
    #[must_use]
    pub fn whole_run_load(&self) -> Option<&Step> {
        let whole = |step: &&Step| matches!(&step.action, Action::Load(load) if load.duration.is_none());
        self.steps.iter().rfind(whole)
    }

    /// Returns the loads whose transactions are generated, in step order.
    pub fn generated_loads(&self) -> impl Iterator<Item = (&Step, &crate::Load)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Load(load) if load.generation.is_some() => Some((step, load)),
            _ => None,
        })
    }

    /// Returns the loads that have `checked = true`, in step order.
    pub fn checked_loads(&self) -> impl Iterator<Item = (&Step, &crate::Load)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Load(load) if load.checked => Some((step, load)),
            _ => None,
        })
    }

    /// Returns every voting power change in step order: the step, the validator and its new power.
    pub fn power_changes(&self) -> impl Iterator<Item = (&Step, &NodeName, u64)> {
        self.steps.iter().flat_map(|step| match &step.action {
            Action::Tx(Tx {
                body: TxBody::Power { validator, power },
                ..
            }) => vec![(step, validator, *power)],
            Action::Membership(membership) => (membership.changes.iter())
                .map(|change| (step, &change.validator, change.power))
                .collect(),
            Action::Upgrade(upgrade::Upgrade { keys: Some(keys), .. }) => {
                vec![(step, &keys.from, 0), (step, &keys.to, keys.power)]
            }
            Action::Expect(crate::Expect {
                condition: crate::Condition::Evidence { against },
                ..
            }) if self.network.jails => against.iter().map(|validator| (step, validator, 0)).collect(),
            _ => Vec::new(),
        })
    }

    /// Returns whether a node is a validator at any point of the plan.
    #[must_use]
    pub fn ever_validates(&self, node: &Node) -> bool {
        let promoted = |(_, validator, power): (&Step, &NodeName, u64)| *validator == node.name && power > 0;
        node.power > 0 || self.network.preparation.validators.contains(&node.name) || self.power_changes().any(promoted)
    }

    /// Returns the number of a step's repetitions and the start offset of the last one; `None` if the step does not
    /// repeat.
    #[must_use]
    pub fn repetitions(&self, step: usize) -> Option<(usize, Ms)> {
        let repeats = self.repeats_of(step);
        Some((repeats.len(), repeats.last()?.after))
    }

    /// Returns how long a repetition of `fault` may wait for the previous one to end before the run fails.
    #[must_use]
    pub fn max_repeat_delay(&self, fault: &Fault) -> Ms {
        let impact = fault.impact();
        if impact.terminates_processes() || impact.explains_exit() {
            self.timeouts.start
        } else {
            MAX_REPEAT_DELAY
        }
    }

    /// Returns the maximum time to inject and verify `fault`.
    #[must_use]
    pub fn max_injection_time(&self, fault: &Fault) -> Ms {
        let impact = fault.impact();
        let mut time = Ms::secs(5) + impact.injection_time();
        if matches!(fault.targets, crate::Targets::Leader { .. }) {
            time = time + crate::LEADER_TIMEOUT;
        }
        // The restart of a container is visible only after the kubelet reports it.
        if impact.keeps_dead() && self.auto_restarts(fault) {
            time = time + crate::REMOVAL_TIME;
        }
        if impact.waits_for_height() {
            time = time + self.timeouts.run;
        }
        time
    }

    /// Returns the indices of the nodes that a fault affects: for a partition, the nodes outside the side with the most
    /// voting power; for a fault that starts nodes, those nodes; for any other fault, its targets.
    #[must_use]
    pub fn affected_nodes(&self, fault: &Fault) -> BTreeSet<usize> {
        if fault.impact().starts_double_signers() {
            return self.node_indices(&fault.started_nodes());
        }
        let powers: Vec<u64> = self.network.nodes.iter().map(|node| node.power).collect();
        let cut_off = crate::quorum::effects::cut_off_nodes(self, fault, &powers);
        cut_off.unwrap_or_else(|| self.node_indices(fault.targets.nodes()))
    }

    /// Returns whether Kubernetes restarts this fault's targets automatically, at some time within `timeouts.start`.
    ///
    /// Kubernetes recreates removed pods and restarts dead containers. Nothing restarts a local process automatically.
    #[must_use]
    pub fn auto_restarts(&self, fault: &Fault) -> bool {
        let pods = fault.impact().removes_pods() || self.backend.properties().restarts_processes;
        fault.duration == FaultDuration::UntilKubeletRestart && pods
    }

    /// Returns the interval at which the observer polls each node's height.
    #[must_use]
    pub fn poll_interval(&self) -> Ms {
        let least = match self.network.nodes.len() as u64 {
            ..=20 => 50,
            // At most 1,000 polls per second, but each node at least once per second.
            nodes => nodes.clamp(200, 1000),
        };
        Ms((self.network.block_time.0 / 3).min(500).max(least))
    }

    /// Returns whether a fault causes its targets' pods or containers to be replaced.
    #[must_use]
    pub fn replaces_containers(&self, fault: &Fault) -> bool {
        fault.impact().replaces_containers() || self.auto_restarts(fault)
    }

    /// Returns the operations that the plan's faults need from the node agent (trialnet's privileged DaemonSet).
    #[must_use]
    pub fn agent_requirements(&self) -> AgentRequirements {
        let mut needs = AgentRequirements {
            disks: !self.fuse_nodes().is_empty(),
            ..AgentRequirements::default()
        };
        let disruptions = self.every_fault().flat_map(|fault| {
            let mut targets = fault.targets.nodes().iter();
            let unsupervised = targets.any(|node| !self.node_has(node, Capability::Supervisor));
            fault
                .disruptions()
                .iter()
                .map(move |disruption| (disruption, unsupervised))
        });
        for (disruption, unsupervised) in disruptions {
            match *disruption {
                Disruption::Link(_, impairment) => {
                    needs.packets |= impairment.drops_packets() || self.has_packet_links();
                    needs.delays |= matches!(impairment, Impairment::Delay { .. }) && self.has_packet_links();
                    needs.rates |= matches!(impairment, Impairment::Rate(_));
                    if let Impairment::Anomaly { anomaly, .. } = impairment {
                        needs.duplicates |= anomaly == crate::PacketAnomaly::Duplicate;
                        needs.delays |= anomaly != crate::PacketAnomaly::Duplicate;
                    }
                }
                Disruption::Process(action) => {
                    needs.pauses |= unsupervised && action == ProcessAction::Pause;
                    needs.kills |= unsupervised && action == ProcessAction::Kill;
                }
                Disruption::Stress { .. } => needs.stresses |= unsupervised,
                Disruption::Volume(condition) => needs.locks |= condition == VolumeCondition::ReadOnly,
                Disruption::DiskIo(_) | Disruption::DiscardWrites { .. } => needs.disks = true,
                Disruption::Dns(_) => needs.delays = true,
                Disruption::Port(_, shape) => {
                    needs.packets |= shape.cut;
                    needs.delays |= !shape.cut;
                }
                Disruption::Clock(_)
                | Disruption::KubeNode(_)
                | Disruption::Misbehave { .. }
                | Disruption::Twin { .. }
                | Disruption::Halt(_) => {}
            }
        }
        needs
    }

    /// Returns the possible targets of all faults that have a disruption for which `matches` is true.
    pub fn targets_of(&self, matches: impl Fn(&Disruption) -> bool) -> BTreeSet<NodeName> {
        let faults = self
            .every_fault()
            .filter(|fault| fault.disruptions.iter().any(&matches));
        faults.flat_map(|fault| fault.targets.nodes()).cloned().collect()
    }

    /// Returns the nodes that must access their home through trialnet's FUSE file system from their first start.
    #[must_use]
    pub fn fuse_nodes(&self) -> BTreeSet<NodeName> {
        let targets = self
            .targets_of(|disruption| matches!(disruption, Disruption::DiskIo(_) | Disruption::DiscardWrites { .. }));
        let mut nodes = &targets | &self.network.preparation.disks;
        for step in &self.steps {
            if let Some(crate::StartCondition::Trigger(trigger)) = &step.when
                && let crate::plan::trigger::TriggerEvent::Fsync(_) = trigger.event
            {
                nodes.extend(trigger.nodes.iter().cloned());
            }
        }
        nodes
    }

    /// Returns whether link faults are applied to packets by the node agent, instead of by TCP proxies.
    #[must_use]
    pub fn has_packet_links(&self) -> bool {
        !self.network_has(Capability::LinkProxies) || self.kubernetes.link_faults == LinkFaults::Packets
    }

    /// Returns the pairs of node indices on which link faults can act: the configured peers or, if faults are applied
    /// to packets, all pairs, because nodes may also find each other by peer discovery.
    #[must_use]
    pub fn fault_links(&self) -> Vec<(usize, usize)> {
        if !self.has_packet_links() {
            return self.network.links.clone();
        }
        let count = self.network.nodes.len();
        (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect()
    }

    /// Returns the [`Self::fault_links`] that involve any of `nodes`, without duplicates, as pairs of node names.
    #[must_use]
    pub fn links_of(&self, nodes: &BTreeSet<usize>) -> Vec<(NodeName, NodeName)> {
        let links = self.fault_links().into_iter().map(|(a, b)| (a.min(b), a.max(b)));
        let links: BTreeSet<_> = links.filter(|(a, b)| nodes.contains(a) || nodes.contains(b)).collect();
        let name = |node: usize| self.network.nodes[node].name.clone();
        links.into_iter().map(|(a, b)| (name(a), name(b))).collect()
    }

    /// Returns whether every node of the network is in exactly one of `sets`.
    #[must_use]
    pub fn is_divided_into(&self, sets: &[Vec<NodeName>]) -> bool {
        let mut listed: Vec<usize> = self.node_indices(sets.iter().flatten());
        listed.sort_unstable();
        listed.into_iter().eq(0..self.network.nodes.len())
    }

    /// Returns the chain nodes that each need a cluster node of their own, because a step drains, cordons, stops or
    /// pauses that cluster node. No other chain node is then affected.
    #[must_use]
    pub fn dedicated_nodes(&self) -> BTreeSet<NodeName> {
        let of_step = |step: &Step| match &step.action {
            Action::Fault(fault) if fault.impact().acts_on_kube_nodes() => fault.targets.nodes().to_vec(),
            Action::Evict { nodes, drain: true } => nodes.clone(),
            _ => Vec::new(),
        };
        let targets: BTreeSet<NodeName> = self.steps.iter().flat_map(of_step).collect();
        &targets | &self.network.preparation.kube_nodes
    }

    /// Returns whether the plan makes cluster nodes or the API server fail, which only some clusters support.
    #[must_use]
    pub fn has_cluster_outage(&self) -> bool {
        let fails = |step: &Step| match &step.action {
            Action::Fault(fault) => (fault.disruptions().iter())
                .any(|disruption| matches!(disruption, Disruption::KubeNode(KubeNodeAction::Fail(_)))),
            action => matches!(action, Action::ApiOutage(_)),
        };
        self.steps.iter().any(fails)
    }

    /// Returns the fault with this id.
    #[must_use]
    pub fn fault(&self, id: &str) -> Option<&Fault> {
        self.every_fault().find(|fault| fault.id == id)
    }
}
