//! The one-screen summary of a run: about 40 lines of 100 columns, except that paths and commands are never wrapped.
//!
//! A passed run shows its checks, steps and faults. Any other run shows the most severe finding with its evidence,
//! the relevant files, and the command to reproduce it. A failed revert always comes first, followed by an exhausted
//! host resource.

use std::path::{Path, PathBuf};

use itertools::Itertools;
use trialnet_model::codes::FindingCode;
use trialnet_model::crash::{CAUSE_LABEL, FATAL_LINE_LABEL};
use trialnet_model::definition::Definition;
use trialnet_model::error::InfraCode;
use trialnet_model::exhaustion::is_exhaustion;
use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::verdict::{
    FaultReport, FinalityReport, Finding, MoveReport, ObligationState, Report, StepEnd, UpgradeReport, Verdict,
};
use trialnet_model::{BackendKind, Invariant, Plan, ScenarioPlan, StepQuorum};

use crate::describe::{
    count, elapsed, ellipsize, format_duration, format_node_names, format_seconds, keyword, prefixed, step_result,
    strip_controls, table, wrap, wrap_indented,
};
use crate::logs::{self, Excerpt};
use crate::page;
use crate::run_dir::{RECORDS, REPLAY, network_path};
use crate::ui::paint;
use crate::{checks, finding};

/// Maximum line width of the run summary, in columns. Lines with a path or a command may be longer.
const WIDTH: usize = 100;
/// Width of the summary's label column, in characters, excluding the two spaces of indentation.
const LABEL: usize = 12;
/// Width of the summary's text column, which follows the label column, in characters.
const TEXT: usize = WIDTH - LABEL - 4;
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

/// Renders the summary of a run of the scenario `file` as colored text, without a trailing newline.
#[must_use]
pub fn summary(report: &Report, plan: &ScenarioPlan, file: &Path, run_dir: &Path) -> String {
    let replay = run_dir.join(REPLAY);
    let file = if replay.is_file() { &replay } else { file };
    match plan.is_combined() {
        true => summarize_networks(report, plan, file, run_dir),
        false => summarize_network(report, plan.first(), file, run_dir),
    }
}

fn summarize_network(report: &Report, plan: &Plan, file: &Path, run_dir: &Path) -> String {
    let node = report.findings.first().and_then(|finding| finding.node.as_deref());
    let logs = node.map(|node| logs::tails(run_dir, node, TAIL_LINES));
    render(report, plan, file, run_dir, &logs.unwrap_or_default())
}

/// Renders the summary of each network that has findings or passed, followed by the verdicts of all networks.
fn summarize_networks(report: &Report, plan: &ScenarioPlan, file: &Path, run_dir: &Path) -> String {
    let (mut sections, mut rows) = (Vec::new(), Vec::new());
    for network in plan.networks() {
        let name = network.network_name().unwrap_or_default();
        let Some(own) = report.networks.get(name) else { continue };
        let mut reason = finding::first_label(own);
        if own.verdict == Verdict::Passed || !own.findings.is_empty() {
            sections.push(summarize_network(own, network, file, &network_path(run_dir, network)));
        } else {
            "no findings; stopped because another network failed".clone_into(&mut reason);
        }
        rows.push([name.to_owned(), own.verdict.to_string(), reason]);
    }
    let (verdict, scenario) = (finding::colored_headline(report.verdict), paint::bold(&report.scenario));
    let (networks, page) = (table("  ", &rows), run_dir.join(page::FILE));
    sections.push(format!(
        "{verdict}  {scenario}\n{networks}\n  report: {}",
        page.display()
    ));
    sections.join("\n\n")
}

/// Renders a run's summary. `logs` are excerpts from the logs of the node that the most severe finding names.
fn render(report: &Report, plan: &Plan, file: &Path, run_dir: &Path, logs: &[Excerpt]) -> String {
    let lines = Vec::new();
    let mut summary = Summary { report, plan, lines };
    summary.push_revert_failure();
    if report.verdict == Verdict::Passed {
        summary.push_passed();
        summary.push_unwrapped("evidence", run_dir.display());
    } else {
        summary.push_failed(run_dir, logs);
        let diagnostics = run_dir.join(Definition::DIAGNOSTICS_DIR);
        if diagnostics.is_dir() {
            summary.push_unwrapped("diagnostics", diagnostics.display());
        }
        summary.push_unwrapped("records", run_dir.join(RECORDS).display());
    }
    summary.push_unwrapped("reproduce", reproduce_command(file, report, plan));
    if let Some(first) = report.findings.first() {
        summary.push_unwrapped("explain", format!("trialnet explain {}", first.code));
    }
    summary.lines.join("\n")
}

/// Formats the resources that teardown could not remove; `None` if there are none. Printed to stderr after the summary;
/// does not affect the verdict.
#[must_use]
pub fn format_leftovers(leftovers: &[String]) -> Option<String> {
    let (label, number) = (paint::warn("LEFT BEHIND"), count(leftovers.len(), "resource"));
    let list = leftovers.iter().map(|resource| strip_controls(resource)).join("\n  ");
    let text = format!("{label} {number} could not be removed; run `trialnet gc` to retry:\n  {list}");
    (!leftovers.is_empty()).then_some(text)
}

/// Summarizes several runs as colored text: the number that passed, and the directory of each that did not.
#[must_use]
pub fn summarize_runs(runs: &[(PathBuf, Report)]) -> String {
    let row = |(run_dir, report): &(PathBuf, Report)| {
        let (verdict, reason) = (finding::headline(report.verdict), finding::first_label(report));
        [verdict, report.scenario.clone(), reason, run_dir.display().to_string()]
    };
    let not_passed = runs.iter().filter(|(_, report)| report.verdict != Verdict::Passed);
    let rows = not_passed.map(row).collect_vec();
    let all = count(runs.len(), "run");
    if rows.is_empty() {
        return paint::good(&format!("{all}, all passed"));
    }
    let passed = format!("{all}, {} passed", runs.len() - rows.len());
    format!("{}\n{}", paint::bad(&passed), table("  ", &rows))
}

/// Returns the command that reproduces a run: the same seed and, for a `[matrix]`, the same combination.
fn reproduce_command(file: &Path, report: &Report, plan: &Plan) -> String {
    let only = prefixed(" --only ", (!plan.matrix.is_empty()).then_some(&plan.scenario));
    // A matrix seed is part of the run's name.
    let seed = prefixed(" --seed ", (!plan.matrix.contains_key("seed")).then_some(report.seed));
    let in_cluster = report.backend == BackendKind::Kubernetes;
    let backend = if in_cluster { " --backend kubernetes" } else { "" };
    let settings = prefixed(" --cluster-file ", plan.kubernetes.cluster_file.as_deref().map(quote));
    let namespace = prefixed(" --namespace ", plan.kubernetes.namespace.as_ref());
    let mut params = Vec::new();
    for (name, value) in &plan.params {
        if !plan.matrix.contains_key(&format!("params.{name}")) {
            params.push(format!(
                " --set {name}={}",
                quote(&trialnet_model::reading::text_of(value))
            ));
        }
    }
    let params = params.concat();
    format!(
        "trialnet run {}{params}{only}{seed}{backend}{settings}{namespace}",
        quote(&file.to_string_lossy())
    )
}

/// Builds the lines of a run's terminal summary.
struct Summary<'a> {
    report: &'a Report,
    plan: &'a Plan,
    lines: Vec<String>,
}

impl Summary<'_> {
    /// Adds a label and its text, wrapped to at most `max_lines` lines.
    fn push_row(&mut self, mut label: &str, text: &str, max_lines: usize) {
        for line in wrap(text, TEXT, max_lines) {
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
        let lines = checks::reason_lines(self.report, state);
        let more = lines.len().saturating_sub(MAX_REASONS);
        self.push_list(label, lines.into_iter().take(MAX_REASONS));
        if more > 0 {
            self.push_row("", &format!("and {more} more in verdict.json"), 1);
        }
    }

    fn push_revert_failure(&mut self) {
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
        let text = wrap_indented(&text, 14, WIDTH, 2).join("\n");
        let label = paint::bad("NOT REVERTED");
        self.lines.push(format!("{label}  {}\n", text.trim_start()));
    }

    /// Adds the verdict and the scenario's name, followed by `suffix`.
    fn push_headline(&mut self, suffix: &str) {
        let verdict = finding::colored_headline(self.report.verdict);
        let scenario = paint::bold(&self.report.scenario);
        self.lines.push(format!("{verdict}  {scenario}{suffix}"));
    }

    fn push_passed(&mut self) {
        let report = self.report;
        self.push_headline(&match report.disabled_invariants.iter().map(keyword).join(", ") {
            disabled if disabled.is_empty() => disabled,
            disabled => paint::warn(&format!("  (not checked: {disabled})")),
        });
        if let Some(description) = &self.plan.description {
            let lines = wrap_indented(description, 2, WIDTH, 2);
            self.lines.extend(lines.iter().map(|line| paint::dim(line)));
        }
        self.lines.push(String::new());
        self.push_list("clusters", crate::describe::describe_clusters(self.plan).into_iter());
        self.push_list("checked", checks::held_lines(report).into_iter());
        self.push_reasons("waived", ObligationState::Waived);
        self.push_list("finality", report.finality.as_ref().map(format_finality).into_iter());
        let succeeded = report.steps.iter().filter(|step| step.state == StepEnd::Ok).count();
        self.push_row("steps", &format!("{succeeded} of {} passed", report.steps.len()), 1);
        self.push_list("halted", undeclared_halts(report, self.plan).take(MAX_LIST_LINES));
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
            let timing = |name| Some(format!("{name} {}", format_seconds(*report.timings.get(name)?)));
            let mut timings = ["start", "run", "settle", "teardown"].into_iter().filter_map(timing);
            self.push_row("timings", &timings.join(", "), 2);
        }
    }

    fn push_failed(&mut self, run_dir: &Path, logs: &[Excerpt]) {
        let report = self.report;
        let first = report.findings.first();
        let mut suffix = ellipsize(&prefixed(": ", first.map(finding::label)), WIDTH - 40);
        let exhausted = (report.findings.iter()).find_position(|finding| is_exhaustion(finding.code));
        if let Some((index, finding)) = exhausted {
            // Not truncated, because it contains a path.
            let cause = strip_controls(finding.observed.split([';', '\n']).next().unwrap_or_default());
            match index {
                0 => suffix = format!("{suffix}: {cause}"),
                _ => self
                    .lines
                    .push(format!("{}  {cause}", paint::warn("RESOURCE EXHAUSTED"))),
            }
        }
        self.push_headline(&suffix);
        self.lines.push(String::new());
        // After a crash the log ends in a stack trace, so the cause takes the lines of the log tail.
        let has_label = |label| first.is_some_and(|finding| finding.observed.contains(label));
        let has_cause = has_label(CAUSE_LABEL) || has_label(FATAL_LINE_LABEL);
        // A fork shows two block headers, which take some of those lines.
        let header_lines = if !has_cause && first.is_some_and(|finding| finding.code == FindingCode::SafetyFork) {
            2
        } else {
            0
        };
        if let Some(first) = first {
            self.push_evidence(first, header_lines, if has_cause { TAIL_LINES - 1 } else { 0 });
        }
        self.push_list("clusters", crate::describe::describe_clusters(self.plan).into_iter());
        if self.plan.network.nodes.len() != 1 {
            self.push_row("heights", &format_coverage(report), 1);
        }
        if report.verdict == Verdict::Inconclusive {
            self.push_reasons("unchecked", ObligationState::Unchecked);
        }
        self.push_list("finality", report.finality.as_ref().map(format_finality).into_iter());
        self.push_upgrades();
        self.push_other_findings();
        self.lines.push(String::new());
        self.push_steps();
        self.lines.push(String::new());
        let tail_lines = if has_cause {
            0
        } else {
            (TAIL_LINES - header_lines) / logs.len().clamp(1, LOG_FILES)
        };
        for log in logs.iter().take(LOG_FILES) {
            self.push_unwrapped("log", run_dir.join(&log.file).display());
            for line in &log.lines[log.lines.len().saturating_sub(tail_lines)..] {
                let line = format!("  {:LABEL$}  | {}", "", ellipsize(line, TEXT - 2));
                self.lines.push(paint::dim(&line));
            }
        }
    }

    fn push_evidence(&mut self, finding: &Finding, header_lines: usize, extra_lines: usize) {
        for (label, text) in finding::evidence_rows(self.report, finding) {
            let max_lines = match label {
                "expected" => 3 + header_lines,
                "observed" => 4 + extra_lines,
                "error" => 7 + extra_lines,
                _ => 2,
            };
            self.push_row(label, &text, max_lines);
        }
        if let Some(step) = self.report.steps.iter().find(|step| Some(step.index) == finding.step) {
            self.push_row("step", &format!("{}: {}", step.index + 1, step.title), 1);
        }
    }

    /// Adds a row that counts the findings other than the most severe one, by code and most severe first.
    fn push_other_findings(&mut self) {
        let others = self.report.findings.iter().skip(1);
        let counts = others
            .map(|other| (other.class, other.code.as_str()))
            .sorted()
            .dedup_with_count();
        let text = counts
            .map(|(number, (_, code))| format!("{number} × {code}"))
            .join(", ");
        if !text.is_empty() {
            self.push_row("also found", &text, 2);
        }
    }

    /// Adds each upgrade's result, the periods with mixed versions, and the migration times.
    fn push_upgrades(&mut self) {
        let (report, plan) = (self.report, self.plan);
        // A key move is a validator change, which its step already reports.
        let moves_key = |index| (plan.upgrades()).any(|(step, upgrade)| step.index == index && upgrade.keys.is_some());
        let begun = (report.upgrades.iter()).filter(|upgrade| !upgrade.nodes.is_empty() && !moves_key(upgrade.step));
        self.push_list("upgrades", begun.take(MAX_FAULTS).map(format_upgrade));
        let mixed = Vec::from_iter(report.mixed_versions.iter().map(|mixed| {
            let versions = mixed.versions.join(" and ");
            match mixed.to_ms {
                Some(to) => format!("{versions} for {}", format_seconds(to.abs_diff(mixed.from_ms))),
                None => format!("{versions} until the end"),
            }
        }));
        if !mixed.is_empty() {
            self.push_row("", &format!("mixed versions: {}", mixed.join(", ")), 2);
        }
        self.push_list(
            "migration",
            report
                .upgrades
                .iter()
                .filter_map(format_migrations)
                .take(MAX_LIST_LINES),
        );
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
            let time = elapsed(step.began_ms, step.ended_ms).map(|time| format!("  ({})", format_seconds(time)));
            let title = ellipsize(&format!("{:>2}. {}", step.index + 1, step.title), TEXT - 12);
            // Pad before coloring, because escape sequences would count toward the width.
            let label = color(&format!("{:<LABEL$}", step_result(step)));
            self.push_unwrapped(&label, title + &time.unwrap_or_default());
        }
        if !rest.is_empty() {
            let none_ran = rest.iter().all(|step| step.state == StepEnd::NotReached);
            let suffix = if none_ran { ", not run" } else { "" };
            self.push_row("…", &(count(rest.len(), "more step") + suffix), 1);
        }
    }
}

fn format_coverage(report: &Report) -> String {
    let (compared, total) = (report.coverage.compared, report.coverage.total);
    match compared.saturating_mul(100).checked_div(total) {
        Some(percent) => format!("{compared} of {total} heights ({percent} %) compared on at least two nodes"),
        None => "no final blocks observed".to_owned(),
    }
}

/// Formats the heights and the reorganizations: `finalized 96, head 118; 1 reorg, at most 3 blocks deep (a-0: 3)`.
fn format_finality(finality: &FinalityReport) -> String {
    let reorgs = match finality.reorgs {
        0 => "no reorgs".to_owned(),
        reorgs => {
            let depth = count(finality.max_reorg_depth, "block");
            let mut nodes = Vec::from_iter(&finality.reorg_depths);
            nodes.sort_by_key(|(_, depth)| std::cmp::Reverse(**depth));
            let nodes = Vec::from_iter(nodes.iter().map(|(node, depth)| format!("{node}: {depth}")));
            format!(
                "{}, at most {depth} deep ({})",
                count(reorgs, "reorg"),
                trialnet_model::list(&nodes, 4)
            )
        }
    };
    format!("finalized {}, head {}; {reorgs}", finality.finalized, finality.head)
}

/// Describes each chain halt that the quorum analysis predicted and that no `expect.halt` step checks. Returns nothing
/// if the `minority` invariant (no blocks without a quorum) is disabled, because the halt is then unverified.
fn undeclared_halts(report: &Report, plan: &Plan) -> impl Iterator<Item = String> {
    let declares_halt = |quorum: &StepQuorum| {
        let step = plan.steps.get(quorum.step);
        step.is_some_and(|step| step.expected_halt().is_some() || step.overrules_quorum())
    };
    let is_proven = !report.disabled_invariants.contains(&Invariant::Minority);
    // The steps after a fault with a duration are undetermined, and belong to its halt.
    let periods = plan
        .quorum
        .chunk_by(|one, next| one.liveness == next.liveness || next.liveness == ExpectedLiveness::Undetermined);
    periods
        .filter(move |period| is_proven && period[0].liveness == ExpectedLiveness::MustHalt)
        .filter(move |period| !period.iter().any(declares_halt))
        .map(|period| {
            let (step, reason) = (period[0].step + 1, &period[0].reason);
            format!("the chain halted at step {step}, as the quorum analysis predicted: {reason}")
        })
}

/// Formats an upgrade: `roll: validator-0..2 to 0.38.26 in 9.8s; failed on validator-3; rolled back: validator-2,3`.
fn format_upgrade(UpgradeReport { id, to, nodes, .. }: &UpgradeReport) -> String {
    let names = |is_selected: fn(&MoveReport) -> bool| {
        let selected = nodes.iter().filter(|one| is_selected(one));
        Some(format_node_names(&selected.map(|one| &one.node).collect_vec())).filter(|names| !names.is_empty())
    };
    let begun = nodes.iter().map(|one| one.begun_ms).min();
    let ended = nodes
        .iter()
        .filter(|one| !one.rollback)
        .filter_map(|one| one.gated_ms)
        .max();
    let time = prefixed(" in ", elapsed(begun, ended).map(format_seconds));
    let same_version = nodes.iter().all(|one| one.from == one.to);
    let target = if same_version { "new settings" } else { to };
    let parts = [
        names(|one| !one.rollback && one.gated_ms.is_some()).map(|names| format!("{names} to {target}{time}")),
        names(|one| !one.rollback && one.failed_ms.is_some()).map(|names| format!("failed on {names}")),
        names(|one| one.rollback && one.gated_ms.is_some()).map(|names| format!("rolled back: {names}")),
        names(|one| one.rollback && one.failed_ms.is_some()).map(|names| format!("rollback failed: {names}")),
        names(|one| one.gated_ms.or(one.failed_ms).is_none()).map(|names| format!("health check not passed: {names}")),
    ];
    format!("{id}: {}", parts.iter().flatten().join("; "))
}

/// Formats the nodes' migration times, slowest first: `v2: validator-1 4.2s, validator-0 3.9s`; `None` without any.
fn format_migrations(UpgradeReport { id, nodes, .. }: &UpgradeReport) -> Option<String> {
    let times = nodes.iter().filter_map(|one| Some((one.migration_ms?, &one.node)));
    let slowest_first = times.sorted_by_key(|(time, _)| std::cmp::Reverse(*time));
    let text = (slowest_first.map(|(time, node)| format!("{node} {}", format_seconds(time)))).join(", ");
    (!text.is_empty()).then(|| format!("{id}: {text}"))
}

/// Formats a fault's timeline: `victim (kill on validator-2): verified in 23 ms, active for 5.1s, 9 blocks committed,
/// revert verified in 110 ms, recovered in 1.9s`. The fault counts as active from its verification until its revert.
fn format_fault(fault: &FaultReport) -> String {
    let timed = |label: &str, time: Option<u64>| time.map(|time| format!("{label} {}", format_duration(time)));
    let dropped = format_node_names(&fault.dropped.keys().collect_vec());
    let parts = [
        timed("verified in", elapsed(fault.planned_ms, fault.verified_ms)),
        timed("active for", elapsed(fault.verified_ms, fault.reverted_ms)),
        fault.blocks.map(|blocks| count(blocks, "block") + " committed"),
        fault.manual_heal_ms.map(|_| "healed manually".to_owned()),
        timed(
            "revert verified in",
            elapsed(fault.reverted_ms, fault.revert_verified_ms),
        ),
        timed("recovered in", fault.recovery_ms),
        (!dropped.is_empty()).then(|| format!("dropped on {dropped}")),
    ];
    let timeline = match (&fault.skipped, parts.iter().flatten().join(", ")) {
        (Some(reason), _) => format!("skipped: {reason}"),
        _ if fault.planned_ms.is_none() => "never injected".to_owned(),
        (None, timeline) if timeline.is_empty() => "the fault had no observed effect".to_owned(),
        (None, timeline) => timeline,
    };
    let targets = format_node_names(&fault.targets);
    format!("{} ({} on {targets}): {timeline}", fault.id, fault.kind)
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
    use super::*;
    use crate::sample::{self, load_plan};

    fn shown(report: &Report, logs: &[Excerpt]) -> String {
        let run_dir = Path::new(".trialnet/runs/kill-one-20261121T060000Z-a1b2c3");
        let file = Path::new("scenarios/devnode/kill-one.toml");
        let text = render(report, &sample::plan(), file, run_dir, logs);
        anstream::adapter::strip_str(&text).to_string()
    }

    fn assert_fits_screen(text: &str) {
        let number = text.lines().count();
        assert!(number <= 40, "{number} lines:\n{text}");
        for line in text.lines() {
            let width = line.chars().count();
            assert!(width <= WIDTH, "{width} columns: {line}");
            assert!(!line.ends_with(' '), "trailing space: {line:?}");
        }
    }

    #[test]
    fn migrations_are_listed_slowest_first() {
        let node = |node: &str, migration_ms| MoveReport {
            node: node.to_owned(),
            migration_ms,
            ..MoveReport::default()
        };
        let mut upgrade = UpgradeReport {
            id: "v2".to_owned(),
            step: 0,
            to: "2".to_owned(),
            nodes: vec![node("a", None)],
        };
        assert_eq!(format_migrations(&upgrade), None);
        upgrade.nodes.extend([node("b", Some(1200)), node("c", Some(4500))]);
        assert_eq!(format_migrations(&upgrade).unwrap(), "v2: c 4.5s, b 1.2s");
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
            code: InfraCode::DiskFull.into(),
            class: Verdict::Infrastructure,
            node: None,
            height: None,
            observed: "the file system /data is full; free some space".to_owned(),
            ..sample::fork()
        };
        let mut report = sample::violated();
        report.findings.push(full.clone());
        let expected = "RESOURCE EXHAUSTED  the file system /data is full\nSAFETY VIOLATED";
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
    fn an_undeclared_halt_is_reported() {
        let halts = |after_kill: &str| {
            let text = format!(
                "format = 2\nname = 'two'\n[network]\nchain = 'devnode'\ngroups.v = {{ role = 'validator', count = 4 }}\n\
                 [[steps]]\nwait = '1s'\n[[steps]]\nid = 'two'\nkill = {{ nodes = ['v-0', 'v-1'], down = '30s' }}\n\
                 [[steps]]\n{after_kill}\n"
            );
            let text = render(
                &sample::passed(),
                &load_plan(&text),
                Path::new("a"),
                Path::new("b"),
                &[],
            );
            text.contains("halted        the chain halted at step 2, as the quorum analysis predicted")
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
        let again = |report: &Report, plan: &Plan| reproduce_command(Path::new("a b.toml"), report, plan);
        assert_eq!(again(&report, &plan), "trialnet run 'a b.toml' --seed 42");
        plan.matrix.insert("version".into(), "0.38.17".into());
        plan.scenario = "a-0-38-17".into();
        report.backend = BackendKind::Kubernetes;
        assert_eq!(
            again(&report, &plan),
            "trialnet run 'a b.toml' --only a-0-38-17 --seed 42 --backend kubernetes"
        );
        let mut shared = plan.clone();
        shared.kubernetes.cluster_file = Some("c.toml".into());
        shared.kubernetes.namespace = Some("team".into());
        assert!(again(&report, &shared).ends_with(" --cluster-file c.toml --namespace team"));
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
