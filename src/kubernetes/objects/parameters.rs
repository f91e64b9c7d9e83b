//! Gives a container the secret parameters that it uses. Their values are in the Secret of its own pod, so a parameter
//! that only the host uses never reaches the cluster.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::ByteString;
use serde_json::{Value, json};
use trialnet_secrets::referenced_variables;

use super::Options;

/// Returns the variables of the secret parameters that a process with the environment `env` uses.
pub(super) fn used_by(env: &BTreeMap<String, String>, options: &Options) -> BTreeSet<String> {
    let referenced = env.values().flat_map(|value| referenced_variables(value));
    referenced
        .filter(|variable| options.settings.secret_variables.contains(*variable))
        .map(str::to_owned)
        .collect()
}

/// Returns the entries of a Secret for these `variables`. Outside a run, the values are empty.
pub(super) fn values_of(variables: &BTreeSet<String>, options: &Options) -> BTreeMap<String, ByteString> {
    let mut data = BTreeMap::new();
    for variable in variables {
        let value = if options.reveals_secrets {
            std::env::var(variable).unwrap_or_default()
        } else {
            String::new()
        };
        data.insert(key_of(variable), ByteString(value.into()));
    }
    data
}

/// Returns the `env` of a container that gets these `variables`, each after `prefix`, from the Secret with the base
/// name `secret`.
pub(super) fn refer_to(variables: &BTreeSet<String>, secret: &str, prefix: &str, options: &Options) -> Vec<Value> {
    let mut env = Vec::new();
    for variable in variables {
        let source = json!({ "name": options.scope.name(secret), "key": key_of(variable) });
        env.push(json!({ "name": format!("{prefix}{variable}"), "valueFrom": { "secretKeyRef": source } }));
    }
    env
}

fn key_of(variable: &str) -> String {
    format!("env-{variable}")
}
