//! The last lines of a suite's output: its runs without a result, its headline and its slowest runs.

use std::cmp::Reverse;

use itertools::Itertools as _;
use trialnet_model::duration::format_seconds;
use trialnet_model::{Ms, list};

use super::{RunResult, Status, Suite};
use crate::exit;
use crate::layout::JUNIT;
use crate::run_dir::short_path;
use crate::text::wrap;
use crate::time::wall_time;
use crate::ui::paint;

/// The most runs that the totals name as the slowest.
const MAX_SLOWEST: usize = 3;
/// The most runs that are named for one error.
const MAX_NAMES: usize = 10;

impl Suite {
    /// Renders each skipped run with its reason.
    #[must_use]
    pub fn format_skipped(&self, width: usize) -> Vec<String> {
        let mut lines = Vec::new();
        for run in self.skipped() {
            let text = format!("{}: {}", run.name, run.reason);
            lines.push(format_labeled(&paint::warn(" SKIP"), &text, width));
        }
        lines
    }

    /// Renders each error that has left runs without a result, with the names of those runs.
    #[must_use]
    pub fn format_not_run(&self, width: usize) -> Vec<String> {
        let mut lines = Vec::new();
        for runs in self.not_run.chunk_by(|one, next| one.error == next.error) {
            let error = runs[0].error.as_deref().unwrap_or("not run");
            let names = list(&runs.iter().map(|run| &run.name).collect_vec(), MAX_NAMES);
            lines.push(format_labeled(
                &paint::warn("ERROR"),
                &format!("{names}: {error}"),
                width,
            ));
        }
        lines
    }

    /// Renders the notes, the number of runs of each status, the slowest runs, and the paths of the reports.
    #[must_use]
    pub fn format_totals(&self, width: usize) -> String {
        let (headline, color) = self.headline();
        let time = self.rounded_wall_time();
        let totals = wrap(&format!("{headline} in {time}: {}", self.count_statuses()), width, 3).join("\n");
        let dir = short_path(&self.dir);
        let mut lines = Vec::new();
        for note in &self.notes {
            lines.push(format_labeled(&paint::warn("note:"), note, width));
        }
        lines.push(totals.replacen(headline, &color(headline), 1));
        if self.results.len() > 1 {
            lines.push(self.format_slowest(width));
        }
        lines.push(format!("junit   {}", dir.join(JUNIT).display()));
        lines.push(format!("report  {}", dir.join(crate::layout::SUITE_INDEX).display()));
        lines.join("\n")
    }

    /// Names the slowest run, and the next ones that fit on its line.
    fn format_slowest(&self, width: usize) -> String {
        let times = self
            .results
            .iter()
            .map(|result| (Reverse(wall_time(&result.last.report)), &result.name));
        let mut line = String::new();
        for (Reverse(time), name) in times.k_smallest(MAX_SLOWEST) {
            let entry = format!("{name} ({})", format_seconds(time));
            if line.is_empty() {
                line = format!("slowest {entry}");
            } else if line.len() + ", ".len() + entry.len() <= width {
                line = format!("{line}, {entry}");
            } else {
                break;
            }
        }
        line
    }

    /// Returns the result of the whole suite, and its color.
    pub(super) fn headline(&self) -> (&'static str, fn(&str) -> String) {
        let exit_code = self.exit_code;
        let has_error = !self.not_run.is_empty() || !matches!(exit_code, exit::PASSED | exit::NOTHING_SELECTED);
        match self.results.iter().map(RunResult::status).max() {
            Some(Status::Failed) => ("FAILED", paint::bad),
            worst if has_error || worst == Some(Status::Error) => ("NOT PASSED", paint::warn),
            Some(_) => ("PASSED", paint::good),
            None => ("NOTHING RUN", paint::warn),
        }
    }

    pub(super) fn rounded_wall_time(&self) -> Ms {
        Ms::secs(self.wall_time.0.saturating_add(500) / 1000)
    }

    pub(super) fn count_statuses(&self) -> String {
        let statuses = self.results.iter().map(RunResult::status).sorted().dedup_with_count();
        let mut counts = statuses.map(|(runs, status)| status.describe_count(runs)).collect_vec();
        for (runs, status) in [(self.not_run.len(), "not run"), (self.skipped().len(), "skipped")] {
            if runs > 0 {
                counts.push(format!("{runs} {status}"));
            }
        }
        if counts.is_empty() {
            return "0 runs".to_owned();
        }
        counts.join(", ")
    }
}

/// Wraps `text` to the right of a label of five columns.
fn format_labeled(label: &str, text: &str, width: usize) -> String {
    const INDENT: &str = "      ";
    let lines = wrap(text, width.saturating_sub(INDENT.len()), 3);
    format!("{label} {}", lines.join(&format!("\n{INDENT}")))
}
