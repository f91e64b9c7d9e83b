//! The data that nodes start with: the saved state of an earlier run, or a directory that another tool has made.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::plan::command::CommandLine;

/// The sources and the destination of a network's data. All paths are absolute, and on the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The archive, or the run directory, with the saved state that the network starts from.
    pub from: Option<PathBuf>,
    /// The SHA-256 checksum, in hex, of the manifest that validation has read at `from`. The plan fits no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest_digest: Option<String>,
    /// The nodes and services that start from the saved state, each with its last height (0 for a service).
    pub heights: BTreeMap<NodeName, u64>,
    /// The hashes of the saved state's history, which no node may contradict.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub hashes: SavedHashes,
    /// How many runs the chain has had before this one.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub earlier_runs: u64,
    /// The archive to which the state is saved if the run passes.
    pub save: Option<PathBuf>,
    /// The directory in which the data outlasts the run, from `trialnet up --state`. It is also `from` if it has a
    /// state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_dir: Option<PathBuf>,
    /// The nodes and services that trialnet has killed before they had shut down, so that they may have lost data. Only
    /// the plan in a saved state has any.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub killed: BTreeSet<NodeName>,
    /// The directories that are copied into the homes of nodes, by node name.
    #[serde(default)]
    pub directories: BTreeMap<NodeName, DataDirectory>,
    /// The genesis in one of the `directories`, which all nodes get unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub genesis: Option<ReadyMadeGenesis>,
    /// The conversion of one of the `directories`, from whose result all nodes start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<Conversion>,
}

/// The conversion of another network's data, such as a snapshot of mainnet, to the scenario's only validator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// The validator, which has the data.
    pub node: NodeName,
    /// The template of the arguments with which the validator starts once. It must then make blocks alone.
    pub args: CommandLine,
}

/// A sample of the final hashes of a chain, each with its height, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedHashes {
    /// The block hashes.
    pub blocks: Vec<(u64, String)>,
    /// The hashes of the application state.
    pub states: Vec<(u64, String)>,
}

/// A directory that is copied into a node's home before its first start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDirectory {
    /// The directory on the host.
    pub from: PathBuf,
    /// The destination, relative to the home; empty for the home itself.
    pub to: String,
    /// The ID of the peer-to-peer key in the directory; `None` if the node gets a generated key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_id: Option<String>,
    /// The public consensus key in the directory, in base64; `None` if the node gets a generated key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consensus_key: Option<String>,
}

/// A genesis file that another tool has made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadyMadeGenesis {
    /// The file on the host.
    pub path: PathBuf,
    /// The SHA-256 checksum of the file, in hex.
    pub digest: String,
    /// The ID of the chain.
    pub chain_id: String,
    /// The voting power of each validator, by its public key in base64.
    pub powers: BTreeMap<String, u64>,
}

impl Data {
    /// Returns whether the node with this name starts with data.
    #[must_use]
    pub fn has_data_for(&self, node: &str) -> bool {
        self.heights.contains_key(node) || self.directories.contains_key(node) || self.conversion.is_some()
    }
}
