//! The RBAC permissions that trialnet needs, and the check for them.
//!
//! [`RUN_PERMISSIONS`] is the single list: it is checked before a run, `trialnet doctor` shows what is missing, and
//! `trialnet rbac` prints it as a role. Add an entry for each new kind of API call.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject};
use kube::api::{Api, ObjectMeta, PostParams};
use kube::{Client, Error};
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::{Plan, PullSecret};

use crate::lifecycle::node_agents::{self, SYSTEM};
use crate::managed::session;
use crate::provider::{RequestError, error_chain, with_retries};

/// RBAC permissions on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The API group; empty for the core group.
    pub group: &'static str,
    /// The resource, with a subresource after a slash.
    pub resource: &'static str,
    /// The required verbs.
    pub verbs: &'static [&'static str],
    /// The object names that the permission is limited to; empty: all objects.
    pub names: &'static [&'static str],
    /// The scope of the resource.
    pub scope: Scope,
    /// What the permission is used for.
    pub purpose: &'static str,
}

/// The scope of a permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Cluster-scoped.
    Cluster,
    /// In the run's namespace, whose name is not known in advance.
    Run,
    /// Cluster-scoped and optional: without it, some checks are less precise.
    Optional,
}

impl Permission {
    const fn run(
        group: &'static str,
        resource: &'static str,
        verbs: &'static [&'static str],
        cause: &'static str,
    ) -> Self {
        Self {
            group,
            resource,
            verbs,
            names: &[],
            scope: Scope::Run,
            purpose: cause,
        }
    }
}

/// Returns the permissions for managing a namespace per run.
const fn namespaces(cause: &'static str) -> Permission {
    Permission {
        scope: Scope::Cluster,
        ..Permission::run("", "namespaces", &["get", "list", "create", "patch", "delete"], cause)
    }
}

/// Server-side apply creates missing objects, so it needs both verbs.
const APPLY: &[&str] = &["create", "patch"];

/// The permissions that every run needs.
pub const RUN_PERMISSIONS: &[Permission] = &[
    namespaces("one per run: created, renewed and deleted"),
    Permission::run(
        "",
        "resourcequotas",
        &["create", "patch", "list"],
        "namespace limits; diagnostics",
    ),
    Permission::run("", "limitranges", APPLY, "default limits for containers"),
    Permission::run(
        "policy",
        "poddisruptionbudgets",
        APPLY,
        "keeping a quorum of validators available",
    ),
    Permission::run(
        "",
        "services",
        &["create", "patch", "list"],
        "a DNS name per node; diagnostics",
    ),
    Permission::run(
        "",
        "configmaps",
        &["create", "patch", "list"],
        "node files; diagnostics",
    ),
    Permission::run("", "secrets", APPLY, "node keys"),
    Permission {
        names: &[session::STATE_SECRET],
        ..Permission::run("", "secrets", &["get"], "session state")
    },
    Permission::run("apps", "statefulsets", &["list", "create", "patch"], "one per node"),
    Permission::run(
        "",
        "persistentvolumeclaims",
        &["list", "create", "patch", "deletecollection"],
        "node volumes, created directly when a job populates them",
    ),
    Permission::run(
        "",
        "pods",
        &["get", "list", "watch", "create", "patch", "delete", "deletecollection"],
        "watching pods, pod deletion faults, jobs",
    ),
    Permission::run("", "pods/log", &["get"], "collecting logs"),
    Permission::run(
        "",
        "pods/portforward",
        &["get", "create"],
        "node RPC, and the supervisors that inject faults",
    ),
    Permission::run("", "pods/eviction", &["create"], "eviction faults"),
    Permission::run("", "events", &["list", "watch"], "diagnosing pods that do not start"),
    Permission {
        scope: Scope::Optional,
        ..Permission::run("", "nodes", &["list"], "checking cluster capacity")
    },
    Permission {
        scope: Scope::Optional,
        ..Permission::run(
            "",
            "persistentvolumes",
            &["list", "patch"],
            "deleting volumes after a run, even if their storage class retains them",
        )
    },
    Permission {
        scope: Scope::Optional,
        ..Permission::run(
            "storage.k8s.io",
            "storageclasses",
            &["list"],
            "checking that a storage class exists",
        )
    },
];

/// The permissions for attaching to an existing network: reading and deleting its pods.
pub const ATTACH: &[Permission] = &[
    Permission::run(
        "",
        "pods",
        &["get", "list", "watch", "delete"],
        "discovering and watching pods, pod deletion faults",
    ),
    Permission::run("", "pods/log", &["get"], "collecting logs"),
    Permission::run("", "pods/portforward", &["get", "create"], "node RPC"),
    Permission::run("", "pods/eviction", &["create"], "eviction faults"),
    Permission::run("", "events", &["list", "watch"], "diagnosing pods that do not start"),
];

/// Additional permissions in the node agents' namespace, for plans with packet faults. Creating a privileged DaemonSet
/// amounts to root access on the cluster nodes.
pub const NODE_AGENTS: &[Permission] = &[
    Permission {
        names: &[node_agents::NAME],
        ..Permission::run("", "secrets", &["get"], "the node agents' key")
    },
    Permission {
        names: &[node_agents::NAME],
        ..Permission::run("apps", "daemonsets", &["get", "patch"], "the node agents")
    },
    Permission::run("apps", "daemonsets", &["create"], "the node agents"),
];

/// Additional permissions for node agents that target attached pods.
pub const ATTACH_AGENTS: &[Permission] = &[
    namespaces("one per run, which tells the node agents that the run is alive"),
    Permission::run("", "secrets", APPLY, "the node agents' key"),
    Permission::run("", "pods", &["list", "watch"], "watching the node agents"),
    Permission::run(
        "",
        "pods/portforward",
        &["get", "create"],
        "connecting to the node agents",
    ),
    Permission::run(
        "",
        "events",
        &["list", "watch"],
        "diagnosing node agents that do not start",
    ),
    Permission::run(
        "",
        "services",
        &["list"],
        "the addresses at which the nodes reach each other",
    ),
];

/// Additional permissions for plans that drain or fail cluster nodes: reading and cordoning them.
pub const KUBE_NODES: &[Permission] = &[Permission {
    scope: Scope::Cluster,
    ..Permission::run(
        "",
        "nodes",
        &["get", "list", "patch"],
        "draining or failing cluster nodes",
    )
}];

/// The permission to read the Secrets named in `pull_secrets`. It is checked by reading them, before anything starts.
pub const PULL_SECRETS: Permission = Permission::run("", "secrets", &["get"], "copying registry credentials");

/// Timeout for each access review, and the number of concurrent reviews.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);
const CONCURRENCY: usize = 16;

/// A permission that the credentials lack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingPermission {
    /// The required permission.
    pub permission: Permission,
    /// The denied verb.
    pub verb: &'static str,
    /// The API server's reason; often empty.
    pub reason: String,
}

impl std::fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            permission,
            verb,
            reason,
        } = self;
        let group = if permission.group.is_empty() {
            String::new()
        } else {
            format!(".{}", permission.group)
        };
        write!(f, "{verb} {}{group}", permission.resource)?;
        for name in permission.names {
            write!(f, " {name}")?;
        }
        write!(f, " ({})", permission.purpose)?;
        if reason.is_empty() {
            Ok(())
        } else {
            write!(f, ": {reason}")
        }
    }
}

/// Returns the permissions of [`RUN_PERMISSIONS`] that these credentials lack, in table order. `namespace` is the run's
/// namespace, which need not exist yet; `None`: all namespaces.
///
/// # Errors
/// `infra/cluster-unreachable` if the API server does not respond, `infra/cluster-forbidden` if it rejects the
/// credentials.
pub async fn check(client: &Client, namespace: Option<&str>) -> Result<Vec<MissingPermission>, InfraError> {
    check_for(client, namespace, RUN_PERMISSIONS).await
}

/// Returns the permission tables that a plan needs, each with its namespace (`None`: all namespaces).
#[must_use]
pub fn required_permissions(plan: &Plan) -> Vec<(Option<&str>, &'static [Permission])> {
    let mut permissions = vec![match &plan.network.attach {
        Some(attach) => (Some(attach.namespace.as_str()), ATTACH),
        None => (None, RUN_PERMISSIONS),
    }];
    if plan.agent_requirements().any() {
        permissions.push((Some(SYSTEM), NODE_AGENTS));
        if plan.network.attach.is_some() {
            permissions.push((None, ATTACH_AGENTS));
        }
    }
    if !plan.dedicated_nodes().is_empty() || plan.has_cluster_outage() {
        permissions.push((None, KUBE_NODES));
    }
    permissions
}

/// Returns the permissions of `needs` that these credentials lack.
///
/// # Errors
/// See [`check`].
pub async fn check_for(
    client: &Client,
    namespace: Option<&str>,
    permissions: &[Permission],
) -> Result<Vec<MissingPermission>, InfraError> {
    let reviews = Api::<SelfSubjectAccessReview>::all(client.clone());
    let mut requests = Vec::new();
    for permission in permissions {
        for verb in permission.verbs {
            requests.push(review_verb(&reviews, *permission, verb, namespace));
        }
    }
    // Each review has its own timeout, so that the reviews do not share one deadline.
    let responses = futures::stream::iter(requests).buffered(CONCURRENCY);
    let missing = responses.try_collect::<Vec<_>>().await.map_err(|cause| {
        let expected = "the API server reports trialnet's permissions";
        match cause {
            RequestError::Error(error) if matches!(*error, Error::Api(ref status) if matches!(status.code, 401 | 403)) => {
                let observed = format!("{}: the context's credentials were rejected", error_chain(error.as_ref()));
                infra_error(FORBIDDEN, expected, observed)
            }
            cause => infra_error(UNREACHABLE, expected, cause.to_string()),
        }
    })?;
    Ok(missing.into_iter().flatten().collect())
}

async fn review_verb(
    reviews: &Api<SelfSubjectAccessReview>,
    permission: Permission,
    verb: &'static str,
    namespace: Option<&str>,
) -> Result<Option<MissingPermission>, RequestError> {
    let (review, params) = (review(permission, verb, namespace), PostParams::default());
    let response = with_retries(REVIEW_TIMEOUT, || reviews.create(&params, &review)).await?;
    let status = response.status.unwrap_or_default();
    Ok((!status.allowed).then(|| MissingPermission {
        permission,
        verb,
        reason: status.reason.unwrap_or_default(),
    }))
}

const FORBIDDEN: &str = "infra/cluster-forbidden";
const UNREACHABLE: &str = "infra/cluster-unreachable";

/// Checks that the credentials have all permissions that a run requires.
///
/// # Errors
/// `infra/cluster-forbidden`, naming each missing verb and resource; otherwise see [`check`].
pub async fn require(client: &Client, namespace: &str) -> Result<(), InfraError> {
    let missing = check(client, Some(namespace)).await?;
    let missing: Vec<_> = missing
        .into_iter()
        .filter(|missing| missing.permission.scope != Scope::Optional)
        .collect();
    let expected = "the credentials have the RBAC permissions that a run needs";
    ensure_none_missing(&missing, expected, "; `trialnet rbac` prints a sufficient role")
}

/// Checks the permissions for deploying the node agents.
///
/// # Errors
/// See [`require`].
pub async fn require_node_agents(client: &Client) -> Result<(), InfraError> {
    let missing = check_for(client, Some(SYSTEM), NODE_AGENTS).await?;
    let expected = format!("the credentials can deploy the node agents in {SYSTEM}");
    ensure_none_missing(
        &missing,
        expected,
        "; `trialnet rbac --node-agent` prints a sufficient role",
    )
}

/// Checks the permissions for targeting attached pods through the node agents.
///
/// # Errors
/// See [`require`].
pub async fn require_attach_agents(client: &Client) -> Result<(), InfraError> {
    let missing = check_for(client, None, ATTACH_AGENTS).await?;
    let expected = "the credentials can create a namespace for the run and connect to the node agents";
    let hint = "; `trialnet rbac --attach NAMESPACE --node-agent` prints a sufficient role";
    ensure_none_missing(&missing, expected, hint)
}

/// Checks the permissions for draining or failing cluster nodes.
///
/// # Errors
/// See [`require`].
pub async fn require_kube_nodes(client: &Client) -> Result<(), InfraError> {
    let missing = check_for(client, None, KUBE_NODES).await?;
    let expected = "the credentials can inject faults into cluster nodes";
    ensure_none_missing(&missing, expected, "; `trialnet rbac --nodes` prints a sufficient role")
}

/// Checks the permissions for attaching to the pods in `namespace`.
///
/// # Errors
/// See [`require`].
pub async fn require_attach(client: &Client, namespace: &str) -> Result<(), InfraError> {
    let missing = check_for(client, Some(namespace), ATTACH).await?;
    let expected = format!("the credentials can read, port-forward to and delete the pods in {namespace}");
    let hint = format!("; `trialnet rbac --attach {namespace}` prints a sufficient role");
    ensure_none_missing(&missing, expected, &hint)
}

/// Fails if `missing` is not empty, appending `way_out` to the message.
fn ensure_none_missing(
    missing: &[MissingPermission],
    expected: impl Into<String>,
    hint: &str,
) -> Result<(), InfraError> {
    if missing.is_empty() {
        return Ok(());
    }
    let descriptions: Vec<_> = missing.iter().map(ToString::to_string).collect();
    let observed = format!("missing permissions: {}{hint}", descriptions.join(", "));
    Err(infra_error(FORBIDDEN, expected, observed))
}

fn review(permission: Permission, verb: &str, namespace: Option<&str>) -> SelfSubjectAccessReview {
    let (resource, subresource) = match permission.resource.split_once('/') {
        Some((resource, subresource)) => (resource, Some(subresource)),
        None => (permission.resource, None),
    };
    let attributes = ResourceAttributes {
        group: Some(permission.group.to_owned()),
        resource: Some(resource.to_owned()),
        subresource: subresource.map(str::to_owned),
        verb: Some(verb.to_owned()),
        name: permission.names.first().map(|name| (*name).to_owned()),
        namespace: namespace.filter(|_| permission.scope == Scope::Run).map(str::to_owned),
        ..ResourceAttributes::default()
    };
    SelfSubjectAccessReview {
        spec: SelfSubjectAccessReviewSpec {
            resource_attributes: Some(attributes),
            ..SelfSubjectAccessReviewSpec::default()
        },
        ..SelfSubjectAccessReview::default()
    }
}

/// The subject that a role is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleSubject {
    /// A user, by the name in the credentials.
    User(String),
    /// A group.
    Group(String),
    /// A service account: namespace and name.
    ServiceAccount(String, String),
}

impl RoleSubject {
    fn subject(&self) -> Subject {
        let (kind, name, namespace) = match self {
            Self::User(name) => ("User", name, None),
            Self::Group(name) => ("Group", name, None),
            Self::ServiceAccount(namespace, name) => ("ServiceAccount", name, Some(namespace.clone())),
        };
        Subject {
            api_group: namespace.is_none().then(|| GROUP.to_owned()),
            kind: kind.to_owned(),
            name: name.clone(),
            namespace,
        }
    }
}

const GROUP: &str = "rbac.authorization.k8s.io";

/// The kinds of run that a role must allow.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoleOptions<'a> {
    /// The namespace of the pods to attach to; `None`: runs create their own namespace, whose name is not known in
    /// advance.
    pub attach: Option<&'a str>,
    /// Permission tables that only some plans need ([`NODE_AGENTS`], [`KUBE_NODES`]).
    pub extra: &'a [&'a [Permission]],
    /// The pull secrets that the runs read from other namespaces.
    pub pull_secrets: &'a [PullSecret],
}

/// Returns the minimal roles and their bindings as JSON: a Role for each known namespace, and a ClusterRole for
/// everything else.
#[must_use]
pub fn role(name: &str, subject: &RoleSubject, options: RoleOptions<'_>) -> Vec<serde_json::Value> {
    let RoleOptions {
        attach,
        extra: more,
        pull_secrets,
    } = options;
    let metadata = |namespace: Option<&str>| ObjectMeta {
        name: Some(name.to_owned()),
        namespace: namespace.map(str::to_owned),
        labels: Some(BTreeMap::from([(
            crate::objects::MANAGED_BY.to_owned(),
            "trialnet".to_owned(),
        )])),
        ..ObjectMeta::default()
    };
    let reference = |kind: &str| RoleRef {
        api_group: GROUP.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let rule = |permission: &Permission, names: Vec<String>| PolicyRule {
        api_groups: Some(vec![permission.group.to_owned()]),
        resources: Some(vec![permission.resource.to_owned()]),
        resource_names: Some(names).filter(|names| !names.is_empty()),
        verbs: permission.verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        ..PolicyRule::default()
    };
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let value = |object: Result<serde_json::Value, serde_json::Error>| object.expect("all keys are strings");
    let cluster_rules = attach
        .map_or(RUN_PERMISSIONS, |_| &[])
        .iter()
        .chain(more.iter().copied().flatten());
    let cluster_rules: Vec<_> = cluster_rules
        .map(|permission| rule(permission, owned(permission.names)))
        .collect();
    let mut objects = Vec::new();
    if !cluster_rules.is_empty() {
        objects.push(value(serde_json::to_value(ClusterRole {
            metadata: metadata(None),
            rules: Some(cluster_rules),
            ..ClusterRole::default()
        })));
        objects.push(value(serde_json::to_value(ClusterRoleBinding {
            metadata: metadata(None),
            role_ref: reference("ClusterRole"),
            subjects: Some(vec![subject.subject()]),
        })));
    }
    let mut namespaced_rules: BTreeMap<&str, Vec<PolicyRule>> = BTreeMap::new();
    if let Some(namespace) = attach {
        namespaced_rules.insert(
            namespace,
            ATTACH
                .iter()
                .map(|permission| rule(permission, owned(permission.names)))
                .collect(),
        );
    }
    let mut secrets: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for PullSecret { namespace, name } in pull_secrets {
        secrets.entry(namespace).or_default().push(name.clone());
    }
    for (namespace, names) in secrets {
        namespaced_rules
            .entry(namespace)
            .or_default()
            .push(rule(&PULL_SECRETS, names));
    }
    for (namespace, rules) in namespaced_rules {
        objects.push(value(serde_json::to_value(Role {
            metadata: metadata(Some(namespace)),
            rules: Some(rules),
        })));
        objects.push(value(serde_json::to_value(RoleBinding {
            metadata: metadata(Some(namespace)),
            role_ref: reference("Role"),
            subjects: Some(vec![subject.subject()]),
        })));
    }
    objects
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn resources_are_unique_and_verbs_are_valid() {
        let known = [
            "get",
            "list",
            "watch",
            "create",
            "patch",
            "update",
            "delete",
            "deletecollection",
        ];
        let mut visited = BTreeSet::new();
        for permission in RUN_PERMISSIONS {
            assert!(
                visited.insert((permission.group, permission.resource, permission.names)),
                "{} is listed twice",
                permission.resource
            );
            let verbs: BTreeSet<_> = permission.verbs.iter().collect();
            // An access review takes only one name.
            assert!(permission.names.len() <= 1, "{permission:?}");
            assert!(
                !verbs.is_empty() && verbs.len() == permission.verbs.len(),
                "{permission:?}"
            );
            assert!(
                permission.verbs.iter().all(|verb| known.contains(verb)),
                "{permission:?}"
            );
        }
    }

    #[test]
    fn the_role_grants_the_table_and_nothing_else() {
        let subject = RoleSubject::ServiceAccount("ci".into(), "trialnet".into());
        let objects = role("trialnet", &subject, RoleOptions::default());
        let [role, binding] = objects.as_slice() else {
            panic!("{objects:#?}")
        };
        let granted: BTreeSet<String> = role["rules"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(|rule| {
                assert_eq!(rule["apiGroups"].as_array().unwrap().len(), 1);
                let of = format!(
                    "{}/{}/{}",
                    rule["apiGroups"][0].as_str().unwrap(),
                    rule["resources"][0].as_str().unwrap(),
                    rule["resourceNames"][0].as_str().unwrap_or_default()
                );
                let verbs: Vec<_> = rule["verbs"].as_array().unwrap().clone();
                verbs
                    .into_iter()
                    .map(move |verb| format!("{of} {}", verb.as_str().unwrap()))
            })
            .collect();
        let needed = RUN_PERMISSIONS.iter().flat_map(|permission| {
            permission.verbs.iter().map(move |verb| {
                format!(
                    "{}/{}/{} {verb}",
                    permission.group,
                    permission.resource,
                    permission.names.concat()
                )
            })
        });
        assert_eq!(granted, needed.collect());
        assert!(!granted.iter().any(|right| right.contains('*')), "{granted:?}");
        assert!(
            granted.contains("/secrets/trialnet-session get") && !granted.contains("/secrets/ get"),
            "the role must not read other namespaces' Secrets: {granted:?}"
        );
        assert_eq!(binding["subjects"][0]["kind"], "ServiceAccount");
        assert_eq!(binding["subjects"][0]["namespace"], "ci");
        assert!(binding["subjects"][0].get("apiGroup").is_none());
    }

    #[test]
    fn pull_secrets_are_granted_by_name() {
        let secrets = ["registry", "ci/one", "ci/two"].map(PullSecret::of);
        let objects = role(
            "trialnet",
            &RoleSubject::User("me".into()),
            RoleOptions {
                pull_secrets: &secrets,
                ..RoleOptions::default()
            },
        );
        assert_eq!(objects.len(), 6);
        let (ci, objects) = (&objects[2], [&objects[..2], &objects[4..]].concat());
        assert_eq!(ci["metadata"]["namespace"], "ci");
        assert_eq!(ci["rules"][0]["resourceNames"], serde_json::json!(["one", "two"]));
        assert_eq!(objects[2]["kind"], "Role");
        assert_eq!(objects[2]["metadata"]["namespace"], "default");
        assert_eq!(objects[2]["rules"][0]["resourceNames"], serde_json::json!(["registry"]));
        assert_eq!(objects[3]["subjects"][0]["apiGroup"], GROUP);
    }

    #[test]
    fn node_agent_access_is_granted_by_name() {
        let subject = RoleSubject::User("me".into());
        let rules = |more: &[&[Permission]]| {
            role(
                "trialnet",
                &subject,
                RoleOptions {
                    extra: more,
                    ..RoleOptions::default()
                },
            )[0]["rules"]
                .as_array()
                .unwrap()
                .clone()
        };
        let more = &rules(&[NODE_AGENTS])[rules(&[]).len()..];
        let actual: Vec<_> = (more.iter())
            .map(|rule| {
                (
                    rule["resources"][0].as_str().unwrap(),
                    &rule["verbs"],
                    &rule["resourceNames"],
                )
            })
            .collect();
        let named = serde_json::json!(["trialnet-agent"]);
        let expected = [
            ("secrets", &serde_json::json!(["get"]), &named),
            ("daemonsets", &serde_json::json!(["get", "patch"]), &named),
            ("daemonsets", &serde_json::json!(["create"]), &serde_json::Value::Null),
        ];
        assert_eq!(actual, expected);
        let with_kube_nodes = rules(&[NODE_AGENTS, KUBE_NODES]);
        let last = &with_kube_nodes[with_kube_nodes.len() - 1];
        assert_eq!(last["resources"], serde_json::json!(["nodes"]));
        assert_eq!(last["verbs"], serde_json::json!(["get", "list", "patch"]));
    }

    #[test]
    fn missing_permission_names_verb_and_resource() {
        let permission = *RUN_PERMISSIONS
            .iter()
            .find(|permission| permission.resource == "statefulsets")
            .unwrap();
        let missing = MissingPermission {
            permission,
            verb: "patch",
            reason: String::new(),
        };
        assert_eq!(missing.to_string(), "patch statefulsets.apps (one per node)");
        let permission = *RUN_PERMISSIONS
            .iter()
            .find(|permission| !permission.names.is_empty())
            .unwrap();
        let of = review(permission, "get", None).spec.resource_attributes.unwrap();
        assert_eq!(of.name.as_deref(), Some("trialnet-session"));
        let missing = MissingPermission {
            permission,
            verb: "get",
            reason: String::new(),
        };
        let message = missing.to_string();
        assert!(message.starts_with("get secrets trialnet-session ("), "{message}");
    }

    #[test]
    fn reviews_include_subresource_and_namespace() {
        let of = |resource: &str| {
            let permission = *RUN_PERMISSIONS
                .iter()
                .find(|permission| permission.resource == resource)
                .unwrap();
            review(permission, "get", Some("trialnet-a-1"))
                .spec
                .resource_attributes
                .unwrap()
        };
        let logs = of("pods/log");
        assert_eq!(
            (logs.resource.as_deref(), logs.subresource.as_deref()),
            (Some("pods"), Some("log"))
        );
        assert_eq!(logs.namespace.as_deref(), Some("trialnet-a-1"));
        assert_eq!(of("namespaces").namespace, None);
        assert_eq!(of("persistentvolumes").namespace, None);
    }
}
