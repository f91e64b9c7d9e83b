//! Steps that are sent to a run in progress, and the preparation of a network for them.

use std::collections::BTreeSet;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use crate::quorum::ConsensusModel;
use crate::{Action, NodeName, Plan, Repeat, Step, StepId, StepQuorum, TxBody, Version};

/// The resources that a network gets before its start although no step of its scenario needs them, because they cannot
/// be added to running nodes. The nodes that such steps may start are among the network's nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preparation {
    /// Whether the scenario has `[prepare]`, as that of every session does.
    #[serde(default)]
    pub expects_sent_steps: bool,
    /// The nodes that run on the FUSE file system for disk faults.
    pub disks: BTreeSet<NodeName>,
    /// The nodes whose ports may get a fault.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<NodeName>,
    /// The nodes that each get a cluster node of their own.
    pub kube_nodes: BTreeSet<NodeName>,
    /// The nodes that may become validators.
    pub validators: BTreeSet<NodeName>,
    /// The number of accounts that the genesis funds for the transactions of sent steps.
    pub senders: usize,
}

/// A validated step that extends the plan of a run in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SentStep {
    /// The step. [`Plan::add_step`] assigns its index.
    pub step: Step,
    /// The later occurrences of the step's fault, if it repeats.
    pub repeats: Vec<Repeat>,
    /// The versions that the step uses and that the plan lacks, by name.
    pub versions: IndexMap<String, Version>,
    /// The quorum analysis of the step, for display.
    pub quorum: Option<StepQuorum>,
}

impl Plan {
    /// Appends a step, and returns its index. The indices of the other steps do not change.
    pub fn add_step(&mut self, sent: &SentStep) -> usize {
        let index = self.steps.len();
        let sent = sent.clone();
        if let Some(id) = &sent.step.id {
            self.release_id(id);
        }
        self.steps.push(Step { index, ..sent.step });
        for repeat in sent.repeats {
            self.repeats.push(Repeat { step: index, ..repeat });
        }
        if let Some(quorum) = sent.quorum {
            self.quorum.push(StepQuorum { step: index, ..quorum });
        }
        self.versions.extend(sent.versions);
        self.sent_steps += 1;
        index
    }

    /// Takes `id` from the step that has it. That step was refused, because validation accepts no other duplicate.
    fn release_id(&mut self, id: &str) {
        let Some(refused) = self.steps.iter_mut().find(|step| step.id.as_deref() == Some(id)) else {
            return;
        };
        // No valid ID has a space.
        let released = StepId::from(format!("{id} (refused step {})", refused.index + 1));
        match &mut refused.action {
            Action::Tx(tx) => tx.id.clone_from(&released),
            Action::Propose(proposal) => proposal.id.clone_from(&released),
            _ => {}
        }
        refused.id = Some(released);
    }

    /// Returns whether a mistake in the text of this step makes the run refuse it, so that the verdict ignores it.
    ///
    /// That needs a sender who waits for the result, and an action on which neither the judge nor later runs rely.
    #[must_use]
    pub fn can_refuse(&self, step: &Step) -> bool {
        let is_self_contained = match &step.action {
            Action::Tx(tx) => !matches!(tx.body, TxBody::Power { .. }),
            Action::Propose(_) | Action::Run(_) | Action::Expect(_) | Action::Resource(_) | Action::Wait(_) => true,
            _ => false,
        };
        self.is_sent(step.index) && !step.background && is_self_contained
    }

    /// Returns the nodes that become validators during the run and must be started as such, because the chain's other
    /// nodes have no consensus key.
    #[must_use]
    pub fn future_sealers(&self) -> BTreeSet<NodeName> {
        if self.network.consensus != ConsensusModel::Clique || self.network.attach.is_some() {
            return BTreeSet::new();
        }
        let promoted = self
            .network
            .nodes
            .iter()
            .filter(|node| node.power == 0 && self.ever_validates(node));
        promoted.map(|node| node.name.clone()).collect()
    }

    /// Returns whether the step with this index was sent during the run, rather than written in the scenario file.
    #[must_use]
    pub const fn is_sent(&self, step: usize) -> bool {
        step >= self.steps.len().saturating_sub(self.sent_steps)
    }
}
