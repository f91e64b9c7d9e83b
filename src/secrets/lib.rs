//! Secrets: the values that trialnet neither stores nor prints.
//!
//! Each process has one set of them, [`current`]. It starts with the environment variables that are named like
//! credentials, and gains the secret parameters of each scenario that is loaded and the credentials in sent steps. The
//! engine and the judge work with the real text. Text is masked where it leaves trialnet: in events, files of the run
//! directory, saved states, responses of the control API and console output.
//!
//! A value of the environment reaches a plan only as a parameter. So if a plan has a name that is also the value of a
//! variable that no parameter uses, as with `KEY=validator`, that value is no secret; see [`keep_names`].
//!
//! A masked value becomes a [`reference()`]. Plans, node specs and pod specs hold references too, which the supervisor
//! or the command runner replaces when it starts a process.

pub mod saved;

mod credentials;
mod documents;
mod matcher;
mod spelling;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use serde_json::Value;
use sha2::{Digest as _, Sha256};

pub use self::credentials::{has_private_key, is_credential};
use self::matcher::is_name_character;
pub use self::matcher::{Secret, Secrets};
pub use self::stream::MaskedWriter;
use trialnet_model::sync::lock;
use trialnet_model::{Plan, ScenarioPlan};

const START: &str = "<secret:";
const END: char = '>';
/// The length in bytes above which a word of a plan is a key or a hash, and not a name or a path.
const MAX_PUBLIC_WORD: usize = 60;

/// The prefix under which a pod's containers get the variables of the run's secrets.
pub const POD_PREFIX: &str = "TRIALNET_SECRET_";

static CURRENT: LazyLock<Mutex<Secrets>> = LazyLock::new(|| Mutex::new(credentials_in_environment()));

/// Returns the secrets of this process.
#[must_use]
pub fn current() -> Secrets {
    lock(&CURRENT).clone()
}

/// Replaces the secrets of this process, with those of the process that started it.
pub fn replace(secrets: Secrets) {
    *lock(&CURRENT) = secrets;
}

/// Adds the `value` of a parameter to the secrets of this process. `name` is shown in its place.
pub fn add(name: &str, value: &str) {
    add_all(vec![Secret::parameter(name, value)]);
    add_all(list_parts(name, value, true));
}

/// Adds the credentials inside the `value` of a parameter that is not secret as a whole: the password of a URL, the
/// fields of a JSON document, and the credentials of the environment. Returns whether it has any.
pub fn add_parts(name: &str, value: &str) -> bool {
    add_all(list_parts(name, value, false));
    mark_used(value)
}

fn list_parts(name: &str, value: &str, is_secret: bool) -> Vec<Secret> {
    let parts = (1..).zip(credentials::in_variable(value, is_secret));
    parts
        .map(|(number, part)| Secret::parameter(&format!("{name}.part{number}"), &part))
        .collect()
}

/// Notes that a scenario uses the secrets that `text` has. Returns whether it has any.
fn mark_used(text: &str) -> bool {
    let found = current().found_in(text);
    add_all(
        found
            .iter()
            .map(|(name, value)| Secret::parameter(name, value))
            .collect(),
    );
    !found.is_empty()
}

/// Returns a `text` of a stored scenario with the values of the references that this process can resolve.
#[must_use]
pub fn restore(text: &str) -> String {
    let restored = String::from_utf8_lossy(&current().unmask(text.as_bytes())).into_owned();
    if restored != text {
        mark_used(&restored);
    }
    restored
}

/// Adds the `credentials` that the sender of a request has found in it, by name.
pub fn add_sent(credentials: &BTreeMap<String, String>) {
    for (name, value) in credentials {
        let secret = Secret::parameter(&to_label(name), value);
        if !current().is_public(&secret) {
            add_all(vec![secret]);
        }
    }
}

/// Adds the credentials that a sent `step` itself reveals: the passwords of its URLs, and the entries of its `env` and
/// `headers` that are named like credentials.
pub fn add_step(step: &Value) {
    for (name, value) in credentials::in_step(step) {
        let known = current();
        if known.iter().any(|secret| secret.value == value.trim()) {
            mark_used(&value);
            continue;
        }
        // A replay reads the value from the variable with this name.
        let numbered = (2..).map(|number| format!("{name}_{number}"));
        let mut names = std::iter::once(name.clone()).chain(numbered);
        let unused = names.find(|name| known.iter().all(|secret| secret.name != *name));
        add_sent(&BTreeMap::from([(unused.unwrap_or_default(), value)]));
    }
}

/// Returns `name` with only the characters that a reference can have.
fn to_label(name: &str) -> String {
    let name = name.replace(|char: char| !char.is_ascii_alphanumeric() && !"._-".contains(char), "_");
    format!("{name:.64}")
}

fn add_all(secrets: Vec<Secret>) {
    let mut current = lock(&CURRENT);
    *current = current.with(secrets);
}

/// Returns whether only the owner of a file may read it.
#[must_use]
pub fn is_private_file(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.permissions().mode() & 0o044 == 0)
}

/// Adds the credentials in the `content` of the user's file at `path` to the secrets of this process.
pub fn add_file(path: &Path, content: &[u8]) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let found = credentials::in_file(&name, content, is_private_file(path));
    let name = to_label(&name);
    add_all(found.iter().map(|value| Secret::parameter(&name, value)).collect());
}

/// Stops masking the environment `variable`, unless a scenario has made it a secret parameter.
pub fn exempt(variable: &str) {
    let mut current = lock(&CURRENT);
    *current = current.filter(|secret| secret.is_parameter || secret.name.split('.').next() != Some(variable));
}

/// From now on, does not mask the names of the nodes, services, groups and chains of `plan`, nor a variable that no
/// parameter uses if its value is a name that `plan` has.
pub fn keep_names(plan: &ScenarioPlan) {
    let mut names = Vec::new();
    let mut words = BTreeSet::new();
    for plan in plan.networks() {
        names.extend(plan.target_names().map(String::from));
        names.extend(plan.network.nodes.iter().map(|node| node.group.to_string()));
        names.extend([plan.network.chain.clone(), plan.network.chain_name().to_owned()]);
        let json = serde_json::to_string(plan).expect("all map keys in a plan are strings");
        let all = json.split(|char| !is_name_character(char));
        words.extend(all.filter(|word| word.len() <= MAX_PUBLIC_WORD).map(str::to_owned));
    }
    let mut current = lock(&CURRENT);
    *current = current.keeping(names.into_iter(), words.into_iter());
}

/// Returns a copy of `plan` to store or show, and calls [`keep_names`].
#[must_use]
pub fn mask_plan(plan: &ScenarioPlan) -> ScenarioPlan {
    let mut copy = plan.clone();
    for network in copy.networks_mut() {
        remove_genesis_file(network);
    }
    keep_names(&copy);
    current().mask_value(copy)
}

/// Replaces the text of the user's genesis file, which only the start of a network needs, with its checksum.
fn remove_genesis_file(plan: &mut Plan) {
    if let Some(text) = &mut plan.network.overrides.genesis_file {
        *text = format!("sha256:{}", hex::encode(Sha256::digest(&text)));
    }
    if let Some(saved) = &mut plan.saved_from {
        remove_genesis_file(saved);
    }
}

/// Writes a text file, with the secrets of this process masked. A file named `*.toml` keeps its structure.
///
/// # Errors
/// If the file cannot be written. The message names it.
pub fn write_masked(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let secrets = current();
    let is_toml = path.extension().is_some_and(|extension| extension == "toml");
    let written = match str::from_utf8(content.as_ref()) {
        Ok(text) if is_toml => std::fs::write(path, &*secrets.mask_toml(text)),
        _ => std::fs::write(path, secrets.mask(content.as_ref())),
    };
    written.map_err(|error| io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
}

fn credentials_in_environment() -> Secrets {
    let mut found = Vec::new();
    for (name, value) in std::env::vars_os() {
        let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else {
            continue;
        };
        let is_secret = is_credential(name, value);
        if is_secret {
            found.push(Secret::credential(name, value));
        }
        for (number, part) in (1..).zip(credentials::in_variable(value, is_secret)) {
            found.push(Secret::credential(&format!("{name}.part{number}"), &part));
        }
    }
    Secrets::new(found)
}

/// Returns the text that stands for the value of this environment `variable`, such as `<secret:API_TOKEN>`.
#[must_use]
pub fn reference(variable: &str) -> String {
    format!("{START}{variable}{END}")
}

/// Returns the names of the variables that `text` refers to.
pub fn referenced_variables(text: &str) -> impl Iterator<Item = &str> {
    text.split(START)
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(END)?.0))
}

/// Returns the value of a secret from the environment of this process.
#[must_use]
pub fn read(variable: &str) -> Option<String> {
    let in_pod = std::env::var(format!("{POD_PREFIX}{variable}"));
    in_pod.or_else(|_| std::env::var(variable)).ok()
}

/// Returns `text` with the value of each variable that it refers to, if this process has that variable.
#[must_use]
pub fn insert_variables(text: &str) -> String {
    let mut inserted = text.to_owned();
    for variable in referenced_variables(text) {
        if let Some(value) = read(variable) {
            inserted = inserted.replace(&reference(variable), &value);
        }
    }
    inserted
}
