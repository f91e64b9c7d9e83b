//! Runs external commands on the host (such as kind, docker and minikube). Each command has a timeout and is killed
//! when its future is dropped.

use std::fs::File;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Command;
use trialnet_host::RUN_VARIABLE;
use trialnet_tasks as tasks;

use crate::limit::Limit;

/// How many trailing characters of stderr an error includes.
const STDERR_TAIL: usize = 2000;

/// An external command that failed.
#[derive(Debug, thiserror::Error)]
#[error("`{line}` failed ({reason}){}{stderr}", if stderr.is_empty() { "" } else { ": " })]
pub(crate) struct CommandError {
    line: String,
    reason: Reason,
    /// The last [`STDERR_TAIL`] characters of the command's standard error.
    pub stderr: String,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error("{0} is not on PATH; install it")]
    NotFound(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out after {0}")]
    TimedOut(Limit),
    #[error("{0}")]
    Exited(ExitStatus),
    #[error("cannot write its stdin: {0}")]
    Stdin(io::Error),
}

type StdinWriter = Box<dyn FnOnce(File) -> io::Result<()> + Send>;

/// A host command, such as `docker ps`, that is prepared but not started yet.
pub(crate) struct Invocation {
    command: Command,
    timeout: Limit,
    stdin: Option<StdinWriter>,
}

impl Invocation {
    /// Prepares to run `binary`, which is looked up on PATH. It may take `timeout`, or `timeouts.start` if that is longer.
    pub(crate) fn new(binary: &str, args: &[&str], timeout: Duration) -> Self {
        let mut command = Command::new(binary);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        // A separate process group, so that only trialnet receives Ctrl-C.
        command.args(args).process_group(0).kill_on_drop(true);
        Self {
            command,
            timeout: Limit::of_command(timeout),
            stdin: None,
        }
    }

    /// Tags the command's process with a run ID in its environment, so that the run's cleanup can find and kill it.
    pub(crate) fn for_run(mut self, run: &str) -> Self {
        self.command.env(RUN_VARIABLE, run);
        self
    }

    /// Sets an environment variable of the command to a path.
    pub(crate) fn with_env(mut self, name: &str, value: &std::path::Path) -> Self {
        self.command.env(name, value);
        self
    }

    /// Makes the command read its stdin from a pipe that `write` fills, on the blocking thread pool.
    pub(crate) fn with_stdin(mut self, write: impl FnOnce(File) -> io::Result<()> + Send + 'static) -> Self {
        self.command.stdin(Stdio::piped());
        self.stdin = Some(Box::new(write));
        self
    }

    /// Runs the command and returns its stdout.
    pub(crate) async fn output(mut self) -> Result<String, CommandError> {
        let timeout = self.timeout;
        let mut stderr = Vec::new();
        let reason = match tokio::time::timeout(timeout.duration(), self.run(&mut stderr)).await {
            Ok(Ok(stdout)) => return Ok(stdout),
            Ok(Err(reason)) => reason,
            Err(_) => Reason::TimedOut(timeout),
        };
        let command = self.command.as_std();
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let stderr = String::from_utf8_lossy(&stderr);
        let tail = stderr.char_indices().rev().nth(STDERR_TAIL).map_or(0, |(at, _)| at);
        Err(CommandError {
            line: words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" "),
            reason,
            stderr: stderr[tail..].trim().to_owned(),
        })
    }

    /// Runs the command and returns its stdout. Collects stderr in the caller's buffer, so that it survives a timeout.
    async fn run(&mut self, stderr: &mut Vec<u8>) -> Result<String, Reason> {
        let mut child = self.command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Reason::NotFound(self.command.as_std().get_program().display().to_string()),
            _ => Reason::Io(error),
        })?;
        let mut writer = None;
        if let Some(write) = self.stdin.take()
            && let Some(pipe) = child.stdin.take()
        {
            let pipe = pipe.into_owned_fd();
            writer = Some(tasks::spawn_blocking(move || write(pipe?.into())));
        }
        let mut pipe = child.stderr.take().expect("stderr is piped");
        let (output, _) = futures::join!(child.wait_with_output(), pipe.read_to_end(stderr));
        let output = output?;
        // A command that fails also breaks the pipe, so its status is the better explanation.
        if !output.status.success() {
            return Err(Reason::Exited(output.status));
        }
        if let Some(writer) = writer {
            writer.await.map_err(io::Error::other)?.map_err(Reason::Stdin)?;
        }
        Ok(String::from_utf8_lossy_owned(output.stdout))
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    fn sh(script: &str, timeout: Duration) -> Invocation {
        Invocation::new("sh", &["-c", script], timeout)
    }

    const LONG: Duration = HANG_GUARD.duration();

    #[tokio::test]
    async fn output_and_stderr_are_captured() {
        assert_eq!(sh("echo here; echo aside >&2", LONG).output().await.unwrap(), "here\n");
        let error = sh("echo why >&2; exit 3", LONG).output().await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "`sh -c echo why >&2; exit 3` failed (exit status: 3): why"
        );
    }

    #[tokio::test]
    async fn missing_binary_is_named() {
        let call = Invocation::new("no-such-program-anywhere", &[], LONG);
        let error = call.output().await.unwrap_err();
        assert_eq!(
            error.reason.to_string(),
            "no-such-program-anywhere is not on PATH; install it"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn command_is_killed_on_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let pid = dir.path().join("pid");
        let script = format!("echo waiting >&2; echo $$ > {}; exec sleep 600", pid.display());
        // The paused clock stands still while a blocking task runs, so the timeout waits for the script to start.
        let started = tokio::task::spawn_blocking({
            let (pid, deadline) = (pid.clone(), std::time::Instant::now() + LONG);
            move || {
                while !std::fs::read_to_string(&pid).is_ok_and(|text| text.ends_with('\n')) {
                    assert!(std::time::Instant::now() < deadline, "the script did not start");
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
        });
        let error = sh(&script, Duration::from_secs(1)).output().await.unwrap_err();
        assert!(error.to_string().ends_with("(timed out after 1s): waiting"), "{error}");
        started.await.unwrap();
        tokio::time::resume();
        let process = std::path::Path::new("/proc").join(std::fs::read_to_string(pid).unwrap().trim());
        let gone = async {
            let mut polls = tokio::time::interval(Duration::from_millis(20));
            // The process may remain as a zombie until the runtime reaps it.
            while std::fs::read_to_string(process.join("cmdline")).is_ok_and(|line| !line.is_empty()) {
                polls.tick().await;
            }
        };
        tokio::time::timeout(LONG, gone).await.expect("the process is gone");
    }

    #[tokio::test]
    async fn stdin_is_written() {
        use std::io::Write as _;
        let counted = sh("wc -c", LONG)
            .with_stdin(|mut out| out.write_all(&[7; 1 << 20]))
            .output()
            .await
            .unwrap();
        assert_eq!(counted.trim(), "1048576");
        let error = sh("exec <&-; echo full >&2; exit 1", LONG)
            .with_stdin(|mut out| out.write_all(&[7; 1 << 20]))
            .output()
            .await;
        assert!(
            error.unwrap_err().stderr == "full",
            "the command's stderr takes precedence over the pipe error"
        );
        let error = sh("cat > /dev/null", LONG)
            .with_stdin(|_| Err(io::Error::other("changed")))
            .output()
            .await
            .unwrap_err();
        assert_eq!(error.reason.to_string(), "cannot write its stdin: changed");
    }
}
