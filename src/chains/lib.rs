//! The built-in chains, and the [`Registry`] that lists them.
//!
//! Each chain has a directory with its `definition.toml` and, if `trialnet init` offers the chain, its `starter.toml`.
//! Only the crates at the top of the workspace use this one; all others take a chain as an argument.

mod cometbft;
mod cosmos;
mod declarative;
mod devnode;
mod ethereum;
mod ethereum_clique;
mod ethereum_pos;
mod kvstore;
mod registry;
#[cfg(test)]
mod tests;

pub use registry::{BUILTIN, Registry, chain_by_name, unconfined_components};
