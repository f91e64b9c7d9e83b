//! Searches for scenarios that fail, and for smaller ones that still do.
//!
//! [`generate`] derives candidates from a base scenario, [`explore`] runs them and stores their results, and [`shrink`]
//! reduces a failing candidate or chaos schedule. No module knows a backend: the caller passes a [`ScenarioRunner`].

pub mod explore;
pub mod generate;
pub mod shrink;

mod candidate;
mod error;
#[cfg(test)]
mod tests;
mod trial;

pub use error::SearchError;
pub use trial::{Admission, ScenarioRunner, Trial, TrialOutcome};
