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
