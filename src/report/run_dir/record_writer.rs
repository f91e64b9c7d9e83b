//! Appends to `records.jsonl`, so that the run can be judged and reported even after the disk was full.

use std::io::{self, Write};
use std::path::Path;

use fs_err as fs;

/// The disk space that a run sets aside for its last records and its reports, in bytes.
const RESERVED_BYTES: usize = 2 << 20;
/// The most bytes that wait in memory for disk space. Later records are dropped.
const MAX_BACKLOG_BYTES: usize = 64 << 20;

/// Writes lines without gaps: at any time, the file has a prefix of the bytes that were appended.
#[derive(Debug)]
pub(crate) struct RecordWriter<W> {
    file: W,
    /// The bytes that the file has not accepted yet.
    backlog: Vec<u8>,
    has_overflowed: bool,
}

impl<W: Write> RecordWriter<W> {
    pub(crate) const fn new(file: W) -> Self {
        Self {
            file,
            backlog: Vec::new(),
            has_overflowed: false,
        }
    }

    /// Writes a line at once, so that a SIGKILL can truncate only this one. After an error, a later call writes it.
    pub(crate) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        self.has_overflowed |= self.backlog.len() > MAX_BACKLOG_BYTES;
        if !self.has_overflowed {
            self.backlog.extend_from_slice(line);
        }
        self.write_backlog()
    }

    pub(crate) fn write_backlog(&mut self) -> io::Result<()> {
        while !self.backlog.is_empty() {
            match self.file.write(&self.backlog) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => drop(self.backlog.drain(..written)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Occupies disk space in `dir` until the returned file is closed. The file has no name, so a SIGKILL frees it too.
pub(super) fn reserve_space(dir: &Path) -> io::Result<fs::File> {
    let path = dir.join(".reserved");
    let mut file = fs::File::create_new(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&vec![0; RESERVED_BYTES])?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SmallDisk {
        content: Vec<u8>,
        size: usize,
    }

    impl Write for SmallDisk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let length = bytes.len().min(self.size - self.content.len());
            if length == 0 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.content.write(&bytes[..length])
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn no_line_is_torn_or_lost_wherever_the_disk_fills_up() {
        let whole = b"first\nsecond\nthird\n";
        for size in 0..12 {
            let content = Vec::new();
            let mut writer = RecordWriter::new(SmallDisk { content, size });
            assert_eq!(writer.append(b"first\n").is_ok(), size >= 6);
            assert_eq!(
                writer.append(b"second\n").unwrap_err().kind(),
                io::ErrorKind::StorageFull
            );
            assert_eq!(writer.file.content, whole[..size]);
            writer.file.size = usize::MAX;
            writer.append(b"third\n").unwrap();
            assert_eq!(writer.file.content, whole);
        }
    }
}
