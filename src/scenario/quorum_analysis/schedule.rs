//! Estimates when the steps start and how long they take on a healthy chain.

use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{Action, Condition, FaultDuration, Finality, Ms, Plan, StartCondition, Step, Window};

/// The number of block times from sending a transaction until every node has committed it.
const TX_BLOCKS: u64 = 2;
/// The number of epochs that a healthy chain takes at least to finalize a new block.
const FINALITY_EPOCHS: u64 = 2;
/// The number of block times that a step counts as in the length of a run, if its own length is unknown.
const UNKNOWN_STEP_BLOCKS: u64 = 3;

/// The estimated times of a step, since the network became ready.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    pub(super) start: Ms,
    /// How long the step takes; `None` if that is unknown and may be long.
    pub(super) length: Option<Ms>,
}

/// Returns roughly how long the steps and the chaos schedule of `plan` take. It serves to compare runs.
#[must_use]
pub fn estimate_run_length(plan: &Plan) -> Ms {
    let mut steps = Ms(0);
    for Schedule { length, .. } in estimate_schedule(plan) {
        steps = steps + length.unwrap_or(plan.network.block_time * UNKNOWN_STEP_BLOCKS);
    }
    // A later step usually waits for the end of a fault.
    for (_, fault) in plan.faults() {
        if let FaultDuration::For(time) = fault.duration {
            steps = steps + time;
        }
    }
    let last_chaos_fault = plan.chaos.as_ref().and_then(|chaos| chaos.schedule.last());
    steps.max(last_chaos_fault.map_or(Ms(0), |scheduled| scheduled.at))
}

/// Returns whether blocks can be assumed to arrive every `block_time`. This requires a known consensus model, and
/// nodes that trialnet configures itself.
pub(super) fn has_known_block_time(plan: &Plan) -> bool {
    plan.network.consensus != ConsensusModel::Unknown && plan.uses_generated_files()
}

/// Returns the estimated times of all steps.
pub(super) fn estimate_schedule(plan: &Plan) -> Vec<Schedule> {
    // After a step of unknown length, `now` is only a lower bound.
    let mut now = Ms(0);
    let mut is_now_known = true;
    let mut schedule = Vec::new();
    for step in &plan.steps {
        let (start, is_known) = match &step.when {
            None => (now, true),
            Some(StartCondition::After(delay)) => (now + *delay, true),
            Some(StartCondition::Height { height, .. }) if let Some(time) = time_of_height(plan, *height) => {
                (now.max(time), true)
            }
            Some(_) => (now, false),
        };
        let length = if is_known {
            estimate_length(plan, step, is_now_known.then_some(start))
        } else {
            None
        };
        schedule.push(Schedule { start, length });
        if !step.background {
            now = start + length.unwrap_or_default();
            is_now_known &= length.is_some();
        }
    }
    schedule
}

/// Returns how long a healthy chain takes for `blocks`; `None` if that is unknown.
fn time_of_blocks(plan: &Plan, blocks: u64) -> Option<Ms> {
    has_known_block_time(plan).then_some((plan.network.block_time * blocks).min(plan.timeouts.run))
}

fn time_of_height(plan: &Plan, height: u64) -> Option<Ms> {
    time_of_blocks(plan, height.saturating_sub(plan.network.initial_height?))
}

/// Returns how long a step takes on a healthy chain if it starts at `start`; `None` if either is unknown.
fn estimate_length(plan: &Plan, step: &Step, start: Option<Ms>) -> Option<Ms> {
    let network = &plan.network;
    match &step.action {
        Action::Wait(time) => Some(*time),
        Action::Load(load) => load.duration,
        Action::Fault(fault) if fault.duration == FaultDuration::Immediate => None,
        Action::Tx(tx) if tx.fails.is_some() => None,
        Action::Fault(_) | Action::Heal { .. } | Action::Tx(_) => Some(Ms(0)),
        Action::Expect(expect) => match (&expect.condition, expect.window) {
            (_, Window::For(time)) => Some(time),
            // The step may wait for the end of the load.
            (Condition::Load { .. }, _) => None,
            (_, Window::Now | Window::Never) => Some(Ms(0)),
            (Condition::Progress { blocks }, _) => time_of_blocks(plan, *blocks),
            (Condition::Height(bounds), _) => Some(time_of_height(plan, bounds.at_least.unwrap_or(0))?.since(start?)),
            (Condition::Tx { .. }, _) => time_of_blocks(plan, TX_BLOCKS),
            (Condition::Finality(Finality::Advances(_)), _) => Some(network.epoch()? * FINALITY_EPOCHS),
            // An unknown length only turns off the warnings about faults that are too short.
            _ => None,
        },
        _ => None,
    }
}
