//! The end of a run on one screen: at most [`LINES`] lines of [`WIDTH`] columns, except that paths and commands are never broken.
//!
//! On *passed*: what was shown. On everything else: the worst finding with its evidence, where to look, and how to run it again.
//! A fault that could not be put back is the first line of all, followed by an exhausted host resource.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use trialnet_model::crash::CAUSE_LABEL;
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::verdict::{FaultReport, Finding, MoveReport, Report, StepEnd, StepReport, UpgradeReport, Verdict};
use trialnet_model::{Action, BackendKind, FaultKind, Plan};

use super::folder::{LogTail, RECORDS, log_tails};
use super::words::{between, clean, count, cut, from_ready, invariant, names, step_end, table, tenths, wrap};
use crate::ui::paint;

/// No summary is longer.
pub const LINES: usize = 40;
/// No line is wider, but those with a path or a command.
pub const WIDTH: usize = 100;
/// The finding's code of a fault that could not be taken back.
pub const REVERT_FAILED: &str = "infra/revert-failed";

/// Labels are padded to this width, after two spaces.
const LABEL: usize = 12;
/// What remains for the text after a label.
const TEXT: usize = WIDTH - LABEL - 4;
/// So many steps are listed; longer scenarios are shown around the first step that is not ok.
const STEPS: usize = 8;
/// So many faults are listed.
const FAULTS: usize = 9;
/// So many lines of a log are shown.
const TAIL: usize = 5;
/// So many logs of a node are named.
const LOG_FILES: usize = 2;

/// What a summary has to know besides the report.
#[derive(Clone, Debug, Default)]
pub struct Context<'a> {
    /// The plan.
    pub plan: Option<&'a Plan>,
    /// The run folder.
    pub folder: Option<&'a Path>,
    /// The command that runs it again.
    pub again: Option<String>,
    /// The logs of the node that the first finding is about.
    pub logs: &'a [LogTail],
}

/// The summary, with colours; ends without a line end.
#[must_use]
pub fn summary(report: &Report, context: &Context<'_>) -> String {
    let mut lines = not_put_back(report, context.plan);
    if report.verdict == Verdict::Passed {
        passed(&mut lines, report, context);
    } else {
        failed(&mut lines, report, context);
    }
    lines.join("\n")
}

/// What teardown could not remove, for stderr after the summary: it does not change the verdict.
#[must_use]
pub fn left_behind(leftovers: &[String]) -> Option<String> {
    if leftovers.is_empty() {
        return None;
    }
    let lines: Vec<String> = leftovers.iter().map(|what| format!("  {}", clean(what))).collect();
    let what = count(leftovers.len(), "thing");
    Some(format!(
        "{} {what} could not be removed; `trialnet gc` tries again:\n{}",
        paint::warn("LEFT BEHIND"),
        lines.join("\n")
    ))
}

/// The command that runs a scenario again with the same choices; of a file with a `[matrix]`, the same run.
#[must_use]
pub fn again(file: &Path, report: &Report, plan: Option<&Plan>) -> String {
    let mut command = format!("trialnet run {}", quote(&file.display().to_string()));
    let matrix = plan.map(|plan| &plan.matrix).filter(|matrix| !matrix.is_empty());
    if matrix.is_some() {
        command = format!("{command} --only {}", report.scenario);
    }
    // A seed of the matrix is in its name.
    if matrix.is_none_or(|matrix| !matrix.contains_key("seed")) {
        command = format!("{command} --seed {}", report.seed);
    }
    if report.backend == BackendKind::Kubernetes {
        command.push_str(" --backend kubernetes");
    }
    command
}

/// How several runs ended, each with its folder: how many passed, and where the evidence is of those that did not. With colours.
#[must_use]
pub fn of_several(runs: &[(PathBuf, Report)]) -> String {
    let others = runs.iter().filter(|(_, report)| report.verdict != Verdict::Passed);
    let rows: Vec<[String; 4]> = others
        .map(|(folder, report)| {
            let why = report.findings.first().map(place).unwrap_or_default();
            let folder = folder.display().to_string();
            [headline(report.verdict), report.scenario.clone(), cut(&why, 60), folder]
        })
        .collect();
    let all = count(runs.len(), "run");
    if rows.is_empty() {
        return paint::good(&format!("{all}, all passed"));
    }
    let passed = format!("{all}, {} passed", runs.len() - rows.len());
    format!("{}\n{}", paint::bad(&passed), table("  ", &rows))
}

/// The logs that belong under the summary of this report.
#[must_use]
pub fn logs(report: &Report, folder: &Path) -> Vec<LogTail> {
    let node = report.findings.first().and_then(|finding| finding.node.as_deref());
    node.map(|node| log_tails(folder, node, TAIL)).unwrap_or_default()
}

/// A verdict as a heading.
#[must_use]
pub fn headline(verdict: Verdict) -> String {
    verdict.to_string().to_uppercase()
}

/// `safety/fork on validator-2 at height 13`.
#[must_use]
pub fn place(finding: &Finding) -> String {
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

/// `split (partition on validator-0..3), victim (kill on validator-2)`; `none`.
#[must_use]
pub fn fault_names(report: &Report, ids: &[String]) -> String {
    if ids.is_empty() {
        return "none".to_owned();
    }
    let known = |id: &String| match report.faults.iter().find(|fault| fault.id == *id) {
        Some(fault) if !fault.targets.is_empty() => format!("{id} ({} on {})", fault.kind, names(&fault.targets)),
        Some(fault) => format!("{id} ({})", fault.kind),
        None => id.clone(),
    };
    ids.iter().map(known).collect::<Vec<_>>().join(", ")
}

fn not_put_back(report: &Report, plan: Option<&Plan>) -> Vec<String> {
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
    // What trialnet has not made it does not remove either.
    let found = plan.and_then(|plan| plan.network.attach.as_ref());
    let way = match found {
        Some(attach) => format!("look with `kubectl --namespace {} get pods`", attach.namespace),
        None => "repair with `trialnet gc`".to_owned(),
    };
    let text = format!(
        "{way}: fault {}{on}{more}: {}",
        cut(&fault_names(report, &first.faults), 40),
        first.seen
    );
    let mut lines: Vec<String> = wrap(&text, WIDTH - 14, 2);
    for (index, line) in lines.iter_mut().enumerate() {
        let label = if index == 0 {
            paint::bad("NOT PUT BACK")
        } else {
            " ".repeat(12)
        };
        *line = format!("{label}  {line}");
    }
    lines.push(String::new());
    lines
}

fn passed(lines: &mut Vec<String>, report: &Report, context: &Context<'_>) {
    let off: Vec<&str> = report.off.iter().copied().map(invariant).collect();
    let off = if off.is_empty() {
        String::new()
    } else {
        paint::warn(&format!("  (not judged: {})", off.join(", ")))
    };
    lines.push(format!(
        "{}  {}{off}",
        paint::good(&headline(report.verdict)),
        paint::bold(&report.scenario)
    ));
    if let Some(about) = context.plan.and_then(|plan| plan.about.as_deref()) {
        lines.extend(
            wrap(about, WIDTH - 2, 2)
                .into_iter()
                .map(|line| paint::dim(&format!("  {line}"))),
        );
    }
    lines.push(String::new());
    row(lines, "heights", &heights(report), 2);
    let held = report.steps.iter().filter(|step| step.state == StepEnd::Ok).count();
    row(lines, "steps", &format!("{held} of {} held", report.steps.len()), 1);
    upgrades(lines, report, context.plan);
    faults(lines, report);
    if !report.timings.is_empty() {
        row(lines, "times", &timings(report), 2);
    }
    path(
        lines,
        "evidence",
        context.folder.map(|folder| folder.display().to_string()),
    );
    path(lines, "again", context.again.clone());
}

fn failed(lines: &mut Vec<String>, report: &Report, context: &Context<'_>) {
    let word = headline(report.verdict);
    let word = match report.verdict {
        Verdict::Infrastructure | Verdict::Interrupted | Verdict::Inconclusive => paint::warn(&word),
        _ => paint::bad(&word),
    };
    let first = report.findings.first();
    let mut what = first
        .map(|finding| cut(&format!(": {}", place(finding)), WIDTH - 40))
        .unwrap_or_default();
    if let Some(at) = report.findings.iter().position(|finding| is_exhaustion(&finding.code)) {
        // Not cut, because it holds a path.
        let cause = clean(report.findings[at].seen.split([';', '\n']).next().unwrap_or_default());
        if at == 0 {
            what = format!("{what}: {cause}");
        } else {
            lines.push(format!("{}  {cause}", paint::warn("HOST EXHAUSTED")));
        }
    }
    lines.push(format!("{word}  {}{what}", paint::bold(&report.scenario)));
    lines.push(String::new());
    if let Some(first) = first {
        evidence(lines, report, first);
    }
    row(lines, "heights", &heights(report), 1);
    upgrades(lines, report, context.plan);
    others(lines, report);
    lines.push(String::new());
    steps(lines, &report.steps);
    lines.push(String::new());
    // After a crash the log ends in a stack trace, which would only distract from the cause.
    let explained = first.is_some_and(|finding| finding.seen.contains(CAUSE_LABEL));
    for log in context.logs.iter().take(LOG_FILES) {
        path(lines, "log", Some(log.path.display().to_string()));
        if explained {
            continue;
        }
        let left = TAIL / context.logs.len().clamp(1, LOG_FILES);
        let skip = log.lines.len().saturating_sub(left);
        let tail = log.lines.iter().skip(skip).map(|line| cut(line, TEXT - 2));
        lines.extend(tail.map(|line| paint::dim(&format!("  {:LABEL$}  | {line}", ""))));
    }
    path(
        lines,
        "records",
        context.folder.map(|folder| folder.join(RECORDS).display().to_string()),
    );
    path(lines, "again", context.again.clone());
    path(
        lines,
        "more",
        first.map(|finding| format!("trialnet explain {}", finding.code)),
    );
}

fn evidence(lines: &mut Vec<String>, report: &Report, finding: &Finding) {
    row(lines, "expected", &finding.expected, 3);
    // A cause takes the lines that the end of the log has otherwise.
    let extra = if finding.seen.contains(CAUSE_LABEL) {
        TAIL - 1
    } else {
        0
    };
    row(lines, "seen", &finding.seen, 4 + extra);
    row(lines, "since", &from_ready(finding.since_ms), 1);
    row(lines, "faults on", &fault_names(report, &finding.faults), 2);
    if let Some(step) = finding
        .step
        .and_then(|index| report.steps.iter().find(|step| step.index == index))
    {
        row(lines, "step", &format!("{}: {}", step.index + 1, step.title), 1);
    }
}

/// All findings but the first, counted by code, worst first.
fn others(lines: &mut Vec<String>, report: &Report) {
    let mut by_code: BTreeMap<(Verdict, &str), usize> = BTreeMap::new();
    for finding in report.findings.iter().skip(1) {
        *by_code.entry((finding.class, &finding.code)).or_default() += 1;
    }
    if !by_code.is_empty() {
        let parts: Vec<String> = by_code
            .iter()
            .map(|((_, code), number)| format!("{number} × {code}"))
            .collect();
        row(lines, "also found", &parts.join(", "), 2);
    }
}

fn heights(report: &Report) -> String {
    let coverage = report.coverage;
    if coverage.of == 0 {
        return "no block was seen".to_owned();
    }
    let percent = coverage.compared.saturating_mul(100) / coverage.of;
    format!(
        "{} of {} heights ({percent} %) compared on two nodes or more",
        coverage.compared, coverage.of
    )
}

fn timings(report: &Report) -> String {
    let known = ["start", "run", "settle", "teardown"];
    let parts: Vec<String> = known
        .iter()
        .filter_map(|name| report.timings.get(*name).map(|ms| format!("{name} {}", tenths(*ms))))
        .collect();
    parts.join(", ")
}

fn faults(lines: &mut Vec<String>, report: &Report) {
    // Of upgrades more is said by themselves.
    let batch = FaultKind::Upgrade.word();
    let shown: Vec<&FaultReport> = report.faults.iter().filter(|fault| fault.kind != batch).collect();
    for (index, fault) in shown.iter().take(FAULTS).enumerate() {
        let label = if index == 0 { "faults" } else { "" };
        row(lines, label, &fault_life(fault), 2);
    }
    if shown.len() > FAULTS {
        row(
            lines,
            "",
            &format!("and {}", count(shown.len() - FAULTS, "more fault")),
            1,
        );
    }
}

/// How each upgrade went, and how long versions ran side by side.
fn upgrades(lines: &mut Vec<String>, report: &Report, plan: Option<&Plan>) {
    // That a key moves is a change of validators, which its step tells of.
    let moves_key = |step: usize| match plan.and_then(|plan| plan.steps.get(step)).map(|step| &step.action) {
        Some(Action::Upgrade(upgrade)) => upgrade.keys.is_some(),
        _ => false,
    };
    let begun = report.upgrades.iter();
    let begun = begun.filter(|upgrade| !upgrade.nodes.is_empty() && !moves_key(upgrade.step));
    for (index, upgrade) in begun.take(FAULTS).enumerate() {
        let label = if index == 0 { "upgrades" } else { "" };
        row(lines, label, &upgrade_life(upgrade), 2);
    }
    let mixed = report.mixed.iter().map(|mixed| {
        let versions = mixed.versions.join(" and ");
        match mixed.to_ms {
            Some(to) => format!("{versions} for {}", tenths(to.abs_diff(mixed.from_ms))),
            None => format!("{versions} to the end"),
        }
    });
    let mixed: Vec<String> = mixed.collect();
    if !mixed.is_empty() {
        row(lines, "", &format!("side by side: {}", mixed.join(", ")), 2);
    }
}

/// `roll: validator-0..2 to 0.38.26 in 9.8s; failed on validator-3; back to 0.38.17: validator-2,3`.
fn upgrade_life(UpgradeReport { id, to, nodes, .. }: &UpgradeReport) -> String {
    let of = |wanted: &dyn Fn(&&MoveReport) -> bool| -> Vec<&str> {
        let wanted = nodes.iter().filter(wanted);
        wanted.map(|one| one.node.as_str()).collect()
    };
    let mut parts = Vec::new();
    let done = of(&|one| !one.back && one.gated_ms.is_some());
    if !done.is_empty() {
        let first = nodes.iter().map(|one| one.begun_ms).min();
        let last = nodes
            .iter()
            .filter(|one| !one.back)
            .filter_map(|one| one.gated_ms)
            .max();
        let time = between(first, last)
            .map(|time| format!(" in {time}"))
            .unwrap_or_default();
        let what = if nodes.iter().all(|one| one.from == one.to) {
            "other settings"
        } else {
            to
        };
        parts.push(format!("{} to {what}{time}", names(&done)));
    }
    let failed = of(&|one| !one.back && one.failed_ms.is_some());
    if !failed.is_empty() {
        parts.push(format!("failed on {}", names(&failed)));
    }
    let back = of(&|one| one.back && one.gated_ms.is_some());
    if !back.is_empty() {
        parts.push(format!("back again: {}", names(&back)));
    }
    let stuck = of(&|one| one.back && one.failed_ms.is_some());
    if !stuck.is_empty() {
        parts.push(format!("not back: {}", names(&stuck)));
    }
    let open = of(&|one| one.gated_ms.is_none() && one.failed_ms.is_none());
    if !open.is_empty() {
        parts.push(format!("not through the gate: {}", names(&open)));
    }
    format!("{id}: {}", parts.join("; "))
}

/// `victim (kill on validator-2): verified after 0.2s, on for 5.1s, 9 blocks committed, over after 0.1s, recovered in 1.9s`.
/// Every moment is the one at which a probe saw it, but the end of *on*, which is when the injector said undone.
fn fault_life(fault: &FaultReport) -> String {
    let FaultReport {
        id,
        kind,
        targets,
        planned_ms,
        injected_ms: _,
        verified_ms,
        blocks,
        by_hand_ms,
        reverted_ms,
        revert_verified_ms,
        recovery_ms,
        dropped,
        skipped,
    } = fault;
    if let Some(why) = skipped {
        return format!("{id} ({kind} on {}): left out: {why}", names(targets));
    }
    let parts = [
        between(*planned_ms, *verified_ms).map(|time| format!("verified after {time}")),
        between(*verified_ms, *reverted_ms).map(|time| format!("on for {time}")),
        blocks.map(|blocks| format!("{blocks} block{} committed", if blocks == 1 { "" } else { "s" })),
        by_hand_ms.map(|_| "ended by hand".to_owned()),
        between(*reverted_ms, *revert_verified_ms).map(|time| format!("over after {time}")),
        recovery_ms.map(|time| format!("recovered in {}", tenths(time))),
        (!dropped.is_empty()).then(|| format!("dropped on {}", names(&dropped.keys().collect::<Vec<_>>()))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let life = if planned_ms.is_none() {
        "its time never came".to_owned()
    } else if parts.is_empty() {
        "no effect was seen".to_owned()
    } else {
        parts.join(", ")
    };
    format!("{id} ({kind} on {}): {life}", names(targets))
}

fn steps(lines: &mut Vec<String>, steps: &[StepReport]) {
    let first_bad = steps.iter().position(|step| step.state != StepEnd::Ok).unwrap_or(0);
    let from = if steps.len() <= STEPS {
        0
    } else {
        first_bad.saturating_sub(3).min(steps.len() - STEPS)
    };
    let to = (from + STEPS).min(steps.len());
    if from > 0 {
        row(lines, "ok", &format!("the first {}", count(from, "step")), 1);
    }
    for step in &steps[from..to] {
        let painted: fn(&str) -> String = match step.state {
            StepEnd::Ok => paint::good,
            StepEnd::Failed => paint::bad,
            StepEnd::NotReached if step.began_ms.is_none() => paint::dim,
            StepEnd::Inconclusive | StepEnd::NotReached => paint::warn,
        };
        let word = step_end(step);
        let time = between(step.began_ms, step.ended_ms)
            .map(|time| format!("  ({time})"))
            .unwrap_or_default();
        let title = cut(&format!("{:>2}. {}", step.index + 1, step.title), TEXT - 12);
        // Padded before painting: escape sequences have no width.
        lines.push(format!("  {}  {title}{time}", painted(&format!("{word:<LABEL$}"))));
    }
    if to < steps.len() {
        let rest = &steps[to..];
        let reached = rest.iter().filter(|step| step.state != StepEnd::NotReached).count();
        let rest = count(rest.len(), "more step");
        let rest = if reached == 0 { format!("{rest}, not run") } else { rest };
        row(lines, "…", &rest, 1);
    }
}

/// A label and its text in at most so many lines.
fn row(lines: &mut Vec<String>, label: &str, text: &str, most: usize) {
    for (index, line) in wrap(text, TEXT, most).into_iter().enumerate() {
        let label = if index == 0 { label } else { "" };
        lines.push(format!("  {label:<LABEL$}  {line}"));
    }
}

/// A label with a path or a command, which are never broken, so that they can be copied.
fn path(lines: &mut Vec<String>, label: &str, path: Option<String>) {
    if let Some(path) = path {
        lines.push(format!("  {label:<LABEL$}  {path}"));
    }
}

/// An argument as a POSIX shell takes it.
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
                folder: Some(Path::new(".trialnet/runs/kill-one-20261121T060000Z-a1b2c3")),
                again: Some(again(Path::new("scenarios/kill-one.toml"), report, Some(&plan))),
                logs,
            },
        );
        anstream::adapter::strip_str(&text).to_string()
    }

    fn one_screen(text: &str) {
        let number = text.lines().count();
        assert!(number <= LINES, "{number} lines:\n{text}");
        for line in text.lines() {
            let width = line.chars().count();
            assert!(width <= WIDTH, "{width} columns: {line}");
            assert!(!line.ends_with(' '), "trailing space: {line:?}");
        }
    }

    #[test]
    fn every_verdict_on_one_screen() {
        for report in sample::every_verdict() {
            let text = shown(&report, &sample::logs());
            one_screen(&text);
            insta::assert_snapshot!(report.verdict.to_string().replace(' ', "-"), text);
        }
    }

    #[test]
    fn what_was_switched_off_stands_beside_passed() {
        let mut report = sample::passed();
        report.off = vec![trialnet_model::Invariant::Fork, trialnet_model::Invariant::MaxLag];
        let text = shown(&report, &[]);
        assert_eq!(
            text.lines().next(),
            Some("PASSED  kill-one  (not judged: fork, max-lag)")
        );
    }

    #[test]
    fn a_failed_revert_is_the_first_line() {
        let text = shown(&sample::not_put_back(), &[]);
        one_screen(&text);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn an_exhausted_resource_is_in_the_first_line() {
        let full = Finding {
            code: "infra/disk-full".to_owned(),
            class: Verdict::Infrastructure,
            node: None,
            height: None,
            seen: "the file system /data is full; free some space".to_owned(),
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
    fn the_worst_run_fits_on_one_screen() {
        let text = shown(&sample::monstrous(), &sample::logs());
        one_screen(&text);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn what_is_left_behind_is_said() {
        assert_eq!(left_behind(&[]), None);
        let text = left_behind(&["process 12 (validator-0)".to_owned()]).unwrap();
        assert_eq!(
            anstream::adapter::strip_str(&text).to_string(),
            "LEFT BEHIND 1 thing could not be removed; `trialnet gc` tries again:\n  process 12 (validator-0)"
        );
    }

    #[test]
    fn several_runs_in_a_few_lines() {
        let shown = |runs: &[(PathBuf, Report)]| anstream::adapter::strip_str(&of_several(runs)).to_string();
        let passed = (PathBuf::from("out/a"), sample::passed());
        assert_eq!(shown(&[passed.clone(), passed.clone()]), "2 runs, all passed");
        let violated = (PathBuf::from("out/b"), sample::violated());
        assert_eq!(
            shown(&[passed.clone(), violated, passed]),
            "3 runs, 2 passed\n  SAFETY VIOLATED  kill-one  safety/fork on validator-2 at height 13  out/b"
        );
    }

    #[test]
    fn the_same_run_again() {
        let (mut report, mut plan) = (sample::passed(), sample::plan());
        let again = |report: &Report, plan: &Plan| again(Path::new("a b.toml"), report, Some(plan));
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
