//! The progress of reading, writing and copying large files.
//!
//! Progress is not evidence, so it is not recorded. The code that does the work counts bytes in a [`Progress`], and the
//! terminal polls [`list_active`].

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use trialnet_model::sync::lock;

static ACTIVE: Mutex<Vec<Weak<Progress>>> = Mutex::new(Vec::new());

/// A count of the bytes that an operation has processed. The operation ends when the last reference is dropped.
#[derive(Debug)]
pub struct Progress {
    /// A description of the operation, such as "reading export.json".
    pub label: String,
    /// The expected number of bytes, which may be an estimate.
    pub total: u64,
    done: AtomicU64,
}

impl Progress {
    /// Starts an operation on `total` bytes.
    pub fn start(label: impl Into<String>, total: u64) -> Arc<Self> {
        let (label, done) = (label.into(), AtomicU64::new(0));
        let progress = Arc::new(Self { label, total, done });
        let mut active = lock(&ACTIVE);
        active.retain(|other| other.strong_count() > 0);
        active.push(Arc::downgrade(&progress));
        progress
    }

    /// Counts `bytes` more bytes as processed.
    pub fn advance(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the number of bytes processed so far, which is at most `total`.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.done.load(Ordering::Relaxed).min(self.total)
    }

    /// Wraps a reader or a writer, and counts the bytes that pass through it. Put any buffer around the result.
    pub fn track<T>(self: Arc<Self>, inner: T) -> Tracked<T> {
        Tracked { inner, progress: self }
    }
}

/// Returns the operations of this process that have not ended, oldest first.
pub fn list_active() -> Vec<Arc<Progress>> {
    lock(&ACTIVE).iter().filter_map(Weak::upgrade).collect()
}

/// A reader or a writer that advances a [`Progress`].
#[derive(Debug)]
pub struct Tracked<T> {
    inner: T,
    progress: Arc<Progress>,
}

impl<T: Read> Read for Tracked<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (self.inner.read(buffer)).inspect(|read| self.progress.advance(*read as u64))
    }
}

impl<T: Write> Write for Tracked<T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        (self.inner.write(buffer)).inspect(|written| self.progress.advance(*written as u64))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_listed_until_it_is_dropped() {
        let find = || list_active().into_iter().find(|one| one.label == "reading a test file");
        let mut reader = Progress::start("reading a test file", 5).track(&b"12345678"[..]);
        reader.read_exact(&mut [0; 3]).unwrap();
        assert_eq!(find().unwrap().position(), 3);
        io::copy(&mut reader, &mut io::sink()).unwrap();
        assert_eq!(find().unwrap().position(), 5);
        drop(reader);
        assert!(find().is_none());
    }
}
