//! The summary of a run. It ends with the verdict and the path of the report. Paths and commands are never wrapped.
//!
//! A run that did not pass shows its most severe finding with the evidence, and the command to reproduce it. A brief
//! summary follows the lines of the steps, and fits on a screen. A full one also has the checks, steps and faults.

mod reproduce;
mod rows;

use std::path::{Path, PathBuf};

use itertools::Itertools;
use trialnet_logs::crash::{CAUSE_LABEL, FATAL_LINE_LABEL, TAIL_LABEL};
use trialnet_model::definition::Definition;
use trialnet_model::duration::format_seconds;
use trialnet_model::error::InfraCode;
use trialnet_model::record::exhaustion::is_exhaustion;
use trialnet_model::series::BuiltinSeries;
use trialnet_model::verdict::{FaultReport, Finding, ObligationState, Report, StepEnd, Verdict};
use trialnet_model::{Ms, Plan, ScenarioPlan, count};

use self::reproduce::reproduce_command;
use self::rows::{
    format_changes, format_coverage, format_downtime, format_fault, format_finality, format_migrations, format_upgrade,
    undeclared_halts,
};
use crate::describe::step_result;
use crate::layout::{PLAN, RECORDS, REPLAY, network_path};
use crate::log_quotes::{Quotes, is_explained_by_tail, keep_error};
use crate::outcome::check_outcome;
use crate::run_dir::short_path;
use crate::step_lines::{describe_overlap, label_as_sent};
use crate::text::{ellipsize, prefixed, strip_controls, wrap, wrap_indented};
use crate::time::{elapsed, from_ready, wall_time};
use crate::ui::{MAX_WIDTH, Ui, paint};
use crate::{checks, finding, load, page, series_lines};

/// The most lines of a brief summary: a terminal of 24 lines also shows the line before it and the prompt.
pub(crate) const SCREEN_LINES: usize = 22;
/// Width of the summary's label column, in characters, excluding the two spaces of indentation.
const LABEL: usize = 9;
/// Maximum number of steps in the summary. Longer scenarios show the steps around the first one that did not pass.
const MAX_STEPS: usize = 8;
/// Maximum number of faults listed in the run summary.
const MAX_FAULTS: usize = 9;
/// Maximum number of reasons for waived or unchecked invariants in the run summary.
const MAX_REASONS: usize = 4;
/// Maximum number of chain halts, and of migrations, listed in the run summary.
const MAX_LIST_LINES: usize = 2;
/// Number of lines from the end of a node's logs that the summary of a failed run shows.
const TAIL_LINES: usize = 5;
/// Maximum number of a node's log files that the summary of a failed run lists.
const LOG_FILES: usize = 2;

/// The space that a summary may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The width in columns.
    pub(crate) width: usize,
    /// For a brief summary, the number of lines that log lines and the nodes' states may fill it up to. `None` for a
    /// full summary.
    pub(crate) lines: Option<usize>,
    /// Whether paths may be shortened to ones that are valid only in the current directory.
    pub(crate) shortens_paths: bool,
}

impl Layout {
    /// The full summary for a reader without a terminal.
    pub const FULL: Self = Self {
        width: MAX_WIDTH,
        lines: None,
        shortens_paths: true,
    };

    /// The full summary for a reader in another process, whose current directory may differ.
    pub const REMOTE: Self = Self {
        shortens_paths: false,
        ..Self::FULL
    };

    /// Returns the layout of a full summary on `ui`.
    #[must_use]
    pub const fn full(ui: &Ui) -> Self {
        Self {
            width: ui.width(),
            ..Self::FULL
        }
    }

    /// Returns the layout of a brief summary on `ui`.
    #[must_use]
    pub const fn brief(ui: &Ui) -> Self {
        Self {
            width: ui.width(),
            lines: Some(SCREEN_LINES),
            shortens_paths: true,
        }
    }

    fn path(self, path: &Path) -> PathBuf {
        if self.shortens_paths {
            short_path(path)
        } else {
            path.to_owned()
        }
    }
}

/// Renders the summary of a run of the scenario `file` as colored text, without a trailing newline.
#[must_use]
pub fn summary(report: &Report, plan: &ScenarioPlan, file: &Path, run_dir: &Path, layout: Layout) -> String {
    let verdict = verdict_lines(report, plan, layout.width);
    let page = report_line(&layout.path(run_dir));
    let lines = layout.lines.map(|lines| lines.saturating_sub(verdict.len() + 2));
    let mut text = details(report, plan, file, run_dir, Layout { lines, ..layout });
    if !text.is_empty() {
        text.push(String::new());
    }
    text.into_iter().chain(verdict).chain([page]).join("\n")
}

/// Returns the path of the HTML report or, if the run could not write it, the command that does.
fn report_line(run_dir: &Path) -> String {
    let page = run_dir.join(page::FILE);
    if run_dir.join(PLAN).exists() && !page.exists() {
        return format!("report  not written; run `trialnet report {}`", run_dir.display());
    }
    format!("report  {}", page.display())
}

/// Returns the lines of a summary that precede the verdict. With several networks, each that has findings or has passed
/// gets a section.
pub(crate) fn details(
    report: &Report,
    plan: &ScenarioPlan,
    file: &Path,
    run_dir: &Path,
    layout: Layout,
) -> Vec<String> {
    let replay = run_dir.join(REPLAY);
    let file = if replay.is_file() { &replay } else { file };
    let is_copy = file.parent() == Some(run_dir);
    let mut lines = Vec::new();
    for network in plan.networks() {
        let Some(own) = report.of_network(network) else {
            continue;
        };
        let run_dir = layout.path(&network_path(run_dir, network));
        let saves = usize::from(network.network.data.save.is_some());
        let lines_left = layout.lines.map(|lines| lines.saturating_sub(saves));
        let layout = Layout {
            lines: lines_left,
            ..layout
        };
        let logs = Quotes::read(&run_dir, own, network, TAIL_LINES);
        let section = match own.verdict {
            // The failure of another network has stopped this one.
            verdict if plan.is_combined() && verdict != Verdict::Passed && own.findings.is_empty() => Vec::new(),
            _ => {
                let reproduce = reproduce_command(file, is_copy, own, network);
                render(own, network, (&reproduce, &run_dir), &logs, layout)
            }
        };
        if let Some(name) = network.network_name().filter(|_| !section.is_empty()) {
            lines.extend((!lines.is_empty()).then(String::new));
            lines.push(format!("network {}: {}", paint::bold(name), own.verdict));
        }
        lines.extend(section);
        if let Some(path) = network.network.data.save.as_deref().map(|path| layout.path(path)) {
            lines.push(match report.verdict {
                Verdict::Passed => format!("  {:<LABEL$}  {}", "saved", path.display()),
                _ => format!(
                    "  {}  {}: the run did not pass",
                    paint::warn("not saved"),
                    path.display()
                ),
            });
        }
    }
    lines
}

/// Returns the verdict with the run's duration, and either what has held or the most severe finding.
fn verdict_lines(report: &Report, plan: &ScenarioPlan, width: usize) -> Vec<String> {
    let reason = match report.findings.first() {
        Some(first) => finding::label(first),
        None if report.verdict == Verdict::Passed => checks::count_invariants(report),
        None => "the run did not pass".to_owned(),
    };
    let verdict = report.verdict;
    let (headline, color, reason): (_, fn(&str) -> String, _) = match plan
        .outcome()
        .map(|outcome| (outcome.verdict, check_outcome(plan, report)))
    {
        Some((_, Ok(()))) if verdict != Verdict::Passed => ("FAILED AS EXPECTED".to_owned(), paint::good, reason),
        Some((expected, Err(_))) if verdict == Verdict::Passed => (
            "UNEXPECTED PASS".to_owned(),
            paint::bad,
            format!("`outcome` expects \"{}\"", expected.as_str()),
        ),
        Some((_, Err(mismatch))) => (
            finding::headline(verdict),
            finding::color(verdict),
            format!("{reason}; {mismatch}"),
        ),
        Some((_, Ok(()))) | None => (finding::headline(verdict), finding::color(verdict), reason),
    };
    let time = Ms::secs((wall_time(report).0 + 500) / 1000);
    let mut lines = wrap(&format!("{headline} in {time}: {reason}"), width, 3);
    lines[0] = lines[0].replacen(&headline, &color(&headline), 1);
    lines
}

/// Renders the details of one network.
fn render(
    report: &Report,
    plan: &Plan,
    (reproduce, run_dir): (&str, &Path),
    logs: &Quotes,
    layout: Layout,
) -> Vec<String> {
    let lines = Vec::new();
    let mut summary = Summary {
        report,
        plan,
        layout,
        lines,
    };
    let (is_full, has_passed) = (layout.lines.is_none(), report.verdict == Verdict::Passed);
    if is_full {
        summary.push_overview();
    }
    if has_passed {
        summary.push_caveats();
    }
    summary.push_measurements();
    let mut ending = Summary {
        lines: Vec::new(),
        ..summary
    };
    if is_full {
        let diagnostics = run_dir.join(Definition::DIAGNOSTICS_DIR);
        if diagnostics.is_dir() {
            ending.push_unwrapped("dumps", diagnostics.display());
        }
        ending.push_unwrapped("records", run_dir.join(RECORDS).display());
    }
    if is_full || !has_passed {
        ending.push_unwrapped("reproduce", reproduce);
    }
    if let Some(first) = report.findings.first() {
        ending.push_unwrapped("explain", format!("trialnet explain {}", first.code));
    }
    ending.push_alerts();
    let ending = ending.lines;
    if !has_passed {
        summary.push_cause(logs, ending.len());
    }
    summary.lines.extend(ending);
    summary.lines
}

/// Formats the resources that teardown could not remove; `None` if there are none. Printed to stderr before the
/// summary; does not affect the verdict.
#[must_use]
pub fn format_leftovers(leftovers: &[String]) -> Option<String> {
    let (label, number) = (paint::warn("LEFT BEHIND"), count(leftovers.len(), "resource"));
    let list = leftovers.iter().map(|resource| strip_controls(resource)).join("\n  ");
    let text = format!("{label} {number} could not be removed; run `trialnet gc` to retry:\n  {list}");
    (!leftovers.is_empty()).then_some(text)
}

/// Builds the lines of a run's terminal summary.
struct Summary<'a> {
    report: &'a Report,
    plan: &'a Plan,
    layout: Layout,
    lines: Vec<String>,
}

impl Summary<'_> {
    /// Returns the width of the text column, which follows the label column, in characters.
    const fn text_width(&self) -> usize {
        self.layout.width - LABEL - 4
    }

    /// Adds a label and its text, wrapped to at most `max_lines` lines.
    fn push_row(&mut self, mut label: &str, text: &str, max_lines: usize) {
        for line in wrap(text, self.text_width(), max_lines) {
            self.push_unwrapped(std::mem::take(&mut label), line);
        }
    }

    /// Adds several texts under one label, each on at most two lines.
    fn push_list(&mut self, mut label: &str, texts: impl Iterator<Item = String>) {
        for text in texts {
            self.push_row(std::mem::take(&mut label), &text, 2);
        }
    }

    /// Adds a label and its text on one line, so that a path or a command can be copied.
    fn push_unwrapped(&mut self, label: &str, text: impl std::fmt::Display) {
        self.lines.push(format!("  {label:<LABEL$}  {text}"));
    }

    /// Adds the invariants that are in `state`, with the reasons.
    fn push_reasons(&mut self, label: &str, state: ObligationState) {
        let lines = checks::reason_lines(self.report, state, self.layout.lines.is_none());
        let more = lines.len().saturating_sub(MAX_REASONS);
        self.push_list(label, lines.into_iter().take(MAX_REASONS));
        if more > 0 {
            self.push_row("", &format!("and {more} more in verdict.json"), 1);
        }
    }

    /// Adds what the reader must act on whatever the verdict is: an exhausted host resource, and a failed revert.
    fn push_alerts(&mut self) {
        if let Some(exhausted) = (self.report.findings.iter().skip(1)).find(|finding| is_exhaustion(finding.code)) {
            // Not truncated, because it contains a path.
            let cause = strip_controls(exhausted.observed.split([';', '\n']).next().unwrap_or_default());
            self.lines
                .push(format!("{}  {cause}", paint::warn("RESOURCE EXHAUSTED")));
        }
        let is_revert_failure = |finding: &&Finding| finding.code == InfraCode::RevertFailed.as_str();
        let mut failures = self.report.findings.iter().filter(is_revert_failure);
        let Some(first) = failures.next() else { return };
        let more = match failures.count() {
            0 => String::new(),
            others => format!(" (and {others} more)"),
        };
        // `gc` does not remove attached pods, because trialnet did not create them.
        let remedy = match &self.plan.network.attach {
            Some(attach) => format!("check with `kubectl --namespace {} get pods`", attach.namespace),
            None => "repair with `trialnet gc`".to_owned(),
        };
        let faults = ellipsize(&finding::fault_names(self.report, &first.faults), 40);
        let node = prefixed(" on ", first.node.as_ref());
        let text = format!("{remedy}: fault {faults}{node}{more}: {}", first.observed);
        let text = wrap_indented(&text, 14, self.layout.width, 2).join("\n");
        let label = paint::bad("NOT REVERTED");
        self.lines.push(format!("{label}  {}", text.trim_start()));
    }

    /// Adds the scenario's name and description, and its checks, steps, faults and timings.
    fn push_overview(&mut self) {
        let report = self.report;
        self.lines.push(paint::bold(&report.scenario));
        if let Some(description) = &self.plan.description {
            let lines = wrap_indented(description, 2, self.layout.width, 3);
            self.lines.extend(lines.iter().map(|line| paint::dim(line)));
        }
        self.push_list("clusters", crate::describe::describe_clusters(self.plan).into_iter());
        self.push_steps();
        if report.verdict == Verdict::Passed {
            self.push_list("checked", checks::held_lines(report).into_iter());
        } else if self.plan.network.nodes.len() != 1 {
            self.push_row("heights", &format_coverage(report), 1);
        }
        self.push_list("finality", report.finality.as_ref().map(format_finality).into_iter());
        self.push_upgrades();
        // Upgrades have their own rows.
        let is_listed = |fault: &&FaultReport| !self.plan.upgrade_faults().any(|batch| batch.id == fault.id);
        let faults = report.faults.iter().filter(is_listed).collect_vec();
        self.push_list("faults", faults.iter().copied().take(MAX_FAULTS).map(format_fault));
        if faults.len() > MAX_FAULTS {
            let more = count(faults.len() - MAX_FAULTS, "more fault");
            self.push_row("", &format!("and {more}"), 1);
        }
        if !report.timings.is_empty() {
            let timing = |name| Some(format!("{name} {}", format_seconds(Ms(*report.timings.get(name)?))));
            let mut timings = ["start", "run", "settle", "teardown"].into_iter().filter_map(timing);
            self.push_row("timings", &timings.join(", "), 2);
        }
    }

    /// Adds everything that makes a pass say less than the scenario suggests.
    fn push_caveats(&mut self) {
        let report = self.report;
        self.push_reasons("waived", ObligationState::Waived);
        self.push_list(
            "halted",
            undeclared_halts(report, self.plan).into_iter().take(MAX_LIST_LINES),
        );
        let skipped = report
            .faults
            .iter()
            .filter(|fault| fault.skipped.is_some())
            .collect_vec();
        self.push_list(
            "skipped",
            skipped.iter().copied().take(MAX_LIST_LINES).map(format_fault),
        );
        if skipped.len() > MAX_LIST_LINES {
            self.push_row(
                "",
                &format!("and {}", count(skipped.len() - MAX_LIST_LINES, "more fault")),
                1,
            );
        }
        let dropped = report.faults.iter().filter(|fault| !fault.dropped.is_empty());
        self.push_list("dropped", dropped.take(MAX_LIST_LINES).map(format_fault));
    }

    /// Adds the throughput of the loads, the validators' participation, a large growth of memory, and the times of the
    /// migrations.
    fn push_measurements(&mut self) {
        let report = self.report;
        let is_full = self.layout.lines.is_none();
        self.push_list("load", load::totals(report).take(MAX_LIST_LINES));
        if is_full || report.verdict == Verdict::Passed {
            self.push_list("generated", load::input_coverage(report).take(MAX_LIST_LINES));
            let differences = report.differences.iter();
            self.push_list(
                "differed",
                differences.map(|(node, ways)| format!("{node}: {}", ways.join("; "))),
            );
        }
        // A failure needs the lines for its cause. A chain that shows no signers has no check of participation.
        let signed = series_lines::participation(report, BuiltinSeries::Signed);
        if is_full || report.verdict == Verdict::Passed && signed.is_some() {
            self.push_list(
                "proposed",
                series_lines::participation(report, BuiltinSeries::Proposed).into_iter(),
            );
            self.push_list("signed", signed.into_iter());
        }
        if is_full {
            self.push_list("usage", series_lines::highest_usage(report));
        }
        // Every process grows while it starts.
        if report.steps.iter().any(|step| step.began_ms.is_some()) || report.verdict == Verdict::Passed {
            self.push_list("memory", series_lines::memory_growth(report).take(MAX_LIST_LINES));
        }
        let migrations = report.upgrades.iter().filter_map(format_migrations);
        self.push_list("migration", migrations.take(MAX_LIST_LINES));
        let released = || {
            report
                .upgrades
                .iter()
                .filter_map(|upgrade| Some((&upgrade.id, upgrade.release.as_ref()?)))
        };
        let downtimes = released().map(|(id, note)| format_downtime(id, note));
        self.push_list("downtime", downtimes.take(MAX_LIST_LINES));
        let changes = released().filter_map(|(id, note)| format_changes(id, note, is_full));
        self.push_list("changed", changes.take(MAX_LIST_LINES));
    }

    /// Adds the most severe finding. `reserved` is the number of lines that will follow it.
    fn push_cause(&mut self, logs: &Quotes, reserved: usize) {
        let report = self.report;
        let Some(first) = report.findings.first() else { return };
        if !self.lines.is_empty() {
            self.lines.push(String::new());
        }
        let title = ellipsize(&finding::label(first), self.layout.width);
        self.lines.push(finding::color(first.class)(&title));
        if let Some(step) = first.step.and_then(|index| self.plan.steps.get(index)) {
            let label = label_as_sent(self.plan, step, report.steps.get(step.index));
            self.push_row("step", &format!("{}: {label}", step.index + 1), 1);
        }
        for (label, text) in finding::message_rows(first) {
            let max_lines = match label {
                "expected" => 5,
                "observed" => 9,
                "error" => 14,
                _ => 3,
            };
            self.push_row(label, &text, max_lines);
        }
        let faults = prefixed(
            ", during ",
            (!first.faults.is_empty()).then(|| finding::fault_names(report, &first.faults)),
        );
        self.push_row("since", &(from_ready(first.since_ms) + &faults), 2);
        // After a crash the log ends in a stack trace, and the finding has the cause.
        let has_cause = [CAUSE_LABEL, FATAL_LINE_LABEL, TAIL_LABEL]
            .iter()
            .any(|label| first.observed.contains(label));
        let blames_chain = first.class < Verdict::Infrastructure;
        let message = logs.message.as_ref().filter(|_| blames_chain && !has_cause);
        if let Some(message) = message {
            self.push_row("logged", &keep_error(&message.text, 2 * self.text_width()), 3);
            self.push_row("", &format!("({})", message.describe()), 1);
        }
        if report.verdict == Verdict::Inconclusive && self.layout.lines.is_none() {
            self.push_reasons("unchecked", ObligationState::Unchecked);
        }
        // The other findings count toward the screen, but follow all that belongs to this one.
        let own = self.lines.len();
        self.push_other_findings();
        let others = self.lines.split_off(own);
        let reserved = reserved + others.len();

        let limit = self
            .layout
            .lines
            .map_or(usize::MAX, |lines| lines.saturating_sub(reserved));
        let logs = &logs.tails[..logs.tails.len().min(LOG_FILES)];
        let required = self.lines.len();
        self.push_list(
            "state",
            first.diagnosis.iter().take(finding::MAX_DIAGNOSIS_LINES).cloned(),
        );
        self.lines.truncate(limit.saturating_sub(logs.len()).max(required));
        let room = limit.saturating_sub(self.lines.len() + logs.len());
        let tail_lines = if has_cause || message.is_some() || !is_explained_by_tail(first) {
            0
        } else {
            room.min(TAIL_LINES) / logs.len().max(1)
        };
        for (path, lines) in logs {
            self.push_unwrapped("log", path.display());
            for line in &lines[lines.len().saturating_sub(tail_lines)..] {
                let line = format!("  {:LABEL$}  | {}", "", ellipsize(line, self.text_width() - 2));
                self.lines.push(paint::dim(&line));
            }
        }
        self.lines.extend(others);
    }

    /// Explains each further step that has failed, and counts the remaining findings by code, most severe first.
    fn push_other_findings(&mut self) {
        let report = self.report;
        let mut explained = Vec::from_iter(report.findings.first().and_then(|first| first.step));
        let mut others = Vec::new();
        for other in report.findings.iter().skip(1) {
            let step = other.step.and_then(|index| self.plan.steps.get(index));
            let Some(step) = step.filter(|step| !explained.contains(&step.index) && explained.len() < MAX_STEPS) else {
                others.push(other);
                continue;
            };
            explained.push(step.index);
            let label = label_as_sent(self.plan, step, self.report.steps.get(step.index));
            let title = format!("{}: {label} ({})", step.index + 1, other.code);
            self.push_row("also step", &title, 2);
            for (label, text) in finding::message_rows(other) {
                self.push_row(label, &text, if label == "expected" { 1 } else { 3 });
            }
        }
        let counts = (others.into_iter())
            .map(|other| (other.class, other.code.as_str()))
            .sorted()
            .dedup_with_count();
        let text = counts
            .map(|(number, (_, code))| format!("{number} × {code}"))
            .join(", ");
        if !text.is_empty() {
            self.push_row("also", &text, 2);
        }
    }

    /// Adds each upgrade's result, and the periods with mixed versions.
    fn push_upgrades(&mut self) {
        let (report, plan) = (self.report, self.plan);
        // A key move is a validator change, which its step already reports.
        let moves_key = |index| (plan.upgrades()).any(|(step, upgrade)| step.index == index && upgrade.keys.is_some());
        let begun = (report.upgrades.iter()).filter(|upgrade| !upgrade.nodes.is_empty() && !moves_key(upgrade.step));
        self.push_list("upgrades", begun.take(MAX_FAULTS).map(format_upgrade));
        let mixed: Vec<_> = report
            .mixed_versions
            .iter()
            .map(|mixed| {
                let versions = mixed.versions.join(" and ");
                match mixed.to_ms {
                    Some(to) => format!("{versions} for {}", format_seconds(Ms(to.abs_diff(mixed.from_ms)))),
                    None => format!("{versions} until the end"),
                }
            })
            .collect();
        if !mixed.is_empty() {
            self.push_row("", &format!("mixed versions: {}", mixed.join(", ")), 2);
        }
    }

    fn push_steps(&mut self) {
        let steps = &self.report.steps;
        let first_not_ok = steps.iter().position(|step| step.state != StepEnd::Ok).unwrap_or(0);
        let skipped = (first_not_ok.saturating_sub(3)).min(steps.len().saturating_sub(MAX_STEPS));
        let (shown, rest) = steps[skipped..].split_at(steps.len().min(MAX_STEPS));
        if skipped > 0 {
            self.push_row("ok", &format!("the first {}", count(skipped, "step")), 1);
        }
        for step in shown {
            let color = match step.state {
                StepEnd::Ok => paint::good,
                StepEnd::Failed => paint::bad,
                StepEnd::NotReached if step.began_ms.is_none() => paint::dim,
                StepEnd::Inconclusive | StepEnd::NotReached => paint::warn,
            };
            let time = elapsed(step.began_ms, step.ended_ms).map(|time| format!("  ({})", format_seconds(Ms(time))));
            let planned = self.plan.steps.get(step.index);
            let overlap = planned.zip(step.overlap.as_ref());
            let overlap = prefixed("; ", overlap.map(|(step, overlap)| describe_overlap(step, overlap)));
            let title = planned.map_or_else(
                || step.title.clone(),
                |planned| label_as_sent(self.plan, planned, Some(step)),
            );
            let title = ellipsize(
                &format!("{:>2}. {title}{overlap}", step.index + 1),
                self.text_width() - 14,
            );
            // Pad before coloring, because escape sequences would count toward the width.
            let result = color(&format!("{:<12}", step_result(step)));
            self.lines
                .push(format!("  {result} {title}{}", time.unwrap_or_default()));
        }
        if !rest.is_empty() {
            let none_ran = rest.iter().all(|step| step.state == StepEnd::NotReached);
            let suffix = if none_ran { ", not run" } else { "" };
            self.push_row("…", &(count(rest.len(), "more step") + suffix), 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;
    use trialnet_samples::run::load_plan;

    use super::*;

    const BRIEF: Layout = Layout {
        width: 80,
        lines: Some(SCREEN_LINES),
        ..Layout::FULL
    };

    const LOG: &[&str] = &[
        "height 12",
        "height 13",
        "signing another block for height 13",
        "height 14",
        "peer validator-0 hung up",
    ];

    /// Returns the summary of `report`, with `log` as that of `validator-2` in its run directory.
    fn shown(report: &Report, log: &[&str], layout: Layout) -> String {
        let dir = tempfile::tempdir().unwrap();
        crate::logs::tests::append_at(dir.path(), "validator-2.devnode", -1_000_000, &log.join("\n")).unwrap();
        let file = Path::new("scenarios/devnode/kill-one.toml");
        let text = summary(report, &sample::plan().into(), file, dir.path(), layout);
        let text = anstream::adapter::strip_str(&text).to_string();
        text.replace(dir.path().to_str().unwrap(), ".trialnet/latest")
    }

    fn assert_fits(text: &str, lines: usize, columns: usize) {
        let number = text.lines().count();
        assert!(number <= lines, "{number} lines:\n{text}");
        for line in text.lines() {
            let width = line.chars().count();
            assert!(width <= columns, "{width} columns: {line}");
            assert!(!line.ends_with(' '), "trailing space: {line:?}");
        }
    }

    #[test]
    fn every_verdict_fits_on_one_screen() {
        for report in sample::every_verdict() {
            let text = shown(&report, LOG, BRIEF);
            assert_fits(&text, SCREEN_LINES, 80);
            insta::assert_snapshot!(report.verdict.to_string().replace(' ', "-"), text);
        }
    }

    #[test]
    fn a_full_summary_also_has_the_steps_checks_and_faults() {
        insta::assert_snapshot!(shown(&sample::passed(), &[], Layout::FULL));
    }

    #[test]
    fn a_failed_revert_precedes_the_verdict() {
        let text = shown(&sample::revert_failed(), &[], BRIEF);
        assert_fits(&text, SCREEN_LINES, 80);
        insta::assert_snapshot!(text);
    }

    #[test]
    fn an_exhausted_resource_precedes_a_worse_verdict() {
        let mut report = sample::violated();
        report.findings.push(Finding {
            code: InfraCode::DiskFull.into(),
            class: Verdict::Infrastructure,
            observed: "the file system /data is full; free some space".to_owned(),
            ..sample::fork()
        });
        let text = shown(&report, &[], BRIEF);
        let expected = "RESOURCE EXHAUSTED  the file system /data is full\n\nSAFETY VIOLATED";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn each_failed_step_is_explained() {
        let mut report = sample::violated();
        let failure = |step: usize| Finding {
            step: Some(step),
            observed: format!("reason {step}"),
            ..sample::fork()
        };
        report.findings = vec![failure(0), failure(1), failure(1)];
        let text = shown(&report, &[], BRIEF);
        let has = |part: &str| text.matches(part).count() == 1;
        assert!(
            has("reason 0") && has("also step  2: ") && has("reason 1") && has("1 × "),
            "{text}"
        );
    }

    #[test]
    fn the_size_of_a_summary_is_bounded() {
        let text = shown(&sample::oversized(), LOG, BRIEF);
        assert_fits(&text, 30, 80);
        insta::assert_snapshot!(text);
        assert_fits(&shown(&sample::oversized(), LOG, Layout::FULL), 80, 100);
    }

    #[test]
    fn an_undeclared_halt_is_reported() {
        let halts = |after_kill: &str| {
            let text = format!(
                "format = 2\nname = 'two'\n[network]\nchain = 'devnode'\ngroups.v = {{ role = 'validator', count = 4 }}\n\
                 [[steps]]\nwait = '1s'\n[[steps]]\nid = 'two'\nkill = {{ nodes = ['v-0', 'v-1'], for = '30s' }}\n\
                 [[steps]]\n{after_kill}\n"
            );
            let paths = ("a", Path::new("b"));
            let lines = render(&sample::passed(), &load_plan(&text), paths, &Quotes::default(), BRIEF);
            lines
                .concat()
                .contains("halted     the chain halted at step 2, as the quorum analysis predicted")
        };
        assert!(halts("wait = '40s'"));
        assert!(!halts("expect.halt = { of = 'two', for = '5s' }"));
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
}
