//! `height-regression`: a node's height never decreases, unless its data was removed. Nor does its finalized height
//! while its process runs.

use std::collections::BTreeMap;

use trialnet_model::Invariant;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Record, RpcFailure, Sample};

use crate::check::Check;
use crate::checks::responses::polled_throughout;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::Proof;
use crate::view::View;

#[derive(Clone, Debug, Default)]
pub(super) struct HeightRegression {
    /// The highest finalized height of each node since it may last have restarted. A node need not store this height.
    finalized: BTreeMap<usize, u64>,
}

impl HeightRegression {
    fn check_finalized(&mut self, view: &View, i: usize, sample: &Sample, findings: &mut Findings) {
        // The client also reports 0 if the response has no finalized block.
        let Some(finalized @ 1..) = sample.finalized else {
            return;
        };
        let highest = self.finalized.entry(i).or_default();
        if finalized >= *highest || view.symptoms().is_restart_excused(i) {
            *highest = finalized;
            return;
        }
        let expected = format!("a finalized height of {highest} or more, as this node reported before");
        let observed = format!("finalized height {finalized}");
        let draft = DraftFinding::new(FindingCode::SafetyHeightRegression, sample.sent, expected, observed);
        findings.add(view, draft.on_node(i).at_height(finalized));
    }
}

impl Check for HeightRegression {
    fn observe(&mut self, view: &View, record: &Record, findings: &mut Findings) {
        if view.chain.net.consensus.builds_without_quorum() {
            return;
        }
        let may_have_restarted = match record {
            Record::Node { .. } => true,
            // The record of a restart may follow the first response of the new process.
            Record::RpcFailure { cause, .. } => *cause != RpcFailure::InvalidResponse,
            _ => false,
        };
        if let Some(i) = view.nodes.observed_node(record).filter(|_| may_have_restarted) {
            self.finalized.remove(&i);
        }
        let Some((i, sample)) = view.new_sample() else { return };
        let node = &view.nodes[i];
        let floor = node.floor;
        let least = floor.saturating_sub(view.chain.net.consensus.max_height_decrease(view.chain.finality_depth));
        let least = least.min(node.finalized.unwrap_or(u64::MAX));
        if sample.height >= least || sample.sent < node.wiped {
            return self.check_finalized(view, i, sample, findings);
        }
        let before = if least == floor {
            "as this node reported before".to_owned()
        } else {
            format!("because this node reported {floor} before and only non-final blocks may be dropped")
        };
        let expected = format!("a height of {least} or more, {before}");
        let observed = format!("height {}", sample.height);
        let draft = DraftFinding::new(FindingCode::SafetyHeightRegression, sample.sent, expected, observed);
        findings.add(view, draft.on_node(i).at_height(sample.height));
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        // The node must then get the same blocks again, which `hash-change` checks.
        if view.chain.net.consensus.builds_without_quorum() {
            return vec![Proof::waived(
                Invariant::HeightRegression,
                "a proof-of-stake node may lose blocks in a crash",
            )];
        }
        vec![Proof::of(Invariant::HeightRegression, polled_throughout(view))]
    }
}
