//! The `transfer` of a `tx` step, which sends tokens to another network.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::ibc::Transfer;
use trialnet_model::{Ms, TxBody};

use crate::raw::{At, tables};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::messages::require_key;

tables! {
    /// A transfer over the first open IBC channel to another network.
    TransferTable "`transfer`" {
        /// The account of this network that sends the tokens and pays the fee.
        from: String = required,
        /// The account that receives, as "NETWORK/ACCOUNT".
        to: String = required,
        /// The tokens, such as "100coin". To send vouchers back, put their network first: "40hub/coin".
        amount: String = required,
        /// How long the packet can be received. Default: "1h".
        timeout: Ms,
    }
}

pub(crate) fn validate_transfer(
    ctx: &StepContext<'_>,
    raw: &At<TransferTable>,
    out: &mut Reporter<'_>,
) -> Option<TxBody> {
    let networks = &ctx.net.networks;
    let mut receivers = Vec::new();
    for other in &networks.all {
        if other.name != networks.own && other.has_ibc {
            receivers.extend(other.accounts.iter().map(|account| format!("{}/{account}", other.name)));
        }
    }
    if ctx.net.chain?.capabilities().ibc.is_none() || receivers.is_empty() {
        let help = out.key_hint(ctx.net.chain, "tx.transfer");
        return out.reject_on_chain(&raw.key, "a transfer needs two networks that support IBC", help);
    }
    require_key(ctx, raw.from.as_ref()?, out)?;
    let senders = ctx.plan.network.overrides.accounts.keys();
    let from = out.find_name(code::TX, "account", raw.from.as_ref()?, senders.map(String::as_str));
    let receivers = receivers.iter().map(String::as_str);
    let to = out.find_name(code::TX, "account", raw.to.as_ref()?, receivers);
    let timeout = out.duration_or(&raw.timeout, Ms::secs(1)..=Ms::secs(86_400), Ms::secs(3600));
    let tokens = raw.amount.as_ref()?;
    let Some((amount, denom)) = parse_tokens(tokens) else {
        let message = format!("invalid amount \"{tokens}\"");
        let help = out.key_hint(ctx.net.chain, "tx.transfer.amount");
        return out.reject(code::TX, &tokens.at, message, "invalid amount", help);
    };
    let (network, to) = to.as_ref()?.split_once('/')?;
    Some(TxBody::Transfer(Transfer {
        from: from?,
        network: network.to_owned(),
        to: to.to_owned(),
        amount: amount.to_string(),
        denom: denom.to_owned(),
        timeout: timeout?,
    }))
}

/// Splits a text such as `100coin` into a positive number and one denomination.
fn parse_tokens(text: &str) -> Option<(u128, &str)> {
    let (number, denom) = text.split_at(text.find(|char: char| char.is_ascii_alphabetic())?);
    let amount: u128 = number.parse().ok()?;
    if amount == 0 || denom.contains([',', ' ']) {
        return None;
    }
    Some((amount, denom))
}
