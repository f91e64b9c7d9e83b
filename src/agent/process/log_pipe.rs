//! Copies the output of a process to its log through a pipe.
//!
//! A process that had the file itself could erase it: `echo >/dev/stderr` opens that file again and truncates it.

use std::io::{self, PipeReader, PipeWriter, Read as _, Write};
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use trialnet_model::sync::lock;

/// The default capacity of a pipe on Linux.
const BUFFER_BYTES: usize = 64 << 10;
/// The capacity to which a process may enlarge a pipe by default.
const MAX_PIPE_BYTES: usize = 1 << 20;

/// A pipe that a thread copies to a log until the last process has closed it, even after this handle is dropped.
pub(crate) struct LogPipe(Arc<Shared>);

struct Shared {
    /// The end to read from, which does not block.
    reader: PipeReader,
    /// A reader of the pipe holds this lock until the bytes are in the log, so that they stay in order.
    copier: Mutex<Copier>,
}

struct Copier {
    /// `None` once all processes have closed the pipe.
    log: Option<Box<dyn Write + Send>>,
    buffer: Vec<u8>,
    /// The first error that has lost output.
    error: Option<String>,
}

impl LogPipe {
    /// Returns the end of a new pipe for the process, and starts copying it to `log`.
    pub(crate) fn open(log: impl Write + Send + 'static) -> io::Result<(PipeWriter, Self)> {
        let (reader, writer) = io::pipe()?;
        fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let copier = Mutex::new(Copier {
            log: Some(Box::new(log)),
            buffer: vec![0; BUFFER_BYTES],
            error: None,
        });
        let shared = Arc::new(Shared { reader, copier });
        let pipe = Self(Arc::clone(&shared));
        std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || shared.copy_until_closed())?;
        Ok((writer, pipe))
    }

    /// Copies everything that has been written so far. It waits for no process, even if one keeps writing.
    pub(crate) fn flush(&self) {
        let mut copier = lock(&self.0.copier);
        let mut copied = 0;
        while copied <= MAX_PIPE_BYTES {
            match copier.copy_once(&self.0.reader) {
                0 => return,
                count => copied += count,
            }
        }
    }

    /// Returns why the log lacks some of the output, if it does.
    pub(crate) fn error(&self) -> Option<String> {
        lock(&self.0.copier).error.clone()
    }

    /// Returns whether all processes have closed the pipe, and the log has all of their output.
    pub(crate) fn is_complete(&self) -> bool {
        let copier = lock(&self.0.copier);
        copier.log.is_none() && copier.error.is_none()
    }
}

impl Shared {
    fn copy_until_closed(&self) {
        loop {
            // After an interruption, the read finds nothing.
            let _: nix::Result<_> = poll(
                &mut [PollFd::new(self.reader.as_fd(), PollFlags::POLLIN)],
                PollTimeout::NONE,
            );
            let mut copier = lock(&self.copier);
            copier.copy_once(&self.reader);
            if copier.log.is_none() {
                return;
            }
        }
    }
}

impl Copier {
    /// Returns the number of bytes that were taken from the pipe; 0 if it is empty or closed.
    fn copy_once(&mut self, mut reader: &PipeReader) -> usize {
        let Some(log) = &mut self.log else { return 0 };
        match reader.read(&mut self.buffer) {
            Ok(0) => self.log = None,
            Ok(count) => {
                // The pipe stays open, because a full disk must not end the process with SIGPIPE.
                if let Err(error) = log.write_all(&self.buffer[..count]) {
                    self.error.get_or_insert(error.to_string());
                }
                return count;
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                self.error.get_or_insert(error.to_string());
                self.log = None;
            }
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_cannot_erase_its_log() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (writer, pipe) = LogPipe::open(file.reopen().unwrap()).unwrap();
        let status = Command::new("sh")
            .args(["-c", "echo fatal; echo later >/dev/stderr; : >/dev/stdout"])
            .stdout(writer.try_clone().unwrap())
            .stderr(writer)
            .status();
        assert!(status.unwrap().success());
        pipe.flush();
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "fatal\nlater\n");
    }

    #[test]
    fn a_flush_copies_all_output_while_a_child_keeps_the_pipe() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut child, pipe) = LogPipe::open(file.reopen().unwrap()).unwrap();
        let mut expected = String::new();
        for number in 0..100 {
            let line = format!("{number:>10000}\n");
            child.write_all(line.as_bytes()).unwrap();
            expected.push_str(&line);
            pipe.flush();
            assert_eq!(file.path().metadata().unwrap().len(), expected.len() as u64);
        }
        assert!(!pipe.is_complete());
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), expected);
    }

    #[test]
    fn a_failed_write_is_remembered_and_does_not_affect_the_process() {
        let full = io::Cursor::new([0; 4]);
        let (mut writer, pipe) = LogPipe::open(full).unwrap();
        writer.write_all(&vec![b'x'; 4 * BUFFER_BYTES]).unwrap();
        drop(writer);
        pipe.flush();
        assert!(pipe.error().is_some() && !pipe.is_complete());
    }
}
