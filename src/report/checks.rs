//! Summarizes what a run has checked, and what was waived or left unchecked.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use itertools::Itertools;
use trialnet_model::duration::format_seconds;
use trialnet_model::verdict::{CheckReport, ExemptionReport, ObligationReport, ObligationState, Report};
use trialnet_model::{Ms, count};

use crate::node_names::format_node_names;
use crate::text::prefixed;

/// The most exemptions that are listed for one check.
const MAX_EXEMPTIONS: usize = 2;

/// Returns one line for each group of invariants that held on the same nodes and heights, such as
/// `fork, parent-link: 4 of 4 nodes, heights 1-212`.
pub(crate) fn held_lines(report: &Report) -> Vec<String> {
    group_lines(report.checks.iter(), ObligationState::Held, |check, held| {
        let all = check
            .obligations
            .iter()
            .flat_map(|obligation| &obligation.nodes)
            .unique()
            .count();
        let extent = prefixed(", ", Some(&check.extent).filter(|extent| !extent.is_empty()));
        let exemptions = describe_exemptions(&check.exemptions);
        // The summary has rows of its own for the steps and the faults.
        match all {
            0 => (!check.extent.is_empty()).then(|| format!("{}{exemptions}", check.extent)),
            _ => Some(format!("{} of {all} nodes{extent}{exemptions}", held.nodes.len())),
        }
    })
}

/// Describes the longest exemptions as a suffix, such as ``; validator-3 exempt for 6.0s of 40s (kill `victim`)``.
fn describe_exemptions(exemptions: &[ExemptionReport]) -> String {
    let longest = exemptions
        .iter()
        .sorted_by_key(|exemption| Reverse(exemption.duration_ms));
    let mut parts = longest.take(MAX_EXEMPTIONS).map(describe_exemption).collect_vec();
    if exemptions.len() > MAX_EXEMPTIONS {
        let more = count(exemptions.len() - MAX_EXEMPTIONS, "more exemption");
        parts.push(format!("{more} in verdict.json"));
    }
    parts.iter().map(|part| format!("; {part}")).join("")
}

fn describe_exemption(
    ExemptionReport {
        nodes,
        cause,
        duration_ms,
    }: &ExemptionReport,
) -> String {
    let subject = match nodes.as_slice() {
        [] => String::new(),
        nodes => format!("{} ", format_node_names(nodes)),
    };
    match duration_ms {
        Some((exempt, total)) => {
            let exempt = format_seconds(Ms(*exempt));
            let total = format_seconds(Ms(*total));
            format!("{subject}exempt for {exempt} of {total} ({cause})")
        }
        None => format!("{subject}exempt during {cause}"),
    }
}

/// Counts the invariants of all networks of a run that has passed: `13 invariants held, 1 waived`. One that is waived
/// on any node counts as waived, and one that does not apply is left out.
pub(crate) fn count_invariants(report: &Report) -> String {
    let reports = std::iter::once(report).chain(report.networks.values());
    let invariants = reports
        .flat_map(|report| &report.checks)
        .filter(|check| check.step.is_none() && !check.inapplicable);
    let mut worst: BTreeMap<&str, ObligationState> = BTreeMap::new();
    for check in invariants {
        for obligation in &check.obligations {
            // The steps and the faults have checks without nodes, which are not invariants.
            if obligation.state != ObligationState::Held || !obligation.nodes.is_empty() || !check.extent.is_empty() {
                let state = worst.entry(&check.name).or_insert(obligation.state);
                *state = obligation.state.min(*state);
            }
        }
    }
    let held = worst.values().filter(|state| **state == ObligationState::Held).count();
    match worst.len() - held {
        0 => format!("{} held", count(held, "invariant")),
        waived => format!("{} held, {waived} waived", count(held, "invariant")),
    }
}

/// Returns one line for each group of invariants that are in `state` for the same reason. Those that do not apply to
/// the network come last, and only if `is_full`.
pub(crate) fn reason_lines(report: &Report, state: ObligationState, is_full: bool) -> Vec<String> {
    let checks = report.checks.iter().filter(|check| is_full || !check.inapplicable);
    let checks = checks.sorted_by_key(|check| check.inapplicable);
    group_lines(checks, state, |_, obligation| {
        Some(match obligation.nodes.as_slice() {
            [] => obligation.reason.clone(),
            nodes => format!("{} ({})", obligation.reason, format_node_names(nodes)),
        })
    })
}

fn group_lines<'a>(
    checks: impl Iterator<Item = &'a CheckReport>,
    state: ObligationState,
    describe: impl Fn(&CheckReport, &ObligationReport) -> Option<String>,
) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for check in checks.filter(|check| check.step.is_none()) {
        let obligations = check.obligations.iter().filter(|obligation| obligation.state == state);
        for text in obligations.filter_map(|obligation| describe(check, obligation)) {
            match groups.iter_mut().find(|(known, _)| *known == text) {
                Some((_, names)) => names.push(&check.name),
                None => groups.push((text, vec![&check.name])),
            }
        }
    }
    groups
        .into_iter()
        .map(|(text, names)| format!("{}: {text}", names.join(", ")))
        .collect()
}
