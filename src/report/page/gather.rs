//! What the page shows, gathered record by record and thin enough to be drawn at any moment: of a run that is over as of one that goes on.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use trialnet_judge::Judge;
use trialnet_model::record::{NodeEvent, Phase, Record, Sample, Silence, Stamped, UpgradeState};
use trialnet_model::verdict::{Finding, Report, Verdict};
use trialnet_model::{Ms, Node, NodeName, Plan, Role, Targets, codes};

use super::super::excerpt::{self, Excerpt};
use super::super::view::phase_word;
use super::super::words;
use super::word;

/// So many points of all curves are drawn at most; more cannot be told apart.
const POINTS: usize = 60_000;
/// So many blocks are kept with their time, the latest of each stretch where there were more.
const BLOCKS: usize = 20_000;
/// So many stretches are drawn of all nodes, and as many silences and things that happened: of a node that flaps for an hour more cannot be told apart either.
const STRETCHES: usize = 20_000;
/// So many validator sets are shown; of more the last ones. Likewise of what a node calls itself, and of its power.
const SETS: usize = 200;
/// Three intervals of the heartbeat (one second): a longer time without an answer was not observed.
const GAP: i64 = 3000;
/// How often it is looked until when the quorum's height was seen to stand still.
const LOOK: i64 = 500;
/// The greatest whole number that a script is exact with: a node may claim any height.
const MOST: i64 = (1 << 53) - 1;
/// The latest moment that is believed, in milliseconds: the sum of two is still a date for a script.
const LATEST: i64 = 1 << 51;
/// So many findings get an excerpt of their logs.
const EXCERPTS: usize = 20;
/// So many lines of each log; and where a finding is about the whole network, so many of each of so many nodes.
const LINES: usize = 14;
const FEW: usize = 5;
const WITNESSES: usize = 4;
/// The finding that every run has until its last record.
const CUT_OFF: &str = "run/cut-off";

/// Whether a run goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Life {
    /// It does, and the page follows it.
    Live,
    /// It came to its end.
    Whole,
    /// It was ended before its verdict.
    CutOff,
}

/// What the script gets. All times are milliseconds from *ready*, or from the start where it never came.
#[derive(Debug, Serialize)]
pub(crate) struct Data {
    trialnet: String,
    run: String,
    pub(crate) scenario: String,
    about: Option<String>,
    backend: String,
    /// As text: a script would round it.
    seed: String,
    /// Unix time in milliseconds at 0.
    wall: i64,
    life: Life,
    /// What it does at the moment, or did last.
    phase: Option<&'static str>,
    ready: bool,
    start: i64,
    end: i64,
    /// When the settling and the removal began.
    settling: Option<i64>,
    removal: Option<i64>,
    /// How often a node is asked.
    poll: u64,
    report: Report,
    /// What the faults do that have begun, by their ids.
    told: BTreeMap<String, String>,
    /// The titles of the codes of the findings.
    titles: BTreeMap<String, &'static str>,
    /// By the finding's place.
    excerpts: BTreeMap<usize, Vec<Excerpt>>,
    /// For so many findings logs were looked at; for none while the run goes on.
    excerpted: usize,
    nodes: Vec<NodeData>,
    /// The height that a quorum has reached: time and height in turn.
    quorum: Vec<i64>,
    /// From, to: too few nodes were observed to know it.
    unseen: Vec<(i64, i64)>,
    /// When it grew, after how long each block came, and how many did: in turn.
    blocks: Vec<i64>,
    /// The longest time from *ready* to the removal in which it was seen not to grow: from when on, and how long.
    longest: Option<(i64, i64)>,
    /// Only each so manieth growth is there.
    thinned: usize,
    /// From when on which validators had which power.
    validators: Vec<(i64, BTreeMap<String, u64>)>,
    load: Vec<LoadPoint>,
    /// When trialnet itself was late, and by how much: in turn.
    late: Vec<i64>,
}

#[derive(Debug, Serialize)]
struct NodeData {
    name: NodeName,
    role: String,
    version: String,
    /// Pieces of its curve, each of time and height in turn; between two nothing was observed.
    heights: Vec<Vec<i64>>,
    /// How long answers took, in milliseconds: the median, the slowest of a hundred (p99), the slowest.
    latency: Option<[u32; 3]>,
    answers: u64,
    /// How many it had last, at least and at most.
    peers: Option<[u64; 3]>,
    /// Its power by its own account of the set.
    powers: Vec<(i64, u64)>,
    /// What it called itself from when on.
    versions: Vec<(i64, String)>,
    /// From, to, why it gave no answer, and how often it fell silent then: in between it did answer if that is more than once.
    silent: Vec<Silent>,
    /// What happened to its processes; of several things that are too close together the last, and how many they were.
    events: Vec<Happened>,
    restarts: u64,
}

type Silent = (i64, i64, Silence, u32);
type Happened = (i64, String, u32);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct LoadPoint {
    id: String,
    at: i64,
    sent: u64,
    accepted: u64,
    refused: u64,
}

/// Gathers what the page shows. Times are from the start here.
pub(crate) struct Gather {
    pub(super) plan: Plan,
    pub(super) judge: Judge,
    begin: Option<(String, String, u64)>,
    now: i64,
    phase: Option<Phase>,
    pub(super) ready: Option<i64>,
    settling: Option<i64>,
    pub(super) removal: Option<i64>,
    /// In the order of the plan.
    tracks: Vec<Track>,
    by_name: BTreeMap<NodeName, usize>,
    quorum: Vec<(i64, u64)>,
    /// Until when the quorum's height is known, and when that was looked at last.
    known: i64,
    looked: i64,
    /// Stretches in which it was not, ascending.
    unseen: Vec<(i64, i64)>,
    pub(super) blocks: Vec<Growth>,
    /// With the height at which each was reported.
    validators: Vec<(i64, u64, BTreeMap<String, u64>)>,
    load: BTreeMap<String, Vec<LoadPoint>>,
    late: Vec<(i64, i64)>,
}

/// Blocks of which nobody saw the ones between the first and the last: a poll may find several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Growth {
    pub(super) at: i64,
    /// After so many milliseconds each came, on the average.
    pub(super) each: i64,
    pub(super) blocks: u64,
}

/// What is gathered of one node.
#[derive(Debug, Default)]
struct Track {
    heights: Vec<Piece>,
    last: Option<i64>,
    /// How many answers took so many milliseconds.
    took: BTreeMap<u32, u64>,
    peers: Option<[u64; 3]>,
    powers: Vec<(i64, u64)>,
    versions: Vec<(i64, String)>,
    silent: Vec<Silent>,
    events: Vec<Happened>,
    starts: BTreeMap<String, u64>,
}

/// A stretch of a curve without a gap.
#[derive(Debug, Default)]
struct Piece {
    points: Vec<(i64, u64)>,
    /// How many were left when it was last thinned.
    thinned: usize,
}

fn ms(time: Ms) -> i64 {
    i64::try_from(time.0).unwrap_or(LATEST).min(LATEST)
}

impl Gather {
    pub(crate) fn new(plan: Plan) -> Self {
        let nodes = &plan.network.nodes;
        Self {
            judge: Judge::new(&plan),
            begin: None,
            now: 0,
            phase: None,
            ready: None,
            settling: None,
            removal: None,
            tracks: nodes.iter().map(|_| Track::default()).collect(),
            by_name: (nodes.iter().map(|node| node.name.clone())).zip(0..).collect(),
            quorum: Vec::new(),
            known: 0,
            looked: 0,
            unseen: Vec::new(),
            blocks: Vec::new(),
            validators: Vec::new(),
            load: BTreeMap::new(),
            late: Vec::new(),
            plan,
        }
    }

    /// The run's id, once it is known.
    pub(crate) fn run(&self) -> Option<&str> {
        self.begin.as_ref().map(|(_, run, _)| run.as_str())
    }

    pub(crate) fn feed(&mut self, stamped: &Stamped) {
        // Before the record that may come after a gap, or that ends what is watched.
        let ends = stamped.record == Record::Phase(Phase::TearingDown);
        let awaited = matches!(stamped.record, Record::Sample(_)) && ms(stamped.at) - self.known > GAP;
        if ends || awaited || ms(stamped.at) - self.looked >= LOOK {
            self.looked = ms(stamped.at);
            self.known_until(self.seen_still());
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
                    Phase::TearingDown => self.removal = Some(at),
                    Phase::Preparing | Phase::Starting | Phase::Running => {}
                }
            }
            Record::Sample(sample) => {
                let (width, most) = (self.width(), self.stretches());
                if let Some(track) = self.track(&sample.node) {
                    track.sample(sample, width, most);
                }
            }
            Record::Silent { node, sent, cause, .. } => {
                let most = self.stretches();
                if let Some(track) = self.track(node) {
                    track.silent(ms(*sent), *cause, most);
                }
            }
            Record::Peers { node, count, .. } => {
                if let Some(track) = self.track(node) {
                    let [_, least, greatest] = track.peers.unwrap_or([*count; 3]);
                    track.peers = Some([*count, least.min(*count), greatest.max(*count)]);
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
                    self.validator_set(ms(*sent), node);
                }
                self.power_of(ms(*sent), node);
            }
            // A key may have another node.
            Record::Upgrade {
                node,
                state: UpgradeState::Replaced,
                ..
            } => {
                self.validator_set(at, node);
                self.power_of(at, node);
            }
            Record::Node { node, event } => {
                let most = self.stretches();
                if let Some(track) = self.track(node) {
                    track.event(at, event, most);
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
            Record::Late { by, .. } => self.late.push((at, ms(*by))),
            _ => {}
        }
        self.grown(at);
    }

    fn track(&mut self, node: &str) -> Option<&mut Track> {
        self.tracks.get_mut(*self.by_name.get(node)?)
    }

    /// The voting power that a node says it has.
    fn power_of(&mut self, at: i64, node: &str) {
        let Some((_, powers)) = self.judge.validators_of(node) else {
            return;
        };
        let power = powers.get(node).copied().unwrap_or(0);
        if let Some(track) = self.track(node)
            && track.powers.last().is_none_or(|(_, last)| *last != power)
        {
            push_last(&mut track.powers, (at, power));
        }
    }

    /// The set of the network is the one of the highest height that any node tells.
    fn validator_set(&mut self, at: i64, node: &str) {
        let Some((height, powers)) = self.judge.validators_of(node) else {
            return;
        };
        let last = self.validators.last();
        if powers.is_empty() || last.is_some_and(|(_, known, set)| height < *known || set == powers) {
            return;
        }
        let set = (at, height, powers.clone());
        push_last(&mut self.validators, set);
    }

    /// The quorum's height after a record.
    fn grown(&mut self, at: i64) {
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
                self.blocks.push(Growth { at, each, blocks });
                self.known_until(at);
            }
            None => self.known = at,
        }
        self.quorum.push((at, height));
    }

    /// Until when the quorum's height certainly was what it is; what comes after the removal began says nothing of before.
    fn seen_still(&self) -> i64 {
        let still = self.judge.seen_still().filter(|_| self.removal.is_none());
        still.map_or(self.known, |until| ms(until).max(self.known))
    }

    /// The quorum's height is known again, or still.
    fn known_until(&mut self, until: i64) {
        if self.removal.is_some() {
            return;
        }
        if until - self.known > GAP && !self.quorum.is_empty() {
            self.unseen.push((self.known, until));
        }
        self.known = self.known.max(until);
    }

    /// When what is watched ends, or now.
    fn end(&self) -> i64 {
        self.removal.unwrap_or(self.now)
    }

    /// The stretches in which too few nodes were observed to know the quorum's height, up to the end.
    fn gaps(&self) -> Vec<(i64, i64)> {
        let last = Some((self.seen_still(), self.end())).filter(|(from, to)| to - from > GAP);
        self.unseen.iter().copied().chain(last).collect()
    }

    /// The longest time from *ready* to the removal, or until now, in which no block came: from when on, and how long. What nobody observed does not count.
    pub(super) fn longest(&self) -> Option<(i64, i64)> {
        let (from, to, gaps) = (self.ready?, self.end(), self.gaps());
        let grew = self.quorum.iter().map(|(at, _)| *at).filter(|at| *at < to);
        let ends: Vec<i64> = grew.chain([to]).collect();
        let still = ends.windows(2).map(|pair| {
            // Where it had grown when it was seen again, nobody knows when.
            let gap = gaps.binary_search_by_key(&pair[1], |(_, to)| *to);
            let until = gap.map_or(pair[1], |gap| gaps[gap].0);
            let since = pair[0].max(from);
            (since, until - since)
        });
        still.max_by_key(|(_, time)| *time).filter(|(_, time)| *time > 0)
    }

    /// Of so many milliseconds one point of a curve is kept. It only doubles, so that what was drawn once stays as it is for a while.
    fn width(&self) -> i64 {
        let buckets = (POINTS / self.tracks.len().max(1)).clamp(100, 2000);
        let width = self.now / i64::try_from(buckets).unwrap_or(1);
        width.max(1).unsigned_abs().next_power_of_two().cast_signed()
    }

    /// So many pieces of its curve, silences and things that happened are kept of each node.
    fn stretches(&self) -> usize {
        (STRETCHES / self.tracks.len().max(1)).clamp(50, 2000)
    }

    /// What was logged around `wall` by a node, or where the network is meant by the validators that are the furthest behind.
    fn logs(&self, folder: &Path, node: Option<&str>, wall: i64) -> Vec<Excerpt> {
        if let Some(node) = node {
            return excerpt::around(folder, node, wall, LINES);
        }
        let mut nodes: Vec<&Node> = self.plan.network.nodes.iter().collect();
        nodes.sort_by_key(|node| (node.role != Role::Validator, self.judge.height(&node.name)));
        let logs = nodes.into_iter().take(WITNESSES);
        logs.flat_map(|node| excerpt::around(folder, &node.name, wall, FEW))
            .collect()
    }

    /// All of it as it is now; with excerpts of the logs in `folder` once the run is over.
    pub(crate) fn data(&self, folder: &Path, life: Life) -> Data {
        let zero = self.ready.unwrap_or(0);
        let mut report = self.judge.report();
        if life == Life::Live {
            report.findings.retain(|finding| finding.code != CUT_OFF);
            report.verdict = (report.findings.first()).map_or(Verdict::Passed, |worst| worst.class);
        }
        for step in &mut report.steps {
            // Its name says more than its id.
            if let Some(planned) = self.plan.steps.get(step.index) {
                step.title = words::title(planned);
            }
        }
        // Whom a fault strikes that picks the proposer is only in the report.
        let told = (self.plan.every_fault())
            .filter(|fault| matches!(fault.targets, Targets::Nodes(_)))
            .filter(|fault| {
                report
                    .faults
                    .iter()
                    .any(|one| one.id == fault.id && one.planned_ms.is_some())
            })
            .map(|fault| (fault.id.clone(), words::fault(fault)))
            .collect();
        let (trialnet, run, wall) = self.begin.clone().unwrap_or_default();
        let wall = ms(Ms(wall)) + zero;
        let moment = |finding: &Finding| wall + finding.since_ms.clamp(-LATEST, LATEST);
        let most = if life == Life::Live { 0 } else { EXCERPTS };
        let excerpts = report.findings.iter().enumerate().take(most);
        let excerpts = excerpts
            .map(|(at, finding)| (at, self.logs(folder, finding.node.as_deref(), moment(finding))))
            .filter(|(_, logs)| !logs.is_empty())
            .collect();
        let titles = report.findings.iter().filter_map(|finding| {
            let (_, title, _) = codes::find(&finding.code)?;
            Some((finding.code.clone(), *title))
        });
        let width = self.width();
        let thinned = self.blocks.len().div_ceil(BLOCKS).max(1).next_power_of_two();
        let shifted = |point: &LoadPoint| LoadPoint {
            at: point.at - zero,
            ..point.clone()
        };
        Data {
            trialnet,
            run,
            scenario: self.plan.scenario.clone(),
            about: self.plan.about.clone(),
            backend: word(&self.plan.backend),
            seed: self.plan.seed.to_string(),
            wall,
            life,
            phase: self.phase.map(phase_word),
            ready: self.ready.is_some(),
            start: -zero,
            end: self.now - zero,
            settling: self.settling.map(|at| at - zero),
            removal: self.removal.map(|at| at - zero),
            poll: self.plan.poll_interval().0,
            told,
            titles: titles.collect(),
            excerpts,
            excerpted: most,
            report,
            nodes: (self.plan.network.nodes.iter().zip(&self.tracks))
                .map(|(node, track)| track.data(node, zero, width))
                .collect(),
            quorum: pairs(&thin(&self.quorum, width), zero),
            unseen: (self.gaps().iter())
                .map(|(from, to)| (from - zero, to - zero))
                .collect(),
            blocks: (self.blocks.iter().step_by(thinned))
                .flat_map(|growth| {
                    let blocks = i64::try_from(growth.blocks).unwrap_or(MOST).min(MOST);
                    [growth.at - zero, growth.each, blocks]
                })
                .collect(),
            longest: self.longest().map(|(from, time)| (from - zero, time)),
            thinned,
            validators: (self.validators.iter())
                .map(|(at, _, set)| (at - zero, set.clone()))
                .collect(),
            load: self.load.values().flatten().map(shifted).collect(),
            late: self.late.iter().flat_map(|(at, by)| [at - zero, *by]).collect(),
        }
    }
}

impl Track {
    fn sample(&mut self, sample: &Sample, width: i64, most: usize) {
        let at = ms(sample.sent);
        let gap = self.last.is_none_or(|last| at - last > GAP);
        // A silence ended it too, and lasted until now.
        let silence = (self.silent.last_mut()).filter(|(_, to, ..)| self.last.is_none_or(|last| *to > last));
        let apart = gap || silence.is_some();
        if let Some((_, to, ..)) = silence {
            *to = at;
        }
        if apart {
            self.heights.push(Piece::default());
        }
        self.last = Some(at);
        let took = u32::try_from(sample.took.0).unwrap_or(u32::MAX);
        *self.took.entry(took).or_default() += 1;
        if let Some(piece) = self.heights.last_mut() {
            piece.push((at, sample.height), width);
        }
        if apart {
            let begins = |piece: &Piece| piece.points.first().map_or(at, |first| first.0);
            bound(&mut self.heights, most, begins, |piece, next| piece.join(&next, width));
        }
        if self.versions.last().is_none_or(|(_, last)| *last != sample.version) {
            push_last(&mut self.versions, (at, sample.version.clone()));
        }
    }

    fn silent(&mut self, at: i64, cause: Silence, most: usize) {
        match self.silent.last_mut() {
            Some((_, to, last, _)) if *last == cause && at - *to <= GAP && self.last.is_none_or(|seen| seen <= *to) => {
                *to = at;
            }
            last => {
                if let Some((_, to, ..)) = last.filter(|(_, to, ..)| self.last.is_none_or(|seen| seen <= *to)) {
                    *to = at;
                }
                self.silent.push((at, at, cause, 1));
                bound(
                    &mut self.silent,
                    most,
                    |silent| silent.0,
                    |silent, (_, to, _, times)| {
                        silent.1 = to;
                        silent.3 += times;
                    },
                );
            }
        }
    }

    fn event(&mut self, at: i64, event: &NodeEvent, most: usize) {
        let words = match event {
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
                asked,
                cause,
                ..
            } => {
                let how = match (code, signal) {
                    (Some(code), _) => format!("with {code}"),
                    (None, Some(signal)) => format!("by signal {signal}"),
                    (None, None) => "in an unknown way".to_owned(),
                };
                let who = if *asked { "ended by trialnet" } else { "ended by itself" };
                format!(
                    "{component} {who}, {how}{}",
                    trialnet_model::crash::explanation(cause.as_deref(), &[])
                )
            }
            NodeEvent::Wiped => "its data were removed".to_owned(),
            NodeEvent::Damaged { file, .. } => format!("{file} was damaged"),
        };
        self.events.push((at, words, 1));
        bound(
            &mut self.events,
            most,
            |event| event.0,
            |event, (at, words, times)| {
                *event = (at, words, event.2 + times);
            },
        );
    }

    /// The longest time that so many of a hundred answers took at most.
    fn latency(&self, answers: u64, share: u64) -> u32 {
        let mut left = answers * share / 100;
        let within = self.took.iter().find(|(_, count)| match left.checked_sub(**count) {
            Some(rest) if rest > 0 => {
                left = rest;
                false
            }
            _ => true,
        });
        within.or(self.took.last_key_value()).map_or(0, |(took, _)| *took)
    }

    fn data(&self, node: &Node, zero: i64, width: i64) -> NodeData {
        let answers: u64 = self.took.values().sum();
        let shift = |(at, value): &(i64, u64)| (at - zero, *value);
        NodeData {
            name: node.name.clone(),
            role: word(&node.role),
            version: node.version.clone(),
            heights: (self.heights.iter())
                .map(|piece| pairs(&thin(&piece.points, width), zero))
                .collect(),
            latency: (answers > 0).then(|| [50, 99, 100].map(|share| self.latency(answers, share))),
            answers,
            peers: self.peers,
            powers: self.powers.iter().map(shift).collect(),
            versions: (self.versions.iter())
                .map(|(at, version)| (at - zero, version.clone()))
                .collect(),
            silent: (self.silent.iter())
                .map(|(from, to, why, times)| (from - zero, to - zero, *why, *times))
                .collect(),
            events: (self.events.iter())
                .map(|(at, words, times)| (at - zero, words.clone(), *times))
                .collect(),
            restarts: self.restarts(),
        }
    }

    fn restarts(&self) -> u64 {
        self.starts.values().copied().max().unwrap_or(0).saturating_sub(1)
    }
}

impl Piece {
    fn join(&mut self, next: &Self, width: i64) {
        self.points.extend(&next.points);
        self.points = thin(&self.points, width);
    }

    /// Grows, and is thinned now and then: a run of days takes no more memory than one of an hour.
    fn push(&mut self, point: (i64, u64), width: i64) {
        self.points.push(point);
        if self.points.len() >= 2 * self.thinned.max(2000) {
            self.points = thin(&self.points, width);
            self.thinned = self.points.len();
        }
    }
}

/// Adds one; of more than so many the first goes.
fn push_last<T>(all: &mut Vec<T>, one: T) {
    if all.len() == SETS {
        all.remove(0);
    }
    all.push(one);
}

/// Where there are more than `most` in the order of time, those that begin in the same stretch of it become one. Stretches are no longer than they have to be, and
/// double, so that what was drawn once stays as it is for a while.
fn bound<T>(all: &mut Vec<T>, most: usize, begins: impl Fn(&T) -> i64, join: impl Fn(&mut T, T)) {
    if all.len() <= most {
        return;
    }
    let mut width = 1;
    let together = |one: &T, other: &T, width: i64| begins(one).div_euclid(width) == begins(other).div_euclid(width);
    // Room for as many again, or all would be looked at for each that comes.
    while all.chunk_by(|one, other| together(one, other, width)).count() > most / 2 && width < LATEST {
        width *= 2;
    }
    let mut few: Vec<T> = Vec::new();
    let mut begun = None;
    for one in all.drain(..) {
        let stretch = begins(&one).div_euclid(width);
        match few.last_mut().filter(|_| begun == Some(stretch)) {
            Some(last) => join(last, one),
            None => few.push(one),
        }
        begun = Some(stretch);
    }
    *all = few;
}

/// Of each stretch of time the last point, and the first two between which the curve goes back: nobody may miss that. The first and the last stay.
fn thin(points: &[(i64, u64)], width: i64) -> Vec<(i64, u64)> {
    let mut thin: Vec<(i64, u64)> = Vec::new();
    let mut fallen = None;
    for (at, point) in points.iter().enumerate() {
        let next = points.get(at + 1);
        let stretch = point.0.div_euclid(width);
        let last_of_its = next.is_none_or(|next| next.0.div_euclid(width) != stretch);
        let fell = at > 0 && points[at - 1].1 > point.1 && fallen != Some(stretch);
        if fell {
            fallen = Some(stretch);
        }
        let falls = fell || next.is_some_and(|next| next.1 < point.1 && fallen != Some(next.0.div_euclid(width)));
        // Of a stretch without growth both ends are enough.
        let level = thin.last().is_some_and(|last| last.1 == point.1) && next.is_some_and(|next| next.1 == point.1);
        if at == 0 || falls || (last_of_its && !level) {
            thin.push(*point);
        }
    }
    thin
}

fn pairs(points: &[(i64, u64)], zero: i64) -> Vec<i64> {
    (points.iter())
        .flat_map(|(at, height)| [at - zero, i64::try_from(*height).unwrap_or(MOST).min(MOST)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::sample;
    use super::*;

    /// Four validators that make a block each 200 ms up to three seconds, of which the last are the ready network's.
    fn grown() -> Gather {
        let mut gather = Gather::new(sample::plan());
        for height in 1..=15 {
            heard(&mut gather, 200 * height, height);
            if height == 5 {
                gather.feed(&sample::at(1_050, Record::Ready));
            }
        }
        gather
    }

    fn heard(gather: &mut Gather, sent: u64, height: u64) {
        for (after, node) in (1..).zip(sample::names("validator", 4)) {
            gather.feed(&sample::at(sent + after, sample::status(&node, sent, height)));
        }
    }

    #[test]
    fn a_chain_that_halts_for_good_stands_still_until_the_end() {
        let mut gather = grown();
        for second in 4..=13 {
            heard(&mut gather, 1_000 * second, 15);
        }
        assert_eq!(gather.longest(), Some((3_003, 10_001)), "so far");
        gather.feed(&sample::at(13_100, Record::Phase(Phase::TearingDown)));
        gather.feed(&sample::at(19_000, Record::End));
        assert_eq!(gather.longest(), Some((3_003, 10_097)));
        assert_eq!(gather.unseen, []);
    }

    #[test]
    fn what_nobody_observed_is_no_stall_and_its_blocks_count() {
        let mut gather = grown();
        // Trialnet itself stood still for seven seconds.
        heard(&mut gather, 10_000, 45);
        heard(&mut gather, 10_200, 46);
        assert_eq!(gather.longest().map(|(_, time)| time), Some(200));
        assert_eq!(gather.unseen, [(3_003, 10_003)]);
        let blocks = &gather.blocks[gather.blocks.len() - 2..];
        assert_eq!((blocks[0].each, blocks[0].blocks), (233, 30));
        assert_eq!((blocks[1].each, blocks[1].blocks), (200, 1));
        // Nor is it one when nothing is heard any more.
        gather.feed(&sample::at(20_000, Record::Phase(Phase::TearingDown)));
        assert_eq!(gather.longest().map(|(_, time)| time), Some(200));
    }

    #[test]
    fn the_logs_of_a_finding_about_the_network_are_those_of_who_is_behind() {
        let folder = tempfile::tempdir().unwrap();
        let logs = folder.path().join("logs");
        std::fs::create_dir(&logs).unwrap();
        for node in sample::names("validator", 4).iter().chain([&"full-0".to_owned()]) {
            std::fs::write(logs.join(format!("{node}.devnode.log")), "a line\n".repeat(20)).unwrap();
        }
        let mut gather = grown();
        gather.feed(&sample::at(3_300, sample::status("validator-2", 3_200, 16)));
        let files = |node| -> Vec<(String, usize)> {
            let logs = gather.logs(folder.path(), node, 0);
            logs.into_iter().map(|log| (log.file, log.lines.len())).collect()
        };
        let order = [0, 1, 3, 2].map(|at| (format!("logs/validator-{at}.devnode.log"), FEW));
        assert_eq!(files(None), order);
        assert_eq!(files(Some("full-0")), [("logs/full-0.devnode.log".to_owned(), LINES)]);
    }

    #[test]
    fn thinned_curves_keep_their_ends_and_every_fall() {
        let points: Vec<(i64, u64)> = (0..1000_i64).map(|at| (at, at.unsigned_abs() / 10)).collect();
        let thinned = thin(&points, 100);
        assert_eq!((thinned.first(), thinned.last()), (Some(&(0, 0)), Some(&(999, 99))));
        assert!(thinned.len() <= 12, "{}", thinned.len());
        let mut fallen = points.clone();
        fallen[555].1 = 3;
        let thinned = thin(&fallen, 100);
        for kept in [(554, 55), (555, 3)] {
            assert!(thinned.contains(&kept), "{thinned:?}");
        }
        assert_eq!(
            thin(&[(0, 1), (50, 1), (150, 1), (250, 1), (350, 1)], 100),
            [(0, 1), (350, 1)]
        );
    }

    #[test]
    fn a_curve_that_is_thinned_as_it_grows_is_the_same_and_stays_short() {
        let points: Vec<(i64, u64)> = (0..200_000_i64)
            .map(|at| (at * 200, at.unsigned_abs() / 3 - 5 * u64::from(at == 123_456)))
            .collect();
        let mut piece = Piece::default();
        for point in &points {
            piece.push(*point, 65_536);
            assert!(piece.points.len() <= 4000);
        }
        assert_eq!(thin(&piece.points, 65_536), thin(&points, 65_536));
    }

    /// A hundred nodes that end, are silent and come back all the time for an hour; what each does is fed to its track, since the judge is not what is asked here.
    #[test]
    fn an_hour_of_a_hundred_nodes_that_flap_is_a_small_page() {
        let mut gather = Gather::new(sample::wide_plan());
        gather.now = 3_600_000;
        let (width, most) = (gather.width(), gather.stretches());
        let mut pieces = 0;
        for (index, name) in (0_i64..).zip(gather.by_name.clone().into_keys()) {
            let track = gather.track(&name).unwrap();
            let mut height = 0;
            for flap in 0..1_200 {
                let at = 3_000 * flap + 7 * index;
                let mut happens = |at, record| match record {
                    Record::Node { event, .. } => track.event(at, &event, most),
                    _ => unreachable!("it is what happened to a process"),
                };
                happens(at, sample::exited(&name, false));
                happens(at + 900, sample::started(&name, 1));
                track.silent(at + 100, Silence::Refused, most);
                for after in [1_000, 1_700, 2_400] {
                    height += 1;
                    let sent = (at + after).unsigned_abs();
                    let Record::Sample(sample) = sample::status(&name, sent, height) else {
                        unreachable!("it is one")
                    };
                    track.sample(&sample, width, most);
                }
            }
            assert_eq!(
                track.silent.iter().map(|silent| silent.3).sum::<u32>(),
                1_200,
                "each is counted"
            );
            assert_eq!(track.events.iter().map(|event| event.2).sum::<u32>(), 2_400);
            assert_eq!(track.restarts(), 1_199);
            let last = track.heights.last().unwrap().points.last();
            assert_eq!(last, Some(&(3_599_400 + 7 * index, 3_600)), "the end is where it was");
            pieces += track.heights.len();
        }
        let page = super::super::html(&gather.data(Path::new("/nonexistent"), Life::Whole), "flapping");
        assert!(page.len() < 5_000_000, "{} bytes", page.len());
        assert!(pieces > 5_000, "{pieces} pieces: it is still seen that they flap");
    }

    #[test]
    fn a_node_that_flaps_now_and_then_is_drawn_as_it_was() {
        let mut all: Vec<Silent> = (0..100)
            .map(|at| (at * 10_000, at * 10_000 + 3_000, Silence::Refused, 1))
            .collect();
        let join = |silent: &mut Silent, next: Silent| {
            silent.1 = next.1;
            silent.3 += next.3;
        };
        let before = all.clone();
        bound(&mut all, 100, |silent| silent.0, join);
        assert_eq!(all, before);
        all.push((1_000_000, 1_000_001, Silence::Timeout, 1));
        bound(&mut all, 100, |silent| silent.0, join);
        assert!((25..=50).contains(&all.len()), "{}", all.len());
        assert_eq!(all[0], (0, 33_000, Silence::Refused, 4));
        assert_eq!(all.last().unwrap().1, 1_000_001);
    }

    #[test]
    fn shares_of_answers() {
        let mut track = Track::default();
        for (took, count) in [(1, 90), (5, 9), (700, 1)] {
            track.took.insert(took, count);
        }
        assert_eq!(
            [50, 90, 91, 99, 100].map(|share| track.latency(100, share)),
            [1, 1, 5, 5, 700]
        );
        track.took = BTreeMap::from([(3, 1)]);
        assert_eq!([50, 99, 100].map(|share| track.latency(1, share)), [3, 3, 3]);
    }
}
