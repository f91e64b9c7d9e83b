//! Writes log streams to a file, without the timestamps and without the lines that a resumed stream repeats.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fs_err::File;
use futures::{AsyncBufRead, AsyncBufReadExt as _};
use k8s_openapi::jiff::Timestamp;
use tokio::time::timeout;
use trialnet_agent::supervise::protocol::CONTINUED;
use trialnet_model::sync::lock;
use trialnet_secrets::MaskedWriter;

use super::append;
use super::sync::{LogGap, Progress};

/// Timeout for the next bytes of a log stream that was opened without `follow`; after it, the stream counts as broken.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// An interrupted log stream is resumed this many seconds before its last line.
const RESUME_OVERLAP_SECS: i64 = 2;
/// For how many seconds written log lines are remembered, in order to drop those that a resumed stream repeats.
const DEDUP_WINDOW_SECS: i64 = 10;
/// Log lines longer than this are written in chunks.
const MAX_LINE_BYTES: usize = 1024 * 1024;
/// How many leading bytes of a log line, including its timestamp, are hashed to recognize duplicates.
const HASHED_PREFIX_BYTES: usize = 128;

/// How a container's log stream ended.
#[derive(Debug)]
pub(super) enum StreamEnd {
    /// The API server closed the log stream without an error.
    Eof,
    /// The log stream failed or could not be opened; holds the error message.
    Broken(String),
    /// Trialnet stopped reading the log stream, because the container was replaced or log collection is ending.
    Cancelled,
}

/// Copies a container's log stream into the log file as data arrives. Returns `Err` only if writing the file fails.
pub(super) async fn copy(
    mut stream: std::pin::Pin<&mut (impl AsyncBufRead + Send)>,
    log: &mut Log<impl Write + Send>,
    follow: bool,
) -> io::Result<StreamEnd> {
    log.begin();
    let quiet = if follow { Duration::MAX } else { IDLE_TIMEOUT };
    loop {
        let bytes = match timeout(quiet, stream.fill_buf()).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(error)) => return Ok(StreamEnd::Broken(error.to_string())),
            Err(_) => return Ok(StreamEnd::Broken("timed out reading the log stream".to_owned())),
        };
        if bytes.is_empty() {
            // When following, an unterminated line may have been cut off by the API server closing the stream.
            if !follow {
                log.end()?;
            }
            return Ok(log.kubelet_error.take().map_or(StreamEnd::Eof, StreamEnd::Broken));
        }
        let read = bytes.len();
        log.feed(bytes)?;
        stream.as_mut().consume(read);
        if let Some(reason) = log.kubelet_error.take() {
            return Ok(StreamEnd::Broken(reason));
        }
    }
}

/// A log file, with the state needed to drop duplicate lines.
pub(super) struct Log<W = MaskedWriter<File>> {
    file: W,
    /// The recent lines of the log file: timestamp in seconds → hash of the line → number of times written.
    recent: BTreeMap<i64, HashMap<u64, u32>>,
    /// The lines that a resumed log stream may deliver again: hash of the line → number of repeats to drop.
    skip: HashMap<u64, u32>,
    /// The bytes of a log line whose newline has not arrived yet, including its timestamp.
    partial: Vec<u8>,
    /// Whether a log line longer than `MAX_LINE_BYTES` is partly written, so that the next bytes continue that line.
    in_long_line: bool,
    /// Whether the log file has any line from the container that is currently being read.
    pub(super) has_current_lines: bool,
    /// An error message that the kubelet sent instead of log lines.
    kubelet_error: Option<String>,
    /// Whether the log stream was reopened and has delivered no line yet. A reopened stream overlaps the file, so a
    /// first line that is not already in the file means that lines were lost.
    resuming: bool,
    /// The latest timestamp of a line in the file; `None` before the first line.
    newest: Option<Timestamp>,
    progress: Arc<Mutex<Progress>>,
}

impl Log {
    pub(super) fn open(path: &Path, progress: Arc<Mutex<Progress>>) -> io::Result<Self> {
        Ok(Self {
            progress,
            ..Self::new(MaskedWriter::following(append(path)?))
        })
    }
}

impl<W: Write> Log<W> {
    fn new(file: W) -> Self {
        Self {
            file,
            recent: BTreeMap::new(),
            skip: HashMap::new(),
            partial: Vec::new(),
            in_long_line: false,
            has_current_lines: false,
            kubelet_error: None,
            resuming: false,
            newest: None,
            progress: Arc::default(),
        }
    }

    /// Returns the `sinceTime` at which to resume the current container's log stream; `None` reads from its start.
    pub(super) fn since(&self) -> Option<Timestamp> {
        if !self.has_current_lines {
            return None;
        }
        let (newest, _) = self.recent.last_key_value()?;
        Timestamp::from_second(newest - RESUME_OVERLAP_SECS).ok()
    }

    /// Prepares for a newly opened log stream, which may repeat lines that are already in the file.
    fn begin(&mut self) {
        self.skip.clear();
        for (line, count) in self.recent.values().flatten() {
            *self.skip.entry(*line).or_default() += count;
        }
        self.partial.clear();
        self.in_long_line = false;
        self.kubelet_error = None;
        self.resuming = self.has_current_lines;
        lock(&self.progress).begin();
    }

    fn feed(&mut self, received: &[u8]) -> io::Result<()> {
        let mut bytes = received;
        let mut out = Vec::with_capacity(bytes.len());
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            if self.partial.is_empty() {
                self.process_line(line, &mut out);
            } else {
                let mut whole = std::mem::take(&mut self.partial);
                whole.extend_from_slice(line);
                self.process_line(&whole, &mut out);
            }
        }
        self.partial.extend_from_slice(bytes);
        if self.partial.len() > MAX_LINE_BYTES {
            let piece = std::mem::take(&mut self.partial);
            self.process_line(&piece, &mut out);
            self.in_long_line = true;
        }
        self.file.write_all(&out)?;
        lock(&self.progress).advance(received, self.newest, Timestamp::now());
        Ok(())
    }

    /// Writes the last line of a finished log stream, if that line has no newline.
    fn end(&mut self) -> io::Result<()> {
        if self.partial.is_empty() && !self.in_long_line {
            return Ok(());
        }
        self.feed(b"\n")
    }

    /// Appends a timestamped line, or a chunk of one, to `out` unless it is a duplicate.
    fn process_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        if self.in_long_line {
            self.in_long_line = line.last() != Some(&b'\n');
            out.extend_from_slice(line.trim_suffix(CONTINUED));
            return;
        }
        let mut hasher = DefaultHasher::new();
        line[..line.len().min(HASHED_PREFIX_BYTES)].hash(&mut hasher);
        let hash = hasher.finish();
        if let Some(left) = self.skip.get_mut(&hash).filter(|left| **left > 0) {
            *left -= 1;
            self.resuming = false;
            return;
        }
        let Some((time, text)) = split_timestamp(line) else {
            // A message from the kubelet itself, sent with status 200: "unable to retrieve container logs for …".
            self.kubelet_error
                .get_or_insert(String::from_utf8_lossy(line).trim().to_owned());
            return;
        };
        if std::mem::take(&mut self.resuming) {
            lock(&self.progress).record_gap(LogGap::Rotated);
        }
        self.newest = self.newest.max(Some(time));
        let newest = self.recent.last_key_value().map_or(i64::MIN, |(second, _)| *second);
        let second = time.as_second();
        *self.recent.entry(second).or_default().entry(hash).or_default() += 1;
        let oldest = newest.max(second).saturating_sub(DEDUP_WINDOW_SECS);
        while let Some(expired) = self.recent.first_entry().filter(|first| *first.key() < oldest) {
            expired.remove();
        }
        self.has_current_lines = true;
        out.extend_from_slice(text.trim_suffix(CONTINUED));
    }
}

/// Splits a line into the kubelet's timestamp prefix and the text.
pub(super) fn split_timestamp(line: &[u8]) -> Option<(Timestamp, &[u8])> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    let time = std::str::from_utf8(&line[..space]).ok()?.parse().ok()?;
    Some((time, &line[space + 1..]))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures::io::{AsyncReadExt as _, Cursor};
    use proptest::prelude::*;

    use super::*;

    fn line(second: u32, text: &str) -> String {
        format!("2026-01-01T00:{:02}:{:02}.5Z {text}\n", second / 60, second % 60)
    }

    fn text(log: &Log<Vec<u8>>) -> String {
        String::from_utf8(log.file.clone()).unwrap()
    }

    #[test]
    fn timestamps_are_stripped() {
        let mut log = Log::new(Vec::new());
        log.begin();
        log.feed(b"2026-01-01T00:00:00.123456789Z one\n2026-01-01T01:00:00.1+01:00 two\n2026-01-01T00:")
            .unwrap();
        log.feed(b"00:00Z \n2026-01-01T00:00:01Z rest").unwrap();
        assert_eq!(text(&log), "one\ntwo\n\n");
        log.end().unwrap();
        assert_eq!(text(&log), "one\ntwo\n\nrest\n");
        log.end().unwrap();
        assert_eq!(text(&log), "one\ntwo\n\nrest\n");
    }

    #[test]
    fn a_new_container_is_read_from_its_start() {
        let mut log = Log::new(Vec::new());
        assert_eq!(log.since(), None);
        log.begin();
        log.feed(line(30, "a").as_bytes()).unwrap();
        assert_eq!(log.since().unwrap().to_string(), "2026-01-01T00:00:28Z");
        log.has_current_lines = false;
        assert_eq!(log.since(), None);
    }

    #[test]
    fn a_line_that_the_supervisor_flushed_is_joined_again() {
        let mut log = Log::new(Vec::new());
        log.feed(line(1, "loading \x1f").as_bytes()).unwrap();
        assert_eq!(text(&log), "loading ");
        log.feed(line(2, "done").as_bytes()).unwrap();
        assert_eq!(text(&log), "loading done\n");
    }

    #[test]
    fn a_resumed_stream_without_a_known_line_has_a_gap() {
        let mut log = Log::new(Vec::new());
        for (stream, gap) in [
            (line(1, "a"), false),
            (line(1, "a") + &line(2, "b"), false),
            (line(9, "z"), true),
        ] {
            log.begin();
            log.feed(stream.as_bytes()).unwrap();
            assert_eq!(lock(&log.progress).gap.is_some(), gap, "{stream}");
        }
    }

    #[test]
    fn equal_lines_are_counted() {
        let mut log = Log::new(Vec::new());
        log.begin();
        log.feed([line(1, "x"), line(1, "x")].concat().as_bytes()).unwrap();
        log.begin();
        log.feed([line(1, "x"), line(1, "x"), line(1, "x")].concat().as_bytes())
            .unwrap();
        assert_eq!(text(&log), "x\nx\nx\n");
        log.begin();
        log.feed([line(1, "x"), line(1, "x"), line(1, "x")].concat().as_bytes())
            .unwrap();
        assert_eq!(text(&log), "x\nx\nx\n");
    }

    #[test]
    fn long_lines_are_written_in_pieces_and_memory_is_bounded() {
        let mut log = Log::new(Vec::new());
        log.begin();
        let long = "y".repeat(3 * MAX_LINE_BYTES);
        for piece in line(1, &long).as_bytes().chunks(100_000) {
            log.feed(piece).unwrap();
            assert!(log.partial.len() <= MAX_LINE_BYTES + 100_000);
        }
        log.feed(line(2, "next").as_bytes()).unwrap();
        assert_eq!(text(&log), format!("{long}\nnext\n"));
        for second in 3..600 {
            log.feed(line(second, "z").as_bytes()).unwrap();
        }
        assert!(log.recent.len() <= usize::try_from(DEDUP_WINDOW_SECS).unwrap() + 1);
    }

    #[tokio::test]
    async fn a_broken_stream_is_distinguished_from_eof() {
        let mut log = Log::new(Vec::new());
        let whole = [line(1, "a"), line(2, "b")].concat();
        let cut = &whole.as_bytes()[..whole.len() - 2];
        // The API server closes a lost stream as if it were complete.
        let end = copy(std::pin::pin!(Cursor::new(cut)), &mut log, true).await;
        assert_matches!(end, Ok(StreamEnd::Eof));
        assert_eq!(text(&log), "a\n");
        let failing = Cursor::new(cut).chain(Failing);
        let end = copy(std::pin::pin!(failing), &mut log, true).await;
        assert_matches!(end, Ok(StreamEnd::Broken(_)));
        let end = copy(std::pin::pin!(Cursor::new(whole.as_bytes())), &mut log, false).await;
        assert_matches!(end, Ok(StreamEnd::Eof));
        assert_eq!(text(&log), "a\nb\n");
    }

    #[tokio::test]
    async fn kubelet_errors_are_not_written_to_the_log() {
        for end in ["", "\n"] {
            let mut log = Log::new(Vec::new());
            let message = "unable to retrieve container logs for containerd://1";
            let stream = format!("{}{message}{end}", line(1, "a"));
            let end = copy(std::pin::pin!(Cursor::new(stream.as_bytes())), &mut log, false).await;
            assert_matches!(end, Ok(StreamEnd::Broken(reason)) if reason == message);
            assert_eq!(text(&log), "a\n");
            let end = copy(std::pin::pin!(Cursor::new(line(2, "b"))), &mut log, false).await;
            assert_matches!(end, Ok(StreamEnd::Eof));
            assert_eq!(text(&log), "a\nb\n");
        }
    }

    struct Failing;

    impl futures::AsyncRead for Failing {
        fn poll_read(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            _: &mut [u8],
        ) -> std::task::Poll<io::Result<usize>> {
            std::task::Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        }
    }

    impl AsyncBufRead for Failing {
        fn poll_fill_buf(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<&[u8]>> {
            std::task::Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        }

        fn consume(self: std::pin::Pin<&mut Self>, _: usize) {}
    }

    proptest! {
        /// The file contains every line exactly once, even if streams break at arbitrary points and resume at `since`,
        /// and two writers produce lines slightly out of order.
        #[test]
        fn breaks_lose_and_repeat_nothing(
            steps in proptest::collection::vec((0_u32..3, 0_u8..4), 1..60),
            breaks in proptest::collection::vec((1_usize..400, 1_usize..7), 1..12),
        ) {
            let mut second = 0;
            let mut lines = Vec::new();
            for (passed, what) in steps {
                second += passed;
                // One of the two output streams is written slightly after its timestamp.
                lines.push((second.saturating_sub(u32::from(what == 3)), format!("{what}")));
            }
            let mut log = Log::new(Vec::new());
            let read = |log: &mut Log<Vec<u8>>, max_bytes: usize, piece: usize, whole: bool| {
                let since = log.since().map(Timestamp::as_second);
                let stream: String = lines
                    .iter()
                    .filter(|(at, _)| since.is_none_or(|since| stamp(*at) >= since))
                    .map(|(at, text)| line(*at, text))
                    .collect();
                log.begin();
                let bytes = &stream.as_bytes()[..if whole { stream.len() } else { max_bytes.min(stream.len()) }];
                for piece in bytes.chunks(piece) {
                    log.feed(piece).unwrap();
                }
            };
            for (max_bytes, piece) in breaks {
                read(&mut log, max_bytes, piece, false);
            }
            read(&mut log, 0, 64, true);
            let expected: String = lines.iter().map(|(_, text)| format!("{text}\n")).collect();
            prop_assert_eq!(text(&log), expected);
        }
    }

    fn stamp(second: u32) -> i64 {
        "2026-01-01T00:00:00Z".parse::<Timestamp>().unwrap().as_second() + i64::from(second)
    }
}
