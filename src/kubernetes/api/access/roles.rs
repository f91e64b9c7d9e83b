//! Builds the roles that `trialnet rbac` prints, and the admission policy that confines them to the runs' namespaces.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools as _;
use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use serde_json::{Value, json};
use trialnet_agent::node_agent::token::RUN_NAMESPACE_PREFIX;
use trialnet_model::PullSecret;

use super::{Activity, Feature, Permission, RBAC_GROUP, RUN_ROLE_SUFFIX, Scope, allow};
use crate::objects::node_agents::{NAME, SYSTEM};
use crate::objects::{MANAGED_BY, MANAGER, Manifest, RUN};

/// The permission to read a namespace's key for the installed node agents.
const AGENT_KEY: Permission = allow("secrets", &["get"], "the key for the node agents").named(NAME);
/// The permission to read the Secrets in `pull_secrets`. A run reads them before it starts any pod.
const PULL_SECRETS: Permission = allow("secrets", &["get"], "copying registry credentials");

/// The user, group or service account that an RBAC role is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A user, by the name that the API server derives from the credentials.
    User(String),
    /// A group of users, by its name.
    Group(String),
    /// A service account: namespace and name.
    ServiceAccount(String, String),
}

impl Subject {
    fn to_json(&self) -> Value {
        match self {
            Self::User(name) => json!({ "apiGroup": RBAC_GROUP, "kind": "User", "name": name }),
            Self::Group(name) => json!({ "apiGroup": RBAC_GROUP, "kind": "Group", "name": name }),
            Self::ServiceAccount(namespace, name) => {
                json!({ "kind": "ServiceAccount", "name": name, "namespace": namespace })
            }
        }
    }

    /// Returns the CEL expression that is true for the subject's requests. A JSON string is also a CEL string.
    fn to_condition(&self) -> String {
        match self {
            Self::User(name) => format!("request.userInfo.username == {}", json!(name)),
            Self::Group(name) => format!("{} in request.userInfo.groups", json!(name)),
            Self::ServiceAccount(namespace, name) => {
                Self::User(format!("system:serviceaccount:{namespace}:{name}")).to_condition()
            }
        }
    }
}

/// Where the runs of a role have their nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place<'a> {
    /// Each run creates a namespace.
    #[default]
    OwnNamespace,
    /// The runs share this namespace.
    Shared(&'a str),
    /// The runs attach to the pods of this namespace.
    Attached(&'a str),
}

/// What the runs of a role may do.
#[derive(Clone, Debug, Default)]
pub struct Options<'a> {
    /// Where the runs have their nodes.
    pub place: Place<'a>,
    /// The features that the runs may not use.
    pub without: &'a [Feature],
    /// Whether the runs may use the installed node agents.
    pub node_agent: bool,
    /// Whether the runs may disrupt cluster nodes.
    pub kube_nodes: bool,
    /// The pull secrets that the runs read.
    pub pull_secrets: &'a [PullSecret],
}

impl Options<'_> {
    /// Returns whether the runs create namespaces, and so need cluster-wide permissions.
    #[must_use]
    pub fn creates_namespaces(&self) -> bool {
        self.place == Place::OwnNamespace || self.kube_nodes
    }
}

/// Builds the roles for `options` and their bindings to `subject`. If the runs create namespaces, the first objects are
/// the admission policy, and the run role `NAME-run`.
#[must_use]
pub fn build(name: &str, subject: &Subject, options: &Options<'_>) -> Vec<Manifest> {
    let allowed = Feature::all().filter(|feature| !options.without.contains(feature));
    let features: BTreeSet<Feature> = allowed.collect();
    // The rules by namespace, with those of the ClusterRole first.
    let mut rules: BTreeMap<Option<&str>, Vec<Value>> = BTreeMap::new();
    let (key_namespace, network) = match options.place {
        Place::OwnNamespace => (SYSTEM, None),
        Place::Shared(namespace) => (namespace, Some(Activity::SharedNamespace(namespace))),
        Place::Attached(namespace) => (namespace, Some(Activity::Attach(namespace))),
    };
    if let Some(activity) = network {
        rules.insert(activity.namespace(), rules_of(activity, &features));
    }
    // The role of a shared namespace can read its Secrets anyway.
    if options.node_agent || matches!(options.place, Place::Shared(_)) {
        rules.entry(Some(key_namespace)).or_default().push(rule(&AGENT_KEY));
    }
    if options.node_agent {
        let connect = rules_of(Activity::InstalledAgents, &features);
        rules.entry(Some(SYSTEM)).or_default().extend(connect);
    }
    if options.kube_nodes {
        rules
            .entry(None)
            .or_default()
            .extend(rules_of(Activity::KubeNodes, &features));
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
    let mut objects = Vec::new();
    if options.creates_namespaces() {
        let activity = match network {
            None => Activity::Run(""),
            Some(_) => Activity::EmptyNamespace(""),
        };
        let permissions = activity.permissions(&features);
        let (namespaced, cluster): (Vec<_>, Vec<_>) = permissions
            .iter()
            .partition(|permission| permission.scope == Scope::Namespace);
        let run_role = format!("{name}{RUN_ROLE_SUFFIX}");
        let may_bind = [
            json!({ "apiGroups": [RBAC_GROUP], "resources": ["rolebindings"], "verbs": ["create"] }),
            json!({
                "apiGroups": [RBAC_GROUP],
                "resources": ["clusterroles"],
                "resourceNames": [run_role],
                "verbs": ["get", "bind"],
            }),
        ];
        rules
            .entry(None)
            .or_default()
            .extend(cluster.into_iter().map(rule).chain(may_bind));
        objects.extend(admission_policy(name, subject));
        let run_rules = namespaced.into_iter().map(rule).collect_vec();
        objects.push(Manifest::new::<ClusterRole>(
            json!({ "metadata": metadata(&run_role, None), "rules": run_rules }),
        ));
    }
    for (namespace, rules) in rules {
        objects.extend(bound_role(name, namespace, &rules, std::slice::from_ref(subject)));
    }
    objects
}

/// Builds the Role with which `subjects` connect to the installed node agents, and its binding.
pub(crate) fn connect_to_agents(subjects: &[Subject]) -> [Manifest; 2] {
    let rules = rules_of(Activity::InstalledAgents, &BTreeSet::new());
    bound_role(NAME, Some(SYSTEM), &rules, subjects)
}

fn rules_of(activity: Activity<'_>, features: &BTreeSet<Feature>) -> Vec<Value> {
    activity.permissions(features).iter().map(rule).collect()
}

fn rule(permission: &Permission) -> Value {
    let (resource, group) = permission.resource_and_group();
    let Permission { name, verbs, .. } = permission;
    json!({ "apiGroups": [group], "resources": [resource], "resourceNames": [name], "verbs": verbs })
}

fn metadata(name: &str, namespace: Option<&str>) -> Value {
    json!({ "name": name, "namespace": namespace, "labels": { MANAGED_BY: MANAGER } })
}

/// Builds a Role in `namespace`, or else a ClusterRole, and its binding.
fn bound_role(name: &str, namespace: Option<&str>, rules: &[Value], subjects: &[Subject]) -> [Manifest; 2] {
    let metadata = metadata(name, namespace);
    let role = json!({ "metadata": metadata, "rules": rules });
    let kind = if namespace.is_some() { "Role" } else { "ClusterRole" };
    let binding = json!({
        "metadata": metadata,
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": kind, "name": name },
        "subjects": subjects.iter().map(Subject::to_json).collect_vec(),
    });
    match namespace {
        None => [
            Manifest::new::<ClusterRole>(role),
            Manifest::new::<ClusterRoleBinding>(binding),
        ],
        Some(_) => [Manifest::new::<Role>(role), Manifest::new::<RoleBinding>(binding)],
    }
}

/// Builds the policy that limits the subject's cluster-wide writes to the runs' namespaces, and its binding.
///
/// A run's namespace must enforce a Pod Security Standard, or its pods could take over the cluster nodes.
fn admission_policy(name: &str, subject: &Subject) -> [Manifest; 2] {
    const LEVEL: &str = "pod-security.kubernetes.io/enforce";
    let is_run_namespace = format!(
        "n.metadata.name.startsWith('{RUN_NAMESPACE_PREFIX}') && n.metadata.name != '{SYSTEM}' && \
         has(n.metadata.labels) && '{RUN}' in n.metadata.labels && '{LEVEL}' in n.metadata.labels && \
         n.metadata.labels['{LEVEL}'] in ['restricted', 'baseline'] && !('{LEVEL}-version' in n.metadata.labels)"
    );
    let spec = json!({
        "failurePolicy": "Fail",
        "matchConstraints": { "resourceRules": [
            match_requests("", "namespaces", &["CREATE", "UPDATE", "DELETE"]),
            match_requests(RBAC_GROUP, "rolebindings", &["CREATE"]),
            match_requests("", "services", &["CREATE", "UPDATE"]),
        ] },
        "matchConditions": [
            { "name": "subject", "expression": subject.to_condition() },
            { "name": "not-cluster-admin", "expression": "!authorizer.group('*').resource('*').check('*').allowed()" },
        ],
        "validations": [
            validation(
                "namespaces",
                &format!("[dyn(object), dyn(oldObject)].all(n, n == null || {is_run_namespace})"),
                "only the namespaces of trialnet's runs may be changed, and they must enforce Pod Security",
            ),
            validation(
                "rolebindings",
                &format!("[dyn(namespaceObject)].all(n, {is_run_namespace})"),
                "roles may be bound only in the namespaces of trialnet's runs",
            ),
            // This policy would not apply to another subject, such as a service account of the namespace.
            validation(
                "rolebindings",
                "object.subjects.all(s, s.kind == 'User' && s.name == request.userInfo.username)",
                "roles may be bound only to the user who creates the binding",
            ),
            validation(
                "services",
                "!has(object.spec.externalIPs)",
                "a Service with externalIPs could intercept the traffic of other namespaces",
            ),
        ],
    });
    let metadata = metadata(name, None);
    let binding = json!({ "metadata": metadata, "spec": { "policyName": name, "validationActions": ["Deny"] } });
    [
        Manifest::new::<ValidatingAdmissionPolicy>(json!({ "metadata": metadata, "spec": spec })),
        Manifest::new::<ValidatingAdmissionPolicyBinding>(binding),
    ]
}

/// Returns the validation of an admission policy that requires `expression` of each request on a resource.
fn validation(resource: &str, expression: &str, message: &str) -> Value {
    let expression = format!("request.resource.resource != '{resource}' || {expression}");
    json!({ "expression": expression, "message": message, "reason": "Forbidden" })
}

/// Returns the rule of an admission policy that matches these `operations` on a resource.
fn match_requests(group: &str, resource: &str, operations: &[&str]) -> Value {
    json!({ "apiGroups": [group], "apiVersions": ["*"], "resources": [resource], "operations": operations })
}
