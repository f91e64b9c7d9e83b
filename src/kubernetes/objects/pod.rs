//! Builds a node's StatefulSet and pod template.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, ConfigMapVolumeSource, Container, ContainerPort, EmptyDirVolumeSource, KeyToPath,
    LocalObjectReference, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PodAffinityTerm, PodAntiAffinity, PodSecurityContext, PodSpec, PodTemplateSpec,
    ResourceRequirements, SeccompProfile, SecretVolumeSource, SecurityContext, Sysctl, Volume, VolumeMount,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};
use trialnet_model::error::InfraError;
use trialnet_model::spec::{Addresses, Component, NodeSpec};
use trialnet_model::{MEMORY_STORAGE, Persistence, PullPolicy};

use super::files::{MountedFiles, spec_file};
use super::{
    DEFAULT_REQUESTS, DEFAULT_STORAGE, Image, NODE, Options, VOTING, container_path, image_of, labels, node_label,
    node_meta, port_name, ports, pull_secret_name, quantities, quantity, requests,
};
use crate::lifecycle::kube_nodes::HOSTNAME;

/// The init container that copies trialnet into pods that use other images.
pub(super) const INSTALL: &str = "install";
/// The directory that the init container copies trialnet to.
const INSTALL_TO: &str = "trialnet/install";
/// The directory that contains the trialnet binary.
const BIN: &str = "trialnet/bin";
/// The directory of the supervisor specs.
pub(super) const SPEC: &str = "trialnet/spec";
/// The directory of the node's non-secret files.
pub(super) const FILES: &str = "trialnet/files";
/// The directory of the node's keys.
pub(super) const SECRETS: &str = "trialnet/secrets";
/// The directory of the supervisors' state.
pub(super) const STATE: &str = "trialnet/state";
/// The parent directory of the node's volumes. Not `/data`, which many images declare as a volume that only their own
/// user can access.
const DATA: &str = "trialnet/data";
/// A writable directory that scratch images lack.
pub(super) const TMP: &str = "tmp";

/// The user and group ID of all containers, and the group that owns the volumes.
const USER: i64 = 1000;
/// The first port of Linux's ephemeral port range.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The pod's termination grace period, in seconds. It does not affect faults that stop a node gracefully.
const TERMINATION_GRACE_SECS: i64 = 2;
/// Keys are readable only by their owner and the volumes' group.
const SECRET_MODE: i32 = 0o440;

/// Returns the mount path of a node's volume.
pub(crate) fn volume_path(volume: &str) -> PathBuf {
    container_path(&[DATA, volume])
}

/// Returns the variables that override the image's environment. The pod's user may have no home directory, or even a
/// name, in the image.
pub(super) fn environment(home: &Path, own: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([
        ("HOME".to_owned(), home.display().to_string()),
        ("TMPDIR".to_owned(), container_path(&[TMP]).display().to_string()),
        ("USER".to_owned(), "trialnet".to_owned()),
    ]);
    env.extend(own.clone());
    env
}

/// The volumes of a pod with an image other than trialnet's own: trialnet's binary, which [`install_container`] copies,
/// and `/tmp`.
pub(super) fn foreign_volumes() -> [Volume; 2] {
    [empty_dir("trialnet-bin"), empty_dir("trialnet-tmp")]
}

/// The mounts of [`foreign_volumes`].
pub(super) fn foreign_mounts() -> [VolumeMount; 2] {
    [read_only_mount("trialnet-bin", BIN), mount("trialnet-tmp", TMP)]
}

pub(super) fn stateful_set(
    spec: &NodeSpec,
    addresses: &Addresses,
    mounted: &MountedFiles,
    options: &Options,
) -> Result<StatefulSet, InfraError> {
    let claimed = options.persistence == Persistence::Volume && !spec.volumes.is_empty();
    Ok(StatefulSet {
        metadata: node_meta(spec, options),
        spec: Some(StatefulSetSpec {
            replicas: Some(1),
            pod_management_policy: Some("Parallel".into()),
            service_name: Some(spec.name.clone()),
            selector: LabelSelector {
                match_labels: Some(node_label(spec)),
                ..LabelSelector::default()
            },
            template: PodTemplateSpec {
                metadata: Some(pod_meta(spec, options)),
                spec: Some(pod(spec, addresses, mounted, options)?),
            },
            volume_claim_templates: claimed.then(|| spec.volumes.iter().map(|volume| claim(volume, options)).collect()),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    })
}

fn pod_meta(spec: &NodeSpec, options: &Options) -> ObjectMeta {
    let mut labels = labels(options);
    labels.extend(node_label(spec));
    if options.voting.contains(&spec.name) {
        labels.insert(VOTING.to_owned(), "true".to_owned());
    }
    ObjectMeta {
        labels: Some(labels),
        ..ObjectMeta::default()
    }
}

fn pod(
    spec: &NodeSpec,
    addresses: &Addresses,
    mounted: &MountedFiles,
    options: &Options,
) -> Result<PodSpec, InfraError> {
    let containers = (spec.components.iter())
        .map(|component| container(spec, component, addresses, mounted, options))
        .collect::<Result<Vec<_>, _>>()?;
    let foreign = (containers.iter()).any(|container| container.image.as_ref() != Some(&options.own_image.name));
    let mut common = restricted_spec(options);
    if let Some(security) = &mut common.security_context {
        security.sysctls = reserved_ports(spec, addresses);
    }
    Ok(PodSpec {
        containers,
        affinity: if options.dedicated.contains(&spec.name) {
            Some(dedicated_affinity(options))
        } else {
            common.affinity
        },
        init_containers: foreign.then(|| vec![install_container(options)]),
        volumes: Some(volumes(spec, mounted, options, foreign)),
        ..common
    })
}

/// Excludes the node's listen ports from the ephemeral range. Otherwise a client that dials a stopped component may be
/// assigned that same port and connect to itself, so that the component cannot bind it again. A safe sysctl since
/// Kubernetes 1.27.
fn reserved_ports(spec: &NodeSpec, addresses: &Addresses) -> Option<Vec<Sysctl>> {
    let all = (spec.components.iter()).flat_map(|component| ports(spec, component, addresses));
    let ephemeral: BTreeSet<u16> = all
        .map(|(_, number)| number)
        .filter(|number| *number >= FIRST_EPHEMERAL_PORT)
        .collect();
    let value = ephemeral.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
    let reserved = Sysctl {
        name: "net.ipv4.ip_local_reserved_ports".into(),
        value,
    };
    (!ephemeral.is_empty()).then(|| vec![reserved])
}

/// Returns the affinity that keeps a pod and all other nodes of the network on different cluster nodes.
fn dedicated_affinity(options: &Options) -> Affinity {
    let term = PodAffinityTerm {
        label_selector: Some(LabelSelector {
            match_expressions: Some(vec![LabelSelectorRequirement {
                key: NODE.to_owned(),
                operator: "Exists".to_owned(),
                values: None,
            }]),
            ..LabelSelector::default()
        }),
        topology_key: HOSTNAME.to_owned(),
        ..PodAffinityTerm::default()
    };
    Affinity {
        node_affinity: reserved_node_affinity(options, "In"),
        pod_anti_affinity: Some(PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: Some(vec![term]),
            ..PodAntiAffinity::default()
        }),
        ..Affinity::default()
    }
}

/// Returns the affinity for (`In`) or against (`NotIn`) the reserved cluster nodes, or `None` if none are reserved.
fn reserved_node_affinity(options: &Options, operator: &str) -> Option<NodeAffinity> {
    let one = NodeSelectorRequirement {
        key: HOSTNAME.to_owned(),
        operator: operator.to_owned(),
        values: Some(options.reserved_kube_nodes.clone()),
    };
    (!options.reserved_kube_nodes.is_empty()).then(|| NodeAffinity {
        required_during_scheduling_ignored_during_execution: Some(NodeSelector {
            node_selector_terms: vec![NodeSelectorTerm {
                match_expressions: Some(vec![one]),
                ..NodeSelectorTerm::default()
            }],
        }),
        ..NodeAffinity::default()
    })
}

/// Returns the base spec of all pods, which meets the `restricted` Pod Security Standard.
pub(super) fn restricted_spec(options: &Options) -> PodSpec {
    let secrets = options.settings.pull_secrets.iter();
    let secrets: Vec<_> = secrets
        .map(|secret| LocalObjectReference {
            name: pull_secret_name(secret),
        })
        .collect();
    let selector: BTreeMap<_, _> = [(HOSTNAME, &options.pinned_to), ("kubernetes.io/arch", &options.arch)]
        .into_iter()
        .filter_map(|(label, value)| Some((label.to_owned(), value.clone()?)))
        .collect();
    let elsewhere = |kept| Affinity {
        node_affinity: Some(kept),
        ..Affinity::default()
    };
    PodSpec {
        affinity: reserved_node_affinity(options, "NotIn").map(elsewhere),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        image_pull_secrets: Some(secrets).filter(|secrets| !secrets.is_empty()),
        node_selector: Some(selector).filter(|selector| !selector.is_empty()),
        security_context: Some(PodSecurityContext {
            fs_group: Some(USER),
            fs_group_change_policy: Some("OnRootMismatch".into()),
            run_as_group: Some(USER),
            run_as_non_root: Some(true),
            run_as_user: Some(USER),
            seccomp_profile: Some(SeccompProfile {
                type_: "RuntimeDefault".into(),
                ..SeccompProfile::default()
            }),
            ..PodSecurityContext::default()
        }),
        termination_grace_period_seconds: Some(TERMINATION_GRACE_SECS),
        ..PodSpec::default()
    }
}

/// Returns the default resource requests of a container.
pub(super) fn default_resources() -> ResourceRequirements {
    ResourceRequirements {
        requests: Some(quantities([
            ("cpu", DEFAULT_REQUESTS.0.to_owned()),
            ("memory", DEFAULT_REQUESTS.1.to_owned()),
        ])),
        ..ResourceRequirements::default()
    }
}

/// Builds the init container that copies trialnet to a shared volume.
pub(super) fn install_container(options: &Options) -> Container {
    let dir = container_path(&[INSTALL_TO]).display().to_string();
    let command = options.agent_command.iter().cloned();
    Container {
        name: INSTALL.into(),
        command: Some(command.chain(["supervise-install".into(), dir]).collect()),
        resources: Some(default_resources()),
        volume_mounts: Some(vec![mount("trialnet-bin", INSTALL_TO)]),
        ..base_container(&options.own_image, None)
    }
}

fn container(
    spec: &NodeSpec,
    component: &Component,
    addresses: &Addresses,
    mounted: &MountedFiles,
    options: &Options,
) -> Result<Container, InfraError> {
    let image = image_of(spec, component, options)?;
    let spec_path = container_path(&[SPEC, &spec_file(&component.name)])
        .display()
        .to_string();
    let command = options.agent_command.iter().cloned();
    let mut mounts = vec![read_only_mount("trialnet-spec", SPEC), mount("trialnet-state", STATE)];
    if image.name != options.own_image.name {
        mounts.extend(foreign_mounts());
    }
    if !mounted.files.is_empty() {
        mounts.push(read_only_mount("trialnet-files", FILES));
    }
    if !mounted.secrets.is_empty() {
        mounts.push(read_only_mount("trialnet-secrets", SECRETS));
    }
    let data = spec.volumes.iter();
    mounts.extend(data.map(|volume| mount(volume, &format!("{DATA}/{volume}"))));
    let port = |(name, number): (&str, u16)| ContainerPort {
        name: Some(port_name(name)),
        container_port: i32::from(number),
        protocol: Some("TCP".into()),
        ..ContainerPort::default()
    };
    let ports: Vec<_> = ports(spec, component, addresses).map(port).collect();
    Ok(Container {
        name: component.name.clone(),
        command: Some(
            command
                .chain(["supervise".into(), "--spec".into(), spec_path])
                .collect(),
        ),
        ports: Some(ports).filter(|ports| !ports.is_empty()),
        resources: Some(resources(spec, component)?),
        volume_mounts: Some(mounts),
        ..base_container(image, component.user)
    })
}

/// Returns the base spec of all containers.
pub(super) fn base_container(image: &Image, user: Option<u32>) -> Container {
    Container {
        image: Some(image.name.clone()),
        image_pull_policy: Some(
            match image.pull {
                PullPolicy::Always => "Always",
                PullPolicy::IfNotPresent => "IfNotPresent",
                PullPolicy::Never => "Never",
            }
            .to_owned(),
        ),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            capabilities: Some(Capabilities {
                drop: Some(vec!["ALL".into()]),
                ..Capabilities::default()
            }),
            read_only_root_filesystem: Some(false),
            run_as_user: user.map(i64::from),
            ..SecurityContext::default()
        }),
        // Puts the cause of a crash into the pod's status, where other tools can show it.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        ..Container::default()
    }
}

fn resources(spec: &NodeSpec, component: &Component) -> Result<ResourceRequirements, InfraError> {
    let given = &component.resources;
    let (cpu, memory) = requests(spec, component)?;
    let request = |given: &Option<String>, computed: String| given.clone().unwrap_or(computed);
    let limits: Vec<_> = [("cpu", &given.cpu_limit), ("memory", &given.memory_limit)]
        .into_iter()
        .filter_map(|(name, limit)| Some((name.to_owned(), Quantity(limit.clone()?))))
        .collect();
    Ok(ResourceRequirements {
        requests: Some(quantities([
            ("cpu", request(&given.cpu, quantity::cpu(cpu))),
            ("memory", request(&given.memory, quantity::bytes(memory))),
        ])),
        limits: (!limits.is_empty()).then(|| limits.into_iter().collect()),
        ..ResourceRequirements::default()
    })
}

fn volumes(spec: &NodeSpec, mounted: &MountedFiles, options: &Options, foreign: bool) -> Vec<Volume> {
    let items = |keys: &mut dyn Iterator<Item = &String>| {
        let item = |key: &String| KeyToPath {
            key: key.clone(),
            path: key.clone(),
            mode: None,
        };
        Some(keys.map(item).collect())
    };
    let config_map = |name: &str, keys: &mut dyn Iterator<Item = &String>| Volume {
        name: name.to_owned(),
        config_map: Some(ConfigMapVolumeSource {
            name: spec.name.clone(),
            items: items(keys),
            ..ConfigMapVolumeSource::default()
        }),
        ..Volume::default()
    };
    let mut volumes = vec![
        config_map("trialnet-spec", &mut mounted.specs.keys()),
        empty_dir("trialnet-state"),
    ];
    if foreign {
        volumes.extend(foreign_volumes());
    }
    if !mounted.files.is_empty() {
        volumes.push(config_map("trialnet-files", &mut mounted.files.keys()));
    }
    if !mounted.secrets.is_empty() {
        volumes.push(Volume {
            name: "trialnet-secrets".into(),
            secret: Some(SecretVolumeSource {
                secret_name: Some(spec.name.clone()),
                default_mode: Some(SECRET_MODE),
                items: items(&mut mounted.secrets.keys()),
                ..SecretVolumeSource::default()
            }),
            ..Volume::default()
        });
    }
    match options.persistence {
        // Provided by the StatefulSet's claim templates.
        Persistence::Volume => {}
        Persistence::Memory => volumes.extend(spec.volumes.iter().map(|volume| memory_volume(volume, options))),
        Persistence::Ephemeral => volumes.extend(spec.volumes.iter().map(|volume| empty_dir(volume))),
    }
    volumes
}

pub(super) fn empty_dir(name: &str) -> Volume {
    Volume {
        name: name.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource::default()),
        ..Volume::default()
    }
}

fn memory_volume(name: &str, options: &Options) -> Volume {
    let size = options.settings.storage.as_deref().unwrap_or(MEMORY_STORAGE);
    Volume {
        empty_dir: Some(EmptyDirVolumeSource {
            medium: Some("Memory".to_owned()),
            size_limit: Some(Quantity(size.to_owned())),
        }),
        ..empty_dir(name)
    }
}

pub(super) fn mount(volume: &str, at: &str) -> VolumeMount {
    VolumeMount {
        name: volume.to_owned(),
        mount_path: container_path(&[at]).display().to_string(),
        ..VolumeMount::default()
    }
}

pub(super) fn read_only_mount(volume: &str, at: &str) -> VolumeMount {
    VolumeMount {
        read_only: Some(true),
        ..mount(volume, at)
    }
}

pub(super) fn claim(volume: &str, options: &Options) -> PersistentVolumeClaim {
    let size = options.settings.storage.as_deref().unwrap_or(DEFAULT_STORAGE);
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(volume.to_owned()),
            labels: Some(labels(options)),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            resources: Some(VolumeResourceRequirements {
                requests: Some(quantities([("storage", size.to_owned())])),
                ..VolumeResourceRequirements::default()
            }),
            storage_class_name: options.settings.storage_class.clone(),
            ..PersistentVolumeClaimSpec::default()
        }),
        ..PersistentVolumeClaim::default()
    }
}
