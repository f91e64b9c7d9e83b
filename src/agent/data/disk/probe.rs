//! Tests a node's disk with ordinary file operations, from another process than the one that serves it.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use trialnet_files::confined::ConfinedDir;
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::disk::{DiskOperation, DiskSample, PROBE_FILE_PREFIX, SYNCED_MARKER, UNSYNCED_MARKER};
use trialnet_tasks as tasks;

/// A measurement ends after this many operations, or with the first that finishes after this time.
const MAX_ATTEMPTS: u32 = 1000;
const MAX_TIME: Duration = Duration::from_millis(200);

/// Repeats `operation` on a temporary file in `directory`.
///
/// # Errors
/// `infra/prober` if the file cannot be created.
pub async fn measure(directory: PathBuf, operation: DiskOperation) -> Result<DiskSample, InfraError> {
    run_blocking(move || {
        let named = tempfile::NamedTempFile::with_prefix_in(format!("{PROBE_FILE_PREFIX}probe-"), directory)?;
        // `O_DIRECT` keeps reads out of the page cache.
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(nix::libc::O_DIRECT | nix::libc::O_NOFOLLOW)
            .open(named.path())?;
        named.close()?;
        let mut block = [0; 512];
        file.set_len(block.len() as u64)?;
        let start = Instant::now();
        let mut sample = DiskSample {
            fastest: Ms(u64::MAX),
            ..DiskSample::default()
        };
        while sample.attempts == 0 || sample.attempts < MAX_ATTEMPTS && start.elapsed() < MAX_TIME {
            let begun = Instant::now();
            let result = match operation {
                DiskOperation::Read => file.read_exact_at(&mut block, 0),
                DiskOperation::Write => file.write_all_at(&block, 0),
                DiskOperation::Sync => file.sync_all(),
            };
            sample.fastest = sample.fastest.min(begun.elapsed().into());
            sample.attempts += 1;
            if let Err(error) = result {
                sample.failures += 1;
                sample.error = error.to_string();
            }
        }
        Ok(sample)
    })
    .await
}

/// Writes both marker files into `directory`, and syncs only one.
///
/// # Errors
/// `infra/prober` if a file cannot be written.
pub async fn write_markers(directory: PathBuf) -> Result<(), InfraError> {
    run_blocking(move || {
        let directory = ConfinedDir::open(&directory)?;
        let mut synced = directory.create_file(SYNCED_MARKER, 0o644)?;
        synced.write_all(b"synced")?;
        synced.sync_all()?;
        directory.create_file(UNSYNCED_MARKER, 0o644)?.write_all(b"unsynced")
    })
    .await
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, InfraError> {
    let result = tasks::spawn_blocking(work).await.map_err(io::Error::from);
    result
        .flatten()
        .context(InfraCode::Prober, "cannot probe the node's disk")
}
