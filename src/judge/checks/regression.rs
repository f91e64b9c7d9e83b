//! `height-regression`: a node's height never decreases, unless its data was removed. Nor does its finalized height
//! while its process runs.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::plan::command::Place;
use trialnet_model::record::{Record, RpcFailure, Sample};
use trialnet_model::{Action, Invariant};

use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::nodes::NodeId;

const HEIGHT_REGRESSION: CheckId = CheckId::Invariant(Invariant::HeightRegression);

#[derive(Clone, Debug, Default)]
pub(super) struct HeightRegression {
    /// The highest finalized height of each node since it may last have restarted. A node need not store this height.
    finalized: BTreeMap<NodeId, u64>,
}

impl Check for HeightRegression {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        if view.chain.net().consensus.builds_without_quorum() {
            return;
        }
        let may_have_restarted = match record {
            Record::Node { .. } => true,
            // The record of a restart may follow the first response of the new process.
            Record::RpcFailure { cause, .. } => *cause != RpcFailure::InvalidResponse,
            _ => false,
        };
        if may_have_restarted && let Some(node) = view.nodes.observed_node(record) {
            self.finalized.remove(&node);
        }
        ledger.evaluate_poll(view, HEIGHT_REGRESSION, record, |node, sample, _| {
            match find_regression(view, node, sample).or_else(|| self.find_finality_regression(view, node, sample)) {
                Some(draft) => draft.on_node(node).into(),
                // The node may drop the blocks that it has gained since the separation.
                None => (view.exemptions().of_separation()).map_or(Evaluation::Fine, Evaluation::Exempt),
            }
        });
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        // The node must then get the same blocks again, which `hash-change` checks.
        if view.chain.net().consensus.builds_without_quorum() {
            let reason = "a proof-of-stake node may lose blocks in a crash";
            return vec![Obligations::waived(HEIGHT_REGRESSION, reason)];
        }
        vec![Obligations::continuous(HEIGHT_REGRESSION, each_polled_node(view))]
    }
}

impl HeightRegression {
    fn find_finality_regression(&mut self, view: &View, node: NodeId, sample: &Sample) -> Option<DraftFinding> {
        // The client also reports 0 if the response has no finalized block.
        let finalized = sample.finalized.filter(|finalized| *finalized > 0)?;
        let highest = self.finalized.entry(node).or_default();
        if finalized >= *highest || view.exemptions().of_restart(node).is_some() {
            *highest = finalized;
            return None;
        }
        let expected = format!("a finalized height of {highest} or more, as this node reported before");
        let observed = format!("finalized height {finalized}");
        Some(
            DraftFinding::new(FindingCode::SafetyHeightRegression, sample.sent, expected, observed)
                .at_height(finalized),
        )
    }
}

fn find_regression(view: &View, node_id: NodeId, sample: &Sample) -> Option<DraftFinding> {
    let node = &view.nodes[node_id];
    let floor = node.data().floor();
    let least = view.least_height(node_id);
    // A poll from before a wipe is about data that is gone.
    if sample.height >= least || sample.sent < node.data().wiped() {
        return None;
    }
    if view.find_lost_directory().is_some() {
        let expected = format!("the node keeps its {floor} blocks when its container is replaced");
        let observed = format!(
            "it has restarted at height {}; check that its data directory is on a persistent volume",
            sample.height
        );
        return Some(DraftFinding::new(
            FindingCode::DeployNoVolume,
            sample.sent,
            expected,
            observed,
        ));
    }
    let before = if least == floor {
        "as this node reported before".to_owned()
    } else {
        format!("because this node reported {floor} before and only non-final blocks may be dropped")
    };
    let mut expected = format!("a height of {least} or more, {before}");
    if let Some(step) = find_command_while_down(view, node_id) {
        expected = format!(
            "{expected} (if step {} rolls it back, add `changes_data = true`)",
            step + 1
        );
    }
    let observed = format!("height {}", sample.height);
    Some(
        DraftFinding::new(FindingCode::SafetyHeightRegression, sample.sent, expected, observed)
            .at_height(sample.height),
    )
}

/// Returns the last `run` step that began in `node` between its last block and the latest start of its process.
fn find_command_while_down(view: &View, node: NodeId) -> Option<usize> {
    let track = &view.nodes[node];
    let down = track.polls().grew()..=track.process().started_at();
    view.run.plan().steps.iter().rposition(|step| {
        let Action::Run(run) = &step.action else { return false };
        let is_in_node = matches!(&run.place, Place::Node { node, .. } if node == track.name());
        is_in_node
            && view.steps[step.index]
                .began()
                .is_some_and(|began| down.contains(&began))
    })
}
