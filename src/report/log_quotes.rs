//! Selects the log lines that the summary of a failed run quotes.

use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use trialnet_model::Plan;
use trialnet_model::codes::FindingCode;
use trialnet_model::error::InfraCode;
use trialnet_model::record::Record;
use trialnet_model::verdict::{Class, Finding, Report};

use crate::logs::format::Level;
use crate::logs::notable::{Cause, Message};
use crate::logs::{LogIndex, MAX_REPORT_BYTES, node_of, notable};
use crate::millis::ms;
use crate::stored_run::StoredRun;

/// How often a message must occur to be preferred as the cause of a stall.
const MIN_STALL_LINES: usize = 4;

/// The log lines about a run's most severe finding.
#[derive(Debug, Default)]
pub(crate) struct Quotes {
    /// The first of the notable messages.
    pub(crate) message: Option<Message>,
    /// Each log file of the finding's node, with its last lines before the teardown.
    pub(crate) tails: Vec<(PathBuf, Vec<String>)>,
}

impl Quotes {
    /// Reads the logs in the run directory of one network. A tail has at most `tail_lines` lines.
    pub(crate) fn read(run_dir: &Path, report: &Report, plan: &Plan, tail_lines: usize) -> Self {
        let zero = read_zero(run_dir).unwrap_or(0);
        let Some(cause) = Cause::of(report, plan, zero) else {
            return Self::default();
        };
        let index = LogIndex::open(run_dir).with_unindexed_text();
        let lines = index.excerpt(&cause.interval, MAX_REPORT_BYTES).lines;
        let tail = |(file, _): (usize, &str)| {
            let own = lines
                .iter()
                .filter(|line| line.source == file && line.at <= cause.interval.end);
            (
                index.file(file).0,
                own.tail(tail_lines).map(|line| line.text.clone()).collect(),
            )
        };
        let files = index
            .sources()
            .enumerate()
            .filter(|(_, source)| Some(node_of(source)) == cause.node.as_deref());
        let mut messages = notable::find(&index, &lines, &cause);
        messages.retain(|message| bears_on(message, report));
        // The cause of a stall recurs in each round, unless it is fatal.
        let is_rare = |message: &Message| message.lines.len() < MIN_STALL_LINES && message.level < Level::Fatal;
        messages.sort_by_key(|message| cause.is_stall && is_rare(message));
        Self {
            tails: files.map(tail).sorted().collect(),
            message: messages.into_iter().next(),
        }
    }
}

/// Shortens a structured log message of more than `width` characters by the fields that precede its error.
pub(crate) fn keep_error(text: &str, width: usize) -> String {
    let error = text.find(" err=").or_else(|| text.find(" error="));
    let fields = text.find('=').and_then(|equals| text[..equals].rfind(' '));
    match fields.zip(error) {
        Some((fields, error)) if fields < error && text.chars().count() > width => {
            format!("{} …{}", &text[..fields], &text[error..])
        }
        _ => text.to_owned(),
    }
}

/// Returns whether the last lines of a node's log bear on `finding`: the node has stopped working, or never began to.
pub(crate) fn is_explained_by_tail(finding: &Finding) -> bool {
    use FindingCode as Code;
    matches!(
        finding.code,
        Code::Infra(InfraCode::ExitAtStart | InfraCode::StartTimeout | InfraCode::StartFailed | InfraCode::CrashLoop)
            | Code::Infra(InfraCode::ServiceExited | InfraCode::ServiceNotReady | InfraCode::StopTimeout)
            | Code::LivenessExit
            | Code::LivenessRestart
            | Code::LivenessHang
            | Code::LivenessUnreachable
            | Code::LivenessShutdown
            | Code::LivenessNotRecovered
            | Code::UpgradeExited
            | Code::UpgradeUnreachable
            | Code::UpgradeRollbackFailed
            | Code::ExpectRecovery
    )
}

/// Returns whether a notable `message` may be the cause of the most severe finding of `report`.
fn bears_on(message: &Message, report: &Report) -> bool {
    use FindingCode as Code;
    let Some(finding) = report.findings.first() else {
        return false;
    };
    // These findings state their own cause, or compare a value that no error explains.
    let is_explained = matches!(
        finding.code,
        Code::ExpectCommand
            | Code::ExpectFailure
            | Code::ExpectHalt
            | Code::ExpectLog
            | Code::ExpectProposal
            | Code::ExpectTxRefused
            | Code::ExpectVersion
            | Code::UpgradeChanges
            | Code::UpgradeVersion
    );
    if is_explained || message.is_about_connection && !report.faults.is_empty() {
        return false;
    }
    // A stalled chain may report no error, but repeats what it waits for.
    let is_symptom = finding.class == Class::LivenessFailed && message.lines.len() >= notable::MIN_FREQUENT_LINES;
    let is_elsewhere = finding
        .node
        .as_ref()
        .is_some_and(|node| !message.nodes.contains(node.as_str()));
    is_symptom || message.level >= Level::Warning && !(is_elsewhere && finding.class == Class::ExpectationFailed)
}

/// Returns the Unix time from which a report's times count: when the network became ready, or else when the run began.
fn read_zero(run_dir: &Path) -> Option<i64> {
    let (mut run, mut begun) = (StoredRun::open(run_dir).ok()?, 0);
    while let Some(timed) = run.read_next().ok()? {
        match timed.record {
            Record::Begin { wall, .. } => begun = ms(trialnet_model::Ms(wall)),
            Record::Ready => return Some(begun + ms(timed.at)),
            _ => {}
        }
    }
    Some(begun)
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;
    use crate::logs::notable::Reason;

    #[test]
    fn a_long_message_keeps_its_error() {
        let text = "Stopping peer module=p2p peer=\"Peer{127.0.0.1 out}\" err=\"too large\"";
        assert_eq!(keep_error(text, 40), "Stopping peer … err=\"too large\"");
        assert_eq!(keep_error(text, 100), text);
    }

    #[test]
    fn a_message_is_quoted_only_if_it_can_explain_the_finding() {
        let is_quoted = |code: FindingCode, class: Class, level: Level, lines: usize| {
            let mut report = sample::violated();
            report.findings[0] = Finding {
                code,
                class,
                node: None,
                ..sample::fork()
            };
            let message = Message {
                reason: Reason::New,
                level,
                text: String::new(),
                is_about_connection: false,
                nodes: ["validator-0".to_owned()].into(),
                lines: (0..lines).collect(),
                all_lines: Vec::new(),
            };
            bears_on(&message, &report)
        };
        let (stalled, unmet) = (Class::LivenessFailed, Class::ExpectationFailed);
        assert!(is_quoted(FindingCode::LivenessStall, stalled, Level::Info, 20));
        assert!(!is_quoted(FindingCode::LivenessStall, stalled, Level::Info, 1));
        assert!(is_quoted(FindingCode::ExpectValidators, unmet, Level::Error, 1));
        assert!(!is_quoted(FindingCode::ExpectValidators, unmet, Level::Info, 20));
        assert!(!is_quoted(FindingCode::UpgradeChanges, unmet, Level::Error, 1));
    }
}
