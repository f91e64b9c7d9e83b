//! `minority`: nodes that are certainly cut off from a quorum commit no blocks.

use std::collections::BTreeSet;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::{Invariant, Ms};

use crate::check::Check;
use crate::checks::responses::polled_throughout;
use crate::effects::in_flight_blocks;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::Proof;
use crate::view::View;

#[derive(Clone, Debug, Default)]
pub(super) struct Minority {
    /// The start of the last cut under which the chain grew, and the node that grew first.
    first: Option<(Ms, usize)>,
    /// The indices of the steps that have overruled the quorum calculation.
    overruled_by: BTreeSet<usize>,
}

impl Check for Minority {
    fn observe(&mut self, view: &View, _: &Record, findings: &mut Findings) {
        if !view.quorum.safety.declared_quorums.is_empty() {
            self.overruled_by.extend(view.quorum.safety.overruled_by);
        }
        let (Some((i, sample)), Some(cut)) = (view.new_sample(), &view.quorum.safety.cut) else {
            return;
        };
        // The votes that were cast before the cut can finalize the blocks up to its base, but no later one.
        let height = match view.chain.net.consensus.builds_without_quorum() {
            true => sample.finalized.unwrap_or(0),
            false => sample.height,
        };
        if !view.quorum.safety.lacks_quorum[i] || height <= cut.base.saturating_add(in_flight_blocks(&view.chain.net)) {
            return;
        }
        // Further growth under the same cut has the same cause, and counts as a repetition.
        self.first.take_if(|(from, _)| *from != cut.from);
        let (_, first) = *self.first.get_or_insert((cut.from, i));
        let draft = growth_draft(view, first, height, cut.base, sample.sent);
        let earlier = findings
            .drafts()
            .find(|other| other.code == draft.code && other.node == draft.node);
        let step = earlier.and_then(|earlier| earlier.step);
        findings.add(view, draft.in_step(step));
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        vec![Proof::of(Invariant::Minority, polled_throughout(view)).waived_for(view, &self.overruled_by)]
    }
}

/// Builds the finding for a node that committed blocks although it was cut off from a quorum.
pub(crate) fn growth_draft(view: &View, i: usize, height: u64, base: u64, sent: Ms) -> DraftFinding {
    let limit = base.saturating_add(in_flight_blocks(&view.chain.net));
    let (code, reason) = if view.quorum.safety.halted {
        (
            FindingCode::SafetyGrewWithoutQuorum,
            "no connected group of nodes has a quorum",
        )
    } else {
        (FindingCode::SafetyMinorityGrowth, "the node is cut off from a quorum")
    };
    let what = match view.chain.net.consensus.builds_without_quorum() {
        true => "finalized height",
        false => "height",
    };
    let expected = format!("no {what} above {limit} while {reason}: the chain was at {base} when quorum was lost");
    let observed = format!("{what} {height}; {}", view.nodes.describe_heights());
    let mut draft = DraftFinding::new(code, sent, expected, observed);
    draft.depends_on.clone_from(&view.quorum.safety.set);
    draft.on_node(i).at_height(height)
}
