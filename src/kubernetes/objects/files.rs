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
    let (mut plain, mut secret, mut uploads) = (0, 0, Vec::new());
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
        let derive = || large_files::derive_name(content);
        match content {
            Content::Bytes(bytes) => self.0.entry(Arc::clone(bytes)).or_insert_with(derive).clone(),
            Content::Path { .. } => derive(),
        }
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
        // The pods of a deployed group may come later. A node that tells its peers its own name resolves that too.
        let named = links
            .iter()
            .flat_map(|link| [(&link.from, &link.port), (&link.to, &link.port)]);
        let named = named
            .filter(|(node, _)| settings.dial_by_name && !settings.is_deployed(node))
            .unique();
        let peer_names: Vec<(String, u16)> = named
            .filter_map(|(node, port)| Some((options.scope.name(node), *addresses.nodes.get(node)?.ports.get(port)?)))
            .collect();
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
        let (shown, suggested) = (format_size(size), (10 * size).div_ceil(1 << 30));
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
        let take = |file: &File| {
            let inside = |part: Part<'_>| matches!(part, Part::Normal(_) | Part::CurDir);
            if !spec.volumes.contains(&file.volume) || !file.path.components().all(inside) {
                let (path, volumes) = (file.path.display(), spec.volumes.join(", "));
                let message = format!(
                    "{path} in volume {} is outside the node's volumes ({volumes})",
                    file.volume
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
            Ok(SpecFile {
                from,
                to: pod::volume_path(&file.volume).join(&file.path),
                secret: file.secret,
                write: file.write,
                link: matches!(file.content, Content::Path { .. }),
            })
        };
        component.files.iter().map(take).collect()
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

/// Returns the faults on a component's outgoing links that its supervisor must apply as soon as the pod starts.
fn initial_link_shapes(spec: &NodeSpec, component: &Component, options: &Options) -> Vec<LinkShape> {
    let own = |shape: &&LinkShape| shape.link.from == spec.name && component.ports.contains(&shape.link.port);
    options.shapes.iter().filter(own).cloned().collect()
}

/// Returns the node's outgoing links whose proxies run in the container of `spec.components[index]`, including those
/// that lead from the node's advertised addresses to itself.
///
/// A link's proxy runs in the first component that has a port named `link.port`, or else in the node's first component.
fn outbound_links(
    spec: &NodeSpec,
    index: usize,
    addresses: &Addresses,
    links: &[LinkId],
) -> Result<Vec<SpecLink>, InfraError> {
    let is_proxied_here = |port: &String| {
        let has = |component: &Component| component.ports.contains(port);
        spec.components.iter().position(has).unwrap_or(0) == index
    };
    let dials = |link: &&LinkId| link.from == spec.name && is_proxied_here(&link.port);
    let spec_links = links.iter().filter(dials).map(|link| {
        let listen = addresses.links.get(link);
        let to = addresses.nodes.get(&link.to);
        match (listen, to.and_then(|to| Some((&to.host, to.ports.get(&link.port)?)))) {
            (Some(listen), Some((host, port))) => Ok(SpecLink {
                link: link.clone(),
                listen: *listen,
                host: host.clone(),
                port: *port,
            }),
            _ => Err(render_error(
                &spec.name,
                format!(
                    "no proxy address is assigned to the link to {} ({})",
                    link.to, link.port
                ),
            )),
        }
    });
    let own = addresses.nodes.get(&spec.name).into_iter().flat_map(|own| {
        let advertised = own.advertised.iter();
        let proxied = advertised.filter(|(port, address)| address.ip().is_loopback() && is_proxied_here(port));
        proxied.map(|(port, listen)| SpecLink {
            link: LinkId::to_self(&spec.name, port),
            listen: *listen,
            host: Ipv4Addr::LOCALHOST.to_string(),
            port: own.ports[port],
        })
    });
    spec_links.chain(own.map(Ok)).collect()
}
