//! Builds the Kubernetes objects of a run. This module never contacts a cluster, and its output is deterministic.
//!
//! Each node has a single-replica StatefulSet, a Service, a ConfigMap and, if it has keys, a Secret. All nodes listen
//! on `0.0.0.0` at the chain's default ports. A node reaches a peer through a loopback address in its own pod, where
//! its supervisor proxies to the peer's Service.

pub mod client;
pub mod images;
pub mod job;
pub mod lease;
pub mod node_agents;
pub mod observer;
pub mod setup;
pub(crate) mod workers;

mod files;
mod manifest;
pub(crate) mod network_policy;
mod parameters;
pub(crate) mod patch;
pub(crate) mod pod;
pub(crate) mod relay;
mod scope;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::SystemTime;

use itertools::Itertools as _;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota, Secret, Service};
use serde_json::{Value, json};
use trialnet_model::definition::spec::{Addresses, Component, NodeAddresses, NodeRequest, NodeSpec, Program};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkShape};
use trialnet_model::kubernetes::quantity::Quantity;
use trialnet_model::{Kubernetes, LinkFaults, Ms, NodeName, Persistence, PullPolicy, PullSecret, containers};

pub(crate) use self::files::{find_supervisor_spec, select_uploads};
use self::manifest::with;
pub use self::manifest::{Kind, Manifest};
pub use self::scope::{RUN, RunScope, pod_name};

/// The name under which trialnet manages objects: its field manager, and the value of the [`MANAGED_BY`] label.
pub const MANAGER: &str = "trialnet";
/// The label that every object carries, with the value [`MANAGER`].
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The label that holds the name of the scenario that an object was created for.
pub const SCENARIO: &str = "trialnet.dev/scenario";
/// The label with the node's name, on all objects of that node.
pub const NODE: &str = "trialnet.dev/node";
/// The label, with the value `true`, on the pods of voting nodes, which the PodDisruptionBudget selects.
pub const VOTING: &str = "trialnet.dev/voting";
/// The annotation of a namespace or lease that says who started the run, as `user@host pid`. The label with this key
/// holds only `user`.
pub const OWNER: &str = "trialnet.dev/owner";
/// The annotation with the time after which a namespace or lease may be deleted, RFC 3339 in UTC.
pub const EXPIRES: &str = "trialnet.dev/expires";
/// The well-known label with a cluster node's host name, which affinities and node selectors match.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
/// The label on control-plane nodes.
pub(crate) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The label selector that matches the Kubernetes objects of every trialnet run.
pub(crate) const ANY_RUN: &str = "app.kubernetes.io/managed-by=trialnet,trialnet.dev/run";

/// The base name of the Job and the Service of a run's [`lease`].
pub(crate) const LEASE: &str = "trialnet-lease";

/// The type of the Secrets that hold credentials for registries.
pub(crate) const PULL_SECRET_TYPE: &str = "kubernetes.io/dockerconfigjson";
/// The only key in a Secret of the type [`PULL_SECRET_TYPE`].
pub(crate) const PULL_SECRET_KEY: &str = ".dockerconfigjson";
/// An empty Docker configuration, which stands in for registry credentials that are unknown or redacted.
const PULL_SECRET_PLACEHOLDER: &[u8] = br#"{"auths":{}}"#;

/// The port on which the supervisor in a pod's first container accepts requests. Further containers count up from it.
const CONTROL_PORT_BASE: u16 = 20_000;
/// The offset from a peer's port to the port of the local proxy for the link to that peer. The two ports must differ,
/// because the local node may itself listen on the peer's port number.
const LINK_PORT_OFFSET: u16 = 10_000;
/// A component's default resource requests: (cpu, memory). They are small enough for ten networks to fit on a host with
/// two CPUs, half of which kind's own pods request. A request does not limit usage.
pub const DEFAULT_REQUESTS: (&str, &str) = ("20m", "64Mi");
/// The size of a node's PersistentVolumeClaim if the scenario sets no `storage`.
const DEFAULT_STORAGE: &str = "1Gi";

/// The run-wide settings from which a run's Kubernetes objects are built, together with the node specs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The run ID, which labels every object.
    pub run: String,
    /// The name of the scenario, which labels every object.
    pub scenario: String,
    /// The user and process that started the run, as `user@host pid`; `None` omits the [`OWNER`] annotation.
    pub owner: Option<String>,
    /// The run IDs of all parts of the scenario, whose pods may connect to this part's.
    pub related_runs: Vec<String>,
    /// The namespace of the run's objects.
    pub scope: RunScope,
    /// The UID of the run's [`lease`], which owns all other objects; `None` before it exists.
    pub lease_uid: Option<String>,
    /// The scenario's `[backend.kubernetes]` settings.
    pub settings: Kubernetes,
    /// Where nodes keep their data: in PersistentVolumeClaims, or in `emptyDir` volumes that are deleted with the pod.
    pub persistence: Persistence,
    /// The fault lease: faults are reverted automatically if trialnet does not renew them for this long.
    pub fault_lease: Ms,
    /// The image that contains the trialnet binary, which every pod needs.
    pub own_image: Image,
    /// The image of each node component, by (node, component). Components without an entry run in [`Self::own_image`].
    pub images: BTreeMap<(NodeName, String), Image>,
    /// The contents of the image pull Secrets. Missing ones, as in `trialnet render`, get a placeholder.
    pub credentials: BTreeMap<PullSecret, ByteString>,
    /// The nodes with voting power, whose pods the PodDisruptionBudget covers.
    pub voting: Vec<NodeName>,
    /// The PodDisruptionBudget's `minAvailable`, counted in voting nodes; `None` creates no PodDisruptionBudget.
    pub min_available: Option<u32>,
    /// The chain nodes that each need a cluster node to themselves, because a fault will disrupt that cluster node.
    pub dedicated: BTreeSet<NodeName>,
    /// The nodes whose processes start only after the node agent has mounted its FUSE file system on their home.
    pub fuse_nodes: BTreeSet<NodeName>,
    /// Whether the objects hold the values of secret parameters, because they are created rather than shown.
    pub reveals_secrets: bool,
    /// The cluster nodes that are reserved for faults; empty if not chosen yet.
    pub reserved_kube_nodes: ReservedKubeNodes,
    /// The number of pods that connect the cluster to the network's other clusters.
    pub relay_pods: usize,
    /// The host name of the cluster node to which all pods are restricted, because only it has writable volumes.
    pub pinned_to: Option<String>,
    /// The `kubernetes.io/arch` that all pods must select; see [`images::Images::required_arch`].
    pub arch: Option<String>,
    /// The link faults that a new pod starts with, so that an upgraded node cannot bypass an active partition.
    pub shapes: Vec<LinkShape>,
    /// The digest of the token with which trialnet authenticates to the supervisors; empty in `trialnet render`.
    pub token_digest: String,
    /// The time after which the namespace may be deleted, RFC 3339 in UTC; `None` if it never expires.
    pub expires: Option<String>,
}

/// The host names of the cluster nodes that are reserved for the targets of cluster node faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReservedKubeNodes {
    /// Those of all networks of the scenario. No other pod runs on them.
    pub all: Vec<String>,
    /// Those for the nodes in [`Options::dedicated`].
    pub own: Vec<String>,
}

impl Options {
    /// Returns the name of the run's own namespace. A run in a shared namespace creates it only to own its node agents
    /// or to identify itself on the cluster nodes that it disrupts.
    pub(crate) fn own_namespace(&self) -> String {
        namespace_name(&self.scenario, &self.run)
    }

    /// Creates an object like [`Manifest::new`], and applies the user's patches. Its [`NODE`] label names its node.
    fn build<K: Kind>(&self, fields: Value) -> Manifest {
        let node = fields["metadata"]["labels"][NODE].as_str().map(str::to_owned);
        self.build_for::<K>(node.as_deref(), fields)
    }

    /// Like [`Self::build`], for an object that belongs to `node` without having its label.
    fn build_for<K: Kind>(&self, node: Option<&str>, fields: Value) -> Manifest {
        let mut object = Manifest::new::<K>(fields);
        patch::apply(&self.settings.patches, &object.resource.kind, node, &mut object.value);
        object
    }

    /// Returns the reference that makes the run's lease the owner of an object; `None` before the lease exists.
    fn lease_reference(&self) -> Option<Value> {
        let uid = self.lease_uid.as_ref()?;
        Some(json!({ "apiVersion": "batch/v1", "kind": "Job", "name": self.scope.name(LEASE), "uid": uid }))
    }

    /// Marks one of the user's objects as the run's, with its pods and claims, so that the lease's end removes them.
    pub(crate) fn add_ownership(&self, object: &mut Manifest) {
        let metadata = json!({ "labels": { RUN: self.run }, "ownerReferences": [self.lease_reference()] });
        patch::merge(&mut object.value["metadata"], &metadata);
        if let Some(pod) = object.value.pointer_mut("/spec/template")
            && pod["spec"]["containers"].is_array()
        {
            patch::merge(&mut pod["metadata"], &json!({ "labels": metadata["labels"] }));
        }
        if let Some(Value::Array(claims)) = object.value.pointer_mut("/spec/volumeClaimTemplates") {
            for claim in claims {
                patch::merge(claim, &json!({ "metadata": metadata }));
            }
        }
    }

    /// Returns a selector for the run's pods that have these `labels`.
    fn select_pods(&self, labels: Value) -> Value {
        with(labels, json!({ RUN: self.scope.run_label() }))
    }

    /// Returns the size of each PersistentVolumeClaim, as a Kubernetes quantity.
    fn volume_size(&self) -> &str {
        self.settings.storage.as_deref().unwrap_or(DEFAULT_STORAGE)
    }
}

/// A container image, and the binary to run in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The image reference in the pod spec.
    pub name: String,
    /// The binary's path in the image, or its name on the image's PATH; `None` runs the trialnet binary.
    pub program: Option<String>,
    /// How the pod searches the image for the binary, if `program` is only a guess.
    pub search: Option<trialnet_agent::process::launch::ProgramSearch>,
    /// The `imagePullPolicy` of containers that use this image.
    pub pull: PullPolicy,
    /// Whether the image contains the run's agent. Otherwise an init container copies the agent into the pod.
    pub has_agent: bool,
}

/// Returns the name of a run's namespace: `trialnet-<scenario>-<run>`, at most 63 characters.
#[must_use]
pub fn namespace_name(scenario: &str, run: &str) -> String {
    let run = label_value(&run.to_ascii_lowercase()).replace(['.', '_'], "-");
    let available = 63 - "trialnet--".len();
    let run = &run[..run.len().min(20)];
    let scenario: String = scenario.chars().take(available - run.len()).collect();
    let scenario = label_value(&scenario.to_ascii_lowercase()).replace(['.', '_'], "-");
    format!("trialnet-{scenario}-{run}").trim_end_matches('-').to_owned()
}

/// Returns the current time plus `ahead`, as RFC 3339 in UTC, for the [`EXPIRES`] annotation.
#[must_use]
pub fn expires_in(ahead: Ms) -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + ahead.duration()).to_string()
}

/// Returns the port on which a component's supervisor listens, on the pod's 127.0.0.1.
///
/// # Panics
/// With more than 45,000 components.
pub(crate) fn control_port(component_index: usize) -> u16 {
    let index = u16::try_from(component_index).expect("a pod has few components");
    CONTROL_PORT_BASE + index
}

/// Returns the loopback port on which the supervisor of a component accepts tunnels to the component's ports.
pub(crate) fn tunnel_port(component_index: usize) -> u16 {
    // The upper half of the reserved ports.
    control_port(component_index) + 500
}

/// Assigns the addresses that each node listens on, and the loopback address of each link's proxy.
///
/// # Errors
/// If a node's port conflicts with one of its link proxies, or is too high for the link port offset.
pub fn addresses(node_requests: &[NodeRequest], links: &[LinkId], scope: &RunScope) -> Result<Addresses, InfraError> {
    let mut addresses = Addresses::default();
    let mut indices = BTreeMap::new();
    for (index, request) in node_requests.iter().enumerate() {
        let node = node_addresses(request, index, scope);
        addresses.nodes.insert(request.node.clone(), node);
        indices.insert(request.node.as_str(), index);
    }
    for link in links {
        let address = link_address(link, &indices, &addresses.nodes)?;
        addresses.links.insert(link.clone(), address);
    }
    Ok(addresses)
}

/// Returns the addresses of the node with this index.
fn node_addresses(request: &NodeRequest, index: usize, scope: &RunScope) -> NodeAddresses {
    let mut ports = BTreeMap::new();
    let mut advertised = BTreeMap::new();
    for port in &request.ports {
        ports.insert(port.name.to_string(), port.number);
        if port.is_peer
            && let Some(address) = proxy_address(index, port.number)
        {
            advertised.insert(port.name.to_string(), address);
        }
    }
    let volumes = request.volumes.iter();
    NodeAddresses {
        ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        host: scope.name(&request.node),
        ports,
        advertised,
        volumes: volumes
            .map(|volume| (volume.clone(), pod::volume_path(volume)))
            .collect(),
    }
}

/// Returns the loopback address at which the proxy for `link` listens, in the pod of the node that opens the
/// connection.
fn link_address(
    link: &LinkId,
    index: &BTreeMap<&str, usize>,
    nodes: &BTreeMap<NodeName, NodeAddresses>,
) -> Result<SocketAddr, InfraError> {
    let LinkId { from, to, port } = link;
    let known = index
        .get(to.as_str())
        .zip(nodes.get(to).and_then(|to| to.ports.get(port)));
    let (Some((&at, &number)), Some(dialer)) = (known, nodes.get(from)) else {
        let message = format!("the link {from} -> {to} ({port}) names an unknown node or port");
        return Err(render_error(from, message));
    };
    let Some(address) = proxy_address(at, number) else {
        let message = format!(
            "port `{port}` of {to} is {number}, but must be at most 55535, because trialnet proxies it on that \
             port plus 10000"
        );
        return Err(render_error(from, message));
    };
    let listen = address.port();
    if let Some((name, _)) = dialer.ports.iter().find(|(_, number)| **number == listen) {
        let message =
            format!("port `{name}` is {listen}, but trialnet needs that port to proxy connections to {to}:{number}");
        return Err(render_error(from, message));
    }
    Ok(address)
}

/// Returns the address of the proxy that leads to the port `number` of the node with this index; `None` if the port is
/// too high. The address is the same in every pod, so the node can advertise it.
fn proxy_address(index: usize, number: u16) -> Option<SocketAddr> {
    let third = u8::try_from(index / 250).ok()?;
    let fourth = u8::try_from(1 + index % 250).ok()?;
    let port = number.checked_add(LINK_PORT_OFFSET)?;
    Some(SocketAddr::from(([127, 77, third, fourth], port)))
}

/// Builds the run's Namespace. It enforces the `restricted` Pod Security Standard, or `baseline` if the user's objects
/// define pods.
#[must_use]
pub fn namespace(options: &Options) -> Manifest {
    let user = options.owner.as_deref().and_then(|owner| owner.split('@').next());
    let standard = if options.settings.deployed.is_empty() {
        "restricted"
    } else {
        "baseline"
    };
    let own_labels = json!({ "pod-security.kubernetes.io/enforce": standard, OWNER: user.map(label_value) });
    options.build::<Namespace>(json!({ "metadata": {
        "name": options.own_namespace(),
        "labels": with(labels(options), own_labels),
        "annotations": { OWNER: options.owner, EXPIRES: options.expires },
    } }))
}

/// Returns the name under which an image pull Secret is copied into a run's namespace. The name contains a dot, so it
/// cannot collide with a node's Secret.
fn pull_secret_name(secret: &PullSecret) -> String {
    format!("pull.{}", secret.name)
}

/// Builds a copy of each image pull Secret (`pull_secrets` in the scenario).
fn pull_secrets(options: &Options) -> Vec<Manifest> {
    let placeholder = ByteString(PULL_SECRET_PLACEHOLDER.to_vec());
    let mut copies = Vec::new();
    for secret in &options.settings.pull_secrets {
        copies.push(options.build::<Secret>(json!({
            "metadata": meta(&pull_secret_name(secret), options),
            "type": PULL_SECRET_TYPE,
            "data": { PULL_SECRET_KEY: options.credentials.get(secret).unwrap_or(&placeholder) },
        })));
    }
    copies
}

/// Builds the namespace's ResourceQuota for the nodes, the relays, and a job or the observer. CPU and memory
/// are limited only by the scenario's `quota`, because an admission controller may add containers.
pub(crate) fn quota(specs: &[NodeSpec], options: &Options) -> Result<Manifest, InfraError> {
    // Kubernetes releases a deleted object's share late, and charges even a request whose object already exists. A
    // controller with a stale cache sends such requests, and so does a retry.
    const HEADROOM: usize = 4;
    let claims: usize = match options.persistence {
        Persistence::Volume => specs.iter().map(|spec| HEADROOM * spec.volumes.len()).sum(),
        Persistence::Memory | Persistence::Ephemeral => 0,
    };
    let hard = json!({
        "pods": (HEADROOM * (specs.len() + 1 + options.relay_pods)).to_string(),
        "persistentvolumeclaims": claims.to_string(),
        "requests.storage": parse_quantity("storage", options.volume_size())?.times(claims).ceil().to_string(),
    });
    // The needs of the user's own pods are unknown.
    let hard = if options.settings.deployed.is_empty() {
        hard
    } else {
        json!({})
    };
    Ok(options.build::<ResourceQuota>(json!({
        "metadata": meta("plan", options),
        "spec": { "hard": with(hard, json!(options.settings.quota)) },
    })))
}

/// Builds the objects of each node, in apply order. Skips the nodes that the user's own objects deploy.
///
/// # Errors
/// If a spec cannot become a pod: a name is not a DNS label, the user is root, the files do not fit into its volume,
/// or an image is missing.
pub fn nodes(
    specs: &[NodeSpec],
    addresses: &Addresses,
    links: &[LinkId],
    options: &Options,
) -> Result<Vec<Manifest>, InfraError> {
    let mut objects = Vec::new();
    let mut shared_files = BTreeSet::new();
    let mut file_names = files::FileNames::default();
    let mut outbound = links.iter().cloned().into_group_map_by(|link| link.from.clone());
    for spec in specs.iter().filter(|spec| !options.settings.is_deployed(&spec.name)) {
        if let Some(problem) = find_spec_problem(spec, addresses, &options.scope) {
            return Err(render_error(&spec.name, problem));
        }
        let links = outbound.remove(&spec.name).unwrap_or_default();
        let mounted = files::MountedFiles::new(spec, addresses, &links, options, &mut file_names)?;
        for (name, content) in &mounted.shared {
            if shared_files.insert(name.clone()) {
                let file = (name, content.inline_bytes());
                objects.push(files::config_map(&meta(name, options), [file], options));
            }
        }
        objects.extend(mounted.objects(&node_meta(&spec.name, options), options));
        let all_ports = spec
            .components
            .iter()
            .flat_map(|component| ports(spec, component, addresses));
        objects.extend(node_service(&spec.name, all_ports.collect(), options));
        objects.push(pod::node_stateful_set(spec, addresses, &mounted, options)?);
    }
    Ok(objects)
}

/// Builds the objects of the nodes and, in a namespace of the run's own, their ResourceQuota.
///
/// # Errors
/// As [`nodes`], or if a resource request is not a valid quantity.
pub fn network(
    specs: &[NodeSpec],
    addresses: &Addresses,
    links: &[LinkId],
    options: &Options,
) -> Result<Vec<Manifest>, InfraError> {
    let mut objects = Vec::new();
    if !options.scope.is_shared() {
        objects.push(quota(specs, options)?);
    }
    objects.extend(nodes(specs, addresses, links, options)?);
    Ok(objects)
}

/// Builds the Service that gives a node a stable address. It also routes to a pod that is not ready, since peers
/// discover each other through it. If nodes dial by name, it is headless, so that its name resolves to the pod.
pub(crate) fn node_service(node: &NodeName, ports: BTreeMap<&str, u16>, options: &Options) -> Option<Manifest> {
    // The API rejects a Service without ports, and such a node has no inbound connections.
    if ports.is_empty() {
        return None;
    }
    let mut exposed = Vec::new();
    for (name, number) in &ports {
        exposed.push(json!({ "name": port_name(name), "port": number, "protocol": "TCP" }));
    }
    // Packet rules also act on UDP, so nodes may reach each other that way.
    if options.settings.link_faults == LinkFaults::Packets {
        for (name, number) in ports {
            exposed.push(json!({ "name": format!("{}-udp", port_name(name)), "port": number, "protocol": "UDP" }));
        }
    }
    Some(options.build::<Service>(json!({
        "metadata": node_meta(node, options),
        "spec": {
            "type": "ClusterIP",
            "clusterIP": options.settings.dial_by_name.then_some("None"),
            "publishNotReadyAddresses": true,
            "selector": options.select_pods(json!({ NODE: node })),
            "ports": exposed,
        },
    })))
}

/// Builds the Service at which other clusters reach these ports of a node; `None` if there are none.
pub(crate) fn peer_service(node: &NodeName, ports: BTreeMap<&str, u16>, options: &Options) -> Option<Manifest> {
    let mut service = node_service(node, ports, options)?;
    service.value["metadata"]["name"] = options.scope.name(&format!("{node}-peers")).into();
    service.value["spec"]["type"] = "NodePort".into();
    service.value["spec"].as_object_mut()?.remove("clusterIP");
    Some(service)
}

/// Returns the name and number of each of a component's ports.
fn ports<'a>(
    spec: &NodeSpec,
    component: &'a Component,
    addresses: &'a Addresses,
) -> impl Iterator<Item = (&'a str, u16)> {
    let numbers = addresses.nodes.get(&spec.name).map(|reserved| &reserved.ports);
    component
        .ports
        .iter()
        .filter_map(move |name| Some((name.as_str(), *numbers?.get(name)?)))
}

/// Returns a component's (CPU, memory) requests.
fn requests(component: &Component) -> Result<(Quantity, Quantity), InfraError> {
    let own = &component.resources;
    let cpu = request("cpu", &own.cpu, &own.cpu_limit, DEFAULT_REQUESTS.0)?;
    let memory = request("memory", &own.memory, &own.memory_limit, DEFAULT_REQUESTS.1)?;
    Ok((cpu, memory))
}

/// Returns the request for one resource. If none is `given`, it is the `default` or the `limit`, whichever is lower.
fn request(what: &str, given: &Option<String>, limit: &Option<String>, default: &str) -> Result<Quantity, InfraError> {
    match (given, limit) {
        (Some(given), _) => parse_quantity(what, given),
        (None, Some(limit)) => Ok(parse_quantity(what, limit)?.min(parse_quantity(what, default)?)),
        (None, None) => parse_quantity(what, default),
    }
}

fn parse_quantity(what: &str, text: &str) -> Result<Quantity, InfraError> {
    Quantity::parse(text).ok_or_else(|| {
        let message = format!("{what} is \"{text}\", which is not a Kubernetes quantity such as 500m, 64Mi or 2");
        InfraError::new(InfraCode::Render, message)
    })
}

fn render_error(node: &NodeName, message: impl Into<String>) -> InfraError {
    InfraError::new(InfraCode::Render, message).on_node(node)
}

/// Returns why a node cannot run as a pod: a name is not valid in Kubernetes, a port is taken, or it runs as root.
fn find_spec_problem(spec: &NodeSpec, addresses: &Addresses, scope: &RunScope) -> Option<String> {
    let node = &spec.name;
    // The pod's `controller-revision-hash` label is the name plus eleven characters.
    let longest = 52 - scope.prefix().len();
    if !is_dns_label(node, longest) {
        return Some(format!(
            "the node name {node} must be at most {longest} letters, digits and dashes"
        ));
    }
    let Some(reserved) = addresses.nodes.get(node) else {
        return Some(format!("{node} has no listen addresses assigned"));
    };
    if spec.components.is_empty() {
        return Some(format!("{node} has no component"));
    }
    let mut names = BTreeSet::from([containers::INSTALL, containers::RECEIVE]);
    for Component { name, user, ports, .. } in &spec.components {
        if !is_dns_label(name, 63) || !names.insert(name) {
            return Some(format!(
                "the component name {name} must be unique and consist of lower-case letters, digits and dashes"
            ));
        }
        if *user == Some(0) {
            return Some(format!(
                "the component {name} runs as root, which the `restricted` Pod Security Standard forbids"
            ));
        }
        if let Some(port) = ports.iter().find(|port| !reserved.ports.contains_key(*port)) {
            return Some(format!(
                "the component {name} lists the port `{port}`, which has no port number"
            ));
        }
    }
    let control = CONTROL_PORT_BASE..CONTROL_PORT_BASE + 1000;
    if let Some((port, number)) = reserved.ports.iter().find(|(_, number)| control.contains(number)) {
        return Some(format!(
            "port `{port}` is {number}, but trialnet reserves the ports 20000 to 20999 in every pod"
        ));
    }
    for volume in &spec.volumes {
        if !is_dns_label(volume, 30) || volume.starts_with("trialnet") {
            return Some(format!(
                "the volume name {volume} must be letters, digits and dashes, and not start with `trialnet`"
            ));
        }
    }
    None
}

/// Returns the labels common to all objects of a run.
fn labels(options: &Options) -> Value {
    json!({ MANAGED_BY: MANAGER, RUN: label_value(&options.run), SCENARIO: label_value(&options.scenario) })
}

/// Returns the metadata of the run's object with this base name.
pub(crate) fn meta(name: &str, options: &Options) -> Value {
    json!({
        "name": options.scope.name(name),
        "namespace": options.scope.namespace,
        "labels": labels(options),
        "ownerReferences": [options.lease_reference()],
    })
}

fn node_meta(node: &NodeName, options: &Options) -> Value {
    let mut meta = meta(node, options);
    meta["labels"][NODE] = node.as_str().into();
    meta
}

/// Returns the image that `options` assign to a node's component; fails if there is none.
fn image_of<'a>(spec: &NodeSpec, component: &Component, options: &'a Options) -> Result<&'a Image, InfraError> {
    let key = (spec.name.clone(), component.name.clone());
    match options.images.get(&key) {
        Some(image) => Ok(image),
        None if component.program == Program::Trialnet => Ok(&options.own_image),
        None => Err(render_error(
            &spec.name,
            format!("the component {} needs an image", component.name),
        )),
    }
}

/// Returns whether `text` is an RFC 1035 DNS label, as Service names must be.
fn is_dns_label(text: &str, longest: usize) -> bool {
    text.len() <= longest
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && !text.ends_with('-')
        && text.chars().all(|char| matches!(char, 'a'..='z' | '0'..='9' | '-'))
}

/// Converts `name` to a valid container port name: at most 15 letters, digits and single dashes.
fn port_name(name: &str) -> String {
    let words = name.split(|char: char| !char.is_ascii_alphanumeric());
    let name = words.filter(|word| !word.is_empty()).join("-");
    name[..name.len().min(15)].trim_matches('-').to_ascii_lowercase()
}

/// Converts `text` to a valid label value: at most 63 letters, digits, dashes, underscores and dots, starting and
/// ending with a letter or digit.
fn label_value(text: &str) -> String {
    let value = text.replace(|char: char| !char.is_ascii_alphanumeric() && !"_.".contains(char), "-");
    let value = value.trim_start_matches(['-', '_', '.']);
    value[..value.len().min(63)]
        .trim_end_matches(['-', '_', '.'])
        .to_owned()
}

#[cfg(test)]
pub(crate) mod tests;
