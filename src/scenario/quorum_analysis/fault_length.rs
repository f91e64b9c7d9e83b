//! Warns of a fault that will end before an expectation that must be met during it.
//!
//! Unlike the rest of the analysis, this estimates how long the steps take, so it gives only warnings.

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, FaultTimeline, Lifetime};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::quorum::ExpectedLiveness::MustHalt;
use trialnet_model::{
    Action, Condition, Expect, Fault, FaultDuration, Finality, Ms, Node, StartCondition, Step, Targets, Window,
};

use super::Analyzer;

/// The number of block times from sending a transaction until every node has committed it.
const TX_BLOCKS: u64 = 2;
/// The number of epochs that a healthy chain takes at least to finalize a new block.
const FINALITY_EPOCHS: u64 = 2;

/// The number of block times that a BFT chain loses to a proposer that is down.
const MISSED_PROPOSAL_BLOCKS: u64 = 3;

/// The estimated times of a step, since the network became ready.
#[derive(Clone, Copy)]
struct Schedule {
    start: Ms,
    /// How long the step takes; `None` if that is unknown and may be long.
    length: Option<Ms>,
}

impl Analyzer<'_> {
    /// Checks every expectation that has no other problem against the faults of earlier steps.
    pub(super) fn check_fault_lengths(&mut self) {
        let plan = self.plan;
        let schedule = self.estimate_schedule();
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
        let names_target = (expect.nodes.iter().flatten()).any(|node| fault.targets.nodes().contains(node));
        // Without `during`, an expectation that names a node which the fault has taken out waits for that node.
        if names_target && !fault.impact().only_degrades() {
            let holds_down = fault.impact().terminates_processes() || fault.impact().pauses();
            return (is_demanded && holds_down)
                .then(|| format!("this expectation cannot be met during `{id}`, which keeps one of its nodes down"));
        }
        let is_load = matches!(expect.condition, Condition::Load { .. });
        let is_limited =
            is_load || matches!(expect.window, Window::Within(_)) && expect.condition.is_restored_by_revert();
        let length = length.filter(|length| *length > Ms(0) && is_limited)?;
        let left = self.estimate_end(schedule, lifetime, (step, expect))?.since(start);
        if !is_load && self.sums.after(lifetime.interval.begins.step).liveness == MustHalt {
            return Some(format!(
                "the run will be inconclusive: this expectation needs blocks while `{id}` is active, but `{id}` halts \
                 the chain"
            ));
        }
        // The block in progress when the fault was injected may not count.
        let needed = match is_load {
            true => length,
            false => length + self.estimate_missed_proposals(fault, length) + self.plan.network.block_time,
        };
        (needed > left).then(|| {
            format!(
                "the run will probably be inconclusive: this expectation must be met while `{id}` is active and takes \
                 about {needed}, but `{id}` ends after {left}"
            )
        })
    }

    /// Returns the time that a BFT chain loses to the validators that `fault` keeps down, while it makes the blocks for
    /// which a healthy chain takes `length`.
    fn estimate_missed_proposals(&self, fault: &Fault, length: Ms) -> Ms {
        let network = &self.plan.network;
        let holds_down = fault.impact().terminates_processes() || fault.impact().pauses();
        if network.consensus != ConsensusModel::Bft || !holds_down {
            return Ms(0);
        }
        let power_of = |is_counted: &dyn Fn(&Node) -> bool| -> u128 {
            let counted = network.nodes.iter().filter(|node| is_counted(node));
            counted.map(|node| u128::from(node.power)).sum()
        };
        let down = match &fault.targets {
            Targets::Nodes(names) => power_of(&|node| names.contains(&node.name)),
            Targets::Leader { .. } => 0,
        };
        // Only whole turns count, because a few blocks may pass without one.
        let blocks = u128::from(length.0 / network.block_time.0.max(1));
        let missed = u64::try_from(blocks * down / power_of(&|_| true).max(1)).unwrap_or(0);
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
        let mut end = match lifetime.fault.duration {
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
                return (!is_before).then(|| end.map_or(start, |end| end.min(start)));
            }
            if later.index == step.index && !step.background || length.is_none() && !later.background {
                end = end.filter(|_| !is_before);
                break;
            }
        }
        end
    }

    fn estimate_schedule(&self) -> Vec<Schedule> {
        let mut now = Ms(0);
        let mut schedule = Vec::new();
        for step in &self.plan.steps {
            let (start, is_known) = match &step.when {
                None => (now, true),
                Some(StartCondition::After(delay)) => (now + *delay, true),
                Some(_) => (now, false),
            };
            let length = self.estimate_length(step, start).filter(|_| is_known);
            schedule.push(Schedule { start, length });
            if !step.background {
                now = start + length.unwrap_or_default();
            }
        }
        schedule
    }

    /// Returns how long a step takes on a healthy chain if it starts at `start`; `None` if that is unknown.
    fn estimate_length(&self, step: &Step, start: Ms) -> Option<Ms> {
        let network = &self.plan.network;
        let time_of = |blocks: u64| {
            let time = (network.block_time * blocks).min(self.plan.timeouts.run);
            self.has_known_block_time().then_some(time)
        };
        match &step.action {
            Action::Wait(time) => Some(*time),
            Action::Load(load) => load.duration,
            Action::Fault(fault) if fault.duration == FaultDuration::Immediate => None,
            Action::Fault(_) | Action::Heal { .. } | Action::Tx(_) => Some(Ms(0)),
            Action::Expect(expect) => match (&expect.condition, expect.window) {
                (_, Window::For(time)) => Some(time),
                (_, Window::Now | Window::Never) => Some(Ms(0)),
                (Condition::Progress { blocks }, _) => time_of(*blocks),
                (Condition::Height(bounds), _) => {
                    let blocks = bounds.at_least.unwrap_or(0).saturating_sub(network.initial_height?);
                    Some(time_of(blocks)?.since(start))
                }
                (Condition::Tx { .. }, _) => time_of(TX_BLOCKS),
                (Condition::Finality(Finality::Advances(_)), _) => Some(network.epoch()? * FINALITY_EPOCHS),
                _ => None,
            },
            _ => None,
        }
    }
}
