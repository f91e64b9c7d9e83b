//! Reads complete lines from a file that may still be growing.

use std::io::{Error, ErrorKind, Read, Result};

use fs_err as fs;

/// Bytes per read. Validating UTF-8 once per chunk is much cheaper than once per JSON string.
const CHUNK_BYTES: u64 = 1024 * 1024;
/// Maximum line length, in bytes.
const MAX_LINE_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Lines {
    file: fs::File,
    /// Buffered complete lines; the next field is the number of bytes already returned.
    text: String,
    consumed: usize,
    /// Bytes read after the buffered lines.
    rest: Vec<u8>,
}

impl Lines {
    pub(super) const fn new(file: fs::File) -> Self {
        Self {
            file,
            text: String::new(),
            consumed: 0,
            rest: Vec::new(),
        }
    }

    pub(super) const fn file(&self) -> &fs::File {
        &self.file
    }

    /// Returns the next complete line, including its newline; `None` if there is none yet.
    ///
    /// # Errors
    /// If reading fails; [`ErrorKind::InvalidData`] if the line is not UTF-8 or is too long.
    pub(super) fn next(&mut self) -> Result<Option<&str>> {
        if self.consumed == self.text.len() && !self.fill()? {
            return Ok(None);
        }
        let left = &self.text[self.consumed..];
        let line = &left[..left.find('\n').map_or(left.len(), |end| end + 1)];
        self.consumed += line.len();
        Ok(Some(line))
    }

    /// Takes the bytes after the last complete line, if any.
    pub(super) fn take_remainder(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.rest)
    }

    /// Buffers more complete lines, and returns whether there were any.
    fn fill(&mut self) -> Result<bool> {
        let mut scanned = 0;
        let end = loop {
            if let Some(end) = self.rest[scanned..].iter().rposition(|byte| *byte == b'\n') {
                break scanned + end + 1;
            }
            scanned = self.rest.len();
            if scanned > MAX_LINE_BYTES {
                return Err(Error::new(ErrorKind::InvalidData, "line too long"));
            }
            if (&mut self.file).take(CHUNK_BYTES).read_to_end(&mut self.rest)? == 0 {
                return Ok(false);
            }
        };
        let lines = &self.rest[..end];
        let (text, error) = match std::str::from_utf8(lines) {
            Ok(text) => (text, None),
            Err(error) => {
                let text = std::str::from_utf8(&lines[..error.valid_up_to()]).unwrap_or_default();
                (&text[..text.rfind('\n').map_or(0, |end| end + 1)], Some(error))
            }
        };
        // Return the valid lines first; the invalid one is reported when it is reached.
        if let Some(error) = error.filter(|_| text.is_empty()) {
            return Err(Error::new(ErrorKind::InvalidData, error));
        }
        self.text.clear();
        self.text.push_str(text);
        self.consumed = 0;
        let read = text.len();
        self.rest.drain(..read);
        Ok(true)
    }
}
