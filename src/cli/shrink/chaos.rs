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

use trialnet_engine::Cancel;
use trialnet_model::record::Event;
use trialnet_model::verdict::{FaultReport, Report};
use trialnet_model::{Ms, ScheduledFault, count};
use trialnet_report::exit;
use trialnet_report::run_dir::is_network_path;
use trialnet_report::summary::format_leftovers;
use trialnet_report::time::elapsed;
use trialnet_report::ui::Ui;
use trialnet_scenario::LoadedScenario;

use self::case::Case;
pub(crate) use self::failure::Failure;
use super::minimize::minimize;
use super::trials::{Budget, Trials, run_trial};
use crate::error::{CommandError, Result};
use crate::run::{self, RunOptions};

/// Options for the search for the smallest fault schedule that still fails.
pub(crate) struct ShrinkOptions {
    pub(crate) budget: Budget,
    /// The parent of the temporary run directories.
    pub(crate) dir: PathBuf,
    /// The options for each run of the search.
    pub(crate) run: RunOptions,
}

/// The smallest failing fault schedule that was found, and the scenario written from it.
pub(crate) struct ShrinkResult {
    /// The faults that remain in the smallest schedule.
    pub(crate) schedule: Vec<ScheduledFault>,
    /// The number of nodes that were removed from the network.
    pub(crate) removed_nodes: usize,
    /// The TOML text of the generated scenario.
    pub(crate) text: String,
    /// Whether the generated scenario injects the faults in `[[steps]]` (`true`) or in `[[chaos.schedule]]` (`false`).
    pub(crate) steps_only: bool,
    /// Whether the generated scenario was run and failed with the same finding as the original run.
    pub(crate) confirmed: bool,
    /// The number of runs that the search took.
    pub(crate) runs: usize,
}

/// Reruns a failed chaos run with ever smaller fault schedules, and turns the smallest failing one into a scenario.
pub(crate) async fn shrink(failure: &Failure, options: &ShrinkOptions, ui: &Ui) -> Result<ShrinkResult> {
    let mut search = Search {
        failure,
        options,
        ui,
        trials: Trials::new(options.budget, &options.run.cancel),
        verification_times: BTreeMap::new(),
    };
    let mut case = Case::new(failure.schedule.clone());
    if search.find_failing_case(&[case.clone()]).await?.is_none() {
        search.check_interrupted()?;
        let (runs, code) = (search.trials.runs(), &failure.code);
        let message = format!("{runs} runs of the full schedule did not reproduce {code}");
        let help = "the failure is flaky: raise --repeat, or lower --jobs on a busy host";
        return Err(CommandError::new(exit::INCONCLUSIVE, message).with_help(help));
    }
    // The steps go first, because all later runs are shorter without them.
    if search.find_failing_case(&[case.without_steps()]).await?.is_some() {
        case = case.without_steps();
    }
    let case = minimize(failure, case, async |cases| search.find_failing_case(cases).await).await?;
    search.check_interrupted()?;
    let smallest = search.render_and_confirm(case).await?;
    search.check_interrupted()?;
    Ok(smallest)
}

/// Runs the cases of one failure, and prints the progress.
struct Search<'a> {
    failure: &'a Failure,
    options: &'a ShrinkOptions,
    ui: &'a Ui,
    trials: Trials,
    /// The time that injecting and verifying each fault took, by fault ID, in the last run that reproduced the failure.
    verification_times: BTreeMap<String, Ms>,
}

impl Search<'_> {
    fn check_interrupted(&self) -> Result<()> {
        if self.options.run.cancel.stop.is_cancelled() {
            let error = CommandError::new(exit::INTERRUPTED, "the search was interrupted");
            return Err(error.with_help("run the command again; nothing was written"));
        }
        Ok(())
    }

    fn print_progress(&self, text: &str) {
        self.ui.err(&format!("run {}: {text}", self.trials.runs()));
    }

    /// Runs the valid `cases`, and returns the index of one that fails.
    async fn find_failing_case(&mut self, cases: &[Case]) -> Result<Option<usize>> {
        let load = |case| self.failure.load(case).expect("the case is valid");
        let scenarios: Vec<_> = cases.iter().map(load).collect();
        let found = self.find_failing_scenario(&scenarios).await?;
        let describe = |case: &Case| {
            let others = match case.removed_nodes(&self.failure.plan).len() {
                _ if case.with_steps => " and the original steps".to_owned(),
                0 => String::new(),
                removed => format!(" and {} fewer", count(removed, "node")),
            };
            count(case.schedule.len(), "fault") + &others
        };
        if let Some(index) = found {
            self.print_progress(&format!("still fails with {}", describe(&cases[index])));
        } else {
            let smallest = cases.iter().min_by_key(|case| case.schedule.len()).map(describe);
            let (number, smallest) = (count(cases.len(), "schedule"), smallest.unwrap_or_default());
            self.print_progress(&format!(
                "{number} did not reproduce the failure (the smallest has {smallest})"
            ));
        }
        Ok(found)
    }

    async fn find_failing_scenario(&mut self, scenarios: &[LoadedScenario]) -> Result<Option<usize>> {
        let (failure, options, ui) = (self.failure, self.options, self.ui);
        let run = async |scenario: &LoadedScenario, cancel| reproduce(failure, scenario, options, ui, cancel).await;
        let Some((index, report)) = self.trials.find_failing(scenarios, run).await? else {
            return Ok(None);
        };
        let time = |fault: FaultReport| Some((fault.id, Ms(elapsed(fault.planned_ms, fault.verified_ms)?)));
        self.verification_times = report.faults.into_iter().filter_map(time).collect();
        Ok(Some(index))
    }

    /// Renders a case as a scenario, and runs that scenario to confirm the failure. The faults are written as
    /// `[[steps]]` if that reproduces the failure, and otherwise as `[[chaos.schedule]]`.
    async fn render_and_confirm(&mut self, case: Case) -> Result<ShrinkResult> {
        let case = case.without_absent_nodes(&self.failure.plan);
        // The faults cannot be merged into the original steps, because their relative order is not known in advance.
        let (text, steps_only, confirmed) = if !case.with_steps
            && let Ok(steps) = render::as_steps(self.failure, &case, &self.verification_times)
            && self.confirm(&steps, "as steps").await?
        {
            (steps, true, true)
        } else {
            let schedule = render::as_schedule(self.failure, &case).map_err(|error| {
                let message = format!("the smallest schedule cannot be written as a scenario: {error}");
                CommandError::new(exit::INCONCLUSIVE, message)
                    .with_help("the full schedule is in plan.json in the run directory")
            })?;
            let confirmed = self.confirm(&schedule, "as a schedule").await?;
            (schedule, false, confirmed)
        };
        Ok(ShrinkResult {
            removed_nodes: case.removed_nodes(&self.failure.plan).len(),
            schedule: case.schedule,
            text,
            steps_only,
            confirmed,
            runs: self.trials.runs(),
        })
    }

    /// Runs the scenario `text` and returns whether it reproduces the failure; `false` if it is invalid. `form`
    /// describes the scenario in progress messages, such as "as steps".
    async fn confirm(&mut self, text: &str, form: &str) -> Result<bool> {
        let Some(scenario) = self.failure.validate(text) else {
            self.ui
                .err(&format!("the reduced scenario is invalid when written {form}"));
            return Ok(false);
        };
        let fails = self.find_failing_scenario(&[scenario]).await?.is_some();
        let result = if fails { "still fails" } else { "does not fail" };
        self.print_progress(&format!("the reduced scenario {result} when written {form}"));
        Ok(fails)
    }
}

/// Runs a scenario, and returns the failed network's report if it has the finding again. Deletes the run directory.
async fn reproduce(
    failure: &Failure,
    scenario: &LoadedScenario,
    options: &ShrinkOptions,
    ui: &Ui,
    cancel: Cancel,
) -> Result<Option<Report>> {
    let run_dir = options.dir.join(run::run_id());
    let options = RunOptions {
        run_dir: Some(run_dir.clone()),
        cancel: cancel.clone(),
        ..options.run.clone()
    };
    let expected = failure.clone();
    let stop_at_failure = move |(): &mut (), dir: &Path, event: &Event| {
        if let Event::Finding(finding) = event
            && expected.matches(finding)
            && is_network_path(dir, &expected.plan)
        {
            cancel.stop("the failure was reproduced");
        }
    };
    let (outcome, ()) = run_trial(scenario.clone(), options, stop_at_failure).await?;
    if let Some(leftovers) = format_leftovers(&outcome.leftovers) {
        ui.err(&leftovers);
    }
    if let Err(error) = fs_err::remove_dir_all(&run_dir) {
        tracing::debug!("{error}");
    }
    // Check the final report: a finding is not attributed to the chain if a fault turned out to have no effect.
    let is_reproduced = |report: &&Report| report.findings.iter().any(|finding| failure.matches(finding));
    Ok(outcome.report.of_network(&failure.plan).filter(is_reproduced).cloned())
}
