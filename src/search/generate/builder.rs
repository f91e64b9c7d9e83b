//! A candidate under construction, which is a valid scenario after every change.

use serde_json::Value;
use trialnet_model::plan::explore::Setting;
use trialnet_model::plan::service::ServiceStart;
use trialnet_model::random::SeededRng;
use trialnet_model::{Ms, NodeName, Plan, Role, Start};
use trialnet_scenario::FaultType;
use trialnet_scenario::step::{ActionSpec, FaultDraft, StepSpec};

use super::base::{Base, path_of};
use crate::candidate::{Candidate, CandidateStep};

/// The part of a [`Builder`] that a rejected change must leave as it was.
#[derive(Clone, Default)]
pub(super) struct Draft {
    pub(super) candidate: Candidate,
    /// The steps that must follow at some point: they heal the active faults, and start the remaining nodes.
    pub(super) deferred: Vec<CandidateStep>,
    /// The steps that wait for the recovery from each fault or late start for which no step has waited yet.
    recoveries: Vec<CandidateStep>,
    /// The number of the part that is being added.
    part: usize,
}

impl Draft {
    /// Returns an ID for a step of the current part.
    pub(super) fn id(&self, name: &str) -> String {
        format!("{}-{}", name.replace('_', "-"), self.part)
    }

    /// Adds a step to the current part.
    pub(super) fn push(&mut self, spec: StepSpec) -> &mut CandidateStep {
        self.candidate.steps.push_mut(CandidateStep::new(self.part, spec))
    }

    /// Like [`Self::push`], for a step that explores `feature`.
    pub(super) fn push_feature(&mut self, feature: &str, spec: StepSpec) {
        self.push(spec).feature = Some(feature.to_owned());
    }

    /// Adds a step of the current part that must follow at some point.
    pub(super) fn defer(&mut self, spec: StepSpec) {
        self.deferred.push(CandidateStep::new(self.part, spec));
    }

    /// Adds an expectation of the current part that follows the deferred steps, if a later action needs the recovery.
    pub(super) fn defer_recovery(&mut self, spec: StepSpec) {
        self.recoveries.push(CandidateStep::new(self.part, spec));
    }

    /// Sets a key, which is written as in `explore.vary`.
    pub(super) fn set(&mut self, feature: Option<&str>, key: &str, value: Value) {
        self.candidate.settings.push(Setting {
            part: self.part,
            feature: feature.map(str::to_owned),
            path: path_of(key),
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
        draft.push(wait(plan.network.block_time * 2));
        for node in &plan.network.nodes {
            // The steps after the last one start a differing node.
            if node.is_started_by_step() && !plan.network.is_differing(node) {
                draft.defer(start(&node.name));
            }
        }
        for service in &plan.services {
            if service.start == ServiceStart::Manual {
                draft.defer(start(&service.name));
            }
        }
        Self {
            base,
            rng: SeededRng::new(seed, "[explore]"),
            draft,
            plan,
        }
    }

    /// Adds a part to the candidate, unless the result is invalid or a correct chain could fail it. Returns whether it
    /// was added.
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

    /// Like [`Self::try_add`], for a part that is one step.
    pub(super) fn try_add_step(&mut self, spec: StepSpec) -> bool {
        self.try_add(|draft| {
            draft.push(spec);
        })
    }

    /// Returns the plan that one further step would give, or why it cannot run.
    pub(super) fn preview_step(&self, spec: StepSpec) -> Result<Plan, String> {
        let mut draft = self.draft.clone();
        draft.push(spec);
        self.base.plan_of(&draft.to_candidate())
    }

    /// Returns the plan that one further setting would give, or why it cannot run.
    pub(super) fn preview_setting(&self, key: &str, value: Value) -> Result<Plan, String> {
        let mut draft = self.draft.clone();
        draft.set(None, key, value);
        self.base.plan_of(&draft.to_candidate())
    }

    pub(super) fn finish(self) -> Candidate {
        self.draft.to_candidate()
    }

    /// Returns the names of the permanent nodes, without the differing nodes that start after the last step.
    pub(super) fn nodes(&self) -> Vec<NodeName> {
        let network = &self.plan.network;
        let mut names = Vec::new();
        for node in &network.nodes {
            let starts_last = node.start == Start::Manual && network.is_differing(node);
            if !node.is_started_by_fault() && !starts_last {
                names.push(node.name.clone());
            }
        }
        names
    }

    /// Returns by how many validators the network can shrink.
    pub(super) fn count_spare_validators(&self) -> u64 {
        let network = &self.plan.network;
        let least = network
            .stored_definition()
            .map_or(1, |chain| chain.min_validators.max(1));
        let nodes = network.nodes.iter();
        let initial = nodes.filter(|node| node.role == Role::Validator && node.start == Start::Auto);
        (initial.count() as u64).saturating_sub(least)
    }

    /// Returns the timeout of an expectation.
    pub(super) const fn timeout(&self) -> Ms {
        self.plan.timeouts.settle
    }
}

pub(super) fn wait(time: Ms) -> StepSpec {
    StepSpec::new(ActionSpec::Wait(time))
}

/// Returns the step that starts a node or a service.
pub(super) fn start(name: &str) -> StepSpec {
    StepSpec::new(ActionSpec::Start {
        nodes: vec![name.into()],
    })
}

/// Returns a fault by which an operator acts on processes: `kill`, `stop` or `restart`.
pub(super) fn process_fault(keyword: &str) -> FaultDraft {
    FaultDraft::new(FaultType::find(keyword).expect("the fault is registered"))
}
