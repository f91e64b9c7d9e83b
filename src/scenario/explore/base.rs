//! Turns a candidate into a scenario.

use std::path::PathBuf;

use trialnet_chain::ChainSet;
use trialnet_model::plan::explore::{Candidate, SearchSpace};
use trialnet_model::verdict::Finding;
use trialnet_model::{Capability, Plan};

use super::rules;
use crate::document::Document;
use crate::quorum_analysis::analyze_plan;
use crate::source::Source;
use crate::{LoadedScenario, Options, build_plan, load_all_text, raw};

/// The keys of a base scenario that candidates do not inherit.
const REPLACED_KEYS: [&str; 6] = ["steps", "chaos", "outcome", "prepare", "seed", "description"];

/// The scenario to which candidates apply.
pub struct Base {
    /// The scenario without [`REPLACED_KEYS`].
    document: Document,
    pub(super) plan: Plan,
    /// The `[explore]` tables of the chain's definition and of the scenario, merged.
    pub(super) space: SearchSpace,
    has_fuse: bool,
    pub(super) chains: &'static ChainSet,
}

impl Base {
    pub(super) fn new(scenario: &LoadedScenario, has_fuse: bool) -> Result<Self, String> {
        let plan = scenario.plan.first().clone();
        if scenario.plan.is_combined() {
            return Err("it has `[networks]`, and a candidate has one network".to_owned());
        }
        if !plan.network_has(Capability::StartedByRun) {
            return Err("it attaches to existing pods, and each candidate must start its own network".to_owned());
        }
        let mut document =
            Document::of_run(&scenario.text, &plan, scenario.chains).map_err(|error| error.to_string())?;
        for key in REPLACED_KEYS {
            document.remove(&[key]);
        }
        // Candidates run concurrently.
        document.remove(&["network", "publish"]);
        if plan.network.data.save.is_some() {
            return Err("every candidate would overwrite the archive of `data.save`".to_owned());
        }

        let own = plan.explore.clone();
        let mut space = scenario
            .chains
            .by_name(&plan.network.chain)
            .definition(&plan.network)
            .explore;
        // A value that the scenario sets is deliberate.
        space
            .vary
            .retain(|key, _| document.get(&[&path_of(key).join(".")]).is_none());
        space.vary.extend(own.vary);
        space.exclude.extend(own.exclude);
        space.gossip = own.gossip.or(space.gossip);
        space.log_triggers.extend(own.log_triggers);
        space.upgrades.extend(own.upgrades);
        space.plans.extend(own.plans);
        space.known.extend(own.known);
        Ok(Self {
            document,
            plan,
            space,
            has_fuse,
            chains: scenario.chains,
        })
    }

    /// Returns the plan of the base scenario.
    #[must_use]
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the IDs of the known signatures.
    #[must_use]
    pub fn known_signatures(&self) -> &[String] {
        &self.space.known
    }

    /// Returns the base as the text of a scenario without steps.
    #[must_use]
    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Returns the base's keys and values without `[explore]`. Results apply to all bases for which this is equal.
    #[must_use]
    pub fn identity(&self) -> toml::Table {
        let mut keys: toml::Table = self.text().parse().expect("the scenario is valid");
        keys.remove("explore");
        keys
    }

    /// Returns the files that are read when the base is validated, such as its chain definition.
    #[must_use]
    pub fn included_files(&self) -> Vec<PathBuf> {
        let source = Source::new("the base", &self.text());
        let root = raw::parse_document(source.text(), &mut Vec::new()).unwrap_or_default();
        for case in raw::cases(root, None, &mut Vec::new()) {
            drop(build_plan(case, &source, 0, &self.options()));
        }
        source.included_paths()
    }

    /// Returns the table of a node group.
    pub(super) fn group(&self, name: &str) -> serde_json::Value {
        serde_json::json!(self.document.get(&["network", "groups", name]))
    }

    /// Returns the scenario of a candidate. If it has failed with `finding`, its `[outcome]` expects that.
    ///
    /// # Errors
    /// The reason why the scenario is invalid, or why a correct chain could fail it.
    pub fn load(&self, candidate: &Candidate, finding: Option<&Finding>) -> Result<LoadedScenario, String> {
        let plan = self.check(candidate)?;
        let mut candidate = candidate.clone();
        let problems = analyze_plan(&plan, plan.network.consensus).problems;
        for of_step in problems.chunk_by(|one, next| one.step == next.step) {
            let codes: Vec<_> = of_step.iter().map(|problem| problem.code).collect();
            if let Some(step) = candidate.steps.get_mut(of_step[0].step) {
                step.keys = format!("{}\nallow = {codes:?}", step.keys);
            }
        }
        let mut document = self.render(&candidate);
        if let Some(Finding { class, code, .. }) = finding {
            document.expect_finding(&plan, *class, code.as_str());
        }
        self.validate(&document)
    }

    /// Like [`Self::load`], but returns only the plan.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn check(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = self.plan_of(candidate)?;
        rules::check(&plan, &self.space)?;
        Ok(plan)
    }

    /// Returns the plan of a candidate that can run, even if a correct chain could fail it.
    pub(super) fn plan_of(&self, candidate: &Candidate) -> Result<Plan, String> {
        let plan = self.validate(&self.render(candidate))?.plan.into_first();
        if !self.has_fuse && !plan.fuse_nodes().is_empty() {
            return Err("it needs access to /dev/fuse".to_owned());
        }
        Ok(plan)
    }

    fn options(&self) -> Options {
        Options {
            seed: None,
            backend: self.plan.backend,
            chains: self.chains,
        }
    }

    fn validate(&self, document: &Document) -> Result<LoadedScenario, String> {
        match load_all_text("a candidate", &document.to_string(), &self.options()) {
            Ok(mut runs) => Ok(runs.remove(0)),
            Err(diagnostics) => {
                let error = diagnostics
                    .problems()
                    .iter()
                    .find(|problem| problem.severity == crate::Severity::Error);
                Err(error.map(|error| error.message.clone()).unwrap_or_default())
            }
        }
    }

    fn render(&self, candidate: &Candidate) -> Document {
        let mut document = self.document.clone();
        document.remove(&["explore"]);
        document.set_seed(candidate.seed);
        for (path, value) in candidate.merge_settings() {
            let path: Vec<_> = path.iter().map(String::as_str).collect();
            if let Ok(value) = toml::Value::try_from(value) {
                document.set(&path, value);
            }
        }
        for step in &candidate.steps {
            match &step.trigger {
                Some((_, when)) => document.push_step(&format!("when = {when}\n{}", step.keys)),
                None => document.push_step(&step.keys),
            }
        }
        document
    }
}

/// Returns the TOML keys that lead to the value of a key of `explore.vary`.
pub(super) fn path_of(key: &str) -> Vec<String> {
    let path = match key.split_once("config.") {
        // The keys of `config` have dots of their own.
        Some((table, rest)) => table.split_terminator('.').chain(["config", rest]).collect::<Vec<_>>(),
        None => key.split('.').collect(),
    };
    let root = (path[0] != "load").then_some("network");
    root.into_iter().chain(path).map(str::to_owned).collect()
}
