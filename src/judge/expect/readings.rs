//! The values that one expectation on a series or a response has got, and their statistic.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::bounds::is_within;
use trialnet_model::record::reading::{Increase, Predicate, Reading, text_of};
use trialnet_model::record::{NodeEvent, Record, RpcFailure};
use trialnet_model::series::{BuiltinSeries, Series, SeriesCondition, Statistic, Statistics, to_f64};
use trialnet_model::{Condition, Expect, Ms, NodeName, Window, abbreviate};

use crate::condition_state::ConditionState;
use crate::expect::window::Observation;
use crate::ledger::Subject;
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;

/// The readings of each node, or of the network.
#[derive(Clone, Debug, Default)]
pub(super) struct Readings(BTreeMap<Subject, Track>);

#[derive(Clone, Debug)]
struct Track {
    /// The latest reading. If it has a value, the statistic so far replaces that.
    reading: Reading,
    /// `None` if the latest request has failed.
    observation: Option<Observation>,
    increase: Increase,
    /// When the process that serves the metric has exited, until a later process has been scraped.
    exited: Option<Ms>,
    statistics: Statistics,
}

/// When a reading was taken, and how often its value occurred.
#[derive(Clone, Copy, Debug)]
pub(super) struct Occurrence {
    pub(super) sent: Ms,
    pub(super) received: Ms,
    pub(super) count: u64,
}

/// Returns the condition of `expect`, if it tests a statistic only at the end of its window.
pub(super) fn tested_at_end(expect: &Expect) -> Option<&SeriesCondition> {
    match (&expect.condition, expect.window) {
        (Condition::Series(condition), Window::For(_)) if condition.statistic != Statistic::Last => Some(condition),
        _ => None,
    }
}

/// Returns the test of a condition on a series or a response.
pub(super) fn predicate_of(condition: &Condition) -> Option<&Predicate> {
    match condition {
        Condition::Series(condition) => Some(&condition.test),
        Condition::Response(_, predicate) => Some(predicate),
        _ => None,
    }
}

impl Track {
    /// Adds a reading to the statistic, and returns the statistic as a reading.
    fn advance(&mut self, statistic: Statistic, reading: &Reading, occurrence: Occurrence) -> Reading {
        // A scrape from before the exit still has the counters of the old process.
        if self.exited.is_some_and(|exited| exited <= occurrence.sent) {
            self.exited = None;
            self.increase.reset_counters();
        }
        match (statistic, reading.value().and_then(to_f64)) {
            // This is exact, and accounts for counters that were reset.
            (Statistic::Increase, _) => self.increase.advance(reading),
            (Statistic::Last, _) | (_, None) => reading.clone(),
            (_, Some(value)) => {
                self.statistics.add(occurrence.sent, value, occurrence.count);
                Reading::Value(self.statistics.get(statistic).into())
            }
        }
    }
}

impl Readings {
    /// Adds a reading of `subject`, and tests the statistic so far.
    pub(super) fn add(&mut self, subject: Subject, expect: &Expect, raw: &Reading, occurrence: Occurrence) {
        let Some(predicate) = predicate_of(&expect.condition) else {
            return;
        };
        let statistic = match &expect.condition {
            Condition::Series(condition) => condition.statistic,
            _ => Statistic::Last,
        };
        let track = self.0.entry(subject).or_insert_with(|| Track {
            reading: raw.clone(),
            observation: None,
            increase: Increase::default(),
            exited: None,
            statistics: Statistics::new(&[statistic]),
        });
        track.reading = track.advance(statistic, raw, occurrence);
        if matches!(track.reading, Reading::Failed(..)) {
            track.observation = None;
            return;
        }
        let Occurrence { sent, received, .. } = occurrence;
        let truth = match track.reading.value() {
            Some(value) => test_value(expect, predicate, raw, value),
            None => ConditionState::NoValue,
        };
        track.observation = Some(Observation { sent, received, truth });
    }

    /// Notes the exit of a process that serves the metric of `expect`. The next value of a counter may exceed the last
    /// one, and would then hide the reset.
    pub(super) fn observe_exit(&mut self, view: &View, expect: &Expect, record: &Record) {
        if let Record::Node { node, event } = record
            && let NodeEvent::Exited { component, .. } = event
            && let Some(node) = view.nodes.id_of(node)
            && (view.nodes.is_service(node) || serves_metric(view, component, &expect.condition))
            && let Some(track) = self.0.get_mut(&Some(node))
        {
            track.exited = Some(view.run.now());
        }
    }

    /// Starts the statistic of `subject` anew with its next reading.
    pub(super) fn restart(&mut self, subject: Subject) {
        if let Some(track) = self.0.get_mut(&subject) {
            track.increase = Increase::default();
            track.statistics.clear();
        }
    }

    /// Returns the test of the latest reading. A statistic that is [`tested_at_end`] holds while it can still pass.
    pub(super) fn read(&self, subject: Subject) -> Option<Observation> {
        self.0.get(&subject)?.observation
    }

    /// Returns the statistic of `subject` so far; `None` without enough values.
    pub(super) fn value(&self, subject: Subject) -> Option<&Value> {
        self.0.get(&subject)?.reading.value().filter(|value| !value.is_null())
    }

    /// Like [`Self::read`], but the value must also be that of most of `nodes`.
    pub(super) fn read_same(&self, now: Ms, node: NodeId, nodes: &[NodeId]) -> Option<Observation> {
        let observation = self.read(Some(node))?;
        if observation.truth != ConditionState::Holds {
            return Some(observation);
        }
        let mut values = Vec::new();
        for &other in nodes {
            if let Some(track) = self.0.get(&Some(other))
                && track
                    .observation
                    .is_some_and(|latest| now.since(latest.received) <= MAX_GAP)
                && let Some(value) = track.reading.value()
            {
                values.push(value);
            }
        }
        // One value agrees with nothing but itself.
        if values.len() < 2 {
            return None;
        }
        let own = self.0[&Some(node)].reading.value();
        let equal = values.iter().filter(|value| Some(**value) == own).count();
        let truth = (2 * equal > values.len()).into();
        Some(Observation { truth, ..observation })
    }

    /// Returns how the last request to `node` has failed, if it has.
    pub(super) fn failure(&self, node: NodeId) -> Option<(RpcFailure, &str)> {
        match &self.0.get(&Some(node))?.reading {
            Reading::Failed(cause, detail) => Some((*cause, detail)),
            _ => None,
        }
    }

    /// Describes the latest reading or the statistic of `subject`.
    pub(super) fn describe(&self, condition: &Condition, subject: Subject) -> String {
        match (self.0.get(&subject).map(|track| &track.reading), condition) {
            (None, _) => "no value yet".to_owned(),
            (Some(Reading::Missing(reason) | Reading::Failed(_, reason)), _) => reason.clone(),
            (Some(_), Condition::Series(condition)) => match self.value(subject) {
                Some(value) => abbreviate(&condition.format_value(value)),
                None => "too few values".to_owned(),
            },
            (Some(reading), _) => abbreviate(&reading.value().map(text_of).unwrap_or_default()),
        }
    }

    /// Describes the readings of `nodes`. Nodes with the same reading are listed together.
    pub(super) fn describe_nodes(&self, view: &View, condition: &Condition, nodes: &[NodeId]) -> String {
        let mut groups: BTreeMap<String, Vec<NodeName>> = BTreeMap::new();
        for &node in nodes {
            let names = groups.entry(self.describe(condition, Some(node))).or_default();
            names.push(view.nodes[node].name().clone());
        }
        join_list(
            groups
                .into_iter()
                .map(|(text, names)| format!("{}: {text}", join_list(names))),
        )
    }
}

/// Tests the `value` of a response or of a statistic so far. `raw` is the last reading.
fn test_value(expect: &Expect, predicate: &Predicate, raw: &Reading, value: &Value) -> ConditionState {
    // Nodes return `null` or no text for data that they lack, which is no evidence that they agree.
    let needs_content = predicate.same && predicate.equals.is_none();
    if needs_content && (value.is_null() || *value == "") {
        return ConditionState::NoValue;
    }
    match (tested_at_end(expect), predicate.test(value)) {
        // A slope has no value after one reading.
        (Some(_), _) if value.is_null() => ConditionState::Holds,
        (_, None) => ConditionState::NoValue,
        // Until the end of the window, a statistic fails only if it can no longer pass.
        (Some(condition), Some(_)) => ConditionState::from(!is_lost(condition, raw, value)),
        (None, Some(holds)) => ConditionState::from(holds),
    }
}

/// Whether `condition` is about a metric that this component of a node serves.
fn serves_metric(view: &View, component: &str, condition: &Condition) -> bool {
    let Condition::Series(condition) = condition else {
        return false;
    };
    let Series::Metric(metric) = &condition.series else {
        return false;
    };
    let (port, _) = &metric.endpoint;
    let Some(definition) = view.run.plan().network.stored_definition() else {
        return true;
    };
    // A built-in chain adds the port of its metrics to the component that serves RPC requests.
    let server = [port.as_str(), "rpc"]
        .into_iter()
        .find_map(|port| (definition.components.iter()).find(|known| known.ports.contains_key(port)));
    server.is_none_or(|server| server.name == component)
}

/// Whether no later reading can bring a statistic with this `value` back within the bounds. `raw` is the last reading.
fn is_lost(condition: &SeriesCondition, raw: &Reading, value: &Value) -> bool {
    let is_counter = matches!(raw, Reading::Counters { .. })
        || matches!(condition.series, Series::Counter(_))
        || condition.builtin().is_some_and(BuiltinSeries::is_participation);
    let Some(value) = to_f64(value) else { return false };
    match condition.statistic {
        // These statistics can move in only one direction.
        Statistic::Max => !is_within(value, None, condition.upper_bound()),
        Statistic::Increase if is_counter => !is_within(value, None, condition.upper_bound()),
        Statistic::Min => !is_within(value, condition.lower_bound(), None),
        _ => false,
    }
}
