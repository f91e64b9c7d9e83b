//! The accounts that sign generated transactions, and the names that stand for addresses in a recorded one.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use prost::Message as _;
use serde_json::Value;
use trialnet_chain::chain_id;
use trialnet_model::Plan;

use crate::cosmos::accounts::{account, account_number, accounts, operator};
use crate::cosmos::fee::GasPrices;
use crate::cosmos::proto;
use crate::cosmos::tx::{Account, SignerData, build_tx, build_unsigned_tx};

/// The prefix of a time, which is followed by the seconds from now.
const NOW: &str = "$now+";
/// How far ahead a time may be to be recorded as relative.
const MAX_AHEAD: Duration = Duration::from_secs(3600);

/// A funded account.
pub(super) struct Actor {
    account: Account,
    pub(super) address: String,
    /// The account's address as the operator of a validator.
    pub(super) operator: String,
    chain_id: String,
    number: u64,
    /// The sequence number that the node expects next, as far as it is known.
    pub(super) sequence: u64,
}

impl Actor {
    /// Derives the account `name`.
    pub(super) fn new(plan: &Plan, name: &str) -> Self {
        let account = account(plan, name);
        Self {
            address: account.address(),
            operator: account.operator(),
            chain_id: chain_id(plan),
            number: account_number(plan, name),
            sequence: 0,
            account,
        }
    }

    /// Builds a transaction for a simulation.
    pub(super) fn build_unsigned(&self, messages: Vec<proto::Any>) -> Vec<u8> {
        let signer_data = self.signer_data(GasPrices::default());
        build_unsigned_tx(encode_body(messages), 0, &self.account, &signer_data).encode_to_vec()
    }

    /// Builds a transaction that pays for its `gas` at these `prices`.
    pub(super) fn sign(&self, messages: Vec<proto::Any>, gas: u64, prices: GasPrices) -> Vec<u8> {
        build_tx(encode_body(messages), gas, &self.account, &self.signer_data(prices)).encode_to_vec()
    }

    fn signer_data(&self, prices: GasPrices) -> SignerData<'_> {
        SignerData {
            chain_id: &self.chain_id,
            number: self.number,
            sequence: self.sequence,
            prices,
        }
    }
}

/// Returns the addresses of the funded accounts that belong to neither one of the `actors` nor a node's operator.
pub(super) fn list_foreign_addresses(plan: &Plan, actors: &[Actor]) -> BTreeSet<String> {
    let names = accounts(plan).into_iter().skip(plan.genesis_plan().network.nodes.len());
    let addresses = names.map(|name| account(plan, &name).address());
    addresses
        .filter(|address| actors.iter().all(|actor| actor.address != *address))
        .collect()
}

fn encode_body(messages: Vec<proto::Any>) -> Vec<u8> {
    let memo = String::new();
    proto::TxBody { messages, memo }.encode_to_vec()
}

/// The addresses that depend on a run's keys, each with a name that does not.
pub(super) struct Symbols(Vec<(String, String)>);

impl Symbols {
    /// Names the addresses of the `actors`, and those of the nodes' operators.
    pub(super) fn new(plan: &Plan, actors: &[Actor]) -> Self {
        let mut symbols = Self(Vec::new());
        for (index, actor) in actors.iter().enumerate() {
            symbols.add(
                &format!("account-{index}"),
                actor.address.clone(),
                actor.operator.clone(),
            );
        }
        for node in &plan.network.nodes {
            let account = account(plan, &operator(&node.name));
            symbols.add(&node.name, account.address(), account.operator());
        }
        symbols
    }

    fn add(&mut self, name: &str, address: String, operator: String) {
        self.0.push((format!("${name}.operator"), operator));
        self.0.push((format!("${name}"), address));
    }

    /// Replaces the known addresses and the near times in `message` with their names.
    pub(super) fn symbolize(&self, message: &Value, now: SystemTime) -> Value {
        map_strings(message, &|text| {
            if let Some((name, _)) = self.0.iter().find(|(_, address)| address == text) {
                return Some(name.clone());
            }
            let ahead = humantime::parse_rfc3339(text).ok()?.duration_since(now).ok()?;
            if ahead >= MAX_AHEAD {
                return None;
            }
            Some(format!("{NOW}{}", ahead.as_secs() + 1))
        })
    }

    /// Reverses [`Self::symbolize`].
    pub(super) fn resolve(&self, message: &Value, now: SystemTime) -> Value {
        map_strings(message, &|text| {
            if let Some((_, address)) = self.0.iter().find(|(name, _)| name == text) {
                return Some(address.clone());
            }
            let ahead = Duration::from_secs(text.strip_prefix(NOW)?.parse().ok()?).min(MAX_AHEAD);
            Some(humantime::format_rfc3339_seconds(now + ahead).to_string())
        })
    }
}

/// Returns `value` with each string replaced for which `replace` returns another.
pub(super) fn map_strings(value: &Value, replace: &impl Fn(&str) -> Option<String>) -> Value {
    match value {
        Value::String(text) => replace(text).map_or_else(|| value.clone(), Value::from),
        Value::Array(list) => list.iter().map(|element| map_strings(element, replace)).collect(),
        Value::Object(fields) => {
            // TOML has no null.
            let fields = fields
                .iter()
                .filter(|(_, inner)| !inner.is_null())
                .map(|(name, inner)| (name.clone(), map_strings(inner, replace)));
            Value::Object(fields.collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}
