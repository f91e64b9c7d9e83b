//! The keys that all steps have, and those of `[chaos]`.

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_model::Ms;

use super::expect::PredicateKeys;
use super::read::{At, Input, Read};
use super::table::{Definitions, tables};
use super::value::{Named, NodeCount, Selectors};
use crate::diag::Problem;
use crate::fault_type::AnyFault;
use crate::step_type::AnyAction;

tables! {
    /// A step: exactly one action, plus optional common keys.
    Step "a step" {
        /// ID that other steps use to refer to this step. Default for faults: `step-N`.
        id: String,
        /// Display name of the step in the output and the reports.
        name: String,
        /// The network that the step acts on, in a scenario with `networks`. Optional for `wait`, `join` and a `run` on
        /// the host.
        network: String,
        /// A condition that must be met before the step starts.
        when: When,
        /// ID of a fault during which the expectation must be met, even if Kubernetes decides when it ends, as for a
        /// deleted pod. Otherwise the run is inconclusive. Only for a step that waits with `within`.
        during: String,
        /// Continues with the next step even if this one fails. Only for `expect`, `run`, `upgrade` and `rollback`
        /// steps.
        r#continue: bool,
        /// Code of a finding that must occur while this step runs, such as "upgrade/exited", on one of the step's nodes
        /// if it names any. The step then succeeds, and later steps must repair the nodes. Only for `expect`, `run`,
        /// `upgrade`, `rollback` and `wait` steps.
        fails_with: String,
        /// Starts the next step without waiting for this one. Only for `load`, `wait`, `restart`, `upgrade`, `apply`,
        /// `patch`, `run` and `expect` steps.
        background: bool,
        /// Codes that the quorum analysis does not report for this step, such as "quorum/undetermined". Allowing
        /// "quorum/contradiction" also makes the judge trust this step over its own quorum calculation. On a
        /// fault, "liveness/stall" lets the chain stall until the fault is reverted.
        allow: Vec<At<String>>,
        ..action: AnyAction,
        ..fault: AnyFault<false>,
    }

    /// Delays a step until a height, a time, a point in an upgrade, or an event.
    When "`when`" {
        /// Waits until a quorum of the validators has reached this block height.
        height: u64,
        /// Maximum time to wait. Default: `timeouts.start`, plus two block times for each block up to `height`.
        within: Ms,
        /// Delays the step by this duration.
        after: Ms,
        /// ID of a background `upgrade` to wait on. Requires `nodes_done`.
        progress_of: String,
        /// Number of nodes that must have been upgraded and have passed the upgrade's health check. Requires
        /// `progress_of`.
        nodes_done: u64,
        /// Waits until a node has logged a line that matches this regular expression, since the last step other than
        /// an expectation began.
        log: String,
        /// Waits until a metric of a node passes a test.
        metric: WhenMetric,
        /// If true, waits until a node reports that it is syncing, or is at least two blocks behind the quorum.
        catching_up: bool,
        /// Waits until the chain has made no block for this long.
        halted: Ms,
        /// Waits for this many calls of `fsync` or `fdatasync` by one node, and holds the last call until the step's
        /// fault is injected. The node runs on a FUSE file system.
        fsync: u64,
        /// The nodes on any of which the event of `log`, `metric`, `catching_up` or `fsync` may occur. Default: all.
        nodes: Selectors,
        /// If true, the step starts after `within` even if its event has not occurred. By default, it then fails.
        optional: bool,
    }

    /// A test of a metric that nodes serve at `/metrics` on their port `metrics`.
    WhenMetric "`when.metric`" {
        /// Name of the metric, including a suffix such as `_count`.
        name: String = required,
        /// Labels that a series must have, for example { step = "Commit" }.
        labels: Named<String>,
        ..predicate: PredicateKeys,
    }

    /// The faults are either generated from the seed for a `duration`, or listed in `schedule`. Times are relative to
    /// when the network is ready, and the run continues until the last fault ends. A generated fault waits for earlier
    /// ones to make room in `budget`. A fault that would still exceed it is skipped, and the reason is recorded.
    Chaos "`chaos`" {
        /// How long after the network is ready new faults may start.
        duration: Ms,
        /// Mean interval between the starts of faults, at least 50ms. The schedule has `duration` / `every` faults; a
        /// warning says if `budget` has no room for them. Default: the longest `for` plus `margin`.
        every: Ms,
        /// Minimum and maximum duration of each fault. Default: 6 and 10 block times, but at least ["2s", "3s"].
        r#for: Vec<At<Ms>>,
        /// The kinds of fault: a name, a list of names, or a table of weights such as { kill = 2, pause = 1 }. A kind
        /// is any fault that `schedule` accepts, or "one_way" for a one-way partition. Each occurs at least once if
        /// there are enough faults. Default: `kill`, `pause`, `stop`, `restart`, `isolate`, `partition` and `delay`.
        kinds: Kinds,
        /// Nodes that generated faults may target. Default: all nodes that start with the network.
        nodes: Selectors,
        /// How many nodes may have a fault at the same time: "f" (default) for as many as can fail without halting the
        /// chain, or a count such as 1. Even with a count, the faults may halt the chain only if `allow_halt = true`.
        budget: NodeCount,
        /// Allows the scheduled faults to halt the chain. `budget` must then be a node count.
        allow_halt: bool,
        /// Confirms that validators may double-sign. Required if `kinds` lists `twin`.
        unsafe_double_sign: bool,
        /// Minimum and maximum latency of a `delay`. Default: ["20ms", "200ms"].
        latency: Vec<At<Ms>>,
        /// Minimum and maximum percentage of packets that a `packet_loss` drops, from 1 to 90. Default: [5, 20].
        percent: Vec<At<u64>>,
        /// Time that targets get to catch up after a fault ends. When generating the schedule, trialnet counts them
        /// against `budget` for this long. Default: 3 block times, but at least 3s.
        margin: Ms,
        /// Timeout for a fault's targets to catch up after it ends. Default: `timeouts.settle`.
        recovery: Ms,
        /// An explicit schedule, used instead of generating one.
        schedule: Vec<At<Scheduled>>,
    }

    /// An entry of `chaos.schedule`: exactly one fault, which must end on its own and cannot use `pick = "leader"`.
    Scheduled "a scheduled fault" {
        /// Start time, relative to when the network is ready.
        at: Ms = required,
        /// ID of the fault. Default: `chaos-N`.
        id: String,
        ..fault: AnyFault<true>,
    }
}

/// The `kinds` of `[chaos]` with their weights. A kind in a list has the weight 1.
pub(crate) struct Kinds(pub(crate) Vec<(At<String>, At<u64>)>);

impl Read for Kinds {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        let names: Vec<At<String>> = match from.value {
            DeValue::Table(_) => return Named::read(from, out).map(|weights| Self(weights.0)),
            DeValue::Array(_) => Vec::read(from, out)?,
            DeValue::String(_) => vec![At::new(&from.at, String::read(from, out)?)],
            _ => return from.wrong_type("a list or a table", "write `kinds = [\"kill\", \"pause\"]`", out),
        };
        Some(Self(names.iter().map(|name| (name.clone(), name.with(1))).collect()))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        let name = String::schema(definitions);
        json!({ "anyOf": [name, { "type": "array", "items": name }, Named::<u64>::schema(definitions)] })
    }
}

impl Chaos {
    /// Returns the entry of `kinds` for the fault kind with this name.
    pub(crate) fn weight_of(&self, kind: &str) -> Option<&At<u64>> {
        let mut weights = self.kinds.as_ref()?.value.0.iter();
        weights.find(|(name, _)| name.value == kind).map(|(_, weight)| weight)
    }
}
