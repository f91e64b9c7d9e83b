//! Describes a built-in client, so that the in-cluster observer can create it without knowing the chain.

use serde::{Deserialize, Serialize};
use trialnet_model::definition::query::Queries;

/// A built-in client with its settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// CometBFT's RPC.
    Comet(CometOptions),
    /// Ethereum's JSON-RPC.
    Ethereum {
        /// Whether the sealer of each block is its proposer.
        is_clique: bool,
    },
    /// The queries of a chain definition.
    Queries(Box<Queries>),
}

/// How the nodes of a chain differ from CometBFT in their use of its RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CometOptions {
    /// Whether a node's version is that of its application instead of CometBFT's.
    pub reports_app_version: bool,
    /// Whether a commit lists every validator that has signed, and not only a quorum.
    pub shows_signers: bool,
}
