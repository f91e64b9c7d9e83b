//! The shim that starts every node. It sets the parent-death signal and then executes the node's binary, so that no
//! node survives its supervisor, even after SIGKILL.

use std::ffi::{CString, OsStr, OsString};
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use trialnet_host::process_table;

use super::launch;

/// Arguments of the subcommand `shim`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShimArgs {
    /// The PID of the supervisor that started this shim
    #[arg(long)]
    pub supervisor: i32,
    /// The binary and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

/// The exit code if the supervisor exited before the parent-death signal was set.
const ORPHANED: u8 = 125;
/// The exit code if the binary cannot be executed, as in a shell.
const CANNOT_RUN: u8 = 126;

/// Builds a command that runs `binary` in its own process group, through the `shim` subcommand, so that it is killed
/// when the spawning thread exits. `agent_command` is the command line that runs trialnet's binary.
pub(crate) fn command(agent_command: &[impl AsRef<OsStr>], binary: impl AsRef<OsStr>, args: &[String]) -> Command {
    let mut words = agent_command.iter().map(AsRef::as_ref);
    let mut command = Command::new(words.next().unwrap_or_default());
    command
        .args(words)
        .args(["shim", "--supervisor", &std::process::id().to_string(), "--"])
        .arg(binary)
        .args(args)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Executes the binary. Returns only on failure, after writing the reason to standard error (the node's log).
pub fn run(ShimArgs { supervisor, command }: ShimArgs) -> ExitCode {
    // First, because a change of credentials clears the parent-death signal.
    #[cfg(target_os = "linux")]
    if let Some(server) = std::env::var(crate::DISK_SERVER_VARIABLE)
        .ok()
        .and_then(|pid| pid.parse().ok())
        && let Err(error) = join_disk_server(server)
    {
        return fail(CANNOT_RUN, &format!("cannot join the disk server's namespace: {error}"));
    }
    // The signal is sent when the spawning *thread* exits, so supervisors start nodes from their main thread.
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL) {
        return fail(CANNOT_RUN, &format!("cannot set the parent-death signal: {error}"));
    }
    // If the supervisor exited before the call above, the signal will never come.
    if nix::unistd::getppid().as_raw() != supervisor && outer_parent() != Some(supervisor) {
        return fail(ORPHANED, "the supervisor exited before this process could start");
    }
    let Some((binary, args)) = command.split_first() else {
        return fail(CANNOT_RUN, "the command line names no binary to run");
    };
    let error = if is_for_another_platform(binary) {
        let Err(error) = exec_without_shell(&command);
        error
    } else {
        let mut command = Command::new(binary);
        launch::inherit_hidden(&mut command);
        command.args(args).exec()
    };
    fail(CANNOT_RUN, &format!("cannot run {}: {error}", binary.display()))
}

/// Whether `binary` is no script, and differs from trialnet's own executable in its ELF signature or machine type.
fn is_for_another_platform(binary: &OsStr) -> bool {
    match (read_header(binary), read_header("/proc/self/exe".as_ref())) {
        (Some(header), Some(own)) => header.contains(&0) && (header[..4] != own[..4] || header[18..] != own[18..]),
        _ => false,
    }
}

/// Returns the start of an ELF header, up to the machine type.
fn read_header(path: &OsStr) -> Option<[u8; 20]> {
    let mut header = [0; 20];
    File::open(path).ok()?.read_exact(&mut header).ok()?;
    Some(header)
}

/// Executes `command`, which an emulator may still run. Unlike [`Command`], this does not hand a file that the kernel
/// rejects to the shell, whose syntax error would look like a crash of the node.
fn exec_without_shell(command: &[OsString]) -> std::io::Result<!> {
    let words = command.iter().map(|word| CString::new(word.as_encoded_bytes()));
    let words: Vec<_> = words.collect::<Result<_, _>>()?;
    let mut env = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = launch::reveal(&name).unwrap_or(name);
        env.push(CString::new(
            [name.as_encoded_bytes(), b"=", value.as_encoded_bytes()].concat(),
        )?);
    }
    nix::unistd::execve(&words[0], &words, &env).map_err(std::io::Error::from)
}

/// Returns the parent's PID according to `/proc`. Unlike `getppid`, this also works if the parent is in an outer PID
/// namespace, provided that `/proc` was mounted in that namespace.
fn outer_parent() -> Option<i32> {
    process_table::read_stat("self")?.parent.try_into().ok()
}

fn fail(code: u8, reason: &str) -> ExitCode {
    // If the log cannot be written, the exit code still reports the failure.
    drop(writeln!(std::io::stderr(), "trialnet shim: {reason}"));
    ExitCode::from(code)
}

/// Moves this process, which must have one thread, into the namespaces of the disk server with the PID `server`.
#[cfg(target_os = "linux")]
fn join_disk_server(server: u32) -> std::io::Result<()> {
    use nix::sched::{CloneFlags, setns};
    use nix::unistd::getuid;

    let directory = std::env::current_dir()?;
    let mounts = fs_err::File::open(format!("/proc/{server}/ns/mnt"))?.into_file();
    if !getuid().is_root() {
        let users = fs_err::File::open(format!("/proc/{server}/ns/user"))?.into_file();
        setns(users, CloneFlags::CLONE_NEWUSER)?;
    }
    setns(mounts, CloneFlags::CLONE_NEWNS)?;
    std::env::set_current_dir(directory)
}
