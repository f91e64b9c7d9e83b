//! Builds the HTML report's data from a run's records, one record at a time. The data is downsampled, and can be drawn
//! at any time during or after the run.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use trialnet_judge::Judge;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Phase, Record, TimedRecord, UpgradeState};
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{BackendKind, Ms, Node, NodeName, Plan, StepId, Targets, codes};

use super::lanes::{Curves, Lane};
use super::log_data::LogData;
use super::series::{GAP, flatten_curve, push_change, shifted};
use super::track::{NodeData, Track};
use crate::describe;
use crate::layout::RunDirError;
use crate::logs::LogIndex;
use crate::logs::notable::Cause;
use crate::millis::{ms, safe_integer};
use crate::state::RunState;
use crate::status::phase_name;
use crate::stored_run::{RunProgress, StoredRun};

/// Maximum number of points across the height curves of all nodes; a chart cannot show more detail.
const MAX_POINTS: usize = 60_000;
/// Maximum number of times between blocks that the HTML report stores; a longer run is downsampled.
const MAX_BLOCKS: usize = 20_000;
/// Maximum number of uninterrupted parts of height curves, summed over all nodes. RPC failures and process events each
/// have the same limit. This bounds the size of the HTML report when nodes fail and recover often.
const MAX_SEGMENTS: usize = 20_000;
/// Interval in milliseconds at which the report collector checks whether enough nodes respond to know the chain's
/// height.
const STALL_CHECK_INTERVAL: i64 = 500;
/// The code of the finding that says that a run did not finish. Every run in progress has this finding.
const INCOMPLETE_CODE: FindingCode = FindingCode::RunIncomplete;

/// The data that the HTML report's script draws. Times are in milliseconds from when the network became ready, or from
/// the start of the run if the network never became ready.
#[derive(Debug, Serialize)]
pub(crate) struct PageData {
    trialnet: String,
    run: String,
    scenario: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    network_name: Option<String>,
    description: Option<String>,
    backend: BackendKind,
    /// The run's seed, as a string because JavaScript would round the number.
    seed: String,
    /// The Unix time in milliseconds from which the other times are measured.
    wall: i64,
    progress: RunProgress,
    /// The name of the run's current or last phase; `None` before the first phase.
    phase: Option<String>,
    ready: bool,
    start: i64,
    end: i64,
    /// When the run began to wait for the network to recover after the last step; `None` if it has not begun to.
    settling: Option<i64>,
    teardown: Option<i64>,
    /// The interval at which trialnet polls each node, in milliseconds.
    poll: u64,
    report: Report,
    /// The nodes of each cluster, as text; empty if no group names a cluster.
    clusters: Vec<String>,
    /// Descriptions of the faults that have started, by ID.
    fault_descriptions: BTreeMap<StepId, String>,
    /// The IDs of the faults that upgrade steps use internally to restart nodes. The page labels them as upgrades.
    upgrade_faults: Vec<StepId>,
    /// The IDs of the faults that restart their target nodes by themselves, so that there is nothing to heal.
    restart_faults: Vec<StepId>,
    /// The title of each finding code.
    titles: BTreeMap<String, &'static str>,
    logs: LogData,
    nodes: Vec<NodeData>,
    /// The height that a quorum of validators has reached, as `[time, height, time, height, …]`.
    quorum: Vec<i64>,
    /// The (from, to) intervals in which too few nodes were observed to know which height a quorum had reached.
    unobserved: Vec<(i64, i64)>,
    /// Each increase of the height that a quorum has reached, as `[time, block interval, block count, time, …]`.
    blocks: Vec<i64>,
    /// The longest observed time without a block between network readiness and teardown, as (start, duration).
    longest_stall: Option<(i64, i64)>,
    /// The downsampling factor of `blocks`: 4 means that `blocks` holds only every fourth height increase.
    block_stride: usize,
    /// The history of the validator set, as (time of the change, voting power by node name).
    validators: Vec<(i64, BTreeMap<String, u64>)>,
    load: Vec<LoadPoint>,
    /// How far behind schedule trialnet's polls of the nodes were, as `[time, delay in milliseconds, time, …]`.
    poll_delays: Vec<i64>,
    lanes: Vec<Lane>,
}

#[derive(Clone, Debug, Serialize)]
struct LoadPoint {
    id: StepId,
    at: i64,
    sent: u64,
    accepted: u64,
    refused: u64,
}

/// Collects the report data. Times here are in milliseconds from the start of the run.
pub(crate) struct Collector {
    pub(crate) state: RunState,
    pub(crate) judge: Judge,
    pub(crate) timeline: Timeline,
    tracks: BTreeMap<NodeName, Track>,
}

/// The HTML report's data about the whole network rather than one node. Times are in milliseconds from the run's start.
#[derive(Default)]
pub(crate) struct Timeline {
    /// Each new height that a quorum of validators reached, as (time, height).
    quorum: Vec<(i64, u64)>,
    /// The latest time at which enough nodes were observed to know the height that a quorum had reached.
    observed_until: i64,
    last_check: i64,
    /// The (from, to) intervals in which too few nodes were observed to know the chain's height, in ascending order.
    unobserved: Vec<(i64, i64)>,
    /// Each validator set, as (start time, voting power by node name).
    validators: Vec<(i64, BTreeMap<String, u64>)>,
    validators_height: Option<u64>,
    load: Vec<LoadPoint>,
    poll_delays: Vec<(i64, i64)>,
    curves: Curves,
}

/// One observed increase of the height that a quorum of validators has reached. It can span several blocks.
pub(crate) struct HeightIncrease {
    pub(crate) at: i64,
    /// The average time per block since the previous increase, in milliseconds.
    pub(crate) interval: i64,
    pub(crate) blocks: u64,
}

impl Timeline {
    pub(crate) fn height_increases(&self) -> impl Iterator<Item = HeightIncrease> {
        self.quorum.windows(2).map(|pair| {
            let (at, blocks) = (pair[1].0, pair[1].1 - pair[0].1);
            let interval = (at - pair[0].0) / safe_integer(blocks);
            HeightIncrease { at, interval, blocks }
        })
    }
}

impl Collector {
    pub(crate) fn new(plan: Plan) -> Self {
        let nodes = plan.network.nodes.iter();
        Self {
            judge: Judge::new(&plan),
            timeline: Timeline::default(),
            tracks: nodes.map(|node| (node.name.clone(), Track::default())).collect(),
            state: RunState::new(plan),
        }
    }

    /// Collects all records in the directory of one network.
    pub(crate) fn read(run: &mut StoredRun) -> Result<Self, RunDirError> {
        let mut collector = Self::new(run.plan.first().clone());
        run.read_all(|record| collector.feed(&record))?;
        Ok(collector)
    }

    pub(crate) fn feed(&mut self, timed: &TimedRecord) {
        let (at, record) = (ms(timed.at), &timed.record);
        // Check before feeding the record, which may follow a gap or end the observation.
        let ends = *record == Record::Phase(Phase::TearingDown);
        let after_gap = matches!(record, Record::Sample(_)) && at - self.timeline.observed_until > GAP;
        if ends || after_gap || at - self.timeline.last_check >= STALL_CHECK_INTERVAL {
            self.timeline.last_check = at;
            self.mark_observed(self.unchanged_until());
        }
        self.judge.feed(timed);
        self.state.apply_record(timed);
        let (width, max_len) = (self.bucket_width(), self.max_segments());
        let timeline = &mut self.timeline;
        timeline.curves.add(self.judge.view(), max_len);
        match record {
            Record::Load { id, counts } => timeline.load.push(LoadPoint {
                id: id.clone(),
                at,
                sent: counts.sent,
                accepted: counts.accepted,
                refused: counts.refused,
            }),
            Record::PollDelay { by, .. } => timeline.poll_delays.push((at, ms(*by))),
            Record::Sample(sample) => self.update(&sample.node, |track| track.add_sample(sample, width, max_len)),
            Record::RpcFailure { node, sent, cause, .. } => {
                self.update(node, |track| track.add_failure(ms(*sent), *cause, max_len));
            }
            Record::Reorg { node, height, depth } => {
                self.update(node, |track| track.add_reorg(at, *height, *depth, max_len));
            }
            Record::Peers { node, count, .. } => self.update(node, |track| track.add_peers(*count)),
            Record::Node { node, event } => self.update(node, |track| track.add_event(at, event, max_len)),
            Record::Validators { node, sent, height, .. } => {
                let is_newer = Some(*height) > timeline.validators_height;
                self.add_validators(ms(*sent), node, is_newer);
            }
            // A key move may have changed which node is a validator.
            Record::Upgrade { node, state, .. } if *state == UpgradeState::Replaced => {
                self.add_validators(at, node, true)
            }
            _ => {}
        }
        let height = self.judge.view().quorum_height();
        if height > self.timeline.quorum.last().map_or(0, |(_, last)| *last) {
            self.mark_observed(at);
            self.timeline.quorum.push((at, height));
        }
    }

    /// Records that the height reached by a quorum of validators was known at time `until`. If it was last known more
    /// than [`GAP`] earlier, the time in between counts as unobserved.
    fn mark_observed(&mut self, until: i64) {
        if self.teardown().is_some() {
            return;
        }
        let timeline = &mut self.timeline;
        if until - timeline.observed_until > GAP && !timeline.quorum.is_empty() {
            timeline.unobserved.push((timeline.observed_until, until));
        }
        timeline.observed_until = timeline.observed_until.max(until);
    }

    /// Returns when the network became ready.
    pub(crate) fn ready(&self) -> Option<i64> {
        self.state.ready.map(ms)
    }

    /// Returns when the teardown began.
    pub(crate) fn teardown(&self) -> Option<i64> {
        self.state.start_of(Phase::TearingDown).map(ms)
    }

    /// Returns when the teardown began or, if it has not, the time of the latest record.
    fn end(&self) -> i64 {
        self.teardown().unwrap_or(ms(self.state.now))
    }

    fn update(&mut self, node: &str, change: impl FnOnce(&mut Track)) {
        if let Some(track) = self.tracks.get_mut(node) {
            change(track);
        }
    }

    /// Records the voting power that `node` reports for itself. If `for_network`, also records the validator set that
    /// `node` reports as the network's, unless a set for a greater height is already known.
    fn add_validators(&mut self, at: i64, node: &str, for_network: bool) {
        let Some((height, powers)) = self.judge.view().validators_of(node) else {
            return;
        };
        if let Some(track) = self.tracks.get_mut(node) {
            push_change(&mut track.powers, at, powers.get(node).unwrap_or(&0));
        }
        let timeline = &mut self.timeline;
        let is_change = !powers.is_empty() && timeline.validators.last().is_none_or(|(_, last)| last != powers);
        if for_network && is_change && Some(height) >= timeline.validators_height {
            timeline.validators_height = Some(height);
            push_change(&mut timeline.validators, at, powers);
        }
    }

    /// Returns the latest time at which the chain was seen to be still at its current height, ignoring teardown.
    fn unchanged_until(&self) -> i64 {
        let confirmed = self
            .judge
            .view()
            .stall_confirmed_until()
            .filter(|_| self.teardown().is_none());
        confirmed.map_or(0, ms).max(self.timeline.observed_until)
    }

    /// Returns the (from, to) intervals in which too few nodes were observed to know the height that a quorum had
    /// reached, including an interval that is still open.
    fn gaps(&self) -> Vec<(i64, i64)> {
        let last = Some((self.unchanged_until(), self.end())).filter(|(from, to)| to - from > GAP);
        self.timeline.unobserved.iter().copied().chain(last).collect()
    }

    /// Returns the longest time without a block between network readiness and teardown (or now), as (start, duration).
    /// Time in which too few nodes were observed does not count.
    pub(crate) fn longest_stall(&self) -> Option<(i64, i64)> {
        let (from, to, gaps) = (self.ready()?, self.end(), self.gaps());
        let increases = self.timeline.quorum.iter().map(|(at, _)| *at).filter(|at| *at < to);
        let ends: Vec<i64> = increases.chain([to]).collect();
        let stalls = ends.windows(2).map(|pair| {
            // If the height increased during a gap, the time of the increase is unknown.
            let gap = gaps.binary_search_by_key(&pair[1], |(_, to)| *to);
            let until = gap.map_or(pair[1], |gap| gaps[gap].0);
            let since = pair[0].max(from);
            (since, until - since)
        });
        stalls.max_by_key(|(_, time)| *time).filter(|(_, time)| *time > 0)
    }

    /// Returns the width in milliseconds of the time buckets for downsampling the height curves. The width is a power
    /// of two, so that points already drawn in the live report rarely move.
    pub(super) fn bucket_width(&self) -> i64 {
        let buckets = (MAX_POINTS / self.tracks.len().max(1)).clamp(100, 2000);
        let width = ms(self.state.now) / i64::try_from(buckets).unwrap_or(1);
        width.max(1).unsigned_abs().next_power_of_two().cast_signed()
    }

    /// Returns the maximum number of uninterrupted parts of a node's height curve that the report keeps. The same limit
    /// applies to the node's RPC failures and to its process events.
    pub(super) fn max_segments(&self) -> usize {
        (MAX_SEGMENTS / self.tracks.len().max(1)).clamp(50, 2000)
    }

    /// Returns the verdict and findings so far, with each step's display title. Omits the `run/incomplete` finding
    /// while the run is in progress.
    fn report(&self, progress: RunProgress) -> Report {
        let mut report = self.judge.report();
        if progress == RunProgress::Live {
            report.findings.retain(|finding| finding.code != INCOMPLETE_CODE);
            report.verdict = (report.findings.first()).map_or(Verdict::Passed, |worst| worst.class);
        }
        // Prefer a step's name to its ID.
        for step in &mut report.steps {
            if let Some(planned) = self.state.plan.steps.get(step.index) {
                step.title = describe::title(planned);
            }
        }
        report
    }

    /// Returns the data for the HTML report. It includes at most `log_bytes` of the logs.
    pub(crate) fn data(&self, logs: &LogIndex, log_bytes: u64, progress: RunProgress) -> PageData {
        let (plan, timeline, report) = (&self.state.plan, &self.timeline, self.report(progress));
        let (zero, width) = (self.ready().unwrap_or(0), self.bucket_width());
        let started = report.faults.iter().filter(|one| one.planned_ms.is_some());
        let started: BTreeSet<&StepId> = started.map(|one| &one.id).collect();
        // The targets of a fault on the proposer are only in the report.
        let fault_descriptions = (plan.every_fault())
            .filter(|fault| matches!(fault.targets, Targets::Nodes(_)) && started.contains(&fault.id))
            .map(|fault| (fault.id.clone(), describe::describe_fault(fault)));
        let restarts = plan.every_fault().filter(|fault| fault.impact().restarts());
        let origin = &self.state.origin;
        let wall = ms(Ms(origin.wall)) + zero;
        // While the run is in progress, the page follows the end of the logs.
        let cause = Cause::of(&report, plan, wall).filter(|_| progress != RunProgress::Live);
        let titles =
            (report.findings.iter()).filter_map(|one| Some((one.code.to_string(), codes::find(one.code.as_str())?.1)));
        let block_stride = timeline.quorum.len().div_ceil(MAX_BLOCKS).next_power_of_two();
        let blocks = timeline.height_increases().step_by(block_stride);
        let node_data = |node: &Node| self.tracks[&node.name].data(node, zero, width);
        let mut load = timeline.load.clone();
        load.sort_by(|one, other| one.id.cmp(&other.id));
        load.iter_mut().for_each(|point| point.at -= zero);
        PageData {
            trialnet: origin.trialnet.clone(),
            run: origin.run.clone(),
            scenario: plan.title(),
            network_name: plan.network_name.clone(),
            description: plan.description.clone(),
            backend: plan.backend,
            seed: plan.seed.to_string(),
            wall,
            progress,
            phase: self.state.phase().map(phase_name),
            ready: self.ready().is_some(),
            start: -zero,
            end: ms(self.state.now) - zero,
            settling: self.state.start_of(Phase::Settling).map(|at| ms(at) - zero),
            teardown: self.teardown().map(|at| at - zero),
            poll: plan.poll_interval().0,
            clusters: crate::describe::describe_clusters(plan),
            fault_descriptions: fault_descriptions.collect(),
            upgrade_faults: plan.upgrade_faults().map(|fault| fault.id.clone()).collect(),
            restart_faults: restarts.map(|fault| fault.id.clone()).collect(),
            titles: titles.collect(),
            logs: LogData::read(logs, cause.as_ref(), wall, log_bytes),
            report,
            nodes: plan.network.nodes.iter().map(node_data).collect(),
            quorum: flatten_curve(&timeline.quorum, width, zero),
            unobserved: self.gaps().iter().map(|(from, to)| (from - zero, to - zero)).collect(),
            blocks: blocks
                .flat_map(|one| [one.at - zero, one.interval, safe_integer(one.blocks)])
                .collect(),
            longest_stall: self.longest_stall().map(|(from, time)| (from - zero, time)),
            block_stride,
            validators: shifted(&timeline.validators, zero),
            load,
            lanes: timeline.curves.lanes(self.judge.view(), plan, zero),
            poll_delays: (timeline.poll_delays.iter())
                .flat_map(|(at, by)| [at - zero, *by])
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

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
        assert_eq!(collector.timeline.unobserved, []);
    }

    #[test]
    fn unobserved_time_is_not_a_stall() {
        let mut collector = running_network();
        // Trialnet itself was suspended for seven seconds.
        feed_samples(&mut collector, 10_000, 45);
        feed_samples(&mut collector, 10_200, 46);
        assert_eq!(collector.longest_stall().map(|(_, time)| time), Some(200));
        assert_eq!(collector.timeline.unobserved, [(3_003, 10_003)]);
        let blocks: Vec<_> = collector.timeline.height_increases().collect();
        let blocks = &blocks[blocks.len() - 2..];
        assert_eq!((blocks[0].interval, blocks[0].blocks), (233, 30));
        assert_eq!((blocks[1].interval, blocks[1].blocks), (200, 1));
        // A trailing gap is not a stall either.
        collector.feed(&sample::at(20_000, Record::Phase(Phase::TearingDown)));
        assert_eq!(collector.longest_stall().map(|(_, time)| time), Some(200));
    }
}
