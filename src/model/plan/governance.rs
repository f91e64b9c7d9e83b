//! Governance proposals with a scenario's own content. An upgrade plan is a [`Proposal`](super::upgrade::Proposal).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Action, Ms, NodeName, Plan, Step, StepId};

/// A `propose` step. At least one of `message` and `params` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Propose {
    /// The step's ID; if the scenario gives none, `step-N`, where N is the step's number.
    pub id: StepId,
    /// The messages to execute, in the form of [`Messages::template`](crate::Messages::template).
    pub message: Option<Value>,
    /// A table of the parameters to change for each module. Every string is a template.
    pub params: Option<Value>,
    /// The votes of the nodes' operators. Any other operator with a stake votes yes.
    pub votes: BTreeMap<NodeName, Vote>,
    /// Whether the proposal has a shorter voting period, and needs a larger deposit and majority.
    pub expedited: bool,
    /// A part of the reason for which the proposal must not take effect; `None` if it must pass.
    pub fails: Option<String>,
    /// How long the genesis keeps a proposal open for votes.
    pub voting: Ms,
    /// The node that gets the requests first, and whose binary encodes the messages.
    pub node: NodeName,
}

crate::keywords! {
    /// A validator's vote on a proposal.
    pub enum Vote {
        /// For the proposal.
        Yes = "yes",
        /// Against the proposal.
        No = "no",
        /// Counts only toward the quorum.
        Abstain = "abstain",
        /// Against the proposal, with a veto.
        Veto = "veto",
        /// The validator does not vote.
        None = "none",
    }
}

impl Plan {
    /// Returns each step that submits a proposal of any kind, with its ID.
    pub fn proposers(&self) -> impl Iterator<Item = (&Step, &str)> {
        self.steps.iter().filter_map(|step| Some((step, step.proposer()?)))
    }
}

impl Step {
    /// Returns the step's ID if it submits a proposal of any kind. The proposer's account derives from it.
    #[must_use]
    pub fn proposer(&self) -> Option<&str> {
        match &self.action {
            Action::Propose(propose) => Some(&propose.id),
            Action::Upgrade(upgrade) if upgrade.proposal.is_some() => Some(&upgrade.id),
            Action::Fault(fault) if fault.proposal().is_some() => Some(&fault.id),
            _ => None,
        }
    }

    /// Returns how the operator of `node` votes on this step's proposal.
    #[must_use]
    pub fn vote_of(&self, node: &str) -> Vote {
        match &self.action {
            Action::Propose(propose) => propose.votes.get(node).copied().unwrap_or(Vote::Yes),
            _ => Vote::Yes,
        }
    }
}
