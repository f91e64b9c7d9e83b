//! Builds a node's StatefulSet, and the parts that all pods of a run have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use itertools::Itertools as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};
use trialnet_agent::node_agent::protocol::VOLUMES;
use trialnet_host::binary::AGENT_PATH;
use trialnet_model::containers::{INSTALL, RECEIVE};
use trialnet_model::definition::spec::{Addresses, Component, NodeSpec};
use trialnet_model::error::InfraError;
use trialnet_model::{MEMORY_STORAGE, NodeName, Persistence, PullPolicy};
use trialnet_secrets::POD_PREFIX;

use super::files::{MountedFiles, large_files_directory, spec_file};
use super::manifest::{remove_unset, with};
use super::{
    DEFAULT_REQUESTS, HOSTNAME, Image, Manifest, NODE, Options, VOTING, image_of, labels, node_meta, parameters, patch,
    port_name, ports, pull_secret_name, requests,
};

/// The directory into which a pod's init container copies the trialnet binary, for the other containers to mount.
const INSTALL_TO: &str = "/trialnet/install";
/// The container directory that holds the trialnet binary.
const BIN: &str = "/trialnet/bin";
/// The volume that holds that copy of the trialnet binary.
const BIN_VOLUME: &str = "trialnet-bin";
/// The volume that is mounted at [`TMP`].
const TMP_VOLUME: &str = "trialnet-tmp";
/// The container directory with the configuration file of each supervisor, or of the observer.
pub(super) const SPEC: &str = "/trialnet/spec";
/// The container directory at which the node's non-secret files are mounted from its ConfigMap.
pub(super) const FILES: &str = "/trialnet/files";
/// The container directory at which the files that have their own ConfigMap are mounted.
pub(super) const SHARED: &str = "/trialnet/shared";
/// The container directory at which the node's Secret, with its private keys, is mounted.
pub(super) const SECRETS: &str = "/trialnet/secrets";
/// The container directory in which supervisors keep the state that must survive a container restart.
pub(super) const STATE: &str = "/trialnet/state";
/// The mount path of a writable temporary directory, which images built `FROM scratch` do not have.
pub(super) const TMP: &str = "/tmp";

/// The user and group ID of all containers, and the group that owns the volumes.
const USER: i64 = 1000;
/// The first port of Linux's ephemeral range, from which outgoing connections get their source ports.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;
/// The `terminationGracePeriodSeconds` of pods without data.
const TERMINATION_GRACE_SECS: i64 = 2;
/// That of nodes and services, which flush their data when their pod is deleted or evicted: Kubernetes' default. The
/// teardown does not wait for it, and a `stop` fault has its own limits.
const NODE_TERMINATION_GRACE_SECS: i64 = 30;
/// The file mode of mounted keys: readable only by their owner and the volumes' group.
const SECRET_MODE: i32 = 0o440;

/// Returns the mount path of a node's volume. It is not under `/data`, which many images declare as a volume that only
/// their own user can access.
pub(crate) fn volume_path(volume: &str) -> PathBuf {
    Path::new(VOLUMES).join(volume)
}

/// Returns a process's environment: `HOME`, `TMPDIR` and `USER`, which the image may not define, overridden by `own`.
pub(super) fn environment(home: &Path, own: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from([
        ("HOME".to_owned(), home.display().to_string()),
        ("TMPDIR".to_owned(), TMP.to_owned()),
        ("USER".to_owned(), "trialnet".to_owned()),
    ]);
    env.extend(own.clone());
    env
}

/// Returns the container command that runs the trialnet binary with `args`.
pub(super) fn agent_command(args: &[&str]) -> Vec<String> {
    [AGENT_PATH].iter().chain(args).map(|&word| word.to_owned()).collect()
}

/// Returns the volumes that the `containers` mount for a copy of the trialnet binary, and for `/tmp`.
pub(super) fn image_volumes(containers: &[Value]) -> Vec<Value> {
    let mounted = [BIN_VOLUME, TMP_VOLUME].into_iter();
    mounted
        .filter(|volume| is_mounted(volume, containers))
        .map(empty_dir)
        .collect()
}

fn is_mounted(volume: &str, containers: &[Value]) -> bool {
    let lists = containers
        .iter()
        .filter_map(|container| container["volumeMounts"].as_array());
    lists.flatten().any(|mount| mount["name"] == volume)
}

/// Returns the volume mounts that a container needs for a chain's `image`: `/tmp` and, unless it has the agent, a copy
/// of the trialnet binary. `can_change` says whether the container may get another image while its pod stays.
pub(super) fn image_mounts(image: &Image, can_change: bool, options: &Options) -> Vec<Value> {
    if image.name == options.own_image.name {
        return Vec::new();
    }
    let mut mounts = Vec::new();
    if !image.has_agent || can_change {
        mounts.push(read_only_mount(BIN_VOLUME, BIN));
    }
    mounts.push(mount(TMP_VOLUME, TMP));
    mounts
}

/// Returns the volume mounts that a supervisor or the observer needs: its configuration and its state directory.
pub(super) fn agent_mounts() -> Vec<Value> {
    vec![read_only_mount("trialnet-spec", SPEC), mount("trialnet-state", STATE)]
}

/// Returns the annotations that ask Cluster Autoscaler and Karpenter not to evict a pod.
pub(super) fn no_eviction_annotations() -> Value {
    json!({ "cluster-autoscaler.kubernetes.io/safe-to-evict": "false", "karpenter.sh/do-not-disrupt": "true" })
}

/// Builds a StatefulSet with one pod, which has the run's labels and those of `selector`.
pub(super) fn stateful_set(metadata: &Value, selector: Value, pod: &Value, options: &Options) -> Value {
    let pod_labels = with(labels(options), selector.clone());
    json!({
        "metadata": metadata,
        "spec": {
            "replicas": 1,
            "podManagementPolicy": "Parallel",
            "serviceName": metadata["name"],
            "selector": { "matchLabels": options.select_pods(selector) },
            "template": { "metadata": { "labels": pod_labels, "annotations": no_eviction_annotations() }, "spec": pod },
        },
    })
}

pub(super) fn node_stateful_set(
    spec: &NodeSpec,
    addresses: &Addresses,
    mounted: &MountedFiles,
    options: &Options,
) -> Result<Manifest, InfraError> {
    let containers: Vec<Value> = spec
        .components
        .iter()
        .map(|component| container(spec, component, addresses, mounted, options))
        .try_collect()?;
    let mut pod = restricted_pod(options, &containers, &volumes(spec, mounted, options, &containers));
    pod["securityContext"]["sysctls"] = json!([reserved_ports(spec, addresses)]);
    pod["terminationGracePeriodSeconds"] = NODE_TERMINATION_GRACE_SECS.into();
    if !mounted.uploads.is_empty()
        && let Some(init) = pod["initContainers"].as_array_mut()
    {
        init.push(receive_container(spec, mounted, options));
    }
    if options.dedicated.contains(&spec.name) {
        pod["affinity"] = dedicated_affinity(options);
    }
    let voting = options.voting.contains(&spec.name).then_some("true");
    let mut set = stateful_set(
        &node_meta(&spec.name, options),
        json!({ NODE: spec.name }),
        &pod,
        options,
    );
    set["spec"]["template"]["metadata"]["labels"][VOTING] = json!(voting);
    // An upgrade deletes the pod itself, or keeps it and replaces one container.
    set["spec"]["updateStrategy"] = json!({ "type": "OnDelete" });
    if options.persistence == Persistence::Volume {
        let mut templates = Vec::new();
        for volume in &spec.volumes {
            // The StatefulSet controller copies the owner to the claims.
            let owners = [options.lease_reference()];
            let metadata = json!({ "name": volume, "labels": labels(options), "ownerReferences": owners });
            templates.push(claim(&metadata, &spec.name, options).value);
        }
        set["spec"]["volumeClaimTemplates"] = templates.into();
    }
    let mut set = options.build::<StatefulSet>(set);
    restore_declared_resources(&mut set.value["spec"]["template"]["spec"], spec);
    Ok(set)
}

/// Undoes the patches of the requests and limits that the scenario declares, on which its faults and verdict depend.
fn restore_declared_resources(pod: &mut Value, spec: &NodeSpec) {
    for Component { name, resources, .. } in &spec.components {
        let mut declared = json!({ "containers": [{ "name": name, "resources": {
            "requests": { "cpu": resources.cpu, "memory": resources.memory },
            "limits": { "cpu": resources.cpu_limit, "memory": resources.memory_limit },
        } }] });
        remove_unset(&mut declared);
        patch::merge(pod, &declared);
    }
}

/// Returns the sysctl that excludes the node's listen ports from the ephemeral port range; `None` if they are all
/// outside that range.
///
/// Without the sysctl, a client could get a stopped component's port as its source port, and so block the restart.
fn reserved_ports(spec: &NodeSpec, addresses: &Addresses) -> Option<Value> {
    let all = spec
        .components
        .iter()
        .flat_map(|component| ports(spec, component, addresses));
    let numbers: BTreeSet<u16> = all.map(|(_, number)| number).collect();
    let ephemeral = numbers.range(FIRST_EPHEMERAL_PORT..).join(",");
    (!ephemeral.is_empty()).then(|| json!({ "name": "net.ipv4.ip_local_reserved_ports", "value": ephemeral }))
}

/// Returns the affinity that gives a node's pod a cluster node to itself, with no other pod of the network on it.
fn dedicated_affinity(options: &Options) -> Value {
    json!({
        "nodeAffinity": reserved_node_affinity(&options.reserved_kube_nodes.own, "In"),
        "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
            "labelSelector": { "matchExpressions": [{ "key": NODE, "operator": "Exists" }] },
            "topologyKey": HOSTNAME,
        }] },
    })
}

/// Returns a node affinity for (`In`) or against (`NotIn`) the `reserved` cluster nodes; `None` if there are none.
fn reserved_node_affinity(reserved: &[String], operator: &str) -> Option<Value> {
    if reserved.is_empty() {
        return None;
    }
    let term = json!({ "matchExpressions": [{ "key": HOSTNAME, "operator": operator, "values": reserved }] });
    Some(json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } }))
}

/// Returns the spec of a pod that meets the `restricted` Pod Security Standard. If a container mounts a copy of the
/// trialnet binary, an init container makes that copy.
pub(super) fn restricted_pod(options: &Options, containers: &[Value], volumes: &[Value]) -> Value {
    let needs_copy = is_mounted(BIN_VOLUME, containers);
    json!({
        "affinity": { "nodeAffinity": reserved_node_affinity(&options.reserved_kube_nodes.all, "NotIn") },
        "automountServiceAccountToken": false,
        "containers": containers,
        "enableServiceLinks": false,
        "imagePullSecrets": image_pull_secrets(options),
        "initContainers": [needs_copy.then(|| install_container(options))],
        "nodeSelector": { HOSTNAME: options.pinned_to, "kubernetes.io/arch": options.arch },
        "securityContext": {
            "fsGroup": USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "runAsGroup": USER,
            "runAsNonRoot": true,
            "runAsUser": USER,
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "terminationGracePeriodSeconds": TERMINATION_GRACE_SECS,
        "volumes": volumes,
    })
}

pub(super) fn image_pull_secrets(options: &Options) -> Value {
    let secrets = options.settings.pull_secrets.iter();
    secrets
        .map(|secret| json!({ "name": options.scope.name(&pull_secret_name(secret)) }))
        .collect()
}

/// Returns the fields of a container that select its image.
pub(super) fn image(image: &Image) -> Value {
    let policy = match image.pull {
        PullPolicy::Always => "Always",
        PullPolicy::IfNotPresent => "IfNotPresent",
        PullPolicy::Never => "Never",
    };
    json!({ "image": image.name, "imagePullPolicy": policy })
}

/// Returns an unprivileged container that runs the image `from` as `user`. `fields` are merged over its defaults.
pub(super) fn restricted_container(from: &Image, user: Option<u32>, fields: Value) -> Value {
    let defaults = json!({
        "resources": { "requests": { "cpu": DEFAULT_REQUESTS.0, "memory": DEFAULT_REQUESTS.1 } },
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] },
            "readOnlyRootFilesystem": false,
            "runAsUser": user,
        },
        // Puts the cause of a crash into the pod's status, where other tools can show it.
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    with(with(image(from), defaults), fields)
}

/// Builds the init container that copies trialnet to a shared volume.
fn install_container(options: &Options) -> Value {
    let fields = json!({
        "name": INSTALL,
        "command": agent_command(&["supervise-install", INSTALL_TO]),
        "volumeMounts": [mount(BIN_VOLUME, INSTALL_TO)],
    });
    restricted_container(&options.own_image, None, fields)
}

/// Builds the init container that waits until the node's first volume holds the files that trialnet uploads.
fn receive_container(spec: &NodeSpec, mounted: &MountedFiles, options: &Options) -> Value {
    let mut command = agent_command(&["supervise-receive", &large_files_directory(spec).to_string_lossy()]);
    command.extend(mounted.uploads.iter().map(|(name, size)| format!("{name}={size}")));
    let mounts = [spec.volumes.first().map(|volume| data_mount(volume))];
    let fields = json!({ "name": RECEIVE, "command": command, "volumeMounts": mounts });
    restricted_container(&options.own_image, None, fields)
}

fn container(
    spec: &NodeSpec,
    component: &Component,
    addresses: &Addresses,
    mounted: &MountedFiles,
    options: &Options,
) -> Result<Value, InfraError> {
    let image = image_of(spec, component, options)?;
    let mut mounts = agent_mounts();
    // An upgrade of one of several components replaces only its container.
    mounts.extend(image_mounts(image, spec.components.len() > 1, options));
    if !mounted.files.is_empty() {
        mounts.push(read_only_mount("trialnet-files", FILES));
    }
    if !mounted.shared.is_empty() {
        mounts.push(read_only_mount("trialnet-shared", SHARED));
    }
    if !mounted.secrets.is_empty() {
        mounts.push(read_only_mount("trialnet-secrets", SECRETS));
    }
    mounts.extend(spec.volumes.iter().map(|volume| data_mount(volume)));
    let ports: Value = ports(spec, component, addresses)
        .map(|(name, number)| json!({ "name": port_name(name), "containerPort": number, "protocol": "TCP" }))
        .collect();
    let given = &component.resources;
    let (cpu, memory) = requests(component).map_err(|error| error.on_node(&spec.name))?;
    let spec_path = format!("{SPEC}/{}", spec_file(&component.name));
    let fields = json!({
        "name": component.name,
        "command": agent_command(&[&trialnet_agent::SUPERVISE[..], &[&spec_path]].concat()),
        "ports": ports,
        "resources": {
            "requests": {
                "cpu": given.cpu.clone().unwrap_or_else(|| cpu.to_string()),
                "memory": given.memory.clone().unwrap_or_else(|| memory.ceil().to_string()),
            },
            "limits": { "cpu": given.cpu_limit, "memory": given.memory_limit },
        },
        "env": parameters::refer_to(&parameters::used_by(&component.env, options), &spec.name, POD_PREFIX, options),
        "volumeMounts": mounts,
    });
    Ok(restricted_container(image, component.user, fields))
}

fn volumes(spec: &NodeSpec, mounted: &MountedFiles, options: &Options, containers: &[Value]) -> Vec<Value> {
    let object = options.scope.name(&spec.name);
    let mut volumes = Vec::new();
    if mounted.has_secret_specs {
        volumes.push(secret_volume("trialnet-spec", &object, &mounted.specs));
    } else {
        volumes.push(config_map_volume("trialnet-spec", &object, &mounted.specs));
    }
    volumes.push(empty_dir("trialnet-state"));
    volumes.extend(image_volumes(containers));
    if !mounted.files.is_empty() {
        volumes.push(config_map_volume("trialnet-files", &object, &mounted.files));
    }
    if !mounted.shared.is_empty() {
        let sources: Value = mounted
            .shared
            .keys()
            .map(|name| json!({ "configMap": { "name": options.scope.name(name) } }))
            .collect();
        volumes.push(json!({ "name": "trialnet-shared", "projected": { "sources": sources } }));
    }
    if !mounted.secrets.is_empty() {
        volumes.push(secret_volume("trialnet-secrets", &object, &mounted.secrets));
    }
    let size = options.settings.storage.as_deref().unwrap_or(MEMORY_STORAGE);
    for name in &spec.volumes {
        match options.persistence {
            // Provided by the StatefulSet's claim templates.
            Persistence::Volume => {}
            Persistence::Memory => {
                volumes.push(json!({ "name": name, "emptyDir": { "medium": "Memory", "sizeLimit": size } }));
            }
            Persistence::Ephemeral => volumes.push(empty_dir(name)),
        }
    }
    volumes
}

/// Returns the volume `name`, which has these `files` of a ConfigMap.
fn config_map_volume<T>(name: &str, config_map: &str, files: &BTreeMap<String, T>) -> Value {
    json!({ "name": name, "configMap": { "name": config_map, "items": volume_items(files) } })
}

/// Returns the volume `name`, which has these `files` of a Secret.
fn secret_volume<T>(name: &str, secret: &str, files: &BTreeMap<String, T>) -> Value {
    let source = json!({ "secretName": secret, "defaultMode": SECRET_MODE, "items": volume_items(files) });
    json!({ "name": name, "secret": source })
}

fn volume_items<T>(files: &BTreeMap<String, T>) -> Value {
    files.keys().map(|key| json!({ "key": key, "path": key })).collect()
}

fn empty_dir(name: &str) -> Value {
    json!({ "name": name, "emptyDir": {} })
}

fn mount(volume: &str, path: &str) -> Value {
    json!({ "name": volume, "mountPath": path })
}

pub(super) fn read_only_mount(volume: &str, path: &str) -> Value {
    json!({ "name": volume, "mountPath": path, "readOnly": true })
}

/// Returns the `volumeMounts` entry for one of a node's data volumes.
pub(super) fn data_mount(volume: &str) -> Value {
    mount(volume, &format!("{VOLUMES}/{volume}"))
}

/// Builds a PersistentVolumeClaim for one volume of a node, with the configured size and storage class.
pub(super) fn claim(metadata: &Value, node: &NodeName, options: &Options) -> Manifest {
    options.build_for::<PersistentVolumeClaim>(
        Some(node),
        json!({
            "metadata": metadata,
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "resources": { "requests": { "storage": options.volume_size() } },
                "storageClassName": options.settings.storage_class,
            },
        }),
    )
}
