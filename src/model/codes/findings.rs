//! The codes of findings about the chain, the evidence and the run.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Code, InfraCode};
use crate::verdict::Class;

/// What must work for a check to succeed. The judge accepts an excuse for a finding only if it affects this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// Nothing: the value is wrong or missing whatever the state of the host.
    Nothing,
    /// The finding's node alone, which must respond, follow the chain or exit.
    Node,
    /// The network as a whole.
    Network,
    /// The network, which must commit new blocks.
    Blocks,
    /// The network, in which the finding's node must catch up, join the winning branch and sign.
    Recovery,
    /// Like `Recovery`, but the finding names a node even if the whole chain is slow. If that node is behind the
    /// others, only its own state counts.
    Upgrade,
    /// The network and the scenario's services, such as a relayer or an indexer.
    Services,
}

/// Defines [`FindingCode`] and its table from entries of the form
/// `Variant = "code", Dependency, "title";`.
macro_rules! finding_codes {
    ($($name:ident = $code:literal, $dependency:ident, $title:literal;)*) => {
        /// The kind of a [`Finding`](crate::verdict::Finding). Serialized as its code, such as `safety/fork`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum FindingCode {
            $(#[doc = $title] #[serde(rename = $code)] $name,)*
            /// An infrastructure error.
            #[serde(untagged)]
            Infra(InfraCode),
        }

        impl FindingCode {
            /// Every code except those of infrastructure errors.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the code that users see, such as `safety/fork`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                    Self::Infra(code) => code.as_str(),
                }
            }

            /// Returns what the check with this code depends on, which decides what can excuse its failure.
            #[must_use]
            pub const fn dependency(self) -> Dependency {
                match self {
                    $(Self::$name => Dependency::$dependency,)*
                    Self::Infra(_) => Dependency::Network,
                }
            }
        }

        /// The code and title of each finding.
        pub const CODES: &[Code] = &[$(($code, $title),)*];
    };
}

impl FindingCode {
    /// Returns the class of a finding with this code that has no excuse.
    #[must_use]
    pub fn class(self) -> Class {
        match self {
            Self::Infra(_) => Class::Infrastructure,
            Self::RunInterrupted | Self::RunIncomplete => Class::Interrupted,
            Self::ExpectProgress | Self::ExpectRecovery => Class::LivenessFailed,
            _ => match self.family() {
                "safety" => Class::SafetyViolated,
                "liveness" => Class::LivenessFailed,
                "evidence" => Class::Inconclusive,
                _ => Class::ExpectationFailed,
            },
        }
    }

    /// Returns the part of the code before the slash, such as `safety`.
    #[must_use]
    pub fn family(self) -> &'static str {
        self.as_str().split('/').next().unwrap_or_default()
    }
}

impl From<InfraCode> for FindingCode {
    fn from(code: InfraCode) -> Self {
        Self::Infra(code)
    }
}

impl PartialEq<&str> for FindingCode {
    fn eq(&self, code: &&str) -> bool {
        self.as_str() == *code
    }
}

impl fmt::Display for FindingCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

finding_codes! {
    // Safety.
    SafetyFork = "safety/fork", Nothing, "two nodes reported different blocks at the same height";
    SafetyAppState = "safety/app-state", Nothing, "two nodes have different application states at the same height";
    SafetyHashChange = "safety/hash-change", Nothing, "a node changed the hash that it reports for a height";
    SafetyHeightRegression = "safety/height-regression", Nothing, "a node's height decreased";
    SafetyParentLink = "safety/parent-link", Nothing, "a block's parent hash does not match the previous block";
    SafetyMinorityGrowth = "safety/minority-growth", Nothing, "a side without a quorum committed blocks";
    SafetyGrewWithoutQuorum = "safety/grew-without-quorum", Nothing, "the chain grew although no side had a quorum";
    SafetyTxLost = "safety/tx-lost", Nothing, "a committed transaction was lost";
    SafetyTxResult = "safety/tx-result", Nothing, "a final transaction has two results";
    SafetyHistoryLost = "safety/history-lost", Nothing, "a node no longer serves blocks that it had";
    SafetyEscrow = "safety/escrow", Nothing, "the escrowed and the minted tokens of an IBC channel differ";
    SafetyDoubleSpend = "safety/double-spend", Nothing,
        "two transfers with one nonce succeeded, or one transfer succeeded twice";
    SafetyBalance = "safety/balance", Nothing, "a balance does not match the committed transfers";
    SafetyAssertion = "safety/assertion", Nothing, "an assertion in a node, a service or a command failed";
    SafetyDoubleSign = "safety/double-sign", Nothing, "a validator signed conflicting votes";
    // Liveness.
    LivenessStall = "liveness/stall", Blocks, "the chain stalled";
    LivenessFinality = "liveness/finality", Blocks, "the chain stopped finalizing";
    LivenessPacket = "liveness/packet", Network, "an IBC packet is still pending at the end of the run";
    LivenessLag = "liveness/lag", Node, "a node is too far behind";
    LivenessParticipation = "liveness/participation", Node, "a validator follows the chain, but signs no blocks";
    LivenessUnreachable = "liveness/unreachable", Node, "a node is unreachable, or its responses are invalid";
    LivenessHang = "liveness/hang", Node, "a node accepts requests but does not respond";
    LivenessInvalidResponse = "liveness/invalid-response", Network, "a node reports an impossible validator set";
    LivenessExit = "liveness/exit", Network, "a process exited unexpectedly";
    LivenessRestart = "liveness/restart", Network, "a process restarted unexpectedly";
    LivenessShutdown = "liveness/shutdown", Node, "a node failed while it shut down";
    LivenessFatalError = "liveness/fatal-error", Node, "a node logged a fatal error";
    LivenessNotRecovered = "liveness/not-recovered", Recovery, "a node did not catch up in time";
    // Upgrades.
    UpgradeExited = "upgrade/exited", Network, "an upgraded node exited";
    UpgradeUnreachable = "upgrade/unreachable", Node, "an upgraded node does not respond";
    UpgradeVersion = "upgrade/version", Nothing, "an upgraded node reports an unexpected version";
    UpgradeGenesis = "upgrade/genesis", Nothing, "an upgraded node does not use its new genesis";
    UpgradeHalt = "upgrade/halt", Upgrade, "a node did not halt at the upgrade height";
    UpgradePlan = "upgrade/plan", Network, "the upgrade proposal did not pass";
    UpgradeChanges = "upgrade/changes", Nothing,
        "an upgrade changed a module version or a parameter that the scenario does not allow";
    UpgradeGate = "upgrade/gate", Upgrade, "an upgraded node or the chain does not make progress";
    UpgradeRollbackFailed = "upgrade/rollback-failed", Upgrade,
        "a node could not be rolled back to its previous version";
    // Expectations.
    DeployNoVolume = "deploy/no-volume", Nothing, "one of your pods does not keep its data";
    ExpectCommand = "expect/command", Services, "the command of a `run` step did not exit as expected";
    ExpectFailure = "expect/failure", Nothing, "a step did not fail as it declares";
    ExpectResource = "expect/resource", Network, "a field of a Kubernetes object did not have the expected value";
    ExpectRollout = "expect/rollout", Network, "pods were not replaced, added or removed as a step declared";
    ExpectMaxUnavailable = "expect/max-unavailable", Network, "a rollout made too many nodes unavailable";
    ExpectTwinExit = "expect/twin-exit", Nothing, "a twin did not refuse to start";
    ExpectNotBlocked = "expect/not-blocked", Nothing, "the disruption budget did not block an eviction";
    ExpectHeight = "expect/height", Blocks, "the height is not as expected";
    ExpectProgress = "expect/progress", Blocks, "the chain did not make the expected progress";
    ExpectFinality = "expect/finality", Blocks, "finality did not advance, or did not stall";
    ExpectHalt = "expect/halt", Network, "the chain grew although a halt was expected";
    ExpectRecovery = "expect/recovery", Recovery, "a fault's targets did not recover in time";
    ExpectLag = "expect/lag", Node, "a node's lag is not as expected";
    ExpectPacket = "expect/packet", Network, "an IBC packet is not in the expected state";
    ExpectReorg = "expect/reorg", Network, "a node's deepest reorganization is not as expected";
    ExpectPeers = "expect/peers", Network, "a node's peer count is not as expected";
    ExpectVersion = "expect/version", Network, "a node runs an unexpected version";
    ExpectValidators = "expect/validators", Network, "the validator set is not as expected";
    ExpectLog = "expect/log", Services, "an expected log line is missing, or a forbidden one appeared";
    ExpectSubscription = "expect/subscription", Network, "a node's subscription did not deliver the expected events";
    ExpectSeries = "expect/series", Network, "a statistic of a series is not within its bounds";
    ExpectMetric = "expect/metric", Services, "a Prometheus metric is missing or does not have the expected value";
    ExpectRpc = "expect/rpc", Services, "a value in a node's response is missing or not as expected";
    ExpectRestarts = "expect/restarts", Network, "the number of exits and restarts is not as expected";
    ExpectTx = "expect/tx", Blocks, "a transaction was not committed as expected";
    ExpectProposal = "expect/proposal", Network, "a governance proposal did not end as expected";
    ExpectEvidence = "expect/evidence", Network, "the chain did not notice a double sign";
    ExpectBalances = "expect/balances", Network, "the balances do not add up";
    ExpectThroughput = "expect/throughput", Network, "the chain committed too few of a load's transactions per second";
    ExpectLatency = "expect/latency", Network, "a load's transactions took too long to be committed";
    ExpectCommitted = "expect/committed", Network, "too few of a load's transactions were committed";
    ExpectLoad = "expect/load", Network, "the chain did not commit the transactions of a load";
    // Evidence.
    EvidenceNotEvaluated = "evidence/not-evaluated", Nothing, "an expectation or a step was not fully evaluated";
    EvidenceFaultEnded = "evidence/fault-ended", Nothing,
        "a fault ended before the expectation that started under it was met";
    EvidenceCoverage = "evidence/coverage", Nothing, "a node's blocks could not be read or compared";
    EvidenceAppState = "evidence/app-state", Nothing, "a node's application states could not be read or compared";
    EvidenceNoSamples = "evidence/no-samples", Nothing, "no node answered a status request";
    EvidenceUnreachable = "evidence/unreachable", Nothing, "a node was never observed";
    EvidenceNoProgress = "evidence/no-progress", Nothing, "no expectation was met and no block was committed";
    EvidenceNoFaultsInjected = "evidence/no-faults-injected", Nothing, "no chaos fault was injected";
    EvidenceGap = "evidence/gap", Nothing, "a node was not observed for some time";
    EvidenceStarved = "evidence/starved", Nothing, "the nodes or trialnet were starved of CPU";
    EvidenceLoadShort = "evidence/load-short", Nothing, "the nodes got a smaller load than the scenario offers";
    EvidenceNotReady = "evidence/not-ready", Nothing, "the network was never ready";
    EvidenceFaultUnverified = "evidence/fault-unverified", Nothing, "a fault's effect was not verified";
    EvidenceRevertUnverified = "evidence/revert-unverified", Nothing, "a fault's revert was not verified";
    // Membership.
    MembershipNotInForce = "membership/not-in-force", Blocks, "a validator set change did not take effect";
    MembershipRefused = "membership/refused", Network, "no node accepted a validator set change";
    // The run.
    RunInterrupted = "run/interrupted", Network, "the run was interrupted";
    RunIncomplete = "run/incomplete", Network, "the records end in the middle of the run";
    RunTimeout = "run/timeout", Blocks, "the steps took longer than `timeouts.run`";
    RunWhen = "run/when", Network, "a step's `when` condition timed out";
    RunJoin = "run/join", Network, "a background step did not finish in time";
    ExpectTxRefused = "expect/tx-refused", Network, "a node did not accept a transaction";
}
