//! What the generator adds to a base scenario, and its conversion to the form that `results.jsonl` stores.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use trialnet_model::plan::explore::{self as stored, Setting};
use trialnet_model::plan::inputs::GeneratedTx;
use trialnet_scenario::step::{StepSpec, WhenSpec};

/// The settings and steps for one run. They belong to numbered parts, each of which is removed as a whole.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Candidate {
    /// The seed from which the candidate was generated, and with which it runs.
    pub(crate) seed: u64,
    /// The changes to the base's tables, in order.
    pub(crate) settings: Vec<Setting>,
    pub(crate) steps: Vec<CandidateStep>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CandidateStep {
    pub(crate) part: usize,
    /// The name of the feature that the step explores, if any.
    pub(crate) feature: Option<String>,
    /// The step without its `when`.
    pub(crate) spec: StepSpec,
    pub(crate) trigger: Option<Trigger>,
}

/// The event for which a step waits.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Trigger {
    /// The name of the feature that the trigger explores.
    pub(crate) feature: String,
    pub(crate) when: WhenSpec,
}

impl Candidate {
    /// Reads a candidate that this or an earlier release has stored.
    ///
    /// # Errors
    /// If a step has a key that no generator writes.
    pub(crate) fn from_stored(candidate: &stored::Candidate) -> Result<Self, toml::de::Error> {
        let steps = candidate.steps.iter().map(CandidateStep::from_stored);
        Ok(Self {
            seed: candidate.seed,
            settings: candidate.settings.clone(),
            steps: steps.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn to_stored(&self) -> stored::Candidate {
        stored::Candidate {
            seed: self.seed,
            settings: self.settings.clone(),
            steps: self.steps.iter().map(CandidateStep::to_stored).collect(),
        }
    }

    /// Returns the numbers of the parts.
    pub(crate) fn parts(&self) -> BTreeSet<usize> {
        let of_settings = self.settings.iter().map(|setting| setting.part);
        let of_steps = self.steps.iter().map(|step| step.part);
        of_settings.chain(of_steps).collect()
    }

    /// Returns the paths and values of the settings, in which consecutive lists with the same path are joined.
    pub(crate) fn merge_settings(&self) -> Vec<(&[String], Value)> {
        let mut merged: Vec<(&[String], Value)> = Vec::new();
        for Setting { path, value, .. } in &self.settings {
            if let Some((last_path, Value::Array(list))) = merged.last_mut()
                && let Value::Array(more) = value
                && last_path == path
            {
                list.extend_from_slice(more);
            } else {
                merged.push((path, value.clone()));
            }
        }
        merged
    }

    /// Returns the candidate with a load that replays `transactions`, each a part of its own, in place of its generated
    /// load. Returns `None` if there are none, or if it replays them already.
    pub(crate) fn with_replay(&self, transactions: &[GeneratedTx]) -> Option<Self> {
        if transactions.is_empty() {
            return None;
        }
        let mut replaying = self.clone();
        let mut settings = replaying.settings.iter_mut();
        let load = settings.find(|setting| setting.path == ["load"] && setting.value["generate"] == true)?;
        load.value = json!({ "replay": [] });
        let first_part = self.parts().last()? + 1;
        for (part, tx) in (first_part..).zip(transactions) {
            replaying.settings.push(Setting {
                part,
                feature: None,
                path: vec!["load".to_owned(), "replay".to_owned()],
                value: json!([tx]),
            });
        }
        Some(replaying)
    }

    pub(crate) fn without_parts(&self, parts: &[usize]) -> Self {
        let mut smaller = self.clone();
        smaller.settings.retain(|setting| !parts.contains(&setting.part));
        smaller.steps.retain(|step| !parts.contains(&step.part));
        smaller
    }
}

impl CandidateStep {
    /// Returns a step of `part` that explores no feature and starts at once.
    pub(crate) const fn new(part: usize, spec: StepSpec) -> Self {
        Self {
            part,
            feature: None,
            spec,
            trigger: None,
        }
    }

    /// Returns the step with the `when` of its trigger.
    pub(crate) fn to_spec(&self) -> StepSpec {
        StepSpec {
            when: self.trigger.as_ref().map(|trigger| trigger.when.clone()),
            ..self.spec.clone()
        }
    }

    fn from_stored(step: &stored::CandidateStep) -> Result<Self, toml::de::Error> {
        let mut read = Self::new(step.part, step.keys.parse()?);
        read.feature.clone_from(&step.feature);
        if let Some((feature, when)) = &step.trigger {
            read.trigger = Some(Trigger {
                feature: feature.clone(),
                when: when.parse()?,
            });
        }
        Ok(read)
    }

    fn to_stored(&self) -> stored::CandidateStep {
        let trigger = self.trigger.as_ref();
        stored::CandidateStep {
            part: self.part,
            feature: self.feature.clone(),
            keys: self.spec.to_string(),
            trigger: trigger.map(|trigger| (trigger.feature.clone(), trigger.when.to_string())),
        }
    }
}
