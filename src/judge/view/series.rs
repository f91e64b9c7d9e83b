//! Derives the values of every series from the records, and keeps their statistics.
//!
//! The values themselves are not kept, so that a long run needs no more memory than a short one. An expectation and the
//! HTML report take those of each record from [`View::new_points`].

mod block_times;
mod reports;

use std::collections::BTreeMap;

use trialnet_model::record::load::Latencies;
use trialnet_model::record::{Phase, Record};
use trialnet_model::series::{BuiltinSeries, Statistic, Statistics};
use trialnet_model::{Ms, NodeName, StepId};

use self::block_times::{BlockTimes, Intervals};
use crate::view::View;
use crate::view::nodes::{NodeId, NodeTrack};
use crate::view::participation::key_holders;

/// Identifies one series of one node, of one load or of the network. [`View::describe_series`] has its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesId {
    pub(crate) kind: SeriesKind,
    pub(crate) owner: Owner,
}

impl SeriesId {
    const fn of_node(series: BuiltinSeries, node: NodeId) -> Self {
        Self {
            kind: SeriesKind::Builtin(series),
            owner: Owner::Node(node),
        }
    }

    /// Returns the series, unless it is a metric.
    #[must_use]
    pub const fn builtin(self) -> Option<BuiltinSeries> {
        match self.kind {
            SeriesKind::Builtin(series) => Some(series),
            SeriesKind::Metric(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SeriesKind {
    Builtin(BuiltinSeries),
    /// The metric with this index in [`Plan::metrics`](trialnet_model::Plan::metrics).
    Metric(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Network,
    Node(NodeId),
    /// The load of the step with this index.
    Load(usize),
}

/// One value of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// The series that has the value.
    pub series: SeriesId,
    /// When the value was requested or occurred, counted from the start of the run.
    pub at: Ms,
    /// The value in the series' unit; `None` if the series has none from this time on, as for a node that is down.
    pub value: Option<f64>,
    /// How often the value occurred, such as the number of transactions with one latency.
    pub count: u64,
}

/// The latest values and the statistics of all series.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeriesTracks {
    /// The values that the latest record has added.
    new_points: Vec<Point>,
    /// The statistics since the network became ready.
    statistics: BTreeMap<SeriesId, Statistics>,
    /// How completely each node's usage has been measured since the network became ready.
    coverage: BTreeMap<SeriesId, Coverage>,
    pub(crate) block_times: BlockTimes,
}

#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    /// The time of the latest value.
    latest: Ms,
    /// The longest time for which the node has run without a value.
    longest_gap: Ms,
}

impl SeriesTracks {
    /// Replaces the new values with those of `record`, which the other parts of `view` have applied.
    pub(super) fn apply(&mut self, view: &View, record: &Record) {
        self.new_points.clear();
        match record {
            Record::Phase(Phase::TearingDown) => self.add_final_stall(view),
            _ if view.run.closed().is_some() => return,
            _ => self.add_points(view, record),
        }
        if *record == Record::Ready {
            self.restart_statistics(view.run.now());
        }
        for point in &self.new_points {
            let Some(value) = point.value else { continue };
            let needed = match point.series.kind {
                SeriesKind::Builtin(series) => series.reported_statistics(),
                SeriesKind::Metric(_) => &[],
            };
            let statistics = self.statistics.entry(point.series);
            statistics
                .or_insert_with(|| Statistics::new(needed))
                .add(point.at, value, point.count);
        }
    }

    /// Adds the wait for a block that never came, if no block has taken longer.
    fn add_final_stall(&mut self, view: &View) {
        let series = SeriesId {
            kind: SeriesKind::Builtin(BuiltinSeries::BlockTime),
            owner: Owner::Network,
        };
        let longest = self.statistics.get(&series).and_then(|known| known.get(Statistic::Max));
        let stall = seconds(self.block_times.longest_unfinished(view, Ms(0)));
        if stall > longest.unwrap_or(seconds(view.run.plan().network.block_time)) {
            self.push(BuiltinSeries::BlockTime, Owner::Network, view.run.now(), stall, 1);
        }
    }

    /// Forgets the network's start, except for each node's latest peer count, which may not be recorded again.
    fn restart_statistics(&mut self, now: Ms) {
        self.statistics
            .retain(|series, _| series.kind == SeriesKind::Builtin(BuiltinSeries::Peers));
        for statistics in self.statistics.values_mut() {
            if let Some(last) = std::mem::take(statistics).get(Statistic::Last) {
                statistics.add(now, last, 1);
            }
        }
    }

    fn add_points(&mut self, view: &View, record: &Record) {
        let now = view.run.now();
        for Intervals { end, length, count } in self.block_times.apply(view, record) {
            self.push(BuiltinSeries::BlockTime, Owner::Network, end, seconds(length), count);
        }
        if let Some((node, sample)) = view.new_sample() {
            self.push_count(BuiltinSeries::Height, node, sample.sent, sample.height);
            self.push_count(BuiltinSeries::Lag, node, sample.sent, view.chain.lag(&view.run, sample));
        }
        match record {
            Record::Peers { node, sent, count, .. } if let Some(node) = view.nodes.id_of(node) => {
                self.push_count(BuiltinSeries::Peers, node, *sent, *count);
            }
            Record::Round { node, sent, round } if let Some(node) = view.nodes.id_of(node) => {
                self.push_count(BuiltinSeries::Round, node, *sent, *round);
            }
            Record::RpcFailure { node, sent, .. } if let Some(node) = view.nodes.id_of(node) => {
                for series in [BuiltinSeries::Height, BuiltinSeries::Lag, BuiltinSeries::Round] {
                    self.push_optional(SeriesKind::Builtin(series), node, *sent, None);
                }
            }
            Record::Usage { series, took, values } => self.add_usage(view, *series, now.since(*took), values),
            Record::Metrics { node, values } if let Some(node) = view.nodes.id_of(node) => {
                for (index, value) in values.iter().enumerate() {
                    self.push_optional(SeriesKind::Metric(index), node, now, *value);
                }
            }
            Record::Participation {
                height,
                proposer,
                round,
                signers,
            } => {
                self.add_participation(view);
                // A poll once per second would miss a short round.
                if let Some(round) = round
                    && *height > view.run.ready_height()
                {
                    for node in key_holders(&view.nodes, signers).chain(key_holders(&view.nodes, proposer.as_slice())) {
                        self.push_count(BuiltinSeries::Round, node, now, *round);
                    }
                }
            }
            Record::LoadBlock { id, age, latencies, .. } => self.add_load_block(view, id, now.since(*age), latencies),
            _ => {}
        }
    }

    fn add_usage(&mut self, view: &View, series: BuiltinSeries, at: Ms, values: &BTreeMap<NodeName, f64>) {
        let kind = SeriesKind::Builtin(series);
        for node in view.nodes.iter() {
            let value = values.get(node.name()).copied();
            self.push_optional(kind, node.id(), at, value);
            if value.is_some()
                && let Some(ready) = view.run.ready()
            {
                let coverage = self.coverage.entry(SeriesId::of_node(series, node.id())).or_default();
                let since = coverage.latest.max(ready).max(node.process().started_at());
                coverage.longest_gap = coverage.longest_gap.max(at.since(since));
                coverage.latest = at;
            }
        }
    }

    /// Returns a statistic of all values of `node` since the network became ready.
    pub(crate) fn statistic_of_run(&self, series: BuiltinSeries, node: NodeId, statistic: Statistic) -> Option<f64> {
        self.statistics.get(&SeriesId::of_node(series, node))?.get(statistic)
    }

    /// Returns whether a series of the usage of `node` has had a value since the network became ready.
    pub(crate) fn has_values(&self, series: BuiltinSeries, node: NodeId) -> bool {
        self.coverage.contains_key(&SeriesId::of_node(series, node))
    }

    /// Returns the longest time for which `node` has run without a value of a series of its usage.
    pub(crate) fn longest_gap(&self, series: BuiltinSeries, node: NodeId) -> Ms {
        let coverage = self.coverage.get(&SeriesId::of_node(series, node));
        coverage.map_or_default(|coverage| coverage.longest_gap)
    }

    /// Adds the totals of every node that is a validator, or was one.
    fn add_participation(&mut self, view: &View) {
        for series in [BuiltinSeries::Proposed, BuiltinSeries::Signed] {
            for node in view.nodes.chain_nodes().iter().map(NodeTrack::id) {
                let is_validator = view.chain.power(&view.nodes, node) > 0;
                if let Some(count) = view.participation.count(series, node)
                    && (is_validator || count > 0)
                {
                    self.push_count(series, node, view.run.now(), count);
                }
            }
        }
    }

    fn add_load_block(&mut self, view: &View, id: &StepId, at: Ms, latencies: &Latencies) {
        let Some(step) = view.run.load_step(id) else {
            return;
        };
        let previous = view.steps[step].load().previous_block_time();
        let interval = at.since(previous.unwrap_or(view.steps.began(&view.run, step)));
        // Blocks that were first observed together have no interval.
        if interval * 2 >= view.run.plan().poll_interval() {
            let rate = latencies.count() as f64 / seconds(interval);
            self.push(BuiltinSeries::Throughput, Owner::Load(step), at, rate, 1);
        }
        for (latency, count) in latencies.iter() {
            self.push(BuiltinSeries::Latency, Owner::Load(step), at, seconds(latency), count);
        }
    }

    fn push_count(&mut self, series: BuiltinSeries, node: NodeId, at: Ms, value: u64) {
        self.push(series, Owner::Node(node), at, value as f64, 1);
    }

    fn push(&mut self, series: BuiltinSeries, owner: Owner, at: Ms, value: f64, count: u64) {
        let kind = SeriesKind::Builtin(series);
        self.new_points.push(Point {
            series: SeriesId { kind, owner },
            at,
            value: Some(value),
            count,
        });
    }

    fn push_optional(&mut self, kind: SeriesKind, node: NodeId, at: Ms, value: Option<f64>) {
        let owner = Owner::Node(node);
        self.new_points.push(Point {
            series: SeriesId { kind, owner },
            at,
            value,
            count: 1,
        });
    }
}

impl View {
    /// Returns the values that the latest record has added to any series.
    #[must_use]
    pub fn new_points(&self) -> &[Point] {
        &self.series.new_points
    }
}

pub(crate) fn seconds(time: Ms) -> f64 {
    time.0 as f64 / 1000.0
}
