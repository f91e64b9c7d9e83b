//! Collects the HTML report's data record by record, downsampled so that it can be drawn at any time during or after a
//! run.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use trialnet_judge::Judge;
use trialnet_model::record::{NodeEvent, Phase, Record, RpcFailure, Sample, TimedRecord, UpgradeState};
use trialnet_model::verdict::{Finding, Report, Verdict};
use trialnet_model::{Ms, Node, NodeName, Plan, Role, Targets, codes};

use super::super::describe;
use super::super::excerpt::{self, Excerpt};
use super::super::view::phase_name;
use crate::run_dir::RunDirError;
use crate::stored_run::StoredRun;

/// Maximum number of points across all curves; more could not be distinguished.
const MAX_POINTS: usize = 60_000;
/// Maximum number of block intervals in the page; more are downsampled.
const MAX_BLOCKS: usize = 20_000;
/// Maximum number of curve segments across all nodes; also applies to RPC failures and to process events. Bounds the
/// page size when nodes flap.
const MAX_SEGMENTS: usize = 20_000;
/// Maximum number of validator sets, and of version and power changes per node. The latest are kept.
const MAX_HISTORY: usize = 200;
/// Three heartbeat intervals, in milliseconds. A longer time without a response counts as unobserved.
const GAP: i64 = 3000;
/// Interval between checks of how long the quorum height is known to be unchanged, in milliseconds.
const STALL_CHECK_INTERVAL: i64 = 500;
/// JavaScript's `Number.MAX_SAFE_INTEGER`. Heights are clamped to it, because a node can report any value.
const MAX_SAFE_INTEGER: i64 = (1 << 53) - 1;
/// Upper bound for times, in milliseconds; the sum of two is still a valid JavaScript date.
const MAX_TIME: i64 = 1 << 51;
/// Maximum number of findings with log excerpts.
const MAX_EXCERPTS: usize = 20;
/// Excerpt sizes: lines per log for a finding about one node; lines per log and number of nodes for a network-wide
/// finding.
const NODE_LOG_LINES: usize = 14;
const NETWORK_LOG_LINES: usize = 5;
const NETWORK_LOG_NODES: usize = 4;
/// The finding that the judge reports for every run until its last record.
const INCOMPLETE_CODE: &str = "run/incomplete";

/// Whether a run is in progress, finished or incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RunProgress {
    /// In progress; the page receives updates.
    Live,
    /// Finished with a verdict.
    Finished,
    /// Terminated without a verdict.
    Incomplete,
}

/// The input of `page.js`. Times are in milliseconds from *ready*, or from the start if the network never became ready.
#[derive(Debug, Serialize)]
pub(crate) struct PageData {
    trialnet: String,
    run: String,
    pub(crate) scenario: String,
    description: Option<String>,
    backend: String,
    /// A string, because JavaScript would round the number.
    seed: String,
    /// The Unix time of time 0, in milliseconds.
    wall: i64,
    progress: RunProgress,
    /// The current or last phase.
    phase: Option<&'static str>,
    ready: bool,
    start: i64,
    end: i64,
    /// The start times of settling and (next field) teardown.
    settling: Option<i64>,
    teardown: Option<i64>,
    /// The poll interval.
    poll: u64,
    report: Report,
    /// Descriptions of the faults that have started, by ID.
    fault_descriptions: BTreeMap<String, String>,
    /// The title of each finding code.
    titles: BTreeMap<String, &'static str>,
    /// Log excerpts by finding index.
    excerpts: BTreeMap<usize, Vec<Excerpt>>,
    /// The number of findings for which logs were read; 0 while the run is in progress.
    excerpted: usize,
    nodes: Vec<NodeData>,
    /// The quorum height, as flattened (time, height) pairs.
    quorum: Vec<i64>,
    /// The (from, to) intervals in which too few nodes were observed to know the quorum height.
    unobserved: Vec<(i64, i64)>,
    /// Increases of the quorum height, as flattened (time, block interval, block count) triples.
    blocks: Vec<i64>,
    /// The longest observed stall between *ready* and teardown, as (start, duration).
    longest_stall: Option<(i64, i64)>,
    /// The downsampling factor of `blocks`.
    block_stride: usize,
    /// Each validator set, as (start time, voting powers).
    validators: Vec<(i64, BTreeMap<String, u64>)>,
    load: Vec<LoadPoint>,
    /// Delays of trialnet itself, as flattened (time, delay) pairs.
    poll_delays: Vec<i64>,
}

#[derive(Debug, Serialize)]
struct NodeData {
    name: NodeName,
    role: String,
    version: String,
    /// Segments of the height curve, each as flattened (time, height) pairs. The node was not observed between
    /// segments.
    heights: Vec<Vec<i64>>,
    /// RPC latency in milliseconds: median, p99 and maximum.
    latency: Option<[u32; 3]>,
    responses: u64,
    /// Peer count: last, minimum and maximum.
    peers: Option<[u64; 3]>,
    /// The node's self-reported voting power over time.
    powers: Vec<(i64, u64)>,
    /// The node's reported version over time.
    versions: Vec<(i64, String)>,
    /// RPC failures, as (from, to, cause, count). A count above 1 means merged failures, with responses in between.
    failures: Vec<FailureSpan>,
    /// Process events, as (time, description, count). Events that are close together are merged into the last one.
    events: Vec<ProcessEvent>,
    restarts: u64,
}

type FailureSpan = (i64, i64, RpcFailure, u32);
type ProcessEvent = (i64, String, u32);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct LoadPoint {
    id: String,
    at: i64,
    sent: u64,
    accepted: u64,
    refused: u64,
}

/// Collects the report data. Times here are in milliseconds from the start of the run.
pub(crate) struct Collector {
    pub(crate) plan: Plan,
    pub(crate) judge: Judge,
    begin: Option<(String, String, u64)>,
    now: i64,
    phase: Option<Phase>,
    pub(crate) ready: Option<i64>,
    settling: Option<i64>,
    pub(crate) teardown: Option<i64>,
    /// One per node, in plan order.
    tracks: Vec<Track>,
    by_name: BTreeMap<NodeName, usize>,
    quorum: Vec<(i64, u64)>,
    /// The time up to which the quorum height is known, and (next field) when that was last checked.
    observed_until: i64,
    last_check: i64,
    /// The intervals in which the quorum height was unknown, in ascending order.
    unobserved: Vec<(i64, i64)>,
    pub(crate) blocks: Vec<HeightIncrease>,
    /// Validator sets, as (time, reported height, voting powers).
    validators: Vec<(i64, u64, BTreeMap<String, u64>)>,
    load: BTreeMap<String, Vec<LoadPoint>>,
    delays: Vec<(i64, i64)>,
}

/// One observed increase of the quorum height. A poll can find several new blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeightIncrease {
    pub(crate) at: i64,
    /// The average block interval, in milliseconds.
    pub(crate) interval: i64,
    pub(crate) blocks: u64,
}

/// The data collected for one node.
#[derive(Debug, Default)]
struct Track {
    segments: Vec<Segment>,
    last: Option<i64>,
    /// Latency histogram: the number of responses for each duration in milliseconds.
    latencies: BTreeMap<u32, u64>,
    peers: Option<[u64; 3]>,
    powers: Vec<(i64, u64)>,
    versions: Vec<(i64, String)>,
    failures: Vec<FailureSpan>,
    events: Vec<ProcessEvent>,
    starts: BTreeMap<String, u64>,
}

/// A gap-free segment of a curve.
#[derive(Debug, Default)]
struct Segment {
    points: Vec<(i64, u64)>,
    /// The number of points after the last downsampling.
    downsampled_len: usize,
}

fn ms(time: Ms) -> i64 {
    i64::try_from(time.0).unwrap_or(MAX_TIME).min(MAX_TIME)
}

impl Collector {
    pub(crate) fn new(plan: Plan) -> Self {
        let nodes = &plan.network.nodes;
        Self {
            judge: Judge::new(&plan),
            begin: None,
            now: 0,
            phase: None,
            ready: None,
            settling: None,
            teardown: None,
            tracks: nodes.iter().map(|_| Track::default()).collect(),
            by_name: (nodes.iter().map(|node| node.name.clone())).zip(0..).collect(),
            quorum: Vec::new(),
            observed_until: 0,
            last_check: 0,
            unobserved: Vec::new(),
            blocks: Vec::new(),
            validators: Vec::new(),
            load: BTreeMap::new(),
            delays: Vec::new(),
            plan,
        }
    }

    /// Collects all records of a run.
    pub(crate) fn read(run: &mut StoredRun) -> Result<Self, RunDirError> {
        let mut collector = Self::new(run.plan.clone());
        run.read_all(|record| collector.feed(&record))?;
        Ok(collector)
    }

    /// Returns the run ID, once known.
    pub(crate) fn run(&self) -> Option<&str> {
        self.begin.as_ref().map(|(_, run, _)| run.as_str())
    }

    pub(crate) fn feed(&mut self, stamped: &TimedRecord) {
        // Check before feeding the record, which may follow a gap or end the observation.
        let ends = stamped.record == Record::Phase(Phase::TearingDown);
        let after_gap = matches!(stamped.record, Record::Sample(_)) && ms(stamped.at) - self.observed_until > GAP;
        if ends || after_gap || ms(stamped.at) - self.last_check >= STALL_CHECK_INTERVAL {
            self.last_check = ms(stamped.at);
            self.mark_observed(self.unchanged_until());
        }
        self.judge.feed(stamped);
        self.now = ms(stamped.at);
        let at = self.now;
        match &stamped.record {
            Record::Begin {
                trialnet, run, wall, ..
            } => self.begin = Some((trialnet.clone(), run.clone(), *wall)),
            Record::Ready => self.ready = self.ready.or(Some(at)),
            Record::Phase(phase) => {
                self.phase = Some(*phase);
                match phase {
                    Phase::Settling => self.settling = Some(at),
                    Phase::TearingDown => self.teardown = Some(at),
                    Phase::Preparing | Phase::Starting | Phase::Running => {}
                }
            }
            Record::Sample(sample) => {
                let (width, max_len) = (self.bucket_width(), self.max_segments());
                if let Some(track) = self.track(&sample.node) {
                    track.sample(sample, width, max_len);
                }
            }
            Record::RpcFailure { node, sent, cause, .. } => {
                let max_len = self.max_segments();
                if let Some(track) = self.track(node) {
                    track.record_failure(ms(*sent), *cause, max_len);
                }
            }
            Record::Peers { node, count, .. } => {
                if let Some(track) = self.track(node) {
                    let [_, min, greatest] = track.peers.unwrap_or([*count; 3]);
                    track.peers = Some([*count, min.min(*count), greatest.max(*count)]);
                }
            }
            Record::Validators {
                node,
                sent,
                height,
                powers: _,
            } => {
                let last = self.validators.last();
                if last.is_none_or(|(_, known, _)| height > known) {
                    self.record_validator_set(ms(*sent), node);
                }
                self.record_power(ms(*sent), node);
            }
            // A key move may have changed which node is a validator.
            Record::Upgrade {
                node,
                state: UpgradeState::Replaced,
                ..
            } => {
                self.record_validator_set(at, node);
                self.record_power(at, node);
            }
            Record::Node { node, event } => {
                let max_len = self.max_segments();
                if let Some(track) = self.track(node) {
                    track.event(at, event, max_len);
                }
            }
            Record::Load {
                id,
                sent,
                accepted,
                refused,
            } => self.load.entry(id.clone()).or_default().push(LoadPoint {
                id: id.clone(),
                at,
                sent: *sent,
                accepted: *accepted,
                refused: *refused,
            }),
            Record::PollDelay { by, .. } => self.delays.push((at, ms(*by))),
            _ => {}
        }
        self.record_quorum_height(at);
    }

    fn track(&mut self, node: &str) -> Option<&mut Track> {
        self.tracks.get_mut(*self.by_name.get(node)?)
    }

    /// Records the voting power that a node reports for itself.
    fn record_power(&mut self, at: i64, node: &str) {
        let Some((_, powers)) = self.judge.validators_of(node) else {
            return;
        };
        let power = powers.get(node).copied().unwrap_or(0);
        if let Some(track) = self.track(node)
            && track.powers.last().is_none_or(|(_, last)| *last != power)
        {
            push_bounded(&mut track.powers, (at, power));
        }
    }

    /// Records the network's validator set, which is the one reported for the greatest height.
    fn record_validator_set(&mut self, at: i64, node: &str) {
        let Some((height, powers)) = self.judge.validators_of(node) else {
            return;
        };
        let last = self.validators.last();
        if powers.is_empty() || last.is_some_and(|(_, known, set)| height < *known || set == powers) {
            return;
        }
        let set = (at, height, powers.clone());
        push_bounded(&mut self.validators, set);
    }

    /// Records an increase of the quorum height, if there was one.
    fn record_quorum_height(&mut self, at: i64) {
        let height = self.judge.quorum_height();
        let (before, since) = self
            .quorum
            .last()
            .map_or((0, None), |(at, height)| (*height, Some(*at)));
        if height <= before {
            return;
        }
        match since {
            Some(since) => {
                let blocks = height - before;
                let each = (at - since) / i64::try_from(blocks).unwrap_or(i64::MAX);
                self.blocks.push(HeightIncrease {
                    at,
                    interval: each,
                    blocks,
                });
                self.mark_observed(at);
            }
            None => self.observed_until = at,
        }
        self.quorum.push((at, height));
    }

    /// Returns the time up to which the quorum height is known to be unchanged. Observations during teardown are
    /// ignored.
    fn unchanged_until(&self) -> i64 {
        let still = self.judge.stall_confirmed_until().filter(|_| self.teardown.is_none());
        still.map_or(self.observed_until, |until| ms(until).max(self.observed_until))
    }

    /// Marks the quorum height as known at `until`, and records any gap before that.
    fn mark_observed(&mut self, until: i64) {
        if self.teardown.is_some() {
            return;
        }
        if until - self.observed_until > GAP && !self.quorum.is_empty() {
            self.unobserved.push((self.observed_until, until));
        }
        self.observed_until = self.observed_until.max(until);
    }

    /// Returns the start of teardown, or else the current time.
    fn end(&self) -> i64 {
        self.teardown.unwrap_or(self.now)
    }

    /// Returns the intervals in which too few nodes were observed to know the quorum height, including a trailing one.
    fn gaps(&self) -> Vec<(i64, i64)> {
        let last = Some((self.unchanged_until(), self.end())).filter(|(from, to)| to - from > GAP);
        self.unobserved.iter().copied().chain(last).collect()
    }

    /// Returns the longest time without a block between *ready* and teardown (or now), as (start, duration). Unobserved
    /// time does not count.
    pub(crate) fn longest_stall(&self) -> Option<(i64, i64)> {
        let (from, to, gaps) = (self.ready?, self.end(), self.gaps());
        let grew = self.quorum.iter().map(|(at, _)| *at).filter(|at| *at < to);
        let ends: Vec<i64> = grew.chain([to]).collect();
        let stalls = ends.windows(2).map(|pair| {
            // If the height increased during a gap, the time of the increase is unknown.
            let gap = gaps.binary_search_by_key(&pair[1], |(_, to)| *to);
            let until = gap.map_or(pair[1], |gap| gaps[gap].0);
            let since = pair[0].max(from);
            (since, until - since)
        });
        stalls.max_by_key(|(_, time)| *time).filter(|(_, time)| *time > 0)
    }

    /// Returns the downsampling bucket width in milliseconds. It is a power of two, so that drawn points rarely change.
    fn bucket_width(&self) -> i64 {
        let buckets = (MAX_POINTS / self.tracks.len().max(1)).clamp(100, 2000);
        let width = self.now / i64::try_from(buckets).unwrap_or(1);
        width.max(1).unsigned_abs().next_power_of_two().cast_signed()
    }

    /// Returns the per-node limit on curve segments, RPC failures and process events.
    fn max_segments(&self) -> usize {
        (MAX_SEGMENTS / self.tracks.len().max(1)).clamp(50, 2000)
    }

    /// Returns log excerpts around `wall` from `node` or, if it is `None`, from the validators that lag the most.
    fn logs(&self, run_dir: &Path, node: Option<&str>, wall: i64) -> Vec<Excerpt> {
        if let Some(node) = node {
            return excerpt::around(run_dir, node, wall, NODE_LOG_LINES);
        }
        let mut nodes: Vec<&Node> = self.plan.network.nodes.iter().collect();
        nodes.sort_by_key(|node| (node.role != Role::Validator, self.judge.height(&node.name)));
        let logs = nodes.into_iter().take(NETWORK_LOG_NODES);
        logs.flat_map(|node| excerpt::around(run_dir, &node.name, wall, NETWORK_LOG_LINES))
            .collect()
    }

    /// Returns the current report data. Once the run has ended, it includes log excerpts from `run_dir`.
    pub(crate) fn data(&self, run_dir: &Path, progress: RunProgress) -> PageData {
        let zero = self.ready.unwrap_or(0);
        let mut report = self.judge.report();
        if progress == RunProgress::Live {
            report.findings.retain(|finding| finding.code != INCOMPLETE_CODE);
            report.verdict = (report.findings.first()).map_or(Verdict::Passed, |worst| worst.class);
        }
        for step in &mut report.steps {
            // Prefer the step's name to its ID.
            if let Some(planned) = self.plan.steps.get(step.index) {
                step.title = describe::title(planned);
            }
        }
        // The targets of a fault on the proposer are only in the report.
        let descriptions = (self.plan.every_fault())
            .filter(|fault| matches!(fault.targets, Targets::Nodes(_)))
            .filter(|fault| {
                report
                    .faults
                    .iter()
                    .any(|one| one.id == fault.id && one.planned_ms.is_some())
            })
            .map(|fault| (fault.id.clone(), describe::describe_fault(fault)))
            .collect();
        let (trialnet, run, wall) = self.begin.clone().unwrap_or_default();
        let wall = ms(Ms(wall)) + zero;
        let moment = |finding: &Finding| wall + finding.since_ms.clamp(-MAX_TIME, MAX_TIME);
        let max_len = if progress == RunProgress::Live { 0 } else { MAX_EXCERPTS };
        let excerpts = report.findings.iter().enumerate().take(max_len);
        let excerpts = excerpts
            .map(|(at, finding)| (at, self.logs(run_dir, finding.node.as_deref(), moment(finding))))
            .filter(|(_, logs)| !logs.is_empty())
            .collect();
        let titles = report.findings.iter().filter_map(|finding| {
            let (_, title, _) = codes::find(&finding.code)?;
            Some((finding.code.clone(), *title))
        });
        let width = self.bucket_width();
        let block_stride = self.blocks.len().div_ceil(MAX_BLOCKS).max(1).next_power_of_two();
        let shifted = |point: &LoadPoint| LoadPoint {
            at: point.at - zero,
            ..point.clone()
        };
        PageData {
            trialnet,
            run,
            scenario: self.plan.scenario.clone(),
            description: self.plan.description.clone(),
            backend: describe::keyword(&self.plan.backend),
            seed: self.plan.seed.to_string(),
            wall,
            progress,
            phase: self.phase.map(phase_name),
            ready: self.ready.is_some(),
            start: -zero,
            end: self.now - zero,
            settling: self.settling.map(|at| at - zero),
            teardown: self.teardown.map(|at| at - zero),
            poll: self.plan.poll_interval().0,
            fault_descriptions: descriptions,
            titles: titles.collect(),
            excerpts,
            excerpted: max_len,
            report,
            nodes: (self.plan.network.nodes.iter().zip(&self.tracks))
                .map(|(node, track)| track.data(node, zero, width))
                .collect(),
            quorum: flatten_points(&downsample(&self.quorum, width), zero),
            unobserved: (self.gaps().iter())
                .map(|(from, to)| (from - zero, to - zero))
                .collect(),
            blocks: (self.blocks.iter().step_by(block_stride))
                .flat_map(|growth| {
                    let blocks = i64::try_from(growth.blocks)
                        .unwrap_or(MAX_SAFE_INTEGER)
                        .min(MAX_SAFE_INTEGER);
                    [growth.at - zero, growth.interval, blocks]
                })
                .collect(),
            longest_stall: self.longest_stall().map(|(from, time)| (from - zero, time)),
            block_stride,
            validators: (self.validators.iter())
                .map(|(at, _, set)| (at - zero, set.clone()))
                .collect(),
            load: self.load.values().flatten().map(shifted).collect(),
            poll_delays: self.delays.iter().flat_map(|(at, by)| [at - zero, *by]).collect(),
        }
    }
}

impl Track {
    fn sample(&mut self, sample: &Sample, width: i64, max_len: usize) {
        let at = ms(sample.sent);
        let gap = self.last.is_none_or(|last| at - last > GAP);
        // An RPC failure also ends a segment; it lasted until this sample.
        let failure = (self.failures.last_mut()).filter(|(_, to, ..)| self.last.is_none_or(|last| *to > last));
        let new_segment = gap || failure.is_some();
        if let Some((_, to, ..)) = failure {
            *to = at;
        }
        if new_segment {
            self.segments.push(Segment::default());
        }
        self.last = Some(at);
        let took = u32::try_from(sample.took.0).unwrap_or(u32::MAX);
        *self.latencies.entry(took).or_default() += 1;
        if let Some(piece) = self.segments.last_mut() {
            piece.push((at, sample.height), width);
        }
        if new_segment {
            let begins = |piece: &Segment| piece.points.first().map_or(at, |first| first.0);
            merge_to_limit(&mut self.segments, max_len, begins, |piece, next| {
                piece.join(&next, width)
            });
        }
        if self.versions.last().is_none_or(|(_, last)| *last != sample.version) {
            push_bounded(&mut self.versions, (at, sample.version.clone()));
        }
    }

    fn record_failure(&mut self, at: i64, cause: RpcFailure, max_len: usize) {
        match self.failures.last_mut() {
            Some((_, to, last, _))
                if *last == cause && at - *to <= GAP && self.last.is_none_or(|last_sample| last_sample <= *to) =>
            {
                *to = at;
            }
            last => {
                if let Some((_, to, ..)) =
                    last.filter(|(_, to, ..)| self.last.is_none_or(|last_sample| last_sample <= *to))
                {
                    *to = at;
                }
                self.failures.push((at, at, cause, 1));
                merge_to_limit(
                    &mut self.failures,
                    max_len,
                    |failure| failure.0,
                    |failure, (_, to, _, times)| {
                        failure.1 = to;
                        failure.3 += times;
                    },
                );
            }
        }
    }

    fn event(&mut self, at: i64, event: &NodeEvent, max_len: usize) {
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
                let status = match (code, signal) {
                    (Some(code), _) => format!("with code {code}"),
                    (None, Some(signal)) => format!("on signal {signal}"),
                    (None, None) => "with unknown status".to_owned(),
                };
                let ending = if *requested {
                    "terminated by trialnet"
                } else {
                    "exited unexpectedly"
                };
                format!(
                    "{component} {ending}, {status}{}",
                    trialnet_model::crash::explanation(cause.as_deref(), &[])
                )
            }
            NodeEvent::Wiped => "data wiped".to_owned(),
            NodeEvent::Damaged { file, .. } => format!("{file} corrupted"),
        };
        self.events.push((at, description, 1));
        merge_to_limit(
            &mut self.events,
            max_len,
            |event| event.0,
            |event, (at, description, times)| {
                *event = (at, description, event.2 + times);
            },
        );
    }

    /// Returns the latency percentile `percent` (0 to 100) of `responses` responses, in milliseconds.
    fn latency(&self, responses: u64, percent: u64) -> u32 {
        let mut left = responses * percent / 100;
        let within = self
            .latencies
            .iter()
            .find(|(_, count)| match left.checked_sub(**count) {
                Some(rest) if rest > 0 => {
                    left = rest;
                    false
                }
                _ => true,
            });
        within.or(self.latencies.last_key_value()).map_or(0, |(took, _)| *took)
    }

    fn data(&self, node: &Node, zero: i64, width: i64) -> NodeData {
        let responses: u64 = self.latencies.values().sum();
        let shift = |(at, value): &(i64, u64)| (at - zero, *value);
        NodeData {
            name: node.name.clone(),
            role: describe::keyword(&node.role),
            version: node.version.clone(),
            heights: (self.segments.iter())
                .map(|piece| flatten_points(&downsample(&piece.points, width), zero))
                .collect(),
            latency: (responses > 0).then(|| [50, 99, 100].map(|percent| self.latency(responses, percent))),
            responses,
            peers: self.peers,
            powers: self.powers.iter().map(shift).collect(),
            versions: (self.versions.iter())
                .map(|(at, version)| (at - zero, version.clone()))
                .collect(),
            failures: (self.failures.iter())
                .map(|(from, to, cause, times)| (from - zero, to - zero, *cause, *times))
                .collect(),
            events: (self.events.iter())
                .map(|(at, description, times)| (at - zero, description.clone(), *times))
                .collect(),
            restarts: self.restarts(),
        }
    }

    fn restarts(&self) -> u64 {
        self.starts.values().copied().max().unwrap_or(0).saturating_sub(1)
    }
}

impl Segment {
    fn join(&mut self, next: &Self, width: i64) {
        self.points.extend(&next.points);
        self.points = downsample(&self.points, width);
    }

    /// Appends a point and downsamples periodically, so that a run of days uses no more memory than one of an hour.
    fn push(&mut self, point: (i64, u64), width: i64) {
        self.points.push(point);
        if self.points.len() >= 2 * self.downsampled_len.max(2000) {
            self.points = downsample(&self.points, width);
            self.downsampled_len = self.points.len();
        }
    }
}

/// Appends an item, dropping the oldest if the history is full.
fn push_bounded<T>(all: &mut Vec<T>, one: T) {
    if all.len() == MAX_HISTORY {
        all.remove(0);
    }
    all.push(one);
}

/// If there are more than `max_len` time-ordered items, merges those that start in the same time bucket. The bucket
/// width is the smallest sufficient power of two, so that drawn items rarely change.
fn merge_to_limit<T>(all: &mut Vec<T>, max_len: usize, begins: impl Fn(&T) -> i64, join: impl Fn(&mut T, T)) {
    if all.len() <= max_len {
        return;
    }
    let mut width = 1;
    let together = |one: &T, other: &T, width: i64| begins(one).div_euclid(width) == begins(other).div_euclid(width);
    // Reduce to half the limit; otherwise every new item would trigger another pass.
    while all.chunk_by(|one, other| together(one, other, width)).count() > max_len / 2 && width < MAX_TIME {
        width *= 2;
    }
    let mut merged: Vec<T> = Vec::new();
    let mut begun = None;
    for one in all.drain(..) {
        let bucket = begins(&one).div_euclid(width);
        match merged.last_mut().filter(|_| begun == Some(bucket)) {
            Some(last) => join(last, one),
            None => merged.push(one),
        }
        begun = Some(bucket);
    }
    *all = merged;
}

/// Downsamples a curve. Keeps the first and last points, the last point of each time bucket, and both points of the
/// first height regression in each bucket.
fn downsample(points: &[(i64, u64)], width: i64) -> Vec<(i64, u64)> {
    let mut thin: Vec<(i64, u64)> = Vec::new();
    let mut fallen = None;
    for (at, point) in points.iter().enumerate() {
        let next = points.get(at + 1);
        let bucket = point.0.div_euclid(width);
        let last_in_bucket = next.is_none_or(|next| next.0.div_euclid(width) != bucket);
        let fell = at > 0 && points[at - 1].1 > point.1 && fallen != Some(bucket);
        if fell {
            fallen = Some(bucket);
        }
        let falls = fell || next.is_some_and(|next| next.1 < point.1 && fallen != Some(next.0.div_euclid(width)));
        // A flat section needs only its endpoints.
        let level = thin.last().is_some_and(|last| last.1 == point.1) && next.is_some_and(|next| next.1 == point.1);
        if at == 0 || falls || (last_in_bucket && !level) {
            thin.push(*point);
        }
    }
    thin
}

fn flatten_points(points: &[(i64, u64)], zero: i64) -> Vec<i64> {
    (points.iter())
        .flat_map(|(at, height)| {
            [
                at - zero,
                i64::try_from(*height).unwrap_or(MAX_SAFE_INTEGER).min(MAX_SAFE_INTEGER),
            ]
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::sample;
    use super::*;

    /// Returns a collector for four validators that produce a block every 200 ms for three seconds. The network is
    /// ready after the fifth block.
    fn running_network() -> Collector {
        let mut collector = Collector::new(sample::plan());
        for height in 1..=15 {
            feed_samples(&mut collector, 200 * height, height);
            if height == 5 {
                collector.feed(&sample::at(1_050, Record::Ready));
            }
        }
        collector
    }

    fn feed_samples(collector: &mut Collector, sent: u64, height: u64) {
        for (after, node) in (1..).zip(sample::names("validator", 4)) {
            collector.feed(&sample::at(sent + after, sample::status(&node, sent, height)));
        }
    }

    #[test]
    fn permanent_halt_stalls_until_teardown() {
        let mut collector = running_network();
        for second in 4..=13 {
            feed_samples(&mut collector, 1_000 * second, 15);
        }
        assert_eq!(collector.longest_stall(), Some((3_003, 10_001)), "so far");
        collector.feed(&sample::at(13_100, Record::Phase(Phase::TearingDown)));
        collector.feed(&sample::at(19_000, Record::End));
        assert_eq!(collector.longest_stall(), Some((3_003, 10_097)));
        assert_eq!(collector.unobserved, []);
    }

    #[test]
    fn unobserved_time_is_not_a_stall() {
        let mut collector = running_network();
        // Trialnet itself was suspended for seven seconds.
        feed_samples(&mut collector, 10_000, 45);
        feed_samples(&mut collector, 10_200, 46);
        assert_eq!(collector.longest_stall().map(|(_, time)| time), Some(200));
        assert_eq!(collector.unobserved, [(3_003, 10_003)]);
        let blocks = &collector.blocks[collector.blocks.len() - 2..];
        assert_eq!((blocks[0].interval, blocks[0].blocks), (233, 30));
        assert_eq!((blocks[1].interval, blocks[1].blocks), (200, 1));
        // A trailing gap is not a stall either.
        collector.feed(&sample::at(20_000, Record::Phase(Phase::TearingDown)));
        assert_eq!(collector.longest_stall().map(|(_, time)| time), Some(200));
    }

    #[test]
    fn network_finding_shows_logs_of_lagging_validators() {
        let run_dir = tempfile::tempdir().unwrap();
        let logs = run_dir.path().join("logs");
        std::fs::create_dir(&logs).unwrap();
        for node in sample::names("validator", 4).iter().chain([&"full-0".to_owned()]) {
            std::fs::write(logs.join(format!("{node}.devnode.log")), "a line\n".repeat(20)).unwrap();
        }
        let mut collector = running_network();
        collector.feed(&sample::at(3_300, sample::status("validator-2", 3_200, 16)));
        let files = |node| -> Vec<(String, usize)> {
            let logs = collector.logs(run_dir.path(), node, 0);
            logs.into_iter().map(|log| (log.file, log.lines.len())).collect()
        };
        let order = [0, 1, 3, 2].map(|at| (format!("logs/validator-{at}.devnode.log"), NETWORK_LOG_LINES));
        assert_eq!(files(None), order);
        assert_eq!(
            files(Some("full-0")),
            [("logs/full-0.devnode.log".to_owned(), NODE_LOG_LINES)]
        );
    }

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

    /// Simulates 100 nodes that crash and restart continuously for an hour. Feeds the tracks directly, because the
    /// judge is not under test.
    #[test]
    fn page_stays_small_with_flapping_nodes() {
        let mut collector = Collector::new(sample::wide_plan());
        collector.now = 3_600_000;
        let (width, max_len) = (collector.bucket_width(), collector.max_segments());
        let mut pieces = 0;
        for (index, name) in (0_i64..).zip(collector.by_name.clone().into_keys()) {
            let track = collector.track(&name).unwrap();
            let mut height = 0;
            for flap in 0..1_200 {
                let at = 3_000 * flap + 7 * index;
                let mut happens = |at, record| match record {
                    Record::Node { event, .. } => track.event(at, &event, max_len),
                    _ => unreachable!("only node records are passed"),
                };
                happens(at, sample::exited(&name, false));
                happens(at + 900, sample::started(&name, 1));
                track.record_failure(at + 100, RpcFailure::Refused, max_len);
                for after in [1_000, 1_700, 2_400] {
                    height += 1;
                    let sent = (at + after).unsigned_abs();
                    let Record::Sample(sample) = sample::status(&name, sent, height) else {
                        unreachable!("`status` returns a sample")
                    };
                    track.sample(&sample, width, max_len);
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
            assert_eq!(last, Some(&(3_599_400 + 7 * index, 3_600)), "the last point is kept");
            pieces += track.segments.len();
        }
        let page = super::super::html(
            &collector.data(Path::new("/nonexistent"), RunProgress::Finished),
            "flapping",
        );
        assert!(page.len() < 5_000_000, "{} bytes", page.len());
        assert!(pieces > 5_000, "{pieces} segments: flapping must stay visible");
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
        for (took, count) in [(1, 90), (5, 9), (700, 1)] {
            track.latencies.insert(took, count);
        }
        assert_eq!(
            [50, 90, 91, 99, 100].map(|percent| track.latency(100, percent)),
            [1, 1, 5, 5, 700]
        );
        track.latencies = BTreeMap::from([(3, 1)]);
        assert_eq!([50, 99, 100].map(|percent| track.latency(1, percent)), [3, 3, 3]);
    }
}
