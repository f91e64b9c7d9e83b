//! Applies the scenario's `env`, `args`, `files` and `genesis` to the spec of a node.

use std::path::Path;

use serde_json::Value;
use trialnet_model::Plan;
use trialnet_model::definition::spec::{File, NodeSpec};
use trialnet_model::plan::overrides::ProcessSettings;

use crate::definition::genesis;
use crate::definition::render::json_file;
use crate::definition::render_files;
use crate::template::{TemplateError, Variables};
use crate::{ChainError, HOME, RPC};

/// Adds `settings` to the component that serves RPC. A file replaces a generated one at the same path.
pub(crate) fn apply_settings(
    spec: &mut NodeSpec,
    settings: &ProcessSettings,
    variables: &Variables,
) -> Result<(), TemplateError> {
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
pub(crate) fn apply_genesis(
    spec: &mut NodeSpec,
    path: &str,
    plan: &Plan,
    variables: &Variables,
) -> Result<(), ChainError> {
    let overrides = &plan.network.overrides;
    if overrides.genesis_file.is_none() && overrides.genesis_fields.is_empty() {
        return Ok(());
    }
    let missing = || failed(format!("the chain's `files` and `inputs` do not provide {path}"));
    edit_genesis(find_file(spec, Path::new(path)).ok_or_else(missing)?, plan, variables)
}

fn failed(reason: String) -> ChainError {
    ChainError::new("the genesis", reason)
}

/// Like [`apply_genesis`], for the `genesis` file of a node or of a job.
pub(crate) fn edit_genesis(genesis: &mut File, plan: &Plan, variables: &Variables) -> Result<(), ChainError> {
    let overrides = &plan.network.overrides;
    if let Some(file) = &overrides.genesis_file {
        let text = match overrides.genesis_source {
            Some(_) => Ok(file.clone()),
            None => variables.render(file),
        };
        genesis.content = text.map_err(|error| error.of("the genesis"))?.into();
    }
    if overrides.genesis_fields.is_empty() {
        return Ok(());
    }
    let document = genesis::parse(genesis.content.inline_bytes());
    let mut document: Value = document.map_err(|reason| failed(format!("{}: {reason}", genesis.path.display())))?;
    for (at, template) in &overrides.genesis_fields {
        let value = variables
            .render_json(template)
            .map_err(|error| error.of("the genesis"))?;
        genesis::set_field(&mut document, at, &value).map_err(|error| failed(error.to_string()))?;
    }
    genesis.content = json_file(&document).into();
    Ok(())
}

/// Replaces each outline of a large genesis among the files of `specs` with the whole genesis, which it writes to the
/// `scratch` directory. Without that directory no node will start, so the outlines stay.
pub(crate) fn expand_genesis(specs: &mut [NodeSpec], plan: &Plan, scratch: Option<&Path>) -> Result<(), ChainError> {
    let Some((source, scratch)) = plan.network.overrides.genesis_source.as_ref().zip(scratch) else {
        return Ok(());
    };
    let components = specs.iter_mut().flat_map(|spec| &mut spec.components);
    (components.flat_map(|component| &mut component.files))
        .try_for_each(|file| genesis::outline::expand(&mut file.content, source, scratch))
        .map_err(|error| ChainError::new("the genesis", error))
}

#[cfg(test)]
mod tests;
