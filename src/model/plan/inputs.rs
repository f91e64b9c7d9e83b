//! Generated inputs: random loads, and the nodes that differ from the others.

use serde::{Deserialize, Serialize};

use crate::definition::query::Request;
use crate::{Network, Node};

crate::keywords! {
    /// A way in which a node without voting power differs from the others. It must compute the same hashes anyway.
    pub enum Difference {
        /// `differing-0` gets reads and simulations without pause, concentrated on state that recent blocks changed.
        Reads = "reads",
        /// `differing-0` has other values of the settings that are local to a node.
        Settings = "settings",
        /// After the last step, `differing-0` restarts, and executes further blocks with empty caches.
        Restart = "restart",
        /// After the last step, `replayed-0` replays the chain from its genesis, across the upgrades.
        Replay = "replay",
        /// After the last step, `synced-0` starts from a state snapshot.
        StateSync = "state-sync",
    }

    /// What an [`Operation`] does, which decides when it runs.
    pub enum OperationKind {
        /// Submits a transaction. A load with `generate = true` sends these.
        Transaction = "transaction",
        /// Changes nothing. A generated load sends these too, and a differing node gets them without pause.
        Read = "read",
        /// Maintains a running node, as a compaction does.
        Online = "online",
        /// Changes the data of a node that is down, as a rollback does. Must be a `command`.
        Offline = "offline",
    }
}

impl Difference {
    /// Returns whether the node gets another history, by steps that follow those of the scenario.
    #[must_use]
    pub const fn is_history(self) -> bool {
        !matches!(self, Self::Reads | Self::Settings)
    }

    /// Returns the name of the group whose nodes differ in this way.
    #[must_use]
    pub const fn group(self) -> &'static str {
        match self {
            Self::Reads | Self::Settings | Self::Restart => "differing",
            Self::Replay => "replayed",
            Self::StateSync => "synced",
        }
    }
}

impl Network {
    /// Returns the nodes that differ in this way.
    pub fn differing_nodes(&self, difference: Difference) -> impl Iterator<Item = &Node> {
        let applies = self.differences.contains(&difference);
        (self.nodes.iter()).filter(move |node| applies && node.group == difference.group())
    }

    /// Returns whether `node` differs from the others on purpose.
    #[must_use]
    pub fn is_differing(&self, node: &Node) -> bool {
        self.differences
            .iter()
            .any(|difference| difference.group() == node.group)
    }
}

/// A request or command of a chain definition whose templates draw random arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// What the operation does.
    pub kind: OperationKind,
    /// The request to send to a node.
    pub request: Request,
    /// A JSON pointer into the response, to a number that is 0 if the operation has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// The source of a generated load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Generation {
    /// The chain's generator, and the transactions among its operations.
    Random,
    /// Transactions that an earlier run has generated, in order.
    Replay(Vec<GeneratedTx>),
}

/// A generated transaction, in a form that another run with other keys can send again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GeneratedTx {
    /// The height of the chain when the transaction was sent.
    pub height: u64,
    /// The number of the generator's account that signs, from 0.
    pub from: usize,
    /// The gas limit.
    pub gas: u64,
    /// Whether the transaction pays a fee even if the chain requires none.
    pub fee: bool,
    /// The messages in the chain's JSON format. A string that starts with `$` stands for an address or a time.
    pub messages: Vec<serde_json::Value>,
}
