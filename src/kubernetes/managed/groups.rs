//! The groups that the user's own objects deploy in the run's namespace.
//!
//! Each of their nodes has a Service, which exists before its pod so that peers know its address. The pod watch assigns
//! the pods to the nodes, and [`label_pods`] gives each pod the label that its Service selects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1;
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::time::Instant;
use trialnet_backend::{BoxFuture, NodeOps, Objects};
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::kubernetes::objects::{Change, DeployedGroup};
use trialnet_model::record::Record;
use trialnet_model::{Ms, NodeName};

use crate::api::watch::{NamespaceView, Pod, PodGroup};
use crate::attach::AttachedNetwork;
use crate::objects::{self, MANAGED_BY, MANAGER, NODE};
use crate::router::Router;
use crate::run::{Environment, RunPods};

/// Creates the namespace and every node's Service, and makes the nodes dial the Services instead of link proxies.
pub(super) async fn reserve_services(env: &Environment, addresses: &mut Addresses) -> Result<(), InfraError> {
    let (options, _) = env.object_options(&[], &[]).await?;
    let mut manifests = objects::setup::prerequisites(&options);
    for (name, node) in &addresses.nodes {
        let ports = node.ports.iter().map(|(port, number)| (port.as_str(), *number));
        manifests.extend(objects::node_service(name, ports.collect(), &options));
    }
    env.api.apply(&manifests).await?;
    if options.settings.dial_by_name {
        return Ok(());
    }
    let services: Vec<v1::Service> = env.api.list(Some(&env.scope.namespace), NODE).await?;
    let mut ips: BTreeMap<NodeName, IpAddr> = BTreeMap::new();
    for service in &services {
        if let Some(spec) = &service.spec
            && let Some(text) = &spec.cluster_ip
            && let Ok(ip) = text.parse()
        {
            ips.insert(service.name_any().into(), ip);
        }
    }
    for (name, node) in &mut addresses.nodes {
        node.advertised.clear();
        let Some(&ip) = ips.get(name) else { continue };
        for (port, &number) in &node.ports {
            node.advertised.insert(port.clone(), SocketAddr::new(ip, number));
        }
    }
    for (link, address) in &mut addresses.links {
        let Some(direct) = addresses.nodes[&link.to].advertised.get(&link.port) else {
            let error = InfraError::new(InfraCode::ObjectMissing, "the node's Service has no cluster IP");
            return Err(error.on_node(&link.to));
        };
        *address = *direct;
    }
    Ok(())
}

/// Returns the state in which the pod watch starts for a group: it waits for the pods of the first replicas.
pub(super) fn to_pod_group(group: &DeployedGroup) -> Result<PodGroup, InfraError> {
    // Trialnet's own pods never belong to the group, whatever its selector.
    let selector = format!("{},{MANAGED_BY}!={MANAGER}", group.selector);
    PodGroup::new(&selector, &group.nodes, group.replicas)
}

/// Creates the groups' objects, and waits for their pods.
pub(super) async fn create(env: &Environment, pods: &Arc<RunPods>, changes: &[Change]) -> Result<(), InfraError> {
    pods.spawn(label_pods(Arc::clone(pods)));
    for change in changes {
        env.user_objects.make(env, change).await?;
    }
    wait_for_pods(env, pods).await
}

/// Adds to the operations on trialnet's `own` pods those on the namespace's objects, and on the groups' `attached`
/// pods.
pub(super) fn add_to(own: NodeOps, env: &Arc<Environment>, attached: Option<Arc<AttachedNetwork>>) -> NodeOps {
    let mut ops = own.clone();
    if let Some(attached) = attached.clone() {
        let nodes = env.options.settings.deployed.iter().flat_map(|group| &group.nodes);
        let indices = nodes.map(|node| (node.clone(), 1)).collect();
        ops = NodeOps {
            // The node agents apply link faults to all pods at once.
            links: Arc::clone(&own.links),
            ..Router::combine(vec![own, attached.start()], indices, BTreeMap::new())
        };
    }
    let env = Arc::clone(env);
    ops.objects = Some(Arc::new(NamespaceObjects { env, attached }));
    ops
}

/// Gives each pod that runs a deployed node the node's label, and records if it has no persistent volume. Never
/// returns.
async fn label_pods(pods: Arc<RunPods>) {
    let mut watcher = pods.watcher.clone();
    let mut seen = BTreeSet::new();
    loop {
        for pod in watcher.with_view(find_unlabeled) {
            if let Some(node) = pod.node.clone()
                && seen.insert(pod.uid.clone())
                && !pod.has_persistent_volume
            {
                let pod = pod.name.clone();
                pods.record(Record::NoVolume { node, pod });
            }
            let patch = json!({ "metadata": { "uid": pod.uid, "labels": { NODE: pod.node } } });
            // A conflict means that the pod was replaced, and other transient failures are retried in the next pass.
            if let Err(failure) = pods
                .api
                .merge::<v1::Pod>(Some(&pods.scope.namespace), &pod.name, &patch)
                .await
                && !failure.cause.is_transient()
                && watcher
                    .get(&pod.name)
                    .is_some_and(|now| now.uid == pod.uid && now.is_live())
            {
                pods.record(InfraError::from(failure));
                return std::future::pending().await;
            }
        }
        watcher.tick().await;
    }
}

/// Returns the live pods of nodes that lack their node's label.
fn find_unlabeled(view: &NamespaceView) -> Vec<Pod> {
    let of_nodes = view.pods.values().filter(|pod| pod.is_live() && pod.node.is_some());
    of_nodes
        .filter(|pod| pod.labels.get(NODE).map(String::as_str) != pod.node.as_deref())
        .cloned()
        .collect()
}

/// Waits until the first replicas of each group have running pods. Fails early if a pod cannot run, if a group has too
/// many pods, or if it gets none for a known cause.
async fn wait_for_pods(env: &Environment, pods: &RunPods) -> Result<(), InfraError> {
    let mut watcher = pods.watcher.clone();
    let begun = Instant::now();
    loop {
        let mut is_ready = true;
        let mut waits = Vec::new();
        for (index, group) in env.options.settings.deployed.iter().enumerate() {
            let (found, error) = watcher.with_view(|view| {
                let found: Vec<Pod> = view.pods_in(&view.groups[index]).cloned().collect();
                let error = found.iter().find_map(|pod| view.diagnose_pod(pod, Instant::now()));
                (found, error)
            });
            if let Some(error) = error {
                return Err(env.explain(None, error).await);
            }
            if found.len() > group.replicas {
                let message = format!("{}, but has {}", describe_need(group), found.len());
                let help = "change `count`, the selector, or the number of replicas in the objects";
                return Err(InfraError::new(InfraCode::AttachPods, message).with_help(help));
            }
            if found.is_empty() && group.replicas > 0 && begun.elapsed() > env.api.limit().controller_delay() {
                if let Some(cause) = watcher.with_view(explain_no_pods) {
                    let waited = Ms::from(env.api.limit().controller_delay());
                    let message = format!("{}, but has none after {waited}: {cause}", describe_need(group));
                    return Err(InfraError::new(InfraCode::AttachPods, message));
                }
                let wait = format!(
                    "waiting for a controller or an operator to create pods matching {}",
                    group.selector
                );
                waits.push(env.api.waits().begin(wait));
            }
            is_ready &= found.len() == group.replicas;
            is_ready &= found
                .iter()
                .all(|pod| pod.is_running() && pod.labels.contains_key(NODE));
        }
        if is_ready {
            return Ok(());
        }
        watcher.tick().await;
    }
}

fn describe_need(group: &DeployedGroup) -> String {
    let needed = trialnet_model::count(group.replicas, "pod");
    format!("the group {} needs {needed} matching {}", group.name, group.selector)
}

/// Returns why a group has no pods; `None` if its controller may only be slow.
fn explain_no_pods(view: &NamespaceView) -> Option<String> {
    if let Some(event) = view.events.iter().rfind(|event| event.warning && event.kind != "Pod") {
        return Some(format!("{} {} reports: {}", event.kind, event.name, event.message));
    }
    let others: Vec<String> = view
        .pods
        .values()
        .filter(|pod| pod.is_live() && pod.node.is_none() && !pod.labels.contains_key(objects::RUN))
        .map(|pod| pod.name.clone())
        .collect();
    (!others.is_empty()).then(|| format!("the selector does not match {}", trialnet_model::list(&others, 4)))
}

/// The objects in the namespace of a network that trialnet has deployed.
struct NamespaceObjects {
    env: Arc<Environment>,
    /// The nodes of the deployed groups; `None` if there are no such groups.
    attached: Option<Arc<AttachedNetwork>>,
}

impl Objects for NamespaceObjects {
    fn read<'a>(&'a self, object: &'a str) -> BoxFuture<'a, Result<Option<Value>, InfraError>> {
        Box::pin(async move { self.env.user_objects.read(object).await })
    }

    fn change<'a>(&'a self, change: &'a Change) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move {
            self.env.user_objects.check(&self.env, change).await?;
            self.env.user_objects.make(&self.env, change).await
        })
    }

    fn set_replacing(&self, nodes: &[NodeName], is_replacing: bool) {
        if let Some(attached) = &self.attached {
            attached.set_replacing(nodes, is_replacing);
        }
    }
}
