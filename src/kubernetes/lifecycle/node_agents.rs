//! Deploys the node agents ([`trialnet_agent::node_agent`]), which inject packet faults into pods. In
//! attached pods they also pause and kill processes and run probes. The first run that needs the agents creates them,
//! all runs share them, and the last one deletes them.
//!
//! The agents are a DaemonSet in their own namespace, with a Secret from which each run derives its token. Runs
//! register in annotations of that namespace. The last run deletes it with a resource version precondition, so a run
//! that has just registered keeps its agents. The agents run only on cluster nodes that host pods of registered runs
//! (`placement`).

pub(crate) mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backon::Retryable as _;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::{Resource as _, ResourceExt};
use serde_json::json;
use tokio::time::Instant;
use trialnet_agent::registry::GcReport;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};

use super::teardown;
use crate::api::{Api, Cause, Failure, is_terminating};
pub use crate::objects::node_agents::{AGENTS, NAME, SYSTEM, objects};
use crate::objects::node_agents::{KEY, daemon_set, namespace, pull_secrets, secret};
use crate::objects::{ANY_RUN, Options};

/// The key prefix of the annotations that register runs with the node agents: `<prefix><run ID>: <run's namespace>`.
pub const REGISTERED: &str = "run.trialnet.dev/";

/// Timeout for a run to register with the node agents, including any wait for earlier agents to be deleted.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to register a run with the node agents.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the runs that use the node agents, as a map from run ID to the run's namespace. They are read from the
/// annotations of `system`, the node agents' namespace.
pub(super) fn registered(system: &Namespace) -> BTreeMap<String, String> {
    let annotations = system.annotations().iter();
    annotations
        .filter_map(|(key, value)| Some((key.strip_prefix(REGISTERED)?.to_owned(), value.clone())))
        .collect()
}

fn is_ours(system: &Namespace) -> bool {
    teardown::is_ours(system) && system.labels().contains_key(AGENTS)
}

/// Returns the node agents' namespace, if it exists and trialnet created it.
async fn own_namespace(api: &Api) -> Result<Option<Namespace>, Failure> {
    // Credentials that may not read the namespace cannot have used the node agents.
    Ok(api.get_if_allowed::<Namespace>(None, SYSTEM).await?.filter(is_ours))
}

/// The reason why an attempt to register a run with the node agents did not succeed.
#[derive(Debug, thiserror::Error)]
enum NotRegistered {
    /// The node agents' namespace is not ready yet; the text describes its state.
    #[error("{0}")]
    Pending(&'static str),
    #[error(transparent)]
    Api(#[from] Failure),
}

impl NotRegistered {
    /// Returns whether another attempt to register may succeed, as after a race with another run that creates or
    /// deletes the node agents.
    const fn is_transient(&self) -> bool {
        match self {
            Self::Pending(_) => true,
            Self::Api(failure) => matches!(failure.cause, Cause::NamespaceGone | Cause::Missing | Cause::Conflict),
        }
    }
}

/// Registers a run as a user of the node agents, and deploys them if needed. The run's namespace must exist. Returns
/// the key that authenticates requests to the node agents.
pub(crate) async fn register(api: &Api, options: &Options) -> Result<Vec<u8>, InfraError> {
    let deadline = Instant::now() + REGISTER_TIMEOUT;
    let registered = (|| Box::pin(try_register(api, options)))
        .retry(std::iter::repeat(RETRY_DELAY))
        .when(|error| error.is_transient() && Instant::now() + RETRY_DELAY < deadline);
    registered.await.map_err(|error| match (error.is_transient(), error) {
        (false, NotRegistered::Api(failure)) => failure.into(),
        (_, error) => {
            let message = format!(
                "the node agents' namespace {SYSTEM} was not ready within {}",
                Ms::from(REGISTER_TIMEOUT)
            );
            InfraError::new(InfraCode::AgentTimeout, message).caused_by(error)
        }
    })
}

async fn try_register(api: &Api, options: &Options) -> Result<Vec<u8>, NotRegistered> {
    let pending = |state| Err(NotRegistered::Pending(state));
    // The runs' namespaces own that of the agents, so Kubernetes deletes it even if the last run is killed.
    let own = api.get::<Namespace>(None, &options.own_namespace()).await?;
    let mut owners = Vec::from_iter(own.and_then(|own| own.owner_ref(&())));
    let system = match api.get::<Namespace>(None, SYSTEM).await? {
        None => {
            // Create rather than apply, since another run may create it first.
            let mut system = namespace(options);
            system.value["metadata"]["ownerReferences"] = json!(owners);
            api.create(&system).await?;
            return pending("it was just created");
        }
        Some(system) if !is_ours(&system) => return pending("it exists without trialnet's labels"),
        Some(system) if is_terminating(&system) => return pending("it is still terminating after earlier runs"),
        Some(system) => system,
    };
    owners.retain(|owner| !system.owner_references().contains(owner));
    owners.extend_from_slice(system.owner_references());
    let annotations = json!({ format!("{REGISTERED}{}", options.run): options.own_namespace() });
    let patch = json!({ "metadata": {
        "resourceVersion": system.resource_version(),
        "annotations": annotations,
        "ownerReferences": owners,
    } });
    api.merge::<Namespace>(None, SYSTEM, &patch).await?;
    // No run deletes the namespace from here on, but one may just have done so.
    match own_namespace(api).await? {
        Some(system) if !is_terminating(&system) && registered(&system).contains_key(&options.run) => {}
        _ => return pending("it was deleted concurrently"),
    }
    let Some(known) = api.get::<Secret>(Some(SYSTEM), NAME).await? else {
        // If another run creates the Secret first, its key is used.
        api.create(&secret(&hex::encode(rand::random::<[u8; 32]>()), options))
            .await?;
        return pending("its Secret was just created");
    };
    let Some(key) = known.data.unwrap_or_default().remove(KEY) else {
        return pending("its Secret has no key");
    };
    if api.get::<DaemonSet>(Some(SYSTEM), NAME).await?.is_none() {
        for secret in pull_secrets(options) {
            api.apply_one(&secret).await?;
        }
        // Applying it would reset the placement of a run that was faster.
        api.create(&daemon_set(options)).await?;
    }
    Ok(key.0)
}

/// Fetches the runs that are registered with the node agents: each run's namespace, by run ID.
pub(crate) async fn registered_runs(api: &Api) -> Result<BTreeMap<String, String>, Failure> {
    Ok(own_namespace(api).await?.as_ref().map(registered).unwrap_or_default())
}

/// Deregisters a run from the shared node agents. If no other run uses them, deletes them and waits up to `timeout` for
/// their namespace to disappear. Returns a description of each resource that remains.
pub(super) async fn deregister(api: &Api, run: &str, timeout: Duration) -> Vec<String> {
    let deregistered = async {
        if registered_runs(api).await?.contains_key(run) {
            let patch = json!({ "metadata": { "annotations": { format!("{REGISTERED}{run}"): null } } });
            api.merge::<Namespace>(None, SYSTEM, &patch).await?;
            // `gc` may lack the permission. Another run's next update then removes the agents that this one needed.
            if let Err(failure) = placement::update(api, None).await {
                tracing::debug!("cannot update the node affinity of the node agents: {failure}");
            }
        }
        // An unregistered run may still have created the namespace. A run that is about to register finds it deleted
        // and creates a new one.
        remove_unused(api, timeout).await
    };
    (Box::pin(deregistered).await)
        .unwrap_or_else(|failure| vec![format!("could not remove the node agents in {SYSTEM}: {failure}")])
}

/// Deletes the node agents' namespace if no run is registered. Returns a description of each resource that remains.
async fn remove_unused(api: &Api, timeout: Duration) -> Result<Vec<String>, Failure> {
    let is_unused = |system: &Namespace| is_terminating(system) || registered(system).is_empty();
    // The namespace changes if another run registers, or also deletes it.
    while let Some(system) = own_namespace(api).await?.filter(is_unused) {
        if let Some(left) = teardown::remove_if_unchanged(api, &system, timeout).await {
            return Ok(left);
        }
    }
    Ok(Vec::new())
}

/// Returns the node agents' namespace and the IDs of the registered runs whose own namespaces no longer exist. `None`
/// if the node agents are not deployed.
pub(super) async fn stale_runs(api: &Api) -> Result<Option<(Namespace, Vec<String>)>, Failure> {
    let Some(system) = own_namespace(api).await? else {
        return Ok(None);
    };
    let existing = api.list::<Namespace>(None, ANY_RUN).await?;
    let existing: BTreeSet<String> = existing.iter().map(ResourceExt::name_any).collect();
    let mut runs = registered(&system);
    runs.retain(|_, namespace| !existing.contains(namespace));
    Ok(Some((system, runs.into_keys().collect())))
}

/// Deregisters the runs whose namespaces are gone from the shared node agents, and deletes the agents if no run is
/// left.
pub(super) async fn sweep(api: &Api, dry_run: bool, timeout: Duration) -> GcReport {
    let mut swept = GcReport::default();
    let failed = |failure| vec![format!("could not check for node agents: {failure}")];
    let (total, stale) = match stale_runs(api).await {
        Ok(Some((system, stale))) => (registered(&system).len(), stale),
        Ok(None) => return swept,
        Err(failure) => return super::report(String::new(), failed(failure)),
    };
    let unused = format!("the unused node agents (namespace {SYSTEM})");
    if dry_run {
        let would = |run| format!("run {run}: would deregister it from the node agents");
        swept.done.extend(stale.iter().map(would));
        swept
            .done
            .extend((stale.len() == total).then(|| format!("would remove {unused}")));
        return swept;
    }
    for run in stale {
        let left = deregister(api, &run, timeout).await;
        swept.extend(super::report(
            format!("run {run}: deregistered it from the node agents"),
            left,
        ));
    }
    if total == 0 {
        let left = remove_unused(api, timeout).await.unwrap_or_else(failed);
        swept.extend(super::report(format!("removed {unused}"), left));
    }
    swept
}

#[cfg(test)]
mod tests;
