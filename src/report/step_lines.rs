//! The default output of a run: a heading, one line for each step, and one for the checks after the last step.

use std::collections::BTreeMap;

use itertools::Itertools;
use trialnet_model::duration::format_seconds;
use trialnet_model::record::load::LoadGoal;
use trialnet_model::series::{BuiltinSeries, Statistic};
use trialnet_model::verdict::{ObligationState, OverlapReport, Report, StepEnd, StepReport, Verdict};
use trialnet_model::{
    Action, Capability, Condition, Disruption, Fault, Ms, Plan, ProcessAction, Provider, Removal, Role, Step, StepId,
    Window, count,
};

use crate::describe::{describe_condition, describe_step};
use crate::node_names::format_node_names;
use crate::text::{ellipsize, prefixed, wrap};
use crate::time::elapsed;
use crate::ui::paint;

/// The columns before a line's text: the indentation and the mark.
const MARK_WIDTH: usize = 4;
/// The columns of the time after a line's text, with the spaces before it.
const TIME_WIDTH: usize = 8;
/// The least width of the text column, if the terminal has room for it.
const MIN_TEXT_WIDTH: usize = 52;

/// Formats the lines of one network, and remembers which steps it has shown.
pub(crate) struct StepLines {
    /// The greatest width of a line's text, in columns.
    max_text: usize,
    /// The width to which shorter texts are padded, so that the times are aligned.
    padded_text: usize,
    /// The state in which each step was last shown, by step index.
    shown: BTreeMap<usize, StepEnd>,
}

impl StepLines {
    /// Creates the formatter for lines of at most `width` columns.
    pub(crate) fn new(plan: &Plan, width: usize) -> Self {
        let max_text = width.saturating_sub(MARK_WIDTH + TIME_WIDTH).max(1);
        let longest = plan.steps.iter().map(|step| label(plan, step).chars().count()).max();
        Self {
            max_text,
            padded_text: longest.unwrap_or(0).max(MIN_TEXT_WIDTH).min(max_text),
            shown: BTreeMap::new(),
        }
    }

    /// Returns the line of a step; `None` if it has been shown in this state, or belongs to another network.
    pub(crate) fn step(&mut self, plan: &Plan, result: &StepReport) -> Option<String> {
        let step = plan.steps.get(result.index).filter(|step| step.remote().is_none())?;
        if self.shown.insert(result.index, result.state) == Some(result.state) {
            return None;
        }
        let note = match (result.state, &result.overlap) {
            (StepEnd::NotReached, _) => " (not finished)".to_owned(),
            (StepEnd::Ok, _) if let Some(code) = step.fails_with => format!(" ({code}, as declared)"),
            (_, Some(overlap)) => format!(" ({})", describe_overlap(step, overlap)),
            (StepEnd::Ok, None) if tests_statistic(step) => format!(": {}", result.observed),
            (_, None) => String::new(),
        };
        let time = elapsed(result.began_ms, result.ended_ms);
        Some(self.format(result.state, &label_as_sent(plan, step, Some(result)), &note, time))
    }

    /// Returns the lines that remain when the run is over: the steps whose result is new, the chaos schedule, and the
    /// checks after the last step.
    pub(crate) fn finish(&mut self, plan: &Plan, report: &Report) -> Vec<String> {
        let has_run = |step: &&StepReport| step.began_ms.is_some() || step.state != StepEnd::NotReached;
        let (ran, not_run): (Vec<_>, Vec<_>) = report.steps.iter().partition(has_run);
        let mut lines = ran.iter().filter_map(|step| self.step(plan, step)).collect_vec();
        let is_own = |step: &&&StepReport| plan.steps.get(step.index).is_some_and(|step| step.remote().is_none());
        if let not_run @ 1.. = not_run.iter().filter(is_own).count() {
            let text = format!("{} not run", count(not_run, "step"));
            lines.push(self.format(StepEnd::NotReached, &text, "", None));
        }
        let has_passed = report.verdict == Verdict::Passed;
        if let Some(text) = describe_chaos(plan, report) {
            let state = if has_passed { StepEnd::Ok } else { StepEnd::NotReached };
            lines.push(self.format(state, &format!("{text}; seed {}", report.seed), "", None));
        }
        if let Some(text) = describe_closing_checks(report).filter(|_| has_passed) {
            lines.push(self.format(StepEnd::Ok, &text, "", report.timings.get("settle").copied()));
        }
        lines
    }

    /// Formats a line. If it is too long, `text` loses words before `note` does.
    fn format(&self, state: StepEnd, text: &str, note: &str, time_ms: Option<u64>) -> String {
        let mark = match state {
            StepEnd::Ok => paint::good("✓"),
            StepEnd::Failed => paint::bad("✗"),
            StepEnd::Inconclusive => paint::warn("?"),
            StepEnd::NotReached => paint::dim("-"),
        };
        let max_text = self.max_text + if time_ms.is_none() { TIME_WIDTH } else { 0 };
        let room = max_text.saturating_sub(note.chars().count()).max(max_text / 2);
        let text = wrap(&(wrap(text, room.max(1), 1).concat() + note), max_text, 1).concat();
        match time_ms.map(Ms).map(format_seconds) {
            Some(time) => {
                let width = self.padded_text;
                format!("  {mark} {text:<width$} {}", paint::dim(&format!("{time:>7}")))
            }
            None => format!("  {mark} {text}"),
        }
    }
}

/// Returns whether a step measures one number over a period, which is of interest although the step has passed.
fn tests_statistic(step: &Step) -> bool {
    let Action::Expect(expect) = &step.action else {
        return false;
    };
    let is_of_one = |nodes: &Vec<_>| nodes.len() == 1;
    match &expect.condition {
        Condition::Load { goal, .. } => matches!(goal, LoadGoal::Committed(_)) || expect.window == Window::Now,
        Condition::Series(tested) if tested.builtin() == Some(BuiltinSeries::BlockTime) => true,
        Condition::Series(tested) => {
            tested.statistic != Statistic::Last && expect.nodes.as_ref().is_some_and(is_of_one)
        }
        _ => false,
    }
}

/// Returns the first line of a run: `pod-kill: 4 × cometbft 0.38.17 on kind, ready in 5.4s`. `ready` is the time from
/// the start of the run, or `None` if the network never became ready.
pub(crate) fn heading(plan: &Plan, provider: Option<Provider>, ready: Option<Ms>) -> String {
    let nodes = plan.network.permanent_nodes().collect_vec();
    let of_version = |version: &String| {
        let number = nodes.iter().filter(|node| node.version == *version).count();
        // The version of attached pods is not the scenario's choice.
        let version = prefixed(" ", plan.network_has(Capability::StartedByRun).then_some(version));
        format!("{number} × {}{version}", plan.network.chain_name())
    };
    let programs = nodes
        .iter()
        .map(|node| &node.version)
        .unique()
        .map(of_version)
        .join(", ");
    let validators = nodes.iter().filter(|node| node.role == Role::Validator).count();
    let roles = (validators < nodes.len()).then(|| format!("({})", count(validators, "validator")));
    let place = match provider {
        None | Some(Provider::Existing) => plan.backend.properties().place,
        Some(provider) => provider.as_str(),
    };
    let ready = prefixed(", ready in ", ready.map(format_seconds));
    format!("{}: {programs}{} on {place}{ready}", plan.title(), prefixed(" ", roles))
}

/// Returns a step's name, or else what it does. Timeouts are left out: a finding has the one that has expired.
pub(crate) fn label(plan: &Plan, step: &Step) -> String {
    label_as_sent(plan, step, None)
}

/// Like [`label`], with the values that the step's `result` has for its templates.
pub(crate) fn label_as_sent(plan: &Plan, step: &Step, result: Option<&StepReport>) -> String {
    let rendered = result.and_then(|result| result.rendered.as_ref());
    let rendered = rendered.map(|text| ellipsize(&text.replace('\n', " "), 160));
    // The reader has not chosen a default ID, and would not recognize it.
    let fault_name = |id: &StepId| match plan.faults().find(|(_, fault)| fault.id == *id) {
        Some((step, fault)) if *id == format!("step-{}", step.index + 1) => {
            let noun = name_kind(fault);
            match plan.faults().filter(|(_, other)| name_kind(other) == noun).count() {
                1 => format!("the {noun}"),
                _ => format!("the {noun} of step {}", step.index + 1),
            }
        }
        _ => id.to_string(),
    };
    match (&step.name, &step.action) {
        (Some(name), _) => name.clone(),
        (None, Action::Heal { faults }) => format!("heal {}", faults.iter().map(fault_name).join(", ")),
        (None, Action::Join { id, .. }) => format!("wait for {id} to end"),
        // A version such as "new" says nothing about what has run.
        (None, Action::Upgrade(upgrade))
            if upgrade.keys.is_none() && !upgrade.expect_version.is_empty() && upgrade.to != upgrade.expect_version =>
        {
            let (to, reported) = (format!(" to {}", upgrade.to), &upgrade.expect_version);
            describe_step(step).replacen(&to, &format!("{to} ({reported})"), 1)
        }
        (None, Action::Load(load)) => {
            let kind = match load.generation {
                Some(_) => "generated load",
                None if load.checked => "checked load",
                None => "load",
            };
            match load.ramp.len() {
                0 => format!("{kind} of {}{}", load.describe_rate(), prefixed(" for ", load.duration)),
                _ => format!("ramp from {}", load.describe_rate()),
            }
        }
        (None, Action::Expect(expect)) => {
            let subject = match &expect.condition {
                _ if let Some(rendered) = rendered => rendered,
                Condition::Halt { of } => format!("halt (caused by {})", fault_name(of)),
                Condition::Recovery { of } => format!("recovery from {}", fault_name(of)),
                other => describe_condition(other),
            };
            let nodes = prefixed(" on ", expect.nodes.as_deref().map(format_node_names));
            let during = prefixed(" during ", step.during.as_ref().map(fault_name));
            match expect.window {
                Window::Now if expect.covers_run() => format!("{subject}{nodes} so far"),
                Window::Now | Window::Within(_) => format!("{subject}{nodes}{during}"),
                Window::For(duration) => format!("{subject}{nodes} for {duration}"),
                Window::Never => format!("never {subject}{nodes}"),
            }
        }
        (None, _) if let Some(rendered) = rendered => rendered,
        (None, _) => describe_step(step).replace(" until healed", ""),
    }
}

/// Names the kind of a fault. `delete_pod` and `evict` are short for a `kill`, but their reader has not written that.
fn name_kind(fault: &Fault) -> &str {
    for disruption in fault.disruptions() {
        match disruption {
            Disruption::Process(ProcessAction::RemovePod(Removal::Evict)) => return "eviction",
            Disruption::Process(ProcessAction::RemovePod(_)) => return "deletion",
            _ => {}
        }
    }
    fault.keyword()
}

/// Says how much of a step fell inside a fault: `3 while validator-1 was down`.
pub(crate) fn describe_overlap(step: &Step, OverlapReport { nodes, blocks }: &OverlapReport) -> String {
    if let Action::Fault(_) = step.action {
        return format!("{} meanwhile", count(blocks, "block"));
    }
    let (names, verb) = (format_node_names(nodes), if nodes.len() == 1 { "was" } else { "were" });
    let counts_blocks =
        matches!(&step.action, Action::Expect(expect) if matches!(expect.condition, Condition::Progress { .. }));
    match blocks {
        0 if counts_blocks => format!("all after {names} {verb} back"),
        _ if counts_blocks && step.name.is_none() => format!("{blocks} while {names} {verb} down"),
        _ => format!("{} while {names} {verb} down", count(blocks, "block")),
    }
}

/// Counts the faults that the chaos schedule has injected: `chaos, 5 of 5 faults: 3 kill, 2 pause`.
fn describe_chaos(plan: &Plan, report: &Report) -> Option<String> {
    let schedule = &plan.chaos.as_ref()?.schedule;
    let is_scheduled = |id: &str| schedule.iter().any(|entry| entry.fault.id == id);
    let injected = (report.faults.iter()).filter(|fault| is_scheduled(&fault.id) && fault.verified_ms.is_some());
    let kinds = injected
        .map(|fault| &fault.kind)
        .sorted()
        .dedup_with_count()
        .collect_vec();
    let total: usize = kinds.iter().map(|(number, _)| number).sum();
    let kinds = kinds.iter().map(|(number, kind)| format!("{number} {kind}")).join(", ");
    let kinds = prefixed(": ", (total > 0).then_some(kinds));
    Some(format!("chaos, {total} of {}{kinds}", count(schedule.len(), "fault")))
}

/// Describes the recovery and the closing audit, as far as they have held on all nodes.
fn describe_closing_checks(report: &Report) -> Option<String> {
    let held = |name: &str| {
        let check = report.checks.iter().find(|check| check.name == name)?;
        let mut states = check.obligations.iter().map(|obligation| obligation.state);
        states.all(|state| state == ObligationState::Held).then_some(check)
    };
    let has_faults = report.faults.iter().any(|fault| fault.verified_ms.is_some());
    let recovery = held("recovery").map(|_| {
        if has_faults {
            "all nodes recovered"
        } else {
            "all nodes in sync"
        }
    });
    let heights = held("fork").and_then(|check| check.extent.split([',', '(']).next());
    let heights = heights.map(str::trim_end).filter(|range| !range.is_empty());
    let parts = [
        recovery.map(str::to_owned),
        heights.map(|range| format!("{range} compared")),
    ];
    Some(parts.iter().flatten().join("; ")).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use trialnet_model::{FaultDuration, Targets};
    use trialnet_testutil::sample;

    use super::*;

    #[test]
    fn the_removal_of_a_pod_is_not_called_a_kill() {
        for (disruption, noun) in [
            (sample::KILL, "kill"),
            (sample::remove_pod(Removal::Force), "deletion"),
            (sample::remove_pod(Removal::Evict), "eviction"),
        ] {
            let fault = sample::fault("a", disruption, Targets::Nodes(Vec::new()), FaultDuration::Immediate);
            assert_eq!(name_kind(&fault), noun);
        }
    }
}
