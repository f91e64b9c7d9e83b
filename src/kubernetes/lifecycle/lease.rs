//! Creates and renews a run's lease, with which Kubernetes removes the run when no trialnet process is left.
//!
//! The lease is a Job without pods. The reaper keeps extending its deadline. Once that passes, the Job fails, its TTL
//! deletes it, and the garbage collector deletes the objects that it owns.
//!
//! A Job cannot own a namespace, which is cluster-scoped. It owns a Service instead. Kubernetes 1.33 and later has a
//! cluster-scoped IPAddress object for as long as the Service exists, and that object owns the namespace.
//!
//! A pod that cleans up would instead need credentials and a TLS client, and would fail whenever pods cannot run.

use std::time::SystemTime;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::IPAddress;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use trialnet_host::env;
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};

use crate::api::{Api, Cause, Failure, access, is_terminating};
use crate::objects::lease::DEFAULT_EXPIRY;
use crate::objects::{self, EXPIRES, LEASE, Options, RUN, RunScope, expires_in};

/// Why a cluster may not remove all of an abandoned run by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CleanupGap {
    #[error(
        "an admission controller changed `spec.{0}` of the Job {LEASE}, so a killed run may be removed late or never"
    )]
    JobChanged(&'static str),
    #[error(
        "the namespace of a killed run will remain until `trialnet gc`; removing it needs Kubernetes 1.33 and the \
         permission to get ipaddresses"
    )]
    NoIpAddress,
}

impl CleanupGap {
    /// Logs the gap. One that every run has on an older cluster is no warning; `trialnet doctor` reports it.
    pub(crate) fn log(self) {
        match self {
            Self::JobChanged(_) => tracing::warn!("{self}"),
            Self::NoIpAddress => tracing::debug!("{self}"),
        }
    }
}

/// Returns how long a lease outlives its last renewal: [`DEFAULT_EXPIRY`], unless an environment variable overrides it.
pub(crate) fn expiry() -> Result<Ms, InfraError> {
    let configured = env::expiry().context(
        InfraCode::SupervisorSetup,
        "an environment variable sets an invalid expiry time for the run's namespace",
    )?;
    Ok(configured.unwrap_or(DEFAULT_EXPIRY))
}

/// Creates the lease and, unless the run's namespace is shared, that namespace. Sets [`Options::lease_uid`].
pub(crate) async fn create(api: &Api, options: &mut Options, expiry: Ms) -> Result<Option<CleanupGap>, Failure> {
    options.expires = Some(expires_in(expiry));
    if !options.scope.is_shared() {
        create_namespace(api, options).await?;
    }
    let job = objects::lease::job(options, expiry);
    let created = api.claim(&job).await?;
    options.lease_uid = created["metadata"]["uid"].as_str().map(str::to_owned);
    let gap = find_mutation(&job.value["spec"], &created["spec"]);
    if options.scope.is_shared() {
        return Ok(gap);
    }
    let namespace_gap = bind_namespace(api, options).await?;
    Ok(gap.or(namespace_gap))
}

/// Creates the run's own namespace, and gives the credentials their permissions in it.
pub(crate) async fn create_namespace(api: &Api, options: &Options) -> Result<(), Failure> {
    let namespace = objects::namespace(options);
    api.claim(&namespace).await?;
    let labels = &namespace.value["metadata"]["labels"];
    // Without the role, the next request fails, and its error names the permission.
    Box::pin(access::bind_run_role(api, namespace.name(), labels))
        .await
        .map(drop)
}

/// Compares the spec of the lease's Job as it was `sent` and as it was `admitted`.
fn find_mutation(sent: &Value, admitted: &Value) -> Option<CleanupGap> {
    for field in ["activeDeadlineSeconds", "ttlSecondsAfterFinished"] {
        if sent[field] != admitted[field] {
            return Some(CleanupGap::JobChanged(field));
        }
    }
    (admitted["suspend"] == true).then_some(CleanupGap::JobChanged("suspend"))
}

/// Makes Kubernetes delete the run's own namespace together with the lease. Both must exist.
pub(crate) async fn bind_namespace(api: &Api, options: &Options) -> Result<Option<CleanupGap>, Failure> {
    let service = api.apply_one(&objects::lease::service(options)).await?;
    let ip = service["spec"]["clusterIP"].as_str().unwrap_or_default();
    let Some(address) = api.get_if_allowed::<IPAddress>(None, ip).await? else {
        return Ok(Some(CleanupGap::NoIpAddress));
    };
    let patch = json!({ "metadata": { "ownerReferences": [address.owner_ref(&())] } });
    api.merge::<Namespace>(None, &options.own_namespace(), &patch).await?;
    Ok(None)
}

/// Makes the lease of `run` expire `expiry` from now. Returns whether the lease exists.
pub(super) async fn renew(api: &Api, run: &str, scope: &RunScope, expiry: Ms) -> Result<bool, Failure> {
    let namespace = Some(scope.namespace.as_str());
    let name = scope.name(LEASE);
    let found = api.get::<Job>(namespace, &name).await?;
    let Some(job) = found.filter(|job| is_live_in(job, run)) else {
        return Ok(false);
    };
    let expires = expires_in(expiry);
    let Some(deadline) = extend_deadline(&job, &expires) else {
        return Ok(true);
    };
    let patch = json!({
        "metadata": { "uid": job.uid(), "annotations": { EXPIRES: expires } },
        "spec": { "activeDeadlineSeconds": deadline },
    });
    api.merge::<Job>(namespace, &name, &patch).await
}

/// Returns the Job's `activeDeadlineSeconds` for the new time at which it `expires`; `None` if that is not later.
///
/// The deadline grows by as much as the annotation does, so the clocks of the host and the cluster need not agree.
fn extend_deadline(job: &Job, expires: &str) -> Option<i64> {
    let expires = humantime::parse_rfc3339(expires).ok()?;
    let added = expires.duration_since(read_expiry(job)?).ok()?;
    let deadline = job.spec.as_ref()?.active_deadline_seconds?;
    deadline.checked_add_unsigned(added.as_secs())
}

/// Keeps `trialnet gc` from deleting the namespace of `run` for `expiry`. Returns whether the namespace exists.
pub(super) async fn renew_namespace(api: &Api, run: &str, namespace: &str, expiry: Ms) -> Result<bool, Failure> {
    let found = api.get::<Namespace>(None, namespace).await?;
    let Some(own) = found.filter(|found| is_live_in(found, run)) else {
        return Ok(false);
    };
    let patch = json!({ "metadata": { "uid": own.uid(), "annotations": { EXPIRES: expires_in(expiry) } } });
    api.merge::<Namespace>(None, namespace, &patch).await
}

/// Returns whether an object belongs to `run` and is not being deleted.
fn is_live_in(object: &impl Resource, run: &str) -> bool {
    object.labels().get(RUN).is_some_and(|own| own == run) && !is_terminating(object)
}

/// Returns the time in an object's [`EXPIRES`] annotation; `None` if the annotation is missing or invalid.
pub(super) fn read_expiry(object: &impl Resource) -> Option<SystemTime> {
    humantime::parse_rfc3339(object.annotations().get(EXPIRES)?).ok()
}

/// Lists the leases of the runs that share `namespace`. With `None`, lists those in all shared namespaces, if the
/// credentials allow that.
pub(crate) async fn list_shared(api: &Api, namespace: Option<&str>) -> Result<Vec<(Job, RunScope)>, Failure> {
    let jobs = match api.list::<Job>(namespace, objects::ANY_RUN).await {
        Err(failure) if failure.cause == Cause::Forbidden && namespace.is_none() => Vec::new(),
        listed => listed?,
    };
    let leases = jobs.into_iter().filter_map(|job| {
        let scope = RunScope::shared(&job.namespace()?, job.labels().get(RUN)?);
        (job.name_any() == scope.name(LEASE)).then_some((job, scope))
    });
    Ok(leases.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::{MockResponse, server, status};

    #[test]
    fn the_deadline_grows_with_the_expiry_and_never_shrinks() {
        let job = json!({
            "metadata": { "annotations": { EXPIRES: "2026-01-01T00:02:00Z" } },
            "spec": { "activeDeadlineSeconds": 120, "template": {} },
        });
        let job = serde_json::from_value(job).unwrap();
        assert_eq!(extend_deadline(&job, "2026-01-01T00:02:30Z"), Some(150));
        assert_eq!(extend_deadline(&job, "2026-01-01T00:01:00Z"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_will_not_remove_the_run_is_reported() {
        for (ttl, has_address, expected) in [
            (0, true, None),
            (0, false, Some(CleanupGap::NoIpAddress)),
            (3600, true, Some(CleanupGap::JobChanged("ttlSecondsAfterFinished"))),
        ] {
            let (client, requests) = server(move |request| {
                let spec = json!({ "activeDeadlineSeconds": 9, "ttlSecondsAfterFinished": ttl, "clusterIP": "ip" });
                match request.method.as_str() {
                    "GET" if has_address => {
                        MockResponse::Json(200, json!({ "metadata": { "name": "ip", "uid": "a" } }))
                    }
                    "GET" => status(404, "NotFound", ""),
                    _ if request.path.contains("reviews") => {
                        MockResponse::Json(201, json!({ "status": { "allowed": true } }))
                    }
                    _ => MockResponse::Json(200, json!({ "metadata": { "uid": "job" }, "spec": spec })),
                }
            });
            let mut options = objects::tests::options(&[]);
            assert_eq!(create(&Api::new(client), &mut options, Ms::secs(9)).await, Ok(expected));
            let requests = requests.lock().unwrap();
            let owners = requests
                .iter()
                .filter_map(|request| request.body["metadata"]["ownerReferences"][0]["uid"].as_str());
            assert_eq!(
                owners.into_iter().collect::<Vec<_>>(),
                ["job", "a"][..=usize::from(has_address)]
            );
        }
    }
}
