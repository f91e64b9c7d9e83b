//! Validates generated loads, and the `run` steps that name an operation.

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::inputs::{GeneratedTx, Generation, OperationKind};

use super::context::StepContext;
use crate::diag::{Span, did_you_mean};
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::needs::require_of_network;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The transactions per second of a generated load without `rate`.
pub(super) const DEFAULT_GENERATED_RATE: f64 = 10.0;

/// Returns whether the keys of a load ask for generated transactions.
pub(crate) fn is_generated(load: &raw::SteadyLoad) -> bool {
    load.generate.value() == Some(true) || load.replay.is_some()
}

/// Returns whether trialnet can generate inputs of this `kind` for the network's chain.
pub(crate) fn can_generate(net: &CheckedNetwork, kind: OperationKind) -> bool {
    if net.chain.is_none_or(|chain| chain.capabilities().inputs.is_some()) {
        return true;
    }
    let definition = net.plan.network.stored_definition();
    definition.is_some_and(|definition| definition.operations_of(kind).next().is_some())
}

/// Validates the keys of a load for which [`is_generated`] holds. `key` is the span of the load's key.
pub(super) fn validate_generation(
    ctx: &StepContext<'_>,
    load: &raw::SteadyLoad,
    key: &Span,
    out: &mut Reporter<'_>,
) -> Option<Generation> {
    require_of_network(ctx.net, need::INPUTS, "a generated load", key, out)?;
    let checked = load.checked.as_ref().filter(|checked| checked.value);
    let ramp = load
        .rate
        .as_ref()
        .filter(|rate| matches!(rate.value, raw::Rate::Ramp(_)));
    if let Some(span) = load
        .size
        .key_span()
        .or(checked.map(|key| &key.key))
        .or(ramp.map(|rate| &rate.at))
    {
        let message = "a generated load chooses its own transactions, at a constant rate";
        let help = "remove this key, or add a second load as a step with `background = true`";
        return out.reject(code::NO_EFFECT, span, message, "no effect", help);
    }
    if !can_generate(ctx.net, OperationKind::Transaction) {
        let help = "add `[operations.NAME]` with `kind = \"transaction\"` to the chain's definition";
        return out.reject_on_chain(key, "trialnet cannot generate transactions for this chain", help);
    }
    let Some(replay) = &load.replay else {
        return Some(Generation::Random);
    };
    if ctx.net.chain?.capabilities().inputs.is_none() {
        let chains = out.chains_with(|chain| chain.capabilities().inputs.is_some());
        let message = format!("only the messages of a {} chain can be replayed", chains.first_title());
        return out.reject_on_chain(&replay.key, message, "use `generate = true` with the same seed");
    }
    let mut txs = Vec::new();
    for tx in replay.iter() {
        match serde_json::from_value::<GeneratedTx>(tx.value.clone()) {
            Ok(tx) => txs.push(tx),
            Err(error) => {
                let help = "copy the `tx` of a `sent` record in `records.jsonl`";
                return out.reject(code::TX, &tx.at, error.to_string(), "not a generated transaction", help);
            }
        }
    }
    Some(Generation::Replay(txs))
}

/// Returns the kind of the definition's operation with this `name`.
pub(super) fn find_operation(net: &CheckedNetwork, name: &At<String>, out: &mut Reporter<'_>) -> Option<OperationKind> {
    require_of_network(net, need::INPUTS, "an operation", &name.key, out)?;
    let operations = &net.plan.network.stored_definition()?.operations;
    if let Some(operation) = operations.get(name.as_str()) {
        return Some(operation.kind);
    }
    let help = if operations.is_empty() {
        "add `[operations.NAME]` to the chain's definition".to_owned()
    } else {
        did_you_mean(name, operations.keys().map(String::as_str))
    };
    let message = format!("the chain has no operation `{name}`");
    out.reject(code::UNKNOWN_VALUE, &name.at, message, "unknown operation", help)
}
