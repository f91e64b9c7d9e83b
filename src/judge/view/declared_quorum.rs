//! Steps with `allow = ["quorum/contradiction"]`, which declare that the quorum calculation is wrong for their faults.
//!
//! The judge uses the same calculation as the quorum analysis, so it would blame the chain for doing what such a step
//! expects. The step's own expectation is judged as usual, and the report lists the invariant that it has waived.

use trialnet_model::codes::FindingCode;
use trialnet_model::codes::scenario::CONTRADICTION;
use trialnet_model::fault::timeline::{FaultTimeline, Point};
use trialnet_model::{Action, Condition, Finality, Plan, Step, StepId};

use crate::view::run::Run;

/// Whether the step expects the chain to commit or to finalize no blocks.
pub(crate) fn expects_no_quorum(step: &Step) -> bool {
    let Action::Expect(expect) = &step.action else {
        return false;
    };
    matches!(
        expect.condition,
        Condition::Halt { .. } | Condition::Finality(Finality::Stalls)
    )
}

/// Returns the index of a step that declares the quorum lost through a fault or validator change whose ID `is_active`,
/// or that allows a stall during such a fault.
pub(crate) fn find_declared_halt(run: &Run, is_active: impl Fn(&StepId) -> bool) -> Option<usize> {
    let plan = run.plan();
    if let Some(step) = run
        .allowing_steps()
        .find(|step| step.stalling_fault().is_some_and(&is_active))
    {
        return Some(step.index);
    }
    for step in run.allowing_steps() {
        if !step.overrules_quorum() || !expects_no_quorum(step) {
            continue;
        }
        let is_cause_active = match step.expected_halt() {
            Some(cause) => is_active(cause),
            // A stall of finality does not name its fault.
            None => unhealed_faults(plan, step).last().is_some_and(&is_active),
        };
        if is_cause_active {
            return Some(step.index);
        }
    }
    None
}

/// Returns the index of a step that declares that a quorum remains under all the faults with the IDs `active`.
pub(crate) fn find_declared_quorum(run: &Run, active: &[&str]) -> Option<usize> {
    for step in run.allowing_steps() {
        if !step.overrules_quorum() || expects_no_quorum(step) {
            continue;
        }
        let tolerated = unhealed_faults(run.plan(), step);
        if active.iter().all(|id| tolerated.iter().any(|other| other == id)) {
            return Some(step.index);
        }
    }
    None
}

/// Returns the reason with which an invariant is waived for this step.
pub(crate) fn describe_waiver(step: &Step) -> String {
    let code = match step.stalling_fault() {
        Some(_) => FindingCode::LivenessStall.as_str(),
        None => CONTRADICTION,
    };
    format!("during the faults of step {}, which allows `{code}`", step.index + 1)
}

/// Returns the IDs of the faults that may be active when `step` starts, in step order.
fn unhealed_faults(plan: &Plan, step: &Step) -> Vec<StepId> {
    let timeline = FaultTimeline::before(plan, step);
    let active = timeline.active_at(Point::before(step.index));
    active.map(|lifetime| lifetime.fault.id.clone()).collect()
}
