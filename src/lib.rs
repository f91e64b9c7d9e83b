//! A declarative test-network harness for blockchains.
//!
//! A TOML scenario describes a network, the faults to inject and the expected behavior. Trialnet starts the network,
//! runs the steps, polls every node over RPC and returns a verdict. Most users run the `trialnet` binary. This library
//! runs scenarios under `cargo test` ([`libtest_main`]) or from another program ([`load`] and [`run`]).
//!
//! # Validate a scenario
//!
//! ```
//! use trialnet::BackendKind;
//!
//! let scenario = trialnet::load("scenarios/quickstart.toml".as_ref(), BackendKind::Local, Some(1))?;
//! assert_eq!(scenario.plan.network.nodes.len(), 5);
//! assert!(scenario.warnings.is_empty());
//! # Ok::<(), trialnet::Diagnostics>(())
//! ```
//!
//! # Run a scenario
//!
//! A run starts its helper processes from the running binary, so `main` must call [`run_subcommand`] first.
//!
//! ```no_run
//! use std::process::ExitCode;
//!
//! use trialnet::{BackendKind, RunOptions, Verdict};
//!
//! fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
//!     if let Some(code) = trialnet::run_subcommand() {
//!         return Ok(code);
//!     }
//!     let scenario = trialnet::load("scenarios/quickstart.toml".as_ref(), BackendKind::Local, None)?;
//!     let run = trialnet::run(scenario, RunOptions::new()?, |_run_dir, _event| {});
//!     let report = tokio::runtime::Runtime::new()?.block_on(run)?.report;
//!     for finding in &report.findings {
//!         eprintln!("{}: {}", finding.code, finding.observed);
//!     }
//!     Ok(ExitCode::from(u8::from(report.verdict != Verdict::Passed)))
//! }
//! ```
//!
//! # Run scenarios as tests
//!
//! Add a test target with `harness = false`. Each scenario file becomes one test.
//!
//! ```no_run
//! fn main() -> std::process::ExitCode {
//!     trialnet::libtest_main(&["scenarios"])
//! }
//! ```
//!
//! To test a chain that trialnet does not know, see [`chain`].
//!
//! The `trialnet-*` crates behind this one are internal and have no stable API.

pub use trialnet_cli::libtest_main;
pub use trialnet_cli::process::run_subcommand;
pub use trialnet_cli::run::{RunOptions, RunOutcome, load, load_all, run};
pub use trialnet_engine::{Cancel, Keep};
pub use trialnet_kubernetes::provider::Flags as ClusterOptions;
pub use trialnet_model::record::Event;
pub use trialnet_model::verdict::{Finding, Report, Verdict};
pub use trialnet_model::{BackendKind, Plan};
pub use trialnet_report::run_dir::RunDirError;
pub use trialnet_scenario::{Diagnostics, LoadedScenario};

/// Defines a chain in Rust, for scenarios that a test binary runs.
///
/// Implement [`Chain`](chain::Chain), and install a [`Registry`](chain::Registry) with it first in `main`. This chain
/// starts `mychaind`, which serves CometBFT's RPC:
///
/// ```no_run
/// use std::collections::BTreeMap;
///
/// use trialnet::Plan;
/// use trialnet::chain::*;
///
/// struct MyChain;
///
/// static INFO: ChainInfo = ChainInfo {
///     consensus: ConsensusModel::Bft,
///     ..ChainInfo::new("mychain", "My chain.", "1.0.0")
/// };
///
/// impl Chain for MyChain {
///     fn info(&self) -> &ChainInfo {
///         &INFO
///     }
///
///     fn version(&self, name: &str) -> Option<Version> {
///         let binary = Some(format!("mychaind-{name}"));
///         Some(Version { binary, ..Version::default() })
///     }
///
///     fn layout(&self, _network: &Network) -> NodeLayout {
///         NodeLayout::single("node", vec![Port::new(P2P, 26656), Port::new(RPC, 26657)])
///     }
///
///     fn render(
///         &self,
///         plan: &Plan,
///         addresses: &Addresses,
///         _outputs: &BTreeMap<String, JobOutput>,
///     ) -> Result<Rendered, ChainError> {
///         let mut rendered = Rendered::default();
///         for (index, node) in plan.network.nodes.iter().enumerate() {
///             let reserved = addresses_of(addresses, node)?;
///             let mut args = vec![
///                 format!("--home={}", home(node, reserved)?),
///                 format!("--p2p={}", listen_address(node, reserved, P2P)?),
///                 format!("--rpc={}", listen_address(node, reserved, RPC)?),
///             ];
///             let peers = dialed_peers(plan, addresses, index)?;
///             args.extend(peers.iter().map(|(_, address)| format!("--peer={address}")));
///             let program = resolve_program(self, plan, node, "mychaind", |_| Vec::new())?;
///             rendered.nodes.push(single_component_spec(node, "node", program, args, Vec::new()));
///         }
///         Ok(rendered)
///     }
///
///     fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
///         Box::new(CometClient::new(connection))
///     }
/// }
///
/// fn main() -> std::process::ExitCode {
///     Registry::builtin().register(&MyChain).install();
///     trialnet::libtest_main(&["scenarios"])
/// }
/// ```
pub mod chain {
    pub use trialnet_chain::rpc::{
        AppState, CometClient, Committed, Connection, EthClient, Leader, MAX_HEADERS, Misbehavior, NodeClient, Peers,
        Rpc, RpcError, Status, Validator, ValidatorSet,
    };
    pub use trialnet_chain::{
        Accounts, BalanceQueries, Balances, Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem,
        Configuration, Contracts, GenesisReports, Governance, HOME, Jailing, MembershipMethod, NodeLayout, P2P,
        PathError, PowerTransactions, ProposalStatus, Queries, RPC, Registry, Rendered, RpcFuture, SetupJobs,
        StateSync, Transactions, TrustOptions, ValidatorKey, ValidatorVotes, addresses_of, chain_id, dialed_peers,
        home, listen_address, resolve_program, single_component_spec,
    };
    pub use trialnet_model::membership::PowerChange;
    pub use trialnet_model::quorum::ConsensusModel;
    pub use trialnet_model::record::{Header, RpcFailure};
    pub use trialnet_model::spec::{
        Addresses, Component, File, Job, JobOutput, NodeAddresses, NodeSpec, Port, Program, WritePolicy,
    };
    pub use trialnet_model::upgrade::Proposal;
    pub use trialnet_model::{Load, Ms, Network, Node, Role, Version};
}
