//! Checks that a cluster's API server responds and is recent enough, and retries requests while it is busy.

use std::error::Error;
use std::io;
use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
use std::time::Duration;

use backon::Retryable as _;
use k8s_openapi::apimachinery::pkg::version::Info;
use kube::Client;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError, with_causes};

use crate::limit::Limit;

/// Timeout for the API server to respond to a command that has no scenario.
pub const API_SERVER_TIMEOUT: Duration = Duration::from_secs(8);
/// The major and minor version of the oldest Kubernetes release that trialnet supports.
const MIN_VERSION: (u32, u32) = (1, 30);
/// The interval between checks whether the API server still responds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a request to a busy API server.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Checks that the API server responds, and returns its version. Retries while it is busy.
///
/// # Errors
/// `infra/cluster-unreachable` with the cause.
pub async fn server_version(client: &Client, timeout: impl Into<Limit>) -> Result<Info, InfraError> {
    let response = with_retries(timeout, || client.apiserver_version()).await;
    response.map_err(|cause| unreachable_error("the cluster's API server does not respond", cause))
}

/// Like [`server_version`], but also checks that trialnet supports the version. Cleanup must not depend on this.
///
/// # Errors
/// `infra/cluster-unreachable` with the cause; `infra/cluster-version` if the server is older than Kubernetes 1.30.
pub async fn supported_version(client: &Client, timeout: impl Into<Limit>) -> Result<Info, InfraError> {
    let info = server_version(client, timeout).await?;
    // A server whose version cannot be read is not known to be too old.
    if parse_version(&info).is_none_or(|version| version >= MIN_VERSION) {
        return Ok(info);
    }
    let (major, minor) = MIN_VERSION;
    let found = &info.git_version;
    let message = format!("the cluster runs Kubernetes {found}, but trialnet needs {major}.{minor} or later");
    let help = "upgrade the cluster, or select another one with --context";
    Err(InfraError::new(InfraCode::ClusterVersion, message).with_help(help))
}

/// Returns the major and minor version. Vendors append to the numbers, as in `30+` and `v1.29.4-eks-036c24b`. A build
/// from source may have only `gitVersion`, or the placeholder `v0.0.0`.
fn parse_version(info: &Info) -> Option<(u32, u32)> {
    parse_major_minor(&format!("{}.{}", info.major, info.minor)).or_else(|| parse_major_minor(&info.git_version))
}

fn parse_major_minor(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim_start_matches('v').split(|c: char| !c.is_ascii_digit());
    let version = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
    (version != (0, 0)).then_some(version)
}

/// Resolves with an error once there has been no API server at the address for `threshold`. A slow one does not count.
pub(crate) async fn wait_until_absent(client: &Client, threshold: Duration) -> InfraError {
    let mut present_at = Instant::now();
    loop {
        match client.apiserver_version().await {
            Err(error) if is_absent(&error) => {
                if present_at.elapsed() >= threshold {
                    let message = format!("the API server has been unreachable for {}", Ms::from(threshold));
                    return unreachable_error(&message, RequestError::Error(Box::new(error)));
                }
            }
            _ => present_at = Instant::now(),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn unreachable_error(message: &str, cause: RequestError) -> InfraError {
    let error = InfraError::new(InfraCode::ClusterUnreachable, message).caused_by(cause);
    error.with_help("is the cluster running? Run `trialnet doctor --backend kubernetes` for details")
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// An error from the API server or the connection that a retry would not fix.
    #[error("{}", with_causes(.0.as_ref()))]
    Error(Box<kube::Error>),
    /// The timeout elapsed; includes the last transient error, if any.
    #[error("no response within {0}{last}", last = .1.as_ref().map_or(String::new(), |last| format!(", last error: {last}")))]
    TimedOut(Limit, Option<String>),
}

/// Sends a request, retrying for up to `timeout` while the API server is busy or the connection breaks. A
/// request is not retried if it is rejected, or if the server [`is_absent`].
pub(crate) async fn with_retries<T, F>(timeout: impl Into<Limit>, request: impl FnMut() -> F) -> Result<T, RequestError>
where
    F: Future<Output = kube::Result<T>>,
{
    let timeout = timeout.into();
    let mut last = None;
    let retrying = request
        .retry(std::iter::repeat(RETRY_DELAY))
        .when(is_transient)
        .notify(|error, _| last = Some(with_causes(error)));
    match tokio::time::timeout(timeout.duration(), retrying).await {
        Ok(response) => response.map_err(|error| RequestError::Error(Box::new(error))),
        Err(_) => Err(RequestError::TimedOut(timeout, last)),
    }
}

fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code == 429 || status.code >= 500,
        kube::Error::Auth(_) => false,
        other => !is_absent(other),
    }
}

/// Returns whether `error` shows that the cluster's API server is not at the address, as opposed to being slow: the
/// name does not resolve, nothing listens there, or the certificate is not the expected one.
pub(crate) fn is_absent(error: &kube::Error) -> bool {
    let mut next: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(cause) = next {
        // The connector's error type is private.
        if cause.to_string() == "dns error" || cause.is::<rustls::Error>() {
            return true;
        }
        next = cause.source();
        let Some(error) = cause.downcast_ref::<io::Error>() else {
            continue;
        };
        if let ConnectionRefused | HostUnreachable | NetworkUnreachable = error.kind() {
            return true;
        }
        // The source of an I/O error skips the error that it wraps.
        if let Some(wrapped) = error.get_ref() {
            next = Some(wrapped);
        }
    }
    false
}
