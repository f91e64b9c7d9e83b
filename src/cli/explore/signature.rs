//! Computes what the failures of one bug have in common.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use sha2::{Digest as _, Sha256};
use trialnet_model::NodeName;
use trialnet_model::codes::FindingCode;
use trialnet_model::plan::explore::SIGNATURE_ID_LENGTH;
use trialnet_model::record::crash::{CAUSE_LABEL, FATAL_LINE_LABEL};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::verdict::Finding;

/// The findings that report missing progress. Which of them comes first depends on the step, not on the bug.
const NO_PROGRESS: [FindingCode; 7] = [
    FindingCode::LivenessStall,
    FindingCode::LivenessLag,
    FindingCode::LivenessNotRecovered,
    FindingCode::ExpectProgress,
    FindingCode::ExpectRecovery,
    FindingCode::MembershipNotInForce,
    FindingCode::UpgradeGate,
];
/// How many words of a log line are part of a signature.
const MAX_WORDS: usize = 20;

/// The last state of the nodes, which tells stalls apart.
#[derive(Default)]
pub(super) struct LastStates {
    syncing: BTreeSet<NodeName>,
    has_failed_rounds: bool,
}

impl LastStates {
    pub(super) fn observe(&mut self, record: &Record) {
        match record {
            Record::Sample(sample) if sample.catching_up => _ = self.syncing.insert(sample.node.clone()),
            Record::Sample(sample) => _ = self.syncing.remove(&sample.node),
            Record::Node {
                node,
                event: NodeEvent::Exited { .. },
            } => _ = self.syncing.remove(node),
            Record::Diagnosis { round, .. } => self.has_failed_rounds |= *round > Some(1),
            _ => {}
        }
    }

    /// Returns the signature of a run whose first finding is `finding`.
    pub(super) fn signature(&self, finding: &Finding) -> String {
        let Finding { code, observed, .. } = finding;
        let quoted = [CAUSE_LABEL, FATAL_LINE_LABEL]
            .iter()
            .find_map(|label| observed.split_once(label));
        let lacks_progress = NO_PROGRESS.contains(code);
        let subject = if lacks_progress { "no progress" } else { code.as_str() };
        match quoted {
            _ if *code == FindingCode::SafetyAssertion => {
                format!("{subject}: {}", observed.split("; at ").next().unwrap_or_default())
            }
            Some((_, line)) => format!("{subject}: {}", mask_line(line)),
            None if !lacks_progress => subject.to_owned(),
            None if self.has_failed_rounds => format!("{subject}: consensus rounds keep failing"),
            None if !self.syncing.is_empty() => format!("{subject}: a node keeps syncing"),
            None => subject.to_owned(),
        }
    }
}

/// Returns the first words of a log line, without those that have a digit, such as times, hashes and node names.
fn mask_line(line: &str) -> String {
    let ends = [FATAL_LINE_LABEL, "; repeated ", "stack=", "\"stacktrace\""];
    let line = ends
        .iter()
        .fold(line, |line, end| line.split(end).next().unwrap_or(line));
    let words = line.split(|character: char| !character.is_alphanumeric() && !"-_./".contains(character));
    words
        .filter(|word| word.len() > 1 && !word.contains(|character: char| character.is_ascii_digit()))
        .take(MAX_WORDS)
        .join(" ")
}

/// Returns the ID of a signature.
pub(super) fn id_of(signature: &str) -> String {
    Sha256::digest(signature)[..SIGNATURE_ID_LENGTH / 2]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .join("")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masking_removes_what_differs_between_runs() {
        let line =
            "E[2026-01-02|03:04:05.678] CONSENSUS FAILURE!!! err=\"open /r/validator-2/wal: no block 17\" stack=a";
        assert_eq!(mask_line(line), "CONSENSUS FAILURE err open no block");
        assert_eq!(mask_line("panic: no block 3; repeated once"), "panic no block");
    }
}
