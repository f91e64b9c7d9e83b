//! `minority`: nodes that are certainly cut off from a quorum commit no blocks.

use trialnet_model::record::{Record, Sample};
use trialnet_model::{Invariant, Ms};

use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::effects::in_flight_blocks;
use crate::expect::halts::growth_draft;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::exemptions::Exemption;
use crate::view::nodes::NodeId;

const MINORITY: CheckId = CheckId::Invariant(Invariant::Minority);

#[derive(Clone, Debug, Default)]
pub(super) struct Minority {
    /// The start of the last baseline above which the chain grew, and the node that grew first.
    first: Option<(Ms, NodeId)>,
}

impl Check for Minority {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        ledger.evaluate_poll(view, MINORITY, record, |node, sample, ledger| {
            self.evaluate(view, node, sample, ledger)
        });
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        vec![Obligations::continuous(MINORITY, each_polled_node(view))]
    }
}

impl Minority {
    fn evaluate(&mut self, view: &View, node: NodeId, sample: &Sample, ledger: &Ledger) -> Evaluation {
        let safety = view.quorum.safety();
        let baseline = match &safety.halt_baseline {
            Some(baseline) if safety.minority.contains(&node) => baseline,
            // The node may lack a quorum by the calculation, but a step has declared that it has one.
            _ if let Some(step) = safety.overruled_by
                && !safety.declared_quorums.is_empty() =>
            {
                return Evaluation::Exempt(Exemption::Overruled(step));
            }
            _ => return Evaluation::Fine,
        };
        // The votes that were cast before the quorum was lost can finalize the blocks up to the baseline, but no later
        // one.
        let height = if view.chain.net().consensus.builds_without_quorum() {
            sample.finalized.unwrap_or(0)
        } else {
            sample.height
        };
        if height <= baseline.base.saturating_add(in_flight_blocks(view.chain.net())) {
            return Evaluation::Fine;
        }
        // Further growth above the same baseline has the same cause, and counts as a repetition.
        let first = match self.first {
            Some((from, first)) if from == baseline.from => first,
            _ => node,
        };
        self.first = Some((baseline.from, first));
        let draft = growth_draft(view, first, height, baseline.base, sample.sent);
        // An `expect.halt` may have claimed the earlier finding. A repetition must have the same step.
        let earlier = ledger
            .findings()
            .drafts()
            .find(|other| other.code == draft.code && other.node == draft.node);
        draft.in_step(earlier.and_then(|earlier| earlier.step)).into()
    }
}
