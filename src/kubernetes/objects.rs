//! Builds the Kubernetes objects of a run. This module never contacts a cluster, and its output is deterministic.
//!
//! Each node has a single-replica StatefulSet, a Service, a ConfigMap and, if it has keys, a Secret. All nodes listen
//! on `0.0.0.0` at the chain's default ports. A node reaches a peer through a loopback address in its own pod, where
//! its supervisor proxies to the peer's Service.

pub mod images;
pub mod job;
pub mod observer;
pub mod quantity;

mod files;
pub(crate) mod pod;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use k8s_openapi::ByteString;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, LimitRange, LimitRangeItem, LimitRangeSpec, Namespace, ResourceQuota, ResourceQuotaSpec, Secret,
    Service, ServicePort, ServiceSpec,
};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::core::ApiResource;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::link::{LinkId, LinkShape};
use trialnet_model::spec::{Addresses, Component, NodeAddresses, NodeRequest, NodeSpec, Program};
use trialnet_model::{Kubernetes, Ms, NodeName, Persistence, PullPolicy, PullSecret};

use crate::credentials::{self, Credentials};

/// The field manager for server-side apply.
pub const MANAGER: &str = "trialnet";
/// The label that every object carries, with the value [`MANAGER`].
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The label with the run's id.
pub const RUN: &str = "trialnet.dev/run";
/// The label with the scenario's name.
pub const SCENARIO: &str = "trialnet.dev/scenario";
/// The label with the node's name, on all objects of that node.
pub const NODE: &str = "trialnet.dev/node";
/// The label, with the value `true`, of the pods that the disruption budget counts.
pub const VOTING: &str = "trialnet.dev/voting";
/// The namespace annotation that identifies the run's owner. Also a label, with only the user name.
pub const OWNER: &str = "trialnet.dev/owner";
/// The namespace annotation with the time after which it may be deleted, RFC 3339 in UTC.
pub const EXPIRES: &str = "trialnet.dev/expires";

/// The first control port of a pod's supervisors.
const CONTROL_PORT_BASE: u16 = 20_000;
/// Added to a peer's port to get the link proxy's port, so that the proxy does not conflict with a node that listens on
/// `0.0.0.0`.
const LINK_PORT_OFFSET: u16 = 10_000;
/// A component's default resource requests: (cpu, memory). They are small enough for ten networks to fit on a host with
/// two CPUs, half of which kind's own pods request. A request does not limit usage.
pub const DEFAULT_REQUESTS: (&str, &str) = ("20m", "64Mi");
/// The default volume size.
const DEFAULT_STORAGE: &str = "1Gi";

/// The inputs, other than node specs, for building a run's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The id of the run.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
    /// The run's owner, for display; `None` omits the annotation.
    pub owner: Option<String>,
    /// The namespace; see [`namespace_name`].
    pub namespace: String,
    /// The scenario's `[backend.kubernetes]` settings.
    pub settings: Kubernetes,
    /// Whether volumes are PersistentVolumeClaims or are deleted with the pod.
    pub persistence: Persistence,
    /// How long faults stay active without a renewal.
    pub lease: Ms,
    /// The command prefix that runs trialnet in any container.
    pub agent_command: Vec<String>,
    /// The image that contains trialnet itself.
    pub own_image: Image,
    /// The image of each component that is not trialnet itself.
    pub images: BTreeMap<(NodeName, String), Image>,
    /// The contents of the Secrets listed in `pull_secrets`. A Secret that was not read (in `render`) is copied with a
    /// placeholder.
    pub credentials: Credentials,
    /// The nodes whose pods the disruption budget counts.
    pub voting: Vec<NodeName>,
    /// The disruption budget's `minAvailable`; `None` creates no budget.
    pub min_available: Option<u32>,
    /// The nodes that need a dedicated cluster node.
    pub dedicated: BTreeSet<NodeName>,
    /// The `kubernetes.io/hostname` labels of the cluster nodes reserved for dedicated use; empty if not chosen yet.
    pub reserved_kube_nodes: Vec<String>,
    /// The `kubernetes.io/hostname` of the cluster node on which all pods must run; see [`crate::api::storage`].
    pub pinned_to: Option<String>,
    /// The `kubernetes.io/arch` that all pods must select; see [`images::Images::required_arch`].
    pub arch: Option<String>,
    /// The link faults that apply in new pods until their supervisors receive an update.
    pub shapes: Vec<LinkShape>,
    /// The digest of the token that the supervisors require; empty where no run will connect to them.
    pub token_digest: String,
    /// The time after which the namespace may be deleted, RFC 3339 in UTC; `None` if it never expires.
    pub expires: Option<String>,
}

/// An image and the binary to run in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The image reference in the pod spec.
    pub name: String,
    /// The binary's path in the image, or its name on the image's PATH; `None` for trialnet itself.
    pub program: Option<String>,
    /// The image pull policy.
    pub pull: PullPolicy,
}

/// A Kubernetes object of a run.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each is the Kubernetes kind of that name")]
#[expect(clippy::large_enum_variant, reason = "a run has a few hundred of them")]
pub enum Object {
    Namespace(Namespace),
    ResourceQuota(ResourceQuota),
    LimitRange(LimitRange),
    PodDisruptionBudget(PodDisruptionBudget),
    ConfigMap(ConfigMap),
    Secret(Secret),
    Service(Service),
    StatefulSet(StatefulSet),
}

/// Evaluates an expression on the inner object, whatever its kind.
macro_rules! each {
    ($object:expr, $inner:ident => $value:expr) => {
        match $object {
            Object::Namespace($inner) => $value,
            Object::ResourceQuota($inner) => $value,
            Object::LimitRange($inner) => $value,
            Object::PodDisruptionBudget($inner) => $value,
            Object::ConfigMap($inner) => $value,
            Object::Secret($inner) => $value,
            Object::Service($inner) => $value,
            Object::StatefulSet($inner) => $value,
        }
    };
}

impl Object {
    /// Returns the kind, for example `StatefulSet`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        fn kind<K: k8s_openapi::Resource>(_: &K) -> &'static str {
            K::KIND
        }
        each!(self, object => kind(object))
    }

    /// Returns the object's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }

    /// Returns the object's namespace, or `None` for a Namespace.
    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.metadata().namespace.as_deref()
    }

    /// Returns the API resource of the object's kind.
    #[must_use]
    pub fn resource(&self) -> ApiResource {
        fn resource<K: kube::Resource<DynamicType = ()>>(_: &K) -> ApiResource {
            ApiResource::erase::<K>(&())
        }
        each!(self, object => resource(object))
    }

    /// Serializes the object to JSON, including `apiVersion` and `kind`.
    ///
    /// # Panics
    /// Never: these types have only string keys.
    #[must_use]
    pub fn value(&self) -> serde_json::Value {
        each!(self, object => serde_json::to_value(object)).expect("objects have only string keys")
    }

    /// Serializes the object as a YAML document that starts with `---`.
    ///
    /// # Errors
    /// If serialization fails, which would be a bug.
    pub fn yaml(&self) -> Result<String, InfraError> {
        yaml(&self.value())
    }

    /// Replaces each value of a Secret with `REDACTED`, or, in a pull secret, with a placeholder that the API server
    /// accepts. Other kinds are unchanged.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        if let Self::Secret(Secret {
            data: Some(data),
            type_,
            ..
        }) = &mut self
        {
            let credentials = type_.as_deref() == Some(credentials::TYPE);
            let instead = if credentials {
                credentials::PLACEHOLDER
            } else {
                b"REDACTED"
            };
            for value in data.values_mut() {
                *value = ByteString(instead.to_vec());
            }
        }
        self
    }

    fn metadata(&self) -> &ObjectMeta {
        each!(self, object => &object.metadata)
    }
}

/// Serializes an object as a YAML document that starts with `---`.
pub(crate) fn yaml(object: &serde_json::Value) -> Result<String, InfraError> {
    let options = serde_saphyr::ser_options! {
        // Never fold lines: line breaks may be significant in embedded files.
        folded_wrap_chars: 1 << 24,
    };
    let text = serde_saphyr::to_string_with_options(object, options).map_err(|error| {
        infra_error(
            "infra/internal",
            "an object that can be serialized as YAML",
            error.to_string(),
        )
    })?;
    Ok(format!("---\n{text}"))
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

/// Returns the name of a node's pod.
#[must_use]
pub fn pod_name(node: &str) -> String {
    format!("{node}-0")
}

/// Returns the port on which a component's supervisor listens, on the pod's 127.0.0.1.
///
/// # Panics
/// With more than 45,000 components.
#[must_use]
pub fn control_port(component_index: usize) -> u16 {
    let index = u16::try_from(component_index).expect("a pod has few components");
    CONTROL_PORT_BASE + index
}

/// Assigns each node's listen addresses and the addresses of its links.
///
/// # Errors
/// If a node's port conflicts with one of its link proxies, or is too high for the link port offset.
pub fn addresses(node_requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
    let nodes = node_requests.iter().map(|node| {
        let of = NodeAddresses {
            ip: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            ports: (node.ports.iter())
                .map(|port| (port.name.to_string(), port.number))
                .collect(),
            volumes: (node.volumes.iter())
                .map(|volume| (volume.clone(), pod::volume_path(volume)))
                .collect(),
        };
        (node.node.clone(), of)
    });
    let nodes: BTreeMap<NodeName, NodeAddresses> = nodes.collect();
    let index: BTreeMap<&str, usize> = (node_requests.iter().enumerate())
        .map(|(index, node)| (node.node.as_str(), index))
        .collect();
    let reserved = links.iter().map(|link| {
        let address = link_address(link, &index, &nodes)?;
        Ok((link.clone(), address))
    });
    let links = reserved.collect::<Result<_, InfraError>>()?;
    Ok(Addresses { nodes, links })
}

/// Returns the loopback address, in the dialing node's pod, of the link's proxy.
fn link_address(
    link: &LinkId,
    index: &BTreeMap<&str, usize>,
    nodes: &BTreeMap<NodeName, NodeAddresses>,
) -> Result<SocketAddr, InfraError> {
    let LinkId { from, to, port } = link;
    let reject = |expected: &str, observed: String| Err(node_infra_error("infra/render", from, expected, observed));
    let known = index
        .get(to.as_str())
        .zip(nodes.get(to).and_then(|to| to.ports.get(port)));
    let (Some((&at, &number)), Some(dialling)) = (known, nodes.get(from)) else {
        return reject(
            "a link between nodes of the plan, to a port that the target has",
            format!("{from} -> {to} ({port})"),
        );
    };
    let Some(listen) = number.checked_add(LINK_PORT_OFFSET) else {
        return reject(
            "a linked port of at most 55535, since its link proxy listens on that port plus 10000",
            format!("port `{port}` of {to} is {number}"),
        );
    };
    if let Some((name, _)) = dialling.ports.iter().find(|(_, number)| **number == listen) {
        return reject(
            "no conflict between a node's ports and its link proxies, which listen on the peer's port plus 10000",
            format!("port `{name}` is {listen}, which the link to {to} needs"),
        );
    }
    let third = u8::try_from(at / 250);
    let fourth = u8::try_from(1 + at % 250).expect("at most 250");
    match third {
        Ok(third) => Ok(SocketAddr::from(([127, 77, third, fourth], listen))),
        Err(_) => reject("at most 64000 nodes", format!("{} nodes", index.len())),
    }
}

/// Builds the run's Namespace and namespace-wide objects, in apply order. Apply [`quota`] after them.
#[must_use]
pub fn namespace(options: &Options) -> Vec<Object> {
    let metadata = ObjectMeta {
        name: Some(options.namespace.clone()),
        labels: Some({
            let mut labels = labels(options);
            labels.insert("pod-security.kubernetes.io/enforce".into(), "restricted".into());
            let user = options.owner.as_deref().and_then(|owner| owner.split('@').next());
            labels.extend(user.map(|user| (OWNER.into(), label_value(user))));
            labels
        }),
        annotations: Some(
            [(OWNER, &options.owner), (EXPIRES, &options.expires)]
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value.clone()?)))
                .collect(),
        )
        .filter(|annotations: &BTreeMap<_, _>| !annotations.is_empty()),
        ..ObjectMeta::default()
    };
    let mut objects = vec![
        Object::Namespace(Namespace {
            metadata,
            ..Namespace::default()
        }),
        // Default requests, so that the quota does not reject pods that declare none. There are no default limits,
        // since they could be lower than a node's requests.
        Object::LimitRange(LimitRange {
            metadata: meta("defaults", options),
            spec: Some(LimitRangeSpec {
                limits: vec![LimitRangeItem {
                    type_: "Container".into(),
                    default_request: Some(quantities([
                        ("cpu", DEFAULT_REQUESTS.0.to_owned()),
                        ("memory", DEFAULT_REQUESTS.1.to_owned()),
                    ])),
                    ..LimitRangeItem::default()
                }],
            }),
        }),
    ];
    if let Some(min) = options.min_available {
        objects.push(Object::PodDisruptionBudget(PodDisruptionBudget {
            metadata: meta("voting", options),
            spec: Some(PodDisruptionBudgetSpec {
                min_available: Some(IntOrString::Int(i32::try_from(min).unwrap_or(i32::MAX))),
                selector: Some(LabelSelector {
                    match_labels: Some(BTreeMap::from([(VOTING.to_owned(), "true".to_owned())])),
                    ..LabelSelector::default()
                }),
                ..PodDisruptionBudgetSpec::default()
            }),
            ..PodDisruptionBudget::default()
        }));
    }
    objects.extend(
        options
            .settings
            .pull_secrets
            .iter()
            .map(|secret| copy_pull_secret(secret, options)),
    );
    objects
}

/// Returns the name of a pull secret's copy. It cannot collide with a node's Secret, because node names have no dots.
#[must_use]
pub fn pull_secret_name(secret: &PullSecret) -> String {
    format!("pull.{}", secret.name)
}

/// Builds copies of the pull secrets for a namespace other than the run's.
#[must_use]
pub fn pull_secret_copies(options: &Options, namespace: &str) -> Vec<Object> {
    let there = Options {
        namespace: namespace.to_owned(),
        ..options.clone()
    };
    let secrets = there.settings.pull_secrets.iter();
    secrets.map(|secret| copy_pull_secret(secret, &there)).collect()
}

fn copy_pull_secret(secret: &PullSecret, options: &Options) -> Object {
    let value = options.credentials.get(secret).cloned();
    let value = value.unwrap_or_else(|| ByteString(credentials::PLACEHOLDER.to_vec()));
    Object::Secret(Secret {
        metadata: meta(&pull_secret_name(secret), options),
        type_: Some(credentials::TYPE.to_owned()),
        data: Some(BTreeMap::from([(credentials::KEY.to_owned(), value)])),
        ..Secret::default()
    })
}

/// Builds the namespace's ResourceQuota: exactly the nodes' requests, plus one small pod for a job or the observer. The
/// scenario's `quota` settings take precedence.
///
/// # Errors
/// If a resource request is not a valid quantity.
pub fn quota(specs: &[NodeSpec], options: &Options) -> Result<Object, InfraError> {
    let [mut cpu, mut memory] =
        [DEFAULT_REQUESTS.0, DEFAULT_REQUESTS.1].map(|spare| quantity::parse(spare).unwrap_or(0));
    for spec in specs {
        let mut sum = (0, 0);
        for component in &spec.components {
            let requests = requests(spec, component)?;
            sum = (sum.0 + requests.0, sum.1 + requests.1);
        }
        // The init container runs before the others, so the larger request counts.
        cpu += sum.0.max(quantity::parse(DEFAULT_REQUESTS.0).unwrap_or(0));
        memory += sum.1.max(quantity::parse(DEFAULT_REQUESTS.1).unwrap_or(0));
    }
    let claims: usize = match options.persistence {
        Persistence::Volume => specs.iter().map(|spec| spec.volumes.len()).sum(),
        Persistence::Memory | Persistence::Ephemeral => 0,
    };
    let size = options.settings.storage.as_deref().unwrap_or(DEFAULT_STORAGE);
    let storage = quantity::parse(size).ok_or_else(|| invalid_quantity(None, "storage", size))?;
    let mut hard = quantities([
        ("pods", (specs.len() + 1).to_string()),
        ("requests.cpu", quantity::cpu(cpu)),
        ("requests.memory", quantity::bytes(memory)),
        ("persistentvolumeclaims", claims.to_string()),
        ("requests.storage", quantity::bytes(storage * claims as u128)),
    ]);
    for (name, value) in &options.settings.quota {
        hard.insert(name.clone(), Quantity(value.clone()));
    }
    Ok(Object::ResourceQuota(ResourceQuota {
        metadata: meta("plan", options),
        spec: Some(ResourceQuotaSpec {
            hard: Some(hard),
            ..ResourceQuotaSpec::default()
        }),
        ..ResourceQuota::default()
    }))
}

/// Builds the objects of each node, in apply order.
///
/// # Errors
/// If a spec cannot become a pod: a name is not a DNS label, the user is root, the files exceed the object size limit,
/// or an image is missing.
pub fn nodes(
    specs: &[NodeSpec],
    addresses: &Addresses,
    links: &[LinkId],
    options: &Options,
) -> Result<Vec<Object>, InfraError> {
    let mut objects = Vec::new();
    for spec in specs {
        validate_spec(spec, addresses)?;
        let mounted = files::MountedFiles::new(spec, addresses, links, options)?;
        let set = pod::stateful_set(spec, addresses, &mounted, options)?;
        let metadata = || node_meta(spec, options);
        objects.push(Object::ConfigMap(mounted.config_map(metadata())));
        objects.extend(mounted.secret(metadata()).map(Object::Secret));
        objects.extend(service(spec, addresses, options, metadata()).map(Object::Service));
        objects.push(Object::StatefulSet(set));
    }
    Ok(objects)
}

/// Builds all objects of a run, in apply order.
///
/// # Errors
/// As [`quota`] and [`nodes`].
pub fn network(
    specs: &[NodeSpec],
    addresses: &Addresses,
    links: &[LinkId],
    options: &Options,
) -> Result<Vec<Object>, InfraError> {
    let mut objects = namespace(options);
    objects.push(quota(specs, options)?);
    objects.extend(nodes(specs, addresses, links, options)?);
    Ok(objects)
}

/// Builds the Service that gives a node a stable address. It also routes to a pod that is not ready, since peers
/// discover each other through it.
fn service(spec: &NodeSpec, addresses: &Addresses, options: &Options, metadata: ObjectMeta) -> Option<Service> {
    let ports: BTreeMap<&str, u16> = (spec.components.iter())
        .flat_map(|component| ports(spec, component, addresses))
        .collect();
    // The API rejects a Service without ports, and such a node has no inbound connections.
    if ports.is_empty() {
        return None;
    }
    let port = |(name, number): (&str, u16)| ServicePort {
        name: Some(port_name(name)),
        port: i32::from(number),
        protocol: Some("TCP".into()),
        ..ServicePort::default()
    };
    let mut ports: Vec<ServicePort> = ports.into_iter().map(port).collect();
    // Packet rules also act on UDP, so nodes may reach each other that way.
    if options.settings.link_faults == trialnet_model::LinkFaults::Packets {
        let udp = |tcp: ServicePort| ServicePort {
            name: tcp.name.as_ref().map(|name| format!("{name}-udp")),
            protocol: Some("UDP".into()),
            ..tcp
        };
        ports.extend(ports.clone().into_iter().map(udp));
    }
    Some(Service {
        metadata,
        spec: Some(ServiceSpec {
            type_: Some("ClusterIP".into()),
            publish_not_ready_addresses: Some(true),
            selector: Some(node_label(spec)),
            ports: Some(ports),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    })
}

/// Returns the name and number of each of a component's ports.
fn ports<'a>(
    spec: &NodeSpec,
    component: &'a Component,
    addresses: &'a Addresses,
) -> impl Iterator<Item = (&'a str, u16)> {
    let numbers = addresses.nodes.get(&spec.name).map(|reserved| &reserved.ports);
    (component.ports.iter()).filter_map(move |name| Some((name.as_str(), *numbers?.get(name)?)))
}

/// Returns a component's (cpu, memory) requests in thousandths. A limit below the default request lowers the request.
fn requests(spec: &NodeSpec, component: &Component) -> Result<(u128, u128), InfraError> {
    let of = |what: &str, given: &Option<String>, limit: &Option<String>, default: &str| {
        let parsed = |text: &str| quantity::parse(text).ok_or_else(|| invalid_quantity(Some(&spec.name), what, text));
        match (given, limit) {
            (Some(given), _) => parsed(given),
            (None, Some(limit)) => Ok(parsed(limit)?.min(parsed(default)?)),
            (None, None) => parsed(default),
        }
    };
    let resources = &component.resources;
    Ok((
        of("cpu", &resources.cpu, &resources.cpu_limit, DEFAULT_REQUESTS.0)?,
        of("memory", &resources.memory, &resources.memory_limit, DEFAULT_REQUESTS.1)?,
    ))
}

fn invalid_quantity(node: Option<&str>, what: &str, observed: &str) -> InfraError {
    InfraError {
        node: node.map(str::to_owned),
        ..infra_error(
            "infra/render",
            format!("{what} as a Kubernetes quantity, for example 500m, 64Mi or 2"),
            format!("\"{observed}\""),
        )
    }
}

fn quantities<const N: usize>(of: [(&str, String); N]) -> BTreeMap<String, Quantity> {
    of.map(|(name, value)| (name.to_owned(), Quantity(value))).into()
}

/// Validates a node spec before its objects are built.
fn validate_spec(spec: &NodeSpec, addresses: &Addresses) -> Result<(), InfraError> {
    let name = &spec.name;
    let reject = |expected: &str, observed: String| Err(node_infra_error("infra/render", name, expected, observed));
    // The pod's `controller-revision-hash` label is the name plus eleven characters.
    if !is_dns_label(name, 52) {
        return reject("a node name of at most 52 letters, digits and dashes", name.clone());
    }
    let Some(reserved) = addresses.nodes.get(name) else {
        return reject("addresses for the node", "none were reserved".into());
    };
    if spec.components.is_empty() {
        return reject("at least one component in the node", "none".into());
    }
    let mut names = BTreeSet::from([pod::INSTALL]);
    for component in &spec.components {
        if !is_dns_label(&component.name, 63) || !names.insert(&component.name) {
            return reject(
                "unique component names of letters, digits and dashes",
                component.name.clone(),
            );
        }
        if component.user == Some(0) {
            return reject(
                "a non-root user, as the `restricted` Pod Security Standard requires",
                format!("{} runs as user 0", component.name),
            );
        }
        if let Some(port) = component.ports.iter().find(|port| !reserved.ports.contains_key(*port)) {
            return reject(
                "components use only reserved ports",
                format!("{} lists `{port}`", component.name),
            );
        }
    }
    let control = CONTROL_PORT_BASE..CONTROL_PORT_BASE + 1000;
    if let Some((port, number)) = reserved.ports.iter().find(|(_, number)| control.contains(number)) {
        return reject(
            "ports outside 20000 to 20999, where the supervisors listen",
            format!("`{port}` is {number}"),
        );
    }
    if let Some(volume) = spec
        .volumes
        .iter()
        .find(|volume| !is_dns_label(volume, 30) || volume.starts_with("trialnet"))
    {
        return reject(
            "volume names of letters, digits and dashes that do not start with `trialnet`",
            volume.clone(),
        );
    }
    Ok(())
}

/// Returns the labels common to all objects of a run.
fn labels(options: &Options) -> BTreeMap<String, String> {
    BTreeMap::from([
        (MANAGED_BY.to_owned(), MANAGER.to_owned()),
        (RUN.to_owned(), label_value(&options.run)),
        (SCENARIO.to_owned(), label_value(&options.scenario)),
    ])
}

fn node_label(spec: &NodeSpec) -> BTreeMap<String, String> {
    BTreeMap::from([(NODE.to_owned(), spec.name.clone())])
}

fn meta(name: &str, options: &Options) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(options.namespace.clone()),
        labels: Some(labels(options)),
        ..ObjectMeta::default()
    }
}

fn node_meta(spec: &NodeSpec, options: &Options) -> ObjectMeta {
    let mut meta = meta(&spec.name, options);
    meta.labels.get_or_insert_default().extend(node_label(spec));
    meta
}

/// Returns the image of a component.
fn image_of<'a>(spec: &NodeSpec, component: &Component, options: &'a Options) -> Result<&'a Image, InfraError> {
    let key = (spec.name.clone(), component.name.clone());
    match (options.images.get(&key), &component.program) {
        (Some(image), _) => Ok(image),
        (None, Program::Trialnet) => Ok(&options.own_image),
        (None, Program::Chain { .. } | Program::Attached) => Err(node_infra_error(
            "infra/render",
            &spec.name,
            format!("an image for the component {}", component.name),
            "none was chosen",
        )),
    }
}

/// Returns whether `text` is an RFC 1035 DNS label, as Service names must be.
fn is_dns_label(text: &str, longest: usize) -> bool {
    let is_allowed = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit() || char == '-';
    text.len() <= longest
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && !text.ends_with('-')
        && text.chars().all(is_allowed)
}

/// Converts `name` to a valid container port name: at most 15 letters, digits and dashes.
fn port_name(name: &str) -> String {
    let map_char = |char: char| if char.is_ascii_alphanumeric() { char } else { '-' };
    let name: String = name.to_ascii_lowercase().chars().map(map_char).take(15).collect();
    name.trim_matches('-').to_owned()
}

/// Converts `text` to a valid label value: at most 63 letters, digits, dashes, underscores and dots, starting and
/// ending with a letter or digit.
fn label_value(text: &str) -> String {
    let map_char = |char: char| {
        if char.is_ascii_alphanumeric() || "-_.".contains(char) {
            char
        } else {
            '-'
        }
    };
    let value: String = text.chars().map(map_char).collect();
    let value = value.trim_start_matches(['-', '_', '.']);
    value[..value.len().min(63)]
        .trim_end_matches(['-', '_', '.'])
        .to_owned()
}

/// Joins `parts` into an absolute path inside a container.
fn container_path(parts: &[&str]) -> PathBuf {
    parts.iter().fold(PathBuf::from("/"), |path, part| path.join(part))
}

#[cfg(test)]
mod tests;
