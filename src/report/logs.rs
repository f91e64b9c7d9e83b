//! Reads the logs of a run's nodes and services, merged by time. Unreadable parts are skipped, because the lines are
//! only for display.

pub(crate) mod format;
pub(crate) mod notable;
#[cfg(test)]
pub(crate) mod tests;
mod times;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;

use itertools::Itertools as _;

pub(crate) use self::format::Level;
use self::times::Chunk;
pub use self::times::LogIndex;
pub(crate) use self::times::TimesWriter;
use crate::text::strip_controls;

/// The most bytes of logs that a report reads: about 250,000 lines.
pub(crate) const MAX_REPORT_BYTES: u64 = 48 << 20;
/// The most lines that a report reads, however short they are.
const MAX_REPORT_LINES: usize = 1_000_000;
/// The bytes of a line beyond this many are skipped, so that memory use is bounded.
const MAX_LINE: u64 = 4 << 20;
/// The maximum length of a line in a report, in bytes.
const MAX_REPORT_LINE: usize = 4000;
/// By how many milliseconds a line's own timestamp may precede its arrival in the run directory. If it is further off,
/// the node's clock is taken to be wrong.
const MAX_DELIVERY_TIME: i64 = 3000;
/// How many bytes are read at a time in the search for the last lines of a file. As many are read before those lines,
/// because a line's time can depend on earlier ones.
const TAIL_BLOCK: u64 = 8 << 10;

/// One line of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// When the line was written, in Unix milliseconds. Without a usable timestamp, it is up to 100 ms late, or up
    /// to a second in a network with more than 100 logs.
    pub at: i64,
    /// The position of the line's file in [`LogIndex::sources`].
    pub source: usize,
    /// The line as it was written, without its line break.
    pub text: String,
    pub(crate) level: Level,
    /// Whether the line continues the message of the previous one, as in a stack trace.
    pub(crate) is_continuation: bool,
}

/// The part of the logs that a report shows.
#[derive(Debug, Default)]
pub(crate) struct Excerpt {
    /// The lines that are not blank, shortened and without control characters.
    pub(crate) lines: Vec<Line>,
    /// The number of bytes of all logs that were left out before the lines, and after them.
    pub(crate) omitted: (u64, u64),
}

/// Returns the node or service of a log that is named `NODE.COMPONENT`.
pub(crate) fn node_of(source: &str) -> &str {
    source.split_once('.').map_or(source, |(node, _)| node)
}

impl LogIndex {
    /// Returns the lines of the files whose position in [`Self::sources`] `is_selected`, in the order of time.
    pub fn lines<F: Fn(usize) -> bool>(&self, is_selected: F) -> impl Iterator<Item = Line> + use<'_, F> {
        self.merge(self.chunks.iter().filter(move |chunk| is_selected(chunk.file)), None)
    }

    /// Returns the last `count` of the [`Self::lines`]. It reads only the ends of the files.
    pub fn last_lines<F: Fn(usize) -> bool>(
        &self,
        is_selected: F,
        count: usize,
    ) -> impl Iterator<Item = Line> + use<F> {
        let chunks = self.chunks.iter().filter(|chunk| is_selected(chunk.file));
        self.merge(chunks, Some(count)).tail(count)
    }

    /// Reads about `max_bytes` of the logs, in and around the Unix times `focus`.
    pub(crate) fn excerpt(&self, focus: &Range<i64>, max_bytes: u64) -> Excerpt {
        let selected = self.select(focus, max_bytes);
        let size = |chunks: &[Chunk]| -> u64 { chunks.iter().map(|chunk| chunk.bytes.end - chunk.bytes.start).sum() };
        let mut omitted = (size(&self.chunks[..selected.start]), size(&self.chunks[selected.end..]));
        // A single chunk may exceed the limit many times over.
        let (mut lines, mut unread) = (Vec::new(), size(&self.chunks[selected.clone()]));
        let floor = unread.saturating_sub(max_bytes + max_bytes / 4);
        for mut line in self.merge(self.chunks[selected].iter(), None) {
            if unread < floor || lines.len() >= MAX_REPORT_LINES {
                omitted.1 += unread;
                break;
            }
            unread = unread.saturating_sub(line.text.len() as u64 + 1);
            line.text = clean(line.text);
            lines.extend((!line.text.trim().is_empty()).then_some(line));
        }
        Excerpt { lines, omitted }
    }

    /// Returns the lines of `chunks`. With `tail`, it may omit all but that many last lines of each file.
    fn merge<'a, C>(&'a self, chunks: C, tail: Option<usize>) -> impl Iterator<Item = Line> + use<'a, C>
    where
        C: Iterator<Item = &'a Chunk>,
    {
        let by_file = chunks.into_group_map_by(|chunk| chunk.file).into_iter();
        let files = by_file.filter_map(|(file, chunks)| FileLines::open(self, file, chunks.into(), tail).ok());
        files.kmerge_by(|one, other| (one.at, &self.names[one.source]) < (other.at, &self.names[other.source]))
    }
}

/// Shortens a line, and removes its colors and control characters.
fn clean(mut text: String) -> String {
    if text.len() > MAX_REPORT_LINE {
        text.truncate(text.floor_char_boundary(MAX_REPORT_LINE));
        text.push('…');
    }
    match text.contains(char::is_control) {
        true => strip_controls(&text.replace('\t', "    ")),
        false => text,
    }
}

/// Returns an offset that is less than [`TAIL_BLOCK`] bytes before the last `count` lines of the text up to `end`.
fn find_last_lines(file: &mut (impl Read + Seek), end: u64, count: usize) -> io::Result<u64> {
    let mut block = Vec::new();
    let mut start = end;
    let mut line_breaks = 0;
    // One more line break than lines, because the last line may have one too.
    while start > 0 && line_breaks <= count {
        let length = start.min(TAIL_BLOCK);
        start -= length;
        file.seek(SeekFrom::Start(start))?;
        block.clear();
        file.take(length).read_to_end(&mut block)?;
        line_breaks += block.split(|byte| *byte == b'\n').count() - 1;
    }
    Ok(start)
}

/// The lines of consecutive chunks of one file. A line belongs to the chunk in which it begins.
struct FileLines<'a> {
    reader: BufReader<io::Take<File>>,
    /// The position of the reader in the file.
    offset: u64,
    chunks: VecDeque<&'a Chunk>,
    /// The time and the level of the previous line, and the time of its chunk.
    previous: Option<(i64, Option<Level>, i64)>,
}

impl<'a> FileLines<'a> {
    fn open(index: &LogIndex, file: usize, chunks: VecDeque<&'a Chunk>, tail: Option<usize>) -> io::Result<Self> {
        let (path, length) = index.file(file);
        let mut file = File::open(path)?;
        let mut start = chunks.front().map_or(0, |first| first.bytes.start);
        if let Some(count) = tail {
            // The file may have been cut since it was indexed.
            let end = length.min(file.metadata()?.len());
            start = start.max(find_last_lines(&mut file, end, count)?.saturating_sub(TAIL_BLOCK));
        }
        let mut offset = start.saturating_sub(1);
        file.seek(SeekFrom::Start(offset))?;
        let mut reader = BufReader::new(file.take(length - offset));
        if start > 0 {
            offset += reader.skip_until(b'\n')? as u64;
        }
        Ok(Self {
            reader,
            offset,
            chunks,
            previous: None,
        })
    }
}

impl Iterator for FileLines<'_> {
    type Item = Line;

    fn next(&mut self) -> Option<Line> {
        while self
            .chunks
            .pop_front_if(|chunk| chunk.bytes.end <= self.offset)
            .is_some()
        {}
        let (chunk, mut bytes) = (*self.chunks.front()?, Vec::new());
        let mut length = self.reader.by_ref().take(MAX_LINE).read_until(b'\n', &mut bytes).ok()?;
        if *bytes.last()? != b'\n' {
            length += self.reader.skip_until(b'\n').ok()?;
        }
        self.offset += length as u64;
        let text = String::from_utf8_lossy(&bytes)
            .trim_end_matches(['\n', '\r'])
            .to_owned();

        let uncolored = text.contains('\x1b').then(|| strip_controls(&text));
        let plain = uncolored.as_ref().unwrap_or(&text);
        let (own_level, own_time) = (format::parse_level(plain), format::parse_time(plain, chunk.at));
        let own_time = own_time.filter(|at| (chunk.at - MAX_DELIVERY_TIME..=chunk.at).contains(at));
        let in_chunk = self.previous.filter(|(.., arrived)| *arrived == chunk.at);
        let inherited = in_chunk
            .and_then(|(_, level, _)| level)
            .filter(|_| own_level.is_none() && own_time.is_none());
        let at = own_time.or(in_chunk.map(|(at, ..)| at)).unwrap_or(chunk.at);
        // The lines of one file keep their order.
        let at = self.previous.map_or(at, |(previous, ..)| at.max(previous));
        let level = own_level.or(inherited);
        self.previous = Some((at, level, chunk.at));
        Some(Line {
            at,
            source: chunk.file,
            text,
            level: level.unwrap_or(Level::Info),
            is_continuation: inherited.is_some(),
        })
    }
}
