//! Log excerpts for reports: the lines timestamped near a given time, or else the last lines.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use fs_err as fs;
use serde::Serialize;

use super::describe::strip_controls;
use super::run_dir::{LOGS, log_tails};

/// The window before and after the given time, in milliseconds.
const BEFORE: i64 = 3000;
const AFTER: i64 = 2000;
/// Substrings that mark an error line in the log formats of the supported chains.
const ERROR_MARKERS: [&str; 7] = ["E[", "panic", "ERR", "error", "CRIT", "FAILURE", "fatal"];
/// Maximum number of bytes read from the end of a log.
const MAX_BYTES: u64 = 16 * 1024 * 1024;
/// Number of bytes at the start of a line that are searched for a timestamp.
const TIMESTAMP_BYTES: usize = 64;
/// Maximum line length, in characters.
const WIDTH: usize = 400;

/// Lines of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Excerpt {
    /// The file, relative to the run directory.
    pub file: String,
    /// Whether the lines were selected by timestamp. If not, they are the last lines of the file.
    pub timed: bool,
    /// The lines, without control characters.
    pub lines: Vec<String>,
}

/// Returns up to `max_lines` lines per component that a node logged around `wall` (Unix time in milliseconds). Prefers
/// error lines, then the lines closest in time. Skips unreadable logs.
#[must_use]
pub fn around(run_dir: &Path, node: &str, wall: i64, max_lines: usize) -> Vec<Excerpt> {
    let tails = log_tails(run_dir, node, max_lines);
    tails
        .into_iter()
        .map(|tail| {
            let timed = lines_in_window(&tail.path, wall, max_lines).unwrap_or_default();
            let (timed, lines) = if timed.is_empty() {
                (false, tail.lines)
            } else {
                (true, timed)
            };
            Excerpt {
                file: relative_log_path(&tail.path),
                timed,
                lines: lines
                    .into_iter()
                    .map(|line| line.chars().take(WIDTH).collect())
                    .collect(),
            }
        })
        .filter(|excerpt| !excerpt.lines.is_empty())
        .collect()
}

fn relative_log_path(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    PathBuf::from(LOGS).join(name).display().to_string()
}

/// Returns the lines timestamped within the window. A line without a timestamp inherits that of the previous line.
fn lines_in_window(path: &Path, wall: i64, max_lines: usize) -> std::io::Result<Vec<String>> {
    let mut file = fs::File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(MAX_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    let mut lines: Vec<(i64, String)> = Vec::new();
    let mut now = None;
    for line in bytes.split(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line);
        if let Some(time) = parse_timestamp(&text) {
            now = Some(time).filter(|time| (wall - BEFORE..=wall + AFTER).contains(time));
        }
        if let Some(time) = now.filter(|_| !text.trim().is_empty()) {
            lines.push((time, strip_controls(&text)));
        }
    }
    let is_error = |text: &str| ERROR_MARKERS.iter().any(|marker| text.contains(marker));
    let mut order: Vec<usize> = (0..lines.len()).collect();
    order.sort_by_key(|at| (!is_error(&lines[*at].1), (lines[*at].0 - wall).abs()));
    order.truncate(max_lines);
    order.sort_unstable();
    Ok(order.into_iter().map(|at| lines[at].1.clone()).collect())
}

/// Parses a line's timestamp as UTC and returns Unix time in milliseconds. Accepts `2026-11-22T16:55:03.424Z`, also
/// with a space or `|` for the `T` (CometBFT: `I[2026-11-22|16:55:03.424]`). A time without a date gives `None`.
fn parse_timestamp(line: &str) -> Option<i64> {
    let head: Vec<u8> = line.bytes().take(TIMESTAMP_BYTES).collect();
    let shape = |at: usize| {
        let text = head.get(at..at + 19)?;
        let fits = text
            .iter()
            .zip(b"0000-00-00T00:00:00")
            .all(|(byte, shape)| match shape {
                b'0' => byte.is_ascii_digit(),
                b'T' => matches!(byte, b'T' | b' ' | b'|'),
                other => byte == other,
            });
        fits.then(|| text.to_vec())
    };
    let at = (0..head.len().saturating_sub(18)).find(|at| shape(*at).is_some())?;
    let mut text = String::from_utf8(shape(at)?).ok()?;
    text.replace_range(10..11, "T");
    let rest = head.get(at + 19..).unwrap_or_default();
    let digits = match rest.split_first() {
        Some((b'.' | b',', rest)) => rest
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .take(3)
            .copied()
            .collect(),
        _ => Vec::new(),
    };
    let digits = format!("{:0<3}", String::from_utf8(digits).ok()?);
    let seconds = humantime::parse_rfc3339(&format!("{text}Z")).ok()?;
    let seconds = seconds.duration_since(UNIX_EPOCH).ok()?.as_secs();
    Some(i64::try_from(seconds).ok()? * 1000 + digits.parse::<i64>().ok()?)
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
