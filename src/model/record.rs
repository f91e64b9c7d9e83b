//! The records of a run: the single event stream from which all output is derived.
//!
//! The observer, engine and backend write records; the judge evaluates them, the terminal shows them, and
//! `records.jsonl` stores them. The judge receives exactly the stored records in the stored order, so judging the file
//! again gives the same verdict. Unchanged samples are written only once per second, as a heartbeat.

pub mod assertions;
pub mod evidence;
pub mod exhaustion;
pub mod input;
pub mod load;
pub mod oom;
pub mod process;
pub mod reading;
pub mod release;
pub mod traffic;
pub mod tx;
pub mod workload;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codes::FindingCode;
use crate::error::InfraError;
use crate::record::reading::Reading;
use crate::verdict::{Finding, Report};
use crate::{BackendKind, Ms, NodeName, StepId};

/// An event that the engine sends to a run's reporters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(
    clippy::large_enum_variant,
    reason = "`Done` occurs once, and boxing it would complicate every consumer"
)]
pub enum Event {
    /// A record, after the judge has processed it.
    Record(TimedRecord),
    /// A finding of the judge; follows the record that caused it.
    Finding(Finding),
    /// The result of a step that has just ended; follows its record. Later evidence can still change it.
    Step(crate::verdict::StepReport),
    /// The run is over; the last event.
    Done(Report),
}

/// Serializes a value as one line of JSON, the format of all of trialnet's streams and files.
///
/// # Errors
/// If the value is not representable in JSON, such as a map with non-string keys.
pub fn json_line(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// One line of `records.jsonl`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimedRecord {
    /// When the engine received the record, in milliseconds since the start of the run. It never decreases.
    pub at: Ms,
    /// The event that was recorded.
    pub record: Record,
}

/// An entry in a run's record stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Record {
    /// The first record.
    Begin {
        /// The format version of the records: [`crate::STORED_FORMAT`].
        format: u32,
        /// The version of trialnet.
        trialnet: String,
        /// The unique run ID.
        run: String,
        /// The scenario's name.
        scenario: String,
        /// The seed of the run's random choices.
        seed: u64,
        /// The backend that runs the network.
        backend: BackendKind,
        /// The Unix time of the start of the run, in milliseconds, to match the records with the nodes' logs.
        wall: u64,
    },
    /// The run enters a phase.
    Phase(Phase),
    /// The backend has finished a part of the network's start. `trialnet run --verbose` shows these.
    Milestone(Milestone),
    /// The backend has connected to a cluster.
    Cluster {
        /// The type of the cluster.
        provider: crate::Provider,
    },
    /// The reason why a node's first pod is not running has changed. The judge ignores it.
    PodWaiting {
        /// The node that the pod runs.
        node: NodeName,
        /// What the pod is waiting for, as a phrase; `None` once its containers run.
        reason: Option<String>,
    },
    /// The operation that the backend is waiting for has changed. The judge ignores it.
    BackendWaiting {
        /// The operation, as a phrase such as "loading the images"; `None` if there is none.
        reason: Option<String>,
    },
    /// Kubernetes has reported a warning about a node's pod, such as a failed probe.
    PodWarning {
        /// The node that the pod runs.
        node: NodeName,
        /// The reason of the event, such as `Unhealthy`.
        reason: String,
        /// The message of the event.
        message: String,
    },
    /// The network is ready: the chain has a block, and every started node responds. Reports count time from here.
    Ready,
    /// A step was sent to the run, and is now the last step of its plan.
    StepSent(Box<crate::plan::sent::SentStep>),
    /// The binary of a version has stated which version its nodes will report.
    BinaryVersion {
        /// The scenario's name for the version.
        name: String,
        /// The binary's answer; empty if it has none.
        reported: String,
    },
    /// After the last step, the engine has stopped waiting for the commits of the accepted transactions. The chain must
    /// now make a block after the last one that holds any.
    CommitsAwaited,
    /// The run has ended early, as its `outcome` may expect, and the engine audits the nodes all the same. From here
    /// until the teardown, only their safety is judged.
    AuditAfterFailure,
    /// The run has failed, and its network stays up for inspection. The records end without a teardown.
    Held,
    /// A message about something that trialnet did or found, which may explain a failure. The judge ignores it.
    Warning(String),
    /// An event of the generated inputs.
    Input {
        /// The node that gets the inputs.
        node: NodeName,
        /// What happened.
        event: input::InputEvent,
    },
    /// An event of a node's process.
    Node {
        /// The node whose process or data changed.
        node: NodeName,
        /// What happened to the node.
        event: NodeEvent,
    },
    /// Trialnet has killed a node that had not shut down in time, so the node may have lost data. Follows the exit, or
    /// precedes the first start if the run that saved the node's data has killed it.
    ForcedKill {
        /// The node or service that was killed.
        node: NodeName,
    },
    /// A new pod of a deployed node has no persistent volume, so the node's data is lost with the pod.
    NoVolume {
        /// The node that the pod runs.
        node: NodeName,
        /// The name of the pod.
        pod: String,
    },
    /// A node responded to the status request.
    Sample(Sample),
    /// A node did not respond to the status request.
    RpcFailure {
        /// The node that did not respond.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The kind of failure.
        cause: RpcFailure,
        /// The error message.
        detail: String,
    },
    /// A node gave an error or an invalid response to a request other than the status request. Repetitions are not
    /// recorded until the request has succeeded again.
    InvalidResponse {
        /// The node that sent the response.
        node: NodeName,
        /// The requested data.
        query: Query,
        /// The response, and what is wrong with it.
        detail: String,
    },
    /// Headers that a node returned. The observer records each once per node, unless it changes.
    Headers {
        /// The node that returned the headers.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The headers, in ascending order of height.
        headers: Vec<Header>,
    },
    /// A block that a node returned holds evidence that a validator signed conflicting votes.
    DoubleSign {
        /// The node that returned the block.
        node: NodeName,
        /// The height of the block that holds the evidence.
        height: u64,
        /// The name of the node that first had the validator's key, or else the validator's address.
        validator: String,
        /// The height of the conflicting votes.
        signed_height: u64,
    },
    /// The chain has jailed a validator forever. Recorded during an `expect.evidence` step.
    Tombstoned {
        /// The node that has the validator's key.
        validator: NodeName,
        /// How much of the validator's stake was burned, as text.
        slashed: String,
    },
    /// A node replaced blocks that it had not finalized with those of another branch.
    Reorg {
        /// The node whose head moved to another branch.
        node: NodeName,
        /// The lowest height whose block was replaced.
        height: u64,
        /// How many blocks the node abandoned.
        depth: u64,
    },
    /// The tokens that the network has sent to another one, as the closing audit has read them.
    Escrow {
        /// The name of the other network.
        counterparty: String,
        /// The totals of each open channel, or the reason why they could not be read.
        channels: Result<Vec<crate::plan::ibc::ChannelEscrow>, String>,
    },
    /// The newest blocks of a node's current branch, on a chain whose nodes may diverge. They need not be final.
    Branch {
        /// The node that has these blocks.
        node: NodeName,
        /// The height of the first of the blocks.
        height: u64,
        /// The hashes of consecutive blocks. They replace all earlier ones from `height` on.
        hashes: Vec<String>,
    },
    /// The application state that a node reported for a height.
    AppState {
        /// The node that reported the state.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The height of the block after which the state was taken.
        height: u64,
        /// The state hash, in upper-case hex.
        hash: String,
    },
    /// A node's peers, recorded when they change, or at each poll if an expectation tests them.
    Peers {
        /// The node that reported its peers.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The number of peers.
        count: u64,
        /// The peers' names (monikers), sorted.
        names: Vec<String>,
    },
    /// The validator set that a node reports, recorded when it changes, or at each poll if an expectation tests it.
    Validators {
        /// The node that reported the validator set.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The height that the set belongs to.
        height: u64,
        /// Voting power by node name, or by key if no node of the plan has that key.
        powers: BTreeMap<String, u64>,
    },
    /// A node's consensus round. Recorded while the node's height stands still, or at each poll if an expectation tests
    /// it.
    Round {
        /// The node that reported its round.
        node: NodeName,
        /// When the request was sent.
        sent: Ms,
        /// The round within the height that the node is deciding, from 0.
        round: u64,
    },
    /// The engine has begun to record [`Record::Participation`].
    ParticipationFollowed {
        /// Whether the chain shows who proposed a block.
        proposers: bool,
        /// Whether the chain shows who signed a block.
        signers: bool,
    },
    /// The validators that took part in a block. Heights ascend, but some may be skipped. A key is named by the node
    /// that first had it, and keys of no node are omitted.
    Participation {
        /// The block's height.
        height: u64,
        /// The validator that proposed the block.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proposer: Option<NodeName>,
        /// The consensus round in which the block was committed, if the chain has rounds.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        round: Option<u64>,
        /// The validators that signed the block, sorted.
        signers: Vec<NodeName>,
    },
    /// The backend has measured the resources that the nodes and services use.
    Usage {
        /// The resource: CPU, memory or data size.
        series: crate::series::BuiltinSeries,
        /// How long ago the measurement began.
        took: Ms,
        /// The value of each node that could be measured, in the series' unit.
        values: BTreeMap<NodeName, f64>,
    },
    /// A poll was late by more than a tenth of the poll interval, because trialnet's process on the host or in a node's
    /// container did not get CPU time.
    PollDelay {
        /// How late the poll was.
        by: Ms,
        /// The intended interval between polls.
        interval: Ms,
    },
    /// A node was ready to run, but got no CPU for most of a period that has just ended.
    CpuWait {
        /// The node that waited.
        node: NodeName,
        /// The component whose processes were measured.
        #[serde(default)]
        component: String,
        /// The measurement.
        #[serde(flatten)]
        wait: CpuWait,
    },
    /// A node serves its latest data of some kind, but none below a height. The judge decides whether that is pruning.
    Pruned {
        /// The node that has pruned its data, has lost it, or never had it.
        node: NodeName,
        /// The kind of data: headers or application states.
        query: Query,
        /// The lowest height that the node serves.
        below: u64,
        /// How the node answers for the lower heights.
        #[serde(default)]
        answer: PrunedAnswer,
    },
    /// A node has answered requests for blocks without them, and has not been found to have pruned them.
    BlocksAbsent {
        /// The node that was asked.
        node: NodeName,
        /// The heights, in ascending order. A height may have no block on any node.
        heights: Vec<u64>,
        /// The node's first answer.
        detail: String,
    },
    /// What a node shows about itself after the run has failed. It does not affect the verdict.
    Diagnosis {
        /// The node that was examined.
        node: NodeName,
        /// The node's current consensus round, if it reports one.
        round: Option<u64>,
        /// The most frequent error at the end of the node's logs, and how often it occurs there.
        error: Option<(String, u64)>,
    },
    /// A supervisor in a node's pod has stopped responding, or all of them respond again. In between, an exit of the
    /// node's process may go unreported.
    Supervisor {
        /// The node or service that the supervisor runs.
        node: NodeName,
        /// Whether the supervisors respond. If so, the starts and exits that were missed have been recorded.
        responds: bool,
    },
    /// Trialnet's connection to the observer pod, which polls the nodes from inside the cluster, came up or went down.
    /// Records that the pod wrote while disconnected follow later, with their original times.
    Observer {
        /// Whether the connection is up.
        connected: bool,
        /// If connected, how precisely the observer pod's clock is synchronized with the host's; otherwise, why the
        /// connection was lost.
        detail: String,
    },
    /// A log line that matches an `expect.log` step or one of the chain's fatal errors.
    Log {
        /// The node that wrote the line.
        node: NodeName,
        /// The component (process) of the node that wrote the line.
        component: String,
        /// The text pattern that the line matched.
        pattern: String,
        /// The line, truncated to 400 characters.
        line: String,
        /// A time by which the line had already been written to the log file; trialnet may have read it much later.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        written: Option<Ms>,
    },

    /// The logs have been read to their end, and every matching line has been recorded.
    LogsRead {
        /// The index of the `expect.log` step whose deadline triggered the read; `None` at the end of the run.
        step: Option<usize>,
        /// The nodes whose logs could not be read completely, each with the reason.
        gaps: BTreeMap<NodeName, String>,
    },
    /// A step begins or ends.
    Step {
        /// The step's index in the plan.
        step: usize,
        /// The step's new state.
        state: StepState,
    },
    /// A step has stopped waiting for its [trigger](crate::plan::trigger::Trigger).
    Trigger {
        /// The step's index in the plan.
        step: usize,
        /// The event that occurred, as text; `None` if the wait timed out.
        event: Option<String>,
    },
    /// Trialnet's file system has begun to hold a node's sync for a trigger, or no longer holds one.
    SyncHold {
        /// The node whose sync and later writes wait.
        node: NodeName,
        /// Whether the sync is held, which lasts for at most [`crate::fault::disk::MAX_SYNC_HOLD`].
        is_held: bool,
    },
    /// What the clients of a checked load, or its audit, have observed since the previous such record.
    Workload {
        /// The ID of the `load` step.
        id: StepId,
        /// The observations, in order.
        events: Vec<crate::record::workload::WorkloadEvent>,
    },
    /// A fault changes state.
    Fault {
        /// The fault's ID.
        id: StepId,
        /// The new state.
        state: FaultState,
        /// The resolved target nodes.
        targets: Vec<NodeName>,
        /// A description of `evidence` or, if that is empty, the reason why the fault entered `state`.
        detail: String,
        /// What the probes observed, if they confirmed the state.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        evidence: Vec<crate::record::evidence::Evidence>,
    },
    /// A node's upgrade or rollback enters a new state.
    Upgrade {
        /// The ID of the `upgrade` step.
        id: StepId,
        /// The node that is upgraded or rolled back.
        node: NodeName,
        /// The node's previous version; a key of [`crate::Plan::versions`].
        from: String,
        /// The node's new version.
        to: String,
        /// Whether this is a rollback after a failed upgrade.
        rollback: bool,
        /// The upgrade's progress.
        state: UpgradeState,
    },
    /// A `validators` step changes a node's voting power.
    Membership {
        /// The ID of the `validators` step.
        id: StepId,
        /// The node that owns the validator key.
        node: NodeName,
        /// The new voting power; 0 removes the node from the validator set.
        power: u64,
        /// The change's progress.
        state: MembershipState,
    },
    /// An upgrade proposal that trialnet submitted to the chain's governance enters a new state.
    Proposal {
        /// The ID of the step that submitted the proposal.
        id: StepId,
        /// The upgrade plan's name.
        plan: String,
        /// The height at which the upgrade plan halts the nodes.
        height: u64,
        /// The proposal's progress.
        state: ProposalState,
    },
    /// A transaction of a `tx` step.
    Tx {
        /// The ID of the `tx` step.
        id: StepId,
        /// What happened to the transaction.
        event: TxEvent,
    },
    /// A step has a result, which later templates read as `steps.ID`. It replaces an earlier one.
    StepResult {
        /// The step's index in the plan.
        step: usize,
        /// The result, as a table.
        result: serde_json::Value,
    },
    /// An upgrade has passed its last health check, and the engine has compared the chain before and after it.
    Release {
        /// The ID of the `upgrade` step.
        id: StepId,
        /// What the upgrade has changed.
        note: Box<release::ReleaseNote>,
    },
    /// A node's answer to the query of an `expect.balances` step: the sum of all balances, and the total supply.
    Balances {
        /// The index of the `expect.balances` step in the plan.
        step: usize,
        /// The node that was queried.
        node: NodeName,
        /// The height of the block after which the balances were read; the same for all nodes.
        height: u64,
        /// The node's response.
        result: BalancesResult,
    },
    /// The condition of a step whose readings the engine takes, with its templates rendered. Precedes the readings.
    Condition {
        /// The step's index in the plan.
        step: usize,
        /// The condition that replaces the one in the plan.
        condition: crate::Condition,
    },
    /// A response, a metric or a counter of a node, for the step that tests it.
    Reading {
        /// The step's index in the plan.
        step: usize,
        /// The node that was polled.
        node: NodeName,
        /// The value, or why there is none.
        reading: Reading,
        /// How long ago the request was sent.
        #[serde(default)]
        took: Ms,
    },
    /// The test of a `run` or `expect.resource` step, with its templates rendered. Precedes the attempts.
    Test {
        /// The step's index in the plan.
        step: usize,
        /// What the step requires, as text.
        expected: String,
        /// The test of each attempt's value.
        predicate: Box<crate::record::reading::Predicate>,
    },
    /// One execution of the command of a `run` step, or one read of the object of an `expect.resource` step.
    Attempt {
        /// The step's index in the plan.
        step: usize,
        /// How long ago the attempt began.
        took: Ms,
        /// The exit code or the field's value, or why there is none.
        reading: Reading,
        /// The result as text, with the cause that the command printed.
        observed: String,
    },
    /// A periodic scrape of a node's metrics. It gives the values of their series.
    Metrics {
        /// The node that was scraped.
        node: NodeName,
        /// The value of each of [`crate::Plan::metrics`]; `None` if it is missing or not finite.
        values: Vec<Option<f64>>,
    },
    /// The totals of a `load` step, twice a second and at its end.
    Load {
        /// The ID of the `load` step.
        id: StepId,
        /// The totals so far.
        #[serde(flatten)]
        counts: crate::record::load::LoadCounts,
    },
    /// A node reports its height, but its `version` or `syncing` query has begun to fail.
    SecondaryQueryFailed {
        /// The node that was queried.
        node: NodeName,
        /// The name of the query.
        query: String,
        /// The error message.
        detail: String,
    },
    /// The transactions of a `load` step in one block. Blocks are recorded in order, until all accepted transactions
    /// are committed. Blocks that were first observed together may share the record of the highest one.
    LoadBlock {
        /// The ID of the `load` step.
        id: StepId,
        /// The block's height.
        height: u64,
        /// How long ago a quorum was first observed at this height.
        age: Ms,
        /// The time from when each transaction was due until then.
        latencies: crate::record::load::Latencies,
        /// The same time for the accepted transactions that were in no block yet.
        waiting: crate::record::load::Latencies,
        /// The failed and unmatched transactions.
        #[serde(default, skip_serializing_if = "crate::is_default")]
        results: crate::record::load::BlockResults,
    },
    /// A lookup has found a tracked transaction of a `load` step in a block, which may not be final yet.
    LoadTxResult {
        /// The ID of the `load` step.
        id: StepId,
        /// The block's height.
        height: u64,
        /// The quorum height when a node accepted the transaction; 0 if it is unknown.
        #[serde(default)]
        accepted_height: u64,
        /// Whether the transaction succeeded.
        succeeded: bool,
    },
    /// The engine has begun to track one transaction of a `load` step until it is committed; only a sample is tracked.
    /// Recorded when the node that accepted the transaction first answers a query about it.
    Followed {
        /// The ID of the `load` step that sent the transaction.
        id: StepId,
    },
    /// A transaction of a `load` step that the engine was tracking is now committed on the node that accepted it.
    Committed {
        /// The ID of the `load` step that sent the transaction.
        id: StepId,
        /// The time from sending the transaction until the engine observed its commit. The observation may be up to 100
        /// ms late.
        after: Ms,
    },
    /// At the end of a run, the engine has again looked up the transactions of a `load` step that a
    /// node had reported as committed.
    CommitsRechecked {
        /// The ID of the `load` step that sent the transactions.
        id: StepId,
        /// The node that had reported the commits.
        node: NodeName,
        /// How many transactions are still in the same block.
        confirmed: u64,
        /// The hash and the former height of each transaction that is not.
        lost: Vec<(String, u64)>,
        /// How many transactions the node has pruned, or dropped from its index.
        #[serde(default)]
        pruned: u64,
        /// How many transactions could not be looked up.
        unanswered: u64,
    },
    /// A node has reported these results of final transactions.
    TxResults {
        /// The ID of the `tx` or `load` step that sent the transactions.
        id: StepId,
        /// The node that was asked.
        node: NodeName,
        /// The results.
        results: Vec<tx::TxResult>,
    },
    /// The closing audit has found these tracked transactions in no final block, although a node has accepted them.
    Uncommitted {
        /// The ID of the `tx` or `load` step that sent the transactions.
        id: StepId,
        /// The transactions, oldest first.
        txs: Vec<tx::UncommittedTx>,
    },
    /// Carries only a timestamp, so that the judge notices an expired deadline when no other record arrives.
    Tick,
    /// An infrastructure error. The judge turns it into a finding of class *infrastructure*.
    InfraError(InfraError),
    /// Trialnet was asked to stop.
    Interrupted {
        /// The signal or other reason that stopped the run, for example `SIGINT`.
        signal: String,
    },
    /// The network did not run its remaining steps, because another network of the scenario failed.
    Stopped {
        /// The name of the network that failed.
        network: String,
    },
    /// The last record. A file without it belongs to an incomplete run.
    End,
}

impl Record {
    /// If the record has a time at which its request was sent, replaces that time with `convert(time)`.
    pub fn map_sent_time(&mut self, convert: impl FnOnce(Ms) -> Ms) {
        match self {
            Self::Sample(Sample { sent, .. })
            | Self::RpcFailure { sent, .. }
            | Self::Headers { sent, .. }
            | Self::AppState { sent, .. }
            | Self::Peers { sent, .. }
            | Self::Round { sent, .. }
            | Self::Validators { sent, .. } => *sent = convert(*sent),
            Self::Begin { .. }
            | Self::Phase(_)
            | Self::Ready
            | Self::StepSent(_)
            | Self::BinaryVersion { .. }
            | Self::Held
            | Self::Warning(_)
            | Self::Input { .. }
            | Self::Node { .. }
            | Self::ForcedKill { .. }
            | Self::NoVolume { .. }
            | Self::InvalidResponse { .. }
            | Self::Reorg { .. }
            | Self::Branch { .. }
            | Self::Escrow { .. }
            | Self::DoubleSign { .. }
            | Self::Tombstoned { .. }
            | Self::ParticipationFollowed { .. }
            | Self::Participation { .. }
            | Self::Usage { .. }
            | Self::PollDelay { .. }
            | Self::CpuWait { .. }
            | Self::Milestone(_)
            | Self::Cluster { .. }
            | Self::PodWaiting { .. }
            | Self::BackendWaiting { .. }
            | Self::PodWarning { .. }
            | Self::Supervisor { .. }
            | Self::Observer { .. }
            | Self::Log { .. }
            | Self::Pruned { .. }
            | Self::BlocksAbsent { .. }
            | Self::Diagnosis { .. }
            | Self::Test { .. }
            | Self::Attempt { .. }
            | Self::LogsRead { .. }
            | Self::Step { .. }
            | Self::Trigger { .. }
            | Self::SyncHold { .. }
            | Self::Workload { .. }
            | Self::Fault { .. }
            | Self::Upgrade { .. }
            | Self::Membership { .. }
            | Self::Proposal { .. }
            | Self::Tx { .. }
            | Self::StepResult { .. }
            | Self::Release { .. }
            | Self::Balances { .. }
            | Self::Condition { .. }
            | Self::Reading { .. }
            | Self::Metrics { .. }
            | Self::Load { .. }
            | Self::SecondaryQueryFailed { .. }
            | Self::LoadBlock { .. }
            | Self::LoadTxResult { .. }
            | Self::Followed { .. }
            | Self::Committed { .. }
            | Self::CommitsRechecked { .. }
            | Self::TxResults { .. }
            | Self::Uncommitted { .. }
            | Self::CommitsAwaited
            | Self::AuditAfterFailure
            | Self::Tick
            | Self::InfraError(_)
            | Self::Interrupted { .. }
            | Self::Stopped { .. }
            | Self::End => {}
        }
    }
}

/// The CPU time of a component's processes in a period in which one of its threads mostly waited for a CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuWait {
    /// How long the most delayed thread waited in the period.
    pub waited: Ms,
    /// The CPU time that all threads received in the period.
    pub used: Ms,
    /// The CPU time that all threads had received from the component's start until the period.
    pub used_before: Ms,
}

/// How a node answers for the heights below those that it serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PrunedAnswer {
    /// The node says that it has pruned them, in its status or in its answer.
    Declared,
    /// The node answers that it does not have them.
    #[default]
    NotFound,
    /// The node answers with this error of its own, as it would if its data were damaged.
    Error(String),
}

/// The total balances that a node reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BalancesResult {
    /// The node's answer. Amounts are in the smallest currency unit, as decimal strings because they can be very large.
    Known {
        /// The sum of all account balances.
        sum: String,
        /// The total supply according to the chain's own rules.
        supply: String,
    },
    /// The node has not returned the balances; the query is retried until it does.
    Unknown {
        /// The node's error message.
        reason: String,
    },
}

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Keys, genesis and home directories are being generated.
    Preparing,
    /// Processes are being started.
    Starting,
    /// The steps are running.
    Running,
    /// The last step has ended: the engine reverts the remaining faults, and the judge checks that the nodes recover.
    Settling,
    /// The engine reads the run's blocks, application states and transactions from every node, for comparison.
    Auditing,
    /// The nodes are being stopped and removed. From here on, only their logs and exit codes are judged.
    TearingDown,
}

/// A point in the start of a network on Kubernetes. Each is reached when it holds for all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Milestone {
    /// The API server responds, and trialnet has the permissions that it needs.
    ClusterConnected,
    /// The images that trialnet builds are on the cluster nodes.
    ImagesLoaded,
    /// A setup job has finished.
    JobFinished,
    /// The API server has accepted the network's objects.
    ObjectsApplied,
    /// The controllers have created the pods.
    PodsCreated,
    /// The PersistentVolumeClaims are bound.
    VolumesBound,
    /// The scheduler has assigned the pods to cluster nodes.
    PodsScheduled,
    /// The containers run, and trialnet is connected to their supervisors.
    ContainersStarted,
}

/// An event of a node's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeEvent {
    /// A process was started.
    Started {
        /// The name of the component that was started.
        component: String,
        /// The process ID.
        pid: u32,
        /// How many times the component has been started in this run, including this time.
        generation: u32,
        /// The version that the process runs.
        version: String,
    },
    /// A process exited.
    Exited {
        /// The name of the component that exited.
        component: String,
        /// The process ID.
        pid: u32,
        /// The `generation` of this process's `Started` event: 1 for the component's first process, 2 after a restart.
        generation: u32,
        /// The exit code, if the process exited on its own rather than by a signal.
        code: Option<i32>,
        /// The signal that terminated the process, if any.
        signal: Option<i32>,
        /// Whether trialnet terminated the process, for a step or for teardown.
        requested: bool,
        /// The last lines of the process's log, at most 20; empty if trialnet requested the exit.
        tail: Vec<String>,
        /// The log line that states why the process exited, if there is one; see [`crate::record::crash`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<String>,
    },
    /// A step has deleted, replaced or changed the node's data, so the node may start again from any height.
    Wiped,
    /// Trialnet corrupted a file of the stopped node. The node may then report a lower height, or fail to start.
    Damaged {
        /// The file's path, relative to the node's home volume.
        file: String,
        /// The byte offsets at which bits were flipped.
        offsets: Vec<u64>,
        /// The SHA-256 digest before the corruption, read independently of the injector.
        before: String,
        /// The digest after the corruption.
        after: String,
    },
}

/// A node's response to the status request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The node that responded.
    pub node: NodeName,
    /// When the request was sent; samples of a node are ordered by it.
    pub sent: Ms,
    /// How long the node took to respond.
    pub took: Ms,
    /// The latest height; 0 before the first block.
    pub height: u64,
    /// The highest finalized height; `None` if the chain does not report one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finalized: Option<u64>,
    /// The hash of the latest block, in upper-case hex; empty before the first block.
    pub hash: String,
    /// Whether the node reports that it is catching up.
    pub catching_up: bool,
    /// The software version that the node reports.
    pub version: String,
    /// The chain ID that the node reports.
    pub chain: String,
}

/// A block header that a node returned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The block's height.
    pub height: u64,
    /// The block hash, in upper-case hex.
    pub hash: String,
    /// The parent block's hash, in upper-case hex; empty at the first height.
    pub parent: String,
    /// The block's timestamp, in the chain's own format.
    pub time: String,
    /// Whether the block holds evidence of a validator's misbehavior.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_evidence: bool,
}

impl Header {
    /// Returns the block's timestamp as Unix time in milliseconds; `None` unless it is in the format of RFC 3339.
    #[must_use]
    pub fn unix_time(&self) -> Option<Ms> {
        let time = humantime::parse_rfc3339(&self.time).ok()?;
        Some(time.duration_since(std::time::UNIX_EPOCH).ok()?.into())
    }
}

/// The data that the observer requests from a node besides its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Query {
    /// Block headers.
    Headers,
    /// The application's state after a block.
    AppState,
    /// The node's peers.
    Peers,
    /// The validator set.
    Validators,
    /// The node's consensus round.
    Round,
}

/// The reason why a request to a node failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RpcFailure {
    /// The node refused the connection.
    Refused,
    /// The request timed out.
    Timeout,
    /// The connection broke.
    Broken,
    /// The response is invalid for the chain's RPC protocol.
    InvalidResponse,
    /// Trialnet's port-forward to the node is down; the node may be healthy.
    PortForward,
    /// Trialnet's port-forward to the node is slow to open or respond, as in a busy cluster; the node may be healthy.
    Opening,
    /// Trialnet could not build the request, verify the node's certificate, or start its command inside the node; the
    /// node may be healthy.
    NotSent,
}

impl RpcFailure {
    /// Returns whether the failure is trialnet's or the cluster's, so that it says nothing about the node.
    #[must_use]
    pub const fn is_infrastructure(self) -> bool {
        matches!(self, Self::PortForward | Self::Opening | Self::NotSent)
    }
}

/// The progress of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// The step is waiting for its `when` condition.
    Waiting,
    /// The step's action begins; an expectation's time window counts from here.
    Began,
    /// The step has ended. For `expect`, the judge determines the result.
    Ended,
    /// The step failed.
    Failed {
        /// The code of the finding that reports this failure, such as `run/when`.
        code: FindingCode,
        /// The class of the resulting finding, which is the verdict that this failure alone would give.
        class: crate::verdict::Class,
        /// What the step required, as text.
        expected: String,
        /// What happened instead, as text.
        observed: String,
        /// The timeout that has just expired while the step was waiting for the chain; `None` for any other failure.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeout: Option<Ms>,
    },
}

/// The progress of an upgrade proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProposalState {
    /// The proposal is on the chain and open for voting.
    Open,
    /// The proposal has passed: nodes whose binary does not support the upgrade halt at the upgrade height.
    Passed,
}

/// The states of a fault. It normally passes from `Planned` to `RevertVerified` in this order, with `ManualHeal` only
/// if a user heals it. The failure states `NoEffect`, `ExceededScope` and `RevertFailed` may occur at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultState {
    /// The fault is about to be injected, and its targets are known.
    Planned,
    /// The backend reported that it has injected the fault.
    Injected,
    /// A probe, which is independent of the backend's own report, confirmed the fault's effect.
    Verified,
    /// The fault is being healed manually, not by a step.
    ManualHeal,
    /// The backend reported that it has reverted the fault.
    Reverted,
    /// A probe confirmed that the effect is gone.
    RevertVerified,
    /// No probe confirmed the effect in time, or the effect disappeared early.
    NoEffect,
    /// The fault affected more nodes than requested; the record's targets are the unintended ones.
    ExceededScope,
    /// The fault could not be reverted.
    RevertFailed,
    /// A heal was requested for a fault that had already ended, so nothing was done.
    AlreadyEnded,
    /// A chaos fault was not injected, because it would have overlapped another fault, affected too many nodes or
    /// risked halting the chain.
    Skipped,
    /// The fault has ended for these targets, because their pod or container was replaced (`on_restart = "drop"`).
    Dropped,
}

/// The states of one node's upgrade, in the order in which they occur. The upgrade may fail at any point after `Begun`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeState {
    /// The node is about to be stopped.
    Begun,
    /// The node has been started with the new version.
    Replaced,
    /// The node responds and reports the expected version.
    Verified {
        /// The version string that the node reports.
        reported_version: String,
    },
    /// The node has executed the block at the height of an upgrade plan, and with it the plan's state migration.
    Migrated,
    /// The node was given a new genesis and reports that it uses it.
    Genesis {
        /// The genesis settings that the node reports, as text.
        reported_genesis: String,
    },
    /// The node has caught up, and the network has made progress.
    Gated {
        /// The height that a quorum had reached when the nodes that were upgraded together passed their health check.
        height: u64,
    },
    /// The upgrade failed.
    Failed {
        /// The code of the finding that reports this failure, such as `upgrade/version`.
        code: FindingCode,
        /// What the upgrade required, as text.
        expected: String,
        /// What happened instead, as text.
        observed: String,
        /// The timeout that has just expired while the upgrade was waiting for the node; `None` for any other failure.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeout: Option<Ms>,
    },
}

/// The progress of a voting power change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembershipState {
    /// The transaction or vote was submitted.
    Requested {
        /// The nodes that accepted the transaction or vote.
        through: Vec<NodeName>,
    },
    /// The chain's validator set reflects the change.
    InForce {
        /// The height of the validator set that shows the change.
        height: u64,
    },
}

/// What happened to a transaction that trialnet sent, such as a node accepting or rejecting it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TxEvent {
    /// A node accepted the transaction.
    Accepted {
        /// The node that accepted the transaction.
        node: NodeName,
        /// The transaction's hash, upper-case hex.
        hash: String,
    },
    /// A node rejected the transaction.
    Refused {
        /// The node that rejected the transaction.
        node: NodeName,
        /// The node's error message.
        reason: String,
    },
    /// A node reports the transaction as committed.
    Committed {
        /// The node that reports the commit.
        node: NodeName,
        /// The height of the block that includes the transaction.
        height: u64,
        /// The application's result code; 0 is success.
        code: u64,
    },
    /// The transaction is in a block, but its execution failed. A `load` step records its first failure if nothing has
    /// succeeded yet, and otherwise the third in a row.
    Failed {
        /// The height, the result code and the application's log.
        reason: String,
    },
    /// A node's lookups of the transaction have begun to fail, or work again.
    Lookup {
        /// The node that was asked.
        node: NodeName,
        /// The error; `None` if the node answers again.
        error: Option<String>,
    },
    /// A node that had reported the transaction as committed no longer has it.
    Lost {
        /// The node that lost the transaction.
        node: NodeName,
    },
}

/// The data that the judge still needs from one node, for the closing audit or before a step stops the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRequest {
    /// The node to read.
    pub node: NodeName,
    /// The kind of data: headers or application states.
    pub query: Query,
    /// The lowest height that the audit compares. A node that still serves it has pruned nothing.
    pub first: u64,
    /// The heights to read, in ascending order.
    pub heights: Vec<u64>,
}
