//! Validates transactions: `tx` steps, load, and Ethereum contract deployments and calls.

use trialnet_chain::accounts::GENESIS_ALLOC;
use trialnet_chain::network::NETWORK_ID;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::plan::inputs::OperationKind;
use trialnet_model::series::round_to_digits;
use trialnet_model::{Action, Call, Condition, Load, Messages, Step, Tx, TxBody};
use trialnet_template::{PLACEHOLDER, Templates};

use super::context::StepContext;
use super::generated::{DEFAULT_GENERATED_RATE, is_generated, validate_generation};
use super::membership::jail::require_not_jailed;
use super::messages::{require_key, validate_messages};
use super::references::{RefKind, resolve_ref};
use super::select::{require_running, resolve_node, select_recipients};
use super::timeline::Timeline;
use crate::diag::{Problem, Span, nearest};
use crate::raw::OptionalKey as _;
use crate::raw::{self, At, PresentKeys};
use crate::validate::needs::{forbid_defined, reject_missing_query, require_of_network};
use crate::validate::network::overrides::accounts::{check_amount, find_address_error, has_balances};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;
use crate::validate::values::MAX_POWER;

/// Maximum size of Ethereum init code (EIP-3860), in bytes.
const MAX_CODE_BYTES: usize = 49_152;
/// The most stages of a ramp.
const MAX_STAGES: u32 = 100;
/// The shortest stage of a ramp, in block times.
const MIN_STAGE_BLOCKS: u64 = 10;

pub(super) fn validate_load(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::Load>,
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
    raw: &At<raw::SteadyLoad>,
    out: &mut Reporter<'_>,
) -> Option<Load> {
    require_load(ctx.net, raw, &raw.key, out)?;
    if let Some(rate) = raw
        .rate
        .as_ref()
        .filter(|rate| matches!(rate.value, raw::Rate::Ramp(_)))
    {
        let help = "use a step: `load = { rate = { from = 10, to = 100 }, for = \"10s\" }`";
        let message = "`[load]` lasts as long as the steps, so it cannot be a ramp";
        return out.reject(code::TX, &rate.at, message, "has no stages", help);
    }
    validate_common_load(ctx, timeline, raw, validate_rates(raw, &raw.key, out), &raw.key, out)
}

/// Returns the rate of each stage of a load. Only a ramp has more than one.
fn validate_rates(load: &raw::SteadyLoad, key: &Span, out: &mut Reporter<'_>) -> Option<Vec<f64>> {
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
    let mut check = |name: &str, rate: &At<f64>| {
        if rate.value > 0.0 && rate.value <= 1_000_000.0 {
            return Some(rate.value);
        }
        let message =
            format!("`{name}` must be greater than 0 and at most 1000000 transactions per second, found {rate}");
        out.push(Problem::new(code::OUT_OF_RANGE, &rate.at, message).label("out of range"));
        None
    };
    let rate = rate?;
    let ramp = match &rate.value {
        raw::Rate::Constant(constant) => return Some(vec![check("rate", &rate.with(*constant))?]),
        raw::Rate::Ramp(ramp) => ramp,
    };
    let (from, to) = (check("from", ramp.from.as_ref()?)?, check("to", ramp.to.as_ref()?)?);
    let step = ramp.step.as_ref().map_or(Some(from), |step| check("step", step))?;
    let rising = (0..=MAX_STAGES).map(|stage| round_to_digits(from + step * f64::from(stage), 10));
    let rates: Vec<f64> = rising.take_while(|rate| *rate < to).chain([to]).collect();
    if !(2..=MAX_STAGES as usize).contains(&rates.len()) {
        let message = format!("a ramp must have from 2 to {MAX_STAGES} stages");
        let help = "make `to` greater than `from`, and choose a `step` that fits between them";
        return out.reject(code::OUT_OF_RANGE, &rate.at, message, "out of range", help);
    }
    Some(rates)
}

/// Checks that the committed rate of each stage of a ramp can be measured.
fn check_ramp(ctx: &StepContext<'_>, raw: &raw::Load, out: &mut Reporter<'_>) -> Option<()> {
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
    raw: &raw::SteadyLoad,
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
            let generated = raw
                .generate
                .key_span()
                .or(raw.replay.key_span())
                .filter(|_| is_generated(raw));
            let conflicts = [raw.nodes.key_span(), checked.map(|checked| &checked.key), generated];
            Some(super::kube_service::validate_kube_service(
                ctx.net, service, &conflicts, out,
            )?)
        }
        None => None,
    };
    Some(Load {
        service,
        checked: checked.is_some(),
        generation: match is_generated(raw) {
            true => Some(validate_generation(ctx, raw, key, out)?),
            false => None,
        },
        id: Load::WHOLE_RUN_ID.to_owned(),
        rate: *rates.as_ref()?.last()?,
        ramp: rates.filter(|rates| rates.len() > 1).unwrap_or_default(),
        duration: None,
        size: usize::try_from(size?).ok()?,
        call: None,
        nodes: ctx.net.names(&nodes),
    })
}

pub(super) fn validate_tx(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    tx: &At<raw::Tx>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    require_transactions(ctx.net, &ctx.key, out)?;
    let input = tx.input.as_ref();
    check_call_input(input, &tx.present, out)?;
    let body = match tx
        .present
        .among(&["value", "amount", "power", "code", "call", "message", "transfer"])
        .as_slice()
    {
        [("value", _)] => tx
            .value
            .value
            .as_ref()
            .and_then(|value| validate_tx_value(ctx.net, value, out)),
        [("amount", _)] => validate_payment(ctx, tx, out),
        [("power", _)] => tx
            .power
            .as_ref()
            .and_then(|power| validate_tx_power(ctx.net, timeline, power, out)),
        [("code", _)] => tx.code.as_ref().and_then(|code| validate_tx_code(ctx.net, code, out)),
        [("message", _)] => tx
            .message
            .as_ref()
            .and_then(|message| validate_tx_messages(ctx, message, tx.from.as_ref(), out)),
        [("transfer", _)] => tx
            .transfer
            .as_ref()
            .and_then(|transfer| super::expect::ibc::validate_transfer(ctx, transfer, out)),
        [_] => (tx.call.as_ref()).and_then(|call| validate_contract_call(ctx, call, input, out).map(TxBody::Call)),
        // An unknown key has been reported, and may be meant as the body.
        [] if ctx.has_parse_error => return None,
        several => {
            let message = match several {
                [] => "`tx` requires one of `value`, `amount`, `power`, `message`, `transfer`, `code` or `call`",
                _ => "`value`, `amount`, `power`, `message`, `transfer`, `code` and `call` are mutually exclusive",
            };
            let help = "write `tx = { value = \"key=value\" }` or `tx = { power = { validator = \"validator-0\", \
                        to = 20 } }`";
            out.reject(code::TX, &ctx.key, message, "in this `tx`", help)
        }
    };
    check_signer(ctx, tx, out)?;
    if let Some(to) = tx.to.as_ref().filter(|_| !tx.present.has("amount")) {
        let help = "add `amount`, or remove `to`";
        return out.reject(code::TX, &to.key, "`to` requires `amount`", "no effect", help);
    }
    let fails = match &tx.fails {
        Some(fails) => check_rejectable(ctx, tx, &fails.key, out).and(Some(validate_fails(fails, out)?)),
        None => None,
    };
    let node = match &tx.node {
        Some(name) => {
            let node = resolve_node(ctx.net, name, out)?;
            require_running(ctx, timeline, &[node].into(), &name.at, out)?;
            node
        }
        None => *select_recipients(ctx, timeline, None, &ctx.key, out)?.first()?,
    };
    Some(Action::Tx(Tx {
        from: tx.from.value().filter(|_| !tx.present.has("message")),
        fails,
        ..Tx::new(&ctx.id, body?, ctx.net.name(node))
    }))
}

/// Returns the top-level `[load]` as a background step. It is the last step, so that the others keep the numbers that
/// they have in the file.
pub(super) fn plan_steady_load(
    ctx: &StepContext<'_>,
    at: &At<raw::SteadyLoad>,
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

fn validate_tx_value(net: &CheckedNetwork, value: &At<String>, out: &mut Reporter<'_>) -> Option<TxBody> {
    let fits = value.split_once('=').is_some_and(|(key, rest)| {
        let plain = |text: &str| !text.is_empty() && text.len() <= 1000 && !text.contains(['=', ':', '"', '\\']);
        plain(key) && plain(rest) && key != "val" && value.chars().all(|letter| letter.is_ascii_graphic())
    });
    // A `send_tx` query builds the transaction from any text.
    if fits
        || net
            .plan
            .network
            .queries()
            .is_some_and(|queries| queries.send_tx.is_some())
    {
        return Some(TxBody::Raw(value.value.clone()));
    }
    let message = format!("invalid transaction \"{value}\"");
    let help = "use printable ASCII with exactly one `=` and no spaces, `:` or quotes; to change a validator, use \
             `power`";
    out.reject(code::TX, &value.at, message, "expected `key=value`", help)
}

/// Validates `tx.message`, which needs a `from`.
fn validate_tx_messages(
    ctx: &StepContext<'_>,
    message: &At<serde_json::Value>,
    from: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<TxBody> {
    let template = validate_messages(ctx, message, out)?;
    let Some(from) = from else {
        let text = "`from` must name the account that signs";
        let help = "declare `accounts.alice = \"1000000stake\"` in `[network]`, and set `from = \"alice\"`";
        return out.reject(code::TX, &message.key, text, "needs `from`", help);
    };
    let from = from.value.clone();
    Some(TxBody::Messages(Messages { from, template }))
}

/// Validates `tx.amount` and `tx.to`.
fn validate_payment(ctx: &StepContext<'_>, tx: &raw::Tx, out: &mut Reporter<'_>) -> Option<TxBody> {
    let amount = tx.amount.as_ref()?;
    if !has_balances(ctx.net) || !ctx.plan.network.queries().is_none_or(Queries::signs_ethereum_txs) {
        return out.reject_on_chain(&amount.key, "this chain has no account balances", "send a `value`");
    }
    check_amount(ctx.net, "amount", amount, out)?;
    let Some(to) = &tx.to else {
        let help = "add `to`, with the name of an account or with an address";
        return out.reject(code::TX, &amount.key, "`amount` requires `to`", "no recipient", help);
    };
    let rendered = check_template(&to.at, ctx.step_variables(None)?.render(to), out)?;
    if !rendered.contains(PLACEHOLDER)
        && account_names(ctx).all(|name| name != to.value)
        && let Some(format) = find_address_error(ctx.net, &rendered)
    {
        let message = format!("`{to}` is neither an account nor an address");
        let help = match nearest(to, &account_names(ctx).collect::<Vec<_>>()) {
            Some(name) => format!("did you mean `{name}`?"),
            None => format!("declare it in `network.accounts`, or {format}"),
        };
        return out.reject(code::TX, &to.at, message, "unknown recipient", help);
    }
    Some(TxBody::Payment {
        to: to.value.clone(),
        amount: amount.value.clone(),
    })
}

/// Returns the names of the scenario's accounts, and of the nodes, which stand for their operators.
fn account_names<'a>(ctx: &StepContext<'a>) -> impl Iterator<Item = &'a str> + Clone {
    let network = &ctx.plan.network;
    let nodes = network.nodes.iter().map(|node| &node.name);
    network.overrides.accounts.keys().chain(nodes).map(String::as_str)
}

/// Checks that `tx.from` applies to the transaction, and names an account whose key trialnet has.
fn check_signer(ctx: &StepContext<'_>, tx: &raw::Tx, out: &mut Reporter<'_>) -> Option<()> {
    let Some(from) = &tx.from else { return Some(()) };
    if !tx.present.has_any(&["message", "amount", "code", "call"]) {
        let message = "`from` requires `message`, `amount`, `code` or `call`";
        return out.reject(code::TX, &from.key, message, "no effect", "remove `from`");
    }
    if account_names(ctx).all(|name| name != from.value) {
        let balance = if ctx.net.chain?.capabilities().messages.is_some() {
            "1000000stake"
        } else {
            "10ether"
        };
        let help = format!("declare `accounts.{from} = \"{balance}\"` in `[network]`, or name a node");
        let message = "`from` must name the account that signs";
        return out.reject(code::TX, &from.at, message, "no such account", help);
    }
    require_key(ctx, from, out)
}

/// Validates the `fails` of a step, and returns its text.
pub(super) fn validate_fails(fails: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    if fails.trim().is_empty() {
        let help = "give a part of the error, so that no other failure passes";
        return out.reject(
            code::BOUNDS,
            &fails.at,
            "`fails` must not be empty",
            "matches any error",
            help,
        );
    }
    Some(fails.value.clone())
}

/// Checks that trialnet can tell whether the chain rejects this transaction.
fn check_rejectable(ctx: &StepContext<'_>, tx: &raw::Tx, key: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if tx.present.has("power") {
        let message = "the quorum analysis relies on a change of voting power, so it cannot be meant to fail";
        return out.reject(code::TX, key, message, "not with `power`", "remove `fails`");
    }
    if !ctx.plan.network.queries().is_none_or(Queries::can_find_tx) {
        return reject_missing_query("tx", key, out);
    }
    Some(())
}

fn validate_tx_power(
    net: &CheckedNetwork,
    timeline: &mut Timeline,
    power: &At<raw::TxPower>,
    out: &mut Reporter<'_>,
) -> Option<TxBody> {
    require_of_network(net, need::KEYS, "a change of voting power", &power.key, out)?;
    let message = "a `tx` step cannot change the validators of a defined chain";
    forbid_defined(net, &power.key, message, "use a `validators` step", out)?;
    if net.plan.network.consensus.has_equal_votes() {
        let message = "a transaction cannot change this chain's validators, which are added and removed by vote";
        let help = "use a `validators` step: `validators = { add = [\"full-0\"] }`";
        return out.reject_on_chain(&power.key, message, help);
    }
    let index = resolve_node(net, power.validator.as_ref()?, out)?;
    let at = &power.to.as_ref()?.at;
    require_not_jailed(net, timeline, index, at, out)?;
    let to = out.number_in_range(&power.to, "to", 0, MAX_POWER)?;
    let name = net.name(index);
    let others: u64 = timeline.powers.iter().sum::<u64>() - timeline.powers[index];
    let (message, help) = if to == 0 && timeline.powers[index] == 0 {
        (
            format!("`{name}` is not a validator at this step, and removing an unknown validator halts every node"),
            "give it voting power first, or remove a different node",
        )
    } else if to == 0 && others == 0 {
        (
            format!("cannot remove `{name}`: it is the last validator"),
            "give another node voting power first",
        )
    } else if to == timeline.powers[index] {
        let message = format!(
            "`{name}` already has this voting power, so trialnet cannot tell when the transaction takes effect; \
             if a later update of this validator lands in the same block, every node halts"
        );
        (message, "set a different power, or remove this step")
    } else {
        timeline.powers[index] = to;
        return Some(TxBody::Power {
            validator: name,
            power: to,
        });
    };
    out.reject(code::TX, at, message, "would break the chain", help)
}

/// Validates `tx.code`, the bytecode of a contract to deploy.
fn validate_tx_code(net: &CheckedNetwork, code: &At<String>, out: &mut Reporter<'_>) -> Option<TxBody> {
    if net.chain?.capabilities().messages.is_some() && !code.starts_with("0x") {
        let message = "`code` is the bytecode of an Ethereum contract, in hex";
        let help = "store a CosmWasm contract with `tx = { from = \"validator-0\", message = { \"@type\" = \
                    \"/cosmwasm.wasm.v1.MsgStoreCode\", wasm_byte_code.file = \"./contract.wasm\" } }`";
        return out.reject(code::TX, &code.at, message, "does not start with `0x`", help);
    }
    require_contracts(net, code, out)?;
    Some(TxBody::Code(hex_digits(code, out)?))
}

/// Validates a contract call. Earlier steps must deploy the contract and wait for the deployment.
fn validate_contract_call(
    ctx: &StepContext<'_>,
    call: &At<String>,
    input: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<Call> {
    require_contracts(ctx.net, call, out)?;
    resolve_ref(ctx, call, RefKind::Tx, out)?;
    let deployment = ctx.plan.find_tx(call).map(|(_, tx)| tx);
    if ctx.action == "load" && deployment.is_some_and(|tx| tx.from.is_some()) {
        let message = "a load can call only a contract whose address is known before the run";
        let help = format!("remove `from` from the step `{call}`");
        return out.reject(code::TX, &call.at, message, "deployed by another account", help);
    }
    let named = deployment.map(|tx| &tx.body);
    // A step that is missing from the plan has already been reported.
    if !matches!(named, None | Some(TxBody::Code(_))) {
        let message = format!("step `{call}` does not deploy a contract");
        let help = "refer to a step with `tx = { code = \"0x…\" }`";
        return out.reject(code::TX, &call.at, message, "not a contract", help);
    }
    let condition = Condition::Tx { of: call.value.clone() };
    let awaited = |step: &Step| matches!(&step.action, Action::Expect(expect) if expect.condition == condition);
    if named.is_some() && !ctx.plan.steps.iter().any(awaited) {
        let message = format!("no step waits for contract `{call}` to be deployed");
        let help = format!(
            "a call to an address without code always succeeds; add `expect.tx = {{ of = \"{call}\" }}` before \
             this step"
        );
        return out.reject(code::TX, &call.at, message, "may not be deployed yet", help);
    }
    let input = match input {
        Some(input) => hex_digits(input, out)?,
        None => String::new(),
    };
    Some(Call {
        contract: call.value.clone(),
        input,
    })
}

/// Reports an `input` without a `call`. `keys` are the keys of the enclosing table.
fn check_call_input(input: Option<&At<String>>, keys: &PresentKeys, out: &mut Reporter<'_>) -> Option<()> {
    let Some(input) = input.filter(|_| !keys.has("call")) else {
        return Some(());
    };
    let message = "`input` requires `call`";
    let help = "add `call`, or remove `input`";
    out.reject(code::TX, &input.key, message, "no effect", help)
}

/// Rejects the Ethereum transactions at `span`, unless the chain definition's genesis funds their senders and has the
/// chain ID for which trialnet signs them.
fn require_funded_senders(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    require_of_network(net, need::ACCOUNTS, "a transaction", span, out)?;
    let templates = Templates::of_definition(net.plan.network.definition.as_ref()?);
    let Some(name) = [GENESIS_ALLOC, NETWORK_ID]
        .into_iter()
        .find(|name| !templates.read(name))
    else {
        return Some(());
    };
    let message = format!("no template of the chain definition uses `{name}`, so nodes would refuse transactions");
    let help = "in the genesis, set `alloc` to `{{ genesis_alloc | tojson }}` and `chainId` to `{{ network_id }}`; \
                or add `send_tx` to `[queries]`";
    out.reject(code::UNSUPPORTED, span, message, "needs funded senders", help)
}

fn require_contracts(net: &CheckedNetwork, at: &At<String>, out: &mut Reporter<'_>) -> Option<()> {
    let can_sign = net.plan.network.queries().is_none_or(Queries::signs_ethereum_txs);
    if net.chain?.capabilities().contracts.is_some() && can_sign || net.chain?.info().evm_key.is_some() {
        return Some(());
    }
    let message = "contracts are only supported on Ethereum";
    let help = "send a `value`, or use `chain = \"ethereum\"`";
    out.reject_on_chain(&at.key, message, help)
}

/// Validates `0x`-prefixed hex and returns the digits without the prefix.
fn hex_digits(text: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
    let bytes = text.value.strip_prefix("0x").map(hex::decode);
    if let Some(Ok(bytes)) = bytes
        && (1..=MAX_CODE_BYTES).contains(&bytes.len())
    {
        return Some(hex::encode(bytes));
    }
    let message = format!("expected 1 to {MAX_CODE_BYTES} bytes in hexadecimal");
    let help = "write `0x` followed by two hex digits per byte";
    out.reject(code::TX, &text.at, message, "invalid hex data", help)
}

/// Like [`require_transactions`], except that the operations of a definition are sent as they are written.
fn require_load(net: &CheckedNetwork, load: &raw::SteadyLoad, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let definition = net.plan.network.definition.as_ref();
    if is_generated(load)
        && definition.is_some_and(|own| own.operations_of(OperationKind::Transaction).next().is_some())
    {
        return Some(());
    }
    require_transactions(net, span, out)
}

/// Rejects the key at `span` if trialnet cannot build transactions for the scenario's chain.
pub(super) fn require_transactions(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if net.chain.is_some_and(|chain| chain.capabilities().messages.is_some()) {
        require_of_network(net, need::ACCOUNTS, "a transaction", span, out)?;
    }
    if net.plan.network.queries().is_some_and(Queries::signs_ethereum_txs) {
        return require_funded_senders(net, span, out);
    }
    if !net.plan.network.queries().is_none_or(Queries::can_send_tx) {
        return reject_missing_query("send_tx", span, out);
    }
    if net
        .chain
        .is_none_or(|chain| chain.capabilities().transactions.is_some())
    {
        return Some(());
    }
    let help = "remove this key, or send transactions with an external tool during the run";
    out.reject_on_chain(span, "trialnet cannot build transactions for this chain", help)
}
