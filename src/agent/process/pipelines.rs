//! Finds the programs that only pass on a node's output, such as `tee`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use trialnet_host::process_table::socket_inodes;

/// Returns those of `pids` that read the output of another one through a pipe, and have no socket. Such a filter exits
/// at the end of its input. Empty on a system without `/proc`. Blocks.
pub(crate) fn find_filters(pids: &[u32]) -> BTreeSet<u32> {
    let mut outputs = BTreeSet::new();
    for &pid in pids {
        outputs.extend(pipe_at(pid, 1));
        outputs.extend(pipe_at(pid, 2));
    }
    let mut filters = BTreeSet::new();
    for &pid in pids {
        // A node can read a pipe too, as in `yes | node`.
        if pipe_at(pid, 0).is_some_and(|input| outputs.contains(&input)) && socket_inodes(pid).next().is_none() {
            filters.insert(pid);
        }
    }
    filters
}

/// Returns the name of the pipe, such as `pipe:[7]`, that a process has open at this file descriptor.
fn pipe_at(pid: u32, descriptor: u8) -> Option<PathBuf> {
    let target = std::fs::read_link(format!("/proc/{pid}/fd/{descriptor}")).ok()?;
    target.to_str()?.starts_with("pipe:").then_some(target)
}
