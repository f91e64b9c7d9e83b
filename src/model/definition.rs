//! Chain definitions: how to set up, start and query the nodes of a chain.
//!
//! Strings described as templates are rendered with the variables that `docs/reference/templates.md` lists.

pub mod query;
pub mod spec;
pub mod template_text;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::definition::query::{Queries, Query};
use crate::definition::template_text::TemplateText;
use crate::plan::binary::Download;
use crate::plan::command::CommandLine;
use crate::plan::inputs::{Operation, OperationKind};
use crate::{Ms, Plan, Role};

/// A validated chain definition, with the contents of the files that it refers to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// The chain's name, for reports.
    pub name: String,
    /// The processes of each node, in start order. One of them has the port `rpc`.
    pub components: Vec<Component>,
    /// The setup jobs, in the order in which they run.
    pub jobs: Vec<Job>,
    /// Templates for the files that are copied into each node's home: the outputs of a job as `JOB` or `JOB/DIRECTORY`,
    /// or the absolute path of a file or a directory on the host.
    pub inputs: Vec<String>,
    /// The files that are written into a node's home at each start, by relative path.
    pub files: BTreeMap<String, FileSource>,
    /// The path of the genesis file, relative to a node's home.
    pub genesis: Option<String>,
    /// The time from the start of the setup to the template variable `genesis_time`.
    pub genesis_delay: Ms,
    /// The files and directories, relative to a node's home, that record what a validator has signed. A wipe and a
    /// restore keep them. Empty if a validator may safely lose all its data, and `None` if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_state: Option<Vec<String>>,
    /// The files and directories, relative to a node's home, that hold its consensus key. A twin gets a copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_files: Vec<String>,
    /// The files and directories, relative to a node's home, that hold its blocks and state, but not its peer identity.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub data_files: Vec<String>,
    /// The substrings that mark a fatal error in a node's log.
    pub fatal_log_patterns: Vec<String>,
    /// The exit codes, besides 0 and 143, that do not report an error after SIGTERM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clean_exit_codes: Vec<u64>,
    /// How trialnet reads the nodes.
    pub queries: Queries,
    /// The queries whose results are saved from every node when the chain has failed, by file name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub diagnostics: BTreeMap<String, Query>,
    /// The requests and commands with generated arguments, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub operations: BTreeMap<String, Operation>,
    /// The Prometheus metrics that the engine scrapes in every run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<crate::record::reading::MetricSelector>,
    /// Whether the chain makes blocks only for transactions, so that trialnet must send them while it needs blocks.
    pub blocks_need_txs: bool,
    /// Whether only steps make blocks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_demand: bool,
    /// Whether a node may lose blocks in a crash, provided that it gets the same blocks again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_lose_blocks: bool,
    /// Templates of the values that other templates read as `node.vars.NAME`, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub vars: BTreeMap<String, String>,
    /// The template of the ID under which the validator set lists a node; `None` if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validator_id: Option<String>,
    /// Whether every validator has one vote, although the consensus model allows weights.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub equal_votes: bool,
    /// The number of validators that must start with the network; 0 for any.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub min_validators: u64,
    /// What `trialnet explore` may vary on this chain.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub explore: crate::plan::explore::SearchSpace,
}

impl Definition {
    /// The value of [`Network::chain`](crate::Network::chain) if the scenario supplies the definition.
    pub const CHAIN: &str = "custom";
    /// The subdirectory of a run directory that holds the results of [`Self::diagnostics`], as `NODE/NAME`.
    pub const DIAGNOSTICS_DIR: &str = "diagnostics";

    /// Returns the name of the version that nodes run by default: that of the component with the port `rpc`.
    #[must_use]
    pub fn version(&self) -> &str {
        let main = (self.components.iter()).find(|component| component.ports.contains_key("rpc"));
        main.map_or("", |component| &component.version)
    }

    /// Returns a job without a name and commands, for a question to the program of the component with the port `rpc`.
    #[must_use]
    pub fn question(&self) -> Job {
        let serves_rpc = |component: &Component| component.ports.contains_key("rpc");
        Job {
            component: self.components.iter().position(serves_rpc).unwrap_or_default(),
            ..Job::default()
        }
    }

    /// Returns whether trialnet must send requests for the chain to make blocks.
    #[must_use]
    pub const fn needs_block_requests(&self) -> bool {
        self.blocks_need_txs || self.queries.mine.is_some() && !self.on_demand
    }

    /// Returns the operations of one kind, each with its name.
    pub fn operations_of(&self, kind: OperationKind) -> impl Iterator<Item = (&String, &Operation)> {
        self.operations
            .iter()
            .filter(move |(_, operation)| operation.kind == kind)
    }

    /// Returns the ports of all components, each with its name.
    pub fn ports(&self) -> impl Iterator<Item = (&String, &Port)> {
        self.components.iter().flat_map(|component| &component.ports)
    }
}

/// The origin of a file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum FileSource {
    /// The template of the content.
    Template(TemplateText),
    /// A file on the host, which is copied without being rendered.
    Copy {
        /// The template of its absolute path.
        from: String,
    },
}

impl From<&str> for FileSource {
    fn from(template: &str) -> Self {
        Self::Template(TemplateText::Inline(template.to_owned()))
    }
}

/// A binary on the host, a program in a container image, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Executable {
    /// A name on PATH, or a path; see [`Version::binary`](crate::Version::binary).
    pub binary: Option<String>,
    /// The download that supplies `binary`, which is then not searched for on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub download: Option<Box<Download>>,
    /// The container image; see [`Version::image`](crate::Version::image).
    pub image: Option<String>,
    /// The file name of the `binary` that `image` replaces on this backend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_binary: Option<String>,
    /// The binary's name or path in `image`; `None` to search the image for it.
    pub program: Option<String>,
    /// Whether `program` comes from the defaults of another binary or image, so that `image` may lack it.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub inherits_program: bool,
    /// The user ID that runs the program in a pod; `None` for 1000.
    pub user: Option<u32>,
}

impl Executable {
    /// Returns whether a binary or an image is set.
    #[must_use]
    pub const fn is_set(&self) -> bool {
        self.binary.is_some() || self.image.is_some()
    }

    /// Fills in the missing settings from `defaults`. `binary` and `image` are taken only together, because an
    /// inherited one would run another version on one of the backends.
    #[must_use]
    pub fn or(self, defaults: &Self) -> Self {
        let source = if self.is_set() { &self } else { defaults };
        // Commands keep calling the program by its original name.
        let file_name = || Some(defaults.binary.as_deref()?.rsplit('/').next()?.to_owned());
        Self {
            binary: source.binary.clone(),
            download: source.download.clone(),
            image: source.image.clone(),
            replaced_binary: source.replaced_binary.clone(),
            inherits_program: self.program.is_none() && (self.is_set() || defaults.inherits_program),
            program: self.program.or_else(|| defaults.program.clone()).or_else(file_name),
            user: self.user.or(defaults.user),
        }
    }
}

/// One process of a node, with its own log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Component {
    /// The component's name, unique in the node.
    pub name: String,
    /// The program to run, unless a version of the scenario replaces it.
    pub executable: Executable,
    /// The name of the version that `executable` has; see also [`Self::runs_node_version`].
    pub version: String,
    /// The template of the program's arguments.
    pub args: CommandLine,
    /// Templates of the environment variables, by name.
    pub env: BTreeMap<String, String>,
    /// The ports that the process listens on, by a name that is unique in the node.
    pub ports: BTreeMap<String, Port>,
    /// Whether the process listens on all IP addresses, so that nodes on one host cannot share its port numbers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wildcard_bind: bool,
    /// The file name of a Unix socket that the process listens on, which is deleted before each start. The template
    /// variable `socket` is its path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket: Option<String>,
}

impl Component {
    /// Returns whether the component runs the binary or image of its node's version, because it has neither a version
    /// nor a binary or image of its own.
    #[must_use]
    pub const fn runs_node_version(&self) -> bool {
        self.version.is_empty() && !self.executable.is_set()
    }

    /// Returns this component with the program that it runs on a node that has `version`. The program comes from that
    /// version, or else from the network's version, or else from the component itself.
    #[must_use]
    pub fn at_version(&self, plan: &Plan, version: &str) -> Self {
        let definition = plan.network.definition.as_ref();
        let is_only = definition.is_some_and(|definition| definition.components.len() == 1);
        let is_default = definition.is_some_and(|definition| definition.version() == version);
        let inherited = (!is_default).then_some(plan.network.version.as_str());
        let mut component = self.clone();
        for name in inherited.into_iter().chain([version]) {
            let replacement = plan.versions.get(name).and_then(|version| {
                let own = version.components.get(&self.name).cloned();
                own.or_else(|| is_only.then(|| version.executable()))
            });
            if let Some(replacement) = replacement {
                component.executable = replacement.or(&component.executable);
                name.clone_into(&mut component.version);
            }
        }
        component
    }
}

/// A TCP port of a component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// The default number; the backend may assign another.
    pub number: u16,
    /// Whether peers dial this port, so that link faults apply to it.
    pub peer: bool,
    /// The data that a link probe sends to get a response; `None` if the node sends data first.
    pub handshake: Option<Handshake>,
}

/// The data that makes a node respond on a peer port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Handshake {
    /// The first message of Ethereum's RLPx protocol, for the node's `keys.secp256k1`.
    Rlpx,
    /// The same bytes for every node.
    Bytes(Vec<u8>),
}

/// Commands that run to completion before the nodes start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// The job's name, unique in the definition.
    pub name: String,
    /// Whether the job runs in the home of each node, or once in an empty directory.
    pub per_node: bool,
    /// The role of the nodes for which a `per_node` job runs; `None` for all nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The template of the commands, one per line.
    pub run: CommandLine,
    /// The index of the component whose program runs the job, unless `executable` is set.
    pub component: usize,
    /// The job's own program.
    pub executable: Executable,
    /// Templates of the environment variables, by name.
    pub env: BTreeMap<String, String>,
    /// The files that are written before the commands run, by relative path.
    pub files: BTreeMap<String, FileSource>,
    /// Whether the job also gets the genesis from [`Definition::files`], with the scenario's changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub genesis: bool,
    /// The earlier jobs whose output files are copied in first; see [`Definition::inputs`].
    pub inputs: Vec<String>,
    /// Glob patterns for the files that the job passes on.
    pub outputs: Vec<String>,
    /// How long the commands may run in total; `None` for `timeouts.start`.
    pub timeout: Option<Ms>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Version;

    fn binary(name: &str) -> Executable {
        Executable {
            binary: Some(name.into()),
            ..Executable::default()
        }
    }

    #[test]
    fn a_version_replaces_only_the_components_that_it_names() {
        let component = |name: &str, port: &str| Component {
            name: name.into(),
            executable: binary(name),
            version: "0".into(),
            ports: [(port.into(), Port::default())].into(),
            ..Component::default()
        };
        let components = vec![component("el", "engine"), component("cl", "rpc")];
        let mut plan = Plan::default();
        plan.network.version = "1".into();
        plan.network.definition = Some(Definition {
            components: components.clone(),
            ..Definition::default()
        });
        for (version, name) in [("1", "el"), ("2", "cl")] {
            let entry = Version {
                components: [(name.into(), binary(&format!("{name}-{version}")))].into(),
                ..Version::default()
            };
            plan.versions.insert(version.into(), entry);
        }
        let binaries = |version| -> Vec<String> {
            let resolved = components.iter().map(|component| component.at_version(&plan, version));
            resolved.filter_map(|component| component.executable.binary).collect()
        };
        assert_eq!(binaries("0"), ["el", "cl"]);
        assert_eq!(binaries("1"), ["el-1", "cl"]);
        assert_eq!(binaries("2"), ["el-1", "cl-2"]);
    }

    #[test]
    fn a_binary_does_not_inherit_an_image() {
        let defaults = Executable {
            image: Some("chain:1".into()),
            user: Some(7),
            ..binary("old")
        };
        let merged = binary("new").or(&defaults);
        assert_eq!((merged.image, merged.user), (None, Some(7)));
    }
}
