//! Selects lines of the nodes' logs for reports. Unreadable logs are skipped, because the lines are only for display.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use itertools::Itertools;
use serde::Serialize;

use crate::describe::strip_controls;
use crate::run_dir::LOGS;

/// The time window from which log lines are selected, in milliseconds relative to the time of a finding.
const WINDOW: std::ops::RangeInclusive<i64> = -3000..=2000;
/// Substrings that mark an error line in the log formats of the supported chains.
const ERROR_MARKERS: [&str; 7] = ["E[", "panic", "ERR", "error", "CRIT", "FAILURE", "fatal"];
/// Maximum number of bytes read from the end of a log to find its last lines.
const TAIL_BYTES: u64 = 64 * 1024;
/// Maximum number of bytes read from the end of a log to find the lines within [`WINDOW`].
const WINDOW_BYTES: u64 = 16 * 1024 * 1024;
/// Number of bytes at the start of a line that are searched for a timestamp.
const TIMESTAMP_BYTES: usize = 64;
/// Maximum length of a log line in a report, in characters.
const WIDTH: usize = 400;

/// Selected lines from the log of one component (process) of a node.
#[derive(Debug, Serialize)]
pub(crate) struct Excerpt {
    /// The path of the log file, relative to the run directory.
    pub(crate) file: String,
    /// Whether the lines were selected by timestamp. If not, they are the last lines of the file.
    pub(crate) timed: bool,
    /// The lines, without control characters.
    pub(crate) lines: Vec<String>,
}

/// Returns the last `max_lines` non-blank lines of each log file of a node.
pub(crate) fn tails(run_dir: &Path, node: &str, max_lines: usize) -> Vec<Excerpt> {
    let entries = std::fs::read_dir(run_dir.join(LOGS)).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let tail = |name: String| {
        let file = format!("{LOGS}/{name}");
        let text = read_end(run_dir.join(&file), TAIL_BYTES).ok()?;
        let lines = text.lines().rev().map(clean).filter(|line| !line.trim().is_empty());
        let mut lines = lines.take(max_lines).collect_vec();
        lines.reverse();
        Some(Excerpt {
            file,
            timed: false,
            lines,
        })
    };
    let prefix = format!("{node}.");
    names
        .filter(|name| name.starts_with(&prefix))
        .sorted()
        .filter_map(tail)
        .collect()
}

/// Returns up to `max_lines` lines per component that a node logged around `wall` (Unix time in milliseconds), or else
/// its last lines.
pub(crate) fn around(run_dir: &Path, node: &str, wall: i64, max_lines: usize) -> Vec<Excerpt> {
    let mut excerpts = tails(run_dir, node, max_lines);
    for excerpt in &mut excerpts {
        let text = read_end(run_dir.join(&excerpt.file), WINDOW_BYTES).unwrap_or_default();
        let lines = lines_in_window(&text, wall, max_lines);
        if !lines.is_empty() {
            (excerpt.timed, excerpt.lines) = (true, lines);
        }
    }
    excerpts.retain(|excerpt| !excerpt.lines.is_empty());
    excerpts
}

fn read_end(path: PathBuf, max_bytes: u64) -> std::io::Result<String> {
    let (mut file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max_bytes)))?;
    file.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn clean(line: &str) -> String {
    strip_controls(line).chars().take(WIDTH).collect()
}

/// Returns up to `max_lines` lines logged within [`WINDOW`] of `wall` (Unix milliseconds), in log order. Prefers error
/// lines, then those closest in time. A line without a timestamp inherits that of the previous line.
fn lines_in_window(text: &str, wall: i64, max_lines: usize) -> Vec<String> {
    let mut time = None;
    let candidates = text.lines().enumerate().filter_map(|(number, line)| {
        time = parse_timestamp(line).or(time);
        let offset = Some(time? - wall).filter(|offset| WINDOW.contains(offset) && !line.trim().is_empty())?;
        let is_error = ERROR_MARKERS.iter().any(|marker| line.contains(marker));
        Some((!is_error, offset.abs(), number, line))
    });
    let selected = candidates
        .sorted()
        .take(max_lines)
        .sorted_by_key(|(_, _, number, _)| *number);
    selected.map(|(.., line)| clean(line)).collect()
}

/// Parses a line's timestamp as UTC and returns Unix time in milliseconds. Accepts `2026-11-22T16:55:03.424Z`, also
/// with a space or `|` for the `T` (CometBFT: `I[2026-11-22|16:55:03.424]`). A time without a date gives `None`.
fn parse_timestamp(line: &str) -> Option<i64> {
    const SHAPE: &[u8] = b"0000-00-00T00:00:00";
    let fits = |(byte, shape): (&u8, &u8)| match shape {
        b'0' => byte.is_ascii_digit(),
        b'T' => matches!(byte, b'T' | b' ' | b'|'),
        other => byte == other,
    };
    let mut windows = line.as_bytes()[..line.len().min(TIMESTAMP_BYTES)].windows(SHAPE.len());
    let text = &line[windows.position(|window| window.iter().zip(SHAPE).all(fits))?..];
    let fraction = text[SHAPE.len()..].strip_prefix(['.', ',']).unwrap_or_default();
    let millis: String = fraction.chars().take_while(char::is_ascii_digit).take(3).collect();
    let time = humantime::parse_rfc3339(&format!("{}T{}.{millis:0<3}Z", &text[..10], &text[11..19])).ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timestamps() {
        let moment = 1_795_366_503_424;
        for line in [
            "I[2026-11-22|16:55:03.424] service start module=proxy",
            "2026-11-22T16:55:03.424123Z  INFO something",
            "2026-11-22 16:55:03,424 WARN",
        ] {
            assert_eq!(parse_timestamp(line), Some(moment), "{line}");
        }
        assert_eq!(parse_timestamp("2026-11-22T16:55:03Z x"), Some(moment - 424));
        for line in ["", "16:55:03.424 x", "2026-13-22T16:55:03Z", "  at 0x2026-11"] {
            assert_eq!(parse_timestamp(line), None, "{line}");
        }
    }

    #[test]
    fn tails_returns_last_lines() {
        let temp = tempfile::tempdir().unwrap();
        let (path, logs) = (temp.path(), temp.path().join(LOGS));
        std::fs::create_dir(&logs).unwrap();
        std::fs::write(
            logs.join("validator-1.devnode.log"),
            "one\n\ntwo\n\u{1b}[31mthree\u{1b}[0m\n",
        )
        .unwrap();
        std::fs::write(logs.join("validator-10.devnode.log"), "other\n").unwrap();
        std::fs::write(logs.join("validator-2.devnode.log"), vec![b'x'; 200_000]).unwrap();
        let excerpts = tails(path, "validator-1", 2);
        assert_eq!(excerpts.len(), 1);
        assert_eq!(excerpts[0].lines, ["two", "three"]);
        assert_eq!(tails(path, "validator-2", 2)[0].lines[0].len(), WIDTH);
        assert!(tails(path, "full-0", 2).is_empty());
    }

    #[test]
    fn error_lines_take_priority() {
        let run_dir = tempfile::tempdir().unwrap();
        let logs = run_dir.path().join(LOGS);
        std::fs::create_dir(&logs).unwrap();
        let panic = "E[2026-11-22|16:55:09.100] panic: no\n  at main\n".to_owned();
        let rest = (0..40).map(|number| format!("I[2026-11-22|16:55:11.{:03}] line {number}.\n", number * 10));
        let text: String = std::iter::once(panic).chain(rest).collect();
        std::fs::write(logs.join("a.core.log"), text).unwrap();
        let excerpts = around(run_dir.path(), "a", 1_795_366_511_000, 14);
        assert_eq!(excerpts[0].lines.len(), 14);
        assert!(excerpts[0].lines[0].contains("panic: no"), "{excerpts:?}");
        assert!(
            excerpts[0].lines[1].ends_with("line 0.") && excerpts[0].lines[13].ends_with("line 12."),
            "{excerpts:?}"
        );
    }

    #[test]
    fn selects_by_time_or_falls_back_to_tail() {
        let run_dir = tempfile::tempdir().unwrap();
        let logs = run_dir.path().join(LOGS);
        std::fs::create_dir(&logs).unwrap();
        let line = |second: u32, message: &str| format!("I[2026-11-22|16:55:{second:02}.000] {message}\n");
        let text = [
            line(1, "early"),
            line(10, "before"),
            "  panic at\n".into(),
            line(12, "after"),
            line(40, "late"),
        ];
        std::fs::write(logs.join("a.core.log"), text.concat()).unwrap();
        std::fs::write(logs.join("a.app.log"), "without a time\n").unwrap();
        std::fs::write(logs.join("b.core.log"), line(10, "another node")).unwrap();
        let excerpts = around(run_dir.path(), "a", 1_795_366_511_000, 14);
        assert_eq!(excerpts.len(), 2);
        assert_eq!(
            (excerpts[0].file.as_str(), excerpts[0].timed),
            ("logs/a.app.log", false)
        );
        assert_eq!(excerpts[0].lines, ["without a time"]);
        assert!(excerpts[1].timed);
        let message = excerpts[1].lines.join("\n");
        assert!(
            message.contains("before") && message.contains("panic") && message.contains("after"),
            "{message}"
        );
        assert!(
            !message.contains("early") && !message.contains("late") && !message.contains("another"),
            "{message}"
        );
    }
}
