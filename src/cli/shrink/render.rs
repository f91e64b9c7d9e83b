//! Renders a shrunk schedule as a scenario file.

use std::collections::BTreeMap;

use toml_edit::{DocumentMut, InlineTable, Item, Table, value};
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
    #[error("the scenario does not have the network that failed")]
    NoNetwork,
    #[error(transparent)]
    Parse(#[from] toml_edit::TomlError),
}

/// Renders a scenario with the faults as ordinary steps. `verified` holds how long each fault took to inject and
/// verify, by fault ID. That time is subtracted from the delay before the next step, so that the faults keep their
/// start times.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed as a step.
pub(super) fn as_steps(failure: &Failure, case: &Case, verified: &BTreeMap<String, Ms>) -> Result<String, RenderError> {
    let header = step_header(&failure.plan);
    let mut steps = Vec::new();
    let (mut now, mut end) = (Ms(0), Ms(0));
    for ScheduledFault { at, fault } in &case.schedule {
        // The ID of a step applies to all networks, and the schedule of another one may have a fault with this ID.
        let id = match failure.plan.network_name() {
            Some(network) => format!("{network}-{}", fault.id),
            None => fault.id.clone(),
        };
        let mut lines = vec![header.clone(), format!("id = {}", quoted(&id))];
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
    steps.push(format!("{header}\nwait = {}", duration(wait)));
    Ok(format!("{}\n{}\n", preamble(failure, case, false)?, steps.join("\n\n")))
}

/// Renders a scenario with the faults in `[[chaos.schedule]]`. It also has the original steps if `case.with_steps`.
///
/// # Errors
/// If the original is not valid TOML, or a fault cannot be expressed in a schedule.
pub(super) fn as_schedule(failure: &Failure, case: &Case) -> Result<String, RenderError> {
    let chaos = failure.plan.chaos.as_ref().ok_or(RenderError::NoChaos)?;
    let table = match failure.plan.network_name() {
        Some(name) => format!("networks.{name}.chaos"),
        None => "chaos".to_owned(),
    };
    let mut lines = vec![format!("[{table}]"), format!("recovery = {}", duration(chaos.recovery))];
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
        parts.push(format!("[[{table}.schedule]]\nat = {at}\nid = {id}\n{action}"));
    }
    if !case.with_steps {
        parts.push(format!("{}\nwait = \"1s\"", step_header(&failure.plan)));
    }
    Ok(format!(
        "{}\n{}\n",
        preamble(failure, case, case.with_steps)?,
        parts.join("\n\n")
    ))
}

/// Renders the first lines of a step that belongs to the network of `plan`.
fn step_header(plan: &Plan) -> String {
    match plan.network_name() {
        Some(name) => format!("[[steps]]\nnetwork = {}", quoted(name)),
        None => "[[steps]]".to_owned(),
    }
}

/// Renders the start of the generated scenario: its metadata, then the original's tables in their original order,
/// except for the failed network's chaos.
fn preamble(failure: &Failure, case: &Case, keeps_steps: bool) -> Result<String, RenderError> {
    let (Plan { scenario, seed, .. }, code) = (&failure.plan, &failure.code);
    let stem: String = scenario.chars().take(MAX_NAME_LEN - SUFFIX.len()).collect();
    let name = format!("{}{SUFFIX}", stem.trim_end_matches('-'));
    let (kept, all) = (count(case.schedule.len(), "fault"), failure.schedule.len());
    let description = format!(
        "The smallest chaos schedule with which `{scenario}` produces {code}. `trialnet shrink` kept {kept} of the \
         {all} that the run with seed {seed} injected."
    );
    let mut document: DocumentMut = failure.text.parse()?;
    for key in ["format", "name", "description", "seed", "outcome"] {
        document.remove(key);
    }
    if !keeps_steps {
        document.remove("steps");
    }
    let own = match failure.plan.network_name() {
        Some(name) => separate_network(&mut document, name).ok_or(RenderError::NoNetwork)?,
        None => document.as_table_mut(),
    };
    own.remove("chaos");
    let mut outcome = InlineTable::new();
    outcome.insert("verdict", failure.class.to_string().replace(' ', "-").into());
    outcome.insert("code", code.as_str().into());
    own.insert("outcome", value(outcome));
    Ok(format!(
        "format = 2\nname = {}\ndescription = {}\nseed = {seed}\n{document}",
        quoted(&name),
        quoted(&description)
    ))
}

/// Moves the shared `[chaos]` into the networks that use it, so that one of them can go without, and removes their
/// outcomes. Returns the table of the network `name`.
fn separate_network<'a>(document: &'a mut DocumentMut, name: &str) -> Option<&'a mut Table> {
    let shared_chaos = document.remove("chaos").and_then(|chaos| chaos.into_value().ok());
    document.key_mut("networks")?.fmt();
    let networks = make_standard_table(document.get_mut("networks")?)?;
    networks.set_implicit(true);
    for (mut key, network) in networks.iter_mut() {
        key.fmt();
        let network = make_standard_table(network)?;
        network.remove("outcome");
        if let Some(chaos) = &shared_chaos {
            network.entry("chaos").or_insert(value(chaos.clone()));
        }
    }
    networks.get_mut(name)?.as_table_mut()
}

/// Gives an inline or dotted table a header, so that later text can add tables to it. `None` if `item` is no table.
fn make_standard_table(item: &mut Item) -> Option<&mut Table> {
    let mut table = std::mem::take(item).into_table().ok()?;
    table.set_dotted(false);
    *item = Item::Table(table);
    item.as_table_mut()
}

fn duration(time: Ms) -> String {
    quoted(&write_duration(time))
}

fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}
