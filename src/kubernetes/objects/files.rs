//! The files mounted into a node's containers: configuration, keys and supervisor specs.

use std::collections::BTreeMap;
use std::path::{Component as Part, Path, PathBuf};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use trialnet_agent::supervise::protocol::{Spec, SpecFile, SpecLink};
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::link::{LinkId, LinkShape};
use trialnet_model::spec::{Addresses, Component, NodeSpec};

use super::{Options, container_path, control_port, image_of, pod};

/// The maximum size of a ConfigMap or Secret, in bytes (the API's `MaxSecretSize`).
const MAX_OBJECT_BYTES: usize = 1024 * 1024;

/// The files mounted into a node's containers.
pub(super) struct MountedFiles {
    /// Non-secret files, by ConfigMap key.
    pub(super) files: BTreeMap<String, Vec<u8>>,
    /// Secret files, by Secret key.
    pub(super) secrets: BTreeMap<String, Vec<u8>>,
    /// Supervisor specs, by file name.
    pub(super) specs: BTreeMap<String, String>,
}

impl MountedFiles {
    pub(super) fn new(
        spec: &NodeSpec,
        addresses: &Addresses,
        links: &[LinkId],
        options: &Options,
    ) -> Result<Self, InfraError> {
        let mut mounted = Self {
            files: BTreeMap::new(),
            secrets: BTreeMap::new(),
            specs: BTreeMap::new(),
        };
        for (index, component) in spec.components.iter().enumerate() {
            let (table, unset_env) = component.program.launch_settings();
            let supervised = Spec {
                protocol: trialnet_agent::wire::VERSION,
                run: options.run.clone(),
                node: spec.name.clone(),
                component: component.name.clone(),
                version: component.version.clone(),
                agent_command: options.agent_command.clone(),
                program: image_of(spec, component, options)?.program.clone().map(PathBuf::from),
                args: component.args.clone(),
                env: pod::environment(&home(spec), &component.env),
                unset_env: unset_env.to_vec(),
                table: table.to_owned(),
                home: home(spec),
                volumes: spec.volumes.iter().map(|volume| pod::volume_path(volume)).collect(),
                files: mounted.add_files(spec, component)?,
                links: outbound_links(spec, index, addresses, links)?,
                control: control_port(index),
                token_digest: options.token_digest.clone(),
                state: container_path(&[pod::STATE, &component.name]),
                started: spec.started,
                lease: options.lease,
                shapes: initial_link_shapes(spec, component, options),
            };
            let text = serde_json::to_string_pretty(&supervised).expect("a spec has only string keys");
            mounted.specs.insert(spec_file(&component.name), text);
        }
        let plain: usize = mounted.files.values().map(Vec::len).sum();
        let spec_bytes: usize = mounted.specs.values().map(String::len).sum();
        let secret: usize = mounted.secrets.values().map(Vec::len).sum();
        for (kind, size) in [("ConfigMap", plain + spec_bytes), ("Secret", secret)] {
            if size > MAX_OBJECT_BYTES {
                return Err(node_infra_error(
                    "infra/object-too-large",
                    &spec.name,
                    format!("files that fit in one {kind} (at most {MAX_OBJECT_BYTES} bytes)"),
                    format!(
                        "{size} bytes; shrink the node's files, for example with fewer genesis accounts, or include \
                         them in the image"
                    ),
                ));
            }
        }
        Ok(mounted)
    }

    /// Adds a component's files, and returns their entries for the supervisor spec.
    fn add_files(&mut self, spec: &NodeSpec, component: &Component) -> Result<Vec<SpecFile>, InfraError> {
        let take = |file: &trialnet_model::spec::File| {
            let inside = |part: Part<'_>| matches!(part, Part::Normal(_) | Part::CurDir);
            if !spec.volumes.contains(&file.volume) || !file.path.components().all(inside) {
                return Err(node_infra_error(
                    "infra/home",
                    &spec.name,
                    format!("a file in one of the volumes {}", spec.volumes.join(", ")),
                    format!(
                        "{} in volume {}: the path is outside the node's volumes",
                        file.path.display(),
                        file.volume
                    ),
                ));
            }
            let key = format!("f{}", self.files.len() + self.secrets.len());
            let (kept, dir) = if file.secret {
                (&mut self.secrets, pod::SECRETS)
            } else {
                (&mut self.files, pod::FILES)
            };
            let from = container_path(&[dir, &key]);
            kept.insert(key, file.content.clone());
            Ok(SpecFile {
                from,
                to: pod::volume_path(&file.volume).join(&file.path),
                secret: file.secret,
                write: file.write,
            })
        };
        component.files.iter().map(take).collect()
    }

    pub(super) fn config_map(&self, metadata: ObjectMeta) -> ConfigMap {
        let mut data = self.specs.clone();
        let mut binary = BTreeMap::new();
        for (key, content) in &self.files {
            match str::from_utf8(content) {
                Ok(text) => drop(data.insert(key.clone(), text.to_owned())),
                Err(_) => drop(binary.insert(key.clone(), ByteString(content.clone()))),
            }
        }
        ConfigMap {
            metadata,
            data: Some(data),
            binary_data: Some(binary).filter(|binary| !binary.is_empty()),
            immutable: None,
        }
    }

    pub(super) fn secret(&self, metadata: ObjectMeta) -> Option<Secret> {
        let data = self
            .secrets
            .iter()
            .map(|(key, content)| (key.clone(), ByteString(content.clone())));
        (!self.secrets.is_empty()).then(|| Secret {
            metadata,
            data: Some(data.collect()),
            type_: Some("Opaque".into()),
            ..Secret::default()
        })
    }
}

/// Returns the file name of a component's supervisor spec.
pub(super) fn spec_file(component: &str) -> String {
    format!("{component}.json")
}

/// Returns the working directory of a node's processes: its first volume, since root owns the parent directory.
fn home(spec: &NodeSpec) -> PathBuf {
    match spec.volumes.first() {
        Some(volume) => pod::volume_path(volume),
        None => Path::new("/").join(pod::STATE),
    }
}

/// Returns the initial faults on the links that a component dials.
fn initial_link_shapes(spec: &NodeSpec, component: &Component, options: &Options) -> Vec<LinkShape> {
    let own = |shape: &&LinkShape| shape.link.from == spec.name && component.ports.contains(&shape.link.port);
    options.shapes.iter().filter(own).cloned().collect()
}

/// Returns the links that a component dials: those to a port name that it also listens on. Links that match no
/// component go to the first one.
fn outbound_links(
    spec: &NodeSpec,
    index: usize,
    addresses: &Addresses,
    links: &[LinkId],
) -> Result<Vec<SpecLink>, InfraError> {
    let dials = |link: &&LinkId| {
        let has = |component: &Component| component.ports.contains(&link.port);
        link.from == spec.name && spec.components.iter().position(has).unwrap_or(0) == index
    };
    let spec_links = links.iter().filter(dials).map(|link| {
        let listen = addresses.links.get(link);
        let port = addresses.nodes.get(&link.to).and_then(|to| to.ports.get(&link.port));
        match (listen, port) {
            (Some(listen), Some(port)) => Ok(SpecLink {
                link: link.clone(),
                listen: *listen,
                host: link.to.clone(),
                port: *port,
            }),
            _ => Err(node_infra_error(
                "infra/render",
                &spec.name,
                format!("an address for its link to {} ({})", link.to, link.port),
                "none was reserved",
            )),
        }
    });
    spec_links.collect()
}
