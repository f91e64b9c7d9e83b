//! The additions of a scenario to the network that its chain generates. They have the same form on every chain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::command::CommandLine;
use crate::{GroupName, Node, NodeName};

/// A scenario's own chain ID, genesis, accounts and process settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overrides {
    /// The chain ID; `None` to derive it from the scenario's name and the seed.
    pub chain_id: Option<String>,
    /// The text of the scenario's genesis file, if it has one. Large parts are references into `genesis_source`. A run
    /// directory has only `sha256:` and the checksum of that text.
    pub genesis_file: Option<String>,
    /// The file that `genesis_file` refers to; `None` if that text is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub genesis_source: Option<GenesisSource>,
    /// The number of trialnet's first account, on a chain that numbers accounts. The genesis file's accounts have the
    /// lower numbers. `None` without such a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_account_number: Option<u64>,
    /// The numbers that a converted chain has assigned to trialnet's accounts, by the name that derives the account.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub account_numbers: BTreeMap<String, u64>,
    /// Values by dotted path, to set in the genesis after the chain has generated it. Empty for a chain that takes
    /// them as configuration keys. Their strings are templates.
    pub genesis_fields: BTreeMap<String, Value>,
    /// The dotted paths of `genesis.add`, which the genesis need not have. Their values are with the other fields.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub added_genesis_fields: BTreeSet<String>,
    /// The templates of the genesis fields that the chain takes as configuration keys, by key. The network's `config`
    /// has only examples of their values, because the accounts' addresses are not known before the run.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub config_templates: BTreeMap<String, Value>,
    /// The initial balance of each funded account, in the chain's own notation, by account name. It is empty for the
    /// account of a service and for one without a `balance`, which get the same balance as trialnet's own.
    pub accounts: IndexMap<String, String>,
    /// The mnemonic or the address of each account that the scenario brings, by account name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub account_sources: BTreeMap<String, AccountSource>,
    /// Whether the keys of the other `accounts` and of the nodes' operators derive from generated mnemonics. A state of
    /// format 2 or earlier has keys without any.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_mnemonics: bool,
    /// The settings of all nodes.
    pub network: ProcessSettings,
    /// The settings of the nodes that run a version, by version name.
    pub versions: BTreeMap<String, ProcessSettings>,
    /// The settings of the nodes of a group, by group name.
    pub groups: BTreeMap<GroupName, ProcessSettings>,
    /// The settings that upgrades have added to a node, in order. Filled only while the engine renders an upgrade.
    #[serde(skip)]
    pub upgrades: BTreeMap<NodeName, Vec<ProcessSettings>>,
}

impl Overrides {
    /// Returns the settings that apply to a node, in ascending order of precedence.
    pub fn settings_of(&self, node: &Node) -> impl Iterator<Item = &ProcessSettings> {
        std::iter::once(&self.network)
            .chain(self.versions.get(&node.version))
            .chain(self.groups.get(&node.group))
            .chain(self.upgrades.get(&node.name).into_iter().flatten())
    }
}

/// The origin of an account that trialnet does not generate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AccountSource {
    /// The words of a BIP-39 mnemonic.
    Mnemonic(String),
    /// An address in the chain's notation. Trialnet has no key for it.
    Address(String),
}

/// A genesis file on the host that is too large for the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenesisSource {
    /// The file's absolute path.
    pub path: PathBuf,
    /// The file's size in bytes when the scenario was loaded.
    pub size: u64,
}

/// Additions to the process of a node that serves RPC requests. All values are templates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessSettings {
    /// Environment variables.
    pub env: BTreeMap<String, String>,
    /// Arguments to append to the command line.
    pub args: CommandLine,
    /// File contents by path, relative to the node's home. A file replaces a generated file of the same path.
    pub files: BTreeMap<String, crate::definition::FileSource>,
}
