//! The `trialnet doctor` checks of a Kubernetes cluster.

use futures::future::OptionFuture;
use itertools::Itertools;
use trialnet_kubernetes::access::{MissingPermission, Permission, Scope};
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image::Platform;
use trialnet_kubernetes::inspect::{KubeNode, ResourceAmount};
use trialnet_kubernetes::kube_nodes::check_outage_supported;
use trialnet_kubernetes::objects::{DEFAULT_REQUESTS, quantity};
use trialnet_kubernetes::provider::{API_SERVER_TIMEOUT, Flags};
use trialnet_kubernetes::storage::{Pin, REMEDY};
use trialnet_kubernetes::{Client, access, dry_run, image, inspect, provider};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{ObserveFrom, Persistence, Plan, Provider, Resources};
use trialnet_report::describe::count;

use super::Check;
use crate::commands::render::{PodImages, objects_with_images};

/// The minor version of the oldest Kubernetes 1.x release that trialnet supports.
const MIN_MINOR_VERSION: u32 = 27;

/// Permissions, grouped by the namespace that they are needed in; `None` stands for the whole cluster.
type Requirements<'a> = [(Option<&'a str>, &'static [Permission])];

/// Checks the cluster that the `networks` would use, which are an example unless the user `has_scenario`. Returns the
/// results and the cluster's type, such as kind; the type is `None` if no cluster could be selected.
pub(super) async fn checks(flags: &Flags, networks: &[Plan], has_scenario: bool) -> (Vec<Check>, Option<Provider>) {
    // If the largest network fits, the others do too.
    let largest = networks
        .iter()
        .max_by_key(|plan| plan.network.nodes.len())
        .expect("there is a network");
    let plan = has_scenario.then_some(largest);
    let settings = &largest.kubernetes;
    let shared = flags.shared_namespace(settings);
    let connection = async {
        let cluster = provider::choose_async(settings, flags).await?;
        Ok::<_, InfraError>((cluster.client().await?, cluster))
    };
    let (client, cluster) = match connection.await {
        Ok(connection) => connection,
        Err(error) => return (vec![Check::error("cluster", &error)], None),
    };
    let mut checks = vec![Check::pass("cluster", format!("{cluster}, {}", cluster.server))];
    match check_version(&client).await {
        Ok(check) => checks.push(check),
        Err(error) => {
            checks.push(Check::error("API server", &error));
            return (checks, Some(cluster.provider));
        }
    }
    let required = access::required_permissions(largest, shared);
    let (missing, kube_nodes, classes, security, loading, platform) = Box::pin(async {
        tokio::join!(
            missing_permissions(&client, &required),
            inspect::kube_nodes(&client, &settings.patches),
            inspect::storage_classes(&client),
            OptionFuture::from(shared.is_none().then(|| inspect::check_pod_security(&client))),
            image::check_loading(&cluster),
            Platform::read(cluster.provider, &client),
        )
    })
    .await;
    checks.extend(check_permissions(missing, &required));
    let is_attached = plan.is_some_and(|plan| plan.network.attach.is_some());
    let persistence = plan.map_or(Persistence::Volume, |plan| plan.network.persistence);
    let api = Api::new(client).in_context(&cluster.context);
    let pin = match is_attached {
        true => Ok(None),
        false => Pin::find(&api, persistence, settings.storage_class.as_deref()).await,
    };
    checks.extend(check_kube_nodes(
        kube_nodes,
        plan,
        pin.as_ref().ok().and_then(Option::as_ref),
    ));
    checks.push(check_storage_class(classes, plan));
    checks.extend(pin.transpose().map(|pin| check_placement(pin, plan)));
    if plan.is_some_and(Plan::has_cluster_outage)
        && let Err(error) = check_outage_supported(&cluster)
    {
        checks.push(Check::error("node failures", &error));
    }
    checks.extend(security.map(check_pod_security));
    checks.push(match loading {
        Ok(detail) => Check::pass("images", detail),
        Err(error) => Check::fail(
            "images",
            format!("cannot be loaded into the {cluster}"),
            error.to_string(),
        ),
    });
    if plan.map_or(platform.can_load, |plan| {
        !is_attached || plan.agent_requirements().any()
    }) {
        let exe = std::env::current_exe().unwrap_or_default();
        checks.push(match image::Agent::choose(settings, &platform, &exe) {
            Ok(agent) => Check::pass("agent", agent.to_string()),
            Err(error) => Check::error("agent", &error),
        });
    }
    let own_pods = networks.iter().filter(|network| network.network.attach.is_none());
    for network in own_pods.unique_by(|network| network.network_name()) {
        checks.extend(Box::pin(check_admission(&api, network, shared, platform.clone())).await);
    }
    (checks.into_iter().unique().collect(), Some(cluster.provider))
}

/// Submits a network's objects and pods as a dry run, and checks that the cluster would remove a killed run.
async fn check_admission(api: &Api, plan: &Plan, shared: Option<&str>, platform: Platform) -> Vec<Check> {
    let name = "admission";
    let exe = std::env::current_exe().unwrap_or_default();
    let images = |specs: &[_]| PodImages::choose(plan, specs, platform, &exe);
    let (objects, options) = match objects_with_images(plan, &crate::run::run_id(), &[], shared, images) {
        Ok(rendered) => rendered,
        // Other checks report a missing binary or image.
        Err(error) => return vec![Check::error(name, &error).required_if(error.code() == InfraCode::ClusterConfig)],
    };
    let admitted = match dry_run::submit(api, objects, options).await {
        Ok(admitted) => admitted,
        Err(error) => return vec![Check::error(name, &error)],
    };
    let cleanup = match admitted.cleanup_gap {
        Some(gap) => Check::fail("cleanup", "incomplete after trialnet is killed", gap).optional(),
        None => Check::pass("cleanup", "the cluster removes a killed run by itself"),
    };
    vec![
        Check::pass(
            name,
            format!("{} admitted in a dry run", count(admitted.objects, "object")),
        ),
        cleanup,
    ]
}

async fn check_version(client: &Client) -> Result<Check, InfraError> {
    let info = provider::server_version(client, API_SERVER_TIMEOUT).await?;
    let minor = info.minor.trim_end_matches(|c: char| !c.is_ascii_digit());
    let is_supported = info.major == "1" && minor.parse().is_ok_and(|minor: u32| minor >= MIN_MINOR_VERSION);
    let help = format!("trialnet needs Kubernetes 1.{MIN_MINOR_VERSION} or newer");
    Ok(Check::new("Kubernetes version", is_supported, info.git_version, help))
}

/// Returns the required RBAC permissions that the current credentials lack.
async fn missing_permissions(
    client: &Client,
    required: &Requirements<'_>,
) -> Result<Vec<MissingPermission>, InfraError> {
    let mut missing = Vec::new();
    for (namespace, permissions) in required {
        missing.extend(access::check_for(client, *namespace, permissions).await?);
    }
    Ok(missing)
}

fn check_permissions(missing: Result<Vec<MissingPermission>, InfraError>, required: &Requirements<'_>) -> Vec<Check> {
    let (optional, essential): (Vec<_>, Vec<_>) = match missing {
        Ok(missing) => missing
            .into_iter()
            .partition(|missing| missing.permission.scope == Scope::Optional),
        Err(error) => return vec![Check::error("permissions", &error)],
    };
    let fail = |name, missing: &[MissingPermission]| {
        let help = "bind the role from `trialnet rbac` to these credentials";
        (!missing.is_empty()).then(|| Check::fail(name, format!("missing: {}", missing.iter().join(", ")), help))
    };
    let permissions = required.iter().flat_map(|(_, permissions)| *permissions);
    let permissions = permissions.filter(|permission| permission.scope != Scope::Optional);
    let total: usize = permissions.map(|permission| permission.verbs.len()).sum();
    let granted = Check::pass("permissions", format!("all {total} required permissions granted"));
    let mut checks = vec![fail("permissions", &essential).unwrap_or(granted)];
    checks.extend(fail("optional permissions", &optional).map(Check::optional));
    checks
}

fn check_kube_nodes(
    kube_nodes: Result<Vec<KubeNode>, InfraError>,
    plan: Option<&Plan>,
    pin: Option<&Pin>,
) -> Vec<Check> {
    let (mut usable, unusable): (Vec<_>, Vec<_>) = match kube_nodes {
        Ok(kube_nodes) => kube_nodes.into_iter().partition(|node| node.ready && node.schedulable),
        Err(error) => return vec![Check::error("cluster nodes", &error).optional()],
    };
    let total = count(usable.len() + unusable.len(), "node");
    let mut detail = format!("{} of {total} schedulable", usable.len());
    if !unusable.is_empty() {
        let state = |node: &KubeNode| if node.ready { "unschedulable" } else { "not ready" };
        let mut reasons = unusable.iter().map(|node| format!("{} is {}", node.name, state(node)));
        detail = format!("{detail} ({})", reasons.join(", "));
    }
    let help = "run `kubectl describe nodes` to see why no cluster node is schedulable; `patches` can add a toleration";
    let mut checks = vec![Check::new("cluster nodes", !usable.is_empty(), detail, help)];
    let host_architecture = Platform::assume(Provider::Existing).arch;
    if usable.iter().any(|node| node.architecture != host_architecture) {
        let architectures = usable.iter().map(|node| &node.architecture).sorted().dedup().join(", ");
        let help = "each `image` and `agent_image` must support these architectures; see `trialnet image --arch`";
        checks.push(
            Check::fail(
                "CPU architecture",
                format!("cluster nodes use {architectures}, but this host is {host_architecture}"),
                help,
            )
            .optional(),
        );
    }
    usable.retain(|node| pin.is_none_or(|pin| pin.hostname == node.name));
    checks.push(check_capacity(&usable, plan));
    checks
}

fn check_capacity(kube_nodes: &[KubeNode], plan: Option<&Plan>) -> Check {
    let zero = ResourceAmount::default();
    let free = kube_nodes.iter().map(|node| node.free).fold(zero, ResourceAmount::plus);
    let Some(pods) = plan.map(plan_requests) else {
        return Check::pass(
            "capacity",
            format!("free: {free}; pass a scenario file to check that its pods fit"),
        );
    };
    let requested = pods.iter().copied().fold(zero, ResourceAmount::plus);
    let fits_on_one_node = |pod: &ResourceAmount| kube_nodes.iter().any(|node| node.free.covers(*pod));
    let fits = free.covers(requested) && pods.iter().all(fits_on_one_node);
    let help = "lower `resources` in the scenario's node groups, or free up capacity: `trialnet ps` lists other runs";
    Check::new("capacity", fits, format!("requested: {requested}; free: {free}"), help)
}

/// Returns the resource requests of each pod of the plan: one pod per node, and one for the observer (the process that
/// polls the nodes) if it runs in the cluster.
fn plan_requests(plan: &Plan) -> Vec<ResourceAmount> {
    // Attached pods are already scheduled.
    if plan.network.attach.is_some() {
        return Vec::new();
    }
    let parse =
        |given: &Option<String>, default| quantity::parse(given.as_deref().unwrap_or(default)).unwrap_or_default();
    let pod = |resources: &Resources, containers: usize| ResourceAmount {
        cpu: parse(&resources.cpu, DEFAULT_REQUESTS.0) * containers as u128,
        memory: parse(&resources.memory, DEFAULT_REQUESTS.1) * containers as u128,
        pods: 1,
    };
    let layout = trialnet_chain::chain_by_name(&plan.network.chain).layout(&plan.network);
    let nodes = plan
        .network
        .nodes
        .iter()
        .map(|node| pod(&node.resources, layout.components.len()));
    let observer = (plan.kubernetes.observe == ObserveFrom::Cluster).then(|| pod(&Resources::default(), 1));
    nodes.chain(observer).collect()
}

/// Checks the storage classes, given as their names and whether each is the default.
fn check_storage_class(classes: Result<Vec<(String, bool)>, InfraError>, plan: Option<&Plan>) -> Check {
    let classes = match classes {
        Ok(classes) => classes,
        Err(error) => return Check::error("storage class", &error).optional(),
    };
    let requested = plan.and_then(|plan| plan.kubernetes.storage_class.as_ref());
    let is_usable = |(name, is_default): &(String, bool)| requested.map_or(*is_default, |requested| requested == name);
    let label = |(name, is_default): &(String, bool)| format!("{name}{}", if *is_default { " (default)" } else { "" });
    let (found, names) = (classes.iter().any(is_usable), classes.iter().map(label).join(", "));
    let detail = match requested {
        _ if found => names,
        _ if classes.is_empty() => "none found".to_owned(),
        Some(requested) => format!("{requested} not found; available: {names}"),
        None => format!("no default class; available: {names}"),
    };
    let help = "set `storage_class` in [backend.kubernetes], or set persistence = \"ephemeral\"";
    let uses_volumes = plan.is_none_or(|plan| plan.network.persistence == Persistence::Volume);
    Check::new("storage class", found, detail, help).required_if(uses_volumes)
}

/// Reports that the storage class restricts all pods to one cluster node (`pin`). This is only a warning, unless the
/// plan needs several cluster nodes.
fn check_placement(pin: Result<Pin, InfraError>, plan: Option<&Plan>) -> Check {
    let name = "multi-node volumes";
    let help =
        format!("all pods share one cluster node, which limits capacity and rules out `drain` and `cordon`; {REMEDY}");
    let needs_several = plan.is_some_and(|plan| !plan.dedicated_nodes().is_empty());
    match pin {
        Ok(pin) => Check::fail(name, pin.to_string(), help).required_if(needs_several),
        Err(error) => Check::error(name, &error),
    }
}

/// Checks that Pod Security is enforced. `rejection` is the API server's reason for rejecting a privileged test pod, or
/// `None` if the API server admitted that pod.
fn check_pod_security(rejection: Result<Option<String>, InfraError>) -> Check {
    let name = "Pod Security";
    match rejection {
        Ok(Some(reason)) if reason.contains("PodSecurity") => {
            Check::pass(name, "privileged pods are rejected in `restricted` namespaces")
        }
        Ok(Some(reason)) => Check::pass(name, format!("privileged pods are rejected: {reason}")),
        Ok(None) => {
            let help = "runs still work; enable the PodSecurity admission plugin if the cluster is shared";
            Check::fail(name, "privileged pods are admitted in `restricted` namespaces", help).optional()
        }
        Err(error) => Check::error(name, &error).optional(),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_kubernetes::access::RUN_PERMISSIONS;

    use super::*;
    use crate::commands::doctor;

    fn test_kube_node(name: &str, ready: bool, open: bool, free: ResourceAmount) -> KubeNode {
        KubeNode {
            name: name.into(),
            ready,
            schedulable: open,
            architecture: if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" }.into(),
            free,
        }
    }

    fn rendered(checks: &[Check]) -> String {
        anstream::adapter::strip_str(&doctor::render(checks)).to_string()
    }

    const CAPACITY: ResourceAmount = ResourceAmount {
        cpu: 1000,
        memory: 1 << 40,
        pods: 10,
    };

    #[test]
    fn suitable_cluster_passes_all_checks() {
        let plan = trialnet_report::sample::plan();
        let checks: Vec<Check> = check_permissions(Ok(Vec::new()), &[(None, RUN_PERMISSIONS)])
            .into_iter()
            .chain(check_kube_nodes(
                Ok(vec![
                    test_kube_node("one", true, true, CAPACITY),
                    test_kube_node("two", true, false, CAPACITY),
                ]),
                Some(&plan),
                None,
            ))
            .chain([
                check_storage_class(Ok(vec![("standard".into(), true)]), Some(&plan)),
                check_pod_security(Ok(Some("violates PodSecurity \"restricted:latest\"".into()))),
            ])
            .collect();
        assert!(
            checks.iter().all(|check| check.state == doctor::State::Passed),
            "{}",
            rendered(&checks)
        );
        insta::assert_snapshot!(rendered(&checks));
    }

    #[test]
    fn unsuitable_cluster_fails_checks() {
        let missing = |resource: &str, verb| MissingPermission {
            permission: *RUN_PERMISSIONS.iter().find(|need| need.resource == resource).unwrap(),
            verb,
            reason: String::new(),
        };
        let plan = trialnet_report::sample::plan();
        let small = ResourceAmount { cpu: 60, ..CAPACITY };
        let checks: Vec<Check> = check_permissions(
            Ok(vec![missing("statefulsets.apps", "patch"), missing("nodes", "list")]),
            &[(None, RUN_PERMISSIONS)],
        )
        .into_iter()
        .chain(check_kube_nodes(
            Ok(vec![
                test_kube_node("one", false, true, CAPACITY),
                test_kube_node("two", true, true, small),
            ]),
            Some(&plan),
            None,
        ))
        .chain([
            check_storage_class(Ok(vec![("slow".into(), false)]), Some(&plan)),
            check_pod_security(Ok(None)),
        ])
        .collect();
        insta::assert_snapshot!(rendered(&checks));
        assert_eq!(doctor::exit_code(&checks), crate::exit::INFRASTRUCTURE);
    }

    #[test]
    fn pod_must_fit_on_one_kube_node() {
        let mut plan = trialnet_report::sample::plan();
        plan.network.nodes.truncate(1);
        plan.network.nodes[0].resources.cpu = Some("1500m".into());
        let two = vec![
            test_kube_node("one", true, true, CAPACITY),
            test_kube_node("two", true, true, CAPACITY),
        ];
        let capacity = check_kube_nodes(Ok(two), Some(&plan), None).pop().unwrap();
        assert_eq!(capacity.state, doctor::State::Failed, "{capacity:?}");
    }

    #[test]
    fn in_cluster_observer_counts_toward_capacity() {
        let mut plan = trialnet_report::sample::plan();
        let nodes = plan.network.nodes.len();
        assert_eq!(plan_requests(&plan).len(), nodes);
        plan.kubernetes.observe = ObserveFrom::Cluster;
        assert_eq!(plan_requests(&plan).len(), nodes + 1);
    }
}
