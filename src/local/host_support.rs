//! Tries the mechanisms of faults that a host may lack or forbid, on processes that exist only for that.

use std::path::Path;

use trialnet_model::error::InfraError;

/// Mounts the file system of the disk faults once. `exe` is trialnet's executable.
///
/// # Errors
/// `infra/unsupported`, with the remedy, as in a run.
#[cfg(target_os = "linux")]
pub async fn try_disk_faults(exe: &Path) -> Result<(), InfraError> {
    use trialnet_agent::data::disk::server::{DiskRequest, SUBCOMMAND};
    use trialnet_agent::wire::Helper;
    use trialnet_model::Ms;
    use trialnet_model::error::{Context as _, InfraCode};

    let mut command = tokio::process::Command::new(exe);
    // Only the server sees the mount.
    command.arg(SUBCOMMAND).arg(std::env::temp_dir());
    let server = Helper::spawn::<()>("disk server", &mut command, drop, drop);
    let server = server.context(InfraCode::StartFailed, "cannot start a disk server")?;
    let request = DiskRequest::SetFaults(Vec::new(), Ms(0));
    let mounted = server.request(request, crate::SLOW_REQUEST_TIMEOUT).await;
    server.expect_exit();
    server.wait_or_kill(None).await;
    mounted
}

/// Patches the clock of a child process once. `exe` is trialnet's executable.
///
/// # Errors
/// `infra/unsupported`, with the remedy, as in a run.
#[cfg(target_os = "linux")]
pub async fn try_clock_skew(exe: &Path) -> Result<(), InfraError> {
    let mut runner = std::process::Command::new(exe);
    runner.arg(trialnet_agent::runner::SUBCOMMAND);
    crate::blocking(move || trialnet_agent::process::clock::try_on_child(&mut runner)).await?
}

/// Fails, because disk faults need Linux.
///
/// # Errors
/// Always `infra/unsupported`.
#[cfg(not(target_os = "linux"))]
pub async fn try_disk_faults(_: &Path) -> Result<(), InfraError> {
    std::future::ready(Err(needs_linux("disk faults"))).await
}

/// Fails, because clock skews need Linux.
///
/// # Errors
/// Always `infra/unsupported`.
#[cfg(not(target_os = "linux"))]
pub async fn try_clock_skew(_: &Path) -> Result<(), InfraError> {
    std::future::ready(Err(needs_linux("clock skews"))).await
}

#[cfg(not(target_os = "linux"))]
fn needs_linux(faults: &str) -> InfraError {
    let code = trialnet_model::error::InfraCode::Unsupported;
    InfraError::new(code, format!("{faults} need Linux")).with_help("use `--backend kubernetes`")
}
