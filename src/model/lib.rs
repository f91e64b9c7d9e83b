//! The validated data model of a scenario.
//!
//! The engine, the judge and the chain adapters see only the [`Plan`], never the scenario file. The plan is written to
//! `plan.json` in the run directory, so that a run can be judged again without that file.

pub mod archive;
pub mod assertions;
pub mod binary;
pub mod capability;
pub mod clock;
pub mod codes;
pub mod command;
pub mod confined;
pub mod crash;
pub mod data;
pub mod definition;
pub mod disk;
pub mod dns;
pub mod duration;
pub mod effects;
pub mod env;
pub mod error;
pub mod evidence;
pub mod exhaustion;
pub mod explore;
pub mod ibc;
pub mod labels;
pub mod link;
pub mod load;
pub mod membership;
pub mod misbehave;
pub mod networks;
pub mod number;
pub mod objects;
pub mod oom;
pub mod overrides;
pub mod placement;
pub mod process;
pub mod progress;
pub mod query;
pub mod quorum;
pub mod reading;
pub mod record;
#[doc(hidden)]
pub mod sample;
pub mod secrets;
pub mod sent;
pub mod service;
pub mod spec;
pub mod sync;
pub mod timeline;
pub mod topology;
pub mod traffic;
pub mod trigger;
pub mod upgrade;
pub mod verdict;
pub mod volume;
pub mod workload;

mod expect;
mod fault;
mod keys;
mod keyword;
mod kubernetes;
mod network;
mod plan;
mod step;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

pub use duration::Ms;
pub use expect::*;
pub use fault::*;
pub use keys::{KeySecret, KeySeed};
pub use kubernetes::*;
pub use network::*;
pub use networks::ScenarioPlan;
pub use plan::*;
pub use step::*;

/// Formats a number with its noun, pluralized as needed: `1 step`, `0 steps`.
#[must_use]
pub fn count(number: impl std::fmt::Display, noun: &str) -> String {
    match number.to_string().as_str() {
        "1" => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}

/// Joins words as `a, b, c`, truncated after `limit` items.
#[must_use]
pub fn list<T: AsRef<str>>(items: &[T], limit: usize) -> String {
    let shown: Vec<&str> = items.iter().take(limit).map(AsRef::as_ref).collect();
    match items.len().saturating_sub(limit) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Shortens a value for a message to at most 200 characters. A shortened value ends with a digest of the whole, so that
/// different values do not look equal.
#[must_use]
pub fn abbreviate(value: &str) -> String {
    match value.chars().nth(200) {
        None => value.to_owned(),
        Some(_) => format!("{value:.140}… (digest {:016x})", hash64(value)),
    }
}

/// Hashes a value for comparisons within one run. The hash is not cryptographic, and may differ between builds.
#[must_use]
pub fn hash64(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Returns whether serde may omit a field, because it has its default value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
