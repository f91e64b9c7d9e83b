//! The chains that trialnet can run. Each implements [`Chain`] to supply its definition, its RPC client and its
//! consensus model, independently of the backend that runs the nodes.
//!
//! The modules `cometbft`, `cosmos`, `declarative`, `devnode` and `ethereum` are the built-in chains, and `registry`
//! lists them. All other modules are generic: they take the chain as an argument, and import none of these.

mod accounts;
mod adapter;
mod capabilities;
pub mod clock;
pub mod cometbft;
mod config;
mod cosmos;
mod declarative;
pub mod definition;
mod definition_file;
pub mod devnode;
pub mod endpoint;
pub mod ethereum;
mod genesis;
pub mod history;
mod info;
mod keys;
mod layout;
pub mod membership;
pub mod observe;
mod overrides;
mod path;
pub mod prometheus;
mod registry;
mod render;
mod rlp;
mod rlpx;
pub mod rpc;
#[doc(hidden)]
pub mod sample;
pub mod saved_state;
pub mod service;
pub mod template;
mod topology;
mod tx;
pub mod workload;

pub use accounts::{describe_accounts, render_config_templates};
pub use adapter::{Chain, ChainVariables, JobOutputs};
pub use capabilities::{
    Accounts, BalanceQueries, Balances, ChainCapabilities, Configuration, Contracts, GenesisReports, Governance, Ibc,
    Jailing, MembershipMethod, Messages, PowerTransactions, ProposalStatus, Route, StateSync, Transactions,
    TrustOptions, ValidatorVotes,
};
pub use config::ConfigProblem;
pub use definition::{Rendered, next_jobs, render_network};
pub use definition_file::parse_definition;
pub use genesis::import_genesis_template;
pub use info::{ChainInfo, NodeCost};
pub use keys::{ExternalKeys, ValidatorKey};
pub use layout::{BEACON, NodeLayout, P2P, RPC};
pub use membership::{power_tx, validator_key};
pub use path::PathError;
pub use registry::{Registry, chain_by_name};
pub use render::{ChainError, HOME, chain_id};
pub use rpc::RpcFuture;
pub use trialnet_model::link::Handshakes;
pub use trialnet_model::query::{BuiltinClient, Queries};
pub use tx::{SENDERS, count_spare_senders, load_tx, parse_messages, sender, tx_bytes};

#[cfg(test)]
mod tests;
