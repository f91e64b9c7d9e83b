//! The RBAC permissions that trialnet needs, and the check for them.
//!
//! [`RUN_PERMISSIONS`] is the single list: it is checked before a run, `trialnet doctor` shows what is missing, and
//! `trialnet rbac` prints it as a role. Add an entry for each new kind of API call.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use itertools::Itertools as _;
use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use kube::Client;
use serde_json::{Value, json};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{Plan, PullSecret};

use super::{Api, Failure, Manifest};
use crate::objects::node_agents::{self, SYSTEM};
use crate::objects::{MANAGED_BY, MANAGER};

/// The RBAC verbs that trialnet needs on one Kubernetes resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The resource as kubectl writes it, such as `pods`, `pods/log` or `daemonsets.apps`.
    pub resource: &'static str,
    /// The RBAC verbs that trialnet needs on the resource, such as `get` and `list`.
    pub verbs: &'static [&'static str],
    /// The one object that the permission is limited to; `None`: all objects.
    pub name: Option<&'static str>,
    /// Whether the resource is cluster-scoped or namespaced, and whether the permission is optional.
    pub scope: Scope,
    /// Why trialnet needs the permission; shown to the user if it is missing.
    pub purpose: &'static str,
}

/// Where an RBAC permission must be granted, and whether a run can do without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The resource is cluster-scoped, and a run fails without the permission.
    Cluster,
    /// The resource is namespaced, and a run fails without the permission in its namespace.
    Run,
    /// Like [`Self::Run`], but a run in a shared namespace does not need the permission.
    OwnNamespace,
    /// The resource is cluster-scoped, and a run works without the permission but skips some checks.
    Optional,
}

/// Creates a permission that is needed in the run's namespace. `resource` is written as for kubectl: `pods/log`.
const fn allow(resource: &'static str, verbs: &'static [&'static str], purpose: &'static str) -> Permission {
    Permission {
        resource,
        verbs,
        name: None,
        scope: Scope::Run,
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

const NAMESPACES: Permission =
    allow("namespaces", MANAGE, "one per run: created, renewed and deleted").scope(Scope::Cluster);
const LEASE: Permission = allow("jobs.batch", MANAGE, "the lease, whose expiry removes a killed run");
const IP_ADDRESSES: Permission = allow(
    "ipaddresses.networking.k8s.io",
    &["get"],
    "removing the namespace of a killed run",
)
.scope(Scope::Optional);

/// The part of [`RUN_PERMISSIONS`] that a run in a shared namespace needs. Kubernetes' `admin` role includes it.
static SHARED_NAMESPACE: LazyLock<Vec<Permission>> = LazyLock::new(|| {
    let all = RUN_PERMISSIONS.iter().copied();
    all.filter(|permission| permission.scope == Scope::Run).collect()
});

/// The permissions of a run that creates its own namespace.
pub const RUN_PERMISSIONS: &[Permission] = &[
    NAMESPACES,
    allow("resourcequotas", APPLY_AND_READ, "namespace limits; diagnostics").scope(Scope::OwnNamespace),
    allow("limitranges", APPLY, "default limits for containers").scope(Scope::OwnNamespace),
    LEASE,
    allow("networkpolicies.networking.k8s.io", APPLY, "isolating the nodes"),
    allow("poddisruptionbudgets.policy", APPLY, "keeping a quorum available"),
    allow("services", APPLY_AND_READ, "a DNS name per node; diagnostics"),
    allow("configmaps", APPLY_AND_READ, "node files; diagnostics"),
    allow("secrets", APPLY, "node keys"),
    allow("statefulsets.apps", APPLY_AND_READ, "one per node"),
    allow(
        "persistentvolumeclaims",
        APPLY_AND_READ,
        "node volumes, created directly when a job populates them",
    ),
    allow(
        "pods",
        &["get", "list", "watch", "create", "patch", "delete"],
        "watching pods, pod deletion faults, jobs",
    ),
    allow("pods", &["deletecollection"], "a fast teardown").scope(Scope::OwnNamespace),
    allow("persistentvolumeclaims", &["deletecollection"], "a fast teardown").scope(Scope::OwnNamespace),
    allow("pods/log", &["get"], "collecting logs"),
    allow("pods/portforward", CONNECT, "connecting to nodes, supervisors and jobs"),
    allow("pods/eviction", &["create"], "eviction faults"),
    allow("events", WATCH, "diagnosing pods that do not start"),
    IP_ADDRESSES,
    allow("nodes", &["list"], "checking cluster capacity").scope(Scope::Optional),
    allow("persistentvolumes", &["list", "patch"], "deleting retained volumes").scope(Scope::Optional),
    allow("storageclasses.storage.k8s.io", &["list"], "checking the storage class").scope(Scope::Optional),
];

/// The permissions for attaching to an existing network: reading and deleting its pods.
pub const ATTACH: &[Permission] = &[
    allow(
        "pods",
        &["get", "list", "watch", "delete"],
        "discovering and watching pods, pod deletion faults",
    ),
    allow("pods/log", &["get"], "collecting logs"),
    allow("pods/portforward", CONNECT, "node RPC"),
    allow("pods/eviction", &["create"], "eviction faults"),
    allow("events", WATCH, "diagnosing pods that do not start"),
];

/// Additional permissions in the node agents' namespace, for plans with packet faults. Creating a privileged DaemonSet
/// amounts to root access on the cluster nodes.
pub const NODE_AGENTS: &[Permission] = &[
    allow("secrets", &["get"], "the node agents' key").named(node_agents::NAME),
    allow("daemonsets.apps", &["get", "patch"], "the node agents").named(node_agents::NAME),
    allow("daemonsets.apps", &["create"], "deploying the node agents"),
];

/// The cluster-wide permissions with which a run on attached pods or in a shared namespace creates a namespace of its
/// own, and uses the node agents.
pub const CLUSTER_WIDE: &[Permission] = &[
    NAMESPACES,
    LEASE,
    IP_ADDRESSES,
    allow("secrets", APPLY, "the node agents' key"),
    allow("pods", WATCH, "watching the node agents"),
    allow("pods/portforward", CONNECT, "connecting to the node agents"),
    allow("events", WATCH, "diagnosing node agents that do not start"),
    allow("services", APPLY_AND_READ, "the lease; finding the nodes' Service IPs"),
];

/// The additional RBAC permissions for runs with faults on cluster nodes: to read, label and cordon Node objects.
pub const KUBE_NODES: &[Permission] =
    &[allow("nodes", &["get", "list", "patch"], "cluster node faults").scope(Scope::Cluster)];

/// The RBAC permission to read the Secrets named in the scenario's `pull_secrets`. It needs no separate check, because
/// a run reads these Secrets before it starts any pod.
const PULL_SECRETS: Permission = allow("secrets", &["get"], "copying registry credentials");

/// Timeout for each `SelfSubjectAccessReview`, which checks one permission.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);
const CONCURRENCY: usize = 16;

/// An RBAC verb on a resource that trialnet needs, but that the kubeconfig's user is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPermission {
    /// The permission that lists the denied verb, with its resource and purpose.
    pub permission: Permission,
    /// The RBAC verb that the credentials are not allowed, such as `create`.
    pub verb: &'static str,
    /// The API server's reason for denying the verb; often empty.
    pub reason: String,
}

impl std::fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Permission {
            resource,
            name,
            purpose,
            ..
        } = self.permission;
        let target = [self.verb, resource].into_iter().chain(name).join(" ");
        match self.reason.as_str() {
            "" => write!(f, "{target} ({purpose})"),
            reason => write!(f, "{target} ({purpose}): {reason}"),
        }
    }
}

/// Returns the RBAC permissions that a plan needs, as (namespace, permissions) pairs; `None` means all namespaces.
/// `shared` is the namespace that the run shares, if any.
#[must_use]
pub fn required_permissions<'a>(
    plan: &'a Plan,
    shared: Option<&'a str>,
) -> Vec<(Option<&'a str>, &'static [Permission])> {
    let attached = plan.network.attach.as_ref().map(|attach| attach.namespace.as_str());
    let mut permissions = vec![basic_permissions(attached, shared)];
    if plan.agent_requirements().any() {
        permissions.push((Some(SYSTEM), NODE_AGENTS));
    }
    if !plan.dedicated_nodes().is_empty() || plan.has_cluster_outage() {
        permissions.push((None, KUBE_NODES));
    }
    if permissions.len() > 1 && attached.or(shared).is_some() {
        permissions.push((None, CLUSTER_WIDE));
    }
    permissions
}

/// Returns the permissions of a run without privileged faults, and the namespace in which it needs them.
fn basic_permissions<'a>(
    attached: Option<&'a str>,
    shared: Option<&'a str>,
) -> (Option<&'a str>, &'static [Permission]) {
    match (attached, shared) {
        (Some(_), _) => (attached, ATTACH),
        (None, Some(_)) => (shared, &SHARED_NAMESPACE),
        (None, None) => (None, RUN_PERMISSIONS),
    }
}

/// Returns the `permissions` that the credentials lack in `namespace` (`None`: all namespaces), which need not exist.
///
/// # Errors
/// If the API server does not respond, or rejects the credentials.
pub async fn check_for(
    client: &Client,
    namespace: Option<&str>,
    permissions: &[Permission],
) -> Result<Vec<MissingPermission>, InfraError> {
    // Each review has its own timeout, so that the reviews do not share one deadline.
    let api = &Api::new(client.clone()).with_timeout(REVIEW_TIMEOUT);
    let mut reviews = Vec::new();
    for &permission in permissions {
        for &verb in permission.verbs {
            reviews.push(async move {
                let status = &api.create(&review(permission, verb, namespace)).await?["status"];
                let reason = status["reason"].as_str().unwrap_or_default().to_owned();
                Ok::<_, Failure>((status["allowed"] != true).then_some(MissingPermission {
                    permission,
                    verb,
                    reason,
                }))
            });
        }
    }
    let missing: Vec<_> = futures::stream::iter(reviews)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(missing.into_iter().flatten().collect())
}

/// An activity of a run that needs its own set of RBAC permissions.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    /// The permissions to deploy a network in the given namespace ([`RUN_PERMISSIONS`]).
    Run(&'a str),
    /// The permissions to deploy a network in the given namespace, which trialnet does not create.
    SharedNamespace(&'a str),
    /// The permissions to attach to existing pods in the given namespace ([`ATTACH`]).
    Attach(&'a str),
    /// The permissions to deploy the node agents, a privileged DaemonSet ([`NODE_AGENTS`]).
    NodeAgents,
    /// The additional permissions for privileged faults outside a run's own namespace ([`CLUSTER_WIDE`]).
    ClusterWide,
    /// The permissions to cordon, drain, stop or pause cluster nodes ([`KUBE_NODES`]).
    KubeNodes,
}

/// Checks that the credentials have all permissions of a set that are not optional.
///
/// # Errors
/// `infra/cluster-forbidden`, naming each missing verb and resource; otherwise see [`check_for`].
pub async fn require(client: &Client, need: Need<'_>) -> Result<(), InfraError> {
    let (namespace, permissions, flags) = match need {
        Need::Run(namespace) => (Some(namespace), RUN_PERMISSIONS, "".to_owned()),
        Need::SharedNamespace(namespace) => (
            Some(namespace),
            &SHARED_NAMESPACE[..],
            format!(" --namespace {namespace}"),
        ),
        Need::Attach(namespace) => (Some(namespace), ATTACH, format!(" --attach {namespace}")),
        Need::NodeAgents => (Some(SYSTEM), NODE_AGENTS, " --node-agent".to_owned()),
        Need::ClusterWide => (None, CLUSTER_WIDE, " --node-agent".to_owned()),
        Need::KubeNodes => (None, KUBE_NODES, " --nodes".to_owned()),
    };
    let mut missing = check_for(client, namespace, permissions).await?;
    missing.retain(|missing| missing.permission.scope != Scope::Optional);
    if missing.is_empty() {
        return Ok(());
    }
    // Reports shorten long errors. One entry per resource leaves room for the help.
    let by_resource = missing.chunk_by(|one, other| one.permission == other.permission);
    let mut entries = by_resource.map(|missing| {
        let Permission { resource, name, .. } = missing[0].permission;
        let verbs = missing.iter().map(|missing| missing.verb).join(", ");
        [verbs.as_str(), resource].into_iter().chain(name).join(" ")
    });
    let place = namespace
        .map(|name| format!(" for the namespace {name}"))
        .unwrap_or_default();
    let message = format!("the credentials are missing permissions{place}: {}", entries.join("; "));
    let help = format!("`trialnet rbac{flags}` prints a sufficient role");
    if matches!(need, Need::Run(_))
        && missing
            .iter()
            .any(|missing| missing.permission == NAMESPACES && missing.verb == "create")
    {
        let error = InfraError::new(InfraCode::ClusterForbidden, "the credentials cannot create namespaces");
        return Err(error.with_help(format!("use an existing one with --namespace, or {help}")));
    }
    Err(InfraError::new(InfraCode::ClusterForbidden, message).with_help(help))
}

fn review(permission: Permission, verb: &str, namespace: Option<&str>) -> Manifest {
    let (path, group) = permission.resource_and_group();
    let (resource, subresource) = path.split_once('/').unzip();
    Manifest::new::<SelfSubjectAccessReview>(json!({ "metadata": {}, "spec": { "resourceAttributes": {
        "group": group,
        "resource": resource.unwrap_or(path),
        "subresource": subresource,
        "verb": verb,
        "name": permission.name,
        "namespace": namespace.filter(|_| matches!(permission.scope, Scope::Run | Scope::OwnNamespace)),
    } } }))
}

/// The user, group or service account that an RBAC role is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleSubject {
    /// A user, by the name that the API server derives from the credentials.
    User(String),
    /// A group of users, by its name.
    Group(String),
    /// A service account: namespace and name.
    ServiceAccount(String, String),
}

const GROUP: &str = "rbac.authorization.k8s.io";

/// The features that the RBAC roles from [`role`] must allow.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoleOptions<'a> {
    /// The namespace of existing pods that the runs attach to; `None` if the runs deploy their own networks.
    pub attach: Option<&'a str>,
    /// The namespace that the runs share; `None` if each creates its own.
    pub shared: Option<&'a str>,
    /// Additional lists of permissions that only some plans need ([`NODE_AGENTS`], [`KUBE_NODES`]).
    pub extra: &'a [&'a [Permission]],
    /// The pull secrets that the runs read from other namespaces.
    pub pull_secrets: &'a [PullSecret],
}

/// Builds the least-privilege RBAC roles for trialnet, and their bindings to `subject`, as JSON. Each namespace that
/// `options` name gets a Role; all other permissions go into one ClusterRole.
#[must_use]
pub fn role(name: &str, subject: &RoleSubject, options: RoleOptions<'_>) -> Vec<Value> {
    let subject = match subject {
        RoleSubject::User(name) => json!({ "apiGroup": GROUP, "kind": "User", "name": name }),
        RoleSubject::Group(name) => json!({ "apiGroup": GROUP, "kind": "Group", "name": name }),
        RoleSubject::ServiceAccount(namespace, name) => {
            json!({ "kind": "ServiceAccount", "name": name, "namespace": namespace })
        }
    };
    let rule = |permission: &Permission| {
        let (resource, group) = permission.resource_and_group();
        let Permission { name, verbs, .. } = permission;
        json!({ "apiGroups": [group], "resources": [resource], "resourceNames": [name], "verbs": verbs })
    };
    // The rules by namespace, with those of the ClusterRole first.
    let mut rules: BTreeMap<Option<&str>, Vec<Value>> = BTreeMap::new();
    let (namespace, own) = basic_permissions(options.attach, options.shared);
    rules.insert(namespace, own.iter().map(rule).collect());
    for permission in options.extra.iter().copied().flatten() {
        rules.entry(None).or_default().push(rule(permission));
    }
    let secrets = options
        .pull_secrets
        .iter()
        .map(|secret| (secret.namespace.as_str(), &secret.name));
    for (namespace, names) in secrets.into_group_map() {
        let mut read = rule(&PULL_SECRETS);
        read["resourceNames"] = json!(names);
        rules.entry(Some(namespace)).or_default().push(read);
    }
    let objects = rules.into_iter().flat_map(|(namespace, rules)| {
        let metadata = json!({ "name": name, "namespace": namespace, "labels": { MANAGED_BY: MANAGER } });
        let role = json!({ "metadata": metadata, "rules": rules });
        let reference = json!({ "apiGroup": GROUP, "kind": namespace.map_or("ClusterRole", |_| "Role"), "name": name });
        let binding = json!({ "metadata": metadata, "roleRef": reference, "subjects": [subject] });
        match namespace {
            None => [
                Manifest::new::<ClusterRole>(role),
                Manifest::new::<ClusterRoleBinding>(binding),
            ],
            Some(_) => [Manifest::new::<Role>(role), Manifest::new::<RoleBinding>(binding)],
        }
    });
    objects.map(|object| object.value).collect()
}

#[cfg(test)]
mod tests;
