//! A rollout never makes more nodes unavailable than its step allows.

use trialnet_model::Ms;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Record, RpcFailure};

use crate::check::Check;
use crate::findings::{DraftFinding, Findings};
use crate::obligations::Proof;
use crate::text::{format_duration, join_list};
use crate::view::View;
use crate::view::change::Change;

/// How long nodes must fail their polls together to count as unavailable at the same time. Trialnet may reach a new pod
/// slightly later than the controller sees it become ready.
const MIN_OVERLAP: Ms = Ms(1000);

#[derive(Clone, Debug)]
pub(super) struct Rollouts;

impl Check for Rollouts {
    /// Reports each rollout whose nodes exceed its `max_unavailable`. Nodes that another fault targets do not count.
    fn observe(&mut self, view: &View, _: &Record, findings: &mut Findings) {
        if !matches!(view.change, Some(Change::PollFailed(_))) {
            return;
        }
        for (at, tracked) in view.faults.iter().enumerate() {
            let Some(limit) = tracked.fault.max_unavailable.filter(|_| tracked.is_declared()) else {
                continue;
            };
            let Some((nodes, since, until)) = find_overlap(view, at, limit + 1) else {
                continue;
            };
            let names = join_list(view.run.plan.node_names(&nodes));
            let expected = format!("at most {limit} of the rollout's nodes are unavailable at the same time");
            let observed = format!("{names} did not respond for {}", format_duration(until.since(since)));
            let mut draft =
                DraftFinding::new(FindingCode::ExpectMaxUnavailable, since, expected, observed).in_step(tracked.step);
            // On an overloaded host, the polls of a healthy node time out too.
            let streaks = nodes.iter().filter_map(|i| view.nodes[*i].rpc_failure.as_ref());
            if streaks.filter(|streak| streak.cause != RpcFailure::Timeout).count() <= limit {
                draft = draft.after_timeout(MIN_OVERLAP);
            }
            findings.add(view, draft);
        }
    }

    /// The evidence is that of `rpc`, and a violation fails `steps`.
    fn proofs(&self, _: &View) -> Vec<Proof> {
        Vec::new()
    }
}

/// Returns at least `count` targets of the fault at index `at` that have all been unavailable for [`MIN_OVERLAP`],
/// with the start and the end of that period.
fn find_overlap(view: &View, at: usize, count: usize) -> Option<(Vec<usize>, Ms, Ms)> {
    let tracked = &view.faults[at];
    let has_other_fault = |i: usize| {
        let mut others = view.faults.iter().enumerate().filter(|(other, _)| *other != at);
        others.any(|(_, other)| {
            // A node that has responded since a fault was reverted is no longer down because of that fault.
            let is_active = other.revert_verified.is_none() && other.may_be_in_effect(view.run.now);
            other.impact.explains_rpc_failure && is_active && other.applies_to(i)
        })
    };
    let outage = |i: &usize| {
        let streak = view.nodes[*i].rpc_failure.as_ref()?;

        let counts = !streak.cause.is_infrastructure() && !has_other_fault(*i);
        counts.then_some((*i, streak.first_seen.max(tracked.planned?), streak.last))
    };
    let outages: Vec<(usize, Ms, Ms)> = tracked.targets.iter().filter_map(outage).collect();
    outages.iter().find_map(|&(_, since, _)| {
        let covering = (outages.iter()).filter(|(_, from, to)| *from <= since && *to >= since + MIN_OVERLAP);
        let (nodes, ends): (Vec<usize>, Vec<Ms>) = covering.map(|(i, _, to)| (*i, *to)).unzip();
        let until = ends.into_iter().min()?;
        (nodes.len() >= count).then_some((nodes, since, until))
    })
}
