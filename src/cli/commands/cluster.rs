//! The cluster checks of `trialnet doctor`.

use std::collections::BTreeSet;

use trialnet_kubernetes::access::{MissingPermission, Permission, RUN_PERMISSIONS, Scope};
use trialnet_kubernetes::api::Api;
use trialnet_kubernetes::inspect::{KubeNode, ResourceAmount};
use trialnet_kubernetes::kube_nodes::check_outage_supported;
use trialnet_kubernetes::objects::{DEFAULT_REQUESTS, quantity};
use trialnet_kubernetes::provider::{API_SERVER_TIMEOUT, Cluster};
use trialnet_kubernetes::storage::{Pin, REMEDY};
use trialnet_kubernetes::{Client, access, image, inspect, provider};
use trialnet_model::error::InfraError;
use trialnet_model::{Kubernetes, ObserveFrom, Persistence, Plan, Provider, Resources};
use trialnet_report::describe::count;

use super::ClusterArgs;
use super::doctor::Check;

/// The oldest Kubernetes 1.x version in which every feature that a run uses is stable (Pod Security is the most
/// recent).
const MIN_MINOR_VERSION: u32 = 27;

/// Checks the cluster that a run would use and, given a plan, whether the plan fits. Also returns the cluster's
/// provider, or `None` if no cluster could be selected.
pub(super) async fn checks(args: &ClusterArgs, plan: Option<&Plan>) -> (Vec<Check>, Option<Provider>) {
    let settings = plan.map_or_else(Kubernetes::default, |plan| plan.kubernetes.clone());
    let connection = async {
        let cluster = provider::choose_async(&settings, &args.flags()).await?;
        let client = cluster.client().await?;
        Ok::<_, InfraError>((cluster, client))
    };
    let (cluster, client) = match connection.await {
        Ok(connection) => connection,
        Err(error) => return (vec![failed("cluster", &error)], None),
    };
    let mut checks = vec![check("cluster", true, format!("{cluster}, {}", cluster.server), "")];
    match provider::server_version(&client, API_SERVER_TIMEOUT).await {
        Ok(info) => {
            let minor = info
                .minor
                .trim_end_matches(|c: char| !c.is_ascii_digit())
                .parse::<u32>();
            let is_supported = info.major == "1" && minor.is_ok_and(|minor| minor >= MIN_MINOR_VERSION);
            checks.push(check(
                "Kubernetes version",
                is_supported,
                info.git_version,
                &format!("trialnet needs 1.{MIN_MINOR_VERSION} or newer"),
            ));
        }
        Err(error) => {
            checks.push(failed("API server", &error));
            return (checks, Some(cluster.provider));
        }
    }
    let needs = plan.map_or_else(|| vec![(None, RUN_PERMISSIONS)], access::required_permissions);
    let (missing_permissions, kube_nodes, classes, security, loading, platform) = Box::pin(async {
        tokio::join!(
            missing_permissions_for(&client, &needs),
            inspect::kube_nodes(&client),
            inspect::storage_classes(&client),
            inspect::check_pod_security(&client),
            image::check_loading(&cluster),
            image::Platform::read(cluster.provider, &client),
        )
    })
    .await;
    checks.extend(check_permissions(missing_permissions, &needs));
    let persistence = plan.map_or(Persistence::Volume, |plan| plan.network.persistence);
    let pin = match plan.is_some_and(|plan| plan.network.attach.is_some()) {
        true => Ok(None),
        false => Pin::find(&Api::new(client), persistence, settings.storage_class.as_deref()).await,
    };
    checks.extend(check_kube_nodes(
        kube_nodes,
        plan,
        pin.as_ref().ok().and_then(Option::as_ref),
    ));
    checks.push(check_storage_class(classes, plan));
    checks.extend(check_placement(pin, plan));
    if plan.is_some_and(Plan::has_cluster_outage) {
        checks.extend(
            check_outage_supported(&cluster)
                .err()
                .map(|error| failed("node failures", &error)),
        );
    }
    checks.push(check_pod_security(security));
    checks.push(check_images(&cluster, loading));
    if plan.map_or(platform.can_load, |plan| {
        plan.network.attach.is_none() || plan.agent_requirements().any()
    }) {
        let exe = std::env::current_exe().unwrap_or_default();
        checks.push(match image::Agent::choose(&settings, &platform, &exe) {
            Ok(agent) => check("agent", true, agent.to_string(), ""),
            Err(error) => failed("agent", &error),
        });
    }
    (checks, Some(cluster.provider))
}

fn check(name: &str, ok: bool, detail: impl Into<String>, help: &str) -> Check {
    Check {
        name: name.to_owned(),
        ok,
        optional: false,
        detail: detail.into(),
        help: Some(help.to_owned()).filter(|help| !help.is_empty()),
    }
}

/// Marks a check as optional.
fn optional(check: Check) -> Check {
    Check {
        optional: true,
        ..check
    }
}

fn failed(name: &str, error: &InfraError) -> Check {
    let InfraError {
        code,
        expected,
        observed,
        ..
    } = error;
    check(
        name,
        false,
        format!("expected: {expected}"),
        &format!("{observed} ({code})"),
    )
}

/// Returns the RBAC permissions in `needs` that the current credentials lack.
async fn missing_permissions_for(
    client: &Client,
    needs: &[(Option<&str>, &'static [Permission])],
) -> Result<Vec<MissingPermission>, InfraError> {
    let mut missing = Vec::new();
    for (namespace, needs) in needs {
        missing.extend(access::check_for(client, *namespace, needs).await?);
    }
    Ok(missing)
}

fn check_permissions(
    missing_permissions: Result<Vec<MissingPermission>, InfraError>,
    needs: &[(Option<&str>, &'static [Permission])],
) -> Vec<Check> {
    let missing = match missing_permissions {
        Ok(missing) => missing,
        Err(error) => return vec![failed("permissions", &error)],
    };
    let (extras, needed): (Vec<_>, Vec<_>) = missing.iter().partition(|one| one.permission.scope == Scope::Optional);
    let all: usize = (needs.iter())
        .flat_map(|(_, needs)| *needs)
        .filter(|need| need.scope != Scope::Optional)
        .map(|need| need.verbs.len())
        .sum();
    let help = "bind the role from `trialnet rbac` to these credentials";
    let list = |missing: &[&MissingPermission]| missing.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let mut checks = vec![if needed.is_empty() {
        check(
            "permissions",
            true,
            format!("all {all} required permissions granted"),
            help,
        )
    } else {
        check("permissions", false, format!("missing: {}", list(&needed)), help)
    }];
    if !extras.is_empty() {
        checks.push(optional(check(
            "optional permissions",
            false,
            format!("missing: {}", list(&extras)),
            help,
        )));
    }
    checks
}

fn check_kube_nodes(
    kube_nodes: Result<Vec<KubeNode>, InfraError>,
    plan: Option<&Plan>,
    pin: Option<&Pin>,
) -> Vec<Check> {
    let kube_nodes = match kube_nodes {
        Ok(kube_nodes) => kube_nodes,
        Err(error) => return vec![optional(failed("cluster nodes", &error))],
    };
    let mut schedulable: Vec<&KubeNode> = kube_nodes
        .iter()
        .filter(|kube_node| kube_node.ready && kube_node.schedulable)
        .collect();
    let unschedulable: Vec<String> = kube_nodes
        .iter()
        .filter(|kube_node| !kube_node.ready || !kube_node.schedulable)
        .map(|kube_node| {
            format!(
                "{} {}",
                kube_node.name,
                if kube_node.ready {
                    "is unschedulable"
                } else {
                    "is not ready"
                }
            )
        })
        .collect();
    let mut detail = format!(
        "{} of {} schedulable",
        schedulable.len(),
        count(kube_nodes.len(), "node")
    );
    if !unschedulable.is_empty() {
        detail = format!("{detail} ({})", unschedulable.join(", "));
    }
    let mut checks = vec![check(
        "cluster nodes",
        !schedulable.is_empty(),
        detail,
        "see `kubectl describe nodes`",
    )];
    let architectures = BTreeSet::from_iter(schedulable.iter().map(|kube_node| kube_node.architecture.as_str()));
    if architectures
        .iter()
        .any(|arch| *arch != image::Platform::assume(Provider::Existing).arch)
    {
        let detail = format!("differs from this host's: {}", Vec::from_iter(architectures).join(", "));
        let help = "each `image` and `agent_image` must support these architectures; see `trialnet image --arch`";
        checks.push(optional(check("CPU architecture", false, detail, help)));
    }
    schedulable.retain(|kube_node| pin.is_none_or(|pin| pin.hostname == kube_node.name));
    let free = schedulable
        .iter()
        .fold(ResourceAmount::default(), |sum, kube_node| sum.plus(kube_node.free));
    let Some(plan) = plan else {
        checks.push(check(
            "capacity",
            true,
            format!("free: {free}; pass a scenario file to check that it fits"),
            "",
        ));
        return checks;
    };
    let requests = plan_requests(plan);
    let (each, sum) = (
        requests.iter(),
        requests
            .iter()
            .fold(ResourceAmount::default(), |sum, one| sum.plus(*one)),
    );
    // Each pod must fit on a single cluster node.
    let placed = each
        .clone()
        .all(|pod| schedulable.iter().any(|kube_node| kube_node.free.covers(*pod)));
    let detail = format!("requested: {sum}; free: {free}");
    checks.push(check(
        "capacity",
        free.covers(sum) && placed,
        detail,
        "lower the groups' `resources`, or free up capacity: `trialnet ps` lists other runs",
    ));
    checks
}

/// Returns the resource requests of each pod: one per node, summed over its components, and one for an in-cluster
/// observer.
fn plan_requests(plan: &Plan) -> Vec<ResourceAmount> {
    let (cpu, memory) = DEFAULT_REQUESTS;
    let amount = |given: &Option<String>, default: &str| {
        quantity::parse(given.as_deref().unwrap_or(default)).unwrap_or_default()
    };
    let observes = plan.kubernetes.observe == ObserveFrom::Cluster;
    let observer = observes.then(Resources::default);
    // Attached pods are already scheduled.
    if plan.network.attach.is_some() {
        return Vec::new();
    }
    let components = trialnet_chain::adapter(&plan.network.chain)
        .layout(&plan.network)
        .components
        .len() as u128;
    let nodes = plan.network.nodes.iter().map(|node| (&node.resources, components));
    nodes
        .chain(observer.iter().map(|resources| (resources, 1)))
        .map(|(resources, containers)| ResourceAmount {
            cpu: amount(&resources.cpu, cpu) * containers,
            memory: amount(&resources.memory, memory) * containers,
            pods: 1,
        })
        .collect()
}

fn check_storage_class(classes: Result<Vec<(String, bool)>, InfraError>, plan: Option<&Plan>) -> Check {
    let requested = plan.and_then(|plan| plan.kubernetes.storage_class.clone());
    let volumes = plan.is_none_or(|plan| plan.network.persistence == Persistence::Volume);
    let classes = match classes {
        Ok(classes) => classes,
        Err(error) => return optional(failed("storage class", &error)),
    };
    let names: Vec<_> = classes
        .iter()
        .map(|(name, default)| {
            if *default {
                format!("{name} (default)")
            } else {
                name.clone()
            }
        })
        .collect();
    let ok = match &requested {
        Some(requested) => classes.iter().any(|(name, _)| name == requested),
        None => classes.iter().any(|(_, default)| *default),
    };
    let detail = match (names.is_empty(), &requested) {
        (true, _) => "none found".to_owned(),
        (false, Some(requested)) if !ok => format!("{requested} not found; available: {}", names.join(", ")),
        (false, None) if !ok => format!("no default class; available: {}", names.join(", ")),
        (false, _) => names.join(", "),
    };
    let help = "set `storage_class` in [backend.kubernetes], or set persistence = \"ephemeral\"";
    Check {
        optional: !volumes,
        ..check("storage class", ok, detail, help)
    }
}

/// Explains a storage class that restricts all pods to one cluster node. Fails only if the plan needs more.
fn check_placement(pin: Result<Option<Pin>, InfraError>, plan: Option<&Plan>) -> Option<Check> {
    let name = "multi-node volumes";
    let pin = match pin {
        Ok(pin) => pin?,
        Err(error) => return Some(failed(name, &error)),
    };
    let help = format!("this rules out `drain` and `cordon`, and only that node's capacity counts; {REMEDY}");
    Some(Check {
        optional: plan.is_none_or(|plan| plan.dedicated_nodes().is_empty()),
        ..check(name, false, pin.to_string(), &help)
    })
}

fn check_pod_security(response: Result<Option<String>, InfraError>) -> Check {
    let check = match response {
        Ok(Some(refusal)) if refusal.contains("PodSecurity") => check(
            "Pod Security",
            true,
            "privileged pods are rejected in `restricted` namespaces",
            "",
        ),
        Ok(Some(refusal)) => check(
            "Pod Security",
            true,
            format!("privileged pods are rejected: {refusal}"),
            "",
        ),
        Ok(None) => check(
            "Pod Security",
            false,
            "privileged pods are admitted in `restricted` namespaces",
            "runs still work; enable the PodSecurity admission plugin if the cluster is shared",
        ),
        Err(error) => failed("Pod Security", &error),
    };
    optional(check)
}

fn check_images(cluster: &Cluster, loading: Result<String, InfraError>) -> Check {
    match loading {
        Ok(detail) => check("images", true, detail, ""),
        Err(error) => {
            let check = failed("images", &error);
            Check {
                detail: format!("cannot be loaded into the {cluster}"),
                ..check
            }
        }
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
        assert!(checks.iter().all(|check| check.ok), "{}", rendered(&checks));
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
            Ok(vec![missing("statefulsets", "patch"), missing("nodes", "list")]),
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
        assert!(!capacity.ok, "{capacity:?}");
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
