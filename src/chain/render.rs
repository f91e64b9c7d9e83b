//! Helpers with which all chains generate their nodes' command lines and files.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::Value;
use trialnet_model::link::LinkId;
use trialnet_model::spec::{Addresses, Component, File, NodeAddresses, NodeSpec, Program, WritePolicy};
use trialnet_model::{Node, Plan, Role, Start};

use crate::{Chain, ConfigProblem, P2P, PathError, RPC, Rendered};

/// An error in generating a node's files, the genesis or a transaction from a plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot render {subject}: {reason}")]
pub struct ChainError {
    /// The node or document that could not be rendered.
    pub subject: String,
    /// Why the node or document could not be rendered.
    pub reason: String,
}

impl ChainError {
    pub(crate) fn new(subject: impl Display, reason: impl Display) -> Self {
        Self {
            subject: subject.to_string(),
            reason: reason.to_string(),
        }
    }
}

impl From<PathError> for ChainError {
    fn from(error: PathError) -> Self {
        Self::new("the configuration", error)
    }
}

/// One node of a plan, with the addresses that the backend reserved for it.
pub(crate) struct NodeContext<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) index: usize,
    pub(crate) node: &'a Node,
    pub(crate) reserved: &'a NodeAddresses,
    /// The addresses of all nodes and links.
    pub(crate) addresses: &'a Addresses,
    /// The node's home directory as its process sees it.
    pub(crate) home: String,
    /// The peers to which this node opens connections, each with the address to connect to.
    pub(crate) peers: Vec<(&'a Node, SocketAddr)>,
}

/// Calls `render` for each node of a plan, and collects the node specs.
pub(crate) fn render_nodes(
    plan: &Plan,
    addresses: &Addresses,
    render: impl Fn(&NodeContext<'_>) -> Result<NodeSpec, ChainError>,
) -> Result<Rendered, ChainError> {
    let mut rendered = Rendered::default();
    for (index, node) in plan.network.nodes.iter().enumerate() {
        let reserved = addresses_of(addresses, node)?;
        let (home, peers) = (home(node, reserved)?, dialed_peers(plan, addresses, index)?);
        rendered.nodes.push(render(&NodeContext {
            plan,
            addresses,
            index,
            node,
            reserved,
            home,
            peers,
        })?);
    }
    Ok(rendered)
}

impl<'a> NodeContext<'a> {
    pub(crate) fn listen_address(&self, port: &str) -> Result<SocketAddr, ChainError> {
        listen_address(self.node, self.reserved, port)
    }

    /// Returns the network's configuration keys, followed by the node's, which override them.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.plan.network.config.iter().chain(&self.node.config)
    }

    /// Returns the node's value for a configuration key.
    pub(crate) fn setting(&self, key: &str) -> Option<&'a Value> {
        self.node.config.get(key).or(self.plan.network.config.get(key))
    }

    pub(crate) fn config_error(&self, reason: impl Display) -> ChainError {
        ChainError::new(format!("the configuration of {}", self.node.name), reason)
    }

    pub(crate) fn invalid_setting(&self, key: &str, problem: &ConfigProblem) -> ChainError {
        self.config_error(format!("`{key}`: {}", problem.message))
    }

    /// Returns a TOML file in the node's home directory.
    pub(crate) fn toml_file(&self, path: &str, document: &impl serde::Serialize) -> Result<File, ChainError> {
        let text = toml::to_string(document).map_err(|error| self.config_error(error))?;
        Ok(file(path, text))
    }

    /// Builds the spec of a node with one process, which runs as the UID that the scenario sets for the node's version.
    pub(crate) fn spec(&self, component: &str, program: Program, args: &[impl ToString], files: Vec<File>) -> NodeSpec {
        let args = args.iter().map(ToString::to_string).collect();
        let mut spec = single_component_spec(self.node, component, program, args, files);
        spec.components[0].user = user(self.plan, self.node);
        let optional = self
            .reserved
            .ports
            .keys()
            .filter(|port| ![P2P, RPC].contains(&port.as_str()));
        spec.components[0].ports.extend(optional.cloned());
        spec
    }
}

/// Describes a file in a node's home directory that the backend overwrites with `content` each time the node starts.
pub(crate) fn file(path: &str, content: impl Into<Vec<u8>>) -> File {
    File {
        volume: HOME.into(),
        path: path.into(),
        content: content.into(),
        secret: false,
        write: WritePolicy::Always,
    }
}

/// Returns a [`file()`] that is marked as secret, for a private key or a password.
pub(crate) fn secret_file(path: &str, content: impl Into<Vec<u8>>) -> File {
    File {
        secret: true,
        ..file(path, content)
    }
}

/// Returns the UID as which the node's processes run, if the scenario sets one for the node's version.
pub(crate) fn user(plan: &Plan, node: &Node) -> Option<u32> {
    plan.versions.get(&node.version)?.user
}

/// Returns the part of a path or an image name after the last slash.
pub(crate) fn last_segment(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the chain ID of a run. Unless the scenario sets it, it is built from the scenario name and the seed, so that
/// nodes of runs that differ in either reject each other as peers. It has at most 50 characters, CometBFT's limit.
#[must_use]
pub fn chain_id(plan: &Plan) -> String {
    let in_genesis = plan.network.config.get("genesis.chain_id").and_then(Value::as_str);
    if let Some(id) = plan.network.overrides.chain_id.as_deref().or(in_genesis) {
        return id.to_owned();
    }
    let name: String = (plan.network_name().unwrap_or(&plan.scenario))
        .chars()
        .map(|char| if char.is_ascii_alphanumeric() { char } else { '-' })
        .take(33)
        .collect();
    format!("{name}-{:x}", plan.seed)
}

/// The `genesis_time` of every generated genesis. It is fixed so that the files are deterministic, and in the past
/// because nodes would wait for a future time. Only the first block has this time; later blocks have the real time.
pub(crate) const GENESIS_TIME: &str = "2025-01-01T00:00:00Z";

/// The volume that holds a node's home directory. Every node has it.
pub const HOME: &str = "home";

/// Builds the spec of a node with one process, whose name is the value of `chain`. The node has the [`P2P`] and [`RPC`]
/// ports and the [`HOME`] volume.
#[must_use]
pub fn single_component_spec(
    node: &Node,
    chain: &str,
    program: Program,
    args: Vec<String>,
    files: Vec<File>,
) -> NodeSpec {
    NodeSpec {
        name: node.name.clone(),
        components: vec![Component {
            name: chain.into(),
            program,
            version: node.version.clone(),
            args,
            env: BTreeMap::new(),
            ports: vec![P2P.into(), RPC.into()],
            files,
            user: None,
            resources: node.resources.clone(),
        }],
        volumes: vec![HOME.into()],
        started: node.start == Start::Auto,
    }
}

/// Resolves the binary or image for a node's version, from the plan or else from the chain's defaults. `default_name`
/// is the binary's name in an image. `overriding_env` returns, for a binary's file name, the prefixes of environment
/// variables that would override the node's flags and files.
///
/// # Errors
/// If the version has neither a binary nor an image.
pub fn resolve_program(
    chain: &dyn Chain,
    plan: &Plan,
    node: &Node,
    default_name: &str,
    overriding_env: fn(&str) -> Vec<String>,
) -> Result<Program, ChainError> {
    let name = &node.version;
    let builtin = chain.version(name);
    let install_hint = chain.info().install_hint.filter(|_| builtin.is_some());
    // If the plan defines the version, its omitted fields are intentional and get no defaults.
    let defined = plan.versions.get(name).cloned();
    let version = defined.or(builtin).unwrap_or_default();
    let set_binary = format!("set `[versions.\"{name}\"] binary = \"/path/to/it\"`");
    if version.binary.is_none() && version.image.is_none() {
        let reason = format!("version {name} has no binary or image; {set_binary}");
        return Err(ChainError::new(&node.name, reason));
    }
    let binary = version.binary.as_deref().unwrap_or(default_name);
    let install = install_hint.map(|hint| hint.replace("{version}", name).replace("{binary}", binary) + ". Or ");
    let program = version.program.unwrap_or_else(|| default_name.into());
    Ok(Program::Chain {
        binary: version.binary,
        image: version.image,
        unset_env: overriding_env(last_segment(&program)),
        program,
        hint: format!(
            "{}{set_binary} in the scenario to use another binary",
            install.unwrap_or_default()
        ),
        table: version_table(name),
    })
}

/// Returns the name of a version's scenario table, `[versions."VERSION"]`, in backticks for use in messages.
pub(crate) fn version_table(version: &str) -> String {
    format!("`[versions.\"{version}\"]`")
}

/// Pairs a node's binary with the display name `version VERSION`, for [`Chain::programs`].
pub(crate) fn named_by_version(node: &Node, program: Program) -> (String, Program) {
    (format!("version {}", node.version), program)
}

/// Inserts a value at a dotted key of a TOML document, without reporting errors. Use it only for keys that are known to
/// be valid; [`crate::path::entry`] validates arbitrary paths from a scenario.
pub(crate) fn insert(table: &mut toml::Table, key: &str, value: toml::Value) {
    let Some((section, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value);
        return;
    };
    let entry = table.entry(section).or_insert_with(|| toml::Table::new().into());
    if let toml::Value::Table(inner) = entry {
        insert(inner, rest, value);
    }
}

/// Builds a TOML document from dotted keys. A later key replaces an earlier one.
pub(crate) fn toml_table<K: AsRef<str>>(settings: impl IntoIterator<Item = (K, toml::Value)>) -> toml::Table {
    let mut table = toml::Table::new();
    for (key, value) in settings {
        insert(&mut table, key.as_ref(), value);
    }
    table
}

/// Serializes a value as a pretty-printed JSON file.
pub(crate) fn json_file(value: &Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}

/// Returns the validators in the genesis.
pub(crate) fn genesis_validators(plan: &Plan) -> impl Iterator<Item = &Node> {
    let validator = |node: &&Node| node.role == Role::Validator && node.power > 0;
    plan.network.nodes.iter().filter(validator)
}

fn not_reserved(node: &Node, resource: &str) -> ChainError {
    ChainError::new(&node.name, format!("the backend allocated no {resource} for this node"))
}

/// Returns the IP address, ports and volumes that the backend reserved for a node.
///
/// # Errors
/// If `addresses` has no entry for the node.
pub fn addresses_of<'a>(addresses: &'a Addresses, node: &Node) -> Result<&'a NodeAddresses, ChainError> {
    let reserved = addresses.nodes.get(&node.name);
    reserved.ok_or_else(|| not_reserved(node, "address"))
}

/// Returns the listen address of one of a node's ports.
///
/// # Errors
/// If the backend reserved no port of that name.
pub fn listen_address(node: &Node, reserved: &NodeAddresses, port: &str) -> Result<SocketAddr, ChainError> {
    let number = reserved.ports.get(port);
    let number = number.ok_or_else(|| not_reserved(node, &format!("port `{port}`")))?;
    Ok(SocketAddr::new(reserved.ip, *number))
}

/// Returns the path of a node's home directory as the node's process sees it.
///
/// # Errors
/// If the backend reserved no [`HOME`] volume, or its path is not UTF-8.
pub fn home(node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
    let path = volume_path(node, reserved, HOME)?;
    let reason = || format!("its home directory {} is not valid UTF-8", path.display());
    let text = path.to_str().ok_or_else(|| ChainError::new(&node.name, reason()))?;
    Ok(text.to_owned())
}

/// Returns the path of one of a node's volumes as its processes see it.
pub(crate) fn volume_path<'a>(node: &Node, reserved: &'a NodeAddresses, name: &str) -> Result<&'a Path, ChainError> {
    let path = reserved.volumes.get(name).map(AsRef::as_ref);
    path.ok_or_else(|| not_reserved(node, &format!("volume `{name}`")))
}

/// Returns the peers to which the plan's node number `index` opens connections, each with the address to connect to.
///
/// # Errors
/// If the backend reserved no address for one of these connections.
pub fn dialed_peers<'a>(
    plan: &'a Plan,
    addresses: &Addresses,
    index: usize,
) -> Result<Vec<(&'a Node, SocketAddr)>, ChainError> {
    let nodes = &plan.network.nodes;
    let from = &nodes[index];
    let mut peers = Vec::new();
    for (_, to) in plan.network.links.iter().filter(|(dialer, _)| *dialer == index) {
        let link = LinkId {
            from: from.name.clone(),
            to: nodes[*to].name.clone(),
            port: P2P.into(),
        };
        let address = addresses.links.get(&link);
        let address =
            address.ok_or_else(|| not_reserved(from, &format!("address for the connection to {}", link.to)))?;
        peers.push((&nodes[*to], *address));
    }
    Ok(peers)
}
