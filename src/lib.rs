//! Trialnet, a declarative test-network harness for blockchains.

pub use trialnet_cli::libtest_main;
