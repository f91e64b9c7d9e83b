//! Validates `accounts`, and the amounts and addresses that a scenario gives.

use trialnet_chain::Chain;
use trialnet_chain::accounts::{GENESIS_ALLOC, parse_wei};
use trialnet_chain::keys::mnemonic;
use trialnet_chain::keys::secp256k1::parse_ethereum_address;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::overrides::AccountSource;

use super::{require_variable, uses_variable};
use crate::raw::{self, At, Named, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Adds the scenario's `accounts` to the plan.
pub(super) fn apply_accounts(
    net: &mut CheckedNetwork,
    chain: &dyn Chain,
    accounts: Option<&At<Named<raw::Account>>>,
    out: &mut Reporter<'_>,
) {
    net.plan.network.overrides.has_mnemonics = accounts.is_some() || has_balances(net);
    let Some(accounts) = accounts else { return };
    if !uses_variable(net, GENESIS_ALLOC) {
        require_variable(net, "accounts", accounts, out);
        if chain.capabilities().accounts.is_none() && net.plan.network.definition.is_none() {
            out.reject_on_chain::<()>(&accounts.key, "this chain has no account balances", "remove `accounts`");
        }
    }
    for (name, account) in &accounts.0 {
        let account = &account.value.0;
        out.check_name("account name", name, 40);
        if let Some(balance) = &account.balance {
            check_amount(net, "balance", balance, out);
        } else if !has_balances(net) && !account.present.has("balance") {
            let message = format!("the account `{name}` needs a `balance`");
            let help = "add `balance`, in the notation of the chain definition's templates";
            out.report(code::MISSING_KEY, &name.at, message, "no `balance`", help);
        }
        let source = validate_source(net, account, out);
        let overrides = &mut net.plan.network.overrides;
        (overrides.accounts).insert(name.value.clone(), account.balance.value().unwrap_or_default());
        let Some(source) = source else { continue };
        if let Some((first, _)) = overrides.account_sources.iter().find(|(_, other)| **other == source) {
            let message = format!("`{name}` and `{first}` are the same account");
            out.report(code::GENESIS, &name.at, message, "declared twice", "remove one of them");
        }
        overrides.account_sources.insert(name.value.clone(), source);
    }
}

/// Returns the mnemonic or the address of an account; `None` if it has neither, or an invalid one.
fn validate_source(net: &CheckedNetwork, account: &raw::AccountTable, out: &mut Reporter<'_>) -> Option<AccountSource> {
    match (&account.mnemonic, &account.address) {
        (Some(_), Some(address)) => {
            let message = "`mnemonic` and `address` are mutually exclusive";
            let help = "remove `address`; the mnemonic determines it";
            out.reject(code::GENESIS, &address.key, message, "conflicting key", help)
        }
        (Some(words), None) => {
            if let Err(reason) = mnemonic::reveal(words).and_then(|words| mnemonic::check(&words)) {
                let (message, help) = (
                    format!("invalid mnemonic: {reason}"),
                    "copy the words from the wallet again",
                );
                return out.reject(code::GENESIS, &words.key, message, "not BIP-39", help);
            }
            Some(AccountSource::Mnemonic(words.value.clone()))
        }
        (None, Some(address)) => {
            check_address(net, address, out)?;
            Some(AccountSource::Address(address.value.clone()))
        }
        (None, None) => None,
    }
}

/// Returns whether trialnet itself funds accounts in the chain's genesis.
pub(crate) fn has_balances(net: &CheckedNetwork) -> bool {
    uses_variable(net, GENESIS_ALLOC) || net.chain.is_some_and(|chain| chain.capabilities().accounts.is_some())
}

/// Checks an `amount` of tokens. `noun` names it in the error.
pub(crate) fn check_amount(
    net: &CheckedNetwork,
    noun: &str,
    amount: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let help = match net.chain?.capabilities().accounts {
        _ if uses_variable(net, GENESIS_ALLOC) => parse_wei(amount).err(),
        Some(funding) => funding.check_balance(amount).err(),
        // Only the definition's templates know the format.
        None => None,
    };
    let Some(help) = help else { return Some(()) };
    let message = format!("invalid {noun} \"{amount}\"");
    out.reject(code::GENESIS, &amount.at, message, "invalid amount", help)
}

/// Returns a description of the valid addresses, if `address` is not one on the network's chain.
pub(crate) fn find_address_error(net: &CheckedNetwork, address: &str) -> Option<&'static str> {
    match net.chain?.capabilities().accounts {
        _ if uses_variable(net, GENESIS_ALLOC) => parse_ethereum_address(address).err(),
        Some(funding) => funding.check_address(address).err(),
        None => None,
    }
}

fn check_address(net: &CheckedNetwork, address: &At<String>, out: &mut Reporter<'_>) -> Option<()> {
    let Some(help) = find_address_error(net, address) else {
        return Some(());
    };
    let message = format!("invalid address \"{address}\"");
    out.reject(code::GENESIS, &address.at, message, "not an address", help)
}
