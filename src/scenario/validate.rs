//! Validates a parsed scenario and builds its plan. Contains every check that involves more than one value.
//!
//! [`check_scenario`] runs the phases. Each reads the results of the earlier ones, returns its own, and adds problems
//! to a [`Reporter`]. A phase continues after an error, so that all problems are reported at once.

pub(crate) mod chain;
mod chaos;
mod completeness;
mod component;
mod differing;
mod expectations;
mod explore;
pub(crate) mod faults;
mod format;
mod needs;
pub(crate) mod network;
pub(crate) mod networks;
pub(crate) mod phase_results;
pub(crate) mod reporter;
mod settings;
pub(crate) mod steps;
mod template;
pub(crate) mod values;

#[cfg(test)]
mod short_form_tests;
#[cfg(test)]
pub(crate) mod tests;

use trialnet_model::{Chaos, FORMAT, Plan};

use self::chain::validate_chain;
use self::chaos::validate_chaos;
use self::completeness::check_complete;
use self::format::{is_newer_format, report_other_format};
use self::network::deploy::{check_deploy_templates, detect_own_genesis};
use self::network::services::{service_tables, validate_service_start};
use self::network::shared_keys::check_shared_keys_stay;
use self::network::validate_network;
use self::phase_results::Networks;
use self::reporter::Reporter;
use self::settings::validate_settings;
use self::steps::context::CheckedSteps;
use self::steps::validate_steps;
use crate::diag::{Problem, Severity, Span};
use crate::options::Options;
use crate::quorum_analysis::analyze_plan;
use crate::raw;
use crate::source::Source;

/// Validates the parts of a scenario that could be parsed, and returns its plan and warnings.
///
/// # Errors
/// The parse errors in `problems`, followed by the validation errors and warnings.
pub(super) fn validate(
    raw: &raw::Scenario,
    source: &Source,
    problems: Vec<Problem>,
    options: &Options,
    seed: u64,
) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
    let mut out = new_reporter(raw, source, problems, options);
    let checked = check_scenario(raw, Networks::default(), seed, &mut out);
    analyze_quorum(checked, out)
}

/// Returns a reporter that has the `parse_errors` of a scenario, unless the scenario or its inline chain definition has
/// a newer format.
fn new_reporter<'a>(
    raw: &raw::Scenario,
    source: &'a Source,
    parse_errors: Vec<Problem>,
    options: &'a Options,
) -> Reporter<'a> {
    let chain = raw.network.as_ref().and_then(|network| network.chain.as_deref());
    let has_newer_chain = matches!(chain, Some(raw::Chain::Inline(keys)) if is_newer_format(keys.format.as_ref()));
    let mut out = Reporter::new(source, options);
    if !is_newer_format(raw.format.as_ref()) && !has_newer_chain {
        out.add_parse_errors(parse_errors);
    }
    out
}

/// One network of a scenario before the quorum analysis.
#[derive(Default)]
struct CheckedScenario {
    /// Complete only if no error was reported.
    plan: Plan,
    /// For each step in the plan, the byte range of its action key in the scenario file.
    spans: Vec<Span>,
    /// Whether the network, timeouts, invariants and steps are valid. Otherwise the quorum analysis is skipped.
    can_analyze: bool,
}

/// Validates one network of a scenario and its steps, except for the quorum analysis.
fn check_scenario(raw: &raw::Scenario, networks: Networks, seed: u64, out: &mut Reporter<'_>) -> CheckedScenario {
    if let Some(format) = raw.format.as_ref().filter(|format| format.value != u64::from(FORMAT)) {
        report_other_format(format, out);
        return CheckedScenario::default();
    }
    let chain = raw.network.as_ref().and_then(|network| validate_chain(network, out));
    let mut net = validate_network(raw, chain.as_ref(), networks, seed, out);
    detect_own_genesis(&mut net, raw, out);
    let settings = validate_settings(&net, raw, out);

    let known_errors = out.error_count();
    let (steps, timeline) = validate_steps(&net, &settings, raw, out);
    // With `[prepare]`, more steps may be sent during the run.
    if raw.prepare.is_none() {
        check_complete(&steps, &timeline, raw, out);
    }
    let chaos = raw.chaos.as_ref().and_then(|chaos| validate_chaos(&steps, chaos, out));
    // A step that refers to something invalid, such as another network, is rejected without an error of its own.
    let has_all_steps = steps.rejected_actions.is_empty();
    let has_valid_steps = has_all_steps && out.error_count() == known_errors && !out.has_parse_errors();

    CheckedScenario {
        can_analyze: net.can_analyze && settings.can_analyze && has_valid_steps,
        spans: steps.spans.clone(),
        plan: assemble_plan(steps, chaos, raw, out),
    }
}

/// Combines the results of the phases, and checks the keys of services and groups that depend on the steps.
fn assemble_plan(
    mut steps: CheckedSteps<'_>,
    chaos: Option<Chaos>,
    raw: &raw::Scenario,
    out: &mut Reporter<'_>,
) -> Plan {
    steps.net.plan.chaos = chaos;
    network::empty_blocks::apply_empty_blocks(&mut steps.net);
    steps.net.plan.explore = explore::validate_explore(raw.explore.as_deref(), out);
    for (index, (_, service)) in service_tables(raw).iter().enumerate() {
        steps.net.plan.services[index].ready =
            validate_service_start(&steps, index, service, raw.prepare.is_some(), out);
        steps.net.plan.services[index]
            .component
            .env
            .extend(steps.settings.invariants.assertion_variable());
    }
    if let Some(groups) = raw.network.as_ref().and_then(|network| network.groups.as_ref()) {
        check_deploy_templates(&steps.net, groups, out);
        check_shared_keys_stay(&steps.net, groups, out);
    }
    network::initial_data::check_steps(&steps.net, raw, out);
    steps.net.plan
}

/// The last phase. Returns the plan and the warnings, or all problems if there is an error.
fn analyze_quorum(checked: CheckedScenario, mut out: Reporter<'_>) -> Result<(Plan, Vec<Problem>), Vec<Problem>> {
    if !checked.can_analyze {
        return Err(out.into_problems());
    }
    let mut plan = checked.plan;
    let analysis = analyze_plan(&plan, plan.network.consensus);
    plan.quorum = analysis.steps;
    for found in analysis.problems {
        let span = checked.spans.get(found.step).cloned().unwrap_or(0..0);
        let severity = found.severity();
        let problem = Problem::new(found.code, &span, found.message)
            .label(format!("step {}", found.step + 1))
            .help(found.help);
        match severity {
            Severity::Error => out.push(problem),
            Severity::Warning => out.warn(problem),
        }
    }
    if out.has_errors() {
        return Err(out.into_problems());
    }
    Ok((plan, out.into_problems()))
}
