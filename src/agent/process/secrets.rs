//! Inserts secret parameters into the environment of a process, and masks secrets in its log.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::process::Command;

use tokio::sync::oneshot;
use trialnet_model::plan::secrets::{self, MaskedWriter, POD_PREFIX, Secret, Secrets, reference, referenced_variables};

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

/// Opens a pipe whose masked content a new thread copies to `log`. The receiver resolves when all is copied.
pub(crate) fn masked_pipe(
    log: impl Write + Send + 'static,
    secrets: Secrets,
) -> io::Result<(io::PipeWriter, oneshot::Receiver<()>)> {
    let (reader, writer) = io::pipe()?;
    let (done, copied) = oneshot::channel();
    std::thread::Builder::new().name("mask".to_owned()).spawn(move || {
        copy(reader, MaskedWriter::new(log, secrets));
        drop(done);
    })?;
    Ok((writer, copied))
}

fn copy(mut reader: io::PipeReader, mut log: impl Write) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match reader.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return,
            // A full disk must not end the process with SIGPIPE.
            Ok(count) => drop(log.write_all(&buffer[..count])),
        }
    }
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
