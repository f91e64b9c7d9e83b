//! Lists and deletes the namespaces and clusters of abandoned runs.
//!
//! A namespace is abandoned once the expiry in its annotation has passed; its reaper extends the expiry while it is
//! alive. For a run on this host, the registry also shows when both of its processes are gone, regardless of the
//! expiry. Namespaces without trialnet's labels and clusters without trialnet's naming scheme are never touched. The
//! clocks of hosts that share a cluster must agree within a minute.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures::stream::{self, StreamExt};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt;
use trialnet_agent::registry;
use trialnet_agent::registry::{ClusterLocation, GcReport, RunEntry, RunLiveness};
use trialnet_model::error::InfraError;
use trialnet_model::{Kubernetes, Ms};

use crate::api::{Api, Failure};
use crate::lifecycle::kube_nodes;
use crate::lifecycle::node_agents;
use crate::lifecycle::reaper;
use crate::lifecycle::teardown;
use crate::objects::{EXPIRES, MANAGED_BY, MANAGER, OWNER, RUN, SCENARIO};
use crate::provider::{self, Flags};

/// How many namespaces are deleted concurrently.
const CONCURRENCY: usize = 8;

/// A run in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRun {
    /// The run's namespace.
    pub namespace: String,
    /// The run ID.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
    /// The run's owner, as `user@host pid`.
    pub owner: String,
    /// When the namespace was created.
    pub created: Option<SystemTime>,
    /// When the namespace expires; `None`: it has no expiry, and [`sweep`] never deletes it.
    pub expires: Option<SystemTime>,
    /// Whether the namespace is being deleted.
    pub terminating: bool,
    /// The number of pods.
    pub pods: usize,
    /// The number of running pods.
    pub running: usize,
}

impl ClusterRun {
    fn of(namespace: &Namespace) -> Self {
        let label = |name| namespace.labels().get(name).cloned().unwrap_or_default();
        Self {
            namespace: namespace.name_any(),
            run: label(RUN),
            scenario: label(SCENARIO),
            owner: namespace.annotations().get(OWNER).cloned().unwrap_or_default(),
            created: namespace.creation_timestamp().map(|time| SystemTime::from(time.0)),
            expires: expiry(namespace),
            terminating: namespace.metadata.deletion_timestamp.is_some(),
            pods: 0,
            running: 0,
        }
    }

    /// Returns whether the run expired at least `older_than` before `now`.
    #[must_use]
    pub fn expired(&self, now: SystemTime, older_than: Duration) -> bool {
        self.expires
            .is_some_and(|expires| has_expired(expires, now, older_than))
    }
}

/// Returns when a namespace expires.
pub(crate) fn expiry(namespace: &Namespace) -> Option<SystemTime> {
    humantime::parse_rfc3339(namespace.annotations().get(EXPIRES)?).ok()
}

pub(crate) fn has_expired(expires: SystemTime, now: SystemTime, older_than: Duration) -> bool {
    now.duration_since(expires).is_ok_and(|since| since >= older_than)
}

/// Returns the label selector for objects that trialnet created.
fn selector() -> String {
    format!("{MANAGED_BY}={MANAGER},{RUN}")
}

/// Lists the runs in a cluster, sorted by namespace.
///
/// # Errors
/// If the namespaces cannot be listed.
pub async fn list(api: &Api) -> Result<Vec<ClusterRun>, Failure> {
    let selector = selector();
    let (namespaces, pods) = tokio::join!(api.list::<Namespace>(None, &selector), api.list::<Pod>(None, &selector));
    let mut found: Vec<ClusterRun> = namespaces?.iter().map(ClusterRun::of).collect();
    // Without permission to list pods cluster-wide, the namespaces are still shown.
    for pod in pods.unwrap_or_default() {
        let namespace = pod.namespace();
        let Some(run) = found.iter_mut().find(|run| Some(&run.namespace) == namespace.as_ref()) else {
            continue;
        };
        run.pods += 1;
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        run.running += usize::from(phase == Some("Running"));
    }
    // Idle node agents are omitted if the credentials cannot read them.
    found.extend(node_agents::find_unused(api).await.unwrap_or_default());
    found.sort_by(|a, b| a.namespace.cmp(&b.namespace));
    Ok(found)
}

/// Deletes the namespaces that expired at least `older_than` ago, each within `timeout`. Also deregisters runs without
/// a namespace from the node agents, and uncordons the cluster nodes that such runs cordoned.
pub async fn sweep(api: &Api, older_than: Duration, dry_run: bool, timeout: Duration) -> GcReport {
    let namespaces = match api.list::<Namespace>(None, &selector()).await {
        Ok(namespaces) => namespaces,
        Err(failure) => {
            return GcReport {
                left: vec![format!("could not list namespaces: {failure}")],
                ..GcReport::default()
            };
        }
    };
    let is_expired = |namespace: &Namespace| ClusterRun::of(namespace).expired(SystemTime::now(), older_than);
    let expired: Vec<Namespace> = namespaces.into_iter().filter(is_expired).collect();
    let mut swept = GcReport::default();
    let mut removed = Vec::new();
    let mut work = stream::iter(expired)
        .map(|run| Box::pin(sweep_one(api, run, &is_expired, dry_run, timeout)))
        .buffer_unordered(CONCURRENCY);
    while let Some(one) = work.next().await {
        if let Some((namespace, one)) = one {
            removed.push(namespace);
            swept.extend(one);
        }
    }
    swept.extend(node_agents::sweep(api, dry_run, timeout).await);
    swept.extend(kube_nodes::sweep(api, &removed, dry_run).await);
    swept
}

/// Re-reads an expired namespace and deletes it if it is still expired. Returns its name and the outcome.
async fn sweep_one(
    api: &Api,
    mut found: Namespace,
    is_expired: &impl Fn(&Namespace) -> bool,
    dry_run: bool,
    timeout: Duration,
) -> Option<(String, GcReport)> {
    let ClusterRun { namespace, run, .. } = ClusterRun::of(&found);
    if dry_run {
        let would = format!("would remove the namespace {namespace}");
        return Some((namespace, run_report(&run, &would, Vec::new())));
    }
    let leftovers = loop {
        found = match api.get::<Namespace>(None, &namespace).await {
            // A namespace with the same name but another UID belongs to a different run.
            Ok(Some(now)) if now.uid() == found.uid() && is_expired(&now) => now,
            Ok(_) => return None,
            Err(failure) => break vec![format!("could not re-read the namespace {namespace}: {failure}")],
        };
        if let Some(leftovers) = teardown::remove_if_unchanged(api, &found, timeout).await {
            break leftovers;
        }
    };
    let done = format!("removed the namespace {namespace}");
    Some((namespace, run_report(&run, &done, leftovers)))
}

/// Returns the report for one run: its leftovers, or `done` if there are none.
fn run_report(run: &str, done: &str, leftovers: Vec<String>) -> GcReport {
    let mut swept = GcReport::default();
    if leftovers.is_empty() {
        swept.done.push(format!("run {run}: {done}"));
    }
    for what in leftovers {
        let message = format!("run {run}: {what}");
        if !swept.left.contains(&message) {
            swept.left.push(message);
        }
    }
    swept
}

/// Deletes the cluster resources of this host's runs whose trialnet and reaper processes are both gone. The expiry
/// matters only if `older_than` is nonzero. A remote cluster is touched only if `flags` name it and allow remote
/// access.
pub async fn sweep_registered(
    state_dir: &Path,
    flags: &Flags,
    older_than: Duration,
    dry_run: bool,
    timeout: Duration,
) -> GcReport {
    let mut swept = GcReport::default();
    for entry in registry::list_runs_in(state_dir) {
        let Some(cluster) = &entry.cluster else { continue };
        if entry.liveness() != RunLiveness::LeftOver {
            continue;
        }
        let run = &entry.run;
        let what = match &cluster.created {
            Some(name) => format!("the cluster {name}"),
            None => format!("the namespace {} in the context {}", cluster.namespace, cluster.context),
        };
        let allowed = flags.allow_remote && flags.context.as_ref() == Some(&cluster.context);
        let remote = (cluster.created.is_none() && !allowed).then(|| provider::remote_reason(cluster));
        let remote = remote.flatten();
        let queryable = Some(cluster).filter(|_| remote.is_none());
        if !older_than.is_zero() && !Box::pin(is_old(&entry, queryable, older_than)).await {
            continue;
        }
        if dry_run {
            swept.extend(run_report(run, &format!("would remove {what}"), Vec::new()));
            continue;
        }
        if let Some(reason) = remote {
            let context = &cluster.context;
            let leftovers = format!(
                "{what} is not in a verified local cluster: {reason}; `trialnet gc --context {context} --allow-remote` \
                 removes it, or if the cluster no longer exists, `trialnet gc --forget {run}`"
            );
            swept.extend(run_report(run, "", vec![leftovers]));
            continue;
        }
        let leftovers = match Box::pin(unreachable_reason(cluster)).await {
            Some(reason) => vec![format!(
                "the cluster of {what} does not respond: {reason}; if it no longer exists, run `trialnet gc --forget \
                 {run}`"
            )],
            None => Box::pin(reaper::clean_up_run(run, cluster, timeout)).await,
        };
        // Keep an entry that has leftovers, so that the next call retries.
        if leftovers.is_empty() {
            registry::remove_entry(state_dir, run);
        }
        swept.extend(run_report(run, &format!("removed {what}"), leftovers));
    }
    swept
}

/// Returns whether an abandoned run's namespace expired at least `older_than` ago. If the namespace is missing or must
/// not be queried, uses the run's start time, since it cannot have expired earlier.
async fn is_old(entry: &RunEntry, cluster: Option<&ClusterLocation>, older_than: Duration) -> bool {
    let read_expiry = async {
        let cluster = cluster?;
        let client = provider::connect_registered(cluster).await.ok()?;
        let api = Api::new(client).with_timeout(provider::API_SERVER_TIMEOUT);
        expiry(&api.get::<Namespace>(None, &cluster.namespace).await.ok()??)
    };
    let began = SystemTime::UNIX_EPOCH + Duration::from_millis(entry.started_at);
    has_expired(
        Box::pin(read_expiry).await.unwrap_or(began),
        SystemTime::now(),
        older_than,
    )
}

/// Returns why a cluster is unreachable, if it is. Clusters that the run created are not checked; kind manages them.
async fn unreachable_reason(cluster: &ClusterLocation) -> Option<String> {
    if cluster.created.is_some() {
        return None;
    }
    let response = async {
        let client = provider::connect_registered(cluster).await?;
        provider::server_version(&client, provider::API_SERVER_TIMEOUT).await
    };
    Box::pin(response).await.err().map(|error| error.observed)
}

/// Removes an abandoned run from this host's registry, without touching its cluster resources.
///
/// # Errors
/// If the run is unknown, is still running, or is a local run.
pub fn forget(state_dir: &Path, run: &str) -> Result<(), String> {
    let entry = (registry::list_runs_in(state_dir).into_iter())
        .find(|entry| entry.run == run)
        .ok_or_else(|| format!("unknown run {run}; `trialnet ps` lists the runs"))?;
    if entry.liveness() != RunLiveness::LeftOver {
        return Err(format!(
            "run {run} is still running; stop its process {} first",
            entry.owner.pid
        ));
    }
    if entry.cluster.is_none() {
        return Err(format!("run {run} is a local run; `trialnet gc` removes its leftovers"));
    }
    registry::remove_entry(state_dir, run);
    Ok(())
}

/// Deletes the kind clusters that trialnet created and whose run expired at least `older_than` ago.
pub async fn sweep_clusters(state_dir: &Path, older_than: Duration, dry_run: bool) -> GcReport {
    let expired = |namespace: &Namespace| {
        expiry(namespace).is_none_or(|expires| has_expired(expires, SystemTime::now(), older_than))
    };
    let mut swept = GcReport::default();
    for (name, created) in provider::list_created().await {
        // Check right before deleting, because earlier deletions may have taken minutes. Clusters of registered runs
        // are left to `sweep_registered`.
        let owned = |entry: RunEntry| entry.cluster.is_some_and(|of| of.created.as_ref() == Some(&name));
        if registry::list_runs_in(state_dir).into_iter().any(owned)
            || !Box::pin(provider::is_abandoned(&name, created, &selector(), expired)).await
        {
            continue;
        }
        if dry_run {
            swept.done.push(format!("would remove the kind cluster {name}"));
            continue;
        }
        match Box::pin(provider::delete_created(&name)).await {
            Ok(()) => swept.done.push(format!("removed the kind cluster {name}")),
            Err(error) => (swept.left).push(format!("could not remove the kind cluster {name}: {}", error.observed)),
        }
    }
    swept
}

/// Connects to the cluster that `flags` name, or else to the current context if it is local. Returns `None` if no
/// cluster is named and the default one is missing or does not respond within `timeout`.
///
/// # Errors
/// If a named context, cluster or kubeconfig does not exist or does not respond.
pub async fn connect(flags: &Flags, timeout: Duration) -> Result<Option<Api>, InfraError> {
    let named = flags.context.is_some() || flags.kubeconfig.is_some() || flags.cluster.is_some();
    let found = Box::pin(try_connect(flags, timeout)).await;
    match found {
        Ok(api) => Ok(Some(api)),
        Err(error) if named => Err(error),
        Err(error) => {
            tracing::debug!("no cluster: {error}");
            Ok(None)
        }
    }
}

async fn try_connect(flags: &Flags, timeout: Duration) -> Result<Api, InfraError> {
    let cluster = provider::choose_async(&Kubernetes::default(), flags).await?;
    let client = cluster.client().await?;
    provider::server_version(&client, timeout).await?;
    Ok(Api::new(client).in_context(cluster.context))
}

/// Returns the time between `now` and `moment` in whole seconds, and whether `moment` is in the past.
#[must_use]
pub fn time_until(moment: SystemTime, now: SystemTime) -> (Ms, bool) {
    let whole = |span: Duration| Ms::from(Duration::from_secs(span.as_secs()));
    match moment.duration_since(now) {
        Ok(ahead) => (whole(ahead), false),
        Err(error) => (whole(error.duration()), true),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mock::{MockResponse, server, status};

    fn namespace(name: &str, expires: Option<SystemTime>) -> Value {
        let annotations = match expires {
            Some(moment) => {
                json!({ EXPIRES: humantime::format_rfc3339_seconds(moment).to_string(), OWNER: "me@here 7" })
            }
            None => json!({}),
        };
        json!({ "metadata": { "name": name, "uid": name, "annotations": annotations,
            "labels": { MANAGED_BY: MANAGER, RUN: format!("run-of-{name}"), SCENARIO: "s" } } })
    }

    fn moment(ahead: i64) -> Option<SystemTime> {
        let now = SystemTime::now();
        let span = Duration::from_secs(ahead.unsigned_abs());
        Some(if ahead < 0 { now - span } else { now + span })
    }

    /// Returns a cluster with a live run, one that expired a minute ago, and one without an expiry.
    fn cluster() -> (Api, std::sync::Arc<std::sync::Mutex<Vec<crate::mock::MockRequest>>>) {
        let all = vec![
            namespace("alive", moment(86_400)),
            namespace("over", moment(-60)),
            namespace("silent", None),
        ];
        let mut gone = false;
        let (client, requests) = server(move |request| match request.route().as_str() {
            "GET /api/v1/namespaces" => {
                assert!(
                    request
                        .path
                        .contains("labelSelector=app.kubernetes.io%2Fmanaged-by%3Dtrialnet%2Ctrialnet.dev%2Frun")
                );
                MockResponse::Json(200, json!({ "items": all.clone() }))
            }
            "GET /api/v1/pods" => MockResponse::Json(
                200,
                json!({ "items": [
                    { "metadata": { "name": "a-0", "namespace": "alive" }, "status": { "phase": "Running" } },
                    { "metadata": { "name": "b-0", "namespace": "alive" }, "status": { "phase": "Pending" } },
                ] }),
            ),
            "DELETE /api/v1/namespaces/over" => {
                gone = true;
                MockResponse::Json(200, json!({}))
            }
            "GET /api/v1/namespaces/over" if !gone => MockResponse::Json(200, all[1].clone()),
            "GET /api/v1/namespaces/over" | "GET /api/v1/namespaces/trialnet-system" => status(404, "NotFound", ""),
            "GET /api/v1/nodes" => MockResponse::Json(200, json!({ "items": [] })),
            line if line.contains("/namespaces/over/") || line == "GET /api/v1/persistentvolumes" => {
                MockResponse::Json(200, json!({ "items": [] }))
            }
            other => panic!("unexpected request {other}"),
        });
        (Api::new(client), requests)
    }

    #[tokio::test(start_paused = true)]
    async fn only_expired_namespaces_are_removed() {
        let (api, requests) = cluster();
        let report = sweep(&api, Duration::ZERO, true, teardown::DEFAULT_TIMEOUT).await;
        assert_eq!(report.done, ["run run-of-over: would remove the namespace over"]);
        assert!(requests.lock().unwrap().iter().all(|request| request.method == "GET"));
        let older = sweep(&api, Duration::from_secs(3600), false, teardown::DEFAULT_TIMEOUT).await;
        assert_eq!(older, GcReport::default());
        let report = sweep(&api, Duration::ZERO, false, teardown::DEFAULT_TIMEOUT).await;
        assert_eq!(
            (report.done, report.left),
            (vec!["run run-of-over: removed the namespace over".to_owned()], vec![])
        );
    }

    #[tokio::test(start_paused = true)]
    async fn namespace_renewed_after_listing_is_kept() {
        // The renewal is detected either by the second read or by the deletion's precondition.
        for late in [false, true] {
            let mut reads = 0;
            let (client, requests) = server(move |request| match request.route().as_str() {
                "GET /api/v1/namespaces" => {
                    MockResponse::Json(200, json!({ "items": [namespace("over", moment(-60))] }))
                }
                "GET /api/v1/namespaces/over" => {
                    reads += 1;
                    let expires = if late && reads == 1 { -60 } else { 86_400 };
                    MockResponse::Json(200, namespace("over", moment(expires)))
                }
                "DELETE /api/v1/namespaces/over" => status(409, "Conflict", "the object has been modified"),
                "GET /api/v1/namespaces/trialnet-system" => status(404, "NotFound", ""),
                "GET /api/v1/nodes" => MockResponse::Json(200, json!({ "items": [] })),
                other => panic!("unexpected request {other}"),
            });
            let done = sweep(&Api::new(client), Duration::ZERO, false, teardown::DEFAULT_TIMEOUT).await;
            assert_eq!(done, GcReport::default());
            let deletions = requests
                .lock()
                .unwrap()
                .iter()
                .filter(|request| request.method == "DELETE")
                .count();
            assert_eq!(deletions, usize::from(late));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn runs_are_listed_with_their_pods() {
        let (api, _) = cluster();
        let runs = list(&api).await.unwrap();
        let names: Vec<_> = runs.iter().map(|run| run.namespace.as_str()).collect();
        assert_eq!(names, ["alive", "over", "silent"]);
        let alive = &runs[0];
        assert_eq!((alive.pods, alive.running, alive.owner.as_str()), (2, 1, "me@here 7"));
        assert_eq!((alive.run.as_str(), alive.scenario.as_str()), ("run-of-alive", "s"));
        let expired: Vec<_> = runs
            .iter()
            .map(|run| run.expired(SystemTime::now(), Duration::ZERO))
            .collect();
        assert_eq!(expired, [false, true, false]);
    }

    #[test]
    fn time_until_truncates_to_seconds() {
        let now = SystemTime::now();
        assert_eq!(
            time_until(now + Duration::from_millis(90_400), now),
            (Ms(90_000), false)
        );
        assert_eq!(time_until(now - Duration::from_millis(5400), now), (Ms(5000), true));
    }

    #[tokio::test(start_paused = true)]
    async fn missing_explicit_kubeconfig_is_an_error() {
        let missing = Flags {
            kubeconfig: Some("/no/such/file".into()),
            ..Flags::default()
        };
        assert!(connect(&missing, Duration::from_secs(1)).await.is_err());
    }
}
