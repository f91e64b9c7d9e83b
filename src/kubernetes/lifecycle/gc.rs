//! Lists and deletes the namespaces and clusters of abandoned runs.
//!
//! A namespace is abandoned once the expiry time in its annotation has passed; during a run, the reaper process keeps
//! postponing that time. A run in this host's run registry is also abandoned once its trialnet and reaper processes are
//! both gone. Namespaces without trialnet's labels and clusters without trialnet's naming scheme are never touched. The
//! clocks of hosts that share a cluster must agree within a minute.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures::stream::{self, StreamExt};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::{Resource, ResourceExt};
use trialnet_host::registry;
use trialnet_host::registry::{ClusterLocation, GcReport, RunEntry, RunLiveness};
use trialnet_model::error::InfraError;
use trialnet_model::{Kubernetes, Ms};

use super::lease::{self, read_expiry};
use super::{cleanup, kube_nodes, report, teardown};
use crate::api::{Api, Failure, is_terminating};
use crate::objects::{ANY_RUN, OWNER, RUN, SCENARIO};
use crate::provider::{self, Flags};

/// How many namespaces are deleted concurrently.
const CONCURRENCY: usize = 8;

/// A run's namespace in a cluster, as `trialnet ps` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRun {
    /// The name of the run's namespace.
    pub namespace: String,
    /// The run ID, from the namespace's label.
    pub run: String,
    /// The name of the scenario that the run executes.
    pub scenario: String,
    /// The run's owner, as `user@host pid`.
    pub owner: String,
    /// When the namespace was created.
    pub created: Option<SystemTime>,
    /// When the namespace expires; `None`: it has no expiry, and [`sweep`] never deletes it.
    pub expires: Option<SystemTime>,
    /// Whether the namespace is being deleted.
    pub terminating: bool,
    /// The number of pods in the run's namespace.
    pub pods: usize,
    /// How many of the run's pods are in the phase `Running`.
    pub running: usize,
}

impl ClusterRun {
    /// Builds the entry for a run's own namespace or its lease. `pods` may include those of other runs.
    fn of(object: &impl Resource, pods: &[Pod]) -> Self {
        let namespace = object.namespace().unwrap_or_else(|| object.name_any());
        let pods = pods.iter().filter(|pod| match object.namespace() {
            Some(_) => pod.labels().get(RUN) == object.labels().get(RUN),
            None => pod.metadata.namespace == object.meta().name,
        });
        let phases = pods.clone().filter_map(|pod| pod.status.as_ref()?.phase.as_deref());
        Self {
            namespace,
            run: object.labels().get(RUN).cloned().unwrap_or_default(),
            scenario: object.labels().get(SCENARIO).cloned().unwrap_or_default(),
            owner: object.annotations().get(OWNER).cloned().unwrap_or_default(),
            created: object.creation_timestamp().map(|time| SystemTime::from(time.0)),
            expires: read_expiry(object),
            terminating: is_terminating(object),
            pods: pods.count(),
            running: phases.filter(|phase| *phase == "Running").count(),
        }
    }
}

fn has_expired(expires: SystemTime, now: SystemTime, older_than: Duration) -> bool {
    now.duration_since(expires).is_ok_and(|since| since >= older_than)
}

/// Returns whether a namespace or lease expired at least `older_than` ago.
pub(crate) fn is_expired(object: &impl Resource, older_than: Duration) -> bool {
    read_expiry(object).is_some_and(|expires| has_expired(expires, SystemTime::now(), older_than))
}

/// Lists the namespaces of all runs in a cluster, sorted by name.
///
/// # Errors
/// If the namespaces cannot be listed.
pub async fn list(api: &Api) -> Result<Vec<ClusterRun>, Failure> {
    let (namespaces, pods) = tokio::join!(api.list::<Namespace>(None, ANY_RUN), api.list(None, ANY_RUN));
    // Without permission to list pods cluster-wide, the namespaces are still shown.
    let pods = pods.unwrap_or_default();
    let mut found: Vec<_> = namespaces?.iter().map(|run| ClusterRun::of(run, &pods)).collect();
    found.sort_by(|a, b| a.namespace.cmp(&b.namespace));
    Ok(found)
}

/// Lists the runs that share `namespace` or, with `None`, any namespace.
///
/// # Errors
/// If their leases cannot be listed.
pub async fn list_shared(api: &Api, namespace: Option<&str>) -> Result<Vec<ClusterRun>, Failure> {
    let leases = lease::list_shared(api, namespace).await?;
    let pods = api.list(namespace, ANY_RUN).await.unwrap_or_default();
    Ok(leases.iter().map(|(job, _)| ClusterRun::of(job, &pods)).collect())
}

/// Removes the runs in a shared `namespace` (`None`: any) that expired at least `older_than` ago. Kubernetes does that
/// by itself, unless an admission controller has changed the lease.
pub async fn sweep_shared(api: &Api, namespace: Option<&str>, older_than: Duration, dry_run: bool) -> GcReport {
    let leases = match lease::list_shared(api, namespace).await {
        Ok(leases) => leases,
        Err(failure) => return report(String::new(), vec![failure.to_string()]),
    };
    let mut swept = GcReport::default();
    for (job, scope) in leases.iter().filter(|(job, _)| is_expired(job, older_than)) {
        let ClusterRun { run, namespace, .. } = ClusterRun::of(job, &[]);
        if dry_run {
            let would = format!("would remove its objects in {namespace}");
            swept.extend(run_report(&run, &would, &[]));
            continue;
        }
        let left = teardown::remove_from_shared(api, scope, teardown::DEFAULT_TIMEOUT).await;
        swept.extend(run_report(&run, &format!("removed its objects in {namespace}"), &left));
    }
    swept
}

/// Deletes the run namespaces that expired at least `older_than` ago, each within `timeout`. For runs whose namespace
/// is gone, also restores their cluster nodes.
pub async fn sweep(api: &Api, older_than: Duration, dry_run: bool, timeout: Duration) -> GcReport {
    let mut expired = match api.list::<Namespace>(None, ANY_RUN).await {
        Ok(namespaces) => namespaces,
        Err(failure) => return report(String::new(), vec![failure.to_string()]),
    };
    expired.retain(|namespace| is_expired(namespace, older_than));
    let work = stream::iter(expired).map(|run| Box::pin(sweep_one(api, run, older_than, dry_run, timeout)));
    let reports: Vec<_> = work.buffer_unordered(CONCURRENCY).collect().await;
    let mut swept = GcReport::default();
    let mut removed = Vec::new();
    for (namespace, report) in reports.into_iter().flatten() {
        removed.push(namespace);
        swept.extend(report);
    }
    swept.extend(kube_nodes::sweep(api, &removed, dry_run).await);
    swept
}

/// Deletes an expired namespace, and returns its name and a report; `None` if it was renewed or deleted meanwhile.
async fn sweep_one(
    api: &Api,
    found: Namespace,
    older_than: Duration,
    dry_run: bool,
    timeout: Duration,
) -> Option<(String, GcReport)> {
    let ClusterRun { namespace, run, .. } = ClusterRun::of(&found, &[]);
    if dry_run {
        let would = format!("would remove the namespace {namespace}");
        return Some((namespace, run_report(&run, &would, &[])));
    }
    let leftovers = loop {
        let current = match api.get::<Namespace>(None, &namespace).await {
            // A namespace with the same name but another UID belongs to a different run.
            Ok(now) => now.filter(|now| now.uid() == found.uid() && is_expired(now, older_than))?,
            Err(failure) => break vec![failure.to_string()],
        };
        if let Some(leftovers) = teardown::remove_if_unchanged(api, &current, timeout).await {
            break leftovers;
        }
    };
    let done = format!("removed the namespace {namespace}");
    Some((namespace, run_report(&run, &done, &leftovers)))
}

/// Builds a `trialnet gc` report for one run: the `leftovers` that remain, or the success message `done` if none do.
fn run_report(run: &str, done: &str, leftovers: &[String]) -> GcReport {
    let left = leftovers.iter().map(|what| format!("run {run}: {what}"));
    report(format!("run {run}: {done}"), left.collect())
}

/// Removes the cluster resources of each run in this host's run registry whose trialnet and reaper processes are gone.
///
/// If `older_than` is nonzero, skips runs that expired more recently. Remote clusters need `--allow-remote`.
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
            Some(name) if cluster.is_guest => format!("the registry entry of a network in the cluster {name}"),
            Some(name) => format!("the cluster {name}"),
            None => match &cluster.shared_namespace {
                Some(shared) => format!("its part of the namespace {shared} in the context {}", cluster.context),
                None => format!("the namespace {} in the context {}", cluster.namespace, cluster.context),
            },
        };
        let allowed = flags.allow_remote && flags.context.as_ref() == Some(&cluster.context);
        let remote = if cluster.created.is_some() || allowed {
            None
        } else {
            provider::remote_reason(cluster)
        };
        let queryable = remote.is_none().then_some(cluster);
        if !older_than.is_zero() && !Box::pin(is_old(&entry, queryable, older_than)).await {
            continue;
        }
        if dry_run {
            swept.extend(run_report(run, &format!("would remove {what}"), &[]));
            continue;
        }
        let forget = format!("if the cluster no longer exists, run `trialnet gc --forget {run}`");
        let leftovers = if let Some(reason) = remote {
            let command = format!("trialnet gc --context {} --allow-remote", cluster.context);
            vec![format!(
                "{what} is not in a verified local cluster: {reason}; `{command}` removes it; {forget}"
            )]
        } else if let Err(reason) = Box::pin(check_reachable(cluster)).await {
            vec![format!("the cluster of {what} does not respond: {reason}; {forget}")]
        } else {
            cleanup::clean_up(state_dir, run, cluster, timeout).await
        };
        swept.extend(run_report(run, &format!("removed {what}"), &leftovers));
    }
    swept
}

/// Returns whether an abandoned run expired at least `older_than` ago. If `cluster` is `None` or the run's namespace
/// cannot be read, the time is measured from the run's start instead.
async fn is_old(entry: &RunEntry, cluster: Option<&ClusterLocation>, older_than: Duration) -> bool {
    let expires = async {
        let cluster = cluster?;
        let api = cleanup::connect(cluster)
            .await
            .ok()?
            .with_timeout(provider::API_SERVER_TIMEOUT);
        read_expiry(&api.get::<Namespace>(None, &cluster.namespace).await.ok()??)
    };
    let began = SystemTime::UNIX_EPOCH + Duration::from_millis(entry.started_at);
    has_expired(expires.await.unwrap_or(began), SystemTime::now(), older_than)
}

/// Checks that a cluster's API server responds. Skips a cluster made by `--create`, whose deletion needs no API server.
async fn check_reachable(cluster: &ClusterLocation) -> Result<(), InfraError> {
    if cluster.created.is_none() {
        let api = cleanup::connect(cluster).await?;
        provider::server_version(api.client(), provider::API_SERVER_TIMEOUT).await?;
    }
    Ok(())
}

/// The reason why [`forget`] cannot remove a run from this host's run registry.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant is described by its message")]
pub enum ForgetError {
    #[error("unknown run {0}; `trialnet ps` lists the runs")]
    Unknown(String),
    #[error("run {0} is still running; stop its process {1} first")]
    Running(String, u32),
    #[error("run {0} is a local run; `trialnet gc` removes its leftovers")]
    Local(String),
}

/// Removes an abandoned run from this host's registry, without touching its cluster resources.
///
/// # Errors
/// If the run is unknown, is still running, or is a local run.
pub fn forget(state_dir: &Path, run: &str) -> Result<(), ForgetError> {
    let entry = registry::list_runs_in(state_dir)
        .into_iter()
        .find(|entry| entry.run == run)
        .ok_or_else(|| ForgetError::Unknown(run.to_owned()))?;
    if entry.liveness() != RunLiveness::LeftOver {
        return Err(ForgetError::Running(entry.run, entry.owner.pid));
    }
    if entry.cluster.is_none() {
        return Err(ForgetError::Local(entry.run));
    }
    registry::remove_cluster_run(state_dir, run);
    Ok(())
}

/// Deletes the kind clusters that trialnet created and whose run expired at least `older_than` ago.
pub async fn sweep_clusters(state_dir: &Path, older_than: Duration, dry_run: bool) -> GcReport {
    let mut swept = GcReport::default();
    for (name, created) in provider::list_created().await {
        // Check right before deleting, because earlier deletions may have taken minutes. Clusters of registered runs
        // are left to `sweep_registered`.
        let runs = registry::list_runs_in(state_dir);
        let mut clusters = runs.iter().filter_map(|entry| entry.cluster.as_ref());
        if clusters.any(|cluster| cluster.created.as_ref() == Some(&name)) {
            continue;
        }
        let is_abandoned = provider::is_abandoned(&name, created, ANY_RUN, |namespace: &Namespace| {
            read_expiry(namespace).is_none() || is_expired(namespace, older_than)
        });
        if !Box::pin(is_abandoned).await {
            continue;
        }
        if dry_run {
            swept.done.push(format!("would remove the kind cluster {name}"));
            continue;
        }
        match Box::pin(provider::delete_created(&name)).await {
            Ok(()) => swept.done.push(format!("removed the kind cluster {name}")),
            Err(error) => swept
                .left
                .push(format!("could not remove the kind cluster {name}: {error}")),
        }
    }
    swept
}

/// Connects to the cluster that `flags` select. If they select none, tries the current context, and returns `None`
/// unless that is a local cluster that responds within `timeout`.
///
/// # Errors
/// If a named context, cluster or kubeconfig does not exist or does not respond.
pub async fn connect(flags: &Flags, timeout: Duration) -> Result<Option<Api>, InfraError> {
    let named =
        flags.context.is_some() || flags.kubeconfig.is_some() || flags.cluster.is_some() || flags.namespace.is_some();
    let connect = async {
        let cluster = provider::choose_async(&Kubernetes::default(), flags).await?;
        let client = cluster.client().await?;
        // Cleanup works on any version of Kubernetes.
        provider::server_version(&client, timeout).await?;
        Ok::<_, InfraError>(Api::new(client).in_context(cluster.context))
    };
    match Box::pin(connect).await {
        // A CI job with local runs may itself be in a pod.
        Ok(api) => Ok((named || api.context() != Some(provider::IN_CLUSTER)).then_some(api)),
        Err(error) if named => Err(error),
        Err(error) => {
            tracing::debug!("no cluster: {error}");
            Ok(None)
        }
    }
}

/// Returns the time between `now` and `moment` in whole seconds, and whether `moment` is in the past.
#[must_use]
pub fn time_until(moment: SystemTime, now: SystemTime) -> (Ms, bool) {
    let (span, is_past) = match moment.duration_since(now) {
        Ok(ahead) => (ahead, false),
        Err(error) => (error.duration(), true),
    };
    (Ms::from(Duration::from_secs(span.as_secs())), is_past)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mock::{MockResponse, server, status};
    use crate::objects::{EXPIRES, MANAGED_BY, MANAGER};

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
            "GET /api/v1/namespaces/over" => status(404, "NotFound", ""),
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
            .map(|run| run.expires.is_some_and(|expires| expires <= SystemTime::now()))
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
