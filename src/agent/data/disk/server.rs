//! The disk server of the local backend: one process for each node, which mounts the file system in a private mount
//! namespace. The node's processes join that namespace. Without root, the server also creates a user namespace, in
//! which it may mount.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getgid, getuid};
use serde::{Deserialize, Serialize};
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::DiskFault;

use super::{Disk, Mount, open_device};
use crate::wire::{Connection, encode};

/// The subcommand that starts a disk server.
pub const SUBCOMMAND: &str = "serve-disk";

/// Arguments of the subcommand `serve-disk`.
#[derive(Clone, Debug, clap::Args)]
pub struct DiskArgs {
    /// The directory to mount over
    pub directory: PathBuf,
}

/// A request to a disk server. If the mount has failed, every request returns the reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DiskRequest {
    /// Replaces the faults, which end after this lease unless they are set again.
    SetFaults(Vec<DiskFault>, Ms),
    /// Runs a command on the file system.
    ControlDisk(DiskCommand),
    /// Returns the [`DiskActivity`](trialnet_model::fault::disk::DiskActivity) of the node.
    ReadActivity,
}

/// Runs a disk server until its standard input closes.
pub fn run(DiskArgs { directory }: &DiskArgs) -> ExitCode {
    // Before any thread is started, because only a single-threaded process can create a user namespace.
    serve(mount(directory)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn mount(directory: &Path) -> Result<Arc<Disk>, InfraError> {
    let namespace_help = if getuid().is_root() {
        "in a container, add the capability SYS_ADMIN and allow `mount`"
    } else {
        "without root, these faults need user namespaces; on Ubuntu, run `sudo sysctl \
         kernel.apparmor_restrict_unprivileged_userns=0`, and elsewhere check `user.max_user_namespaces` and any \
         seccomp profile"
    };
    explain_failure(enter_private_namespace(), namespace_help)?;
    // The device must be opened in the user namespace of the mount.
    let help = "run `sudo modprobe fuse` and let this user write to /dev/fuse; give a container `--device /dev/fuse`";
    let device = explain_failure(open_device(), help)?;
    let disk = Arc::default();
    let mounted = Mount::new(device, directory).and_then(|mount| mount.serve(Arc::clone(&disk), None));
    explain_failure(mounted, namespace_help)?;
    Ok(disk)
}

/// Converts the failure of a step of mounting to `infra/unsupported`, with this `help`.
fn explain_failure<T>(result: io::Result<T>, help: &str) -> Result<T, InfraError> {
    let failure = "cannot mount the FUSE file system for disk faults";
    let result = result.context(InfraCode::Unsupported, failure);
    result.map_err(|error| error.with_help(help))
}

fn enter_private_namespace() -> io::Result<()> {
    let user = getuid();
    let group = getgid();
    if !user.is_root() {
        unshare(CloneFlags::CLONE_NEWUSER)?;
        fs_err::write("/proc/self/setgroups", "deny")?;
        fs_err::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
        fs_err::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Otherwise the mount would propagate to the host's namespace, and could outlive the run.
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    Ok(nix::mount::mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)?)
}

#[tokio::main(flavor = "current_thread")]
async fn serve(disk: Result<Arc<Disk>, InfraError>) -> io::Result<()> {
    let mut connection = Connection::stdio()?;
    while let Some((request, responder)) = connection.next_request().await {
        responder.respond(disk.clone().and_then(|disk| {
            match request {
                DiskRequest::SetFaults(faults, lease) => {
                    disk.set_faults(faults, lease);
                    encode(())
                }
                DiskRequest::ControlDisk(command) => disk
                    .control_disk(command)
                    .context(InfraCode::Home, "cannot control the disk")
                    .and_then(encode),
                DiskRequest::ReadActivity => encode(disk.activity()),
            }
        }));
    }
    Ok(())
}
