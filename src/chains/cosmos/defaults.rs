//! The configuration that the binary's own `init` writes. An application may read any of its keys.

use toml::{Table, Value};
use trialnet_model::definition::spec::JobOutput;

use crate::cometbft::config::is_address;

/// Returns the TOML of `file`, such as `config.toml`, without its network addresses; empty if the job has not run.
pub(super) fn read(job: &JobOutput, file: &str) -> String {
    let bytes = job.files.get(&format!("genesis/config/{file}"));
    without_addresses(bytes.and_then(|bytes| toml::from_slice(bytes).ok()).unwrap_or_default())
}

/// Returns the TOML of a configuration file without its network addresses.
pub(super) fn without_addresses(mut table: Table) -> String {
    remove_addresses(&mut table);
    table.to_string()
}

/// Removes the listen addresses, which the nodes of one host cannot share. Other addresses, such as seeds, become
/// empty, because the binary would otherwise fall back to them.
fn remove_addresses(table: &mut Table) {
    table.retain(|_, value| {
        match value {
            Value::Table(inner) => remove_addresses(inner),
            Value::Array(list) => list.retain(|element| !element.as_str().is_some_and(is_address)),
            Value::String(text) if is_address(text) => {
                let is_local = text.starts_with(':')
                    || ["localhost", "127.0.0.1", "0.0.0.0"]
                        .iter()
                        .any(|host| text.contains(host));
                text.clear();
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
        assert_eq!(read(&job, "config.toml").parse::<Table>(), expected.parse());
    }
}
