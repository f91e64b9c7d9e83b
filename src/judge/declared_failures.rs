//! The failures that steps declare with `fails_with`.
//!
//! While such a step runs, findings are stored as usual, but they are not announced and do not end the run. When it
//! ends, the findings with its code on its nodes become *declared*, and so do their consequences: the other failures of
//! the same nodes, except violations of safety. Declared findings do not count for the verdict. Until a failed node
//! commits another block, the step exempts it from further consequences.
//!
//! Nothing here lets a node stay broken: `checks/declared_failures.rs` requires that it recovers.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::quorum::holds_quorum;
use trialnet_model::verdict::Class;

use crate::draft::DraftFinding;
use crate::view::View;
use crate::view::nodes::{NodeId, to_indices};

/// A declared failure that has occurred.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredFailure {
    pub(crate) code: FindingCode,
    /// When the step ended.
    pub(crate) ended: Ms,
    /// The nodes that must be repaired; empty if only an expectation has failed.
    pub(crate) nodes: BTreeSet<NodeId>,
}

/// The declared failures that have occurred, by step index.
pub(crate) type DeclaredFailures = BTreeMap<usize, DeclaredFailure>;

impl DeclaredFailure {
    /// Returns the failure that consists of `findings`, which have this `code`.
    pub(crate) fn new(view: &View, code: FindingCode, findings: &[DraftFinding]) -> Self {
        let is_of_chain = code.class() <= Class::LivenessFailed;
        let failed = view.nodes.ids_where(|node| {
            findings.iter().any(|finding| match finding.node {
                // A missed expectation leaves nothing to repair, but a failed upgrade does.
                Some(named) => named == node && (is_of_chain || code.family() == "upgrade"),
                // A failure of the whole chain is one of every node.
                None => is_of_chain && view.nodes[node].started() && !view.nodes[node].is_started_by_fault(),
            })
        });
        Self {
            code,
            ended: view.run.now(),
            nodes: failed.into_iter().collect(),
        }
    }

    /// Whether `node` has failed, and has not committed a block since the step ended.
    pub(crate) fn awaits_repair(&self, view: &View, node: NodeId) -> bool {
        self.nodes.contains(&node) && view.nodes[node].polls().grew() <= self.ended
    }

    /// Whether the finding `draft` is this failure of `step`, or follows from it.
    pub(crate) fn covers(&self, view: &View, step: usize, draft: &DraftFinding) -> bool {
        (draft.code == self.code && is_within(view, step, draft)) || self.explains(view, step, draft)
    }

    /// Whether the finding `draft` follows from this failure of `step`. The failure of another step never does.
    pub(crate) fn explains(&self, view: &View, step: usize, draft: &DraftFinding) -> bool {
        // A violation of safety is never a mere consequence, and the node must still recover.
        let can_follow = matches!(draft.class, Class::LivenessFailed | Class::ExpectationFailed)
            && draft.code != FindingCode::LivenessNotRecovered;
        if !can_follow || !is_within(view, step, draft) {
            return false;
        }
        match draft.node {
            Some(node) => self.awaits_repair(view, node),
            None => self.breaks_quorum(view),
        }
    }

    /// Whether the chain lacks a quorum without the nodes that await their repair.
    fn breaks_quorum(&self, view: &View) -> bool {
        if !self.nodes.iter().any(|node| self.awaits_repair(view, *node)) {
            return false;
        }
        let working = view
            .nodes
            .ids_where(|node| view.quorum.is_connected(node) && !self.awaits_repair(view, node));
        let working: Vec<usize> = to_indices(&working);
        !holds_quorum(view.chain.net(), &working)
    }
}

/// Whether `step` can declare the finding `draft`: the step's own finding, one about the whole network, or one on a
/// node that the step names. A step that names no nodes stands for all of them.
pub(crate) fn is_within(view: &View, step: usize, draft: &DraftFinding) -> bool {
    if let Some(own) = draft.step {
        return own == step;
    }
    match (view.run.plan().steps[step].action.named_nodes(), draft.node) {
        (Some(named), Some(node)) => named.contains(&view.nodes[node].name()),
        _ => true,
    }
}

/// Whether a step with `fails_with` is running, so that a finding may still turn out to be declared.
pub(crate) fn is_undecided(view: &View) -> bool {
    let steps = &view.run.plan().steps;
    view.run.closed().is_none() && view.steps.running().any(|step| steps[step].fails_with.is_some())
}
