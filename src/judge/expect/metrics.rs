//! The conditions that compare one value of each node: a [`Metric`] reads the value, and a [`Test`] tests it.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Query;
use trialnet_model::record::reading::{Predicate, text_of};
use trialnet_model::{Bounds, Condition, Ms, NodeName};

use crate::expect::window::Observation;
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::answers::ReportedValidators;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::nodes::{NodeId, NodeTrack};

/// A per-node value that an expectation can test, such as the height or the version.
pub(crate) struct Metric {
    /// The finding code of a failed expectation on this metric, such as `expect/height`.
    pub(crate) code: FindingCode,
    /// The template of a finding's "expected" text, such as `{} restarts`. `{}` stands for the required value.
    expected: &'static str,
    /// The template of a finding's "observed" text, such as `depth {}`. `{}` stands for the node's value.
    observed: &'static str,
    pub(crate) origin: Origin,
    /// Returns the node's latest value.
    read: for<'a> fn(&View, &'a NodeTrack) -> Option<Value<'a>>,
}

/// Where a metric's value comes from, which decides when the value counts as up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The node's responses to status polls.
    Status,
    /// An RPC query that the observer sends once a second.
    Query(Query),
    /// The node's newest blocks, which the observer reads after each status poll.
    Branch,
    /// The starts and exits of the node's process, as reported by the backend.
    Process,
}

enum Value<'a> {
    Number(u64),
    /// A number that was not observed exactly, with its least and greatest possible value.
    Between(u64, u64),
    Text(&'a str),
    Validators(&'a ReportedValidators),
}

enum Test<'a> {
    InRange(Bounds),
    /// The node's version passes this test. `equals` is a name in the scenario, or a `reported_version`.
    IsVersion(&'a Predicate),
    /// The validator set has this number of members (`None` for any number), and the named validators have these
    /// powers.
    HasValidators(Option<Bounds>, &'a BTreeMap<NodeName, u64>),
}

const HEIGHT: Metric = Metric {
    code: FindingCode::ExpectHeight,
    expected: "height {}",
    observed: "{}",
    origin: Origin::Status,
    read: |_, node| node.height().map(Value::Number),
};

const VERSION: Metric = Metric {
    code: FindingCode::ExpectVersion,
    expected: "version {}",
    observed: "{}",
    origin: Origin::Status,
    read: |_, node| match node.polls().last()?.version.as_str() {
        "" => None,
        version => Some(Value::Text(version)),
    },
};

const VALIDATORS: Metric = Metric {
    code: FindingCode::ExpectValidators,
    expected: "{}",
    observed: "{}",
    origin: Origin::Query(Query::Validators),
    read: |_, node| node.answers().validators().map(Value::Validators),
};

const REORG: Metric = Metric {
    code: FindingCode::ExpectReorg,
    expected: "a deepest reorg of {} blocks",
    observed: "depth {}",
    origin: Origin::Branch,
    read: |view, node| {
        let seen = view.branches.deepest_reorg(node.id());
        // A reorg between two reads of the node's branch may have been deeper.
        let unseen = view.branches.unseen_depth(&view.run, node.id());
        if unseen > seen {
            return Some(Value::Between(seen, unseen));
        }
        Some(Value::Number(seen))
    },
};

const RESTARTS: Metric = Metric {
    code: FindingCode::ExpectRestarts,
    expected: "{} restarts",
    observed: "{}",
    origin: Origin::Process,
    read: |_, node| Some(Value::Number(node.process().restarts())),
};

/// An expectation's condition, split into the value to read from each node and the test to apply to it.
pub(crate) struct Comparison<'a> {
    pub(crate) metric: &'static Metric,
    test: Test<'a>,
}

impl<'a> Comparison<'a> {
    /// Splits a condition into a metric and a test; `None` if it does not compare a value of each node.
    pub(crate) fn of(condition: &'a Condition) -> Option<Self> {
        let (metric, test) = match condition {
            Condition::Height(bounds) => (&HEIGHT, Test::InRange(*bounds)),
            Condition::Restarts(bounds) => (&RESTARTS, Test::InRange(*bounds)),
            Condition::Reorg(bounds) => (&REORG, Test::InRange(*bounds)),
            Condition::Version(test) => (&VERSION, Test::IsVersion(test)),
            Condition::Validators { count, powers } => (&VALIDATORS, Test::HasValidators(*count, powers)),
            Condition::Progress { .. }
            | Condition::Finality(_)
            | Condition::Halt { .. }
            | Condition::Recovery { .. }
            | Condition::Log(_)
            | Condition::Series(_)
            | Condition::Response(..)
            | Condition::ServiceResponse(..)
            | Condition::Tx { .. }
            | Condition::Evidence { .. }
            | Condition::Load { .. }
            | Condition::Packet { .. }
            | Condition::Balances => return None,
        };
        Some(Self { metric, test })
    }

    /// Tests the node's value against the test. `None` if the node has not reported the value after the time
    /// `since`, or not exactly enough. `checked` are all nodes of the expectation.
    pub(crate) fn read(&self, view: &View, node: NodeId, checked: &[NodeId], since: Ms) -> Option<Observation> {
        let node = &view.nodes[node];
        let (sent, received) = self.metric.origin.last_reading(view, node, since)?;
        if sent <= since {
            return None;
        }
        let value = (self.metric.read)(view, node)?;
        let holds = match (&self.test, value) {
            (Test::InRange(bounds), Value::Number(number)) => bounds.contains(number),
            (Test::InRange(bounds), Value::Between(least, most)) => bounds.contains_uncertain(least, most)?,
            (Test::IsVersion(test), Value::Text(reported)) => {
                let rest = Predicate {
                    equals: None,
                    ..(*test).clone()
                };
                (test.equals.as_ref()).is_none_or(|name| runs_version(view, node, reported, &text_of(name)))
                    && rest.test(&reported.into())?
                    && (!test.same || is_version_of_most(view, reported, checked, since)?)
            }
            (Test::HasValidators(count, powers), Value::Validators(set)) => {
                let members = set.powers.values().filter(|power| **power > 0).count() as u64;
                count.is_none_or(|count| count.contains(members))
                    && powers.iter().all(|(name, power)| set.power_of(name) == *power)
            }
            (Test::InRange(_) | Test::IsVersion(_) | Test::HasValidators(..), _) => false,
        };
        Some(Observation {
            sent,
            received,
            truth: holds.into(),
        })
    }

    /// Describes the expected value, for example `at most 3 restarts`.
    pub(crate) fn describe(&self) -> String {
        let value = match self.test {
            Test::InRange(bounds) => bounds.to_string(),
            Test::IsVersion(test) => test.only_text().map_or_else(|| test.to_string(), str::to_owned),
            Test::HasValidators(count, powers) => {
                let count = count.map(|count| format!("{} validators", count.to_short_string()));
                count
                    .into_iter()
                    .chain(describe_powers(powers))
                    .collect::<Vec<_>>()
                    .join(", ")
            }
        };
        self.metric.expected.replace("{}", &value)
    }
}

impl Origin {
    /// Returns when the latest value of `node` was requested, and when it was received; `None` if it is out of date.
    /// Status polls from before `since` do not count.
    fn last_reading(self, view: &View, node: &NodeTrack, since: Ms) -> Option<(Ms, Ms)> {
        match self {
            Self::Branch if let Some(followed) = view.branches.unread_since(node.id()) => Some((followed, followed)),
            Self::Status | Self::Branch => {
                let sample = node.sample_since(since)?;
                Some((sample.sent, sample.sent + sample.took))
            }
            // A validator set without voting power is not stored, so the stored one is out of date.
            Self::Query(Query::Validators) if node.answers().zero_power() => None,
            Self::Query(query) => {
                if node.polls().rpc_failure().is_some() || node.answers().invalid_responses().contains_key(&query) {
                    return None;
                }
                node.answers().answered().get(&query).copied()
            }
            // Process events arrive as long as the node is polled. A poll that times out is recorded late.
            Self::Process => {
                let sent = node.polls().last_polled()?;
                Some((sent, view.run.now().min(sent + MAX_GAP)))
            }
        }
    }
}

impl Metric {
    /// Describes a node's latest value, for example `validator-0: depth 3`.
    pub(crate) fn describe(&self, view: &View, node_id: NodeId) -> String {
        let node = &view.nodes[node_id];
        if let Origin::Query(query) = self.origin
            && let Some(detail) = node.answers().invalid_responses().get(&query)
        {
            return format!("invalid response from {}: {detail}", node.name());
        }
        let value = match (self.read)(view, node) {
            Some(Value::Validators(ReportedValidators { height, powers, .. })) => {
                return format!("{} at {height}: {}", node.name(), join_list(describe_powers(powers)));
            }
            Some(Value::Number(number)) => number.to_string(),
            Some(Value::Between(least, most)) => format!("{least} to {most}"),
            Some(Value::Text(text)) => text.to_owned(),
            None => "unknown".to_owned(),
        };
        format!("{}: {}", node.name(), self.observed.replace("{}", &value))
    }
}

fn describe_powers(powers: &BTreeMap<impl std::fmt::Display, u64>) -> impl Iterator<Item = String> {
    powers.iter().map(|(name, power)| format!("{name}={power}"))
}

/// Returns whether most of `nodes` have reported this version after the time `since`; `None` if fewer than two have
/// reported any.
fn is_version_of_most(view: &View, version: &str, nodes: &[NodeId], since: Ms) -> Option<bool> {
    let samples = nodes.iter().filter_map(|node| view.nodes[*node].sample_since(since));
    let reported: Vec<&str> = samples.map(|sample| sample.version.as_str()).collect();
    let equal = reported.iter().filter(|other| **other == version).count();
    (reported.len() >= 2).then_some(2 * equal > reported.len())
}

/// Returns whether a `node` that has `reported` a version string runs the version `name`, which may be such a string.
fn runs_version(view: &View, node: &NodeTrack, reported: &str, name: &str) -> bool {
    let Some(own) = view.run.reported_version(name) else {
        return trialnet_model::Version::matches(reported, name);
    };
    // Two releases can report the same string. Only their upgrade tells them apart.
    if node.version() != name && view.run.reported_version(node.version()) == Some(own) {
        let program = |name| {
            view.run
                .plan()
                .versions
                .get(name)
                .map(trialnet_model::Version::executable)
        };
        if program(name) != program(node.version()) {
            return false;
        }
    }
    [own, name]
        .iter()
        .any(|expected| trialnet_model::Version::matches(reported, expected))
}
