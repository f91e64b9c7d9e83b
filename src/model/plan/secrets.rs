//! Secrets: the values that trialnet neither stores nor prints.
//!
//! Each process has one set of them, [`current`]. It starts with the environment variables that are named like
//! credentials, and gains the secret parameters of each scenario that is loaded. The engine and the judge work with the
//! real text. Text is masked where it leaves trialnet: in events, files of the run directory, responses of the control
//! API and console output.
//!
//! A masked value becomes a [`reference()`]. Plans, node specs and pod specs hold references too, which the supervisor
//! or the command runner replaces when it starts a process.

mod credentials;
mod matcher;
mod spelling;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use sha2::{Digest as _, Sha256};

pub use self::credentials::is_credential;
pub use self::matcher::{Secret, Secrets};
pub use self::stream::MaskedWriter;
use crate::sync::lock;
use crate::{Plan, ScenarioPlan};

const START: &str = "<secret:";
const END: char = '>';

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
    let mut added = vec![Secret::parameter(name, value)];
    for (number, part) in (1..).zip(credentials::in_variable(value, true)) {
        added.push(Secret::parameter(&format!("{name}.part{number}"), &part));
    }
    add_all(added);
}

fn add_all(secrets: Vec<Secret>) {
    let mut current = lock(&CURRENT);
    *current = current.with(secrets);
}

/// Returns whether only the owner of a file may read it.
pub(crate) fn is_private_file(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.permissions().mode() & 0o044 == 0)
}

/// Adds the credentials in the `content` of the user's file at `path` to the secrets of this process.
pub fn add_file(path: &Path, content: &[u8]) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.replace(|char: char| !char.is_ascii_alphanumeric() && !"._-".contains(char), "_");
    let found = credentials::in_file(&name, content, is_private_file(path));
    let name = format!("{name:.64}");
    add_all(found.iter().map(|value| Secret::parameter(&name, value)).collect());
}

/// Stops masking the environment `variable`, unless a scenario has made it a secret parameter.
pub fn exempt(variable: &str) {
    let mut current = lock(&CURRENT);
    *current = current.without_credential(variable);
}

/// Returns a copy of `plan` to store or show. From now on, the names of its nodes and services are not masked.
#[must_use]
pub fn mask_plan(plan: &ScenarioPlan) -> ScenarioPlan {
    let mut copy = plan.clone();
    for network in copy.networks_mut() {
        remove_genesis_file(network);
    }
    let mut current = lock(&CURRENT);
    *current = current.keeping(plan.networks().iter().flat_map(Plan::target_names).cloned());
    current.mask_value(copy)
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

/// Writes a text file, with the secrets of this process masked.
///
/// # Errors
/// If the file cannot be written. The message names it.
pub fn write_masked(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    let written = std::fs::write(path, current().mask(content.as_ref()));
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

impl Plan {
    /// Returns the names of the environment variables that hold the scenario's secret parameters.
    #[must_use]
    pub const fn secret_variables(&self) -> &BTreeSet<String> {
        &self.kubernetes.secret_variables
    }
}
