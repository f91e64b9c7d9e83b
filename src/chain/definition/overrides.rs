//! Applies the scenario's `env`, `args`, `files` and `genesis` to the spec of a node.

use std::path::Path;

use serde_json::Value;
use trialnet_files::template_text;
use trialnet_model::definition::FileSource;
use trialnet_model::definition::spec::{File, NodeSpec};
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_model::{Network, Node, Plan};
use trialnet_template::{PLACEHOLDER, TemplateError, Variables, track_exposure};

use crate::adapter::Chain;
use crate::adapter::layout::{HOME, RPC};
use crate::definition::{extend_command, render_files};
use crate::error::ChainError;
use crate::genesis;
use crate::genesis::path::PathError;
use crate::genesis::{file_check, path};
use crate::network::json_file;

/// Returns the text that the scenario's `files` give to `node` at `path`, if that is no template. Such a file cannot
/// know the addresses of the run, so it was written for another network.
#[must_use]
pub fn operator_file(plan: &Plan, node: &Node, path: &str) -> Option<String> {
    let layers = plan.network.overrides.settings_of(node);
    let FileSource::Template(template) = layers.filter_map(|layer| layer.files.get(path)).last()? else {
        return None;
    };
    let text = template_text::read(template).ok()?;
    (!text.contains("{{") && !text.contains("{%")).then(|| text.to_owned())
}

/// Adds `settings` to the component that serves RPC. A file replaces a generated one at the same path, unless the chain
/// has `merged` it.
pub(crate) fn apply_settings(
    spec: &mut NodeSpec,
    settings: &ProcessSettings,
    merged: &[&str],
    variables: &Variables,
) -> Result<(), TemplateError> {
    let mut components = spec.components.iter();
    let serves_rpc = components.position(|component| component.ports.iter().any(|port| port == RPC));
    let main = serves_rpc.unwrap_or_default();
    extend_command(&mut spec.components[main], &settings.args, &settings.env, variables)?;
    let mut sources = settings.files.clone();
    sources.retain(|path, _| !merged.contains(&path.as_str()));
    for file in render_files(&sources, variables)? {
        match find_file(spec, &file.path) {
            Some(generated) => {
                generated.content = file.content;
                generated.secret |= file.secret;
                generated.write = file.write;
            }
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
    let Some(genesis) = find_file(spec, Path::new(path)) else {
        return Err(failed(format!(
            "the chain's `files` and `inputs` do not provide {path}"
        )));
    };
    edit_genesis(genesis, plan, variables)
}

fn failed(reason: String) -> ChainError {
    ChainError::new("the genesis", reason)
}

/// A problem with the scenario's changes to the genesis of a chain definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GenesisProblem {
    /// The reason why `genesis.from` cannot replace the genesis.
    File(String),
    /// The reason why the genesis has no fields to set.
    NotJson(String),
    /// A field that cannot be set. The key is its dotted path.
    Field(PathError),
    /// A template that cannot be rendered.
    Template(TemplateError),
}

/// Like [`apply_genesis`], for the `genesis` file of a node or of a job.
pub(crate) fn edit_genesis(genesis: &mut File, plan: &Plan, variables: &Variables) -> Result<(), ChainError> {
    let (edited, exposure) =
        track_exposure(|| change_genesis(&genesis.path, genesis.content.inline_bytes(), &plan.network, variables));
    genesis.secret |= exposure.has_secret;
    match edited {
        Ok(Some(text)) => genesis.content = text.into(),
        Ok(None) => {}
        Err(GenesisProblem::File(reason)) => return Err(failed(format!("cannot use `genesis.from`: {reason}"))),
        Err(GenesisProblem::NotJson(reason)) => return Err(failed(format!("{}: {reason}", genesis.path.display()))),
        Err(GenesisProblem::Field(error)) => return Err(failed(error.to_string())),
        Err(GenesisProblem::Template(error)) => return Err(ChainError::of_template("the genesis", &error)),
    }
    Ok(())
}

/// Checks the scenario's changes to the genesis of a definition, as far as they do not depend on the output of a job.
/// `variables` are those of `node`.
///
/// # Errors
/// The first problem. An invalid template among the definition's own files is not one.
pub fn check_genesis_changes(
    chain: &dyn Chain,
    plan: &Plan,
    node: &Node,
    variables: &Variables,
) -> Result<(), GenesisProblem> {
    let definition = chain.definition(&plan.network);
    let Some(path) = &definition.genesis else {
        return Ok(());
    };
    let mut source = definition.files.get(path);
    for settings in plan.network.overrides.settings_of(node) {
        source = settings.files.get(path).or(source);
    }
    let sources = source
        .map(|source| (path.clone(), source.clone()))
        .into_iter()
        .collect();
    let files = render_files(&sources, variables).unwrap_or_default();
    let original = files
        .first()
        .map_or(PLACEHOLDER.as_bytes(), |file| file.content.inline_bytes());
    change_genesis(Path::new(path), original, &plan.network, variables).map(drop)
}

/// Returns the text that replaces `original`, the genesis at `path` in a node's home. Returns `None` if the scenario
/// does not change it, or if it is not known before the run.
fn change_genesis(
    path: &Path,
    original: &[u8],
    network: &Network,
    variables: &Variables,
) -> Result<Option<String>, GenesisProblem> {
    let overrides = &network.overrides;
    let replacement = match (&overrides.genesis_file, &overrides.genesis_source) {
        (Some(template), None) => Some(variables.render(template).map_err(GenesisProblem::Template)?),
        (outline, _) => outline.clone(),
    };
    // The file of a saved state has already made its chain.
    if network.data.from.is_none()
        && let Some(text) = &replacement
    {
        check_replacement(path, text, original).map_err(GenesisProblem::File)?;
    }
    if overrides.genesis_fields.is_empty() {
        return Ok(replacement);
    }
    let text = replacement.as_ref().map_or(original, String::as_bytes);
    let has_placeholder = memchr::memmem::find(text, PLACEHOLDER.as_bytes()).is_some();
    let mut document = match genesis::parse(text) {
        Ok(document) => document,
        Err(_) if has_placeholder => return Ok(replacement),
        Err(reason) => return Err(GenesisProblem::NotJson(reason)),
    };
    for (at, template) in &overrides.genesis_fields {
        let value = variables.render_json(template).map_err(GenesisProblem::Template)?;
        let is_known = path::get(&document, at).is_some() || genesis::may_add_field(network, at);
        // Setting the field adds it, so this error must be built first.
        let unknown = if is_known {
            None
        } else {
            Some(genesis::unknown_field(&document, at, at))
        };
        // A path that cannot exist has a more precise error.
        let error = genesis::set_field(&mut document, at, &value).err().or(unknown);
        if let Some(error) = error
            && !leads_through_placeholder(&document, at)
        {
            return Err(GenesisProblem::Field(PathError {
                key: at.clone(),
                ..error
            }));
        }
    }
    Ok(Some(json_file(&document)))
}

/// Returns whether a table on the dotted path `at` is the output of a job that has not run.
fn leads_through_placeholder(document: &Value, at: &str) -> bool {
    let mut parents = at.match_indices('.').map(|(end, _)| &at[..end]);
    parents.any(|parent| path::get(document, parent).is_some_and(|value| value == PLACEHOLDER))
}

/// Checks that `text` is a genesis like `original`, which is at `path` in a node's home. Only JSON can be checked.
fn check_replacement(path: &Path, text: &str, original: &[u8]) -> Result<(), String> {
    let is_unknown = memchr::memmem::find(original, PLACEHOLDER.as_bytes()).is_some();
    let original: Value = serde_json::from_slice(original).unwrap_or_default();
    let must_be_json =
        original.is_object() || is_unknown && path.extension().is_some_and(|extension| extension == "json");
    match serde_json::from_str(text) {
        Ok(fields) => file_check::check_replacement(&Value::Object(fields), &original),
        Err(error) if must_be_json && !text.contains(PLACEHOLDER) => Err(format!("it is not a JSON object: {error}")),
        Err(_) => Ok(()),
    }
}

/// Replaces each outline of a large genesis among the files of `specs` with the whole genesis, which it writes to the
/// `scratch` directory. Without that directory no node will start, so the outlines stay.
pub(crate) fn expand_genesis(specs: &mut [NodeSpec], plan: &Plan, scratch: Option<&Path>) -> Result<(), ChainError> {
    let Some((source, scratch)) = plan.network.overrides.genesis_source.as_ref().zip(scratch) else {
        return Ok(());
    };
    let components = specs.iter_mut().flat_map(|spec| &mut spec.components);
    for file in components.flat_map(|component| &mut component.files) {
        genesis::outline::expand(&mut file.content, source, scratch)
            .map_err(|error| ChainError::new("the genesis", error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use trialnet_samples::{plan, render};

    use super::*;

    #[test]
    fn a_generated_genesis_is_replaced_and_edited() {
        let mut plan = plan("devnode", 1, 0);
        let mut spec = render(&plan).unwrap().nodes.remove(0);
        plan.network.overrides.genesis_file = Some(r#"{ "id": "{{ id }}", "limit": "1" }"#.into());
        (plan.network.overrides.genesis_fields).insert("limit".into(), json!(2));
        let variables = Variables::default().with("id", &json!("x"));
        let error = apply_genesis(&mut spec, "genesis.json", &plan, &variables).unwrap_err();
        assert!(error.reason.contains("not a genesis of this chain"), "{error}");
        find_file(&mut spec, Path::new("genesis.json")).unwrap().content = r#"{ "id": "old" }"#.into();
        apply_genesis(&mut spec, "genesis.json", &plan, &variables).unwrap();
        let file = find_file(&mut spec, Path::new("genesis.json")).unwrap();
        let genesis: Value = serde_json::from_slice(file.content.inline_bytes()).unwrap();
        assert_eq!(genesis, json!({ "id": "x", "limit": "2" }));
        apply_genesis(&mut spec, "missing.json", &plan, &variables).unwrap_err();
        genesis::parse(br#"{ "balance": 1000000000000000000000001 }"#).unwrap_err();
    }
}
