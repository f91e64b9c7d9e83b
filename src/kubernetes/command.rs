//! Runs external commands on the host (kind, docker, minikube). Each command has a timeout and is killed when its
//! future is dropped. Errors include its stderr.

use std::fs::File;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use trialnet_agent::RUN_VARIABLE;
use trialnet_model::error::{InfraError, infra_error};

/// How many trailing characters of stderr an error includes.
const STDERR_TAIL: usize = 2000;

/// An invocation of an external command.
#[derive(Clone, Debug)]
pub(super) struct Invocation<'a> {
    /// The error code to report if the command fails.
    pub code: &'static str,
    /// The binary's name on PATH.
    pub binary: &'a str,
    /// The arguments.
    pub args: Vec<String>,
    /// The timeout.
    pub timeout: Duration,
    /// The ID of the run that owns the process, used to find it if trialnet dies.
    pub run: Option<&'a str>,
}

impl<'a> Invocation<'a> {
    pub(super) fn new(code: &'static str, binary: &'a str, args: &[&str], timeout: Duration) -> Self {
        Self {
            code,
            binary,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            timeout,
            run: None,
        }
    }

    /// Marks the process as part of a run, so that the run's cleanup kills it and its children.
    pub(super) fn for_run(self, run: &'a str) -> Self {
        Self { run: Some(run), ..self }
    }

    /// Runs the command and returns its stdout.
    pub(super) async fn output(self) -> Result<String, InfraError> {
        self.run(Stdio::null(), |_| None).await
    }

    /// Runs the command with `write` supplying its stdin, and returns its stdout.
    pub(super) async fn output_with_stdin(
        self,
        write: impl FnOnce(File) -> io::Result<()> + Send + 'static,
    ) -> Result<String, InfraError> {
        self.run(Stdio::piped(), |child| {
            let stdin = child.stdin.take()?.into_owned_fd();
            Some(tokio::task::spawn_blocking(move || write(File::from(stdin?))))
        })
        .await
    }

    async fn run(
        self,
        stdin: Stdio,
        feeder: impl FnOnce(&mut Child) -> Option<tokio::task::JoinHandle<io::Result<()>>>,
    ) -> Result<String, InfraError> {
        let Self {
            code,
            binary,
            args,
            timeout,
            run,
        } = self;
        let expected = format!("`{binary} {}` succeeds", args.join(" "));
        let failed = |observed: String| infra_error(code, expected.clone(), observed);
        let mut child = Command::new(binary)
            .args(&args)
            .envs(run.map(|run| (RUN_VARIABLE, run)))
            .stdin(stdin)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // A separate process group, so that only trialnet receives Ctrl-C.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => failed(format!("{binary} is not on PATH; install it")),
                _ => failed(error.to_string()),
            })?;
        let feeder = feeder(&mut child);
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let (mut stdout, mut stderr) = (child.stdout.take(), child.stderr.take());
        let ended = tokio::time::timeout(timeout, async {
            let read_out = async {
                if let Some(stdout) = &mut stdout {
                    stdout.read_to_end(&mut out).await.ok();
                }
            };
            let read_err = async {
                if let Some(stderr) = &mut stderr {
                    stderr.read_to_end(&mut err).await.ok();
                }
            };
            let ((), (), status) = futures::join!(read_out, read_err, child.wait());
            let fed = match feeder {
                Some(feeder) => feeder.await.unwrap_or_else(|panic| Err(io::Error::other(panic))),
                None => Ok(()),
            };
            (status, fed)
        })
        .await;
        let with_stderr = |prefix: String| {
            let text = String::from_utf8_lossy(&err);
            let text = text.trim();
            let cut = text.char_indices().rev().nth(STDERR_TAIL).map_or(0, |(at, _)| at);
            if text.is_empty() {
                prefix
            } else {
                format!("{prefix}: {}", &text[cut..])
            }
        };
        match ended {
            Err(_) => Err(failed(with_stderr(format!("timed out after {}s", timeout.as_secs())))),
            Ok((Err(error), _)) => Err(failed(error.to_string())),
            Ok((Ok(status), _)) if !status.success() => Err(failed(with_stderr(status.to_string()))),
            Ok((_, Err(error))) => Err(failed(with_stderr(format!("could not write its stdin: {error}")))),
            Ok(_) => Ok(String::from_utf8_lossy(&out).into_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    fn sh(script: &str, timeout: Duration) -> Invocation<'static> {
        Invocation::new("infra/image-load", "sh", &["-c", script], timeout)
    }

    const LONG: Duration = HANG_GUARD.duration();

    #[tokio::test]
    async fn output_and_stderr_are_captured() {
        assert_eq!(sh("echo here; echo aside >&2", LONG).output().await.unwrap(), "here\n");
        let error = sh("echo why >&2; exit 3", LONG).output().await.unwrap_err();
        assert_eq!(error.code, "infra/image-load");
        assert_eq!(error.observed, "exit status: 3: why");
        assert!(error.expected.starts_with("`sh -c echo why"), "{error}");
    }

    #[tokio::test]
    async fn missing_binary_is_named() {
        let call = Invocation::new("infra/image-load", "no-such-program-anywhere", &[], LONG);
        let error = call.output().await.unwrap_err();
        assert_eq!(error.observed, "no-such-program-anywhere is not on PATH; install it");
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
        assert_eq!(error.observed, "timed out after 1s: waiting");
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
            .output_with_stdin(|mut out| out.write_all(&[7; 1 << 20]))
            .await
            .unwrap();
        assert_eq!(counted.trim(), "1048576");
        let error = sh("exec <&-; echo full >&2; exit 1", LONG)
            .output_with_stdin(|mut out| out.write_all(&[7; 1 << 20]))
            .await;
        assert!(
            error.unwrap_err().observed.ends_with("full"),
            "the command's stderr takes precedence over the pipe error"
        );
        let error = sh("cat > /dev/null", LONG)
            .output_with_stdin(|_| Err(io::Error::other("changed")))
            .await
            .unwrap_err();
        assert_eq!(error.observed, "could not write its stdin: changed");
    }
}
