//! Computes what the failures of one bug have in common.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use sha2::{Digest as _, Sha256};
use trialnet_logs::crash::{CAUSE_LABEL, FATAL_LINE_LABEL};
use trialnet_model::NodeName;
use trialnet_model::codes::FindingCode;
use trialnet_model::plan::explore::SIGNATURE_ID_LENGTH;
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

/// The beginnings of the Go stack traces that end a process or its consensus. Others belong to recovered panics.
const FATAL_TRACES: [&str; 3] = ["\npanic: ", "\nfatal error: ", "CONSENSUS FAILURE"];
/// The Go packages that panic on behalf of their caller.
const LOGGERS: [&str; 5] = ["log", "logrus", "zap", "zapcore", "zerolog"];
/// How many of a log's last lines are searched for a repeated error, and how often it must occur in all logs.
const ERROR_LINES: usize = 300;
const MIN_REPEATS: usize = 3;
/// The marks of an error in common log formats.
const ERROR_LEVELS: [&str; 5] = [" ERR ", "ERROR", "E[20", "level=error", "\"level\":\"error\""];
/// The words of errors that any fault causes, and which therefore do not tell bugs apart.
const NETWORK_WORDS: [&str; 9] = ["peer", "conn", "dial", "eof", "time", "socket", "stop", "rpc", "send"];

/// The last state of the nodes, which tells stalls apart.
#[derive(Default)]
pub(super) struct LastStates {
    syncing: BTreeSet<NodeName>,
    has_failed_rounds: bool,
}

impl LastStates {
    pub(super) fn observe(&mut self, record: &Record) {
        match record {
            Record::Sample(sample) if sample.catching_up => {
                self.syncing.insert(sample.node.clone());
            }
            Record::Sample(sample) => {
                self.syncing.remove(&sample.node);
            }
            Record::Node {
                node,
                event: NodeEvent::Exited { .. },
            } => {
                self.syncing.remove(node);
            }
            Record::Diagnosis { round, .. } => self.has_failed_rounds |= *round > Some(1),
            _ => {}
        }
    }

    /// Returns the signature of a run whose first finding is `finding`. `logs` are those of its node, or of all nodes.
    pub(super) fn signature(&self, finding: &Finding, logs: &[String]) -> String {
        let Finding { code, observed, .. } = finding;
        let lacks_progress = NO_PROGRESS.contains(code);
        let subject = if lacks_progress { "no progress" } else { code.as_str() };
        if *code == FindingCode::SafetyAssertion {
            // The location of an assertion changes between builds.
            let message = observed.split("; at ").next().unwrap_or_default();
            return format!("{subject}: {message}");
        }
        let mut labels = [CAUSE_LABEL, FATAL_LINE_LABEL].into_iter();
        if let Some((_, line)) = labels.find_map(|label| observed.split_once(label)) {
            return match logs.iter().find_map(|log| find_first_frame(log)) {
                Some(frame) => format!("{subject}: {} in {frame}", mask_line(line)),
                None => format!("{subject}: {}", mask_line(line)),
            };
        }
        if lacks_progress && let Some(cause) = self.explain_stall(logs) {
            return format!("{subject}: {cause}");
        }
        subject.to_owned()
    }

    fn explain_stall(&self, logs: &[String]) -> Option<String> {
        if let Some(error) = find_repeated_error(logs) {
            Some(error)
        } else if self.has_failed_rounds {
            Some("consensus rounds keep failing".to_owned())
        } else if !self.syncing.is_empty() {
            Some("a node keeps syncing".to_owned())
        } else {
            None
        }
    }
}

/// Returns the function in which the last fatal panic in a Go program's `log` began, such as `store.Cache.Write`.
fn find_first_frame(log: &str) -> Option<String> {
    let start = FATAL_TRACES.iter().filter_map(|mark| log.rfind(mark)).max()?;
    // A structured logger puts the trace on one line.
    let (_, trace) = log[start..].split_once("goroutine ")?;
    let trace = trace.replace("\\n", "\n").replace("\\t", "\t");
    let lines = trace
        .lines()
        .skip(1)
        .take_while(|line| !line.is_empty() && !line.starts_with("created by "));
    let frames = lines.filter(|line| !line.starts_with('\t')).collect_vec();
    // The frames above a `panic` are those of deferred functions.
    let origin = frames.rsplit(|frame| frame.starts_with("panic(")).next()?;
    for frame in origin {
        if frame.starts_with("runtime") || frame.starts_with("internal/") {
            continue;
        }
        if let Some(function) = function_of(frame)
            && !LOGGERS.contains(&function.split('.').next().unwrap_or_default())
        {
            return Some(function);
        }
    }
    None
}

/// Returns `store.Cache.Write` for the frame `example.org/app/store.(*Cache).Write(0x1)`.
fn function_of(frame: &str) -> Option<String> {
    let (function, _arguments) = frame.rsplit_once('(')?;
    Some(function.rsplit('/').next()?.replace(['(', '*', ')'], ""))
}

/// Returns the most frequent error at the end of the `logs`, masked, unless it is rare or about the network.
fn find_repeated_error(logs: &[String]) -> Option<String> {
    let lines = logs.iter().flat_map(|log| log.lines().rev().take(ERROR_LINES));
    let errors = lines
        .filter(|line| ERROR_LEVELS.iter().any(|level| line.contains(level)))
        .map(mask_line);
    let counts = errors.filter(|error| !is_about_network(error)).counts();
    // The text breaks a tie, so that the signature does not depend on the order of the map.
    let (count, error) = counts.into_iter().map(|(error, count)| (count, error)).max()?;
    if count < MIN_REPEATS {
        return None;
    }
    Some(error)
}

fn is_about_network(error: &str) -> bool {
    let error = error.to_lowercase();
    NETWORK_WORDS.iter().any(|word| error.contains(word))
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
    hex::encode(&Sha256::digest(signature)[..SIGNATURE_ID_LENGTH / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_frame_is_the_origin_of_the_last_fatal_panic() {
        let recovered = "ERR recovered stack=\"goroutine 7 [running]:\\nbank.Send(0x1)\\n\\t/a.go:1\"\n";
        assert_eq!(find_first_frame(recovered), None);
        let trace = "goroutine 1 [running]:\nruntime/debug.Stack()\n\t/s.go:1\nconsensus.receive.func2()\n\t/c.go:2\n\
                     panic({0x1, 0x2})\n\t/p.go:3\nruntime.goPanicIndex(0x1)\n\t/p.go:4\n\
                     go.uber.org/zap.(*Logger).Panic(0x1)\n\t/l.go:4\n\
                     example.org/app/store.(*Cache).Write(0x1, {0x2})\n\t/t.go:5\nmain.main()\n\t/m.go:6\n";
        let on_one_line = format!("{recovered}ERR CONSENSUS FAILURE!!! stack={trace:?}\n");
        for log in [on_one_line, format!("{recovered}panic: closed\n\n{trace}")] {
            assert_eq!(find_first_frame(&log).as_deref(), Some("store.Cache.Write"));
        }
    }

    #[test]
    fn a_repeated_error_is_not_one_of_the_network() {
        let log = |invalid| "1:02PM ERR dial failed\n".repeat(9) + &"1:03PM ERR invalid block 7\n".repeat(invalid);
        assert_eq!(find_repeated_error(&[log(2)]), None);
        assert_eq!(
            find_repeated_error(&[log(2), log(1)]).as_deref(),
            Some("ERR invalid block")
        );
    }

    #[test]
    fn masking_removes_what_differs_between_runs() {
        let line =
            "E[2026-01-02|03:04:05.678] CONSENSUS FAILURE!!! err=\"open /r/validator-2/wal: no block 17\" stack=a";
        assert_eq!(mask_line(line), "CONSENSUS FAILURE err open no block");
        assert_eq!(mask_line("panic: no block 3; repeated once"), "panic no block");
    }
}
