//! The logs in the HTML report: compressed, because 200,000 lines are about 40 MB of text.

use std::fmt::Write as _;
use std::io::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::logs::notable::{self, Cause};
use crate::logs::{Line, LogIndex};

/// The size of the embedded text is at most the size of the logs that may be read, divided by this.
const MIN_COMPRESSION: u64 = 6;
/// A level of compression that takes about a second for the largest excerpt.
const COMPRESSION: Compression = Compression::new(4);

/// The logs of one network. Times are those of the page.
#[derive(Debug, Serialize)]
pub(super) struct LogData {
    /// The names of the logs, as `NODE.COMPONENT`.
    sources: Vec<String>,
    /// Base64 of gzip of one row per line: the milliseconds since the previous row (for the first, its time), the
    /// position in `sources`, the level from 0 (debug) to 4 (fatal) and the text, separated by tabs.
    rows: String,
    /// The bytes of the logs that are left out before the rows, and after them.
    omitted: (u64, u64),
    /// The interval in which to look for the cause of the most severe finding.
    cause: Option<(i64, i64)>,
    messages: Vec<MessageData>,
}

/// A notable message.
#[derive(Debug, Serialize)]
struct MessageData {
    text: String,
    level: u8,
    description: String,
    /// The position of the message's first row in the interval.
    first: usize,
    /// The positions of all of its rows.
    rows: Vec<usize>,
}

impl LogData {
    /// Reads at most `max_bytes` of the logs around `cause`, or else from their end. `zero` is the page's time 0 in
    /// Unix milliseconds.
    pub(super) fn read(index: &LogIndex, cause: Option<&Cause>, zero: i64, max_bytes: u64) -> Self {
        let focus = cause.map_or(i64::MAX..i64::MAX, |cause| cause.interval.clone());
        let mut excerpt = index.excerpt(&focus, max_bytes);
        let mut rows = encode(&excerpt.lines, zero);
        let (max_size, mut budget) = (max_bytes / MIN_COMPRESSION, max_bytes);
        while rows.len() as u64 > max_size && budget > max_size / 2 {
            let read: u64 = excerpt.lines.iter().map(|line| line.text.len() as u64).sum();
            budget = budget.min(read) * 9 / 10 * max_size / rows.len() as u64;
            excerpt = index.excerpt(&focus, budget);
            rows = encode(&excerpt.lines, zero);
        }
        let messages = cause.map_or_default(|cause| notable::find(index, &excerpt.lines, cause));
        let to_data = |message: notable::Message| MessageData {
            description: message.describe(),
            text: message.text,
            level: message.level as u8,
            first: message.lines[0],
            rows: message.all_lines,
        };
        Self {
            sources: index.sources().map(str::to_owned).collect(),
            rows,
            omitted: excerpt.omitted,
            cause: cause.map(|cause| (cause.interval.start - zero, cause.interval.end - zero)),
            messages: messages.into_iter().map(to_data).collect(),
        }
    }
}

fn encode(lines: &[Line], zero: i64) -> String {
    let (mut rows, mut previous) = (String::new(), zero);
    for line in lines {
        let elapsed = line.at - std::mem::replace(&mut previous, line.at);
        writeln!(rows, "{elapsed}\t{}\t{}\t{}", line.source, line.level as u8, line.text).expect("a string can grow");
    }
    let mut encoder = GzEncoder::new(Vec::new(), COMPRESSION);
    let compressed = encoder.write_all(rows.as_bytes()).and_then(|()| encoder.finish());
    BASE64_STANDARD.encode(compressed.expect("a vector can grow"))
}
