//! Connects a cluster's part of a network to the other clusters, and reports when the connection is lost.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools as _;
use k8s_openapi::api::core::v1;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};
use trialnet_agent::net::monitor;
use trialnet_model::NodeName;
use trialnet_model::error::{Context as _, InfraCode, InfraError};

use crate::api::watch::{NamespaceView, Pod};
use crate::api::{Api, hostname, is_ready, port_forward};
use crate::lifecycle::kube_nodes::fault_label;
use crate::objects::relay::{self, ExposedCluster, MONITOR};
use crate::objects::{self, Manifest, Options, network_policy};
use crate::run::{Environment, RunPods};

/// Timeout for one request to the monitor.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the kubelet may take to report that the monitor has exited.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// For each node or service, the numbers of some of its ports, by name.
pub(crate) type PortsByNode = BTreeMap<NodeName, BTreeMap<String, u16>>;

/// Creates the NodePort Services of the monitor and of these `ports`. None of them is on a `reserved` cluster node.
pub(super) async fn expose(
    env: &Environment,
    ports: &PortsByNode,
    reserved: &[String],
) -> Result<ExposedCluster, InfraError> {
    let (options, _) = env.object_options(&[], &[]).await?;
    let numbers = ports
        .values()
        .flat_map(BTreeMap::values)
        .copied()
        .chain([monitor::PORT]);
    let policy = network_policy::admit_clusters(numbers.collect(), &options);
    env.api.apply(policy.as_slice()).await?;
    let ip = find_external_ip(&env.api, reserved).await?;
    let mut nodes = BTreeMap::new();
    for (node, ports) in ports {
        let ports = ports.iter().map(|(name, number)| (name.as_str(), *number));
        let routes = match objects::peer_service(node, ports.collect(), &options) {
            Some(service) => create_node_ports(&env.api, &service, ip).await?,
            None => BTreeMap::new(),
        };
        nodes.insert(node.clone(), routes);
    }
    let monitor = create_node_ports(&env.api, &relay::monitor_service(&options), ip).await?;
    let Some(&monitor) = monitor.get(&monitor::PORT) else {
        return Err(InfraError::new(
            InfraCode::ClusterLink,
            "the monitor's Service has no port",
        ));
    };
    Ok(ExposedCluster {
        context: env.cluster.context.clone(),
        monitor,
        nodes,
    })
}

/// Creates a NodePort Service, and returns the address of each of its port numbers on the cluster node with this `ip`.
async fn create_node_ports(api: &Api, service: &Manifest, ip: IpAddr) -> Result<BTreeMap<u16, SocketAddr>, InfraError> {
    let created = api.apply_one(service).await?;
    let mut routes = BTreeMap::new();
    // Kubernetes assigns the same NodePort to the TCP and the UDP port with one number.
    for port in created["spec"]["ports"].as_array().into_iter().flatten() {
        let (number, node_port) = serde_json::from_value(serde_json::json!([port["port"], port["nodePort"]]))
            .context(InfraCode::ClusterLink, "the cluster assigned no NodePort")?;
        routes.insert(number, SocketAddr::new(ip, node_port));
    }
    Ok(routes)
}

/// Returns the external IP address, or else the internal one, of a cluster node that no fault disrupts.
async fn find_external_ip(api: &Api, reserved: &[String]) -> Result<IpAddr, InfraError> {
    let mut nodes = api.list::<v1::Node>(None, "").await?;
    nodes.retain(|node| !reserved.contains(&hostname(node)) && fault_label(node).is_none() && is_ready(node));
    let addresses: Vec<_> = nodes
        .into_iter()
        .filter_map(|node| node.status?.addresses)
        .flatten()
        .collect();
    for kind in ["ExternalIP", "InternalIP"] {
        let of_kind = addresses.iter().filter(|address| address.type_ == kind);
        let ips = of_kind.filter_map(|address| address.address.parse().ok());
        // The relays listen on IPv4, so their pods have such an address.
        if let Some(ip) = ips.min_by_key(IpAddr::is_ipv6) {
            return Ok(ip);
        }
    }
    Err(InfraError::new(
        InfraCode::ClusterLink,
        "no cluster node has an IP address",
    ))
}

/// Creates the Service of each node in the `remote` clusters, which selects its relay. Returns the nodes by cluster IP.
pub(super) async fn create_services(
    pods: &RunPods,
    remote: &[ExposedCluster],
    options: &Options,
) -> Result<BTreeMap<IpAddr, NodeName>, InfraError> {
    let mut nodes = BTreeMap::new();
    for node in remote.iter().flat_map(|cluster| cluster.nodes.keys()) {
        let ports = pods.addresses.nodes[node]
            .ports
            .iter()
            .map(|(name, number)| (name.as_str(), *number));
        let Some(service) = objects::node_service(node, ports.collect(), options) else {
            continue;
        };
        let created = pods.api.apply_one(&service).await?;
        let ip = serde_json::from_value(created["spec"]["clusterIP"].clone());
        let ip = ip.context(InfraCode::ClusterLink, "a relay's Service has no cluster IP")?;
        nodes.insert(ip, node.clone());
    }
    Ok(nodes)
}

/// Waits until the relays run and the monitor has reached all `remote` clusters. From then on, the exit of one of them
/// is recorded as an infrastructure error.
pub(super) async fn connect(
    env: &Environment,
    pods: &Arc<RunPods>,
    remote: &[ExposedCluster],
) -> Result<(), InfraError> {
    if remote.is_empty() {
        return Ok(());
    }
    let mut watcher = pods.watcher.clone();
    let relays = remote
        .iter()
        .flat_map(|cluster| cluster.nodes.keys())
        .map(relay::relay_name);
    for name in relays.chain([MONITOR.to_owned()]).collect_vec() {
        while !watcher
            .get(&pods.scope.pod_name(&name))
            .is_some_and(|pod| pod.is_running())
        {
            if let Some(error) = watcher.with_view(|view| view.diagnose_node(&name.as_str().into(), Instant::now())) {
                return Err(env.explain(None, error).await);
            }
            watcher.tick().await;
        }
    }
    let route = describe_route(env, remote);
    // Half of the start timeout, so that the user sees this error rather than a general timeout.
    let deadline = Instant::now() + env.options.start.duration() / 2;
    while timeout(MONITOR_TIMEOUT, read_monitor_status(pods)).await != Ok(Some(monitor::CONNECTED)) {
        if Instant::now() > deadline {
            let error = InfraError::new(InfraCode::ClusterLink, format!("there is no connection {route}"));
            return Err(error.with_help("the pods must reach the NodePorts of the other cluster's nodes"));
        }
        watcher.tick().await;
    }
    pods.spawn(report_first_exit(Arc::clone(pods), route));
    Ok(())
}

/// Makes the monitor probe the `remote` clusters now, because its periodic probes notice a loss seconds later.
/// If the chain `has_failed`, a recent short outage is an error too.
pub(super) async fn check_connection(
    env: &Environment,
    pods: &RunPods,
    remote: &[ExposedCluster],
    has_failed: bool,
) -> Result<(), InfraError> {
    if remote.is_empty() {
        return Ok(());
    }
    let is_lost = match timeout(MONITOR_TIMEOUT, read_monitor_status(pods)).await {
        Ok(Some(monitor::RECONNECTED)) => has_failed,
        Ok(Some(status)) => status != monitor::CONNECTED,
        // The monitor may have just exited. A failure of the port-forward alone says nothing about the route.
        Ok(None) | Err(_) => {
            let exit = pods
                .watcher
                .wait_until(EXIT_REPORT_TIMEOUT, |view| find_exited(view).ok_or("the monitor runs"));
            exit.await.is_ok()
        }
    };
    if is_lost {
        return Err(connection_lost(&describe_route(env, remote), None));
    }
    Ok(())
}

fn describe_route(env: &Environment, remote: &[ExposedCluster]) -> String {
    let others = remote
        .iter()
        .map(|cluster| format!("{} ({})", cluster.context, cluster.monitor))
        .join(" or ");
    format!("from the pods in context {} to {others}", env.cluster.context)
}

/// Builds the error for a `route` that the monitor has lost, or on which the relay of a node has exited.
fn connection_lost(route: &str, relay: Option<NodeName>) -> InfraError {
    let cause = match relay {
        Some(node) => format!("the relay of {node} exited"),
        None => "the monitor's probes failed".to_owned(),
    };
    InfraError::new(InfraCode::ClusterLink, format!("lost the connection {route}: {cause}"))
}

/// Returns the byte that [`monitor::PORT`] sends; `None` if the monitor does not respond.
async fn read_monitor_status(pods: &RunPods) -> Option<u8> {
    let client = pods.api.client().clone();
    let pod = pods.scope.pod_name(MONITOR);
    let connection = port_forward::connect(client, &pods.scope.namespace, &pod, monitor::PORT).await;
    connection.ok()?.read_u8().await.ok()
}

async fn report_first_exit(pods: Arc<RunPods>, route: String) {
    let mut watcher = pods.watcher.clone();
    loop {
        if let Some(pod) = watcher.with_view(find_exited) {
            return pods.record(connection_lost(&route, pod.node));
        }
        watcher.changed().await;
    }
}

/// Returns the pod of a relay or of the monitor whose container has exited. Deleted pods are reported elsewhere.
fn find_exited(view: &NamespaceView) -> Option<Pod> {
    for pod in view.pods.values().filter(|pod| pod.is_relay() && !pod.deleting) {
        if pod.containers.iter().any(|one| one.last_termination().is_some()) {
            return Some(pod.clone());
        }
    }
    None
}
