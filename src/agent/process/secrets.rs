//! Inserts secret parameters into the environment of a process.

use std::collections::BTreeMap;
use std::io;
use std::process::Command;

use trialnet_secrets::{self as secrets, POD_PREFIX, Secret, reference, referenced_variables};

use crate::process::launch;

/// Sets the variables of `env` on `command`, with the secrets that they refer to. Returns those secrets.
///
/// # Errors
/// If this process does not have one of the secrets.
pub(crate) fn set_env(command: &mut Command, env: &BTreeMap<String, String>) -> io::Result<Vec<Secret>> {
    launch::unset_inherited(command, &[POD_PREFIX.to_owned()]);
    let mut secrets = Vec::new();
    for (name, template) in env {
        let mut value = template.clone();
        for variable in referenced_variables(template) {
            let secret =
                secrets::read(variable).ok_or_else(|| io::Error::other(format!("the secret {variable} is not set")))?;
            value = value.replace(&reference(variable), &secret);
            secrets.push(Secret::parameter(variable, &secret));
        }
        command.env(name, value);
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_secret_is_an_error() {
        let env = [("A".to_owned(), reference("NO_SUCH_SECRET"))].into();
        let error = set_env(&mut Command::new("true"), &env).map(drop).unwrap_err();
        assert_eq!(error.to_string(), "the secret NO_SUCH_SECRET is not set");
    }
}
