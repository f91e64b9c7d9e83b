//! Generates the candidates of `trialnet explore`: ordinary scenarios with a random configuration and random steps.
//!
//! The generator proposes one change at a time, and keeps it only if the scenario is still valid and the module `rules`
//! finds no legitimate reason for it to fail. So it needs no knowledge of chains or backends. Each candidate uses only
//! a few features, which then meet more often (Groce et al., "Swarm Testing", ISSTA 2012).

mod actions;
mod base;
mod builder;
mod features;
mod rules;
mod settings;
#[cfg(test)]
mod tests;

use serde_json::Value;
use trialnet_model::Plan;
use trialnet_model::plan::explore::Feature;
use trialnet_scenario::LoadedScenario;

pub use self::base::{Base, MissingMechanism};
use self::builder::Builder;
use self::features::Features;
pub(crate) use self::rules::makes_targets_faulty;
use crate::candidate::Candidate;

/// The source of candidates for one base scenario.
pub struct Generator {
    base: Base,
    features: Features,
}

impl Generator {
    /// Creates the generator for the network and the load of `scenario`. Its steps and its `[chaos]` are ignored.
    /// No candidate needs one of the `missing` mechanisms.
    ///
    /// # Errors
    /// The reason why this scenario cannot be explored, or what is wrong with its `[explore]`.
    pub fn new(scenario: &LoadedScenario, missing: Vec<MissingMechanism>) -> Result<Self, String> {
        let base = Base::new(scenario, missing)?;
        let features = Features::find(&base)?;
        Ok(Self { base, features })
    }

    /// Returns the scenario to which candidates apply.
    #[must_use]
    pub const fn base(&self) -> &Base {
        &self.base
    }

    /// Returns all dimensions of the search space, including those that this network lacks.
    #[must_use]
    pub fn features(&self) -> &[Feature] {
        &self.features.all
    }

    /// Returns the plan of the base, and one for each other version that a candidate may run.
    #[must_use]
    pub fn plans_of_all_versions(&self) -> Vec<Plan> {
        let space = &self.base.space;
        let mut versions = space.vary.get("version").cloned().unwrap_or_default();
        let upgrades = space.upgrades.iter().chain(space.plans.values());
        versions.extend(upgrades.cloned().map(Value::String));
        let builder = Builder::new(&self.base, 0);
        let mut plans = Vec::new();
        for version in versions {
            // No candidate runs a version that is invalid here.
            plans.extend(builder.preview_setting("version", version).ok());
        }
        plans.push(self.base.plan.clone());
        plans
    }

    /// Returns the candidate that changes nothing, and only lets the chain run.
    pub(crate) fn baseline(&self, seed: u64) -> Candidate {
        Builder::new(&self.base, seed).finish()
    }

    /// Returns the candidate of a seed.
    pub(crate) fn generate(&self, seed: u64) -> Candidate {
        let mut builder = Builder::new(&self.base, seed);
        settings::add_settings(&mut builder, &self.features);
        actions::add_actions(&mut builder, &self.features);
        settings::add_load_for_mixed_versions(&mut builder, &self.features);
        actions::add_time_for_inputs(&mut builder);
        builder.finish()
    }
}
