//! What the clients of a checked load, and its closing audit, observe.
//!
//! On a key-value chain, each operation writes a key of its own. On a chain with accounts, each client pays a recipient
//! of its own, and signs two conflicting transfers for each nonce.

use serde::{Deserialize, Serialize};

use crate::NodeName;

/// A write or a transfer. It may be sent several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Operation {
    /// The number of the client that sends it.
    pub client: u64,
    /// The nonce of a transfer, or the number of the client's earlier writes.
    pub number: u64,
    /// The transferred amount, which tells the transfers with one nonce apart; 0 for a write.
    pub amount: u64,
}

/// What a client knows after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Submission {
    /// The node has accepted the operation, which promises no commit.
    Accepted,
    /// The node has rejected the operation or the connection.
    Rejected,
    /// The operation may take effect or not, as after a timeout.
    Unknown,
}

/// A number of tokens in their smallest unit. It is a string in JSON, because it may exceed 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Tokens(pub i128);

impl From<Tokens> for String {
    fn from(tokens: Tokens) -> Self {
        tokens.0.to_string()
    }
}

impl TryFrom<String> for Tokens {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// One occurrence of a transfer in a final block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// The transfer.
    pub operation: Operation,
    /// The height of the block.
    pub height: u64,
    /// Whether the transfer succeeded.
    pub succeeded: bool,
    /// The lowest and the highest fee that the chain may have charged.
    pub fee: (Tokens, Tokens),
}

/// How the balances of a client's accounts have changed since its first transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceChange {
    /// The number of the client.
    pub client: u64,
    /// The decrease of the sender's balance.
    pub spent: Tokens,
    /// The increase of the recipient's balance.
    pub received: Tokens,
}

/// An observation of a checked load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadEvent {
    /// A client has sent an operation to a node.
    Sent(Operation, NodeName, Submission),
    /// A node has reported that an operation is committed and final.
    Acknowledged(Operation, NodeName),
    /// No operation was committed after the last step, although the nodes responded. Holds the last rejection, if any.
    NothingCommitted(Option<String>),
    /// The audit has read every acknowledged write from a node.
    ReadBack {
        /// The node that was read.
        node: NodeName,
        /// The keys that are missing or have another value.
        lost: Vec<String>,
    },
    /// The audit has searched the final chain for all transfers. Precedes [`Self::Balances`].
    Ledger {
        /// The last block that was searched. No acknowledged transfer was in a later one.
        height: u64,
        /// The transfers that were found, in order.
        executions: Vec<Execution>,
    },
    /// The audit has read a node's balances at the height of the ledger.
    Balances(NodeName, Vec<BalanceChange>),
    /// The audit could not read a node, or any node, for this reason.
    Unread(Option<NodeName>, String),
    /// A node has answered a read of its state for the first time.
    Served(NodeName),
    /// In the audit, a node has answered a read of its state with an error for `timeouts.settle`. Holds the last one.
    Unreadable(NodeName, String),
    /// The audit has found a write that has succeeded twice in the final chain.
    Repeated {
        /// The node whose blocks show that.
        node: NodeName,
        /// The write's hash.
        hash: String,
        /// The heights of the first and the second inclusion. They may be equal.
        heights: (u64, u64),
    },
}
