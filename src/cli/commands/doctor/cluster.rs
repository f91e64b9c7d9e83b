//! The `trialnet doctor` checks of a Kubernetes cluster.

use futures::future::OptionFuture;
use itertools::Itertools;
use trialnet_kubernetes::access::{Activity, Feature, MissingPermission};
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::image::Platform;
use trialnet_kubernetes::inspect::{KubeNode, ResourceAmount};
use trialnet_kubernetes::kube_nodes::check_outage_supported;
use trialnet_kubernetes::node_agents::Source;
use trialnet_kubernetes::objects::namespace_name;
use trialnet_kubernetes::provider::{API_SERVER_TIMEOUT, Flags};
use trialnet_kubernetes::storage::{Pin, REMEDY, Storage};
use trialnet_kubernetes::{access, check_installed_agents, dry_run, image, inspect, node_agents, provider, storage};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::{Plan, Provider, count};
use trialnet_run::backend::used_features;

use super::CheckResult;
use crate::commands::render::{PodImages, network_options, objects_with_images};

/// Checks the cluster that the `networks` would use, which are an example unless the user `has_scenario`. Returns the
/// results and the cluster's type, such as kind; the type is `None` if no cluster could be selected.
pub(super) async fn checks(
    flags: &Flags,
    networks: &[Plan],
    has_scenario: bool,
) -> (Vec<CheckResult>, Option<Provider>) {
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
        Err(error) => return (vec![CheckResult::error("cluster", &error)], None),
    };
    let mut checks = vec![CheckResult::pass("cluster", format!("{cluster}, {}", cluster.server))];
    match provider::supported_version(&client, API_SERVER_TIMEOUT).await {
        Ok(info) => checks.push(CheckResult::pass("Kubernetes version", info.git_version)),
        Err(error) => {
            let is_old = error.code() == InfraCode::ClusterVersion;
            checks.push(CheckResult::error(
                if is_old { "Kubernetes version" } else { "API server" },
                &error,
            ));
            return (checks, Some(cluster.provider));
        }
    }
    let (kube_nodes, security, loading, platform) = Box::pin(async {
        tokio::join!(
            inspect::kube_nodes(&client, &settings.patches),
            OptionFuture::from(shared.is_none().then(|| inspect::check_pod_security(&client))),
            image::check_loading(&cluster),
            Platform::read(cluster.provider, &client),
        )
    })
    .await;
    let is_attached = plan.is_some_and(|plan| plan.network.attach.is_some());
    let api = Api::new(client).in_context(&cluster.context);
    for network in networks
        .iter()
        .unique_by(|network| (used_features(network), &network.scenario, network.network_name()))
    {
        checks.extend(Box::pin(check_permissions(&api, network, shared)).await);
    }
    let uses_volumes = networks
        .iter()
        .any(|network| used_features(network).contains(&Feature::Volumes));
    let storage = uses_volumes.then(|| storage::check(&api, settings.storage_class.as_deref()));
    let storage = OptionFuture::from(storage).await;
    let pin = storage.as_ref().and_then(|storage| storage.as_ref().ok()?.pin.as_ref());
    checks.extend(check_kube_nodes(kube_nodes, plan, pin));
    checks.extend(storage.as_ref().map(describe_storage));
    checks.extend(pin.map(|pin| check_placement(pin, plan)));
    if plan.is_some_and(Plan::has_cluster_outage)
        && let Err(error) = check_outage_supported(&cluster)
    {
        checks.push(CheckResult::error("node failures", &error));
    }
    checks.extend(security.map(check_pod_security));
    checks.push(match loading {
        Ok(detail) => CheckResult::pass("images", detail),
        Err(error) => CheckResult::fail(
            "images",
            format!("cannot be loaded into the {cluster}"),
            error.to_string(),
        ),
    });
    if plan.map_or(platform.can_load, |plan| {
        !is_attached || plan.agent_requirements().any()
    }) {
        let exe = std::env::current_exe().unwrap_or_default();
        checks.push(
            match image::Agent::choose(
                settings,
                &platform,
                &exe,
                trialnet_chains::Registry::current().has_own_chains(),
            ) {
                Ok(agent) => CheckResult::pass("agent", agent.to_string()),
                Err(error) => CheckResult::error("agent", &error),
            },
        );
    }
    let own_pods = networks.iter().filter(|network| network.network.attach.is_none());
    for network in own_pods.unique_by(|network| network.network_name()) {
        checks.extend(Box::pin(check_admission(&api, network, shared, platform.clone())).await);
    }
    let agent_users = networks
        .iter()
        .filter(|network| !has_scenario || network.agent_requirements().any());
    for network in agent_users.unique_by(|network| network.network_name()) {
        let check = Box::pin(check_node_agent(&api, network, shared, platform.clone())).await;
        checks.push(check.required_if(has_scenario));
    }
    (checks.into_iter().unique().collect(), Some(cluster.provider))
}

/// Submits a network's objects and pods as a dry run, and checks that the cluster would remove a killed run.
async fn check_admission(api: &Api, plan: &Plan, shared: Option<&str>, platform: Platform) -> Vec<CheckResult> {
    let name = "admission";
    let exe = std::env::current_exe().unwrap_or_default();
    let images = |specs: &[_]| PodImages::choose(plan, specs, platform, &exe);
    let (objects, options) = match objects_with_images(plan, &trialnet_run::run_id(), &[], shared, images) {
        Ok(rendered) => rendered,
        // Other checks report a missing binary or image.
        Err(error) => {
            return vec![CheckResult::error(name, &error).required_if(error.code() == InfraCode::ClusterConfig)];
        }
    };
    let admitted = match dry_run::submit(api, objects, options).await {
        Ok(admitted) => admitted,
        Err(error) => return vec![CheckResult::error(name, &error)],
    };
    let cleanup = match admitted.cleanup_gap {
        Some(gap) => CheckResult::fail("cleanup", "incomplete after trialnet is killed", gap).optional(),
        None => CheckResult::pass("cleanup", "the cluster removes a killed run by itself"),
    };
    vec![
        CheckResult::pass(
            name,
            format!("{} admitted in a dry run", count(admitted.objects, "object")),
        ),
        cleanup,
    ]
}

/// Checks the node agents that a network would use: the installed ones, or else the admission of its own.
async fn check_node_agent(api: &Api, plan: &Plan, shared: Option<&str>, platform: Platform) -> CheckResult {
    let (run, exe) = (trialnet_run::run_id(), std::env::current_exe().unwrap_or_default());
    let existing = plan
        .network
        .attach
        .as_ref()
        .map(|attach| attach.namespace.as_str())
        .or(shared);
    let check = async {
        match node_agents::choose(api, &run, existing).await? {
            Source::Installed(agents) => Ok(format!("installed, {}", check_installed_agents(api, &agents).await?)),
            Source::Own(namespace) => {
                let options = network_options(plan, &run, PodImages::choose(plan, &[], platform, &exe)?);
                node_agents::check_admission(api, &options, &namespace).await?;
                Ok("not installed; a run can deploy its own".to_owned())
            }
        }
    };
    match Box::pin(check).await {
        Ok(detail) => CheckResult::pass("node agent", detail),
        Err(error) => CheckResult::error("node agent", &error),
    }
}

/// Checks the permissions that a run of the network checks, and the optional ones.
async fn check_permissions(api: &Api, plan: &Plan, shared: Option<&str>) -> Vec<CheckResult> {
    let own = namespace_name(&plan.title(), "doctor");
    let activity = match (&plan.network.attach, shared) {
        (Some(attach), _) => Activity::Attach(&attach.namespace),
        (None, Some(shared)) => Activity::SharedNamespace(shared),
        (None, None) => Activity::Run(&own),
    };
    let mut missing = Vec::new();
    for activity in activity.with_kube_nodes(!plan.dedicated_nodes().is_empty() || plan.has_cluster_outage(), &own) {
        match access::find_missing(api, activity, &used_features(plan)).await {
            Ok(found) => missing.push((activity, found)),
            Err(error) => return vec![CheckResult::error("permissions", &error)],
        }
    }
    describe_permissions(&missing)
}

fn describe_permissions(missing: &[(Activity<'_>, Vec<MissingPermission>)]) -> Vec<CheckResult> {
    let essential = missing
        .iter()
        .try_for_each(|(activity, missing)| access::reject_missing(*activity, missing));
    if let Err(error) = essential {
        return vec![CheckResult::error("permissions", &error)];
    }
    let mut checks = vec![CheckResult::pass("permissions", "all required permissions granted")];
    let optional = missing.iter().flat_map(|(_, missing)| missing).join(", ");
    if !optional.is_empty() {
        let help = "bind the role from `trialnet rbac` to these credentials";
        checks.push(CheckResult::fail("optional permissions", format!("missing: {optional}"), help).optional());
    }
    checks
}

fn check_kube_nodes(
    kube_nodes: Result<Vec<KubeNode>, InfraError>,
    plan: Option<&Plan>,
    pin: Option<&Pin>,
) -> Vec<CheckResult> {
    let (mut usable, unusable): (Vec<_>, Vec<_>) = match kube_nodes {
        Ok(kube_nodes) => kube_nodes.into_iter().partition(|node| node.ready && node.schedulable),
        Err(error) => return vec![CheckResult::error("cluster nodes", &error).optional()],
    };
    let total = count(usable.len() + unusable.len(), "node");
    let mut detail = format!("{} of {total} schedulable", usable.len());
    if !unusable.is_empty() {
        let state = |node: &KubeNode| if node.ready { "unschedulable" } else { "not ready" };
        let mut reasons = unusable.iter().map(|node| format!("{} is {}", node.name, state(node)));
        detail = format!("{detail} ({})", reasons.join(", "));
    }
    let help = "run `kubectl describe nodes` to see why no cluster node is schedulable; `patches` can add a toleration";
    let mut checks = vec![CheckResult::new("cluster nodes", !usable.is_empty(), detail, help)];
    let host_architecture = Platform::assume(Provider::Existing).arch;
    if usable.iter().any(|node| node.architecture != host_architecture) {
        let architectures = usable.iter().map(|node| &node.architecture).sorted().dedup().join(", ");
        let help = "each `image` and `agent_image` must support these architectures; see `trialnet image --arch`";
        checks.push(
            CheckResult::fail(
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

fn check_capacity(kube_nodes: &[KubeNode], plan: Option<&Plan>) -> CheckResult {
    let zero = ResourceAmount::default();
    let free = kube_nodes.iter().map(|node| node.free).fold(zero, ResourceAmount::plus);
    let Some(pods) = plan.map(plan_requests) else {
        return CheckResult::pass(
            "capacity",
            format!("free: {free}; pass a scenario file to check that its pods fit"),
        );
    };
    let requested = pods.iter().copied().fold(zero, ResourceAmount::plus);
    let fits_on_one_node = |pod: &ResourceAmount| kube_nodes.iter().any(|node| node.free.covers(*pod));
    let fits = free.covers(requested) && pods.iter().all(fits_on_one_node);
    let help = "lower `resources` in the scenario's node groups, or free up capacity: `trialnet ps` lists other runs";
    CheckResult::new("capacity", fits, format!("requested: {requested}; free: {free}"), help)
}

fn plan_requests(plan: &Plan) -> Vec<ResourceAmount> {
    let layout = trialnet_chains::chain_by_name(&plan.network.chain).layout(&plan.network);
    trialnet_kubernetes::pod_requests(plan, layout.components.len())
}

fn describe_storage(storage: &Result<Storage, InfraError>) -> CheckResult {
    match storage {
        Ok(storage) => CheckResult::pass(
            "storage class",
            storage.class.as_deref().unwrap_or("not checked, or existing volumes"),
        ),
        Err(error) => CheckResult::error("storage class", error),
    }
}

/// Reports that the storage class restricts all pods to one cluster node (`pin`). This is only a warning, unless the
/// plan needs several cluster nodes.
fn check_placement(pin: &Pin, plan: Option<&Plan>) -> CheckResult {
    let name = "multi-node volumes";
    let help =
        format!("all pods share one cluster node, which limits capacity and rules out `drain` and `cordon`; {REMEDY}");
    let needs_several = plan.is_some_and(|plan| !plan.dedicated_nodes().is_empty());
    CheckResult::fail(name, pin.to_string(), help).required_if(needs_several)
}

/// Checks that Pod Security is enforced. `rejection` is the API server's reason for rejecting a privileged test pod, or
/// `None` if the API server admitted that pod.
fn check_pod_security(rejection: Result<Option<String>, InfraError>) -> CheckResult {
    let name = "Pod Security";
    match rejection {
        Ok(Some(reason)) if reason.contains("PodSecurity") => {
            CheckResult::pass(name, "privileged pods are rejected in `restricted` namespaces")
        }
        Ok(Some(reason)) => CheckResult::pass(name, format!("privileged pods are rejected: {reason}")),
        Ok(None) => {
            let help = "runs still work; enable the PodSecurity admission plugin if the cluster is shared";
            CheckResult::fail(name, "privileged pods are admitted in `restricted` namespaces", help).optional()
        }
        Err(error) => CheckResult::error(name, &error).optional(),
    }
}

#[cfg(test)]
mod tests {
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

    fn rendered(checks: &[CheckResult]) -> String {
        anstream::adapter::strip_str(&doctor::render(checks)).to_string()
    }

    const CAPACITY: ResourceAmount = ResourceAmount {
        cpu: 1000,
        memory: 1 << 40,
        pods: 10,
    };

    fn sample_plan() -> Plan {
        let mut plan = trialnet_samples::run::plan();
        let chain = trialnet_chains::chain_by_name(&plan.network.chain);
        plan.network.adapter_definition = trialnet_samples::empty_network(chain).adapter_definition;
        plan
    }

    #[test]
    fn suitable_cluster_passes_all_checks() {
        let plan = sample_plan();
        let checks: Vec<CheckResult> = describe_permissions(&[])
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
                describe_storage(&Ok(Storage {
                    class: Some("standard".into()),
                    ..Storage::default()
                })),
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
        let activity = Activity::Run("trialnet-test");
        let missing = |resource: &str, verb| MissingPermission {
            permission: activity
                .permissions(&[].into())
                .into_iter()
                .find(|one| one.resource == resource)
                .unwrap(),
            verb,
        };
        let plan = sample_plan();
        let small = ResourceAmount { cpu: 60, ..CAPACITY };
        let checks: Vec<CheckResult> = [missing("statefulsets.apps", "patch"), missing("nodes", "list")]
            .into_iter()
            .flat_map(|missing| describe_permissions(&[(activity, vec![missing])]))
            .chain(check_kube_nodes(
                Ok(vec![
                    test_kube_node("one", false, true, CAPACITY),
                    test_kube_node("two", true, true, small),
                ]),
                Some(&plan),
                None,
            ))
            .chain([check_pod_security(Ok(None))])
            .collect();
        insta::assert_snapshot!(rendered(&checks));
        assert_eq!(doctor::exit_code(&checks), trialnet_report::exit::INFRASTRUCTURE);
    }

    #[test]
    fn pod_must_fit_on_one_kube_node() {
        let mut plan = sample_plan();
        plan.network.nodes.truncate(1);
        plan.network.nodes[0].resources.cpu = Some("1500m".into());
        let two = vec![
            test_kube_node("one", true, true, CAPACITY),
            test_kube_node("two", true, true, CAPACITY),
        ];
        let capacity = check_kube_nodes(Ok(two), Some(&plan), None).pop().unwrap();
        assert_eq!(capacity.state, doctor::State::Failed, "{capacity:?}");
    }
}
