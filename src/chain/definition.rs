//! The chain that a [`Definition`] describes: renders its templates into node specs and setup jobs.
//!
//! Two peers each open a connection to the other, so that a restarted node reconnects at once.

mod jobs;

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::definition::{self, Definition, Executable, Handshake};
use trialnet_model::spec::{Addresses, Component, File, JobOutput, NodeSpec, Port, Program};
use trialnet_model::{Network, Node, Plan, Resources, Start, Version};

pub use self::jobs::{job_variables, placeholder_outputs};
use crate::render::{file, last_segment, version_table};
use crate::rpc::{Connection, NodeClient, QueryClient};
use crate::template::{NetworkVariables, TemplateError, Variables};
use crate::tx::Kvstore;
use crate::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem, Configuration, HOME, NodeLayout, Queries, Rendered,
    ethereum,
};

/// The [`Chain`] implementation for all chain definitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Defined;

static INFO: ChainInfo = ChainInfo {
    template: Some(include_str!("starter/custom.toml")),
    // A version may leave the binary to the definition.
    needs_binary: false,
    ..ChainInfo::new(
        Definition::CHAIN,
        "Any node binary, described by a chain definition.",
        "",
    )
};

impl Chain for Defined {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    fn version(&self, _name: &str) -> Option<Version> {
        None
    }

    fn genesis_file(&self, network: &Network) -> Option<String> {
        network.definition.as_ref()?.genesis.clone()
    }

    fn layout(&self, network: &Network) -> NodeLayout {
        let ports = network.definition.iter().flat_map(Definition::ports);
        let components = network.definition.iter().flat_map(|definition| &definition.components);
        NodeLayout {
            ports: ports.map(|(name, port)| Port::new(name.clone(), port.number)).collect(),
            volumes: vec![HOME.to_owned()],
            components: components.map(|component| component.name.clone()).collect(),
        }
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        let definition = definition_of(plan)?;
        let of_components = definition.components.iter().map(|component| {
            let (component, table) = resolve_component(plan, node, component);
            let name = format!("{} {}", component.name, component.version);
            (name, to_program(&component.executable, table))
        });
        let own = definition.jobs.iter().filter(|job| job.executable.is_set());
        let of_jobs = own.map(|job| {
            (
                format!("job {}", job.name),
                jobs::resolve_program(plan, definition, job, node).0,
            )
        });
        Ok(of_components.chain(of_jobs).collect())
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let (definition, described) = (definition_of(plan)?, NetworkVariables::new(plan, addresses, outputs));
        let mut rendered = Rendered::default();
        for (index, node) in plan.network.nodes.iter().enumerate() {
            let variables = described.of_node(index);
            let failed = |error: TemplateError| error.of(&node.name);
            let components = definition.components.iter().map(|component| {
                let (component, table) = resolve_component(plan, node, component);
                render_component(&component, table, &node.resources, &variables)
            });
            let mut components: Vec<Component> = components.collect::<Result<_, _>>().map_err(failed)?;
            let mut files = render_files(&definition.files, &variables).map_err(failed)?;
            let from_jobs = jobs::node_files(definition, node, &variables, outputs)?.into_iter();
            files.extend(from_jobs.filter(|file| !definition.files.contains_key(&*file.path.to_string_lossy())));
            if let Some(first) = components.first_mut() {
                first.files = files;
            }
            rendered.nodes.push(NodeSpec {
                name: node.name.clone(),
                components,
                volumes: vec![HOME.to_owned()],
                started: node.start == Start::Auto,
            });
            for (name, port) in definition.ports() {
                let payload = match &port.handshake {
                    Some(Handshake::Rlpx) => ethereum::handshake_payload(plan.seed, &node.name),
                    Some(Handshake::Bytes(bytes)) if !bytes.is_empty() => bytes.clone(),
                    _ => continue,
                };
                let handshakes = rendered.handshakes.entry(node.name.clone()).or_default();
                handshakes.insert(name.clone(), payload);
            }
        }
        Ok(rendered)
    }

    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(QueryClient::new(connection, queries.cloned().unwrap_or_default()))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            setup: Some(&Self),
            transactions: Some(&Kvstore),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Defined {
    /// Accepts every value. Validation compares the keys with the definition's own `config`.
    fn check_config(&self, _version: &str, _key: &str, _value: &Value) -> Result<(), ConfigProblem> {
        Ok(())
    }

    fn initial_height(&self, _network: &Network) -> Option<u64> {
        None
    }
}

fn definition_of(plan: &Plan) -> Result<&Definition, ChainError> {
    let missing = || ChainError::new("the network", "the plan has no chain definition");
    plan.network.definition.as_ref().ok_or_else(missing)
}

/// Returns a component as `node` runs it, and the name of the table that sets its program.
fn resolve_component(plan: &Plan, node: &Node, component: &definition::Component) -> (definition::Component, String) {
    let resolved = component.at_version(plan, &node.version);
    let table = if resolved.version == component.version {
        format!("`[components.{}]` of the chain definition", component.name)
    } else {
        version_table(&resolved.version)
    };
    (resolved, table)
}

/// Converts an executable to a [`Program`]. `table` names the TOML table that sets it, for error messages.
#[must_use]
pub fn to_program(executable: &Executable, table: String) -> Program {
    let file_name = executable.binary.as_deref().map(|path| last_segment(path).to_owned());
    Program::Chain {
        binary: executable.binary.clone(),
        image: executable.image.clone(),
        program: executable.program.clone().or(file_name).unwrap_or_default(),
        hint: format!("set `binary` in {table} to a name on PATH or to a path"),
        table,
        unset_env: Vec::new(),
    }
}

/// Renders the command line and the environment of a component. The result has no files. `table` is as for
/// [`to_program`].
///
/// # Errors
/// If a template cannot be rendered.
pub fn render_component(
    component: &definition::Component,
    table: String,
    resources: &Resources,
    variables: &Variables,
) -> Result<Component, TemplateError> {
    Ok(Component {
        name: component.name.clone(),
        program: to_program(&component.executable, table),
        version: component.version.clone(),
        args: variables.render_args(&component.args)?,
        env: render_env(&component.env, variables)?,
        ports: component.ports.keys().cloned().collect(),
        files: Vec::new(),
        user: component.executable.user,
        resources: resources.clone(),
    })
}

fn render_env(
    templates: &BTreeMap<String, String>,
    variables: &Variables,
) -> Result<BTreeMap<String, String>, TemplateError> {
    let render = |(name, template): (&String, &String)| Ok((name.clone(), variables.render(template)?));
    templates.iter().map(render).collect()
}

/// The words that mark a file as secret if its path contains one.
const SECRET_NAMES: [&str; 5] = ["key", "secret", "jwt", "mnemonic", "password"];

/// Renders templates, given by path, as files in the home directory. A file is secret if its template mentions
/// `private`, or its path suggests a secret.
///
/// # Errors
/// If a template cannot be rendered.
pub fn render_files(templates: &BTreeMap<String, String>, variables: &Variables) -> Result<Vec<File>, TemplateError> {
    let render = |(path, template): (&String, &String)| {
        Ok(File {
            secret: template.contains("private") || SECRET_NAMES.iter().any(|word| path.contains(word)),
            ..file(path, variables.render(template)?)
        })
    };
    templates.iter().map(render).collect()
}

#[cfg(test)]
mod tests;
