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
//! assert_eq!(scenario.plan.networks()[0].network.nodes.len(), 5);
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
//! # Control a network from a test
//!
//! [`up`] starts a network without steps, and [`RunHandle`] sends it any step. The judge runs throughout.
//!
//! ```no_run
//! # async fn test() -> Result<(), Box<dyn std::error::Error>> {
//! use trialnet::{BackendKind, RunOptions, Verdict};
//!
//! let scenario = trialnet::load("scenarios/quickstart.toml".as_ref(), BackendKind::Local, None)?;
//! // The test harness has its own `main`, so the helper processes come from the installed binary.
//! let options = RunOptions { exe: "trialnet".into(), ..RunOptions::new()? };
//! let run = trialnet::up(&scenario, options).await?;
//! run.step(r#"kill = { nodes = ["validator-0"] }"#).await?;
//! run.step(r#"expect.progress = { blocks = 3, within = "30s" }"#).await?;
//! let result = run.finish().await?;
//! assert_eq!(result.verdict, Verdict::Passed, "{}", result.summary);
//! # Ok(())
//! # }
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
pub use trialnet_control::{RunHandle, api as control};
pub use trialnet_engine::{Cancel, Keep};
pub use trialnet_kubernetes::provider::Flags as ClusterOptions;
pub use trialnet_model::codes::FindingCode;
pub use trialnet_model::record::Event;
pub use trialnet_model::verdict::{
    CheckReport, ExcuseReport, ExemptionReport, Finding, ObligationReport, ObligationState, Report, Verdict,
};
pub use trialnet_model::{BackendKind, GroupName, NodeName, Plan, ScenarioPlan, StepId};
pub use trialnet_report::layout::RunDirError;
pub use trialnet_run::detached::{UpError, up};
pub use trialnet_run::{RunOptions, RunOutcome, load, load_all, run};
pub use trialnet_scenario::{Diagnostics, LoadedScenario};

/// Defines a chain in Rust, for scenarios that a test binary runs.
///
/// Implement [`Chain`](chain::Chain), and install a [`Registry`](chain::Registry) with it first in `main`. This chain
/// starts `mychaind`, which serves CometBFT's RPC:
///
/// ```no_run
/// use std::sync::LazyLock;
///
/// use trialnet::chain::*;
///
/// struct MyChain;
///
/// static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo::from_definition_file(DEFINITION));
///
/// const DEFINITION: &str = r#"
/// format = 2
/// name = "mychain"
/// consensus = "bft"
/// adapter.default_version = "1.0.0"
///
/// [components.node]
/// program = "mychaind"
/// args = """
/// --home {{ node.home }} --p2p {{ node.ip }}:{{ node.ports.p2p }} --rpc {{ node.ip }}:{{ node.ports.rpc }}
/// {% for peer in peers %} --peer {{ peer.dial.p2p }} {% endfor %}
/// """
/// ports = { p2p = 26656, rpc = 26657 }
/// "#;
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
    pub use trialnet_chain::workload::{Bank, SignedTransfer, TransferBalances, Workload};
    pub use trialnet_chain::{
        Accounts, BalanceQueries, Balances, Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables,
        ConfigProblem, Configuration, Contracts, EmptyBlocks, GenesisReports, Governance, HOME, Ibc, Jailing,
        JobOutputs, MembershipMethod, Messages, NodeCost, P2P, PathError, PowerTransactions, ProposalContent,
        ProposalStatus, RPC, Route, SENDERS, StateSync, Transactions, TrustOptions, TxRequest, ValidatorKey,
        ValidatorVotes, chain_id,
    };
    pub use trialnet_chains::Registry;
    pub use trialnet_model::definition::query::Queries;
    pub use trialnet_model::definition::spec::{Addresses, JobOutput, NodeAddresses, NodeSpec};
    pub use trialnet_model::definition::{Component, Definition, Executable, Handshake, Job, Port};
    pub use trialnet_model::plan::binary::Download;
    pub use trialnet_model::plan::command::{CommandLine, Exec};
    pub use trialnet_model::plan::ibc::{ChannelEscrow, PacketState, Transfer};
    pub use trialnet_model::plan::membership::PowerChange;
    pub use trialnet_model::plan::upgrade::Proposal;
    pub use trialnet_model::quorum::ConsensusModel;
    pub use trialnet_model::record::release::ModuleSettings;
    pub use trialnet_model::record::{Header, RpcFailure};
    pub use trialnet_model::series::BuiltinSeries;
    pub use trialnet_model::{KeySecret, KeySeed, Load, Ms, Network, Node, Role, Version};
    pub use trialnet_rpc::{
        AppState, BatchFuture, BlockTxs, CometClient, Committed, Connection, EthClient, Leader, MAX_HEADERS,
        Misbehavior, NodeClient, Participants, Peers, RefusalKind, Rpc, RpcError, RpcFuture, Status, TxDetails,
        Validator, ValidatorSet,
    };
    pub use trialnet_template::PLACEHOLDER;
}
