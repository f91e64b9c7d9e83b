//! The keys of `expect`.

use serde_json::Value;
use trialnet_model::Ms;
use trialnet_model::plan::ibc::PacketState;
use trialnet_model::record::load::Threshold;

use super::query::QueryKeys;
use super::table::tables;
use super::value::{Advances, Named, Selectors};

tables! {
    /// An expectation: exactly one condition that the network must meet.
    Expect "`expect`" {
        /// Checks the block height of specific nodes, or the height that a quorum of the validators has reached.
        height: Height,
        /// Expects the chain to commit a number of new blocks.
        progress: Progress,
        /// Expects a proof-of-stake chain to finalize new blocks, or not to.
        finality: ExpectFinality,
        /// Expects a fault to halt the chain.
        halt: Halt,
        /// Expects the targets of a fault to catch up with the chain after the fault ends.
        recovery: Recovery,
        /// Checks a statistic of anything that trialnet measures, such as the slope of each node's memory.
        series: ExpectSeries,
        /// Checks how many blocks each node is behind the height that a quorum has reached, and has yet to catch up. A
        /// short form of `series`.
        lag: ExpectNumber,
        /// Checks the number of peers. A short form of `series`.
        peers: ExpectNumber,
        /// Checks how many blocks each validator proposes during the step. A short form of `series`.
        proposed: ExpectNumber,
        /// Checks how many blocks each validator signs during the step. A short form of `series`.
        signed: ExpectNumber,
        /// Checks a percentile of the time between blocks. A short form of `series`.
        block_time: BlockTime,
        /// Checks the version that nodes report.
        version: ExpectVersion,
        /// Checks the validator set.
        validators: Validators,
        /// Checks for a line in the nodes' logs.
        log: Log,
        /// Checks a Prometheus metric of each node, or its increase. A short form of `series`.
        metric: ExpectMetric,
        /// Checks a value in each node's response to a request.
        rpc: ExpectRpc,
        /// Checks a field of a Kubernetes object in the run's namespace.
        resource: ExpectResource,
        /// Checks the number of process restarts that no step caused.
        restarts: ExpectNumber,
        /// The number of blocks that each node has abandoned in its deepest reorganization since the run began.
        reorg: ExpectNumber,
        /// The IBC packet of a transfer reaches a state.
        packet: ExpectPacket,
        /// Expects a transaction to be committed at the same height on every node.
        tx: ExpectTx,
        /// Checks how many of a load's transactions are committed per second. A short form of `series`.
        throughput: Throughput,
        /// Checks how long a load's transactions take to be committed. A short form of `series`.
        latency: Latency,
        /// Expects all balances to add up to the total supply, on every node.
        balances: Balances,
        /// Expects the chain to commit evidence that validators have double-signed.
        evidence: Evidence,
    }

    /// The keys that set when an expectation's condition must hold. Without any of them, it is checked once,
    /// except that a minimum `height`, or number of `proposed` or `signed` blocks, is awaited.
    WindowKeys "this expectation" {
        /// The expectation's condition must become true within this time.
        within: Ms,
        /// The expectation's condition must hold continuously for this duration.
        r#for: Ms,
        /// If true, the expectation fails if its condition holds at any time from this step to the end of the run.
        never: bool,
    }

    /// Checks the height of nodes or, without `nodes`, the quorum height (the height that a quorum has reached).
    Height "`height`" {
        /// Minimum height. Without other bounds or a window, the step waits for it.
        at_least: u64,
        /// Maximum height.
        at_most: u64,
        /// Exact height, for example of a halted chain.
        equals: u64,
        /// Nodes whose heights are checked. If omitted, the height that a quorum has reached is checked.
        nodes: Selectors,
        ..window: WindowKeys,
    }

    /// Expects the quorum height (the height that a quorum has reached) to grow by a number of blocks from the start of
    /// the step. If the step starts during a fault that the scenario ends, only blocks committed during it count.
    Progress "`progress`" {
        /// Number of new blocks that the chain must commit, at least 1.
        blocks: u64 = required,
        /// Time within which the chain must commit the blocks. Default: `timeouts.start`, plus two block times for
        /// each block.
        within: Ms,
        /// Nodes that must each gain the blocks, for example on both sides of a partition. If omitted, the height that
        /// a quorum has reached must grow.
        nodes: Selectors,
    }

    /// Checks whether nodes finalize blocks that are built after the step begins. Requires `consensus = "gasper"`, and
    /// either `advances`, or `stalls` with `for`.
    ExpectFinality "`finality`" {
        /// Number of new blocks that each node must finalize; `true` means 1.
        advances: Advances,
        /// If true, no node may finalize a new block.
        stalls: bool,
        /// Time within which finality must advance, at least three epochs. Default: as for `progress`, and at least
        /// 12 epochs.
        within: Ms,
        /// How long finality must stall, at least three epochs.
        r#for: Ms,
        /// Nodes to check. Default: for `advances`, all started nodes without an active fault; for `stalls`, all nodes.
        nodes: Selectors,
    }

    /// Expects no new blocks, starting one block time after the fault's injection was verified.
    Halt "`halt`" {
        /// ID of the fault or `validators` step that causes the halt. Default: the latest one.
        of: String,
        /// How long the chain must produce no blocks.
        r#for: Ms = required,
    }

    /// Expects all targets of a fault (for a partition, all nodes) to catch up.
    Recovery "`recovery`" {
        /// ID of the fault whose targets must recover. Default: the latest fault.
        of: String,
        /// Time within which the fault's targets must catch up with the chain. Default: `timeouts.start`.
        within: Ms,
    }

    /// Checks that a number is within bounds on each node.
    ExpectNumber "this expectation" {
        /// Minimum number (inclusive).
        at_least: u64,
        /// Maximum number (inclusive).
        at_most: u64,
        /// Exact number.
        equals: u64,
        /// Nodes to check. Default: all started nodes without an active fault.
        nodes: Selectors,
        ..window: WindowKeys,
    }

    /// Checks the version that nodes report.
    ExpectVersion "`version`" {
        /// The exact version string that the nodes must report.
        equals: String = required,
        /// Nodes to check. Default: all started nodes without an active fault.
        nodes: Selectors,
        ..window: WindowKeys,
    }

    /// Checks the validator set that nodes report.
    Validators "`validators`" {
        /// Expected number of validators.
        equals: u64,
        /// Expected voting power by node name.
        powers: Named<u64>,
        /// Nodes to query. Default: all started nodes without an active fault.
        nodes: Selectors,
        ..window: WindowKeys,
    }

    /// Checks whether a line appears in the nodes' logs. Requires one of `contains` and `matches`.
    Log "`log`" {
        /// Text that the line must contain.
        contains: String,
        /// Regular expression that must match a part of the line.
        matches: String,
        /// Nodes to check. Default: all started nodes without an active fault.
        nodes: Selectors,
        /// If true, one of the nodes is enough for `within`. By default, each of them must log the line.
        any: bool,
        /// The line must appear within this time. Default: `timeouts.start`.
        within: Ms,
        /// If true, the line must not appear anywhere in the logs, including the shutdown of the nodes.
        never: bool,
    }

    /// Checks a Prometheus metric of each node. The value is the sum of the series that have the name and the labels. A
    /// missing metric meets no condition.
    ExpectMetric "`metric`" {
        /// Name of the metric, including a suffix such as `_count`.
        name: String = required,
        /// If true, the bounds apply to the increase since the step began. Requires `within`, `for` or `never`.
        increase: bool,
        ..metric: MetricKeys,
        ..test: TestKeys,
    }

    /// The labels and the endpoint of a Prometheus metric.
    MetricKeys "this metric" {
        /// Labels that a series of the metric must have, for example { step = "Commit" }.
        labels: Named<String>,
        /// Name of the port that serves the metrics. Default: "metrics".
        port: String,
        /// HTTP path of the metrics. Default: "/metrics".
        path: String,
    }

    /// Checks a statistic of a series, over the values since the step began. A bound may have a unit, as in "700ms",
    /// "20MiB", "500m" (of a core) or, for a slope, "1MiB/s". With `for`, `last` must be within the bounds throughout,
    /// and any other statistic at the end.
    ExpectSeries "`series`" {
        /// Name of the series: "cpu", "memory", "data_size", "height", "lag", "peers", "round", "proposed" or "signed"
        /// of each node, "block_time" of the network, "throughput" or "latency" of a load, or a Prometheus metric.
        name: String = required,
        /// The statistic: "last", "min", "max", "mean", a percentile such as "p99", "increase", or "slope" (the change
        /// per time). Default: "max" for `block_time`, "p95" for `latency`, "mean" for `throughput`, "increase" for
        /// `proposed` and `signed`, and otherwise "last".
        of: String,
        /// For `throughput` and `latency`: ID of a `load` step that runs in the background. Default: the top-level
        /// `[load]`.
        load: String,
        ..metric: MetricKeys,
        ..test: TestKeys,
    }

    /// Checks the time between the blocks that the chain commits during the step.
    BlockTime "`block_time`" {
        /// The percentage of blocks that must meet the bound, from 1 to 100. A halt counts as one block. Default: 100.
        percentile: u64,
        /// Maximum time between two blocks.
        at_most: Ms = required,
        /// How long to measure; at least five block times.
        r#for: Ms = required,
    }

    /// Sends a request to each node, and checks a value in its response.
    ExpectRpc "`rpc`" {
        /// Expects each node to answer with an error that contains this text, such as "is not available", instead of a
        /// value. A template.
        fails: String,
        /// Sends the request through this Kubernetes Service, from a pod, instead of to each node: "NAME", or
        /// "NAME:PORT" with the name or number of the Service's port. A request without a response fails the test.
        service: String,
        ..query: QueryKeys,
        ..test: TestKeys,
    }

    /// Checks a field of a Kubernetes object, which is read every half second. A missing object or field meets no
    /// condition.
    ExpectResource "`resource`" {
        /// The object, as `KIND/NAME`, for example "statefulset/node". A template.
        object: String = required,
        /// The group with `deploy` whose cluster has the object. Default: the only such group, if there is exactly
        /// one; otherwise the primary cluster.
        group: String,
        /// JSON pointer to the field, for example "/status/readyReplicas". A template.
        pointer: String = required,
        ..predicate: PredicateKeys,
        ..window: WindowKeys,
    }

    /// The tests of a value. All given tests must hold.
    PredicateKeys "this expectation" {
        /// Expected value, of any type. A number also equals a string that contains it. Strings are templates.
        equals: Value,
        /// Minimum value (inclusive): a number, or a template that gives one.
        at_least: Value,
        /// Maximum value (inclusive): a number, or a template that gives one.
        at_most: Value,
        /// Regular expression that must match a part of the value. It is a template.
        matches: String,
    }

    /// The tests of a value that is read from each node.
    TestKeys "this expectation" {
        /// If true, the value must be equal on all checked nodes.
        same: bool,
        /// Nodes to check. Default: all started nodes without an active fault.
        nodes: Selectors,
        ..predicate: PredicateKeys,
        ..window: WindowKeys,
    }

    /// Expects a transaction to be committed at the same height on every node.
    ExpectTx "`expect.tx`" {
        /// ID of the `tx` step. Default: the latest one.
        of: String,
        /// Time within which the transaction must be committed. Default: `timeouts.start`.
        within: Ms,
    }

    /// The load that an expectation measures, and for how long.
    LoadKeys "this expectation" {
        /// ID of a `load` step that runs in the background. Default: the top-level `[load]`.
        of: String,
        /// How long to measure, such as "10s", from the start of this step; at least five block times.
        r#for: Ms = required,
    }

    /// Checks how many of a load's transactions are committed per second, on average.
    Throughput "`throughput`" {
        /// Minimum rate: transactions per second, or a percentage such as "80%" of the load's rate without faults
        /// before this step.
        at_least: Threshold<f64> = required,
        ..load: LoadKeys,
    }

    /// Checks how long a load's transactions take from the time at which they are due until their commit.
    Latency "`latency`" {
        /// The percentage of transactions that must meet the bound, from 1 to 100. Default: 95.
        percentile: u64,
        /// Maximum latency: a duration, or a percentage such as "300%" of the load's latency without faults before
        /// this step.
        at_most: Threshold<Ms> = required,
        ..load: LoadKeys,
    }

    /// Expects a block of this run to hold evidence that validators signed conflicting votes. On a Cosmos SDK chain,
    /// they must also be tombstoned.
    Evidence "`evidence`" {
        /// The validators that must each have evidence against them.
        against: Selectors = required,
        /// Timeout for the evidence to be committed. Default: `timeouts.start`.
        within: Ms,
    }

    /// Expects all balances at one block to add up to the total supply under the chain's rules, with the same total on
    /// every node.
    Balances "`balances`" {
        /// Timeout for the nodes to report their balances. A wrong total fails immediately. Default:
        /// `timeouts.start`.
        within: Ms,
    }
}

tables! {
    /// Follows the packet of a transfer on both networks.
    ExpectPacket "`packet`" {
        /// The ID of the `tx` step with the `transfer`. Default: the latest `tx` step.
        of: String,
        /// The state that the packet must reach. Default: "acknowledged".
        state: PacketState,
        /// The time limit. Default: `timeouts.start`.
        within: Ms,
    }
}

super::table::keywords!(impl PacketState);
