//! Turns a candidate into a scenario.

use std::path::PathBuf;

use trialnet_chain::Chain;
use trialnet_model::plan::explore::SearchSpace;
use trialnet_model::verdict::Finding;
use trialnet_model::{Capability, Plan};
use trialnet_scenario::document::Document;
use trialnet_scenario::quorum_analysis::analyze_plan;
use trialnet_scenario::{Diagnostics, LoadedScenario, Options, Severity, load_all_text};

use super::rules;
use crate::candidate::Candidate;

/// The keys of a base scenario that candidates do not inherit.
const REPLACED_KEYS: [&str; 6] = ["steps", "chaos", "outcome", "prepare", "seed", "description"];
/// The file name of a candidate in diagnostics.
const CANDIDATE_NAME: &str = "a candidate";

/// A mechanism for faults that the host or the cluster lacks.
pub struct MissingMechanism {
    /// Returns whether a plan needs the mechanism.
    pub is_needed_by: fn(&Plan) -> bool,
    /// Why it is missing, and how to get it.
    pub reason: String,
}

/// The scenario to which candidates apply.
pub struct Base {
    /// The scenario without [`REPLACED_KEYS`].
    document: Document,
    pub(super) plan: Plan,
    /// The `[explore]` tables of the chain's definition and of the scenario, merged.
    pub(super) space: SearchSpace,
    /// The options with which candidates are validated. They have their own seeds.
    options: Options,
    missing: Vec<MissingMechanism>,
}

impl Base {
    pub(super) fn new(scenario: &LoadedScenario, missing: Vec<MissingMechanism>) -> Result<Self, String> {
        let plan = scenario.plan.first().clone();
        if scenario.plan.is_combined() {
            return Err("it has `[networks]`, and a candidate has one network".to_owned());
        }
        if !plan.network_has(Capability::StartedByRun) {
            return Err("it attaches to existing pods, and each candidate must start its own network".to_owned());
        }
        if plan.network.data.save.is_some() {
            return Err("every candidate would overwrite the archive of `data.save`".to_owned());
        }
        let mut document =
            Document::of_run(&scenario.text, &plan, scenario.chains).map_err(|error| error.to_string())?;
        for key in REPLACED_KEYS {
            document.remove(&[key]);
        }
        // Candidates run concurrently.
        document.remove(&["network", "publish"]);
        let chain = scenario.chains.by_name(&plan.network.chain);
        let options = Options {
            seed: None,
            backend: plan.backend,
            chains: scenario.chains,
        };
        Ok(Self {
            space: merge_search_spaces(chain, &plan, &document),
            document,
            plan,
            options,
            missing,
        })
    }

    /// Returns the plan of the base scenario.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the base as the text of a scenario without steps.
    #[must_use]
    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the files that are read when the base is validated, such as its chain definition.
    #[must_use]
    pub fn included_files(&self) -> Vec<PathBuf> {
        self.document.included_files(&self.options)
    }

    /// Returns the chain of the base, which is also that of its candidates.
    pub(crate) fn chain(&self) -> &'static dyn Chain {
        self.options.chains.by_name(&self.plan.network.chain)
    }

    /// Returns the IDs of the known signatures.
    pub(crate) fn known_signatures(&self) -> &[String] {
        &self.space.known
    }

    /// Returns the base's keys and values without `[explore]`. Results apply to all bases for which this is equal.
    pub(crate) fn identity(&self) -> toml::Table {
        let mut keys: toml::Table = self.text().parse().expect("the scenario is valid");
        keys.remove("explore");
        keys
    }

    /// Returns the table of a node group.
    pub(super) fn group(&self, name: &str) -> serde_json::Value {
        serde_json::json!(self.document.get(&["network", "groups", name]))
    }

    /// Writes the scenario file of a candidate, and loads it. If the candidate has failed with `finding`, the file's
    /// `[outcome]` expects that.
    ///
    /// # Errors
    /// The reason why the scenario is invalid, or why a correct chain could fail it.
    pub(crate) fn load(&self, candidate: &Candidate, finding: Option<&Finding>) -> Result<LoadedScenario, String> {
        let plan = self.check(candidate)?;
        // The rules have accepted the remaining warnings, such as that of a fault that halts the chain.
        let mut candidate = candidate.clone();
        for problem in analyze_plan(&plan, plan.network.consensus).problems {
            if let Some(step) = candidate.steps.get_mut(problem.step) {
                step.spec.allow.push(problem.code.to_owned());
            }
        }
        let mut document = self.to_document(&candidate)?;
        if let Some(Finding { class, code, .. }) = finding {
            document.expect_finding(&plan, *class, code.as_str());
        }
        // A run directory stores this text, to whose lines the steps of its plan must refer.
        match load_all_text(CANDIDATE_NAME, &document.to_string(), &self.options) {
            Ok(mut runs) => Ok(runs.swap_remove(0)),
            Err(diagnostics) => Err(first_error(&diagnostics)),
        }
    }

    /// Returns the plan of a candidate, without writing it.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub(crate) fn check(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = self.plan_of(candidate)?;
        rules::check(&plan, &self.space)?;
        Ok(plan)
    }

    /// Returns the plan of a candidate that can run, even if a correct chain could fail it.
    pub(super) fn plan_of(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = match self.to_document(candidate)?.to_plan(CANDIDATE_NAME, &self.options) {
            Ok(scenario) => scenario.into_first(),
            Err(diagnostics) => return Err(first_error(&diagnostics)),
        };
        match self.missing.iter().find(|missing| (missing.is_needed_by)(&plan)) {
            Some(missing) => Err(missing.reason.clone()),
            None => Ok(plan),
        }
    }

    fn to_document(&self, candidate: &Candidate) -> Result<Document, String> {
        let mut document = self.document.clone();
        document.remove(&["explore"]);
        document.set_seed(candidate.seed);
        for (path, value) in candidate.merge_settings() {
            let path: Vec<_> = path.iter().map(String::as_str).collect();
            match toml::Value::try_from(value) {
                Ok(value) => document.set(&path, value),
                Err(error) => return Err(format!("TOML cannot hold the value of `{}`: {error}", path.join("."))),
            }
        }
        for step in &candidate.steps {
            document.push_step(&step.to_spec());
        }
        Ok(document)
    }
}

/// Returns the `[explore]` of the chain's definition, extended by that of the base, whose keys are in `document`.
fn merge_search_spaces(chain: &dyn Chain, plan: &Plan, document: &Document) -> SearchSpace {
    let mut space = chain.definition(&plan.network).explore;
    // A value that the scenario sets is deliberate.
    space
        .vary
        .retain(|key, _| document.get(&[&path_of(key).join(".")]).is_none());
    let own = plan.explore.clone();
    space.vary.extend(own.vary);
    space.exclude.extend(own.exclude);
    space.gossip = own.gossip.or(space.gossip);
    space.log_triggers.extend(own.log_triggers);
    space.upgrades.extend(own.upgrades);
    space.plans.extend(own.plans);
    space.known.extend(own.known);
    space
}

fn first_error(diagnostics: &Diagnostics) -> String {
    let mut problems = diagnostics.problems().iter();
    let error = problems.find(|problem| problem.severity == Severity::Error);
    error.map(|error| error.message.clone()).unwrap_or_default()
}

/// Returns the TOML keys that lead to the value of a key of `explore.vary`.
pub(super) fn path_of(key: &str) -> Vec<String> {
    let mut path: Vec<&str> = match key.split_once("config.") {
        // The keys of `config` have dots of their own.
        Some((table, rest)) => table.split_terminator('.').chain(["config", rest]).collect(),
        None => key.split('.').collect(),
    };
    if path[0] != "load" {
        path.insert(0, "network");
    }
    path.into_iter().map(str::to_owned).collect()
}
