//! Renders the [`Definition`] of any chain into node specs and setup jobs.

pub mod conversion;
pub mod differing;
pub mod host_files;
mod jobs;
mod objects;
pub(crate) mod overrides;
mod program;
pub mod rlpx;
pub mod service;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;
use trialnet_model::definition::spec::{Addresses, Component, Content, File, NodeSpec, Program, SOCKETS, WritePolicy};
use trialnet_model::definition::{self, Definition, FileSource, Handshake};
use trialnet_model::fault::link::Handshakes;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::{Network, Node, Plan, Resources, Start};
use trialnet_secrets as secrets;
use trialnet_template::{OMIT, PLACEHOLDER, TemplateError, Variables, track_exposure};

pub use self::jobs::{job_at_version, job_variables, next_jobs, placeholder_outputs};
pub use self::objects::RenderedGroup;
use self::program::resolve_component;
pub(crate) use self::program::service_program;
use crate::adapter::layout::{HOME, NodeLayout};
use crate::adapter::{Chain, JobOutputs};
use crate::definition::service::render_initial;
use crate::error::ChainError;
use crate::keys::{ExternalKeys, ValidatorKey};
use crate::variables::NetworkVariables;

/// The output of [`render_network`]: everything that is needed to start and probe the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    /// The command lines and files of each node in plan order, and then of each service.
    pub nodes: Vec<NodeSpec>,
    /// The public consensus keys that validators generated themselves (`keys = "in-place"`).
    pub keys: ExternalKeys,
    /// The bytes that a probe sends to each node's peer ports to get a response. Ports that send first have no entry.
    pub handshakes: Handshakes,
    /// See [`ChainVariables::notices`](crate::ChainVariables::notices).
    pub notices: Vec<String>,
}

impl dyn Chain + '_ {
    /// Returns the ports, volumes and components (processes) that each node has.
    #[must_use]
    pub fn layout(&self, network: &Network) -> NodeLayout {
        NodeLayout::of(&self.definition(network).components)
    }

    /// Returns stand-ins for the outputs of all setup jobs, so that a plan can be rendered without running them.
    #[must_use]
    pub fn placeholder_outputs(&self, plan: &Plan) -> JobOutputs {
        let jobs = self.definition(&plan.network).jobs;
        jobs.iter().flat_map(|job| placeholder_outputs(plan, job)).collect()
    }
}

/// Generates the command line and files of each node from the chain's definition, and applies the scenario's `env`,
/// `args`, `files` and `genesis`. The specs of the services follow those of the nodes.
///
/// # Errors
/// If the chain cannot compute its variables, a version has no program, or a template or genesis field is invalid.
pub fn render_network(
    chain: &dyn Chain,
    plan: &Plan,
    addresses: &Addresses,
    outputs: &JobOutputs,
) -> Result<Rendered, ChainError> {
    let definition = chain.definition(&plan.network);
    let described = NetworkVariables::new(chain, plan, addresses, outputs);
    if let Some((name, error)) = described.invalid_vars.first_key_value() {
        return Err(ChainError::of_template(&format!("vars.{name}"), error));
    }
    let computed = chain.variables(plan, addresses, outputs)?;
    let described = described.with_computed(&computed);
    let socket = definition
        .components
        .iter()
        .find_map(|component| component.socket.as_ref());
    // `trialnet render` runs no jobs, so it has no genesis to edit.
    let has_run = outputs.values().all(|output| output.stdout != PLACEHOLDER.as_bytes());
    let mut rendered = Rendered {
        keys: computed.keys,
        notices: computed.notices,
        ..Rendered::default()
    };
    for (index, node) in plan.network.nodes.iter().enumerate() {
        let Some(reserved) = addresses.nodes.get(&node.name) else {
            return Err(ChainError::new(
                &node.name,
                "the backend allocated no address for this node",
            ));
        };
        let mut variables = described.of_running_node(index);
        if let Some((directory, name)) = reserved.volumes.get(SOCKETS).zip(socket) {
            variables = variables.with("socket", &json!(directory.join(name).to_string_lossy()));
        }
        let mut spec = render_node(chain, plan, &definition, node, &variables, outputs)?;
        for component in &mut spec.components {
            component.env.extend(plan.invariants.assertion_variable());
            // The `config` of an upgrade cannot add a port to a running network.
            component.ports.retain(|port| reserved.ports.contains_key(port));
        }
        let mut merged = chain.info().merged_files.to_vec();
        merged.retain(|path| overrides::operator_file(plan, node, path).is_some());
        for settings in plan.network.overrides.settings_of(node) {
            overrides::apply_settings(&mut spec, settings, &merged, &variables)
                .map_err(|error| ChainError::of_template(&node.name, &error))?;
        }
        if has_run && let Some(path) = &definition.genesis {
            overrides::apply_genesis(&mut spec, path, plan, &variables)?;
        }
        if node.double_signs_as().is_some() {
            // The node gets the key files from its validator's volume, and a start must not overwrite them.
            for component in &mut spec.components {
                component
                    .files
                    .retain(|file| !definition.key_files.iter().any(|key| file.path.starts_with(key)));
            }
        }
        if let Some(first) = rendered.nodes.first() {
            share_equal_files(&mut spec, first);
        }
        rendered.nodes.push(spec);
        if let Some(template) = &definition.validator_id {
            let public = variables
                .render(template)
                .map_err(|error| ChainError::of_template(&node.name, &error))?;
            let address = public.to_uppercase();
            rendered
                .keys
                .insert(node.name.clone(), ValidatorKey { public, address });
        }
        for (name, port) in definition.ports() {
            let payload = match &port.handshake {
                Some(Handshake::Rlpx) => rlpx::auth(plan.key_seed(), &node.name),
                Some(Handshake::Bytes(bytes)) if !bytes.is_empty() => bytes.clone(),
                _ => continue,
            };
            let handshakes = rendered.handshakes.entry(node.name.clone()).or_default();
            handshakes.insert(name.clone(), payload);
        }
    }
    for service in &plan.services {
        rendered.nodes.push(render_initial(service, &described.shared)?);
    }
    overrides::expand_genesis(&mut rendered.nodes, plan, addresses.scratch.as_deref())?;
    service::supply_genesis_server(&mut rendered.nodes, &definition)?;
    Ok(rendered)
}

/// Makes `spec` use the memory of `other` for each file that both have, because a genesis grows with the network.
fn share_equal_files(spec: &mut NodeSpec, other: &NodeSpec) {
    for file in spec.components.iter_mut().flat_map(|component| &mut component.files) {
        let mut others = other.components.iter().flat_map(|component| &component.files);
        if let Some(equal) = others.find(|other| other.content == file.content) {
            file.content = equal.content.clone();
        }
    }
}

/// Renders the components and files of one node. The files belong to the component that runs the node's version, so
/// that they are replaced with it, or else to the component that starts first.
fn render_node(
    chain: &dyn Chain,
    plan: &Plan,
    definition: &Definition,
    node: &Node,
    variables: &Variables,
    outputs: &JobOutputs,
) -> Result<NodeSpec, ChainError> {
    let mut components = Vec::new();
    for component in &definition.components {
        let (component, program) = resolve_component(chain, plan, node, component, None)?;
        let rendered = render_component(&component, program, &node.resources, variables)
            .map_err(|error| ChainError::of_template(&node.name, &error))?;
        components.push(rendered);
    }
    let mut files =
        render_files(&definition.files, variables).map_err(|error| ChainError::of_template(&node.name, &error))?;
    for file in &mut files {
        // Resetting such a file would allow double-signing.
        if definition
            .signing_state
            .iter()
            .flatten()
            .any(|path| file.path.starts_with(path))
        {
            file.write = WritePolicy::Once;
        }
    }
    let mut from_jobs = jobs::node_files(definition, node, variables, outputs)?;
    from_jobs.retain(|file| files.iter().all(|other| other.path != file.path));
    let owner = definition
        .components
        .iter()
        .position(definition::Component::runs_node_version);
    if let Some(owner) = components.get_mut(owner.unwrap_or(0)) {
        owner.files.extend(files.into_iter().chain(from_jobs));
    }
    Ok(NodeSpec {
        name: node.name.clone(),
        components,
        volumes: NodeLayout::of(&definition.components).volumes,
        started: node.start == Start::Auto,
    })
}

/// Renders the command line and the environment of a component that runs `program`.
pub(crate) fn render_component(
    component: &definition::Component,
    program: Program,
    resources: &Resources,
    variables: &Variables,
) -> Result<Component, TemplateError> {
    // A process cannot listen on a socket file that a killed process left behind.
    let socket = component.socket.iter().map(|name| File {
        volume: SOCKETS.into(),
        write: WritePolicy::Absent,
        ..file(name, "")
    });
    let mut rendered = Component {
        name: component.name.clone(),
        program,
        version: component.version.clone(),
        args: Vec::new(),
        env: BTreeMap::new(),
        has_secret: false,
        ports: component.ports.keys().cloned().collect(),
        files: socket.collect(),
        user: component.executable.user,
        resources: resources.clone(),
    };
    extend_command(&mut rendered, &component.args, &component.env, variables)?;
    Ok(rendered)
}

/// Renders further arguments and environment variables of a component, and notes whether they hold a secret.
fn extend_command(
    component: &mut Component,
    args: &CommandLine,
    env: &BTreeMap<String, String>,
    variables: &Variables,
) -> Result<(), TemplateError> {
    let ((args, env), exposure) = track_exposure(|| (variables.render_args(args), render_env(env, variables)));
    let (args, env) = (args?, env?);
    component.has_secret |= exposure.has_secret || has_masked_parameter(args.iter().chain(env.values()));
    component.args.extend(args);
    component.env.extend(env);
    Ok(())
}

fn render_env(
    templates: &BTreeMap<String, String>,
    variables: &Variables,
) -> Result<BTreeMap<String, String>, TemplateError> {
    let mut env = BTreeMap::new();
    for (name, template) in templates {
        env.insert(name.clone(), variables.render(template)?);
    }
    Ok(env)
}

/// Describes a file in a node's home directory that the backend overwrites with `content` each time the node starts.
fn file(path: &str, content: impl Into<Content>) -> File {
    File {
        volume: HOME.into(),
        path: path.into(),
        content: content.into(),
        secret: false,
        write: WritePolicy::Always,
    }
}

/// The words that mark a file as secret if its path contains one.
const SECRET_NAMES: [&str; 5] = ["key", "secret", "jwt", "mnemonic", "password"];

/// Returns whether one of `texts` has the value of a masked parameter.
fn has_masked_parameter<'a>(texts: impl IntoIterator<Item = &'a String>) -> bool {
    let parameters = secrets::current().parameters();
    texts.into_iter().any(|text| parameters.occur_in(text.as_bytes()))
}

/// Returns the files with these paths in the home directory. A file is secret if its content derives from a generated
/// key, the output of a job or a masked parameter. Trialnet cannot know the origin of the user's own keys, so a file is
/// also secret if it is copied from the host, if its template is a private file, or if its path or its content names a
/// key. A file is left out if its template renders as `omit`.
pub fn render_files(sources: &BTreeMap<String, FileSource>, variables: &Variables) -> Result<Vec<File>, TemplateError> {
    let mut files = Vec::new();
    for (path, source) in sources {
        match source {
            FileSource::Template(template) => {
                let (content, exposure) = track_exposure(|| variables.render_text(template));
                let content = content?;
                if content.trim() == OMIT {
                    continue;
                }
                let has_secret_name = SECRET_NAMES.iter().any(|word| path.contains(word));
                let has_own_key = template.is_private() || has_secret_name || secrets::has_private_key(&content);
                files.push(File {
                    secret: exposure.has_secret || has_own_key || has_masked_parameter([&content]),
                    ..file(path, content)
                });
            }
            FileSource::Copy { from } => files.push(File {
                secret: true,
                ..file(path, host_files::read_file(Path::new(&variables.render(from)?))?)
            }),
        }
    }
    Ok(files)
}
