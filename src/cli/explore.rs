//! Runs the candidates that [`trialnet_scenario::explore`] generates, groups their failures, and shrinks each group.
//!
//! Candidates are independent, and every result is a line of an append-only file. Resuming an exploration and merging
//! the results of several pods are therefore the same operation.

pub(crate) mod inputs;
pub(crate) mod pods;
pub(crate) mod runner;
pub(crate) mod search;
mod signature;
pub(crate) mod store;
