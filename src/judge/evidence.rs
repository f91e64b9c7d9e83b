//! End-of-run checks that enough was observed to justify a pass. Missing evidence makes the run inconclusive.

use trialnet_model::verdict::{Class, Coverage};
use trialnet_model::{Action, FaultDuration, Invariant, Ms};

use crate::findings::DraftFinding;
use crate::nodes::NodeTrack;
use crate::steps::StepTrack;
use crate::{Judge, MAX_GAP, StepOutcome, format_duration};

/// The number of blocks from which a run is inconclusive if no node has reported an application state hash. A shorter
/// run may end before the first such poll.
const APP_STATE_MIN_BLOCKS: u64 = 10;

const UNCONFIRMED: &str = "the run ended without the result of the probe";

impl Judge {
    /// Counts the heights whose block hash fewer than two nodes have reported, and returns (count, lowest such height);
    /// `None` if there are none. Only heights that two healthy nodes have reached are considered.
    pub(crate) fn uncompared_heights(&self) -> Option<(u64, u64)> {
        let free = |(i, node): (usize, &NodeTrack)| {
            (node.started && !node.has_infra_error && !self.is_taken_out(i)).then(|| self.final_height_of(i))
        };
        let mut best: Vec<u64> = self.nodes.iter().enumerate().filter_map(free).collect();
        best.sort_unstable_by(|a, b| b.cmp(a));
        let second = best.get(1).copied().unwrap_or(0);
        let uncompared = self.agreement.blocks.uncompared(self.coverage_height()?.min(second));
        uncompared.filter(|_| !self.is_disabled(Invariant::Coverage))
    }

    /// Returns the height up to which block hashes must be compared: the quorum height at the end of the last step. An
    /// aborted run uses the quorum height two seconds before its end, because headers are fetched with a delay.
    fn coverage_height(&self) -> Option<u64> {
        let q = self.settle.coverage_goal.or_else(|| {
            let end = self.run.closed.unwrap_or(self.now);
            self.run.ready?;
            Some(self.heights.quorum_at(Ms(end.0.saturating_sub(2000))))
        });
        q.map(|q| self.final_height(self.limit_to_finalized(q)))
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let goal = self.coverage_height().unwrap_or(0);
        let holes = self.agreement.blocks.uncompared(goal).map_or(0, |(count, _)| count);
        // An aborted run has no goal of its own, and its findings may concern its very last heights.
        let highest = self.settle.coverage_goal.map_or(u64::MAX, |_| goal);
        let compared = self.agreement.blocks.count_compared(..=highest);
        Coverage {
            compared,
            total: compared.saturating_add(holes),
            app_states: self.agreement.states.count_compared(..),
        }
    }

    /// Returns the most severe class among the findings so far, or the best possible verdict if there are none.
    fn worst_class(&self) -> Class {
        let entries = self.findings.entries.iter().map(|entry| self.to_finding(entry).class);
        let conflicts = self.conflict_findings().into_iter().map(|entry| entry.draft.class);
        entries.chain(conflicts).fold(self.best_verdict(), Class::min)
    }

    /// Returns the verdict of a run without findings. A network that did not run all of its steps cannot pass.
    pub(crate) const fn best_verdict(&self) -> Class {
        match self.run.stopped_by {
            Some(_) => Class::Interrupted,
            None => Class::Passed,
        }
    }

    /// Reports missing evidence at the end of observation, unless the run has already failed for a known reason.
    pub(crate) fn check_evidence(&mut self) {
        let is_settling = self.settle.mark.is_some() && !self.settle.judged;
        let awaits_node = || self.unmet_recovery().iter().any(|(i, _)| i.is_some());
        if is_settling && self.worst_class() >= Class::Inconclusive && awaits_node() {
            let expected = "the run waits until recovery after the last step completes or times out";
            let observed = format!("still waiting for {}", self.describe_unsettled());
            let draft = DraftFinding::new("evidence/not-evaluated", self.now, expected, observed);
            self.add_finding(draft);
        }
        let Some(ready) = self.run.ready.filter(|_| self.worst_class() >= Class::Inconclusive) else {
            return;
        };
        let now = self.now;
        if self.nodes.iter().all(|node| node.last.is_none()) {
            let expected = "responses to the status polls";
            let observed = "no node responded to any poll";
            self.add_finding(DraftFinding::new("evidence/no-samples", ready, expected, observed));
            return;
        }
        for i in 0..self.chain_nodes().len() {
            if self.is_rpc_excused(i) || self.is_taken_out(i) {
                continue;
            }
            let polled_at = self.nodes[i].last_polled.unwrap_or(ready);
            if self.nodes[i].last.is_none() {
                let expected = "a response from each started node that no fault targets";
                let draft = DraftFinding::new("evidence/unreachable", ready, expected, "the node never responded");
                self.add_finding(draft.on_node(i));
            } else if now.since(polled_at) > MAX_GAP.max(self.plan.invariants.max_stall) {
                self.report_gap(i, polled_at, now.since(polled_at));
            }
        }
        let met = |track: &StepTrack| matches!(track.decided, Some((_, StepOutcome::Met(_))));
        if self.heights.quorum <= self.run.ready_height && !self.steps.iter().any(met) {
            let heights = self.describe_heights();
            let expected = "at least one expectation is met or one block is committed";
            let observed = format!("no expectation was met and no block was committed; {heights}");
            let draft = DraftFinding::new("evidence/no-progress", ready, expected, observed);
            self.add_finding(draft.at_height(self.heights.quorum));
        }
        self.check_load_commits();
        self.check_app_state_evidence(ready);
        let has_final_block = self.final_height(self.limit_to_finalized(u64::MAX)) > 0;
        if self.chain_nodes().len() > 1 && !has_final_block && !self.is_disabled(Invariant::Coverage) {
            let expected = "a block that two nodes have finalized, so that its hash can be compared";
            let observed = "fewer than two nodes reported a finalized block";
            self.add_finding(DraftFinding::new("evidence/coverage", ready, expected, observed));
        }
        if let Some((count, first)) = self.uncompared_heights() {
            let expected = "the hash of every height from at least two nodes";
            let observed = format!("{count} heights were reported by fewer than two nodes, starting at {first}");
            let draft = DraftFinding::new("evidence/coverage", ready, expected, observed);
            self.add_finding(draft.at_height(first));
        }
    }

    /// Reports a run in which no node returned an application state hash, unless the run was too short. The nodes need
    /// not report the same heights, because some binaries report only their latest state.
    fn check_app_state_evidence(&mut self, ready: Ms) {
        let responded = self.nodes.iter().filter(|node| node.last.is_some()).count();
        let long = self.blocks_behind(self.limit_to_finalized(self.heights.quorum), 0) >= APP_STATE_MIN_BLOCKS
            && self.now.since(ready) >= MAX_GAP;
        if self.is_disabled(Invariant::AppState) || responded < 2 || !long || !self.agreement.states.is_empty() {
            return;
        }
        let expected = "application states from the nodes, for comparison";
        let observed = "no node returned an application state";
        let draft = DraftFinding::new("evidence/app-state", ready, expected, observed);
        self.add_finding(draft.at_height(self.heights.quorum));
    }

    /// Returns the findings for evidence that is missing after the last record.
    pub(crate) fn missing_at_end(&self) -> Vec<DraftFinding> {
        let now = self.now;
        if self.run.ended.is_none() {
            let expected = "records up to the end of the run";
            let observed = format!("the records end {} after the start", format_duration(now));
            return vec![DraftFinding::new("run/incomplete", now, expected, observed)];
        }
        let (worst, mut missing) = (self.worst_class(), Vec::new());
        if worst < Class::Inconclusive {
            return missing;
        }
        let mut add = |code, step: Option<usize>, since, expected: &str, observed: &str| {
            missing.push(DraftFinding::new(code, since, expected, observed).in_step(step));
        };
        if self.run.ready.is_none() {
            let awaited = self.waiting_for_ready().unwrap_or("all nodes to catch up".into());
            let observed = format!("waiting for {awaited}");
            add("evidence/not-ready", None, now, "the network becomes ready", &observed);
        }
        for (step, track) in self.plan.steps.iter().zip(&self.steps) {
            let done = match step.action {
                Action::Expect(_) => track.decided.is_some(),
                Action::Remote(_) => true,
                _ => track.ended.is_some(),
            };
            if !done {
                let expected = format!("step {} ({}) completes", step.index + 1, self.step_title(step));
                let (since, observed) = match track.began {
                    Some(at) => (at, "the step did not finish"),
                    None => (now, "the step never started"),
                };
                add("evidence/not-evaluated", Some(step.index), since, &expected, observed);
            }
        }
        for tracked in self.faults.iter().filter(|tracked| !tracked.has_failed()) {
            let (id, step) = (&tracked.fault.id, tracked.step);
            if let (Some(planned), None) = (tracked.planned, tracked.verified)
                && tracked.fault.duration != FaultDuration::Immediate
            {
                let expected = format!("a probe confirms the effect of \"{id}\"");
                add("evidence/fault-unverified", step, planned, &expected, UNCONFIRMED);
            }
            let step_ended = |step: usize| self.steps[step].ended.is_some();
            if tracked.is_pending_repeat() && tracked.planned.is_none() && step.is_some_and(step_ended) {
                let expected = format!("\"{id}\" starts at its scheduled time");
                add(
                    "evidence/not-evaluated",
                    step,
                    now,
                    &expected,
                    "the fault was never injected",
                );
            }
            let ended = tracked.reverted.or(tracked.verified.filter(|_| !tracked.may_persist()));
            if let (Some(reverted), None) = (ended, tracked.revert_verified) {
                let expected = format!("a probe confirms the revert of \"{id}\"");
                add("evidence/revert-unverified", step, reverted, &expected, UNCONFIRMED);
            }
        }
        missing.extend(self.missing_chaos_evidence());
        if missing.is_empty() && worst == Class::Passed && self.run.running.is_some() && self.settle.mark.is_none() {
            let expected = "recovery after the last step";
            let observed = "the run ended before the recovery was checked";
            missing.push(DraftFinding::new("evidence/not-evaluated", now, expected, observed));
        }
        missing
    }
}
