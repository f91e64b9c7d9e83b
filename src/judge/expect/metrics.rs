//! The conditions that compare one value of each node: a [`Metric`] reads the value, and a [`Predicate`] tests it.

use std::collections::BTreeMap;

use trialnet_model::record::Query;
use trialnet_model::{Bounds, Condition, Ms};

use crate::nodes::NodeTrack;
use crate::{Judge, join_list};

/// How long a step waits before it trusts a value that is polled only once a second, such as the peer count. Such a
/// value is recorded only when it changes, so no record shows that it was polled again.
pub(crate) const SLOW_READ: Ms = Ms(1500);

/// A per-node value that an expectation can test, such as the height or the peer count.
pub(crate) struct Metric {
    /// The finding code of a failed expectation on this metric, such as `expect/lag`.
    pub(crate) code: &'static str,
    /// The template of a finding's "expected" text, such as `{} peers`. `{}` stands for the required value.
    expected: &'static str,
    /// The template of a finding's "observed" text, such as `{} behind`. `{}` stands for the node's value.
    observed: &'static str,
    pub(crate) source: Source,
    /// Whether the value returns to normal when a fault is reverted. If so, an expectation on this metric that starts
    /// during a fault must be met before the revert.
    pub(crate) restored_by_revert: bool,
    /// Returns the node's latest value.
    read: for<'a> fn(&Judge, &'a NodeTrack) -> Option<Value<'a>>,
}

/// Where a metric's value comes from, which decides when the value counts as up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// The node's responses to status polls.
    Status,
    /// An RPC query that the observer sends once a second, and records only when the result changes.
    Query(Query),
    /// The starts and exits of the node's process, as reported by the backend.
    Process,
}

enum Value<'a> {
    Number(u64),
    Text(&'a str),
    /// A validator set, as (the height at which it was read, voting power by node name).
    Validators(&'a (u64, BTreeMap<String, u64>)),
}

enum Predicate<'a> {
    InRange(Bounds),
    /// The node reports this version, either by its name in the scenario or by its `reported_version`.
    IsVersion(&'a str),
    /// The validator set has this number of members (`None` for any number), and the named validators have these
    /// powers.
    HasValidators(Option<u64>, &'a BTreeMap<String, u64>),
}

const HEIGHT: Metric = Metric {
    code: "expect/height",
    expected: "height {}",
    observed: "{}",
    source: Source::Status,
    restored_by_revert: true,
    read: |_, node| node.height().map(Value::Number),
};

const LAG: Metric = Metric {
    code: "expect/lag",
    expected: "{} blocks behind",
    observed: "{} behind",
    source: Source::Status,
    restored_by_revert: true,
    read: |judge, node| Some(Value::Number(judge.lag(node.last.as_ref()?))),
};

const VERSION: Metric = Metric {
    code: "expect/version",
    expected: "version {}",
    observed: "{}",
    source: Source::Status,
    restored_by_revert: false,
    read: |_, node| Some(Value::Text(&node.last.as_ref()?.version)),
};

const PEERS: Metric = Metric {
    code: "expect/peers",
    expected: "{} peers",
    observed: "{} peers",
    source: Source::Query(Query::Peers),
    restored_by_revert: true,
    read: |_, node| node.peers.map(Value::Number),
};

const VALIDATORS: Metric = Metric {
    code: "expect/validators",
    expected: "{}",
    observed: "{}",
    source: Source::Query(Query::Validators),
    restored_by_revert: false,
    read: |_, node| node.validators.as_ref().map(Value::Validators),
};

const RESTARTS: Metric = Metric {
    code: "expect/restarts",
    expected: "{} restarts",
    observed: "{}",
    source: Source::Process,
    restored_by_revert: false,
    read: |_, node| Some(Value::Number(node.restarts)),
};

/// An expectation's condition, split into the value to read from each node and the test to apply to it.
pub(crate) struct Comparison<'a> {
    pub(crate) metric: &'static Metric,
    predicate: Predicate<'a>,
}

impl<'a> Comparison<'a> {
    /// Splits a condition into a metric and a predicate; `None` if it does not compare a value of each node.
    pub(crate) fn of(condition: &'a Condition) -> Option<Self> {
        let (metric, predicate) = match condition {
            Condition::Height(bounds) => (&HEIGHT, Predicate::InRange(*bounds)),
            Condition::Lag(bounds) => (&LAG, Predicate::InRange(*bounds)),
            Condition::Peers(bounds) => (&PEERS, Predicate::InRange(*bounds)),
            Condition::Restarts(bounds) => (&RESTARTS, Predicate::InRange(*bounds)),
            Condition::Version { is } => (&VERSION, Predicate::IsVersion(is)),
            Condition::Validators { count, powers } => (&VALIDATORS, Predicate::HasValidators(*count, powers)),
            Condition::Progress { .. }
            | Condition::Finality(_)
            | Condition::Halt { .. }
            | Condition::Recovery { .. }
            | Condition::Log(_)
            | Condition::Value(..)
            | Condition::Tx { .. }
            | Condition::Evidence { .. }
            | Condition::Load { .. }
            | Condition::Balances => return None,
        };
        Some(Self { metric, predicate })
    }

    /// Tests the node's value against the predicate. `None` if the node has not reported the value after the time
    /// `since`.
    pub(crate) fn holds(&self, judge: &Judge, node: &NodeTrack, since: Ms) -> Option<bool> {
        let responds = node.sample_since(since).is_some();
        let is_current = match self.metric.source {
            Source::Status => responds,
            // A validator set without voting power is not stored, so the stored one is out of date.
            Source::Query(Query::Validators) if node.zero_power.is_some() => false,
            Source::Query(_) => responds && judge.now >= since + SLOW_READ,
            Source::Process => node.was_polled_since(since),
        };
        let value = (self.metric.read)(judge, node).filter(|_| is_current)?;
        Some(match (&self.predicate, value) {
            (Predicate::InRange(bounds), Value::Number(number)) => in_bounds(*bounds, number),
            (Predicate::IsVersion(name), Value::Text(reported)) => {
                let version = judge.plan.versions.get(*name);
                let alias = version.and_then(|version| version.reported_version.as_deref());
                (alias.into_iter().chain([*name])).any(|expected| trialnet_model::Version::matches(reported, expected))
            }
            (Predicate::HasValidators(count, powers), Value::Validators((_, set))) => {
                let members = set.values().filter(|power| **power > 0).count() as u64;
                let equal = |(name, power): (&String, &u64)| set.get(name).unwrap_or(&0) == power;
                count.is_none_or(|count| count == members) && powers.iter().all(equal)
            }
            (Predicate::InRange(_) | Predicate::IsVersion(_) | Predicate::HasValidators(..), _) => false,
        })
    }

    /// Describes the expected value, for example `at least 3 peers`.
    pub(crate) fn describe(&self) -> String {
        let value = match self.predicate {
            Predicate::InRange(bounds) => bounds.to_string(),
            Predicate::IsVersion(name) => name.to_owned(),
            Predicate::HasValidators(count, powers) => {
                let count = count.map(|count| format!("{count} validators"));
                Vec::from_iter(count.into_iter().chain(describe_powers(powers))).join(", ")
            }
        };
        self.metric.expected.replace("{}", &value)
    }
}

impl Metric {
    /// Whether the value is unknown while the node does not respond.
    pub(crate) fn needs_rpc(&self) -> bool {
        self.source != Source::Process
    }

    /// Describes a node's latest value, for example `validator-0: 3 peers`.
    pub(crate) fn describe(&self, judge: &Judge, node: &NodeTrack) -> String {
        let value = match (self.read)(judge, node) {
            Some(Value::Validators((height, set))) => {
                return format!("{} at {height}: {}", node.name, join_list(describe_powers(set)));
            }
            Some(Value::Number(number)) => number.to_string(),
            Some(Value::Text(text)) => text.to_owned(),
            None => "unknown".to_owned(),
        };
        format!("{}: {}", node.name, self.observed.replace("{}", &value))
    }
}

pub(crate) fn in_bounds(bounds: Bounds, value: u64) -> bool {
    bounds.at_least.is_none_or(|least| value >= least) && bounds.at_most.is_none_or(|most| value <= most)
}

fn describe_powers(powers: &BTreeMap<String, u64>) -> impl Iterator<Item = String> {
    powers.iter().map(|(name, power)| format!("{name}={power}"))
}
