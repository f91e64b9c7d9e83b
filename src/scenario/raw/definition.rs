//! The keys of a chain definition, and `network.chain`, which names or contains one.

use std::rc::Rc;

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_chain::ChainSet;
use trialnet_model::Ms;
use trialnet_model::definition::query::BuiltinClient;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::inputs::OperationKind;

use super::expect::MetricKeys;
use super::explore::Explore;
use super::network::Consensus;
use super::query::{Queries, Query, QueryKeys};
use super::read::{At, Input, Read};
use super::table::{Definitions, keywords, tables};
use super::value::{Config, Named};
use crate::diag::Problem;

tables! {
    /// A chain definition: how to set up, start and query the nodes of a chain.
    Definition "the chain definition" {
        /// Version of the file format. Must be 2. Required in a file, and optional in a scenario's inline table.
        format: u64,
        /// Name of the chain in reports: up to 40 lower-case letters, digits and dashes.
        name: String,
        /// One-sentence description of the chain.
        description: String,
        /// The definition from which this file inherits: a built-in chain such as "cometbft", or the path of another
        /// file. Tables are merged key by key, a job replaces the job of the same name, and any other value replaces
        /// the inherited one.
        extends: String,
        /// The processes of each node by name, in start order. One of them must have a port named `rpc`. Required
        /// without `extends`.
        components: Named<Component>,
        /// Setup jobs, which run in order before the nodes start.
        jobs: Vec<At<Job>>,
        /// Templates for what is copied into each node's home, unrendered: a job's `outputs` as "JOB", the contents of
        /// one of their directories as "JOB/DIRECTORY", or a file or the contents of a directory on the host, such as
        /// "./net/node{{ node.index }}".
        inputs: Vec<At<String>>,
        /// Templates of files by their path in the node's home. Written at every start.
        files: Named<FileContent>,
        /// Path of the genesis file in the node's home. A scenario's `genesis` applies to this file.
        genesis: String,
        /// Time from the start of the setup to the template variable `genesis_time`. Default: "0s".
        genesis_delay: Ms,
        /// Defaults of the template variables `config.*`, which scenarios, groups and upgrades may override.
        config: Config,
        /// Templates of texts that are computed for each node, and that other templates read as `node.vars.NAME`. They
        /// can use each other, but not `nodes` or `peers`.
        vars: Named<String>,
        /// Template of the ID under which the validator set lists `node`. Required for `validators` steps and for
        /// `expect.validators` with `powers`.
        validator_id: String,
        /// Whether every validator has one vote, so that scenarios cannot set a `power`. Default: false for "bft" and
        /// "gasper"; the other consensus models never have weights.
        equal_votes: bool,
        /// The least number of validators with which the network can start. Default: 1.
        min_validators: u64,
        /// Default of the scenario's `block_time`. Default: "1s".
        block_time: Ms,
        /// Consensus model for quorum analysis. Default: "none", which does not predict whether the chain makes
        /// progress.
        consensus: Consensus,
        /// The share of the voting power that commits a block, such as ">3/4" or ">=2/3". Only with `consensus = "bft"`
        /// (default: ">2/3") or "raft" (default: ">1/2").
        quorum: String,
        /// Number of confirmations after which a block counts as final. Only with `consensus = "longest-chain"`.
        depth: u64,
        /// Files and directories in the node's home that record what a validator has signed, such as a slashing
        /// protection database. `wipe` and `restore` keep them, unless the step sets `unsafe_double_sign`. Write `[]`
        /// if a validator may lose all its data, which is the default with `consensus = "longest-chain"`. Otherwise a
        /// validator without this key cannot be wiped.
        signing_state: Vec<At<String>>,
        /// Files and directories in the node's home that hold a validator's consensus key. `twin` requires them.
        key_files: Vec<At<String>>,
        /// Files and directories in the node's home that hold its blocks and state, but not its peer identity. `twin`
        /// copies those that exist.
        data_files: Vec<At<String>>,
        /// Length of an epoch, in slots of one `block_time`. Only with `consensus = "gasper"`. Default: 32.
        slots_per_epoch: u64,
        /// Texts that mark a fatal error in a node's log. Such a line violates the invariant `restarts`, unless a
        /// fault, an upgrade's halt or an `expect.log` accounts for it.
        fatal_log_patterns: Vec<At<String>>,
        /// Exit codes that do not report an error when a node is stopped with SIGTERM, besides 0 and 143.
        clean_exit_codes: Vec<At<u64>>,
        /// A built-in client, which provides the data that has no query.
        client: BuiltinClient,
        /// The queries with which trialnet reads a node.
        queries: Queries,
        /// Queries by name, such as a stack dump. If the chain fails, the result from each node is saved as
        /// `diagnostics/NODE/NAME` in the run directory.
        diagnostics: Named<Query>,
        /// Prometheus metrics that are scraped in every run, for the report and for comparisons: names, or tables with
        /// `name`, `labels`, `port` and `path`.
        metrics: Vec<At<Metric>>,
        /// Whether the chain makes blocks without transactions. If false, an idle chain is not stalled, and trialnet
        /// sends one transaction per block time while a step or a fault needs blocks. Default: true.
        empty_blocks: bool,
        /// Whether only steps make blocks, as in a regtest. A node has then recovered when it has the same tip as the
        /// others. Only with `consensus = "longest-chain"`. Default: false.
        on_demand: bool,
        /// Whether a node may lose recent blocks in a crash. It must get the same blocks again. Default: false.
        may_lose_blocks: bool,
        /// What `trialnet explore` may vary on this chain.
        explore: Explore,
        /// The chain's own transactions, reads and maintenance commands with generated arguments, by name.
        operations: Named<Operation>,
    }

    /// A request or a command with generated arguments. Its templates can call `choose(LIST)`, `integer(MIN, MAX)` and
    /// `bytes(COUNT)`, which gives hex digits, and can read `height` and `program`.
    Operation "an operation" {
        /// What the operation does, which decides when it runs.
        kind: OperationKind = required,
        /// JSON pointer into the response, to a number that is 0 if the operation has succeeded.
        code: String,
        ..query: QueryKeys,
    }

    /// A binary on the host, a program in a container image, or both.
    Executable "a component's version" {
        /// Name of a binary on PATH, or a path to one. Backends that run containers build an image from it unless
        /// `image` is set. For a name of the form `NAME-VERSION`, a binary `NAME` that reports this version is also
        /// accepted. With `url`, the file name or path of the binary in the archive; by default, the program that is
        /// named like the archive, or else the only one.
        binary: String,
        /// HTTP or HTTPS URL of the binary, or of a `.tar.gz` or `.zip` that contains it. Trialnet downloads it once,
        /// into the user's cache directory. Requires `sha256`.
        url: String,
        /// SHA-256 checksum of the file at `url`, as 64 hex digits.
        sha256: String,
        /// Container image, for backends that run containers.
        image: String,
        /// Name or path of the binary inside the image. Default: the name of `binary` without its version, the chain's
        /// usual program, or the program that the image's entry point starts. The entry point itself is not run.
        program: String,
        /// Numeric ID of the user that runs the binary in the container. Default: 1000.
        user: u64,
    }

    /// One process of a node, with its own log. On Kubernetes it is a container of the node's pod.
    Component "a component" {
        /// Name of the version that `binary` or `image` has. Default: the file name of the binary.
        version: String,
        /// Template of the arguments: one string that is split like a shell's input, or a list.
        args: CommandLine,
        /// Templates of environment variables.
        env: Named<String>,
        /// The TCP ports that the process listens on, by name. The backend may assign other numbers, so pass
        /// `{{ node.ports.NAME }}` to the program.
        ports: Named<Port>,
        /// Whether the process listens on all IP addresses because it cannot be told to use `node.ip`. The local
        /// backend then gives each node its own port numbers. Default: false.
        wildcard_bind: bool,
        ..executable: Executable,
    }

    /// A port with its settings.
    PortTable "a port" {
        /// Default number of the port.
        number: u64 = required,
        /// Whether peers dial this port, so that link faults apply to it. Default: true only for the name `p2p`.
        peer: bool,
        /// Data that makes a node respond on this peer port: text, hex after `0x`, or "rlpx" for Ethereum's protocol.
        /// Trialnet sends it to verify a link fault. Omit it if the node sends data first on a new connection.
        handshake: String,
    }

    /// Commands that run to completion before the nodes start. Later templates can use their output.
    Job "a job" {
        /// Name of the job: up to 20 lower-case letters, digits and dashes.
        name: String = required,
        /// How often and where the job runs.
        per: JobScope = required,
        /// Template of the commands, one per line. The first word is the program. No shell is involved.
        run: CommandLine = required,
        /// The component whose binary or image runs the job, unless the job sets its own. Default: the first.
        component: String,
        /// Templates of environment variables.
        env: Named<String>,
        /// Templates of files by their path in the job's directory. Written before the commands run.
        files: Named<FileContent>,
        /// Whether the job's directory gets the definition's `genesis`, with the scenario's changes. That file must be
        /// one of the definition's `files`. Default: false.
        genesis: bool,
        /// Earlier jobs whose `outputs` are copied into the job's directory ("JOB" or "JOB/DIRECTORY"), and paths on
        /// the host ("./PATH"). Templates.
        inputs: Vec<At<String>>,
        /// Glob patterns for the files that the job passes on, relative to its directory.
        outputs: Vec<At<String>>,
        /// Time limit for all commands together. Default: `timeouts.start`.
        timeout: Ms,
        ..executable: Executable,
    }

    /// A Prometheus metric with its labels and its endpoint.
    MetricTable "a metric" {
        /// Name of the metric, including a suffix such as `_count`.
        name: String = required,
        ..metric: MetricKeys,
    }

    /// A template in a file of its own, or a file to copy.
    FileReference "a file" {
        /// Path of the template, relative to the file that has this key. In `files`, a file that is not UTF-8 text, is
        /// larger than 16 MiB, or whose path has a `{{ … }}`, is copied without being rendered.
        from: String = required,
    }
}

keywords!(impl OperationKind);

keywords! {
    /// The value of a job's `per`.
    pub(crate) enum JobScope {
        /// The job runs for each node, in the node's home.
        Node = "node",
        /// The job runs once, in an empty directory.
        Network = "network",
    }
}

/// A port: a number, or a table with settings.
pub(crate) struct Port(pub(crate) PortTable);

impl Read for Port {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return PortTable::read(from, out).map(Self);
        }
        Some(Self(PortTable {
            number: Some(from.read(out)?),
            ..PortTable::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [u64::schema(definitions), PortTable::schema(definitions)] })
    }
}

/// A metric: its name, or a table with settings.
pub(crate) struct Metric(pub(crate) MetricTable);

impl Read for Metric {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return MetricTable::read(from, out).map(Self);
        }
        Some(Self(MetricTable {
            name: Some(from.read(out)?),
            ..MetricTable::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [String::schema(definitions), MetricTable::schema(definitions)] })
    }
}

/// The template of a file: its text, or the path in `{ from = "PATH" }`.
pub(crate) enum FileContent {
    Text(String),
    From(At<String>),
}

impl Read for FileContent {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Table(_) => FileReference::read(from, out)?.from.map(Self::From),
            _ => String::read(from, out).map(Self::Text),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [String::schema(definitions), FileReference::schema(definitions)] })
    }
}

/// The value of a scenario's `chain` key.
pub(crate) enum Chain {
    /// The name of a built-in chain, or of one that a test binary registers.
    Name(String),
    /// The path of a definition.
    File(String),
    Inline(Rc<Definition>),
}

impl Chain {
    /// Returns whether a value of `chain` is a path rather than a name.
    pub(crate) fn is_path(text: &str) -> bool {
        text.contains(['/', '.'])
    }

    /// Returns the name and the description of each of `chains` that a scenario can name.
    pub(crate) fn list_names(chains: &ChainSet) -> Vec<(&'static str, &'static str)> {
        let mut names = Vec::new();
        for chain in chains.chains() {
            let info = chain.info();
            // This chain runs the definitions that scenarios supply.
            if info.name != trialnet_model::definition::Definition::CHAIN {
                names.push((info.name, info.description));
            }
        }
        names
    }
}

impl Read for Chain {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return Definition::read(from, out).map(|definition| Self::Inline(Rc::new(definition)));
        }
        let name = String::read(from, out)?;
        if Self::is_path(&name) {
            return Some(Self::File(name));
        }
        Some(Self::Name(name))
    }

    /// [`crate::schema`] adds the names of the chains.
    fn schema(definitions: &mut Definitions) -> Value {
        let other = "The path of a chain definition, or a chain that your test binary registers.";
        json!({ "anyOf": [{ "type": "string", "description": other }, Definition::schema(definitions)] })
    }
}
