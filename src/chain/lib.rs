//! What a chain is. A chain implements [`Chain`] to supply its definition, its RPC client and its consensus model,
//! independently of the backend that runs the nodes. This crate knows no particular chain.
//!
//! Every chain is a definition, and one module renders them all. A chain in Rust computes only what a template cannot,
//! such as keys and the genesis. The plan stores the consensus model, so the judge needs no chain.

pub mod accounts;
mod adapter;
pub mod config;
pub mod definition;
mod error;
pub mod genesis;
pub mod keys;
pub mod network;
mod set;
pub mod topology;
pub mod tx;
pub mod variables;
pub mod workload;

pub use self::accounts::{describe_accounts, render_config_templates};
pub use self::adapter::capabilities::{
    Accounts, BalanceQueries, Balances, ChainCapabilities, Configuration, Contracts, ConvertedAccounts, EmptyBlocks,
    GenesisReports, Governance, Ibc, InputGenerator, InputTarget, Jailing, MembershipMethod, Messages,
    PowerTransactions, ProposalContent, ProposalStatus, ReadyMadeHome, Route, StateSync, Transactions, TrustOptions,
    TxRequest, ValidatorVotes,
};
pub use self::adapter::info::{ChainInfo, NodeCost};
pub use self::adapter::layout::{HOME, NodeLayout, P2P, RPC};
pub use self::adapter::{Chain, ChainVariables, JobOutputs, bft_invariants, client_factory};
pub use self::config::ConfigProblem;
pub use self::definition::overrides::{GenesisProblem, check_genesis_changes, operator_file};
pub use self::definition::{Rendered, next_jobs, render_network};
pub use self::error::ChainError;
pub use self::genesis::import_genesis_template;
pub use self::genesis::path::PathError;
pub use self::keys::{ExternalKeys, ValidatorKey};
pub use self::network::chain_id;
pub use self::set::{ChainList, ChainSet};
pub use self::tx::membership::{power_tx, validator_key};
pub use self::tx::{SENDERS, count_spare_senders, load_tx, parse_messages, sender, tx_bytes};
