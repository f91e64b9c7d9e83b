//! The configuration on which a node's own keys build: the files that the binary's `init` writes, and an operator's
//! `app.toml`. An application may read any of their keys.

use toml::{Table, Value};
use trialnet_model::definition::spec::JobOutput;

use crate::cometbft::config::is_address;
use crate::cometbft::operator_files::Overridden;

/// The path of the application's configuration in a node's home.
pub(super) const APP_FILE: &str = "config/app.toml";
/// The keys of `app.toml` that would halt a test network at a moment of another one.
const HALT_KEYS: [&str; 2] = ["halt-height", "halt-time"];

/// Returns the file at `path` in the home that `init` has written; empty if the job has not run.
pub(super) fn written_file<'a>(job: &'a JobOutput, path: &str) -> &'a [u8] {
    job.files.get(&format!("genesis/{path}")).map_or(&[], Vec::as_slice)
}

/// Returns the TOML of the [`written_file`] at `path`, without its network addresses.
pub(super) fn read(job: &JobOutput, path: &str) -> String {
    let mut table = toml::from_slice(written_file(job, path)).unwrap_or_default();
    remove_addresses(&mut table, "", &mut Vec::new());
    table.to_string()
}

/// Returns the TOML of an operator's `app.toml`, without the keys that it adds to `overridden`.
pub(super) fn adapt_app_file(mut table: Table, overridden: &mut Overridden) -> String {
    let mut removed = Vec::new();
    remove_addresses(&mut table, "", &mut removed);
    for key in HALT_KEYS {
        if table
            .remove(key)
            .is_some_and(|value| value != 0.into() && value != "0".into())
        {
            removed.push(key.to_owned());
        }
    }
    for key in removed {
        overridden.add(APP_FILE, &key);
    }
    table.to_string()
}

/// Removes the listen addresses, which the nodes of one host cannot share. Other addresses, such as seeds, become
/// empty, because the binary would otherwise fall back to them. Adds their keys, after `prefix`, to `removed`.
fn remove_addresses(table: &mut Table, prefix: &str, removed: &mut Vec<String>) {
    table.retain(|key, value| {
        match value {
            Value::Table(inner) => remove_addresses(inner, &format!("{prefix}{key}."), removed),
            Value::Array(list) => {
                let addresses = list.extract_if(.., |element| element.as_str().is_some_and(is_address));
                if addresses.count() > 0 {
                    removed.push(format!("{prefix}{key}"));
                }
            }
            Value::String(text) if is_address(text) => {
                let is_local = text.starts_with(':')
                    || ["localhost", "127.0.0.1", "0.0.0.0"]
                        .iter()
                        .any(|host| text.contains(host));
                text.clear();
                removed.push(format!("{prefix}{key}"));
                return !is_local;
            }
            _ => {}
        }
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_but_the_addresses_is_kept() {
        let written = "genesis_file = 'config/genesis.json'\nlog_level = '*:error'\n\
                       [p2p]\nseeds = 'ab@seed.example:26656'\nladdr = 'tcp://0.0.0.0:26656'";
        let job = JobOutput {
            files: [("genesis/config/config.toml".to_owned(), written.into())].into(),
            ..JobOutput::default()
        };
        let expected = "genesis_file = 'config/genesis.json'\nlog_level = '*:error'\np2p.seeds = ''";
        assert_eq!(read(&job, "config/config.toml").parse::<Table>(), expected.parse());
    }
}
