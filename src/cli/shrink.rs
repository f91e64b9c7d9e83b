//! Shrinks a failed chaos run to an ordinary scenario that reproduces the failure with fewer and shorter faults.
//!
//! [`minimize`] generates reduced fault schedules. Each one is run up to `--repeat` times, because a failure may be
//! flaky, and is kept only if a run produces a finding with the original code. Such a run stops as soon as it has the
//! finding. The final schedule is written as a scenario, which is run again to confirm that it fails.

mod minimize;
mod render;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tokio::task::JoinSet;
use trialnet_model::record::Event;
use trialnet_model::verdict::{Class, FaultReport, Finding, Report};
use trialnet_model::{Action, Ms, Plan, ScenarioPlan, ScheduledFault, Step};
use trialnet_report::describe::{count, elapsed};
use trialnet_report::finding::blames_chain;
use trialnet_report::run_dir::is_network_path;
use trialnet_report::stored_run::StoredRun;
use trialnet_report::ui::Ui;
use trialnet_scenario::{Diagnostics, LoadedScenario};

use self::minimize::Case;
use crate::error::{CommandError, Result};
use crate::exit;
use crate::run::{self, RunOptions};

/// A failed chaos run.
#[derive(Clone)]
pub(crate) struct Failure {
    /// The plans of all networks of the run.
    scenario: ScenarioPlan,
    /// The plan of the network that has the finding. Only its chaos schedule is reduced.
    pub(crate) plan: Plan,
    /// The text of the run's scenario.
    text: String,
    /// The code of the finding to reproduce.
    pub(crate) code: String,
    class: Class,
    /// The faults that the run injected, each with the time at which it actually started.
    pub(crate) schedule: Vec<ScheduledFault>,
}

/// Options for the search for the smallest fault schedule that still fails.
pub(crate) struct ShrinkOptions {
    /// The maximum total number of runs to spend on the search.
    pub(crate) tries: usize,
    /// How many times a reduced fault schedule is run before it counts as passing.
    pub(crate) repeat: usize,
    /// The maximum number of concurrent runs.
    pub(crate) jobs: usize,
    /// The parent of the temporary run directories.
    pub(crate) dir: PathBuf,
    /// The options for each run of the search.
    pub(crate) run: RunOptions,
}

/// The smallest failing fault schedule that was found, and the scenario written from it.
pub(crate) struct ShrinkResult {
    /// The faults that remain in the smallest schedule.
    pub(crate) schedule: Vec<ScheduledFault>,
    /// The TOML text of the generated scenario.
    pub(crate) text: String,
    /// Whether the generated scenario injects the faults in `[[steps]]` (`true`) or in `[[chaos.schedule]]` (`false`).
    pub(crate) steps_only: bool,
    /// Whether the generated scenario was run and failed with the same finding as the original run.
    pub(crate) confirmed: bool,
    /// The number of runs that the search took.
    pub(crate) runs: usize,
}

impl Failure {
    /// Reads the failure from a run directory. `code` selects one of several findings; the default is the most severe.
    pub(crate) fn read(path: &Path, code: Option<&str>) -> Result<Self> {
        let run = StoredRun::open(path)?;
        if !run.plan.is_combined() && run.plan.first().network_name.is_some() {
            let error = CommandError::usage("this is the directory of only one network of a run");
            return Err(error.with_help("pass the directory of the whole run, which contains `networks`"));
        }
        let report = run.judge()?;
        let text = run.scenario_text()?;
        let scenario = run.plan;
        if scenario.networks().iter().all(|network| network.chaos.is_none()) {
            return Err(CommandError::usage("the scenario of this run has no [chaos] table")
                .with_help("only chaos runs can be shrunk; add [chaos] and run the scenario until it fails"));
        }
        let is_selected =
            |finding: &&Finding| blames_chain(finding.class) && code.is_none_or(|code| finding.code == code);
        let finding = report.findings.iter().find(is_selected).ok_or_else(|| {
            let verdict = report.verdict;
            let message = format!("this run has no matching chain failure to reproduce (its verdict is {verdict})");
            let help =
                "shrink a run with a safety, liveness or expectation finding; --code selects a different finding";
            CommandError::usage(message).with_help(help)
        })?;
        let mut networks = scenario.networks().iter();
        let plan = networks.find(|network| network.network_name == finding.network);
        let plan = plan.expect("each finding belongs to a network").clone();
        let faults = &report.of_network(&plan).expect("each network was judged").faults;
        let Some(chaos) = &plan.chaos else {
            let message = format!(
                "{} has the finding {}, but no [chaos] table",
                plan.title(),
                finding.code
            );
            let help = "only the schedule of the failed network can be shrunk; --code selects a different finding";
            return Err(CommandError::usage(message).with_help(help));
        };
        // Faults that were skipped or never started cannot have caused the failure.
        let injected = chaos.schedule.iter().filter_map(|scheduled| {
            let entry = faults.iter().find(|entry| entry.id == scheduled.fault.id)?;
            let at = Ms(elapsed(Some(0), entry.planned_ms.filter(|_| entry.skipped.is_none()))?);
            Some(ScheduledFault {
                at,
                ..scheduled.clone()
            })
        });
        let schedule: Vec<ScheduledFault> = injected.collect();
        if schedule.is_empty() {
            let error = CommandError::usage("no fault of the chaos schedule was injected in this run");
            return Err(error.with_help("the failure was not caused by faults; inspect the run with `trialnet judge`"));
        }
        Ok(Self {
            code: finding.code.to_string(),
            class: finding.class,
            text: trialnet_scenario::text_of_run(&text, &plan).unwrap_or(text),
            schedule,
            scenario,
            plan,
        })
    }

    /// Returns the failed run's plan, in which the failed network has the chaos schedule of `case`.
    fn plan_of(&self, case: &Case) -> ScenarioPlan {
        let mut scenario = self.scenario.clone();
        for network in scenario.networks_mut() {
            network.network.data.save = None;
            if network.network_name == self.plan.network_name
                && let Some(chaos) = &mut network.chaos
            {
                chaos.schedule.clone_from(&case.schedule);
                // The faults must start at their times, as in the explicit schedule of the result.
                chaos.margin = Ms(0);
            }
            if !case.with_steps {
                remove_steps(network);
            }
        }
        scenario
    }

    /// Returns whether a finding of the failed network is the one to reproduce.
    fn matches(&self, finding: &Finding) -> bool {
        finding.code == self.code.as_str() && finding.class == self.class
    }
}

/// Replaces the steps of a network with a short wait. Keeps the load that lasts for the whole run.
fn remove_steps(plan: &mut Plan) {
    plan.quorum = Vec::new();
    plan.repeats = Vec::new();
    let load = plan.whole_run_load().cloned();
    plan.steps = vec![Step::new(0, Action::Wait(Ms::secs(1)))];
    plan.steps.extend(load.map(|step| Step { index: 1, ..step }));
}

/// Reruns a failed chaos run with ever smaller fault schedules, and turns the smallest failing one into a scenario.
pub(crate) async fn shrink(failure: &Failure, options: &ShrinkOptions, ui: &Ui) -> Result<ShrinkResult> {
    let mut trials = Trials {
        failure,
        options,
        ui,
        runs: 0,
        verification_times: BTreeMap::new(),
        passed: Vec::new(),
    };
    let whole = Case {
        schedule: failure.schedule.clone(),
        with_steps: true,
    };
    if trials.find_failing_case(vec![whole.clone()]).await.is_none() {
        trials.check_interrupted()?;
        let message = format!(
            "{} runs of the full schedule did not reproduce {}",
            trials.runs, failure.code
        );
        let help = "the failure is flaky: raise --repeat, or lower --jobs on a busy host";
        return Err(CommandError::new(exit::INCONCLUSIVE, message).with_help(help));
    }
    let mut find_failing = async |cases: Vec<Case>| trials.find_failing_case(cases).await;
    let case = minimize::minimize(&failure.plan, whole, &mut find_failing).await;
    trials.check_interrupted()?;
    let smallest = trials.render_and_confirm(case).await?;
    trials.check_interrupted()?;
    Ok(smallest)
}

/// Runs candidates (reduced fault schedules), and tracks the number of runs and their results.
struct Trials<'a> {
    failure: &'a Failure,
    options: &'a ShrinkOptions,
    ui: &'a Ui,
    runs: usize,
    /// The time that injecting and verifying each fault took, by fault ID, in the last run that reproduced the failure.
    verification_times: BTreeMap<String, Ms>,
    /// The reduced fault schedules that did not reproduce the failure.
    passed: Vec<Case>,
}

impl Trials<'_> {
    fn check_interrupted(&self) -> Result<()> {
        if self.options.run.cancel.stop.is_cancelled() {
            let error = CommandError::new(exit::INTERRUPTED, "the search was interrupted");
            return Err(error.with_help("run the command again; nothing was written"));
        }
        Ok(())
    }

    fn print_progress(&self, text: &str) {
        self.ui.err(&format!("run {}: {text}", self.runs));
    }

    /// Runs the reduced schedules `cases`, except those that have passed before. Returns the index of one that fails.
    async fn find_failing_case(&mut self, cases: Vec<Case>) -> Option<usize> {
        let failure = self.failure;
        let untested = cases.iter().enumerate().filter(|(_, case)| !self.passed.contains(case));
        let plans = untested.map(|(index, case)| (index, failure.plan_of(case))).collect();
        let found = self.find_failing_plan(plans, &failure.text).await;
        let describe = |case: &Case| {
            let steps = if case.with_steps { " and the original steps" } else { "" };
            count(case.schedule.len(), "fault") + steps
        };
        if let Some(index) = found {
            self.print_progress(&format!("still fails with {}", describe(&cases[index])));
        } else {
            let smallest = cases.iter().min_by_key(|case| case.schedule.len()).map(describe);
            let (number, smallest) = (count(cases.len(), "schedule"), smallest.unwrap_or_default());
            self.print_progress(&format!(
                "{number} did not reproduce the failure (the smallest has {smallest})"
            ));
            self.passed.extend(cases);
        }
        found
    }

    /// Runs each of the (index, plan) pairs in `plans` up to `--repeat` times, until a run reproduces the failure.
    /// Returns the index of that run's pair; `None` if no run fails.
    async fn find_failing_plan(&mut self, plans: Vec<(usize, ScenarioPlan)>, text: &str) -> Option<usize> {
        let options = self.options;
        let cancel = options.run.cancel.child();
        let mut waiting = (0..options.repeat).flat_map(|_| &plans);
        let (mut running, mut found) = (JoinSet::new(), None);
        loop {
            while running.len() < options.jobs && self.runs < options.tries && !cancel.stop.is_cancelled() {
                let Some((index, plan)) = waiting.next().cloned() else {
                    break;
                };
                self.runs += 1;
                let options = RunOptions {
                    run_dir: Some(options.dir.join(format!("run-{}", self.runs))),
                    cancel: cancel.child(),
                    ..options.run.clone()
                };
                let loaded = LoadedScenario {
                    plan,
                    text: text.to_owned(),
                    warnings: Diagnostics::default(),
                };
                let attempt = Box::pin(try_reproduce(loaded, options, self.failure.clone()));
                running.spawn(async move { (index, attempt.await) });
            }
            match running.join_next().await {
                None => return found,
                Some(Ok((index, Some(report)))) if found.is_none() => {
                    let time = |fault: FaultReport| Some((fault.id, Ms(elapsed(fault.planned_ms, fault.verified_ms)?)));
                    self.verification_times = report.faults.into_iter().filter_map(time).collect();
                    found = Some(index);
                    cancel.stop("another schedule reproduced the failure first");
                }
                Some(_) => {}
            }
        }
    }

    /// Renders a reduced fault schedule as a scenario, and runs that scenario to confirm the failure. The faults are
    /// written as `[[steps]]` if that reproduces the failure, and otherwise as `[[chaos.schedule]]`.
    async fn render_and_confirm(&mut self, case: Case) -> Result<ShrinkResult> {
        let case = case.without_unused_twins(&self.failure.plan);
        // The faults cannot be merged into the original steps, because their relative order is not known in advance.
        let (text, steps_only, confirmed) = if !case.with_steps
            && let Ok(steps) = render::as_steps(self.failure, &case, &self.verification_times)
            && self.confirm(&steps, "as steps").await
        {
            (steps, true, true)
        } else {
            let schedule = render::as_schedule(self.failure, &case).map_err(|error| {
                let message = format!("the smallest schedule cannot be written as a scenario: {error}");
                CommandError::new(exit::INCONCLUSIVE, message)
                    .with_help("the full schedule is in plan.json in the run directory")
            })?;
            let confirmed = self.confirm(&schedule, "as a schedule").await;
            (schedule, false, confirmed)
        };
        Ok(ShrinkResult {
            schedule: case.schedule,
            text,
            steps_only,
            confirmed,
            runs: self.runs,
        })
    }

    /// Runs the scenario `text` and returns whether it reproduces the failure; `false` if it is invalid. `form`
    /// describes the scenario in progress messages, such as "as steps".
    async fn confirm(&mut self, text: &str, form: &str) -> bool {
        let options = run::options(self.failure.plan.backend, None);
        let plans = match trialnet_scenario::load_all_text("the smallest scenario", text, &options) {
            Ok(runs) => runs.into_iter().map(|run| (0, run.plan)).collect(),
            Err(diagnostics) => {
                tracing::debug!("{diagnostics}");
                self.ui
                    .err(&format!("the reduced scenario is invalid when written {form}"));
                return false;
            }
        };
        let fails = self.find_failing_plan(plans, text).await.is_some();
        let result = if fails { "still fails" } else { "does not fail" };
        self.print_progress(&format!("the reduced scenario {result} when written {form}"));
        fails
    }
}

/// Runs a scenario, and returns the failed network's report if it has the finding again. Deletes the run directory.
async fn try_reproduce(loaded: LoadedScenario, options: RunOptions, failure: Failure) -> Option<Report> {
    let cancel = options.cancel.clone();
    let stop_at_failure = |run_dir: &Path, event: &Event| {
        if let Event::Finding(finding) = event
            && failure.matches(finding)
            && is_network_path(run_dir, &failure.plan)
        {
            cancel.stop("the failure was reproduced");
        }
    };
    let outcome = Box::pin(run::run(loaded, options, stop_at_failure)).await;
    let outcome = outcome.inspect_err(|error| tracing::warn!("{error}")).ok()?;
    if let Err(error) = fs_err::remove_dir_all(&outcome.run_dir) {
        tracing::debug!("{error}");
    }
    // Check the final report: a finding is not attributed to the chain if a fault turned out to have no effect.
    let report = outcome.report.of_network(&failure.plan)?;
    let is_reproduced = report.findings.iter().any(|finding| failure.matches(finding));
    is_reproduced.then(|| report.clone())
}

#[cfg(test)]
mod tests {
    use trialnet_model::BackendKind;

    use super::*;

    fn load(text: &str) -> Plan {
        let options = run::options(BackendKind::Local, Some(1));
        trialnet_scenario::load_text("test.toml", text, &options).unwrap_or_else(|error| panic!("{error}\n{text}"))
    }

    fn load_without_steps(text: &str) -> ScenarioPlan {
        let options = run::options(BackendKind::Local, Some(1));
        let runs = trialnet_scenario::load_all_text("test.toml", text, &options);
        runs.unwrap_or_else(|error| panic!("{error}\n{text}")).remove(0).plan
    }

    #[test]
    fn only_the_failed_network_is_reduced_and_all_keep_their_order() {
        let groups = "groups = { v = { role = 'validator', count = 4 }, a = { role = 'full', count = 1 } }";
        let tables =
            format!("[networks.zone]\nchain = 'devnode'\n{groups}\n[networks.hub]\nchain = 'devnode'\n{groups}");
        let network = format!("{{ chain = 'devnode', {groups} }}");
        let inline = format!("networks = {{ zone = {network}, hub = {network} }}");
        let matrix = format!("{tables}\n[matrix]\n'hub.groups.v.count' = [5]");
        let kill = "kill = { nodes = ['v-0'], for = '1s' }";
        for networks in [tables, inline, matrix] {
            let text = format!(
                "format = 2\nname = 'two'\n{networks}\n[chaos]\n[[chaos.schedule]]\nat = '1s'\nid = 'one'\n{kill}\n\
                 [[chaos.schedule]]\nat = '40s'\nid = 'two'\n{kill}\n[[steps]]\nwait = '5s'\n"
            );
            let scenario = load_without_steps(&text);
            let plan = scenario.networks()[1].clone();
            let failure = Failure {
                schedule: plan.chaos.clone().unwrap().schedule,
                text: trialnet_scenario::text_of_run(&text, &plan).unwrap_or(text),
                scenario,
                plan,
                code: "safety/fork".to_owned(),
                class: Class::SafetyViolated,
            };
            let case = |with_steps| Case {
                schedule: failure.schedule[..1].to_vec(),
                with_steps,
            };
            let mut results = vec![failure.plan_of(&case(false)), failure.plan_of(&case(true))];
            for text in [
                render::as_steps(&failure, &case(false), &BTreeMap::new()),
                render::as_schedule(&failure, &case(false)),
                render::as_schedule(&failure, &case(true)),
            ] {
                let written = load_without_steps(&text.unwrap());
                assert!(written.networks()[0].outcome.is_none() && written.networks()[1].outcome.is_some());
                results.push(written);
            }
            for result in results {
                let networks = result.networks().iter();
                let faults: Vec<_> = networks
                    .map(|plan| (plan.network_name(), plan.every_fault().count()))
                    .collect();
                assert_eq!(faults, [(Some("zone"), 2), (Some("hub"), 1)]);
                assert_eq!(result.networks()[1].network.nodes, failure.plan.network.nodes);
            }
        }
    }

    #[test]
    fn candidates_and_results_keep_the_load() {
        let text = "format = 2\nname = 'busy'\nload = { rate = 7 }\n[network]\nchain = 'devnode'\n\
                    groups.v = { role = 'validator', count = 4 }\n[chaos]\n[[chaos.schedule]]\nat = '1s'\nid = 'one'\n\
                    kill = { nodes = ['v-0'], for = '1s' }\n[[steps]]\nwait = '5s'\n";
        let plan = load(text);
        let failure = Failure {
            schedule: plan.chaos.clone().unwrap().schedule,
            scenario: plan.clone().into(),
            plan,
            text: text.to_owned(),
            code: "safety/fork".to_owned(),
            class: Class::SafetyViolated,
        };
        let load_of = |plan: &Plan| plan.whole_run_load().map(|step| step.action.clone());
        let original = load_of(&failure.plan);
        assert!(original.is_some());
        for with_steps in [false, true] {
            let schedule = failure.schedule.clone();
            let case = Case { schedule, with_steps };
            let steps = render::as_steps(&failure, &case, &BTreeMap::new()).unwrap();
            let schedule = render::as_schedule(&failure, &case).unwrap();
            for plan in [failure.plan_of(&case).into_first(), load(&steps), load(&schedule)] {
                assert_eq!(load_of(&plan), original);
            }
        }
    }
}
