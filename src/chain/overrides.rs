//! Renders a network: lets its chain generate the node specs, and applies the scenario's [`Overrides`] to them.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use trialnet_model::Plan;
use trialnet_model::overrides::{Overrides, ProcessSettings};
use trialnet_model::spec::{Addresses, File, Job, JobOutput, NodeSpec};

use crate::definition::render_files;
use crate::render::json_file;
use crate::service::render_initial;
use crate::template::{NetworkVariables, PLACEHOLDER, TemplateError, Variables};
use crate::{Chain, ChainError, HOME, RPC, Rendered, genesis};

/// Generates the command line and files of each node: those of [`Chain::render`], with the scenario's `env`, `args`,
/// `files` and `genesis` applied. The specs of the services follow those of the nodes. `outputs` holds the output of
/// each setup job, by job name.
///
/// # Errors
/// If the chain cannot render a node, or a template or genesis field of the scenario is invalid.
pub fn render_network(
    chain: &dyn Chain,
    plan: &Plan,
    addresses: &Addresses,
    outputs: &BTreeMap<String, JobOutput>,
) -> Result<Rendered, ChainError> {
    let mut rendered = chain.render(plan, addresses, outputs)?;
    let overrides = &plan.network.overrides;
    if *overrides == Overrides::default() && plan.services.is_empty() {
        return Ok(rendered);
    }
    let variables = NetworkVariables::new(plan, addresses, outputs);
    // `trialnet render` runs no jobs, so it has no genesis to edit.
    let has_run = outputs.values().all(|output| output.stdout != PLACEHOLDER.as_bytes());
    for (index, (node, spec)) in plan.network.nodes.iter().zip(&mut rendered.nodes).enumerate() {
        let own = variables.of_node(index);
        for settings in overrides.settings_of(node) {
            apply_settings(spec, settings, &own).map_err(|error| error.of(&node.name))?;
        }
        if let Some(path) = chain.genesis_file(&plan.network).filter(|_| has_run) {
            apply_genesis(spec, &path, plan, &own)?;
        }
    }
    for service in &plan.services {
        rendered.nodes.push(render_initial(service, &variables.shared)?);
    }
    Ok(rendered)
}

/// Adds the scenario's `env` to setup jobs, because they run the nodes' binary too. A job for the whole network gets
/// the variables of the first node that runs the network's version. A job's own variables take precedence.
pub fn add_job_env(jobs: &mut [Job], plan: &Plan, addresses: &Addresses, outputs: &BTreeMap<String, JobOutput>) {
    let (network, variables) = (&plan.network, NetworkVariables::new(plan, addresses, outputs));
    let first = network.nodes.iter().position(|node| node.version == network.version);
    for job in jobs {
        let index = (job.node.as_ref().and_then(|node| plan.node_index(node)).or(first)).unwrap_or_default();
        let own = variables.of_node(index);
        let templates = network.overrides.settings_of(&network.nodes[index]);
        let templates = templates.flat_map(|settings| &settings.env);
        // A template fails here if it uses the output of a job that has not run yet.
        let env = templates.filter_map(|(name, template)| Some((name.clone(), own.render(template).ok()?)));
        job.env = env.chain(std::mem::take(&mut job.env)).collect();
    }
}

fn apply_settings(spec: &mut NodeSpec, settings: &ProcessSettings, variables: &Variables) -> Result<(), TemplateError> {
    let mut components = spec.components.iter();
    let serves_rpc = components.position(|component| component.ports.iter().any(|port| port == RPC));
    let main = serves_rpc.unwrap_or_default();
    spec.components[main]
        .args
        .extend(variables.render_args(&settings.args)?);
    for (name, template) in &settings.env {
        (spec.components[main].env).insert(name.clone(), variables.render(template)?);
    }
    for file in render_files(&settings.files, variables)? {
        match find_file(spec, &file.path) {
            Some(generated) => (generated.content, generated.write) = (file.content, file.write),
            None => spec.components[main].files.push(file),
        }
    }
    Ok(())
}

fn find_file<'a>(spec: &'a mut NodeSpec, path: &Path) -> Option<&'a mut File> {
    let mut files = spec.components.iter_mut().flat_map(|component| &mut component.files);
    files.find(|file| file.volume == HOME && file.path == path)
}

/// Replaces the node's genesis at `path` with the scenario's file, which is a template, and sets the scenario's fields.
fn apply_genesis(spec: &mut NodeSpec, path: &str, plan: &Plan, variables: &Variables) -> Result<(), ChainError> {
    let overrides = &plan.network.overrides;
    if overrides.genesis_file.is_none() && overrides.genesis_fields.is_empty() {
        return Ok(());
    }
    let failed = |reason: String| ChainError::new("the genesis", reason);
    let missing = || failed(format!("the chain's `files` and `inputs` do not provide {path}"));
    let genesis = find_file(spec, Path::new(path)).ok_or_else(missing)?;
    if let Some(template) = &overrides.genesis_file {
        let text = variables.render(template);
        genesis.content = text.map_err(|error| error.of("the genesis"))?.into();
    }
    if overrides.genesis_fields.is_empty() {
        return Ok(());
    }
    let document = genesis::parse(&genesis.content);
    let mut document: Value = document.map_err(|reason| failed(format!("{path}: {reason}")))?;
    for (at, value) in &overrides.genesis_fields {
        genesis::set_field(&mut document, at, value).map_err(|error| failed(error.to_string()))?;
    }
    genesis.content = json_file(&document);
    Ok(())
}

#[cfg(test)]
mod tests;
