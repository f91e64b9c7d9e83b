//! Downloads the binaries that a scenario gives by `url`, verifies them, and unpacks them into the user's cache.
//!
//! A file is received without a name and unpacked in a temporary directory, which is then renamed. So a cache entry is
//! either complete or missing.

mod unpack;

use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use sha2::{Digest as _, Sha256};
use trialnet_chain::Chain;
use trialnet_files::progress::Progress;
use trialnet_host::downloads;
use trialnet_host::env;
use trialnet_model::definition::spec::Program;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::binary::Download;
use trialnet_model::{Capability, Plan};

use crate::prepare::run_blocking;

/// How long a server may take to accept the connection or to send more data.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Four more attempts within about eight seconds, unless the server asks for longer pauses.
const RETRIES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(500))
    .with_max_times(4);
/// The interval for checking whether another download has released the cache.
const LOCK_POLL: Duration = Duration::from_millis(100);
/// The prefix of the directory in which a download is unpacked.
const PARTIAL: &str = ".partial-";

/// Downloads the binaries that `plan` runs, unless they are in the cache. Dropping the future leaves nothing behind.
///
/// # Errors
/// `infra/checksum` if a file differs from its `sha256`, and `infra/download` for any other failure.
pub async fn download_binaries(plan: &Plan, chain: &dyn Chain) -> Result<(), InfraError> {
    let programs = chain.plan_programs(plan).into_iter().flat_map(|(_, programs)| programs);
    for (_, program) in programs.flatten().collect::<Vec<_>>() {
        let is_replaced = plan.network_has(Capability::Pod)
            && program
                .file_name()
                .is_some_and(|name| plan.kubernetes.images.contains_key(name));
        if let Program::Chain {
            download: Some(download),
            table,
            ..
        } = &program
            && !is_replaced
        {
            let prefix = format!("cannot download {} for {table}", download.url);
            let stored = Box::pin(add_to_cache(download)).await;
            stored.map_err(|error| error.prefixed(&prefix))?;
        }
    }
    Ok(())
}

async fn add_to_cache(download: &Download) -> Result<(), InfraError> {
    let Some(entry) = downloads::cache_entry(download) else {
        return Err(InfraError::new(InfraCode::Download, "there is no cache directory").with_help(cache_help()));
    };
    if entry.is_dir() {
        return Ok(());
    }
    let cache = entry.parent().expect("an entry is in the cache");
    let _lock = lock_cache(cache).await.map_err(|error| unwritable(cache, error))?;
    if entry.is_dir() {
        return Ok(());
    }
    let received = (|| receive(download, cache))
        .retry(RETRIES)
        .when(|failure| failure.is_transient)
        .adjust(|failure, delay| delay.map(|delay| failure.retry_after.unwrap_or(delay)));
    let file = Box::pin(received).await.map_err(|failure| failure.error)?;
    // Not in a task of its own, which an interrupted process would abandon with its temporary directory.
    run_blocking(|| {
        let partial = tempfile::Builder::new().prefix(PARTIAL).tempdir_in(cache);
        let partial = partial.map_err(|error| unwritable(cache, error))?;
        unpack::unpack(file, download.program_name(), partial.path())
            .context(InfraCode::Download, "cannot unpack the file")?;
        match fs_err::rename(partial.path(), &entry) {
            // On a file system without locks, another run may have been faster.
            Err(error) if !entry.is_dir() => Err(unwritable(cache, error)),
            _ => Ok(()),
        }
    })
}

fn unwritable(cache: &Path, error: io::Error) -> InfraError {
    InfraError::new(InfraCode::Download, format!("cannot write to {}", cache.display()))
        .caused_by(error)
        .with_help(cache_help())
}

fn cache_help() -> String {
    format!("set {} to a writable directory", env::XDG_CACHE_HOME)
}

/// Creates the cache and waits for exclusive access, so that concurrent runs download a file once. Removes what a
/// killed process has partly unpacked. The lock lasts until the result is dropped.
async fn lock_cache(cache: &Path) -> io::Result<File> {
    fs_err::create_dir_all(cache)?;
    let directory = File::open(cache)?;
    loop {
        match directory.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL).await,
            // NFS cannot lock a directory. The download is still safe, but may be repeated.
            Err(TryLockError::Error(_)) => return Ok(directory),
        }
    }
    for entry in fs_err::read_dir(cache)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PARTIAL) {
            fs_err::remove_dir_all(entry.path())?;
        }
    }
    Ok(directory)
}

/// A failed attempt to download a file.
struct Failure {
    error: InfraError,
    /// Whether another attempt may succeed.
    is_transient: bool,
    /// How long the server has asked to wait.
    retry_after: Option<Duration>,
}

impl From<InfraError> for Failure {
    fn from(error: InfraError) -> Self {
        Self {
            error,
            is_transient: false,
            retry_after: None,
        }
    }
}

impl Failure {
    fn of_transport(message: &str, error: reqwest::Error) -> Self {
        let is_transient = !error.is_builder() && !error.is_redirect();
        let error = InfraError::new(InfraCode::Download, message).caused_by(error.without_url());
        Self {
            is_transient,
            ..error
                .with_help("check the network and the proxy variables, and try again")
                .into()
        }
    }

    fn of_status(response: &reqwest::Response) -> Self {
        let status = response.status();
        let is_transient = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
        let error = InfraError::new(InfraCode::Download, format!("the server responded with {status}"));
        let header = response.headers().get(reqwest::header::RETRY_AFTER);
        let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
        Self {
            error: error.with_help(if is_transient { "try again later" } else { "check `url`" }),
            is_transient,
            retry_after: seconds.map(|seconds| Duration::from_secs(seconds).min(IDLE_TIMEOUT)),
        }
    }
}

/// Receives a download in a file without a name in `directory`, and verifies its checksum.
async fn receive(download: &Download, directory: &Path) -> Result<File, Failure> {
    let client = create_client().map_err(|error| Failure::of_transport("cannot create an HTTP client", error))?;
    let response = client.get(&download.url).send().await;
    let mut response = response.map_err(|error| Failure::of_transport("the request failed", error))?;
    if !response.status().is_success() {
        return Err(Failure::of_status(&response));
    }
    let label = format!("downloading {}", download.file_name());
    let progress = response.content_length().map(|total| Progress::start(label, total));
    let mut file = tempfile::tempfile_in(directory).map_err(|error| unwritable(directory, error))?;
    let mut hasher = Sha256::new();
    let ended_early = |error| Failure::of_transport("the transfer ended early", error);
    while let Some(chunk) = response.chunk().await.map_err(ended_early)? {
        file.write_all(&chunk).map_err(|error| unwritable(directory, error))?;
        hasher.update(&chunk);
        if let Some(progress) = &progress {
            progress.advance(chunk.len() as u64);
        }
    }
    let actual = hex::encode(hasher.finalize());
    if actual != download.sha256 {
        let message = format!("its SHA-256 checksum is {actual}, but `sha256` is {}", download.sha256);
        let help = "compare `url` and `sha256` with the checksums that the publisher lists";
        return Err(InfraError::new(InfraCode::Checksum, message).with_help(help).into());
    }
    Ok(file)
}

/// Creates a client that follows redirects, and uses the host's proxy variables and trusted certificates.
fn create_client() -> reqwest::Result<reqwest::Client> {
    // A host without trusted certificates can still use plain HTTP.
    client_builder()
        .build()
        .or_else(|_| client_builder().tls_certs_only([]).build())
}

fn client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .user_agent(concat!("trialnet/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(IDLE_TIMEOUT)
        .read_timeout(IDLE_TIMEOUT)
}
