//! Validates the settings of the whole run: timeouts, invariants, the observer and the expected outcome.

use std::path::PathBuf;

use trialnet_model::codes::scenario as code;
use trialnet_model::{Capability, Invariants, Ms, NodeName, Outcome, Timeouts};

use super::expectations::finality::{finality_timeout, validate_max_finality_stall};
use super::network::kubernetes::validate_observe;
use super::phase_results::{CheckedNetwork, CheckedSettings};
use super::reporter::Reporter;
use super::steps::generated::is_generated;
use super::steps::select::resolve_any_node;
use super::values::MAX_DURATION;
use crate::diag::nearest;
use crate::raw::{self, At, OptionalKey as _};

/// The default `timeouts.settle`, the time that nodes get to catch up, is at least this many block times.
const SETTLE_BLOCKS: u64 = 5;

/// The time that a node may take to load each MiB of a genesis file.
const LOAD_TIME_PER_MIB: Ms = Ms::secs(3);

/// The limit for the whole file. With the default start timeout of 2 minutes, this makes one hour.
const MAX_LOAD_TIME: Ms = Ms::secs(58 * 60);

/// The settings phase. Most defaults depend on the network.
pub(super) fn validate_settings(net: &CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) -> CheckedSettings {
    let known_errors = out.error_count();
    let timeouts = validate_timeouts(net, raw.timeouts.as_ref(), out);
    let invariants = validate_invariants(net, raw.invariants.as_ref(), out);
    let can_analyze = out.error_count() == known_errors;
    let run_limit = raw.timeouts.as_ref().and_then(|timeouts| timeouts.run.as_ref());
    let mut directory = PathBuf::from(".");
    directory.extend(raw.commands.as_ref().and_then(|commands| commands.directory.value()));
    CheckedSettings {
        timeouts,
        run_limit: run_limit.map(|limit| limit.at.clone()),
        invariants,
        observe: validate_observe(net, raw, out),
        outcome: validate_outcome(net, raw.outcome.as_ref(), out),
        directory,
        steady_rate: raw
            .load
            .as_ref()
            .filter(|load| load.checked.value() != Some(true) && !is_generated(load))
            .map(|load| match load.rate.as_deref() {
                Some(raw::Rate::Constant(rate)) => *rate,
                _ => f64::INFINITY,
            }),
        can_analyze,
    }
}

fn validate_timeouts(net: &CheckedNetwork, raw: Option<&At<raw::Timeouts>>, out: &mut Reporter<'_>) -> Timeouts {
    // Each node loads the genesis before it responds.
    let genesis = net.plan.network.overrides.genesis_source.as_ref();
    let size = genesis.map_or(0, |source| source.size);
    let loading = (LOAD_TIME_PER_MIB * (size >> 20)).min(MAX_LOAD_TIME);
    let definition = net.plan.network.stored_definition();
    let start = Ms::secs(120) + loading + definition.map_or(Ms(0), |chain| chain.genesis_delay);
    let run = Ms::secs(600) + loading;
    // After the last step every node has to see a few more blocks.
    let blocks = net.plan.network.block_time * SETTLE_BLOCKS;
    let settle = Ms::secs(30).max(blocks).max(finality_timeout(net).unwrap_or_default());
    let Some(raw) = raw else {
        return Timeouts {
            start,
            run,
            settle,
            stop: None,
        };
    };
    let second = Ms::secs(1);
    let hour = Ms::secs(3600);
    Timeouts {
        start: out.duration_in_range(&raw.start, second, hour).unwrap_or(start),
        run: out.duration_in_range(&raw.run, second, MAX_DURATION).unwrap_or(run),
        settle: out.duration_in_range(&raw.settle, second, hour).unwrap_or(settle),
        stop: out.duration_in_range(&raw.stop, second, hour),
    }
}

fn validate_invariants(net: &CheckedNetwork, raw: Option<&At<raw::Invariants>>, out: &mut Reporter<'_>) -> Invariants {
    let mut invariants = Invariants::default();
    if let Some(chain) = net.chain
        && net.nodes_known
    {
        let (max_stall, max_lag) = chain.default_invariants(&net.plan.network);
        invariants.max_stall = max_stall;
        invariants.max_lag = max_lag;
    }
    let no_keys = raw::Invariants::default();
    let raw = raw.map_or(&no_keys, |raw| &raw.value);
    let block_time = net.plan.network.block_time;
    if let Some(stall) = out.duration_in_range(&raw.max_stall, block_time.max(Ms(1)), Ms::secs(3600)) {
        invariants.max_stall = stall;
    }
    if let Some(lag) = out.number_in_range(&raw.max_lag, "max_lag", 1, 1_000_000) {
        invariants.max_lag = lag;
    }
    invariants.disabled = raw::values(raw.disabled.as_ref()).into_iter().collect();
    invariants.assertions = raw.assertions.value() == Some(true);
    if invariants.assertions
        && !net.plan.network_has(Capability::StartedByRun)
        && let Some(key) = raw.assertions.key_span()
    {
        let message = "trialnet does not start the processes of attached pods, so it cannot collect their assertions";
        out.report(
            code::UNSUPPORTED,
            key,
            message,
            "not supported with `attach`",
            "remove `assertions`",
        );
    }
    invariants.continue_on_failure = raw.r#continue.value() == Some(true);
    invariants.max_finality_stall = validate_max_finality_stall(net, raw.max_finality_stall.as_ref(), &invariants, out);
    invariants.disabled.extend(net.plan.network.uncheckable_invariants());
    invariants
}

fn validate_outcome(net: &CheckedNetwork, raw: Option<&At<raw::Outcome>>, out: &mut Reporter<'_>) -> Option<Outcome> {
    let raw = raw?;
    let allowed = raw.allowed_codes.iter().flat_map(|codes| codes.iter());
    let named = raw.code.iter().chain(allowed);
    for finding in named.filter(|finding| trialnet_model::codes::find(finding).is_none()) {
        let known: Vec<&str> = trialnet_model::codes::all().map(|(code, _)| *code).collect();
        let help = nearest(finding, &known).map_or_else(
            || "`trialnet explain` lists all codes".to_owned(),
            |near| format!("did you mean `{near}`?"),
        );
        let message = format!("unknown finding code \"{finding}\"");
        out.report(code::UNKNOWN_VALUE, &finding.at, message, "unknown code", help);
    }
    if let Some(node) = &raw.node
        && node.value != Outcome::ANY_NODE
        && net.plan.service(node).is_none()
    {
        resolve_any_node(net, node, out);
    }
    let only = raw.allowed_codes.is_some() || raw.only.value() == Some(true);
    raw.verdict.value().map(|verdict| Outcome {
        verdict,
        code: raw.code.value(),
        node: raw.node.value().map(NodeName::from),
        message_contains: raw.message_contains.value(),
        allowed_codes: only.then(|| raw::values(raw.allowed_codes.as_ref())),
    })
}
