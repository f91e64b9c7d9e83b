//! Writes the output of the local supervisor's processes to their log files.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, PipeWriter, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use trialnet_host::resources::disk_watch::{DiskWatch, NoSpaceSearch};
use trialnet_logs::crash::ExitLog;
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_secrets::MaskedWriter;

use crate::data::files::log_path;
use crate::process::log_pipe::LogPipe;
use crate::supervise::protocol::{ComponentDef, Event, NodeDef};
use crate::wire::Outbox;

/// The logs of all processes of a run.
pub(super) struct Logs {
    run_dir: PathBuf,
    /// The connection that is told about a full disk.
    parent: Outbox,
    /// The byte offset in each log file at which the output of the most recently started process begins.
    starts: BTreeMap<PathBuf, u64>,
    /// The pipes of each node's processes. A child may keep that of an earlier process open.
    pipes: BTreeMap<NodeName, Vec<LogPipe>>,
    /// The file systems of the logs and the homes, by device number.
    disks: BTreeMap<u64, Arc<DiskWatch>>,
}

impl Logs {
    pub(super) fn new(run_dir: PathBuf, parent: Outbox) -> Self {
        Self {
            run_dir,
            parent,
            starts: BTreeMap::new(),
            pipes: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }

    /// Appends the line `marker` to the log of a component, and returns the pipe for the output of its next process.
    pub(super) fn open(&mut self, node: &NodeDef, component: &ComponentDef, marker: &str) -> io::Result<PipeWriter> {
        self.flush(&node.name);
        let path = log_path(&self.run_dir, &node.name, &component.name);
        let (file, start) = append_marker(&path, marker)?;
        let mut log = LogFile {
            file,
            disk: self.watch_disk(path.parent().unwrap_or(&path))?,
            search: None,
        };
        let home_disk = self.watch_disk(&node.home)?;
        // A disk server can inject ENOSPC.
        if !component.env.contains_key(crate::DISK_SERVER_VARIABLE) {
            log.search = Some(NoSpaceSearch::new(home_disk, &node.name));
        }
        let (writer, pipe) = LogPipe::open(MaskedWriter::following(log))?;
        self.starts.insert(path, start);
        self.pipes.entry(node.name.clone()).or_default().push(pipe);
        Ok(writer)
    }

    fn watch_disk(&mut self, directory: &Path) -> io::Result<Arc<DiskWatch>> {
        let device = fs_err::metadata(directory)?.dev();
        if let Some(watch) = self.disks.get(&device) {
            return Ok(Arc::clone(watch));
        }
        let parent = self.parent.clone();
        let watch = DiskWatch::start(directory, move |error| {
            parent.send_event(&Event::Error { id: 0, error });
        })?;
        self.disks.insert(device, Arc::clone(&watch));
        Ok(watch)
    }

    /// Copies all output that the processes of `node` have written so far to their logs.
    pub(super) fn flush(&mut self, node: &NodeName) {
        let Some(pipes) = self.pipes.get_mut(node) else { return };
        for pipe in pipes.iter() {
            pipe.flush();
        }
        pipes.retain(|pipe| !pipe.is_complete());
    }

    /// Like [`Self::flush`], but fails if any output of `node` has been lost.
    pub(super) fn sync(&mut self, node: &NodeName) -> Result<(), InfraError> {
        self.flush(node);
        match self.pipes.get(node).into_iter().flatten().find_map(LogPipe::error) {
            Some(error) => Err(InfraError::new(InfraCode::Io, format!("cannot write the log: {error}"))),
            None => Ok(()),
        }
    }

    /// Returns the end of the output of a component's latest process; empty if the log is unreadable.
    pub(super) fn read_end(&self, node: &NodeName, component: &str) -> ExitLog {
        let path = log_path(&self.run_dir, node, component);
        ExitLog::from_file(&path, self.starts.get(&path).copied().unwrap_or(0)).unwrap_or_default()
    }
}

/// A log file whose writes can show that a disk is full.
struct LogFile {
    file: File,
    /// The file system of `file`.
    disk: Arc<DiskWatch>,
    search: Option<NoSpaceSearch>,
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(search) = &mut self.search {
            search.feed(bytes, Instant::now());
        }
        let written = self.file.write_all(bytes);
        written.inspect_err(|error| self.disk.on_write_error(error))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens a log file and appends the line `marker`. Returns the file and the offset after that line.
fn append_marker(path: &Path, marker: &str) -> io::Result<(File, u64)> {
    let mut log = OpenOptions::new().create(true).append(true).read(true).open(path)?;
    let length = log.seek(SeekFrom::End(0))?;
    let mut last = *b"\n";
    if length > 0 {
        log.read_exact_at(&mut last, length - 1)?;
    }
    let newline = if last == *b"\n" { "" } else { "\n" };
    writeln!(log, "{newline}{marker}")?;
    let start = log.seek(SeekFrom::End(0))?;
    Ok((log, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_generation_is_marked_and_has_its_own_tail() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let (mut log, first) = append_marker(&path, "=== 1 ===").unwrap();
        write!(log, "old\nunfinished").unwrap();
        assert_eq!(ExitLog::from_file(&path, first).unwrap().tail(), ["old", "unfinished"]);
        let (mut log, second) = append_marker(&path, "=== 2 ===").unwrap();
        for n in 0..30 {
            writeln!(log, "line {n}").unwrap();
        }
        let lines = ExitLog::from_file(&path, second).unwrap().tail();
        assert_eq!((lines.len(), lines[0].as_str()), (20, "line 10"));
        let whole = std::fs::read_to_string(&path).unwrap();
        assert!(whole.contains("unfinished\n=== 2 ===\nline 0\n"), "{whole}");
    }
}
