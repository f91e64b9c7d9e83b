//! Gas prices, and the fees that follow from them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};
use trialnet_model::Plan;
use trialnet_rpc::{Rpc, RpcError};

use super::config::GAS_PRICE;
use super::decimal::{self, ONE};
use super::proto;
use super::query::{is_unknown_method, query};

/// The error of a sender that cannot pay the fee. A transfer that exceeds the balance has this text only once.
pub(super) const CANNOT_PAY: &str = "insufficient funds: insufficient funds";
/// The text with which the SDK introduces the error of a message.
pub(super) const MESSAGE_FAILED: &str = "failed to execute message";

/// Parts of the errors with which the SDK rejects a transaction's fee, gas limit, sequence number or signature.
const REJECTED_FEE_OR_SIGNATURE: [&str; 7] = [
    CANNOT_PAY,
    "insufficient fee",
    "error escrowing funds",
    "fee payer address",
    "exceeds block max gas",
    "account sequence mismatch",
    "signature verification failed",
];

/// Returns whether the SDK has rejected a transaction for its fee or signature. A message may fail with any text.
pub(super) fn rejects_fee_or_signature(log: &str) -> bool {
    !log.contains(MESSAGE_FAILED) && REJECTED_FEE_OR_SIGNATURE.iter().any(|text| log.contains(text))
}

/// Positive prices of a unit of gas by denomination, in multiples of 10^-18 tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GasPrices(BTreeMap<String, u128>);

impl GasPrices {
    /// Returns the prices that the plan's transactions pay.
    pub(super) fn of(plan: &Plan) -> Self {
        let text = plan.network.config.get(GAS_PRICE).and_then(Value::as_str);
        text.and_then(Self::parse).unwrap_or_default()
    }

    /// Parses a text such as `0.025uatom,1stake`, and drops prices of zero.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut prices = BTreeMap::new();
        for price in text.split([',', ';']).map(str::trim) {
            let (amount, denom) = price.split_at(price.find(|char: char| char.is_ascii_alphabetic())?);
            if !is_denom(denom) {
                return None;
            }
            prices.insert(denom.to_owned(), decimal::parse(amount.trim_end())?);
        }
        prices.retain(|_, price| *price > 0);
        Some(Self(prices))
    }

    /// Raises these prices until they are `factor` times one of the prices that a node has `accepted`: the one in the
    /// `preferred` denomination if there is one.
    pub(super) fn raise_to(&mut self, accepted: &Self, factor: u128, preferred: &str) {
        if let Some((denom, price)) = accepted.0.get_key_value(preferred).or(accepted.0.first_key_value()) {
            let own = self.0.entry(denom.clone()).or_default();
            *own = price.saturating_mul(factor).max(*own);
        }
    }

    /// Returns the fee for a gas limit, by denomination.
    pub(super) fn fee(&self, gas: u64) -> impl Iterator<Item = (String, u128)> {
        let fee = self.0.iter().map(move |(denom, price)| {
            // A token with 18 decimals has prices whose product with the gas exceeds 128 bits.
            let gas = u128::from(gas);
            let amount = (price / ONE)
                .saturating_mul(gas)
                .saturating_add((price % ONE * gas).div_ceil(ONE));
            (denom.clone(), amount)
        });
        fee.filter(|(_, amount)| *amount > 0)
    }
}

/// Returns `plan` with a gas price that the chain's fee market accepts now, if the plan follows one.
pub(super) async fn with_market_price<'a>(plan: &'a Plan, rpc: &Rpc) -> Result<Cow<'a, Plan>, RpcError> {
    /// The price may rise while the transaction waits for its block.
    const MARGIN: u128 = 3;
    if plan.network.config.get(super::config::FEE_MARKET) != Some(&Value::Bool(true)) {
        return Ok(Cow::Borrowed(plan));
    }
    let current = match query(rpc, "/feemarket.feemarket.v1.Query/GasPrices", &()).await {
        Ok(proto::Coins { coins }) => coins,
        Err(error) if is_unknown_method(&error) => super::evm::read_base_fee(rpc).await?,
        Err(error) => return Err(error),
    };
    let mut prices = GasPrices::of(plan);
    for proto::Coin { denom, amount } in current {
        if let Some(own) = prices.0.get_mut(&denom) {
            let price: u128 = amount.parse().map_err(RpcError::invalid_response)?;
            *own = price.saturating_mul(MARGIN).max(*own);
        }
    }
    let mut plan = plan.clone();
    plan.network
        .config
        .insert(GAS_PRICE.to_owned(), prices.to_string().into());
    Ok(Cow::Owned(plan))
}

impl fmt::Display for GasPrices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prices = self.0.iter().map(|(denom, price)| {
            let number = decimal::format(*price);
            format!("{}{denom}", number.trim_end_matches('0').trim_end_matches('.'))
        });
        f.write_str(&prices.into_iter().collect::<Vec<_>>().join(","))
    }
}

/// Returns coins in JSON. They must be in the order of their denominations, as the SDK requires.
pub(super) fn coins_in_json(coins: impl IntoIterator<Item = (String, u128)>) -> Value {
    let coins = coins.into_iter();
    coins
        .map(|(denom, amount)| json!({ "denom": denom, "amount": amount.to_string() }))
        .collect()
}

/// Returns whether the SDK accepts `text` as the name of a token.
pub(super) fn is_denom(text: &str) -> bool {
    // The SDK demands three characters, but a chain can lower that, as Union does for `au`.
    (2..=128).contains(&text.len())
        && text.as_bytes()[0].is_ascii_alphabetic()
        && text
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || "/:._-".contains(char))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fees_are_rounded_up() {
        let prices = GasPrices::parse("10uatom, 0.025stake,0free").unwrap();
        assert_eq!(prices.to_string(), "0.025stake,10uatom");
        let fee: Vec<_> = prices.fee(500_041).collect();
        assert_eq!(fee, [("stake".into(), 12_502), ("uatom".into(), 5_000_410)]);
        assert_eq!(GasPrices::parse("1au").unwrap().to_string(), "1au");
        let high = GasPrices::parse("4000000000000000atoken").unwrap();
        assert_eq!(high.fee(500_000).next().unwrap().1, 2 * 10_u128.pow(21));
    }

    #[test]
    fn only_an_error_before_the_messages_is_about_the_fee() {
        let unpaid = "spendable balance 20000stake is smaller than 50069stake: insufficient funds: insufficient funds";
        assert!(rejects_fee_or_signature(unpaid));
        assert!(rejects_fee_or_signature(
            "insufficient fees; got:  required: 12502stake"
        ));
        let of_message = format!("failed to execute message; message index: 0: {unpaid}");
        assert!(!rejects_fee_or_signature(&of_message));
    }

    #[test]
    fn rejects_invalid_prices() {
        for text in [
            "",
            "stake",
            "0.025",
            "-1stake",
            "1.2.3stake",
            "1s",
            "0.0000000000000000001stake",
        ] {
            assert_eq!(GasPrices::parse(text), None, "{text}");
        }
    }
}
