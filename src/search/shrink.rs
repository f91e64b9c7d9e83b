//! The shrinker of `trialnet shrink` and `trialnet explore`.
//!
//! The module `minimize` chooses the smaller cases to try, and `trials` runs them. A case is a chaos schedule (`chaos`)
//! or a generated scenario (`candidate`).

mod candidate;
mod chaos;
pub(crate) mod minimize;
pub(crate) mod trials;

pub use self::chaos::{FailedRun, ShrinkOptions, ShrinkResult, shrink};
pub use self::trials::Budget;
