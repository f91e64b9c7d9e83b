//! The search space of `trialnet explore`, its candidates, and the schema of its `results.jsonl`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Ms;
use crate::plan::inputs::GeneratedTx;

/// The number of hexadecimal digits in the ID of a signature.
pub const SIGNATURE_ID_LENGTH: usize = 8;

/// The `[explore]` table of a scenario or a chain definition. The scenario reference describes its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SearchSpace {
    /// The values to try, by dotted key of `[network]`, or by `load.KEY`.
    pub vary: BTreeMap<String, Vec<Value>>,
    /// The names of the features that no candidate uses.
    pub exclude: Vec<String>,
    /// Whether nodes relay blocks and votes, and can follow the chain without voting.
    pub gossip: Option<bool>,
    /// Regular expressions for the log lines at which faults may be injected.
    pub log_triggers: Vec<String>,
    /// The versions to which nodes may be upgraded one at a time.
    pub upgrades: Vec<String>,
    /// The version to which each governance plan upgrades all nodes, by the name of the plan.
    pub plans: BTreeMap<String, String>,
    /// The IDs of the signatures that do not fail an exploration.
    pub known: Vec<String>,
}

/// What the generator has added to a base scenario, in its stored form. It consists of numbered parts, each of which is
/// removed as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The seed from which the candidate was generated, and with which it runs.
    pub seed: u64,
    /// The changes to the base's tables, in order.
    pub settings: Vec<Setting>,
    /// The steps, in order.
    pub steps: Vec<CandidateStep>,
}

/// A value that a candidate sets in its base.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The part that the setting belongs to.
    pub part: usize,
    /// The name of the feature that the setting explores, if any.
    pub feature: Option<String>,
    /// The TOML keys that lead to the value.
    pub path: Vec<String>,
    /// The new value. A list extends that of the previous setting if both have the same path.
    pub value: Value,
}

/// A step of a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateStep {
    /// The part that the step belongs to.
    pub part: usize,
    /// The name of the feature that the step explores, if any.
    pub feature: Option<String>,
    /// The step's keys as TOML, without `when`.
    pub keys: String,
    /// The name of the trigger's feature, and the value of `when` as TOML.
    pub trigger: Option<(String, String)>,
}

impl Candidate {
    /// Returns the number of parts.
    #[must_use]
    pub fn count_parts(&self) -> usize {
        let of_settings = self.settings.iter().map(|setting| setting.part);
        let of_steps = self.steps.iter().map(|step| step.part);
        of_settings.chain(of_steps).collect::<BTreeSet<_>>().len()
    }
}

crate::keywords! {
    /// The kind of a [`Feature`].
    pub enum FeatureKind {
        /// A fault.
        Fault = "fault",
        /// An action of an operator.
        Action = "action",
        /// An event at which a fault is injected.
        Trigger = "trigger",
        /// A property of the network.
        Setting = "setting",
    }
}

/// A dimension of the search space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The name in `explore.exclude` and in reports.
    pub name: String,
    /// The kind of feature.
    pub kind: FeatureKind,
    /// Why no candidate can use the feature; `None` if one can.
    pub unavailable: Option<String>,
}

/// One line of `results.jsonl`. A line such as `{"format":3}` precedes the entries of each format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Entry {
    /// A candidate has run.
    Candidate(CandidateResult),
    /// A failure has been rerun and shrunk.
    Reproducer(Reproducer),
    /// The checksums of the binaries and files that later candidates use, by name. If one differs from an earlier
    /// checksum, the earlier results no longer count, and their failures must be run again.
    Inputs(BTreeMap<String, String>),
    /// The failure with this signature ID no longer occurs with the current inputs.
    Fixed(String),
}

/// The result of running a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateResult {
    /// The candidate's seed.
    pub seed: u64,
    /// The duration of the run.
    pub took: Ms,
    /// The candidate's settings, the actions that began, and the triggers that fired.
    pub features: BTreeSet<String>,
    /// Whether each assertion that some run should reach was reached, by message.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub goals: BTreeMap<String, bool>,
    /// Why the run did not pass; `None` if it did.
    pub failure: Option<Failure>,
}

/// A run that did not pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The ID of the signature: eight hexadecimal digits of its hash.
    pub id: String,
    /// What the failures of one group have in common, as text without numbers.
    pub signature: String,
    /// Whether the chain has failed. Otherwise the run was inconclusive, or had an infrastructure error.
    pub blames_chain: bool,
    /// The first finding, as text.
    pub message: String,
    /// The candidate that ran.
    pub candidate: Candidate,
    /// The candidate as a scenario file, with an `[outcome]` that expects the failure.
    pub scenario: String,
    /// The transactions that a generated load has sent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transactions: Vec<GeneratedTx>,
}

/// The smallest candidate that was found for a signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reproducer {
    /// A failure of that candidate.
    pub failure: Failure,
    /// How many reruns of the candidate had the signature.
    pub reproduced: usize,
    /// The number of reruns; 0 if the exploration ended before the shrinking did.
    pub reruns: usize,
}
