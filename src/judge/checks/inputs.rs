//! `inputs`: each generated load has had a success, each replayed load is complete, and each node that differs by
//! reads has answered some.
//!
//! Trialnet makes these inputs up, so the chain is not blamed for rejecting all of them. But then they prove nothing.

use std::collections::BTreeSet;
use trialnet_model::verdict::MandatoryCheck;

use trialnet_model::plan::inputs::{Difference, Generation, OperationKind};
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::nodes::NodeId;

const INPUTS: CheckId = CheckId::Mandatory(MandatoryCheck::Inputs);

#[derive(Clone, Debug, Default)]
pub(super) struct Inputs {
    /// The indices of the generated loads during which a transaction has succeeded, or whose replay is complete.
    successful_loads: BTreeSet<usize>,
    last_error: Option<String>,
    read_nodes: BTreeSet<NodeId>,
}

impl Check for Inputs {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Input { node, event } = record else { return };
        match event {
            InputEvent::Result { kind, error: None } if is_transaction(view, kind) => {
                // The record does not name its load, so it counts for every random one that runs.
                for (step, load) in view.run.plan().generated_loads() {
                    if load.generation == Some(Generation::Random) && view.steps[step.index].is_running() {
                        self.successful_loads.insert(step.index);
                    }
                }
                ledger.record(view, INPUTS, None, Evaluation::Fine);
            }
            InputEvent::Replayed(id) => {
                let loads = view.run.plan().generated_loads().filter(|(_, load)| load.id == *id);
                self.successful_loads.extend(loads.map(|(step, _)| step.index));
                ledger.record(view, INPUTS, None, Evaluation::Fine);
            }
            InputEvent::Result {
                kind,
                error: Some(error),
            } => self.last_error = Some(format!("{kind}: {error}")),
            InputEvent::Reads { count: 1.., .. } if let Some(node) = view.nodes.id_of(node) => {
                self.read_nodes.insert(node);
                ledger.record(view, INPUTS, Some(node), Evaluation::Fine);
            }
            _ => {}
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let mut list = Vec::new();
        for (step, load) in view.run.plan().generated_loads() {
            let (expected, problem) = match load.generation {
                Some(Generation::Replay(_)) => ("all recorded transactions are sent", "some were not"),
                _ => ("a generated transaction succeeds", "none succeeded"),
            };
            let observed = match &self.last_error {
                Some(error) => format!("{problem}; the last error is from {error}"),
                None => problem.to_owned(),
            };
            let obligation = if self.successful_loads.contains(&step.index) {
                Obligation::Evaluated
            } else {
                Obligation::unchecked(DraftFinding::not_evaluated(view, expected, observed).in_step(step.index))
            };
            list.push((None, obligation));
        }
        let differing = view.run.plan().network.differing_nodes(Difference::Reads);
        for node in differing.filter_map(|node| view.nodes.id_of(&node.name)) {
            let obligation = if self.read_nodes.contains(&node) {
                Obligation::Evaluated
            } else {
                let draft = DraftFinding::not_evaluated(view, "the node answers generated reads", "it answered none");
                Obligation::unchecked(draft.on_node(node))
            };
            list.push((Some(node), obligation));
        }
        if list.is_empty() {
            return Vec::new();
        }
        vec![Obligations::new(INPUTS, list)]
    }
}

/// Returns whether `kind` names a message type or a transaction, and not another operation that a step has run.
fn is_transaction(view: &View, kind: &str) -> bool {
    let definition = view.run.plan().network.stored_definition();
    let operation = definition.and_then(|definition| definition.operations.get(kind));
    operation.is_none_or(|operation| operation.kind == OperationKind::Transaction)
}
