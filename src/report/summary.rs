//! The one-screen summary of a run: at most [`LINES`] lines of [`WIDTH`] columns, except that paths and commands are
//! never wrapped.
//!
//! A passed run shows its coverage, steps and faults. Any other run shows the most severe finding with its evidence,
//! the relevant files, and the command to reproduce it. A failed revert always comes first, followed by an exhausted
//! host resource.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use trialnet_model::crash::CAUSE_LABEL;
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::verdict::{FaultReport, Finding, MoveReport, Report, StepEnd, StepReport, UpgradeReport, Verdict};
use trialnet_model::{Action, BackendKind, Plan};

use super::describe::{
    count, ellipsize, format_elapsed, format_node_names, format_seconds, from_ready, invariant_keyword, step_result,
    strip_controls, table, wrap,
};
use super::run_dir::{LogTail, RECORDS, log_tails};
use crate::ui::paint;

/// Maximum number of lines in a summary.
pub const LINES: usize = 40;
/// Maximum line width, except for lines with a path or a command.
pub const WIDTH: usize = 100;
/// The finding code for a fault that could not be reverted.
pub const REVERT_FAILED: &str = "infra/revert-failed";

/// Labels are padded to this width, after two spaces.
const LABEL: usize = 12;
/// The width left for the text after a label.
const TEXT: usize = WIDTH - LABEL - 4;
/// Maximum number of steps listed. Longer scenarios show the steps around the first one that is not ok.
const MAX_STEPS: usize = 8;
/// Maximum number of faults listed.
const MAX_FAULTS: usize = 9;
/// Number of log lines shown.
const TAIL_LINES: usize = 5;
/// Maximum number of log files listed.
const LOG_FILES: usize = 2;

/// The inputs of a summary other than the report.
#[derive(Clone, Debug, Default)]
pub struct Context<'a> {
    /// The plan.
    pub plan: Option<&'a Plan>,
    /// The run directory.
    pub run_dir: Option<&'a Path>,
    /// The command that reproduces the run.
    pub reproduce: Option<String>,
    /// The logs of the node that the first finding is about.
    pub logs: &'a [LogTail],
}

/// Renders the summary as colored text, without a trailing newline.
#[must_use]
pub fn summary(report: &Report, context: &Context<'_>) -> String {
    let mut lines = revert_failure_lines(report, context.plan);
    if report.verdict == Verdict::Passed {
        push_passed(&mut lines, report, context);
    } else {
        push_failed(&mut lines, report, context);
    }
    lines.join("\n")
}

/// Formats the resources that teardown could not remove; `None` if there are none. Printed to stderr after the summary;
/// does not affect the verdict.
#[must_use]
pub fn format_leftovers(leftovers: &[String]) -> Option<String> {
    if leftovers.is_empty() {
        return None;
    }
    let lines: Vec<String> = leftovers
        .iter()
        .map(|what| format!("  {}", strip_controls(what)))
        .collect();
    let what = count(leftovers.len(), "resource");
    Some(format!(
        "{} {what} could not be removed; run `trialnet gc` to retry:\n{}",
        paint::warn("LEFT BEHIND"),
        lines.join("\n")
    ))
}

/// Returns the command that reproduces a run: the same seed and, for a `[matrix]`, the same combination.
#[must_use]
pub fn reproduce_command(file: &Path, report: &Report, plan: Option<&Plan>) -> String {
    let mut command = format!("trialnet run {}", quote(&file.display().to_string()));
    let matrix = plan.map(|plan| &plan.matrix).filter(|matrix| !matrix.is_empty());
    if matrix.is_some() {
        command = format!("{command} --only {}", report.scenario);
    }
    // A matrix seed is part of the run's name.
    if matrix.is_none_or(|matrix| !matrix.contains_key("seed")) {
        command = format!("{command} --seed {}", report.seed);
    }
    if report.backend == BackendKind::Kubernetes {
        command.push_str(" --backend kubernetes");
    }
    command
}

/// Summarizes several runs as colored text: the number that passed, and the directory of each that did not.
#[must_use]
pub fn summarize_runs(runs: &[(PathBuf, Report)]) -> String {
    let others = runs.iter().filter(|(_, report)| report.verdict != Verdict::Passed);
    let rows: Vec<[String; 4]> = others
        .map(|(run_dir, report)| {
            let reason = report.findings.first().map(finding_label).unwrap_or_default();
            let run_dir = run_dir.display().to_string();
            [
                headline(report.verdict),
                report.scenario.clone(),
                ellipsize(&reason, 60),
                run_dir,
            ]
        })
        .collect();
    let all = count(runs.len(), "run");
    if rows.is_empty() {
        return paint::good(&format!("{all}, all passed"));
    }
    let passed = format!("{all}, {} passed", runs.len() - rows.len());
    format!("{}\n{}", paint::bad(&passed), table("  ", &rows))
}

/// Returns the log tails of the node that the first finding names.
#[must_use]
pub fn logs(report: &Report, run_dir: &Path) -> Vec<LogTail> {
    let node = report.findings.first().and_then(|finding| finding.node.as_deref());
    node.map(|node| log_tails(run_dir, node, TAIL_LINES))
        .unwrap_or_default()
}

/// Formats a verdict as a heading.
#[must_use]
pub fn headline(verdict: Verdict) -> String {
    verdict.to_string().to_uppercase()
}

/// Formats a finding's code and location: `safety/fork on validator-2 at height 13`.
#[must_use]
pub fn finding_label(finding: &Finding) -> String {
    let node = finding
        .node
        .as_ref()
        .map(|node| format!(" on {node}"))
        .unwrap_or_default();
    let height = finding
        .height
        .map(|height| format!(" at height {height}"))
        .unwrap_or_default();
    format!("{}{node}{height}", finding.code)
}

/// Formats faults as `split (partition on validator-0..3), victim (kill on validator-2)`, or `none`.
#[must_use]
pub fn fault_names(report: &Report, ids: &[String]) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    let known = |id: &String| match report.faults.iter().find(|fault| fault.id == *id) {
        Some(fault) if !fault.targets.is_empty() => {
            format!("{id} ({} on {})", fault.kind, format_node_names(&fault.targets))
        }
        Some(fault) => format!("{id} ({})", fault.kind),
        None => id.clone(),
    };
    ids.iter().map(known).collect::<Vec<_>>().join(", ")
}

fn revert_failure_lines(report: &Report, plan: Option<&Plan>) -> Vec<String> {
    let mut broken = report.findings.iter().filter(|finding| finding.code == REVERT_FAILED);
    let Some(first) = broken.next() else { return Vec::new() };
    let others = broken.count();
    let more = if others > 0 {
        format!(" (and {others} more)")
    } else {
        String::new()
    };
    let on = first
        .node
        .as_ref()
        .map(|node| format!(" on {node}"))
        .unwrap_or_default();
    // `gc` does not remove attached pods, because trialnet did not create them.
    let attached = plan.and_then(|plan| plan.network.attach.as_ref());
    let remedy = match attached {
        Some(attach) => format!("check with `kubectl --namespace {} get pods`", attach.namespace),
        None => "repair with `trialnet gc`".to_owned(),
    };
    let text = format!(
        "{remedy}: fault {}{on}{more}: {}",
        ellipsize(&fault_names(report, &first.faults), 40),
        first.observed
    );
    let mut lines: Vec<String> = wrap(&text, WIDTH - 14, 2);
    for (index, line) in lines.iter_mut().enumerate() {
        let label = if index == 0 {
            paint::bad("NOT REVERTED")
        } else {
            " ".repeat(12)
        };
        *line = format!("{label}  {line}");
    }
    lines.push(String::new());
    lines
}

fn push_passed(lines: &mut Vec<String>, report: &Report, context: &Context<'_>) {
    let disabled: Vec<&str> = report
        .disabled_invariants
        .iter()
        .copied()
        .map(invariant_keyword)
        .collect();
    let disabled = if disabled.is_empty() {
        String::new()
    } else {
        paint::warn(&format!("  (not checked: {})", disabled.join(", ")))
    };
    lines.push(format!(
        "{}  {}{disabled}",
        paint::good(&headline(report.verdict)),
        paint::bold(&report.scenario)
    ));
    if let Some(description) = context.plan.and_then(|plan| plan.description.as_deref()) {
        lines.extend(
            wrap(description, WIDTH - 2, 2)
                .into_iter()
                .map(|line| paint::dim(&format!("  {line}"))),
        );
    }
    lines.push(String::new());
    push_row(lines, "heights", &format_coverage(report), 2);
    let succeeded = report.steps.iter().filter(|step| step.state == StepEnd::Ok).count();
    push_row(
        lines,
        "steps",
        &format!("{succeeded} of {} passed", report.steps.len()),
        1,
    );
    push_upgrades(lines, report, context.plan);
    push_faults(lines, report);
    if !report.timings.is_empty() {
        push_row(lines, "timings", &timings(report), 2);
    }
    push_unwrapped(
        lines,
        "evidence",
        context.run_dir.map(|run_dir| run_dir.display().to_string()),
    );
    push_unwrapped(lines, "reproduce", context.reproduce.clone());
}

fn push_failed(lines: &mut Vec<String>, report: &Report, context: &Context<'_>) {
    let label = headline(report.verdict);
    let label = match report.verdict {
        Verdict::Infrastructure | Verdict::Interrupted | Verdict::Inconclusive => paint::warn(&label),
        _ => paint::bad(&label),
    };
    let first = report.findings.first();
    let mut what = first
        .map(|finding| ellipsize(&format!(": {}", finding_label(finding)), WIDTH - 40))
        .unwrap_or_default();
    if let Some(at) = report.findings.iter().position(|finding| is_exhaustion(&finding.code)) {
        // Not truncated, because it contains a path.
        let cause = strip_controls(
            report.findings[at]
                .observed
                .split([';', '\n'])
                .next()
                .unwrap_or_default(),
        );
        if at == 0 {
            what = format!("{what}: {cause}");
        } else {
            lines.push(format!("{}  {cause}", paint::warn("HOST EXHAUSTED")));
        }
    }
    lines.push(format!("{label}  {}{what}", paint::bold(&report.scenario)));
    lines.push(String::new());
    if let Some(first) = first {
        push_evidence(lines, report, first);
    }
    push_row(lines, "heights", &format_coverage(report), 1);
    push_upgrades(lines, report, context.plan);
    push_other_findings(lines, report);
    lines.push(String::new());
    push_steps(lines, &report.steps);
    lines.push(String::new());
    // After a crash the log ends in a stack trace, which would only distract from the cause.
    let explained = first.is_some_and(|finding| finding.observed.contains(CAUSE_LABEL));
    for log in context.logs.iter().take(LOG_FILES) {
        push_unwrapped(lines, "log", Some(log.path.display().to_string()));
        if explained {
            continue;
        }
        let left = TAIL_LINES / context.logs.len().clamp(1, LOG_FILES);
        let skip = log.lines.len().saturating_sub(left);
        let tail = log.lines.iter().skip(skip).map(|line| ellipsize(line, TEXT - 2));
        lines.extend(tail.map(|line| paint::dim(&format!("  {:LABEL$}  | {line}", ""))));
    }
    push_unwrapped(
        lines,
        "records",
        context
            .run_dir
            .map(|run_dir| run_dir.join(RECORDS).display().to_string()),
    );
    push_unwrapped(lines, "reproduce", context.reproduce.clone());
    push_unwrapped(
        lines,
        "explain",
        first.map(|finding| format!("trialnet explain {}", finding.code)),
    );
}

fn push_evidence(lines: &mut Vec<String>, report: &Report, finding: &Finding) {
    push_row(lines, "expected", &finding.expected, 3);
    // A crash cause uses the lines that would otherwise show the log tail.
    let extra = if finding.observed.contains(CAUSE_LABEL) {
        TAIL_LINES - 1
    } else {
        0
    };
    push_row(lines, "observed", &finding.observed, 4 + extra);
    push_row(lines, "since", &from_ready(finding.since_ms), 1);
    push_row(lines, "faults", &fault_names(report, &finding.faults), 2);
    if let Some(step) = finding
        .step
        .and_then(|index| report.steps.iter().find(|step| step.index == index))
    {
        push_row(lines, "step", &format!("{}: {}", step.index + 1, step.title), 1);
    }
}

/// Adds the counts of all other findings by code, most severe first.
fn push_other_findings(lines: &mut Vec<String>, report: &Report) {
    let mut by_code: BTreeMap<(Verdict, &str), usize> = BTreeMap::new();
    for finding in report.findings.iter().skip(1) {
        *by_code.entry((finding.class, &finding.code)).or_default() += 1;
    }
    if !by_code.is_empty() {
        let parts: Vec<String> = by_code
            .iter()
            .map(|((_, code), number)| format!("{number} × {code}"))
            .collect();
        push_row(lines, "also found", &parts.join(", "), 2);
    }
}

fn format_coverage(report: &Report) -> String {
    let coverage = report.coverage;
    if coverage.total == 0 {
        return "no blocks observed".to_owned();
    }
    let percent = coverage.compared.saturating_mul(100) / coverage.total;
    format!(
        "{} of {} heights ({percent} %) compared on at least two nodes",
        coverage.compared, coverage.total
    )
}

fn timings(report: &Report) -> String {
    let known = ["start", "run", "settle", "teardown"];
    let parts: Vec<String> = known
        .iter()
        .filter_map(|name| {
            report
                .timings
                .get(*name)
                .map(|ms| format!("{name} {}", format_seconds(*ms)))
        })
        .collect();
    parts.join(", ")
}

fn push_faults(lines: &mut Vec<String>, report: &Report) {
    // Upgrades have their own rows.

    let shown: Vec<&FaultReport> = report.faults.iter().filter(|fault| fault.kind != "upgrade").collect();
    for (index, fault) in shown.iter().take(MAX_FAULTS).enumerate() {
        let label = if index == 0 { "faults" } else { "" };
        push_row(lines, label, &format_fault_timeline(fault), 2);
    }
    if shown.len() > MAX_FAULTS {
        push_row(
            lines,
            "",
            &format!("and {}", count(shown.len() - MAX_FAULTS, "more fault")),
            1,
        );
    }
}

/// Adds the result of each upgrade, and how long mixed versions ran.
fn push_upgrades(lines: &mut Vec<String>, report: &Report, plan: Option<&Plan>) {
    // A key move is a validator change, which its step already reports.
    let moves_key = |step: usize| match plan.and_then(|plan| plan.steps.get(step)).map(|step| &step.action) {
        Some(Action::Upgrade(upgrade)) => upgrade.keys.is_some(),
        _ => false,
    };
    let begun = report.upgrades.iter();
    let begun = begun.filter(|upgrade| !upgrade.nodes.is_empty() && !moves_key(upgrade.step));
    for (index, upgrade) in begun.take(MAX_FAULTS).enumerate() {
        let label = if index == 0 { "upgrades" } else { "" };
        push_row(lines, label, &format_upgrade(upgrade), 2);
    }
    let mixed = report.mixed_versions.iter().map(|mixed| {
        let versions = mixed.versions.join(" and ");
        match mixed.to_ms {
            Some(to) => format!("{versions} for {}", format_seconds(to.abs_diff(mixed.from_ms))),
            None => format!("{versions} until the end"),
        }
    });
    let mixed: Vec<String> = mixed.collect();
    if !mixed.is_empty() {
        push_row(lines, "", &format!("mixed versions: {}", mixed.join(", ")), 2);
    }
}

/// Formats an upgrade: `roll: validator-0..2 to 0.38.26 in 9.8s; failed on validator-3; rolled back: validator-2,3`.
fn format_upgrade(UpgradeReport { id, to, nodes, .. }: &UpgradeReport) -> String {
    let of = |selected: &dyn Fn(&&MoveReport) -> bool| -> Vec<&str> {
        let selected = nodes.iter().filter(selected);
        selected.map(|one| one.node.as_str()).collect()
    };
    let mut parts = Vec::new();
    let done = of(&|one| !one.rollback && one.gated_ms.is_some());
    if !done.is_empty() {
        let first = nodes.iter().map(|one| one.begun_ms).min();
        let last = nodes
            .iter()
            .filter(|one| !one.rollback)
            .filter_map(|one| one.gated_ms)
            .max();
        let time = format_elapsed(first, last)
            .map(|time| format!(" in {time}"))
            .unwrap_or_default();
        let what = if nodes.iter().all(|one| one.from == one.to) {
            "new settings"
        } else {
            to
        };
        parts.push(format!("{} to {what}{time}", format_node_names(&done)));
    }
    let failed = of(&|one| !one.rollback && one.failed_ms.is_some());
    if !failed.is_empty() {
        parts.push(format!("failed on {}", format_node_names(&failed)));
    }
    let rolled_back = of(&|one| one.rollback && one.gated_ms.is_some());
    if !rolled_back.is_empty() {
        parts.push(format!("rolled back: {}", format_node_names(&rolled_back)));
    }
    let stuck = of(&|one| one.rollback && one.failed_ms.is_some());
    if !stuck.is_empty() {
        parts.push(format!("rollback failed: {}", format_node_names(&stuck)));
    }
    let open = of(&|one| one.gated_ms.is_none() && one.failed_ms.is_none());
    if !open.is_empty() {
        parts.push(format!("gate not passed: {}", format_node_names(&open)));
    }
    format!("{id}: {}", parts.join("; "))
}

/// Formats a fault's timeline: `victim (kill on validator-2): verified in 0.2s, active for 5.1s, 9 blocks committed,
/// revert verified in 0.1s, recovered in 1.9s`. All times come from probes, except the end of *active*, which is when
/// the revert was reported done.
fn format_fault_timeline(fault: &FaultReport) -> String {
    let FaultReport {
        id,
        kind,
        targets,
        planned_ms,
        injected_ms: _,
        verified_ms,
        blocks,
        manual_heal_ms: by_hand_ms,
        reverted_ms,
        revert_verified_ms,
        recovery_ms,
        dropped,
        skipped,
    } = fault;
    if let Some(reason) = skipped {
        return format!("{id} ({kind} on {}): skipped: {reason}", format_node_names(targets));
    }
    let parts = [
        format_elapsed(*planned_ms, *verified_ms).map(|time| format!("verified in {time}")),
        format_elapsed(*verified_ms, *reverted_ms).map(|time| format!("active for {time}")),
        blocks.map(|blocks| format!("{blocks} block{} committed", if blocks == 1 { "" } else { "s" })),
        by_hand_ms.map(|_| "healed manually".to_owned()),
        format_elapsed(*reverted_ms, *revert_verified_ms).map(|time| format!("revert verified in {time}")),
        recovery_ms.map(|time| format!("recovered in {}", format_seconds(time))),
        (!dropped.is_empty()).then(|| format!("dropped on {}", format_node_names(&dropped.keys().collect::<Vec<_>>()))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let timeline = if planned_ms.is_none() {
        "never injected".to_owned()
    } else if parts.is_empty() {
        "no effect observed".to_owned()
    } else {
        parts.join(", ")
    };
    format!("{id} ({kind} on {}): {timeline}", format_node_names(targets))
}

fn push_steps(lines: &mut Vec<String>, steps: &[StepReport]) {
    let first_bad = steps.iter().position(|step| step.state != StepEnd::Ok).unwrap_or(0);
    let from = if steps.len() <= MAX_STEPS {
        0
    } else {
        first_bad.saturating_sub(3).min(steps.len() - MAX_STEPS)
    };
    let to = (from + MAX_STEPS).min(steps.len());
    if from > 0 {
        push_row(lines, "ok", &format!("the first {}", count(from, "step")), 1);
    }
    for step in &steps[from..to] {
        let painted: fn(&str) -> String = match step.state {
            StepEnd::Ok => paint::good,
            StepEnd::Failed => paint::bad,
            StepEnd::NotReached if step.began_ms.is_none() => paint::dim,
            StepEnd::Inconclusive | StepEnd::NotReached => paint::warn,
        };
        let label = step_result(step);
        let time = format_elapsed(step.began_ms, step.ended_ms)
            .map(|time| format!("  ({time})"))
            .unwrap_or_default();
        let title = ellipsize(&format!("{:>2}. {}", step.index + 1, step.title), TEXT - 12);
        // Pad before coloring, because escape sequences would count toward the width.
        lines.push(format!("  {}  {title}{time}", painted(&format!("{label:<LABEL$}"))));
    }
    if to < steps.len() {
        let rest = &steps[to..];
        let reached = rest.iter().filter(|step| step.state != StepEnd::NotReached).count();
        let rest = count(rest.len(), "more step");
        let rest = if reached == 0 { format!("{rest}, not run") } else { rest };
        push_row(lines, "…", &rest, 1);
    }
}

/// Adds a label and its text, wrapped to at most `max_lines` lines.
fn push_row(lines: &mut Vec<String>, label: &str, text: &str, max_lines: usize) {
    for (index, line) in wrap(text, TEXT, max_lines).into_iter().enumerate() {
        let label = if index == 0 { label } else { "" };
        lines.push(format!("  {label:<LABEL$}  {line}"));
    }
}

/// Adds a label with a path or a command, unwrapped so that it can be copied.
fn push_unwrapped(lines: &mut Vec<String>, label: &str, path: Option<String>) {
    if let Some(path) = path {
        lines.push(format!("  {label:<LABEL$}  {path}"));
    }
}

/// Quotes an argument for a POSIX shell.
fn quote(argument: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "/._-+=:,@%".contains(c);
    if !argument.is_empty() && argument.chars().all(plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    fn shown(report: &Report, logs: &[LogTail]) -> String {
        let plan = sample::plan();
        let text = summary(
            report,
            &Context {
                plan: Some(&plan),
                run_dir: Some(Path::new(".trialnet/runs/kill-one-20261121T060000Z-a1b2c3")),
                reproduce: Some(reproduce_command(
                    Path::new("scenarios/devnode/kill-one.toml"),
                    report,
                    Some(&plan),
                )),
                logs,
            },
        );
        anstream::adapter::strip_str(&text).to_string()
    }

    fn assert_fits_screen(text: &str) {
        let number = text.lines().count();
        assert!(number <= LINES, "{number} lines:\n{text}");
        for line in text.lines() {
            let width = line.chars().count();
            assert!(width <= WIDTH, "{width} columns: {line}");
            assert!(!line.ends_with(' '), "trailing space: {line:?}");
        }
    }

    #[test]
    fn every_verdict_fits_on_one_screen() {
        for report in sample::every_verdict() {
            let text = shown(&report, &sample::logs());
            assert_fits_screen(&text);
            insta::assert_snapshot!(report.verdict.to_string().replace(' ', "-"), text);
        }
    }

    #[test]
    fn headline_lists_disabled_invariants() {
        let mut report = sample::passed();
        report.disabled_invariants = vec![trialnet_model::Invariant::Fork, trialnet_model::Invariant::MaxLag];
        let text = shown(&report, &[]);
        assert_eq!(
            text.lines().next(),
            Some("PASSED  kill-one  (not checked: fork, max-lag)")
        );
    }

    #[test]
    fn a_failed_revert_is_the_first_line() {
        let text = shown(&sample::revert_failed(), &[]);
        assert_fits_screen(&text);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn an_exhausted_resource_is_in_the_first_line() {
        let full = Finding {
            code: "infra/disk-full".to_owned(),
            class: Verdict::Infrastructure,
            node: None,
            height: None,
            observed: "the file system /data is full; free some space".to_owned(),
            ..sample::fork()
        };
        let mut report = sample::violated();
        report.findings.push(full.clone());
        let expected = "HOST EXHAUSTED  the file system /data is full\nSAFETY VIOLATED";
        assert!(shown(&report, &[]).starts_with(expected));
        (report.verdict, report.findings) = (full.class, vec![full]);
        let text = shown(&report, &[]);
        let first = text.lines().next().unwrap();
        assert!(
            first.ends_with(": infra/disk-full: the file system /data is full"),
            "{text}"
        );
    }

    #[test]
    fn oversized_report_fits_on_one_screen() {
        let text = shown(&sample::oversized(), &sample::logs());
        assert_fits_screen(&text);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn leftovers_are_reported() {
        assert_eq!(format_leftovers(&[]), None);
        let text = format_leftovers(&["process 12 (validator-0)".to_owned()]).unwrap();
        assert_eq!(
            anstream::adapter::strip_str(&text).to_string(),
            "LEFT BEHIND 1 resource could not be removed; run `trialnet gc` to retry:\n  process 12 (validator-0)"
        );
    }

    #[test]
    fn summarizes_several_runs() {
        let shown = |runs: &[(PathBuf, Report)]| anstream::adapter::strip_str(&summarize_runs(runs)).to_string();
        let passed = (PathBuf::from("out/a"), sample::passed());
        assert_eq!(shown(&[passed.clone(), passed.clone()]), "2 runs, all passed");
        let violated = (PathBuf::from("out/b"), sample::violated());
        assert_eq!(
            shown(&[passed.clone(), violated, passed]),
            "3 runs, 2 passed\n  SAFETY VIOLATED  kill-one  safety/fork on validator-2 at height 13  out/b"
        );
    }

    #[test]
    fn reproduce_command_selects_the_same_run() {
        let (mut report, mut plan) = (sample::passed(), sample::plan());
        let again = |report: &Report, plan: &Plan| reproduce_command(Path::new("a b.toml"), report, Some(plan));
        assert_eq!(again(&report, &plan), "trialnet run 'a b.toml' --seed 42");
        plan.matrix.insert("version".into(), "0.38.17".into());
        report.scenario = "a-0-38-17".into();
        report.backend = BackendKind::Kubernetes;
        assert_eq!(
            again(&report, &plan),
            "trialnet run 'a b.toml' --only a-0-38-17 --seed 42 --backend kubernetes"
        );
        plan.matrix.insert("seed".into(), 42.into());
        report.backend = BackendKind::Local;
        assert_eq!(again(&report, &plan), "trialnet run 'a b.toml' --only a-0-38-17");
    }

    #[test]
    fn arguments_are_quoted_for_the_shell() {
        assert_eq!(quote("scenarios/a-b_1.toml"), "scenarios/a-b_1.toml");
        assert_eq!(quote("my file's.toml"), r"'my file'\''s.toml'");
    }
}
