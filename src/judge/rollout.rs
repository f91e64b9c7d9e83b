//! Checks that a rollout never makes more nodes unavailable than its step allows.

use trialnet_model::Ms;
use trialnet_model::record::RpcFailure;

use crate::findings::DraftFinding;
use crate::{Judge, format_duration, join_list};

/// How long nodes must fail their polls together to count as unavailable at the same time. Trialnet may reach a new pod
/// slightly later than the controller sees it become ready.
const MIN_OVERLAP: Ms = Ms(1000);

impl Judge {
    /// Reports each rollout whose nodes exceed its `max_unavailable`. Nodes that another fault targets do not count.
    pub(crate) fn check_rollouts(&mut self) {
        for at in 0..self.faults.len() {
            let tracked = &self.faults[at];
            let Some(limit) = tracked.fault.max_unavailable.filter(|_| tracked.is_declared()) else {
                continue;
            };
            let Some((nodes, since, until)) = self.find_overlap(at, limit + 1) else {
                continue;
            };
            let names = join_list(nodes.iter().map(|i| self.nodes[*i].name.clone()));
            let expected = format!("at most {limit} of the rollout's nodes are unavailable at the same time");
            let observed = format!("{names} did not respond for {}", format_duration(until.since(since)));
            let (step, draft) = (
                tracked.step,
                DraftFinding::new("expect/max-unavailable", since, expected, &observed),
            );
            self.add_finding(draft.in_step(step));
            if let Some(step) = step {
                self.steps[step].failed = Some(observed);
            }
            // The chain is not to blame if it loses its quorum now.
            self.faults[at].fault.max_unavailable = None;
            self.views_stale = true;
        }
    }

    /// If the fault at index `at` is a rollout of a version, records that its nodes run that version now.
    pub(crate) fn apply_rollout_version(&mut self, at: usize) {
        let tracked = &self.faults[at];
        let change = tracked.step.and_then(|step| self.plan.steps[step].change.as_ref());
        let change = change.filter(|change| change.expect_version.is_some());
        if let Some(group) = change.and_then(|change| change.group.as_ref()) {
            for i in &tracked.targets {
                self.nodes[*i].version.clone_from(&group.version);
            }
            self.update_mixed_periods();
        }
    }

    /// Returns at least `count` targets of the fault at index `at` that have all been unavailable for [`MIN_OVERLAP`],
    /// with the start and the end of that period.
    fn find_overlap(&self, at: usize, count: usize) -> Option<(Vec<usize>, Ms, Ms)> {
        let tracked = &self.faults[at];
        let has_other_fault = |i: usize| {
            let mut others = self.faults.iter().enumerate().filter(|(other, _)| *other != at);
            others.any(|(_, other)| {
                // A node that has responded since a fault was reverted is no longer down because of that fault.
                let is_active = other.revert_verified.is_none() && other.may_be_in_effect(self.now);
                other.impact.explains_rpc_failure && is_active && other.applies_to(i)
            })
        };
        let outage = |i: &usize| {
            let streak = self.nodes[*i].rpc_failure.as_ref()?;
            // On an overloaded host, the polls of a healthy node time out too.
            let is_starved =
                streak.cause == RpcFailure::Timeout && self.describe_starvation(streak.since, MIN_OVERLAP).is_some();
            let counts = !streak.cause.is_infrastructure() && !is_starved && !has_other_fault(*i);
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
}
