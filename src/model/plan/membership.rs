//! Changes of the validator set.

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName, StepId};

/// A step that adds validators, removes them or changes their power.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The step's ID; if the scenario gives none, `step-N`, where N is the step's number.
    pub id: StepId,
    /// Whether the changes are requested directly, or result from jailing or unjailing.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub by: ChangeMethod,
    /// The changes in order. Each takes effect before the next is requested, so that every intermediate validator set
    /// is known in advance.
    pub changes: Vec<PowerChange>,
    /// The nodes whose RPC endpoints trialnet may use to submit the transactions or votes that change the validator
    /// set.
    pub through: Vec<NodeName>,
    /// The timeout for all changes to appear in the chain's validator set.
    pub within: Ms,
}

/// What causes a change of a validator's voting power.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeMethod {
    /// Trialnet requests the new power.
    #[default]
    Request,
    /// The chain jails a validator that signs too few blocks.
    Jail,
    /// A jailed validator is unjailed, which restores its voting power.
    Unjail,
}

/// A new voting power for a node's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerChange {
    /// The node that owns the key.
    pub validator: NodeName,
    /// The new power; 0 removes the validator.
    pub power: u64,
}
