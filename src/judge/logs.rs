//! Tracks how far the logs have been read: a line counts as absent only from a log that was read to its end.

use std::collections::BTreeMap;

use trialnet_model::{Condition, Expect, NodeName};

use super::Judge;

/// The [`trialnet_model::wait_for_record::Record::LogsRead`] records so far: the gaps by step, or by `None` for the
/// whole run.
pub(super) type LogReads = BTreeMap<Option<usize>, BTreeMap<NodeName, String>>;

/// How far the logs of an expectation have been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogStatus {
    /// The expectation is not about logs, or the run does not record how far they were read.
    Untracked,
    /// Lines may still be found.
    Pending,
    /// Every line has been searched.
    Complete,
    /// Lines may have been missed, for this reason.
    Incomplete(String),
}

impl Judge {
    /// Returns how far the logs of `nodes` have been read for the deadline of `step`, or for the end of the run if it
    /// is `None`.
    pub(super) fn log_status(&self, expect: &Expect, step: Option<usize>, nodes: &[usize]) -> LogStatus {
        let (Condition::Log { .. }, Some(reads)) = (&expect.condition, &self.log_reads) else {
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
