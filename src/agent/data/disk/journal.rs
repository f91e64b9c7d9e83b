//! Remembers what unsynced writes have replaced, so that a power loss can undo them.
//!
//! Only the content of files can be lost. Creating, renaming, removing and truncating a file take effect at once, which
//! is one of the outcomes that a real file system allows. A node that fails under this model can also fail on a real
//! disk; a node that passes may still lack a sync of a directory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

/// The unit in which replaced content is saved, in bytes.
const PAGE: u64 = 4096;
/// The unit that a disk writes atomically, in bytes.
const SECTOR: u64 = 512;

/// The files with unsynced writes, by inode number.
#[derive(Default)]
pub(super) struct Journal(BTreeMap<u64, Unsynced>);

struct Unsynced {
    file: Arc<File>,
    /// The file's size at its last sync. Data that is appended needs no memory.
    size: u64,
    /// The synced content of each overwritten page, by offset.
    pages: BTreeMap<u64, Vec<u8>>,
    /// The smallest range of offsets that contains all unsynced writes.
    written: Range<u64>,
}

impl Unsynced {
    /// Undoes the writes from the offset `from` on.
    fn roll_back_from(&self, from: u64) -> io::Result<()> {
        let size = self.size.max(from.min(self.file.metadata()?.len()));
        for (offset, content) in &self.pages {
            let kept = from.saturating_sub(*offset);
            self.file
                .write_all_at(content.get(kept as usize..).unwrap_or_default(), offset + kept)?;
        }
        self.file.set_len(size)
    }
}

impl Journal {
    /// Writes `data` to a file that is open for reading and writing, so that the write can be undone.
    pub(super) fn write(&mut self, inode: u64, file: &Arc<File>, offset: u64, data: &[u8]) -> io::Result<()> {
        let unsynced = match self.0.entry(inode) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Unsynced {
                file: Arc::clone(file),
                size: file.metadata()?.len(),
                pages: BTreeMap::new(),
                written: offset..offset,
            }),
        };
        unsynced.written = unsynced.written.start.min(offset)..unsynced.written.end.max(offset + data.len() as u64);
        let end = unsynced.size.min(offset + data.len() as u64);
        if offset >= end {
            // The write replaces no synced data, so there is nothing to save.
            return file.write_all_at(data, offset);
        }
        for start in (offset / PAGE * PAGE..end).step_by(PAGE as usize) {
            if let Entry::Vacant(page) = unsynced.pages.entry(start) {
                let mut content = vec![0; PAGE.min(unsynced.size - start) as usize];
                file.read_exact_at(&mut content, start)?;
                page.insert(content);
            }
        }
        file.write_all_at(data, offset)
    }

    /// Sets the size of a file. Content that this cuts off is not restored.
    pub(super) fn truncate(&mut self, inode: u64, file: &File, size: u64) -> io::Result<()> {
        file.set_len(size)?;
        if let Some(unsynced) = self.0.get_mut(&inode) {
            unsynced.size = unsynced.size.min(size);
        }
        Ok(())
    }

    /// Makes the writes to a file permanent.
    pub(super) fn sync(&mut self, inode: u64) {
        self.0.remove(&inode);
    }

    /// Undoes all unsynced writes.
    pub(super) fn roll_back(&mut self) -> io::Result<()> {
        std::mem::take(&mut self.0)
            .values()
            .try_for_each(|unsynced| unsynced.roll_back_from(0))
    }

    /// Undoes each file's unsynced writes from one sector on, which `choose` selects from a non-empty range of sector
    /// numbers. Writes within a single sector are undone completely.
    pub(super) fn tear(&mut self, choose: impl Fn(Range<u64>) -> u64) -> io::Result<()> {
        for unsynced in std::mem::take(&mut self.0).values() {
            let sectors = unsynced.written.start / SECTOR + 1..unsynced.written.end.div_ceil(SECTOR);
            let first_lost = if sectors.is_empty() { 0 } else { choose(sectors) };
            unsynced.roll_back_from(first_lost * SECTOR)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn a_torn_write_ends_at_a_sector_boundary() {
        // The synced size, the length of a write at offset 100, and the new and total bytes that remain.
        for (synced, length, new, total) in [(100, 2000, 412, 512), (3000, 2000, 412, 3000), (100, 400, 0, 100)] {
            let named = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&named, vec![1; synced]).unwrap();
            let mut journal = Journal::default();
            journal
                .write(1, &named.reopen().unwrap().into(), 100, &vec![2; length])
                .unwrap();
            journal.tear(|sectors| sectors.start).unwrap();
            let mut expected = vec![1; total];
            expected[100..100 + new].fill(2);
            assert_eq!(std::fs::read(&named).unwrap(), expected);
        }
    }

    #[test]
    fn a_rollback_restores_exactly_the_synced_content() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let (file, read) = (Arc::new(named.reopen().unwrap()), || {
            fs_err::read(named.path()).unwrap()
        });
        let (mut journal, mut synced, mut rng) = (Journal::default(), Vec::new(), StdRng::seed_from_u64(1));
        for round in 0..2000 {
            match rng.random_range(0..8) {
                0 => {
                    journal.sync(1);
                    synced = read();
                }
                1 => {
                    let size = rng.random_range(0..=read().len());
                    journal.truncate(1, &file, size as u64).unwrap();
                    synced.truncate(size);
                }
                2 => {
                    journal.roll_back().unwrap();
                    assert!(read() == synced, "round {round}");
                }
                _ => {
                    let data = vec![round as u8; rng.random_range(1..6000)];
                    journal.write(1, &file, rng.random_range(0..4 * PAGE), &data).unwrap();
                }
            }
        }
    }
}
