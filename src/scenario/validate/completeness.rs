//! The checks that a further step could satisfy, and that therefore apply only to a complete list of steps.

use std::collections::BTreeSet;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Capability, Condition, Start, Window};

use super::phase_results::CheckedNetwork;
use super::reporter::Reporter;
use super::steps::context::CheckedSteps;
use super::steps::expect::vacuous::{may_misbehave, possible_versions};
use super::steps::keys::ACTIONS;
use super::steps::timeline::Timeline;
use crate::diag::{Problem, Span, list};
use crate::raw::{self, At, Named};

/// Reports nodes that no step starts, and expectations on a version that no step installs.
/// `timeline` is the state after the last step.
pub(super) fn check_complete(
    steps: &CheckedSteps<'_>,
    timeline: &Timeline,
    raw: &raw::Scenario,
    out: &mut Reporter<'_>,
) {
    if raw.steps.is_none() && raw.present.has("steps") {
        return;
    }
    let tables = raw.steps.as_ref().map_or(&[][..], |tables| tables);
    if let Some(groups) = raw.network.as_ref().and_then(|network| network.groups.as_ref()) {
        check_never_started(&steps.net, timeline, groups, tables, out);
    }
    // A rejected step may be the upgrade to the version.
    if steps.net.chain.is_some() && !out.has_errors() {
        check_never_versions(&steps.net, timeline, &steps.spans, out);
    }
}

/// Reports nodes with `start = "manual"` that no step starts.
fn check_never_started(
    net: &CheckedNetwork,
    timeline: &Timeline,
    groups: &At<Named<raw::Group>>,
    steps: &[At<raw::Step>],
    out: &mut Reporter<'_>,
) {
    // A rejected step may be the missing `start`, and it has already been reported.
    let unclear = steps.iter().enumerate().any(|(index, step)| {
        let may_start = matches!(step.present.among(&ACTIONS)[..], [] | [("start" | "scale", _), ..]);
        may_start && net.plan.step_at(index).is_none()
    });
    let nodes = &net.plan.network.nodes;
    if unclear || !net.nodes_known || nodes.iter().all(|node| node.start == Start::Manual) {
        return;
    }
    for (name, group) in &groups.0 {
        let Some(start) = &group.start else { continue };
        let all = net.nodes_where(|node| node.group == name.value);
        let never = &(&all - &timeline.started) - &out.used_before_start;
        let names = net.names(&never);
        let Some(first) = names.first() else { continue };
        let example = if never.len() > 1 && never == all {
            format!("group:{name}")
        } else {
            first.to_string()
        };
        let message = format!("no step starts {}", list(&names, 6));
        let help = format!("add a step `start = {{ nodes = [\"{example}\"] }}`, or remove `start = \"manual\"`");
        out.report(code::NEVER_STARTED, &start.at, message, "requires a `start` step", help);
    }
}

/// Warns of `never` expectations on a version that no node can report, which is probably a typo.
fn check_never_versions(net: &CheckedNetwork, timeline: &Timeline, spans: &[Span], out: &mut Reporter<'_>) {
    if !net.plan.network_has(Capability::StartedByRun) || may_misbehave(net) {
        return;
    }
    let reported: Option<Vec<BTreeSet<String>>> = (0..net.plan.network.nodes.len())
        .map(|node| possible_versions(net, timeline, node))
        .collect();
    let Some(reported) = reported else { return };
    let reported: BTreeSet<String> = reported.into_iter().flatten().collect();
    let help = format!(
        "possible versions: {}",
        list(&reported.iter().cloned().collect::<Vec<_>>(), 6)
    );
    for step in &net.plan.steps {
        if let Action::Expect(expect) = &step.action
            && expect.window == Window::Never
            && let Condition::Version(test) = &expect.condition
            && let Some(is) = test.only_text()
            && !reported.contains(is)
            && !net.plan.versions.contains_key(is)
        {
            let message = format!("this can never fail: no node can report version \"{is}\"");
            let span = spans.get(step.index).unwrap_or(&(0..0));
            let problem = Problem::new(code::VACUOUS_EXPECTATION, span, message);
            out.warn(problem.label("same result in every run").help(&help));
        }
    }
}
