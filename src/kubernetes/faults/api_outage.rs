//! Makes the API server of a kind cluster unresponsive for a limited time.
//!
//! The kube-apiserver processes are paused in the control-plane containers. A background shell there resumes them when
//! the time is up, even if trialnet has died. An outage lasts at most [`trialnet_model::MAX_API_OUTAGE`], which is too
//! short for the kubelet to restart the unresponsive API server.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::ResourceExt;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_tasks::try_join_all;

use super::kube_nodes::check_running;
use crate::api::Api;
use crate::lifecycle::kube_nodes::docker;
use crate::lifecycle::lease;
use crate::objects::{ANY_RUN, CONTROL_PLANE, RunScope};
use crate::provider;

/// Timeout for one probe of the paused API server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the API server to respond again after the outage.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// A shell script that pauses kube-apiserver. A background job, started first, resumes it after `$0` seconds.
const PAUSE_SCRIPT: &str = r#"
servers=
for process in /proc/[0-9]*; do
  if [ "$(cat "$process/comm" 2>/dev/null)" = kube-apiserver ]; then servers="$servers ${process#/proc/}"; fi
done
[ -n "$servers" ] || { echo "no kube-apiserver runs here" >&2; exit 1; }
(trap '' HUP; sleep "$0"; kill -CONT $servers) </dev/null >/dev/null 2>&1 &
kill -STOP $servers
"#;

/// Pauses the API server for `time`, on behalf of the run with this namespace. Returns when it responds again.
///
/// # Errors
/// `infra/kube-node-shared` if other runs use the cluster; `infra/kube-node-docker`; `infra/api-outage-no-effect` if it
/// responds during the outage; `infra/cluster-unreachable` if it does not recover.
pub(crate) async fn pause_api_server(
    api: &Api,
    namespace: &str,
    scope: &RunScope,
    cluster: &str,
    time: Ms,
) -> Result<(), InfraError> {
    check_no_other_runs(api, namespace, scope).await?;
    let planes = api.list::<Node>(None, CONTROL_PLANE).await?;
    let seconds = time.duration().as_secs_f64().to_string();
    let names: Vec<String> = planes.iter().map(ResourceExt::name_any).collect();
    for plane in &names {
        check_running(plane, cluster).await?;
    }
    let requested_at = Instant::now();
    let pausing = names.iter().map(|plane| {
        let args = ["exec", plane, "sh", "-c", PAUSE_SCRIPT, &seconds];
        async move { docker(&args).await }
    });
    try_join_all(pausing).await?;
    let begun = Instant::now();
    // A request sent at the very end may get its response after the outage.
    while requested_at.elapsed() + PROBE_TIMEOUT < time.duration() {
        if provider::server_version(api.client(), PROBE_TIMEOUT).await.is_ok()
            && requested_at.elapsed() < time.duration()
        {
            let after = Ms::from(requested_at.elapsed());
            let message = format!("the API server responded after {after}, but should be paused for {time}");
            return Err(InfraError::new(InfraCode::ApiOutageNoEffect, message));
        }
    }
    tokio::time::sleep_until(begun + time.duration()).await;
    provider::server_version(api.client(), api.limit().at_least(RECOVERY_TIMEOUT))
        .await
        .map(drop)
}

/// Checks that no other run uses the cluster, since the outage would affect it too.
async fn check_no_other_runs(api: &Api, namespace: &str, scope: &RunScope) -> Result<(), InfraError> {
    let runs = api.list::<Namespace>(None, ANY_RUN).await?;
    let leases = lease::list_shared(api, None).await?.into_iter();
    let mut sharing = leases
        .filter(|(_, other)| other != scope)
        .map(|(_, other)| other.namespace);
    let mut namespaces = runs.iter().map(ResourceExt::name_any);
    let Some(other) = namespaces.find(|run| run != namespace).or_else(|| sharing.next()) else {
        return Ok(());
    };
    let message = format!("an API server outage would also affect the run in {other}");
    let help = "run the scenarios sequentially, or on separate clusters";
    Err(InfraError::new(InfraCode::KubeNodeShared, message).with_help(help))
}
