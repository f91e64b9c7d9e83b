//! The catalog of error and finding codes, with the explanations that `trialnet explain` shows.
//!
//! Each module defines its own codes; `catalog` collects them.

mod catalog;
pub mod findings;
mod infra;
mod run_directory;
pub mod scenario;

pub use catalog::{all, find};
pub use findings::{Dependency, FindingCode};
pub use infra::InfraCode;

/// A code, its one-line title, and an explanation with the remedy.
pub type Code = (&'static str, &'static str, &'static str);
