//! Turns a shrunk schedule into a scenario.

use std::collections::BTreeMap;

use trialnet_model::{Fault, FaultDuration, Ms, Plan, ScheduledFault, StepId, count};
use trialnet_scenario::document::{Document, ParseError, network_path, own_path};
use trialnet_scenario::step::{ActionSpec, ChaosSpec, EventSpec, FaultSpec, ScheduledSpec, StepSpec, WhenSpec};

use super::case::Case;
use super::failure::FailedRun;

/// The maximum length of a scenario name, in characters.
const MAX_NAME_LEN: usize = 40;
/// The suffix that is appended to the original scenario's name.
const SUFFIX: &str = "-smallest";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RenderError {
    #[error("a fault targets a set of links that no scenario step can select")]
    Fault,
    #[error("the scenario has no [chaos] table")]
    NoChaos,
    #[error(transparent)]
    Parse(#[from] ParseError),
}

/// Returns a scenario with the faults as ordinary steps. `verified` holds how long each fault took to inject and
/// verify, by fault ID. That time is subtracted from the delay before the next step, so that the faults keep their
/// start times.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed as a step.
pub(super) fn as_steps(
    failure: &FailedRun,
    case: &Case,
    verified: &BTreeMap<StepId, Ms>,
) -> Result<Document, RenderError> {
    let plan = &failure.plan;
    let mut document = without_chaos(failure, case)?;
    document.remove(&["steps"]);
    // The times at which the steps so far have finished, and at which all of their faults have expired.
    let mut now = Ms(0);
    let mut end = Ms(0);
    for ScheduledFault { at, fault } in &case.schedule {
        let mut step = StepSpec::new(to_spec(plan, fault)?);
        // The ID of a step applies to all networks, and the schedule of another one may have a fault with this ID.
        step.id = Some(match plan.network_name() {
            Some(network) => format!("{network}-{}", fault.id),
            None => fault.id.to_string(),
        });
        let delay = Ms(at.since(now).0 / 10 * 10);
        if delay > Ms(0) {
            step.when = Some(WhenSpec::new(EventSpec::After(delay)));
        }
        now = now.max(*at);
        if fault.duration == FaultDuration::Immediate {
            // Its step lasts until the targets are back, which would delay the next fault.
            step.background = true;
        } else {
            now = now + verified.get(&fault.id).copied().unwrap_or_default();
        }
        if let FaultDuration::For(length) = fault.duration {
            end = end.max(now + length);
        }
        push_step(&mut document, plan, step);
    }
    // All faults are reverted after the last step, so wait until the last one has expired.
    let wait = ActionSpec::Wait(end.since(now) + Ms::secs(1));
    push_step(&mut document, plan, StepSpec::new(wait));
    Ok(document)
}

/// Returns a scenario with the faults in `[[chaos.schedule]]`. It also has the original steps if `case.with_steps`.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed in a schedule.
pub(super) fn as_schedule(failure: &FailedRun, case: &Case) -> Result<Document, RenderError> {
    let plan = &failure.plan;
    let original = plan.chaos.as_ref().ok_or(RenderError::NoChaos)?;
    let mut chaos = ChaosSpec {
        recovery: original.recovery,
        allow_halt: original.allow_halt,
        budget: None,
        schedule: Vec::new(),
    };
    if original.allow_halt {
        chaos.budget = original.max_targets;
    }
    for ScheduledFault { at, fault } in &case.schedule {
        chaos.schedule.push(ScheduledSpec {
            at: *at,
            id: fault.id.to_string(),
            fault: to_spec(plan, fault)?,
        });
    }
    let mut document = without_chaos(failure, case)?;
    document.set_chaos(plan, &chaos);
    if !case.with_steps {
        document.remove(&["steps"]);
        push_step(&mut document, plan, StepSpec::new(ActionSpec::Wait(Ms::secs(1))));
    }
    Ok(document)
}

fn to_spec(plan: &Plan, fault: &Fault) -> Result<FaultSpec, RenderError> {
    FaultSpec::of(plan, fault).ok_or(RenderError::Fault)
}

/// Adds a step that belongs to the network of `plan`.
fn push_step(document: &mut Document, plan: &Plan, mut step: StepSpec) {
    step.network.clone_from(&plan.network_name);
    document.push_step(&step);
}

/// Returns the original scenario with the metadata, the outcome and the nodes of the result, and without the failed
/// network's chaos.
fn without_chaos(failure: &FailedRun, case: &Case) -> Result<Document, RenderError> {
    let FailedRun { plan, code, class, .. } = failure;
    let Plan { scenario, seed, .. } = plan;
    let stem: String = scenario.chars().take(MAX_NAME_LEN - SUFFIX.len()).collect();
    let kept = count(case.schedule.len(), "fault");
    let all = failure.schedule.len();
    let description = format!(
        "The smallest chaos schedule with which `{scenario}` produces {code}. `trialnet shrink` kept {kept} of the \
         {all} that the run with seed {seed} injected."
    );
    let mut document = Document::of_run(&failure.text, plan, failure.options.chains)?;
    document.set(&["name"], format!("{}{SUFFIX}", stem.trim_end_matches('-')));
    document.set(&["description"], description);
    document.set_seed(*seed);
    for network in failure.scenario.networks() {
        document.unshare(network, "chaos");
        document.remove(&own_path(network, &["outcome"]));
    }
    document.remove(&["chaos"]);
    document.remove(&own_path(plan, &["chaos"]));
    document.remove(&["outcome"]);
    document.expect_finding(plan, *class, code);
    for (group, size) in &case.group_sizes {
        document.set(&network_path(plan, &["groups", group, "count"]), *size as u32);
    }
    Ok(document)
}
