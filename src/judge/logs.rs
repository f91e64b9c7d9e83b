//! Tracks the matching log lines, and how far the logs have been read: a line counts as absent only from a log that was
//! read to its end.

use std::collections::BTreeMap;

use trialnet_model::crash::TAIL_LABEL;
use trialnet_model::{Condition, Expect, Ms, NodeName};

use crate::Judge;
use crate::findings::DraftFinding;

/// The maximum number of stored log lines that match a fatal pattern.
const MAX_FATAL_LINES: usize = 10_000;

/// The state of the nodes' logs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    /// The last matching line and its time, by pattern and node.
    matches: BTreeMap<(String, usize), (Ms, String)>,
    /// The lines that match a fatal pattern, as (time, node, line).
    fatal_lines: Vec<(Ms, usize, String)>,
    /// For each finished log search, the nodes whose logs were incomplete and why. The key is the step, or `None` for
    /// the end of the run. The field is `None` if the run does not record how far its logs were read.
    pub(crate) reads: Option<BTreeMap<Option<usize>, BTreeMap<NodeName, String>>>,
}

/// How far the logs of an expectation have been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogStatus {
    /// The expectation is not about logs, or the run does not record how far they were read.
    Untracked,
    /// The logs have not been searched to their end yet, so a matching line may still be found.
    Pending,
    /// Every line has been searched.
    Complete,
    /// Lines may have been missed, for this reason.
    Incomplete(String),
}

impl Judge {
    /// Processes a line that was written at `at`. A pattern that no expectation searches for is a fatal pattern.
    pub(crate) fn on_log_line(&mut self, i: usize, pattern: &str, line: &str, at: Ms) {
        let mut expectations = (0..self.steps.len()).filter_map(|step| self.expectation(step));
        let is_expected =
            expectations.any(|expect| matches!(&expect.condition, Condition::Log { contains } if contains == pattern));
        if !is_expected && self.logs.fatal_lines.len() < MAX_FATAL_LINES {
            self.logs.fatal_lines.push((at, i, line.to_owned()));
        }
        self.logs.matches.insert((pattern.to_owned(), i), (at, line.to_owned()));
    }

    /// Returns the node's last line with this text, if it is recent enough to count for the step.
    pub(crate) fn log_line(&self, contains: &str, step: usize, i: usize) -> Option<&str> {
        let (at, line) = self.logs.matches.get(&(contains.to_owned(), i))?;
        (*at >= self.steps[step].logs_since).then_some(line)
    }

    pub(crate) fn describe_log(&self, contains: &str, step: usize, nodes: &[usize]) -> String {
        let describe = |i: &usize| {
            Some(format!(
                "{}: {}",
                self.nodes[*i].name,
                self.log_line(contains, step, *i)?
            ))
        };
        let found: Vec<String> = nodes.iter().filter_map(describe).take(3).collect();
        if found.is_empty() {
            return format!("no line with \"{contains}\"");
        }
        found.join("; ")
    }

    /// Returns a finding's observation with a fatal log line of its node, which is more informative than the log's
    /// tail: the first line since the upgrade began, or the last line for a liveness finding.
    pub(crate) fn with_fatal_line(&self, draft: &DraftFinding) -> String {
        let observed = draft.observed.as_str();
        let mut matching = self.logs.fatal_lines.iter().filter(|(_, i, _)| Some(*i) == draft.node);
        let line = if draft.code.starts_with("upgrade/") {
            matching.find(|(at, _, _)| *at >= draft.since)
        } else if draft.code.starts_with("liveness/") {
            matching.next_back()
        } else {
            None
        };
        let Some((_, _, line)) = line else {
            return observed.to_owned();
        };
        let head = observed.split_once(TAIL_LABEL).map_or(observed, |(head, _)| head);
        if head.contains(line.trim()) {
            return head.to_owned();
        }
        format!("{head}; log: {line}")
    }

    /// Returns how far the logs of `nodes` have been read for the deadline of `step`, or for the end of the run if it
    /// is `None`.
    pub(crate) fn log_status(&self, expect: &Expect, step: Option<usize>, nodes: &[usize]) -> LogStatus {
        let (Condition::Log { .. }, Some(reads)) = (&expect.condition, &self.logs.reads) else {
            return LogStatus::Untracked;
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
