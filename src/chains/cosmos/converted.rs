//! Funds trialnet's accounts on a chain that `in-place-testnet` or a similar command has converted.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use serde_json::{Value, json};
use trialnet_chain::{ConvertedAccounts, chain_id};
use trialnet_model::Plan;
use trialnet_rpc::{Rpc, RpcError, RpcFuture};

use super::CosmosSdk;
use super::accounts::{account, accounts, denom, operator};
use super::fee::{GasPrices, with_market_price};
use super::genesis::{declared_coins, initial_coins};
use super::proto::{self, Any, Coin, any};
use super::query::{decode, query};
use super::tx::{self, Account, SignerData, build_tx};

/// The number of transfers in one transaction, so that it fits into a block of any real chain.
const TRANSFERS_PER_TX: usize = 40;
/// The gas for a transfer that creates an account.
const GAS_PER_MESSAGE: u64 = 100_000;
/// The interval for looking up a transaction.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ConvertedAccounts for CosmosSdk {
    fn describe_operator(&self, plan: &Plan, node: &str) -> Value {
        let account = account(plan, &operator(node));
        json!({ "address": account.address(), "validator_address": account.operator() })
    }

    fn fund<'a>(&'a self, plan: &'a Plan, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, BTreeMap<String, u64>> {
        Box::pin(async move {
            check_denom(plan, rpc).await?;
            let funder = account(plan, &operator(node));
            let mut messages = build_transfers(plan, node, &read_funds(rpc, &funder).await?);
            // A conversion gives the validator its stake without a delegation, and Gaia accepts no vote without one.
            if plan.proposers().next().is_some() {
                messages.push(tx::restake(&funder, 1, 3));
            }
            for batch in messages.chunks(TRANSFERS_PER_TX) {
                commit(plan, rpc, &funder, batch).await?;
            }
            let mut numbers = BTreeMap::new();
            for name in accounts(plan) {
                let number = read_account(rpc, &account(plan, &name)).await?.number;
                numbers.insert(name, number);
            }
            Ok(numbers)
        })
    }
}

async fn check_denom(plan: &Plan, rpc: &Rpc) -> Result<(), RpcError> {
    let response: proto::QueryStakingParamsResponse = query(rpc, "/cosmos.staking.v1beta1.Query/Params", &()).await?;
    let actual = response.params.bond_denom;
    if actual == denom(plan) {
        return Ok(());
    }
    let message = format!("the chain's token is {actual}; set `config.denom = \"{actual}\"` in `[network]`");
    Err(RpcError::invalid_response(message))
}

/// Returns the balances of `funder`, by denomination. Fails if there are none.
async fn read_funds(rpc: &Rpc, funder: &Account) -> Result<BTreeMap<String, u128>, RpcError> {
    let address = funder.address();
    let request = proto::QueryByAddress { address };
    let proto::Coins { coins } = query(rpc, "/cosmos.bank.v1beta1.Query/AllBalances", &request).await?;
    if coins.is_empty() {
        let message = "the operator has no tokens; `data.convert` must fund `{{ operator.address }}`";
        return Err(RpcError::invalid_response(message));
    }
    Ok(coins
        .into_iter()
        .map(|Coin { denom, amount }| (denom, amount.parse().unwrap_or(u128::MAX)))
        .collect())
}

/// Returns a transfer from the operator of `node` to each other account. The scenario's accounts get their declared
/// balance. Trialnet's own share at most half of the `funds`.
fn build_transfers(plan: &Plan, node: &str, funds: &BTreeMap<String, u128>) -> Vec<Any> {
    let names = accounts(plan);
    let funder = operator(node);
    let from = account(plan, &funder).address();
    let mut transfers = Vec::new();
    for name in &names {
        if *name == funder {
            continue;
        }
        let declared = declared_coins(plan, name);
        let is_limited = declared.is_none();
        let wanted = declared.unwrap_or_else(|| initial_coins(plan, 0));
        let mut coins = Vec::new();
        for coin in wanted.as_array().into_iter().flatten() {
            let Some((denom, mut amount)) = parse_coin(coin) else {
                continue;
            };
            if is_limited {
                let share = funds.get(denom).map_or(0, |total| total / (2 * names.len() as u128));
                amount = amount.min(share);
            }
            if amount > 0 {
                coins.push(tx::coin((denom.to_owned(), amount)));
            }
        }
        let send = proto::MsgSend {
            from: from.clone(),
            to: account(plan, name).address(),
            amount: coins,
        };
        transfers.push(any("/cosmos.bank.v1beta1.MsgSend", &send));
    }
    transfers
}

/// Returns the denomination and the amount of a coin in JSON.
fn parse_coin(coin: &Value) -> Option<(&str, u128)> {
    let denom = coin["denom"].as_str()?;
    let amount = coin["amount"].as_str()?.parse().ok()?;
    Some((denom, amount))
}

async fn read_account(rpc: &Rpc, account: &Account) -> Result<proto::BaseAccount, RpcError> {
    let address = account.address();
    let request = proto::QueryByAddress { address };
    let response: proto::QueryAccountResponse = query(rpc, "/cosmos.auth.v1beta1.Query/Account", &request).await?;
    decode(&response.account.value)
}

/// Sends one transaction with these `messages`, and waits until it has succeeded in a block.
async fn commit(plan: &Plan, rpc: &Rpc, signer: &Account, messages: &[Any]) -> Result<(), RpcError> {
    let proto::BaseAccount { number, sequence } = read_account(rpc, signer).await?;
    let signer_data = SignerData {
        chain_id: &chain_id(plan),
        number,
        sequence,
        prices: GasPrices::of(&*with_market_price(plan, rpc).await?),
    };
    let body = proto::TxBody {
        messages: messages.to_vec(),
        memo: String::new(),
    };
    let gas = tx::GAS + GAS_PER_MESSAGE * messages.len() as u64;
    let signed = build_tx(body.encode_to_vec(), gas, signer, &signer_data);
    let hash = rpc.send_tx(&signed.encode_to_vec()).await?;
    loop {
        match rpc.tx(&hash).await? {
            Some(committed) if committed.code == 0 => return Ok(()),
            Some(committed) => return Err(RpcError::refused(committed.code, committed.log)),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trialnets_accounts_share_half_of_the_funds_and_declared_balances_are_exact() {
        let mut plan = trialnet_samples::plan("cosmos-sdk", 1, 1);
        plan.network
            .overrides
            .accounts
            .insert("alice".into(), "700stake".into());
        let transfers = build_transfers(&plan, "validator-0", &[("stake".into(), 600)].into());
        let amount = |any: &Any| decode::<proto::MsgSend>(&any.value).unwrap().amount[0].amount.clone();
        assert_eq!(transfers.iter().map(amount).collect::<Vec<_>>(), ["100", "700"]);
    }
}
