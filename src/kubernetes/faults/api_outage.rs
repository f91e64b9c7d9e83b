//! Makes the API server of a kind cluster unresponsive for a limited time.
//!
//! The kube-apiserver processes are paused in the control-plane containers. A background shell there resumes them when
//! the time is up, even if trialnet has died. The kubelet restarts an unresponsive API server only after more than
//! [`trialnet_model::MAX_API_OUTAGE`].

use std::time::Duration;

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::{Client, ResourceExt};
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};

use crate::api::{Api, Failure};
use crate::lifecycle::kube_nodes::{self, CONTROL_PLANE};
use crate::objects::{MANAGED_BY, MANAGER, RUN};
use crate::provider;

/// Timeout for one probe of the paused API server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the API server to respond again after the outage.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const NO_EFFECT: &str = "infra/api-outage-no-effect";

/// A script that pauses kube-apiserver for `$0` seconds. It starts the job that resumes the server before pausing it.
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
    client: &Client,
    (namespace, cluster): (&str, &str),
    time: Ms,
) -> Result<(), InfraError> {
    check_no_other_runs(api, namespace).await?;
    let planes = api
        .list::<Node>(None, CONTROL_PLANE)
        .await
        .map_err(Failure::into_infra_error)?;
    let seconds = time.duration().as_secs_f64().to_string();
    let names: Vec<String> = planes.iter().map(ResourceExt::name_any).collect();
    for plane in &names {
        kube_nodes::check_running(plane, cluster).await?;
    }
    let requested_at = Instant::now();
    let pausing = names.iter().map(|plane| {
        let args = ["exec", plane, "sh", "-c", PAUSE_SCRIPT, &seconds];
        async move { kube_nodes::docker(&args).await }
    });
    try_join_all(pausing).await?;
    let begun = Instant::now();
    // A request sent at the very end may get its response after the outage.
    while requested_at.elapsed() + PROBE_TIMEOUT < time.duration() {
        if provider::server_version(client, PROBE_TIMEOUT).await.is_ok() && requested_at.elapsed() < time.duration() {
            let expected = format!("an API server that is unresponsive for {time}");
            let observed = format!("it responded after {}", Ms::from(requested_at.elapsed()));
            return Err(infra_error(NO_EFFECT, expected, observed));
        }
    }
    tokio::time::sleep_until(begun + time.duration()).await;
    provider::server_version(client, RECOVERY_TIMEOUT).await.map(drop)
}

/// Checks that no other run uses the cluster, since the outage would affect it too.
async fn check_no_other_runs(api: &Api, namespace: &str) -> Result<(), InfraError> {
    // Every run has a namespace, even one with attached pods.
    let runs = api
        .list::<Namespace>(None, &format!("{MANAGED_BY}={MANAGER},{RUN}"))
        .await;
    let mut runs = runs
        .map_err(Failure::into_infra_error)?
        .into_iter()
        .map(|run| run.name_any());
    match runs.find(|of| of != namespace) {
        Some(of) => Err(infra_error(
            "infra/kube-node-shared",
            "no other run in the cluster during an API server outage",
            format!("{of} also uses it; run the scenarios sequentially, or on separate clusters"),
        )),
        None => Ok(()),
    }
}
