//! The networks of a scenario. Each network has a complete plan of its own, and is run and judged separately.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::verdict::{Coverage, Finding, Report, Verdict};
use crate::{Action, BackendKind, Outcome, Plan, STORED_FORMAT, Step};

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
    /// Returns the kubeconfig context of the first group; `None` for the default cluster.
    #[must_use]
    pub fn first_context(&self) -> Option<&str> {
        self.kubernetes.context_of(&self.network.nodes.first()?.name)
    }

    /// Returns whether the validators are in several clusters, so that no PodDisruptionBudget covers them.
    #[must_use]
    pub fn has_validators_in_several_clusters(&self) -> bool {
        let validators = self.network.nodes.iter().filter(|node| self.ever_validates(node));
        let contexts: BTreeSet<_> = validators.map(|node| self.kubernetes.context_of(&node.name)).collect();
        contexts.len() > 1
    }

    /// Returns the network's key in `[networks]`; `None` in a scenario with `[network]`.
    #[must_use]
    pub fn network_name(&self) -> Option<&str> {
        self.network_name.as_deref()
    }

    /// Returns the name under which the network is shown: `SCENARIO`, or `SCENARIO/NETWORK` if it has a name.
    #[must_use]
    pub fn title(&self) -> String {
        match &self.network_name {
            Some(network) => format!("{}/{network}", self.scenario),
            None => self.scenario.clone(),
        }
    }
}

/// A validated scenario: the plans of one or more networks, which have the same scenario name, seed and backend.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScenarioPlan {
    #[serde(deserialize_with = "deserialize_non_empty")]
    networks: Vec<Plan>,
    is_combined: bool,
}

fn deserialize_non_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Plan>, D::Error> {
    let networks = Vec::<Plan>::deserialize(deserializer)?;
    if networks.is_empty() {
        return Err(D::Error::custom("a scenario needs at least one network"));
    }
    Ok(networks)
}

impl From<Plan> for ScenarioPlan {
    fn from(network: Plan) -> Self {
        Self {
            networks: vec![network],
            is_combined: false,
        }
    }
}

impl ScenarioPlan {
    /// Returns the plan of a scenario with `[networks]`; `None` if the list is empty or a network has no name.
    #[must_use]
    pub fn combine(networks: Vec<Plan>) -> Option<Self> {
        if networks.is_empty() || networks.iter().any(|network| network.network_name.is_none()) {
            return None;
        }
        Some(Self {
            networks,
            is_combined: true,
        })
    }

    /// Returns whether the run has a directory and a report that contain those of its networks, as with `[networks]`.
    /// Otherwise, the directory and the report of the only network are those of the run.
    #[must_use]
    pub const fn is_combined(&self) -> bool {
        self.is_combined
    }

    /// Returns the plan of each network, in file order. The list is never empty.
    #[must_use]
    pub fn networks(&self) -> &[Plan] {
        &self.networks
    }

    /// Returns the plan of each network for modification.
    pub fn networks_mut(&mut self) -> &mut [Plan] {
        &mut self.networks
    }

    /// Returns the plan of the first network, which is the only one of a scenario with `[network]`.
    #[must_use]
    pub fn first(&self) -> &Plan {
        &self.networks[0]
    }

    /// Like [`Self::first`], but takes ownership.
    #[must_use]
    pub fn into_first(mut self) -> Plan {
        self.networks.swap_remove(0)
    }

    /// Returns the scenario's `name`, followed by this run's `[matrix]` values if it has any.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.first().scenario
    }

    /// Changes the scenario's name.
    pub fn rename(&mut self, name: &str) {
        for network in &mut self.networks {
            name.clone_into(&mut network.scenario);
        }
    }

    /// Returns the seed of all random choices.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.first().seed
    }

    /// Returns where the networks run.
    #[must_use]
    pub fn backend(&self) -> BackendKind {
        self.first().backend
    }

    /// Returns whether this is a run of a `[matrix]`.
    #[must_use]
    pub fn has_matrix(&self) -> bool {
        !self.first().matrix.is_empty()
    }

    /// Returns the most severe `outcome` that any network expects.
    #[must_use]
    pub fn outcome(&self) -> Option<&Outcome> {
        let outcomes = self.networks.iter().filter_map(|network| network.outcome.as_ref());
        outcomes.min_by_key(|outcome| outcome.verdict)
    }

    /// Returns the content of the run's `plan.json`.
    #[must_use]
    pub fn document(&self) -> impl Serialize {
        if !self.is_combined {
            return PlanDocument::Network(self.first());
        }
        PlanDocument::Combined {
            format: STORED_FORMAT,
            scenario: self.name(),
            seed: self.seed(),
            backend: self.backend(),
            networks: &self.networks,
        }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum PlanDocument<'a> {
    Network(&'a Plan),
    Combined {
        format: u32,
        scenario: &'a str,
        seed: u64,
        backend: BackendKind,
        networks: &'a [Plan],
    },
}

impl Report {
    /// Given the report of a whole run, returns that of `network`; `None` if the run has no network of that name.
    #[must_use]
    pub fn of_network(&self, network: &Plan) -> Option<&Self> {
        match network.network_name() {
            Some(name) => self.networks.get(name),
            None => Some(self),
        }
    }

    /// Returns the report of a whole scenario, given the report of each of [`ScenarioPlan::networks`].
    #[must_use]
    pub fn combine(plan: &ScenarioPlan, mut reports: Vec<Self>) -> Self {
        if !plan.is_combined && reports.len() == 1 {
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
            format: STORED_FORMAT,
            verdict: verdict.unwrap_or(Verdict::Inconclusive),
            scenario: plan.name().to_owned(),
            seed: plan.seed(),
            backend: plan.backend(),
            coverage,
            finality: None,
            findings,
            checks: Vec::new(),
            steps: Vec::new(),
            faults: Vec::new(),
            load: Vec::new(),
            ramps: Vec::new(),
            inputs: Vec::new(),
            differences: BTreeMap::new(),
            series: Vec::new(),
            participation_blocks: 0,
            upgrades: Vec::new(),
            mixed_versions: Vec::new(),
            versions: BTreeMap::new(),
            timings: BTreeMap::new(),
            disabled_invariants: Vec::new(),
            networks,
        }
    }
}
