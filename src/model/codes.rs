//! The catalog of error and finding codes. Their explanations are in `report/explanations.toml`.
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

/// A code and its one-line title.
pub type Code = (&'static str, &'static str);
