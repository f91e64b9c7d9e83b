//! Renders a shrunk schedule as a scenario file.

use std::collections::BTreeMap;

use trialnet_model::{FaultDuration, Ms, Plan, ScheduledFault, count};
use trialnet_scenario::document::{Document, ParseError, network_path, own_path};
use trialnet_scenario::fault_text::{write_duration, write_fault};

use super::case::Case;
use super::failure::Failure;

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

/// Renders a scenario with the faults as ordinary steps. `verified` holds how long each fault took to inject and
/// verify, by fault ID. That time is subtracted from the delay before the next step, so that the faults keep their
/// start times.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed as a step.
pub(super) fn as_steps(failure: &Failure, case: &Case, verified: &BTreeMap<String, Ms>) -> Result<String, RenderError> {
    let mut document = without_chaos(failure, case)?;
    document.remove(&["steps"]);
    let (mut now, mut end) = (Ms(0), Ms(0));
    for ScheduledFault { at, fault } in &case.schedule {
        // The ID of a step applies to all networks, and the schedule of another one may have a fault with this ID.
        let id = match failure.plan.network_name() {
            Some(network) => format!("{network}-{}", fault.id),
            None => fault.id.clone(),
        };
        let mut lines = vec![format!("id = {}", quoted(&id))];
        let wait = Ms(at.since(now).0 / 10 * 10);
        if wait > Ms(0) {
            lines.push(format!("when = {{ after = {} }}", duration(wait)));
        }
        lines.push(write_fault(&failure.plan, fault).ok_or(RenderError::Fault)?);
        if fault.duration == FaultDuration::Immediate {
            lines.push("background = true".to_owned());
        }
        push_step(&mut document, &failure.plan, &lines.join("\n"));
        now = now.max(*at);
        if fault.duration != FaultDuration::Immediate {
            now = now + verified.get(&fault.id).copied().unwrap_or_default();
        }
        if let FaultDuration::For(length) = fault.duration {
            end = end.max(now + length);
        }
    }
    // All faults are reverted after the last step, so wait until the last one has expired.
    let wait = Ms(end.since(now).0 + 1_000);
    push_step(&mut document, &failure.plan, &format!("wait = {}", duration(wait)));
    Ok(document.to_string())
}

/// Renders a scenario with the faults in `[[chaos.schedule]]`. It also has the original steps if `case.with_steps`.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed in a schedule.
pub(super) fn as_schedule(failure: &Failure, case: &Case) -> Result<String, RenderError> {
    let chaos = failure.plan.chaos.as_ref().ok_or(RenderError::NoChaos)?;
    let mut lines = vec![format!("recovery = {}", duration(chaos.recovery))];
    if chaos.allow_halt {
        lines.push("allow_halt = true".to_owned());
        if let Some(budget) = chaos.max_targets {
            lines.push(format!("budget = \"{budget}\""));
        }
    }
    for ScheduledFault { at, fault } in &case.schedule {
        let action = write_fault(&failure.plan, fault).ok_or(RenderError::Fault)?;
        let (at, id) = (duration(*at), quoted(&fault.id));
        lines.push(format!("\n[[schedule]]\nat = {at}\nid = {id}\n{action}"));
    }
    let mut document = without_chaos(failure, case)?;
    document.set_table(&own_path(&failure.plan, &["chaos"]), &lines.join("\n"))?;
    if !case.with_steps {
        document.remove(&["steps"]);
        push_step(&mut document, &failure.plan, "wait = \"1s\"");
    }
    Ok(document.to_string())
}

/// Adds a step that belongs to the network of `plan`.
fn push_step(document: &mut Document, plan: &Plan, keys: &str) {
    match plan.network_name() {
        Some(name) => document.push_step(&format!("network = {}\n{keys}", quoted(name))),
        None => document.push_step(keys),
    }
}

/// Returns the original scenario with the metadata, the outcome and the nodes of the result, and without the failed
/// network's chaos.
fn without_chaos(failure: &Failure, case: &Case) -> Result<Document, RenderError> {
    let Failure { plan, code, class, .. } = failure;
    let Plan { scenario, seed, .. } = plan;
    let stem: String = scenario.chars().take(MAX_NAME_LEN - SUFFIX.len()).collect();
    let (kept, all) = (count(case.schedule.len(), "fault"), failure.schedule.len());
    let description = format!(
        "The smallest chaos schedule with which `{scenario}` produces {code}. `trialnet shrink` kept {kept} of the \
         {all} that the run with seed {seed} injected."
    );
    let mut document = Document::of_run(&failure.text, plan, trialnet_chains::Registry::current())?;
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

fn duration(time: Ms) -> String {
    quoted(&write_duration(time))
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
