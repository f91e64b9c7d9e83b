//! Upgrades: the nodes, the target version, the batches, and the health check that each batch must pass.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Fault, Ms, NodeName, StepId};

/// An `upgrade` step: restarts nodes on their existing data with another version, other settings or both. The version
/// may be newer or older.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The step's ID; if the scenario gives none, `step-N`, where N is the step's number.
    pub id: StepId,
    /// The target version; a key of [`crate::Plan::versions`].
    pub to: String,
    /// The configuration, environment and arguments that the upgrade adds to the nodes.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// If this step is a rollback, the ID of the earlier upgrade whose version and settings it undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<StepId>,
    /// Set if the step swaps the consensus keys and signing state of two nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyMove>,
    /// The height at which the nodes are configured to halt for the upgrade; `None` if trialnet stops them instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<u64>,
    /// Log messages with which a node refuses to execute the block at the upgrade height. `{height}` stands for that
    /// height.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub halt_messages: Vec<String>,
    /// The governance proposal that must pass before the upgrade, if any. The nodes then halt at the proposal's height
    /// until they are upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proposal: Option<Proposal>,
    /// Whether each node's own supervisor, such as Cosmovisor, replaces its binary, so that trialnet restarts nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supervised: bool,
    /// For nodes that replay the chain, the ID of the earlier step at whose upgrade height they must halt first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replays: Option<StepId>,
    /// How the nodes are divided into batches.
    pub strategy: Strategy,
    /// The groups of nodes that are upgraded together, in upgrade order.
    pub batches: Vec<Batch>,
    /// The pause between one batch passing its health check and the start of the next.
    pub pause: Ms,
    /// The health check that each batch must pass.
    pub gate: Gate,
    /// What to do when a batch does not restart, reports the wrong version or fails its health check.
    pub on_failure: OnFailure,
    /// The version string that each upgraded node must report.
    pub expect_version: String,
    /// The most nodes that the upgrade may take down at once; validation checks that the chain keeps its quorum without
    /// that many. With `None`, a whole batch may be down even if that halts the chain.
    pub max_unavailable: Option<usize>,
    /// The names of the module versions and parameters that the upgrade may change; `None` for any. A name covers all
    /// that continue it after a dot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Vec<String>>,
}

/// A swap of consensus keys between a validator and another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyMove {
    /// The node that has the validator key before the swap.
    pub from: NodeName,
    /// The node that receives the validator key.
    pub to: NodeName,
    /// The voting power of the key.
    pub power: u64,
}

/// An upgrade plan that the chain's governance votes on (the Cosmos SDK's `x/upgrade`).
///
/// Once the proposal has passed, every node halts at `height` until it runs a binary that supports the upgrade. A
/// halted node keeps running and responds to RPC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The plan's name, which the new binary must know.
    pub plan: String,
    /// The height at which the nodes halt: they store this block, but do not execute it.
    pub height: u64,
    /// Whether `height` counts from the chain's height at the start of the step. See [`Self::resolve`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub relative: bool,
    /// Whether the proposal is expedited: it has a shorter voting period, and needs a larger deposit and majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expedited: bool,
    /// The plan's `info`, from which Cosmovisor reads the URLs of the new binaries.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub info: String,
    /// How long the proposal is open for votes.
    pub voting: Ms,
}

impl Proposal {
    /// Returns the proposal with an absolute `height`, for a step that starts when the chain is at height `current`.
    #[must_use]
    pub fn resolve(&self, current: u64) -> Self {
        Self {
            height: self.height.saturating_add(if self.relative { current } else { 0 }),
            relative: false,
            ..self.clone()
        }
    }

    /// Formats the height as a scenario gives it: `40`, or `+20` if it is relative.
    #[must_use]
    pub fn format_height(&self) -> String {
        format!("{}{}", if self.relative { "+" } else { "" }, self.height)
    }
}

/// Additional settings for a node's binary.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The chain's own configuration keys.
    pub config: BTreeMap<String, serde_json::Value>,
    /// Additional environment variables.
    pub env: BTreeMap<String, String>,
    /// Additional command-line arguments.
    pub args: Vec<String>,
}

impl Settings {
    /// Returns whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.config.is_empty() && self.env.is_empty() && self.args.is_empty()
    }
}

crate::keywords! {
    /// The strategy that divides an upgrade into batches.
    pub enum Strategy {
        /// Upgrades one node at a time.
        Rolling = "rolling",
        /// Upgrades `batch` nodes at a time.
        Batch = "batch",
        /// Upgrades one node first, then `batch` nodes at a time.
        Canary = "canary",
        /// Upgrades all nodes at the same time.
        AllAtOnce = "all-at-once",
        /// All nodes halt at `height`, by a `plan` or by the chain's halt-height setting, and restart upgraded.
        AtHeight = "at-height",
    }
}

/// Nodes that are upgraded together. The plan models their upgrade and their rollback as faults, so that the judge
/// tolerates their downtime and the quorum analysis accounts for it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Batch {
    /// The fault that represents the batch's upgrade, with the ID `STEP.N`: the step's ID and the batch's number.
    pub forward: Fault,
    /// The fault that represents the batch's rollback, with the ID `STEP.back.N`. It is injected only after a failure.
    pub rollback: Fault,
}

impl Batch {
    /// Returns the batch's nodes.
    #[must_use]
    pub fn nodes(&self) -> &[NodeName] {
        self.forward.targets.nodes()
    }
}

/// The health check after a batch of nodes is upgraded: the nodes must catch up, and the chain must commit new blocks.
///
/// A node has caught up once it exceeds the greatest height that any node had when the upgraded nodes first responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// How many blocks the chain must commit after the upgraded nodes respond again.
    pub blocks: u64,
    /// The time limit for the health check, counted from when the upgraded nodes respond again.
    pub within: Ms,
}

crate::keywords! {
    /// The action when an upgrade fails on a node.
    pub enum OnFailure {
        /// Leaves the nodes as they are and fails the step.
        Stop = "stop",
        /// Returns the upgraded nodes to their previous version, in reverse batch order, and fails the step.
        Rollback = "rollback",
        /// Like "rollback", but also restores each node's pre-upgrade data, except for its signing state. Use it when
        /// the old version cannot read the new version's data.
        Restore = "restore",
    }
}

impl Upgrade {
    /// Returns the only component that the upgrade restarts; `None` if it restarts whole nodes.
    #[must_use]
    pub fn component(&self) -> Option<&str> {
        self.batches.first()?.forward.component.as_deref()
    }

    /// Returns all nodes in batch order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.batches.iter().flat_map(Batch::nodes)
    }

    /// Returns the height at which the nodes halt on their own, if any, for a step that starts at height `current`.
    #[must_use]
    pub fn halt_height(&self, current: u64) -> Option<u64> {
        self.halt
            .or_else(|| Some(self.proposal.as_ref()?.resolve(current).height))
    }

    /// Returns the size of the largest batch.
    #[must_use]
    pub fn max_batch_size(&self) -> usize {
        self.batches.iter().map(|batch| batch.nodes().len()).max().unwrap_or(0)
    }
}
