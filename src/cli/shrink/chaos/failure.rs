//! Reads the failure to reproduce from a run directory.

use std::path::Path;

use trialnet_model::verdict::{Class, Finding};
use trialnet_model::{Ms, Plan, ScenarioPlan, ScheduledFault};
use trialnet_report::finding::blames_chain;
use trialnet_report::stored_run::StoredRun;
use trialnet_report::time::elapsed;

use crate::error::{CommandError, Result};

/// A failed chaos run.
#[derive(Clone)]
pub(crate) struct Failure {
    /// The plans of all networks of the run.
    pub(super) scenario: ScenarioPlan,
    /// The plan of the network that has the finding. Only its chaos schedule is reduced.
    pub(crate) plan: Plan,
    /// The text of the run's scenario.
    pub(super) text: String,
    /// The code of the finding to reproduce.
    pub(crate) code: String,
    pub(super) class: Class,
    /// The faults that the run injected, each with the time at which it actually started.
    pub(crate) schedule: Vec<ScheduledFault>,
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
