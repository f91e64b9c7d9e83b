//! `log-times.tsv`: when each log file of a run reached which length.
//!
//! Programs write timestamps in many formats, in their own time zone and with a clock that a fault may have skewed, or
//! write none. This index gives every line a time on the clock of the run's records. Each of its rows is
//! `Unix time in milliseconds <TAB> file name in logs/ <TAB> length in bytes`, in the order of time.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use itertools::Itertools as _;

use crate::layout::LOGS;
use crate::millis::MAX_TIME;

/// The name of the index in a run directory.
pub(super) const FILE: &str = "log-times.tsv";
/// The interval at which the lengths of the log files are sampled.
const INTERVAL: Duration = Duration::from_millis(100);
/// The same for 1,000 files or more.
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the index of a run directory from a thread. Dropping it takes a last sample.
#[derive(Debug)]
pub(crate) struct TimesWriter {
    stop: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl TimesWriter {
    /// Creates the index, and starts to sample the log files.
    pub(crate) fn start(run_dir: &Path) -> io::Result<Self> {
        let (mut index, logs) = (fs_err::File::create(run_dir.join(FILE))?, run_dir.join(LOGS));
        let (stop, stopped) = mpsc::channel();
        let mut lengths = BTreeMap::<String, u64>::new();
        let thread = std::thread::Builder::new()
            .name("log-times".to_owned())
            .spawn(move || {
                loop {
                    // Each sample costs one system call per file.
                    let interval = Duration::from_millis(lengths.len() as u64).clamp(INTERVAL, MAX_INTERVAL);
                    let is_last = stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout);
                    let has_grown =
                        |(name, length): &(String, u64)| lengths.insert(name.clone(), *length) < Some(*length);
                    let grown = list_lengths(&logs).filter(has_grown).collect_vec();
                    let now = unix_now();
                    let rows = grown
                        .iter()
                        .map(|(name, length)| format!("{now}\t{name}\t{length}\n"))
                        .join("");
                    if let Err(error) = index.write_all(rows.as_bytes()) {
                        return tracing::warn!("later log lines get no exact times: {error}");
                    }
                    if is_last {
                        return;
                    }
                }
            })?;
        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for TimesWriter {
    fn drop(&mut self) {
        self.stop = None;
        // The panic hook has reported a panic of the thread.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Returns the name and the length of each log file in `logs`.
pub(super) fn list_lengths(logs: &Path) -> impl Iterator<Item = (String, u64)> + use<> {
    let entries = std::fs::read_dir(logs).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let is_log = |name: &String| Path::new(name).extension().is_some_and(|extension| extension == "log");
        let name = entry.file_name().into_string().ok().filter(is_log)?;
        Some((name, entry.metadata().ok()?.len()))
    })
}

fn unix_now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_millis().try_into().unwrap_or(i64::MAX)
}

/// The bytes that one log file gained between two samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chunk {
    /// The index of the file in [`LogIndex::names`].
    pub(super) file: usize,
    pub(super) bytes: Range<u64>,
    /// The Unix time of the second sample, in milliseconds.
    pub(super) at: i64,
}

/// The log files of one network, and when they grew.
#[derive(Debug)]
pub struct LogIndex {
    run_dir: PathBuf,
    /// The file names, in the order of their discovery.
    pub(super) names: Vec<String>,
    /// The position of each of the `names`.
    positions: HashMap<String, usize>,
    /// The end of the last chunk of each file.
    lengths: Vec<u64>,
    /// All chunks, in the order of time.
    pub(super) chunks: Vec<Chunk>,
    /// How many bytes of the index have been read.
    offset: u64,
}

impl LogIndex {
    /// Reads the index of a network's run directory. Unreadable parts are skipped, because logs are only for display.
    #[must_use]
    pub fn open(run_dir: &Path) -> Self {
        let mut index = Self {
            run_dir: run_dir.to_owned(),
            names: Vec::new(),
            positions: HashMap::new(),
            lengths: Vec::new(),
            chunks: Vec::new(),
            offset: 0,
        };
        index.refresh();
        index
    }

    /// Reads the rows that a run in progress has added.
    pub(crate) fn refresh(&mut self) {
        if let Err(error) = self.read_new_rows() {
            tracing::debug!("cannot read {FILE}: {error}");
        }
    }

    /// Gives the time of the last row to all text that no row covers, such as what nodes wrote after a SIGKILL of
    /// trialnet.
    #[must_use]
    pub fn with_unindexed_text(mut self) -> Self {
        self.refresh();
        let at = self.chunks.last().map_or(0, |last| last.at);
        for (name, length) in list_lengths(&self.run_dir.join(LOGS)).sorted() {
            self.add_row(at, &name, length);
        }
        self
    }

    /// Returns the name of each log file without its extension, `NODE.COMPONENT`. A line refers to its position here.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(|name| name.trim_suffix(".log"))
    }

    /// Returns the path of the log file at this position of [`Self::sources`], and its indexed length in bytes.
    #[must_use]
    pub fn file(&self, file: usize) -> (PathBuf, u64) {
        (self.run_dir.join(LOGS).join(&self.names[file]), self.lengths[file])
    }

    fn read_new_rows(&mut self) -> io::Result<()> {
        let mut reader = BufReader::new(std::fs::File::open(self.run_dir.join(FILE))?);
        reader.seek(SeekFrom::Start(self.offset))?;
        let mut row = String::new();
        while reader.read_line(&mut row)? > 0 && row.ends_with('\n') {
            self.offset += row.len() as u64;
            // A run directory may come from elsewhere, so a name must not lead out of it.
            if let Some((at, name, length)) = row.trim_end().split('\t').collect_tuple()
                && let (Ok(at), Ok(length), false) = (at.parse::<i64>(), length.parse(), name.contains('/'))
            {
                self.add_row(at.clamp(-MAX_TIME, MAX_TIME), name, length);
            }
            row.clear();
        }
        Ok(())
    }

    fn add_row(&mut self, at: i64, name: &str, length: u64) {
        let file = self.positions.get(name).copied().unwrap_or_else(|| {
            self.positions.insert(name.to_owned(), self.names.len());
            self.names.push(name.to_owned());
            self.lengths.push(0);
            self.names.len() - 1
        });
        // The system's clock may have been set back.
        let at = self.chunks.last().map_or(at, |last| last.at.max(at));
        let bytes = self.lengths[file]..length;
        if !bytes.is_empty() {
            self.lengths[file] = length;
            self.chunks.push(Chunk { file, bytes, at });
        }
    }

    /// Returns the positions of consecutive chunks with about `max_bytes` in all, which cover as much of the Unix times
    /// `focus` as possible, from its start on. The rest of the bytes goes to the times before and after it.
    pub(super) fn select(&self, focus: &Range<i64>, max_bytes: u64) -> Range<usize> {
        let start = self.chunks.partition_point(|chunk| chunk.at < focus.start);
        let (mut selected, mut bytes) = (start..start, 0);
        let is_nearer = |before: &Chunk, after: &Chunk| focus.start - before.at < after.at - focus.end;
        while bytes < max_bytes {
            let before = selected.start.checked_sub(1).map(|position| &self.chunks[position]);
            let added = match (before, self.chunks.get(selected.end)) {
                (None, None) => break,
                (Some(before), after) if after.is_none_or(|after| is_nearer(before, after)) => {
                    selected.start -= 1;
                    before
                }
                _ => {
                    selected.end += 1;
                    &self.chunks[selected.end - 1]
                }
            };
            bytes += added.bytes.end - added.bytes.start;
        }
        selected
    }
}
