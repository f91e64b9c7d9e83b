//! Reads the definition file of a chain that is written in Rust.
//!
//! Such a file is compiled in, so a mistake in it is a bug and needs no diagnostic. It has the format of a user's
//! definition, without the keys that the Rust code replaces. If a user's definition extends it, the scenario crate
//! merges and validates both instead; a test there checks that the two readers agree.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use toml::Spanned;
use trialnet_model::Ms;
use trialnet_model::definition::query::{Operation, Query, Request};
use trialnet_model::definition::{Component, Definition, Executable, Handshake, Job, Port};
use trialnet_model::plan::command::CommandLine;

use crate::{P2P, RPC};

/// Parses the definition file of a chain that is written in Rust. `docs/rust-chains.md` lists the supported keys.
///
/// # Panics
/// If `text` has another key or an invalid value.
#[must_use]
pub fn parse_definition(text: &str) -> Definition {
    let file: File = parse_toml(text);
    let mut components: Vec<_> = file.components.into_iter().collect();
    // Components start in the order of the file.
    components.sort_by_key(|(name, _)| name.span().start);
    let components = components
        .into_iter()
        .map(|(name, table)| table.into_component(name.into_inner()));
    let diagnostics = file
        .diagnostics
        .into_iter()
        .map(|(name, table)| (name, table.into_query()));
    Definition {
        name: file.name,
        components: components.collect(),
        jobs: file.jobs.into_iter().map(JobTable::into_job).collect(),
        inputs: file.inputs,
        files: file.files,
        vars: file.vars,
        genesis: file.genesis,
        signing_state: file.signing_state,
        key_files: file.key_files,
        data_files: file.data_files,
        fatal_log_patterns: file.fatal_log_patterns,
        diagnostics: diagnostics.collect(),
        explore: file.explore,
        ..Definition::default()
    }
}

/// Deserializes a definition file that is compiled in. Panics if it is invalid.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> T {
    toml::from_str(text).unwrap_or_else(|error| panic!("invalid chain definition: {error}"))
}

/// A duration that is written as text, such as "200ms".
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct DurationText(pub(crate) Ms);

impl TryFrom<String> for DurationText {
    type Error = humantime::DurationError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(humantime::parse_duration(&text)?.into()))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    name: String,
    components: BTreeMap<Spanned<String>, ComponentTable>,
    jobs: Vec<JobTable>,
    inputs: Vec<String>,
    files: BTreeMap<String, String>,
    vars: BTreeMap<String, String>,
    genesis: Option<String>,
    signing_state: Vec<String>,
    key_files: Vec<String>,
    data_files: Vec<String>,
    fatal_log_patterns: Vec<String>,
    diagnostics: BTreeMap<String, RequestTable>,
    explore: trialnet_model::plan::explore::SearchSpace,
    format: IgnoredAny,
    // `ChainInfo::from_definition_file` reads the remaining keys.
    description: IgnoredAny,
    consensus: IgnoredAny,
    depth: IgnoredAny,
    slots_per_epoch: IgnoredAny,
    block_time: IgnoredAny,
    adapter: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ComponentTable {
    program: Option<String>,
    args: CommandLine,
    env: BTreeMap<String, String>,
    ports: BTreeMap<String, PortValue>,
}

impl ComponentTable {
    fn into_component(self, name: String) -> Component {
        let mut ports = BTreeMap::new();
        for (name, value) in self.ports {
            let (number, handshake) = match value {
                PortValue::Number(number) => (number, None),
                PortValue::Table { number, handshake } => (number, handshake),
            };
            let peer = name == P2P;
            ports.insert(
                name,
                Port {
                    number,
                    peer,
                    handshake,
                },
            );
        }
        Component {
            name,
            executable: Executable {
                program: self.program,
                ..Executable::default()
            },
            args: self.args,
            env: self.env,
            ports,
            ..Component::default()
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum PortValue {
    Number(u16),
    Table { number: u16, handshake: Option<Handshake> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobTable {
    name: String,
    per: JobScope,
    run: CommandLine,
    #[serde(default)]
    inputs: Vec<String>,
    #[serde(default)]
    outputs: Vec<String>,
    timeout: DurationText,
}

#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum JobScope {
    Node,
    Network,
}

impl JobTable {
    fn into_job(self) -> Job {
        Job {
            name: self.name,
            per_node: self.per == JobScope::Node,
            run: self.run,
            inputs: self.inputs,
            outputs: self.outputs,
            timeout: self.timeout.0,
            ..Job::default()
        }
    }
}

/// An HTTP GET request or a JSON-RPC call.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestTable {
    request: String,
    params: Option<Value>,
    port: Option<String>,
}

impl RequestTable {
    fn into_query(self) -> Query {
        let port = self.port.as_deref().unwrap_or(RPC);
        let request = if self.request.starts_with('/') {
            Request::get(port, &self.request)
        } else {
            let call = Operation::JsonRpc {
                path: "/".to_owned(),
                method: self.request,
                params: self.params.unwrap_or_else(|| json!([])),
            };
            Request::new(port, call)
        };
        Query {
            request,
            pointer: String::new(),
        }
    }
}
