//! The name and constants of a chain, and how they are read from its definition file.

use std::collections::BTreeMap;

use serde::Deserialize;
use trialnet_model::Ms;

/// The name and constants of a chain.
#[derive(Clone, Copy, Debug)]
pub struct ChainInfo {
    /// The value of `network.chain` in scenarios.
    pub name: &'static str,
    /// The name in messages that say which chains have a feature, such as `Cosmos SDK`. The default is `name`.
    pub title: &'static str,
    /// A one-sentence description of the chain, shown in the JSON schema and the command line help.
    pub description: &'static str,
    /// The text of the chain's definition file, which validation reads like a user's. `None` only for the chain of the
    /// definitions that extend no other.
    pub definition_file: Option<&'static str>,
    /// Whether the definition file describes the whole chain, including its queries. Otherwise the chain is written in
    /// Rust.
    pub is_declarative: bool,
    /// The version to use if the scenario names none.
    pub default_version: &'static str,
    /// Describes the version names that `Chain::version` accepts, such as `0.38.*`. Used only in messages to the
    /// user.
    pub versions: &'static [&'static str],
    /// The names of the binaries whose version replaces the default one, if the scenario wants no particular version
    /// and the default is not installed. `Chain::version` must know `VERSION` or `NAME-VERSION`.
    pub programs: &'static [&'static str],
    /// The granularity of the block time: a scenario's `block_time` must be a multiple of this duration.
    pub block_time_step: Ms,
    /// The highest voting power of a node, if the chain's limit is lower than trialnet's.
    pub max_power: Option<u64>,
    /// What a node needs, for the warning of `trialnet plan` about a network that is too large.
    pub node_cost: NodeCost,
    /// Whether a version must name a binary or an image. If `false`, nodes can run trialnet's own executable.
    pub needs_binary: bool,
    /// How to install a built-in version, with the placeholder `{version}`.
    pub install_hint: Option<&'static str>,
    /// The template of the command with which a binary prints the version that its nodes report. `None` if only a
    /// version's `reported_version` tells it.
    pub version_command: Option<&'static str>,
    /// The generated files that a scenario's `files` do not replace, unless they are templates. The chain reads such a
    /// file with [`operator_file`](crate::operator_file), and keeps the settings that suit a test network.
    pub merged_files: &'static [&'static str],
    /// The commented scenario that `trialnet init` writes.
    pub template: Option<&'static str>,
    /// Templates of the prefixes of environment variables that would override the flags and files of a node's binary.
    /// They are removed from an image's environment. The only template variable is `program`, the binary's file name.
    pub unset_env: &'static [&'static str],
    /// Pairs of a text in the output of a node that has exited, and an explanation to show with it.
    pub exit_hints: &'static [(&'static str, &'static str)],
    /// Pairs of a scenario's key, such as `tx.message`, and the chain's example or advice for an error at that key. See
    /// [`ChainSet::key_hint`](crate::ChainSet::key_hint).
    pub key_hints: &'static [(&'static str, &'static str)],
    /// Pairs of the start of an HTTP path, and the port that a request for it uses by default, on any node that has a
    /// port of that name.
    pub path_ports: &'static [(&'static str, &'static str)],
    /// Pairs of the name and the TOML text of the definitions that a service can name in `extends`.
    pub services: &'static [(&'static str, &'static str)],
    /// The configuration key that sets a block height at which a node halts; `None` if the chain has none. The node
    /// must exit with code 0, or log one of [`Self::halt_messages`].
    pub halt_key: Option<&'static str>,
    /// Log messages with which a node refuses to execute the block at its halt height or at the height of an
    /// upgrade plan. `{height}` stands for that height. The line must also match a fatal log pattern.
    pub halt_messages: &'static [&'static str],
    /// The boolean configuration key that turns on the port `metrics`. An `expect.metric` sets it.
    pub metrics_key: Option<&'static str>,
    /// The boolean configuration key that turns on the port `evm`, which takes Ethereum transactions beside the chain's
    /// own. A step that deploys a contract sets it.
    pub evm_key: Option<&'static str>,
    /// The files that must be moved too when a consensus key moves to another node. `None` if the chain does not
    /// support moving keys, because the validator could then double-sign.
    pub files_moved_with_key: Option<&'static [&'static str]>,
    /// Whether the application can run as a separate process (`[network.app]`).
    pub supports_external_app: bool,
    /// Whether the chain's binary can generate a validator key on the node itself (`keys = "in-place"`).
    pub can_generate_keys: bool,
    /// Whether nodes accept `misbehave` faults, through `NodeClient::misbehavior`.
    pub can_misbehave: bool,
    /// Whether blocks hold evidence of double signs, which `NodeClient::double_signs` reads.
    pub commits_evidence: bool,
    /// Whether a node answers queries and checks transactions correctly only after it has executed a block.
    pub needs_warm_up: bool,
    /// Whether the chain makes its first block without a transaction, even if it makes no other empty blocks.
    pub makes_first_block: bool,
    /// The configuration key that turns peer exchange on or off; `None` if nodes cannot find their peers through seed
    /// nodes, as [`Network::discovery`](trialnet_model::Network::discovery) describes.
    pub peer_exchange_key: Option<&'static str>,
    /// The configuration keys that `Chain::detect` always returns, so that templates can use them. They describe the
    /// chain instead of configuring a node, so they are also valid for attached pods.
    pub detected_keys: &'static [&'static str],
}

/// The resources of one of four idle validators, as `cargo xtask bench node-cost` measures them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeCost {
    /// The CPU time for each block.
    pub cpu_per_block: Ms,
    /// The memory that the node does not share with others.
    pub memory_mb: u64,
}

impl ChainInfo {
    /// Creates a `ChainInfo` without a definition file and optional features.
    pub const fn new(name: &'static str, description: &'static str, default_version: &'static str) -> Self {
        Self {
            name,
            title: name,
            description,
            definition_file: None,
            is_declarative: false,
            default_version,
            versions: &[],
            programs: &[],
            block_time_step: Ms(1),
            max_power: None,
            node_cost: NodeCost {
                cpu_per_block: Ms(40),
                memory_mb: 50,
            },
            needs_binary: true,
            install_hint: None,
            version_command: None,
            merged_files: &[],
            template: None,
            unset_env: &[],
            exit_hints: &[],
            key_hints: &[],
            path_ports: &[],
            services: &[],
            halt_key: None,
            halt_messages: &[],
            metrics_key: None,
            evm_key: None,
            files_moved_with_key: None,
            supports_external_app: false,
            can_generate_keys: false,
            can_misbehave: false,
            commits_evidence: false,
            needs_warm_up: false,
            makes_first_block: false,
            peer_exchange_key: None,
            detected_keys: &[],
        }
    }

    /// Reads the constants from the text of a definition file: from its `name` and `description`, and from the table
    /// `[adapter]`, whose keys are the other fields except for `template` and `services`. Validation reads the rest of
    /// the file.
    ///
    /// The strings are never freed, so call this once for each chain, as in a `LazyLock`.
    ///
    /// # Panics
    /// If `text` has no `name`, or one of these keys is invalid.
    #[must_use]
    pub fn from_definition_file(text: &'static str) -> Self {
        let file = toml::from_str(text).unwrap_or_else(|error| panic!("invalid chain definition: {error}"));
        let file: &'static Constants = Box::leak(Box::new(file));
        let adapter = &file.adapter;
        let defaults = Self::new(&file.name, &file.description, &adapter.default_version);
        Self {
            title: adapter.title.as_deref().unwrap_or(defaults.title),
            definition_file: Some(text),
            is_declarative: adapter.is_declarative,
            versions: leak_list(&adapter.versions),
            programs: leak_list(&adapter.programs),
            block_time_step: adapter.block_time_step.map_or(defaults.block_time_step, |step| step.0),
            max_power: adapter.max_power,
            node_cost: adapter.node_cost.as_ref().map_or(defaults.node_cost, |cost| NodeCost {
                cpu_per_block: cost.cpu_per_block.0,
                memory_mb: cost.memory_mb,
            }),
            needs_binary: adapter.needs_binary.unwrap_or(defaults.needs_binary),
            install_hint: adapter.install_hint.as_deref(),
            version_command: adapter.version_command.as_deref(),
            merged_files: leak_list(&adapter.merged_files),
            unset_env: leak_list(&adapter.unset_env),
            exit_hints: leak_pairs(&adapter.exit_hints),
            key_hints: leak_pairs(&adapter.key_hints),
            path_ports: leak_pairs(&adapter.path_ports),
            halt_key: adapter.halt_key.as_deref(),
            halt_messages: leak_list(&adapter.halt_messages),
            metrics_key: adapter.metrics_key.as_deref(),
            evm_key: adapter.evm_key.as_deref(),
            files_moved_with_key: adapter.files_moved_with_key.as_deref().map(leak_list),
            supports_external_app: adapter.supports_external_app,
            can_generate_keys: adapter.can_generate_keys,
            can_misbehave: adapter.can_misbehave,
            commits_evidence: adapter.commits_evidence,
            needs_warm_up: adapter.needs_warm_up,
            makes_first_block: adapter.makes_first_block,
            peer_exchange_key: adapter.peer_exchange_key.as_deref(),
            detected_keys: leak_list(&adapter.detected_keys),
            ..defaults
        }
    }
}

fn leak_list(texts: &'static [String]) -> &'static [&'static str] {
    Vec::leak(texts.iter().map(String::as_str).collect())
}

fn leak_pairs(table: &'static BTreeMap<String, String>) -> &'static [(&'static str, &'static str)] {
    let pairs = table.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    Vec::leak(pairs.collect())
}

/// The keys of a definition file from which [`ChainInfo`] is built.
#[derive(Deserialize)]
struct Constants {
    name: String,
    #[serde(default)]
    description: String,
    #[serde(default)]
    adapter: AdapterTable,
}

/// The table `[adapter]`. [`ChainInfo`] documents its keys.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AdapterTable {
    title: Option<String>,
    is_declarative: bool,
    default_version: String,
    versions: Vec<String>,
    programs: Vec<String>,
    block_time_step: Option<DurationText>,
    max_power: Option<u64>,
    node_cost: Option<NodeCostTable>,
    needs_binary: Option<bool>,
    install_hint: Option<String>,
    version_command: Option<String>,
    merged_files: Vec<String>,
    unset_env: Vec<String>,
    exit_hints: BTreeMap<String, String>,
    key_hints: BTreeMap<String, String>,
    path_ports: BTreeMap<String, String>,
    halt_key: Option<String>,
    halt_messages: Vec<String>,
    metrics_key: Option<String>,
    evm_key: Option<String>,
    files_moved_with_key: Option<Vec<String>>,
    supports_external_app: bool,
    can_generate_keys: bool,
    can_misbehave: bool,
    commits_evidence: bool,
    needs_warm_up: bool,
    makes_first_block: bool,
    peer_exchange_key: Option<String>,
    detected_keys: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeCostTable {
    cpu_per_block: DurationText,
    memory_mb: u64,
}

/// A duration that is written as text, such as "200ms".
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct DurationText(Ms);

impl TryFrom<String> for DurationText {
    type Error = humantime::DurationError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(humantime::parse_duration(&text)?.into()))
    }
}
