//! Renders a shrunk schedule as a scenario file.

use std::collections::BTreeMap;

use trialnet_model::{FaultDuration, Ms, Plan, ScheduledFault};
use trialnet_report::describe::count;
use trialnet_scenario::fault_text::{write_duration, write_fault};

use super::Failure;
use super::minimize::Case;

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
    Parse(#[from] toml::de::Error),
    #[error(transparent)]
    Write(#[from] toml::ser::Error),
}

/// Renders a scenario with the faults as ordinary steps. `verified` holds how long each fault took to inject and
/// verify, by fault ID. That time is subtracted from the delay before the next step, so that the faults keep their
/// start times.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed as a step.
pub(super) fn as_steps(failure: &Failure, case: &Case, verified: &BTreeMap<String, Ms>) -> Result<String, RenderError> {
    let mut steps = Vec::new();
    let (mut now, mut end) = (Ms(0), Ms(0));
    for ScheduledFault { at, fault } in &case.schedule {
        let mut lines = vec!["[[steps]]".to_owned(), format!("id = {}", quoted(&fault.id))];
        let wait = Ms(at.since(now).0 / 10 * 10);
        if wait > Ms(0) {
            lines.push(format!("when = {{ after = {} }}", duration(wait)));
        }
        lines.push(write_fault(&failure.plan, fault).ok_or(RenderError::Fault)?);
        if fault.duration == FaultDuration::Immediate {
            lines.push("background = true".to_owned());
        }
        steps.push(lines.join("\n"));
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
    steps.push(format!("[[steps]]\nwait = {}", duration(wait)));
    Ok(format!("{}\n{}\n", preamble(failure, case)?, steps.join("\n\n")))
}

/// Renders a scenario with the faults in `[[chaos.schedule]]`. It also has the original steps if `case.with_steps`.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed in a schedule.
pub(super) fn as_schedule(failure: &Failure, case: &Case) -> Result<String, RenderError> {
    let chaos = failure.plan.chaos.as_ref().ok_or(RenderError::NoChaos)?;
    let mut lines = vec!["[chaos]".to_owned(), format!("recovery = {}", duration(chaos.recovery))];
    if chaos.allow_halt {
        lines.push("allow_halt = true".to_owned());
        if let Some(budget) = chaos.max_targets {
            lines.push(format!("budget = \"{budget}\""));
        }
    }
    let mut parts = vec![lines.join("\n")];
    for ScheduledFault { at, fault } in &case.schedule {
        let action = write_fault(&failure.plan, fault).ok_or(RenderError::Fault)?;
        let (at, id) = (duration(*at), quoted(&fault.id));
        parts.push(format!("[[chaos.schedule]]\nat = {at}\nid = {id}\n{action}"));
    }
    if case.with_steps {
        let mut table = failure.text.parse::<toml::Table>()?;
        table.retain(|key, _| key == "steps");
        parts.push(toml::to_string(&table)?);
    } else {
        parts.push("[[steps]]\nwait = \"1s\"\n".to_owned());
    }
    Ok(format!("{}\n{}", preamble(failure, case)?, parts.join("\n\n")))
}

/// Renders the start of the generated scenario: its metadata, then the original's tables except for chaos and steps.
fn preamble(failure: &Failure, case: &Case) -> Result<String, RenderError> {
    let (Plan { scenario, seed, .. }, code) = (&failure.plan, &failure.code);
    let stem: String = scenario.chars().take(MAX_NAME_LEN - SUFFIX.len()).collect();
    let name = format!("{}{SUFFIX}", stem.trim_end_matches('-'));
    let (kept, all) = (count(case.schedule.len(), "fault"), failure.schedule.len());
    let description = format!(
        "The smallest chaos schedule with which `{scenario}` produces {code}. `trialnet shrink` kept {kept} of the \
         {all} that the run with seed {seed} injected."
    );
    let mut table = failure.text.parse::<toml::Table>()?;
    for key in ["format", "name", "description", "seed", "outcome", "chaos", "steps"] {
        table.remove(key);
    }
    let rest = toml::to_string(&table)?;
    let verdict = failure.class.to_string().replace(' ', "-");
    Ok(format!(
        "format = 2\nname = {}\ndescription = {}\nseed = {seed}\noutcome = {{ verdict = {}, code = {} }}\n\n{rest}",
        quoted(&name),
        quoted(&description),
        quoted(&verdict),
        quoted(code)
    ))
}

fn duration(time: Ms) -> String {
    quoted(&write_duration(time))
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
