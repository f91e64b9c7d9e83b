//! Stores the observer's records on disk, numbered from 1, until the reader acknowledges them.
//!
//! Records are kept in segment files of a few megabytes, named after their first record. Each line is in wire format
//! ([`ObserverMessage::Record`]), so a reader only copies bytes. Fully acknowledged segments are deleted. When the
//! spool is full the writer waits, which slows the observer down but loses nothing.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use tokio::sync::{Notify, watch};
use trialnet_model::Ms;
use trialnet_model::record::{Record, json_line};

use super::pod::ObserverMessage;

/// The size in bytes at which a file of records is closed and the next one is started.
const SEGMENT_SIZE: u64 = 4 * 1024 * 1024;
/// The most bytes of records that are stored on disk: enough for hours with 100 nodes.
const MAX_SIZE: u64 = 256 * 1024 * 1024;
/// The suffix of the files that hold the records.
const SUFFIX: &str = ".jsonl";

/// An on-disk queue of records.
pub(super) struct Spool {
    inner: Mutex<Inner>,
    now: Box<dyn Fn() -> Ms + Send + Sync>,
    max_size: u64,
    segment_size: u64,
    /// Publishes the sequence number of the last written record.
    last: watch::Sender<u64>,
    /// Wakes a waiting writer when files of acknowledged records are deleted.
    space_freed: Notify,
}

struct Inner {
    dir: PathBuf,
    /// The files of records, oldest first. Records are appended to the last one.
    files: VecDeque<Segment>,
    written: File,
    next: u64,
}

struct Segment {
    first: u64,
    path: PathBuf,
    bytes: u64,
}

/// A point in the record sequence: no record after number `last` has a timestamp before `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) at: Ms,
    pub(super) last: u64,
}

impl Spool {
    /// Opens the queue in `dir`, creating the directory if needed and keeping existing records. `now` returns the
    /// timestamp for a new record.
    pub(super) fn open(dir: &Path, now: impl Fn() -> Ms + Send + Sync + 'static) -> io::Result<Self> {
        Self::with_limits(dir, now, SEGMENT_SIZE, MAX_SIZE)
    }

    fn with_limits(
        dir: &Path,
        now: impl Fn() -> Ms + Send + Sync + 'static,
        segment_size: u64,
        max_size: u64,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut files: Vec<Segment> = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let Some(first) = name.strip_suffix(SUFFIX).and_then(|name| name.parse().ok()) else {
                continue;
            };
            let bytes = std::fs::metadata(&path)?.len();
            files.push(Segment { first, path, bytes });
        }
        files.sort_by_key(|segment| segment.first);
        let mut files = VecDeque::from(files);
        let next = match files.back_mut() {
            None => 1,
            Some(last) => last.first + recover_segment(last)?,
        };
        let written = match files.back() {
            Some(last) => OpenOptions::new().append(true).open(&last.path)?,
            None => create_segment(dir, &mut files, next)?,
        };
        Ok(Self {
            inner: Mutex::new(Inner {
                dir: dir.to_owned(),
                files,
                written,
                next,
            }),
            now: Box::new(now),
            max_size,
            segment_size,
            last: watch::channel(next - 1).0,
            space_freed: Notify::new(),
        })
    }

    /// Appends a record. If the size limit is reached, waits until the client acknowledges older records.
    pub(super) async fn write(&self, record: Record) -> io::Result<()> {
        loop {
            // Register before checking, so that no notification is missed.
            let space_freed = self.space_freed.notified();
            if self.lock().bytes() < self.max_size {
                break;
            }
            space_freed.await;
        }
        let mut guard = self.lock();
        let inner = &mut *guard;
        let number = inner.next;
        // Take the timestamp under the lock, so that any later watermark covers this record.
        let at = (self.now)();
        let line = json_line(&ObserverMessage::Record { number, at, record })?;
        inner.written.write_all(&line)?;
        inner.next += 1;
        if let Some(segment) = inner.files.back_mut() {
            segment.bytes += line.len() as u64;
            if segment.bytes >= self.segment_size {
                inner.written = create_segment(&inner.dir, &mut inner.files, inner.next)?;
            }
        }
        drop(guard);
        self.last.send_replace(number);
        Ok(())
    }

    /// Deletes the files that hold only records up to `number`, which the client has acknowledged.
    pub(super) fn acknowledge(&self, number: u64) {
        let mut inner = self.lock();
        // A segment ends where the next one begins. The last one is still being written.
        while let [_, after, ..] = inner.files.make_contiguous()
            && after.first <= number.saturating_add(1)
            && let Some(segment) = inner.files.pop_front()
        {
            // A failed deletion only wastes space.
            drop(std::fs::remove_file(segment.path));
            self.space_freed.notify_waiters();
        }
    }

    pub(super) fn mark(&self) -> Mark {
        let inner = self.lock();
        Mark {
            at: (self.now)(),
            last: inner.next - 1,
        }
    }

    /// Returns a receiver that gets the sequence number of each newly written record.
    pub(super) fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    /// Returns a reader that starts after record number `after`, or at the oldest stored record if that is later.
    pub(super) fn reader(&self, after: u64) -> io::Result<Reader> {
        let start = after.saturating_add(1);
        let (path, first) = {
            let inner = self.lock();
            let of = |segment: &Segment| (segment.path.clone(), segment.first);
            let holds = inner.files.iter().rev().find(|segment| segment.first <= start);
            holds.or(inner.files.front()).map(of).ok_or(io::ErrorKind::NotFound)?
        };
        let mut lines = BufReader::new(File::open(path)?);
        let mut next = first;

        while next < start && lines.skip_until(b'\n')? > 0 {
            next += 1;
        }
        Ok(Reader { lines, next })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        trialnet_model::sync::lock(&self.inner)
    }
}

impl Inner {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|segment| segment.bytes).sum()
    }
}

/// A read position in the stored records.
pub(super) struct Reader {
    lines: BufReader<File>,
    /// The sequence number of the next record to read.
    next: u64,
}

impl Reader {
    /// Appends the next record's JSON line to `to` and returns `true`. Returns `false` instead if record number `last`,
    /// which must already be written, has been read.
    pub(super) fn read(&mut self, spool: &Spool, last: u64, to: &mut Vec<u8>) -> io::Result<bool> {
        if self.next > last {
            return Ok(false);
        }
        if self.lines.read_until(b'\n', to)? == 0 {
            // End of the segment: the next one starts with this number.
            *self = spool.reader(self.next - 1)?;
            if self.lines.read_until(b'\n', to)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        self.next += 1;
        Ok(true)
    }
}

fn create_segment(dir: &Path, files: &mut VecDeque<Segment>, first: u64) -> io::Result<File> {
    let path = dir.join(format!("{first:020}{SUFFIX}"));
    let file = OpenOptions::new().create(true).append(true).open(&path)?;
    files.push_back(Segment { first, path, bytes: 0 });
    Ok(file)
}

/// Returns the number of records in a file, after removing an incomplete last line that a crash left.
fn recover_segment(segment: &mut Segment) -> io::Result<u64> {
    let content = std::fs::read(&segment.path)?;
    let whole = content.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let file = OpenOptions::new().write(true).open(&segment.path)?;
    file.set_len(whole as u64)?;
    segment.bytes = whole as u64;
    Ok(content[..whole].iter().filter(|byte| **byte == b'\n').count() as u64)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn record(by: u64) -> Record {
        Record::PollDelay {
            by: Ms(by),
            interval: Ms(1),
        }
    }

    fn read(spool: &Spool, after: u64) -> Vec<u64> {
        let mut reader = spool.reader(after).unwrap();
        let last = spool.mark().last;
        let mut text = Vec::new();
        while reader.read(spool, last, &mut text).unwrap() {}
        let numbers = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        numbers
            .map(|line| match serde_json::from_slice(line).unwrap() {
                ObserverMessage::Record {
                    number,
                    record: Record::PollDelay { by, .. },
                    ..
                } => {
                    assert_eq!(by.0, number, "the number belongs to the record");
                    number
                }
                other => panic!("{other:?}"),
            })
            .collect()
    }

    #[tokio::test]
    async fn records_are_readable_from_any_number_across_segments_and_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Spool::with_limits(dir.path(), || Ms(7), 300, 1 << 20).unwrap();
        let spool = open();
        for number in 1..=20 {
            spool.write(record(number)).await.unwrap();
        }
        assert!(spool.lock().files.len() > 3);
        for after in 0..=20 {
            assert_eq!(read(&spool, after), (after + 1..=20).collect::<Vec<_>>());
        }
        // Simulate a crash in the middle of a line.
        let last = spool.lock().files.back().unwrap().path.clone();
        drop(spool);
        let mut file = OpenOptions::new().append(true).open(last).unwrap();
        file.write_all(b"{\"Record\":{\"num").unwrap();
        let spool = open();
        assert_eq!(spool.mark(), Mark { at: Ms(7), last: 20 });
        spool.write(record(21)).await.unwrap();
        assert_eq!(read(&spool, 18), [19, 20, 21]);
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledging_records_frees_space() {
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::with_limits(dir.path(), || Ms(7), 300, 1000).unwrap();
        let mut written = 0;
        while let Ok(done) = tokio::time::timeout(Duration::from_millis(50), spool.write(record(written + 1))).await {
            done.unwrap();
            written += 1;
        }
        assert!((10..30).contains(&written), "{written} until it was full");
        assert_eq!(
            read(&spool, 0).len() as u64,
            written,
            "a cancelled write leaves no partial record"
        );
        spool.acknowledge(written / 2);
        let left = read(&spool, 0);
        assert!(left[0] > 1 && left[0] <= written / 2 + 1, "{left:?}");
        assert_eq!(*left.last().unwrap(), written);
        spool.write(record(written + 1)).await.unwrap();
        // The active segment is kept, whatever is acknowledged.
        spool.acknowledge(u64::MAX);
        assert_eq!(spool.lock().files.len(), 1);
        spool.write(record(written + 2)).await.unwrap();
        assert_eq!(read(&spool, written + 1), [written + 2]);
    }
}
