//! Finds the log messages that may explain a failure: those that are unusual for the interval in which it began.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use itertools::Itertools as _;
use trialnet_model::codes::FindingCode;
use trialnet_model::verdict::Report;
use trialnet_model::{Ms, NodeName, Plan, count};

use super::format::{Level, strip_header, template};
use super::{Line, LogIndex};
use crate::millis::{MAX_TIME, ms};

/// The maximum number of notable messages.
const MAX_MESSAGES: usize = 12;
/// The longest time after the start of a failure that still counts as its cause, in milliseconds.
const MAX_DURATION: i64 = 60_000;
/// The interval includes the injection of an active fault up to this many milliseconds before the failure.
const MAX_FAULT_LEAD: i64 = 20_000;
/// A message is more frequent if its rate has grown by this factor…
const MIN_RATE_FACTOR: f64 = 3.0;
/// …and it has this many lines in the interval.
pub(crate) const MIN_FREQUENT_LINES: usize = 8;
/// The usual words for a failed connection or request. Every fault and every probe causes such messages.
const CONNECTION_ERRORS: [&str; 9] = [
    "module=rpc ",
    "connection reset",
    "connection refused",
    "closed network connection",
    "broken pipe",
    "i/o timeout",
    "no route to host",
    "=eof",
    ": eof",
];

/// Where to look for the cause of a run's most severe finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cause {
    /// The interval in Unix milliseconds.
    pub(crate) interval: Range<i64>,
    /// From when until the interval the network ran normally; `None` if that is too short to compare rates with.
    pub(crate) steady_since: Option<i64>,
    /// Whether the chain made no blocks in the interval, so that no repeated message is routine.
    pub(crate) is_stall: bool,
    /// The node of the finding.
    pub(crate) node: Option<NodeName>,
}

impl Cause {
    /// Returns `None` if there is no finding. `zero` is the Unix time from which the times in `report` count.
    pub(crate) fn of(report: &Report, plan: &Plan, zero: i64) -> Option<Self> {
        let is_ready = report.timings.contains_key("run");
        let phases = match is_ready {
            true => ["run", "settle"],
            false => ["prepare", "start"],
        };
        let durations = phases.iter().filter_map(|phase| report.timings.get(*phase));
        let teardown = zero + durations.map(|time| ms(Ms(*time))).sum::<i64>();
        let finding = report.findings.first()?;
        let since = zero + finding.since_ms.clamp(-MAX_TIME, MAX_TIME);
        let faults = report.faults.iter().filter(|fault| finding.faults.contains(&fault.id));
        let injections = faults.filter_map(|fault| Some(zero + fault.planned_ms?.clamp(-MAX_TIME, MAX_TIME)));
        let onset = injections
            .filter(|at| (since - MAX_FAULT_LEAD..since).contains(at))
            .min()
            .unwrap_or(since);
        // A failure is observed up to a block and a poll after the event.
        let lead = ms(plan.network.block_time + plan.poll_interval());
        // The nodes' shutdown is logged in every run, so it is included only if it has failed.
        let end = match since < teardown {
            true => teardown.min(since + MAX_DURATION),
            false => since + MAX_DURATION,
        };
        Some(Self {
            interval: onset - lead..end,
            steady_since: (onset - zero >= 2 * lead && is_ready).then_some(zero),
            is_stall: finding.code == FindingCode::LivenessStall,
            node: finding.node.clone(),
        })
    }
}

/// Why a message is notable, from the strongest reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    /// No node other than the failing one has logged the message.
    OnlyThisNode,
    /// No node has logged the message before the interval.
    New,
    /// The message is much more frequent in the interval than before it.
    MoreFrequent,
    /// The message is repeated during a stall that began too early to compare it with normal operation.
    Repeated,
}

/// The lines that differ only in their numbers, hashes and addresses.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) reason: Reason,
    pub(crate) level: Level,
    /// The first line in the interval, without its timestamp and level.
    pub(crate) text: String,
    /// Whether the message is about a failed connection, which is more often an effect than a cause.
    pub(crate) is_about_connection: bool,
    /// The nodes that have logged the message in the interval.
    pub(crate) nodes: BTreeSet<String>,
    /// The positions of the message's lines in the interval, among all lines.
    pub(crate) lines: Vec<usize>,
    /// The same for the whole run.
    pub(crate) all_lines: Vec<usize>,
}

/// The occurrences of one message.
#[derive(Default)]
struct Occurrences<'a> {
    /// The number of lines while the network started.
    at_start: usize,
    /// The number of lines from then until the interval.
    before: usize,
    /// The positions of the lines in the interval.
    inside: Vec<usize>,
    /// The positions of all lines.
    all: Vec<usize>,
    /// The nodes that have logged the message before the end of the interval.
    nodes: BTreeSet<&'a str>,
}

/// Returns the notable messages among `lines`, which are in the order of time. Errors and warnings come first.
pub(crate) fn find(index: &LogIndex, lines: &[Line], cause: &Cause) -> Vec<Message> {
    let nodes = index.sources().map(super::node_of).collect_vec();
    let mut messages: HashMap<String, Occurrences<'_>> = HashMap::new();
    for (position, line) in lines.iter().enumerate().filter(|(_, line)| !line.is_continuation) {
        let occurrences = messages.entry(template(&line.text)).or_default();
        occurrences.all.push(position);
        if line.at > cause.interval.end {
            continue;
        }
        occurrences.nodes.insert(nodes[line.source]);
        match line.at {
            at if at >= cause.interval.start => occurrences.inside.push(position),
            at if Some(at) < cause.steady_since => occurrences.at_start += 1,
            _ => occurrences.before += 1,
        }
    }
    let lines = &lines[..lines.partition_point(|line| line.at <= cause.interval.end)];
    let (Some(first), Some(last)) = (lines.first(), lines.last()) else {
        return Vec::new();
    };
    // An excerpt of large logs may have no lines from before the interval.
    let steady_since = cause
        .steady_since
        .map(|since| since.max(first.at))
        .filter(|since| *since < cause.interval.start);
    let times = steady_since.map(|since| (cause.interval.start - since, last.at - cause.interval.start));
    let failing = cause
        .node
        .as_deref()
        .filter(|node| nodes.iter().any(|other| other != node));
    let is_early_stall = cause.is_stall && times.is_none();
    let to_message = |(template, occurrences): (String, Occurrences<'_>)| {
        let line = &lines[*occurrences.inside.first()?];
        let is_repeated = is_early_stall && occurrences.inside.len() >= MIN_FREQUENT_LINES;
        let reason = occurrences
            .reason(failing, times, line.level)
            .or(is_repeated.then_some(Reason::Repeated));
        let reason = reason.filter(|_| !template.is_empty())?;
        let node_of = |position: &usize| nodes[lines[*position].source].to_owned();
        let lowercase = line.text.to_lowercase();
        Some(Message {
            is_about_connection: CONNECTION_ERRORS.iter().any(|words| lowercase.contains(words)),
            reason,
            level: line.level,
            text: strip_header(&line.text),
            nodes: occurrences.inside.iter().map(node_of).collect(),
            lines: occurrences.inside,
            all_lines: occurrences.all,
        })
    };
    let rank = |message: &Message| {
        let is_elsewhere = failing.is_some_and(|node| !message.nodes.contains(node));
        // The first error is the likeliest cause of the others. Among other messages, the most repeated one stands out.
        let repeats = if message.level >= Level::Warning {
            0
        } else {
            message.lines.len()
        };
        (
            (message.is_about_connection, Reverse(message.level)),
            is_elsewhere,
            message.reason,
            Reverse(repeats),
            message.lines[0],
        )
    };
    messages
        .into_iter()
        .filter_map(to_message)
        .k_smallest_by_key(MAX_MESSAGES, rank)
        .collect()
}

impl Message {
    /// Says why the message is notable, how often it was logged, and by whom.
    pub(crate) fn describe(&self) -> String {
        let lines = count(self.lines.len(), "line");
        let nodes = self
            .nodes
            .iter()
            .exactly_one()
            .map_or_else(|_| count(self.nodes.len(), "node"), String::clone);
        let hint = if self.is_about_connection {
            "; faults and their probes also cause this"
        } else {
            ""
        };
        match self.reason {
            Reason::OnlyThisNode => format!("only on {nodes}, {lines}{hint}"),
            Reason::New => format!("new, {lines} on {nodes}{hint}"),
            Reason::Repeated => format!("repeated during the stall, {lines} on {nodes}{hint}"),
            Reason::MoreFrequent => format!("much more frequent, {lines} on {nodes}{hint}"),
        }
    }
}

impl Occurrences<'_> {
    /// `times` are the milliseconds of normal operation before the interval, if there is any, and those in it.
    fn reason(&self, failing: Option<&str>, times: Option<(i64, i64)>, level: Level) -> Option<Reason> {
        let rate = |lines: usize, time: i64| lines as f64 / time.max(1) as f64;
        let has_grown =
            |(before, inside)| rate(self.inside.len(), inside) >= MIN_RATE_FACTOR * rate(self.before, before);
        // A restart repeats the messages of the start.
        let is_frequent = self.inside.len() >= MIN_FREQUENT_LINES.max(self.at_start + 1);
        if self.nodes.iter().all(|node| Some(*node) == failing) {
            Some(Reason::OnlyThisNode)
        } else if self.at_start + self.before == 0 {
            // Compared with the start alone, every routine message would be new.
            (times.is_some() || level >= Level::Warning).then_some(Reason::New)
        } else {
            (is_frequent && times.is_some_and(has_grown)).then_some(Reason::MoreFrequent)
        }
    }
}
