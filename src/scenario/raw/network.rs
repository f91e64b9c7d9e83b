//! The keys of `[network]` and `[versions]`.

use serde_json::{Value, json};
use toml::de::DeValue;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::inputs::Difference;
use trialnet_model::{Keys, Ms, Persistence, Role, Start, SyncMode};

use super::definition::{Chain, Executable};
use super::objects::Deploy;
use super::overrides::{Genesis, ProcessSettings};
use super::read::{At, Input, Read};
use super::table::{Definitions, Field, Fields, keywords, tables};
use super::value::{Config, LinkLatency, Named, Power, Selectors};
use crate::diag::Problem;

tables! {
    /// The initial network.
    Network "`network`" {
        /// The blockchain software that the nodes run: a built-in chain such as "cometbft", the path of a chain
        /// definition, or a table with the keys of a definition.
        chain: Chain = required,
        /// Number of validators, which are called `validator-0`, `validator-1`, and so on. Short for
        /// `groups.validator.count`.
        validators: u64,
        /// Groups of identical nodes, by group name. The nodes of a group `NAME` are called `NAME-0`, `NAME-1`, and so
        /// on.
        groups: Named<Group>,
        /// The version that nodes run, unless their group overrides it.
        version: String,
        /// The nodes' program: a path, or a name on `PATH`. Short for the `binary` of `version` in `[versions]`.
        binary: String,
        /// The nodes' container image. Short for the `image` of `version` in `[versions]`.
        image: String,
        /// Name or path of the binary inside the image. Short for the `program` of `version` in `[versions]`.
        program: String,
        /// Target interval between blocks, from 50ms to 60s.
        block_time: Ms,
        /// Latency in each direction of all links, from 1ms to 60s, for the whole run. With `regions`, a table such as
        /// { eu-us = "40ms", eu-ap = "120ms", us-ap = "90ms" }. Unlike a `delay`, it exempts no node from any check.
        latency: LinkLatency,
        /// Lists of nodes by region name. `latency` sets the latency for each pair of regions.
        regions: Named<Selectors>,
        /// Maximum random deviation from the latency (uniform, ±). Cannot exceed the latency.
        jitter: Ms,
        /// Whether a node's data survives a restart. Default: "volume".
        persistence: Persistence,
        /// Chain-specific configuration for all nodes.
        config: Config,
        /// The chain ID; on Ethereum, a number in quotes. Default: derived from the scenario's name and the seed.
        chain_id: String,
        /// Genesis fields to set, and a genesis file to start from.
        genesis: Genesis,
        /// Accounts to fund in the genesis: the balance of each by name, such as { alice = "1000stake" } or
        /// { alice = "5ether" }, or a table for an account of your own. Templates see their keys and addresses as
        /// `accounts`.
        accounts: Named<Account>,
        /// A custom ABCI application that replaces the built-in one. It runs next to each node and listens on a
        /// Unix socket. CometBFT only.
        app: App,
        /// The saved state to start from, and where to save the state at the end.
        data: NetworkData,
        /// Fixed ports on `localhost` that lead to a node or a service on every backend, by `NODE.PORT`, such as
        /// { "validator-1.rpc" = 26657 }. A `PORT` alone is one of the first node. A value may also be another loopback
        /// address, such as "127.0.0.2:26657".
        publish: Config,
        /// How private keys are generated. Default: "random".
        keys: Keys,
        /// Adds nodes without voting power that differ from the others, so that any other hash is a bug: a list of the
        /// ways in which they differ, or true for all that the chain and the steps allow.
        differing: Differences,
        /// Uses existing pods as the nodes instead of creating them. Kubernetes only.
        attach: Attach,
        ..process: ProcessSettings,
        ..defaults: GroupDefaults,
    }

    /// An account that the genesis funds. Without `mnemonic` and `address`, trialnet generates its mnemonic.
    AccountTable "an account" {
        /// The tokens in the genesis, such as "1000stake" or "5ether". Default: enough for any test.
        balance: String,
        /// The BIP-39 words of a wallet, whose first account this is. Pass them as a `secret` parameter unless they
        /// are public.
        mnemonic: String,
        /// The address of an account that only receives.
        address: String,
    }

    /// The saved state of a network: the data and the keys of its nodes and services.
    NetworkData "`data`" {
        /// Path of an archive that an earlier run has saved, or of a run directory of `--keep always`. The network
        /// inherits its chain ID, genesis, accounts and keys, and must have the same validators.
        from: String,
        /// Path of the archive to write at the end, if the run passes.
        save: String,
    }

    /// A directory that another tool has made. On CometBFT and the Cosmos SDK, a node uses the keys, the genesis and
    /// the configuration in it, with trialnet's addresses.
    GroupDataTable "a group's `data`" {
        /// Path of the directory. A template that can use `node.index` and `node.name`.
        from: String = required,
        /// Its path in the node's home, such as "data". Default: the home itself.
        to: String,
        /// For another network's data, such as a snapshot of mainnet: the template of the arguments with which the
        /// scenario's only validator starts once, to take the chain over. The other nodes get the converted data.
        convert: CommandLine,
    }

    /// An application that runs next to each node as the component `app`, connected over a Unix socket.
    App "`app`" {
        /// Template of the arguments. `{{ socket }}` is the path of the Unix socket that the application must listen
        /// on.
        args: CommandLine,
        /// Templates of environment variables.
        env: Named<String>,
        ..executable: Executable,
    }

    /// Uses existing pods as the nodes. Matching pods are sorted by name (natural order) and assigned to the groups in
    /// file order. They are observed, judged and targeted by faults like any other node, and are left in their original
    /// state.
    Attach "`attach`" {
        /// Namespace of the pods.
        namespace: String = required,
        /// Kubernetes label selector, for example "app=node,tier!=seed". Optional if every group has its own
        /// `selector`.
        selector: String,
        /// RPC port of the pods. Default: the chain's standard port.
        rpc_port: u64,
        /// Numbers of the pods' other ports by name, such as `{ beacon = 5052 }`. Default: the chain's standard ports.
        ports: Named<u64>,
    }

    /// A group of identical nodes.
    Group "a group" {
        /// The nodes' role in consensus. Default: "validator", but "full" for the group `full`, and for any other group
        /// without `power` beside one whose name starts with "validator".
        role: Role,
        /// Number of nodes. Default: 1.
        count: u64,
        /// Voting power: one number for all validators in the group, or a list with one number per node. Default:
        /// 10.
        power: Power,
        /// The validator whose key these full nodes also sign with, as through a shared remote signer. Its voting power
        /// counts while any of its nodes is online and connected. Trialnet does not copy the key.
        signs_for: String,
        /// The version that the group's nodes run until an upgrade. Default: the network's `version`.
        version: String,
        /// Configuration that overrides the network's `config`.
        config: Config,
        /// Whether the nodes start with the network or in a `start` step. Default: "auto".
        start: Start,
        /// A directory that each of the nodes gets a copy of before its first start, such as
        /// "./net/node{{ node.index }}".
        data: GroupData,
        /// How nodes that start late catch up. Default: "blocks".
        sync: SyncMode,
        /// The peers of each node in the group. A group with `peers` or `topology` has no other links, except to
        /// groups that list it in their own `peers`. Default: the chain's usual topology among the remaining nodes.
        peers: Selectors,
        /// Links the group's nodes to each other in the order of their numbers.
        topology: Topology,
        /// The seed nodes through which the group's nodes discover their peers. CometBFT and the Cosmos SDK only.
        seeds: Selectors,
        /// Resource requests and limits for each of a node's containers.
        resources: Resources,
        /// Label selector for this group's pods. Required with `deploy`. With `attach`, set it on all groups or on
        /// none.
        selector: String,
        /// Creates the group's pods from your own manifests or Helm chart.
        deploy: Deploy,
        /// The kubeconfig context of the cluster that runs the group. Default: the cluster of the run.
        context: String,
        ..process: ProcessSettings,
    }

    /// Resource requests and limits of a container, as Kubernetes quantities. The local backend ignores them.
    Resources "`resources`" {
        /// CPU request, for example "50m".
        cpu: String,
        /// Memory request, for example "128Mi".
        memory: String,
        /// CPU limit.
        cpu_limit: String,
        /// Memory limit.
        memory_limit: String,
    }

    /// The binary or image that a named version of the node software runs.
    Version "a version" {
        /// The version string that nodes of this version report over RPC. Default: on CometBFT, the Cosmos SDK and
        /// Clique, the version that the binary states; otherwise that of the built-in version with the same name.
        reported_version: String,
        /// The binary or image of single components, by component name. The other components run the program of the
        /// network's version.
        components: Named<Executable>,
        ..executable: Executable,
        ..process: ProcessSettings,
    }
}

/// The settings of a group that `[network]` can have for all groups, besides those that it validates itself.
pub(super) const INHERITED_KEYS: [&str; 10] = [
    "power",
    "start",
    "sync",
    "peers",
    "topology",
    "seeds",
    "resources",
    "selector",
    "deploy",
    "context",
];

/// The [`INHERITED_KEYS`] in `[network]`. They are only for the schema: `inherit_settings` moves them to the groups.
#[derive(Default)]
pub(crate) struct GroupDefaults;

impl Fields for GroupDefaults {
    fn fields() -> Vec<Field> {
        let mut fields = Group::fields();
        fields.retain(|field| INHERITED_KEYS.contains(&field.key));
        for field in &mut fields {
            field.doc = "The default of this setting for all groups.";
        }
        fields
    }

    /// Only a network without groups still has such a key, which is an error of its own.
    fn read_field(&mut self, entry: &Input<'_, '_>, _: &mut Vec<Problem>) -> bool {
        INHERITED_KEYS.contains(&entry.name)
    }
}

/// An entry of `accounts`: a table, or a string that stands for its `balance`.
pub(crate) struct Account(pub(crate) AccountTable);

impl Read for Account {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return AccountTable::read(from, out).map(Self);
        }
        Some(Self(AccountTable {
            balance: Some(from.read(out)?),
            ..AccountTable::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [String::schema(definitions), AccountTable::schema(definitions)] })
    }
}

/// A group's `data`: a table, or a string that stands for its `from`.
pub(crate) struct GroupData(pub(crate) GroupDataTable);

impl Read for GroupData {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        if let DeValue::Table(_) = from.value {
            return GroupDataTable::read(from, out).map(Self);
        }
        Some(Self(GroupDataTable {
            from: Some(from.read(out)?),
            ..GroupDataTable::default()
        }))
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [String::schema(definitions), GroupDataTable::schema(definitions)] })
    }
}

/// The value of `differing`.
pub(crate) enum Differences {
    /// Whether the nodes differ in every possible way, or in none.
    All(bool),
    Listed(Vec<At<Difference>>),
}

impl Read for Differences {
    fn read(from: &Input<'_, '_>, out: &mut Vec<Problem>) -> Option<Self> {
        match from.value {
            DeValue::Boolean(all) => Some(Self::All(*all)),
            _ => Read::read(from, out).map(Self::Listed),
        }
    }

    fn schema(definitions: &mut Definitions) -> Value {
        json!({ "anyOf": [bool::schema(definitions), <Vec<At<Difference>>>::schema(definitions)] })
    }
}

keywords!(impl Role, Start, SyncMode, Persistence, Keys, Difference);

keywords! {
    /// How the nodes of a group are linked to each other.
    pub(crate) enum Topology {
        /// Each node is a peer of the next one.
        Line = "line",
        /// Each node is a peer of the next one, and the last node is a peer of the first.
        Ring = "ring",
    }

    /// The value of `consensus`.
    pub(crate) enum Consensus {
        /// The consensus model is unknown, so trialnet does not predict whether faults halt the chain.
        Unknown = "none",
        /// Byzantine fault tolerant: progress requires more than two thirds of the voting power.
        Bft = "bft",
        /// Clique (proof of authority): progress requires a majority of the validators, which take turns signing
        /// blocks. A block counts as final once enough blocks follow it.
        Clique = "clique",
        /// Raft: progress requires a majority of the validators.
        Raft = "raft",
        /// Any block producer can make progress. Blocks are final after `depth` confirmations.
        LongestChain = "longest-chain",
        /// Ethereum's proof of stake: any share of the stake builds blocks, and finalizing them requires two thirds.
        /// The nodes must report their finalized height.
        Gasper = "gasper",
    }
}
