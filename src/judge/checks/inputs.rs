//! `inputs`: each generated load has had a success, and each node that differs by reads has answered some.
//!
//! Trialnet makes these inputs up, so the chain is not blamed for rejecting all of them. But then they prove nothing.

use std::collections::BTreeSet;

use trialnet_model::codes::FindingCode;
use trialnet_model::plan::inputs::Difference;
use trialnet_model::record::Record;
use trialnet_model::record::input::InputEvent;

use crate::check::{Check, CheckId};
use crate::findings::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations};
use crate::view::View;
use crate::view::nodes::NodeId;

const INPUTS: CheckId = CheckId::Mandatory("inputs");

#[derive(Clone, Debug, Default)]
pub(super) struct Inputs {
    /// The indices of the generated loads during which an input has succeeded.
    successful_loads: BTreeSet<usize>,
    last_error: Option<String>,
    read_nodes: BTreeSet<NodeId>,
}

impl Check for Inputs {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Input { node, event } = record else { return };
        match event {
            InputEvent::Result { error: None, .. } => {
                let loads = view.run.plan().generated_loads().map(|(step, _)| step.index);
                self.successful_loads
                    .extend(loads.filter(|step| view.steps[*step].is_running()));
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
        let missing = |expected: &str, observed: String| {
            DraftFinding::new(FindingCode::EvidenceNotEvaluated, view.run.now(), expected, observed)
        };
        let mut list = Vec::new();
        for (step, _) in view.run.plan().generated_loads() {
            let observed = match &self.last_error {
                _ if self.successful_loads.contains(&step.index) => {
                    list.push((None, Obligation::Evaluated));
                    continue;
                }
                Some(error) => format!("none succeeded; the last error is from {error}"),
                None => "none had a result".to_owned(),
            };
            let draft = missing("a generated transaction succeeds", observed).in_step(step.index);
            list.push((None, Obligation::unchecked(draft)));
        }
        let differing = view.run.plan().network.differing_nodes(Difference::Reads);
        for node in differing.filter_map(|node| view.nodes.id_of(&node.name)) {
            let obligation = match self.read_nodes.contains(&node) {
                true => Obligation::Evaluated,
                false => {
                    let draft = missing("the node answers generated reads", "it answered none".to_owned());
                    Obligation::unchecked(draft.on_node(node))
                }
            };
            list.push((Some(node), obligation));
        }
        let has_inputs = !list.is_empty();
        has_inputs.then(|| Obligations::new(INPUTS, list)).into_iter().collect()
    }
}
