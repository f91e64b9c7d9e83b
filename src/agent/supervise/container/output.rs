//! Forwards the output of the node's process to the supervisor's standard output, which is the container's log.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use tokio::sync::oneshot;
use trialnet_logs::crash::ExitLog;
use trialnet_model::sync::lock;

use crate::supervise::protocol::CONTINUED;

/// How long to wait for remaining output after the process exits.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// An unfinished line is flushed to the container's log after this many milliseconds without output.
const FLUSH_AFTER_MS: u16 = 250;

/// A shared handle to the container's log, which is the supervisor's standard output.
#[derive(Clone, Debug)]
pub(super) struct Log(Arc<Mutex<LogWriter>>);

#[derive(Debug)]
struct LogWriter {
    to: File,
    /// Whether the next byte begins a line.
    at_line_start: bool,
    /// The idle time in milliseconds after which an unfinished line is flushed; `None` for never.
    flush_after: Option<u16>,
}

impl Log {
    /// Creates a log that writes to standard output.
    pub(super) fn stdout() -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self::to(file, Some(FLUSH_AFTER_MS)))
    }

    fn to(file: File, flush_after: Option<u16>) -> Self {
        Self(Arc::new(Mutex::new(LogWriter {
            to: file,
            at_line_start: true,
            flush_after,
        })))
    }

    /// Writes bytes to the log unchanged. Ignores errors, so that they do not affect the node's process.
    fn write_bytes(&self, bytes: &[u8]) {
        let mut out = lock(&self.0);
        if let Some(last) = bytes.last() {
            drop(out.to.write_all(bytes));
            out.at_line_start = *last == b'\n';
        }
    }

    /// If the log ends in a partial line and no more output arrives on `pipe` soon, ends the line with [`CONTINUED`].
    /// The container runtime logs only complete lines.
    fn flush_if_idle(&self, pipe: &PipeReader) {
        let wait = {
            let out = lock(&self.0);
            if out.at_line_start {
                return;
            }
            out.flush_after
        };
        if wait.is_some() && poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], wait) == Ok(0) {
            drop(lock(&self.0).to.write_all(CONTINUED));
        }
    }

    /// Writes `line` on its own line, ending any unfinished one first.
    fn write_line(&self, line: &str) {
        let mut out = lock(&self.0);
        let newline = if out.at_line_start { "" } else { "\n" };
        drop(out.to.write_all(format!("{newline}{line}\n").as_bytes()));
        out.at_line_start = true;
    }
}

/// The captured output of the node's process, from one start until its exit.
#[derive(Debug)]
pub(super) struct Output {
    last: Arc<Mutex<ExitLog>>,
    ended: oneshot::Receiver<()>,
}

impl Output {
    /// Opens a pipe for a process's output. A new thread writes the line `marker` to `log`, and then copies the pipe to
    /// it, so that a full log blocks only the process and never the supervisor.
    pub(super) fn open(log: &Log, marker: String) -> io::Result<(PipeWriter, Self)> {
        let (reader, writer) = io::pipe()?;
        let last = Arc::new(Mutex::new(ExitLog::default()));
        let (done_tx, ended) = oneshot::channel();
        let log = log.clone();
        let keep = last.clone();
        std::thread::Builder::new().name("output".to_owned()).spawn(move || {
            log.write_line(&marker);
            forward_output(reader, &log, &keep);
            drop(done_tx);
        })?;
        Ok((writer, Self { last, ended }))
    }

    /// Returns the tail of the output, once all writers have closed the pipe or after a short timeout.
    pub(super) async fn finish(self) -> ExitLog {
        drop(tokio::time::timeout(DRAIN_TIMEOUT, self.ended).await);
        lock(&self.last).clone()
    }
}

fn forward_output(mut from: PipeReader, log: &Log, keep: &Mutex<ExitLog>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = match from.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return,
            Ok(count) => count,
        };
        let bytes = &buffer[..count];
        lock(keep).push(bytes);
        log.write_bytes(bytes);
        log.flush_if_idle(&from);
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{HANG_GUARD, freeze_clock};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_is_unchanged_and_markers_get_their_own_lines() {
        let _frozen = freeze_clock();
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = Log::to(file.reopen().unwrap(), None);
        let (mut writer, output) = Output::open(&log, "=== one ===".to_owned()).unwrap();
        writer.write_all(b"\xff\r\nunfinished").unwrap();
        drop(writer);
        assert_eq!(output.finish().await.tail(), ["\u{fffd}", "unfinished"]);
        let (mut writer, output) = Output::open(&log, "=== two ===".to_owned()).unwrap();
        for n in 0..5000 {
            writeln!(writer, "line {n}").unwrap();
        }
        drop(writer);
        let tail = output.finish().await.tail();
        assert_eq!((tail.len(), tail[19].as_str()), (20, "line 4999"));
        let whole = std::fs::read(file.path()).unwrap();
        let begins = b"=== one ===\n\xff\r\nunfinished\n=== two ===\nline 0\n";
        assert!(whole.starts_with(begins), "{:?}", &whole[..begins.len()]);
    }

    #[test]
    fn an_unfinished_line_is_flushed_when_the_output_pauses() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = Log::to(file.reopen().unwrap(), Some(0));
        let (idle, _writer) = io::pipe().unwrap();
        for output in ["line\n", "unfinished"] {
            log.write_bytes(output.as_bytes());
            log.flush_if_idle(&idle);
        }
        assert_eq!(
            std::fs::read(file.path()).unwrap(),
            [b"line\nunfinished", CONTINUED].concat()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn open_pipe_does_not_block_the_tail() {
        let log = Log::to(tempfile::tempfile().unwrap(), None);
        let (mut writer, output) = Output::open(&log, "=== one ===".to_owned()).unwrap();
        writer.write_all(b"words\n").unwrap();
        let held = writer.try_clone().unwrap();
        drop(writer);
        let deadline = std::time::Instant::now() + HANG_GUARD.duration();
        while lock(&output.last).tail().is_empty() {
            assert!(std::time::Instant::now() < deadline, "the pipe was not read");
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(output.finish().await.tail(), ["words"]);
        drop(held);
    }
}
