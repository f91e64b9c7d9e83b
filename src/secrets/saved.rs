//! Keeps the secret parameters of a run out of its saved state.
//!
//! A later run generates the same genesis from the saved plan, possibly without these parameters. So the values that
//! shape the genesis stay as they are; they are in the nodes' own data anyway. Only the parameters of the later run
//! resolve references, so that an archive cannot read the rest of the environment.

use std::collections::BTreeMap;

use serde_json::Value;

use super::current;
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Network, Plan};

/// Returns the copy of `plan` for a saved state. `is_in_genesis` says whether a key of `config` shapes the genesis.
#[must_use]
pub fn mask_plan(plan: &Plan, is_in_genesis: impl Fn(&str) -> bool) -> Plan {
    let mut masked = current().parameters().mask_value(plan.clone());
    let mut next = Some((&mut masked, plan));
    while let Some((masked, original)) = next {
        keep_genesis(&mut masked.network, &original.network, &is_in_genesis);
        next = masked.saved_from.as_deref_mut().zip(original.saved_plan());
    }
    masked
}

/// Reverses [`mask_plan`] for the secrets that this run's parameters have.
#[must_use]
pub fn restore_plan(plan: Plan) -> Plan {
    // Every plan has references in place of the parameters with `secret = true`.
    let mut declared: Vec<&String> = Vec::new();
    for earlier in std::iter::successors(Some(&plan), |plan| plan.saved_plan()) {
        declared.extend(earlier.secret_variables());
    }
    let secrets = current().filter(|secret| secret.is_parameter && !declared.contains(&&secret.name));
    secrets.unmask_value(plan)
}

/// Returns the copy of the `outputs` of setup jobs for a saved state. Their files are the nodes' own data.
#[must_use]
pub fn mask_outputs(outputs: &BTreeMap<String, JobOutput>) -> BTreeMap<String, JobOutput> {
    let secrets = current();
    // Templates read the streams, in which a plain word occurs by chance.
    let unique = secrets.filter(|secret| secret.is_parameter && !secret.is_name());
    let mut masked = outputs.clone();
    for output in masked.values_mut() {
        output.stdout = unique.mask(&output.stdout).into_owned();
        output.stderr = unique.mask(&output.stderr).into_owned();
        output.log = secrets.mask_str(&output.log).into_owned();
    }
    masked
}

/// Reverses [`mask_outputs`] in the streams, for the secrets that this run's parameters have.
#[must_use]
pub fn restore_outputs(mut outputs: BTreeMap<String, JobOutput>) -> BTreeMap<String, JobOutput> {
    let secrets = current().parameters();
    for output in outputs.values_mut() {
        output.stdout = secrets.unmask(&output.stdout).into_owned();
        output.stderr = secrets.unmask(&output.stderr).into_owned();
    }
    outputs
}

/// Copies the values that shape the genesis from the `original` network.
fn keep_genesis(masked: &mut Network, original: &Network, is_in_genesis: &impl Fn(&str) -> bool) {
    keep_keys(&mut masked.config, &original.config, is_in_genesis);
    for (node, original) in masked.nodes.iter_mut().zip(&original.nodes) {
        keep_keys(&mut node.config, &original.config, is_in_genesis);
    }
    let overrides = &mut masked.overrides;
    overrides.chain_id.clone_from(&original.overrides.chain_id);
    overrides.genesis_file.clone_from(&original.overrides.genesis_file);
    overrides.genesis_fields.clone_from(&original.overrides.genesis_fields);
    overrides.accounts.clone_from(&original.overrides.accounts);
    for (name, source) in &original.overrides.account_sources {
        if let AccountSource::Address(_) = source {
            overrides.account_sources.insert(name.clone(), source.clone());
        }
    }
    let templates = &original.overrides.config_templates;
    keep_keys(&mut overrides.config_templates, templates, is_in_genesis);
    if let Some((definition, original)) = masked.definition.as_mut().zip(original.definition.as_ref())
        && let Some(path) = &original.genesis
        && let Some(template) = original.files.get(path)
    {
        definition.files.insert(path.clone(), template.clone());
    }
}

fn keep_keys(
    masked: &mut BTreeMap<String, Value>,
    original: &BTreeMap<String, Value>,
    is_kept: &impl Fn(&str) -> bool,
) {
    for (key, value) in original {
        if is_kept(key) {
            masked.insert(key.clone(), value.clone());
        }
    }
}
