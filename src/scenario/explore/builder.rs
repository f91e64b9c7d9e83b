//! A candidate under construction, which is a valid scenario after every change.

use serde_json::Value;
use trialnet_model::plan::explore::{Candidate, CandidateStep, Setting};
use trialnet_model::plan::service::ServiceStart;
use trialnet_model::random::SeededRng;
use trialnet_model::{Ms, Node, NodeName, Plan, Role, Start};

use super::base::Base;
use crate::raw::write_duration;

/// The part of a [`Builder`] that a rejected change must leave as it was.
#[derive(Clone, Default)]
pub(super) struct Draft {
    pub(super) candidate: Candidate,
    /// The steps that must follow at some point: they heal the active faults, and start the remaining nodes.
    pub(super) deferred: Vec<CandidateStep>,
    /// The steps that wait for the recovery from each fault or late start for which no step has waited yet.
    pub(super) recoveries: Vec<CandidateStep>,
    /// The number of the part that is being added.
    part: usize,
}

impl Draft {
    /// Returns an ID for a step of the current part.
    pub(super) fn id(&self, name: &str) -> String {
        format!("{}-{}", name.replace('_', "-"), self.part)
    }

    /// Returns a step of the current part.
    pub(super) fn step(&self, keys: String) -> CandidateStep {
        CandidateStep {
            part: self.part,
            feature: None,
            keys,
            trigger: None,
        }
    }

    pub(super) fn push(&mut self, keys: String) -> &mut CandidateStep {
        self.candidate.steps.push(self.step(keys));
        self.candidate.steps.last_mut().expect("a step was added")
    }

    pub(super) fn set(&mut self, feature: Option<&str>, path: Vec<String>, value: Value) {
        self.candidate.settings.push(Setting {
            part: self.part,
            feature: feature.map(str::to_owned),
            path,
            value,
        });
    }

    /// Ends all faults, starts all nodes, and waits for the recovery.
    pub(super) fn recover(&mut self) {
        self.candidate.steps.append(&mut self.deferred);
        self.candidate.steps.append(&mut self.recoveries);
    }

    /// Returns the candidate with its deferred steps. The end of every run checks the recovery.
    pub(super) fn to_candidate(&self) -> Candidate {
        let mut candidate = self.candidate.clone();
        candidate.steps.extend_from_slice(&self.deferred);
        candidate
    }
}

pub(super) struct Builder<'a> {
    pub(super) base: &'a Base,
    pub(super) rng: SeededRng,
    pub(super) draft: Draft,
    /// The plan after the last accepted change.
    pub(super) plan: Plan,
}

impl<'a> Builder<'a> {
    /// Starts with the steps that every candidate has.
    pub(super) fn new(base: &'a Base, seed: u64) -> Self {
        let plan = base.plan.clone();
        let mut draft = Draft::default();
        draft.candidate.seed = seed;
        draft.push(format_wait(plan.network.block_time * 2));
        let nodes = plan
            .network
            .nodes
            .iter()
            .filter(|node| node.is_started_by_step() && !plan.network.is_differing(node));
        let services = plan
            .services
            .iter()
            .filter(|service| service.start == ServiceStart::Manual);
        for name in nodes
            .map(|node| &node.name)
            .chain(services.map(|service| &service.name))
        {
            draft
                .deferred
                .push(draft.step(format!("start = {{ nodes = [{name:?}] }}")));
        }
        Self {
            base,
            rng: SeededRng::new(seed, "[explore]"),
            draft,
            plan,
        }
    }

    /// Adds a part to the candidate, unless the result is invalid or a correct chain could fail it.
    pub(super) fn try_add(&mut self, change: impl FnOnce(&mut Draft)) -> bool {
        let mut draft = self.draft.clone();
        draft.part += 1;
        change(&mut draft);
        let Ok(plan) = self.base.check(&draft.to_candidate()) else {
            return false;
        };
        self.plan = plan;
        self.draft = draft;
        true
    }

    /// Returns the plan that a change would give, or why it cannot run.
    pub(super) fn preview(&self, change: impl FnOnce(&mut Draft)) -> Result<Plan, String> {
        let mut draft = self.draft.clone();
        change(&mut draft);
        self.base.plan_of(&draft.to_candidate())
    }

    pub(super) fn finish(self) -> Candidate {
        self.draft.to_candidate()
    }

    /// Returns the names of the permanent nodes, without the differing nodes that start after the last step.
    pub(super) fn nodes(&self) -> Vec<NodeName> {
        let network = &self.plan.network;
        let starts_last = |node: &Node| node.start == Start::Manual && network.is_differing(node);
        let nodes = network
            .nodes
            .iter()
            .filter(|node| !node.is_started_by_fault() && !starts_last(node));
        nodes.map(|node| node.name.clone()).collect()
    }

    /// Returns by how many validators the network can shrink.
    pub(super) fn count_spare_validators(&self) -> u64 {
        let network = &self.plan.network;
        let least = network
            .stored_definition()
            .map_or(1, |chain| chain.min_validators.max(1));
        let is_initial_validator = |node: &&Node| node.role == Role::Validator && node.start == Start::Auto;
        (network.nodes.iter().filter(is_initial_validator).count() as u64).saturating_sub(least)
    }

    /// Returns the timeout of an expectation, as a TOML value.
    pub(super) fn timeout(&self) -> String {
        format!("{:?}", write_duration(self.plan.timeouts.settle))
    }
}

pub(super) fn format_wait(time: Ms) -> String {
    format!("wait = {:?}", write_duration(time))
}
