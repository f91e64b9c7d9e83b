//! Reads a user's file within a size limit, and turns its bytes into text.
//!
//! All text is UTF-8. A byte order mark and CRLF line ends are removed, so the result does not depend on the editor
//! that saved the file. `docs/reference/limits.md` lists the limits.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

use trialnet_model::format_size;

/// The size in bytes of the largest TOML file, such as a scenario or a chain definition.
pub const MAX_TOML: u64 = 4 << 20;
/// The size in bytes of the largest file that is a template.
pub const MAX_TEMPLATE: u64 = 16 << 20;

/// Opens a file that a scenario names.
///
/// # Errors
/// Also for a pipe, because such a file is read more than once, and opening a pipe waits for its writer.
pub fn open(path: &Path) -> io::Result<File> {
    if std::fs::metadata(path)?.file_type().is_fifo() {
        return Err(io::Error::other("it is a pipe, not a regular file"));
    }
    File::open(path)
}

/// Returns the content of `file`.
///
/// # Errors
/// `FileTooLarge` if it has more than `limit` bytes.
pub fn read_bytes(file: File, limit: u64) -> io::Result<Vec<u8>> {
    // A device or a pipe reports no size, so the read has the limit too.
    if file.metadata()?.len() <= limit {
        let mut bytes = Vec::new();
        file.take(limit + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 <= limit {
            return Ok(bytes);
        }
    }
    let message = format!("the file exceeds the size limit of {}", format_size(limit));
    Err(io::Error::new(ErrorKind::FileTooLarge, message))
}

/// Returns the text of the file at `path`, which may have `limit` bytes.
///
/// # Errors
/// As [`open`], [`read_bytes`] and [`decode`].
pub fn read(path: &Path, limit: u64) -> io::Result<String> {
    decode(&read_bytes(open(path)?, limit)?)
}

/// Returns the [normalized](normalize) text of a file's content.
///
/// # Errors
/// `InvalidData` if it is not UTF-8 text. The message names the encoding, or else the first invalid byte.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    check_start(bytes)?;
    match str::from_utf8(bytes) {
        Ok(text) => Ok(normalize(text).into_owned()),
        Err(error) => Err(invalid_byte(bytes, error.valid_up_to())),
    }
}

/// Checks the first bytes of a file, which may end inside a character. Returns the length of the byte order mark.
///
/// # Errors
/// As [`decode`].
pub fn check_start(bytes: &[u8]) -> io::Result<usize> {
    let (encoding, mark_length) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    if encoding != UTF_8 {
        let message = format!("the file is encoded in {}; save it as UTF-8", encoding.name());
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    if let Err(error) = str::from_utf8(bytes)
        && error.error_len().is_some()
    {
        return Err(invalid_byte(bytes, error.valid_up_to()));
    }
    match memchr::memchr(0, bytes) {
        Some(offset) => Err(invalid_byte(bytes, offset)),
        None => Ok(mark_length),
    }
}

/// Returns whether `bytes` begin with the byte order mark of an encoding other than UTF-8.
#[must_use]
pub fn has_other_encoding(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != UTF_8)
}

/// Returns `text` without a byte order mark, and with LF line ends.
#[must_use]
pub fn normalize(text: &str) -> Cow<'_, str> {
    let text = text.trim_prefix('\u{FEFF}');
    if text.contains('\r') {
        return text.replace("\r\n", "\n").into();
    }
    text.into()
}

fn invalid_byte(bytes: &[u8], offset: usize) -> io::Error {
    let line = memchr::memchr_iter(b'\n', &bytes[..offset]).count() + 1;
    let message = format!(
        "the file is not UTF-8 text (line {line} has the byte {:#04x}); if it is compressed, or in an encoding such \
         as Windows-1252 or UTF-16, save it as plain UTF-8",
        bytes[offset]
    );
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_and_crlf_are_removed() {
        assert_eq!(decode("\u{FEFF}é \\\r\nb\rc\r\n".as_bytes()).unwrap(), "é \\\nb\rc\n");
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, expected) in [
            (&b"\xFF\xFEa\0"[..], "encoded in UTF-16LE"),
            (b"\xFE\xFF\0a", "encoded in UTF-16BE"),
            (b"a\0b\0", "line 1 has the byte 0x00"),
            (b"a\ncaf\xE9\n", "line 2 has the byte 0xe9"),
            (b"cut \xC3", "line 1 has the byte 0xc3"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn the_start_of_a_file_may_end_inside_a_character() {
        assert_eq!(check_start(b"\xEF\xBB\xBFcut \xC3").unwrap(), 3);
    }

    #[test]
    fn a_file_may_have_exactly_the_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "1234").unwrap();
        assert_eq!(read(file.path(), 4).unwrap(), "1234");
        for path in [file.path(), Path::new("/dev/zero")] {
            let error = read(path, 3).unwrap_err();
            assert_eq!(error.to_string(), "the file exceeds the size limit of 3 bytes");
        }
    }
}
