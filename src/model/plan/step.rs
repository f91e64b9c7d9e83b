//! The steps of a plan and their actions.

use serde::{Deserialize, Serialize};

use crate::codes::FindingCode;
use crate::codes::scenario::CONTRADICTION;
use crate::plan::command::Place;
use crate::plan::{membership, upgrade};
use crate::{Condition, Expect, Fault, Ms, NodeName, StepId};

/// One step of the scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The step's position in the plan, from 0.
    pub index: usize,
    /// The ID by which other steps refer to this step. For a fault, it defaults to `step-N`, where N is the step's
    /// number.
    pub id: Option<StepId>,
    /// A display name.
    pub name: Option<String>,
    /// The condition to wait for before the step starts.
    pub when: Option<StartCondition>,
    /// The ID of a fault during which the step's expectation must be met, even if Kubernetes decides when it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub during: Option<StepId>,
    /// Whether the run continues if this step's expectation fails (`continue = true`).
    pub continue_on_failure: bool,
    /// The code of a finding that must occur while the step runs. The step then succeeds, and otherwise it fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails_with: Option<FindingCode>,
    /// Whether this step runs in the background, so that the next step starts at once. A `join` step can wait for it.
    pub background: bool,
    /// The codes that the quorum analysis does not report for this step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Line in the scenario file, from 1.
    pub line: usize,
    /// What the step does.
    pub action: Action,
    /// For an `apply` or `patch` step, the change of objects. A controller then performs the `action`: a fault for a
    /// rollout or a removal of pods, a start for new pods, or a wait of zero if no node is affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<crate::kubernetes::objects::StepChange>,
}

impl Step {
    /// Creates a step that has only an action, on line 1.
    #[must_use]
    pub const fn new(index: usize, action: Action) -> Self {
        Self {
            index,
            id: None,
            name: None,
            when: None,
            during: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            fails_with: None,
            line: 1,
            action,
            change: None,
        }
    }

    /// Returns whether `id` is that of a step without an `id`, such as `step-3`. Templates cannot read its result.
    #[must_use]
    pub fn is_default_id(id: &str) -> bool {
        id.strip_prefix("step-")
            .is_some_and(|number| number.parse::<usize>().is_ok())
    }

    /// Whether later steps may run although this step's action or expectation has failed.
    #[must_use]
    pub const fn may_fail(&self) -> bool {
        self.continue_on_failure || self.fails_with.is_some()
    }

    /// Whether the step's `allow` key lists this diagnostic code.
    #[must_use]
    pub fn allows(&self, code: &str) -> bool {
        self.allow.iter().any(|allowed| allowed == code)
    }

    /// Whether the step declares that the quorum calculation does not describe the chain under the step's faults.
    #[must_use]
    pub fn overrules_quorum(&self) -> bool {
        self.allows(CONTRADICTION)
    }

    /// Returns the ID of the step's fault if the step allows the chain to stall while that fault is active.
    #[must_use]
    pub fn stalling_fault(&self) -> Option<&StepId> {
        match &self.action {
            Action::Fault(fault) if self.allows(FindingCode::LivenessStall.as_str()) => Some(&fault.id),
            _ => None,
        }
    }

    /// For an `expect.halt` step, returns the ID of the fault or validator change that must halt the chain.
    #[must_use]
    pub fn expected_halt(&self) -> Option<&StepId> {
        match &self.action {
            Action::Expect(Expect {
                condition: Condition::Halt { of },
                ..
            }) => Some(of),
            _ => None,
        }
    }
}

/// A condition that delays a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StartCondition {
    /// Waits until a quorum has reached `height`; the step fails if that takes longer than `within`.
    Height {
        /// The height that a quorum of nodes must reach.
        height: u64,
        /// How long to wait for the height.
        within: Ms,
    },
    /// Waits for this duration.
    After(Ms),
    /// Waits for an event.
    Trigger(Box<crate::plan::trigger::Trigger>),
    /// Waits until `nodes` nodes of an upgrade have passed their health check; the step fails after `within`.
    Moved {
        /// The ID of the `upgrade` step.
        of: StepId,
        /// The number of upgraded nodes to wait for.
        nodes: usize,
        /// How long to wait for the upgraded nodes.
        within: Ms,
    },
}

/// The action of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Injects a fault; returns when its effect is verified.
    Fault(Fault),
    /// Starts nodes that have not run yet, or that a `kill` or `stop` keeps down (which ends that fault).
    Start {
        /// The nodes to start.
        nodes: Vec<NodeName>,
    },
    /// Reverts active faults. The step ends when a probe has verified the revert.
    Heal {
        /// The IDs of the faults to heal.
        faults: Vec<StepId>,
    },
    /// Corrupts files of stopped nodes. The corruption is never reverted.
    CorruptFiles(Corrupt),
    /// Saves or restores a copy of the data of stopped nodes.
    Snapshot(Snapshot),
    /// Makes the API server unavailable for this long.
    ApiOutage(Ms),
    /// Upgrades nodes to another version in batches, keeping their data.
    Upgrade(upgrade::Upgrade),
    /// Changes the validator set or voting powers.
    Membership(membership::Membership),
    /// Waits until another network of the scenario has run this step.
    Remote(crate::plan::networks::RemoteStep),
    /// Makes a node mine blocks.
    Mine {
        /// The node that mines.
        node: NodeName,
        /// The number of blocks.
        blocks: u64,
    },
    /// Waits for a duration.
    Wait(Ms),
    /// Sends transactions at a rate.
    Load(Load),
    /// Runs a command and checks its exit code.
    Run(crate::plan::command::Run),
    /// Tests a field of a Kubernetes object.
    Resource(crate::kubernetes::objects::ResourceCheck),
    /// Sends one transaction.
    Tx(Tx),
    /// Submits a governance proposal, has the validators vote, and waits for the result.
    Propose(crate::plan::governance::Propose),
    /// Waits until an earlier step that runs in the background has finished.
    Join {
        /// The background step's id.
        id: StepId,
        /// How long to wait for the background step.
        within: Ms,
    },
    /// Tries to evict the nodes' pods one at a time, and expects the PodDisruptionBudget to block each eviction.
    Evict {
        /// The nodes whose pods the step tries to evict.
        nodes: Vec<NodeName>,
        /// Whether to act like `kubectl drain`: cordon the pods' cluster nodes during the step, and retry each eviction
        /// for [`BLOCKED_DRAIN_TIME`](crate::BLOCKED_DRAIN_TIME).
        #[serde(default)]
        drain: bool,
    },
    /// Has the judge evaluate an expectation.
    Expect(Expect),
}

impl Action {
    /// Returns the nodes and services that the action changes or tests; `None` if it names none, or reaches the whole
    /// network, like a transaction or an upgrade at a height.
    #[must_use]
    pub fn named_nodes(&self) -> Option<Vec<&NodeName>> {
        let nodes = match self {
            Self::Upgrade(upgrade) if upgrade.halt.is_none() && upgrade.proposal.is_none() => {
                return Some(upgrade.nodes().collect());
            }
            Self::Fault(fault) => fault.targets.nodes(),
            Self::Start { nodes } | Self::Evict { nodes, .. } => nodes,
            Self::CorruptFiles(corrupt) => &corrupt.nodes,
            Self::Snapshot(snapshot) => &snapshot.nodes,
            Self::Run(run) if let Place::Node { node, .. } = &run.place => std::slice::from_ref(node),
            Self::Expect(expect) => expect.nodes.as_ref()?,
            _ => return None,
        };
        Some(nodes.iter().collect())
    }
}

/// A step that sends transactions at a constant rate, or at one that rises in stages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The step's ID; if the scenario gives none, `step-N`, where N is the step's number.
    pub id: StepId,
    /// Transactions per second; for a ramp, those of its last stage.
    pub rate: f64,
    /// For a ramp, the rates of its stages, which share `duration` equally; otherwise empty. A ramp ends after the
    /// first stage with which the chain does not keep up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ramp: Vec<f64>,
    /// How long transactions are sent; `None` for the whole run, from the first step until all other steps have
    /// finished.
    pub duration: Option<Ms>,
    /// The transaction size in bytes; for a call, the size of its input.
    pub size: usize,
    /// The contract call that each transaction makes, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
    /// Whether the clients record their operations, and the closing audit checks them; see [`crate::record::workload`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checked: bool,
    /// The source of the transactions if they are generated; `None` for the chain's one kind of valid transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<crate::plan::inputs::Generation>,
    /// The nodes to which the transactions are sent, round-robin. With `service`, those that are asked for the results.
    pub nodes: Vec<NodeName>,
    /// The Kubernetes Service through which the transactions are sent, so that any node may accept one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<crate::plan::clients::KubeService>,
}

/// A period in which a load has a constant rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadStage {
    /// The start of the period, counted from the start of the load.
    pub from: Ms,
    /// The end of the period.
    pub to: Ms,
    /// Transactions per second.
    pub rate: f64,
}

impl Load {
    /// The ID of the load that lasts for the whole run. It cannot collide with a step ID.
    pub const WHOLE_RUN_ID: &str = "[load]";

    /// Whether the load keeps its rate whatever the nodes do, so that its throughput and latency are measured.
    #[must_use]
    pub const fn is_measured(&self) -> bool {
        !self.checked && self.generation.is_none()
    }

    /// Returns the periods with a constant rate, in order. A load without a ramp has one, which never ends.
    #[must_use]
    pub fn stages(&self) -> Vec<LoadStage> {
        let Some(duration) = self.duration.filter(|_| !self.ramp.is_empty()) else {
            let (from, to, rate) = (Ms(0), Ms(u64::MAX), self.rate);
            return vec![LoadStage { from, to, rate }];
        };
        let length = Ms(duration.0 / self.ramp.len() as u64);
        let stage = |(index, rate): (u64, &f64)| LoadStage {
            from: length * index,
            to: length * (index + 1),
            rate: *rate,
        };
        (0..).zip(&self.ramp).map(stage).collect()
    }

    /// Returns the number of transactions that are due between two times after the load's start.
    #[must_use]
    pub fn count_due(&self, from: Ms, to: Ms) -> f64 {
        let overlap = |stage: &LoadStage| stage.to.min(to).since(stage.from.max(from)).duration().as_secs_f64();
        self.stages().iter().map(|stage| stage.rate * overlap(stage)).sum()
    }

    /// Describes the rate: `20 tx/s`, or `10 to 160 tx/s` for a ramp.
    #[must_use]
    pub fn describe_rate(&self) -> String {
        match self.ramp.first() {
            Some(first) => format!("{first} to {} tx/s", self.rate),
            None => format!("{} tx/s", self.rate),
        }
    }

    /// Returns the load that trialnet sends to a chain that makes no empty blocks. No step runs it.
    #[must_use]
    pub fn for_blocks() -> Self {
        Self {
            id: "[blocks]".into(),
            rate: 0.0,
            ramp: Vec::new(),
            duration: None,
            size: 0,
            call: None,
            checked: false,
            generation: None,
            service: None,
            nodes: Vec::new(),
        }
    }
}

/// A step that sends one transaction to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tx {
    /// The step's ID; if the scenario gives none, `step-N`, where N is the step's number.
    pub id: StepId,
    /// The transaction's payload.
    pub body: TxBody,
    /// The node to which the transaction is sent.
    pub node: NodeName,
    /// The account or the node's operator that signs a payment, a deployment or a call; `None` for an account that only
    /// this step uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// A part of the error with which the chain must reject the transaction; `None` if it must succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails: Option<String>,
}

impl Tx {
    /// Creates a transaction that must succeed.
    pub fn new(id: impl Into<StepId>, body: TxBody, node: impl Into<NodeName>) -> Self {
        Self {
            id: id.into(),
            body,
            node: node.into(),
            from: None,
            fails: None,
        }
    }

    /// Returns the name of the account or the node whose key the scenario has chosen to sign with.
    #[must_use]
    pub fn signer(&self) -> Option<&str> {
        match &self.body {
            TxBody::Messages(messages) => Some(&messages.from),
            TxBody::Transfer(transfer) => Some(&transfer.from),
            _ => self.from.as_deref(),
        }
    }
}

/// The payload of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TxBody {
    /// A transaction in the chain's own format, such as `key=value` for a key-value store.
    Raw(String),
    /// Sets the voting power of `validator` to `power`; 0 removes it from the validator set.
    Power {
        /// The node that owns the key.
        validator: NodeName,
        /// The new power.
        power: u64,
    },
    /// Deploys a contract from its init code, in hex.
    Code(String),
    /// Calls a contract.
    Call(Call),
    /// Sends messages of the chain's own modules.
    Messages(Messages),
    /// Sends tokens to another network.
    Transfer(crate::plan::ibc::Transfer),
    /// Sends tokens to an account of this network.
    Payment {
        /// The name of an account or a node, or the template of an address.
        to: String,
        /// The tokens, in the chain's notation of a balance.
        amount: String,
    },
}

/// The messages of one transaction, in the chain's JSON format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Messages {
    /// The name of the scenario's account, or of the node whose operator, signs the transaction and pays its fee.
    pub from: String,
    /// A message, a list of messages, or the JSON text of either. Every string is a template.
    pub template: serde_json::Value,
}

impl Messages {
    /// The size in bytes of the largest file in a message. In Base64, it fits into a request to CometBFT.
    pub const MAX_FILE: u64 = 700 << 10;

    /// Returns the absolute path, if this part of a template is `{ file = PATH }` and so stands for a file's bytes.
    #[must_use]
    pub fn file_of(part: &serde_json::Value) -> Option<&std::path::Path> {
        let table = part.as_object().filter(|table| table.len() == 1)?;
        let path = std::path::Path::new(table.get("file")?.as_str()?);
        path.is_absolute().then_some(path)
    }
}

/// A contract call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The ID of the `tx` step that deployed the contract.
    pub contract: StepId,
    /// The call data, in hex.
    pub input: String,
}

/// A step that corrupts files of stopped nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corrupt {
    /// The step's ID, by default `step-N` for step number N. This ID and the seed determine which bytes are corrupted.
    pub id: StepId,
    /// The nodes whose files are corrupted. An earlier `kill` or `stop` must keep them down.
    pub nodes: Vec<NodeName>,
    /// A file pattern relative to the node's home volume; `*` matches any part of a name.
    pub file: String,
    /// The number of bytes to corrupt in each file.
    pub bytes: u64,
}

impl Corrupt {
    /// Returns whether `text` is a relative path without empty, `.` or `..` segments.
    #[must_use]
    pub fn is_path(text: &str) -> bool {
        let inside = |part: &str| !part.is_empty() && part != "." && part != "..";
        text.split('/').all(inside)
    }
}

/// A step that saves or restores snapshots of the data of nodes that are down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The ID of the `snapshot` step that saves or saved this snapshot, by default `step-N` for step number N.
    pub id: StepId,
    /// The nodes whose data is saved or restored.
    pub nodes: Vec<NodeName>,
    /// Whether the step restores snapshots instead of saving them. A restore may lower the nodes' heights.
    pub restore: bool,
    /// Whether a restore also returns the nodes' signing state to that of the snapshot, so that they may double-sign.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resets_signing_state: bool,
}
