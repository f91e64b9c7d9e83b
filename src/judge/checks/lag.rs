//! `max-lag`: no node without a fault stays more than `max_lag` blocks behind the quorum.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::{Invariant, Ms};

use crate::check::Check;
use crate::checks::responses::polled_throughout;
use crate::findings::{DraftFinding, Findings, Symptom};
use crate::obligations::Proof;
use crate::view::View;

/// A node is reported as lagging once it exceeds `max_lag` in this many consecutive polls.
const LAG_SAMPLES: u32 = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// For each node that exceeds `max_lag`: in how many consecutive polls, and when the first of them was sent.
    behind: BTreeMap<usize, (u32, Ms)>,
    /// For each node that is far behind the highest one: when it last responded, and the assumed quorum height then.
    assumed_heights: BTreeMap<usize, (Ms, u64)>,
}

impl Check for Lag {
    fn observe(&mut self, view: &View, _: &Record, findings: &mut Findings) {
        let Some((i, sample)) = view.new_sample() else { return };
        let max = view.run.plan.invariants.max_lag;
        let distance_to = |height| view.chain.blocks_behind(&view.run, height, sample.height);
        // Blocks that were committed after the request do not count, so that a slow response is not lag.
        let assumed = self.assumed_heights.remove(&i).filter(|(at, _)| *at <= sample.sent);
        let behind_assumed = assumed.map_or(0, |(_, height)| distance_to(height));
        let behind = view.chain.lag(&view.run, sample).max(behind_assumed);
        if distance_to(view.chain.heights.max) > max {
            let assumed = view.chain.assumed_quorum_height(&view.nodes, &view.quorum);
            self.assumed_heights.insert(i, (view.run.now, assumed));
        }
        let is_judged = view.run.ready.is_some_and(|ready| sample.sent >= ready);
        if !is_judged || behind <= max || view.symptoms().is_lag_excused(i) {
            self.behind.remove(&i);
            return;
        }
        let streak = self.behind.entry(i).or_insert((0, sample.sent));
        if view.nodes[i].gap > Some(streak.1) {
            *streak = (0, sample.sent);
        }
        streak.0 += 1;
        let (LAG_SAMPLES, since) = *streak else { return };
        let expected = format!("at most {max} blocks behind the quorum");
        let observed = format!(
            "{behind} blocks behind in {LAG_SAMPLES} consecutive polls; {}",
            view.nodes.describe_heights()
        );
        // The node began to fall behind before that was observed.
        let timeout = view.run.plan.invariants.max_stall;
        let symptom = Symptom::MissedDeadline {
            since: since.since(timeout),
            timeout,
        };
        let draft = DraftFinding::new(FindingCode::LivenessLag, since, expected, observed).with_symptom(symptom);
        if findings.add(view, draft.on_node(i).at_height(sample.height)).is_some() {
            // The lag may outlast its excuse.
            self.behind.remove(&i);
        }
    }

    fn proofs(&self, view: &View) -> Vec<Proof> {
        vec![Proof::of(Invariant::MaxLag, polled_throughout(view))]
    }
}
