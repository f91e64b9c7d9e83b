//! Verdicts and findings: the schema of `verdict.json`.

use crate::StepId;
use crate::codes::FindingCode;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BackendKind, NodeName};

crate::keywords! {
    /// The verdict of a run, from worst to best; the worst of all findings wins.
    pub enum Verdict {
        /// The chain violated safety, for example with two blocks at one height or a height regression.
        SafetyViolated = "safety-violated",
        /// The chain made no progress when it had to.
        LivenessFailed = "liveness-failed",
        /// An expectation of the scenario was not met.
        ExpectationFailed = "expectation-failed",
        /// Something outside the chain failed, such as a missing binary, an ineffective fault or trialnet itself.
        Infrastructure = "infrastructure",
        /// The run was interrupted.
        Interrupted = "interrupted",
        /// Evidence is missing and no cause is known.
        Inconclusive = "inconclusive",
        /// Every expectation and invariant was evaluated, and held.
        Passed = "passed",
    }
}

crate::keywords! {
    /// A check that a scenario cannot disable, by the name that reports give it.
    pub enum MandatoryCheck {
        /// Every node responds to each poll, unless a fault prevents that.
        Rpc = "rpc",
        /// Every step runs to its end.
        Steps = "steps",
        /// A probe confirms the effect of every fault, and later its end.
        Faults = "faults",
        /// After the last fault, every node catches up with the chain.
        Recovery = "recovery",
        /// The run has met an expectation, or the chain has committed a block.
        Progress = "progress",
        /// A committed transaction stays committed, in the same block on every node.
        Transactions = "transactions",
        /// A transaction that a node has accepted is committed, unless a fault or an overload explains its loss.
        Commits = "commits",
        /// The nodes accept some transactions of each load, and the chain commits some.
        Load = "load",
        /// Every node has the writes or the transfers of a checked load.
        Workload = "workload",
        /// Generated transactions reach the blocks, and have the same results on every node.
        Inputs = "inputs",
        /// No node, service or command reports a violated assertion.
        Assertions = "assertions",
        /// A probe confirms the `latency` of the network.
        NetworkLatency = "network-latency",
    }
}

/// The class of a finding: the verdict that it alone would give.
pub type Class = Verdict;

/// A problem that the judge found, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// A stable identifier, for example `safety/fork`; `trialnet explain` describes it.
    pub code: FindingCode,
    /// The verdict that this finding alone would give.
    pub class: Class,
    /// The name of the affected network; set only in the report of a whole scenario with several networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// The affected node; `None` for the whole network.
    pub node: Option<NodeName>,
    /// The block height that the finding is about, if any.
    pub height: Option<u64>,
    /// What the scenario or an invariant required, as text; empty for an infrastructure error.
    pub expected: String,
    /// What happened instead of `expected`, or the message of an infrastructure error.
    pub observed: String,
    /// When the problem began, in milliseconds since the network became ready (negative if earlier).
    pub since_ms: i64,
    /// The IDs of the faults that were active at the time of the finding.
    pub faults: Vec<StepId>,
    /// The index of the step that the finding is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<usize>,
    /// Why the chain is not blamed for this finding, if an excuse has changed its class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excuse: Option<ExcuseReport>,
    /// For a missed deadline: lines that describe the state of the nodes, and the fault that ended last. For diverging
    /// states: the transactions of the block, and what was different about the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diagnosis: Vec<String>,
}

/// A condition outside the chain that accounts for a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcuseReport {
    /// The code that the finding would have without the excuse.
    pub code: FindingCode,
    /// What was measured, as text.
    pub cause: String,
    /// The affected nodes; empty for the whole network.
    pub nodes: Vec<NodeName>,
    /// When the condition began, in milliseconds since the network became ready.
    pub from_ms: i64,
    /// When the condition ended; `None` if it lasted to the end of the run.
    pub to_ms: Option<i64>,
}

crate::keywords! {
    /// The final state of an obligation, from worst to best. An obligation is one check on one node, or on the network.
    pub enum ObligationState {
        /// Evidence contradicts the obligation.
        Failed = "failed",
        /// Evidence is missing, so the run cannot pass.
        Unchecked = "unchecked",
        /// The scenario disables the check, or the chain does not have the data.
        Waived = "waived",
        /// Evidence covers the whole interval or height range.
        Held = "held",
    }
}

/// The result of one invariant or expectation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// The name of the invariant, such as `fork`, or the finding code of the expectation.
    pub name: String,
    /// The index of the expectation's step; `None` for an invariant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<usize>,
    /// What the evidence covers, such as `heights 1-212`; may be empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub extent: String,
    /// Whether nothing in the network could violate the invariant, as for `escrow` without IBC. It is then waived.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inapplicable: bool,
    /// The check's obligations, worst first. Nodes with the same state and reason share an entry.
    pub obligations: Vec<ObligationReport>,
    /// When the check did not apply to the nodes on which it held, one entry per cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exemptions: Vec<ExemptionReport>,
}

/// A part of the run in which a check did not apply to some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExemptionReport {
    /// The exempt nodes; empty for the network as a whole.
    pub nodes: Vec<NodeName>,
    /// The fault or step that can cause a violation, such as ``kill `victim` ``.
    pub cause: String,
    /// For a check that is evaluated continuously: the longest total time for which any of the nodes was exempt, and
    /// the time from the network's readiness to its teardown, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<(u64, u64)>,
}

/// The state of a check on some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObligationReport {
    /// The final state.
    pub state: ObligationState,
    /// The nodes in this state; empty for the network as a whole.
    pub nodes: Vec<NodeName>,
    /// What waived the obligation, which evidence is missing, or the code of the finding; empty if it held.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// The content of `verdict.json`. All points in time are milliseconds since the network became ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The format version of the report; always [`crate::STORED_FORMAT`] when it is written.
    pub format: u32,
    /// The worst of all findings.
    pub verdict: Verdict,
    /// The scenario's name.
    pub scenario: String,
    /// The run's seed; running the scenario with it selects the same random targets.
    pub seed: u64,
    /// The backend that ran the network.
    pub backend: BackendKind,
    /// How many heights were compared between nodes.
    pub coverage: Coverage,
    /// How far the chain was finalized; `None` if the nodes report no finalized height.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finality: Option<FinalityReport>,
    /// All findings, worst first and then by time.
    pub findings: Vec<Finding>,
    /// What was checked, on which nodes. A run passes only if no obligation is failed or unchecked.
    #[serde(default)]
    pub checks: Vec<CheckReport>,
    /// The result of each step.
    pub steps: Vec<StepReport>,
    /// The timeline of each fault.
    pub faults: Vec<FaultReport>,
    /// The performance of each load: in total, and before, during and after each fault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load: Vec<crate::record::load::LoadPeriod>,
    /// The result of each load whose rate rises in stages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ramps: Vec<crate::record::load::RampReport>,
    /// What the generated inputs have covered, for each version in order of first use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<crate::record::input::InputCoverage>,
    /// For each node that differs from the others on purpose, one line for each way in which it did.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub differences: BTreeMap<NodeName, Vec<String>>,
    /// The statistics of everything that the run has measured.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub series: Vec<crate::series::SeriesReport>,
    /// The number of blocks whose proposer or signers were read, of which the series `proposed` and `signed` count a
    /// part.
    #[serde(default)]
    pub participation_blocks: u64,
    /// The result of each `upgrade` step, with a timeline for each node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upgrades: Vec<UpgradeReport>,
    /// The periods in which upgrades left nodes on different versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mixed_versions: Vec<MixedReport>,
    /// Each node's final version; empty if no node was upgraded.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<NodeName, String>,
    /// The duration of each phase of the run (`start`, `run`, `teardown`, …), in milliseconds.
    pub timings: BTreeMap<String, u64>,
    /// Invariants that were not judged: see [`super::Invariants::disabled`].
    #[serde(default)]
    pub disabled_invariants: Vec<super::Invariant>,
    /// The report of each network of a scenario with `[networks]`, by name. The steps, faults, upgrades and timings are
    /// then only in these reports.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Self>,
}

/// How many heights the judge could check for forks, because at least two nodes reported them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Coverage {
    /// Heights whose hash at least two nodes reported.
    pub compared: u64,
    /// The number of heights to compare: the height that a quorum had reached when the last step ended.
    ///
    /// If the run ended without checking recovery, it is that height shortly before the run's end.
    pub total: u64,
    /// Heights whose application state at least two nodes reported.
    #[serde(default)]
    pub app_states: u64,
}

/// The heights of a chain whose head can be replaced until it is finalized, and how often that happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalityReport {
    /// The highest height that any node reported.
    pub head: u64,
    /// The highest finalized height that any node reported.
    pub finalized: u64,
    /// The number of reorganizations, summed over the nodes.
    pub reorgs: u64,
    /// The most blocks that a node abandoned in one reorganization.
    pub max_reorg_depth: u64,
    /// The depth of the deepest reorganization of each node that had one.
    #[serde(default)]
    pub reorg_depths: BTreeMap<NodeName, u64>,
    /// For each node that may have had a deeper reorganization before the observer read its blocks: the greatest
    /// possible depth.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unseen_depths: BTreeMap<NodeName, u64>,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepReport {
    /// The step's position in the plan, from 0.
    pub index: usize,
    /// The step's ID or name, or a summary of its action.
    pub title: String,
    /// What the step has tested, with the values of its templates; `None` if that text has no templates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rendered: Option<String>,
    /// The step's final state.
    pub state: StepEnd,
    /// When the step began, in milliseconds since the network became ready; `None` if it never began.
    pub began_ms: Option<i64>,
    /// When the step ended, in milliseconds since the network became ready; `None` if it never ended.
    pub ended_ms: Option<i64>,
    /// The last observation, or the reason for the failure.
    pub observed: String,
    /// For a restart or the replacement of a pod, and for an expectation that counts across one: how much of the step
    /// fell inside the outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<OverlapReport>,
    /// The result of a transaction, a proposal or a kept query, as later templates read it. An `expect.tx` step has
    /// that of its transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<serde_json::Value>,
}

/// The part of a step that fell inside faults whose end the scenario does not choose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlapReport {
    /// The nodes that the faults took down.
    pub nodes: Vec<NodeName>,
    /// The number of blocks that the chain committed during the step while any of them was down.
    pub blocks: u64,
}

/// The final state of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepEnd {
    /// The step completed, or its expectation was met.
    Ok,
    /// The step's expectation was not met, or its action failed.
    Failed,
    /// The step ran, but its expectation could not be evaluated.
    Inconclusive,
    /// The run ended before the step finished.
    NotReached,
}

/// The timeline of a fault. Points in time are milliseconds since the network became ready; `None` if not reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultReport {
    /// The fault's ID.
    pub id: StepId,
    /// The fault's keyword in the scenario, such as `kill`.
    pub kind: String,
    /// The nodes that the fault acted on.
    pub targets: Vec<NodeName>,
    /// When the engine began to inject the fault.
    pub planned_ms: Option<i64>,
    /// When the backend finished injecting the fault.
    pub injected_ms: Option<i64>,
    /// When an independent probe confirmed the effect.
    pub verified_ms: Option<i64>,
    /// How many blocks a quorum committed while the fault was active; `None` if the fault was never verified. The count
    /// starts one poll interval after the verification, and ends when the revert begins.
    #[serde(default)]
    pub blocks: Option<u64>,
    /// When a user healed the fault manually, ahead of schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual_heal_ms: Option<i64>,
    /// When the backend reverted the fault.
    pub reverted_ms: Option<i64>,
    /// When a probe confirmed the revert.
    pub revert_verified_ms: Option<i64>,
    /// The milliseconds from the verification of the revert until the targets caught up.
    pub recovery_ms: Option<u64>,
    /// For each target whose pod or container was replaced, when that ended the fault for it (`on_restart = "drop"`).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped: BTreeMap<NodeName, i64>,
    /// Why a chaos fault was skipped, for example because too many nodes were already affected; `None` if it was not.
    #[serde(default)]
    pub skipped: Option<String>,
}

/// The result of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReport {
    /// The upgrade's ID.
    pub id: StepId,
    /// The index of the upgrade's step.
    pub step: usize,
    /// The target version.
    pub to: String,
    /// The nodes in upgrade order; a node that was rolled back appears again.
    pub nodes: Vec<MoveReport>,
    /// What the upgrade has changed; `None` unless it has passed, and is at a height or has `changes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<crate::record::release::ReleaseNote>,
}

/// The timeline of one node's version change, in milliseconds since the network became ready.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    /// The node that changed its version.
    pub node: NodeName,
    /// The node's previous version.
    pub from: String,
    /// The target version.
    pub to: String,
    /// Whether this is a rollback after a failed upgrade.
    pub rollback: bool,
    /// When the node was about to be stopped.
    pub begun_ms: i64,
    /// When the node was started with the target version.
    pub replaced_ms: Option<i64>,
    /// When the node responded and reported its version.
    pub verified_ms: Option<i64>,
    /// The version string that the node reported after its restart.
    pub reported_version: Option<String>,
    /// How long the node took from the start of its new process until it had executed the block at the height of the
    /// upgrade plan, in milliseconds; `None` without a plan, or if the node did not get that far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration_ms: Option<u64>,
    /// The genesis that the node reported, if it was given a new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<String>,
    /// When the node's batch passed its health check.
    pub gated_ms: Option<i64>,
    /// When the node's version change failed; `None` if it did not.
    pub failed_ms: Option<i64>,
}

/// A period in which nodes ran different versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MixedReport {
    /// The versions that ran at the same time.
    pub versions: Vec<String>,
    /// The start of the period, in milliseconds since the network became ready.
    pub from_ms: i64,
    /// The end of the period, in milliseconds since the network became ready; `None` if it lasted to the end.
    pub to_ms: Option<i64>,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.as_str().replace('-', " "))
    }
}
