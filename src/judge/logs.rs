//! Tracks the log lines that match an `expect.log` or a fatal error pattern, and whether each log was read to its end.
//! Only a completely read log proves that a line is absent.

use std::collections::BTreeMap;

use trialnet_model::crash::{FATAL_LINE_LABEL, TAIL_LABEL};
use trialnet_model::{Condition, Expect, LogPattern, Ms, NodeName};

use crate::Judge;
use crate::findings::DraftFinding;

/// How long before a stall a fatal error may be logged and still explain it. The last height is observed with a delay.
const FATAL_LINE_LEAD: Ms = Ms::secs(5);
/// The maximum number of stored log lines that match a fatal pattern.
const MAX_FATAL_LINES: usize = 10_000;

/// The log lines that matched a pattern, and how completely each log was searched.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    /// The last matching line and its time, by pattern and node.
    matches: BTreeMap<(String, usize), (Ms, String)>,
    /// The lines that match a fatal pattern, as (time, node, line).
    fatal_lines: Vec<(Ms, usize, String)>,
    /// The completed log searches; `None` if the run does not record log searches. The outer key is the step index, or
    /// `None` for the search at the end of the run. The inner map gives the reason for each node whose log is
    /// incomplete.
    pub(crate) reads: Option<BTreeMap<Option<usize>, BTreeMap<NodeName, String>>>,
}

/// Whether the nodes' logs have been searched completely for an `expect.log`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogStatus {
    /// The logs have not been searched to their end yet, so a matching line may still be found.
    Pending,
    /// No matching line can have been missed. Also used if there is no `expect.log`, or log searches are not recorded.
    Complete,
    /// Lines may have been missed, for this reason.
    Incomplete(String),
}

impl Logs {
    /// Returns the last matching line of node `i` for each pattern.
    pub(crate) fn last_matches(&self, i: usize) -> impl Iterator<Item = &str> {
        let own = self.matches.iter().filter(move |((_, node), _)| *node == i);
        own.map(|(_, (_, line))| line.as_str())
    }
}

impl Judge {
    /// Stores a log line of node `i` that matched `pattern`. A pattern that no `expect.log` uses comes from the chain
    /// adapter and indicates a fatal error.
    pub(crate) fn on_log_line(&mut self, i: usize, pattern: &str, line: &str, at: Ms) {
        let mut expectations = (0..self.steps.len()).filter_map(|step| self.expectation(step));
        let is_expected =
            expectations.any(|expect| matches!(&expect.condition, Condition::Log(own) if own.to_string() == pattern));
        if !is_expected && self.logs.fatal_lines.len() < MAX_FATAL_LINES {
            self.logs.fatal_lines.push((at, i, line.to_owned()));
        }
        self.logs.matches.insert((pattern.to_owned(), i), (at, line.to_owned()));
        self.attribute_configured_halt(i);
    }

    /// Returns the last log line of node `i` that matches `pattern`, unless the line is too old to count for `step`.
    pub(crate) fn log_line(&self, pattern: &LogPattern, step: usize, i: usize) -> Option<&str> {
        let (at, line) = self.logs.matches.get(&(pattern.to_string(), i))?;
        (*at >= self.steps[step].logs_since).then_some(line)
    }

    pub(crate) fn describe_log(&self, pattern: &LogPattern, step: usize, nodes: &[usize]) -> String {
        let describe = |i: &usize| {
            let line = self.log_line(pattern, step, *i)?;
            Some(format!("{}: {line}", self.nodes[*i].name))
        };
        let found: Vec<String> = nodes.iter().filter_map(describe).take(3).collect();
        if found.is_empty() {
            return format!("no line with \"{pattern}\"");
        }
        found.join("; ")
    }

    /// Returns the finding's "observed" text. If the node logged a fatal error, that line replaces the last log lines
    /// in the text. An upgrade finding quotes the first fatal error, and a liveness finding quotes the last. A finding
    /// about the whole network quotes the error of any node.
    pub(crate) fn with_fatal_line(&self, draft: &DraftFinding) -> String {
        let observed = draft.observed.as_str();
        let mut matching = self.logs.fatal_lines.iter().filter(|(at, i, _)| match draft.node {
            Some(node) => node == *i,
            None => *at + FATAL_LINE_LEAD >= draft.since,
        });
        let line = if draft.code.starts_with("upgrade/") {
            matching.find(|(at, _, _)| *at >= draft.since)
        } else if draft.code.starts_with("liveness/") {
            matching.next_back()
        } else {
            None
        };
        let Some((_, i, line)) = line else {
            return observed.to_owned();
        };
        let head = observed.split_once(TAIL_LABEL).map_or(observed, |(head, _)| head);
        if head.contains(line.trim()) {
            return head.to_owned();
        }
        match draft.node {
            Some(_) => format!("{head}{FATAL_LINE_LABEL}{line}"),
            None => format!("{head}{FATAL_LINE_LABEL}{}: {line}", self.nodes[*i].name),
        }
    }

    /// Returns whether the logs of `nodes` were searched completely. `step` is `None` for the search at the end of the
    /// run.
    pub(crate) fn log_status(&self, expect: &Expect, step: Option<usize>, nodes: &[usize]) -> LogStatus {
        let (Condition::Log(_), Some(reads)) = (&expect.condition, &self.logs.reads) else {
            return LogStatus::Complete;
        };
        let Some(gaps) = reads.get(&step) else {
            return LogStatus::Pending;
        };
        match nodes.iter().find_map(|i| gaps.get_key_value(&self.nodes[*i].name)) {
            Some((node, reason)) => LogStatus::Incomplete(format!("the log of {node} is incomplete: {reason}")),
            None => LogStatus::Complete,
        }
    }
}
