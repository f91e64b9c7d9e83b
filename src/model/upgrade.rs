//! Upgrades: the nodes, the target version, the batches, and the gate that each batch must pass.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Fault, Ms, NodeName};

/// A change of the nodes' version, settings or both that keeps their data. The version may also be older or unchanged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The step's id or `step-N`.
    pub id: String,
    /// The target version; a key of [`super::Plan::versions`].
    pub to: String,
    /// The configuration, environment and arguments that the upgrade adds to the nodes.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// The ID of the upgrade that this one rolls back, including its settings; `None` if this is no rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undoes: Option<String>,
    /// Set if the step swaps the consensus keys and signing state of two nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyMove>,
    /// The height at which the nodes exit on their own instead of being stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<u64>,
    /// A governance proposal that the chain passes first; the nodes halt at its height until they are upgraded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proposal: Option<Proposal>,
    /// The batching strategy.
    pub strategy: Strategy,
    /// The batches, in order.
    pub batches: Vec<Batch>,
    /// The pause between one batch passing its health check and the start of the next.
    pub pause: Ms,
    /// The health check that each batch must pass.
    pub gate: Gate,
    /// The action when a batch does not restart, reports the wrong version or fails its gate.
    pub on_failure: OnFailure,
    /// The version string that each upgraded node must report.
    pub expect_version: String,
    /// The maximum number of nodes down at once, which the quorum must tolerate. With `None`, a whole batch may be down
    /// even if that halts the chain.
    pub max_unavailable: Option<usize>,
}

/// A swap of consensus keys between a validator and another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyMove {
    /// The validator before the swap.
    pub from: NodeName,
    /// The validator after the swap.
    pub to: NodeName,
    /// The voting power of the key.
    pub power: u64,
}

/// An upgrade plan that the chain's governance votes on (the Cosmos SDK's `x/upgrade`). Once it has passed, every node
/// halts at its height until it runs a binary that knows the plan; its process and RPC stay up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The plan's name, which the new binary must know.
    pub plan: String,
    /// The height of the block that every node stores but does not execute.
    pub height: u64,
    /// How long the proposal is open for votes.
    pub voting: Ms,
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

/// The strategy that divides an upgrade into batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// One node at a time.
    Rolling,
    /// A fixed number at a time.
    Batch,
    /// One node first, then the others.
    Canary,
    /// All at once.
    AllAtOnce,
    /// All at once, after they have exited at a halt height.
    AtHeight,
}

impl Strategy {
    /// Returns the scenario keyword.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Rolling => "rolling",
            Self::Batch => "batch",
            Self::Canary => "canary",
            Self::AllAtOnce => "all-at-once",
            Self::AtHeight => "at-height",
        }
    }
}

/// Nodes that are upgraded together. The upgrade and its rollback are both faults of the plan, so they exempt their
/// targets while those are down and count in the quorum analysis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Batch {
    /// The fault that represents the batch's upgrade, with the ID `ID.1`, `ID.2`, …
    pub forward: Fault,
    /// The fault that represents the batch's rollback, if one is needed, with the ID `ID.back.1`, …
    pub rollback: Fault,
}

impl Batch {
    /// Returns the batch's nodes.
    #[must_use]
    pub fn nodes(&self) -> &[NodeName] {
        self.forward.targets.nodes()
    }
}

/// The health check of an upgraded batch: its nodes exceed the highest height that any node had when they first
/// responded, and the network makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The number of blocks that the quorum must commit after the nodes respond.
    pub blocks: u64,
    /// How long the batch may take to pass, from when its nodes respond.
    pub within: Ms,
}

/// The action when an upgrade fails on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    /// Leave all nodes as they are.
    Stop,
    /// Roll back the upgraded nodes, last batch first.
    Rollback,
    /// Roll back, and restore the snapshots taken before each node's upgrade.
    Restore,
}

impl Upgrade {
    /// Returns all nodes in batch order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.batches.iter().flat_map(Batch::nodes)
    }

    /// Returns the height at which the nodes halt on their own, if any.
    #[must_use]
    pub fn halt_height(&self) -> Option<u64> {
        self.halt.or_else(|| Some(self.proposal.as_ref()?.height))
    }

    /// Returns the size of the largest batch.
    #[must_use]
    pub fn max_batch_size(&self) -> usize {
        self.batches.iter().map(|batch| batch.nodes().len()).max().unwrap_or(0)
    }
}
