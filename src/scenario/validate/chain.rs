//! The chain phase: finds a network's chain, and validates its definition.

mod consensus;
mod definition;
mod extends;
mod jobs;
mod operations;
pub(super) mod programs;
pub(crate) mod query;
pub(super) mod requests;
mod setup;

use std::rc::Rc;

use trialnet_chain::Chain;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::Definition;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Capability, FORMAT, Ms, Network, Version};

use self::consensus::{quorum_fraction, validate_consensus_model};
use self::definition::{validate_components, validate_definition};
use self::extends::{include_builtin, read_definition};
use super::component::{include_file, require_executable};
use super::format::report_other_format;
use super::needs::most_restricted_kind;
use super::network::versions::check_config;
use super::reporter::Reporter;
use crate::diag::{Span, did_you_mean};
use crate::extension;
use crate::raw::{self, At, OptionalKey as _};

/// The result of the chain phase.
pub(crate) struct CheckedChain {
    pub(super) adapter: &'static dyn Chain,
    /// A network without nodes that has the chain's definition and default settings.
    pub(crate) defaults: Network,
    /// The keys of the chain's definition. Its templates are checked when the nodes are known.
    pub(super) keys: Rc<raw::Definition>,
    /// The versions that the definition of an extension gives its nodes, by name.
    pub(super) versions: Vec<(String, Version)>,
    /// Whether the definition has no error.
    pub(super) is_valid: bool,
}

/// Finds the adapter of a network's `chain`, and validates its definition. Returns `None` if the
/// chain is unknown.
pub(crate) fn validate_chain(network: &raw::Network, out: &mut Reporter<'_>) -> Option<CheckedChain> {
    let chain = network.chain.as_ref()?;
    let known_errors = out.error_count();
    let (keys, base) = match &chain.value {
        raw::Chain::Name(name) => {
            let adapter = find_chain(name, &chain.at, out)?;
            let file = include_builtin(adapter, out)?;
            (Rc::new(read_definition(file, out)?.0), Some(adapter))
        }
        raw::Chain::File(path) => {
            let file = include_file(&chain.with(path.clone()), out)?;
            let (keys, base) = read_definition(file, out)?;
            (Rc::new(keys), base)
        }
        raw::Chain::Inline(keys) => {
            if let Some(at) = keys.extends.key_span() {
                let help = "move this table to a file, and write `chain = \"./FILE.toml\"`";
                let message = "only a definition in a file of its own can extend another";
                return out.reject(code::DEFINITION, at, message, "in a scenario", help);
            }
            (Rc::clone(keys), None)
        }
    };
    if let Some(format) = keys.format.as_ref().filter(|format| format.value != u64::from(FORMAT)) {
        report_other_format(format, out);
        return None;
    }
    if !keys.present.has_any(&["components", "extends"]) {
        let message = "missing key `components` in the chain definition";
        let help = "add `[components.NAME]` for each process of a node, or `extends`";
        out.report(code::MISSING_KEY, &chain.at, message, "`components` is missing", help);
    }
    let components = validate_components(keys.components.as_ref()?, out);
    let base = base.unwrap_or_else(|| out.options.chains.by_name(Definition::CHAIN));
    let mut defaults = definition_defaults(base, &keys, out);
    let runs_jobs = most_restricted_kind(network, out).has(Capability::GeneratedFiles);
    let mut definition = validate_definition(&keys, components, runs_jobs, out);
    let peer_ports = definition.ports().filter(|(_, port)| port.peer);
    defaults.peer_ports = peer_ports.map(|(name, _)| name.clone()).collect();
    let mut versions = Vec::new();
    if base.info().is_declarative {
        definition.version().clone_into(&mut defaults.version);
        defaults.definition = Some(definition);
    } else {
        versions = validate_adapter_definition(base, &keys, &mut definition, out);
        if let Some((name, _)) = versions.last() {
            defaults.version.clone_from(name);
        }
        // The Rust code supplies the client.
        definition.queries = Queries::default();
        defaults.adapter_definition = Some(Box::new(definition));
        defaults.is_extended = !matches!(chain.value, raw::Chain::Name(_));
    }
    Some(CheckedChain {
        adapter: base,
        defaults,
        keys,
        versions,
        is_valid: out.error_count() == known_errors,
    })
}

fn find_chain(name: &str, span: &Span, out: &mut Reporter<'_>) -> Option<&'static dyn Chain> {
    let names = raw::Chain::list_names(out.options.chains);
    let mut known: Vec<&str> = names.into_iter().map(|(name, _)| name).collect();
    if known.contains(&name) {
        return out.options.chains.get(name);
    }
    known.push("the path of a definition such as ./mychain.toml");
    let message = format!("invalid value \"{name}\" for `chain`");
    out.reject(
        code::UNKNOWN_VALUE,
        span,
        message,
        "unknown value",
        did_you_mean(name, known),
    )
}

/// Validates the definition of `base`, a chain that is written in Rust, or one that extends it. Moves the programs of
/// the built-in components out of `definition`, and returns them as versions.
fn validate_adapter_definition(
    base: &dyn Chain,
    keys: &raw::Definition,
    definition: &mut Definition,
    out: &mut Reporter<'_>,
) -> Vec<(String, Version)> {
    out.extend(extension::check_keys(keys, base, out.source));
    let mut versions = Vec::new();
    let tables = keys.components.iter().flat_map(|tables| &tables.value.0);
    for ((name, table), component) in tables.zip(&mut definition.components) {
        if !out.source.is_builtin_at(&name.at) {
            continue;
        }
        if let Some(image) = &table.executable.image {
            let subject = format!("component `{name}`");
            require_executable(code::DEFINITION, &component.executable, &subject, &image.at, out);
        }
        versions.extend(extension::take_version(component, table, base));
    }
    versions
}

/// Returns a network without nodes that has the settings of `chain` before its definition applies.
fn chain_defaults(chain: &dyn Chain) -> Network {
    let info = chain.info();
    let hints = info.exit_hints.iter();
    Network {
        chain: info.name.to_owned(),
        jails: chain.capabilities().jailing.is_some(),
        exit_hints: hints.map(|(text, hint)| ((*text).into(), (*hint).into())).collect(),
        block_time: Ms::secs(1),
        version: info.default_version.to_owned(),
        initial_height: Some(1),
        ..Network::default()
    }
}

/// Returns the default settings of `base`, with those that a definition replaces.
fn definition_defaults(base: &'static dyn Chain, keys: &raw::Definition, out: &mut Reporter<'_>) -> Network {
    let mut defaults = chain_defaults(base);
    if let Some(time) = validate_block_time(Some(base), keys.block_time.as_ref(), out) {
        defaults.block_time = time;
    }
    defaults.consensus = validate_consensus_model(keys, out);
    defaults.quorum = keys
        .quorum
        .as_ref()
        .and_then(|quorum| quorum_fraction(quorum, defaults.consensus, out));
    defaults.config = check_config(Some(base), keys.config.as_ref(), "", out);
    if keys.metrics.is_some()
        && let Some(key) = base.info().metrics_key
    {
        defaults.config.entry(key.to_owned()).or_insert(true.into());
    }
    if let Some(key) = keys.equal_votes.as_ref().filter(|key| !key.value)
        && defaults.consensus.has_equal_votes()
    {
        let message = "this consensus model has no weighted votes";
        let help = "remove `equal_votes`";
        out.report(code::DEFINITION, &key.at, message, "no effect", help);
    }
    defaults
}

/// Returns `block_time` if it is in range. Checks that it is a multiple of the chain's resolution, such as one second.
pub(super) fn validate_block_time(
    chain: Option<&dyn Chain>,
    block_time: Option<&At<Ms>>,
    out: &mut Reporter<'_>,
) -> Option<Ms> {
    let time = block_time?;
    out.duration_in_range(time, Ms(50), Ms::secs(60))?;
    let Some(chain) = chain else { return Some(time.value) };
    let step = chain.info().block_time_step;
    if time.0.is_multiple_of(step.0) {
        return Some(time.value);
    }
    let message = format!(
        "{} requires a block time that is a multiple of {step}, found {time}",
        chain.info().name
    );
    let help = format!("for example `block_time = \"{step}\"`");
    out.report(code::OUT_OF_RANGE, &time.at, message, "unsupported block time", help);
    Some(time.value)
}
