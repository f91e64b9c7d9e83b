//! Shrinks a failed chaos run to an ordinary scenario that reproduces the failure with fewer faults and nodes.
//!
//! A smaller case is kept only if a run produces a finding with the original code. Such a run stops as soon as it has
//! the finding. The smallest case is written as a scenario, which is run again to confirm that it fails.

mod case;
mod failure;
mod render;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use trialnet_model::record::Event;
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, ScheduledFault, StepId, count};
use trialnet_report::layout::is_network_path;
use trialnet_report::summary::format_leftovers;
use trialnet_report::time::elapsed;
use trialnet_report::ui::Ui;
use trialnet_scenario::{LoadedScenario, load_all_text};

use self::case::{Case, SCENARIO_NAME};
pub use self::failure::FailedRun;
use super::minimize::minimize;
use super::trials::{Budget, Trials};
use crate::error::{Result, SearchError};
use crate::trial::{Admission, ScenarioRunner, Trial, admit_trial, new_run_dir, run_trial};

/// Options for the search for the smallest fault schedule that still fails.
pub struct ShrinkOptions {
    /// The limits of the search.
    pub budget: Budget,
    /// For how long runs of smaller cases may start. The runs that confirm the result may start later.
    pub time_limit: Duration,
    /// The parent of the temporary run directories.
    pub dir: PathBuf,
    /// Runs the smaller scenarios.
    pub runner: Arc<dyn ScenarioRunner>,
    /// Cancelling this interrupts the runs in progress, and ends the search.
    pub stop: CancellationToken,
}

/// The smallest failing fault schedule that was found, and the scenario written from it.
pub struct ShrinkResult {
    /// The faults that remain in the smallest schedule.
    pub schedule: Vec<ScheduledFault>,
    /// The number of nodes that were removed from the network.
    pub removed_nodes: usize,
    /// The TOML text of the generated scenario.
    pub text: String,
    /// Whether the generated scenario injects the faults in `[[steps]]` (`true`) or in `[[chaos.schedule]]` (`false`).
    pub steps_only: bool,
    /// Whether the generated scenario was run and failed with the same finding as the original run.
    pub confirmed: bool,
    /// The number of runs that the search took.
    pub runs: usize,
    /// Whether the time limit has ended the search, so that a smaller schedule may still fail.
    pub is_timed_out: bool,
}

/// Reruns a failed chaos run with ever smaller fault schedules, and turns the smallest failing one into a scenario.
/// Prints its progress to `ui`.
///
/// # Errors
/// If the full schedule does not fail again, no scenario can express the result, or the search is interrupted.
pub async fn shrink(failure: &FailedRun, options: &ShrinkOptions, ui: &Ui) -> Result<ShrinkResult> {
    let mut search = Search {
        failure,
        options,
        ui,
        trials: Trials::new(options.budget, &options.stop),
        verification_times: BTreeMap::new(),
        deadline: None,
    };
    let deadline = Instant::now() + options.time_limit;
    let mut case = Case::new(failure.schedule.clone());
    if search.find_failing_case(&[case.clone()]).await?.is_none() {
        search.check_interrupted()?;
        return Err(SearchError::NotReproduced {
            runs: search.trials.runs(),
            code: failure.code.clone(),
        });
    }
    search.deadline = Some(deadline);
    // The steps go first, because all later runs are shorter without them.
    if search.find_failing_case(&[case.without_steps()]).await?.is_some() {
        case = case.without_steps();
    }
    let case = minimize(failure, case, async |cases| search.find_failing_case(cases).await).await?;
    search.check_interrupted()?;
    let is_timed_out = has_passed(search.deadline.take());
    let mut smallest = search.render_and_confirm(case).await?;
    smallest.is_timed_out = is_timed_out;
    search.check_interrupted()?;
    Ok(smallest)
}

/// Runs the cases of one failure, and prints the progress.
struct Search<'a> {
    failure: &'a FailedRun,
    options: &'a ShrinkOptions,
    ui: &'a Ui,
    trials: Trials,
    /// The time that injecting and verifying each fault took, by fault ID, in the last run that reproduced the failure.
    verification_times: BTreeMap<StepId, Ms>,
    /// The time after which no run starts; `None` while the runs are not limited.
    deadline: Option<Instant>,
}

fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}

impl Search<'_> {
    fn check_interrupted(&self) -> Result<()> {
        if self.options.stop.is_cancelled() {
            return Err(SearchError::Interrupted);
        }
        Ok(())
    }

    fn print_progress(&self, text: &str) {
        self.ui.err(&format!("run {}: {text}", self.trials.runs()));
    }

    /// Runs the valid `cases`, and returns the index of one that fails.
    async fn find_failing_case(&mut self, cases: &[Case]) -> Result<Option<usize>> {
        if has_passed(self.deadline) {
            return Ok(None);
        }
        let mut scenarios = Vec::new();
        for case in cases {
            scenarios.push(self.failure.load(case).expect("the case is valid"));
        }
        let found = self.find_failing_scenario(&scenarios).await?;
        if let Some(index) = found {
            self.print_progress(&format!("still fails with {}", self.describe(&cases[index])));
        } else if let Some(smallest) = cases.iter().min_by_key(|case| case.schedule.len()) {
            self.print_progress(&format!(
                "{} did not reproduce the failure (the smallest has {})",
                count(cases.len(), "schedule"),
                self.describe(smallest)
            ));
        }
        Ok(found)
    }

    fn describe(&self, case: &Case) -> String {
        let faults = count(case.schedule.len(), "fault");
        if case.with_steps {
            return format!("{faults} and the original steps");
        }
        match case.removed_nodes(&self.failure.plan).len() {
            0 => faults,
            removed => format!("{faults} and {} fewer", count(removed, "node")),
        }
    }

    async fn find_failing_scenario(&mut self, scenarios: &[LoadedScenario]) -> Result<Option<usize>> {
        let Self {
            failure,
            options,
            ui,
            deadline,
            ..
        } = *self;
        let found = self.trials.find_failing(scenarios, async |scenario, stop| {
            let admission = admit_trial(&options.runner, scenario, &stop).await?;
            if has_passed(deadline) {
                return None;
            }
            Some(reproduce(failure, scenario, admission, options, ui, stop))
        });
        let Some((index, report)) = found.await? else {
            return Ok(None);
        };
        self.verification_times.clear();
        for fault in report.faults {
            if let Some(time) = elapsed(fault.planned_ms, fault.verified_ms) {
                self.verification_times.insert(fault.id, Ms(time));
            }
        }
        Ok(Some(index))
    }

    /// Writes a case as a scenario, and runs that scenario to confirm the failure. The faults are written as
    /// `[[steps]]` if that reproduces the failure, and otherwise as `[[chaos.schedule]]`.
    async fn render_and_confirm(&mut self, case: Case) -> Result<ShrinkResult> {
        let case = case.without_absent_nodes(&self.failure.plan);
        let mut result = ShrinkResult {
            schedule: case.schedule.clone(),
            removed_nodes: case.removed_nodes(&self.failure.plan).len(),
            text: String::new(),
            steps_only: true,
            confirmed: false,
            runs: 0,
            is_timed_out: false,
        };
        // The faults cannot be merged into the original steps, because their relative order is not known in advance.
        if !case.with_steps
            && let Ok(document) = render::as_steps(self.failure, &case, &self.verification_times)
        {
            result.text = document.to_string();
            result.confirmed = self.confirm(&result.text, "as steps").await?;
        }
        if !result.confirmed {
            let document = render::as_schedule(self.failure, &case);
            let document = document.map_err(|error| SearchError::Unwritable(error.to_string()))?;
            result.text = document.to_string();
            result.steps_only = false;
            result.confirmed = self.confirm(&result.text, "as a schedule").await?;
        }
        result.runs = self.trials.runs();
        Ok(result)
    }

    /// Runs the `text` that the user will get, and returns whether it reproduces the failure; `false` if it is invalid.
    /// `form` describes the scenario in progress messages, such as "as steps".
    async fn confirm(&mut self, text: &str, form: &str) -> Result<bool> {
        let runs = match load_all_text(SCENARIO_NAME, text, &self.failure.options) {
            Ok(runs) => runs,
            Err(problems) => {
                tracing::debug!("{problems}");
                self.ui
                    .err(&format!("the reduced scenario is invalid when written {form}"));
                return Ok(false);
            }
        };
        let fails = self.find_failing_scenario(&runs).await?.is_some();
        let result = if fails { "still fails" } else { "does not fail" };
        self.print_progress(&format!("the reduced scenario {result} when written {form}"));
        Ok(fails)
    }
}

/// Runs a scenario, and returns the failed network's report if it has the finding again. Deletes the run directory.
async fn reproduce(
    failure: &FailedRun,
    scenario: &LoadedScenario,
    admission: Box<dyn Admission>,
    options: &ShrinkOptions,
    ui: &Ui,
    stop: CancellationToken,
) -> Result<Option<Report>> {
    let run_dir = new_run_dir(&options.dir);
    let trial = Trial {
        scenario: scenario.clone(),
        run_dir: run_dir.clone(),
        stop: stop.clone(),
    };
    let expected = failure.clone();
    let running = run_trial(
        &options.runner,
        admission,
        trial,
        move |(): &mut (), dir: &Path, event: &Event| {
            // The rest of the run would only take time.
            if let Event::Finding(finding) = event
                && expected.matches(finding)
                && is_network_path(dir, &expected.plan)
            {
                stop.cancel();
            }
        },
    );
    let (outcome, ()) = running.await?;
    if let Some(leftovers) = format_leftovers(&outcome.leftovers) {
        ui.err(&leftovers);
    }
    if let Err(error) = fs_err::remove_dir_all(&run_dir) {
        tracing::debug!("{error}");
    }
    // Check the final report: a finding is not attributed to the chain if a fault turned out to have no effect.
    let Some(report) = outcome.report.of_network(&failure.plan) else {
        return Ok(None);
    };
    if !report.findings.iter().any(|finding| failure.matches(finding)) {
        return Ok(None);
    }
    Ok(Some(report.clone()))
}
