//! Searches the nodes' log files for patterns as the files grow.
//!
//! One task samples the length of every file at a fixed interval, and another searches the files up to each sampled
//! length in turn. A line gets the time of its sample, so its timestamp is accurate even if the search falls behind.
//! Memory use is bounded, whatever the size of a file or the length of a line.
//!
//! The files have references in place of secrets. The search sees the values, and its records have the references.

mod counter;
mod expressions;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use memchr::memmem::Finder;
use memchr::{memchr, memrchr};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use trialnet_model::record::Record;
use trialnet_model::record::reading::compile_regex;
use trialnet_model::{LogPattern, Ms, NodeName};
use trialnet_secrets::Secrets;
use trialnet_tasks as tasks;

pub use self::counter::LineCounter;
use self::expressions::{ExpressionSearch, MAX_LINE};
use crate::clock::Clock;

/// The interval at which the log files are checked for new content.
const INTERVAL: Duration = Duration::from_millis(200);
/// The same for 1,000 files or more.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// How many snapshots of the log files' lengths may wait for the search task. While the queue is full, the timestamps
/// of matching lines are less precise.
const QUEUE: usize = 512;
/// The number of bytes read at a time.
const CHUNK: u64 = 256 * 1024;
/// A long line is searched in pieces. They overlap by the length of the longest pattern plus this many bytes, so that a
/// match is found even if it spans two pieces and contains terminal color codes.
const OVERLAP: usize = 4096;
/// The maximum number of characters that are recorded of a matching log line.
const MAX_EXCERPT: usize = 400;
/// The most matches that are recorded for one pattern in the text that a file gained between two samples of its length.
const MAX_MATCHES: usize = 10;
/// The first byte of a terminal escape sequence.
const ESCAPE: u8 = 0x1b;

/// A node's log file, and the patterns to search it for.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The node that writes the log.
    pub node: NodeName,
    /// The name of the node's process that writes the log.
    pub component: String,
    /// The path of the log file, which need not exist yet.
    pub path: PathBuf,
    /// The texts and regular expressions to search for.
    pub patterns: Vec<LogPattern>,
    /// The secrets that may be masked in the file, and to which the texts among the patterns may refer.
    pub secrets: Secrets,
}

impl Source {
    fn to_record(&self, pattern: String, line: String, written: Ms) -> Record {
        Record::Log {
            node: self.node.clone(),
            component: self.component.clone(),
            pattern,
            line,
            written: Some(written),
        }
    }
}

/// For each node whose log could not be read completely, the reason.
pub type Gaps = BTreeMap<NodeName, String>;

/// A handle to the tasks that search the logs.
#[derive(Clone, Debug)]
pub struct Reader {
    requests: mpsc::UnboundedSender<Request>,
}

/// How the search treats a last line without a newline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastLine {
    /// The line may continue, and is searched once the file has stopped growing.
    Deferred,
    /// The line may continue, and is searched now.
    Unfinished,
    /// The line is searched as if it ended here.
    Finished,
}

/// A request to search the current content of all files.
struct Request {
    last_line: LastLine,
    reply: oneshot::Sender<Gaps>,
}

/// A snapshot of the lengths of all log files, in bytes, with the time at which it was taken.
struct Sample {
    at: Ms,
    lengths: Vec<io::Result<u64>>,
    request: Option<Request>,
}

impl Reader {
    /// Spawns tasks that send a [`Record::Log`] to `out` for matching lines, until `cancel` fires. Requires a tokio
    /// runtime.
    #[must_use]
    pub fn spawn(
        sources: Vec<Source>,
        clock: Clock,
        out: mpsc::UnboundedSender<Record>,
        cancel: &CancellationToken,
    ) -> Self {
        Self::spawn_late(sources, &BTreeMap::new(), clock, out, cancel)
    }

    /// Like [`Self::spawn`], for files that have grown since the start of the run. `old_bytes` holds, by path, the
    /// length of the part whose lines get the timestamp zero.
    #[must_use]
    pub fn spawn_late(
        sources: Vec<Source>,
        old_bytes: &BTreeMap<PathBuf, u64>,
        clock: Clock,
        out: mpsc::UnboundedSender<Record>,
        cancel: &CancellationToken,
    ) -> Self {
        let (requests, requested) = mpsc::unbounded_channel();
        let (samples, sampled) = mpsc::channel(QUEUE);
        let old_lengths = sources
            .iter()
            .map(|source| old_bytes.get(&source.path).copied().unwrap_or(0));
        let first = Sample {
            at: Ms(0),
            lengths: old_lengths.map(Ok).collect(),
            request: None,
        };
        // The new channel has room.
        drop(samples.try_send(first));
        let paths = sources.iter().map(|source| source.path.clone()).collect();
        let tails = sources.into_iter().map(Tail::new).collect();
        let sampling = sample_lengths(paths, clock, requested, samples);
        tasks::spawn(cancel.clone().run_until_cancelled_owned(sampling));
        tasks::spawn(search_samples(tails, sampled, out, cancel.clone()));
        Self { requests }
    }

    /// Waits until the current content of all files, including unfinished last lines, has been searched and its records
    /// have been sent. Returns the logs that could not be read completely, or `None` if the reader has stopped.
    pub async fn catch_up(&self) -> Option<Gaps> {
        self.request(LastLine::Unfinished).await
    }

    /// Like [`Self::catch_up`], for the end of the run: a last line without a newline counts as finished.
    pub async fn read_to_end(&self) -> Option<Gaps> {
        self.request(LastLine::Finished).await
    }

    async fn request(&self, last_line: LastLine) -> Option<Gaps> {
        let (reply, gaps) = oneshot::channel();
        self.requests.send(Request { last_line, reply }).ok()?;
        gaps.await.ok()
    }
}

async fn sample_lengths(
    paths: Vec<PathBuf>,
    clock: Clock,
    mut requests: mpsc::UnboundedReceiver<Request>,
    samples: mpsc::Sender<Sample>,
) {
    // Each sample costs one system call per file.
    let interval = Duration::from_millis(paths.len() as u64).clamp(INTERVAL, MAX_INTERVAL);
    loop {
        let request = tokio::select! {
            biased;
            Some(request) = requests.recv() => Some(request),
            () = tokio::time::sleep(interval) => None,
        };
        let lengths = paths.iter().map(|path| file_length(path)).collect();
        let at = clock.now();
        if samples.send(Sample { at, lengths, request }).await.is_err() {
            return;
        }
    }
}

/// Returns the length of a log file, which is 0 if it does not exist yet.
fn file_length(path: &Path) -> io::Result<u64> {
    match fs_err::metadata(path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

/// Returns whether every file has been searched completely, given the current `lengths`.
fn are_all_searched(tails: &[Tail], lengths: &[io::Result<u64>]) -> bool {
    tails
        .iter()
        .zip(lengths)
        .all(|(tail, length)| length.as_ref().is_ok_and(|end| tail.is_searched_to(*end)))
}

async fn search_samples(
    mut tails: Vec<Tail>,
    mut samples: mpsc::Receiver<Sample>,
    out: mpsc::UnboundedSender<Record>,
    cancel: CancellationToken,
) {
    while let Some(Sample { at, lengths, request }) = samples.recv().await {
        let last_line = request.as_ref().map_or(LastLine::Deferred, |request| request.last_line);
        if last_line == LastLine::Finished || !are_all_searched(&tails, &lengths) {
            let out = out.clone();
            let stop = cancel.clone();
            let searching = tasks::spawn_blocking(move || {
                for (tail, length) in tails.iter_mut().zip(lengths) {
                    for record in tail.advance(length, at, last_line, &stop) {
                        // The receiver is gone only after the run.
                        drop(out.send(record));
                    }
                }
                tails
            });
            match searching.await {
                Ok(searched) if !cancel.is_cancelled() => tails = searched,
                _ => return,
            }
        }
        if let Some(Request { reply, .. }) = request {
            drop(reply.send(tails.iter().filter_map(Tail::gap).collect()));
        }
    }
}

/// The progress of the pattern search in one log file.
#[derive(Default)]
struct Tail {
    source: Source,
    /// The searchers for the texts among the patterns, each with its name in records.
    finders: Vec<(String, Finder<'static>)>,
    expressions: ExpressionSearch,
    offset: u64,
    /// The file's unfinished last line. Only the end of a very long line is kept.
    partial: Vec<u8>,
    /// How many bytes of the unfinished last line (`partial`) have been searched, not counting escape sequences.
    searched: usize,
    /// Whether the unfinished last line (`partial`) has grown since it was last searched for the patterns.
    unsearched: bool,
    /// The error of the last read of the file, if it failed. The read is retried after the next length sample.
    error: Option<String>,
    /// Whether the log file has become shorter, in which case some lines may never have been searched.
    truncated: bool,
}

/// The matching lines that one log file gained between two samples of its length.
struct Matches {
    at: Ms,
    /// The number of matches of each text, in the order of `finders`.
    counts: Vec<usize>,
    records: Vec<Record>,
}

impl Tail {
    fn new(source: Source) -> Self {
        // Only whole lines can be unmasked.
        let needs_lines = !source.secrets.is_empty();
        Self::with_search(source, needs_lines)
    }

    /// If `needs_lines`, texts are searched line by line as expressions are, which is slower.
    fn with_search(source: Source, needs_lines: bool) -> Self {
        let mut tail = Self {
            expressions: ExpressionSearch::new(source.secrets.clone()),
            ..Self::default()
        };
        for pattern in &source.patterns {
            let name = pattern.to_string();
            match pattern {
                LogPattern::Contains(text) if needs_lines => tail.expressions.add_text(name, text),
                LogPattern::Contains(text) => tail.finders.push((name, Finder::new(text).into_owned())),
                LogPattern::Matches(text) => {
                    if let Ok(regex) = compile_regex(text) {
                        tail.expressions.add(name, regex);
                    }
                }
            }
        }
        Self { source, ..tail }
    }

    /// Returns whether the file has been searched completely, given its current `length`.
    fn is_searched_to(&self, length: u64) -> bool {
        self.offset == length && !self.unsearched && self.error.is_none()
    }

    fn gap(&self) -> Option<(NodeName, String)> {
        let path = self.source.path.display();
        let reason = match &self.error {
            Some(error) => error.clone(),
            None if self.truncated => format!("{path} was truncated or removed"),
            None if self.expressions.has_gap => {
                format!("{path} has a line of more than {MAX_LINE} bytes, which is too long to be searched as a whole")
            }
            None => return None,
        };
        Some((self.source.node.clone(), reason))
    }

    /// Searches the log file up to `length`, its size at time `at`, and returns a record for each match.
    fn advance(
        &mut self,
        length: io::Result<u64>,
        at: Ms,
        last_line: LastLine,
        cancel: &CancellationToken,
    ) -> Vec<Record> {
        let mut matches = Matches {
            at,
            counts: vec![0; self.finders.len()],
            records: Vec::new(),
        };
        let before = self.offset;
        let read = length.and_then(|length| self.read(length, &mut matches, cancel));
        self.error = read.err().map(|error| error.to_string());
        let is_due = self.unsearched && (last_line == LastLine::Unfinished || self.offset == before);
        if is_due || last_line == LastLine::Finished {
            self.search_partial(&mut matches);
            self.expressions.search_line(last_line == LastLine::Finished);
            self.unsearched = false;
        }
        for (pattern, line) in self.expressions.take_matches() {
            matches.records.push(self.source.to_record(pattern, line, at));
        }
        matches.records
    }

    fn read(&mut self, length: u64, matches: &mut Matches, cancel: &CancellationToken) -> io::Result<()> {
        if length < self.offset {
            // The file was truncated or removed, so finish its old content and start over.
            self.expressions.finish_line();
            self.search_partial(matches);
            self.offset = 0;
            self.searched = 0;
            self.truncated = true;
            self.partial.clear();
        }
        if length == self.offset {
            return Ok(());
        }
        let mut file = fs_err::File::open(&self.source.path)?;
        file.seek(SeekFrom::Start(self.offset))?;
        let mut chunk = vec![0; usize::try_from(CHUNK.min(length - self.offset)).unwrap_or(OVERLAP)];
        let mut file = file.take(length - self.offset);
        while self.offset < length && !cancel.is_cancelled() {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                self.truncated = true;
                break;
            }
            self.offset += count as u64;
            self.feed(&chunk[..count], matches);
        }
        Ok(())
    }

    fn feed(&mut self, bytes: &[u8], matches: &mut Matches) {
        self.expressions.feed(bytes);
        let (lines, rest) = bytes.split_at(memrchr(b'\n', bytes).map_or(0, |newline| newline + 1));
        if !lines.is_empty() {
            self.partial.extend_from_slice(lines);
            self.search_partial(matches);
            self.partial.clear();
            self.searched = 0;
        }
        self.partial.extend_from_slice(rest);
        self.unsearched = !self.partial.is_empty();
        let overlap = OVERLAP + self.finders.iter().map(|(text, _)| text.len()).max().unwrap_or(0);
        if self.partial.len() > 4 * overlap {
            self.search_partial(matches);
            self.partial.drain(..self.partial.len() - overlap);
            self.searched = strip_escapes(&self.partial).len();
        }
    }

    /// Searches the buffered log text (`partial`) for the texts. Adds each match to `matches`, unless an earlier
    /// search already found it.
    fn search_partial(&mut self, matches: &mut Matches) {
        let text = strip_escapes(&self.partial);
        for ((pattern, finder), count) in self.finders.iter().zip(&mut matches.counts) {
            // A new match may start in the searched part, but ends after it.
            let mut from = (self.searched + 1).saturating_sub(pattern.len());
            while *count < MAX_MATCHES
                && let Some(found) = text.get(from..).and_then(|rest| finder.find(rest))
            {
                let start = from + found;
                let end = start + pattern.len();
                let line_start = memrchr(b'\n', &text[..start]).map_or(0, |newline| newline + 1);
                let line_end = memchr(b'\n', &text[end..]).map_or(text.len(), |newline| end + newline);
                *count += 1;
                let line = excerpt(&text[line_start..line_end], end - line_start);
                matches
                    .records
                    .push(self.source.to_record(pattern.clone(), line, matches.at));
                from = line_end + 1;
            }
        }
        self.searched = text.len();
    }
}

/// Removes terminal escape sequences: the Cosmos SDK colours its output even in a file.
fn strip_escapes(mut text: &[u8]) -> Cow<'_, [u8]> {
    if memchr(ESCAPE, text).is_none() {
        return Cow::Borrowed(text);
    }
    let mut plain = Vec::with_capacity(text.len());
    while let Some(escape) = memchr(ESCAPE, text) {
        // Line by line, so that an unterminated sequence cannot hide the following lines.
        let end = memchr(b'\n', &text[escape..]).map_or(text.len(), |newline| escape + newline);
        plain.extend_from_slice(&text[..escape]);
        for part in anstream::adapter::strip_bytes(&text[escape..end]) {
            plain.extend_from_slice(part);
        }
        text = &text[end..];
    }
    plain.extend_from_slice(text);
    Cow::Owned(plain)
}

/// Returns at most [`MAX_EXCERPT`] characters of a line, chosen so that they include the match that ends at byte `end`.
fn excerpt(line: &[u8], end: usize) -> String {
    // No character is longer than four bytes.
    let from = end.saturating_sub(4 * MAX_EXCERPT);
    let to = line.len().min(end + 4 * MAX_EXCERPT);
    let before = String::from_utf8_lossy(&line[from..end]).chars().count();
    let window = String::from_utf8_lossy(&line[from..to]);
    let characters = window.trim_end_matches('\r').chars();
    characters
        .skip(before.saturating_sub(MAX_EXCERPT))
        .take(MAX_EXCERPT)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use trialnet_secrets::Secret;

    use super::*;

    fn source(path: &std::path::Path) -> Source {
        Source {
            node: "a".into(),
            component: "node".to_owned(),
            path: path.to_owned(),
            patterns: vec![
                LogPattern::Contains("needle".to_owned()),
                LogPattern::Contains("pin".to_owned()),
                LogPattern::Matches(r"^height=\d+\s*$".to_owned()),
                LogPattern::Matches("^ERR .*hash".to_owned()),
            ],
            secrets: Secrets::default(),
        }
    }

    fn line(record: Record) -> String {
        match record {
            Record::Log { line, .. } => line,
            other => panic!("{other:?}"),
        }
    }

    struct Log {
        file: tempfile::NamedTempFile,
        tail: Tail,
    }

    impl Log {
        fn new() -> Self {
            let file = tempfile::NamedTempFile::new().unwrap();
            let tail = Tail::new(source(file.path()));
            Self { file, tail }
        }

        /// Appends to the file and returns the lines that the next sample finds.
        fn append(&mut self, text: impl AsRef<[u8]>) -> Vec<String> {
            self.file.write_all(text.as_ref()).unwrap();
            let length = self.file.path().metadata().map(|metadata| metadata.len());
            let records = self
                .tail
                .advance(length, Ms(0), LastLine::Deferred, &CancellationToken::new());
            records.into_iter().map(line).collect()
        }
    }

    #[test]
    fn a_match_is_recorded_once_whether_or_not_its_line_is_finished() {
        let mut log = Log::new();
        assert_eq!(log.append("hay\na needle\nhay and a nee"), ["a needle"]);
        assert_eq!(log.append(""), [""; 0]);
        assert_eq!(log.append("dle, a pin\r\n"), ["hay and a needle, a pin"; 2]);
        assert_eq!(log.append("a last pin"), [""; 0]);
        assert_eq!(log.append(""), ["a last pin"]);
        assert_eq!(log.append("\n"), [""; 0]);
        assert_eq!(log.append("\x1b]unterminated\n\x1b[36mnee\x1b[0mdle\n"), ["needle"]);
        assert_eq!(log.append("pin\n".repeat(50)).len(), MAX_MATCHES);
        assert_eq!(log.tail.gap(), None);
    }

    #[test]
    fn an_expression_matches_within_one_line() {
        let mut log = Log::new();
        let found = log.append("height=\n1\nat height=2\n\x1b[36mheight=\x1b[0m3\r\n\nheight=4");
        assert_eq!(found, ["height=3"]);
        assert_eq!(log.append(""), [""; 0], "the line may continue");
        assert_eq!(log.append("2\nheight=5\n"), ["height=42", "height=5"]);
        assert_eq!(log.append("height=6\n".repeat(50)).len(), MAX_MATCHES);
    }

    #[test]
    fn a_line_is_searched_with_its_secrets_and_recorded_without_them() {
        let secrets = [("TOKEN", "s3cr.t\n"), ("KEY", "first\nheight=7")];
        let mut log = Log::new();
        log.tail = Tail::new(Source {
            patterns: vec![
                LogPattern::Matches("Bearer [a-z0-9]+".to_owned()),
                LogPattern::Matches(r"^height=\d$".to_owned()),
                LogPattern::Contains("=<secret:TOKEN>".to_owned()),
                LogPattern::Contains("secret".to_owned()),
            ],
            secrets: Secrets::new(secrets.map(|(name, value)| Secret::parameter(name, value))),
            ..source(log.file.path())
        });
        assert_eq!(log.append("Bearer <sec"), [""; 0]);
        assert_eq!(log.append("ret:TOKEN>\n"), ["Bearer <secret:TOKEN>"]);
        assert_eq!(log.append("key <secret:KEY>\n"), ["key <secret:KEY>"]);
        assert_eq!(log.append("a=<secret:TOKEN:hex>\n"), ["a=<secret:TOKEN:hex>"]);
        let found = log.append("a=<secret:TOKEN>\nb=s3cr.t\nc=s3cr-t\n");
        assert_eq!(found, ["a=<secret:TOKEN>", "b=<secret:TOKEN>"]);
    }

    #[test]
    fn a_long_line_is_searched_across_its_pieces_in_bounded_memory() {
        let chunk = usize::try_from(CHUNK).unwrap();
        for before in chunk - 7..=chunk {
            let mut log = Log::new();
            let found = log.append([vec![0xff; before], b"needle".to_vec(), vec![b'x'; 2 * chunk]].concat());
            assert_eq!(found.len(), 1, "after {before} bytes");
            assert!(found[0].ends_with("needle") && found[0].chars().count() == MAX_EXCERPT);
            assert!(log.tail.partial.len() < chunk / 8);
            assert_eq!(log.append("\n"), [""; 0]);
        }
    }

    #[test]
    fn a_truncated_file_is_a_gap_and_is_read_again_from_its_start() {
        let mut log = Log::new();
        log.append("a long line of hay\n");
        std::fs::write(log.file.path(), "pin\n").unwrap();
        assert_eq!(log.append(""), ["pin"]);
        assert!(log.tail.gap().unwrap().1.contains("truncated"));
    }

    #[tokio::test(start_paused = true)]
    async fn read_to_end_covers_the_last_byte_and_reports_unreadable_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let unreadable = Source {
            node: "b".into(),
            ..source(&path.join("below-a-file"))
        };
        let (out, mut records) = mpsc::unbounded_channel();
        let cancel = CancellationToken::new();
        let reader = Reader::spawn(vec![source(&path), unreadable], Clock::start(), out, &cancel);
        assert_eq!(reader.read_to_end().await, Some(Gaps::new()), "no file yet");
        std::fs::write(&path, format!("{}\n", "x".repeat(999)).repeat(8000) + "a needle").unwrap();
        let gaps = reader.read_to_end().await.unwrap();
        assert_eq!(line(records.try_recv().unwrap()), "a needle");
        assert_eq!(gaps.keys().collect::<Vec<_>>(), ["b"]);
        cancel.cancel();
        assert_eq!(reader.read_to_end().await, None);
    }

    #[test]
    fn an_expression_matches_an_unfinished_line_once_if_no_continuation_can_undo_that() {
        let mut log = Log::new();
        log.append("ERR wrong hash");
        assert_eq!(log.append(""), ["ERR wrong hash"]);
        assert_eq!(log.append(", another hash\n"), [""; 0]);
    }

    #[test]
    fn an_expression_spans_a_long_line_or_leaves_a_gap() {
        let mut log = Log::new();
        assert_eq!(log.append(format!("ERR {} hash\n", "x".repeat(400_000))).len(), 1);
        assert_eq!(log.tail.gap(), None);
        log.append("x".repeat(MAX_LINE) + &format!("{:OVERLAP$}", "ERR"));
        assert_eq!(log.append("hash\n"), [""; 0], "a cut is not the start of a line");
        assert!(log.tail.gap().unwrap().1.contains("too long"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_end_of_the_run_finishes_the_last_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "height=1").unwrap();
        let (out, mut records) = mpsc::unbounded_channel();
        let reader = Reader::spawn(
            vec![source(file.path())],
            Clock::start(),
            out,
            &CancellationToken::new(),
        );
        reader.catch_up().await.unwrap();
        assert!(records.is_empty());
        reader.read_to_end().await.unwrap();
        assert_eq!(line(records.try_recv().unwrap()), "height=1");
    }

    #[test]
    fn a_long_line_with_secrets_leaves_no_gap_for_a_text() {
        let mut log = Log::new();
        log.tail = Tail::new(Source {
            patterns: vec![LogPattern::Contains("needle".to_owned())],
            secrets: Secrets::new([Secret::parameter("TOKEN", "s3cr.t")]),
            ..source(log.file.path())
        });
        assert_eq!(log.append("x".repeat(MAX_LINE) + "nee"), [""; 0]);
        assert_eq!(log.append("dle\n").len(), 1);
        assert_eq!(log.tail.gap(), None);
    }
}
