//! What a chain is. A chain implements [`Chain`] to supply its definition, its RPC client and its consensus model,
//! independently of the backend that runs the nodes. This crate knows no particular chain.
//!
//! Every chain is a definition, and one module renders them all. A chain in Rust computes only what a template cannot,
//! such as keys and the genesis. The plan stores the consensus model, so the judge needs no chain.

mod adapter;
pub mod config;
pub mod definition;
pub mod keys;
mod set;
pub mod tx;
pub mod variables;

pub use adapter::capabilities::{
    Accounts, BalanceQueries, Balances, ChainCapabilities, Configuration, Contracts, ConvertedAccounts, EmptyBlocks,
    GenesisReports, Governance, Ibc, InputGenerator, InputTarget, Jailing, MembershipMethod, Messages,
    PowerTransactions, ProposalStatus, ReadyMadeHome, Route, StateSync, Transactions, TrustOptions, ValidatorVotes,
};
pub use adapter::info::{ChainInfo, NodeCost};
pub use adapter::layout::{NodeLayout, P2P, RPC};
pub use adapter::{Chain, ChainVariables, JobOutputs, bft_invariants, client_factory};
pub use config::ConfigProblem;
pub use definition::accounts::{describe_accounts, render_config_templates};
pub use definition::genesis::import_genesis_template;
pub use definition::overrides::{GenesisProblem, check_genesis_changes};
pub use definition::path::PathError;
pub use definition::render::{ChainError, HOME, chain_id};
pub use definition::{Rendered, next_jobs, render_network};
pub use keys::{ExternalKeys, ValidatorKey};
pub use set::ChainSet;
pub use trialnet_model::fault::link::Handshakes;
pub use tx::membership::{power_tx, validator_key};
pub use tx::{SENDERS, count_spare_senders, load_tx, parse_messages, sender, tx_bytes};
