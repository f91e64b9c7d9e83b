//! The `trialnet doctor` checks of the mechanisms that inject faults.

use trialnet_model::{Capability, Plan};
use trialnet_run::RunOptions;
use trialnet_run::prerequisites::{self, Prerequisite, Trial};

use super::CheckResult;

/// Tries the mechanisms of the local backend. Only those that one of the `plans` needs are required.
pub(super) async fn check_host(plans: &[Plan], options: &RunOptions) -> Vec<CheckResult> {
    let is_wanted = |prerequisite: &Prerequisite| plans.is_empty() || plans.iter().any(prerequisite.is_needed_by);
    let trials = prerequisites::try_on_host(&options.exe, &is_wanted).await;
    let to_check = |trial| describe(trial).required_if(!plans.is_empty());
    trials.into_iter().map(to_check).collect()
}

/// Tries the mechanisms that the `plans` need in their cluster, which can take a small network.
pub(super) async fn check_cluster(plans: &[Plan], options: &RunOptions) -> Vec<CheckResult> {
    let mut checks: Vec<CheckResult> = Vec::new();
    // Trialnet creates no network beside attached pods.
    for plan in plans.iter().filter(|plan| plan.network_has(Capability::StartedByRun)) {
        let is_wanted = |prerequisite: &Prerequisite| {
            (prerequisite.is_needed_by)(plan) && checks.iter().all(|check| check.name != prerequisite.name)
        };
        match Box::pin(prerequisites::try_for(plan, options, &is_wanted)).await {
            Ok(trials) => checks.extend(trials.into_iter().map(describe)),
            Err(error) => return vec![CheckResult::error("faults", &error)],
        }
    }
    checks
}

fn describe((prerequisite, result): Trial) -> CheckResult {
    match result {
        Ok(()) => CheckResult::pass(prerequisite.name, "available"),
        Err(error) => CheckResult::error(prerequisite.name, &error),
    }
}
