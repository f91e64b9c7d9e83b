//! Inserts secret parameters into the environment of a process, and masks them in its output.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::process::Command;

use tokio::sync::oneshot;
use trialnet_model::plan::secrets::{self, POD_PREFIX, Secrets, reference, referenced_variables};

use crate::process::launch;

/// Sets the variables of `env` on `command`, with the secrets that they refer to. Returns the mask for its output.
///
/// # Errors
/// If this process does not have one of the secrets.
pub(crate) fn set_env(command: &mut Command, env: &BTreeMap<String, String>) -> io::Result<Mask> {
    launch::unset_inherited(command, &[POD_PREFIX.to_owned()]);
    let mut secrets = Vec::new();
    for (name, template) in env {
        let mut value = template.clone();
        for variable in referenced_variables(template) {
            let secret =
                secrets::read(variable).ok_or_else(|| io::Error::other(format!("the secret {variable} is not set")))?;
            value = value.replace(&reference(variable), &secret);
            secrets.push((variable, secret));
        }
        command.env(name, value);
    }
    Ok(Mask::new(Secrets::new(secrets)))
}

/// Replaces the secrets in a stream of bytes with their references.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mask {
    secrets: Secrets,
    /// The end of the stream so far, if it may be the beginning of a secret.
    pending: Vec<u8>,
}

impl Mask {
    const fn new(secrets: Secrets) -> Self {
        Self {
            secrets,
            pending: Vec::new(),
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    /// Returns the masked form of the next `bytes`, as far as it is known. Pass no bytes at the end of the stream.
    pub(crate) fn apply(&mut self, bytes: &[u8]) -> Vec<u8> {
        let input = [&self.pending, bytes].concat();
        if self.is_empty() {
            return input;
        }
        let mut rest = &input[..];
        let mut output = Vec::new();
        while let [first, others @ ..] = rest {
            let is_incomplete = |(_, secret): (&[u8], &[u8])| secret.len() > rest.len() && secret.starts_with(rest);
            if !bytes.is_empty() && self.secrets.iter().any(is_incomplete) {
                break;
            }
            if let Some((reference, secret)) = self.secrets.iter().find(|(_, secret)| rest.starts_with(secret)) {
                output.extend(reference);
                rest = &rest[secret.len()..];
            } else {
                output.push(*first);
                rest = others;
            }
        }
        self.pending = rest.to_vec();
        output
    }

    /// Opens a pipe whose masked content a new thread copies to `log`. The receiver resolves when all is copied.
    pub(crate) fn pipe_to(
        mut self,
        mut log: impl Write + Send + 'static,
    ) -> io::Result<(io::PipeWriter, oneshot::Receiver<()>)> {
        let (mut reader, writer) = io::pipe()?;
        let (done, copied) = oneshot::channel();
        std::thread::Builder::new().name("mask".to_owned()).spawn(move || {
            let mut buffer = vec![0; 64 << 10];
            loop {
                let count = match reader.read(&mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read.unwrap_or(0),
                };
                // A full disk must not end the process with SIGPIPE.
                drop(log.write_all(&self.apply(&buffer[..count])));
                if count == 0 {
                    return drop(done);
                }
            }
        })?;
        Ok((writer, copied))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_however_the_output_is_split() {
        let text = b"a token1234 b token c tok";
        for size in 1..=text.len() {
            let secrets = [("A", "token\n"), ("B", "token1234"), ("C", "")];
            let mut mask = Mask::new(Secrets::new(secrets.map(|(name, value)| (name, value.to_owned()))));
            let chunks = text.chunks(size).chain([&[][..]]);
            assert_eq!(
                chunks.flat_map(|chunk| mask.apply(chunk)).collect::<Vec<_>>(),
                b"a <secret:B> b <secret:A> c tok"
            );
        }
    }

    #[test]
    fn a_missing_secret_is_an_error() {
        let env = [("A".to_owned(), reference("NO_SUCH_SECRET"))].into();
        let error = set_env(&mut Command::new("true"), &env).unwrap_err();
        assert_eq!(error.to_string(), "the secret NO_SUCH_SECRET is not set");
    }
}
