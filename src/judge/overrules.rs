//! Steps with `allow = ["quorum/contradiction"]`, which declare that the quorum calculation is wrong for their faults.
//!
//! The judge uses the same calculation as the quorum analysis, so it would blame the chain for doing what such a step
//! expects. The step's own expectation is judged as usual, and the report lists the invariant that it has waived.

use trialnet_model::codes::FindingCode;
use trialnet_model::codes::scenario::CONTRADICTION;
use trialnet_model::{Action, Condition, Finality, Plan, Step};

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
pub(crate) fn find_declared_halt(plan: &Plan, is_active: impl Fn(&str) -> bool) -> Option<usize> {
    let mut steps = plan
        .steps
        .iter()
        .filter(|step| step.overrules_quorum() && expects_no_quorum(step));
    let found = steps.find(|step| {
        // A stall of finality does not name its fault.
        let cause = step.expected_halt().or_else(|| unhealed_faults(plan, step).pop());
        cause.is_some_and(&is_active)
    });
    let allows_stall = |step: &&Step| step.stalling_fault().is_some_and(&is_active);
    plan.steps.iter().find(allows_stall).or(found).map(|step| step.index)
}

/// Returns the index of a step that declares that a quorum remains under all the faults with the IDs `active`.
pub(crate) fn find_declared_quorum(plan: &Plan, active: &[&str]) -> Option<usize> {
    let mut steps = plan
        .steps
        .iter()
        .filter(|step| step.overrules_quorum() && !expects_no_quorum(step));
    let found = steps.find(|step| {
        let tolerated = unhealed_faults(plan, step);
        active.iter().all(|id| tolerated.contains(id))
    });
    found.map(|step| step.index)
}

/// Returns the reason with which an invariant is waived for this step.
pub(crate) fn describe_waiver(step: &Step) -> String {
    let code = step
        .stalling_fault()
        .map_or(CONTRADICTION, |_| FindingCode::LivenessStall.as_str());
    format!("during the faults of step {}, which allows `{code}`", step.index + 1)
}

/// Returns the IDs of the faults before `step` that no step has ended by then, in step order.
fn unhealed_faults<'a>(plan: &'a Plan, step: &Step) -> Vec<&'a str> {
    let mut faults = Vec::new();
    // A step of the file has a lower index than any sent step, even if it runs later.
    let has_same_source = |other: &&Step| plan.is_sent(other.index) == plan.is_sent(step.index);
    for earlier in plan.steps.iter().take(step.index).filter(has_same_source) {
        match &earlier.action {
            Action::Fault(fault) => faults.push(fault),
            Action::Heal { faults: healed } => faults.retain(|fault| !healed.contains(&fault.id)),
            Action::Start { nodes } => faults.retain(|fault| {
                !fault.impact().keeps_dead || fault.targets.nodes().iter().any(|node| !nodes.contains(node))
            }),
            Action::Expect(expect) if let Condition::Recovery { of } = &expect.condition => {
                faults.retain(|fault| fault.id != *of);
            }
            _ => {}
        }
    }
    faults.into_iter().map(|fault| fault.id.as_str()).collect()
}
