//! Copies the assertions of a process to its log.
//!
//! The Antithesis SDK truncates its output file at startup, so it can use neither the log nor the file of an earlier
//! start. Each process gets a temporary file outside its home instead, which no disk fault affects.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use trialnet_model::assertions::{INVALID, OUTPUT_PLACEHOLDER, OUTPUT_VARIABLE, to_log_line};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Replaces the first byte of the file once that is copied. Its absence shows that the file was rewritten.
const COPIED_MARKER: [u8; 1] = *b"#";

/// The thread that copies the assertions of one process.
#[derive(Debug)]
pub(super) struct AssertionCopier {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl AssertionCopier {
    /// Starts copying from a new file in `dir` to `log`, if the environment of `command` asks for it.
    pub(super) fn start(command: &mut Command, dir: &Path, log: &OwnedFd) -> io::Result<Option<Self>> {
        if !command
            .get_envs()
            .any(|(name, value)| name == OUTPUT_VARIABLE && value == Some(OUTPUT_PLACEHOLDER.as_ref()))
        {
            return Ok(None);
        }
        let file = tempfile::NamedTempFile::with_prefix_in(".assertions-", dir)?;
        command.env(OUTPUT_VARIABLE, file.path());
        let mut log = File::from(log.try_clone()?);
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("assertions".to_owned())
            .spawn(move || {
                let mut position = Position::default();
                loop {
                    let has_exited = stopped.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout);
                    // A failed copy is tried again.
                    drop(position.copy_lines(file.as_file(), has_exited, &mut log));
                    if has_exited {
                        return;
                    }
                }
            })?;
        Ok(Some(Self { stop, thread }))
    }

    /// Copies the remaining assertions of a process that has exited.
    pub(super) fn finish(self) {
        drop(self.stop);
        drop(self.thread.join());
    }
}

/// How much of the file has been copied.
#[derive(Default)]
struct Position {
    offset: u64,
}

impl Position {
    /// Copies the new lines. A last line without a newline is copied only if the process `has_exited`.
    fn copy_lines(&mut self, file: &File, has_exited: bool, log: &mut impl Write) -> io::Result<()> {
        let mut first_byte = [0];
        file.read_at(&mut first_byte, 0)?;
        if self.offset > 0 && first_byte != COPIED_MARKER {
            let text = format!("{INVALID}the file was truncated; only one process of a component can use the SDK\n");
            log.write_all(text.as_bytes())?;
            *self = Self::default();
        }
        let mut new = vec![0; file.metadata()?.len().saturating_sub(self.offset) as usize];
        file.read_exact_at(&mut new, self.offset)?;
        for line in new.split_inclusive(|byte| *byte == b'\n') {
            let text = to_log_line(line).filter(|_| !line.trim_ascii().is_empty());
            // A killed process may leave half a line.
            let is_valid = text.as_ref().is_some_and(|text| !text.starts_with(INVALID));
            let is_complete = line.ends_with(b"\n") || has_exited && is_valid;
            if !is_complete {
                break;
            }
            if let Some(text) = text {
                log.write_all(format!("{text}\n").as_bytes())?;
            }
            if self.offset == 0 {
                file.write_all_at(&COPIED_MARKER, 0)?;
            }
            self.offset += line.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::assertions::FAILED;

    use super::*;

    #[test]
    fn a_rewritten_file_and_an_unterminated_line_are_reported() {
        let file = tempfile::tempfile().unwrap();
        let (mut position, mut log) = (Position::default(), Vec::new());
        file.write_all_at(b"{}\n", 0).unwrap();
        position.copy_lines(&file, false, &mut log).unwrap();
        let fields = r#""assert_type": "always", "message": "m", "condition": false, "hit": true, "must_hit": true"#;
        file.write_all_at(b"{}\n", 0).unwrap();
        file.write_all_at(format!(r#"{{"antithesis_assert": {{{fields}}}}}"#).as_bytes(), 3)
            .unwrap();
        position.copy_lines(&file, true, &mut log).unwrap();
        let log = String::from_utf8(log).unwrap();
        assert!(log.starts_with(INVALID) && log.contains(FAILED), "{log}");
    }
}
