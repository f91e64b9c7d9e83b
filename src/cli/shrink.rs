//! The shrinker of `trialnet shrink` and `trialnet explore`.
//!
//! [`minimize`] chooses the smaller cases to try, and [`trials`] runs them. A case is a chaos schedule ([`chaos`]) or a
//! generated scenario ([`candidate`]).

mod candidate;
pub(crate) mod chaos;
pub(crate) mod minimize;
pub(crate) mod trials;
