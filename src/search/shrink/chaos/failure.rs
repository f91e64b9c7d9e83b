//! Reads the failure to reproduce from a run directory.

use std::path::Path;

use trialnet_chain::ChainSet;
use trialnet_model::verdict::{Class, FaultReport, Finding, Report};
use trialnet_model::{Chaos, Ms, Plan, ScenarioPlan, ScheduledFault};
use trialnet_report::finding::blames_chain;
use trialnet_report::stored_run::StoredRun;
use trialnet_report::time::elapsed;
use trialnet_scenario::Options;

use crate::error::{Result, SearchError};

/// A failed chaos run.
#[derive(Clone)]
pub struct FailedRun {
    /// The plan of the network that has the finding. Only its chaos schedule is reduced.
    pub plan: Plan,
    /// The code of the finding to reproduce.
    pub code: String,
    /// The faults that the run injected, each with the time at which it actually started.
    pub schedule: Vec<ScheduledFault>,
    /// The plans of all networks of the run.
    pub(super) scenario: ScenarioPlan,
    /// The text of the run's scenario.
    pub(super) text: String,
    pub(super) class: Class,
    /// The options with which the smaller scenarios are validated.
    pub(super) options: Options,
}

impl FailedRun {
    /// Reads the failure from a run directory. `code` selects one of several findings; the default is the most severe.
    /// The smaller scenarios are validated with `chains`.
    ///
    /// # Errors
    /// If the directory cannot be read, or has no failure of the chain under a chaos schedule.
    pub fn read(path: &Path, code: Option<&str>, chains: &'static ChainSet) -> Result<Self> {
        let run = StoredRun::open(path).map_err(SearchError::ReadRun)?;
        if !run.plan.is_combined() && run.plan.first().network_name.is_some() {
            return Err(SearchError::unsuitable(
                "this is the directory of only one network of a run",
                "pass the directory of the whole run, which contains `networks`",
            ));
        }
        let report = run.judge().map_err(SearchError::ReadRun)?;
        let text = run.scenario_text().map_err(SearchError::ReadRun)?;
        let scenario = run.plan;
        if scenario.networks().iter().all(|network| network.chaos.is_none()) {
            return Err(SearchError::unsuitable(
                "the scenario of this run has no [chaos] table",
                "only chaos runs can be shrunk; add [chaos] and run the scenario until it fails",
            ));
        }
        let finding = select_finding(&report, code)?;
        let mut networks = scenario.networks().iter();
        let plan = networks.find(|network| network.network_name == finding.network);
        let plan = plan.expect("each finding belongs to a network").clone();
        let Some(chaos) = &plan.chaos else {
            return Err(SearchError::unsuitable(
                format!(
                    "{} has the finding {}, but no [chaos] table",
                    plan.title(),
                    finding.code
                ),
                "only the schedule of the failed network can be shrunk; --code selects a different finding",
            ));
        };
        let faults = &report.of_network(&plan).expect("each network was judged").faults;
        let schedule = injected_faults(chaos, faults);
        if schedule.is_empty() {
            return Err(SearchError::unsuitable(
                "no fault of the chaos schedule was injected in this run",
                "the failure was not caused by faults; inspect the run with `trialnet judge`",
            ));
        }
        Ok(Self {
            code: finding.code.to_string(),
            class: finding.class,
            options: Options {
                seed: None,
                backend: plan.backend,
                chains,
            },
            text,
            schedule,
            scenario,
            plan,
        })
    }

    /// Returns whether a finding of the failed network is the one to reproduce.
    pub(super) fn matches(&self, finding: &Finding) -> bool {
        finding.code == self.code.as_str() && finding.class == self.class
    }
}

/// Returns the most severe failure of the chain that has `code`, or any code.
fn select_finding<'a>(report: &'a Report, code: Option<&str>) -> Result<&'a Finding> {
    for finding in &report.findings {
        if blames_chain(finding.class) && code.is_none_or(|code| finding.code == code) {
            return Ok(finding);
        }
    }
    let verdict = report.verdict;
    Err(SearchError::unsuitable(
        format!("this run has no matching chain failure to reproduce (its verdict is {verdict})"),
        "shrink a run with a safety, liveness or expectation finding; --code selects a different finding",
    ))
}

/// Returns the faults of `chaos` that have started, each with its actual time. The others cannot have caused a failure.
fn injected_faults(chaos: &Chaos, reports: &[FaultReport]) -> Vec<ScheduledFault> {
    let mut injected = Vec::new();
    for ScheduledFault { fault, .. } in &chaos.schedule {
        if let Some(report) = reports.iter().find(|report| report.id == fault.id)
            && report.skipped.is_none()
            && let Some(at) = elapsed(Some(0), report.planned_ms)
        {
            injected.push(ScheduledFault {
                at: Ms(at),
                fault: fault.clone(),
            });
        }
    }
    injected
}
