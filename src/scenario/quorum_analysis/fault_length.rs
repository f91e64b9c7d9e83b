//! Warns of a fault that will end before an expectation that must be met during it.
//!
//! Unlike the rest of the analysis, this estimates how long the steps take, so it gives only warnings.

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, FaultTimeline, Lifetime};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::quorum::ExpectedLiveness::MustHalt;
use trialnet_model::{Action, Condition, Expect, Fault, FaultDuration, Ms, Step, Targets, Window};

use super::Analyzer;
use super::schedule::{Schedule, estimate_schedule};

/// The number of block times that a BFT chain loses to a proposer that is down.
const MISSED_PROPOSAL_BLOCKS: u64 = 3;

impl Analyzer<'_> {
    /// Checks every expectation that has no other problem against the faults of earlier steps.
    pub(super) fn check_fault_lengths(&mut self) {
        let plan = self.plan;
        let schedule = estimate_schedule(plan);
        let timeline = FaultTimeline::new(plan);
        let reported: BTreeSet<usize> = self.problems.iter().map(|problem| problem.step).collect();
        for step in &plan.steps {
            let Action::Expect(expect) = &step.action else { continue };
            if reported.contains(&step.index) {
                continue;
            }
            let active = self.sums.faults_before(step.index, Activity::Possibly);
            let found = active.into_iter().find_map(|(injection, _)| {
                let lifetime = timeline.of_step(injection)?;
                let message = self.describe_shortfall(&schedule, lifetime, (step, expect))?;
                Some((message, &lifetime.fault.id))
            });
            if let Some((message, id)) = found {
                let help = format!(
                    "to test the chain under the fault, keep `{id}` active for longer; to test it afterwards, add \
                     `expect.recovery = {{ of = \"{id}\" }}` before this step"
                );
                self.report(step.index, code::FAULT_TOO_SHORT, message, help);
            }
        }
        self.problems.sort_by_key(|problem| problem.step);
    }

    /// Returns a message if the fault is active when the expectation starts, and ends before it can be met.
    fn describe_shortfall(
        &self,
        schedule: &[Schedule],
        lifetime: &Lifetime,
        (step, expect): (&Step, &Expect),
    ) -> Option<String> {
        let Schedule { start, length } = schedule[step.index];
        let fault = &lifetime.fault;
        let id = &fault.id;
        let is_demanded = step.during.as_ref() == Some(id);
        let names_target = expect
            .nodes
            .iter()
            .flatten()
            .any(|node| fault.targets.nodes().contains(node));
        // Without `during`, an expectation that names a node which the fault has taken out waits for that node.
        if names_target && !fault.impact().only_degrades() {
            if !is_demanded || !holds_down(fault) {
                return None;
            }
            return Some(format!(
                "this expectation cannot be met during `{id}`, which keeps one of its nodes down"
            ));
        }
        let is_load = matches!(
            (&expect.condition, expect.window),
            (Condition::Load { .. }, Window::For(_))
        );
        let is_limited =
            is_load || matches!(expect.window, Window::Within(_)) && expect.condition.traits().is_restored_by_revert;
        let length = length?;
        if length == Ms(0) || !is_limited {
            return None;
        }
        let left = self.estimate_end(schedule, lifetime, (step, expect))?.since(start);
        if !is_load && self.sums.after(lifetime.interval.begins.step).liveness == MustHalt {
            return Some(format!(
                "the run will be inconclusive: this expectation needs blocks while `{id}` is active, but `{id}` halts \
                 the chain"
            ));
        }
        let mut needed = length;
        if !is_load {
            // The block in progress when the fault was injected may not count.
            needed = needed + self.estimate_missed_proposals(fault, length) + self.plan.network.block_time;
        }
        if needed <= left {
            return None;
        }
        Some(format!(
            "the run will probably be inconclusive: this expectation must be met while `{id}` is active and takes \
             about {needed}, but `{id}` ends after {left}"
        ))
    }

    /// Returns the time that a BFT chain loses to the validators that `fault` keeps down, while it makes the blocks for
    /// which a healthy chain takes `length`.
    fn estimate_missed_proposals(&self, fault: &Fault, length: Ms) -> Ms {
        let network = &self.plan.network;
        if network.consensus != ConsensusModel::Bft || !holds_down(fault) {
            return Ms(0);
        }
        let mut total = 0;
        let mut down = 0;
        for node in &network.nodes {
            total += u128::from(node.power);
            if matches!(&fault.targets, Targets::Nodes(names) if names.contains(&node.name)) {
                down += u128::from(node.power);
            }
        }
        // Only whole turns count, because a few blocks may pass without one.
        let blocks = u128::from(length.0 / network.block_time.0.max(1));
        let missed = u64::try_from(blocks * down / total.max(1)).unwrap_or(0);
        network.block_time * missed * MISSED_PROPOSAL_BLOCKS
    }

    /// Returns when the scenario ends the fault; `None` if it does not, if it does so before `step` starts, or if the
    /// time relative to `step` is unknown.
    fn estimate_end(&self, schedule: &[Schedule], lifetime: &Lifetime, (step, expect): (&Step, &Expect)) -> Option<Ms> {
        let injection = lifetime.interval.begins.step;
        // Only the blocks of the whole chain add up over the repetitions.
        let accumulates = matches!(expect.condition, Condition::Progress { .. }) && expect.nodes.is_none();
        let repeats = if accumulates {
            self.plan.repeats_of(injection).len()
        } else {
            0
        };
        let end = match lifetime.fault.duration {
            FaultDuration::For(time) => Some(schedule[injection].start + time * (1 + repeats as u64)),
            FaultDuration::UntilHealed => None,
            FaultDuration::UntilKubeletRestart | FaultDuration::Immediate => return None,
        };
        if end.is_some_and(|end| end <= schedule[step.index].start) {
            return None;
        }
        for later in &self.plan.steps[injection + 1..] {
            let Schedule { start, length } = schedule[later.index];
            let is_before = later.index < step.index;
            if later.index == lifetime.first_end().step {
                let healed = end.map_or(start, |end| end.min(start));
                return if is_before { None } else { Some(healed) };
            }
            if later.index == step.index && !step.background || length.is_none() && !later.background {
                return if is_before { None } else { end };
            }
        }
        end
    }
}

/// Returns whether the processes of the fault's targets cannot run while it is active.
fn holds_down(fault: &Fault) -> bool {
    fault.impact().terminates_processes() || fault.impact().pauses()
}
