//! What has become of the transactions that trialnet tracks.

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName};

/// The result of a transaction in a final block, as one node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxResult {
    /// The transaction's hash, as the node that accepted it has spelled it.
    pub hash: String,
    /// The height of the block that includes the transaction.
    pub height: u64,
    /// The application's result code; 0 is success.
    pub code: u64,
}

/// A transaction that a node has accepted, and that is not known to be in a final block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncommittedTx {
    /// The transaction's hash.
    pub hash: String,
    /// The node that accepted the transaction.
    pub node: NodeName,
    /// When the node accepted it, in milliseconds since the start of the run.
    pub accepted: Ms,
    /// The quorum height at that time.
    pub height: u64,
    /// The last error, if no node has answered whether the transaction is committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
