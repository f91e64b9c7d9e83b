//! The rules for the definition of a chain that is written in Rust, and for an extension: one that `extends` it.
//!
//! An extension changes how the nodes are set up and started. The Rust code still supplies the client, the keys, the
//! genesis and the capabilities.

use trialnet_chain::Chain;
use trialnet_model::Version;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Component;

use crate::diag::Problem;
use crate::raw;
use crate::source::Source;

/// The keys of a definition that describe what the Rust code implements.
const IMPLEMENTED_KEYS: [&str; 7] = [
    "client",
    "queries",
    "equal_votes",
    "on_demand",
    "may_lose_blocks",
    "validator_id",
    "genesis_delay",
];
/// The keys on which the Rust code relies, so that only the chain's own file can set them.
const FIXED_KEYS: [&str; 2] = ["consensus", "genesis"];

/// Returns a problem for each key that the Rust code of `base` would ignore.
pub(crate) fn check_keys(keys: &raw::Definition, base: &dyn Chain, source: &Source) -> Vec<Problem> {
    let name = base.info().name;
    let mut problems = Vec::new();
    for (key, at) in keys.present.among(&[&IMPLEMENTED_KEYS[..], &FIXED_KEYS].concat()) {
        let (message, help) = if !source.is_builtin_at(at) {
            (
                format!("a definition that extends `{name}` cannot set `{key}`"),
                "remove this key, or write a whole definition without `extends`",
            )
        } else if FIXED_KEYS.contains(&key) {
            continue;
        } else {
            (
                format!("`{name}` is written in Rust, so its definition cannot set `{key}`"),
                "remove this key, or set `adapter.is_declarative`",
            )
        };
        let problem = Problem::new(code::DEFINITION, at, message).label("built into this chain");
        problems.push(problem.help(help));
    }
    problems
}

/// Makes an inherited `component` run the version of its node, as it does in `base`, so that a scenario's versions and
/// upgrades apply to it. If its `keys` name a binary, an image or a version, returns that as a named version.
pub(crate) fn take_version(
    component: &mut Component,
    keys: &raw::Component,
    base: &dyn Chain,
) -> Option<(String, Version)> {
    let name = std::mem::take(&mut component.version);
    if keys.version.is_none() && !component.executable.is_set() {
        return None;
    }
    let mut version = base.version(&name).unwrap_or_default();
    if component.executable.is_set() {
        version.binary = component.executable.binary.take();
        version.download = component.executable.download.take();
        version.image = component.executable.image.take();
    }
    Some((name, version))
}

#[cfg(test)]
mod tests;
