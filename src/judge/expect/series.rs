//! The parts of an expectation that depend on its built-in series: where the values come from, and when they are
//! current.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::reading::Reading;
use trialnet_model::record::{Query, Record};
use trialnet_model::series::{BuiltinSeries, Series, SeriesCondition, Statistic, to_f64};
use trialnet_model::{Condition, Expect, Ms};

use crate::condition_state::ConditionState;
use crate::expect::readings::{Occurrence, Readings};
use crate::expect::window::Observation;
use crate::view::View;
use crate::view::nodes::NodeId;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::series::{Owner, SeriesKind, seconds};

/// Returns the code of a failed expectation on a series.
pub(super) const fn finding_code(condition: &SeriesCondition) -> FindingCode {
    match &condition.series {
        Series::Metric(_) => FindingCode::ExpectMetric,
        Series::Counter(counter) => counter.code(),
        Series::Builtin(BuiltinSeries::Lag) => FindingCode::ExpectLag,
        Series::Builtin(BuiltinSeries::Peers) => FindingCode::ExpectPeers,
        Series::Builtin(_) => FindingCode::ExpectSeries,
    }
}

/// Passes the values of a built-in series to the [`Readings`] of one step.
#[derive(Clone, Debug)]
pub(super) struct SeriesFeed {
    series: BuiltinSeries,
    step: usize,
    /// For the block time: how long the step waited for its first block.
    first_wait: Ms,
}

impl SeriesFeed {
    pub(super) const fn new(series: BuiltinSeries, step: usize) -> Self {
        Self {
            series,
            step,
            first_wait: Ms(0),
        }
    }

    /// Adds the values that `record` has given the series, if they are from the time of the step.
    pub(super) fn observe(&mut self, view: &View, record: &Record, expect: &Expect, readings: &mut Readings) {
        if let Some(tested) = tested_over_run(expect) {
            self.add_statistics_of_run(view, expect, tested.statistic, readings);
            return;
        }
        let began = view.steps.began(&view.run, self.step);
        let received = view.run.now();
        // A block's participants are read only after the next block.
        // A period therefore cannot count its last block, and counts the one before its first towards a minimum.
        let is_minimum = super::readings::tested_at_end(expect).is_some_and(|tested| tested.upper_bound().is_none());
        let mut start_height = view.steps[self.step].start_height();
        if is_minimum && self.series.is_participation() {
            start_height = start_height.saturating_sub(1);
        }
        let is_old_block = matches!(record, Record::Participation { height, .. } if *height <= start_height);
        let is_first = matches!(record, Record::Step { step, .. } if *step == self.step) && received == began;
        if self.series.is_participation() && (is_first || is_old_block) {
            self.start_counts(view, expect, readings);
            return;
        }
        if is_old_block {
            return;
        }
        for point in view.new_points() {
            if point.series.kind != SeriesKind::Builtin(self.series) || point.at <= began {
                continue;
            }
            let Some(value) = point.value else { continue };
            let subject = match point.series.owner {
                Owner::Node(node) => Some(node),
                Owner::Network | Owner::Load(_) => None,
            };
            // The interval of the first block includes time before the step.
            if self.series == BuiltinSeries::BlockTime && seconds(point.at.since(began)) < value {
                self.first_wait = point.at.since(began);
                continue;
            }
            let occurrence = Occurrence {
                sent: point.at,
                received,
                count: point.count,
            };
            readings.add(subject, expect, &to_reading(value), occurrence);
        }
    }

    /// Adds the statistic of the run so far for each node that has just been measured, or that is down.
    fn add_statistics_of_run(&self, view: &View, expect: &Expect, statistic: Statistic, readings: &mut Readings) {
        let mut nodes = view.nodes.ids_where(|node| view.nodes[node].process().has_exited());
        for point in view.new_points() {
            if let Owner::Node(node) = point.series.owner
                && point.series.builtin() == Some(self.series)
                && point.value.is_some()
            {
                nodes.push(node);
            }
        }
        for node in nodes {
            if let Some(value) = view.series.statistic_of_run(self.series, node, statistic) {
                readings.restart(Some(node));
                readings.add(Some(node), expect, &to_reading(value), once_now(view));
            }
        }
    }

    /// Makes each node's current count of blocks its first value.
    fn start_counts(&self, view: &View, expect: &Expect, readings: &mut Readings) {
        *readings = Readings::default();
        for node in view.nodes.ids_where(|_| true) {
            if let Some(count) = view.participation.count(self.series, node) {
                readings.add(Some(node), expect, &Reading::Value(count.into()), once_now(view));
            }
        }
    }

    /// Returns the test of the latest value of `node`, if that value is still the node's current one.
    pub(super) fn read(
        &self,
        view: &View,
        condition: &SeriesCondition,
        node: NodeId,
        readings: &Readings,
    ) -> Option<Observation> {
        let observation = readings.read(Some(node))?;
        if self.series.is_participation() {
            return self.confirm_count(view, condition, readings.value(Some(node)), observation);
        }
        // The backend measures these, whether or not the node responds.
        if self.series.is_usage() {
            return Some(observation);
        }
        let track = &view.nodes[node];
        let is_invalid =
            self.series == BuiltinSeries::Peers && track.answers().invalid_responses().contains_key(&Query::Peers);
        if is_invalid || track.polls().rpc_failure().is_some() {
            return None;
        }
        Some(observation)
    }

    /// A count changes only with a block, so it is as fresh as the latest poll, provided that all blocks were read.
    fn confirm_count(
        &self,
        view: &View,
        condition: &SeriesCondition,
        count: Option<&serde_json::Value>,
        observation: Observation,
    ) -> Option<Observation> {
        let began = view.steps.began(&view.run, self.step);
        let participation = &view.participation;
        let is_complete =
            !participation.has_skipped_since(began) && participation.unread_above(&view.run, &view.chain).is_none();
        // Further blocks could only have raised the count.
        let count = count.and_then(to_f64);
        let is_certain = match condition.upper_bound() {
            Some(most) => count > Some(most),
            None => count >= condition.lower_bound(),
        };
        if !is_complete && !is_certain {
            return None;
        }
        let samples = view
            .nodes
            .chain_nodes()
            .iter()
            .filter_map(|node| node.sample_since(began));
        let latest = samples.max_by_key(|sample| sample.sent)?;
        Some(Observation::of_sample(
            latest,
            observation.truth == ConditionState::Holds,
        ))
    }

    /// For the block time, adds the longest wait for a block that is only partly in the step, if it exceeds the
    /// statistic so far. The maximum would otherwise miss a halt.
    pub(super) fn add_unfinished_interval(&self, view: &View, expect: &Expect, readings: &mut Readings) {
        if self.series != BuiltinSeries::BlockTime {
            return;
        }
        let began = view.steps.began(&view.run, self.step);
        let first_wait = self.first_wait.since(view.run.plan().poll_interval());
        let longest = seconds(view.series.block_times.longest_unfinished(view, began).max(first_wait));
        let upper_bound = super::readings::tested_at_end(expect).and_then(SeriesCondition::upper_bound);
        // The wait is only a lower bound, so alone it proves nothing but a violation of an upper bound.
        let known = readings.value(None).and_then(to_f64).or(upper_bound);
        if known.is_some_and(|known| longest > known) {
            readings.add(None, expect, &to_reading(longest), once_now(view));
        }
    }
}

/// Returns the condition of `expect`, if its statistic covers the run so far.
fn tested_over_run(expect: &Expect) -> Option<&SeriesCondition> {
    match &expect.condition {
        Condition::Series(tested) if tested.covers_run(expect.window) => Some(tested),
        _ => None,
    }
}

/// Returns the length of a gap in the values of `node` that may hide a violation of a statistic of the run so far.
pub(super) fn find_gap_in_run(view: &View, expect: &Expect, node: NodeId) -> Option<Ms> {
    let gap = view.series.longest_gap(tested_over_run(expect)?.builtin()?, node);
    (gap > MAX_GAP).then_some(gap)
}

/// Returns a value as a reading. A whole number has no decimal point.
fn to_reading(value: f64) -> Reading {
    Reading::Value(value.to_string().into())
}

fn once_now(view: &View) -> Occurrence {
    Occurrence {
        sent: view.run.now(),
        received: view.run.now(),
        count: 1,
    }
}
