//! Ethereum's amounts and addresses, and the accounts that a genesis funds.

use serde_json::{Value, json};
use trialnet_chain::Accounts;
use trialnet_chain::accounts::{derive_key, key_name, operator, source_of};
use trialnet_chain::tx::senders;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Network, Plan};
use trialnet_template::Templates;

use super::Signer;

/// The balance of each sender in the genesis, in wei: a million ether.
pub(crate) const BALANCE: u128 = 1_000_000 * 10_u128.pow(18);

/// The name of the template variable that funds the senders of transactions and the scenario's accounts. It has the
/// format of `alloc` in an execution client's genesis.
pub(crate) const GENESIS_ALLOC: &str = "genesis_alloc";

/// Parses the balance of an account in [`GENESIS_ALLOC`], such as `100ether`.
///
/// # Errors
/// A description of the valid amounts, if `amount` is not one.
pub(crate) fn parse_wei(amount: &str) -> Result<u128, &'static str> {
    const HELP: &str = "write a whole number and `ether`, `gwei` or `wei`, such as \"100ether\"";
    // `gwei` also ends in `wei`, so it is tried first.
    for (unit, exponent) in [("ether", 18), ("gwei", 9), ("wei", 0)] {
        if let Some(number) = amount.strip_suffix(unit) {
            let number: u128 = number.trim_end().parse().map_err(|_| HELP)?;
            return number.checked_mul(10_u128.pow(exponent)).ok_or(HELP);
        }
    }
    Err(HELP)
}

/// Parses an Ethereum address, such as `0x70997970C51812dc3A010C7d01b50e0d17dc79C8`.
///
/// # Errors
/// A description of the valid addresses, if `text` is not one.
pub(crate) fn parse_ethereum_address(text: &str) -> Result<[u8; 20], &'static str> {
    let bytes = text.strip_prefix("0x").and_then(|digits| hex::decode(digits).ok());
    let address = bytes.and_then(|bytes| bytes.try_into().ok());
    address.ok_or("write `0x` and 40 hex digits")
}

/// Returns whether the network has a chain definition whose genesis funds accounts through [`GENESIS_ALLOC`].
pub(crate) fn reads_genesis_alloc(network: &Network) -> bool {
    let Some(definition) = &network.definition else {
        return false;
    };
    Templates::of_definition(definition).read(GENESIS_ALLOC)
}

/// Returns the value of the template variable `genesis_alloc`: `{"0xADDRESS": {"balance": "0xWEI"}, …}`.
pub(crate) fn genesis_alloc(plan: &Plan) -> Value {
    let senders = sender_addresses(plan).map(|address| (address, BALANCE));
    senders
        .chain(account_balances(plan))
        .map(|(address, wei)| (format!("0x{address}"), json!({ "balance": format!("{wei:#x}") })))
        .collect()
}

/// Returns the addresses that steps may send from: those of the `tx` and `load` steps, and of the nodes' operators.
pub(crate) fn sender_addresses(plan: &Plan) -> impl Iterator<Item = String> {
    let plan = plan.genesis_plan();
    let mut names = senders(plan);
    if plan.network.overrides.has_mnemonics {
        names.extend(plan.network.nodes.iter().map(|node| operator(&node.name)));
    }
    names.into_iter().map(|name| derive_key(plan, &name).address())
}

/// Returns the address and the balance in wei of each of the scenario's accounts.
pub(crate) fn account_balances(plan: &Plan) -> impl Iterator<Item = (String, u128)> {
    let accounts = plan.network.overrides.accounts.iter();
    accounts.map(|(name, amount)| (declared_address(plan, name), parse_wei(amount).unwrap_or(BALANCE)))
}

/// Returns the address of the scenario's account `name`, in lower-case hex.
fn declared_address(plan: &Plan, name: &str) -> String {
    let name = key_name(name);
    let address = match source_of(plan, &name) {
        Some(AccountSource::Address(text)) => parse_ethereum_address(text).unwrap_or_default(),
        _ => derive_key(plan, &name).account(),
    };
    hex::encode(address)
}

impl Accounts for Signer {
    fn check_balance(&self, amount: &str) -> Result<(), &'static str> {
        parse_wei(amount).map(drop)
    }

    fn check_address(&self, address: &str) -> Result<(), &'static str> {
        parse_ethereum_address(address).map(drop)
    }

    fn address(&self, plan: &Plan, name: &str) -> String {
        format!("0x{}", declared_address(plan, name))
    }
}
