//! `max-stall` and `max-finality-stall`: while a quorum is online, the chain keeps committing and finalizing blocks.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::{Invariant, Ms};

use crate::check::Check;
use crate::checks::responses::polled_throughout;
use crate::findings::{DraftFinding, FailureTimer, Findings};
use crate::obligations::{Proof, State, Subject};
use crate::text::format_duration;
use crate::view::View;
use crate::view::nodes::MAX_GAP;

/// The timer runs from the last block, or from the moment that a quorum was back and had synced.
#[derive(Clone, Debug, Default)]
pub(super) struct Stall {
    timer: FailureTimer,
    /// The indices of the steps that have overruled the quorum calculation.
    overruled_by: BTreeSet<usize>,
    /// When the current wait for a block began; `None` while the chain may halt.
    began: Option<Ms>,
    /// The largest limit that has applied during the current wait. Delayed links raise the limit.
    limit: Ms,
    /// The start and the end of each wait that exceeded the limit while too few validators responded to prove a stall.
    unproven: BTreeMap<Ms, Ms>,
    /// The longest wait so far, and its limit.
    longest: (Ms, Ms),
    /// For how long the chain was allowed to halt, and the indices of the faults that were active then.
    excused: (Ms, BTreeSet<usize>),
    /// The time of the previous record since the network became ready.
    previous: Option<Ms>,
}

impl Check for Stall {
    fn observe(&mut self, view: &View, _: &Record, findings: &mut Findings) {
        let Some(ready) = view.run.ready else { return };
        self.measure(view);
        let heights = &view.chain.heights;
        let progressed = heights
            .quorum_grew
            .max(heights.synced)
            .max(heights.grew_during_catch_up);
        let began = view
            .quorum
            .liveness
            .live_since
            .map(|since| since.max(ready).max(progressed));
        if began != self.began {
            self.began = began;
            self.limit = Ms(0);
        }
        self.limit = self.limit.max(view.quorum.stall_limit(&view.run));

        // This runs for every record, so the cheap test comes first. Only time in which nodes were observed counts.
        let Some(from) = self.start().filter(|from| view.run.now.since(*from) > self.limit) else {
            return;
        };
        let Some((from, until)) = self.prove_stall(view, from) else {
            return;
        };
        let duration = format_duration(until.since(from));
        let observed = format!(
            "quorum height stayed at {} for {duration}; {}",
            heights.quorum,
            view.nodes.describe_heights()
        );
        let expected = format!("the quorum height grows within {}", self.limit);
        let draft = DraftFinding::new(FindingCode::LivenessStall, from, expected, observed);
        self.timer.report(
            view,
            findings,
            draft.at_height(heights.quorum).after_timeout(self.limit),
        );
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        let from = self.start().filter(|_| !view.run.is_disabled(Invariant::MaxStall));
        Vec::from_iter(from.map(|from| from + self.limit))
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        let (longest, limit) = self.longest;
        let mut extent = format!(
            "longest {} of {}",
            format_duration(longest),
            limit.max(view.run.plan.invariants.max_stall)
        );
        let (excused, faults) = &self.excused;
        if !faults.is_empty() {
            let ids = Vec::from_iter(faults.iter().map(|at| format!("`{}`", view.faults[*at].fault.id)));
            extent = format!(
                "{extent}; {} excused by {}",
                format_duration(*excused),
                trialnet_model::list(&ids, 3)
            );
        }
        let proof = Proof::of(Invariant::MaxStall, self.list_obligations(view));
        vec![proof.with_extent(extent).waived_for(view, &self.overruled_by)]
    }
}

impl Stall {
    fn start(&self) -> Option<Ms> {
        self.timer.start(self.began?)
    }

    /// Returns the start and the end of a stall since `from` that provably exceeds the limit. A wait that the nodes
    /// neither prove nor refute is stored as missing evidence.
    fn prove_stall(&mut self, view: &View, from: Ms) -> Option<(Ms, Ms)> {
        let chain = &view.chain;
        let prove = |height: u64, from: Ms| {
            let until = chain.height_confirmed_until(&view.run, &view.nodes, &view.quorum, height)?;
            (until.since(from) > self.limit).then_some((from, until))
        };
        // An unreachable node may have completed a quorum for the blocks that only some of the others have. The chain
        // has stalled all the same if those have gained no block since.
        let ahead = view.nodes.iter().filter(|node| node.max_height > chain.heights.quorum);
        let last_gain = ahead.map(|node| node.grew).fold(from, Ms::max);
        let stall = prove(chain.heights.quorum, from).or_else(|| prove(chain.heights.max, last_gain));
        // A proof or a new block appears only in the next poll, which is due within `MAX_GAP`.
        let is_overdue = view.run.now.since(last_gain) > self.limit + MAX_GAP;
        if stall.is_some() {
            self.unproven.remove(&last_gain);
        } else if is_overdue {
            self.unproven.insert(last_gain, view.run.now);
        }
        stall
    }

    /// Returns the obligations of the nodes and, if all of these are met, that of the first unproven wait.
    fn list_obligations(&self, view: &View) -> Vec<(Subject, State)> {
        let mut obligations = polled_throughout(view);
        let has_gap = obligations
            .iter()
            .any(|(_, state)| matches!(state, State::Unchecked(_)));
        if !has_gap && let Some((from, until)) = self.unproven.first_key_value() {
            let expected = "a new block within `max_stall`, or responses that prove a stall";
            let duration = format_duration(until.since(*from));
            let observed = format!("no node reported a new block for {duration}, and too few validators responded");
            let draft = DraftFinding::new(FindingCode::EvidenceGap, *from, expected, observed);
            obligations.push((None, State::unchecked(draft)));
        }
        obligations
    }

    /// Adds the time since the previous record to the figures of the summary.
    fn measure(&mut self, view: &View) {
        let elapsed = view
            .run
            .now
            .since(self.previous.replace(view.run.now).unwrap_or(view.run.now));
        match self.began {
            Some(began) => self.longest = self.longest.max((view.run.now.since(began), self.limit)),
            None => self.excused.0 = self.excused.0 + elapsed,
        }
        if view.quorum.liveness.live_since.is_none() {
            self.overruled_by.extend(view.quorum.liveness.overruled_by);
            let may_halt = |at: &&usize| view.faults[**at].is_declared() && !view.faults[**at].impact.only_degrades();
            self.excused.1.extend(view.quorum.liveness.set.iter().filter(may_halt));
        }
    }
}

/// The evidence of a stall is a response of any node that is connected to the quorum.
#[derive(Clone, Debug, Default)]
pub(super) struct FinalityStall {
    timer: FailureTimer,
    /// The indices of the steps that have overruled the quorum calculation.
    overruled_by: BTreeSet<usize>,
}

impl Check for FinalityStall {
    fn observe(&mut self, view: &View, _: &Record, findings: &mut Findings) {
        self.overruled_by.extend(view.quorum.liveness.overruled_by);
        let (Some(limit), Some((i, sample))) = (view.run.plan.invariants.max_finality_stall, view.new_sample()) else {
            return;
        };
        let (Some(ready), Some(since)) = (view.run.ready, view.quorum.liveness.finalizing_since) else {
            return;
        };
        let limit = match view.run.plan.network.epoch() {
            Some(_) => limit,
            None => limit + view.quorum.liveness.delay_allowance,
        };
        let began = ready
            .max(since)
            .max(view.chain.finality.grew)
            .max(view.chain.heights.synced);
        let Some(from) = self.timer.start(began) else {
            return;
        };
        let duration = sample.sent.since(from);
        if duration <= limit || view.symptoms().is_lag_excused(i) {
            return;
        }
        let height = view.chain.finality.height.unwrap_or(0);
        let expected = format!("the finalized height grows within {limit}");
        let observed = format!(
            "finalized height stayed at {height} for {}; {}",
            format_duration(duration),
            view.nodes.describe_heights()
        );
        let draft = DraftFinding::new(FindingCode::LivenessFinality, from, expected, observed);
        self.timer
            .report(view, findings, draft.at_height(height).after_timeout(limit));
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        match view.run.plan.invariants.max_finality_stall {
            Some(_) => {
                vec![
                    Proof::of(Invariant::MaxFinalityStall, polled_throughout(view))
                        .waived_for(view, &self.overruled_by),
                ]
            }
            // `recovery` still requires that the blocks of the steps become final.
            None if view.chain.finality.height.is_some() => {
                vec![Proof::waived(
                    Invariant::MaxFinalityStall,
                    "it has no default, because `max-stall` is disabled",
                )]
            }
            None => Vec::new(),
        }
    }
}
