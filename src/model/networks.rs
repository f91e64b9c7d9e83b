//! Scenarios with several networks. Each network has a complete plan of its own, and is run and judged separately.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::verdict::{Coverage, Finding, Report, Verdict};
use crate::{Action, FORMAT, Plan, Step};

/// The action that stands for a step of another network: it waits until that network has run the step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteStep {
    /// The name of the network that runs the step.
    pub network: String,
    /// The key of the step's action in the scenario, such as `kill` or `expect`.
    pub keyword: String,
}

impl Step {
    /// Returns whether this is an `expect` step, of this network or of another one.
    #[must_use]
    pub fn is_expectation(&self) -> bool {
        matches!(self.action, Action::Expect(_)) || self.remote().is_some_and(|remote| remote.keyword == "expect")
    }

    /// Returns the step's action if another network runs the step.
    #[must_use]
    pub const fn remote(&self) -> Option<&RemoteStep> {
        match &self.action {
            Action::Remote(remote) => Some(remote),
            _ => None,
        }
    }
}

impl Plan {
    /// Returns the plan of each network: the elements of `networks` or, for a scenario with `[network]`, this plan.
    #[must_use]
    pub fn each_network(&self) -> &[Self] {
        if self.networks.is_empty() {
            std::slice::from_ref(self)
        } else {
            &self.networks
        }
    }

    /// Returns the name of this plan's network in `[networks]`; `None` unless the plan is an element of `networks`.
    #[must_use]
    pub fn network_name(&self) -> Option<&str> {
        self.scenario.split_once('/').map(|(_, network)| network)
    }
}

impl Report {
    /// Returns the report of a whole scenario, given the report of each of [`Plan::each_network`].
    #[must_use]
    pub fn combine(plan: &Plan, mut reports: Vec<Self>) -> Self {
        if plan.networks.is_empty() && reports.len() == 1 {
            return reports.remove(0);
        }
        let names = plan.networks.iter().filter_map(Plan::network_name);
        let networks: BTreeMap<String, Self> = names.map(str::to_owned).zip(reports).collect();
        let (mut findings, mut coverage) = (Vec::new(), Coverage::default());
        for (name, report) in &networks {
            findings.extend(report.findings.iter().map(|finding| Finding {
                network: Some(name.clone()),
                ..finding.clone()
            }));
            coverage.compared = coverage.compared.saturating_add(report.coverage.compared);
            coverage.total = coverage.total.saturating_add(report.coverage.total);
            coverage.app_states = coverage.app_states.saturating_add(report.coverage.app_states);
        }
        findings.sort_by_key(|finding| finding.class);
        // A network that was stopped because another one failed has no findings, and does not decide the verdict.
        let verdicts = networks.values().map(|report| report.verdict);
        let verdict = findings.first().map(|worst| worst.class).or(verdicts.min());
        Self {
            format: FORMAT,
            verdict: verdict.unwrap_or(Verdict::Inconclusive),
            scenario: plan.scenario.clone(),
            seed: plan.seed,
            backend: plan.backend,
            coverage,
            finality: None,
            findings,
            checks: Vec::new(),
            steps: Vec::new(),
            faults: Vec::new(),
            load: Vec::new(),
            upgrades: Vec::new(),
            mixed_versions: Vec::new(),
            versions: BTreeMap::new(),
            timings: BTreeMap::new(),
            disabled_invariants: Vec::new(),
            networks,
        }
    }
}
