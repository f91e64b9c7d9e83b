//! The stressor: consumes CPU, memory or disk space in a node's container. It is a separate process, so that it can be
//! distinguished from the node and stopped with a signal, while its usage counts against the container.

use std::fs::File;
use std::hint::black_box;
use std::io::{self, Write as _};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use trialnet_model::Fill;

use crate::process::shim;
use crate::remove_markers;

/// How often a disk-fill stressor writes more data, to take up any space that the node has freed.
const REFILL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of the subcommand `stress`.
#[derive(Clone, Debug, clap::Args)]
pub struct StressArgs {
    /// The number of busy-looping threads
    #[arg(long)]
    pub cpu: u32,
    /// The number of bytes of memory to allocate
    #[arg(long)]
    pub memory: usize,
    /// The target usage of the working directory's file system, in percent
    #[arg(long, requires = "size")]
    pub fill: Option<u8>,
    /// The expected size in bytes of the file system that `--fill` fills; the command fails if it is much larger
    #[arg(long)]
    pub size: Option<u64>,
    /// The ID of a container on this cluster node to run the threads in; only `--cpu` applies
    #[arg(long)]
    pub within: Option<String>,
}

/// Builds the command that keeps `cpu` threads busy and allocates `memory` bytes, until the spawning thread exits.
/// `agent_command` is the command line that runs trialnet's binary.
pub(crate) fn command(agent_command: &[String], cpu: u32, memory: u64) -> Command {
    let (exe, args) = agent_command
        .split_first()
        .map_or(("", &[][..]), |(exe, args)| (exe, args));
    let mut command = shim::command(agent_command, exe, args);
    command.args(["stress", "--cpu", &cpu.to_string(), "--memory", &memory.to_string()]);
    remove_markers(&mut command).stdout(Stdio::null());
    command
}

/// Consumes the requested resources until terminated. Returns only on failure.
pub fn run(args: &StressArgs) -> ExitCode {
    // Make this process the OOM killer's first choice (proc_pid_oom_score_adj(5)). This has no effect with
    // `memory.oom.group`, which kubelets since 1.28 set where they can. A stressor that uses only CPU must not be
    // killed in place of a node that leaks memory.
    if args.memory > 0 || args.fill.is_some() {
        drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    }
    // Write every byte, so that all pages are resident.
    let ballast = black_box(vec![1_u8; args.memory]);
    for index in 0..args.cpu {
        let name = format!("stress-{index}");
        if thread::Builder::new().name(name).spawn(spin).is_err() {
            return ExitCode::FAILURE;
        }
    }
    if let (Some(percent), Some(size)) = (args.fill, args.size) {
        // Returns only on failure.
        drop(keep_full(Fill { percent, size }));
        return ExitCode::FAILURE;
    }
    loop {
        thread::park();
        black_box(&ballast);
    }
}

/// Fills the working directory's file system to `percent`, and keeps it there. The data goes to an unlinked file, so
/// the space is freed however this process exits.
fn keep_full(Fill { percent, size }: Fill) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(".")?;
    loop {
        let stats = statvfs(".")?;
        let unit = stats.fragment_size();
        let total = widen(stats.blocks()) * unit;
        // Allow for page rounding and file system overhead.
        if total > size + size / 8 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let used = total - widen(stats.blocks_available()) * unit;
        let missing = (total * u64::from(percent)).div_ceil(100).saturating_sub(used);
        write(&mut file, missing)?;
        // Repeat, to also take any space that the node frees.
        thread::sleep(REFILL_INTERVAL);
    }
}

/// Converts a block count to `u64`. Its type is `u32` on macOS and `u64` on Linux.
fn widen(blocks: impl Into<u64>) -> u64 {
    blocks.into()
}

/// Writes `bytes` bytes, or until the file system is full.
fn write(file: &mut File, bytes: u64) -> io::Result<()> {
    const CHUNK: usize = 64 << 10;
    let mut left = bytes;
    while left > 0 {
        let length = CHUNK.min(usize::try_from(left).unwrap_or(CHUNK));
        match file.write(&[1; CHUNK][..length]) {
            Ok(written) => left = left.saturating_sub(written as u64),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn spin() {
    let mut turn = 0_u64;
    loop {
        turn = black_box(turn.wrapping_add(1));
    }
}
