//! The records of generated inputs, and what they have covered.

use serde::{Deserialize, Serialize};

use crate::StepId;
use crate::plan::inputs::GeneratedTx;

/// An event of the generated inputs to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InputEvent {
    /// The names of the message types or operations that a generated load tries on the node's current version.
    Kinds(Vec<String>),
    /// The node has accepted a generated transaction.
    Sent {
        /// The transaction's hash.
        hash: String,
        /// The transaction.
        tx: GeneratedTx,
    },
    /// A transaction or an operation has a result. Of the failed simulations, only new errors are recorded.
    Result {
        /// The name of the message type or operation.
        kind: String,
        /// Why it has failed; `None` if it has succeeded.
        error: Option<String>,
    },
    /// The load with this ID has submitted all of its recorded transactions, and none is pending.
    Replayed(StepId),
    /// The node has answered reads and simulations since the last such event.
    Reads {
        /// The number of responses.
        count: u64,
        /// The requests on which the reads concentrate.
        subjects: Vec<String>,
    },
    /// The node has these settings, as `KEY = VALUE`, in which it differs from the others.
    Settings(Vec<String>),
    /// The transactions of a block after which the nodes' states differ.
    DisputedBlock {
        /// The block's height.
        height: u64,
        /// The hashes of its transactions.
        txs: Vec<String>,
    },
}

/// What the generated inputs have covered on one version of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputCoverage {
    /// The name of the version.
    pub version: String,
    /// The number of generated transactions that the nodes have accepted. Excludes operations.
    pub transactions: u64,
    /// The results of each message type or operation, by name.
    pub kinds: std::collections::BTreeMap<String, InputResults>,
}

/// The results of one message type or operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputResults {
    /// How often it has succeeded; for a message, in a block.
    pub succeeded: u64,
    /// The last error, if there was one.
    pub last_error: Option<String>,
}

impl InputCoverage {
    /// Returns the number of message types and operations that have succeeded.
    #[must_use]
    pub fn count_succeeded(&self) -> usize {
        self.kinds.values().filter(|results| results.succeeded > 0).count()
    }
}
