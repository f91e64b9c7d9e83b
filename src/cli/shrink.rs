//! Shrinks a failed chaos run to an ordinary scenario that reproduces the failure with fewer and shorter faults.
//!
//! `smaller` generates the candidates. Each is run up to a few times, since a failure may be flaky, and is kept only if
//! it produces a finding with the same code. A run stops as soon as it has that finding. The final schedule is written
//! as steps and run again, so that a file is reported as failing only if it was observed to fail.

mod minimize;
mod render;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use tokio::task::JoinSet;
use trialnet_engine::{Cancel, Keep};
use trialnet_kubernetes::provider::Flags;
use trialnet_model::record::Event;
use trialnet_model::verdict::{Class, Finding, Report, Verdict};
use trialnet_model::{Action, FaultDuration, Ms, Plan, ScheduledFault, Step};
use trialnet_report::run_dir;
use trialnet_report::run_dir::RunDirError;
use trialnet_scenario::LoadedScenario;

use self::minimize::Case;
use self::render::ScenarioHeader;
use crate::run::{self, RunOptions};

/// The maximum length of a scenario name.
const MAX_NAME_LEN: usize = 40;
/// The suffix that is appended to the original scenario's name.
const SUFFIX: &str = "-smallest";

/// A failed chaos run.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The run's plan.
    pub plan: Plan,
    /// The text of the run's scenario.
    pub text: String,
    /// The code of the finding to reproduce.
    pub code: String,
    class: Class,
    /// The faults that were injected, with their actual times.
    pub schedule: Vec<ScheduledFault>,
}

/// The reason why a run cannot be shrunk.
#[derive(Debug, thiserror::Error)]
pub enum ShrinkError {
    /// The run directory is missing or invalid.
    #[error("could not read the run")]
    RunDir(#[from] RunDirError),
    /// The scenario has no `[chaos]` section.
    #[error("the scenario of this run has no [chaos]")]
    NoChaos,
    /// The run has no matching finding about the chain.
    #[error("this run's verdict is {0}, and it has no matching finding about the chain")]
    NotFailed(Verdict),
    /// No fault was injected.
    #[error("no fault of the chaos schedule was injected in this run")]
    NoFaults,
    /// The full schedule no longer fails.
    #[error("{runs} runs of the full schedule did not reproduce {code}")]
    NotReproduced {
        /// The number of attempts.
        runs: usize,
        /// The expected finding code.
        code: String,
    },
    /// The result cannot be written as a scenario.
    #[error("the smallest schedule cannot be written as a scenario: {0}")]
    Unwritable(String),
    /// A signal interrupted the shrinking.
    #[error("interrupted")]
    Interrupted,
}

impl ShrinkError {
    /// Returns the suggested remedy.
    #[must_use]
    pub fn help(&self) -> &'static str {
        match self {
            Self::RunDir(error) => error.help(),
            Self::NoChaos => "only chaos runs can be shrunk; add [chaos] and run the scenario until it fails",
            Self::NotFailed(_) => {
                "shrink a run with a safety, liveness or expectation finding; --code selects a different finding"
            }
            Self::NoFaults => "the failure was not caused by faults; inspect the run with `trialnet judge`",
            Self::NotReproduced { .. } => "the failure is flaky: raise --repeat, or lower --jobs on a busy host",
            Self::Unwritable(_) => "the full schedule is in plan.json in the run directory",
            Self::Interrupted => "run the command again; nothing was written",
        }
    }
}

/// Options for shrinking.
#[derive(Clone, Debug)]
pub struct ShrinkOptions {
    /// The maximum number of runs.
    pub tries: usize,
    /// How often a candidate is run before it counts as passing.
    pub repeat: usize,
    /// The maximum number of concurrent runs.
    pub jobs: usize,
    /// The binary that runs the hidden subcommands.
    pub exe: PathBuf,
    /// The cluster flags from the command line.
    pub cluster: Flags,
    /// The directory for temporary run directories.
    pub dir: PathBuf,
    /// Cancels the shrinking.
    pub cancel: Cancel,
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct ShrinkResult {
    /// The remaining faults.
    pub schedule: Vec<ScheduledFault>,
    /// The text of the scenario.
    pub text: String,
    /// Whether the scenario uses only steps; otherwise it needs `[[chaos.schedule]]`.
    pub steps_only: bool,
    /// Whether the scenario was run and reproduced the finding.
    pub confirmed: bool,
    /// The number of runs that were needed.
    pub runs: usize,
}

/// Reads the failure from a run directory. `code` selects one of several findings; the default is the most severe.
///
/// # Errors
/// If the run cannot be shrunk.
pub fn read_failure(path: &Path, code: Option<&str>) -> Result<Failure, ShrinkError> {
    let (plan, _) = run_dir::read(path)?;
    let report = run_dir::judge_again(path)?;
    let text = fs_err::read_to_string(path.join(run_dir::SCENARIO)).map_err(RunDirError::from)?;
    let text = trialnet_scenario::text_of_run(&text, &plan).unwrap_or(text);
    let Some(chaos) = &plan.chaos else {
        return Err(ShrinkError::NoChaos);
    };
    let of_chain = |finding: &&Finding| {
        let class = matches!(
            finding.class,
            Class::SafetyViolated | Class::LivenessFailed | Class::ExpectationFailed
        );
        class && code.is_none_or(|code| finding.code == code)
    };
    let Some(finding) = report.findings.iter().find(of_chain) else {
        return Err(ShrinkError::NotFailed(report.verdict));
    };
    // Faults that were skipped or never started cannot have caused the failure.
    let injected = chaos.schedule.iter().filter_map(|timed| {
        let entry = report.faults.iter().find(|entry| entry.id == timed.fault.id)?;
        let at = entry.planned_ms.filter(|_| entry.skipped.is_none())?;
        Some(ScheduledFault {
            at: Ms(u64::try_from(at).unwrap_or(0)),
            fault: timed.fault.clone(),
        })
    });
    let schedule: Vec<ScheduledFault> = injected.collect();
    if schedule.is_empty() {
        return Err(ShrinkError::NoFaults);
    }
    Ok(Failure {
        code: finding.code.clone(),
        class: finding.class,
        text,
        schedule,
        plan,
    })
}

/// Runs progressively smaller schedules until none fails, and returns the last failing one as a scenario. Progress
/// messages go to `say`.
///
/// # Errors
/// If the failure cannot be reproduced, or the result cannot be written as a scenario.
pub async fn shrink(
    failure: &Failure,
    options: &ShrinkOptions,
    progress: &mut (dyn FnMut(String) + Send),
) -> Result<ShrinkResult, ShrinkError> {
    let mut trials = Trials {
        failure,
        options,
        progress,
        runs: 0,
        failed: None,
        passed: BTreeSet::new(),
    };
    let whole = Case {
        schedule: failure.schedule.clone(),
        with_steps: true,
    };
    if trials.find_failing_case(vec![whole.clone()]).await.is_none() {
        trials.check_interrupted()?;
        return Err(ShrinkError::NotReproduced {
            runs: trials.runs,
            code: failure.code.clone(),
        });
    }
    let mut find_failing = async |cases: Vec<Case>| trials.find_failing_case(cases).await;
    let case = minimize::minimize(&failure.plan, whole, &mut find_failing).await;
    trials.check_interrupted()?;
    let smallest = trials.render_and_confirm(&case).await?;
    trials.check_interrupted()?;
    Ok(smallest)
}

/// The state for running candidates.
struct Trials<'a> {
    failure: &'a Failure,
    options: &'a ShrinkOptions,
    progress: &'a mut (dyn FnMut(String) + Send),
    runs: usize,
    /// The report of the last run that reproduced the failure.
    failed: Option<Report>,
    /// The keys of candidates that did not fail.
    passed: BTreeSet<String>,
}

impl Trials<'_> {
    fn check_interrupted(&self) -> Result<(), ShrinkError> {
        if self.options.cancel.stop.is_cancelled() {
            return Err(ShrinkError::Interrupted);
        }
        Ok(())
    }

    /// Returns the index of a failing candidate, if any. Runs the candidates in rounds until one fails.
    async fn find_failing_case(&mut self, cases: Vec<Case>) -> Option<usize> {
        let plans: Vec<(usize, Plan)> = (cases.iter().enumerate())
            .filter(|(_, case)| !self.passed.contains(&key(case)))
            .map(|(at, case)| (at, self.failure.plan_of(case)))
            .collect();
        let found = self.find_failing_plan(plans, &self.failure.text.clone()).await;
        let shown = |case: &Case| {
            let steps = if case.with_steps { ", with the steps" } else { "" };
            format!(
                "{}{steps}",
                trialnet_report::describe::count(case.schedule.len(), "fault")
            )
        };
        match found {
            Some(at) => (self.progress)(format!("run {}: still fails with {}", self.runs, shown(&cases[at]))),
            None => {
                self.passed.extend(cases.iter().map(key));
                let min = cases.iter().min_by_key(|case| case.schedule.len());
                let what = min.map(shown).unwrap_or_default();
                let many = trialnet_report::describe::count(cases.len(), "candidate");
                (self.progress)(format!("run {}: no failure in {many} (smallest: {what})", self.runs));
            }
        }
        found
    }

    /// Returns the index of a failing plan, if any.
    async fn find_failing_plan(&mut self, plans: Vec<(usize, Plan)>, text: &str) -> Option<usize> {
        let cancel = self.options.cancel.child();
        let mut waiting: VecDeque<&(usize, Plan)> = (0..self.options.repeat).flat_map(|_| &plans).collect();
        let mut running = JoinSet::new();
        let mut found = None;
        loop {
            while running.len() < self.options.jobs
                && self.runs < self.options.tries
                && found.is_none()
                && !cancel.stop.is_cancelled()
            {
                let Some((at, plan)) = waiting.pop_front() else { break };
                self.runs += 1;
                let options = RunOptions {
                    run_dir: Some(self.options.dir.join(format!("run-{}", self.runs))),
                    keep: Keep::Never,
                    exe: self.options.exe.clone(),
                    cluster: self.options.cluster.clone(),
                    cancel: cancel.child(),
                };
                let loaded = LoadedScenario {
                    warnings: trialnet_scenario::Diagnostics::default(),
                    plan: plan.clone(),
                    text: text.to_owned(),
                };
                let (at, found) = (*at, (self.failure.code.clone(), self.failure.class));
                running.spawn(async move { (at, Box::pin(try_reproduce(loaded, options, found)).await) });
            }
            let Some(ended) = running.join_next().await else { break };
            if let Ok((at, Some(report))) = ended
                && found.is_none()
            {
                found = Some(at);
                self.failed = Some(report);
                cancel.stop("another candidate failed first");
            }
        }
        found
    }

    /// Renders the case as a scenario and confirms that it fails. Prefers plain steps, and falls back to a chaos
    /// schedule.
    async fn render_and_confirm(&mut self, case: &Case) -> Result<ShrinkResult, ShrinkError> {
        let Failure { plan, text, .. } = self.failure;
        let head = self.failure.header(case);
        let verified = self.failed.as_ref().map(verification_times).unwrap_or_default();
        let steps = render::as_steps(&head, text, plan, &case.schedule, &verified).map_err(ShrinkError::Unwritable);
        let schedule = render::as_schedule(&head, text, plan, &case.schedule, case.with_steps);
        let to_result = |text: String, ordinary, confirmed, runs| ShrinkResult {
            schedule: case.schedule.clone(),
            text,
            steps_only: ordinary,
            confirmed,
            runs,
        };
        // The faults cannot be merged into the original steps, because their relative order is not known in advance.
        if let (false, Ok(steps)) = (case.with_steps, &steps)
            && self.confirm(steps, "as steps").await
        {
            return Ok(to_result(steps.clone(), true, true, self.runs));
        }
        let schedule = schedule.map_err(ShrinkError::Unwritable)?;
        let confirmed = self.confirm(&schedule, "as a schedule").await;
        Ok(to_result(schedule, false, confirmed, self.runs))
    }

    /// Returns whether a scenario is valid and reproduces the failure.
    async fn confirm(&mut self, text: &str, how: &str) -> bool {
        let plan = &self.failure.plan;
        let options = run::options(plan.backend, None);
        let loaded = match trialnet_scenario::load_all_text("the smallest scenario", text, &options) {
            Ok(runs) => runs.into_iter().map(|run| (0, run.plan)).collect(),
            Err(problems) => {
                tracing::debug!("{problems}");
                (self.progress)(format!("written {how}, the scenario is invalid"));
                return false;
            }
        };
        let fails = self.find_failing_plan(loaded, text).await.is_some();
        let fails_or_not = if fails { "it still fails" } else { "it does not fail" };
        (self.progress)(format!("run {}: written {how}, {fails_or_not}", self.runs));
        fails
    }
}

impl Failure {
    /// Returns the plan for a candidate.
    fn plan_of(&self, case: &Case) -> Plan {
        let mut plan = self.plan.clone();
        if let Some(chaos) = &mut plan.chaos {
            chaos.schedule.clone_from(&case.schedule);
        }
        if !case.with_steps {
            plan.quorum = Vec::new();
            plan.repeats = Vec::new();
            let load = plan.whole_run_load().cloned();
            plan.steps = vec![Step {
                index: 0,
                id: None,
                name: None,
                when: None,
                continue_on_failure: false,
                background: false,
                line: 1,
                action: Action::Wait(Ms::secs(1)),
            }];
            plan.steps.extend(load.map(|step| Step { index: 1, ..step }));
        }
        plan
    }

    fn header(&self, case: &Case) -> ScenarioHeader<'_> {
        let Plan { scenario, seed, .. } = &self.plan;
        let stem: String = scenario.chars().take(MAX_NAME_LEN - SUFFIX.len()).collect();
        let all = self.schedule.len();
        let left = trialnet_report::describe::count(case.schedule.len(), "fault");
        ScenarioHeader {
            name: format!("{}{SUFFIX}", stem.trim_end_matches('-')),
            description: format!(
                "The smallest chaos schedule with which `{scenario}` produces {}: {left} of the {all} injected with \
                 seed {seed}, found by `trialnet shrink`.",
                self.code
            ),
            seed: *seed,
            class: self.class,
            code: &self.code,
        }
    }
}

/// Runs a plan and returns its report if it has a finding with this code and class. Removes the run directory.
async fn try_reproduce(loaded: LoadedScenario, options: RunOptions, (code, class): (String, Class)) -> Option<Report> {
    let (cancel, run_dir) = (options.cancel.clone(), options.run_dir.clone());
    let watch = |_: &Path, event: &Event| {
        // The rest of the run is not needed.
        if let Event::Finding(finding) = event
            && (&finding.code, finding.class) == (&code, class)
        {
            cancel.stop("the failure was reproduced");
        }
    };
    let done = match Box::pin(run::run(loaded, options, watch)).await {
        Ok(done) => done,
        Err(error) => {
            tracing::warn!("{error}");
            return None;
        }
    };
    if let Some(run_dir) = run_dir
        && let Err(error) = fs_err::remove_dir_all(&run_dir)
    {
        tracing::debug!("{error}");
    }
    let mut findings = done.report.findings.iter();
    // Check the final report: a finding is not attributed to the chain if a fault turned out to have no effect.
    let found = findings.any(|finding| (&finding.code, finding.class) == (&code, class));
    found.then_some(done.report)
}

/// Returns how long each fault took to be verified.
fn verification_times(report: &Report) -> BTreeMap<String, Ms> {
    let took = |entry: &trialnet_model::verdict::FaultReport| {
        let time = entry.verified_ms? - entry.planned_ms?;
        Some((entry.id.clone(), Ms(u64::try_from(time).ok()?)))
    };
    report.faults.iter().filter_map(took).collect()
}

/// Returns a key that identifies a candidate.
fn key(case: &Case) -> String {
    let fault = |timed: &ScheduledFault| {
        let duration = match timed.fault.duration {
            FaultDuration::For(duration) => duration.0,
            _ => 0,
        };
        let targets = timed.fault.targets.nodes().join("+");
        format!("{} {} {targets} {duration}", timed.at.0, timed.fault.id)
    };
    let faults: Vec<String> = case.schedule.iter().map(fault).collect();
    format!("{} {}", case.with_steps, faults.join(","))
}
