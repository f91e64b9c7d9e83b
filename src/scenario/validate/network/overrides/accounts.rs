//! Validates `accounts`, and the amounts and addresses that a scenario gives.

use trialnet_chain::Accounts;
use trialnet_chain::keys::mnemonic;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::overrides::AccountSource;

use super::require_variable;
use crate::raw::{self, At, Named, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Adds the scenario's `accounts` to the plan.
pub(super) fn apply_accounts(
    net: &mut CheckedNetwork,
    accounts: Option<&At<Named<raw::Account>>>,
    out: &mut Reporter<'_>,
) {
    net.plan.network.overrides.has_mnemonics = accounts.is_some() || has_balances(net);
    let Some(accounts) = accounts else { return };
    if !has_balances(net) {
        require_variable(net, "accounts", accounts, out);
        if net.plan.network.definition.is_none() {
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
        let balance = account.balance.value().unwrap_or_default();
        overrides.accounts.insert(name.value.clone(), balance);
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
                let message = format!("invalid mnemonic: {reason}");
                let help = "copy the words from the wallet again";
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
    funded_accounts(net).is_some()
}

fn funded_accounts(net: &CheckedNetwork) -> Option<&'static dyn Accounts> {
    net.chain?.accounts(&net.plan.network)
}

/// Checks an `amount` of tokens. `noun` names it in the error.
pub(crate) fn check_amount(
    net: &CheckedNetwork,
    noun: &str,
    amount: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    // Without funded accounts, only the definition's templates know the format.
    if let Some(accounts) = net.chain?.accounts(&net.plan.network)
        && let Err(help) = accounts.check_balance(amount)
    {
        let message = format!("invalid {noun} \"{amount}\"");
        return out.reject(code::GENESIS, &amount.at, message, "invalid amount", help);
    }
    Some(())
}

/// Returns a description of the valid addresses, if `address` is not one on the network's chain.
pub(crate) fn find_address_error(net: &CheckedNetwork, address: &str) -> Option<&'static str> {
    funded_accounts(net)?.check_address(address).err()
}

fn check_address(net: &CheckedNetwork, address: &At<String>, out: &mut Reporter<'_>) -> Option<()> {
    let Some(help) = find_address_error(net, address) else {
        return Some(());
    };
    let message = format!("invalid address \"{address}\"");
    out.reject(code::GENESIS, &address.at, message, "not an address", help)
}
