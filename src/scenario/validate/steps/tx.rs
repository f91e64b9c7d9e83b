//! The `tx` step.

use trialnet_chain::ConfigProblem;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::definition::query::Queries;
use trialnet_model::{Action, Call, Condition, Messages, Tx, TxBody};
use trialnet_template::PLACEHOLDER;

use super::context::StepContext;
use super::membership::jail::require_not_jailed;
use super::messages::{require_key, validate_messages};
use super::references::{RefKind, resolve_ref};
use super::select::{resolve_node, select_recipient};
use super::timeline::Timeline;
use super::transfer::{TransferTable, validate_transfer};
use crate::diag::{Span, nearest};
use crate::raw::{At, OptionalKey as _, PresentKeys, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::needs::{forbid_defined, reject_missing_query, require_of_network};
use crate::validate::network::overrides::accounts::{check_amount, find_address_error, has_balances};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;
use crate::validate::values::MAX_POWER;

tables! {
    /// Sends one transaction: `value`, `amount`, `power`, `code`, `call`, `message` or `transfer`. Later templates read
    /// its result as `steps.ID`.
    TxTable "`tx`" = "value" {
        /// A `key=value` transaction for the chain's built-in key-value application.
        value: String,
        /// Sends tokens, such as "500stake" or "1ether". Requires `to`.
        amount: String,
        /// The recipient of `amount`: the name of an account or a node, or the template of an address.
        to: String,
        /// Changes a validator's voting power.
        power: TxPowerTable,
        /// Deploys an Ethereum contract: its creation bytecode, as hex with a `0x` prefix.
        code: String,
        /// Calls a contract: the ID of the `tx` step that deployed it.
        call: String,
        /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
        input: String,
        /// Cosmos SDK: a message of any module, as a table with the key `@type`; a list of messages; or the JSON text
        /// of either. Strings are templates, `{ file = "./PATH" }` stands for a file's bytes, and the field for the
        /// signer may be omitted. Requires `from`.
        message: serde_json::Value,
        /// Cosmos SDK: sends tokens to another network over IBC.
        transfer: TransferTable,
        /// The account in `network.accounts`, or the node whose operator, signs `message`, `amount`, `code` or `call`
        /// and pays the fee. Default, except for `message`: a funded account of this step.
        from: String,
        /// Expects the chain to reject the transaction with an error that contains this text, such as "insufficient
        /// funds". The step then waits for the result.
        fails: String,
        /// The node that receives the transaction. Default: the first started node without an active fault.
        node: String,
    }

    /// Changes a validator's voting power.
    TxPowerTable "`power`" {
        /// Name of the validator's node.
        validator: String = required,
        /// New voting power. 0 removes the validator.
        to: u64 = required,
    }
}

register_step! {
    /// Sends one transaction.
    "tx": TxTable => validate_tx,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
tx = { value = "hello=world" }
"#),
        ("amount", r#"
[network]
chain = "cosmos-sdk"
validators = 4
accounts = { alice = "1000stake", bob = "1000stake" }

[[steps]]
tx = { from = "alice", to = "bob", amount = "5stake" }
"#),
        ("message", r#"
[network]
chain = "cosmos-sdk"
validators = 4

[[steps]]
tx.from = "validator-0"
tx.message."@type" = "/cosmos.distribution.v1beta1.MsgFundCommunityPool"
tx.message.amount = [{ denom = "stake", amount = "5" }]
"#),
        ("power", r#"
[[steps]]
tx.power = { validator = "validator-0", to = 12 }
"#),
        ("transfer", r#"
[networks.hub]
chain = "cosmos-sdk"
accounts.alice = "1000stake"
validators = 1

[networks.zone]
chain = "cosmos-sdk"
accounts.bob = "1000stake"
validators = 1

[services.relayer]
extends = "hermes"
binary = "hermes"
connects = ["hub", "zone"]

[[steps]]
network = "hub"
tx.transfer = { from = "alice", to = "zone/bob", amount = "100stake" }
"#),
    ],
}

/// Maximum size of Ethereum init code (EIP-3860), in bytes.
const MAX_CODE_BYTES: usize = 49_152;

fn validate_tx(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    tx: &At<TxTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    require_transactions(ctx.net, &ctx.key, out)?;
    check_call_input(tx.input.as_ref(), &tx.present, out)?;
    let bodies = tx
        .present
        .among(&["value", "amount", "power", "code", "call", "message", "transfer"]);
    let body = match bodies.as_slice() {
        [(key, _)] => validate_body(ctx, timeline, tx, key, out),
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
    if let Some(to) = &tx.to
        && !tx.present.has("amount")
    {
        let help = "add `amount`, or remove `to`";
        return out.reject(code::TX, &to.key, "`to` requires `amount`", "no effect", help);
    }
    let fails = match &tx.fails {
        Some(fails) => check_rejectable(ctx, tx, &fails.key, out).and(Some(validate_fails(fails, out)?)),
        None => None,
    };
    let node = select_recipient(ctx, timeline, tx.node.as_ref(), out)?;
    Some(Action::Tx(Tx {
        // A body with messages names its own signer.
        from: if tx.present.has("message") {
            None
        } else {
            tx.from.value()
        },
        fails,
        ..Tx::new(&ctx.id, body?, ctx.net.name(node))
    }))
}

/// Validates the `key` of `tx` that says what the transaction does.
fn validate_body(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    tx: &TxTable,
    key: &str,
    out: &mut Reporter<'_>,
) -> Option<TxBody> {
    match key {
        "value" => validate_tx_value(ctx.net, tx.value.as_ref()?, out),
        "amount" => validate_payment(ctx, tx, out),
        "power" => validate_tx_power(ctx.net, timeline, tx.power.as_ref()?, out),
        "code" => validate_tx_code(ctx.net, tx.code.as_ref()?, out),
        "message" => validate_tx_messages(ctx, tx.message.as_ref()?, tx.from.as_ref(), out),
        "transfer" => validate_transfer(ctx, tx.transfer.as_ref()?, out),
        _ => validate_contract_call(ctx, tx.call.as_ref()?, tx.input.as_ref(), out).map(TxBody::Call),
    }
}

/// Returns whether `text` is a `key=value` that a key-value application stores as it is.
fn is_key_value(text: &str) -> bool {
    let Some((key, value)) = text.split_once('=') else {
        return false;
    };
    for part in [key, value] {
        if part.is_empty() || part.len() > 1000 || part.contains(['=', ':', '"', '\\']) {
            return false;
        }
    }
    // The key `val` changes the validator set.
    key != "val" && text.chars().all(|letter| letter.is_ascii_graphic())
}

fn validate_tx_value(net: &CheckedNetwork, value: &At<String>, out: &mut Reporter<'_>) -> Option<TxBody> {
    // A `send_tx` query builds the transaction from any text.
    let queries = net.plan.network.queries();
    if is_key_value(value) || queries.is_some_and(|queries| queries.send_tx.is_some()) {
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
        let balance = out.key_hint(ctx.net.chain, "accounts");
        let help = format!("declare `accounts.alice = \"{balance}\"` in `[network]`, and set `from = \"alice\"`");
        return out.reject(code::TX, &message.key, text, "needs `from`", help);
    };
    let from = from.value.clone();
    Some(TxBody::Messages(Messages { from, template }))
}

/// Validates `tx.amount` and `tx.to`.
fn validate_payment(ctx: &StepContext<'_>, tx: &TxTable, out: &mut Reporter<'_>) -> Option<TxBody> {
    let amount = tx.amount.as_ref()?;
    if !has_balances(ctx.net) || !ctx.plan.network.queries().is_none_or(Queries::needs_signed_txs) {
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
    let nodes = network.nodes.iter().map(|node| node.name.as_str());
    network.overrides.accounts.keys().map(String::as_str).chain(nodes)
}

/// Checks that `tx.from` applies to the transaction, and names an account whose key trialnet has.
fn check_signer(ctx: &StepContext<'_>, tx: &TxTable, out: &mut Reporter<'_>) -> Option<()> {
    let Some(from) = &tx.from else { return Some(()) };
    if !tx.present.has_any(&["message", "amount", "code", "call"]) {
        let message = "`from` requires `message`, `amount`, `code` or `call`";
        return out.reject(code::TX, &from.key, message, "no effect", "remove `from`");
    }
    if account_names(ctx).all(|name| name != from.value) {
        let balance = out.key_hint(Some(ctx.net.chain?), "accounts");
        let help = format!("declare `accounts.{from} = \"{balance}\"` in `[network]`, or name a node");
        let message = "`from` must name the account that signs";
        return out.reject(code::TX, &from.at, message, "no such account", help);
    }
    require_key(ctx, from, out)
}

/// Validates the `fails` of a step, and returns its text.
pub(crate) fn validate_fails(fails: &At<String>, out: &mut Reporter<'_>) -> Option<String> {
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
fn check_rejectable(ctx: &StepContext<'_>, tx: &TxTable, key: &Span, out: &mut Reporter<'_>) -> Option<()> {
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
    power: &At<TxPowerTable>,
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
    if !code.starts_with("0x")
        && let Some(transactions) = net.chain?.capabilities().transactions
        && let Some(ConfigProblem { message, help, .. }) = transactions.explain_code()
    {
        let help = help.unwrap_or_default();
        return out.reject(code::TX, &code.at, message, "does not start with `0x`", help);
    }
    require_contracts(net, code, out)?;
    Some(TxBody::Code(hex_digits(code, out)?))
}

/// Validates a contract call. Earlier steps must deploy the contract and wait for the deployment.
pub(super) fn validate_contract_call(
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
    let condition = Condition::Tx {
        of: call.as_str().into(),
    };
    let mut steps = ctx.plan.steps.iter();
    let is_awaited = steps.any(|step| matches!(&step.action, Action::Expect(expect) if expect.condition == condition));
    if named.is_some() && !is_awaited {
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
        contract: call.as_str().into(),
        input,
    })
}

/// Reports an `input` without a `call`. `keys` are the keys of the enclosing table.
pub(super) fn check_call_input(input: Option<&At<String>>, keys: &PresentKeys, out: &mut Reporter<'_>) -> Option<()> {
    if let Some(input) = input
        && !keys.has("call")
    {
        let help = "add `call`, or remove `input`";
        return out.reject(code::TX, &input.key, "`input` requires `call`", "no effect", help);
    }
    Some(())
}

/// Rejects the signed transactions at `span`, unless the nodes of the chain definition will accept their senders.
fn require_funded_senders(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    require_of_network(net, need::ACCOUNTS, "a transaction", span, out)?;
    let definition = net.plan.network.definition.as_ref()?;
    if let Some(transactions) = net.chain?.capabilities().transactions
        && let Err(ConfigProblem { message, help, .. }) = transactions.check_definition(definition)
    {
        let help = help.unwrap_or_default();
        return out.reject(code::UNSUPPORTED, span, message, "needs funded senders", help);
    }
    Some(())
}

fn require_contracts(net: &CheckedNetwork, at: &At<String>, out: &mut Reporter<'_>) -> Option<()> {
    let can_sign = net.plan.network.queries().is_none_or(Queries::needs_signed_txs);
    if net.chain?.capabilities().contracts.is_some() && can_sign || net.chain?.info().evm_key.is_some() {
        return Some(());
    }
    let chains = out.chains_with(|chain| chain.capabilities().contracts.is_some());
    let message = format!("contracts are only supported on {}", chains.first_title());
    let help = format!("send a `value`, or use `{}`", chains.first_as_key());
    out.reject_on_chain(&at.key, message, &help)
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

/// Rejects the key at `span` if trialnet cannot build transactions for the scenario's chain.
pub(super) fn require_transactions(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    if net.chain.is_some_and(|chain| chain.capabilities().messages.is_some()) {
        require_of_network(net, need::ACCOUNTS, "a transaction", span, out)?;
    }
    if net.plan.network.queries().is_some_and(Queries::needs_signed_txs) {
        require_funded_senders(net, span, out)?;
    } else if !net.plan.network.queries().is_none_or(Queries::can_send_tx) {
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
