//! The `transfer` of a `tx` step, which sends tokens to another network.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::ibc::Transfer;
use trialnet_model::{Ms, TxBody};

use crate::raw::{At, tables};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;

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
    let others = networks
        .all
        .iter()
        .filter(|other| other.name != networks.own && other.has_ibc);
    let receivers: Vec<_> = others
        .flat_map(|other| other.accounts.iter().map(|account| format!("{}/{account}", other.name)))
        .collect();
    if ctx.net.chain?.capabilities().ibc.is_none() || receivers.is_empty() {
        let help = "declare two Cosmos SDK networks with `accounts`, and a service with `extends = \"hermes\"`";
        return out.reject_on_chain(&raw.key, "a transfer needs two networks that support IBC", help);
    }
    crate::validate::steps::messages::require_key(ctx, raw.from.as_ref()?, out)?;
    let senders = ctx.plan.network.overrides.accounts.keys();
    let from = out.find_name(code::TX, "account", raw.from.as_ref()?, senders.map(String::as_str));
    let to = out.find_name(
        code::TX,
        "account",
        raw.to.as_ref()?,
        receivers.iter().map(String::as_str),
    );
    let timeout = out.duration_or(&raw.timeout, Ms::secs(1)..=Ms::secs(86_400), Ms::secs(3600));
    let tokens = raw.amount.as_ref()?;
    let (amount, denom) = tokens.split_at(tokens.find(|char: char| char.is_ascii_alphabetic()).unwrap_or(0));
    let (Ok(amount @ 1..), false) = (amount.parse::<u128>(), denom.contains([',', ' '])) else {
        let help = "write a positive number and one denomination, such as \"100stake\"";
        return out.reject(
            code::TX,
            &tokens.at,
            format!("invalid amount \"{tokens}\""),
            "invalid amount",
            help,
        );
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
