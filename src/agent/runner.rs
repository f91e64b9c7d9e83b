//! The runner: a process that runs the commands of a setup job, a `run` step or a query, on the host or in a container.
//!
//! The runner adopts orphaned processes, and kills whatever a command leaves behind. It also does so when its standard
//! input closes, so no command outlives the process that started the runner, even after SIGKILL.

mod job;
mod pod;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::Instant;
use trialnet_host::RUN_VARIABLE;
use trialnet_host::process_table;
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, ExecOutput, Exit, format_command};
use trialnet_model::record::assertions::PATTERNS;
use trialnet_model::sync::lock;
use trialnet_tasks as tasks;

pub use self::pod::{JobRequest, JobSpec};
use crate::process::assertions::{AssertionPipe, SHARED_MEMORY};
use crate::process::launch;
use crate::process::process_group::{self, Signals};
use crate::process::secrets;
use crate::wire::{Connection, Helper};

/// The subcommand that starts the runner.
pub const SUBCOMMAND: &str = "run-task";
/// How much longer than a task's timeout the runner may take to report its result.
pub const SLACK: Duration = Duration::from_secs(10);
const MAX_OUTPUT: usize = ExecOutput::MAX_STREAM;
/// How long the runner waits for processes to exit, and for their pipes to close, after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of the subcommand [`SUBCOMMAND`].
#[derive(Clone, Debug, clap::Args)]
pub struct RunnerArgs {
    /// The JSON file that describes the job of this pod; by default, the task is a request on standard input
    #[arg(long)]
    pub job: Option<PathBuf>,
}

/// Commands to run in order until one fails.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// The commands, each a program and its arguments.
    pub commands: Vec<Vec<String>>,
    /// The chain's binary; empty if the task has none.
    pub binary: PathBuf,
    /// The program names that stand for `binary`.
    pub aliases: Vec<String>,
    /// The scenario table that sets `program`, for the error message if an image lacks `binary`.
    pub table: String,
    /// Environment variables, in addition to the inherited ones.
    pub env: BTreeMap<String, String>,
    /// Prefixes of the runner's environment variables that are not inherited. An empty prefix matches all.
    pub unset_env: Vec<String>,
    /// The working directory.
    pub directory: PathBuf,
    /// The files to write before the first command, by their path in `directory`.
    #[serde(with = "trialnet_model::definition::spec::base64_files")]
    pub files: BTreeMap<String, Vec<u8>>,
    /// Glob patterns for the files in `directory` to return if all commands succeed.
    pub outputs: Vec<String>,
    /// How long all commands together may run.
    pub timeout: Ms,
}

/// The result of a [`Task`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskOutput {
    /// The result of the last command that ran.
    pub last: ExecOutput,
    /// The last command that ran, formatted for a message.
    command: String,
    /// All commands that ran, each followed by its output.
    log: String,
    /// The files that match [`Task::outputs`].
    #[serde(with = "trialnet_model::definition::spec::base64_files")]
    files: BTreeMap<String, Vec<u8>>,
}

impl Task {
    /// Creates a task of one command that inherits the runner's environment.
    #[must_use]
    pub fn from_exec(exec: &Exec, directory: &Path) -> Self {
        Self {
            commands: vec![exec.args.clone()],
            env: exec.env.clone(),
            files: exec.files.clone(),
            directory: directory.to_owned(),
            timeout: exec.timeout,
            ..Self::default()
        }
    }
}

/// A runner that is a child of this process. Dropping it kills the commands that it runs.
pub type Runner = Helper<Task>;

impl Runner {
    /// Starts a runner. `agent_command` is the command line that runs trialnet's binary.
    pub(crate) fn start(agent_command: &[impl AsRef<OsStr>]) -> Result<Self, InfraError> {
        let mut words = agent_command.iter().map(AsRef::as_ref);
        let mut command = Command::new(words.next().unwrap_or_default());
        crate::remove_markers(command.args(words).arg(SUBCOMMAND).as_std_mut());
        let runner = Self::spawn::<()>("command runner", &mut command, drop, drop);
        runner.context(InfraCode::Command, "cannot start the command runner")
    }

    pub(crate) async fn run(self, task: Task) -> Result<TaskOutput, InfraError> {
        let timeout = task.timeout.duration() + SLACK;
        self.request(task, timeout).await
    }
}

/// Runs a task on this host, for the run with the ID `run`. `exe` is trialnet's executable.
///
/// # Errors
/// If a command cannot be started, or a file cannot be written or read. A command that fails is not an error.
pub async fn run_on_host(exe: &Path, run: &str, mut task: Task) -> Result<TaskOutput, InfraError> {
    task.env.insert(RUN_VARIABLE.to_owned(), run.to_owned());
    Runner::start(&[exe])?.run(task).await
}

/// Runs the runner until its task ends or, in a job's pod, until SIGTERM.
pub fn run(args: &RunnerArgs) -> ExitCode {
    #[cfg(target_os = "linux")]
    if nix::sys::prctl::set_child_subreaper(true).is_err() {
        return ExitCode::FAILURE;
    }
    match &args.job {
        Some(path) => pod::run(path),
        None => process_group::run(serve()),
    }
}

/// Answers one request on standard input.
async fn serve() -> io::Result<()> {
    let mut parent = Connection::stdio()?;
    let mut signals = Signals::install()?;
    if let Some((task, responder)) = parent.next_request::<Task>().await {
        tokio::select! {
            result = run_task(&task) => responder.respond(result),
            _ = parent.next_request::<Task>() => {}
            () = signals.terminated() => {}
        }
    }
    drop(tokio::time::timeout(KILL_TIMEOUT, kill_descendants()).await);
    // The parent closes the connection when it has read the response.
    drop(tokio::time::timeout(SLACK, parent.next_request::<Task>()).await);
    Ok(())
}

async fn run_task(task: &Task) -> Result<TaskOutput, InfraError> {
    job::write_files(task).context(InfraCode::Home, "cannot write the input files")?;
    let deadline = Instant::now() + task.timeout.duration();
    let mut output = TaskOutput::default();
    for args in &task.commands {
        (output.last, output.command) = (run_command(task, args, deadline).await?, format_command(args));
        output.log += &output.last.to_log(args);
        if output.last.exit != Exit::Code(0) {
            return Ok(output);
        }
    }
    output.files = job::read_outputs(task).context(InfraCode::JobFailed, "cannot read the `outputs`")?;
    Ok(output)
}

/// A process group, whose processes are killed when this is dropped.
struct Group(u32);

impl Drop for Group {
    fn drop(&mut self) {
        process_table::signal_group(self.0, Signal::SIGKILL);
    }
}

async fn run_command(task: &Task, words: &[String], deadline: Instant) -> Result<ExecOutput, InfraError> {
    let name = words.first().map_or("", String::as_str);
    let is_alias = task.aliases.iter().any(|alias| alias == name);
    let program = if is_alias {
        task.binary.clone()
    } else if name.contains('/') {
        task.directory.join(name)
    } else {
        name.into()
    };
    let mut command = Command::new(program);
    launch::inherit_hidden(command.as_std_mut());
    launch::unset_inherited(command.as_std_mut(), &task.unset_env);
    command.args(words.iter().skip(1)).process_group(0);
    secrets::set_env(command.as_std_mut(), &task.env).context(InfraCode::Command, format!("cannot start `{name}`"))?;
    let assertions = Arc::default();
    let pipe = collect_assertions(command.as_std_mut(), &assertions).context(
        InfraCode::Command,
        format!("cannot create a pipe for the assertions of `{name}`"),
    )?;
    command.current_dir(&task.directory).stdin(Stdio::null());
    let spawned = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let failure = if is_alias || task.aliases.is_empty() {
        format!("cannot start `{name}` in {}", task.directory.display())
    } else {
        let aliases = task.aliases.join("` or `");
        format!("cannot start `{name}` (the chain's binary is `{aliases}`)")
    };
    let mut child = spawned.context(InfraCode::Command, failure)?;
    let group = Group(child.id().unwrap_or_default());
    let stdout = tasks::spawn(read_end(child.stdout.take()));
    let stderr = tasks::spawn(read_end(child.stderr.take()));
    let exit = match tokio::time::timeout_at(deadline, child.wait()).await {
        Ok(Ok(status)) => status.code().map_or(Exit::Signal, Exit::Code),
        Ok(Err(_)) => Exit::Signal,
        Err(_) => Exit::TimedOut,
    };
    drop(group);
    let ended = futures::future::join3(kill_descendants(), stdout, stderr);
    let Ok(((), Ok(stdout), Ok(stderr))) = tokio::time::timeout(KILL_TIMEOUT, ended).await else {
        let message = format!("a process that `{name}` started still exists after SIGKILL");
        return Err(InfraError::new(InfraCode::CommandLost, message));
    };
    drop(pipe);
    let assertions = std::mem::take(&mut lock(&assertions).lines);
    Ok(ExecOutput {
        exit,
        stdout,
        stderr,
        assertions,
    })
}

/// The log lines for the assertions of a command.
#[derive(Default)]
struct Assertions {
    lines: String,
    /// The patterns among [`PATTERNS`] with which a line starts.
    seen: BTreeSet<&'static str>,
}

impl Assertions {
    /// Adds a line. Beyond [`MAX_OUTPUT`] bytes, only the first of each kind is kept, so that no violation is lost.
    fn push(&mut self, line: &str) {
        let pattern = PATTERNS.into_iter().find(|pattern| line.starts_with(pattern));
        if pattern.is_some_and(|pattern| self.seen.insert(pattern)) || self.lines.len() < MAX_OUTPUT {
            self.lines.extend([line, "\n"]);
        }
    }
}

/// If `command` reports assertions, gives it a pipe whose lines go to `assertions`.
fn collect_assertions(
    command: &mut std::process::Command,
    assertions: &Arc<Mutex<Assertions>>,
) -> io::Result<Option<AssertionPipe>> {
    if !AssertionPipe::is_wanted_by(command) {
        return Ok(None);
    }
    let dir = if Path::new(SHARED_MEMORY).is_dir() {
        SHARED_MEMORY.into()
    } else {
        std::env::temp_dir()
    };
    let assertions = Arc::clone(assertions);
    AssertionPipe::open(command, &dir, move |line| lock(&assertions).push(&line)).map(Some)
}

/// Reads a pipe until it closes, and returns the last [`MAX_OUTPUT`] bytes.
async fn read_end(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let Some(mut pipe) = pipe else { return String::new() };
    let mut kept = Vec::new();
    let mut omitted = 0;
    while let Ok(1..) = (&mut pipe).take(MAX_OUTPUT as u64).read_to_end(&mut kept).await {
        omitted += kept.drain(..kept.len().saturating_sub(MAX_OUTPUT)).len();
    }
    match (omitted, String::from_utf8_lossy(&kept)) {
        (0, text) => text.into_owned(),
        (_, text) => format!("{}{omitted} bytes]\n{text}", ExecOutput::CUT),
    }
}

/// Kills all processes that the commands have started, including those that have left their process group.
async fn kill_descendants() {
    while let left @ [_, ..] = &process_table::descendants(std::process::id())[..] {
        for &pid in left {
            process_table::signal(pid, Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_is_kept_after_any_number_of_other_assertions() {
        use trialnet_model::record::assertions::{FAILED, REACHED};
        let mut assertions = Assertions::default();
        for line in [&format!("{REACHED}{}", "x".repeat(MAX_OUTPUT)), REACHED, FAILED, FAILED] {
            assertions.push(line);
        }
        assert_eq!(assertions.lines.lines().skip(1).collect::<Vec<_>>(), [FAILED]);
    }

    #[tokio::test]
    async fn only_the_end_of_a_long_output_is_kept() {
        assert_eq!(read_end(Some(&b"short"[..])).await, "short");
        let long = "x".repeat(3 * MAX_OUTPUT) + "end";
        let kept = read_end(Some(long.as_bytes())).await;
        let (note, text) = kept.split_once('\n').unwrap();
        assert_eq!(note, "[trialnet omitted the first 2097155 bytes]");
        assert!(text.len() == MAX_OUTPUT && text.ends_with("end"));
    }
}
