//! `max-stall`: while a quorum is online, the chain keeps committing blocks.
//!
//! A stall needs proof, because a validator that trialnet cannot reach may still vote. If too few validators respond to
//! decide it, the obligation is unchecked.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::duration::format_duration;
use trialnet_model::record::Record;
use trialnet_model::{Invariant, Ms};

use crate::check::{Check, CheckId};
use crate::checks::responses::each_polled_node;
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger, Subject};
use crate::obligations::{Obligation, Obligations, whole_network};
use crate::view::View;
use crate::view::nodes::polls::MAX_GAP;

const MAX_STALL: CheckId = CheckId::Invariant(Invariant::MaxStall);

/// The timer runs from the last block, or from the moment that a quorum was back and had synced. On a chain
/// without empty blocks, it runs only while a transaction is pending, or after the interval between empty blocks.
#[derive(Clone, Debug, Default)]
pub(super) struct Stall {
    /// When the wait for the next block began or will begin; `None` while the chain may halt or stay idle.
    began: Option<Ms>,
    /// The largest limit that has applied during the current wait. Delayed links raise the limit.
    limit: Ms,
    /// The start and the end of each wait that exceeded the limit while too few validators responded to prove a stall.
    unproven: BTreeMap<Ms, Ms>,
    /// The longest wait so far, and its limit.
    longest: (Ms, Ms),
}

impl Check for Stall {
    fn observe(&mut self, view: &View, _: &Record, ledger: &mut Ledger) {
        if let Some(ready) = view.run.ready() {
            let evaluation = self.evaluate(view, ready, ledger);
            ledger.record(view, MAX_STALL, None, evaluation);
        }
    }

    fn deadlines(&self, view: &View, ledger: &Ledger) -> Vec<Ms> {
        if !view.run.is_disabled(Invariant::MaxStall)
            && let Some(began) = self.began
            && let Some(from) = ledger.timeout_start(MAX_STALL, None, began)
        {
            return vec![from + self.limit];
        }
        Vec::new()
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let (longest, limit) = self.longest;
        let limit = limit.max(view.run.plan().invariants.max_stall);
        let extent = format!("longest {} of {limit}", format_duration(longest));
        vec![Obligations::continuous(MAX_STALL, self.list_obligations(view)).with_extent(extent)]
    }
}

impl Stall {
    fn evaluate(&mut self, view: &View, ready: Ms, ledger: &Ledger) -> Evaluation {
        if let Some(began) = self.began {
            self.longest = self.longest.max((view.run.now().since(began), self.limit));
        }
        let live_since = view.quorum.liveness().live_since;
        let began = live_since.and_then(|live| view.blocks_due_from(live.max(ready).max(view.chain.progressed())));
        // A new wait does not inherit the limit of the last one.
        if began != self.began {
            self.began = began;
            self.limit = Ms(0);
        }
        self.limit = self.limit.max(view.quorum.stall_limit(&view.run));

        let Some(began) = began else {
            return match live_since {
                Some(_) => Evaluation::Fine,
                None => Evaluation::Exempt(view.exemptions().explain_halt()),
            };
        };
        let Some(from) = ledger.timeout_start(MAX_STALL, None, began) else {
            return Evaluation::StillViolated;
        };
        // This runs for every record, so the cheap test comes first.
        if view.run.now().since(from) <= self.limit {
            return Evaluation::Fine;
        }
        let Some((from, until)) = self.prove_stall(view, from) else {
            return Evaluation::Fine;
        };
        let height = view.chain.quorum_height();
        let observed = format!(
            "quorum height stayed at {height} for {}; {}",
            format_duration(until.since(from)),
            view.nodes.describe_heights()
        );
        let expected = format!("the quorum height grows within {}", self.limit);
        let draft = DraftFinding::new(FindingCode::LivenessStall, from, expected, observed);
        draft.at_height(height).after_timeout(self.limit).into()
    }

    /// Returns the start and the end of a stall since `from` that provably exceeds the limit. A wait that the nodes
    /// neither prove nor refute is stored as missing evidence.
    fn prove_stall(&mut self, view: &View, from: Ms) -> Option<(Ms, Ms)> {
        let chain = &view.chain;
        // An unreachable node may have completed a quorum for the blocks that only some of the others have. The chain
        // has stalled all the same if those have gained no block since.
        let ahead = view
            .nodes
            .iter()
            .filter(|node| node.polls().max_height() > chain.quorum_height());
        let last_gain = ahead.map(|node| node.polls().grew()).fold(from, Ms::max);
        let stall = self
            .confirm_stall(view, chain.quorum_height(), from)
            .or_else(|| self.confirm_stall(view, chain.max_height(), last_gain));
        // A proof or a new block appears only in the next poll, which is due within `MAX_GAP`.
        let is_overdue = view.run.now().since(last_gain) > self.limit + MAX_GAP;
        if stall.is_some() {
            self.unproven.remove(&last_gain);
        } else if is_overdue {
            self.unproven.insert(last_gain, view.run.now());
        }
        stall
    }

    /// Returns the period since `from` in which the chain was observed to stay at `height`, if it exceeds the limit.
    fn confirm_stall(&self, view: &View, height: u64, from: Ms) -> Option<(Ms, Ms)> {
        let until = view
            .chain
            .height_confirmed_until(&view.run, &view.nodes, &view.quorum, height)?;
        if until.since(from) <= self.limit {
            return None;
        }
        Some((from, until))
    }

    /// Returns the gaps in the polls of the nodes or, if there are none, the obligation of the network.
    fn list_obligations(&self, view: &View) -> Vec<(Subject, Obligation)> {
        let mut gaps = each_polled_node(view);
        gaps.retain(|(_, obligation)| matches!(obligation, Obligation::Unchecked(_)));
        if !gaps.is_empty() {
            return gaps;
        }
        let mut missing = Vec::new();
        if let Some((from, until)) = self.unproven.first_key_value() {
            let expected = "a new block within `max_stall`, or responses that prove a stall";
            let duration = format_duration(until.since(*from));
            let observed = format!("no node reported a new block for {duration}, and too few validators responded");
            missing.push(DraftFinding::new(FindingCode::EvidenceGap, *from, expected, observed));
        }
        whole_network(missing)
    }
}
