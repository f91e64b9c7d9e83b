//! The RBAC permissions that trialnet needs, and the check for them.
//!
//! The lists here are checked before a run and by `trialnet doctor`, and `trialnet rbac` prints them as roles
//! ([`roles`]). Add an entry for each new kind of API call.
//!
//! A run that creates its namespace has few cluster-wide permissions. It gets the others by binding a ClusterRole, the
//! *run role*, in that namespace. A cluster-wide permission to patch Secrets would reveal them, and no admission policy
//! could prevent that, because the API server applies a patch before admission and quotes the result in its errors.

pub mod roles;

use std::collections::BTreeSet;
use std::time::Duration;

use backon::{ConstantBuilder, Retryable as _};
use futures::{StreamExt, TryStreamExt};
use itertools::Itertools as _;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::authorization::v1::{SelfSubjectAccessReview, SelfSubjectRulesReview};
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule, RoleBinding};
use serde_json::{Value, json};
use trialnet_model::error::{InfraCode, InfraError};

use super::{Api, Cause, Failure, Manifest};
use crate::objects::node_agents::{self, SYSTEM};

/// The RBAC verbs that trialnet needs on one Kubernetes resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The resource as kubectl writes it, such as `pods`, `pods/log` or `daemonsets.apps`.
    pub resource: &'static str,
    /// The RBAC verbs that trialnet needs on the resource, such as `get` and `list`.
    pub verbs: &'static [&'static str],
    /// The one object that the permission is limited to; `None`: all objects.
    pub name: Option<&'static str>,
    /// Where the permission must be granted, and whether it is optional.
    pub scope: Scope,
    /// The feature that alone needs the permission; `None` if every run does.
    pub feature: Option<Feature>,
    /// Why trialnet needs the permission; shown to the user if it is missing.
    pub purpose: &'static str,
}

/// Where an RBAC permission must be granted, and whether a run can do without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A run fails without the permission for the whole cluster.
    Cluster,
    /// A run fails without the permission in its namespace.
    Namespace,
    /// The resource is cluster-scoped, and a run works without the permission but skips some checks.
    Optional,
}

trialnet_model::keywords! {
    /// A feature whose permissions only the scenarios that use it need.
    pub enum Feature {
        /// The run's NetworkPolicy, unless `isolation` is "none".
        NetworkPolicy = "network-policy",
        /// The run's PodDisruptionBudget, unless `disruption_budget` is false.
        DisruptionBudget = "disruption-budget",
        /// PersistentVolumeClaims, unless `persistence` is "ephemeral" or "memory".
        Volumes = "volumes",
        /// Faults that evict pods.
        Eviction = "eviction",
        /// Faults that delete attached pods.
        PodDeletion = "pod-deletion",
    }
}

impl Feature {
    /// Returns all features.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().map(|(feature, _)| *feature)
    }
}

/// Creates a permission that is needed in the run's namespace. `resource` is written as for kubectl: `pods/log`.
const fn allow(resource: &'static str, verbs: &'static [&'static str], purpose: &'static str) -> Permission {
    Permission {
        resource,
        verbs,
        name: None,
        scope: Scope::Namespace,
        feature: None,
        purpose,
    }
}

impl Permission {
    const fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    const fn named(mut self, name: &'static str) -> Self {
        self.name = Some(name);
        self
    }

    const fn only_for(mut self, feature: Feature) -> Self {
        self.feature = Some(feature);
        self
    }

    fn is_needed_by(&self, features: &BTreeSet<Feature>) -> bool {
        self.feature.is_none_or(|feature| features.contains(&feature))
    }

    /// Returns the resource without its API group, and the group, which is empty for the core group.
    fn resource_and_group(&self) -> (&'static str, &'static str) {
        self.resource.split_once('.').unwrap_or((self.resource, ""))
    }
}

/// The RBAC verbs for server-side apply, which needs `create` too because it creates missing objects.
const APPLY: &[&str] = &["create", "patch"];
const APPLY_AND_READ: &[&str] = &["create", "patch", "get", "list"];
const WATCH: &[&str] = &["list", "watch"];
const CONNECT: &[&str] = &["get", "create"];
const MANAGE: &[&str] = &["get", "list", "create", "patch", "delete"];

const LEASE: Permission = allow("jobs.batch", MANAGE, "the lease, whose expiry removes a killed run");
const EVICTION: Permission = allow("pods/eviction", &["create"], "eviction faults").only_for(Feature::Eviction);
const EVERYTHING: Permission = allow("*.*", &["*"], "any run").scope(Scope::Cluster);
const DELETE_NAMESPACE: Permission = allow("namespaces", &["delete"], "removing the run's namespace");

/// The permissions for a network's objects in any namespace. Kubernetes' `admin` role includes them.
const NETWORK: &[Permission] = &[
    LEASE,
    allow(
        "networkpolicies.networking.k8s.io",
        &["create", "patch", "list"],
        "isolating the nodes",
    )
    .only_for(Feature::NetworkPolicy),
    allow("poddisruptionbudgets.policy", APPLY, "keeping a quorum available").only_for(Feature::DisruptionBudget),
    allow("services", APPLY_AND_READ, "a DNS name per node; diagnostics"),
    allow("configmaps", APPLY_AND_READ, "node files; diagnostics"),
    allow("secrets", APPLY, "node keys"),
    allow("statefulsets.apps", APPLY_AND_READ, "one per node"),
    allow(
        "persistentvolumeclaims",
        &["list"],
        "diagnostics; checking the teardown",
    ),
    allow(
        "persistentvolumeclaims",
        &["get", "create", "patch"],
        "volumes that a job populates",
    )
    .only_for(Feature::Volumes),
    allow(
        "pods",
        &["get", "list", "watch", "create", "patch", "delete"],
        "watching pods, pod deletion faults, jobs",
    ),
    allow("pods/log", &["get"], "collecting logs"),
    allow("pods/portforward", CONNECT, "connecting to nodes, supervisors and jobs"),
    EVICTION,
    allow("events", WATCH, "diagnosing pods that do not start"),
];

/// The permissions to create, renew and delete a namespace. RBAC lets a RoleBinding grant them for its own namespace.
const OWN_NAMESPACE: &[Permission] = &[
    allow("namespaces", &["get", "list", "create"], "one per run").scope(Scope::Cluster),
    allow("namespaces", &["patch"], "renewing the run's namespace"),
    DELETE_NAMESPACE,
    allow(
        "ipaddresses.networking.k8s.io",
        &["get"],
        "removing the namespace of a killed run",
    )
    .scope(Scope::Optional),
];

/// The permissions that a network needs in addition if it has the namespace to itself.
const WHOLE_NAMESPACE: &[Permission] = &[
    allow("resourcequotas", APPLY_AND_READ, "namespace limits; diagnostics"),
    allow("limitranges", APPLY, "default limits for containers"),
    allow("pods", &["deletecollection"], "a fast teardown"),
    allow("persistentvolumeclaims", &["deletecollection"], "a fast teardown").only_for(Feature::Volumes),
    allow("nodes", &["list"], "checking cluster capacity").scope(Scope::Optional),
    allow("persistentvolumes", &["list"], "checking that the volumes are deleted")
        .scope(Scope::Optional)
        .only_for(Feature::Volumes),
    allow("storageclasses.storage.k8s.io", &["list"], "checking the storage class")
        .scope(Scope::Optional)
        .only_for(Feature::Volumes),
];

/// The permissions for attaching to an existing network.
const ATTACH: &[Permission] = &[
    allow("pods", &["get", "list", "watch"], "discovering and watching pods"),
    allow("pods", &["delete"], "pod deletion faults").only_for(Feature::PodDeletion),
    allow("pods/log", &["get"], "collecting logs"),
    allow("pods/portforward", CONNECT, "node RPC"),
    allow("services", &["list"], "the addresses under which pods see each other"),
    EVICTION,
    allow("events", WATCH, "diagnosing pods that do not start"),
];

/// The permissions to connect to node agents, in their namespace. An agent serves only a client that has a key.
const CONNECT_TO_AGENTS: &[Permission] = &[
    allow("daemonsets.apps", &["get"], "finding the node agents").named(node_agents::NAME),
    allow("pods", &["get", "list", "watch"], "watching the node agents"),
    allow("pods/portforward", CONNECT, "connecting to the node agents"),
    allow("events", WATCH, "diagnosing node agents that do not start"),
];

/// The permissions to deploy node agents, which amount to root access on the cluster nodes. No printed role has them.
const DEPLOY_AGENTS: &[Permission] = &[
    allow("daemonsets.apps", &["create", "patch", "delete"], "the node agents"),
    allow("secrets", &["create"], "the node agents' key"),
];

const KUBE_NODES: &[Permission] = &[
    allow("nodes", &["get", "list", "patch"], "cluster node faults").scope(Scope::Cluster),
    allow("pods", &["list"], "sparing the cluster nodes of other runs").scope(Scope::Cluster),
];

const CONCURRENCY: usize = 16;
/// The suffix of the name of the run role.
const RUN_ROLE_SUFFIX: &str = "-run";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// How long to wait until a new RoleBinding takes effect.
const BINDING_RETRIES: ConstantBuilder = ConstantBuilder::new()
    .with_delay(Duration::from_millis(50))
    .with_max_times(100);

/// An RBAC verb on a resource that trialnet needs, but that the kubeconfig's user is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingPermission {
    /// The permission that lists the denied verb, with its resource and purpose.
    pub permission: Permission,
    /// The RBAC verb that the credentials are not allowed, such as `create`.
    pub verb: &'static str,
}

impl MissingPermission {
    fn is_namespaced(&self) -> bool {
        self.permission.scope == Scope::Namespace
    }

    fn is_granted_by(&self, rule: &PolicyRule) -> bool {
        let (resource, group) = self.permission.resource_and_group();
        covers(&rule.verbs, self.verb)
            && covers(rule.resources.as_deref().unwrap_or_default(), resource)
            && covers(rule.api_groups.as_deref().unwrap_or_default(), group)
            && rule.resource_names.as_ref().is_none_or(Vec::is_empty)
    }
}

/// Returns whether a list of an RBAC rule has `item` or the wildcard.
fn covers(list: &[String], item: &str) -> bool {
    list.iter().any(|own| own == item || own == "*")
}

impl std::fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let target = [self.verb, self.permission.resource]
            .into_iter()
            .chain(self.permission.name);
        write!(f, "{} ({})", target.format(" "), self.permission.purpose)
    }
}

/// An activity of a run that needs its own set of RBAC permissions. The field is the namespace of the activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity<'a> {
    /// Creating a namespace, and deploying a network in it.
    Run(&'a str),
    /// Deploying a network in a namespace that trialnet does not create.
    SharedNamespace(&'a str),
    /// Attaching to existing pods.
    Attach(&'a str),
    /// Creating an empty namespace, which owns the node agents and marks the cluster nodes of a run that has no other.
    EmptyNamespace(&'a str),
    /// Connecting to the node agents that an administrator has installed.
    InstalledAgents,
    /// Deploying node agents for this run.
    OwnAgents(&'a str),
    /// Cordoning, draining, stopping or pausing cluster nodes.
    KubeNodes,
}

impl<'a> Activity<'a> {
    /// Returns the permissions of this activity for a scenario that uses `features`.
    #[must_use]
    pub fn permissions(self, features: &BTreeSet<Feature>) -> Vec<Permission> {
        let lists: &[&[Permission]] = match self {
            Self::Run(_) => &[OWN_NAMESPACE, NETWORK, WHOLE_NAMESPACE],
            Self::SharedNamespace(_) => &[NETWORK],
            Self::Attach(_) => &[ATTACH],
            Self::EmptyNamespace(_) => &[OWN_NAMESPACE],
            Self::InstalledAgents => &[CONNECT_TO_AGENTS],
            Self::OwnAgents(_) => &[DEPLOY_AGENTS, CONNECT_TO_AGENTS],
            Self::KubeNodes => &[KUBE_NODES],
        };
        let all = lists.iter().copied().flatten().copied();
        all.filter(|permission| permission.is_needed_by(features)).collect()
    }

    /// Returns this activity, and those of a run that `has_faults` on cluster nodes. `own` is the run's own namespace.
    #[must_use]
    pub fn with_kube_nodes(self, has_faults: bool, own: &'a str) -> Vec<Self> {
        match self {
            _ if !has_faults => vec![self],
            Self::SharedNamespace(_) => vec![self, Self::KubeNodes, Self::EmptyNamespace(own)],
            _ => vec![self, Self::KubeNodes],
        }
    }

    const fn namespace(self) -> Option<&'a str> {
        match self {
            Self::Run(namespace)
            | Self::SharedNamespace(namespace)
            | Self::Attach(namespace)
            | Self::EmptyNamespace(namespace)
            | Self::OwnAgents(namespace) => Some(namespace),
            Self::InstalledAgents => Some(SYSTEM),
            Self::KubeNodes => None,
        }
    }

    /// Returns the flags with which `trialnet rbac` prints the permissions.
    fn rbac_flags(self) -> String {
        match self {
            Self::Run(_) => String::new(),
            Self::SharedNamespace(namespace) => format!(" --namespace {namespace}"),
            Self::Attach(namespace) => format!(" --attach {namespace}"),
            Self::InstalledAgents | Self::OwnAgents(_) => " --node-agent".to_owned(),
            Self::EmptyNamespace(_) | Self::KubeNodes => " --nodes".to_owned(),
        }
    }
}

/// Returns the permissions for `activity` that the credentials lack, including optional ones. The namespace need not
/// exist.
///
/// # Errors
/// If the API server does not respond, or rejects the credentials.
pub async fn find_missing(
    api: &Api,
    activity: Activity<'_>,
    features: &BTreeSet<Feature>,
) -> Result<Vec<MissingPermission>, InfraError> {
    let mut reviews = Vec::new();
    for permission in activity.permissions(features) {
        for &verb in permission.verbs {
            reviews.push(async move {
                let is_allowed = is_allowed(api, permission, verb, activity.namespace()).await?;
                Ok::<_, Failure>((!is_allowed).then_some(MissingPermission { permission, verb }))
            });
        }
    }
    let reviews = futures::stream::iter(reviews).buffered(CONCURRENCY);
    let reviewed: Vec<_> = reviews.try_collect().await?;
    let mut missing = reviewed.into_iter().flatten().collect_vec();
    // A run gets the permissions of the run role once it has created its namespace.
    if let Activity::Run(namespace) | Activity::EmptyNamespace(namespace) = activity
        && missing.iter().any(MissingPermission::is_namespaced)
        && let Some(name) = find_run_role(api, namespace).await?
        && let Some(role) = api.get_if_allowed::<ClusterRole>(None, &name).await?
    {
        let rules = role.rules.unwrap_or_default();
        missing.retain(|missing| !missing.is_namespaced() || !rules.iter().any(|rule| missing.is_granted_by(rule)));
    }
    Ok(missing)
}

/// Checks that the credentials have all permissions for `activity` that are not optional.
///
/// # Errors
/// `infra/cluster-forbidden`, naming each missing verb and resource; otherwise see [`find_missing`].
pub async fn require(api: &Api, activity: Activity<'_>, features: &BTreeSet<Feature>) -> Result<(), InfraError> {
    reject_missing(activity, &find_missing(api, activity, features).await?)
}

/// Returns whether the credentials may use every verb on every resource of the cluster.
pub(crate) async fn is_cluster_admin(api: &Api) -> Result<bool, Failure> {
    is_allowed(api, EVERYTHING, "*", None).await
}

/// Fails unless all `missing` permissions for `activity` are optional.
///
/// # Errors
/// `infra/cluster-forbidden`, naming each missing verb and resource.
pub fn reject_missing(activity: Activity<'_>, missing: &[MissingPermission]) -> Result<(), InfraError> {
    let missing = missing
        .iter()
        .filter(|missing| missing.permission.scope != Scope::Optional)
        .collect_vec();
    if missing.is_empty() {
        return Ok(());
    }
    let mut help = format!("`trialnet rbac{}` prints a sufficient role", activity.rbac_flags());
    let cannot_create_namespaces = missing
        .iter()
        .any(|missing| missing.permission.resource == "namespaces" && missing.verb == "create");
    if matches!(activity, Activity::Run(_)) && cannot_create_namespaces {
        let error = InfraError::new(InfraCode::ClusterForbidden, "the credentials cannot create namespaces");
        return Err(error.with_help(format!("use an existing one with --namespace, or {help}")));
    }
    let settings: Option<Vec<_>> = missing
        .iter()
        .map(|missing| setting_that_omits(missing.permission.feature?))
        .collect();
    if let Some(settings) = settings {
        help = format!("set {}, or {help}", settings.into_iter().unique().join(" and "));
    }
    // Reports shorten long errors. One entry per resource leaves room for the help.
    let by_resource = missing.chunk_by(|one, other| one.permission.resource == other.permission.resource);
    let mut entries = by_resource.map(|missing| {
        let Permission { resource, name, .. } = missing[0].permission;
        let verbs = missing.iter().map(|missing| missing.verb).join(", ");
        [verbs.as_str(), resource].into_iter().chain(name).join(" ")
    });
    let place = match activity.namespace() {
        Some(name) => format!(" for the namespace {name}"),
        None => String::new(),
    };
    let message = format!("the credentials are missing permissions{place}: {}", entries.join("; "));
    Err(InfraError::new(InfraCode::ClusterForbidden, message).with_help(help))
}

/// Returns the setting with which a scenario does without a feature; `None` if a step uses the feature.
const fn setting_that_omits(feature: Feature) -> Option<&'static str> {
    match feature {
        Feature::NetworkPolicy => Some("`backend.kubernetes.isolation = \"none\"`"),
        Feature::DisruptionBudget => Some("`backend.kubernetes.disruption_budget = false`"),
        Feature::Volumes => Some("`network.persistence = \"ephemeral\"`"),
        Feature::Eviction | Feature::PodDeletion => None,
    }
}

async fn is_allowed(api: &Api, permission: Permission, verb: &str, namespace: Option<&str>) -> Result<bool, Failure> {
    Ok(api.create(&review(permission, verb, namespace)).await?["status"]["allowed"] == true)
}

fn review(permission: Permission, verb: &str, namespace: Option<&str>) -> Manifest {
    let (path, group) = permission.resource_and_group();
    let (resource, subresource) = path.split_once('/').unzip();
    let namespace = match permission.scope {
        Scope::Namespace => namespace,
        Scope::Cluster | Scope::Optional => None,
    };
    Manifest::new::<SelfSubjectAccessReview>(json!({ "metadata": {}, "spec": { "resourceAttributes": {
        "group": group,
        "resource": resource.unwrap_or(path),
        "subresource": subresource,
        "verb": verb,
        "name": permission.name,
        "namespace": namespace,
    } } }))
}

/// Returns the name of the run role that the credentials may bind in `namespace`, if there is one.
async fn find_run_role(api: &Api, namespace: &str) -> Result<Option<String>, Failure> {
    let review = Manifest::new::<SelfSubjectRulesReview>(json!({ "metadata": {}, "spec": { "namespace": namespace } }));
    let reviewed = api.create(&review).await?;
    for rule in reviewed["status"]["resourceRules"].as_array().into_iter().flatten() {
        if !rule["verbs"]
            .as_array()
            .is_some_and(|verbs| verbs.contains(&json!("bind")))
        {
            continue;
        }
        let names = rule["resourceNames"].as_array().into_iter().flatten();
        let mut names = names.filter_map(Value::as_str);
        if let Some(name) = names.find(|name| name.ends_with(RUN_ROLE_SUFFIX)) {
            return Ok(Some(name.to_owned()));
        }
    }
    Ok(None)
}

async fn controls_namespace(api: &Api, namespace: &str) -> Result<bool, Failure> {
    is_allowed(api, DELETE_NAMESPACE, "delete", Some(namespace)).await
}

/// Gives the credentials the run role in a namespace that a run has created, and waits until it is in effect. Does
/// nothing if they control the namespace already, or have no such role. The binding gets the namespace's `labels`.
/// Returns whether they control the namespace afterwards.
pub(crate) async fn bind_run_role(api: &Api, namespace: &str, labels: &Value) -> Result<bool, Failure> {
    if controls_namespace(api, namespace).await? {
        return Ok(true);
    }
    let Some(role) = find_run_role(api, namespace).await? else {
        return Ok(false);
    };
    let identity = api
        .create(&Manifest::new::<SelfSubjectReview>(json!({ "metadata": {} })))
        .await?;
    let binding = Manifest::new::<RoleBinding>(json!({
        "metadata": { "generateName": format!("{role}-"), "namespace": namespace, "labels": labels },
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": role },
        "subjects": [{ "apiGroup": RBAC_GROUP, "kind": "User", "name": identity["status"]["userInfo"]["username"] }],
    }));
    match api.create(&binding).await {
        // Another process of the run has deleted the namespace.
        Err(failure) if matches!(failure.cause, Cause::NamespaceGone | Cause::Missing) => return Ok(false),
        created => created?,
    };
    let is_in_effect = || async {
        match controls_namespace(api, namespace).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(()),
        }
    };
    Ok(is_in_effect.retry(BINDING_RETRIES).await.is_ok())
}

#[cfg(test)]
mod tests;
