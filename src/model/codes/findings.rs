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
/// `Variant = "code", Dependency, "title", "explanation";`.
macro_rules! finding_codes {
    ($($name:ident = $code:literal, $dependency:ident, $title:literal, $explanation:literal;)*) => {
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

        /// The code, title and explanation of each finding.
        pub const CODES: &[Code] = &[$(($code, $title, $explanation),)*];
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
    SafetyFork = "safety/fork", Nothing,
        "two nodes reported different blocks at the same height",
        "Each height is compared as soon as two nodes have reported it, including nodes that were killed later. The \
         finding shows both headers, and names a node in the smaller group, or no node in a tie that no other height \
         breaks. On a BFT chain, a fork requires more than a third of the voting power to be faulty, or a node that \
         reports a block it did not commit. On Clique, a height is compared once it has about as many confirmations as \
         there are sealers; with proof of stake, once it is finalized. Newer blocks may differ.";
    SafetyAppState = "safety/app-state", Nothing,
        "two nodes have different application states at the same height",
        "The same blocks produced different states: the application is not deterministic, a node runs a different \
         version of it, or a node's data is corrupted. The finding names a node in the smaller group, or no node in a \
         tie that no other height breaks.";
    SafetyHashChange = "safety/hash-change", Nothing,
        "a node changed the hash that it reports for a height",
        "A committed block was replaced on this node, or the node misreports its blocks. On Clique and with proof of \
         stake, this is a reorganization of final blocks. With `data.from`, the hashes of the run that saved the state \
         count too.";
    SafetyHeightRegression = "safety/height-regression", Nothing,
        "a node's height decreased",
        "A node's height may be reset only if a step removed its data. Typical causes are lost writes, a restored \
         snapshot or a rollback. A `run` step that rolls a node back must have `changes_data = true`. On Clique, the \
         height may decrease by less than the finality depth. With proof of stake (`gasper`), any decrease is \
         allowed. On other chains, the finalized height may decrease only in a restart.";
    SafetyParentLink = "safety/parent-link", Nothing,
        "a block's parent hash does not match the previous block",
        "The parent hash in a node's header for height h+1 differs from the hash that the same node reported for \
         height h.";
    SafetyMinorityGrowth = "safety/minority-growth", Nothing,
        "a side without a quorum committed blocks",
        "While a verified fault cut this side off from the rest, the side committed more blocks than could have been \
         in flight, counted from the highest height that any node had at the cut. If the fault later turns out to be \
         ineffective, this counts as an infrastructure error. With proof of stake (`gasper`), only finalized blocks \
         count.";
    SafetyGrewWithoutQuorum = "safety/grew-without-quorum", Nothing,
        "the chain grew although no side had a quorum",
        "Under the active, verified faults, no group of connected nodes held a quorum. The chain still committed more \
         blocks than could have been in flight, counted from the highest height that any node had when the quorum was \
         lost.";
    SafetyTxLost = "safety/tx-lost", Nothing,
        "a committed transaction was lost",
        "A node that reported the transaction as committed no longer has it, and no step removed the node's data. A \
         pruned block or an expired transaction index is not a loss.";
    SafetyTxResult = "safety/tx-result", Nothing,
        "a final transaction has two results",
        "Two nodes report different heights or result codes for a transaction in a final block, or one node has \
         changed its answer. The application is not deterministic, or a node's transaction index is damaged. The \
         finding names a node in the smaller group, or no node in a tie. It is also reported if two final blocks list a \
         write of a checked load, and the node shows a failure in neither.";
    SafetyHistoryLost = "safety/history-lost", Nothing,
        "a node no longer serves blocks that it had",
        "The node has returned these blocks earlier in the run, and no step has removed its data. It still serves \
         older and newer blocks, so it has not pruned them. Typical causes are writes that a crash has lost, and a \
         damaged block store. It is also reported if a node has answered reads of its state during a checked load, and \
         later answers them only with errors for `timeouts.settle`.";
    SafetyEscrow = "safety/escrow", Nothing,
        "the escrowed and the minted tokens of an IBC channel differ",
        "At the end of a run, the balance of each channel's escrow account must equal the supply of its vouchers on \
         the other network. More vouchers mean that tokens were created; fewer, that a sender was not refunded.";
    SafetyDoubleSpend = "safety/double-spend", Nothing,
        "two transfers with one nonce succeeded, or one transfer succeeded twice",
        "The clients of a checked load sign two transfers for each nonce, send them to different nodes, and send them \
         again after the commit. Only one may succeed, and only once. The `workload` records list every operation.";
    SafetyBalance = "safety/balance", Nothing,
        "a balance does not match the committed transfers",
        "At the end of a checked load, trialnet adds up the transfers and fees in the final blocks, and compares each \
         test account on each node with the result. The `workload` records have both.";
    SafetyAssertion = "safety/assertion", Nothing,
        "an assertion in a node, a service or a command failed",
        "With `invariants.assertions`, processes report assertions in the format of the Antithesis SDK. An `always` \
         assertion was false, or an `unreachable` one was reached. The process's log has the details.";
    SafetyDoubleSign = "safety/double-sign", Nothing,
        "a validator signed conflicting votes",
        "A block holds evidence of a double sign, although no step gave the validator a twin, reset or corrupted its \
         signing state, or force-deleted its pod. Typical causes are a signing state that is not synced to disk, and \
         two nodes that are configured with the same key.";
    // Liveness.
    LivenessStall = "liveness/stall", Blocks,
        "the chain stalled",
        "The faults left enough validators online and connected for the chain to make progress, but more than \
         `max_stall` passed without a new block on a quorum of nodes. The timer runs from the last block, or from the \
         moment that a quorum is back.";
    LivenessFinality = "liveness/finality", Blocks,
        "the chain stopped finalizing",
        "The faults left more than two thirds of the stake online and connected, but no new block was finalized for \
         longer than `max_finality_stall`: by the node that the finding names, or else by any node. If blocks are still built, the validators' votes are missing or late: check \
         the validator clients' logs, and whether the host has enough CPU for the slot time.";
    LivenessPacket = "liveness/packet", Network,
        "an IBC packet is still pending at the end of the run",
        "Within `timeouts.settle` after the faults have been reverted, a relayer must have delivered the \
         acknowledgement or the timeout of every packet. The relayer's log usually shows why it has not.";
    LivenessLag = "liveness/lag", Node,
        "a node is too far behind",
        "The node was more than `max_lag` blocks behind the height that a quorum has reached in three consecutive \
         polls, and no declared fault explains it.";
    LivenessParticipation = "liveness/participation", Node,
        "a validator follows the chain, but signs no blocks",
        "The validator has voting power and no fault, but its signature is in none of 20 consecutive blocks, or in \
         none of a run's 10 or more. The chain tolerates one fault less than it should. Check the node's consensus \
         key and its signer. If its votes are merely too late for each block, raise `block_time`.";
    LivenessUnreachable = "liveness/unreachable", Node,
        "a node is unreachable, or its responses are invalid",
        "For more than three seconds, the node's RPC endpoint refused or dropped connections, or returned invalid \
         responses. No declared fault explains it.";
    LivenessHang = "liveness/hang", Node,
        "a node accepts requests but does not respond",
        "For more than three seconds, the node's RPC endpoint accepted connections but requests timed out. No \
         declared fault explains it, the node returned no block meanwhile, and trialnet held none of its syncs.";
    LivenessInvalidResponse = "liveness/invalid-response", Network,
        "a node reports an impossible validator set",
        "For more than three seconds, the node reported a validator set that is empty or has no voting power, and no \
         declared fault explains it. Such a set could never commit a block, so the judge ignores it and keeps the \
         previous voting powers.";
    LivenessExit = "liveness/exit", Network,
        "a process exited unexpectedly",
        "No step caused the exit. The finding has the exit code or signal, and the log line that states the cause (or \
         else the last lines). The full log is in the run directory.";
    LivenessRestart = "liveness/restart", Network,
        "a process restarted unexpectedly",
        "No step caused the restart. Look for an earlier exit, and check what supervises the process.";
    LivenessShutdown = "liveness/shutdown", Node,
        "a node failed while it shut down",
        "After SIGTERM, from a step or at the end of the run, a process crashed or exited with a code that reports an \
         error, such as 66 from Go's race detector. The codes 0 and 143 are clean. After a step's SIGTERM, a process \
         must also exit: it is killed after 30 seconds without progress, or after five minutes. If it needs longer, \
         set `timeouts.stop`. Read the end of the node's log. If the binary always exits with this code, add it to \
         `clean_exit_codes` in the chain definition, or disable the invariant `clean-shutdown`.";
    LivenessFatalError = "liveness/fatal-error", Node,
        "a node logged a fatal error",
        "A line in the node's log matches one of the chain's fatal patterns, such as `CONSENSUS FAILURE`. That is a \
         failure even if the node goes on, as it does behind a launcher that restarts it. Any other findings show the \
         consequences. If the scenario provokes the line, expect it with `expect.log`.";
    LivenessNotRecovered = "liveness/not-recovered", Recovery,
        "a node did not catch up in time",
        "All faults are reverted after the last step. Within `timeouts.settle`, every node must exceed the highest \
         height that any node had at the revert, and stay within `max_lag` blocks of the height that a quorum has \
         reached, for three polls. The targets of each chaos fault must do the same within `recovery` of `[chaos]`. A \
         node that exited unexpectedly is reported as `liveness/exit` instead. The blocks of the steps must also \
         become final on every node. If the chain shows its signers, a validator must sign a new block after a fault. \
         The chain must also make a block after that of the last transaction. During the steps, a node has this code \
         if it is stuck for `timeouts.settle` without a fault on it, even if a later step repairs it. So does a node \
         that is started and never responds.";
    // Upgrades.
    UpgradeExited = "upgrade/exited", Network,
        "an upgraded node exited",
        "The node was started with the new version on its existing data, and exited before its health check. The \
         finding has the exit status and the logged cause; the full log is in the run directory. Usually the new \
         version cannot read the old version's data, or rejects its configuration. After a Cosmos SDK upgrade plan, \
         check that `binary` is the new release, and that `plan` is the name of its upgrade handler.";
    UpgradeUnreachable = "upgrade/unreachable", Node,
        "an upgraded node does not respond",
        "The node was started with the new version and is running, but did not respond over RPC within \
         `timeouts.start`. A Cosmos SDK node responds only after its state migration, so raise that timeout if the \
         state is large.";
    UpgradeVersion = "upgrade/version", Nothing,
        "an upgraded node reports an unexpected version",
        "The version reported over RPC is not the expected one: `expect_version`, the version's `reported_version`, or \
         else the version that the new binary states. If both binaries state the same version, the checksums of the \
         node's programs must change. The node must report the new version until its next upgrade.";
    UpgradeGenesis = "upgrade/genesis", Nothing,
        "an upgraded node does not use its new genesis",
        "The upgrade changed the genesis, for example a hard fork's height, but over RPC the node reports a different \
         value or none. The binary kept the value stored in its data, or an argument overrides the file.";
    UpgradeHalt = "upgrade/halt", Upgrade,
        "a node did not halt at the upgrade height",
        "With `strategy = \"at-height\"`, each node is configured to halt at a given height: it must exit with code 0, \
         or log that it has halted there. This node did neither, exited for another reason, or passed that height. \
         With a `plan`, the node must halt at exactly that height while its RPC endpoint responds.";
    UpgradePlan = "upgrade/plan", Network,
        "the upgrade proposal did not pass",
        "With `plan`, the step submits an upgrade proposal to the chain's governance and votes for it with every \
         validator. No block included the proposal or a vote, the proposal was rejected or not decided in time, or the \
         chain reached the upgrade height before it passed. In the last case, set a greater `height`.";
    UpgradeChanges = "upgrade/changes", Nothing,
        "an upgrade changed a module version or a parameter that the scenario does not allow",
        "With `changes`, trialnet compares every module version and parameter before and after the upgrade. The \
         finding lists those that differ and that no entry of `changes` covers. If they are intended, add their names.";
    UpgradeGate = "upgrade/gate", Upgrade,
        "an upgraded node or the chain does not make progress",
        "The batch failed its health check (`gate`). The upgraded nodes must exceed the highest height that any node \
         had when they first responded after the upgrade, and the quorum height must grow by `gate.blocks` within \
         `gate.within`. If the finding names a node, that node has not caught up; otherwise the chain did not grow.";
    UpgradeRollbackFailed = "upgrade/rollback-failed", Upgrade,
        "a node could not be rolled back to its previous version",
        "The upgrade failed, and so did the rollback: the old version did not start on the data written by the new \
         one, did not respond, reported the wrong version, or did not catch up. No further nodes are rolled back, \
         because stopping them could cost the network its quorum.";
    // Expectations.
    DeployNoVolume = "deploy/no-volume", Nothing,
        "one of your pods does not keep its data",
        "The scenario deletes, evicts or replaces a pod of a group with `deploy`, and that pod has no persistent \
         volume. Or a deployed or attached node has restarted without most of its blocks, as it does if its data \
         directory is not on its volume. This is a defect of the chart, its values or the manifest, not of the chain, \
         so the run ends at once. Many charts use an `emptyDir` unless a value such as `persistence.enabled` is set. \
         To test a deletion that is meant to lose the data, declare that with `persistence = \"memory\"` and \
         `wipe = true`.";
    ExpectCommand = "expect/command", Services,
        "the command of a `run` step did not exit as expected",
        "The finding has the line that states the cause. The output of the command's last execution is in \
         `logs/step.N.out` in the run directory, where N is the step's number.";
    ExpectFailure = "expect/failure", Nothing,
        "a step did not fail as it declares",
        "The step has `fails_with`, but no finding with that code occurred while it ran. The later steps would not \
         test a recovery from that failure. If the failure takes time to show, declare it on a `wait` step, which can \
         run in the background of the steps that cause it.";
    ExpectResource = "expect/resource", Network,
        "a field of a Kubernetes object did not have the expected value",
        "The finding has the last value that trialnet read. A missing object or field meets no condition, and leaves \
         `never` inconclusive.";
    ExpectRollout = "expect/rollout", Network,
        "pods were not replaced, added or removed as a step declared",
        "After an `apply` or `patch` step with `rollout` or `replicas`, the pods did not reach the declared state in \
         time. The finding names the first node that had not. Check that the change affects the pods, and that \
         `within` leaves time for all of them. `events.jsonl` in the run directory shows what the controller did.";
    ExpectMaxUnavailable = "expect/max-unavailable", Network,
        "a rollout made too many nodes unavailable",
        "More nodes than `rollout.max_unavailable` failed their RPC polls at the same time, for at least a second. \
         Check the workload's update strategy, and that its readiness probe passes only when the node serves RPC.";
    ExpectTwinExit = "expect/twin-exit", Nothing,
        "a twin did not refuse to start",
        "A `twin` with `expect_exit` must exit with the given error. It followed the chain instead, so the node does \
         not protect its key against a second instance; or it exited with another error.";
    ExpectNotBlocked = "expect/not-blocked", Nothing,
        "the disruption budget did not block an eviction",
        "The step sets `expect_blocked = true`, so the namespace's PodDisruptionBudget must block the eviction to \
         preserve the quorum. The API server evicted the pod anyway. Check the budget's `minAvailable` and how many \
         pods it counts as healthy.";
    ExpectHeight = "expect/height", Blocks,
        "the height is not as expected",
        "Without `nodes`, the height that a quorum has reached is checked. With `nodes`, the height of each listed \
         node is checked.";
    ExpectProgress = "expect/progress", Blocks,
        "the chain did not make the expected progress",
        "The height that a quorum of nodes has reached did not grow by the requested number of blocks. This counts as \
         a liveness failure. A step that starts under a fault counts only the blocks committed while that fault is \
         active.";
    ExpectFinality = "expect/finality", Blocks,
        "finality did not advance, or did not stall",
        "Only blocks above the highest head at the start of the step count, because votes that were cast before can \
         still finalize older ones. With `advances`, every checked node must finalize such blocks in time, and before \
         the active faults end. With `stalls`, none may.";
    ExpectHalt = "expect/halt", Network,
        "the chain grew although a halt was expected",
        "The fault is active, but a connected group of nodes still holds a quorum, so the growth is not a safety \
         violation. The expectation does not match the fault.";
    ExpectRecovery = "expect/recovery", Recovery,
        "a fault's targets did not recover in time",
        "After the revert is verified, each target (for a partition, each node) must exceed the highest height that \
         any node had at the revert, and stay within `max_lag` blocks of the height that a quorum has reached, for \
         three polls. If nothing reverts the fault, the timeout runs from the start of the step. A failed revert is \
         reported as `infra/revert-failed` instead. If the chain shows its signers, a validator must also sign a new \
         block.";
    ExpectLag = "expect/lag", Node,
        "a node's lag is not as expected",
        "Lag is the number of blocks that a node is behind the height that a quorum has reached.";
    ExpectPacket = "expect/packet", Network,
        "an IBC packet is not in the expected state",
        "The finding names the packet and its last state. A packet times out only when a relayer reports that to the \
         network that sent it.";
    ExpectReorg = "expect/reorg", Network,
        "a node's deepest reorganization is not as expected",
        "The depth of a reorganization is the number of blocks that the node has abandoned for another branch. Blocks \
         that the node had only between two polls are not counted.";
    ExpectPeers = "expect/peers", Network,
        "a node's peer count is not as expected",
        "The peer count comes from the node's RPC endpoint.";
    ExpectVersion = "expect/version", Network,
        "a node runs an unexpected version",
        "The version that the node reports over RPC is compared with the version name in `expect.version`, and with \
         that version's `reported_version`, or else the version that its binary states.";
    ExpectValidators = "expect/validators", Network,
        "the validator set is not as expected",
        "The validator set that each node reports is checked. A change takes effect a few blocks after its \
         transaction.";
    ExpectLog = "expect/log", Services,
        "an expected log line is missing, or a forbidden one appeared",
        "The expectation searches the lines logged since the start of the last preceding step that is not an \
         expectation. Every checked node must log the line, unless `any = true`. With `never = true`, it searches all \
         lines of the run, including the shutdown. With a bound such as `at_least`, the finding has each node's \
         number of lines.";
    ExpectSubscription = "expect/subscription", Network,
        "a node's subscription did not deliver the expected events",
        "Trialnet subscribes to each node over a WebSocket. With `every_block`, the finding has the number of blocks \
         that the node committed without sending an event within 3s. Otherwise it has the number of events.";
    ExpectSeries = "expect/series", Network,
        "a statistic of a series is not within its bounds",
        "The finding has the statistic of each node, over the values since the step began. The HTML report plots the \
         series.";
    ExpectMetric = "expect/metric", Services,
        "a Prometheus metric is missing or does not have the expected value",
        "The value is the sum of the series that have the name and the labels. A missing series is not zero and meets \
         no condition; many programs export a series only after its first event. The HTML report plots the metric.";
    ExpectRpc = "expect/rpc", Services,
        "a value in a node's response is missing or not as expected",
        "The message shows each node's last value, or quotes its response if that has nothing at `pointer`. With \
         `same`, request a fixed height, because nodes commit a block at slightly different times.";
    ExpectRestarts = "expect/restarts", Network,
        "the number of exits and restarts is not as expected",
        "Only exits and restarts that no step caused are counted, over the whole run.";
    ExpectTx = "expect/tx", Blocks,
        "a transaction was not committed as expected",
        "The transaction must be committed with code 0, at the same height, on every checked node. A transaction that \
         fails in its block, or that is never committed, is reported even if no step expects it. With `fails`, the \
         chain must instead reject the transaction with an error that contains that text.";
    ExpectProposal = "expect/proposal", Network,
        "a governance proposal did not end as expected",
        "A `propose` step submits a proposal, votes with the validators, and waits until the chain has executed it. \
         The chain refused the submission or a vote, the vote was lost, the execution failed, or none of this happened \
         in time. With `fails`, the proposal must instead end for a reason that contains that text.";
    ExpectEvidence = "expect/evidence", Network,
        "the chain did not notice a double sign",
        "No block held evidence against the validator in time, or a Cosmos SDK chain did not tombstone it. A twin \
         double-signs only if it sees other proposals than its validator, so put the two on different sides of a \
         partition, and heal it before this step.";
    ExpectBalances = "expect/balances", Network,
        "the balances do not add up",
        "At the same height, every checked node must report the same sum of all balances, and that sum must equal the \
         total supply. For the Cosmos SDK, that is the bank module's supply of the staking token; for geth, the \
         genesis allocation minus burned fees. The finding shows both values. If a node does not report in time, the \
         expectation is not evaluated.";
    ExpectThroughput = "expect/throughput", Network,
        "the chain committed too few of a load's transactions per second",
        "The finding has the offered, accepted and committed rates, and says what limited them. Transactions for a \
         node that is down are not sent to another one, so list only nodes without a fault in the load's `nodes`.";
    ExpectLatency = "expect/latency", Network,
        "a load's transactions took too long to be committed",
        "Latency counts from the time at which a transaction was due until a quorum was observed to have its block, \
         so it includes up to one poll interval. Transactions that are still waiting at the end of the window count \
         once they are older than the bound.";
    ExpectCommitted = "expect/committed", Network,
        "too few of a load's transactions were committed",
        "The share is that of all transactions that were sent to a node. The finding says how many were refused, \
         failed in their blocks, or are in no block. A transaction for a node that is down counts as refused.";
    ExpectLoad = "expect/load", Network,
        "the chain did not commit the transactions of a load",
        "The nodes were down or rejected every transaction, the last transactions failed in their blocks, or an \
         accepted transaction was never committed although no fault disturbed its node and the blocks had room for \
         it. The finding has the counts. Partial acceptance is not a failure, nor is a loss under overload: while \
         other transactions waited for room in the blocks.";
    // Evidence.
    EvidenceNotEvaluated = "evidence/not-evaluated", Nothing,
        "an expectation or a step was not fully evaluated",
        "The observations needed to decide a step, a recovery or a shutdown are missing. An expectation with `for` \
         needs responses throughout its window. A run without this evidence cannot pass.";
    EvidenceFaultEnded = "evidence/fault-ended", Nothing,
        "a fault ended before the expectation that started under it was met",
        "If a `progress`, `height`, `tx`, `lag` or `peers` expectation with `within` starts while a fault is active, \
         it must be met before the scenario ends that fault. Meeting it later would say nothing about the chain under \
         the fault. A deleted pod counts only if the step names it in `during`. To test the chain under the fault, \
         leave out `for`, and end the fault with a `heal` step after the expectation. To test the chain after the \
         fault, put `expect.recovery` before the expectation. An expected \
         halt gets this finding if the remaining faults left a quorum online throughout. A `throughput` \
         or `latency` expectation needs the fault to last for its whole window.";
    EvidenceCoverage = "evidence/coverage", Nothing,
        "a node's blocks could not be read or compared",
        "Every node must report the hash of each height of the run that it has not pruned, and share one of its last \
         heights with another node. Otherwise a fork could go undetected. Check why the node's block query fails. \
         If the chain skips heights, that query needs `parent`.";
    EvidenceAppState = "evidence/app-state", Nothing,
        "a node's application states could not be read or compared",
        "A node did not report the state of a height that it has not pruned, or no other node reported the same \
         heights, so diverging states would go undetected. Check in the nodes' logs why `/block_results` and \
         `/abci_info` fail, or disable the `app-state` invariant.";
    EvidenceNoSamples = "evidence/no-samples", Nothing,
        "no node answered a status request",
        "Trialnet never learned the height of any node, so the run cannot be judged.";
    EvidenceUnreachable = "evidence/unreachable", Nothing,
        "a node was never observed",
        "The node was started and no declared fault targeted it, but it never answered a status request.";
    EvidenceNoProgress = "evidence/no-progress", Nothing,
        "no expectation was met and no block was committed",
        "A run that demonstrates nothing does not pass. Add an expectation, or run long enough for some blocks.";
    EvidenceNoFaultsInjected = "evidence/no-faults-injected", Nothing,
        "no chaos fault was injected",
        "`[chaos]` generated a schedule, but every fault was skipped or never became due, so the run proves nothing. \
         `budget` limits how many nodes may be affected at once, and nodes that steps have targeted count against it \
         until they catch up. Target fewer nodes in steps, raise `budget`, or make faults rarer and shorter.";
    EvidenceGap = "evidence/gap", Nothing,
        "a node was not observed for some time",
        "A stall could have been missed. Either the node was not polled for longer than `max_stall`, usually because \
         trialnet was starved of CPU. Or no node reported a new block for that long, while a fault kept too many \
         validators from responding: shorten that fault, or raise `max_stall`.";
    EvidenceStarved = "evidence/starved", Nothing,
        "the nodes or trialnet were starved of CPU",
        "A timeout expired, but for more than a fifth of that time validators or the failing node were waiting for a \
         CPU without spinning, or trialnet's polls were late by that much. The expiry then proves nothing about the \
         chain. Use fewer nodes, a longer `block_time`, a higher `cpu_limit`, or a host with more idle CPUs. In a \
         cluster, a slow connection to the pods also delays polls.";
    EvidenceLoadShort = "evidence/load-short", Nothing,
        "the nodes got a smaller load than the scenario offers",
        "Less than half of a load reached the nodes, trialnet or its port-forwards may have limited the rate that an \
         expectation checks, or a latency was measured on only a part of the load. The results therefore apply to a \
         smaller load than requested. The load table says what the limit was. Lower the rate, list only nodes without \
         a fault in the load's `nodes`, or use a host with more CPUs.";
    EvidenceNotReady = "evidence/not-ready", Nothing,
        "the network was never ready",
        "The network is ready when a quorum of nodes has committed a block and every auto-started node responds.";
    EvidenceFaultUnverified = "evidence/fault-unverified", Nothing,
        "a fault's effect was not verified",
        "The run ended before a probe confirmed the effect, or the fault needs a running node that an earlier fault \
         still kept down. In the second case, put `expect.recovery` between the two faults.";
    EvidenceRevertUnverified = "evidence/revert-unverified", Nothing,
        "a fault's revert was not verified",
        "The run ended before a probe confirmed the revert.";
    // Membership.
    MembershipNotInForce = "membership/not-in-force", Blocks,
        "a validator set change did not take effect",
        "A `validators` step ends when the validator set that most nodes report has the new voting power. The \
         application may not support such transactions (CometBFT's `persistent_kvstore` does), too few sealers may \
         have voted, or the chain may have halted. The finding shows the observed set.";
    MembershipRefused = "membership/refused", Network,
        "no node accepted a validator set change",
        "Every node rejected the transaction or the vote that would have changed the validator set; the finding has \
         their responses. Trialnet also reports this code, without sending anything, if the key to remove is not a \
         validator: that request would halt every CometBFT node.";
    // The run.
    RunInterrupted = "run/interrupted", Network,
        "the run was interrupted",
        "A signal stopped trialnet. Findings up to that point remain valid.";
    RunIncomplete = "run/incomplete", Network,
        "the records end in the middle of the run",
        "Trialnet was killed, or the file is incomplete. Findings up to that point remain valid.";
    RunTimeout = "run/timeout", Blocks,
        "the steps took longer than `timeouts.run`",
        "Raise `timeouts.run`, or check the step that was running.";
    RunWhen = "run/when", Network,
        "a step's `when` condition timed out",
        "The `when` condition was not met within its timeout, so the step did not start.";
    RunJoin = "run/join", Network,
        "a background step did not finish in time",
        "The step that `join` names was still running when the timeout expired.";
    ExpectTxRefused = "expect/tx-refused", Network,
        "a node did not accept a transaction",
        "The node that a `tx` step names rejected the transaction, and the finding has its response. Or the request \
         timed out while the node still reported its height, as with a deadlock in the mempool.";
}
