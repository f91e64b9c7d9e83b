//! Trialnet: a declarative test-network harness for blockchains.
//!
//! A TOML scenario starts a network of real nodes, injects faults, observes every node over RPC, and reports with
//! evidence whether the chain kept its height, liveness and safety. To run your own scenarios under `cargo test`, see
//! [`libtest_main`]; to start a run from code, see [`run`].

pub use trialnet_cli::libtest_main;
