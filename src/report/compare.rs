//! Compares the measurements of runs in a table, as Markdown for pull requests or as HTML, and tests thresholds.
//!
//! Each column is a *side*: one run, or the repetitions of `trialnet run --repeat`. The first side is the base.

pub(crate) mod measurement;
mod threshold;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use itertools::Itertools;
use serde_json::json;
use trialnet_judge::Judge;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Ms, StepId, count};

use self::measurement::{Measurement, Spread};
pub use self::threshold::{Threshold, ThresholdResult};
use crate::layout::{PLAN, RunDirError};
use crate::stored_run::StoredRun;
use crate::text::keyword;
use crate::{finding, html};

/// The note below the table.
const LEGEND: &str = "Changes are relative to the first column. A repeated side shows its median and [its range]. \
    A ~ marks noise: the runs overlap, or the change is below the resolution of the measurement. \
    A series of each node shows its worst node.";

/// The result of one network in one run.
#[derive(Clone, Debug)]
pub struct RunMetrics {
    pub(crate) run_dir: PathBuf,
    /// The nodes' initial versions.
    pub(crate) versions: BTreeSet<String>,
    pub(crate) report: Report,
    /// The IDs of the faults that upgrade steps use internally to upgrade or roll back a batch of nodes.
    pub(crate) upgrade_faults: BTreeSet<StepId>,
    /// The interval at which the nodes were polled, which limits the precision of times.
    pub(crate) poll_interval: Ms,
}

impl RunMetrics {
    /// Reads the metrics of each network from a run directory.
    ///
    /// # Errors
    /// If the run directory cannot be read.
    pub fn read(run_dir: &Path) -> Result<Vec<Self>, RunDirError> {
        let networks = StoredRun::open(run_dir)?.open_networks()?;
        networks.into_iter().map(Self::read_network).collect()
    }

    /// Adds the scenario's `file` to its name, so that the run is not pooled with those of a namesake.
    pub fn qualify(&mut self, file: &Path) {
        self.report.scenario = format!("{} in {}", self.report.scenario, file.display());
    }

    fn read_network(mut run: StoredRun) -> Result<Self, RunDirError> {
        let plan = run.plan.first().clone();
        let mut judge = Judge::new(&plan);
        run.read_all(|record| judge.feed(&record))?;
        Ok(Self {
            run_dir: run.path,
            versions: plan.network.nodes.iter().map(|node| node.version.clone()).collect(),
            report: judge.report(),
            upgrade_faults: plan.upgrade_faults().map(|fault| fault.id.clone()).collect(),
            poll_interval: plan.poll_interval(),
        })
    }

    /// Whether the verdict is about the chain, rather than about trialnet or the host.
    fn is_conclusive(&self) -> bool {
        self.report.verdict == Verdict::Passed || self.report.verdict < Verdict::Infrastructure
    }
}

/// One column of a comparison.
#[derive(Clone, Debug)]
pub struct Side {
    name: String,
    runs: Vec<RunMetrics>,
}

impl Side {
    /// Reads a run directory, or all runs in the directory of a suite. Of a suite, the runs without a verdict about the
    /// chain, such as retried attempts, are left out unless their scenario has no others.
    ///
    /// # Errors
    /// If a run directory cannot be read.
    pub fn read(dir: &Path) -> Result<Self, RunDirError> {
        let mut run_dirs = vec![dir.to_owned()];
        if dir.join(crate::layout::SUITE_INDEX).is_file() {
            let entries = fs_err::read_dir(dir)?.flatten().map(|entry| entry.path());
            run_dirs = entries.filter(|path| path.join(PLAN).is_file()).sorted().collect();
        }
        let mut runs: Vec<_> = run_dirs
            .iter()
            .map(|dir| RunMetrics::read(dir))
            .flatten_ok()
            .try_collect()?;
        let conclusive = runs.iter().filter(|run| run.is_conclusive());
        let judged: BTreeSet<String> = conclusive.map(|run| run.report.scenario.clone()).collect();
        runs.retain(|run| run.is_conclusive() || !judged.contains(&run.report.scenario));
        let name = dir.file_name().unwrap_or(dir.as_os_str()).display().to_string();
        Ok(Self { name, runs })
    }

    /// Lists the distinct texts that `describe` gives for the runs.
    fn list(&self, describe: impl Fn(&RunMetrics) -> Vec<String>) -> String {
        match self.runs.iter().flat_map(describe).unique().collect_vec() {
            texts if texts.is_empty() => "none".to_owned(),
            texts => trialnet_model::list(&texts, 5),
        }
    }

    fn describe_verdicts(&self) -> String {
        let counts = self
            .runs
            .iter()
            .map(|run| run.report.verdict)
            .sorted()
            .dedup_with_count();
        match &self.runs[..] {
            [only] => only.report.verdict.to_string(),
            _ => counts
                .map(|(runs, verdict)| format!("{} {verdict}", count(runs, "run")))
                .join(", "),
        }
    }
}

/// The values of one measurement on all sides.
#[derive(Clone, Debug)]
struct Row {
    /// The measurement of the first run that has it, for its name and its unit.
    first: Measurement,
    /// For each side, the values of its runs; `None` if no run has one.
    spreads: Vec<Option<Spread>>,
}

/// Why a change may be no real one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Noise {
    /// The change is below the resolution of the measurement.
    Resolution,
    /// The values of repeated runs overlap.
    Spread,
}

impl Row {
    /// Returns the change of a side's median from that of the base in percent, and whether it may be noise.
    fn change(&self, side: usize) -> Option<(f64, Option<Noise>)> {
        let (base, other) = self.spreads[0].zip(self.spreads[side])?;
        let difference = other.median - base.median;
        let percent = if difference == 0.0 {
            0.0
        } else {
            100.0 * difference / base.median.abs()
        };
        let overlaps = other.quartiles.0 <= base.quartiles.1 && base.quartiles.0 <= other.quartiles.1;
        let is_unresolved = difference.abs() <= self.first.resolution;
        Some((
            percent,
            is_unresolved
                .then_some(Noise::Resolution)
                .or(overlaps.then_some(Noise::Spread)),
        ))
    }

    fn format_cell(&self, side: usize) -> String {
        let Some(spread) = self.spreads[side] else {
            return "–".to_owned();
        };
        let mut text = self.first.format(spread.median);
        if spread.min < spread.max {
            let [min, max] = [spread.min, spread.max].map(|value| self.first.format(value));
            text = format!("{text} [{min} to {max}]");
        }
        match self.change(side).filter(|_| side > 0) {
            Some((percent, _)) if percent.round() == 0.0 => text + " (±0 %)",
            Some((percent, noise)) if percent.is_finite() => {
                format!(
                    "{text} ({}{:+} %)",
                    if noise.is_some() { "~" } else { "" },
                    percent.round()
                )
            }
            _ => text,
        }
    }
}

/// A table of the measurements of several sides.
#[derive(Clone, Debug)]
pub struct Comparison {
    sides: Vec<Side>,
    rows: Vec<Row>,
}

impl Comparison {
    /// Compares each of `sides` with the first.
    #[must_use]
    pub fn new(sides: Vec<Side>) -> Self {
        let has_one_scenario = |side: &Side| side.runs.iter().map(|run| &run.report.scenario).all_equal();
        let names_scenario = !sides.iter().all(has_one_scenario);
        let measure = |run: &RunMetrics| {
            let mut measurements = run.measurements();
            for measurement in measurements.iter_mut().filter(|_| names_scenario) {
                measurement.label = format!("{}: {}", run.report.scenario, measurement.label);
            }
            measurements
        };
        let measured = sides
            .iter()
            .map(|side| side.runs.iter().flat_map(measure).collect_vec())
            .collect_vec();
        let row = |first: &Measurement| Row {
            first: first.clone(),
            spreads: measured.iter().map(|all| Spread::of(all, &first.label)).collect(),
        };
        let rows = measured.iter().flatten().unique_by(|one| &one.label).map(row).collect();
        Self { sides, rows }
    }

    /// Returns the rows as text, each with its label first.
    fn cells(&self) -> Vec<Vec<String>> {
        let texts = |label: &str, describe: &dyn Fn(&Side) -> String| {
            let cells = self.sides.iter().map(describe);
            std::iter::once(label.to_owned()).chain(cells).collect_vec()
        };
        let mut rows = vec![
            texts("", &|side| side.name.clone()),
            texts("verdict", &Side::describe_verdicts),
            texts("scenario", &|side| side.list(|run| vec![run.report.scenario.clone()])),
            texts("backend", &|side| side.list(|run| vec![keyword(&run.report.backend)])),
            texts("seed", &|side| side.list(|run| vec![run.report.seed.to_string()])),
            texts("versions", &|side| {
                side.list(|run| run.versions.iter().cloned().collect())
            }),
        ];
        for row in &self.rows {
            let cells = (0..self.sides.len()).map(|side| row.format_cell(side));
            rows.push(std::iter::once(row.first.label.clone()).chain(cells).collect());
        }
        rows.push(texts("findings", &|side| {
            side.list(|run| run.report.findings.iter().map(finding::label).collect())
        }));
        rows
    }

    /// Renders the table as Markdown, followed by the `results` of its thresholds.
    #[must_use]
    pub fn to_markdown(&self, results: &[ThresholdResult]) -> String {
        // Markdown passes HTML through, so escape that too.
        let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('\n', " ");
        let line = |cells: &Vec<String>| {
            let mut cells = cells.iter().map(|cell| escape(cell).replace('|', "\\|"));
            format!("| {} |", cells.join(" | "))
        };
        let mut lines = self.cells().iter().map(line).collect_vec();
        lines.insert(1, format!("|{}", "---|".repeat(self.sides.len() + 1)));
        lines.extend([String::new(), LEGEND.to_owned()]);
        lines.extend((!results.is_empty()).then(String::new));
        lines.extend(results.iter().map(|result| {
            let (headline, threshold) = (result.headline(), result.threshold.replace('`', ""));
            format!("- **{headline}** `{threshold}`: {}", escape(&result.detail))
        }));
        lines.join("\n")
    }

    /// Renders the table and the `results` of its thresholds as a standalone HTML page.
    #[must_use]
    pub fn to_html(&self, results: &[ThresholdResult]) -> String {
        let results = results.iter().map(|result| {
            let ThresholdResult {
                threshold,
                detail,
                verdict,
            } = result;
            json!({ "headline": result.headline(), "threshold": threshold, "detail": detail, "verdict": verdict })
        });
        let values = json!({ "rows": self.cells(), "legend": LEGEND, "results": results.collect_vec() });
        html::render("Runs compared", include_str!("html/comparison.html"), &values, None)
    }
}

#[cfg(test)]
pub(crate) mod tests;
