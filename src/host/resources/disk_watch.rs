//! Notices a file system that is full only for a moment, as until a node has deleted the file that did not fit.
//!
//! No measurement sees every such moment, and a node can print ENOSPC on any disk. So the file system counts as full if
//! a measurement finds it full, or if a node reports ENOSPC after one has found so little room that it could have been
//! used up before the next.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use trialnet_model::NodeName;
use trialnet_model::error::InfraError;
use trialnet_model::sync::lock;

use super::{Capacity, check_write_error, disk_full};

/// The interval between two measurements.
const INTERVAL: Duration = Duration::from_millis(50);
/// The space and the inodes that a fast host can use up within [`INTERVAL`].
const SCARCE_BYTES: u128 = 128 << 20;
const SCARCE_INODES: u128 = 5000;
/// How long after a failed write a node may report it.
const REPORT_DELAY: Duration = Duration::from_secs(5);
/// The end of the message of ENOSPC, whose first letter differs between runtimes.
const NO_SPACE: &[u8] = b"o space left on device";

/// Watches the file system of a directory until it is dropped, and reports at most once that it is full.
pub struct DiskWatch {
    directory: PathBuf,
    /// The latest measurement that has found little room, and its time.
    scarcity: Mutex<Option<(Capacity, Instant)>>,
    /// `None` once it has been called.
    on_full: Mutex<Option<OnFull>>,
}

type OnFull = Box<dyn FnOnce(InfraError) + Send>;

impl DiskWatch {
    /// Starts watching `directory`.
    ///
    /// # Errors
    /// If the thread that watches cannot be started.
    pub fn start(directory: &Path, on_full: impl FnOnce(InfraError) + Send + 'static) -> io::Result<Arc<Self>> {
        let watch = Arc::new(Self::new(directory, Box::new(on_full)));
        watch.measure();
        let weak = Arc::downgrade(&watch);
        std::thread::Builder::new()
            .name("disk".to_owned())
            .spawn(move || measure_periodically(&weak))?;
        Ok(watch)
    }

    fn new(directory: &Path, on_full: OnFull) -> Self {
        Self {
            directory: directory.to_owned(),
            scarcity: Mutex::default(),
            on_full: Mutex::new(Some(on_full)),
        }
    }

    fn measure(&self) {
        if let Some(capacity) = Capacity::of(&self.directory) {
            self.on_capacity(capacity, Instant::now());
        }
    }

    fn on_capacity(&self, capacity: Capacity, at: Instant) {
        if let Some((state, details)) = capacity.shortage() {
            self.report(disk_full(&self.directory, state, &details));
        }
        let lacks_bytes = capacity.bytes > 0 && capacity.free_bytes < SCARCE_BYTES;
        let lacks_inodes = capacity.inodes > 0 && capacity.free_inodes < SCARCE_INODES;
        if lacks_bytes || lacks_inodes {
            *lock(&self.scarcity) = Some((capacity, at));
        }
    }

    /// Reports the error of one of trialnet's own writes to the file system, if it means that no space is left.
    pub fn on_write_error(&self, error: &io::Error) {
        if let Some(full) = check_write_error(&self.directory, error) {
            self.report(full);
        }
    }

    fn report(&self, error: InfraError) {
        if let Some(on_full) = lock(&self.on_full).take() {
            on_full(error);
        }
    }
}

fn measure_periodically(watch: &Weak<DiskWatch>) {
    loop {
        std::thread::sleep(INTERVAL);
        let Some(watch) = watch.upgrade() else { return };
        watch.measure();
    }
}

/// Searches the output of a process for ENOSPC, while its file system has little room.
pub struct NoSpaceSearch {
    watch: Arc<DiskWatch>,
    node: NodeName,
    /// The end of the output so far, which may be the beginning of the message.
    tail: Vec<u8>,
}

impl NoSpaceSearch {
    /// Starts a search in the output of `node`.
    #[must_use]
    pub fn new(watch: Arc<DiskWatch>, node: &NodeName) -> Self {
        Self {
            watch,
            node: node.to_owned(),
            tail: Vec::new(),
        }
    }

    /// Searches the next bytes, which have arrived at the time `now`.
    pub fn feed(&mut self, bytes: &[u8], now: Instant) {
        let scarcity = *lock(&self.watch.scarcity);
        let Some((capacity, _)) = scarcity.filter(|(_, at)| now.duration_since(*at) <= REPORT_DELAY) else {
            return;
        };
        self.tail.extend_from_slice(bytes);
        if self.tail.windows(NO_SPACE.len()).any(|window| window == NO_SPACE) {
            let details = format!(
                "{} could not write, and only {} KiB and {} inodes were free",
                self.node,
                capacity.free_bytes >> 10,
                capacity.free_inodes
            );
            let error = disk_full(&self.watch.directory, "was full for a moment", &details);
            self.watch.report(error);
        }
        self.tail.drain(..self.tail.len().saturating_sub(NO_SPACE.len() - 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: (u128, u128) = (1 << 30, 1 << 20);
    const FAILURE: [&str; 2] = ["write wal: no space le", "ft on device\n"];

    /// Measures `free` bytes and inodes and then ample room, and counts the reports after `delay` seconds and `output`.
    fn count_reports(free: (u128, u128), delay: u64, output: &[&str]) -> usize {
        let (sender, reports) = std::sync::mpsc::channel();
        let on_full = Box::new(move |error| sender.send(error).unwrap());
        let watch = Arc::new(DiskWatch::new(Path::new("/"), on_full));
        let now = Instant::now();
        for (free_bytes, free_inodes) in [free, AMPLE] {
            let capacity = Capacity {
                bytes: 1 << 40,
                free_bytes,
                inodes: 1 << 30,
                free_inodes,
            };
            watch.on_capacity(capacity, now);
        }
        let mut search = NoSpaceSearch::new(watch, &"a".into());
        for text in output {
            search.feed(text.as_bytes(), now + Duration::from_secs(delay));
        }
        reports.try_iter().count()
    }

    #[test]
    fn a_full_disk_is_reported_once_even_if_it_has_room_again() {
        assert_eq!(count_reports((0, AMPLE.1), 0, &[]), 1);
        assert_eq!(count_reports((0, AMPLE.1), 0, &FAILURE), 1);
    }

    #[test]
    fn the_report_of_a_node_counts_only_shortly_after_the_disk_had_little_room() {
        assert_eq!(count_reports(AMPLE, 0, &FAILURE), 0);
        for scarce in [(8 << 20, AMPLE.1), (AMPLE.0, 10)] {
            assert_eq!(count_reports(scarce, 1, &FAILURE), 1);
            assert_eq!(count_reports(scarce, 6, &FAILURE), 0);
            assert_eq!(count_reports(scarce, 1, &["panic: wrong app hash\n"]), 0);
        }
    }
}
