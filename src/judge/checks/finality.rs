//! `max-finality-stall`: while a quorum is online, the chain keeps finalizing blocks, and so does each node.
//!
//! Finality may need further blocks, so the time in which the chain is idle does not count.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::duration::format_duration;
use trialnet_model::record::{Record, Sample};
use trialnet_model::{Invariant, Ms};

use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::nodes::NodeId;

const MAX_FINALITY_STALL: CheckId = CheckId::Invariant(Invariant::MaxFinalityStall);

#[derive(Clone, Debug, Default)]
pub(super) struct FinalityStall {
    /// When each node was last exempt. Its timeout starts no earlier.
    exempt_until: BTreeMap<NodeId, Ms>,
}

impl Check for FinalityStall {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Some(limit) = view.run.plan().invariants.max_finality_stall else {
            return;
        };
        // Epochs follow the clock, so delayed links do not make them longer.
        let limit = match view.run.plan().network.epoch() {
            Some(_) => limit,
            None => limit + view.quorum.liveness().delay_allowance,
        };
        if let Record::RpcFailure { node, sent, .. } = record
            && let Some(node_id) = view.nodes.id_of(node)
            && view.exemptions().of_rpc(node_id).is_some()
        {
            self.exempt_until.insert(node_id, *sent);
        }
        ledger.evaluate_poll(view, MAX_FINALITY_STALL, record, |node_id, sample, ledger| {
            self.evaluate(view, node_id, sample, limit, ledger)
        });
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        match view.run.plan().invariants.max_finality_stall {
            Some(_) => vec![Obligations::continuous(MAX_FINALITY_STALL, each_polled_node(view))],
            // `recovery` still requires that the blocks of the steps become final.
            None if view.chain.finalized_height().is_some() => {
                let reason = "it has no default, because `max-stall` is disabled";
                vec![Obligations::waived(MAX_FINALITY_STALL, reason)]
            }
            None => {
                let reason = "the nodes report no finalized height";
                vec![Obligations::inapplicable(MAX_FINALITY_STALL, reason)]
            }
        }
    }
}

impl FinalityStall {
    fn evaluate(&mut self, view: &View, node: NodeId, sample: &Sample, limit: Ms, ledger: &Ledger) -> Evaluation {
        let Some(finalizing_since) = view.quorum.liveness().finalizing_since else {
            return Evaluation::Exempt(view.exemptions().explain_halt());
        };
        if let Some(exemption) = view.exemptions().of_lag(node) {
            self.exempt_until.insert(node, sample.sent);
            return Evaluation::Exempt(exemption);
        }
        let due_since = finalizing_since
            .max(view.run.ready().unwrap_or(sample.sent))
            .max(view.chain.synced());
        let polls = view.nodes[node].polls();
        let network_began = due_since.max(view.chain.finalized_grew());
        let (subject, height, began) = if view.busy_time(network_began, sample.sent) > limit {
            // No node finalizes, so the finding names none.
            (None, view.chain.finalized_height(), network_began)
        } else if polls.finalized() >= view.chain.finalized_height() {
            return Evaluation::Fine;
        } else {
            let exempt_until = self.exempt_until.get(&node).copied().unwrap_or_default();
            let began = due_since.max(polls.finalized_grew()).max(exempt_until);
            (Some(node), polls.finalized(), began)
        };
        let Some(from) = ledger.timeout_start(MAX_FINALITY_STALL, subject, began) else {
            return Evaluation::StillViolated;
        };
        let duration = view.busy_time(from, sample.sent);
        if duration <= limit {
            return Evaluation::Fine;
        }
        let height = height.unwrap_or(0);
        let others = match view.chain.finalized_height() {
            Some(highest) if subject.is_some() => format!("another node has finalized {highest}"),
            _ => view.nodes.describe_heights(),
        };
        let expected = format!("the finalized height grows within {limit}");
        let observed = format!(
            "finalized height stayed at {height} for {}; {others}",
            format_duration(duration)
        );
        let draft = DraftFinding::new(FindingCode::LivenessFinality, from, expected, observed);
        draft.on_node(subject).at_height(height).after_timeout(limit).into()
    }
}
