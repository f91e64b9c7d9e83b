//! Reads what is needed to run a binary elsewhere: its architecture, its loader and the loadable part of the file.
//!
//! The format is defined in the System V ABI, chapters 4 and 5 (ELF64, little endian).

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use object::LittleEndian;
use object::elf::{DT_NEEDED, EM_AARCH64, EM_X86_64, ET_DYN, ET_EXEC, FileHeader64};
use object::read::ReadCache;
use object::read::elf::{FileHeader as _, ProgramHeader as _, SectionHeader as _};

/// The length of the header of an ELF64 file.
const HEADER: usize = 64;
/// The value of `e_phnum` in an ELF header which means that the real program header count is stored elsewhere.
const PN_XNUM: u16 = 0xffff;

/// The headers of a Linux executable or shared library, as far as building an image needs them.
#[derive(Clone, Debug)]
pub(super) struct Elf {
    /// The CPU architecture, as Kubernetes and images name it: `amd64` or `arm64`.
    pub arch: &'static str,
    /// Whether the file is a shared library rather than an executable.
    pub is_library: bool,
    /// The path of the dynamic loader; `None` if the file is linked statically.
    pub interpreter: Option<PathBuf>,
    /// The part of the ELF file that is copied into an image: usually everything except symbols and debug sections.
    pub part: FilePrefix,
}

/// The leading part of an ELF file that is needed to run it, without symbols and debug sections. The file is kept open,
/// so that replacing it on disk has no effect.
#[derive(Clone, Debug)]
pub(super) struct FilePrefix {
    file: Arc<File>,
    header: Vec<u8>,
    /// The length of the leading part of the file, in bytes.
    pub length: u64,
}

impl FilePrefix {
    /// Returns a reader of the file's first [`Self::length`] bytes, with an ELF header that matches that length.
    pub(super) fn read(&self) -> impl Read + '_ {
        let rest = FileReader {
            file: &self.file,
            offset: self.header.len() as u64,
        };
        self.header.as_slice().chain(rest).take(self.length)
    }

    pub(super) fn read_whole_file(&self) -> impl Read + '_ {
        let file = &self.file;
        FileReader { file, offset: 0 }
    }

    /// Returns a text that identifies the file, and changes when the file does.
    pub(super) fn version(&self) -> io::Result<String> {
        let status = self.file.metadata()?;
        let changed = (status.ctime(), status.ctime_nsec());
        Ok(format!(
            "{} {} {} {changed:?}",
            status.dev(),
            status.ino(),
            status.len()
        ))
    }
}

/// Reads a file without moving its shared cursor, so that several threads can read it.
struct FileReader<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// The reason why a binary or library cannot be copied into a container image.
#[derive(Debug, thiserror::Error)]
pub(super) enum ElfError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is a script ({0}), and the image has no interpreter for it")]
    Script(String),
    #[error("it is not a Linux binary: {0}")]
    Format(String),
    #[error("its architecture is neither x86-64 nor ARM64 (ELF machine {0})")]
    Machine(u16),
}

impl From<object::Error> for ElfError {
    fn from(error: object::Error) -> Self {
        Self::Format(error.to_string())
    }
}

/// Opens an executable or library and parses its headers.
///
/// # Errors
/// If the file cannot be read or is not a supported ELF file.
pub(super) fn open(path: &Path) -> Result<Elf, ElfError> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let mut start = vec![0; HEADER.min(usize::try_from(size).unwrap_or(HEADER))];
    file.read_exact_at(&mut start, 0)?;
    if start.starts_with(b"#!") {
        let line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
        return Err(ElfError::Script(String::from_utf8_lossy(line).into_owned()));
    }
    let data = &ReadCache::new(file.try_clone()?);
    let header = FileHeader64::<LittleEndian>::parse(data)?;
    if !header.is_little_endian() || !header.is_class_64() {
        return Err(ElfError::Format("it is not 64-bit little-endian".to_owned()));
    }
    let arch = match header.e_machine(LittleEndian) {
        EM_X86_64 => "amd64",
        EM_AARCH64 => "arm64",
        other => return Err(ElfError::Machine(other.0)),
    };
    if !matches!(header.e_type(LittleEndian), ET_EXEC | ET_DYN) {
        return Err(ElfError::Format("it is an unlinked object file".to_owned()));
    }
    let mut interpreter = None;
    let mut links_libraries = false;
    for segment in header.program_headers(LittleEndian, data)? {
        interpreter = interpreter.or(segment.interpreter(LittleEndian, data)?);
        let mut entries = segment.dynamic(LittleEndian, data)?.into_iter().flatten();
        links_libraries |= entries.any(|entry| entry.d_tag.get(LittleEndian) == DT_NEEDED);
    }
    let length = loadable_length(data, header, size);
    if length.is_some() {
        // The section headers are cut off, so the ELF header must not point to them.
        start[0x28..0x30].fill(0);
        start[0x3a..0x40].fill(0);
    }
    Ok(Elf {
        arch,
        is_library: header.e_entry(LittleEndian) == 0 || (links_libraries && interpreter.is_none()),
        interpreter: interpreter.map(|path| OsStr::from_bytes(path).into()),
        part: FilePrefix {
            file: Arc::new(file),
            header: start,
            length: length.unwrap_or(size),
        },
    })
}

/// Returns the offset at which an ELF file's last segment ends; the symbols and debug sections after it are not needed
/// to run it. `None` if the file has other trailing data, which the binary may read.
fn loadable_length(data: &ReadCache<File>, header: &FileHeader64<LittleEndian>, size: u64) -> Option<u64> {
    let count = header.e_phnum.get(LittleEndian);
    let sections = header.section_headers(LittleEndian, data).ok()?;
    if count == PN_XNUM || sections.is_empty() {
        return None;
    }
    let segments = header.program_headers(LittleEndian, data).ok()?;
    let table = header.e_phoff(LittleEndian) + u64::from(count) * u64::from(header.e_phentsize(LittleEndian));
    let mut end = table.max(HEADER as u64);
    for segment in segments {
        let (offset, length) = segment.file_range(LittleEndian);
        end = end.max(offset.saturating_add(length));
    }
    let headers = header.e_shoff(LittleEndian) + sections.len() as u64 * u64::from(header.e_shentsize(LittleEndian));
    // The end of everything that the headers describe.
    let mut known = headers.max(end);
    for (offset, length) in sections.iter().filter_map(|section| section.file_range(LittleEndian)) {
        known = known.max(offset.saturating_add(length));
    }
    (end <= size && known >= size).then_some(end)
}
