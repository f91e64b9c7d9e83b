//! The built-in chains. Only the registry uses these modules; all other code takes a chain as an argument.

pub mod cometbft;
pub(crate) mod cosmos;
pub(crate) mod declarative;
pub mod devnode;
pub mod ethereum;
