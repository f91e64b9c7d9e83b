//! The `load` step, and the top-level `[load]`.

use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::plan::inputs::OperationKind;
use trialnet_model::series::round_to_digits;
use trialnet_model::{Action, Load, Ms, Step};

use super::context::StepContext;
use super::generated::{DEFAULT_GENERATED_RATE, is_generated, validate_generation};
use super::select::select_recipients;
use super::timeline::Timeline;
use super::tx::{check_call_input, require_transactions, validate_contract_call};
use crate::diag::{Problem, Span};
use crate::raw::{At, OptionalKey as _, Rate, SteadyLoad, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The most stages of a ramp.
const MAX_STAGES: u32 = 100;
/// The shortest stage of a ramp, in block times.
const MIN_STAGE_BLOCKS: u64 = 10;

tables! {
    /// Sends transactions at a fixed rate, or at one that rises until the chain no longer keeps up.
    LoadTable "`load`" = "rate" {
        /// How long to send transactions; for a ramp, at each rate.
        r#for: Ms = required,
        /// Makes each transaction call an Ethereum contract: the ID of the `tx` step that deployed it.
        call: String,
        /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
        input: String,
        ..common: SteadyLoad,
    }
}

register_step! {
    /// Sends transactions at a fixed rate.
    "load": LoadTable => validate_load,
    StepTraits {
        has_default_id: true,
        can_run_in_background: true,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
load = { rate = 100, for = "10s" }
"#),
        ("rate", r#"
[[steps]]
load = { rate = { from = 20, to = 200, step = 20 }, for = "10s" }
"#),
    ],
}

fn validate_load(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<LoadTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    require_load(ctx.net, &raw.common, &ctx.key, out)?;
    let duration = out.positive_duration(&raw.r#for);
    let rates = validate_rates(&raw.common, &ctx.key, out);
    let stages = rates.as_ref().map_or(1, Vec::len) as u64;
    ctx.advance_time(timeline, duration.unwrap_or_default() * stages);
    if stages > 1 {
        check_ramp(ctx, raw, out)?;
    }
    check_call_input(raw.input.as_ref(), &raw.present, out)?;
    let call = match (&raw.call, &raw.common.size) {
        (Some(call), Some(size)) => {
            let message = "`size` cannot be combined with `call`: the size of a call is that of its `input`";
            let problem = out.report(code::TX, &size.key, message, "no effect", "remove `size`");
            problem.add_related(&call.key, "call set here");
            return None;
        }
        (Some(call), None) if is_generated(&raw.common) => {
            let message = "a generated load chooses its own transactions";
            return out.reject(code::NO_EFFECT, &call.key, message, "no effect", "remove `call`");
        }
        (Some(call), None) if raw.common.checked.value() == Some(true) => {
            let message = "a checked load sends transfers, because the effect of a call is unknown";
            return out.reject(
                code::TX,
                &call.key,
                message,
                "cannot be checked",
                "remove `call` or `checked`",
            );
        }
        (Some(call), None) => Some(validate_contract_call(ctx, call, raw.input.as_ref(), out)?),
        (None, _) => None,
    };
    let load = validate_common_load(ctx, timeline, &raw.common, rates, &ctx.key, out)?;
    Some(Action::Load(Load {
        id: ctx.id.clone(),
        duration: Some(duration? * stages),
        size: call.as_ref().map_or(load.size, |call| call.input.len() / 2),
        call,
        ..load
    }))
}

/// Validates the top-level `[load]`, against the network's initial state.
pub(super) fn validate_steady_load(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &At<SteadyLoad>,
    out: &mut Reporter<'_>,
) -> Option<Load> {
    require_load(ctx.net, raw, &raw.key, out)?;
    if let Some(rate) = raw.rate.as_ref().filter(|rate| matches!(rate.value, Rate::Ramp(_))) {
        let help = "use a step: `load = { rate = { from = 10, to = 100 }, for = \"10s\" }`";
        let message = "`[load]` lasts as long as the steps, so it cannot be a ramp";
        return out.reject(code::TX, &rate.at, message, "has no stages", help);
    }
    validate_common_load(ctx, timeline, raw, validate_rates(raw, &raw.key, out), &raw.key, out)
}

/// Returns the rate of each stage of a load. Only a ramp has more than one.
fn validate_rates(load: &SteadyLoad, key: &Span, out: &mut Reporter<'_>) -> Option<Vec<f64>> {
    let rate = load.rate.as_ref();
    if !load.present.has("rate") {
        if is_generated(load) {
            return Some(vec![DEFAULT_GENERATED_RATE]);
        }
        // The key may be misspelled.
        if out.has_parse_error_in(&(key.start..usize::MAX)) {
            return None;
        }
        let help = "add `rate`, the transactions per second, or `generate = true`";
        return out.reject(
            code::MISSING_KEY,
            key,
            "missing key `rate` in `load`",
            "`rate` is missing",
            help,
        );
    }
    let rate = rate?;
    let ramp = match &rate.value {
        Rate::Constant(constant) => return Some(vec![check_rate("rate", &rate.with(*constant), out)?]),
        Rate::Ramp(ramp) => ramp,
    };
    let from = check_rate("from", ramp.from.as_ref()?, out)?;
    let to = check_rate("to", ramp.to.as_ref()?, out)?;
    let step = match &ramp.step {
        Some(step) => check_rate("step", step, out)?,
        None => from,
    };
    let rising = (0..=MAX_STAGES).map(|stage| round_to_digits(from + step * f64::from(stage), 10));
    let rates: Vec<f64> = rising.take_while(|rate| *rate < to).chain([to]).collect();
    if !(2..=MAX_STAGES as usize).contains(&rates.len()) {
        let message = format!("a ramp must have from 2 to {MAX_STAGES} stages");
        let help = "make `to` greater than `from`, and choose a `step` that fits between them";
        return out.reject(code::OUT_OF_RANGE, &rate.at, message, "out of range", help);
    }
    Some(rates)
}

fn check_rate(name: &str, rate: &At<f64>, out: &mut Reporter<'_>) -> Option<f64> {
    if rate.value > 0.0 && rate.value <= 1_000_000.0 {
        return Some(rate.value);
    }
    let message = format!("`{name}` must be greater than 0 and at most 1000000 transactions per second, found {rate}");
    out.push(Problem::new(code::OUT_OF_RANGE, &rate.at, message).label("out of range"));
    None
}

/// Checks that the committed rate of each stage of a ramp can be measured.
fn check_ramp(ctx: &StepContext<'_>, raw: &LoadTable, out: &mut Reporter<'_>) -> Option<()> {
    require_block_txs(ctx, &raw.common.rate.as_ref()?.at, out)?;
    if let Some(checked) = raw.common.checked.as_ref().filter(|checked| checked.value) {
        let message = "the clients of a checked load wait for each response, so it cannot be a ramp";
        return out.reject(code::TX, &checked.key, message, "measures no rate", "remove `checked`");
    }
    let (duration, least) = (raw.r#for.as_ref()?, ctx.plan.network.block_time * MIN_STAGE_BLOCKS);
    if duration.value < least {
        let message = format!("{duration} is too short to measure a stage of a ramp");
        let label = format!("less than {MIN_STAGE_BLOCKS} block times");
        return out.reject(
            code::BOUNDS,
            &duration.at,
            message,
            &label,
            format!("set `for` to at least {least}"),
        );
    }
    Some(())
}

/// Rejects the key at `span` unless trialnet can count the transactions in each block.
pub(super) fn require_block_txs(ctx: &StepContext<'_>, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if ctx.plan.network.queries().is_none_or(Queries::can_list_txs) {
        return Some(());
    }
    let message = "the chain definition does not say how to list a block's transactions";
    out.reject(
        code::UNSUPPORTED,
        span,
        message,
        "needs that list",
        "add `txs` to `block` in `[queries]`",
    )
}

/// Validates the keys that `[load]` and `load` steps share. The returned load has no duration; a step sets its own.
fn validate_common_load(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    raw: &SteadyLoad,
    rates: Option<Vec<f64>>,
    key: &Span,
    out: &mut Reporter<'_>,
) -> Option<Load> {
    let size = out.number_or(&raw.size, "size", 32..=65_536, 64);
    let nodes = select_recipients(ctx, timeline, raw.nodes.as_ref(), key, out)?;
    let checked = raw.checked.as_ref().filter(|checked| checked.value);
    if let Some(checked) = checked
        && ctx.net.chain?.workload(&ctx.plan.network).is_none()
    {
        let help =
            "remove `checked`; a chain definition needs the query `read_key`, and either `tx` or `send_tx.commits`";
        return out.reject_on_chain(
            &checked.key,
            "trialnet can read neither keys nor balances from this chain",
            help,
        );
    }
    let service = match &raw.service {
        Some(service) => {
            // The clients of a checked or a generated load must know which node has answered.
            let generated = if is_generated(raw) {
                raw.generate.key_span().or(raw.replay.key_span())
            } else {
                None
            };
            let conflicts = [raw.nodes.key_span(), checked.map(|checked| &checked.key), generated];
            Some(super::kube_service::validate_kube_service(
                ctx.net, service, &conflicts, out,
            )?)
        }
        None => None,
    };
    let generation = if is_generated(raw) {
        Some(validate_generation(ctx, raw, key, out)?)
    } else {
        None
    };
    Some(Load {
        service,
        checked: checked.is_some(),
        generation,
        id: Load::WHOLE_RUN_ID.into(),
        rate: *rates.as_ref()?.last()?,
        ramp: rates.filter(|rates| rates.len() > 1).unwrap_or_default(),
        duration: None,
        size: usize::try_from(size?).ok()?,
        call: None,
        nodes: ctx.net.names(&nodes),
    })
}

/// Returns the top-level `[load]` as a background step. It is the last step, so that the others keep the numbers that
/// they have in the file.
pub(super) fn plan_steady_load(
    ctx: &StepContext<'_>,
    at: &At<SteadyLoad>,
    load: Load,
    out: &mut Reporter<'_>,
) -> Option<Step> {
    if let Some(step) = ctx.api_outage_step() {
        let message = format!("`[load]` needs the API server to reach the nodes, but step {step} causes an API outage");
        let help = "use `load` steps that finish before the outage";
        return out.reject(code::API_OUTAGE, &at.key, message, "needs the API server", help);
    }
    Some(Step {
        index: ctx.plan.steps.len(),
        id: Some(load.id.clone()),
        name: None,
        when: None,
        during: None,
        change: None,
        continue_on_failure: false,
        background: true,
        allow: Vec::new(),
        fails_with: None,
        line: out.line(&at.key),
        action: Action::Load(load),
    })
}

/// Like [`require_transactions`], except that the operations of a definition are sent as they are written.
fn require_load(net: &CheckedNetwork, load: &SteadyLoad, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let definition = net.plan.network.definition.as_ref();
    if is_generated(load)
        && definition.is_some_and(|own| own.operations_of(OperationKind::Transaction).next().is_some())
    {
        return Some(());
    }
    require_transactions(net, span, out)
}
