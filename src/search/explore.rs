//! Runs the candidates of a [`Generator`](crate::generate::Generator), groups their failures, and shrinks each group.
//!
//! Candidates are independent, and every result is a line of an append-only file. Resuming an exploration and merging
//! the results of several pods are therefore the same operation.

mod inputs;
mod runner;
mod search;
mod signature;
mod store;

pub use self::inputs::{hash_inputs, list_programs};
pub use self::runner::CandidateRunner;
pub use self::search::{Limits, Search};
pub use self::store::Store;
