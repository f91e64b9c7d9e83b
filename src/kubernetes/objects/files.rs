//! The files mounted into a node's containers: the chain's configuration and keys, and the supervisors' settings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Component as Part, Path, PathBuf};
use std::sync::Arc;

use itertools::Itertools as _;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::{Value, json};
use trialnet_agent::data::large_files;
use trialnet_agent::net::proxy::SpecLink;
use trialnet_agent::supervise::protocol::{Spec, SpecFile};
use trialnet_model::definition::spec::{Addresses, Component, Content, File, NodeSpec};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkShape};
use trialnet_model::{MEMORY_STORAGE, Persistence, format_size};

use super::{Manifest, Options, control_port, image_of, parameters, parse_quantity, pod, render_error, tunnel_port};

/// The maximum size of a ConfigMap or Secret, in bytes (the API's `MaxSecretSize`).
pub(super) const MAX_OBJECT_BYTES: usize = 1024 * 1024;

/// The share of a ConfigMap or Secret that a node's files may take, in bytes. The rest is for the supervisors.
const MAX_MOUNTED_BYTES: u64 = 768 * 1024;

/// The size in bytes from which a file gets a ConfigMap of its own, named after its content. Nodes then share one copy
/// of a genesis, which grows with their number.
const MIN_SHARED_BYTES: u64 = 32 * 1024;

/// Returns the files that trialnet uploads to the node's pod, because they are on the host or do not fit into its
/// ConfigMap or Secret.
pub(crate) fn select_uploads(spec: &NodeSpec) -> Vec<&File> {
    let mut uploads = Vec::new();
    // The bytes that are mounted from the ConfigMap and from the Secret so far.
    let mut plain = 0;
    let mut secret = 0;
    for file in spec.components.iter().flat_map(|component| &component.files) {
        let mounted = if file.secret { &mut secret } else { &mut plain };
        match file.content {
            Content::Bytes(_) if *mounted + file.content.size() <= MAX_MOUNTED_BYTES => *mounted += file.content.size(),
            _ => uploads.push(file),
        }
    }
    uploads
}

/// The names of large files by their content. Most nodes have the same files, and comparing is faster than hashing.
#[derive(Default)]
pub(super) struct FileNames(BTreeMap<Arc<[u8]>, String>);

impl FileNames {
    fn get_or_derive(&mut self, content: &Content) -> String {
        let Content::Bytes(bytes) = content else {
            return large_files::derive_name(content);
        };
        let entry = self.0.entry(Arc::clone(bytes));
        entry.or_insert_with(|| large_files::derive_name(content)).clone()
    }
}

/// The contents of a node's ConfigMap and Secret, which are mounted into its containers.
#[derive(Default)]
pub(super) struct MountedFiles {
    /// Non-secret files, by ConfigMap key.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// Non-secret files that have their own ConfigMap, by its name, which is also its only key.
    pub(super) shared: BTreeMap<String, Content>,
    /// Secret files, by Secret key.
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    /// The JSON configuration of each component's supervisor, by file name.
    pub(super) specs: BTreeMap<String, String>,
    /// Whether `specs` are in the Secret, because the arguments or the environment of a component hold a secret.
    pub(super) has_secret_specs: bool,
    /// The variables of the secret parameters that the components use.
    parameters: BTreeSet<String>,
    /// The sizes of the files that trialnet uploads instead, by the name under which the pod stores them.
    pub(super) uploads: BTreeMap<String, u64>,
}

impl MountedFiles {
    pub(super) fn new(
        spec: &NodeSpec,
        addresses: &Addresses,
        links: &[LinkId],
        options: &Options,
        names: &mut FileNames,
    ) -> Result<Self, InfraError> {
        let mut mounted = Self::default();
        let settings = &options.settings;
        let has_proxies = settings.deployed.is_empty() && !settings.dial_by_name;
        let proxied = if has_proxies { links } else { &[] };
        let peer_names = peer_names(addresses, links, options);
        // The files of earlier components, each with the user that writes it.
        let mut earlier: Vec<(Option<u32>, SpecFile)> = Vec::new();
        for (index, component) in spec.components.iter().enumerate() {
            // Containers start concurrently, so each also writes the home files that it would find on the local
            // backend.
            let shared = earlier
                .iter()
                .filter(|(user, file)| !file.secret || *user == component.user);
            let mut files: Vec<SpecFile> = shared.map(|(_, file)| file.clone()).collect();
            let own = mounted.add_files(spec, component, names)?;
            let in_home = own
                .iter()
                .filter(|file| file.to.starts_with(pod::volume_path(trialnet_chain::HOME)));
            earlier.extend(in_home.map(|file| (component.user, file.clone())));
            files.extend(own);
            let (table, unset_env) = component.program.launch_settings();
            let supervised = Spec {
                protocol: trialnet_agent::wire::VERSION,
                run: options.run.clone(),
                node: spec.name.clone(),
                component: component.name.clone(),
                version: component.version.clone(),
                agent_command: pod::agent_command(&[]),
                program: image_of(spec, component, options)?.program.clone().map(PathBuf::from),
                search: image_of(spec, component, options)?.search.clone(),
                args: component.args.clone(),
                env: pod::environment(&home(spec), &component.env),
                unset_env: unset_env.to_vec(),
                table: table.to_owned(),
                home: home(spec),
                volumes: spec.volumes.iter().map(|volume| pod::volume_path(volume)).collect(),
                files,
                links: outbound_links(spec, index, addresses, proxied)?,
                control: control_port(index),
                tunnel: tunnel_port(index),
                token_digest: options.token_digest.clone(),
                state: Path::new(pod::STATE).join(&component.name),
                started: spec.started,
                needs_fuse: options.fuse_nodes.contains(&spec.name),
                peer_names: peer_names.clone(),
                memory_limit: component.resources.memory_limit.clone(),
                lease: options.fault_lease,
                shapes: initial_link_shapes(spec, component, options),
            };
            let text = serde_json::to_string_pretty(&supervised).expect("a spec has only string keys");
            mounted.specs.insert(spec_file(&component.name), text);
            mounted.has_secret_specs |= component.has_secret;
            mounted.parameters.extend(parameters::used_by(&component.env, options));
        }
        let plain: usize = mounted.files.values().map(Vec::len).sum();
        let spec_bytes: usize = mounted.specs.values().map(String::len).sum();
        if plain + spec_bytes > MAX_OBJECT_BYTES {
            let message =
                format!("the node's command lines take {spec_bytes} bytes, which do not fit into its ConfigMap");
            return Err(InfraError::new(InfraCode::ObjectTooLarge, message).on_node(&spec.name));
        }
        mounted
            .check_volume(options)
            .map_err(|error| error.on_node(&spec.name))?;
        Ok(mounted)
    }

    /// Checks that the uploaded files leave at least half of the node's volume for its data.
    fn check_volume(&self, options: &Options) -> Result<(), InfraError> {
        let storage = match options.persistence {
            Persistence::Volume => options.volume_size(),
            Persistence::Memory => options.settings.storage.as_deref().unwrap_or(MEMORY_STORAGE),
            Persistence::Ephemeral => return Ok(()),
        };
        let size: u64 = self.uploads.values().sum();
        if size <= parse_quantity("storage", storage)?.bytes() / 2 {
            return Ok(());
        }
        let shown = format_size(size);
        let suggested = (10 * size).div_ceil(1 << 30);
        let message = format!("the node's files take {shown}, which is more than half of its volume of {storage}");
        let help = format!(
            "set `storage = \"{suggested}Gi\"` in [backend.kubernetes]; a node's database takes several times the \
             size of its genesis"
        );
        Err(InfraError::new(InfraCode::VolumeTooSmall, message).with_help(help))
    }

    /// Adds a component's files to the ConfigMap, the Secret or the uploads. Returns where its supervisor must copy
    /// each file.
    fn add_files(
        &mut self,
        spec: &NodeSpec,
        component: &Component,
        names: &mut FileNames,
    ) -> Result<Vec<SpecFile>, InfraError> {
        let uploads = select_uploads(spec);
        let mut files = Vec::new();
        for file in &component.files {
            let is_inside = file
                .path
                .components()
                .all(|part| matches!(part, Part::Normal(_) | Part::CurDir));
            if !spec.volumes.contains(&file.volume) || !is_inside {
                let message = format!(
                    "{} in volume {} is outside the node's volumes ({})",
                    file.path.display(),
                    file.volume,
                    spec.volumes.join(", ")
                );
                return Err(InfraError::new(InfraCode::Home, message).on_node(&spec.name));
            }
            let from = if uploads.contains(&file) {
                let name = names.get_or_derive(&file.content);
                self.uploads.insert(name.clone(), file.content.size());
                large_files_directory(spec).join(name)
            } else if !file.secret && file.content.size() >= MIN_SHARED_BYTES {
                let name = format!("trialnet-file-{}", names.get_or_derive(&file.content));
                self.shared.insert(name.clone(), file.content.clone());
                Path::new(pod::SHARED).join(name)
            } else {
                let key = format!("f{}", self.files.len() + self.secrets.len());
                let (kept, dir) = if file.secret {
                    (&mut self.secrets, pod::SECRETS)
                } else {
                    (&mut self.files, pod::FILES)
                };
                kept.insert(key.clone(), file.content.inline_bytes().to_vec());
                Path::new(dir).join(key)
            };
            files.push(SpecFile {
                from,
                to: pod::volume_path(&file.volume).join(&file.path),
                secret: file.secret,
                write: file.write,
                link: matches!(file.content, Content::Path { .. }),
            });
        }
        Ok(files)
    }

    /// Builds the node's ConfigMap and, if it has any secret, its Secret.
    pub(super) fn objects(&self, metadata: &Value, options: &Options) -> Vec<Manifest> {
        let mut plain: BTreeMap<_, _> = self.files.iter().map(|(key, file)| (key, file.as_slice())).collect();
        let mut secret = parameters::values_of(&self.parameters, options);
        for (key, content) in &self.secrets {
            secret.insert(key.clone(), ByteString(content.clone()));
        }
        for (key, text) in &self.specs {
            if self.has_secret_specs {
                secret.insert(key.clone(), ByteString(text.clone().into()));
            } else {
                plain.insert(key, text.as_bytes());
            }
        }
        let mut objects = vec![config_map(metadata, plain, options)];
        if !secret.is_empty() {
            objects.push(options.build::<Secret>(json!({ "metadata": metadata, "type": "Opaque", "data": secret })));
        }
        objects
    }
}

/// Builds a ConfigMap from the keys and contents of `files`.
pub(super) fn config_map<'a>(
    metadata: &Value,
    files: impl IntoIterator<Item = (&'a String, &'a [u8])>,
    options: &Options,
) -> Manifest {
    let mut object = json!({ "metadata": metadata });
    for (key, content) in files {
        match str::from_utf8(content) {
            Ok(text) => object["data"][key] = text.into(),
            Err(_) => object["binaryData"][key] = json!(ByteString(content.to_vec())),
        }
    }
    options.build::<ConfigMap>(object)
}

/// Returns the name of the configuration file of a component's supervisor.
pub(super) fn spec_file(component: &str) -> String {
    format!("{component}.json")
}

/// Returns the configuration of a component's supervisor from the ConfigMap or Secret among a node's `objects`.
pub(crate) fn find_supervisor_spec(objects: &[Manifest], component: &str) -> Option<Spec> {
    let file = spec_file(component);
    let object = objects.iter().find(|object| object.value["data"][&file].is_string())?;
    let entry = &object.value["data"][&file];
    if object.kind() == "Secret" {
        let ByteString(json) = serde_json::from_value(entry.clone()).ok()?;
        return serde_json::from_slice(&json).ok();
    }
    serde_json::from_str(entry.as_str()?).ok()
}

/// Returns the home and working directory of a node's processes: the mount path of its first volume or, if it has no
/// volume, the supervisors' state directory.
fn home(spec: &NodeSpec) -> PathBuf {
    match spec.volumes.first() {
        Some(volume) => pod::volume_path(volume),
        None => pod::STATE.into(),
    }
}

/// Returns the directory in which a node's pod stores the uploaded files.
pub(super) fn large_files_directory(spec: &NodeSpec) -> PathBuf {
    home(spec).join(large_files::DIRECTORY)
}

/// Returns the host name and port of each end of `links`; none unless the nodes dial by name. That includes the node's
/// own name, which it resolves if it tells it to its peers.
fn peer_names(addresses: &Addresses, links: &[LinkId], options: &Options) -> Vec<(String, u16)> {
    if !options.settings.dial_by_name {
        return Vec::new();
    }
    let ends = links
        .iter()
        .flat_map(|link| [(&link.from, &link.port), (&link.to, &link.port)]);
    let mut names = Vec::new();
    for (node, port) in ends.unique() {
        // The pods of a deployed group may come later.
        if !options.settings.is_deployed(node)
            && let Some(&number) = addresses.nodes.get(node).and_then(|own| own.ports.get(port))
        {
            names.push((options.scope.name(node), number));
        }
    }
    names
}

/// Returns the faults on a component's outgoing links that its supervisor must apply as soon as the pod starts.
fn initial_link_shapes(spec: &NodeSpec, component: &Component, options: &Options) -> Vec<LinkShape> {
    let own = options
        .shapes
        .iter()
        .filter(|shape| shape.link.from == spec.name && component.ports.contains(&shape.link.port));
    own.cloned().collect()
}

/// Returns the node's outgoing links whose proxies run in the container of `spec.components[index]`, including those
/// that lead from the node's advertised addresses to itself.
fn outbound_links(
    spec: &NodeSpec,
    index: usize,
    addresses: &Addresses,
    links: &[LinkId],
) -> Result<Vec<SpecLink>, InfraError> {
    let mut outbound = Vec::new();
    for link in links {
        let LinkId { from, to, port } = link;
        if *from != spec.name || proxy_component(spec, port) != index {
            continue;
        }
        let target = addresses
            .nodes
            .get(to)
            .and_then(|to| Some((&to.host, to.ports.get(port)?)));
        let (Some(&listen), Some((host, &number))) = (addresses.links.get(link), target) else {
            let message = format!("no proxy address is assigned to the link to {to} ({port})");
            return Err(render_error(&spec.name, message));
        };
        outbound.push(SpecLink {
            link: link.clone(),
            listen,
            host: host.clone(),
            port: number,
        });
    }
    let Some(own) = addresses.nodes.get(&spec.name) else {
        return Ok(outbound);
    };
    for (port, &listen) in &own.advertised {
        if listen.ip().is_loopback() && proxy_component(spec, port) == index {
            outbound.push(SpecLink {
                link: LinkId::to_self(&spec.name, port),
                listen,
                host: Ipv4Addr::LOCALHOST.to_string(),
                port: own.ports[port],
            });
        }
    }
    Ok(outbound)
}

/// Returns the index of the component that runs the proxies of the links on `port`: the first that has a port of that
/// name, or else the node's first component.
fn proxy_component(spec: &NodeSpec, port: &String) -> usize {
    spec.components
        .iter()
        .position(|component| component.ports.contains(port))
        .unwrap_or(0)
}
