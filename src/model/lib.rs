//! The validated data model of a scenario.
//!
//! The engine, the judge and the chain adapters see only the [`Plan`], never the scenario file. The plan is written to
//! `plan.json` in the run directory, so that a run can be judged again without that file.

pub mod bounds;
pub mod capability;
pub mod codes;
pub mod definition;
pub mod duration;
pub mod error;
pub mod fault;
pub mod histogram;
pub mod json;
pub mod kubernetes;
pub mod number;
pub mod plan;
pub mod quorum;
pub mod random;
pub mod record;
pub mod series;
pub mod stored;
pub mod sync;
pub mod verdict;

mod keyword;
mod name;
// The tests of this crate cannot use `trialnet_testutil::sample`, whose types belong to the build without tests.
#[cfg(test)]
#[expect(
    dead_code,
    unreachable_pub,
    reason = "the file is also a module of `trialnet-testutil`"
)]
#[path = "../../tests/testutil/sample.rs"]
mod sample;
#[cfg(test)]
extern crate self as trialnet_model;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

pub use bounds::Bounds;
pub use capability::{BackendKind, Capability};
pub use duration::Ms;
pub use fault::{
    Chaos, Disruption, Fault, FaultDuration, Fill, Impact, Impairment, KubeNodeAction, LinkSet, OnRestart, Outage,
    PacketAnomaly, ProcessAction, Removal, Repeat, ScheduledFault, Stress, Targets, VolumeCondition, format_rate,
    format_size,
};
pub use kubernetes::{
    AgentRequirements, Attach, AttachGroup, Isolation, Kubernetes, LinkFaults, MEMORY_STORAGE, NodePorts, ObjectPatch,
    ObserveFrom, PatchKind, Provider, PullPolicy, PullSecret, Resources, containers,
};
pub use name::{GroupName, NodeName, StepId};
pub use plan::expect::*;
pub use plan::keys::{KeySecret, KeySeed};
pub use plan::network::*;
pub use plan::networks::ScenarioPlan;
pub use plan::step::*;
pub use plan::stop::{STOP_GRACE, StopLimits};
pub use plan::{
    BLOCKED_DRAIN_TIME, DRAIN_TIMEOUT, FORMAT, LEADER_TIMEOUT, MAX_API_OUTAGE, OUTAGE_TIMEOUT, Outcome,
    PORT_FORWARD_TIMEOUT, Plan, REMOVAL_TIME, REPEAT_MARGIN, StepQuorum, Timeouts,
};
pub use stored::STORED_FORMAT;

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
