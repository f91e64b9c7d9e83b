//! The API server of a kind cluster that answers nobody for a while.
//!
//! Its processes are halted in the containers of the control plane. A shell beside them lets them go on when the time is over, whatever has become of
//! trialnet; the kubelet, which would start a server anew that does not answer, waits longer than [`LONGEST`].

use std::time::Duration;

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::{Client, ResourceExt};
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{Trouble, trouble};

use super::api::{Api, Failure};
use super::machines::{self, CONTROL_PLANE};
use super::objects::{MANAGED_BY, MANAGER, RUN};
use super::provider;

/// How long a question may go without an answer until there is none.
const UNANSWERED: Duration = Duration::from_secs(1);
/// How long the server may take to answer again.
const BACK: Duration = Duration::from_secs(60);
const NO_EFFECT: &str = "infra/api-answers";

/// Halts the servers of a control plane for `$0` seconds. Who lets them go on is there before.
const HALT: &str = r#"
servers=
for process in /proc/[0-9]*; do
  if [ "$(cat "$process/comm" 2>/dev/null)" = kube-apiserver ]; then servers="$servers ${process#/proc/}"; fi
done
[ -n "$servers" ] || { echo "no kube-apiserver runs here" >&2; exit 1; }
(trap '' HUP; sleep "$0"; kill -CONT $servers) </dev/null >/dev/null 2>&1 &
kill -STOP $servers
"#;

/// Has the API server answer nobody for `time`, for the run with this namespace; returns when it answers again.
///
/// # Errors
/// `infra/machine-shared` where other runs need it; `infra/machine-docker`; `infra/api-answers` where it answers all the same; `infra/cluster-unreachable`
/// where it does not come back.
pub(super) async fn hold(
    api: &Api,
    client: &Client,
    (namespace, cluster): (&str, &str),
    time: Ms,
) -> Result<(), Trouble> {
    alone(api, namespace).await?;
    let planes = api.list::<Node>(None, CONTROL_PLANE).await.map_err(Failure::trouble)?;
    let seconds = time.duration().as_secs_f64().to_string();
    let names: Vec<String> = planes.iter().map(ResourceExt::name_any).collect();
    for plane in &names {
        machines::runs(plane, cluster).await?;
    }
    let asked = Instant::now();
    let halting = names.iter().map(|plane| {
        let args = ["exec", plane, "sh", "-c", HALT, &seconds];
        async move { machines::docker(&args).await }
    });
    try_join_all(halting).await?;
    let begun = Instant::now();
    // What is asked at the very end may be answered when it is over.
    while asked.elapsed() + UNANSWERED < time.duration() {
        if provider::answers(client, UNANSWERED).await.is_ok() && asked.elapsed() < time.duration() {
            let expected = format!("an API server that answers nobody for {time}");
            let seen = format!("it answered after {}", Ms::from(asked.elapsed()));
            return Err(trouble(NO_EFFECT, expected, seen));
        }
    }
    tokio::time::sleep_until(begun + time.duration()).await;
    provider::answers(client, BACK).await.map(drop)
}

/// That no other run is in the cluster, which would suffer it too.
async fn alone(api: &Api, namespace: &str) -> Result<(), Trouble> {
    // Each has a namespace, also a run on pods that somebody else made.
    let runs = api
        .list::<Namespace>(None, &format!("{MANAGED_BY}={MANAGER},{RUN}"))
        .await;
    let mut runs = runs.map_err(Failure::trouble)?.into_iter().map(|run| run.name_any());
    match runs.find(|of| of != namespace) {
        Some(of) => Err(trouble(
            "infra/machine-shared",
            "no other run in the cluster whose API server is to be out",
            format!("{of} is there; run them one after the other, or on another cluster"),
        )),
        None => Ok(()),
    }
}
