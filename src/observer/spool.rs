//! Stores the observer's records on disk, numbered from 1, until trialnet acknowledges that it has received them.
//!
//! The records are split over files (segments) of a few megabytes, each named after its first record's number. Each
//! line is an [`ObserverMessage::Record`] as it is sent to trialnet, so sending only copies bytes. A file is deleted
//! once all its records are acknowledged. At the size limit the writer waits, which slows the observer down but loses
//! nothing.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use tokio::sync::{Notify, watch};
use trialnet_model::Ms;
use trialnet_model::record::{Record, json_line};

use crate::pod::ObserverMessage;

/// The size in bytes at which a file of records is closed and the next one is started.
const SEGMENT_SIZE: u64 = 4 * 1024 * 1024;
/// The most bytes of records that are stored on disk: enough for hours with 100 nodes.
const MAX_SIZE: u64 = 256 * 1024 * 1024;
/// The suffix of the files that hold the records.
const SUFFIX: &str = ".jsonl";

/// An on-disk queue that holds the observer's records until trialnet acknowledges them.
pub(crate) struct Spool {
    dir: PathBuf,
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
    /// The size in bytes of each file, by the number of its first record. Records are appended to the last file.
    files: BTreeMap<u64, u64>,
    written: File,
    next: u64,
}

/// The current time `at` and the number of the `last` stored record. All later records get a timestamp of `at` or
/// later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) at: Ms,
    pub(crate) last: u64,
}

impl Spool {
    /// Opens the queue in `dir`, creating the directory if needed and keeping existing records. `now` returns the
    /// timestamp for a new record.
    pub(crate) fn open(dir: &Path, now: impl Fn() -> Ms + Send + Sync + 'static) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut files: BTreeMap<u64, u64> = BTreeMap::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(first) = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok()) {
                files.insert(first, entry.metadata()?.len());
            }
        }
        let first = files.last_key_value().map_or(1, |(first, _)| *first);
        let written = open_for_append(dir, first)?;
        // A crash may have left an incomplete last line.
        let content = std::fs::read(file_path(dir, first))?;
        let whole = memchr::memrchr(b'\n', &content).map_or(0, |end| end as u64 + 1);
        written.set_len(whole)?;
        files.insert(first, whole);
        let next = first + memchr::memchr_iter(b'\n', &content).count() as u64;
        Ok(Self {
            dir: dir.to_owned(),
            inner: Mutex::new(Inner { files, written, next }),
            now: Box::new(now),
            max_size: MAX_SIZE,
            segment_size: SEGMENT_SIZE,
            last: watch::channel(next - 1).0,
            space_freed: Notify::new(),
        })
    }

    /// Appends a record. If the size limit is reached, waits until the client acknowledges older records.
    pub(crate) async fn write(&self, record: Record) -> io::Result<()> {
        loop {
            // Register before checking, so that no notification is missed.
            let space_freed = self.space_freed.notified();
            if self.lock().files.values().sum::<u64>() < self.max_size {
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
        if let Some(bytes) = inner.files.values_mut().next_back() {
            *bytes += line.len() as u64;
            if *bytes >= self.segment_size {
                inner.written = open_for_append(&self.dir, inner.next)?;
                inner.files.insert(inner.next, 0);
            }
        }
        drop(guard);
        self.last.send_replace(number);
        Ok(())
    }

    /// Deletes the files that hold only records up to `number`, which the client has acknowledged.
    pub(crate) fn acknowledge(&self, number: u64) {
        let mut inner = self.lock();
        // A segment ends where the next one begins. The last one is still being written.
        while let Some(&second) = inner.files.keys().nth(1)
            && second <= number.saturating_add(1)
            && let Some((first, _)) = inner.files.pop_first()
        {
            // A failed deletion only wastes space.
            drop(std::fs::remove_file(file_path(&self.dir, first)));
            self.space_freed.notify_waiters();
        }
    }

    pub(crate) fn mark(&self) -> Mark {
        let inner = self.lock();
        Mark {
            at: (self.now)(),
            last: inner.next - 1,
        }
    }

    /// Returns a receiver that gets the sequence number of each newly written record.
    pub(crate) fn last(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    /// Returns a reader that starts after record number `after`, or at the oldest stored record if that is later.
    pub(crate) fn reader(&self, after: u64) -> io::Result<Reader> {
        let start = after.saturating_add(1);
        let mut next = {
            let inner = self.lock();
            let holding = inner.files.range(..=start).next_back();
            let (first, _) = holding
                .or(inner.files.first_key_value())
                .ok_or(io::ErrorKind::NotFound)?;
            *first
        };
        let mut lines = BufReader::new(File::open(file_path(&self.dir, next))?);
        while next < start && lines.skip_until(b'\n')? > 0 {
            next += 1;
        }
        Ok(Reader { lines, next })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        trialnet_model::sync::lock(&self.inner)
    }
}

/// A read position in the stored records.
pub(crate) struct Reader {
    lines: BufReader<File>,
    /// The sequence number of the next record to read.
    next: u64,
}

impl Reader {
    /// Appends the next record's JSON line to `to` and returns `true`, or returns `false` if all records up to number
    /// `last` have been read. Record `last` must already be stored.
    pub(crate) fn read(&mut self, spool: &Spool, last: u64, to: &mut Vec<u8>) -> io::Result<bool> {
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

/// Returns the path of the file whose first record has the number `first`.
fn file_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}{SUFFIX}"))
}

fn open_for_append(dir: &Path, first: u64) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(file_path(dir, first))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn small_spool(dir: &Path, max_size: u64) -> Spool {
        Spool {
            segment_size: 300,
            max_size,
            ..Spool::open(dir, || Ms(7)).unwrap()
        }
    }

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
        let open = || small_spool(dir.path(), 1 << 20);
        let spool = open();
        for number in 1..=20 {
            spool.write(record(number)).await.unwrap();
        }
        assert!(spool.lock().files.len() > 3);
        for after in 0..=20 {
            assert_eq!(read(&spool, after), (after + 1..=20).collect::<Vec<_>>());
        }
        // Simulate a crash in the middle of a line.
        let last = file_path(dir.path(), *spool.lock().files.keys().next_back().unwrap());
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
        let spool = small_spool(dir.path(), 1000);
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
