//! Reads the assertions of a component or a command, and of all processes that it starts, from a named pipe.
//!
//! Some Antithesis SDKs truncate their output when they start, so a regular file would lose the assertions of an
//! earlier process. The pipe is outside the node's home, where no disk fault affects it.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use nix::sys::stat::Mode;
use tempfile::NamedTempFile;
use trialnet_model::record::assertions::{INVALID, OUTPUT_PLACEHOLDER, OUTPUT_VARIABLE, to_log_lines};

/// A directory for pipes that, unlike `/tmp`, is writable in every container.
pub(crate) const SHARED_MEMORY: &str = "/dev/shm";
/// The bytes that tell the reading thread to stop.
const END: &[u8] = b"\0\n";

/// A named pipe, and the thread that reads it. Dropping it waits until everything written so far has been read.
#[derive(Debug)]
pub(crate) struct AssertionPipe {
    pipe: NamedTempFile,
    thread: Option<JoinHandle<()>>,
    /// Whether [`END`] comes from the drop. A process may write the same bytes.
    is_closing: Arc<AtomicBool>,
}

impl AssertionPipe {
    /// Returns whether the environment of `command` asks for a pipe.
    pub(crate) fn is_wanted_by(command: &Command) -> bool {
        let mut variables = command.get_envs();
        variables.any(|(name, value)| name == OUTPUT_VARIABLE && value == Some(OUTPUT_PLACEHOLDER.as_ref()))
    }

    /// Gives `command` a new pipe in `dir`. A new thread calls `on_line` with the log line for each assertion.
    pub(crate) fn open(
        command: &mut Command,
        dir: &Path,
        mut on_line: impl FnMut(String) + Send + 'static,
    ) -> io::Result<Self> {
        let pipe = tempfile::Builder::new().prefix(".assertions-").make_in(dir, |path| {
            nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
            // With both ends open, a process does not block when it opens the pipe, and closing it ends nothing.
            File::options().read(true).write(true).open(path)
        })?;
        command.env(OUTPUT_VARIABLE, pipe.path());
        let mut reader = BufReader::new(pipe.as_file().try_clone()?);
        let is_closing = Arc::new(AtomicBool::new(false));
        let closing = Arc::clone(&is_closing);
        let thread = std::thread::Builder::new()
            .name("assertions".to_owned())
            .spawn(move || {
                let mut line = Vec::new();
                while reader.read_until(b'\n', &mut line).is_ok() {
                    if let Some(last) = line.strip_suffix(END)
                        && closing.load(Ordering::SeqCst)
                    {
                        // A killed process may leave half a line.
                        to_log_lines(last)
                            .filter(|text| !text.starts_with(INVALID))
                            .for_each(on_line);
                        return;
                    }
                    to_log_lines(&line).for_each(&mut on_line);
                    line.clear();
                }
                on_line(format!("{INVALID}the pipe could not be read"));
            })?;
        Ok(Self {
            pipe,
            thread: Some(thread),
            is_closing,
        })
    }
}

impl Drop for AssertionPipe {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::SeqCst);
        if self.pipe.write_all(END).is_ok() {
            drop(self.thread.take().map(JoinHandle::join));
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::record::assertions::{FAILED, REACHED};

    use super::*;

    fn always(condition: bool) -> String {
        let fields = r#""assert_type": "always", "message": "m", "hit": true, "must_hit": true"#;
        format!(r#"{{"antithesis_assert": {{{fields}, "condition": {condition}}}}}"#)
    }

    /// Writes each text like a new process that truncates the file, and checks the start of each log line.
    #[track_caller]
    fn assert_lines(texts: &[&str], prefixes: &[&str]) {
        let (dir, (sender, lines)) = (tempfile::tempdir().unwrap(), std::sync::mpsc::channel());
        let on_line = move |line| sender.send(line).unwrap();
        let pipe = AssertionPipe::open(&mut Command::new("node"), dir.path(), on_line).unwrap();
        for text in texts {
            std::fs::write(pipe.pipe.path(), text).unwrap();
        }
        drop(pipe);
        let lines: Vec<_> = lines.into_iter().collect();
        let has_prefixes = lines
            .iter()
            .zip(prefixes)
            .all(|(line, prefix)| line.starts_with(prefix));
        assert!(lines.len() == prefixes.len() && has_prefixes, "{lines:?}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn a_later_process_does_not_erase_the_assertions_of_an_earlier_one() {
        let (violated, held) = (always(false), always(true));
        assert_lines(&[&violated, "\n", &held, "\n"], &[FAILED, REACHED]);
        assert_lines(&[&violated, &held, "\n", "\n"], &[FAILED, REACHED]);
    }

    #[test]
    fn only_the_last_line_may_be_incomplete() {
        let violated = always(false);
        assert_lines(&[&violated], &[FAILED]);
        assert_lines(&[&violated[..30]], &[]);
        assert_lines(&[&violated[..30], &violated, "\n"], &[INVALID]);
    }
}
