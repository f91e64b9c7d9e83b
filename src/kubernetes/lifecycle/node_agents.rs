//! Finds or deploys the node agents ([`trialnet_agent::node_agent`]), which inject packet and disk faults into pods. In
//! attached pods they also pause and kill processes and run probes.
//!
//! A run uses the agents that an administrator has installed, if they serve its namespace. Otherwise it deploys agents
//! of its own, with its own image and key, on the cluster nodes that host its pods (`placement`). The run's namespace
//! owns these, so Kubernetes deletes them even if trialnet is killed.

pub(crate) mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::Resource as _;
use kube::api::DeleteParams;
use serde_json::json;
use trialnet_model::error::{InfraCode, InfraError};

use super::teardown;
use crate::api::access::roles::{self, Subject};
use crate::api::access::{self, Activity};
use crate::api::{Api, Cause, Failure, is_terminating};
use crate::objects::lease::DEFAULT_EXPIRY;
pub use crate::objects::node_agents::{AGENTS, INSTALLED, KEY, NAME, SYSTEM, own_namespace};
use crate::objects::{EXPIRES, Manifest, Options, RUN, expires_in, node_agents, patch};

/// The node agents that a run uses, and its key for them.
#[derive(Clone)]
pub struct Agents {
    /// The namespace of the agents' pods.
    pub(crate) namespace: String,
    /// The value of their label [`AGENTS`].
    pub(crate) owner: String,
    /// The namespace that `key` belongs to.
    pub(crate) served: String,
    pub(crate) key: Vec<u8>,
}

impl Agents {
    pub(crate) fn is_installed(&self) -> bool {
        self.owner == INSTALLED
    }

    /// Returns the name of the agents' DaemonSet.
    pub(crate) fn name(&self) -> String {
        if self.is_installed() {
            NAME.to_owned()
        } else {
            node_agents::own_name(&self.owner)
        }
    }

    /// Returns the label selector of the agents' pods.
    pub(crate) fn selector(&self) -> String {
        format!("{AGENTS}={}", self.owner)
    }
}

/// Where a run gets its node agents.
#[derive(Clone)]
pub enum Source {
    /// An administrator has installed them.
    Installed(Agents),
    /// The run deploys its own in this namespace: [`SYSTEM`] if that exists, and otherwise a new one.
    Own(String),
}

/// Builds the objects with which an administrator installs the node agents, with new random keys. The agents serve the
/// `namespaces`, whose service accounts may connect to them, and the namespaces that runs create.
#[must_use]
pub fn installation(options: &Options, namespaces: &[String]) -> Vec<Manifest> {
    let served = namespaces.iter().map(String::as_str).chain([SYSTEM]);
    let keys: BTreeMap<_, _> = served.map(|namespace| (namespace, generate_key())).collect();
    let mut objects = node_agents::installation(options, &keys);
    let accounts = namespaces
        .iter()
        .map(|namespace| format!("system:serviceaccounts:{namespace}"));
    objects.extend(roles::connect_to_agents(
        &accounts.map(Subject::Group).collect::<Vec<_>>(),
    ));
    objects
}

fn generate_key() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// Decides which node agents a run uses, and checks the permissions for that. `existing` is the namespace of the run's
/// pods, unless the run creates it.
///
/// # Errors
/// `infra/cluster-forbidden` if the run can neither use installed agents nor deploy its own; any API failure.
pub async fn choose(api: &Api, run: &str, existing: Option<&str>) -> Result<Source, InfraError> {
    let served = existing.unwrap_or(SYSTEM);
    let (set, key) = tokio::join!(
        api.get::<DaemonSet>(Some(SYSTEM), NAME),
        api.get::<Secret>(Some(served), NAME)
    );
    let key = key.map(|secret| secret?.data?.remove(KEY));
    let obstacle = match (set, key) {
        (Err(failure), _) | (_, Err(failure)) if failure.cause != Cause::Forbidden => return Err(failure.into()),
        (Ok(Some(_)), Ok(Some(key))) => {
            access::require(api, Activity::InstalledAgents, &BTreeSet::new()).await?;
            return Ok(Source::Installed(Agents {
                namespace: SYSTEM.to_owned(),
                owner: INSTALLED.to_owned(),
                served: served.to_owned(),
                key: key.0,
            }));
        }
        (Ok(None), _) => "none is installed".to_owned(),
        (_, Ok(None)) => format!("none is installed for the namespace {served}"),
        (_, Err(_)) => format!("the credentials cannot read the Secret {NAME} in {served}"),
        (Err(_), _) => format!("the credentials cannot connect to the one in {SYSTEM}"),
    };
    let system = api.get_if_allowed::<Namespace>(None, SYSTEM).await?;
    let namespace = match system {
        Some(system) if !is_terminating(&system) => SYSTEM.to_owned(),
        _ => own_namespace(run),
    };
    for activity in [Activity::OwnAgents(&namespace), Activity::EmptyNamespace(&namespace)] {
        let missing = access::find_missing(api, activity, &BTreeSet::new()).await?;
        if access::reject_missing(activity, &missing).is_err() {
            let flag = existing
                .map(|namespace| format!(" --namespace {namespace}"))
                .unwrap_or_default();
            let message = format!("the scenario needs the node agent, but {obstacle}, and the run may not deploy one");
            let help = format!(
                "an administrator installs it with `trialnet render --agents --image IMAGE{flag}`, and grants access \
                 with `trialnet rbac --node-agent`"
            );
            return Err(InfraError::new(InfraCode::ClusterForbidden, message).with_help(help));
        }
    }
    Ok(Source::Own(namespace))
}

/// Deploys a run's own agents in `namespace`, for the pods of the namespace `served`. The run's namespace must exist.
pub(crate) async fn deploy(api: &Api, options: &Options, namespace: &str, served: &str) -> Result<Agents, InfraError> {
    let owner = api.get::<Namespace>(None, &options.own_namespace()).await?;
    let owner = owner.and_then(|owner| owner.owner_ref(&()));
    let owner = owner.ok_or_else(|| crate::api::deletions::namespace_deleted(&options.own_namespace()))?;
    let key = generate_key();
    for mut object in own_objects(options, namespace, (served, &key)) {
        object.value["metadata"]["ownerReferences"] = json!([owner]);
        api.claim(&object).await?;
    }
    Ok(Agents {
        namespace: namespace.to_owned(),
        owner: options.run.clone(),
        served: served.to_owned(),
        key: key.into_bytes(),
    })
}

/// Builds the objects of a run's own agents, starting with their `namespace` unless that is the administrator's.
fn own_objects(options: &Options, namespace: &str, key: (&str, &str)) -> Vec<Manifest> {
    let mut objects = Vec::new();
    if namespace != SYSTEM {
        objects.push(node_agents::namespace(options, namespace, &options.run));
    }
    objects.extend(node_agents::for_run(options, namespace, key));
    objects
}

/// Submits the objects and the pod of a run's own agents in `namespace` as a dry run. Creates that namespace for the
/// time of the check, unless it exists.
///
/// # Errors
/// The first rejection, or another failure of the API server.
pub async fn check_admission(api: &Api, options: &Options, namespace: &str) -> Result<(), InfraError> {
    let mut objects = own_objects(options, namespace, (SYSTEM, "none"));
    objects.extend(objects.last().and_then(Manifest::to_pod));
    let check = async {
        for mut object in objects {
            if object.kind() == "Namespace" {
                // With these, `trialnet gc` removes it if this process is killed.
                let expiry =
                    json!({ "labels": { RUN: options.run }, "annotations": { EXPIRES: expires_in(DEFAULT_EXPIRY) } });
                patch::merge(&mut object.value["metadata"], &expiry);
                api.create(&object).await?;
            } else {
                api.dry_run(&object).await?;
            }
        }
        Ok::<_, Failure>(())
    };
    let result = Box::pin(check).await;
    begin_removal(api, &options.run).await?;
    Ok(result?)
}

/// Deletes a run's own agents, if it has any, without waiting. Returns whether they have a namespace of their own.
pub(super) async fn begin_removal(api: &Api, run: &str) -> Result<bool, Failure> {
    let name = node_agents::own_name(run);
    // Credentials that may not do this cannot have deployed agents.
    if let Err(failure) = api
        .delete::<DaemonSet>(Some(SYSTEM), &name, &DeleteParams::background())
        .await
        && failure.cause != Cause::Forbidden
    {
        return Err(failure);
    }
    let namespace = own_namespace(run);
    let exists = api.get_if_allowed::<Namespace>(None, &namespace).await?.is_some();
    if exists {
        Box::pin(teardown::begin(api, &namespace)).await?;
    }
    Ok(exists)
}

/// Deletes a run's own agents, and waits up to `timeout` for their namespace to disappear. Returns a description of
/// each resource that remains.
pub(super) async fn remove(api: &Api, run: &str, timeout: Duration) -> Vec<String> {
    match begin_removal(api, run).await {
        Ok(true) => teardown::remove(api, &own_namespace(run), timeout).await,
        Ok(false) => Vec::new(),
        Err(failure) => vec![format!("could not remove the node agents: {failure}")],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock::{MockResponse, server, status};

    /// Chooses the agents for a run in the namespace `team`, on a cluster where the paths in `existing` exist.
    async fn choose_with(existing: &'static [&str], is_admin: bool) -> Result<String, InfraError> {
        let (client, _) = server(move |request| match request.method.as_str() {
            "POST" => {
                let resource = &request.body["spec"]["resourceAttributes"]["resource"];
                MockResponse::Json(
                    201,
                    json!({ "status": { "allowed": is_admin || resource != "secrets" } }),
                )
            }
            _ if existing.iter().any(|path| request.route().ends_with(path)) => {
                MockResponse::Json(200, json!({ "data": { KEY: "a2V5" } }))
            }
            _ => status(404, "NotFound", ""),
        });
        Ok(match choose(&Api::new(client), "cafe", Some("team")).await? {
            Source::Installed(agents) => format!("installed for {}", agents.served),
            Source::Own(namespace) => namespace,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_run_prefers_installed_agents_and_then_the_administrators_namespace() {
        const SET: &str = "daemonsets/trialnet-agent";
        let installed = &[SET, "team/secrets/trialnet-agent"];
        assert_eq!(choose_with(installed, false).await.unwrap(), "installed for team");
        assert_eq!(choose_with(&[SYSTEM], true).await.unwrap(), SYSTEM);
        assert_eq!(choose_with(&[], true).await.unwrap(), "trialnet-cafe-agent");
        let error = choose_with(&[SET], false).await.unwrap_err().to_string();
        assert!(
            error.contains("none is installed for the namespace team") && error.contains("--agents"),
            "{error}"
        );
    }
}
