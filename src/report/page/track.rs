//! The HTML report's data about one node.

use std::collections::BTreeMap;

use serde::Serialize;
use trialnet_logs::crash;
use trialnet_model::histogram::Histogram;
use trialnet_model::record::{NodeEvent, RpcFailure, Sample};
use trialnet_model::{Node, NodeName, Role};

use super::series::{GAP, downsample, flatten_curve, merge_to_limit, push_change, shifted};
use crate::describe::describe_exit;
use crate::millis::{ms, safe_integer};

/// The data about one node that the HTML report's script draws.
#[derive(Debug, Serialize)]
pub(super) struct NodeData {
    name: NodeName,
    role: Role,
    version: String,
    /// The parts of the height curve between gaps in observation, each as `[time, height, time, height, …]`.
    heights: Vec<Vec<i64>>,
    /// The finalized height, in the same form as `heights`; empty if the node reports none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    finalized: Vec<Vec<i64>>,
    /// Reorganizations, as (time, lowest replaced height, depth, count). `count` exceeds 1 if nearby ones were merged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reorgs: Vec<Reorg>,
    /// RPC latency in milliseconds: median, p99 and maximum.
    latency: Option<[u32; 3]>,
    responses: u64,
    /// Peer count: last, minimum and maximum.
    peers: Option<[u64; 3]>,
    /// The voting power that the node reported for itself, as (time of the change, power).
    powers: Vec<(i64, u64)>,
    /// The software version that the node reported, as (time of the change, version).
    versions: Vec<(i64, String)>,
    /// Periods of failed polls, as (from, to, cause, count). `count` exceeds 1 if several periods were merged into one.
    failures: Vec<FailureSpan>,
    /// Starts, exits and data changes, as (time, description, count). `count` exceeds 1 if nearby events were merged.
    events: Vec<ProcessEvent>,
    restarts: u64,
}

pub(super) type FailureSpan = (i64, i64, RpcFailure, u32);
type ProcessEvent = (i64, String, u32);
type Reorg = (i64, i64, i64, u32);

/// The heights, latencies, RPC failures and process events of one node, collected for the HTML report.
#[derive(Debug, Default)]
pub(super) struct Track {
    segments: Vec<Segment>,
    finalized: Vec<Segment>,
    reorgs: Vec<Reorg>,
    /// When the node's last successful poll was sent, in milliseconds from the start of the run.
    last_sample: Option<i64>,
    /// The durations of the successful polls, in milliseconds.
    latencies: Histogram<u32>,
    peers: Option<[u64; 3]>,
    pub(super) powers: Vec<(i64, u64)>,
    versions: Vec<(i64, String)>,
    failures: Vec<FailureSpan>,
    events: Vec<ProcessEvent>,
    /// How many times each of the node's components (processes) was started, by component name.
    starts: BTreeMap<String, u64>,
}

/// A part of a node's height curve during which the node was observed without interruption.
#[derive(Debug, Default)]
pub(super) struct Segment {
    points: Vec<(i64, u64)>,
    /// The number of points after the last downsampling.
    downsampled_len: usize,
}

impl Track {
    /// Adds the height from a successful poll to the node's height curve. The curve is downsampled to time buckets of
    /// `width` milliseconds, and keeps at most `max_len` parts between gaps in observation.
    pub(super) fn add_sample(&mut self, sample: &Sample, width: i64, max_len: usize) {
        let at = ms(sample.sent);
        let mut is_new_segment = self.last_sample.is_none_or(|last| at - last > GAP);
        // An RPC failure also ends a segment; it lasted until this sample.
        if let Some((_, to, ..)) = self.failures.last_mut()
            && self.last_sample < Some(*to)
        {
            (*to, is_new_segment) = (at, true);
        }
        for (segments, height) in [
            (&mut self.segments, Some(sample.height)),
            (&mut self.finalized, sample.finalized),
        ] {
            let Some(height) = height else { continue };
            if is_new_segment {
                segments.push(Segment::default());
            }
            if let Some(segment) = segments.last_mut() {
                segment.push((at, height), width);
            }
            let begins = |segment: &Segment| segment.points.first().map_or(at, |first| first.0);
            merge_to_limit(segments, max_len, begins, |segment, next| {
                segment.points.extend(next.points);
                segment.points = downsample(&segment.points, width);
            });
        }
        self.last_sample = Some(at);
        self.latencies.add(sample.took.0.try_into().unwrap_or(u32::MAX), 1);
        if !sample.version.is_empty() {
            push_change(&mut self.versions, at, &sample.version);
        }
    }

    pub(super) fn add_failure(&mut self, at: i64, cause: RpcFailure, max_len: usize) {
        // Without a response in between, the previous failure lasted until this one.
        if let Some((_, to, previous_cause, _)) = self.failures.last_mut()
            && self.last_sample <= Some(*to)
        {
            let previous = std::mem::replace(to, at);
            if *previous_cause == cause && at - previous <= GAP {
                return;
            }
        }
        self.failures.push((at, at, cause, 1));
        let join = |span: &mut FailureSpan, next: FailureSpan| (span.1, span.3) = (next.1, span.3 + next.3);
        merge_to_limit(&mut self.failures, max_len, |span| span.0, join);
    }

    /// Adds a reorganization that replaced `depth` blocks from `height` on. Of merged ones, the deepest is shown.
    pub(super) fn add_reorg(&mut self, at: i64, height: u64, depth: u64, max_len: usize) {
        self.reorgs.push((at, safe_integer(height), safe_integer(depth), 1));
        let join = |reorg: &mut Reorg, next: Reorg| {
            let (at, height, depth, _) = if next.2 > reorg.2 { next } else { *reorg };
            *reorg = (at, height, depth, reorg.3 + next.3);
        };
        merge_to_limit(&mut self.reorgs, max_len, |reorg| reorg.0, join);
    }

    pub(super) fn add_peers(&mut self, count: u64) {
        let [_, min, max] = self.peers.unwrap_or([count; 3]);
        self.peers = Some([count, min.min(count), max.max(count)]);
    }

    pub(super) fn add_event(&mut self, at: i64, event: &NodeEvent, max_len: usize) {
        let description = match event {
            NodeEvent::Started {
                component,
                generation,
                version,
                ..
            } => {
                *self.starts.entry(component.clone()).or_default() += 1;
                format!("{component} {version} started, generation {generation}")
            }
            NodeEvent::Exited {
                component,
                code,
                signal,
                requested,
                cause,
                ..
            } => {
                let (status, cause) = (describe_exit(*code, *signal), crash::explanation(cause.as_deref(), &[]));
                match requested {
                    true => format!("{component} terminated by trialnet, {status}{cause}"),
                    false => format!("{component} exited unexpectedly, {status}{cause}"),
                }
            }
            NodeEvent::Wiped => "data removed or replaced".to_owned(),
            NodeEvent::Damaged { file, .. } => format!("{file} corrupted"),
        };
        self.events.push((at, description, 1));
        let join = |event: &mut ProcessEvent, next: ProcessEvent| *event = (next.0, next.1, event.2 + next.2);
        merge_to_limit(&mut self.events, max_len, |event| event.0, join);
    }

    /// Returns the median, the p99 and the maximum of the RPC latency in milliseconds; `None` without responses.
    fn latency(&self) -> Option<[u32; 3]> {
        Some([
            self.latencies.percentile(50)?,
            self.latencies.percentile(99)?,
            self.latencies.percentile(100)?,
        ])
    }

    fn restarts(&self) -> u64 {
        self.starts.values().max().map_or(0, |starts| starts - 1)
    }

    /// Returns the data that the HTML report draws for `node`. Times are relative to `zero`, and the height curve is
    /// downsampled to time buckets of `width` milliseconds.
    pub(super) fn data(&self, node: &Node, zero: i64, width: i64) -> NodeData {
        let curve = |segment: &Segment| flatten_curve(&segment.points, width, zero);
        let failure = |&(from, to, cause, count): &FailureSpan| (from - zero, to - zero, cause, count);
        let event = |(at, description, count): &ProcessEvent| (at - zero, description.clone(), *count);
        let reorg = |&(at, height, depth, count): &Reorg| (at - zero, height, depth, count);
        NodeData {
            name: node.name.clone(),
            role: node.role,
            version: node.version.clone(),
            heights: self.segments.iter().map(curve).collect(),
            finalized: self.finalized.iter().map(curve).collect(),
            reorgs: self.reorgs.iter().map(reorg).collect(),
            latency: self.latency(),
            responses: self.latencies.count(),
            peers: self.peers,
            powers: shifted(&self.powers, zero),
            versions: shifted(&self.versions, zero),
            failures: self.failures.iter().map(failure).collect(),
            events: self.events.iter().map(event).collect(),
            restarts: self.restarts(),
        }
    }
}

impl Segment {
    /// Appends a (time, height) point, and periodically downsamples to buckets of `width` milliseconds to bound memory.
    fn push(&mut self, point: (i64, u64), width: i64) {
        self.points.push(point);
        if self.points.len() >= 2 * self.downsampled_len.max(2000) {
            self.points = downsample(&self.points, width);
            self.downsampled_len = self.points.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::record::Record;
    use trialnet_samples::run as sample;

    use super::*;
    use crate::page::collector::Collector;

    #[test]
    fn downsampling_keeps_endpoints_and_regressions() {
        let points: Vec<(i64, u64)> = (0..1000_i64).map(|at| (at, at.unsigned_abs() / 10)).collect();
        let thinned = downsample(&points, 100);
        assert_eq!((thinned.first(), thinned.last()), (Some(&(0, 0)), Some(&(999, 99))));
        assert!(thinned.len() <= 12, "{}", thinned.len());
        let mut fallen = points.clone();
        fallen[555].1 = 3;
        let thinned = downsample(&fallen, 100);
        for kept in [(554, 55), (555, 3)] {
            assert!(thinned.contains(&kept), "{thinned:?}");
        }
        assert_eq!(
            downsample(&[(0, 1), (50, 1), (150, 1), (250, 1), (350, 1)], 100),
            [(0, 1), (350, 1)]
        );
    }

    #[test]
    fn incremental_downsampling_matches_batch() {
        let points: Vec<(i64, u64)> = (0..200_000_i64)
            .map(|at| (at * 200, at.unsigned_abs() / 3 - 5 * u64::from(at == 123_456)))
            .collect();
        let mut piece = Segment::default();
        for point in &points {
            piece.push(*point, 65_536);
            assert!(piece.points.len() <= 4000);
        }
        assert_eq!(downsample(&piece.points, 65_536), downsample(&points, 65_536));
    }

    /// Simulates a node of a network of 100 that crashes and restarts continuously for an hour.
    #[test]
    fn the_data_of_a_flapping_node_stays_small() {
        let plan = sample::wide_plan();
        let (node, mut collector) = (&plan.network.nodes[0], Collector::new(plan.clone()));
        collector.feed(&sample::at(3_600_000, Record::Tick));
        let (width, max_len) = (collector.bucket_width(), collector.max_segments());
        let (mut track, mut height) = (Track::default(), 0);
        for at in (0..3_600_000).step_by(3_000) {
            for (at, record) in [
                (at, sample::exited(&node.name, false)),
                (at + 900, sample::started(&node.name, 1)),
            ] {
                let Record::Node { event, .. } = record else {
                    unreachable!("these are node records")
                };
                track.add_event(at, &event, max_len);
            }
            track.add_failure(at + 100, RpcFailure::Refused, max_len);
            for after in [1_000, 1_700, 2_400] {
                height += 1;
                let Record::Sample(sample) = sample::status(&node.name, (at + after).unsigned_abs(), height) else {
                    unreachable!("`status` returns a sample")
                };
                track.add_sample(&sample, width, max_len);
            }
        }
        assert_eq!(
            track.failures.iter().map(|failure| failure.3).sum::<u32>(),
            1_200,
            "every failure is counted"
        );
        assert_eq!(track.events.iter().map(|event| event.2).sum::<u32>(), 2_400);
        assert_eq!(track.restarts(), 1_199);
        let last = track.segments.last().unwrap().points.last();
        assert_eq!(last, Some(&(3_599_400, 3_600)), "the last point is kept");
        assert!(track.segments.len() > 50, "flapping must stay visible");
        let bytes = serde_json::to_string(&track.data(node, 0, width)).unwrap().len();
        assert!(100 * bytes < 4_900_000, "{bytes} bytes per node");
    }

    #[test]
    fn failures_are_merged_only_above_the_limit() {
        let mut all: Vec<FailureSpan> = (0..100)
            .map(|at| (at * 10_000, at * 10_000 + 3_000, RpcFailure::Refused, 1))
            .collect();
        let join = |failure: &mut FailureSpan, next: FailureSpan| {
            failure.1 = next.1;
            failure.3 += next.3;
        };
        let before = all.clone();
        merge_to_limit(&mut all, 100, |failure| failure.0, join);
        assert_eq!(all, before);
        all.push((1_000_000, 1_000_001, RpcFailure::Timeout, 1));
        merge_to_limit(&mut all, 100, |failure| failure.0, join);
        assert!((25..=50).contains(&all.len()), "{}", all.len());
        assert_eq!(all[0], (0, 33_000, RpcFailure::Refused, 4));
        assert_eq!(all.last().unwrap().1, 1_000_001);
    }

    #[test]
    fn computes_latency_percentiles() {
        let mut track = Track::default();
        assert_eq!(track.latency(), None);
        track.latencies.add(5, 1);
        assert_eq!(track.latency(), Some([5, 5, 5]));
        track.latencies.add(1, 1);
        track.latencies.add(700, 1);
        assert_eq!(track.latency(), Some([5, 700, 700]));
        track.latencies.add(1, 89);
        track.latencies.add(5, 8);
        assert_eq!(track.latency(), Some([1, 5, 700]));
    }
}
